//! Who goes first: whether a service may begin as it is in force, or others of its stack have to come before it.
//!
//! The gate stands before the claim: one that waited would hold room that others may need to come. It is open for good
//! once anybody has claimed a replica at the revision in force, so that no failover, no power cut and no end of what
//! went first holds anybody up later.
//!
//! Each node keeps that it has seen such a claim, or the gate open: what goes first may change a thousand times before
//! that. Who begins in the middle sees the claims that there are, and is at most more careful than the others.

use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Allocation, Dependency, Phase, ReplicaKey, RevisionId, ServiceKey, Slot, StackName, Until,
};

use super::{InForce, View};
use crate::placement::{self, Candidate, Waiting};

/// An allocation of a service: whose, and what it is.
type Claim<'a> = (NodeId, AllocId, &'a Allocation);

impl View {
    /// For whom a service waits before anybody begins it as it is in force: the first of those that have not come.
    #[must_use]
    pub fn awaited(&self, service: &ServiceKey) -> Option<&Dependency> {
        // Nearly always nobody waits.
        if self.followers.get(service) != Some(&false) || self.waits_for_nobody(service) {
            return None;
        }
        let after = &self.services.get(service)?.service.spec.depends_on;
        after.iter().find(|first| !self.has_come(&service.stack, first))
    }

    /// True for a service that goes after others, and that nobody is known to have begun as it is in force.
    pub(crate) fn is_unbegun(&self, service: &ServiceKey) -> bool {
        self.followers.contains_key(service)
    }

    /// The revision that a service runs: the one in force, or, while nobody has begun that, what it ran last.
    pub(crate) fn running(&self, service: &ServiceKey) -> Option<RevisionId> {
        let force = self.services.get(service)?.revision;
        if !self.is_unbegun(service) {
            return Some(force);
        }
        let old = self.of_service(service).map(|(.., alloc)| alloc).filter(|alloc| alloc.revision != force);
        old.max_by_key(|alloc| alloc.epoch).map(|alloc| alloc.revision)
    }

    /// True for what somebody has begun and given up, of which a refusal is left. For what is ordered back to what ran:
    /// it must not wait for what the new version has harmed. And on the nodes of a first wave: they are few, and what
    /// goes first may have its place on others, which follow later.
    fn waits_for_nobody(&self, service: &ServiceKey) -> bool {
        let Some(force) = self.services.get(service).map(|force| force.revision) else { return false };
        let mut refusals = self.refusals_of(service).flat_map(|(_, by)| by.values());
        refusals.any(|refusal| refusal.revision == force)
            || self.rollout(service).is_some_and(|(_, way)| way.undo && way.of == force)
            || self.acted_wave(&service.stack).is_some()
    }

    /// What a replica runs until those that go first have come: what it ran before. Work that ends by itself waits.
    pub(crate) fn meanwhile(&self, replica: &ReplicaKey) -> Option<InForce> {
        self.before_of(replica).filter(|before| before.service.mode.job().is_none())
    }

    /// The services that waited until now, and that anybody may begin from now on: of those that go after this one, or
    /// after any.
    pub(crate) fn release(&mut self, first: Option<&ServiceKey>) -> Vec<ServiceKey> {
        let waiting = self.followers.iter().filter(|(_, may_begin)| !**may_begin).map(|(service, _)| service);
        let meant = waiting.filter(|service| first.is_none_or(|first| self.goes_after(service, first)));
        let released: Vec<ServiceKey> = meant.filter(|service| self.awaited(service).is_none()).cloned().collect();
        self.followers.extend(released.iter().map(|service| (service.clone(), true)));
        released
    }

    fn goes_after(&self, service: &ServiceKey, first: &ServiceKey) -> bool {
        let is_after = |force: &InForce| {
            let mut after = force.service.spec.depends_on.iter();
            after.any(|dependency| dependency.service == first.service)
        };
        service.stack == first.stack && self.services.get(service).is_some_and(is_after)
    }

