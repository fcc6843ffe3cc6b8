//! Tests the rules for absolute, read-only paths that some nodes lack.

use super::*;

const PATH: &str = "/srv/theme";

fn on_second_node(path: &str, content: &[u8]) -> World {
    World::new().mount("web", &format!("{path}:ro"), ABSOLUTE).on(2, path, Kind::Folder, content)
}

#[test]
fn path_of_one_node_is_shipped_and_each_deploy_renews_it() {
    let first = on_second_node(PATH, b"a").decide();
    assert_eq!(first.notes, [Note::Fetched { path: PATH.into(), node: "n2".into() }]);
    assert_eq!(on_second_node(PATH, b"a").after(&first.services).decide().services, first.services);

    let edited = on_second_node(PATH, b"b").after(&first.services).decide();
    assert_eq!(edited.shipped("web"), [(Purpose::Copy, &tree(Kind::Folder, b"b"))]);
}

#[test]
fn shipped_path_keeps_its_content_while_its_node_is_down() {
    let first = on_second_node(PATH, b"a").decide();
    let mut world = on_second_node(PATH, b"b").after(&first.services);
    world.survey.remove(&node(2));
    assert_eq!(world.decide().services, first.services);
    assert_eq!(world.decide().notes, [Note::NotFetched { path: PATH.into() }]);
}

#[test]
fn path_that_outgrows_a_record_is_mounted_from_its_node_with_a_warning() {
    let first = on_second_node(PATH, b"a").decide();
    for size in [MAX_SPEC, MAX_SPEC + 1] {
        let world = on_second_node(PATH, &vec![1; size]).after(&first.services);
        assert_eq!(world.decide().services, world.deploy.services);
        assert_eq!(world.decide().notes, [Note::Withheld { path: PATH.into() }]);
    }
}

#[test]
fn running_stack_gets_a_copy_only_with_switch_data() {
    let services = on_second_node(PATH, b"a").deploy.services;
    let mut world = on_second_node(PATH, b"a").after(&services);
    assert_eq!(world.decide().services, services);

    world.deploy.switch_data.insert(volume(PATH));
    assert_eq!(world.decide().shipped("web").len(), 1);
}

#[test]
fn path_is_not_shipped_if_the_original_matters() {
    let cases = [
        ("system", on_second_node("/etc/localtime", b"a")),
        ("logs", on_second_node("/var/log/nginx", b"a")),
        ("pinned", on_second_node(PATH, b"a").pin("web", 2)),
        ("global", on_second_node(PATH, b"a").with("web", |web| web.mode = Mode::Global)),
        ("written", on_second_node(PATH, b"a").mount("db", "/srv/theme/uploads", ABSOLUTE)),
        ("differing", on_second_node(PATH, b"a").on(3, PATH, Kind::Folder, b"b")),
    ];
    for (case, world) in cases {
        assert_eq!(world.decide().shipped("web"), [], "{case}");
    }
}

#[test]
fn keys_and_private_files_are_not_shipped_unasked() {
    assert!(!may_ship_unasked(&tree(Kind::File, b"key: -----BEGIN PRIVATE KEY-----")));

    let mut file = tree(Kind::File, b"a");
    assert!(may_ship_unasked(&file));
    file.0[0].mode = 0o640;
    assert!(!may_ship_unasked(&file));
}

#[test]
fn path_is_not_shipped_if_another_stack_writes_to_a_folder_around_it() {
    let mut world = on_second_node(PATH, b"a");
    world.cluster.written_by_others.insert("/srv".into());
    assert_eq!(world.decide().shipped("web"), []);
}

#[test]
fn path_is_not_shipped_if_a_foreign_container_writes_to_a_folder_around_it() {
    let mut world = on_second_node(PATH, b"a");
    let writes_around = [volume(PATH)].into();
    let container = Container { name: "editor".into(), is_of_project: false, writes: BTreeSet::new(), writes_around };
    world.survey.get_mut(&node(2)).unwrap().containers.push(container);
    assert_eq!(world.decide().shipped("web"), []);
}
