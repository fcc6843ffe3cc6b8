//! Rollbacks of whole stacks. No shell carries out their restores.

use std::assert_matches;

use dunlin_gossip::model::{
    ContainerOption, CopyState, DataRollback, DriverKind, FormerService, GroupId, Mark, MoveState, Point, PointId,
    PointKind, PointState, Protection, ProtectionLevel, RollbackState, Service, StackName, StackUpdate, UpdateId,
    Workload,
};
use dunlin_gossip::time::Instant;

use super::backups::send;
use super::copy_reports::{GROUP, mounting, volume, with_standby_in};
use super::*;
use crate::contract::{StackRejection, StackRollback};
use crate::data::updates::{UpdateGate, find_first_failure};
use crate::requests::copies::{SurveyedCopy, choose_copy};
use crate::requests::rollback::{awaits_copy, choose_points, find_replacing_rollback, preview};
use crate::snapshot::Snapshot;
use crate::view::View;

const TIMEOUT: Duration = Duration::from_secs(5);

fn db(version: u32) -> Service {
    let mut service = mounting(&["data"], &[]);
    if let Workload::Docker(container) = &mut service.spec.workload {
        container.image = format!("db:{version}");
    }
    service
}

/// Deploys these versions of `db` in turn, on three hosts.
fn deploy_versions(versions: &[u32]) -> Cluster {
    let mut cluster = Cluster::prepared(3, |_, host| {
        host.header.drivers.push(DriverKind::Docker);
    });
    for version in versions {
        written(&cluster.deploy(0, &[("db", db(*version))]));
        cluster.run(Duration::from_secs(20));
    }
    cluster
}

fn view_of(cluster: &Cluster, n: usize) -> &View {
    cluster.hosts[n].node.as_ref().expect("it runs").view()
}

fn snapshot_with<'a>(cluster: &'a Cluster, n: usize, view: &'a View) -> Snapshot<'a> {
    Snapshot { view, ..cluster.hosts[n].node.as_ref().expect("it runs").snapshot() }
}

fn last_update(cluster: &Cluster) -> (UpdateId, &StackUpdate) {
    view_of(cluster, 0).updates_of(&stack()).next_back().expect("an update")
}

fn source(group: GroupId) -> PointId {
    PointId { node: id(0), group, id: "point".to_string(), target: None }
}

fn with_data(update: UpdateId) -> StackRollback {
    StackRollback { stack: stack(), update, sources: [(volume("data"), source(GROUP))].into() }
}

fn roll_back(cluster: &mut Cluster, rollback: StackRollback) {
    written(&send(cluster, 0, Request::RollBack { rollback, ack: Ack::All, timeout: TIMEOUT }));
    cluster.run(Duration::from_secs(5));
}

fn roll_back_with_data(cluster: &mut Cluster) {
    let rollback = with_data(last_update(cluster).0);
    roll_back(cluster, rollback);
}

#[test]
fn removal_cancels_the_restore_of_a_home_that_is_down() {
    let mut cluster = deploy_versions(&[1, 2]);
    let (_, home) = cluster.placed("db")[0];
    let other = (home + 1) % 3;
    roll_back_with_data(&mut cluster);
    cluster.kill(home);
    cluster.until("the home is down", 120, |f| !view_of(f, other).is_up(id(home)));
    let is_wanted = |f: &Cluster| view_of(f, other).moves().values().any(|order| order.state == MoveState::Wanted);
    assert!(is_wanted(&cluster));
    let rows = crate::query::problems(cluster.hosts[other].node.as_ref().expect("it runs"), cluster.wall());
    assert_eq!(rows.iter().find_map(|row| row.loss.as_ref()).expect("a loss").down, ["shop"]);

    written(&send(&mut cluster, other, Request::Remove { stack: stack(), ack: Ack::Default, timeout: TIMEOUT }));
    assert!(!is_wanted(&cluster));
}

#[test]
fn deploy_ends_a_rollback_whose_replica_does_not_stop() {
    let mut cluster = deploy_versions(&[1, 2]);
    let (_, home) = cluster.placed("db")[0];
    cluster.hosts[home].ignores_stops = true;
    roll_back_with_data(&mut cluster);
    assert!(refused(&cluster.deploy(0, &[("db", db(2))])).1.contains("being rolled back"));

    cluster.run(Duration::from_secs(60));
    written(&cluster.deploy(0, &[("db", db(2))]));
    cluster.run(Duration::from_secs(5));
    let rollback = last_update(&cluster).1.rollback.as_ref().expect("a rollback");
    assert_matches!(rollback.state, RollbackState::Failed(_));
}

