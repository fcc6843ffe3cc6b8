//! Starts calls of different cores early, so that a pool of threads makes them side by side.
//!
//! The world still handles its events one at a time, in their order. A host affects another only after a network
//! latency. So within that *window*, the first event of each host already determines its core's next call.
//!
//! This module only predicts. [`CoreSlot`](crate::world::core_slot::CoreSlot) notices a wrong prediction.

use dunlin_core::contract::Input;
use dunlin_gossip::contract::{GossipInput, LinkId};

use crate::world::World;
use crate::world::core_slot::Call;
use crate::world::event::Event;
use crate::world::host::Host;
use crate::world::net::HostNo;
use crate::world::queue::{MS, Nanos, Position};

/// The longest window. Events that read all cores, such as a process's exit, rarely follow their cause sooner.
const MAX_WINDOW: Nanos = MS;
/// The virtual time over which the load is measured.
const REVIEW_PERIOD: Nanos = MS;
/// The most events that are scouted, for each thread. With more, fewer of them are the first of their host.
const EVENTS_PER_THREAD: usize = 16;

/// The state of a world that runs on several threads.
#[derive(Debug)]
pub(crate) struct Lookahead {
    max_scouted: usize,
    /// The work in one period from which calls start early.
    busy_work: u64,
    /// The position of each host's last scouted event.
    last_scouted: Vec<Position>,
    window: Nanos,
    review_at: Nanos,
    work_at_review: u64,
    was_busy: bool,
    /// The number of calls that have started early.
    pub(crate) early_calls: u64,
}

impl World {
    /// Lets the world use the pool that the current thread belongs to, whenever its cores do `busy_work` in a period.
    pub(crate) fn use_pool(&mut self, busy_work: u64) {
        self.lookahead = Some(Lookahead {
            max_scouted: EVENTS_PER_THREAD * rayon_core::current_num_threads(),
            busy_work,
            last_scouted: vec![Position::default(); self.hosts.len()],
            window: self.net.min_latency().min(MAX_WINDOW),
            review_at: 0,
            work_at_review: 0,
            was_busy: false,
            early_calls: 0,
        });
    }

    /// Handles the events whose calls may have started, and starts no further call early.
    pub(crate) fn leave_pool(&mut self) {
        self.lookahead = None;
        while self.queue.count_scouted() > 0 {
            self.handle_next(Nanos::MAX);
        }
    }

    /// Shortens the window if a step of the timeline has shortened the latency.
    pub(super) fn update_window(&mut self) {
        if let Some(lookahead) = &mut self.lookahead {
            lookahead.window = self.net.min_latency().min(MAX_WINDOW);
        }
    }

    /// Scouts the next events up to `until`, and starts the calls that they are certain to make.
    pub(super) fn look_ahead(&mut self, until: Nanos) {
        let Some(lookahead) = &mut self.lookahead else { return };
        if !lookahead.is_busy(self.now, self.work) {
            return;
        }
        let Some(first) = self.queue.next_at() else { return };
        let next_sample = self.recorder.as_ref().map_or(Nanos::MAX, |recorder| recorder.next_at());
        let end = first.saturating_add(lookahead.window).min(next_sample);
        let max_scouted = lookahead.max_scouted;

        while self.queue.count_scouted() < max_scouted {
            let Some((position, event)) = self.queue.peek_unscouted() else { return };
            let at = position.time();
            if at >= end || at > until {
                return;
            }
            let Some(no) = event.sole_host() else { return };
            // This thread makes the call of the very next event itself.
            self.scout_next(no, at > first);
        }
    }

    /// Scouts one event of host `no`. If it is that host's first, its call may start.
    fn scout_next(&mut self, no: HostNo, may_start: bool) {
        let Some((position, event)) = self.queue.peek_unscouted() else { return };
        let Some(lookahead) = &self.lookahead else { return };
        let last = lookahead.last_scouted[no as usize];
        let is_first_of_host = last <= self.queue.position();
        let host = &self.hosts[no as usize];
        let call = if may_start && is_first_of_host { self.predict_call(host, event, position.time()) } else { None };
        self.queue.mark_scouted();

        let Some(lookahead) = &mut self.lookahead else { return };
        lookahead.last_scouted[no as usize] = position.max(last);
        if let Some(call) = call {
            lookahead.early_calls += 1;
            self.hosts[no as usize].node.call_early(call);
        }
    }

    /// The call that a host's first event makes at its time `at`. `None` if it makes none, or a rare one.
    fn predict_call(&self, host: &Host, event: &Event, at: Nanos) -> Option<Call> {
        if !host.is_on || host.paused_until.max(host.busy_until) > at || host.deferred_dials > 0 {
            return None;
        }
        let now = host.clock.local(at);
        let is_due = host.armed == Some(at) && host.due.is_some_and(|due| due <= now);
        let (input, has_backlog) = match event {
            Event::Deadline { .. } if is_due => (Input::Deadline, !host.backlog.is_empty()),
            Event::Turn { .. } if host.turn == Some(at) => {
                (self.predict_input(host, host.backlog.front()?)?, host.backlog.len() > 1)
            }
            _ if host.backlog.is_empty() => (self.predict_input(host, event)?, false),
            _ => return None,
        };
        Some(Call { now, wall: host.clock.wall(at), has_backlog, input })
    }

    /// The input that an event gives a free agent.
    fn predict_input(&self, host: &Host, event: &Event) -> Option<Input> {
        match event {
            Event::Packet { seal, bytes, .. } if seal.keys == self.faults.keys => {
                Some(Input::Gossip(GossipInput::Packet { from: seal.by, bytes: bytes.clone() }))
            }
            Event::Frame { link: number, frame, .. } => {
                let link = self.net.links.get(*number)?;
                let end = link.end_of(host.no);
                let is_held = !link.held[end].is_empty() || self.net.is_partitioned(link.ends[0], link.ends[1]);
                let input = || Input::Gossip(GossipInput::Frame { link: LinkId(*number), frame: frame.clone() });
                (link.open[end] && !is_held).then(input)
            }
            Event::Synced { sync, .. } if *sync == host.disk.sync && !host.disk.full && !host.disk.fails => {
                Some(Input::Gossip(GossipInput::Persisted(host.disk.last_in_progress()?)))
            }
            Event::Report { boot, event, .. } if *boot == host.boot => Some(Input::Driver(host.refresh(event.clone()))),
            _ => None,
        }
    }
}

impl Lookahead {
    /// True if the cores have done enough work in this period or the last one.
    fn is_busy(&mut self, now: Nanos, work: u64) -> bool {
        let is_enough = work - self.work_at_review >= self.busy_work;
        if now >= self.review_at {
            self.was_busy = is_enough;
            self.work_at_review = work;
            self.review_at = now + REVIEW_PERIOD;
        }
        is_enough || self.was_busy
    }
}
