//! What is measured: hosts with something on them, and flocks that run. For the program beside it, and for the benches, which
//! measure some of the same. Never: a clock.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use dunlin_core::placement::{Candidate, Room, Scene, Waiting, heads, order_key, plan, rank};
use dunlin_gossip::hash::{hash64, mix};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    DriverKind, Mode, NodeHeader, NodeName, Platform, Protocol, ReplicaKey, Resources, Service, ServiceKey,
    ServiceName, ServiceSpec, Slot, StackName, Workload,
};

use super::flock::Flock;

/// Replicas of one service.
const OF_A_SERVICE: u32 = 100;

/// One host, and what it runs.
pub(crate) struct Host {
    pub(crate) id: NodeId,
    pub(crate) header: NodeHeader,
    room: Resources,
    services: Vec<(ServiceKey, u32)>,
}

/// The host of this number, which runs so many replicas.
pub(crate) fn host(n: u32, replicas: u32) -> Host {
    let allocatable = Resources { cpu_milli: 16_000, memory_bytes: 64 << 30 };
    let header = NodeHeader {
        service_address: IpAddr::V4(Ipv4Addr::LOCALHOST),
        labels: Default::default(),
        allocatable,
        drivers: vec![DriverKind::Exec],
        platform: Platform { os: "linux".to_owned(), arch: "amd64".to_owned() },
        version: String::new(),
        certificate: Default::default(),
        ..NodeHeader::named(NodeName::new(&format!("n{n}")).expect("a name"))
    };
    let seed = hash64(&n.to_be_bytes());
    let id = NodeId(((u128::from(seed) << 64) | u128::from(mix(seed, 1))).to_be_bytes());
    let taken = Resources { cpu_milli: u64::from(replicas) * 50, memory_bytes: u64::from(replicas) << 26 };
    let mut services: Vec<_> = (0..replicas.min(100)).map(|at| (service((n * 7 + at) % 1_000), 1)).collect();
    services.sort();
    Host { id, header, room: allocatable.minus(&taken), services }
}

pub(crate) fn service_name(n: u32) -> ServiceName {
    ServiceName::new(&format!("s{n}")).expect("a name")
}

fn service(n: u32) -> ServiceKey {
    ServiceKey { stack: StackName::new("bench").expect("a name"), service: service_name(n) }
}

pub(crate) fn spec() -> ServiceSpec {
    let reservation = Resources { cpu_milli: 50, memory_bytes: 64 << 20 };
    ServiceSpec { reservation, ..ServiceSpec::bare(Workload::program("true")) }
}

fn candidates<'a>(hosts: &'a [Host], none: &'a BTreeSet<(Protocol, u16)>) -> Vec<Candidate<'a>> {
    let candidate = |host: &'a Host| Candidate {
        node: host.id,
        header: &host.header,
        room: Room { base: host.room, ..Room::default() },
        units: &[],
        soon: (Room { base: host.room, ..Room::default() }, &[]),
        yields: Resources::default(),
        taken: none,
        services: &host.services,
        orders: dunlin_gossip::model::NodeOrders::none(),
        hash: rank::node_hash(host.id),
        weight: rank::weight(&host.header.allocatable),
    };
    hosts.iter().map(candidate).collect()
}

/// A flock over three zones that runs so many replicas.
pub(crate) fn running(nodes: u32, replicas: u32) -> Flock {
    let zone = |n: u32| BTreeMap::from([("zone".to_owned(), ["a", "b", "c"][n as usize % 3].to_owned())]);
    let header = |n: u32| {
        let host = host(n, 0);
        (host.id, NodeHeader { labels: zone(n).into(), ..host.header })
    };
    let mut flock = Flock::new((0..nodes).map(header).collect());
    let each = OF_A_SERVICE.max(replicas / 1_000);
    let of = |_| Service { mode: Mode::Replicated(each), spec: spec() };
    flock.deploy((0..replicas / each).map(|n| (service_name(n), of(n))).collect());
    flock.settle();
    flock
}

/// So many nodes that run 50,000 replicas, and what they are to run: one more for each of them.
pub(crate) fn before_a_deploy(nodes: u32) -> (Flock, BTreeMap<ServiceName, Service>) {
    let header = |n: u32| (host(n, 0).id, host(n, 0).header);
    let mut flock = Flock::new((0..nodes).map(header).collect());
    let of = |n| (service_name(n), Service { mode: Mode::Replicated(OF_A_SERVICE), spec: spec() });
    flock.deploy((100..600).map(of).collect());
    flock.settle();
    (flock, (100..600).chain(0..nodes / OF_A_SERVICE).map(of).collect())
}

/// Replicas without an owner, and hosts that could take them.
pub(crate) struct Open {
    hosts: Vec<Host>,
    specs: Vec<ServiceSpec>,
    replicas: Vec<ReplicaKey>,
}

impl Open {
    /// So many replicas, for nodes that run so many each.
    pub(crate) fn new(nodes: u32, before: u32, wanted: u32) -> Self {
        let replica = |n: u32| ReplicaKey { service: service((n / OF_A_SERVICE) % 10_000), slot: Slot::Number(n) };
        Self {
            hosts: (0..nodes).map(|n| host(n, before)).collect(),
            specs: (0..u32::div_ceil(wanted, OF_A_SERVICE)).map(|_| spec()).collect(),
            replicas: (0..wanted).map(replica).collect(),
        }
    }

    pub(crate) fn waiting(&self) -> Vec<Waiting<'_>> {
        let specs = self.specs.iter().flat_map(|spec| std::iter::repeat_n(spec, OF_A_SERVICE as usize));
        let waiting = |(replica, spec)| Waiting { replica, spec, refused_by: &[] };
        self.replicas.iter().zip(specs).map(waiting).collect()
    }

    /// Decides as a node does, in their order. How many have a place.
    pub(crate) fn decide(&self, mut waiting: Vec<Waiting<'_>>, by: Decide) -> usize {
        let none = BTreeSet::new();
        let nodes = candidates(&self.hosts, &none);
        waiting.sort_by_cached_key(order_key);
        match by {
            Decide::Heads => heads(&waiting, Scene::of(&nodes)).into_iter().flatten().count(),
            Decide::Plan => plan(self.hosts[0].id, &waiting, Scene::of(&nodes), |_| false).len(),
        }
    }
}

/// What is asked.
#[derive(Clone, Copy)]
pub(crate) enum Decide {
    /// Who would own each.
    Heads,
    /// One node's place on each ladder.
    Plan,
}
