//! Drains a node: each replica is claimed elsewhere, becomes ready there, and only then stops on the drained node.
//!
//! There is no coordinator. Every node sees the drain order and the replicas that only drained nodes claim. The first
//! of these replicas, up to the service's update parallelism, count as unowned, and their ladders pick the new owners.
//! An undrained node never yields to a drained one, and the drained node yields once its successor is *ready*. So a
//! replica that does not fit or start anywhere else stays until the deadline, which the drained node checks on its own
//! wall clock.
//!
//! A service's update delay applies to drains too: after one replica has moved, the next waits that long. Each node
//! counts the delay from when it sees the move.
//!
//! A ready replica stops for a successor that is not ready only if its service prefers new claims or needs a lease. It
//! then waits while too many other slots are not ready, as in an update.
//!
//! The allocations that a [faulty host](super::health) has marked move in the same way, without a deadline.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Allocation, Epoch, NodeOrders, ReplicaKey, ServiceKey, Slot, UpdatePolicy};
use dunlin_gossip::time::{Duration, Instant, Wall};

use crate::view::View;

/// Tracks this node's drain deadline, and the moves away from all drained nodes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Draining {
    /// True if the deadline of this node's drain has passed.
    is_overdue: bool,
    /// False until the view has this node's own allocations.
    is_tracking: bool,
    /// When the deadline of this node's drain passes.
    check_at: Option<Instant>,
    /// The services with an update delay that have replicas on drained nodes, or one that has just moved.
    moves: BTreeMap<ServiceKey, Moves>,
}

/// The progress of one service in leaving drained nodes.
#[derive(Clone, Debug)]
struct Moves {
    /// The slots that still have to move, with the epochs of their claims.
    left: BTreeMap<Slot, Epoch>,
    /// No replica starts to move before this time.
    delayed_until: Option<Instant>,
}

impl Draining {
    /// True while a service waits out its update delay after a move.
    pub(crate) fn is_delayed(&self, service: &ServiceKey) -> bool {
        self.moves.get(service).is_some_and(|moves| moves.delayed_until.is_some())
    }

    /// True while this node's drain has a deadline. The deadline is in wall clock time.
    pub(crate) const fn has_deadline(&self) -> bool {
        self.is_overdue || self.check_at.is_some()
    }

    /// When the next delay or the drain deadline expires.
    pub(crate) fn next(&self) -> Option<Instant> {
        self.moves.values().filter_map(|moves| moves.delayed_until).chain(self.check_at).min()
    }

    /// Clears the delays that have expired, and returns their services.
    pub(crate) fn take_expired_delays(&mut self, now: Instant) -> Vec<ServiceKey> {
        let expired = self.moves.iter_mut().filter(|(_, moves)| moves.delayed_until.is_some_and(|at| at <= now));
        let expired = expired.map(|(service, moves)| {
            moves.delayed_until = None;
            service.clone()
        });
        expired.collect()
    }

    /// True once the deadline of this node's drain has passed.
    pub(crate) const fn is_overdue(&self) -> bool {
        self.is_overdue
    }

    /// Begins to track moves. Before the drivers have reported, this node does not know its own claims.
    pub(crate) const fn start_tracking(&mut self) {
        self.is_tracking = true;
    }

    /// Compares the deadline in this node's orders with the wall clock. True if [`Self::is_overdue`] has changed.
    pub(crate) fn follow_deadline(&mut self, orders: &NodeOrders, now: Instant, wall: Wall) -> bool {
        let until = orders.drain.and_then(|drain| drain.until()).filter(|_| !planted(Bug::DeadlineForgotten));
        let is_overdue = until.is_some_and(|at| at <= wall);
        self.check_at =
            until.filter(|_| !is_overdue).map(|at| now + Duration::from_millis(at.0.saturating_sub(wall.0)));
        core::mem::replace(&mut self.is_overdue, is_overdue) != is_overdue
    }

    /// Returns the slots of a changed service whose turn has come to leave a drained node.
    pub(crate) fn next_to_move(&mut self, view: &View, service: &ServiceKey, now: Instant) -> Vec<Slot> {
        if view.vacating().next().is_none() && self.moves.is_empty() {
            return Vec::new();
        }
        self.watch_moves(view, service, now);
        if self.is_delayed(service) { Vec::new() } else { slots_to_move(view, service) }
    }

    /// True if a replica that only drained nodes claim may be claimed elsewhere now.
    pub(crate) fn may_move(&mut self, view: &View, replica: &ReplicaKey, now: Instant) -> bool {
        if !self.moves.contains_key(&replica.service) {
            self.watch_moves(view, &replica.service, now);
        }
        !self.is_delayed(&replica.service) && has_turn(view, replica)
    }

    /// Records which replicas have left drained nodes, and starts the update delay after a move.
    fn watch_moves(&mut self, view: &View, service: &ServiceKey, now: Instant) {
        let policy = view.update_policy(service);
        let known = self.moves.get(service);
        // With unlimited parallelism there is no delay.
        let delay = if policy.parallelism == 0 { Duration::ZERO } else { policy.delay };
        if (delay.is_zero() && known.is_none()) || !self.is_tracking {
            return;
        }
        let left = leaving(view, service);
        // During a drain this runs for every changed service, and most have no replica on a drained node.
        if known.is_none() && left.is_empty() {
            return;
        }
        let is_there = |(slot, epoch): (&Slot, &Epoch)| {
            let replica = ReplicaKey { service: service.clone(), slot: *slot };
            view.of_replica(&replica).any(|(node, _, alloc)| alloc.epoch == *epoch && is_standing(view, node, alloc))
        };
        let (has_gone, delayed_until) = match known {
            Some(known) => (!known.left.iter().all(is_there), known.delayed_until),
            // A node that starts tracking in mid-drain assumes a recent move. At worst it waits longer than the others.
            None => (has_begun(view, service), None),
        };
        let delayed_until = if has_gone { Some(now + delay) } else { delayed_until };
        if left.is_empty() && delayed_until.is_none() {
            self.moves.remove(service);
        } else {
            self.moves.insert(service.clone(), Moves { left, delayed_until });
        }
    }
}

