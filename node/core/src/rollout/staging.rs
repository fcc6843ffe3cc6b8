//! The records of a deploy in waves: staging it for the first nodes, and putting it in force for all.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::hash::{hash64, mix};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    ReplicaKey, Requester, RolloutPolicy, Service, ServiceKey, ServiceName, Slot, StackManifest, StackName, Wave,
    Waves as Asked,
};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{Record, RecordId, codec};
use dunlin_placement::{self as placement, Candidate, WaitingReplica};

use super::editor::RolloutEditor;
use crate::contract::{Reply, StackRejection};
use crate::snapshot::Batch;
use crate::view;

/// The most nodes of a first wave. One record names them all.
const MAX_FIRST: usize = 256;

impl RolloutEditor<'_> {
    /// The batch that stages a deploy. None if its first wave would include all nodes.
    pub(crate) fn stage(
        self,
        stack: &StackName,
        services: &BTreeMap<ServiceName, Service>,
        policies: &BTreeMap<ServiceName, RolloutPolicy>,
        asked: Asked,
        manifest: &StackManifest,
    ) -> Result<Option<Batch>, Reply> {
        let candidates = self.cluster.view.candidates();
        let first = asked.first.of(candidates.len());
        if first >= candidates.len() {
            return Ok(None);
        }
        if first > MAX_FIRST {
            return Err(StackRejection::WaveTooLarge { nodes: first, limit: MAX_FIRST }.into());
        }
        let key = |service: &ServiceName| ServiceKey { stack: stack.clone(), service: service.clone() };
        let mut batch: Batch = services
            .iter()
            .map(|(name, service)| (RecordId::staged(&key(name)), Some(codec::encode(service))))
            .collect();
        let dropped = self.cluster.view.staged(stack).filter(|staged| !services.contains_key(&staged.service));
        batch.extend(dropped.map(RecordId::staged).filter(|id| self.knows_wave_of(stack, id)).map(|id| (id, None)));
        let nodes = self.first_nodes(stack, services, manifest.deployed, first, &candidates);
        let wave = Wave {
            deployed: manifest.deployed,
            services: manifest.services.clone(),
            nodes,
            wait: asked.wait,
            policies: policies.clone(),
        };
        batch.push((RecordId::wave(stack), Some(codec::encode(&wave))));
        Ok(Some(batch))
    }

    /// Chooses the first wave: nodes that run the stack, then nodes that could, then the rest. A hash of the deploy
    /// breaks ties, so that the same nodes do not always take the risk.
    fn first_nodes(
        self,
        stack: &StackName,
        services: &BTreeMap<ServiceName, Service>,
        deployed: Hlc,
        first: usize,
        candidates: &[Candidate<'_>],
    ) -> Vec<NodeId> {
        let seed = mix(hash64(stack.as_str().as_bytes()), deployed.0);
        let could = |candidate: &Candidate<'_>| {
            services.iter().any(|(name, service)| {
                let key = ServiceKey { stack: stack.clone(), service: name.clone() };
                let replica = ReplicaKey { service: key, slot: Slot::Number(1) };
                let waiting = WaitingReplica { replica: &replica, spec: &service.spec, refused_by: &[] };
                placement::misfit(&waiting, candidate).is_none()
            })
        };
        let mut ranked: Vec<_> = candidates
            .iter()
            .map(|candidate| {
                let runs = candidate.services.iter().any(|(key, count)| key.stack == *stack && *count > 0);
                let order = if runs { 0 } else { 2 - u8::from(could(candidate)) };
                (order, mix(seed, candidate.hash), candidate.node)
            })
            .collect();
        ranked.sort_unstable();
        ranked.into_iter().take(first).map(|(.., node)| node).collect()
    }

    /// Refuses a change that the activation of a staged deploy would undo. `instead` names the alternative to waiting.
    pub(crate) fn refuse_during_wave(self, stack: &StackName, instead: &'static str) -> Result<(), Reply> {
        if self.cluster.view.wave(stack).is_none() && self.cluster.upcoming_wave(stack).is_none() {
            return Ok(());
        }
        Err(StackRejection::WaveInProgress { stack: stack.clone(), instead }.into())
    }

    /// The batch that deletes a stack's staged deploy, on disk or not.
    pub(crate) fn unstage(self, stack: &StackName) -> Batch {
        let mut staged: BTreeSet<RecordId> = self.cluster.view.staged(stack).map(RecordId::staged).collect_set();
        let held = self.cluster.gossip.state().upcoming(&RecordId::wave(stack));
        for record in held.iter().filter(|record| record.payload().is_some()) {
            staged.extend(record.read_as::<Wave>().iter().flat_map(|wave| staged_registers(stack, wave)));
        }
        staged.retain(|id| self.knows_wave_of(stack, id));
        if held.iter().any(|record| record.payload().is_some()) {
            staged.insert(RecordId::wave(stack));
        }
        staged.into_iter().map(|id| (id, None)).collect()
    }

    /// False if a staged service has arrived before the record of its wave. That wave would survive this node's write,
    /// and wait forever for a service that the write has deleted.
    fn knows_wave_of(self, stack: &StackName, staged: &RecordId) -> bool {
        let state = self.cluster.gossip.state();
        let waves = state.upcoming(&RecordId::wave(stack));
        state
            .upcoming(staged)
            .iter()
            .filter(|record| record.payload().is_some())
            .all(|record| record.hlc() < state.settled_below() || waves.iter().any(|wave| has_seen_batch(wave, record)))
    }

    /// The batch that puts a staged deploy in force for all nodes, and the deploy's author. None if a newer deploy is
    /// on its way, or a staged service is missing.
    pub(super) fn activate(self, stack: &StackName, wave: &Wave, wall: Wall) -> Option<(Requester, Batch)> {
        self.cluster.upcoming_wave(stack).filter(|upcoming| upcoming.deployed == wave.deployed)?;
        let state = self.cluster.gossip.state();
        let stamp = self.cluster.stamp(wall);
        let mut batch = Batch::new();
        let mut targets = BTreeMap::new();
        for service in wave.services.keys() {
            let key = ServiceKey { stack: stack.clone(), service: service.clone() };
            let id = RecordId::staged(&key);
            if !self.knows_wave_of(stack, &id) {
                return None;
            }
            let staged = state.value(&id).and_then(Record::payload)?;
            targets.insert(service.clone(), self.target(&key, staged));
            batch.push((RecordId::service(&key), Some(staged.to_vec())));
        }
        let dropped = self.cluster.view.held(stack).filter(|(key, ..)| !wave.services.contains_key(&key.service));
        batch.extend(dropped.map(|(key, ..)| (RecordId::service(key), None)));
        let services = wave.services.keys().map(|name| (name.clone(), stamp)).collect_map();
        let begun = self.begin_rollouts(stack, &targets, &wave.policies, stamp);
        batch.extend(begun.batch);
        let manifest = StackManifest { deployed: wave.deployed, services, rollouts: begun.rollouts };
        batch.push((RecordId::stack(stack), Some(codec::encode(&manifest))));
        batch.extend(self.unstage(stack));
        let asker = state.value(&RecordId::wave(stack)).map(Record::requester).unwrap_or_default();
        Some((Requester::new(asker), batch))
    }

    /// Finds a deploy that is later than `deployed` but concurrent with its activation, which this node wrote with the
    /// stamp `written`. Returns that deploy's author and the batch that puts it in force again. None if there is no
    /// such deploy, or it is incomplete here.
    pub(super) fn later_deploy(
        self,
        stack: &StackName,
        deployed: Hlc,
        written: Hlc,
        wall: Wall,
    ) -> Option<(Requester, Batch)> {
        let is_ours = |record: &Record| {
            record.hlc() == written && record.author().is_some_and(|author| author.node == self.cluster.me)
        };
        let state = self.cluster.gossip.state();
        let register = RecordId::stack(stack);
        let siblings = state.upcoming(&register);
        let manifests = view::manifests(&siblings)?;
        // Compare by `deployed`: scaling or adding a service rewrites the manifest with another stamp.
        let is_held = manifests.iter().any(|(_, manifest)| manifest.deployed == deployed);
        // A deploy that knew of the activation has replaced it. Operators resolve any conflict that remains.
        let knew = |record: &Record| {
            record.context().is_some_and(|context| {
                let mut seen = context.seen.iter();
                written.hour() < context.below || seen.any(|(by, at)| by.node == self.cluster.me && *at >= written.0)
            })
        };
        let last = manifests.into_iter().max_by_key(|(_, manifest)| manifest.deployed);
        let (last, _) = last.filter(|(record, last)| is_held && last.deployed > deployed && !knew(record))?;
        // Another node may have activated the wave too, so take the earliest value at or after the manifest's stamp.
        let named = |register: &RecordId, at: Hlc| {
            let held = state.upcoming(register);
            let others = held.iter().filter(|record| record.hlc() >= at && !is_ours(record));
            let values = others.filter(|record| record.payload().is_some());
            values.min_by_key(|record| record.hlc()).and_then(Record::payload).map(Vec::from)
        };
        let stamp = self.cluster.stamp(wall);
        let mut manifest = self.cluster.manifest(stack);
        let mut batch = Batch::new();
        let mut rollouts = BTreeMap::new();
        for (name, at) in &mut manifest.services {
            let key = ServiceKey { stack: stack.clone(), service: name.clone() };
            let service = RecordId::service(&key);
            let rollout = RecordId::rollout(&key);
            let value = named(&service, *at)?;
            batch.push((service, Some(value)));
            *at = stamp;
            // A pause writes a rollout record without listing it in the manifest.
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
        for (key, ..) in self.cluster.view.held(stack).filter(|(key, ..)| !manifest.services.contains_key(&key.service))
        {
            batch.push((RecordId::service(key), None));
            self.forget_rollouts(key, &mut batch);
        }
        batch.push((register, Some(codec::encode(&manifest))));
        Some((Requester::new(last.requester()), batch))
    }
}

/// True if a record of a wave's register was written in one batch with `staged`, or has replaced the one that was.
fn has_seen_batch(wave: &Record, staged: &Record) -> bool {
    let mut seen = wave.context().into_iter().flat_map(|context| &context.seen);
    seen.any(|(author, stamp)| staged.author() == Some(*author) && *stamp >= staged.hlc().0)
}

/// The registers of the services that a wave has staged.
pub(super) fn staged_registers<'a>(stack: &'a StackName, wave: &'a Wave) -> impl Iterator<Item = RecordId> + 'a {
    let key = |service: &ServiceName| ServiceKey { stack: stack.clone(), service: service.clone() };
    wave.services.keys().map(move |service| RecordId::staged(&key(service)))
}
