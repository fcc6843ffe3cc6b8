//! Decides whether an own allocation stays, stops, or makes way for a new revision.

use alloc::format;
use alloc::string::{String, ToString};

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Allocation, DriverKind, Phase, Prefer, ReplicaKey, Service, ServiceSpec, Slot, UpdateOrder, Workload,
};
use dunlin_gossip::time::Instant;
use dunlin_gossip::wire::RecordId;
use dunlin_placement::{self as placement, PlanInput, PlanLedger, WaitingReplica, WorkloadMix};

use super::entries::decide_by_entry;
use super::rules::{self, ClaimView};
use super::scheduler::Scheduler;
use super::stand_in;
use crate::allocation::OwnAllocation;
use crate::nodes::drain;
use crate::poison;
use crate::rollout::StopCause;
use crate::snapshot::Snapshot;
use crate::text::node_name;
use crate::view::InForce;

/// The reason for stopping an allocation whose node cannot claim the next revision.
pub(crate) const CANNOT_REPLACE: &str = "the new revision cannot start here";

/// The decision about an own allocation.
pub(crate) enum Judgement {
    Keep,
    /// Keep it, and ask the driver for the image of this revision.
    FetchImage(InForce),
    /// Stop it, for this reason.
    Stop(String),
    /// Stop it, because this other node has the better claim on the replica.
    Yield(NodeId),
    /// Claim this revision here and stop the old one. The new one starts when the old one has ended.
    Replace(InForce),
}

fn stop(reason: &str) -> Judgement {
    Judgement::Stop(reason.to_string())
}

/// The effect of other claims on the same replica on an own allocation.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rivals {
    None,
    /// The claim of this node wins against ours.
    Winner(NodeId),
    /// The new revision is claimed and not ready yet.
    SuccessorStarting,
    SuccessorReady,
}

impl Scheduler {
    /// Judges an own allocation. `leaving` is the reason why this node leaves the cluster, if it does.
    pub(crate) fn judge(
        &mut self,
        cluster: Snapshot<'_>,
        id: AllocId,
        leaving: Option<&str>,
        now: Instant,
    ) -> Judgement {
        let Some(own) = cluster.owned.get(&id) else { return Judgement::Keep };
        let record = &own.record;
        let replica = &own.record.replica;
        if let Some(peer) = cluster.owned.lost_peer(own) {
            return Judgement::Stop(format!("its peer {peer} has ended on this node"));
        }
        if record.phase == Phase::Stopping {
            return Judgement::Keep;
        }
        if let Some(reason) = leaving {
            return stop(reason);
        }
        let Some(current) = cluster.view.wanted(replica) else { return self.judge_unwanted(cluster, record) };
        cluster.config.at_hand.take(current.record);
        poison::panic_if_poisoned_for_tests(&current.service, "act");
        if let Some(judgement) = judge_job(cluster, record, current) {
            return judgement;
        }
        let is_current = record.revision == current.revision;
        if has_ended(record) && (is_current || cluster.view.unmet_dependency(&replica.service).is_some()) {
            return judge_ended(cluster, record, &current.service.spec);
        }
        if is_current && own.has_ended_elsewhere(cluster.view) {
            return stop("it has run to its end on another node");
        }
        if !is_current && cluster.view.is_stopped_for_migration(&replica.service) {
            return wait_for_image(cluster, own, current, false).unwrap_or_else(|| stop("makes way for its migration"));
        }
        if let Some(misfit) = cluster.cannot_stay(replica, binding_spec(own, current)) {
            return Judgement::Stop(misfit.to_string());
        }
        let is_leaving = cluster.view.is_leaving(cluster.me, record);
        if is_leaving && let Some(judgement) = self.judge_leaving(cluster, record, current, now) {
            return judgement;
        }
        match find_rivals(cluster, id, own, current, now) {
            Rivals::Winner(node) => Judgement::Yield(node),
            Rivals::SuccessorReady => stop("the new revision is ready elsewhere"),
            Rivals::None if is_current && !is_leaving => judge_group(cluster, replica, &current.service),
            Rivals::None | Rivals::SuccessorStarting if is_current || is_leaving => Judgement::Keep,
            // This host could not start the new revision.
            Rivals::None
                if record.phase.is_live() && cluster.view.fault_for(cluster.me, &replica.service).is_some() =>
            {
                Judgement::Keep
            }
            Rivals::None => self.judge_outdated(cluster, id, own, current, false, now),
            Rivals::SuccessorStarting => self.judge_outdated(cluster, id, own, current, true, now),
        }
    }

