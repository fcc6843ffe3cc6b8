//! Limits the replicas of a whole cluster. Each node tracks every replica, also one that fits nowhere, so the limits of
//! a service and of a stack do not bound its work.
//!
//! Only requests are refused, and only those that add replicas. Records from other nodes are always merged.

use alloc::collections::{BTreeMap, BTreeSet};

use dunlin_gossip::model::{Mode, Service, ServiceKey, ServiceName, StackName};
use dunlin_gossip::wire::{Kind, RecordId, codec};

use crate::contract::StackRejection;
use crate::snapshot::{Batch, Snapshot};
use crate::view::{ReplicaCount, View, service_key};

/// The replicas that every cluster may have: those of two services of the largest size.
const MIN_CLUSTER_REPLICAS: u64 = 20_000;
/// The replicas that a large cluster may have for each node. Nodes that are down count, so an outage refuses nothing.
const REPLICAS_PER_NODE: u64 = 250;

/// The counts of the services that a request changes.
#[derive(Default)]
struct Growth {
    before: ReplicaCount,
    after: ReplicaCount,
    /// The service that grows most: by how many replicas, and to how many.
    largest: Option<(u64, u64, ServiceKey)>,
}

impl Growth {
    fn add(&mut self, view: &View, key: &ServiceKey, before: ReplicaCount, after: ReplicaCount) {
        self.before = self.before.plus(before);
        self.after = self.after.plus(after);

        let nodes = count_nodes(view);
        let added = after.on(nodes).saturating_sub(before.on(nodes));
        if added > self.largest.as_ref().map_or(0, |(most, ..)| *most) {
            self.largest = Some((added, after.on(nodes), key.clone()));
        }
    }

    /// Refuses a growth beyond the limit. `present` is the count of the cluster before the request.
    fn check(
        self,
        view: &View,
        present: ReplicaCount,
        find_service: impl FnOnce(&ServiceKey) -> Option<Service>,
    ) -> Result<(), StackRejection> {
        let nodes = count_nodes(view);
        let limit = MIN_CLUSTER_REPLICAS.max(REPLICAS_PER_NODE * nodes);
        let total = present.minus(self.before).plus(self.after).on(nodes);
        match self.largest {
            Some((_, count, key)) if total > limit && total > present.on(nodes) => {
                let remedy = advise(find_service(&key).as_ref());
                Err(StackRejection::ClusterFull { key, count, total, limit, remedy })
            }
            Some(_) | None => Ok(()),
        }
    }
}

fn count_nodes(view: &View) -> u64 {
    view.nodes().len() as u64
}

/// The remedy for a service that would take the cluster beyond its limit.
fn advise(service: Option<&Service>) -> &'static str {
    match service.map(|service| (service.mode, service.spec.autoscale)) {
        Some((Mode::Cron(_), _)) => "use fewer replicas, a shorter 'history', or 'overlap: forbid'",
        Some((_, Some(_))) => "lower 'autoscale.max', or scale down or remove other services",
        Some(_) | None => "use fewer replicas, or scale down or remove other services",
    }
}

fn decode(payload: &[u8]) -> Option<Service> {
    codec::decode_known(payload).ok().map(|(service, _)| service)
}

fn is_service(id: &RecordId) -> bool {
    matches!(id.kind, Kind::SERVICE | Kind::STAGED)
}

/// Checks the services that would replace those of a stack, before any work is done for each of their replicas.
///
/// # Errors
/// They add replicas, and the cluster would have too many.
pub fn check_stack(
    view: &View,
    stack: &StackName,
    services: &BTreeMap<ServiceName, Service>,
) -> Result<(), StackRejection> {
    let mut keys: BTreeSet<ServiceKey> = view.held(stack).map(|(key, ..)| key.clone()).collect();
    keys.extend(view.staged(stack).cloned());
    keys.extend(services.keys().map(|name| ServiceKey { stack: stack.clone(), service: name.clone() }));

    let mut growth = Growth::default();
    for key in &keys {
        let after = services.get(&key.service).map(ReplicaCount::of).unwrap_or_default();
        growth.add(view, key, view.count_service(key), after);
    }
    growth.check(view, view.replica_count(), |key| services.get(&key.service).cloned())
}

/// Checks the batch of a request. The work depends only on the batch and on the writes that still wait for the disk.
pub(crate) fn check_batch(cluster: Snapshot<'_>, batch: &Batch) -> Result<(), StackRejection> {
    let written: BTreeMap<&RecordId, Option<&[u8]>> =
        batch.iter().filter(|(id, _)| is_service(id)).map(|(id, payload)| (id, payload.as_deref())).collect();
    if written.is_empty() {
        return Ok(());
    }

    // The view lacks the writes that are not on disk yet. Many requests at once would pass the limit without them.
    let view = cluster.view;
    let state = cluster.gossip.state();
    let pending: BTreeSet<&RecordId> = state.pending_ids().filter(|id| is_service(id)).collect();
    let count_payload = |payload: Option<&[u8]>| payload.and_then(decode).as_ref().map(ReplicaCount::of);
    let count_before = |id: &RecordId, in_view: ReplicaCount| {
        if !pending.contains(id) {
            return in_view;
        }
        state.upcoming_value(id).and_then(|record| count_payload(record.payload())).unwrap_or_default()
    };
    let count_after = |id: &RecordId, before: ReplicaCount| {
        written.get(id).map_or(before, |payload| count_payload(*payload).unwrap_or_default())
    };

    let keys: BTreeSet<ServiceKey> = written.keys().chain(&pending).filter_map(|id| service_key(&id.key)).collect();
    let mut present = view.replica_count();
    let mut growth = Growth::default();
    for key in &keys {
        let service_id = RecordId::service(key);
        let staged_id = RecordId::staged(key);
        let service = count_before(&service_id, view.count_written(key));
        let staged = count_before(&staged_id, view.count_staged(key));
        let before = service.max_each(staged);
        let after = count_after(&service_id, service).max_each(count_after(&staged_id, staged));
        present = present.minus(view.count_service(key)).plus(before);
        growth.add(view, key, before, after);
    }
    growth.check(view, present, |key| {
        [RecordId::service(key), RecordId::staged(key)].iter().find_map(|id| decode((*written.get(id)?)?))
    })
}
