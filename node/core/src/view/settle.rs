//! Puts a stack in force once all records that its manifest names have arrived.
//!
//! A deploy of `n` services arrives as `n` records or more, so each service record must visit only that service. Only a
//! manifest, a wave, or the record that completes a deploy scans the whole stack.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{ServiceKey, ServiceName, StackManifest, StackName};
use dunlin_gossip::state::State;
use dunlin_gossip::wire::{Kind, Record, RecordId};

use super::{Change, InForce, ServiceChange, View, service_key};

/// The result of the last full scan of a stack. It exists only if the stack has a manifest and this node is not in its
/// first wave.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum StackState {
    /// The manifest is in force.
    InForce,
    /// The manifest waits for a record of this service, and perhaps for others.
    Lacks(ServiceName),
}

/// The last deletion in the register of a service or rollout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Deletion {
    hlc: Hlc,
    /// The stamp of the register's value, if one was written concurrently and has survived.
    survivor: Option<Hlc>,
}

impl View {
    /// True once every register that a manifest names has arrived with that stamp or a later one, or was deleted since.
    pub(super) fn is_complete(&self, stack: &StackName, manifest: &StackManifest) -> bool {
        let mut named = manifest.services.keys().chain(manifest.rollouts.keys());
        named.all(|service| self.has_records(stack, manifest, service))
    }

    /// True if the registers that a manifest names for one service have arrived, or were deleted since.
    fn has_records(&self, stack: &StackName, manifest: &StackManifest, service: &ServiceName) -> bool {
        let key = ServiceKey { stack: stack.clone(), service: service.clone() };
        let has_service = |stamp: &Hlc| {
            let decoded = self.registers.get(&key).map(|register| register.hlc);
            decoded >= Some(*stamp) || self.is_deleted_since(&RecordId::service(&key), *stamp, decoded)
        };
        let has_rollout = |stamp: &Hlc| {
            let decoded = self.rollout(&key).map(|(hlc, _)| *hlc);
            decoded >= Some(*stamp) || self.is_deleted_since(&RecordId::rollout(&key), *stamp, decoded)
        };
        manifest.services.get(service).is_none_or(has_service) && manifest.rollouts.get(service).is_none_or(has_rollout)
    }

    /// True if a register was deleted at or after a stamp. `decoded` is the stamp of the register's value in the view.
    /// The view must have a value that has survived the deletion: a skipped or unreadable service would otherwise look
    /// removed, and its replicas would stop.
    fn is_deleted_since(&self, id: &RecordId, stamp: Hlc, decoded: Option<Hlc>) -> bool {
        self.deleted.get(id).is_some_and(|deletion| deletion.hlc >= stamp && decoded >= deletion.survivor)
    }

    /// Records the last deletion in the register of a service or rollout.
    pub(super) fn note_deleted(&mut self, state: &State, id: &RecordId) {
        let tombstones = state.siblings(id).iter().filter(|record| record.payload().is_none());
        let survivor = state.value(id).map(Record::hlc);
        match tombstones.map(Record::hlc).chain(self.find_collected(state, id)).max() {
            Some(hlc) => self.deleted.insert(id.clone(), Deletion { hlc, survivor }),
            None => self.deleted.remove(id),
        };
    }

    /// The stamp that the manifest names for a register, if that record is missing although its hour is settled. The
    /// record was deleted then, and its tombstone has been garbage collected.
    fn find_collected(&self, state: &State, id: &RecordId) -> Option<Hlc> {
        let ServiceKey { stack, service } = service_key(&id.key)?;
        let (_, manifest) = self.stacks.get(&stack)?;
        let stamps = if id.kind == Kind::ROLLOUT { &manifest.rollouts } else { &manifest.services };
        let stamp = *stamps.get(&service)?;
        let is_missing = state.siblings(id).iter().all(|record| record.hlc() < stamp);
        (is_missing && stamp < state.settled_below()).then_some(stamp)
    }

    /// Puts a stack's manifest in force, if all of its records have arrived.
    pub(super) fn settle(&mut self, stack: &StackName) -> Change {
        let due = self.due(stack);
        self.note_settled(stack, due.is_some());
        let Some(wanted) = due else { return Change::Nothing };
        let named: BTreeSet<&ServiceKey> = wanted.iter().map(|(key, _)| key).collect_set();
        let gone = self.services_of(stack).filter(|(key, _)| !named.contains(key));
        let gone: Vec<_> = gone.map(|(key, _)| (key.clone(), None)).collect();
        self.put_in_force(gone.into_iter().chain(wanted.into_iter().map(|(key, current)| (key, Some(current)))))
    }

