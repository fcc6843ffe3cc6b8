//! What runs here without a claim. Nobody knows what it takes, so nothing is started beside it; it is told to end until
//! it has.

use alloc::vec::Vec;

use dunlin_gossip::model::{AllocId, Phase, Slot};
use dunlin_gossip::time::Instant;

use super::drive::RESEND;
use super::{LAZY, Own, Owned, Stray};
use crate::contract::{DriverCommand, Output, Outputs};
use crate::engine::Node;
use crate::snapshot::snapshot;

impl Owned {
    /// True if what runs at an old revision had better go on, since nothing new can start here. Where that lasts, it does
    /// so only if it can run nowhere else.
    pub(crate) fn outlasts_strays(&self, id: AllocId) -> bool {
        let is_bound = |own: &Own| matches!(own.record.replica.slot, Slot::Node(_));
        let stays = self.strays.values().any(|stray| stray.stays);
        let own = self.map.get(&id).filter(|own| own.may_run());
        !self.strays.is_empty() && own.is_some_and(|own| !stays || is_bound(own))
    }
}

impl Node {
    /// Ends what runs here and is not ours; asked for again until the driver confirms it.
    pub(crate) fn stop_stray(&mut self, id: AllocId, now: Instant, out: &mut Outputs) {
        let (stop, stays) = (Own::default_stop(), self.owned.strays.contains_key(&id));
        self.owned.strays.insert(id, Stray { again: now + stop.grace + RESEND, stays });
        out.push(Output::Driver(DriverCommand::Stop { alloc: id, stop }));
    }

    /// Something that is not ours has ended: what waited for that may be updated.
    pub(super) fn stray_over(&mut self, id: AllocId) {
        if self.owned.strays.remove(&id).is_some() && self.owned.strays.is_empty() {
            self.scheduler.mark_all_outdated(snapshot!(self), |_| true);
        }
    }

    /// What should have ended by now is told again. It may never end, so what waits for that goes to nodes where it can
    /// start.
    pub(super) fn stray_timers(&mut self, now: Instant, out: &mut Outputs) {
        let late = self.owned.strays.iter().filter(|(_, stray)| stray.again <= now);
        let late: Vec<AllocId> = late.map(|(id, _)| *id).collect();
        if late.is_empty() {
            return;
        }
        let is_due = |own: &Own| own.after.is_empty() && own.start_at <= now + LAZY;
        let waiting = self.owned.map.iter().filter(|(_, own)| own.record.phase == Phase::Pending && is_due(own));
        let waiting: Vec<AllocId> = waiting.map(|(id, _)| *id).collect();
        let why = "something runs here without a claim and does not end; nothing starts beside it";
        waiting.into_iter().for_each(|id| self.stop(id, why, now, out));
        late.into_iter().for_each(|id| self.stop_stray(id, now, out));
        self.scheduler.mark_all_outdated(snapshot!(self), |_| true);
    }
}
