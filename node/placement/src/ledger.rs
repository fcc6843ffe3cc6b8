//! The ledger of one plan: the candidates, cached facts about each specification, and the assignments so far.
//!
//! Eligibility is computed once for equal requirements. Free room is checked only on the top nodes, so a decision costs
//! about one hash per node. Once most nodes are full, a smaller index skips them. The ledger claims nothing.

mod best;
mod ports;
mod summary;
mod survey;

use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use dunlin_gossip::hash::hash64;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{DeviceHold, Resources, ServiceKey, Slot};
use ports::Assignments;
use summary::NodeSummary;

use super::affinity::{self, AffinityState, Penalty};
use super::demand::Demands;
use super::device::{self, Units};
use super::eligible::{ByWeight, EligibleSet, NodeRequirements, RankIndex};
use super::filter::{Candidate, Misfit, replica_misfit};
use super::fit::{self, ScoredCandidate};
use super::home::Homes;
use super::mix::{self as mixture, WorkloadMix};
use super::rank::{Rank, rank, replica_hash};
use super::room::{Room, firm_reservation};
use super::{K, WaitingReplica};

/// The input of placement.
#[derive(Clone, Copy, Debug)]
pub struct PlanInput<'a> {
    /// The candidates.
    pub nodes: &'a [Candidate<'a>],
    /// The workloads of the cluster.
    pub mix: &'a WorkloadMix,
}

impl<'a> PlanInput<'a> {
    /// An input without device requests, anti-affinities or volume homes.
    #[must_use]
    pub fn of(nodes: &'a [Candidate<'a>]) -> Self {
        Self { nodes, mix: &mixture::NONE }
    }
}

/// The candidates of one plan, and the replicas assigned to them so far.
#[derive(Debug)]
pub struct PlanLedger<'a> {
    input: PlanInput<'a>,
    k: usize,
    order: ByWeight,
    summaries: Vec<NodeSummary>,
    taken: BTreeMap<usize, Assignments>,
    /// True while learnt or default reservations still count as used room.
    counts_learnt: bool,
    /// The homes of volumes, including those that this plan creates.
    homes: Cow<'a, Homes>,
    eligible_sets: Vec<EligibleSet<'a>>,
    demands: Demands<'a>,
    /// The index of each candidate. It is filled when the first slot of a global service is placed.
    indices: BTreeMap<NodeId, usize>,
    /// The specifications seen so far.
    specs: Vec<SpecInfo<'a>>,
    /// The index of each specification, by its address in memory.
    by_address: BTreeMap<usize, usize>,
    /// The id of each service. The key starts with the hash of the name, which saves most string comparisons.
    services: BTreeMap<(u64, ServiceKey), usize>,
    /// By service id: the number of replicas assigned to each candidate, sorted by candidate.
    assigned: Vec<Vec<(u32, u32)>>,
    /// By service id and candidate: the number of replicas removed.
    removed: BTreeMap<(usize, usize), u32>,
    /// By service id: the specifications whose affinity rules refer to the service.
    watchers: Vec<Vec<usize>>,
}

/// Cached facts about a specification.
#[derive(Debug)]
struct SpecInfo<'a> {
    eligible: usize,
    demand: usize,
    /// The service with which it was first seen, and that service's id.
    service: (&'a ServiceKey, usize),
    rules: Option<AffinityState<'a>>,
    has_ports: bool,
    has_data: bool,
}

/// A waiting replica with its hash and ledger lookups cached.
#[derive(Clone, Copy, Debug)]
pub struct PreparedReplica<'a> {
    pub(super) waiting: WaitingReplica<'a>,
    hash: u64,
    spec_id: usize,
    service: usize,
    /// For a slot of a global service: the index of its node.
    only: Option<usize>,
    /// The index of the node that has the replica's unnamed volumes.
    preferred: Option<usize>,
    /// True if an eligible candidate with room may still be unable to take the replica.
    is_special: bool,
}

