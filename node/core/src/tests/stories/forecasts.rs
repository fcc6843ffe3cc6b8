//! Placement forecasts: `plan`, `suppose` and `explain`. Placement is a pure function of the view, so every node gives
//! the same answer, and the answer matches what then happens.

use std::collections::BTreeMap;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Affinity, Constraint, ConstraintOp, Cron, DeviceGroup, DeviceRequest, ExtraCapacity, HealthCheck, Job, Mode,
    Prefer, Probe, RefusalReason, ReplicaKey, RestartCondition, RolloutPolicy, Service, ServiceName, Skew, Slot,
    StackName, Taint, UpdateOrder, UpdatePolicy, Workload,
};
use dunlin_gossip::time::Duration;

use crate::contract::{Ack, Input, OrderEdit, Request, StartSpec};
use crate::jobs::cron::parse;
use crate::query::ask::{self, Change};
use crate::query::{self, ServiceRow};
use crate::tests::stories::cluster::{Cluster, key, service, stack};
use crate::tests::stories::{order, written};
use crate::view::refusal::RefusalView;

fn name(text: &str) -> ServiceName {
    ServiceName::new(text).expect("a name")
}

fn file(services: &[(&str, Service)]) -> BTreeMap<ServiceName, Service> {
    services.iter().map(|(text, service)| (name(text), service.clone())).collect()
}

fn sized(replicas: u32, priority: i32, cpu_milli: u64) -> Service {
    let mut service = service(replicas);
    service.spec.priority = priority;
    service.spec.reservation.cpu_milli = cpu_milli;
    service
}

/// Returns the printed answer of each running node.
fn everywhere(cluster: &Cluster, ask: impl Fn(&crate::view::View) -> String) -> Vec<String> {
    cluster.hosts.iter().filter_map(|host| host.node.as_ref()).map(|node| ask(node.view())).collect()
}

fn unanimous(mut answers: Vec<String>) -> String {
    let first = answers.pop().expect("a node");
    assert!(answers.iter().all(|answer| *answer == first), "nodes answer differently: {answers:#?} {first}");
    first
}

fn text<T: serde::Serialize>(value: &T) -> String {
    serde_json::to_string(value).expect("plain data")
}

/// Returns the slot and target host of each change with this action, sorted.
fn targets(changes: &[ask::Move], action: &str) -> Vec<(String, usize)> {
    let slot = |change: &ask::Move| change.replica.rsplit('.').next().unwrap_or_default().to_string();
    let host = |change: &ask::Move| change.to.trim_start_matches('n').parse().expect("a node of the cluster");
    let mut found: Vec<_> =
        changes.iter().filter(|change| change.action == action).map(|change| (slot(change), host(change))).collect();
    found.sort();
    found
}

#[test]
fn plan_matches_deploy_on_every_node() {
    let mut cluster = Cluster::new(4);
    cluster.deploy(0, &[("db", service(2))]);
    cluster.until("db is up", 3, |f| f.is_up("db", 2));
    cluster.run(Duration::from_secs(5));
    let wanted = [("db", service(2)), ("web", service(3))];
    let plan = |view: &crate::view::View| ask::plan(view, &[], &stack(), &file(&wanted), &BTreeMap::new());
    unanimous(everywhere(&cluster, |view| text(&plan(view).expect("a plan"))));
    let planned = plan(cluster.hosts[2].node.as_ref().expect("it runs").view()).expect("a plan");
    assert_eq!((planned.keep, planned.waiting, planned.changes.len()), (2, 0, 3));
    cluster.deploy(1, &wanted);
    cluster.until("web is up", 3, |f| f.is_up("web", 3));
    assert_eq!(cluster.placed("web"), targets(&planned.changes, "start"));
    let mut newer = service(3);
    newer.spec.environment.insert("A".into(), "1".into());
    let changed = [("web", newer)];
    let view = cluster.hosts[0].node.as_ref().expect("it runs").view();
    let planned = ask::plan(view, &[], &stack(), &file(&changed), &BTreeMap::new()).expect("a plan");
    let actions: Vec<&str> = planned.changes.iter().map(|change| change.action.as_str()).collect();
    assert_eq!(actions, ["stop", "stop", "replace", "replace", "replace"], "{planned:?}");
    let mut huge = service(1);
    huge.spec.reservation.cpu_milli = 99_000;
    let planned =
        ask::plan(view, &[], &stack(), &file(&[("web", huge)]), &BTreeMap::new()).expect("a larger node may come");
    assert_eq!(planned.waiting, 1);
    let warned = planned.warnings.join("\n");
    assert!(warned.contains("shop/web: reserves 99 cpus, and the largest of 4 nodes has 1"), "{warned}");
    assert!(warned.contains("nearest miss: 4 nodes: not enough cpu: asks 99, 1 left"), "{warned}");
}

#[test]
fn supposed_node_loss_matches_real_moves() {
    let mut cluster = Cluster::new(4);
    cluster.deploy(0, &[("web", service(4))]);
    cluster.until("web is up", 3, |f| f.is_up("web", 4));
    cluster.run(Duration::from_secs(5));
    let before = cluster.placed("web");
    let lost = before[0].1;
    let change = [Change::Lose(format!("node=n{lost}"))];
    unanimous(everywhere(&cluster, |view| text(&ask::suppose(view, &[], &change).expect("an answer"))));
    let view = cluster.hosts[lost].node.as_ref().expect("it runs").view();
    let supposed = ask::suppose(view, &[], &change).expect("an answer");
    let by_zone = ask::suppose(view, &[], &[Change::Drain(format!("zone=z{lost}"))]).expect("an answer");
    assert_eq!((supposed.moves, supposed.unplaceable, &by_zone.changes), (1, 0, &supposed.changes));
    assert_eq!(supposed.headroom.nodes, 3);
    let nobody = ask::suppose(view, &[], &[Change::Lose("zone=mars".into())]).expect_err("no such zone").to_string();
    assert!(nobody.contains("no node has the label zone=mars"), "{nobody}");
    let all: Vec<String> = (0..4).map(|n| format!("n{n}")).collect();
    let end = ask::suppose(view, &[], &[Change::Lose(format!("node={}", all.join(",")))]).expect("an answer");
    assert_eq!((end.moves, end.unplaceable, end.names_empty.as_slice()), (0, 4, ["shop/web".to_string()].as_slice()));
    assert_eq!((&supposed.names_change, &end.names_change), (&end.names_empty, &end.names_empty));
    let add = |n: usize, count| Change::Add { like: format!("n{n}"), count };
    let more = [change[0].clone(), add(1, 2), add(1, 1), add(2, 1)];
    let more = ask::suppose(view, &[], &more).expect("an answer");
    assert_eq!(more.headroom.nodes, 7, "3 remaining nodes and 4 added ones");
    cluster.kill(lost);
    cluster.until("all four are up elsewhere", 30, |f| f.is_up("web", 4));
    let moved: Vec<_> = cluster.placed("web").into_iter().filter(|place| !before.contains(place)).collect();
    assert_eq!(moved, targets(&supposed.changes, "move"));
}

