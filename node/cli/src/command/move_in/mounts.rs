//! Compares the mounts of Compose's containers with those of the file, and finds the anonymous volumes to keep.
//!
//! The file may have changed since `docker compose up`, or that command may have had other variables. The stack would
//! then start on other data.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use dunlin_api::AnonymousMount;
use dunlin_core::view::mounts::{is_cache, normalize};
use dunlin_gossip::model::{ContainerOption, MountSource, Service, Slot, StackName, VolumeName};

use super::containers::{Container, Mount};
use super::source::resolve;

/// The volumes of a project's containers.
#[derive(Debug, Default)]
pub(super) struct Volumes {
    /// Those that the file names.
    pub(super) named: BTreeSet<String>,
    /// Those that it does not name, and that the stack keeps.
    pub(super) anonymous: BTreeMap<String, AnonymousMount>,
    /// A sentence for each anonymous volume that the stack does not use.
    pub(super) unused: Vec<String>,
    /// A sentence for each mount that the file describes differently.
    pub(super) differences: Vec<String>,
}

impl Volumes {
    /// Adds the mounts of the container that becomes the replica `slot` of a service.
    pub(super) fn add(&mut self, stack: &StackName, service: &Service, slot: u32, container: &Container) {
        let name = &container.name;
        let wanted = list_sources(stack, service);
        for (target, source) in &wanted {
            match container.mounts.get(target) {
                Some(mount) if is_same(mount, source) => self.named.extend(mount.is_volume().then(|| source.clone())),
                Some(mount) => {
                    self.differences
                        .push(format!("{name} has {} at {target}, and the file has {source}", mount.source));
                }
                None => self.differences.push(format!("{name} has no mount at {target}, and the file has {source}")),
            }
        }

        let options = service.spec.workload.options();
        let borrows = options.iter().any(|option| matches!(option, ContainerOption::VolumesFrom(_)));
        // Compose itself mounts configs and secrets, and the engine's socket for `use_api_socket`.
        let mut of_other_keys: Vec<String> = service.spec.workload.files().map(|it| normalize(&it.target)).collect();
        if options.contains(&ContainerOption::EngineSocket) {
            of_other_keys.push("/var/run/docker.sock".to_owned());
        }
        for (target, mount) in &container.mounts {
            let is_borrowed = container.borrowed.contains(target) && (borrows || mount.is_anonymous());
            if wanted.contains_key(target) || is_borrowed || of_other_keys.contains(target) {
                continue;
            }
            if mount.is_anonymous() {
                self.add_anonymous(service, slot, container, target, &mount.source);
            } else {
                self.differences.push(format!("{name} has {} at {target}, and the file has nothing", mount.source));
            }
        }
    }

    fn add_anonymous(&mut self, service: &Service, slot: u32, container: &Container, target: &str, volume: &str) {
        let name = &container.name;
        let has_slot = if service.mode.is_global() { slot == 1 } else { service.mode.has(Slot::Number(slot)) };
        let why_unused = if service.mode.job().is_some() {
            "each run of a job gets a new one"
        } else if is_cache(&service.spec.caches, target) {
            "the file marks it as a cache"
        } else if has_slot {
            let mount =
                AnonymousMount { service: container.label("service").to_owned(), slot, target: target.to_owned() };
            if let Some(other) = self.anonymous.insert(volume.to_owned(), mount) {
                let other = other.service;
                self.differences.push(format!("{name} shares volume {volume} with {other}, and the file does not"));
            }
            return;
        } else {
            "the file has fewer replicas"
        };
        self.unused.push(format!("volume {volume} of {name} at {target} stays unused, because {why_unused}"));
    }

    /// Ends the comparison. A volume that one service names cannot be the unnamed volume of another.
    pub(super) fn finish(&mut self) {
        for (volume, mount) in self.anonymous.iter().filter(|(volume, _)| self.named.contains(*volume)) {
            let AnonymousMount { service, target, .. } = mount;
            self.differences.push(format!("{service} has {volume} at {target}, and the file has nothing"));
        }
    }
}

/// The named volumes and host paths of a service, by normalized target.
fn list_sources(stack: &StackName, service: &Service) -> BTreeMap<String, String> {
    let sources = service.spec.workload.mounts().iter().filter_map(|mount| {
        let source = match &mount.source {
            MountSource::Host(host) => normalize(&host.path),
            MountSource::Volume(volume) => VolumeName::resolve(volume.name.as_ref()?, stack).0,
            MountSource::Memory { .. } => return None,
        };
        Some((normalize(&mount.target), source))
    });
    sources.collect()
}

