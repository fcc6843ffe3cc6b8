//! Chooses the wire version for each peer and declares this node's own version.

use alloc::vec::Vec;

use super::Gossip;
use crate::canary::{Bug, planted};
use crate::contract::FrameClass;
use crate::id::{Generation, NodeId};
use crate::wire::message::{Head, frame};
use crate::wire::{DeclaredVersion, Record, RecordId, WireVersion, codec, rehearsal};

/// Counters of received data that is unreadable or from another wire version.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct WireStats {
    /// Packets, records and frames that could not be read.
    pub(super) unreadable: u64,
    /// The frames among the unreadable items.
    pub(super) frames: u64,
    /// Rehearsal frames, which exist only in the next wire version.
    pub(super) rehearsed: u64,
}

impl Gossip {
    /// The newest wire version that both this node and `node` support, for the newest known boot of `node`.
    pub(super) fn version_for(&self, node: NodeId) -> WireVersion {
        // This runs for every packet, so skip the lookup if only one version is possible.
        if self.config.wire == WireVersion::FIRST {
            return WireVersion::FIRST;
        }
        self.version_for_boot(node, self.membership.generation_of(node))
    }

    /// The newest wire version shared with the given boot of a node. A declaration from an earlier boot does not count,
    /// because the node may have been downgraded since.
    fn version_for_boot(&self, node: NodeId, boot: Option<Generation>) -> WireVersion {
        let mine = self.config.wire;
        let record = self.state.value(&RecordId::declared(node));
        let is_of_this_boot = |record: &&Record| {
            let author = record.author();
            author.is_some_and(|author| Some(author.generation) == boot || planted(Bug::OldBootSpokenTo))
        };
        let declared = record.filter(is_of_this_boot).and_then(Record::read_as::<DeclaredVersion>);
        declared.map_or(WireVersion::FIRST, |declared| declared.most).clamp(WireVersion::FIRST, mine)
    }

    /// The newest wire version that a node has declared.
    #[must_use]
    pub fn declared_by(&self, node: NodeId) -> WireVersion {
        if node == self.config.me {
            return self.config.wire;
        }
        let declared = self.state.value(&RecordId::declared(node)).and_then(Record::read_as::<DeclaredVersion>);
        declared.map_or(WireVersion::FIRST, |declared| declared.most)
    }

    /// The records to publish with this node's header to declare its wire version. The first version needs none.
    #[must_use]
    pub fn declaration(&self) -> Vec<(RecordId, Vec<u8>)> {
        let me = self.config.me;
        let most = self.config.wire;
        let mut records = Vec::new();
        if most > WireVersion::FIRST {
            records.push((RecordId::declared(me), codec::encode(&DeclaredVersion { most })));
        }
        if most >= WireVersion::NEXT {
            records.push((rehearsal::of_node(me), rehearsal::value(self.generation.0)));
        }
        records
    }

    /// Sends one rehearsal frame on each link to a peer that supports the next wire version.
    pub(super) fn rehearse(&mut self) {
        if self.config.wire < WireVersion::NEXT {
            return;
        }
        // Use the generation from the hello, because no packet from that boot may have arrived yet.
        let open = self.links.greeted().filter(|(_, link)| !link.rehearsed);
        let open: Vec<_> = open.map(|(id, link)| (id, link.peer, link.generation)).collect();
        for (id, peer, boot) in open {
            if self.version_for_boot(peer, boot) >= WireVersion::NEXT {
                self.send_frame(id, FrameClass::Control, frame(Head::Rehearsal(self.state.sync_root())));
                if let Some(link) = self.links.get_mut(id) {
                    link.rehearsed = true;
                }
            }
        }
    }

    /// The number of unreadable frames received. It is zero if all nodes respect the declared versions.
    #[must_use]
    pub const fn unreadable_frames(&self) -> u64 {
        self.wire_stats.frames
    }

    /// The number of rehearsal frames received, which exist only in the next wire version.
    #[must_use]
    pub const fn rehearsal_frames(&self) -> u64 {
        self.wire_stats.rehearsed
    }
}
