//! Gives each service that follows its load the number of replicas in its size record.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::model::{Mode, ServiceKey, Sizing};
use dunlin_gossip::state::State;
use dunlin_gossip::wire::{Record, RecordId};

use super::{Change, InForce, View, service_key};

/// Picks among concurrent records: an operator's latest size, or else the largest.
pub(crate) fn merge_sizings(siblings: &[Record]) -> Option<Sizing> {
    let values = siblings.iter().filter_map(|record| Some((record.read_as::<Sizing>()?, record)));
    let best = values.max_by_key(|(it, record)| (it.is_pinned.then(|| record.hlc()), it.replicas, record.hash()));
    best.map(|(sizing, _)| sizing)
}

impl View {
    /// The size records. One may outlast its service's `autoscale` by a minute.
    #[must_use]
    pub const fn sizings(&self) -> &BTreeMap<ServiceKey, Arc<Sizing>> {
        &self.sizings
    }

    /// True if an operator's size holds.
    pub(crate) fn is_pinned(&self, key: &ServiceKey) -> bool {
        self.sizings.get(key).is_some_and(|sizing| sizing.is_pinned && self.find_later_count(key, sizing).is_none())
    }

    /// The number of replicas in a deploy that is later than an operator's size, and has not seen it. It ends the pin.
    pub(crate) fn find_later_count(&self, key: &ServiceKey, pin: &Sizing) -> Option<u32> {
        let (_, manifest) = self.stacks.get(&key.stack)?;
        let register = self.registers.get(key).filter(|it| it.hlc.min(manifest.deployed) > pin.deployed)?;
        register.value.mode.count().filter(|count| ![0, pin.replicas].contains(count))
    }

    /// Applies the size record. A service without replicas is stopped, and stays so.
    pub(super) fn with_size(&self, key: &ServiceKey, mut current: InForce) -> InForce {
        if let Some(policy) = current.service.spec.autoscale
            && let Mode::Replicated(stated @ 1..) = current.service.mode
        {
            let replicas = match self.sizings.get(key) {
                Some(sizing) if sizing.is_pinned => {
                    self.find_later_count(key, sizing).unwrap_or(sizing.replicas).max(1)
                }
                Some(sizing) if current.hlc < sizing.deployed => sizing.replicas.max(1),
                Some(sizing) => policy.bound(sizing.replicas),
                None => policy.bound(stated),
            };
            Arc::make_mut(&mut current.service).mode = Mode::Replicated(replicas);
        }
        current
    }

    pub(super) fn apply_sizing(&mut self, state: &State, id: &RecordId) -> Change {
        let Some(service) = service_key(&id.key) else { return Change::Unreadable };
        let mut decision = None;
        let change = if let Some(sizing) = merge_sizings(state.siblings(id)) {
            let last = sizing.decisions.last().copied();
            let before = self.sizings.insert(service.clone(), Arc::new(sizing));
            decision = last.filter(|last| before.is_none_or(|before| !before.decisions.contains(last)));
            self.put_in_force(self.services.get(&service).map(|current| (service.clone(), Some(current.clone()))))
        } else if state.value(id).is_some() {
            return Change::Unreadable;
        } else {
            self.sizings.remove(&service);
            self.settle_service(&service)
        };
        let services = if let Change::Services(services) = change { services } else { Vec::new() };
        Change::Sizing { service, decision: decision.map(Box::new), services }
    }
}
