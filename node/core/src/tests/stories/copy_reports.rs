//! Describes second copies of data for deploys, forecasts and the feed of changes.

use std::assert_matches;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Arming, Concern, ContainerOption, CopyState, DataGroup, DriverKind, Fate, GroupId, HostPath, Lineage, Mount,
    MountSource, MoveId, MoveKind, MoveOrder, MoveState, NodeOrders, OldData, OldDataId, Protection, ProtectionLevel,
    Service, Succession, Term, VolumeName, Workload,
};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{RecordId, codec};

use super::failures::{container, with_engines};
use super::*;
use crate::contract::{CopyCommand, VolumeRejection};
use crate::data::copies::verdict::{has_forked, is_copy_needed};
use crate::data::copies::{HeldCut, HeldRoot};
use crate::data::deploy::{Decided, Note};
use crate::data::failover::conditions::{Unarmed, find_standby, is_outvoted};
use crate::data::moves::handover::hand_over;
use crate::query::ask::{Change, DataChange, Supposed, suppose};
use crate::query::feed::{Feed, Topic};
use crate::requests::copies::{SurveyedCopy, choose_copy, protect, warn_of_uncopied_writes};
use crate::view::View;

pub(super) const GROUP: GroupId = GroupId(1);

pub(super) fn volume(name: &str) -> VolumeName {
    VolumeName(name.to_string())
}

/// A service with volumes that have a home, and with writable host paths that have none.
pub(super) fn mounting(volumes: &[&str], paths: &[&str]) -> Service {
    let mut service = container();
    service.spec.constraints.extend(volumes.iter().map(|volume| Constraint::on_volume(volume)));
    let mounts = paths.iter().map(|path| {
        let source = MountSource::Host(HostPath { path: (*path).to_string(), ..HostPath::default() });
        Mount { target: (*path).to_string(), read_only: false, source }
    });
    if let Workload::Docker(image) = &mut service.spec.workload {
        image.options.extend((!paths.is_empty()).then(|| ContainerOption::Mounts(mounts.collect())));
    }
    service
}

pub(super) fn running(nodes: usize, db: Service) -> Cluster {
    let mut cluster = with_engines(nodes);
    cluster.deploy(0, &[("db", db)]);
    cluster.until("it is up", 20, |f| f.is_up("db", 1));
    cluster.run(Duration::from_secs(1));
    cluster
}

fn view_of(cluster: &Cluster) -> View {
    cluster.hosts[0].node.as_ref().expect("it runs").view().clone()
}

/// A view in which `db` mounts these volumes, and only `data` has a current copy. Also returns the home and standby.
pub(super) fn with_standby(volumes: &[&str]) -> (View, String, String) {
    with_standby_among(3, volumes)
}

fn with_standby_among(nodes: usize, volumes: &[&str]) -> (View, String, String) {
    with_standby_in(&running(nodes, mounting(volumes, &[])))
}

pub(super) fn with_standby_in(cluster: &Cluster) -> (View, String, String) {
    let (_, home) = cluster.placed("db")[0];
    let standby = (home + 1) % cluster.hosts.len();
    let mut view = view_of(cluster);
    let group = DataGroup {
        generation: 1,
        home: id(home),
        members: [(volume("data"), view.volumes()[&volume("data")].since)].into(),
        excluded: BTreeMap::new(),
        standby: Some(id(standby)),
        state: CopyState::Current,
        former_standbys: [].into(),
        lineages: [].into(),
        concerns: BTreeMap::new(),
    };
    view.copies.groups.set(GROUP, Some(group.into()));
    (view, format!("n{home}"), format!("n{standby}"))
}

fn lose(view: &View, nodes: &str) -> Vec<DataChange> {
    suppose(view, &[], &[Change::Lose(format!("node={nodes}"))]).expect("known nodes").data
}

