//! P5 while a rollout is blocked by a pause, by its canaries or by a failure. A slot may then run either version, and a
//! start-first slot may run both. No slot runs one version twice, and none runs a failed version if the policy requests
//! a rollback.
//!
//! The rollout's state comes from the records, which P1 makes equal everywhere. Processes come from the ground truth.

use std::collections::BTreeSet;
use std::sync::Arc;

use dunlin_core::Node;
use dunlin_core::query::{self, RolloutRow, RolloutState};
use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::model::{FailureAction, Mode, Promotion, ReplicaKey, Service, ServiceKey, Slot, UpdateOrder};

use super::{Broken, p3_dependencies};
use crate::check::expected;
use crate::check::subjects::Subjects;
use crate::check::truth::Run;
use crate::world::World;
use crate::world::workload::Behaviour;

/// Rollout states that last until an operator acts.
const BLOCKED: [RolloutState; 3] = [RolloutState::Paused, RolloutState::Failed, RolloutState::Canary];

fn judged_node(world: &World) -> Option<&Node> {
    world.checked_hosts().find_map(|host| host.node.get())
}

fn row(world: &World, service: &ServiceKey) -> Option<RolloutRow> {
    let has_policy = world.scenario.services.iter().any(|line| line.name == service.service.as_str());
    let node = judged_node(world).filter(|_| has_policy)?;
    node.view().rollout(service)?;
    query::rollouts(node).into_iter().find(|row| row.service == service.to_string())
}

/// True if the rollout's target is the revision in force, and not the result of a manual undo. If a deploy's author
/// crashed before all its records spread, the rollout can refer to a revision that no node has.
fn targets_current_revision(world: &World, service: &ServiceKey) -> bool {
    let view = judged_node(world).map(Node::view);
    let rollout = view.and_then(|view| Some((view.services().get(service)?, &view.rollout(service)?.1)));
    rollout.is_some_and(|(current, rollout)| rollout.of == current.revision && !rollout.undo)
}

/// The services whose rollouts wait for an operator or a dependency, or are stuck on a version that always crashes.
/// They are computed together, because finding one means reading the processes of every service.
pub(super) fn blocked_rollouts(world: &World) -> BTreeSet<ServiceKey> {
    let wanted = expected::wanted(world);
    let node = judged_node(world);
    let has_rollout = |service: &ServiceKey| node.is_some_and(|node| node.view().rollout(service).is_some());
    let rows = node.filter(|_| wanted.iter().any(|(service, _)| has_rollout(service))).map(query::rollouts);
    let waiting = rows.into_iter().flatten().filter(|row| row.state().is_some_and(|state| BLOCKED.contains(&state)));
    let waiting: BTreeSet<String> = waiting.map(|row| row.service).collect_set();
    let is_blocked = |(service, wanted): &(ServiceKey, Arc<Service>)| {
        let waits = has_rollout(service) && waiting.contains(&service.to_string());
        waits || Behaviour::of(&wanted.spec.workload).is_bad() || p3_dependencies::waits(world, service, wanted)
    };
    wanted.into_iter().filter(is_blocked).map(|(service, _)| service).collect_set()
}

/// True if a slot of a blocked rollout may have these processes.
pub(super) fn may_run(world: &World, replica: &ReplicaKey, runs: &[&Run]) -> bool {
    match runs {
        [_] => true,
        [a, b] => starts_first(world, &replica.service) && a.version != b.version,
        _ => false,
    }
}

/// True if a slot of this service keeps its old version until the new one is ready beside it.
pub(super) fn starts_first(world: &World, service: &ServiceKey) -> bool {
    let node = judged_node(world);
    node.is_some_and(|node| node.view().update_policy(service).order == UpdateOrder::StartFirst)
}

/// Checks that failed versions roll back if the policy requests it, and that only canaries run an unpromoted version.
pub(super) fn check(world: &World) -> Result<(), Broken> {
    for (service, specification) in expected::wanted(world) {
        let Some(line) = world.scenario.services.iter().find(|line| line.name == service.service.as_str()) else {
            continue;
        };
        let behaviour = Behaviour::of(&specification.spec.workload);
        let broken = |about, detail| Err(Broken { about, invariant: "p5-rollouts", detail });
        let has_way_back = || {
            targets_current_revision(world, &service)
                && row(world, &service)
                    .is_some_and(|row| row.from.is_some() && row.state() != Some(RolloutState::Paused))
        };
        // A version that has no replicas, or no host that suits it and has room, cannot fail, so it is not rolled back.
        let is_wanted = specification.mode != Mode::Replicated(0);
        let was_tried = || {
            is_wanted
                && !p3_dependencies::waits(world, &service, &specification)
                && (!behaviour.is_exclusive || expected::has_voters(world))
                && expected::with_capacity(world, &behaviour.reserve, i32::MIN, None).is_some()
                && expected::has_suitable_host(world, &service, &specification)
        };
        let asks_for_it = line.rollout.update.on_failure == FailureAction::Rollback;
        if asks_for_it && behaviour.is_bad() && has_way_back() && was_tried() {
            return broken(
                Subjects::of_service(&service, []),
                format!("{service} is in force at version {}, which failed", behaviour.version),
            );
        }
        let Some(canary) = line.rollout.canary.filter(|_| awaits_promotion(world, &service)) else { continue };
        let of_service = world.truth.runs.iter().filter(|(replica, _)| replica.service == service);
        for (replica, runs) in of_service {
            let is_canary = matches!(replica.slot, Slot::Number(n) if n <= canary.count);
            if !is_canary && runs.iter().any(|run| run.version == behaviour.version) {
                let events = world.truth.last_events(replica);
                let version = behaviour.version;
                return broken(
                    Subjects::of_replica(replica, []),
                    format!("{replica} runs version {version}, which is not promoted; {events}"),
                );
            }
        }
    }
    Ok(())
}

/// True if the canaries wait for a manual promotion, and nothing else has ended that wait.
fn awaits_promotion(world: &World, service: &ServiceKey) -> bool {
    let node = judged_node(world);
    let rollout = node.and_then(|node| Some((node, &node.view().rollout(service)?.1)));
    rollout.is_some_and(|(node, rollout)| {
        let is_by_hand = rollout.policy.canary.is_some_and(|canary| canary.promotion == Promotion::ByHand);
        let is_in_progress = rollout.from.is_some() && !rollout.promoted && !rollout.undo;
        is_by_hand && is_in_progress && !node.view().is_rolled_back(service)
    })
}
