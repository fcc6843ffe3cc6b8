//! Catching up when the whole cluster starts at once, as after a power cut, and no peer was up earlier.
//!
//! Every packet carries its sender's root hash. If that hash ever equals ours, this node has everything from the
//! sender's disk. Once that is true for every member, this node has caught up.
//!
//! A match counts only once this node has the member's header for its current boot. That header voids the allocations
//! of the previous boot, so neither DNS nor claims rely on them.
//!
//! This shortcut does not apply while a member is missing: that member may have newer state behind a partition.

use alloc::vec::Vec;

use super::upkeep::CATCH_UP_PAUSE;
use super::{CatchUp, FULL_MESH, Gossip};
use crate::contract::GossipOutputs;
use crate::id::NodeId;
use crate::wire::{Record, RecordId};

impl Gossip {
    /// Records a member's matching root hash, and finishes catching up once all members have matched.
    pub(super) fn note_matching_root(&mut self, from: NodeId, root: u64, out: &mut GossipOutputs) {
        if self.catch_up != CatchUp::Sync || root != self.state.sync_root() {
            return;
        }
        let header = self.state.value(&RecordId::header(from)).and_then(Record::author);
        let boot = self.membership.generation_of(from);
        if header.is_none_or(|author| Some(author.generation) != boot) {
            return;
        }
        self.agreed.insert(from);
        if self.membership.others().all(|(node, _)| self.agreed.contains(&node)) {
            self.finish_catch_up(Some(from), out);
        }
    }

    /// Requests a packet from each member whose root hash has not matched yet. Large clusters rely on probes instead,
    /// to avoid a burst. Polling starts shortly after boot, so that a peer that was up earlier can reply first.
    pub(super) fn poll_unmatched(&mut self) {
        let members = self.membership.size();
        let is_whole = self.membership.alive() == members;
        if members > FULL_MESH || !is_whole || self.now < self.booted + CATCH_UP_PAUSE {
            return;
        }
        let unmatched = self.membership.others().map(|(node, _)| node).filter(|node| !self.agreed.contains(node));
        let unmatched: Vec<NodeId> = unmatched.collect();
        for node in unmatched {
            self.membership.announce(node);
        }
    }
}
