//! The rows of `dunlin ps`: allocations, finished slots of jobs, and replicas that wait for a node.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Allocation, ExitKind, Phase, ReplicaKey, Resources, RevisionId, Service, ServiceKey, SlotResult,
};
use dunlin_gossip::wire::RecordId;

use super::behind::{refused_update, waits_for_old};
use super::miss::{self, Leaving, all_reasons};
use super::waves::{claimable_reason, why_not_updated};
use super::{AllocationRow, ExitRow, ports, startup, unclaimed};
use crate::allocation::ending::exit_code_in;
use crate::allocation::learn::is_learnable;
use crate::contract::WaitReason;
use crate::engine::Node;
use crate::text::{node_name, replica_text};
use crate::view::{InForce, View};
use crate::{images, projection};

/// All allocations, and the replicas that wait for one, in the order of their names.
#[must_use]
pub fn allocations(node: &Node) -> Vec<AllocationRow> {
    let view = node.view();
    let claims = view.nodes().iter().flat_map(|(at, known)| known.allocations.iter().map(|(id, a)| (*at, *id, &**a)));
    allocation_rows(node, claims, view.services().iter(), |_| true)
}

/// The rows of [`allocations`] that belong to one service. The cost does not grow with other services.
#[must_use]
pub fn allocations_of(node: &Node, service: &ServiceKey) -> Vec<AllocationRow> {
    let view = node.view();
    let current = view.services().get(service).map(|current| (service, current));
    allocation_rows(node, view.of_service(service), current, |key| key == service)
}

/// The rows of [`allocations`] that belong to the selected services. Another service costs only the test.
#[must_use]
pub fn select_allocations(node: &Node, is_selected: impl Fn(&ServiceKey) -> bool) -> Vec<AllocationRow> {
    let view = node.view();
    // A removed service may still have allocations.
    let claims = view.allocated_services().filter(|key| is_selected(key)).flat_map(|key| view.of_service(key));
    allocation_rows(node, claims, view.services().iter().filter(|(key, _)| is_selected(key)), &is_selected)
}

fn allocation_rows<'a>(
    node: &Node,
    claims: impl Iterator<Item = (NodeId, AllocId, &'a Allocation)>,
    services: impl IntoIterator<Item = (&'a ServiceKey, &'a InForce)>,
    is_selected: impl Fn(&ServiceKey) -> bool,
) -> Vec<AllocationRow> {
    let mut rows: Vec<(ReplicaKey, AllocationRow)> = Vec::new();
    let mut leaving = miss::leaving_of(node, is_selected);
    for (at, id, alloc) in claims {
        rows.push((alloc.replica.clone(), allocation_row(node, at, id, alloc, leaving.remove(&(at, id)))));
    }
    let services: Vec<_> = services.into_iter().collect();
    rows.extend(services.iter().flat_map(|(key, _)| finished_rows(node, key)));
    let waiting = waiting_replicas(node, services);
    rows.extend(waiting.iter().map(|waiting| (waiting.replica.clone(), waiting_row(node, waiting))));
    sort_rows(rows)
}

/// Sorts rows by replica, then by epoch.
fn sort_rows(mut rows: Vec<(ReplicaKey, AllocationRow)>) -> Vec<AllocationRow> {
    rows.sort_by(|a, b| (&a.0, a.1.epoch).cmp(&(&b.0, b.1.epoch)));
    rows.into_iter().map(|(_, row)| row).collect()
}

/// The rows of a job's finished slots, or of a service's ended replicas, whose allocations are gone.
pub(super) fn finished_rows(node: &Node, key: &ServiceKey) -> impl Iterator<Item = (ReplicaKey, AllocationRow)> {
    let view = node.view();
    let is_gone = |end: &&SlotResult| !view.of_replica(&end.replica).any(|(at, _, alloc)| is_end_of(end, at, alloc));
    let of_job = view.finished(key).filter(is_gone).map(|end| (end.replica.clone(), finished_row(node, end)));
    // Clients know the slot of a job by its `ended_ms`.
    let ended_row = |end| AllocationRow { ended_ms: None, ..finished_row(node, end) };
    of_job.chain(view.list_ends(key).filter(is_gone).map(move |end| (end.replica.clone(), ended_row(end))))
}

