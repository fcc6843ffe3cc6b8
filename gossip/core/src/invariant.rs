//! Assertions for the steps that could give data a second writer, or destroy it.
//!
//! The code that decides such a step has its own conditions. Just before the step, an assertion states the safe state
//! in other terms, so it fails only if dunlin has a bug. A build with debug assertions then panics, which stops the
//! test. A release build gets a [`Violation`]: the caller skips the step, and the shell's [reporter](set_reporter)
//! logs the cause.

use alloc::boxed::Box;
use core::fmt;

use once_cell::race::OnceBox;

use crate::canary::{Bug, planted};

static REPORTER: OnceBox<fn(Violation)> = OnceBox::new();

/// Sets the function that gets each violation in this process. Later calls have no effect.
///
/// Many steps have no output for a refusal: a start just waits, and a lease just expires. So the report takes this way
/// past the outputs of the core. No decision depends on it.
pub fn set_reporter(report: fn(Violation)) {
    REPORTER.get_or_init(|| Box::new(report));
}

/// An invariant of a page in `docs/src/design`. Search for its name to find its assertions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Invariant {
    /// `majority.md`: no two nodes hold a lease at the same moment.
    OneLeaseHolder,
    /// `failover.md`, 1: at most one node has unfrozen containers with an armed group's data.
    OneWriter,
    /// `failover.md`, 2: after a takeover, the old home starts and thaws nothing with its data.
    OldHomeBarred,
    /// `failover.md`, 3: a takeover loses at most 60 s of writes, plus one lease.
    BoundedLoss,
    /// `failover.md`, 4: a home that renews its lease is not replaced.
    HealthyHomeStays,
    /// `data.md`, 1: a copy that is started or restored is a state that the whole group had.
    WholeState,
    /// `data.md`, 2: a cut that the standby has acknowledged survives its crash.
    DurableCut,
    /// `data.md`, 3: only the present home feeds a copy, and never from an older state than that copy.
    CurrentSource,
    /// `data.md`, 4: a node saves data as a point before it replaces or deletes that data.
    SavedFirst,
    /// `data.md`, 5: writes that the live data lacks stay until an operator deletes them.
    ForksStay,
    /// `backups.md`, 1: data goes only after the last backup that names it.
    WholeBackups,
}

impl Invariant {
    /// Asserts a fact on which this invariant rests. `fact` says what should be true.
    ///
    /// # Errors
    /// The fact is false, in a release build.
    ///
    /// # Panics
    /// The fact is false, in a build with debug assertions.
    #[track_caller]
    pub fn check(self, is_true: bool, fact: &'static str) -> Result<(), Violation> {
        // A planted bug has to do its harm, because it tests whether the simulator's own checks notice that.
        if is_true || Bug::ALL.iter().any(|bug| planted(*bug)) {
            return Ok(());
        }
        let violation = Violation { invariant: self, fact };
        if let Some(report) = REPORTER.get() {
            report(violation);
        }
        if cfg!(debug_assertions) {
            panic!("{violation}");
        }
        Err(violation)
    }
}

/// The reason to refuse a step that would break an invariant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Violation {
    invariant: Invariant,
    fact: &'static str,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "please report this bug in dunlin: {:?} requires that {}", self.invariant, self.fact)
    }
}

impl core::error::Error for Violation {}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    #[test]
    fn only_a_false_fact_is_reported_and_stops_the_step() {
        static REPORTED: Mutex<Vec<&str>> = Mutex::new(Vec::new());
        set_reporter(|violation| REPORTED.lock().expect("no panic").push(violation.fact));

        assert_eq!(Invariant::OneWriter.check(true, "a true fact"), Ok(()));
        let outcome = std::panic::catch_unwind(|| Invariant::OneWriter.check(false, "a false fact"));
        assert_eq!(outcome.is_err(), cfg!(debug_assertions));
        assert!(!matches!(outcome, Ok(Ok(()))));
        assert_eq!(*REPORTED.lock().expect("no panic"), ["a false fact"]);
    }
}
