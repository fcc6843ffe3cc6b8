//! Rollouts: update order, canaries, failure policies, pause, undo, and the pace of drains.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_gossip::contract::GossipInput;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::{Actor, Generation};
use dunlin_gossip::model::{
    AllocId, Canary, FailureAction, HealthCheck, Mode, Probe, Promotion, RestartCondition, RolloutPolicy, Service,
    ServiceKey, Slot, Taint, UpdateOrder, UpdatePolicy,
};
use dunlin_gossip::wire::{Record, RecordId, Stamp, codec};

use super::cluster::{Cluster, entry, id, key, service};
use super::{order, refused, written};
use crate::contract::{Ack, Exit, Input, OrderEdit, RejectionKind, Reply, Request, RequestId, RolloutOrder};
use crate::query::{self, RolloutRow, ask};

fn version(replicas: u32, version: &str) -> Service {
    let mut service = service(replicas);
    service.spec.environment.insert("VERSION".into(), version.into());
    service
}

fn order_rollout(cluster: &mut Cluster, n: usize, order: RolloutOrder) -> Reply {
    let timeout = Duration::from_secs(5);
    let id = cluster.request(n, Request::Rollout { service: key("web"), order, ack: Ack::Default, timeout });
    cluster.reply(id)
}

fn scale(cluster: &mut Cluster, n: usize, replicas: u32) {
    let ack = Ack::Default;
    let timeout = Duration::from_secs(5);
    let id = cluster.request(n, Request::Scale { service: key("web"), replicas, ack, timeout });
    written(&cluster.reply(id));
}

fn is_idle(cluster: &Cluster) -> bool {
    cluster.hosts.iter().all(|host| host.running.is_empty())
}

fn row(cluster: &Cluster, n: usize) -> RolloutRow {
    query::rollouts(cluster.hosts[n].node.as_ref().expect("it is up")).remove(0)
}

/// Counts the replicas that run `version`.
fn running(cluster: &Cluster, version: &str) -> usize {
    let all = cluster.hosts.iter().flat_map(|host| host.running.values());
    all.filter(|spec| spec.environment.get("VERSION").is_some_and(|v| v == version)).count()
}

/// Counts the replicas in phase `stopping`, which keep running only for clients that have their address cached.
fn stopping(cluster: &Cluster) -> usize {
    let own = |n: usize| cluster.ps(n).into_iter().filter(move |row| row.node == format!("n{n}"));
    (0..cluster.hosts.len()).flat_map(own).filter(|row| row.phase == "stopping").count()
}

fn update(update: UpdatePolicy) -> RolloutPolicy {
    RolloutPolicy { update, ..RolloutPolicy::default() }
}

/// Returns a health check with a start period of 200 s.
pub(super) fn slow_start_check() -> HealthCheck {
    HealthCheck {
        probe: Probe::Tcp { port: "http".to_string() },
        interval: Duration::from_secs(1),
        timeout: Duration::from_secs(1),
        retries: 3,
        start_period: Duration::from_secs(200),
    }
}

/// Returns the host and allocation of version 2 of a slot.
fn find_v2(cluster: &Cluster, slot: Slot) -> Option<(usize, AllocId)> {
    cluster.hosts.iter().enumerate().find_map(|(n, host)| {
        let mut all = host.running.iter();
        let found = all.find(|(_, spec)| spec.environment["VERSION"] == "2" && spec.replica.slot == slot);
        found.map(|(alloc, _)| (n, *alloc))
    })
}

fn fail(cluster: &mut Cluster, slot: Slot) {
    let (n, alloc) = find_v2(cluster, slot).expect("it runs");
    cluster.exit(n, alloc, Exit::Code(3));
}

#[test]
fn start_first_update_never_drops_below_replica_count() {
    let mut cluster = Cluster::new(3);
    let policy = update(UpdatePolicy { order: UpdateOrder::StartFirst, parallelism: 2, ..UpdatePolicy::default() });
    cluster.deploy_with(0, &[("web", version(4, "1"))], policy);
    cluster.until("four are up", 5, |f| running(f, "1") == 4 && f.is_up("web", 4));
    cluster.deploy_with(1, &[("web", version(4, "2"))], policy);
    let mut least = usize::MAX;
    let mut most = 0;
    for _ in 0..2_000 {
        cluster.run(Duration::from_millis(5));
        least = least.min(running(&cluster, "1") + running(&cluster, "2"));
        most = most.max(running(&cluster, "1") + running(&cluster, "2") - stopping(&cluster));
    }
    assert_eq!((least, running(&cluster, "1"), running(&cluster, "2")), (4, 0, 4), "{}", cluster.describe());
    assert!((5..=6).contains(&most), "two at a time, not {most}");
    assert_eq!(row(&cluster, 2).state, "done");
}

#[test]
fn pending_replica_reports_that_it_waits_for_old_one() {
    let mut cluster = Cluster::new(2);
    written(&cluster.deploy(0, &[("web", version(1, "1"))]));
    cluster.until("it is up", 5, |f| f.is_up("web", 1));
    written(&cluster.deploy(0, &[("web", version(1, "2"))]));
    cluster.until("the new one waits", 5, |f| {
        f.ps(1).iter().any(|row| row.phase == "pending" && row.detail == "starts once the old one has stopped")
    });
}

#[test]
fn logs_select_old_replica_until_new_one_starts() {
    let mut cluster = Cluster::new(2);
    written(&cluster.deploy(0, &[("web", version(1, "1"))]));
    cluster.until("it is up", 5, |f| f.is_up("web", 1));
    cluster.hosts.iter_mut().for_each(|host| host.ignores_stops = true);
    written(&cluster.deploy(0, &[("web", version(1, "2"))]));
    let selected = |cluster: &Cluster, follow: bool| {
        let node = cluster.hosts[1].node.as_ref().expect("it is up");
        let (_, alloc) = query::logs_of(node, "web.1", follow).expect("it is known");
        cluster.ps(1).into_iter().find(|row| row.id == alloc.to_string()).map(|row| row.phase)
    };
    cluster.until("logs select the old one, following selects the new one", 20, |f| {
        (selected(f, false).as_deref(), selected(f, true).as_deref()) == (Some("stopping"), Some("pending"))
    });
    cluster.hosts.iter_mut().for_each(|host| host.ignores_stops = false);
    cluster.until("the new one runs", 60, |f| running(f, "2") == 1 && selected(f, false) == selected(f, true));
}

#[test]
fn node_that_cannot_read_new_revision_keeps_old_one_and_blocks_no_update() {
    let mut cluster = Cluster::new(3);
    let policy = update(UpdatePolicy { order: UpdateOrder::StartFirst, ..UpdatePolicy::default() });
    cluster.deploy_with(0, &[("web", version(3, "1"))], policy);
    cluster.until("three are up", 5, |f| f.is_up("web", 3));
    let first = cluster.placed("web")[0].1;
    let other = (first + 1) % 3;
    cluster.kill_agent(first);
    cluster.deploy_with(other, &[("web", version(3, "2"))], policy);
    let state = cluster.hosts[other].node.as_ref().expect("it is up").gossip().state();
    let record = state.value(&RecordId::service(&key("web"))).expect("it was deployed").hash();
    cluster.hosts[first].skip.insert(record);
    cluster.boot(first);
    cluster.until("all have a new one", 60, |f| running(f, "2") == 3);
    cluster.run(Duration::from_secs(30));
    assert_eq!((running(&cluster, "1"), running(&cluster, "2")), (1, 3), "{}", cluster.describe());
}

#[test]
fn revision_after_unstarted_one_still_waits_for_old_replica() {
    let mut cluster = Cluster::new(1);
    cluster.deploy(0, &[("web", version(1, "1"))]);
    cluster.until("it is up", 5, |f| running(f, "1") == 1 && f.is_up("web", 1));
    for number in ["2", "3"] {
        cluster.deploy(0, &[("web", version(1, number))]);
        cluster.run(Duration::from_millis(200));
    }
    assert_eq!(["1", "2", "3"].map(|number| running(&cluster, number)), [1, 0, 0], "{}", cluster.describe());
    cluster.until("the last one is up", 20, |f| running(f, "3") == 1 && f.is_up("web", 1));
    assert_eq!(cluster.hosts[0].starts.len(), 2, "the second never began");
}

