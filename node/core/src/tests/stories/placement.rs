//! Placement: capacity, constraints, affinity, preemption and start refusals, and the reasons why replicas wait.

use dunlin_gossip::model::{Affinity, Canary, PortRange, Prefer, Promotion, RolloutPolicy, Service, ServiceName, Skew};

use super::*;
use crate::query::ask;

#[test]
fn busy_dynamic_port_is_skipped_and_busy_fixed_port_moves_replica() {
    let mut cluster = Cluster::new(2);
    cluster.hosts[0].busy_ports = (20_000..20_050).collect();
    cluster.hosts[1].busy_ports = cluster.hosts[0].busy_ports.clone();
    cluster.deploy(0, &[("web", service(4))]);
    cluster.until("four are up", 10, |f| f.is_up("web", 4));
    let mut fixed = service(1);
    fixed.spec.ports[0].published = Some(80);
    cluster.hosts[0].busy_ports.insert(80);
    cluster.deploy(0, &[("web", service(4)), ("door", fixed)]);
    cluster.until("the fixed port is on the other node", 5, |f| f.is_up("door", 1));
    assert_eq!(cluster.placed("door"), [("1".to_string(), 1)]);
}

#[test]
fn start_failure_is_refused_on_every_node_with_reason() {
    let mut cluster = Cluster::new(2);
    cluster.hosts.iter_mut().for_each(|h| h.fails_starts = true);
    cluster.deploy(0, &[("web", service(1))]);
    cluster.until("both have refused", 5, |f| {
        let rows = f.ps(1);
        rows.len() == 1
            && rows[0].phase == "waiting"
            && rows[0].detail.contains("2 nodes: did not start: no such program")
    });
    let starts: usize = cluster.hosts.iter().map(|h| h.starts.len()).sum();
    assert_eq!(starts, 2);
    cluster.hosts.iter_mut().for_each(|h| h.fails_starts = false);
    cluster.until("it is up once the refusals end", 15, |f| f.is_up("web", 1));
}

#[test]
fn refusal_survives_agent_restart() {
    let mut cluster = Cluster::new(2);
    cluster.hosts.iter_mut().for_each(|h| h.fails_starts = true);
    cluster.deploy(0, &[("web", service(1))]);
    let is_refused = |f: &Cluster, n: usize| f.ps(n).iter().any(|r| r.detail.contains("2 nodes: did not start"));
    cluster.until("both have refused", 5, |f| is_refused(f, 1));
    cluster.kill_agent(0);
    cluster.boot(0);
    cluster.until("the agent is back", 5, |f| f.ps(0).len() == 1);
    cluster.run(Duration::from_secs(4));
    assert!(is_refused(&cluster, 0) && is_refused(&cluster, 1), "{}", cluster.describe());
    assert_eq!(cluster.hosts.iter().map(|h| h.starts.len()).sum::<usize>(), 2, "no retry before the refusal expires");
    cluster.hosts.iter_mut().for_each(|h| h.fails_starts = false);
    cluster.until("it is up once the refusals end", 15, |f| f.is_up("web", 1));
}

#[test]
fn node_never_exceeds_its_capacity() {
    let mut cluster = Cluster::new(2);
    let mut large = service(5);
    large.spec.reservation.cpu_milli = 400;
    cluster.deploy(0, &[("web", large)]);
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.placed("web").len(), 4, "two on each of two nodes");
    let waiting: Vec<_> = cluster.ps(0).into_iter().filter(|r| r.phase == "waiting").collect();
    assert_eq!(waiting.len(), 1);
    assert_eq!(waiting[0].detail, "2 nodes: not enough cpu: asks 0.4, 0.2 left");
    let mut less = cluster.hosts[0].header.clone();
    less.allocatable = Resources { cpu_milli: 500, ..less.allocatable };
    cluster.enqueue(0, Duration::ZERO, Input::Host(Box::new(less)));
    cluster.run(Duration::from_secs(5));
    assert_eq!(cluster.hosts[0].running.len(), 1, "a node that shrinks stops a replica");
}

