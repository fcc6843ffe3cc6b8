//! P2 in a cluster with two wire versions. An acknowledged record of a kind that only the next version knows must be on
//! every disk at the end, whichever versions stored it or restarted on it. Nodes of the next version must be able to
//! read it. [`p2_durability`](super::p2_durability) checks that it is also in every state.
//!
//! At all times, no node is sent a frame in a version that it does not speak, and no node edits a record that it only
//! partly understands.

use dunlin_gossip::wire::{Coverage, RecordId, WireVersion, codec, rehearsal};

use super::Broken;
use crate::check::node_view;
use crate::check::subjects::Subjects;
use crate::operators::stack;
use crate::world::World;
use crate::world::host::Host;
use crate::world::net::HostNo;

/// The register that the next version writes beside the stack.
pub(crate) fn register() -> RecordId {
    rehearsal::of_stack(&stack())
}

/// Checks that a node could read the frame that it just received.
pub(crate) fn check_frame(world: &mut World, from: HostNo, to: HostNo) {
    let host = &mut world.hosts[to as usize];
    let unreadable = host.node.get().map_or(0, |node| node.gossip().unreadable_frames());
    if unreadable > std::mem::replace(&mut host.unreadable_frames, unreadable) {
        let version = host.wire.0;
        let detail =
            format!("host {from} sends host {to}, which speaks version {version}, a frame that it cannot read");
        world.violation("p2-unknown-kinds", Subjects::of_hosts([from, to]), detail);
    }
}

/// True if a host's agent understands a register only in part, so that an edit would lose fields.
pub(crate) fn would_drop(world: &World, no: HostNo, register: &RecordId) -> bool {
    let Some(host) = world.hosts.get(no as usize) else { return false };
    // An edit builds on the node's last write, even if that is not on its disk yet.
    let Some(node) = host.node.get() else { return false };
    let siblings = node.gossip().state().upcoming(register);
    siblings.iter().any(|record| host.wire.coverage(record) == Coverage::Part)
}

/// Checks every node at the end of a run.
pub(super) fn check(world: &mut World) -> Result<(), Broken> {
    let register = register();
    let place = codec::encode(&register);
    let World { hosts, operator, faults, .. } = world;
    let is_kept = |holder: &HostNo| faults.is_judged(*holder);
    let broken = |about, detail| Err(Broken { about, invariant: "p2-unknown-kinds", detail });
    let acked_writes = operator.acked_writes.iter().filter(|write| write.registers.contains(&register));
    let kept: Vec<_> = acked_writes.filter(|write| write.holders.iter().any(is_kept)).collect();
    for host in hosts.iter_mut().filter(|host| faults.is_judged(host.no)) {
        let Host { no, node, disk, wire, .. } = host;
        let Some(node) = node.get() else { continue };
        // Usually no such write exists, and then the disk image need not be compacted.
        let on_disk = if kept.is_empty() { Vec::new() } else { disk.image.siblings(&place) };
        if let Some(write) = kept.iter().find(|write| !write.is_among(&on_disk)) {
            let detail = format!(
                "the disk of host {no} has lost {register:?}, acknowledged by host {} with stamp {}",
                write.by, write.hlc
            );
            return broken(Subjects::of_hosts([*no, write.by]), detail);
        }
        let written = node_view::value(node, &register);
        let is_read = written.is_none_or(|record| record.payload().is_some_and(|p| rehearsal::read(p).is_some()));
        if *wire == WireVersion::NEXT && !is_read {
            return broken(
                Subjects::of_hosts([*no]),
                format!("host {no} cannot read {register:?}, which its own version wrote"),
            );
        }
    }
    Ok(())
}
