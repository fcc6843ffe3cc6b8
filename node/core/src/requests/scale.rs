//! Builds the write of `dunlin scale`: the service with another count, and its specification byte for byte.
//!
//! A scaling that races with a deploy therefore repeats the old specification. [`crate::requests::merge`] repairs that.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{Mode, MountSource, Service, ServiceKey, ServiceName, ServiceSpec, StackName, VolumeName};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{Record, RecordId, codec};

use crate::autoscale::sizes;
use crate::contract::{DeployOptions, Reply, ServiceRejection, StackRejection};
use crate::data::homes::implicit;
use crate::engine::Node;
use crate::requests::merge::specification;
use crate::requests::stops;
use crate::snapshot::Batch;
use crate::validate::contradictions::find_contradictions;
use crate::view::View;
use crate::view::mounts::{find_bound_path, normalize};
use crate::{conflicts, validate};

/// A volume or folder to which all replicas of a service write.
pub(crate) fn find_written_data(key: &ServiceKey, spec: &ServiceSpec) -> Option<VolumeName> {
    let is_read_only = |data: &VolumeName| {
        let mounts = spec.workload.mounts().iter().filter(|mount| match &mount.source {
            MountSource::Host(host) => normalize(&host.path) == data.0,
            MountSource::Volume(volume) => {
                volume.name.as_ref().is_some_and(|name| VolumeName::resolve(name, &key.stack) == *data)
                    || find_bound_path(mount).is_some_and(|path| normalize(path) == data.0)
            }
            MountSource::Memory { .. } => false,
        });
        mounts.map(|mount| mount.read_only).min() == Some(true)
    };
    spec.data(&key.stack).find(|data| !is_read_only(data))
}

/// The warning for a scale that gives a service's data a second writer.
fn warn_of_sharing(view: &View, key: &ServiceKey, replicas: u32) -> Option<String> {
    let Service { mode, spec } = &*view.services().get(key)?.service;
    let data = find_written_data(key, spec)?;
    (replicas > 1 && matches!(mode, Mode::Replicated(0 | 1)))
        .then(|| format!("all replicas of {key} write to {}; that damages a database", data.describe()))
}

impl Node {
    /// The batch that scales a service, and warnings for its author.
    pub(crate) fn plan_scale(
        &self,
        key: &ServiceKey,
        replicas: u32,
        wall: Wall,
    ) -> Result<(Batch, Vec<String>), Reply> {
        self.view.services().get(key).ok_or_else(|| unknown(key))?;
        self.rollout_editor().refuse_during_wave(&key.stack, "deploy with --activate")?;
        if stops::mode_without_stop(self.snapshot(), key).is_some_and(|mode| mode.is_global()) {
            return Err(ServiceRejection::ScalesGlobal { key: key.clone() }.into());
        }
        // The last write counts, even if it is not on disk yet or was rolled back.
        let state = self.gossip.state();
        let register = RecordId::service(key);
        let held = state.upcoming_value(&register).ok_or_else(|| unknown(key))?;
        let stamp = self.snapshot().stamp(wall);
        let mut manifest = self.snapshot().manifest(&key.stack);
        let payload = self.scale_value(key, &held, replicas, stamp)?;
        let is_rival = |other: &Record| specification(other).is_some_and(|spec| Some(spec) != specification(&held));
        let has_conflict = conflicts::of_register(self.snapshot(), &register).is_some()
            && state.upcoming(&register).iter().any(is_rival);
        let warning = has_conflict.then(|| format!("{key} had conflicting versions; scaling keeps the current one"));
        manifest.services.insert(key.service.clone(), stamp);
        let mut batch = Batch::from([(register, Some(payload))]);
        if let Some(rollout) = self.rollout_editor().scale_rollout(key, replicas, stamp) {
            batch.extend(rollout);
            manifest.rollouts.insert(key.service.clone(), stamp);
        }
        batch.push((RecordId::stack(&key.stack), Some(codec::encode(&manifest))));
        let pinning = sizes::pin(self.snapshot(), key, replicas, stamp, &mut batch);
        let sharing = warn_of_sharing(&self.view, key, replicas);
        let warnings = [warning, pinning, sharing, implicit::warn_of_scaling(&self.view, key, replicas)];
        Ok((stops::end_stops(self.snapshot(), batch), warnings.into_iter().flatten().collect()))
    }

    /// Applies the current replica counts that a deploy keeps. Warns of each service that stays at 0 replicas.
    pub(crate) fn keep_replicas(
        &self,
        stack: &StackName,
        mut services: BTreeMap<ServiceName, Service>,
        options: &DeployOptions,
    ) -> (BTreeMap<ServiceName, Service>, Vec<String>) {
        options.keep_counts(&mut services, |name| {
            let key = ServiceKey { stack: stack.clone(), service: name.clone() };
            stops::mode_without_stop(self.snapshot(), &key).map(|mode| sizes::apply(self.snapshot(), &key, mode))
        });
        let is_off = |name: &&ServiceName| services.get(*name).is_some_and(|kept| kept.mode == Mode::Replicated(0));
        let warn = |name| format!("{stack}/{name} stays at 0 replicas; `dunlin scale {stack}/{name}=1` starts it");
        let warnings = options.keep_replicas.iter().filter(is_off).map(warn).collect();
        (services, warnings)
    }

    /// The value of a service's record with another count. Refused if the service cannot have that many replicas.
    pub(crate) fn scale_value(
        &self,
        key: &ServiceKey,
        held: &Record,
        replicas: u32,
        stamp: Hlc,
    ) -> Result<Vec<u8>, Reply> {
        let current = self.view.services().get(key).ok_or_else(|| unknown(key))?;
        let asked = held.read_as().unwrap_or_else(|| (*current.service).clone());
        let Some(mut mode) = asked.mode.with_count(replicas) else {
            return Err(ServiceRejection::ScalesGlobal { key: key.clone() }.into());
        };
        if mode.cron().is_some()
            && let Some(job) = mode.job_mut()
        {
            // Runs that were due already keep their count.
            job.since = stamp;
        }
        validate::replicas(key, mode)?;
        let stacked =
            self.view.services_of(&key.stack).map(|(key, current)| (key.service.clone(), (*current.service).clone()));
        let mut stacked: BTreeMap<ServiceName, Service> = stacked.collect_map();
        stacked.insert(key.service.clone(), Service { mode, spec: asked.spec });
        if let Some(contradiction) = find_contradictions(Some(&key.stack), &stacked)
            .iter()
            .find(|contradiction| contradiction.service == key.service)
        {
            return Err(StackRejection::Contradiction {
                key: key.clone(),
                what: contradiction.what.clone(),
                remedy: contradiction.remedy,
            }
            .into());
        }
        // Encoding the specification again could give other bytes, and so another revision.
        let mut payload = codec::encode(&mode);
        payload.extend(specification(held).map_or_else(|| codec::encode(&current.service.spec), <[u8]>::to_vec));
        Ok(payload)
    }
}

fn unknown(key: &ServiceKey) -> Reply {
    ServiceRejection::NoSuchService { name: key.to_string() }.into()
}
