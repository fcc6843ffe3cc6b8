//! Node orders (taint, label, cordon, drain) and their effect on running replicas.

use std::time::Duration;

use dunlin_gossip::model::{Constraint, ConstraintOp, Taint, Toleration};

use super::cluster::{Cluster, id, service};
use super::workloads::checked;
use super::{order, written};
use crate::contract::{Ack, OrderEdit, Request};

fn on(cluster: &Cluster, service: &str) -> Vec<usize> {
    cluster.placed(service).into_iter().map(|(_, host)| host).collect()
}

#[test]
fn no_execute_taint_evicts_replicas_without_toleration() {
    let taint = |text| OrderEdit::Taint { set: Vec::from([Taint::parse(text).expect("a taint")]), remove: Vec::new() };
    let mut cluster = Cluster::new(2);
    order(&mut cluster, 1, OrderEdit::Cordon);
    let mut tolerant = service(1);
    tolerant.spec.placing.tolerations.extend(Toleration::parse("hot"));
    cluster.deploy(0, &[("web", service(1)), ("probe", tolerant)]);
    cluster.until("both are on one host", 10, |f| f.is_up("web", 1) && f.is_up("probe", 1));
    order(&mut cluster, 1, OrderEdit::Uncordon);
    order(&mut cluster, 0, taint("hot:no-schedule"));
    cluster.run(Duration::from_secs(20));
    assert_eq!((on(&cluster, "web"), on(&cluster, "probe")), (vec![0], vec![0]), "{}", cluster.describe());
    order(&mut cluster, 0, taint("hot:no-execute"));
    cluster.until("one of them has gone", 15, |f| on(f, "web") == [1] && f.is_up("web", 1));
    cluster.run(Duration::from_secs(20));
    assert_eq!(on(&cluster, "probe"), [0], "{}", cluster.describe());
    assert_eq!(cluster.hosts.iter().flat_map(|host| &host.starts).count(), 3, "nothing else was started");
}

#[test]
fn constrained_replica_follows_its_label() {
    let zone = |value: &str| {
        let set = [("zone".to_string(), value.to_string())].into();
        OrderEdit::Label { set, remove: Vec::new() }
    };
    let mut cluster = Cluster::new(3);
    let mut bound = service(1);
    let attribute = "node.labels.zone".to_string();
    let value = "z1".to_string();
    bound.spec.constraints.push(Constraint { attribute, op: ConstraintOp::Equal, value });
    cluster.deploy(0, &[("db", bound)]);
    cluster.until("it is where its label is", 10, |f| on(f, "db") == [1] && f.is_up("db", 1));
    // An operator's label overrides the label that the agent was started with.
    order(&mut cluster, 1, zone("elsewhere"));
    cluster.until("nobody has the label", 10, |f| on(f, "db").is_empty());
    order(&mut cluster, 2, zone("z1"));
    cluster.until("another node has it", 15, |f| on(f, "db") == [2] && f.is_up("db", 1));
}

/// The second order arrives before the first is on disk.
#[test]
fn simultaneous_orders_to_one_agent_all_apply() {
    let mut cluster = Cluster::new(2);
    let set = [("disk".to_string(), "ssd".to_string())].into();
    let edits = [OrderEdit::Label { set, remove: Vec::new() }, OrderEdit::Cordon];
    let ack = Ack::Default;
    let timeout = Duration::from_secs(5);
    let requests = edits.map(|edit| cluster.request(0, Request::Order { node: id(1), edit, ack, timeout }));
    for request in requests {
        written(&cluster.reply(request));
    }
    let ordered = cluster.hosts[0].node.as_ref().expect("it runs").view().orders_of(id(1));
    assert!(ordered.cordoned && ordered.labels.contains_key("disk"), "{ordered:?}");
}

/// The wall clock can jump, so a drain deadline has no fixed timer. An idle node skips most of its work when only
/// health checks are due, but must still check the deadline.
#[test]
fn clock_jump_past_drain_deadline_takes_effect_at_next_health_check() {
    let mut cluster = Cluster::new(1);
    cluster.deploy(0, &[("web", checked(service(1)))]);
    cluster.until("it is healthy", 3, |f| f.is_up("web", 1));
    order(&mut cluster, 0, OrderEdit::Drain { deadline: Some(Duration::from_secs(3_600)) });
    cluster.run(Duration::from_secs(20));
    assert_eq!(on(&cluster, "web"), [0], "it can be nowhere else: {}", cluster.describe());
    cluster.hosts[0].clock_ahead = Duration::from_secs(3_600);
    cluster.until("the deadline has passed", 5, |f| on(f, "web").is_empty());
}
