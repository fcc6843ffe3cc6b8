//! Pre-emption, naively: who may end is left out, and then it is tried whether the replica fits.

use super::*;
use crate::placement::preempt::{Preemption, Price};
use crate::view::View;

/// What may end: how important it is, how large, and which.
type Lesser = (i32, u64, ReplicaKey, AllocId);

impl World {
    /// What runs on a node and may end for a replica, the least important first, of these the smallest.
    fn lesser(&self, Waiting { replica, spec, .. }: &Waiting<'_>, node: NodeId) -> Vec<Lesser> {
        let is_sought = |service: &ServiceKey| {
            let mut rules = spec.placing.affinities.iter().filter(|rule| !rule.anti && rule.weight.is_none());
            rules.any(|rule| rule.meant(&replica.service.stack) == *service)
        };
        let lesser = self.claims.iter().filter(|claim| claim.node == node).filter_map(|Claim { id, alloc, .. }| {
            let service = &self.services[&alloc.replica.service].service;
            let (priority, bound) = (service.spec.priority, service.spec.placing.preemptible);
            let gives_way = priority < spec.priority && bound.by(spec.priority) && service.mode.has(alloc.replica.slot);
            let is_able = gives_way && !is_sought(&alloc.replica.service);
            is_able.then(|| (priority, rank::weight(&alloc.reservation), alloc.replica.clone(), *id))
        });
        let mut lesser: Vec<Lesser> = lesser.collect();
        lesser.sort();
        lesser
    }

    /// Does a replica fit on a node without these?
    fn fits_without(&mut self, gone: &[&Lesser], Waiting { replica, spec, .. }: &Waiting<'_>, node: NodeId) -> bool {
        let is_gone = |claim: &mut Claim| gone.iter().any(|(.., id)| *id == claim.id);
        let left: Vec<Claim> = self.claims.extract_if(.., is_gone).collect();
        let at = self.node(node).expect("it is there");
        let fits = self.score(replica, spec, at, &Mix::default()).is_some();
        self.claims.extend(left);
        fits
    }

    /// What has to end on a node so that a replica fits there: nothing, one or two if that is enough, else all but those that can
    /// stay after all, of which the most important stays first, and of these the smallest.
    fn price(&mut self, waiting: &Waiting<'_>, node: NodeId) -> Option<Vec<Lesser>> {
        let lesser = self.lesser(waiting, node);
        let mut all: Vec<&Lesser> = lesser.iter().collect();
        if !self.fits_without(&all, waiting, node) {
            return None;
        }
        let pairs = (0..lesser.len()).flat_map(|high| (0..high).map(move |low| [low, high]));
        let few = [vec![]].into_iter().chain(lesser.iter().map(|one| vec![one]));
        let mut few = few.chain(pairs.map(|pair| pair.map(|at| &lesser[at]).to_vec()));
        if let Some(few) = few.find(|few| self.fits_without(few, waiting, node)) {
            return Some(few.into_iter().cloned().collect());
        }
        let mut stay = all.clone();
        stay.sort_by_key(|(priority, size, ..)| (Reverse(*priority), *size));
        for one in stay {
            let fewer: Vec<&Lesser> = all.iter().copied().filter(|other| *other != one).collect();
            if self.fits_without(&fewer, waiting, node) {
                all = fewer;
            }
        }
        Some(all.into_iter().cloned().collect())
    }

    /// Who would end what for a replica, the best first; none if on one of these nodes nothing has to end.
    fn preempts(&mut self, waiting: &Waiting<'_>) -> Option<Vec<(NodeId, Vec<Lesser>)>> {
        let hash = replica_hash(waiting.replica);
        let rank = |n: &Node| (rank::rank(hash, rank::node_hash(n.id), rank::weight(&n.header.allocatable)), n.id);
        let mut nodes: Vec<(rank::Rank, NodeId)> = self.nodes.iter().map(rank).collect();
        nodes.sort();
        let able = nodes.into_iter().filter_map(|(_, node)| Some((node, self.price(waiting, node)?)));
        let mut able: Vec<(NodeId, Vec<Lesser>)> = able.take(K).collect();
        able.sort_by_key(|(_, ends)| {
            let size: u64 = ends.iter().map(|(_, size, ..)| size).sum();
            (ends.len(), ends.iter().map(|(priority, ..)| *priority).max(), size)
        });
        able.iter().all(|(_, ends)| !ends.is_empty()).then_some(able)
    }
}

/// What ends for replicas that fit nowhere, one after the other, is the same by the fast path. For how many something does.
pub(super) fn compare<'a>(world: &mut World, nowhere: &[Waiting<'a>], scene: Scene<'a>, view: &View) -> usize {
    let (mut ground, mut plan) = (Ground::new(scene), Preemption::new(|node| view.tenants(node)));
    let (before, claimed, mut served) = (world.claims.clone(), world.claimed, 0);
    // What ends anyway makes room.
    world.claims.retain(|claim| claim.alloc.phase.is_live());
    for waiting in nowhere {
        let ladder = plan.ladder(waiting, &mut ground);
        let victims = |(at, price): &(usize, Price)| (scene.nodes[*at].node, price.victims.clone());
        let fast = ladder.as_ref().map(|ladder| ladder.iter().map(victims).collect::<Vec<_>>());
        let victim = |(_, _, replica, id): Lesser| (Some(id), replica);
        let victims = |(node, ends): (NodeId, Vec<Lesser>)| (node, ends.into_iter().map(victim).collect::<Vec<_>>());
        let naive = world.preempts(waiting).map(|ladder| ladder.into_iter().map(victims).collect::<Vec<_>>());
        assert_eq!(fast, naive, "{waiting:?}");
        let Some((at, price)) = ladder.as_ref().and_then(|ladder| ladder.first()) else { continue };
        plan.take(*at, price, waiting, &mut ground);
        world.claims.retain(|claim| price.victims.iter().all(|(id, _)| *id != Some(claim.id)));
        world.claim(scene.nodes[*at].node, waiting.replica, waiting.spec);
        served += 1;
    }
    (world.claims, world.claimed) = (before, claimed);
    served
}
