//! Acts on the faults of this node's host.

use alloc::string::ToString;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AgentFault, AllocId, HostFault, HostFaults, Phase, VolumeName};
use dunlin_gossip::time::{Instant, Wall};
use dunlin_gossip::wire::RecordId;

use crate::allocation::{Durability, OwnAllocation};
use crate::contract::{NodeEvent, Outputs};
use crate::engine::Node;
use crate::nodes::health::written_volumes;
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
        for id in self.select_own(|id, own| own.record.phase.is_live() && own.record.must_move != leaving.contains(&id))
        {
            if let Some(own) = self.owned.map.get_mut(&id) {
                own.record.must_move = !own.record.must_move;
            }
            self.on_own_changed(id, now, true);
        }
        if self.gossip.disk_stall().is_some() {
            self.release_unwritten_claims(now, out);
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
            self.lift_refusals_for_host();
            self.scheduler.mark_own_slots(snapshot!(self));
        }
        self.stop_awaiting_copies_if_alone();
        self.mark_node(node, now, out);
        self.scheduler.sweep(now);
    }

    /// Releases the claims that cannot start, because they wait for the stalled disk.
    fn release_unwritten_claims(&mut self, now: Instant, out: &mut Outputs) {
        let mut faults = self.config.header.faults.keys();
        let Some(why) = faults.find(|fault| fault.affects_state()).map(ToString::to_string) else { return };
        let waits = |own: &OwnAllocation| own.record.phase == Phase::Pending && own.durability != Durability::Durable;
        for id in self.select_own(|_, own| waits(own) && !own.is_bound() && !self.has_unpublished_home(own)) {
            self.stop(id, &why, now, out);
        }
    }

    /// True if an allocation has data whose home still waits for the stalled disk. Only its claim keeps other nodes
    /// from starting the replica without that data.
    pub(crate) fn has_unpublished_home(&self, own: &OwnAllocation) -> bool {
        let is_unpublished = |volume: &VolumeName| self.gossip.state().value(&RecordId::volume(volume)).is_none();
        self.gossip.disk_stall().is_some() && written_volumes(&self.view, own).into_iter().any(is_unpublished)
    }

    fn select_own(&self, is_selected: impl Fn(AllocId, &OwnAllocation) -> bool) -> Vec<AllocId> {
        self.owned.map.iter().filter(|(id, own)| is_selected(**id, own)).map(|(id, _)| *id).collect()
    }

    /// The fault of this host that affects an own allocation.
    pub(crate) fn fault_of_own(&self, id: AllocId) -> Option<HostFault> {
        self.config.header.fault_for(&self.owned.map.get(&id)?.spec()?.workload)
    }
}