#[test]
fn replica_totals_match_service_rows_and_waiting_services_give_reasons() {
    let mut cluster = Cluster::new(3);
    let with_mode = |mode| {
        let mut service = service(1);
        service.mode = mode;
        service.spec.restart.condition = RestartCondition::OnFailure;
        service
    };
    let each_minute = Cron::of(parse("* * * * *").expect("a calendar"), Job::default());
    let services = [
        ("global", with_mode(Mode::Global)),
        ("huge", sized(2, 0, 99_000)),
        ("job", with_mode(Mode::Job(Job { completions: 2, ..Job::default() }))),
        ("large", sized(1, 0, 50_000)),
        ("tick", with_mode(Mode::Cron(each_minute))),
        ("web", service(3)),
    ];
    written(&cluster.deploy(0, &services));
    cluster.run(Duration::from_secs(70));
    for host in &cluster.hosts {
        let node = host.node.as_ref().expect("it runs");
        let rows = query::services(node);
        let sum = |count: fn(&ServiceRow) -> usize| rows.iter().map(count).sum::<usize>();
        let listed = (sum(|row| row.replicas_wanted), sum(|row| row.ready));
        let stack = query::stacks(node).remove(0);
        assert_eq!((query::replicas(node), (stack.replicas_wanted, stack.ready)), (listed, listed), "{rows:#?}");
        let why: Vec<&String> = rows.iter().flat_map(|row| &row.waiting).collect();
        let asks = |cpus: &str| why.iter().filter(|why| why.contains(&format!("not enough cpu: asks {cpus},"))).count();
        assert_eq!((why.len(), asks("99"), asks("50")), (2, 1, 1), "{why:?}");
    }
}

#[test]
fn replicas_left_on_drained_node_give_reason() {
    for (parallelism, seeking) in [(1, 1), (0, 3)] {
        let mut cluster = Cluster::new(2);
        order(&mut cluster, 1, OrderEdit::Cordon);
        let update = UpdatePolicy { parallelism, ..UpdatePolicy::default() };
        cluster.deploy_with(0, &[("web", service(3))], RolloutPolicy { update, ..RolloutPolicy::default() });
        cluster.until("all are on one host", 10, |f| f.is_up("web", 3));
        order(&mut cluster, 0, OrderEdit::Drain { deadline: None });
        cluster.run(Duration::from_secs(5));
        let details: Vec<String> = cluster.ps(1).into_iter().map(|row| row.detail).collect();
        let count = |words: &str| details.iter().filter(|detail| detail.starts_with(words)).count();
        assert_eq!(count("cannot move: 1 node: the node is cordoned"), seeking, "{details:?}");
        assert_eq!(count("moves after other replicas"), 3 - seeking, "{details:?}");
        assert_eq!(cluster.ps(1).iter().filter(|row| row.cannot_move).count(), seeking);
    }
}

#[test]
fn replica_that_a_constraint_holds_names_the_constraint_and_the_host_that_is_down() {
    let mut cluster = Cluster::new(3);
    let mut web = service(1);
    let op = ConstraintOp::NotEqual;
    web.spec.constraints.push(Constraint { attribute: "node.hostname".into(), op, value: "n0".into() });
    order(&mut cluster, 2, OrderEdit::Cordon);
    cluster.deploy(0, &[("web", web)]);
    cluster.until("it is up", 10, |f| f.is_up("web", 1));
    let wait_for = |cluster: &mut Cluster, text: &str| {
        cluster.until(text, 30, |f| f.ps(0).iter().any(|row| row.detail.contains(text)));
    };
    order(&mut cluster, 1, OrderEdit::Drain { deadline: None });
    wait_for(&mut cluster, "cannot move: 1 node: the node is cordoned");
    cluster.kill(2);
    wait_for(&mut cluster, "cannot move: it needs a host with node.hostname!=n0, and no other is available");
    order(&mut cluster, 2, OrderEdit::Uncordon);
    wait_for(&mut cluster, "cannot move: it needs a host with node.hostname!=n0, and n2 is down");
    cluster.kill(1);
    wait_for(&mut cluster, "1 node: constraint node.hostname!=n0 (n2 meets it, but is down)");
}

#[test]
fn supposed_loss_ignores_names_without_addresses() {
    let mut cluster = Cluster::new(2);
    let mut portless = service(2);
    let mut own = service(2);
    portless.spec.ports.clear();
    own.spec.local_ports.push(0);
    cluster.deploy(0, &[("own", own), ("silent", portless), ("web", service(2))]);
    cluster.until("all is up", 5, |f| ["own", "silent", "web"].iter().all(|name| f.is_up(name, 2)));
    cluster.run(Duration::from_secs(5));
    let view = cluster.hosts[0].node.as_ref().expect("it runs").view();
    let lose = |which: &str| ask::suppose(view, &[], &[Change::Lose(which.into())]).expect("an answer");
    let one = lose("node=n0");
    let all = lose("node=n0,n1");
    assert_eq!((one.moves, one.names_empty.len(), one.names_change.join(" ").as_str()), (3, 0, "shop/web"), "{one:#?}");
    assert_eq!((all.unplaceable, all.names_empty.join(" ").as_str()), (6, "shop/web"), "{all:#?}");
}

#[test]
fn supposed_new_nodes_show_rebalancing_moves() {
    let mut cluster = Cluster::new(3);
    let mut pinned = service(3);
    pinned.spec.placing.stays = true;
    cluster.deploy(0, &[("web", service(9)), ("db", pinned)]);
    cluster.until("all is up", 3, |f| f.is_up("web", 9) && f.is_up("db", 3));
    cluster.run(Duration::from_secs(5));
    let add = |count| [Change::Add { like: "n1".into(), count }];
    unanimous(everywhere(&cluster, |view| text(&ask::suppose(view, &[], &add(1)).expect("an answer"))));
    let view = cluster.hosts[0].node.as_ref().expect("it runs").view();
    let one = ask::suppose(view, &[], &add(1)).expect("an answer");
    // Twelve equal replicas on four nodes: the new node takes three.
    assert_eq!((one.moves, one.unplaceable), (3, 0), "{one:?}");
    let is_rebalance =
        |change: &ask::Move| change.action == "move" && change.to == "new-1" && change.replica.starts_with("shop/web.");
    assert!(one.changes.iter().all(is_rebalance), "{one:?}");
    assert_eq!(one.changes[0].why, ["rebalancing"]);
    let from: std::collections::BTreeSet<&str> = one.changes.iter().map(|change| change.from.as_str()).collect();
    assert_eq!(from.len(), 3, "each gives one: {one:?}");
    assert_eq!(ask::suppose(view, &[], &add(3)).expect("an answer").moves, 6);
}

