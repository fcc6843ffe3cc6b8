//! Unnamed volumes and shipped files become data with a home when a container writes to them.

use dunlin_gossip::model::{
    ContainerOption, DataOwner, DriverKind, EntryKind, FileBytes, FileTree, HostPath, Image, Mount, MountSource,
    Purpose, RolloutPolicy, Service, Shipment, TreeEntry, UpdateOrder, UpdatePolicy, Volume, VolumeName, Workload,
};

use super::*;
use crate::contract::{DataOrigin, DriverEvent, RolloutOrder, StartSpec, WrittenData};
use crate::data::deploy::copy_name;
use crate::query::ask::{Change, Survival, suppose};
use crate::{Node, query};

const TIMEOUT: Duration = Duration::from_secs(5);
const SOURCE: &str = "/edge/acme.json";

pub(super) fn with_engines(nodes: usize) -> Cluster {
    Cluster::prepared(nodes, |_, host| host.header.drivers.push(DriverKind::Docker))
}

fn container(replicas: u32, options: Vec<ContainerOption>) -> Service {
    let mut service = service(replicas);
    let image = Image { image: "db".into(), entrypoint: None, command: None, working_dir: None, options };
    service.spec.workload = Workload::Docker(image);
    service
}

fn db(replicas: u32) -> Service {
    container(replicas, Vec::new())
}

fn updated(mut service: Service) -> Service {
    service.spec.environment.insert("VERSION".into(), "2".into());
    service
}

/// A service that mounts the shipped file [`SOURCE`].
fn with_file(read_only: bool) -> Service {
    let source = MountSource::Host(HostPath { path: SOURCE.into(), ..HostPath::default() });
    let kind = EntryKind::File(FileBytes(b"{}".to_vec()));
    let tree = FileTree(vec![TreeEntry { path: String::new(), kind, uid: 0, gid: 0, mode: 0o600 }]);
    let mounts = ContainerOption::Mounts(vec![Mount { target: "/acme.json".into(), read_only, source }]);
    let shipment = Shipment { source: SOURCE.into(), purpose: Purpose::Copy, tree };
    container(1, vec![mounts, ContainerOption::Shipments(vec![shipment])])
}

fn node(cluster: &Cluster, n: usize) -> &Node {
    cluster.hosts[n].node.as_ref().expect("it runs")
}

/// The host and the start of a running replica, such as `db.1`.
fn running(cluster: &Cluster, replica: &str) -> (usize, StartSpec) {
    let on = |n| running_on(cluster, n, replica).map(|spec| (n, spec));
    (0..cluster.hosts.len()).find_map(on).unwrap_or_else(|| panic!("{replica}: {}", cluster.describe()))
}

fn running_on(cluster: &Cluster, n: usize, replica: &str) -> Option<StartSpec> {
    cluster.hosts[n].running.values().find(|spec| spec.replica.to_string() == format!("shop/{replica}")).cloned()
}

fn report(cluster: &mut Cluster, n: usize, written: WrittenData) {
    cluster.enqueue(n, Duration::ZERO, Input::Driver(DriverEvent::Written(Box::new(written))));
}

fn volume_of(spec: &StartSpec, name: &str) -> WrittenData {
    let owner = DataOwner::Volume { replica: spec.replica.clone(), target: "/data".into() };
    WrittenData {
        volume: VolumeName(name.into()),
        origin: DataOrigin::Owner(owner),
        alloc: Some(spec.alloc),
        since: None,
    }
}

/// Lets a running replica write to its unnamed volume. Returns its host.
fn write(cluster: &mut Cluster, replica: &str, name: &str) -> usize {
    let (n, spec) = running(cluster, replica);
    report(cluster, n, volume_of(&spec, name));
    cluster.run(Duration::from_secs(1));
    n
}

fn mounted(spec: &StartSpec) -> Vec<&str> {
    spec.implicit.recorded.values().map(|volume| volume.0.as_str()).collect()
}

