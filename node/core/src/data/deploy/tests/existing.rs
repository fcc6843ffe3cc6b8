//! Tests the rules for absolute paths that the nodes have already, and for old copies.

use super::*;

const PATH: &str = "/srv/config";

fn on_each_node(path: &str, kind: Kind, content: impl Fn(u8) -> u8) -> World {
    (1..=3).fold(World::new().mount("db", path, ABSOLUTE), |world, n| world.on(n, path, kind, &[content(n)]))
}

fn empty_on_each_node() -> World {
    on_each_node(PATH, Kind::EmptyFolder, |_| 0)
}

impl World {
    fn change_finding(mut self, n: u8, path: &str, change: impl FnOnce(&mut Finding)) -> Self {
        change(self.survey.get_mut(&node(n)).unwrap().findings.get_mut(&volume(path)).unwrap().as_mut().unwrap());
        self
    }

    pub(super) fn pin(self, service: &str, n: u8) -> Self {
        let op = dunlin_gossip::model::ConstraintOp::Equal;
        let constraint = Constraint { attribute: "node.hostname".into(), op, value: format!("n{n}") };
        self.with(service, |service| service.spec.constraints.push(constraint))
    }

    /// Lets the services run on a node as the file has them, without a home.
    fn running_on(self, n: u8) -> Self {
        let services = self.deploy.services.clone();
        let mut world = self.after(&services);
        world.cluster.runs_on.insert(name("db"), node(n));
        world
    }
}

fn list_left_behind(decided: &Decided) -> Vec<String> {
    host_paths::list_left_behind(&shop(), &decided.services[&name("db")]).into_iter().collect()
}

#[test]
fn folder_that_is_empty_on_each_node_gets_its_home_at_the_first_claim() {
    let decided = empty_on_each_node().decide();
    assert_eq!(decided.folders("db"), [PATH]);
    assert_eq!(decided.found(), []);
}

#[test]
fn only_node_with_content_becomes_the_home() {
    assert_eq!(empty_on_each_node().on(2, PATH, Kind::Folder, b"a").decide().found(), [(PATH, node(2))]);
    let file = World::new().mount("db", "/srv/db.sqlite", ABSOLUTE).on(3, "/srv/db.sqlite", Kind::File, b"a");
    assert_eq!(file.decide().found(), [("/srv/db.sqlite", node(3))]);
}

#[test]
fn different_content_on_the_nodes_is_refused_for_a_single_writer_only() {
    let world = on_each_node(PATH, Kind::Folder, |n| n);
    assert!(world.refusal().contains("has different data on n1, n2"));
    assert_eq!(world.with("db", |db| db.mode = Mode::Replicated(2)).decide().folders("db"), [""; 0]);
}

#[test]
fn running_service_gets_its_home_where_it_runs() {
    let world = on_each_node(PATH, Kind::Folder, |n| n).running_on(2);
    assert_eq!(host_paths::list_left_behind(&shop(), &world.cluster.in_force[&name("db")]).len(), 1);
    let decided = world.decide();
    assert_eq!(decided.found(), [(PATH, node(2))]);
    assert_eq!(list_left_behind(&decided), [""; 0]);
}

#[test]
fn running_service_does_not_follow_the_home_of_another_stack() {
    let mut world = on_each_node(PATH, Kind::Folder, |n| n).running_on(2);
    world.cluster.homes.insert(volume(PATH), Home::new(Hlc(1), node(3), StackName::new("blog").ok()));
    assert_eq!(world.decide().folders("db"), [""; 0]);

    world.cluster.runs_on.clear();
    assert_eq!(world.decide().folders("db"), [""; 0], "it is stopped");

    world.cluster.in_force.clear();
    assert_eq!(world.pin("db", 2).decide().folders("db"), [""; 0], "it is new, and cannot follow");
}

#[test]
fn services_that_are_pinned_apart_each_keep_their_own_path() {
    let decided = empty_on_each_node().mount("db2", PATH, ABSOLUTE).pin("db", 1).pin("db2", 2).decide();
    assert_eq!(decided.folders("db"), [""; 0]);
    assert_eq!(list_left_behind(&decided), [""; 0]);
}

#[test]
fn empty_folder_does_not_count_as_found_while_a_node_is_silent() {
    let mut world = empty_on_each_node();
    world.survey.remove(&node(3));
    let decided = world.decide();
    assert_eq!(decided.found(), []);
    assert!(decided.warnings().any(|warning| warning.contains("starts empty, and n3 did not answer")));
}

#[test]
fn paths_of_the_host_get_no_home_and_no_written_data_is_left_behind() {
    for (path, is_tied) in [("/var/log", true), ("/etc/localtime", false), ("/home/ann", true), ("/etc/ssh", true)] {
        let decided = on_each_node(path, Kind::Folder, |_| 0).decide();
        assert_eq!(decided.folders("db"), [""; 0], "{path}");
        assert_eq!(decided.spec("db").host_tie().is_some(), is_tied, "{path}");
        assert_eq!(list_left_behind(&decided), [""; 0], "{path}");
    }
}

#[test]
fn share_gets_no_home_and_stays_a_share_while_it_is_unmounted() {
    let mounted = empty_on_each_node().change_finding(2, PATH, |found| {
        found.is_on_network = Some(true);
        found.mount_point = Some("/srv".into());
    });
    let decided = mounted.decide();
    assert_eq!(decided.folders("db"), [""; 0]);
    assert_eq!(list_left_behind(&decided), [""; 0]);
    assert_eq!(decided.spec("db").host_paths[PATH].mount_point.as_deref(), Some("/srv"));
    assert_eq!(empty_on_each_node().after(&decided.services).decide().services, decided.services);

    let copied_to_disk = empty_on_each_node().on(1, PATH, Kind::Folder, b"a").after(&decided.services).decide();
    assert_eq!(copied_to_disk.folders("db"), [""; 0], "stray files in a bare mount point look the same");
}

#[test]
fn old_copy_is_refused_and_gives_way_to_the_moved_data() {
    let world = data().on(1, "/p/data", Kind::Folder, b"old");
    let world = world.change_finding(1, "/p/data", |found| found.moved_note = Some("/p/data/note".into()));
    assert!(world.refusal().starts_with("/p/data is an old copy"));
    assert_eq!(world.on(2, "/p/data", Kind::Folder, b"new").decide().found(), [("/p/data", node(2))]);
}

#[test]
fn single_file_is_no_cache_folder_even_while_its_home_is_silent() {
    let path = "/srv/index";
    let world = || {
        World::new().mount("db", path, ABSOLUTE).home(path, 2).with("db", |db| db.spec.caches = vec!["/index".into()])
    };
    for kind in [Kind::File, Kind::Folder] {
        let first = world().on(2, path, kind, b"rows").decide();
        assert_eq!(mounts::is_cache_folder(first.spec("db"), path), kind == Kind::Folder);

        let mut silent = world().after(&first.services);
        silent.survey.remove(&node(2));
        assert_eq!(silent.decide().services, first.services);
    }
}

#[test]
fn path_that_is_written_under_an_old_name_is_refused_even_if_it_has_a_home() {
    let mut world = data().home("/p/data", 1);
    assert!(world.deploy.inquiry(&world.cluster).unwrap().written.contains("/p/data"));

    // The golden bytes of such a report.
    let report = r#"{"findings":{},"containers":[],
        "renamed":[{"path":"/p/data","source":"/old/data","container":"old-db-1","stack":"old"}]}"#;
    world.survey.insert(node(1), serde_json::from_str(report).unwrap());
    assert!(world.refusal().contains("`dunlin rm old`"));
}
