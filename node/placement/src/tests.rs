use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString;
use alloc::vec;
use core::net::{IpAddr, Ipv4Addr};

use dunlin_gossip::model::{
    Affinity, Constraint, ConstraintOp, DriverKind, NodeHeader, NodeName, Platform, PortRange, PortSpec, Protocol,
    ReplicaKey, Resources, ServiceKey, ServiceName, ServiceSpec, Slot, StackName, Workload,
};

use super::*;

struct Host {
    node: NodeId,
    header: NodeHeader,
    room: Resources,
    learnt: Resources,
    taken: HeldPorts,
    services: Vec<(ServiceKey, u32)>,
}

impl Host {
    fn new(n: u8) -> Self {
        let header = header_of(n);
        Self {
            node: NodeId([n; 16]),
            room: header.allocatable,
            learnt: Resources::default(),
            header,
            taken: HeldPorts::default(),
            services: Vec::new(),
        }
    }

    fn candidate(&self) -> Candidate<'_> {
        Candidate {
            node: self.node,
            header: &self.header,
            room: Room { base: self.room, ..Room::default() },
            units: &[],
            after_stops: (Room { base: self.room, ..Room::default() }, &[]),
            learnt: self.learnt,
            taken: &self.taken,
            services: &self.services,
            orders: dunlin_gossip::model::NodeOrders::none(),
            hash: rank::node_hash(self.node),
            weight: rank::weight(&self.header.allocatable),
        }
    }
}

/// The header of an ordinary node.
pub(super) fn header_of(n: u8) -> NodeHeader {
    let allocatable = Resources { cpu_milli: 4_000, memory_bytes: 8 << 30 };
    NodeHeader {
        service_address: IpAddr::V4(Ipv4Addr::LOCALHOST),
        labels: BTreeMap::from([("disk".to_string(), if n.is_multiple_of(2) { "ssd" } else { "hdd" }.to_string())])
            .into(),
        allocatable,
        drivers: vec![DriverKind::Exec],
        platform: Platform { os: "linux".to_string(), arch: "amd64".to_string() },
        version: "0".to_string(),
        certificate: Default::default(),
        ..NodeHeader::named(NodeName::new(&alloc::format!("n{n}")).unwrap())
    }
}

pub(super) fn service_key(name: &str) -> ServiceKey {
    let stack = StackName::new("shop").unwrap();
    ServiceKey { stack, service: ServiceName::new(name).unwrap() }
}

pub(super) fn port_of(number: u16) -> PortSpec {
    PortSpec { name: "http".to_string(), target: None, published: Some(number), protocol: Protocol::Tcp }
}

pub(super) fn spec() -> ServiceSpec {
    ServiceSpec::bare(Workload::program("true"))
}

fn replica(n: u32) -> ReplicaKey {
    let service = ServiceKey { stack: StackName::new("shop").unwrap(), service: ServiceName::new("web").unwrap() };
    ReplicaKey { service, slot: Slot::Number(n) }
}

fn hosts(n: u8) -> Vec<Host> {
    (1..=n).map(Host::new).collect()
}

/// Hosts of three sizes.
fn mixed_hosts(n: u8) -> Vec<Host> {
    let resize = |mut host: Host| {
        host.header.allocatable.cpu_milli += 2_000 * u64::from(host.node.0[0] % 3);
        host.room = host.header.allocatable;
        host
    };
    hosts(n).into_iter().map(resize).collect()
}

#[test]
fn every_node_computes_the_same_ladder_and_its_own_place_on_it() {
    let hosts = mixed_hosts(20);
    let nodes: Vec<_> = hosts.iter().map(Host::candidate).collect();
    let spec = spec();
    let replica = replica(1);
    let waiting = WaitingReplica { replica: &replica, spec: &spec, refused_by: &[] };
    let ladder = ladder(&waiting, PlanInput::of(&nodes));
    assert_eq!(ladder.len(), 20);
    for (at, node) in ladder.iter().enumerate() {
        assert_eq!(position(*node, &waiting, PlanInput::of(&nodes)), Some(at));
    }
}