/// The volumes that `volume ls` shows as mounted.
fn in_use(cluster: &Cluster, n: usize) -> Vec<String> {
    query::volumes(node(cluster, n))
        .into_iter()
        .filter(|row| !row.mounted_by.is_empty())
        .map(|row| row.volume)
        .collect()
}

fn problems(cluster: &Cluster, n: usize) -> Vec<String> {
    query::problems(node(cluster, n), cluster.wall()).into_iter().map(|row| row.text).collect()
}

fn call(cluster: &mut Cluster, request: Request) -> Reply {
    let request = cluster.request(0, request);
    cluster.reply(request)
}

fn set_home(cluster: &mut Cluster, name: &str, n: Option<usize>) -> Reply {
    let volume = VolumeName(name.into());
    call(cluster, Request::SetVolumeHome { volume, node: n.map(id), stack: None, ack: Ack::Default, timeout: TIMEOUT })
}

fn start(cluster: &mut Cluster, service: Service) {
    let replicas = service.mode.count().expect("a count") as usize;
    cluster.deploy(0, &[("db", service)]);
    cluster.until("it is up", 30, |f| f.is_up("db", replicas));
}

#[test]
fn single_replica_heals_until_it_writes_and_then_waits_for_its_data() {
    let mut cluster = with_engines(4);
    start(&mut cluster, db(1));
    let (first, _) = running(&cluster, "db.1");
    cluster.kill(first);
    cluster.until("it heals", 30, |f| f.is_up("db", 1));

    let home = write(&mut cluster, "db.1", "rows");
    let other = (0..4).find(|n| ![first, home].contains(n)).expect("a third host");
    cluster.kill(home);
    cluster.run(Duration::from_secs(60));
    assert!(cluster.placed("db").is_empty(), "{}", cluster.describe());
    let why = format!("its data is on n{home}, which is down (volume rows)");
    assert!(cluster.ps(other).iter().any(|row| row.detail.contains(&why)), "{:?}", cluster.ps(other));

    cluster.boot(home);
    cluster.until("it is back", 60, |f| f.is_up("db", 1));
    let (on, spec) = running(&cluster, "db.1");
    assert_eq!((on, mounted(&spec)), (home, vec!["rows"]));
    assert!(spec.data.contains(&VolumeName("rows".into())), "a lost volume must fail the start");
}

/// The verdicts of `whatif` on the loss of a host.
fn judge_loss(cluster: &Cluster, n: usize) -> Vec<Survival> {
    suppose(node(cluster, 0).view(), &[], &[Change::Lose(format!("node=n{n}"))]).expect("a known node").applications
}

#[test]
fn whatif_calls_a_single_replica_safe_until_it_writes() {
    let mut cluster = with_engines(3);
    start(&mut cluster, db(1));
    assert!(judge_loss(&cluster, running(&cluster, "db.1").0)[0].survives);

    let home = write(&mut cluster, "db.1", "rows");
    assert_eq!(judge_loss(&cluster, home)[0].risks[0].why, "rows has no other copy");
}

#[test]
fn whatif_finds_no_risk_in_the_volume_of_one_of_several_replicas() {
    let mut cluster = with_engines(3);
    start(&mut cluster, db(2));
    let home = write(&mut cluster, "db.1", "rows");
    assert_eq!(judge_loss(&cluster, home), []);
}

#[test]
fn start_first_update_of_a_replica_with_data_stops_first() {
    let mut cluster = with_engines(3);
    start(&mut cluster, db(1));
    let home = write(&mut cluster, "db.1", "rows");
    let update = UpdatePolicy { order: UpdateOrder::StartFirst, ..UpdatePolicy::default() };
    cluster.deploy_with(0, &[("db", updated(db(1)))], RolloutPolicy { update, ..RolloutPolicy::default() });
    cluster.until("the update runs", 30, |f| {
        assert!(f.placed("db").len() <= 1, "two containers share the volume");
        f.hosts[home].starts.len() == 2 && f.is_up("db", 1)
    });
    assert_eq!(mounted(&running(&cluster, "db.1").1), ["rows"]);
}

