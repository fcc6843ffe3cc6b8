//! Why replicas run on at an old revision though the turn of the new one has come: their nodes lack its image, or could
//! not begin it. And what a new one waits for that has its node.

use alloc::format;
use alloc::string::String;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Allocation, Phase, ServiceKey, Slot, UpdateOrder, Workload};

use crate::engine::Node;
use crate::images;
use crate::rollout::Turns;
use crate::text::{node_name, replica_text};
use crate::view::InForce;

/// Why an allocation does not make way for its new revision, if that did not begin on its node.
pub(super) fn held_back(node: &Node, at: NodeId, alloc: &Allocation) -> Option<String> {
    let view = node.view();
    let force =
        view.wanted(&alloc.replica).filter(|force| alloc.phase.is_live() && force.revision != alloc.revision)?;
    let mut refusals = view.refusals(&alloc.replica);
    let (_, refusal) = refusals.find(|(by, refusal)| *by == at && refusal.revision == force.revision)?;
    Some(format!("waits for its new revision: {refusal}"))
}

/// Why a new allocation has not begun, if the one before is still ending on its node.
pub(super) fn follows(node: &Node, at: NodeId, alloc: &Allocation) -> Option<String> {
    let mut all = node.view().of_replica(&alloc.replica);
    let waits = alloc.phase == Phase::Pending && all.any(|(by, _, old)| by == at && old.phase == Phase::Stopping);
    waits.then(|| "begins once the old one has ended".into())
}

/// The replica for which a rollout waits since its old one runs on, and why, if there is one.
pub(super) fn holds_up(node: &Node, key: &ServiceKey, force: &InForce) -> Option<String> {
    let view = node.view();
    let is_old = |(at, _, alloc): &(NodeId, AllocId, &Allocation)| {
        alloc.phase.is_live() && alloc.revision != force.revision && view.stands(*at)
    };
    let old = || view.of_service(key).filter(is_old);
    let refused = old().find_map(|(at, _, alloc)| {
        let why = held_back(node, at, alloc)?;
        Some(format!("{} on {} {why}", replica_text(node.view(), &alloc.replica), node_name(node.view(), at)))
    });
    let Workload::Docker(image) = &force.service.spec.workload else { return refused };
    refused.or_else(|| {
        let (at, _, next) = old().next()?;
        let has_turn = matches!(next.replica.slot, Slot::Number(slot) if slot <= Turns::open_upto(view, key));
        let waits = has_turn
            && view.update_policy(key).order == UpdateOrder::StopFirst
            && view.is_superseded(&next.replica, force.revision);
        let (next, at) = (replica_text(node.view(), &next.replica), node_name(node.view(), at));
        waits.then(|| format!("{next} is next, once {at} has image {}", images::as_written(&force.service.spec, image)))
    })
}
