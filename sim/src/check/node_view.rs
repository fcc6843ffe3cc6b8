//! The only module that reads a node's state. It uses the read-only view, as the API and DNS do.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_core::contract::{RolloutOrder, WaitReason};
use dunlin_core::view::KnownNode;
use dunlin_core::{Node, query};
use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::{Actor, Generation, NodeId};
use dunlin_gossip::model::{
    AllocId, Mode, Phase, Port, ReplicaKey, Resources, RevisionId, Service, ServiceKey, ServiceSpec, Slot, SlotResult,
    TaintEffect, VoterList,
};
use dunlin_gossip::time::{Instant, Wall};
use dunlin_gossip::wire::{Kind, Record, RecordId};
use dunlin_placement::{self as placement, Misfit, PlanInput, PlanLedger, WaitingReplica};

use crate::scenario::RolloutCommand;
use crate::world::host::Host;

/// The hash of the node's replicated state, without tombstones.
pub(crate) fn state_hash(node: &Node) -> u64 {
    node.gossip().state().root()
}

/// The entries with which the node answers for the public zone.
pub(crate) fn healthy_entries(node: &Node) -> Vec<NodeId> {
    dunlin_core::public_zone::healthy_entries(node.view())
}

/// The live nodes that have a ready replica of a service, in this node's view.
pub(crate) fn ready_nodes(node: &Node, service: &ServiceKey) -> BTreeSet<NodeId> {
    let view = node.view();
    view.of_service(service).filter(|(on, _, alloc)| alloc.ready && view.is_up(*on)).map(|(on, ..)| on).collect()
}

/// The resources that the claims of node `of` reserve, in this node's view.
pub(crate) fn reserved(node: &Node, of: NodeId) -> Resources {
    node.view().nodes().get(&of).map(|known| known.reserved().base).unwrap_or_default()
}

/// The reservations of node `of`, without the part that was learnt from usage. That part does not block placement.
pub(crate) fn stated(node: &Node, of: NodeId) -> Resources {
    let claims = node.view().nodes().get(&of).into_iter().flat_map(|known| known.allocations.values());
    let learnt = claims.filter(|claim| claim.holds_resources()).map(|claim| claim.learnt);
    reserved(node, of).minus(&learnt.fold(Resources::default(), |sum, learnt| sum.plus(&learnt)))
}

/// The node's view of a replica's allocations, as text.
pub(crate) fn describe_replica(node: &Node, replica: &ReplicaKey) -> String {
    let rows = query::allocations(node).into_iter().filter(|row| row.replica == replica.to_string());
    let row = |row: query::AllocationRow| {
        format!("{} {} at {} on {} {}", row.id, row.phase, row.revision, row.node, row.detail)
    };
    let lines: Vec<String> = rows.map(row).collect();
    if lines.is_empty() { "nothing".to_owned() } else { lines.join(", ") }
}

/// Why a node stopped a process. The node has not heard of the exit yet, so its claim still shows the last health
/// status.
pub(crate) fn why_stopped(host: &Host, alloc: AllocId) -> &'static str {
    let claim = host.node.get().and_then(|node| node.view().allocation(host.id, alloc));
    let is_unhealthy = claim.is_some_and(|claim| claim.phase == Phase::Unhealthy);
    if is_unhealthy { "stopped by its node as unhealthy" } else { "stopped by its node" }
}

/// True if the node currently refuses the replica's service because a start failed there.
pub(crate) fn refuses(node: &Node, me: NodeId, replica: &ReplicaKey, now: Instant) -> bool {
    let current = node.view().services().get(&replica.service);
    current.is_some_and(|current| node.view().refused_by(replica, current.revision, now).contains(&me))
}

/// Why each unplaceable replica waits, by replica name. Replicas that are about to be claimed are left out.
pub(crate) fn waiting(node: &Node) -> BTreeMap<String, String> {
    let rows = query::allocations(node).into_iter();
    let waiting = rows.filter(|row| row.reason.as_deref().is_some_and(WaitReason::is_blocking));
    waiting.map(|row| (row.replica, row.detail)).collect_map()
}

/// The node's view of another node, if it knows that node.
pub(crate) fn known(node: &Node, about: NodeId) -> Option<&KnownNode> {
    node.view().nodes().get(&about)
}

/// The membership state of `about` in the node's view.
pub(crate) fn member(node: &Node, about: NodeId) -> Option<MemberState> {
    known(node, about)?.state
}

/// The newest generation of node `of` that the membership layer knows.
pub(crate) fn boot_of(node: &Node, of: NodeId) -> Option<Generation> {
    node.gossip().member_generation(of)
}