#[test]
fn loss_of_a_home_names_the_copy_and_the_data_without_one() {
    let (mut view, home, standby) = with_standby(&["data", "films"]);
    view.copies.groups.edit(GROUP, |group| {
        group.concerns.insert(Concern::CannotRun, "no GPU".into());
    });
    let [lost, promoted] = &lose(&view, &home)[..] else { panic!("two changes") };
    assert_eq!((lost.action.as_str(), lost.volumes.join(",")), ("lose", "films".into()));
    assert_eq!((promoted.action.as_str(), &promoted.other), ("promote", &standby));
    assert_eq!(promoted.without, ["films"]);
    assert_eq!(promoted.why, "no GPU");
}

#[test]
fn standby_that_is_lost_or_incomplete_is_no_copy() {
    let (mut view, home, standby) = with_standby(&["data"]);
    assert_eq!(lose(&view, &standby)[0].action, "unprotect");
    assert_eq!(lose(&view, &format!("{home},{standby}"))[0].why, format!("its standby {standby} would be lost too"));
    view.copies.groups.edit(GROUP, |group| group.state = CopyState::Copying);
    assert_eq!(lose(&view, &home)[0].action, "lose");
}

/// Arms the group of [`with_standby`].
pub(super) fn arm(view: &mut View) {
    let group = &view.data_groups()[&GROUP];
    let record = Succession {
        term: Term::default(),
        home: group.home,
        state: Arming::Armed(group.standby.expect("a standby")),
        members: group.members.clone(),
        replaced: BTreeMap::new(),
        takeovers: Vec::new(),
    };
    view.copies.successions.set(GROUP, Some(record.into()));
}

pub(super) fn lose_with_voters(view: &View, is_lost: impl Fn(&str) -> bool) -> Supposed {
    let lost: Vec<&str> = ["n0", "n1", "n2"].into_iter().filter(|name| is_lost(name)).collect();
    suppose(view, &[0, 1, 2].map(id), &[Change::Lose(format!("node={}", lost.join(",")))]).expect("known nodes")
}

#[test]
fn application_survives_the_loss_of_its_home_only_if_it_is_armed() {
    let (mut view, home, standby) = with_standby(&["data"]);
    let unarmed = lose_with_voters(&view, |name| name == home);
    assert!(!unarmed.applications[0].survives);
    assert_eq!(unarmed.applications[0].risks[0].remedy, "dunlin volume protect failover data");
    arm(&mut view);
    let Supposed { applications, changes, .. } = lose_with_voters(&view, |name| name == home);
    assert!(applications[0].survives);
    assert_eq!(applications[0].taken_over, ["data"]);
    assert_eq!(changes[0].to, standby);
}

/// A cluster in which `db` mounts `data` and the folder `/films`, and lists a path as a cache.
pub(super) fn run_with_films(cache: &str) -> Cluster {
    let mut db = mounting(&["data", "/films"], &["/films"]);
    db.spec.caches = vec![cache.to_string()];
    db.spec.workload.mounts_mut()[0].source =
        MountSource::Host(HostPath { path: "/films".into(), create: true, ..HostPath::default() });
    let mut cluster = Cluster::prepared(3, |_, host| {
        host.header.drivers.push(DriverKind::Docker);
    });
    cluster.deploy(0, &[("db", db)]);
    cluster.until("it is up", 20, |f| f.is_up("db", 1));
    cluster.run(Duration::from_secs(1));
    cluster
}

/// An armed view of [`run_with_films`], in which `/films` has no protection. Also returns the home.
fn with_films(cluster: &Cluster) -> (View, String) {
    let (mut view, home, _) = with_standby_in(cluster);
    view.copies.protections.clear();
    arm(&mut view);
    (view, home)
}

#[test]
fn application_survives_without_an_uncopied_folder_only_if_it_lists_that_as_a_cache() {
    for (cache, survives) in [("/films", true), ("/films/thumbnails", false), ("/", false)] {
        let (view, home) = with_films(&run_with_films(cache));
        assert_eq!(lose_with_voters(&view, |name| name == home).applications[0].survives, survives, "{cache}");
    }
}