#[test]
fn a_plan_spreads_a_service_over_as_many_nodes_as_there_are() {
    let hosts = hosts(5);
    let nodes: Vec<_> = hosts.iter().map(Host::candidate).collect();
    let spec = spec();
    let replicas: Vec<_> = (1..=5).map(replica).collect();
    let waiting: Vec<_> =
        replicas.iter().map(|r| WaitingReplica { replica: r, spec: &spec, refused_by: &[] }).collect();
    let owners: BTreeSet<_> = planned_owners(&waiting, PlanInput::of(&nodes)).into_iter().flatten().collect();
    assert_eq!(owners.len(), 5);
    let mine: usize = hosts
        .iter()
        .map(|h| plan(h.node, &waiting, PlanInput::of(&nodes), |_| true).iter().filter(|p| **p == Some(0)).count())
        .sum();
    assert_eq!(mine, 5, "each replica has exactly one head");
}

#[test]
fn preferences_reach_nodes_outside_the_first_k_by_rank() {
    let mut hosts = hosts(100);
    let zone = |node: NodeId| ["a", "b", "c"][usize::from(node.0[0] > 49) + usize::from(node.0[0] > 97)];
    for host in &mut hosts {
        host.header.labels.insert("zone".to_string(), zone(host.node).to_string());
    }
    hosts[70].services.push((service_key("db"), 1));
    let nodes: Vec<_> = hosts.iter().map(Host::candidate).collect();
    let replicas: Vec<_> = (1..=30).map(replica).collect();
    let owners = |spec: &ServiceSpec| -> Vec<NodeId> {
        let waiting: Vec<_> = replicas.iter().map(|r| WaitingReplica { replica: r, spec, refused_by: &[] }).collect();
        planned_owners(&waiting, PlanInput::of(&nodes)).into_iter().flatten().collect()
    };
    let mut near = spec();
    let mut even = spec();
    let service = ServiceName::new("db").unwrap();
    near.placing.affinities.push(Affinity { stack: None, service, label: None, anti: false, weight: Some(1) });
    assert_eq!(owners(&near), [hosts[70].node; 30]);
    even.placing.spread.push("zone".to_string());
    let at = |value: &str| owners(&even).into_iter().filter(|node| zone(*node) == value).count();
    assert_eq!(["a", "b", "c"].map(at), [10, 10, 10]);
}

#[test]
fn racks_with_one_name_in_two_zones_are_two_domains() {
    let mut hosts = hosts(8);
    let place = |node: NodeId| (["a", "b"][usize::from(node.0[0] % 2)], ["r1", "r2"][usize::from(node.0[0] / 2 % 2)]);
    for host in &mut hosts {
        let (zone, rack) = place(host.node);
        host.header.labels.insert("zone".to_string(), zone.to_string());
        host.header.labels.insert("rack".to_string(), rack.to_string());
    }
    let nodes: Vec<_> = hosts.iter().map(Host::candidate).collect();
    let mut even = spec();
    even.placing.spread.extend(["zone", "rack"].map(ToString::to_string));
    for n in 0..30 {
        let service = service_key(&alloc::format!("s{n}"));
        let replicas = [1, 2, 3, 4].map(|n| ReplicaKey { service: service.clone(), slot: Slot::Number(n) });
        let waiting = replicas.each_ref().map(|replica| WaitingReplica { replica, spec: &even, refused_by: &[] });
        let places: BTreeSet<_> =
            planned_owners(&waiting, PlanInput::of(&nodes)).into_iter().flatten().map(place).collect();
        assert_eq!(places.len(), 4, "{service}: {places:?}");
    }
}

#[test]
fn learnt_reservations_are_released_only_when_a_replica_needs_their_room() {
    let mut hosts = hosts(2);
    let small = spec();
    let large = ServiceSpec { reservation: Resources { cpu_milli: 9_000, memory_bytes: 1 }, ..spec() };
    hosts[0].learnt = hosts[0].room;
    hosts[0].room = Resources::default();
    hosts[1].room = small.reservation;
    let nodes: Vec<_> = hosts.iter().map(Host::candidate).collect();
    let replicas: Vec<_> = (1..=3).map(replica).collect();
    let specs = [&large, &small, &small];
    let waiting: Vec<_> =
        replicas.iter().zip(specs).map(|(replica, spec)| WaitingReplica { replica, spec, refused_by: &[] }).collect();
    // The large replica fits nowhere anyway, so it releases no learnt reservation.
    let expected = [None, Some(hosts[1].node), Some(hosts[0].node)];
    assert_eq!(planned_owners(&waiting, PlanInput::of(&nodes)), expected);
}

