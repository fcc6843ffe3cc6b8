use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;
use core::assert_matches;
use core::net::IpAddr;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    DnsPolicy, NodeName, Protocol, PublishedPort, Reach, RevisionId, ServiceKey, ServiceName, Slot, StackName,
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
        reach: Reach::Cluster,
    });
    Instance {
        slot: Slot::Number(n.into()),
        node: NodeId([n; 16]),
        is_suspect: false,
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
            labels: [("zone", "a"), ("dns-rack", "7")].map(|(key, value)| (key.into(), value.into())).into(),
        });
    }
    let instances = vec![instance(1, Some(8001)), instance(2, Some(8002))];
    zone.apply(&NameChange::Service { about: ServiceInfo::default(), service: key("Web"), instances });
    zone.apply(&NameChange::Service {
        about: ServiceInfo::default(),
        service: key("worker"),
        instances: vec![instance(3, None)],
    });
    zone.apply(&NameChange::Service { about: ServiceInfo::default(), service: key("idle"), instances: vec![] });
    zone
}

fn ask(zone: &Zone, name: &str, wanted: QueryType) -> Answer {
    zone.answer(&Fqdn::parse(name), wanted, &mut Seed(1).rng())
}

fn found(zone: &Zone, name: &str, wanted: QueryType) -> Vec<alloc::string::String> {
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
fn every_name_form_resolves() {
    let zone = zone();
    let check = |name: &str, wanted, expected: &[&str]| assert_eq!(found(&zone, name, wanted), expected, "{name}");
    check("web.shop.dunlin.internal", QueryType::A, &["10.0.0.1", "10.0.0.2"]);
    check("WEB.SHOP.DUNLIN.INTERNAL.", QueryType::A, &["10.0.0.1", "10.0.0.2"]);
    check("web.shop.dunlin.internal", QueryType::Aaaa, &["NoData"]);
    let both = ["8001 1.web.shop.n1.node.dunlin.internal.", "8002 2.web.shop.n2.node.dunlin.internal."];
    check("web.shop.dunlin.internal", QueryType::Srv, &both);
    check("_http._tcp.web.shop.dunlin.internal", QueryType::Srv, &both);
    check("_80._tcp.web.shop.dunlin.internal", QueryType::Srv, &both);
    check("_http._udp.web.shop.dunlin.internal", QueryType::Srv, &["NoName"]);
    check("_nosuch._tcp.web.shop.dunlin.internal", QueryType::Srv, &["NoName"]);
    check("_udp.web.shop.dunlin.internal", QueryType::Srv, &["NoName"]);
    check("_http._tcp.idle.shop.dunlin.internal", QueryType::Srv, &["NoData"]);
    check("_http._tcp.web.shop.dunlin.internal", QueryType::A, &["NoData"]);
    check("_tcp.web.shop.dunlin.internal", QueryType::A, &["NoData"]);
    check("2.web.shop.dunlin.internal", QueryType::A, &["10.0.0.2"]);
    check("9.web.shop.dunlin.internal", QueryType::A, &["NoName"]);
    check("worker.shop.dunlin.internal", QueryType::A, &["NoData"]);
    check("idle.shop.dunlin.internal", QueryType::A, &["NoData"]);
    check("none.shop.dunlin.internal", QueryType::A, &["NoName"]);
    check("shop.dunlin.internal", QueryType::A, &["NoData"]);
    check("nostack.dunlin.internal", QueryType::A, &["NoName"]);
    check("n1.node.dunlin.internal", QueryType::A, &["10.0.0.1"]);
    check("n1.node.dunlin.internal", QueryType::Txt, &["dns-rack=7"]);
    check("n9.node.dunlin.internal", QueryType::A, &["NoName"]);
    check("node.dunlin.internal", QueryType::A, &["NoData"]);
    check("dunlin.internal", QueryType::Soa, &["ns.dunlin.internal."]);
    check("dunlin.internal", QueryType::Txt, &["cluster=c1"]);
    check("dunlin.internal", QueryType::A, &["NoData"]);
    check("web.shop.dunlin.internal", QueryType::Other, &["NoData"]);
    check("2.0.0.10.in-addr.arpa", QueryType::Ptr, &["n2.node.dunlin.internal."]);
    check("9.0.0.10.in-addr.arpa", QueryType::Ptr, &["NotOurs"]);
    check("example.org", QueryType::A, &["NotOurs"]);
    check("dunlin.internal", QueryType::Ns, &["ns.dunlin.internal."]);
}

#[test]
fn ns_records_list_nodes_that_answer_on_port_53() {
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
        let Answer::Found { answers, additional } = ask(zone, "dunlin.internal", QueryType::Ns) else {
            panic!("no NS")
        };
        let mut names: Vec<_> = answers.into_iter().map(|record| record.data).collect();
        names.sort();
        let glue: Vec<_> = additional.into_iter().map(|record| (record.name, record.data)).collect();
        let expected = expected.iter().map(|(name, at)| (Fqdn::parse(name), address(at)));
        assert!(names.iter().cloned().eq(expected.clone().map(|(name, _)| Data::Ns(name))), "{names:?}");
        assert!(glue.iter().cloned().eq(expected.map(|(name, at)| (name, Data::Address(at)))), "{glue:?}");
    };
    // No node is known to answer on port 53, so the NS record names the local node.
    let alone = [("ns.dunlin.internal", "10.0.0.1")];
    check(&zone, &alone);
    // One node answers only at its second address, and one address belongs to no node.
    let seen: BTreeSet<IpAddr> = ["10.0.0.2", "fd00::3", "10.0.0.9"].map(address).into();
    assert!(zone.set_name_servers(seen.clone()) && !zone.set_name_servers(seen));
    check(&zone, &[("n2.node.dunlin.internal", "10.0.0.2"), ("n3.node.dunlin.internal", "fd00::3")]);
    zone.apply(&host(3, None, None));
    check(&zone, &[("n2.node.dunlin.internal", "10.0.0.2")]);
    zone.apply(&NameChange::NodeGone(NodeId([2; 16])));
    check(&zone, &alone);
}

#[test]
fn ns_records_are_capped_at_thirteen_with_the_local_node_first() {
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
    zone.set_name_servers((1..=20).map(at).collect());
    let Answer::Found { answers, additional } = ask(&zone, "dunlin.internal", QueryType::Ns) else { panic!("no NS") };
    let expected = [9].into_iter().chain(1..9).chain(10..14).map(|n| Data::Address(at(n)));
    assert!(additional.iter().map(|record| record.data.clone()).eq(expected), "{additional:?}");
    assert_eq!(answers.len(), additional.len());
}

#[test]
fn srv_answer_includes_target_addresses_and_targets_resolve() {
    let zone = zone();
    let Answer::Found { answers, additional } = ask(&zone, "web.shop.dunlin.internal", QueryType::Srv) else {
        panic!("no answer");
    };
    for record in &answers {
        let Data::Srv { target, .. } = &record.data else { panic!("not an SRV") };
        assert!(additional.iter().any(|r| r.name == *target));
        assert_matches!(ask(&zone, &target.to_string(), QueryType::A), Answer::Found { .. });
    }
}

