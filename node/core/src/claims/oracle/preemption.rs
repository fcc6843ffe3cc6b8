//! A naive reference implementation of preemption: it removes possible victims and checks whether the replica fits.

use dunlin_placement::preempt::{Preemption, VictimSet};

use super::*;
use crate::view::View;

/// A possible victim: its priority, weight, name and allocation.
type Victim = (i32, u64, ReplicaKey, AllocId);

impl World {
    /// The possible victims of a replica on a node, by priority and then size.
    fn possible_victims(&self, WaitingReplica { replica, spec, .. }: &WaitingReplica<'_>, node: NodeId) -> Vec<Victim> {
        let is_required = |service: &ServiceKey| {
            let mut rules = spec.placing.affinities.iter().filter(|rule| !rule.anti && rule.weight.is_none());
            rules.any(|rule| rule.target(&replica.service.stack) == *service)
        };
        let possible_victims =
            self.claims.iter().filter(|claim| claim.node == node).filter_map(|Claim { id, alloc, .. }| {
                let service = &self.services[&alloc.replica.service].service;
                let priority = service.spec.priority;
                let bound = service.spec.placing.preemptible;
                let gives_way =
                    priority < spec.priority && bound.by(spec.priority) && service.mode.has(alloc.replica.slot);
                let is_able = gives_way && !is_required(&alloc.replica.service);
                is_able.then(|| (priority, rank::weight(&alloc.reservation), alloc.replica.clone(), *id))
            });
        let mut possible_victims: Vec<Victim> = possible_victims.collect();
        possible_victims.sort();
        possible_victims
    }

    /// True if a replica fits on a node without these victims.
    fn fits_without(
        &mut self,
        gone: &[&Victim],
        WaitingReplica { replica, spec, .. }: &WaitingReplica<'_>,
        node: NodeId,
    ) -> bool {
        let is_gone = |claim: &mut Claim| gone.iter().any(|(.., id)| *id == claim.id);
        let left: Vec<Claim> = self.claims.extract_if(.., is_gone).collect();
        let at = self.node(node).expect("the node exists");
        let fits = self.score(replica, spec, at, &WorkloadMix::default()).is_some();
        self.claims.extend(left);
        fits
    }

    /// The victims that make a replica fit on a node: none, one or two if that is enough. Otherwise starts from all
    /// possible victims and spares as many as possible: the most important first, then the smallest.
    fn find_victims(&mut self, waiting: &WaitingReplica<'_>, node: NodeId) -> Option<Vec<Victim>> {
        let possible_victims = self.possible_victims(waiting, node);
        let mut all: Vec<&Victim> = possible_victims.iter().collect();
        if !self.fits_without(&all, waiting, node) {
            return None;
        }
        let pairs = (0..possible_victims.len()).flat_map(|high| (0..high).map(move |low| [low, high]));
        let few = [vec![]].into_iter().chain(possible_victims.iter().map(|one| vec![one]));
        let mut few = few.chain(pairs.map(|pair| pair.map(|at| &possible_victims[at]).to_vec()));
        if let Some(few) = few.find(|few| self.fits_without(few, waiting, node)) {
            return Some(few.into_iter().cloned().collect());
        }
        let mut stay = all.clone();
        stay.sort_by_key(|(priority, size, ..)| (Reverse(*priority), *size));
        for one in stay {
            let fewer: Vec<&Victim> = all.iter().copied().filter(|other| *other != one).collect();
            if self.fits_without(&fewer, waiting, node) {
                all = fewer;
            }
        }
        Some(all.into_iter().cloned().collect())
    }

    /// The nodes that could preempt for a replica, best first, with their victims. None if one of them needs no victim.
    fn preemption_ladder(&mut self, waiting: &WaitingReplica<'_>) -> Option<Vec<(NodeId, Vec<Victim>)>> {
        let hash = replica_hash(waiting.replica);
        let rank = |n: &Node| (rank::rank(hash, rank::node_hash(n.id), rank::weight(&n.header.allocatable)), n.id);
        let mut nodes: Vec<(rank::Rank, NodeId)> = self.nodes.iter().map(rank).collect();
        nodes.sort();
        let able = nodes.into_iter().filter_map(|(_, node)| Some((node, self.find_victims(waiting, node)?)));
        let mut able: Vec<(NodeId, Vec<Victim>)> = able.take(K).collect();
        able.sort_by_key(|(_, ends)| {
            let size: u64 = ends.iter().map(|(_, size, ..)| size).sum();
            (ends.len(), ends.iter().map(|(priority, ..)| *priority).max(), size)
        });
        able.iter().all(|(_, ends)| !ends.is_empty()).then_some(able)
    }
}

/// Asserts that the optimized code chooses the same victims for each replica in turn. Returns how many replicas
/// preempt.
pub(super) fn compare<'a>(
    world: &mut World,
    nowhere: &[WaitingReplica<'a>],
    input: PlanInput<'a>,
    view: &View,
) -> usize {
    let mut ledger = PlanLedger::new(input);
    let mut plan = Preemption::new(|node| view.tenants(node));
    let before = world.claims.clone();
    let claimed = world.claimed;
    let mut preempting = 0;
    // Stopping allocations count as free room.
    world.claims.retain(|claim| claim.alloc.phase.is_live());
    for waiting in nowhere {
        let ladder = plan.ladder(waiting, &mut ledger);
        let victims = |(at, cost): &(usize, VictimSet)| (input.nodes[*at].node, cost.victims.clone());
        let fast = ladder.as_ref().map(|ladder| ladder.iter().map(victims).collect::<Vec<_>>());
        let victim = |(_, _, replica, id): Victim| (Some(id), replica);
        let victims = |(node, ends): (NodeId, Vec<Victim>)| (node, ends.into_iter().map(victim).collect::<Vec<_>>());
        let naive = world.preemption_ladder(waiting).map(|ladder| ladder.into_iter().map(victims).collect::<Vec<_>>());
        assert_eq!(fast, naive, "{waiting:?}");
        let Some((at, cost)) = ladder.as_ref().and_then(|ladder| ladder.first()) else { continue };
        plan.preempt(*at, cost, waiting, &mut ledger);
        world.claims.retain(|claim| cost.victims.iter().all(|(id, _)| *id != Some(claim.id)));
        world.claim(input.nodes[*at].node, waiting.replica, waiting.spec);
        preempting += 1;
    }
    world.claims = before;
    world.claimed = claimed;
    preempting
}
