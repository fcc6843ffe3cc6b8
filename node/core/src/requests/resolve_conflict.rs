//! Resolves a conflict by writing the chosen version again, on a node that has seen all versions.
//!
//! A stack is resolved as a whole: each service gets the value that the chosen deploy wrote, and services that this
//! deploy does not name are removed.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString;
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{Home, ServiceKey, ServiceName, StackManifest, StackName, VolumeName};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{Class, Kind, Record, RecordId, codec};

use crate::contract::{AgentRejection, Reply, RequestRejection};
use crate::data::moves::handover::{Handover, Start};
use crate::data::standby::old_data::record_overruled;
use crate::engine::Node;
use crate::snapshot::Batch;
use crate::view;

impl Node {
    /// The batch that keeps only this version of a register.
    pub(crate) fn plan_resolve(&self, register: &RecordId, keep: u64, wall: Wall) -> Result<Batch, Reply> {
        // Include writes that are not on disk yet. The user has not seen them, and must not undo them.
        let siblings = self.gossip.state().upcoming(register);
        let Some(kept) = siblings.iter().find(|record| record.hash() == keep) else {
            return Err(RequestRejection::NoSuchVersion.into());
        };
        let value = kept.payload().map(Vec::from);
        let key = core::str::from_utf8(&register.key).unwrap_or_default();
        match (register.class, register.kind, key.split_once('/')) {
            (Class::ManyWriters, Kind::STACK, None) => {
                let stack = StackName::new(key).map_err(|e| RequestRejection::InvalidName { error: e.to_string() })?;
                self.plan_resolve_stack(&stack, &siblings, kept, wall)
            }
            (Class::ManyWriters, Kind::SERVICE, Some((stack, service))) => {
                let names = StackName::new(stack).and_then(|stack| Ok((stack, ServiceName::new(service)?)));
                let (stack, service) = names.map_err(|e| RequestRejection::InvalidName { error: e.to_string() })?;
                let stamp = self.snapshot().stamp(wall);
                let mut manifest = self.snapshot().manifest(&stack);
                let mut batch = Batch::new();
                let key = ServiceKey { stack: stack.clone(), service: service.clone() };
                match &value {
                    Some(payload) => {
                        if let Some(rollout) = self.rollout_editor().resolve_rollout(&key, payload, stamp) {
                            batch.push((RecordId::rollout(&key), Some(rollout)));
                            manifest.rollouts.insert(service.clone(), stamp);
                        }
                        manifest.services.insert(service, stamp);
                    }
                    None => {
                        self.rollout_editor().forget_rollouts(&key, &mut batch);
                        manifest.rollouts.remove(&service);
                        manifest.services.remove(&service);
                    }
                }
                let manifest = (!manifest.services.is_empty()).then(|| codec::encode(&manifest));
                batch.extend([(register.clone(), value), (RecordId::stack(&stack), manifest)]);
                Ok(batch)
            }
            (Class::ManyWriters, Kind::VOLUME, _) => {
                let Some(home) = kept.read_as::<Home>() else { return Ok(Vec::from([(register.clone(), value)])) };
                let volume = VolumeName(key.to_string());
                let handover = Handover {
                    to: home.node,
                    name: home.name.clone(),
                    since: None,
                    start: Start::MaybeEarlier(None),
                    left: record_overruled(self.snapshot(), &volume, home.node),
                    homes: [(volume, home)].into(),
                };
                Ok(handover.into_batch(&self.view))
            }
            (Class::ManyWriters, ..) => Ok(Vec::from([(register.clone(), value)])),
            (Class::OneWriter | Class::GrowOnly, ..) => Err(RequestRejection::CannotConflict.into()),
        }
    }

    /// The batch that restores a whole stack to one of its deploys, or to its removal.
    fn plan_resolve_stack(
        &self,
        stack: &StackName,
        siblings: &[Record],
        kept: &Record,
        wall: Wall,
    ) -> Result<Batch, Reply> {
        let unreadable = || Reply::from(AgentRejection::NewerRecord);
        if kept.payload().is_none() {
            return self.removal(stack);
        }
        let manifests = view::manifests(siblings).ok_or_else(unreadable)?;
        let stays = manifests.iter().find(|(record, _)| *record == kept).map(|(_, manifest)| &manifest.services);
        let stays = stays.ok_or_else(unreadable)?;
        let stamp = self.snapshot().stamp(wall);
        let named = manifests.iter().flat_map(|(_, manifest)| manifest.services.keys());
        let held = self.view.held(stack).map(|(key, ..)| &key.service);
        let all: BTreeSet<&ServiceName> = named.chain(held).collect_set();
        let mut batch = Batch::new();
        let mut services = stays.clone();
        let mut rollouts = BTreeMap::new();
        for name in all {
            let key = ServiceKey { stack: stack.clone(), service: name.clone() };
            let register = RecordId::service(&key);
            let Some(at) = stays.get(name) else {
                batch.push((register, None));
                self.rollout_editor().forget_rollouts(&key, &mut batch);
                continue;
            };
            if let Some((hlc, _)) = self.view.rollout(&key) {
                rollouts.insert(name.clone(), *hlc);
            }
            let theirs = self.as_written(&register, kept, *at);
            if let Some(value) = theirs {
                if let Some(rollout) = self.rollout_editor().resolve_rollout(&key, &value, stamp) {
                    batch.push((RecordId::rollout(&key), Some(rollout)));
                    rollouts.insert(name.clone(), stamp);
                }
                batch.push((register, Some(value)));
                services.insert(name.clone(), stamp);
            }
        }
        let manifest = StackManifest { rollouts, ..self.next_manifest(stack, stamp, services) };
        batch.push((RecordId::stack(stack), Some(codec::encode(&manifest))));
        batch.extend(self.rollout_editor().unstage(stack));
        Ok(batch)
    }

    /// The value that a deploy wrote for a service in conflict. None leaves the register unchanged.
    fn as_written(&self, register: &RecordId, deploy: &Record, at: Hlc) -> Option<Vec<u8>> {
        let siblings = self.gossip.state().upcoming(register);
        let by_it = |record: &&Record| record.author() == deploy.author() && record.hlc() >= at;
        let found = siblings.iter().filter(|_| siblings.len() > 1).find(by_it);
        found.and_then(Record::payload).map(Vec::from)
    }
}
