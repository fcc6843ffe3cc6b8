//! Tracks deploys that are in their first wave: which version this node runs, and the verdicts of the wave's nodes.
//!
//! During a wave a stack has two versions, one in force and one staged. A node of the first wave runs the staged
//! version as soon as it has all of its records. All other nodes run the version in force.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Outcome, ReplicaKey, Service, ServiceKey, ServiceName, StackManifest, StackName, Verdict, Wave,
};
use dunlin_gossip::state::State;
use dunlin_gossip::wire::{Record, RecordId};

use super::apply::{Change, decode_register, service_key};
use super::{InForce, Register, View};
use crate::poison;

/// The wave state of all stacks.
#[derive(Clone, Debug, Default)]
pub(super) struct Waves {
    /// Each stack's newest wave, with the stamp of its record.
    open: BTreeMap<StackName, (Hlc, Wave)>,
    pub(super) staged: BTreeMap<ServiceKey, Register>,
    verdicts: BTreeMap<StackName, BTreeMap<NodeId, Verdict>>,
    /// For each stack, the deploy whose staged services this node runs.
    acting: BTreeMap<StackName, Hlc>,
}

impl View {
    pub(super) fn apply_wave(&mut self, state: &State, id: &RecordId) -> Change {
        let Some(name) = stack_of(&id.key) else { return Change::Unreadable };
        let live = state.siblings(id).iter().filter(|record| record.payload().is_some());
        let read: Option<Vec<(Hlc, Wave)>> = live.map(|record| Some((record.hlc(), record.read_as()?))).collect();
        let Some(read) = read else { return Change::Unreadable };
        match read.into_iter().max_by_key(|(_, wave)| wave.deployed) {
            Some(wave) => {
                self.waves.open.insert(name.clone(), wave);
            }
            None => {
                self.waves.open.remove(&name);
            }
        }
        match self.settle(&name) {
            Change::Nothing => Change::Wave(name, None),
            change => change,
        }
    }

    pub(super) fn apply_staged(&mut self, id: &RecordId, record: Option<&Record>) -> Change {
        let Some(key) = service_key(&id.key) else { return Change::Unreadable };
        let before = self.footprint_of(&key);
        match record {
            Some(record) => {
                let Some(service) = record.read_as::<Service>() else { return Change::Unreadable };
                poison::panic_if_poisoned_for_tests(&service, "read");
                self.waves.staged.insert(key.clone(), decode_register(record, service));
            }
            None => {
                self.waves.staged.remove(&key);
            }
        }
        self.update_footprint(&key, before);
        if self.takes_part_in_wave(&key.stack) { self.settle(&key.stack) } else { Change::Nothing }
    }

    /// True if this node is in a stack's first wave, or still runs the services of a wave that has ended.
    pub(super) fn takes_part_in_wave(&self, stack: &StackName) -> bool {
        self.waves.acting.contains_key(stack) || self.wave(stack).is_some_and(|wave| self.is_first_in(wave))
    }

    fn is_first_in(&self, wave: &Wave) -> bool {
        wave.nodes.contains(&self.me) || planted(Bug::WavesIgnored)
    }

    pub(super) fn apply_verdict(&mut self, id: &RecordId, record: Option<&Record>) -> Change {
        let (Some(node), Some(name)) = (id.writer(), id.key.get(16..).and_then(stack_of)) else {
            return Change::Unreadable;
        };
        match record {
            Some(record) => {
                let Some(verdict) = record.read_as::<Verdict>() else { return Change::Unreadable };
                self.waves.verdicts.entry(name.clone()).or_default().insert(node, verdict);
            }
            None => {
                if let Some(of_stack) = self.waves.verdicts.get_mut(&name) {
                    of_stack.remove(&node);
                    if of_stack.is_empty() {
                        self.waves.verdicts.remove(&name);
                    }
                }
            }
        }
        Change::Wave(name, Some(node))
    }

    /// The waves in progress.
    pub fn waves(&self) -> impl Iterator<Item = (&StackName, &Wave)> {
        self.waves.open.keys().filter_map(|stack| Some((stack, self.wave(stack)?)))
    }

    /// A stack's wave, if it is in progress: its deploy is newer than the one in force.
    #[must_use]
    pub fn wave(&self, stack: &StackName) -> Option<&Wave> {
        let in_force = self.stacks.get(stack).map(|(_, manifest)| manifest.deployed);
        self.waves.open.get(stack).map(|(_, wave)| wave).filter(|wave| in_force.is_none_or(|at| wave.deployed > at))
    }

    /// The newest wave of a stack, in progress or not.
    pub(crate) fn last_wave(&self, stack: &StackName) -> Option<&Wave> {
        self.waves.open.get(stack).map(|(_, wave)| wave)
    }

    /// The wave of a stack, if this node runs its staged services.
    #[must_use]
    pub fn active_wave(&self, stack: &StackName) -> Option<&Wave> {
        self.wave(stack).filter(|wave| self.waves.acting.get(stack) == Some(&wave.deployed))
    }

