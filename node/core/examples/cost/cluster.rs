//! The records of a running cluster, as every node holds them. They are built by the same code that nodes run.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use dunlin_core::claims::rules;
use dunlin_core::contract::{Ack, Adopted, DriverEvent, Input, NodeConfig, Output, Outputs, Request, RequestId};
use dunlin_core::{Base, Node};
use dunlin_gossip::contract::{Boot, GossipInput, GossipOutput, PersistOp};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::{Actor, ClusterId, Generation, NodeId};
use dunlin_gossip::model::{
    Endpoint, Epoch, Mode, NodeHeader, Phase, ReplicaKey, Requester, RosterEntry, Service, ServiceName, Slot, StackName,
};
use dunlin_gossip::rng::Seed;
use dunlin_gossip::state::State;
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{Kind, Record, RecordId, Stamp, WireVersion, codec};
use dunlin_placement::{self as placement, PlanInput, WaitingReplica};

const WALL: Wall = Wall(1_800_000_000_000);
const GENERATION: Generation = Generation(1_799_999_000_000);
/// When the measured event happens.
const SOON: Duration = Duration::from_millis(100);
/// When the takeover has finished. A node that refuses connections counts as down after one second. The observer hears
/// from no peer, so after two seconds it would consider itself isolated and take nothing over.
const TAKEN_OVER: Duration = Duration::from_millis(1_800);
/// How long a node that has joined waits before it rebalances.
const CALM: Duration = Duration::from_secs(30);
const SLICES: u32 = 10;

/// The nodes of a cluster and their replicated state.
pub(crate) struct Cluster {
    headers: Vec<(NodeId, NodeHeader)>,
    state: State,
}

