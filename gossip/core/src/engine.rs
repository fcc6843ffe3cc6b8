//! The gossip engine: membership, replicated state and record spreading behind one `handle`.
//!
//! This file dispatches inputs. `packet` wraps SWIM packets, `frames` handles links, `walks` runs anti-entropy,
//! `writes` makes records durable before they are visible, `stall` covers a full or hung disk, `lag` measures overload,
//! `roster` applies roster changes, `old_peers` refuses old releases, and `upkeep` dials, syncs and collects garbage.
//! Each call does bounded work: the rest waits in an inbox for an immediate deadline.
//!
//! **Order within a call**: the input itself, the inbox, membership's packets and events, one persist request for all
//! merged records, then frames as credit allows.
//!
//! The engine does no I/O, makes no workload decisions, and reports a write durable only once the disk confirms it.

mod absence;
mod boot;
mod cold_start;
mod config;
mod frames;
mod full_copy;
mod lag;
mod old_peers;
mod packet;
mod roster;
mod spread;
mod stall;
mod stats;
#[cfg(test)]
mod tests;
mod upkeep;
mod versions;
mod view;
mod walks;
mod writes;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use absence::Downtime;
pub use config::{GossipConfig, Timing};
use frames::Incoming;
use full_copy::CopyProgress;
pub use full_copy::copy_marker;
use lag::Lag;
use old_peers::OldPeers;
pub use old_peers::{OLDEST_PEER, OldNode, TOO_OLD_REMEDY, is_too_old};
use stall::DiskWatch;
pub use stall::is_status;
pub use stats::QueueDepths;
use upkeep::{AckLinks, FIRST_HOURS, Unheard};
use versions::WireStats;
use walks::ActiveWalk;
pub use writes::WriteError;
use writes::{AfterPersist, WallClock};

use crate::canary::{Bug, planted};
use crate::contract::{
    Boot, DiskStall, GossipEvent, GossipInput, GossipOutputs, LinkId, MemberState, Notice, NoticeLevel, PersistOp,
    PersistSeq,
};
use crate::id::{Generation, NodeId};
use crate::member::Membership;
use crate::rng::{Rng, Seed};
use crate::spread::fresh::FreshRecords;
use crate::spread::links::Links;
use crate::spread::rate_limit::RateLimiter;
pub use crate::spread::rate_limit::ThrottleStats;
use crate::spread::riders::Riders;
use crate::spread::tree::Tree;
use crate::state::walk::Part;
use crate::state::{Merge, State, supersedes};
use crate::time::{Duration, Instant, Wall};
use crate::trust::Roster;
use crate::wire::{Class, Kind, Record, RecordId};

/// Up to this cluster size, every node links to every other.
const FULL_MESH: usize = 8;

/// The longest delay before other nodes' single-writer records are persisted, so that many share one commit.
const CACHE_PAUSE: Duration = Duration::from_millis(500);
/// The source of a record, which decides where it is forwarded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Origin {
    /// A durable write of this node. Holds the batch's timestamp if peers must acknowledge the batch.
    Own(Option<crate::hlc::Hlc>),
    /// Received over a link.
    Link(LinkId),
    /// Piggybacked on a packet.
    Rider,
    /// Part of a full copy, or of the list of departed nodes that a stale node receives. Not forwarded.
    Copy,
}

/// The progress of this boot's full copy or first sync.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum CatchUp {
    /// The node has no replicated state and needs a full copy.
    Copy {
        /// The link that delivers the copy, and the last time that the copy made enough progress.
        from: Option<(LinkId, Instant)>,
    },
    /// The node has restored its state from disk. It needs one sync with a peer that was up earlier, if any.
    Sync,
    /// The node has caught up.
    Done,
}

