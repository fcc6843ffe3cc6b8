//! Who is alive: SWIM (Das et al., 2002) with Lifeguard (Dadgar et al., 2018), as a pure state machine.
//!
//! - `identity` and `message`: who speaks, and the bytes of a packet. `book`: what we hold of whom, and which claim is newer.
//! - `judge`: what a claim changes. `suspicion`: how long a suspect has. `rumours`: what is to be told on.
//! - `swim`: packets. `clock`: probes and timers. `probe`, `health`: whether it is we who are not well.
//! - `lines`: whole books.
//!
//! What a member is told of is bounded by the roster: claims about strangers are dropped. A claim costs one look into the
//! table, a probe or a random pick a few; nothing goes through all members but what happens once in a boot or when we hear
//! nobody at all.
//!
//! Never: a clock, an address, a decision about records.

mod book;
mod clock;
mod health;
mod identity;
mod judge;
mod lines;
mod message;
mod probe;
mod rumours;
mod suspicion;
mod swim;
#[cfg(test)]
mod tests;
mod timers;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Range;

pub(crate) use book::Book;
use book::{Peer, Strides};
use health::Health;
use identity::{Boot, SwimId};
pub(crate) use lines::MemberLine;
use message::Line;
use probe::{Debts, Probe, Recent};
use rumours::Rumours;
use suspicion::Suspicion;
use timers::{Due, Slot, Timers};

use crate::canary::{Bug, planted};
use crate::contract::{MemberReason, MemberState};
use crate::engine::Timing;
use crate::id::{Generation, NodeId};
use crate::rng::{Rng, Seed};
use crate::time::{Duration, Instant};

/// Draws of one member out of all before those that are wanted are counted.
const BLIND_PICKS: usize = 16;

/// The incarnation under which a member that left is down; no living one reaches it.
const LEFT: u16 = u16::MAX;

/// A packet to send, without trailer.
#[derive(Debug)]
pub(crate) struct Send {
    pub(crate) to: NodeId,
    /// The incarnation under which we suspect the receiver, so that it can refute.
    pub(crate) suspect: Option<u16>,
    pub(crate) range: Range<usize>,
}

/// A host said that nobody listens there, or a firewall on the way did.
#[derive(Clone, Copy, Debug)]
struct Refusal {
    /// Its restart window counts from there.
    since: Instant,
    /// Its agent has spoken since, to us or through others: the next refusal begins another window.
    contradicted: bool,
    /// Others have reached it since: what refuses stands between us, and says nothing until the member answers us.
    vouched: bool,
}

/// What membership wants done and told; drained by the engine.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    pub(crate) bytes: Vec<u8>,
    pub(crate) sends: Vec<Send>,
    pub(crate) events: Vec<(NodeId, MemberState, MemberReason)>,
}

/// Membership of one node in one boot.
pub(crate) struct Membership {
    me: NodeId,
    boot: Boot,
    incarnation: u16,
    timing: Timing,
    rng: Rng,
    timers: Timers,
    book: Book,
    /// Alive members other than us.
    alive: usize,
    /// The others.
    lost: BTreeSet<u64>,
    suspicions: BTreeMap<u64, Suspicion>,
    /// Whose hosts refused.
    refusals: BTreeMap<u64, Refusal>,
    rumours: Rumours,
    strides: Strides,
    probe_number: u8,
    /// The probe that is under way.
    probe: Option<Probe>,
    /// The one before, if it failed and witnesses are missing: they may be late.
    unproven: Option<Probe>,
    health: Health,
    debts: Debts,
    recent: Recent,
    /// When anybody spoke last.
    heard_any: Instant,
    /// When we stood still last.
    resumed: Instant,
    /// We said goodbye, or have no identity left.
    left: bool,
    /// The latter, and the engine has yet to say so.
    pub(crate) spent: bool,
    /// Reused.
    lines: Vec<Line>,
    /// Reused.
    names: Vec<(u64, u8)>,
    pub(crate) outbox: Outbox,
    /// Times that we had to renew our identity in this boot.
    pub(crate) renewals: u64,
    /// Of these those of which we heard from somebody whom we had neither lost nor suspected: it was us, and not the network.
    pub(crate) flaps: u64,
    /// Members that were lost or suspect here and are back. They may have lost us as well, until they speak to us as to
    /// one that lives.
    reunited: BTreeSet<u64>,
}

impl core::fmt::Debug for Membership {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Membership").field("me", &self.me).field("peers", &self.book.len()).finish_non_exhaustive()
    }
}

