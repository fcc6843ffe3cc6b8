//! Tests the rules for folders and volumes in memory.

use dunlin_gossip::model::{FolderOwner, Volume};

use super::*;
use crate::contract::paths::MemoryFolder;

const PATH: &str = "/dev/shm/transcode";
const OWNER: FolderOwner = FolderOwner { uid: 1_000, gid: 100, mode: 0o770 };

impl World {
    /// Lets each node answer that a path lies on the tmpfs at `mount_point`, or else on a disk.
    fn answer(mut self, path: &str, mount_point: Option<&str>, owner: Option<FolderOwner>) -> Self {
        for report in self.survey.values_mut() {
            report.memory.insert(path.into(), mount_point.map(|at| MemoryFolder { mount_point: at.into(), owner }));
        }
        self
    }

    fn on_all(self, path: &str) -> Self {
        (1..=3).fold(self, |world, n| world.on(n, path, Kind::Folder, &[n]))
    }
}

impl Decided {
    fn memory(&self, service: &str) -> Vec<&str> {
        self.spec(service).mount_findings.memory.keys().map(String::as_str).collect()
    }
}

fn player() -> World {
    World::new().mount("player", PATH, ABSOLUTE).answer(PATH, Some("/dev/shm"), None)
}

#[test]
fn folder_in_memory_is_created_and_gets_no_home_from_its_leftovers() {
    for world in [player(), player().on(2, PATH, Kind::Folder, b"a"), player().on_all(PATH)] {
        let decided = world.decide();
        assert_eq!(decided.memory("player"), [PATH]);
        assert_eq!(decided.folders("player"), [PATH]);
        assert!(decided.creates("player"));
        assert_eq!(decided.found(), []);
        assert_eq!(decided.notes, []);
    }
}

#[test]
fn folder_with_a_home_becomes_memory_once_that_home_says_so() {
    let path = "/mnt/ram";
    let world = || World::new().mount("player", path, ABSOLUTE).home(path, 2);
    let before = world().decide();
    assert_eq!(before.memory("player"), [""; 0]);

    let mut next = world().answer(path, Some(path), None).after(&before.services);
    assert_eq!(next.decide().memory("player"), [path]);
    assert_eq!(next.decide().notes, [Note::NoLongerData { volume: volume(path) }]);
    next.survey.remove(&node(2));
    assert_eq!(next.decide().services, before.services);
}

#[test]
fn memory_becomes_data_once_its_home_has_a_disk_there() {
    let first = player().decide();
    let mut later = player().answer(PATH, None, None).home(PATH, 2).after(&first.services);
    later.survey.remove(&node(3));
    assert_eq!(later.decide().memory("player"), [""; 0]);
    later.survey.remove(&node(2));
    assert_eq!(later.decide().services, first.services);
}

#[test]
fn folder_on_a_disk_that_is_not_mounted_stays_data() {
    let world = |path: &str, tmpfs: &str| World::new().mount("db", path, ABSOLUTE).answer(path, Some(tmpfs), None);
    assert_eq!(world("/mnt/disks/a/db", "/mnt/disks").decide().memory("db"), [""; 0]);
    assert_eq!(world("/pool/a/db", "/pool").home("/pool/a/db", 2).decide().memory("db"), [""; 0]);
    assert_eq!(world(PATH, "/dev/shm").home(PATH, 2).decide().memory("db"), [PATH]);
}

#[test]
fn folder_keeps_the_owner_that_its_first_deploy_saw() {
    let first = player().answer(PATH, Some("/dev/shm"), Some(OWNER)).decide();
    assert_eq!(first.spec("player").mount_findings.memory[PATH], Some(OWNER));
    assert_eq!(player().after(&first.services).decide().services, first.services);
}

#[test]
fn folder_of_a_project_in_tmp_is_data() {
    let path = "/tmp/shop/data";
    for usage in [BESIDE, ABSOLUTE] {
        let mut world = World::new().mount("db", path, usage).answer(path, Some("/tmp"), None);
        world.deploy.folder = Some("/tmp/shop".into());
        assert_eq!(world.decide().memory("db"), [""; 0]);
    }
}

#[test]
fn memory_of_the_host_itself_gets_no_home() {
    for path in ["/dev/shm", "/tmp", "/var/run/dbus", "/dev/dri", "/run/mysqld"] {
        let decided = World::new().mount("db", path, ABSOLUTE).answer(path, Some("/"), None).on_all(path).decide();
        assert_eq!(decided.folders("db"), [""; 0], "{path}");
        assert_eq!(decided.creates("db"), path == "/run/mysqld", "{path}");
    }
}

#[test]
fn replicas_that_have_a_folder_on_each_host_stay_apart() {
    let decided = player().on_all(PATH).with("player", |it| it.mode = Mode::Replicated(3)).decide();
    assert_eq!(decided.folders("player"), [""; 0]);
    assert!(decided.creates("player"));
}

#[test]
fn volume_is_memory_by_its_type() {
    for (kind, memory, found) in [("tmpfs", &["_data"][..], 0), ("ext4", &[], 1)] {
        let options = [("type".to_string(), kind.to_string())].into();
        let source = MountSource::Volume(Volume { name: Some("_data".into()), options, ..Volume::default() });
        let world = with_volume().with("db", |db| db.spec.workload.mounts_mut()[0].source = source);
        let decided = world.on(2, "shop_data", Kind::EmptyFolder, b"").decide();
        assert_eq!(decided.memory("db"), memory);
        assert_eq!(decided.found().len(), found);
    }
}