    /// Judges an allocation whose slot is not wanted.
    fn judge_unwanted(&mut self, cluster: Snapshot<'_>, record: &Allocation) -> Judgement {
        let may_stay = |spec: &ServiceSpec| cluster.cannot_stay(&record.replica, spec).is_none();
        if stand_in::must_stand_in(cluster, record, may_stay) {
            self.stand_ins.insert(record.replica.clone());
            return Judgement::Keep;
        }
        // A deploy that is unreadable, incomplete or not copied yet is no reason to stop anything.
        let is_known = cluster.view.is_stack_intact(&record.replica.service.stack) && !cluster.gossip.needs_copy();
        if is_known { stop("no longer wanted") } else { Judgement::Keep }
    }

    /// Judges an allocation that must leave this node. None if it does not stop yet.
    fn judge_leaving(
        &mut self,
        cluster: Snapshot<'_>,
        record: &Allocation,
        current: &InForce,
        now: Instant,
    ) -> Option<Judgement> {
        let is_overdue = self.draining.is_overdue();
        if current.service.mode.job().is_some() && record.phase != Phase::Pending && !is_overdue {
            return None;
        }
        if matches!(record.replica.slot, Slot::Node(_)) {
            return Some(stop("its node is drained"));
        }
        if is_overdue {
            return Some(stop("its node is drained, and the deadline has passed"));
        }
        let cause = leaving_cause(cluster, &record.replica);
        if !record.phase.is_live() || planted(Bug::DrainedAtOnce) {
            return Some(Judgement::Stop(cause));
        }
        // A replica that must never run twice, or that serves no clients, stops before its successor is ready.
        let goes_first = matches!(current.service.spec.prefer, Prefer::New | Prefer::Majority) || !record.ready;
        // A claim at an old revision does not count as the successor of one at the current revision.
        let successors = drain::successors(cluster.view, &record.replica)
            .filter(|(_, other)| other.revision == current.revision || record.revision != current.revision);
        let (is_replaced, node) =
            successors.map(|(node, other)| (other.ready && cluster.view.is_known_alive(node), node)).max()?;
        if !is_replaced && !goes_first {
            return None;
        }
        if !is_replaced && record.ready && self.delays_stop(cluster.view, &record.replica, StopCause::Drain, now) {
            return None;
        }
        if !goes_first && drain::group_waits_on(cluster.view, &record.replica.service, cluster.me) {
            return None;
        }
        Some(Judgement::Stop(format!("{cause}, and {} has it", node_name(cluster.view, node))))
    }

    /// Judges an allocation of an old revision. `has_successor` tells whether the new revision is claimed already.
    fn judge_outdated(
        &mut self,
        cluster: Snapshot<'_>,
        id: AllocId,
        own: &OwnAllocation,
        current: &InForce,
        has_successor: bool,
        now: Instant,
    ) -> Judgement {
        let replica = &own.record.replica;
        if !has_ended(&own.record) {
            if starts_beside(cluster, id, replica, &current.service.spec, has_successor)
                || !self.turns.has_turn(cluster.view, replica, current, now)
            {
                return Judgement::Keep;
            }
            if let Some(judgement) = wait_for_image(cluster, own, current, has_successor) {
                return judgement;
            }
            let has_new_needs = own.spec().is_none_or(|old| !has_same_needs(old, &current.service.spec));
            if own.record.ready && self.delays_stop(cluster.view, replica, StopCause::Update { has_new_needs }, now) {
                return Judgement::Keep;
            }
        }
        if has_successor {
            stop("the new revision goes to another node")
        } else if cluster.owned.should_outlast_strays(id) {
            Judgement::Keep
        } else if !cluster.owned.has_strays() && affinities_allow(cluster, &own.record, current) {
            Judgement::Replace(current.clone())
        } else {
            stop(CANNOT_REPLACE)
        }
    }
}

/// True if two revisions ask the same of a node, so that one fits where the other has run.
fn has_same_needs(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    old.reservation == new.reservation
        && old.constraints == new.constraints
        && old.placing == new.placing
        && old.ports == new.ports
}

/// Keeps an ended allocation, unless the users of its volumes need its container on another node.
fn judge_ended(cluster: Snapshot<'_>, record: &Allocation, spec: &ServiceSpec) -> Judgement {
    let view = cluster.view;
    if !view.is_lending(record) {
        return Judgement::Keep;
    }
    if let Some(misfit) = cluster.cannot_stay(&record.replica, spec) {
        return Judgement::Stop(misfit.to_string());
    }

    let service = &record.replica.service;
    let has_data = !view.ties(service, spec).is_empty() || view.volumes_of_users().contains_key(service);
    if view.is_drained(cluster.me) && !has_data { stop("its node is drained") } else { Judgement::Keep }
}