#[test]
fn start_first_update_without_room_reports_it() {
    let mut cluster = Cluster::new(2);
    let policy = update(UpdatePolicy { order: UpdateOrder::StartFirst, ..UpdatePolicy::default() });
    let fixed = |number| {
        let mut service = version(2, number);
        service.spec.ports[0].published = Some(80);
        service
    };
    cluster.deploy_with(0, &[("web", fixed("1"))], policy);
    cluster.until("both hosts have their port", 5, |f| f.is_up("web", 2));
    cluster.run(Duration::from_secs(5));
    let expected = "nearest miss: 2 nodes: port 80 is taken";
    let warnings = written(&cluster.deploy_with(1, &[("web", fixed("2"))], policy)).warnings.join("\n");
    assert!(warnings.contains(expected), "{warnings}");
    cluster.run(Duration::from_secs(10));
    assert_eq!((running(&cluster, "1"), running(&cluster, "2")), (2, 0), "the old replicas keep running");
    let row = row(&cluster, 0);
    let why =
        "shop/web.1 has no room beside the old one: 2 nodes: port 80 is taken; make room, or let the old one stop";
    assert!(row.state == "updating" && row.detail.starts_with(why), "{row:?}");
    let services = query::services(cluster.hosts[1].node.as_ref().expect("it is up"));
    assert!(services[0].waiting[0].contains("port 80 is taken"), "{services:?}");
    cluster.deploy(0, &[("web", fixed("2"))]);
    cluster.until("all are new", 30, |f| running(f, "2") == 2 && f.is_up("web", 2));
}

#[test]
fn cordoned_or_tainted_node_updates_global_replica_in_place() {
    let taint = Taint::parse("hot:no-schedule").expect("a taint");
    for edit in [OrderEdit::Cordon, OrderEdit::Taint { set: vec![taint], remove: Vec::new() }] {
        let mut cluster = Cluster::new(3);
        let policy = update(UpdatePolicy { order: UpdateOrder::StartFirst, ..UpdatePolicy::default() });
        let global = |number| Service { mode: Mode::Global, ..version(1, number) };
        cluster.deploy_with(0, &[("web", global("1"))], policy);
        cluster.until("each node has one", 5, |f| running(f, "1") == 3 && f.is_up("web", 3));
        order(&mut cluster, 0, edit);
        cluster.deploy_with(1, &[("web", global("2"))], policy);
        cluster.until("all are new", 60, |f| running(f, "2") == 3 && f.is_up("web", 3));
    }
}

#[test]
fn cordon_during_start_first_update_keeps_old_replica_until_new_is_ready() {
    let mut cluster = Cluster::new(1);
    let policy = update(UpdatePolicy { order: UpdateOrder::StartFirst, ..UpdatePolicy::default() });
    let global = |number| {
        let mut service = Service { mode: Mode::Global, ..version(1, number) };
        service.spec.health = Some(slow_start_check());
        [("web", service)]
    };
    cluster.deploy_with(0, &global("1"), policy);
    cluster.until("it is up", 5, |f| f.is_up("web", 1));
    cluster.hosts[0].unhealthy = true;
    cluster.deploy_with(0, &global("2"), policy);
    cluster.until("the new one begins", 5, |f| running(f, "2") == 1);
    order(&mut cluster, 0, OrderEdit::Cordon);
    cluster.run(Duration::from_millis(500));
    assert_eq!((running(&cluster, "1"), stopping(&cluster)), (1, 0), "{}", cluster.describe());
    cluster.hosts[0].unhealthy = false;
    cluster
        .until("the new one took its place", 30, |f| (running(f, "1"), running(f, "2")) == (0, 1) && f.is_up("web", 1));
}

#[test]
fn global_update_respects_delay_between_nodes() {
    let mut cluster = Cluster::new(3);
    let policy = update(UpdatePolicy { delay: Duration::from_secs(20), ..UpdatePolicy::default() });
    let global = |number| Service { mode: Mode::Global, ..version(1, number) };
    cluster.deploy_with(0, &[("web", global("1"))], policy);
    cluster.until("each node has one", 5, |f| running(f, "1") == 3 && f.is_up("web", 3));
    cluster.deploy_with(1, &[("web", global("2"))], policy);
    for new in 1..=3 {
        cluster.until("one more is new", 30, |f| running(f, "2") == new && f.is_up("web", 3));
        cluster.run(Duration::from_secs(10));
        assert_eq!(running(&cluster, "2"), new, "{}", cluster.describe());
    }
}

#[test]
fn canary_waits_for_promotion_and_failover_keeps_old_version() {
    let mut cluster = Cluster::new(4);
    let canary = Some(Canary { count: 1, promotion: Promotion::ByHand });
    let policy = RolloutPolicy { canary, ..RolloutPolicy::default() };
    cluster.deploy_with(0, &[("web", version(6, "1"))], policy);
    cluster.until("six are up", 5, |f| f.is_up("web", 6));
    cluster.deploy_with(1, &[("web", version(6, "2"))], policy);
    cluster.until("the canary is up", 10, |f| running(f, "2") == 1 && f.is_up("web", 6));
    let lost = (0..4).find(|n| cluster.hosts[*n].running.values().all(|s| s.environment["VERSION"] == "1"));
    let lost = lost.filter(|n| *n != 1).unwrap_or(3);
    cluster.kill(lost);
    cluster.until("what was lost is up again", 15, |f| f.is_up("web", 6));
    cluster.run(Duration::from_secs(20));
    assert_eq!((running(&cluster, "1"), running(&cluster, "2")), (5, 1), "{}", cluster.describe());
    let observer = (0..4).find(|n| *n != lost && *n != 1).expect("another");
    assert_eq!(row(&cluster, observer).state, "canary");
    written(&order_rollout(&mut cluster, observer, RolloutOrder::Promote));
    cluster.until("all follow", 20, |f| running(f, "2") == 6 && row(f, observer).state == "done");
    let (kind, text) = refused(&order_rollout(&mut cluster, observer, RolloutOrder::Promote));
    assert_eq!((kind, text.contains("no canaries wait")), (RejectionKind::BadRequest, true), "{text}");
}

#[test]
fn slots_behind_canaries_start_if_their_revision_never_arrives() {
    let mut cluster = Cluster::new(1);
    let canary = Some(Canary { count: 1, promotion: Promotion::ByHand });
    let policy = RolloutPolicy { canary, ..RolloutPolicy::default() };
    cluster.deploy_with(0, &[("web", version(2, "1"))], policy);
    cluster.until("two are up", 5, |f| f.is_up("web", 2));
    cluster.deploy_with(0, &[("web", version(2, "2"))], policy);
    cluster.until("the canary is up", 10, |f| running(f, "2") == 1 && f.is_up("web", 2));

    let now = cluster.now;
    let wall = cluster.wall();
    let node = cluster.hosts[0].node.as_mut().expect("the agent runs");
    let (previous, _) = node.view().kept(&key("web")).next().expect("it is kept");
    let deletion = (RecordId::revision(&key("web"), previous), None);
    node.gossip.write_internal(now, wall, vec![deletion], &mut node.gossip_out).expect("it is written");
    cluster.run(Duration::from_secs(2));

    scale(&mut cluster, 0, 3);
    cluster.run(Duration::from_secs(6));
    assert!(cluster.is_up("web", 2), "{}", cluster.describe());
    cluster.until("the added slot starts", 6, |f| f.is_up("web", 3));
}

#[test]
fn failover_keeps_old_version_under_default_policy() {
    let mut cluster = Cluster::new(4);
    let of = |number| {
        let mut service = version(5, number);
        // A host has room for two.
        service.spec.reservation.cpu_milli = 400;
        service
    };
    cluster.deploy(0, &[("web", of("1"))]);
    cluster.until("five are up", 5, |f| f.is_up("web", 5));
    // The next version is never ready.
    let mut next = of("2");
    next.spec.health = Some(slow_start_check());
    cluster.hosts.iter_mut().for_each(|host| host.unhealthy = true);
    cluster.deploy(0, &[("web", next)]);
    cluster.until("the first slot has changed", 10, |f| (running(f, "1"), running(f, "2")) == (4, 1));
    let changed = find_v2(&cluster, Slot::Number(1)).map(|(n, _)| n);
    let lost = (0..4).find(|n| Some(*n) != changed && !cluster.hosts[*n].running.is_empty());
    cluster.kill(lost.expect("one host has no room for all"));
    cluster.until("what was lost runs again", 30, |f| running(f, "1") + running(f, "2") == 5);
    cluster.run(Duration::from_secs(20));
    assert_eq!((running(&cluster, "1"), running(&cluster, "2")), (4, 1), "{}", cluster.describe());
}

#[test]
fn node_that_refuses_old_version_leaves_it_to_another() {
    // Either survivor can claim first, so each has the busy port in one of the two runs.
    let tries = [(1, 2), (2, 1)].map(|(busy, successor)| {
        let mut cluster = Cluster::new(3);
        let mut old = version(2, "1");
        old.spec.ports[0].published = Some(8080);
        cluster.deploy(0, &[("web", old)]);
        cluster.until("both are up", 5, |f| f.is_up("web", 2));
        // The next version never becomes ready, so slot 2 is never due for its update.
        let mut next = version(2, "2");
        next.spec.health = Some(slow_start_check());
        cluster.hosts.iter_mut().for_each(|host| host.unhealthy = true);
        cluster.deploy(0, &[("web", next)]);
        cluster.until("the first slot has changed", 10, |f| (running(f, "1"), running(f, "2")) == (1, 1));
        let lost = cluster.placed("web")[1].1;
        let busy = (lost + busy) % 3;
        let successor = (lost + successor) % 3;
        cluster.hosts[busy].busy_ports.insert(8080);
        cluster.hosts[busy].starts.clear();
        cluster.kill(lost);
        cluster.until("the other one runs it", 15, |f| f.placed("web").contains(&("2".to_string(), successor)));
        cluster.run(Duration::from_secs(20));
        assert_eq!((running(&cluster, "1"), running(&cluster, "2")), (1, 1), "{}", cluster.describe());
        cluster.hosts[busy].starts.len()
    });
    assert_eq!(tries.iter().max(), Some(&1), "a node that refused does not retry: {tries:?}");
}

