//! Limits the replicas, ports, routes and bytes of a whole cluster. Each node works on all of them, also on a replica
//! that fits nowhere, so the limits of a service and of a stack do not bound its work.
//!
//! Only requests are refused, and only those that add something. Records from other nodes are always merged.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dunlin_gossip::model::{Mode, Service, ServiceKey, ServiceName, StackName};
use dunlin_gossip::wire::{Kind, RecordId, codec};

use crate::contract::StackRejection;
use crate::snapshot::{Batch, Snapshot};
use crate::text;
use crate::view::{Footprint, View, service_key};

/// The replicas that every cluster may have: those of two services of the largest size. It may have as many ports.
const MIN_CLUSTER_REPLICAS: u64 = 20_000;
/// The replicas that a large cluster may have for each node. Nodes that are down count, so an outage refuses nothing.
const REPLICAS_PER_NODE: u64 = 250;
/// A request that adds at most this many replicas may exceed the limit by a tenth. So a full cluster can still run a
/// one-off job, and start or roll back a service.
const SMALL_GROWTH: u64 = 100;
/// The most routes of a cluster. A deploy compares routes in pairs, so more nodes do not raise this.
const MAX_CLUSTER_ROUTES: u64 = 5_000;
/// The most constraints with a regular expression in a cluster. Each plan and each listing compiles them again.
const MAX_CLUSTER_PATTERNS: u64 = 100;
/// The most replicas that a deploy may give one stack. Its forecast tries each on every node, and cannot be cancelled.
const MAX_STACK_REPLICAS: u64 = 20_000;
/// The bytes of specifications that every cluster may have. Each node holds them twice, as records and decoded, and
/// a node that joins copies them. Both also apply to the ten kept revisions of each service.
const MIN_CLUSTER_BYTES: u64 = 32 << 20;
/// The bytes that a large cluster may have for each node. A service of a public Compose file has about 700, as JSON.
const BYTES_PER_NODE: u64 = 64 << 10;
/// A request that adds at most this many bytes, as any single service does, may exceed the limit by a tenth.
const SMALL_GROWTH_BYTES: u64 = 128 << 10;

/// The effect of a request on one service.
struct Resize {
    key: ServiceKey,
    before: Footprint,
    after: Footprint,
}

/// The sum of one measure over all services, before and after a request.
struct Totals {
    before: u64,
    after: u64,
}

impl Totals {
    fn exceeds(&self, limit: u64) -> bool {
        self.after > limit.max(self.before)
    }
}

/// The service with the greatest measure after a request, and that measure. Only a refusal pays for this search.
fn find_largest(view: &View, resizes: &[Resize], measure: impl Fn(Footprint) -> u64) -> Option<(ServiceKey, u64)> {
    let mut all: BTreeMap<&ServiceKey, Footprint> =
        view.deployed_specs().map(|(key, _)| (key, view.footprint_of(key))).collect();
    all.extend(resizes.iter().map(|resize| (&resize.key, resize.after)));
    let largest = all.into_iter().max_by_key(|(_, footprint)| measure(*footprint));
    largest.map(|(key, footprint)| (key.clone(), measure(footprint)))
}

/// Refuses a growth beyond a limit. `present` is the footprint of the cluster before the request, and `find_written`
/// returns a service that the request writes.
fn check_limits(
    view: &View,
    present: Footprint,
    resizes: &[Resize],
    find_written: impl FnOnce(&ServiceKey) -> Option<Service>,
) -> Result<(), StackRejection> {
    let future = resizes.iter().fold(present, |sum, resize| sum.plus(resize.after).minus(resize.before));
    let nodes = view.nodes().len() as u64;
    let limit = MIN_CLUSTER_REPLICAS.max(REPLICAS_PER_NODE * nodes);

    // A node that joins is never refused, so the global services must fit into the replicas that it adds to the limit.
    let globals = Totals { before: present.global_services, after: future.global_services };
    if globals.exceeds(REPLICAS_PER_NODE) {
        return Err(StackRejection::TooManyGlobalServices { total: globals.after, limit: REPLICAS_PER_NODE });
    }

    let replicas = Totals { before: present.count_replicas(nodes), after: future.count_replicas(nodes) };
    let reserve = if replicas.after <= replicas.before + SMALL_GROWTH { limit / 10 } else { 0 };
    if replicas.exceeds(limit + reserve)
        && let Some((key, count)) = find_largest(view, resizes, |it| it.count_replicas(nodes))
    {
        let written = find_written(&key);
        let remedy = advise(written.as_ref().or_else(|| view.services().get(&key).map(|it| &*it.service)));
        return Err(StackRejection::TooManyClusterReplicas { key, count, total: replicas.after, limit, remedy });
    }

    let ports = Totals { before: present.ports, after: future.ports };
    if ports.exceeds(limit)
        && let Some((key, count)) = find_largest(view, resizes, |it| it.ports)
    {
        return Err(StackRejection::TooManyClusterPorts { key, count, total: ports.after, limit });
    }

    let routes = Totals { before: present.routes, after: future.routes };
    if routes.exceeds(MAX_CLUSTER_ROUTES)
        && let Some((key, count)) = find_largest(view, resizes, |it| it.routes)
    {
        let total = routes.after;
        return Err(StackRejection::TooManyClusterRoutes { key, count, total, limit: MAX_CLUSTER_ROUTES });
    }

    let patterns = Totals { before: present.patterns, after: future.patterns };
    if patterns.exceeds(MAX_CLUSTER_PATTERNS) {
        return Err(StackRejection::TooManyPatterns { total: patterns.after, limit: MAX_CLUSTER_PATTERNS });
    }

    let bytes = Totals { before: present.bytes, after: future.bytes };
    let limit = MIN_CLUSTER_BYTES.max(BYTES_PER_NODE * nodes);
    let reserve = if bytes.after <= bytes.before + SMALL_GROWTH_BYTES { limit / 10 } else { 0 };
    if bytes.exceeds(limit + reserve)
        && let Some((key, size)) = find_largest(view, resizes, |it| it.bytes)
    {
        return Err(StackRejection::ServicesTooLarge {
            key,
            size: text::bytes(size),
            total: text::bytes(bytes.after),
            limit: text::bytes(limit),
        });
    }
    Ok(())
}

