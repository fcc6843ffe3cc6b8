//! Handles a workload that does not exit even when killed, because it waits for a device or its driver hangs. It keeps
//! its resources and ports until it exits, which may be never, so other replicas stop waiting for it.
//!
//! This module never starts a second run of a workload that must run only once at a time.

use dunlin_gossip::model::{AllocId, Phase, RefusalReason};
use dunlin_gossip::time::Wall;

use super::{Call, Effect, OwnAllocation, OwnAllocations};
use crate::view::mounts::keeps_data;

/// A workload counts as stuck after this many repetitions of its stop.
const MAX_STOP_REPEATS: u32 = 2;

impl OwnAllocation {
    /// True if its replica leaves nothing behind when it moves: no data, no unfinished job, and no slot of this node.
    pub(crate) fn is_movable(&self) -> bool {
        let is_free = |spec| !keeps_data(&self.record.replica, spec);
        !self.is_bound() && self.job().is_none() && self.spec().is_some_and(is_free)
    }

    /// True if another run of its replica may start on another node while this one continues.
    pub(super) fn may_be_abandoned(&self) -> bool {
        self.is_movable() && !self.is_leased()
    }
}

impl OwnAllocations {
    /// Repeats a stop. If the workload is stuck, its replica and the claims that wait for it are released to other
    /// nodes.
    pub(super) fn repeat_stop(&mut self, call: &mut Call<'_>, id: AllocId, wall: Wall) {
        let Some(own) = self.map.get(&id) else { return };
        if own.resends <= MAX_STOP_REPEATS {
            return self.send_stop(call, id);
        }
        if own.record.phase.is_live() && own.may_be_abandoned() {
            self.refuse(call, id, RefusalReason::NeverReady, wall);
            // Giving up also repeats the stop command.
            return self.give_up(call, id, "it does not end though it was killed");
        }
        let waits = |own: &OwnAllocation| {
            own.record.phase == Phase::Pending && own.after.contains(&id) && own.may_be_abandoned()
        };
        for next in self.select(waits) {
            self.refuse(call, next, RefusalReason::NoRoom, wall);
            call.effects.push(Effect::GiveUp(next, "what it waits for does not end though it was killed".into()));
        }
        self.send_stop(call, id);
    }
}
