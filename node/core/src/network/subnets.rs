//! Manages this node's subnet claims: makes claims, detects lost claims, and drops a lost subnet once no container uses
//! it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dunlin_gossip::hash::hash64;
use dunlin_gossip::model::{FaultKind, SubnetClaim};
use dunlin_gossip::time::{Instant, Wall};
use dunlin_network::{AddressBook, Pools, overlapping_route};
use ipnet::Ipv4Net;

use super::{Context, Effect};
use crate::contract::NetworkEvent;
use crate::view::View;

/// The maximum number of subnets per node. That is room for 4,048 containers, and keeps the node's header small.
const MAX_SUBNETS: usize = 16;

/// The subnets that this node claims.
#[derive(Clone, Debug, Default)]
pub(super) struct Subnets {
    /// The claims in the node's header, oldest first.
    claims: Vec<SubnetClaim>,
    /// The newly claimed subnets, each with the time by which a competing claim would have arrived. A subnet is
    /// *settled*, and can be used, after that time.
    unsettled: BTreeMap<Ipv4Net, Instant>,
    /// The lost subnets for which an event was already logged.
    lost: BTreeSet<Ipv4Net>,
    /// True if a container found no free address in the subnets that the node has.
    is_full: bool,
    /// True if the last search for a subnet found none.
    is_exhausted: bool,
}

/// True if this node's engine refuses to create a subnet's network. The node keeps its claim, because the stale bridge
/// would hide that subnet from this host if another node took it.
pub(super) fn is_blocked(view: &View, subnet: Ipv4Net) -> bool {
    let header = view.nodes().get(&view.me()).and_then(|known| known.stated());
    let mut faults = header.into_iter().flat_map(|header| &header.agent_faults);
    faults.any(|fault| fault.kind == FaultKind::SUBNET_BLOCKED && fault.subject.parse() == Ok(subnet))
}

impl Subnets {
    /// Continues with the claims of the previous boot.
    pub(super) fn new(claims: Vec<SubnetClaim>) -> Self {
        Self { claims, ..Self::default() }
    }

    pub(super) fn claims(&self) -> &[SubnetClaim] {
        &self.claims
    }

    pub(super) const fn is_full(&self) -> bool {
        self.is_full
    }

    pub(super) const fn is_exhausted(&self) -> bool {
        self.is_exhausted
    }

    /// When the next new claim settles.
    pub(super) fn next(&self) -> Option<Instant> {
        self.unsettled.values().copied().min()
    }

    /// The subnets from which new containers get addresses.
    pub(super) fn usable<'a>(&'a self, view: &'a View) -> impl Iterator<Item = Ipv4Net> + 'a {
        self.unblocked(view).filter(|subnet| !self.unsettled.contains_key(subnet))
    }

    /// The subnets that this node owns, and in which its engine can run containers.
    fn unblocked<'a>(&'a self, view: &'a View) -> impl Iterator<Item = Ipv4Net> + 'a {
        self.owned(view).filter(|subnet| !is_blocked(view, *subnet))
    }

    fn owned<'a>(&'a self, view: &'a View) -> impl Iterator<Item = Ipv4Net> + 'a {
        self.claims.iter().map(|claim| claim.subnet).filter(|subnet| view.addressing().owns(view.me(), *subnet))
    }

    /// Records that a container has an address in a subnet. If the node has no claim on that subnet, this adds one.
    pub(super) fn mark_used(&mut self, subnet: Ipv4Net, wall: Wall) {
        match self.claims.iter_mut().find(|claim| claim.subnet == subnet) {
            Some(claim) => claim.was_used = true,
            None => self.claims.push(SubnetClaim { subnet, since: wall, was_used: true }),
        }
    }

    /// Records whether the last address allocation failed. After a failure, the node needs another subnet, unless a new
    /// claim is still settling.
    pub(super) fn set_full(&mut self, is_full: bool) {
        self.is_full = is_full && self.unsettled.is_empty();
    }

    /// Settles new claims, reports lost claims, and drops lost subnets that no container uses.
    pub(super) fn review(&mut self, context: &Context<'_>, address_book: &AddressBook, effects: &mut Vec<Effect>) {
        let addressing = context.view.addressing();
        let me = context.view.me();
        self.unsettled.retain(|_, settles| *settles > context.now);
        let Some(pools) = addressing.pools else { return };
        self.claims.retain(|&SubnetClaim { subnet, .. }| {
            let is_lost = !addressing.owns(me, subnet);
            if is_lost && self.lost.insert(subnet) {
                let to = addressing.subnets.owner(subnet).filter(|_| pools.has_subnet(subnet));
                let to = to.map(|node| crate::text::node_name(context.view, node));
                effects.push(Effect::Report(NetworkEvent::SubnetLost { subnet, to }));
                self.unsettled.remove(&subnet);
            }
            let is_kept = !is_lost || address_book.uses(subnet);
            if !is_lost || !is_kept {
                self.lost.remove(&subnet);
            }
            is_kept
        });
    }

    /// Claims a free subnet if the node has none, or if all its subnets are full or blocked. The hash of the node's id
    /// sets the search order.
    pub(super) fn claim(&mut self, context: &Context<'_>, pools: Pools, routes: &[Ipv4Net], effects: &mut Vec<Effect>) {
        let view = context.view;
        if !self.is_full && self.unblocked(view).next().is_some() {
            self.is_exhausted = false;
            return;
        }
        let is_free =
            |subnet: &Ipv4Net| view.addressing().is_free(*subnet) && overlapping_route(*subnet, routes).is_none();
        let has_room = self.owned(view).count() < MAX_SUBNETS;
        let found = has_room.then(|| pools.subnets_in_order(hash64(&view.me().0)).find(is_free)).flatten();
        let was_exhausted = core::mem::replace(&mut self.is_exhausted, found.is_none());
        if let Some(subnet) = found {
            self.claims.push(SubnetClaim { subnet, since: context.wall, was_used: false });
            self.unsettled.insert(subnet, context.now + context.settle_time);
            self.is_full = false;
            effects.push(Effect::Report(NetworkEvent::SubnetClaimed { subnet }));
        } else if !was_exhausted {
            effects.push(Effect::Report(NetworkEvent::NoFreeSubnet { pool: pools.containers }));
        }
    }
}
