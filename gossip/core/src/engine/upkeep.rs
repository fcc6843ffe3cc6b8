//! Periodic work: dialling, syncing, timeouts, publishing hourly digests and garbage collection.

use alloc::vec::Vec;

use super::{CatchUp, FULL_MESH, Gossip};
use crate::contract::{GossipEvent, GossipOutputs, LinkId, MemberState};
use crate::hlc::Hlc;
use crate::id::NodeId;
use crate::spread::links::Link;
use crate::time::{Duration, Instant, Wall};

/// The number of links that a node dials in a cluster too large for a full mesh. One goes to its successor on the ring
/// of ids, which keeps the graph connected. The others are random, which keeps the graph's diameter small.
pub(super) const OUTGOING: usize = 4;
/// How long a booted node without links tries other members before it dials its seeds.
const SEED_DELAY: Duration = Duration::from_secs(1);
/// Upkeep runs at least this often.
pub(super) const UPKEEP_PERIOD: Duration = Duration::from_secs(2);
/// A push that stays unacknowledged for this long is not used as a latency sample.
const ACK_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between two searches for a peer to catch up with.
pub(super) const CATCH_UP_PAUSE: Duration = Duration::from_millis(250);
/// The base interval between two dials of down members that this boot has never heard from.
const UNHEARD_PAUSE: Duration = Duration::from_secs(10);
/// Every this many rounds, down members are dialled even if this boot has heard from them.
const HEARD_ROUND: u32 = 6;
/// The size of a batch of dials for acknowledgement links, and the pause between batches.
pub(super) const ACK_DIAL_BATCH: usize = 32;
pub(super) const ACK_DIAL_PAUSE: Duration = Duration::from_millis(50);
/// How long a node that needs a full copy keeps a link to a peer without state.
const EMPTY_PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// A new node first publishes its hourly digests after a delay of one to two times this value, counted from its first
/// copy. No hour settles until then. The range staggers nodes that joined together. The delay lets the node meet peers
/// other than the source of its copy.
pub(super) const FIRST_HOURS: Duration = Duration::from_secs(30);
/// The timeout of a walk, and the base timeout of a slow full copy (see `full_copy`).
pub(super) const SYNC_TIMEOUT: Duration = Duration::from_secs(15);
/// A sole member closes hours only after its clock has not jumped for this long. Wrong clocks are likely fixed sooner.
const STEADY: Duration = Duration::from_secs(3_600);

/// The state of the attempts to reach members that this boot has never heard from.
#[derive(Debug)]
pub(super) struct Unheard {
    /// The time of the last round. The delay until the next depends on how many members are alive by then.
    round_at: Option<Instant>,
    /// The member that was dialled last.
    last: NodeId,
    round: u32,
    /// When a peer may next be sent a request for its member list.
    ask_at: Instant,
}

impl Unheard {
    /// Each node starts after its own id. If all dialled the same member, it would return with a link to every node.
    pub(super) fn new(me: NodeId, now: Instant, first_contact: Duration) -> Self {
        Self { round_at: None, last: me, round: 0, ask_at: now + first_contact / 2 }
    }
}

/// The links that pending writes need in order to collect acknowledgements.
#[derive(Debug, Default)]
pub(super) struct AckLinks {
    /// The number of links needed. Peers acknowledge only over links.
    links: usize,
    /// This node's oldest batch that still awaits acknowledgements.
    pub(super) oldest: Option<Hlc>,
    /// When the next batch of peers may be dialled.
    dial_at: Instant,
}

impl Gossip {
    pub(super) fn upkeep(&mut self, wall: Wall, out: &mut GossipOutputs) {
        self.upkeep_at = self.now + UPKEEP_PERIOD;
        self.links.expire(self.now);
        self.limiter.expire(self.now);
        self.fresh.expire(self.now);
        self.trim_tree();
        self.watch_disk(out);
        self.report_lag(out);
        self.pushed.retain(|_, at| *at + ACK_TIMEOUT > self.now);
        if core::mem::take(&mut self.membership.is_exhausted) {
            let text = "this node was declared down 65,536 times and has no identity left; \
                        restart the agent and check this host's network";
            out.event(GossipEvent::Fatal(text.into()));
        }
        if !self.leaving {
            self.dial(out);
            self.dial_unheard(out);
        }
        self.advance_catch_up(out);
        self.close_old_links(out);
        self.request_member_list();
        self.sync();
        self.notify_stale_nodes(out);
        self.rehearse();
        if self.first_hours_at <= self.now {
            self.first_hours_at = Instant::MAX;
            self.process_hours(wall, out);
        }
        if self.hours_at <= self.now {
            self.hours_at = self.now + self.config.timing.hours_period;
            self.rotating = self.catch_up == CatchUp::Done;
            self.process_hours(wall, out);
        }
    }