#[test]
fn replica_moves_when_node_returns_with_less_capacity() {
    // Restart only the agent, or the whole host.
    let ends: [fn(&mut Cluster, usize); 2] = [Cluster::kill_agent, Cluster::kill];
    for end in ends {
        let mut cluster = Cluster::new(2);
        let mut large = service(3);
        large.spec.reservation.cpu_milli = 400;
        cluster.deploy(0, &[("web", large)]);
        cluster.until("all are up", 10, |f| f.is_up("web", 3));
        let full = usize::from(cluster.hosts[1].running.len() == 2);
        end(&mut cluster, full);
        cluster.hosts[full].header.allocatable.cpu_milli = 500;
        cluster.boot(full);
        cluster.until("one has moved", 20, |f| f.is_up("web", 3) && f.hosts[full].running.len() == 1);
    }
}

#[test]
fn claims_from_lower_rank_respect_anti_affinity() {
    let mut cluster = Cluster::new(3);
    // The other nodes do not receive the deploy, and are not yet declared down.
    cluster.cut = [(0, 1), (0, 2), (1, 0), (2, 0)].into();
    let pairs: Vec<[String; 2]> = (0..8).map(|n| ["web", "db"].map(|name| format!("{name}-{n}"))).collect();
    let services = pairs.iter().flat_map(|[web, db]| {
        let mut anti_affine = service(1);
        let other = ServiceName::new(db).expect("a name");
        anti_affine.spec.placing.affinities =
            vec![Affinity { stack: None, service: other, label: None, anti: true, weight: None }];
        [(web.as_str(), anti_affine), (db.as_str(), service(1))]
    });
    cluster.deploy(0, &services.collect::<Vec<_>>());
    cluster.run(Duration::from_secs(10));
    let placed = pairs.iter().map(|pair| pair.iter().map(|name| cluster.placed(name).len()).sum::<usize>());
    assert_eq!(placed.collect::<Vec<_>>(), [1; 8], "{}", cluster.describe());
}

#[test]
fn claims_from_lower_rank_respect_max_per_node_and_skew() {
    let mut few = service(6);
    let mut even = service(6);
    few.spec.placing.max_per_node = Some(4);
    even.spec.placing.skews = vec![Skew { label: "zone".into(), most: 4 }];
    for bounded in [few, even] {
        let mut cluster = Cluster::new(3);
        cluster.run(Duration::from_millis(700));
        // The other nodes do not receive the deploy. When the reply comes, their turns to claim have passed, but they
        // are not yet declared down.
        cluster.cut = [(0, 1), (0, 2), (1, 0), (2, 0)].into();
        let services = [(key("web").service, bounded)].into();
        let policies = BTreeMap::new();
        let waves = None;
        let ack = Ack::Default;
        let timeout = Duration::from_millis(800);
        let request = cluster.request(
            0,
            Request::Deploy { stack: stack(), services, policies, waves, options: Default::default(), ack, timeout },
        );
        written(&cluster.reply(request));
        assert_eq!(cluster.placed("web").len(), 4, "two by plan, and two of the others': {}", cluster.describe());
    }
}

#[test]
fn deploy_with_affinity_starts_each_replica_once() {
    let mut cluster = Cluster::new(3);
    let db = service(3);
    let mut web = service(6);
    let other = ServiceName::new("db").expect("a name");
    web.spec.placing.affinities =
        vec![Affinity { stack: None, service: other, label: None, anti: false, weight: None }];
    cluster.deploy(0, &[("db", db), ("web", web)]);
    cluster.until("all are up", 5, |f| f.is_up("db", 3) && f.is_up("web", 6));
    cluster.run(Duration::from_secs(5));
    // A node that sees its own `db` first must not assume that no other node has one.
    let starts: Vec<usize> = cluster.hosts.iter().map(|host| host.starts.len()).collect();
    assert_eq!(starts, [3, 3, 3], "{}", cluster.describe());
}

