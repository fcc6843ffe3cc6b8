//! What is said over links: greetings, pushes, acknowledgements and full copies; for walks see `walks`.

use alloc::vec::Vec;

use super::{Catching, Gossip, Origin, owed_copy};
use crate::canary::{Bug, planted};
use crate::contract::{Frame, FrameClass, GossipEvent, GossipOutputs, LinkId, NoticeLevel, PersistOp, REMOVED};
use crate::hash::hash64;
use crate::hlc::Hlc;
use crate::id::{Generation, NodeId};
use crate::limits::{MAX_FRAME, MAX_LINK_QUEUE};
use crate::time::{Duration, Wall};
use crate::wire::codec::DecodeError;
use crate::wire::message::{Head, Hello, MEMBERS_PART, frame, open, record_at, with_records};
use crate::wire::{Record, RecordError, RecordId, WireVersion};

use super::writes::Waiting;

/// Records that one call merges.
const SLICE: usize = 256;
/// Bytes of records in one part of a full copy.
const COPY_PART: usize = 64 * 1024;

/// A frame that is being read.
#[derive(Debug)]
pub(super) struct Incoming {
    link: LinkId,
    frame: Frame,
    /// Read from the bytes; none if the frame's sender shares what it wrote there.
    head: Option<Head>,
    /// Where the next record begins.
    at: usize,
    /// How many records were taken.
    taken: usize,
}

impl Incoming {
    /// Refuses what is broken, and what is of a version that this node does not speak.
    fn open(link: LinkId, frame: Frame, most: WireVersion) -> Result<Self, DecodeError> {
        let (head, at) = match frame.said() {
            None => open(frame.bytes(), most).map(|(head, at)| (Some(head), at))?,
            Some(said) if said.head.version() > most || frame.bytes().len() > MAX_FRAME => return Err(DecodeError),
            Some(_) => (None, 0),
        };
        debug_assert!(says_what_it_holds(&frame, most), "what a frame's sender shares is what its bytes say");
        Ok(Self { link, frame, head, at, taken: 0 })
    }

    fn len(&self) -> usize {
        self.frame.bytes().len()
    }

    fn head(&self) -> Option<&Head> {
        self.frame.said().map(|said| &said.head).or(self.head.as_ref())
    }

    /// The next record: read already by its sender, or as bytes.
    fn next(&mut self) -> Option<Next<'_>> {
        let at = self.taken;
        self.taken += 1;
        if let Some(said) = self.frame.said() {
            return said.records.get(at).map(Next::Read);
        }
        let (bytes, next) = record_at(self.frame.bytes(), self.at)?;
        self.at = next;
        Some(Next::Bytes(bytes))
    }
}

/// A record of a frame.
enum Next<'a> {
    Read(&'a Record),
    Bytes(&'a [u8]),
}

impl Next<'_> {
    fn hash(&self) -> u64 {
        match self {
            Self::Read(record) => record.hash(),
            Self::Bytes(bytes) => hash64(bytes),
        }
    }

    fn read(self) -> Result<Record, RecordError> {
        match self {
            Self::Read(record) => Ok(record.clone()),
            Self::Bytes(bytes) => Record::read(bytes),
        }
    }
}

impl Gossip {
    pub(super) fn frame_in(&mut self, link: LinkId, frame: Frame) {
        let Some(peer) = self.links.get(link).map(|link| link.peer) else { return };
        self.membership.contact(self.now, peer);
        self.heard = self.now;
        match Incoming::open(link, frame, self.config.wire) {
            Ok(incoming) => {
                self.inbox_bytes += incoming.len();
                self.inbox.push_back(incoming);
            }
            Err(_) => {
                self.strange.unreadable += 1;
                self.strange.frames += 1;
            }
        }
    }

    /// A slice of the inbox; more of it if it has grown beyond a link's queue, since nothing else would bound it.
    pub(super) fn work_inbox(&mut self, wall: Wall, out: &mut GossipOutputs) {
        let mut left = SLICE;
        while left > 0 || self.inbox_bytes > MAX_LINK_QUEUE {
            let Some(mut incoming) = self.inbox.pop_front() else { return };
            if self.read_records(wall, &mut incoming, &mut left, out) {
                self.inbox_bytes = self.inbox_bytes.saturating_sub(incoming.len());
                if let Some(head) = incoming.head() {
                    self.frame_end(wall, incoming.link, head, out);
                }
                left = left.saturating_sub(1);
            } else {
                self.inbox.push_front(incoming);
            }
        }
    }

