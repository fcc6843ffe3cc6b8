//! How a conflict is settled: one of the versions is written again, by somebody who has seen them all.
//!
//! A stack is settled as a whole: the deploy that stays gives what it wrote of each service, and services that it does not
//! name go.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString;
use alloc::vec::Vec;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{Asker, ServiceKey, ServiceName, StackManifest, StackName};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{Class, Kind, Record, RecordId, codec};

use crate::contract::{AgentProblem, Reply, RequestProblem};
use crate::engine::Node;
use crate::requests::Batch;
use crate::view;

impl Node {
    /// The batch that leaves this version of a register only.
    pub(crate) fn resolution(&self, register: &RecordId, keep: u64, wall: Wall) -> Result<Batch, Reply> {
        // Who chose did not know what is on its way to disk: that must not be undone.
        let siblings = self.gossip.state().upcoming(register);
        let Some(kept) = siblings.iter().find(|record| record.hash() == keep) else {
            return Err(RequestProblem::NoSuchVersion.into());
        };
        let value = kept.payload().map(Vec::from);
        let key = core::str::from_utf8(&register.key).unwrap_or_default();
        match (register.class, register.kind, key.split_once('/')) {
            (Class::ManyWriters, Kind::STACK, None) => {
                let stack = StackName::new(key).map_err(|e| RequestProblem::InvalidName { error: e.to_string() })?;
                self.whole(&stack, &siblings, kept, wall)
            }
            (Class::ManyWriters, Kind::SERVICE, Some((stack, service))) => {
                let names = StackName::new(stack).and_then(|stack| Ok((stack, ServiceName::new(service)?)));
                let (stack, service) = names.map_err(|e| RequestProblem::InvalidName { error: e.to_string() })?;
                let stamp = self.stamp(wall);
                let mut manifest = self.manifest(&stack);
                let mut batch = Batch::new();
                let key = ServiceKey { stack: stack.clone(), service: service.clone() };
                match &value {
                    Some(payload) => {
                        if let Some(rollout) = self.settled_rollout(&key, payload, stamp) {
                            batch.push((RecordId::rollout(&key), Some(rollout)));
                            manifest.rollouts.insert(service.clone(), stamp);
                        }
                        manifest.services.insert(service, stamp);
                    }
                    None => {
                        self.forget_rollouts(&key, &mut batch);
                        manifest.rollouts.remove(&service);
                        manifest.services.remove(&service);
                    }
                }
                let manifest = (!manifest.services.is_empty()).then(|| codec::encode(&manifest));
                batch.extend([(register.clone(), value), (RecordId::stack(&stack), manifest)]);
                Ok(batch)
            }
            (Class::ManyWriters, ..) => Ok(Vec::from([(register.clone(), value)])),
            (Class::OneWriter | Class::GrowOnly, ..) => Err(RequestProblem::CannotConflict.into()),
        }
    }

    /// A stack as one of its deploys, or its removal, would have it.
    fn whole(&self, stack: &StackName, siblings: &[Record], kept: &Record, wall: Wall) -> Result<Batch, Reply> {
        let unreadable = || Reply::from(AgentProblem::NewerRecord);
        if kept.payload().is_none() {
            return self.removal(stack);
        }
        let manifests = view::manifests(siblings).ok_or_else(unreadable)?;
        let stays = manifests.iter().find(|(record, _)| *record == kept).map(|(_, manifest)| &manifest.services);
        let stays = stays.ok_or_else(unreadable)?;
        let stamp = self.stamp(wall);
        let named = manifests.iter().flat_map(|(_, manifest)| manifest.services.keys());
        let held = self.view.held(stack).map(|(key, ..)| &key.service);
        let all: BTreeSet<&ServiceName> = named.chain(held).collect();
        let mut batch = Batch::new();
        let mut services = stays.clone();
        let mut rollouts = BTreeMap::new();
        for name in all {
            let key = ServiceKey { stack: stack.clone(), service: name.clone() };
            let register = RecordId::service(&key);
            let Some(at) = stays.get(name) else {
                batch.push((register, None));
                self.forget_rollouts(&key, &mut batch);
                continue;
            };
            if let Some((hlc, _)) = self.view.rollout(&key) {
                rollouts.insert(name.clone(), *hlc);
            }
            let theirs = self.as_written(&register, kept, *at);
            if let Some(value) = theirs {
                if let Some(rollout) = self.settled_rollout(&key, &value, stamp) {
                    batch.push((RecordId::rollout(&key), Some(rollout)));
                    rollouts.insert(name.clone(), stamp);
                }
                batch.push((register, Some(value)));
                services.insert(name.clone(), stamp);
            }
        }
        let manifest = StackManifest { rollouts, ..self.next_manifest(stack, stamp, services) };
        batch.push((RecordId::stack(stack), Some(codec::encode(&manifest))));
        batch.extend(self.unstaging(stack));
        Ok(batch)
    }

