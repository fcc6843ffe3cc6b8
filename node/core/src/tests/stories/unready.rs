//! Updates and drains while other replicas of the service are not ready.

use std::time::Duration;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::model::{
    Canary, FailureAction, HealthCheck, Mode, Prefer, Promotion, RolloutPolicy, Service, UpdateOrder, UpdatePolicy,
};

use super::cluster::{Cluster, id, key, service};
use super::rollouts::slow_start_check;
use super::{order, written};
use crate::contract::{Ack, OrderEdit, Request, RolloutOrder};
use crate::query;

/// A service with a health check, of which a host has room for one replica.
fn version(replicas: u32, version: &str) -> Service {
    let mut service = service(replicas);
    service.spec.environment.insert("VERSION".into(), version.into());
    service.spec.health = Some(HealthCheck { retries: 2, ..slow_start_check() });
    service.spec.reservation.cpu_milli = 600;
    service
}

fn update(update: UpdatePolicy) -> RolloutPolicy {
    RolloutPolicy { update, ..RolloutPolicy::default() }
}

/// Starts a cluster in which `first` is ready. Also returns the host of each slot, in order.
fn start(hosts: usize, first: Service, policy: RolloutPolicy) -> (Cluster, Vec<usize>) {
    let mut cluster = Cluster::new(hosts);
    let replicas = first.mode.count().map_or(hosts, |count| count as usize);
    cluster.deploy_with(0, &[("web", first)], policy);
    cluster.until("all are up", 20, |f| f.is_up("web", replicas));
    let owners = cluster.placed("web").into_iter().map(|(_, host)| host).collect();
    (cluster, owners)
}

/// The versions of the replicas that a host itself reports as ready.
fn ready_on(cluster: &Cluster, host: usize) -> Vec<&str> {
    let Some(node) = &cluster.hosts[host].node else { return Vec::new() };
    let running = cluster.hosts[host].running.iter();
    let ready = running.filter(|(alloc, _)| node.view().allocation(id(host), **alloc).is_some_and(|it| it.ready));
    ready.map(|(_, spec)| spec.environment["VERSION"].as_str()).collect()
}

fn count_ready(cluster: &Cluster, version: Option<&str>) -> usize {
    let ready = (0..cluster.hosts.len()).flat_map(|host| ready_on(cluster, host));
    ready.filter(|found| version.is_none_or(|version| *found == version)).count()
}

fn runs(cluster: &Cluster, host: usize, version: &str) -> bool {
    cluster.hosts[host].running.values().any(|spec| spec.environment["VERSION"] == version)
}

/// Runs the cluster, and returns the lowest number of ready replicas in that time.
fn watch(cluster: &mut Cluster, seconds: u64) -> usize {
    let mut least = usize::MAX;
    for _ in 0..seconds * 10 {
        cluster.run(Duration::from_millis(100));
        least = least.min(count_ready(cluster, None));
    }
    least
}

/// Makes the checks on a host fail, and waits until its peers know.
fn break_host(cluster: &mut Cluster, host: usize) {
    cluster.hosts[host].unhealthy = true;
    cluster.until("it is not ready", 10, |f| ready_on(f, host).is_empty());
    cluster.run(Duration::from_millis(500));
}

/// Makes the checks fail on all hosts that have no replica yet.
fn break_spares(cluster: &mut Cluster) {
    cluster.hosts.iter_mut().for_each(|host| host.unhealthy = host.running.is_empty());
}

fn repair_all(cluster: &mut Cluster) {
    cluster.hosts.iter_mut().for_each(|host| host.unhealthy = false);
}

fn order_rollout(cluster: &mut Cluster, host: usize, order: RolloutOrder) {
    let timeout = Duration::from_secs(5);
    let id = cluster.request(host, Request::Rollout { service: key("web"), order, ack: Ack::Default, timeout });
    written(&cluster.reply(id));
}

fn member(cluster: &Cluster, by: usize, about: usize) -> Option<MemberState> {
    cluster.hosts[by].node.as_ref()?.view().nodes().get(&id(about))?.state
}

#[test]
fn update_keeps_last_ready_replica_while_other_host_is_suspect_or_down() {
    for state in [MemberState::Suspect, MemberState::Down] {
        let (mut cluster, owners) = start(4, version(2, "1"), RolloutPolicy::default());
        break_spares(&mut cluster);
        cluster.kill(owners[1]);
        cluster.until("the loss is noticed", 20, |f| member(f, owners[0], owners[1]) == Some(state));
        cluster.deploy(owners[0], &[("web", version(2, "2"))]);
        assert_eq!(watch(&mut cluster, 20), 1, "{state:?}: {}", cluster.describe());

        let rows = query::rollouts(cluster.hosts[owners[0]].node.as_ref().expect("it is up"));
        assert_eq!(rows[0].detail, "shop/web.1 is next, once shop/web.2 is ready");

        repair_all(&mut cluster);
        assert_eq!(watch(&mut cluster, 20), 1, "{state:?}: {}", cluster.describe());
        assert_eq!(count_ready(&cluster, Some("2")), 2, "{state:?}: {}", cluster.describe());
    }
}