#[test]
fn anti_affinity_of_lower_priority_replica_gets_it_preempted() {
    let mut cluster = Cluster::new(2);
    let mut shy = service(2);
    let mut db = service(0);
    let other = ServiceName::new("db").expect("a name");
    shy.spec.placing.affinities = vec![Affinity { stack: None, service: other, label: None, anti: true, weight: None }];
    shy.spec.placing.max_per_node = Some(1);
    db.spec.priority = 5;
    cluster.deploy(0, &[("shy", shy.clone()), ("db", db.clone())]);
    cluster.until("each node has one", 5, |f| f.is_up("shy", 2));
    db.mode = Mode::Replicated(1);
    cluster.deploy(0, &[("shy", shy), ("db", db)]);
    cluster.until("one is preempted", 20, |f| f.is_up("db", 1) && f.is_up("shy", 1));
    cluster.run(Duration::from_secs(3));
    assert!(cluster.is_up("db", 1) && cluster.is_up("shy", 1), "nothing else has ended: {}", cluster.describe());
    let waits = cluster.ps(1).into_iter().find(|row| row.phase == "waiting").expect("one waits");
    assert!(waits.detail.contains("pre-empted by shop/db.1"), "{}", waits.detail);
    let view = cluster.hosts[1].node.as_ref().expect("it runs").view();
    let rules: Vec<String> =
        ask::explain(view, "db.1").expect("it runs").nodes.into_iter().filter_map(|row| row.refused).collect();
    let left = cluster.placed("shy").remove(0).0;
    assert_eq!(rules, [format!("must keep away from shop/shy; shop/shy.{left} would be preempted")]);
}

#[test]
fn lease_is_granted_before_preemption() {
    let mut cluster = Cluster::new(4);
    let voters = |f: &Cluster, n: usize| f.hosts[n].node.as_ref().map_or(0, |node| node.voters().voters.len());
    cluster.until("three of them vote", 120, |f| (0..4).all(|n| voters(f, n) == 3));
    let mut db = service(1);
    let mut bulk = service(3);
    db.spec.prefer = Prefer::Majority;
    db.spec.priority = 10;
    db.spec.reservation.cpu_milli = 500;
    bulk.spec.reservation.cpu_milli = 900;
    cluster.deploy(0, &[("db", db), ("bulk", bulk)]);
    cluster.until("all nodes are full", 60, |f| f.is_up("db", 1) && f.is_up("bulk", 3));
    cluster.kill(cluster.placed("db")[0].1);
    cluster.until("one is preempted", 60, |f| f.is_up("db", 1) && f.is_up("bulk", 2));
    let events = &cluster.hosts[cluster.placed("db")[0].1].events;
    let at =
        |text: &str| events.iter().position(|event| event.reason.to_string().contains(text)).expect("it is logged");
    assert!(at("lease granted") < at("pre-empted by shop/db.1"), "{}", cluster.describe());
}

#[test]
fn preemption_does_not_span_nodes_and_reason_says_so() {
    let mut cluster = Cluster::new(2);
    let set = [("zone".to_string(), "z0".to_string())].into();
    order(&mut cluster, 1, OrderEdit::Label { set, remove: Vec::new() });
    let mut bulk = service(2);
    let mut db = service(0);
    let other = ServiceName::new("bulk").expect("a name");
    let label = Some("zone".to_string());
    db.spec.placing.affinities = vec![Affinity { stack: None, service: other, label, anti: true, weight: None }];
    db.spec.priority = 5;
    bulk.spec.placing.max_per_node = Some(1);
    cluster.deploy(0, &[("bulk", bulk.clone()), ("db", db.clone())]);
    cluster.until("each node has one", 5, |f| f.is_up("bulk", 2));
    db.mode = Mode::Replicated(1);
    cluster.deploy(1, &[("bulk", bulk.clone()), ("db", db.clone())]);
    cluster.run(Duration::from_secs(30));
    assert!(cluster.is_up("bulk", 2) && cluster.placed("db").is_empty(), "{}", cluster.describe());
    let why = "must keep away from shop/bulk, which other nodes at zone=z0 run and cannot preempt for it";
    let waits = cluster.ps(1).into_iter().find(|row| row.phase == "waiting").expect("it waits");
    assert_eq!(waits.detail, format!("2 nodes: {why}"));
    let view = cluster.hosts[1].node.as_ref().expect("it runs").view();
    let rules: Vec<String> =
        ask::explain(view, "db.1").expect("it waits").nodes.into_iter().filter_map(|row| row.refused).collect();
    assert_eq!(rules, [why, why]);
    // Once all conflicting replicas of the zone are on one node, that node preempts them.
    bulk.mode = Mode::Replicated(1);
    cluster.deploy(0, &[("bulk", bulk), ("db", db)]);
    cluster.until("the last one is preempted", 20, |f| f.is_up("db", 1) && f.placed("bulk").is_empty());
}