/// The gossip state machine of one node.
#[derive(Debug)]
pub struct Gossip {
    config: GossipConfig,
    generation: Generation,
    now: Instant,
    /// Detects jumps of the wall clock relative to `now`.
    wall_clock: WallClock,
    booted: Instant,
    /// When the last authenticated packet or frame arrived.
    last_heard: Instant,
    state: State,
    roster: Roster,
    membership: Membership,
    links: Links,
    riders: Riders,
    fresh: FreshRecords,
    limiter: RateLimiter,
    tree: Tree,
    rng: Rng,
    inbox: VecDeque<Incoming>,
    inbox_bytes: usize,
    /// When a slice of the inbox was last processed.
    inbox_at: Instant,
    /// Records that are merged but not yet pushed to peers.
    spread: Vec<(Record, Origin)>,
    /// When `spread` must be pushed; `Instant::MAX` while it is empty.
    spread_due: Instant,
    /// The time of the last push.
    spread_last: Instant,
    /// Disk changes from merges that are not yet requested.
    ops: Vec<PersistOp>,
    /// When `ops` must be requested; `Instant::MAX` while it is empty.
    ops_due: Instant,
    persist_seq: PersistSeq,
    confirmed: PersistSeq,
    waiting: VecDeque<(PersistSeq, AfterPersist)>,
    /// This node's recent batches, for links that come up after the push.
    recent_batches: VecDeque<(Instant, crate::hlc::Hlc, Vec<Record>)>,
    catch_up: CatchUp,
    /// When this boot started looking for a peer to catch up with, or last made progress.
    catch_up_since: Instant,
    /// Members known to have no record that this node lacks.
    agreed: BTreeSet<NodeId>,
    /// This node still needs a full copy, even if it already serves requests. A marker on disk records this too.
    needs_copy: bool,
    walk: Option<ActiveWalk>,
    /// Parts of the trie that truncated walks skipped.
    unwalked: Vec<Part>,
    last_sync: Option<Instant>,
    /// The number of syncs started in this boot.
    syncs: u64,
    /// Since when packets have shown a root hash that differs from ours.
    differs_since: Option<Instant>,
    /// When a packet last showed a different root hash.
    differed_at: Instant,
    changed_at: Instant,
    upkeep_at: Instant,
    hours_at: Instant,
    /// When a newly joined node first processes hourly digests; otherwise `Instant::MAX`.
    first_hours_at: Instant,
    /// The ring of ids needs a check: the successor changed, its link closed, or there is a surplus link.
    ring_changed: bool,
    /// One outgoing link is due to be replaced by a new one.
    rotating: bool,
    ack_links: AckLinks,
    unheard: Unheard,
    /// A moving average of the time from a push to its acknowledgement.
    hop: Duration,
    pushed: BTreeMap<crate::hlc::Hlc, Instant>,
    /// How long other nodes have been down while this node was running.
    downtime: Downtime,
    /// Nodes that have yet to be notified that their disk is stale, each with the record that proves it.
    proofs: BTreeMap<NodeId, Record>,
    /// The progress of the current full copy.
    copied: CopyProgress,
    disk: DiskWatch,
    lag: Lag,
    disk_failed: bool,
    leaving: bool,
    /// The disk was stale and has been wiped. The engine accepts no records until the next boot.
    disk_wiped: bool,
    wire_stats: WireStats,
    old_peers: OldPeers,
}

