//! Volumes: data stays on its home node, replicas that mount it run there, and waiting replicas report why.

use std::assert_matches;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Job, RolloutPolicy, Service, UpdateOrder, UpdatePolicy, VolumeName};
use dunlin_gossip::wire::RecordId;

use super::*;
use crate::query::{self, ask};

const TIMEOUT: Duration = Duration::from_secs(5);

fn with_data(replicas: u32) -> Service {
    let mut service = service(replicas);
    service.spec.constraints.push(Constraint::on_volume("_data"));
    service
}

fn data() -> VolumeName {
    VolumeName("shop_data".to_string())
}

/// Returns the volume's home, as node `n` sees it.
fn home(cluster: &Cluster, n: usize) -> Option<NodeId> {
    let node = cluster.hosts[n].node.as_ref().expect("it runs");
    node.view().volumes().get(&data()).map(|home| home.node)
}

/// Returns the host of the only replica of `db`.
fn db_host(cluster: &Cluster) -> usize {
    let placed = cluster.placed("db");
    assert_eq!(placed.len(), 1, "{}", cluster.describe());
    placed[0].1
}

fn call(cluster: &mut Cluster, n: usize, request: Request) -> Reply {
    let request = cluster.request(n, request);
    cluster.reply(request)
}

/// Sets the volume's home, or forgets it if `node` is `None`.
fn set_home(cluster: &mut Cluster, n: usize, node: Option<NodeId>) -> Reply {
    call(cluster, n, Request::SetVolumeHome { volume: data(), node, stack: None, ack: Ack::Default, timeout: TIMEOUT })
}

fn forget(cluster: &mut Cluster, n: usize) -> Reply {
    set_home(cluster, n, None)
}

#[test]
fn shrinking_node_keeps_replica_with_data_first() {
    let mut cluster = Cluster::new(1);
    let sized = |mut service: Service| {
        service.spec.reservation.cpu_milli = 400;
        service
    };
    cluster.deploy(0, &[("web", sized(service(1)))]);
    cluster.until("it is up", 5, |f| f.is_up("web", 1));
    cluster.deploy(0, &[("web", sized(service(1))), ("db", sized(with_data(1)))]);
    cluster.until("both are up", 5, |f| f.is_up("web", 1) && f.is_up("db", 1));
    cluster.kill_agent(0);
    cluster.hosts[0].header.allocatable.cpu_milli = 500;
    cluster.boot(0);
    cluster.run(Duration::from_secs(10));
    assert_eq!((cluster.placed("web").len(), cluster.placed("db").len()), (0, 1), "{}", cluster.describe());
}

#[test]
fn replicas_that_mount_volume_run_on_its_home_and_wait_for_it() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("db", with_data(2)), ("backup", with_data(1))]);
    cluster.until("all are up", 10, |f| f.is_up("db", 2) && f.is_up("backup", 1));
    let on = cluster.placed("backup")[0].1;
    assert_eq!(cluster.placed("db"), [("1".to_string(), on), ("2".to_string(), on)]);
    assert!((0..3).all(|n| home(&cluster, n) == Some(id(on))));
    let other = (on + 1) % 3;
    let explained = ask::explain(cluster.hosts[other].node.as_ref().expect("it runs").view(), "db.1").expect("it runs");
    let refused = |row: &&ask::CandidateRow| row.refused == Some(format!("its data is on n{on} (volume shop_data)"));
    assert_eq!(explained.nodes.iter().filter(refused).count(), 2, "{explained:?}");

    let exported = query::cluster(cluster.hosts[other].node.as_ref().expect("it runs")).services;
    assert!(exported.iter().all(|service| service.data.iter().eq([&format!("n{on}")])), "{exported:?}");

    cluster.kill(on);
    let why = format!("2 nodes: its data is on n{on}, which is down (volume shop_data)");
    cluster.until("all wait and report why", 30, |f| {
        f.ps(other).iter().filter(|row| row.phase == "waiting" && row.detail == why).count() == 3
    });
    cluster.run(Duration::from_secs(60));
    assert!(cluster.hosts.iter().all(|host| host.running.is_empty()), "{}", cluster.describe());
    cluster.boot(on);
    cluster.until("it returns, and with it all", 60, |f| f.is_up("db", 2) && f.is_up("backup", 1));
    assert_eq!(cluster.placed("db"), [("1".to_string(), on), ("2".to_string(), on)]);
}

