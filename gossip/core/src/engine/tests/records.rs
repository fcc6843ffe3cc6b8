//! Writes: spreading, convergence, acknowledgements and refusals.

use std::assert_matches;

use super::*;

#[test]
fn new_node_is_synced_only_after_full_copy() {
    let mut world = World::new(3, 1);
    world.boot(1);
    world.run(Duration::from_secs(11));
    for n in 0..900 {
        world.put(1, &alloc::format!("s{n}"), &vec![7; 300]);
        // Stay below the write rate limit.
        if n % 25 == 24 {
            world.run(Duration::from_secs(1));
        }
    }
    world.run(Duration::from_secs(1));
    world.boot(2);
    world.run(Duration::from_secs(2));
    assert!(world.gossip(2).is_synced());
    assert!(world.has_event(2, |event| *event == GossipEvent::Synced { with: Some(node(1)) }));
    assert_eq!(world.roots().len(), 1);
    assert_eq!(world.hosts[&2].disk.len(), world.hosts[&1].disk.len(), "the copy is on disk");
}

#[test]
fn write_reaches_all_nodes_and_each_acknowledges_it() {
    let mut world = World::running(5, 2);
    let hlc = world.put(3, "web", b"v1");
    assert_eq!(world.value(3, "web"), None, "not before it is durable");
    world.run(Duration::from_millis(200));
    for n in 1..=5 {
        assert_eq!(world.value(n, "web").as_deref(), Some(&b"v1"[..]));
    }
    for by in [1, 2, 4, 5] {
        assert!(world.has_event(3, |event| *event == GossipEvent::Stored { hlc, by: node(by) }));
    }
    assert_eq!(world.roots().len(), 1);
}

#[test]
fn concurrent_writes_converge() {
    let mut world = World::running(10, 3);
    for n in 1..=10 {
        world.put(n, "web", &[n]);
    }
    world.run(Duration::from_secs(15));
    assert_eq!(world.roots().len(), 1);
    assert_eq!(world.gossip(1).state().siblings(&service("web")).len(), 10);
}

#[test]
fn internally_consistent_halves_detect_their_difference() {
    let mut world = World::running(4, 13);
    let id = RecordId::new(Class::OneWriter, Kind(99), &[[1; 16].as_slice(), b"x"].concat());
    let stamp = crate::wire::Stamp::Sequence { generation: world.gossip(1).generation(), sequence: 9 };
    let record = Record::write(id, stamp, Hlc::from_wall(Wall(EPOCH)), Some(b"x"));
    // Two nodes have a record that never reached the others.
    for n in [1, 2] {
        let record = record.clone();
        world.act(n, |gossip, _, wall, _| drop(gossip.state.merge(record, wall)));
    }
    assert_eq!(world.roots().len(), 2);
    world.run(Duration::from_secs(40));
    assert_eq!(world.roots().len(), 1);
}

#[test]
fn records_are_piggybacked_on_packets_without_links() {
    let mut world = World::new(3, 12);
    world.no_links = true;
    (1..=3).for_each(|n| world.boot(n));
    world.run(Duration::from_secs(12));
    world.act(1, |gossip, now, wall, out| {
        gossip.publish(now, wall, vec![(RecordId::header(node(1)), Some(b"unreadable here".to_vec()))], out);
    });
    world.run(Duration::from_secs(5));
    for n in 1..=3 {
        assert!(world.gossip(n).state().value(&RecordId::header(node(1))).is_some(), "at {n}");
    }
}

#[test]
fn write_is_refused_for_size_wrong_clock_or_failed_disk() {
    let mut world = World::running(3, 13);
    let write = vec![(service("x"), Some(vec![1]))];
    world.act(1, |gossip, now, wall, out| {
        let id = service("x");
        let big = vec![(id.clone(), Some(vec![1; 98_305 - id.key.len()]))];
        let refusal = gossip.write(now, wall, &Requester::default(), big, out).expect_err("it is too large");
        assert!(alloc::format!("{refusal}").contains("has 98305 bytes; the limit is 98304 bytes"), "{refusal}");
        gossip.membership.set_offset(node(2), 400_000);
        gossip.membership.set_offset(node(3), 400_000);
        assert_matches!(
            gossip.write(now, wall, &Requester::default(), write.clone(), out),
            Err(WriteError::ClockOff { ahead: false, .. })
        );
        gossip.handle(now, wall, GossipInput::PersistFailed(String::from("full")), out);
        assert_eq!(gossip.write(now, wall, &Requester::default(), write, out), Err(WriteError::DiskFailed));
    });
    assert!(world.has_event(1, |event| matches!(event, GossipEvent::Fatal(_))));
}

