//! Generates random cluster histories. Each change is applied to the naive model and, as a record would be, to a node's
//! view. After each step both place all waiting replicas.

use alloc::sync::Arc;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::model::{
    ClusterPort, DeviceGroup, DeviceRequest, Drain, ExtraCapacity, ExtraResources, Mode, NodeName, PortRange,
    Preemptible, RefusalReason, Resources, Service, ServiceName, Skew, StackName, Strategy, Taint, Toleration,
    Workload,
};
use dunlin_gossip::rng::{Rng, Seed};
use dunlin_gossip::time::Duration;
use proptest::prelude::*;

use super::*;
use crate::view::{RefusalView, View};

/// How many services there are.
const SERVICES: u64 = 4;

/// The constraints that generated services may have.
const CONSTRAINTS: [(&str, ConstraintOp, &str); 10] = [
    ("node.labels.disk", ConstraintOp::Equal, "ssd"),
    ("node.labels.zone", ConstraintOp::NotEqual, "a"),
    ("node.labels.zone", ConstraintOp::In, "b, c"),
    ("node.hostname", ConstraintOp::NotIn, "n1, n4, n5"),
    ("node.hostname", ConstraintOp::Matches, "^n1"),
    ("node.labels.zone", ConstraintOp::MatchesNot, "^b"),
    ("node.labels.kernel", ConstraintOp::Below, "2.0"),
    ("node.labels.kernel", ConstraintOp::AtMost, "1.9"),
    ("node.labels.kernel", ConstraintOp::Above, "1.9"),
    ("node.labels.kernel", ConstraintOp::AtLeast, "1.10"),
];

struct History {
    rng: Rng,
    world: World,
    view: View,
    waiting: Vec<ReplicaKey>,
    /// The number of nodes added so far.
    nodes_added: u8,
    /// The number of replicas that would have preempted others.
    preempting: usize,
}

fn service(n: u64) -> ServiceKey {
    let service = ServiceName::new(&alloc::format!("s{n}")).unwrap();
    ServiceKey { stack: StackName::new("shop").unwrap(), service }
}

fn random_node(n: u8, rng: &mut Rng) -> NodeHeader {
    let name = NodeName::new(&alloc::format!("n{n}")).unwrap();
    let mut header = NodeHeader { name, ..crate::test_node::header() };
    header.labels.insert("disk".into(), if n.is_multiple_of(2) { "ssd" } else { "hdd" }.into());
    header.ingress = (!n.is_multiple_of(3)).then(Default::default);
    let size = 1 + rng.below(4);
    header.allocatable = Resources { cpu_milli: 2_000 * size, memory_bytes: (4 + rng.below(3) * 4) << 30 };
    if rng.below(4) > 0 {
        header.labels.insert("zone".into(), ["a", "b", "c"][rng.below(3) as usize].into());
    }
    if rng.below(4) > 0 {
        header.labels.insert("kernel".into(), ["1.9", "1.10", "2", "old"][rng.below(4) as usize].into());
    }
    if rng.below(12) == 0 {
        header.drivers.clear();
    }
    let model = ["T4", "A10"][rng.below(2) as usize].into();
    let devices = vec![DeviceGroup { kind: "gpu".into(), model, count: rng.below(4) as u32 }];
    header.supply =
        ExtraCapacity { further: ExtraResources { pids: 100 + rng.below(200), disk_bytes: 1 << 30 }, devices };
    header
}

fn random_orders(rng: &mut Rng) -> NodeOrders {
    let mut orders = NodeOrders::default();
    match rng.below(7) {
        0 => orders.cordoned = true,
        1 => orders.drain = Some(Drain { since: Wall(0), deadline: None }),
        2 => orders.taints.extend(Taint::parse("old")),
        3 => orders.taints.extend(["hot=very:no-execute", "old"].into_iter().filter_map(Taint::parse)),
        4 => {
            orders.labels.insert("zone".into(), "c".into());
        }
        5 => {
            orders.labels.insert("disk".into(), "nvme".into());
        }
        _ => {}
    }
    orders
}

