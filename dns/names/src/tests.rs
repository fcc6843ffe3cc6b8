use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Naming, NodeName, Protocol, PublishedPort, Reach, RevisionId, ServiceKey, ServiceName, Slot, StackName,
};
use dunlin_gossip::rng::Seed;

use crate::*;

fn key(service: &str) -> ServiceKey {
    ServiceKey { stack: StackName::new("shop").unwrap(), service: ServiceName::new(service).unwrap() }
}

fn instance(n: u8, port: Option<u16>) -> Instance {
    let ports = port.map(|outer| PublishedPort {
        name: "http".to_string(),
        protocol: Protocol::Tcp,
        inner: 80,
        outer,
        reach: Reach::Flock,
    });
    Instance {
        slot: Slot::Number(n.into()),
        node: NodeId([n; 16]),
        doubtful: false,
        revision: RevisionId(1),
        address: IpAddr::from([10, 0, 0, n]),
        second: None,
        ports: ports.into_iter().collect(),
    }
}

fn zone() -> Zone {
    let mut zone = Zone::new("dunlin.internal", "c1", 1).seen_from(NodeId([1; 16]));
    for n in 1..=3 {
        zone.apply(&NameChange::Node {
            node: NodeId([n; 16]),
            name: NodeName::new(&alloc::format!("N{n}")).unwrap(),
            address: Some(IpAddr::from([10, 0, 0, n])),
            second: None,
            labels: BTreeMap::from([("zone".to_string(), "a".to_string())]),
        });
    }
    let instances = vec![instance(1, Some(8001)), instance(2, Some(8002))];
    zone.apply(&NameChange::Service { about: About::default(), service: key("Web"), instances });
    zone.apply(&NameChange::Service {
        about: About::default(),
        service: key("worker"),
        instances: vec![instance(3, None)],
    });
    zone.apply(&NameChange::Service { about: About::default(), service: key("idle"), instances: vec![] });
    zone
}

fn ask(zone: &Zone, name: &str, wanted: Wanted) -> Answer {
    zone.answer(&Fqdn::parse(name), wanted, &mut Seed(1).rng())
}

fn found(zone: &Zone, name: &str, wanted: Wanted) -> Vec<alloc::string::String> {
    match ask(zone, name, wanted) {
        Answer::Found { answers, .. } => {
            let mut texts: Vec<_> = answers
                .iter()
                .map(|r| match &r.data {
                    Data::Address(a) => a.to_string(),
                    Data::Srv { port, target, .. } => alloc::format!("{port} {target}"),
                    Data::Ns(n) | Data::Ptr(n) => n.to_string(),
                    Data::Txt(t) => t.join(","),
                    Data::Soa { primary, .. } => primary.to_string(),
                    Data::Service { priority, port, target, .. } => alloc::format!("{priority} {port} {target}"),
                })
                .collect();
            texts.sort();
            texts
        }
        other => vec![alloc::format!("{other:?}").split('(').next().unwrap_or_default().to_string()],
    }
}

#[test]
fn every_form_of_name_answers() {
    let zone = zone();
    let check = |name: &str, wanted, expected: &[&str]| assert_eq!(found(&zone, name, wanted), expected, "{name}");
    check("web.shop.dunlin.internal", Wanted::A, &["10.0.0.1", "10.0.0.2"]);
    check("WEB.SHOP.DUNLIN.INTERNAL.", Wanted::A, &["10.0.0.1", "10.0.0.2"]);
    check("web.shop.dunlin.internal", Wanted::Aaaa, &["NoData"]);
    let both = ["8001 1.web.shop.n1.node.dunlin.internal.", "8002 2.web.shop.n2.node.dunlin.internal."];
    check("web.shop.dunlin.internal", Wanted::Srv, &both);
    check("_http._tcp.web.shop.dunlin.internal", Wanted::Srv, &both);
    check("_80._tcp.web.shop.dunlin.internal", Wanted::Srv, &both);
    check("_http._udp.web.shop.dunlin.internal", Wanted::Srv, &["NoName"]);
    check("_nosuch._tcp.web.shop.dunlin.internal", Wanted::Srv, &["NoName"]);
    check("_udp.web.shop.dunlin.internal", Wanted::Srv, &["NoName"]);
    check("_http._tcp.idle.shop.dunlin.internal", Wanted::Srv, &["NoData"]);
    check("_http._tcp.web.shop.dunlin.internal", Wanted::A, &["NoData"]);
    check("_tcp.web.shop.dunlin.internal", Wanted::A, &["NoData"]);
    check("2.web.shop.dunlin.internal", Wanted::A, &["10.0.0.2"]);
    check("9.web.shop.dunlin.internal", Wanted::A, &["NoName"]);
    check("worker.shop.dunlin.internal", Wanted::A, &["NoData"]);
    check("idle.shop.dunlin.internal", Wanted::A, &["NoData"]);
    check("none.shop.dunlin.internal", Wanted::A, &["NoName"]);
    check("shop.dunlin.internal", Wanted::A, &["NoData"]);
    check("nostack.dunlin.internal", Wanted::A, &["NoName"]);
    check("n1.node.dunlin.internal", Wanted::A, &["10.0.0.1"]);
    check("n1.node.dunlin.internal", Wanted::Txt, &["zone=a"]);
    check("n9.node.dunlin.internal", Wanted::A, &["NoName"]);
    check("node.dunlin.internal", Wanted::A, &["NoData"]);
    check("dunlin.internal", Wanted::Soa, &["ns.dunlin.internal."]);
    check("dunlin.internal", Wanted::Txt, &["cluster=c1"]);
    check("dunlin.internal", Wanted::A, &["NoData"]);
    check("web.shop.dunlin.internal", Wanted::Other, &["NoData"]);
    check("2.0.0.10.in-addr.arpa", Wanted::Ptr, &["n2.node.dunlin.internal."]);
    check("9.0.0.10.in-addr.arpa", Wanted::Ptr, &["NotOurs"]);
    check("example.org", Wanted::A, &["NotOurs"]);
    check("dunlin.internal", Wanted::Ns, &["ns.dunlin.internal."]);
}

#[test]
fn the_zone_s_servers_are_nodes_that_answer_on_port_53_where_they_do() {
    let address = |text: &str| text.parse::<IpAddr>().unwrap();
    let host = |n: u8, at: Option<&str>, second| NameChange::Node {
        node: NodeId([n; 16]),
        name: NodeName::new(&alloc::format!("n{n}")).unwrap(),
        address: at.map(address),
        second,
        labels: BTreeMap::new(),
    };
    let mut zone = zone();
    zone.apply(&host(3, Some("10.0.0.3"), Some(address("fd00::3"))));
    let check = |zone: &Zone, expected: &[(&str, &str)]| {
        let Answer::Found { answers, additional } = ask(zone, "dunlin.internal", Wanted::Ns) else { panic!("no NS") };
        let mut names: Vec<_> = answers.into_iter().map(|record| record.data).collect();
        names.sort();
        let glue: Vec<_> = additional.into_iter().map(|record| (record.name, record.data)).collect();
        let expected = expected.iter().map(|(name, at)| (Fqdn::parse(name), address(at)));
        assert!(names.iter().cloned().eq(expected.clone().map(|(name, _)| Data::Ns(name))), "{names:?}");
        assert!(glue.iter().cloned().eq(expected.map(|(name, at)| (name, Data::Address(at)))), "{glue:?}");
    };
    // Nobody is seen to answer there: the zone has the server that is asked.
    let alone = [("ns.dunlin.internal", "10.0.0.1")];
    check(&zone, &alone);
    // One answers at its second address only, one is no node of ours.
    let seen: BTreeSet<IpAddr> = ["10.0.0.2", "fd00::3", "10.0.0.9"].map(address).into();
    assert!(zone.delegate(seen.clone()) && !zone.delegate(seen));
    check(&zone, &[("n2.node.dunlin.internal", "10.0.0.2"), ("n3.node.dunlin.internal", "fd00::3")]);
    zone.apply(&host(3, None, None));
    check(&zone, &[("n2.node.dunlin.internal", "10.0.0.2")]);
    zone.apply(&NameChange::NodeGone(NodeId([2; 16])));
    check(&zone, &alone);
}

