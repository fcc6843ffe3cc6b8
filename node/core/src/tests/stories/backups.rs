//! When backups are made and expire, what they have, and how a restore fits them to other nodes.

use std::assert_matches;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{
    AccessSettings, BackupTarget, Dependency, DriverKind, Grant, GroupId, Job, Mode, Protection, ProtectionLevel,
    Retention, Sealed, Service, StartCondition, TokenId, User, ZoneName,
};
use dunlin_gossip::time::Wall;

use super::copy_reports::{mounting, running, volume};
use super::failures::container;
use super::*;
use crate::contract::edits::{AccessEdit, BackupEdit, Progress};
use crate::contract::settings::{Encoded, Setting};
use crate::contract::{Exit, SealedEdit};
use crate::data::backup::coverage::{Source, Sources};
use crate::data::backup::restore::{Restore, RestorePlan};
use crate::data::backup::schedule::list_due;
use crate::data::backup::state::ClusterState;
use crate::data::backup::summary::{Catalog, Part, Root, Scope, Summary, Upload};
use crate::jobs::cron;
use crate::{Node, query};

const DAY: u64 = 86_400_000;
const KEEP: Retention = Retention { last: 1, hourly: 0, daily: 2, weekly: 2, monthly: 2 };

pub(super) fn with_engines(nodes: usize) -> Cluster {
    Cluster::prepared(nodes, |_, host| {
        host.header.drivers.push(DriverKind::Docker);
    })
}

pub(super) fn node(cluster: &Cluster, n: usize) -> &Node {
    cluster.hosts[n].node.as_ref().expect("it runs")
}

pub(super) fn send(cluster: &mut Cluster, n: usize, request: Request) -> Reply {
    let id = cluster.request(n, request);
    let reply = cluster.reply(id);
    cluster.run(Duration::from_secs(1));
    reply
}

fn edit(cluster: &mut Cluster, n: usize, edit: BackupEdit) {
    written(&send(cluster, n, Request::Sealed(SealedEdit::Backup(Box::new(edit)))));
}

fn report(cluster: &mut Cluster, n: usize, progress: Progress) {
    edit(cluster, n, BackupEdit::Report("s3".into(), progress));
}

pub(super) fn add_target(cluster: &mut Cluster) {
    let target = BackupTarget {
        since: cluster.wall(),
        location: "s3:https://example.com/b".into(),
        node: None,
        calendar: cron::parse("@daily").expect("a schedule"),
        zone: ZoneName::UTC,
        keep: KEEP,
        secrets: Sealed { authority: 0, bytes: Vec::new() },
        upload_limit: 0,
    };
    edit(cluster, 0, BackupEdit::SetTarget("s3".into(), target));
}

/// The nodes that would begin a run after some minutes.
fn find_due(cluster: &Cluster, minutes: u64) -> Vec<usize> {
    let wall = cluster.wall().plus(Duration::from_mins(minutes));
    let is_due = |node: &Node| !list_due(node.view(), node.gossip().state(), wall).is_empty();
    (0..cluster.hosts.len()).filter(|n| cluster.hosts[*n].node.as_ref().is_some_and(is_due)).collect()
}

fn list_problems(cluster: &Cluster, hours: u64) -> Vec<String> {
    let wall = cluster.wall().plus(Duration::from_hours(hours));
    query::problems(node(cluster, 0), wall).into_iter().map(|row| row.reason).collect()
}

fn part(snapshot: &str) -> Part {
    let roots = [(volume("data"), Root::default())].into();
    Part { group: GroupId(1), snapshot: snapshot.into(), at: Wall(0), bytes: 1, roots, user_mapping: None }
}

fn summary(day: u64) -> Summary {
    Summary {
        cluster: "own".into(),
        at: Wall(day * DAY),
        known_since: Wall(0),
        stacks: [stack()].into(),
        parts: vec![part("old")],
        faults: Vec::new(),
        left_out: Vec::new(),
    }
}

/// Each backup has its day as its id.
fn catalog(all: impl IntoIterator<Item = Summary>) -> Catalog {
    Catalog { backups: all.into_iter().map(|it| ((it.at.0 / DAY).to_string(), it)).collect(), unreadable: Vec::new() }
}