/// A replica that has no node.
pub(super) struct Waiting {
    pub(super) replica: ReplicaKey,
    /// The version at which it would start.
    pub(super) current: InForce,
    pub(super) reason: WaitReason,
}

/// The replicas of these services that have no node, in order.
pub(super) fn waiting_replicas<'a>(
    node: &Node,
    services: impl IntoIterator<Item = (&'a ServiceKey, &'a InForce)>,
) -> Vec<Waiting> {
    let mut open = BTreeMap::new();
    for (key, current) in services {
        open.extend(unclaimed(node, key, current).into_iter().map(|replica| (replica, current.clone())));
    }
    projection::keep_old_revisions(node.view(), &mut open, |_| true);
    let obstacles = all_reasons(node, &open);
    let waiting = open.into_iter().zip(obstacles).map(|((replica, current), obstacle)| {
        let reason = obstacle
            .or_else(|| node.leases.wait_reason(node.view(), &replica))
            .unwrap_or_else(|| claimable_reason(node, &replica));
        Waiting { replica, current, reason }
    });
    waiting.collect()
}

/// The row of an allocation. `leaves` says why it is still on its node, if it must leave.
pub(super) fn allocation_row(
    node: &Node,
    at: NodeId,
    id: AllocId,
    alloc: &Allocation,
    leaves: Option<Leaving>,
) -> AllocationRow {
    let view = node.view();
    let base = base_row(node, at, id, alloc, leaves);
    if !view.is_up(at) || base.ended_ms.is_some() || matches!(alloc.phase, Phase::Stopping | Phase::Exited) {
        return base;
    }
    startup::add_start_state(view, base, alloc, || image_of(&view.wanted(&alloc.replica)?.service))
}

fn base_row(node: &Node, at: NodeId, id: AllocId, alloc: &Allocation, leaves: Option<Leaving>) -> AllocationRow {
    let view = node.view();
    let own = node.owned.get(&id).map(|own| own.record.clone());
    let record = own.or_else(|| {
        let record = node.gossip().state().value(&RecordId::allocation(at, id))?;
        record.read_as::<Allocation>()
    });
    let end = view.finish(&alloc.replica).filter(|end| is_end_of(end, at, alloc));
    // The finish and the claim are two records, and the finish may arrive first.
    if let Some(end) = end.filter(|_| alloc.phase.is_live()) {
        return AllocationRow { restarts: record.map_or(0, |r| r.restarts), ..finished_row(node, end) };
    }
    let reservation = if alloc.holds_resources() { alloc.reservation } else { Resources::default() };
    let refusal = refused_update(node, at, alloc);
    let row = AllocationRow {
        id: id.to_string(),
        replica: replica_text(node.view(), &alloc.replica),
        service: alloc.replica.service.to_string(),
        node: node_name(node.view(), at),
        node_id: at.to_string(),
        phase: if view.is_up(at) || !alloc.holds_resources() { alloc.phase.as_str() } else { AllocationRow::LOST }
            .into(),
        ready: alloc.ready && view.is_up(at),
        revision: alloc.revision.to_string(),
        image: find_image(view, &alloc.replica, alloc.revision),
        epoch: alloc.epoch.0,
        endpoint: ports::endpoints(view, at, alloc),
        network_address: alloc.address.filter(|_| alloc.holds_resources()).map(|address| address.to_string()),
        closed_addresses: ports::closed_addresses(view, at, alloc),
        cpu_reserved_milli: reservation.cpu_milli,
        memory_reserved_bytes: reservation.memory_bytes,
        learnt: view.wanted(&alloc.replica).is_some_and(|current| {
            let spec = &current.service.spec;
            is_learnable(spec) && current.revision == alloc.revision && alloc.reservation != spec.reservation
        }),
        restarts: record.as_ref().map_or(0, |r| r.restarts),
        last_exit: alloc.last_exit.as_ref().map(|exit| ExitRow {
            at_ms: exit.at.0,
            code: exit_code_in(&exit.detail),
            repeated_success: exit.kind == ExitKind::RepeatedSuccess,
            detail: match exit.kind {
                ExitKind::Unobserved => alloc::format!("{}, as after a reboot of its host", exit.detail),
                ExitKind::Success | ExitKind::Failure | ExitKind::RepeatedSuccess => exit.detail.clone(),
            },
        }),
        cannot_move: leaves.as_ref().is_some_and(|leaving| leaving.is_stuck),
        update_refused: refusal.is_some(),
        since_ms: record.as_ref().map_or(0, |r| r.since.0),
        ended_ms: end.map(|end| end.at.0),
        exit_code: end.and_then(|end| end.code),
        reason: None,
        detail: super::volumes::describe_hold(view, at, alloc)
            .or_else(|| waits_for_peer(view, alloc))
            .or_else(|| record.map(|r| r.detail))
            .filter(|detail| !detail.is_empty())
            .or_else(|| super::problems::network::describe_reach(node, at, alloc))
            .or_else(|| leaves.map(|leaving| leaving.text))
            .or(refusal)
            .or_else(|| waits_for_old(node, at, alloc))
            .or_else(|| super::network::lacks_address(view, at, alloc))
            .unwrap_or_else(|| why_not_updated(node, at, alloc)),
        ..AllocationRow::default()
    };
    match view.fault_for(at, &alloc.replica.service).filter(|_| alloc.holds_resources()).map(|fault| fault.to_string())
    {
        Some(fault) if row.detail.is_empty() => AllocationRow { detail: fault, ..row },
        Some(fault) if !row.detail.starts_with(&fault) => AllocationRow { detail: fault + "; " + &row.detail, ..row },
        Some(_) | None => row,
    }
}

