//! Where a replica may be: what does not fit, what is refused, what waits and says for what.

use super::*;

use dunlin_core::query::ask;
use dunlin_gossip::model::{Affinity, Canary, PortRange, Prefer, Promotion, RolloutPolicy, Service, ServiceName, Skew};

#[test]
fn a_port_held_by_a_stranger_is_avoided_and_a_fixed_one_refused() {
    let mut flock = Flock::new(2);
    flock.hosts[0].busy_ports = (20_000..20_050).collect();
    flock.hosts[1].busy_ports = flock.hosts[0].busy_ports.clone();
    flock.deploy(0, &[("web", service(4))]);
    flock.until("four are up", 10, |f| f.is_up("web", 4));
    let mut fixed = service(1);
    fixed.spec.ports[0].published = Some(80);
    flock.hosts[0].busy_ports.insert(80);
    flock.deploy(0, &[("web", service(4)), ("door", fixed)]);
    flock.until("the door is on the other node", 5, |f| f.is_up("door", 1));
    assert_eq!(flock.placed("door"), [("1".to_string(), 1)]);
}

#[test]
fn what_does_not_start_is_refused_everywhere_and_says_why() {
    let mut flock = Flock::new(2);
    flock.hosts.iter_mut().for_each(|h| h.broken = true);
    flock.deploy(0, &[("web", service(1))]);
    flock.until("both have refused", 5, |f| {
        let rows = f.ps(1);
        rows.len() == 1
            && rows[0].phase == "waiting"
            && rows[0].detail.contains("2 nodes: did not start: no such program")
    });
    let starts: usize = flock.hosts.iter().map(|h| h.starts.len()).sum();
    assert_eq!(starts, 2);
    flock.hosts.iter_mut().for_each(|h| h.broken = false);
    flock.until("it is up once the refusals end", 15, |f| f.is_up("web", 1));
}

#[test]
fn a_refusal_outlives_its_agent() {
    let mut flock = Flock::new(2);
    flock.hosts.iter_mut().for_each(|h| h.broken = true);
    flock.deploy(0, &[("web", service(1))]);
    let is_refused = |f: &Flock, n: usize| f.ps(n).iter().any(|r| r.detail.contains("2 nodes: did not start"));
    flock.until("both have refused", 5, |f| is_refused(f, 1));
    flock.kill_agent(0);
    flock.boot(0);
    flock.until("the agent is back", 5, |f| f.ps(0).len() == 1);
    flock.run(Duration::from_secs(4));
    assert!(is_refused(&flock, 0) && is_refused(&flock, 1), "{}", flock.describe());
    assert_eq!(flock.hosts.iter().map(|h| h.starts.len()).sum::<usize>(), 2, "not tried again before its time");
    flock.hosts.iter_mut().for_each(|h| h.broken = false);
    flock.until("it is up once the refusals end", 15, |f| f.is_up("web", 1));
}

#[test]
fn no_node_takes_more_than_it_has() {
    let mut flock = Flock::new(2);
    let mut large = service(5);
    large.spec.reservation.cpu_milli = 400;
    flock.deploy(0, &[("web", large)]);
    flock.run(Duration::from_secs(10));
    assert_eq!(flock.placed("web").len(), 4, "two on each of two nodes");
    let waiting: Vec<_> = flock.ps(0).into_iter().filter(|r| r.phase == "waiting").collect();
    assert_eq!(waiting.len(), 1);
    assert_eq!(waiting[0].detail, "2 nodes: not enough cpu: asks 0.4, 0.2 left");
    let mut less = flock.hosts[0].header.clone();
    less.allocatable = Resources { cpu_milli: 500, ..less.allocatable };
    flock.later(0, Duration::ZERO, Input::Host(Box::new(less)));
    flock.run(Duration::from_secs(5));
    assert_eq!(flock.hosts[0].running.len(), 1, "a node that shrinks sheds");
}

#[test]
fn what_fits_no_more_once_its_node_is_back_runs_elsewhere() {
    // Its agent alone began anew, or the whole host.
    let ends: [fn(&mut Flock, usize); 2] = [Flock::kill_agent, Flock::kill];
    for end in ends {
        let mut flock = Flock::new(2);
        let mut large = service(3);
        large.spec.reservation.cpu_milli = 400;
        flock.deploy(0, &[("web", large)]);
        flock.until("all are up", 10, |f| f.is_up("web", 3));
        let full = usize::from(flock.hosts[1].running.len() == 2);
        end(&mut flock, full);
        flock.hosts[full].header.allocatable.cpu_milli = 500;
        flock.boot(full);
        flock.until("one has moved", 20, |f| f.is_up("web", 3) && f.hosts[full].running.len() == 1);
    }
}

