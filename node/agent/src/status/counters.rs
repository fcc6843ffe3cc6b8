//! What this agent has seen of its peers and of itself since its start: when each was heard, how often it was doubted, what
//! went over links, how long turns took. Bounded by the members; it must never decide anything.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_core::contract::{Event, MemberEvent};
use dunlin_gossip::contract::{FrameClass, LinkId, MemberState};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::time::{Instant, Wall};
use dunlin_gossip::wire::frame_class;
use dunlin_net::NetEvent;
use schemars::JsonSchema;
use serde::Serialize;

/// What was seen of a peer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Seen {
    /// Its last packet or frame.
    pub(crate) heard: Option<Instant>,
    /// When its state changed, and to what.
    pub(crate) changed: Option<(Wall, MemberState)>,
    pub(crate) suspicions: u64,
    /// Returns after it had been suspect or down.
    pub(crate) flaps: u64,
}

/// Frames of one kind, one way.
#[derive(Clone, Copy, Debug, Default, Serialize, JsonSchema)]
#[schemars(rename = "FrameCount")]
pub(crate) struct Flow {
    pub(crate) frames: u64,
    pub(crate) bytes: u64,
}

/// Frames by kind, one way.
#[derive(Clone, Copy, Debug, Default, Serialize, JsonSchema)]
pub(crate) struct Flows {
    /// Greetings, acknowledgements, lists of members.
    pub(crate) control: Flow,
    /// Fresh records.
    pub(crate) push: Flow,
    /// Anti-entropy and full copies.
    pub(crate) sync: Flow,
}

impl Flows {
    fn count(&mut self, class: FrameClass, bytes: usize) {
        let flow = match class {
            FrameClass::Control => &mut self.control,
            FrameClass::Push => &mut self.push,
            FrameClass::Sync => &mut self.sync,
        };
        flow.frames += 1;
        flow.bytes += bytes as u64;
    }
}

/// Turns of the loop.
#[derive(Clone, Copy, Debug, Default, Serialize, JsonSchema)]
pub(crate) struct Turns {
    pub(crate) count: u64,
    pub(crate) spent_us: u64,
    pub(crate) longest_us: u64,
}

/// Everything seen.
#[derive(Debug)]
pub(crate) struct Watch {
    pub(crate) started: Wall,
    pub(crate) peers: BTreeMap<NodeId, Seen>,
    pub(crate) sent: Flows,
    pub(crate) received: Flows,
    pub(crate) turns: Turns,
    /// Events of the network and calls of the API that wait for a turn.
    pub(crate) waiting: [usize; 2],
    /// How often others held this node for dead, and when that was last noticed.
    renewals: u64,
    pub(crate) renewed: Option<Instant>,
    links: BTreeMap<LinkId, NodeId>,
}

impl Watch {
    pub(crate) fn new(started: Wall) -> Self {
        Self {
            started,
            peers: BTreeMap::new(),
            sent: Flows::default(),
            received: Flows::default(),
            turns: Turns::default(),
            waiting: [0; 2],
            renewals: 0,
            renewed: None,
            links: BTreeMap::new(),
        }
    }

    /// Something came from the network.
    pub(crate) fn arrived(&mut self, now: Instant, event: &NetEvent) {
        match event {
            NetEvent::Packet { from, .. } => self.peers.entry(*from).or_default().heard = Some(now),
            NetEvent::Frame { link, bytes } => {
                if let Some(class) = frame_class(bytes) {
                    self.received.count(class, bytes.len());
                }
                if let Some(peer) = self.links.get(link) {
                    self.peers.entry(*peer).or_default().heard = Some(now);
                }
            }
            NetEvent::LinkUp { link, peer, .. } => drop(self.links.insert(*link, *peer)),
            NetEvent::LinkDown { link: Some(link), .. } => drop(self.links.remove(link)),
            NetEvent::LinkDown { link: None, .. }
            | NetEvent::Refused { .. }
            | NetEvent::Credit { .. }
            | NetEvent::Request { .. }
            | NetEvent::Join(_)
            | NetEvent::Expelled { .. }
            | NetEvent::Outlasted { .. }
            | NetEvent::Met { .. }
            | NetEvent::Stale { .. }
            | NetEvent::Handover(_)
            | NetEvent::Vouched(_)
            | NetEvent::Rejected { .. } => {}
        }
    }

    pub(crate) fn sent(&mut self, class: FrameClass, bytes: usize) {
        self.sent.count(class, bytes);
    }

    /// The core tells something; of interest is what became of members.
    pub(crate) fn told(&mut self, event: &Event) {
        let (Some(node), Some(MemberEvent { state, .. })) = (event.node, event.member()) else { return };
        let seen = self.peers.entry(node).or_default();
        let was = seen.changed.replace((event.at, state)).map(|(_, was)| was);
        seen.suspicions += u64::from(state == MemberState::Suspect);
        let is_back = state == MemberState::Alive && matches!(was, Some(MemberState::Suspect | MemberState::Down));
        seen.flaps += u64::from(is_back);
    }

    pub(crate) fn turned(&mut self, took: Duration) {
        let took = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.turns.count += 1;
        self.turns.spent_us += took;
        self.turns.longest_us = self.turns.longest_us.max(took);
    }

    /// So often has this boot renewed its identity by now.
    pub(crate) fn renewals(&mut self, now: Instant, renewals: u64) {
        if renewals > self.renewals {
            (self.renewals, self.renewed) = (renewals, Some(now));
        }
    }

    /// Forgets who is no member.
    pub(crate) fn keep(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.peers.retain(|node, _| is_member(*node));
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::contract::MemberReason;

    use super::*;

    #[test]
    fn doubts_and_returns_are_counted_and_strangers_forgotten() {
        let mut watch = Watch::new(Wall(0));
        let node = NodeId([7; 16]);
        let told = |state| Event {
            at: Wall(9),
            ..Event::about_node(node, MemberEvent { state, reason: MemberReason::Gossip })
        };
        use MemberState::{Alive, Down, Suspect};
        [Alive, Suspect, Alive, Suspect, Down, Alive].into_iter().for_each(|state| watch.told(&told(state)));
        let seen = watch.peers[&node];
        assert_eq!((seen.suspicions, seen.flaps, seen.changed), (2, 2, Some((Wall(9), Alive))), "joining is no flap");
        watch.keep(|_| false);
        assert!(watch.peers.is_empty());
    }

    #[test]
    fn only_one_more_renewal_is_news() {
        let mut watch = Watch::new(Wall(0));
        let after = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        let seen = [(1, 0), (2, 1), (3, 1), (4, 3)].map(|(at, renewals)| {
            watch.renewals(after(at), renewals);
            watch.renewed
        });
        assert_eq!(seen, [None, Some(after(2)), Some(after(2)), Some(after(4))]);
    }
}