#[test]
fn replica_that_cannot_start_backs_off_from_preempting() {
    // The high-priority replica fails to start on all nodes, or only on the first node that preempts for it.
    for everywhere in [true, false] {
        let mut cluster = Cluster::new(6);
        let mut shy = service(6);
        let mut db = service(1);
        let other = ServiceName::new("db").expect("a name");
        shy.spec.placing.affinities =
            vec![Affinity { stack: None, service: other, label: None, anti: true, weight: None }];
        shy.spec.placing.max_per_node = Some(1);
        db.spec.priority = 5;
        cluster.deploy(0, &[("shy", shy.clone())]);
        cluster.until("each node has one", 5, |f| f.is_up("shy", 6));
        cluster.hosts.iter_mut().for_each(|host| host.fails_starts = true);
        cluster.deploy(0, &[("shy", shy), ("db", db)]);
        cluster.until("the first is preempted", 10, |f| f.placed("shy").len() == 5);
        if everywhere {
            cluster.run(Duration::from_secs(28));
            assert!(cluster.placed("shy").len() >= 2, "preemption backs off: {}", cluster.describe());
        } else {
            cluster.hosts.iter_mut().filter(|host| !host.running.is_empty()).for_each(|host| host.fails_starts = false);
            cluster.until("the next node can start it", 30, |f| f.is_up("db", 1));
        }
    }
}

fn zone(op: ConstraintOp, value: &str) -> Constraint {
    Constraint { attribute: "node.labels.zone".to_string(), op, value: value.to_string() }
}

#[test]
fn deploy_with_contradictory_constraints_is_refused_whole() {
    let mut cluster = Cluster::new(2);
    let mut torn = service(1);
    torn.spec.constraints = vec![zone(ConstraintOp::Equal, "mars"), zone(ConstraintOp::NotEqual, "mars")];
    let (kind, text) = refused(&cluster.deploy(0, &[("web", service(1)), ("torn", torn)]));
    assert_eq!(kind, RejectionKind::BadRequest);
    let expected =
        "shop/torn: no node can meet these constraints together: node.labels.zone==mars, node.labels.zone!=mars";
    assert!(text.contains(expected), "{text}");
    cluster.run(Duration::from_secs(2));
    assert!(cluster.ps(0).is_empty(), "nothing half applied");
}

#[test]
fn unplaceable_replica_waits_with_reason_until_a_node_fits() {
    let mut cluster = Cluster::new(2);
    let mut large = service(1);
    large.spec.reservation.cpu_milli = 64_000;
    let mut picky = service(1);
    picky.spec.constraints = vec![zone(ConstraintOp::Equal, "mars")];
    let warnings = written(&cluster.deploy(0, &[("large", large), ("picky", picky)])).warnings.join("\n");
    assert!(warnings.contains("shop/large: reserves 64 cpus, and the largest of 2 nodes has 1"), "{warnings}");
    assert!(warnings.contains("no node meets the constraint node.labels.zone==mars; the nodes have"), "{warnings}");
    assert!(warnings.contains("z0, z1"), "{warnings}");
    cluster.run(Duration::from_secs(2));
    let details: Vec<String> = cluster.ps(1).into_iter().map(|row| format!("{}: {}", row.phase, row.detail)).collect();
    let expected =
        ["waiting: 2 nodes: not enough cpu: asks 64, 1 left", "waiting: 2 nodes: constraint node.labels.zone==mars"];
    assert_eq!(details, expected);
    let mut header = cluster.hosts[1].header.clone();
    header.labels.insert("zone".to_string(), "mars".to_string());
    header.allocatable.cpu_milli = 64_500;
    cluster.enqueue(1, Duration::ZERO, Input::Host(Box::new(header)));
    cluster.until("both run", 5, |f| f.is_up("large", 1) && f.is_up("picky", 1));
}

#[test]
fn constraint_typo_in_update_stops_only_one_replica() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("web", service(3))]);
    cluster.until("all are up", 3, |f| f.is_up("web", 3));
    let mut typo = service(3);
    typo.spec.constraints = vec![zone(ConstraintOp::Equal, "mars")];
    cluster.deploy(0, &[("web", typo)]);
    cluster.run(Duration::from_secs(30));
    let running = cluster.hosts.iter().map(|host| host.running.len()).sum::<usize>();
    assert_eq!(running, 2, "slot 1 waits and blocks the other updates");
}

