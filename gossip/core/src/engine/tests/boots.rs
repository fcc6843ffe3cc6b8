//! Boots: stale disks, handovers between processes of one boot, and records from earlier boots.

use super::*;
use crate::model::{NodeHeader, Platform, Resources};

#[test]
fn stale_disk_is_detected_wiped_and_refilled() {
    let mut world = World::running(3, 8);
    world.put(3, "old", b"1");
    world.run(Duration::from_secs(1));
    let disk = world.hosts[&3].disk.clone();
    let generation = world.hosts[&3].generation;
    world.kill(3);
    world.run(Duration::from_secs(5));
    world.boot(3);
    world.run(Duration::from_secs(15));
    let newest = world.hosts[&3].generation.expect("booted");
    world.put(3, "new", b"2");
    world.run(Duration::from_secs(2));
    world.kill(3);
    // Restore the previous boot's disk, and set the clock back to match it.
    let host = world.hosts.get_mut(&3).expect("a host");
    host.disk = disk;
    world.boot_at(3, Generation(generation.expect("booted").0 + 1));
    world.run(Duration::from_secs(3));
    assert!(world.has_event(3, |event| *event == GossipEvent::DiskIsStale { newest }));
    let left = world.hosts[&3].disk.values().filter_map(|bytes| Record::read(bytes).ok());
    let is_kept = |record: &Record| record.id().class == Class::GrowOnly || record.id().kind == Kind::OWED_COPY;
    assert!(left.into_iter().all(|record| is_kept(&record)));
    world.kill(3);
    world.hosts.get_mut(&3).expect("a host").generation = Some(newest);
    world.run(Duration::from_secs(5));
    world.boot(3);
    world.run(Duration::from_secs(10));
    assert_eq!(world.roots().len(), 1);
    assert_eq!(world.value(3, "new").as_deref(), Some(&b"2"[..]));
    world.assert_settled();
}

#[test]
fn pending_write_is_not_acknowledged_after_wipe() {
    let mut world = World::running(2, 8);
    let since = world.now;
    let newest = world.hosts[&2].generation.expect("booted");
    world.put(2, "web", b"1");
    world.act(2, |gossip, _, _, out| gossip.wipe_and_restart(newest, out));
    world.run(Duration::from_secs(1));
    let events: Vec<_> = world.hosts[&2].events.iter().filter(|(at, _)| *at >= since).map(|(_, event)| event).collect();
    assert!(events.contains(&&GossipEvent::DiskIsStale { newest }), "{events:?}");
    assert!(!events.iter().any(|event| matches!(event, GossipEvent::Durable { .. })), "{events:?}");
}

impl World {
    /// Boots a host with the given generation, regardless of the clock.
    fn boot_at(&mut self, n: u8, generation: Generation) {
        let now = self.now;
        let wall = Wall(generation.0);
        let host = self.hosts.get_mut(&n).expect("a host");
        host.generation = Some(generation);
        host.boot += 1;
        host.woken = Instant::MAX;
        let records = host.disk.values().map(|bytes| Record::read(bytes).expect("what we wrote")).collect();
        let config = GossipConfig {
            me: node(n),
            cluster: ClusterId([9; 16]),
            wire: WireVersion::CURRENT,
            refuses_old_peers: true,
            timing: Timing::default(),
            seeds: Vec::new(),
        };
        let mut out = GossipOutputs::default();
        let boot = Boot { base: None, records, first: false, generation, alive: Vec::new() };
        let gossip = Gossip::new(config, boot, Seed(1), now, wall, &mut out);
        host.gossip = Some(gossip);
        self.execute(n, out);
    }
}