#[test]
fn forecast_of_a_takeover_names_the_cache_that_stays_behind() {
    let (view, home) = with_films(&run_with_films("/films"));
    assert_eq!(lose_with_voters(&view, |name| name == home).data[0].without, ["/films"]);
}

#[test]
fn takeover_lists_the_cache_that_it_leaves_and_reuses_that_of_the_target() {
    let (mut view, _) = with_films(&run_with_films("/films"));
    let films = volume("/films");
    let group = view.data_groups()[&GROUP].clone();
    let to = group.standby.expect("a standby");
    let home = view.volumes()[&films].clone();
    let without = BTreeMap::from([(films.clone(), home.since)]);
    let kind = MoveKind::Promotion { since: home.since, without: without.clone() };
    let order = MoveOrder {
        from: group.home,
        to,
        group: GROUP,
        members: group.members,
        may_replace: true,
        kind,
        state: MoveState::Wanted,
    };

    let first = hand_over(&view, MoveId(1), &order, None);
    let left = OldData { is_overruled: true, ..OldData::new(group.home, GROUP, without, Fate::Left) };
    assert!(first.contains(&(RecordId::volume(&films), None)));
    assert!(first.iter().any(|(_, value)| *value == Some(codec::encode(&left))));

    view.copies.old_data.set(OldDataId(1), Some(OldData { node: to, ..left }.into()));
    let second = hand_over(&view, MoveId(1), &order, None);
    assert!(second.iter().any(|(record, value)| *record == RecordId::volume(&films) && value.is_some()));
    assert!(second.contains(&(RecordId::old_data(OldDataId(1)), None)));
}

#[test]
fn service_without_data_does_not_survive_if_its_next_host_lacks_a_path() {
    let mut db = mounting(&[], &["/srv/pages"]);
    db.spec.workload.mounts_mut()[0].read_only = true;
    let cluster = running(3, db);
    let (_, host) = cluster.placed("db")[0];
    let view = view_of(&cluster);
    let mut supposed = lose_with_voters(&view, |name| name == format!("n{host}"));

    let needs = supposed.list_needed_paths(&view);
    assert_ne!(needs[0].node, id(host));
    assert!(needs[0].paths.contains("/srv/pages"));
    supposed.record_missing_path(&needs[0], Some("/srv/pages"));
    assert!(!supposed.applications[0].survives);
}

#[test]
fn verdict_on_unarmed_data_names_the_cause_and_its_remedy() {
    let causes = [(2, Unarmed::TooFewVoters, "dunlin token create"), (3, Unarmed::NewNodes, "dunlin nodes")];
    for (nodes, cause, remedy) in causes {
        let (mut view, home, _) = with_standby_among(nodes, &["data"]);
        let protection = Protection { level: ProtectionLevel::Failover, ..Protection::OF_NEW_CLUSTER };
        view.copies.protections.insert(None, protection);
        let supposed = suppose(&view, &[id(0)], &[Change::Lose(format!("node={home}"))]).expect("a known node");
        let risk = &supposed.applications[0].risks[0];
        assert_eq!(risk.why, format!("data would not fail over: {cause}"));
        assert_eq!(risk.remedy, remedy);
    }
}

#[test]
fn verdict_names_the_pause_after_three_takeovers() {
    let (mut view, home, _) = with_standby(&["data"]);
    view.copies.protections.insert(None, Protection { level: ProtectionLevel::Failover, ..Protection::OF_NEW_CLUSTER });
    arm(&mut view);
    view.copies.successions.edit(GROUP, |record| {
        record.takeovers = [1_000, 2_000, 3_000].map(Wall).into();
        record.state = Arming::Off;
    });
    let supposed = lose_with_voters(&view, |name| name == home);
    assert_eq!(supposed.applications[0].risks[0].why, format!("data would not fail over: {}", Unarmed::Flapping));
}

