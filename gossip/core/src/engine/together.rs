//! A flock that starts as a whole, as after a power cut: nobody was up before, so that nobody can say what there is.
//!
//! Nobody has to. Every packet shows its sender's root. If that was ours at any moment, we lack nothing that the sender
//! brought from its disk. Once that is so of every member, there is nothing left to catch up with.
//!
//! It counts only once we hold the member's header of this boot. That makes void what it ran in the one before, so that
//! neither names nor claims build upon it.
//!
//! Never: a conclusion while somebody who belongs is missing. He may be up behind a cut, and know better.

use alloc::vec::Vec;

use super::upkeep::CATCH_UP_PAUSE;
use super::{Catching, FULL_MESH, Gossip};
use crate::contract::GossipOutputs;
use crate::id::NodeId;
use crate::wire::{Record, RecordId};

impl Gossip {
    /// A member's packet shows what it holds.
    pub(super) fn compare_with_all(&mut self, from: NodeId, root: u64, out: &mut GossipOutputs) {
        if self.catching != Catching::Sync || root != self.state.sync_root() {
            return;
        }
        let header = self.state.value(&RecordId::header(from)).and_then(Record::author);
        let boot = self.membership.generation_of(from);
        if header.is_none_or(|author| Some(author.generation) != boot) {
            return;
        }
        self.agreed.insert(from);
        if self.membership.others().all(|(node, _)| self.agreed.contains(&node)) {
            self.caught_up(Some(from), out);
        }
    }

    /// Asks those of whom that is not known yet for a packet. Not in a large flock, where all would ask for too much at
    /// once: there probes show it, later. Nor in the first moments, in which whoever was up before speaks.
    pub(super) fn ask_all(&mut self) {
        let members = self.membership.size();
        let is_whole = self.membership.alive() == members;
        if members > FULL_MESH || !is_whole || self.now < self.booted + CATCH_UP_PAUSE {
            return;
        }
        let open = self.membership.others().map(|(node, _)| node).filter(|node| !self.agreed.contains(node));
        let open: Vec<NodeId> = open.collect();
        open.into_iter().for_each(|node| self.membership.announce(node));
    }
}
