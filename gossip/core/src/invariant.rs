//! Assertions for the steps that could give data a second writer, or destroy it.
//!
//! The code that decides such a step has its own conditions. Just before the step, an assertion states the safe state
//! in other terms, so it fails only if dunlin has a bug. A build with debug assertions then panics, which stops the
//! test. A release build gets a [`Violation`]: the caller skips the step, and reports the cause.

use core::fmt;

use crate::canary::{Bug, planted};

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
