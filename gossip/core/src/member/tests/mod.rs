//! Membership tests that pass packets between members by hand.

mod cluster;
mod far;
mod oracle;

use alloc::vec::Vec;

use super::identity::Boot;
use super::message::{Status, Update};
use super::timers::Slot;
use super::{Membership, SwimId};
use crate::contract::{MemberReason, MemberState};
use crate::engine::Timing;
use crate::id::{Generation, NodeId};
use crate::rng::Seed;
use crate::time::Instant;

fn node(n: u8) -> NodeId {
    NodeId([n; 16])
}

/// Creates a member that considers `others` alive.
fn member(n: u8, others: &[u8]) -> Membership {
    let now = Instant::from_millis(1);
    let generation = Generation(7);
    let mut member = Membership::new(node(n), generation, Timing::default(), Seed(u64::from(n)), now);
    let alive: Vec<(NodeId, Generation)> = others.iter().map(|other| (node(*other), generation)).collect();
    member.add_initial(now, others.iter().map(|other| node(*other)), &alive);
    member
}

/// Drains a member's outbox and returns the packets addressed to `to`.
fn packets_to(by: &mut Membership, to: u8) -> Vec<Vec<u8>> {
    let sends = core::mem::take(&mut by.outbox.sends);
    let packets = sends.iter().filter(|send| send.to == node(to));
    let packets = packets.filter_map(|send| by.outbox.bytes.get(send.range.clone())).map(<[u8]>::to_vec).collect();
    by.outbox.bytes.clear();
    packets
}

#[test]
fn renewed_node_that_hears_nothing_marks_others_down() {
    let now = Instant::from_millis(2);
    let mut two = member(2, &[1, 3]);
    let mut three = member(3, &[1, 2]);
    let down = Update { id: SwimId::new(node(2), Generation(7)), incarnation: 0, status: Status::Down };
    three.apply(now, down, MemberReason::Silence, true);
    two.announce(node(3));
    packets_to(&mut two, 3).iter().for_each(|packet| three.on_packet(now, node(2), packet, None));
    packets_to(&mut three, 2).iter().for_each(|packet| two.on_packet(now, node(3), packet, None));
    assert_eq!((two.renewals, two.flaps), (1, 1), "declared down by a member that it had not lost");
    while let Some(at) = two.next_deadline().filter(|at| *at < Instant::from_millis(30_000)) {
        two.tick(at);
    }
    let states: Vec<_> = two.others().map(|(_, state)| state).collect();
    assert_eq!(states, [MemberState::Down, MemberState::Down]);
}

/// Runs a member's timers until `until` without delivering any packets.
fn run_until(by: &mut Membership, until: u64) {
    while let Some(at) = by.next_deadline().filter(|at| *at < Instant::from_millis(until)) {
        by.tick(at);
    }
}

fn states(of: &Membership) -> Vec<MemberState> {
    of.others().map(|(_, state)| state).collect()
}

#[test]
fn isolated_node_reverts_local_verdicts_on_contact_without_renewals() {
    let mut one = member(1, &[2, 3]);
    let mut two = member(2, &[1, 3]);
    let mut three = member(3, &[1, 2]);
    for (n, other) in [(2, &mut two), (3, &mut three)] {
        other.gossip();
        packets_to(other, 1).iter().for_each(|packet| one.on_packet(Instant::from_millis(2), node(n), packet, None));
    }
    run_until(&mut one, 9_000);
    assert_eq!(states(&one), [MemberState::Alive; 2], "no suspicion without witnesses");
    run_until(&mut one, 40_000);
    assert_eq!(states(&one), [MemberState::Down; 2]);
    packets_to(&mut one, 2);
    let now = Instant::from_millis(40_000);
    two.announce(node(1));
    packets_to(&mut two, 1).iter().for_each(|packet| one.on_packet(now, node(2), packet, None));
    assert_eq!(states(&one), [MemberState::Alive, MemberState::Down]);
    packets_to(&mut one, 2).iter().for_each(|packet| two.on_packet(now, node(1), packet, None));
    assert_eq!((one.renewals, two.renewals), (0, 0));
    assert_eq!(states(&two), [MemberState::Alive; 2], "local-only states are not gossiped");
}