#[test]
fn cache_key_unties_a_service_that_has_written() {
    let mut cluster = with_engines(3);
    start(&mut cluster, db(1));
    let home = write(&mut cluster, "db.1", "rows");
    cluster.kill(home);
    let mut cache = db(1);
    cache.spec.caches = vec!["/".into()];
    cluster.deploy((home + 1) % 3, &[("db", cache)]);
    cluster.until("it runs elsewhere", 60, |f| f.is_up("db", 1));
    assert_eq!(mounted(&running(&cluster, "db.1").1), [""; 0]);
}

#[test]
fn each_of_several_replicas_returns_to_its_volume_after_a_stop() {
    let mut cluster = with_engines(5);
    // The replicas start where they would not be placed later.
    (3..5).for_each(|n| order(&mut cluster, n, OrderEdit::Cordon));
    start(&mut cluster, db(3));
    let homes = ["db.1", "db.2", "db.3"].map(|replica| (replica, write(&mut cluster, replica, replica)));
    (3..5).for_each(|n| order(&mut cluster, n, OrderEdit::Uncordon));
    start(&mut cluster, db(0));
    cluster.run(Duration::from_secs(5));
    start(&mut cluster, db(3));
    for (replica, home) in homes {
        let (on, spec) = running(&cluster, replica);
        assert_eq!((on, mounted(&spec)), (home, vec![replica]));
    }
}

#[test]
fn one_of_several_replicas_heals_without_its_volume_and_never_returns_to_it() {
    let mut cluster = with_engines(3);
    start(&mut cluster, db(2));
    let old_home = write(&mut cluster, "db.1", "old");
    cluster.kill(old_home);
    cluster.until("it heals", 30, |f| f.is_up("db", 2));
    let new_home = write(&mut cluster, "db.1", "new");
    cluster.boot(old_home);
    cluster.run(Duration::from_secs(20));
    assert_eq!(in_use(&cluster, old_home), ["new"]);
    assert_eq!(problems(&cluster, old_home), [""; 0]);

    start(&mut cluster, updated(db(1)));
    cluster.run(Duration::from_secs(20));
    let (on, spec) = running(&cluster, "db.1");
    assert_eq!((on, mounted(&spec)), (new_home, vec!["new"]));
}

#[test]
fn replica_that_first_writes_while_it_hands_over_does_not_recall_its_successor() {
    let mut cluster = with_engines(2);
    start(&mut cluster, db(1));
    let (drained, old) = running(&cluster, "db.1");
    cluster.hosts[drained].ignores_stops = true;
    order(&mut cluster, drained, OrderEdit::Drain { deadline: None });
    cluster.until("the old one stops", 30, |f| f.ps(drained).iter().any(|row| row.phase == "stopping"));
    report(&mut cluster, drained, volume_of(&old, "dump"));
    cluster.exit(drained, old.alloc, Exit::Code(0));
    cluster.run(Duration::from_secs(20));
    assert_eq!(running(&cluster, "db.1").0, 1 - drained);
    assert!(problems(&cluster, 0)[0].starts_with("does not use its data in volume dump"));
}

#[test]
fn replica_waits_for_the_last_write_of_its_stopping_container() {
    let mut cluster = with_engines(2);
    start(&mut cluster, db(1));
    let (home, old) = running(&cluster, "db.1");
    cluster.hosts[home].ignores_stops = true;
    // The next claim would go to the other host, if the replica had no data.
    order(&mut cluster, home, OrderEdit::Cordon);
    for replicas in [0, 1] {
        cluster.deploy(0, &[("db", db(replicas))]);
        cluster.run(Duration::from_secs(5));
    }
    assert_eq!(cluster.hosts[1 - home].starts.len(), 0);
    let waits = query::ask::explain_at(node(&cluster, 0), "shop/db.1").expect("it is wanted").waits;
    assert_eq!(waits, Some(format!("waits until its previous container on n{home} has stopped")));

    report(&mut cluster, home, volume_of(&old, "dump"));
    cluster.exit(home, old.alloc, Exit::Code(0));
    cluster.run(Duration::from_secs(5));
    order(&mut cluster, home, OrderEdit::Uncordon);
    cluster.until("it is up", 30, |f| f.is_up("db", 1));
    let (on, spec) = running(&cluster, "db.1");
    assert_eq!((on, mounted(&spec)), (home, vec!["dump"]));
}

