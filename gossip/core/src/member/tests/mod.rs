//! Members by hand.

mod flock;
mod oracle;

use alloc::vec::Vec;

use super::identity::Boot;
use super::message::{Claim, Line};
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

/// A member that holds these others alive.
fn member(n: u8, others: &[u8]) -> Membership {
    let (now, generation) = (Instant::from_millis(1), Generation(7));
    let mut member = Membership::new(node(n), generation, Timing::default(), Seed(u64::from(n)), now);
    let alive: Vec<(NodeId, Generation)> = others.iter().map(|other| (node(*other), generation)).collect();
    member.begin(now, others.iter().map(|other| node(*other)), &alive);
    member
}

/// What it has to say to another.
fn said(by: &mut Membership, to: u8) -> Vec<Vec<u8>> {
    let sends = core::mem::take(&mut by.outbox.sends);
    let said = sends.iter().filter(|send| send.to == node(to));
    let said = said.filter_map(|send| by.outbox.bytes.get(send.range.clone())).map(<[u8]>::to_vec).collect();
    by.outbox.bytes.clear();
    said
}

#[test]
fn who_renews_its_identity_and_then_hears_nobody_finds_the_others_down() {
    let now = Instant::from_millis(2);
    let (mut two, mut three) = (member(2, &[1, 3]), member(3, &[1, 2]));
    let down = Line { id: SwimId::new(node(2), Generation(7)), incarnation: 0, claim: Claim::Down };
    three.apply(now, down, MemberReason::Silence, true);
    two.announce(node(3));
    said(&mut two, 3).iter().for_each(|packet| three.packet(now, node(2), packet, None));
    said(&mut three, 2).iter().for_each(|packet| two.packet(now, node(3), packet, None));
    assert_eq!((two.renewals, two.flaps), (1, 1), "it was told that it is held for dead, by one that it had not lost");
    while let Some(at) = two.next_deadline().filter(|at| *at < Instant::from_millis(30_000)) {
        two.tick(at);
    }
    let states: Vec<_> = two.others().map(|(_, state)| state).collect();
    assert_eq!(states, [MemberState::Down, MemberState::Down]);
}

/// Lets time pass for one that hears nothing.
fn pass(by: &mut Membership, until: u64) {
    while let Some(at) = by.next_deadline().filter(|at| *at < Instant::from_millis(until)) {
        by.tick(at);
    }
}

fn states(of: &Membership) -> Vec<MemberState> {
    of.others().map(|(_, state)| state).collect()
}

#[test]
fn what_was_concluded_alone_is_taken_back_at_the_first_word_and_nobody_renews() {
    let (mut one, mut two, mut three) = (member(1, &[2, 3]), member(2, &[1, 3]), member(3, &[1, 2]));
    for (n, other) in [(2, &mut two), (3, &mut three)] {
        other.gossip();
        said(other, 1).iter().for_each(|packet| one.packet(Instant::from_millis(2), node(n), packet, None));
    }
    pass(&mut one, 9_000);
    assert_eq!(states(&one), [MemberState::Alive; 2], "who hears nobody accuses nobody");
    pass(&mut one, 40_000);
    assert_eq!(states(&one), [MemberState::Down; 2]);
    said(&mut one, 2);
    let now = Instant::from_millis(40_000);
    two.announce(node(1));
    said(&mut two, 1).iter().for_each(|packet| one.packet(now, node(2), packet, None));
    assert_eq!(states(&one), [MemberState::Alive, MemberState::Down]);
    said(&mut one, 2).iter().for_each(|packet| two.packet(now, node(1), packet, None));
    assert_eq!((one.renewals, two.renewals), (0, 0));
    assert_eq!(states(&two), [MemberState::Alive; 2], "it told nobody what it thought");
}

