//! Keeps a scale-down from stopping a ready replica while a remaining one fails.
//!
//! In every version of dunlin, a service of `n` replicas has the slots 1 to `n`. So a ready replica of a higher slot
//! stands in for each failing wanted slot until that slot is ready. A stand-in is never moved, restarted or updated.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use dunlin_gossip::model::{Allocation, Mode, Phase, ReplicaKey, ServiceSpec, Slot};

use crate::snapshot::Snapshot;
use crate::view::View;

/// The own replicas that stand in for others.
#[derive(Clone, Debug, Default)]
pub(crate) struct StandIns(BTreeSet<ReplicaKey>);

impl StandIns {
    /// Removes and returns the stand-ins whose service has a changed replica. They have to be judged again.
    pub(crate) fn take_affected(&mut self, changed: &BTreeSet<ReplicaKey>) -> Vec<ReplicaKey> {
        let is_affected = |own: &&ReplicaKey| changed.iter().any(|replica| replica.service == own.service);
        let affected: Vec<ReplicaKey> = self.0.iter().filter(is_affected).cloned().collect();
        self.0.retain(|own| !affected.contains(own));
        affected
    }

    /// Records a stand-in.
    pub(crate) fn insert(&mut self, replica: ReplicaKey) {
        self.0.insert(replica);
    }
}

/// True if the failing wanted slots outnumber the ready surplus slots that come before `surplus`.
fn is_needed(view: &View, surplus: &Allocation, mode: Mode) -> bool {
    let (Mode::Replicated(_), Slot::Number(_)) = (mode, surplus.replica.slot) else { return false };
    let mut ready = BTreeSet::new();
    let mut failing = BTreeSet::new();
    let claims = view.of_service(&surplus.replica.service);
    for (node, _, alloc) in claims.take_while(|(.., alloc)| alloc.replica.slot < surplus.replica.slot) {
        let is_current = view.is_up(node) && alloc.revision == surplus.revision;
        if is_current && alloc.ready {
            ready.insert(alloc.replica.slot);
        } else if is_current && is_failing(alloc) {
            failing.insert(alloc.replica.slot);
        }
    }
    let gaps = failing.difference(&ready).filter(|slot| mode.has(**slot)).count();
    gaps > ready.iter().filter(|slot| !mode.has(**slot)).count()
}

/// True for a replica that is unhealthy, has failed or was restarted. A first start does not count.
fn is_failing(alloc: &Allocation) -> bool {
    match alloc.phase {
        Phase::Unhealthy | Phase::Failed => true,
        Phase::Pending | Phase::Starting | Phase::Running | Phase::Healthy => alloc.restarts > 0,
        Phase::Stopping | Phase::Exited => false,
    }
}

/// True if an own allocation that is no longer wanted has to go on serving. `may_stay` checks the constraints.
pub(super) fn must_stand_in(
    cluster: Snapshot<'_>,
    record: &Allocation,
    may_stay: impl Fn(&ServiceSpec) -> bool,
) -> bool {
    let Some(current) = cluster.view.services().get(&record.replica.service) else { return false };
    record.ready
        && record.revision == current.revision
        && !cluster.view.is_lone(&record.replica.service, &current.service.spec)
        && !cluster.view.is_drained(cluster.me)
        && is_needed(cluster.view, record, current.service.mode)
        && may_stay(&current.service.spec)
}
