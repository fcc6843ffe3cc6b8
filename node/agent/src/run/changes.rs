//! Computes the changes once for all viewers, inside the agent's loop.
//!
//! A *pass* brings the [`Feed`] up to date in short slices, and then sends the changed rows to the viewers as one
//! batch. After a pass, the hub pauses in proportion to what the pass cost. Without viewers it computes nothing.

pub(crate) mod backlog;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use backlog::{Backlog, Batch};
use dunlin_core::Node;
use dunlin_core::query::feed::{Feed, RowsByTopic, Topic};
use dunlin_gossip::time::Instant;
use dunlin_host::clock;
use tokio::sync::{broadcast, oneshot};

use crate::status::events::{self, EventLog};

/// The longest duration of a slice. After a slice, the hub yields the loop to other work for the same time.
const SLICE: Duration = Duration::from_millis(4);
/// After this many slices a pass ignores newer changes, so that it ends even if the cluster keeps changing.
const MAX_CATCHING_UP: u32 = 64;
/// The pause after a pass is this multiple of the pass's duration. That limits the load to 0.5% of a CPU core.
const PAUSE_FACTOR: u32 = 200;
/// The shortest pause, which lets the changes of one moment share a batch.
const SHORTEST_PAUSE: Duration = Duration::from_millis(25);
/// The longest pause. If passes take more than 5 ms, the CPU load rises instead of the delay.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// How often the rows that depend on time or on free capacity are rebuilt (a *recheck*).
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How often all rows are rebuilt (a *sweep*). This repairs rows that changed in a way that the feed does not track.
const SWEEP_INTERVAL: Duration = Duration::from_secs(120);
/// An expensive recheck or sweep is repeated only after this multiple of its cost.
const REBUILD_FACTOR: u32 = 1_000;
/// How long the rows and the backlog outlast the last viewer, so that it can resume.
const LINGER: Duration = Duration::from_secs(60);
/// How many batches a viewer may lag behind before it has to subscribe again.
const LAG: usize = 16;

/// The rows that a new viewer gets first.
#[derive(Debug)]
pub(crate) enum Start {
    /// All rows, which replace those that the viewer has.
    Reset(RowsByTopic),
    /// The batches that the viewer has missed.
    Resume(Vec<Arc<Batch>>),
}

/// The answer to a new viewer.
#[derive(Debug)]
pub(crate) struct Subscription {
    pub(crate) start: Start,
    /// The id of the state that `start` leads to.
    pub(crate) id: String,
    pub(crate) batches: broadcast::Receiver<Arc<Batch>>,
}

/// A viewer that waits for its subscription, with the id of the last state that it has.
pub(crate) type Newcomer = (Option<String>, oneshot::Sender<Subscription>);

/// A pass in progress.
#[derive(Debug, Default)]
struct Pass {
    slices: u32,
    spent: Duration,
    is_recheck: bool,
    is_sweep: bool,
    /// The viewers that are subscribed when this pass ends. The pass includes all changes made before they asked.
    newcomers: Vec<Newcomer>,
}

/// The state that exists only while there are viewers, and shortly after.
#[derive(Debug)]
struct Active {
    feed: Feed,
    backlog: Backlog,
    pass: Option<Pass>,
    /// The earliest time of the next slice.
    paused_until: Instant,
    recheck_at: Instant,
    sweep_at: Instant,
    /// When a viewer was last seen.
    viewed_at: Instant,
    /// The number of events that the feed has seen.
    events_seen: u64,
    /// The keys of the event rows, oldest first.
    event_keys: VecDeque<String>,
}

/// The source of all change streams of an agent.
#[derive(Debug)]
pub(crate) struct Hub {
    batches: broadcast::Sender<Arc<Batch>>,
    newcomers: Vec<Newcomer>,
    active: Option<Box<Active>>,
}

impl Hub {
    pub(crate) fn new() -> Self {
        Self { batches: broadcast::channel(LAG).0, newcomers: Vec::new(), active: None }
    }

    /// Adds a viewer. It gets its answer at the end of a pass, which starts at once.
    pub(crate) fn subscribe(&mut self, newcomer: Newcomer) {
        self.newcomers.retain(|(_, back)| !back.is_closed());
        self.newcomers.push(newcomer);
    }

