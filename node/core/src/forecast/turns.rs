//! Whose turn it is: of a service so many replicas at a time go over to a new revision, or leave drained nodes, the lowest slots
//! first. Those that start beside the old ones, or elsewhere, can be lined up at once; where the old ones end first, one that
//! finds no place holds up all that are behind it.
//!
//! Never: time. Who is next comes once one before it has its place, however long that takes.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ReplicaKey, ServiceKey, Slot};

use super::{Move, Seeking, index_of};
use crate::placement::preempt::{Preemption, Tenant};
use crate::placement::{Candidate, Ground, Waiting};
use crate::text::{node_name, replica_text};
use crate::view::{InForce, View};

/// What runs on until it is ready where it goes, one service after the other.
pub(super) fn one_by_one<'a>(
    kept: &[Waiting<'a>],
    at_a_time: impl Fn(&ServiceKey) -> usize,
    from: impl Fn(&ReplicaKey) -> Option<NodeId>,
) -> Vec<Seeking<'a>> {
    let slots = of_services(kept).flat_map(|slots| slots.iter().enumerate());
    let seeking = slots.map(|(before, slot)| Seeking {
        is_kept: true,
        round: (before + 1).saturating_sub(at_a_time(&slot.replica.service)),
        ..Seeking::open(*slot, from(slot.replica))
    });
    seeking.collect()
}

/// The slots of each service by themselves.
fn of_services<'s, 'a>(slots: &'s [Waiting<'a>]) -> impl Iterator<Item = &'s [Waiting<'a>]> {
    slots.chunk_by(|one, next| one.replica.service == next.replica.service)
}

/// A replica begins anew where it was, if it fits there. For a job that is new work, which may be ordered off.
pub(super) fn replaced<'a, F: Fn(NodeId) -> Vec<Tenant<'a>>>(
    (ground, view, nodes): (&mut Ground<'a>, &View, &[Candidate<'_>]),
    preemption: &mut Preemption<'a, F>,
    waiting: &Waiting<'a>,
    from: Option<NodeId>,
) -> Option<Move> {
    let (node, asking) = (from?, ground.asks(waiting));
    let is_job = view.wanted(waiting.replica).is_some_and(|force| force.service.mode.job().is_some());
    let has_for = |index: &usize| {
        if is_job { ground.has_for(&asking, *index) } else { ground.has_for_update(&asking, *index) }
    };
    let index = index_of(nodes, node).filter(has_for)?;
    preemption.give(index, &asking, ground);
    let (replica, at) = (replica_text(view, waiting.replica), node_name(view, node));
    Some(Move { replica, action: "replace", from: at.clone(), to: at, why: Vec::new() })
}

/// Services of which the old replicas end before the new ones begin.
#[derive(Debug, Default)]
pub(super) struct Rolling<'a>(BTreeMap<&'a ServiceKey, Slots<'a>>);

#[derive(Debug)]
struct Slots<'a> {
    at_a_time: usize,
    /// Those that have no place, or none yet. Each holds up the slots above it.
    open: BTreeSet<&'a ReplicaKey>,
    /// Those that run as they are until it is their turn, the next one in front.
    behind: VecDeque<Seeking<'a>>,
}

impl<'a> Rolling<'a> {
    /// `old` is what is to end, `untaken` what nobody runs already.
    pub(super) fn new(
        old: &[Waiting<'a>],
        untaken: &'a BTreeMap<ReplicaKey, InForce>,
        at_a_time: impl Fn(&ServiceKey) -> usize,
        from: impl Fn(&ReplicaKey) -> Option<NodeId>,
    ) -> Self {
        let services = of_services(old).filter_map(|slots| {
            let first = slots.first()?.replica;
            let lowest = ReplicaKey { service: first.service.clone(), slot: Slot::Number(0) };
            let untaken = untaken.range(lowest..).map(|(replica, _)| replica);
            let open = untaken.take_while(|replica| replica.service == first.service).collect();
            let behind = slots.iter().map(|slot| Seeking::open(*slot, from(slot.replica))).collect();
            Some((&first.service, Slots { at_a_time: at_a_time(&first.service), open, behind }))
        });
        Self(services.collect())
    }

    pub(super) fn services(&self) -> Vec<&'a ServiceKey> {
        self.0.keys().copied().collect()
    }

    /// A replica has its place: as [`Self::go_on`], where others waited for that.
    pub(super) fn follow<F: Fn(NodeId) -> Vec<Tenant<'a>>>(
        &mut self,
        replica: &ReplicaKey,
        scene: (&mut Ground<'a>, &View, &[Candidate<'_>]),
        preemption: &mut Preemption<'a, F>,
        moves: &mut BTreeMap<&'a ReplicaKey, Move>,
    ) -> Vec<Seeking<'a>> {
        let service = &replica.service;
        let is_awaited = self.0.get_mut(service).is_some_and(|slots| slots.open.remove(replica));
        if is_awaited { self.go_on(service, scene, preemption, moves) } else { Vec::new() }
    }

    /// The next of a service end, and begin anew where they were. Those that do not fit there, and seek a place.
    pub(super) fn go_on<F: Fn(NodeId) -> Vec<Tenant<'a>>>(
        &mut self,
        service: &ServiceKey,
        (ground, view, nodes): (&mut Ground<'a>, &View, &[Candidate<'_>]),
        preemption: &mut Preemption<'a, F>,
        moves: &mut BTreeMap<&'a ReplicaKey, Move>,
    ) -> Vec<Seeking<'a>> {
        let mut seeking = Vec::new();
        let Some(slots) = self.0.get_mut(service) else { return seeking };
        let Slots { at_a_time, open, behind } = slots;
        let has_turn = |next: &Seeking<'_>, open: &BTreeSet<&ReplicaKey>| {
            open.range::<ReplicaKey, _>(..next.waiting.replica).take(*at_a_time).count() < *at_a_time
        };
        while let Some(next) = behind.pop_front_if(|next| has_turn(next, open)) {
            let Seeking { waiting, from, .. } = next;
            let is_old = |tenant: &Tenant<'_>| tenant.id.is_some() && tenant.replica == waiting.replica;
            let index = from.and_then(|node| index_of(nodes, node));
            // What has made way for something else seeks its place for that.
            if index.is_some_and(|index| preemption.end(index, is_old, ground).is_empty()) {
                continue;
            }
            match replaced((ground, view, nodes), preemption, &waiting, from) {
                Some(replaced) => drop(moves.insert(waiting.replica, replaced)),
                None => {
                    open.insert(waiting.replica);
                    seeking.push(next);
                }
            }
        }
        seeking
    }

    /// Those whose turn does not come stay as they are, for the reason for which the first of the others waits.
    pub(super) fn stay(self, view: &View, moves: &mut BTreeMap<&'a ReplicaKey, Move>) {
        for Slots { open, behind, .. } in self.0.into_values() {
            let first = open.first().and_then(|replica| moves.get(*replica));
            let why = first.map(|first| first.why.clone()).unwrap_or_default();
            for Seeking { waiting, from, .. } in behind {
                let at = from.map(|node| node_name(view, node)).unwrap_or_default();
                let replica = replica_text(view, waiting.replica);
                let stays = Move { replica, action: "stay", from: at.clone(), to: at, why: why.clone() };
                moves.entry(waiting.replica).or_insert(stays);
            }
        }
    }
}
