//! A naive reference implementation of placement. It recomputes every sum from the list of claims, and examines every
//! node for every replica. `preemption` adds the choice of victims. `history` generates random cluster changes, feeds
//! them to a node's view, and checks that the optimized code decides the same.

mod history;
mod preemption;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Affinity, AllocId, Allocation, Constraint, ConstraintOp, DriverKind, Epoch, NodeHeader, NodeOrders, Phase,
    PortSpec, Protocol, PublishedPort, Reach, ReplicaKey, RevisionId, ServiceKey, ServiceSpec, Slot, Strategy,
};
use dunlin_gossip::time::{Instant, Wall};
use dunlin_placement::rank::replica_hash;
use dunlin_placement::*;

use crate::claims::rules;
use crate::view::{InForce, held, offered};

/// A live node.
struct Node {
    id: NodeId,
    /// The header that it published.
    stated: NodeHeader,
    /// That header with the labels that operators have set.
    header: NodeHeader,
    orders: NodeOrders,
}

/// A live or stopping allocation.
#[derive(Clone)]
struct Claim {
    node: NodeId,
    id: AllocId,
    alloc: Allocation,
}

/// A node's refusal of one revision of a replica. After a failed start it covers the whole service.
struct Refusal {
    node: NodeId,
    replica: ReplicaKey,
    revision: RevisionId,
    of_service: bool,
    until: Instant,
}

#[derive(Default)]
struct World {
    now: Instant,
    nodes: Vec<Node>,
    services: BTreeMap<ServiceKey, InForce>,
    claims: Vec<Claim>,
    refusals: Vec<Refusal>,
    /// The number of claims made so far.
    claimed: u64,
}

/// The sort key of a waiting replica.
fn sort_key(replica: &ReplicaKey, spec: &ServiceSpec) -> impl Ord + use<> {
    let own = &replica.service;
    let placing = &spec.placing;
    let hard: Vec<_> = placing.affinities.iter().filter(|rule| rule.weight.is_none()).collect();
    let is_first = replica.slot == Slot::Number(1);
    let flees = |rule: &Affinity| rule.target(&own.stack) != *own;
    let follows = hard.iter().any(|rule| if rule.anti { !is_first && flees(rule) } else { true });
    let ports = spec.ports.iter().filter(|port| port.published.is_some()).count();
    let models = placing.devices.iter().filter(|request| !request.models.is_empty()).count();
    let rules = hard.len() + placing.skews.len() + usize::from(placing.max_per_node.is_some());
    let devices: u64 = placing.devices.iter().map(|request| u64::from(request.count) * u64::from(request.milli)).sum();
    let size = (devices, rank::weight(&spec.reservation).ilog2());
    let narrow = spec.constraints.len() + ports + models + rules;
    (Reverse(spec.priority), follows, Reverse((narrow, size)), replica_hash(replica), replica.clone())
}

/// Parses a version of up to two numbers. Histories generate no longer ones.
fn version(text: &str) -> Option<(u64, u64)> {
    let (first, second) = text.split_once('.').unwrap_or((text, "0"));
    Some((first.parse().ok()?, second.parse().ok()?))
}

/// True if a node meets a constraint.
fn meets(node: &Node, constraint: &Constraint) -> bool {
    let value = constraint.value.as_str();
    let has = match constraint.attribute.as_str() {
        "node.hostname" => Some(node.header.name.as_str()),
        label => node.header.labels.get(label.trim_start_matches("node.labels.")).map(String::as_str),
    };
    let is_listed = has.is_some_and(|has| value.split(", ").any(|one| one == has));
    // Histories generate only regular expressions of the form `^prefix`.
    let begins = has.is_some_and(|has| value.strip_prefix('^').is_some_and(|first| has.starts_with(first)));
    let versions = has.and_then(version).zip(version(value));
    match constraint.op {
        ConstraintOp::Equal => has == Some(value),
        ConstraintOp::NotEqual => has != Some(value),
        ConstraintOp::In => is_listed,
        ConstraintOp::NotIn => !is_listed,
        ConstraintOp::Matches => begins,
        ConstraintOp::MatchesNot => !begins,
        ConstraintOp::Below => versions.is_some_and(|(has, than)| has < than),
        ConstraintOp::AtMost => versions.is_some_and(|(has, than)| has <= than),
        ConstraintOp::Above => versions.is_some_and(|(has, than)| has > than),
        ConstraintOp::AtLeast => versions.is_some_and(|(has, than)| has >= than),
    }
}