#[test]
fn replica_waiting_at_old_version_reports_start_failure() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("web", version(3, "1"))]);
    cluster.until("three are up", 5, |f| f.is_up("web", 3));
    // The next version never becomes ready, so the last slot is never due for its update.
    let mut next = version(3, "2");
    next.spec.health = Some(slow_start_check());
    cluster.hosts.iter_mut().for_each(|host| host.unhealthy = true);
    cluster.deploy(0, &[("web", next)]);
    cluster.until("the first slot has changed", 10, |f| (running(f, "1"), running(f, "2")) == (2, 1));
    let lost = cluster.placed("web")[2].1;
    let other = (lost + 1) % 3;
    cluster.hosts.iter_mut().for_each(|host| host.fails_starts = true);
    cluster.kill(lost);
    let waiting =
        |f: &Cluster| f.ps(other).into_iter().find(|row| row.replica == "shop/web.3" && row.phase == "waiting");
    let words = "did not start: no such program";
    cluster.until("both others have tried it", 60, |f| waiting(f).is_some_and(|row| row.detail.contains(words)));
    let node = cluster.hosts[other].node.as_ref().expect("it is up");
    let services = query::services(node);
    assert!(services[0].waiting.join("; ").contains(words), "{services:?}");
    let explained = ask::explain(node.view(), "web.3").expect("it waits");
    let refused = explained.nodes.iter().filter_map(|row| row.refused.as_ref()).filter(|why| why.contains(words));
    assert_eq!(refused.count(), 2, "{explained:?}");
    let begins_at = waiting(&cluster).expect("it still does").revision;
    assert!(begins_at == explained.revision && begins_at != services[0].revision, "{explained:?}");
}

#[test]
fn unplaceable_replica_starts_at_smaller_revision_when_its_update_is_due() {
    let mut cluster = Cluster::new(3);
    let of = |number, cpu_milli| {
        let mut service = version(3, number);
        service.spec.reservation.cpu_milli = cpu_milli;
        service
    };
    cluster.deploy(0, &[("web", of("1", 700))]);
    cluster.until("each host has one", 5, |f| f.is_up("web", 3));
    let placed = cluster.placed("web");
    let second = placed[1].1;
    let third = placed[2].1;
    cluster.kill(third);
    cluster.run(Duration::from_secs(20));
    // Slot 2 becomes ready long after its host has gained room.
    cluster.hosts[second].unhealthy = true;
    let mut next = of("2", 400);
    next.spec.health = Some(slow_start_check());
    cluster.deploy(second, &[("web", next)]);
    cluster.until("the second has changed", 20, |f| running(f, "2") == 2);
    cluster.run(Duration::from_secs(10));
    assert_eq!(running(&cluster, "2"), 2, "{}", cluster.describe());
    cluster.hosts[second].unhealthy = false;
    cluster.until("the third runs beside another", 10, |f| f.is_up("web", 3));
}

#[test]
fn rollback_skips_revision_that_only_canaries_ran() {
    let mut cluster = Cluster::new(4);
    let canary = Some(Canary { count: 1, promotion: Promotion::ByHand });
    let back = UpdatePolicy { on_failure: FailureAction::Rollback, ..UpdatePolicy::default() };
    let policy = RolloutPolicy { canary, ..update(back) };
    cluster.deploy_with(0, &[("web", version(6, "1"))], policy);
    cluster.until("six are up", 5, |f| f.is_up("web", 6));
    for next in ["odd", "2"] {
        cluster.deploy_with(1, &[("web", version(6, next))], policy);
        cluster.until("its canary runs", 15, |f| (running(f, "1"), running(f, next)) == (5, 1));
    }
    fail(&mut cluster, Slot::Number(1));
    cluster.run(Duration::from_secs(50));
    assert_eq!(
        (running(&cluster, "1"), running(&cluster, "odd"), running(&cluster, "2")),
        (6, 0, 0),
        "{}",
        cluster.describe()
    );
}

/// Returns a cluster in which two of four replicas run version 2. The rest follow after a minute of healthy canaries.
fn with_canaries(on_failure: FailureAction) -> Cluster {
    let mut cluster = Cluster::new(4);
    let canary = Some(Canary { count: 2, promotion: Promotion::ByHealth(Duration::from_secs(60)) });
    // Half of the other replicas may fail.
    let half = UpdatePolicy { on_failure, max_failure_ppm: 500_000, ..UpdatePolicy::default() };
    let policy = RolloutPolicy { canary, ..update(half) };
    cluster.deploy_with(0, &[("web", version(4, "1"))], policy);
    cluster.until("four are up", 5, |f| f.is_up("web", 4));
    cluster.deploy_with(1, &[("web", version(4, "2"))], policy);
    cluster.until("the canaries are up", 15, |f| running(f, "2") == 2 && f.is_up("web", 4));
    cluster
}

#[test]
fn promotion_by_health_needs_all_canaries_continuously_ready() {
    // The second canary stays healthy, or crashes repeatedly.
    for deaths in [0, 3] {
        let mut cluster = with_canaries(FailureAction::Retry);
        for _ in 0..deaths {
            cluster.run(Duration::from_secs(40));
            fail(&mut cluster, Slot::Number(2));
        }
        cluster.run(Duration::from_secs(50));
        assert_eq!((running(&cluster, "1"), running(&cluster, "2")), (2, 2), "{deaths} deaths: {}", cluster.describe());
        cluster.until("the others follow", 25, |f| running(f, "2") == 4 && f.is_up("web", 4));
    }
}

#[test]
fn canary_failure_before_promotion_fails_rollout() {
    let outcomes = [(FailureAction::Rollback, 4), (FailureAction::Pause, 2), (FailureAction::Continue, 2)];
    for ((on_failure, old), restarted) in outcomes.iter().flat_map(|outcome| [(*outcome, false), (*outcome, true)]) {
        let mut cluster = with_canaries(on_failure);
        cluster.run(Duration::from_secs(20));
        if restarted {
            // The restarted agent does not know how long the canary has been ready.
            let (n, _) = find_v2(&cluster, Slot::Number(2)).expect("it runs");
            cluster.kill_agent(n);
            cluster.boot(n);
        }
        cluster.run(Duration::from_secs(20));
        fail(&mut cluster, Slot::Number(2));
        cluster.run(Duration::from_secs(50));
        assert_eq!(
            (running(&cluster, "1"), running(&cluster, "2")),
            (old, 4 - old),
            "{on_failure:?}: {}",
            cluster.describe()
        );
        assert_eq!(row(&cluster, 3).failures.len(), 1, "{on_failure:?}");
    }
}

#[test]
fn promotion_holds_on_all_nodes_once_one_replica_has_followed() {
    let mut cluster = with_canaries(FailureAction::Rollback);
    cluster.until("one has followed", 80, |f| running(f, "2") == 3);
    // The restarted agents do not know how long the canaries were healthy.
    (0..4).for_each(|n| cluster.kill_agent(n));
    (0..4).for_each(|n| cluster.boot(n));
    cluster.until("the last one follows", 40, |f| running(f, "2") == 4 && f.is_up("web", 4));
    for _ in 0..2 {
        fail(&mut cluster, Slot::Number(1));
        cluster.until("it runs again", 15, |f| running(f, "2") == 4);
        cluster.run(Duration::from_secs(1));
    }
    cluster.run(Duration::from_secs(30));
    assert_eq!((running(&cluster, "1"), running(&cluster, "2")), (0, 4), "{}", cluster.describe());
}

