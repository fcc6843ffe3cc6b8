//! This node's own writes. They are staged, persisted in one commit, and only then merged, reported and spread.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use super::{Gossip, Origin};
use crate::canary::{Bug, planted};
use crate::contract::{
    DiskStall, FrameClass, GossipEvent, GossipOutput, GossipOutputs, LinkId, NoticeLevel, PersistOp, PersistSeq,
};
use crate::hlc::Hlc;
use crate::limits::{MAX_BATCH, MAX_CLOCK_AHEAD, MAX_KEY, MAX_RECORD, WRITE_RATE};
use crate::model::Requester;
use crate::time::{Duration, Instant, Wall};
use crate::wire::message::{Head, frame};
use crate::wire::{Kind, Record, RecordId, rehearsal};

/// The maximum number of recent batches that are kept for links that come up later.
const MAX_RECENT: usize = 16;
/// The maximum number of batches that are kept while writers wait for their acknowledgements.
const MAX_AWAITED: usize = 64;
/// While the disk is stalled, a peer's batch gets no acknowledgement if this many actions wait already.
const MAX_STALLED: usize = 256;
/// How long a batch counts as recent.
const RECENT: Duration = Duration::from_secs(30);
/// The most bytes that an envelope adds to key and payload, including a causal context of a thousand authors.
const ENVELOPE_ROOM: usize = 32 * 1_024;

/// The action to take once a persist request is confirmed.
#[derive(Debug)]
pub(super) enum AfterPersist {
    /// Merge this node's own records, which makes them visible.
    Own(Vec<Record>, Option<Hlc>),
    /// Acknowledge a peer's batch.
    Stored(LinkId, Hlc),
    /// The disk was wiped: make the shell restart above this generation.
    Dropped(crate::id::Generation),
}

/// Why a write was refused. A refused write changes nothing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WriteError {
    /// The disk failed earlier; the agent is about to stop.
    DiskFailed,
    /// The disk takes no writes at present.
    DiskStalled(DiskStall),
    /// The batch has too many values.
    TooMany {
        /// The number of values in the batch.
        given: usize,
    },
    /// A key or value is too large.
    TooLarge {
        /// The oversized record.
        id: RecordId,
        /// The size of key and value in bytes.
        bytes: usize,
    },
    /// Our clock is too far from the median of our peers' clocks.
    ClockOff {
        /// The size of the offset.
        by: Duration,
        /// True if ours is ahead.
        ahead: bool,
    },
    /// The node's write rate limit is exceeded, typically by a client that writes in a loop.
    TooFast {
        /// The time until another write is accepted.
        wait: Duration,
    },
    /// The node is leaving.
    Leaving,
}

impl WriteError {
    /// A human-readable description of the error.
    #[must_use]
    pub fn cause(&self) -> String {
        match self {
            Self::DiskFailed => "this node's disk failed".into(),
            Self::DiskStalled(DiskStall::Full) => "this node's disk is full".into(),
            Self::DiskStalled(DiskStall::Hung) => "this node's disk does not answer".into(),
            Self::TooMany { given } => format!("{given} values in one batch"),
            Self::TooLarge { id, bytes } => format!("{id:?} has {bytes} bytes"),
            Self::ClockOff { by, ahead } => {
                let side = if *ahead { "ahead of" } else { "behind" };
                format!("this node's clock is {} s {side} its peers'", by.as_secs())
            }
            Self::TooFast { .. } => {
                let rate = WRITE_RATE / 1_024;
                format!("writes to this node exceed its limit of {rate} KiB a second")
            }
            Self::Leaving => "this node is leaving the cluster".into(),
        }
    }

    /// A human-readable hint on how to fix the error.
    #[must_use]
    pub fn remedy(&self) -> String {
        match self {
            Self::DiskFailed => "write to another node, then check this node's log".into(),
            Self::DiskStalled(DiskStall::Full) => "make room on it, or write to another node".into(),
            Self::DiskStalled(DiskStall::Hung) => "check the disk, or write to another node".into(),
            Self::TooMany { .. } => format!("at most {MAX_BATCH} can be written at once: split the stack"),
            Self::TooLarge { .. } => format!("the limit is {} bytes, {MAX_KEY} for a key", MAX_RECORD - ENVELOPE_ROOM),
            Self::ClockOff { .. } => "set it (NTP), or write to another node".into(),
            Self::TooFast { wait } => format!(
                "try again in {} s, put several changes into one deploy, or stop the client that writes in a loop",
                wait.as_secs() + 1
            ),
            Self::Leaving => "write to another node".into(),
        }
    }
}

impl fmt::Display for WriteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.cause(), self.remedy())
    }
}

