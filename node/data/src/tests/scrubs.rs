//! Tests which chunks the point before an update trusts, and how their damage is found later.

use std::assert_matches;

use dunlin_gossip::model::UpdateId;
use dunlin_gossip::time::Wall;

use super::first_reads::count_read;
use super::*;
use crate::history::{History, HistoryError};

const SIZE: u64 = 1 << 20;

/// A copy of one file, with an hourly point that the scrub has verified. Returns the pack with the file's chunks.
fn prepare() -> (Hosts, PathBuf) {
    let mut hosts = Hosts::new();
    let mut noise = vec![0; SIZE as usize];
    blake3::Hasher::new().finalize_xof().fill(&mut noise);
    fs::write(hosts.path("original/photo"), noise).unwrap();
    make_cut(&mut hosts.connect());
    hosts.join();
    hosts.group_copy.save_point(PointKind::Hourly).unwrap();
    hosts.group_copy.scrub_history().unwrap();
    let_stamps_settle();

    let data = hosts.group_copy.history_folder().join("repository/data");
    let pack = describe(&data).into_keys().map(|path| data.join(path)).max_by_key(|it| it.metadata().unwrap().len());
    (hosts, pack.unwrap())
}

fn damage(pack: &Path) {
    File::options().write(true).open(pack).unwrap().write_all_at(b"damage", 100).unwrap();
}

fn damage_silently(hosts: &Hosts, pack: &Path) {
    damage(pack);
    History::open(&hosts.group_copy.history_folder()).unwrap().renew_stamps();
}

fn save_before_update(hosts: &Hosts) {
    hosts.group_copy.reserve_cut(UpdateId(1)).unwrap();
    hosts.group_copy.save_reserved().unwrap();
}

fn scrub_all(hosts: &Hosts) {
    hosts.group_copy.scrub(Wall(u64::MAX), None).unwrap();
}

fn are_points_whole(hosts: &Hosts) -> bool {
    let history = History::open(&hosts.group_copy.history_folder()).unwrap();
    let is_whole = |point: &Point| history.read(&point.id, &VolumeName("data".into()), &mut |_, _| Ok(())).is_ok();
    hosts.group_copy.points().unwrap().iter().all(is_whole)
}

#[test]
fn point_before_an_update_reads_no_verified_pack() {
    let (hosts, _) = prepare();
    let before = count_read();
    save_before_update(&hosts);
    // The file itself may be too new for its stamp to count.
    assert!(count_read() - before < 2 * SIZE);
}

#[test]
fn point_before_an_update_reads_a_pack_that_has_changed() {
    let (hosts, pack) = prepare();
    damage(&pack);
    save_before_update(&hosts);
    assert!(are_points_whole(&hosts));
}

#[test]
fn point_before_an_update_reads_a_pack_that_was_never_verified() {
    let (hosts, pack) = prepare();
    damage(&pack);
    fs::remove_file(hosts.group_copy.history_folder().join("verified.json")).unwrap();
    save_before_update(&hosts);
    assert!(are_points_whole(&hosts));
}

#[test]
fn scrub_repairs_silent_damage_from_the_copy() {
    let (hosts, pack) = prepare();
    damage_silently(&hosts, &pack);
    save_before_update(&hosts);
    assert!(!are_points_whole(&hosts));

    scrub_all(&hosts);
    assert!(are_points_whole(&hosts));
    hosts.group_copy.scrub_history().unwrap();
}

#[test]
fn scrub_reports_damage_that_the_copy_cannot_repair_until_the_points_are_deleted() {
    let (mut hosts, pack) = prepare();
    damage_silently(&hosts, &pack);
    save_before_update(&hosts);
    fs::write(hosts.copy().join("photo"), vec![1; SIZE as usize]).unwrap();
    scrub_all(&hosts);
    hosts.restart();

    let points = hosts.group_copy.points().unwrap();
    assert!(points.iter().all(|point| point.is_suspect));
    let result = hosts.group_copy.scrub_history();
    assert_matches!(result, Err(CopyError::History(HistoryError::Incomplete(ids))) if ids.len() == 2);
    hosts.group_copy.remove_points(&Vec::from_iter(points.into_iter().map(|point| point.id))).unwrap();
    hosts.group_copy.scrub_history().unwrap();
}

#[test]
fn last_point_of_a_copy_trusts_no_pack() {
    for has_point_of_the_cut in [false, true] {
        let (hosts, pack) = prepare();
        damage_silently(&hosts, &pack);
        if has_point_of_the_cut {
            save_before_update(&hosts);
        }
        hosts.group_copy.save_cut(PointKind::Last).unwrap();
        assert!(are_points_whole(&hosts), "{has_point_of_the_cut}");
    }
}

#[test]
fn last_point_of_a_copy_replaces_a_damaged_tree() {
    let (hosts, chunks) = prepare();
    save_before_update(&hosts);
    let data = hosts.group_copy.history_folder().join("repository/data");
    for pack in describe(&data).into_keys().map(|path| data.join(path)).filter(|it| it.is_file() && *it != chunks) {
        damage(&pack);
    }
    hosts.group_copy.save_cut(PointKind::Last).unwrap();

    let newest = hosts.group_copy.points().unwrap().pop().unwrap();
    let history = History::open(&hosts.group_copy.history_folder()).unwrap();
    history.read(&newest.id, &VolumeName("data".into()), &mut |_, _| Ok(())).unwrap();
}

#[test]
fn last_point_of_a_copy_counts_if_its_check_cannot_be_recorded() {
    let (hosts, _) = prepare();
    save_before_update(&hosts);
    let record = hosts.group_copy.history_folder().join("verified.json");
    fs::remove_file(&record).unwrap();
    fs::create_dir(&record).unwrap();
    hosts.group_copy.save_cut(PointKind::Last).unwrap();
}

#[test]
fn scrub_does_not_wait_for_a_history_that_is_in_use() {
    let (hosts, _) = prepare();
    save_before_update(&hosts);
    hosts.group_copy.change_history(|_| hosts.group_copy.scrub_history()).unwrap();
}

#[test]
fn prune_replaces_a_damaged_pack_only_after_its_repair() {
    for can_repair in [false, true] {
        let (hosts, pack) = prepare();
        damage_silently(&hosts, &pack);
        save_before_update(&hosts);
        if !can_repair {
            fs::write(hosts.copy().join("photo"), vec![1; SIZE as usize]).unwrap();
        }
        scrub_all(&hosts);
        hosts.group_copy.remove_points(&[]).unwrap();
        assert_eq!((pack.exists(), are_points_whole(&hosts)), (!can_repair, can_repair));
    }
}
