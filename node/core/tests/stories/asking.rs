//! Placement is a function, hence it can be asked: before it happens, on any node, with the same answer.

use std::collections::BTreeMap;

use dunlin_core::contract::{Ack, Input, OrderEdit, Request, StartSpec};
use dunlin_core::jobs::cron::parse;
use dunlin_core::query::ask::{self, Change};
use dunlin_core::query::{self, ServiceRow};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Affinity, Constraint, ConstraintOp, Cron, DeviceGroup, DeviceRequest, HealthCheck, Job, Mode, Prefer, Probe,
    RestartCondition, RolloutPolicy, Service, ServiceName, Skew, StackName, Supply, Taint, UpdateOrder, UpdatePolicy,
    Workload,
};
use dunlin_gossip::time::Duration;

use crate::flock::{Flock, key, service, stack};
use crate::{order, written};

fn name(text: &str) -> ServiceName {
    ServiceName::new(text).expect("a name")
}

fn file(services: &[(&str, Service)]) -> BTreeMap<ServiceName, Service> {
    services.iter().map(|(text, service)| (name(text), service.clone())).collect()
}

fn sized(replicas: u32, priority: i32, cpu_milli: u64) -> Service {
    let mut service = service(replicas);
    (service.spec.priority, service.spec.reservation.cpu_milli) = (priority, cpu_milli);
    service
}

/// The answer of each node, as it would be printed.
fn everywhere(flock: &Flock, ask: impl Fn(&dunlin_core::view::View) -> String) -> Vec<String> {
    flock.hosts.iter().filter_map(|host| host.node.as_ref()).map(|node| ask(node.view())).collect()
}

fn only(mut answers: Vec<String>) -> String {
    let first = answers.pop().expect("a node");
    assert!(answers.iter().all(|answer| *answer == first), "nodes answer differently: {answers:#?} {first}");
    first
}

fn text<T: serde::Serialize>(value: &T) -> String {
    serde_json::to_string(value).expect("plain data")
}

/// The replica and where it goes, of each change with this word.
fn targets(changes: &[ask::Move], action: &str) -> Vec<(String, usize)> {
    let slot = |change: &ask::Move| change.replica.rsplit('.').next().unwrap_or_default().to_string();
    let host = |change: &ask::Move| change.to.trim_start_matches('n').parse().expect("a node of the flock");
    let mut found: Vec<_> =
        changes.iter().filter(|change| change.action == action).map(|change| (slot(change), host(change))).collect();
    found.sort();
    found
}