#[test]
fn explain_names_constraint_and_suppose_tries_labels() {
    let mut cluster = Cluster::new(3);
    let mut constrained = service(1);
    let attribute = "node.labels.zone".to_string();
    let op = ConstraintOp::In;
    constrained.spec.constraints = vec![Constraint { attribute, op, value: "z1, z9".into() }];
    cluster.deploy(0, &[("web", constrained)]);
    cluster.until("web is up", 3, |f| f.is_up("web", 1));
    cluster.run(Duration::from_secs(5));
    let explain = |view: &crate::view::View| ask::explain(view, "web.1");
    unanimous(everywhere(&cluster, |view| text(&explain(view).expect("an answer"))));
    let view = cluster.hosts[0].node.as_ref().expect("it runs").view();
    let why = explain(view).expect("an answer");
    assert_eq!(why.on, ["n1"]);
    assert_eq!((why.nodes[0].place, why.nodes[0].here, why.nodes[0].score.is_some()), (Some(0), true, true));
    assert!(why.nodes.iter().all(|row| row.rank.is_some()), "{why:?}");
    assert_eq!(why.nodes[1].refused.as_deref(), Some("constraint node.labels.zone in z1, z9; it has z0"));
    assert!(ask::explain(view, "web.7").expect_err("no such replica").to_string().contains("no replica web.7"));
    assert!(ask::explain(view, "web").expect_err("no replica").to_string().contains("web is a service"));
    let label = |value: &str| [Change::Label { node: "n1".into(), label: "zone".into(), value: value.into() }];
    let gone = ask::suppose(view, &[], &label("z5")).expect("an answer");
    assert_eq!((gone.moves, gone.unplaceable), (0, 1));
    assert_eq!(gone.changes[0].why, ["3 nodes: constraint node.labels.zone in z1, z9"]);
    assert_eq!(ask::suppose(view, &[], &label("z9")).expect("an answer").changes, []);
    let zone = [Change::Label { node: "zone=z1".into(), label: "zone".into(), value: "z5".into() }];
    assert_eq!(ask::suppose(view, &[], &zone), Ok(gone));
}

#[test]
fn recent_refusals_read_the_same_despite_clock_skew() {
    let mut cluster = Cluster::new(3);
    cluster.hosts[2].clock_ahead = Duration::from_secs(15);
    cluster.hosts.iter_mut().for_each(|host| host.fails_starts = true);
    cluster.deploy(0, &[("web", service(1))]);
    cluster.run(Duration::from_secs(5));
    let words = "did not start: no such program";
    let explained = unanimous(everywhere(&cluster, |view| text(&ask::explain(view, "web.1").expect("it waits"))));
    assert_eq!(explained.matches(&format!("refused it lately: {words}")).count(), 3, "{explained}");
    let file = file(&[("web", service(1))]);
    let plan = |view: &crate::view::View| ask::plan(view, &[], &stack(), &file, &BTreeMap::new());
    let planned = unanimous(everywhere(&cluster, |view| text(&plan(view).expect("a plan").changes[0].why)));
    assert_eq!(planned, format!("[\"3 nodes: {words}\"]"));
    cluster.hosts.iter_mut().for_each(|host| host.fails_starts = false);
    cluster.until("it is up", 30, |f| f.is_up("web", 1));
    cluster.run(Duration::from_secs(2));
    // A node that refused the replica retries it if no other node is left.
    let lose = [Change::Lose(format!("node=n{}", cluster.placed("web")[0].1))];
    let lost = unanimous(everywhere(&cluster, |view| text(&ask::suppose(view, &[], &lose).expect("an answer"))));
    assert!(
        lost.contains(&format!("[\"refused it lately: {words}\"]")) && lost.contains("\"unplaceable\":0"),
        "{lost}"
    );
}

#[test]
fn devices_are_not_overcommitted_and_are_passed_by_index() {
    let mut cluster = Cluster::new(2);
    let devices = vec![
        DeviceGroup { kind: "fpga".into(), model: String::new(), count: 1 },
        DeviceGroup { kind: "gpu".into(), model: "T4".into(), count: 2 },
    ];
    let mut header = cluster.hosts[1].header.clone();
    header.supply = ExtraCapacity { devices, ..ExtraCapacity::default() };
    cluster.enqueue(1, Duration::ZERO, Input::Host(Box::new(header)));
    cluster.run(Duration::from_secs(2));
    let asks = |count, milli| {
        let mut service = service(2);
        let models = vec!["T4".into()];
        service.spec.placing.devices = vec![DeviceRequest { kind: "gpu".into(), models, count, milli }];
        service
    };
    cluster.deploy(0, &[("web", asks(1, 600))]);
    cluster.until("both have a part", 3, |f| f.is_up("web", 2));
    assert!(cluster.placed("web").iter().all(|(_, host)| *host == 1));
    let indexes = |f: &Cluster| -> Vec<String> {
        let specs = f.hosts[1].running.values();
        let mut all: Vec<_> = specs.filter_map(|spec| spec.environment.get("DUNLIN_DEVICE_GPU").cloned()).collect();
        all.sort();
        all
    };
    assert_eq!(indexes(&cluster), ["0", "1"], "600 and 600 thousandths do not fit on one");
    cluster.deploy(0, &[("web", asks(1, 600)), ("whole", asks(1, 1_000))]);
    cluster.run(Duration::from_secs(5));
    assert!(cluster.placed("whole").is_empty());
    let waiting: Vec<_> = cluster.ps(0).into_iter().filter(|row| row.phase == "waiting").collect();
    assert_eq!(waiting[0].detail, "2 nodes: not enough devices: asks 1 gpu (T4), 0 left");
}

#[test]
fn affinity_rules_hold_or_replica_waits_with_reason() {
    let mut cluster = Cluster::new(3);
    let near = |anti| Affinity { stack: None, service: name("db"), label: None, anti, weight: None };
    let mut cache = service(1);
    let mut web = service(3);
    let mut even = service(4);
    cache.spec.placing.affinities = vec![near(false)];
    web.spec.placing.affinities = vec![near(true)];
    web.spec.placing.max_per_node = Some(1);
    even.spec.placing.skews = vec![Skew { label: "zone".into(), most: 1 }];
    cluster.deploy(0, &[("db", service(1))]);
    cluster.until("db is up", 3, |f| f.is_up("db", 1));
    cluster.deploy(1, &[("db", service(1)), ("cache", cache), ("web", web), ("even", even)]);
    cluster.until("all placeable replicas run", 5, |f| {
        f.is_up("cache", 1) && f.is_up("even", 4) && f.placed("web").len() == 2
    });
    cluster.run(Duration::from_secs(10));
    let db = cluster.placed("db")[0].1;
    assert_eq!(cluster.placed("cache")[0].1, db);
    assert!(cluster.placed("web").len() == 2 && cluster.placed("web").iter().all(|(_, host)| *host != db));
    let waiting: Vec<_> = cluster.ps(0).into_iter().filter(|row| row.phase == "waiting").collect();
    assert_eq!(waiting.len(), 1);
    assert_eq!(waiting[0].detail, "1 node: must keep away from shop/db; 2 nodes: max_replicas_per_node 1");
    let on: Vec<usize> = cluster.placed("even").into_iter().map(|(_, host)| host).collect();
    assert!((0..3).all(|host| on.iter().filter(|at| **at == host).count() <= 2), "{on:?}");
    let mut cycle = [service(1), service(1)];
    cycle[0].spec.placing.affinities = vec![Affinity { service: name("b"), ..near(false) }];
    cycle[1].spec.placing.affinities = vec![Affinity { service: name("a"), ..near(false) }];
    let [a, b] = cycle;
    let (_, refused) = crate::tests::stories::refused(&cluster.deploy(0, &[("a", a), ("b", b)]));
    assert!(refused.contains("shop/a: affinity cycle: a and b each require the other"), "{refused}");
}

