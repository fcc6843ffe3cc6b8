//! Tells a process that a slow host holds up from one that hangs.
//!
//! Replacing a process that waits for a CPU or a disk only adds load, and its successor waits as well. So a process
//! that has missed its timeout gets more time while the kernel shows it runnable or waiting for a disk.

use std::fs;
use std::time::Duration;

/// The pause between two calls of [`Patience::should_wait`].
pub const POLL: Duration = Duration::from_secs(1);
/// The most polls that a process gets, because it may spin, or its disk may be dead. A guess.
const MAX_POLLS: u32 = 60;

/// The extra time of one process that is late with one answer.
#[derive(Debug, Default)]
pub struct Patience {
    polls: u32,
    was_asleep: bool,
}

impl Patience {
    /// True if the caller should wait for the answer for another [`POLL`]. False if the process hangs.
    pub fn should_wait(&mut self, pid: u32) -> bool {
        self.record(is_held_up(pid))
    }

    fn record(&mut self, is_held_up: bool) -> bool {
        // A sleeping process may have answered a moment ago, so it hangs only if the next poll finds it asleep too.
        let hangs = self.was_asleep && !is_held_up;
        self.was_asleep = !is_held_up;
        self.polls = self.polls.saturating_add(1);
        !hangs && self.polls <= MAX_POLLS
    }
}

/// True if a thread of the process runs, or waits for a CPU or a disk.
fn is_held_up(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let mut stats = threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
    // The state follows the name, which may contain parentheses.
    stats.any(|stat| stat.rsplit_once(") ").is_some_and(|(_, fields)| fields.starts_with(['R', 'D'])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_hangs_once_two_polls_in_a_row_find_it_asleep() {
        let mut patience = Patience::default();
        let verdicts = [false, true, false, false].map(|is_held_up| patience.record(is_held_up));
        assert_eq!(verdicts, [true, true, true, false]);
    }

    #[test]
    fn held_up_process_gets_a_bounded_number_of_polls() {
        let mut patience = Patience::default();
        assert_eq!((0..1_000).find(|_| !patience.record(true)), Some(MAX_POLLS));
    }

    #[test]
    fn running_process_is_held_up_and_a_missing_one_is_not() {
        assert!(is_held_up(std::process::id()));
        assert!(!is_held_up(u32::MAX));
    }
}
