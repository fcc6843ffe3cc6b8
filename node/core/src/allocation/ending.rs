//! Describes why a run ended.
//!
//! An allocation's record has only a text for this. So the texts that this module reads back are part of the
//! record's format, and never change. Only listings read them.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};

use dunlin_gossip::model::{ExitKind, LastExit};
use dunlin_gossip::time::Wall;

use super::OwnAllocation;
use super::job::JobTimer;
use super::stop_state::Cause;
use crate::contract::{AllocationEvent, Exit};
use crate::text::bytes;

/// The text that precedes the exit code in the description of a run's end.
const EXITED: &str = "exited with code ";
/// The detail of a replica while it waits for its engine.
const WAITS_FOR_ENGINE: &str = "waits up to 30 s for the container engine to come back";
/// The detail of a replica that has started again after waiting for its engine.
pub(crate) const ENGINE_WAS_AWAY: &str = "the container engine was away";

impl OwnAllocation {
    /// Why the current run ended. If this node stopped the run as unhealthy, the text says so instead of the signal.
    pub(super) fn describe_end(&self, exit: Exit) -> String {
        if self.stop.cause() == Some(Cause::Unhealthy) && self.job_timer != JobTimer::Expired {
            return format!("stopped by dunlin: {}", self.record.detail);
        }
        let how = match (exit, self.spec().map_or(0, |spec| spec.limits.memory_bytes)) {
            (Exit::Code(code), _) => format!("{EXITED}{code}"),
            (Exit::Signal(signal), _) => format!("ended by signal {signal}"),
            (Exit::Lost, _) => "ended while nobody watched".to_string(),
            (Exit::OutOfMemory, 0) => "out of memory (no limit of its own)".to_string(),
            (Exit::OutOfMemory, limit) => format!("out of memory (limit {})", bytes(limit)),
        };
        self.timeout_prefix() + &how
    }

    /// Keeps the end of the current run in the record, where every node finds it.
    pub(super) fn record_exit(&mut self, exit: Exit, detail: String, at: Wall) {
        let kind = if exit == Exit::Lost || self.has_ended_unobserved {
            ExitKind::Unobserved
        } else if exit.is_success() {
            match self.record.last_exit.as_ref().map(|before| before.kind) {
                Some(ExitKind::Success | ExitKind::RepeatedSuccess) => ExitKind::RepeatedSuccess,
                Some(ExitKind::Failure | ExitKind::Unobserved) | None => ExitKind::Success,
            }
        } else {
            ExitKind::Failure
        };
        self.record.last_exit = Some(Box::new(LastExit { at, kind, detail }));
    }
}

/// The exit code in the description of a run's end, for display. An allocation's record has no field for the code.
pub(crate) fn exit_code_in(detail: &str) -> Option<i32> {
    detail.rsplit_once(EXITED)?.1.parse().ok()
}

/// True if a run was stopped or paused for the sake of its data, which is no crash.
pub(crate) fn is_lease_stop(detail: &str) -> bool {
    detail == AllocationEvent::Fenced.to_string() || detail == AllocationEvent::Paused.to_string()
}

/// Rewords the remembered detail of a replica that no longer waits for its engine, for display.
pub(crate) fn describe_past_wait(detail: &str) -> &str {
    if detail == WAITS_FOR_ENGINE { ENGINE_WAS_AWAY } else { detail }
}

/// Why a replica is unhealthy, from the number of failed checks and the result of the last one.
pub(crate) fn describe_failed_checks(count: u32, last: &str) -> String {
    match count {
        0 | 1 => format!("health check failed: {last}"),
        _ => format!("health check failed {count} times: {last}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::allocation::host_faults::MOVE_AFTER;
    use crate::contract::AllocationEvent;

    #[test]
    fn wait_for_the_engine_keeps_its_released_text() {
        assert_eq!(AllocationEvent::EngineLost { patience: MOVE_AFTER }.to_string(), WAITS_FOR_ENGINE);
    }

    #[test]
    fn exit_code_is_read_from_its_released_text() {
        assert_eq!(exit_code_in("exited with code 3"), Some(3));
        assert_eq!(exit_code_in("ended by signal 9"), None);
    }
}
