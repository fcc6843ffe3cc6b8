//! How a drained node is emptied: each replica is claimed elsewhere, becomes ready there, and only then stops here.
//!
//! Nobody leads this. Every node sees the order, and which of a service's replicas only drained nodes claim; the first of
//! these, as many as may be on the move at a time, count as waiting for an owner, and their ladders decide. A node that may
//! keep a replica never gives way to one that is drained, and that one gives way once the other is *ready*. So a replica that fits nowhere
//! else, or comes up nowhere else, stays until the deadline; the drained node counts it on its own wall clock.
//!
//! Where the updates of a service wait between two slots, its drains do: once a replica has gone, no other sets out for as long.
//! Each node counts that from what it sees go.
//!
//! Never: a drained replica that stops for a successor that is not ready, unless it is not ready itself.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Allocation, Epoch, NodeOrders, ReplicaKey, ServiceKey, Slot, UpdatePolicy};
use dunlin_gossip::time::{Duration, Instant, Wall};

use crate::view::View;

/// How far this node's own drain has come, and what it has seen of all.
#[derive(Clone, Debug, Default)]
pub(crate) struct Draining {
    /// Its deadline has passed.
    over: bool,
    /// False until the view has this node's own allocations.
    is_tracking: bool,
    /// When it will have.
    look_at: Option<Instant>,
    /// Of services whose updates wait between two slots, while drained nodes have some of them or one has just gone.
    moves: BTreeMap<ServiceKey, Moves>,
}

/// What was seen of a service that leaves drained nodes.
#[derive(Clone, Debug)]
struct Moves {
    /// Who has still to go: the slots, and the epochs of their claims.
    left: BTreeMap<Slot, Epoch>,
    /// None of them sets out before.
    rests_until: Option<Instant>,
}

impl Draining {
    /// True while no replica of a service may set out, since another has just gone.
    pub(crate) fn rests(&self, service: &ServiceKey) -> bool {
        self.moves.get(service).is_some_and(|moves| moves.rests_until.is_some())
    }

    /// True while our own drain has a deadline, which goes by the wall clock.
    pub(crate) const fn has_deadline(&self) -> bool {
        self.over || self.look_at.is_some()
    }

    /// When to look again, without anything happening.
    pub(crate) fn next(&self) -> Option<Instant> {
        self.moves.values().filter_map(|moves| moves.rests_until).chain(self.look_at).min()
    }

    /// The services of which another replica may set out from now on.
    pub(crate) fn take_rested(&mut self, now: Instant) -> Vec<ServiceKey> {
        let rested = self.moves.iter_mut().filter(|(_, moves)| moves.rests_until.is_some_and(|at| at <= now));
        let rested = rested.map(|(service, moves)| {
            moves.rests_until = None;
            service.clone()
        });
        rested.collect()
    }

    /// True once the deadline of this node's drain has passed.
    pub(crate) const fn is_overdue(&self) -> bool {
        self.over
    }

    /// Begins to track moves. Before the drivers have reported, this node does not know what it has taken itself.
    pub(crate) const fn start_tracking(&mut self) {
        self.is_tracking = true;
    }

    /// Compares the deadline in this node's orders with the wall clock. True if [`Self::is_overdue`] has changed.
    pub(crate) fn follow_deadline(&mut self, orders: &NodeOrders, now: Instant, wall: Wall) -> bool {
        let until = orders.drain.and_then(|drain| drain.until()).filter(|_| !planted(Bug::DeadlineForgotten));
        let over = until.is_some_and(|at| at <= wall);
        self.look_at = until.filter(|_| !over).map(|at| now + Duration::from_millis(at.0.saturating_sub(wall.0)));
        core::mem::replace(&mut self.over, over) != over
    }

    /// Returns the slots of a changed service whose turn has come to leave a drained node.
    pub(crate) fn next_to_move(&mut self, view: &View, service: &ServiceKey, now: Instant) -> Vec<Slot> {
        if view.drained().is_empty() && self.moves.is_empty() {
            return Vec::new();
        }
        self.watch_moves(view, service, now);
        if self.rests(service) { Vec::new() } else { turn_to_move(view, service) }
    }

    /// True if a replica that only drained nodes claim may be claimed elsewhere now.
    pub(crate) fn may_move(&mut self, view: &View, replica: &ReplicaKey, now: Instant) -> bool {
        if !self.moves.contains_key(&replica.service) {
            self.watch_moves(view, &replica.service, now);
        }
        !self.rests(&replica.service) && has_turn(view, replica)
    }

