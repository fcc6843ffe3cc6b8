//! Chooses the replicas to preempt for a more important one that fits nowhere.
//!
//! A victim must have *strictly* lower priority, and its `preemptible` setting must allow the preemption. So equal
//! replicas never preempt each other, and preemptions cannot form a cycle. A victim may be in the way through its room,
//! ports, devices or an anti-affinity.
//!
//! Only the first [`K`] nodes in rendezvous order on which preemption would help are compared. The node with the fewest
//! victims wins; ties go to the least important victims, then the smallest. A node preempts only its own replicas.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ptr;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, DeviceHold, ReplicaKey, ServiceKey, ServiceSpec, Slot};

use super::affinity::requires_near;
use super::device;
use super::filter::{Candidate, numbers, port_misfit};
use super::ledger::{PlanLedger, PreparedReplica};
use super::ports::{HeldPorts, HostPort};
use super::rank::{Rank, weight};
use super::room::Room;
use super::{K, WaitingReplica};

/// The most replicas for which one plan searches victims. The others are retried soon.
pub const MAX_AT_ONCE: usize = 64;
/// Up to this many possible victims, all pairs are tried.
const MAX_PAIRS: usize = 48;

/// A replica that runs on a node, or is claimed or planned there.
#[derive(Clone, Debug)]
pub struct Tenant<'a> {
    /// Its allocation. None if it is only planned.
    pub id: Option<AllocId>,
    /// Its name.
    pub replica: &'a ReplicaKey,
    /// Its reservation.
    pub room: Room,
    /// Its host ports.
    pub ports: Vec<HostPort>,
    /// Its devices.
    pub devices: Vec<DeviceHold>,
    /// Its specification. None if the replica is no longer wanted; it is then never chosen as a victim.
    pub spec: Option<&'a ServiceSpec>,
    /// True if it is stopping already.
    pub is_stopping: bool,
}

impl Tenant<'_> {
    /// True if a replica of this priority may preempt the tenant.
    fn is_preemptible_by(&self, priority: i32) -> bool {
        let Some(spec) = self.spec.filter(|_| !self.is_stopping) else { return false };
        // Even the planted bug spares planned tenants: two replicas of one plan would preempt each other forever.
        let is_equal = planted(Bug::PreemptsItsLike) && self.id.is_some() && spec.priority == priority;
        (spec.priority < priority || is_equal) && spec.placing.preemptible.by(priority)
    }
}

/// The victims of a preemption on one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VictimSet {
    /// The allocation and name of each victim.
    pub victims: Vec<(Option<AllocId>, ReplicaKey)>,
    /// The highest priority among them.
    highest: i32,
    /// The sum of their weights.
    size: u64,
}

/// Finds the victims that make a replica fit on an eligible candidate. The list is empty if the stopping tenants free
/// enough room. None if no preemption is enough.
#[must_use]
pub fn find_victims<'g>(
    waiting: &WaitingReplica<'g>,
    index: usize,
    ledger: &mut PlanLedger<'g>,
    tenants: &[Tenant<'_>],
) -> Option<VictimSet> {
    let candidate = ledger.candidate(index)?;
    let prepared = ledger.prepare(waiting);
    let spec = waiting.spec;
    let own = &waiting.replica.service;
    // Preempting the target of a required affinity would not help.
    let is_required = |tenant: &Tenant<'_>| requires_near(own, &spec.placing, &tenant.replica.service);
    let eligible = tenants.iter().filter(|tenant| tenant.is_preemptible_by(spec.priority) && !is_required(tenant));
    let mut eligible: Vec<&Tenant<'_>> = eligible.collect();
    eligible.sort_by_key(|tenant| victim_order(tenant));
    let fits = |gone: &[&Tenant<'_>]| {
        let ended = |service: &ServiceKey| {
            let same = gone.iter().filter(|tenant| tenant.replica.service == *service);
            u32::try_from(same.count()).unwrap_or(u32::MAX)
        };
        ledger.check_rules_without(&prepared, index, candidate, ended).is_ok()
            && NodeUsage::without(gone, candidate, tenants).leaves_room_for(own, spec, candidate)
    };
    let total = |victims: &[&Tenant<'_>]| VictimSet {
        victims: victims.iter().map(|tenant| (tenant.id, tenant.replica.clone())).collect(),
        highest: victims.iter().map(|tenant| victim_order(tenant).0).max().unwrap_or(i32::MIN),
        size: victims.iter().map(|tenant| victim_order(tenant).1).sum(),
    };
    if fits(&[]) {
        return Some(total(&[]));
    }
    if eligible.is_empty() || !fits(&eligible) {
        return None;
    }
    if let Some(one) = eligible.iter().find(|one| fits(&[one])) {
        return Some(total(&[one]));
    }
    if eligible.len() <= MAX_PAIRS {
        // The pairs are ordered by their more important tenant.
        let pairs = (0..eligible.len()).flat_map(|high| (0..high).map(move |low| (low, high)));
        let mut pairs = pairs.filter_map(|(low, high)| Some([*eligible.get(low)?, *eligible.get(high)?]));
        if let Some(pair) = pairs.find(|pair| fits(pair)) {
            return Some(total(&pair));
        }
    }
    // Start from all possible victims and spare as many as possible: the most important first, then the smallest.
    let mut gone = eligible.clone();
    eligible.sort_by_key(|tenant| (core::cmp::Reverse(victim_order(tenant).0), victim_order(tenant).1));
    for stays in eligible {
        let rest: Vec<&Tenant<'_>> = gone.iter().filter(|other| !ptr::eq(**other, stays)).copied().collect();
        if fits(&rest) {
            gone = rest;
        }
    }
    Some(total(&gone))
}