#[test]
fn handover_process_knows_all_members_at_once() {
    let mut world = World::new(12, 16);
    let generation = Generation(EPOCH);
    let alive: Vec<_> = (1..=12).map(|n| (node(n), generation)).collect();
    for n in 1..=12 {
        let now = world.now;
        let wall = world.wall();
        let host = world.hosts.get_mut(&n).expect("a host");
        host.boot += 1;
        host.generation = Some(generation);
        let records = host.disk.values().map(|bytes| Record::read(bytes).expect("what we wrote")).collect();
        let config = GossipConfig {
            me: node(n),
            cluster: ClusterId([9; 16]),
            wire: WireVersion::CURRENT,
            refuses_old_peers: true,
            timing: Timing::default(),
            seeds: Vec::new(),
        };
        let boot = Boot { base: None, records, first: false, generation, alive: alive.clone() };
        let mut out = GossipOutputs::default();
        let gossip = Gossip::new(config, boot, Seed(u64::from(n)), now, wall, &mut out);
        host.gossip = Some(gossip);
        let packets = out.list.iter().filter(|output| matches!(output, GossipOutput::Packet { .. })).count();
        assert_eq!(packets, 0, "a handover sends no announcements");
        world.execute(n, out);
    }
    world.assert_settled();
    world.put(3, "web", b"v1");
    world.run(Duration::from_secs(30));
    world.assert_settled();
    assert!((1..=12).all(|n| world.value(n, "web").as_deref() == Some(b"v1")));
    assert!(world.member_event(1, 2, MemberState::Suspect, Instant::ZERO).is_none(), "and nobody is suspected");
}

#[test]
fn record_from_earlier_boot_does_not_overwrite_pending_write() {
    let mut world = World::running(2, 12);
    let id = RecordId::new(Class::OneWriter, Kind(99), &[[1; 16].as_slice(), b"x"].concat());
    let stamp = crate::wire::Stamp::Sequence { generation: Generation(1), sequence: 7 };
    let older = Record::write(id.clone(), stamp, Hlc::from_wall(Wall(EPOCH)), None);
    let slot = older.slot();
    world.act(1, |gossip, now, wall, out| {
        gossip.publish(now, wall, vec![(id, Some(b"new".to_vec()))], out);
        gossip.merge_record(wall, older, Origin::Rider, out);
    });
    world.run(Duration::from_secs(2));
    let on_disk = world.hosts[&1].disk.get(&slot).and_then(|bytes| Record::read(bytes).ok());
    assert_eq!(on_disk.and_then(|record| record.payload().map(<[u8]>::to_vec)), Some(b"new".to_vec()));
}

#[test]
fn own_fact_stays_on_disk_despite_older_fact_and_collection() {
    let mut world = World::running(2, 18);
    let id = RecordId::new(Class::GrowOnly, Kind(99), b"x");
    let stamp = crate::wire::Stamp::Fact { author: Actor { node: node(2), generation: Generation(1) } };
    let older = Record::write(id.clone(), stamp, Hlc::from_wall(Wall(EPOCH)), Some(b"old"));
    let slot = older.slot();
    let on_disk = |world: &World| {
        let record = world.hosts[&1].disk.get(&slot).and_then(|bytes| Record::read(bytes).ok());
        record.and_then(|record| record.payload().map(<[u8]>::to_vec))
    };
    // While the fact is being written, a peer sends an older one, and garbage collection deletes the slot.
    world.act(1, |gossip, now, wall, out| {
        gossip.write_fact(now, wall, id, b"new".to_vec(), out);
        gossip.merge_record(wall, older, Origin::Rider, out);
        gossip.flush_persist(out);
    });
    assert_eq!(on_disk(&world), Some(b"new".to_vec()));
    let persist = vec![PersistOp::Delete { slot: slot.clone() }];
    world.act(1, |gossip, _, _, out| {
        gossip.apply_collected(crate::state::Collected { ids: Vec::new(), persist }, out);
        gossip.flush_persist(out);
    });
    assert_eq!(on_disk(&world), Some(b"new".to_vec()));
}

#[test]
fn deleted_record_left_by_crash_is_removed_at_next_boot() {
    let mut world = World::running(2, 17);
    world.put(1, "web", b"1");
    world.run(Duration::from_secs(1));
    world.act(1, |gossip, now, wall, out| {
        gossip.write(now, wall, &Requester::default(), vec![(service("web"), None)], out).expect("accepted");
    });
    // Crash between two commits: the first wrote the tombstone, and the second would delete the value.
    world.kill(1);
    let on_disk = |world: &World| -> Vec<bool> {
        let records = world.hosts[&1].disk.values().filter_map(|bytes| Record::read(bytes).ok());
        records.filter(|record| *record.id() == service("web")).map(|record| record.payload().is_some()).collect()
    };
    assert_eq!(on_disk(&world).len(), 2);
    world.boot(1);
    assert_eq!(on_disk(&world), [false]);
}

