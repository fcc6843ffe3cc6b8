//! Tracks rollouts, and derives from them which revision of a service is in force.
//!
//! If a rollout fails and its policy is to roll back, the previous revision is in force on every node that has the same
//! records. No node has to write a rollback.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::hash::hash64;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Allocation, Failure, FailureAction, Prefer, ReplicaKey, RevisionId, Rollout, RolloutPolicy, Service, ServiceKey,
    ServiceSpec, Slot, StackName, UpdateOrder, UpdatePolicy,
};
use dunlin_gossip::state::State;
use dunlin_gossip::wire::{self, Record, RecordId};

use super::apply::{Change, ServiceChange, revision, service_key};
use super::{InForce, Register, View};
use crate::revisions::hash_container;

/// An earlier revision that a rollback can return to.
#[derive(Clone, Debug)]
pub(crate) struct KeptRevision {
    pub(crate) service: Arc<Service>,
    /// When it was replaced.
    pub(crate) hlc: Hlc,
}

/// The rollouts, kept revisions and failures of all services.
#[derive(Clone, Debug, Default)]
pub(super) struct Rollouts {
    orders: BTreeMap<ServiceKey, (Hlc, Rollout)>,
    kept: BTreeMap<ServiceKey, BTreeMap<RevisionId, KeptRevision>>,
    /// By service and register.
    failed: BTreeMap<ServiceKey, BTreeMap<RecordId, Failure>>,
}

/// Merges the concurrent records of a rollout register, and returns the newest stamp too. None if no record is
/// readable. `service` is the service's last written record.
///
/// The newest attempt at that service's revision wins, regardless of stamps, because a concurrent pause may not have
/// seen the last deploy. The result is paused if any record is.
pub(crate) fn merged_rollout(siblings: &[Record], service: Option<&Record>) -> Option<(Hlc, Rollout)> {
    let live = siblings.iter().filter(|record| record.payload().is_some());
    let said: Vec<(Hlc, Rollout)> = live.filter_map(|record| Some((record.hlc(), record.read_as()?))).collect();
    let last = said.iter().map(|(hlc, _)| *hlc).max()?;
    let paused = said.iter().any(|(_, rollout)| rollout.paused);
    let asked = service.and_then(|record| wire::specification(record.payload()?)).map(hash64).map(RevisionId);
    let rank = |(hlc, way): &(Hlc, Rollout)| (Some(way.of) == asked, way.attempt, *hlc);
    let (_, way) = said.into_iter().max_by_key(rank)?;
    Some((last, Rollout { paused, ..way }))
}

impl View {
    /// A service's rollout, and the stamp of its register.
    #[must_use]
    pub fn rollout(&self, service: &ServiceKey) -> Option<&(Hlc, Rollout)> {
        self.rollouts.orders.get(service)
    }

    /// The services of a stack that have a rollout, a kept revision or a failure.
    pub(crate) fn rollouts_of<'a>(&'a self, stack: &'a StackName) -> impl Iterator<Item = &'a ServiceKey> {
        let Rollouts { orders, kept, failed } = &self.rollouts;
        let all: BTreeSet<&ServiceKey> = orders.keys().chain(kept.keys()).chain(failed.keys()).collect_set();
        all.into_iter().filter(move |key| key.stack == *stack)
    }

    /// The kept revisions of a service, ordered by id.
    pub(crate) fn kept(&self, service: &ServiceKey) -> impl Iterator<Item = (RevisionId, &KeptRevision)> {
        self.rollouts.kept.get(service).into_iter().flatten().map(|(revision, kept)| (*revision, kept))
    }

    /// Every specification that is wanted, staged or kept. Some come more than once.
    pub(crate) fn all_revisions(&self) -> impl Iterator<Item = &Arc<Service>> {
        let kept = self.rollouts.kept.values().flat_map(BTreeMap::values).map(|kept| &kept.service);
        let written = self.registers.values().chain(self.waves.staged.values()).map(|register| &register.value);
        self.services.values().map(|current| &current.service).chain(written).chain(kept)
    }

