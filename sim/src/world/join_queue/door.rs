//! The newcomers that one host serves, and those that wait for it.

use std::collections::{BTreeSet, VecDeque};

use crate::world::net::HostNo;

/// Newcomers that an agent serves at a time.
pub(super) const PLACES: usize = 8;

/// Who stands at a host's door.
#[derive(Debug, Default)]
pub(crate) struct Door {
    pub(super) inside: BTreeSet<HostNo>,
    pub(super) waiting: VecDeque<HostNo>,
}

impl Door {
    /// The next one, if there is a place.
    pub(super) fn turn(&mut self) -> Option<HostNo> {
        if self.inside.len() < PLACES { self.waiting.pop_front() } else { None }
    }
}
