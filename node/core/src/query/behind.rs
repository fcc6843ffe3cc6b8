//! Explains why a replica is not updated although its turn has come: its node lacks the new image, could not start the
//! new revision, is still stopping the old one, or waits for other replicas to be ready.

use alloc::format;
use alloc::string::String;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Allocation, Phase, ServiceKey, Slot, UpdateOrder, Workload};

use crate::engine::Node;
use crate::images;
use crate::rollout::{StopCause, Turns};
use crate::text::{node_name, replica_text};
use crate::view::InForce;

/// A message if an allocation keeps running because its node refuses the new revision.
pub(super) fn refused_update(node: &Node, at: NodeId, alloc: &Allocation) -> Option<String> {
    let view = node.view();
    let current =
        view.wanted(&alloc.replica).filter(|current| alloc.phase.is_live() && current.revision != alloc.revision)?;
    let mut refusals = view.refusals(&alloc.replica);
    let (_, refusal) = refusals.find(|(by, refusal)| *by == at && refusal.revision == current.revision)?;
    Some(format!("waits for its new revision: {refusal}"))
}

/// A message if a new allocation is pending because the old one is still stopping on its node, or is a migration that
/// waits for its dependents to stop.
pub(super) fn waits_for_old(node: &Node, at: NodeId, alloc: &Allocation) -> Option<String> {
    if alloc.phase == Phase::Pending
        && let Some(dependent) = node.view().find_running_dependent(&alloc.replica.service)
    {
        return Some(format!("starts once the old {} has stopped", dependent.service));
    }
    let mut all = node.view().of_replica(&alloc.replica);
    let waits = alloc.phase == Phase::Pending && all.any(|(by, _, old)| by == at && old.phase == Phase::Stopping);
    waits.then(|| "starts once the old one has stopped".into())
}

/// Names the replica that blocks a rollout by still running the old revision, with the reason.
pub(super) fn blocking_replica(node: &Node, key: &ServiceKey, current: &InForce) -> Option<String> {
    let view = node.view();
    let is_old = |(at, _, alloc): &(NodeId, AllocId, &Allocation)| {
        alloc.phase.is_live() && alloc.revision != current.revision && view.is_up(*at)
    };
    let old = || view.of_service(key).filter(is_old);
    let refused = old().find_map(|(at, _, alloc)| {
        let why = refused_update(node, at, alloc)?;
        Some(format!("{} on {} {why}", replica_text(node.view(), &alloc.replica), node_name(node.view(), at)))
    });
    let reason = refused.or_else(|| describe_hold(node, old().find(|(.., alloc)| alloc.ready)?.2));
    let Workload::Docker(image) = &current.service.spec.workload else { return reason };
    reason.or_else(|| {
        let (at, _, next) = old().next()?;
        let has_turn = matches!(next.replica.slot, Slot::Number(slot) if slot <= Turns::last_open_slot(view, key));
        let waits = has_turn
            && view.update_policy(key).order == UpdateOrder::StopFirst
            && view.is_superseded(&next.replica, current.revision);
        let next = replica_text(node.view(), &next.replica);
        let at = node_name(node.view(), at);
        waits.then(|| {
            format!("{next} is next, once {at} has image {}", images::as_written(&current.service.spec, image))
        })
    })
}

/// A message if the lowest ready replica of an old revision keeps running only because others are not ready.
fn describe_hold(node: &Node, next: &Allocation) -> Option<String> {
    let view = node.view();
    let replica = &next.replica;
    if view.update_policy(&replica.service).order == UpdateOrder::StartFirst {
        return None;
    }
    let awaited = node.scheduler.find_awaited(view, replica, StopCause::Update { has_new_needs: false })?;
    let has_turn = match replica.slot {
        Slot::Number(slot) => slot <= Turns::last_open_slot(view, &replica.service),
        Slot::Node(_) | Slot::Run(..) => replica.slot < awaited.slot,
    };
    has_turn.then(|| format!("{} is next, once {} is ready", replica_text(view, replica), replica_text(view, &awaited)))
}
