//! A stopping replica keeps running for its service's DNS TTL, because clients can have its address cached.

use dunlin_gossip::model::{Constraint, ConstraintOp, DnsPolicy, Mode, Prefer, Service};
use dunlin_gossip::time::Duration;

use crate::contract::{Ack, OrderEdit, RejectionKind, Request};
use crate::tests::stories::cluster::{self, Cluster, key, service};
use crate::tests::stories::{order, refused, written};

/// Returns a service with a DNS TTL of `ttl` seconds.
fn with_ttl(replicas: u32, ttl: u32) -> Service {
    let mut service = service(replicas);
    service.spec.naming = DnsPolicy { ttl };
    service
}

/// Returns the most instances of `web` that any node has in DNS, or `None` if no node has the service.
fn in_dns(cluster: &Cluster) -> Option<usize> {
    cluster.hosts.iter().filter_map(|host| host.names.get(&key("web"))).map(Vec::len).max()
}

#[test]
fn stopping_replica_lingers_for_service_ttl() {
    for ttl in [0, 5, DnsPolicy::MAX_TTL] {
        let mut cluster = Cluster::new(3);
        cluster.deploy(0, &[("web", with_ttl(3, ttl))]);
        cluster.until("three are up", 5, |f| f.is_up("web", 3));
        assert_eq!(cluster.ttls("web.shop"), [ttl; 3]);
        cluster.deploy(0, &[("web", with_ttl(2, ttl))]);
        cluster.until("the third has left DNS", 1, |f| in_dns(f) == Some(2));
        if ttl > 0 {
            cluster.run(Duration::from_secs(ttl.into()) - Duration::from_millis(100));
            assert_eq!(cluster.placed("web").len(), 3, "{}", cluster.describe());
        }
        cluster.run(Duration::from_millis(900));
        assert_eq!(cluster.placed("web").len(), 2, "{}", cluster.describe());
    }
}

#[test]
fn ttl_change_waits_for_longer_ttl() {
    let starts = |f: &Cluster| f.hosts.iter().map(|host| host.starts.len()).sum::<usize>();
    for (old, new) in [(5, 1), (1, 5)] {
        let mut cluster = Cluster::new(3);
        cluster.deploy(0, &[("web", with_ttl(3, old))]);
        cluster.until("three are up", 5, |f| f.is_up("web", 3));
        cluster.deploy(0, &[("web", with_ttl(3, new))]);
        cluster.until("the first has left DNS", 2, |f| in_dns(f) == Some(2));
        assert_eq!(cluster.ttls("web.shop"), [new; 3], "all answer alike, whatever revision runs");
        cluster.run(Duration::from_millis(4_900));
        assert_eq!((cluster.placed("web").len(), starts(&cluster)), (3, 3), "{}", cluster.describe());
        cluster.until("its successor begins", 1, |f| starts(f) == 4);
    }
}

#[test]
fn removed_node_waits_for_lingering_replica_before_exit() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("web", with_ttl(3, DnsPolicy::MAX_TTL))]);
    cluster.until("three are up", 5, |f| f.is_up("web", 3));
    cluster.hosts[2].ignores_stops = true;
    let node = cluster::id(2);
    let timeout = Duration::from_secs(5);
    let request = cluster.request(0, Request::RemoveNode { node, ack: Ack::All, timeout });
    written(&cluster.reply(request));
    // The replica received its stop a few seconds ago, and is slow to exit.
    cluster.run(Duration::from_secs(65));
    assert_eq!((cluster.hosts[2].running.len(), cluster.hosts[2].fatal_error.as_deref()), (1, None));
    cluster.hosts[2].ignores_stops = false;
    cluster.until("its agent exits", 60, |f| f.hosts[2].fatal_error.is_some());
    assert!(cluster.hosts[2].running.is_empty());
}