#[test]
fn preview_names_an_earlier_update_only_if_it_was_undone_without_its_data() {
    for (third, is_named) in [(1, true), (3, false)] {
        let cluster = deploy_versions(&[1, 2, third, 4]);
        let view = view_of(&cluster, 0);
        let (first, _) = view.updates_of(&stack()).next().expect("an update");
        let warnings = preview(cluster.hosts[0].node.as_ref().expect("it runs"), &with_data(last_update(&cluster).0))
            .expect("a preview")
            .warnings;
        assert_eq!(warnings.iter().any(|text| text.contains(&format!("--to {first}"))), is_named);
    }
}

#[test]
fn open_update_that_has_started_has_no_point() {
    let cluster = deploy_versions(&[1, 2]);
    let (id, update) = last_update(&cluster);
    let mut view = view_of(&cluster, 0).clone();
    view.copies.updates.insert((stack(), id), StackUpdate { points: None, ..update.clone() }.into());
    assert_matches!(choose_points(&view, &stack(), id, Vec::new()), Err(StackRejection::NoPoint { .. }));
}

#[test]
fn undo_of_a_failed_rollback_needs_points_only_for_replaced_data() {
    let mut cluster = deploy_versions(&[1, 2]);
    roll_back_with_data(&mut cluster);
    let (id, update) = last_update(&cluster);
    let mut update = update.clone();
    let mut view = view_of(&cluster, 0).clone();
    let rollback = update.rollback.as_mut().expect("a rollback");
    let mut replaced = view.volumes()[&volume("data")].clone();
    replaced.since = rollback.restored[&volume("data")];
    view.set_home(&volume("films"), Some(replaced));
    rollback.sources.insert(volume("films"), source(GroupId(2)));
    rollback.state = RollbackState::Failed(String::new());
    update.points = Some([(GROUP, PointState::Kept), (GroupId(2), PointState::Kept)].into());
    view.copies.updates.insert((stack(), id), update.into());

    assert_matches!(choose_points(&view, &stack(), id, Vec::new()), Err(StackRejection::PointNotFound { .. }));
    let volumes = [volume("films")].into();
    let point = Point { volumes, precedes_update: Some(id), ..Point::new(cluster.wall(), PointKind::Last) };
    let chosen = choose_points(&view, &stack(), id, vec![(source(GroupId(2)), point)]).expect("a point");
    assert_eq!(chosen.into_keys().collect::<Vec<_>>(), [volume("films")]);
}

#[test]
fn rollback_without_data_leaves_a_one_off_run_alone() {
    let mut cluster = deploy_versions(&[1]);
    written(&cluster.deploy(0, &[("db", db(2)), ("run-0123abcd", service(1))]));
    cluster.run(Duration::from_secs(20));
    let rollback = StackRollback { stack: stack(), update: last_update(&cluster).0, sources: BTreeMap::new() };
    roll_back(&mut cluster, rollback);
    assert_eq!(cluster.placed("run-0123abcd").len(), 1);
}

#[test]
fn removal_of_the_last_service_forgets_the_updates() {
    let mut cluster = deploy_versions(&[1, 2]);
    assert_eq!(view_of(&cluster, 0).updates().count(), 1);
    written(&send(&mut cluster, 0, Request::Drop { service: key("db"), ack: Ack::All, timeout: TIMEOUT }));
    assert_eq!(view_of(&cluster, 0).updates().count(), 0);
}

#[test]
fn copy_from_before_a_restore_is_promotable_only_while_its_rollback_runs() {
    let mut cluster = deploy_versions(&[1, 2]);
    roll_back_with_data(&mut cluster);
    let data = volume("data");
    let mut view = view_of(&cluster, 0).clone();
    let mut home = view.volumes()[&data].clone();
    let roots = [(data.clone(), home.since)].into();
    let copy = SurveyedCopy { node: id(1), group: GROUP, roots, number: 1, age: TIMEOUT, is_half_deleted: false };
    home.earliest = Some(home.since);
    home.since = last_update(&cluster).1.rollback.as_ref().expect("a rollback").restored[&data];
    view.set_home(&data, Some(home));
    assert!(choose_copy(&view, &[], &data, vec![copy.clone()], true).is_ok());

    view.copies.updates.clear();
    assert!(choose_copy(&view, &[], &data, vec![copy], true).is_err());
}