fn list_kept(catalog: &Catalog, today: u64) -> Vec<&str> {
    let expired = catalog.list_expired("own", KEEP, Wall(today * DAY));
    catalog.backups.iter().filter(|(id, _)| !expired.contains(id)).map(|(id, _)| id.as_str()).collect()
}

fn plan(cluster: &Cluster, saved: &ClusterState, summary: &Summary) -> RestorePlan {
    let node = node(cluster, 0);
    let saved = &serde_json::from_slice(&serde_json::to_vec(saved).expect("JSON")).expect("a state");
    let restore = Restore {
        view: node.view(),
        records: node.gossip().state(),
        summary,
        saved,
        scope: &Scope::All,
        is_own: false,
    };
    restore.plan(&BTreeMap::new()).expect("a plan")
}

fn carry_out(cluster: &mut Cluster, plan: &RestorePlan) -> Reply {
    for data in &plan.data {
        edit(cluster, 0, BackupEdit::RestoreHomes(data.node, data.homes.clone()));
    }
    let request = plan.stacks[0].to_request(node(cluster, 0).view(), Duration::from_secs(5));
    send(cluster, 0, request)
}

fn constrain(mut service: Service, attribute: &str, value: &str) -> Service {
    service.spec.constraints.push(Constraint {
        attribute: attribute.into(),
        op: ConstraintOp::Equal,
        value: value.into(),
    });
    service
}

#[test]
fn one_node_begins_a_backup_and_another_repeats_it_after_a_failure_or_a_death() {
    let mut cluster = with_engines(3);
    add_target(&mut cluster);
    assert_eq!(find_due(&cluster, 0), [0]);
    report(&mut cluster, 0, Progress::Began);
    assert_eq!(find_due(&cluster, 10), [0], "a run stays on its node");
    report(&mut cluster, 0, Progress::Ended(Some("no route".into())));
    assert_eq!(list_problems(&cluster, 0), ["backup-failed"]);
    assert_eq!(find_due(&cluster, 0), [0; 0]);
    assert_eq!(find_due(&cluster, 1), [1]);
    report(&mut cluster, 1, Progress::Began);
    cluster.kill(1);
    cluster.until("another node takes over", 60, |cluster| find_due(cluster, 2) == [0]);
}

#[test]
fn missed_backup_is_late_and_damage_stays_until_a_full_check() {
    let mut cluster = with_engines(1);
    add_target(&mut cluster);
    for progress in [Progress::Began, Progress::Saved(cluster.wall()), Progress::Ended(None)] {
        report(&mut cluster, 0, progress);
    }
    assert_eq!(list_problems(&cluster, 1), [""; 0]);
    assert_eq!(list_problems(&cluster, 27), ["backup-late"]);
    for (damage, is_full, count) in [(Some("a pack".into()), false, 1), (None, false, 1), (None, true, 0)] {
        report(&mut cluster, 0, Progress::Checked { damage, is_full, stored_bytes: 0 });
        assert_eq!(list_problems(&cluster, 0), vec!["backup-damaged"; count]);
    }
}

#[test]
fn unprotected_data_is_a_problem_until_an_operator_decides() {
    let mut cluster = running(1, mounting(&["data"], &[]));
    add_target(&mut cluster);
    assert_eq!(list_problems(&cluster, 0), ["not-backed-up"]);
    for level in [ProtectionLevel::Off, ProtectionLevel::Standby] {
        written(&send(&mut cluster, 0, Request::Protect { volume: Some(volume("data")), level, standby: None }));
        assert_eq!(list_problems(&cluster, 0), [""; 0]);
    }
    let standbys: Vec<_> = Sources::of(node(&cluster, 0).view()).groups.into_values().map(|it| it.standby).collect();
    assert_eq!(standbys, [Ok(id(0))], "a single node keeps the copy itself");
}

#[test]
fn backups_thin_out_by_count_and_never_by_time_alone() {
    // Day 30 is the last of January, and day 38 a Sunday.
    let all = catalog((0..43).map(summary));
    assert_eq!(list_kept(&all, 42), ["30", "38", "41", "42"]);
    assert_eq!(list_kept(&all, 9_000), list_kept(&all, 42));
}

