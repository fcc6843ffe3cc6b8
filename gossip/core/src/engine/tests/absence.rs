//! Nodes that return with stale state after a long absence.

use super::removal::revoke;
use super::*;
use crate::model::{CertificateInfo, NodeHeader, Platform, Resources};
use crate::wire::Stamp;

const MINUTE: Duration = Duration::from_secs(60);
/// Enough time for nodes to publish and settle an hour, and to drop its tombstones.
const HOURS: Duration = Duration::from_secs(2 * 3_600 + 1_800);

fn is_forgotten(event: &GossipEvent) -> bool {
    matches!(event, GossipEvent::Peer(change) if matches!(**change, PeerChange::Forgotten { .. }))
}

impl World {
    /// Creates running hosts that forget a down node after half an hour.
    fn quick_to_forget(n: u8, seed: u64) -> Self {
        let mut world = Self::new(n, seed);
        world.timing.forget = MINUTE * 30;
        world.timing.hours_period = MINUTE * 3;
        (1..=n).for_each(|n| world.boot(n));
        world.run(Duration::from_secs(12));
        world.assert_settled();
        world
    }

    fn remove(&mut self, n: u8, name: &str) {
        self.act(n, |gossip, now, wall, out| {
            gossip.write(now, wall, &Requester::default(), vec![(service(name), None)], out).expect("accepted");
        });
    }

    /// Runs for `time`, restarting node `n` with a higher generation after each wipe. Returns the number of restarts.
    fn run_with_restarts(&mut self, n: u8, time: Duration) -> u32 {
        let end = self.now + time;
        let mut times = 0;
        while self.now < end {
            self.run(Duration::from_millis(100));
            let host = self.hosts.get_mut(&n).expect("a host");
            let newest = host.events.iter().find_map(|(_, event)| match event {
                GossipEvent::DiskIsStale { newest } => Some(*newest),
                _ => None,
            });
            if let Some(newest) = newest {
                host.events.clear();
                host.generation = host.generation.max(Some(newest));
                times += 1;
                self.kill(n);
                self.boot(n);
            }
        }
        times
    }

    fn kill_all(&mut self) {
        let all: Vec<u8> = self.hosts.keys().copied().collect();
        for n in all {
            self.kill(n);
        }
        self.queue.clear();
    }
}

#[test]
fn forgotten_node_returns_empty_and_resurrects_nothing() {
    let mut world = World::quick_to_forget(4, 21);
    world.put(1, "gone", b"1");
    world.put(1, "kept", b"1");
    world.run(MINUTE);
    world.kill(4);
    world.run(MINUTE);
    world.remove(2, "gone");
    world.run(MINUTE * 70);
    for n in 1..=3 {
        assert_eq!(world.gossip(n).member_state(node(4)), None, "{n} has forgotten it");
        assert!(
            world.has_event(n, |event| *event == GossipEvent::Peer(Box::new(PeerChange::Forgotten { node: node(4) })))
        );
    }
    world.run(HOURS);
    for n in 1..=3 {
        assert_eq!(world.gossip(n).state().siblings(&service("gone")), [], "the tombstone is collected");
    }
    world.boot(4);
    assert_eq!(world.run_with_restarts(4, MINUTE), 1);
    world.assert_settled();
    assert_eq!(world.roots().len(), 1);
    for n in 1..=4 {
        assert_eq!((world.value(n, "gone"), world.value(n, "kept")), (None, Some(b"1".to_vec())), "at {n}");
    }
    // Node 4 is a member again, so its digests count when hours settle.
    world.put(4, "new", b"2");
    world.run(HOURS);
    let settled: BTreeSet<Hlc> = (1..=4).map(|n| world.gossip(n).state().settled_below()).collect();
    assert_eq!(settled.len(), 1);
    assert_eq!(world.run_with_restarts(4, MINUTE), 0);
}

/// Nodes forget a down node after half an hour, and each agent restarts halfway through that time.
#[test]
fn downtime_survives_restart_and_is_not_published_early() {
    let mut world = World::quick_to_forget(4, 33);
    let published = |world: &World| world.gossip(1).state().of_kind(Kind::AWAY).count();
    world.kill(4);
    world.run(MINUTE * 20);
    assert_eq!(published(&world), 0);
    for n in 1..=3 {
        world.kill(n);
        world.boot(n);
        world.run(MINUTE);
    }
    world.run(MINUTE * 25);
    assert!((1..=3).all(|n| world.gossip(n).member_state(node(4)).is_none()), "it is forgotten");
}