/// The membership state of every member that the node knows, in order of ids.
pub(crate) fn members(node: &Node) -> impl Iterator<Item = (NodeId, MemberState)> {
    node.view().nodes().iter().filter_map(|(id, known)| Some((*id, known.state?)))
}

/// The service that is in force on the node, with the timestamp of its record.
pub(crate) fn service(node: &Node, key: &ServiceKey) -> Option<(u64, Arc<Service>)> {
    node.view().services().get(key).map(|current| (current.hlc.0, Arc::clone(&current.service)))
}

/// True if the known node last reported the replica as ready, so that DNS may answer with it.
pub(crate) fn is_ready_on(known: &KnownNode, service: &ServiceKey, slot: Slot) -> bool {
    known.claims_on(service, slot).any(|alloc| alloc.ready)
}

/// The ready instances of a service in the node's view, in order of slot and node.
pub(crate) fn ready<'a>(node: &'a Node, service: &ServiceKey) -> impl Iterator<Item = (Slot, NodeId)> + use<'a> {
    node.view()
        .of_service(service)
        .filter(|(_, _, alloc)| alloc.ready)
        .map(|(owner, _, alloc)| (alloc.replica.slot, owner))
}

/// The members that are down or have left, in the node's view.
pub(crate) fn gone(node: &Node) -> BTreeSet<NodeId> {
    let is_gone = |state| matches!(state, Some(MemberState::Down | MemberState::Left));
    node.view().nodes().iter().filter(|(_, known)| is_gone(known.state)).map(|(id, _)| *id).collect_set()
}

/// Counts the node's leftover records: tombstones, results of jobs that are no longer wanted, and records about nodes
/// that do not exist. The keys of forgotten nodes do not count, because they are kept for a year on purpose.
pub(crate) fn remains(node: &Node, exists: impl Fn(NodeId) -> bool) -> u64 {
    let state = node.gossip().state().snapshot();
    let is_left = |record: &&Record| {
        let id = record.id();
        let about = id.writer().or_else(|| id.roster_node());
        let is_key = id.roster_node().is_some() && record.payload().is_none();
        let end: Option<SlotResult> = if id.kind == Kind::FINISH { record.read_as() } else { None };
        let is_void = end.is_some_and(|end| !node.view().services().contains_key(&end.replica.service));
        !is_key && (record.payload().is_none() || is_void || about.is_some_and(|node| !exists(node)))
    };
    state.records().filter(is_left).count() as u64
}

/// True if the node sees `about` as cordoned or tainted. Checkers expect no new replica there, even with tolerations.
pub(crate) fn is_cordoned(node: &Node, about: NodeId) -> bool {
    let orders = node.view().orders_of(about);
    orders.cordoned || !orders.taints.is_empty()
}

/// The keys of the taints of `about`, in the node's view.
pub(crate) fn taints(node: &Node, about: NodeId) -> BTreeSet<String> {
    node.view().orders_of(about).taints.iter().map(|taint| taint.key.clone()).collect_set()
}

/// True if the node sees labels or taints that operators gave to `about`.
pub(crate) fn is_marked(node: &Node, about: NodeId) -> bool {
    let orders = node.view().orders_of(about);
    !orders.labels.is_empty() || !orders.taints.is_empty()
}

/// Why labels or taints forbid a replica to stay on node `on`, if they do. Cron runs may always finish.
pub(crate) fn is_banned(node: &Node, replica: &ReplicaKey, on: NodeId) -> Option<String> {
    let current = node.view().wanted(replica).filter(|current| current.service.mode.cron().is_none())?;
    let spec = &current.service.spec;
    let candidate = node.view().candidates().into_iter().find(|candidate| candidate.node == on)?;
    let taint = candidate.orders.find_untolerated_taint(&spec.placing.tolerations, Some(TaintEffect::NoExecute));
    let misfit = || placement::misfit(&WaitingReplica { replica, spec, refused_by: &[] }, &candidate);
    let violated = || misfit().filter(|misfit| matches!(misfit, Misfit::Constraint(_)));
    taint.map(ToString::to_string).or_else(|| violated().map(|misfit| misfit.to_string()))
}

/// True if the node sees `about` as drained.
pub(crate) fn is_drained(node: &Node, about: NodeId) -> bool {
    node.view().is_drained(about)
}

/// True if the node sees any node as drained.
pub(crate) fn has_drained(node: &Node) -> bool {
    !node.view().drained().is_empty()
}

