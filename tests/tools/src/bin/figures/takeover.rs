//! Figures of failover: a client asks a real application for its page while the host of its data loses power.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Machine, Site};
use dunlin_tests::wait::until;

use crate::data::import_image;
use crate::report::Figure;
use crate::sleep;

const FLOATING: Ipv4Addr = Ipv4Addr::new(10, 79, 0, 50);
/// A group fails over three times an hour at most, so each site serves this many power cuts.
const CUTS_PER_SITE: usize = 3;
const REQUEST_PAUSE: Duration = Duration::from_millis(50);

const COMPOSE: &str = r#"services:
  nginx:
    image: debian-apps
    command: [nginx, -g, daemon off;]
    ports: ['80:80']
    volumes: ['./site.conf:/etc/nginx/sites-enabled/default:ro']
    depends_on: [app]
  app:
    image: debian-apps
    command: [python3, /app.py]
    stop_signal: SIGKILL
    volumes: ['./app.py:/app.py:ro']
    depends_on: {db: {condition: service_healthy}, cache: {condition: service_started}}
  db:
    image: debian-apps
    user: postgres
    environment: {PGDATA: /var/lib/postgresql/data}
    stop_signal: SIGINT
    command:
      - bash
      - -ec
      - |
        PATH=$$(echo /usr/lib/postgresql/*/bin):$$PATH
        [ -d $$PGDATA ] || { initdb; echo 'host all all all trust' >>$$PGDATA/pg_hba.conf; }
        exec postgres -c listen_addresses='*' -c jit=off
    volumes: ['db:/var/lib/postgresql']
    healthcheck: {test: /usr/lib/postgresql/*/bin/pg_isready -h localhost, interval: 10s, start_period: 1m}
  cache:
    image: debian-apps
    command: [redis-server, --dir, /data, --appendonly, 'yes', --protected-mode, 'no']
    volumes: ['cache:/data']
volumes: {db: , cache: }
"#;
const NGINX: &str = "server { listen 80; location / { proxy_pass http://app:5000; proxy_connect_timeout 1s; } }";
/// `/add/N` stores a row in both databases, and `/rows` lists those of PostgreSQL.
const APP: &str = "
import flask, psycopg2, redis
app = flask.Flask('shop')
def query(text):
    db = psycopg2.connect(host='db', user='postgres', connect_timeout=2); db.autocommit = True
    rows = db.cursor(); rows.execute('create table if not exists acked (id bigint); ' + text)
    found = [str(row) for row, in rows]; db.close(); return found
@app.route('/add/<int:row>')
def add(row):
    redis.Redis('cache', socket_connect_timeout=1).incr('hits')
    return query(f'insert into acked values ({row}) returning id')[0]
@app.route('/rows')
def rows(): return ' '.join(query('select id from acked'))
app.run('0.0.0.0')
";

/// The laptop, and the rows that the application has acknowledged to it.
#[derive(Default)]
struct Client {
    next_row: u64,
    acknowledged: BTreeMap<u64, Instant>,
}

impl Client {
    /// Adds a row. Returns false if the application does not confirm that.
    fn add_row(&mut self, laptop: &Machine) -> bool {
        self.next_row += 1;
        let page = laptop.get(SocketAddr::from((FLOATING, 80)), &format!("/add/{}", self.next_row));
        let is_added = page.is_ok_and(|page| page == self.next_row.to_string());
        if is_added {
            self.acknowledged.insert(self.next_row, Instant::now());
        }
        sleep(REQUEST_PAUSE);
        is_added
    }

    fn wait_for_page(&mut self, laptop: &Machine) {
        let began = Instant::now();
        while !self.add_row(laptop) {
            assert!(began.elapsed() < 3 * TIMEOUT, "the application does not answer");
        }
    }

    /// Forgets the rows that the application lacks, and returns when it acknowledged the first of them.
    fn find_first_lost(&mut self, laptop: &Machine) -> Option<Instant> {
        let page = laptop.get(SocketAddr::from((FLOATING, 80)), "/rows").expect("the rows");
        for row in page.split(' ') {
            self.acknowledged.remove(&row.parse().expect("a number"));
        }
        std::mem::take(&mut self.acknowledged).into_values().min()
    }
}

/// Waits until the application would survive the loss of any host, and returns the index of the home of its data.
fn wait_until_armed(site: &Site) -> usize {
    until("armed data", 6 * TIMEOUT, || {
        let rows = site.hosts[0].query("volumes")?;
        let risks = site.hosts[0].json(&["whatif", "--lose-any"])?;
        let is_safe = rows[0]["armed"] == true && risks.as_array().is_some_and(Vec::is_empty);
        let number = rows[0]["node"].as_str().and_then(|name| name.strip_prefix('h')?.parse::<usize>().ok());
        number.filter(|_| is_safe).map(|number| number - 1).ok_or_else(|| format!("{rows} {risks}"))
    })
}

fn start_application(image: &OsStr) -> Site {
    let site = Site::start(3);
    import_image(&site, image);
    let first = &site.hosts[0];
    first.sh(&format!("mkdir -p shop; dunlin address add {FLOATING}; dunlin volume protect failover"));
    first.write("/root/shop/site.conf", NGINX);
    first.write("/root/shop/app.py", APP);
    first.deploy("shop", COMPOSE);
    site
}

pub(crate) fn figures(image: &OsStr, cuts: usize) -> Vec<Figure> {
    let mut outages = Vec::new();
    let mut losses = Vec::new();
    while outages.len() < cuts {
        let mut site = start_application(image);
        let mut client = Client::default();
        for round in 1..=CUTS_PER_SITE {
            let home = wait_until_armed(&site);
            client.wait_for_page(&site.laptop);
            // The cut falls at another moment between two renewals each time.
            for _ in 0..100 + 7 * outages.len() {
                client.add_row(&site.laptop);
            }
            let cut_at = Instant::now();
            site.cut_power(home);
            client.wait_for_page(&site.laptop);
            outages.push(cut_at.elapsed().as_secs_f64());
            losses.push(client.find_first_lost(&site.laptop).map_or(0.0, |first| (cut_at - first).as_secs_f64()));
            eprintln!("h{} lost power: outages {outages:.1?} s, lost writes {losses:.1?} s", home + 1);
            if round < CUTS_PER_SITE {
                site.boot(home);
            }
        }
    }
    vec![
        Figure::new(
            "power cut of the data's host: time until the page answers",
            "s",
            [Some(15.0), Some(25.0)],
            outages,
        ),
        Figure::new("power cut of the data's host: age of the oldest lost row", "s", [None, Some(2.0)], losses),
    ]
}
