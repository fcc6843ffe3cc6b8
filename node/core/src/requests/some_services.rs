//! Adds, updates or removes some services without deploying their whole stack, for `dunlin run` and `dunlin up`.
//!
//! All operations also write the manifest. Two concurrent ones write two manifests of the same deploy, and the
//! services that either adds are in force ([`merged`](crate::view::merged)).

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::limits::MAX_SERVICES;
use dunlin_gossip::model::{Job, Mode, RolloutPolicy, Service, ServiceKey, ServiceName, StackManifest, StackName};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{RecordId, codec};

use crate::autoscale::sizes;
use crate::contract::{DeployOptions, Reply, ServiceRejection, StackRejection};
use crate::data::updates;
use crate::engine::Node;
use crate::jobs::one_off::is_unnamed;
use crate::network::cluster_ports;
use crate::requests::stops;
use crate::snapshot::Batch;
use crate::{forecast, lease, validate};

/// How many ended, unnamed runs a stack keeps, so that users can see their results. The number is a guess.
const KEPT_RUNS: usize = 100;
/// The remedy for a request that is refused during a first wave.
const ANOTHER_STACK: &str = "use another stack";

impl Node {
    /// The batch that adds a service. It also removes the oldest ended, unnamed runs, which would fill the stack.
    pub(crate) fn plan_add(
        &self,
        key: &ServiceKey,
        service: &Service,
        wall: Wall,
    ) -> Result<(Batch, Vec<String>), Reply> {
        let stack = &key.stack;
        self.rollout_editor().refuse_during_wave(stack, ANOTHER_STACK)?;
        let mut all = self.copy_services(stack);
        // Names in DNS are compared without regard to case.
        let held = all.keys().find(|held| held.as_str().eq_ignore_ascii_case(key.service.as_str()));
        let upcoming = self.gossip.state().upcoming_value(&RecordId::service(key)).map(|_| &key.service);
        if let Some(held) = held.or(upcoming) {
            return Err(
                ServiceRejection::Exists { key: ServiceKey { stack: stack.clone(), service: held.clone() } }.into()
            );
        }
        let old = self.old_runs(stack);
        for run in &old {
            all.remove(&run.service);
        }
        if all.len() >= MAX_SERVICES {
            return Err(StackRejection::Full { stack: stack.clone(), count: all.len() }.into());
        }
        all.insert(key.service.clone(), service.clone());
        cluster_ports::resolve(&self.view, stack, &mut all);
        let service = all.get(&key.service).unwrap_or(service);
        let warnings = forecast::warnings_of(&self.view, &self.voters().voters, key, &all)?;
        lease::admit::check(stack, &all)?;
        let stamp = self.snapshot().stamp(wall);
        let only = [(key.service.clone(), service.clone())].collect_map();
        validate::naming(stack, &only)?;
        validate::order(stack, &all, |name| only.contains_key(name))?;
        let begun = self.begin_jobs(stack, &only, stamp);
        let mut manifest = self.snapshot().manifest(stack);
        manifest.services.insert(key.service.clone(), stamp);
        let records = begun.values().map(|service| (RecordId::service(key), Some(codec::encode(service))));
        let mut batch = self.record_origin(stack, &DeployOptions::default(), false);
        batch.extend(records);
        for run in &old {
            self.delete_service(run, &mut manifest, &mut batch);
        }
        batch.push((RecordId::stack(stack), Some(codec::encode(&manifest))));
        Ok((batch, warnings))
    }

