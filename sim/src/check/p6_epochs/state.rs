//! The epochs that the checker remembers.

use std::collections::BTreeMap;

use dunlin_core::contract::StartSpec;
use dunlin_gossip::model::{AllocId, ReplicaKey};

use crate::world::net::HostNo;
use crate::world::queue::Nanos;

/// The epochs that leased processes have got.
#[derive(Debug, Default)]
pub(crate) struct Epochs {
    /// The epoch in each start command whose process does not run yet, by allocation and attempt.
    pub(super) starting: BTreeMap<(AllocId, u32), u64>,
    /// The start with the highest epoch of each replica.
    pub(super) highest: BTreeMap<ReplicaKey, Start>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Start {
    pub(super) epoch: u64,
    pub(super) alloc: AllocId,
    pub(super) host: HostNo,
    pub(super) at: Nanos,
}

impl Epochs {
    /// Records the epoch in the environment of a leased process.
    pub(crate) fn record_command(&mut self, spec: &StartSpec) {
        let epoch = spec.environment.get("DUNLIN_EPOCH").and_then(|epoch| epoch.parse().ok());
        if let Some(epoch) = epoch.filter(|_| spec.keeps_lease) {
            self.starting.insert((spec.alloc, spec.attempt), epoch);
        }
    }
}