impl<'a> PlanLedger<'a> {
    /// Creates a ledger without assignments.
    #[must_use]
    pub fn new(input: PlanInput<'a>) -> Self {
        Self {
            input,
            k: K,
            order: ByWeight::new(input.nodes),
            summaries: input.nodes.iter().map(NodeSummary::of).collect(),
            taken: BTreeMap::new(),
            counts_learnt: input.nodes.iter().any(|candidate| candidate.learnt != Resources::default()),
            homes: Cow::Borrowed(&input.mix.homes),
            eligible_sets: Vec::new(),
            demands: Demands::default(),
            indices: BTreeMap::new(),
            specs: Vec::new(),
            by_address: BTreeMap::new(),
            services: BTreeMap::new(),
            assigned: Vec::new(),
            removed: BTreeMap::new(),
            watchers: Vec::new(),
        }
    }

    /// Sets how many nodes compete by score. Benchmarks use this to compare values of k.
    #[must_use]
    pub fn with_k(self, k: usize) -> Self {
        Self { k, ..self }
    }

    /// The index of the candidate that would own a replica; none if it fits nowhere.
    pub fn best_node(&mut self, waiting: &WaitingReplica<'a>) -> Option<usize> {
        let prepared = self.prepare(waiting);
        self.best_node_for(&prepared)
    }

    /// Like [`PlanLedger::best_node`], for a prepared replica.
    pub fn best_node_for(&mut self, prepared: &PreparedReplica<'a>) -> Option<usize> {
        self.best_k(prepared).first().map(|best| best.index)
    }

    /// True if a replica fits on a candidate.
    pub fn fits_on(&mut self, index: usize, waiting: &WaitingReplica<'a>) -> bool {
        let prepared = self.prepare(waiting);
        self.admits(&prepared, index)
    }

    /// True if a prepared replica fits on a candidate.
    #[must_use]
    pub fn can_place(&self, prepared: &PreparedReplica<'a>, index: usize) -> bool {
        self.admits(prepared, index)
    }

    /// Assigns a replica to a candidate, and returns the devices that it gets.
    pub fn assign(&mut self, index: usize, waiting: &WaitingReplica<'a>) -> Vec<DeviceHold> {
        let prepared = self.prepare(waiting);
        self.assign_prepared(index, &prepared)
    }

    /// Like [`PlanLedger::assign`], for a prepared replica.
    pub fn assign_prepared(&mut self, index: usize, prepared: &PreparedReplica<'a>) -> Vec<DeviceHold> {
        let PreparedReplica { waiting, spec_id, service, .. } = *prepared;
        let (Some(summary), Some(candidate)) = (self.summaries.get_mut(index), self.input.nodes.get(index)) else {
            return Vec::new();
        };
        summary.left = summary.left.minus(&Room::needed(waiting.spec));
        summary.soft = summary.soft.plus(&waiting.spec.reservation.minus(&firm_reservation(waiting.spec)));
        self.counts_learnt |= summary.soft != Resources::default();
        let has_ports = self.specs.get(spec_id).is_some_and(|info| info.has_ports);
        let requests = &waiting.spec.placing.devices;
        let mut holds = Vec::new();
        if has_ports || !requests.is_empty() {
            let taken = self.taken.entry(index).or_default();
            taken.assign_ports(&waiting.replica.service, waiting.spec, candidate);
            if !requests.is_empty() {
                let units = taken.units.get_or_insert_with(|| candidate.units.to_vec());
                holds = device::choose(requests, &candidate.header.supply, units).unwrap_or_default();
                device::take(units, &holds);
            }
        }
        if self.specs.get(spec_id).is_some_and(|info| info.has_data) {
            self.homes.to_mut().assign(waiting.replica, waiting.spec, candidate.node);
        }
        self.count_added(service, index, &waiting.replica.service);
        holds
    }