#[test]
fn what_a_node_takes_since_nobody_else_did_keeps_apart_too() {
    let mut flock = Flock::new(3);
    // The others do not hear of it, and are not missed yet.
    flock.cut = [(0, 1), (0, 2), (1, 0), (2, 0)].into();
    let pairs: Vec<[String; 2]> = (0..8).map(|n| ["web", "db"].map(|name| format!("{name}-{n}"))).collect();
    let services = pairs.iter().flat_map(|[web, db]| {
        let mut shy = service(1);
        let other = ServiceName::new(db).expect("a name");
        shy.spec.placing.affinities =
            vec![Affinity { stack: None, service: other, label: None, anti: true, weight: None }];
        [(web.as_str(), shy), (db.as_str(), service(1))]
    });
    flock.deploy(0, &services.collect::<Vec<_>>());
    flock.run(Duration::from_secs(10));
    let placed = pairs.iter().map(|pair| pair.iter().map(|name| flock.placed(name).len()).sum::<usize>());
    assert_eq!(placed.collect::<Vec<_>>(), [1; 8], "{}", flock.describe());
}

#[test]
fn what_a_node_takes_since_nobody_else_did_keeps_to_its_bounds() {
    let (mut few, mut even) = (service(6), service(6));
    few.spec.placing.max_per_node = Some(4);
    even.spec.placing.skews = vec![Skew { label: "zone".into(), most: 4 }];
    for bounded in [few, even] {
        let mut flock = Flock::new(3);
        flock.run(Duration::from_millis(700));
        // The others do not hear of it. They are not missed by the time that the reply comes, and their turns are over.
        flock.cut = [(0, 1), (0, 2), (1, 0), (2, 0)].into();
        let services = [(key("web").service, bounded)].into();
        let (policies, waves, ack, timeout) = (BTreeMap::new(), None, Ack::Default, Duration::from_millis(800));
        let request = flock.request(
            0,
            Request::Deploy { stack: stack(), services, policies, waves, options: Default::default(), ack, timeout },
        );
        written(&flock.reply(request));
        assert_eq!(flock.placed("web").len(), 4, "two by plan, and two of the others': {}", flock.describe());
    }
}

#[test]
fn a_deploy_starts_each_replica_once_where_some_must_be_near_others() {
    let mut flock = Flock::new(3);
    let (db, mut web) = (service(3), service(6));
    let other = ServiceName::new("db").expect("a name");
    web.spec.placing.affinities =
        vec![Affinity { stack: None, service: other, label: None, anti: false, weight: None }];
    flock.deploy(0, &[("db", db), ("web", web)]);
    flock.until("all are up", 5, |f| f.is_up("db", 3) && f.is_up("web", 6));
    flock.run(Duration::from_secs(5));
    // Whoever hears of its own `db` first is not the only one that has some.
    let starts: Vec<usize> = flock.hosts.iter().map(|host| host.starts.len()).collect();
    assert_eq!(starts, [3, 3, 3], "{}", flock.describe());
}

#[test]
fn what_matters_less_keeps_nothing_away_that_matters_more() {
    let mut flock = Flock::new(2);
    let (mut shy, mut db) = (service(2), service(0));
    let other = ServiceName::new("db").expect("a name");
    shy.spec.placing.affinities = vec![Affinity { stack: None, service: other, label: None, anti: true, weight: None }];
    shy.spec.placing.max_per_node = Some(1);
    db.spec.priority = 5;
    flock.deploy(0, &[("shy", shy.clone()), ("db", db.clone())]);
    flock.until("each node has one", 5, |f| f.is_up("shy", 2));
    db.mode = Mode::Replicated(1);
    flock.deploy(0, &[("shy", shy), ("db", db)]);
    flock.until("one has made way", 20, |f| f.is_up("db", 1) && f.is_up("shy", 1));
    flock.run(Duration::from_secs(3));
    assert!(flock.is_up("db", 1) && flock.is_up("shy", 1), "nothing else has ended: {}", flock.describe());
    let waits = flock.ps(1).into_iter().find(|row| row.phase == "waiting").expect("one waits");
    assert!(waits.detail.contains("pre-empted by shop/db.1"), "{}", waits.detail);
    let view = flock.hosts[1].node.as_ref().expect("it runs").view();
    let rules: Vec<String> =
        ask::explain(view, "db.1").expect("it runs").nodes.into_iter().filter_map(|row| row.refused).collect();
    let left = flock.placed("shy").remove(0).0;
    assert_eq!(rules, [format!("must keep away from shop/shy; shop/shy.{left} would make way")]);
}

