//! Locates the volumes and folders in memory. They keep their services on one node, and hold no data.
//!
//! Such a volume has a home like any other, but the home stays vacant, so nothing copies, moves or misses its content.
//! The home binds only while its services can stay there. After that, the next claim writes a new one.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Home, Service, ServiceKey, ServiceSpec, StackName, TaintEffect, VolumeName};

use super::View;

impl View {
    /// The services that a volume keeps on one node.
    fn list_bound<'a>(&'a self, volume: &'a VolumeName) -> impl Iterator<Item = (&'a ServiceKey, &'a Service)> {
        let users = self.services_mounting(volume).filter_map(|key| Some((key, &*self.services.get(key)?.service)));
        users.filter(|(_, service)| !service.mode.is_global())
    }

    /// True if a specification has a volume in memory, and no deployed service takes that volume for data.
    pub(crate) fn is_memory_of(&self, stack: &StackName, spec: &ServiceSpec, volume: &VolumeName) -> bool {
        spec.is_in_memory(stack, volume)
            && self.list_bound(volume).all(|(key, service)| service.spec.is_in_memory(&key.stack, volume))
    }

    /// True if services mount a volume, and all of them have it in memory.
    pub(crate) fn is_in_memory(&self, volume: &VolumeName) -> bool {
        self.list_bound(volume).next().is_some_and(|(key, it)| self.is_memory_of(&key.stack, &it.spec, volume))
    }

    /// True for the home of a volume in memory. A home from before the deploy that found this out has data until its
    /// node has rewritten it.
    pub(crate) fn is_memory_home(&self, volume: &VolumeName, home: &Home) -> bool {
        home.vacant && self.is_in_memory(volume)
    }

    /// True if a job mounts a volume. The next service may need what the job has left there.
    pub(crate) fn is_mounted_by_job(&self, volume: &VolumeName) -> bool {
        self.list_bound(volume).any(|(_, service)| service.mode.job().is_some())
    }

    /// The node on which the services of a volume must run. None if the next claim chooses it.
    pub(crate) fn locate_volume(&self, volume: &VolumeName) -> Option<NodeId> {
        self.locate_home(volume, self.volumes.get(volume)?)
    }

    /// The node to which a volume's home binds its services. Memory follows the data of its services.
    pub(super) fn locate_home(&self, volume: &VolumeName, home: &Home) -> Option<NodeId> {
        if !self.is_memory_home(volume, home) {
            return Some(home.node);
        }

        let mut can_stay = self.is_up(home.node) && !self.is_drained(home.node) && !self.faulted().contains(&home.node);
        let mut seen = BTreeSet::from([volume.clone()]);
        let mut open = Vec::from([volume.clone()]);
        while let Some(memory) = open.pop() {
            for (key, service) in self.list_bound(&memory) {
                can_stay &= service.mode.count() == Some(0) || self.may_stay(&service.spec, home.node);
                for other in self.ties(key, &service.spec).into_iter().filter(|other| seen.insert(other.clone())) {
                    if self.is_in_memory(&other) {
                        open.push(other);
                    } else if let Some(data) = self.volumes.get(&other) {
                        return Some(data.node);
                    }
                }
            }
        }
        can_stay.then_some(home.node)
    }

    /// False if a constraint or a taint evicts a specification's replicas from a node.
    fn may_stay(&self, spec: &ServiceSpec, node: NodeId) -> bool {
        let orders = self.orders_of(node);
        self.meets_constraints(spec, node)
            && orders.find_untolerated_taint(&spec.placing.tolerations, Some(TaintEffect::NoExecute)).is_none()
    }
}
