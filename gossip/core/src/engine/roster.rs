//! Applies roster changes: announces this node to new members, drops removed ones, and handles its own removal.
//!
//! The replicated state decides who is a member, not this module. A removed node learns of its removal from a peer that
//! rejects it. The node persists the removal, so that its next boot knows too.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{Gossip, Origin};
use crate::contract::{GossipEvent, GossipOutputs, MemberReason, PeerChange, REMOVED};
use crate::id::NodeId;
use crate::model::{Removal, RemovalKind, RosterEntry};
use crate::time::Wall;
use crate::wire::{Record, RecordId, codec};

impl Gossip {
    pub(super) fn follow_roster(&mut self, id: &RecordId, out: &mut GossipOutputs) {
        let Some(change) = self.roster.follow(&self.state, id) else { return };
        match &change {
            PeerChange::Admitted { entry, .. } => {
                let node = entry.node;
                // Report the peer first: the shell needs its key to seal packets for it.
                out.event(GossipEvent::Peer(Box::new(change)));
                if self.membership.admit(self.now, node) {
                    self.membership.announce(node);
                    self.upkeep_at = self.now;
                }
            }
            PeerChange::Removed { node } => {
                let node = *node;
                if node == self.config.me {
                    self.leaving = true;
                } else {
                    self.membership.remove(node, MemberReason::Removed);
                    self.links.drop_peer(node, REMOVED, out);
                }
                out.event(GossipEvent::Peer(Box::new(change)));
            }
            PeerChange::Forgotten { node } => {
                let node = *node;
                self.membership.remove(node, MemberReason::Forgotten);
                self.links.drop_peer(node, "the peer was away for too long and was forgotten", out);
                out.event(GossipEvent::Peer(Box::new(change)));
            }
        }
    }

    /// Handles a member's report that this node was removed. The report is not verified, because members are trusted.
    pub(super) fn on_expelled(&mut self, wall: Wall, by: NodeId, out: &mut GossipOutputs) {
        let me = self.config.me;
        if self.disk_failed || self.roster.is_removed(me) || !self.membership.is_member(by) || by == me {
            return;
        }
        // This record may replace the original removal. It must name the join token, or that use would stop counting.
        let admission = self.state.value(&RecordId::roster(me)).and_then(Record::read_as::<RosterEntry>);
        let token = admission.and_then(|entry| entry.token);
        let removal = Removal { node: me, kind: RemovalKind::Revoked, by, at: wall, token };
        self.write_fact(self.now, wall, RecordId::removal(me), codec::encode(&removal), out);
    }

    /// Merges roster records that arrived outside a link, and ignores all other records.
    pub(super) fn on_facts(&mut self, wall: Wall, facts: Vec<Record>, out: &mut GossipOutputs) {
        for record in facts.into_iter().filter(Record::is_roster_fact) {
            self.merge_record(wall, record, Origin::Rider, out);
        }
    }
}