#[test]
fn incomplete_foreign_and_future_backups_displace_no_complete_one() {
    let incomplete = (10..100).map(|day| Summary { faults: vec!["down".into()], ..summary(day) });
    let foreign = Summary { cluster: "other".into(), ..summary(0) };
    let all = catalog([foreign].into_iter().chain((1..4).map(summary)).chain(incomplete).chain([summary(900)]));
    assert_eq!(list_kept(&all, 99), ["0", "1", "2", "3", "89", "94", "98", "99", "900"]);
}

#[test]
fn restore_takes_the_last_backup_from_before_a_removal() {
    let all = catalog([summary(1), summary(2), Summary { stacks: [].into(), parts: Vec::new(), ..summary(3) }]);
    for scope in [Scope::All, Scope::Stack(stack()), Scope::Volume(volume("data"))] {
        assert_eq!(all.choose(&summary(0).cluster, &scope, None, None).expect("a backup").0, "2");
        assert_eq!(all.choose(&summary(0).cluster, &scope, None, Some(Wall(DAY))).expect("a backup").0, "1");
    }
    assert!(all.choose(&summary(0).cluster, &Scope::Stack(stack()), Some("3"), None).is_err());
}

#[test]
fn group_that_fails_keeps_its_last_point_and_makes_the_backup_incomplete() {
    let source = Source { standby: Ok(id(0)), lag: None, awaits_cut: true, members: [(volume("data"), Hlc(0))].into() };
    let sources =
        Sources { groups: [(GroupId(1), source)].into(), wanted: [volume("data")].into(), is_settling: false };
    let upload = |is_fresh| Ok(Upload { part: part("new"), is_fresh, added_bytes: 0 });
    for (result, snapshot, faults) in
        [(upload(true), "new", 0), (upload(false), "new", 1), (Err("down".into()), "old", 1)]
    {
        let mut new = Summary { parts: Vec::new(), ..summary(2) };
        let drill = Summary { cluster: "drill".into(), parts: vec![part("drill")], ..summary(2) };
        new.add_parts(&sources, [(GroupId(1), result)].into(), &catalog([summary(1), drill]));
        assert_eq!(new.parts, [part(snapshot)]);
        assert_eq!(new.faults.len(), faults);
    }
}

#[test]
fn restore_on_fewer_nodes_maps_the_data_and_its_constraints_and_replaces_nothing() {
    let db = constrain(constrain(mounting(&["data"], &[]), "node.hostname", "n2"), "node.labels.zone", "z2");
    let saved = ClusterState::capture(node(&running(3, db), 0));
    let mut cluster = with_engines(2);
    let first = plan(&cluster, &saved, &summary(1));
    let expected = [
        "shop/db: `node.hostname==n2` becomes `node.hostname==n0`",
        "shop/db: `node.labels.zone==z2` is dropped, because the node with its data does not meet it",
    ];
    assert_eq!(first.notes, expected);
    written(&carry_out(&mut cluster, &first));
    cluster.until("it runs beside its data", 20, |cluster| cluster.is_up("db", 1) && cluster.placed("db")[0].1 == 0);
    let second = plan(&cluster, &saved, &summary(1));
    assert!(second.stacks.is_empty() && second.data.is_empty(), "{second:?}");
    assert_matches!(carry_out(&mut cluster, &RestorePlan { data: Vec::new(), ..first }), Reply::Rejected(_));
}

