//! P17: an update, a drain or a rebalancing takes a ready replica down only while fewer than `parallelism` other slots
//! of its service are down. It is checked whenever a node gives a replica up.
//!
//! A slot is down if none of its processes serves, by the ground truth. A node cannot know of a death before its peers
//! report or suspect it, so the slot must also lack a ready claim on a live member in that node's view.
//!
//! A rebalancing must also never stop a ready replica for a successor that has not been ready.

use dunlin_core::Node;
use dunlin_core::contract::{ClaimEvent, Event, EventReason};
use dunlin_core::query;
use dunlin_core::view::InForce;
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Allocation, FailureAction, Mode, Phase, RefusalReason, ReplicaKey, Slot, UpdateOrder,
};

use crate::check::subjects::Subjects;
use crate::check::{expected, node_view};
use crate::world::World;
use crate::world::host::Host;
use crate::world::net::HostNo;

/// A stop that the cluster has chosen, and could have delayed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    Update,
    Drain,
    Rebalancing,
}

/// Checks the promise if a core's event says that it has given a replica up.
pub(crate) fn check(world: &mut World, no: HostNo, event: &Event) {
    let (EventReason::Claim(ClaimEvent::GivenUp { detail }), Some(replica)) = (&event.reason, &event.replica) else {
        return;
    };
    if is_relieved_early(world, &world.hosts[no as usize], replica) {
        let events = world.truth.last_events(replica);
        let text = format!("host {no} stops the ready {replica} ({detail}) before its successor was ready; {events}");
        world.violation("p17-ready-replicas", Subjects::of_replica(replica, [no]), text);
        return;
    }
    let Some(down) = find_excess(world, &world.hosts[no as usize], replica) else { return };

    let Some(first) = down.first() else { return };
    let events = world.truth.last_events(first);
    let text = format!(
        "host {no} stops the ready {replica} ({detail}) while {} of its service's other replicas are down, first \
         {first}; {events}",
        down.len()
    );
    world.violation("p17-ready-replicas", Subjects::of_replica(replica, [no]), text);
}

/// True if a host has given a ready replica up to a rebalancing whose claim counts as having been ready, and was not.
/// A successor that has failed since is excused: a fault has caused that, and duplicate claims ignore current health.
fn is_relieved_early(world: &World, host: &Host, replica: &ReplicaKey) -> bool {
    let Some(node) = host.node.get() else { return false };
    node.view().of_replica(replica).any(|(_, id, successor)| {
        let Some(from) = successor.relieves.as_ref().filter(|from| from.node == host.id) else { return false };
        let has_run = successor.ready || successor.restarts > 0 || world.truth.ever_ready.contains(&id);
        let is_starting = matches!(successor.phase, Phase::Pending | Phase::Starting | Phase::Running);
        successor.ready_once && is_starting && !has_run && world.truth.is_ready(replica, from.alloc)
    })
}

/// The other slots that are down, if they leave no place for the stop of a replica that a host has just given up.
fn find_excess(world: &World, host: &Host, replica: &ReplicaKey) -> Option<Vec<ReplicaKey>> {
    let node = host.node.get()?;
    let view = node.view();
    let current = view.wanted(replica).filter(|current| current.service.mode.job().is_none())?;
    let policy = view.update_policy(&replica.service);
    let own = view.of_replica(replica).filter(|(on, _, claim)| *on == host.id && claim.phase == Phase::Stopping);
    let (_, id, claim) = own.max_by_key(|(.., claim)| claim.epoch)?;
    if policy.parallelism == 0 || !has_served_until_now(world, host, replica, id) {
        return None;
    }
    let cause = find_cause(node, id, claim, current).filter(|_| !is_forced(world, host, node, replica, current))?;

    // Only an update that goes by readiness can repair a failing replica.
    let has_canaries = view.rollout(&replica.service).is_some_and(|(_, rollout)| rollout.policy.canary.is_some());
    let awaits_failing = cause == Cause::Update
        && policy.order == UpdateOrder::StopFirst
        && policy.on_failure != FailureAction::Continue
        && !has_canaries
        && view.active_wave(&replica.service.stack).is_none();
    let slots: Vec<Slot> = match current.service.mode {
        Mode::Replicated(all) => (1..=all).map(Slot::Number).collect(),
        _ => world.hosts.iter().map(|host| Slot::Node(host.id)).collect(),
    };
    let others = slots.into_iter().filter(|slot| *slot != replica.slot);
    let down: Vec<ReplicaKey> = others
        .map(|slot| ReplicaKey { service: replica.service.clone(), slot })
        .filter(|other| !serves(world, other) && is_known_down(world, host, node, other, awaits_failing))
        .collect();
    (down.len() >= policy.parallelism as usize).then_some(down)
}

