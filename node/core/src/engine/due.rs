//! Runs the work that is due and computes the next deadline.
//!
//! An idle node wakes up for its health checks and usage samples. Such a call serves only the node's own allocations
//! and skips all other work. Nearly all other work has a deadline, and [`Node::is_idle`] checks for the work that has
//! none. Debug builds run the skipped work anyway and assert that it has no effect, so every test and simulated run
//! checks this shortcut.

use dunlin_gossip::time::{Instant, Wall};

use super::Node;
use crate::allocation::earliest;
use crate::contract::Outputs;
use crate::snapshot::snapshot;

impl Node {
    /// Runs one slice of all due work. `busy` is true if there may be work beyond this node's allocations.
    pub(super) fn run_due_work(&mut self, busy: bool, now: Instant, wall: Wall, out: &mut Outputs) {
        self.end_grace_if_due(now);
        self.record_flaps(wall);
        self.run_own_timers(now, wall, out);
        if busy || !self.is_idle() {
            self.run_subsystems(now, wall, out);
        } else if cfg!(debug_assertions) {
            let before = (self.allocation_deadline(), self.subsystem_deadline(now, wall), out.list.len(), out.cost);
            self.run_subsystems(now, wall, out);
            let after = (self.allocation_deadline(), self.subsystem_deadline(now, wall), out.list.len(), out.cost);
            assert_eq!(before, after, "the node looked idle, but the skipped work had an effect");
        }
    }

    /// True if all pending work has a deadline. Call it after the timers of own allocations have run.
    fn is_idle(&self) -> bool {
        // Some deadlines are ignored before adoption, and once the node has failed or is leaving.
        let is_ordinary = self.startup.is_adopted() && !self.failed && !self.left && self.leaving.is_none();
        // A changed own allocation marks its replica or stages a record. The last plan may have marked replicas too.
        let is_done = !self.scheduler.has_marked() && !self.owned.has_staged() && !self.is_merge_due();
        let is_done = is_done && self.revise_port_openings().is_none();
        // The wall clock can jump at any time. Waves and volume homes have no deadline and are checked on every pass.
        let is_timed = !self.scheduler.draining().has_deadline() && self.waves.is_empty() && self.homes.is_settled();
        let awaits_points = self.update_gate.next_deadline().is_some();
        is_ordinary && is_done && !awaits_points && is_timed && self.mover.is_idle() && self.is_network_idle()
    }

    fn run_subsystems(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        self.update_health(now, wall, out);
        self.merge_contested(now, wall);
        self.update_homes(now, wall);
        self.record_host_names(now, wall);
        self.record_first_hosts(now, wall);
        self.update_copies(now, wall, out);
        self.update_failover(now, wall, out);
        self.follow_updates(now, wall, out);
        self.update_moves(now, wall, out);
        self.scheduler.advance_rollouts(snapshot!(self), now);
        self.update_crons(wall);
        if self.scheduler.run_timers(snapshot!(self), now, wall) {
            self.call_owned(now, out, |owned, call| owned.shorten_lingering(call));
        }
        if let Some(epoch) = self.rebalancer.follow_orders(snapshot!(self), now, wall) {
            self.announce_rebalance(Some(epoch));
        }
        self.examine_marked(now, wall, out);
        self.claim_due(now, wall, out);
        self.rebalance(now, wall, out);
        self.update_leases(now, wall, out);
        self.update_jobs(now, wall);
        self.update_waves(now, wall);
        self.drop_expired_tokens(now, wall);
        self.drop_stale_orders(now, wall);
        self.update_network(now, wall, out);
        self.update_port_openings();
        self.update_notifier(now, out);
        if self.startup.is_adopted() {
            self.owned.delete_resurrected_records(self.gossip.state(), self.me, now);
        }
        self.leave_when_empty(now, wall, out);
        self.flush_staged(now, wall);
        self.process_gossip(now, wall, out);
        self.protect_volumes(out);
    }

    /// Emits the replies, name changes and events of this call, and computes the next deadlines.
    pub(super) fn finish_call(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        self.answer(now, wall, out);
        self.names.flush(&self.view, now, out);
        self.log.flush(self.me, wall, out);
        self.own_wake = self.allocation_deadline();
        self.wake = self.subsystem_deadline(now, wall);
    }

    fn allocation_deadline(&self) -> Option<Instant> {
        if self.failed { None } else { self.owned.deadline() }
    }

    fn subsystem_deadline(&self, now: Instant, wall: Wall) -> Option<Instant> {
        // Only work that this node can do now may request an immediate deadline.
        let unpublished = self.owned.has_staged() && !self.failed && !self.left;
        let work_left = (self.startup.is_adopted() && (self.scheduler.has_marked() || unpublished)).then_some(now);
        let leaving = self.leaving.as_ref().filter(|_| !self.left).map(|leaving| leaving.deadline);
        let deadlines = [
            work_left,
            self.is_merge_due().then_some(now),
            self.scheduler.next_deadline(self.may_claim(now)),
            self.startup.next(),
            self.health.next_deadline(),
            self.acks.next(),
            self.names.next(now),
            self.tokens.check_at.filter(|_| !self.failed && !self.left),
            self.waves.next_deadline(),
            self.mover.next_deadline().filter(|_| self.may_move_data()),
            self.protector.next_deadline(&self.view).filter(|_| self.may_move_data()),
            self.update_gate.next_deadline().filter(|_| self.may_move_data()),
            self.failover.next_deadline().filter(|_| self.may_move_data()),
            self.leases.next_deadline().filter(|_| self.startup.is_adopted() && !self.left),
            self.cleanup_at.filter(|_| !self.failed && self.leaving.is_none()),
            self.rebalancer
                .next_deadline()
                .filter(|_| self.startup.is_adopted() && !self.failed && self.leaving.is_none()),
            self.jobs.next().filter(|_| self.startup.is_adopted() && !self.failed && self.leaving.is_none()),
            self.crons.next(now, wall),
            self.network_deadline(now),
            self.notifier.next_deadline().filter(|_| self.may_notify()),
            self.owned.record_check_at().filter(|_| self.startup.is_adopted() && !self.failed && !self.left),
            leaving,
        ];
        deadlines.into_iter().fold(None, earliest)
    }
}