    fn schedule_upkeep(&mut self, at: Instant) {
        self.upkeep_at = self.upkeep_at.min(at.max(self.now));
    }

    /// Dials the peers that this node should have a link to.
    fn dial(&mut self, out: &mut GossipOutputs) {
        let now = self.now;
        if self.membership.size() <= FULL_MESH {
            let open = |(node, state): (NodeId, MemberState)| {
                (self.should_dial(state) && !self.links.is_linked_or_waiting(now, node)).then_some(node)
            };
            let wanted: Vec<NodeId> = self.membership.others().filter_map(open).collect();
            for node in wanted {
                self.links.start_dial(now, node, out);
            }
        } else {
            self.maintain_ring(out);
            // Rotation dials the new link before it closes the one that it replaces.
            for _ in self.links.outgoing(now)..OUTGOING + usize::from(self.rotating) {
                let Some(node) = self.next_neighbour() else { break };
                self.links.start_dial(now, node, out);
            }
            self.dial_for_acks(out);
        }
        let wanted = |node| self.membership.state(node).is_some_and(|state| self.should_dial(state));
        if let Some(at) = self.links.next_dial(now, wanted) {
            self.schedule_upkeep(at);
        }
    }

    /// Keeps links to `count` live peers until the next call. Pending writes need that many acknowledgements, which
    /// arrive only over links. Each new link gets the recent batches, and the unacknowledged batches from `oldest` on.
    pub fn await_copies(&mut self, now: Instant, count: usize, oldest: Option<Hlc>) {
        self.ack_links.oldest = oldest;
        if count == self.ack_links.links {
            return;
        }
        if count < self.ack_links.links {
            // The next ring check closes the surplus links.
            self.ring_changed = true;
        }
        self.ack_links.links = count;
        self.upkeep_at = self.upkeep_at.min(now.max(self.now));
    }

    /// Dials links for acknowledgements in batches. Every hello triggers this function. With thousands of links,
    /// starting a batch per hello or scanning all members per dial would block all other work.
    fn dial_for_acks(&mut self, out: &mut GossipOutputs) {
        let now = self.now;
        let lacking = self.ack_links.links.saturating_sub(self.links.count_with_pending(now));
        if lacking == 0 {
            return;
        }
        if self.ack_links.dial_at <= now {
            self.ack_links.dial_at = now + ACK_DIAL_PAUSE;
            let linked = self.links.peers();
            let is_eligible = |(node, state): &(NodeId, MemberState)| {
                self.should_dial(*state) && !linked.contains(node) && !self.links.is_waiting(now, *node)
            };
            let mut open: Vec<NodeId> = self.membership.others().filter(is_eligible).map(|(node, _)| node).collect();
            if open.is_empty() {
                return;
            }
            self.rng.shuffle(&mut open);
            for node in open.into_iter().take(lacking.min(ACK_DIAL_BATCH)) {
                self.links.start_dial(now, node, out);
            }
        }
        self.schedule_upkeep(self.ack_links.dial_at);
    }

    /// True if a link that this node dialled exceeds the normal number and serves only for acknowledgements.
    pub(super) fn is_ack_link(&self, peer: NodeId) -> bool {
        let is_one_more = self.links.dialled() > OUTGOING + usize::from(self.rotating);
        self.has_tree() && self.ack_links.links > OUTGOING && is_one_more && self.successor() != Some(peer)
    }

    /// Dials down members that this boot has never heard from: one per round, or several if this node is alone. Such a
    /// member may lack our admission, if the admitting node died before spreading the record. The member then ignores
    /// our packets, and only a dial can deliver the admission. Some rounds also include members that were heard,
    /// because they may have forgotten this node since.
    fn dial_unheard(&mut self, out: &mut GossipOutputs) {
        let shared = UNHEARD_PAUSE * self.membership.retry_factor();
        let (pause, most) = if self.membership.alive() == 1 { (UPKEEP_PERIOD, OUTGOING) } else { (shared, 1) };
        if self.unheard.round_at.is_some_and(|at| at + pause > self.now) || self.catch_up != CatchUp::Done {
            return;
        }
        self.unheard.round_at = Some(self.now);
        self.unheard.round = self.unheard.round.wrapping_add(1);
        let all = self.unheard.round.is_multiple_of(HEARD_ROUND);
        let is_eligible = |(node, state): &(NodeId, MemberState)| {
            let is_silent = *state == MemberState::Down && (all || !self.membership.is_heard(*node));
            is_silent && !self.links.is_linked_or_waiting(self.now, *node)
        };
        // Continue after the last dialled member and wrap around. The scan stops as soon as it has enough.
        let after = self.membership.lost().filter(|(node, _)| *node > self.unheard.last);
        let before = self.membership.lost().filter(|(node, _)| *node <= self.unheard.last);
        let open: Vec<(NodeId, MemberState)> = after.chain(before).filter(is_eligible).take(most).collect();
        for (node, _) in open {
            self.unheard.last = node;
            self.links.start_dial(self.now, node, out);
        }
    }