/// A random specification without affinity, skew or spread rules.
fn random_spec(rng: &mut Rng) -> ServiceSpec {
    let mut spec = ServiceSpec::bare(Workload::program("true"));
    let http = PortSpec { name: "http".into(), target: None, published: Some(80), protocol: Protocol::Tcp };
    spec.reservation = Resources { cpu_milli: 100 * (1 + rng.below(12)), memory_bytes: (1 + rng.below(20)) << 27 };
    spec.priority = rng.below(3) as i32;
    let constraint = CONSTRAINTS.get(rng.below(40) as usize);
    spec.constraints.extend(constraint.map(|&(attribute, op, value)| Constraint {
        attribute: attribute.into(),
        op,
        value: value.into(),
    }));
    let few = rng.below(2) as u32;
    let placing = &mut spec.placing;
    match rng.below(6) {
        0 => spec.ports.push(http),
        2 => {
            spec.cluster_ports.push(ClusterPort { port: 0, scope: Default::default(), rank: 0 });
            if rng.below(4) == 0 {
                spec.host_ips.by_port.insert(http.name.clone(), vec![[10, 0, 0, 51].into()]);
            }
            spec.ports.push(http);
        }
        1 => {
            let port = |_| PortSpec { published: None, ..http.clone() };
            spec.ports.extend((0..=few).map(port));
            let last = 81 + rng.below(2) as u16;
            spec.port_ranges.extend((0..=few).map(|port| PortRange { port, first: 80, last }));
        }
        _ => {}
    }
    placing.tolerations.extend((rng.below(4) == 0).then(|| Toleration::parse("old")).flatten());
    placing.strategy = [Strategy::Apart, Strategy::Spread, Strategy::Binpack][rng.below(3) as usize];
    placing.further.pids = rng.below(40);
    if rng.below(2) == 0 {
        let (count, milli) =
            if rng.below(2) == 0 { (1, 100 * (1 + rng.below(9)) as u32) } else { (1 + rng.below(2) as u32, 1_000) };
        let models = if rng.below(4) == 0 { vec!["T4".into()] } else { vec![] };
        placing.devices.push(DeviceRequest { kind: "gpu".into(), models, count, milli });
    }
    placing.preemptible = match rng.below(8) {
        0 => Preemptible::Never,
        1 => Preemptible::From(2),
        _ => Preemptible::ByHigher,
    };
    placing.max_per_node = (rng.below(4) == 0).then(|| 1 + rng.below(2) as u32);
    spec
}

/// Adds random affinity, skew and spread rules.
fn with_random_rules(mut spec: ServiceSpec, rng: &mut Rng) -> ServiceSpec {
    let placing = &mut spec.placing;
    placing.skews.extend((rng.below(4) == 0).then(|| Skew { label: "zone".into(), most: 1 + rng.below(2) as u32 }));
    let labels = [1, 2].get(rng.below(8) as usize).copied().unwrap_or(0);
    placing.spread.extend(["zone", "kernel"].into_iter().take(labels).map(Into::into));
    if rng.below(2) == 0 {
        let label = [None, Some("disk".into()), Some("zone".into())][rng.below(3) as usize].clone();
        let service = service(rng.below(SERVICES)).service;
        let weight = (rng.below(2) == 0).then(|| 1 + rng.below(9) as u32);
        placing.affinities.push(Affinity { stack: None, service, label, anti: rng.below(2) == 0, weight });
    }
    spec
}

impl History {
    fn new(seed: u64) -> Self {
        let view = View::empty(NodeId([0; 16]));
        Self { rng: Seed(seed).rng(), world: World::default(), view, waiting: vec![], nodes_added: 0, preempting: 0 }
    }

    fn add_node(&mut self) {
        self.nodes_added += 1;
        let id = NodeId([self.nodes_added; 16]);
        let header = random_node(self.nodes_added, &mut self.rng);
        self.view.set_member(id, MemberState::Alive);
        self.view.set_header(id, Some(Arc::new(header.clone())));
        self.world.nodes.push(Node { id, stated: header.clone(), header, orders: NodeOrders::default() });
    }

    /// Creates or updates a service. Its running replicas keep their reservations.
    fn deploy(&mut self, n: u64, spec: ServiceSpec) {
        self.view.suppose(&service(n), Some(Service { mode: Mode::Replicated(10_000), spec }));
        self.world.services = self.view.services().clone();
    }

    fn add_replicas(&mut self, round: u32, replicas: u64) {
        for n in 0..replicas as u32 {
            let slot = match self.rng.below(10) {
                0 => Slot::Node(NodeId([1 + self.rng.below(u64::from(self.nodes_added)) as u8; 16])),
                _ => Slot::Number(round * 1_000 + n + 1),
            };
            let replica = ReplicaKey { service: service(self.rng.below(SERVICES)), slot };
            let is_there = self.world.claims.iter().any(|claim| claim.alloc.replica == replica);
            if !is_there && !self.waiting.contains(&replica) {
                self.waiting.push(replica);
            }
        }
    }

    /// Fails a node. Its live replicas wait again, and its claims stay in the view.
    fn fail_node(&mut self) {
        let at = self.rng.below(self.world.nodes.len() as u64) as usize;
        let gone = self.world.nodes.remove(at).id;
        self.view.set_member(gone, MemberState::Down);
        let lost = self.world.claims.extract_if(.., |claim| claim.node == gone);
        self.waiting.extend(lost.filter(|claim| claim.alloc.phase.is_live()).map(|claim| claim.alloc.replica));
    }

