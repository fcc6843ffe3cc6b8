//! Links: their credit, their queues by frame class, and the backoff for redialling.
//!
//! Two nodes that dial each other at once get two links. Both ends keep the same one: the link to the newer generation,
//! then the link dialled by the lower node id, then the newer link.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec;
use alloc::vec::Vec;

use crate::contract::{Frame, FrameClass, GossipOutput, GossipOutputs, INITIAL_CREDIT, LinkId};
use crate::hlc::Hlc;
use crate::id::{Generation, NodeId};
use crate::limits::{MAX_FRAME, MAX_LINK_QUEUE};
use crate::small_map::SmallMap;
use crate::time::{Duration, Instant};
use crate::wire::Record;
use crate::wire::message::{Head, with_records};

const CLASSES: [FrameClass; 3] = [FrameClass::Control, FrameClass::Push, FrameClass::Sync];
/// Bytes of a full copy that may wait in a link's queue.
const COPY_AHEAD: usize = 256 * 1_024;
/// Once this many frames are deferred on a link, further batches are left to a sync.
const MAX_WAITING: usize = MAX_LINK_QUEUE / MAX_FRAME;

/// The progress of the current walk on a link, whichever end started it.
#[derive(Debug, Default)]
pub(crate) struct WalkProgress {
    /// The number of subtrees that the walk's messages covered.
    pub(crate) subtrees: usize,
    /// The number of record frames that the walk delivered.
    pub(crate) record_frames: usize,
    /// The walk may have hit a size limit.
    pub(crate) truncated: bool,
    /// The number of whole-state walks that the peer started.
    pub(crate) peer_walks: usize,
}

/// One link.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) peer: NodeId,
    pub(crate) inbound: bool,
    pub(crate) up: Instant,
    /// The peer's generation, once its hello has arrived.
    pub(crate) generation: Option<Generation>,
    /// The peer's hello reported that it had synced.
    pub(crate) synced: bool,
    /// The peer's hello reported that it has no state.
    pub(crate) empty: bool,
    /// The rehearsal frame of the next wire version was sent.
    pub(crate) rehearsed: bool,
    pub(crate) progress: WalkProgress,
    /// When the last hello, or the last frame of a walk or a full copy, passed.
    pub(crate) sync_frame_at: Instant,
    /// The unsent records of a full copy that the peer requested.
    pub(crate) copy: Option<vec::IntoIter<Record>>,
    credit: u64,
    queued: usize,
    queues: [VecDeque<Frame>; 3],
    /// Frames of batches that did not fit in the queue. The last frame of each batch requests the acknowledgement.
    waiting: VecDeque<(Vec<Record>, Option<Hlc>)>,
}

impl Link {
    /// Queues a frame. A full queue drops sync frames first, then pushes, then control frames, each newest first. That
    /// may include this frame. Drops are counted in `dropped`, and a later sync recovers the records.
    fn queue(&mut self, class: FrameClass, frame: Frame, dropped: &mut [u64; 3]) {
        self.queued += frame.bytes().len();
        self.queues[class as usize].push_back(frame);
        while self.queued > MAX_LINK_QUEUE {
            let full = CLASSES.into_iter().rev().find(|class| !self.queues[*class as usize].is_empty());
            let Some(class) = full else { break };
            let Some(frame) = self.queues[class as usize].pop_back() else { break };
            self.queued -= frame.bytes().len();
            dropped[class as usize] += 1;
            if class == FrameClass::Sync {
                // A full copy with a gap must not look complete. The peer times out and requests another.
                self.copy = None;
            }
        }
    }

    /// True if frames wait for credit.
    pub(crate) const fn has_queued_frames(&self) -> bool {
        self.queued > 0
    }

    /// True if more of a full copy should be queued.
    pub(crate) fn wants_copy(&self) -> bool {
        let waiting: usize = self.queues[FrameClass::Sync as usize].iter().map(|frame| frame.bytes().len()).sum();
        self.copy.is_some() && waiting < COPY_AHEAD
    }