#[test]
fn of_many_servers_thirteen_are_named_and_this_one_first() {
    let mut zone = zone().seen_from(NodeId([9; 16]));
    let at = |n: u8| IpAddr::from([10, 0, 0, n]);
    for n in 4..=20 {
        zone.apply(&NameChange::Node {
            node: NodeId([n; 16]),
            name: NodeName::new(&alloc::format!("n{n}")).unwrap(),
            address: Some(at(n)),
            second: None,
            labels: BTreeMap::new(),
        });
    }
    zone.delegate((1..=20).map(at).collect());
    let Answer::Found { answers, additional } = ask(&zone, "dunlin.internal", Wanted::Ns) else { panic!("no NS") };
    let expected = [9].into_iter().chain(1..9).chain(10..14).map(|n| Data::Address(at(n)));
    assert!(additional.iter().map(|record| record.data.clone()).eq(expected), "{additional:?}");
    assert_eq!(answers.len(), additional.len());
}

#[test]
fn srv_brings_the_addresses_of_its_targets_and_they_resolve() {
    let zone = zone();
    let Answer::Found { answers, additional } = ask(&zone, "web.shop.dunlin.internal", Wanted::Srv) else {
        panic!("no answer");
    };
    for record in &answers {
        let Data::Srv { target, .. } = &record.data else { panic!("not an SRV") };
        assert!(additional.iter().any(|r| r.name == *target));
        assert!(matches!(ask(&zone, &target.to_string(), Wanted::A), Answer::Found { .. }));
    }
}

#[test]
fn what_is_gone_is_no_name_and_a_node_without_address_no_data() {
    let mut zone = zone();
    zone.apply(&NameChange::ServiceGone(key("Web")));
    assert_eq!(found(&zone, "web.shop.dunlin.internal", Wanted::A), ["NoName"]);
    zone.apply(&NameChange::Node {
        node: NodeId([1; 16]),
        name: NodeName::new("n1").unwrap(),
        address: None,
        second: None,
        labels: BTreeMap::new(),
    });
    assert_eq!(found(&zone, "n1.node.dunlin.internal", Wanted::A), ["NoData"]);
    zone.apply(&NameChange::NodeGone(NodeId([1; 16])));
    assert_eq!(found(&zone, "n1.node.dunlin.internal", Wanted::A), ["NoName"]);
}

#[test]
fn two_nodes_of_one_name_answer_the_same_whatever_the_order() {
    let change = |n: u8| NameChange::Node {
        node: NodeId([n; 16]),
        name: NodeName::new("twin").unwrap(),
        address: Some(IpAddr::from([10, 0, 0, n])),
        second: None,
        labels: BTreeMap::new(),
    };
    let build = |order: &[u8]| {
        let mut zone = Zone::new("d", "c", 1);
        order.iter().for_each(|n| zone.apply(&change(*n)));
        found(&zone, "twin.node.d", Wanted::A)
    };
    assert_eq!(build(&[7, 8]), build(&[8, 7]));
}

#[test]
fn a_name_is_a_node_s_own_while_it_is_down_and_its_twin_s_once_it_is_called_otherwise_or_gone() {
    let node = |n: u8, name: &str, last: Option<u8>| NameChange::Node {
        node: NodeId([n; 16]),
        name: NodeName::new(name).unwrap(),
        address: last.map(|last| IpAddr::from([10, 0, 0, last])),
        second: None,
        labels: BTreeMap::new(),
    };
    let mut zone = Zone::new("d", "c", 1);
    zone.apply(&node(8, "twin", Some(8)));
    for (change, leads_to) in [
        (node(7, "twin", Some(7)), "10.0.0.7"),
        (node(7, "twin", None), "NoData"),
        (node(7, "other", None), "10.0.0.8"),
        (node(7, "twin", Some(9)), "10.0.0.9"),
        (NameChange::NodeGone(NodeId([7; 16])), "10.0.0.8"),
    ] {
        zone.apply(&change);
        assert_eq!(found(&zone, "twin.node.d", Wanted::A), [leads_to], "{change:?}");
        let is_known = |last: u8| zone.has_node_at(IpAddr::from([10, 0, 0, last]));
        assert_eq!([7, 9].map(is_known), ["10.0.0.7", "10.0.0.9"].map(|at| at == leads_to), "{change:?}");
    }
}

#[test]
fn serials_grow_and_answers_are_shuffled_by_the_given_generator() {
    let mut zone = zone();
    let before = zone.soa();
    zone.apply(&NameChange::ServiceGone(key("idle")));
    assert_ne!(zone.soa(), before);
    let order = |seed| match zone.answer(&Fqdn::parse("web.shop.dunlin.internal"), Wanted::A, &mut Seed(seed).rng()) {
        Answer::Found { answers, .. } => answers,
        other => panic!("{other:?}"),
    };
    assert_eq!(order(1), order(1));
    assert!((0..20).any(|seed| order(seed) != order(1)), "never shuffled");
}

#[test]
fn places_told_one_by_one_equal_a_service_told_whole() {
    let key = key("web");
    let at = |n: u8, port: u16| instance(n, Some(port));
    let place = |i: &Instance| (i.slot, i.node);
    let mut zone = zone();
    zone.apply(&NameChange::Service {
        about: About::default(),
        service: key.clone(),
        instances: vec![at(1, 11), at(3, 13), at(5, 15)],
    });
    // One comes between, one moves to another port, one goes, and one that never was goes too.
    let come = [at(2, 12), at(3, 33)];
    let gone = [at(4, 14), at(5, 15)];
    for (places, instances) in [(&come[..], come.to_vec()), (&gone[..], Vec::new())] {
        let places = places.iter().map(place).collect();
        zone.apply(&NameChange::Places { service: key.clone(), places, instances });
    }
    assert_eq!(zone.instances(&key), Some(&[at(1, 11), at(2, 12), at(3, 33)][..]));
    zone.apply(&NameChange::ServiceGone(key.clone()));
    zone.apply(&NameChange::Places { service: key.clone(), places: vec![place(&come[0])], instances: come.to_vec() });
    assert_eq!(zone.instances(&key), None, "what is no service does not come back by a place of it");
}

#[test]
fn a_thousand_places_of_a_service_are_one_change() {
    let at = |n: u32| Instance { slot: Slot::Number(n), ..instance(1, Some(80)) };
    let told = |n: u32, instances| {
        let places = vec![(Slot::Number(n), NodeId([1; 16]))];
        NameChange::Places { service: key("web"), places, instances }
    };
    let whole = |instances| NameChange::Service { about: About::default(), service: key("web"), instances };
    let held: Vec<Instance> = (500..1_500).map(at).collect();
    // Of each place the last word counts: all come, and every third goes again.
    let come = (0..1_000).rev().map(|n| told(n, vec![at(n)]));
    let all: Vec<NameChange> = come.chain((0..1_000).step_by(3).map(|n| told(n, vec![]))).collect();
    let expected: Vec<Instance> = (0..1_500_u32).filter(|n| *n >= 1_000 || !n.is_multiple_of(3)).map(at).collect();
    let (mut zone, mut pending) = (zone(), Pending::default());
    zone.apply(&whole(held.clone()));
    all.iter().cloned().for_each(|change| pending.add(change));
    let together = pending.take();
    assert!(matches!(&together[..], [NameChange::Places { .. }]) && pending.is_empty());
    zone.apply(&together[0]);
    assert_eq!(zone.instances(&key("web")), Some(&expected[..]));
    // Where the whole was told just before they go into that; what came before it counts no more.
    let before = [told(1_600, vec![at(1_600)]), whole(held)];
    before.into_iter().chain(all).for_each(|change| pending.add(change));
    assert_eq!(pending.take(), [whole(expected)]);
    // Of what is gone there are no places.
    let gone = [NameChange::NodeGone(NodeId([9; 16])), NameChange::ServiceGone(key("web"))];
    gone.iter().rev().cloned().chain([told(7, vec![at(7)])]).for_each(|change| pending.add(change));
    assert_eq!(pending.take(), gone);
}

