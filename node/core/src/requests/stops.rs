//! Builds the writes of `dunlin stop` and `dunlin start`, and ends a stop when another request sets the replicas.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString;
use alloc::vec::Vec;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{Mode, Service, ServiceKey, ServiceName, StackName, Stopped};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{Kind, RecordId, codec};

use crate::autoscale::sizes;
use crate::contract::{Power, Reply, ServiceRejection};
use crate::requests::merge::specification;
use crate::rollout::RolloutEditor;
use crate::snapshot::{Batch, Snapshot};
use crate::view::service_key;

/// The batch that stops or starts services.
pub(super) fn plan(
    cluster: Snapshot<'_>,
    services: &BTreeSet<ServiceKey>,
    power: Power,
    wall: Wall,
) -> Result<Batch, Reply> {
    if services.is_empty() {
        return Err(ServiceRejection::NoneNamed.into());
    }
    let editor = RolloutEditor::new(cluster);
    let stamp = cluster.stamp(wall);
    let mut batch = Batch::new();
    let mut manifests = BTreeMap::new();
    for key in services {
        editor.refuse_during_wave(&key.stack, "deploy with --activate")?;
        let unknown = || ServiceRejection::NoSuchService { name: key.to_string() };
        let (_, held) = editor.latest_service(key).ok_or_else(unknown)?;
        let current = held.read_as::<Service>().ok_or_else(unknown)?.mode;
        let manifest = manifests.entry(&key.stack).or_insert_with(|| cluster.manifest(&key.stack));
        let stopped = latest_stop(cluster, key).filter(|_| current.count() == Some(0));
        let mode = match (power, stopped) {
            (Power::Off { grace }, _) => {
                let mode = sizes::apply(cluster, key, stopped.map_or(current, |stopped| stopped.mode));
                batch.push((RecordId::stopped(key), Some(codec::encode(&Stopped { mode, grace }))));
                without_replicas(current)
            }
            (Power::On, None) => continue,
            (Power::On, Some(stopped)) => {
                batch.push((RecordId::stopped(key), None));
                resume(stopped.mode, current, stamp)
            }
        };
        // Encoding the specification again could give other bytes, and so another revision.
        let mut payload = codec::encode(&mode);
        payload.extend_from_slice(specification(&held).unwrap_or_default());
        batch.push((RecordId::service(key), Some(payload)));
        manifest.services.insert(key.service.clone(), stamp);
        if let Some(rollout) = mode.count().and_then(|count| editor.scale_rollout(key, count, stamp)) {
            batch.extend(rollout);
            manifest.rollouts.insert(key.service.clone(), stamp);
        }
    }
    let manifests = manifests.into_iter();
    batch.extend(manifests.map(|(stack, manifest)| (RecordId::stack(stack), Some(codec::encode(&manifest)))));
    Ok(batch)
}

pub(super) fn without_replicas(mode: Mode) -> Mode {
    mode.with_count(0).unwrap_or(Mode::Replicated(0))
}

/// Takes the replicas from some services of a deploy, and returns the records of their stops.
pub(super) fn stop_new<'a>(
    stack: &StackName,
    services: &mut BTreeMap<ServiceName, Service>,
    names: impl Iterator<Item = &'a ServiceName>,
) -> Batch {
    let mut batch = Batch::new();
    for name in names {
        let Some(service) = services.get_mut(name) else { continue };
        let key = ServiceKey { stack: stack.clone(), service: name.clone() };
        batch.push((RecordId::stopped(&key), Some(codec::encode(&Stopped { mode: service.mode, grace: None }))));
        service.mode = without_replicas(service.mode);
    }
    batch
}

/// The mode with which a stopped service starts. `current` has the effect of restarts and rollbacks since the stop.
fn resume(stopped: Mode, current: Mode, stamp: Hlc) -> Mode {
    let mut mode = stopped.count().and_then(|count| current.with_count(count)).unwrap_or(stopped);
    if mode.cron().is_some()
        && let Some(job) = mode.job_mut()
    {
        // The runs that were due meanwhile are not made up for.
        job.since = stamp;
    }
    mode
}

/// The latest record of a service's stop, on disk or not.
fn latest_stop(cluster: Snapshot<'_>, key: &ServiceKey) -> Option<Stopped> {
    cluster.gossip.state().upcoming_value(&RecordId::stopped(key))?.read_as()
}

/// The latest mode of a service. For a stopped one, the mode that a start restores.
pub(super) fn mode_without_stop(cluster: Snapshot<'_>, key: &ServiceKey) -> Option<Mode> {
    let mode = cluster.gossip.state().upcoming_value(&RecordId::service(key))?.read_as::<Service>()?.mode;
    let stopped = latest_stop(cluster, key).filter(|_| mode.count() == Some(0));
    Some(stopped.map_or(mode, |stopped| stopped.mode))
}

/// Extends a batch that deploys, scales or removes services by the end of their stops.
pub(super) fn end_stops(cluster: Snapshot<'_>, mut batch: Batch) -> Batch {
    let written = batch.iter().filter(|(id, _)| id.kind == Kind::SERVICE).filter_map(|(id, _)| service_key(&id.key));
    let stopped: Vec<ServiceKey> = written.filter(|key| latest_stop(cluster, key).is_some()).collect();
    batch.extend(stopped.iter().map(|key| (RecordId::stopped(key), None)));
    batch
}
