//! Detects that this node is probably cut off, so that it does not take over replicas that others still run.
//!
//! A node that loses most of the roster within seconds is probably isolated itself. But losing members one by one takes
//! longer in a large cluster, and meanwhile the node would replace each of them. Three other signs come sooner:
//! the node hears from no member, nearly all of its recent probes fail (they sample the roster), or it will have lost
//! most of the roster unless the suspects refute.
//!
//! Each sign delays takeovers by at most 30 s, so the smaller side of a lasting partition, or the last surviving node,
//! takes over eventually. Membership alone decides whether other members are alive.

use alloc::collections::{BTreeMap, VecDeque};

use dunlin_gossip::contract::{MemberReason, MemberState};
use dunlin_gossip::engine::Gossip;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::time::{Duration, Instant};

/// Losing more than half of the roster within this time suggests isolation.
const WINDOW: Duration = Duration::from_secs(10);
/// How long an isolated node takes nothing over.
const HOLD: Duration = Duration::from_secs(30);
/// Hearing no member for this long suggests isolation: each member probes and is probed twice a second.
const SILENCE: Duration = Duration::from_secs(2);
/// The pause between two checks while no member is heard.
const RECHECK: Duration = Duration::from_millis(500);
/// The number of recent probes that count.
const PROBES: u32 = 5;
/// This many failures among the recent probes suggest isolation.
const MIN_FAILED: usize = 4;
/// The smallest roster in which silence counts. Two nodes cannot tell which is cut off, so both continue at once.
const MIN_ROSTER: usize = 3;
/// The smallest roster in which suspects count. In a smaller one, two or three hosts that stall could delay a takeover.
const MIN_ROSTER_FOR_SUSPECTS: usize = 32;

/// The evidence that this node is isolated.
#[derive(Clone, Debug, Default)]
pub(crate) struct Isolation {
    /// When each member went down.
    lost: BTreeMap<NodeId, Instant>,
    failed: VecDeque<Instant>,
    hold_until: Instant,
    /// The end of the last wait for suspects. The steps of ladders count from then.
    suspects_until: Instant,
}

impl Isolation {
    /// Records a member's new state. If that starts a hold on takeovers, returns the length of the hold.
    pub(super) fn on_member(
        &mut self,
        gossip: &Gossip,
        node: NodeId,
        state: MemberState,
        reason: MemberReason,
        now: Instant,
    ) -> Option<Duration> {
        let is_new = match state {
            MemberState::Down => self.on_down(node, gossip.roster_size(), now),
            MemberState::Suspect if reason == MemberReason::Silence => {
                self.on_failed_probe(gossip.roster_size(), gossip.probe_timeout(node, now), now)
            }
            MemberState::Alive | MemberState::Left => {
                self.lost.remove(&node);
                false
            }
            MemberState::Suspect => false,
        };
        is_new.then_some(HOLD)
    }

    /// Records that a member went down. True if a hold begins.
    fn on_down(&mut self, node: NodeId, roster: usize, now: Instant) -> bool {
        self.lost.insert(node, now);
        self.has_lost_more_than(roster / 2, now) && self.begin_hold(now)
    }

    /// True if more than `count` members went down within the window.
    fn has_lost_more_than(&self, count: usize, now: Instant) -> bool {
        self.lost.len() > count && self.lost.values().filter(|at| now.since(**at) < WINDOW).count() > count
    }

    /// Records that a member did not answer this node's probe. True if a hold begins.
    fn on_failed_probe(&mut self, roster: usize, probe_period: Duration, now: Instant) -> bool {
        let window = probe_period.saturating_mul(PROBES);
        self.failed.retain(|at| now.since(*at) < window);
        self.failed.push_back(now);
        let most = self.failed.len() >= MIN_FAILED && roster > MIN_FAILED;
        most && self.begin_hold(now)
    }

    /// Delays takeovers briefly if most of the roster is suspect or just lost. Call it before each plan.
    pub(super) fn wait_for_suspects(&mut self, roster: usize, suspects: usize, now: Instant) {
        if roster >= MIN_ROSTER_FOR_SUSPECTS && self.has_lost_more_than((roster / 2).saturating_sub(suspects), now) {
            self.suspects_until = now + RECHECK;
        }
    }

    fn begin_hold(&mut self, now: Instant) -> bool {
        let is_new = self.hold_until <= now;
        self.hold_until = now + HOLD;
        is_new
    }

    /// The time before which this node takes over no replica. `heard` is when it last heard from any member.
    pub(crate) fn hold_until(&self, roster: usize, heard: Instant, now: Instant) -> Instant {
        let silence = now.since(heard);
        let hears_nobody = roster >= MIN_ROSTER && (SILENCE..HOLD).contains(&silence);
        let until = self.hold_until.max(self.suspects_until);
        if hears_nobody { until.max(now + RECHECK) } else { until }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(n: u8) -> NodeId {
        NodeId([n; 16])
    }

    fn at(millis: u64) -> Instant {
        Instant::from_millis(millis)
    }

    #[test]
    fn losing_most_of_the_roster_at_once_is_isolation() {
        let mut isolation = Isolation::default();
        assert!(!isolation.on_down(node(1), 5, at(1_000)));
        assert!(!isolation.on_down(node(2), 5, at(1_000)));
        assert!(!isolation.on_down(node(3), 5, at(60_000)));
        assert!(!isolation.on_down(node(4), 5, at(60_000)));
        assert!(isolation.on_down(node(5), 5, at(60_000)));
        assert_eq!(isolation.hold_until(5, at(60_000), at(60_000)), at(90_000));
    }

    #[test]
    fn takeovers_wait_while_most_of_a_large_roster_is_suspect_or_just_lost() {
        let mut isolation = Isolation::default();
        isolation.on_down(node(1), 100, at(1_000));
        let mut hold = |roster, suspects, now| {
            isolation.wait_for_suspects(roster, suspects, at(now));
            isolation.hold_until(roster, at(now), at(now))
        };
        assert_eq!(hold(3, 1, 1_000), Instant::ZERO, "a small cluster does not wait");
        assert_eq!(hold(100, 50, 1_000), at(1_500));
        assert_eq!(hold(100, 49, 2_000), at(1_500), "after a refutation, ladders count from the end of the wait");
        assert_eq!(hold(100, 90, 11_000), at(1_500), "suspects alone delay nothing");
    }

    #[test]
    fn hearing_nobody_is_isolation_for_a_while() {
        let isolation = Isolation::default();
        let hold = |roster, now| isolation.hold_until(roster, at(1_000), at(now));
        assert_eq!(hold(1_000, 2_999), Instant::ZERO);
        assert_eq!(hold(1_000, 3_000), at(3_500));
        assert_eq!(hold(1_000, 30_999), at(31_499));
        assert_eq!(hold(1_000, 31_000), Instant::ZERO, "a node that stays alone continues");
        assert_eq!(hold(2, 3_000), Instant::ZERO, "one of two nodes cannot tell which is cut off");
    }

    #[test]
    fn four_failed_probes_in_a_row_are_isolation_but_one_in_three_is_not() {
        let period = Duration::from_millis(500);
        let mut isolation = Isolation::default();
        for third in 0..10 {
            assert!(!isolation.on_failed_probe(20, period, at(third * 1_500)));
        }
        for (n, expected) in [(0, false), (1, false), (2, false), (3, true), (4, false)] {
            assert_eq!(isolation.on_failed_probe(20, period, at(60_000 + n * 500)), expected, "{n}");
        }
        assert_eq!(isolation.hold_until(20, at(62_000), at(62_000)), at(92_000));
    }
}