#[test]
fn a_service_that_is_renamed_by_letter_case_alone_keeps_its_names() {
    let mut zone = zone();
    let places = vec![(Slot::Number(1), NodeId([1; 16]))];
    zone.apply(&NameChange::ServiceGone(key("web")));
    zone.apply(&NameChange::Places { service: key("web"), places, instances: vec![] });
    assert_eq!(found(&zone, "web.shop.dunlin.internal", Wanted::A), ["10.0.0.1", "10.0.0.2"], "it is Web now");
}

#[test]
fn each_name_leaves_out_suspects_only_where_others_remain_of_what_it_chose() {
    let mut zone = labelled();
    let labels = BTreeMap::from([("canary".to_string(), "".to_string())]);
    let about = About { labels: BTreeMap::from([(RevisionId(2), labels)]), replicas: 2, ..About::default() };
    let web = |doubted: &[u8]| {
        let of = |n: u8| Instance { doubtful: doubted.contains(&n), ..instance(n, Some(8_000 + u16::from(n))) };
        let instances = vec![of(2), Instance { revision: RevisionId(2), ..of(3) }];
        NameChange::Service { about: about.clone(), service: key("web"), instances }
    };
    zone.apply(&web(&[3]));
    for whole in ["web.shop", "nearest.web.shop", "rr.web.shop"] {
        check(&zone, whole, Wanted::A, &["10.0.0.2"]);
    }
    check(&zone, "_web._tcp.shop", Wanted::Srv, &["8002 2.web.shop.n2.node.dunlin.internal."]);
    check(&zone, "web.shop", Wanted::Txt, &["stack=shop,service=web,kind=service,instances=1"]);
    for own in ["3.web.shop", "canary.web.shop", "b.zone.web.shop", "web.shop.n3.node", "nearest.3.web.shop"] {
        check(&zone, own, Wanted::A, &["10.0.0.3"]);
    }
    let why = |zone: &Zone, name: &str| {
        let choice = zone.choice(&zone.typed(name));
        choice.why_not(&instance(3, Some(8_003))).unwrap_or_default().to_string()
    };
    assert_eq!(why(&zone, "web.shop"), "its node is suspected to be down, and others remain");
    assert_eq!([why(&zone, "3.web.shop"), why(&zone, "canary.web.shop")], ["", ""]);
    assert_eq!(why(&zone, "2.web.shop"), "2 is neither its slot nor one of its labels");
    zone.apply(&web(&[2, 3]));
    check(&zone, "web.shop", Wanted::A, &["10.0.0.2", "10.0.0.3"]);
}

#[test]
fn an_instance_that_cannot_be_reached_hides_no_suspect_one_that_can() {
    let mut zone = zone();
    let instances = vec![instance(2, None), Instance { doubtful: true, ..instance(3, Some(8_003)) }];
    zone.apply(&NameChange::Service { about: About::default(), service: key("web"), instances });
    check(&zone, "web.shop", Wanted::A, &["10.0.0.3"]);
    check(&zone, "web.shop", Wanted::Srv, &["8003 3.web.shop.n3.node.dunlin.internal."]);
    let name = b"\x03web\x04shop\x06dunlin\x08internal\0";
    let question = [&[1, 2, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0][..], name, &[0, 1, 0, 1]].concat();
    let mut room = vec![0; MAX_PAYLOAD.into()];
    let quick = zone.quick(&question, false, false, &mut Seed(1).rng(), &mut room).unwrap();
    assert!(room[..quick.len].ends_with(&[0, 4, 10, 0, 0, 3]), "its address is the last record");
}

#[test]
fn of_a_service_that_no_message_holds_no_more_records_are_made_than_one_could_hold() {
    let most = instances::MOST;
    let count = u32::try_from(2 * most).unwrap();
    let mut zone = zone();
    // One in a hundred runs here, and of the rest one in three cannot be reached.
    let at = |n: u32| {
        let (node, is_reachable) = if n.is_multiple_of(100) { (1, true) } else { (3, !n.is_multiple_of(3)) };
        let address = IpAddr::from((0x0a01_0000 + n).to_be_bytes());
        Instance { slot: Slot::Number(n), address, ..instance(node, is_reachable.then_some(80)) }
    };
    let instances: Vec<Instance> = (0..count).map(at).collect();
    let reachable = instances.iter().filter(|instance| !instance.ports.is_empty()).count();
    zone.apply(&NameChange::Service { about: About::default(), service: key("web"), instances });
    let ask = |name: &str, wanted, seed| {
        let name = Fqdn::parse(&alloc::format!("{name}.dunlin.internal"));
        match zone.answer(&name, wanted, &mut Seed(seed).rng()) {
            Answer::Found { answers, .. } => answers,
            other => panic!("{other:?}"),
        }
    };
    let [one, other] = [1, 2].map(|seed| BTreeSet::from_iter(ask("web.shop", Wanted::Srv, seed)));
    assert!(one.len() == most && other.len() == most && one != other, "drawn anew each time");
    let is_here = |record: &Record| matches!(record.data, Data::Srv { priority: 0, .. });
    let near = ask("nearest.web.shop", Wanted::Srv, 1);
    assert_eq!((near.len(), near.iter().filter(|record| is_here(record)).count()), (most, most.div_ceil(50)));
    assert_eq!(ask("web.shop", Wanted::A, 1).len(), reachable, "four thousand addresses have room");
    let text = alloc::format!("stack=shop,service=web,kind=service,instances={count}");
    check(&zone, "web.shop", Wanted::Txt, &[&text]);
}

/// Three nodes in two zones, with labels, and replicas of `web` on the second and third.
fn labelled() -> Zone {
    let mut zone = zone();
    let node = |n: u8, labels: &[(&str, &str)]| NameChange::Node {
        node: NodeId([n; 16]),
        name: NodeName::new(&alloc::format!("n{n}")).unwrap(),
        address: Some(IpAddr::from([10, 0, 0, n])),
        second: None,
        labels: labels.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect(),
    };
    zone.apply(&node(1, &[("zone", "a"), ("disk", "SSD")]));
    zone.apply(&node(2, &[("zone", "a"), ("dns-weight", "9")]));
    zone.apply(&node(3, &[("zone", "b")]));
    let all = vec![instance(2, Some(8002)), instance(3, Some(8003))];
    zone.apply(&NameChange::Service { about: About::default(), service: key("web"), instances: all });
    zone
}

fn check(zone: &Zone, name: &str, wanted: Wanted, expected: &[&str]) {
    assert_eq!(found(zone, &alloc::format!("{name}.dunlin.internal"), wanted), expected, "{name}");
}