impl Gossip {
    /// Starts from the disk's records. The outputs list the admitted peers and announce this node to them.
    pub fn new(
        config: GossipConfig,
        mut boot: Boot,
        seed: Seed,
        now: Instant,
        wall: Wall,
        out: &mut GossipOutputs,
    ) -> Self {
        let me = config.me;
        let seed = seed.split("gossip");
        let has_records = !boot.records.is_empty();
        let headers = boot.records.iter().map(Record::id).filter(|id| id.kind == Kind::HEADER);
        let headers: Vec<RecordId> = headers.cloned().collect();
        let (state, roster, ops, needs_copy, downtime) = Self::restore(me, &mut boot, out);
        let (membership, is_shared) = Self::initial_membership(&config, &boot, &roster, has_records, seed, now);
        let mut rng = seed.split("links").rng();
        let timing = config.timing;
        // Wait a full period: after a power cut, all clocks may be equally wrong until they are set.
        let hours_at = now + timing.hours_period + Duration::from_secs(rng.below(timing.hours_period.as_secs().max(1)));
        let mut engine = Self {
            generation: boot.generation,
            now,
            wall_clock: WallClock::new(now, wall),
            booted: now,
            last_heard: now,
            links: Links::new(me, timing.dial_backoff, timing.dial_backoff_max),
            riders: Riders::new(timing.rider_rate, now),
            fresh: FreshRecords::new(timing.settle, now),
            limiter: RateLimiter::new(now),
            tree: Tree::default(),
            rng,
            inbox: VecDeque::new(),
            inbox_bytes: 0,
            inbox_at: now,
            spread: Vec::new(),
            spread_due: Instant::MAX,
            spread_last: Instant::ZERO,
            ops_due: if ops.is_empty() { Instant::MAX } else { now },
            ops,
            persist_seq: PersistSeq::default(),
            confirmed: PersistSeq::default(),
            waiting: VecDeque::new(),
            recent_batches: VecDeque::new(),
            catch_up: CatchUp::Sync,
            catch_up_since: now,
            agreed: BTreeSet::new(),
            needs_copy,
            walk: None,
            unwalked: Vec::new(),
            last_sync: None,
            syncs: 0,
            differs_since: None,
            differed_at: Instant::ZERO,
            changed_at: now,
            upkeep_at: now,
            hours_at,
            first_hours_at: Instant::MAX,
            ring_changed: true,
            rotating: false,
            ack_links: AckLinks::default(),
            unheard: Unheard::new(me, now, timing.first_contact),
            hop: Duration::from_millis(50),
            pushed: BTreeMap::new(),
            downtime: Downtime::new(downtime, now),
            proofs: BTreeMap::new(),
            copied: CopyProgress::default(),
            disk: DiskWatch::new(now),
            lag: Lag::default(),
            disk_failed: false,
            leaving: roster.is_removed(me),
            disk_wiped: false,
            wire_stats: WireStats::default(),
            old_peers: OldPeers::new(),
            config,
            state,
            roster,
            membership,
        };
        if boot.first || needs_copy || engine.has_no_state() {
            engine.catch_up = CatchUp::Copy { from: None };
            engine.state.begin_first_copy();
        }
        for id in &headers {
            engine.follow_version(id, out);
        }
        engine.start(boot.alive.is_empty(), is_shared, out);
        engine.finish(wall, out);
        engine
    }

    /// Handles one input and appends the resulting actions to `out`. Time must not go backwards.
    pub fn handle(&mut self, now: Instant, wall: Wall, input: GossipInput, out: &mut GossipOutputs) {
        if let Some(due) = self.next_deadline() {
            self.lag.record_start(now, due);
        }
        self.keep_time(now, wall);
        if !planted(Bug::SuspicionsIgnoreLag) {
            self.membership.lag = self.input_lag(self.now);
        }
        out.cost += 2;
        if self.disk_wiped && !matches!(input, GossipInput::Persisted(_) | GossipInput::PersistFailed(_)) {
            return;
        }
        match input {
            GossipInput::Packet { from, bytes } => self.on_packet(wall, from, &bytes, out),
            GossipInput::Refused { node } => self.membership.on_refused(self.now, node),
            GossipInput::Frame { link, frame } => self.on_frame(link, frame),
            GossipInput::Credit { link, bytes } => self.links.credit(link, bytes),
            GossipInput::LinkUp { link, peer, inbound } => self.link_up(link, peer, inbound, out),
            GossipInput::LinkDown { link, peer, reason: _ } => {
                self.finish_frames(wall, link, out);
                self.link_down(link, peer);
            }
            GossipInput::Located { node } => self.on_located(node),
            GossipInput::Expelled { by } => self.on_expelled(wall, by, out),
            GossipInput::Facts(facts) => self.on_facts(wall, facts, out),
            GossipInput::Deadline => {}
            GossipInput::Persisted(seq) => self.on_persisted(wall, seq, out),
            GossipInput::DiskFull => self.set_stall(Some(DiskStall::Full), out),
            GossipInput::PersistFailed(why) => self.on_persist_failed(&why, out),
        }
        self.finish(wall, out);
    }