    /// Moves a random allocation to `Stopping`, or removes it.
    fn stop_replica(&mut self) {
        let at = self.rng.below(self.world.claims.len() as u64) as usize;
        let Claim { node, id, alloc } = &mut self.world.claims[at];
        if alloc.phase.is_live() && self.rng.below(2) == 0 {
            alloc.phase = Phase::Stopping;
            self.view.set_allocation(*node, *id, Some(Arc::new(alloc.clone())));
        } else {
            self.view.set_allocation(*node, *id, None);
            self.world.claims.remove(at);
        }
    }

    fn change_orders(&mut self) {
        let at = self.rng.below(self.world.nodes.len() as u64) as usize;
        let node = &mut self.world.nodes[at];
        let orders = random_orders(&mut self.rng);
        node.header.labels = node.stated.labels.clone();
        for (label, value) in &orders.labels {
            node.header.labels.insert(label.clone(), value.clone());
        }
        node.orders = orders.clone();
        self.view.set_orders(node.id, Some(orders));
    }

    fn add_refusal(&mut self) {
        let (Some(node), Some(replica)) = (self.rng.pick(&self.world.nodes), self.rng.pick(&self.waiting)) else {
            return;
        };
        let node = node.id;
        let replica = replica.clone();
        let of_service = self.rng.below(2) == 0;
        let reason = if of_service { RefusalReason::StartFailed("no".into()) } else { RefusalReason::NoRoom };
        let until = self.world.now + Duration::from_secs(1 + self.rng.below(20));
        let revision = self.world.services[&replica.service].revision;
        self.view.set_refusal(node, &replica, Some(RefusalView { revision, reason, holder: None, until }));
        self.world.refusals.retain(|refusal| (refusal.node, &refusal.replica) != (node, &replica));
        self.world.refusals.push(Refusal { node, replica, revision, of_service, until });
    }

    fn apply_random_change(&mut self) {
        match self.rng.below(8) {
            0 if self.world.nodes.len() > 1 => self.fail_node(),
            1 => self.add_node(),
            2 | 3 if !self.world.claims.is_empty() => self.stop_replica(),
            4 => {
                let n = self.rng.below(SERVICES);
                let spec = random_spec(&mut self.rng);
                let spec = with_random_rules(spec, &mut self.rng);
                self.deploy(n, spec);
            }
            5 => self.add_refusal(),
            _ => self.change_orders(),
        }
    }

    /// Places all waiting replicas with both implementations, compares the results, and adds the new claims to the
    /// view.
    fn place_and_compare(&mut self) {
        let Self { rng, world, view, waiting: wanted, preempting, .. } = self;
        let services = world.services.clone();
        let refused = wanted.iter().map(|replica| {
            let revision = services[&replica.service].revision;
            view.refused_by(replica, revision, world.now)
        });
        let refused: Vec<Arc<[NodeId]>> = refused.collect();
        let waiting = wanted.iter().zip(&refused).map(|(replica, refused_by)| WaitingReplica {
            replica,
            spec: &services[&replica.service].service.spec,
            refused_by,
        });
        let mut waiting: Vec<WaitingReplica<'_>> = waiting.collect();
        waiting.sort_by_cached_key(order_key);
        assert!(waiting.is_sorted_by_key(|waiting| sort_key(waiting.replica, waiting.spec)), "{waiting:?}");
        let candidates = view.candidates();
        let mix = view.mix();
        let input = PlanInput { nodes: &candidates, mix: &mix };
        if let Some(first) = waiting.first() {
            check_explanations(world, first, input, view, rng);
        }
        let me = candidates[rng.below(candidates.len() as u64) as usize].node;
        let part = 1 + rng.below(9);
        let held: BTreeSet<NodeId> = candidates.iter().map(|c| c.node).filter(|_| rng.below(part) > 4).collect();
        let plan = plan_without(me, &waiting, input, &held, |_| true);
        let is_free = |candidate: &Candidate<'_>| !held.contains(&candidate.node);
        let mine = candidates.iter().find(|candidate| candidate.node == me && is_free(candidate));
        let others = candidates.iter().copied().filter(is_free);
        if let Some(short) = mine.and_then(|mine| bystander_plan(mine, others, &waiting, &view.anti_affinities())) {
            assert_eq!(short, plan_without(me, &waiting, input, &held, |_| false), "{me:?} {waiting:?}, {held:?}");
        }
        let heads = planned_owners(&waiting, input);
        // Compare only a few: the oracle tries all possible victims for each.
        let nowhere: Vec<WaitingReplica<'_>> = plan.nowhere.iter().take(3).map(|at| waiting[*at]).collect();
        *preempting += preemption::compare(world, &nowhere, input, view);
        let before = world.claims.len();
        let ladders = world.plan(&waiting, &mix, &held);
        for (at, (waiting, ladder)) in waiting.iter().zip(&ladders).enumerate() {
            assert_eq!(plan.places[at], ladder.iter().position(|node| *node == me), "{me:?} {waiting:?}, {held:?}");
            assert_eq!(plan.nowhere.contains(&at), ladder.is_empty(), "{waiting:?}");
            assert!(!held.is_empty() || heads[at] == ladder.first().copied(), "{waiting:?}: {heads:?}, {ladder:?}");
        }
        for Claim { node, id, alloc } in &world.claims[before..] {
            view.set_allocation(*node, *id, Some(Arc::new(alloc.clone())));
            wanted.retain(|replica| *replica != alloc.replica);
        }
    }
}

