//! P2, ordering: a node's own record enters its state only after it is on disk, and a workload starts only after its
//! claim is on disk. A node with a stalled disk shows its status at once, but starts no new workload either.

use dunlin_gossip::contract::PersistOp;
use dunlin_gossip::engine::is_status;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::AllocId;
use dunlin_gossip::wire::{Record, RecordId, codec};

use crate::check::subjects::Subjects;
use crate::world::World;
use crate::world::host::Host;
use crate::world::net::HostNo;

/// A fast filter: false only if `node` did not write this record. Every record contains its author's id verbatim.
/// Nearly all records on a node are from others, and few of them contain even the first two bytes of its id. A
/// vectorised, branch-free search for those bytes costs far less than parsing the record.
fn may_be_by(node: NodeId, bytes: &[u8]) -> bool {
    let [first, second, ..] = node.0;
    let differs = |(one, next): (&u8, &u8)| (one ^ first) | (next ^ second);
    bytes.iter().zip(bytes.get(1..).unwrap_or_default()).map(differs).fold(u8::MAX, u8::min) == 0
}

/// Checks that the node's own records in a persist request are not in its state yet.
pub(crate) fn check_persist(world: &mut World, no: HostNo, ops: &[PersistOp]) {
    let Host { id, node, asked, .. } = &mut world.hosts[no as usize];
    let Some(node) = node.as_ref() else { return };
    let state = node.gossip().state();
    let boot = node.gossip().generation();
    let mut is_early = |op: &PersistOp| {
        let PersistOp::Put { bytes, .. } = op else { return None };
        if !may_be_by(*id, bytes) {
            return None;
        }
        let record = Record::read(bytes).ok()?;
        let own = record.author().is_some_and(|author| author.node == *id && author.generation == boot);
        let is_exempt = node.gossip().disk_stall().is_some() && is_status(&record);
        // A record that shares its disk slot with one from an earlier boot may have to be written twice.
        let early = own && asked.insert(record.hash()) && !is_exempt && state.siblings(record.id()).contains(&record);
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
    if !host.disk.image.has(&codec::encode(&claim)) {
        world.violation(
            "p2-disk-first",
            Subjects::of_hosts([no]),
            format!("host {no} starts {alloc:?}, whose claim is not on its disk"),
        );
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::hlc::Hlc;
    use dunlin_gossip::id::{Actor, Generation};
    use dunlin_gossip::model::Requester;
    use dunlin_gossip::wire::{Class, Context, Kind, Stamp};

    use super::*;

    #[test]
    fn record_bytes_contain_author_id() {
        let [me, other] = [[3; 16], [4; 16]].map(NodeId);
        let author = Actor { node: me, generation: Generation(5) };
        let generation = Generation(5);
        let context = Context { author, asker: Requester::default(), seen: vec![(author, 6)], below: 0 };
        for (id, stamp) in [
            (RecordId::new(Class::ManyWriters, Kind::STACK, b"shop"), context.into()),
            (RecordId::header(me), Stamp::Sequence { generation, sequence: 1 }),
            (RecordId::roster(other), Stamp::Fact { author }),
        ] {
            let record = Record::write(id, stamp, Hlc(6), Some(b"x"));
            assert_eq!(record.author(), Some(author));
            assert!(may_be_by(me, record.bytes()), "{record:?}");
        }
        let foreign = Record::write(RecordId::header(other), Stamp::Sequence { generation, sequence: 1 }, Hlc(6), None);
        assert!(!may_be_by(me, foreign.bytes()));
    }

    #[test]
    fn filter_needs_both_id_bytes_and_finds_them_at_any_offset() {
        let mut id = [0; 16];
        id[0] = 7;
        id[1] = 9;
        for len in 2..100 {
            for at in 0..len - 1 {
                let mut bytes = vec![1; len];
                bytes[at] = 7;
                assert!(!may_be_by(NodeId(id), &bytes), "{at} of {len}");
                bytes[at + 1] = 9;
                assert!(may_be_by(NodeId(id), &bytes), "{at} of {len}");
            }
        }
    }
}