#[test]
fn restore_starts_no_service_without_its_data_and_repeats_only_awaited_jobs() {
    let mut seed = container();
    seed.spec.restart.condition = RestartCondition::None;
    let job = || Service { mode: Mode::Job(Job::default()), ..seed.clone() };
    let mut web = container();
    web.spec.depends_on.push(Dependency {
        service: key("migrate").service,
        until: StartCondition::Finished,
        revision: None,
    });
    let mut old = with_engines(1);
    written(&old.deploy(0, &[("wipe", job()), ("seed", seed.clone()), ("migrate", job())]));
    old.until("the jobs run", 20, |cluster| cluster.hosts[0].running.len() == 3);
    for alloc in old.hosts[0].running.keys().copied().collect::<Vec<_>>() {
        old.exit(0, alloc, Exit::Code(0));
    }
    written(&old.deploy(
        0,
        &[("wipe", job()), ("seed", seed.clone()), ("migrate", job()), ("web", web), ("db", mounting(&["data"], &[]))],
    ));
    old.run(Duration::from_secs(10));

    let mut new = with_engines(1);
    let plan = plan(&new, &ClusterState::capture(node(&old, 0)), &Summary { parts: Vec::new(), ..summary(1) });
    written(&carry_out(&mut new, &plan));
    new.run(Duration::from_secs(10));
    assert_eq!(["wipe", "seed", "migrate", "db"].map(|name| new.placed(name).len()), [0, 0, 1, 0]);
    let services = [key("wipe"), key("db")].into();
    let power = crate::contract::Power::On;
    written(&send(&mut new, 0, Request::Switch { services, power, ack: Ack::All, timeout: Duration::from_secs(5) }));
    new.until("both start on request", 20, |cluster| cluster.hosts[0].running.len() == 3);
}

#[test]
fn restore_of_everything_needs_an_id_if_two_clusters_have_backups() {
    let all = catalog([summary(1), Summary { cluster: "new".into(), ..summary(2) }]);
    assert!(all.choose(&summary(0).cluster, &Scope::All, None, None).is_err());
    assert!(all.choose(&summary(0).cluster, &Scope::All, Some("1"), None).is_ok());
}

#[test]
fn cluster_with_backups_takes_those_of_another_only_by_id() {
    let own = summary(0).cluster;
    let drill = |day| Summary { cluster: "drill".into(), ..summary(day) };
    let all = catalog([drill(1), summary(2), drill(3)]);
    for scope in [Scope::Stack(stack()), Scope::Volume(volume("data"))] {
        assert_eq!(all.choose(&own, &scope, None, None).expect("a backup").0, "2");
    }
    for scope in [Scope::All, Scope::Stack(stack()), Scope::Volume(volume("data"))] {
        assert!(all.choose(&own, &scope, None, Some(Wall(DAY))).is_err());
        assert_eq!(all.choose(&own, &scope, Some("3"), None).expect("a backup").0, "3");
    }

    let without_data = catalog([Summary { parts: Vec::new(), ..summary(2) }, drill(3)]);
    assert!(without_data.choose(&own, &Scope::Volume(volume("data")), None, None).is_err());
}

#[test]
fn new_cluster_takes_the_backups_of_its_predecessor_unless_there_are_two() {
    let empty = Summary { cluster: "new".into(), stacks: [].into(), parts: Vec::new(), ..summary(3) };
    let one = catalog([summary(1), empty.clone()]);
    let two = catalog([summary(1), Summary { cluster: "drill".into(), ..summary(2) }, empty]);
    for scope in [Scope::All, Scope::Stack(stack()), Scope::Volume(volume("data"))] {
        assert_eq!(one.choose("new", &scope, None, None).expect("a backup").0, "1");
        assert!(two.choose("new", &scope, None, None).is_err());
    }
}

#[test]
fn folder_comes_from_its_own_part_and_not_from_one_around_it() {
    let parts = ["/a", "/a/b"].map(|path| Part { roots: [(volume(path), Root::default())].into(), ..part(path) });
    let summary = Summary { parts: parts.into(), ..summary(1) };
    assert_eq!(summary.find_part(&volume("/a/b")).expect("a part").snapshot, "/a/b");
}

#[test]
fn single_node_gives_up_its_own_copy_with_the_last_target() {
    let mut cluster = running(1, mounting(&["data"], &[]));
    edit(&mut cluster, 0, BackupEdit::RestoreSetting(Setting::Protection(None, Encoded(Protection::OF_NEW_CLUSTER))));
    add_target(&mut cluster);
    assert_eq!(node(&cluster, 0).view().data_groups().iter().count(), 1);
    edit(&mut cluster, 0, BackupEdit::RemoveTarget("s3".into()));
    assert_eq!(node(&cluster, 0).view().data_groups().iter().count(), 0);
}