#[test]
fn node_that_cannot_send_marks_others_down_until_one_replies() {
    let mut one = member(1, &[2, 3]);
    let mut others = [(2, member(2, &[1, 3])), (3, member(3, &[1, 2]))];
    for millis in (200..60_000).step_by(200) {
        run_until(&mut one, millis);
        for (n, other) in &mut others {
            other.announce(node(1));
            for packet in packets_to(other, 1) {
                one.on_packet(Instant::from_millis(millis), node(*n), &packet, None);
            }
        }
        if millis >= 25_000 {
            assert_eq!(states(&one), [MemberState::Down; 2], "after {millis} ms");
        }
    }

    let now = Instant::from_millis(60_000);
    let (_, two) = &mut others[0];
    packets_to(&mut one, 2);
    one.announce(node(2));
    for packet in packets_to(&mut one, 2) {
        two.on_packet(now, node(1), &packet, None);
    }
    for packet in packets_to(two, 1) {
        one.on_packet(now, node(2), &packet, None);
    }
    assert_eq!(states(&one)[0], MemberState::Alive);
    assert_eq!(states(two), [MemberState::Alive; 2], "the verdicts were local");
}

#[test]
fn node_that_can_send_again_notices_before_its_suspicions_end() {
    let now = Instant::from_millis(2);
    let mut one = member(1, &[2, 3]);
    let mut two = member(2, &[1, 3]);
    one.is_muted = true;
    one.assume_isolated(now);

    two.announce(node(1));
    for _ in 0..2 {
        packets_to(&mut two, 1).iter().for_each(|packet| one.on_packet(now, node(2), packet, None));
        packets_to(&mut one, 2).iter().for_each(|packet| two.on_packet(now, node(1), packet, None));
    }
    assert_eq!(states(&one), [MemberState::Alive; 2]);
}

#[test]
fn stall_extends_suspicion_timeouts() {
    let mut one = member(1, &[2, 3]);
    let at = Instant::from_millis;
    let two = SwimId::new(node(2), Generation(7));
    one.apply(at(2), one.own_suspicion(two, 0), MemberReason::Silence, true);
    one.confirm(at(2), node(2).short(), node(3).short(), false);
    one.heard_any = at(100);
    one.tick(at(10_000));
    assert_eq!(states(&one), [MemberState::Suspect, MemberState::Alive]);
    assert!(one.suspicions[&two.short].due >= at(10_000));
}

#[test]
fn each_agent_crash_gets_its_own_restart_window() {
    let mut one = member(1, &[2, 3]);
    let at = Instant::from_millis;
    one.on_refused(at(100), node(2));
    run_until(&mut one, 400);
    let back = Update { id: SwimId::new(node(2), Generation(8)), incarnation: 0, status: Status::Alive };
    one.on_update(at(400), node(3).short(), back, true);
    one.on_refused(at(600), node(2));
    run_until(&mut one, 1_600);
    assert_eq!(one.state(node(2)), Some(MemberState::Suspect));
    run_until(&mut one, 1_700);
    assert_eq!(one.state(node(2)), Some(MemberState::Down));
}

#[test]
fn refusals_are_ignored_while_only_relays_reach_the_member() {
    let mut one = member(1, &[2, 3]);
    let mut two = member(2, &[1, 3]);
    let mut three = member(3, &[1, 2]);
    let now = Instant::from_millis(2);
    let refused = |one: &mut Membership| {
        one.on_refused(now, node(2));
        one.state(node(2))
    };
    assert_eq!(refused(&mut one), Some(MemberState::Suspect));
    packets_to(&mut one, 3).iter().for_each(|packet| three.on_packet(now, node(1), packet, None));
    packets_to(&mut three, 2).iter().for_each(|packet| two.on_packet(now, node(3), packet, None));
    packets_to(&mut two, 3).iter().for_each(|packet| three.on_packet(now, node(2), packet, None));
    packets_to(&mut three, 1).iter().for_each(|packet| one.on_packet(now, node(3), packet, None));
    assert_eq!(refused(&mut one), Some(MemberState::Alive));
    // The direct ping that node 1 sent meanwhile gets through.
    packets_to(&mut one, 2).iter().for_each(|packet| two.on_packet(now, node(1), packet, None));
    packets_to(&mut two, 1).iter().for_each(|packet| one.on_packet(now, node(2), packet, None));
    assert_eq!(refused(&mut one), Some(MemberState::Suspect));
}

