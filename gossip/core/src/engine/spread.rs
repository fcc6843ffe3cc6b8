//! Forwards merged records: eager links of the broadcast tree get the records at once, lazy links get their hashes.
//!
//! In a cluster of at most [`FULL_MESH`] members, every link is treated as eager, because a duplicate costs less than
//! an extra hop.

use alloc::vec::Vec;

use super::{FULL_MESH, Gossip, Origin};
use crate::contract::{FrameClass, LinkId};
use crate::hlc::Hlc;
use crate::limits::MAX_FRAME;
use crate::spread::tree::TreeMessage;
use crate::time::{Duration, Instant};
use crate::wire::Record;
use crate::wire::message::{Head, chunks, frame, with_records};

/// The pause between two pushes in a cluster too large for a full mesh. The first change is sent at once. Changes
/// during the pause are batched, so a burst costs one frame per link and pause instead of one per record.
const SPREAD_PAUSE: Duration = Duration::from_millis(10);
/// The most records that wait for a push.
const MAX_SPREAD: usize = 2_048;
/// The buffer capacity, in records, that is kept between pushes.
const KEPT_SPREAD: usize = 64;
/// The most records sent in reply to one graft. A sync repairs the rest.
const MAX_GRAFT: usize = 1_024;
/// How long to wait for a record after its hash arrives: a number of hop times, with a lower and upper bound.
const WAIT_HOPS: u32 = 3;
const WAIT_MIN: Duration = Duration::from_millis(200);
const WAIT_MAX: Duration = Duration::from_secs(1);

impl Gossip {
    /// Schedules a push: immediate for an awaited write, a small cluster or a full buffer, otherwise batched.
    pub(super) fn spread_soon(&mut self, record: Record, origin: Origin) {
        let hurry = matches!(origin, Origin::Own(Some(_)))
            || self.membership.size() <= FULL_MESH
            || self.spread.len() >= MAX_SPREAD;
        let due = if hurry { self.now } else { self.now.max(self.spread_last + SPREAD_PAUSE) };
        self.spread_due = self.spread_due.min(due);
        self.spread.push((record, origin));
    }

    /// Estimates how long a change takes to reach every node: the measured time from a push to its acknowledgement,
    /// multiplied by the number of hops.
    #[must_use]
    pub fn spread_time(&self) -> Duration {
        let pause = if self.membership.alive() <= FULL_MESH { Duration::ZERO } else { SPREAD_PAUSE };
        (self.hop + pause) * self.count_round_trips()
    }

    /// The depth of the broadcast tree, in round trips of two hops. A tree is assumed to be 4/3 log2(n) hops deep.
    pub(super) fn count_round_trips(&self) -> u32 {
        let alive = self.membership.alive();
        if alive <= FULL_MESH { 1 } else { alive.ilog2() * 2 / 3 + 1 }
    }

    pub(super) fn has_tree(&self) -> bool {
        self.membership.size() > FULL_MESH
    }

    /// Sends the records merged since the last push on every eager link except their source, and their hashes on lazy
    /// links. Batches that need acknowledgements go on all links, each in its own frames.
    pub(super) fn push_spread(&mut self) {
        self.spread_due = Instant::MAX;
        self.spread_last = self.now;
        // Include links whose peer has not sent its hello yet. Our hello carried a root hash without these records. A
        // walk would skip them, because it assumes that a record merged while the link is up was pushed on that link.
        // Without this push, a new node's header would be delayed until the next sync.
        let mut links = self.links.ids();
        let mut mixed = core::mem::take(&mut self.spread);
        let is_awaited = |(_, origin): &mut (Record, Origin)| matches!(origin, Origin::Own(Some(_)));
        let awaited: Vec<(Record, Origin)> = mixed.extract_if(.., is_awaited).collect();
        for batch in awaited.chunk_by(|(_, a), (_, b)| a == b) {
            let Some((_, Origin::Own(Some(want)))) = batch.first() else { continue };
            let records = batch.iter().map(|(record, _)| record.clone()).collect();
            self.push_awaited(&links, records, *want);
        }
        links.retain(|link| !self.send_separately(*link, &mixed));
        if !links.is_empty() {
            self.push_to(&links, mixed.iter().map(|(record, _)| record.clone()).collect());
        }
        mixed.clear();
        // Reuse the buffer, unless a burst made it large.
        if mixed.capacity() <= KEPT_SPREAD {
            self.spread = mixed;
        }
    }

    /// Handles links that cannot use the shared frame. A lazy link gets hashes, and a link that delivered some of the
    /// records gets only the others. Returns false for all other links.
    fn send_separately(&mut self, link: LinkId, spread: &[(Record, Origin)]) -> bool {
        let from_others = spread.iter().filter(|(_, origin)| *origin != Origin::Link(link)).map(|(record, _)| record);
        if self.has_tree() && self.tree.is_lazy(link) {
            self.tree.queue_digest(self.now, link, from_others.map(Record::hash));
            return true;
        }
        let is_source = spread.iter().any(|(_, origin)| *origin == Origin::Link(link));
        if is_source {
            self.push_to(&[link], from_others.cloned().collect());
        }
        is_source
    }

