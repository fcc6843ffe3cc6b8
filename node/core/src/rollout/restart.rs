//! Builds the records for `dunlin restart`, which restarts the replicas of an unchanged service.
//!
//! The restart time is part of the specification, so a restart creates a revision and rolls out like any other. A
//! deploy keeps that time, so deploying the same file again restarts nothing. A job has no rollouts: all its slots run
//! again.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{
    RevisionId, Rollout, Service, ServiceKey, ServiceName, ServiceSpec, StackManifest, StackName,
};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{self, RecordId, codec};

use super::editor::RolloutEditor;
use super::turns;
use crate::contract::{Reply, ServiceRejection};
use crate::revisions::{choose_restart_time, without_restarts};
use crate::snapshot::Batch;
use crate::view::View;

impl RolloutEditor<'_> {
    /// The batch that restarts all replicas of services, and warnings for its author. With `recreates` they get new
    /// containers.
    pub(crate) fn restart_all(
        self,
        services: &BTreeSet<ServiceKey>,
        recreates: bool,
        wall: Wall,
    ) -> Result<(Batch, Vec<String>), Reply> {
        if services.is_empty() {
            return Err(ServiceRejection::NoneNamed.into());
        }
        let stamp = self.cluster.stamp(wall);
        let mut batch = Batch::new();
        let mut warnings = Vec::new();
        let mut manifests = BTreeMap::new();
        for key in services {
            let manifest = manifests.entry(&key.stack).or_insert_with(|| self.cluster.manifest(&key.stack));
            batch.extend(self.restart(key, recreates, stamp, manifest, &mut warnings)?);
        }
        let manifests = manifests.into_iter();
        batch.extend(manifests.map(|(stack, manifest)| (RecordId::stack(stack), Some(codec::encode(&manifest)))));
        Ok((batch, warnings))
    }

    fn restart(
        self,
        key: &ServiceKey,
        recreates: bool,
        stamp: Hlc,
        manifest: &mut StackManifest,
        warnings: &mut Vec<String>,
    ) -> Result<Batch, Reply> {
        let unknown = || ServiceRejection::NoSuchService { name: key.to_string() };
        let current = self.cluster.view.services().get(key).ok_or_else(unknown)?;
        self.refuse_during_wave(&key.stack, "deploy with --activate")?;
        let (asked, held) = self.latest_service(key).ok_or_else(unknown)?;
        let mut service = held.read_as().unwrap_or_else(|| (*current.service).clone());
        if service.mode.cron().is_some() {
            return Err(ServiceRejection::RestartsCron { key: key.clone() }.into());
        }
        if let Some(job) = service.mode.job_mut() {
            let begun = self.cluster.stamp_after_claims(key, stamp);
            job.since = begun;
            job.again = begun;
            // Keep the original bytes of the specification: other bytes would be another revision.
            let mut payload = codec::encode(&service.mode);
            payload.extend_from_slice(held.payload().and_then(wire::specification).unwrap_or_default());
            if recreates {
                service.spec.restarted_ms = self.next_restart_time(key, &service.spec, stamp, true);
                payload = codec::encode(&service);
            }
            manifest.services.insert(key.service.clone(), stamp);
            return Ok(Batch::from([(RecordId::service(key), Some(payload))]));
        }
        let is_reverted = self.cluster.view.is_rolled_back(key)
            && self.cluster.view.last_written(key).is_some_and(|(on, _)| on == asked);
        if is_reverted {
            // A restart must not bring back the revision that failed.
            service.spec = current.service.spec.clone();
        }
        service.spec.restarted_ms = self.next_restart_time(key, &service.spec, stamp, recreates);
        let payload = codec::encode(&service);
        if is_reverted {
            // A newer version of dunlin may have written the revision in force too.
            let kept = RecordId::revision(key, current.revision);
            self.cluster.may_edit(&Batch::from([(kept, Some(payload.clone()))]))?;
        }
        let before = self.latest_rollout(key);
        let policy = before.as_ref().map(|order| order.policy).unwrap_or_default();
        // The restart skips canaries, unless the other slots are still waiting for the canaries of this revision.
        let of_asked = before.as_ref().filter(|order| order.of == asked && !is_reverted);
        let promoted = !of_asked.is_some_and(|order| turns::awaits_canaries(self.cluster.view, key, order));
        let begun = self.begin_rollout(key, policy, self.target(key, &payload), stamp, false);
        // While some replicas still run the previous revision, a failure rolls back to that one.
        let back = of_asked.and_then(|order| order.from);
        let mut claims = self.cluster.view.of_service(key);
        let way =
            back.filter(|_| claims.any(|(node, _, alloc)| turns::is_older(self.cluster.view, node, alloc, asked)));
        let begun = begun.map(|rollout| {
            let from = rollout.from.map(|from| way.unwrap_or(from));
            Rollout { promoted, from, ..rollout }
        });
        warnings.extend(pause_warning(self.cluster.view, key));
        if is_reverted {
            let text = "was rolled back; the running version is restarted and replaces the one that failed";
            warnings.push(alloc::format!("{key} {text}"));
        }
        if of_asked.is_some_and(|order| turns::is_untried(self.cluster.view, key, order)) {
            warnings
                .push(alloc::format!("the canaries of {key} are restarted; the other replicas still wait for them"));
        }
        let mut batch = self.switch_revision(key, payload, begun, stamp, manifest);
        self.keep_undo_target(key, back, is_reverted.then_some(asked), &mut batch);
        Ok(batch)
    }

    /// Makes an undo after a restart return to the previous version (`back`), and never to the `failed` one. An undo
    /// picks the revision that was kept last, so this writes `back` again.
    fn keep_undo_target(
        self,
        key: &ServiceKey,
        back: Option<RevisionId>,
        failed: Option<RevisionId>,
        batch: &mut Batch,
    ) {
        let state = self.cluster.gossip.state();
        // The kept record is needed to manage the replicas that still run the revision.
        let runs =
            |revision: &RevisionId| self.cluster.view.of_service(key).any(|(.., alloc)| alloc.revision == *revision);
        if let Some(failed) = failed.filter(|failed| !runs(failed)) {
            let register = RecordId::revision(key, failed);
            batch.retain(|(id, _)| *id != register);
            batch.extend(state.upcoming_value(&register).map(|_| (register, None)));
        }
        let back = back.map(|back| RecordId::revision(key, back));
        let back = back.filter(|register| batch.iter().all(|(id, _)| id != register));
        let held = back.and_then(|id| Some((state.upcoming_value(&id)?.payload()?.to_vec(), id)));
        batch.extend(held.map(|(payload, id)| (id, Some(payload))));
    }

    /// A restart time that is later than every known one, even with wrong clocks.
    fn next_restart_time(self, key: &ServiceKey, spec: &ServiceSpec, stamp: Hlc, recreates: bool) -> u64 {
        let known = self.cluster.view.kept(key).map(|(_, kept)| &kept.service.spec).chain([spec]);
        let last = known.map(|spec| spec.restarted_ms).max().unwrap_or(0);
        choose_restart_time(stamp.wall().0.max(last.saturating_add(1)), spec.restarted_ms, recreates)
    }

    /// Gives the services of a deploy their last restart times, so that an unchanged file restarts nothing. A failed
    /// job in `recreate_failed` gets a time that replaces its containers.
    pub(crate) fn keep_restart_times(
        self,
        stack: &StackName,
        services: &BTreeMap<ServiceName, Service>,
        recreate_failed: &BTreeSet<ServiceName>,
        stamp: Hlc,
    ) -> BTreeMap<ServiceName, Service> {
        let mut services = services.clone();
        for (name, service) in &mut services {
            let key = ServiceKey { stack: stack.clone(), service: name.clone() };
            service.spec.restarted_ms = self.last_restart_time(&key);
            let is_job = service.mode.job().is_some() && service.mode.cron().is_none();
            if is_job && recreate_failed.contains(name) && self.has_failed_and_ended(&key) {
                service.spec.restarted_ms = self.next_restart_time(&key, &service.spec, stamp, true);
            }
        }
        services
    }

    /// True if a slot of a job has failed, and a new revision would interrupt no other slot.
    fn has_failed_and_ended(self, job: &ServiceKey) -> bool {
        let view = self.cluster.view;
        let is_running = view
            .of_service(job)
            .any(|(node, _, alloc)| alloc.phase.is_live() && view.is_up(node) && view.finish(&alloc.replica).is_none());
        view.tally(job).failed > 0 && !is_running
    }

    /// When a service was last restarted, on disk or not.
    fn last_restart_time(self, key: &ServiceKey) -> u64 {
        let on_disk = self.cluster.view.last_written(key).map(|(revision, _)| revision);
        let coming = self.latest_service(key).filter(|(asked, _)| Some(*asked) != on_disk);
        let coming = coming.and_then(|(_, record)| record.read_as::<Service>());
        coming.map_or_else(|| self.cluster.view.restarted_ms(key), |service| service.spec.restarted_ms)
    }

    /// True if a known revision differs from a specification only by a restart, whether an operator or a dependency's
    /// update caused it.
    pub(super) fn differs_only_by_restart(self, key: &ServiceKey, revision: RevisionId, spec: &ServiceSpec) -> bool {
        self.cluster
            .view
            .at_revision(key, revision)
            .is_some_and(|known| without_restarts(&known.spec) == without_restarts(spec))
    }
}

/// A warning for the author of a revision, if the rollouts of its service are paused.
pub(crate) fn pause_warning(view: &View, key: &ServiceKey) -> Option<String> {
    let is_paused = view.rollout(key).is_some_and(|(_, rollout)| rollout.paused);
    let warning = || alloc::format!("rollouts of {key} are paused; `dunlin rollout resume {key}` continues this one");
    is_paused.then(warning)
}