/// True if a process is ready, and its node has answered with it until this call. It must also be running on for
/// cached answers: a node stops a process at once only if that would be unsafe, as for a lease or a move of data.
fn has_served_until_now(world: &World, host: &Host, replica: &ReplicaKey, id: AllocId) -> bool {
    let runs_on = host.processes.all.get(&id).is_some_and(|process| !process.is_stopping() && !process.is_paused);
    runs_on
        && host.drops_commands_until <= world.now
        && world.truth.is_ready(replica, id)
        && world.withdrawals.last_change(replica, host.no) == Some(world.now)
}

/// Why a node has given up its claim `id`. None if the slot goes on elsewhere, or for any other reason.
fn find_cause(node: &Node, id: AllocId, claim: &Allocation, current: &InForce) -> Option<Cause> {
    let view = node.view();
    let is_old = claim.revision != current.revision;
    let is_leaving = view.is_leaving(view.me(), claim);
    let mut cause = if is_leaving { Some(Cause::Drain) } else { is_old.then_some(Cause::Update) };
    for (on, _, other) in view.of_replica(&claim.replica).filter(|(on, _, it)| it.phase.is_live() && view.is_up(*on)) {
        let relieves = other.relieves.as_ref().is_some_and(|from| from.alloc == id);
        let is_duplicate = (other.revision != current.revision) == is_old && view.is_leaving(on, other) == is_leaving;
        let is_ready = other.ready && node_view::member(node, on) != Some(MemberState::Suspect);
        // Only duplicate claims go by past readiness. An update or a drain must look at the successor's present state.
        if is_ready || (is_duplicate && (other.ready_once || !relieves)) {
            return None;
        }
        if relieves {
            cause = cause.or(Some(Cause::Rebalancing));
        }
    }
    cause
}

/// True if a replica has to stop whatever the other slots do: an operator, its data, a migration or a priority says so.
fn is_forced(world: &World, host: &Host, node: &Node, replica: &ReplicaKey, current: &InForce) -> bool {
    let wall = host.clock.wall(world.now);
    let is_overdue = node_view::drained_until(node, host.id).is_some_and(|until| until <= wall);
    let is_drained_global = matches!(replica.slot, Slot::Node(_)) && node_view::is_drained(node, host.id);
    let is_leaving_with_data = expected::has_data(&current.service)
        && (node_view::is_drained(node, host.id)
            || node.view().faults_of(host.id).next().is_some()
            || node.view().find_data_home(replica, &current.service.spec) != Some(host.id));
    let mut refusals = node.view().refusals(replica);
    is_overdue
        || is_drained_global
        || current.service.spec.stops_for_jobs
        || is_leaving_with_data
        || node_view::is_banned(node, replica, host.id).is_some()
        || refusals.any(|(by, refusal)| by == host.id && matches!(refusal.reason, RefusalReason::Preempted(_)))
}

/// True if a process of a slot is ready, and its node has not withdrawn it.
fn serves(world: &World, replica: &ReplicaKey) -> bool {
    let mut runs = world.truth.runs.get(replica).into_iter().flatten();
    runs.any(|run| run.ready && world.withdrawals.last_change(replica, run.host).is_none())
}

/// True if a host's node can tell that a slot is not ready, and has reason to wait for it.
fn is_known_down(world: &World, host: &Host, node: &Node, replica: &ReplicaKey, awaits_failing: bool) -> bool {
    let view = node.view();
    let Some(current) = view.wanted(replica) else { return false };
    if view.failures(&replica.service, current.revision).any(|failure| failure.replica.slot == replica.slot) {
        return false;
    }

    let live = || view.of_replica(replica).filter(|(on, _, claim)| claim.phase.is_live() && view.is_up(*on));
    if live().next().is_none() {
        return matches!(replica.slot, Slot::Number(_))
            && !view.is_taken(replica, current.revision)
            && view.refusals(replica).next().is_none()
            && view.active_wave(&replica.service.stack).is_none()
            && !query::is_unplaceable(node, replica, host.clock.local(world.now));
    }

    let is_alive = |on: NodeId| on == host.id || node_view::member(node, on) == Some(MemberState::Alive);
    let is_unable = |on: NodeId| view.faults_of(on).next().is_some() || view.refusals(replica).any(|(by, _)| by == on);
    let is_failing = |claim: &Allocation| claim.phase == Phase::Unhealthy || claim.restarts > 0;
    !live().any(|(on, _, claim)| {
        (claim.ready && is_alive(on))
            || (matches!(replica.slot, Slot::Node(_)) && is_unable(on))
            || (!claim.ready && is_failing(claim) && !awaits_failing)
    })
}
