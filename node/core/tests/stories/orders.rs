//! What operators order of nodes that have work.

use std::time::Duration;

use dunlin_core::contract::{Ack, OrderEdit, Request};
use dunlin_gossip::model::{Constraint, ConstraintOp, HealthCheck, Probe, Taint, Toleration};

use super::flock::{Flock, id, service};
use super::{order, written};

fn on(flock: &Flock, service: &str) -> Vec<usize> {
    flock.placed(service).into_iter().map(|(_, host)| host).collect()
}

#[test]
fn a_taint_ends_what_does_not_tolerate_it() {
    let taint = |text| OrderEdit::Taint { set: Vec::from([Taint::read(text).expect("a taint")]), remove: Vec::new() };
    let mut flock = Flock::new(2);
    order(&mut flock, 1, OrderEdit::Cordon);
    let mut tolerant = service(1);
    tolerant.spec.placing.tolerations.extend(Toleration::read("hot"));
    flock.deploy(0, &[("web", service(1)), ("probe", tolerant)]);
    flock.until("both are on one host", 10, |f| f.is_up("web", 1) && f.is_up("probe", 1));
    order(&mut flock, 1, OrderEdit::Uncordon);
    order(&mut flock, 0, taint("hot:no-schedule"));
    flock.run(Duration::from_secs(20));
    assert_eq!((on(&flock, "web"), on(&flock, "probe")), (vec![0], vec![0]), "{}", flock.describe());
    order(&mut flock, 0, taint("hot:no-execute"));
    flock.until("one of them has gone", 15, |f| on(f, "web") == [1] && f.is_up("web", 1));
    flock.run(Duration::from_secs(20));
    assert_eq!(on(&flock, "probe"), [0], "{}", flock.describe());
    assert_eq!(flock.hosts.iter().flat_map(|host| &host.starts).count(), 3, "nothing else was started");
}

#[test]
fn what_is_bound_to_a_label_follows_it() {
    let zone = |value: &str| {
        let set = [("zone".to_string(), value.to_string())].into();
        OrderEdit::Label { set, remove: Vec::new() }
    };
    let mut flock = Flock::new(3);
    let mut bound = service(1);
    let (attribute, value) = ("node.labels.zone".to_string(), "z1".to_string());
    bound.spec.constraints.push(Constraint { attribute, op: ConstraintOp::Equal, value });
    flock.deploy(0, &[("db", bound)]);
    flock.until("it is where its label is", 10, |f| on(f, "db") == [1] && f.is_up("db", 1));
    // What operators say stands over what the agent was started with.
    order(&mut flock, 1, zone("elsewhere"));
    flock.until("nobody has the label", 10, |f| on(f, "db").is_empty());
    order(&mut flock, 2, zone("z1"));
    flock.until("another node has it", 15, |f| on(f, "db") == [2] && f.is_up("db", 1));
}

/// The second comes before the first is on disk.
#[test]
fn orders_that_one_agent_is_given_at_the_same_moment_all_hold() {
    let mut flock = Flock::new(2);
    let set = [("disk".to_string(), "ssd".to_string())].into();
    let edits = [OrderEdit::Label { set, remove: Vec::new() }, OrderEdit::Cordon];
    let (ack, timeout) = (Ack::Default, Duration::from_secs(5));
    let requests = edits.map(|edit| flock.request(0, Request::Order { node: id(1), edit, ack, timeout }));
    for request in requests {
        written(&flock.reply(request));
    }
    let ordered = flock.hosts[0].node.as_ref().expect("it runs").view().orders_of(id(1));
    assert!(ordered.cordoned && ordered.labels.contains_key("disk"), "{ordered:?}");
}

/// What goes by the wall clock has no moment at which it is sure to be due. A node at rest, which leaves out its work while only
/// its health checks are, must look at it all the same.
#[test]
fn a_clock_that_is_set_ends_a_drain_with_the_next_health_check() {
    let mut flock = Flock::new(1);
    let mut checked = service(1);
    checked.spec.health = Some(HealthCheck {
        probe: Probe::Tcp { port: "http".to_string() },
        interval: Duration::from_secs(1),
        timeout: Duration::from_secs(1),
        retries: 2,
        start_period: Duration::ZERO,
    });
    flock.deploy(0, &[("web", checked)]);
    flock.until("it is healthy", 3, |f| f.is_up("web", 1));
    order(&mut flock, 0, OrderEdit::Drain { deadline: Some(Duration::from_secs(3_600)) });
    flock.run(Duration::from_secs(20));
    assert_eq!(on(&flock, "web"), [0], "it can be nowhere else: {}", flock.describe());
    flock.hosts[0].ahead = Duration::from_secs(3_600);
    flock.until("the deadline has passed", 5, |f| on(f, "web").is_empty());
}
