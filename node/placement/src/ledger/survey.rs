//! Ledger queries over many candidates: whole ladders, all misfits, and candidates for preemption. They serve
//! explanations and rare events, and are not on the hot path.

use alloc::vec::Vec;
use core::ops::Range;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::Slot;

use super::super::WaitingReplica;
use super::super::affinity::Penalty;
use super::super::constraints::ConstraintSet;
use super::super::device;
use super::super::filter::{Misfit, capacity_misfit, eligibility_misfit, replica_misfit};
use super::super::fit::{Score, ScoredCandidate};
use super::super::preempt::Tenant;
use super::super::rank::Rank;
use super::{PlanLedger, PreparedReplica};

impl<'a> PlanLedger<'a> {
    /// True if a replica fits on `to` and is placed there at least as well as on `from`. That means: its preferences
    /// are met equally well, it shares the node with no more replicas of its service, and it does not move from a node
    /// without devices to one with devices that it does not use.
    pub fn is_no_worse(&mut self, waiting: &WaitingReplica<'a>, from: usize, to: usize) -> bool {
        let prepared = self.prepare(waiting);
        let service = &waiting.replica.service;
        let (Some(old), Some(new)) = (self.input.nodes.get(from), self.input.nodes.get(to)) else { return false };
        // The replica must not count as its own neighbour.
        let was_counted = self.count_removed(prepared.service, from, service);
        let beside = |at: usize, node| self.replicas_on(at, node, service, Some(prepared.service));
        let would_idle = waiting.spec.placing.devices.is_empty() && old.units.is_empty() && !new.units.is_empty();
        let meets_preferences = match (self.check_rules(&prepared, to, new), self.check_rules(&prepared, from, old)) {
            (Ok(there), Ok(here)) => there <= here,
            // Its current node no longer meets its rules.
            (Ok(_), Err(_)) => true,
            (Err(_), _) => false,
        };
        let is_no_worse =
            meets_preferences && !would_idle && beside(to, new) <= beside(from, old) && self.admits(&prepared, to);
        if was_counted {
            self.count_added(prepared.service, from, service);
        }
        is_no_worse
    }

    /// Removes a replica from a candidate, and frees its room, ports and devices.
    pub fn remove_tenant(&mut self, index: usize, tenant: &Tenant<'_>) {
        let (Some(summary), Some(candidate)) = (self.summaries.get_mut(index), self.input.nodes.get(index)) else {
            return;
        };
        summary.left = summary.left.plus(&tenant.room);
        self.demands.clear_indexes();
        let taken = self.taken.entry(index).or_default();
        taken.free_ports(&tenant.replica.service, &tenant.ports, candidate);
        device::release(taken.units.get_or_insert_with(|| candidate.units.to_vec()), &tenant.devices);
        let service = self.service_id(&tenant.replica.service);
        self.count_removed(service, index, &tenant.replica.service);
    }

    /// True if the candidate that runs a replica can also run its update.
    pub fn can_update(&self, prepared: &PreparedReplica<'a>, index: usize) -> bool {
        self.eligible_set(prepared).is_some_and(|set| set.allows_updates(index)) && self.can_take(prepared, index)
    }

    /// False for the slot of a global service on a node that is not eligible.
    pub fn slot_suits(&self, prepared: &PreparedReplica<'_>) -> bool {
        prepared.only.is_none_or(|index| self.eligible_set(prepared).is_some_and(|set| set.suits(index)))
    }