#[test]
fn replica_with_affinity_starts_once_its_target_runs() {
    let mut cluster = Cluster::new(1);
    let mut web = service(1);
    web.spec.placing.affinities =
        vec![Affinity { stack: None, service: name("db"), label: None, anti: false, weight: None }];
    // The constrained service is placed first, when `db` does not run yet.
    cluster.deploy(0, &[("db", service(1)), ("web", web)]);
    cluster.until("both are there", 3, |f| f.is_up("db", 1) && f.is_up("web", 1));
}

#[test]
fn anti_affinity_applies_in_both_directions() {
    let away = Affinity { stack: None, service: name("db"), label: None, anti: true, weight: None };
    let mut cluster = Cluster::new(3);
    let mut web = service(3);
    web.spec.placing.affinities = vec![away];
    let wanted = [("db", service(1)), ("web", web.clone())];
    let plan = |view: &crate::view::View| ask::plan(view, &[], &stack(), &file(&wanted), &BTreeMap::new());
    let planned = plan(cluster.hosts[1].node.as_ref().expect("it runs").view()).expect("a plan");
    assert_eq!(planned.waiting, 0, "{planned:#?}");
    cluster.deploy(0, &wanted);
    cluster.until("both are there", 3, |f| f.is_up("db", 1) && f.is_up("web", 3));
    let apart = |f: &Cluster| f.placed("web").iter().all(|(_, web)| f.placed("db").iter().all(|(_, db)| web != db));
    assert!(apart(&cluster), "{}", cluster.describe());
    // After a failover `db` is not placed beside `web` either, and reports why.
    let lost = cluster.placed("db")[0].1;
    cluster.kill(lost);
    cluster.run(Duration::from_secs(20));
    let other = (lost + 1) % 3;
    let waiting: Vec<_> = cluster.ps(other).into_iter().filter(|row| row.phase == "waiting").collect();
    assert_eq!(waiting.len(), 1, "{}", cluster.describe());
    assert_eq!(waiting[0].detail, "2 nodes: must keep away from shop/web");
    let explained = unanimous(everywhere(&cluster, |view| text(&ask::explain(view, "db.1").expect("it waits"))));
    assert!(explained.contains("must keep away from shop/web"), "{explained}");
    // `db` starts by itself once a node is free.
    web.mode = Mode::Replicated(1);
    cluster.deploy(other, &[("db", service(1)), ("web", web)]);
    cluster.until("db has a node to itself", 5, |f| f.is_up("db", 1) && f.is_up("web", 1));
    assert!(apart(&cluster), "{}", cluster.describe());
}

#[test]
fn every_node_reports_preemption_before_and_after() {
    let mut cluster = Cluster::new(2);
    let bulk = sized(4, 0, 500);
    cluster.deploy(0, &[("bulk", bulk.clone())]);
    cluster.until("both hosts are full", 5, |f| f.is_up("bulk", 4));
    let wanted = [("bulk", bulk), ("web", sized(1, 7, 400))];
    let plan = |view: &crate::view::View| ask::plan(view, &[], &stack(), &file(&wanted), &BTreeMap::new());
    unanimous(everywhere(&cluster, |view| text(&plan(view).expect("a plan"))));
    let planned = plan(cluster.hosts[1].node.as_ref().expect("it runs").view()).expect("a plan");
    let made: Vec<(&str, bool)> = planned
        .changes
        .iter()
        .map(|c| (c.action.as_str(), c.why.iter().any(|why| why.starts_with("pre-empted by"))))
        .collect();
    assert_eq!(made, [("wait", true), ("start", false)], "{planned:#?}");
    let waits = planned.changes[0].replica.clone();
    let starts = planned.changes[1].to.clone();
    cluster.deploy(1, &wanted);
    cluster.until("the high-priority replica is up", 20, |f| f.is_up("web", 1));
    cluster.run(Duration::from_secs(5));
    for host in &cluster.hosts {
        let rows = query::allocations(host.node.as_ref().expect("it runs"));
        let web = rows.iter().find(|row| row.replica.ends_with("/web.1")).expect("it is there");
        let ended = rows.iter().find(|row| row.phase == "waiting").expect("one waits");
        assert_eq!((&web.node, &ended.replica), (&starts, &waits), "{}", cluster.describe());
        assert!(ended.detail.contains(&format!("pre-empted by {}", web.replica)), "{}", ended.detail);
        assert_eq!(rows.iter().filter(|row| row.ready).count(), 4, "nothing else has ended: {}", cluster.describe());
    }
    let explained = unanimous(everywhere(&cluster, |view| text(&ask::explain(view, "web.1").expect("it runs"))));
    assert!(explained.contains("would be preempted"), "{explained}");
}

/// Returns the planned action for each replica. Asserts that all nodes agree.
fn planned_actions(cluster: &Cluster, wanted: &[(&str, Service)]) -> Vec<String> {
    let plan = |view: &crate::view::View| {
        ask::plan(view, &[], &stack(), &file(wanted), &BTreeMap::new()).expect("it can be deployed")
    };
    unanimous(everywhere(cluster, |view| text(&plan(view))));
    let planned = plan(cluster.hosts[0].node.as_ref().expect("it runs").view());
    planned.changes.into_iter().map(|change| format!("{} {}", change.replica, change.action)).collect()
}

#[test]
fn plan_does_not_assign_same_capacity_twice() {
    let mut cluster = Cluster::new(1);
    cluster.deploy(0, &[("bulk", sized(1, 0, 500))]);
    cluster.until("half of the host is free", 5, |f| f.is_up("bulk", 1));
    let wanted = [("bulk", sized(1, 0, 500)), ("web", sized(2, 9, 500))];
    assert_eq!(planned_actions(&cluster, &wanted), ["shop/bulk.1 wait", "shop/web.1 start", "shop/web.2 start"]);
    cluster.deploy(0, &wanted);
    cluster.until("the deploy matches the plan", 20, |f| f.is_up("web", 2) && f.placed("bulk").is_empty());
}

#[test]
fn plan_counts_capacity_of_preempted_replica_once() {
    let mut cluster = Cluster::new(1);
    let bulk = sized(2, 0, 500);
    cluster.deploy(0, &[("bulk", bulk.clone())]);
    cluster.until("the host is full", 5, |f| f.is_up("bulk", 2));
    // `db` takes the capacity that `api` leaves, so `web` would not fit even if the other `bulk` were preempted.
    let wanted = [("api", sized(1, 9, 100)), ("db", sized(1, 8, 400)), ("web", sized(1, 7, 600)), ("bulk", bulk)];
    assert_eq!(
        planned_actions(&cluster, &wanted),
        ["shop/api.1 start", "shop/bulk.1 wait", "shop/db.1 start", "shop/web.1 wait"]
    );
    // A replica that gets a new revision can be preempted too.
    let mut newer = sized(2, 0, 500);
    newer.spec.environment.insert("A".into(), "1".into());
    let wanted = [("bulk", newer), ("web", sized(1, 9, 500))];
    assert_eq!(planned_actions(&cluster, &wanted), ["shop/bulk.1 wait", "shop/bulk.2 replace", "shop/web.1 start"]);
}