#[test]
fn plan_counts_its_assignments_and_skips_full_nodes() {
    let mut hosts = hosts(2);
    hosts[0].room = Resources { cpu_milli: 150, memory_bytes: 1 << 30 };
    hosts[1].room = Resources { cpu_milli: 100, memory_bytes: 1 << 30 };
    let nodes: Vec<_> = hosts.iter().map(Host::candidate).collect();
    let spec = spec();
    let replicas: Vec<_> = (1..=3).map(replica).collect();
    let waiting: Vec<_> =
        replicas.iter().map(|r| WaitingReplica { replica: r, spec: &spec, refused_by: &[] }).collect();
    let owners = planned_owners(&waiting, PlanInput::of(&nodes));
    assert_eq!(owners.iter().flatten().count(), 2);
    assert_eq!(owners[2], None);
}

#[test]
fn misfit_names_the_reason_why_a_node_is_rejected() {
    let host = Host::new(1);
    let replica = replica(1);
    let check = |spec: &ServiceSpec, replica: &ReplicaKey, host: &Host, refused: &[NodeId]| {
        misfit(&WaitingReplica { replica, spec, refused_by: refused }, &host.candidate())
    };
    let with = |attribute: &str, op, value: &str| {
        let mut s = spec();
        s.constraints.push(Constraint { attribute: attribute.to_string(), op, value: value.to_string() });
        s
    };
    assert_eq!(check(&spec(), &replica, &host, &[]), None);
    assert_eq!(check(&with("node.labels.disk", ConstraintOp::Equal, "hdd"), &replica, &host, &[]), None);
    assert_eq!(check(&with("node.hostname", ConstraintOp::NotEqual, "n2"), &replica, &host, &[]), None);
    assert_eq!(
        check(&with("node.labels.disk", ConstraintOp::Equal, "ssd"), &replica, &host, &[]),
        Some(Misfit::Constraint("node.labels.disk==ssd".to_string()))
    );
    assert_eq!(check(&spec(), &replica, &host, &[host.node]), Some(Misfit::Refused));
    let elsewhere = ReplicaKey { slot: Slot::Node(NodeId([9; 16])), ..replica.clone() };
    assert_eq!(check(&spec(), &elsewhere, &host, &[]), Some(Misfit::NotThisNode));
    let mut big = spec();
    big.reservation.cpu_milli = 5_000;
    assert_eq!(check(&big, &replica, &host, &[]), Some(Misfit::NoRoom));
    let mut port = spec();
    port.ports.push(PortSpec { name: "http".to_string(), target: None, published: Some(80), protocol: Protocol::Tcp });
    let mut busy = Host::new(1);
    busy.taken.add(&service_key("other"), [(Protocol::Tcp, 80)]);
    assert_eq!(check(&port, &replica, &busy, &[]), Some(Misfit::PortTaken(80)));
    let mut engineless = Host::new(1);
    engineless.header.drivers.clear();
    assert_eq!(check(&spec(), &replica, &engineless, &[]), Some(Misfit::NoDriver(DriverKind::Exec)));
}

#[test]
fn positions_beyond_k_are_exact_only_for_old_replicas() {
    let hosts = mixed_hosts(30);
    let nodes: Vec<_> = hosts.iter().map(Host::candidate).collect();
    let spec = spec();
    let replicas = (1..=40).map(replica).collect::<Vec<_>>();
    let waiting: Vec<_> =
        replicas.iter().map(|r| WaitingReplica { replica: r, spec: &spec, refused_by: &[] }).collect();
    for host in &hosts {
        let exact = plan(host.node, &waiting, PlanInput::of(&nodes), |_| true);
        let mixed = plan(host.node, &waiting, PlanInput::of(&nodes), |index| index % 2 == 0);
        assert!(exact.iter().flatten().any(|place| *place > K));
        for (index, (exact, mixed)) in exact.into_iter().zip(mixed).enumerate() {
            assert_eq!(mixed, if index % 2 == 0 { exact } else { exact.map(|place| place.min(K)) });
        }
    }
}