#[test]
fn application_that_is_down_already_survives_no_loss() {
    let mut cluster = with_engines(3);
    let mut nowhere = container();
    nowhere.spec.reservation.memory_bytes = 1 << 50;
    cluster.deploy(0, &[("db", nowhere)]);
    cluster.run(Duration::from_secs(1));
    let Supposed { applications, .. } = lose_with_voters(&view_of(&cluster), |name| name == "n1");
    assert!(!applications[0].survives);
    assert_eq!(applications[0].risks[0].why, format!("{} has no ready replica even now", key("db")));
}

#[test]
fn armed_data_needs_a_majority_to_run_and_to_be_taken_over() {
    let (mut view, home, standby) = with_standby(&["data"]);
    arm(&mut view);
    assert_eq!(lose_with_voters(&view, |name| name != home).data[0].action, "stop");
    assert_eq!(lose_with_voters(&view, |name| name != standby).data[0].action, "promote");
}

#[test]
fn promotion_prefers_the_standby_among_equal_copies_and_needs_force_once_that_is_behind() {
    let (mut view, _, name) = with_standby(&["data"]);
    let group = view.data_groups()[&GROUP].clone();
    let standby = group.standby.expect("a standby");
    let copies = [standby, id(7)].map(|node| {
        let roots = group.members.clone();
        SurveyedCopy { node, group: GROUP, roots, number: 9, age: Duration::ZERO, is_half_deleted: false }
    });
    let choose = |view: &View, is_forced| {
        choose_copy(view, &[], &volume("data"), copies.to_vec(), is_forced).map(|copy| copy.node)
    };
    assert_eq!(choose(&view, false), Ok(standby));

    let behind = CopyState::Behind { since: Wall(0), why: String::new() };
    view.copies.groups.edit(GROUP, |group| group.state = behind);
    let refusal = VolumeRejection::CopyIsOld { volume: volume("data"), node: name, seconds: 0 };
    assert_eq!(choose(&view, false), Err(refusal.into()));
    assert_eq!(choose(&view, true), Ok(standby));
}

#[test]
fn data_whose_homes_may_not_change_is_neither_armed_nor_safe() {
    let (mut view, home, _) = with_standby(&["data"]);
    arm(&mut view);
    let mut vacant = view.volumes()[&volume("data")].clone();
    vacant.vacant = true;
    view.set_home(&volume("data"), Some(vacant));

    let found = find_standby(&view, &[0, 1, 2].map(id), GROUP, &view.data_groups()[&GROUP], None);
    assert_matches!(found, Err(Unarmed::Immovable(_)));
    assert!(!lose_with_voters(&view, |name| name == home).applications[0].survives);
}

#[test]
fn cordoned_standby_is_not_armed() {
    let (mut view, _, name) = with_standby(&["data"]);
    let group = view.data_groups()[&GROUP].clone();
    let standby = group.standby.expect("a standby");
    let find = |view: &View| find_standby(view, &[0, 1, 2].map(id), GROUP, &group, None);
    assert_eq!(find(&view), Ok(standby));
    view.set_orders(standby, Some(NodeOrders { cordoned: true, ..NodeOrders::default() }));
    assert_eq!(find(&view), Err(Unarmed::StandbyClosed(name)));
}

#[test]
fn failover_in_a_cluster_of_two_warns_that_it_needs_three() {
    let warn =
        |nodes| protect(&view_of(&with_engines(nodes)), None, ProtectionLevel::Failover, &[]).expect("a level").1;
    assert!(warn(2).iter().any(|warning| warning.contains("needs three nodes")));
    assert!(!warn(3).iter().any(|warning| warning.contains("needs three nodes")));
}

#[test]
fn home_without_a_majority_is_outvoted_only_if_it_has_armed_its_data() {
    let (mut view, ..) = with_standby(&["data"]);
    let me = view.me();
    view.copies.protections.insert(None, Protection { level: ProtectionLevel::Failover, ..Protection::OF_NEW_CLUSTER });
    let mut group = view.data_groups()[&GROUP].clone();
    group.home = me;
    let voters = [me, NodeId([0xfe; 16]), NodeId([0xff; 16])];
    view.grace = false;
    assert!(!is_outvoted(&view, &voters, GROUP, &group));
    arm(&mut view);
    assert!(is_outvoted(&view, &voters, GROUP, &group));
    assert!(!is_outvoted(&view, &[0, 1, 2].map(id), GROUP, &group));
}

