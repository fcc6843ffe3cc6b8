//! Bounds the projections that run in the agent's loop. A full one tries each waiting replica of the cluster on every
//! node, which can take seconds.

use alloc::collections::{BTreeMap, BTreeSet};

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::model::{ReplicaKey, Service, ServiceKey, ServiceName, Slot, StackName};

use super::iter_untaken;
use crate::view::{Footprint, InForce, View};

/// The most tries of a replica on a node for the replicas that a deploy starts or updates. A guess.
const MAX_TRIES: u64 = 1_000_000;
/// The most tries for replicas that wait anyway, and only compete for room. A guess.
const MAX_TRIES_OF_RIVALS: u64 = 100_000;
/// The fixed cost of a replica in tries, whatever the number of nodes. A guess.
const TRIES_PER_REPLICA: u64 = 32;

/// True if these replicas take at most `limit` tries. It reads no more of them than it needs.
fn fits(view: &View, slots: impl Iterator<Item = Slot>, limit: u64) -> bool {
    let mut tries = 0;
    for slot in slots {
        tries += TRIES_PER_REPLICA;
        // The slot of a global service has only its own node.
        if !matches!(slot, Slot::Node(_)) {
            tries += view.nodes().len() as u64;
        }
        if tries > limit {
            return false;
        }
    }
    true
}

/// True if so few replicas wait that a projection in the loop can include them all.
pub(crate) fn has_few_waiting(view: &View) -> bool {
    fits(view, iter_untaken(view, |_| true).map(|(replica, _)| replica.slot), MAX_TRIES_OF_RIVALS)
}

/// The replicas of these services that have no owner.
pub(super) fn untaken_of(view: &View, services: &BTreeSet<ServiceKey>) -> BTreeMap<ReplicaKey, InForce> {
    iter_untaken(view, |key| services.contains(key)).collect_map()
}

/// The replicas without an owner that the forecast of a deploy places in the loop: those of its stack, and those of the
/// other stacks if they are few. None if the stack's own are too many, together with the running ones in `updated`.
pub(crate) fn select_open<'a>(
    view: &View,
    stack: &StackName,
    updated: impl Iterator<Item = &'a ReplicaKey>,
) -> Option<BTreeMap<ReplicaKey, InForce>> {
    let own = || iter_untaken(view, |key| key.stack == *stack);
    let rivals = || iter_untaken(view, |key| key.stack != *stack);

    let slots = own().map(|(replica, _)| replica.slot).chain(updated.map(|replica| replica.slot));
    if !fits(view, slots, MAX_TRIES) {
        return None;
    }

    let mut open = own().collect_map();
    if fits(view, rivals().map(|(replica, _)| replica.slot), MAX_TRIES_OF_RIVALS) {
        open.extend(rivals());
    }
    Some(open)
}

/// True if the core may write a deploy of these services without placing them first, so that its reply lacks most
/// warnings of a plan. The caller then makes that plan outside the loop.
#[must_use]
pub fn needs_own_forecast(nodes: usize, services: &BTreeMap<ServiceName, Service>) -> bool {
    let nodes = nodes as u64;
    let total = services.values().map(Footprint::of).fold(Footprint::default(), Footprint::plus);
    let tries = total.count_replicas(nodes) * TRIES_PER_REPLICA + total.count_replicas(0) * nodes;
    // The margin is for the stack's one-off jobs, and for nodes that join before the write.
    tries > MAX_TRIES / 2
}