#[test]
fn what_one_at_most_may_run_has_its_lease_before_others_make_way() {
    let mut flock = Flock::new(4);
    let voters = |f: &Flock, n: usize| f.hosts[n].node.as_ref().map_or(0, |node| node.voters().voters.len());
    flock.until("three of them vote", 120, |f| (0..4).all(|n| voters(f, n) == 3));
    let (mut db, mut bulk) = (service(1), service(3));
    (db.spec.prefer, db.spec.priority, db.spec.reservation.cpu_milli) = (Prefer::Majority, 10, 500);
    bulk.spec.reservation.cpu_milli = 900;
    flock.deploy(0, &[("db", db), ("bulk", bulk)]);
    flock.until("all nodes are full", 60, |f| f.is_up("db", 1) && f.is_up("bulk", 3));
    flock.kill(flock.placed("db")[0].1);
    flock.until("one has made way", 60, |f| f.is_up("db", 1) && f.is_up("bulk", 2));
    let events = &flock.hosts[flock.placed("db")[0].1].events;
    let at = |text: &str| events.iter().position(|event| event.reason.to_string().contains(text)).expect("it is told");
    assert!(at("lease granted") < at("pre-empted by shop/db.1"), "{}", flock.describe());
}

#[test]
fn what_other_nodes_run_makes_no_way_and_who_waits_for_it_says_so() {
    let mut flock = Flock::new(2);
    let set = [("zone".to_string(), "z0".to_string())].into();
    order(&mut flock, 1, OrderEdit::Label { set, remove: Vec::new() });
    let (mut bulk, mut db) = (service(2), service(0));
    let (other, label) = (ServiceName::new("bulk").expect("a name"), Some("zone".to_string()));
    db.spec.placing.affinities = vec![Affinity { stack: None, service: other, label, anti: true, weight: None }];
    db.spec.priority = 5;
    bulk.spec.placing.max_per_node = Some(1);
    flock.deploy(0, &[("bulk", bulk.clone()), ("db", db.clone())]);
    flock.until("each node has one", 5, |f| f.is_up("bulk", 2));
    db.mode = Mode::Replicated(1);
    flock.deploy(1, &[("bulk", bulk.clone()), ("db", db.clone())]);
    flock.run(Duration::from_secs(30));
    assert!(flock.is_up("bulk", 2) && flock.placed("db").is_empty(), "{}", flock.describe());
    let why = "must keep away from shop/bulk, which other nodes at zone=z0 run and do not end for it";
    let waits = flock.ps(1).into_iter().find(|row| row.phase == "waiting").expect("it waits");
    assert_eq!(waits.detail, format!("2 nodes: {why}"));
    let view = flock.hosts[1].node.as_ref().expect("it runs").view();
    let rules: Vec<String> =
        ask::explain(view, "db.1").expect("it waits").nodes.into_iter().filter_map(|row| row.refused).collect();
    assert_eq!(rules, [why, why]);
    // Once one node has all that stands against it there, that makes way.
    bulk.mode = Mode::Replicated(1);
    flock.deploy(0, &[("bulk", bulk), ("db", db)]);
    flock.until("the last one has made way", 20, |f| f.is_up("db", 1) && f.placed("bulk").is_empty());
}

