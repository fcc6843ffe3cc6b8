//! Walks over links: what one leaves out that was cut, and when they have brought all that this node missed.
//!
//! A walk has room for so much, and what it leaves out is always the same. So who began one that was cut goes on with
//! the parts of it. A node that returns goes through all of them with one peer before it has caught up. Else a sync
//! takes in as many as one walk has room for, and leaves the rest to the next: what differs for long, such as
//! tombstones that others have dropped already, hides nothing that way, and costs no more than one walk each time.
//!
//! Never: a count on the peer to go on. An older one does not.

use alloc::vec::Vec;

use super::{Catching, Gossip};
use crate::contract::{Frame, FrameClass, GossipOutputs, LinkId};
use crate::id::NodeId;
use crate::limits::MAX_FRAME;
use crate::spread::links::Walked;
use crate::state::walk::{self, MAX_SUBTREES, Part, Walk};
use crate::time::{Duration, Instant};
use crate::wire::message::{Head, chunks, found, frame};
use crate::wire::{Record, codec};

/// Bytes of records that one step of a walk pushes.
const WALK_BUDGET: usize = 1024 * 1024;
/// Bytes of one step's messages; what exceeds it is found by the next walk.
const WALK_MESSAGES: usize = MAX_FRAME * 3 / 4;

/// A walk under way that this node began.
#[derive(Clone, Copy, Debug)]
pub(super) struct ActiveWalk {
    pub(super) link: LinkId,
    pub(super) since: Instant,
    part: Part,
    /// Of how many subtrees the parts before it spoke that belong to the same sync.
    said: usize,
}

impl ActiveWalk {
    /// True if it goes on where another one was cut.
    pub(super) fn goes_on(&self) -> bool {
        self.part != Part::ALL
    }
}

impl Gossip {
    /// Starts a walk over everything.
    pub(super) fn start_walk(&mut self, link: LinkId) {
        self.unwalked.clear();
        self.start_sync(link);
    }

    /// Starts a walk over what the last ones left out, else over everything. Who has yet to catch up needs all from one
    /// peer.
    pub(super) fn start_sync(&mut self, link: LinkId) {
        if self.catching != Catching::Done {
            self.unwalked.clear();
        }
        self.last_sync = Some(self.now);
        self.syncs += 1;
        self.walk_on(link, 0);
    }

    fn walk_on(&mut self, link: LinkId, said: usize) {
        let part = self.unwalked.pop().unwrap_or(Part::ALL);
        self.walk = Some(ActiveWalk { link, since: self.now, part, said });
        if self.is_taught() {
            self.catching_since = self.now;
        }
        let first = Head::Walk(Vec::from([walk::start_over(&self.state, part)]));
        self.say(link, FrameClass::Sync, frame(first));
    }

    /// True while a walk of ours goes on with a peer that was up before us.
    pub(super) fn is_taught(&self) -> bool {
        self.walk.and_then(|walk| self.links.get(walk.link)).is_some_and(|link| link.synced)
    }

    /// Gives up our walk if it takes so long, or its link is gone.
    pub(super) fn give_up_walk(&mut self, after: Duration) {
        let Some(walk) = self.walk else { return };
        let link = self.links.get_mut(walk.link);
        if link.is_none() || walk.since + after <= self.now {
            self.walk = None;
            link.into_iter().for_each(|link| link.walked = Walked::default());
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
            self.say(link, FrameClass::Sync, found(run));
        }
        let (heard, said) = (walk::extent(messages), walk::extent(&answer));
        if let Some(link) = self.links.get_mut(link) {
            link.walked.said += heard + said;
            link.walked.cut |= heard.max(said) >= MAX_SUBTREES || budget == 0;
            link.walked.theirs += usize::from(walk::is_start(messages));
        }
        if let Some(answer) = walk_frame(answer) {
            self.say(link, FrameClass::Sync, answer);
        } else {
            self.say(link, FrameClass::Sync, frame(Head::WalkEnd));
            self.walk_ended(link, peer, out);
        }
    }

    pub(super) fn walk_ended(&mut self, link: LinkId, peer: NodeId, out: &mut GossipOutputs) {
        let Some(over) = self.links.get_mut(link) else { return };
        // An end does not say whose walk is over: ours is once the peer's are as well.
        if over.walked.theirs > 0 && self.walk.is_some_and(|walk| walk.link == link) {
            over.walked.theirs -= 1;
            return;
        }
        let (walked, was_up_before) = (core::mem::take(&mut over.walked), over.synced);
        // So many frames of records take a peer's whole budget.
        let was_cut = walked.cut || walked.brought > WALK_BUDGET / MAX_FRAME;
        let is_catching = self.catching == Catching::Sync;
        let own = self.walk.take_if(|walk| walk.link == link);
        if let Some(own) = own {
            if was_cut {
                self.unwalked.extend(own.part.divided());
            }
            let said = own.said + walked.said;
            let has_room = !was_cut && said < MAX_SUBTREES;
            if !self.unwalked.is_empty() && (is_catching || has_room) {
                return self.walk_on(link, said);
            }
        }
        if !is_catching || !was_up_before {
            return;
        }
        if own.is_some() || !was_cut {
            self.caught_up(Some(peer), out);
        } else if self.walk.is_none() {
            // What a peer's walk left out only one of ours finds.
            self.start_walk(link);
        }
    }
}

/// The messages of one step as far as they have room; none if nothing is left of them.
fn walk_frame(messages: Vec<Walk>) -> Option<Frame> {
    if messages.is_empty() {
        return None;
    }
    let whole = frame(Head::Walk(messages));
    // Nearly always all have room: then none of them need be measured.
    if whole.bytes().len() <= WALK_MESSAGES {
        return Some(whole);
    }
    let Some(Head::Walk(messages)) = whole.said().map(|said| &said.head) else { return None };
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
    fn a_step_says_as_much_as_has_room() {
        let said = |lengths: &[usize]| {
            let want = |length: &usize| Walk::Want(alloc::vec![[7; 8]; *length]);
            let frame = walk_frame(lengths.iter().map(want).collect())?;
            let Ok((Head::Walk(messages), _)) = open(frame.bytes(), WireVersion::FIRST) else { return None };
            Some(messages.len())
        };
        assert_eq!(said(&[]), None);
        assert_eq!(said(&[1, 2, 3]), Some(3));
        assert_eq!(said(&[10_000, 10_000, 10_000]), Some(2));
        assert_eq!(said(&[10_000, 20_000, 1]), Some(1), "nothing goes behind what had no room");
        assert_eq!(said(&[30_000]), None);
    }
}