#[test]
fn losing_one_node_changes_the_rank_of_no_other() {
    let hosts = mixed_hosts(30);
    let nodes: Vec<_> = hosts.iter().map(Host::candidate).collect();
    let spec = spec();
    for n in 1..50 {
        let replica = replica(n);
        let hash = replica_hash(&replica);
        let mut before: Vec<_> = nodes.iter().map(|c| (rank::rank(hash, c.hash, c.weight), c.node)).collect();
        before.sort_unstable();
        let waiting = WaitingReplica { replica: &replica, spec: &spec, refused_by: &[] };
        let without: Vec<_> = nodes.iter().filter(|c| c.node != before[0].1).copied().collect();
        let first_k: BTreeSet<_> = ladder(&waiting, PlanInput::of(&without)).into_iter().take(K).collect();
        let expected: BTreeSet<_> = before.iter().skip(1).take(K).map(|(_, n)| *n).collect();
        assert_eq!(first_k, expected);
    }
}

#[test]
fn replicas_are_ordered_by_priority_then_constraints_then_size() {
    let mut urgent = spec();
    let mut picky = spec();
    let mut big = spec();
    let plain = spec();
    urgent.priority = 1;
    picky.constraints.push(Constraint {
        attribute: "node.id".to_string(),
        op: ConstraintOp::NotEqual,
        value: "x".to_string(),
    });
    big.reservation.cpu_milli = 2_000;
    let replicas: Vec<_> = (1..=4).map(replica).collect();
    let mut waiting: Vec<_> = [&plain, &big, &picky, &urgent]
        .iter()
        .zip(&replicas)
        .map(|(spec, replica)| WaitingReplica { replica, spec, refused_by: &[] })
        .collect();
    waiting.sort_by(order);
    let specs: Vec<_> = waiting.iter().map(|w| w.spec).collect();
    assert_eq!(specs, [&urgent, &picky, &big, &plain]);
}

#[test]
fn anti_affinity_also_binds_its_target_and_follows_moves() {
    let hosts = hosts(3);
    let nodes: Vec<_> = hosts.iter().map(Host::candidate).collect();
    let plain = spec();
    let mut anti_affine = spec();
    let service = ServiceName::new("db").unwrap();
    // Nodes 1 and 3 have the same `disk` label, so they form one domain.
    let label = Some("disk".to_string());
    anti_affine.placing.affinities.push(Affinity { stack: None, service, label, anti: true, weight: None });
    let web = replica(1);
    let db = ReplicaKey { service: service_key("db"), slot: Slot::Number(1) };
    let mix = WorkloadMix::default()
        .with_anti_affinities(AntiAffinities::of([(&web.service, &anti_affine.placing)].into_iter()));
    let [web, db] =
        [(&web, &anti_affine), (&db, &plain)].map(|(replica, spec)| WaitingReplica { replica, spec, refused_by: &[] });
    let mut ledger = PlanLedger::new(PlanInput { nodes: &nodes, mix: &mix });
    ledger.assign(0, &web);
    let near = Some(Misfit::AntiAffinity(web.replica.service.clone()));
    let service = web.replica.service.clone();
    let label = "disk".to_string();
    let value = "hdd".to_string();
    let around = Some(Misfit::AntiAffinityInDomain { service, label, value });
    assert_eq!(ledger.misfits(&db), [near.clone(), None, around]);
    let id = None;
    let replica = web.replica;
    let room = Room::needed(web.spec);
    let spec = Some(web.spec);
    let there = preempt::Tenant { id, replica, room, ports: vec![], devices: vec![], spec, is_stopping: false };
    ledger.remove_tenant(0, &there);
    ledger.assign(1, &web);
    assert_eq!(ledger.misfits(&db), [None, near.clone(), None]);
    // A specification that is first seen after the moves gets the same counts.
    let mut ledger = PlanLedger::new(PlanInput { nodes: &nodes, mix: &mix });
    ledger.assign(0, &web);
    ledger.remove_tenant(0, &there);
    ledger.assign(1, &web);
    assert_eq!(ledger.misfits(&db), [None, near, None]);
}

