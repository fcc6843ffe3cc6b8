//! Stops strays: workloads that run here without a claim. Their resource needs are unknown, so nothing starts while one
//! exists. The stop is repeated until the stray exits.

use alloc::vec::Vec;

use dunlin_gossip::model::{AllocId, Phase, Slot};
use dunlin_gossip::time::Instant;

use super::run::RESEND;
use super::stop::default_stop_policy;
use super::{Call, Effect, LAZY_DELAY, OwnAllocation, OwnAllocations};
use crate::contract::DriverCommand;

/// A workload that runs here without a claim and was sent a stop.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stray {
    /// When to repeat the stop.
    pub(super) again: Instant,
    /// True if it has survived an earlier stop. It may never exit.
    stays: bool,
}

impl OwnAllocations {
    pub(crate) fn has_strays(&self) -> bool {
        !self.strays.is_empty()
    }

    /// True if an allocation at an old revision should keep running, because strays block every start here. Once a
    /// stray has survived a stop, only replicas that cannot run elsewhere keep running.
    pub(crate) fn should_outlast_strays(&self, id: AllocId) -> bool {
        let is_global = |own: &OwnAllocation| matches!(own.record.replica.slot, Slot::Node(_));
        let stays = self.strays.values().any(|stray| stray.stays);
        let own = self.map.get(&id).filter(|own| own.may_run());
        !self.strays.is_empty() && own.is_some_and(|own| !stays || is_global(own))
    }

    /// Stops a stray. The command is repeated until the driver confirms the exit.
    pub(crate) fn stop_stray(&mut self, call: &mut Call<'_>, id: AllocId) {
        let stop = default_stop_policy();
        let stays = self.strays.contains_key(&id);
        self.strays.insert(id, Stray { again: call.now + stop.grace + RESEND, stays });
        call.command(DriverCommand::Stop { alloc: id, stop });
    }

    /// Handles the exit of a stray. After the last one, updates that were blocked can continue.
    pub(super) fn on_stray_exited(&mut self, call: &mut Call<'_>, id: AllocId) {
        if self.strays.remove(&id).is_some() && self.strays.is_empty() {
            call.effects.push(Effect::ExamineOutdated);
        }
        self.on_unknown_workload(call, id);
    }

    /// Repeats the stop of overdue strays. A stray may never exit, so the node gives up the blocked claims, and other
    /// nodes can take them.
    pub(crate) fn run_stray_timers(&mut self, call: &mut Call<'_>) {
        let late = self.strays.iter().filter(|(_, stray)| stray.again <= call.now);
        let late: Vec<AllocId> = late.map(|(id, _)| *id).collect();
        if late.is_empty() {
            return;
        }
        let is_due = |own: &OwnAllocation| own.after.is_empty() && own.start_at <= call.now + LAZY_DELAY;
        let waiting = self.select(|own| own.record.phase == Phase::Pending && is_due(own));
        let why = "a leftover replica runs here and has not stopped yet; nothing starts beside it";
        call.effects.extend(waiting.into_iter().map(|id| Effect::GiveUp(id, why.into())));
        for id in late {
            self.stop_stray(call, id);
        }
        call.effects.push(Effect::ExamineOutdated);
    }
}
