//! The paths that may be databases with a journal in their container, and the restart that gives it a volume.

use std::collections::BTreeSet;

use super::backups::node;
use super::copy_reports::{mounting, running, volume};
use super::*;

const FILE: &str = "/srv/shop/rows";

#[test]
fn lone_path_is_listed_for_each_root_around_it() {
    let cluster = running(1, mounting(&[FILE], &[FILE]));
    let view = node(&cluster, 0).view();
    let expected = BTreeMap::from([(FILE.to_string(), BTreeSet::from([key("db")]))]);
    assert_eq!(view.list_lone_paths(&volume(FILE)), expected);
    assert_eq!(view.list_lone_paths(&volume("/srv/shop")), expected);
    assert_eq!(view.list_lone_paths(&volume("/srv/blog")), BTreeMap::new());
}

#[test]
fn restart_for_a_journal_waits_until_all_nodes_have_one_version() {
    let mut cluster = running(2, mounting(&[FILE], &[FILE]));
    let (_, home) = cluster.placed("db")[0];
    assert!(node(&cluster, home).view().may_restart_for_journal(&key("db")));

    let other = 1 - home;
    cluster.kill_agent(other);
    cluster.hosts[other].header.version = "older".to_string();
    cluster.boot(other);
    cluster.until("the restart is barred", 30, |it| !node(it, home).view().may_restart_for_journal(&key("db")));
}