#[test]
fn what_a_plan_says_is_what_the_deploy_does_and_every_node_says_it() {
    let mut flock = Flock::new(4);
    flock.deploy(0, &[("db", service(2))]);
    flock.until("db is up", 3, |f| f.is_up("db", 2));
    flock.run(Duration::from_secs(5));
    let wanted = [("db", service(2)), ("web", service(3))];
    let plan = |view: &dunlin_core::view::View| ask::plan(view, &[], &stack(), &file(&wanted), &BTreeMap::new());
    only(everywhere(&flock, |view| text(&plan(view).expect("a plan"))));
    let planned = plan(flock.hosts[2].node.as_ref().expect("it runs").view()).expect("a plan");
    assert_eq!((planned.keep, planned.waiting, planned.changes.len()), (2, 0, 3));
    flock.deploy(1, &wanted);
    flock.until("web is up", 3, |f| f.is_up("web", 3));
    assert_eq!(flock.placed("web"), targets(&planned.changes, "start"));
    let mut newer = service(3);
    newer.spec.environment.insert("A".into(), "1".into());
    let changed = [("web", newer)];
    let view = flock.hosts[0].node.as_ref().expect("it runs").view();
    let planned = ask::plan(view, &[], &stack(), &file(&changed), &BTreeMap::new()).expect("a plan");
    let words: Vec<&str> = planned.changes.iter().map(|change| change.action).collect();
    assert_eq!(words, ["stop", "stop", "replace", "replace", "replace"], "{planned:?}");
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
fn what_a_loss_would_move_is_what_it_moves() {
    let mut flock = Flock::new(4);
    flock.deploy(0, &[("web", service(4))]);
    flock.until("web is up", 3, |f| f.is_up("web", 4));
    flock.run(Duration::from_secs(5));
    let before = flock.placed("web");
    let lost = before[0].1;
    let change = [Change::Lose(format!("node=n{lost}"))];
    only(everywhere(&flock, |view| text(&ask::suppose(view, &[], &change).expect("an answer"))));
    let view = flock.hosts[lost].node.as_ref().expect("it runs").view();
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
    assert_eq!(more.headroom.nodes, 7, "four that come, whoever they are like");
    flock.kill(lost);
    flock.until("all four are up elsewhere", 30, |f| f.is_up("web", 4));
    let moved: Vec<_> = flock.placed("web").into_iter().filter(|place| !before.contains(place)).collect();
    assert_eq!(moved, targets(&supposed.changes, "move"));
}

#[test]
fn replicas_are_counted_as_they_are_listed_and_each_service_says_why_it_waits() {
    let mut flock = Flock::new(3);
    let with_mode = |mode| {
        let mut service = service(1);
        (service.mode, service.spec.restart.condition) = (mode, RestartCondition::OnFailure);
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
    written(&flock.deploy(0, &services));
    flock.run(Duration::from_secs(70));
    for host in &flock.hosts {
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
fn what_stays_on_a_drained_node_says_why() {
    for (parallelism, seeking) in [(1, 1), (0, 3)] {
        let mut flock = Flock::new(2);
        order(&mut flock, 1, OrderEdit::Cordon);
        let update = UpdatePolicy { parallelism, ..UpdatePolicy::default() };
        flock.deploy_so(0, &[("web", service(3))], RolloutPolicy { update, ..RolloutPolicy::default() });
        flock.until("all are on one host", 10, |f| f.is_up("web", 3));
        order(&mut flock, 0, OrderEdit::Drain { deadline: None });
        flock.run(Duration::from_secs(5));
        let details: Vec<String> = flock.ps(1).into_iter().map(|row| row.detail).collect();
        let count = |words: &str| details.iter().filter(|detail| detail.starts_with(words)).count();
        assert_eq!((count("has to go: "), count("goes after others")), (seeking, 3 - seeking), "{details:?}");
    }
}

#[test]
fn a_name_that_never_had_an_address_loses_none() {
    let mut flock = Flock::new(2);
    let (mut silent, mut own) = (service(2), service(2));
    silent.spec.ports.clear();
    own.spec.local_ports.push(0);
    flock.deploy(0, &[("own", own), ("silent", silent), ("web", service(2))]);
    flock.until("all is up", 5, |f| ["own", "silent", "web"].iter().all(|name| f.is_up(name, 2)));
    flock.run(Duration::from_secs(5));
    let view = flock.hosts[0].node.as_ref().expect("it runs").view();
    let lose = |which: &str| ask::suppose(view, &[], &[Change::Lose(which.into())]).expect("an answer");
    let (one, all) = (lose("node=n0"), lose("node=n0,n1"));
    assert_eq!((one.moves, one.names_empty.len(), one.names_change.join(" ").as_str()), (3, 0, "shop/web"), "{one:#?}");
    assert_eq!((all.unplaceable, all.names_empty.join(" ").as_str()), (6, "shop/web"), "{all:#?}");
}

#[test]
fn what_nodes_that_come_would_take_for_their_share_is_told() {
    let mut flock = Flock::new(3);
    let mut settled = service(3);
    settled.spec.placing.stays = true;
    flock.deploy(0, &[("web", service(9)), ("db", settled)]);
    flock.until("all is up", 3, |f| f.is_up("web", 9) && f.is_up("db", 3));
    flock.run(Duration::from_secs(5));
    let add = |count| [Change::Add { like: "n1".into(), count }];
    only(everywhere(&flock, |view| text(&ask::suppose(view, &[], &add(1)).expect("an answer"))));
    let view = flock.hosts[0].node.as_ref().expect("it runs").view();
    let one = ask::suppose(view, &[], &add(1)).expect("an answer");
    // Twelve replicas of one size over four nodes.
    assert_eq!((one.moves, one.unplaceable), (3, 0), "{one:?}");
    let is_share =
        |change: &ask::Move| change.action == "move" && change.to == "new-1" && change.replica.starts_with("shop/web.");
    assert!(one.changes.iter().all(is_share), "{one:?}");
    assert_eq!(one.changes[0].why, ["its share of what runs"]);
    let from: std::collections::BTreeSet<&str> = one.changes.iter().map(|change| change.from.as_str()).collect();
    assert_eq!(from.len(), 3, "each gives one: {one:?}");
    assert_eq!(ask::suppose(view, &[], &add(3)).expect("an answer").moves, 6);
}

#[test]
fn an_explanation_names_the_rule_and_a_label_can_be_tried() {
    let mut flock = Flock::new(3);
    let mut picky = service(1);
    let (attribute, op) = ("node.labels.zone".to_string(), ConstraintOp::In);
    picky.spec.constraints = vec![Constraint { attribute, op, value: "z1, z9".into() }];
    flock.deploy(0, &[("web", picky)]);
    flock.until("web is up", 3, |f| f.is_up("web", 1));
    flock.run(Duration::from_secs(5));
    let explain = |view: &dunlin_core::view::View| ask::explain(view, "web.1");
    only(everywhere(&flock, |view| text(&explain(view).expect("an answer"))));
    let view = flock.hosts[0].node.as_ref().expect("it runs").view();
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
fn who_refused_it_lately_is_told_alike_by_clocks_that_differ() {
    let mut flock = Flock::new(3);
    flock.hosts[2].ahead = Duration::from_secs(15);
    flock.hosts.iter_mut().for_each(|host| host.broken = true);
    flock.deploy(0, &[("web", service(1))]);
    flock.run(Duration::from_secs(5));
    let words = "did not start: no such program";
    let asked = only(everywhere(&flock, |view| text(&ask::explain(view, "web.1").expect("it waits"))));
    assert_eq!(asked.matches(&format!("refused it lately: {words}")).count(), 3, "{asked}");
    let file = file(&[("web", service(1))]);
    let plan = |view: &dunlin_core::view::View| ask::plan(view, &[], &stack(), &file, &BTreeMap::new());
    let planned = only(everywhere(&flock, |view| text(&plan(view).expect("a plan").changes[0].why)));
    assert_eq!(planned, format!("[\"3 nodes: {words}\"]"));
    flock.hosts.iter_mut().for_each(|host| host.broken = false);
    flock.until("it is up", 30, |f| f.is_up("web", 1));
    flock.run(Duration::from_secs(2));
    // Who refused it tries it again once nobody else is left.
    let lose = [Change::Lose(format!("node=n{}", flock.placed("web")[0].1))];
    let lost = only(everywhere(&flock, |view| text(&ask::suppose(view, &[], &lose).expect("an answer"))));
    assert!(
        lost.contains(&format!("[\"refused it lately: {words}\"]")) && lost.contains("\"unplaceable\":0"),
        "{lost}"
    );
}

#[test]
fn devices_are_given_once_and_told_by_number() {
    let mut flock = Flock::new(2);
    let devices = vec![
        DeviceGroup { kind: "fpga".into(), model: String::new(), count: 1 },
        DeviceGroup { kind: "gpu".into(), model: "T4".into(), count: 2 },
    ];
    let mut header = flock.hosts[1].header.clone();
    header.supply = Supply { devices, ..Supply::default() };
    flock.later(1, Duration::ZERO, Input::Host(Box::new(header)));
    flock.run(Duration::from_secs(2));
    let asks = |count, milli| {
        let mut service = service(2);
        let models = vec!["T4".into()];
        service.spec.placing.devices = vec![DeviceRequest { kind: "gpu".into(), models, count, milli }];
        service
    };
    flock.deploy(0, &[("web", asks(1, 600))]);
    flock.until("both have a part", 3, |f| f.is_up("web", 2));
    assert!(flock.placed("web").iter().all(|(_, host)| *host == 1));
    let told = |f: &Flock| -> Vec<String> {
        let specs = f.hosts[1].running.values();
        let mut all: Vec<_> = specs.filter_map(|spec| spec.environment.get("DUNLIN_DEVICE_GPU").cloned()).collect();
        all.sort();
        all
    };
    assert_eq!(told(&flock), ["0", "1"], "600 and 600 thousandths do not fit on one");
    flock.deploy(0, &[("web", asks(1, 600)), ("whole", asks(1, 1_000))]);
    flock.run(Duration::from_secs(5));
    assert!(flock.placed("whole").is_empty());
    let waiting: Vec<_> = flock.ps(0).into_iter().filter(|row| row.phase == "waiting").collect();
    assert_eq!(waiting[0].detail, "2 nodes: not enough devices: asks 1 gpu (T4), 0 left");
}

#[test]
fn rules_about_others_hold_or_the_replica_waits_and_says_why() {
    let mut flock = Flock::new(3);
    let near = |anti| Affinity { stack: None, service: name("db"), label: None, anti, weight: None };
    let (mut cache, mut web, mut even) = (service(1), service(3), service(4));
    cache.spec.placing.affinities = vec![near(false)];
    web.spec.placing.affinities = vec![near(true)];
    web.spec.placing.max_per_node = Some(1);
    even.spec.placing.skews = vec![Skew { label: "zone".into(), most: 1 }];
    flock.deploy(0, &[("db", service(1))]);
    flock.until("db is up", 3, |f| f.is_up("db", 1));
    flock.deploy(1, &[("db", service(1)), ("cache", cache), ("web", web), ("even", even)]);
    flock.until("what can be is", 5, |f| f.is_up("cache", 1) && f.is_up("even", 4) && f.placed("web").len() == 2);
    flock.run(Duration::from_secs(10));
    let db = flock.placed("db")[0].1;
    assert_eq!(flock.placed("cache")[0].1, db);
    assert!(flock.placed("web").len() == 2 && flock.placed("web").iter().all(|(_, host)| *host != db));
    let waiting: Vec<_> = flock.ps(0).into_iter().filter(|row| row.phase == "waiting").collect();
    assert_eq!(waiting.len(), 1);
    assert_eq!(waiting[0].detail, "1 node: must keep away from shop/db; 2 nodes: max_replicas_per_node 1");
    let on: Vec<usize> = flock.placed("even").into_iter().map(|(_, host)| host).collect();
    assert!((0..3).all(|host| on.iter().filter(|at| **at == host).count() <= 2), "{on:?}");
    let mut circle = [service(1), service(1)];
    circle[0].spec.placing.affinities = vec![Affinity { service: name("b"), ..near(false) }];
    circle[1].spec.placing.affinities = vec![Affinity { service: name("a"), ..near(false) }];
    let [a, b] = circle;
    let (_, refused) = crate::refused(&flock.deploy(0, &[("a", a), ("b", b)]));
    assert!(refused.contains("shop/a: must be near b, which must be near to what must be near to it"), "{refused}");
}

#[test]
fn who_waits_for_company_is_there_once_it_comes() {
    let mut flock = Flock::new(1);
    let mut web = service(1);
    web.spec.placing.affinities =
        vec![Affinity { stack: None, service: name("db"), label: None, anti: false, weight: None }];
    // What is particular chooses first, and finds nobody there.
    flock.deploy(0, &[("db", service(1)), ("web", web)]);
    flock.until("both are there", 3, |f| f.is_up("db", 1) && f.is_up("web", 1));
}

#[test]
fn who_keeps_away_from_another_keeps_it_away_too() {
    let away = Affinity { stack: None, service: name("db"), label: None, anti: true, weight: None };
    let mut flock = Flock::new(3);
    let mut web = service(3);
    web.spec.placing.affinities = vec![away];
    let wanted = [("db", service(1)), ("web", web.clone())];
    let plan = |view: &dunlin_core::view::View| ask::plan(view, &[], &stack(), &file(&wanted), &BTreeMap::new());
    let planned = plan(flock.hosts[1].node.as_ref().expect("it runs").view()).expect("a plan");
    assert_eq!(planned.waiting, 0, "{planned:#?}");
    flock.deploy(0, &wanted);
    flock.until("both are there", 3, |f| f.is_up("db", 1) && f.is_up("web", 3));
    let apart = |f: &Flock| f.placed("web").iter().all(|(_, web)| f.placed("db").iter().all(|(_, db)| web != db));
    assert!(apart(&flock), "{}", flock.describe());
    // What comes later, and what fails over, finds no place beside it either, and says so.
    let lost = flock.placed("db")[0].1;
    flock.kill(lost);
    flock.run(Duration::from_secs(20));
    let other = (lost + 1) % 3;
    let waiting: Vec<_> = flock.ps(other).into_iter().filter(|row| row.phase == "waiting").collect();
    assert_eq!(waiting.len(), 1, "{}", flock.describe());
    assert_eq!(waiting[0].detail, "2 nodes: must keep away from shop/web");
    let asked = only(everywhere(&flock, |view| text(&ask::explain(view, "db.1").expect("it waits"))));
    assert!(asked.contains("must keep away from shop/web"), "{asked}");
    // It need not be told once there is room.
    web.mode = Mode::Replicated(1);
    flock.deploy(other, &[("db", service(1)), ("web", web)]);
    flock.until("db has a node to itself", 5, |f| f.is_up("db", 1) && f.is_up("web", 1));
    assert!(apart(&flock), "{}", flock.describe());
}

#[test]
fn what_makes_way_is_told_before_and_after_by_every_node() {
    let mut flock = Flock::new(2);
    let bulk = sized(4, 0, 500);
    flock.deploy(0, &[("bulk", bulk.clone())]);
    flock.until("both hosts are full", 5, |f| f.is_up("bulk", 4));
    let wanted = [("bulk", bulk), ("web", sized(1, 7, 400))];
    let plan = |view: &dunlin_core::view::View| ask::plan(view, &[], &stack(), &file(&wanted), &BTreeMap::new());
    only(everywhere(&flock, |view| text(&plan(view).expect("a plan"))));
    let planned = plan(flock.hosts[1].node.as_ref().expect("it runs").view()).expect("a plan");
    let made: Vec<(&str, bool)> =
        planned.changes.iter().map(|c| (c.action, c.why.iter().any(|why| why.starts_with("pre-empted by")))).collect();
    assert_eq!(made, [("wait", true), ("start", false)], "{planned:#?}");
    let (waits, starts) = (planned.changes[0].replica.clone(), planned.changes[1].to.clone());
    flock.deploy(1, &wanted);
    flock.until("what matters is up", 20, |f| f.is_up("web", 1));
    flock.run(Duration::from_secs(5));
    for host in &flock.hosts {
        let rows = query::allocations(host.node.as_ref().expect("it runs"));
        let web = rows.iter().find(|row| row.replica.ends_with("/web.1")).expect("it is there");
        let ended = rows.iter().find(|row| row.phase == "waiting").expect("one waits");
        assert_eq!((&web.node, &ended.replica), (&starts, &waits), "{}", flock.describe());
        assert!(ended.detail.contains(&format!("pre-empted by {}", web.replica)), "{}", ended.detail);
        assert_eq!(rows.iter().filter(|row| row.ready).count(), 4, "nothing else has ended: {}", flock.describe());
    }
    let asked = only(everywhere(&flock, |view| text(&ask::explain(view, "web.1").expect("it runs"))));
    assert!(asked.contains("would make way"), "{asked}");
}

/// What a plan would do with each replica, of which every node says the same.
fn told(flock: &Flock, wanted: &[(&str, Service)]) -> Vec<String> {
    let plan = |view: &dunlin_core::view::View| {
        ask::plan(view, &[], &stack(), &file(wanted), &BTreeMap::new()).expect("it can be deployed")
    };
    only(everywhere(flock, |view| text(&plan(view))));
    let planned = plan(flock.hosts[0].node.as_ref().expect("it runs").view());
    planned.changes.into_iter().map(|change| format!("{} {}", change.replica, change.action)).collect()
}

#[test]
fn what_one_replica_of_a_plan_gets_is_no_room_for_the_next() {
    let mut flock = Flock::new(1);
    flock.deploy(0, &[("bulk", sized(1, 0, 500))]);
    flock.until("half of the host is free", 5, |f| f.is_up("bulk", 1));
    let wanted = [("bulk", sized(1, 0, 500)), ("web", sized(2, 9, 500))];
    assert_eq!(told(&flock, &wanted), ["shop/bulk.1 wait", "shop/web.1 start", "shop/web.2 start"]);
    flock.deploy(0, &wanted);
    flock.until("so it is", 20, |f| f.is_up("web", 2) && f.placed("bulk").is_empty());
}

#[test]
fn what_made_way_in_a_plan_makes_room_once() {
    let mut flock = Flock::new(1);
    let bulk = sized(2, 0, 500);
    flock.deploy(0, &[("bulk", bulk.clone())]);
    flock.until("the host is full", 5, |f| f.is_up("bulk", 2));
    // The second gets what the first leaves of it, so that the third would not fit even in the place of all the rest.
    let wanted = [("api", sized(1, 9, 100)), ("db", sized(1, 8, 400)), ("web", sized(1, 7, 600)), ("bulk", bulk)];
    assert_eq!(told(&flock, &wanted), ["shop/api.1 start", "shop/bulk.1 wait", "shop/db.1 start", "shop/web.1 wait"]);
    // What gets a new revision makes way as well.
    let mut newer = sized(2, 0, 500);
    newer.spec.environment.insert("A".into(), "1".into());
    let wanted = [("bulk", newer), ("web", sized(1, 9, 500))];
    assert_eq!(told(&flock, &wanted), ["shop/bulk.1 wait", "shop/bulk.2 replace", "shop/web.1 start"]);
}

#[test]
fn a_plan_makes_room_for_as_many_replicas_as_nodes_do_at_once() {
    let mut flock = Flock::new(1);
    let small = |replicas, priority, cpu_milli| {
        let mut service = sized(replicas, priority, cpu_milli);
        service.spec.reservation.memory_bytes = 1 << 20;
        service
    };
    let bulk = small(66, 0, 15);
    flock.deploy(0, &[("bulk", bulk.clone())]);
    flock.until("the host is full", 20, |f| f.is_up("bulk", 66));
    let view = flock.hosts[0].node.as_ref().expect("it runs").view();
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
    // What nothing makes way for leaves the turns to others.
    let planned = plan(&[("bulk", bulk), ("huge", small(70, 9, 2_000)), ("web", small(1, 9, 15))]);
    assert_eq!(targets(&planned.changes, "start"), [("1".to_string(), 0)]);
    assert_eq!(why(&planned, "shop/huge."), vec![["1 node: not enough cpu: asks 2, 0.01 left"]; 70]);
}

#[test]
fn what_makes_way_before_its_update_is_told_once() {
    let mut flock = Flock::new(2);
    let bound = |priority, zone: &str| {
        let mut service = sized(1, priority, 700);
        let (attribute, op) = ("node.labels.zone".to_string(), ConstraintOp::Equal);
        service.spec.constraints = vec![Constraint { attribute, op, value: zone.into() }];
        service
    };
    let (mut low, mid) = (bound(0, "z1"), sized(1, 5, 700));
    flock.deploy(0, &[("low", low.clone())]);
    flock.until("one host has no room", 5, |f| f.is_up("low", 1));
    flock.deploy(0, &[("low", low.clone()), ("mid", mid.clone())]);
    flock.until("nor has the other", 5, |f| f.is_up("mid", 1));
    low.spec.environment.insert("A".into(), "1".into());
    let update = UpdatePolicy { order: UpdateOrder::StartFirst, ..UpdatePolicy::default() };
    let policies = BTreeMap::from([(name("low"), RolloutPolicy { update, ..RolloutPolicy::default() })]);
    let wanted = [("low", low), ("mid", mid), ("high", bound(9, "z0"))];
    let view = flock.hosts[0].node.as_ref().expect("it runs").view();
    let planned = ask::plan(view, &[], &stack(), &file(&wanted), &policies).expect("it can be deployed");
    let changes: Vec<_> = planned.changes.iter().map(|change| (change.replica.as_str(), change.action)).collect();
    assert_eq!(changes, [("shop/high.1", "start"), ("shop/low.1", "wait"), ("shop/mid.1", "move")], "{planned:#?}");
    assert_eq!((planned.keep, planned.waiting), (0, 1), "{planned:#?}");
    assert_eq!(planned.warnings.join("\n").matches("nearest miss").count(), 1, "{planned:#?}");
}

#[test]
fn what_an_update_has_begun_is_told_once() {
    let mut flock = Flock::new(2);
    let update = UpdatePolicy { order: UpdateOrder::StartFirst, ..UpdatePolicy::default() };
    let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
    let version = |number: &str| {
        let mut service = service(1);
        service.spec.environment.insert("A".into(), number.into());
        [("web", service)]
    };
    flock.deploy_so(0, &version("1"), policy);
    flock.until("the first is up", 5, |f| f.is_up("web", 1));
    let (services, policies) = (file(&version("2")), BTreeMap::from([(name("web"), policy)]));
    let (ack, timeout) = (Ack::Default, Duration::from_secs(5));
    let both = policies.clone();
    flock.request(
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
    let live = |f: &Flock| {
        let claims = f.hosts[0].node.as_ref().expect("it runs").view().of_service(&key("web"));
        claims.filter(|(_, _, alloc)| alloc.phase.is_live()).count()
    };
    flock.until("the second starts beside it", 10, |f| live(f) == 2);
    let view = flock.hosts[0].node.as_ref().expect("it runs").view();
    let told = |number| {
        let planned = ask::plan(view, &[], &stack(), &file(&version(number)), &policies).expect("it can be deployed");
        (planned.keep, planned.changes.len())
    };
    assert_eq!((told("2"), told("3")), ((1, 0), (0, 1)));
}

#[test]
fn what_an_update_has_not_come_to_is_asked_about_as_it_runs() {
    let mut flock = Flock::new(4);
    let version = |cpu_milli, op| {
        let mut service = sized(3, 0, cpu_milli);
        let attribute = "node.labels.zone".to_string();
        service.spec.constraints = vec![Constraint { attribute, op, value: "z0".into() }];
        [("web", service)]
    };
    let (order, delay) = (UpdateOrder::StartFirst, Duration::from_secs(1));
    let update = UpdatePolicy { order, delay, ..UpdatePolicy::default() };
    let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
    written(&flock.deploy_so(0, &version(100, ConstraintOp::NotEqual), policy));
    flock.until("the old ones are up", 5, |f| f.is_up("web", 3));
    // The only host that suits the new ones has room for one.
    written(&flock.deploy_so(0, &version(600, ConstraintOp::Equal), policy));
    flock.until("the first is new", 20, |f| f.placed("web")[0].1 == 0 && f.is_up("web", 3));
    flock.run(Duration::from_secs(5));
    let before = flock.placed("web");
    let suppose = |change: Change| {
        let change = [change];
        only(everywhere(&flock, |view| text(&ask::suppose(view, &[], &change).expect("an answer"))));
        let view = flock.hosts[0].node.as_ref().expect("it runs").view();
        ask::suppose(view, &[], &change).expect("an answer")
    };
    let add = suppose(Change::Add { like: "n1".into(), count: 1 });
    assert!(add.changes.is_empty() && add.names_change.is_empty(), "{add:#?}");
    let lose = |slot: usize| suppose(Change::Lose(format!("node=n{}", before[slot - 1].1)));
    let (second, third) = (lose(2), lose(3));
    assert_eq!((second.moves, second.unplaceable), (0, 1), "its turn has come: {second:#?}");
    assert_eq!((third.moves, third.unplaceable), (1, 0), "it has not: {third:#?}");
    flock.kill(before[2].1);
    flock.until("the third is up elsewhere", 30, |f| f.is_up("web", 3));
    let moved: Vec<_> = flock.placed("web").into_iter().filter(|place| !before.contains(place)).collect();
    assert_eq!(moved, targets(&third.changes, "move"));
}

#[test]
fn the_devices_of_what_moves_are_free_again_where_it_was() {
    let mut flock = Flock::new(2);
    for n in 0..2 {
        let devices = vec![DeviceGroup { kind: "gpu".into(), model: "T4".into(), count: 4 }];
        let mut header = flock.hosts[n].header.clone();
        header.supply = Supply { devices, ..Supply::default() };
        flock.later(n, Duration::ZERO, Input::Host(Box::new(header)));
    }
    flock.run(Duration::from_secs(2));
    let mut web = service(6);
    web.spec.placing.devices = vec![DeviceRequest { kind: "gpu".into(), models: vec![], count: 1, milli: 1_000 }];
    flock.deploy(0, &[("web", web)]);
    flock.until("six devices of eight are in use", 5, |f| f.is_up("web", 6));
    flock.run(Duration::from_secs(5));
    let view = flock.hosts[0].node.as_ref().expect("it runs").view();
    let one_more = ask::suppose(view, &[], &[Change::Add { like: "n0".into(), count: 1 }]).expect("an answer");
    assert_eq!((one_more.moves, one_more.headroom.device_milli), (2, 6_000), "{one_more:#?}");
}

/// Two hosts without any room left, of which `web` has some that matters more than all the rest.
fn full() -> Flock {
    let mut flock = Flock::new(2);
    flock.deploy(0, &[("web", sized(1, 7, 500)), ("bulk", sized(3, 0, 500))]);
    flock.until("both hosts are full", 5, |f| f.is_up("web", 1) && f.is_up("bulk", 3));
    flock.run(Duration::from_secs(5));
    flock
}

/// What runs where, and how often anything was started.
fn state(flock: &Flock) -> (Vec<(String, usize)>, usize) {
    let of = |service| flock.placed(service).into_iter().map(move |(slot, host)| (format!("{service}.{slot}"), host));
    (of("web").chain(of("bulk")).collect(), flock.hosts.iter().map(|host| host.starts.len()).sum())
}

#[test]
fn what_a_drain_finds_no_room_for_stays_and_ends_nothing() {
    let mut flock = full();
    let before = state(&flock);
    let on = flock.placed("web")[0].1;
    let drain = [Change::Drain(format!("node=n{on}"))];
    only(everywhere(&flock, |view| text(&ask::suppose(view, &[], &drain).expect("an answer"))));
    let view = flock.hosts[0].node.as_ref().expect("it runs").view();
    let supposed = ask::suppose(view, &[], &drain).expect("an answer");
    assert_eq!((supposed.moves, supposed.unplaceable, supposed.changes.len()), (0, 2, 2), "{supposed:#?}");
    assert!(supposed.names_empty.is_empty() && supposed.names_change.is_empty(), "{supposed:#?}");
    let here = format!("n{on}");
    for change in &supposed.changes {
        assert_eq!((change.action, &change.from, &change.to), ("stay", &here, &here), "{supposed:#?}");
        assert_eq!(change.why[0], "1 node: not enough cpu: asks 0.5, 0 left");
    }
    order(&mut flock, on, OrderEdit::Drain { deadline: None });
    flock.run(Duration::from_secs(30));
    assert_eq!(state(&flock), before, "{}", flock.describe());
}

#[test]
fn a_new_version_without_room_beside_the_old_one_is_warned_of_and_ends_nothing() {
    let mut flock = full();
    let before = state(&flock);
    let mut newer = sized(1, 7, 500);
    newer.spec.environment.insert("A".into(), "1".into());
    let wanted = [("web", newer), ("bulk", sized(3, 0, 500))];
    let update = UpdatePolicy { order: UpdateOrder::StartFirst, ..UpdatePolicy::default() };
    let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
    let policies = BTreeMap::from([(name("web"), policy), (name("bulk"), policy)]);
    let plan = |view: &dunlin_core::view::View| {
        ask::plan(view, &[], &stack(), &file(&wanted), &policies).expect("it can be deployed")
    };
    only(everywhere(&flock, |view| text(&plan(view))));
    let planned = plan(flock.hosts[0].node.as_ref().expect("it runs").view());
    let changes: Vec<_> = planned.changes.iter().map(|change| (change.replica.as_str(), change.action)).collect();
    assert_eq!((planned.keep, planned.waiting, changes), (3, 1, vec![("shop/web.1", "stay")]), "{planned:#?}");
    let told = "shop/web: 1 of 1 replicas stay as they are, since there is no room yet for the new ones; \
                nearest miss: 2 nodes: not enough cpu: asks 0.5, 0 left";
    let warnings = written(&flock.deploy_so(1, &wanted, policy)).warnings.join("\n");
    assert!(warnings.contains(told), "{warnings}");
    flock.run(Duration::from_secs(30));
    assert_eq!(state(&flock), before, "{}", flock.describe());
}

#[test]
fn room_that_a_file_leaves_goes_to_what_matters_more_in_another_stack() {
    let mut flock = Flock::new(2);
    flock.deploy(0, &[("old", sized(4, 5, 500))]);
    flock.until("both hosts are full", 5, |f| f.is_up("old", 4));
    let (lab, services) = (StackName::new("lab").expect("a name"), file(&[("db", sized(2, 5, 500))]));
    let (policies, ack, timeout) = (BTreeMap::new(), Ack::Default, Duration::from_secs(5));
    let request =
        Request::Deploy { stack: lab, services, policies, waves: None, options: Default::default(), ack, timeout };
    let request = flock.request(0, request);
    written(&flock.reply(request));
    flock.run(Duration::from_secs(5));
    let wanted = |priority| [("old", sized(3, 5, 500)), ("new", sized(1, priority, 500))];
    let plan = |view: &dunlin_core::view::View, priority| {
        ask::plan(view, &[], &stack(), &file(&wanted(priority)), &BTreeMap::new()).expect("it can be deployed")
    };
    only(everywhere(&flock, |view| text(&plan(view, 0))));
    let view = flock.hosts[1].node.as_ref().expect("it runs").view();
    let words = |planned: &ask::Planned| -> Vec<(String, &str)> {
        let service = |replica: &str| replica.split('.').next().unwrap_or_default().to_string();
        planned.changes.iter().map(|change| (service(&change.replica), change.action)).collect()
    };
    let own = |new| [("shop/new".to_string(), new), ("shop/old".to_string(), "stop")];
    assert_eq!(words(&plan(view, 9)), own("start"), "it matters more than what waits");
    let planned = plan(view, 0);
    let (first, rest) = planned.changes.split_first().expect("something changes");
    assert_eq!((first.action, &first.to), ("start", &rest[1].from), "{planned:#?}");
    assert_eq!(words(&planned)[1..], own("wait"), "of the two that wait one goes on waiting: {planned:#?}");
    assert!(planned.warnings.iter().all(|warning| warning.starts_with("shop/new: ")), "{planned:#?}");
    flock.deploy(1, &wanted(0));
    let up = |f: &Flock, n: usize| -> Vec<(String, String)> {
        let rows = f.ps(n).into_iter().filter(|row| row.service == "lab/db" && row.ready);
        rows.map(|row| (row.replica, row.node)).collect()
    };
    flock.until("another stack has the room", 20, |f| (0..2).all(|n| !up(f, n).is_empty()));
    flock.run(Duration::from_secs(10));
    for n in 0..2 {
        assert_eq!(up(&flock, n), [(first.replica.clone(), first.to.clone())], "{}", flock.describe());
    }
    assert!(flock.placed("new").is_empty(), "{}", flock.describe());
}

#[test]
fn what_stops_without_its_voters_is_told_before_by_every_node() {
    let voters = |f: &Flock, n: usize| f.hosts[n].node.as_ref().expect("it runs").voters().voters.clone();
    let suppose = |f: &Flock, n: usize, changes: &[Change]| {
        ask::suppose(f.hosts[n].node.as_ref().expect("it runs").view(), &voters(f, n), changes).expect("an answer")
    };
    let mut flock = Flock::new(4);
    flock.until("three of them vote", 120, |f| (0..4).all(|n| voters(f, n).len() == 3));
    let mut lone = service(4);
    lone.spec.prefer = Prefer::Majority;
    let wanted = [("db", lone), ("web", service(4))];
    flock.deploy(0, &wanted);
    flock.until("all is up", 60, |f| f.is_up("db", 4) && f.is_up("web", 4));
    flock.run(Duration::from_secs(5));
    let host = |voter: NodeId| flock.hosts.iter().position(|host| host.id == voter).expect("one of the flock");
    let lost: Vec<usize> = voters(&flock, 0).into_iter().skip(1).map(host).collect();
    let lose = [Change::Lose(format!("node=n{},n{}", lost[0], lost[1]))];
    only((0..4).map(|n| text(&suppose(&flock, n, &lose))).collect());
    let supposed = suppose(&flock, 0, &lose);
    let ends = supposed.changes.iter().filter(|change| change.action == "wait");
    let ends: Vec<(String, String)> = ends.map(|change| (change.replica.clone(), change.from.clone())).collect();
    let runs = flock.placed("db").into_iter().map(|(slot, host)| (format!("shop/db.{slot}"), format!("n{host}")));
    assert_eq!(ends, runs.collect::<Vec<_>>(), "all of it, wherever it runs: {supposed:#?}");
    let moves = flock.placed("web").into_iter().filter(|(_, host)| lost.contains(host)).count();
    assert_eq!((supposed.moves, supposed.unplaceable), (moves, 4), "{supposed:#?}");
    assert!(supposed.names_empty.contains(&"shop/db".to_string()), "{supposed:#?}");
    lost.iter().for_each(|n| flock.kill(*n));
    flock.until("that stops, and nothing else", 90, |f| f.placed("db").is_empty() && f.is_up("web", 4));
    flock.run(Duration::from_secs(30));
    assert!(flock.placed("db").is_empty() && flock.is_up("web", 4), "{}", flock.describe());
    for n in (0..4).filter(|n| !lost.contains(n)) {
        let waiting = flock.ps(n).into_iter().filter(|row| row.phase == "waiting").map(|row| row.replica);
        assert!(waiting.eq(ends.iter().map(|(replica, _)| replica.clone())), "{}", flock.describe());
        let told = flock.ps(n).into_iter().filter(|row| row.phase == "waiting").map(|row| row.detail);
        assert_eq!(only(told.collect()), "no majority of the voters is there: 1 of 3");
        assert_eq!(suppose(&flock, n, &[]).changes, [], "it waits already");
        let view = flock.hosts[n].node.as_ref().expect("it runs").view();
        let planned = ask::plan(view, &voters(&flock, n), &stack(), &file(&wanted), &BTreeMap::new());
        let planned = planned.expect("it can be deployed");
        assert_eq!((planned.keep, planned.waiting), (4, 4), "{planned:#?}");
    }
}

/// Deploys another version, of which each replica is to go where the plan says.
fn goes_as_planned(flock: &mut Flock, number: &str, mut wanted: Service, order: UpdateOrder) {
    wanted.spec.environment.insert("A".into(), number.into());
    let (wanted, update) = ([("web", wanted)], UpdatePolicy { order, ..UpdatePolicy::default() });
    let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
    flock.run(Duration::from_secs(10));
    let policies = BTreeMap::from([(name("web"), policy)]);
    let view = flock.hosts[0].node.as_ref().expect("it runs").view();
    let planned = ask::plan(view, &[], &stack(), &file(&wanted), &policies).expect("it can be deployed");
    let mut goes = [targets(&planned.changes, "move"), targets(&planned.changes, "replace")].concat();
    goes.sort();
    flock.deploy_so(0, &wanted, policy);
    flock.until("all are new", 90, |f| {
        let mut running = f.hosts.iter().flat_map(|host| host.running.values());
        running.all(|spec| spec.environment.get("A").is_some_and(|a| a == number)) && f.is_up("web", goes.len())
    });
    assert_eq!(flock.placed("web"), goes, "{planned:#?}");
}

#[test]
fn what_starts_first_goes_where_the_plan_says() {
    let mut flock = Flock::new(5);
    flock.deploy(0, &[("web", service(6))]);
    flock.until("six are up", 5, |f| f.is_up("web", 6));
    // What makes way runs on for a second, while the next ones choose.
    for number in ["1", "2", "3", "4"] {
        goes_as_planned(&mut flock, number, service(6), UpdateOrder::StartFirst);
    }
}

#[test]
fn what_an_update_drives_away_goes_where_the_plan_says() {
    let mut flock = Flock::new(4);
    flock.deploy(0, &[("web", service(14))]);
    flock.until("all are up", 5, |f| f.is_up("web", 14));
    let mut picky = service(14);
    let (attribute, op) = ("node.labels.zone".to_string(), ConstraintOp::NotEqual);
    picky.spec.constraints = vec![Constraint { attribute, op, value: "z3".into() }];
    goes_as_planned(&mut flock, "1", picky, UpdateOrder::StopFirst);
}

#[test]
fn what_runs_on_a_node_that_takes_nothing_new_is_updated_there_as_planned() {
    let taint = OrderEdit::Taint { set: vec![Taint::read("old").expect("a taint")], remove: vec![] };
    for edit in [OrderEdit::Cordon, taint] {
        let mut flock = Flock::new(2);
        flock.deploy(0, &[("web", service(4))]);
        flock.until("all are up", 5, |f| f.is_up("web", 4));
        order(&mut flock, 1, edit);
        let before = flock.placed("web");
        assert!(before.iter().any(|(_, host)| *host == 1), "{before:?}");
        goes_as_planned(&mut flock, "1", service(4), UpdateOrder::StopFirst);
        assert_eq!(flock.placed("web"), before);
    }
    // A slot that is such a node can begin nowhere else, whatever is to start first.
    let mut flock = Flock::new(1);
    let mut agent = service(1);
    agent.mode = Mode::Global;
    flock.deploy(0, &[("agent", agent.clone())]);
    flock.until("it is up", 5, |f| f.is_up("agent", 1));
    order(&mut flock, 0, OrderEdit::Cordon);
    for (number, order) in [("1", UpdateOrder::StopFirst), ("2", UpdateOrder::StartFirst)] {
        agent.spec.environment.insert("A".into(), number.into());
        let (wanted, update) = ([("agent", agent.clone())], UpdatePolicy { order, ..UpdatePolicy::default() });
        let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
        let policies = BTreeMap::from([(name("agent"), policy)]);
        let view = flock.hosts[0].node.as_ref().expect("it runs").view();
        let planned = ask::plan(view, &[], &stack(), &file(&wanted), &policies).expect("it can be deployed");
        assert_eq!(targets(&planned.changes, "replace"), [("n0".to_string(), 0)], "{planned:#?}");
        let reply = flock.deploy_so(0, &wanted, policy);
        assert!(written(&reply).warnings.is_empty(), "{reply:?}");
        let is_new = |spec: &StartSpec| spec.environment.get("A").is_some_and(|a| a == number);
        flock.until("it is new", 20, |f| f.is_up("agent", 1) && f.hosts[0].running.values().all(is_new));
    }
}

#[test]
fn what_leaves_a_drained_node_goes_where_it_was_said_to() {
    let mut flock = Flock::new(4);
    flock.deploy(0, &[("web", service(14))]);
    flock.until("all are up", 5, |f| f.is_up("web", 14));
    flock.run(Duration::from_secs(5));
    let before = flock.placed("web");
    let view = flock.hosts[0].node.as_ref().expect("it runs").view();
    let supposed = ask::suppose(view, &[], &[Change::Drain("node=n3".into())]).expect("an answer");
    order(&mut flock, 3, OrderEdit::Drain { deadline: None });
    flock.until("the node is empty", 60, |f| f.hosts[3].running.is_empty() && f.is_up("web", 14));
    let moved: Vec<_> = flock.placed("web").into_iter().filter(|place| !before.contains(place)).collect();
    assert_eq!(moved, targets(&supposed.changes, "move"));
}

#[test]
fn an_update_that_needs_more_room_ends_one_replica_and_says_so() {
    let mut flock = Flock::new(2);
    flock.deploy(0, &[("web", sized(4, 0, 450))]);
    flock.until("each host has two", 5, |f| f.is_up("web", 4));
    flock.run(Duration::from_secs(5));
    let (wanted, stay) = ([("web", sized(4, 0, 750))], flock.placed("web").split_off(1));
    let end = ["shop/web.1 wait", "shop/web.2 stay", "shop/web.3 stay", "shop/web.4 stay"];
    assert_eq!(told(&flock, &wanted), end);
    let warnings = written(&flock.deploy(1, &wanted)).warnings.join("\n");
    let miss = "nearest miss: 2 nodes: not enough cpu: asks 0.75, 0.55 left";
    let told_of = ["1 of 4 replicas have no node now and wait", "3 of 4 replicas stay as they are"];
    assert!(told_of.iter().all(|what| warnings.contains(what)) && warnings.matches(miss).count() == 2, "{warnings}");
    flock.run(Duration::from_secs(30));
    assert_eq!(flock.placed("web"), stay, "{}", flock.describe());
    assert_eq!(told(&flock, &wanted), end, "nor does it go on if it is deployed again");
    for host in &flock.hosts {
        let rollout = query::rollouts(host.node.as_ref().expect("it runs")).remove(0);
        let why = "shop/web.1 waits: 2 nodes: not enough cpu: asks 0.75, 0.55 left";
        assert_eq!((rollout.state, rollout.updated, rollout.detail.as_str()), ("updating", 0, why));
    }
}

#[test]
fn a_replica_without_room_holds_up_those_above_it_in_an_update() {
    let mut flock = Flock::new(3);
    flock.deploy(0, &[("web", sized(3, 0, 600))]);
    flock.until("each host has one", 5, |f| f.is_up("web", 3));
    let second = flock.placed("web")[1].1;
    flock.kill(second);
    flock.run(Duration::from_secs(30));
    let mut newer = sized(3, 0, 600);
    newer.spec.environment.insert("A".into(), "1".into());
    let (wanted, asked) = ([("web", newer)], (second + 1) % 3);
    let view = flock.hosts[asked].node.as_ref().expect("it runs").view();
    let planned = ask::plan(view, &[], &stack(), &file(&wanted), &BTreeMap::new()).expect("it can be deployed");
    let changes: Vec<_> = planned.changes.iter().map(|change| (change.replica.as_str(), change.action)).collect();
    assert_eq!(changes, [("shop/web.1", "replace"), ("shop/web.2", "wait"), ("shop/web.3", "stay")], "{planned:#?}");
    flock.deploy(asked, &wanted);
    flock.run(Duration::from_secs(30));
    let running = flock.hosts.iter().flat_map(|host| host.running.values());
    let mut running: Vec<_> =
        running.map(|spec| (spec.replica.slot.to_string(), spec.environment.contains_key("A"))).collect();
    running.sort();
    assert_eq!(running, [("1".to_string(), true), ("3".to_string(), false)], "{}", flock.describe());
}

#[test]
fn each_of_many_that_fit_nowhere_has_the_reason() {
    let mut flock = Flock::new(2);
    written(&flock.deploy(0, &[("web", sized(200, 0, 5_000))]));
    flock.run(Duration::from_secs(2));
    let told: Vec<String> = flock.ps(1).into_iter().map(|row| row.detail).collect();
    let alike = told.iter().filter(|why| *why == "2 nodes: not enough cpu: asks 5, 1 left");
    assert_eq!((alike.count(), told.len()), (200, 200), "{:?}", told.first());
}

#[test]
fn whoever_simulates_a_flock_is_told_no_passwords() {
    let mut flock = Flock::new(1);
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
    written(&flock.deploy(0, &[("web", web)]));
    flock.run(Duration::from_secs(1));
    let told = query::flock(flock.hosts[0].node.as_ref().expect("it runs"));
    assert!(told.services.len() == 1 && !text(&told).contains("hunter2"), "{told:?}");
}