    fn push_to(&mut self, links: &[LinkId], records: Vec<Record>) {
        for run in chunks(records, MAX_FRAME) {
            self.push_run(links, run, None);
        }
    }

    /// Pushes a batch that needs an acknowledgement. Links without room for the whole batch get it later.
    pub(super) fn push_awaited(&mut self, links: &[LinkId], records: Vec<Record>, want: Hlc) {
        let runs: Vec<Vec<Record>> = chunks(records, MAX_FRAME).collect();
        let has_room = |link: &LinkId| !self.links.defer_batch(*link, &runs, want);
        let links: Vec<LinkId> = links.iter().copied().filter(has_room).collect();
        let count = runs.len();
        for (index, run) in runs.into_iter().enumerate() {
            // Links are ordered, so acknowledging the last frame covers the whole batch.
            self.push_run(&links, run, (index + 1 == count).then_some(want));
        }
    }

    fn push_run(&mut self, links: &[LinkId], run: Vec<Record>, want: Option<Hlc>) {
        if links.is_empty() {
            return;
        }
        let frame = with_records(Head::Push(want), run);
        for link in links {
            self.send_frame(*link, FrameClass::Push, frame.clone());
        }
    }

    /// Remembers the hash of a superseded record, so that a digest with this hash triggers no graft.
    pub(super) fn on_superseded(&mut self, record: &Record) {
        if self.has_tree() {
            self.fresh.note_superseded(self.now, record.hash());
            self.tree.count_new(record.hash(), None);
        }
    }

    /// Counts a duplicate record on a link, and prunes the link if it is redundant.
    pub(super) fn on_duplicate(&mut self, over: LinkId, first: Option<LinkId>) {
        let Some(first) = first.filter(|first| *first != over) else { return };
        if self.has_tree() && self.tree.count_duplicate(self.now, over, first) {
            self.send_frame(over, FrameClass::Control, frame(Head::Prune));
        }
    }

    /// Makes a link lazy without waiting for duplicates.
    pub(super) fn prune(&mut self, link: LinkId) {
        if self.tree.make_lazy(self.now, link) {
            self.send_frame(link, FrameClass::Control, frame(Head::Prune));
        }
    }

    /// Handles a peer's `Prune`. Replies with a `Graft` if this is our last eager link.
    pub(super) fn on_prune(&mut self, link: LinkId) {
        if !self.tree.make_lazy(self.now, link) {
            self.send_frame(link, FrameClass::Control, frame(Head::Graft(Vec::new())));
        }
    }

    /// Handles a peer's `Graft`: makes the link eager and sends the requested records.
    pub(super) fn on_graft(&mut self, link: LinkId, hashes: &[u64]) {
        self.tree.make_eager(self.now, link);
        let held = hashes.iter().take(MAX_GRAFT).filter_map(|hash| self.fresh.record(*hash)).cloned();
        let records = held.collect();
        self.push_to(&[link], records);
    }

    /// Handles a peer's `Digest`, which lists the hashes of records that the peer has.
    pub(super) fn on_digest(&mut self, link: LinkId, hashes: &[u64]) {
        let wait = self.graft_wait();
        let here = |hash: &u64| (*hash, self.fresh.has_seen(*hash));
        self.tree.on_digest(self.now, wait, link, hashes.iter().map(here));
    }

    fn graft_wait(&self) -> Duration {
        ((self.hop + SPREAD_PAUSE) * WAIT_HOPS).clamp(WAIT_MIN, WAIT_MAX) + self.input_lag(self.now)
    }

    /// Sends the digests and grafts that are due.
    pub(super) fn tick_tree(&mut self) {
        if self.tree.next_deadline() > self.now {
            return;
        }
        let wait = self.graft_wait();
        let links = &mut self.links;
        self.tree.tick(self.now, wait, |link, message| match message {
            TreeMessage::Digest(hashes) => links.queue(link, FrameClass::Push, frame(Head::Digest(hashes))),
            TreeMessage::Graft(hashes) => links.queue(link, FrameClass::Control, frame(Head::Graft(hashes))),
        });
    }

    /// Removes closed links from the tree, and grafts a link if no eager one is left.
    pub(super) fn trim_tree(&mut self) {
        if !self.links.take_shrunk() && self.tree.has_eager() {
            return;
        }
        let links = &self.links;
        if let Some(link) = self.tree.retain_links(|link| links.get(link).is_some()) {
            self.send_frame(link, FrameClass::Control, frame(Head::Graft(Vec::new())));
        }
    }
}