    /// A service's specification at a revision, if that is wanted or kept.
    pub(crate) fn at_revision(&self, service: &ServiceKey, revision: RevisionId) -> Option<Arc<Service>> {
        let wanted = self.registers.get(service).filter(|register| register.revision == revision);
        let kept = || self.rollouts.kept.get(service)?.get(&revision).map(|kept| Arc::clone(&kept.service));
        wanted.map(|register| Arc::clone(&register.value)).or_else(kept)
    }

    /// All failures at a service's revisions, with their registers.
    pub(crate) fn failed(&self, service: &ServiceKey) -> impl Iterator<Item = (&RecordId, &Failure)> {
        self.rollouts.failed.get(service).into_iter().flatten()
    }

    /// The failures of a revision in the rollout's current attempt.
    pub fn failures<'a>(
        &'a self,
        service: &'a ServiceKey,
        revision: RevisionId,
    ) -> impl Iterator<Item = &'a Failure> + use<'a> {
        let attempt = self.rollout(service).map(|(_, rollout)| rollout.attempt);
        let all = self.failed(service).map(|(_, failure)| failure);
        all.filter(move |failure| failure.revision == revision && Some(failure.attempt) == attempt)
    }

    /// The last written revision of a service, whether it is in force or was rolled back.
    pub(crate) fn last_written(&self, service: &ServiceKey) -> Option<(RevisionId, &Arc<Service>)> {
        let register = self.registers.get(service)?;
        Some((register.revision, &register.value))
    }

    /// When a restart of the service was last requested (milliseconds since 1970).
    pub(crate) fn restarted_ms(&self, service: &ServiceKey) -> u64 {
        let current = self.services.get(service).map(|current| &current.service);
        let wanted = current.or_else(|| self.last_written(service).map(|(_, service)| service));
        wanted.map_or(0, |service| service.spec.restarted_ms)
    }

    /// True if a service's rollout was rolled back automatically.
    #[must_use]
    pub fn is_rolled_back(&self, service: &ServiceKey) -> bool {
        let current = self.services.get(service).map(|current| current.revision);
        current.is_some_and(|current| self.last_written(service).is_some_and(|(asked, _)| asked != current))
    }

    /// The policy by which a service's slots move to the revision in force.
    #[must_use]
    pub fn update_policy(&self, service: &ServiceKey) -> UpdatePolicy {
        let Some((_, rollout)) = self.rollout(service) else { return UpdatePolicy::default() };
        let RolloutPolicy { update, rollback, .. } = rollout.policy;
        let asked = self.last_written(service).map(|(asked, _)| asked);
        let is_back = self.is_rolled_back(service) || (rollout.undo && asked == Some(rollout.of));
        let policy = if is_back { rollback } else { update };
        let is_lone = self.services.get(service).is_some_and(|current| self.is_lone(service, &current.service.spec));
        if is_lone || (policy.order == UpdateOrder::StartFirst && self.restarts_containers(service, rollout.from)) {
            return UpdatePolicy { order: UpdateOrder::StopFirst, ..policy };
        }
        policy
    }

    /// True if the revision in force starts the containers of the revision `from` again, which have to stop for that.
    fn restarts_containers(&self, service: &ServiceKey, from: Option<RevisionId>) -> bool {
        let before = from.and_then(|from| self.at_revision(service, from));
        before.zip(self.services.get(service)).is_some_and(|(before, current)| {
            let spec = &current.service.spec;
            spec.workload.image().is_some()
                && spec.restarted_ms != before.spec.restarted_ms
                && hash_container(spec) == hash_container(&before.spec)
        })
    }

    /// True if more slots failed at a revision than the policy tolerates, or if an unpromoted canary failed. A failed
    /// canary blocks all other slots, so the limit could never be reached. If a canary fails after its promotion, that
    /// failure is either not recorded or counts like any other.
    ///
    /// Only the rollout's own records are used, so the revision in force never depends on what is running.
    #[must_use]
    pub fn has_failed(&self, service: &ServiceKey, revision: RevisionId, policy: &UpdatePolicy) -> bool {
        let slots: BTreeSet<Slot> = self.failures(service, revision).map(|failure| failure.replica.slot).collect();
        if slots.is_empty() {
            return false;
        }
        let all = match self.last_written(service).map(|(_, service)| service.mode) {
            Some(mode) if mode.count().is_some() => mode.count().map_or(0, u64::from),
            Some(_) => {
                // Each failure records the number of nodes at that time, so later joins and removals change nothing.
                let told = self.failures(service, revision).map(|failure| failure.among).max();
                // Records of older builds have no count. Use the known nodes plus the failed nodes that were removed.
                let is_unknown = |node: &NodeId| self.nodes.get(node).is_none_or(|known| known.header.is_none());
                let gone = slots.iter().filter(|slot| matches!(slot, Slot::Node(node) if is_unknown(node))).count();
                told.filter(|nodes| *nodes > 0).unwrap_or_else(|| self.count_nodes() + gone as u64)
            }
            None => return false,
        };
        let borne = all.saturating_mul(u64::from(policy.max_failure_ppm)) / 1_000_000;
        let way = self.rollout(service).map(|(_, way)| way).filter(|way| way.of == revision && !way.undo);
        let canaries = way.filter(|way| way.from.is_some() && !way.promoted).and_then(|way| way.policy.canary);
        let canaries = canaries.map_or(0, |canary| canary.count);
        let is_canary = |slot: &Slot| matches!(slot, Slot::Number(number) if *number <= canaries);
        slots.len() as u64 > borne || slots.iter().any(is_canary)
    }

    /// The number of nodes that have a header.
    pub(crate) fn count_nodes(&self) -> u64 {
        self.nodes.values().filter(|node| node.header.is_some()).count() as u64
    }

    /// The version in force for a register: its value, or the previous revision after an automatic rollback.
    pub(super) fn in_force(&self, key: &ServiceKey, register: &Register) -> InForce {
        let value = &register.value;
        let (service, revision) = match self.rollback_target(key, register) {
            Some((revision, kept)) => {
                (Arc::new(Service { mode: value.mode, spec: kept.service.spec.clone() }), revision)
            }
            None => (Arc::clone(value), register.revision),
        };
        InForce { service, revision, hlc: register.hlc, record: register.record }
    }

    /// The kept revision that a replica ran before the one in force. None if the replica is already updated.
    pub(crate) fn previous_version(&self, replica: &ReplicaKey) -> Option<InForce> {
        let current = self.services.get(&replica.service)?;
        let last = self.of_replica(replica).map(|(_, _, alloc)| alloc).max_by_key(|alloc| alloc.epoch);
        if last.is_some_and(|alloc| alloc.revision == current.revision) {
            return None;
        }
        self.previous_by_claims(&replica.service, last.into_iter())
    }

    /// The revision that a rollout starts from. For a service with the default policy, no register may name it. Then it
    /// is the revision of the newest claim at another revision. A claim from before the attempt does not count: the
    /// service was removed in between.
    fn previous_by_claims<'a>(
        &self,
        key: &ServiceKey,
        claims: impl Iterator<Item = &'a Allocation>,
    ) -> Option<InForce> {
        let current = self.services.get(key)?;
        let order = self.rollout(key).map(|(_, order)| order);
        let is_silent = order.is_none_or(|order| order.policy == RolloutPolicy::default());
        // With the default policy, a pause may have been written without knowledge of the last deploy.
        let is_about = |order: &Rollout| order.of == current.revision || (is_silent && order.from.is_none());
        if order.is_some_and(|order| !is_about(order)) {
            return None;
        }
        let since = order.map_or(0, |order| order.attempt.0);
        let old = claims.filter(|alloc| is_silent && alloc.revision != current.revision && alloc.epoch.0 > since);
        let last = || old.max_by_key(|alloc| alloc.epoch).map(|alloc| alloc.revision);
        let revision = order.and_then(|order| order.from).or_else(last)?;
        let kept = self.rollouts.kept.get(key)?.get(&revision)?;
        let service = Arc::new(Service { mode: current.service.mode, spec: kept.service.spec.clone() });
        Some(InForce { service, revision, ..current.clone() })
    }

    fn rollback_target(&self, key: &ServiceKey, register: &Register) -> Option<(RevisionId, &KeptRevision)> {
        let (_, rollout) = self.rollout(key)?;
        let update = &rollout.policy.update;
        let may = rollout.of == register.revision && !rollout.undo && update.on_failure == FailureAction::Rollback;
        if !may || planted(Bug::RollbackForgotten) || !self.has_failed(key, register.revision, update) {
            return None;
        }
        let from = rollout.from?;
        Some((from, self.rollouts.kept.get(key)?.get(&from)?))
    }

    pub(super) fn apply_rollout(&mut self, state: &State, id: &RecordId) -> Change {
        let Some(service) = service_key(&id.key) else { return Change::Unreadable };
        match merged_rollout(state.siblings(id), state.value(&RecordId::service(&service))) {
            Some(said) => {
                self.rollouts.orders.insert(service.clone(), said);
            }
            None if state.value(id).is_some() => return Change::Unreadable,
            None => {
                self.rollouts.orders.remove(&service);
            }
        }
        self.rollout_changed(service)
    }

    /// Merges a service's concurrent rollout records again, because a new service record can change the winner.
    pub(super) fn remerge_rollout(&mut self, state: &State, asked: &RecordId) {
        let Some(service) = service_key(&asked.key) else { return };
        let Some(known) = self.rollouts.orders.get_mut(&service) else { return };
        let told = state.siblings(&RecordId::rollout(&service));
        if told.len() > 1
            && let Some(said) = merged_rollout(told, state.value(asked))
        {
            *known = said;
        }
    }

    pub(super) fn apply_revision(&mut self, id: &RecordId, record: Option<&Record>) -> Change {
        let Some((service, named)) = revision_key(&id.key) else { return Change::Unreadable };
        match record {
            Some(record) => {
                let Some(value) = record.read_as::<Service>() else { return Change::Unreadable };
                if revision(record, &value) != named {
                    return Change::Unreadable;
                }
                let kept = KeptRevision { service: Arc::new(value), hlc: record.hlc() };
                self.rollouts.kept.entry(service.clone()).or_default().insert(named, kept);
            }
            None => drop_from(&mut self.rollouts.kept, &service, &named),
        }
        self.rollout_changed(service)
    }

    pub(super) fn apply_failure(&mut self, id: &RecordId, record: Option<&Record>) -> Change {
        let service = match record {
            Some(record) => {
                let Some(failure) = record.read_as::<Failure>() else { return Change::Unreadable };
                let service = failure.replica.service.clone();
                self.rollouts.failed.entry(service.clone()).or_default().insert(id.clone(), failure);
                service
            }
            None => {
                let of = self.rollouts.failed.iter().find(|(_, all)| all.contains_key(id));
                let Some(service) = of.map(|(service, _)| service.clone()) else { return Change::Nothing };
                drop_from(&mut self.rollouts.failed, &service, id);
                service
            }
        };
        self.rollout_changed(service)
    }

    /// Recomputes the revisions in force of all stacks with failures. A global service tolerates more failures with
    /// more nodes, and a syncing node may receive the headers last.
    pub(crate) fn recheck_failures(&mut self) -> Vec<ServiceChange> {
        let stacks: BTreeSet<StackName> =
            self.rollouts.failed.keys().map(|service| service.stack.clone()).collect_set();
        let mut changes = Vec::new();
        for stack in &stacks {
            if let Change::Services(services) = self.settle(stack) {
                changes.extend(services);
            }
        }
        changes
    }

    /// True if a replica's old process must stop before the new one starts: it needs a lease, or both would write the
    /// same data, or both would need the same port on their group's node.
    pub(crate) fn is_lone(&self, service: &ServiceKey, spec: &ServiceSpec) -> bool {
        spec.prefer == Prefer::Majority
            || spec.data(&service.stack).next().is_some()
            || self.has_implicit_data(service, spec)
            || (self.is_together(service)
                && self
                    .services
                    .get(service)
                    .is_some_and(|current| dunlin_placement::is_bound_to_group(&current.service)))
    }

    fn rollout_changed(&mut self, service: ServiceKey) -> Change {
        let services = match self.settle_service(&service) {
            Change::Services(services) => services,
            _ => Vec::new(),
        };
        Change::Rollout { service, services }
    }
}