#[test]
fn plan_limits_preemptions_as_nodes_do() {
    let mut cluster = Cluster::new(1);
    let small = |replicas, priority, cpu_milli| {
        let mut service = sized(replicas, priority, cpu_milli);
        service.spec.reservation.memory_bytes = 1 << 20;
        service
    };
    let bulk = small(66, 0, 15);
    cluster.deploy(0, &[("bulk", bulk.clone())]);
    cluster.until("the host is full", 20, |f| f.is_up("bulk", 66));
    let view = cluster.hosts[0].node.as_ref().expect("it runs").view();
    let plan = |wanted: &[(&str, Service)]| {
        ask::plan(view, &[], &stack(), &file(wanted), &BTreeMap::new()).expect("it can be deployed")
    };
    let why = |planned: &ask::Planned, service: &str| -> Vec<Vec<String>> {
        let waits = planned.changes.iter().filter(|change| change.action == "wait");
        waits.filter(|change| change.replica.starts_with(service)).map(|change| change.why.clone()).collect()
    };
    let planned = plan(&[("bulk", bulk.clone()), ("web", small(66, 9, 15))]);
    assert_eq!((planned.keep, targets(&planned.changes, "start").len(), planned.waiting), (2, 64, 66));
    let late = why(&planned, "shop/web.");
    assert!(late.len() == 2 && late.iter().all(|why| why[0].ends_with("for 64 replicas at a time")), "{late:?}");
    // Replicas for which preemption finds no room do not count against the limit.
    let planned = plan(&[("bulk", bulk), ("huge", small(70, 9, 2_000)), ("web", small(1, 9, 15))]);
    assert_eq!(targets(&planned.changes, "start"), [("1".to_string(), 0)]);
    assert_eq!(why(&planned, "shop/huge."), vec![["1 node: not enough cpu: asks 2, 0.01 left"]; 70]);
}

#[test]
fn plan_lists_replica_preempted_before_its_update_once() {
    let mut cluster = Cluster::new(2);
    let bound = |priority, zone: &str| {
        let mut service = sized(1, priority, 700);
        let attribute = "node.labels.zone".to_string();
        let op = ConstraintOp::Equal;
        service.spec.constraints = vec![Constraint { attribute, op, value: zone.into() }];
        service
    };
    let mut low = bound(0, "z1");
    let mid = sized(1, 5, 700);
    cluster.deploy(0, &[("low", low.clone())]);
    cluster.until("one host has no room", 5, |f| f.is_up("low", 1));
    cluster.deploy(0, &[("low", low.clone()), ("mid", mid.clone())]);
    cluster.until("the other host has no room", 5, |f| f.is_up("mid", 1));
    low.spec.environment.insert("A".into(), "1".into());
    let update = UpdatePolicy { order: UpdateOrder::StartFirst, ..UpdatePolicy::default() };
    let policies = BTreeMap::from([(name("low"), RolloutPolicy { update, ..RolloutPolicy::default() })]);
    let wanted = [("low", low), ("mid", mid), ("high", bound(9, "z0"))];
    let view = cluster.hosts[0].node.as_ref().expect("it runs").view();
    let planned = ask::plan(view, &[], &stack(), &file(&wanted), &policies).expect("it can be deployed");
    let changes: Vec<_> =
        planned.changes.iter().map(|change| (change.replica.as_str(), change.action.as_str())).collect();
    assert_eq!(changes, [("shop/high.1", "start"), ("shop/low.1", "wait"), ("shop/mid.1", "move")], "{planned:#?}");
    assert_eq!((planned.keep, planned.waiting), (0, 1), "{planned:#?}");
    assert_eq!(planned.warnings.join("\n").matches("nearest miss").count(), 1, "{planned:#?}");
}

#[test]
fn plan_counts_replica_in_mid_update_once() {
    let mut cluster = Cluster::new(2);
    let update = UpdatePolicy { order: UpdateOrder::StartFirst, ..UpdatePolicy::default() };
    let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
    let version = |number: &str| {
        let mut service = service(1);
        service.spec.environment.insert("A".into(), number.into());
        [("web", service)]
    };
    cluster.deploy_with(0, &version("1"), policy);
    cluster.until("the first is up", 5, |f| f.is_up("web", 1));
    let services = file(&version("2"));
    let policies = BTreeMap::from([(name("web"), policy)]);
    let ack = Ack::Default;
    let timeout = Duration::from_secs(5);
    let both = policies.clone();
    cluster.request(
        0,
        Request::Deploy {
            stack: stack(),
            services,
            policies: both,
            waves: None,
            options: Default::default(),
            ack,
            timeout,
        },
    );
    let live = |f: &Cluster| {
        let claims = f.hosts[0].node.as_ref().expect("it runs").view().of_service(&key("web"));
        claims.filter(|(_, _, alloc)| alloc.phase.is_live()).count()
    };
    cluster.until("the second starts beside it", 10, |f| live(f) == 2);
    let view = cluster.hosts[0].node.as_ref().expect("it runs").view();
    let counts = |number| {
        let planned = ask::plan(view, &[], &stack(), &file(&version(number)), &policies).expect("it can be deployed");
        (planned.keep, planned.changes.len())
    };
    assert_eq!((counts("2"), counts("3")), ((1, 0), (0, 1)));
}

#[test]
fn suppose_uses_old_revision_for_slots_not_yet_updated() {
    let mut cluster = Cluster::new(4);
    let version = |cpu_milli, op| {
        let mut service = sized(3, 0, cpu_milli);
        let attribute = "node.labels.zone".to_string();
        service.spec.constraints = vec![Constraint { attribute, op, value: "z0".into() }];
        [("web", service)]
    };
    let order = UpdateOrder::StartFirst;
    let delay = Duration::from_secs(1);
    let update = UpdatePolicy { order, delay, ..UpdatePolicy::default() };
    let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
    written(&cluster.deploy_with(0, &version(100, ConstraintOp::NotEqual), policy));
    cluster.until("the old ones are up", 5, |f| f.is_up("web", 3));
    // The only eligible host has room for one new replica.
    written(&cluster.deploy_with(0, &version(600, ConstraintOp::Equal), policy));
    cluster.until("the first is new", 20, |f| f.placed("web")[0].1 == 0 && f.is_up("web", 3));
    cluster.run(Duration::from_secs(5));
    let before = cluster.placed("web");
    let suppose = |change: Change| {
        let change = [change];
        unanimous(everywhere(&cluster, |view| text(&ask::suppose(view, &[], &change).expect("an answer"))));
        let view = cluster.hosts[0].node.as_ref().expect("it runs").view();
        ask::suppose(view, &[], &change).expect("an answer")
    };
    let add = suppose(Change::Add { like: "n1".into(), count: 1 });
    assert!(add.changes.is_empty() && add.names_change.is_empty(), "{add:#?}");
    let lose = |slot: usize| suppose(Change::Lose(format!("node=n{}", before[slot - 1].1)));
    let second = lose(2);
    let third = lose(3);
    assert_eq!((second.moves, second.unplaceable), (0, 1), "slot 2 is due for its update: {second:#?}");
    assert_eq!((third.moves, third.unplaceable), (1, 0), "slot 3 is not due yet: {third:#?}");
    cluster.kill(before[2].1);
    cluster.until("the third is up elsewhere", 30, |f| f.is_up("web", 3));
    let moved: Vec<_> = cluster.placed("web").into_iter().filter(|place| !before.contains(place)).collect();
    assert_eq!(moved, targets(&third.changes, "move"));
}