#[test]
fn deletions_do_not_count_towards_batch_limit() {
    let most = crate::limits::MAX_BATCH;
    let batch = |payload: Option<Vec<u8>>| -> Vec<(RecordId, Option<Vec<u8>>)> {
        (0..=most).map(|n| (service(&alloc::format!("s{n}")), payload.clone())).collect()
    };
    World::running(2, 17).act(1, |gossip, now, wall, out| {
        let refusal = gossip.write(now, wall, &Requester::default(), batch(Some(vec![1])), out).err();
        assert_eq!(refusal, Some(WriteError::TooMany { given: most + 1 }));
        assert!(gossip.write(now, wall, &Requester::default(), batch(None), out).is_ok());
    });
}

/// The batch is larger than a link's queue.
#[test]
fn huge_batch_is_acknowledged_once_fully_stored() {
    let mut world = World::running(2, 18);
    let mut written = None;
    world.act(1, |gossip, now, wall, out| {
        let batch = (0..50_u8).map(|n| (service(&alloc::format!("a{n}")), Some(vec![n; 98_000]))).collect();
        written = gossip.write(now, wall, &Requester::default(), batch, out).ok();
    });
    let (hlc, _) = written.expect("accepted");
    // The deadline is too short for a sync to deliver the batch.
    let end = world.now + Duration::from_secs(1);
    while !world.has_event(1, |event| *event == GossipEvent::Stored { hlc, by: node(2) }) {
        assert!(world.now < end, "it is not acknowledged");
        world.run(Duration::from_millis(1));
    }
    assert!((0..50).all(|n| world.value(2, &alloc::format!("a{n}")).is_some()));
}

/// Two nodes cannot know which clock is right, but timestamps must not be in the future.
#[test]
fn fast_clock_blocks_writes_only_on_its_own_node() {
    for last in [2, 3] {
        let mut world = World::running(last, 16);
        world.ahead.insert(last, 600_000);
        world.run(Duration::from_secs(5));
        for n in 1..=last {
            world.act(n, |gossip, now, wall, out| {
                let write = vec![(service("x"), Some(vec![n]))];
                let refusal = gossip.write(now, wall, &Requester::default(), write, out).err();
                let is_ahead = matches!(refusal, Some(WriteError::ClockOff { ahead: true, .. }));
                assert_eq!((refusal.is_some(), is_ahead), (n == last, n == last), "{n} of {last}: {refusal:?}");
            });
        }
    }
}

#[test]
fn edit_supersedes_seen_value_with_future_timestamp() {
    let mut world = World::running(3, 14);
    // Node 1 writes while its clock is two hours ahead.
    world.act(1, |gossip, now, wall, out| {
        let write = vec![(service("web"), Some(b"1".to_vec()))];
        gossip.write(now, Wall(wall.0 + 7_200_000), &Requester::default(), write, out).expect("accepted");
    });
    world.run(Duration::from_secs(2));
    world.put(2, "web", b"2");
    world.put(2, "db", b"2");
    world.run(Duration::from_secs(2));
    assert!((1..=3).all(|n| world.value(n, "web").as_deref() == Some(b"2")));
    let stamp = world.gossip(3).state().value(&service("db")).map(Record::hlc).expect("written");
    assert!(
        stamp.wall() <= world.wall().plus(crate::limits::MAX_CLOCK_AHEAD),
        "unrelated writes keep normal timestamps"
    );
}

#[test]
fn fast_clock_does_not_close_future_hours() {
    let mut world = World::running(3, 15);
    let day: i64 = 24 * 3_600_000;
    world.act(1, |gossip, now, wall, out| {
        let ahead = Wall(wall.0 + day.unsigned_abs());
        // Run once before the node knows the peers' clock offsets, and once after.
        for _ in 0..2 {
            gossip.upkeep_at = now;
            gossip.hours_at = now;
            gossip.handle(now, ahead, GossipInput::Deadline, out);
            gossip.membership.set_offset(node(2), -day);
            gossip.membership.set_offset(node(3), -day);
        }
    });
    world.run(Duration::from_secs(2));
    world.act(1, |gossip, _, _, _| (2..=3).for_each(|n| gossip.membership.set_offset(node(n), 0)));
    // Once the clock is corrected, timestamps are current again.
    let bound = world.wall().plus(crate::limits::MAX_CLOCK_AHEAD * 2);
    assert!(world.put(1, "web", b"1").wall() <= bound);
}