#[test]
fn replica_does_not_wait_for_a_stopping_container_on_a_dead_host() {
    let mut cluster = with_engines(3);
    start(&mut cluster, db(1));
    let (first, _) = running(&cluster, "db.1");
    cluster.hosts[first].ignores_stops = true;
    for replicas in [0, 1] {
        cluster.deploy(first, &[("db", db(replicas))]);
        cluster.run(Duration::from_secs(5));
    }
    cluster.kill(first);
    cluster.until("it heals", 30, |f| f.is_up("db", 1));
}

#[test]
fn older_data_wins_after_a_partition_and_the_problem_names_the_way_back() {
    let mut cluster = with_engines(2);
    start(&mut cluster, db(1));
    let (first, spec) = running(&cluster, "db.1");
    let second = 1 - first;
    cluster.cut.insert((0, 1));
    cluster.until("each side runs it", 120, |f| f.placed("db").len() == 2);
    report(&mut cluster, first, volume_of(&spec, "older"));
    cluster.run(Duration::from_secs(1));
    let spec = running_on(&cluster, second, "db.1").expect("the second run");
    report(&mut cluster, second, volume_of(&spec, "newer"));
    cluster.run(Duration::from_secs(1));
    cluster.cut.clear();
    cluster.until("the older one is left", 120, |f| f.is_up("db", 1) && running(f, "db.1").0 == first);
    cluster.run(Duration::from_secs(5));
    let remedy = format!("`dunlin volume home newer n{second}` returns to it");
    assert!(problems(&cluster, 0)[0].ends_with(&remedy), "{:?}", problems(&cluster, 0));
    assert!(cluster.hosts[second].protected.contains(&VolumeName("newer".into())));

    assert!(refused(&set_home(&mut cluster, "newer", Some(second))).1.contains("scale the service to 0"));
    start(&mut cluster, db(0));
    cluster.run(Duration::from_secs(5));
    written(&set_home(&mut cluster, "newer", Some(second)));
    start(&mut cluster, db(1));
    let (on, spec) = running(&cluster, "db.1");
    assert_eq!((on, mounted(&spec)), (second, vec!["newer"]));

    assert_eq!(node(&cluster, 0).home_of_unused(&VolumeName("older".into())), Ok(id(first)));
    written(&set_home(&mut cluster, "older", None));
    assert_eq!(problems(&cluster, 0), [""; 0]);
}

#[test]
fn volume_of_a_replica_can_be_removed_only_while_the_replica_is_not_wanted() {
    let mut cluster = with_engines(1);
    start(&mut cluster, db(1));
    write(&mut cluster, "db.1", "rows");
    let rows = VolumeName("rows".into());
    let refusal = node(&cluster, 0).home_of_unused(&rows).expect_err("it is in use").to_string();
    assert!(refusal.contains("scale the service to 0"), "{refusal}");
    start(&mut cluster, db(0));
    assert_eq!(node(&cluster, 0).home_of_unused(&rows), Ok(id(0)));
}

#[test]
fn driver_is_told_of_a_home_only_once_it_is_on_disk() {
    let mut cluster = with_engines(1);
    start(&mut cluster, db(1));
    cluster.hosts[0].disk_latency = Duration::from_secs(3);
    write(&mut cluster, "db.1", "rows");
    write(&mut cluster, "db.1", "rows");
    assert_eq!(cluster.hosts[0].recorded, []);
    cluster.run(Duration::from_secs(10));
    write(&mut cluster, "db.1", "rows");
    assert_eq!(cluster.hosts[0].recorded, [VolumeName("rows".into())]);
}