#[test]
fn instances_are_chosen_by_nearness_label_node_and_chance() {
    let mut zone = labelled();
    check(&zone, "nearest.web.shop", Wanted::A, &["10.0.0.2"]);
    let near = ["8002 2.web.shop.n2.node.dunlin.internal.", "8003 3.web.shop.n3.node.dunlin.internal."];
    check(&zone, "nearest.web.shop", Wanted::Srv, &near);
    let Answer::Found { answers, .. } = ask(&zone, "_http._tcp.nearest.web.shop.dunlin.internal", Wanted::Srv) else {
        panic!("no answer");
    };
    let ranks: BTreeMap<u16, (u16, u16)> = answers
        .iter()
        .filter_map(|r| match r.data {
            Data::Srv { priority, weight, port, .. } => Some((port, (priority, weight))),
            _ => None,
        })
        .collect();
    assert_eq!(
        ranks,
        BTreeMap::from([(8002, (1, 9)), (8003, (2, 1))]),
        "this node, this zone, the rest; weights by label"
    );
    check(&zone, "b.zone.web.shop", Wanted::A, &["10.0.0.3"]);
    check(&zone, "zone.web.shop", Wanted::A, &["NoData"]);
    check(&zone, "c.zone.web.shop", Wanted::A, &["NoName"]);
    check(&zone, "ssd.disk.web.shop", Wanted::A, &["NoName"]);
    check(&zone, "web.shop.n3.node", Wanted::A, &["10.0.0.3"]);
    check(&zone, "web.shop.n1.node", Wanted::A, &["NoName"]);
    check(&zone, "shop.n3.node", Wanted::A, &["NoData"]);
    check(&zone, "3.web.shop.n3.node", Wanted::A, &["10.0.0.3"]);
    check(&zone, "2.web.shop.n3.node", Wanted::A, &["NoName"]);
    check(&zone, "_http._tcp.rr.web.shop.n3.node", Wanted::Srv, &near[1..]);
    check(&zone, "_web._tcp.shop", Wanted::Srv, &near);
    check(&zone, "_web._udp.shop", Wanted::Srv, &["NoName"]);
    check(&zone, "_none._tcp.shop", Wanted::Srv, &["NoName"]);
    check(&zone, "_tcp.shop", Wanted::Srv, &["NoData"]);
    check(&zone, "_tcp.nostack", Wanted::Srv, &["NoName"]);
    check(&zone, "x.2.web.shop", Wanted::A, &["NoName"]);
    check(&zone, "rr.nearest.web.shop", Wanted::A, &["NoName"]);
    check(&zone, "web.shop", Wanted::Txt, &["stack=shop,service=web,kind=service,instances=2"]);
    check(&zone, "idle.shop", Wanted::Txt, &["stack=shop,service=idle,kind=service,instances=0"]);
    check(&zone, "2.web.shop", Wanted::Txt, &["node=n2,port.http=8002/tcp"]);
    check(
        &zone,
        "_http._tcp.web.shop",
        Wanted::Svcb,
        &["1 8002 2.web.shop.n2.node.dunlin.internal.", "1 8003 3.web.shop.n3.node.dunlin.internal."],
    );
    check(&zone, "web.shop", Wanted::Https, &["NoData"]);
    check(&zone, "ns", Wanted::A, &["10.0.0.1"]);
    let mut seen: Vec<_> = Vec::new();
    for seed in 0..40 {
        match zone.answer(&Fqdn::parse("rr.web.shop.dunlin.internal"), Wanted::Srv, &mut Seed(seed).rng()) {
            Answer::Found { answers, additional } => {
                assert_eq!((answers.len(), additional.len()), (1, 1));
                seen.extend(answers);
            }
            other => panic!("{other:?}"),
        }
    }
    seen.sort();
    seen.dedup();
    assert_eq!(seen.len(), 2, "each in its turn");
    zone.apply(&NameChange::Service {
        about: About::default(),
        service: key("web"),
        instances: vec![instance(1, Some(1)), instance(2, Some(2))],
    });
    check(&zone, "nearest.web.shop", Wanted::A, &["10.0.0.1"]);
    check(&zone, "ssd.disk.web.shop", Wanted::A, &["10.0.0.1"]);
}

#[test]
fn beyond_the_own_zone_the_shorter_round_trip_is_nearer() {
    let mut zone = Zone::new("dunlin.internal", "c1", 1).seen_from(NodeId([1; 16]));
    for (n, place) in [(1, "a"), (2, "b"), (3, "c"), (4, "c"), (5, "d")] {
        zone.apply(&NameChange::Node {
            node: NodeId([n; 16]),
            name: NodeName::new(&alloc::format!("n{n}")).unwrap(),
            address: Some(IpAddr::from([10, 0, 0, n])),
            second: None,
            labels: BTreeMap::from([("zone".to_string(), place.to_string())]),
        });
    }
    let all = (2..=5).map(|n| instance(n, Some(8_000 + u16::from(n)))).collect();
    zone.apply(&NameChange::Service { about: About::default(), service: key("web"), instances: all });
    let ranks = |zone: &Zone| {
        let found = ask(zone, "nearest.web.shop.dunlin.internal", Wanted::Srv);
        let Answer::Found { answers, .. } = found else { panic!("{found:?}") };
        let rank = |r: &Record| if let Data::Srv { priority, port, .. } = r.data { (port, priority) } else { (0, 0) };
        answers.iter().map(rank).collect::<BTreeMap<u16, u16>>()
    };
    assert_eq!(ranks(&zone), BTreeMap::from([(8002, 2), (8003, 2), (8004, 2), (8005, 2)]), "nothing is measured");
    let ms = core::time::Duration::from_millis;
    let measured = BTreeMap::from([(NodeId([2; 16]), ms(30)), (NodeId([3; 16]), ms(3))]);
    assert!(zone.measure(&measured) && !zone.measure(&measured));
    // The fourth is as far as the third, of the same zone; of the fifth nobody knows.
    assert_eq!(ranks(&zone), BTreeMap::from([(8002, 7), (8003, 4), (8004, 4), (8005, 16)]));
    check(&zone, "nearest.web.shop", Wanted::A, &["10.0.0.3", "10.0.0.4"]);
}

#[test]
fn an_address_of_its_own_leads_back_to_its_instance_and_to_nothing_once_it_is_gone() {
    let mut zone = zone();
    let own = |last: u8| Instance { address: IpAddr::from([172, 17, 0, last]), ..instance(2, Some(80)) };
    let ptr = |zone: &Zone, last: u8| found(zone, &alloc::format!("{last}.0.17.172.in-addr.arpa"), Wanted::Ptr);
    zone.apply(&NameChange::Service { about: About::default(), service: key("web"), instances: vec![own(5)] });
    assert_eq!(ptr(&zone, 5), ["2.web.shop.dunlin.internal."]);
    assert_eq!(found(&zone, "5.0.17.172.in-addr.arpa", Wanted::A), ["NoData"]);
    zone.apply(&NameChange::Service { about: About::default(), service: key("web"), instances: vec![own(6)] });
    assert_eq!((ptr(&zone, 5), ptr(&zone, 6)), (vec!["NotOurs".into()], vec!["2.web.shop.dunlin.internal.".into()]));
    zone.apply(&NameChange::ServiceGone(key("web")));
    assert_eq!(ptr(&zone, 6), ["NotOurs"]);
}

#[test]
fn a_stack_has_a_name_below_the_nodes_that_run_something_of_it() {
    let mut zone = zone();
    let mut rng = Seed(4).rng();
    let mut world: BTreeMap<(&str, &str), Vec<Instance>> = BTreeMap::new();
    for _ in 0..400 {
        let stack = ["blog", "mail"][usize::try_from(rng.below(2)).unwrap()];
        let name = ["a", "b", "c"][usize::try_from(rng.below(3)).unwrap()];
        let service = ServiceKey { stack: StackName::new(stack).unwrap(), service: ServiceName::new(name).unwrap() };
        if rng.below(3) == 0 {
            world.remove(&(stack, name));
            zone.apply(&NameChange::ServiceGone(service));
        } else {
            let count = rng.below(4);
            let mut on = |slot: u64| Instance {
                slot: Slot::Number(u32::try_from(slot).unwrap()),
                ..instance(1 + u8::try_from(rng.below(3)).unwrap(), None)
            };
            let instances: Vec<Instance> = (0..count).map(&mut on).collect();
            world.insert((stack, name), instances.clone());
            zone.apply(&NameChange::Service { about: About::default(), service, instances });
        }
        for (stack, n) in [("blog", 1), ("blog", 2), ("blog", 3), ("mail", 1), ("mail", 2), ("mail", 3)] {
            let mut all = world.iter().filter(|((of, _), _)| *of == stack).flat_map(|(_, instances)| instances);
            let expected = if all.any(|i| i.node == NodeId([n; 16])) { "NoData" } else { "NoName" };
            check(&zone, &alloc::format!("{stack}.n{n}.node"), Wanted::A, &[expected]);
        }
    }
}

#[test]
fn a_slot_is_named_by_its_number_as_it_is_written() {
    let zone = zone();
    check(&zone, "2.web.shop", Wanted::A, &["10.0.0.2"]);
    for wrong in ["02", "+2", "2-", "-2", "0-2", "3"] {
        check(&zone, &alloc::format!("{wrong}.web.shop"), Wanted::A, &["NoName"]);
    }
}

#[test]
fn any_is_answered_with_one_type() {
    let zone = zone();
    let Answer::Found { answers, .. } = ask(&zone, "n1.node.dunlin.internal", Wanted::Any) else { panic!("no answer") };
    assert!(matches!(answers[..], [Record { data: Data::Address(_), .. }]), "{answers:?}");
}

