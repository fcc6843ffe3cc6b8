//! The only place that looks into a node: through its read-only view, as the API and DNS do.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_core::contract::{RolloutOrder, WaitReason};
use dunlin_core::placement::{self, Ground, Misfit, Scene, Waiting};
use dunlin_core::view::Known;
use dunlin_core::{Node, query};
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::{Actor, Generation, NodeId};
use dunlin_gossip::model::{
    AllocId, Finish, Mode, Phase, ReplicaKey, Resources, RevisionId, Service, ServiceKey, ServiceSpec, Slot,
    TaintEffect, VoterList,
};
use dunlin_gossip::time::{Instant, Wall};
use dunlin_gossip::wire::{Kind, Record, RecordId};

use crate::scenario::RolloutWord;
use crate::world::host::Host;

/// The hash of its replicated state, tombstones left out.
pub(crate) fn state_hash(node: &Node) -> u64 {
    node.gossip().state().root()
}

/// What it holds a node's claims to reserve.
pub(crate) fn reserved(node: &Node, of: NodeId) -> Resources {
    node.view().nodes().get(&of).map(|known| known.reserved.base).unwrap_or_default()
}

/// The same without what these have only learnt to reserve, which keeps nothing away.
pub(crate) fn stated(node: &Node, of: NodeId) -> Resources {
    let claims = node.view().nodes().get(&of).into_iter().flat_map(|known| known.allocations.values());
    let learnt = claims.filter(|claim| claim.holds_room()).map(|claim| claim.learnt);
    reserved(node, of).minus(&learnt.fold(Resources::default(), |sum, learnt| sum.plus(&learnt)))
}

/// What it says of a replica, in words.
pub(crate) fn opinion(node: &Node, replica: &ReplicaKey) -> String {
    let rows = query::allocations(node).into_iter().filter(|row| row.replica == replica.to_string());
    let row = |row: query::AllocationRow| {
        format!("{} {} at {} on {} {}", row.id, row.phase, row.revision, row.node, row.detail)
    };
    let said: Vec<String> = rows.map(row).collect();
    if said.is_empty() { "nothing".to_owned() } else { said.join(", ") }
}

/// Why a process ends that was told to. Its node has not heard of the end yet, and still says what it thought of its
/// health.
pub(crate) fn why_stopped(host: &Host, alloc: AllocId) -> &'static str {
    let claim = host.node.as_ref().and_then(|node| node.view().allocation(host.id, alloc));
    let is_unhealthy = claim.is_some_and(|claim| claim.phase == Phase::Unhealthy);
    if is_unhealthy { "stopped by its node as unhealthy" } else { "stopped by its node" }
}

/// True if it takes no replica of a service now, since one did not start on it.
pub(crate) fn refuses(node: &Node, me: NodeId, replica: &ReplicaKey, now: Instant) -> bool {
    let force = node.view().services().get(&replica.service);
    force.is_some_and(|force| node.view().refused_by(replica, force.revision, now).contains(&me))
}

/// Why replicas wait for which it knows no place, by their names. What some node could take is about to be claimed, which is no reason.
pub(crate) fn waiting(node: &Node) -> BTreeMap<String, String> {
    let rows = query::allocations(node).into_iter();
    let waiting = rows.filter(|row| row.reason.is_some_and(WaitReason::is_blocking));
    waiting.map(|row| (row.replica, row.detail)).collect()
}

/// What it knows of a node, if it knows anything.
pub(crate) fn known(node: &Node, about: NodeId) -> Option<&Known> {
    node.view().nodes().get(&about)
}

/// What it holds of a member.
pub(crate) fn member(node: &Node, about: NodeId) -> Option<MemberState> {
    known(node, about)?.state
}

/// Which boot of a node is the newest of which its membership knows.
pub(crate) fn boot_of(node: &Node, of: NodeId) -> Option<Generation> {
    node.gossip().member_generation(of)
}

