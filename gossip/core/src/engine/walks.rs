//! Anti-entropy walks over links: continues truncated walks and decides when this node has caught up.
//!
//! A walk has a size limit, and repeating a truncated walk would skip the same records again. So the initiator splits
//! it into parts and walks those. A returning node walks all parts with one peer before it counts as caught up. Any
//! other sync covers as many parts as fit in one walk and leaves the rest to the next sync. A lasting difference, such
//! as tombstones that peers have collected, thus hides no other difference and costs at most one walk per sync.

use alloc::vec::Vec;

use super::{CatchUp, Gossip};
use crate::contract::{Frame, FrameClass, GossipOutputs, LinkId};
use crate::id::NodeId;
use crate::limits::MAX_FRAME;
use crate::spread::links::WalkProgress;
use crate::state::walk::{self, MAX_SUBTREES, Part, Walk};
use crate::time::{Duration, Instant};
use crate::wire::message::{Head, chunks, frame, repair_frame};
use crate::wire::{Record, codec};

/// Bytes of records that one step of a walk pushes.
const WALK_BUDGET: usize = 1024 * 1024;
/// The most bytes of messages in one step. The next walk covers the excess.
const WALK_MESSAGES: usize = MAX_FRAME * 3 / 4;

/// A running walk that this node started.
#[derive(Clone, Copy, Debug)]
pub(super) struct ActiveWalk {
    pub(super) link: LinkId,
    pub(super) since: Instant,
    part: Part,
    /// The number of subtrees that earlier parts of the same sync have covered.
    subtrees: usize,
}

impl ActiveWalk {
    /// True if this walk continues a truncated one.
    pub(super) fn is_continuation(&self) -> bool {
        self.part != Part::ALL
    }
}

impl Gossip {
    /// Starts a walk over the whole state.
    pub(super) fn start_walk(&mut self, link: LinkId) {
        self.unwalked.clear();
        self.start_sync(link);
    }

    /// Starts a walk over the parts that earlier walks skipped, or else over the whole state. A node that has not
    /// caught up always starts over, because it needs all parts from one peer.
    pub(super) fn start_sync(&mut self, link: LinkId) {
        if self.catch_up != CatchUp::Done {
            self.unwalked.clear();
        }
        self.last_sync = Some(self.now);
        self.syncs += 1;
        self.walk_next_part(link, 0);
    }

    fn walk_next_part(&mut self, link: LinkId, subtrees: usize) {
        let part = self.unwalked.pop().unwrap_or(Part::ALL);
        self.walk = Some(ActiveWalk { link, since: self.now, part, subtrees });
        if self.is_walking_synced_peer() {
            self.catch_up_since = self.now;
        }
        let first = Head::Walk(Vec::from([walk::start_part(&self.state, part)]));
        self.send_frame(link, FrameClass::Sync, frame(first));
    }

    /// True while this node runs a walk with a peer that had already synced.
    pub(super) fn is_walking_synced_peer(&self) -> bool {
        self.walk.and_then(|walk| self.links.get(walk.link)).is_some_and(|link| link.synced)
    }

    /// Abandons this node's walk if it has run for `after` or its link has closed.
    pub(super) fn expire_walk(&mut self, after: Duration) {
        let Some(walk) = self.walk else { return };
        let link = self.links.get_mut(walk.link);
        if link.is_none() || walk.since + after <= self.now {
            self.walk = None;
            if let Some(link) = link {
                link.progress = WalkProgress::default();
            }
        }
    }

