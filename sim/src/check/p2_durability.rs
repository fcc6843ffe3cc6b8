//! P2: an acknowledged write is not lost. On every running node, each register that it wrote holds either the write or
//! a later one whose author had seen it. The services in force match the registers.
//!
//! A concurrent write may win, and so may one that was never acknowledged. A write may be lost if all disks that held
//! it were replaced or are paused forever; the disks themselves show who held it. [`World::check_acked_write`] checks
//! at acknowledgement that the write is on the disks that the reply names.
//!
//! Causality comes from the records' contexts and not from timestamps. With more clock skew than hybrid clocks absorb,
//! a later write can have an earlier timestamp.

use dunlin_core::Node;
use dunlin_gossip::model::{ServiceKey, StackManifest};
use dunlin_gossip::wire::RecordId;

use super::Broken;
use crate::check::node_view;
use crate::check::subjects::Subjects;
use crate::operators::stack;
use crate::operators::state::AckedWrite;
use crate::world::World;
use crate::world::net::HostNo;

/// Checks every node at the end of a run.
pub(super) fn check(world: &World) -> Result<(), Broken> {
    let broken = |about, detail| Err(Broken { about, invariant: "p2-durability", detail });
    let counts = |no: &HostNo| world.faults.is_judged(*no) && !world.hosts[*no as usize].is_removed;
    let kept = |write: &&AckedWrite| write.holders.iter().any(counts);
    for host in world.checked_hosts() {
        let Some(node) = host.node.get() else { continue };
        for write in world.operator.acked_writes.iter().filter(kept) {
            let place = format!("acknowledged by host {} with stamp {}", write.by, write.hlc);
            for register in &write.registers {
                let siblings = node_view::siblings(node, register);
                let is_kept =
                    write.is_among(siblings) || siblings.is_empty() && is_collected(world, node, write, register);
                if !is_kept {
                    return broken(
                        Subjects::of_hosts([host.no, write.by]),
                        format!("host {} has lost {register:?}, {place}", host.no),
                    );
                }
                if is_superseded(node, write, register) {
                    return broken(
                        Subjects::of_hosts([host.no, write.by]),
                        format!("host {} has an earlier write of {register:?} in force, {place}", host.no),
                    );
                }
            }
        }
        let services = world.operator.acked_writes.iter().flat_map(|write| &write.services);
        for service in services {
            let forced = node_view::service(node, service).map(|(hlc, _)| hlc);
            let due = due(node, service);
            if forced != due {
                let detail =
                    format!("host {} has stamp {forced:?} of {service} in force, its registers say {due:?}", host.no);
                return broken(Subjects::of_service(service, [host.no]), detail);
            }
        }
    }
    Ok(())
}

/// True if the stack was removed or the register deleted later, and long enough ago for garbage collection.
fn is_collected(world: &World, node: &Node, write: &AckedWrite, register: &RecordId) -> bool {
    let is_removal = |other: &&AckedWrite| {
        other.deleted.contains(register)
            || (other.services.is_empty() && other.registers.contains(&RecordId::stack(&stack())))
    };
    let settled = node.gossip().state().settled_below().0;
    let mut removals = world.operator.acked_writes.iter().filter(is_removal);
    removals.any(|removal| removal.hlc >= write.hlc && removal.hlc < settled)
}

/// True if a write was never superseded but lost to a record with an earlier timestamp, or to a removal.
fn is_superseded(node: &Node, write: &AckedWrite, register: &RecordId) -> bool {
    let siblings = node_view::siblings(node, register);
    let is_stored = siblings.iter().any(|record| write.wrote_it(record) && record.payload().is_some());
    let winner = node_view::value(node, register).map(|record| record.hlc().0);
    is_stored && winner.is_none_or(|hlc| hlc < write.hlc)
}

/// The timestamp of the service that should be in force: its register's value, if the newest deploy includes it.
fn due(node: &Node, service: &ServiceKey) -> Option<u64> {
    let siblings = node_view::siblings(node, &RecordId::stack(&stack()));
    let manifests = siblings.iter().filter_map(|record| record.read_as::<StackManifest>());
    let manifest = manifests.max_by_key(|manifest| manifest.deployed)?;
    manifest.services.contains_key(&service.service).then_some(())?;
    node_view::value(node, &RecordId::service(service)).map(|record| record.hlc().0)
}