/// The order in which tenants are preempted: by priority, then size, then name.
fn victim_order<'a>(tenant: &Tenant<'a>) -> (i32, u64, &'a ReplicaKey) {
    let priority = tenant.spec.map_or(i32::MAX, |spec| spec.priority);
    (priority, weight(&tenant.room.base), tenant.replica)
}

/// The resources that the remaining tenants use on a node.
struct NodeUsage {
    reserved: Room,
    ports: HeldPorts,
    /// The free share of each device.
    units: Vec<u32>,
}

impl NodeUsage {
    /// The usage without the tenants in `gone` and those that are stopping.
    fn without(gone: &[&Tenant<'_>], candidate: &Candidate<'_>, tenants: &[Tenant<'_>]) -> Self {
        let units = device::whole(&candidate.header.supply);
        let mut kept = Self { reserved: Room::default(), ports: HeldPorts::default(), units };
        for tenant in tenants.iter().filter(|t| !t.is_stopping && gone.iter().all(|other| !ptr::eq(*other, *t))) {
            kept.reserved = kept.reserved.plus(&tenant.room);
            device::take(&mut kept.units, &tenant.devices);
            kept.ports.add(&tenant.replica.service, tenant.ports.iter().copied());
        }
        kept
    }

    /// True if a replica of `spec` fits beside this usage.
    fn leaves_room_for(&self, service: &ServiceKey, spec: &ServiceSpec, candidate: &Candidate<'_>) -> bool {
        let supply = &candidate.header.supply;
        let offered = Room { base: candidate.header.allocatable, further: supply.further };
        offered.holds(&self.reserved.plus(&Room::needed(spec)))
            && device::fits(&spec.placing.devices, supply, &self.units)
            && port_misfit(service, spec, candidate.header, &self.ports).is_none()
    }
}

/// Limits the searches for victims in one plan. It skips searches that are known to fail, so that many hopeless
/// replicas cannot starve the others.
#[derive(Debug, Default)]
pub struct SearchBudget<'a> {
    spent: usize,
    /// The failed searches: the address of the specification, and the nodes that refused the replica.
    failed: BTreeSet<(usize, &'a [NodeId])>,
}

impl<'a> SearchBudget<'a> {
    /// True if the search has failed already for an equivalent replica.
    #[must_use]
    pub fn is_hopeless(&self, waiting: &WaitingReplica<'a>) -> bool {
        let has_failed = |by: &'a [NodeId]| self.failed.contains(&(address(waiting), by));
        has_failed(&[]) || has_failed(waiting.refused_by)
    }

    /// Charges one search to the budget. False once the plan has used its [`MAX_AT_ONCE`] searches.
    pub fn try_spend(&mut self, waiting: &WaitingReplica<'_>) -> bool {
        // A global service's slot does not count against the budget: its search examines only one node.
        let is_node = matches!(waiting.replica.slot, Slot::Node(_));
        self.spent += usize::from(!is_node);
        is_node || self.spent <= MAX_AT_ONCE
    }

    /// Records a failed search. It applies to other replicas of the specification, unless their refusals differ.
    pub fn record_failure(&mut self, waiting: &WaitingReplica<'a>) {
        if !matches!(waiting.replica.slot, Slot::Node(_)) {
            self.failed.insert((address(waiting), waiting.refused_by));
        }
    }
}

fn address(waiting: &WaitingReplica<'_>) -> usize {
    ptr::from_ref(waiting.spec).addr()
}

/// A node on which a replica would fit after preemption: its index, its rank and the victims.
type Offer = (usize, Rank, VictimSet);

/// Plans the preemptions for several replicas in turn. It also tracks the plan's other assignments, whose room is not
/// available to later replicas.
pub struct Preemption<'a, F> {
    tenants: F,
    known: BTreeMap<usize, Vec<Tenant<'a>>>,
    /// The tenants that the plan has assigned to each candidate, and that are not in `known` yet.
    given: BTreeMap<usize, Vec<Tenant<'a>>>,
}

impl<F> core::fmt::Debug for Preemption<'_, F> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Preemption").field("known", &self.known.len()).finish_non_exhaustive()
    }
}