fn drop_from<K: Ord, V>(all: &mut BTreeMap<ServiceKey, BTreeMap<K, V>>, service: &ServiceKey, key: &K) {
    if let Some(of) = all.get_mut(service) {
        of.remove(key);
        if of.is_empty() {
            all.remove(service);
        }
    }
}

/// Parses a key of the form `stack/service/` followed by 16 hexadecimal digits.
fn revision_key(key: &[u8]) -> Option<(ServiceKey, RevisionId)> {
    let (service, revision) = core::str::from_utf8(key).ok()?.rsplit_once('/')?;
    Some((service_key(service.as_bytes())?, RevisionId::parse(revision)?))
}

#[cfg(test)]
mod tests {
    use alloc::string::String;

    use dunlin_gossip::model::{Mode, ServiceName, StackManifest, Workload};
    use dunlin_gossip::time::Wall;

    use super::*;
    use crate::test_node;
    use crate::view::dependency::tests::waiting;

    #[test]
    fn global_service_failure_limit_uses_node_count() {
        let stack = StackName::new("shop").expect("a name");
        let name = ServiceName::new("web").expect("a name");
        let key = ServiceKey { stack: stack.clone(), service: name.clone() };
        let node = |n| NodeId([n; 16]);
        let at = Hlc(9);
        let old = RevisionId(1);
        let new = RevisionId(2);
        let of = |program: &str| {
            Arc::new(Service { mode: Mode::Global, spec: ServiceSpec::bare(Workload::program(program)) })
        };
        let mut view = View::empty(node(1));
        view.registers.insert(
            key.clone(),
            Register { hlc: at, value: of("new"), revision: new, record: 0, footprint: Default::default() },
        );
        let manifest = StackManifest { deployed: at, services: [(name, at)].into(), ..StackManifest::default() };
        view.stacks.insert(stack, (at, manifest));
        let on_failure = FailureAction::Rollback;
        let update = UpdatePolicy { max_failure_ppm: 250_000, on_failure, ..UpdatePolicy::default() };
        let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
        let way =
            Rollout { policy, of: new, from: Some(old), attempt: at, paused: false, promoted: false, undo: false };
        view.rollouts.orders.insert(key.clone(), (at, way));
        view.rollouts.kept.insert(key.clone(), [(old, KeptRevision { service: of("old"), hlc: Hlc(1) })].into());
        let replica = ReplicaKey { service: key.clone(), slot: Slot::Node(node(1)) };
        let register = RecordId::failure(&replica, new);
        let reason = String::new();
        let among = 0;
        let mut failure = Failure { attempt: at, replica, revision: new, node: node(1), reason, at: Wall(0), among };
        view.rollouts.failed.insert(key.clone(), [(register.clone(), failure.clone())].into());
        view.set_header(node(1), Some(Arc::new(test_node::header())));
        view.recheck_failures();
        assert_eq!(view.services()[&key].revision, old, "the only known node failed");
        for n in 2..=4 {
            view.set_header(node(n), Some(Arc::new(test_node::header())));
        }
        assert_eq!(view.recheck_failures().len(), 1);
        assert_eq!(view.services()[&key].revision, new, "one of four is tolerated");
        view.set_header(node(1), None);
        assert!(view.recheck_failures().is_empty(), "a removed node still counts as one of four");
        failure.among = 3;
        view.rollouts.failed.insert(key.clone(), [(register, failure)].into());
        assert_eq!(view.recheck_failures().len(), 1);
        assert_eq!(view.services()[&key].revision, old, "one of three is not tolerated");
        for n in 5..=9 {
            view.set_header(node(n), Some(Arc::new(test_node::header())));
        }
        assert!(view.recheck_failures().is_empty(), "joins do not revive a failed revision");
    }

    #[test]
    fn manual_rollback_skips_dependencies_when_its_record_arrives_last() {
        let (mut view, web) = waiting();
        let policy = RolloutPolicy::default();
        let of = view.services()[&web].revision;
        let attempt = Hlc(9);
        let way = Rollout { policy, of, from: None, attempt, paused: false, promoted: false, undo: true };
        view.rollouts.orders.insert(web.clone(), (attempt, way));
        assert_eq!(view.unmet_dependency(&web), None);
    }
}
