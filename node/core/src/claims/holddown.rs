//! Who is lost again and again gets no new work for a while: a node that stood still, was cut off or crashed while its flock was not
//! is left out of placement for a minute, and for twice as long each time more, as long as others have room.
//!
//! How often that was of late stands in its header: all read the same there, the node too, which would else take at once what the
//! others leave to each other, and its next boot goes on counting. It counts what members tell it that it had not lost itself, since a
//! partition looks the same to both of its sides, and each boot after an agent that did not end in order. By clocks that differ it is
//! held down for longer or shorter; it comes late on the claim ladder all the same.
//!
//! Where more than half would be left out nobody is: that was the power. What a node runs stays where it is: this is about what is
//! placed anew.
//!
//! Never: a claim taken away, or a replica left waiting that only such a node could run.

use alloc::collections::BTreeSet;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::engine::Gossip;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Flaps, NodeHeader};
use dunlin_gossip::time::{Duration, Wall};
use dunlin_gossip::wire::{Record, RecordId};

use crate::placement::Candidate;
use crate::view::View;

/// After the first time; twice that after the second, and so on.
const FIRST: Duration = Duration::from_secs(60);
/// But no longer than this.
const LONGEST: Duration = Duration::from_secs(3_600);
/// Whoever then stays for as long again, and at least for this, begins anew.
const CALM: Duration = Duration::from_secs(600);

fn hold(flaps: Flaps) -> Duration {
    let doublings = flaps.count.saturating_sub(1).min(16);
    if flaps.count == 0 { Duration::ZERO } else { FIRST.saturating_mul(1 << doublings).min(LONGEST) }
}

/// What still counts of it. A clock that was set back, by however much, holds nobody for ever.
fn of_late(flaps: Flaps, wall: Wall) -> Flaps {
    let hold = hold(flaps);
    if wall.distance(flaps.last) < hold + hold.max(CALM) { flaps } else { Flaps::default() }
}

/// Counts one more flap.
pub(crate) fn once_more(flaps: Flaps, wall: Wall) -> Flaps {
    Flaps { count: of_late(flaps, wall).count.saturating_add(1), last: wall }
}

/// What a boot has to say of itself, after what the one before said, and whether that crashed.
pub(crate) fn at_boot(gossip: &Gossip, me: NodeId, crashed: bool) -> Flaps {
    let before = gossip.state().value(&RecordId::header(me)).and_then(Record::header);
    let before = before.map(|header| header.flaps).unwrap_or_default();
    let wall = Wall(gossip.generation().0);
    if crashed { once_more(before, wall) } else { of_late(before, wall) }
}

/// True if the node of this header is held down.
pub(crate) fn is_held(header: &NodeHeader, wall: Wall) -> bool {
    wall.distance(header.flaps.last) < hold(header.flaps) && !planted(Bug::FlapsForgotten)
}

/// Who gets no new work now, of those that are there.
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
    fn each_time_costs_twice_as_much() {
        let mut flaps = Flaps::default();
        assert_eq!(hold(flaps), Duration::ZERO);
        let mut holds = alloc::vec::Vec::new();
        for n in 0..8 {
            flaps = once_more(flaps, at(40 * n));
            holds.push(hold(flaps).as_secs());
        }
        assert_eq!(holds, [60, 120, 240, 480, 960, 1_920, 3_600, 3_600]);
    }

    #[test]
    fn who_stays_begins_anew() {
        let once = once_more(Flaps::default(), at(0));
        assert_eq!(once_more(once, at(659)), Flaps { count: 2, last: at(659) });
        assert_eq!(once_more(once, at(660)).count, 1, "a minute held, ten minutes calm");
        assert_eq!((of_late(once, at(659)), of_late(once, at(660))), (once, Flaps::default()));
    }
}