impl core::error::Error for WriteError {}

/// A wall clock that jumps by more than this many milliseconds was set.
const JUMP: u64 = 1_000;

/// Tracks the wall clock against the monotonic clock.
#[derive(Debug)]
pub(super) struct WallClock {
    /// The wall clock minus the monotonic clock, in milliseconds.
    ahead: i64,
    /// The time of the last jump, or the boot time.
    pub(super) steady_since: Instant,
}

impl WallClock {
    pub(super) fn new(now: Instant, wall: Wall) -> Self {
        Self { ahead: wall.0.wrapping_sub(now.as_millis()).cast_signed(), steady_since: now }
    }

    /// Records the current time. Returns true if the clock was set or the host was suspended since the last call.
    fn detect_jump(&mut self, now: Instant, wall: Wall) -> bool {
        let shown = Self::new(now, wall);
        let is_set = shown.ahead.abs_diff(self.ahead) > JUMP;
        self.ahead = shown.ahead;
        if is_set {
            self.steady_since = now;
        }
        is_set
    }
}

impl Gossip {
    /// Writes a client's batch of desired state with one timestamp and one commit. It is acknowledged by `Durable`,
    /// then by `Stored` for each peer.
    ///
    /// # Errors
    /// Returns a [`WriteError`] without changing anything.
    pub fn write(
        &mut self,
        now: Instant,
        wall: Wall,
        asker: &Requester,
        writes: Vec<(RecordId, Option<Vec<u8>>)>,
        out: &mut GossipOutputs,
    ) -> Result<(Hlc, PersistSeq), WriteError> {
        self.keep_time(now, wall);
        self.check_batch(&writes)?;
        if let Some(stall) = self.disk_stall() {
            return Err(WriteError::DiskStalled(stall));
        }
        let median = self.membership.median_offset().unwrap_or(0);
        let by = Duration::from_millis(median.unsigned_abs());
        if by > MAX_CLOCK_AHEAD {
            return Err(WriteError::ClockOff { by, ahead: median < 0 });
        }
        self.write_at(wall, asker, writes, out)
    }

    /// Writes desired state that only this node can provide, even if its clock is off or its disk is stalled. The
    /// timestamp is chosen as in [`Gossip::publish`].
    ///
    /// # Errors
    /// Returns a [`WriteError`] without changing anything.
    pub fn write_internal(
        &mut self,
        now: Instant,
        wall: Wall,
        writes: Vec<(RecordId, Option<Vec<u8>>)>,
        out: &mut GossipOutputs,
    ) -> Result<(Hlc, PersistSeq), WriteError> {
        self.keep_time(now, wall);
        self.check_batch(&writes)?;
        let wall = self.time_to_stamp(wall);
        self.write_at(wall, &Requester::default(), writes, out)
    }

    fn write_at(
        &mut self,
        wall: Wall,
        asker: &Requester,
        writes: Vec<(RecordId, Option<Vec<u8>>)>,
        out: &mut GossipOutputs,
    ) -> Result<(Hlc, PersistSeq), WriteError> {
        self.check_rate(&writes, out)?;
        let writes = rehearsal::rewrite_batch(self.config.wire, &self.state, writes);
        let (hlc, records) = self.state.stage_desired(wall, asker, &writes);
        Ok((hlc, self.persist_own(records, Some(hlc), out)))
    }

    fn check_rate(
        &mut self,
        writes: &[(RecordId, Option<Vec<u8>>)],
        out: &mut GossipOutputs,
    ) -> Result<(), WriteError> {
        let bytes = writes.iter().map(|(id, payload)| id.key.len() + payload.as_ref().map_or(0, Vec::len)).sum();
        self.limiter.write(self.now, writes.len(), bytes).map_err(|(wait, is_news)| {
            let error = WriteError::TooFast { wait };
            if is_news {
                Self::notice(NoticeLevel::Warn, format!("a write was refused: {error}"), out);
            }
            error
        })
    }

    fn check_batch(&self, writes: &[(RecordId, Option<Vec<u8>>)]) -> Result<(), WriteError> {
        if self.disk_failed {
            return Err(WriteError::DiskFailed);
        }
        if self.leaving {
            return Err(WriteError::Leaving);
        }
        // Deletions do not count: they are small, and a batch must be able to delete everything that exists.
        let given = writes.iter().filter(|(_, payload)| payload.is_some()).count();
        if given > MAX_BATCH {
            return Err(WriteError::TooMany { given });
        }
        for (id, payload) in writes {
            let bytes = id.key.len() + payload.as_ref().map_or(0, Vec::len);
            if id.key.len() > MAX_KEY || bytes > MAX_RECORD - ENVELOPE_ROOM {
                return Err(WriteError::TooLarge { id: id.clone(), bytes });
            }
        }
        Ok(())
    }