#[test]
fn tolerated_failures_block_nothing_and_one_more_triggers_failure_action() {
    let outcomes =
        [(FailureAction::Pause, (2, 2)), (FailureAction::Rollback, (4, 0)), (FailureAction::Continue, (0, 4))];
    let numbered = [1, 2].map(Slot::Number);
    let own = [0, 1].map(|n| Slot::Node(id(n)));
    let modes = [(Mode::Replicated(4), numbered), (Mode::Global, own)];
    for ((mode, slots), (on_failure, left)) in modes.iter().flat_map(|mode| outcomes.map(|outcome| (*mode, outcome))) {
        let mut cluster = Cluster::new(4);
        let policy = update(UpdatePolicy { on_failure, max_failure_ppm: 250_000, ..UpdatePolicy::default() });
        let of = |number| Service { mode, ..version(4, number) };
        cluster.deploy_with(0, &[("web", of("1"))], policy);
        cluster.until("four are up", 5, |f| f.is_up("web", 4));
        // No new replica becomes ready before two have failed.
        let mut next = of("2");
        next.spec.health = Some(slow_start_check());
        cluster.hosts.iter_mut().for_each(|host| host.unhealthy = true);
        cluster.deploy_with(0, &[("web", next)], policy);
        for slot in slots {
            cluster.until("its turn has come", 15, |f| find_v2(f, slot).is_some());
            fail(&mut cluster, slot);
        }
        cluster.hosts.iter_mut().for_each(|host| host.unhealthy = false);
        cluster.run(Duration::from_secs(40));
        let found = (running(&cluster, "1"), running(&cluster, "2"));
        assert_eq!(found, left, "{mode:?}, {on_failure:?}: {}", cluster.describe());
        if mode != Mode::Global && on_failure != FailureAction::Continue {
            // With eight replicas, two failures would be tolerated. Scaling up must not change the outcome.
            scale(&mut cluster, 0, 8);
            cluster.run(Duration::from_secs(40));
            let found = (running(&cluster, "1"), running(&cluster, "2"));
            assert_eq!(found, (left.0 + 4, left.1), "{on_failure:?}: {}", cluster.describe());
        }
    }
}

#[test]
fn pause_holds_until_resume() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("web", version(3, "1"))]);
    cluster.until("three are up", 5, |f| f.is_up("web", 3));
    written(&order_rollout(&mut cluster, 1, RolloutOrder::Pause));
    let view = cluster.hosts[1].node.as_ref().expect("it is up").view();
    let wanted = BTreeMap::from([(key("web").service, version(3, "2"))]);
    let planned = ask::plan(view, &[], &key("web").stack, &wanted, &BTreeMap::new()).expect("it can be deployed");
    let reply = cluster.deploy(2, &[("web", version(3, "2"))]);
    assert!(written(&reply).warnings[0].contains("rollout resume"), "{reply:?}");
    assert_eq!(planned.warnings, written(&reply).warnings);
    cluster.run(Duration::from_secs(20));
    assert_eq!((running(&cluster, "1"), running(&cluster, "2"), row(&cluster, 0).state.as_str()), (3, 0, "paused"));
    written(&order_rollout(&mut cluster, 0, RolloutOrder::Resume));
    cluster.until("all are new", 20, |f| running(f, "2") == 3 && f.is_up("web", 3));
    assert!(refused(&order_rollout(&mut cluster, 0, RolloutOrder::Resume)).1.contains("neither paused nor failed"));
}

/// The deploy arrives before the pause is on disk.
#[test]
fn pause_applies_to_simultaneous_deploy() {
    let mut cluster = Cluster::new(2);
    let policy = update(UpdatePolicy { parallelism: 2, ..UpdatePolicy::default() });
    cluster.deploy_with(0, &[("web", version(2, "1"))], policy);
    cluster.until("both are up", 5, |f| f.is_up("web", 2));
    let order = RolloutOrder::Pause;
    let timeout = Duration::from_secs(5);
    let pause = cluster.request(0, Request::Rollout { service: key("web"), order, ack: Ack::Default, timeout });
    written(&cluster.deploy_with(0, &[("web", version(2, "2"))], policy));
    written(&cluster.reply(pause));
    cluster.run(Duration::from_secs(20));
    assert_eq!((running(&cluster, "1"), running(&cluster, "2")), (2, 0), "{}", cluster.describe());
}

/// Sends a deploy without waiting for the reply.
fn send_deploy(cluster: &mut Cluster, wanted: Service, policy: RolloutPolicy) -> RequestId {
    let ServiceKey { stack, service } = key("web");
    let services = [(service.clone(), wanted)].into();
    let policies = [(service, policy)].into();
    let waves = None;
    let ack = Ack::Default;
    let timeout = Duration::from_secs(5);
    cluster.request(0, Request::Deploy { stack, services, policies, waves, options: Default::default(), ack, timeout })
}

/// The pausing node has not received the deploy, or does not have it on disk yet.
#[test]
fn failover_keeps_old_version_after_pause_simultaneous_with_deploy() {
    for by in [0, 1] {
        let mut cluster = Cluster::new(4);
        cluster.deploy(0, &[("web", version(4, "1"))]);
        cluster.until("four are up", 5, |f| f.is_up("web", 4));
        let deploy = send_deploy(&mut cluster, version(4, "2"), RolloutPolicy::default());
        written(&order_rollout(&mut cluster, by, RolloutOrder::Pause));
        written(&cluster.reply(deploy));
        cluster.run(Duration::from_secs(20));
        let new = running(&cluster, "2");
        assert!(new <= 1, "the first may have begun before the pause: {}", cluster.describe());
        if by == 0 {
            let view = cluster.hosts[2].node.as_ref().expect("it is up").view();
            let (_, order) = view.rollout(&key("web")).expect("somebody paused it");
            assert_eq!(order.of, view.services()[&key("web")].revision, "the pause refers to the latest deploy");
        }
        let is_old = |n: &usize| {
            let running = &cluster.hosts[*n].running;
            !running.is_empty() && running.values().all(|spec| spec.environment["VERSION"] == "1")
        };
        let lost = (0..4).find(is_old).expect("most are old");
        cluster.kill(lost);
        cluster.until("what was lost runs again", 30, |f| running(f, "1") + running(f, "2") == 4);
        cluster.run(Duration::from_secs(20));
        assert_eq!(
            (running(&cluster, "1"), running(&cluster, "2")),
            (4 - new, new),
            "paused by {by}: {}",
            cluster.describe()
        );
    }
}

/// The pausing node has not received the deploy. Either write can have the later timestamp.
#[test]
fn concurrent_pause_and_deploy_both_apply() {
    for last in [0, 1] {
        let mut cluster = Cluster::new(4);
        let canary = Some(Canary { count: 1, promotion: Promotion::ByHand });
        let policy = RolloutPolicy { canary, ..RolloutPolicy::default() };
        cluster.deploy_with(0, &[("web", version(4, "1"))], policy);
        cluster.until("four are up", 5, |f| f.is_up("web", 4));
        cluster.hosts[last].clock_ahead = Duration::from_millis(5);
        let deploy = send_deploy(&mut cluster, version(4, "2"), policy);
        written(&order_rollout(&mut cluster, 1, RolloutOrder::Pause));
        written(&cluster.reply(deploy));
        cluster.run(Duration::from_secs(20));
        assert_eq!(row(&cluster, 2).state, "paused", "written last at {last}: {}", cluster.describe());
        written(&order_rollout(&mut cluster, 0, RolloutOrder::Resume));
        cluster.run(Duration::from_secs(60));
        assert_eq!(
            (running(&cluster, "1"), running(&cluster, "2")),
            (3, 1),
            "written last at {last}: {}",
            cluster.describe()
        );
    }
}

/// A repeat of the current deploy has the later timestamp, so the concurrent deploy loses, and so does its rollout.
#[test]
fn canary_gate_survives_concurrent_deploy() {
    let mut cluster = Cluster::new(4);
    let canary = Some(Canary { count: 1, promotion: Promotion::ByHand });
    let policy = RolloutPolicy { canary, ..RolloutPolicy::default() };
    cluster.deploy_with(0, &[("web", version(4, "1"))], policy);
    cluster.until("four are up", 5, |f| f.is_up("web", 4));
    cluster.deploy_with(0, &[("web", version(4, "2"))], policy);
    cluster.until("the canary is up", 20, |f| running(f, "2") == 1 && f.is_up("web", 4));
    cluster.hosts[0].clock_ahead = Duration::from_millis(5);
    let again = send_deploy(&mut cluster, version(4, "2"), policy);
    written(&cluster.deploy_with(1, &[("web", version(4, "3"))], policy));
    written(&cluster.reply(again));
    cluster.run(Duration::from_secs(40));
    assert_eq!(["1", "2", "3"].map(|number| running(&cluster, number)), [3, 1, 0], "{}", cluster.describe());
}

/// The promotion arrives before the deploy is on disk.
#[test]
fn promotion_simultaneous_with_deploy_applies() {
    let mut cluster = Cluster::new(2);
    let canary = Some(Canary { count: 1, promotion: Promotion::ByHand });
    let policy = RolloutPolicy { canary, ..RolloutPolicy::default() };
    cluster.deploy_with(0, &[("web", version(3, "1"))], policy);
    cluster.until("three are up", 5, |f| f.is_up("web", 3));
    let deploy = send_deploy(&mut cluster, version(3, "2"), policy);
    written(&order_rollout(&mut cluster, 0, RolloutOrder::Promote));
    written(&cluster.reply(deploy));
    cluster.until("all follow", 30, |f| running(f, "2") == 3 && f.is_up("web", 3));
}

