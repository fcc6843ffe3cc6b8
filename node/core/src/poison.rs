//! Skips poison records: records that have made this node panic.
//!
//! A handler that panics on a record would panic again on every start, and on every node of the same version. So after
//! a panic, the shell looks up which record was being processed. It drops the node, whose state can no longer be
//! trusted, and boots a new one from disk that does not decode that record. The record stays in the replicated state,
//! where it is stored, hashed and forwarded like any other. A skipped record never stops a running workload.
//!
//! The shell holds the current record in an atomic, not in a field of the node, because a node can panic while it is
//! being constructed.
//!
//! This module does not interpret or drop records.

use alloc::collections::BTreeSet;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::state::State;
use dunlin_gossip::wire::RecordId;

/// The records that this node skips.
#[derive(Clone, Debug, Default)]
pub(crate) struct Skip {
    /// The hashes of the records that have made this node panic.
    hashes: BTreeSet<u64>,
    /// The registers that hold one of them.
    pub(crate) registers: BTreeSet<RecordId>,
}

impl Skip {
    pub(crate) const fn new(hashes: BTreeSet<u64>) -> Self {
        Self { hashes, registers: BTreeSet::new() }
    }

    /// True if a register holds a poison record and must not be decoded. Updates `registers` accordingly.
    pub(crate) fn should_skip(&mut self, id: &RecordId, state: &State) -> bool {
        if self.hashes.is_empty() || planted(Bug::LeftOutForgotten) {
            return false;
        }
        let is_left_out = state.siblings(id).iter().any(|record| self.hashes.contains(&record.hash()));
        if is_left_out {
            self.registers.insert(id.clone());
        } else {
            self.registers.remove(id);
        }
        is_left_out
    }
}

/// The message of a panic that a test has planted. The simulator uses it to distinguish such a panic from a real one.
pub const PLANTED_PANIC: &str = "a poison record was swallowed (as a test asked for)";

/// Panics if a service's `POISON_FOR_TESTS` variable equals `place`, which is `read` or `act`.
#[cfg(debug_assertions)]
pub(crate) fn panic_if_poisoned_for_tests(service: &dunlin_gossip::model::Service, place: &str) {
    assert!(service.spec.environment.get("POISON_FOR_TESTS").is_none_or(|wanted| wanted != place), "{PLANTED_PANIC}");
}

/// Does nothing in a release build.
#[cfg(not(debug_assertions))]
pub(crate) const fn panic_if_poisoned_for_tests(_service: &dunlin_gossip::model::Service, _place: &str) {}
