//! Decides when a node renews its certificate and how it moves to a new certificate authority (CA).
//!
//! The decisions use what nodes report about themselves. The shell has the keys and carries the decisions out.
//!
//! A CA rotation has three steps, so that any two nodes trust each other at all times:
//!
//! 1. Every node fetches the new CA and trusts both.
//! 2. Every node presents a certificate that the new CA signed.
//! 3. Every node stops trusting the old CA.
//!
//! Nodes that are down do not delay the rotation. When such a node returns, peers refuse its certificate, and it
//! fetches the new CA.

use crate::contract::MemberState;
use crate::hash::mix;
use crate::id::NodeId;
use crate::limits::MAX_CLOCK_AHEAD;
use crate::model::CertificateInfo;
use crate::time::{Duration, Instant, Wall};

/// The longest that a node waits for the others to fetch the new CA before it presents its new certificate.
pub const MAX_FETCH_WAIT: Duration = Duration::from_secs(60);
/// The longest that an old CA stays trusted beside the new one.
pub const MAX_OVERLAP: Duration = Duration::from_secs(24 * 3_600);
/// After this many milliseconds a node requests the CA from another peer, since the first may be unable to send it.
const FETCH_RETRY_MS: u64 = 10_000;

/// The certificate state of the local node.
#[derive(Clone, Copy, Debug)]
pub struct OwnCertificate {
    /// The node's id.
    pub me: NodeId,
    /// The certificate information that the node reports in its header.
    pub info: CertificateInfo,
    /// True if the node still trusts earlier CAs.
    pub trusts_old: bool,
    /// The validity period of its certificates.
    pub lifetime: Duration,
    /// Since when the node has had the current CA, in this boot.
    pub since: Instant,
    /// True if the clocks of most members roughly agree with this node's clock.
    pub is_clock_confirmed: bool,
}

/// The next action of a renewal or CA rotation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// Request the current CA from this node.
    Fetch(NodeId),
    /// Issue a new certificate.
    Renew,
    /// Start presenting the certificate that the current CA signed.
    Present,
    /// Stop trusting the earlier CAs.
    Retire,
}

/// True if a certificate is in the last third of its lifetime.
#[must_use]
pub fn is_due(until: Wall, lifetime: Duration, wall: Wall) -> bool {
    Duration::from_millis(until.0.saturating_sub(wall.0)) <= lifetime / 3
}

/// True if a certificate is valid for longer than a new one would be. This needs a confirmed clock: with a clock that
/// is behind, every certificate looks too long, and its replacement would already have expired for all other nodes.
fn is_too_long(own: &OwnCertificate, wall: Wall) -> bool {
    own.is_clock_confirmed && own.info.until > wall.plus(own.lifetime + MAX_CLOCK_AHEAD)
}

/// Ranks the peers that have the CA. The order differs from node to node and changes periodically.
fn preference(me: NodeId, other: NodeId, now: Instant) -> u64 {
    mix(mix(me.short(), other.short()), now.as_millis() / FETCH_RETRY_MS)
}

