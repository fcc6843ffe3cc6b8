//! The full copy that a node owes itself which has joined, or had to drop what it held. A mark on its disk says so until all
//! is there, whatever breaks off meanwhile. No peer is told of the mark.
//!
//! Without that copy a node would lack for good what was written in settled hours: it would refuse that, as if it had been
//! deleted since. So as long as the copy is owed, the node refuses nothing for its hour, and asks the next peer that holds
//! everything for a copy. Meanwhile it serves and writes like any other, but closes no hours.
//!
//! Who was copied from may himself have been started from an old disk, and not have found out yet. The newcomer sees
//! that by hours that had settled before it was admitted, and of which the copy did not know. It copies again, from the
//! first to tell it so that has a copy to give. Until then it ignores these hours: it would refuse what it lacks.
//!
//! Never: a copy from somebody who owes one himself.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::upkeep::GIVE_UP;
use super::{Catching, Gossip, Origin};
use crate::contract::{GossipOutputs, LinkId, NoticeLevel, PersistOp};
use crate::hlc::Hlc;
use crate::id::{Generation, NodeId};
use crate::time::Duration;
use crate::wire::{Class, Kind, Record, RecordId, Stamp};

/// Once everybody has held the same as we for so long, there is nothing left to copy. A guess: in a small flock each speaks
/// to each within seconds.
const AGREED: Duration = Duration::from_secs(60);
/// So many parts, half a megabyte, a peer has to bring each time before the patience with it ends. A guess: any link that works
/// does, and who sends a part now and then would keep a newcomer out of work for hours.
const ENOUGH: u32 = 8;

/// What the full copy under way has brought.
#[derive(Debug, Default)]
pub(super) struct Copied {
    /// Hashes of its records, save what others say of themselves.
    pub(super) hashes: BTreeSet<u64>,
    /// Parts that have come since there were enough.
    parts: u32,
    /// How many copies broke off before it.
    broken: u32,
}

impl Copied {
    /// One more part came. True if there are enough by now to wait as long once more. After each copy that broke off half
    /// as many are: where all links are slow, one of them must come to its end.
    pub(super) fn is_enough(&mut self) -> bool {
        self.parts += 1;
        let is_enough = self.parts >= ENOUGH.checked_shr(self.broken).unwrap_or(0);
        if is_enough {
            self.parts = 0;
        }
        is_enough
    }

    /// How long a peer has for that. Where a single part is enough and did not come in time, up to a minute: 1 KB a second.
    pub(super) fn patience(&self) -> Duration {
        GIVE_UP * 2_u32.pow(self.broken.saturating_sub(ENOUGH.ilog2()).min(2))
    }

    /// What it brought is confirmed by the next copy, or not at all.
    pub(super) fn break_off(&mut self) {
        *self = Self { broken: self.broken.saturating_add(1), ..Self::default() };
    }
}

/// The mark: whoever makes the disk of a node that joins puts it there. An agent that does not know it takes it for what an
/// earlier boot of the node said, which its own makes void.
#[must_use]
pub fn owed_copy(node: NodeId) -> Record {
    let stamp = Stamp::Sequence { generation: Generation(0), sequence: 0 };
    Record::write(RecordId::new(Class::OneWriter, Kind::OWED_COPY, &node.0), stamp, Hlc(0), Some(&[]))
}

/// Takes the mark from what a disk holds; true if it was there.
pub(super) fn take_mark(node: NodeId, records: &mut Vec<Record>) -> bool {
    let (mark, before) = (owed_copy(node), records.len());
    records.retain(|record| record.id() != mark.id());
    records.len() < before
}

impl Gossip {
    /// What this node copied was out of date, as a peer tells over a link, or on a packet; it will be told again.
    pub(super) fn copies_again(&mut self, over: Option<LinkId>, out: &mut GossipOutputs) {
        let Some(link) = over.filter(|_| !self.leaving) else { return };
        let Some(peer) = self.links.get(link) else { return };
        if peer.empty {
            if peer.copy.is_none() {
                self.give_up_empty(link, out);
            }
            return;
        }
        let text = "what this node copied was out of date; it copies everything again, from a peer that knows more";
        Self::notice(NoticeLevel::Info, text.into(), out);
        let owed = owed_copy(self.config.me);
        let mark = PersistOp::Put { slot: owed.slot(), bytes: owed.bytes().clone() };
        self.persist_soon(Vec::from([mark]), self.now);
        self.owes_copy = true;
        self.state.begin_first_copy();
        self.request_copy(link);
    }

    /// Gives up a link to a peer that held nothing when it greeted. Its next greeting tells if it has copied by now.
    pub(super) fn give_up_empty(&mut self, link: LinkId, out: &mut GossipOutputs) {
        self.links.hang_up(link, "it held nothing when it greeted", out);
        self.trim_tree();
    }

    /// True while there may be more to copy than is held here.
    pub(super) const fn is_yet_to_copy(&self) -> bool {
        self.owes_copy || matches!(self.catching, Catching::Copy { .. })
    }

    /// A peer wants a full copy. This node may have begun to copy again since it greeted; the next greeting tells that.
    pub(super) fn give_copy(&mut self, link: LinkId, out: &mut GossipOutputs) {
        if self.is_yet_to_copy() {
            self.links.hang_up(link, "this node has yet to copy everything itself", out);
            self.trim_tree();
            return;
        }
        let records = self.state.snapshot().records().cloned().collect();
        self.links.start_copy(link, records);
    }

    /// True for settled hours that are heard of during a copy and not from it. They are told again, and show then
    /// whether the copy knew of them.
    pub(super) fn comes_too_early(&self, record: &Record, origin: Origin) -> bool {
        let is_copying = matches!(self.catching, Catching::Copy { from: Some(_) });
        record.is_settled_fact() && origin != Origin::Copy && is_copying
    }

    /// What there was to copy is here.
    pub(super) fn has_copied(&mut self) {
        if core::mem::take(&mut self.owes_copy) {
            let slot = owed_copy(self.config.me).slot();
            self.persist_soon(Vec::from([PersistOp::Delete { slot }]), self.now);
        }
        self.state.end_first_copy();
    }

    /// True if all who belong are here and hold the same as we: those who held everything may be gone for good.
    pub(super) fn agrees_with_all(&self) -> bool {
        let since = self.differed_at.max(self.booted);
        self.membership.alive() == self.membership.size() && since + AGREED <= self.now
    }
}