/// What it holds of all members of which it holds something, in order of their ids.
pub(crate) fn members(node: &Node) -> impl Iterator<Item = (NodeId, MemberState)> {
    node.view().nodes().iter().filter_map(|(id, known)| Some((*id, known.state?)))
}

/// The service that is in force for it, with the stamp of the record.
pub(crate) fn service(node: &Node, key: &ServiceKey) -> Option<(u64, Arc<Service>)> {
    node.view().services().get(key).map(|force| (force.hlc.0, Arc::clone(&force.service)))
}

/// True if a replica may be answered with on a node of which this is known: ready, by its owner's last word.
pub(crate) fn is_ready_on(known: &Known, service: &ServiceKey, slot: Slot) -> bool {
    known.claims_on(service, slot).any(|alloc| alloc.ready)
}

/// What it holds to be ready of a service, in order of slot and node.
pub(crate) fn ready<'a>(node: &'a Node, service: &ServiceKey) -> impl Iterator<Item = (Slot, NodeId)> + use<'a> {
    node.view()
        .of_service(service)
        .filter(|(_, _, alloc)| alloc.ready)
        .map(|(owner, _, alloc)| (alloc.replica.slot, owner))
}

/// The members that it holds down or gone.
pub(crate) fn gone(node: &Node) -> BTreeSet<NodeId> {
    let is_gone = |state| matches!(state, Some(MemberState::Down | MemberState::Left));
    node.view().nodes().iter().filter(|(_, known)| is_gone(known.state)).map(|(id, _)| *id).collect()
}

/// Records that it holds of what exists no more: deletions, the ends of jobs that nobody wants any more, and whatever is about nodes
/// that are not there. The keys of forgotten nodes are no remains: they are kept for a year on purpose.
pub(crate) fn remains(node: &Node, exists: impl Fn(NodeId) -> bool) -> u64 {
    let state = node.gossip().state().snapshot();
    let is_left = |record: &&Record| {
        let id = record.id();
        let about = id.writer().or_else(|| id.roster_node());
        let is_key = id.roster_node().is_some() && record.payload().is_none();
        let end: Option<Finish> = if id.kind == Kind::FINISH { record.read_as() } else { None };
        let is_void = end.is_some_and(|end| !node.view().services().contains_key(&end.replica.service));
        !is_key && (record.payload().is_none() || is_void || about.is_some_and(|node| !exists(node)))
    };
    state.records().filter(is_left).count() as u64
}

/// True if it holds that nothing new comes to a node, but perhaps what tolerates its taints: of that nobody expects it.
pub(crate) fn is_cordoned(node: &Node, about: NodeId) -> bool {
    let orders = node.view().orders_of(about);
    orders.cordoned || !orders.taints.is_empty()
}

/// The keys of the taints that it knows of a node.
pub(crate) fn taints(node: &Node, about: NodeId) -> BTreeSet<String> {
    node.view().orders_of(about).taints.iter().map(|taint| taint.key.clone()).collect()
}

/// True if it holds that operators gave a node labels or taints.
pub(crate) fn is_marked(node: &Node, about: NodeId) -> bool {
    let orders = node.view().orders_of(about);
    !orders.labels.is_empty() || !orders.taints.is_empty()
}

/// Why a replica must not stay on a node, by that node's labels and taints. Runs by the calendar go on as they were begun.
pub(crate) fn is_banned(node: &Node, replica: &ReplicaKey, on: NodeId) -> Option<String> {
    let force = node.view().wanted(replica).filter(|force| force.service.mode.cron().is_none())?;
    let spec = &force.service.spec;
    let candidate = node.view().candidates().into_iter().find(|candidate| candidate.node == on)?;
    let taint = candidate.orders.taint_against(&spec.placing.tolerations, Some(TaintEffect::NoExecute));
    let misfit = || placement::misfit(&Waiting { replica, spec, refused_by: &[] }, &candidate);
    let violated = || misfit().filter(|misfit| matches!(misfit, Misfit::Constraint(_)));
    taint.map(ToString::to_string).or_else(|| violated().map(|misfit| misfit.to_string()))
}