    fn pump(&mut self, link: LinkId, out: &mut GossipOutputs) {
        for class in CLASSES {
            let queue = &mut self.queues[class as usize];
            while let Some(frame) = queue.front() {
                let Some(credit) = self.credit.checked_sub(frame.bytes().len() as u64) else { return };
                let Some(frame) = queue.pop_front() else { return };
                self.credit = credit;
                self.queued -= frame.bytes().len();
                out.push(GossipOutput::Frame { link, frame, class });
            }
        }
        // Send deferred batches last, so they delay nothing, and only while the credit covers a maximal frame.
        while self.credit >= MAX_FRAME as u64
            && let Some((records, want)) = self.waiting.pop_front()
        {
            let frame = with_records(Head::Push(want), records);
            self.credit -= frame.bytes().len() as u64;
            out.push(GossipOutput::Frame { link, frame, class: FrameClass::Push });
        }
    }
}

#[derive(Debug)]
struct Dial {
    next: Instant,
    pause: Duration,
    pending: Option<Instant>,
}

/// All links of a node.
#[derive(Debug)]
pub(crate) struct Links {
    me: NodeId,
    pause_min: Duration,
    pause_max: Duration,
    links: SmallMap<LinkId, Link>,
    dials: BTreeMap<NodeId, Dial>,
    /// A frame was queued or credit arrived since the last pump. Most calls do neither.
    dirty: bool,
    /// A link closed since the tree was last updated.
    shrunk: bool,
    /// A full copy may be in progress.
    copying: bool,
    /// Frames dropped by full queues, by class.
    pub(crate) dropped: [u64; 3],
}

impl Links {
    pub(crate) fn new(me: NodeId, pause_min: Duration, pause_max: Duration) -> Self {
        Self {
            me,
            pause_min,
            pause_max,
            links: SmallMap::default(),
            dials: BTreeMap::new(),
            dirty: false,
            shrunk: false,
            copying: false,
            dropped: [0; 3],
        }
    }

    pub(crate) fn up(&mut self, now: Instant, id: LinkId, peer: NodeId, inbound: bool) {
        if !inbound && let Some(dial) = self.dials.get_mut(&peer) {
            dial.pending = None;
        }
        let link = Link {
            peer,
            inbound,
            up: now,
            generation: None,
            synced: false,
            empty: false,
            rehearsed: false,
            progress: WalkProgress::default(),
            sync_frame_at: now,
            copy: None,
            credit: INITIAL_CREDIT,
            queued: 0,
            queues: Default::default(),
            waiting: VecDeque::new(),
        };
        self.links.insert(id, link);
    }

    /// Handles a closed link or a failed dial. Returns true if the peer lost its last link.
    pub(crate) fn down(&mut self, now: Instant, id: Option<LinkId>, peer: NodeId) -> bool {
        let had = match id {
            Some(id) => self.remove(id),
            None => false,
        };
        if had || id.is_none() {
            let pause_max = self.pause_max;
            let dial = self.dial(now, peer);
            if id.is_none() {
                dial.pending = None;
            }
            dial.next = now + dial.pause;
            dial.pause = (dial.pause * 2).min(pause_max);
        }
        had && !self.has(peer)
    }

    fn remove(&mut self, id: LinkId) -> bool {
        let was_there = self.links.remove(&id).is_some();
        self.shrunk |= was_there;
        was_there
    }

    /// True if a link closed since the last call.
    pub(crate) const fn take_shrunk(&mut self) -> bool {
        core::mem::replace(&mut self.shrunk, false)
    }

    fn dial(&mut self, now: Instant, peer: NodeId) -> &mut Dial {
        let pause = self.pause_min;
        self.dials.entry(peer).or_insert(Dial { next: now, pause, pending: None })
    }

    /// Resets the peer's backoff and allows dialling it from `at` on.
    pub(crate) fn reset_backoff(&mut self, at: Instant, peer: NodeId) {
        let pause = self.pause_min;
        let dial = self.dial(at, peer);
        dial.next = at;
        dial.pause = pause;
    }

    /// Resets the peer's backoff, if it has one.
    pub(crate) fn reset_backoff_if_set(&mut self, now: Instant, peer: NodeId) {
        if self.dials.contains_key(&peer) {
            self.reset_backoff(now, peer);
        }
    }

    pub(crate) fn forget(&mut self, peer: NodeId) {
        self.dials.remove(&peer);
    }

    /// True if the peer has a link, is being dialled, or is in backoff.
    pub(crate) fn is_linked_or_waiting(&self, now: Instant, peer: NodeId) -> bool {
        self.has(peer) || self.is_waiting(now, peer)
    }

    /// True if the peer is being dialled or is in backoff.
    pub(crate) fn is_waiting(&self, now: Instant, peer: NodeId) -> bool {
        self.dials.get(&peer).is_some_and(|dial| dial.next > now || self.is_pending(now, dial))
    }