#[test]
fn node_with_only_empty_neighbours_dials_other_peers() {
    let mut world = World::new(60, 7);
    world.boot(1);
    world.run(Duration::from_secs(11));
    world.put(1, "web", b"v1");
    world.run(Duration::from_secs(1));
    // All other nodes start at once without state, so some link only to neighbours that have no state either.
    (2..=60).for_each(|n| world.boot(n));
    world.run(Duration::from_secs(6));
    let waiting: Vec<u8> = (1..=60).filter(|n| !world.gossip(*n).is_synced()).collect();
    assert!(waiting.is_empty(), "still without a copy: {waiting:?}");
    assert_eq!(world.value(60, "web").as_deref(), Some(&b"v1"[..]));
}

#[test]
fn first_writes_of_a_boot_survive_voiding_the_previous_boot() {
    let mut world = World::running(2, 13);
    let id = |kind| RecordId::new(Class::OneWriter, kind, &node(2).0);
    // `late` sorts after the header. `later` is written before the first batch is on disk.
    let late = id(Kind(98));
    let later = id(Kind(99));
    let header = codec::encode(&NodeHeader {
        service_address: core::net::IpAddr::V4(core::net::Ipv4Addr::LOCALHOST),
        labels: Default::default(),
        allocatable: Resources::default(),
        platform: Platform { os: String::new(), arch: String::new() },
        version: String::new(),
        certificate: Default::default(),
        ..NodeHeader::named(NodeName::new("n2").expect("a valid name"))
    });
    let publish = |world: &mut World, value: &[u8]| {
        world.act(2, |gossip, now, wall, out| {
            let first = vec![(id(Kind::HEADER), Some(header.clone())), (late.clone(), Some(value.to_vec()))];
            gossip.publish(now, wall, first, out);
            gossip.publish(now, wall, vec![(later.clone(), Some(value.to_vec()))], out);
        });
        world.run(Duration::from_secs(2));
    };
    publish(&mut world, b"1");
    world.kill(2);
    world.run(Duration::from_secs(1));
    world.boot(2);
    publish(&mut world, b"2");
    for id in [&late, &later] {
        let on_disk = world.hosts[&2].disk.values().filter_map(|bytes| Record::read(bytes).ok());
        let kept: Vec<_> = on_disk.filter(|r| r.id() == id).filter_map(|r| r.payload().map(Vec::from)).collect();
        assert_eq!(kept, [b"2".to_vec()], "{id:?}");
    }
}

#[test]
fn duplicate_node_with_the_same_generation_causes_a_restart() {
    let mut world = World::running(2, 13);
    let id = RecordId::header(node(2));
    let generation = world.hosts[&2].generation.expect("booted");
    let header_at = |last: u8| {
        let addresses = vec![core::net::SocketAddr::from(([192, 0, 2, last], 7400))];
        codec::encode(&NodeHeader { addresses, ..NodeHeader::named(NodeName::new("n2").expect("a valid name")) })
    };
    let restarts =
        |world: &World| world.has_event(2, |event| *event == GossipEvent::DiskIsStale { newest: generation });
    for _ in 0..2 {
        world.act(2, |gossip, now, wall, out| {
            gossip.publish(now, wall, vec![(id.clone(), Some(header_at(1)))], out);
        });
        world.run(Duration::from_secs(1));
    }
    assert!(!restarts(&world), "a node may publish its header again");

    let stamp = crate::wire::Stamp::Sequence { generation, sequence: 1_000 };
    let duplicate = Record::write(id, stamp, Hlc::from_wall(world.wall()), Some(&header_at(2)));
    world.act(1, |gossip, _, wall, out| gossip.merge_record(wall, duplicate, Origin::Rider, out));
    world.run(Duration::from_secs(10));
    assert!(restarts(&world));
}