#[test]
fn replica_moves_when_constraint_stops_holding() {
    let mut cluster = Cluster::new(2);
    let mut picky = service(1);
    let constraint =
        Constraint { attribute: "node.labels.disk".to_string(), op: ConstraintOp::NotEqual, value: "slow".to_string() };
    picky.spec.constraints = vec![constraint];
    cluster.deploy(0, &[("web", picky)]);
    cluster.until("it is up", 3, |f| f.is_up("web", 1));
    let (_, n) = cluster.placed("web")[0];
    let mut header = cluster.hosts[n].header.clone();
    header.labels.insert("disk".to_string(), "slow".to_string());
    cluster.enqueue(n, Duration::ZERO, Input::Host(Box::new(header)));
    cluster.until("it is up on the other node", 5, |f| f.is_up("web", 1) && f.placed("web")[0].1 != n);
}

#[test]
fn new_max_per_node_moves_running_replica() {
    let mut cluster = Cluster::new(2);
    let mut together = service(2);
    together.spec.constraints = vec![zone(ConstraintOp::Equal, "z0")];
    cluster.deploy(0, &[("web", together)]);
    cluster.until("both are on one node", 5, |f| f.is_up("web", 2));
    let on = |f: &Cluster| -> Vec<usize> { f.placed("web").into_iter().map(|(_, host)| host).collect() };
    assert_eq!(on(&cluster), [0, 0]);
    let mut apart = service(2);
    apart.spec.placing.max_per_node = Some(1);
    cluster.deploy(1, &[("web", apart)]);
    cluster.until("each has a node of its own", 30, |f| f.is_up("web", 2) && on(f).iter().sum::<usize>() == 1);
}

/// Returns a service whose port comes from the range `first..=last`.
fn ranged(replicas: u32, first: u16, last: u16) -> Service {
    let mut ranged = service(replicas);
    ranged.spec.port_ranges = vec![PortRange { port: 0, first, last }];
    ranged
}

#[test]
fn replica_waits_when_port_range_is_exhausted() {
    let mut cluster = Cluster::new(2);
    cluster.deploy(0, &[("web", ranged(5, 500, 501))]);
    cluster.until("all numbers are in use", 10, |f| f.placed("web").len() == 4);
    cluster.run(Duration::from_secs(10));
    let waiting: Vec<_> = cluster.ps(1).into_iter().filter(|row| row.phase == "waiting").collect();
    assert_eq!(waiting.len(), 1, "{}", cluster.describe());
    assert_eq!(waiting[0].detail, "2 nodes: the ports 500-501 are taken");
    cluster.deploy(1, &[("web", ranged(4, 500, 501))]);
    cluster.until("nothing waits", 10, |f| f.is_up("web", 4));
}

