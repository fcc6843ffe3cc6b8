//! Handles a workload that does not exit even when killed, because it waits for a device or its driver hangs. It keeps
//! its resources and ports until it exits, which may be never, so other replicas stop waiting for it.
//!
//! This module never starts a second run of a workload that must run only once at a time.

use alloc::vec::Vec;

use dunlin_gossip::model::{AllocId, Phase, RefusalReason};
use dunlin_gossip::time::{Instant, Wall};

use crate::allocation::OwnAllocation;
use crate::contract::Outputs;
use crate::engine::Node;

/// A workload counts as stuck after this many repetitions of its stop.
const MAX_STOP_REPEATS: u32 = 2;

impl Node {
    /// Repeats a stop. If the workload is stuck, its replica and the claims that wait for it are released to other
    /// nodes.
    pub(super) fn repeat_stop(&mut self, id: AllocId, now: Instant, wall: Wall, out: &mut Outputs) {
        let Some(own) = self.owned.map.get(&id) else { return };
        if own.resends <= MAX_STOP_REPEATS {
            return self.send_stop(id, now, out);
        }
        if own.record.phase.is_live() && own.may_be_abandoned() {
            self.refuse(id, RefusalReason::NeverReady, now, wall);
            // `stop` also resends the stop command, so `send_stop` is not needed here.
            return self.stop(id, "it does not end though it was killed", now, out);
        }
        let waits = |own: &OwnAllocation| {
            own.record.phase == Phase::Pending && own.after.contains(&id) && own.may_be_abandoned()
        };
        let waiting = self.owned.map.iter().filter(|(_, own)| waits(own));
        let waiting: Vec<AllocId> = waiting.map(|(id, _)| *id).collect();
        for next in waiting {
            self.refuse(next, RefusalReason::NoRoom, now, wall);
            self.stop(next, "what it waits for does not end though it was killed", now, out);
        }
        self.send_stop(id, now, out);
    }
}
