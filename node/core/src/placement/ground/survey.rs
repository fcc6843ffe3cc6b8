//! What a ledger says of many candidates at once: whole ladders, every misfit, who would suit but for room. For people who ask
//! and for what is rare; none of it is on the way of an ordinary decision.

use alloc::vec::Vec;
use core::ops::Range;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::Slot;

use super::super::Waiting;
use super::super::company::Welcome;
use super::super::device;
use super::super::filter::{Misfit, lacks, particular_misfit, unsuited};
use super::super::fit::{Fitted, Score};
use super::super::preempt::Tenant;
use super::super::rank::Rank;
use super::super::terms::Terms;
use super::{Asking, Ground};

impl<'a> Ground<'a> {
    /// True if a replica that leaves one candidate could be on another, and would do there no worse by its author's wishes and
    /// by how many of its service are beside it; nor would devices stand idle beside it that do not now.
    pub(crate) fn is_no_worse(&mut self, waiting: &Waiting<'a>, from: usize, to: usize) -> bool {
        let (asking, service) = (self.asks(waiting), &waiting.replica.service);
        let (Some(old), Some(new)) = (self.scene.nodes.get(from), self.scene.nodes.get(to)) else { return false };
        // It is no company to itself.
        let was_company = self.discount(asking.service, from, service);
        let beside = |at: usize, node| self.here(at, node, service, Some(asking.service));
        let would_idle = waiting.spec.placing.devices.is_empty() && old.units.is_empty() && !new.units.is_empty();
        let is_welcome = match (self.welcome(&asking, to, new), self.welcome(&asking, from, old)) {
            (Ok(there), Ok(here)) => there <= here,
            // Where it was it could not be placed any more.
            (Ok(_), Err(_)) => true,
            (Err(_), _) => false,
        };
        let is_no_worse = is_welcome && !would_idle && beside(to, new) <= beside(from, old) && self.admits(&asking, to);
        if was_company {
            self.count(asking.service, from, service);
        }
        is_no_worse
    }

    /// Something that is on a candidate leaves it, and holds nothing there any more.
    pub(crate) fn leave(&mut self, index: usize, tenant: &Tenant<'_>) {
        let (Some(spot), Some(candidate)) = (self.spots.get_mut(index), self.scene.nodes.get(index)) else { return };
        spot.left = spot.left.plus(&tenant.room);
        self.demands.forget();
        let taken = self.taken.entry(index).or_default();
        taken.leave(tenant.ports.iter().copied());
        device::give(taken.units.get_or_insert_with(|| candidate.units.to_vec()), &tenant.devices);
        let service = self.number(&tenant.replica.service);
        self.discount(service, index, &tenant.replica.service);
    }

    /// True if a candidate that runs a replica has what its update needs.
    pub(crate) fn has_for_update(&self, asking: &Asking<'a>, index: usize) -> bool {
        self.field(asking).is_some_and(|field| field.updates(index)) && self.is_able(asking, index)
    }

    /// False for a slot that is a node which does not suit the specification.
    pub(crate) fn slot_suits(&self, asking: &Asking<'_>) -> bool {
        asking.only.is_none_or(|index| self.field(asking).is_some_and(|field| field.suits(index)))
    }

    /// The candidates on which a replica could be but for others that run there, in its rendezvous order.
    pub(in crate::placement) fn would_suit(&mut self, waiting: &Waiting<'a>) -> Vec<(Rank, usize)> {
        let asking = self.asks(waiting);
        let suits = |index: usize| {
            let candidate = self.scene.nodes.get(index);
            candidate.is_some_and(|candidate| {
                let against = particular_misfit(waiting, candidate)
                    .or_else(|| self.homes.elsewhere((waiting.replica, waiting.spec), candidate.node));
                let against = against.or_else(|| self.welcome(&asking, index, candidate).err());
                match against {
                    // Its own like never makes way.
                    Some(Misfit::TooNear(other)) if other == waiting.replica.service => false,
                    against => against.is_none_or(|misfit| misfit.may_make_way()),
                }
            })
        };
        if matches!(waiting.replica.slot, Slot::Node(_)) {
            let only = asking.only.filter(|index| self.slot_suits(&asking) && suits(*index));
            return only.and_then(|index| Some((self.rank(&asking, index)?, index))).into_iter().collect();
        }
        let ranks = self.field(&asking).into_iter().flat_map(|field| field.rows.ranks(asking.hash));
        let mut all: Vec<(Rank, usize)> =
            ranks.filter(|(index, _)| suits(*index)).map(|(index, rank)| (rank, index)).collect();
        all.sort_unstable();
        all
    }

    /// The whole ladder of a replica, with each node's rank, and of those that compete by score their score.
    pub fn ladder(&mut self, waiting: &Waiting<'a>) -> Vec<(NodeId, Rank, Option<Score>)> {
        let asking = self.asks(waiting);
        let best = self.best_k(&asking);
        let rest = self.rest(&asking, &best);
        let scored = best.iter().filter_map(|fitted| Some((self.node(fitted.index)?, fitted.rank, Some(fitted.score))));
        scored.chain(rest.into_iter().map(|(rank, node)| (node, rank, None))).collect()
    }

    /// Why a replica does not fit on each candidate, what was given away included; none where it does.
    pub fn misfits(&mut self, waiting: &Waiting<'a>) -> Vec<Option<Misfit>> {
        // What is only learnt is no reason where it makes way.
        self.head(waiting);
        self.misfits_of(0..self.scene.nodes.len(), waiting)
    }

    /// The same of some candidates.
    pub(crate) fn misfits_of(&mut self, which: Range<usize>, waiting: &Waiting<'a>) -> Vec<Option<Misfit>> {
        let asking = self.asks(waiting);
        let terms = Terms::of(waiting.spec);
        let all = self.scene.nodes.iter().zip(&self.spots).enumerate().take(which.end).skip(which.start);
        all.map(|(index, (candidate, spot))| {
            if let Slot::Node(node) = waiting.replica.slot
                && node != candidate.node
            {
                return Some(Misfit::NotThisNode);
            }
            unsuited(&terms, waiting.spec, candidate)
                .or_else(|| self.special_misfit(&asking, index))
                .or_else(|| lacks(waiting.spec, candidate, &spot.left, self.units(index, candidate)))
        })
        .collect()
    }

    /// What decides where a candidate stands behind those that compete by score.
    pub(super) fn rung(&self, asking: &Asking<'_>, (index, rank): (usize, Rank)) -> (Welcome, Rank, Option<NodeId>) {
        let wished = self.wishing(asking).map_or_else(Welcome::default, |company| company.wished(index));
        (wished, rank, self.node(index))
    }

    /// The candidates behind the first [`K`](crate::placement::K), by wishes and rank.
    fn rest(&self, asking: &Asking<'_>, best: &[Fitted]) -> Vec<(Rank, NodeId)> {
        let ranks = self.rows(asking).into_iter().flat_map(|rows| rows.ranks(asking.hash));
        let behind = ranks.filter(|(index, _)| best.iter().all(|b| b.index != *index) && self.admits(asking, *index));
        let mut rest: Vec<(Welcome, Rank, Option<NodeId>)> = behind.map(|found| self.rung(asking, found)).collect();
        rest.sort_unstable();
        rest.into_iter().filter_map(|(_, rank, node)| Some((rank, node?))).collect()
    }
}