/// A host is restored from a stale disk, and the first node that it meets has just joined.
#[test]
fn node_that_copied_from_stale_disk_copies_again() {
    let mut world = World::new(3, 34);
    // Node 3 is not admitted yet.
    world.hosts.values_mut().for_each(|host| drop(host.disk.remove(&fact(3).slot())));
    (1..=2).for_each(|n| world.boot(n));
    world.run(Duration::from_secs(12));
    world.put(1, "gone", b"1");
    world.run(MINUTE);
    let old = world.hosts[&2].disk.clone();
    world.remove(1, "gone");
    world.put(1, "new", b"2");
    world.run(HOURS);
    assert_eq!(world.gossip(1).state().siblings(&service("gone")), [], "the tombstone is collected");
    world.kill(2);
    let entry = fact(3).payload().expect("an admission").to_vec();
    world.act(1, |gossip, now, wall, out| {
        gossip.write_fact(now, wall, RecordId::roster(node(3)), entry, out);
    });
    world.run(Duration::from_secs(1));
    let admission = world.gossip(1).state().siblings(&RecordId::roster(node(3)))[0].clone();
    world.partition(&[1], &[2, 3]);
    world.hosts.get_mut(&2).expect("a host").disk = old;
    for (n, record) in [(2, &admission), (3, &admission), (3, &copy_marker(node(3)))] {
        world.hosts.get_mut(&n).expect("a host").disk.insert(record.slot(), record.bytes().clone());
    }
    world.boot(2);
    world.run(Duration::from_secs(12));
    world.boot(3);
    world.run(Duration::from_secs(2));
    assert!(world.value(3, "gone").is_some(), "the stale record was copied");
    // The first peer to report the settled hours had no state when it sent its hello.
    let settled = RecordId::settled();
    let fact = world.gossip(1).state().value(&settled).expect("hours are settled").clone();
    world.act(3, |gossip, _, wall, out| {
        for link in gossip.links.ids() {
            gossip.links.get_mut(link).expect("the link exists").empty = true;
            gossip.merge_record(wall, fact.clone(), Origin::Link(link), out);
        }
    });
    world.cut.clear();
    assert!(world.run_with_restarts(2, MINUTE * 2) >= 1);
    world.assert_settled();
    assert_eq!(world.roots().len(), 1);
    for n in 1..=3 {
        assert_eq!((world.value(n, "gone"), world.value(n, "new")), (None, Some(b"2".to_vec())), "at {n}");
    }
    assert!(!world.has_event(3, |event| matches!(event, GossipEvent::DiskIsStale { .. })));
}

#[test]
fn sole_remaining_member_readmits_forgotten_node() {
    let mut world = World::quick_to_forget(3, 31);
    world.put(1, "old", b"1");
    world.run(MINUTE);
    world.kill(3);
    world.run(MINUTE * 70);
    assert_eq!(world.gossip(1).member_state(node(3)), None, "it is forgotten");
    revoke(&mut world, 1, 2);
    world.run(MINUTE);
    world.kill(2);
    // Node 1 is the author of all records.
    world.put(1, "new", b"1");
    world.run(MINUTE);
    world.boot(3);
    assert_eq!(world.run_with_restarts(3, MINUTE), 1);
    world.assert_settled();
    assert_eq!(world.gossip(1).member_state(node(3)), Some(MemberState::Alive));
    assert_eq!(world.value(3, "new"), Some(b"1".to_vec()));
}

/// A node's header, as the node core writes it.
fn header(name: &str) -> NodeHeader {
    NodeHeader {
        service_address: core::net::Ipv4Addr::LOCALHOST.into(),
        labels: Default::default(),
        allocatable: Resources::default(),
        platform: Platform { os: String::new(), arch: String::new() },
        version: String::new(),
        certificate: CertificateInfo::default(),
        ..NodeHeader::named(NodeName::new(name).expect("a valid name"))
    }
}

