//! State differences that are too large for one walk.

use super::*;
use crate::state::hours::Settled;
use crate::state::walk;
use crate::wire::{Context, Stamp};

/// More registers than one walk can list.
const REGISTERS: u32 = 6_000;
const WRITER: Actor = Actor { node: NodeId([3; 16]), generation: Generation(1) };

/// A single-writer record of a node outside the test cluster.
fn actual_record(n: u32, sequence: u64) -> Record {
    let id = RecordId::new(Class::OneWriter, Kind(99), &[&WRITER.node.0[..], &n.to_be_bytes()].concat());
    let stamp = Stamp::Sequence { generation: WRITER.generation, sequence };
    Record::write(id, stamp, Hlc::from_wall(Wall(EPOCH)), Some(b"x"))
}

/// A tombstone from two hours before the test starts.
fn tombstone(n: u32) -> Record {
    let hlc = Hlc::from_wall(Wall(EPOCH - 7_200_000));
    let context = Context { author: WRITER, asker: Requester::default(), seen: vec![(WRITER, hlc.0)], below: 0 };
    Record::write(service(&alloc::format!("s{n}")), context.into(), hlc, None)
}

#[test]
fn returning_node_is_synced_only_after_all_changes_arrive() {
    let changed = || (0..REGISTERS / 2).map(|n| actual_record(n, 2));
    // The lower id starts the walk, so test both roles.
    for (there, back) in [(1, 2), (2, 1)] {
        let mut world = World::new(2, 51);
        let old: Vec<Record> = (0..REGISTERS).map(|n| actual_record(n, 1)).collect();
        for (n, records) in [(back, old.clone()), (there, old.into_iter().chain(changed()).collect())] {
            let host = world.hosts.get_mut(&n).expect("a host");
            host.generation = Some(Generation(1));
            host.disk.extend(records.iter().map(|record| (record.slot(), record.bytes().clone())));
        }
        world.boot(there);
        world.run(Duration::from_secs(12));
        world.boot(back);
        let end = world.now + Duration::from_secs(9);
        while !world.gossip(back).is_synced() {
            assert!(world.now < end, "it takes too long");
            world.run(Duration::from_millis(1));
        }
        let state = world.gossip(back).state();
        let missing = changed().filter(|record| state.value(record.id()) != Some(record)).count();
        assert_eq!(missing, 0, "node {there} stayed up");
    }
}

#[test]
fn end_of_peers_walk_does_not_end_own_walk() {
    let mut world = World::running(2, 53);
    world.act(2, |gossip, _, _, out| {
        let link = gossip.links.ids()[0];
        gossip.links.get_mut(link).expect("the link exists").synced = true;
        gossip.catch_up = CatchUp::Sync;
        gossip.start_walk(link);
        let theirs = walk::start(&gossip.state);
        gossip.walk_step(link, node(1), &[theirs], out);
        assert!(!gossip.is_synced(), "the peer has not answered yet");
    });
    world.run(Duration::from_secs(3));
    assert!(world.gossip(2).is_synced());
}

#[test]
fn lasting_difference_does_not_hide_other_records() {
    let mut world = World::running(2, 52);
    let fact = Record::write(
        RecordId::settled(),
        Stamp::Fact { author: WRITER },
        Hlc::from_wall(Wall(EPOCH)),
        Some(&codec::encode(&Settled { below: EPOCH / 3_600_000 })),
    );
    let alike: Vec<Record> = (0..REGISTERS).map(|n| actual_record(n, 1)).collect();
    // Node 1 has tombstones that node 2 rejects, and lacks records that node 2 has.
    let news: Vec<Record> = (REGISTERS..REGISTERS + 50).map(|n| actual_record(n, 1)).collect();
    let tombstones: Vec<Record> = (0..REGISTERS / 2).map(tombstone).collect();
    for (n, own) in [(1, &tombstones), (2, &news)] {
        world.act(n, |gossip, _, wall, _| {
            for record in alike.iter().chain(own).chain([&fact]) {
                drop(gossip.state.merge(record.clone(), wall));
            }
        });
    }
    world.run(Duration::from_secs(180));
    let held = |n: u8, records: &[Record]| {
        let state = world.gossip(n).state();
        records.iter().filter(|record| state.siblings(record.id()).contains(record)).count()
    };
    assert_eq!((held(1, &tombstones), held(2, &tombstones)), (tombstones.len(), 0), "tombstones still differ");
    assert_eq!(held(1, &news), news.len());
}
