//! Stops strays: workloads that run here without a claim. Their resource needs are unknown, so nothing starts while one
//! exists. The stop is repeated until the stray exits.

use alloc::vec::Vec;

use dunlin_gossip::model::{AllocId, Phase};
use dunlin_gossip::time::Instant;

use crate::allocation::drive::RESEND;
use crate::allocation::{LAZY_DELAY, OwnAllocation, Stray};
use crate::contract::{DriverCommand, Output, Outputs};
use crate::engine::Node;
use crate::snapshot::snapshot;

impl Node {
    /// Stops a stray. The command is repeated until the driver confirms the exit.
    pub(crate) fn stop_stray(&mut self, id: AllocId, now: Instant, out: &mut Outputs) {
        let stop = OwnAllocation::default_stop();
        let stays = self.owned.strays.contains_key(&id);
        self.owned.strays.insert(id, Stray { again: now + stop.grace + RESEND, stays });
        out.push(Output::Driver(DriverCommand::Stop { alloc: id, stop }));
    }

    /// Handles the exit of a stray. After the last one, updates that were blocked can continue.
    pub(super) fn on_stray_exited(&mut self, id: AllocId) {
        if self.owned.strays.remove(&id).is_some() && self.owned.strays.is_empty() {
            self.scheduler.mark_all_outdated(snapshot!(self), |_| true);
        }
    }

    /// Repeats the stop of overdue strays. A stray may never exit, so the node gives up the blocked claims, and other
    /// nodes can take them.
    pub(super) fn run_stray_timers(&mut self, now: Instant, out: &mut Outputs) {
        let late = self.owned.strays.iter().filter(|(_, stray)| stray.again <= now);
        let late: Vec<AllocId> = late.map(|(id, _)| *id).collect();
        if late.is_empty() {
            return;
        }
        let is_due = |own: &OwnAllocation| own.after.is_empty() && own.start_at <= now + LAZY_DELAY;
        let waiting = self.owned.map.iter().filter(|(_, own)| own.record.phase == Phase::Pending && is_due(own));
        let waiting: Vec<AllocId> = waiting.map(|(id, _)| *id).collect();
        let why = "a leftover replica runs here and has not stopped yet; nothing starts beside it";
        for id in waiting {
            self.stop(id, why, now, out);
        }
        for id in late {
            self.stop_stray(id, now, out);
        }
        self.scheduler.mark_all_outdated(snapshot!(self), |_| true);
    }
}
