//! Temporarily wrong clocks: how far and for how long their timestamps affect other nodes.

use std::assert_matches;

use super::*;
use crate::limits::MAX_CLOCK_AHEAD;

const DAY: u64 = 24 * 3_600_000;

fn publish_header(world: &mut World, n: u8) {
    world.act(n, |gossip, now, wall, out| {
        gossip.publish(now, wall, vec![(RecordId::header(node(n)), Some(b"unreadable here".to_vec()))], out);
    });
}

#[test]
fn timestamps_from_a_clock_jump_do_not_affect_later_writes() {
    let mut world = World::running(3, 18);
    world.ahead.insert(1, DAY);
    // Node 1 has not received another node's time since its clock jumped.
    publish_header(&mut world, 1);
    assert!(world.put(1, "web", b"1").wall() > world.wall().plus(MAX_CLOCK_AHEAD));
    world.run(Duration::from_millis(20));
    world.ahead.clear();
    world.run(Duration::from_secs(2));
    // Node 2 restarts and finds the future timestamp on its disk.
    world.kill(2);
    world.boot(2);
    world.run(Duration::from_secs(12));
    for n in 1..=3 {
        let stamp = world.put(n, &alloc::format!("of-{n}"), b"1");
        assert!(stamp.wall() <= world.wall().plus(MAX_CLOCK_AHEAD), "{n} stamps {stamp:?}");
    }
    world.put(1, "web", b"2");
    world.run(Duration::from_secs(2));
    assert!((1..=3).all(|n| world.value(n, "web").as_deref() == Some(b"2")), "a later write of the same node wins");
}

#[test]
fn node_with_fast_clock_stamps_with_median_time() {
    for ahead in [DAY, 365 * DAY] {
        let mut world = World::new(3, 19);
        world.ahead.insert(1, ahead);
        (1..=3).for_each(|n| world.boot(n));
        publish_header(&mut world, 1);
        world.run(Duration::from_secs(12));
        publish_header(&mut world, 1);
        world.act(1, |gossip, now, wall, out| {
            gossip
                .write_internal(now, wall, vec![(service("x"), Some(vec![1]))], out)
                .expect("internal writes ignore the clock");
        });
        world.run(Duration::from_secs(1));
        for register in [RecordId::header(node(1)), service("x")] {
            let stamp = world.gossip(3).state().value(&register).map(Record::hlc).expect("it has arrived");
            assert!(stamp.wall() <= world.wall().plus(MAX_CLOCK_AHEAD), "{stamp:?}");
        }
    }
}

/// Most peers have not been heard since the clock jumped. Their stale offsets must not outvote the new ones.
#[test]
fn clock_jump_is_detected_from_the_first_peers_heard() {
    let mut world = World::running(24, 20);
    world.ahead.insert(1, DAY);
    world.run(Duration::from_secs(1));
    world.act(1, |gossip, now, wall, out| {
        let write = vec![(service("x"), Some(vec![1]))];
        let refusal = gossip.write(now, wall, &Requester::default(), write, out).err();
        assert_matches!(refusal, Some(WriteError::ClockOff { ahead: true, .. }));
    });
    world.ahead.clear();
    world.run(Duration::from_secs(1));
    world.put(1, "x", b"1");
}

/// Two nodes cannot know which clock is right, and right after boot no peer has been heard.
#[test]
fn clock_is_confirmed_only_by_a_majority() {
    let mut alone = World::new(1, 21);
    alone.boot(1);
    assert!(alone.gossip(1).is_clock_confirmed());
    for last in [2, 3] {
        let mut world = World::new(last, 21);
        world.ahead.insert(last, DAY);
        (1..=last).for_each(|n| world.boot(n));
        assert!((1..=last).all(|n| !world.gossip(n).is_clock_confirmed()));
        world.run(Duration::from_secs(12));
        for n in 1..=last {
            assert_eq!(world.gossip(n).is_clock_confirmed(), last == 3 && n != last, "{n} of {last}");
        }
    }
}

/// An isolated node cannot know that its clock is wrong, and a closed hour stays closed.
#[test]
fn isolated_node_with_wrong_clock_closes_no_hours() {
    let mut world = World::running(3, 22);
    world.partition(&[1], &[2, 3]);
    world.ahead.insert(1, 365 * DAY);
    world.run(world.timing.hours_period * 2 + Duration::from_secs(100));
    world.ahead.clear();
    world.cut.clear();
    world.run(Duration::from_secs(30));
    publish_header(&mut world, 1);
    world.run(Duration::from_secs(1));
    let stamp = world.gossip(1).state().value(&RecordId::header(node(1))).map(Record::hlc).expect("it is durable");
    assert!(stamp.wall() <= world.wall().plus(MAX_CLOCK_AHEAD), "{stamp:?}");
}

/// A sole member has no other clock to compare with.
#[test]
fn sole_member_closes_hours_once_its_clock_is_steady() {
    let mut world = World::running(1, 23);
    let settled = |world: &World| world.gossip(1).state().settled_below().wall();
    world.ahead.insert(1, 365 * DAY);
    world.run(world.timing.hours_period * 2 + Duration::from_secs(100));
    world.ahead.clear();
    world.run(world.timing.hours_period);
    assert_eq!(settled(&world), Wall(0));
    publish_header(&mut world, 1);
    world.run(Duration::from_secs(1));
    let stamp = world.gossip(1).state().value(&RecordId::header(node(1))).map(Record::hlc).expect("it is durable");
    assert!(stamp.wall() <= world.wall().plus(MAX_CLOCK_AHEAD), "{stamp:?}");
    world.run(Duration::from_secs(2 * 3_600));
    assert!((EPOCH..=world.wall().0).contains(&settled(&world).0), "{:?}", settled(&world));
}

/// After a power cut, all clocks may agree on a future time until a time server is back.
#[test]
fn hours_stay_open_while_all_clocks_are_wrong_after_boot() {
    let mut world = World::new(3, 24);
    world.ahead = (1..=3).map(|n| (n, DAY)).collect();
    (1..=3).for_each(|n| world.boot(n));
    world.run(world.timing.hours_period - Duration::from_secs(10));
    world.ahead.clear();
    world.run(Duration::from_secs(20));
    for n in 1..=3 {
        let stamp = world.put(n, "web", &[n]);
        assert!(stamp.wall() <= world.wall().plus(MAX_CLOCK_AHEAD), "{n} stamps {stamp:?}");
    }
}
