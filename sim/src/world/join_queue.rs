//! The queue of newcomers at one seed.

use std::collections::{BTreeSet, VecDeque};

use crate::world::net::HostNo;

/// How many newcomers an agent serves at a time.
pub(crate) const MAX_CONCURRENT_JOINS: usize = 8;

/// The newcomers that a seed is serving, and those that wait.
#[derive(Debug, Default)]
pub(crate) struct JoinQueue {
    pub(crate) inside: BTreeSet<HostNo>,
    pub(crate) waiting: VecDeque<HostNo>,
}

impl JoinQueue {
    /// Takes the next waiting newcomer, if a place is free.
    pub(crate) fn turn(&mut self) -> Option<HostNo> {
        if self.inside.len() < MAX_CONCURRENT_JOINS { self.waiting.pop_front() } else { None }
    }
}
