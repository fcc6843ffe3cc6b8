//! Frames on links: hellos, pushes, acknowledgements and full copies. Anti-entropy walks are in `walks`.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::writes::AfterPersist;
use super::{CatchUp, Gossip, Origin, copy_marker};
use crate::canary::{Bug, planted};
use crate::contract::{Frame, FrameClass, GossipEvent, GossipOutputs, LinkId, NoticeLevel, PersistOp, REMOVED};
use crate::hash::hash64;
use crate::hlc::Hlc;
use crate::id::{Generation, NodeId};
use crate::limits::{MAX_FRAME, MAX_LINK_QUEUE};
use crate::time::{Duration, Instant, Wall};
use crate::wire::codec::DecodeError;
use crate::wire::message::{Head, Hello, MEMBERS_PART, frame, open, record_at, with_records};
use crate::wire::{Class, Kind, Record, RecordError, RecordId, WireVersion};

/// The most records that one call merges.
const SLICE: usize = 256;
/// The most records that one call merges while the node lags. Packets wait for the end of a call.
const LAGGING_SLICE: usize = 32;
/// While the node lags, frames give way to other inputs for this long at most.
const INBOX_PATIENCE: Duration = Duration::from_secs(1);
/// Bytes of records in one part of a full copy.
const COPY_PART: usize = 64 * 1024;

/// A received frame that is being processed.
#[derive(Debug)]
pub(super) struct Incoming {
    link: LinkId,
    frame: Frame,
    /// The decoded head; `None` if the frame carries its decoded content.
    head: Option<Head>,
    /// The byte offset of the next record.
    at: usize,
    /// The number of records read so far.
    taken: usize,
    /// True if a record that was new here is desired state.
    has_desired: bool,
}

impl Incoming {
    /// Decodes the head. Rejects malformed frames and frames of a version above `most`.
    fn open(link: LinkId, frame: Frame, most: WireVersion) -> Result<Self, DecodeError> {
        let (head, at) = match frame.decoded() {
            None => open(frame.bytes(), most).map(|(head, at)| (Some(head), at))?,
            Some(decoded) if decoded.head.version() > most || frame.bytes().len() > MAX_FRAME => {
                return Err(DecodeError);
            }
            Some(_) => (None, 0),
        };
        debug_assert!(decoded_matches_bytes(&frame, most), "a frame's decoded content must match its bytes");
        Ok(Self { link, frame, head, at, taken: 0, has_desired: false })
    }

    fn len(&self) -> usize {
        self.frame.bytes().len()
    }

    fn head(&self) -> Option<&Head> {
        self.frame.decoded().map(|decoded| &decoded.head).or(self.head.as_ref())
    }

    /// Returns the next record, either already decoded or as bytes.
    fn next(&mut self) -> Option<Next<'_>> {
        let at = self.taken;
        self.taken += 1;
        if let Some(decoded) = self.frame.decoded() {
            return decoded.records.get(at).map(Next::Read);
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
    pub(super) fn on_frame(&mut self, link: LinkId, frame: Frame) {
        let Some(peer) = self.links.get(link).map(|link| link.peer) else { return };
        if !self.refuses(peer) {
            self.membership.on_link_contact(self.now, peer);
            self.last_heard = self.now;
        }
        match Incoming::open(link, frame, self.config.wire) {
            Ok(incoming) => {
                self.inbox_bytes += incoming.len();
                self.inbox.push_back(incoming);
            }
            Err(_) => {
                self.wire_stats.unreadable += 1;
                self.wire_stats.frames += 1;
            }
        }
    }

    /// When the inbox is processed next. A node that lags reads its other inputs first, so that it still answers probes.
    pub(super) fn inbox_due(&self) -> Option<Instant> {
        if self.inbox.is_empty() {
            return None;
        }
        let gives_way = self.lag.is_swamped(self.now) && self.inbox_bytes <= MAX_LINK_QUEUE;
        Some(if gives_way { self.now.max(self.inbox_at + INBOX_PATIENCE) } else { self.now })
    }

    /// Processes up to `SLICE` records, or more while the inbox exceeds `MAX_LINK_QUEUE`. Nothing else bounds it.
    pub(super) fn process_inbox(&mut self, wall: Wall, out: &mut GossipOutputs) {
        self.inbox_at = self.now;
        let is_lagging = !self.input_lag(self.now).is_zero();
        let mut left = if is_lagging { LAGGING_SLICE } else { SLICE };
        while left > 0 || self.inbox_bytes > MAX_LINK_QUEUE {
            let Some(mut incoming) = self.inbox.pop_front() else { return };
            if self.read_records(wall, &mut incoming, &mut left, out) {
                self.finish_frame(wall, &incoming, out);
                // The node plans a deploy before it reads the claims behind it, or its plan would differ from theirs.
                left = if is_lagging && incoming.has_desired { 0 } else { left.saturating_sub(1) };
            } else {
                self.inbox.push_front(incoming);
            }
        }
    }

    /// Processes the queued frames of a link that has closed. They would be dropped once the link is forgotten.
    pub(super) fn finish_frames(&mut self, wall: Wall, link: Option<LinkId>, out: &mut GossipOutputs) {
        let (frames, others): (VecDeque<_>, VecDeque<_>) =
            core::mem::take(&mut self.inbox).into_iter().partition(|incoming| Some(incoming.link) == link);
        self.inbox = others;
        for mut incoming in frames {
            let mut left = usize::MAX;
            self.read_records(wall, &mut incoming, &mut left, out);
            self.finish_frame(wall, &incoming, out);
        }
    }

    fn finish_frame(&mut self, wall: Wall, incoming: &Incoming, out: &mut GossipOutputs) {
        self.inbox_bytes = self.inbox_bytes.saturating_sub(incoming.len());
        if let Some(head) = incoming.head() {
            self.handle_head(wall, incoming.link, head, out);
        }
    }

    /// Merges the frame's records. Returns true if the frame is finished.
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
        let is_tree_push = matches!(incoming.head(), Some(Head::Push(None)));
        loop {
            if *left == 0 && !forced {
                return false;
            }
            let Some(next) = incoming.next() else { return true };
            let hash = next.hash();
            // A push arrives over several links. Duplicates are recognised by hash, without decoding.
            if let Some(first) = self.fresh.known(hash).map(|arrival| arrival.over) {
                out.cost += 1;
                if origin == Origin::Copy {
                    self.copied.hashes.insert(hash);
                }
                if is_tree_push {
                    self.on_duplicate(incoming.link, first);
                }
                continue;
            }
            match next.read() {
                Ok(record) => {
                    *left = left.saturating_sub(1);
                    incoming.has_desired |= record.id().class == Class::ManyWriters;
                    self.merge_record(wall, record, origin, out);
                }
                Err(_) => self.wire_stats.unreadable += 1,
            }
        }
    }

