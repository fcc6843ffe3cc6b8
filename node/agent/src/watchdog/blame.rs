//! Tells a stuck loop from a starved one, by what the kernel reports about the loop's thread.
//!
//! A restart helps only if the loop itself is at fault: it computes without end, or waits for something that never
//! comes. On a host that lacks CPU or memory, a restart only adds load.

use std::fs;
use std::time::Duration;

use super::POLL;

/// A turn is stuck once it has computed or been blocked for this long.
pub(super) const STUCK_AFTER: Duration = Duration::from_millis(4_500);
/// A turn that waits for a disk or for a starved thread is stuck after this long without progress. A guess: a host that
/// swaps still delivers some page within it.
const HOST_PATIENCE: Duration = Duration::from_secs(60);
/// The unit of CPU time in `/proc`. `USER_HZ` is 100 on all supported architectures.
const TICK: Duration = Duration::from_millis(10);

/// The activity of the loop's thread.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Activity {
    /// It runs, or waits for a CPU.
    Runnable,
    /// It waits for a disk or for swap, or perhaps for a lock of another thread that is held up by the host.
    WaitingForHost,
    /// It sleeps, and so do all other threads.
    #[default]
    Blocked,
}

/// The state of the loop's thread at one poll. The default stands for a thread that cannot be observed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sample {
    activity: Activity,
    /// Its CPU time so far, in ticks.
    cpu: u32,
    /// How many pages it has read from a disk or from swap so far.
    major_faults: u64,
}

impl Sample {
    /// Observes a thread of this process.
    pub(super) fn take(thread: i32) -> Self {
        let read = |thread: i32| Self::parse(&fs::read_to_string(format!("/proc/self/task/{thread}/stat")).ok()?);
        let Some(mut sample) = read(thread) else { return Self::default() };
        if sample.activity == Activity::Blocked {
            let watchdog = nix::unistd::gettid().as_raw();
            let entries = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
            let threads = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
            let mut others = threads.filter(|other| *other != watchdog).filter_map(read);
            if others.any(|other| other.activity != Activity::Blocked) {
                sample.activity = Activity::WaitingForHost;
            }
        }
        sample
    }

    /// Parses a thread's `stat` file. The fields follow the name, which may contain spaces and parentheses.
    fn parse(stat: &str) -> Option<Self> {
        let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
        let activity = match *fields.first()? {
            "R" => Activity::Runnable,
            "D" => Activity::WaitingForHost,
            _ => Activity::Blocked,
        };
        let number = |index: usize| fields.get(index)?.parse::<u64>().ok();
        // Only differences matter, so the sum of user and system time may wrap.
        Some(Self { activity, cpu: (number(11)? + number(12)?) as u32, major_faults: number(9)? })
    }
}

/// The time of one turn for which the loop is to blame.
#[derive(Debug)]
pub(super) struct Blame {
    last: Sample,
    /// The time spent computing or blocked.
    own: Duration,
    /// The time for which the thread has waited for the host without any progress.
    waited: Duration,
}

impl Blame {
    /// Starts to account for a turn at its first poll.
    pub(super) const fn new(first: Sample) -> Self {
        Self { last: first, own: Duration::ZERO, waited: Duration::ZERO }
    }

    /// Accounts for one more poll of the same turn. Returns true if the turn is stuck.
    pub(super) fn add(&mut self, sample: Sample) -> bool {
        let last = std::mem::replace(&mut self.last, sample);
        let computed = (TICK * sample.cpu.wrapping_sub(last.cpu)).min(POLL);
        // Paging and reclaim count as the thread's system time, but are the host's work.
        let is_paging = sample.major_faults != last.major_faults;
        if is_paging {
            self.waited = Duration::ZERO;
            return false;
        }
        self.own += if sample.activity == Activity::Blocked { POLL } else { computed };
        let is_waiting = sample.activity == Activity::WaitingForHost && computed.is_zero();
        self.waited = if is_waiting { self.waited + POLL } else { Duration::ZERO };
        self.own >= STUCK_AFTER || self.waited >= HOST_PATIENCE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of polls after which a turn counts as stuck, within an hour. Each poll adds this much CPU time, in
    /// ticks, and this many page faults.
    fn polls_until_stuck(activity: Activity, ticks: u32, faults: u64) -> Option<u32> {
        let sample = |poll: u32| Sample { activity, cpu: poll * ticks, major_faults: u64::from(poll) * faults };
        let mut blame = Blame::new(sample(0));
        (1..7_200).find(|poll| blame.add(sample(*poll)))
    }

    #[test]
    fn spinning_or_blocked_turn_is_stuck_after_nine_polls() {
        assert_eq!(polls_until_stuck(Activity::Runnable, 50, 0), Some(9));
        assert_eq!(polls_until_stuck(Activity::Blocked, 0, 0), Some(9));
    }

    #[test]
    fn starved_turn_is_charged_only_its_cpu_time() {
        assert_eq!(polls_until_stuck(Activity::Runnable, 0, 0), None);
        assert_eq!(polls_until_stuck(Activity::Runnable, 1, 0), Some(450));
    }

    #[test]
    fn swapping_turn_is_not_stuck() {
        assert_eq!(polls_until_stuck(Activity::WaitingForHost, 5, 1), None);
    }

    #[test]
    fn turn_that_waits_for_a_dead_disk_is_stuck_after_a_minute() {
        assert_eq!(polls_until_stuck(Activity::WaitingForHost, 0, 0), Some(120));
    }

    #[test]
    fn stat_gives_state_major_faults_and_cpu_time() {
        let sample = Sample::parse("7 (a) b) D 4 7 7 0 -1 64 900 0 31 0 200 12 0 0 20 0").expect("a sample");
        assert_eq!((sample.activity, sample.major_faults, sample.cpu), (Activity::WaitingForHost, 31, 212));
        assert_eq!(Sample::take(nix::unistd::gettid().as_raw()).activity, Activity::Runnable);
    }
}
