//! Placement once more, naively: every sum anew from the list of who claims what, every node looked at for every replica, one
//! replica after the other; `ends` has pre-emption. Its `history` draws what happens to a flock, tells a node's view of it change
//! by change, and shows that the fast path, with all that it keeps and leaves out, decides the same.

mod ends;
mod history;

use super::rank::replica_hash;
use super::*;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec;
use core::cmp::Reverse;

use dunlin_gossip::model::{
    Affinity, AllocId, Allocation, Constraint, ConstraintOp, DriverKind, Epoch, NodeHeader, NodeOrders, Phase,
    PortSpec, Protocol, PublishedPort, ReplicaKey, RevisionId, ServiceKey, ServiceSpec, Slot, Strategy,
};
use dunlin_gossip::time::{Instant, Wall};

use crate::claims::rules;
use crate::view::{InForce, held, offered};

/// A node that is there.
struct Node {
    id: NodeId,
    /// What it says of itself.
    stated: NodeHeader,
    /// The same with the labels that operators gave it.
    header: NodeHeader,
    orders: NodeOrders,
}

/// What a node runs, or ends.
#[derive(Clone)]
struct Claim {
    node: NodeId,
    id: AllocId,
    alloc: Allocation,
}

/// A node does not take a revision of a replica; or none of its service, if it did not start.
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
    /// How many claims there were.
    claimed: u64,
}

/// Its turn among those that wait.
fn turn(replica: &ReplicaKey, spec: &ServiceSpec) -> impl Ord + use<> {
    let (own, placing) = (&replica.service, &spec.placing);
    let hard: Vec<_> = placing.affinities.iter().filter(|rule| rule.weight.is_none()).collect();
    let (is_first, flees) = (replica.slot == Slot::Number(1), |rule: &Affinity| rule.meant(&own.stack) != *own);
    let follows = hard.iter().any(|rule| if rule.anti { !is_first && flees(rule) } else { true });
    let ports = spec.ports.iter().filter(|port| port.published.is_some()).count();
    let models = placing.devices.iter().filter(|request| !request.models.is_empty()).count();
    let rules = hard.len() + placing.skews.len() + usize::from(placing.max_per_node.is_some());
    let devices: u64 = placing.devices.iter().map(|request| u64::from(request.count) * u64::from(request.milli)).sum();
    let size = (devices, rank::weight(&spec.reservation).ilog2());
    let narrow = spec.constraints.len() + ports + models + rules;
    (Reverse(spec.priority), follows, Reverse((narrow, size)), replica_hash(replica), replica.clone())
}

/// The two numbers of a version; histories draw no longer ones.
fn version(text: &str) -> Option<(u64, u64)> {
    let (first, second) = text.split_once('.').unwrap_or((text, "0"));
    Some((first.parse().ok()?, second.parse().ok()?))
}

