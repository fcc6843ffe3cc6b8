//! Adds or removes one service without deploying its whole stack. `dunlin run` uses this.
//!
//! Both operations also write the manifest. Two concurrent ones write two manifests of the same deploy, and the
//! services that either adds are in force ([`merged`](crate::view::merged)).

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::limits::MAX_SERVICES;
use dunlin_gossip::model::{Job, Mode, Service, ServiceKey, ServiceName, StackManifest, StackName};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{RecordId, codec};

use crate::contract::{Reply, ServiceRejection, StackRejection, UNNAMED_RUN};
use crate::engine::Node;
use crate::forecast;
use crate::lease;
use crate::requests::{cluster_ports, validate};
use crate::snapshot::Batch;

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
        let mut all: BTreeMap<ServiceName, Service> =
            self.view.held(stack).map(|(key, service, _)| (key.service.clone(), (**service).clone())).collect_map();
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
        let mut batch: Batch = records.collect();
        for run in &old {
            self.delete_service(run, &mut manifest, &mut batch);
        }
        batch.push((RecordId::stack(stack), Some(codec::encode(&manifest))));
        Ok((batch, warnings))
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
        }
        Ok(batch)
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
            let is_run = is_unnamed(&key.service) && matches!(service.mode, Mode::Job(Job { completions: 1, .. }));
            let finish = self.view.finished(key).next().filter(|_| is_run)?;
            Some((finish.at, key))
        });
        let mut ended: Vec<_> = ended.collect();
        ended.sort_unstable();
        ended.truncate(ended.len().saturating_sub(KEPT_RUNS));
        ended.into_iter().map(|(_, key)| key.clone()).collect()
    }
}

fn is_unnamed(service: &ServiceName) -> bool {
    let digits = service.as_str().strip_prefix(UNNAMED_RUN);
    digits.is_some_and(|digits| digits.len() == 8 && digits.bytes().all(|digit| digit.is_ascii_hexdigit()))
}