#[test]
fn volumes_are_protected_while_their_service_is_deployed() {
    let mut cluster = with_engines(1);
    let named = |replicas| {
        let mut service = db(replicas);
        service.spec.constraints.push(Constraint::on_volume("_data"));
        service
    };
    start(&mut cluster, named(1));
    write(&mut cluster, "db.1", "rows");
    start(&mut cluster, named(0));
    cluster.kill_agent(0);
    cluster.hosts[0].protected.clear();
    cluster.boot(0);
    cluster.run(Duration::from_secs(5));
    assert_eq!(cluster.hosts[0].protected, ["rows", "shop_data"].map(|name| VolumeName(name.into())).into());
    written(&call(&mut cluster, Request::Remove { stack: stack(), ack: Ack::All, timeout: TIMEOUT }));
    assert_eq!(cluster.hosts[0].protected, [].into());
}

/// Starts a writer and a reader of one file on different hosts. Returns the writer's host and start.
fn start_writer_and_reader(cluster: &mut Cluster) -> (usize, StartSpec) {
    cluster.deploy(0, &[("proxy", with_file(false))]);
    cluster.until("the writer is up", 30, |f| f.is_up("proxy", 1));
    let (home, writer) = running(cluster, "proxy.1");
    order(cluster, home, OrderEdit::Cordon);
    cluster.deploy(0, &[("proxy", with_file(false)), ("exporter", with_file(true))]);
    cluster.until("the reader is up", 30, |f| f.is_up("exporter", 1));
    order(cluster, home, OrderEdit::Uncordon);
    (home, writer)
}

#[test]
fn reader_of_a_file_moves_to_the_host_where_the_writer_has_changed_it() {
    let mut cluster = with_engines(3);
    let (home, writer) = start_writer_and_reader(&mut cluster);
    assert_eq!(running(&cluster, "exporter.1").1.implicit.written_files, [SOURCE.to_string()].into());
    let origin = DataOrigin::Owner(DataOwner::File { stack: stack(), source: SOURCE.into() });
    report(
        &mut cluster,
        home,
        WrittenData { volume: VolumeName("/copy".into()), origin, alloc: Some(writer.alloc), since: None },
    );
    cluster.until("the reader has moved", 30, |f| f.is_up("exporter", 1) && running(f, "exporter.1").0 == home);
    assert_eq!(mounted(&running(&cluster, "exporter.1").1), ["/copy"]);

    cluster.kill(home);
    cluster.run(Duration::from_secs(60));
    assert!(cluster.hosts.iter().all(|host| host.running.is_empty()), "{}", cluster.describe());
}

#[test]
fn changed_copy_of_an_earlier_version_is_used_only_where_its_service_runs() {
    let mut cluster = with_engines(3);
    let (home, _) = start_writer_and_reader(&mut cluster);
    let copy = |n: usize| format!("/{n}/files/shop/proxy/{}", copy_name("/acme.json"));
    for n in [(home + 1) % 3, home] {
        let origin = DataOrigin::EarlierCopy(key("proxy"));
        report(&mut cluster, n, WrittenData { volume: VolumeName(copy(n)), origin, alloc: None, since: None });
        cluster.run(Duration::from_secs(1));
    }
    assert_eq!(query::volumes(node(&cluster, 0)).len(), 2);
    assert_eq!(in_use(&cluster, 0), [copy(home)]);
}

fn change_file(cluster: &mut Cluster, n: usize, replica: &str, copy: &str) {
    let alloc = running_on(cluster, n, replica).map(|spec| spec.alloc);
    let origin = DataOrigin::Owner(DataOwner::File { stack: stack(), source: SOURCE.into() });
    report(cluster, n, WrittenData { volume: VolumeName(copy.into()), origin, alloc, since: None });
    cluster.run(Duration::from_secs(20));
}