    /// Updates the current time. If the wall clock jumped, discards the peers' recorded clock offsets. In a cluster of
    /// hundreds, these stale offsets would otherwise outvote the new ones for minutes.
    pub(super) fn keep_time(&mut self, now: Instant, wall: Wall) {
        self.now = now.max(self.now);
        if self.wall_clock.detect_jump(now, wall) {
            self.membership.forget_offsets();
            // An hour closed under a wrong clock stays closed, so wait to hear from a peer first.
            let heard_by = self.now + self.config.timing.first_contact;
            self.hours_at = self.hours_at.max(heard_by);
            self.first_hours_at = self.first_hours_at.max(heard_by);
        }
    }

    /// The wall time for records that this node writes on its own initiative. If our clock is ahead, this is the median
    /// of all clocks, so that our timestamps do not pull other nodes into the future.
    pub(super) fn time_to_stamp(&mut self, wall: Wall) -> Wall {
        let wall = wall.min(self.median_wall(wall));
        self.state.correct_clock(wall);
        wall
    }

    /// Publishes this node's actual state (header, allocations, refusals) in one commit. `None` writes a tombstone.
    pub fn publish(
        &mut self,
        now: Instant,
        wall: Wall,
        records: Vec<(RecordId, Option<Vec<u8>>)>,
        out: &mut GossipOutputs,
    ) -> PersistSeq {
        self.keep_time(now, wall);
        let wall = self.time_to_stamp(wall);
        let records = rehearsal::rewrite_batch(self.config.wire, &self.state, records);
        let stage = |(id, payload): (RecordId, Option<Vec<u8>>)| self.state.stage_actual(wall, id, payload.as_deref());
        let records = records.into_iter().map(stage).collect();
        let seq = self.persist_own(records, None, out);
        self.show_status_if_stalled(wall, out);
        seq
    }

    /// Writes a fact, such as an admission or a removal.
    pub fn write_fact(
        &mut self,
        now: Instant,
        wall: Wall,
        id: RecordId,
        payload: Vec<u8>,
        out: &mut GossipOutputs,
    ) -> (Hlc, PersistSeq) {
        self.keep_time(now, wall);
        let wall = self.time_to_stamp(wall);
        let written = rehearsal::rewrite_batch(self.config.wire, &self.state, Vec::from([(id.clone(), Some(payload))]));
        let payload = written.into_iter().find_map(|(_, payload)| payload).unwrap_or_default();
        let record = self.state.stage_fact(wall, id, &payload);
        let hlc = record.hlc();
        (hlc, self.persist_own(Vec::from([record]), Some(hlc), out))
    }

    /// Sends a goodbye, so that peers mark this node as left without a suspicion. Execute `out`, then exit.
    pub fn leave(&mut self, now: Instant, wall: Wall, out: &mut GossipOutputs) {
        self.now = now.max(self.now);
        self.leaving = true;
        let goodbye = frame(Head::Goodbye);
        for id in self.links.ids() {
            self.links.queue(id, FrameClass::Control, goodbye.clone());
        }
        self.membership.leave();
        self.send_packets(wall, out);
        self.links.pump(out);
    }

    pub(super) fn persist_own(
        &mut self,
        records: Vec<Record>,
        hlc: Option<Hlc>,
        out: &mut GossipOutputs,
    ) -> PersistSeq {
        // Flush earlier merges first, which also keeps their pending acknowledgements in order.
        self.flush_persist(out);
        out.cost += 5 * records.len() as u64;
        let journaled = |r: &&Record| r.id().kind != Kind::ALLOCATION || !planted(Bug::ClaimsUnjournaled);
        let ops = records.iter().filter(journaled).cloned().map(PersistOp::Put).collect();
        let seq = self.persist(ops, out);
        for record in records.iter().filter(|_| planted(Bug::ToldBeforeDisk)) {
            self.merge_record(Wall(0), record.clone(), Origin::Own(hlc), out);
        }
        self.waiting.push_back((seq, AfterPersist::Own(records, hlc)));
        seq
    }

    /// True if a pending write of this node targets the same slot as `op`.
    pub(super) fn is_slot_pending(&self, op: &PersistOp) -> bool {
        let slot = op.slot();
        self.pending_own_records().any(|own| own.slot() == slot)
    }

    /// This node's records that are being persisted.
    pub(super) fn pending_own_records(&self) -> impl Iterator<Item = &Record> {
        let own = self.waiting.iter().filter_map(|(_, waiting)| match waiting {
            AfterPersist::Own(records, _) => Some(records),
            AfterPersist::Stored(..) | AfterPersist::Dropped(_) => None,
        });
        own.flatten()
    }