#[test]
fn scale_warns_when_data_gets_its_second_writer() {
    let mut cluster = Cluster::new(1);
    written(&cluster.deploy(0, &[("db", with_data(1))]));
    for (replicas, warnings) in
        [(2, "all replicas of shop/db write to volume shop_data; that damages a database"), (3, "")]
    {
        let scale = Request::Scale { service: key("db"), replicas, ack: Ack::All, timeout: TIMEOUT };
        assert_eq!(written(&call(&mut cluster, 0, scale)).warnings.concat(), warnings);
    }
}

/// Scales `db` to one replica through node `n`, which may be partitioned.
fn scale_to_one(cluster: &mut Cluster, n: usize) {
    let scale = Request::Scale { service: key("db"), replicas: 1, ack: Ack::Nodes(1), timeout: TIMEOUT };
    assert_matches!(call(cluster, n, scale), Reply::Written(_));
}

/// Partitions host 1, starts `db` with separate data on hosts 0 and 1, and heals. Returns the host that keeps `db`.
fn start_on_both_sides(cluster: &mut Cluster) -> usize {
    cluster.deploy(0, &[("db", with_data(0))]);
    cluster.run(Duration::from_secs(1));
    cluster.cut.extend((0..cluster.hosts.len()).filter(|n| *n != 1).map(|n| (n, 1)));
    for n in [0, 1] {
        scale_to_one(cluster, n);
    }
    cluster.until("each has data of its own", 120, |f| f.placed("db").len() == 2);
    assert_eq!([home(cluster, 0), home(cluster, 1)], [Some(id(0)), Some(id(1))]);
    cluster.cut.clear();
    cluster.until("one of them is left", 60, |f| f.is_up("db", 1) && home(f, 0) == home(f, 1));
    db_host(cluster)
}

#[test]
fn concurrent_homes_conflict_and_resolve_moves_replica() {
    let mut cluster = Cluster::new(2);
    let on = start_on_both_sides(&mut cluster);
    assert_eq!(home(&cluster, 0), Some(id(on)));
    let rows = query::conflicts(cluster.hosts[0].node.as_ref().expect("it runs"));
    let row = rows.iter().find(|row| row.what == "volume:shop_data").expect("the other's data is not forgotten");
    let versions: Vec<_> = row.versions.iter().map(|version| (version.in_force, version.node.clone())).collect();
    assert_eq!(versions, [(true, format!("n{on}")), (false, format!("n{}", 1 - on))]);

    let keep = u64::from_str_radix(&row.versions[1].version, 16).expect("a version");
    let resolve = Request::Resolve { register: RecordId::volume(&data()), keep, ack: Ack::Default, timeout: TIMEOUT };
    assert_matches!(call(&mut cluster, 0, resolve), Reply::Written(_));
    cluster.until("it is with the other's data", 60, |f| f.is_up("db", 1) && f.placed("db")[0].1 == 1 - on);
}

#[test]
fn losing_copy_of_data_is_used_only_after_home_is_set() {
    let mut cluster = Cluster::new(3);
    order(&mut cluster, 2, OrderEdit::Cordon);
    let on = start_on_both_sides(&mut cluster);
    let other = 1 - on;
    order(&mut cluster, 2, OrderEdit::Uncordon);
    cluster.kill(on);
    cluster.run(Duration::from_secs(20));
    let removal = Request::RemoveNode { node: id(on), ack: Ack::Default, timeout: TIMEOUT };
    let reply = call(&mut cluster, 2, removal);
    assert!(written(&reply).warnings.iter().any(|warning| warning.contains("wait: shop_data;")), "{reply:?}");
    cluster.run(Duration::from_secs(60));
    assert_eq!(home(&cluster, 2), Some(id(on)));
    assert!(cluster.placed("db").is_empty(), "{}", cluster.describe());
    assert_matches!(set_home(&mut cluster, 2, Some(id(other))), Reply::Written(_));
    cluster.until("it goes on with that", 60, |f| f.is_up("db", 1));
    assert_eq!(db_host(&cluster), other);
}