/// The live claims on a replica that are not leaving.
pub(crate) fn successors<'a>(
    view: &'a View,
    replica: &ReplicaKey,
) -> impl Iterator<Item = (NodeId, &'a Allocation)> + use<'a> {
    let all = view.of_replica(replica).map(|(node, _, alloc)| (node, alloc));
    all.filter(|(node, alloc)| alloc.phase.is_live() && view.is_up(*node) && !view.is_leaving(*node, alloc))
        .collect::<Vec<_>>()
        .into_iter()
}

/// True if a member of a service's group is ready on `node`, must leave it, and has no ready successor. The members
/// reach each other only on one host, so the others stay with it.
pub(crate) fn group_waits_on(view: &View, service: &ServiceKey, node: NodeId) -> bool {
    let group = view.is_together(service).then(|| view.find_group(&service.stack)?.ok()).flatten();
    let Some(group) = group.filter(|group| group.members.contains(service)) else { return false };
    let mut claims = group.members.iter().flat_map(|member| view.of_service(member));
    claims.any(|(at, _, alloc)| {
        at == node
            && alloc.ready
            && view.is_leaving(at, alloc)
            && !successors(view, &alloc.replica).any(|(_, successor)| successor.ready)
    })
}

fn is_standing(view: &View, node: NodeId, alloc: &Allocation) -> bool {
    alloc.phase.is_live() && view.is_up(node)
}

/// The slots of a service that drained nodes claim, and the epochs of these claims.
fn leaving(view: &View, service: &ServiceKey) -> BTreeMap<Slot, Epoch> {
    let epoch = |slot| {
        let replica = ReplicaKey { service: service.clone(), slot };
        let mut claims = view.of_replica(&replica).filter(|(node, _, alloc)| is_standing(view, *node, alloc));
        claims.find(|(node, _, alloc)| view.is_leaving(*node, alloc)).map(|(_, _, alloc)| (slot, alloc.epoch))
    };
    view.leaving_slots(service).into_iter().filter_map(epoch).collect_map()
}

/// True if an undrained node has claimed a replica of the service since the start of its oldest unfinished drain.
fn has_begun(view: &View, service: &ServiceKey) -> bool {
    let claims = || view.of_service(service).filter(|(node, _, alloc)| is_standing(view, *node, alloc));
    let since = claims().filter_map(|(node, ..)| view.orders_of(node).drain).map(|drain| drain.since).min();
    let is_younger = |alloc: &Allocation| since.is_some_and(|since| alloc.epoch.0 > Hlc::from_wall(since).0);
    claims().any(|(node, _, alloc)| !view.is_drained(node) && is_younger(alloc))
}

/// True if a replica that only drained nodes claim may move now, given the service's parallelism.
fn has_turn(view: &View, replica: &ReplicaKey) -> bool {
    match max_parallel_moves(&view.update_policy(&replica.service)) {
        // Parallelism is unlimited, so other moves need not be counted.
        usize::MAX => successors(view, replica).next().is_none(),
        _ => slots_to_move(view, &replica.service).contains(&replica.slot),
    }
}

/// How many replicas of a service may move at once across all drained nodes: its update parallelism.
pub(crate) fn max_parallel_moves(policy: &UpdatePolicy) -> usize {
    match policy.parallelism {
        0 => usize::MAX,
        some => usize::try_from(some).unwrap_or(usize::MAX),
    }
}

/// The slots of a service that may start to leave drained nodes now. Only slots without a successor are returned. Slots
/// that have a successor count against the parallelism.
///
/// Slots at the revision in force go first, because the others may have to wait for a stalled rollout. Lower slots go
/// before higher ones. Slots that are not ready need not wait for the ready ones, whose stop may be waiting for them.
pub(crate) fn slots_to_move(view: &View, service: &ServiceKey) -> Vec<Slot> {
    let replica = |slot| ReplicaKey { service: service.clone(), slot };
    let wanted = view.leaving_slots(service).into_iter().filter(|slot| view.wanted(&replica(*slot)).is_some());
    let (moving, mut next): (Vec<Slot>, Vec<Slot>) =
        wanted.partition(|slot| successors(view, &replica(*slot)).next().is_some());
    let revision = view.services().get(service).map(|current| current.revision);
    let is_old = |slot| !view.of_replica(&replica(slot)).any(|(_, _, alloc)| Some(alloc.revision) == revision);
    next.sort_by_cached_key(|slot| (is_old(*slot), *slot));

    let places = max_parallel_moves(&view.update_policy(service));
    let later = next.split_off(places.saturating_sub(moving.len()).min(next.len()));

    let is_unready = |slot: &Slot| !view.of_replica(&replica(*slot)).any(|(node, _, it)| it.ready && view.is_up(node));
    let unready = moving.iter().chain(&next).copied().filter(is_unready).count();
    next.extend(later.into_iter().filter(is_unready).take(places.saturating_sub(unready)));
    next
}