/// Stops a replica whose group runs on another node, as can happen after a partition. A job finishes where it is.
fn judge_group(cluster: Snapshot<'_>, replica: &ReplicaKey, service: &Service) -> Judgement {
    let Snapshot { me, view, .. } = cluster;
    match view.group_elsewhere(&replica.service, &service.spec, me).filter(|_| service.mode.job().is_none()) {
        Some(node) => Judgement::Stop(format!("the services that it talks to run on {}", node_name(view, node))),
        None => Judgement::Keep,
    }
}

/// Why an own replica leaves this node, for people.
pub(crate) fn leaving_cause(cluster: Snapshot<'_>, replica: &ReplicaKey) -> String {
    match cluster.view.fault_for(cluster.me, &replica.service) {
        Some(fault) if !cluster.view.is_drained(cluster.me) => fault.to_string(),
        Some(_) | None => "its node is drained".to_string(),
    }
}

pub(super) const fn has_ended(record: &Allocation) -> bool {
    matches!(record.phase, Phase::Exited | Phase::Failed)
}

/// Applies the rules for jobs. None if the ordinary rules decide.
fn judge_job(cluster: Snapshot<'_>, record: &Allocation, current: &InForce) -> Option<Judgement> {
    current.service.mode.job()?;
    let view = cluster.view;
    let service = &record.replica.service;
    let finished = || {
        // A peer that counted this node as lost has recorded this very run as failed. It may still succeed.
        let end = view.finish(&record.replica).filter(|end| (end.node, end.epoch) != (cluster.me, record.epoch))?;
        Some(Judgement::Stop(format!("{:?} has finished it", end.node)))
    };
    let Slot::Run(due, _) = record.replica.slot else {
        if record.revision != current.revision || !view.is_current_run(record) {
            return Some(stop("its job has begun anew"));
        }
        return if has_ended(record) { Some(Judgement::Keep) } else { finished() };
    };
    if has_ended(record) {
        let is_past = view.is_past(service, due) && !view.is_open_run(service, due);
        return Some(if is_past { stop("later runs have ended") } else { Judgement::Keep });
    }
    // A scheduled run that an earlier deploy began continues at its revision.
    let continues = record.revision != current.revision && !view.is_drained(cluster.me);
    finished()
        .or_else(|| view.is_replaced(service, due).then(|| stop("a later run has come due")))
        .or_else(|| continues.then_some(Judgement::Keep))
}

/// Compares an own allocation with the other live claims on its replica.
fn find_rivals(cluster: Snapshot<'_>, id: AllocId, own: &OwnAllocation, current: &InForce, now: Instant) -> Rivals {
    let view = cluster.view;
    let record = &own.record;
    // This node itself can have a second claim, if it booted from a disk that was slightly behind its peers.
    let others = view.of_replica(&record.replica).filter(|(node, other_id, other)| {
        (*node, *other_id) != (cluster.me, id) && other.phase.is_live() && view.counts(*node, &record.replica, current)
    });
    let claim = |node, alloc: &Allocation| {
        let ready_once = if planted(Bug::LiveHealthDecides) { alloc.ready } else { alloc.ready_once };
        ClaimView { epoch: alloc.epoch, node, ready_once }
    };
    let mine = claim(cluster.me, record);
    let prefer = preference(&current.service);
    let is_old = record.revision != current.revision;
    let is_leaving = view.is_leaving(cluster.me, record);
    let mut found = Rivals::None;
    for (node, other_id, other) in others {
        // Two old revisions count as equal: one of them runs while the rollout waits.
        let is_same = other.revision == record.revision || (is_old && other.revision != current.revision);
        // Between a leaving claim and its successor, the rules of the drain decide.
        let is_rival = is_same && (view.is_leaving(node, other) == is_leaving || planted(Bug::DrainedStays));
        let yields = || {
            let theirs = claim(node, other);
            // A node is heard again before its records arrive, and those of its last boot may still say "ready".
            let written = cluster.gossip.state().value(&RecordId::allocation(node, other_id));
            let boot = written.and_then(|record| Some(record.author()?.generation));
            let is_current = boot >= cluster.gossip.member_generation(node);
            view.is_earlier_try(record, other)
                .or_else(|| decide_by_entry(view, &record.replica, &mine, &theirs, other.ready && is_current, prefer))
                .unwrap_or_else(|| rules::yields(&mine, record.phase, &theirs, other.phase, prefer))
        };
        if is_rival && !own.is_to_relieve(node, other_id, now) && yields() {
            return Rivals::Winner(node);
        }
        if is_old && other.revision == current.revision && found != Rivals::SuccessorReady {
            let is_ready = other.is_updated() && view.is_known_alive(node);
            found = if is_ready { Rivals::SuccessorReady } else { Rivals::SuccessorStarting };
        }
    }
    found
}

