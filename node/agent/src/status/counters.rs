//! Counters since the agent's start: when each peer was last heard and how often it was suspect, traffic over links,
//! and the duration of turns. Their size is bounded by the number of members. No decision may depend on them.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_api::status::{Flows, Turns};
use dunlin_core::contract::{Event, MemberEvent};
use dunlin_gossip::contract::{FrameClass, LinkId, MemberState};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::time::{Instant, Wall};
use dunlin_gossip::wire::frame_class;
use dunlin_transport::NetEvent;

/// The counters for one peer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PeerCounters {
    /// When its last packet or frame arrived.
    pub(crate) heard: Option<Instant>,
    /// When its state changed, and to what.
    pub(crate) changed: Option<(Wall, MemberState)>,
    pub(crate) suspicions: u64,
    /// How often it was alive again after being suspect or down.
    pub(crate) flaps: u64,
}

fn count_frame(flows: &mut Flows, class: FrameClass, bytes: usize) {
    let flow = match class {
        FrameClass::Control => &mut flows.control,
        FrameClass::Push => &mut flows.push,
        FrameClass::Sync => &mut flows.sync,
    };
    flow.frames += 1;
    flow.bytes += bytes as u64;
}

/// All counters of the agent.
#[derive(Debug)]
pub(crate) struct Counters {
    pub(crate) started: Wall,
    pub(crate) peers: BTreeMap<NodeId, PeerCounters>,
    pub(crate) sent: Flows,
    pub(crate) received: Flows,
    pub(crate) turns: Turns,
    /// The number of network events and of API calls that wait for the loop.
    pub(crate) waiting: [usize; 2],
    /// How often peers declared this node dead. `renewed` is when that was last noticed.
    renewals: u64,
    pub(crate) renewed: Option<Instant>,
    links: BTreeMap<LinkId, NodeId>,
}

impl Counters {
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

    /// Counts an event from the network.
    pub(crate) fn record_received(&mut self, now: Instant, event: &NetEvent) {
        match event {
            NetEvent::Packet { from, .. } => self.peers.entry(*from).or_default().heard = Some(now),
            NetEvent::Frame { link, bytes } => {
                if let Some(class) = frame_class(bytes) {
                    count_frame(&mut self.received, class, bytes.len());
                }
                if let Some(peer) = self.links.get(link) {
                    self.peers.entry(*peer).or_default().heard = Some(now);
                }
            }
            NetEvent::LinkUp { link, peer, .. } => {
                self.links.insert(*link, *peer);
            }
            NetEvent::LinkDown { link: Some(link), .. } => {
                self.links.remove(link);
            }
            NetEvent::LinkDown { link: None, .. }
            | NetEvent::Refused { .. }
            | NetEvent::Credit { .. }
            | NetEvent::Request { .. }
            | NetEvent::Join(_)
            | NetEvent::Expelled { .. }
            | NetEvent::DuplicateNode { .. }
            | NetEvent::TurnedAway { .. }
            | NetEvent::Located { .. }
            | NetEvent::Beacon { .. }
            | NetEvent::Stale { .. }
            | NetEvent::Handover(_)
            | NetEvent::Vouched(_)
            | NetEvent::Rejected { .. } => {}
        }
    }

    pub(crate) fn record_sent(&mut self, class: FrameClass, bytes: usize) {
        count_frame(&mut self.sent, class, bytes);
    }

    /// Counts an event that changes a member's state, and ignores all others.
    pub(crate) fn record_event(&mut self, event: &Event) {
        let (Some(node), Some(MemberEvent { state, .. })) = (event.node, event.member()) else { return };
        let seen = self.peers.entry(node).or_default();
        let was = seen.changed.replace((event.at, state)).map(|(_, was)| was);
        seen.suspicions += u64::from(state == MemberState::Suspect);
        let is_back = state == MemberState::Alive && matches!(was, Some(MemberState::Suspect | MemberState::Down));
        seen.flaps += u64::from(is_back);
    }

    pub(crate) fn record_turn(&mut self, took: Duration) {
        let took = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.turns.count += 1;
        self.turns.spent_us += took;
        self.turns.longest_us = self.turns.longest_us.max(took);
    }

    /// Records the total number of times that this boot has renewed its identity.
    pub(crate) fn record_renewals(&mut self, now: Instant, renewals: u64) {
        if renewals > self.renewals {
            self.renewals = renewals;
            self.renewed = Some(now);
        }
    }

    /// Drops the counters of nodes that are not members.
    pub(crate) fn retain_members(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.peers.retain(|node, _| is_member(*node));
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::contract::MemberReason;

    use super::*;

    #[test]
    fn suspicions_and_flaps_are_counted_and_non_members_dropped() {
        let mut counters = Counters::new(Wall(0));
        let node = NodeId([7; 16]);
        let event = |state| Event {
            at: Wall(9),
            ..Event::about_node(node, MemberEvent { state, reason: MemberReason::Gossip })
        };
        use MemberState::{Alive, Down, Suspect};
        [Alive, Suspect, Alive, Suspect, Down, Alive]
            .into_iter()
            .for_each(|state| counters.record_event(&event(state)));
        let seen = counters.peers[&node];
        assert_eq!((seen.suspicions, seen.flaps, seen.changed), (2, 2, Some((Wall(9), Alive))), "joining is no flap");
        counters.retain_members(|_| false);
        assert!(counters.peers.is_empty());
    }

    #[test]
    fn renewal_time_changes_only_when_the_count_rises() {
        let mut counters = Counters::new(Wall(0));
        let after = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        let seen = [(1, 0), (2, 1), (3, 1), (4, 3)].map(|(at, renewals)| {
            counters.record_renewals(after(at), renewals);
            counters.renewed
        });
        assert_eq!(seen, [None, Some(after(2)), Some(after(2)), Some(after(4))]);
    }
}
