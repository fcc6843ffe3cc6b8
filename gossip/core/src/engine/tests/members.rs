//! Membership: crashes, restarts, timeouts, partitions, packet loss and leaving.

use std::assert_matches;

use super::*;
use crate::member::MemberEntry;

#[test]
fn dead_agent_is_suspect_at_once_and_down_after_restart_window() {
    let mut world = World::running(5, 4);
    let died = world.now;
    world.kill(5);
    world.run(Duration::from_secs(6));
    for n in 1..=4 {
        let (suspect, _) = world.member_event(n, 5, MemberState::Suspect, died).expect("suspected");
        let (down, _) = world.member_event(n, 5, MemberState::Down, died).expect("down");
        assert!(suspect < Duration::from_secs(1) && down < Duration::from_secs(2), "{suspect:?} {down:?}");
        assert!(down - suspect >= Duration::from_millis(900));
    }
    world.assert_settled();
    world.boot(5);
    world.run(Duration::from_secs(3));
    world.assert_settled();
    assert!(world.member_event(1, 5, MemberState::Alive, died).is_some());
}

#[test]
fn agent_restarting_within_window_is_never_down() {
    let mut world = World::running(5, 5);
    let died = world.now;
    world.kill(5);
    world.run(Duration::from_millis(500));
    world.boot(5);
    world.run(Duration::from_secs(10));
    for n in 1..=4 {
        assert_eq!(world.member_event(n, 5, MemberState::Down, died), None);
    }
    world.assert_settled();
    assert_eq!(world.roots().len(), 1);
}

/// The firewall refuses packets between nodes 1 and 2, while all other nodes reach both.
#[test]
fn rejecting_firewall_between_two_nodes_marks_no_node_down() {
    for n in 3..=8 {
        let mut world = World::running(n, 40 + u64::from(n));
        let began = world.now;
        world.cuts_refuse = true;
        world.partition(&[1], &[2]);
        world.run(Duration::from_secs(60));
        for (by, about) in (1..=n).flat_map(|by| (1..=n).map(move |about| (by, about))) {
            assert_eq!(world.member_event(by, about, MemberState::Down, began), None, "{by} about {about} of {n}");
        }
        let is_doubt = |event: &GossipEvent| matches!(event, GossipEvent::Member { state: MemberState::Suspect, .. });
        let doubts = world.hosts[&1].events.iter().filter(|(at, event)| *at >= began && is_doubt(event)).count();
        assert!(doubts <= 3, "refusals are ignored once relays reach it: {doubts} suspicions, {n} nodes");
        let died = world.now;
        world.kill(2);
        world.run(Duration::from_secs(8));
        world.assert_settled();
        assert!(world.member_event(1, 2, MemberState::Down, died).is_some(), "a real crash is still detected");
    }
}

/// The isolated node marks all others down within a second, and must not gossip that.
#[test]
fn node_isolated_by_rejecting_firewall_causes_no_renewals() {
    let mut world = World::running(8, 49);
    let began = world.now;
    world.cuts_refuse = true;
    world.partition(&[1], &[2, 3, 4, 5, 6, 7, 8]);
    world.run(Duration::from_secs(3));
    assert!((2..=8).all(|n| world.member_event(1, n, MemberState::Down, began).is_some()));
    world.cut.clear();
    world.run(Duration::from_secs(30));
    world.assert_settled();
    let renewals: Vec<u64> = (2..=8).map(|n| world.gossip(n).renewals()).collect();
    assert_eq!(renewals, [0; 7]);
}

/// Without the recheck near the end of the restart window, a node could miss an agent's return and mark it down.
#[test]
fn rolling_agent_restart_marks_no_node_down() {
    for seed in 1..=4 {
        let mut world = World::running(20, seed);
        let began = world.now;
        for n in 1..=20 {
            world.kill(n);
            world.run(Duration::from_millis(500));
            world.boot(n);
            world.run(Duration::from_millis(2_500));
        }
        for (n, about) in (1..=20).flat_map(|n| (1..=20).map(move |about| (n, about))) {
            assert_eq!(world.member_event(n, about, MemberState::Down, began), None, "seed {seed}: {n} about {about}");
        }
    }
}

