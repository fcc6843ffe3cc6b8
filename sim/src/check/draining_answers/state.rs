//! The instances that are about to stop, and the hosts that still answer with them.

use std::collections::BTreeMap;

use dunlin_gossip::model::{Naming, ReplicaKey, ServiceKey};

use crate::check::truth::Instance;
use crate::world::host_set::HostSet;
use crate::world::net::HostNo;
use crate::world::queue::{Nanos, SECOND};

/// An instance that its own node answers with no more, while it runs on.
#[derive(Debug)]
pub(super) struct Parting {
    /// Nodes that still answer with it.
    pub(super) answering: HostSet,
    /// When the last one ceased to.
    pub(super) last: Nanos,
}

/// All of them.
#[derive(Debug, Default)]
pub(crate) struct Partings {
    pub(super) all: BTreeMap<ServiceKey, BTreeMap<Instance, Parting>>,
    /// How names answer with services, where that was said of them last.
    pub(super) naming: BTreeMap<ServiceKey, Naming>,
}

impl Partings {
    /// A node answers with a service like this from now on.
    pub(crate) fn named(&mut self, service: &ServiceKey, naming: Naming) {
        if naming == Naming::default() {
            self.naming.remove(service);
        } else {
            self.naming.insert(service.clone(), naming);
        }
    }

    /// A node answers no more with what runs on it, while these others do.
    pub(crate) fn begins(&mut self, at: Nanos, service: &ServiceKey, instance: Instance, answering: HostSet) {
        self.all.entry(service.clone()).or_default().insert(instance, Parting { answering, last: at });
    }

    /// A node's answers about a service changed, at some places or at any.
    pub(crate) fn changed(
        &mut self,
        at: Nanos,
        by: HostNo,
        service: &ServiceKey,
        changed: Option<impl Iterator<Item = Instance>>,
        answers: impl Fn(Instance) -> bool,
    ) {
        let Some(of_service) = self.all.get_mut(service) else { return };
        let see = |instance: Instance, parting: &mut Parting| {
            if !answers(instance) && parting.answering.remove(by) {
                parting.last = at;
            }
        };
        match changed {
            Some(some) => some.for_each(|instance| {
                of_service.get_mut(&instance).into_iter().for_each(|parting| see(instance, parting));
            }),
            None => of_service.iter_mut().for_each(|(instance, parting)| see(*instance, parting)),
        }
    }

    /// A node answers nobody any more.
    pub(crate) fn stops_answering(&mut self, host: HostNo) {
        for parting in self.all.values_mut().flat_map(BTreeMap::values_mut) {
            parting.answering.remove(host);
        }
    }

    /// It is told to end, or has ended: true if somebody may still have an answer with it.
    pub(crate) fn ends(&mut self, at: Nanos, replica: &ReplicaKey, host: HostNo) -> bool {
        let Some(of_service) = self.all.get_mut(&replica.service) else { return false };
        let parting = of_service.remove(&(replica.slot, host));
        if of_service.is_empty() {
            self.all.remove(&replica.service);
        }
        let naming = self.naming.get(&replica.service).copied().unwrap_or_default();
        let kept = dunlin_names::overtime(naming).as_secs() * SECOND;
        parting.is_some_and(|parting| !parting.answering.is_empty() || at < parting.last + kept)
    }
}
