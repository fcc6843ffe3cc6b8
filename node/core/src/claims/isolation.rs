//! Detects that this node is probably cut off, so that it does not take over replicas that others still run.
//!
//! A node that loses most of the roster within seconds is probably isolated itself. But losing members one by one takes
//! longer in a large cluster, and meanwhile the node would replace each of them. Two other signs come sooner at any
//! size: the node hears from no member, or nearly all of its recent probes fail (they sample the roster).
//!
//! Each sign delays takeovers by at most 30 s, so the smaller side of a lasting partition, or the last surviving node,
//! takes over eventually. Membership alone decides whether other members are alive.

use alloc::collections::VecDeque;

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

/// The evidence that this node is isolated.
#[derive(Clone, Debug, Default)]
pub(crate) struct Isolation {
    lost: VecDeque<(Instant, NodeId)>,
    failed: VecDeque<Instant>,
    hold_until: Instant,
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
                self.on_failed_probe(gossip.roster_size(), gossip.probe_period(), now)
            }
            MemberState::Alive => {
                self.lost.retain(|(_, lost)| *lost != node);
                false
            }
            MemberState::Suspect | MemberState::Left => false,
        };
        is_new.then_some(HOLD)
    }

    /// Records that a member went down. True if a hold begins.
    fn on_down(&mut self, node: NodeId, roster: usize, now: Instant) -> bool {
        self.lost.retain(|(at, lost)| now.since(*at) < WINDOW && *lost != node);
        self.lost.push_back((now, node));
        self.lost.len() * 2 > roster && self.begin_hold(now)
    }

    /// Records that a member did not answer this node's probe. True if a hold begins.
    fn on_failed_probe(&mut self, roster: usize, probe_period: Duration, now: Instant) -> bool {
        let window = probe_period.saturating_mul(PROBES);
        self.failed.retain(|at| now.since(*at) < window);
        self.failed.push_back(now);
        let most = self.failed.len() >= MIN_FAILED && roster > MIN_FAILED;
        most && self.begin_hold(now)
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
        if hears_nobody { self.hold_until.max(now + RECHECK) } else { self.hold_until }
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