#[test]
fn undo_reaches_any_kept_revision() {
    let mut cluster = Cluster::new(3);
    for number in ["1", "2", "3"] {
        cluster.deploy(0, &[("web", version(2, number))]);
        cluster.until("it is there", 20, |f| running(f, number) == 2 && f.is_up("web", 2));
    }
    let revisions = row(&cluster, 2).revisions;
    assert_eq!(revisions.iter().map(|r| r.state.as_str()).collect::<Vec<_>>(), ["in-force", "kept", "kept"]);
    let first = dunlin_gossip::model::RevisionId::parse(&revisions[2].revision);
    written(&order_rollout(&mut cluster, 1, RolloutOrder::Undo { to: first }));
    cluster.until("the first is back", 20, |f| running(f, "1") == 2 && f.is_up("web", 2));
    assert_eq!(row(&cluster, 0).revision, revisions[2].revision, "it is the same revision again");
    written(&order_rollout(&mut cluster, 2, RolloutOrder::Undo { to: None }));
    cluster.until("the third is back", 20, |f| running(f, "3") == 2 && f.is_up("web", 2));
    let unknown = dunlin_gossip::model::RevisionId(5);
    assert!(
        refused(&order_rollout(&mut cluster, 2, RolloutOrder::Undo { to: Some(unknown) })).1.contains("is not kept")
    );
}

/// The undo arrives before the scale request is on disk.
#[test]
fn undo_keeps_count_of_simultaneous_scale() {
    let mut cluster = Cluster::new(2);
    for number in ["1", "2"] {
        cluster.deploy(0, &[("web", version(1, number))]);
        cluster.until("it is there", 20, |f| running(f, number) == 1 && f.is_up("web", 1));
    }
    let ack = Ack::Default;
    let timeout = Duration::from_secs(5);
    let scaling = cluster.request(0, Request::Scale { service: key("web"), replicas: 4, ack, timeout });
    written(&order_rollout(&mut cluster, 0, RolloutOrder::Undo { to: None }));
    written(&cluster.reply(scaling));
    cluster.until("four are at the first version", 30, |f| running(f, "1") == 4 && f.is_up("web", 4));
}

/// The undo arrives before the deploy is on disk.
#[test]
fn undo_reverts_only_simultaneous_deploy_and_keeps_its_revision() {
    let mut cluster = Cluster::new(2);
    for number in ["1", "2"] {
        cluster.deploy(0, &[("web", version(1, number))]);
        cluster.until("it is there", 20, |f| running(f, number) == 1 && f.is_up("web", 1));
    }
    let ServiceKey { stack, service } = key("web");
    let services = [(service, version(1, "3"))].into();
    let policies = BTreeMap::new();
    let waves = None;
    let ack = Ack::Default;
    let timeout = Duration::from_secs(5);
    let deploy = cluster
        .request(0, Request::Deploy { stack, services, policies, waves, options: Default::default(), ack, timeout });
    written(&order_rollout(&mut cluster, 0, RolloutOrder::Undo { to: None }));
    written(&cluster.reply(deploy));
    cluster.run(Duration::from_secs(20));
    assert_eq!(["1", "2", "3"].map(|number| running(&cluster, number)), [0, 1, 0], "{}", cluster.describe());
    written(&order_rollout(&mut cluster, 0, RolloutOrder::Undo { to: None }));
    cluster.until("the third is there after all", 30, |f| running(f, "3") == 1 && f.is_up("web", 1));
}

#[test]
fn failure_pauses_rollout_and_resume_can_succeed() {
    let mut cluster = Cluster::new(3);
    let policy = update(UpdatePolicy { on_failure: FailureAction::Pause, ..UpdatePolicy::default() });
    cluster.deploy_with(0, &[("web", version(3, "1"))], policy);
    cluster.until("three are up", 5, |f| f.is_up("web", 3));
    assert_eq!(row(&cluster, 0).monitor_ms, 0, "a first deploy is not monitored");
    let mut next = version(3, "2");
    next.spec.restart.condition = RestartCondition::Any;
    cluster.deploy_with(0, &[("web", next)], policy);
    cluster.until("the first is new", 10, |f| running(f, "2") == 1);
    fail(&mut cluster, Slot::Number(1));
    cluster.run(Duration::from_secs(20));
    let failed = row(&cluster, 2);
    assert_eq!((failed.state.as_str(), failed.failures.len()), ("failed", 1), "{failed:?}");
    assert!(failed.detail.contains("exited with code 3"), "{}", failed.detail);
    assert!(running(&cluster, "1") >= 1, "those whose turn had not come stay: {}", cluster.describe());
    written(&order_rollout(&mut cluster, 1, RolloutOrder::Resume));
    cluster.until("all are new", 30, |f| running(f, "2") == 3 && f.is_up("web", 3));
    cluster.until("it is done", 20, |f| (row(f, 0).state.as_str(), row(f, 0).failures.len()) == ("done", 0));
    assert_eq!(row(&cluster, 0).monitor_ms, 5_000);
}

#[test]
fn resume_does_not_count_stop_of_previously_unhealthy_replica() {
    let mut cluster = Cluster::new(2);
    let policy = update(UpdatePolicy { on_failure: FailureAction::Pause, ..UpdatePolicy::default() });
    cluster.deploy_with(0, &[("web", version(1, "1"))], policy);
    cluster.until("it is up", 5, |f| f.is_up("web", 1));
    let mut next = version(1, "2");
    next.spec.health = Some(HealthCheck { start_period: Duration::ZERO, ..slow_start_check() });
    cluster.hosts.iter_mut().for_each(|host| host.unhealthy = true);
    cluster.deploy_with(0, &[("web", next)], policy);
    cluster.until("it has failed", 30, |f| row(f, 0).state == "failed");
    written(&order_rollout(&mut cluster, 0, RolloutOrder::Resume));
    // The replica does not recover by itself: only its replacement is healthy.
    let starts = |f: &Cluster| f.hosts.iter().map(|host| host.starts.len()).sum::<usize>();
    let before = starts(&cluster);
    cluster.until("it is started again", 30, |f| starts(f) > before);
    assert_eq!(row(&cluster, 0).failures.len(), 0, "{}", cluster.describe());
    cluster.hosts.iter_mut().for_each(|host| host.unhealthy = false);
    cluster.until("it is done", 30, |f| row(f, 0).state == "done" && running(f, "2") == 1 && f.is_up("web", 1));
}

/// Returns a cluster whose three replicas were updated to version 2 a minute ago.
fn after_rollout(on_failure: FailureAction) -> Cluster {
    let mut cluster = Cluster::new(4);
    let policy = update(UpdatePolicy { on_failure, ..UpdatePolicy::default() });
    cluster.deploy_with(0, &[("web", version(3, "1"))], policy);
    cluster.until("three are up", 5, |f| f.is_up("web", 3));
    cluster.deploy_with(0, &[("web", version(3, "2"))], policy);
    cluster.until("all are new", 30, |f| running(f, "2") == 3 && f.is_up("web", 3));
    cluster.run(Duration::from_secs(60));
    cluster.hosts.iter_mut().for_each(|host| host.starts.clear());
    cluster
}

fn owner(cluster: &Cluster) -> usize {
    (0..cluster.hosts.len()).rev().find(|n| !cluster.hosts[*n].running.is_empty()).expect("somebody runs one")
}

#[test]
fn failure_long_after_rollout_causes_no_rollback() {
    let mut cluster = after_rollout(FailureAction::Rollback);
    cluster.run(Duration::from_secs(300));
    // The restarted agent does not know how long the replica has been ready.
    let n = owner(&cluster);
    cluster.kill_agent(n);
    cluster.boot(n);
    cluster.run(Duration::from_secs(20));
    for _ in 0..2 {
        let alloc = *cluster.hosts[n].running.keys().next().expect("it was adopted, or runs again");
        cluster.exit(n, alloc, Exit::Code(1));
        cluster.run(Duration::from_secs(2));
    }
    cluster.run(Duration::from_secs(20));
    assert_eq!(
        (running(&cluster, "1"), running(&cluster, "2"), row(&cluster, 0).state.as_str()),
        (0, 3, "done"),
        "{}",
        cluster.describe()
    );
    // The node that takes over a replica fails to start it.
    let successor = (0..4).find(|n| cluster.hosts[*n].running.is_empty()).expect("one of four has none");
    cluster.hosts[successor].fails_starts = true;
    let lost = (0..4).find(|other| *other != successor && *other != 0).expect("another");
    cluster.kill(lost);
    cluster.run(Duration::from_secs(60));
    assert!(!cluster.hosts[successor].starts.is_empty(), "the successor has tried: {}", cluster.describe());
    assert_eq!((running(&cluster, "1"), running(&cluster, "2")), (0, 3), "{}", cluster.describe());
}