#[test]
fn who_stood_still_gives_suspects_the_time_that_it_missed() {
    let mut one = member(1, &[2, 3]);
    let at = Instant::from_millis;
    let two = SwimId::new(node(2), Generation(7));
    one.apply(at(2), one.line_on(two, 0), MemberReason::Silence, true);
    one.confirm(at(2), node(2).short(), node(3).short(), false);
    one.heard_any = at(100);
    one.tick(at(10_000));
    assert_eq!(states(&one), [MemberState::Suspect, MemberState::Alive]);
    assert!(one.suspicions[&two.short].due >= at(10_000));
}

#[test]
fn an_agent_that_crashes_twice_has_a_window_each_time() {
    let (mut one, at) = (member(1, &[2, 3]), Instant::from_millis);
    one.refused(at(100), node(2));
    pass(&mut one, 400);
    let back = Line { id: SwimId::new(node(2), Generation(8)), incarnation: 0, claim: Claim::Alive };
    one.told(at(400), node(3).short(), back, true);
    one.refused(at(600), node(2));
    pass(&mut one, 1_600);
    assert_eq!(one.state(node(2)), Some(MemberState::Suspect));
    pass(&mut one, 1_700);
    assert_eq!(one.state(node(2)), Some(MemberState::Down));
}

#[test]
fn refusals_say_nothing_of_whom_others_reach_until_it_answers() {
    let (mut one, mut two, mut three) = (member(1, &[2, 3]), member(2, &[1, 3]), member(3, &[1, 2]));
    let now = Instant::from_millis(2);
    let refused = |one: &mut Membership| {
        one.refused(now, node(2));
        one.state(node(2))
    };
    assert_eq!(refused(&mut one), Some(MemberState::Suspect));
    said(&mut one, 3).iter().for_each(|packet| three.packet(now, node(1), packet, None));
    said(&mut three, 2).iter().for_each(|packet| two.packet(now, node(3), packet, None));
    said(&mut two, 3).iter().for_each(|packet| three.packet(now, node(2), packet, None));
    said(&mut three, 1).iter().for_each(|packet| one.packet(now, node(3), packet, None));
    assert_eq!(refused(&mut one), Some(MemberState::Alive));
    // What it has asked meanwhile gets through.
    said(&mut one, 2).iter().for_each(|packet| two.packet(now, node(1), packet, None));
    said(&mut two, 1).iter().for_each(|packet| one.packet(now, node(2), packet, None));
    assert_eq!(refused(&mut one), Some(MemberState::Suspect));
}

/// Nor if the agent of one has restarted meanwhile.
#[test]
fn of_two_that_lost_each_other_none_was_lost_alone() {
    for generation in [7, 8] {
        let (mut one, mut two) = (member(1, &[2]), member(2, &[1]));
        let now = Instant::from_millis(2);
        for (member, other) in [(&mut one, 2), (&mut two, 1)] {
            let down = Line { id: SwimId::new(node(other), Generation(7)), incarnation: 0, claim: Claim::Down };
            member.apply(now, down, MemberReason::Silence, true);
        }
        two.boot = SwimId::new(node(2), Generation(generation)).boot;
        one.announce(node(2));
        for _ in 0..2 {
            said(&mut one, 2).iter().for_each(|packet| two.packet(now, node(1), packet, None));
            said(&mut two, 1).iter().for_each(|packet| one.packet(now, node(2), packet, None));
        }
        assert_eq!((one.renewals, two.renewals), (1, u64::from(generation == 7)));
        assert_eq!((one.flaps, two.flaps), (0, 0), "that was the network");
    }
}

/// The question has not even left when the time of the suspicion is over.
#[test]
fn who_is_called_dead_has_time_to_answer() {
    let (mut one, at) = (member(1, &[2, 3, 4]), Instant::from_millis);
    let two = SwimId::new(node(2), Generation(7));
    let line = |claim| Line { id: two, incarnation: 0, claim };
    one.told(at(10), node(3).short(), line(Claim::Suspect { by: node(3).short() }), true);
    one.heard_any = at(1_999);
    one.told(at(2_000), node(4).short(), line(Claim::Down), true);
    for (now, state) in [(2_000, MemberState::Suspect), (2_250, MemberState::Down)] {
        one.suspicion_ends(at(now), two.short);
        assert_eq!(one.state(node(2)), Some(state));
    }
}