/// True if a node's header and orders make it eligible.
fn suits(spec: &ServiceSpec, node: &Node) -> bool {
    let tolerated = &spec.placing.tolerations;
    let is_tolerated = |taint| tolerated.iter().any(|toleration| toleration.covers(taint));
    node.header.drivers.contains(&DriverKind::Exec)
        && spec.constraints.iter().all(|constraint| meets(node, constraint))
        && !node.orders.cordoned
        && node.orders.drain.is_none()
        && node.orders.taints.iter().all(is_tolerated)
}

/// Each port that the claims of a node hold, with its service.
type Taken = Vec<((Protocol, u16), ServiceKey)>;

/// The host ports of a replica: its fixed ports, and the lowest free port of each range. Histories give cluster ports
/// only to services with one port.
fn numbers(own: &ServiceKey, spec: &ServiceSpec, node: &Node, taken: Taken) -> Option<Vec<PublishedPort>> {
    let is_floating = !spec.host_ips.by_port.is_empty();
    let is_routed = !spec.cluster_ports.is_empty() && node.header.ingress.is_some();
    let in_the_way = taken.into_iter().filter(|(_, holder)| !(is_floating || is_routed && holder == own));
    let mut taken: BTreeSet<(Protocol, u16)> = in_the_way.map(|(port, _)| port).collect();
    let number = |(at, port): (usize, &PortSpec)| {
        let range = spec.port_ranges.iter().find(|range| range.port as usize == at);
        let (first, last) = match range {
            Some(range) => (range.first, range.last),
            None => (port.published?, port.published?),
        };
        let number = (first..=last).find(|number| taken.insert((port.protocol, *number)))?;
        Some(PublishedPort::new(port, number, is_floating))
    };
    spec.ports.iter().enumerate().map(number).collect()
}

impl World {
    fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// The free room, the free share of each device, and the taken ports of a node, counting only the selected claims.
    fn left(&self, node: &Node, counts: impl Fn(&Allocation) -> bool) -> (Room, Vec<u32>, Taken) {
        let mut room = offered(&node.header);
        let mut units = device::whole(&node.header.supply);
        let mut ports = Taken::new();
        for Claim { alloc, .. } in self.claims.iter().filter(|claim| claim.node == node.id && counts(&claim.alloc)) {
            room = room.minus(&held(alloc));
            device::take(&mut units, alloc.held.as_ref().map_or(&[], |held| &held.devices));
            let on_node = alloc.ports.iter().filter(|port| port.reach == Reach::Cluster);
            ports.extend(on_node.map(|port| ((port.protocol, port.outer), alloc.replica.service.clone())));
        }
        (room, units, ports)
    }

    /// Counts the replicas of a service on the selected nodes. Stopping replicas and drained nodes do not count.
    fn count_on(&self, service: &ServiceKey, like: impl Fn(&Node) -> bool) -> u64 {
        let is_live = |alloc: &Allocation| alloc.replica.service == *service && alloc.phase.is_live();
        let on =
            |node: &Node| self.claims.iter().filter(|claim| claim.node == node.id && is_live(&claim.alloc)).count();
        self.nodes.iter().filter(|node| node.orders.drain.is_none() && like(node)).map(on).sum::<usize>() as u64
    }

    /// Counts the replicas of a service on the nodes that have the same value of a label as `at`.
    fn count_at_value(&self, service: &ServiceKey, label: &str, at: &Node) -> u64 {
        self.count_on(service, |node| node.header.labels.get(label) == at.header.labels.get(label))
    }

