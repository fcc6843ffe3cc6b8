//! How what was merged goes on: at once down the tree's eager links, as hashes down the others.
//!
//! Up to [`FULL_MESH`] members every link is eager, whatever the tree says: a second copy costs less there than a hop.

use alloc::vec::Vec;

use super::{FULL_MESH, Gossip, Origin};
use crate::contract::{FrameClass, LinkId};
use crate::hlc::Hlc;
use crate::limits::MAX_FRAME;
use crate::spread::tree::Word;
use crate::time::{Duration, Instant};
use crate::wire::Record;
use crate::wire::message::{Head, chunks, frame, with_records};

/// Pause between two pushes down the links of a cluster too large for a full mesh. The first change goes at once; what
/// arrives within the pause goes together, so that a storm of records costs a frame per link and pause, not one a record.
const SPREAD_PAUSE: Duration = Duration::from_millis(10);
/// Records that wait for a push at most.
const MAX_SPREAD: usize = 2_048;
/// Room that is kept between pushes, in records.
const KEPT_SPREAD: usize = 64;
/// Records that one graft is given; the rest a sync finds.
const MAX_GRAFT: usize = 1_024;
/// How long a record may take longer than its hash, in hops, and the bounds of that.
const WAIT_HOPS: u32 = 3;
const WAIT_MIN: Duration = Duration::from_millis(200);
const WAIT_MAX: Duration = Duration::from_secs(1);

impl Gossip {
    /// Has a record pushed on: at once what a writer waits for or a small flock needs, else together with what else comes.
    pub(super) fn spread_soon(&mut self, record: Record, origin: Origin) {
        let hurry = matches!(origin, Origin::Own(Some(_)))
            || self.membership.size() <= FULL_MESH
            || self.spread.len() >= MAX_SPREAD;
        let due = if hurry { self.now } else { self.now.max(self.spread_last + SPREAD_PAUSE) };
        self.spread_due = self.spread_due.min(due);
        self.spread.push((record, origin));
    }

    /// How long a change takes to reach every node, as estimated: the measured time of a push until it is acknowledged,
    /// times the hops that it needs.
    #[must_use]
    pub fn spread_time(&self) -> Duration {
        let alive = self.membership.alive();
        if alive <= FULL_MESH {
            return self.hop;
        }
        // The tree is taken to be 4/3 log2 hops deep; each goes one way and waits for no disk, half of what is measured at most.
        (self.hop + SPREAD_PAUSE) * (alive.ilog2() * 2 / 3 + 1)
    }

    pub(super) fn has_tree(&self) -> bool {
        self.membership.size() > FULL_MESH
    }

    /// Sends what was merged since the last push down every eager link but the one it came from, and tells the others. What
    /// its writer wants acknowledged goes down all links, in frames of its own, batch by batch.
    pub(super) fn push_spread(&mut self) {
        self.spread_due = Instant::MAX;
        self.spread_last = self.now;
        // Links whose peer has yet to greet as well: our own greeting went first, with a root that lacks these records,
        // and a walk takes what arrives while a link stands for sent. Without them a newcomer's header was late by the
        // wait for the next sync.
        let mut links = self.links.ids();
        let mut mixed = core::mem::take(&mut self.spread);
        let is_awaited = |(_, origin): &mut (Record, Origin)| matches!(origin, Origin::Own(Some(_)));
        let awaited: Vec<(Record, Origin)> = mixed.extract_if(.., is_awaited).collect();
        for batch in awaited.chunk_by(|(_, a), (_, b)| a == b) {
            let Some((_, Origin::Own(Some(want)))) = batch.first() else { continue };
            let records = batch.iter().map(|(record, _)| record.clone()).collect();
            self.push_awaited(&links, records, *want);
        }
        links.retain(|link| !self.serve_apart(*link, &mixed));
        if !links.is_empty() {
            self.push_to(&links, mixed.iter().map(|(record, _)| record.clone()).collect());
        }
        mixed.clear();
        // The buffer is kept for the next ones, unless a storm made it large.
        if mixed.capacity() <= KEPT_SPREAD {
            self.spread = mixed;
        }
    }

    /// Tells a lazy link what it is not sent, and sends one that gave us some of this the rest. False for the others, which
    /// share a frame.
    fn serve_apart(&mut self, link: LinkId, spread: &[(Record, Origin)]) -> bool {
        let from_others = spread.iter().filter(|(_, origin)| *origin != Origin::Link(link)).map(|(record, _)| record);
        if self.has_tree() && self.tree.is_lazy(link) {
            self.tree.tell(self.now, link, from_others.map(Record::hash));
            return true;
        }
        let gave = spread.iter().any(|(_, origin)| *origin == Origin::Link(link));
        if gave {
            self.push_to(&[link], from_others.cloned().collect());
        }
        gave
    }