#[test]
fn unhealthy_replica_updates_first_and_counts_against_parallelism() {
    for (mode, parallelism) in
        [(Mode::Replicated(4), 1), (Mode::Replicated(4), 2), (Mode::Global, 1), (Mode::Global, 2)]
    {
        let policy = update(UpdatePolicy { parallelism, ..UpdatePolicy::default() });
        let of = |number| Service { mode, ..version(4, number) };
        let (mut cluster, owners) = start(4, of("1"), policy);
        break_host(&mut cluster, owners[3]);
        cluster.deploy_with(0, &[("web", of("2"))], policy);
        let allowed = 4 - parallelism as usize;
        assert_eq!(watch(&mut cluster, 10), allowed, "{mode:?}: {}", cluster.describe());
        assert!(runs(&cluster, owners[3], "2"), "{mode:?}: {}", cluster.describe());

        repair_all(&mut cluster);
        assert!(watch(&mut cluster, 30) >= allowed, "{mode:?}: {}", cluster.describe());
        assert_eq!(count_ready(&cluster, Some("2")), 4, "{mode:?}: {}", cluster.describe());
    }
}

#[test]
fn service_whose_replicas_are_all_broken_updates_one_at_a_time() {
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        let policy = update(UpdatePolicy { order, ..UpdatePolicy::default() });
        let (mut cluster, _) = start(4, version(3, "1"), policy);
        (0..4).for_each(|host| break_host(&mut cluster, host));
        cluster.deploy_with(0, &[("web", version(3, "2"))], policy);
        cluster.run(Duration::from_secs(10));
        assert_eq!((0..4).filter(|host| runs(&cluster, *host, "2")).count(), 1, "{order:?}: {}", cluster.describe());

        // This version has no check, so only the old replicas stay unhealthy.
        let mut fixed = version(3, "3");
        fixed.spec.health = None;
        cluster.deploy_with(0, &[("web", fixed)], policy);
        cluster.until("all are repaired", 60, |f| count_ready(f, Some("3")) == 3);
    }
}

#[test]
fn rollback_replaces_broken_replica_before_ready_one() {
    let mut first = version(2, "1");
    first.spec.health = None;
    let (mut cluster, owners) = start(2, first, RolloutPolicy::default());
    cluster.hosts[owners[1]].unhealthy = true;
    cluster.deploy(0, &[("web", version(2, "2"))]);
    cluster.until("the second slot is stuck", 30, |f| runs(f, owners[1], "2"));

    order_rollout(&mut cluster, 0, RolloutOrder::Undo { to: None });
    assert_eq!(watch(&mut cluster, 20), 1, "{}", cluster.describe());
    assert_eq!(count_ready(&cluster, Some("1")), 2, "{}", cluster.describe());
}

#[test]
fn start_first_update_does_not_wait_for_unhealthy_replica() {
    let policy = update(UpdatePolicy { order: UpdateOrder::StartFirst, ..UpdatePolicy::default() });
    let (mut cluster, owners) = start(3, version(2, "1"), policy);
    break_host(&mut cluster, owners[1]);
    cluster.deploy_with(0, &[("web", version(2, "2"))], policy);
    assert_eq!(watch(&mut cluster, 8), 1, "{}", cluster.describe());
    assert!(count_ready(&cluster, Some("2")) > 0, "{}", cluster.describe());
}

#[test]
fn start_first_update_with_fixed_port_keeps_last_ready_replica_beside_lost_host() {
    let policy = update(UpdatePolicy { order: UpdateOrder::StartFirst, ..UpdatePolicy::default() });
    let of = |number| {
        let mut service = version(2, number);
        service.spec.reservation.cpu_milli = 100;
        service.spec.ports[0].published = Some(8080);
        service
    };
    let (mut cluster, owners) = start(3, of("1"), policy);
    break_spares(&mut cluster);
    cluster.kill(owners[1]);
    cluster.until("it is down", 20, |f| member(f, owners[0], owners[1]) == Some(MemberState::Down));
    cluster.deploy_with(owners[0], &[("web", of("2"))], policy);
    assert_eq!(watch(&mut cluster, 20), 1, "{}", cluster.describe());
}

#[test]
fn slot_that_fits_nowhere_blocks_no_update() {
    for slot in [0, 2] {
        let (mut cluster, owners) = start(3, version(3, "1"), RolloutPolicy::default());
        cluster.kill(owners[slot]);
        cluster.until("it is down", 20, |f| member(f, owners[1], owners[slot]) == Some(MemberState::Down));
        cluster.deploy(owners[1], &[("web", version(3, "2"))]);
        cluster.until("the other two are new", 90, |f| count_ready(f, Some("2")) == 2);
    }
}

#[test]
fn unhealthy_replica_that_cannot_leave_its_drained_node_blocks_no_update_for_good() {
    let (mut cluster, owners) = start(3, version(3, "1"), RolloutPolicy::default());
    break_host(&mut cluster, owners[2]);
    order(&mut cluster, owners[2], OrderEdit::Drain { deadline: None });
    cluster.deploy(owners[0], &[("web", version(3, "2"))]);
    cluster.until("the other two are new", 300, |f| count_ready(f, Some("2")) == 2);
}