#[test]
fn what_runs_nowhere_does_not_end_others_on_one_node_after_the_other() {
    // The important one starts on no node, or not on the first that made way for it.
    for everywhere in [true, false] {
        let mut flock = Flock::new(6);
        let (mut shy, mut db) = (service(6), service(1));
        let other = ServiceName::new("db").expect("a name");
        shy.spec.placing.affinities =
            vec![Affinity { stack: None, service: other, label: None, anti: true, weight: None }];
        shy.spec.placing.max_per_node = Some(1);
        db.spec.priority = 5;
        flock.deploy(0, &[("shy", shy.clone())]);
        flock.until("each node has one", 5, |f| f.is_up("shy", 6));
        flock.hosts.iter_mut().for_each(|host| host.broken = true);
        flock.deploy(0, &[("shy", shy), ("db", db)]);
        flock.until("the first has made way", 10, |f| f.placed("shy").len() == 5);
        if everywhere {
            flock.run(Duration::from_secs(28));
            assert!(flock.placed("shy").len() >= 2, "less and less often: {}", flock.describe());
        } else {
            flock.hosts.iter_mut().filter(|host| !host.running.is_empty()).for_each(|host| host.broken = false);
            flock.until("the next node can start it", 30, |f| f.is_up("db", 1));
        }
    }
}

fn zone(op: ConstraintOp, value: &str) -> Constraint {
    Constraint { attribute: "node.labels.zone".to_string(), op, value: value.to_string() }
}

#[test]
fn a_deploy_that_no_flock_could_run_is_refused_whole() {
    let mut flock = Flock::new(2);
    let mut torn = service(1);
    torn.spec.constraints = vec![zone(ConstraintOp::Equal, "mars"), zone(ConstraintOp::NotEqual, "mars")];
    let (kind, text) = refused(&flock.deploy(0, &[("web", service(1)), ("torn", torn)]));
    assert_eq!(kind, ProblemKind::BadRequest);
    let expected =
        "shop/torn: no node can meet these constraints together: node.labels.zone==mars, node.labels.zone!=mars";
    assert!(text.contains(expected), "{text}");
    flock.run(Duration::from_secs(2));
    assert!(flock.ps(0).is_empty(), "nothing half applied");
}

#[test]
fn what_no_node_can_run_yet_waits_visibly_and_runs_once_one_can() {
    let mut flock = Flock::new(2);
    let mut large = service(1);
    large.spec.reservation.cpu_milli = 64_000;
    let mut picky = service(1);
    picky.spec.constraints = vec![zone(ConstraintOp::Equal, "mars")];
    let warnings = written(&flock.deploy(0, &[("large", large), ("picky", picky)])).warnings.join("\n");
    assert!(warnings.contains("shop/large: reserves 64 cpus, and the largest of 2 nodes has 1"), "{warnings}");
    assert!(warnings.contains("no node meets the constraint node.labels.zone==mars; the nodes have"), "{warnings}");
    assert!(warnings.contains("z0, z1"), "{warnings}");
    flock.run(Duration::from_secs(2));
    let details: Vec<String> = flock.ps(1).into_iter().map(|row| format!("{}: {}", row.phase, row.detail)).collect();
    let expected =
        ["waiting: 2 nodes: not enough cpu: asks 64, 1 left", "waiting: 2 nodes: constraint node.labels.zone==mars"];
    assert_eq!(details, expected);
    let mut header = flock.hosts[1].header.clone();
    header.labels.insert("zone".to_string(), "mars".to_string());
    header.allocatable.cpu_milli = 64_500;
    flock.later(1, Duration::ZERO, Input::Host(Box::new(header)));
    flock.until("both run", 5, |f| f.is_up("large", 1) && f.is_up("picky", 1));
}

#[test]
fn a_slip_in_a_constraint_of_a_new_revision_stops_one_replica_and_not_all() {
    let mut flock = Flock::new(3);
    flock.deploy(0, &[("web", service(3))]);
    flock.until("all are up", 3, |f| f.is_up("web", 3));
    let mut slip = service(3);
    slip.spec.constraints = vec![zone(ConstraintOp::Equal, "mars")];
    flock.deploy(0, &[("web", slip)]);
    flock.run(Duration::from_secs(30));
    let running = flock.hosts.iter().map(|host| host.running.len()).sum::<usize>();
    assert_eq!(running, 2, "the first slot waits, and those behind it for their turn");
}

#[test]
fn a_constraint_that_ceases_to_hold_moves_the_replica() {
    let mut flock = Flock::new(2);
    let mut picky = service(1);
    let constraint =
        Constraint { attribute: "node.labels.disk".to_string(), op: ConstraintOp::NotEqual, value: "slow".to_string() };
    picky.spec.constraints = vec![constraint];
    flock.deploy(0, &[("web", picky)]);
    flock.until("it is up", 3, |f| f.is_up("web", 1));
    let (_, n) = flock.placed("web")[0];
    let mut header = flock.hosts[n].header.clone();
    header.labels.insert("disk".to_string(), "slow".to_string());
    flock.later(n, Duration::ZERO, Input::Host(Box::new(header)));
    flock.until("it is up on the other node", 5, |f| f.is_up("web", 1) && f.placed("web")[0].1 != n);
}