    /// Requests a peer's member list before unheard members count as down. When hundreds of nodes boot at once, a node
    /// can miss the rumour about one of them.
    fn request_member_list(&mut self) {
        let is_time = self.unheard.ask_at <= self.now && self.now < self.booted + self.config.timing.first_contact;
        if !is_time || !self.membership.awaits_first_contact() {
            return;
        }
        self.unheard.ask_at = self.now + UPKEEP_PERIOD;
        let links: Vec<(LinkId, NodeId)> = self.links.greeted().map(|(id, link)| (id, link.peer)).collect();
        if let Some((link, peer)) = self.rng.pick(&links).copied() {
            self.send_hello(link, peer, 0);
        }
    }

    pub(super) fn has_all_links(&self) -> bool {
        self.links.greeted().count() + 1 >= self.membership.alive()
    }

    /// Ensures a link to the current successor on the ring. After a partition, each half already has all the links that
    /// it needs, and only the ring reconnects the halves.
    fn maintain_ring(&mut self, out: &mut GossipOutputs) {
        if !self.ring_changed {
            return;
        }
        let Some(successor) = self.successor() else { return };
        if self.links.has(successor) {
            self.ring_changed = false;
            let copying = if let CatchUp::Copy { from: Some((link, _)) } = self.catch_up { Some(link) } else { None };
            let busy = [self.walk.map(|walk| walk.link), copying];
            self.links.trim(successor, OUTGOING.max(self.ack_links.links), busy, |link| self.tree.is_lazy(link), out);
            self.trim_tree();
        } else if !self.links.is_linked_or_waiting(self.now, successor) {
            self.links.start_dial(self.now, successor, out);
        }
    }

    /// The next member on the ring that is worth dialling.
    fn successor(&self) -> Option<NodeId> {
        self.membership.successor(|state| self.should_dial(state))
    }

    fn should_dial(&self, state: MemberState) -> bool {
        should_dial(state, self.catch_up == CatchUp::Done)
    }

    fn next_neighbour(&mut self) -> Option<NodeId> {
        let now = self.now;
        let successor = self.successor()?;
        if !self.links.is_linked_or_waiting(now, successor) {
            return Some(successor);
        }
        let is_caught_up = self.catch_up == CatchUp::Done;
        let Self { membership, links, config, .. } = self;
        let is_eligible = |node, state| should_dial(state, is_caught_up) && !links.is_linked_or_waiting(now, node);
        // Seeds would be overloaded if all nodes dialled them first, so they are a fallback.
        if links.is_empty() && self.booted + SEED_DELAY <= now {
            let is_eligible = |seed: &NodeId| membership.state(*seed).is_some_and(|state| is_eligible(*seed, state));
            let seeds: Vec<NodeId> =
                config.seeds.iter().copied().filter(|seed| *seed != config.me).filter(is_eligible).collect();
            if let Some(seed) = self.rng.pick(&seeds) {
                return Some(*seed);
            }
        }
        membership.pick_random(is_eligible)
    }

    /// Advances the catch-up, and times out stalled walks, slow copies and the wait for a peer that was up earlier.
    fn advance_catch_up(&mut self, out: &mut GossipOutputs) {
        let lag = self.input_lag(self.now);
        self.expire_walk(SYNC_TIMEOUT + lag * 4);
        if let CatchUp::Copy { from: Some((link, since)) } = self.catch_up
            && (since + self.copied.timeout() + lag * 2 <= self.now || self.links.get(link).is_none())
        {
            self.abort_copy();
            self.links.hang_up(link, "the full copy brought too little for too long", out);
        }
        let deadline = self.catch_up_since + self.config.timing.first_contact + lag * 2;
        match self.catch_up {
            CatchUp::Done => return,
            CatchUp::Copy { from: Some(_) } => {}
            CatchUp::Copy { from: None } => {
                let full = self.links.greeted().find(|(_, link)| !link.empty).map(|(id, _)| id);
                match full {
                    Some(link) => self.request_copy(link),
                    None if deadline <= self.now => return self.finish_catch_up(None, out),
                    None => self.replace_empty_peer(out),
                }
            }
            CatchUp::Sync if deadline <= self.now && !self.is_walking_synced_peer() => {
                return self.finish_catch_up(None, out);
            }
            CatchUp::Sync => {
                // The node with the lower id has had time to start a walk, and no walk is running.
                let is_quiet = |link: &Link| link.up + CATCH_UP_PAUSE <= self.now && link.progress.subtrees == 0;
                let ready = |link: &Link| link.synced && is_quiet(link);
                let ready = self.links.greeted().find(|(_, link)| ready(link)).map(|(id, _)| id);
                if let Some(link) = ready.filter(|_| self.walk.is_none()) {
                    self.start_walk(link);
                }
                self.poll_unmatched();
            }
        }
        self.schedule_upkeep(self.now + CATCH_UP_PAUSE);
    }

