//! The effects of a fault of the host on its allocations.

use alloc::collections::BTreeSet;
use alloc::string::ToString;
use alloc::vec::Vec;

use dunlin_gossip::model::{AllocId, HostFault, NodeHeader, Phase, VolumeName};
use dunlin_gossip::time::Duration;
use dunlin_gossip::wire::RecordId;

use super::{Call, Durability, Effect, OwnAllocation, OwnAllocations, Urgency};
use crate::view::View;

/// How long replicas wait for their host to recover. A guess: an engine needs 10 s to stop containers that ignore the
/// signal, and a few seconds to start.
pub(crate) const MOVE_AFTER: Duration = Duration::from_secs(30);

impl OwnAllocation {
    /// The fault of its host that affects it.
    pub(super) fn host_fault(&self, header: &NodeHeader) -> Option<HostFault> {
        header.fault_for(&self.spec()?.workload)
    }

    /// The unnamed volumes and shipped files on this node that it mounts, and that containers have written to.
    pub(crate) fn written_volumes<'a>(&'a self, view: &'a View) -> Vec<&'a VolumeName> {
        let owners = self.spec().map(|spec| view.owners_of(&self.record.replica, spec)).unwrap_or_default();
        let data = owners.into_iter().filter_map(|owner| view.current_data(owner));
        data.filter(|(_, home)| home.node == view.me()).map(|(volume, _)| volume).collect()
    }

    /// True if it has data whose home still waits for the stalled disk. Only its claim keeps other nodes from starting
    /// the replica without that data.
    pub(super) fn has_unpublished_home(&self, call: &Call<'_>) -> bool {
        let is_unpublished = |volume: &VolumeName| call.gossip.state().value(&RecordId::volume(volume)).is_none();
        call.gossip.disk_stall().is_some() && self.written_volumes(call.view).into_iter().any(is_unpublished)
    }
}

impl OwnAllocations {
    /// Publishes that exactly these live allocations have to move to another node.
    pub(crate) fn set_leaving(&mut self, call: &mut Call<'_>, leaving: &BTreeSet<AllocId>) {
        let mut changed = Vec::new();
        for (id, own) in self.map.iter_mut().filter(|(_, own)| own.record.phase.is_live()) {
            let must_move = leaving.contains(id);
            if core::mem::replace(&mut own.record.must_move, must_move) != must_move {
                changed.push(*id);
            }
        }
        for id in changed {
            self.publish(call, id, Urgency::Now);
        }
    }

    /// Gives up the claims that cannot start, because they wait for the stalled disk.
    pub(crate) fn release_unwritten_claims(&self, call: &mut Call<'_>) {
        let Some(fault) = call.config.header.faults.keys().find(|fault| fault.affects_state()) else { return };
        let unwritten = self.select(|own| {
            let waits = own.record.phase == Phase::Pending && own.durability != Durability::Durable;
            waits && !own.is_bound() && !own.has_unpublished_home(call)
        });
        call.effects.extend(unwritten.into_iter().map(|id| Effect::GiveUp(id, fault.to_string())));
    }
}