impl Membership {
    pub(crate) fn new(me: NodeId, generation: Generation, timing: Timing, seed: Seed, now: Instant) -> Self {
        let mut timers = Timers::default();
        let mut rng = seed.split("membership").rng();
        timers.set(Slot::Retry, now + timing.retry_period / 10);
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(0);
        let exchange = millis(timing.exchange_period);
        timers.set(Slot::Exchange, now + Duration::from_millis(exchange / 2 + rng.below(exchange)));
        Self {
            me,
            boot: Boot::new(generation, 0),
            incarnation: 0,
            timing,
            rng,
            timers,
            book: Book::new(me),
            alive: 0,
            lost: BTreeSet::new(),
            suspicions: BTreeMap::new(),
            refusals: BTreeMap::new(),
            rumours: Rumours::default(),
            strides: Strides::default(),
            probe_number: 0,
            probe: None,
            unproven: None,
            health: Health::default(),
            debts: Debts::default(),
            recent: Recent::default(),
            heard_any: now,
            resumed: now,
            left: false,
            spent: false,
            lines: Vec::new(),
            names: Vec::new(),
            outbox: Outbox::default(),
            renewals: 0,
            flaps: 0,
            reunited: BTreeSet::new(),
        }
    }

    /// The nodes that belong at the beginning, and those of them that an earlier process of this boot held alive.
    pub(crate) fn begin(&mut self, now: Instant, nodes: impl Iterator<Item = NodeId>, alive: &[(NodeId, Generation)]) {
        let mut alive = alive.to_vec();
        alive.sort_unstable();
        for node in nodes {
            let up_to = alive.partition_point(|(held, _)| *held <= node);
            let held = alive[..up_to].last().filter(|(held, _)| *held == node);
            match held {
                Some((_, generation)) => self.add_alive(now, node, Boot::new(*generation, 0)),
                None => drop(self.admit(now, node)),
            }
        }
    }

    /// Begins with the book that others have as well, in which everybody lives; whoever gave it knows, and is told nothing. False
    /// if we do not stand in it.
    pub(crate) fn begin_with(&mut self, now: Instant, book: &Book) -> bool {
        let Some(book) = book.held_by(self.me) else { return false };
        self.alive = book.len();
        self.book = book;
        self.probe_later(now);
        true
    }

    /// A node that belongs, and that an earlier process of this boot held alive.
    fn add_alive(&mut self, now: Instant, node: NodeId, boot: Boot) {
        if node == self.me || self.book.contains(node.short()) {
            return;
        }
        self.book.insert(Peer { boot: Some(boot), state: MemberState::Alive, ..Peer::new(node) });
        self.alive += 1;
        self.outbox.events.push((node, MemberState::Alive, MemberReason::Joined));
        self.probe_later(now);
    }

    fn probe_later(&mut self, now: Instant) {
        if !self.timers.is_set(Slot::Probe) {
            self.timers.set(Slot::Probe, now + self.timing.probe_period);
        }
    }

    /// A node belongs from now on. True if that is new.
    pub(crate) fn admit(&mut self, now: Instant, node: NodeId) -> bool {
        let is_new = self.add(now, node);
        if is_new {
            self.expect(now, node.short());
        }
        is_new
    }

    /// A member has so long to be heard of.
    fn expect(&mut self, now: Instant, short: u64) {
        let patience = if planted(Bug::NeverHeardForgotten) { Duration::MAX } else { self.timing.first_contact };
        self.timers.add(now + patience, Due::NeverHeard(short));
    }

    fn add(&mut self, now: Instant, node: NodeId) -> bool {
        let short = node.short();
        if node == self.me || self.book.contains(short) {
            return false;
        }
        self.book.insert(Peer::new(node));
        self.lost.insert(short);
        self.retry_later(now);
        self.probe_later(now);
        true
    }

    /// A node does not belong any more, for this reason.
    pub(crate) fn remove(&mut self, node: NodeId, reason: MemberReason) {
        let short = node.short();
        let Some(peer) = self.book.remove(short) else { return };
        if peer.state == MemberState::Alive {
            self.alive -= 1;
        }
        self.lost.remove(&short);
        self.reunited.remove(&short);
        self.suspicions.remove(&short);
        self.refusals.remove(&short);
        self.rumours.remove(short);
        self.outbox.events.push((node, MemberState::Left, reason));
    }