    /// Counts one more replica of a service on a candidate.
    fn count_added(&mut self, service: usize, index: usize, key: &ServiceKey) {
        let Some(candidate) = self.input.nodes.get(index) else { return };
        if let Some(assigned) = self.assigned.get_mut(service) {
            let short = u32::try_from(index).unwrap_or(u32::MAX);
            match assigned.binary_search_by_key(&short, |(at, _)| *at) {
                Ok(at) => {
                    if let Some((_, count)) = assigned.get_mut(at) {
                        *count += 1;
                    }
                }
                Err(at) => assigned.insert(at, (short, 1)),
            }
        }
        for spec_id in self.watchers.get(service).into_iter().flatten() {
            if let Some(rules) = self.specs.get_mut(*spec_id).and_then(|info| info.rules.as_mut()) {
                rules.add_replica(index, candidate, key);
            }
        }
    }

    /// Counts one replica less of a service on a candidate. False if none was counted there, as on a drained node.
    fn count_removed(&mut self, service: usize, index: usize, key: &ServiceKey) -> bool {
        let Some(candidate) = self.input.nodes.get(index) else { return false };
        if self.replicas_on(index, candidate, key, Some(service)) == 0 {
            return false;
        }
        *self.removed.entry((service, index)).or_default() += 1;
        for spec_id in self.watchers.get(service).into_iter().flatten() {
            if let Some(rules) = self.specs.get_mut(*spec_id).and_then(|info| info.rules.as_mut()) {
                rules.remove_replica(index, candidate, key);
            }
        }
        true
    }

    pub(super) fn candidate(&self, index: usize) -> Option<&'a Candidate<'a>> {
        self.input.nodes.get(index)
    }

    /// The free room of a candidate, and the free share of each of its devices.
    #[must_use]
    pub fn left(&self, index: usize) -> Option<(Room, &Units)> {
        let candidate = self.input.nodes.get(index)?;
        Some((self.summaries.get(index)?.left, self.units(index, candidate)))
    }

    fn units(&self, index: usize, candidate: &Candidate<'a>) -> &Units {
        self.taken.get(&index).and_then(|taken| taken.units.as_deref()).unwrap_or(candidate.units)
    }

    /// The number of live replicas of a service on a candidate, including this plan's assignments.
    fn replicas_on(&self, index: usize, candidate: &Candidate<'_>, key: &ServiceKey, service: Option<usize>) -> u32 {
        let has_replicas = self.summaries.get(index).is_some_and(|summary| summary.has_replicas);
        let running = if has_replicas { candidate.replicas_of(key) } else { 0 };
        let gone = service.filter(|_| !self.removed.is_empty()).and_then(|service| self.removed.get(&(service, index)));
        running.saturating_add(self.assigned_to(index, service)).saturating_sub(gone.copied().unwrap_or(0))
    }

    /// The number of replicas of a service that this plan has assigned to a candidate.
    fn assigned_to(&self, index: usize, service: Option<usize>) -> u32 {
        let assigned = service.and_then(|service| self.assigned.get(service)).map(Vec::as_slice).unwrap_or_default();
        let short = u32::try_from(index).unwrap_or(u32::MAX);
        let at = assigned.binary_search_by_key(&short, |(at, _)| *at).ok();
        at.and_then(|at| assigned.get(at)).map_or(0, |(_, count)| *count)
    }

    /// The id of a service. Usually the specification has it cached.
    fn service_of(&mut self, spec_id: usize, key: &ServiceKey) -> usize {
        match self.specs.get(spec_id) {
            Some(info) if info.service.0 == key => info.service.1,
            Some(_) | None => self.service_id(key),
        }
    }

    fn service_id(&mut self, key: &ServiceKey) -> usize {
        let key = hashed_key(key);
        if let Some(number) = self.services.get(&key) {
            return *number;
        }
        let number = self.assigned.len();
        self.services.insert(key, number);
        self.assigned.push(Vec::new());
        self.watchers.push(Vec::new());
        number
    }