/// Covers both cases: the agent kept running during the partition, or it restarted.
#[test]
fn mutual_loss_does_not_count_as_flap() {
    for generation in [7, 8] {
        let mut one = member(1, &[2]);
        let mut two = member(2, &[1]);
        let now = Instant::from_millis(2);
        for (member, other) in [(&mut one, 2), (&mut two, 1)] {
            let down = Update { id: SwimId::new(node(other), Generation(7)), incarnation: 0, status: Status::Down };
            member.apply(now, down, MemberReason::Silence, true);
        }
        two.boot = SwimId::new(node(2), Generation(generation)).boot;
        one.announce(node(2));
        for _ in 0..2 {
            packets_to(&mut one, 2).iter().for_each(|packet| two.on_packet(now, node(1), packet, None));
            packets_to(&mut two, 1).iter().for_each(|packet| one.on_packet(now, node(2), packet, None));
        }
        assert_eq!((one.renewals, two.renewals), (1, u64::from(generation == 7)));
        assert_eq!((one.flaps, two.flaps), (0, 0), "a partition is not a flap");
    }
}

/// The suspicion has already expired when the down report arrives, before any ping was sent.
#[test]
fn member_reported_down_gets_time_to_reply() {
    let mut one = member(1, &[2, 3, 4]);
    let at = Instant::from_millis;
    let two = SwimId::new(node(2), Generation(7));
    let update = |status| Update { id: two, incarnation: 0, status };
    one.on_update(at(10), node(3).short(), update(Status::Suspect { by: node(3).short() }), true);
    one.heard_any = at(1_999);
    one.on_update(at(2_000), node(4).short(), update(Status::Down), true);
    for (now, state) in [(2_000, MemberState::Suspect), (2_250, MemberState::Down)] {
        one.on_suspicion_timeout(at(now), two.short);
        assert_eq!(one.state(node(2)), Some(state));
    }
}

/// A list with a few down members reports missed deaths. A list with very many comes from across a partition.
#[test]
fn member_list_from_across_a_partition_triggers_no_pings() {
    let all: Vec<u8> = (1..=202).collect();
    for (dead, asked) in [(3, 3), (200, 0)] {
        let mut one = member(1, &all);
        let mut two = member(2, &all);
        let now = Instant::from_millis(2);
        for n in 3..3 + dead {
            let down = Update { id: SwimId::new(node(n), Generation(7)), incarnation: 0, status: Status::Down };
            two.apply(now, down, MemberReason::Silence, false);
        }
        one.merge_entries(now, node(2), &two.entries());
        assert_eq!(one.outbox.sends.len(), asked, "{dead} dead");
    }
}

/// The receiver missed the rumour while it was cut off for a few seconds.
#[test]
fn view_reports_deaths_that_the_receiver_missed() {
    let all: Vec<u8> = (1..=200).collect();
    // Losing 100 members at once suggests a partition, so none is reported.
    for (dead, reported) in [(1, 1), (8, 8), (20, 8), (100, 0)] {
        let mut one = member(1, &all);
        let mut two = member(2, &all);
        let now = Instant::from_millis(2);
        for n in 3..3 + dead {
            let down = Update { id: SwimId::new(node(n), Generation(7)), incarnation: 0, status: Status::Down };
            two.apply(now, down, MemberReason::Silence, true);
        }
        one.announce(node(2));
        packets_to(&mut one, 2).iter().for_each(|packet| two.on_packet(now, node(1), packet, None));
        packets_to(&mut two, 1).iter().for_each(|packet| one.on_packet(now, node(2), packet, None));
        let doubts = states(&one).iter().filter(|state| **state == MemberState::Suspect).count();
        assert_eq!(doubts, reported, "{dead} dead");
    }
}