#[test]
fn two_processes_of_one_replica_never_share_volume() {
    let mut cluster = Cluster::new(1);
    cluster.deploy(0, &[("db", with_data(1))]);
    cluster.until("it is up", 10, |f| f.is_up("db", 1));
    cluster.deploy(0, &[("db", with_data(0))]);
    cluster.deploy(0, &[("db", with_data(1))]);
    cluster.run(Duration::from_millis(500));
    assert_eq!(cluster.placed("db").len(), 1, "{}", cluster.describe());
    cluster.until("the next one is up", 20, |f| f.hosts[0].starts.len() == 2 && f.is_up("db", 1));
}

#[test]
fn home_is_released_after_failed_start_and_cannot_be_forgotten_in_use() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("db", with_data(1))]);
    cluster.until("it is up", 10, |f| f.is_up("db", 1));
    let on = db_host(&cluster);
    let (kind, text) = refused(&forget(&mut cluster, 0));
    assert!(kind == RejectionKind::BadRequest && text.contains("in use by service shop/db"), "{text}");
    let removal = Request::Remove { stack: stack(), ack: Ack::All, timeout: TIMEOUT };
    assert_matches!(call(&mut cluster, 0, removal), Reply::Written(_));
    cluster.until("it has ended", 10, |f| f.placed("db").is_empty());
    assert_eq!(home(&cluster, 0), Some(id(on)), "its data is still there");
    assert_matches!(forget(&mut cluster, 0), Reply::Written(_));
    assert_eq!(refused(&forget(&mut cluster, 0)).0, RejectionKind::NotFound);

    cluster.hosts[on].fails_starts = true;
    cluster.deploy(0, &[("db", with_data(1))]);
    cluster.until("it is up elsewhere", 20, |f| f.is_up("db", 1));
    assert_eq!(cluster.hosts[on].starts.len(), 2, "it was tried there");
    assert_eq!(home(&cluster, on), Some(id(db_host(&cluster))));
}

#[test]
fn unused_home_is_released_with_its_claim() {
    let mut cluster = Cluster::new(3);
    let starts = |f: &Cluster| f.hosts.iter().map(|host| host.starts.len()).sum::<usize>();
    cluster.hosts.iter_mut().for_each(|host| host.pulling = true);
    cluster.deploy(0, &[("db", with_data(1))]);
    cluster.until("its image is being pulled", 10, |f| starts(f) == 1 && home(f, 0).is_some());
    cluster.deploy(0, &[("db", with_data(0))]);
    cluster.until("it is not wanted, and has no data", 10, |f| (0..3).all(|n| home(f, n).is_none()));

    cluster.deploy(0, &[("db", with_data(1))]);
    cluster.until("its image is being pulled again", 10, |f| starts(f) == 2 && home(f, 0).is_some());
    let on = (0..3).find(|n| home(&cluster, 0) == Some(id(*n))).expect("one of them");
    // The restarted agent fails to pull the image.
    cluster.kill_agent(on);
    cluster.hosts.iter_mut().for_each(|host| host.pulling = false);
    cluster.hosts[on].fails_starts = true;
    cluster.boot(on);
    cluster.until("it is up elsewhere", 60, |f| f.is_up("db", 1));
    assert_ne!(db_host(&cluster), on);
}