    /// Counts the replicas of a service in the domain of `at`. A node without the label is its own domain.
    fn near(&self, service: &ServiceKey, label: Option<&str>, at: &Node) -> u64 {
        match label.filter(|label| at.header.labels.contains_key(*label)) {
            Some(label) => self.count_at_value(service, label, at),
            None => self.count_on(service, |node| node.id == at.id),
        }
    }

    fn is_refused(&self, replica: &ReplicaKey, node: &Node) -> bool {
        let revision = self.services.get(&replica.service).map(|current| current.revision);
        self.refusals.iter().any(|refusal| {
            let is_meant =
                refusal.replica == *replica || (refusal.of_service && refusal.replica.service == replica.service);
            is_meant && refusal.node == node.id && Some(refusal.revision) == revision && refusal.until > self.now
        })
    }

    /// The weights of the unmet preferred affinities on a node. None if a hard rule excludes the node.
    fn check_rules(&self, own: &ServiceKey, spec: &ServiceSpec, node: &Node) -> Option<u64> {
        let placing = &spec.placing;
        if placing.max_per_node.is_some_and(|most| self.near(own, None, node) >= u64::from(most)) {
            return None;
        }
        for skew in &placing.skews {
            let zones = self.nodes.iter().filter(|node| node.header.labels.contains_key(&skew.label));
            let least =
                zones.filter(|node| suits(spec, node)).map(|node| self.count_at_value(own, &skew.label, node)).min()?;
            node.header.labels.get(&skew.label)?;
            if self.count_at_value(own, &skew.label, node) + 1 > least + u64::from(skew.most) {
                return None;
            }
        }
        let mut unmet = 0;
        for wish in &placing.affinities {
            let service = wish.target(&own.stack);
            let near = self.near(&service, wish.label.as_deref(), node);
            // The first replica of a service with an affinity to itself may go anywhere.
            let is_met = near > 0 || (service == *own && self.count_on(own, |_| true) == 0);
            match wish.weight.map(u64::from) {
                Some(weight) if wish.anti => unmet += weight * near,
                Some(weight) => unmet += if is_met { 0 } else { weight },
                None if wish.anti && near > 0 || !wish.anti && !is_met => return None,
                None => {}
            }
        }
        // The anti-affinities of other services against this one apply too.
        let keeps_away = |(other, current): (&ServiceKey, &InForce)| {
            let mut rules = current.service.spec.placing.affinities.iter().filter(|a| a.anti && a.weight.is_none());
            rules.any(|rule| rule.target(&other.stack) == *own && self.near(other, rule.label.as_deref(), node) > 0)
        };
        (!self.services.iter().any(keeps_away)).then_some(unmet)
    }

    /// The score of a node for a replica. None if the replica does not fit.
    fn score(&self, replica: &ReplicaKey, spec: &ServiceSpec, node: &Node, mix: &WorkloadMix) -> Option<Score> {
        let is_elsewhere = matches!(replica.slot, Slot::Node(other) if other != node.id);
        if is_elsewhere || !suits(spec, node) || self.is_refused(replica, node) {
            return None;
        }
        let (room, units, ports) = self.left(node, |_| true);
        let own = &replica.service;
        let placing = &spec.placing;
        let all = node.header.allocatable;
        let supply = &node.header.supply;
        device::choose(&placing.devices, supply, &units)?;
        numbers(own, spec, node, ports)?;
        let unmet = self.check_rules(own, spec, node).filter(|_| room.holds(&Room::needed(spec)))?;
        // Stopping allocations count for the fit, but not for the score.
        let (room, units, _) = self.left(node, |alloc| alloc.phase.is_live());
        let holds = device::choose(&placing.devices, supply, &units).unwrap_or_default();
        // For each spread label, count the replicas on nodes that match this one in that label and all earlier ones.
        let crowds = (1..=placing.spread.len()).map(|upto| {
            let is_alike = |other: &Node, label: &str| other.header.labels.get(label) == node.header.labels.get(label);
            self.count_on(own, |other| placing.spread[..upto].iter().all(|label| is_alike(other, label)))
        });
        let crowd = crowds.fold(0, |crowd, count| (crowd << 20) + count);
        let here = if placing.strategy == Strategy::Binpack { 0 } else { self.near(own, None, node) as u32 };
        let after = room.minus(&Room::needed(spec));
        let cpu = after.base.cpu_milli * 10_000 / all.cpu_milli;
        let memory = (u128::from(after.base.memory_bytes) * 10_000 / u128::from(all.memory_bytes)) as u64;
        let mut score = Score { unmet, crowd, same_service: here, ..Score::default() };
        score.uneven = cpu.abs_diff(memory) / 100;
        score.left = cpu + memory;
        if !units.is_empty() {
            let mut rest = units.clone();
            device::take(&mut rest, &holds);
            let idle = rest.iter().map(|unit| u64::from(*unit)).sum::<u64>() * 10_000 / (rest.len() as u64 * 1_000);
            let grown =
                i128::from(mix.fragments(&after, supply, &rest)) - i128::from(mix.fragments(&room, supply, &units));
            score.fragments = (grown + (20 << 16)).div_euclid(40 << 16) as i64;
            score.uneven = 0;
            score.left = cpu + idle;
            score.idle_devices = u32::from(placing.devices.is_empty());
        }
        if placing.strategy == Strategy::Spread {
            score.fragments = 0;
            score.uneven = 0;
            score.left = 20_000 - score.left;
        }
        Some(score)
    }