    /// Reads records; true if the frame is at its end.
    fn read_records(&mut self, wall: Wall, incoming: &mut Incoming, left: &mut usize, out: &mut GossipOutputs) -> bool {
        let origin = match incoming.head() {
            Some(Head::CopyPart(_) | Head::LeftBehind(_)) => Origin::Copy,
            _ => Origin::Link(incoming.link),
        };
        let admitted = self.links.get(incoming.link).is_some_and(|link| link.generation.is_some());
        let forced = self.inbox_bytes > MAX_LINK_QUEUE;
        if !admitted {
            return true;
        }
        let judged = matches!(incoming.head(), Some(Head::Push(None)));
        loop {
            if *left == 0 && !forced {
                return false;
            }
            let Some(next) = incoming.next() else { return true };
            let hash = next.hash();
            // A push reaches us over several links; all but the first are recognised without being read.
            if let Some(first) = self.fresh.known(hash).map(|arrival| arrival.over) {
                out.cost += 1;
                if origin == Origin::Copy {
                    self.copied.hashes.insert(hash);
                }
                if judged {
                    self.came_again(incoming.link, first);
                }
                continue;
            }
            match next.read() {
                Ok(record) => {
                    *left = left.saturating_sub(1);
                    self.take(wall, record, origin, out);
                }
                Err(_) => self.strange.unreadable += 1,
            }
        }
    }

    /// What a frame means, after its records are merged.
    fn frame_end(&mut self, wall: Wall, link: LinkId, head: &Head, out: &mut GossipOutputs) {
        let Some((peer, greeted)) = self.links.get(link).map(|link| (link.peer, link.generation.is_some())) else {
            return;
        };
        // Who has not greeted, or was not admitted when it did, gets no answer to anything else.
        if !greeted && !matches!(head, Head::Hello(_) | Head::LeftBehind(_) | Head::Goodbye) {
            return;
        }
        match head {
            Head::Hello(hello) => self.hello(wall, link, peer, hello, out),
            Head::LeftBehind(proof) => {
                if Record::read(proof).is_ok_and(|proof| self.state.is_left_behind_by(&proof)) {
                    self.left_behind(out);
                }
            }
            Head::Push(want) => {
                if let Some(hlc) = want {
                    self.acknowledge(link, *hlc, out);
                }
            }
            Head::Stored(hlc) => self.stored(peer, *hlc, out),
            Head::Walk(messages) => self.walk_step(link, peer, messages, out),
            Head::WalkEnd => self.walk_ended(link, peer, out),
            Head::CopyRequest => self.give_copy(link, out),
            Head::CopyPart(last) => self.copy_part(link, peer, *last, out),
            Head::Members(lines) => {
                out.cost += lines.len() as u64;
                self.membership.learn(self.now, peer, lines);
                self.member_events(out);
            }
            Head::Goodbye => self.membership.goodbye(self.now, peer),
            Head::Digest(hashes) => {
                out.cost += hashes.len() as u64 / 8;
                self.told(link, hashes);
                if let Some(link) = self.links.get_mut(link).filter(|_| hashes.is_empty()) {
                    link.walked.brought += 1;
                }
            }
            Head::Prune => self.pruned(link),
            Head::Graft(hashes) => self.grafted(link, hashes),
            Head::Rehearsal(_) => self.strange.rehearsed += 1,
        }
    }

    pub(super) fn link_up(&mut self, link: LinkId, peer: NodeId, inbound: bool, out: &mut GossipOutputs) {
        self.links.up(self.now, link, peer, inbound);
        self.tree.up(link, self.config.me > peer);
        if peer == self.config.me {
            self.links.hang_up(link, "a node has no link with itself", out);
            return;
        }
        if self.roster.is_removed(peer) {
            self.links.hang_up(link, REMOVED, out);
            return;
        }
        let alive = u32::try_from(self.membership.alive()).unwrap_or(u32::MAX);
        // Eager links to everybody would make this node the middle of the tree, which then falls apart when its writers
        // wait no longer and the links go. And a thousand books of members tell no more than four.
        let is_for_writers = !inbound && self.is_for_writers(peer);
        self.greet(link, peer, if is_for_writers { u32::MAX } else { alive });
        if is_for_writers {
            self.prune(link);
        }
    }