#[test]
fn forgotten_node_is_readmitted_unless_its_name_is_taken() {
    let mut world = World::quick_to_forget(4, 25);
    let rename = |world: &mut World, name: &str| {
        let value = codec::encode(&header(name));
        world.act(3, |gossip, now, wall, out| {
            gossip.publish(now, wall, vec![(RecordId::header(node(3)), Some(value))], out);
        });
    };
    world.kill(4);
    world.run(MINUTE * 70);
    assert_eq!(world.gossip(1).member_state(node(4)), None, "it is forgotten");
    rename(&mut world, "n4");
    world.run(MINUTE);
    world.boot(4);
    assert!(world.run_with_restarts(4, MINUTE) >= 1);
    assert_eq!(world.gossip(1).member_state(node(4)), None, "its name is taken");
    rename(&mut world, "n5");
    world.run_with_restarts(4, MINUTE);
    assert_eq!(world.gossip(1).member_state(node(4)), Some(MemberState::Alive));
}

#[test]
fn half_of_a_partitioned_cluster_forgets_no_node() {
    let mut world = World::quick_to_forget(4, 22);
    world.put(1, "kept", b"1");
    world.run(MINUTE);
    world.partition(&[1, 2], &[3, 4]);
    world.run(MINUTE * 90);
    world.cut.clear();
    world.run(MINUTE * 2);
    world.assert_settled();
    assert_eq!(world.roots().len(), 1);
    for n in 1..=4 {
        assert!(!world.has_event(n, is_forgotten));
    }
}

#[test]
fn partitioned_minority_is_forgotten_and_returns_empty() {
    let mut world = World::quick_to_forget(5, 23);
    world.put(1, "kept", b"1");
    world.run(MINUTE);
    world.partition(&[1, 2, 3, 4], &[5]);
    world.run(MINUTE * 90);
    assert_eq!(world.gossip(1).member_state(node(5)), None);
    assert_eq!(world.gossip(5).member_state(node(1)), Some(MemberState::Down), "a minority forgets no node");
    world.cut.clear();
    assert_eq!(world.run_with_restarts(5, MINUTE), 1);
    world.assert_settled();
    assert_eq!(world.roots().len(), 1);
}

/// Five nodes, of which 4 and 5 were cut off together and forgotten. A record by `writer` was deleted meanwhile, and
/// its tombstone was collected.
fn two_left_behind(writer: u8, seed: u64) -> World {
    let mut world = World::quick_to_forget(5, seed);
    world.put(writer, "gone", b"1");
    world.put(1, "kept", b"1");
    world.run(MINUTE);
    world.partition(&[1, 2, 3], &[4, 5]);
    world.run(MINUTE);
    world.remove(2, "gone");
    world.run(HOURS);
    for n in 1..=3 {
        assert_eq!(world.gossip(n).state().siblings(&service("gone")), [], "the tombstone is collected");
    }
    // Node 4 reaches all nodes again. Node 5 still reaches only node 4.
    world.cut.retain(|(_, far)| *far == 5);
    world
}

fn assert_nothing_resurrected(world: &World) {
    world.assert_settled();
    assert_eq!(world.roots().len(), 1);
    for n in 1..=5 {
        assert_eq!((world.value(n, "gone"), world.value(n, "kept")), (None, Some(b"1".to_vec())), "at {n}");
    }
}

#[test]
fn returning_node_does_not_copy_from_another_stale_node() {
    // The returning node's own records are just as stale as its neighbour's.
    for (writer, seed) in [(1, 28), (4, 29)] {
        let mut world = two_left_behind(writer, seed);
        assert_eq!(world.run_with_restarts(4, MINUTE * 3), 1);
        assert_eq!(world.run_with_restarts(5, MINUTE * 3), 1);
        world.cut.clear();
        world.run(MINUTE * 2);
        assert_nothing_resurrected(&world);
    }
}

#[test]
fn wiped_node_does_not_make_a_stale_peer_restart() {
    let mut world = two_left_behind(1, 30);
    let wiped = (0..1_800).find(|_| world.run_with_restarts(4, Duration::from_millis(100)) == 1);
    assert!(wiped.is_some());
    // Node 4 is cut off again before it has copied anything.
    world.partition(&[1, 2, 3], &[4]);
    assert_eq!(world.run_with_restarts(5, MINUTE * 2), 0);
    world.cut.clear();
    for _ in 0..MINUTE.as_secs() * 3 {
        world.run_with_restarts(4, Duration::from_millis(500));
        world.run_with_restarts(5, Duration::from_millis(500));
    }
    assert_nothing_resurrected(&world);
}

