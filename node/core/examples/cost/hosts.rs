//! Fixtures for the example `cost` and the benchmarks: loaded hosts and running clusters. This module measures no time.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use dunlin_gossip::hash::{hash64, mix};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    DriverKind, Mode, NodeHeader, NodeName, Platform, ReplicaKey, Resources, Service, ServiceKey, ServiceName,
    ServiceSpec, Slot, StackName, Workload,
};
use dunlin_placement::{Candidate, PlanInput, Room, WaitingReplica, order_key, plan, planned_owners, rank};

use super::cluster::Cluster;

/// The number of replicas per service.
const PER_SERVICE: u32 = 100;

/// One host, and what it runs.
pub(crate) struct Host {
    pub(crate) id: NodeId,
    pub(crate) header: NodeHeader,
    room: Resources,
    services: Vec<(ServiceKey, u32)>,
}

/// Creates host number `n` with this many replicas on it.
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

fn candidates<'a>(hosts: &'a [Host]) -> Vec<Candidate<'a>> {
    let candidate = |host: &'a Host| Candidate {
        node: host.id,
        header: &host.header,
        room: Room { base: host.room, ..Room::default() },
        units: &[],
        after_stops: (Room { base: host.room, ..Room::default() }, &[]),
        learnt: Resources::default(),
        taken: dunlin_placement::HeldPorts::none(),
        services: &host.services,
        orders: dunlin_gossip::model::NodeOrders::none(),
        hash: rank::node_hash(host.id),
        weight: rank::weight(&host.header.allocatable),
    };
    hosts.iter().map(candidate).collect()
}

/// Creates a cluster in three zones that runs this many replicas.
pub(crate) fn running(nodes: u32, replicas: u32) -> Cluster {
    let zone = |n: u32| BTreeMap::from([("zone".to_owned(), ["a", "b", "c"][n as usize % 3].to_owned())]);
    let header = |n: u32| {
        let host = host(n, 0);
        (host.id, NodeHeader { labels: zone(n).into(), ..host.header })
    };
    let mut cluster = Cluster::new((0..nodes).map(header).collect());
    let each = PER_SERVICE.max(replicas / 1_000);
    let of = |_| Service { mode: Mode::Replicated(each), spec: spec() };
    cluster.deploy((0..replicas / each).map(|n| (service_name(n), of(n))).collect());
    cluster.settle();
    cluster
}

/// Creates a cluster that runs 50,000 replicas, and the services of a deploy that adds one replica per node.
pub(crate) fn before_deploy(nodes: u32) -> (Cluster, BTreeMap<ServiceName, Service>) {
    let header = |n: u32| (host(n, 0).id, host(n, 0).header);
    let mut cluster = Cluster::new((0..nodes).map(header).collect());
    let of = |n| (service_name(n), Service { mode: Mode::Replicated(PER_SERVICE), spec: spec() });
    cluster.deploy((100..600).map(of).collect());
    cluster.settle();
    (cluster, (100..600).chain(0..nodes / PER_SERVICE).map(of).collect())
}

/// Replicas without an owner, and hosts that could take them.
pub(crate) struct Unplaced {
    hosts: Vec<Host>,
    specs: Vec<ServiceSpec>,
    replicas: Vec<ReplicaKey>,
}

impl Unplaced {
    /// Creates `wanted` unowned replicas, and `nodes` hosts that run `before` replicas each.
    pub(crate) fn new(nodes: u32, before: u32, wanted: u32) -> Self {
        let replica = |n: u32| ReplicaKey { service: service((n / PER_SERVICE) % 10_000), slot: Slot::Number(n) };
        Self {
            hosts: (0..nodes).map(|n| host(n, before)).collect(),
            specs: (0..u32::div_ceil(wanted, PER_SERVICE)).map(|_| spec()).collect(),
            replicas: (0..wanted).map(replica).collect(),
        }
    }

    pub(crate) fn waiting(&self) -> Vec<WaitingReplica<'_>> {
        let specs = self.specs.iter().flat_map(|spec| std::iter::repeat_n(spec, PER_SERVICE as usize));
        let waiting = |(replica, spec)| WaitingReplica { replica, spec, refused_by: &[] };
        self.replicas.iter().zip(specs).map(waiting).collect()
    }

    /// Places the replicas in the order that a node uses. Returns how many were placed.
    pub(crate) fn decide(&self, mut waiting: Vec<WaitingReplica<'_>>, by: Decide) -> usize {
        let nodes = candidates(&self.hosts);
        waiting.sort_by_cached_key(order_key);
        match by {
            Decide::Heads => planned_owners(&waiting, PlanInput::of(&nodes)).into_iter().flatten().count(),
            Decide::Plan => plan(self.hosts[0].id, &waiting, PlanInput::of(&nodes), |_| false).len(),
        }
    }
}

/// The placement function to measure.
#[derive(Clone, Copy)]
pub(crate) enum Decide {
    /// The best node for each replica.
    Heads,
    /// One node's rank on each ladder.
    Plan,
}
