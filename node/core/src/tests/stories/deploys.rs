//! The life of a deploy: it is stored, claimed, started, published in DNS, scaled, updated and removed.

use dunlin_gossip::wire::{Class, Record, RecordId};

use super::*;
use crate::query;

#[test]
fn deploy_is_stored_claimed_started_and_published() {
    let mut cluster = Cluster::new(3);
    let reply = cluster.deploy(0, &[("web", service(3))]);
    let written = written(&reply);
    assert_eq!((written.wanted, written.warnings.len()), (2, 0));
    assert!(written.durable_on.len() >= 2 && written.durable_on[0] == cluster.hosts[0].id, "{written:?}");
    cluster.until("three replicas are up", 2, |f| f.is_up("web", 3));
    let spread: std::collections::BTreeSet<usize> = cluster.placed("web").into_iter().map(|(_, n)| n).collect();
    assert_eq!(spread.len(), 3, "one on each node");
    let spec = cluster.hosts.iter().flat_map(|h| h.running.values()).next().expect("something runs").clone();
    assert_eq!(spec.environment["DUNLIN_SERVICE"], "web");
    assert_eq!(spec.environment["PORT"], spec.ports[0].outer.to_string());
    assert_eq!(spec.environment["PORT_http"], spec.environment["PORT"]);
}

#[test]
fn nothing_starts_before_its_claim_is_on_disk() {
    let mut cluster = Cluster::new(1);
    cluster.hosts[0].disk_hangs = true;
    let services = [("web".to_string(), service(1))];
    let services =
        services.into_iter().map(|(n, s)| (dunlin_gossip::model::ServiceName::new(&n).expect("a name"), s)).collect();
    let timeout = Duration::from_secs(1);
    let policies = BTreeMap::new();
    let waves = None;
    let ack = Ack::Default;
    let id = cluster.request(
        0,
        Request::Deploy { stack: stack(), services, policies, waves, options: Default::default(), ack, timeout },
    );
    assert_eq!(refused(&cluster.reply(id)).0, RejectionKind::TimedOut);
    cluster.run(Duration::from_secs(5));
    assert!(cluster.hosts[0].starts.is_empty());
}

#[test]
fn scale_down_stops_highest_slots_and_removal_stops_all() {
    let mut cluster = Cluster::new(2);
    cluster.deploy(0, &[("web", service(5))]);
    cluster.until("five are up", 2, |f| f.is_up("web", 5));
    let timeout = Duration::from_secs(5);
    let id = cluster.request(1, Request::Scale { service: key("web"), replicas: 2, ack: Ack::All, timeout });
    assert_eq!(written(&cluster.reply(id)).durable_on.len(), 2);
    cluster.until("two are up", 3, |f| f.is_up("web", 2));
    assert_eq!(cluster.placed("web").iter().map(|(slot, _)| slot.as_str()).collect::<Vec<_>>(), ["1", "2"]);
    let id = cluster.request(0, Request::Remove { stack: stack(), ack: Ack::Default, timeout });
    written(&cluster.reply(id));
    cluster.until("nothing runs", 3, |f| f.placed("web").is_empty() && f.ps(0).is_empty() && f.ps(1).is_empty());
    assert!(cluster.hosts.iter().all(|h| !h.names.contains_key(&key("web"))));
}