#[test]
fn update_after_failed_ones_names_the_first_of_them() {
    let mut cluster = deploy_versions(&[1, 2]);
    for host in &mut cluster.hosts {
        host.fails_starts = true;
    }
    for version in 3..=5 {
        written(&cluster.deploy(0, &[("db", db(version))]));
        cluster.run(Duration::from_secs(20));
    }
    let updates = view_of(&cluster, 0).updates_of(&stack());
    let (ids, named): (Vec<_>, Vec<_>) = updates.map(|(id, update)| (id, update.failing_since)).unzip();
    assert_eq!(named, [None, None, Some(ids[1]), Some(ids[1])]);

    // A rollback and its undo lead back to the same failure.
    let mut view = view_of(&cluster, 0).clone();
    let (last_id, last) = last_update(&cluster);
    let back = UpdateId(last_id.0 + 1);
    for (id, target) in [(back, ids[1]), (UpdateId(back.0 + 1), back)] {
        let rollback = DataRollback { target, sources: [].into(), restored: [].into(), state: RollbackState::Done };
        let update = StackUpdate { rollback: Some(rollback), failing_since: None, ..last.clone() };
        view.copies.updates.insert((stack(), id), update.into());
    }
    assert_eq!(find_first_failure(&view, &stack(), cluster.wall()), Some(ids[1]));
}

#[test]
fn preview_names_a_stopped_service_that_starts_again() {
    let mut cluster = deploy_versions(&[1, 2]);
    roll_back_with_data(&mut cluster);
    let node = cluster.hosts[0].node.as_ref().expect("it runs");
    let undo = preview(node, &with_data(last_update(&cluster).0)).expect("a preview");
    assert_eq!(undo.images["shop/db"], "db:2");
}

#[test]
fn last_copy_of_replaced_data_belongs_to_its_rollback() {
    let mut cluster = deploy_versions(&[1, 2]);
    roll_back_with_data(&mut cluster);
    let (id, update) = last_update(&cluster);
    let mut update = update.clone();
    let rollback = update.rollback.as_mut().expect("a rollback");
    rollback.state = RollbackState::Done;
    let restored = rollback.restored[&volume("data")];
    let mut view = view_of(&cluster, 0).clone();
    view.copies.updates.insert((stack(), id), update.into());

    for (since, expected) in [(view.volumes()[&volume("data")].since, Some(id)), (restored, None)] {
        let marks = [(volume("data"), (since, Mark::default()))].into();
        let point = Point { marks, saved_at: cluster.wall(), ..Point::new(cluster.wall(), PointKind::Last) };
        assert_eq!(find_replacing_rollback(&view, &point), expected);
    }
}

#[test]
fn rollback_stops_waiting_for_a_copy_that_never_completes() {
    let cluster = deploy_versions(&[1]);
    let (mut view, ..) = with_standby_in(&cluster);
    view.copies.groups.edit(GROUP, |group| group.state = CopyState::Copying);
    view.copies.protections.insert(None, Protection { level: ProtectionLevel::Failover, ..Protection::OF_NEW_CLUSTER });
    let standby = view.group_of(&volume("data")).and_then(|(_, group)| group.standby).expect("a standby");
    let point = PointId { node: standby, ..source(GROUP) };

    let snapshot = snapshot_with(&cluster, 0, &view);
    assert!(awaits_copy(snapshot, &volume("data"), &point, cluster.wall()));
    assert!(!awaits_copy(snapshot, &volume("data"), &point, cluster.wall().plus(Duration::from_secs(120))));
}

#[test]
fn earlier_copy_needs_force_if_the_point_is_lost_with_the_home() {
    for is_point_lost in [false, true] {
        let mut cluster = deploy_versions(&[1, 2]);
        let (_, lost) = cluster.placed("db")[0];
        let other = (lost + 1) % 3;
        let data = volume("data");
        let point = PointId { node: id(if is_point_lost { lost } else { other }), ..source(GROUP) };
        let rollback = StackRollback { sources: [(data.clone(), point)].into(), ..with_data(last_update(&cluster).0) };
        roll_back(&mut cluster, rollback);
        let restored = last_update(&cluster).1.rollback.as_ref().expect("a rollback").restored[&data];
        cluster.kill(lost);
        cluster.until("the home is down", 120, |f| !view_of(f, other).is_up(id(lost)));

        let mut view = view_of(&cluster, other).clone();
        let mut home = view.volumes()[&data].clone();
        let roots = [(data.clone(), home.since)].into();
        let copy =
            SurveyedCopy { node: id(other), group: GROUP, roots, number: 1, age: TIMEOUT, is_half_deleted: false };
        home.earliest = Some(home.since);
        home.since = restored;
        view.set_home(&data, Some(home));
        assert_eq!(choose_copy(&view, &[], &data, vec![copy], false).is_err(), is_point_lost);
    }
}