/// Returns a cluster in which the volume's home is still pulling the image of `db`, and that host.
fn pulling() -> (Cluster, usize) {
    let mut cluster = Cluster::new(3);
    cluster.hosts.iter_mut().for_each(|host| host.pulling = true);
    cluster.deploy(0, &[("db", with_data(1))]);
    let on = |f: &Cluster| f.hosts.iter().position(|host| !host.starts.is_empty());
    cluster
        .until("its image is being pulled", 10, |f| on(f).is_some_and(|on| (0..3).all(|n| home(f, n) == Some(id(on)))));
    let on = on(&cluster).expect("one of them");
    cluster.hosts.iter_mut().enumerate().for_each(|(n, host)| host.pulling = n == on);
    (cluster, on)
}

#[test]
fn unused_home_is_released_when_its_node_dies() {
    let (mut cluster, on) = pulling();
    cluster.kill(on);
    cluster.until("it is up elsewhere", 60, |f| f.is_up("db", 1));
    assert_ne!(db_host(&cluster), on);
}

#[test]
fn partitioned_home_that_also_started_keeps_its_data_as_conflict() {
    let (mut cluster, on) = pulling();
    cluster.cut.extend((0..3).filter(|n| *n != on).map(|n| (n, on)));
    cluster.until("the others begin without it", 90, |f| f.placed("db").len() == 1);
    let first = db_host(&cluster);
    assert_ne!(first, on);
    cluster.hosts[on].pulling = false;
    cluster.until("its image is there as well", 60, |f| f.placed("db").len() == 2);
    cluster.cut.clear();
    cluster.until("the node that had data first wins", 60, |f| f.is_up("db", 1) && home(f, on) == Some(id(first)));
    assert_eq!(db_host(&cluster), first);
    let rows = query::conflicts(cluster.hosts[on].node.as_ref().expect("it runs"));
    let row = rows.iter().find(|row| row.what == "volume:shop_data").expect("the other's data is not forgotten");
    let versions: Vec<_> = row.versions.iter().map(|version| (version.in_force, version.node.clone())).collect();
    assert_eq!(versions, [(true, format!("n{first}")), (false, format!("n{on}"))]);
}

#[test]
fn home_with_data_wins_over_earlier_unused_home() {
    let mut cluster = Cluster::new(2);
    cluster.deploy(0, &[("db", with_data(0))]);
    cluster.run(Duration::from_secs(1));
    cluster.cut.insert((0, 1));
    cluster.hosts[0].pulling = true;
    scale_to_one(&mut cluster, 0);
    cluster.until("an image is on its way to one of them", 120, |f| home(f, 0) == Some(id(0)));
    scale_to_one(&mut cluster, 1);
    cluster.until("the other has data", 120, |f| f.placed("db").len() == 1);
    cluster.cut.clear();
    cluster.until("all know where", 60, |f| f.is_up("db", 1) && (0..2).all(|n| home(f, n) == Some(id(1))));
    cluster.run(Duration::from_secs(20));
    assert_eq!((db_host(&cluster), cluster.hosts[1].starts.len()), (1, 1), "{}", cluster.describe());
    let rows = query::conflicts(cluster.hosts[0].node.as_ref().expect("it runs"));
    assert!(rows.iter().all(|row| row.what != "volume:shop_data"), "there is nothing to choose from: {rows:?}");
}

#[test]
fn unused_home_is_released_by_node_with_skewed_clock() {
    let (mut cluster, on) = pulling();
    let first = (0..3).find(|n| *n != on).expect("two others");
    cluster.hosts[first].clock_ahead = Duration::from_secs(600);
    cluster.run(Duration::from_secs(5));
    cluster.kill(on);
    cluster.until("it is up elsewhere", 120, |f| f.is_up("db", 1));
}