#[test]
fn explain_gives_reason_for_each_node() {
    let mut cluster = Cluster::new(2);
    let mut large = service(1);
    let mut picky = service(1);
    large.spec.reservation.cpu_milli = 64_000;
    picky.spec.constraints = vec![zone(ConstraintOp::Equal, "mars")];
    cluster.deploy(0, &[("large", large), ("picky", picky), ("web", ranged(3, 500, 500))]);
    cluster.until("both numbers are in use", 10, |f| f.placed("web").len() == 2);
    cluster.run(Duration::from_secs(5));
    let slot = cluster.ps(0).into_iter().find(|row| row.phase == "waiting" && row.service.ends_with("/web"));
    let rules = |replica: &str| -> Vec<String> {
        let view = cluster.hosts[1].node.as_ref().expect("it runs").view();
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
fn explain_gives_port_holder_and_skew_figures() {
    let mut cluster = Cluster::new(2);
    let mut fills = service(1);
    let mut even = service(2);
    let mut fixed = service(3);
    fills.spec.constraints = vec![zone(ConstraintOp::Equal, "z1")];
    fills.spec.reservation.cpu_milli = 850;
    even.spec.placing.skews = vec![Skew { label: "zone".into(), most: 1 }];
    even.spec.reservation.cpu_milli = 200;
    fixed.spec.ports[0].published = Some(80);
    cluster.deploy(0, &[("fills", fills.clone()), ("fixed", fixed.clone())]);
    cluster.until("one port a node is held", 5, |f| f.is_up("fills", 1) && f.placed("fixed").len() == 2);
    cluster.deploy(0, &[("fills", fills), ("fixed", fixed), ("even", even)]);
    cluster.run(Duration::from_secs(5));
    let rows = |service: &str| {
        let waits = cluster.ps(1).into_iter().find(|row| row.phase == "waiting" && row.service.ends_with(service));
        let view = cluster.hosts[1].node.as_ref().expect("it runs").view();
        ask::explain(view, &waits.expect("one waits").replica).expect("it waits").nodes
    };
    let holder = |n: usize| cluster.placed("fixed").into_iter().find(|(_, host)| *host == n).expect("one a node").0;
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
    let mut cluster = Cluster::new(2);
    let canary = Some(Canary { count: 3, promotion: Promotion::ByHand });
    let policy = RolloutPolicy { canary, ..RolloutPolicy::default() };
    let (kind, text) = refused(&cluster.deploy_with(0, &[("web", service(2))], policy));
    assert_eq!(kind, RejectionKind::BadRequest);
    assert!(text.contains("shop/web: 3 canaries of 2 replicas; use fewer canaries or more replicas"), "{text}");
    cluster.run(Duration::from_secs(2));
    assert!(cluster.ps(0).is_empty(), "nothing half applied");
}

#[test]
fn capacity_of_exited_replica_is_released() {
    let mut cluster = Cluster::new(1);
    let whole = |condition| {
        let mut service = service(1);
        service.spec.reservation = cluster::header(0).allocatable;
        service.spec.restart.condition = condition;
        service
    };
    let once = || ("once", whole(RestartCondition::None));
    cluster.deploy(0, &[once()]);
    cluster.until("it has all the room", 5, |f| f.is_up("once", 1));
    cluster.deploy(0, &[once(), ("next", whole(RestartCondition::Any))]);
    cluster.run(Duration::from_secs(30));
    assert!(!cluster.is_up("next", 1), "{}", cluster.describe());
    let alloc = *cluster.hosts[0].running.keys().next().expect("it runs");
    cluster.exit(0, alloc, Exit::Code(0));
    cluster.until("the next has it", 10, |f| f.is_up("next", 1));
}

#[test]
fn failing_start_is_retried_per_node_not_per_replica() {
    let mut cluster = Cluster::new(3);
    cluster.hosts.iter_mut().for_each(|h| h.fails_starts = true);
    cluster.deploy(0, &[("web", service(12))]);
    cluster.run(Duration::from_secs(8));
    let starts: usize = cluster.hosts.iter().map(|host| host.starts.len()).sum();
    // Each initial claim is tried once. Trying all 12 replicas on all 3 nodes would make 36 starts.
    assert!((12..=16).contains(&starts), "{starts}: {}", cluster.describe());
    cluster.run(Duration::from_secs(60));
    let starts: usize = cluster.hosts.iter().map(|host| host.starts.len()).sum();
    assert!(starts <= 25, "{starts}: each node retries one replica, with backoff");
    cluster.hosts.iter_mut().for_each(|h| h.fails_starts = false);
    cluster.until("all are up", 120, |f| f.is_up("web", 12));
}

#[test]
fn cluster_places_without_duplicates_after_two_partitions() {
    let halves = vec![(0, 2), (0, 3), (1, 2), (1, 3)];
    let alone = [halves.clone(), vec![(0, 1), (2, 3)]].concat();
    for across in [halves, alone] {
        let mut cluster = Cluster::new(4);
        for _ in 0..2 {
            cluster.cut.extend(across.clone());
            cluster.run(Duration::from_secs(60));
            cluster.cut.clear();
            cluster.run(Duration::from_secs(60));
        }
        cluster.deploy(0, &[("web", service(6))]);
        cluster.until("they are up", 15, |f| f.is_up("web", 6));
        cluster.run(Duration::from_secs(5));
        let starts: usize = cluster.hosts.iter().map(|host| host.starts.len()).sum();
        assert_eq!(starts, 6, "all agree on who takes which: {}", cluster.describe());
    }
}