    /// Returns the index of a specification's cached facts, and computes them on first use.
    fn spec_id(&mut self, waiting: &WaitingReplica<'a>) -> usize {
        let address = core::ptr::from_ref(waiting.spec).addr();
        if let Some(spec_id) = self.by_address.get(&address) {
            return *spec_id;
        }
        let spec = waiting.spec;
        let key = &waiting.replica.service;
        let at = self.specs.len();
        let requirements = NodeRequirements::of(spec);
        let eligible =
            self.eligible_sets.iter().position(|set| set.requirements == requirements).unwrap_or_else(|| {
                self.eligible_sets.push(EligibleSet::new(spec, self.input.nodes, &self.order));
                self.eligible_sets.len() - 1
            });
        let demand = self.demands.register(eligible, spec);
        let service = self.service_id(key);
        let has_rules = affinity::has_rules(&spec.placing) || !self.input.mix.avoided.against(key).is_empty();
        let rules = has_rules.then(|| self.build_rules(waiting, eligible, at));
        let has_ranges = !spec.port_ranges.is_empty();
        let has_ports = has_ranges || spec.ports.iter().any(|p| p.published.is_some());
        let has_data =
            spec.constraints.iter().any(|constraint| constraint.data().is_some()) || self.homes.has_unnamed_ties(key);
        self.specs.push(SpecInfo { eligible, demand, service: (key, service), rules, has_ports, has_data });
        self.by_address.insert(address, at);
        at
    }