#[test]
fn early_exit_on_new_node_long_after_rollout_causes_no_rollback() {
    // The replica's first node dies, or the replica uses up its restarts there.
    for dies in [true, false] {
        let mut cluster = Cluster::new(4);
        let policy = update(UpdatePolicy { on_failure: FailureAction::Rollback, ..UpdatePolicy::default() });
        let of = |number| {
            let mut service = version(2, number);
            service.spec.restart.max_attempts = Some(1);
            service
        };
        cluster.deploy_with(0, &[("web", of("1"))], policy);
        cluster.until("both are up", 5, |f| f.is_up("web", 2));
        cluster.deploy_with(0, &[("web", of("2"))], policy);
        cluster.until("both are new", 30, |f| running(f, "2") == 2 && f.is_up("web", 2));
        cluster.run(Duration::from_secs(310));
        let (first, _) = find_v2(&cluster, Slot::Number(1)).expect("it runs");
        if dies {
            cluster.kill(first);
        } else {
            fail(&mut cluster, Slot::Number(1));
            cluster.run(Duration::from_secs(1));
            fail(&mut cluster, Slot::Number(1));
        }
        let has_moved = |f: &Cluster| find_v2(f, Slot::Number(1)).is_some_and(|(n, _)| n != first);
        cluster.until("another node runs it", 30, has_moved);
        cluster.run(Duration::from_secs(1));
        fail(&mut cluster, Slot::Number(1));
        cluster.run(Duration::from_secs(30));
        assert_eq!((running(&cluster, "1"), running(&cluster, "2")), (0, 2), "dies: {dies}: {}", cluster.describe());
    }
}

#[test]
fn monitor_period_survives_agent_restart_and_failover() {
    for dies in [true, false] {
        let mut cluster = Cluster::new(3);
        let on_failure = FailureAction::Rollback;
        let monitor = Duration::from_secs(20);
        let policy = update(UpdatePolicy { on_failure, monitor, ..UpdatePolicy::default() });
        cluster.deploy_with(0, &[("web", version(1, "1"))], policy);
        cluster.until("it is up", 5, |f| f.is_up("web", 1));
        cluster.deploy_with(0, &[("web", version(1, "2"))], policy);
        cluster.until("it is new", 10, |f| running(f, "2") == 1 && f.is_up("web", 1));
        let (first, _) = find_v2(&cluster, Slot::Number(1)).expect("it runs");
        if dies {
            cluster.kill(first);
        } else {
            cluster.kill_agent(first);
            cluster.boot(first);
        }
        cluster.until("somebody runs it", 30, |f| running(f, "2") == 1);
        cluster.run(Duration::from_secs(10));
        fail(&mut cluster, Slot::Number(1));
        cluster.until("it has gone back", 30, |f| (running(f, "1"), running(f, "2")) == (1, 0));
    }
}

#[test]
fn tolerated_global_failure_causes_no_rollback_after_agent_restart() {
    let mut cluster = Cluster::new(4);
    let on_failure = FailureAction::Rollback;
    let policy = update(UpdatePolicy { on_failure, max_failure_ppm: 250_000, ..UpdatePolicy::default() });
    let global = |number| Service { mode: Mode::Global, ..version(1, number) };
    cluster.deploy_with(0, &[("web", global("1"))], policy);
    cluster.until("each node has one", 5, |f| f.is_up("web", 4));
    cluster.deploy_with(0, &[("web", global("2"))], policy);
    cluster.until("the first is new", 10, |f| find_v2(f, Slot::Node(id(0))).is_some());
    fail(&mut cluster, Slot::Node(id(0)));
    cluster.until("all are new", 60, |f| running(f, "2") == 4 && f.is_up("web", 4));
    assert_eq!(row(&cluster, 1).failures.len(), 1, "{}", cluster.describe());
    cluster.kill_agent(0);
    cluster.boot(0);
    cluster.run(Duration::from_secs(30));
    assert_eq!((running(&cluster, "1"), running(&cluster, "2")), (0, 4), "{}", cluster.describe());
}

/// One failure in four replicas is tolerated. One in three would not be.
#[test]
fn tolerated_global_failure_causes_no_rollback_after_node_removal() {
    let mut cluster = Cluster::new(4);
    let on_failure = FailureAction::Rollback;
    let policy = update(UpdatePolicy { on_failure, max_failure_ppm: 250_000, ..UpdatePolicy::default() });
    let global = |number| Service { mode: Mode::Global, ..version(1, number) };
    cluster.deploy_with(0, &[("web", global("1"))], policy);
    cluster.until("each node has one", 5, |f| f.is_up("web", 4));
    cluster.deploy_with(0, &[("web", global("2"))], policy);
    cluster.until("the first is new", 10, |f| find_v2(f, Slot::Node(id(0))).is_some());
    fail(&mut cluster, Slot::Node(id(0)));
    cluster.until("all are new", 60, |f| running(f, "2") == 4 && f.is_up("web", 4));
    let timeout = Duration::from_secs(5);
    let removal = cluster.request(0, Request::RemoveNode { node: id(3), ack: Ack::All, timeout });
    written(&cluster.reply(removal));
    cluster.until("it has ended", 10, |f| f.hosts[3].fatal_error.is_some());
    cluster.kill_agent(3);
    // A restarted agent evaluates the failures again. Every node does so when another service of the stack is deployed.
    cluster.kill_agent(0);
    cluster.boot(0);
    cluster.run(Duration::from_secs(30));
    assert_eq!((running(&cluster, "1"), running(&cluster, "2")), (0, 3), "{}", cluster.describe());
}

#[test]
fn failure_on_node_that_joined_after_global_rollout_causes_no_rollback() {
    let mut cluster = Cluster::new(4);
    cluster.kill(3);
    let policy = update(UpdatePolicy { on_failure: FailureAction::Rollback, ..UpdatePolicy::default() });
    let global = |number| Service { mode: Mode::Global, ..version(1, number) };
    cluster.deploy_with(0, &[("web", global("1"))], policy);
    cluster.until("three are up", 20, |f| f.is_up("web", 3));
    cluster.deploy_with(0, &[("web", global("2"))], policy);
    cluster.until("three are new", 60, |f| running(f, "2") == 3 && f.is_up("web", 3));
    // The fourth node is admitted after the rollout.
    let author = Actor { node: id(0), generation: Generation(1) };
    let hlc = Hlc::from_wall(cluster.wall());
    let payload = codec::encode(&entry(3));
    let admission = Record::write(RecordId::roster(id(3)), Stamp::Fact { author }, hlc, Some(&payload));
    cluster.enqueue(0, Duration::ZERO, Input::Gossip(GossipInput::Facts(vec![admission])));
    cluster.boot(3);
    cluster.until("the fourth has one", 30, |f| f.is_up("web", 4));
    fail(&mut cluster, Slot::Node(id(3)));
    cluster.run(Duration::from_secs(30));
    assert_eq!((running(&cluster, "1"), running(&cluster, "2")), (0, 4), "{}", cluster.describe());
}

/// Runs for `time`, and makes each process of version 2 exit one second after its start.
fn run_with_early_exits(cluster: &mut Cluster, code: i32, time: Duration) {
    let end = cluster.now + time;
    let mut begun = BTreeMap::new();
    while cluster.now < end {
        cluster.run(Duration::from_millis(50));
        for n in 0..cluster.hosts.len() {
            let new = cluster.hosts[n].running.iter().filter(|(_, spec)| spec.environment["VERSION"] == "2");
            let new: Vec<(AllocId, u32)> = new.map(|(alloc, spec)| (*alloc, spec.attempt)).collect();
            for run in new {
                let since = *begun.entry(run).or_insert(cluster.now);
                if cluster.now.since(since) >= Duration::from_secs(1) {
                    cluster.exit(n, run.0, Exit::Code(code));
                }
            }
        }
    }
}

#[test]
fn version_that_crashes_early_replaces_few_replicas() {
    // The replica restarts without limit, or is given up and tried on another node.
    let cases = [Mode::Replicated(5), Mode::Global].map(|mode| [(mode, None), (mode, Some(1))]);
    for (mode, max_attempts) in cases.into_iter().flatten() {
        let mut cluster = Cluster::new(5);
        let of = |number| {
            let mut service = Service { mode, ..version(5, number) };
            service.spec.restart.max_attempts = max_attempts;
            [("web", service)]
        };
        cluster.deploy(0, &of("1"));
        cluster.until("five are up", 5, |f| f.is_up("web", 5));
        cluster.deploy(0, &of("2"));
        run_with_early_exits(&mut cluster, 1, Duration::from_secs(180));
        assert!(running(&cluster, "1") >= 2, "{mode:?}, {max_attempts:?}: {}", cluster.describe());
        if mode != Mode::Global && max_attempts.is_none() {
            let why = "shop/web.1 is no longer ready: exited with code 1";
            assert_eq!((row(&cluster, 1).state.as_str(), row(&cluster, 1).detail.as_str()), ("updating", why));
        }
        cluster.deploy(0, &of("3"));
        cluster.until("a better one takes the place of all", 60, |f| running(f, "3") == 5 && f.is_up("web", 5));
    }
}