impl Cluster {
    /// Creates a cluster with these members.
    pub(crate) fn new(headers: Vec<(NodeId, NodeHeader)>) -> Self {
        let mut state = State::new(Actor { node: NodeId([0; 16]), generation: Generation(0) });
        let hlc = Hlc::from_wall(WALL);
        for (node, header) in &headers {
            let entry = RosterEntry {
                node: *node,
                name: header.name.clone(),
                certificate: Vec::new(),
                seal_key: [0; 32],
                addresses: vec![SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 7400)],
                admitted_by: (*node != headers[0].0).then_some(headers[0].0),
                token: None,
                at: WALL,
            };
            let fact = Stamp::Fact { author: Actor { node: headers[0].0, generation: Generation(0) } };
            state.restore(Record::write(RecordId::roster(*node), fact, hlc, Some(&codec::encode(&entry))));
            let stamp = Stamp::Sequence { generation: GENERATION, sequence: 1 };
            state.restore(Record::write(RecordId::header(*node), stamp, hlc, Some(&codec::encode(header))));
        }
        Self { headers, state }
    }

    /// The state that every node holds.
    pub(crate) fn base(&self) -> Base {
        let alive: Vec<_> = self.headers.iter().map(|(node, _)| (*node, GENERATION)).collect();
        Base::new(self.state.clone(), &alive, WALL)
    }

    /// Boots the first node. Its driver reports all of its claims as running.
    fn boot_first_node(&self, generation: Generation, base: &Base, out: &mut Outputs) -> Node {
        let (me, header) = self.headers[0].clone();
        let config = NodeConfig {
            me,
            cluster: ClusterId([0; 16]),
            header,
            wire: WireVersion(1),
            timing: Default::default(),
            port_range: 20_000..=29_999,
            rebalance: 6,
            crashed: false,
            horizon: None,
            skip: Default::default(),
            damaged: Default::default(),
            at_hand: Default::default(),
        };
        let boot = Boot { base: None, records: Vec::new(), first: false, generation, alive: Vec::new() };
        let mut node = Node::from_base(base, config, boot, Seed(1), Instant::ZERO, WALL, out);
        let known = base.view().nodes().get(&me).into_iter().flat_map(|known| known.allocations.keys());
        let found = known
            .map(|alloc| Adopted { alloc: *alloc, attempt: 0, instance: None, network_address: None, exit: None })
            .collect();
        node.handle(Instant::ZERO, WALL, Input::Driver(DriverEvent::Adopted(found)), out);
        node
    }

    /// Deploys services through the first node.
    pub(crate) fn deploy(&mut self, services: BTreeMap<ServiceName, Service>) {
        let mut out = Outputs::default();
        let mut node = self.boot_first_node(GENERATION, &self.base(), &mut out);
        out.list.clear();
        let stack = StackName::new("bench").expect("a name");
        let policies = BTreeMap::new();
        let timeout = Duration::from_secs(1);
        let deploy = Request::Deploy {
            stack,
            services,
            policies,
            waves: None,
            options: Default::default(),
            ack: Ack::Default,
            timeout,
        };
        node.handle(
            Instant::ZERO,
            WALL,
            Input::Request(RequestId(0), Requester::default(), Box::new(deploy)),
            &mut out,
        );
        for output in out.list {
            let Output::Gossip(GossipOutput::Persist { ops, .. }) = output else { continue };
            for op in ops {
                let PersistOp::Put(record) = op else { continue };
                self.state.restore(record);
            }
        }
    }

    /// Records every wanted replica as healthy on the node that placement picks.
    pub(crate) fn settle(&mut self) {
        let base = self.base();
        let mut replicas = Vec::new();
        for (service, current) in base.view().services() {
            let Mode::Replicated(count) = current.service.mode else { continue };
            let replica = |n| ReplicaKey { service: service.clone(), slot: Slot::Number(n) };
            replicas.extend((1..=count).map(|n| (replica(n), current)));
        }
        let waiting = |(replica, current)| -> WaitingReplica<'_> {
            let current: &&dunlin_core::view::InForce = current;
            WaitingReplica { replica, spec: &current.service.spec, refused_by: &[] }
        };
        let mut waiting: Vec<WaitingReplica<'_>> = replicas.iter().map(|(r, f)| waiting((r, f))).collect();
        waiting.sort_by_cached_key(placement::order_key);
        let heads = placement::planned_owners(&waiting, PlanInput::of(&base.view().candidates()));
        for (at, (head, waiting)) in heads.into_iter().zip(waiting).enumerate() {
            let node = head.expect("there is room");
            let current = &base.view().services()[&waiting.replica.service];
            let epoch = Epoch(Hlc::from_wall(WALL).0);
            let (id, mut claim) = rules::new_claim(node, waiting.replica, current, Vec::new(), Vec::new(), epoch, WALL);
            claim.phase = Phase::Healthy;
            claim.ready = true;
            claim.ready_once = true;
            claim.endpoint = Some(Endpoint { instance: None, node: Ipv4Addr::LOCALHOST.into(), ports: Vec::new() });
            let stamp = Stamp::Sequence { generation: GENERATION, sequence: 2 + at as u64 };
            let id = RecordId::allocation(node, id);
            self.state.restore(Record::write(id, stamp, Hlc::from_wall(WALL), Some(&codec::encode(&claim))));
        }
    }

    /// Handles all deadlines up to `at`. Returns the number of new claims.
    fn run_until(node: &mut Node, at: Duration, out: &mut Outputs, timed: &mut impl FnMut(&mut dyn FnMut())) -> usize {
        let before = claims(node);
        let end = Instant::ZERO + at;
        timed(&mut || {
            while let Some(now) = node.next_deadline().filter(|now| *now <= end) {
                node.handle(now, WALL.plus(now.since(Instant::ZERO)), Input::Deadline, out);
            }
        });
        claims(node) - before
    }

    /// Boots one node of the cluster from `base`.
    pub(crate) fn observer(&self, base: &Base) -> Observer {
        let mut out = Outputs::default();
        let node = self.boot_first_node(GENERATION, base, &mut out);
        out.list.clear();
        Observer { node, out }
    }

    /// The node that dies in the failure benchmarks.
    pub(crate) fn victim(&self) -> NodeId {
        self.headers[self.headers.len() / 2].0
    }

    /// Times each call of a node that rebalances, half a minute after it returned empty from a long absence. Returns
    /// the number of replicas that it takes over within its rate limit.
    pub(crate) fn rebalance(&mut self, timed: &mut impl FnMut(&mut dyn FnMut())) -> usize {
        let me = self.headers[0].0;
        let own: Vec<RecordId> = self.state.of_writer(me, Kind::ALLOCATION).map(|(id, _)| id.clone()).collect();
        let stamp = Stamp::Sequence { generation: GENERATION, sequence: u64::MAX };
        for id in own {
            self.state.restore(Record::write(id, stamp.clone(), Hlc::from_wall(WALL), None));
        }
        let base = self.base();
        let mut out = Outputs::default();
        let came = WALL.plus(Duration::from_secs(7_200));
        let mut node = self.boot_first_node(Generation(came.0), &base, &mut out);
        // Its former replicas have no owner, and are placed in the first calls.
        Self::run_until(&mut node, SOON, &mut out, &mut |work| work());
        let before = claims(&node);
        let begin = Instant::ZERO + CALM;
        for slice in 0..SLICES {
            let now = begin + Duration::from_millis(100) * slice;
            timed(&mut || node.handle(now, came.plus(now.since(Instant::ZERO)), Input::Deadline, &mut out));
            out.list.clear();
        }
        claims(&node) - before
    }
}

/// The node whose work is measured.
pub(crate) struct Observer {
    node: Node,
    out: Outputs,
}

impl Observer {
    /// Places the unowned replicas and claims this node's part of them. Returns the number of claims.
    pub(crate) fn react(&mut self, timed: &mut impl FnMut(&mut dyn FnMut())) -> usize {
        Cluster::run_until(&mut self.node, SOON, &mut self.out, timed)
    }

    /// Makes the idle observer see `victim` refuse a connection, declare it down a second later, and take its replicas
    /// over. Returns the number of claims.
    pub(crate) fn lose(&mut self, victim: NodeId, timed: &mut impl FnMut(&mut dyn FnMut())) -> usize {
        let Self { node, out } = self;
        out.list.clear();
        let now = Instant::ZERO + SOON;
        let wall = WALL.plus(SOON);
        timed(&mut || node.handle(now, wall, Input::Gossip(GossipInput::Refused { node: victim }), out));
        Cluster::run_until(node, TAKEN_OVER, out, timed)
    }
}

/// How many replicas a node claims.
fn claims(node: &Node) -> usize {
    let me = node.view().me();
    node.view().nodes().get(&me).map_or(0, |known| known.allocations.len())
}