#[test]
fn a_rule_about_others_moves_what_runs_already() {
    let mut flock = Flock::new(2);
    let mut together = service(2);
    together.spec.constraints = vec![zone(ConstraintOp::Equal, "z0")];
    flock.deploy(0, &[("web", together)]);
    flock.until("both are on one node", 5, |f| f.is_up("web", 2));
    let on = |f: &Flock| -> Vec<usize> { f.placed("web").into_iter().map(|(_, host)| host).collect() };
    assert_eq!(on(&flock), [0, 0]);
    let mut apart = service(2);
    apart.spec.placing.max_per_node = Some(1);
    flock.deploy(1, &[("web", apart)]);
    flock.until("each has a node of its own", 30, |f| f.is_up("web", 2) && on(f).iter().sum::<usize>() == 1);
}

/// A service whose port comes from these numbers.
fn ranged(replicas: u32, first: u16, last: u16) -> Service {
    let mut ranged = service(replicas);
    ranged.spec.port_ranges = vec![PortRange { port: 0, first, last }];
    ranged
}

#[test]
fn a_range_that_is_used_up_lets_the_rest_wait_for_a_number() {
    let mut flock = Flock::new(2);
    flock.deploy(0, &[("web", ranged(5, 500, 501))]);
    flock.until("all numbers are in use", 10, |f| f.placed("web").len() == 4);
    flock.run(Duration::from_secs(10));
    let waiting: Vec<_> = flock.ps(1).into_iter().filter(|row| row.phase == "waiting").collect();
    assert_eq!(waiting.len(), 1, "{}", flock.describe());
    assert_eq!(waiting[0].detail, "2 nodes: the ports 500-501 are taken");
    flock.deploy(1, &[("web", ranged(4, 500, 501))]);
    flock.until("nothing waits", 10, |f| f.is_up("web", 4));
}

#[test]
fn what_waits_is_explained_node_by_node() {
    let mut flock = Flock::new(2);
    let (mut large, mut picky) = (service(1), service(1));
    large.spec.reservation.cpu_milli = 64_000;
    picky.spec.constraints = vec![zone(ConstraintOp::Equal, "mars")];
    flock.deploy(0, &[("large", large), ("picky", picky), ("web", ranged(3, 500, 500))]);
    flock.until("both numbers are in use", 10, |f| f.placed("web").len() == 2);
    flock.run(Duration::from_secs(5));
    let slot = flock.ps(0).into_iter().find(|row| row.phase == "waiting" && row.service.ends_with("/web"));
    let rules = |replica: &str| -> Vec<String> {
        let view = flock.hosts[1].node.as_ref().expect("it runs").view();
        let why = ask::explain(view, replica).expect("it waits");
        why.nodes.into_iter().map(|row| row.refused.unwrap_or_default()).collect()
    };
    let ports = "the ports 500-500 are taken";
    assert_eq!(rules(&slot.expect("one waits").replica), [ports, ports]);
    let constraint = |has: &str| format!("constraint node.labels.zone==mars; it has {has}");
    assert_eq!(rules("picky.1"), [constraint("z0"), constraint("z1")]);
    assert!(
        rules("large.1").iter().all(|rule| rule.starts_with("not enough cpu: asks 64, ")),
        "{:?}",
        rules("large.1")
    );
}