#[test]
fn former_standby_of_version_0_3_has_forked_only_if_a_volume_of_its_own_copy_has_gone_back() {
    let (mut view, ..) = with_standby(&["data"]);
    let me = view.me();
    let mark = Some(Lineage::default().mark_at(500));
    let root = HeldRoot { since: dunlin_gossip::hlc::Hlc::default(), is_protected: true, mark };
    let held = HeldCut { changed_at: Wall(0), roots: [(volume("data"), root)].into() };
    for (marks, is_forked) in [([("data", 500), ("added", 30)], false), ([("data", 0), ("added", 500)], true)] {
        let marks = marks.map(|(name, mark)| (volume(name), mark)).into();
        view.copies.groups.edit(GROUP, |group| group.former_standbys = [(me, Some(marks))].into());
        assert_eq!(has_forked(&view, GROUP, &held), is_forked);
    }
}

#[test]
fn drain_moves_a_replica_only_if_its_data_has_a_standby() {
    let (mut view, home, standby) = with_standby(&["data"]);
    let drain = |view: &View| suppose(view, &[], &[Change::Drain(format!("node={home}"))]).expect("a known node");
    let Supposed { changes, data, .. } = drain(&view);
    assert_eq!((changes[0].action.as_str(), &changes[0].to), ("move", &standby));
    assert_eq!((data[0].action.as_str(), &data[0].other), ("move", &standby));
    view.copies.groups.set(GROUP, None);
    assert_eq!(drain(&view).changes[0].action, "stay");
}

fn decided(db: Service) -> Decided {
    Decided { services: [(key("db").service, db)].into(), homes: Vec::new(), detached: Vec::new(), notes: Vec::new() }
}

fn deploy_notes(cluster: &Cluster, db: Service, levels: &[(&str, ProtectionLevel)]) -> Vec<String> {
    let mut view = view_of(cluster);
    view.copies.protections.insert(None, Protection::OF_NEW_CLUSTER);
    let levels = levels.iter().map(|(name, level)| (volume(name), *level)).collect();
    decided(db).describe_protection(&view, &stack(), &levels)
}

#[test]
fn deploy_names_the_default_standby_and_uncopied_paths_once() {
    let db = mounting(&["data"], &["/srv/logs", "/run/db"]);
    let expected = [
        "another host keeps a copy of data (up to 20 GB each); `x-dunlin: {protect: off}` on a volume prevents that",
        "/srv/logs gets no second copy: each host has its own, so it has no home",
    ];
    assert_eq!(deploy_notes(&with_engines(2), db.clone(), &[]), expected);
    assert_eq!(deploy_notes(&with_engines(2), db.clone(), &[("data", ProtectionLevel::Standby)]), expected[1..]);
    assert_eq!(deploy_notes(&running(2, db.clone()), db, &[]), [""; 0]);
}

#[test]
fn deploy_without_protected_data_says_nothing_about_copies() {
    let db = mounting(&["data"], &["/srv/logs"]);
    assert_eq!(deploy_notes(&with_engines(1), db.clone(), &[]), [""; 0]);
    assert_eq!(deploy_notes(&with_engines(2), db, &[("data", ProtectionLevel::Off)]), [""; 0]);
}

#[test]
fn level_follows_the_folder_that_a_deploy_from_another_checkout_keeps() {
    let notes = vec![Note::FolderKept { written: "/new/data".into(), kept: "/old/data".into(), node: None }];
    let levels = ["/new/data", "/new/database"].map(|name| (volume(name), ProtectionLevel::Off));
    let redirected = Decided { notes, ..decided(container()) }.redirect_levels(levels.into());
    assert_eq!(redirected.into_keys().collect::<Vec<_>>(), ["/new/database", "/old/data"].map(volume));
}

