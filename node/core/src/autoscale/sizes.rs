//! The part of `scale` and `deploy` that concerns the size record of a service that autoscales.

use alloc::format;
use alloc::string::String;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{Mode, Service, ServiceKey, Sizing};
use dunlin_gossip::wire::{Kind, RecordId, codec};

use crate::autoscale::Scaled;
use crate::snapshot::{Batch, Snapshot};
use crate::view::{merge_sizings, service_key};

/// The latest size record of a service, on disk or not.
pub(crate) fn find_latest(cluster: Snapshot<'_>, key: &ServiceKey) -> Option<Sizing> {
    merge_sizings(&cluster.gossip.state().upcoming(&RecordId::sizing(key)))
}

/// Replaces the mode in a service's own record by the one that its size record gives it.
pub(crate) fn apply(cluster: Snapshot<'_>, key: &ServiceKey, stated: Mode) -> Mode {
    find_mode(cluster, key).filter(|_| matches!(stated, Mode::Replicated(1..))).unwrap_or(stated)
}

fn find_mode(cluster: Snapshot<'_>, key: &ServiceKey) -> Option<Mode> {
    let policy = Scaled::find(cluster.view, key)?.policy;
    let sizing = find_latest(cluster, key)?;
    Some(Mode::Replicated(if sizing.is_pinned {
        cluster.view.find_later_count(key, &sizing).unwrap_or(sizing.replicas)
    } else {
        policy.bound(sizing.replicas)
    }))
}

/// Keeps a service at an operator's size, and returns the warning for that operator.
pub(crate) fn pin(
    cluster: Snapshot<'_>,
    key: &ServiceKey,
    replicas: u32,
    stamp: Hlc,
    batch: &mut Batch,
) -> Option<String> {
    Scaled::find(cluster.view, key)?;
    let decisions = find_latest(cluster, key).unwrap_or_default().decisions;
    let sizing = Sizing { replicas, is_pinned: true, deployed: stamp, decisions, ..Sizing::default() };
    batch.push((RecordId::sizing(key), Some(codec::encode(&sizing))));
    Some(format!("{key} does not follow its load until its next deploy"))
}

/// The records with which the services of a deploy follow their load again, from the size that the deploy gives them.
pub(crate) fn resume(cluster: Snapshot<'_>, deploy: &Batch, deployed: Hlc) -> Batch {
    let mut batch = Batch::new();
    for (id, payload) in deploy.iter().filter(|(id, _)| matches!(id.kind, Kind::SERVICE | Kind::STAGED)) {
        let Some(key) = service_key(&id.key) else { continue };
        let Some(old) = find_latest(cluster, &key) else { continue };
        let Some(Ok((service, _))) = payload.as_deref().map(codec::decode_known::<Service>) else { continue };
        let (Mode::Replicated(stated), Some(_)) = (service.mode, service.spec.autoscale) else { continue };
        // The nodes outside a first wave keep their size.
        let replicas = if id.kind == Kind::STAGED { old.replicas } else { stated };
        let sizing = if Scaled::find(cluster.view, &key).is_none() {
            // The old record is of a service that was removed, or that has stopped following its load.
            Sizing { replicas: stated, deployed, ..Sizing::default() }
        } else if old.is_pinned || old.replicas != replicas {
            Sizing { replicas, deployed, decisions: old.decisions, ..Sizing::default() }
        } else {
            continue;
        };
        batch.push((RecordId::sizing(&key), Some(codec::encode(&sizing))));
    }
    batch
}