    /// Builds the replica counts for a specification that has affinity rules or is the target of some.
    fn build_rules(&mut self, waiting: &WaitingReplica<'a>, eligible: usize, spec_id: usize) -> AffinityState<'a> {
        let placing = &waiting.spec.placing;
        let own = &waiting.replica.service;
        let suits = |index| self.eligible_sets.get(eligible).is_some_and(|set| set.suits(index));
        let avoided_by = self.input.mix.avoided.against(own);
        let mut rules = AffinityState::new(placing, own, avoided_by, self.input.nodes, self.input.mix, suits);
        let mut about: Vec<ServiceKey> = placing.affinities.iter().map(|a| a.target(&own.stack)).collect();
        about.extend(avoided_by.iter().map(|(service, _)| service.clone()));
        about.push(own.clone());
        about.sort();
        about.dedup();
        for key in about {
            let number = self.service_id(&key);
            if let Some(specs) = self.watchers.get_mut(number) {
                specs.push(spec_id);
            }
            for (index, count) in self.assigned.get(number).into_iter().flatten() {
                let index = *index as usize;
                let Some(candidate) = self.input.nodes.get(index) else { continue };
                (0..*count).for_each(|_| rules.add_replica(index, candidate, &key));
            }
            for ((_, index), count) in self.removed.range((number, 0)..=(number, usize::MAX)) {
                let Some(candidate) = self.input.nodes.get(*index) else { continue };
                (0..*count).for_each(|_| rules.remove_replica(*index, candidate, &key));
            }
        }
        rules
    }

    /// Prepares a replica for placement.
    pub fn prepare(&mut self, waiting: &WaitingReplica<'a>) -> PreparedReplica<'a> {
        let hash = replica_hash(waiting.replica);
        let spec_id = self.spec_id(waiting);
        let service = self.service_of(spec_id, &waiting.replica.service);
        let is_special =
            self.specs.get(spec_id).is_some_and(|info| info.has_ports || info.has_data || info.rules.is_some())
                || !waiting.refused_by.is_empty()
                || matches!(waiting.replica.slot, Slot::Node(_));
        let only = if let Slot::Node(node) = waiting.replica.slot { self.index_of(node) } else { None };
        let preferred = self.homes.preferred_node(waiting.replica, waiting.spec).and_then(|node| self.index_of(node));
        PreparedReplica { waiting: *waiting, hash, spec_id, service, only, preferred, is_special }
    }

    fn index_of(&mut self, node: NodeId) -> Option<usize> {
        if self.indices.is_empty() {
            self.indices = self.input.nodes.iter().enumerate().map(|(index, c)| (c.node, index)).collect();
        }
        self.indices.get(&node).copied()
    }

    fn eligible_set(&self, prepared: &PreparedReplica<'_>) -> Option<&EligibleSet<'a>> {
        self.specs.get(prepared.spec_id).and_then(|info| self.eligible_sets.get(info.eligible))
    }

    /// The eligible nodes of a replica, without those that are known to be too full.
    fn rows(&self, prepared: &PreparedReplica<'_>) -> Option<&RankIndex> {
        let (eligible, with_room) = self.specs.get(prepared.spec_id).and_then(|info| self.demands.get(info.demand))?;
        with_room.or_else(|| self.eligible_sets.get(eligible).map(|set| &set.rows))
    }

    /// Builds an index of only the nodes with room for a replica's demand. Called when most top nodes were rejected.
    fn drop_full_nodes(&mut self, prepared: &PreparedReplica<'_>) {
        let Some(rows) = self.rows(prepared) else { return };
        let has_room = |index: usize| self.has_room(prepared, index);
        // If nearly all nodes have room, something else rejected them, and a new index would not help.
        if rows.count(has_room) * 8 > rows.len() * 7 {
            return;
        }
        let with_room = rows.filtered(has_room);
        if let Some(info) = self.specs.get(prepared.spec_id) {
            self.demands.set_index(info.demand, with_room);
        }
    }

    pub(super) fn node(&self, index: usize) -> Option<NodeId> {
        self.input.nodes.get(index).map(|c| c.node)
    }

    fn rank(&self, prepared: &PreparedReplica<'_>, index: usize) -> Option<Rank> {
        self.input.nodes.get(index).map(|c| rank(prepared.hash, c.hash, c.weight))
    }

    /// The affinity state of a replica that has preferences.
    fn soft_rules(&self, prepared: &PreparedReplica<'_>) -> Option<&AffinityState<'a>> {
        self.specs.get(prepared.spec_id)?.rules.as_ref().filter(|rules| rules.has_preferences())
    }

    /// Up to `most` nodes on which a replica fits, by preference and rank, and whether most top nodes were rejected.
    fn top_nodes(&self, prepared: &PreparedReplica<'_>, most: usize) -> (Vec<(Rank, usize)>, bool) {
        let only = prepared.only.or(prepared.preferred).filter(|index| self.admits(prepared, *index));
        if only.is_some() || matches!(prepared.waiting.replica.slot, Slot::Node(_)) {
            return (only.and_then(|index| Some((self.rank(prepared, index)?, index))).into_iter().collect(), false);
        }
        let Some(rows) = self.rows(prepared) else { return (Vec::new(), false) };
        let node = |index| self.node(index);
        let has_all = |index| self.can_take(prepared, index);
        match self.soft_rules(prepared) {
            Some(rules) => {
                (rows.top_by_preference(prepared.hash, most, |index| rules.penalty(index), node, has_all), false)
            }
            None => rows.first(prepared.hash, most, node, has_all),
        }
    }

    /// Counts the candidates ahead of `mine` on a replica's ladder.
    pub(super) fn count_before(&self, prepared: &PreparedReplica<'_>, mine: usize) -> Option<usize> {
        if matches!(prepared.waiting.replica.slot, Slot::Node(_)) {
            return Some(0);
        }
        let rank = self.rank(prepared, mine)?;
        let rows = self.rows(prepared)?;
        let has_all = |index| self.can_take(prepared, index);
        if self.soft_rules(prepared).is_some() {
            let me = self.ladder_key(prepared, mine, rank);
            let ranks = rows.ranks(prepared.hash);
            return Some(
                ranks.filter(|&(index, rank)| self.ladder_key(prepared, index, rank) < me && has_all(index)).count(),
            );
        }
        Some(rows.count_before(prepared.hash, rank, self.node(mine), |index| self.node(index), has_all))
    }

    /// True if a candidate is eligible and can take the replica beside this plan's assignments.
    pub(super) fn admits(&self, prepared: &PreparedReplica<'_>, index: usize) -> bool {
        self.eligible_set(prepared).is_some_and(|set| set.suits(index)) && self.can_take(prepared, index)
    }

    /// True if an eligible candidate can take the replica.
    fn can_take(&self, prepared: &PreparedReplica<'_>, index: usize) -> bool {
        self.has_room(prepared, index) && (!prepared.is_special || self.special_misfit(prepared, index).is_none())
    }

    /// True if a candidate has the room and the devices.
    fn has_room(&self, prepared: &PreparedReplica<'_>, index: usize) -> bool {
        self.summaries.get(index).is_some_and(|summary| summary.left.holds(&Room::needed(prepared.waiting.spec)))
            && self.has_devices(prepared, index)
    }

    fn has_devices(&self, prepared: &PreparedReplica<'_>, index: usize) -> bool {
        let requests = &prepared.waiting.spec.placing.devices;
        let has_all = |c: &Candidate<'a>| device::fits(requests, &c.header.supply, self.units(index, c));
        requests.is_empty() || self.input.nodes.get(index).is_some_and(has_all)
    }

    /// Why an eligible candidate with enough room cannot take the replica.
    fn special_misfit(&self, prepared: &PreparedReplica<'_>, index: usize) -> Option<Misfit> {
        let waiting = &prepared.waiting;
        let candidate = self.input.nodes.get(index)?;
        let untouched = Assignments::default();
        let taken = self.taken.get(&index).unwrap_or(&untouched);
        replica_misfit(waiting, candidate)
            .or_else(|| self.homes.elsewhere(waiting.replica, waiting.spec, candidate.node))
            .or_else(|| taken.misfit(&waiting.replica.service, waiting.spec, candidate))
            .or_else(|| self.check_rules(prepared, index, candidate).err())
    }

    /// True if the affinity rules would let a replica start on the candidate on which it already runs.
    pub fn rules_allow_restart(&mut self, index: usize, waiting: &WaitingReplica<'a>) -> bool {
        let prepared = self.prepare(waiting);
        self.count_removed(prepared.service, index, &waiting.replica.service);
        self.input.nodes.get(index).is_some_and(|candidate| self.check_rules(&prepared, index, candidate).is_ok())
    }

    fn check_rules(
        &self,
        prepared: &PreparedReplica<'_>,
        index: usize,
        candidate: &Candidate<'_>,
    ) -> Result<Penalty, Misfit> {
        self.check_rules_without(prepared, index, candidate, |_| 0)
    }

    /// Checks the affinity rules as if `ended(service)` replicas of each service had stopped on the candidate.
    pub(super) fn check_rules_without(
        &self,
        prepared: &PreparedReplica<'_>,
        index: usize,
        candidate: &Candidate<'_>,
        ended: impl Fn(&ServiceKey) -> u32,
    ) -> Result<Penalty, Misfit> {
        let rules = self.specs.get(prepared.spec_id).and_then(|info| info.rules.as_ref());
        let here = |service: &ServiceKey| {
            self.replicas_on(index, candidate, service, self.services.get(&hashed_key(service)).copied())
        };
        rules.map_or_else(|| Ok(Penalty::default()), |rules| rules.check(index, candidate, here, ended))
    }

    /// The candidate with its score, if the replica fits.
    fn score(&self, prepared: &PreparedReplica<'_>, index: usize, rank: Rank) -> Option<ScoredCandidate> {
        let candidate = self.input.nodes.get(index)?;
        let penalty = self.check_rules(prepared, index, candidate).ok()?;
        let same_service =
            self.replicas_on(index, candidate, &prepared.waiting.replica.service, Some(prepared.service));
        let summary = self.summaries.get(index)?;
        let capacity = summary.capacity(candidate, || self.units(index, candidate));
        let score = fit::score(prepared.waiting.spec, &capacity, self.input.mix, penalty, same_service);
        Some(ScoredCandidate { index, rank, score })
    }
}

/// The key of a service in `services`.
fn hashed_key(key: &ServiceKey) -> (u64, ServiceKey) {
    (hash64(key.service.as_str().as_bytes()), key.clone())
}