/// The remedy for too many replicas, if this is the largest service.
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

/// The footprint of a record's payload. A deletion has none.
fn measure_payload(payload: Option<&[u8]>) -> Footprint {
    payload.and_then(decode).as_ref().map(Footprint::of).unwrap_or_default()
}

fn is_service(id: &RecordId) -> bool {
    matches!(id.kind, Kind::SERVICE | Kind::STAGED)
}

/// Checks the size of a project, before any work is done for each of its replicas.
///
/// # Errors
/// It would take the cluster beyond a limit, or its stack.
pub fn check_project(
    view: &View,
    stack: &StackName,
    services: &BTreeMap<ServiceName, Service>,
) -> Result<(), StackRejection> {
    check_stack(view, stack, services)?;
    let replicas = Totals {
        before: view.held(stack).map(|(key, ..)| view.footprint_of(key).count_replicas(0)).sum(),
        after: services.values().map(|service| Footprint::of(service).count_replicas(0)).sum(),
    };
    if replicas.exceeds(MAX_STACK_REPLICAS) {
        let stack = stack.clone();
        return Err(StackRejection::TooManyStackReplicas { stack, total: replicas.after, limit: MAX_STACK_REPLICAS });
    }
    Ok(())
}

/// Checks the services that would replace those of a stack against the limits of the cluster.
pub(crate) fn check_stack(
    view: &View,
    stack: &StackName,
    services: &BTreeMap<ServiceName, Service>,
) -> Result<(), StackRejection> {
    let mut keys: BTreeSet<ServiceKey> = view.held(stack).map(|(key, ..)| key.clone()).collect();
    keys.extend(view.staged(stack).cloned());
    keys.extend(services.keys().map(|name| ServiceKey { stack: stack.clone(), service: name.clone() }));

    let mut resizes = Vec::new();
    for key in keys {
        let after = services.get(&key.service).map(Footprint::of).unwrap_or_default();
        resizes.push(Resize { before: view.footprint_of(&key), after, key });
    }
    check_limits(view, view.footprint(), &resizes, |key| services.get(&key.service).cloned())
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
    let measure_before = |id: &RecordId, in_view: Footprint| {
        if !pending.contains(id) {
            return in_view;
        }
        state.upcoming_value(id).map(|record| measure_payload(record.payload())).unwrap_or_default()
    };
    let measure_after =
        |id: &RecordId, before: Footprint| written.get(id).map_or(before, |payload| measure_payload(*payload));

    let keys: BTreeSet<ServiceKey> = written.keys().chain(&pending).filter_map(|id| service_key(&id.key)).collect();
    let mut present = view.footprint();
    let mut resizes = Vec::new();
    for key in keys {
        let service_id = RecordId::service(&key);
        let staged_id = RecordId::staged(&key);
        let service = measure_before(&service_id, view.written_footprint(&key));
        let staged = measure_before(&staged_id, view.staged_footprint(&key));
        let before = service.max_each(staged);
        let after = measure_after(&service_id, service).max_each(measure_after(&staged_id, staged));
        present = present.plus(before).minus(view.footprint_of(&key));
        resizes.push(Resize { key, before, after });
    }
    check_limits(view, present, &resizes, |key| {
        [RecordId::service(key), RecordId::staged(key)].iter().find_map(|id| decode((*written.get(id)?)?))
    })
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::id::NodeId;

    use super::*;

    /// True if one service may change its size like this, in a cluster whose services have `total` bytes.
    fn allows(total: u64, before: u64, after: u64) -> bool {
        let footprint = |bytes| {
            let mut footprint = Footprint::default();
            footprint.bytes = bytes;
            footprint
        };
        let key = ServiceKey::parse("shop/web").expect("a service");
        let resize = Resize { key, before: footprint(before), after: footprint(after) };
        check_limits(&View::new(NodeId([1; 16])), footprint(total), &[resize], |_| None).is_ok()
    }

    #[test]
    fn only_a_small_request_may_exceed_the_limit_of_bytes() {
        assert!(allows(MIN_CLUSTER_BYTES, 0, SMALL_GROWTH_BYTES));
        assert!(!allows(MIN_CLUSTER_BYTES, 0, SMALL_GROWTH_BYTES + 1));
    }

    #[test]
    fn cluster_beyond_its_bytes_accepts_requests_that_add_none() {
        let total = 2 * MIN_CLUSTER_BYTES;
        assert!(allows(total, 500, 500));
        assert!(allows(total, 500, 0));
        assert!(!allows(total, 500, 501));
    }
}
