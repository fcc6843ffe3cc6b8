//! Handles the end of a run: the allocation restarts, ends, or is removed.

use alloc::boxed::Box;
use alloc::string::ToString;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::model::{AllocId, Phase, RefusalReason};
use dunlin_gossip::time::{Duration, Wall};
use dunlin_gossip::wire::RecordId;

use super::host_faults::MOVE_AFTER;
use super::job::JobTimer;
use super::restart::Verdict;
use super::state::{Next, Trigger, next};
use super::stop_state::Cause;
use super::{Call, Durability, Effect, OwnAllocation, OwnAllocations, Urgency};
use crate::contract::{AllocationEvent, Exit};

/// The driver's report that a run has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunEnd {
    pub(crate) attempt: u32,
    pub(crate) exit: Exit,
    pub(crate) at: Wall,
}

impl OwnAllocation {
    /// Applies the restart policy to the end of the current run.
    fn judge_exit(&mut self, call: &Call<'_>, exit: Exit) -> Verdict {
        self.uptime.end(call.now);
        let ran = call.now.since(self.started);
        let verdict = match &self.service {
            Some(_) if self.is_final_crash(call.view, exit) => Verdict::Final(false),
            Some(service) => self.restarts.on_exit(&service.spec.restart, exit, ran, self.well),
            None => Verdict::Exhausted,
        };
        match self.job_verdict(verdict, exit) {
            Verdict::Exhausted if self.has_unpublished_home(call) => Verdict::Restart(MOVE_AFTER),
            verdict => verdict,
        }
    }
}

impl OwnAllocations {
    /// Handles the end of a run. `lacks_lease` is true if its data needs a lease that this node does not hold.
    pub(crate) fn on_exited(&mut self, call: &mut Call<'_>, id: AllocId, end: RunEnd, lacks_lease: bool) {
        let Some(own) = self.map.get_mut(&id) else { return self.on_stray_exited(call, id) };
        if own.record.phase == Phase::Stopping {
            return self.remove(call, id);
        }
        if end.attempt != own.attempt || !own.may_run() || planted(Bug::ExitIgnored) {
            return;
        }

        let is_guard_kill = end.exit.is_kill() && (own.is_paused || lacks_lease);
        if is_guard_kill {
            own.record.detail = AllocationEvent::Fenced.to_string();
        }
        let is_blameless = is_guard_kill || matches!(own.stop.cause(), Some(Cause::Address | Cause::Fenced));
        // A job's timeout expires only once, so another run would have none.
        let is_last_run = own.job_timer == JobTimer::Expired || call.view.has_one_try(&own.record.replica.service);
        if is_blameless && !is_last_run {
            self.restart_at_once(call, id);
        } else {
            self.follow_restart_policy(call, id, end.exit, end.at);
        }
    }

    /// Ends a claim whose container exists only for its volumes, with the result of the replica's last run.
    pub(crate) fn on_created(&mut self, call: &mut Call<'_>, id: AllocId, attempt: u32) {
        let Some(own) = self.map.get_mut(&id) else { return };
        if attempt != own.attempt || own.record.phase != Phase::Starting {
            return;
        }
        let Some(end) = call.view.find_end_of_lender(&own.record).cloned() else {
            // A request has brought the replica back meanwhile, or has removed the last user of its volumes.
            return self.restart_at_once(call, id);
        };

        // The endpoint tells its users that it has a container.
        own.set_endpoint(None, &call.config.header, call.now);
        own.end_pull();
        own.reset_run(end.detail);
        own.step(if end.succeeded { Trigger::ExitOk } else { Trigger::ExitFailed });
        own.code = end.code;
        own.record.lends_volumes = true;
        own.durability = Durability::Staged;

        let service = own.record.replica.service.clone();
        self.publish(call, id, Urgency::Now);
        call.effects.extend([Effect::Sweep, Effect::Finished, Effect::RunEnded(service)]);
        self.start_successors(call, id);
    }

    /// Starts the next run of a replica that was stopped because of its addresses, or of the lease of its data.
    fn restart_at_once(&mut self, call: &mut Call<'_>, id: AllocId) {
        let Some(own) = self.map.get_mut(&id) else { return };
        let detail = core::mem::take(&mut own.record.detail);
        own.reset_run(detail);
        own.step(Trigger::Restart);
        own.start_at = call.now;
        own.record.restarts = own.record.restarts.saturating_add(1);

        let service = own.record.replica.service.clone();
        self.publish(call, id, Urgency::Now);
        call.effects.extend([Effect::RunEnded(service), Effect::TryStart(id)]);
    }