#[test]
fn an_exported_zone_answers_to_each_of_its_names() {
    let zone = zone();
    let records = zone.export();
    assert!(matches!(records[0].data, Data::Soa { .. }));
    for record in &records {
        let wanted = match &record.data {
            Data::Address(IpAddr::V4(_)) => Wanted::A,
            Data::Address(IpAddr::V6(_)) => Wanted::Aaaa,
            Data::Srv { .. } => Wanted::Srv,
            Data::Service { is_https: true, .. } => Wanted::Https,
            Data::Service { .. } => Wanted::Svcb,
            Data::Soa { .. } => Wanted::Soa,
            Data::Ns(_) => Wanted::Ns,
            Data::Txt(_) => Wanted::Txt,
            Data::Ptr(_) => Wanted::Ptr,
        };
        let Answer::Found { answers, .. } = ask(&zone, &record.name.to_string(), wanted) else {
            panic!("{record} is not answered");
        };
        assert!(answers.contains(record), "{record}");
    }
    let text: Vec<_> = records.iter().map(ToString::to_string).collect();
    assert!(text.contains(
        &"_http._tcp.web.shop.dunlin.internal. 1 IN SRV 0 1 8002 2.web.shop.n2.node.dunlin.internal.".to_string()
    ));
}

#[test]
fn names_of_the_greatest_length_have_only_records_that_dns_can_say() {
    let long = |letter: &str| letter.repeat(63);
    let filled = |domain: &str| {
        let mut zone = Zone::new(domain, "c1", 1).seen_from(NodeId([1; 16]));
        zone.apply(&NameChange::Node {
            node: NodeId([1; 16]),
            name: NodeName::new(&long("n")).unwrap(),
            address: Some(IpAddr::from([10, 0, 0, 1])),
            second: None,
            labels: BTreeMap::new(),
        });
        let (stack, service) = (StackName::new(&long("t")).unwrap(), ServiceName::new(&long("s")).unwrap());
        let mut web = instance(1, Some(8_001));
        web.ports[0].name = long("p");
        let service = ServiceKey { stack, service };
        zone.apply(&NameChange::Service { about: About::default(), service, instances: vec![web] });
        zone
    };
    let name = |domain: &str| alloc::format!("{}.{}.{domain}", long("s"), long("t"));
    let zone = filled("dunlin.internal");
    let target = alloc::format!("8001 1.{}.{}.{}.node.dunlin.internal.", long("s"), long("t"), long("n"));
    assert_eq!(found(&zone, &name("dunlin.internal"), Wanted::Srv), [target]);
    // With a sign in front such a name is no label any more; others with the same records are.
    let records = zone.export();
    assert!(records.iter().filter(|record| matches!(record.data, Data::Srv { .. })).count() > 2, "{records:?}");
    for record in &records {
        let target = match &record.data {
            Data::Srv { target, .. } | Data::Service { target, .. } | Data::Ns(target) => target,
            _ => &record.name,
        };
        assert!(record.name.wire().is_some() && target.wire().is_some(), "{record}");
    }
    // Its replica's name on its node would have 268 bytes.
    let domain = alloc::format!("{}.example", "d".repeat(60));
    let zone = filled(&domain);
    assert_eq!(found(&zone, &name(&domain), Wanted::A), ["10.0.0.1"]);
    assert_eq!(found(&zone, &name(&domain), Wanted::Srv), ["NoData"]);
}

#[test]
fn localhost_and_all_below_it_is_the_host_of_who_asks() {
    let zone = zone();
    for name in ["localhost", "LOCALHOST.", "db.localhost"] {
        assert_eq!(found(&zone, name, Wanted::A), ["127.0.0.1"], "{name}");
        assert_eq!(found(&zone, name, Wanted::Aaaa), ["::1"], "{name}");
        assert_eq!(found(&zone, name, Wanted::Srv), ["NoData"], "{name}");
    }
    assert_eq!(found(&zone, "db.localhost", Wanted::Ns), ["NoData"]);
    assert_eq!(found(&zone, "localhost.example", Wanted::A), ["NotOurs"]);
    assert_eq!(found(&zone, "localhost.dunlin.internal", Wanted::A), ["NoName"]);
    assert_eq!(zone.describe(&zone.typed("localhost.")).0, Standing::Exists);
}

/// RFC 2181 section 6.1.
#[test]
fn each_zone_has_a_start_and_servers() {
    let mut zone = zone();
    let server = |name: &str| [alloc::format!("{name}.dunlin.internal.")];
    for apex in ["dunlin.internal", "localhost", "2.0.0.10.in-addr.arpa"] {
        assert_eq!(found(&zone, apex, Wanted::Soa), server("ns"), "{apex}");
        assert_eq!(found(&zone, apex, Wanted::Ns), server("ns"), "{apex}");
    }
    zone.delegate(BTreeSet::from([IpAddr::from([10, 0, 0, 2])]));
    for apex in ["dunlin.internal", "localhost", "2.0.0.10.in-addr.arpa"] {
        assert_eq!(found(&zone, apex, Wanted::Ns), server("n2.node"), "{apex}");
        let Answer::Found { additional, .. } = ask(&zone, apex, Wanted::Ns) else { panic!("{apex} has no NS") };
        assert_eq!(additional.len(), 1, "where it answers");
    }
}

#[test]
fn a_replica_that_does_not_answer_has_a_name_without_addresses() {
    let mut zone = zone();
    let about = About { replicas: 3, ..About::default() };
    zone.apply(&NameChange::Service { about, service: key("web"), instances: vec![instance(1, Some(8_001))] });
    check(&zone, "1.web.shop", Wanted::A, &["10.0.0.1"]);
    for name in ["2.web.shop", "3.web.shop", "nearest.2.web.shop", "_http._tcp.2.web.shop"] {
        check(&zone, name, Wanted::A, &["NoData"]);
    }
    check(&zone, "2.web.shop", Wanted::Txt, &["stack=shop,service=web,kind=service,instances=0"]);
    // Nobody knows on which node it will be.
    for name in ["0.web.shop", "4.web.shop", "02.web.shop", "x.2.web.shop", "2.web.shop.n1.node"] {
        check(&zone, name, Wanted::A, &["NoName"]);
    }
    assert!(zone.export().iter().any(|record| record.name == Fqdn::parse("3.web.shop.dunlin.internal")));
    let choice = zone.choice(&zone.typed("2.web.shop"));
    assert_eq!(choice.why_not(&instance(1, Some(8_001))), Some("2 is neither its slot nor one of its labels"));
}

#[test]
fn what_a_service_declares_has_a_name_though_nothing_answers() {
    let mut zone = labelled();
    let mut tell = |nodes: &[u8]| {
        let labels = BTreeMap::from([("Canary", ""), ("version", "1")].map(|(key, value)| (key.into(), value.into())));
        let about = About {
            kind: dunlin_gossip::model::ServiceKind::Global,
            labels: BTreeMap::from([(RevisionId(1), labels)]),
            ..About::default()
        };
        let on = |n: &u8| Instance { slot: Slot::Node(NodeId([*n; 16])), ..instance(*n, Some(7_000)) };
        let instances = nodes.iter().map(on).collect();
        zone.apply(&NameChange::Service { service: key("agent"), about, instances });
        zone.clone()
    };
    // The third node's starts anew.
    let zone = tell(&[1, 2]);
    check(&zone, "n2.agent.shop", Wanted::A, &["10.0.0.2"]);
    for name in ["n3.agent.shop", "nearest.n3.agent.shop", "_http._tcp.n3.agent.shop"] {
        check(&zone, name, Wanted::A, &["NoData"]);
    }
    check(&zone, "n3.agent.shop", Wanted::Txt, &["stack=shop,service=agent,kind=global,instances=0"]);
    for name in ["n4.agent.shop", "x.n3.agent.shop", "n3.web.shop", "agent.shop.n3.node"] {
        check(&zone, name, Wanted::A, &["NoName"]);
    }
    // Now all do.
    let zone = tell(&[]);
    let exported: BTreeSet<Fqdn> = zone.export().into_iter().map(|record| record.name).collect();
    for name in ["n1.agent.shop", "canary.agent.shop", "1.version.agent.shop"] {
        check(&zone, name, Wanted::A, &["NoData"]);
        assert!(exported.contains(&zone.typed(name)), "{name}");
    }
    check(&zone, "version.agent.shop", Wanted::Txt, &["NoData"]);
    for name in ["2.version.agent.shop", "x.canary.agent.shop", "other.agent.shop", "a.zone.agent.shop"] {
        check(&zone, name, Wanted::A, &["NoName"]);
    }
}

