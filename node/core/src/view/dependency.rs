//! Implements `depends_on`: decides whether a service's revision in force may start or must wait for other services.
//!
//! The check comes before the claim, because a waiting claim would reserve resources that the dependencies may need.
//! Once any node has claimed a replica at the revision in force, the service stops waiting permanently. A later
//! failover, power cut or exit of a dependency blocks nothing.
//!
//! Each node remembers that it saw such a claim, or saw the dependencies met, because the dependencies may change state
//! many times before the claim. A node that boots in between sees only the current claims, and at worst waits longer
//! than the others.

use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Allocation, Dependency, Phase, ReplicaKey, RevisionId, ServiceKey, Slot, StackName, StartCondition,
};
use dunlin_placement::{self as placement, Candidate, WaitingReplica};

use super::{InForce, View};

/// An allocation with its node and id.
type Claim<'a> = (NodeId, AllocId, &'a Allocation);

impl View {
    /// The first unmet dependency that keeps a service's revision in force from starting.
    #[must_use]
    pub fn unmet_dependency(&self, service: &ServiceKey) -> Option<&Dependency> {
        // Usually no service is waiting.
        if self.dependents.get(service) != Some(&false) || self.skips_dependencies(service) {
            return None;
        }
        let after = &self.services.get(service)?.service.spec.depends_on;
        let is_undone = self.is_undone(service);
        after.iter().find(|first| {
            (!is_undone || self.holds_in_rollback(service, first)) && !self.is_dependency_met(&service.stack, first)
        })
    }

    /// True if a manual rollback has given a service its revision in force.
    fn is_undone(&self, service: &ServiceKey) -> bool {
        let current = self.services.get(service).map(|current| current.revision);
        self.rollout(service).is_some_and(|(_, way)| way.undo && Some(way.of) == current)
    }

    /// True if a service waits for a dependency although it is rolled back.
    ///
    /// A rollback must not wait for services that the new version has broken. But the steps of `pre_start` and
    /// the migrations that go back run again, and expect their order. A failed one holds nothing, because it may refuse
    /// newer data.
    fn holds_in_rollback(&self, service: &ServiceKey, dependency: &Dependency) -> bool {
        let is_step =
            |key: &ServiceKey| self.services.get(key).is_some_and(|it| it.service.spec.pre_start_for.is_some());
        let first = ServiceKey { stack: service.stack.clone(), service: dependency.service.clone() };
        if dependency.until == StartCondition::Finished && self.tally(&first).failed > 0 {
            return false;
        }
        let is_migration = dependency.until == StartCondition::Finished
            && self.services.get(service).is_some_and(|it| it.service.spec.stops_for_jobs);
        is_step(service) || ((is_step(&first) || is_migration) && self.is_undone(&first))
    }

    /// True if a service has dependencies and its revision in force has no known claim yet.
    pub(crate) fn is_unstarted(&self, service: &ServiceKey) -> bool {
        self.dependents.contains_key(service)
    }

    /// The revision that a service runs: the one in force or, until that has a claim, the last one that ran.
    pub(crate) fn running(&self, service: &ServiceKey) -> Option<RevisionId> {
        let current = self.services.get(service)?.revision;
        if !self.is_unstarted(service) {
            return Some(current);
        }
        let old = self.of_service(service).map(|(.., alloc)| alloc).filter(|alloc| alloc.revision != current);
        old.max_by_key(|alloc| alloc.epoch).map(|alloc| alloc.revision)
    }

    /// True if a service ignores its dependencies, which happens in two cases:
    /// - A refusal shows that some node has already started this revision. That of a service which stops for its jobs
    ///   does not, because its nodes fetch its image earlier.
    /// - This node is in a first wave. The dependencies may run on nodes that follow later.
    fn skips_dependencies(&self, service: &ServiceKey) -> bool {
        let Some(current) = self.services.get(service) else { return false };
        let mut refusals = self.refusals_of(service).flat_map(|(_, by)| by.values());
        let has_started = !current.service.spec.stops_for_jobs && refusals.any(|it| it.revision == current.revision);
        has_started || self.active_wave(&service.stack).is_some()
    }

    /// The previous revision, which a replica runs until its dependencies are met. None for a job, which waits, and
    /// for a service that stops for its migration.
    pub(crate) fn interim_version(&self, replica: &ReplicaKey) -> Option<InForce> {
        if self.bars_old_version(&replica.service) {
            return None;
        }
        self.previous_version(replica).filter(|before| before.service.mode.job().is_none())
    }