fn is_same(mount: &Mount, source: &str) -> bool {
    mount.source == source || (!mount.is_volume() && resolve(Path::new(&mount.source)) == resolve(Path::new(source)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::project;

    /// A container of `db` with writable mounts, each as `SOURCE:TARGET`. Two digits stand for an anonymous volume.
    fn container(mounts: &[&str]) -> Container {
        let read = |text: &&str| {
            let (source, target) = text.split_once(':').expect("a colon");
            let source = source.repeat(if source.len() == 2 { 32 } else { 1 });
            (target.to_owned(), Mount { source, is_writable: true })
        };
        let labels = [("service".to_owned(), "db".to_owned())].into();
        Container { name: "db-1".to_owned(), labels, mounts: mounts.iter().map(read).collect(), ..Container::default() }
    }

    /// Compares containers with a service `db` that has these keys.
    fn compare(keys: &str, containers: &[Container]) -> Volumes {
        let text = format!("services: {{db: {{image: i, {keys}}}}}\nvolumes: {{rows: {{}}}}");
        let project = project::parse("compose.yaml", &text, &|_| None).expect("a valid file");
        let service = project.services.values().next().expect("a service");
        let mut volumes = Volumes::default();
        for (slot, container) in (1..).zip(containers) {
            volumes.add(&StackName::new("shop").expect("a name"), service, slot, container);
        }
        volumes.finish();
        volumes
    }

    #[test]
    fn volumes_of_the_file_and_of_the_image_are_kept() {
        let mounts = ["shop_rows:/rows", "/srv/a:/a", "11:/of-file", "22:/of-image"];
        let volumes = compare("volumes: ['rows:/rows', '/srv/a/:/a/', /of-file]", &[container(&mounts)]);
        assert_eq!(volumes.differences, [""; 0]);
        assert_eq!(Vec::from_iter(volumes.named), ["shop_rows"]);
        let targets: Vec<_> =
            volumes.anonymous.iter().map(|(name, mount)| format!("{name:.2}:{}", mount.target)).collect();
        assert_eq!(targets, ["11:/of-file", "22:/of-image"]);
    }

    #[test]
    fn each_other_source_is_a_difference() {
        for (keys, mount, wanted) in [
            ("volumes: ['rows:/data']", "old_rows:/data", "has old_rows at /data, and the file has shop_rows"),
            ("volumes: ['/srv/a:/data']", "/srv/b:/data", "has /srv/b at /data, and the file has /srv/a"),
            ("volumes: ['rows:/data']", "11:/other", "has no mount at /data"),
            ("volumes: [/data]", "shared:/data", "has shared at /data, and the file has nothing"),
            ("volumes: [/data]", "/srv/b:/data", "has /srv/b at /data, and the file has nothing"),
        ] {
            let differences = compare(keys, &[container(&[mount])]).differences.concat();
            assert!(differences.contains(wanted), "{keys}: {differences}");
        }
    }

    #[test]
    fn read_only_mount_that_the_file_lacks_is_a_difference() {
        let mut container = container(&[]);
        container.mounts.insert("/rules".to_owned(), Mount { source: "/srv/rules".to_owned(), is_writable: false });
        let differences = compare("volumes: []", &[container]).differences;
        assert_eq!(differences, ["db-1 has /srv/rules at /rules, and the file has nothing"]);
    }

    #[test]
    fn each_replica_keeps_its_own_volume_while_the_file_has_its_slot() {
        let containers = ["11:/data", "22:/data", "33:/data"].map(|mount| container(&[mount]));
        let volumes = compare("deploy: {replicas: 2}", &containers);
        assert_eq!(Vec::from_iter(volumes.anonymous.values().map(|mount| mount.slot)), [1, 2]);
        assert!(volumes.unused.concat().contains("volume 33"), "{volumes:?}");
    }

    #[test]
    fn volume_of_another_container_is_not_kept_twice() {
        let borrower = Container { borrowed: ["/data".to_owned()].into(), ..container(&["11:/data"]) };
        let volumes = compare("deploy: {replicas: 2}", &[container(&["11:/data"]), borrower]);
        assert_eq!(volumes.differences, [""; 0]);
        assert_eq!(volumes.anonymous[&"11".repeat(32)].slot, 1);

        let volumes = compare("deploy: {replicas: 2}", &[container(&["11:/data"]), container(&["11:/data"])]);
        assert!(volumes.differences.concat().contains("shares volume 11"), "{volumes:?}");
    }
}
