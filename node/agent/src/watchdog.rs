//! Detects a stuck loop, logs its state, and restarts the agent.
//!
//! A thread outside the runtime polls the loop's pulse. A turn never waits for a disk, a peer or a process, so a turn
//! that computes or sleeps for five seconds will not end by itself. The watchdog logs what woke the loop, the queue
//! lengths and the state of each thread. Then it re-executes the program with the same arguments. The process id stays
//! the same, so a service manager notices nothing. Workloads keep running under their keepers and are adopted.
//!
//! Time in which the host starves the loop does not count ([`blame`]). The watchdog counts polls instead of time, so a
//! suspended machine does not look like a stuck loop either. An idle loop never causes a restart.

mod blame;

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use blame::{Blame, STUCK_AFTER, Sample};
use parking_lot::Mutex;

/// Interval between two polls.
const POLL: Duration = Duration::from_millis(500);
/// The environment variable that tells the next process why it was started.
pub(crate) const REASON_VARIABLE: &str = "DUNLIN_WAS_STUCK";
/// In test builds only: this variable makes the loop hang once, after the given number of milliseconds.
#[cfg(debug_assertions)]
const STICK: &str = "DUNLIN_TEST_STICK_AFTER_MS";
/// The exit code if `exec` fails. The service manager then restarts the agent.
const EXEC_FAILED: i32 = 70;

#[derive(Clone, Copy, Debug, Default)]
struct Turn {
    number: u64,
    /// The source that woke the loop; none between turns.
    at_work: Option<&'static str>,
    /// The number of network events and of API calls that were waiting when the turn started.
    waiting: [usize; 2],
}

/// The loop's current turn, shared with the watchdog thread.
#[derive(Debug, Default)]
pub(crate) struct Pulse {
    turn: Mutex<Turn>,
    #[cfg(debug_assertions)]
    stick_at: Option<std::time::Instant>,
}

#[cfg(debug_assertions)]
fn stick_at() -> Option<std::time::Instant> {
    let after = std::env::var(STICK).ok()?.parse().ok().map(Duration::from_millis)?;
    Some(std::time::Instant::now() + after)
}

impl Pulse {
    /// Creates the pulse of a loop on the calling thread, and starts the watchdog thread, which runs until the process
    /// exits. `program` is the path to re-execute: after an upgrade replaces the binary, the kernel no longer reports
    /// that path.
    ///
    /// # Errors
    /// The thread cannot be created.
    pub(crate) fn start(program: PathBuf) -> std::io::Result<Arc<Self>> {
        let pulse = Arc::new(Self {
            turn: Mutex::default(),
            #[cfg(debug_assertions)]
            stick_at: stick_at(),
        });
        let watched = Arc::clone(&pulse);
        let loop_thread = nix::unistd::gettid().as_raw();
        thread::Builder::new().name("watchdog".to_owned()).spawn(move || watched.watch(loop_thread, &program))?;
        Ok(pulse)
    }

    /// Starts a turn. The turn lasts until the returned guard is dropped.
    pub(crate) fn start_turn(&self, what: &'static str, waiting: [usize; 2]) -> TurnGuard<'_> {
        {
            let mut turn = self.turn.lock();
            *turn = Turn { number: turn.number.wrapping_add(1), at_work: Some(what), waiting };
        }
        #[cfg(debug_assertions)]
        while self.stick_at.is_some_and(|at| at <= std::time::Instant::now()) {
            thread::park();
        }
        TurnGuard(self)
    }

    fn watch(&self, loop_thread: i32, program: &Path) {
        // The number of the turn that the last poll found running, and its account.
        let mut running: Option<(u64, Blame)> = None;
        loop {
            thread::park_timeout(POLL);
            let turn = *self.turn.lock();
            let Some(what) = turn.at_work else { continue };
            let sample = Sample::take(loop_thread);
            match &mut running {
                Some((number, blame)) if *number == turn.number => {
                    if blame.add(sample) {
                        restart(program, what, turn.waiting);
                    }
                }
                Some(_) | None => running = Some((turn.number, Blame::new(sample))),
            }
        }
    }
}

/// The guard of a running turn.
#[must_use]
#[derive(Debug)]
pub(crate) struct TurnGuard<'a>(&'a Pulse);

impl Drop for TurnGuard<'_> {
    /// Ends the turn, even after a panic over a record. The watchdog does not time the code that follows.
    fn drop(&mut self) {
        self.0.turn.lock().at_work = None;
    }
}

/// Why the watchdog restarted the previous process, if it did.
pub(crate) fn was_stuck() -> Option<String> {
    std::env::var(REASON_VARIABLE).ok()
}

fn restart(program: &Path, what: &str, [events, calls]: [usize; 2]) -> ! {
    let seconds = STUCK_AFTER.as_secs_f32();
    let why = format!(
        "the agent's loop was stuck for at least {seconds} s in a turn caused by {what}, with {events} network events \
         and {calls} API calls waiting; the agent restarted itself"
    );
    tracing::error!("{why}");
    for thread in threads(Path::new("/proc/self/task")) {
        tracing::error!("{thread}");
    }
    let mut command = Command::new(program);
    command.args(std::env::args_os().skip(1)).env(REASON_VARIABLE, &why);
    #[cfg(debug_assertions)]
    command.env_remove(STICK);
    // Restore the limit, because the next agent passes its initial limit on to workloads.
    let _best_effort = dunlin_host::open_files::restore(dunlin_host::open_files::original());
    crate::dns::handover::pass_to(&mut command);
    let error = command.exec();
    tracing::error!(%error, "the agent cannot restart itself and exits");
    std::process::exit(EXEC_FAILED)
}

/// Describes each thread as the kernel reports it: its name, its state, and where in the kernel it waits.
fn threads(tasks: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(tasks).into_iter().flatten().flatten();
    let describe = |entry: std::fs::DirEntry| {
        let read = |file: &str| std::fs::read_to_string(entry.path().join(file)).unwrap_or_default();
        let status = read("status");
        let state = status.lines().find_map(|line| line.strip_prefix("State:")).unwrap_or("unknown").trim().to_owned();
        let name = read("comm");
        let place = read("wchan");
        let place = if matches!(place.trim(), "" | "0") { "in its own code" } else { place.trim() };
        format!("thread {} ({}): {state}, {place}", entry.file_name().to_string_lossy(), name.trim())
    };
    entries.map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turn_ends_when_its_guard_is_dropped() {
        let pulse = Pulse::default();
        let at_work = || pulse.turn.lock().at_work;
        let leave = || {
            let _turn = pulse.start_turn("a driver", [0, 0]);
            at_work()
        };
        assert_eq!((leave(), at_work()), (Some("a driver"), None));
    }

    #[test]
    fn threads_are_described() {
        let all = threads(Path::new("/proc/self/task"));
        assert!(!all.is_empty() && all.iter().all(|thread| thread.starts_with("thread ")), "{all:?}");
    }
}