#[test]
fn home_keeps_the_copy_itself_while_the_only_standby_stays_down() {
    let mut cluster = running(2, constrain(mounting(&["data"], &[]), "node.hostname", "n0"));
    written(&send(&mut cluster, 0, Request::Protect { volume: None, level: ProtectionLevel::Standby, standby: None }));
    add_target(&mut cluster);
    let has_standby =
        |cluster: &Cluster, n| node(cluster, 0).view().data_groups().values().any(|it| it.standby == Some(id(n)));
    assert!(has_standby(&cluster, 1));
    cluster.kill(1);
    cluster.until("the home keeps the copy", 700, |cluster| has_standby(cluster, 0));
    assert!(list_problems(&cluster, 0).contains(&"no-standby".into()));
    cluster.boot(1);
    cluster.until("the other node takes it again", 60, |cluster| has_standby(cluster, 1));
}

#[test]
fn restored_replica_starts_under_its_old_host_name() {
    let find_host_name = |cluster: &Cluster| cluster.hosts.iter().flat_map(|host| &host.starts).next()?.names.host;
    let old = running(2, mounting(&["data"], &[]));
    let mut new = with_engines(1);
    let plan = plan(&new, &ClusterState::capture(node(&old, 0)), &summary(1));
    for setting in &plan.settings {
        edit(&mut new, 0, BackupEdit::RestoreSetting(setting.clone()));
    }
    written(&carry_out(&mut new, &plan));
    new.until("it is up", 20, |cluster| cluster.is_up("db", 1));

    assert!(find_host_name(&old).is_some());
    assert_eq!(find_host_name(&new), find_host_name(&old));
}

#[test]
fn users_return_to_a_new_cluster_but_not_to_one_that_has_removed_them() {
    let mut old = with_engines(1);
    let since = old.wall();
    let user = User {
        id: TokenId(1),
        name: "ann".into(),
        grant: Grant::ADMIN,
        token_hash: [1; 32],
        added_by: String::new(),
        since,
        expires: since.plus(Duration::from_hours(1)),
    };
    let key = Sealed { authority: 0, bytes: Vec::new() };
    let access = AccessSettings { since, is_on: true, port: 7443, name: None, certificate: "pinned".into(), key };
    let settings = [Setting::User(user), Setting::Access(access)];
    for setting in settings.clone() {
        edit(&mut old, 0, BackupEdit::RestoreSetting(setting));
    }
    let saved = &ClusterState::capture(node(&old, 0));
    let summary = &summary(1);
    let mut new = with_engines(1);
    assert_eq!(plan(&new, saved, summary).access, settings);

    let removal = AccessEdit::RemoveUser("ann".into());
    written(&send(&mut old, 0, Request::Sealed(SealedEdit::Access(Box::new(removal)))));
    assert!(plan(&old, saved, summary).access.is_empty());

    // A cluster forgets a removal after a while.
    let node = node(&new, 0);
    let own =
        Restore { view: node.view(), records: node.gossip().state(), summary, saved, scope: &Scope::All, is_own: true };
    assert!(!own.plan(&BTreeMap::new()).expect("a plan").access.contains(&settings[0]));

    edit(&mut new, 0, BackupEdit::RestoreSetting(settings[1].clone()));
    assert!(plan(&new, saved, summary).access.is_empty(), "a second restore adds no user");
}

#[test]
fn restore_brings_the_public_names_back_and_replaces_none() {
    let add = |cluster: &mut Cluster, zone: &str, hook: Option<&str>| {
        written(&send(cluster, 0, Request::AddPublicZone { zone: zone.into(), hook: hook.map(Into::into) }));
    };
    let mut old = with_engines(1);
    add(&mut old, "in.example.com", None);
    add(&mut old, "example.com", Some("/hook"));

    let mut new = with_engines(1);
    add(&mut new, "example.org", Some("/hook"));
    let plan = plan(&new, &ClusterState::capture(node(&old, 0)), &summary(1));
    for setting in plan.settings {
        edit(&mut new, 0, BackupEdit::RestoreSetting(setting));
    }
    let names: Vec<&str> = node(&new, 0).view().public_zones().map(|zone| zone.name.as_str()).collect();
    assert_eq!(names, ["in.example.com", "example.org"]);
}
