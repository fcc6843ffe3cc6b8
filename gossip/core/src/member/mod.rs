//! Failure detection: SWIM (Das et al., 2002) with Lifeguard (Dadgar et al., 2018), as a pure state machine.
//!
//! - `identity`, `message`: member identities and the packet format.
//! - `table`: the state of each member, and the precedence of updates.
//! - `updates`: applies updates. `suspicion`: the suspicion timeout. `rumours`: the queue of updates to gossip.
//! - `swim`: receives and sends packets. `tick`, `timers`: probes and other timed work.
//! - `probe`, `health`: decide whether a failed probe is this node's own fault.
//! - `round_trips`, `survey`: learn which members are far, and so need longer timeouts.
//! - `full_list`: exchanges complete member lists.
//!
//! Updates about nodes outside the roster are dropped. An update costs one table lookup, and a probe or a random pick
//! costs a few. Full scans happen only once per boot or when this node hears no member at all.
//!
//! This module does not read a clock, know addresses or make decisions about records.

mod full_list;
mod health;
mod identity;
mod message;
mod probe;
mod round_trips;
mod rumours;
mod survey;
mod suspicion;
mod swim;
mod table;
#[cfg(test)]
mod tests;
mod tick;
mod timers;
mod updates;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Range;

pub(crate) use full_list::MemberEntry;
use health::Health;
use identity::{Boot, SwimId};
use message::Update;
pub(crate) use message::sender_generation;
use probe::{PendingNacks, Probe, RecentSenders};
use round_trips::RoundTrips;
use rumours::Rumours;
use survey::Survey;
use suspicion::Suspicion;
pub(crate) use table::MemberTable;
use table::{Peer, ProbeOrder};
use timers::{Due, Slot, Timers};

use crate::canary::{Bug, planted};
use crate::contract::{MemberReason, MemberState};
use crate::engine::Timing;
use crate::id::{Generation, NodeId};
use crate::rng::{Rng, Seed};
use crate::time::{Duration, Instant};

/// The number of random draws before `pick_random` falls back to scanning all members.
const RANDOM_DRAWS: usize = 16;

/// With more suspects than this, many hosts have failed together.
const MANY_SUSPECTS: usize = 16;

/// The incarnation that marks a down member as having left. No live member reaches it.
const LEFT: u16 = u16::MAX;

/// A packet to send, without the engine's envelope.
#[derive(Debug)]
pub(crate) struct OutgoingPacket {
    pub(crate) to: NodeId,
    /// The incarnation in which we suspect the receiver, so that it can refute.
    pub(crate) suspect: Option<u16>,
    pub(crate) range: Range<usize>,
}

/// A member's host, or a firewall on the path, reported that no process listens on the member's port.
#[derive(Clone, Copy, Debug)]
struct Refusal {
    /// The end of the restart window.
    until: Instant,
    /// The member's agent has been heard since, directly or indirectly. The next refusal starts a new window.
    contradicted: bool,
    /// Other members have reached the member, so a firewall sent the refusal. Refusals are ignored until it replies.
    vouched: bool,
}

/// Packets and events that membership has produced. The engine drains them.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    pub(crate) bytes: Vec<u8>,
    pub(crate) sends: Vec<OutgoingPacket>,
    pub(crate) events: Vec<(NodeId, MemberState, MemberReason)>,
}

/// One node's membership state for one boot.
pub(crate) struct Membership {
    me: NodeId,
    boot: Boot,
    incarnation: u16,
    timing: Timing,
    rng: Rng,
    timers: Timers,
    table: MemberTable,
    /// The number of live members, excluding this node.
    alive: usize,
    /// The short ids of the members that are not alive.
    lost: BTreeSet<u64>,
    suspicions: BTreeMap<u64, Suspicion>,
    /// Members whose hosts refused a packet, by short id.
    refusals: BTreeMap<u64, Refusal>,
    rumours: Rumours,
    probe_order: ProbeOrder,
    probe_number: u8,
    /// How many more retries of lost members do not slow down.
    quick_retries: u8,
    /// The current probe.
    probe: Option<Probe>,
    /// The previous probe, if it failed without enough nacks. The missing nacks may still arrive.
    unproven: Option<Probe>,
    health: Health,
    /// How long a packet may have waited for this node. Every wait for a reply is longer by this much.
    pub(crate) lag: Duration,
    round_trips: RoundTrips,
    survey: Survey,
    nacks: PendingNacks,
    recent: RecentSenders,
    /// When any member was last heard.
    heard_any: Instant,
    /// When any member last replied to this node.
    replied_any: Instant,
    /// This node hears members, but none replies. Their packets show no sign of life until one does.
    is_muted: bool,
    /// When this node last resumed after a stall.
    resumed: Instant,
    /// This node has left, or has run out of identities.
    left: bool,
    /// This node has run out of identities, and the engine has not reported that yet.
    pub(crate) is_exhausted: bool,
    /// A reusable buffer for a packet's updates.
    updates: Vec<Update>,
    /// A reusable buffer for the rumours drawn for a packet.
    names: Vec<(u64, u8)>,
    pub(crate) outbox: Outbox,
    /// How often this boot had to renew its identity.
    pub(crate) renewals: u64,
    /// Renewals caused by a member that was alive here. They indicate a fault of this node, not a partition.
    pub(crate) flaps: u64,
    /// Members that were lost or suspect here and have returned. They may have marked this node down too, so they stay
    /// in this set until a packet from them treats this node as alive.
    reunited: BTreeSet<u64>,
}