    /// Ends every call: processes part of the inbox, runs due timers and emits pending output. Most calls have little
    /// to do, so cheap checks guard the steps.
    fn finish(&mut self, wall: Wall, out: &mut GossipOutputs) {
        self.state.correct_clock(wall);
        if self.inbox_due().is_some_and(|at| at <= self.now) {
            self.process_inbox(wall, out);
            self.lag.record_queue(self.now, !self.inbox.is_empty());
        }
        if self.membership.next_deadline().is_some_and(|at| at <= self.now) {
            self.membership.tick(self.now);
        }
        if !self.membership.outbox.events.is_empty() {
            self.emit_member_events(out);
        }
        if self.upkeep_at <= self.now {
            self.upkeep(wall, out);
            self.emit_member_events(out);
        }
        self.show_status_if_stalled(wall, out);
        if self.spread_due <= self.now {
            self.push_spread();
        }
        self.tick_tree();
        if !self.membership.outbox.sends.is_empty() {
            self.send_packets(wall, out);
        }
        if self.ops_due <= self.now {
            self.flush_persist(out);
        }
        self.feed_copies();
        if self.links.take_dirty() {
            self.links.pump(out);
        }
    }

    fn emit_member_events(&mut self, out: &mut GossipOutputs) {
        for (node, state, reason) in core::mem::take(&mut self.membership.outbox.events) {
            self.ring_changed = true;
            if state == MemberState::Alive {
                self.consider_dial(node);
                self.check_live_member(node, out);
            }
            out.event(GossipEvent::Member { node, state, reason });
        }
    }

    /// Announces this node to a member found at a new address, and allows dialling it at once.
    fn on_located(&mut self, node: NodeId) {
        if node != self.config.me && self.membership.is_member(node) {
            self.membership.announce(node);
            self.links.reset_backoff(self.now, node);
            self.upkeep_at = self.now;
        }
    }

    /// Schedules a dial to a member that became alive, if more links are needed.
    fn consider_dial(&mut self, node: NodeId) {
        // In a full mesh the lower id dials at once. The higher id dials only if no link comes up.
        if self.membership.size() <= FULL_MESH {
            let delay = if self.config.me < node { Duration::ZERO } else { Duration::from_secs(1) };
            self.links.reset_backoff(self.now + delay, node);
            self.upkeep_at = self.upkeep_at.min(self.now + delay);
        } else {
            self.links.reset_backoff_if_set(self.now, node);
            if self.links.outgoing(self.now) < upkeep::OUTGOING {
                self.upkeep_at = self.now;
            }
        }
    }