/// True if it holds that what a node runs goes elsewhere.
pub(crate) fn is_drained(node: &Node, about: NodeId) -> bool {
    node.view().is_drained(about)
}

/// True if it holds that of any node.
pub(crate) fn has_drained(node: &Node) -> bool {
    !node.view().drained().is_empty()
}

/// When what is left on a drained node stops, by that node's clock.
pub(crate) fn drained_until(node: &Node, about: NodeId) -> Option<Wall> {
    node.view().orders_of(about).drain.and_then(|drain| drain.until())
}

/// The voters, as it knows them.
pub(crate) fn voters(node: &Node) -> &VoterList {
    node.voters()
}

/// True if a voter on whom it still counted has told it that another node has a replica's lease.
pub(crate) fn has_lost(node: &Node, replica: &ReplicaKey) -> bool {
    node.lost_lease_to(replica).is_some()
}

/// Who it is in this boot, as an author.
pub(crate) fn author(node: &Node) -> Actor {
    node.gossip().state().me()
}

/// Everything that a register holds.
pub(crate) fn siblings<'a>(node: &'a Node, register: &RecordId) -> &'a [Record] {
    node.gossip().state().siblings(register)
}

/// The one of them that is in force, if it is a value.
pub(crate) fn value<'a>(node: &'a Node, register: &RecordId) -> Option<&'a Record> {
    node.gossip().state().value(register)
}

/// True if it wants the replica to run somewhere.
pub(crate) fn wants(node: &Node, replica: &ReplicaKey) -> bool {
    node.view().wanted(replica).is_some_and(|force| node.view().opens(replica, force))
}

/// True if it holds that a slot of a job is finished, as it is wanted now.
pub(crate) fn is_finished(node: &Node, replica: &ReplicaKey) -> bool {
    node.view().finish(replica).is_some()
}

/// True if it holds that a job has failed for good.
pub(crate) fn has_failed(node: &Node, service: &ServiceKey) -> bool {
    node.view().tally(service).failed > 0
}

/// The slots of work that ends which should be under way now, if only there is room: none that is finished, and none
/// that waits for its turn. Work for each host has none where that is gone, or labels or orders keep it off.
pub(crate) fn open_slots(node: &Node, service: &ServiceKey) -> BTreeSet<Slot> {
    let view = node.view();
    let Some(force) = view.services().get(service) else { return BTreeSet::new() };
    let done: BTreeSet<Slot> = view.finished(service).map(|end| end.replica.slot).collect();
    let is_open = |slot: &Slot| !done.contains(slot);
    let replica = |slot| ReplicaKey { service: service.clone(), slot };
    match force.service.mode {
        Mode::Replicated(_) | Mode::Global => BTreeSet::new(),
        Mode::Job(_) if has_failed(node, service) => BTreeSet::new(),
        Mode::Job(job) => {
            let at_once = if job.parallelism == 0 { job.completions } else { job.parallelism };
            (1..=job.completions).map(Slot::Number).filter(is_open).take(at_once as usize).collect()
        }
        Mode::GlobalJob(_) => {
            let mut candidates = view.candidates();
            candidates.retain(|candidate| {
                let replica = replica(Slot::Node(candidate.node));
                let waiting = Waiting { replica: &replica, spec: &force.service.spec, refused_by: &[] };
                placement::misfit(&waiting, candidate).is_none_or(|misfit| !misfit.is_lasting())
            });
            candidates.iter().map(|candidate| Slot::Node(candidate.node)).filter(is_open).collect()
        }
        Mode::Cron(_) => view.open_runs(service).filter(|slot| wants(node, &replica(*slot))).collect(),
    }
}

