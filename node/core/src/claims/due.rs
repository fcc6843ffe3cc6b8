//! What is due, and when something is again.
//!
//! A node at rest is called for its health checks. Such a call looks after own allocations and leaves out all other
//! work. Nearly all of that has a deadline, which has not come; [`Node::is_calm`] asks for what has none. Builds with
//! assertions do the work all the same, and hold that it comes to nothing: each story and each simulated run proves it.

use dunlin_gossip::time::{Instant, Wall};

use crate::allocation::earliest;
use crate::contract::Outputs;
use crate::engine::Node;

impl Node {
    /// One slice of everything that is due; `busy` if that may be more than own allocations.
    pub(crate) fn work(&mut self, busy: bool, now: Instant, wall: Wall, out: &mut Outputs) {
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
        let is_done = !self.schedule.has_dirty() && self.owned.staged.is_empty() && !self.is_merge_due();
        // The wall clock may be set at any moment; waves are judged, and homes given up, whenever there is work.
        let is_settled = self.owned.vacant.is_empty() && self.owned.occupied.is_empty();
        let is_timed = !self.draining.has_deadline() && self.waves.is_empty() && is_settled;
        is_ordinary && is_done && is_timed && self.is_network_at_rest()
    }

    fn work_on(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        self.merge_contested(now, wall);
        self.tell_moved_in(now, wall);
        self.move_out(now, wall);
        self.rollout_timers(now);
        self.tend_crons(wall);
        self.schedule.run_sweep(now);
        self.watch_drain(now, wall);
        self.watch_share_orders(now, wall);
        self.examine_dirty(now, wall, out);
        self.claim_due(now, wall, out);
        self.tend_share(now, wall, out);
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
    pub(crate) fn finish(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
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
        let work_left = (self.start.is_adopted() && (self.schedule.has_dirty() || unpublished)).then_some(now);
        let waiting = if self.may_claim(now) { self.schedule.next_due() } else { None };
        let leaving = self.leaving.as_ref().filter(|_| !self.left).map(|leaving| leaving.deadline);
        let deadlines = [
            work_left,
            self.is_merge_due().then_some(now),
            waiting,
            self.schedule.next_sweep(),
            self.schedule.turns.next_due(),
            self.start.next(),
            self.acks.next(),
            self.names.next(now),
            self.tokens.look_at.filter(|_| !self.failed && !self.left),
            self.waves.next(),
            self.majority.next().filter(|_| self.start.is_adopted() && !self.left),
            self.orders_at.filter(|_| !self.failed && self.leaving.is_none()),
            self.draining.next(),
            self.share.look_at.filter(|_| self.start.is_adopted() && !self.failed && self.leaving.is_none()),
            self.jobs.next().filter(|_| self.start.is_adopted() && !self.failed && self.leaving.is_none()),
            self.crons.next(now, wall),
            self.network_deadline(now),
            self.own_at.filter(|_| self.start.is_adopted() && !self.failed && !self.left),
            leaving,
        ];
        deadlines.into_iter().fold(None, earliest)
    }
}
