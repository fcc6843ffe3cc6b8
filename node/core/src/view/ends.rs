//! Tracks the replicas of services, other than jobs, that have ended and are not restarted.
//!
//! An ended allocation covers its slot only while its node keeps the record. So that node also writes an *end*: a
//! finish record like that of a job's slot, which outlives the node. An end holds for its revision only.

use alloc::collections::BTreeMap;

use dunlin_gossip::model::{
    Allocation, Mode, Phase, ReplicaKey, RestartCondition, RevisionId, Service, ServiceKey, SharedPart, Slot,
    SlotResult,
};
use dunlin_routes::Declared;

use super::View;
use super::mounts::keeps_data;

/// True if a service has ports or a route.
pub(crate) fn declares_ports(service: &Service) -> bool {
    !service.spec.ports.is_empty() || !Declared::read(&service.spec).routes.is_empty()
}

/// True for a service, other than a job, whose restart policy lets a replica end for good.
pub(crate) fn may_end(service: &Service) -> bool {
    service.mode.job().is_none() && service.spec.restart.condition != RestartCondition::Any
}

impl View {
    /// True if an allocation is a *server*: its service has ports, a route or several replicas, or it has listened on
    /// a port. `service` is its revision.
    pub(crate) fn is_server(&self, alloc: &Allocation, service: &Service) -> bool {
        // Scaling changes the mode and keeps the revision.
        let mode = self.services.get(&alloc.replica.service).map_or(service.mode, |current| current.service.mode);
        let has_several = mode.count().is_none_or(|count| count > 1) || service.spec.autoscale.is_some();
        alloc.has_listened || has_several || declares_ports(service)
    }

    /// The recorded end of a wanted replica at a revision.
    pub(crate) fn find_recorded_end(&self, replica: &ReplicaKey, revision: RevisionId) -> Option<&SlotResult> {
        let ends = self.list_results(replica).filter(|end| end.revision == revision);
        let end = ends.max_by_key(|end| end.succeeded)?;
        self.wanted(replica)?.service.mode.job().is_none().then_some(end)
    }

    /// The end that bars new claims of a replica at a revision. A service that lends its volumes has none, because its
    /// users need its container wherever they run.
    pub(crate) fn find_end(&self, replica: &ReplicaKey, revision: RevisionId) -> Option<&SlotResult> {
        let end = self.find_recorded_end(replica, revision)?;
        (!self.has_volume_users(&replica.service)).then_some(end)
    }

    /// The end of a claim's replica, if its service lends volumes that it need not fill again. The claim then gets a
    /// container that never runs.
    pub(crate) fn find_end_of_lender(&self, alloc: &Allocation) -> Option<&SlotResult> {
        let end = self.find_recorded_end(&alloc.replica, alloc.revision)?;
        (self.has_volume_users(&alloc.replica.service) && !self.starts_empty(&alloc.replica)).then_some(end)
    }

    /// True if a replica's volumes start empty on another node, and it writes to no data that lasts.
    fn starts_empty(&self, replica: &ReplicaKey) -> bool {
        let Some(current) = self.wanted(replica) else { return false };
        let Service { mode, spec } = &*current.service;
        let has_only_caches = !spec.caches.is_empty() && !self.has_implicit_data(&replica.service, spec);
        (has_only_caches || !matches!(mode, Mode::Replicated(0 | 1))) && !keeps_data(replica, spec)
    }

    /// The ends of a service's replicas at the revision in force, in slot order.
    pub(crate) fn list_ends<'a>(&'a self, service: &ServiceKey) -> impl Iterator<Item = &'a SlotResult> + use<'a> {
        let revision = self.services.get(service).map(|current| current.revision);
        self.list_finished_replicas(service).filter_map(move |replica| self.find_end(replica, revision?))
    }

    /// True if a replica's end must be kept. It is at the revision in force, or at the one that applies until the
    /// dependencies of that are met.
    pub(super) fn is_end_needed(&self, replica: &ReplicaKey) -> bool {
        self.wanted(replica).is_some_and(|current| {
            self.find_recorded_end(replica, current.revision).is_some()
                || (current.service.mode.job().is_none() && self.unmet_dependency(&replica.service).is_some())
        })
    }

    /// The slots of a service that have ended at the revision in force, each with true if it has succeeded.
    pub(crate) fn list_ended_slots(&self, service: &ServiceKey) -> BTreeMap<Slot, bool> {
        let mut slots = BTreeMap::new();
        let Some(current) = self.services.get(service).filter(|current| may_end(&current.service)) else {
            return slots;
        };

        slots.extend(self.list_ends(service).map(|end| (end.replica.slot, end.succeeded)));
        for (.., alloc) in self.of_service(service) {
            let is_wanted = alloc.revision == current.revision && current.service.mode.has(alloc.replica.slot);
            if is_wanted && !alloc.holds_resources() {
                *slots.entry(alloc.replica.slot).or_default() |= alloc.phase == Phase::Exited;
            }
        }

        // A duplicate from a partition may still run.
        for (node, _, alloc) in self.of_service(service) {
            if alloc.phase.is_live() && self.is_up(node) {
                slots.remove(&alloc.replica.slot);
            }
        }
        slots
    }

    /// True if another service names this one in `volumes_from`.
    pub(crate) fn has_volume_users(&self, service: &ServiceKey) -> bool {
        let users = self.with_peers.iter().filter(|user| user.stack == service.stack);
        let mut peers =
            users.filter_map(|user| self.services.get(user)).flat_map(|it| it.service.spec.workload.peers());
        peers.any(|(name, shared)| *name == service.service && shared == SharedPart::Volumes)
    }

    /// True if an ended allocation keeps its container for other services that still need it.
    pub(crate) fn is_lending(&self, alloc: &Allocation) -> bool {
        alloc.lends_volumes && self.has_volume_users(&alloc.replica.service)
    }
}