/// The deadline of a node's drain, by that node's clock.
pub(crate) fn drained_until(node: &Node, about: NodeId) -> Option<Wall> {
    node.view().orders_of(about).drain.and_then(|drain| drain.until())
}

/// The voters in the node's view.
pub(crate) fn voters(node: &Node) -> &VoterList {
    node.voters()
}

/// True if a voter that the node still relied on has reported that another node has the replica's lease.
pub(crate) fn has_lost(node: &Node, replica: &ReplicaKey) -> bool {
    node.lost_lease_to(replica).is_some()
}

/// The node's identity as an author in this boot.
pub(crate) fn author(node: &Node) -> Actor {
    node.gossip().state().me()
}

/// All records in a register.
pub(crate) fn siblings<'a>(node: &'a Node, register: &RecordId) -> &'a [Record] {
    node.gossip().state().siblings(register)
}

/// The record that is in force in a register, unless it is a tombstone.
pub(crate) fn value<'a>(node: &'a Node, register: &RecordId) -> Option<&'a Record> {
    node.gossip().state().value(register)
}

/// True if the node wants the replica to run somewhere.
pub(crate) fn wants(node: &Node, replica: &ReplicaKey) -> bool {
    node.view().wanted(replica).is_some_and(|current| node.view().is_open_slot(replica, current))
}

/// True if the node sees a job slot as finished, for the current version of the job.
pub(crate) fn is_finished(node: &Node, replica: &ReplicaKey) -> bool {
    node.view().finish(replica).is_some()
}

/// True if the node sees a job as permanently failed.
pub(crate) fn has_failed(node: &Node, service: &ServiceKey) -> bool {
    node.view().tally(service).failed > 0
}

/// The job slots that should be running now if there is room: those that are neither finished nor waiting for their
/// turn. A global job has no slot on a node that is gone or excluded by labels or orders.
pub(crate) fn open_slots(node: &Node, service: &ServiceKey) -> BTreeSet<Slot> {
    let view = node.view();
    let Some(current) = view.services().get(service) else { return BTreeSet::new() };
    let done: BTreeSet<Slot> = view.finished(service).map(|end| end.replica.slot).collect_set();
    let is_open = |slot: &Slot| !done.contains(slot);
    let replica = |slot| ReplicaKey { service: service.clone(), slot };
    match current.service.mode {
        Mode::Replicated(_) | Mode::Global => BTreeSet::new(),
        Mode::Job(_) if has_failed(node, service) => BTreeSet::new(),
        Mode::Job(job) => {
            let at_once = if job.parallelism == 0 { job.completions } else { job.parallelism };
            (1..=job.completions).map(Slot::Number).filter(is_open).take(at_once as usize).collect_set()
        }
        Mode::GlobalJob(_) => {
            let mut candidates = view.candidates();
            candidates.retain(|candidate| {
                let replica = replica(Slot::Node(candidate.node));
                let waiting = WaitingReplica { replica: &replica, spec: &current.service.spec, refused_by: &[] };
                placement::misfit(&waiting, candidate).is_none_or(|misfit| !misfit.is_permanent())
            });
            candidates.iter().map(|candidate| Slot::Node(candidate.node)).filter(is_open).collect_set()
        }
        Mode::Cron(_) => view.open_runs(service).filter(|slot| wants(node, &replica(*slot))).collect_set(),
    }
}

/// True if the node has a live claim of its own on the replica.
pub(crate) fn owns(node: &Node, replica: &ReplicaKey, me: NodeId) -> bool {
    node.view().of_replica(replica).any(|(owner, _, alloc)| owner == me && alloc.phase.is_live())
}

/// True if the node has a claim of its own on some replica of the service, and has not released its resources.
pub(crate) fn holds_replica(node: &Node, service: &ServiceKey, me: NodeId) -> bool {
    node.view().of_service(service).any(|(owner, _, alloc)| owner == me && alloc.holds_resources())
}

/// True if a claim of the node's own has this port as a process, or as a binding in the engine.
pub(crate) fn binds(node: &Node, port: Port, me: NodeId) -> bool {
    let own = known(node, me).into_iter().flat_map(|known| known.allocations.values());
    own.filter(|alloc| alloc.holds_resources())
        .any(|alloc| alloc.ports.iter().any(|it| it.port() == port && !alloc.is_routed(it)))
}