/// Each request arrives before the previous one is on disk.
#[test]
fn simultaneous_requests_to_one_agent_all_apply() {
    let mut cluster = Cluster::new(2);
    cluster.deploy(0, &[("web", service(1))]);
    cluster.until("it is up", 2, |f| f.is_up("web", 1));
    let named = |name: &str| dunlin_gossip::model::ServiceName::new(name).expect("a name");
    let mut new = service(1);
    new.spec.environment.insert("VERSION".to_string(), "2".to_string());
    let services = [(named("web"), new), (named("db"), service(1))].into();
    let policies = BTreeMap::new();
    let waves = None;
    let ack = Ack::Default;
    let timeout = Duration::from_secs(5);
    let add = |name: &str| Request::Add { service: key(name), specification: Box::new(service(1)), ack, timeout };
    let requests = [
        Request::Deploy { stack: stack(), services, policies, waves, options: Default::default(), ack, timeout },
        Request::Scale { service: key("web"), replicas: 2, ack, timeout },
        add("left"),
        add("right"),
    ];
    let requests = requests.map(|request| cluster.request(0, request));
    let again = cluster.request(0, add("left"));
    for request in requests {
        written(&cluster.reply(request));
    }
    assert!(refused(&cluster.reply(again)).1.contains("there is a service shop/left already"));
    let is_new = |f: &Cluster| {
        let mut all = f.hosts.iter().flat_map(|h| h.running.values()).filter(|s| s.replica.service == key("web"));
        all.all(|s| s.environment.contains_key("VERSION"))
    };
    let are_up = |f: &Cluster| f.is_up("web", 2) && ["db", "left", "right"].iter().all(|name| f.is_up(name, 1));
    cluster.until("all of it is there", 30, |f| is_new(f) && are_up(f));
}

#[test]
fn removed_large_service_leaves_dns_at_once() {
    let mut cluster = Cluster::new(1);
    let mut many = service(40);
    many.spec.reservation = Resources { cpu_milli: 10, memory_bytes: 1 << 20 };
    cluster.deploy(0, &[("web", many)]);
    cluster.until("forty are up", 3, |f| f.is_up("web", 40));
    let timeout = Duration::from_secs(5);
    cluster.request(0, Request::Scale { service: key("web"), replicas: 41, ack: Ack::Default, timeout });
    cluster.run(Duration::from_millis(2));
    cluster.request(0, Request::Remove { stack: stack(), ack: Ack::Default, timeout });
    let wants_none = |f: &Cluster| f.hosts[0].node.as_ref().is_some_and(|node| node.view().services().is_empty());
    cluster.until("it is not wanted", 1, wants_none);
    assert!(!cluster.hosts[0].names.contains_key(&key("web")), "the removal must not wait for the next DNS update");
}

#[test]
fn redeploy_restarts_no_unchanged_service_and_stops_dropped_one() {
    let mut cluster = Cluster::new(2);
    cluster.deploy(0, &[("web", service(2)), ("db", service(1))]);
    cluster.until("all are up", 2, |f| f.is_up("web", 2) && f.is_up("db", 1));
    cluster.deploy(1, &[("web", service(2))]);
    cluster.until("db is gone", 3, |f| f.placed("db").is_empty());
    cluster.run(Duration::from_secs(5));
    assert!(cluster.is_up("web", 2));
    assert_eq!(cluster.hosts.iter().map(|h| h.starts.len()).sum::<usize>(), 3);
}

#[test]
fn update_replaces_slots_in_order_and_stops_first() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("web", service(3))]);
    cluster.until("three are up", 2, |f| f.is_up("web", 3));
    let placed = cluster.placed("web");
    let old: usize = cluster.hosts.iter().map(|h| h.starts.len()).sum();
    let mut new = service(3);
    new.spec.environment.insert("VERSION".to_string(), "2".to_string());
    cluster.deploy(0, &[("web", new)]);
    let updated = |f: &Cluster| {
        let new = f.hosts.iter().flat_map(|h| h.running.values()).filter(|s| s.environment.contains_key("VERSION"));
        let mut slots: Vec<String> = new.map(|s| s.replica.slot.to_string()).collect();
        slots.sort();
        slots
    };
    for done in [vec!["1"], vec!["1", "2"], vec!["1", "2", "3"]] {
        cluster.until("the next slot is new", 5, |f| {
            let slots = updated(f);
            assert!(slots.len() <= done.len(), "slots in order: {slots:?}");
            slots == done
        });
        assert!(cluster.placed("web").len() >= 2, "one at a time");
    }
    cluster.until("three are up", 3, |f| f.is_up("web", 3));
    assert_eq!(cluster.placed("web"), placed, "each stays where it was");
    assert_eq!(cluster.hosts.iter().map(|h| h.starts.len()).sum::<usize>(), old + 3);
}

