//! Models the order in which replicas update or leave drained nodes: a few of each service at a time, lowest slot
//! first.
//!
//! With `start-first`, all replicas can be queued at once. With `stop-first`, a replica that finds no node blocks all
//! later slots, unless its host was lost. Time is not modelled: the next replica follows as soon as an earlier one is
//! placed.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::ToString;
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ReplicaKey, ServiceKey, Slot};
use dunlin_placement::preempt::{Preemption, Tenant};
use dunlin_placement::{Candidate, PlanLedger, WaitingReplica};

use super::{Move, QueuedReplica, ReplicaAction, index_of};
use crate::text::{node_name, replica_text};
use crate::view::{InForce, View};

/// Queues the replicas that keep running until their successor is ready, in rounds for each service.
pub(crate) fn queue_kept<'a>(
    kept: &[WaitingReplica<'a>],
    at_a_time: impl Fn(&ServiceKey) -> usize,
    from: impl Fn(&ReplicaKey) -> Option<NodeId>,
) -> Vec<QueuedReplica<'a>> {
    let slots = of_services(kept).flat_map(|slots| slots.iter().enumerate());
    let queued = slots.map(|(before, slot)| QueuedReplica {
        is_kept: true,
        round: (before + 1).saturating_sub(at_a_time(&slot.replica.service)),
        ..QueuedReplica::open(*slot, from(slot.replica))
    });
    queued.collect()
}

/// Groups the slots by service.
fn of_services<'s, 'a>(slots: &'s [WaitingReplica<'a>]) -> impl Iterator<Item = &'s [WaitingReplica<'a>]> {
    slots.chunk_by(|one, next| one.replica.service == next.replica.service)
}

/// Replaces a replica on its current node, if it fits there. A job counts as a new replica, so a cordon or drain of the
/// node can prevent the replacement.
pub(crate) fn replace_in_place<'a, F: Fn(NodeId) -> Vec<Tenant<'a>>>(
    ledger: &mut PlanLedger<'a>,
    view: &View,
    nodes: &[Candidate<'_>],
    preemption: &mut Preemption<'a, F>,
    waiting: &WaitingReplica<'a>,
    from: Option<NodeId>,
) -> Option<Move> {
    let node = from?;
    let request = ledger.prepare(waiting);
    let is_job = view.wanted(waiting.replica).is_some_and(|current| current.service.mode.job().is_some());
    let has_room = |index: &usize| {
        if is_job { ledger.can_place(&request, *index) } else { ledger.can_update(&request, *index) }
    };
    let index = index_of(nodes, node).filter(has_room)?;
    preemption.assign(index, &request, ledger);
    let replica = replica_text(view, waiting.replica);
    let at = node_name(view, node);
    Some(Move { replica, action: ReplicaAction::Replace.to_string(), from: at.clone(), to: at, why: Vec::new() })
}

/// The services whose old replicas stop before the new ones start.
#[derive(Debug, Default)]
pub(crate) struct StopFirstQueue<'a>(BTreeMap<&'a ServiceKey, Slots<'a>>);

#[derive(Debug)]
struct Slots<'a> {
    at_a_time: usize,
    /// The replicas without a node. Each blocks the slots above it.
    open: BTreeSet<&'a ReplicaKey>,
    /// The replicas that keep running until their turn, the next one first.
    behind: VecDeque<QueuedReplica<'a>>,
}

impl<'a> StopFirstQueue<'a> {
    /// Creates the queue. `old` holds the replicas to update, and `untaken` holds the replicas that already have no
    /// owner.
    pub(crate) fn new(
        old: &[WaitingReplica<'a>],
        untaken: &'a BTreeMap<ReplicaKey, InForce>,
        at_a_time: impl Fn(&ServiceKey) -> usize,
        from: impl Fn(&ReplicaKey) -> Option<NodeId>,
    ) -> Self {
        let services = of_services(old).filter_map(|slots| {
            let first = slots.first()?.replica;
            let lowest = ReplicaKey { service: first.service.clone(), slot: Slot::Number(0) };
            let untaken = untaken.range(lowest..).map(|(replica, _)| replica);
            let open = untaken.take_while(|replica| replica.service == first.service).collect();
            let behind = slots.iter().map(|slot| QueuedReplica::open(*slot, from(slot.replica))).collect();
            Some((&first.service, Slots { at_a_time: at_a_time(&first.service), open, behind }))
        });
        Self(services.collect_map())
    }

    pub(super) fn services(&self) -> Vec<&'a ServiceKey> {
        self.0.keys().copied().collect()
    }