#[test]
fn anti_affine_services_leave_nodes_for_each_other() {
    let hosts = hosts(3);
    let nodes: Vec<_> = hosts.iter().map(Host::candidate).collect();
    let plain = spec();
    let mut anti_affine = spec();
    let service = ServiceName::new("db").unwrap();
    anti_affine.placing.affinities.push(Affinity { stack: None, service, label: None, anti: true, weight: None });
    let key = replica(1).service;
    let mix =
        WorkloadMix::default().with_anti_affinities(AntiAffinities::of([(&key, &anti_affine.placing)].into_iter()));
    for (webs, dbs) in [(1, 3), (3, 1), (4, 4)] {
        let db = |n| ReplicaKey { service: service_key("db"), slot: Slot::Number(n) };
        let replicas: Vec<_> =
            (1..=webs).map(|n| (replica(n), &anti_affine)).chain((1..=dbs).map(|n| (db(n), &plain))).collect();
        let mut waiting: Vec<_> =
            replicas.iter().map(|(replica, spec)| WaitingReplica { replica, spec, refused_by: &[] }).collect();
        waiting.sort_by(order);
        let owners = planned_owners(&waiting, PlanInput { nodes: &nodes, mix: &mix });
        let on = |service: &ServiceKey| -> BTreeSet<Option<NodeId>> {
            let pairs = waiting.iter().zip(&owners);
            pairs.filter(|(waiting, _)| waiting.replica.service == *service).map(|(_, owner)| *owner).collect()
        };
        assert!(owners.iter().all(Option::is_some), "{webs} and {dbs}: all replicas are placed");
        assert!(on(&key).is_disjoint(&on(&service_key("db"))), "{webs} and {dbs}: the services share no node");
    }
}

#[test]
fn preemption_skips_nodes_blocked_by_own_anti_affinity() {
    let hosts = hosts(3);
    let nodes: Vec<_> = hosts.iter().map(Host::candidate).collect();
    let [one, two] = [1, 2].map(replica);
    let mut anti_affine = spec();
    let service = one.service.service.clone();
    anti_affine.placing.affinities.push(Affinity { stack: None, service, label: None, anti: true, weight: None });
    let mix = WorkloadMix::default()
        .with_anti_affinities(AntiAffinities::of([(&one.service, &anti_affine.placing)].into_iter()));
    let [one, two] = [&one, &two].map(|replica| WaitingReplica { replica, spec: &anti_affine, refused_by: &[] });
    let mut ledger = PlanLedger::new(PlanInput { nodes: &nodes, mix: &mix });
    ledger.assign(0, &one);
    let mut others: Vec<usize> = ledger.preemption_candidates(&two).into_iter().map(|(_, index)| index).collect();
    others.sort_unstable();
    assert_eq!(others, [1, 2]);
}

#[test]
fn replicas_sharing_a_port_range_see_earlier_assignments() {
    let hosts = hosts(2);
    let nodes: Vec<_> = hosts.iter().map(Host::candidate).collect();
    let mut ranged = spec();
    ranged.ports.push(PortSpec { published: None, ..port_of(1) });
    ranged.port_ranges = vec![PortRange { port: 0, first: 500, last: 500 }];
    let replicas = ["web", "db", "api"].map(|name| ReplicaKey { service: service_key(name), slot: Slot::Number(1) });
    let waiting = replicas.each_ref().map(|replica| WaitingReplica { replica, spec: &ranged, refused_by: &[] });
    let owners = planned_owners(&waiting, PlanInput::of(&nodes));
    assert!(owners[0].is_some() && owners[1].is_some() && owners[0] != owners[1], "{owners:?}");
    assert_eq!(owners[2], None, "each node has one port in the range");
}

#[test]
fn replicas_on_held_down_nodes_count_for_anti_affinity() {
    let mut hosts = hosts(3);
    // Nodes 1 and 3 have the same `disk` label, so they form one domain.
    hosts[2].services.push((service_key("db"), 1));
    let held = BTreeSet::from([hosts[2].node]);
    let mut anti_affine = spec();
    let service = ServiceName::new("db").unwrap();
    let label = Some("disk".to_string());
    anti_affine.placing.affinities.push(Affinity { stack: None, service, label, anti: true, weight: None });
    let replica = replica(1);
    let waiting = [WaitingReplica { replica: &replica, spec: &anti_affine, refused_by: &[] }];
    let nodes: Vec<_> = hosts.iter().map(Host::candidate).collect();
    let places = |n: usize| plan_without(hosts[n].node, &waiting, PlanInput::of(&nodes), &held, |_| true).places;
    assert_eq!([places(0), places(1), places(2)], [[None], [Some(0)], [None]]);
}

