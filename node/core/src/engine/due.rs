//! What is due, and when something is again.
//!
//! A node at rest is called for its health checks. Such a call looks after own allocations and leaves out all other
//! work. Nearly all of that has a deadline, which has not come; [`Node::is_calm`] asks for what has none. Builds with
//! assertions do the work all the same, and hold that it comes to nothing: each story and each simulated run proves it.

use dunlin_gossip::time::{Instant, Wall};

use super::Node;
use crate::allocation::earliest;
use crate::contract::Outputs;
use crate::snapshot::snapshot;

impl Node {
    /// One slice of everything that is due; `busy` if that may be more than own allocations.
    pub(super) fn work(&mut self, busy: bool, now: Instant, wall: Wall, out: &mut Outputs) {
        self.start_timers(now);
        self.watch_flaps(wall);
        self.own_timers(now, wall, out);
        if busy || !self.is_calm() {
            self.work_on(now, wall, out);
        } else if cfg!(debug_assertions) {
            let before = (self.next_of_own(), self.next_but_own(now, wall), out.list.len(), out.cost);
            self.work_on(now, wall, out);
            let after = (self.next_of_own(), self.next_but_own(now, wall), out.list.len(), out.cost);
            assert_eq!(before, after, "work was to be left out, and there was some");
        }
    }

    /// True if there is no work without a deadline, now that own allocations were looked after.
    fn is_calm(&self) -> bool {
        // Before a node has found what it runs, and once it accepts nothing more, some deadlines count for nothing.
        let is_ordinary = self.start.is_adopted() && !self.failed && !self.left && self.leaving.is_none();
        // A change of an own allocation marks its replica, or is staged; a turn may have come by what was planned last.
        let is_done = !self.scheduler.has_marked() && self.owned.staged.is_empty() && !self.is_merge_due();
        // The wall clock may be set at any moment; waves are judged, and homes given up, whenever there is work.
        let is_timed = !self.scheduler.draining().has_deadline() && self.waves.is_empty() && self.homes.is_settled();
        is_ordinary && is_done && is_timed && self.is_network_at_rest()
    }

    fn work_on(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        self.merge_contested(now, wall);
        self.update_homes(now, wall);
        self.scheduler.advance_rollouts(snapshot!(self), now);
        self.tend_crons(wall);
        if self.scheduler.run_timers(snapshot!(self), now, wall) {
            self.hurry(now);
        }
        if let Some(epoch) = self.rebalancer.follow_orders(snapshot!(self), now, wall) {
            self.announce_rebalance(Some(epoch));
        }
        self.examine_marked(now, wall, out);
        self.claim_due(now, wall, out);
        self.rebalance(now, wall, out);
        self.tend_majority(now, wall, out);
        self.tend_jobs(now, wall);
        self.tend_waves(now, wall);
        self.drop_expired_tokens(now, wall);
        self.drop_old_orders(now, wall);
        self.update_network(now, wall, out);
        self.end_what_came_back(now);
        self.leave_when_empty(now, wall, out);
        self.flush_staged(now, wall);
        self.drain(now, wall, out);
    }

    /// Tells what came of a call, and notes when there is more to do.
    pub(super) fn finish(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        self.answer(now, wall, out);
        self.names.flush(&self.view, now, out);
        self.log.flush(self.me, wall, out);
        (self.own_wake, self.wake) = (self.next_of_own(), self.next_but_own(now, wall));
    }

    fn next_of_own(&self) -> Option<Instant> {
        if self.failed { None } else { self.owned.deadline() }
    }

    fn next_but_own(&self, now: Instant, wall: Wall) -> Option<Instant> {
        // Only what this node can do anything about may ask for an immediate deadline.
        let unpublished = !self.owned.staged.is_empty() && !self.failed && !self.left;
        let work_left = (self.start.is_adopted() && (self.scheduler.has_marked() || unpublished)).then_some(now);
        let leaving = self.leaving.as_ref().filter(|_| !self.left).map(|leaving| leaving.deadline);
        let deadlines = [
            work_left,
            self.is_merge_due().then_some(now),
            self.scheduler.next_deadline(self.may_claim(now)),
            self.start.next(),
            self.acks.next(),
            self.names.next(now),
            self.tokens.look_at.filter(|_| !self.failed && !self.left),
            self.waves.next_deadline(),
            self.majority.next().filter(|_| self.start.is_adopted() && !self.left),
            self.orders_at.filter(|_| !self.failed && self.leaving.is_none()),
            self.rebalancer
                .next_deadline()
                .filter(|_| self.start.is_adopted() && !self.failed && self.leaving.is_none()),
            self.jobs.next().filter(|_| self.start.is_adopted() && !self.failed && self.leaving.is_none()),
            self.crons.next(now, wall),
            self.network_deadline(now),
            self.own_at.filter(|_| self.start.is_adopted() && !self.failed && !self.left),
            leaving,
        ];
        deadlines.into_iter().fold(None, earliest)
    }
}