    /// Closes a link to a peer whose hello reported no state, so that another peer is dialled. When a whole cluster
    /// starts at once, all neighbours may report no state, and this node would otherwise never ask for a copy again.
    fn replace_empty_peer(&mut self, out: &mut GossipOutputs) {
        let was_empty = |link: &Link| link.empty && link.up + EMPTY_PEER_TIMEOUT <= self.now;
        let stale = self.links.greeted().find(|(_, link)| was_empty(link)).map(|(id, _)| id);
        if let Some(id) = stale {
            self.close_empty_link(id, out);
        }
    }

    /// Starts a sync if roots have differed for long enough.
    fn sync(&mut self) {
        let Some(seen) = self.differs_since else { return };
        if self.walk.is_some() || matches!(self.catch_up, CatchUp::Copy { .. }) {
            return;
        }
        let timing = &self.config.timing;
        // A difference is expected while records keep arriving, so wait for quiet, up to a limit.
        // In an overloaded cluster they are in flight for longer, and a sync would send them a second time.
        let lag = self.input_lag(self.now);
        let quiet = self.changed_at + timing.settle + lag;
        let due = self.next_sync(seen).max(quiet.min(seen + (timing.sync_period + lag) * 2));
        if due > self.now {
            self.schedule_upkeep(due);
            return;
        }
        // The root hashes differed only briefly, and pushes have resolved the difference.
        if self.differed_at < seen + timing.settle / 2 {
            self.differs_since = None;
            return;
        }
        // Prefer links without a running walk, because the peer may be using that walk to catch up.
        let is_quiet = |link: &Link| link.progress.subtrees == 0;
        let mut links: Vec<(LinkId, bool)> = self.links.greeted().map(|(id, link)| (id, is_quiet(link))).collect();
        if links.iter().any(|(_, quiet)| *quiet) {
            links.retain(|(_, quiet)| *quiet);
        }
        if let Some((link, _)) = self.rng.pick(&links).copied() {
            self.differs_since = None;
            self.start_sync(link);
        }
    }

    /// Settles hours on which all nodes agree, publishes digests of finished hours, and collects tombstones.
    fn process_hours(&mut self, wall: Wall, out: &mut GossipOutputs) {
        if self.catch_up != CatchUp::Done || self.disk_failed || self.disk_stall().is_some() || self.leaving {
            return;
        }
        if self.needs_copy && self.agrees_with_all() {
            self.complete_copy();
        }
        // Settle before publishing: until the new digests are on disk, the previous ones count, and may be stale.
        if let Some(record) = self.state.settle() {
            self.persist_own(Vec::from([record]), None, out);
        }
        // A fast clock would close hours that have not started, and this node could never write in them. So a node
        // closes hours only once it knows a peer's clock; no hour can settle without the peers anyway. A sole member
        // has no other clock to compare with, so it requires a steady clock instead.
        let wall = self.time_to_stamp(wall);
        let is_steady = self.membership.size() == 1 && self.wall_clock.steady_since + STEADY <= self.now;
        let is_dated = is_steady || self.membership.median_offset().is_some();
        if is_dated && let Some(record) = self.state.publish_hours(wall) {
            self.persist_own(Vec::from([record]), None, out);
        }
        self.track_downtime(wall, out);
        let collected = self.state.collect(self.now);
        self.apply_collected(collected, out);
    }
}

/// Suspects are dialled only until this node has caught up. Down members announce themselves when they return.
const fn should_dial(state: MemberState, is_caught_up: bool) -> bool {
    match state {
        MemberState::Alive => true,
        MemberState::Suspect => !is_caught_up,
        MemberState::Down | MemberState::Left => false,
    }
}
