//! Steps the state of an own allocation, and shortens the details that it reports.

use alloc::string::String;

use dunlin_gossip::time::{Duration, Instant};

use super::state::{Next, Trigger, next};
use super::stop_state::StopEvent;
use super::{AddressState, OwnAllocation};

/// An unanswered command is repeated after this time. For a stop, the grace period is added.
pub(crate) const RESEND: Duration = Duration::from_secs(30);
/// A start fails if it is still unanswered after this many repetitions.
pub(crate) const MAX_RESENDS: u32 = 10;
/// The most characters of detail text in a record.
const MAX_DETAIL: usize = 200;

impl OwnAllocation {
    /// Applies a trigger. Returns false if the table gives no next phase for it.
    pub(super) fn step(&mut self, trigger: Trigger) -> bool {
        match next(self.record.phase, trigger) {
            Next::Phase(phase) => {
                self.record.phase = phase;
                true
            }
            Next::Removed | Next::Ignored => false,
        }
    }

    pub(super) fn mark_ready(&mut self, now: Instant) {
        self.ready_at.get_or_insert(now);
        self.record.ready = self.address == AddressState::Usable;
        self.record.ready_once = true;
        if self.record.ready {
            // The detail describes how the previous run ended.
            self.record.detail.clear();
        }
        self.well = true;
        if let Some(port_scan) = &mut self.port_scan {
            port_scan.scan_now(now);
        }
    }

    /// Resets the state of a run that has ended.
    pub(super) fn reset_run(&mut self, detail: String) {
        self.record.ready = false;
        self.record.detail = detail;
        self.health = None;
        self.side_check = None;
        self.merged_check = None;
        self.empty_mounts = 0;
        self.is_first_run = false;
        self.record.image_health = None;
        self.unhealthy_since = None;
        self.resend = None;
        self.stop.apply(StopEvent::RunEnded);
        self.is_paused = false;
        self.well = false;
        self.address = AddressState::Usable;
        self.is_adopted = false;
        self.has_ended_unobserved = false;
    }
}

/// Cuts the middle out of a long message. Its start says what failed, and an engine puts the cause at the end.
pub(crate) fn shorten(text: &str) -> String {
    let all = || text.chars().map(|c| if c.is_control() { ' ' } else { c });
    let length = all().count();
    if length <= MAX_DETAIL {
        return all().collect();
    }
    all().take(MAX_DETAIL / 2).chain(['…']).chain(all().skip(length - MAX_DETAIL / 2)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_message_keeps_its_start_and_the_cause_at_its_end() {
        let short = shorten(&alloc::format!("the engine refused: {}: no such chain", "x".repeat(500)));
        assert!(short.starts_with("the engine refused: "));
        assert!(short.ends_with(": no such chain"));
        assert_eq!(short.chars().count(), MAX_DETAIL + 1);
    }
}