    /// The whole ladder by preference and rank, with the first k nodes sorted by score.
    fn ladder(
        &self,
        replica: &ReplicaKey,
        spec: &ServiceSpec,
        mix: &WorkloadMix,
        without: &BTreeSet<NodeId>,
    ) -> Vec<NodeId> {
        let rank =
            |n: &Node| rank::rank(replica_hash(replica), rank::node_hash(n.id), rank::weight(&n.header.allocatable));
        let nodes = self.nodes.iter().filter(|node| !without.contains(&node.id));
        let fitting = nodes.filter_map(|node| Some((rank(node), node.id, self.score(replica, spec, node, mix)?)));
        let mut all: Vec<(rank::Rank, NodeId, Score)> = fitting.collect();
        all.sort_by_key(|(rank, node, score)| (score.unmet, score.crowd, *rank, *node));
        let first = all.len().min(K);
        all[..first].sort_by_key(|(rank, node, score)| (*score, *rank, *node));
        all.into_iter().map(|(_, node, _)| node).collect()
    }

    /// Computes the ladder of each replica in turn, and claims it on the first node. The nodes in `held` get only the
    /// replicas that fit nowhere else.
    fn plan(&mut self, waiting: &[WaitingReplica<'_>], mix: &WorkloadMix, held: &BTreeSet<NodeId>) -> Vec<Vec<NodeId>> {
        let mut ladders = vec![Vec::new(); waiting.len()];
        let nobody = BTreeSet::new();
        let passes = if held.is_empty() { vec![held] } else { vec![held, &nobody] };
        for without in passes {
            for (ladder, WaitingReplica { replica, spec, .. }) in ladders.iter_mut().zip(waiting) {
                if ladder.is_empty() {
                    *ladder = self.ladder(replica, spec, mix, without);
                    if let Some(head) = ladder.first() {
                        self.claim(*head, replica, spec);
                    }
                }
            }
        }
        ladders
    }

    fn claim(&mut self, node: NodeId, replica: &ReplicaKey, spec: &ServiceSpec) {
        let at = self.node(node).expect("the node exists");
        let (_, units, ports) = self.left(at, |_| true);
        let devices = device::choose(&spec.placing.devices, &at.header.supply, &units).expect("it fits");
        let ports = numbers(&replica.service, spec, at, ports).expect("they are free");
        let routed = ports::routed_ports(spec, &at.header);
        let current = &self.services[&replica.service];
        let epoch = Epoch(self.claimed);
        let (id, mut alloc) = rules::new_claim(node, replica, current, ports, devices, epoch, Wall(0));
        alloc.phase = Phase::Running;
        alloc.routed = routed;
        self.claims.push(Claim { node, id, alloc });
        self.claimed += 1;
    }
}
