//! The holder's plans for a history, in the cases that no scenario has: operators' deletions, and removed volumes.

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{BranchId, Home, Lineage, Mark, Point, PointKind};
use dunlin_gossip::time::{Duration, Wall};

use super::copy_reports::{GROUP, volume, with_standby};
use super::{Cluster, id};
use crate::contract::{CopyReport, Input, MoveFailure, StuckCopy};
use crate::data::copies::{Goal, Holder, Inventory, Operation, find_unlisted};
use crate::query;
use crate::view::View;

const SINCE: Hlc = Hlc(5);

fn branch_off(mark: Mark, run: u64) -> Lineage {
    mark.continue_on(BranchId::new(run, id(0), SINCE))
}

/// Hourly points of the cuts 10, 20 and 30, and live data that has gone on from cut 10.
fn fork(first_since: Hlc) -> (View, Inventory) {
    let old = branch_off(Mark::default(), 1);
    let (mut view, ..) = with_standby(&["data"]);
    let live = branch_off(old.mark_at(10), 2);
    view.copies.groups.edit(GROUP, |group| {
        group.lineages.insert(volume("data"), live);
    });
    let home = Home { earliest: Some(first_since), ..view.volumes()[&volume("data")].clone() };
    view.set_home(&volume("data"), Some(home));

    let mut disk = Inventory::default();
    for number in [10, 20, 30] {
        let marks = [(volume("data"), (SINCE, old.mark_at(number)))].into();
        disk.history.points.push(Point {
            id: number.to_string(),
            marks,
            ..Point::new(Wall(number), PointKind::Hourly)
        });
    }
    (view, disk)
}

/// Returns the ids of the points at the goal.
fn pursue(view: &View, disk: &mut Inventory, goal: Goal) -> Vec<String> {
    let mut holder = Holder::new(GROUP, goal);
    while let Some(operation) = holder.step(Some(view), disk, Wall(100)).continue_value() {
        let points = &mut disk.history.points;
        match operation {
            Operation::SetAside(id) => {
                let point = points.iter().find(|point| point.id == id).expect("a point").clone();
                points.push(Point { id: format!("kept {id}"), kind: PointKind::SetAside, ..point });
            }
            Operation::Dismiss(ids) => {
                points.iter_mut().filter(|it| ids.contains(&it.id)).for_each(|it| it.marks.clear())
            }
            Operation::DeletePoints(ids, _) => points.retain(|point| !ids.contains(&point.id)),
            Operation::SaveAges(ages) => disk.history.ages = ages,
            other => panic!("{other:?}"),
        }
    }
    disk.history.points.iter().map(|point| point.id.clone()).collect()
}

#[test]
fn fork_is_set_aside_once_and_one_deletion_gives_it_up() {
    let (view, mut disk) = fork(SINCE);
    for _ in 0..2 {
        assert_eq!(pursue(&view, &mut disk, Goal::KeepHistory), ["10", "20", "30", "kept 30"]);
    }

    pursue(&view, &mut disk, Goal::DeletePoint("kept 30".into()));
    assert_eq!(pursue(&view, &mut disk, Goal::KeepHistory), ["10", "20", "30"]);
    assert!(!disk.history.points[0].marks.is_empty(), "an ancestor may still become a fork");
}

#[test]
fn points_of_a_removed_volume_are_no_fork_of_its_namesake() {
    let (view, mut disk) = fork(Hlc(SINCE.0 + 1));
    assert_eq!(pursue(&view, &mut disk, Goal::KeepHistory), ["10", "20", "30"]);
}

#[test]
fn full_disk_takes_no_fork_that_is_not_set_aside() {
    let (view, mut disk) = fork(SINCE);
    assert_eq!(pursue(&view, &mut disk, Goal::MakeRoom), ["10", "20", "30"]);
    pursue(&view, &mut disk, Goal::KeepHistory);
    assert_eq!(pursue(&view, &mut disk, Goal::MakeRoom), ["10", "30", "kept 30"]);
}

#[test]
fn unlisted_fork_is_compared_with_the_last_point_that_the_live_data_has() {
    let (view, mut disk) = fork(SINCE);
    pursue(&view, &mut disk, Goal::KeepHistory);
    let [(point, ancestor)] = &find_unlisted(&view, GROUP, &disk.history.points)[..] else { panic!("not one") };
    assert_eq!((point.id.as_str(), ancestor.as_deref()), ("kept 30", Some("10")));
}

#[test]
fn last_point_from_before_all_known_branches_is_set_aside_once() {
    let (mut view, mut disk) = fork(SINCE);
    view.copies.groups.edit(GROUP, |group| {
        let live = group.lineages.get_mut(&volume("data")).expect("a lineage");
        for run in 100..130 {
            *live = branch_off(live.mark_at(run), run);
        }
    });
    disk.history.points[2].kind = PointKind::Last;
    assert_eq!(pursue(&view, &mut disk, Goal::KeepHistory), ["10", "20", "30", "kept 30"]);

    pursue(&view, &mut disk, Goal::DeletePoint("kept 30".into()));
    assert_eq!(pursue(&view, &mut disk, Goal::KeepHistory), ["10", "20", "30"]);
}

#[test]
fn copy_that_cannot_become_a_point_is_a_problem_until_it_has() {
    let mut cluster = Cluster::new(2);
    let stuck = StuckCopy { volumes: vec![volume("data")], failure: MoveFailure::Transient("no room".into()) };
    let text = "has old data on n0, which cannot be put away: no room";
    for (result, expected) in [(Err(stuck), vec![text]), (Ok(()), vec![])] {
        cluster.enqueue(0, Duration::ZERO, Input::Copy(Box::new(CopyReport::Retired(GROUP, result))));
        cluster.run(Duration::from_secs(3));
        let problems = query::problems(cluster.hosts[1].node.as_ref().expect("it runs"), cluster.wall());
        assert_eq!(problems.iter().map(|row| &row.text).collect::<Vec<_>>(), expected);
    }
}