#[test]
fn removed_names_are_nxdomain_and_down_node_is_nodata() {
    let mut zone = zone();
    zone.apply(&NameChange::ServiceGone(key("Web")));
    assert_eq!(found(&zone, "web.shop.dunlin.internal", QueryType::A), ["NoName"]);
    zone.apply(&NameChange::Node {
        node: NodeId([1; 16]),
        name: NodeName::new("n1").unwrap(),
        address: None,
        second: None,
        labels: BTreeMap::new(),
    });
    assert_eq!(found(&zone, "n1.node.dunlin.internal", QueryType::A), ["NoData"]);
    zone.apply(&NameChange::NodeGone(NodeId([1; 16])));
    assert_eq!(found(&zone, "n1.node.dunlin.internal", QueryType::A), ["NoName"]);
}

#[test]
fn node_name_conflict_resolves_independently_of_change_order() {
    let change = |n: u8| NameChange::Node {
        node: NodeId([n; 16]),
        name: NodeName::new("same").unwrap(),
        address: Some(IpAddr::from([10, 0, 0, n])),
        second: None,
        labels: BTreeMap::new(),
    };
    let build = |order: &[u8]| {
        let mut zone = Zone::new("d", "c", 1);
        order.iter().for_each(|n| zone.apply(&change(*n)));
        found(&zone, "same.node.d", QueryType::A)
    };
    assert_eq!(build(&[7, 8]), build(&[8, 7]));
}

