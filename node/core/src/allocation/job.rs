//! The rules for an allocation that runs a job: its timeout, and the verdict on its exit.

use alloc::format;
use alloc::string::String;

use dunlin_gossip::model::{AllocId, Job, Phase};
use dunlin_gossip::time::{Duration, Instant};

use super::restart::Verdict;
use super::state::Trigger;
use super::stop_state::Cause;
use super::{Call, Effect, OwnAllocation, OwnAllocations, Urgency};
use crate::contract::Exit;

/// The time that a driver gets to report an exit, once the agent finds that a job's timeout has passed.
const EXIT_REPORT_TIME: Duration = Duration::from_millis(250);

/// The timeout of a job. It counts from the first start on this node, and spans all later runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum JobTimer {
    /// The allocation has no timeout, or has not started yet.
    Unset,
    Running(Instant),
    /// The timeout has passed, but the job may have ended in time while the agent stalled. That report gets until then.
    AwaitsReport(Instant),
    /// The job did not finish in time.
    Expired,
}

impl JobTimer {
    pub(super) const fn due(self) -> Option<Instant> {
        match self {
            Self::Running(at) | Self::AwaitsReport(at) => Some(at),
            Self::Unset | Self::Expired => None,
        }
    }
}

impl OwnAllocation {
    /// The job that this allocation runs.
    pub(crate) fn job(&self) -> Option<&Job> {
        self.service.as_ref()?.mode.job()
    }

    /// Adjusts the restart verdict for a job: the slot has succeeded, is retried, or has failed permanently.
    pub(super) fn job_verdict(&mut self, verdict: Verdict, exit: Exit) -> Verdict {
        let Some(job) = self.job() else { return verdict };
        let limit = job.backoff_limit;
        match exit {
            Exit::Code(code) => self.code = Some(code),
            // Shells report a signal as 128 plus its number.
            Exit::Signal(signal) => self.code = Some(signal.saturating_add(128)),
            Exit::OutOfMemory => self.code = Some(128 + 9),
            Exit::Lost => {}
        }
        match verdict {
            _ if exit.is_success() => Verdict::Final(true),
            Verdict::Restart(_) if self.job_timer == JobTimer::Expired || self.record.restarts >= limit => {
                Verdict::Final(false)
            }
            // Fail the slot instead of moving it: the job would do no better on another node.
            Verdict::Exhausted => Verdict::Final(false),
            Verdict::Restart(_) | Verdict::Final(_) => verdict,
        }
    }

    /// The prefix for the exit description of a run that timed out. Empty otherwise.
    pub(super) fn timeout_prefix(&self) -> String {
        match (self.job_timer, self.job().and_then(|job| job.timeout)) {
            (JobTimer::Expired, Some(limit)) => format!("not done within {} s: ", limit.as_secs()),
            _ => String::new(),
        }
    }

    /// Starts the job's timeout, unless it is already running. `spent` is zero for a new run, and the time since the
    /// claim for an adopted one.
    pub(super) fn start_job_timer(&mut self, now: Instant, spent: Duration) {
        if let (JobTimer::Unset, Some(timeout)) = (self.job_timer, self.job().and_then(|job| job.timeout)) {
            self.job_timer = JobTimer::Running(now + timeout.saturating_sub(spent));
        }
    }
}

impl OwnAllocations {
    /// Fails a slot of a job whose timeout has expired.
    pub(super) fn enforce_job_timeout(&mut self, call: &mut Call<'_>, id: AllocId) {
        let Some(own) = self.map.get_mut(&id) else { return };
        if own.stop.is_interrupted() || own.job_timer.due().is_none_or(|at| at > call.now) {
            return;
        }

        if own.is_running() && matches!(own.job_timer, JobTimer::Running(_)) {
            own.job_timer = JobTimer::AwaitsReport(call.now + EXIT_REPORT_TIME);
        } else if own.is_running() {
            own.job_timer = JobTimer::Expired;
            self.interrupt(call, id, Cause::Timeout);
        } else if own.record.phase == Phase::Pending && own.attempt > 0 {
            own.job_timer = JobTimer::Expired;
            own.record.detail = format!("{}{}", own.timeout_prefix(), own.record.detail);
            own.step(Trigger::ExitFailed);
            self.publish(call, id, Urgency::Now);
            call.effects.push(Effect::Finished);
        }
    }
}