    /// Marks and returns the waiting services whose dependencies are met. If `first` is set, checks only the services
    /// that depend on `first`.
    pub(crate) fn release(&mut self, first: Option<&ServiceKey>) -> Vec<ServiceKey> {
        let waiting = self.dependents.iter().filter(|(_, may_begin)| !**may_begin).map(|(service, _)| service);
        let meant = waiting.filter(|service| first.is_none_or(|first| self.depends_on(service, first)));
        let released: Vec<ServiceKey> =
            meant.filter(|service| self.unmet_dependency(service).is_none()).cloned().collect();
        self.dependents.extend(released.iter().map(|service| (service.clone(), true)));
        released
    }

    /// Lets the services that wait for a job wait again. Its scaling to 0 arrives before the record of its stop.
    pub(super) fn hold_dependents_of_job(&mut self, job: &ServiceKey) {
        let is_job = self.services.get(job).is_some_and(|current| current.service.mode.job().is_some());
        let held: Vec<ServiceKey> =
            self.dependents.keys().filter(|service| is_job && self.depends_on(service, job)).cloned().collect();
        self.dependents.extend(held.into_iter().map(|service| (service, false)));
    }

    pub(crate) fn depends_on(&self, service: &ServiceKey, first: &ServiceKey) -> bool {
        let is_after = |current: &InForce| {
            let mut after = current.service.spec.depends_on.iter();
            after.any(|dependency| dependency.service == first.service)
        };
        service.stack == first.stack && self.services.get(service).is_some_and(is_after)
    }