#[test]
fn unused_home_is_released_after_lowest_member_leaves() {
    let (mut cluster, on) = pulling();
    let first = (0..3).find(|n| *n != on).expect("two others");
    let mut web = service(1);
    let attribute = "node.labels.zone".to_string();
    let value = format!("z{first}");
    web.spec.constraints.push(Constraint { attribute, op: ConstraintOp::Equal, value });
    cluster.deploy(first, &[("db", with_data(1)), ("web", web)]);
    cluster.until("the lowest member runs a replica", 10, |f| f.placed("web").len() == 1);
    cluster.hosts[first].ignores_stops = true;
    cluster.kill(on);
    let leaving = cluster.request(first, Request::Leave);
    cluster.run(Duration::from_secs(30));
    let last = *cluster.hosts[first].running.keys().next().expect("it does not end");
    cluster.exit(first, last, Exit::Signal(9));
    assert_eq!(cluster.reply(leaving), Reply::Held);
    cluster.run(Duration::from_millis(100));
    cluster.kill(first);
    cluster.until("it is up on the third", 120, |f| f.is_up("db", 1));
}

#[test]
fn service_with_volume_updates_stop_first_despite_policy() {
    let mut cluster = Cluster::new(1);
    let update = UpdatePolicy { order: UpdateOrder::StartFirst, ..UpdatePolicy::default() };
    let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
    cluster.deploy_with(0, &[("db", with_data(1))], policy);
    cluster.until("it is up", 10, |f| f.is_up("db", 1));
    let mut next = with_data(1);
    next.spec.environment.insert("VERSION".into(), "2".into());
    let reply = cluster.deploy_with(0, &[("db", next)], policy);
    assert!(written(&reply).warnings.iter().any(|warning| warning.contains("has its data in a volume")), "{reply:?}");
    for _ in 0..2_000 {
        cluster.run(Duration::from_millis(5));
        assert!(cluster.placed("db").len() <= 1, "{}", cluster.describe());
    }
    cluster.until("the next one is up", 20, |f| f.hosts[0].starts.len() == 2 && f.is_up("db", 1));
}

#[test]
fn replica_waits_for_home_that_cluster_has_forgotten() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("db", with_data(1))]);
    cluster.until("it is up", 10, |f| f.is_up("db", 1));
    let on = db_host(&cluster);
    let others = [(on + 1) % 3, (on + 2) % 3];
    cluster.timing.forget = Duration::from_secs(60);
    cluster.timing.hours_period = Duration::from_secs(10);
    cluster.kill(on);
    for n in others {
        cluster.kill_agent(n);
    }
    for n in others {
        cluster.boot(n);
    }
    let forgets = |f: &Cluster, n: usize| {
        let node = f.hosts[n].node.as_ref().expect("it runs");
        node.gossip().member_state(id(on)).is_none()
    };
    cluster.until("it is forgotten", 600, |f| others.iter().all(|n| forgets(f, *n)));
    cluster.run(Duration::from_secs(60));
    assert_eq!(others.map(|n| home(&cluster, n)), [Some(id(on)); 2]);
    assert!(cluster.placed("db").is_empty(), "{}", cluster.describe());
}

#[test]
fn stack_exists_until_its_volumes_are_removed() {
    let mut cluster = Cluster::new(2);
    cluster.deploy(0, &[("db", with_data(1))]);
    cluster.until("it is up", 10, |f| f.is_up("db", 1));
    let service = Request::Drop { service: key("db"), ack: Ack::All, timeout: TIMEOUT };
    assert_matches!(call(&mut cluster, 0, service), Reply::Written(_));
    cluster.until("it has ended", 10, |f| f.placed("db").is_empty());
    for host in &cluster.hosts {
        let rows = query::volumes(host.node.as_ref().expect("it runs"));
        let rows: Vec<_> = rows.iter().map(|row| (row.volume.as_str(), row.stack.as_deref())).collect();
        assert_eq!(rows, [("shop_data", Some("shop"))]);
    }
    let removal = || Request::Remove { stack: stack(), ack: Ack::All, timeout: TIMEOUT };
    assert_matches!(call(&mut cluster, 0, removal()), Reply::Written(_), "the stack still has a volume");
    assert_matches!(forget(&mut cluster, 0), Reply::Written(_));
    assert_eq!(refused(&call(&mut cluster, 0, removal())).0, RejectionKind::NotFound);
}

