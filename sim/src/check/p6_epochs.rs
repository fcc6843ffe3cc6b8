//! P6, fencing: `DUNLIN_EPOCH` of a replica with `partition: majority` never decreases from one process to the next.
//! Only a restart of the same allocation may keep it. The promise begins anew when a disk is lost or rolled back.

use std::collections::BTreeMap;

use dunlin_core::contract::StartSpec;
use dunlin_gossip::model::{AllocId, ReplicaKey};

use crate::check::subjects::Subjects;
use crate::world::World;
use crate::world::net::HostNo;
use crate::world::queue::Nanos;

/// The epochs that leased processes have got.
#[derive(Debug, Default)]
pub(crate) struct Epochs {
    /// The epoch in each start command whose process does not run yet, by allocation and attempt.
    starting: BTreeMap<(AllocId, u32), u64>,
    /// The start with the highest epoch of each replica.
    highest: BTreeMap<ReplicaKey, Start>,
}

#[derive(Clone, Copy, Debug)]
struct Start {
    epoch: u64,
    alloc: AllocId,
    host: HostNo,
    at: Nanos,
}

impl Epochs {
    /// Records the epoch in the environment of a leased process.
    pub(crate) fn record_command(&mut self, spec: &StartSpec) {
        let epoch = spec.environment.get("DUNLIN_EPOCH").and_then(|epoch| epoch.parse().ok());
        if let Some(epoch) = epoch.filter(|_| spec.lease.is_some()) {
            self.starting.insert((spec.alloc, spec.attempt), epoch);
        }
    }
}

/// Checks the epoch of a process that has just started.
pub(crate) fn check(world: &mut World, host: HostNo, replica: &ReplicaKey, alloc: AllocId, attempt: u32) {
    let epochs = &mut world.checks.epochs;
    let Some(epoch) = epochs.starting.remove(&(alloc, attempt)) else { return };
    let is_ahead = |before: &&Start| before.epoch > epoch || (before.epoch == epoch && before.alloc != alloc);
    let is_remembered = |before: &&Start| world.hosts.iter().all(|host| host.disk_replaced < before.at);
    let Some(before) = epochs.highest.get(replica).filter(is_ahead).filter(is_remembered).copied() else {
        epochs.highest.insert(replica.clone(), Start { epoch, alloc, host, at: world.now });
        return;
    };
    // A host that was suspended in the middle of a start is the case for which the epoch fences.
    if world.hosts[host as usize].suspended.is_none() {
        let events = world.truth.last_events(replica);
        let detail = format!(
            "{replica} starts on host {host} with epoch {epoch}, after epoch {} on host {}; {events}",
            before.epoch, before.host
        );
        world.violation("p6-epochs", Subjects::of_replica(replica, [before.host, host]), detail);
    }
}