#[test]
fn held_down_node_gets_replica_that_fits_nowhere_else() {
    let mut hosts = hosts(2);
    hosts[0].room = Resources { cpu_milli: 150, memory_bytes: 1 << 30 };
    let spec = spec();
    let replicas = [replica(1), replica(2)];
    let held = BTreeSet::from([hosts[1].node]);
    let waiting = replicas.each_ref().map(|replica| WaitingReplica { replica, spec: &spec, refused_by: &[] });
    let nodes: Vec<_> = hosts.iter().map(Host::candidate).collect();
    let places = |n: usize| plan_without(hosts[n].node, &waiting, PlanInput::of(&nodes), &held, |_| true).places;
    assert_eq!([places(0), places(1)], [[Some(0), None], [None, Some(0)]]);
}

#[test]
fn bystander_plan_matches_full_plan_and_applies_to_many_nodes() {
    let mut hosts = mixed_hosts(200);
    hosts.iter_mut().step_by(3).for_each(|host| host.room.cpu_milli = 250);
    hosts[7].header.drivers.clear();
    let held = BTreeSet::from([hosts[4].node, hosts[5].node]);
    let refused = [hosts[8].node];
    let mut big = spec();
    let small = spec();
    big.reservation.cpu_milli = 900;
    let replicas: Vec<_> = (1..=6).map(replica).collect();
    let waiting = |(replica, spec)| WaitingReplica { replica, spec, refused_by: &refused };
    let waiting: Vec<_> = replicas.iter().zip([&big, &small].into_iter().cycle()).map(waiting).collect();
    let nodes: Vec<_> = hosts.iter().map(Host::candidate).collect();
    let is_free = |candidate: &Candidate<'_>| !held.contains(&candidate.node);
    let mut known = 0;
    let mut unfit = 0;
    for me in nodes.iter().copied().filter(is_free) {
        let others = nodes.iter().copied().filter(is_free);
        let Some(short) = bystander_plan(&me, others, &waiting, &AntiAffinities::NONE) else { continue };
        assert_eq!(short, plan_without(me.node, &waiting, PlanInput::of(&nodes), &held, |_| false));
        known += 1;
        unfit += usize::from(short.places.contains(&None));
    }
    assert!(known > 80 && unfit > 20, "{known}, {unfit}");
}

#[test]
fn bystander_plan_matches_full_plan_when_a_large_batch_fills_nodes() {
    let mut big = spec();
    let mut small = spec();
    big.reservation = Resources { cpu_milli: 500, memory_bytes: 1 << 20 };
    small.reservation = Resources { cpu_milli: 480, memory_bytes: 2 << 20 };
    let replicas: Vec<_> = (1..=512).map(replica).collect();
    let waiting = |(replica, spec)| WaitingReplica { replica, spec, refused_by: &[] };
    let waiting: Vec<_> = replicas.iter().zip([&big, &small].into_iter().cycle()).map(waiting).collect();

    // This node ranks behind 64 others, each with room for exactly eight replicas.
    let hosts = hosts(65);
    let mut nodes: Vec<_> = hosts.iter().map(|host| Candidate { weight: 1 << 20, ..host.candidate() }).collect();
    nodes[0].weight = 1;
    let me = nodes[0];
    let short = |count: usize| bystander_plan(&me, nodes.iter().copied(), &waiting[..count], &AntiAffinities::NONE);
    let full = |count: usize| plan_all(me.node, &waiting[..count], PlanInput::of(&nodes), |_| false);

    // More than 7 * 64 replicas fill some nodes, however they spread.
    for count in [9, 100, 456] {
        assert_eq!(short(count), Some(full(count)), "{count} replicas");
    }
    assert_eq!(short(457), None, "456 replicas could fill all but seven of the others");
    assert!(full(512).places.iter().flatten().any(|place| *place < K), "full nodes leave the ladder");
    assert_eq!(short(512), None);
}