    pub(super) fn walk_step(&mut self, link: LinkId, peer: NodeId, messages: &[Walk], out: &mut GossipOutputs) {
        let Some(up) = self.links.get(link).map(|link| link.up) else { return };
        let since = up.max(self.now - self.config.timing.settle);
        let mut answer = Vec::new();
        let mut push = Vec::new();
        let mut budget = WALK_BUDGET;
        for message in messages {
            out.cost += 20;
            let fresh = |record: &Record| self.fresh.arrived_since(record, since);
            let reply = walk::step(&self.state, message, budget, &fresh);
            budget = budget.saturating_sub(reply.push.iter().map(|record| record.bytes().len()).sum());
            answer.extend(reply.messages);
            push.extend(reply.push);
        }
        out.cost += push.len() as u64;
        for run in chunks(push, MAX_FRAME) {
            self.send_frame(link, FrameClass::Sync, repair_frame(run));
        }
        let received = walk::count_subtrees(messages);
        let sent = walk::count_subtrees(&answer);
        if let Some(link) = self.links.get_mut(link) {
            link.progress.subtrees += received + sent;
            link.progress.truncated |= received.max(sent) >= MAX_SUBTREES || budget == 0;
            link.progress.peer_walks += usize::from(walk::is_start(messages));
        }
        if let Some(answer) = walk_frame(answer) {
            self.send_frame(link, FrameClass::Sync, answer);
        } else {
            self.send_frame(link, FrameClass::Sync, frame(Head::WalkEnd));
            self.on_walk_end(link, peer, out);
        }
    }

    pub(super) fn on_walk_end(&mut self, link: LinkId, peer: NodeId, out: &mut GossipOutputs) {
        let Some(entry) = self.links.get_mut(link) else { return };
        // `WalkEnd` does not say which walk ended, so count ours as finished only after all of the peer's walks.
        if entry.progress.peer_walks > 0 && self.walk.is_some_and(|walk| walk.link == link) {
            entry.progress.peer_walks -= 1;
            return;
        }
        let progress = core::mem::take(&mut entry.progress);
        let was_up_before = entry.synced;
        // More record frames than this mean that the peer used up its byte budget and truncated the walk.
        let was_truncated = progress.truncated || progress.record_frames > WALK_BUDGET / MAX_FRAME;
        let is_catching_up = self.catch_up == CatchUp::Sync;
        let own = self.walk.take_if(|walk| walk.link == link);
        if let Some(own) = own {
            if was_truncated {
                self.unwalked.extend(own.part.split());
            }
            let subtrees = own.subtrees + progress.subtrees;
            let has_room = !was_truncated && subtrees < MAX_SUBTREES;
            if !self.unwalked.is_empty() && (is_catching_up || has_room) {
                return self.walk_next_part(link, subtrees);
            }
        }
        if !is_catching_up || !was_up_before {
            return;
        }
        if own.is_some() || !was_truncated {
            self.finish_catch_up(Some(peer), out);
        } else if self.walk.is_none() {
            // Only a walk of our own can cover what the peer's truncated walk skipped.
            self.start_walk(link);
        }
    }
}

/// Builds a frame from as many of a step's messages as fit. Returns `None` if there are none or none fit.
fn walk_frame(messages: Vec<Walk>) -> Option<Frame> {
    if messages.is_empty() {
        return None;
    }
    let whole = frame(Head::Walk(messages));
    // Usually all messages fit, and none has to be measured.
    if whole.bytes().len() <= WALK_MESSAGES {
        return Some(whole);
    }
    let Some(Head::Walk(messages)) = whole.decoded().map(|decoded| &decoded.head) else { return None };
    let mut size = 0;
    let has_room = |message: &&Walk| {
        size += codec::encode(*message).len();
        size <= WALK_MESSAGES
    };
    let first: Vec<Walk> = messages.iter().take_while(has_room).cloned().collect();
    (!first.is_empty()).then(|| frame(Head::Walk(first)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::WireVersion;
    use crate::wire::message::open;

    #[test]
    fn walk_frame_keeps_the_leading_messages_that_fit() {
        let count = |lengths: &[usize]| {
            let want = |length: &usize| Walk::Want(alloc::vec![[7; 8]; *length]);
            let frame = walk_frame(lengths.iter().map(want).collect())?;
            let Ok((Head::Walk(messages), _)) = open(frame.bytes(), WireVersion::FIRST) else { return None };
            Some(messages.len())
        };
        assert_eq!(count(&[]), None);
        assert_eq!(count(&[1, 2, 3]), Some(3));
        assert_eq!(count(&[10_000, 10_000, 10_000]), Some(2));
        assert_eq!(count(&[10_000, 20_000, 1]), Some(1), "messages after an oversized one are dropped");
        assert_eq!(count(&[30_000]), None);
    }
}