/// True if, of its own claims, one on this replica is live.
pub(crate) fn owns(node: &Node, replica: &ReplicaKey, me: NodeId) -> bool {
    node.view().of_replica(replica).any(|(owner, _, alloc)| owner == me && alloc.phase.is_live())
}

/// What it is told for a word about a rollout. A version is found as people find it, in the history; none if it is not there.
pub(crate) fn rollout_order(node: &Node, service: &ServiceKey, word: RolloutWord) -> Option<RolloutOrder> {
    let revision = |version: u64| {
        let row = query::rollouts(node).into_iter().find(|row| row.service == service.to_string())?;
        let said = format!("version={version}");
        let meant = row.revisions.iter().find(|row| row.workload.split(' ').any(|part| part == said))?;
        RevisionId::parse(&meant.revision)
    };
    Some(match word {
        RolloutWord::Pause => RolloutOrder::Pause,
        RolloutWord::Resume => RolloutOrder::Resume,
        RolloutWord::Promote => RolloutOrder::Promote,
        RolloutWord::Undo { to: None } => RolloutOrder::Undo { to: None },
        RolloutWord::Undo { to: Some(version) } => RolloutOrder::Undo { to: Some(revision(version)?) },
    })
}

/// The nodes on which it finds that a replica could be, room and company included.
pub(crate) fn suits(node: &Node, replica: &ReplicaKey, spec: &ServiceSpec) -> BTreeSet<NodeId> {
    let (candidates, mix) = (node.view().candidates(), node.view().mix());
    let mut ground = Ground::new(Scene { nodes: &candidates, mix: &mix });
    let misfits = ground.misfits(&Waiting { replica, spec, refused_by: &[] });
    candidates.iter().zip(misfits).filter(|(_, misfit)| misfit.is_none()).map(|(c, _)| c.node).collect()
}

/// A service that is in force for it, if there is any.
pub(crate) fn any_service(node: &Node) -> Option<ServiceKey> {
    node.view().services().keys().next().cloned()
}

/// The services that are in force for it, and how many of each.
pub(crate) fn modes(node: &Node) -> impl Iterator<Item = (&ServiceKey, Mode)> {
    node.view().services().iter().map(|(key, force)| (key, force.service.mode))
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
    fn the_ends_of_a_job_that_is_gone_remain_until_somebody_takes_them_away() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 3\nstart: joined\nservices: [{name: sum, replicas: 4, finish-after: 1s}]\n\
                    timeline: [{at: 5s, deploy: }, {at: 25s, remove: }]\nsettle: 1s\nend: 200s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        // Deletions go by the hour, which does not end here.
        let ends = [20, 30, 180].map(|second| {
            world.advance(second * SECOND - world.now);
            let node = world.hosts.first().and_then(|host| host.node.as_ref())?;
            let state = node.gossip().state().snapshot();
            let deleted = state.records().filter(|record| record.payload().is_none()).count() as u64;
            Some(remains(node, |_| true) - deleted)
        });
        assert_eq!(ends, [Some(0), Some(4), Some(0)]);
        Ok(())
    }

    #[test]
    fn what_was_told_to_end_did_not_exit_by_itself() -> Result<(), String> {
        // The first is slower than its health check allows: its node begins it anew, again and again.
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
    fn who_goes_back_can_name_any_version_that_is_kept() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 3\nstart: joined\nservices: [{name: web, replicas: 3}]\ntimeline:\n  \
                    - {at: 12s, deploy: }\n  - {at: 20s, deploy: }\n  - {at: 28s, deploy: }\n  \
                    - {at: 36s, rollout: {service: web, order: undo, to: 1}}\nsettle: 30s\nend: 80s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        world.run();
        assert_eq!(world.checks.violations, []);
        let versions: Vec<u64> = world.truth.runs.values().flatten().map(|run| run.version).collect();
        assert_eq!(versions, [1, 1, 1]);
        assert!(parse("x", &text.replace("undo", "pause")).is_err_and(|why| why.contains("is for undo")));
        Ok(())
    }
}
