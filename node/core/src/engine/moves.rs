//! Carries out the effects of [`Mover`](crate::data::moves::Mover).

use alloc::boxed::Box;

use dunlin_gossip::time::{Instant, Wall};

use super::Node;
use super::failover::situation;
use crate::contract::{MoveOutcome, MoveReport, Output, Outputs};
use crate::data::moves::Holds;
use crate::snapshot::snapshot;

impl Node {
    /// True if this node knows its own allocations, and can write.
    pub(super) const fn may_move_data(&self) -> bool {
        self.startup.is_adopted() && !self.failed && !self.left
    }

    pub(super) fn on_move_report(&mut self, report: MoveReport, now: Instant) {
        // The replicas that the move has barred may start now.
        if matches!(report.outcome, MoveOutcome::Done(_) | MoveOutcome::Failed(_)) {
            self.scheduler.sweep(now);
        }
        // The target has cuts now, so it is no former standby any more.
        if matches!(report.outcome, MoveOutcome::CaughtUp) {
            self.protector.mark_changed();
        }
        // The services of a restore stay down until its group is disarmed.
        if matches!(report.outcome, MoveOutcome::Sealed(_)) && self.failover.has_duties() {
            self.failover.wake(now);
        }
        for event in self.mover.on_report(report, now) {
            self.log.node(self.me, event);
        }
    }

    /// Gives the next services their turn, after one whose data has just arrived may have started or become ready.
    pub(super) fn start_arrivals(&mut self, now: Instant, out: &mut Outputs) {
        for id in self.mover.arrivals.list_waiting(self.snapshot()) {
            self.call_owned(now, out, |owned, call| owned.hasten_start(call, id));
        }
    }

    pub(super) fn update_moves(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        if !self.may_move_data() {
            return;
        }
        let is_overdue = self.scheduler.draining().is_overdue();
        let holds = Holds { protector: &self.protector, failover: &self.failover };
        let effects = self.mover.update(situation!(self, now), holds, self.durable, is_overdue, wall);
        for command in effects.commands {
            // A group's feed gives way to its move, before that reads the marks.
            self.protector.wake(now);
            out.push(Output::Move(Box::new(command)));
        }
        for (id, why) in effects.stops {
            // No other replica could take its clients, so waiting for their cached names would only delay the move.
            self.call_owned(now, out, |owned, call| owned.give_up_at_once(call, id, &why));
        }
        for service in &effects.arrived {
            self.scheduler.mark_service(snapshot!(self), service);
        }
        for replica in effects.restarts {
            self.claim_here(&replica, now, wall, out);
        }
        for (id, batch) in effects.writes {
            if let Ok((_, seq)) = self.gossip.write_internal(now, wall, batch, &mut self.gossip_out) {
                self.mover.record_write(id, seq);
            }
        }
        for event in effects.events {
            self.log.node(self.me, event);
        }
    }
}