#[test]
fn replica_waits_for_removed_home_until_new_home_is_set() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("db", with_data(1))]);
    cluster.until("it is up", 10, |f| f.is_up("db", 1));
    let on = db_host(&cluster);
    let others = [(on + 1) % 3, (on + 2) % 3];
    cluster.kill(on);
    cluster.run(Duration::from_secs(20));
    let request = Request::RemoveNode { node: id(on), ack: Ack::All, timeout: TIMEOUT };
    let reply = call(&mut cluster, others[0], request);
    assert!(written(&reply).warnings.iter().any(|warning| warning.contains("wait: shop_data;")), "{reply:?}");
    // After its restart, this agent has no member entry for the removed node.
    cluster.kill_agent(others[1]);
    cluster.boot(others[1]);
    let why = format!("2 nodes: its data is on n{on}, which is no longer a member: set its new node with `dunlin");
    cluster.until("all nodes report why it waits", 60, |f| {
        others.iter().all(|n| f.ps(*n).iter().any(|row| row.phase == "waiting" && row.detail.starts_with(&why)))
    });
    cluster.run(Duration::from_secs(60));
    assert!(cluster.placed("db").is_empty(), "{}", cluster.describe());

    assert_eq!(refused(&set_home(&mut cluster, others[0], Some(id(on)))).0, RejectionKind::NotFound);
    assert_matches!(set_home(&mut cluster, others[0], Some(id(others[1]))), Reply::Written(_));
    cluster.until("it runs on the new home", 60, |f| f.is_up("db", 1));
    assert_eq!(db_host(&cluster), others[1]);
    let started = cluster.hosts[others[1]].starts.last().expect("it was started");
    assert!(started.data.iter().eq([&data()]), "the start requires the volume: {:?}", started.data);
    let (kind, text) = refused(&set_home(&mut cluster, others[0], Some(id(others[0]))));
    assert!(kind == RejectionKind::BadRequest && text.contains("in use by service shop/db"), "{text}");
}

#[test]
fn replica_does_not_start_on_lost_volume_until_home_is_forgotten() {
    let mut cluster = Cluster::new(3);
    cluster.hosts.iter_mut().for_each(|host| host.lost_volumes = true);
    cluster.deploy(0, &[("db", with_data(1))]);
    cluster.until("the first start needs no existing volume", 10, |f| f.is_up("db", 1));
    let on = db_host(&cluster);
    let waits = |f: &Cluster, n: usize| {
        let mut rows = f.ps(n).into_iter().filter(|row| row.phase == "waiting");
        rows.any(|row| row.detail.starts_with("1 node: did not start: its volume is gone; 2 nodes: its data is on"))
    };
    cluster.kill(on);
    cluster.boot(on);
    cluster.until("all nodes report why it waits", 60, |f| (0..3).all(|n| waits(f, n)));
    let other = (on + 1) % 3;
    let explained =
        ask::explain(cluster.hosts[other].node.as_ref().expect("it runs").view(), "db.1").expect("it waits");
    let reason = explained.nodes.iter().find(|row| row.node == format!("n{on}")).and_then(|row| row.refused.clone());
    assert!(reason.as_ref().is_some_and(|why| why.contains("its volume is gone")), "{reason:?}");
    cluster.hosts[on].lost_volumes = false;
    cluster.until("its data is back, and so is it", 120, |f| f.is_up("db", 1));
    assert_eq!(db_host(&cluster), on);

    cluster.hosts[on].lost_volumes = true;
    cluster.kill(on);
    cluster.boot(on);
    cluster.until("it waits again", 60, |f| (0..3).all(|n| waits(f, n)));
    assert_matches!(forget(&mut cluster, other), Reply::Written(_), "it mounts the volume, and does not run");
    cluster.until("it starts with an empty volume", 120, |f| f.is_up("db", 1));
}

/// Returns a backup job that mounts the volume.
fn backup() -> Service {
    let mut service = Service { mode: Mode::Job(Job::default()), ..with_data(1) };
    service.spec.restart.condition = RestartCondition::OnFailure;
    service
}