    /// Takes note of who has gone from drained nodes, where that makes others wait.
    fn watch_moves(&mut self, view: &View, service: &ServiceKey, now: Instant) {
        let (policy, known) = (view.update_policy(service), self.moves.get(service));
        // Who may go all at once waits for nobody.
        let delay = if policy.parallelism == 0 { Duration::ZERO } else { policy.delay };
        if (delay.is_zero() && known.is_none()) || !self.is_tracking {
            return;
        }
        let left = leaving(view, service);
        // While a node is drained this is asked with each change of a service, which mostly has nothing there.
        if known.is_none() && left.is_empty() {
            return;
        }
        let is_there = |(slot, epoch): (&Slot, &Epoch)| {
            let replica = ReplicaKey { service: service.clone(), slot: *slot };
            view.of_replica(&replica).any(|claim| claim.2.epoch == *epoch && is_standing(view, &claim))
        };
        let (has_gone, rests_until) = match known {
            Some(known) => (!known.left.iter().all(is_there), known.rests_until),
            // Who begins in the middle is at most more careful than the others.
            None => (has_begun(view, service), None),
        };
        let rests_until = if has_gone { Some(now + delay) } else { rests_until };
        if left.is_empty() && rests_until.is_none() {
            self.moves.remove(service);
        } else {
            self.moves.insert(service.clone(), Moves { left, rests_until });
        }
    }
}

/// Live claims on a replica by nodes that may keep it.
pub(crate) fn successors<'a>(
    view: &'a View,
    replica: &ReplicaKey,
) -> impl Iterator<Item = (NodeId, &'a Allocation)> + use<'a> {
    let all = view.of_replica(replica).map(|(node, _, alloc)| (node, alloc));
    all.filter(|(node, alloc)| alloc.phase.is_live() && view.stands(*node) && !view.is_drained(*node))
        .collect::<Vec<_>>()
        .into_iter()
}

fn is_standing(view: &View, (node, _, alloc): &(NodeId, AllocId, &Allocation)) -> bool {
    alloc.phase.is_live() && view.stands(*node)
}

/// The slots of a service that drained nodes claim, and the epochs of these claims.
fn leaving(view: &View, service: &ServiceKey) -> BTreeMap<Slot, Epoch> {
    let epoch = |slot| {
        let replica = ReplicaKey { service: service.clone(), slot };
        let mut claims = view.of_replica(&replica).filter(|claim| is_standing(view, claim));
        claims.find(|(node, ..)| view.is_drained(*node)).map(|(_, _, alloc)| (slot, alloc.epoch))
    };
    view.drained_slots(service).into_iter().filter_map(epoch).collect()
}

/// True if somebody who may keep it has taken some of a service since the first of the nodes that still have some was drained.
fn has_begun(view: &View, service: &ServiceKey) -> bool {
    let claims = || view.of_service(service).filter(|claim| is_standing(view, claim));
    let since = claims().filter_map(|(node, ..)| view.orders_of(node).drain).map(|drain| drain.since).min();
    let is_younger = |alloc: &Allocation| since.is_some_and(|since| alloc.epoch.0 > Hlc::from_wall(since).0);
    claims().any(|(node, _, alloc)| !view.is_drained(node) && is_younger(alloc))
}

/// True if a replica that only drained nodes claim is among those that may be on the move now.
fn has_turn(view: &View, replica: &ReplicaKey) -> bool {
    match at_a_time(&view.update_policy(&replica.service)) {
        // Nobody has to be counted.
        usize::MAX => successors(view, replica).next().is_none(),
        _ => turn_to_move(view, &replica.service).contains(&replica.slot),
    }
}

/// How many replicas of a service may be on the move, across all drained nodes: as many as its updates may have under way.
pub(crate) fn at_a_time(policy: &UpdatePolicy) -> usize {
    match policy.parallelism {
        0 => usize::MAX,
        some => usize::try_from(some).unwrap_or(usize::MAX),
    }
}

/// The slots of a service whose turn to leave drained nodes has come and which have no successor yet: as many as may be on the
/// move beside those that have one. Those at the revision in force go first (the others may have to wait for a rollout that
/// nobody lets go on), then the lowest.
pub(crate) fn turn_to_move(view: &View, service: &ServiceKey) -> Vec<Slot> {
    let replica = |slot| ReplicaKey { service: service.clone(), slot };
    let mut slots = view.drained_slots(service);
    slots.retain(|slot| view.wanted(&replica(*slot)).is_some());
    let all = slots.len();
    slots.retain(|slot| successors(view, &replica(*slot)).next().is_none());
    let moving = all - slots.len();
    let revision = view.services().get(service).map(|force| force.revision);
    let is_old = |slot| !view.of_replica(&replica(slot)).any(|(_, _, alloc)| Some(alloc.revision) == revision);
    let mut slots: Vec<Slot> = slots.into_iter().collect();
    slots.sort_by_cached_key(|slot| (is_old(*slot), *slot));
    slots.truncate(at_a_time(&view.update_policy(service)).saturating_sub(moving));
    slots
}