    pub(crate) fn is_member(&self, node: NodeId) -> bool {
        node == self.me || self.book.get(node.short()).is_some_and(|peer| peer.node == node)
    }

    pub(crate) fn state(&self, node: NodeId) -> Option<MemberState> {
        if node == self.me {
            return Some(MemberState::Alive);
        }
        self.book.get(node.short()).filter(|peer| peer.node == node).map(|peer| peer.state)
    }

    /// Every rostered node but us, in order (the short id is the node id's beginning, so that its order is the same).
    pub(crate) fn others(&self) -> impl Iterator<Item = (NodeId, MemberState)> {
        self.book.iter().map(|peer| (peer.node, peer.state))
    }

    /// The next node on the ring of ids that is in such a state.
    pub(crate) fn successor(&self, is_wanted: impl Fn(MemberState) -> bool) -> Option<NodeId> {
        self.book.behind().find(|peer| is_wanted(peer.state)).map(|peer| peer.node)
    }

    /// Any of those that are wanted, each as likely as the others.
    pub(crate) fn any_other(&mut self, is_wanted: impl Fn(NodeId, MemberState) -> bool) -> Option<NodeId> {
        let Self { book, rng, .. } = self;
        let is_open = |peer: &Peer| is_wanted(peer.node, peer.state);
        for _ in 0..BLIND_PICKS {
            let drawn = book.around(rng).next()?;
            if is_open(&drawn) {
                return Some(drawn.node);
            }
        }
        // Few are wanted: then they are counted.
        let open: Vec<NodeId> = book.iter().filter(is_open).map(|peer| peer.node).collect();
        rng.pick(&open).copied()
    }

    /// Those that are not alive, as far as they belong.
    pub(crate) fn lost(&self) -> impl Iterator<Item = (NodeId, MemberState)> {
        self.lost.iter().filter_map(|short| self.book.get(*short)).map(|peer| (peer.node, peer.state))
    }

    /// True while there are members of which nothing was heard in this boot, and which may come up yet.
    pub(crate) fn awaits_first_word(&self) -> bool {
        self.lost.iter().filter_map(|short| self.book.get(*short)).any(|peer| peer.is_awaited())
    }

    pub(crate) fn is_heard(&self, node: NodeId) -> bool {
        self.book.has_spoken(node.short())
    }

    /// Rostered nodes, ourselves included.
    pub(crate) fn size(&self) -> usize {
        self.book.len() + 1
    }

    /// Alive members, ourselves included.
    pub(crate) fn alive(&self) -> usize {
        self.alive + 1
    }

    /// The newest boot of a node of which membership knows.
    pub(crate) fn generation_of(&self, node: NodeId) -> Option<Generation> {
        self.book.get(node.short())?.boot.map(Boot::generation)
    }

    pub(crate) fn offset_of(&self, node: NodeId) -> Option<i64> {
        self.book.offset(node.short())
    }

    /// How far the median of all clocks alive, ours among them, is ahead of ours; none while nobody was heard. Of an
    /// even number the earlier one in the middle: it is the same clock whoever asks, and of two nodes the one that is
    /// behind goes on writing, whose stamps do not lie in the future.
    pub(crate) fn median_offset(&self) -> Option<i64> {
        let mut offsets: Vec<i64> = self.book.offsets().chain([0]).collect();
        offsets.sort_unstable();
        let middle = (offsets.len() - 1) / 2;
        offsets.get(middle).filter(|_| offsets.len() > 1).copied()
    }

    /// Authentic contact by a link.
    pub(crate) fn contact(&mut self, now: Instant, node: NodeId) {
        if self.book.spoke(node.short()) {
            self.hear(now, node.short());
        }
    }

    /// A member lives, by its own word. When it spoke counts where somebody doubts it, or may ask it for help.
    fn hear(&mut self, now: Instant, short: u64) {
        self.heard_any = now;
        self.recent.heard(now, short);
        if let Some(suspicion) = self.suspicions.get_mut(&short) {
            suspicion.heard = Some(now);
        }
        if let Some(refusal) = self.refusals.get_mut(&short) {
            refusal.contradicted = true;
        }
    }

    /// Our own clock was set: how far it is from those of the others is to be heard anew.
    pub(crate) fn forget_offsets(&mut self) {
        self.book.forget_offsets();
    }

    pub(crate) fn set_offset(&mut self, node: NodeId, offset: i64) {
        self.book.told_offset(node.short(), offset);
    }
}
