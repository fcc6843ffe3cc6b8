//! Holds back the events for an agent that is paused or still busy with an earlier event.
//!
//! The events wait in the host's own backlog, and only the first has an entry in the event queue. In a cluster of a
//! thousand, a ten-second pause collects thousands of messages. Without the backlog, all of them would be queued again
//! each time the agent handles one.
//!
//! Events keep their order of arrival, with two exceptions: deadlines bypass the backlog, and frames that a cut held
//! back go to its front.

use crate::world::World;
use crate::world::event::Event;
use crate::world::net::HostNo;
use crate::world::queue::Nanos;

impl World {
    /// Returns the event if it can be handled now. Otherwise defers it.
    pub(crate) fn defer_if_busy(&mut self, event: Event) -> Option<Event> {
        if let Event::Turn { host } = event {
            return self.pop_backlog(host);
        }
        let Some(no) = event.agent() else { return self.defer_if_suspended(event) };
        let host = &mut self.hosts[no as usize];
        let until = host.paused_until.max(host.busy_until);
        let is_deadline = matches!(event, Event::Deadline { .. });
        if until <= self.now && (is_deadline || host.backlog.is_empty()) {
            return Some(event);
        }
        if is_deadline && host.armed != Some(self.now) {
            return None;
        }
        if host.paused_until > self.now {
            self.faults.count_effect(if host.clock.suspended_until > self.now { "suspend" } else { "pause" });
        }
        if is_deadline {
            host.armed = Some(until);
            self.queue.push(until, event);
        } else {
            if let Event::DialEnds { to, .. } = event {
                self.hosts[to as usize].deferred_dials += 1;
            }
            self.hosts[no as usize].backlog.push_back(event);
            self.schedule_turn(no);
        }
        None
    }

    /// Returns the event, unless its host is suspended. In that case it is queued again for when the host resumes.
    fn defer_if_suspended(&mut self, event: Event) -> Option<Event> {
        let wakes = event.machine().map_or(0, |no| self.hosts[no as usize].clock.suspended_until);
        if wakes <= self.now {
            return Some(event);
        }
        self.queue.push(wakes, event);
        None
    }

    /// Puts events at the front of an agent's backlog, in order, because they were sent earlier.
    pub(crate) fn prepend_backlog(&mut self, no: HostNo, events: impl DoubleEndedIterator<Item = Event>) {
        let host = &mut self.hosts[no as usize];
        events.rev().for_each(|event| host.backlog.push_front(event));
        self.schedule_turn(no);
    }

    /// Takes the first event of an agent's backlog, if the agent is free.
    fn pop_backlog(&mut self, no: HostNo) -> Option<Event> {
        let host = &mut self.hosts[no as usize];
        if host.turn != Some(self.now) {
            return None;
        }
        host.turn = None;
        let is_free = host.paused_until.max(host.busy_until) <= self.now;
        let next = if is_free { host.backlog.pop_front() } else { None };
        if let Some(Event::DialEnds { to, .. }) = next {
            let peer = &mut self.hosts[to as usize];
            peer.deferred_dials = peer.deferred_dials.saturating_sub(1);
        }
        // The next turn is queued for the current time. It is later postponed by the time that this event takes.
        self.schedule_turn(no);
        next
    }

    /// Queues a turn for the first event of an agent's backlog, unless one is queued already.
    fn schedule_turn(&mut self, no: HostNo) {
        let host = &mut self.hosts[no as usize];
        let at: Nanos = host.paused_until.max(host.busy_until).max(self.now);
        if !host.backlog.is_empty() && host.turn.is_none_or(|turn| at < turn || turn < self.now) {
            host.turn = Some(at);
            self.queue.push(at, Event::Turn { host: no });
        }
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::scenario;
    use crate::world::queue::SECOND;

    /// Requeueing every waiting message for each handled one would take two million pushes here.
    #[test]
    fn backlog_costs_linear_number_of_queue_pushes() {
        let text = "name: x\nabout: y\nhosts: 2\nservices: []\ntimeline: []\nsettle: 1s\nend: 60s\n";
        let scenario = scenario::parse("x", text).expect("the scenario parses");
        let mut world = World::new(std::sync::Arc::new(scenario), Seed(1));
        world.advance(5 * SECOND);
        world.hosts[0].paused_until = world.now + 10 * SECOND;
        for n in 0..2_000 {
            let at = world.now + SECOND + n;
            world.queue.push(at, Event::Refused { to: 0, about: 1 });
        }
        world.advance(9 * SECOND);
        let before = world.queue.pushed();
        let waiting = world.hosts[0].backlog.len();
        assert!(waiting >= 2_000, "{waiting} wait");
        world.advance(2 * SECOND);
        assert!(world.hosts[0].backlog.is_empty());
        let pushed = world.queue.pushed() - before;
        assert!(pushed < 10_000, "{pushed} events for {waiting} that waited");
    }
}
