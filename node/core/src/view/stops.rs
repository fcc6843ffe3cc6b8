//! Tracks the services that an operator has stopped.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Epoch, ReplicaKey, Service, ServiceKey, Stopped};
use dunlin_gossip::wire::{Record, RecordId};

use super::{Change, InForce, View, service_key};

#[derive(Clone, Debug, Default)]
pub(super) struct Stops {
    records: BTreeMap<ServiceKey, Stopped>,
    /// The services that were stopped and have not got replicas since. The deletion of the record may arrive first.
    unstarted: BTreeSet<ServiceKey>,
}

impl View {
    /// The stop of a service, if it still has no replicas. A concurrent write may have started it and left the record.
    #[must_use]
    pub fn stop_of(&self, key: &ServiceKey) -> Option<&Stopped> {
        self.stops.records.get(key).filter(|_| self.services.get(key).is_some_and(is_idle))
    }

    /// The node that has the newest stopped container of a replica, and the epoch of that container's last claim.
    pub(crate) fn find_stopped_container(&self, replica: &ReplicaKey) -> Option<(Epoch, NodeId)> {
        self.list_stopped_containers().filter_map(|(node, stopped)| Some((*stopped.get(replica)?, node))).max()
    }

    /// The node that has the newest stopped container, for each replica with one.
    pub(super) fn locate_stopped_containers(&self) -> BTreeMap<ReplicaKey, NodeId> {
        let mut newest: BTreeMap<&ReplicaKey, (Epoch, NodeId)> = BTreeMap::new();
        for (node, stopped) in self.list_stopped_containers() {
            for (replica, epoch) in stopped {
                let best = newest.entry(replica).or_insert((*epoch, node));
                *best = (*best).max((*epoch, node));
            }
        }
        newest.into_iter().map(|(replica, (_, node))| (replica.clone(), node)).collect()
    }

    fn list_stopped_containers(&self) -> impl Iterator<Item = (NodeId, &BTreeMap<ReplicaKey, Epoch>)> {
        self.with_stopped.iter().filter_map(|node| Some((*node, &self.nodes.get(node)?.stated()?.stopped)))
    }

    /// A service as it was deployed: a stopped one has the mode that a start restores.
    pub(crate) fn without_stop(&self, key: &ServiceKey, service: &Arc<Service>) -> Arc<Service> {
        match self.stop_of(key) {
            Some(stopped) => Arc::new(Service { mode: stopped.mode, spec: service.spec.clone() }),
            None => Arc::clone(service),
        }
    }

    pub(super) fn apply_stop(&mut self, id: &RecordId, record: Option<&Record>) -> Change {
        let Some(key) = service_key(&id.key) else { return Change::Unreadable };
        match record.and_then(Record::read_as) {
            Some(stopped) => {
                self.stops.records.insert(key.clone(), stopped);
                self.stops.unstarted.insert(key.clone());
                self.hold_dependents_of_job(&key);
            }
            None => {
                self.stops.records.remove(&key);
            }
        }
        Change::Stop(key)
    }

    /// Notes a change of a service. Returns true if it ends a stop.
    pub(super) fn note_start(&mut self, key: &ServiceKey, before: Option<&InForce>) -> bool {
        let ends_idleness = before.is_some_and(is_idle) && !self.services.get(key).is_some_and(is_idle);
        ends_idleness && self.stops.unstarted.remove(key)
    }
}

fn is_idle(current: &InForce) -> bool {
    current.service.mode.count() == Some(0)
}
