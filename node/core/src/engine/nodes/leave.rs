//! Ends a node's membership, because it was asked to leave or has learnt of its removal. In both cases the node stops
//! accepting requests and claiming replicas, stops its workloads, and then leaves.
//!
//! A removal is one record that cannot be undone. From then on, all other nodes treat the removed node's claims as
//! void.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};

use dunlin_gossip::contract::{GossipEvent, GossipOutput, MemberReason, MemberState};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Removal, RemovalKind, RosterEntry};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{RecordId, codec};

use crate::contract::{AgentRejection, NodeRejection, Output, Outputs, Reply, RequestId, TrustEvent};
use crate::engine::Node;
use crate::requests::ack::{AckPolicy, Acks, WriteWait};
use crate::requests::copies::warn_of_uncopied_writes;
use crate::requests::volumes;
use crate::view::KnownNode;

/// How long a leaving node waits for its workloads to exit after it has sent the stop commands.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Why this node is leaving, and its deadline.
#[derive(Debug)]
pub(crate) struct Leaving {
    why: Cause,
    pub(crate) deadline: Instant,
}

#[derive(Debug)]
enum Cause {
    /// A user requested it. The request waits for its reply.
    Requested(RequestId),
    /// The node was removed from the roster.
    Removed(String),
}

impl Leaving {
    /// The reason to record for the workloads that are stopped.
    pub(crate) const fn reason(&self) -> &'static str {
        match self.why {
            Cause::Requested(_) => "the node leaves",
            Cause::Removed(_) => "the node was removed from the cluster",
        }
    }
}

impl Node {
    /// Handles a request to leave the cluster.
    pub(crate) fn leave(&mut self, id: RequestId, now: Instant) -> Result<(), Reply> {
        if self.leaving.is_some() {
            return Err(NodeRejection::AlreadyLeaving.into());
        }
        self.begin_leaving(Cause::Requested(id), now);
        Ok(())
    }

    fn begin_leaving(&mut self, why: Cause, now: Instant) {
        let linger = self.owned.longest_linger(&self.view, &self.gossip, self.scheduler.draining().is_overdue());
        self.leaving = Some(Leaving { why, deadline: now + linger + LEAVE_TIMEOUT });
        self.scheduler.mark_all_own(&self.owned);
    }

    /// Writes the removal of a node. Repeating the request is harmless.
    pub(crate) fn remove_node(
        &mut self,
        id: RequestId,
        node: NodeId,
        keep: AckPolicy,
        now: Instant,
        wall: Wall,
    ) -> Result<(), Reply> {
        if node == self.me {
            return Err(NodeRejection::RemovesItself.into());
        }
        if self.leaving.is_some() {
            return Err(AgentRejection::Leaving.into());
        }
        let facts = [RecordId::roster(node), RecordId::removal(node)];
        if facts.iter().all(|id| self.gossip.state().siblings(id).is_empty()) {
            return Err(NodeRejection::NeverAdmitted { node }.into());
        }
        let token = self.token_of(node);
        let removal = Removal { node, kind: RemovalKind::Revoked, by: self.me, at: wall, token };
        let record = RecordId::removal(node);
        let payload = codec::encode(&removal);
        let (hlc, seq) = self.gossip.write_fact(now, wall, record, payload, &mut self.gossip_out);
        // The removed node does not count towards the nodes that must store the write.
        let others = self.gossip.members().filter(|(other, state)| {
            ![self.me, node].contains(other) && matches!(state, MemberState::Alive | MemberState::Suspect)
        });
        let most = 1 + u32::try_from(others.count()).unwrap_or(u32::MAX);
        let wanted = match keep.ack {
            crate::contract::Ack::Nodes(n) => n.max(1),
            ack => self.wanted_copies(ack).min(most),
        };
        let lost = volumes::warn_of_loss(&self.view, node)
            .into_iter()
            .chain(self.leases.warn_of_majority_loss(self.snapshot(), node));
        let lost = lost.chain(volumes::warn_of_set_aside(&self.view, node));
        let lost = lost.chain(warn_of_uncopied_writes(&self.view, node));
        let warnings = self.absent(keep.ack, Some(node)).into_iter().chain(lost).collect();
        let write = WriteWait { hlc, seq, wanted, warnings, revisions: BTreeMap::new() };
        self.acks.write(id, Acks::deadline(now, keep.timeout), write);
        Ok(())
    }

    /// The removal record of a node, if it has one.
    #[must_use]
    pub fn removal_of(&self, node: NodeId) -> Option<Removal> {
        self.gossip.state().value(&RecordId::removal(node))?.read_as()
    }

    /// True once this node has learnt that it was removed from the cluster.
    #[must_use]
    pub const fn is_removed(&self) -> bool {
        matches!(self.leaving, Some(Leaving { why: Cause::Removed(_), .. }))
    }

    /// A node's roster entry.
    #[must_use]
    pub fn admission_of(&self, node: NodeId) -> Option<RosterEntry> {
        self.snapshot().admission_of(node)
    }

    /// Handles the removal of a node from the roster.
    pub(crate) fn on_removed(&mut self, node: NodeId, now: Instant, out: &mut Outputs) {
        if node != self.me {
            // A node that was removed before this boot is not in the view, and needs no event.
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
        self.begin_leaving(Cause::Removed(text), now);
    }

    /// Handles another node that was removed or forgotten. If membership reports that again later, it is not logged a
    /// second time.
    pub(crate) fn on_gone(&mut self, node: NodeId, reason: MemberReason, now: Instant, out: &mut Outputs) {
        let is_known = |known: &KnownNode| known.state != Some(MemberState::Left) || known.header.is_some();
        if self.view.nodes().get(&node).is_some_and(is_known) {
            self.log.member(node, MemberState::Left, reason);
        }
        self.on_member(node, MemberState::Left, reason, now, out);
    }

    /// Leaves the cluster once all allocations have ended, or at the deadline.
    pub(crate) fn leave_when_empty(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        let Some(Leaving { why, deadline }) = &self.leaving else { return };
        let busy = !self.owned.is_empty() || !self.startup.is_adopted();
        if self.left || (busy && now < *deadline) {
            return;
        }
        let last = match why {
            Cause::Requested(id) => Output::Reply(*id, Reply::Held),
            Cause::Removed(text) => Output::Gossip(GossipOutput::Event(GossipEvent::Fatal(text.to_string()))),
        };
        self.flush_staged(now, wall);
        self.left = true;
        self.gossip.leave(now, wall, &mut self.gossip_out);
        self.process_gossip(now, wall, out);
        out.push(last);
    }
}