    fn follow_restart_policy(&mut self, call: &mut Call<'_>, id: AllocId, exit: Exit, wall: Wall) {
        let Some(own) = self.map.get_mut(&id) else { return };
        let was_interrupted = own.stop.is_interrupted();
        // A run that this node stopped has not finished its work. Even a clean exit counts as SIGTERM.
        let exit = if was_interrupted && exit.is_success() { Exit::Signal(15) } else { exit };
        let verdict = own.judge_exit(call, exit);

        let detail = own.describe_end(exit);
        if verdict == Verdict::Final(true) {
            own.finish_first_start();
        } else {
            own.record_exit(exit, detail.clone(), wall);
            own.fail_first_start(id, exit, &detail, call.now, wall);
        }
        own.reset_run(detail.clone());
        // The rollout counted the failed health check when it happened, perhaps in an earlier attempt. Do not count the
        // restart too, unless the check did not count because of a migration.
        let is_counted =
            was_interrupted && matches!(verdict, Verdict::Restart(_)) && !call.view.may_be_migrating(&own.record);
        // The new version is not to blame, and only it can finish its migration.
        let is_cut_short = !was_interrupted && exit.is_from_outside() && call.view.may_roll_back_on_data(&own.record);
        if verdict != Verdict::Final(true) && !is_counted && !is_cut_short {
            self.count_failure(call, id, &detail, wall);
        }

        let Some(own) = self.map.get_mut(&id) else { return };
        let replica = own.record.replica.clone();
        match verdict {
            Verdict::Restart(delay) => {
                own.step(Trigger::Restart);
                own.start_at = call.now + if planted(Bug::RestartTimerLost) { Duration::MAX } else { delay };
                own.record.restarts = own.record.restarts.saturating_add(1);
                call.effects.push(Effect::Crashed(id, Box::new(own.record.clone()), wall));
                self.publish(call, id, Urgency::Now);
            }
            Verdict::Final(has_succeeded) => {
                own.step(if has_succeeded { Trigger::ExitOk } else { Trigger::ExitFailed });
                own.record.lends_volumes = own.job().is_none() && call.view.has_volume_users(&replica.service);
                own.durability = Durability::Staged;
                self.publish(call, id, Urgency::Now);
                call.effects.extend([Effect::Sweep, Effect::Finished]);
                self.start_successors(call, id);
            }
            Verdict::Exhausted => {
                // The refusal lets the next owner know whether the replica was ever ready.
                let was_ready = own.record.ready_once || own.was_ready;
                let reason = if was_ready { RefusalReason::RestartsExhausted } else { RefusalReason::NeverReady };
                self.refuse(call, id, reason, wall);
                self.remove(call, id);
            }
        }

        let event =
            if exit.is_success() { AllocationEvent::Exited { detail } } else { AllocationEvent::Crashed { detail } };
        call.report(&replica, event);
        call.effects.extend([Effect::RunEnded(replica.service), Effect::TryStart(id)]);
    }

    /// Removes an allocation that no longer runs: deletes its record and starts the allocations that waited for it.
    pub(super) fn remove(&mut self, call: &mut Call<'_>, id: AllocId) {
        let Some(own) = self.map.remove(&id) else { return };
        debug_assert_eq!(next(own.record.phase, Trigger::Gone), Next::Removed);
        if !planted(Bug::ClaimLeftBehind) {
            self.stage(RecordId::allocation(call.config.me, id), None);
        }
        if own.attempt > 0 {
            self.dispose_of(call, id, &own);
        }
        call.effects.push(Effect::Removed(id, Box::new(own.record)));
        self.start_successors(call, id);
    }

    /// Starts the allocations that waited for this one to end.
    fn start_successors(&mut self, call: &mut Call<'_>, id: AllocId) {
        if planted(Bug::SuccessorForgotten) {
            return;
        }
        for (successor, own) in &mut self.map {
            if own.after.remove(&id) {
                call.effects.push(Effect::TryStart(*successor));
            }
        }
    }
}