/// Asserts that the ladder and misfits shown to users match the oracle, also after a running replica is removed.
fn check_explanations(
    world: &mut World,
    waiting: &WaitingReplica<'_>,
    input: PlanInput<'_>,
    view: &View,
    rng: &mut Rng,
) {
    let WaitingReplica { replica, spec, .. } = *waiting;
    let nobody = BTreeSet::new();
    let at = rng.below(world.claims.len() as u64 + 1) as usize;
    let going = world.claims.get(at).cloned().filter(|claim| claim.alloc.phase.is_live());
    let mut ledger = PlanLedger::new(input);
    let nodes = |ladder: Vec<(NodeId, rank::Rank, Option<Score>)>| ladder.into_iter().map(|(node, ..)| node);
    assert!(nodes(ledger.ladder(waiting)).eq(world.ladder(replica, spec, input.mix, &nobody)), "{waiting:?}");
    for (candidate, misfit) in input.nodes.iter().zip(ledger.misfits(waiting)) {
        let node = world.node(candidate.node).expect("it exists");
        let fits = world.score(replica, spec, node, input.mix).is_some();
        assert_eq!(misfit.is_none(), fits, "{waiting:?} on {:?}: {misfit:?}", node.id);
    }
    let Some(Claim { node, id, alloc }) = &going else { return };
    let index = input.nodes.iter().position(|candidate| candidate.node == *node).expect("it exists");
    let tenants = view.tenants(*node);
    ledger.remove_tenant(index, tenants.iter().find(|tenant| tenant.id == Some(*id)).expect("it exists"));
    let gone = world.claims.remove(at);
    let naive = world.ladder(replica, spec, input.mix, &nobody);
    assert!(nodes(ledger.ladder(waiting)).eq(naive), "{waiting:?} without {:?}", alloc.replica);
    world.claims.insert(at, gone);
}

/// Runs ten rounds of new replicas, placement and one random change.
fn history(seed: u64) -> History {
    let mut history = History::new(seed);
    (0..=history.rng.below(20)).for_each(|_| history.add_node());
    for n in 0..SERVICES {
        let spec = random_spec(&mut history.rng);
        let spec = with_random_rules(spec, &mut history.rng);
        history.deploy(n, spec);
    }
    for round in 0..10 {
        let more = history.rng.below(9);
        history.add_replicas(round, more);
        history.place_and_compare();
        history.apply_random_change();
        history.world.now += Duration::from_secs(5);
    }
    history
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]
    #[test]
    fn placement_matches_oracle_over_random_histories(seed in any::<u64>()) {
        history(seed);
    }
}

#[test]
fn random_histories_include_preemptions() {
    let preempting: usize = (0..20).map(|seed| history(seed).preempting).sum();
    assert!(preempting > 0, "no preemption was compared with the oracle");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 6, ..ProptestConfig::default() })]
    /// The clusters are large enough for the search to skip nodes, and end up full. They have no affinity rules, which
    /// would take the oracle minutes at this size.
    #[test]
    fn placement_matches_oracle_in_large_clusters_that_fill_up(seed in any::<u64>()) {
        let mut history = History::new(seed);
        (0..100 + history.rng.below(60)).for_each(|_| history.add_node());
        for n in 0..SERVICES {
            let mut spec = random_spec(&mut history.rng);
            spec.reservation.cpu_milli *= 4;
            history.deploy(n, spec);
        }
        for round in 0..3 {
            (0..9).for_each(|_| history.change_orders());
            let more = 40 + history.rng.below(60);
            history.add_replicas(round, more);
            history.place_and_compare();
        }
    }
}