#[test]
fn revision_that_fits_nowhere_takes_only_the_unhealthy_replica() {
    let (mut cluster, owners) = start(2, version(2, "1"), RolloutPolicy::default());
    break_host(&mut cluster, owners[1]);
    let mut large = version(2, "2");
    large.spec.reservation.cpu_milli = 1_001;
    written(&cluster.deploy(0, &[("web", large)]));
    assert_eq!(watch(&mut cluster, 90), 1, "{}", cluster.describe());
    assert_eq!(cluster.placed("web").len(), 1, "{}", cluster.describe());
}

#[test]
fn next_slot_waits_for_delay_after_early_turn() {
    let policy = update(UpdatePolicy { delay: Duration::from_secs(20), ..UpdatePolicy::default() });
    let (mut cluster, owners) = start(2, version(2, "1"), policy);
    break_host(&mut cluster, owners[1]);
    cluster.deploy_with(0, &[("web", version(2, "2"))], policy);
    cluster.until("the unhealthy one is new", 10, |f| runs(f, owners[1], "2"));
    repair_all(&mut cluster);
    cluster.until("it is ready", 10, |f| count_ready(f, Some("2")) == 1);

    assert_eq!(watch(&mut cluster, 18), 2, "{}", cluster.describe());
    cluster.until("both are new", 15, |f| count_ready(f, Some("2")) == 2);
}

#[test]
fn held_replica_stays_after_pause() {
    let policy = update(UpdatePolicy { on_failure: FailureAction::Pause, ..UpdatePolicy::default() });
    let (mut cluster, owners) = start(2, version(2, "1"), policy);
    break_host(&mut cluster, owners[1]);
    cluster.deploy_with(0, &[("web", version(2, "2"))], policy);
    cluster.until("the unhealthy one is new", 10, |f| runs(f, owners[1], "2"));
    order_rollout(&mut cluster, 0, RolloutOrder::Pause);
    repair_all(&mut cluster);
    cluster.run(Duration::from_secs(15));
    assert_eq!(ready_on(&cluster, owners[0]), ["1"], "{}", cluster.describe());

    order_rollout(&mut cluster, 0, RolloutOrder::Resume);
    cluster.until("both are new", 15, |f| count_ready(f, Some("2")) == 2);
}

#[test]
fn canary_goes_before_unhealthy_replica_unless_it_is_the_last_ready_one() {
    let canary = Some(Canary { count: 1, promotion: Promotion::ByHand });
    let policy = RolloutPolicy { canary, ..RolloutPolicy::default() };
    for (replicas, is_updated) in [(3, true), (2, false)] {
        let (mut cluster, owners) = start(replicas as usize, version(replicas, "1"), policy);
        break_host(&mut cluster, owners[1]);
        cluster.deploy_with(0, &[("web", version(replicas, "2"))], policy);
        assert_eq!(watch(&mut cluster, 10), 1, "{}", cluster.describe());
        assert_eq!(runs(&cluster, owners[0], "2"), is_updated, "{}", cluster.describe());
        assert!(!runs(&cluster, owners[1], "2"), "{}", cluster.describe());

        order_rollout(&mut cluster, 0, RolloutOrder::Promote);
        cluster.until("the unhealthy one follows", 15, |f| runs(f, owners[1], "2"));
    }
}

#[test]
fn drain_that_stops_first_waits_until_the_last_moved_replica_is_ready() {
    for prefer in [Prefer::New, Prefer::Majority] {
        let mut first = version(2, "1");
        first.spec.prefer = prefer;
        let (mut cluster, owners) = start(4, first, RolloutPolicy::default());
        break_spares(&mut cluster);
        for owner in &owners {
            order(&mut cluster, *owner, OrderEdit::Cordon);
        }
        for owner in &owners {
            order(&mut cluster, *owner, OrderEdit::Drain { deadline: None });
        }
        assert_eq!(watch(&mut cluster, 30), 1, "{prefer:?}: {}", cluster.describe());

        repair_all(&mut cluster);
        cluster.until("both have moved", 40, |f| {
            owners.iter().all(|owner| f.hosts[*owner].running.is_empty()) && f.is_up("web", 2)
        });
    }
}

#[test]
fn unhealthy_replica_leaves_drained_node_while_ready_one_waits() {
    let (mut cluster, owners) = start(4, version(2, "1"), RolloutPolicy::default());
    break_spares(&mut cluster);
    order(&mut cluster, owners[0], OrderEdit::Drain { deadline: None });
    break_host(&mut cluster, owners[1]);
    order(&mut cluster, owners[1], OrderEdit::Drain { deadline: None });
    cluster.until("the unhealthy one has left", 8, |f| f.hosts[owners[1]].running.is_empty());
    assert_eq!(ready_on(&cluster, owners[0]), ["1"]);
}