    pub(super) fn greet(&mut self, link: LinkId, peer: NodeId, members: u32) {
        let known = self.state.generation_of(peer).max(self.membership.generation_of(peer));
        let admission = self.state.value(&RecordId::roster(self.config.me)).map(|record| record.bytes().clone());
        let hello = Hello {
            generation: self.generation,
            known,
            root: self.state.sync_root(),
            synced: self.catching == Catching::Done,
            empty: self.is_yet_to_copy(),
            members,
            admission,
        };
        self.say(link, FrameClass::Control, frame(Head::Hello(hello)));
    }

    pub(super) fn link_down(&mut self, link: Option<LinkId>, peer: NodeId) {
        if self.walk.is_some_and(|walk| Some(walk.link) == link) {
            self.walk = None;
        }
        if let Catching::Copy { from: Some((from, _)) } = self.catching
            && Some(from) == link
        {
            self.copy_broke_off();
        }
        if self.links.down(self.now, link, peer) && self.membership.is_member(peer) {
            // If its agent is gone, its host says so now rather than at the next probe.
            self.membership.announce(peer);
        }
        self.trim_tree();
        self.ring_changed = true;
        self.upkeep_at = self.now;
    }

    pub(super) fn say(&mut self, link: LinkId, class: FrameClass, frame: Frame) {
        self.links.queue(link, class, frame);
    }

    fn hello(&mut self, wall: Wall, link: LinkId, peer: NodeId, hello: &Hello, out: &mut GossipOutputs) {
        if !self.roster.admits(peer) && !self.introduced(wall, link, peer, hello, out) {
            return;
        }
        if let Some(newest) = hello.known.filter(|newest| *newest > self.generation && !planted(Bug::OldDiskUnnoticed))
        {
            self.disk_is_old(newest, out);
            return;
        }
        let stays = self.links.greet(self.now, link, hello.generation, out);
        self.trim_tree();
        if !stays {
            return;
        }
        if let Some(link) = self.links.get_mut(link) {
            link.synced = hello.synced;
            link.empty = hello.empty;
            if !link.inbound {
                // It may be one more than is wanted, and takes the place of another.
                (self.ring_changed, self.exchanging) = (true, false);
            }
        }
        self.upkeep_at = self.now;
        self.tell_overtaken(out);
        let knows_less = usize::try_from(hello.members).is_ok_and(|known| known < self.membership.alive());
        // None is lazy at its first greeting but those that are there for writers alone.
        if hello.members == 0 || (knows_less && !self.tree.is_lazy(link)) {
            for part in self.membership.lines().chunks(MEMBERS_PART) {
                self.say(link, FrameClass::Control, frame(Head::Members(part.to_vec())));
            }
        }
        let batches: Vec<(Hlc, Vec<Record>)> =
            self.recent.iter().map(|(_, hlc, records)| (*hlc, records.clone())).collect();
        for (hlc, records) in batches {
            self.push_awaited(&[link], records, hlc);
        }
        self.catch_up(link, peer, hello, out);
    }

    /// The first thing to do with a new link: copy, walk, or find that there is nothing to do.
    fn catch_up(&mut self, link: LinkId, peer: NodeId, hello: &Hello, out: &mut GossipOutputs) {
        match self.catching {
            Catching::Copy { from: None } if !hello.empty => return self.request_copy(link),
            Catching::Copy { .. } => return,
            Catching::Done if self.owes_copy && !hello.empty => return self.request_copy(link),
            Catching::Sync if hello.synced && hello.root == self.state.sync_root() => {
                self.caught_up(Some(peer), out);
                return;
            }
            // All parts are to come from one peer.
            Catching::Sync if self.walk.is_some_and(|walk| walk.goes_on()) => return,
            Catching::Sync | Catching::Done => {}
        }
        let mine_to_start = self.config.me < peer;
        if !hello.empty && mine_to_start && hello.root != self.state.sync_root() {
            self.start_walk(link);
        }
    }

    pub(super) fn request_copy(&mut self, link: LinkId) {
        self.catching = Catching::Copy { from: Some((link, self.now)) };
        self.say(link, FrameClass::Control, frame(Head::CopyRequest));
    }

    /// There is as much time to find another peer as there was at first: half a copy is not to count as all there is.
    pub(super) fn copy_broke_off(&mut self) {
        self.catching = Catching::Copy { from: None };
        self.catching_since = self.now;
        self.copied.break_off();
    }

