//! The rules for a *migration*: a job for whose completion another service waits.
//!
//! It converts data, so neither a second run nor the old version of its dependents may see that data half done.
//! A service with data may also migrate that itself, as it starts. An automatic rollback must interrupt neither kind.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Allocation, FailureAction, MountSource, Phase, ReplicaKey, RevisionId, ServiceKey, ServiceSpec, StartCondition,
};

use super::View;
use super::mounts::is_engine_socket;

impl View {
    /// True for a migration in a container that has no retries. It is not repeated after an interruption either.
    pub(crate) fn has_one_try(&self, job: &ServiceKey) -> bool {
        let has_no_retries = self.services.get(job).is_some_and(|current| {
            let service = &current.service;
            service.mode.job().is_some_and(|job| job.backoff_limit == 0) && service.spec.workload.image().is_some()
        });
        let mut services = self.services_of(&job.stack);
        has_no_retries && services.any(|(_, it)| it.service.spec.awaited_jobs().any(|name| *name == job.service))
    }

    /// The claim that has used up the only try of a slot, or may have: a pending claim of a lost node can be stale.
    pub(crate) fn find_spent_try(&self, replica: &ReplicaKey) -> Option<(NodeId, &Allocation)> {
        let current = self.wanted(replica)?;
        let job = current.service.mode.job()?;
        if !self.has_one_try(&replica.service) {
            return None;
        }
        let mut claims = self.of_replica(replica).map(|(node, _, alloc)| (node, alloc));
        claims.find(|(node, alloc)| {
            alloc.revision == current.revision
                && job.counts(alloc.epoch, alloc.phase == Phase::Exited)
                && (alloc.phase != Phase::Pending || !self.is_owner_up(*node))
        })
    }

    /// True if the revision in force waits for its dependencies, and no replica of an earlier one may start meanwhile.
    /// A restart alone bars nothing, because it brings no other version.
    pub(crate) fn bars_old_version(&self, service: &ServiceKey) -> bool {
        let Some(spec) = self.services.get(service).map(|current| &current.service.spec) else { return false };
        if !spec.stops_for_jobs || self.unmet_dependency(service).is_none() {
            return false;
        }
        if self.running(service).is_some_and(|old| self.differs_only_by_restart(service, old, spec)) {
            return false;
        }
        // Without old replicas, a job may have completed since they stopped.
        let mut jobs = spec.depends_on.iter().filter(|it| it.until == StartCondition::Finished);
        jobs.any(|job| !self.is_dependency_met(&service.stack, job)) || !self.has_old_replica(service)
    }

    fn differs_only_by_restart(&self, service: &ServiceKey, old: RevisionId, spec: &ServiceSpec) -> bool {
        let old = self.at_revision(service, old);
        old.is_some_and(|old| *spec == ServiceSpec { restarted_ms: spec.restarted_ms, ..old.spec.clone() })
    }

    /// True for an old replica that must not start, because a later migration has begun. Its host was down by then.
    pub(crate) fn is_overtaken_by_migration(&self, old: &Allocation) -> bool {
        let service = &old.replica.service;
        let Some(current) = self.services.get(service).filter(|it| it.revision != old.revision) else { return false };
        let spec = &current.service.spec;
        if !spec.stops_for_jobs || self.differs_only_by_restart(service, old.revision, spec) {
            return false;
        }
        self.list_awaited_jobs(service).iter().any(|job| {
            self.of_service(job).any(|(.., run)| run.epoch > old.epoch && run.phase != Phase::Pending)
                || self.finished(job).any(|end| end.epoch > old.epoch)
        })
    }

    /// True if the old replicas of a service have to stop, because a node has claimed a job for which it waits.
    pub(crate) fn is_stopped_for_migration(&self, service: &ServiceKey) -> bool {
        self.bars_old_version(service) && self.list_awaited_jobs(service).iter().any(|job| self.is_under_way(job))
    }

    /// True if a live node runs an earlier revision of a service, and is not stopping it.
    pub(crate) fn has_old_replica(&self, service: &ServiceKey) -> bool {
        let current = self.services.get(service).map(|current| current.revision);
        let mut claims = self.of_service(service);
        claims.any(|(node, _, alloc)| Some(alloc.revision) != current && alloc.phase.is_live() && self.is_up(node))
    }