#[test]
fn large_cluster_cold_starts_and_all_nodes_detect_a_crash() {
    let mut world = World::running(60, 16);
    let degree = |n| world.gossip(n).links().count();
    assert!((1..=60).all(|n| (4..=20).contains(&degree(n))), "{:?}", (1..=60).map(degree).collect::<Vec<_>>());
    world.put(7, "web", b"v1");
    world.run(Duration::from_secs(1));
    assert!((1..=60).all(|n| world.value(n, "web").is_some()));
    let died = world.now;
    world.kill(9);
    world.run(Duration::from_secs(8));
    world.assert_settled();
    let slowest = (1..=60).filter(|n| *n != 9).filter_map(|n| world.member_event(n, 9, MemberState::Down, died)).max();
    assert!(slowest.is_some_and(|(after, _)| after < Duration::from_secs(4)), "{slowest:?}");
    assert_eq!(world.roots().len(), 1);
}

/// With all packets lost there are no rumours, so nodes learn of each other only from member lists over links.
#[test]
fn unheard_members_are_learnt_from_member_lists_before_timeout() {
    let mut world = World::new(20, 21);
    world.loss = Ratio::percent(100);
    (1..=20).for_each(|n| world.boot(n));
    world.run(world.timing.first_contact);
    let is_met = |(n, other): &(u8, u8)| world.member_event(*n, *other, MemberState::Alive, Instant::ZERO).is_some();
    let pairs = (1..=20).flat_map(|n| (1..=20).map(move |other| (n, other))).filter(|(n, other)| n != other);
    let met = pairs.filter(is_met).count();
    assert!(met >= 375, "{met} of 380");
}

#[test]
fn long_partition_is_detected_and_heals() {
    let mut world = World::running(6, 6);
    let cut = world.now;
    world.partition(&[1, 2], &[3, 4, 5, 6]);
    world.run(Duration::from_secs(8));
    let (down, reason) = world.member_event(3, 1, MemberState::Down, cut).expect("down");
    assert!(down < Duration::from_secs(7), "{down:?}");
    assert_matches!(reason, MemberReason::Silence | MemberReason::Gossip);
    world.put(1, "left", b"l");
    world.put(4, "right", b"r");
    world.run(Duration::from_secs(300));
    assert!(world.roots().len() > 1);
    world.cut.clear();
    world.run(Duration::from_secs(30));
    world.assert_settled();
    assert_eq!(world.roots().len(), 1);
    assert_eq!(world.value(6, "left").as_deref(), Some(&b"l"[..]));
    let flaps: Vec<_> = (1..=6).map(|n| world.gossip(n).flaps()).collect();
    assert_eq!(flaps, [0; 6], "a partition is not a flap");
}

#[test]
fn down_reports_after_partition_kill_no_node_on_the_same_side() {
    let mut wrong = Vec::new();
    for seed in 0..6 {
        let mut world = World::running(16, 70 + seed);
        let (left, right): (Vec<u8>, Vec<u8>) = (1..=16).partition(|n| *n <= 8);
        world.partition(&left, &right);
        world.run(Duration::from_secs(60));
        let healed = world.now;
        world.cut.clear();
        world.run(Duration::from_secs(30));
        world.assert_settled();
        for side in [&left, &right] {
            let pairs = side.iter().flat_map(|n| side.iter().map(move |about| (*n, *about)));
            wrong
                .extend(pairs.filter(|(n, about)| world.member_event(*n, *about, MemberState::Down, healed).is_some()));
        }
    }
    assert!(wrong.is_empty(), "{wrong:?}");
}

#[test]
fn large_cluster_reconnects_after_partition() {
    let mut world = World::running(40, 90);
    let (left, right): (Vec<u8>, Vec<u8>) = (1..=40).partition(|n| *n <= 13);
    world.partition(&left, &right);
    world.run(Duration::from_secs(60));
    world.put(1, "left", b"l");
    world.put(40, "right", b"r");
    world.run(Duration::from_secs(5));
    assert_eq!(world.roots().len(), 2, "each half has all the links that it wants");
    world.cut.clear();
    world.run(Duration::from_secs(45));
    world.assert_settled();
    assert_eq!(world.roots().len(), 1);
    let degree = |n| world.gossip(n).links().count();
    assert!((1..=40).all(|n| degree(n) <= 20), "{:?}", (1..=40).map(degree).collect::<Vec<_>>());
}