#[test]
fn membership_is_exhausted_after_the_last_identity() {
    let mut one = member(1, &[2]);
    one.boot = Boot::new(Generation(7), u16::MAX - 1);
    one.renew(Instant::from_millis(2));
    assert!(!one.is_exhausted);
    (0..2).for_each(|_| one.renew(Instant::from_millis(2)));
    assert!(one.is_exhausted);
}

#[test]
fn retry_interval_grows_with_ratio_of_live_to_lost_members() {
    let all: Vec<u8> = (1..=240).collect();
    for (lost, seconds) in [(1, 28), (5, 4), (120, 2)] {
        let mut one = member(1, &all);
        let at = Instant::from_millis;
        for n in 2..2 + lost {
            let down = Update { id: SwimId::new(node(n), Generation(7)), incarnation: 0, status: Status::Down };
            one.apply(at(2), down, MemberReason::Silence, false);
        }
        one.timers = Default::default();
        one.timers.set(Slot::Retry, at(2));
        one.tick(at(2));
        assert_eq!(one.next_deadline(), Some(at(2 + 1_000 * seconds)), "{lost} lost");
    }
}

/// Other nodes never lost a local-only member, so they neither retry it nor gossip its return.
#[test]
fn retries_speed_up_when_a_local_only_member_returns() {
    let all: Vec<u8> = (1..=250).collect();
    let at = Instant::from_millis;
    let update = |n, generation, status| {
        let id = SwimId::new(node(n), Generation(generation));
        Update { id, incarnation: 0, status }
    };
    for (is_local_only, next_retry) in [(true, 22_100), (false, 30_000)] {
        let mut one = member(1, &all);
        one.assume_isolated(at(2));
        run_until(&mut one, 20_000);
        for n in 5..=250 {
            one.apply(at(20_000), update(n, 7, Status::Alive), MemberReason::Gossip, false);
        }
        if !is_local_only {
            one.apply(at(20_000), update(4, 7, Status::Down), MemberReason::Gossip, false);
        }
        one.quick_retries = 0;
        one.timers = Default::default();
        one.timers.set(Slot::Retry, at(20_000));
        one.tick(at(20_000));
        assert_eq!(one.next_deadline(), Some(at(30_000)), "three of 250 are lost, so retries slow down");

        let generation = if is_local_only { 7 } else { 8 };
        one.apply(at(20_100), update(4, generation, Status::Alive), MemberReason::Gossip, false);
        assert_eq!(one.lost().count(), 2);
        assert_eq!(one.next_deadline(), Some(at(next_retry)), "local only: {is_local_only}");

        if is_local_only {
            one.tick(at(next_retry));
            assert_eq!(one.next_deadline(), Some(at(24_100)), "the retry after that is quick too");
        }
    }
}

/// A booted node counts the members that it has not heard of as down, although the others may have them alive.
#[test]
fn retries_speed_up_when_a_member_returns_that_was_down_for_being_unheard() {
    let at = Instant::from_millis;
    let heard: Vec<u8> = (5..=250).collect();
    let mut one = member(1, &heard);
    for n in 2..=4 {
        one.admit(at(1), node(n));
        one.on_contact_timeout(at(10_000), node(n).short());
    }
    one.timers = Default::default();
    one.timers.set(Slot::Retry, at(10_000));
    one.tick(at(10_000));
    assert_eq!(one.next_deadline(), Some(at(20_000)), "three of 250 are lost, so retries slow down");

    let alive = Update { id: SwimId::new(node(4), Generation(7)), incarnation: 0, status: Status::Alive };
    one.apply(at(10_100), alive, MemberReason::Gossip, false);
    assert_eq!(one.next_deadline(), Some(at(12_100)));
}