    fn is_pending(&self, now: Instant, dial: &Dial) -> bool {
        dial.pending.is_some_and(|since| since + self.pause_max > now)
    }

    pub(crate) fn start_dial(&mut self, now: Instant, peer: NodeId, out: &mut GossipOutputs) {
        let dial = self.dial(now, peer);
        dial.pending = Some(now);
        out.push(GossipOutput::Dial { peer });
    }

    /// The earliest time at which the backoff of a wanted peer without a link ends.
    pub(crate) fn next_dial(&self, now: Instant, wanted: impl Fn(NodeId) -> bool) -> Option<Instant> {
        let mut next: Option<Instant> = None;
        for (peer, dial) in self.dials.iter().filter(|(_, dial)| dial.next > now) {
            // Compare times first, which skips the lookups for most peers.
            if next.is_none_or(|next| dial.next < next) && !self.has(*peer) && wanted(*peer) {
                next = Some(dial.next);
            }
        }
        next
    }

    /// The number of established links that this node dialled.
    pub(crate) fn dialled(&self) -> usize {
        self.links.values().filter(|link| !link.inbound).count()
    }

    /// The number of dialled links plus pending dials.
    pub(crate) fn outgoing(&self, now: Instant) -> usize {
        self.dialled() + self.dials.values().filter(|dial| self.is_pending(now, dial)).count()
    }

    /// The number of all links plus pending dials.
    pub(crate) fn count_with_pending(&self, now: Instant) -> usize {
        self.links.len() + self.dials.values().filter(|dial| self.is_pending(now, dial)).count()
    }