/// Each node of a large cluster dials a dead host less often, so the total is about that of a small cluster.
#[test]
fn dead_host_is_dialled_less_often_in_a_larger_cluster() {
    // This id matches the example member entry, which reports it as down.
    let dead = NodeId([1, 2, 3, 4, 5, 6, 7, 8, 0, 0, 0, 0, 0, 0, 0, 0]);
    for (last, dials) in [(3, 30), (240, 2)] {
        World::running(1, 95).act(1, |gossip, began, wall, _| {
            let alive: Vec<(NodeId, Generation)> = (2..=last).map(|n| (node(n), Generation(7))).collect();
            let mut members = Membership::new(node(1), Generation(7), gossip.config.timing, Seed(95), began);
            members.add_initial(began, (2..=last).map(node).chain([dead]), &alive);
            members.merge_entries(began, node(2), &[MemberEntry::example()]);
            gossip.membership = members;
            gossip.unheard = Unheard::new(gossip.config.me, began, gossip.config.timing.first_contact);
            let mut out = GossipOutputs::default();
            for seconds in (0..300).step_by(2) {
                gossip.now = began + Duration::from_secs(seconds);
                gossip.upkeep(wall, &mut out);
            }
            let is_dial = |output: &&GossipOutput| matches!(output, GossipOutput::Dial { peer } if *peer == dead);
            assert_eq!(out.list.iter().filter(is_dial).count(), dials, "among {last}");
        });
    }
}

#[test]
fn node_without_identities_left_exits() {
    let mut world = World::running(2, 96);
    world.act(1, |gossip, _, _, _| gossip.membership.is_exhausted = true);
    world.run(Duration::from_secs(10));
    let ends = world.hosts[&1].events.iter().filter(|(_, event)| matches!(event, GossipEvent::Fatal(_))).count();
    assert_eq!(ends, 1);
}

fn under_loss(seed: u64) -> (u64, usize) {
    let mut world = World::new(10, seed);
    world.loss = Ratio::percent(20);
    (1..=10).for_each(|n| world.boot(n));
    world.run(Duration::from_secs(200));
    let renewals = world.hosts.values().filter_map(|host| host.gossip.as_ref()).map(Gossip::renewals).sum();
    let down = |host: &Host| {
        host.events
            .iter()
            .filter(|(_, event)| matches!(event, GossipEvent::Member { state: MemberState::Down, .. }))
            .count()
    };
    (renewals, world.hosts.values().map(down).sum())
}

#[test]
fn packet_loss_causes_no_downs_or_renewals() {
    let runs: Vec<(u64, usize)> = (1..=3).map(under_loss).collect();
    assert_eq!(runs, [(0, 0); 3]);
}

#[test]
fn agents_killed_together_restart_with_their_state() {
    let mut world = World::running(5, 9);
    world.put(2, "web", b"v1");
    world.run(Duration::from_secs(1));
    (1..=5).for_each(|n| world.kill(n));
    world.run(Duration::from_secs(1));
    (1..=5).for_each(|n| world.boot(n));
    world.run(Duration::from_secs(12));
    world.assert_settled();
    assert_eq!(world.roots().len(), 1);
    assert_eq!(world.value(5, "web").as_deref(), Some(&b"v1"[..]));
}

#[test]
fn leaving_node_is_marked_left_at_once() {
    let mut world = World::running(4, 10);
    let left = world.now;
    world.act(4, Gossip::leave);
    world.run(Duration::from_millis(100));
    world.kill(4);
    world.run(Duration::from_secs(3));
    for n in 1..=3 {
        assert!(
            world
                .member_event(n, 4, MemberState::Left, left)
                .is_some_and(|(after, _)| after < Duration::from_millis(100))
        );
        assert_eq!(world.member_event(n, 4, MemberState::Down, left), None);
    }
}

#[test]
fn overloaded_node_reports_the_begin_and_the_end_once() {
    let mut world = World::running(3, 11);
    for _ in 0..10 {
        world.act(1, |gossip, now, _, _| gossip.note_backlog(now, true));
        world.run(Duration::from_secs(1));
    }
    world.act(1, |gossip, now, _, _| {
        assert_eq!(gossip.overload(now), Some(Duration::from_secs(9)));
        gossip.note_backlog(now, false);
    });
    world.run(Duration::from_secs(80));

    let levels = world.hosts[&1].events.iter().filter_map(|(_, event)| match event {
        GossipEvent::Notice(notice) if notice.text.contains("overloaded") => Some(notice.level),
        _ => None,
    });
    assert_eq!(levels.collect::<Vec<_>>(), [NoticeLevel::Warn, NoticeLevel::Info]);
}
