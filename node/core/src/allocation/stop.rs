//! Stops runs. An allocation is either given up, which is final, or interrupted, which keeps its claim.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, ContainerOption, Phase, ServiceKey, StopPolicy, Workload};
use dunlin_gossip::time::{Duration, Instant};

use super::run::RESEND;
use super::state::{Next, Trigger, next};
use super::stop_state::{Cause, Grace, StopEvent};
use super::uptime::MIN_UPTIME;
use super::{Call, Effect, OwnAllocation, OwnAllocations, Urgency};
use crate::contract::{AllocationEvent, ClaimEvent, DriverCommand};
use crate::text::node_name;
use crate::view::View;
use crate::view::mounts::keeps_data;

/// The longest grace period of a container that has nothing to save. A guess.
const SHORT_GRACE: Duration = Duration::from_secs(1);

/// The stop policy for a workload whose service is unknown.
pub(crate) fn default_stop_policy() -> StopPolicy {
    StopPolicy { signal: "SIGTERM".into(), grace: Duration::from_secs(10) }
}

impl OwnAllocation {
    fn stop_policy(&self, view: &View) -> StopPolicy {
        let mut policy = self.spec().map_or_else(default_stop_policy, |spec| spec.stop.clone());
        match self.stop.grace() {
            Grace::Full => {}
            Grace::Short => policy.grace = policy.grace.min(SHORT_GRACE),
            Grace::Zero => return StopPolicy { signal: "SIGKILL".into(), grace: Duration::ZERO },
        }
        // An operator's stop may have its own grace period.
        if let Some(grace) = view.stop_of(&self.record.replica.service).and_then(|stopped| stopped.grace) {
            policy.grace = grace;
        }
        policy
    }

    /// The time from its stop command until the driver kills it. `pre_stop` hooks get a grace period of their own.
    pub(crate) fn time_to_stop(&self, view: &View) -> Duration {
        let options = self.spec().map(|spec| spec.workload.options()).unwrap_or_default();
        let has_hooks = options.iter().any(|option| matches!(option, ContainerOption::PreStop(_)));
        self.stop_policy(view).grace.saturating_mul(if has_hooks { 2 } else { 1 })
    }

    /// True for a container that has just started, was never ready, and writes no persistent data.
    fn has_nothing_to_save(&self, now: Instant) -> bool {
        let Some(spec) = self.spec().filter(|spec| matches!(spec.workload, Workload::Docker(_))) else { return false };
        let is_young = self.record.phase == Phase::Starting || now.since(self.started) < MIN_UPTIME;
        is_young && !self.record.ready_once && self.job().is_none() && !keeps_data(&self.record.replica, spec)
    }
}

impl OwnAllocations {
    /// Gives an allocation up permanently. It leaves DNS at once, and gets its stop command when cached answers have
    /// expired. Its resources stay reserved until the driver confirms the exit.
    pub(crate) fn give_up(&mut self, call: &mut Call<'_>, id: AllocId, why: &str) {
        let Some(own) = self.map.get(&id) else { return };
        self.give_up_after(call, id, why, own.linger_if_ready(call), Grace::Full);
    }

    /// Gives an allocation up without waiting for cached DNS answers. Use it where running any longer is unsafe.
    pub(crate) fn give_up_at_once(&mut self, call: &mut Call<'_>, id: AllocId, why: &str) {
        self.give_up_after(call, id, why, Duration::ZERO, Grace::Full);
    }

    /// Gives an allocation up because the claim of `winner` is the better one.
    ///
    /// The first process of a container ignores signals for which it has no handler yet. A container that is stopped
    /// right after its start would therefore hold its ports for the whole grace period.
    pub(crate) fn yield_claim(&mut self, call: &mut Call<'_>, id: AllocId, winner: NodeId) {
        let Some(own) = self.map.get(&id) else { return };
        let grace = if own.has_nothing_to_save(call.now) { Grace::Short } else { Grace::Full };
        let why = format!("{} runs this replica instead", node_name(call.view, winner));
        self.give_up_after(call, id, &why, own.linger_if_ready(call), grace);
    }

    fn give_up_after(&mut self, call: &mut Call<'_>, id: AllocId, why: &str, linger: Duration, grace: Grace) {
        let Some(own) = self.map.get_mut(&id) else { return };
        let replica = own.record.replica.clone();
        match next(own.record.phase, Trigger::Stop) {
            Next::Ignored => return,
            Next::Phase(phase) if phase == own.record.phase => return,
            Next::Removed => self.remove(call, id),
            Next::Phase(phase) => {
                own.record.phase = phase;
                own.record.ready = false;
                own.record.detail = String::from(why);
                own.health = None;
                own.end_pull();
                own.resends = 0;
                if call.view.has_one_try(&replica.service) {
                    call.effects.push(Effect::Finished);
                }
                self.publish(call, id, Urgency::Now);
                self.send_stop_after(call, id, linger, grace);
            }
        }
        call.report(&replica, ClaimEvent::GivenUp { detail: why.into() });
    }

