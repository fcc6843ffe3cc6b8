//! The parts from which the twin's projects are put together, and their images.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use dunlin_tests::env::{has_program, skip_test};
use dunlin_tests::site::{Machine, Site, can_run, can_run_systemd};

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/apps/twin");
/// The project's folder on the first host.
pub(super) const FOLDER: &str = "/root/twin";

/// The Compose file `tests/apps/twin/NAME.yaml`. Its services have to send [reports](super::reports).
///
/// It has either one service of that name, which writes rows, or several [probes](super::probes).
pub(super) struct Part {
    pub(super) name: &'static str,
    /// Each engine gets this image with the tags 1 and 2, which differ in the variable `VERSION`.
    image: &'static str,
    tree: Tree,
    /// A script that runs in the project's folder before the first start.
    preparation: &'static str,
}

/// The source of an image's files.
#[derive(Clone, Copy)]
enum Tree {
    /// The output of this script in `tests/apps/twin`.
    Script(&'static str),
    /// The file of `.ci/debian-apps` that this variable names.
    Variable(&'static str),
}

pub(super) const WITNESS: Part = Part {
    name: "witness",
    image: "twin-small",
    tree: Tree::Script("make-image.sh"),
    preparation: "mkdir idle; cd idle; echo pixels >photo; chown 12:34 photo; chmod 640 photo
        ln photo hard-link; ln -s photo link; touch -hd @1000000000.123456789 * .",
};
pub(super) const SQLITE: Part = Part { name: "sqlite", preparation: "", ..WITNESS };
/// Only the database is mounted, so SQLite puts its log beside it into the container.
pub(super) const SQLITE_FILE: Part = Part { name: "sqlite-file", preparation: "sqlite3 rows.db vacuum", ..WITNESS };
pub(super) const POSTGRES: Part =
    Part { name: "postgres", image: "twin-postgres", tree: Tree::Variable("DUNLIN_APPS_IMAGE"), preparation: "" };
pub(super) const MARIADB: Part =
    Part { name: "mariadb", image: "twin-mariadb", tree: Tree::Variable("DUNLIN_MARIADB_IMAGE"), preparation: "" };

pub(super) const KEYS: Part = Part {
    name: "keys",
    preparation: "mkdir certs; echo expired >certs/site; echo dismissed >users; echo old >motd; echo default >app.conf",
    ..WITNESS
};
pub(super) const MIGRATION: Part = Part { name: "migration", preparation: "", ..WITNESS };
pub(super) const VPN: Part = Part { name: "vpn", preparation: "", ..WITNESS };
pub(super) const HOST_PATHS: Part = Part {
    name: "host-paths",
    preparation: "mkdir certs; echo expired >certs/site; echo dismissed >users
        mkdir /home/anna /dev/shm/drafts; touch /home/anna/thesis /dev/shm/drafts/tuesday
        mkdir -p /srv/private/diary/pages; cd /srv/private; echo rain >diary/pages/monday
        chown 12:34 .; chmod 700 .; chown 12:56 diary; chmod 2750 diary",
    ..WITNESS
};
pub(super) const SETTINGS: Part =
    Part { name: "settings", preparation: "mkdir data; echo gold >data/secret; echo anna >users", ..WITNESS };

#[derive(Clone, Copy)]
pub(super) struct Project {
    pub(super) parts: &'static [Part],
    /// The time that the witness needs after SIGTERM.
    pub(super) stop_seconds: u32,
    /// How long the events `Calm` and `Load` last.
    pub(super) load_time: Duration,
}

impl Project {
    /// True if this machine can run the project. If not, it records the test as skipped.
    pub(super) fn can_run(self, test: &str) -> bool {
        if !["cc", "sqlite3", "docker-compose", "docker-registry"].into_iter().all(has_program) {
            skip_test(test, "it needs cc, sqlite3, docker-compose and docker-registry");
            return false;
        }
        for part in self.parts {
            if let Tree::Variable(variable) = part.tree
                && std::env::var_os(variable).is_none()
            {
                skip_test(test, &format!("it needs a file of `.ci/debian-apps` in {variable}"));
                return false;
            }
        }
        can_run(test)
    }

    /// True if this machine can run the project with systemd, whose engine is too new for Compose 1. If not, it records
    /// the test as skipped.
    pub(super) fn can_run_with_systemd(self, test: &str) -> bool {
        if std::env::var_os("DUNLIN_DOCKER_COMPOSE").is_none() {
            skip_test(test, "it needs Docker Compose 2 or later in DUNLIN_DOCKER_COMPOSE");
            return false;
        }
        can_run_systemd(test) && self.can_run(test)
    }

    pub(super) fn import_images(self, site: &Site) {
        let images: BTreeMap<_, _> = self.parts.iter().map(|part| (part.image, part.tree)).collect();
        for (image, tree) in images {
            let archive = match tree {
                Tree::Variable(variable) => PathBuf::from(std::env::var_os(variable).unwrap()),
                Tree::Script(script) => {
                    let archive = site.shared_folder().join(image);
                    let output = fs::File::create(&archive).unwrap();
                    let status = Command::new("bash").current_dir(SOURCES).arg(script).stdout(output).status();
                    assert!(status.unwrap().success(), "{script} has failed");
                    archive
                }
            };
            for host in &site.hosts {
                host.import_image(image, &archive);
                host.sh(&format!(
                    "id=$(docker create {image} bash)
                     for version in 1 2; do docker commit --change \"ENV VERSION=$version\" $id {image}:$version; done
                     docker rm $id; sync -f /"
                ));
            }
        }
    }

    pub(super) fn write_folder(self, host: &Machine) {
        for entry in fs::read_dir(SOURCES).unwrap().map(Result::unwrap) {
            host.write(&format!("{FOLDER}/{}", entry.file_name().display()), fs::read(entry.path()).unwrap());
        }
        for part in self.parts {
            host.sh(&format!("cd {FOLDER}; {}", part.preparation));
        }
    }

    /// The content of `.env`, which selects the parts and the tag of their images.
    pub(super) fn format_variables(self, version: u32) -> String {
        let files: Vec<String> = self.parts.iter().map(|part| format!("{}.yaml", part.name)).collect();
        format!("COMPOSE_FILE={}\nVERSION={version}\nSTOP_SECONDS={}\n", files.join(":"), self.stop_seconds)
    }
}