    /// Who asked for a stack's last deploy, and what puts it in force again, where this node has written the one of
    /// `deployed` for all at `written`, and neither author knew of the other. None if there is no later one, or part of
    /// it has not arrived yet.
    pub(crate) fn later_deploy(
        &self,
        stack: &StackName,
        (deployed, written): (Hlc, Hlc),
        wall: Wall,
    ) -> Option<(Asker, Batch)> {
        let is_ours =
            |record: &Record| record.hlc() == written && record.author().is_some_and(|author| author.node == self.me);
        let (state, register) = (self.gossip.state(), RecordId::stack(stack));
        let siblings = state.upcoming(&register);
        let manifests = view::manifests(&siblings)?;
        // Whatever was scaled or added since has written it anew, under another stamp.
        let is_held = manifests.iter().any(|(_, manifest)| manifest.deployed == deployed);
        // Who knew of the end replaced it: what was written beside that is for people to settle.
        let knew = |record: &Record| {
            record.context().is_some_and(|context| {
                let mut seen = context.seen.iter();
                written.hour() < context.below || seen.any(|(by, at)| by.node == self.me && *at >= written.0)
            })
        };
        let last = manifests.into_iter().max_by_key(|(_, manifest)| manifest.deployed);
        let (last, _) = last.filter(|(record, last)| is_held && last.deployed > deployed && !knew(record))?;
        // Another node may have ended the wave as well, later than what was named.
        let named = |register: &RecordId, at: Hlc| {
            let held = state.upcoming(register);
            let others = held.iter().filter(|record| record.hlc() >= at && !is_ours(record));
            let values = others.filter(|record| record.payload().is_some());
            values.min_by_key(|record| record.hlc()).and_then(Record::payload).map(Vec::from)
        };
        let (stamp, mut manifest) = (self.stamp(wall), self.manifest(stack));
        let (mut batch, mut rollouts) = (Batch::new(), BTreeMap::new());
        for (name, at) in &mut manifest.services {
            let key = ServiceKey { stack: stack.clone(), service: name.clone() };
            let (service, rollout) = (RecordId::service(&key), RecordId::rollout(&key));
            let value = named(&service, *at)?;
            batch.push((service, Some(value)));
            *at = stamp;
            // Who pauses a rollout names it nowhere.
            let at = manifest.rollouts.get(name).copied();
            match named(&rollout, at.unwrap_or_default()) {
                Some(order) => {
                    batch.push((rollout, Some(order)));
                    rollouts.insert(name.clone(), stamp);
                }
                None if at.is_some() => return None,
                None if state.upcoming_value(&rollout).is_some() => batch.push((rollout, None)),
                None => {}
            }
        }
        manifest.rollouts = rollouts;
        for (key, ..) in self.view.held(stack).filter(|(key, ..)| !manifest.services.contains_key(&key.service)) {
            batch.push((RecordId::service(key), None));
            self.forget_rollouts(key, &mut batch);
        }
        batch.push((register, Some(codec::encode(&manifest))));
        Some((Asker::new(last.asker()), batch))
    }

    /// What a deploy wrote of a service, if others wrote it as well; none leaves the register as it is.
    fn as_written(&self, register: &RecordId, deploy: &Record, at: Hlc) -> Option<Vec<u8>> {
        let siblings = self.gossip.state().upcoming(register);
        let by_it = |record: &&Record| record.author() == deploy.author() && record.hlc() >= at;
        let found = siblings.iter().filter(|_| siblings.len() > 1).find(by_it);
        found.and_then(Record::payload).map(Vec::from)
    }
}