    /// Acts on a frame's head after its records are merged.
    fn handle_head(&mut self, wall: Wall, link: LinkId, head: &Head, out: &mut GossipOutputs) {
        // A record may have wiped the disk. The end of a copy would then delete the marker that asks for a new one.
        if self.disk_wiped {
            return;
        }
        let Some((peer, greeted)) = self.links.get(link).map(|link| (link.peer, link.generation.is_some())) else {
            return;
        };
        // Until its hello is accepted, a peer may only send a hello, a left-behind proof or a goodbye.
        if !greeted && !matches!(head, Head::Hello(_) | Head::LeftBehind(_) | Head::Goodbye) {
            return;
        }
        if matches!(head, Head::Hello(_) | Head::Walk(_) | Head::WalkEnd | Head::CopyRequest | Head::CopyPart(_))
            && let Some(link) = self.links.get_mut(link)
        {
            link.sync_frame_at = self.now;
        }
        match head {
            Head::Hello(hello) => self.on_hello(wall, link, peer, hello, out),
            Head::LeftBehind(proof) => {
                if Record::read(proof).is_ok_and(|proof| self.state.is_left_behind_by(&proof)) {
                    self.on_left_behind(out);
                }
            }
            Head::Push(want) => {
                if let Some(hlc) = want {
                    self.acknowledge(link, *hlc, out);
                }
            }
            Head::Stored(hlc) => self.on_stored(peer, *hlc, out),
            Head::Walk(messages) => self.walk_step(link, peer, messages, out),
            Head::WalkEnd => self.on_walk_end(link, peer, out),
            Head::CopyRequest => self.serve_copy(link, out),
            Head::CopyPart(last) => self.on_copy_part(link, peer, *last, out),
            // The list would show its sender as alive.
            Head::Members(_) if self.links.get(link).is_some_and(|link| self.is_old_link(link)) => {}
            Head::Members(entries) => {
                out.cost += entries.len() as u64;
                self.membership.merge_entries(self.now, peer, entries);
                self.emit_member_events(out);
            }
            Head::Goodbye => self.membership.on_goodbye(self.now, peer),
            Head::Digest(hashes) => {
                out.cost += hashes.len() as u64 / 8;
                self.on_digest(link, hashes);
                if let Some(link) = self.links.get_mut(link).filter(|_| hashes.is_empty()) {
                    link.progress.record_frames += 1;
                }
            }
            Head::Prune => self.on_prune(link),
            Head::Graft(hashes) => self.on_graft(link, hashes),
            Head::Rehearsal(_) => self.wire_stats.rehearsed += 1,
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
        // Links dialled only for acknowledgements start lazy. If they were eager, this node would become the hub of the
        // tree, and the tree would fall apart when they close. They request no member list either: the four regular
        // links already deliver one, and a thousand more copies would add nothing.
        let is_ack_link = !inbound && self.is_ack_link(peer);
        self.send_hello(link, peer, if is_ack_link { u32::MAX } else { alive });
        if is_ack_link {
            self.prune(link);
        }
    }

    pub(super) fn send_hello(&mut self, link: LinkId, peer: NodeId, members: u32) {
        let known = self.state.generation_of(peer).max(self.membership.generation_of(peer));
        let admission = self.state.value(&RecordId::roster(self.config.me)).map(|record| record.bytes().clone());
        let hello = Hello {
            generation: self.generation,
            known,
            root: self.state.sync_root(),
            synced: self.catch_up == CatchUp::Done,
            empty: self.is_copy_pending(),
            members,
            admission,
        };
        self.send_frame(link, FrameClass::Control, frame(Head::Hello(hello)));
    }

    pub(super) fn link_down(&mut self, link: Option<LinkId>, peer: NodeId) {
        if self.walk.is_some_and(|walk| Some(walk.link) == link) {
            self.walk = None;
        }
        if let CatchUp::Copy { from: Some((from, _)) } = self.catch_up
            && Some(from) == link
        {
            self.abort_copy();
        }
        if self.links.down(self.now, link, peer) && self.membership.is_member(peer) {
            // If the peer's agent has exited, this packet is refused at once instead of at the next probe.
            self.membership.announce(peer);
        }
        self.trim_tree();
        self.ring_changed = true;
        self.upkeep_at = self.now;
    }

    pub(super) fn send_frame(&mut self, link: LinkId, class: FrameClass, frame: Frame) {
        self.links.queue(link, class, frame);
    }

    fn on_hello(&mut self, wall: Wall, link: LinkId, peer: NodeId, hello: &Hello, out: &mut GossipOutputs) {
        if !self.roster.admits(peer) && !self.on_unrostered_hello(wall, link, peer, hello, out) {
            return;
        }
        if let Some(newest) = hello.known.filter(|newest| *newest > self.generation && !planted(Bug::OldDiskUnnoticed))
        {
            self.on_stale_disk(newest, out);
            return;
        }
        let is_too_old = self.check_boot(peer, hello.generation, out);
        let stays = self.links.on_hello(self.now, link, hello.generation, out);
        self.trim_tree();
        if !stays {
            return;
        }
        if let Some(link) = self.links.get_mut(link) {
            link.synced = hello.synced;
            link.empty = hello.empty;
            if !link.inbound {
                // If this link replaces another during a rotation, the ring check must close the surplus link.
                self.ring_changed = true;
                self.rotating = false;
            }
        }
        self.upkeep_at = self.now;
        self.notify_stale_nodes(out);
        let knows_less = usize::try_from(hello.members).is_ok_and(|known| known < self.membership.alive());
        // When the first hello arrives, only links for acknowledgements are lazy. They get no unrequested list.
        if !is_too_old && (hello.members == 0 || (knows_less && !self.tree.is_lazy(link))) {
            for part in self.membership.entries().chunks(MEMBERS_PART) {
                self.send_frame(link, FrameClass::Control, frame(Head::Members(part.to_vec())));
            }
        }
        let batches: Vec<(Hlc, Vec<Record>)> =
            self.recent_batches.iter().map(|(_, hlc, records)| (*hlc, records.clone())).collect();
        for (hlc, records) in batches {
            self.push_awaited(&[link], records, hlc);
        }
        self.start_catch_up(link, peer, hello, out);
    }

    /// Starts a full copy or a walk on a new link, if either is needed.
    fn start_catch_up(&mut self, link: LinkId, peer: NodeId, hello: &Hello, out: &mut GossipOutputs) {
        match self.catch_up {
            CatchUp::Copy { from: None } if !hello.empty => return self.request_copy(link),
            CatchUp::Copy { .. } => return,
            CatchUp::Done if self.needs_copy && !hello.empty => return self.request_copy(link),
            CatchUp::Sync if hello.synced && hello.root == self.state.sync_root() => {
                self.finish_catch_up(Some(peer), out);
                return;
            }
            // All parts of the catch-up walk must come from one peer.
            CatchUp::Sync if self.walk.is_some_and(|walk| walk.is_continuation()) => return,
            CatchUp::Sync | CatchUp::Done => {}
        }
        let mine_to_start = self.config.me < peer;
        if !hello.empty && mine_to_start && hello.root != self.state.sync_root() {
            self.start_walk(link);
        }
    }

    pub(super) fn request_copy(&mut self, link: LinkId) {
        self.catch_up = CatchUp::Copy { from: Some((link, self.now)) };
        self.send_frame(link, FrameClass::Control, frame(Head::CopyRequest));
    }

    /// Abandons the current copy and restarts the timeout for finding a peer, so a partial copy never counts as whole.
    pub(super) fn abort_copy(&mut self) {
        self.catch_up = CatchUp::Copy { from: None };
        self.catch_up_since = self.now;
        self.copied.abort();
    }

    fn on_copy_part(&mut self, link: LinkId, peer: NodeId, last: bool, out: &mut GossipOutputs) {
        let CatchUp::Copy { from: Some((from, _)) } = self.catch_up else { return };
        if from != link {
            return;
        }
        if last {
            self.finish_catch_up(Some(peer), out);
        } else if self.copied.count_part() {
            self.catch_up = CatchUp::Copy { from: Some((link, self.now)) };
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
                link.sync_frame_at = self.now;
                if last {
                    link.copy = None;
                }
                self.send_frame(id, FrameClass::Sync, with_records(Head::CopyPart(last), part));
            }
        }
    }

