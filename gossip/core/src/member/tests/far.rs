//! Clusters in which some members are behind a long link.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::{Membership, member, node};
use crate::contract::MemberState;
use crate::time::{Duration, Instant};

struct Packet {
    from: u8,
    to: u8,
    bytes: Vec<u8>,
    suspect: Option<u16>,
}

/// One node's new opinion of another.
#[derive(Debug)]
struct Change {
    at_ms: u64,
    by: u8,
    about: u8,
    state: MemberState,
}

/// Two sites, in steps of 5 ms. The nodes count from 1, and the first `far` of them are at the far site.
struct Sites {
    members: BTreeMap<u8, Membership>,
    far: u8,
    round_trip_ms: u64,
    now_ms: u64,
    /// The packets in flight, by their time of arrival.
    packets: BTreeMap<u64, Vec<Packet>>,
    /// A node that reads nothing and runs no timer, and the end of that stall.
    stall: Option<(u8, u64)>,
    changes: Vec<Change>,
}

const STEP_MS: u64 = 5;

impl Sites {
    fn new(nodes: u8, far: u8, round_trip_ms: u64) -> Self {
        let all: Vec<u8> = (1..=nodes).collect();
        let members = all.iter().map(|n| (*n, member(*n, &all))).collect();
        Self { members, far, round_trip_ms, now_ms: 0, packets: BTreeMap::new(), stall: None, changes: Vec::new() }
    }

    fn run_until(&mut self, end_ms: u64) {
        while self.now_ms < end_ms {
            self.now_ms += STEP_MS;
            let now = Instant::from_millis(self.now_ms);
            let stall = self.stall.filter(|(_, until)| self.now_ms < *until);
            for packet in self.packets.remove(&self.now_ms).unwrap_or_default() {
                if let Some((_, until)) = stall.filter(|(n, _)| *n == packet.to) {
                    self.packets.entry(until).or_default().push(packet);
                } else if let Some(member) = self.members.get_mut(&packet.to) {
                    member.on_packet(now, node(packet.from), &packet.bytes, packet.suspect);
                }
            }
            let running = self.members.keys().copied().filter(|n| stall.is_none_or(|(stalled, _)| stalled != *n));
            for n in running.collect::<Vec<u8>>() {
                self.run_node(n, now);
            }
        }
    }

    /// Runs a node's timers, sends its packets and records its events.
    fn run_node(&mut self, n: u8, now: Instant) {
        let Some(member) = self.members.get_mut(&n) else { return };
        member.tick(now);
        let outbox = core::mem::take(&mut member.outbox);
        for send in outbox.sends {
            let to = send.to.0[0];
            let delay = if (n <= self.far) == (to <= self.far) { STEP_MS } else { self.round_trip_ms / 2 };
            let packet = Packet { from: n, to, bytes: outbox.bytes[send.range].to_vec(), suspect: send.suspect };
            self.packets.entry(self.now_ms + delay).or_default().push(packet);
        }
        for (about, state, _) in outbox.events {
            self.changes.push(Change { at_ms: self.now_ms, by: n, about: about.0[0], state });
        }
    }

    fn find_last(&self, state: MemberState) -> Option<&Change> {
        self.changes.iter().rfind(|change| change.state == state)
    }

    /// Crashes a node. Returns the milliseconds from its first suspicion until all of the near site see it down.
    fn time_verdict(&mut self, victim: u8) -> u64 {
        self.members.remove(&victim);
        self.changes.clear();
        self.run_until(self.now_ms + 15_000);
        let is_down = |member: &Membership| member.state(node(victim)) == Some(MemberState::Down);
        assert!(self.members.values().all(is_down), "{:?}", self.changes);

        let seen = self.changes.iter().filter(|change| change.about == victim && change.by > self.far);
        let times: Vec<u64> = seen.map(|change| change.at_ms).collect();
        times[times.len() - 1] - times[0]
    }
}

#[test]
fn far_members_are_suspect_only_at_first_and_never_down() {
    // Without a survey, the 150 nodes would need more than a minute.
    for (nodes, far, round_trip_ms) in [(2, 1, 600), (3, 1, 1_500), (30, 3, 600), (12, 6, 1_500), (150, 2, 600)] {
        let mut sites = Sites::new(nodes, far, round_trip_ms);
        sites.run_until(40_000);
        let last = sites.find_last(MemberState::Suspect);
        assert!(last.is_none_or(|change| change.at_ms < 20_000), "{nodes} nodes: {last:?}");
        let down = sites.find_last(MemberState::Down);
        assert!(down.is_none(), "{nodes} nodes: {down:?}");
    }
}

#[test]
fn near_member_is_declared_down_quickly_although_others_are_far() {
    // Among 20 nodes, a round of gossip reaches only some, and half of its packets cross the long link.
    for (nodes, far, longest_ms) in [(3, 1, 2_100), (5, 2, 2_100), (20, 10, 3_500)] {
        let mut sites = Sites::new(nodes, far, 600);
        sites.run_until(30_000);
        let took = sites.time_verdict(nodes);
        assert!(took <= longest_ms, "{nodes} nodes: {took} ms");
    }
}

#[test]
fn crashed_far_member_is_declared_down() {
    let mut sites = Sites::new(8, 1, 1_500);
    sites.run_until(30_000);
    let took = sites.time_verdict(1);
    assert!(took <= 6_000, "{took} ms");
}

#[test]
fn one_stall_makes_no_member_far() {
    let mut sites = Sites::new(4, 0, 0);
    sites.run_until(5_000);
    sites.stall = Some((1, 6_400));
    sites.run_until(6_500);
    assert!(sites.find_last(MemberState::Suspect).is_some(), "the stall has delayed replies");
    for member in sites.members.values() {
        assert!((1..=4).all(|n| member.extra_wait(node(n)) == Duration::ZERO), "{member:?}");
    }
}

#[test]
fn restart_window_of_a_far_member_is_longer_by_two_round_trips() {
    let mut sites = Sites::new(2, 1, 600);
    sites.run_until(10_000);
    sites.members.remove(&1);
    // Let the packets in flight arrive, because they would contradict the refusal.
    sites.run_until(10_300);
    let near = sites.members.get_mut(&2).expect("node 2 runs");
    near.on_refused(Instant::from_millis(10_300), node(1));
    near.on_window_end(Instant::from_millis(12_499), node(1).short());
    assert_eq!(near.state(node(1)), Some(MemberState::Suspect));
    near.on_window_end(Instant::from_millis(12_500), node(1).short());
    assert_eq!(near.state(node(1)), Some(MemberState::Down));
}
