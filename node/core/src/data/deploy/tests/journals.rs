//! Tests the warning about a database that is mounted as a single file.

use super::*;

fn with_file(content: &[u8]) -> World {
    let world = config("/p/a.db").local(1, "/p/a.db", Kind::File, content);
    world.with("web", |web| web.spec.workload.mounts_mut()[0].target = "/app/a.db".into())
}

fn is_warned(world: &World) -> bool {
    world.decide().warnings().any(|text| text.contains("journal") && text.contains("a folder with a.db at /app"))
}

#[test]
fn database_without_its_folder_gets_a_warning_that_names_the_folder() {
    assert!(is_warned(&with_file(SQLITE)));
    assert!(is_warned(&with_file(b"")));

    let mut large = with_file(&[1; MAX_SPEC + 1]);
    large.survey.get_mut(&node(1)).unwrap().databases.insert("/p/a.db".into());
    let first = large.decide();
    assert!(is_warned(&large));
    assert!(is_warned(&large.home("/p/a.db", 1).after(&first.services)), "each deploy warns");
}

#[test]
fn file_without_a_journal_in_the_container_gets_no_warning() {
    assert!(!is_warned(&with_file(b"another format")));
    assert!(!is_warned(&with_file(SQLITE).mount("web", "/p/app", BESIDE)));
    assert!(!is_warned(&with_file(SQLITE).with("web", |web| web.spec.workload.mounts_mut()[0].read_only = true)));
}
