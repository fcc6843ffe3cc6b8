//! The applications of `tests/apps` that store numbered rows, and a client that remembers which they have confirmed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Init, Machine, Site};
use dunlin_tests::wait::watch_until;

use crate::sleep;

const FLOATING: &str = "10.79.0.50";
const REQUEST_PAUSE: Duration = Duration::from_millis(100);

/// An application that answers at port 8080.
pub(super) struct Application {
    /// Its folder in `tests/apps`, and the name of its stack.
    pub(super) name: &'static str,
    pub(super) title: &'static str,
    image: &'static str,
    /// The variable that names the file of its image.
    pub(super) image_variable: &'static str,
    /// The volume of its database.
    pub(super) volume: &'static str,
    /// This page lists the rows, and adds one with `?add=N`.
    path: &'static str,
    /// The path and the form of a request that sets the application up.
    installer: Option<(&'static str, &'static str)>,
    /// A script that starts the database on a copy of its volume at `/point`, and prints its rows.
    read_point: &'static str,
}

pub(super) const SHOP: Application = Application {
    name: "shop",
    title: "nginx, Flask, PostgreSQL and Redis",
    image: "debian-apps",
    image_variable: "DUNLIN_APPS_IMAGE",
    volume: "shop_db",
    path: "/rows",
    installer: None,
    read_point: r#"rm -f /point/data/postmaster.pid; chmod 755 /point
        echo "copy acked to '/tmp/rows'" |
            su postgres -c "$(echo /usr/lib/postgresql/*/bin)/postgres --single -D /point/data postgres" >&2
        cat /tmp/rows"#,
};

pub(super) const NOTES: Application = Application {
    name: "notes",
    title: "Flask and SQLite",
    volume: "notes_db",
    read_point: r#"python3 -c "import sqlite3
for row, in sqlite3.connect('/point/notes.db').execute('select id from acked'): print(row)""#,
    ..SHOP
};

pub(super) const ROWS: Application =
    Application { name: "rows", title: "PostgreSQL and SQLite", volume: "rows_db", path: "/postgres", ..SHOP };

pub(super) const BLOG: Application = Application {
    name: "blog",
    title: "nginx, WordPress and MariaDB",
    image: "debian-blog",
    image_variable: "DUNLIN_BLOG_IMAGE",
    volume: "blog_db_data",
    path: "/rows.php",
    installer: Some((
        "/wp-admin/install.php?step=2",
        "weblog_title=Birds&user_name=ada&admin_email=ada@example.org&admin_password=a&admin_password2=a&pw_weak=on",
    )),
    read_point: r#"echo "select id from wordpress.acked into outfile '/tmp/rows';" |
            mariadbd --user=mysql --datadir=/point --bootstrap >&2
        cat /tmp/rows"#,
};

impl Application {
    /// Starts three hosts with failover and a floating address, and a client behind their router.
    pub(super) fn start_site(&self, init: Init) -> (Site, Client) {
        let site = Site::with_init(3, init);
        site.form_cluster();
        site.import_image(self.image, std::env::var_os(self.image_variable).expect("the file of the image"));
        site.hosts[0].sh(&format!("dunlin address add {FLOATING}; dunlin volume protect failover"));
        let address = site.move_laptop_outside(format!("{FLOATING}:8080").parse().expect("an address"));
        (site, Client { address, path: self.path, next_row: 0, acknowledged: BTreeMap::new() })
    }

    pub(super) fn deploy(&self, site: &Site, client: &mut Client) {
        self.deploy_as(self.name, site, client);
    }

    pub(super) fn deploy_as(&self, stack: &str, site: &Site, client: &mut Client) {
        let host = &site.hosts[0];
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../apps").join(self.name);
        for file in fs::read_dir(&folder).expect("the folder of the application").flatten() {
            let content = fs::read(file.path()).expect("a file");
            host.write(&format!("/root/{stack}/{}", file.file_name().display()), content);
        }
        host.deploy(stack, &fs::read_to_string(folder.join("compose.yaml")).expect("the Compose file"));
        if let Some((path, form)) = self.installer {
            let url = format!("http://{}{path}", client.address);
            watch_until("the installer", TIMEOUT, || site.laptop.run("curl", &["--fail", "--data", form, &url]));
        }
        client.acknowledged.clear();
        client.wait_for_page(&site.laptop);
    }

    /// The rows in a point of the database's history.
    pub(super) fn read_point(&self, host: &Machine, point: &str) -> Result<BTreeSet<u64>, String> {
        host.sh("rm -rf point");
        host.run("dunlin", &["volume", "restore", self.volume, "--point", point, "--to", "point"])?;
        let script = format!("exec 2>/dev/null; {}", self.read_point);
        let rows =
            host.run("docker", &["run", "--rm", "-v", "/root/point:/point", self.image, "sh", "-ec", &script])?;
        parse_rows(&rows)
    }
}

fn parse_rows(text: &str) -> Result<BTreeSet<u64>, String> {
    text.split_whitespace().map(|row| row.parse().map_err(|_| text.to_owned())).collect()
}

pub(super) struct Client {
    address: SocketAddr,
    path: &'static str,
    next_row: u64,
    /// The rows that the application has confirmed since they were last compared, with the time of that.
    acknowledged: BTreeMap<u64, Instant>,
}

impl Client {
    /// A client for another page, whose rows follow those of this one.
    pub(super) const fn continue_at(&self, path: &'static str) -> Self {
        Self { address: self.address, path, next_row: self.next_row, acknowledged: BTreeMap::new() }
    }

    pub(super) fn count_acknowledged(&self) -> usize {
        self.acknowledged.len()
    }

    /// Adds a row, and pauses. Returns when the application confirmed it.
    pub(super) fn add_row(&mut self, laptop: &Machine) -> Option<Instant> {
        let confirmed = self.request_row(laptop);
        sleep(REQUEST_PAUSE);
        confirmed
    }

    /// Adds a row. Returns when the application confirmed it.
    pub(super) fn request_row(&mut self, laptop: &Machine) -> Option<Instant> {
        self.next_row += 1;
        let page = laptop.get(self.address, &format!("{}?add={}", self.path, self.next_row));
        let confirmed = page.is_ok_and(|page| page == self.next_row.to_string()).then(Instant::now);
        self.acknowledged.extend(confirmed.map(|at| (self.next_row, at)));
        confirmed
    }

    /// Returns the time of the next confirmed row.
    pub(super) fn wait_for_page(&mut self, laptop: &Machine) -> Instant {
        watch_until("the page", 3 * TIMEOUT, || self.add_row(laptop).ok_or_else(|| "no answer".to_owned()))
    }

    /// Adds rows while `work` runs. Returns the longest time between two confirmed ones.
    pub(super) fn add_rows_during(&mut self, laptop: &Machine, work: impl FnOnce() + Send) -> Duration {
        let mut last = self.wait_for_page(laptop);
        let mut longest = Duration::ZERO;
        std::thread::scope(|scope| {
            let working = scope.spawn(work);
            while !working.is_finished() {
                if let Some(at) = self.add_row(laptop) {
                    longest = longest.max(at - std::mem::replace(&mut last, at));
                }
            }
        });
        longest.max(self.wait_for_page(laptop) - last)
    }

    /// Returns the confirmed rows that the application lacks, and forgets all.
    pub(super) fn take_lost(&mut self, laptop: &Machine) -> BTreeMap<u64, Instant> {
        let present = watch_until("the rows", TIMEOUT, || parse_rows(&laptop.get(self.address, self.path)?));
        self.acknowledged.retain(|row, _| !present.contains(row));
        std::mem::take(&mut self.acknowledged)
    }
}
