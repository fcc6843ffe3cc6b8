//! P2, ordering: a node's own record enters its state only after it is on disk, and a workload starts only after its
//! claim is on disk. A node with a stalled disk shows its status at once, but starts no new workload either.

use dunlin_gossip::contract::PersistOp;
use dunlin_gossip::engine::is_status;
use dunlin_gossip::model::AllocId;
use dunlin_gossip::wire::RecordId;

use crate::check::subjects::Subjects;
use crate::world::World;
use crate::world::host::Host;
use crate::world::net::HostNo;

/// Checks that the node's own records in a persist request are not in its state yet.
pub(crate) fn check_persist(world: &mut World, no: HostNo, ops: &[PersistOp]) {
    let Host { id, node, asked, .. } = &mut world.hosts[no as usize];
    let Some(node) = node.get() else { return };
    let state = node.gossip().state();
    let boot = node.gossip().generation();
    let mut is_early = |op: &PersistOp| {
        let PersistOp::Put(record) = op else { return None };
        let own = record.author().is_some_and(|author| author.node == *id && author.generation == boot);
        let is_exempt = node.gossip().disk_stall().is_some() && is_status(record);
        // A record that shares its disk slot with one from an earlier boot may have to be written twice.
        let early = own && asked.insert(record.hash()) && !is_exempt && state.siblings(record.id()).contains(record);
        early.then(|| format!("host {no} has its own {:?} in its state before it is on disk", record.id()))
    };
    if let Some(detail) = ops.iter().filter_map(&mut is_early).last() {
        world.violation("p2-disk-first", Subjects::of_hosts([no]), detail);
    }
}

/// Checks that the claim of a starting allocation is on the node's disk.
pub(crate) fn check_start(world: &mut World, no: HostNo, alloc: AllocId) {
    let host = &world.hosts[no as usize];
    let claim = RecordId::allocation(host.id, alloc);
    if !host.disk.image.has(&claim) {
        world.violation(
            "p2-disk-first",
            Subjects::of_hosts([no]),
            format!("host {no} starts {alloc:?}, whose claim is not on its disk"),
        );
    }
}