    /// True if a job has been claimed or has failed since its last deploy, and has not succeeded.
    fn is_under_way(&self, job: &ServiceKey) -> bool {
        let current = self.services.get(job).map(|current| current.revision);
        let is_open = |alloc: &Allocation| {
            Some(alloc.revision) == current && self.is_current_run(alloc) && self.finish(&alloc.replica).is_none()
        };
        self.tally(job).failed > 0 || self.of_service(job).any(|(.., alloc)| is_open(alloc))
    }

    /// Decides between the claims of two deploys on a slot with one try: true if `mine` belongs to the earlier one.
    pub(crate) fn is_earlier_try(&self, mine: &Allocation, other: &Allocation) -> Option<bool> {
        let service = &mine.replica.service;
        let job = self.services.get(service)?.service.mode.job()?;
        let is_mine_current = job.counts(mine.epoch, false);
        (is_mine_current != job.counts(other.epoch, false) && self.has_one_try(service)).then_some(!is_mine_current)
    }

    /// A service whose old replicas have to end before a job starts.
    pub(crate) fn find_running_dependent<'a>(&'a self, job: &'a ServiceKey) -> Option<&'a ServiceKey> {
        let mut services = self.services_of(&job.stack).map(|(key, _)| key);
        services.find(|key| {
            self.is_stopped_for_migration(key)
                && self.of_service(key).any(|(node, _, alloc)| alloc.holds_resources() && self.is_up(node))
                && self.list_awaited_jobs(key).contains(job)
        })
    }

    /// True if an allocation has data, and its failure could bring the previous revision back on that.
    pub(crate) fn may_roll_back_on_data(&self, alloc: &Allocation) -> bool {
        let service = &alloc.replica.service;
        let is_on_trial = self.update_policy(service).on_failure == FailureAction::Rollback
            && self.rollout(service).is_some_and(|(_, it)| it.of == alloc.revision && it.from.is_some());
        if !is_on_trial {
            return false;
        }
        let Some(current) = self.services.get(service) else { return false };

        // Each container with data keeps a host name, also if that data has no home. But so does one that had data.
        let spec = &current.service.spec;
        let mut written = spec.workload.mounts().iter().filter(|mount| !mount.read_only && !is_engine_socket(mount));
        let has_storage = !self.ties(service, spec).is_empty()
            || written.any(|mount| !matches!(mount.source, MountSource::Memory { .. }));
        alloc.host_name.is_some() && has_storage
    }

    /// True if such an allocation has not passed its check yet, so that it may still be migrating its data.
    pub(crate) fn may_be_migrating(&self, alloc: &Allocation) -> bool {
        (!alloc.ready_once || alloc.awaits_image_check) && self.may_roll_back_on_data(alloc)
    }

    /// True if a rollback for the failure of a replica could interrupt another replica or a job in a migration.
    pub(crate) fn has_other_migration(&self, failed: &ReplicaKey) -> bool {
        let list_running = |service| {
            self.of_service(service).filter_map(|(node, _, alloc)| {
                let is_running = matches!(alloc.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy);
                (is_running && self.is_up(node)).then_some(alloc)
            })
        };
        let jobs = self.list_awaited_jobs(&failed.service);
        list_running(&failed.service).any(|alloc| alloc.replica != *failed && self.may_be_migrating(alloc))
            || jobs.iter().flat_map(list_running).next().is_some()
    }

    /// The jobs for which a service waits, directly or through later jobs.
    fn list_awaited_jobs(&self, service: &ServiceKey) -> BTreeSet<ServiceKey> {
        let mut jobs = BTreeSet::new();
        let mut open = Vec::from([service.clone()]);
        while let Some(key) = open.pop() {
            let Some(current) = self.services.get(&key) else { continue };
            for name in current.service.spec.awaited_jobs() {
                let job = ServiceKey { stack: key.stack.clone(), service: name.clone() };
                if jobs.insert(job.clone()) {
                    open.push(job);
                }
            }
        }
        jobs
    }
}