#[test]
fn replica_without_restart_blocks_update_only_if_it_failed() {
    let cases = [Mode::Replicated(5), Mode::Global].map(|mode| [(mode, 0), (mode, 1)]);
    for (mode, code) in cases.into_iter().flatten() {
        let mut cluster = Cluster::new(5);
        let of = |number| {
            let mut service = Service { mode, ..version(5, number) };
            service.spec.restart.condition = RestartCondition::None;
            [("web", service)]
        };
        cluster.deploy(0, &of("1"));
        cluster.until("five are up", 5, |f| f.is_up("web", 5));
        cluster.deploy(0, &of("2"));
        run_with_early_exits(&mut cluster, code, Duration::from_secs(60));
        if code == 0 {
            assert_eq!(
                (running(&cluster, "1"), row(&cluster, 1).state.as_str()),
                (0, "done"),
                "{mode:?}: {}",
                cluster.describe()
            );
        } else {
            assert!(running(&cluster, "1") >= 2, "{mode:?}: {}", cluster.describe());
            let detail = row(&cluster, 1).detail;
            assert!(detail.contains("exited with code 1; deploy a fix"), "{detail}");
        }
    }
}

#[test]
fn late_crash_of_updated_slot_only_delays_next_slot() {
    let mut cluster = Cluster::new(3);
    let delay = Duration::from_secs(60);
    let monitor = Duration::from_secs(20);
    let policy = update(UpdatePolicy { delay, monitor, ..UpdatePolicy::default() });
    cluster.deploy_with(0, &[("web", version(3, "1"))], policy);
    cluster.until("three are up", 5, |f| f.is_up("web", 3));
    cluster.deploy_with(0, &[("web", version(3, "2"))], policy);
    cluster.until("the first is new", 10, |f| running(f, "2") == 1 && f.is_up("web", 3));
    cluster.run(Duration::from_secs(50));
    fail(&mut cluster, Slot::Number(1));
    cluster.run(Duration::from_secs(15));
    assert_eq!((running(&cluster, "1"), running(&cluster, "2")), (2, 1), "{}", cluster.describe());
    cluster.until("the next one has followed", 10, |f| running(f, "2") == 2 && f.is_up("web", 3));
}

#[test]
fn rollout_continues_when_node_of_updated_slot_dies() {
    // Another node has room for the lost replica, or no node has.
    for (nodes, left) in [(4, 3), (3, 2)] {
        let mut cluster = Cluster::new(nodes);
        let policy = update(UpdatePolicy { delay: Duration::from_secs(20), ..UpdatePolicy::default() });
        let of = |number| {
            let mut service = version(3, number);
            service.spec.ports[0].published = Some(8080);
            service
        };
        cluster.deploy_with(0, &[("web", of("1"))], policy);
        cluster.until("three are up", 5, |f| f.is_up("web", 3));
        cluster.deploy_with(0, &[("web", of("2"))], policy);
        cluster.until("the first is new", 10, |f| running(f, "2") == 1 && f.is_up("web", 3));
        let (lost, _) = find_v2(&cluster, Slot::Number(1)).expect("it runs");
        cluster.kill(lost);
        cluster.until("the others follow", 90, |f| (running(f, "1"), running(f, "2")) == (0, left));
    }
}

#[test]
fn finished_rollout_reports_since_when_all_are_ready() {
    let mut cluster = after_rollout(FailureAction::Rollback);
    let passed = |f: &Cluster| f.wall().0 - row(f, 0).ready_since_ms.expect("it is done");
    assert!((50_000..70_000).contains(&passed(&cluster)), "{}", passed(&cluster));
    fail(&mut cluster, Slot::Number(1));
    cluster.run(Duration::from_secs(10));
    assert!(passed(&cluster) <= 10_000, "{}", passed(&cluster));
}

#[test]
fn pause_after_rollout_does_not_revert_failed_over_replica() {
    let mut cluster = after_rollout(FailureAction::Pause);
    written(&order_rollout(&mut cluster, 0, RolloutOrder::Pause));
    // The restarted agents did not observe the rollout.
    (0..4).for_each(|n| cluster.kill_agent(n));
    (0..4).for_each(|n| cluster.boot(n));
    cluster.run(Duration::from_secs(20));
    let lost = owner(&cluster);
    cluster.kill(lost);
    cluster.run(Duration::from_secs(60));
    assert_eq!((running(&cluster, "1"), running(&cluster, "2")), (0, 3), "{}", cluster.describe());
}

#[test]
fn scale_up_after_rollout_starts_only_new_version() {
    for (restarted, paused) in [(false, false), (true, false), (false, true)] {
        let mut cluster = after_rollout(FailureAction::Pause);
        if paused {
            written(&order_rollout(&mut cluster, 0, RolloutOrder::Pause));
        }
        if restarted {
            (0..4).for_each(|n| cluster.kill_agent(n));
            (0..4).for_each(|n| cluster.boot(n));
            cluster.run(Duration::from_secs(20));
            // One replica is down when the scale request arrives.
            let n = owner(&cluster);
            let alloc = *cluster.hosts[n].running.keys().next().expect("it was adopted");
            cluster.exit(n, alloc, Exit::Code(1));
            cluster.run(Duration::from_millis(200));
        }
        scale(&mut cluster, 2, 9);
        cluster.until("nine are up", 10, |f| f.is_up("web", 9));
        let begun = cluster.hosts.iter().flat_map(|host| &host.starts);
        let old = begun.filter(|spec| spec.environment["VERSION"] == "1").count();
        assert_eq!(old, 0, "restarted: {restarted}, paused: {paused}");
    }
}

#[test]
fn deploy_after_scale_to_zero_starts_only_new_version() {
    // The new version starts on all hosts, or on only one. A failed start on the others pauses the rollout.
    for only_one in [false, true] {
        let mut cluster = after_rollout(FailureAction::Pause);
        scale(&mut cluster, 2, 0);
        cluster.until("nothing runs", 20, is_idle);
        cluster.hosts.iter_mut().skip(1).for_each(|host| host.fails_starts = only_one);
        let policy = update(UpdatePolicy { on_failure: FailureAction::Pause, ..UpdatePolicy::default() });
        cluster.deploy_with(0, &[("web", version(3, "3"))], policy);
        cluster.until("three are new", 60, |f| running(f, "3") == 3 && f.is_up("web", 3));
        let begun = cluster.hosts.iter().flat_map(|host| &host.starts);
        let old = begun.filter(|spec| spec.environment["VERSION"] == "2").count();
        assert_eq!(old, 0, "on one host only: {only_one}");
    }
}

#[test]
fn scale_up_from_zero_starts_only_last_version() {
    for deployed in [false, true] {
        let mut cluster = after_rollout(FailureAction::Pause);
        scale(&mut cluster, 2, 0);
        cluster.until("nothing runs", 20, is_idle);
        // The restarted agents did not observe the rollout.
        (0..4).for_each(|n| cluster.kill_agent(n));
        (0..4).for_each(|n| cluster.boot(n));
        cluster.run(Duration::from_secs(20));
        if deployed {
            let policy = update(UpdatePolicy { on_failure: FailureAction::Pause, ..UpdatePolicy::default() });
            written(&cluster.deploy_with(0, &[("web", version(3, "2"))], policy));
        } else {
            scale(&mut cluster, 2, 3);
        }
        cluster.until("three are up", 60, |f| running(f, "2") == 3 && f.is_up("web", 3));
        let mut begun = cluster.hosts.iter().flat_map(|host| &host.starts);
        assert!(begun.all(|spec| spec.environment["VERSION"] == "2"), "redeployed: {deployed}");
    }
}

/// One failure in three replicas is tolerated. With two replicas, or none, it would not be.
#[test]
fn tolerated_failure_causes_no_rollback_after_scale_down() {
    let cases = [
        (FailureAction::Rollback, 0, false),
        (FailureAction::Rollback, 0, true),
        (FailureAction::Rollback, 2, false),
        (FailureAction::Rollback, 2, true),
        (FailureAction::Pause, 0, false),
        (FailureAction::Continue, 0, false),
    ];
    for (on_failure, fewer, deployed) in cases {
        let mut cluster = Cluster::new(4);
        let policy = update(UpdatePolicy { on_failure, max_failure_ppm: 400_000, ..UpdatePolicy::default() });
        cluster.deploy_with(0, &[("web", version(3, "1"))], policy);
        cluster.until("three are up", 5, |f| f.is_up("web", 3));
        cluster.deploy_with(0, &[("web", version(3, "2"))], policy);
        cluster.until("the first is new", 10, |f| running(f, "2") == 1);
        fail(&mut cluster, Slot::Number(1));
        cluster.until("all are new", 60, |f| running(f, "2") == 3 && f.is_up("web", 3));
        cluster.run(Duration::from_secs(10));
        assert_eq!(row(&cluster, 0).failures.len(), 1, "{on_failure:?}");
        cluster.hosts.iter_mut().for_each(|host| host.starts.clear());
        for replicas in [fewer, 3] {
            if deployed {
                written(&cluster.deploy_with(1, &[("web", version(replicas, "2"))], policy));
            } else {
                scale(&mut cluster, 1, replicas);
            }
            cluster.run(Duration::from_secs(30));
            let running = (running(&cluster, "1"), running(&cluster, "2"));
            assert_eq!(running, (0, replicas as usize), "{on_failure:?}, {fewer}: {}", cluster.describe());
        }
        let mut begun = cluster.hosts.iter().flat_map(|host| &host.starts);
        assert!(begun.all(|spec| spec.environment["VERSION"] == "2"), "{on_failure:?}, {fewer}, deployed: {deployed}");
    }
}