    /// The outcome that a node reported for a stack's wave.
    #[must_use]
    pub fn verdict(&self, stack: &StackName, wave: &Wave, node: NodeId) -> Option<Outcome> {
        let verdict = self.waves.verdicts.get(stack)?.get(&node)?;
        (verdict.deployed == wave.deployed).then_some(verdict.outcome)
    }

    /// The staged services of a stack, whether or not their wave is in progress.
    pub(crate) fn staged<'a>(&'a self, stack: &'a StackName) -> impl Iterator<Item = &'a ServiceKey> {
        self.waves.staged.keys().filter(move |key| key.stack == *stack)
    }

    /// The specifications that waves have staged.
    pub(crate) fn all_staged(&self) -> impl Iterator<Item = (&ServiceKey, &Arc<Service>)> {
        self.waves.staged.iter().map(|(key, register)| (key, &register.value))
    }

    /// True if the batch with this stamp staged a deploy whose records have not all arrived.
    pub(super) fn misses_staged(&self, hlc: Hlc) -> bool {
        self.waves.open.iter().any(|(stack, (at, wave))| *at == hlc && !self.is_staged(stack, &wave.services))
    }

    fn is_staged(&self, stack: &StackName, services: &BTreeMap<ServiceName, Hlc>) -> bool {
        services.iter().all(|(service, stamp)| {
            let key = ServiceKey { stack: stack.clone(), service: service.clone() };
            self.waves.staged.get(&key).is_some_and(|register| register.hlc >= *stamp)
        })
    }

    /// True if the manifest in force wants a replica, whatever is staged.
    pub(crate) fn was_wanted(&self, replica: &ReplicaKey) -> bool {
        let service = &replica.service;
        let is_named = self
            .stacks
            .get(&service.stack)
            .is_some_and(|(_, manifest)| manifest.services.contains_key(&service.service));
        let register = self.registers.get(service).filter(|_| is_named);
        register.is_some_and(|it| self.with_size(service, self.in_force(service, it)).service.mode.has(replica.slot))
    }

    /// The services of a stack that should be in force on this node. None while records are missing.
    pub(super) fn due(&mut self, stack: &StackName) -> Option<Vec<(ServiceKey, InForce)>> {
        let acted = self.waves.acting.get(stack).copied();
        let wave = self.wave(stack);
        if let Some(wave) = wave.filter(|wave| self.is_first_in(wave)) {
            if self.is_staged(stack, &wave.services) {
                let deployed = wave.deployed;
                let due = of(stack, wave.services.keys(), &self.waves.staged);
                self.waves.acting.insert(stack.clone(), deployed);
                return Some(due);
            }
            if acted.is_some() {
                return None;
            }
        }
        let empty = StackManifest::default();
        let in_force = self.stacks.get(stack).map(|(_, manifest)| manifest);
        // The wave has ended, but the resulting manifest has not arrived yet.
        if wave.is_none() && in_force.is_some_and(|manifest| acted.is_some_and(|acted| manifest.deployed < acted)) {
            return None;
        }
        let manifest = in_force.unwrap_or(&empty);
        if !self.is_complete(stack, &self.without_damaged(stack, manifest)) {
            return None;
        }
        let current = |service: &ServiceName| {
            let key = ServiceKey { stack: stack.clone(), service: service.clone() };
            let current = self.in_force(&key, self.registers.get(&key)?);
            Some((key, current))
        };
        let added: Vec<ServiceName> = self.added(stack).map(|(name, _)| name).collect();
        let due = manifest.services.keys().chain(&added).filter_map(current).collect();
        self.waves.acting.remove(stack);
        Some(due)
    }
}

/// Reads the named services of a stack from the given registers.
fn of<'a>(
    stack: &StackName,
    names: impl Iterator<Item = &'a ServiceName>,
    registers: &BTreeMap<ServiceKey, Register>,
) -> Vec<(ServiceKey, InForce)> {
    let current = |service: &ServiceName| {
        let key = ServiceKey { stack: stack.clone(), service: service.clone() };
        let Register { hlc, value, revision, record, .. } = registers.get(&key)?;
        let current = InForce { service: Arc::clone(value), revision: *revision, hlc: *hlc, record: *record };
        Some((key, current))
    };
    names.filter_map(current).collect()
}

fn stack_of(key: &[u8]) -> Option<StackName> {
    core::str::from_utf8(key).ok().and_then(|text| StackName::new(text).ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::dependency::tests::waiting;

    #[test]
    fn first_wave_node_skips_dependencies_of_unchanged_service() {
        let (mut view, web) = waiting();
        let deployed = Hlc(9);
        view.waves.open.insert(web.stack.clone(), (deployed, Wave { deployed, ..Wave::default() }));
        assert!(view.unmet_dependency(&web).is_some(), "this node is not in the wave");
        view.waves.acting.insert(web.stack.clone(), deployed);
        assert_eq!(view.unmet_dependency(&web), None);
    }
}