    fn on_stored(&mut self, by: NodeId, hlc: Hlc, out: &mut GossipOutputs) {
        if let Some(pushed) = self.pushed.remove(&hlc) {
            // Weight the new sample by 1/8, as TCP does. The cap stops a stalled disk from skewing it for minutes.
            let took = self.now.since(pushed).min(Duration::from_secs(1));
            self.hop = (self.hop * 7 + took) / 8;
        }
        out.event(GossipEvent::Stored { hlc, by });
    }

    /// Wipes the state because a peer knows a newer generation of this node. A running duplicate node causes the same
    /// report, so the shell must first check for a duplicate if it can dial that address.
    fn on_stale_disk(&mut self, newest: Generation, out: &mut GossipOutputs) {
        if self.disk_wiped || self.disk_failed {
            return;
        }
        let text = alloc::format!("stale disk: it is at generation {}, but a peer knows {newest}", self.generation);
        Self::notice(NoticeLevel::Warn, text, out);
        self.wipe_and_restart(newest, out);
    }

    /// True if `record` and the stored header of this node are both from this generation, but name different
    /// addresses. One boot never changes its addresses, so two agents wrote them.
    pub(super) fn is_header_of_duplicate(&self, record: &Record) -> bool {
        let id = record.id();
        if id.kind != Kind::HEADER || id.writer() != Some(self.config.me) {
            return false;
        }
        let of_this_boot = |record: &Record| {
            record.sequence().filter(|(generation, _)| *generation == self.generation)?;
            record.peek_header()
        };
        let Some(header) = of_this_boot(record) else { return false };
        self.state.siblings(id).iter().filter_map(of_this_boot).any(|stored| stored.addresses != header.addresses)
    }

