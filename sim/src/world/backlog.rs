//! What waits for an agent that stands still, or still computes what came before.
//!
//! It waits in its host's own line, of which only the first has an entry in the queue: an agent that stood still for ten seconds
//! among a thousand finds thousands of messages, and would put all of them into the queue again for each that it takes.
//!
//! Never: another order than that in which things came, save that a deadline does not stand in line, and that what a cut held up
//! stands first.

use crate::world::World;
use crate::world::event::Event;
use crate::world::net::HostNo;
use crate::world::queue::Nanos;

impl World {
    /// The event, if it can happen now; else it waits.
    pub(crate) fn in_time(&mut self, event: Event) -> Option<Event> {
        if let Event::Turn { host } = event {
            return self.next_in_line(host);
        }
        let Some(no) = event.agent() else { return self.if_awake(event) };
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
            self.faults.bite(if host.clock.stands_until > self.now { "suspend" } else { "pause" });
        }
        if is_deadline {
            host.armed = Some(until);
            self.queue.push(until, event);
        } else {
            host.backlog.push_back(event);
            self.line_up(no);
        }
        None
    }

    /// The event, unless it is that of a host which is suspended: then it happens when that goes on.
    fn if_awake(&mut self, event: Event) -> Option<Event> {
        let wakes = event.machine().map_or(0, |no| self.hosts[no as usize].clock.stands_until);
        if wakes <= self.now {
            return Some(event);
        }
        self.queue.push(wakes, event);
        None
    }

    /// Puts things in order before all that waits for an agent: they were sent earlier.
    pub(crate) fn stand_first(&mut self, no: HostNo, events: impl DoubleEndedIterator<Item = Event>) {
        let host = &mut self.hosts[no as usize];
        events.rev().for_each(|event| host.backlog.push_front(event));
        self.line_up(no);
    }

    /// The first that waits for an agent, if that has time now.
    fn next_in_line(&mut self, no: HostNo) -> Option<Event> {
        let host = &mut self.hosts[no as usize];
        if host.turn != Some(self.now) {
            return None;
        }
        host.turn = None;
        let is_free = host.paused_until.max(host.busy_until) <= self.now;
        let next = if is_free { host.backlog.pop_front() } else { None };
        // The next one's turn is at this moment too, and is put off then by as long as this one takes.
        self.line_up(no);
        next
    }

    /// Puts the turn of the first that waits for an agent into the queue, unless it is there.
    fn line_up(&mut self, no: HostNo) {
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

    /// Each message was put into the queue again for each that was taken before it: two million times for these.
    #[test]
    fn a_long_line_costs_its_length() {
        let text = "name: x\nabout: y\nhosts: 2\nservices: []\ntimeline: []\nsettle: 1s\nend: 60s\n";
        let scenario = scenario::parse("x", text).expect("it can be read");
        let mut world = World::new(std::sync::Arc::new(scenario), Seed(1));
        world.advance(5 * SECOND);
        world.hosts[0].paused_until = world.now + 10 * SECOND;
        for n in 0..2_000 {
            let at = world.now + SECOND + n;
            world.queue.push(at, Event::Refused { to: 0, about: 1 });
        }
        world.advance(9 * SECOND);
        let (before, waiting) = (world.queue.pushed(), world.hosts[0].backlog.len());
        assert!(waiting >= 2_000, "{waiting} wait");
        world.advance(2 * SECOND);
        assert!(world.hosts[0].backlog.is_empty());
        let pushed = world.queue.pushed() - before;
        assert!(pushed < 10_000, "{pushed} events for {waiting} that waited");
    }
}