    pub(super) fn persist_soon(&mut self, ops: Vec<PersistOp>, due: Instant) {
        if !ops.is_empty() && !self.disk_failed {
            self.ops.extend(ops);
            self.ops_due = self.ops_due.min(due);
        }
    }

    pub(super) fn persist(&mut self, ops: Vec<PersistOp>, out: &mut GossipOutputs) -> PersistSeq {
        self.persist_seq.0 += 1;
        self.lag.record_request(self.now, self.persist_seq);
        out.push(GossipOutput::Persist { seq: self.persist_seq, ops });
        self.persist_seq
    }

    /// Emits one persist request for all pending changes from merges.
    pub(super) fn flush_persist(&mut self, out: &mut GossipOutputs) {
        self.ops_due = Instant::MAX;
        if !self.ops.is_empty() && !self.disk_failed {
            let ops = core::mem::take(&mut self.ops);
            self.persist(ops, out);
        }
    }

    /// Acknowledges a peer's batch once everything merged so far is on disk.
    pub(super) fn acknowledge(&mut self, link: LinkId, hlc: Hlc, out: &mut GossipOutputs) {
        if planted(Bug::StoredBeforeDisk) {
            return self.send_stored(link, hlc);
        }
        self.flush_persist(out);
        let pending = self.waiting.back().map(|(seq, _)| *seq);
        if pending.is_none() && self.confirmed >= self.persist_seq {
            self.send_stored(link, hlc);
        } else if self.disk_stall().is_none() || self.waiting.len() < MAX_STALLED {
            self.waiting.push_back((self.persist_seq, AfterPersist::Stored(link, hlc)));
        }
    }

    fn send_stored(&mut self, link: LinkId, hlc: Hlc) {
        self.links.queue(link, FrameClass::Control, frame(Head::Stored(hlc)));
    }

    pub(super) fn on_persisted(&mut self, wall: Wall, seq: PersistSeq, out: &mut GossipOutputs) {
        self.confirmed = self.confirmed.max(seq);
        self.lag.record_confirmation(self.now, self.confirmed, self.persist_seq);
        while self.waiting.front().is_some_and(|(waits_for, _)| *waits_for <= seq) {
            let Some((own_seq, waiting)) = self.waiting.pop_front() else { break };
            match waiting {
                // The wipe may have deleted these pending writes, so do not report or acknowledge them.
                AfterPersist::Own(..) | AfterPersist::Stored(..) if self.disk_wiped => {}
                AfterPersist::Own(records, hlc) => {
                    self.merge_own(wall, &records, hlc, out);
                    out.event(GossipEvent::Durable { seq: own_seq, hlc });
                    if let Some(hlc) = hlc {
                        self.pushed.insert(hlc, self.now);
                        self.recent_batches.push_back((self.now, hlc, records));
                    }
                }
                AfterPersist::Stored(link, hlc) => self.send_stored(link, hlc),
                AfterPersist::Dropped(newest) => out.event(GossipEvent::DiskIsStale { newest }),
            }
        }
        self.record_disk_progress(out);
        self.forget_recent();
    }

    /// Makes a batch of this node's records visible.
    pub(super) fn merge_own(&mut self, wall: Wall, records: &[Record], hlc: Option<Hlc>, out: &mut GossipOutputs) {
        // Merge the header last: it voids the previous boot's records, so the rest of the batch must already be in
        // place.
        let (headers, rest): (Vec<_>, Vec<_>) = records.iter().partition(|r| r.id().kind == Kind::HEADER);
        for record in rest.into_iter().chain(headers) {
            self.merge_record(wall, record.clone(), Origin::Own(hlc), out);
        }
    }

    /// Drops this node's batches that are neither recent nor awaited.
    fn forget_recent(&mut self) {
        while let Some((at, hlc, _)) = self.recent_batches.front() {
            let is_old = self.recent_batches.len() > MAX_RECENT || *at + RECENT < self.now;
            let is_awaited =
                self.ack_links.oldest.is_some_and(|since| *hlc >= since) && self.recent_batches.len() <= MAX_AWAITED;
            if !is_old || is_awaited {
                return;
            }
            self.recent_batches.pop_front();
        }
    }

    pub(super) fn on_persist_failed(&mut self, why: &str, out: &mut GossipOutputs) {
        self.disk_failed = true;
        self.waiting.clear();
        Self::notice(NoticeLevel::Error, format!("the disk failed: {why}"), out);
        out.event(GossipEvent::Fatal(
            "the disk failed, so this node cannot accept writes or start replicas: ".to_string() + why,
        ));
    }
}