    fn push_to(&mut self, links: &[LinkId], records: Vec<Record>) {
        for run in chunks(records, MAX_FRAME) {
            self.push_run(links, run, None);
        }
    }

    /// Pushes a batch whose writer wants it acknowledged; links that have no room for all of it get it later.
    pub(super) fn push_awaited(&mut self, links: &[LinkId], records: Vec<Record>, want: Hlc) {
        let runs: Vec<Vec<Record>> = chunks(records, MAX_FRAME).collect();
        let has_room = |link: &LinkId| !self.links.put_off(*link, &runs, want);
        let links: Vec<LinkId> = links.iter().copied().filter(has_room).collect();
        let count = runs.len();
        for (index, run) in runs.into_iter().enumerate() {
            // Links keep the order, so that the last frame's acknowledgement stands for all.
            self.push_run(&links, run, (index + 1 == count).then_some(want));
        }
    }

    fn push_run(&mut self, links: &[LinkId], run: Vec<Record>, want: Option<Hlc>) {
        if links.is_empty() {
            return;
        }
        let frame = with_records(Head::Push(want), run);
        for link in links {
            self.say(*link, FrameClass::Push, frame.clone());
        }
    }

    /// A record came of which we hold something newer: nobody need send it again for its hash's sake.
    pub(super) fn came_to_nothing(&mut self, record: &Record) {
        if self.has_tree() {
            self.fresh.note_old(self.now, record.hash());
            self.tree.first(record.hash(), None);
        }
    }

    /// A record came over a link that had come before, perhaps over another one: should the link be lazy?
    pub(super) fn came_again(&mut self, over: LinkId, first: Option<LinkId>) {
        let Some(first) = first.filter(|first| *first != over) else { return };
        if self.has_tree() && self.tree.again(self.now, over, first) {
            self.say(over, FrameClass::Control, frame(Head::Prune));
        }
    }

    /// A link shall carry hashes, though nothing came twice over it yet.
    pub(super) fn prune(&mut self, link: LinkId) {
        if self.tree.pruned(self.now, link) {
            self.say(link, FrameClass::Control, frame(Head::Prune));
        }
    }

    /// The other end of a link says that its records come twice.
    pub(super) fn pruned(&mut self, link: LinkId) {
        if !self.tree.pruned(self.now, link) {
            self.say(link, FrameClass::Control, frame(Head::Graft(Vec::new())));
        }
    }

    /// The other end of a link lacks records, and wants more over this link.
    pub(super) fn grafted(&mut self, link: LinkId, hashes: &[u64]) {
        self.tree.grafted(self.now, link);
        let held = hashes.iter().take(MAX_GRAFT).filter_map(|hash| self.fresh.record(*hash)).cloned();
        let records = held.collect();
        self.push_to(&[link], records);
    }

    /// The other end of a link holds records with these hashes.
    pub(super) fn told(&mut self, link: LinkId, hashes: &[u64]) {
        let wait = self.graft_wait();
        let here = |hash: &u64| (*hash, self.fresh.heard(*hash));
        self.tree.told(self.now, wait, link, hashes.iter().map(here));
    }

    fn graft_wait(&self) -> Duration {
        ((self.hop + SPREAD_PAUSE) * WAIT_HOPS).clamp(WAIT_MIN, WAIT_MAX)
    }

    /// Digests and grafts that are due.
    pub(super) fn tend_tree(&mut self) {
        if self.tree.next_deadline() > self.now {
            return;
        }
        let wait = self.graft_wait();
        let links = &mut self.links;
        self.tree.tick(self.now, wait, |link, word| match word {
            Word::Digest(hashes) => links.queue(link, FrameClass::Push, frame(Head::Digest(hashes))),
            Word::Graft(hashes) => links.queue(link, FrameClass::Control, frame(Head::Graft(hashes))),
        });
    }

    /// Links went: the tree goes on without them.
    pub(super) fn trim_tree(&mut self) {
        if !self.links.has_shrunk() && self.tree.has_eager() {
            return;
        }
        let links = &self.links;
        if let Some(link) = self.tree.keep(|link| links.get(link).is_some()) {
            self.say(link, FrameClass::Control, frame(Head::Graft(Vec::new())));
        }
    }
}
