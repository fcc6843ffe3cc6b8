//! Full copies that are interrupted or find no source in time.

use super::*;
use crate::wire::message::{Head, with_records};

/// Enough time for nodes to publish and settle an hour.
const HOURS: Duration = Duration::from_secs(2 * 3_600 + 1_800);

impl World {
    /// Resets a host's disk to that of a node that has just joined.
    fn reset_to_joined(&mut self, n: u8) {
        let host = self.hosts.get_mut(&n).expect("a host");
        host.disk.retain(|_, bytes| Record::read(bytes).is_ok_and(|record| record.is_roster_fact()));
        self.put_on_disk(n, &copy_marker(node(n)));
    }

    fn put_on_disk(&mut self, n: u8, record: &Record) {
        let host = self.hosts.get_mut(&n).expect("a host");
        host.disk.insert(record.slot(), record.bytes().clone());
    }

    fn has_copy_marker(&self, n: u8) -> bool {
        self.hosts[&n].disk.contains_key(&copy_marker(node(n)).slot())
    }

    fn has_settled(&self, n: u8, name: &str) -> bool {
        let state = self.gossip(n).state();
        state.value(&service(name)).is_some_and(|record| record.hlc() < state.settled_below())
    }
}

/// Two nodes with three services, all written in an hour that has settled.
fn settled_world(seed: u64) -> World {
    let mut world = World::running(2, seed);
    for name in ["a", "b", "c"] {
        world.put(1, name, b"1");
    }
    world.run(HOURS);
    assert!(world.has_settled(1, "a"));
    world
}

fn assert_fully_copied(world: &World) {
    world.assert_settled();
    assert_eq!(world.roots().len(), 1);
    assert!((1..=2).all(|n| ["a", "b", "c"].iter().all(|name| world.value(n, name).is_some())));
    assert!(!world.has_copy_marker(2));
}

#[test]
fn interrupted_copy_is_completed_by_next_boot() {
    let mut world = settled_world(41);
    world.kill(2);
    world.reset_to_joined(2);
    // The interrupted copy had delivered these records.
    let state = world.gossip(1).state();
    let settled = state.of_kind(Kind::SETTLED).map(|(_, record)| record);
    let part: Vec<Record> = settled.chain(state.value(&service("b"))).cloned().collect();
    part.iter().for_each(|record| world.put_on_disk(2, record));
    world.run(Duration::from_secs(5));
    world.boot(2);
    assert!(world.has_copy_marker(2), "the marker stays until the copy is complete");
    world.run(Duration::from_secs(30));
    assert_fully_copied(&world);
}

#[test]
fn interrupted_copy_or_sync_waits_for_another_peer_until_timeout() {
    for is_copy in [true, false] {
        let mut world = World::running(2, 44);
        world.act(2, |gossip, _, _, _| {
            let link = gossip.links.ids()[0];
            gossip.links.get_mut(link).expect("the link exists").synced = true;
            if is_copy {
                gossip.request_copy(link);
            } else {
                gossip.catch_up = CatchUp::Sync;
                gossip.start_walk(link);
            }
        });
        world.partition(&[1], &[2]);
        world.run(Duration::from_secs(9));
        assert!(!world.gossip(2).is_synced());
        world.run(Duration::from_secs(6));
        assert!(world.gossip(2).is_synced());
    }
}

#[test]
fn trickling_copy_is_aborted_but_large_copy_is_not() {
    for (pause, is_given_up) in [(10, true), (1, false)] {
        let mut world = World::running(3, 47);
        let mut over = LinkId(0);
        world.act(3, |gossip, now, _, _| {
            over = gossip.links.ids()[0];
            gossip.catch_up = CatchUp::Copy { from: Some((over, now)) };
        });
        // The last part never arrives.
        for _ in 0..60 / pause {
            world.run(Duration::from_secs(pause));
            let frame = with_records(Head::CopyPart(false), Vec::new());
            world.input(Duration::ZERO, 3, GossipInput::Frame { link: over, frame });
        }
        assert_eq!(world.gossip(3).is_synced(), is_given_up, "a part in {pause} s");
    }
}

#[test]
fn last_part_of_a_copy_keeps_the_marker_of_a_wiped_disk() {
    let mut world = World::running(2, 48);
    world.act(2, |gossip, now, wall, out| {
        let link = gossip.links.ids()[0];
        gossip.needs_copy = true;
        gossip.catch_up = CatchUp::Copy { from: Some((link, now)) };
        // A record of the copy causes the wipe, while the last part is being read already.
        gossip.wipe_and_restart(gossip.generation, out);
        gossip.on_frame(link, with_records(Head::CopyPart(true), Vec::new()));
        gossip.finish_frames(wall, Some(link), out);
        gossip.flush_persist(out);
    });
    world.run(Duration::from_secs(1));
    assert!(world.has_copy_marker(2));
}

#[test]
fn each_aborted_copy_lowers_the_required_rate() {
    let mut copied = CopyProgress::default();
    let mut wanted = Vec::new();
    for _ in 0..7 {
        wanted.extend((1..100).find(|_| copied.count_part()).map(|parts| (parts, copied.timeout().as_secs())));
        copied.abort();
    }
    assert_eq!(wanted, [(8, 15), (4, 15), (2, 15), (1, 15), (1, 30), (1, 60), (1, 60)]);
}

#[test]
fn node_that_needs_a_copy_serves_none() {
    let mut world = World::running(2, 45);
    // Node 1 sent its hello before it needed a copy.
    world.act(1, |gossip, _, _, _| gossip.needs_copy = true);
    world.act(2, |gossip, _, _, _| {
        let link = gossip.links.ids()[0];
        gossip.request_copy(link);
    });
    world.run(Duration::from_secs(9));
    assert!(!world.gossip(2).is_synced(), "a refused copy does not count");
    world.run(Duration::from_secs(6));
    assert!(world.gossip(2).is_synced(), "there is nobody else");
}

#[test]
fn node_without_source_serves_and_copies_when_a_peer_appears() {
    let mut world = settled_world(42);
    (1..=2).for_each(|n| world.kill(n));
    world.reset_to_joined(2);
    world.run(Duration::from_secs(5));
    world.boot(2);
    world.run(Duration::from_secs(60));
    assert!(world.gossip(2).is_synced());
    world.put(2, "new", b"2");
    world.run(Duration::from_secs(60));
    assert!(world.value(2, "new").is_some() && world.has_copy_marker(2));
    world.boot(1);
    world.run(Duration::from_secs(30));
    assert_fully_copied(&world);
    assert_eq!(world.value(1, "new"), Some(b"2".to_vec()));
}

#[test]
fn hours_settle_when_no_copy_source_is_left() {
    let mut world = World::new(2, 43);
    for n in 1..=2 {
        world.reset_to_joined(n);
        world.boot(n);
    }
    world.run(Duration::from_secs(15));
    world.put(1, "web", b"1");
    world.run(HOURS);
    assert!((1..=2).all(|n| world.has_settled(n, "web") && !world.has_copy_marker(n)));
}