/// Does a node meet a constraint?
fn meets(node: &Node, constraint: &Constraint) -> bool {
    let value = constraint.value.as_str();
    let has = match constraint.attribute.as_str() {
        "node.hostname" => Some(node.header.name.as_str()),
        label => node.header.labels.get(label.trim_start_matches("node.labels.")).map(String::as_str),
    };
    let is_listed = has.is_some_and(|has| value.split(", ").any(|one| one == has));
    // Of expressions histories draw those alone that name a beginning.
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

/// By its nature and its orders: may it be there?
fn suits(spec: &ServiceSpec, node: &Node) -> bool {
    let tolerated = &spec.placing.tolerations;
    let is_tolerated = |taint| tolerated.iter().any(|toleration| toleration.covers(taint));
    node.header.drivers.contains(&DriverKind::Exec)
        && spec.constraints.iter().all(|constraint| meets(node, constraint))
        && !node.orders.cordoned
        && node.orders.drain.is_none()
        && node.orders.taints.iter().all(is_tolerated)
}

/// The numbers that its ports get: as they are written, or the lowest ones of their range that are free.
fn numbers(spec: &ServiceSpec, mut taken: BTreeSet<(Protocol, u16)>) -> Option<Vec<PublishedPort>> {
    let number = |(at, port): (usize, &PortSpec)| {
        let range = spec.port_ranges.iter().find(|range| range.port as usize == at);
        let (first, last) = match range {
            Some(range) => (range.first, range.last),
            None => (port.published?, port.published?),
        };
        let number = (first..=last).find(|number| taken.insert((port.protocol, *number)))?;
        Some(PublishedPort::new(port, number, false))
    };
    spec.ports.iter().enumerate().map(number).collect()
}

impl World {
    fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// What such claims leave on a node: room, of each device, and which ports they hold.
    fn left(&self, node: &Node, counts: impl Fn(&Allocation) -> bool) -> (Room, Vec<u32>, BTreeSet<(Protocol, u16)>) {
        let (mut room, mut units, mut ports) =
            (offered(&node.header), device::whole(&node.header.supply), BTreeSet::new());
        for Claim { alloc, .. } in self.claims.iter().filter(|claim| claim.node == node.id && counts(&claim.alloc)) {
            room = room.minus(&held(alloc));
            device::take(&mut units, alloc.held.as_ref().map_or(&[], |held| &held.devices));
            ports.extend(alloc.ports.iter().map(|port| (port.protocol, port.outer)));
        }
        (room, units, ports)
    }

    /// How many of a service are on nodes like this. Who ends, or is to leave, is no company any more.
    fn company(&self, service: &ServiceKey, like: impl Fn(&Node) -> bool) -> u64 {
        let is_live = |alloc: &Allocation| alloc.replica.service == *service && alloc.phase.is_live();
        let on =
            |node: &Node| self.claims.iter().filter(|claim| claim.node == node.id && is_live(&claim.alloc)).count();
        self.nodes.iter().filter(|node| node.orders.drain.is_none() && like(node)).map(on).sum::<usize>() as u64
    }

    /// The same where a label has the value that it has on a node.
    fn alike(&self, service: &ServiceKey, label: &str, at: &Node) -> u64 {
        self.company(service, |node| node.header.labels.get(label) == at.header.labels.get(label))
    }

    /// The same at one place with a node. Without that label it shares its place with nobody.
    fn near(&self, service: &ServiceKey, label: Option<&str>, at: &Node) -> u64 {
        match label.filter(|label| at.header.labels.contains_key(*label)) {
            Some(label) => self.alike(service, label, at),
            None => self.company(service, |node| node.id == at.id),
        }
    }

    fn is_refused(&self, replica: &ReplicaKey, node: &Node) -> bool {
        let revision = self.services.get(&replica.service).map(|force| force.revision);
        self.refusals.iter().any(|refusal| {
            let is_meant =
                refusal.replica == *replica || (refusal.of_service && refusal.replica.service == replica.service);
            is_meant && refusal.node == node.id && Some(refusal.revision) == revision && refusal.until > self.now
        })
    }

    /// By the rules about others: may it be there? The weights of the wishes that are not met.
    fn welcome(&self, own: &ServiceKey, spec: &ServiceSpec, node: &Node) -> Option<u64> {
        let placing = &spec.placing;
        if placing.max_per_node.is_some_and(|most| self.near(own, None, node) >= u64::from(most)) {
            return None;
        }
        for skew in &placing.skews {
            let zones = self.nodes.iter().filter(|node| node.header.labels.contains_key(&skew.label));
            let least = zones.filter(|node| suits(spec, node)).map(|node| self.alike(own, &skew.label, node)).min()?;
            node.header.labels.get(&skew.label)?;
            if self.alike(own, &skew.label, node) + 1 > least + u64::from(skew.most) {
                return None;
            }
        }
        let mut unmet = 0;
        for wish in &placing.affinities {
            let service = wish.meant(&own.stack);
            let near = self.near(&service, wish.label.as_deref(), node);
            // The first of those who want to be together has nobody to join.
            let is_met = near > 0 || (service == *own && self.company(own, |_| true) == 0);
            match wish.weight.map(u64::from) {
                Some(weight) if wish.anti => unmet += weight * near,
                Some(weight) => unmet += if is_met { 0 } else { weight },
                None if wish.anti && near > 0 || !wish.anti && !is_met => return None,
                None => {}
            }
        }
        // Who must keep away from it keeps it away.
        let keeps_away = |(other, force): (&ServiceKey, &InForce)| {
            let mut rules = force.service.spec.placing.affinities.iter().filter(|a| a.anti && a.weight.is_none());
            rules.any(|rule| rule.meant(&other.stack) == *own && self.near(other, rule.label.as_deref(), node) > 0)
        };
        (!self.services.iter().any(keeps_away)).then_some(unmet)
    }

    /// May it be there, and how good would that be?
    fn score(&self, replica: &ReplicaKey, spec: &ServiceSpec, node: &Node, mix: &Mix) -> Option<Score> {
        let is_elsewhere = matches!(replica.slot, Slot::Node(other) if other != node.id);
        if is_elsewhere || !suits(spec, node) || self.is_refused(replica, node) {
            return None;
        }
        let ((room, units, ports), own, placing) = (self.left(node, |_| true), &replica.service, &spec.placing);
        let (all, supply) = (node.header.allocatable, &node.header.supply);
        device::choose(&placing.devices, supply, &units)?;
        numbers(spec, ports)?;
        let unmet = self.welcome(own, spec, node).filter(|_| room.holds(&Room::needed(spec)))?;
        // It fits beside what stops, and is compared as if that had ended.
        let (room, units, _) = self.left(node, |alloc| alloc.phase.is_live());
        let holds = device::choose(&placing.devices, supply, &units).unwrap_or_default();
        // Of one label after the other: how many are where it, and all before it, are as on this node.
        let crowds = (1..=placing.spread.len()).map(|upto| {
            let is_alike = |other: &Node, label: &str| other.header.labels.get(label) == node.header.labels.get(label);
            self.company(own, |other| placing.spread[..upto].iter().all(|label| is_alike(other, label)))
        });
        let crowd = crowds.fold(0, |crowd, count| (crowd << 20) + count);
        let here = if placing.strategy == Strategy::Binpack { 0 } else { self.near(own, None, node) as u32 };
        let after = room.minus(&Room::needed(spec));
        let cpu = after.base.cpu_milli * 10_000 / all.cpu_milli;
        let memory = (u128::from(after.base.memory_bytes) * 10_000 / u128::from(all.memory_bytes)) as u64;
        let mut score = Score { unmet, crowd, same_service: here, ..Score::default() };
        (score.uneven, score.left) = (cpu.abs_diff(memory) / 100, cpu + memory);
        if !units.is_empty() {
            let mut rest = units.clone();
            device::take(&mut rest, &holds);
            let idle = rest.iter().map(|unit| u64::from(*unit)).sum::<u64>() * 10_000 / (rest.len() as u64 * 1_000);
            let grown =
                i128::from(mix.fragments(&after, supply, &rest)) - i128::from(mix.fragments(&room, supply, &units));
            score.fragments = (grown + (20 << 16)).div_euclid(40 << 16) as i64;
            (score.uneven, score.left) = (0, cpu + idle);
            score.idle_devices = u32::from(placing.devices.is_empty());
        }
        if placing.strategy == Strategy::Spread {
            (score.fragments, score.uneven, score.left) = (0, 0, 20_000 - score.left);
        }
        Some(score)
    }

    /// The whole ladder by wishes and rank, of which the first k are in the order of their scores.
    fn ladder(&self, replica: &ReplicaKey, spec: &ServiceSpec, mix: &Mix, without: &BTreeSet<NodeId>) -> Vec<NodeId> {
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

    /// The ladders of replicas in their turns, each of which then is at the head of its own. Some nodes get nothing as long as it
    /// fits anywhere else.
    fn plan(&mut self, waiting: &[Waiting<'_>], mix: &Mix, held: &BTreeSet<NodeId>) -> Vec<Vec<NodeId>> {
        let (mut ladders, nobody) = (vec![Vec::new(); waiting.len()], BTreeSet::new());
        let passes = if held.is_empty() { vec![held] } else { vec![held, &nobody] };
        for without in passes {
            for (ladder, Waiting { replica, spec, .. }) in ladders.iter_mut().zip(waiting) {
                if ladder.is_empty() {
                    *ladder = self.ladder(replica, spec, mix, without);
                    ladder.first().into_iter().for_each(|head| self.claim(*head, replica, spec));
                }
            }
        }
        ladders
    }

    fn claim(&mut self, node: NodeId, replica: &ReplicaKey, spec: &ServiceSpec) {
        let at = self.node(node).expect("it is there");
        let (_, units, ports) = self.left(at, |_| true);
        let devices = device::choose(&spec.placing.devices, &at.header.supply, &units).expect("it fits");
        let (ports, force) = (numbers(spec, ports).expect("they are free"), &self.services[&replica.service]);
        let epoch = Epoch(self.claimed);
        let (id, mut alloc) = rules::first(node, replica, force, ports, devices, epoch, Wall(0));
        alloc.phase = Phase::Running;
        self.claims.push(Claim { node, id, alloc });
        self.claimed += 1;
    }
}
