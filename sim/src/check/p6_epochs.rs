//! P6, fencing: `DUNLIN_EPOCH` of a replica with `partition: majority` never decreases from one process to the next.
//! Only a restart of the same allocation may keep it. The promise begins anew when a disk is lost or rolled back.

pub(crate) mod state;

use dunlin_gossip::model::{AllocId, ReplicaKey};
use state::Start;

use crate::check::subjects::Subjects;
use crate::world::World;
use crate::world::net::HostNo;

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