#[test]
fn a_protocol_has_a_name_in_stacks_with_such_a_port() {
    let mut zone = zone();
    let tell = |zone: &mut Zone, service: &str, ports: Option<&[Protocol]>| {
        let (stack, service) = (StackName::new("mail").unwrap(), ServiceName::new(service).unwrap());
        let service = ServiceKey { stack, service };
        let port = |protocol: &Protocol| PublishedPort { protocol: *protocol, ..instance(1, Some(1)).ports[0].clone() };
        zone.apply(&match ports {
            Some(ports) => {
                let only = Instance { ports: ports.iter().map(port).collect(), ..instance(1, None) };
                NameChange::Service { about: About::default(), service, instances: vec![only] }
            }
            None => NameChange::ServiceGone(service),
        });
    };
    let check = |zone: &Zone, expected: [&str; 2]| {
        let found =
            ["_tcp", "_udp"].map(|proto| found(zone, &alloc::format!("{proto}.mail.dunlin.internal"), Wanted::A));
        assert_eq!(found.concat(), expected);
    };
    tell(&mut zone, "smtp", Some(&[Protocol::Tcp]));
    check(&zone, ["NoData", "NoName"]);
    tell(&mut zone, "log", Some(&[Protocol::Udp, Protocol::Udp]));
    check(&zone, ["NoData", "NoData"]);
    tell(&mut zone, "smtp", Some(&[]));
    check(&zone, ["NoName", "NoData"]);
    tell(&mut zone, "log", None);
    check(&zone, ["NoName", "NoName"]);
    tell(&mut zone, "smtp", None);
    assert_eq!(found(&zone, "mail.dunlin.internal", Wanted::A), ["NoName"]);
    // Of a service without instances nobody knows which ports it has.
    assert_eq!(found(&zone, "_udp.shop.dunlin.internal", Wanted::A), ["NoData"]);
}

#[test]
fn a_typed_name_is_described_with_its_service() {
    let zone = zone();
    let whole = zone.typed("web.shop");
    assert_eq!(whole, Fqdn::parse("web.shop.dunlin.internal"));
    assert_eq!(zone.typed("web.shop.dunlin.internal"), whole);
    assert_eq!(zone.typed("Shop/web"), whole, "as other commands write it");
    assert_eq!(zone.typed("shop/web.1"), zone.typed("1.web.shop"));
    assert_eq!(zone.typed("example.org."), Fqdn::parse("example.org"));
    let (standing, records) = zone.describe(&whole);
    assert_eq!((standing, records.len()), (Standing::Exists, 5), "two A, two SRV, one TXT: {records:?}");
    assert_eq!(zone.describe(&zone.typed("none.shop")).0, Standing::Nothing);
    assert_eq!(zone.describe(&zone.typed("example.org.")).0, Standing::NotOurs);
    let service = Some(("web".to_string(), "shop".to_string()));
    for name in ["web.shop", "9.web.shop", "_http._tcp.nearest.web.shop", "_web._tcp.shop", "web.shop.n1.node"] {
        assert_eq!(zone.service_of(&zone.typed(name)), service, "{name}");
    }
    assert_eq!(zone.service_of(&zone.typed("n1.node")), None);
}

#[test]
fn a_slot_of_a_run_has_a_name_of_its_own() {
    let mut zone = zone();
    let run = Instance { slot: Slot::Run(1_764_558_000, 1), ..instance(3, Some(8003)) };
    zone.apply(&NameChange::Service { about: About::default(), service: key("nightly"), instances: vec![run] });
    let name = "1764558000-1.nightly.shop.dunlin.internal";
    assert_eq!(found(&zone, name, Wanted::A), ["10.0.0.3"]);
    let srv = "8003 1764558000-1.nightly.shop.n3.node.dunlin.internal.";
    assert_eq!(found(&zone, "nightly.shop.dunlin.internal", Wanted::Srv), [srv]);
    assert_eq!(found(&zone, "1764558000-2.nightly.shop.dunlin.internal", Wanted::A), ["NoName"]);
}

#[test]
fn each_target_leads_to_its_own_instance_where_a_slot_has_two() {
    let mut zone = zone();
    // The second replica starts anew on the third node, before the old one ends.
    let new = Instance { slot: Slot::Number(2), ..instance(3, Some(9_002)) };
    let global = Instance { slot: Slot::Node(NodeId([2; 16])), ..instance(2, Some(7_000)) };
    let instances = vec![instance(1, Some(8_001)), instance(2, Some(8_002)), new];
    zone.apply(&NameChange::Service { about: About::default(), service: key("web"), instances });
    zone.apply(&NameChange::Service { about: About::default(), service: key("agent"), instances: vec![global] });
    let check = |name: &str, expected: &[(u16, &str)]| {
        let name = alloc::format!("{name}.dunlin.internal");
        let Answer::Found { answers, additional } = ask(&zone, &name, Wanted::Srv) else { panic!("no answer") };
        let mut pairs = Vec::new();
        for record in &answers {
            let Data::Srv { port, target, .. } = &record.data else { panic!("{record}") };
            let addresses = found(&zone, &target.to_string(), Wanted::A);
            let helpful = additional.iter().filter(|helpful| helpful.name == *target);
            assert_eq!(
                helpful.map(|helpful| helpful.data.to_string()).collect::<Vec<_>>(),
                [alloc::format!("A {}", addresses[0])]
            );
            pairs.push((*port, addresses.join(",")));
        }
        pairs.sort();
        assert_eq!(pairs, expected.iter().map(|(port, at)| (*port, at.to_string())).collect::<Vec<_>>(), "{name}");
    };
    check("web.shop", &[(8_001, "10.0.0.1"), (8_002, "10.0.0.2"), (9_002, "10.0.0.3")]);
    check("_http._tcp.2.web.shop", &[(8_002, "10.0.0.2"), (9_002, "10.0.0.3")]);
    check("agent.shop", &[(7_000, "10.0.0.2")]);
}

#[test]
fn https_is_found_where_a_url_names_a_port() {
    let mut zone = zone();
    let mut web = vec![instance(1, Some(8_001)), instance(2, Some(8_002))];
    web.iter_mut().for_each(|instance| {
        (instance.ports[0].name, instance.ports[0].inner) = ("HTTPS".into(), 8_443);
    });
    zone.apply(&NameChange::Service { about: About::default(), service: key("web"), instances: web });
    let both = ["1 8001 1.web.shop.n1.node.dunlin.internal.", "1 8002 2.web.shop.n2.node.dunlin.internal."];
    check(&zone, "web.shop", Wanted::Https, &both);
    check(&zone, "_8443._https.web.shop", Wanted::Https, &both);
    check(&zone, "_8002._https.web.shop", Wanted::Https, &both[1..]);
    check(&zone, "_8443._https.1.web.shop", Wanted::Https, &both[..1]);
    check(&zone, "_443._https.web.shop", Wanted::Https, &["NoName"]);
    check(&zone, "_https.web.shop", Wanted::Https, &["NoData"]);
    check(&zone, "_8443._https.web.shop", Wanted::Srv, &["NoData"]);
    check(&zone, "_8443._https.idle.shop", Wanted::Https, &["NoData"]);
    check(&zone, "_80._https.worker.shop", Wanted::Https, &["NoName"]);
}