#[test]
fn feed_follows_the_problems_of_volumes() {
    let mut cluster = running(1, mounting(&["data"], &[]));
    let mut feed = Feed::default();
    let mut has_problem = |cluster: &mut Cluster| {
        let wall = cluster.wall();
        let node = cluster.hosts[0].node.as_mut().expect("it runs");
        let touched = node.take_touched();
        feed.mark(node, touched);
        while feed.step(node, wall) {}
        let problems = feed.tables().rows().get(&Topic::Problems);
        problems.is_some_and(|rows| rows.values().flatten().any(|row| row.contains("no-standby")))
    };
    assert!(!has_problem(&mut cluster));
    for level in [ProtectionLevel::Standby, ProtectionLevel::Off] {
        let request = cluster.request(0, Request::Protect { volume: None, level, standby: None });
        written(&cluster.reply(request));
        cluster.run(Duration::from_secs(15));
        assert_eq!(has_problem(&mut cluster), level == ProtectionLevel::Standby);
    }
}

#[test]
fn standby_is_asked_for_a_host_path_as_soon_as_a_deploy_adds_it() {
    let mut cluster = running(3, mounting(&["data"], &[]));
    let request = cluster.request(0, Request::Protect { volume: None, level: ProtectionLevel::Standby, standby: None });
    written(&cluster.reply(request));
    let count_surveys = |cluster: &Cluster, count: usize| {
        let commands = cluster.hosts.iter().flat_map(|host| &host.copy_commands);
        commands.filter(|it| matches!(it, CopyCommand::Prepare(request) if request.paths.len() == count)).count()
    };
    cluster.until("the first survey", 30, |f| count_surveys(f, 0) > 0);
    cluster.deploy(0, &[("db", mounting(&["data"], &["/etc/db.conf"]))]);
    cluster.run(Duration::from_secs(10));
    assert_eq!(count_surveys(&cluster, 1), 1);
}

#[test]
fn former_standby_keeps_its_copy_while_only_the_home_has_another() {
    let (mut view, ..) = with_standby(&["data"]);
    for (standby, is_needed) in [(1, true), (2, false)] {
        view.copies.groups.edit(GROUP, |group| {
            group.home = id(1);
            group.standby = Some(id(standby));
        });
        assert_eq!(is_copy_needed(&view, GROUP), is_needed);
    }
}

#[test]
fn drain_orders_the_move_of_data_with_a_standby() {
    let mut cluster = running(3, mounting(&["data"], &[]));
    let (_, home) = cluster.placed("db")[0];
    let standby = id((home + 1) % 3);
    let protect = Request::Protect { volume: None, level: ProtectionLevel::Standby, standby: Some(standby) };
    written(&backups::send(&mut cluster, 0, protect));

    let edit = OrderEdit::Drain { deadline: None };
    let drain = Request::Order { node: id(home), edit, ack: Ack::Default, timeout: Duration::from_secs(5) };
    written(&backups::send(&mut cluster, 0, drain));
    assert_eq!(view_of(&cluster).moves().values().map(|order| order.to).collect::<Vec<_>>(), [standby]);
}

#[test]
fn removal_of_a_home_warns_of_uncopied_writes_only_while_it_is_down() {
    let mut cluster = running(3, mounting(&["data"], &[]));
    let (_, home) = cluster.placed("db")[0];
    let (before, ..) = with_standby_in(&cluster);
    assert_eq!(warn_of_uncopied_writes(&before, id(home)), None);

    let other = (home + 1) % 3;
    cluster.kill(home);
    cluster.until("the home is down", 120, |f| !f.hosts[other].node.as_ref().expect("it runs").view().is_up(id(home)));
    let mut view = cluster.hosts[other].node.as_ref().expect("it runs").view().clone();
    view.copies = before.copies;
    assert!(warn_of_uncopied_writes(&view, id(home)).expect("a warning").contains("may still be writing"));
}