    /// Sends the stop command of an allocation that is given up, once `linger` has passed.
    pub(super) fn send_stop_after(&mut self, call: &mut Call<'_>, id: AllocId, linger: Duration, grace: Grace) {
        let Some(own) = self.map.get_mut(&id) else { return };
        own.stop.apply(StopEvent::GiveUp { grace, lingers: !linger.is_zero() });
        if linger.is_zero() {
            self.send_stop(call, id);
        } else {
            own.resend = Some(call.now + linger);
        }
    }

    /// Stops the current run, and keeps the claim.
    pub(super) fn interrupt(&mut self, call: &mut Call<'_>, id: AllocId, cause: Cause) {
        let Some(own) = self.map.get_mut(&id) else { return };
        own.stop.apply(StopEvent::Interrupt(cause));
        self.send_stop(call, id);
    }

    /// Sends the stop command, and repeats it until the driver reports the exit.
    pub(super) fn send_stop(&mut self, call: &mut Call<'_>, id: AllocId) {
        let Some(own) = self.map.get_mut(&id) else { return };
        let stop = own.stop_policy(call.view);
        own.stop.apply(StopEvent::SendStop);
        own.resend = (!planted(Bug::StopSentOnce)).then_some(call.now + stop.grace + RESEND);
        call.command(DriverCommand::Stop { alloc: id, stop });
    }

    /// Repeats the stop commands of a service whose stop has its own grace period. The driver keeps the earlier end.
    pub(crate) fn hasten_stops(&mut self, call: &mut Call<'_>, service: &ServiceKey) {
        if call.view.stop_of(service).is_none_or(|stopped| stopped.grace.is_none()) {
            return;
        }
        let stopping: Vec<AllocId> = self.select(|own| {
            own.record.replica.service == *service && own.record.phase == Phase::Stopping && !own.stop.is_lingering()
        });
        for id in stopping {
            self.send_stop(call, id);
        }
    }

    /// Stops a run that must not use its data now. `is_overtaken` is true if its further writes would be lost.
    ///
    /// The claim stays, because a node that is cordoned could not claim the replica again. That is safe: the next start
    /// has to pass the failover of the data, like any other.
    pub(crate) fn fence(&mut self, call: &mut Call<'_>, id: AllocId, is_overtaken: bool) {
        let Some(own) = self.map.get_mut(&id) else { return };
        let is_new = own.record.phase != Phase::Stopping && own.stop.cause() != Some(Cause::Fenced);
        let is_more_urgent = is_overtaken && own.stop.grace() != Grace::Zero;
        if is_new {
            own.stop.apply(StopEvent::Interrupt(Cause::Fenced));
            own.resends = 0;
            own.record.ready = false;
            own.record.detail = AllocationEvent::Fenced.to_string();
            call.report(&own.record.replica, AllocationEvent::Fenced);
        } else if !is_more_urgent {
            return;
        }
        if is_overtaken {
            own.stop.apply(StopEvent::Overtake);
        }

        if is_new {
            self.publish(call, id, Urgency::Now);
        }
        self.send_stop(call, id);
    }

    /// Stops an allocation whose lease is about to expire. It cannot wait for cached DNS answers any longer.
    pub(crate) fn on_lease_expiring(&mut self, call: &mut Call<'_>, id: AllocId) {
        let Some(own) = self.map.get(&id) else { return };
        if own.stop.is_lingering() {
            self.send_stop(call, id);
        } else if own.record.phase.is_live() {
            self.give_up_at_once(call, id, "too few nodes respond: its lease could not be renewed");
        }
    }

    /// Kills an allocation, whatever deadline its keeper has. `owner` holds the lease, and may be running the replica.
    pub(crate) fn on_lease_lost(&mut self, call: &mut Call<'_>, id: AllocId, owner: NodeId) {
        let Some(own) = self.map.get_mut(&id) else { return };
        if own.record.phase == Phase::Stopping {
            own.stop.apply(StopEvent::Overtake);
            self.send_stop(call, id);
        } else {
            let why = format!("{owner:?} has its lease; this node's clock stood still");
            self.give_up_after(call, id, &why, Duration::ZERO, Grace::Zero);
        }
    }
}