/// One that saw some die tells of deaths that passed us by; one that calls a whole side dead was on the other.
#[test]
fn who_calls_everybody_dead_makes_nobody_ask() {
    let all: Vec<u8> = (1..=202).collect();
    for (dead, asked) in [(3, 3), (200, 0)] {
        let (mut one, mut two) = (member(1, &all), member(2, &all));
        let now = Instant::from_millis(2);
        for n in 3..3 + dead {
            let down = Line { id: SwimId::new(node(n), Generation(7)), incarnation: 0, claim: Claim::Down };
            two.apply(now, down, MemberReason::Silence, false);
        }
        one.learn(now, node(2), &two.lines());
        assert_eq!(one.outbox.sends.len(), asked, "{dead} dead");
    }
}

/// The rumour of it came while this one heard nobody for some seconds.
#[test]
fn a_view_tells_of_a_death_that_passed_its_receiver_by() {
    let all: Vec<u8> = (1..=200).collect();
    // So many at once were lost to a partition rather than to death.
    for (dead, told) in [(1, 1), (8, 8), (20, 8), (100, 0)] {
        let (mut one, mut two) = (member(1, &all), member(2, &all));
        let now = Instant::from_millis(2);
        for n in 3..3 + dead {
            let down = Line { id: SwimId::new(node(n), Generation(7)), incarnation: 0, claim: Claim::Down };
            two.apply(now, down, MemberReason::Silence, true);
        }
        one.announce(node(2));
        said(&mut one, 2).iter().for_each(|packet| two.packet(now, node(1), packet, None));
        said(&mut two, 1).iter().for_each(|packet| one.packet(now, node(2), packet, None));
        let doubts = states(&one).iter().filter(|state| **state == MemberState::Suspect).count();
        assert_eq!(doubts, told, "{dead} dead");
    }
}

#[test]
fn an_agent_ends_with_its_last_identity() {
    let mut one = member(1, &[2]);
    one.boot = Boot::new(Generation(7), u16::MAX - 1);
    one.renew(Instant::from_millis(2));
    assert!(!one.spent);
    (0..2).for_each(|_| one.renew(Instant::from_millis(2)));
    assert!(one.spent);
}

#[test]
fn the_more_try_a_lost_member_the_less_often_each_does() {
    let all: Vec<u8> = (1..=240).collect();
    for (lost, seconds) in [(1, 28), (5, 4), (120, 2)] {
        let (mut one, at) = (member(1, &all), Instant::from_millis);
        for n in 2..2 + lost {
            let down = Line { id: SwimId::new(node(n), Generation(7)), incarnation: 0, claim: Claim::Down };
            one.apply(at(2), down, MemberReason::Silence, false);
        }
        one.timers = Default::default();
        one.timers.set(Slot::Retry, at(2));
        one.tick(at(2));
        assert_eq!(one.next_deadline(), Some(at(2 + 1_000 * seconds)), "{lost} lost");
    }
}

/// A packet to a suspect says so, and the answer may contradict before it tells who is held for dead.
#[test]
fn who_suspects_the_one_that_gave_it_up_was_not_lost_alone() {
    for suspect in [None, Some(0)] {
        let (mut one, mut two) = (member(1, &[2]), member(2, &[1]));
        let now = Instant::from_millis(2);
        one.apply(now, one.line_on(SwimId::new(node(2), Generation(7)), 0), MemberReason::Silence, true);
        let down = Line { id: SwimId::new(node(1), Generation(7)), incarnation: 0, claim: Claim::Down };
        two.apply(now, down, MemberReason::Silence, true);
        one.ask(now, node(2).short());
        said(&mut one, 2).iter().for_each(|packet| two.packet(now, node(1), packet, suspect));
        said(&mut two, 1).iter().for_each(|packet| one.packet(now, node(2), packet, None));
        assert_eq!((one.renewals, one.flaps), (1, 0), "{suspect:?}");
    }
}

