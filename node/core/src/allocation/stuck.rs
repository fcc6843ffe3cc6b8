//! What does not end though it was told to, and killed: it waits for a device, or its driver hangs. It may never end.
//! Its room and its ports stay its own until then, and nobody waits for them.
//!
//! Never: a second run beside work that may be done once at a time only.

use alloc::vec::Vec;

use dunlin_gossip::model::{AllocId, Phase, RefusalReason};
use dunlin_gossip::time::{Instant, Wall};

use super::Own;
use crate::contract::Outputs;
use crate::engine::Node;
use crate::storage::homes::keeps_data;

/// What has not ended after so many repetitions of its stop is not waited for.
const PATIENCE: u32 = 2;

impl Own {
    /// True if another run of its replica may begin while this one goes on, and could do so elsewhere.
    fn may_be_left(&self) -> bool {
        let is_free = |spec| !keeps_data(&self.record.replica, spec);
        !self.is_bound() && !self.is_leased() && self.job().is_none() && self.spec().is_some_and(is_free)
    }
}

impl Node {
    /// Repeats a stop. If that was in vain, its replica, or what waits here for its end, goes to where it can start.
    pub(super) fn stop_again(&mut self, id: AllocId, now: Instant, wall: Wall, out: &mut Outputs) {
        let Some(own) = self.owned.map.get(&id) else { return };
        if own.resends <= PATIENCE {
            return self.send_stop(id, now, out);
        }
        if own.record.phase.is_live() && own.may_be_left() {
            self.refuse(id, RefusalReason::NeverReady, now, wall);
            // That tells it to end as well.
            return self.stop(id, "it does not end though it was killed", now, out);
        }
        let waits = |own: &Own| own.record.phase == Phase::Pending && own.after.contains(&id) && own.may_be_left();
        let waiting = self.owned.map.iter().filter(|(_, own)| waits(own));
        let waiting: Vec<AllocId> = waiting.map(|(id, _)| *id).collect();
        for next in waiting {
            self.refuse(next, RefusalReason::NoRoom, now, wall);
            self.stop(next, "what it waits for does not end though it was killed", now, out);
        }
        self.send_stop(id, now, out);
    }
}