    /// True if a dependency's condition is met or its service is not wanted. It is unmet while the service is updating,
    /// except in a rollback, because the dependent's new revision may need the new version.
    pub(crate) fn is_dependency_met(&self, stack: &StackName, dependency: &Dependency) -> bool {
        let first = ServiceKey { stack: stack.clone(), service: dependency.service.clone() };
        let current = self.services.get(&first).filter(|current| current.service.mode.count() != Some(0));
        // A stopped job has not done its work.
        let Some(current) = current else {
            return dependency.until != StartCondition::Finished || self.stop_of(&first).is_none();
        };
        if dependency.until == StartCondition::Finished {
            return self.is_job_complete(&first, current);
        }
        let is_far = |node: NodeId, alloc: &Allocation| match dependency.until {
            // An allocation that exited successfully meets every condition.
            _ if alloc.phase == Phase::Exited => true,
            StartCondition::Started => {
                let runs = matches!(alloc.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy);
                // Without a health check, wait for readiness: it takes a second, and the name resolves only then.
                let is_about_to_be_ready = current.service.spec.health.is_none() && !alloc.ready && alloc.restarts == 0;
                // An allocation that failed permanently counts as started.
                (runs && !is_about_to_be_ready && self.is_up(node)) || alloc.phase == Phase::Failed
            }
            StartCondition::Healthy | StartCondition::Finished => alloc.is_healthy() && self.is_up(node),
        };
        let is_there = |(node, _, alloc): Claim<'_>| {
            alloc.revision == current.revision && self.is_current_run(alloc) && is_far(node, alloc)
        };
        // If a node refuses its slot of a global service, such as for a missing image, no other node can start it.
        let is_refused = |replica: &ReplicaKey| {
            let mut refusals = self.refusals(replica);
            matches!(replica.slot, Slot::Node(_)) && refusals.any(|(_, refusal)| refusal.revision == current.revision)
        };
        // An old allocation blocks nothing if its node refuses the new revision or the new one already runs.
        let is_behind = |(node, _, alloc): Claim<'_>| {
            let is_old = alloc.revision != current.revision && alloc.phase.is_live() && self.is_up(node);
            is_old && !is_refused(&alloc.replica) && !self.of_replica(&alloc.replica).any(is_there)
        };
        // `any` stops at the first outdated replica, even if there are thousands.
        if !self.is_rolled_back(&first) && self.of_service(&first).any(is_behind) {
            return false;
        }
        let tally = self.tally(&first);
        let has_ended = tally.succeeded > 0 || (tally.failed > 0 && dependency.until == StartCondition::Started);
        let mut ends = self.list_ends(&first);
        has_ended
            || self.of_service(&first).any(is_there)
            || ends.any(|end| end.succeeded || dependency.until == StartCondition::Started)
    }

    /// True if all slots of a job have succeeded. A global job has one slot on each node that suits it.
    fn is_job_complete(&self, job: &ServiceKey, current: &InForce) -> bool {
        let tally = self.tally(job);
        if tally.failed > 0 {
            return false;
        }
        if let Some(slots) = current.service.mode.count() {
            return tally.succeeded as u64 >= u64::from(slots);
        }
        let is_done = |candidate: Candidate<'_>| {
            let replica = ReplicaKey { service: job.clone(), slot: Slot::Node(candidate.node) };
            let waiting = WaitingReplica { replica: &replica, spec: &current.service.spec, refused_by: &[] };
            self.finish(&replica).is_some()
                || placement::misfit(&waiting, &candidate).is_some_and(|why| why.is_permanent())
        };
        // A suspect node is not a candidate, but its slot may still be running.
        let is_under_way = |(node, _, alloc): Claim<'_>| alloc.phase.is_live() && self.is_up(node);
        !self.of_service(job).any(is_under_way) && self.each_candidate().all(is_done)
    }

    /// Decides whether a changed service must wait for its dependencies. Scaling alone does not make it wait.
    pub(super) fn update_dependent(&mut self, service: &ServiceKey, before: Option<RevisionId>) {
        let current = self.services.get(service);
        if current.map(|current| current.revision) == before {
            return;
        }
        if current.is_some_and(|current| self.must_wait(service, current)) {
            self.dependents.insert(service.clone(), false);
        } else {
            self.dependents.remove(service);
        }
    }

    /// Ends a service's wait for its dependencies if this claim is at the revision in force.
    pub(super) fn note_started(&mut self, claim: &Allocation) {
        if !self.dependents.is_empty() && self.is_current_claim(claim) {
            self.dependents.remove(&claim.replica.service);
        }
    }

    fn must_wait(&self, service: &ServiceKey, current: &InForce) -> bool {
        !current.service.spec.depends_on.is_empty()
            // The target of an automatic rollback has run before.
            && !self.is_rolled_back(service)
            && !self.of_service(service).any(|(.., alloc)| self.is_current_claim(alloc))
            && !self.finished(service).any(|end| end.revision == current.revision)
    }

    /// True for a claim at the revision in force. A stopping claim does not count: it may be left over from a stack
    /// that was removed and deployed again.
    fn is_current_claim(&self, claim: &Allocation) -> bool {
        let current = self.services.get(&claim.replica.service);
        let is_current = current.is_some_and(|current| current.revision == claim.revision);
        is_current && claim.phase != Phase::Stopping && self.is_current_run(claim)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use alloc::sync::Arc;

    use dunlin_gossip::contract::MemberState;
    use dunlin_gossip::model::{
        Epoch, HealthCheck, Mode, Probe, RefusalReason, Service, ServiceName, ServiceSpec, Workload,
    };
    use dunlin_gossip::time::{Duration, Instant, Wall};

    use super::*;
    use crate::claims::rules;
    use crate::view::RefusalView;

    const HERE: NodeId = NodeId([1; 16]);

    fn named(name: &str) -> ServiceName {
        ServiceName::new(name).expect("a name")
    }

    fn key(name: &str) -> ServiceKey {
        ServiceKey { stack: StackName::new("shop").expect("a name"), service: named(name) }
    }

    /// Deploys two replicas of a program with these dependencies.
    fn want(view: &mut View, name: &str, program: &str, after: &[(&str, StartCondition)]) {
        let first =
            |(name, until): &(&str, StartCondition)| Dependency { service: named(name), until: *until, revision: None };
        let depends_on = after.iter().map(first).collect();
        let probe = Probe::Command(Vec::new());
        let second = Duration::from_secs(1);
        let health = Some(HealthCheck { probe, interval: second, timeout: second, retries: 1, start_period: second });
        let spec = ServiceSpec { depends_on, health, ..ServiceSpec::bare(Workload::program(program)) };
        let before = view.services().get(&key(name)).map(|current| current.revision);
        view.suppose(&key(name), Some(Service { mode: Mode::Replicated(2), spec }));
        view.update_dependent(&key(name), before);
    }

    /// Claims a slot at the revision in force, with this phase and readiness.
    fn claimed(view: &mut View, name: &str, slot: u32, phase: Phase, ready: bool) -> AllocId {
        let replica = ReplicaKey { service: key(name), slot: Slot::Number(slot) };
        let current = view.services()[&key(name)].clone();
        let epoch = Epoch(current.revision.0);
        let (id, claim) = rules::new_claim(HERE, &replica, &current, Vec::new(), Vec::new(), epoch, Wall(0));
        view.set_allocation(HERE, id, Some(Arc::new(Allocation { phase, ready, ..claim })));
        id
    }

    fn view() -> View {
        let mut view = View::empty(HERE);
        view.set_member(HERE, MemberState::Alive);
        view
    }

    /// A view in which one service waits for another, and the key of the waiting service.
    pub(crate) fn waiting() -> (View, ServiceKey) {
        let mut view = view();
        want(&mut view, "db", "db", &[]);
        want(&mut view, "web", "web", &[("db", StartCondition::Started)]);
        assert!(waits(&view, "web"));
        (view, key("web"))
    }

    fn waits(view: &View, name: &str) -> bool {
        view.unmet_dependency(&key(name)).is_some()
    }

    #[test]
    fn dependency_is_met_once_updated_and_one_replica_meets_condition() {
        let mut view = view();
        want(&mut view, "db", "old", &[]);
        let old = [1, 2].map(|slot| claimed(&mut view, "db", slot, Phase::Healthy, true));
        want(&mut view, "db", "new", &[]);
        want(&mut view, "web", "web", &[("db", StartCondition::Healthy)]);
        want(&mut view, "log", "log", &[("db", StartCondition::Started)]);
        let both = |view: &View| [waits(view, "web"), waits(view, "log")];
        assert_eq!(both(&view), [true, true], "only the old one is there");
        claimed(&mut view, "db", 1, Phase::Healthy, true);
        assert_eq!(both(&view), [true, true], "the second slot is behind");
        claimed(&mut view, "db", 2, Phase::Running, false);
        assert_eq!(both(&view), [true, false], "it runs");
        claimed(&mut view, "db", 2, Phase::Healthy, true);
        assert_eq!(both(&view), [false, false], "old allocations beside new ones block nothing");
        for id in old {
            view.set_allocation(HERE, id, None);
        }
        claimed(&mut view, "db", 1, Phase::Unhealthy, false);
        claimed(&mut view, "db", 2, Phase::Unhealthy, false);
        assert_eq!(both(&view), [true, false], "neither has a claim yet");
        assert_eq!(view.release(Some(&key("web"))), []);
        assert_eq!(view.release(Some(&key("db"))), [key("log")]);
        assert_eq!(view.release(None), [], "a service is released once");
        for slot in [1, 2] {
            claimed(&mut view, "db", slot, Phase::Pending, false);
        }
        assert_eq!(both(&view), [true, false], "a released service does not wait again");
        view.suppose(&key("db"), None);
        assert_eq!(view.release(None), [key("web")], "a removed dependency is met");
    }

    #[test]
    fn failed_dependency_counts_as_started() {
        let mut view = view();
        want(&mut view, "seed", "seed", &[]);
        want(&mut view, "web", "web", &[("seed", StartCondition::Started)]);
        want(&mut view, "log", "log", &[("seed", StartCondition::Healthy)]);
        claimed(&mut view, "seed", 1, Phase::Failed, false);
        assert_eq!([waits(&view, "web"), waits(&view, "log")], [false, true]);
    }

    #[test]
    fn refusal_of_current_revision_ends_dependency_wait() {
        let (mut view, web) = waiting();
        let replica = ReplicaKey { service: web.clone(), slot: Slot::Number(1) };
        for (revision, is_open) in [(RevisionId(1), false), (view.services()[&web].revision, true)] {
            let refusal =
                RefusalView { revision, reason: RefusalReason::NeverReady, holder: None, until: Instant::ZERO };
            view.set_refusal(HERE, &replica, Some(refusal));
            assert_eq!(view.unmet_dependency(&web).is_none(), is_open);
        }
    }

    #[test]
    fn running_revision_is_old_one_until_new_one_is_claimed() {
        let mut view = view();
        want(&mut view, "db", "db", &[]);
        want(&mut view, "web", "old", &[("db", StartCondition::Healthy)]);
        assert_eq!(view.running(&key("web")), None);
        claimed(&mut view, "web", 1, Phase::Healthy, true);
        let old = view.running(&key("web"));
        for program in ["new", "newer"] {
            want(&mut view, "web", program, &[("db", StartCondition::Healthy)]);
            assert!(old.is_some() && view.running(&key("web")) == old, "{program} waits");
        }
        claimed(&mut view, "web", 1, Phase::Pending, false);
        assert_ne!(view.running(&key("web")), old);
    }

    #[test]
    fn started_service_waits_again_only_for_new_revision() {
        let mut view = view();
        let after = [("db", StartCondition::Healthy)];
        want(&mut view, "db", "db", &[]);
        want(&mut view, "web", "old", &after);
        claimed(&mut view, "web", 2, Phase::Stopping, false);
        assert!(waits(&view, "web"));
        let begun = claimed(&mut view, "web", 1, Phase::Pending, false);
        assert!(!waits(&view, "web"));
        view.set_allocation(HERE, begun, None);
        want(&mut view, "web", "old", &after);
        assert!(!waits(&view, "web"), "removing the claim changes nothing");
        want(&mut view, "web", "new", &after);
        assert!(waits(&view, "web"));
    }
}