    /// The candidates on which a replica could fit if other replicas were preempted, in rendezvous order.
    pub(crate) fn preemption_candidates(&mut self, waiting: &WaitingReplica<'a>) -> Vec<(Rank, usize)> {
        let prepared = self.prepare(waiting);
        let suits = |index: usize| {
            let candidate = self.input.nodes.get(index);
            candidate.is_some_and(|candidate| {
                let against = replica_misfit(waiting, candidate)
                    .or_else(|| self.homes.elsewhere(waiting.replica, waiting.spec, candidate.node));
                let against = against.or_else(|| self.check_rules(&prepared, index, candidate).err());
                match against {
                    // A replica never preempts its own service.
                    Some(Misfit::AntiAffinity(other)) if other == waiting.replica.service => false,
                    against => against.is_none_or(|misfit| misfit.is_preemptible()),
                }
            })
        };
        if matches!(waiting.replica.slot, Slot::Node(_)) {
            let only = prepared.only.filter(|index| self.slot_suits(&prepared) && suits(*index));
            return only.and_then(|index| Some((self.rank(&prepared, index)?, index))).into_iter().collect();
        }
        let ranks = self.eligible_set(&prepared).into_iter().flat_map(|set| set.rows.ranks(prepared.hash));
        let mut all: Vec<(Rank, usize)> =
            ranks.filter(|(index, _)| suits(*index)).map(|(index, rank)| (rank, index)).collect();
        all.sort_unstable();
        all
    }

    /// The whole ladder of a replica: each node with its rank, and with its score if it competes by score.
    pub fn ladder(&mut self, waiting: &WaitingReplica<'a>) -> Vec<(NodeId, Rank, Option<Score>)> {
        let prepared = self.prepare(waiting);
        let best = self.best_k(&prepared);
        let rest = self.unscored_nodes(&prepared, &best);
        let scored = best.iter().filter_map(|scored| Some((self.node(scored.index)?, scored.rank, Some(scored.score))));
        scored.chain(rest.into_iter().map(|(rank, node)| (node, rank, None))).collect()
    }

    /// Why a replica does not fit on each candidate, counting this plan's assignments. None where it fits.
    pub fn misfits(&mut self, waiting: &WaitingReplica<'a>) -> Vec<Option<Misfit>> {
        // This releases learnt reservations if the replica needs their room, so that they do not show up as a reason.
        self.best_node(waiting);
        self.misfits_of(0..self.input.nodes.len(), waiting)
    }

    /// Why a replica does not fit on each candidate in a range of indexes.
    pub fn misfits_of(&mut self, which: Range<usize>, waiting: &WaitingReplica<'a>) -> Vec<Option<Misfit>> {
        let prepared = self.prepare(waiting);
        let terms = ConstraintSet::of(waiting.spec);
        let all = self.input.nodes.iter().zip(&self.summaries).enumerate().take(which.end).skip(which.start);
        all.map(|(index, (candidate, summary))| {
            if let Slot::Node(node) = waiting.replica.slot
                && node != candidate.node
            {
                return Some(Misfit::NotThisNode);
            }
            eligibility_misfit(&terms, waiting.spec, candidate)
                .or_else(|| self.special_misfit(&prepared, index))
                .or_else(|| capacity_misfit(waiting.spec, candidate, &summary.left, self.units(index, candidate)))
        })
        .collect()
    }

    /// The sort key for the candidates that follow the scored ones on the ladder.
    pub(super) fn ladder_key(
        &self,
        prepared: &PreparedReplica<'_>,
        index: usize,
        rank: Rank,
    ) -> (Penalty, Rank, Option<NodeId>) {
        let penalty = self.soft_rules(prepared).map_or_else(Penalty::default, |rules| rules.penalty(index));
        (penalty, rank, self.node(index))
    }

    /// The candidates behind the first [`K`](crate::K), by preference and rank.
    fn unscored_nodes(&self, prepared: &PreparedReplica<'_>, best: &[ScoredCandidate]) -> Vec<(Rank, NodeId)> {
        let ranks = self.rows(prepared).into_iter().flat_map(|rows| rows.ranks(prepared.hash));
        let behind = ranks.filter(|(index, _)| best.iter().all(|b| b.index != *index) && self.admits(prepared, *index));
        let mut rest: Vec<(Penalty, Rank, Option<NodeId>)> =
            behind.map(|(index, rank)| self.ladder_key(prepared, index, rank)).collect();
        rest.sort_unstable();
        rest.into_iter().filter_map(|(_, rank, node)| Some((rank, node?))).collect()
    }
}