fn on_host(mut service: Service, n: usize) -> Service {
    let value = format!("n{n}");
    service.spec.constraints.push(Constraint { attribute: "node.hostname".into(), op: ConstraintOp::Equal, value });
    service
}

#[test]
fn service_that_cannot_follow_a_changed_file_keeps_running_with_a_problem() {
    let mut cluster = with_engines(2);
    let mut reader = on_host(with_file(false), 1);
    cluster.deploy(0, &[("proxy", on_host(with_file(false), 0)), ("exporter", reader.clone())]);
    cluster.until("both are up", 30, |f| f.is_up("proxy", 1) && f.is_up("exporter", 1));
    change_file(&mut cluster, 0, "proxy.1", "/copy");
    assert_eq!(cluster.hosts[1].starts.len(), 1);
    assert!(cluster.is_up("exporter", 1), "{}", cluster.describe());
    assert!(problems(&cluster, 0)[0].ends_with("list the file under `x-dunlin.cache`"));

    reader.spec.caches = vec!["/acme.json".into()];
    cluster.deploy(0, &[("proxy", on_host(with_file(false), 1)), ("exporter", reader)]);
    cluster.run(Duration::from_secs(30));
    assert!(problems(&cluster, 0).iter().all(|problem| !problem.contains("x-dunlin.cache")));
    assert!(running_on(&cluster, 1, "proxy.1").is_none(), "the writer must not leave its data");
}

#[test]
fn replicas_that_must_be_apart_each_keep_their_changed_file_until_it_is_detached() {
    let mut cluster = with_engines(2);
    let mut apart = Service { mode: Mode::Replicated(2), ..with_file(false) };
    apart.spec.placing.max_per_node = Some(1);
    start(&mut cluster, apart.clone());
    for replica in ["db.1", "db.2"] {
        let (n, _) = running(&cluster, replica);
        change_file(&mut cluster, n, replica, &format!("/{replica}"));
    }
    cluster.deploy(0, &[("db", updated(apart))]);
    cluster.run(Duration::from_secs(60));
    for replica in ["db.1", "db.2"] {
        assert_eq!(mounted(&running(&cluster, replica).1), [format!("/{replica}")]);
    }
    written(&call(&mut cluster, Request::DetachData { volume: VolumeName("/db.1".into()) }));
    assert_eq!(in_use(&cluster, 0), [""; 0]);
}

#[test]
fn data_of_a_host_that_was_being_upgraded_wins_over_that_of_its_stand_in() {
    let mut cluster = with_engines(3);
    start(&mut cluster, db(1));
    let (upgraded, old) = running(&cluster, "db.1");
    let since = Some(cluster.wall());
    cluster.kill_agent(upgraded);
    cluster.until("another host runs it", 60, |f| f.placed("db").len() == 2);
    let (stand_in, new) =
        (0..3).filter(|n| *n != upgraded).find_map(|n| Some((n, running_on(&cluster, n, "db.1")?))).unwrap();
    report(&mut cluster, stand_in, volume_of(&new, "empty"));
    cluster.boot(upgraded);
    cluster.run(Duration::from_secs(20));
    report(&mut cluster, upgraded, WrittenData { since, ..volume_of(&old, "rows") });
    cluster.run(Duration::from_secs(30));
    let (on, spec) = running(&cluster, "db.1");
    assert_eq!((on, mounted(&spec)), (upgraded, vec!["rows"]));
}

