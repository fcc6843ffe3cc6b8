//! The full copy that a node needs after it joins or wipes its state. A local marker on disk records the need until the
//! copy is complete, so it survives interruptions. The marker is not replicated.
//!
//! Normally a node rejects unknown records from settled hours, assuming that they were deleted. Without a full copy it
//! would therefore miss those records forever. While the marker is set, the node accepts records of any hour and
//! requests a copy from the next peer that has the full state. It serves and writes normally, but closes no hours.
//!
//! The source of a copy may itself run from a stale disk without knowing it. The new node detects this when it learns
//! of hours that settled before its admission but that the copy did not mark as settled. The node then copies again,
//! from the first peer that reports those hours and can serve a copy. Until then it does not treat those hours as
//! settled, so that it does not reject records that it lacks.
//!
//! A node that needs a full copy never serves one.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::upkeep::SYNC_TIMEOUT;
use super::{CatchUp, Gossip, Origin};
use crate::contract::{GossipOutputs, LinkId, NoticeLevel, PersistOp};
use crate::hlc::Hlc;
use crate::id::{Generation, NodeId};
use crate::time::Duration;
use crate::wire::{Class, Kind, Record, RecordId, Stamp};

/// Once all members have had the same root hash as ours for this long, there is nothing left to copy. The value is a
/// guess: in a small cluster, all pairs exchange packets within seconds.
const AGREED: Duration = Duration::from_secs(60);
/// The number of parts (half a megabyte in total) that a peer must deliver within each timeout. This is a guess: any
/// working link is fast enough, and a peer that trickles parts would keep a new node idle for hours.
const MIN_PARTS: u32 = 8;

/// The progress of the current full copy.
#[derive(Debug, Default)]
pub(super) struct CopyProgress {
    /// Hashes of the copied records, except single-writer records.
    pub(super) hashes: BTreeSet<u64>,
    /// Parts received since the timeout was last extended.
    parts: u32,
    /// The number of earlier copies that were aborted.
    broken: u32,
}

impl CopyProgress {
    /// Counts a received part. Returns true if enough have arrived to extend the timeout. Each aborted copy halves the
    /// required number, so that a copy finishes even if all links are slow.
    pub(super) fn count_part(&mut self) -> bool {
        self.parts += 1;
        let is_enough = self.parts >= MIN_PARTS.checked_shr(self.broken).unwrap_or(0);
        if is_enough {
            self.parts = 0;
        }
        is_enough
    }

    /// The time allowed for the required parts. If even a single part times out, this grows to a minute (1 KB/s).
    pub(super) fn timeout(&self) -> Duration {
        SYNC_TIMEOUT * 2_u32.pow(self.broken.saturating_sub(MIN_PARTS.ilog2()).min(2))
    }

    /// Discards the progress of an aborted copy. Its records count as unconfirmed until the next copy delivers them.
    pub(super) fn abort(&mut self) {
        *self = Self { broken: self.broken.saturating_add(1), ..Self::default() };
    }
}

/// Builds the marker record for a node that needs a full copy. The code that prepares a joining node's disk writes it.
/// An agent that does not know this record kind treats the record as written by an earlier boot, and voids it.
#[must_use]
pub fn copy_marker(node: NodeId) -> Record {
    let stamp = Stamp::Sequence { generation: Generation(0), sequence: 0 };
    Record::write(RecordId::new(Class::OneWriter, Kind::OWED_COPY, &node.0), stamp, Hlc(0), Some(&[]))
}

/// Removes the marker from `records`. Returns true if it was present.
pub(super) fn take_marker(node: NodeId, records: &mut Vec<Record>) -> bool {
    let mark = copy_marker(node);
    let before = records.len();
    records.retain(|record| record.id() != mark.id());
    records.len() < before
}

impl Gossip {
    /// Starts another full copy because the last one was stale. Does nothing without a link to copy over.
    pub(super) fn restart_copy(&mut self, over: Option<LinkId>, out: &mut GossipOutputs) {
        let Some(link) = over.filter(|_| !self.leaving) else { return };
        let Some(peer) = self.links.get(link) else { return };
        if peer.empty {
            if peer.copy.is_none() {
                self.close_empty_link(link, out);
            }
            return;
        }
        let text = "this node's full copy was stale; copying again from a peer with newer state";
        Self::notice(NoticeLevel::Info, text.into(), out);
        let marker = copy_marker(self.config.me);
        let mark = PersistOp::Put(marker);
        self.persist_soon(Vec::from([mark]), self.now);
        self.needs_copy = true;
        self.state.begin_first_copy();
        self.request_copy(link);
    }

    /// Closes a link to a peer whose hello reported no state. Its next hello shows whether it has copied since.
    pub(super) fn close_empty_link(&mut self, link: LinkId, out: &mut GossipOutputs) {
        self.links.hang_up(link, "it held nothing when it greeted", out);
        self.trim_tree();
    }

    /// True while this node's state may be incomplete.
    pub(super) const fn is_copy_pending(&self) -> bool {
        self.needs_copy || matches!(self.catch_up, CatchUp::Copy { .. })
    }

    /// Serves a full copy. If this node needs a copy itself, it closes the link, so that its next hello reports that.
    pub(super) fn serve_copy(&mut self, link: LinkId, out: &mut GossipOutputs) {
        if self.is_copy_pending() {
            self.links.hang_up(link, "this node has yet to copy everything itself", out);
            self.trim_tree();
            return;
        }
        let records = self.state.snapshot().records().cloned().collect();
        self.links.start_copy(link, records);
    }

    /// True for a settled-hours record that arrives during a copy but not as part of it. Such a record is ignored. It
    /// is resent later, and then shows whether the copy was stale.
    pub(super) fn is_premature(&self, record: &Record, origin: Origin) -> bool {
        let is_copying = matches!(self.catch_up, CatchUp::Copy { from: Some(_) });
        record.is_settled_fact() && origin != Origin::Copy && is_copying
    }

    /// Marks the full copy as complete and deletes the marker.
    pub(super) fn complete_copy(&mut self) {
        if core::mem::take(&mut self.needs_copy) {
            let slot = copy_marker(self.config.me).slot();
            self.persist_soon(Vec::from([PersistOp::Delete { slot }]), self.now);
        }
        self.state.end_first_copy();
    }

    /// True while this node lacks a full copy, and may still expect one soon. All nodes that had one may be lost.
    #[must_use]
    pub fn expects_copy(&self) -> bool {
        self.needs_copy && self.now < self.catch_up_since + AGREED
    }

    /// True if all members are alive and match our state. This ends the wait for a source, which may never return.
    pub(super) fn agrees_with_all(&self) -> bool {
        let since = self.differed_at.max(self.booted);
        self.membership.alive() == self.membership.size() && since + AGREED <= self.now
    }
}