    /// True once a service is as far as those that go after it need it, or is not wanted any more. While some of it
    /// has to go over to its revision in force it is not, unless it went back: what is new may need what is new there.
    fn has_come(&self, stack: &StackName, dependency: &Dependency) -> bool {
        let first = ServiceKey { stack: stack.clone(), service: dependency.service.clone() };
        let force = self.services.get(&first).filter(|force| force.service.mode.count() != Some(0));
        let Some(force) = force else { return true };
        if dependency.until == Until::Finished {
            return self.is_job_complete(&first, force);
        }
        let is_far = |node: NodeId, alloc: &Allocation| match dependency.until {
            // What has ended well for good was there.
            _ if alloc.phase == Phase::Exited => true,
            Until::Started => {
                let runs = matches!(alloc.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy);
                // Without a health check readiness is a second away, and only then does the service's name resolve.
                let is_about_to_be_ready = force.service.spec.health.is_none() && !alloc.ready && alloc.restarts == 0;
                // What has ended badly for good had started.
                (runs && !is_about_to_be_ready && self.stands(node)) || alloc.phase == Phase::Failed
            }
            Until::Healthy | Until::Finished => alloc.ready && self.stands(node),
        };
        let is_there = |(node, _, alloc): Claim<'_>| {
            alloc.revision == force.revision && self.is_of_this_run(alloc) && is_far(node, alloc)
        };
        // What is its node's own nobody else can begin, if that node refuses to: as when it cannot have the image.
        let is_refused = |replica: &ReplicaKey| {
            let mut refusals = self.refusals(replica);
            matches!(replica.slot, Slot::Node(_)) && refusals.any(|(_, refusal)| refusal.revision == force.revision)
        };
        // Who cannot act on the new revision keeps the old one beside it, and holds nobody up.
        let is_behind = |(node, _, alloc): Claim<'_>| {
            let is_old = alloc.revision != force.revision && alloc.phase.is_live() && self.stands(node);
            is_old && !is_refused(&alloc.replica) && !self.of_replica(&alloc.replica).any(is_there)
        };
        // Of thousands that have still to go over the first one tells.
        if !self.is_rolled_back(&first) && self.of_service(&first).any(is_behind) {
            return false;
        }
        let tally = self.tally(&first);
        let has_ended = tally.succeeded > 0 || (tally.failed > 0 && dependency.until == Until::Started);
        has_ended || self.of_service(&first).any(is_there)
    }

    /// True if a job has done all that there is to do now. Of a global one that is a slot on each node that suits it.
    fn is_job_complete(&self, job: &ServiceKey, force: &InForce) -> bool {
        let tally = self.tally(job);
        if tally.failed > 0 {
            return false;
        }
        if let Some(slots) = force.service.mode.count() {
            return tally.succeeded as u64 >= u64::from(slots);
        }
        let is_done = |candidate: Candidate<'_>| {
            let replica = ReplicaKey { service: job.clone(), slot: Slot::Node(candidate.node) };
            let waiting = Waiting { replica: &replica, spec: &force.service.spec, refused_by: &[] };
            self.finish(&replica).is_some()
                || placement::misfit(&waiting, &candidate).is_some_and(|why| why.is_lasting())
        };
        // Who is suspected is no candidate, and works on.
        let is_under_way = |(node, _, alloc): Claim<'_>| alloc.phase.is_live() && self.stands(node);
        !self.of_service(job).any(is_under_way) && self.each_candidate().all(is_done)
    }

    /// A service is wanted otherwise: has it to wait for others? That there are to be more of it closes no gate.
    pub(super) fn note_follower(&mut self, service: &ServiceKey, before: Option<RevisionId>) {
        let force = self.services.get(service);
        if force.map(|force| force.revision) == before {
            return;
        }
        if force.is_some_and(|force| self.is_held_back(service, force)) {
            self.followers.insert(service.clone(), false);
        } else {
            self.followers.remove(service);
        }
    }

    /// Somebody claims a replica: if it is as it is in force, its service waits for nobody any more.
    pub(super) fn note_begun(&mut self, claim: &Allocation) {
        if !self.followers.is_empty() && self.is_as_wanted(claim) {
            self.followers.remove(&claim.replica.service);
        }
    }

    fn is_held_back(&self, service: &ServiceKey, force: &InForce) -> bool {
        !force.service.spec.depends_on.is_empty()
            // What a rollout went back to of itself has run before.
            && !self.is_rolled_back(service)
            && !self.of_service(service).any(|(.., alloc)| self.is_as_wanted(alloc))
            && !self.finished(service).any(|end| end.revision == force.revision)
    }

    /// True for a claim at the revision in force. What is about to end may be left of a stack that was removed, and is
    /// deployed anew.
    fn is_as_wanted(&self, claim: &Allocation) -> bool {
        let force = self.services.get(&claim.replica.service);
        let is_current = force.is_some_and(|force| force.revision == claim.revision);
        is_current && claim.phase != Phase::Stopping && self.is_of_this_run(claim)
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

    /// Two replicas of a program are wanted, after these.
    fn want(view: &mut View, name: &str, program: &str, after: &[(&str, Until)]) {
        let first = |(name, until): &(&str, Until)| Dependency { service: named(name), until: *until, revision: None };
        let depends_on = after.iter().map(first).collect();
        let (probe, second) = (Probe::Command(Vec::new()), Duration::from_secs(1));
        let health = Some(HealthCheck { probe, interval: second, timeout: second, retries: 1, start_period: second });
        let spec = ServiceSpec { depends_on, health, ..ServiceSpec::bare(Workload::program(program)) };
        let before = view.services().get(&key(name)).map(|force| force.revision);
        view.suppose(&key(name), Some(Service { mode: Mode::Replicated(2), spec }));
        view.note_follower(&key(name), before);
    }

    /// Somebody claims a slot as it is in force, and is so far.
    fn claimed(view: &mut View, name: &str, slot: u32, (phase, ready): (Phase, bool)) -> AllocId {
        let replica = ReplicaKey { service: key(name), slot: Slot::Number(slot) };
        let force = view.services()[&key(name)].clone();
        let epoch = Epoch(force.revision.0);
        let (id, claim) = rules::first(HERE, &replica, &force, Vec::new(), Vec::new(), epoch, Wall(0));
        view.set_allocation(HERE, id, Some(Arc::new(Allocation { phase, ready, ..claim })));
        id
    }

    fn view() -> View {
        let mut view = View::empty(HERE);
        view.set_member(HERE, MemberState::Alive);
        view
    }

    /// A view in which a service waits for another one, and its name.
    pub(crate) fn waiting() -> (View, ServiceKey) {
        let mut view = view();
        want(&mut view, "db", "db", &[]);
        want(&mut view, "web", "web", &[("db", Until::Started)]);
        assert!(waits(&view, "web"));
        (view, key("web"))
    }

    fn waits(view: &View, name: &str) -> bool {
        view.awaited(&key(name)).is_some()
    }

    #[test]
    fn a_service_has_come_once_none_of_it_is_behind_and_some_is_as_far_as_it_must_be() {
        let mut view = view();
        want(&mut view, "db", "old", &[]);
        let old = [1, 2].map(|slot| claimed(&mut view, "db", slot, (Phase::Healthy, true)));
        want(&mut view, "db", "new", &[]);
        want(&mut view, "web", "web", &[("db", Until::Healthy)]);
        want(&mut view, "log", "log", &[("db", Until::Started)]);
        let both = |view: &View| [waits(view, "web"), waits(view, "log")];
        assert_eq!(both(&view), [true, true], "only the old one is there");
        claimed(&mut view, "db", 1, (Phase::Healthy, true));
        assert_eq!(both(&view), [true, true], "the second slot is behind");
        claimed(&mut view, "db", 2, (Phase::Running, false));
        assert_eq!(both(&view), [true, false], "it runs");
        claimed(&mut view, "db", 2, (Phase::Healthy, true));
        assert_eq!(both(&view), [false, false], "whoever keeps the old one beside it holds nobody up");
        old.into_iter().for_each(|id| drop(view.set_allocation(HERE, id, None)));
        claimed(&mut view, "db", 1, (Phase::Unhealthy, false));
        claimed(&mut view, "db", 2, (Phase::Unhealthy, false));
        assert_eq!(both(&view), [true, false], "nobody has begun yet");
        assert_eq!(view.release(Some(&key("web"))), []);
        assert_eq!(view.release(Some(&key("db"))), [key("log")]);
        assert_eq!(view.release(None), [], "it is told once");
        for slot in [1, 2] {
            claimed(&mut view, "db", slot, (Phase::Pending, false));
        }
        assert_eq!(both(&view), [true, false], "who may begin does not wait again");
        view.suppose(&key("db"), None);
        assert_eq!(view.release(None), [key("web")], "what is not wanted is not waited for");
    }

    #[test]
    fn what_has_ended_badly_had_started() {
        let mut view = view();
        want(&mut view, "seed", "seed", &[]);
        want(&mut view, "web", "web", &[("seed", Until::Started)]);
        want(&mut view, "log", "log", &[("seed", Until::Healthy)]);
        claimed(&mut view, "seed", 1, (Phase::Failed, false));
        assert_eq!([waits(&view, "web"), waits(&view, "log")], [false, true]);
    }

    #[test]
    fn who_refuses_a_revision_has_begun_it() {
        let (mut view, web) = waiting();
        let replica = ReplicaKey { service: web.clone(), slot: Slot::Number(1) };
        for (revision, is_open) in [(RevisionId(1), false), (view.services()[&web].revision, true)] {
            let refusal =
                RefusalView { revision, reason: RefusalReason::NeverReady, holder: None, until: Instant::ZERO };
            view.set_refusal(HERE, &replica, Some(refusal));
            assert_eq!(view.awaited(&web).is_none(), is_open);
        }
    }

    #[test]
    fn what_nobody_has_begun_is_not_what_a_service_runs() {
        let mut view = view();
        want(&mut view, "db", "db", &[]);
        want(&mut view, "web", "old", &[("db", Until::Healthy)]);
        assert_eq!(view.running(&key("web")), None);
        claimed(&mut view, "web", 1, (Phase::Healthy, true));
        let old = view.running(&key("web"));
        for program in ["new", "newer"] {
            want(&mut view, "web", program, &[("db", Until::Healthy)]);
            assert!(old.is_some() && view.running(&key("web")) == old, "{program} waits");
        }
        claimed(&mut view, "web", 1, (Phase::Pending, false));
        assert_ne!(view.running(&key("web")), old);
    }

    #[test]
    fn what_was_begun_waits_for_nobody_until_it_is_wanted_otherwise() {
        let mut view = view();
        let after = [("db", Until::Healthy)];
        want(&mut view, "db", "db", &[]);
        want(&mut view, "web", "old", &after);
        claimed(&mut view, "web", 2, (Phase::Stopping, false));
        assert!(waits(&view, "web"));
        let begun = claimed(&mut view, "web", 1, (Phase::Pending, false));
        assert!(!waits(&view, "web"));
        view.set_allocation(HERE, begun, None);
        want(&mut view, "web", "old", &after);
        assert!(!waits(&view, "web"), "nor once nothing is left of that claim");
        want(&mut view, "web", "new", &after);
        assert!(waits(&view, "web"));
    }
}