    fn copy_part(&mut self, link: LinkId, peer: NodeId, last: bool, out: &mut GossipOutputs) {
        let Catching::Copy { from: Some((from, _)) } = self.catching else { return };
        if from != link {
            return;
        }
        if last {
            self.caught_up(Some(peer), out);
        } else if self.copied.is_enough() {
            self.catching = Catching::Copy { from: Some((link, self.now)) };
        }
    }

    /// Queues more parts of full copies where links have room.
    pub(super) fn feed_copies(&mut self) {
        if !self.links.any_copy() {
            return;
        }
        for id in self.links.ids() {
            while let Some(link) = self.links.get_mut(id).filter(|link| link.wants_copy()) {
                let Some(copy) = link.copy.as_mut() else { break };
                let mut size = 0;
                let mut part = Vec::new();
                while size < COPY_PART {
                    let Some(record) = copy.next() else { break };
                    size += record.bytes().len() + 4;
                    part.push(record);
                }
                let last = copy.len() == 0;
                if last {
                    link.copy = None;
                }
                self.say(id, FrameClass::Sync, with_records(Head::CopyPart(last), part));
            }
        }
    }

    fn stored(&mut self, by: NodeId, hlc: Hlc, out: &mut GossipOutputs) {
        if let Some(pushed) = self.pushed.remove(&hlc) {
            // One eighth of the newest, as TCP smooths its round trips; a stalled disk shall not count for minutes.
            let took = self.now.since(pushed).min(Duration::from_secs(1));
            self.hop = (self.hop * 7 + took) / 8;
        }
        out.event(GossipEvent::Stored { hlc, by });
    }

    /// A peer knows a newer boot of us: what this disk holds was overtaken. (A clone of this node that is alive elsewhere
    /// looks the same from here; whoever can dial its address must ask that first.)
    fn disk_is_old(&mut self, newest: Generation, out: &mut GossipOutputs) {
        if self.dropped || self.failed {
            return;
        }
        let text = alloc::format!("this node's disk is of boot {}, but it has booted as {newest}", self.generation);
        Self::notice(NoticeLevel::Warn, text, out);
        self.start_anew(newest, out);
    }

    /// Drops what was replicated and has the shell begin anew above a boot.
    pub(super) fn start_anew(&mut self, newest: Generation, out: &mut GossipOutputs) {
        self.flush_persist(out);
        let all = self.state.snapshot();
        let mine = |record: &Record| {
            let author = record.author();
            author.is_some_and(|author| author.node == self.config.me && author.generation == self.generation)
        };
        // Who belongs never changes back, and without it nobody could be asked for the rest.
        let dropped = all.records().filter(|record| !mine(record) && !record.is_of_roster());
        let dropped = dropped.map(|record| PersistOp::Delete { slot: record.slot() });
        let owed = owed_copy(self.config.me);
        let ops = dropped.chain([PersistOp::Put { slot: owed.slot(), bytes: owed.bytes().clone() }]).collect();
        let seq = self.persist(ops, out);
        self.waiting.push_back((seq, Waiting::Dropped(newest)));
        self.dropped = true;
        self.inbox.clear();
    }
}

/// True if what a frame's sender shares with us is what we would read.
fn says_what_it_holds(frame: &Frame, most: WireVersion) -> bool {
    let Some(said) = frame.said() else { return true };
    let Ok((head, mut at)) = open(frame.bytes(), most) else { return false };
    let read = core::iter::from_fn(|| {
        let (bytes, next) = record_at(frame.bytes(), at)?;
        at = next;
        Some(Record::read(bytes))
    });
    head == said.head && read.eq(said.records.iter().map(|record| Ok(record.clone())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_shared_is_refused_where_its_bytes_would_be() {
        let next = frame(Head::Rehearsal(7));
        let large = frame(Head::Digest(alloc::vec![u64::MAX; MAX_FRAME / 8]));
        for (frame, most, head) in [
            (&next, WireVersion::FIRST, None),
            (&next, WireVersion::NEXT, Some(&Head::Rehearsal(7))),
            (&large, WireVersion::NEXT, None),
        ] {
            for frame in [frame.clone(), Frame::from(frame.bytes().to_vec())] {
                let incoming = Incoming::open(LinkId(1), frame, most).ok();
                assert_eq!(incoming.as_ref().and_then(Incoming::head), head);
            }
        }
    }
}
