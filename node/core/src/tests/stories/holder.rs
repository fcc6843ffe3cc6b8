//! The holder's plans in the cases that no scenario has: operators' deletions, removed volumes, and withdrawn restores.

use core::ops::ControlFlow;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{
    BranchId, GroupId, Home, Lineage, Mark, MoveId, MoveKind, MoveOrder, MoveState, Point, PointId, PointKind,
};
use dunlin_gossip::time::{Duration, Wall};
use dunlin_gossip::wire::codec;

use super::copy_reports::{GROUP, mounting, running, volume, with_standby, with_standby_in};
use super::{Cluster, id};
use crate::contract::{CopyReport, Input, MoveFailure, StuckCopy};
use crate::data::copies::{Goal, HeldCut, Holder, Inventory, Operation, find_unlisted};
use crate::query;
use crate::requests::copies::restore;
use crate::snapshot::Snapshot;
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

const RESTORE: MoveId = MoveId(7);

/// Orders the home of `data` to restore a point of its standby, which is in this state. Returns that point.
fn order_restore(view: &mut View, state: MoveState, standby_state: MemberState) -> PointId {
    let group = &view.data_groups()[&GROUP];
    let point = PointId { node: group.standby.expect("a standby"), group: GROUP, id: "1".into(), target: None };
    let order = MoveOrder {
        from: group.home,
        to: group.home,
        group: GroupId(RESTORE.0),
        members: group.members.clone(),
        may_replace: true,
        kind: MoveKind::Restore { since: SINCE, point: point.clone() },
        state,
    };
    view.set_move(RESTORE, order);
    view.set_member(point.node, standby_state);
    point
}

/// The first step with the whole copy of that restore.
fn take_first_step(view: Option<&View>, goal: Goal) -> ControlFlow<Result<(), MoveFailure>, Operation> {
    let cut = HeldCut { changed_at: Wall(0), roots: [].into() };
    let disk = Inventory { has_files: true, cut: Some(cut), ..Inventory::default() };
    Holder::new(GroupId(RESTORE.0), goal).step(view, &disk, Wall(100))
}

#[test]
fn copy_of_a_withdrawn_restore_is_set_aside_only_if_the_host_of_its_point_is_down() {
    let (mut view, ..) = with_standby(&["data"]);
    let set_aside = Operation::SaveCut(PointKind::SetAside);
    for (standby_state, expected) in [(MemberState::Alive, Operation::Clear), (MemberState::Down, set_aside)] {
        order_restore(&mut view, MoveState::Withdrawn, standby_state);
        for goal in [Goal::Abandon(RESTORE), Goal::Retire { keeps_last: true }] {
            assert_eq!(take_first_step(Some(&view), goal), ControlFlow::Continue(expected.clone()));
        }
    }
}

#[test]
fn copy_of_a_withdrawn_restore_waits_until_the_node_has_come_up() {
    let failure = MoveFailure::Transient("its agent is starting".into());
    assert_eq!(take_first_step(None, Goal::Abandon(RESTORE)), ControlFlow::Break(Err(failure)));
}

#[test]
fn second_restore_cancels_a_failed_one_only_if_the_host_of_its_point_is_down() {
    let cluster = running(3, mounting(&["data"], &[]));
    let (mut view, ..) = with_standby_in(&cluster);
    let node = cluster.hosts[0].node.as_ref().expect("it runs");
    for (standby_state, expected) in [
        (MemberState::Alive, vec![(true, MoveState::Wanted)]),
        (MemberState::Down, vec![(true, MoveState::Cancelled), (false, MoveState::Wanted)]),
    ] {
        let point = order_restore(&mut view, MoveState::Failed("no room".into()), standby_state);
        let snapshot = Snapshot { view: &view, ..node.snapshot() };
        let batch = restore(snapshot, &volume("data"), &point, &[volume("data")], cluster.wall()).expect("an order");

        let orders = batch.iter().map(|(_, bytes)| codec::decode::<MoveOrder>(bytes.as_ref().expect("a value")));
        let orders = orders.map(|order| order.expect("an order")).map(|it| (it.group.0 == RESTORE.0, it.state));
        assert_eq!(orders.collect::<Vec<_>>(), expected);
    }
}