#[test]
fn a_rule_is_explained_with_its_figures() {
    let mut flock = Flock::new(2);
    let (mut fills, mut even, mut fixed) = (service(1), service(2), service(3));
    fills.spec.constraints = vec![zone(ConstraintOp::Equal, "z1")];
    fills.spec.reservation.cpu_milli = 850;
    even.spec.placing.skews = vec![Skew { label: "zone".into(), most: 1 }];
    even.spec.reservation.cpu_milli = 200;
    fixed.spec.ports[0].published = Some(80);
    flock.deploy(0, &[("fills", fills.clone()), ("fixed", fixed.clone())]);
    flock.until("one port a node is held", 5, |f| f.is_up("fills", 1) && f.placed("fixed").len() == 2);
    flock.deploy(0, &[("fills", fills), ("fixed", fixed), ("even", even)]);
    flock.run(Duration::from_secs(5));
    let rows = |service: &str| {
        let waits = flock.ps(1).into_iter().find(|row| row.phase == "waiting" && row.service.ends_with(service));
        let view = flock.hosts[1].node.as_ref().expect("it runs").view();
        ask::explain(view, &waits.expect("one waits").replica).expect("it waits").nodes
    };
    let holder = |n: usize| flock.placed("fixed").into_iter().find(|(_, host)| *host == n).expect("one a node").0;
    for (n, row) in rows("/fixed").into_iter().enumerate() {
        let held = format!("port 80 is taken; shop/fixed.{} has it", holder(n));
        assert_eq!((row.refused, row.rank.is_some()), (Some(held), true));
    }
    let rules: Vec<String> = rows("/even").into_iter().filter_map(|row| row.refused).collect();
    let uneven = "too many at zone=z0 already: 1 there, 0 at the emptiest, max_skew 1";
    assert_eq!(rules, [uneven, "not enough cpu: asks 0.2, 0.05 left"]);
}

#[test]
fn more_canaries_than_replicas_are_refused_whole() {
    let mut flock = Flock::new(2);
    let canary = Some(Canary { count: 3, promotion: Promotion::ByHand });
    let policy = RolloutPolicy { canary, ..RolloutPolicy::default() };
    let (kind, text) = refused(&flock.deploy_so(0, &[("web", service(2))], policy));
    assert_eq!(kind, ProblemKind::BadRequest);
    assert!(text.contains("shop/web: 3 canaries of 2 replicas; have fewer canaries or more replicas"), "{text}");
    flock.run(Duration::from_secs(2));
    assert!(flock.ps(0).is_empty(), "nothing half applied");
}

#[test]
fn the_room_of_what_ended_for_good_is_given_away() {
    let mut flock = Flock::new(1);
    let whole = |condition| {
        let mut service = service(1);
        service.spec.reservation = flock::header(0).allocatable;
        service.spec.restart.condition = condition;
        service
    };
    let once = || ("once", whole(RestartCondition::None));
    flock.deploy(0, &[once()]);
    flock.until("it has all the room", 5, |f| f.is_up("once", 1));
    flock.deploy(0, &[once(), ("next", whole(RestartCondition::Any))]);
    flock.run(Duration::from_secs(30));
    assert!(!flock.is_up("next", 1), "{}", flock.describe());
    let alloc = *flock.hosts[0].running.keys().next().expect("it runs");
    flock.exit(0, alloc, Exit::Code(0));
    flock.until("the next has it", 10, |f| f.is_up("next", 1));
}

#[test]
fn what_starts_nowhere_is_tried_once_a_node_and_not_once_a_replica() {
    let mut flock = Flock::new(3);
    flock.hosts.iter_mut().for_each(|h| h.broken = true);
    flock.deploy(0, &[("web", service(12))]);
    flock.run(Duration::from_secs(8));
    let starts: usize = flock.hosts.iter().map(|host| host.starts.len()).sum();
    // What was claimed at first is tried; 36 would be each by each.
    assert!((12..=16).contains(&starts), "{starts}: {}", flock.describe());
    flock.run(Duration::from_secs(60));
    let starts: usize = flock.hosts.iter().map(|host| host.starts.len()).sum();
    assert!(starts <= 25, "{starts}: one on each node tries again, less and less often");
    flock.hosts.iter_mut().for_each(|h| h.broken = false);
    flock.until("all are up", 120, |f| f.is_up("web", 12));
}

#[test]
fn a_flock_that_grew_together_again_twice_places_at_once() {
    let halves = vec![(0, 2), (0, 3), (1, 2), (1, 3)];
    let alone = [halves.clone(), vec![(0, 1), (2, 3)]].concat();
    for across in [halves, alone] {
        let mut flock = Flock::new(4);
        for _ in 0..2 {
            flock.cut.extend(across.clone());
            flock.run(Duration::from_secs(60));
            flock.cut.clear();
            flock.run(Duration::from_secs(60));
        }
        flock.deploy(0, &[("web", service(6))]);
        flock.until("they are up", 15, |f| f.is_up("web", 6));
        flock.run(Duration::from_secs(5));
        let starts: usize = flock.hosts.iter().map(|host| host.starts.len()).sum();
        assert_eq!(starts, 6, "all agree on who takes which: {}", flock.describe());
    }
}
