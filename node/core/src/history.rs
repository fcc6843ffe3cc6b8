//! Records who deployed each revision of a service.
//!
//! A rollback learns from a [`Provenance`] which secrets are external. No other decision depends on one. A revision has
//! none if an earlier release deployed it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::hash::hash64;
use dunlin_gossip::limits::{MAX_BATCH, MAX_SPEC};
use dunlin_gossip::model::{
    ProtectionLevel, Provenance, RevisionId, RolloutPolicy, Service, ServiceKey, StackName, VolumeName,
};
use dunlin_gossip::wire::{Kind, RecordId, codec};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::contract::secrets::ExternalUse;
use crate::rollout::RolloutEditor;
use crate::snapshot::{Batch, Snapshot};
use crate::view::{View, service_key};

/// The deploy, restart or rollback that gave a service a revision.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Deployment {
    /// When (milliseconds since 1970).
    pub at_ms: u64,
    /// The user who requested it.
    pub author: String,
    /// The name of the node that accepted it.
    pub node: String,
}

/// A service whose definition a deploy changes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ChangedService {
    /// `stack/service`.
    pub service: String,
    /// The Compose keys and the files that differ, such as `environment.GREETING` and `nginx.conf`.
    pub fields: Vec<String>,
    /// The revision that the service has before the deploy.
    pub from: String,
    /// Who deployed that revision, if that is known.
    pub deployed: Option<Deployment>,
}

/// A revision of a service, with all that the cluster knows about it.
#[derive(Clone, Debug)]
pub struct Revision {
    /// Its id.
    pub id: RevisionId,
    /// Its mode and specification.
    pub service: Arc<Service>,
    /// The rollout policy that the service has now.
    pub policy: RolloutPolicy,
    /// Its predecessor and its external values.
    pub provenance: Option<Provenance>,
    /// Who deployed it.
    pub deployed: Option<Deployment>,
}

impl Revision {
    /// True if a service has this revision.
    #[must_use]
    pub fn is_revision_of(&self, service: &Service) -> bool {
        RevisionId(hash64(&codec::encode(&service.spec))) == self.id
    }
}

/// The levels of protection that a stack's Compose file has stated.
#[must_use]
pub fn stated_levels(view: &View, stack: &StackName) -> BTreeMap<VolumeName, ProtectionLevel> {
    let stated = view.copies.protections.iter().filter(|(_, protection)| protection.stack.as_ref() == Some(stack));
    stated.filter_map(|(volume, protection)| Some((volume.clone()?, protection.level))).collect()
}

/// Adds to a batch the provenance of the revisions that it writes, and deletes that of the revisions that are gone.
/// Only a deploy has `externals`. A full batch gets no provenance, and one that the batch has already stays.
pub(crate) fn record(
    cluster: Snapshot<'_>,
    written: &BTreeMap<ServiceKey, RevisionId>,
    externals: Option<&[ExternalUse]>,
    batch: &mut Batch,
) {
    let outdated = find_outdated(cluster, written, batch);
    let room = MAX_BATCH.saturating_sub(batch.iter().filter(|(_, payload)| payload.is_some()).count());
    let write = |(key, id): (&ServiceKey, &RevisionId)| {
        let payload = codec::encode(&next_provenance(cluster, key, *id, externals, batch)?);
        (payload.len() <= MAX_SPEC).then(|| (RecordId::provenance(key, *id), Some(payload)))
    };
    let is_missing = |(register, _): &(RecordId, Option<Vec<u8>>)| batch.iter().all(|(id, _)| id != register);
    let new: Batch = written.iter().filter_map(write).filter(is_missing).take(room).collect();
    batch.extend(new);
    batch.extend(outdated.into_iter().map(|id| (id, None)));
}

/// The provenance that a write gives a revision. None if the recorded one stays, or its external values are unknown.
fn next_provenance(
    cluster: Snapshot<'_>,
    key: &ServiceKey,
    id: RevisionId,
    externals: Option<&[ExternalUse]>,
    batch: &Batch,
) -> Option<Provenance> {
    let read = |id| cluster.gossip.state().upcoming_value(&RecordId::provenance(key, id))?.read_as::<Provenance>();
    let mut stated = BTreeMap::new();
    for external in externals.unwrap_or_default() {
        let targets = external.mounts.iter().filter(|(service, _)| *service == key.service);
        stated.extend(targets.map(|(_, target)| (target.clone(), external.key.name.clone())));
    }
    let recorded = read(id);
    let latest = RolloutEditor::new(cluster).latest_service(key);
    let previous = latest.as_ref().map(|(previous, _)| *previous);
    if previous == Some(id) {
        let is_news = !stated.is_empty() && recorded.as_ref().is_none_or(|recorded| recorded.externals != stated);
        return is_news.then(|| Provenance { previous: recorded.and_then(|it| it.previous), externals: stated });
    }
    if !stated.is_empty() {
        return Some(Provenance { previous, externals: stated });
    }
    // A restart states no external values, but keeps them all.
    let inherit = || {
        let (previous, record) = latest?;
        let provenance = read(previous)?;
        let register = RecordId::service(key);
        let payload = batch.iter().find(|(id, _)| *id == register)?.1.as_ref()?;
        let (new, _) = codec::decode_known::<Service>(payload).ok()?;
        let old = record.read_as::<Service>()?;
        old.spec.workload.files().eq(new.spec.workload.files()).then_some(provenance)
    };
    let known = recorded.or_else(inherit).map(|provenance| provenance.externals);
    Some(Provenance { previous, externals: known.or_else(|| externals.map(|_| BTreeMap::new()))? })
}

/// The provenance registers of a batch's services whose revisions the cluster no longer has after the batch.
fn find_outdated(cluster: Snapshot<'_>, written: &BTreeMap<ServiceKey, RevisionId>, batch: &Batch) -> Vec<RecordId> {
    let services = batch.iter().filter(|(id, _)| matches!(id.kind, Kind::SERVICE | Kind::STAGED));
    let services: BTreeSet<ServiceKey> = services.filter_map(|(id, _)| service_key(&id.key)).collect();
    if services.is_empty() {
        return Vec::new();
    }
    let state = cluster.gossip.state();
    let in_batch: BTreeMap<&RecordId, bool> = batch.iter().map(|(id, payload)| (id, payload.is_some())).collect();
    let exists = |id: &RecordId| in_batch.get(id).copied().unwrap_or_else(|| state.upcoming_value(id).is_some());
    let is_outdated = |register: &&RecordId| {
        let Some((key, id)) = parse_key(register).filter(|(key, _)| services.contains(key)) else { return false };
        // A staged deploy leaves the service's register alone.
        let service = RecordId::service(&key);
        let stays = !in_batch.contains_key(&service)
            && RolloutEditor::new(cluster).latest_service(&key).is_some_and(|(latest, _)| latest == id);
        written.get(&key) != Some(&id) && !stays && !exists(&RecordId::revision(&key, id)) && exists(register)
    };
    state.upcoming_ids(Kind::PROVENANCE).into_iter().filter(is_outdated).cloned().collect()
}

fn parse_key(register: &RecordId) -> Option<(ServiceKey, RevisionId)> {
    let (service, revision) = core::str::from_utf8(&register.key).ok()?.rsplit_once('/')?;
    Some((service_key(service.as_bytes())?, RevisionId::parse(revision)?))
}