#[test]
fn supposed_move_frees_devices_on_source_node() {
    let mut cluster = Cluster::new(2);
    for n in 0..2 {
        let devices = vec![DeviceGroup { kind: "gpu".into(), model: "T4".into(), count: 4 }];
        let mut header = cluster.hosts[n].header.clone();
        header.supply = ExtraCapacity { devices, ..ExtraCapacity::default() };
        cluster.enqueue(n, Duration::ZERO, Input::Host(Box::new(header)));
    }
    cluster.run(Duration::from_secs(2));
    let mut web = service(6);
    web.spec.placing.devices = vec![DeviceRequest { kind: "gpu".into(), models: vec![], count: 1, milli: 1_000 }];
    cluster.deploy(0, &[("web", web)]);
    cluster.until("six devices of eight are in use", 5, |f| f.is_up("web", 6));
    cluster.run(Duration::from_secs(5));
    let view = cluster.hosts[0].node.as_ref().expect("it runs").view();
    let one_more = ask::suppose(view, &[], &[Change::Add { like: "n0".into(), count: 1 }]).expect("an answer");
    assert_eq!((one_more.moves, one_more.headroom.device_milli), (2, 6_000), "{one_more:#?}");
}

/// Returns two full hosts. `web` has a higher priority than all other replicas.
fn full() -> Cluster {
    let mut cluster = Cluster::new(2);
    cluster.deploy(0, &[("web", sized(1, 7, 500)), ("bulk", sized(3, 0, 500))]);
    cluster.until("both hosts are full", 5, |f| f.is_up("web", 1) && f.is_up("bulk", 3));
    cluster.run(Duration::from_secs(5));
    cluster
}

/// Returns the host of each replica, and the total number of starts.
fn state(cluster: &Cluster) -> (Vec<(String, usize)>, usize) {
    let of = |service| cluster.placed(service).into_iter().map(move |(slot, host)| (format!("{service}.{slot}"), host));
    (of("web").chain(of("bulk")).collect(), cluster.hosts.iter().map(|host| host.starts.len()).sum())
}

#[test]
fn drain_without_room_moves_and_preempts_nothing() {
    let mut cluster = full();
    let before = state(&cluster);
    let on = cluster.placed("web")[0].1;
    let drain = [Change::Drain(format!("node=n{on}"))];
    unanimous(everywhere(&cluster, |view| text(&ask::suppose(view, &[], &drain).expect("an answer"))));
    let view = cluster.hosts[0].node.as_ref().expect("it runs").view();
    let supposed = ask::suppose(view, &[], &drain).expect("an answer");
    assert_eq!((supposed.moves, supposed.unplaceable, supposed.changes.len()), (0, 2, 2), "{supposed:#?}");
    assert!(supposed.names_empty.is_empty() && supposed.names_change.is_empty(), "{supposed:#?}");
    let here = format!("n{on}");
    for change in &supposed.changes {
        assert_eq!((change.action.as_str(), &change.from, &change.to), ("stay", &here, &here), "{supposed:#?}");
        assert_eq!(change.why[0], "1 node: not enough cpu: asks 0.5, 0 left");
    }
    order(&mut cluster, on, OrderEdit::Drain { deadline: None });
    cluster.run(Duration::from_secs(30));
    assert_eq!(state(&cluster), before, "{}", cluster.describe());
}

#[test]
fn start_first_update_without_room_warns_and_preempts_nothing() {
    let mut cluster = full();
    let before = state(&cluster);
    let mut newer = sized(1, 7, 500);
    newer.spec.environment.insert("A".into(), "1".into());
    let wanted = [("web", newer), ("bulk", sized(3, 0, 500))];
    let update = UpdatePolicy { order: UpdateOrder::StartFirst, ..UpdatePolicy::default() };
    let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
    let policies = BTreeMap::from([(name("web"), policy), (name("bulk"), policy)]);
    let plan = |view: &crate::view::View| {
        ask::plan(view, &[], &stack(), &file(&wanted), &policies).expect("it can be deployed")
    };
    unanimous(everywhere(&cluster, |view| text(&plan(view))));
    let planned = plan(cluster.hosts[0].node.as_ref().expect("it runs").view());
    let changes: Vec<_> =
        planned.changes.iter().map(|change| (change.replica.as_str(), change.action.as_str())).collect();
    assert_eq!((planned.keep, planned.waiting, changes), (3, 1, vec![("shop/web.1", "stay")]), "{planned:#?}");
    let expected = "shop/web: 1 of 1 replicas stay as they are, since there is no room yet for the new ones; \
                nearest miss: 2 nodes: not enough cpu: asks 0.5, 0 left";
    let warnings = written(&cluster.deploy_with(1, &wanted, policy)).warnings.join("\n");
    assert!(warnings.contains(expected), "{warnings}");
    cluster.run(Duration::from_secs(30));
    assert_eq!(state(&cluster), before, "{}", cluster.describe());
}

#[test]
fn capacity_freed_by_deploy_goes_to_higher_priority_in_other_stack() {
    let mut cluster = Cluster::new(2);
    cluster.deploy(0, &[("old", sized(4, 5, 500))]);
    cluster.until("both hosts are full", 5, |f| f.is_up("old", 4));
    let lab = StackName::new("lab").expect("a name");
    let services = file(&[("db", sized(2, 5, 500))]);
    let policies = BTreeMap::new();
    let ack = Ack::Default;
    let timeout = Duration::from_secs(5);
    let request =
        Request::Deploy { stack: lab, services, policies, waves: None, options: Default::default(), ack, timeout };
    let request = cluster.request(0, request);
    written(&cluster.reply(request));
    cluster.run(Duration::from_secs(5));
    let wanted = |priority| [("old", sized(3, 5, 500)), ("new", sized(1, priority, 500))];
    let plan = |view: &crate::view::View, priority| {
        ask::plan(view, &[], &stack(), &file(&wanted(priority)), &BTreeMap::new()).expect("it can be deployed")
    };
    unanimous(everywhere(&cluster, |view| text(&plan(view, 0))));
    let view = cluster.hosts[1].node.as_ref().expect("it runs").view();
    fn words(planned: &ask::Planned) -> Vec<(String, &str)> {
        let service = |replica: &str| replica.split('.').next().unwrap_or_default().to_string();
        planned.changes.iter().map(|change| (service(&change.replica), change.action.as_str())).collect()
    }
    let own = |new| [("shop/new".to_string(), new), ("shop/old".to_string(), "stop")];
    assert_eq!(words(&plan(view, 9)), own("start"), "it outranks the waiting replicas");
    let planned = plan(view, 0);
    let (first, rest) = planned.changes.split_first().expect("something changes");
    assert_eq!((first.action.as_str(), &first.to), ("start", &rest[1].from), "{planned:#?}");
    assert_eq!(words(&planned)[1..], own("wait"), "one of the two keeps waiting: {planned:#?}");
    assert!(planned.warnings.iter().all(|warning| warning.starts_with("shop/new: ")), "{planned:#?}");
    cluster.deploy(1, &wanted(0));
    let up = |f: &Cluster, n: usize| -> Vec<(String, String)> {
        let rows = f.ps(n).into_iter().filter(|row| row.service == "lab/db" && row.ready);
        rows.map(|row| (row.replica, row.node)).collect()
    };
    cluster.until("another stack has the room", 20, |f| (0..2).all(|n| !up(f, n).is_empty()));
    cluster.run(Duration::from_secs(10));
    for n in 0..2 {
        assert_eq!(up(&cluster, n), [(first.replica.clone(), first.to.clone())], "{}", cluster.describe());
    }
    assert!(cluster.placed("new").is_empty(), "{}", cluster.describe());
}

