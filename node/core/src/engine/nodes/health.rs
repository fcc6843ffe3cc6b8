//! Acts on the faults of this node's host.

use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AgentFault, HostFaults};
use dunlin_gossip::time::{Instant, Wall};

use crate::allocation::OwnAllocations;
use crate::contract::{NodeEvent, Outputs};
use crate::engine::Node;
use crate::snapshot::snapshot;

impl Node {
    /// Publishes changes of the host's faults, and marks or releases the affected claims.
    pub(crate) fn update_health(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        if !self.startup.is_adopted() {
            return;
        }
        let faults = self.health.update(&self.config.header, self.gossip.disk_stall(), now, wall);
        if faults != self.config.header.faults {
            let before = core::mem::replace(&mut self.config.header.faults, faults);
            self.republish_header();
            self.on_faults_changed(self.me, &before, now, out);
        }
        let leaving = self.health.select_leaving(&self.view, &self.owned);
        self.call_owned(now, out, |owned, call| owned.set_leaving(call, &leaving));
        if self.gossip.disk_stall().is_some() {
            self.call_owned(now, out, |owned, call| owned.release_unwritten_claims(call));
        }
    }

    /// Publishes the lasting faults that the agent has found.
    pub(crate) fn on_agent_faults(&mut self, faults: Vec<AgentFault>) {
        if faults != self.config.header.agent_faults {
            self.config.header.agent_faults = faults;
            self.republish_header();
        }
    }

    /// Handles a node's new header, whose faults may differ from `before`.
    pub(crate) fn on_faults_changed(&mut self, node: NodeId, before: &HostFaults, now: Instant, out: &mut Outputs) {
        let after = self.view.stated_faults(node);
        if after.keys().eq(before.keys()) {
            return;
        }
        for fault in before.keys().filter(|fault| !after.contains_key(fault)) {
            self.log.node(node, NodeEvent::HostRecovered { fault: *fault });
        }
        for fault in after.keys().filter(|fault| !before.contains_key(fault)) {
            self.log.node(node, NodeEvent::HostFailed { fault: *fault });
        }
        if node == self.me {
            self.call_owned(now, out, OwnAllocations::lift_refusals_for_host);
            self.scheduler.mark_own_slots(snapshot!(self));
        }
        self.stop_awaiting_copies_if_alone();
        self.mark_node(node, now, out);
        self.scheduler.sweep(now);
    }
}