    /// Restarts because a duplicate node has the same generation, which can happen if copies of one disk boot together.
    /// Peers cannot tell the two apart. After the restart the generations differ, and the shell detects the duplicate.
    pub(super) fn on_same_generation(&mut self, out: &mut GossipOutputs) {
        if self.disk_failed {
            return;
        }
        let text = alloc::format!("duplicate node: another agent runs as this node in generation {}", self.generation);
        Self::notice(NoticeLevel::Warn, text, out);
        self.wipe_and_restart(self.generation, out);
    }

    /// Deletes the replicated state from disk, then makes the shell restart with a generation above `newest`.
    pub(super) fn wipe_and_restart(&mut self, newest: Generation, out: &mut GossipOutputs) {
        self.flush_persist(out);
        let all = self.state.snapshot();
        let mine = |record: &Record| {
            let author = record.author();
            author.is_some_and(|author| author.node == self.config.me && author.generation == self.generation)
        };
        // Keep the roster: roster changes are never undone, and the node needs the roster to find a peer to copy from.
        let dropped = all.records().filter(|record| !mine(record) && !record.is_roster_fact());
        let dropped = dropped.map(|record| PersistOp::Delete { slot: record.slot() });
        let marker = copy_marker(self.config.me);
        let ops = dropped.chain([PersistOp::Put(marker)]).collect();
        let seq = self.persist(ops, out);
        self.waiting.push_back((seq, AfterPersist::Dropped(newest)));
        self.disk_wiped = true;
        self.inbox.clear();
    }
}

/// True if the frame's decoded content, where present, equals the result of decoding its bytes.
fn decoded_matches_bytes(frame: &Frame, most: WireVersion) -> bool {
    let Some(decoded) = frame.decoded() else { return true };
    let Ok((head, mut at)) = open(frame.bytes(), most) else { return false };
    let read = core::iter::from_fn(|| {
        let (bytes, next) = record_at(frame.bytes(), at)?;
        at = next;
        Some(Record::read(bytes))
    });
    head == decoded.head && read.eq(decoded.records.iter().map(|record| Ok(record.clone())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_frame_is_rejected_with_or_without_decoded_content() {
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