#[test]
fn tcp_443_without_a_name_is_https_too() {
    let mut zone = zone();
    let mut web = vec![instance(1, Some(8_001)), instance(2, Some(8_002)), instance(3, Some(8_003))];
    web.iter_mut().for_each(|instance| {
        (instance.ports[0].name, instance.ports[0].inner) = ("443".into(), 443);
    });
    // HTTP/3 alone, and something else there.
    web[1].ports[0].protocol = Protocol::Udp;
    web[2].ports[0].name = "grpc".into();
    zone.apply(&NameChange::Service { about: About::default(), service: key("web"), instances: web });
    let first = ["1 8001 1.web.shop.n1.node.dunlin.internal."];
    for name in ["web.shop", "_443._https.web.shop", "_8001._https.web.shop"] {
        check(&zone, name, Wanted::Https, &first);
    }
    check(&zone, "_https._tcp.web.shop", Wanted::Svcb, &first);
    let exported = |name: &str| zone.export().iter().any(|r| r.name == Fqdn::parse(name).prefixed(&["_https", "_tcp"]));
    assert!(exported("web.shop.dunlin.internal"));
}

#[test]
fn a_label_says_which_other_ports_speak_https() {
    let mut zone = zone();
    let mut web = vec![instance(1, Some(8_001)), instance(2, Some(8_002))];
    web[0].ports[0].name = "Admin".into();
    let labels = BTreeMap::from([("dns-https".to_string(), "api,admin".to_string())]);
    let about = About { labels: BTreeMap::from([(RevisionId(1), labels)]), ..About::default() };
    zone.apply(&NameChange::Service { about, service: key("web"), instances: web });
    let first = ["1 8001 1.web.shop.n1.node.dunlin.internal."];
    for name in ["web.shop", "_80._https.web.shop"] {
        check(&zone, name, Wanted::Https, &first);
    }
    check(&zone, "_https._tcp.web.shop", Wanted::Svcb, &first);
    check(&zone, "_8002._https.web.shop", Wanted::Https, &["NoName"]);
}