/// Makes the backup on the only host succeed.
fn end_backup(cluster: &mut Cluster) {
    let mut running = cluster.hosts[0].running.iter();
    let found = running.find(|(_, spec)| spec.replica.service == key("backup")).map(|(alloc, _)| *alloc);
    cluster.exit(0, found.expect("it runs"), Exit::Code(0));
    cluster.until("it is done", 5, |f| f.ps(0).iter().any(|row| row.phase == "exited"));
    cluster.run(Duration::from_secs(1));
}

#[test]
fn setting_or_forgetting_home_retries_waiting_replica_at_once() {
    let mut cluster = Cluster::new(1);
    cluster.deploy(0, &[("db", with_data(1)), ("backup", backup())]);
    cluster.until("both run", 10, |f| f.is_up("db", 1) && f.placed("backup").len() == 1);
    end_backup(&mut cluster);
    // First the data is given up, then it is restored.
    for (emptied, node) in [(true, None), (false, Some(id(0)))] {
        cluster.hosts[0].lost_volumes = true;
        cluster.kill(0);
        cluster.boot(0);
        let tries = cluster.hosts[0].starts.len() + 3;
        cluster.until("it was tried three times", 120, |f| f.hosts[0].starts.len() == tries);
        cluster.run(Duration::from_secs(1));
        cluster.hosts[0].lost_volumes = emptied;
        assert_matches!(set_home(&mut cluster, 0, node), Reply::Written(_));
        cluster.until("it does not wait for its next try", 10, |f| f.is_up("db", 1));
        cluster.run(Duration::from_secs(1));
    }
}

#[test]
fn other_workloads_on_home_do_not_mark_volume_as_used() {
    let mut cluster = Cluster::new(1);
    cluster.deploy(0, &[("web", service(1)), ("backup", backup())]);
    cluster.until("both run", 10, |f| f.is_up("web", 1) && f.placed("backup").len() == 1);
    end_backup(&mut cluster);
    assert_matches!(forget(&mut cluster, 0), Reply::Written(_));
    cluster.hosts[0].ignores_stops = true;
    cluster.hosts[0].pulling = true;
    let web = Request::Drop { service: key("web"), ack: Ack::Default, timeout: TIMEOUT };
    assert_matches!(call(&mut cluster, 0, web), Reply::Written(_));
    cluster.deploy(0, &[("db", with_data(1)), ("backup", backup())]);
    cluster.until("its image is being pulled", 10, |f| f.hosts[0].starts.len() == 3 && home(f, 0).is_some());
    cluster.run(Duration::from_secs(1));
    cluster.kill(0);
    cluster.hosts[0].ignores_stops = false;
    cluster.hosts[0].pulling = false;
    cluster.hosts[0].lost_volumes = true;
    cluster.boot(0);
    cluster.until("it begins", 30, |f| f.is_up("db", 1));
}

#[test]
fn global_service_has_separate_volume_on_each_node() {
    let mut cluster = Cluster::new(3);
    let agent = Service { mode: Mode::Global, ..with_data(1) };
    cluster.deploy(0, &[("agent", agent)]);
    cluster.until("it is everywhere", 10, |f| f.is_up("agent", 3));
    assert_eq!(home(&cluster, 0), None);
}

#[test]
fn new_volumes_of_a_stack_get_one_home_where_they_fit() {
    let mut cluster = Cluster::new(5);
    let mut services = ["a", "b", "c", "d", "large"].map(|name| {
        let mut service = service(1);
        service.spec.constraints.push(Constraint::on_volume(name));
        (name, service)
    });
    services[4].1.spec.reservation.cpu_milli = 950;
    for deployed in [&services[..3], &services] {
        cluster.deploy(0, deployed);
        cluster.until("all are up", 5, |f| deployed.iter().all(|(name, _)| f.is_up(name, 1)));
    }

    let hosts = services.map(|(name, _)| cluster.placed(name)[0].1);
    assert_eq!(hosts.map(|host| host == hosts[0]), [true, true, true, true, false]);
}
