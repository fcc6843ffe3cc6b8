//! Tracks the services that an operator has stopped.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;

use dunlin_gossip::model::{Service, ServiceKey, Stopped};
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
