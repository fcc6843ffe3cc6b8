//! Keeps new replicas off a flapping node.
//!
//! A node that stalled, was cut off or crashed while the rest of the cluster ran is *held down*: for one minute at
//! first, and twice as long after each further flap. It keeps its replicas, and still gets those that fit nowhere else.
//!
//! The flap count is in the node's header. So all nodes agree on it, the next boot continues it, and the node itself
//! does not claim the replicas that the others are dividing up. The node counts a flap at each boot after an unclean
//! exit, and when a member reports it as lost, unless it had lost that member too (a partition looks the same from both
//! sides). Clock skew changes the length of the hold, but the node moves down the claim ladder either way.
//!
//! If more than half of the nodes would be held down, none is: that was probably a power failure.

use alloc::collections::BTreeSet;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::engine::Gossip;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Flaps, NodeHeader};
use dunlin_gossip::time::{Duration, Wall};
use dunlin_gossip::wire::{Record, RecordId};
use dunlin_placement::Candidate;

use crate::view::View;

/// The hold after the first flap. It doubles with each further flap.
const FIRST_HOLD: Duration = Duration::from_secs(60);
/// The longest hold.
const LONGEST_HOLD: Duration = Duration::from_secs(3_600);
/// The count resets after the hold plus a quiet period: as long as the hold, and at least this long.
const QUIET_PERIOD: Duration = Duration::from_secs(600);

fn hold(flaps: Flaps) -> Duration {
    let doublings = flaps.count.saturating_sub(1).min(16);
    if flaps.count == 0 { Duration::ZERO } else { FIRST_HOLD.saturating_mul(1 << doublings).min(LONGEST_HOLD) }
}

/// The flaps that still count. Age is an absolute difference, so a clock that was set back cannot hold a node forever.
fn recent_flaps(flaps: Flaps, wall: Wall) -> Flaps {
    let hold = hold(flaps);
    if wall.distance(flaps.last) < hold + hold.max(QUIET_PERIOD) { flaps } else { Flaps::default() }
}

/// Counts one more flap.
pub(crate) fn add_flap(flaps: Flaps, wall: Wall) -> Flaps {
    Flaps { count: recent_flaps(flaps, wall).count.saturating_add(1), last: wall }
}

/// The flaps that a new boot publishes: those of the last boot, plus one if it crashed.
pub(crate) fn at_boot(gossip: &Gossip, me: NodeId, crashed: bool) -> Flaps {
    let before = gossip.state().value(&RecordId::header(me)).and_then(Record::header);
    let before = before.map(|header| header.flaps).unwrap_or_default();
    let wall = Wall(gossip.generation().0);
    if crashed { add_flap(before, wall) } else { recent_flaps(before, wall) }
}

/// True if the node of this header is held down.
pub(crate) fn is_held(header: &NodeHeader, wall: Wall) -> bool {
    wall.distance(header.flaps.last) < hold(header.flaps) && !planted(Bug::FlapsForgotten)
}

/// The candidates that are held down.
pub(crate) fn held(candidates: &[Candidate<'_>], wall: Wall) -> BTreeSet<NodeId> {
    let held = candidates.iter().filter(|candidate| is_held(candidate.header, wall));
    let held: BTreeSet<NodeId> = held.map(|candidate| candidate.node).collect();
    if held.len() * 2 > candidates.len() { BTreeSet::new() } else { held }
}

/// The flaps that a node has published.
pub(crate) fn flaps_of(view: &View, node: NodeId) -> Flaps {
    let header = view.nodes().get(&node).and_then(|known| known.header.as_deref());
    header.map(|header| header.flaps).unwrap_or_default()
}

/// The length of the hold that these flaps cause, if it has not expired.
pub(crate) fn current_hold(flaps: Flaps, wall: Wall) -> Option<Duration> {
    Some(hold(flaps)).filter(|hold| wall.distance(flaps.last) < *hold)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Wall {
        Wall(1_700_000_000_000 + seconds * 1_000)
    }

    #[test]
    fn hold_doubles_with_each_flap_up_to_an_hour() {
        let mut flaps = Flaps::default();
        assert_eq!(hold(flaps), Duration::ZERO);
        let mut holds = Vec::new();
        for n in 0..8 {
            flaps = add_flap(flaps, at(40 * n));
            holds.push(hold(flaps).as_secs());
        }
        assert_eq!(holds, [60, 120, 240, 480, 960, 1_920, 3_600, 3_600]);
    }

    #[test]
    fn flap_count_resets_after_a_quiet_period() {
        let once = add_flap(Flaps::default(), at(0));
        assert_eq!(add_flap(once, at(659)), Flaps { count: 2, last: at(659) });
        assert_eq!(add_flap(once, at(660)).count, 1, "a minute held, ten minutes calm");
        assert_eq!((recent_flaps(once, at(659)), recent_flaps(once, at(660))), (once, Flaps::default()));
    }
}