impl<'a, F: Fn(NodeId) -> Vec<Tenant<'a>>> Preemption<'a, F> {
    /// Starts without preemptions. `tenants` returns the tenants of a node.
    pub const fn new(tenants: F) -> Self {
        Self { tenants, known: BTreeMap::new(), given: BTreeMap::new() }
    }

    /// The tenants of a candidate, including planned ones.
    fn tenants_of(&mut self, index: usize, node: NodeId) -> &mut Vec<Tenant<'a>> {
        let known = self.known.entry(index).or_insert_with(|| (self.tenants)(node));
        known.extend(self.given.remove(&index).into_iter().flatten());
        known
    }

    /// Up to [`K`] candidates that could preempt for a replica, best first, each with its index and victims. The list
    /// is empty if no preemption is enough. None if the replica will fit without one.
    pub fn ladder(
        &mut self,
        waiting: &WaitingReplica<'a>,
        ledger: &mut PlanLedger<'a>,
    ) -> Option<Vec<(usize, VictimSet)>> {
        let mut offers: Vec<Offer> = Vec::new();
        for (rank, index) in ledger.preemption_candidates(waiting) {
            let Some(candidate) = ledger.candidate(index) else { continue };
            match find_victims(waiting, index, ledger, self.tenants_of(index, candidate.node)) {
                Some(cost) if cost.victims.is_empty() => return None,
                Some(cost) => offers.push((index, rank, cost)),
                None => {}
            }
            if offers.len() == K {
                break;
            }
        }
        Some(cheapest_first(offers))
    }

    /// Assigns a replica to a candidate.
    pub fn assign(&mut self, index: usize, prepared: &PreparedReplica<'a>, ledger: &mut PlanLedger<'a>) {
        let Some(candidate) = ledger.candidate(index) else { return };
        let WaitingReplica { replica, spec, .. } = prepared.waiting;
        let (ports, devices) = if spec.placing.devices.is_empty() && spec.port_ranges.is_empty() {
            // The other tenants do not matter here, and listing them is slow.
            (numbers(spec, HeldPorts::none()), Vec::new())
        } else {
            let kept = NodeUsage::without(&[], candidate, self.tenants_of(index, candidate.node));
            let devices = device::choose(&spec.placing.devices, &candidate.header.supply, &kept.units);
            (numbers(spec, &kept.ports), devices.unwrap_or_default())
        };
        let id = None;
        let room = Room::needed(spec);
        let spec = Some(spec);
        self.given.entry(index).or_default().push(Tenant {
            id,
            replica,
            room,
            ports,
            devices,
            spec,
            is_stopping: false,
        });
        ledger.assign_prepared(index, prepared);
    }

    /// Removes the selected tenants from a candidate. Returns their replicas, which need a new node.
    pub fn evict(
        &mut self,
        index: usize,
        is_selected: impl Fn(&Tenant<'_>) -> bool,
        ledger: &mut PlanLedger<'a>,
    ) -> Vec<WaitingReplica<'a>> {
        let Some(candidate) = ledger.candidate(index) else { return Vec::new() };
        let mut ended = Vec::new();
        for tenant in self.tenants_of(index, candidate.node).iter_mut().filter(|t| !t.is_stopping && is_selected(t)) {
            tenant.is_stopping = true;
            ledger.remove_tenant(index, tenant);
            ended.extend(tenant.spec.map(|spec| WaitingReplica { replica: tenant.replica, spec, refused_by: &[] }));
        }
        ended
    }

    /// Preempts the victims on a candidate and assigns the replica to it. Returns the victims, which need a new node.
    pub fn preempt(
        &mut self,
        index: usize,
        cost: &VictimSet,
        waiting: &WaitingReplica<'a>,
        ledger: &mut PlanLedger<'a>,
    ) -> Vec<WaitingReplica<'a>> {
        let victims = &cost.victims;
        let ended = self.evict(index, |t| victims.iter().any(|(id, it)| *id == t.id && it == t.replica), ledger);
        let prepared = ledger.prepare(waiting);
        self.assign(index, &prepared, ledger);
        ended
    }
}