#[test]
fn cluster_powered_off_for_a_year_recovers_all_nodes() {
    let mut world = World::quick_to_forget(3, 24);
    world.put(1, "kept", b"1");
    world.put(1, "gone", b"1");
    world.run(MINUTE);
    let old = world.hosts[&3].disk.clone();
    world.remove(1, "gone");
    world.put(2, "new", b"2");
    world.run(HOURS);
    for n in 1..=3 {
        assert_eq!(world.gossip(n).state().siblings(&service("gone")), []);
    }
    world.kill_all();
    world.now += Duration::from_secs(365 * 24 * 3_600);
    // Node 3's disk predates these changes, and it boots long before the others.
    world.hosts.get_mut(&3).expect("a host").disk = old;
    world.boot(3);
    world.run(MINUTE * 20);
    assert!(world.value(3, "gone").is_some() && world.gossip(3).is_synced());
    world.boot(1);
    world.boot(2);
    assert_eq!(world.run_with_restarts(3, MINUTE), 1);
    world.assert_settled();
    assert_eq!(world.roots().len(), 1);
    for n in 1..=3 {
        assert_eq!(world.value(n, "gone"), None);
        assert!(world.value(n, "kept").is_some() && world.value(n, "new").is_some());
        assert!(!world.has_event(n, is_forgotten));
    }
}

#[test]
fn records_after_wipe_are_not_persisted() {
    let mut world = World::new(2, 27);
    (1..=2).for_each(|n| world.boot(n));
    world.run(Duration::from_secs(12));
    let newest = world.gossip(2).generation();
    let earlier = Stamp::Sequence { generation: Generation(newest.0 - 1), sequence: 0 };
    // This record proves that the disk is stale: an earlier boot published hours that the disk has no record of.
    let roster = 7_u64;
    let remembers = 0_u64;
    let from = 0_u64;
    let below = 5_u64;
    let digests = Vec::<(u64, u64)>::new();
    let hours = codec::encode(&(roster, remembers, from, below, digests));
    let proof = Record::write(RecordId::new(Class::OneWriter, Kind::HOURS, &node(2).0), earlier, Hlc(7), Some(&hours));
    let other = Record::write(
        RecordId::header(node(1)),
        Stamp::Sequence { generation: Generation(u64::MAX / 2), sequence: 0 },
        Hlc(8),
        Some(b"1"),
    );
    world.act(2, |gossip, _, wall, out| {
        assert!(gossip.state().siblings(other.id()).first() != Some(&other));
        gossip.merge_record(wall, proof, Origin::Rider, out);
        assert!(gossip.disk_wiped);
        gossip.merge_record(wall, other.clone(), Origin::Rider, out);
        gossip.flush_persist(out);
        let is_other = |op: &PersistOp| matches!(op, PersistOp::Put(record) if *record == other);
        let mut asked = out.list.iter().filter_map(|output| match output {
            GossipOutput::Persist { ops, .. } => Some(ops),
            _ => None,
        });
        assert!(!asked.any(|ops| ops.iter().any(is_other)), "the next boot would find a disk that is not empty");
    });
}

#[test]
fn aborted_copy_confirms_no_records() {
    let mut world = World::running(2, 46);
    world.put(1, "gone", b"1");
    world.run(MINUTE);
    let gone = world.gossip(1).state().value(&service("gone")).cloned().expect("it is there");
    world.remove(1, "gone");
    world.run(HOURS);
    world.act(2, |gossip, now, wall, out| {
        gossip.needs_copy = true;
        gossip.state.begin_first_copy();
        // The copy's link does not exist, so the next upkeep aborts it.
        gossip.catch_up = CatchUp::Copy { from: Some((LinkId(u64::MAX), now)) };
        gossip.merge_record(wall, gone, Origin::Copy, out);
    });
    world.run(MINUTE);
    assert_eq!(world.value(2, "gone"), None);
    assert_eq!(world.roots().len(), 1);
}