#[test]
fn suppose_predicts_lease_loss_without_voter_majority() {
    let voters = |f: &Cluster, n: usize| f.hosts[n].node.as_ref().expect("it runs").voters().voters.clone();
    let suppose = |f: &Cluster, n: usize, changes: &[Change]| {
        ask::suppose(f.hosts[n].node.as_ref().expect("it runs").view(), &voters(f, n), changes).expect("an answer")
    };
    let mut cluster = Cluster::new(4);
    cluster.until("three of them vote", 120, |f| (0..4).all(|n| voters(f, n).len() == 3));
    let mut leased = service(4);
    leased.spec.prefer = Prefer::Majority;
    let wanted = [("db", leased), ("web", service(4))];
    cluster.deploy(0, &wanted);
    cluster.until("all is up", 60, |f| f.is_up("db", 4) && f.is_up("web", 4));
    cluster.run(Duration::from_secs(5));
    let host = |voter: NodeId| cluster.hosts.iter().position(|host| host.id == voter).expect("one of the cluster");
    let lost: Vec<usize> = voters(&cluster, 0).into_iter().skip(1).map(host).collect();
    let lose = [Change::Lose(format!("node=n{},n{}", lost[0], lost[1]))];
    unanimous((0..4).map(|n| text(&suppose(&cluster, n, &lose))).collect());
    let supposed = suppose(&cluster, 0, &lose);
    let ends = supposed.changes.iter().filter(|change| change.action == "wait");
    let ends: Vec<(String, String)> = ends.map(|change| (change.replica.clone(), change.from.clone())).collect();
    let runs = cluster.placed("db").into_iter().map(|(slot, host)| (format!("shop/db.{slot}"), format!("n{host}")));
    assert_eq!(ends, runs.collect::<Vec<_>>(), "all of it, wherever it runs: {supposed:#?}");
    let moves = cluster.placed("web").into_iter().filter(|(_, host)| lost.contains(host)).count();
    assert_eq!((supposed.moves, supposed.unplaceable), (moves, 4), "{supposed:#?}");
    assert!(supposed.names_empty.contains(&"shop/db".to_string()), "{supposed:#?}");
    lost.iter().for_each(|n| cluster.kill(*n));
    cluster.until("only db stops", 90, |f| f.placed("db").is_empty() && f.is_up("web", 4));
    cluster.run(Duration::from_secs(30));
    assert!(cluster.placed("db").is_empty() && cluster.is_up("web", 4), "{}", cluster.describe());
    for n in (0..4).filter(|n| !lost.contains(n)) {
        let waiting = cluster.ps(n).into_iter().filter(|row| row.phase == "waiting").map(|row| row.replica);
        assert!(waiting.eq(ends.iter().map(|(replica, _)| replica.clone())), "{}", cluster.describe());
        let details = cluster.ps(n).into_iter().filter(|row| row.phase == "waiting").map(|row| row.detail);
        assert_eq!(unanimous(details.collect()), "no majority of the voting nodes is up: 1 of 3");
        assert_eq!(suppose(&cluster, n, &[]).changes, [], "it waits already");
        let view = cluster.hosts[n].node.as_ref().expect("it runs").view();
        let planned = ask::plan(view, &voters(&cluster, n), &stack(), &file(&wanted), &BTreeMap::new());
        let planned = planned.expect("it can be deployed");
        assert_eq!((planned.keep, planned.waiting), (4, 4), "{planned:#?}");
    }
}

/// Deploys another version and asserts that each replica lands where the plan predicted.
fn assert_update_as_planned(cluster: &mut Cluster, number: &str, mut wanted: Service, order: UpdateOrder) {
    wanted.spec.environment.insert("A".into(), number.into());
    let wanted = [("web", wanted)];
    let update = UpdatePolicy { order, ..UpdatePolicy::default() };
    let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
    cluster.run(Duration::from_secs(10));
    let policies = BTreeMap::from([(name("web"), policy)]);
    let view = cluster.hosts[0].node.as_ref().expect("it runs").view();
    let planned = ask::plan(view, &[], &stack(), &file(&wanted), &policies).expect("it can be deployed");
    let mut expected = [targets(&planned.changes, "move"), targets(&planned.changes, "replace")].concat();
    expected.sort();
    cluster.deploy_with(0, &wanted, policy);
    cluster.until("all are new", 90, |f| {
        let mut running = f.hosts.iter().flat_map(|host| host.running.values());
        running.all(|spec| spec.environment.get("A").is_some_and(|a| a == number)) && f.is_up("web", expected.len())
    });
    assert_eq!(cluster.placed("web"), expected, "{planned:#?}");
}

#[test]
fn start_first_update_matches_plan() {
    let mut cluster = Cluster::new(5);
    cluster.deploy(0, &[("web", service(6))]);
    cluster.until("six are up", 5, |f| f.is_up("web", 6));
    // A replaced replica keeps running for a second, while the next slots are placed.
    for number in ["1", "2", "3", "4"] {
        assert_update_as_planned(&mut cluster, number, service(6), UpdateOrder::StartFirst);
    }
}

#[test]
fn moves_forced_by_new_constraint_match_plan() {
    let mut cluster = Cluster::new(4);
    cluster.deploy(0, &[("web", service(14))]);
    cluster.until("all are up", 5, |f| f.is_up("web", 14));
    let mut constrained = service(14);
    let attribute = "node.labels.zone".to_string();
    let op = ConstraintOp::NotEqual;
    constrained.spec.constraints = vec![Constraint { attribute, op, value: "z3".into() }];
    assert_update_as_planned(&mut cluster, "1", constrained, UpdateOrder::StopFirst);
}

#[test]
fn cordoned_or_tainted_node_updates_in_place_as_planned() {
    let taint = OrderEdit::Taint { set: vec![Taint::parse("old").expect("a taint")], remove: vec![] };
    for edit in [OrderEdit::Cordon, taint] {
        let mut cluster = Cluster::new(2);
        cluster.deploy(0, &[("web", service(4))]);
        cluster.until("all are up", 5, |f| f.is_up("web", 4));
        order(&mut cluster, 1, edit);
        let before = cluster.placed("web");
        assert!(before.iter().any(|(_, host)| *host == 1), "{before:?}");
        assert_update_as_planned(&mut cluster, "1", service(4), UpdateOrder::StopFirst);
        assert_eq!(cluster.placed("web"), before);
    }
    // A global slot cannot start on another node, whatever the update order.
    let mut cluster = Cluster::new(1);
    let mut agent = service(1);
    agent.mode = Mode::Global;
    cluster.deploy(0, &[("agent", agent.clone())]);
    cluster.until("it is up", 5, |f| f.is_up("agent", 1));
    order(&mut cluster, 0, OrderEdit::Cordon);
    for (number, order) in [("1", UpdateOrder::StopFirst), ("2", UpdateOrder::StartFirst)] {
        agent.spec.environment.insert("A".into(), number.into());
        let wanted = [("agent", agent.clone())];
        let update = UpdatePolicy { order, ..UpdatePolicy::default() };
        let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
        let policies = BTreeMap::from([(name("agent"), policy)]);
        let view = cluster.hosts[0].node.as_ref().expect("it runs").view();
        let planned = ask::plan(view, &[], &stack(), &file(&wanted), &policies).expect("it can be deployed");
        assert_eq!(targets(&planned.changes, "replace"), [("n0".to_string(), 0)], "{planned:#?}");
        let reply = cluster.deploy_with(0, &wanted, policy);
        assert!(written(&reply).warnings.is_empty(), "{reply:?}");
        let is_new = |spec: &StartSpec| spec.environment.get("A").is_some_and(|a| a == number);
        cluster.until("it is new", 20, |f| f.is_up("agent", 1) && f.hosts[0].running.values().all(is_new));
    }
}