/// Translates a scenario's rollout command. A version is looked up in the history; `None` if it is not listed there.
pub(crate) fn rollout_order(node: &Node, service: &ServiceKey, word: RolloutCommand) -> Option<RolloutOrder> {
    let revision = |version: u64| {
        let row = query::rollouts(node).into_iter().find(|row| row.service == service.to_string())?;
        let argument = format!("version={version}");
        let meant = row.revisions.iter().find(|row| row.workload.split(' ').any(|part| part == argument))?;
        RevisionId::parse(&meant.revision)
    };
    Some(match word {
        RolloutCommand::Pause => RolloutOrder::Pause,
        RolloutCommand::Resume => RolloutOrder::Resume,
        RolloutCommand::Promote => RolloutOrder::Promote,
        RolloutCommand::Undo { to: None } => RolloutOrder::Undo { to: None },
        RolloutCommand::Undo { to: Some(version) } => RolloutOrder::Undo { to: Some(revision(version)?) },
    })
}

/// The nodes that could take a replica in this node's view, considering room and affinities.
pub(crate) fn suits(node: &Node, replica: &ReplicaKey, spec: &ServiceSpec) -> BTreeSet<NodeId> {
    let candidates = node.view().candidates();
    let mix = node.view().mix();
    let mut ledger = PlanLedger::new(PlanInput { nodes: &candidates, mix: &mix });
    let misfits = ledger.misfits(&WaitingReplica { replica, spec, refused_by: &[] });
    candidates.iter().zip(misfits).filter(|(_, misfit)| misfit.is_none()).map(|(c, _)| c.node).collect_set()
}

/// Any service that is in force on the node.
pub(crate) fn any_service(node: &Node) -> Option<ServiceKey> {
    node.view().services().keys().next().cloned()
}

/// The services that are in force on the node, with their modes.
pub(crate) fn modes(node: &Node) -> impl Iterator<Item = (&ServiceKey, Mode)> {
    node.view().services().iter().map(|(key, current)| (key, current.service.mode))
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::operators::service_key;
    use crate::scenario::parse;
    use crate::world::World;
    use crate::world::queue::SECOND;

    #[test]
    fn results_of_removed_job_are_leftovers_until_garbage_collected() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 3\nstart: joined\nservices: [{name: sum, replicas: 4, finish-after: 1s}]\n\
                    timeline: [{at: 5s, deploy: }, {at: 25s, remove: }]\nsettle: 1s\nend: 200s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        // Tombstones are collected by the hour, and no hour ends in this run.
        let ends = [20, 30, 180].map(|second| {
            world.advance(second * SECOND - world.now);
            let node = world.hosts.first().and_then(|host| host.node.get())?;
            let state = node.gossip().state().snapshot();
            let deleted = state.records().filter(|record| record.payload().is_none()).count() as u64;
            Some(remains(node, |_| true) - deleted)
        });
        assert_eq!(ends, [Some(0), Some(4), Some(0)]);
        Ok(())
    }

    #[test]
    fn history_gives_reason_for_stopped_process() -> Result<(), String> {
        // `web` starts more slowly than its health check allows, so its node keeps restarting it.
        let text = "name: x\nabout: y\nhosts: 1\nstart: joined\nservices:\n  - {name: web, replicas: 1, ready: 25s}\n  \
                    - {name: api, replicas: 1}\ntimeline:\n  - {at: 1s, deploy: }\n  \
                    - {at: 5s, scale: {service: api, replicas: 0}}\nsettle: 1s\nend: 60s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        world.advance(24 * SECOND);
        for (name, why) in [("web", "ends (stopped by its node as unhealthy)"), ("api", "ends (stopped by its node)")] {
            let service = service_key(name).ok_or("a name")?;
            let events = world.truth.last_events(&ReplicaKey { service, slot: Slot::Number(1) });
            assert!(events.contains(why), "{name}: {events}");
        }
        Ok(())
    }

    #[test]
    fn undo_can_name_any_version_in_history() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 3\nstart: joined\nservices: [{name: web, replicas: 3}]\ntimeline:\n  \
                    - {at: 12s, deploy: }\n  - {at: 20s, deploy: }\n  - {at: 28s, deploy: }\n  \
                    - {at: 36s, rollout: {service: web, order: undo, to: 1}}\nsettle: 30s\nend: 80s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        world.run();
        assert_eq!(world.checks.violations, []);
        let versions: Vec<u64> = world.truth.runs.values().flatten().map(|run| run.version).collect();
        assert_eq!(versions, [1, 1, 1]);
        assert!(
            parse("x", &text.replace("undo", "pause"))
                .is_err_and(|why| why.contains("is only valid with `order: undo`"))
        );
        Ok(())
    }
}