impl core::fmt::Debug for Membership {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Membership").field("me", &self.me).field("peers", &self.table.len()).finish_non_exhaustive()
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
            table: MemberTable::new(me),
            alive: 0,
            lost: BTreeSet::new(),
            suspicions: BTreeMap::new(),
            refusals: BTreeMap::new(),
            rumours: Rumours::default(),
            probe_order: ProbeOrder::default(),
            probe_number: 0,
            quick_retries: 0,
            probe: None,
            unproven: None,
            health: Health::default(),
            lag: Duration::ZERO,
            round_trips: RoundTrips::default(),
            survey: Survey::default(),
            nacks: PendingNacks::default(),
            recent: RecentSenders::default(),
            heard_any: now,
            replied_any: now,
            is_muted: false,
            resumed: now,
            left: false,
            is_exhausted: false,
            updates: Vec::new(),
            names: Vec::new(),
            outbox: Outbox::default(),
            renewals: 0,
            flaps: 0,
            reunited: BTreeSet::new(),
        }
    }

    /// Adds the initial roster. Nodes in `alive` start alive, as an earlier process of this boot saw them.
    pub(crate) fn add_initial(
        &mut self,
        now: Instant,
        nodes: impl Iterator<Item = NodeId>,
        alive: &[(NodeId, Generation)],
    ) {
        let mut alive = alive.to_vec();
        alive.sort_unstable();
        for node in nodes {
            let up_to = alive.partition_point(|(held, _)| *held <= node);
            let held = alive[..up_to].last().filter(|(held, _)| *held == node);
            match held {
                Some((_, generation)) => self.add_alive(now, node, Boot::new(*generation, 0)),
                None => {
                    self.admit(now, node);
                }
            }
        }
    }

    /// Starts from a shared table in which all members are alive. Emits no events, because the caller knows the
    /// members. Returns false if this node is not in the table.
    pub(crate) fn adopt_table(&mut self, now: Instant, table: &MemberTable) -> bool {
        let Some(table) = table.for_owner(self.me) else { return false };
        self.alive = table.len();
        self.table = table;
        self.schedule_probe(now);
        true
    }

    /// Adds a member that an earlier process of this boot considered alive.
    fn add_alive(&mut self, now: Instant, node: NodeId, boot: Boot) {
        if node == self.me || self.table.contains(node.short()) {
            return;
        }
        self.table.insert(Peer { boot: Some(boot), state: MemberState::Alive, ..Peer::new(node) });
        self.alive += 1;
        self.outbox.events.push((node, MemberState::Alive, MemberReason::Joined));
        self.schedule_probe(now);
    }

    fn schedule_probe(&mut self, now: Instant) {
        if !self.timers.is_set(Slot::Probe) {
            self.timers.set(Slot::Probe, now + self.timing.probe_period);
        }
    }

    /// Adds a newly admitted node. Returns true if it was not a member yet.
    pub(crate) fn admit(&mut self, now: Instant, node: NodeId) -> bool {
        let is_new = self.add(now, node);
        if is_new {
            self.await_first_contact(now, node.short());
        }
        is_new
    }

    /// Starts the timer after which an unheard member counts as down.
    fn await_first_contact(&mut self, now: Instant, short: u64) {
        let timeout = if planted(Bug::NeverHeardForgotten) { Duration::MAX } else { self.timing.first_contact };
        self.timers.add(now + timeout, Due::NeverHeard(short));
    }

    fn add(&mut self, now: Instant, node: NodeId) -> bool {
        let short = node.short();
        if node == self.me || self.table.contains(short) {
            return false;
        }
        self.table.insert(Peer::new(node));
        self.lost.insert(short);
        self.schedule_retry(now);
        self.schedule_probe(now);
        true
    }

    /// Removes a member and reports `reason` in the event.
    pub(crate) fn remove(&mut self, node: NodeId, reason: MemberReason) {
        let short = node.short();
        let Some(peer) = self.table.remove(short) else { return };
        if peer.state == MemberState::Alive {
            self.alive -= 1;
        }
        self.lost.remove(&short);
        self.reunited.remove(&short);
        self.suspicions.remove(&short);
        self.refusals.remove(&short);
        self.rumours.remove(short);
        self.round_trips.remove(short);
        self.outbox.events.push((node, MemberState::Left, reason));
    }

    pub(crate) fn is_member(&self, node: NodeId) -> bool {
        node == self.me || self.table.get(node.short()).is_some_and(|peer| peer.node == node)
    }

    pub(crate) fn state(&self, node: NodeId) -> Option<MemberState> {
        if node == self.me {
            return Some(MemberState::Alive);
        }
        self.table.get(node.short()).filter(|peer| peer.node == node).map(|peer| peer.state)
    }

    /// Every other node in the roster, ordered by id. A short id is a prefix of the id, so both orders agree.
    pub(crate) fn others(&self) -> impl Iterator<Item = (NodeId, MemberState)> {
        self.table.iter().map(|peer| (peer.node, peer.state))
    }

    /// The next node on the ring of ids whose state satisfies `is_wanted`.
    pub(crate) fn successor(&self, is_wanted: impl Fn(MemberState) -> bool) -> Option<NodeId> {
        self.table.successors().find(|peer| is_wanted(peer.state)).map(|peer| peer.node)
    }

    /// Picks a member uniformly at random from those that satisfy `is_wanted`.
    pub(crate) fn pick_random(&mut self, is_wanted: impl Fn(NodeId, MemberState) -> bool) -> Option<NodeId> {
        let Self { table, rng, .. } = self;
        let is_eligible = |peer: &Peer| is_wanted(peer.node, peer.state);
        for _ in 0..RANDOM_DRAWS {
            let drawn = table.random_ring(rng).next()?;
            if is_eligible(&drawn) {
                return Some(drawn.node);
            }
        }
        // Few members match, so collect them all.
        let open: Vec<NodeId> = table.iter().filter(is_eligible).map(|peer| peer.node).collect();
        rng.pick(&open).copied()
    }

    /// The members that are not alive.
    pub(crate) fn lost(&self) -> impl Iterator<Item = (NodeId, MemberState)> {
        self.lost.iter().filter_map(|short| self.table.get(*short)).map(|peer| (peer.node, peer.state))
    }

    /// True while some member has not been heard of in this boot and is not yet considered down.
    pub(crate) fn awaits_first_contact(&self) -> bool {
        self.lost.iter().filter_map(|short| self.table.get(*short)).any(|peer| peer.is_awaited())
    }

    pub(crate) fn is_heard(&self, node: NodeId) -> bool {
        self.table.has_contact(node.short())
    }

    /// The round trip to a member if it is far, and otherwise zero.
    pub(crate) fn extra_wait(&self, node: NodeId) -> Duration {
        self.round_trips.extra_wait(node.short())
    }

    /// The number of nodes in the roster, including this one.
    pub(crate) fn size(&self) -> usize {
        self.table.len() + 1
    }

    /// The number of live members, including this node.
    pub(crate) fn alive(&self) -> usize {
        self.alive + 1
    }

    pub(crate) fn count_suspects(&self) -> usize {
        self.suspicions.len()
    }

    fn has_many_suspects(&self) -> bool {
        self.suspicions.len() > MANY_SUSPECTS
    }

    /// The newest known generation of a node.
    pub(crate) fn generation_of(&self, node: NodeId) -> Option<Generation> {
        self.table.get(node.short())?.boot.map(Boot::generation)
    }

    pub(crate) fn offset_of(&self, node: NodeId) -> Option<i64> {
        self.table.offset(node.short())
    }

    /// The median of the live members' clocks (including ours) minus our clock; `None` until a member was heard. For an
    /// even count this picks the earlier of the two middle clocks, so all nodes agree on the median. In a cluster of
    /// two, the node with the slower clock keeps writing, because its timestamps are not in the future.
    pub(crate) fn median_offset(&self) -> Option<i64> {
        let mut offsets: Vec<i64> = self.table.offsets().chain([0]).collect();
        offsets.sort_unstable();
        let middle = (offsets.len() - 1) / 2;
        offsets.get(middle).filter(|_| offsets.len() > 1).copied()
    }

    /// Records authenticated contact over a link.
    pub(crate) fn on_link_contact(&mut self, now: Instant, node: NodeId) {
        if self.table.mark_contact(node.short()) {
            self.mark_heard(now, node.short());
        }
    }

    /// Records direct contact with a member. The time matters for suspicions and for choosing relays.
    fn mark_heard(&mut self, now: Instant, short: u64) {
        self.heard_any = now;
        self.recent.note_contact(now, short);
        if let Some(suspicion) = self.suspicions.get_mut(&short) {
            suspicion.heard = Some(now);
        }
        if let Some(refusal) = self.refusals.get_mut(&short) {
            refusal.contradicted = true;
        }
    }

    /// Discards all clock offsets, because our own clock was set.
    pub(crate) fn forget_offsets(&mut self) {
        self.table.forget_offsets();
    }

    pub(crate) fn set_offset(&mut self, node: NodeId, offset: i64) {
        self.table.set_offset(node.short(), offset);
    }
}