#[test]
fn shared_node_name_stays_while_owner_is_down_and_moves_on_rename_or_removal() {
    let node = |n: u8, name: &str, last: Option<u8>| NameChange::Node {
        node: NodeId([n; 16]),
        name: NodeName::new(name).unwrap(),
        address: last.map(|last| IpAddr::from([10, 0, 0, last])),
        second: None,
        labels: BTreeMap::new(),
    };
    let mut zone = Zone::new("d", "c", 1);
    zone.apply(&node(8, "same", Some(8)));
    for (change, leads_to) in [
        (node(7, "same", Some(7)), "10.0.0.7"),
        (node(7, "same", None), "NoData"),
        (node(7, "other", None), "10.0.0.8"),
        (node(7, "same", Some(9)), "10.0.0.9"),
        (NameChange::NodeGone(NodeId([7; 16])), "10.0.0.8"),
    ] {
        zone.apply(&change);
        assert_eq!(found(&zone, "same.node.d", QueryType::A), [leads_to], "{change:?}");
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
    let order = |seed| match zone.answer(&Fqdn::parse("web.shop.dunlin.internal"), QueryType::A, &mut Seed(seed).rng())
    {
        Answer::Found { answers, .. } => answers,
        other => panic!("{other:?}"),
    };
    assert_eq!(order(1), order(1));
    assert!((0..20).any(|seed| order(seed) != order(1)), "never shuffled");
}

#[test]
fn partial_updates_equal_a_full_service_update() {
    let key = key("web");
    let at = |n: u8, port: u16| instance(n, Some(port));
    let place = |i: &Instance| (i.slot, i.node);
    let mut zone = zone();
    zone.apply(&NameChange::Service {
        about: ServiceInfo::default(),
        service: key.clone(),
        instances: vec![at(1, 11), at(3, 13), at(5, 15)],
    });
    // Add one instance, change one's port, remove one, and remove one that never existed.
    let come = [at(2, 12), at(3, 33)];
    let gone = [at(4, 14), at(5, 15)];
    for (places, instances) in [(&come[..], come.to_vec()), (&gone[..], Vec::new())] {
        let places = places.iter().map(place).collect();
        zone.apply(&NameChange::Partial { service: key.clone(), places, instances });
    }
    assert_eq!(zone.instances(&key), Some(&[at(1, 11), at(2, 12), at(3, 33)][..]));
    zone.apply(&NameChange::ServiceGone(key.clone()));
    zone.apply(&NameChange::Partial { service: key.clone(), places: vec![place(&come[0])], instances: come.to_vec() });
    assert_eq!(zone.instances(&key), None, "a partial update does not restore a removed service");
}

#[test]
fn pending_changes_merge_into_one_per_service() {
    let at = |n: u32| Instance { slot: Slot::Number(n), ..instance(1, Some(80)) };
    let update = |n: u32, instances| {
        let places = vec![(Slot::Number(n), NodeId([1; 16]))];
        NameChange::Partial { service: key("web"), places, instances }
    };
    let whole = |instances| NameChange::Service { about: ServiceInfo::default(), service: key("web"), instances };
    let held: Vec<Instance> = (500..1_500).map(at).collect();
    // The last update of each place wins: all are added, then every third is removed.
    let come = (0..1_000).rev().map(|n| update(n, vec![at(n)]));
    let all: Vec<NameChange> = come.chain((0..1_000).step_by(3).map(|n| update(n, vec![]))).collect();
    let expected: Vec<Instance> = (0..1_500_u32).filter(|n| *n >= 1_000 || !n.is_multiple_of(3)).map(at).collect();
    let mut zone = zone();
    let mut pending = PendingChanges::default();
    zone.apply(&whole(held.clone()));
    all.iter().cloned().for_each(|change| pending.add(change));
    let together = pending.take();
    assert!(matches!(&together[..], [NameChange::Partial { .. }]) && pending.is_empty());
    zone.apply(&together[0]);
    assert_eq!(zone.instances(&key("web")), Some(&expected[..]));
    // Partial updates merge into a preceding full update, which discards the updates before it.
    let before = [update(1_600, vec![at(1_600)]), whole(held)];
    before.into_iter().chain(all).for_each(|change| pending.add(change));
    assert_eq!(pending.take(), [whole(expected)]);
    // Partial updates of a removed service are dropped.
    let gone = [NameChange::NodeGone(NodeId([9; 16])), NameChange::ServiceGone(key("web"))];
    gone.iter().rev().cloned().chain([update(7, vec![at(7)])]).for_each(|change| pending.add(change));
    assert_eq!(pending.take(), gone);
}

#[test]
fn service_renamed_only_in_letter_case_keeps_its_names() {
    let mut zone = zone();
    let places = vec![(Slot::Number(1), NodeId([1; 16]))];
    zone.apply(&NameChange::ServiceGone(key("web")));
    zone.apply(&NameChange::Partial { service: key("web"), places, instances: vec![] });
    assert_eq!(
        found(&zone, "web.shop.dunlin.internal", QueryType::A),
        ["10.0.0.1", "10.0.0.2"],
        "the service is named Web"
    );
}

#[test]
fn suspect_instances_are_excluded_only_if_the_name_selects_others() {
    let mut zone = labelled();
    let labels = BTreeMap::from([("canary".to_string(), "".to_string())]);
    let about =
        ServiceInfo { labels: BTreeMap::from([(RevisionId(2), labels)]), replicas: 2, ..ServiceInfo::default() };
    let web = |suspects: &[u8]| {
        let of = |n: u8| Instance { is_suspect: suspects.contains(&n), ..instance(n, Some(8_000 + u16::from(n))) };
        let instances = vec![of(2), Instance { revision: RevisionId(2), ..of(3) }];
        NameChange::Service { about: about.clone(), service: key("web"), instances }
    };
    zone.apply(&web(&[3]));
    for whole in ["web.shop", "nearest.web.shop", "rr.web.shop"] {
        check(&zone, whole, QueryType::A, &["10.0.0.2"]);
    }
    check(&zone, "_web._tcp.shop", QueryType::Srv, &["8002 2.web.shop.n2.node.dunlin.internal."]);
    check(&zone, "web.shop", QueryType::Txt, &["stack=shop,service=web,kind=service,instances=1"]);
    for own in ["3.web.shop", "canary.web.shop", "b.zone.web.shop", "web.shop.n3.node", "nearest.3.web.shop"] {
        check(&zone, own, QueryType::A, &["10.0.0.3"]);
    }
    let why = |zone: &Zone, name: &str| {
        let choice = zone.explain(&zone.parse_input(name));
        choice.why_not(&instance(3, Some(8_003))).unwrap_or_default().to_string()
    };
    assert_eq!(why(&zone, "web.shop"), "its node is suspected to be down, and others remain");
    assert_eq!([why(&zone, "3.web.shop"), why(&zone, "canary.web.shop")], ["", ""]);
    assert_eq!(why(&zone, "2.web.shop"), "2 is neither its slot nor one of its labels");
    zone.apply(&web(&[2, 3]));
    check(&zone, "web.shop", QueryType::A, &["10.0.0.2", "10.0.0.3"]);
}

#[test]
fn unreachable_instance_does_not_hide_a_reachable_suspect_one() {
    let mut zone = zone();
    let instances = vec![instance(2, None), Instance { is_suspect: true, ..instance(3, Some(8_003)) }];
    zone.apply(&NameChange::Service { about: ServiceInfo::default(), service: key("web"), instances });
    check(&zone, "web.shop", QueryType::A, &["10.0.0.3"]);
    check(&zone, "web.shop", QueryType::Srv, &["8003 3.web.shop.n3.node.dunlin.internal."]);
    let name = b"\x03web\x04shop\x06dunlin\x08internal\0";
    let question = [&[1, 2, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0][..], name, &[0, 1, 0, 1]].concat();
    let mut buffer = vec![0; MAX_PAYLOAD.into()];
    let quick = zone.quick(&question, false, false, &mut Seed(1).rng(), &mut buffer).unwrap();
    assert!(buffer[..quick.len].ends_with(&[0, 4, 10, 0, 0, 3]), "its address is the last record");
}

#[test]
fn huge_service_builds_no_more_records_than_a_message_can_hold() {
    let most = instances::MAX_TARGETS;
    let count = u32::try_from(2 * most).unwrap();
    let mut zone = zone();
    // One instance in a hundred is local. A third of the others are unreachable.
    let at = |n: u32| {
        let (node, is_reachable) = if n.is_multiple_of(100) { (1, true) } else { (3, !n.is_multiple_of(3)) };
        let address = IpAddr::from((0x0a01_0000 + n).to_be_bytes());
        Instance { slot: Slot::Number(n), address, ..instance(node, is_reachable.then_some(80)) }
    };
    let instances: Vec<Instance> = (0..count).map(at).collect();
    let reachable = instances.iter().filter(|instance| !instance.ports.is_empty()).count();
    zone.apply(&NameChange::Service { about: ServiceInfo::default(), service: key("web"), instances });
    let ask = |name: &str, wanted, seed| {
        let name = Fqdn::parse(&alloc::format!("{name}.dunlin.internal"));
        match zone.answer(&name, wanted, &mut Seed(seed).rng()) {
            Answer::Found { answers, .. } => answers,
            other => panic!("{other:?}"),
        }
    };
    let [one, other] = [1, 2].map(|seed| BTreeSet::from_iter(ask("web.shop", QueryType::Srv, seed)));
    assert!(one.len() == most && other.len() == most && one != other, "each answer is a new sample");
    let is_here = |record: &Record| matches!(record.data, Data::Srv { priority: 0, .. });
    let near = ask("nearest.web.shop", QueryType::Srv, 1);
    assert_eq!((near.len(), near.iter().filter(|record| is_here(record)).count()), (most, most.div_ceil(50)));
    assert_eq!(ask("web.shop", QueryType::A, 1).len(), reachable, "address records are not capped");
    let text = alloc::format!("stack=shop,service=web,kind=service,instances={count}");
    check(&zone, "web.shop", QueryType::Txt, &[&text]);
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
    zone.apply(&NameChange::Service { about: ServiceInfo::default(), service: key("web"), instances: all });
    zone
}

fn check(zone: &Zone, name: &str, wanted: QueryType, expected: &[&str]) {
    assert_eq!(found(zone, &alloc::format!("{name}.dunlin.internal"), wanted), expected, "{name}");
}

#[test]
fn names_select_instances_by_distance_label_node_or_at_random() {
    let mut zone = labelled();
    check(&zone, "nearest.web.shop", QueryType::A, &["10.0.0.2"]);
    let near = ["8002 2.web.shop.n2.node.dunlin.internal.", "8003 3.web.shop.n3.node.dunlin.internal."];
    check(&zone, "nearest.web.shop", QueryType::Srv, &near);
    let Answer::Found { answers, .. } = ask(&zone, "_http._tcp.nearest.web.shop.dunlin.internal", QueryType::Srv)
    else {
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
    check(&zone, "b.zone.web.shop", QueryType::A, &["10.0.0.3"]);
    check(&zone, "zone.web.shop", QueryType::A, &["NoData"]);
    check(&zone, "c.zone.web.shop", QueryType::A, &["NoName"]);
    check(&zone, "ssd.disk.web.shop", QueryType::A, &["NoName"]);
    check(&zone, "web.shop.n3.node", QueryType::A, &["10.0.0.3"]);
    check(&zone, "web.shop.n1.node", QueryType::A, &["NoName"]);
    check(&zone, "shop.n3.node", QueryType::A, &["NoData"]);
    check(&zone, "3.web.shop.n3.node", QueryType::A, &["10.0.0.3"]);
    check(&zone, "2.web.shop.n3.node", QueryType::A, &["NoName"]);
    check(&zone, "_http._tcp.rr.web.shop.n3.node", QueryType::Srv, &near[1..]);
    check(&zone, "_web._tcp.shop", QueryType::Srv, &near);
    check(&zone, "_web._udp.shop", QueryType::Srv, &["NoName"]);
    check(&zone, "_none._tcp.shop", QueryType::Srv, &["NoName"]);
    check(&zone, "_tcp.shop", QueryType::Srv, &["NoData"]);
    check(&zone, "_tcp.nostack", QueryType::Srv, &["NoName"]);
    check(&zone, "x.2.web.shop", QueryType::A, &["NoName"]);
    check(&zone, "rr.nearest.web.shop", QueryType::A, &["NoName"]);
    check(&zone, "web.shop", QueryType::Txt, &["stack=shop,service=web,kind=service,instances=2"]);
    check(&zone, "idle.shop", QueryType::Txt, &["stack=shop,service=idle,kind=service,instances=0"]);
    check(&zone, "2.web.shop", QueryType::Txt, &["node=n2,port.http=8002/tcp"]);
    check(
        &zone,
        "_http._tcp.web.shop",
        QueryType::Svcb,
        &["1 8002 2.web.shop.n2.node.dunlin.internal.", "1 8003 3.web.shop.n3.node.dunlin.internal."],
    );
    check(&zone, "web.shop", QueryType::Https, &["NoData"]);
    check(&zone, "ns", QueryType::A, &["10.0.0.1"]);
    let mut seen: Vec<_> = Vec::new();
    for seed in 0..40 {
        match zone.answer(&Fqdn::parse("rr.web.shop.dunlin.internal"), QueryType::Srv, &mut Seed(seed).rng()) {
            Answer::Found { answers, additional } => {
                assert_eq!((answers.len(), additional.len()), (1, 1));
                seen.extend(answers);
            }
            other => panic!("{other:?}"),
        }
    }
    seen.sort();
    seen.dedup();
    assert_eq!(seen.len(), 2, "both instances are chosen");
    zone.apply(&NameChange::Service {
        about: ServiceInfo::default(),
        service: key("web"),
        instances: vec![instance(1, Some(1)), instance(2, Some(2))],
    });
    check(&zone, "nearest.web.shop", QueryType::A, &["10.0.0.1"]);
    check(&zone, "ssd.disk.web.shop", QueryType::A, &["10.0.0.1"]);
}

#[test]
fn nearest_ranks_other_zones_by_round_trip_time() {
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
    zone.apply(&NameChange::Service { about: ServiceInfo::default(), service: key("web"), instances: all });
    let ranks = |zone: &Zone| {
        let found = ask(zone, "nearest.web.shop.dunlin.internal", QueryType::Srv);
        let Answer::Found { answers, .. } = found else { panic!("{found:?}") };
        let rank = |r: &Record| if let Data::Srv { priority, port, .. } = r.data { (port, priority) } else { (0, 0) };
        answers.iter().map(rank).collect::<BTreeMap<u16, u16>>()
    };
    assert_eq!(ranks(&zone), BTreeMap::from([(8002, 2), (8003, 2), (8004, 2), (8005, 2)]), "nothing is measured");
    let ms = core::time::Duration::from_millis;
    let measured = BTreeMap::from([(NodeId([2; 16]), ms(30)), (NodeId([3; 16]), ms(3))]);
    assert!(zone.set_round_trips(&measured) && !zone.set_round_trips(&measured));
    // Node 4 gets the distance of node 3, which shares its zone. Node 5 has no measurement.
    assert_eq!(ranks(&zone), BTreeMap::from([(8002, 7), (8003, 4), (8004, 4), (8005, 16)]));
    check(&zone, "nearest.web.shop", QueryType::A, &["10.0.0.3", "10.0.0.4"]);
}

#[test]
fn ptr_of_an_instance_address_follows_its_lifetime() {
    let mut zone = zone();
    let own = |last: u8| Instance { address: IpAddr::from([172, 17, 0, last]), ..instance(2, Some(80)) };
    let ptr = |zone: &Zone, last: u8| found(zone, &alloc::format!("{last}.0.17.172.in-addr.arpa"), QueryType::Ptr);
    zone.apply(&NameChange::Service { about: ServiceInfo::default(), service: key("web"), instances: vec![own(5)] });
    assert_eq!(ptr(&zone, 5), ["2.web.shop.dunlin.internal."]);
    assert_eq!(found(&zone, "5.0.17.172.in-addr.arpa", QueryType::A), ["NoData"]);
    zone.apply(&NameChange::Service { about: ServiceInfo::default(), service: key("web"), instances: vec![own(6)] });
    assert_eq!((ptr(&zone, 5), ptr(&zone, 6)), (vec!["NotOurs".into()], vec!["2.web.shop.dunlin.internal.".into()]));
    zone.apply(&NameChange::ServiceGone(key("web")));
    assert_eq!(ptr(&zone, 6), ["NotOurs"]);
}

#[test]
fn stack_name_exists_only_below_nodes_that_run_it() {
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
            zone.apply(&NameChange::Service { about: ServiceInfo::default(), service, instances });
        }
        for (stack, n) in [("blog", 1), ("blog", 2), ("blog", 3), ("mail", 1), ("mail", 2), ("mail", 3)] {
            let mut all = world.iter().filter(|((of, _), _)| *of == stack).flat_map(|(_, instances)| instances);
            let expected = if all.any(|i| i.node == NodeId([n; 16])) { "NoData" } else { "NoName" };
            check(&zone, &alloc::format!("{stack}.n{n}.node"), QueryType::A, &[expected]);
        }
    }
}