    /// When [`Hub::run`] has work to do.
    pub(crate) fn next_deadline(&self, node: &Node, events: &EventLog) -> Option<Instant> {
        let Some(active) = &self.active else { return (!self.newcomers.is_empty()).then_some(Instant::ZERO) };
        Some(if active.pass.is_some() {
            active.paused_until
        } else if !self.newcomers.is_empty() {
            Instant::ZERO
        } else if self.batches.receiver_count() == 0 {
            active.viewed_at + LINGER
        } else if node.is_touched() || events.count() > active.events_seen {
            active.paused_until
        } else {
            active.recheck_at.min(active.sweep_at).max(active.paused_until)
        })
    }

    /// Works for one slice, if one is due.
    pub(crate) fn run(&mut self, node: &mut Node, events: &EventLog) {
        let Some(due) = self.next_deadline(node, events) else { return };
        let now = clock::now();
        let is_viewed = self.batches.receiver_count() > 0 || !self.newcomers.is_empty();
        if let Some(active) = self.active.as_mut().filter(|_| is_viewed) {
            active.viewed_at = now;
        }
        if now < due {
            return;
        }
        if !is_viewed && self.active.as_ref().is_some_and(|active| active.pass.is_none()) {
            self.active = None;
            return node.stop_tracking();
        }
        let active = self.active.get_or_insert_with(|| Box::new(Active::new(node, now)));
        let mut pass = active.pass.take().unwrap_or_else(|| active.begin_pass(node, now));
        if pass.slices < MAX_CATCHING_UP {
            let touched = node.take_touched();
            active.feed.mark(node, touched);
            pass.newcomers.append(&mut self.newcomers);
        }
        let wall = clock::wall();
        let mut has_more = true;
        while has_more && clock::now().since(now) < SLICE {
            has_more = active.feed.step(node, wall);
        }
        // The slice can be over before its first step, if this thread was descheduled.
        has_more = has_more && active.feed.step(node, wall);
        let end = clock::now();
        pass.slices += 1;
        pass.spent += end.since(now);
        if has_more {
            active.pass = Some(pass);
            active.paused_until = end + end.since(now).min(LONGEST_PAUSE);
        } else {
            active.copy_events(events);
            active.schedule_after(&pass, end);
            active.publish(pass.newcomers, &self.batches);
        }
    }
}

impl Active {
    fn new(node: &Node, now: Instant) -> Self {
        Self {
            feed: Feed::default(),
            backlog: Backlog::new(format!("{}-{}", node.view().me(), clock::wall().0)),
            pass: None,
            paused_until: now,
            recheck_at: now,
            sweep_at: now,
            viewed_at: now,
            events_seen: 0,
            event_keys: VecDeque::new(),
        }
    }

    fn begin_pass(&mut self, node: &Node, now: Instant) -> Pass {
        let is_sweep = self.sweep_at <= now;
        let is_recheck = self.recheck_at <= now;
        if is_sweep {
            self.feed.mark_all(node);
        } else if is_recheck {
            self.feed.mark_unsettled(node);
        }
        Pass { is_sweep, is_recheck, ..Pass::default() }
    }

    fn schedule_after(&mut self, pass: &Pass, now: Instant) {
        let rest = pass.spent * REBUILD_FACTOR;
        if pass.is_sweep {
            self.sweep_at = now + rest.max(SWEEP_INTERVAL);
            self.recheck_at = now + RECHECK_INTERVAL;
        } else if pass.is_recheck {
            self.recheck_at = now + rest.clamp(RECHECK_INTERVAL, SWEEP_INTERVAL);
        }
        self.paused_until = now + (pass.spent * PAUSE_FACTOR).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
    }

    /// Adds the new events as rows, and deletes those that the log has dropped.
    fn copy_events(&mut self, events: &EventLog) {
        for (number, row) in events.since(self.events_seen) {
            let key = format!("{number:012}");
            self.feed.tables().put(Topic::Events, &key, row);
            self.event_keys.push_back(key);
        }
        self.events_seen = events.count();
        let dropped = self.event_keys.len().saturating_sub(events::KEPT);
        self.event_keys.drain(..dropped).for_each(|key| self.feed.tables().delete(Topic::Events, &key));
    }

    /// Sends the changed rows to the viewers, and answers the newcomers.
    fn publish(&mut self, newcomers: Vec<Newcomer>, batches: &broadcast::Sender<Arc<Batch>>) {
        let changes = self.feed.tables().take_changes();
        if !changes.is_empty() {
            let _nobody_views = batches.send(self.backlog.push(changes));
        }
        for (since, back) in newcomers {
            let missed = since.and_then(|since| self.backlog.after(&since));
            let start = missed.map_or_else(|| Start::Reset(self.feed.tables().rows().clone()), Start::Resume);
            let _gone = back.send(Subscription { start, id: self.backlog.last_id(), batches: batches.subscribe() });
        }
    }
}