#[test]
fn drain_moves_match_forecast() {
    let mut cluster = Cluster::new(4);
    cluster.deploy(0, &[("web", service(14))]);
    cluster.until("all are up", 5, |f| f.is_up("web", 14));
    cluster.run(Duration::from_secs(5));
    let before = cluster.placed("web");
    let view = cluster.hosts[0].node.as_ref().expect("it runs").view();
    let supposed = ask::suppose(view, &[], &[Change::Drain("node=n3".into())]).expect("an answer");
    order(&mut cluster, 3, OrderEdit::Drain { deadline: None });
    cluster.until("the node is empty", 60, |f| f.hosts[3].running.is_empty() && f.is_up("web", 14));
    let moved: Vec<_> = cluster.placed("web").into_iter().filter(|place| !before.contains(place)).collect();
    assert_eq!(moved, targets(&supposed.changes, "move"));
}

#[test]
fn update_that_needs_more_room_stops_one_replica_and_warns() {
    let mut cluster = Cluster::new(2);
    cluster.deploy(0, &[("web", sized(4, 0, 450))]);
    cluster.until("each host has two", 5, |f| f.is_up("web", 4));
    cluster.run(Duration::from_secs(5));
    let wanted = [("web", sized(4, 0, 750))];
    let stay = cluster.placed("web").split_off(1);
    let end = ["shop/web.1 wait", "shop/web.2 stay", "shop/web.3 stay", "shop/web.4 stay"];
    assert_eq!(planned_actions(&cluster, &wanted), end);
    let warnings = written(&cluster.deploy(1, &wanted)).warnings.join("\n");
    let miss = "nearest miss: 2 nodes: not enough cpu: asks 0.75, 0.55 left";
    let fragments = ["1 of 4 replicas have no node now and wait", "3 of 4 replicas stay as they are"];
    assert!(fragments.iter().all(|what| warnings.contains(what)) && warnings.matches(miss).count() == 2, "{warnings}");
    cluster.run(Duration::from_secs(30));
    assert_eq!(cluster.placed("web"), stay, "{}", cluster.describe());
    assert_eq!(planned_actions(&cluster, &wanted), end, "a second deploy does not advance the update");
    for host in &cluster.hosts {
        let rollout = query::rollouts(host.node.as_ref().expect("it runs")).remove(0);
        let why = "shop/web.1 waits: 2 nodes: not enough cpu: asks 0.75, 0.55 left";
        assert_eq!((rollout.state.as_str(), rollout.updated, rollout.detail.as_str()), ("updating", 0, why));
    }
}

#[test]
fn lost_replica_without_room_blocks_no_update_of_higher_slots() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("web", sized(3, 0, 600))]);
    cluster.until("each host has one", 5, |f| f.is_up("web", 3));
    let second = cluster.placed("web")[1].1;
    cluster.kill(second);
    cluster.run(Duration::from_secs(30));
    let mut newer = sized(3, 0, 600);
    newer.spec.environment.insert("A".into(), "1".into());
    let wanted = [("web", newer)];
    let survivor = (second + 1) % 3;
    let view = cluster.hosts[survivor].node.as_ref().expect("it runs").view();
    let planned = ask::plan(view, &[], &stack(), &file(&wanted), &BTreeMap::new()).expect("it can be deployed");
    let changes: Vec<_> =
        planned.changes.iter().map(|change| (change.replica.as_str(), change.action.as_str())).collect();
    assert_eq!(changes, [("shop/web.1", "replace"), ("shop/web.2", "wait"), ("shop/web.3", "replace")], "{planned:#?}");
    cluster.deploy(survivor, &wanted);
    cluster.run(Duration::from_secs(30));
    let running = cluster.hosts.iter().flat_map(|host| host.running.values());
    let mut running: Vec<_> =
        running.map(|spec| (spec.replica.slot.to_string(), spec.environment.contains_key("A"))).collect();
    running.sort();
    assert_eq!(running, [("1".to_string(), true), ("3".to_string(), true)], "{}", cluster.describe());
}

#[test]
fn plan_waits_for_a_lost_replica_that_a_node_has_refused() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("web", sized(3, 0, 600))]);
    cluster.until("each host has one", 5, |f| f.is_up("web", 3));
    let second = cluster.placed("web")[1].1;
    cluster.kill(second);
    cluster.run(Duration::from_secs(30));

    let mut view = cluster.hosts[(second + 1) % 3].node.as_ref().expect("it runs").view().clone();
    let revision = view.services()[&key("web")].revision;
    let refusal = RefusalView { revision, reason: RefusalReason::RestartsExhausted, holder: None, until: cluster.now };
    view.set_refusal(view.me(), &ReplicaKey { service: key("web"), slot: Slot::Number(2) }, Some(refusal));

    let mut newer = sized(3, 0, 600);
    newer.spec.environment.insert("A".into(), "1".into());
    let planned = ask::plan(&view, &[], &stack(), &file(&[("web", newer)]), &BTreeMap::new()).expect("a plan");
    let actions: Vec<_> = planned.changes.iter().map(|change| change.action.as_str()).collect();
    assert_eq!(actions, ["replace", "wait", "stay"], "{planned:#?}");
}

#[test]
fn every_unplaceable_replica_has_a_reason() {
    let mut cluster = Cluster::new(2);
    written(&cluster.deploy(0, &[("web", sized(200, 0, 5_000))]));
    cluster.run(Duration::from_secs(2));
    let details: Vec<String> = cluster.ps(1).into_iter().map(|row| row.detail).collect();
    let alike = details.iter().filter(|why| *why == "2 nodes: not enough cpu: asks 5, 1 left");
    assert_eq!((alike.count(), details.len()), (200, 200), "{:?}", details.first());
}

#[test]
fn cluster_export_omits_secrets() {
    let mut cluster = Cluster::new(1);
    let mut web = service(1);
    web.spec.workload = Workload::program("hunter2");
    web.spec.environment.insert("PASSWORD".into(), "hunter2".into());
    web.spec.health = Some(HealthCheck {
        probe: Probe::Command(vec!["hunter2".into()]),
        interval: Duration::from_secs(1),
        timeout: Duration::from_secs(1),
        retries: 3,
        start_period: Duration::ZERO,
    });
    written(&cluster.deploy(0, &[("web", web)]));
    cluster.run(Duration::from_secs(1));
    let export = query::cluster(cluster.hosts[0].node.as_ref().expect("it runs"));
    assert!(export.services.len() == 1 && !text(&export).contains("hunter2"), "{export:?}");
}