    /// Bytes that wait for credit, over all links.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.links.values().map(|link| link.queued).sum()
    }

    /// Queues a frame, if the link exists.
    pub(crate) fn queue(&mut self, id: LinkId, class: FrameClass, frame: Frame) {
        if let Some(link) = self.links.get_mut(&id) {
            link.queue(class, frame, &mut self.dropped);
            self.dirty = true;
        }
    }

    /// Defers a batch if the link's queue lacks room for all of it, because a full queue would drop the last frame,
    /// which requests the acknowledgement. Returns false if there is room.
    pub(crate) fn defer_batch(&mut self, id: LinkId, frames: &[Vec<Record>], want: Hlc) -> bool {
        let Some(link) = self.links.get_mut(&id) else { return false };
        if link.queued + frames.len() * MAX_FRAME <= MAX_LINK_QUEUE {
            return false;
        }
        if link.waiting.len() < MAX_WAITING {
            let last = frames.len() - 1;
            let frames = frames.iter().enumerate();
            link.waiting.extend(frames.map(|(index, records)| (records.clone(), (index == last).then_some(want))));
            self.dirty = true;
        }
        true
    }

    /// Starts sending a full copy to a peer.
    pub(crate) fn start_copy(&mut self, id: LinkId, records: Vec<Record>) {
        if let Some(link) = self.links.get_mut(&id) {
            link.copy = Some(records.into_iter());
            self.copying = true;
        }
    }

    pub(crate) fn any_copy(&mut self) -> bool {
        self.copying = self.copying && self.links.values().any(|link| link.copy.is_some());
        self.copying
    }

    /// Drops the dial state of peers whose backoff ended long ago.
    pub(crate) fn expire(&mut self, now: Instant) {
        let pause = self.pause_max;
        self.dials.retain(|_, dial| {
            let tried = dial.pending.is_some_and(|since| since + pause > now);
            tried || dial.next + pause > now
        });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.links.is_empty()
    }

    pub(crate) fn has(&self, peer: NodeId) -> bool {
        self.links.values().any(|link| link.peer == peer)
    }

    /// The peers that have a link.
    pub(crate) fn peers(&self) -> BTreeSet<NodeId> {
        self.links.values().map(|link| link.peer).collect()
    }

    pub(crate) fn get_mut(&mut self, id: LinkId) -> Option<&mut Link> {
        self.links.get_mut(&id)
    }

    pub(crate) fn get(&self, id: LinkId) -> Option<&Link> {
        self.links.get(&id)
    }

    /// The links whose peer has sent a hello, ordered by id.
    pub(crate) fn greeted(&self) -> impl Iterator<Item = (LinkId, &Link)> {
        self.links.iter().filter(|(_, link)| link.generation.is_some()).map(|(id, link)| (*id, link))
    }

    pub(crate) fn ids(&self) -> Vec<LinkId> {
        self.links.keys().copied().collect()
    }

    /// Records the peer's hello and closes duplicate links to it. Returns false if this link was closed.
    pub(crate) fn on_hello(&mut self, now: Instant, id: LinkId, boot: Generation, out: &mut GossipOutputs) -> bool {
        let Some(link) = self.links.get_mut(&id) else { return false };
        link.generation = Some(boot);
        let peer = link.peer;
        self.reset_backoff(now, peer);
        let me = self.me;
        let rank = |(id, link): (&LinkId, &Link)| (link.generation, link.inbound == (peer < me), *id);
        let same = self.links.iter().filter(|(_, link)| link.peer == peer && link.generation.is_some());
        let Some((_, _, best)) = same.map(rank).max() else { return false };
        let worse =
            |(other, link): &(&LinkId, &Link)| **other != best && link.peer == peer && link.generation.is_some();
        let extra: Vec<LinkId> = self.links.iter().filter(worse).map(|(id, _)| *id).collect();
        for other in extra {
            self.remove(other);
            out.push(GossipOutput::Hangup { link: other, reason: "another link to this peer stands" });
        }
        best == id
    }

    /// Closes dialled links in excess of `wanted`. Lazy links close first, oldest first, so the tree stays intact. Busy
    /// links and the link to `keep` stay open.
    pub(crate) fn trim(
        &mut self,
        keep: NodeId,
        wanted: usize,
        busy: [Option<LinkId>; 2],
        is_lazy: impl Fn(LinkId) -> bool,
        out: &mut GossipOutputs,
    ) {
        let surplus = self.dialled().saturating_sub(wanted);
        if surplus == 0 {
            return;
        }
        let dialled = self.links.iter().filter(|(_, link)| !link.inbound);
        let feeds = |link: &Link| link.copy.is_some() || !link.waiting.is_empty();
        let idle = |(id, link): &(&LinkId, &Link)| link.peer != keep && !feeds(link) && !busy.contains(&Some(**id));
        let mut idle: Vec<_> = dialled.filter(idle).map(|(id, link)| (!is_lazy(*id), link.up, *id)).collect();
        idle.sort_unstable();
        // Remove the newest first: they are last in the table, so few entries shift. There may be thousands.
        for (_, _, id) in idle.into_iter().take(surplus).rev() {
            self.hang_up(id, "more links than are wanted", out);
        }
    }

    /// Closes a link without waiting for a reply.
    pub(crate) fn hang_up(&mut self, id: LinkId, reason: &'static str, out: &mut GossipOutputs) {
        if self.remove(id) {
            out.push(GossipOutput::Hangup { link: id, reason });
        }
    }

    /// Closes all links to a peer.
    pub(crate) fn drop_peer(&mut self, peer: NodeId, reason: &'static str, out: &mut GossipOutputs) {
        self.forget(peer);
        let ids: Vec<LinkId> = self.links.iter().filter(|(_, link)| link.peer == peer).map(|(id, _)| *id).collect();
        for id in ids {
            self.hang_up(id, reason, out);
        }
    }

    pub(crate) fn credit(&mut self, id: LinkId, bytes: u64) {
        if let Some(link) = self.links.get_mut(&id) {
            link.credit = link.credit.saturating_add(bytes);
            self.dirty = true;
        }
    }

    /// True if a frame was queued or credit arrived since the last call. Otherwise there is nothing to send.
    pub(crate) const fn take_dirty(&mut self) -> bool {
        core::mem::replace(&mut self.dirty, false)
    }

    /// Passes queued frames to the shell, as far as credit allows.
    pub(crate) fn pump(&mut self, out: &mut GossipOutputs) {
        for (id, link) in self.links.iter_mut() {
            if link.queued > 0 || !link.waiting.is_empty() {
                link.pump(*id, out);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frames(out: &GossipOutputs) -> Vec<FrameClass> {
        let class = |output: &GossipOutput| match output {
            GossipOutput::Frame { class, .. } => Some(*class),
            _ => None,
        };
        out.list.iter().filter_map(class).collect()
    }

    fn links(me: u8) -> Links {
        Links::new(NodeId([me; 16]), Duration::from_millis(200), Duration::from_secs(10))
    }

    #[test]
    fn credit_limits_sending_and_control_frames_go_first() {
        let mut links = links(1);
        links.up(Instant::ZERO, LinkId(1), NodeId([2; 16]), true);
        for _ in 0..5 {
            links.queue(LinkId(1), FrameClass::Sync, vec![0; 250_000].into());
        }
        links.queue(LinkId(1), FrameClass::Control, vec![0; 10].into());
        let mut out = GossipOutputs::default();
        links.pump(&mut out);
        assert_eq!(
            frames(&out),
            [FrameClass::Control, FrameClass::Sync, FrameClass::Sync, FrameClass::Sync, FrameClass::Sync]
        );
        links.credit(LinkId(1), 250_000);
        links.pump(&mut out);
        assert_eq!(frames(&out).len(), 6);
    }

    #[test]
    fn full_queue_drops_sync_frames_first() {
        let mut links = links(1);
        links.up(Instant::ZERO, LinkId(1), NodeId([2; 16]), true);
        for _ in 0..100 {
            links.queue(LinkId(1), FrameClass::Sync, vec![0; 100_000].into());
            links.queue(LinkId(1), FrameClass::Control, vec![0; 10].into());
        }
        let link = links.get(LinkId(1)).expect("the link exists");
        assert!(link.queued <= MAX_LINK_QUEUE);
        assert_eq!(link.queues[FrameClass::Control as usize].len(), 100);
        let kept = link.queues[FrameClass::Sync as usize].len() as u64;
        assert_eq!(links.dropped, [0, 0, 100 - kept], "drops are counted");
    }

    #[test]
    fn full_copy_is_aborted_when_a_part_is_dropped() {
        let mut links = links(1);
        links.up(Instant::ZERO, LinkId(1), NodeId([2; 16]), true);
        links.start_copy(LinkId(1), Vec::new());
        links.queue(LinkId(1), FrameClass::Sync, vec![0; 1_000].into());
        assert!(links.any_copy());
        links.queue(LinkId(1), FrameClass::Push, vec![0; MAX_LINK_QUEUE].into());
        assert!(!links.any_copy(), "a copy with a gap must not be completed");
    }

    #[test]
    fn both_ends_keep_the_same_link_after_simultaneous_dials() {
        let low = NodeId([1; 16]);
        let high = NodeId([2; 16]);
        let mut out = GossipOutputs::default();
        let boot = Generation(5);
        let mut at_low = links(1);
        at_low.up(Instant::ZERO, LinkId(1), high, false);
        at_low.up(Instant::ZERO, LinkId(2), high, true);
        assert!(at_low.on_hello(Instant::ZERO, LinkId(1), boot, &mut out));
        assert!(!at_low.on_hello(Instant::ZERO, LinkId(2), boot, &mut out));
        let mut at_high = links(2);
        at_high.up(Instant::ZERO, LinkId(7), low, false);
        at_high.up(Instant::ZERO, LinkId(8), low, true);
        assert!(at_high.on_hello(Instant::ZERO, LinkId(7), boot, &mut out));
        assert!(at_high.on_hello(Instant::ZERO, LinkId(8), boot, &mut out));
        assert_eq!(at_low.ids(), [LinkId(1)]);
        assert_eq!(at_high.ids(), [LinkId(8)]);
    }

    #[test]
    fn trim_closes_the_oldest_links_in_reverse_table_order() {
        let mut links = links(1);
        for n in 2..=7 {
            links.up(Instant::from_millis(u64::from(n)), LinkId(u64::from(n)), NodeId([n; 16]), false);
        }
        let mut out = GossipOutputs::default();
        links.trim(NodeId([2; 16]), 3, [None; 2], |_| false, &mut out);
        assert_eq!(links.ids(), [2, 6, 7].map(LinkId));
        let gone = out.list.iter().map(|output| match output {
            GossipOutput::Hangup { link, .. } => Some(*link),
            _ => None,
        });
        assert!(gone.eq([5, 4, 3].map(|id| Some(LinkId(id)))));
    }

    #[test]
    fn link_to_newer_generation_replaces_stale_link() {
        let mut out = GossipOutputs::default();
        let mut links = links(1);
        let peer = NodeId([2; 16]);
        links.up(Instant::ZERO, LinkId(1), peer, false);
        assert!(links.on_hello(Instant::ZERO, LinkId(1), Generation(5), &mut out));
        links.up(Instant::ZERO, LinkId(2), peer, true);
        assert!(links.on_hello(Instant::ZERO, LinkId(2), Generation(6), &mut out));
        assert_eq!(links.ids(), [LinkId(2)]);
    }
}