#[test]
fn slot_label_must_be_a_canonical_number() {
    let zone = zone();
    check(&zone, "2.web.shop", QueryType::A, &["10.0.0.2"]);
    for wrong in ["02", "+2", "2-", "-2", "0-2", "3"] {
        check(&zone, &alloc::format!("{wrong}.web.shop"), QueryType::A, &["NoName"]);
    }
}

#[test]
fn any_is_answered_with_one_type() {
    let zone = zone();
    let Answer::Found { answers, .. } = ask(&zone, "n1.node.dunlin.internal", QueryType::Any) else {
        panic!("no answer")
    };
    assert_matches!(answers[..], [Record { data: Data::Address(_), .. }], "{answers:?}");
}

#[test]
fn every_exported_record_is_also_answered() {
    let zone = zone();
    let records = zone.export();
    assert_matches!(records[0].data, Data::Soa { .. });
    for record in &records {
        let wanted = match &record.data {
            Data::Address(IpAddr::V4(_)) => QueryType::A,
            Data::Address(IpAddr::V6(_)) => QueryType::Aaaa,
            Data::Srv { .. } => QueryType::Srv,
            Data::Service { is_https: true, .. } => QueryType::Https,
            Data::Service { .. } => QueryType::Svcb,
            Data::Soa { .. } => QueryType::Soa,
            Data::Ns(_) => QueryType::Ns,
            Data::Txt(_) => QueryType::Txt,
            Data::Ptr(_) => QueryType::Ptr,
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
fn records_with_overlong_names_are_omitted() {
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
        let stack = StackName::new(&long("t")).unwrap();
        let service = ServiceName::new(&long("s")).unwrap();
        let mut web = instance(1, Some(8_001));
        web.ports[0].name = long("p");
        let service = ServiceKey { stack, service };
        zone.apply(&NameChange::Service { about: ServiceInfo::default(), service, instances: vec![web] });
        zone
    };
    let name = |domain: &str| alloc::format!("{}.{}.{domain}", long("s"), long("t"));
    let zone = filled("dunlin.internal");
    let target = alloc::format!("8001 1.{}.{}.{}.node.dunlin.internal.", long("s"), long("t"), long("n"));
    assert_eq!(found(&zone, &name("dunlin.internal"), QueryType::Srv), [target]);
    // A leading underscore makes a 63-character label too long. Other names still carry the same SRV records.
    let records = zone.export();
    assert!(records.iter().filter(|record| matches!(record.data, Data::Srv { .. })).count() > 2, "{records:?}");
    for record in &records {
        let target = match &record.data {
            Data::Srv { target, .. } | Data::Service { target, .. } | Data::Ns(target) => target,
            _ => &record.name,
        };
        assert!(record.name.wire().is_some() && target.wire().is_some(), "{record}");
    }
    // The replica's name below its node would have 268 bytes.
    let domain = alloc::format!("{}.example", "d".repeat(60));
    let zone = filled(&domain);
    assert_eq!(found(&zone, &name(&domain), QueryType::A), ["10.0.0.1"]);
    assert_eq!(found(&zone, &name(&domain), QueryType::Srv), ["NoData"]);
}

#[test]
fn localhost_and_its_subdomains_resolve_to_loopback() {
    let zone = zone();
    for name in ["localhost", "LOCALHOST.", "db.localhost"] {
        assert_eq!(found(&zone, name, QueryType::A), ["127.0.0.1"], "{name}");
        assert_eq!(found(&zone, name, QueryType::Aaaa), ["::1"], "{name}");
        assert_eq!(found(&zone, name, QueryType::Srv), ["NoData"], "{name}");
    }
    assert_eq!(found(&zone, "db.localhost", QueryType::Ns), ["NoData"]);
    assert_eq!(found(&zone, "localhost.example", QueryType::A), ["NotOurs"]);
    assert_eq!(found(&zone, "localhost.dunlin.internal", QueryType::A), ["NoName"]);
    assert_eq!(zone.describe(&zone.parse_input("localhost.")).0, NameStatus::Exists);
}

/// RFC 2181 section 6.1 requires SOA and NS records at every apex.
#[test]
fn every_apex_has_soa_and_ns_records() {
    let mut zone = zone();
    let server = |name: &str| [alloc::format!("{name}.dunlin.internal.")];
    for apex in ["dunlin.internal", "localhost", "2.0.0.10.in-addr.arpa"] {
        assert_eq!(found(&zone, apex, QueryType::Soa), server("ns"), "{apex}");
        assert_eq!(found(&zone, apex, QueryType::Ns), server("ns"), "{apex}");
    }
    zone.set_name_servers(BTreeSet::from([IpAddr::from([10, 0, 0, 2])]));
    for apex in ["dunlin.internal", "localhost", "2.0.0.10.in-addr.arpa"] {
        assert_eq!(found(&zone, apex, QueryType::Ns), server("n2.node"), "{apex}");
        let Answer::Found { additional, .. } = ask(&zone, apex, QueryType::Ns) else { panic!("{apex} has no NS") };
        assert_eq!(additional.len(), 1, "the glue record");
    }
}

#[test]
fn desired_replica_without_an_instance_is_nodata() {
    let mut zone = zone();
    let about = ServiceInfo { replicas: 3, ..ServiceInfo::default() };
    zone.apply(&NameChange::Service { about, service: key("web"), instances: vec![instance(1, Some(8_001))] });
    check(&zone, "1.web.shop", QueryType::A, &["10.0.0.1"]);
    for name in ["2.web.shop", "3.web.shop", "nearest.2.web.shop", "_http._tcp.2.web.shop"] {
        check(&zone, name, QueryType::A, &["NoData"]);
    }
    check(&zone, "2.web.shop", QueryType::Txt, &["stack=shop,service=web,kind=service,instances=0"]);
    // These do not exist. That includes the name below a node, because the replica's next node is unknown.
    for name in ["0.web.shop", "4.web.shop", "02.web.shop", "x.2.web.shop", "2.web.shop.n1.node"] {
        check(&zone, name, QueryType::A, &["NoName"]);
    }
    assert!(zone.export().iter().any(|record| record.name == Fqdn::parse("3.web.shop.dunlin.internal")));
    let choice = zone.explain(&zone.parse_input("2.web.shop"));
    assert_eq!(choice.why_not(&instance(1, Some(8_001))), Some("2 is neither its slot nor one of its labels"));
}

#[test]
fn global_replicas_and_declared_labels_exist_without_instances() {
    let mut zone = labelled();
    let mut update = |nodes: &[u8]| {
        let labels = BTreeMap::from([("Canary", ""), ("version", "1")].map(|(key, value)| (key.into(), value.into())));
        let about = ServiceInfo {
            kind: dunlin_gossip::model::ServiceKind::Global,
            labels: BTreeMap::from([(RevisionId(1), labels)]),
            ..ServiceInfo::default()
        };
        let on = |n: &u8| Instance { slot: Slot::Node(NodeId([*n; 16])), ..instance(*n, Some(7_000)) };
        let instances = nodes.iter().map(on).collect();
        zone.apply(&NameChange::Service { service: key("agent"), about, instances });
        zone.clone()
    };
    // The replica on node 3 is restarting.
    let zone = update(&[1, 2]);
    check(&zone, "n2.agent.shop", QueryType::A, &["10.0.0.2"]);
    for name in ["n3.agent.shop", "nearest.n3.agent.shop", "_http._tcp.n3.agent.shop"] {
        check(&zone, name, QueryType::A, &["NoData"]);
    }
    check(&zone, "n3.agent.shop", QueryType::Txt, &["stack=shop,service=agent,kind=global,instances=0"]);
    for name in ["n4.agent.shop", "x.n3.agent.shop", "n3.web.shop", "agent.shop.n3.node"] {
        check(&zone, name, QueryType::A, &["NoName"]);
    }
    // All replicas are restarting.
    let zone = update(&[]);
    let exported: BTreeSet<Fqdn> = zone.export().into_iter().map(|record| record.name).collect();
    for name in ["n1.agent.shop", "canary.agent.shop", "1.version.agent.shop"] {
        check(&zone, name, QueryType::A, &["NoData"]);
        assert!(exported.contains(&zone.parse_input(name)), "{name}");
    }
    check(&zone, "version.agent.shop", QueryType::Txt, &["NoData"]);
    for name in ["2.version.agent.shop", "x.canary.agent.shop", "other.agent.shop", "a.zone.agent.shop"] {
        check(&zone, name, QueryType::A, &["NoName"]);
    }
}

#[test]
fn protocol_name_exists_only_in_stacks_with_such_a_port() {
    let mut zone = zone();
    let update = |zone: &mut Zone, service: &str, ports: Option<&[Protocol]>| {
        let stack = StackName::new("mail").unwrap();
        let service = ServiceName::new(service).unwrap();
        let service = ServiceKey { stack, service };
        let port = |protocol: &Protocol| PublishedPort { protocol: *protocol, ..instance(1, Some(1)).ports[0].clone() };
        zone.apply(&match ports {
            Some(ports) => {
                let only = Instance { ports: ports.iter().map(port).collect(), ..instance(1, None) };
                NameChange::Service { about: ServiceInfo::default(), service, instances: vec![only] }
            }
            None => NameChange::ServiceGone(service),
        });
    };
    let check = |zone: &Zone, expected: [&str; 2]| {
        let found =
            ["_tcp", "_udp"].map(|proto| found(zone, &alloc::format!("{proto}.mail.dunlin.internal"), QueryType::A));
        assert_eq!(found.concat(), expected);
    };
    update(&mut zone, "smtp", Some(&[Protocol::Tcp]));
    check(&zone, ["NoData", "NoName"]);
    update(&mut zone, "log", Some(&[Protocol::Udp, Protocol::Udp]));
    check(&zone, ["NoData", "NoData"]);
    update(&mut zone, "smtp", Some(&[]));
    check(&zone, ["NoName", "NoData"]);
    update(&mut zone, "log", None);
    check(&zone, ["NoName", "NoName"]);
    update(&mut zone, "smtp", None);
    assert_eq!(found(&zone, "mail.dunlin.internal", QueryType::A), ["NoName"]);
    // A service without instances may have ports of any protocol.
    assert_eq!(found(&zone, "_udp.shop.dunlin.internal", QueryType::A), ["NoData"]);
}

#[test]
fn user_input_is_parsed_and_described_with_its_service() {
    let zone = zone();
    let whole = zone.parse_input("web.shop");
    assert_eq!(whole, Fqdn::parse("web.shop.dunlin.internal"));
    assert_eq!(zone.parse_input("web.shop.dunlin.internal"), whole);
    assert_eq!(zone.parse_input("Shop/web"), whole, "as other commands write it");
    assert_eq!(zone.parse_input("shop/web.1"), zone.parse_input("1.web.shop"));
    assert_eq!(zone.parse_input("example.org."), Fqdn::parse("example.org"));
    let (standing, records) = zone.describe(&whole);
    assert_eq!((standing, records.len()), (NameStatus::Exists, 5), "two A, two SRV, one TXT: {records:?}");
    assert_eq!(zone.describe(&zone.parse_input("none.shop")).0, NameStatus::Nothing);
    assert_eq!(zone.describe(&zone.parse_input("example.org.")).0, NameStatus::NotOurs);
    let service = Some(("web".to_string(), "shop".to_string()));
    for name in ["web.shop", "9.web.shop", "_http._tcp.nearest.web.shop", "_web._tcp.shop", "web.shop.n1.node"] {
        assert_eq!(zone.service_of(&zone.parse_input(name)), service, "{name}");
    }
    assert_eq!(zone.service_of(&zone.parse_input("n1.node")), None);
}

#[test]
fn job_run_slot_has_its_own_name() {
    let mut zone = zone();
    let run = Instance { slot: Slot::Run(1_764_558_000, 1), ..instance(3, Some(8003)) };
    zone.apply(&NameChange::Service { about: ServiceInfo::default(), service: key("nightly"), instances: vec![run] });
    let name = "1764558000-1.nightly.shop.dunlin.internal";
    assert_eq!(found(&zone, name, QueryType::A), ["10.0.0.3"]);
    let srv = "8003 1764558000-1.nightly.shop.n3.node.dunlin.internal.";
    assert_eq!(found(&zone, "nightly.shop.dunlin.internal", QueryType::Srv), [srv]);
    assert_eq!(found(&zone, "1764558000-2.nightly.shop.dunlin.internal", QueryType::A), ["NoName"]);
}

#[test]
fn srv_targets_are_distinct_when_a_slot_has_two_instances() {
    let mut zone = zone();
    // Replica 2 starts on node 3 before its old instance stops.
    let new = Instance { slot: Slot::Number(2), ..instance(3, Some(9_002)) };
    let global = Instance { slot: Slot::Node(NodeId([2; 16])), ..instance(2, Some(7_000)) };
    let instances = vec![instance(1, Some(8_001)), instance(2, Some(8_002)), new];
    zone.apply(&NameChange::Service { about: ServiceInfo::default(), service: key("web"), instances });
    zone.apply(&NameChange::Service { about: ServiceInfo::default(), service: key("agent"), instances: vec![global] });
    let check = |name: &str, expected: &[(u16, &str)]| {
        let name = alloc::format!("{name}.dunlin.internal");
        let Answer::Found { answers, additional } = ask(&zone, &name, QueryType::Srv) else { panic!("no answer") };
        let mut pairs = Vec::new();
        for record in &answers {
            let Data::Srv { port, target, .. } = &record.data else { panic!("{record}") };
            let addresses = found(&zone, &target.to_string(), QueryType::A);
            let glue = additional.iter().filter(|glue| glue.name == *target);
            assert_eq!(
                glue.map(|glue| glue.data.to_string()).collect::<Vec<_>>(),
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
fn https_records_resolve_by_inner_or_published_port_number() {
    let mut zone = zone();
    let mut web = vec![instance(1, Some(8_001)), instance(2, Some(8_002))];
    web.iter_mut().for_each(|instance| {
        instance.ports[0].name = "HTTPS".into();
        instance.ports[0].inner = 8_443;
    });
    zone.apply(&NameChange::Service { about: ServiceInfo::default(), service: key("web"), instances: web });
    let both = ["1 8001 1.web.shop.n1.node.dunlin.internal.", "1 8002 2.web.shop.n2.node.dunlin.internal."];
    check(&zone, "web.shop", QueryType::Https, &both);
    check(&zone, "_8443._https.web.shop", QueryType::Https, &both);
    check(&zone, "_8002._https.web.shop", QueryType::Https, &both[1..]);
    check(&zone, "_8443._https.1.web.shop", QueryType::Https, &both[..1]);
    check(&zone, "_443._https.web.shop", QueryType::Https, &["NoName"]);
    check(&zone, "_https.web.shop", QueryType::Https, &["NoData"]);
    check(&zone, "_8443._https.web.shop", QueryType::Srv, &["NoData"]);
    check(&zone, "_8443._https.idle.shop", QueryType::Https, &["NoData"]);
    check(&zone, "_80._https.worker.shop", QueryType::Https, &["NoName"]);
}

#[test]
fn unnamed_tcp_443_gets_https_records() {
    let mut zone = zone();
    let mut web = vec![instance(1, Some(8_001)), instance(2, Some(8_002)), instance(3, Some(8_003))];
    web.iter_mut().for_each(|instance| {
        instance.ports[0].name = "443".into();
        instance.ports[0].inner = 443;
    });
    // Port 443 is UDP only (HTTP/3) on one instance, and has another name on the other.
    web[1].ports[0].protocol = Protocol::Udp;
    web[2].ports[0].name = "grpc".into();
    zone.apply(&NameChange::Service { about: ServiceInfo::default(), service: key("web"), instances: web });
    let first = ["1 8001 1.web.shop.n1.node.dunlin.internal."];
    for name in ["web.shop", "_443._https.web.shop", "_8001._https.web.shop"] {
        check(&zone, name, QueryType::Https, &first);
    }
    check(&zone, "_https._tcp.web.shop", QueryType::Svcb, &first);
    let exported = |name: &str| zone.export().iter().any(|r| r.name == Fqdn::parse(name).prefixed(&["_https", "_tcp"]));
    assert!(exported("web.shop.dunlin.internal"));
}

#[test]
fn dns_https_label_marks_other_ports_as_https() {
    let mut zone = zone();
    let mut web = vec![instance(1, Some(8_001)), instance(2, Some(8_002))];
    web[0].ports[0].name = "Admin".into();
    let labels = BTreeMap::from([("dns-https".to_string(), "api,admin".to_string())]);
    let about = ServiceInfo { labels: BTreeMap::from([(RevisionId(1), labels)]), ..ServiceInfo::default() };
    zone.apply(&NameChange::Service { about, service: key("web"), instances: web });
    let first = ["1 8001 1.web.shop.n1.node.dunlin.internal."];
    for name in ["web.shop", "_80._https.web.shop"] {
        check(&zone, name, QueryType::Https, &first);
    }
    check(&zone, "_https._tcp.web.shop", QueryType::Svcb, &first);
    check(&zone, "_8002._https.web.shop", QueryType::Https, &["NoName"]);
}

#[test]
fn dns_alpn_label_sets_the_protocols_of_bindings() {
    let port =
        |name: &str, outer| PublishedPort { name: name.to_string(), outer, ..instance(1, Some(1)).ports[0].clone() };
    let with = |alpn: &str, ports: Vec<PublishedPort>| {
        let mut zone = zone();
        let labels = BTreeMap::from([("dns-alpn".to_string(), alpn.to_string())]);
        let about = ServiceInfo { labels: BTreeMap::from([(RevisionId(1), labels)]), ..ServiceInfo::default() };
        let web = Instance { ports, ..instance(1, None) };
        zone.apply(&NameChange::Service { about, service: key("web"), instances: vec![web] });
        zone
    };
    let first_record = |zone: &Zone, name: &str, wanted| {
        let found = ask(zone, &alloc::format!("{name}.shop.dunlin.internal"), wanted);
        let Answer::Found { answers, .. } = found else { panic!("{name}: {found:?}") };
        answers[0].data.to_string()
    };
    let target = "1.web.shop.n1.node.dunlin.internal.";
    // Empty and overlong protocol names are dropped.
    let zone = with(&alloc::format!("h2, h3,,{}", "x".repeat(256)), vec![port("http", 8_001), port("https", 8_002)]);
    let https = alloc::format!("1 {target} alpn=h2,h3 port=8002 ipv4hint=10.0.0.1");
    assert_eq!(first_record(&zone, "web", QueryType::Https), alloc::format!("HTTPS {https}"));
    assert_eq!(first_record(&zone, "_https._tcp.web", QueryType::Svcb), alloc::format!("SVCB {https}"));
    let http = alloc::format!("SVCB 1 {target} port=8001 ipv4hint=10.0.0.1");
    assert_eq!(first_record(&zone, "_http._tcp.web", QueryType::Svcb), http, "it has no TLS");
    // Without an HTTPS port the label applies to all ports. Special characters are escaped for zone files.
    let zone = with(r#"dot,a"b\c"#, vec![port("dns", 853)]);
    let dns = alloc::format!(r"SVCB 1 {target} alpn=dot,a\034b\092\092c port=853 ipv4hint=10.0.0.1");
    assert_eq!(first_record(&zone, "_dns._tcp.web", QueryType::Svcb), dns);
}

#[test]
fn each_name_part_explains_why_it_excludes_an_instance() {
    let zone = labelled();
    let why = |name: &str| {
        let choice = zone.explain(&zone.parse_input(name));
        [instance(2, Some(8_002)), instance(3, Some(8_003))].map(|i| choice.why_not(&i).unwrap_or_default().to_string())
    };
    let check = |name: &str, expected: [&str; 2]| assert_eq!(why(name), expected, "{name}");
    for all in ["web.shop", "_http._tcp.web.shop", "rr.web.shop", "_web._tcp.shop"] {
        check(all, ["", ""]);
    }
    let near = "others are nearer: A and AAAA list only those, SRV lists all by distance";
    check("nearest.web.shop", ["", near]);
    check("_80._tcp.nearest.web.shop", ["", near]);
    check("2.web.shop", ["", "2 is neither its slot nor one of its labels"]);
    check("b.zone.web.shop", ["its label zone is not b", ""]);
    check("nearest.b.zone.web.shop", ["its label zone is not b", ""]);
    check("c.zone.web.shop", ["its label zone is not c"; 2]);
    check("zone.web.shop", ["incomplete name: a label is missing before zone"; 2]);
    check("_tcp.web.shop", ["incomplete name: a label is missing before _tcp"; 2]);
    check("web.shop.n2.node", ["", "it does not run on n2"]);
    check("3.web.shop.n2.node", ["3 is neither its slot nor one of its labels", "it does not run on n2"]);
    check("_x._tcp.web.shop", ["it has no port x of tcp"; 2]);
    check("_web._udp.shop", ["it has no udp port"; 2]);
    check("a.b.c.web.shop", ["c is neither its slot nor one of its labels"; 2]);
}

#[test]
fn names_select_instances_by_revision_labels() {
    let mut zone = labelled();
    let labels = |all: &[(&str, &str)]| all.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
    // During a rollout, replica 3 runs the new revision, which gets a share of the requests.
    let old = labels(&[("version", "1"), ("dns-weight", "10"), ("zone", "own"), ("com.example", "x")]);
    let new = labels(&[("version", "2"), ("Canary", ""), ("dns-priority", "4")]);
    let about = ServiceInfo {
        kind: dunlin_gossip::model::ServiceKind::Global,
        labels: BTreeMap::from([(RevisionId(1), old), (RevisionId(2), new)]),
        ..ServiceInfo::default()
    };
    let third = Instance { revision: RevisionId(2), ..instance(3, Some(8003)) };
    zone.apply(&NameChange::Service { service: key("web"), about, instances: vec![instance(2, Some(8002)), third] });
    check(&zone, "1.version.web.shop", QueryType::A, &["10.0.0.2"]);
    check(&zone, "2.VERSION.web.shop", QueryType::A, &["10.0.0.3"]);
    check(&zone, "3.version.web.shop", QueryType::A, &["NoName"]);
    check(&zone, "version.web.shop", QueryType::A, &["NoData"]);
    check(&zone, "canary.web.shop", QueryType::A, &["10.0.0.3"]);
    check(&zone, "nearest.canary.web.shop", QueryType::A, &["10.0.0.3"]);
    check(&zone, "x.canary.web.shop", QueryType::A, &["NoName"]);
    // An instance's own label overrides its node's.
    check(&zone, "own.zone.web.shop", QueryType::A, &["10.0.0.2"]);
    check(&zone, "a.zone.web.shop", QueryType::A, &["NoName"]);
    check(&zone, "b.zone.web.shop", QueryType::A, &["10.0.0.3"]);
    check(&zone, "web.shop", QueryType::Txt, &["stack=shop,service=web,kind=global,instances=2"]);
    let texts = "node=n3,port.http=8003/tcp,label.dns-priority=4";
    check(&zone, "3.web.shop", QueryType::Txt, &[texts]);
    let Answer::Found { answers, .. } = ask(&zone, "web.shop.dunlin.internal", QueryType::Srv) else {
        panic!("no answer")
    };
    let mut texts: Vec<_> = answers.iter().map(|record| record.data.to_string()).collect();
    texts.sort();
    assert!(texts[0].starts_with("SRV 0 90 8002 ") && texts[1].starts_with("SRV 4 1 8003 "), "{texts:?}");
    // A partial update keeps the service's metadata.
    let place = (Slot::Number(3), NodeId([3; 16]));
    let moved = Instance { revision: RevisionId(2), ..instance(3, Some(9)) };
    zone.apply(&NameChange::Partial { service: key("web"), places: vec![place], instances: vec![moved] });
    check(&zone, "_http._tcp.canary.web.shop", QueryType::Srv, &["9 3.web.shop.n3.node.dunlin.internal."]);
}

#[test]
fn service_records_use_the_service_ttl_and_others_the_zone_ttl() {
    let mut zone = zone();
    let own = Instance { address: IpAddr::from([172, 17, 0, 5]), ..instance(2, Some(8_002)) };
    let mut web = vec![instance(1, Some(8_001)), own.clone()];
    web[0].ports[0].name = "https".into();
    let about = ServiceInfo { naming: DnsPolicy { ttl: 30 }, ..ServiceInfo::default() };
    zone.apply(&NameChange::Service { about, service: key("web"), instances: web });
    let ttls = |zone: &Zone, name: &str, wanted| match ask(zone, name, wanted) {
        Answer::Found { answers, additional } => {
            answers.iter().chain(&additional).map(|record| record.ttl).collect::<BTreeSet<u32>>()
        }
        other => panic!("{name}: {other:?}"),
    };
    for (name, wanted) in [
        ("web.shop", QueryType::A),
        ("web.shop", QueryType::Srv),
        ("web.shop", QueryType::Https),
        ("web.shop", QueryType::Txt),
        ("web.shop", QueryType::Any),
        ("2.web.shop", QueryType::A),
        ("2.web.shop", QueryType::Txt),
        ("rr.web.shop", QueryType::A),
        ("nearest.web.shop", QueryType::Srv),
        ("a.zone.web.shop", QueryType::A),
        ("_https._tcp.web.shop", QueryType::Srv),
        ("_https._tcp.web.shop", QueryType::Svcb),
        ("_web._tcp.shop", QueryType::Srv),
        ("web.shop.n1.node", QueryType::A),
    ] {
        assert_eq!(ttls(&zone, &alloc::format!("{name}.dunlin.internal"), wanted), [30].into(), "{name} {wanted:?}");
    }
    let no = ask(&zone, "web.shop.dunlin.internal", QueryType::Aaaa);
    assert_matches!(no, Answer::NoData(Record { ttl: 1, .. }), "negative answers keep the zone's TTL: {no:?}");
    for record in zone.export() {
        let is_its_own = record.name.labels().iter().any(|label| label == "web" || label == "_web");
        assert_eq!(record.ttl, if is_its_own { 30 } else { 1 }, "{record}");
    }
    let reverse = "5.0.17.172.in-addr.arpa";
    assert_eq!(ttls(&zone, reverse, QueryType::Ptr), [30].into());
    let ttls_of_all: Vec<u32> = zone.describe(&Fqdn::parse(reverse)).1.iter().map(|record| record.ttl).collect();
    assert_eq!(ttls_of_all, [1, 30, 1], "SOA, PTR, NS");
    // The records of one name share a TTL, even if two services share an address.
    zone.apply(&NameChange::Service { about: ServiceInfo::default(), service: key("worker"), instances: vec![own] });
    assert_eq!(found(&zone, reverse, QueryType::Ptr).len(), 2);
    assert_eq!(ttls(&zone, reverse, QueryType::Ptr), [1].into());
    assert_eq!(ttls(&zone, "2.0.0.10.in-addr.arpa", QueryType::Ptr), [1].into());
}

#[test]
fn truncated_answers_sample_and_shuffle_all_addresses() {
    let at = |n: u32| Instance {
        slot: Slot::Number(n),
        address: IpAddr::from((0x0a01_0000 + n).to_be_bytes()),
        ..instance(1, Some(80))
    };
    let mut zone = zone();
    let mut rng = Seed(1).rng();
    let instances = (0..1_000).map(at).collect();
    zone.apply(&NameChange::Service { about: ServiceInfo::default(), service: key("web"), instances });
    let name = b"\x03web\x04shop\x06dunlin\x08internal\0";
    let question = [&[1, 2, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0][..], name, &[0, 1, 0, 1]].concat();
    let mut ask = |is_tcp| {
        let mut buffer = vec![0; u16::MAX.into()];
        let quick = zone.quick(&question, is_tcp, false, &mut rng, &mut buffer).unwrap();
        let (records, rest) = buffer[question.len()..quick.len].as_chunks::<16>();
        assert!(rest.is_empty() && usize::from(u16::from_be_bytes([buffer[6], buffer[7]])) == records.len());
        let addresses: Vec<[u8; 4]> = records.iter().map(|[.., a, b, c, d]| [*a, *b, *c, *d]).collect();
        // QR and AA, and TC if some are missing.
        assert_eq!(buffer[2], if addresses.len() == 1_000 { 0x84 } else { 0x86 });
        (quick.len, addresses)
    };
    let mut seen = BTreeSet::new();
    let mut first = BTreeSet::new();
    for _ in 0..1_000 {
        let (length, addresses) = ask(false);
        assert!((497..=512).contains(&length), "{length} bytes");
        assert_eq!(BTreeSet::from_iter(&addresses).len(), addresses.len());
        first.insert(addresses[0]);
        seen.extend(addresses);
    }
    assert!(seen.len() == 1_000 && first.len() > 500, "{} and {}", seen.len(), first.len());
    assert_eq!(BTreeSet::from_iter(ask(true).1), seen, "TCP returns all addresses");
}

#[test]
fn stop_delay_is_the_ttl_capped_at_the_maximum() {
    let waits = [0, 5, DnsPolicy::MAX_TTL, 3_600].map(|ttl| stop_delay(DnsPolicy { ttl }).as_secs());
    assert_eq!(waits, [0, 5, DnsPolicy::MAX_TTL.into(), DnsPolicy::MAX_TTL.into()]);
}

fn zone_with(services: &[&str]) -> Zone {
    let mut zone = zone();
    for service in services {
        let instances = vec![instance(3, Some(8003))];
        zone.apply(&NameChange::Service { about: ServiceInfo::default(), service: key(service), instances });
    }
    zone
}

#[test]
fn dotted_service_resolves_as_several_labels() {
    let zone = zone_with(&["API.v2.test", "admin.web"]);
    let check = |name: &str, wanted, expected: &[&str]| {
        assert_eq!(found(&zone, &alloc::format!("{name}.dunlin.internal"), wanted), expected, "{name}");
    };
    for name in ["api.v2.test.shop", "3.api.v2.test.shop", "3.api.v2.test.shop.n3.node", "admin.web.shop"] {
        check(name, QueryType::A, &["10.0.0.3"]);
    }
    check("_http._tcp.api.v2.test.shop", QueryType::Srv, &["8003 3.api.v2.test.shop.n3.node.dunlin.internal."]);
    check("2.web.shop", QueryType::A, &["10.0.0.2"]);
    check("other.v2.test.shop", QueryType::A, &["NoName"]);
    assert_eq!(zone.parse_input("shop/admin.web"), Fqdn::parse("admin.web.shop.dunlin.internal"));
    assert_eq!(zone.parse_input("shop/admin.web.3"), Fqdn::parse("3.admin.web.shop.dunlin.internal"));
    assert!(zone.export().iter().any(|record| record.name == zone.parse_input("shop/admin.web")));
}

#[test]
fn parent_of_dotted_services_exists_until_the_last_is_removed() {
    let mut zone = zone_with(&["a.test", "b.test", "b.test"]);
    for (service, expected) in [("a.test", "NoData"), ("b.test", "NoName")] {
        zone.apply(&NameChange::ServiceGone(key(service)));
        assert_eq!(found(&zone, "test.shop.dunlin.internal", QueryType::A), [expected], "without {service}");
    }
}

#[test]
fn service_named_like_reserved_label_resolves() {
    let names = ["node", "rr", "nearest", "17"];
    let zone = zone_with(&names);
    for name in names.iter().flat_map(|name| [alloc::format!("{name}.shop"), alloc::format!("3.{name}.shop.n3.node")]) {
        assert_eq!(found(&zone, &alloc::format!("{name}.dunlin.internal"), QueryType::A), ["10.0.0.3"], "{name}");
    }
}