    /// Has the same result as [`View::settle`], but is faster after a change to only one service.
    pub(super) fn settle_service(&mut self, key: &ServiceKey) -> Change {
        let stack = &key.stack;
        if self.active_wave(stack).is_some() {
            return Change::Nothing;
        }
        // A stack does not wait for its damaged records, and only the full scan handles that.
        let settled = self.settled.get(stack).filter(|_| !self.is_damaged(stack));
        let (Some(settled), Some((_, manifest))) = (settled, self.stacks.get(stack)) else {
            return self.settle(stack);
        };
        match settled {
            StackState::InForce if self.has_records(stack, manifest, &key.service) => {
                let is_named = manifest.services.contains_key(&key.service)
                    || self.added.get(stack).is_some_and(|added| added.contains_key(&key.service));
                let current = self.registers.get(key).filter(|_| is_named).map(|register| self.in_force(key, register));
                self.put_in_force([(key.clone(), current)])
            }
            StackState::InForce => self.settle(stack),
            StackState::Lacks(first) => {
                let mut rest = manifest.services.range(first..).map(|(service, _)| service);
                match rest.find(|service| !self.has_records(stack, manifest, service)).cloned() {
                    Some(next) => {
                        self.settled.insert(stack.clone(), StackState::Lacks(next));
                        Change::Nothing
                    }
                    None => self.settle(stack),
                }
            }
        }
    }

    fn note_settled(&mut self, stack: &StackName, is_in_force: bool) {
        let manifest = self.stacks.get(stack).filter(|_| !self.takes_part_in_wave(stack));
        let settled = manifest.and_then(|(_, manifest)| {
            if is_in_force {
                return Some(StackState::InForce);
            }
            let lacking = manifest.services.keys().find(|service| !self.has_records(stack, manifest, service));
            lacking.cloned().map(StackState::Lacks)
        });
        match settled {
            Some(settled) => self.settled.insert(stack.clone(), settled),
            None => self.settled.remove(stack),
        };
    }

    /// Sets or removes services in force, and reports those that changed.
    pub(super) fn put_in_force(&mut self, services: impl IntoIterator<Item = (ServiceKey, Option<InForce>)>) -> Change {
        let mut changes = Vec::new();
        for (service, current) in services {
            let current = current.map(|current| self.with_size(&service, current));
            let before = match &current {
                Some(current) => self.services.insert(service.clone(), current.clone()),
                None => self.services.remove(&service),
            };
            if before.as_ref().map(|b| (b.revision, &b.service)) != current.as_ref().map(|f| (f.revision, &f.service)) {
                changes.push(ServiceChange { service, before });
            }
        }
        for change in &changes {
            self.recount(&change.service);
        }
        for change in &changes {
            self.update_indexes(&change.service);
        }
        for change in &changes {
            self.note_network_service(change);
        }
        for ServiceChange { service, before } in &changes {
            // A stopped service waits for its dependencies again, as a new one does.
            let is_started = self.note_start(service, before.as_ref());
            self.update_dependent(service, before.as_ref().filter(|_| !is_started).map(|before| before.revision));
        }
        if changes.is_empty() { Change::Nothing } else { Change::Services(changes) }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::view::dependency::tests::waiting;

    #[test]
    fn record_of_one_service_leaves_the_others_of_its_stack_unvisited() {
        let (mut view, web) = waiting();
        let hlc = Hlc(1);
        let stack = web.stack.clone();
        let current = view.services[&web].clone();
        let register = crate::view::Register {
            hlc,
            value: current.service,
            revision: current.revision,
            record: 0,
            footprint: Default::default(),
        };
        let key = |name| ServiceKey { stack: stack.clone(), service: ServiceName::new(name).expect("a name") };
        let services = ["a", "b", "c"].map(|name| (key(name).service, hlc)).into();
        view.stacks.insert(stack.clone(), (hlc, StackManifest { deployed: hlc, services, ..StackManifest::default() }));
        view.settle(&stack);
        for (name, settled) in [("a", StackState::Lacks(key("b").service)), ("c", StackState::Lacks(key("b").service))]
        {
            view.registers.insert(key(name), register.clone());
            assert_matches!(view.settle_service(&key(name)), Change::Nothing);
            assert_eq!(view.settled[&stack], settled);
        }
        view.registers.insert(key("b"), register);
        view.settle_service(&key("b"));
        assert_eq!(view.services_of(&stack).count(), 3, "the last record puts all in force");
        view.services.remove(&key("c"));
        view.settle_service(&key("a"));
        assert!(!view.services.contains_key(&key("c")), "only a full scan would restore it");
    }
}