#[test]
fn stack_removal_waits_for_ttl() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("web", with_ttl(3, 5))]);
    cluster.until("three are up", 5, |f| f.is_up("web", 3));
    let timeout = Duration::from_secs(5);
    let request = cluster.request(0, Request::Remove { stack: cluster::stack(), ack: Ack::Default, timeout });
    written(&cluster.reply(request));
    cluster.until("the service has left DNS", 1, |f| in_dns(f).is_none());
    cluster.run(Duration::from_millis(4_900));
    assert_eq!(cluster.placed("web").len(), 3, "{}", cluster.describe());
    cluster.until("none runs", 1, |f| f.placed("web").is_empty());
}

#[test]
fn agent_restart_restarts_ttl_wait() {
    let mut cluster = Cluster::new(2);
    cluster.deploy(0, &[("web", with_ttl(1, 5))]);
    cluster.until("it is up", 5, |f| f.is_up("web", 1));
    let on = cluster.placed("web")[0].1;
    cluster.deploy(0, &[("web", with_ttl(0, 5))]);
    cluster.until("it has left DNS", 1, |f| in_dns(f) == Some(0));
    cluster.run(Duration::from_secs(3));
    cluster.kill_agent(on);
    cluster.boot(on);
    cluster.run(Duration::from_millis(4_900));
    assert_eq!(cluster.placed("web").len(), 1, "{}", cluster.describe());
    cluster.until("it is gone", 1, |f| f.placed("web").is_empty());
}

#[test]
fn drain_deadline_overrides_long_ttl() {
    let mut cluster = Cluster::new(2);
    let mut bound = with_ttl(1, DnsPolicy::MAX_TTL);
    let attribute = "node.labels.zone".to_string();
    let value = "z1".to_string();
    bound.spec.constraints.push(Constraint { attribute, op: ConstraintOp::Equal, value });
    order(&mut cluster, 0, OrderEdit::Cordon);
    cluster.deploy(0, &[("web", with_ttl(1, DnsPolicy::MAX_TTL)), ("bound", bound)]);
    cluster.until("both are on one host", 10, |f| f.is_up("web", 1) && f.is_up("bound", 1));
    order(&mut cluster, 0, OrderEdit::Uncordon);
    order(&mut cluster, 1, OrderEdit::Drain { deadline: Some(Duration::from_secs(20)) });
    cluster.until("one is ready elsewhere", 10, |f| f.placed("web").len() == 2 && in_dns(f) == Some(1));
    cluster.run(Duration::from_secs(9));
    assert_eq!(cluster.hosts[1].running.len(), 2, "it waits, and the other stays: {}", cluster.describe());
    cluster.until("both have ended", 15, |f| f.hosts[1].running.is_empty());
}

#[test]
fn lingering_leased_replica_stops_before_lease_expires() {
    let mut cluster = Cluster::new(4);
    let voters = |f: &Cluster, n: usize| f.hosts[n].node.as_ref().map_or(0, |node| node.voters().voters.len());
    cluster.until("three of them vote", 120, |f| (0..4).all(|n| voters(f, n) == 3));
    let mut leased = with_ttl(1, DnsPolicy::MAX_TTL);
    leased.spec.prefer = Prefer::Majority;
    cluster.deploy(0, &[("web", leased.clone())]);
    cluster.until("it is up", 60, |f| f.is_up("web", 1));
    let on = cluster.placed("web")[0].1;
    leased.mode = Mode::Replicated(0);
    cluster.deploy(0, &[("web", leased)]);
    cluster.until("it has left DNS", 1, |f| in_dns(f) == Some(0));
    cluster.run(Duration::from_secs(20));
    assert_eq!(cluster.placed("web").len(), 1, "its lease is renewed meanwhile: {}", cluster.describe());
    cluster.cut.extend((0..4).map(|n| (on, n)));
    cluster.until("it is stopped in time", 10, |f| f.placed("web").is_empty());
}

#[test]
fn ttl_above_maximum_is_refused() {
    let (kind, text) = refused(&Cluster::new(1).deploy(0, &[("web", with_ttl(1, 59))]));
    assert!(kind == RejectionKind::BadRequest && text.contains("shop/web: a TTL of 59 s"), "{text}");
}