#[test]
fn promoted_canaries_do_not_gate_scale_up_from_zero() {
    let mut cluster = with_canaries(FailureAction::Retry);
    cluster.until("the others follow", 100, |f| running(f, "2") == 4 && f.is_up("web", 4));
    scale(&mut cluster, 0, 0);
    cluster.until("nothing runs", 20, is_idle);
    cluster.hosts.iter_mut().for_each(|host| host.starts.clear());
    scale(&mut cluster, 0, 4);
    cluster.until("all are up", 30, |f| running(f, "2") == 4 && f.is_up("web", 4));
    let mut begun = cluster.hosts.iter().flat_map(|host| &host.starts);
    assert!(begun.all(|spec| spec.environment["VERSION"] == "2"), "{}", cluster.describe());
}

/// The dead host's last record says that it runs version 1.
#[test]
fn version_on_dead_host_does_not_return_after_scale_to_zero() {
    for deployed in [false, true] {
        let mut cluster = Cluster::new(4);
        cluster.deploy(0, &[("web", version(3, "1"))]);
        cluster.until("three are up", 5, |f| f.is_up("web", 3));
        let lost = cluster.placed("web")[2].1;
        let survivor = (lost + 1) % 4;
        cluster.kill(lost);
        cluster.until("three are up again", 30, |f| f.is_up("web", 3));
        if !deployed {
            cluster.deploy(survivor, &[("web", version(3, "2"))]);
            cluster.until("all are new", 60, |f| running(f, "2") == 3 && f.is_up("web", 3));
        }
        scale(&mut cluster, survivor, 0);
        cluster.until("nothing runs", 20, is_idle);
        cluster.hosts.iter_mut().for_each(|host| host.starts.clear());
        if deployed {
            cluster.deploy(survivor, &[("web", version(3, "2"))]);
        } else {
            scale(&mut cluster, survivor, 3);
        }
        cluster.until("three are new", 60, |f| running(f, "2") == 3 && f.is_up("web", 3));
        let mut begun = cluster.hosts.iter().flat_map(|host| &host.starts);
        assert!(begun.all(|spec| spec.environment["VERSION"] == "2"), "redeployed: {deployed}");
    }
}

#[test]
fn paused_rollout_keeps_old_version_of_drained_replica() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("web", version(1, "1"))]);
    cluster.until("it is up", 5, |f| f.is_up("web", 1));
    written(&order_rollout(&mut cluster, 0, RolloutOrder::Pause));
    written(&cluster.deploy(0, &[("web", version(1, "2"))]));
    cluster.run(Duration::from_secs(2));
    let from = owner(&cluster);
    order(&mut cluster, from, OrderEdit::Drain { deadline: Some(Duration::from_secs(5)) });
    cluster.run(Duration::from_secs(30));
    assert_eq!((running(&cluster, "1"), running(&cluster, "2")), (1, 0), "{}", cluster.describe());
    assert_ne!(owner(&cluster), from);
}

#[test]
fn drain_respects_update_parallelism() {
    let mut checked = service(4);
    checked.spec.health = Some(slow_start_check());
    for (parallelism, moving) in [(1, 1), (3, 3), (0, 4)] {
        let mut cluster = Cluster::new(2);
        order(&mut cluster, 1, OrderEdit::Cordon);
        let policy = update(UpdatePolicy { parallelism, ..UpdatePolicy::default() });
        cluster.deploy_with(0, &[("web", checked.clone())], policy);
        cluster.until("all are on one host", 10, |f| f.is_up("web", 4));
        cluster.hosts[1].unhealthy = true;
        order(&mut cluster, 1, OrderEdit::Uncordon);
        order(&mut cluster, 0, OrderEdit::Drain { deadline: None });
        cluster.run(Duration::from_secs(5));
        let on = |f: &Cluster, n: usize| f.hosts[n].running.len();
        assert_eq!((on(&cluster, 0), on(&cluster, 1)), (4, moving), "{}", cluster.describe());
        cluster.hosts[1].unhealthy = false;
        cluster.until("the drained host is empty", 30, |f| on(f, 0) == 0 && f.is_up("web", 4));
    }
}

#[test]
fn drain_respects_update_delay() {
    let policy = update(UpdatePolicy { delay: Duration::from_secs(20), ..UpdatePolicy::default() });
    let on = |f: &Cluster, n: usize| f.hosts[n].running.len();
    // Starts to drain a host with three replicas. The first replica moves at once.
    let start_drain = |deadline| {
        let mut cluster = Cluster::new(3);
        (1..3).for_each(|n| order(&mut cluster, n, OrderEdit::Cordon));
        cluster.deploy_with(0, &[("web", service(3))], policy);
        cluster.until("all are on one host", 10, |f| f.is_up("web", 3));
        (1..3).for_each(|n| order(&mut cluster, n, OrderEdit::Uncordon));
        let at = cluster.now;
        order(&mut cluster, 0, OrderEdit::Drain { deadline });
        cluster.until("the first has gone", 5, |f| on(f, 0) == 2 && f.is_up("web", 3));
        (cluster, at)
    };
    let (mut cluster, _) = start_drain(None);
    // The restarted agents did not observe the first move.
    (1..3).for_each(|n| cluster.kill_agent(n));
    (1..3).for_each(|n| cluster.boot(n));
    for left in [1, 0] {
        cluster.run(Duration::from_secs(15));
        assert_eq!(on(&cluster, 0), left + 1, "the next one waits: {}", cluster.describe());
        assert!(cluster.ps(1).iter().any(|row| row.detail.contains("update delay")), "{}", cluster.describe());
        cluster.until("the next one has gone", 12, |f| on(f, 0) == left && f.is_up("web", 3));
    }
    // One replica moves after 20 s, and the last would after 40 s. The deadline stops it earlier.
    let (mut cluster, at) = start_drain(Some(Duration::from_secs(30)));
    let passed = cluster.now.since(at);
    cluster.run(Duration::from_secs(26) - passed);
    assert_eq!(on(&cluster, 0), 1, "{}", cluster.describe());
    cluster
        .until("the deadline ends the rest, which is taken over at once", 12, |f| on(f, 0) == 0 && f.is_up("web", 3));
    assert!(cluster.now.since(at) < Duration::from_secs(38), "{}", cluster.describe());
}

#[test]
fn drain_continues_when_slot_is_due_for_rollback() {
    let mut cluster = Cluster::new(3);
    let update = UpdatePolicy { on_failure: FailureAction::Rollback, ..UpdatePolicy::default() };
    let rollback = UpdatePolicy { delay: Duration::from_secs(20), ..UpdatePolicy::default() };
    let policy = RolloutPolicy { update, rollback, ..RolloutPolicy::default() };
    cluster.deploy_with(0, &[("web", version(3, "1"))], policy);
    cluster.until("three are up", 5, |f| f.is_up("web", 3));
    cluster.deploy_with(0, &[("web", version(3, "2"))], policy);
    cluster.until("all are new", 30, |f| running(f, "2") == 3 && f.is_up("web", 3));
    let on = |cluster: &Cluster, at: usize| cluster.placed("web")[at].1;
    let last = on(&cluster, 2);
    let alloc = *cluster.hosts[last].running.keys().next().expect("it runs");
    cluster.exit(last, alloc, Exit::Code(3));
    cluster.until("the first has gone back", 15, |f| running(f, "1") == 1);
    // Slot 2 must wait for its turn to roll back, and only its own node would check it again then.
    let second = on(&cluster, 1);
    order(&mut cluster, second, OrderEdit::Drain { deadline: None });
    cluster.until("the drained host is empty", 60, |f| f.hosts[second].running.is_empty());
}

#[test]
fn deploys_that_overtake_a_removal_do_not_return_to_the_removed_revision() {
    let mut cluster = Cluster::new(1);
    let policy = update(UpdatePolicy { on_failure: FailureAction::Rollback, ..UpdatePolicy::default() });
    cluster.deploy_with(0, &[("web", version(1, "1"))], policy);
    cluster.until("it is up", 5, |f| f.is_up("web", 1));

    cluster.hosts[0].disk_latency = Duration::from_secs(1);
    let stack = key("web").stack;
    let ack = Ack::Default;
    let timeout = Duration::from_secs(5);
    cluster.request(0, Request::Remove { stack: stack.clone(), ack, timeout });
    for next in ["2", "3"] {
        let name = key("web").service;
        let services = [(name.clone(), version(1, next))].into();
        let policies = [(name, policy)].into();
        let options = Default::default();
        cluster.request(
            0,
            Request::Deploy { stack: stack.clone(), services, policies, waves: None, options, ack, timeout },
        );
    }
    cluster.until("the last version runs", 30, |f| running(f, "3") == 1);
    assert_eq!(row(&cluster, 0).from, None);
}
