//! The instances that are about to stop, and the hosts that still answer with them.

use std::collections::BTreeMap;

use dunlin_gossip::model::{DnsPolicy, ReplicaKey, ServiceKey};

use crate::check::truth::Instance;
use crate::world::host_set::HostSet;
use crate::world::net::HostNo;
use crate::world::queue::{Nanos, SECOND};

/// A running instance that its own node has withdrawn from DNS.
#[derive(Debug)]
pub(super) struct Withdrawal {
    /// Nodes that still answer with it.
    pub(super) answering: HostSet,
    /// When a node last dropped it from its answers.
    pub(super) last: Nanos,
}

/// All instances that are being withdrawn.
#[derive(Debug, Default)]
pub(crate) struct Withdrawals {
    pub(super) all: BTreeMap<ServiceKey, BTreeMap<Instance, Withdrawal>>,
    /// The last reported DNS policy of each service, unless it is the default.
    pub(super) naming: BTreeMap<ServiceKey, DnsPolicy>,
}

impl Withdrawals {
    /// Records the DNS policy of a service.
    pub(crate) fn named(&mut self, service: &ServiceKey, naming: DnsPolicy) {
        if naming == DnsPolicy::default() {
            self.naming.remove(service);
        } else {
            self.naming.insert(service.clone(), naming);
        }
    }

    /// Records that a node has withdrawn its own instance, while the `answering` hosts still return it.
    pub(crate) fn begins(&mut self, at: Nanos, service: &ServiceKey, instance: Instance, answering: HostSet) {
        self.all.entry(service.clone()).or_default().insert(instance, Withdrawal { answering, last: at });
    }

    /// Records that a node's answers changed for the instances `changed`. `None` means any instance.
    pub(crate) fn changed(
        &mut self,
        at: Nanos,
        by: HostNo,
        service: &ServiceKey,
        changed: Option<impl Iterator<Item = Instance>>,
        answers: impl Fn(Instance) -> bool,
    ) {
        let Some(of_service) = self.all.get_mut(service) else { return };
        let see = |instance: Instance, withdrawal: &mut Withdrawal| {
            if !answers(instance) && withdrawal.answering.remove(by) {
                withdrawal.last = at;
            }
        };
        match changed {
            Some(some) => some.for_each(|instance| {
                if let Some(withdrawal) = of_service.get_mut(&instance) {
                    see(instance, withdrawal);
                }
            }),
            None => of_service.iter_mut().for_each(|(instance, withdrawal)| see(*instance, withdrawal)),
        }
    }

    /// When a node last dropped a withdrawn instance from its answers. None if its own node has not withdrawn it.
    pub(crate) fn last_change(&self, replica: &ReplicaKey, host: HostNo) -> Option<Nanos> {
        Some(self.all.get(&replica.service)?.get(&(replica.slot, host))?.last)
    }

    /// Records that a node has stopped serving DNS.
    pub(crate) fn stops_answering(&mut self, host: HostNo) {
        for withdrawal in self.all.values_mut().flat_map(BTreeMap::values_mut) {
            withdrawal.answering.remove(host);
        }
    }

    /// Forgets an instance that is stopped or has exited. Returns true if a client may still have its address.
    pub(crate) fn ends(&mut self, at: Nanos, replica: &ReplicaKey, host: HostNo) -> bool {
        let Some(of_service) = self.all.get_mut(&replica.service) else { return false };
        let withdrawal = of_service.remove(&(replica.slot, host));
        if of_service.is_empty() {
            self.all.remove(&replica.service);
        }
        let naming = self.naming.get(&replica.service).copied().unwrap_or_default();
        let kept = dunlin_names::stop_delay(naming).as_secs() * SECOND;
        withdrawal.is_some_and(|withdrawal| !withdrawal.answering.is_empty() || at < withdrawal.last + kept)
    }
}