#[test]
fn rollout_continues_once_lower_slot_owner_is_reachable_indirectly() {
    let mut cluster = Cluster::new(3);
    let mut large = service(3);
    large.spec.reservation.cpu_milli = 600;
    cluster.deploy(0, &[("web", large.clone())]);
    cluster.until("one is up on each node", 3, |f| f.is_up("web", 3));
    let [first, second, third] = [0, 1, 2].map(|slot| cluster.placed("web")[slot].1);
    cluster.cut.extend([(first, second), (second, third)]);
    cluster.run(Duration::from_secs(40));
    large.spec.environment.insert("VERSION".to_string(), "2".to_string());
    cluster.deploy(first, &[("web", large)]);
    let new_on = |f: &Cluster, n: usize| f.hosts[n].running.values().any(|s| s.environment.contains_key("VERSION"));
    cluster.until("the first slot is new", 5, |f| new_on(f, first));
    assert!(
        !new_on(&cluster, second) && !new_on(&cluster, third),
        "the second slot's turn is not known: {}",
        cluster.describe()
    );
    cluster.cut.remove(&(second, third));
    cluster
        .until("all three are new", 60, |f| [first, second, third].iter().all(|n| new_on(f, *n)) && f.is_up("web", 3));
}

/// A node that was down can receive a deploy in parts.
#[test]
fn dropped_service_stops_when_last_part_of_deploy_arrives_late() {
    let mut cluster = Cluster::new(2);
    let mut large = service(2);
    large.spec.reservation.cpu_milli = 600;
    cluster.deploy(0, &[("web", service(1)), ("db", large)]);
    cluster.until("db is up on each node", 3, |f| f.is_up("web", 1) && f.is_up("db", 2));
    cluster.kill_agent(1);
    cluster.deploy(0, &[("web", service(1))]);
    let has_come = |bytes: &[u8]| {
        let record = Record::read(bytes).expect("own bytes");
        record.id().class == Class::ManyWriters && *record.id() != RecordId::service(&key("web"))
    };
    let deployed = cluster.hosts[0].disk.clone().into_iter();
    cluster.hosts[1].disk.extend(deployed.filter(|(_, bytes)| has_come(bytes)));
    cluster.boot(1);
    // The node has adopted its workloads, but has not heard from its peer yet.
    cluster.run(Duration::from_millis(1));
    assert!(cluster.hosts[1].node.as_ref().is_some_and(|node| !node.view().is_whole(&stack())));
    cluster.until("db has ended", 20, |f| f.placed("db").is_empty());
}

#[test]
fn global_service_runs_once_on_each_node() {
    let mut cluster = Cluster::new(3);
    let mut agent = service(0);
    agent.mode = Mode::Global;
    cluster.deploy(2, &[("agent", agent)]);
    cluster.until("one on each node", 3, |f| f.is_up("agent", 3));
    let nodes: Vec<usize> = cluster.placed("agent").into_iter().map(|(_, n)| n).collect();
    assert_eq!(nodes.iter().collect::<std::collections::BTreeSet<_>>().len(), 3);
    cluster.cut.extend([(0, 2), (1, 2)]);
    let suspects = |f: &Cluster| {
        let rows = query::nodes(f.hosts[0].node.as_ref().expect("it runs"));
        rows.iter().any(|row| row.state.as_deref() == Some("suspect"))
    };
    cluster.until("one node is suspect", 20, suspects);
    let rows = query::services(cluster.hosts[0].node.as_ref().expect("it runs"));
    assert_eq!((rows[0].ready, rows[0].replicas_wanted), (3, 3), "a suspect node's replica still counts");
}

#[test]
fn at_least_reads_own_write_on_another_node() {
    let mut cluster = Cluster::new(2);
    let hlc = dunlin_gossip::hlc::Hlc(written(&cluster.deploy(0, &[("web", service(1))])).hlc);
    let timeout = Duration::from_secs(5);
    let id = cluster.request(1, Request::AtLeast { hlc, timeout });
    assert_eq!(cluster.reply(id), Reply::Held);
    let future = dunlin_gossip::hlc::Hlc(hlc.0 + (1 << 30));
    let id = cluster.request(1, Request::AtLeast { hlc: future, timeout: Duration::from_secs(1) });
    assert_eq!(refused(&cluster.reply(id)).0, RejectionKind::TimedOut);
}
