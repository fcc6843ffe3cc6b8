//! Finds this node's position on the ladder of each waiting replica. Every node computes the same ladders.

use alloc::collections::BTreeMap;

use dunlin_gossip::model::Slot;
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_placement::{self as placement, Candidate, Plan, PlanInput, WaitingReplica};

use super::preempt::{self, Prospect};
use super::schedule::Schedule;
use super::{holddown, rules};
use crate::snapshot::Snapshot;
use crate::view::View;

/// Returns this node's ladder positions, and its options to preempt for the replicas that fit nowhere.
pub(super) fn plan(
    cluster: Snapshot<'_>,
    schedule: &Schedule,
    waiting: &[WaitingReplica<'_>],
    step: Duration,
    now: Instant,
    wall: Wall,
) -> (Plan, BTreeMap<usize, Prospect>) {
    let is_elsewhere = |it: &WaitingReplica<'_>| {
        cluster.view.find_data_home(it.replica, it.spec).is_some_and(|home| home != cluster.me)
    };
    if waiting.iter().all(is_elsewhere) {
        return (Plan { places: alloc::vec![None; waiting.len()], ..Plan::default() }, BTreeMap::new());
    }

    let since = |index: usize| waiting.get(index).and_then(|waiting| schedule.since(waiting.replica));
    let is_old = |index| since(index).is_some_and(|since| since + rules::wait(placement::K, step) <= now);
    if !(0..waiting.len()).any(is_old)
        && let Some(plan) = plan_as_bystander(cluster.view, waiting, wall)
    {
        return (plan, BTreeMap::new());
    }
    let candidates = cluster.view.candidates();
    let mut held = holddown::held(&candidates, wall);
    // If this node is held down itself, it excludes no node from the plan, and moves down on every ladder.
    let is_late = held.contains(&cluster.me);
    if is_late {
        held.clear();
    }
    let mix = cluster.view.mix();
    let input = PlanInput { nodes: &candidates, mix: &mix };
    let mut plan = placement::plan_without(cluster.me, waiting, input, &held, is_old);
    // The other nodes leave it the slot of a global service, and a replica whose container or new folder is here.
    let waits = |waiting: &WaitingReplica<'_>| {
        is_late && !matches!(waiting.replica.slot, Slot::Node(_)) && mix.intended_node(waiting) != Some(cluster.me)
    };
    let late = plan.places.iter_mut().zip(waiting).filter(|(_, waiting)| waits(waiting));
    late.filter_map(|(place, _)| place.as_mut()).for_each(|place| *place += placement::K);
    let prospects = preempt::prospects(cluster, schedule, waiting, &plan.nowhere, input, wall);
    (plan, prospects)
}

/// A cheap plan, if this node is certainly not near the top of any ladder.
fn plan_as_bystander(view: &View, waiting: &[WaitingReplica<'_>], wall: Wall) -> Option<Plan> {
    let prefers_node = |waiting: &WaitingReplica<'_>| {
        !view.owners_of(waiting.replica, waiting.spec).is_empty()
            || view.find_stopped_container(waiting.replica).is_some()
    };
    if waiting.iter().any(prefers_node) {
        return None;
    }
    let is_free = |candidate: &Candidate<'_>| !holddown::is_held(candidate.header, wall);
    let me = view.own_candidate().filter(is_free)?;
    placement::bystander_plan(&me, view.each_candidate().filter(is_free), waiting, &view.anti_affinities())
}
