//! The end of a node's membership: it leaves because it was asked to, or it was removed and has learnt of it. Either way it
//! accepts and claims nothing more, stops what it runs, and then goes.
//!
//! Whoever removes a node writes one fact, which no later word takes back; the removed node's claims are void for everybody
//! else from then on.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};

use dunlin_gossip::contract::{GossipEvent, GossipOutput, MemberReason, MemberState};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Removal, RemovalKind, RosterEntry};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{RecordId, codec};

use crate::contract::{AgentProblem, NodeProblem, Output, Outputs, Reply, RequestId, TrustEvent};
use crate::engine::Node;
use crate::requests::ack::{Acks, Keep, WriteWait};
use crate::requests::volumes;
use crate::view::Known;

/// How long a leaving node waits for its workloads to end once all were told to.
const LEAVE: Duration = Duration::from_secs(60);

/// Why this node goes, and by when at the latest.
#[derive(Debug)]
pub(crate) struct Leaving {
    why: Why,
    pub(crate) deadline: Instant,
}

#[derive(Debug)]
enum Why {
    /// Somebody asked for it, and waits for the answer.
    Asked(RequestId),
    /// The roster does not admit us any more.
    Removed(String),
}

impl Leaving {
    /// Why what runs here is stopped.
    pub(crate) const fn reason(&self) -> &'static str {
        match self.why {
            Why::Asked(_) => "the node leaves",
            Why::Removed(_) => "the node was removed from the cluster",
        }
    }
}

impl Node {
    /// Somebody asks this node to go.
    pub(crate) fn leave(&mut self, id: RequestId, now: Instant) -> Result<(), Reply> {
        if self.leaving.is_some() {
            return Err(NodeProblem::AlreadyLeaving.into());
        }
        self.leaving = Some(Leaving { why: Why::Asked(id), deadline: now + self.longest_linger() + LEAVE });
        self.scheduler.mark_all_own(&self.owned);
        Ok(())
    }

    /// Writes that a node does not belong any more. Asking for it again does no harm.
    pub(crate) fn remove_node(
        &mut self,
        id: RequestId,
        node: NodeId,
        keep: Keep,
        now: Instant,
        wall: Wall,
    ) -> Result<(), Reply> {
        if node == self.me {
            return Err(NodeProblem::RemovesItself.into());
        }
        if self.leaving.is_some() {
            return Err(AgentProblem::Leaving.into());
        }
        let facts = [RecordId::roster(node), RecordId::removal(node)];
        if facts.iter().all(|id| self.gossip.state().siblings(id).is_empty()) {
            return Err(NodeProblem::NeverAdmitted { node }.into());
        }
        let token = self.token_of(node);
        let removal = Removal { node, kind: RemovalKind::Revoked, by: self.me, at: wall, token };
        let (record, payload) = (RecordId::removal(node), codec::encode(&removal));
        let (hlc, seq) = self.gossip.state_fact(now, wall, record, payload, &mut self.gouts);
        // Who goes cannot keep it for us.
        let others = self.gossip.members().filter(|(other, state)| {
            ![self.me, node].contains(other) && matches!(state, MemberState::Alive | MemberState::Suspect)
        });
        let most = 1 + u32::try_from(others.count()).unwrap_or(u32::MAX);
        let wanted = match keep.ack {
            crate::contract::Ack::Nodes(n) => n.max(1),
            ack => self.wanted_copies(ack).min(most),
        };
        let lost = volumes::warn_of_loss(&self.view, node).into_iter().chain(self.majority_lost_with(node));
        let warnings = self.absent(keep.ack, Some(node)).into_iter().chain(lost).collect();
        let write = WriteWait { hlc, seq, wanted, warnings, revisions: BTreeMap::new() };
        self.acks.write(id, Acks::deadline(now, keep.timeout), write);
        Ok(())
    }

    /// How a node ceased to belong, if it did.
    #[must_use]
    pub fn removal_of(&self, node: NodeId) -> Option<Removal> {
        self.gossip.state().value(&RecordId::removal(node))?.read_as()
    }

    /// True once this node has heard that it was removed from the cluster.
    #[must_use]
    pub const fn is_removed(&self) -> bool {
        matches!(self.leaving, Some(Leaving { why: Why::Removed(_), .. }))
    }

    /// A node's admission.
    #[must_use]
    pub fn admission_of(&self, node: NodeId) -> Option<RosterEntry> {
        self.snapshot().admission_of(node)
    }

    /// The roster does not admit a node any more.
    pub(crate) fn on_removed(&mut self, node: NodeId, now: Instant, out: &mut Outputs) {
        if node != self.me {
            // Of those that were removed before this boot nothing is known here, and nothing is to be said.
            if self.view.nodes().get(&node).is_none() {
                return;
            }
            self.on_gone(node, MemberReason::Removed, now, out);
            return;
        }
        if self.is_removed() {
            return;
        }
        let by = self.removal_of(node).and_then(|removal| self.admission_of(removal.by));
        let event = TrustEvent::SelfRemoved { by: by.map(|by| by.name.to_string()) };
        let text = event.to_string();
        self.log.node(self.me, event);
        self.leaving = Some(Leaving { why: Why::Removed(text), deadline: now + self.longest_linger() + LEAVE });
        self.scheduler.mark_all_own(&self.owned);
    }

    /// The roster lets go of another node. Membership says so once more, when nothing may be known of it any more.
    pub(crate) fn on_gone(&mut self, node: NodeId, reason: MemberReason, now: Instant, out: &mut Outputs) {
        let is_known = |known: &Known| known.state != Some(MemberState::Left) || known.header.is_some();
        if self.view.nodes().get(&node).is_some_and(is_known) {
            self.log.member(node, MemberState::Left, reason);
        }
        self.on_member(node, MemberState::Left, reason, now, out);
    }

    /// Goes once nothing runs here any more, or when that takes too long.
    pub(crate) fn leave_when_empty(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        let Some(Leaving { why, deadline }) = &self.leaving else { return };
        let busy = !self.owned.map.is_empty() || !self.start.is_adopted();
        if self.left || (busy && now < *deadline) {
            return;
        }
        let last = match why {
            Why::Asked(id) => Output::Reply(*id, Reply::Held),
            Why::Removed(text) => Output::Gossip(GossipOutput::Event(GossipEvent::Fatal(text.to_string()))),
        };
        self.flush_staged(now, wall);
        self.left = true;
        self.gossip.leave(now, wall, &mut self.gouts);
        self.drain(now, wall, out);
        out.push(last);
    }
}