#[test]
fn successor_that_restarts_does_not_share_the_volume_of_its_running_predecessor() {
    let mut cluster = with_engines(1);
    start(&mut cluster, db(1));
    let (_, old) = running(&cluster, "db.1");
    let mut never_ready = updated(db(1));
    never_ready.spec.health = Some(HealthCheck {
        probe: Probe::Command(vec!["false".into()]),
        interval: Duration::from_secs(1),
        timeout: Duration::from_secs(1),
        retries: 100,
        start_period: Duration::ZERO,
    });
    cluster.hosts[0].withholds_probes = true;
    cluster.hosts[0].ignores_stops = true;
    let update = UpdatePolicy { order: UpdateOrder::StartFirst, ..UpdatePolicy::default() };
    cluster.deploy_with(0, &[("db", never_ready)], RolloutPolicy { update, ..RolloutPolicy::default() });
    cluster.until("both run", 30, |f| f.hosts[0].running.len() == 2);
    report(&mut cluster, 0, volume_of(&old, "rows"));
    let successor = cluster.hosts[0].starts[1].alloc;
    cluster.exit(0, successor, Exit::Code(1));
    cluster.run(Duration::from_secs(20));
    assert_eq!(cluster.hosts[0].starts.len(), 2);
    cluster.exit(0, old.alloc, Exit::Code(0));
    cluster.until("the successor starts", 30, |f| f.hosts[0].starts.len() == 3);
    assert_eq!(mounted(&cluster.hosts[0].starts[2]), ["rows"]);
}

fn with_named(name: &str) -> Service {
    let source = MountSource::Volume(Volume { name: Some(name.into()), ..Volume::default() });
    let mount = Mount { target: "/data".into(), read_only: false, source };
    let mut service = container(1, vec![ContainerOption::Mounts(vec![mount])]);
    service.spec.constraints.push(Constraint::on_volume(name));
    service
}

#[test]
fn rollback_may_drop_a_new_mount_but_not_swap_data() {
    let mut cluster = with_engines(1);
    let undo = || {
        let order = RolloutOrder::Undo { to: None };
        Request::Rollout { service: key("db"), order, ack: Ack::Default, timeout: TIMEOUT }
    };
    for service in [db(1), with_named("one")] {
        start(&mut cluster, service);
        cluster.run(Duration::from_secs(10));
    }
    written(&call(&mut cluster, undo()));
    for service in [with_named("one"), with_named("two")] {
        start(&mut cluster, service);
        cluster.run(Duration::from_secs(10));
    }
    let (_, refusal) = refused(&call(&mut cluster, undo()));
    assert!(refusal.contains("with `--switch-data two`"), "{refusal}");
}

#[test]
fn giving_data_up_does_not_return_to_data_that_was_set_aside() {
    let mut cluster = with_engines(2);
    start(&mut cluster, db(1));
    let (n, spec) = running(&cluster, "db.1");
    write(&mut cluster, "db.1", "used");
    let since = Some(cluster.wall());
    report(&mut cluster, 1 - n, WrittenData { since, ..volume_of(&spec, "aside") });
    start(&mut cluster, db(0));
    cluster.run(Duration::from_secs(5));
    written(&set_home(&mut cluster, "used", None));
    start(&mut cluster, db(1));
    assert_eq!(mounted(&running(&cluster, "db.1").1), [""; 0]);
}

#[test]
fn last_write_to_a_volume_that_a_deploy_has_covered_is_a_problem() {
    let mut cluster = with_engines(1);
    start(&mut cluster, db(1));
    let (_, old) = running(&cluster, "db.1");
    cluster.hosts[0].ignores_stops = true;
    cluster.deploy(0, &[("db", with_named("named"))]);
    report(&mut cluster, 0, volume_of(&old, "dump"));
    cluster.run(Duration::from_secs(1));
    assert!(problems(&cluster, 0).iter().any(|problem| problem.starts_with("does not use its data in volume dump")));
}

#[test]
fn scaling_up_a_service_with_unnamed_data_gets_a_warning() {
    let mut cluster = with_engines(1);
    start(&mut cluster, db(1));
    write(&mut cluster, "db.1", "rows");
    let reply =
        call(&mut cluster, Request::Scale { service: key("db"), replicas: 2, ack: Ack::Default, timeout: TIMEOUT });
    assert!(written(&reply).warnings[0].ends_with("no longer waits for the host that has volume rows"));
}
