//! Tests the rules for volumes with `o: bind`.

use dunlin_gossip::model::{ProtectionLevel, Volume};

use super::*;

const FOLDER: &str = "/srv/db";

/// A service `db` whose volume `data` binds a folder with these flags.
fn bind(folder: &str, flags: &str) -> World {
    let options = [("type", "none"), ("o", flags), ("device", folder)].map(|(key, value)| (key.into(), value.into()));
    let bound = Volume { name: Some("_data".into()), options: options.into(), ..Volume::default() };
    let mut world = World::new().mount("db", folder, ABSOLUTE).with("db", |db| {
        db.spec.workload.mounts_mut()[0].source = MountSource::Volume(bound);
        db.spec.constraints.push(Constraint::on_volume("_data"));
    });
    world.deploy.paths.clear();
    for report in world.survey.values_mut() {
        report.knows_bound_volumes = true;
    }
    world
}

fn filled_on_second_node() -> World {
    bind(FOLDER, "bind").on(2, FOLDER, Kind::Folder, b"a")
}

/// The service runs as the file has it, and its volume has a home on the second node.
fn deployed_by_0_5_0() -> World {
    let world = filled_on_second_node().home("shop_data", 2);
    let services = world.deploy.services.clone();
    world.after(&services)
}

#[test]
fn folder_gets_the_home_in_place_of_its_volume() {
    let decided = filled_on_second_node().on(2, "shop_data", Kind::EmptyFolder, b"").decide();
    assert_eq!(decided.folders("db"), [FOLDER]);
    assert_eq!(decided.found(), [(FOLDER, node(2))]);
    assert_matches!(decided.spec("db").workload.mounts()[0].source, MountSource::Volume(_));
    assert_eq!(protection::list_homeless_of(&shop(), &[&decided.services[&name("db")]]), BTreeSet::new());
}

#[test]
fn folder_gets_the_level_of_its_volume() {
    let mut levels = [(volume("shop_data"), ProtectionLevel::Off)].into();
    filled_on_second_node().decide().add_levels_of_bound_folders(&shop(), &mut levels);
    assert_eq!(levels[&volume(FOLDER)], ProtectionLevel::Off);
}

#[test]
fn service_that_mounts_a_path_inside_the_folder_is_tied_to_it() {
    let decided = filled_on_second_node().mount("backup", "/srv/db/dumps:ro", ABSOLUTE).decide();
    assert_eq!(decided.folders("backup"), [FOLDER]);
}

#[test]
fn folder_inherits_the_home_of_its_volume_whatever_other_nodes_have() {
    let decided = deployed_by_0_5_0().on(1, FOLDER, Kind::Folder, b"b").decide();
    assert_eq!(decided.folders("db"), [FOLDER]);
    assert_eq!(decided.found(), [(FOLDER, node(2))]);
}

#[test]
fn earlier_home_of_the_volume_does_not_count_once_the_folder_has_moved() {
    let first = deployed_by_0_5_0().decide();
    let moved = || filled_on_second_node().home("shop_data", 2).home(FOLDER, 3);
    assert_eq!(moved().after(&first.services).decide().services, first.services);
    assert_eq!(moved().decide().folders("db"), [FOLDER], "the stack was removed");
}

#[test]
fn volume_in_use_keeps_its_home_if_the_folder_has_one_on_another_node() {
    assert_eq!(deployed_by_0_5_0().home(FOLDER, 3).decide().folders("db"), ["_data"]);
}

#[test]
fn volume_keeps_its_home_beside_a_node_of_0_5_0() {
    let mut world = filled_on_second_node();
    world.survey.get_mut(&node(3)).unwrap().knows_bound_volumes = false;
    assert_eq!(world.decide().folders("db"), ["_data"]);
}

#[test]
fn volume_keeps_its_home_while_a_node_is_down() {
    let mut world = deployed_by_0_5_0();
    world.survey.remove(&node(3));
    world.cluster.down.insert(node(3));
    assert_eq!(world.decide().folders("db"), ["_data"]);
}

#[test]
fn new_service_follows_the_moved_folder_while_the_former_home_is_down() {
    let mut world = filled_on_second_node().home("shop_data", 2).home(FOLDER, 3);
    world.survey.remove(&node(2));
    world.cluster.down.insert(node(2));
    assert_eq!(world.decide().folders("db"), [FOLDER]);
}

#[test]
fn volume_keeps_its_home_if_its_folder_is_no_local_data() {
    let mut on_share = filled_on_second_node();
    let found = Finding { is_on_network: Some(true), ..finding(2, Kind::Folder, b"a") };
    on_share.survey.get_mut(&node(2)).unwrap().findings.insert(volume(FOLDER), Some(found));
    let read_only = bind(FOLDER, "bind,ro").on(2, FOLDER, Kind::Folder, b"a");
    let of_host = bind("/home", "bind").on(2, "/home", Kind::Folder, b"a");
    for world in [on_share, read_only, of_host, bind(FOLDER, "bind")] {
        assert_eq!(world.decide().folders("db"), ["_data"]);
    }
}

#[test]
fn other_device_is_refused() {
    let first = filled_on_second_node().decide();
    let world = bind("/opt/db", "bind").on(2, FOLDER, Kind::Folder, b"a").home(FOLDER, 2).after(&first.services);
    assert!(world.refusal().contains(FOLDER));
}