#[test]
fn old_replica_serves_on_for_a_while_if_a_sibling_is_pulling() {
    let mut cluster = deploy_versions(&[1]);
    let (_, home) = cluster.placed("db")[0];
    written(&cluster.deploy(0, &[("db", db(1)), ("app", db(1))]));
    cluster.run(Duration::from_secs(20));
    cluster.hosts[home].pulling = true;
    written(&cluster.deploy(0, &[("db", db(2)), ("app", db(2))]));
    cluster.run(Duration::from_secs(10));

    let (id, update) = last_update(&cluster);
    let without_copy = view_of(&cluster, home);
    let mut open = without_copy.clone();
    open.copies.updates.insert((stack(), id), StackUpdate { points: None, ..update.clone() }.into());
    let replica = open.of_service(&key("app")).next().expect("a replica").2.replica.clone();
    for (view, seconds, is_delayed) in [(&open, 0, true), (&open, 30, false), (without_copy, 0, false)] {
        let snapshot = snapshot_with(&cluster, home, view);
        let wall = cluster.wall().plus(Duration::from_secs(seconds));
        assert_eq!(UpdateGate::default().delays_stop(snapshot, &replica, Instant::ZERO, wall), is_delayed);
    }
}

#[test]
fn undo_without_its_point_names_the_node_that_is_down() {
    let mut cluster = deploy_versions(&[1, 2]);
    roll_back_with_data(&mut cluster);
    let (update, _) = last_update(&cluster);
    cluster.kill(1);
    cluster.until("n1 is down", 120, |f| !view_of(f, 0).is_up(id(1)));
    let result = choose_points(view_of(&cluster, 0), &stack(), update, Vec::new());
    assert_matches!(result, Err(StackRejection::PointOutOfReach { down, .. }) if down == "n1");
}

/// Deploys a stack whose service mounts these folders, of which some may end in `:ro`.
pub(super) fn deploy_with_folders(cluster: &mut Cluster, stack: &str, version: u32, folders: &[&str]) {
    let paths: Vec<&str> = folders.iter().map(|folder| folder.trim_end_matches(":ro")).collect();
    let mut service = mounting(&paths, &paths);
    let Workload::Docker(container) = &mut service.spec.workload else { unreachable!() };
    container.image = format!("db:{version}");
    let Some(ContainerOption::Mounts(mounts)) = container.options.last_mut() else { unreachable!() };
    for (mount, folder) in mounts.iter_mut().zip(folders) {
        mount.read_only = folder.ends_with(":ro");
    }

    let request = Request::Deploy {
        stack: StackName::new(stack).expect("a name"),
        services: [(key("db").service, service)].into(),
        policies: BTreeMap::new(),
        waves: None,
        options: Default::default(),
        ack: Ack::All,
        timeout: TIMEOUT,
    };
    written(&send(cluster, 0, request));
    cluster.run(Duration::from_secs(20));
}

/// Deploys the stack `cloud`, and then two versions of `shop`.
fn update_beside_cloud(of_cloud: &[&str], of_shop: &[&str]) -> Cluster {
    let mut cluster = deploy_versions(&[]);
    deploy_with_folders(&mut cluster, "cloud", 1, of_cloud);
    deploy_with_folders(&mut cluster, "shop", 1, of_shop);
    deploy_with_folders(&mut cluster, "shop", 2, of_shop);
    cluster
}

/// The roots that the rollback of `shop` takes from a point with these roots.
fn choose_roots(cluster: &Cluster, roots: &[&str]) -> Result<Vec<String>, StackRejection> {
    let (id, update) = last_update(cluster);
    let mut view = view_of(cluster, 0).clone();
    let points = Some([(GROUP, PointState::Kept)].into());
    view.copies.updates.insert((stack(), id), StackUpdate { points, ..update.clone() }.into());
    let volumes = roots.iter().map(|root| volume(root)).collect();
    let point = Point { volumes, precedes_update: Some(id), ..Point::new(cluster.wall(), PointKind::Last) };
    Ok(choose_points(&view, &stack(), id, vec![(source(GROUP), point)])?.into_keys().map(|root| root.0).collect())
}

#[test]
fn rollback_takes_only_the_roots_that_its_stack_can_write() {
    let cluster = update_beside_cloud(&["/cloud", "/photos"], &["/shop", "/photos:ro"]);
    assert_eq!(choose_roots(&cluster, &["/cloud", "/photos", "/shop"]).expect("roots"), ["/shop"]);
}

