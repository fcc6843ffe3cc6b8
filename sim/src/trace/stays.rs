//! Records where each replica ran, and from when to when.

use std::collections::BTreeMap;

use dunlin_gossip::model::{AllocId, ReplicaKey};

use crate::world::net::HostNo;
use crate::world::queue::Nanos;

/// The maximum number of process lifetimes kept. A scenario whose processes keep crashing exceeds it.
const MAX_STAYS: usize = 50_000;

/// The lifetime of one process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Stay {
    pub(crate) alloc: AllocId,
    pub(crate) host: HostNo,
    pub(crate) from: Nanos,
    pub(crate) ready: Option<Nanos>,
    pub(crate) to: Option<Nanos>,
}

/// The processes of each replica, in start order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stays {
    pub(crate) of: BTreeMap<ReplicaKey, Vec<Stay>>,
    pub(crate) left_out: u64,
    pub(super) kept: usize,
}

impl Stays {
    /// Records that a process started.
    pub(crate) fn started(&mut self, at: Nanos, replica: &ReplicaKey, host: HostNo, alloc: AllocId) {
        if self.kept == MAX_STAYS {
            self.left_out += 1;
            return;
        }
        self.kept += 1;
        let stay = Stay { alloc, host, from: at, ready: None, to: None };
        self.of.entry(replica.clone()).or_default().push(stay);
    }

    /// Records that a process would pass its health check.
    pub(crate) fn ready(&mut self, at: Nanos, replica: &ReplicaKey, alloc: AllocId) {
        if let Some(stay) = self.open(replica, alloc) {
            stay.ready.get_or_insert(at);
        }
    }

    /// Records that a process exited.
    pub(crate) fn ended(&mut self, at: Nanos, replica: &ReplicaKey, alloc: AllocId) {
        if let Some(stay) = self.open(replica, alloc) {
            stay.to = Some(at);
        }
    }

    pub(super) fn open(&mut self, replica: &ReplicaKey, alloc: AllocId) -> Option<&mut Stay> {
        self.of.get_mut(replica)?.iter_mut().rev().find(|stay| stay.alloc == alloc && stay.to.is_none())
    }
}
