//! The services from which the twin's projects are put together, and their images.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use dunlin_tests::env::{has_program, skip_test};
use dunlin_tests::site::{Machine, Site, can_run};

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/apps/twin");
/// The project's folder on the first host.
pub(super) const FOLDER: &str = "/root/twin";

/// A service whose Compose file is `tests/apps/twin/NAME.yaml`. It has to send [reports](super::reports).
pub(super) struct Service {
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

pub(super) const WITNESS: Service = Service {
    name: "witness",
    image: "twin-small",
    tree: Tree::Script("make-image.sh"),
    preparation: "mkdir idle; cd idle; echo pixels >photo; chown 12:34 photo; chmod 640 photo
        ln photo hard-link; ln -s photo link; touch -hd @1000000000.123456789 * .",
};
pub(super) const SQLITE: Service = Service { name: "sqlite", preparation: "", ..WITNESS };
/// Only the database is mounted, so SQLite puts its log beside it into the container.
pub(super) const SQLITE_FILE: Service =
    Service { name: "sqlite-file", preparation: "sqlite3 rows.db vacuum", ..WITNESS };
pub(super) const POSTGRES: Service =
    Service { name: "postgres", image: "twin-postgres", tree: Tree::Variable("DUNLIN_APPS_IMAGE"), preparation: "" };
pub(super) const MARIADB: Service =
    Service { name: "mariadb", image: "twin-mariadb", tree: Tree::Variable("DUNLIN_MARIADB_IMAGE"), preparation: "" };

#[derive(Clone, Copy)]
pub(super) struct Project {
    pub(super) services: &'static [Service],
    /// The time that the witness needs after SIGTERM.
    pub(super) stop_seconds: u32,
    /// How long the events `Calm` and `Load` last.
    pub(super) load_time: Duration,
}

impl Project {
    /// True if this machine can run the project. If not, it records the test as skipped.
    pub(super) fn can_run(self, test: &str) -> bool {
        if !["cc", "sqlite3", "docker-compose"].into_iter().all(has_program) {
            skip_test(test, "it needs cc, sqlite3 and docker-compose");
            return false;
        }
        for service in self.services {
            if let Tree::Variable(variable) = service.tree
                && std::env::var_os(variable).is_none()
            {
                skip_test(test, &format!("it needs a file of `.ci/debian-apps` in {variable}"));
                return false;
            }
        }
        can_run(test)
    }

    pub(super) fn import_images(self, site: &Site) {
        let images: BTreeMap<_, _> = self.services.iter().map(|service| (service.image, service.tree)).collect();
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
        for service in self.services {
            host.sh(&format!("cd {FOLDER}; {}", service.preparation));
        }
    }

    /// The content of `.env`, which selects the services and the tag of their images.
    pub(super) fn format_variables(self, version: u32) -> String {
        let files: Vec<String> = self.services.iter().map(|service| format!("{}.yaml", service.name)).collect();
        format!("COMPOSE_FILE={}\nVERSION={version}\nSTOP_SECONDS={}\n", files.join(":"), self.stop_seconds)
    }
}