#[test]
fn rollback_leaves_a_root_that_another_stack_writes_to() {
    let cluster = update_beside_cloud(&["/photos"], &["/photos", "/shop"]);
    assert_eq!(choose_roots(&cluster, &["/photos", "/shop"]).expect("roots"), ["/shop"]);

    let sources = [(volume("/shop"), source(GROUP))].into();
    let asked = StackRollback { sources, ..with_data(last_update(&cluster).0) };
    let warnings = preview(cluster.hosts[0].node.as_ref().expect("it runs"), &asked).expect("a preview").warnings;
    assert_eq!(warnings, ["/photos is shared with stack cloud, and keeps its present data"]);
}

#[test]
fn rollback_is_refused_if_its_stack_shares_all_its_data() {
    let cluster = update_beside_cloud(&["/photos"], &["/photos"]);
    assert_matches!(choose_roots(&cluster, &["/photos"]), Err(StackRejection::TakesOtherData { .. }));
}

#[test]
fn rollback_is_refused_if_its_folder_is_nested_with_that_of_another_stack() {
    for (of_cloud, of_shop) in [("/srv", "/srv/shop"), ("/srv/cloud", "/srv")] {
        let cluster = update_beside_cloud(&[of_cloud], &[of_shop]);
        assert_matches!(choose_roots(&cluster, &["/srv"]), Err(StackRejection::TakesOtherData { .. }));
    }
}

/// The number of roots that go back if `shop` undoes a rollback which has replaced `/cloud` and `/shop`.
fn count_undone_roots(cluster: &Cluster) -> Result<usize, StackRejection> {
    let (target, update) = last_update(cluster);
    let id = UpdateId(target.0 + 1);
    let rollback = DataRollback { target, sources: [].into(), restored: [].into(), state: RollbackState::Done };
    let points = Some([(GROUP, PointState::Kept)].into());
    let mut view = view_of(cluster, 0).clone();
    view.copies
        .updates
        .insert((stack(), id), StackUpdate { points, rollback: Some(rollback), ..update.clone() }.into());

    let volumes = [volume("/cloud"), volume("/shop")].into();
    let point = Point { volumes, precedes_update: Some(id), ..Point::new(cluster.wall(), PointKind::Last) };
    Ok(choose_points(&view, &stack(), id, vec![(source(GROUP), point)])?.len())
}

#[test]
fn rollback_that_took_data_of_another_stack_can_be_undone_unless_that_has_a_later_version() {
    let mut cluster = update_beside_cloud(&["/cloud"], &["/shop"]);
    assert_matches!(count_undone_roots(&cluster), Ok(2));

    deploy_with_folders(&mut cluster, "cloud", 2, &["/cloud"]);
    assert_matches!(count_undone_roots(&cluster), Err(StackRejection::OtherWriterUpdated { .. }));

    deploy_with_folders(&mut cluster, "cloud", 1, &["/cloud"]);
    assert_matches!(count_undone_roots(&cluster), Ok(2));
}

#[test]
fn rollback_takes_the_data_that_its_stack_no_longer_mounts() {
    let mut cluster = deploy_versions(&[]);
    deploy_with_folders(&mut cluster, "shop", 1, &["/db", "/shop"]);
    for version in [2, 3] {
        deploy_with_folders(&mut cluster, "shop", version, &["/shop"]);
    }
    assert_eq!(choose_roots(&cluster, &["/db", "/shop"]).expect("roots"), ["/db", "/shop"]);
}

#[test]
fn rollback_takes_data_that_its_stack_only_reads_if_a_service_is_gone() {
    let mut cluster = deploy_versions(&[]);
    deploy_with_folders(&mut cluster, "shop", 1, &["/files", "/shop"]);
    for version in [2, 3] {
        deploy_with_folders(&mut cluster, "shop", version, &["/files:ro", "/shop"]);
    }
    assert_eq!(choose_roots(&cluster, &["/files", "/shop"]).expect("roots"), ["/shop"]);

    let (id, update) = last_update(&cluster);
    let mut with_worker = StackUpdate { points: Some([(GROUP, PointState::Kept)].into()), ..update.clone() };
    let former = FormerService { version: 1, is_stopped: false };
    with_worker.before.insert(key("worker").service, former);
    let mut view = view_of(&cluster, 0).clone();
    view.copies.updates.insert((stack(), id), with_worker.into());

    let volumes = [volume("/files"), volume("/shop")].into();
    let point = Point { volumes, precedes_update: Some(id), ..Point::new(cluster.wall(), PointKind::Last) };
    let chosen = choose_points(&view, &stack(), id, vec![(source(GROUP), point)]).expect("a point");
    assert!(chosen.contains_key(&volume("/files")));
}