#[test]
fn two_that_renewed_themselves_unheard_take_each_others_word() {
    let (mut one, mut two) = (member(1, &[2]), member(2, &[1]));
    let now = Instant::from_millis(2);
    one.renew(now);
    two.renew(now);
    one.gossip();
    for _ in 0..2 {
        said(&mut one, 2).iter().for_each(|packet| two.packet(now, node(1), packet, None));
        said(&mut two, 1).iter().for_each(|packet| one.packet(now, node(2), packet, None));
    }
    let held = |by: &Membership, about: u8| by.book.get(node(about).short()).and_then(|peer| peer.boot);
    assert_eq!((held(&one, 2), held(&two, 1)), (Some(two.boot), Some(one.boot)));
}

/// The rumour of its boot has missed the other, who asks the boot that it knows of before giving it up.
#[test]
fn who_asks_an_earlier_boot_hears_of_the_next() {
    let now = Instant::from_millis(2);
    let (mut one, mut two) = (member(1, &[2]), member(2, &[1]));
    two.boot = SwimId::new(node(2), Generation(8)).boot;
    let suspect = one.line_on(SwimId::new(node(2), Generation(7)), 0);
    one.apply(now, suspect, MemberReason::Gossip, true);
    one.ask(now, node(2).short());
    said(&mut one, 2).iter().for_each(|packet| two.packet(now, node(1), packet, None));
    said(&mut two, 1).iter().for_each(|packet| one.packet(now, node(2), packet, None));
    assert_eq!(states(&one), [MemberState::Alive]);
}

/// The contradiction has missed it.
#[test]
fn who_still_suspects_one_that_has_contradicted_is_told_so() {
    let (mut one, mut two) = (member(1, &[2, 3]), member(2, &[1, 3]));
    let (now, three) = (Instant::from_millis(2), SwimId::new(node(3), Generation(7)));
    one.apply(now, Line { id: three, incarnation: 1, claim: Claim::Alive }, MemberReason::Gossip, false);
    two.apply(now, two.line_on(three, 0), MemberReason::Silence, true);
    two.speak_to(node(1).short());
    said(&mut two, 1).iter().for_each(|packet| one.packet(now, node(2), packet, None));
    said(&mut one, 2).iter().for_each(|packet| two.packet(now, node(1), packet, None));
    assert_eq!((states(&one), states(&two)), ([MemberState::Alive; 2].to_vec(), [MemberState::Alive; 2].to_vec()));
}

#[test]
fn no_cut_or_change_of_a_packet_panics() {
    let (mut one, mut two) = (member(1, &[2, 3]), member(2, &[1, 3]));
    let now = Instant::from_millis(2);
    one.apply(now, one.line_on(SwimId::new(node(3), Generation(7)), 0), MemberReason::Silence, true);
    one.gossip();
    let packet = said(&mut one, 2).remove(0);
    let mut rng = Seed(5).rng();
    for _ in 0..20_000 {
        let mut bad = packet.clone();
        bad.truncate(usize::try_from(rng.below(bad.len() as u64 + 1)).unwrap_or(0));
        if let Some(byte) = rng.below(bad.len() as u64 + 1).try_into().ok().and_then(|at: usize| bad.get_mut(at)) {
            *byte ^= 1 << rng.below(8);
        }
        let suspect = u16::try_from(rng.below(1 << 16)).ok().filter(|n| n % 3 == 0);
        two.packet(now, node(1), &bad, suspect);
        said(&mut two, 1);
    }
}