/// Sorts offers by the number of victims, their highest priority, their size, and the candidate's rank.
fn cheapest_first(mut offers: Vec<Offer>) -> Vec<(usize, VictimSet)> {
    offers.sort_by_key(|(_, rank, cost)| (cost.victims.len(), cost.highest, cost.size, *rank));
    offers.into_iter().map(|(index, _, cost)| (index, cost)).collect()
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use dunlin_gossip::model::{NodeHeader, PortRange, Preemptible, Resources};
    use dunlin_gossip::rng::{Rng, Seed};

    use super::super::tests::{header_of, port_of, service_key, spec};
    use super::super::{PlanInput, rank};
    use super::*;

    fn candidate(header: &NodeHeader) -> Candidate<'_> {
        Candidate {
            node: NodeId([1; 16]),
            header,
            room: Room::default(),
            units: &[],
            after_stops: (Room::default(), &[]),
            learnt: Resources::default(),
            taken: HeldPorts::none(),
            services: &[],
            orders: dunlin_gossip::model::NodeOrders::none(),
            hash: rank::node_hash(NodeId([1; 16])),
            weight: 1,
        }
    }

    fn sized(priority: i32, cpu_milli: u64) -> ServiceSpec {
        let mut spec = spec();
        spec.reservation = Resources { cpu_milli, memory_bytes: 1 << 20 };
        spec.priority = priority;
        spec
    }

    /// The indexes of the victims that a new replica preempts on a node with 4 CPUs and these tenants.
    fn victim_indexes(new_spec: &ServiceSpec, runs: &[ServiceSpec]) -> Option<Vec<usize>> {
        let header = header_of(1);
        let old = |n| ReplicaKey { service: service_key("old"), slot: Slot::Number(n) };
        let replicas: Vec<ReplicaKey> = (0..runs.len() as u32).map(old).collect();
        let tenant = |(n, spec): (usize, _)| Tenant {
            id: Some(AllocId(n as u64)),
            replica: &replicas[n],
            room: Room::needed(spec),
            ports: numbers(spec, HeldPorts::none()),
            devices: Vec::new(),
            spec: Some(spec),
            is_stopping: false,
        };
        let tenants: Vec<Tenant<'_>> = runs.iter().enumerate().map(tenant).collect();
        let replica = ReplicaKey { service: service_key("new"), slot: Slot::Number(1) };
        let waiting = WaitingReplica { replica: &replica, spec: new_spec, refused_by: &[] };
        let nodes = [candidate(&header)];
        let mut ledger = PlanLedger::new(PlanInput::of(&nodes));
        let cost = find_victims(&waiting, 0, &mut ledger, &tenants)?;
        let mut ends: Vec<usize> = cost.victims.iter().filter_map(|(id, _)| Some((*id)?.0 as usize)).collect();
        ends.sort_unstable();
        Some(ends)
    }

    #[test]
    fn preemption_prefers_fewest_then_least_important_then_smallest_victims() {
        let full = [sized(0, 1_000), sized(1, 2_000), sized(0, 1_000)];
        assert_eq!(
            victim_indexes(&sized(5, 1_000), &full),
            Some(alloc::vec![0]),
            "one of the least important is enough"
        );
        assert_eq!(victim_indexes(&sized(5, 1_500), &full), Some(alloc::vec![1]), "one victim is better than two");
        assert_eq!(victim_indexes(&sized(5, 2_500), &full), Some(alloc::vec![0, 1]));
        assert_eq!(victim_indexes(&sized(1, 2_000), &full), Some(alloc::vec![0, 2]), "equal priority is not preempted");
        assert_eq!(victim_indexes(&sized(1, 2_001), &full), None);
        assert_eq!(victim_indexes(&sized(0, 1), &full), None);
        assert_eq!(victim_indexes(&sized(0, 4_000), &[]), Some(alloc::vec![]));
    }

    #[test]
    fn preemptible_setting_protects_a_tenant() {
        let bound = |preemptible| {
            let mut spec = sized(0, 4_000);
            spec.placing.preemptible = preemptible;
            [spec]
        };
        assert_eq!(victim_indexes(&sized(9, 1), &bound(Preemptible::Never)), None);
        assert_eq!(victim_indexes(&sized(9, 1), &bound(Preemptible::From(10))), None);
        assert_eq!(victim_indexes(&sized(10, 1), &bound(Preemptible::From(10))), Some(alloc::vec![0]));
        assert_eq!(
            victim_indexes(&sized(0, 1), &bound(Preemptible::From(-5))),
            None,
            "equal priority is not preempted"
        );
    }

    #[test]
    fn exhausted_port_range_requires_preemption() {
        let holder = |priority, number| ServiceSpec { ports: alloc::vec![port_of(number)], ..sized(priority, 100) };
        let mut ranged = sized(5, 100);
        ranged.ports = alloc::vec![port_of(1)];
        ranged.ports[0].published = None;
        ranged.port_ranges = alloc::vec![PortRange { port: 0, first: 500, last: 501 }];
        assert_eq!(victim_indexes(&ranged, &[holder(9, 500)]), Some(alloc::vec![]), "one is free");
        assert_eq!(victim_indexes(&ranged, &[holder(9, 500), holder(0, 501)]), Some(alloc::vec![1]));
        assert_eq!(victim_indexes(&ranged, &[holder(9, 500), holder(9, 501)]), None);
    }

    /// Compares with all subsets of tenants: the victims suffice, none could be spared, and one or two are used if
    /// enough.
    #[test]
    fn victims_are_sufficient_and_minimal() {
        for seed in 0..500 {
            let mut rng = Seed(seed).rng();
            let drawn = |rng: &mut Rng| sized(rng.below(4) as i32, 100 * (1 + rng.below(15)));
            let mut runs: Vec<ServiceSpec> = Vec::new();
            loop {
                let next = drawn(&mut rng);
                let sum: u64 = runs.iter().chain([&next]).map(|spec| spec.reservation.cpu_milli).sum();
                if sum > 4_000 || runs.len() == 9 {
                    break;
                }
                runs.push(next);
            }
            let new_spec = drawn(&mut rng);
            let found = victim_indexes(&new_spec, &runs);
            let sum = |set: u32| -> u64 {
                let left = runs.iter().enumerate().filter(|(n, _)| set >> n & 1 == 0);
                left.map(|(_, spec)| spec.reservation.cpu_milli).sum()
            };
            let may = |set: u32| (0..runs.len()).all(|n| set >> n & 1 == 0 || runs[n].priority < new_spec.priority);
            let enough = |set: u32| may(set) && sum(set) + new_spec.reservation.cpu_milli <= 4_000;
            let fewest = (0..1_u32 << runs.len()).filter(|set| enough(*set)).map(u32::count_ones).min();
            let set = found.as_ref().map(|ends| ends.iter().fold(0, |set, n| set | 1 << n));
            let text = format!("seed {seed}: {found:?}");
            assert_eq!(set.is_some(), fewest.is_some(), "{text}");
            let (Some(set), Some(fewest)) = (set, fewest) else { continue };
            assert!(enough(set), "{text}");
            assert!((0..runs.len()).all(|n| set >> n & 1 == 0 || !enough(set & !(1 << n))), "{text}");
            assert!(fewest > 2 || set.count_ones() == fewest, "{text}");
        }
    }
}