#[test]
fn a_label_says_which_protocols_ports_speak() {
    let port =
        |name: &str, outer| PublishedPort { name: name.to_string(), outer, ..instance(1, Some(1)).ports[0].clone() };
    let with = |alpn: &str, ports: Vec<PublishedPort>| {
        let mut zone = zone();
        let labels = BTreeMap::from([("dns-alpn".to_string(), alpn.to_string())]);
        let about = About { labels: BTreeMap::from([(RevisionId(1), labels)]), ..About::default() };
        let web = Instance { ports, ..instance(1, None) };
        zone.apply(&NameChange::Service { about, service: key("web"), instances: vec![web] });
        zone
    };
    let told = |zone: &Zone, name: &str, wanted| {
        let found = ask(zone, &alloc::format!("{name}.shop.dunlin.internal"), wanted);
        let Answer::Found { answers, .. } = found else { panic!("{name}: {found:?}") };
        answers[0].data.to_string()
    };
    let target = "1.web.shop.n1.node.dunlin.internal.";
    // What cannot be the name of a protocol is left out.
    let zone = with(&alloc::format!("h2, h3,,{}", "x".repeat(256)), vec![port("http", 8_001), port("https", 8_002)]);
    let https = alloc::format!("1 {target} alpn=h2,h3 port=8002 ipv4hint=10.0.0.1");
    assert_eq!(told(&zone, "web", Wanted::Https), alloc::format!("HTTPS {https}"));
    assert_eq!(told(&zone, "_https._tcp.web", Wanted::Svcb), alloc::format!("SVCB {https}"));
    let http = alloc::format!("SVCB 1 {target} port=8001 ipv4hint=10.0.0.1");
    assert_eq!(told(&zone, "_http._tcp.web", Wanted::Svcb), http, "it has no TLS");
    // Without HTTPS it is for all ports; in a zone file some letters have a meaning.
    let zone = with(r#"dot,a"b\c"#, vec![port("dns", 853)]);
    let dns = alloc::format!(r"SVCB 1 {target} alpn=dot,a\034b\092\092c port=853 ipv4hint=10.0.0.1");
    assert_eq!(told(&zone, "_dns._tcp.web", Wanted::Svcb), dns);
}

#[test]
fn each_part_of_a_name_says_what_it_leaves_out() {
    let zone = labelled();
    let why = |name: &str| {
        let choice = zone.choice(&zone.typed(name));
        [instance(2, Some(8_002)), instance(3, Some(8_003))].map(|i| choice.why_not(&i).unwrap_or_default().to_string())
    };
    let check = |name: &str, expected: [&str; 2]| assert_eq!(why(name), expected, "{name}");
    for all in ["web.shop", "_http._tcp.web.shop", "rr.web.shop", "_web._tcp.shop"] {
        check(all, ["", ""]);
    }
    let near = "others are nearer: A and AAAA have only these, SRV has all in their order";
    check("nearest.web.shop", ["", near]);
    check("_80._tcp.nearest.web.shop", ["", near]);
    check("2.web.shop", ["", "2 is neither its slot nor one of its labels"]);
    check("b.zone.web.shop", ["its label zone is not b", ""]);
    check("nearest.b.zone.web.shop", ["its label zone is not b", ""]);
    check("c.zone.web.shop", ["its label zone is not c"; 2]);
    check("zone.web.shop", ["the name is not complete: something must stand before zone"; 2]);
    check("_tcp.web.shop", ["the name is not complete: something must stand before _tcp"; 2]);
    check("web.shop.n2.node", ["", "it does not run on n2"]);
    check("3.web.shop.n2.node", ["3 is neither its slot nor one of its labels", "it does not run on n2"]);
    check("_x._tcp.web.shop", ["it has no port x of tcp"; 2]);
    check("_web._udp.shop", ["it has no port of udp"; 2]);
    check("a.b.c.web.shop", ["c is neither its slot nor one of its labels"; 2]);
}

#[test]
fn instances_are_chosen_by_the_labels_of_their_revision() {
    let mut zone = labelled();
    let labels = |all: &[(&str, &str)]| all.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
    // In the middle of a rollout: the third runs at the new revision, which gets a part of the requests.
    let old = labels(&[("version", "1"), ("dns-weight", "10"), ("zone", "own"), ("com.example", "x")]);
    let new = labels(&[("version", "2"), ("Canary", ""), ("dns-priority", "4")]);
    let about = About {
        kind: dunlin_gossip::model::ServiceKind::Global,
        labels: BTreeMap::from([(RevisionId(1), old), (RevisionId(2), new)]),
        ..About::default()
    };
    let third = Instance { revision: RevisionId(2), ..instance(3, Some(8003)) };
    zone.apply(&NameChange::Service { service: key("web"), about, instances: vec![instance(2, Some(8002)), third] });
    check(&zone, "1.version.web.shop", Wanted::A, &["10.0.0.2"]);
    check(&zone, "2.VERSION.web.shop", Wanted::A, &["10.0.0.3"]);
    check(&zone, "3.version.web.shop", Wanted::A, &["NoName"]);
    check(&zone, "version.web.shop", Wanted::A, &["NoData"]);
    check(&zone, "canary.web.shop", Wanted::A, &["10.0.0.3"]);
    check(&zone, "nearest.canary.web.shop", Wanted::A, &["10.0.0.3"]);
    check(&zone, "x.canary.web.shop", Wanted::A, &["NoName"]);
    // Its own label stands over its node's.
    check(&zone, "own.zone.web.shop", Wanted::A, &["10.0.0.2"]);
    check(&zone, "a.zone.web.shop", Wanted::A, &["NoName"]);
    check(&zone, "b.zone.web.shop", Wanted::A, &["10.0.0.3"]);
    check(&zone, "web.shop", Wanted::Txt, &["stack=shop,service=web,kind=global,instances=2"]);
    let texts = "node=n3,port.http=8003/tcp,label.Canary=,label.dns-priority=4,label.version=2";
    check(&zone, "3.web.shop", Wanted::Txt, &[texts]);
    let Answer::Found { answers, .. } = ask(&zone, "web.shop.dunlin.internal", Wanted::Srv) else {
        panic!("no answer")
    };
    let mut texts: Vec<_> = answers.iter().map(|record| record.data.to_string()).collect();
    texts.sort();
    assert!(texts[0].starts_with("SRV 0 90 8002 ") && texts[1].starts_with("SRV 4 1 8003 "), "{texts:?}");
    // One replica told alone keeps what its service is.
    let place = (Slot::Number(3), NodeId([3; 16]));
    let moved = Instance { revision: RevisionId(2), ..instance(3, Some(9)) };
    zone.apply(&NameChange::Places { service: key("web"), places: vec![place], instances: vec![moved] });
    check(&zone, "_http._tcp.canary.web.shop", Wanted::Srv, &["9 3.web.shop.n3.node.dunlin.internal."]);
}

#[test]
fn all_records_of_a_service_have_its_ttl_and_all_others_the_zone_s() {
    let mut zone = zone();
    let own = Instance { address: IpAddr::from([172, 17, 0, 5]), ..instance(2, Some(8_002)) };
    let mut web = vec![instance(1, Some(8_001)), own.clone()];
    web[0].ports[0].name = "https".into();
    let about = About { naming: Naming { ttl: 30 }, ..About::default() };
    zone.apply(&NameChange::Service { about, service: key("web"), instances: web });
    let ttls = |zone: &Zone, name: &str, wanted| match ask(zone, name, wanted) {
        Answer::Found { answers, additional } => {
            answers.iter().chain(&additional).map(|record| record.ttl).collect::<BTreeSet<u32>>()
        }
        other => panic!("{name}: {other:?}"),
    };
    for (name, wanted) in [
        ("web.shop", Wanted::A),
        ("web.shop", Wanted::Srv),
        ("web.shop", Wanted::Https),
        ("web.shop", Wanted::Txt),
        ("web.shop", Wanted::Any),
        ("2.web.shop", Wanted::A),
        ("2.web.shop", Wanted::Txt),
        ("rr.web.shop", Wanted::A),
        ("nearest.web.shop", Wanted::Srv),
        ("a.zone.web.shop", Wanted::A),
        ("_https._tcp.web.shop", Wanted::Srv),
        ("_https._tcp.web.shop", Wanted::Svcb),
        ("_web._tcp.shop", Wanted::Srv),
        ("web.shop.n1.node", Wanted::A),
    ] {
        assert_eq!(ttls(&zone, &alloc::format!("{name}.dunlin.internal"), wanted), [30].into(), "{name} {wanted:?}");
    }
    let no = ask(&zone, "web.shop.dunlin.internal", Wanted::Aaaa);
    assert!(matches!(no, Answer::NoData(Record { ttl: 1, .. })), "a \"no\" is kept no longer than before: {no:?}");
    for record in zone.export() {
        let is_its_own = record.name.labels().iter().any(|label| label == "web" || label == "_web");
        assert_eq!(record.ttl, if is_its_own { 30 } else { 1 }, "{record}");
    }
    let reverse = "5.0.17.172.in-addr.arpa";
    assert_eq!(ttls(&zone, reverse, Wanted::Ptr), [30].into());
    let ttls_of_all: Vec<u32> = zone.describe(&Fqdn::parse(reverse)).1.iter().map(|record| record.ttl).collect();
    assert_eq!(ttls_of_all, [1, 30, 1], "SOA, PTR, NS");
    // Records of one name have one TTL, also where two services share an address.
    zone.apply(&NameChange::Service { about: About::default(), service: key("worker"), instances: vec![own] });
    assert_eq!(found(&zone, reverse, Wanted::Ptr).len(), 2);
    assert_eq!(ttls(&zone, reverse, Wanted::Ptr), [1].into());
    assert_eq!(ttls(&zone, "2.0.0.10.in-addr.arpa", Wanted::Ptr), [1].into());
}

#[test]
fn of_more_addresses_than_a_datagram_holds_each_is_told_and_each_comes_first_at_times() {
    let at = |n: u32| Instance {
        slot: Slot::Number(n),
        address: IpAddr::from((0x0a01_0000 + n).to_be_bytes()),
        ..instance(1, Some(80))
    };
    let (mut zone, mut rng) = (zone(), Seed(1).rng());
    let instances = (0..1_000).map(at).collect();
    zone.apply(&NameChange::Service { about: About::default(), service: key("web"), instances });
    let name = b"\x03web\x04shop\x06dunlin\x08internal\0";
    let question = [&[1, 2, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0][..], name, &[0, 1, 0, 1]].concat();
    let mut ask = |is_tcp| {
        let mut room = vec![0; u16::MAX.into()];
        let quick = zone.quick(&question, is_tcp, false, &mut rng, &mut room).unwrap();
        let (records, rest) = room[question.len()..quick.len].as_chunks::<16>();
        assert!(rest.is_empty() && usize::from(u16::from_be_bytes([room[6], room[7]])) == records.len());
        let addresses: Vec<[u8; 4]> = records.iter().map(|[.., a, b, c, d]| [*a, *b, *c, *d]).collect();
        // QR and AA, and TC if some are missing.
        assert_eq!(room[2], if addresses.len() == 1_000 { 0x84 } else { 0x86 });
        (quick.len, addresses)
    };
    let (mut told, mut first) = (BTreeSet::new(), BTreeSet::new());
    for _ in 0..1_000 {
        let (length, addresses) = ask(false);
        assert!((497..=512).contains(&length), "{length} bytes");
        assert_eq!(BTreeSet::from_iter(&addresses).len(), addresses.len());
        first.insert(addresses[0]);
        told.extend(addresses);
    }
    assert!(told.len() == 1_000 && first.len() > 500, "{} and {}", told.len(), first.len());
    assert_eq!(BTreeSet::from_iter(ask(true).1), told, "a connection has room for all");
}

#[test]
fn what_stops_waits_for_the_longest_ttl_that_is_taken_and_no_longer() {
    let waits = [0, 5, Naming::MAX_TTL, 3_600].map(|ttl| overtime(Naming { ttl }).as_secs());
    assert_eq!(waits, [0, 5, Naming::MAX_TTL.into(), Naming::MAX_TTL.into()]);
}

fn zone_with(services: &[&str]) -> Zone {
    let mut zone = zone();
    for service in services {
        let instances = vec![instance(3, Some(8003))];
        zone.apply(&NameChange::Service { about: About::default(), service: key(service), instances });
    }
    zone
}

#[test]
fn dotted_service_answers_under_its_labels() {
    let zone = zone_with(&["API.v2.test", "admin.web"]);
    let check = |name: &str, wanted, expected: &[&str]| {
        assert_eq!(found(&zone, &alloc::format!("{name}.dunlin.internal"), wanted), expected, "{name}");
    };
    for name in ["api.v2.test.shop", "3.api.v2.test.shop", "3.api.v2.test.shop.n3.node", "admin.web.shop"] {
        check(name, Wanted::A, &["10.0.0.3"]);
    }
    check("_http._tcp.api.v2.test.shop", Wanted::Srv, &["8003 3.api.v2.test.shop.n3.node.dunlin.internal."]);
    check("2.web.shop", Wanted::A, &["10.0.0.2"]);
    check("other.v2.test.shop", Wanted::A, &["NoName"]);
    assert_eq!(zone.typed("shop/admin.web"), Fqdn::parse("admin.web.shop.dunlin.internal"));
    assert_eq!(zone.typed("shop/admin.web.3"), Fqdn::parse("3.admin.web.shop.dunlin.internal"));
    assert!(zone.export().iter().any(|record| record.name == zone.typed("shop/admin.web")));
}

#[test]
fn name_above_dotted_services_exists_until_last_one_goes() {
    let mut zone = zone_with(&["a.test", "b.test", "b.test"]);
    for (service, expected) in [("a.test", "NoData"), ("b.test", "NoName")] {
        zone.apply(&NameChange::ServiceGone(key(service)));
        assert_eq!(found(&zone, "test.shop.dunlin.internal", Wanted::A), [expected], "without {service}");
    }
}

#[test]
fn service_named_like_reserved_label_answers() {
    let names = ["node", "rr", "nearest", "17"];
    let zone = zone_with(&names);
    for name in names.iter().flat_map(|name| [alloc::format!("{name}.shop"), alloc::format!("3.{name}.shop.n3.node")]) {
        assert_eq!(found(&zone, &alloc::format!("{name}.dunlin.internal"), Wanted::A), ["10.0.0.3"], "{name}");
    }
}
