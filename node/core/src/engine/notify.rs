//! Carries out the decisions of the notifier.

use alloc::boxed::Box;

use dunlin_gossip::time::{Instant, Wall};

use super::Node;
use crate::contract::{NotifyCommand, NotifyReport, Output, Outputs};
use crate::snapshot::snapshot;

impl Node {
    /// Asks the shell for the problems, if it is time for this node to look at them.
    pub(super) fn update_notifier(&mut self, now: Instant, out: &mut Outputs) {
        if self.may_notify() && self.notifier.tick(snapshot!(self), now) {
            out.push(Output::Notify(Box::new(NotifyCommand::ListProblems)));
        }
    }

    /// False until the node knows its own replicas, whose problems it would otherwise take for resolved.
    pub(super) fn may_notify(&self) -> bool {
        self.startup.is_adopted() && !self.failed && !self.left
    }

    pub(super) fn on_notify_report(&mut self, report: NotifyReport, now: Instant, wall: Wall, out: &mut Outputs) {
        match report {
            NotifyReport::Problems(problems) => {
                for delivery in self.notifier.check(snapshot!(self), problems, now, wall) {
                    out.push(Output::Notify(Box::new(NotifyCommand::Deliver(delivery))));
                }
            }
            NotifyReport::Delivered(name, result) => self.notifier.on_delivered(snapshot!(self), &name, result, wall),
        }
        // A write that is refused now is tried again after the next check.
        if !self.notifier.unwritten.is_empty()
            && self.gossip.write_internal(now, wall, self.notifier.unwritten.clone(), &mut self.gossip_out).is_ok()
        {
            self.notifier.unwritten.clear();
        }
    }
}