    /// When to call `handle` with `Deadline`, unless another input arrives first.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        if self.disk_wiped {
            return None;
        }
        let inbox = self.inbox_due().unwrap_or(Instant::MAX);
        let members = self.membership.next_deadline().unwrap_or(Instant::MAX);
        let spreading = self.spread_due.min(self.tree.next_deadline());
        Some(self.upkeep_at.min(self.ops_due).min(spreading).min(inbox).min(members))
    }

    /// Merges a record, then reports, persists and forwards the resulting changes.
    fn merge_record(&mut self, wall: Wall, record: Record, origin: Origin, out: &mut GossipOutputs) {
        // A record accepted after the wipe, even from the same frame, would become the next boot's whole state.
        if self.disk_wiped || self.is_premature(&record, origin) {
            return;
        }
        out.cost += 3;
        let link_id = if let Origin::Link(link) = origin { Some(link) } else { None };
        if self.state.is_left_behind_by(&record) {
            self.on_left_behind(out);
            return;
        }
        if self.is_header_of_duplicate(&record) {
            return self.on_same_generation(out);
        }
        if self.state.reveals_stale_copy(&record) {
            return self.restart_copy(link_id, out);
        }
        if origin == Origin::Copy && record.id().class != Class::OneWriter {
            self.copied.hashes.insert(record.hash());
        }
        let Merge::Changed { ids, persist } = self.state.merge(record.clone(), wall) else {
            self.on_superseded(&record);
            return;
        };
        out.cost += 3;
        self.changed_at = self.now;
        self.fresh.note(self.now, &record, link_id);
        self.tree.count_new(record.hash(), link_id);
        match origin {
            // This record is already on disk, so skip its slot. Also skip the slots of pending writes: voiding the
            // previous boot's records must not delete them.
            Origin::Own(_) => {
                let slot = record.slot();
                let is_there = |op: &PersistOp| matches!(op, PersistOp::Put(put) if put.slot() == slot);
                let rest = persist.into_iter().filter(|op| !is_there(op) && !self.is_slot_pending(op));
                self.persist_soon(rest.collect(), self.now);
            }
            Origin::Link(_) | Origin::Rider | Origin::Copy => {
                // Other nodes' single-writer records are only a cache: their authors can resend them.
                let is_cache = record.id().class == Class::OneWriter;
                let mut persist = persist;
                let is_newer = |own: &Record| own.id() == record.id() && supersedes(Some(&record), own);
                let is_overtaken = record.id().class == Class::GrowOnly && self.pending_own_records().any(is_newer);
                if is_overtaken || record.id().writer() == Some(self.config.me) {
                    // A record from our earlier boot, or an older fact, must not overwrite a pending write.
                    persist.retain(|op| !self.is_slot_pending(op));
                }
                self.persist_soon(persist, if is_cache { self.now + CACHE_PAUSE } else { self.now });
            }
        }
        for id in ids {
            self.follow_roster(&id, out);
            self.follow_version(&id, out);
            out.event(GossipEvent::Changed(id));
        }
        if origin != Origin::Copy && self.should_forward(&record, origin, out) {
            let times = (self.membership.size() + 1).ilog2() + 1;
            if self.membership.size() > FULL_MESH || !self.has_all_links() {
                self.riders.add(self.now, &record, times * 6 / 5);
            }
            self.spread_soon(record, origin);
        }
    }

    /// False if the record's author exceeds its rate limit. Anti-entropy then spreads the record instead: it is likely
    /// to be overwritten soon, and must not delay the records of other nodes.
    fn should_forward(&mut self, record: &Record, origin: Origin, out: &mut GossipOutputs) -> bool {
        let author = record.author().map(|author| author.node).filter(|node| *node != self.config.me);
        let Some(author) = author.filter(|_| !matches!(origin, Origin::Own(_))) else { return true };
        let passed = self.limiter.forward(self.now, author, record.bytes().len());
        if passed == Err(true) {
            let text = alloc::format!(
                "node {author} exceeds the write rate limit; its changes are delayed until anti-entropy"
            );
            Self::notice(NoticeLevel::Warn, text, out);
        }
        passed.is_ok()
    }

    /// Finishes this boot's full copy or first sync. `with` is `None` if no peer was available.
    fn finish_catch_up(&mut self, with: Option<NodeId>, out: &mut GossipOutputs) {
        if self.catch_up == CatchUp::Done {
            return;
        }
        let copied = core::mem::take(&mut self.copied).hashes;
        let is_copy = with.is_some() && matches!(self.catch_up, CatchUp::Copy { .. });
        if is_copy {
            let stale = self.state.drop_unconfirmed(&copied, self.needs_copy);
            self.apply_collected(stale, out);
            // Stagger the nodes by id.
            let jitter = Duration::from_secs(self.config.me.short() % FIRST_HOURS.as_secs());
            self.first_hours_at = self.now + FIRST_HOURS + jitter;
        }
        self.catch_up = CatchUp::Done;
        self.agreed.clear();
        // A node that found no peer runs without a full copy, and requests one when a peer appears.
        if is_copy || !self.needs_copy {
            self.complete_copy();
        }
        out.event(GossipEvent::Synced { with });
    }

    fn notice(level: NoticeLevel, text: String, out: &mut GossipOutputs) {
        out.event(GossipEvent::Notice(Notice { level, text }));
    }
}