/// Decides the node's next step from the state of the other members. Returns `None` if there is nothing to do.
pub fn step(
    own: &OwnCertificate,
    others: impl Iterator<Item = (NodeId, MemberState, CertificateInfo)> + Clone,
    now: Instant,
    wall: Wall,
) -> Option<Step> {
    let CertificateInfo { holds, shows, until } = own.info;
    let alive = others.filter(|(_, state, _)| matches!(state, MemberState::Alive | MemberState::Suspect));
    let newest = alive.clone().max_by_key(|(node, _, info)| (info.holds, preference(own.me, *node, now)));
    if let Some((node, _, info)) = newest
        && info.holds > holds
    {
        return Some(Step::Fetch(node));
    }
    if shows != holds {
        let all_hold_it = alive.clone().all(|(_, _, info)| info.holds >= holds);
        let waited = now >= own.since + MAX_FETCH_WAIT;
        return (all_hold_it || waited || is_due(until, own.lifetime, wall)).then_some(Step::Present);
    }
    if is_due(until, own.lifetime, wall) || is_too_long(own, wall) {
        return Some(Step::Renew);
    }
    let all_show_it = alive.clone().all(|(_, _, info)| info.shows >= holds);
    (own.trusts_old && (all_show_it || now >= own.since + MAX_OVERLAP)).then_some(Step::Retire)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 24 * 3_600_000;
    const WALL: Wall = Wall(1_000 * DAY);

    fn info(holds: u64, shows: u64) -> CertificateInfo {
        CertificateInfo { holds, shows, until: Wall(WALL.0 + 80 * DAY) }
    }

    fn own(holds: u64, shows: u64, trusts_old: bool) -> OwnCertificate {
        let lifetime = Duration::from_secs(90 * 24 * 3_600);
        let me = NodeId([1; 16]);
        let since = Instant::ZERO;
        OwnCertificate { me, info: info(holds, shows), trusts_old, lifetime, since, is_clock_confirmed: true }
    }

    fn other(n: u8, state: MemberState, holds: u64, shows: u64) -> (NodeId, MemberState, CertificateInfo) {
        (NodeId([n; 16]), state, info(holds, shows))
    }

    fn steps(own: &OwnCertificate, others: &[(NodeId, MemberState, CertificateInfo)], at_s: u64) -> Option<Step> {
        step(own, others.iter().copied(), Instant::ZERO + Duration::from_secs(at_s), WALL)
    }

    #[test]
    fn ca_rotation_fetches_then_presents_then_retires() {
        use MemberState::{Alive, Down};
        let away = other(9, Down, 1, 1);
        let news = [other(2, Alive, 2, 1), other(3, Alive, 1, 1), away];
        assert_eq!(steps(&own(1, 1, false), &news, 1), Some(Step::Fetch(NodeId([2; 16]))));
        assert_eq!(steps(&own(2, 1, true), &news, 1), None, "a live node lacks the new CA");
        assert_eq!(steps(&own(2, 1, true), &news, 60), Some(Step::Present), "the wait is bounded");
        let held = [other(2, Alive, 2, 1), other(3, Alive, 2, 2), away];
        assert_eq!(steps(&own(2, 1, true), &held, 1), Some(Step::Present));
        assert_eq!(steps(&own(2, 2, true), &held, 1), None, "a live node presents an old certificate");
        let shown = [other(2, Alive, 2, 2), other(3, Alive, 2, 2), away];
        assert_eq!(steps(&own(2, 2, true), &shown, 1), Some(Step::Retire));
        assert_eq!(steps(&own(2, 2, true), &held, 24 * 3_600), Some(Step::Retire), "the overlap is bounded");
        assert_eq!(steps(&own(2, 2, false), &shown, 1), None);
        assert_eq!(steps(&own(2, 2, false), &[away], 1), None, "a node that is down gets no request");
    }

    #[test]
    fn ca_fetches_are_spread_over_holders() {
        let id = |n: u64| NodeId((u128::from(mix(n, 0)) << 64).to_be_bytes());
        let holders: [_; 100] = core::array::from_fn(|n| (id(n as u64), MemberState::Alive, info(2, 1)));
        let whom = |me: u64, at_s: u64| {
            let step = steps(&OwnCertificate { me: id(me), ..own(1, 1, false) }, &holders, at_s);
            holders.iter().position(|(holder, ..)| step == Some(Step::Fetch(*holder))).expect("a holder of the CA")
        };
        let mut asked = [0; 100];
        (100..1_100).for_each(|me| asked[whom(me, 1)] += 1);
        assert!(asked.iter().all(|times| *times <= 30), "{asked:?}");
        let is_another = |turn: u64| whom(100, 10 * turn) != whom(100, 0);
        assert!((1..10).any(is_another), "a holder that does not reply is replaced by another");
    }

    #[test]
    fn certificate_is_renewed_in_last_third_of_lifetime() {
        let mut mine = own(1, 1, false);
        let day = |n: u64| Wall(WALL.0 + n * DAY);
        for (until, due) in [(day(80), false), (day(31), false), (day(30), true), (Wall(5), true), (day(91), true)] {
            mine.info.until = until;
            assert_eq!(steps(&mine, &[], 1) == Some(Step::Renew), due, "{until:?}");
        }
        // With an unconfirmed clock, the certificate may only look too long because the clock is behind.
        mine.is_clock_confirmed = false;
        mine.info.until = day(400);
        assert_eq!(steps(&mine, &[], 1), None);
        mine.info = CertificateInfo { until: day(1), ..info(2, 1) };
        let behind = [other(2, MemberState::Alive, 1, 1)];
        assert_eq!(steps(&mine, &behind, 1), Some(Step::Present), "an outgoing CA issues no certificate");
    }
}