    /// The batch that deploys some services of a stack and leaves the others alone, and warnings for its author.
    pub(super) fn plan_update(
        &self,
        stack: &StackName,
        services: BTreeMap<ServiceName, Service>,
        policies: &BTreeMap<ServiceName, RolloutPolicy>,
        options: &DeployOptions,
        wall: Wall,
    ) -> Result<(Batch, Vec<String>), Reply> {
        let editor = self.rollout_editor();
        editor.refuse_during_wave(stack, "deploy the whole stack")?;
        let (mut services, idle) = self.keep_replicas(stack, services, options);
        let mut all = self.copy_services(stack);
        let is_twin = |held: &&ServiceName| {
            services.keys().any(|name| name != *held && name.as_str().eq_ignore_ascii_case(held.as_str()))
        };
        if let Some(twin) = all.keys().find(is_twin) {
            let key = ServiceKey { stack: stack.clone(), service: twin.clone() };
            return Err(ServiceRejection::Exists { key }.into());
        }
        all.extend(services.clone());
        cluster_ports::resolve(&self.view, stack, &mut all);
        for (name, service) in &mut services {
            *service = all.get(name).unwrap_or(service).clone();
        }
        let view = self.view.clone().with_origin(stack, options);
        let mut warnings = forecast::deploy_warnings(&view, &self.voters().voters, stack, &all, policies)?;
        lease::admit::check(stack, &all)?;
        validate::naming(stack, &services)?;
        // After `up --no-deps`, a dependency may not be deployed. It holds nothing up.
        let has_dependencies =
            |service: &Service| service.spec.depends_on.iter().all(|it| all.contains_key(&it.service));
        validate::order(stack, &all, |name| services.get(name).is_some_and(has_dependencies))?;
        warnings.extend(self.leases.warn_of_voters(self.snapshot(), &services));
        warnings.extend(idle);

        let stamp = self.snapshot().stamp(wall);
        let mut manifest = self.snapshot().manifest(stack);
        let mut batch = self.record_origin(stack, options, false);
        let timed = editor.keep_restart_times(stack, &services, &options.recreate_failed, stamp);
        for (name, service) in self.begin_jobs(stack, &timed, stamp) {
            let policy = policies.get(&name).copied().unwrap_or_default();
            let key = ServiceKey { stack: stack.clone(), service: name };
            batch.extend(editor.deploy_one(&key, codec::encode(&service), policy, stamp, &mut manifest));
        }
        batch.push((RecordId::stack(stack), Some(codec::encode(&manifest))));
        Ok((batch, warnings))
    }

    fn copy_services(&self, stack: &StackName) -> BTreeMap<ServiceName, Service> {
        let copies = self.view.held(stack).map(|(key, service, _)| {
            let mode = sizes::apply(self.snapshot(), key, service.mode);
            (key.service.clone(), Service { mode, spec: service.spec.clone() })
        });
        copies.collect_map()
    }

    /// The batch that removes a service.
    pub(crate) fn plan_drop(&self, key: &ServiceKey) -> Result<Batch, Reply> {
        let stack = &key.stack;
        self.rollout_editor().refuse_during_wave(stack, ANOTHER_STACK)?;
        let mut manifest = self.snapshot().manifest(stack);
        let mut batch = Batch::new();
        let is_held = self.view.held(stack).any(|(held, ..)| held == key);
        if !self.delete_service(key, &mut manifest, &mut batch) && !is_held {
            return Err(ServiceRejection::NoSuchService { name: key.to_string() }.into());
        }
        let is_last = manifest.services.is_empty();
        batch.push((RecordId::stack(stack), (!is_last).then(|| codec::encode(&manifest))));
        if is_last {
            batch.extend(self.forget_origin(stack));
            batch.extend(updates::forget(&self.view, stack, 0));
        }
        let last_images = crate::images::last::remember(&self.view, stack).into_iter();
        batch.extend(last_images.filter(|(id, _)| *id == RecordId::last_image(key)));
        crate::network::first_hosts::forget_outdated(&self.view, &mut batch);
        Ok(stops::end_stops(self.snapshot(), batch))
    }

    /// Deletes a service and its rollout records. Returns true if the manifest named it.
    fn delete_service(&self, key: &ServiceKey, manifest: &mut StackManifest, batch: &mut Batch) -> bool {
        manifest.rollouts.remove(&key.service);
        batch.push((RecordId::service(key), None));
        self.rollout_editor().forget_rollouts(key, batch);
        manifest.services.remove(&key.service).is_some()
    }

    /// The ended, unnamed runs beyond `KEPT_RUNS`. They are ordered by end time, so a client that waits for a long run
    /// can still read its result.
    fn old_runs(&self, stack: &StackName) -> Vec<ServiceKey> {
        let ended = self.view.held(stack).filter_map(|(key, service, _)| {
            let is_run =
                is_unnamed(&key.service, service) && matches!(service.mode, Mode::Job(Job { completions: 1, .. }));
            let finish = self.view.finished(key).next().filter(|_| is_run)?;
            Some((finish.at, key))
        });
        let mut ended: Vec<_> = ended.collect();
        ended.sort_unstable();
        ended.truncate(ended.len().saturating_sub(KEPT_RUNS));
        ended.into_iter().map(|(_, key)| key.clone()).collect()
    }
}