/// A message if an allocation waits for a dependency before it joins the namespaces of a peer.
fn waits_for_peer(view: &View, alloc: &Allocation) -> Option<String> {
    if alloc.phase != Phase::Pending {
        return None;
    }
    let key = &alloc.replica.service;
    let spec = &view.services().get(key)?.service.spec;
    let mut all = spec.workload.peers().flat_map(|(peer, _)| view.list_dependencies_in(&key.stack, spec, peer));
    let unmet = all.find(|dependency| !view.is_dependency_met(&key.stack, dependency))?;
    Some(WaitReason::Dependency { service: unmet.service.clone(), until: unmet.until, has_failed: false }.to_string())
}

/// The image of a replica at a revision.
fn find_image(view: &View, replica: &ReplicaKey, revision: RevisionId) -> Option<String> {
    match view.wanted(replica).filter(|current| current.revision == revision) {
        Some(current) => image_of(&current.service),
        None => image_of(&*view.at_revision(&replica.service, revision)?),
    }
}

fn image_of(service: &Service) -> Option<String> {
    Some(images::as_written(&service.spec, service.spec.workload.image()?).to_string())
}

/// True if this claim of node `at` produced the finish record. Two nodes can claim a slot with the same epoch.
fn is_end_of(end: &SlotResult, at: NodeId, alloc: &Allocation) -> bool {
    (end.node, end.epoch) == (at, alloc.epoch)
}

/// The row of a job's finished slot, built from its finish record alone.
fn finished_row(node: &Node, end: &SlotResult) -> AllocationRow {
    let view = node.view();
    let phase = if end.succeeded { Phase::Exited } else { Phase::Failed };
    AllocationRow {
        id: AllocId::of(&end.replica, end.epoch, end.node).to_string(),
        replica: replica_text(node.view(), &end.replica),
        service: end.replica.service.to_string(),
        node: node_name(node.view(), end.node),
        node_id: end.node.to_string(),
        phase: phase.as_str().into(),
        revision: end.revision.to_string(),
        image: find_image(view, &end.replica, end.revision),
        epoch: end.epoch.0,
        since_ms: end.began.0,
        ended_ms: Some(end.at.0),
        exit_code: end.code,
        detail: end.detail.clone(),
        ..AllocationRow::default()
    }
}

pub(super) fn waiting_row(node: &Node, Waiting { replica, current, reason }: &Waiting) -> AllocationRow {
    AllocationRow {
        replica: replica_text(node.view(), replica),
        service: replica.service.to_string(),
        phase: AllocationRow::WAITING.into(),
        revision: current.revision.to_string(),
        image: image_of(&current.service),
        cpu_reserved_milli: current.service.spec.reservation.cpu_milli,
        memory_reserved_bytes: current.service.spec.reservation.memory_bytes,
        reason: Some(reason.code().into()),
        detail: reason.to_string(),
        ..AllocationRow::default()
    }
}