/// A packet to a suspect carries the suspicion, so the suspect may refute first and then declare the sender down.
#[test]
fn being_declared_down_by_a_suspect_is_not_a_flap() {
    for suspect in [None, Some(0)] {
        let mut one = member(1, &[2]);
        let mut two = member(2, &[1]);
        let now = Instant::from_millis(2);
        one.apply(now, one.own_suspicion(SwimId::new(node(2), Generation(7)), 0), MemberReason::Silence, true);
        let down = Update { id: SwimId::new(node(1), Generation(7)), incarnation: 0, status: Status::Down };
        two.apply(now, down, MemberReason::Silence, true);
        one.start_pinging(now, node(2).short());
        packets_to(&mut one, 2).iter().for_each(|packet| two.on_packet(now, node(1), packet, suspect));
        packets_to(&mut two, 1).iter().for_each(|packet| one.on_packet(now, node(2), packet, None));
        assert_eq!((one.renewals, one.flaps), (1, 0), "{suspect:?}");
    }
}

#[test]
fn two_nodes_that_renewed_unnoticed_accept_each_other() {
    let mut one = member(1, &[2]);
    let mut two = member(2, &[1]);
    let now = Instant::from_millis(2);
    one.renew(now);
    two.renew(now);
    one.gossip();
    for _ in 0..2 {
        packets_to(&mut one, 2).iter().for_each(|packet| two.on_packet(now, node(1), packet, None));
        packets_to(&mut two, 1).iter().for_each(|packet| one.on_packet(now, node(2), packet, None));
    }
    let held = |by: &Membership, about: u8| by.table.get(node(about).short()).and_then(|peer| peer.boot);
    assert_eq!((held(&one, 2), held(&two, 1)), (Some(two.boot), Some(one.boot)));
}

/// Node 1 missed the rumour of the new boot, and pings the previous boot before declaring it down.
#[test]
fn ping_to_earlier_boot_is_answered_with_current_identity() {
    let now = Instant::from_millis(2);
    let mut one = member(1, &[2]);
    let mut two = member(2, &[1]);
    two.boot = SwimId::new(node(2), Generation(8)).boot;
    let suspect = one.own_suspicion(SwimId::new(node(2), Generation(7)), 0);
    one.apply(now, suspect, MemberReason::Gossip, true);
    one.start_pinging(now, node(2).short());
    packets_to(&mut one, 2).iter().for_each(|packet| two.on_packet(now, node(1), packet, None));
    packets_to(&mut two, 1).iter().for_each(|packet| one.on_packet(now, node(2), packet, None));
    assert_eq!(states(&one), [MemberState::Alive]);
}

/// Node 2 missed the refutation.
#[test]
fn stale_suspicion_is_answered_with_the_refutation() {
    let mut one = member(1, &[2, 3]);
    let mut two = member(2, &[1, 3]);
    let now = Instant::from_millis(2);
    let three = SwimId::new(node(3), Generation(7));
    one.apply(now, Update { id: three, incarnation: 1, status: Status::Alive }, MemberReason::Gossip, false);
    two.apply(now, two.own_suspicion(three, 0), MemberReason::Silence, true);
    two.gossip_to(node(1).short());
    packets_to(&mut two, 1).iter().for_each(|packet| one.on_packet(now, node(2), packet, None));
    packets_to(&mut one, 2).iter().for_each(|packet| two.on_packet(now, node(1), packet, None));
    assert_eq!((states(&one), states(&two)), ([MemberState::Alive; 2].to_vec(), [MemberState::Alive; 2].to_vec()));
}

#[test]
fn truncated_or_corrupted_packets_do_not_panic() {
    let mut one = member(1, &[2, 3]);
    let mut two = member(2, &[1, 3]);
    let now = Instant::from_millis(2);
    one.apply(now, one.own_suspicion(SwimId::new(node(3), Generation(7)), 0), MemberReason::Silence, true);
    one.gossip();
    let packet = packets_to(&mut one, 2).remove(0);
    let mut rng = Seed(5).rng();
    for _ in 0..20_000 {
        let mut bad = packet.clone();
        bad.truncate(usize::try_from(rng.below(bad.len() as u64 + 1)).unwrap_or(0));
        if let Some(byte) = rng.below(bad.len() as u64 + 1).try_into().ok().and_then(|at: usize| bad.get_mut(at)) {
            *byte ^= 1 << rng.below(8);
        }
        let suspect = u16::try_from(rng.below(1 << 16)).ok().filter(|n| n % 3 == 0);
        two.on_packet(now, node(1), &bad, suspect);
        packets_to(&mut two, 1);
    }
}