/// Which of two claims stays. A job prefers the older one, which has less work left.
fn preference(service: &Service) -> Prefer {
    match service.spec.prefer {
        Prefer::Ready if service.mode.job().is_some() => Prefer::Old,
        stated => stated,
    }
}

/// True if the old revision runs until the new one is ready. That is impossible if the new one needs its ports, or if
/// the slot is bound to this node and the node takes no new work.
fn starts_beside(
    cluster: Snapshot<'_>,
    id: AllocId,
    replica: &ReplicaKey,
    spec: &ServiceSpec,
    has_successor: bool,
) -> bool {
    let is_bound = matches!(replica.slot, Slot::Node(_)) && !has_successor;
    cluster.view.update_policy(&replica.service).order == UpdateOrder::StartFirst
        && !(is_bound && placement::orders_misfit(spec, cluster.view.orders_of(cluster.me)).is_some())
        && !cluster.owned.is_waited_for(id)
}

/// Keeps a replica that has served until the image of its new revision has arrived. None if it need not wait.
fn wait_for_image(
    cluster: Snapshot<'_>,
    own: &OwnAllocation,
    current: &InForce,
    has_successor: bool,
) -> Option<Judgement> {
    let replica = &own.record.replica;
    let is_container = |spec: &ServiceSpec| matches!(spec.workload, Workload::Docker(_));
    if !own.record.ready_once || !is_container(&current.service.spec) {
        return None;
    }
    if has_successor {
        return successor_may_be_pulling(cluster, replica, current).then_some(Judgement::Keep);
    }
    // While a container runs here, a missing engine is only restarting.
    let has_engine =
        own.spec().is_some_and(is_container) || cluster.config.header.drivers.contains(&DriverKind::Docker);
    if !has_engine || cluster.cannot_stay(replica, &current.service.spec).is_some() {
        return None;
    }
    match own.has_image(cluster.view, current) {
        Some(true) => None,
        Some(false) => Some(Judgement::Keep),
        None => Some(Judgement::FetchImage(current.clone())),
    }
}

/// True if only other nodes claim the new revision, and none of them has started it.
fn successor_may_be_pulling(cluster: Snapshot<'_>, replica: &ReplicaKey, current: &InForce) -> bool {
    let mut successors = cluster.view.of_replica(replica).filter(|(node, _, alloc)| {
        alloc.revision == current.revision && alloc.phase.is_live() && cluster.view.counts(*node, replica, current)
    });
    // If the replica must never run twice, its successor is waiting for this allocation to end.
    !cluster.view.is_lone(&replica.service, &current.service.spec)
        && successors
            .all(|(node, _, alloc)| node != cluster.me && matches!(alloc.phase, Phase::Pending | Phase::Starting))
}

/// True if the affinities of a new revision let it start where the old revision runs.
fn affinities_allow(cluster: Snapshot<'_>, old: &Allocation, current: &InForce) -> bool {
    let replica = &old.replica;
    let spec = &current.service.spec;
    let avoided = cluster.view.anti_affinities();
    if !old.phase.is_live()
        || (!placement::has_hard_rules(&spec.placing) && avoided.against(&replica.service).is_empty())
    {
        return true;
    }
    let candidates = cluster.view.candidates();
    let mix = WorkloadMix::default().with_anti_affinities(avoided);
    let mut ledger = PlanLedger::new(PlanInput { nodes: &candidates, mix: &mix });
    let mine = candidates.iter().position(|candidate| candidate.node == cluster.me);
    mine.is_none_or(|mine| ledger.rules_allow_restart(mine, &WaitingReplica { replica, spec, refused_by: &[] }))
}

/// The specification whose constraints apply to an allocation. An old revision keeps its own constraints until its turn
/// in the rollout, so that a typo in a new constraint cannot stop all replicas at once. A global service's slot never
/// gets a turn on a node where the new revision cannot run, so the new constraints apply to it at once.
fn binding_spec<'a>(own: &'a OwnAllocation, current: &'a InForce) -> &'a ServiceSpec {
    let is_old = own.record.revision != current.revision && !matches!(own.record.replica.slot, Slot::Node(_));
    own.spec().filter(|_| is_old).unwrap_or(&current.service.spec)
}