    /// Records that a replica was placed or is passed over, and calls [`Self::stop_next`] if later slots waited for it.
    pub(super) fn follow<F: Fn(NodeId) -> Vec<Tenant<'a>>>(
        &mut self,
        replica: &ReplicaKey,
        ledger: &mut PlanLedger<'a>,
        view: &View,
        nodes: &[Candidate<'_>],
        preemption: &mut Preemption<'a, F>,
        moves: &mut BTreeMap<&'a ReplicaKey, Move>,
    ) -> Vec<QueuedReplica<'a>> {
        let service = &replica.service;
        let is_awaited = self.0.get_mut(service).is_some_and(|slots| slots.open.remove(replica));
        if is_awaited { self.stop_next(service, ledger, view, nodes, preemption, moves) } else { Vec::new() }
    }

    /// Stops the next replicas of a service and replaces them on their nodes. Returns the replicas that need another
    /// node.
    pub(super) fn stop_next<F: Fn(NodeId) -> Vec<Tenant<'a>>>(
        &mut self,
        service: &ServiceKey,
        ledger: &mut PlanLedger<'a>,
        view: &View,
        nodes: &[Candidate<'_>],
        preemption: &mut Preemption<'a, F>,
        moves: &mut BTreeMap<&'a ReplicaKey, Move>,
    ) -> Vec<QueuedReplica<'a>> {
        let mut queued = Vec::new();
        let Some(slots) = self.0.get_mut(service) else { return queued };
        let Slots { at_a_time, open, behind } = slots;
        let has_turn = |next: &QueuedReplica<'_>, open: &BTreeSet<&ReplicaKey>| {
            open.range::<ReplicaKey, _>(..next.waiting.replica).take(*at_a_time).count() < *at_a_time
        };
        while let Some(next) = behind.pop_front_if(|next| has_turn(next, open)) {
            let QueuedReplica { waiting, from, .. } = next;
            let is_old = |tenant: &Tenant<'_>| tenant.id.is_some() && tenant.replica == waiting.replica;
            let index = from.and_then(|node| index_of(nodes, node));
            // A preempted replica is already queued for placement.
            if index.is_some_and(|index| preemption.evict(index, is_old, ledger).is_empty()) {
                continue;
            }
            match replace_in_place(ledger, view, nodes, preemption, &waiting, from) {
                Some(replaced) => {
                    moves.insert(waiting.replica, replaced);
                }
                None => {
                    open.insert(waiting.replica);
                    queued.push(next);
                }
            }
        }
        queued
    }

    /// Marks the replicas whose turn never comes as `stay`, with the reason of the first unplaced slot.
    pub(super) fn stay(self, view: &View, moves: &mut BTreeMap<&'a ReplicaKey, Move>) {
        for Slots { open, behind, .. } in self.0.into_values() {
            let first = open.first().and_then(|replica| moves.get(*replica));
            let why = first.map(|first| first.why.clone()).unwrap_or_default();
            for QueuedReplica { waiting, from, .. } in behind {
                let at = from.map(|node| node_name(view, node)).unwrap_or_default();
                let replica = replica_text(view, waiting.replica);
                let stays = Move {
                    replica,
                    action: ReplicaAction::Stay.to_string(),
                    from: at.clone(),
                    to: at,
                    why: why.clone(),
                };
                moves.entry(waiting.replica).or_insert(stays);
            }
        }
    }
}
