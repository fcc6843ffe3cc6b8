//! Records whose meaning is left out on this node, and which record is at hand.
//!
//! A handler that panics over a record would do so again on every start, and on every node that runs the same version. So the
//! shell asks, after a panic, which record was at hand; it drops the whole node, whose inside nobody can trust any more, and
//! makes another one from the disk, which leaves that record's meaning out. The record itself stays in the state: it is kept,
//! hashed and passed on like any other. What runs is never stopped for want of a meaning.
//!
//! The note is an atomic in the shell's hands, not a field: a node that panics while it is made has no fields yet.
//!
//! Never: a decision about what a record means, or a record dropped.

use alloc::collections::BTreeSet;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::state::State;
use dunlin_gossip::wire::RecordId;

/// What is left out.
#[derive(Clone, Debug, Default)]
pub(crate) struct Skip {
    /// Hashes of records over which this node has panicked.
    hashes: BTreeSet<u64>,
    /// The registers that hold one of them.
    pub(crate) registers: BTreeSet<RecordId>,
}

impl Skip {
    pub(crate) const fn new(hashes: BTreeSet<u64>) -> Self {
        Self { hashes, registers: BTreeSet::new() }
    }

    /// True if a register's record must not be looked into; notes it, or that it is another one now.
    pub(crate) fn leaves_out(&mut self, id: &RecordId, state: &State) -> bool {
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

/// The message of a panic that a test has planted. The simulator tells it from a real panic by this constant.
pub const PLANTED_PANIC: &str = "a poison record was swallowed (as a test asked for)";

/// For tests alone: panics over a service whose environment asks for it at this place, `read` or `act`.
#[cfg(feature = "poison")]
pub(crate) fn panic_if_poisoned_for_tests(service: &dunlin_gossip::model::Service, place: &str) {
    assert!(service.spec.environment.get("POISON_FOR_TESTS").is_none_or(|wanted| wanted != place), "{PLANTED_PANIC}");
}

/// Without the feature there is no poison.
#[cfg(not(feature = "poison"))]
pub(crate) const fn panic_if_poisoned_for_tests(_service: &dunlin_gossip::model::Service, _place: &str) {}
