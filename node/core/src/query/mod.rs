//! Queries: pure functions from a node to rows with stable field names, which `--json` prints unchanged.
//!
//! Rows are computed on request from the view, and from the records themselves for fields that only people read. Any
//! node can answer for the whole cluster. Ids are lower-case hexadecimal. A service is `stack/service`, and a replica
//! is `stack/service.slot`.

mod addresses;
mod allocations;
pub mod ask;
mod backups;
mod behind;
mod certificates;
mod cluster;
mod conflict_list;
mod directories;
pub mod feed;
mod locations;
mod logs;
pub(crate) mod miss;
mod moves;
mod named;
mod network;
mod notify;
mod ports;
mod problems;
mod public_zones;
mod rollouts;
mod route_risks;
mod routes;
mod rows;
mod runs;
mod startup;
pub mod trust;
mod volumes;
mod waves;
mod words;

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

pub use addresses::{AddressPortRow, AddressRow, addresses};
pub use allocations::{allocations, allocations_of, select_allocations};
pub use backups::{BackupTargetRow, backup_targets};
pub use certificates::{CertificateRow, certificates};
pub use cluster::{ClusterExport, ExportedNode, ExportedService, cluster};
pub use conflict_list::{conflict_named, conflicts};
pub use directories::is_directory_needed;
use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Allocation, DeviceGroup, DriverKind, NodeHeader, PortSpec, ReplicaKey, ServiceKey, ServiceSpec, Slot, StackName,
    Workload,
};
use dunlin_gossip::time::{Instant, Wall};
use dunlin_placement::{self as placement, WaitingReplica};
pub use locations::{DataRow, LocationRow, OpenRow, OwnPorts, PortRow, locations, own_ports};
pub use logs::{PastAllocationRow, logs_of, node_of_allocation, past_allocations, stack_of_allocation};
use miss::Wait;
pub use moves::{MoveProgress, MoveRow, move_progress, moves};
pub use named::{NamedRow, named};
pub use network::{NetworkHostRow, NetworkMemberRow, NetworkReplicaRow, NetworkReport, NetworkRow, network};
pub use notify::{NotifyRow, notify_targets, sightings};
pub use problems::hosts::host_problems;
pub use problems::loss::NodeLoss;
pub use problems::network::network_problems;
pub use problems::ports::port_problems;
pub use problems::{ProblemRow, problems};
pub use public_zones::{PublicZoneRow, ZoneRecordRow, public_zones};
pub use rollouts::{FailureRow, RevisionRow, RolloutRow, WriteRow, is_unplaceable, rollouts, with_followers};
pub use route_risks::RouteRisks;
pub use routes::{RouteRow, routes};
pub use rows::{
    AllocationRow, AutoscaleRow, ExitRow, MemberCounts, ModelObject, NodeRow, RunRow, ServiceRow, StackRow, StatusRow,
    TokenRow, WaveNodeRow, WaveRow,
};
pub use startup::{FirstStartFailureRow, ImageCheckRow, PullRow};
pub use volumes::{VolumeRow, volumes};
use waves::{wave_row, wave_text};
pub use words::{
    BackupTargetState, CertificateState, CopyStatus, MoveRowKind, MoveStatus, RevisionState, RolloutState, RouteState,
    RunState, ServiceState, SubjectKind, ZoneRecordKind,
};

pub use crate::conflicts::{ConflictRow, FieldRow, VersionRow};
use crate::contract::ProblemReason;
use crate::contract::RUN_OF_LABEL;
use crate::engine::Node;
use crate::images;
use crate::requests::scale::find_written_data;
use crate::text::{node_name, register_text, token_text};
use crate::view::{InForce, View};

/// All nodes, in the order of their names.
#[must_use]
pub fn nodes(node: &Node) -> Vec<NodeRow> {
    let mut rows: Vec<NodeRow> = node.view().nodes().keys().filter_map(|id| node_row(node, *id)).collect();
    rows.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
    rows
}

/// The row of a node, unless it is unknown or removed.
fn node_row(node: &Node, id: NodeId) -> Option<NodeRow> {
    let view = node.view();
    let known = view.nodes().get(&id).filter(|known| known.header.is_some() || known.state.is_some())?;
    if node.gossip().roster().is_removed(id) {
        return None;
    }
    let header = known.header.as_deref();
    let text = |value: Option<&String>| value.cloned().unwrap_or_default();
    let orders = view.orders_of(id);
    let outside =
        view.sites().entries().get(&id).copied().or_else(|| known.stated().and_then(NodeHeader::outside_address));
    Some(NodeRow {
        id: id.to_string(),
        name: header.map_or_else(String::new, |h| h.name.to_string()),
        state: known.state.map(|state| state.to_string()),
        address: header.and_then(|h| h.addresses.first()).map_or_else(String::new, ToString::to_string),
        zone: text(header.and_then(|h| h.labels.get("zone"))),
        cordoned: orders.cordoned,
        drained: orders.drain.is_some(),
        drained_until_ms: orders.drain.and_then(|drain| drain.until()).map(|until| until.0),
        taints: orders.taints.iter().map(ToString::to_string).collect(),
        labels: header.map(|h| h.labels.clone().into()).unwrap_or_default(),
        cpu_milli: header.map_or(0, |h| h.allocatable.cpu_milli),
        memory_bytes: header.map_or(0, |h| h.allocatable.memory_bytes),
        cpu_reserved_milli: known.reserved().base.cpu_milli,
        memory_reserved_bytes: known.reserved().base.memory_bytes,
        allocations: known.allocations.len(),
        replicas: known.allocations.values().filter(|alloc| is_unfinished(view, alloc)).count(),
        devices: header.map(|h| h.supply.devices.iter().map(device_text).collect()).unwrap_or_default(),
        drivers: header.map(|h| h.drivers.iter().map(|d| driver_word(*d).into()).collect()).unwrap_or_default(),
        faults: view.faults_of(id).map(|(fault, _)| ProblemReason::from(fault).code().into()).collect(),
        version: text(header.map(|h| &h.version)),
        me: id == view.me(),
        voter: node.voters().voters.contains(&id),
        outside_address: outside.as_ref().map_or_else(String::new, ToString::to_string),
        entry: view.sites().is_entry(id),
        site: view.sites().of(id).as_ref().map_or_else(String::new, ToString::to_string),
    })
}

/// All services in force.
#[must_use]
pub fn services(node: &Node) -> Vec<ServiceRow> {
    let mut waits = miss::waits(node, node.view().services());
    let row = |(key, current): (&ServiceKey, &InForce)| {
        service_row(node, key, current, waits.remove(key).unwrap_or_default())
    };
    node.view().services().iter().map(row).collect()
}

/// How many replicas of all services should run, and how many of them are ready.
#[must_use]
pub fn replicas(node: &Node) -> (usize, usize) {
    count_replicas(node, node.view().services().iter())
}

fn count_replicas<'a>(node: &Node, services: impl Iterator<Item = (&'a ServiceKey, &'a InForce)>) -> (usize, usize) {
    services.fold((0, 0), |(wanted, ready), (key, current)| {
        let live = live(node.view(), key);
        // Succeeded slots are not ready, and are not wanted either.
        let open =
            rollouts::count_wanted(node, key, current, &live).saturating_sub(count_done(node.view(), key, current));
        (wanted + open, ready + ready_replicas(&live))
    })
}

/// The number of slots that have succeeded and do not run again.
fn count_done(view: &View, key: &ServiceKey, current: &InForce) -> usize {
    let mode = current.service.mode;
    match mode.count() {
        // The wanted count of a cron service already excludes ended runs.
        _ if mode.cron().is_some() => 0,
        _ if mode.job().is_none() => {
            let is_wanted = |slot: Slot| !matches!(slot, Slot::Node(node) if !view.is_up(node));
            view.list_ended_slots(key).into_iter().filter(|(slot, succeeded)| *succeeded && is_wanted(*slot)).count()
        }
        Some(_) => view.tally(key).succeeded,
        None => view.finished(key).filter(|end| end.succeeded && view.is_up(end.node)).count(),
    }
}

/// The live, unfinished allocations of a service on nodes that are up.
fn live<'a>(view: &'a View, key: &ServiceKey) -> Vec<&'a Allocation> {
    let all = view.of_service(key);
    all.filter(|(at, _, alloc)| view.is_up(*at) && is_unfinished(view, alloc)).map(|(_, _, alloc)| alloc).collect()
}

/// True if an allocation is live. The finish of a job's slot may arrive before the last phase of its allocation.
fn is_unfinished(view: &View, alloc: &Allocation) -> bool {
    alloc.phase.is_live() && view.finish(&alloc.replica).is_none()
}

fn service_row(node: &Node, key: &ServiceKey, current: &InForce, wait: Wait) -> ServiceRow {
    let view = node.view();
    let live = live(node.view(), key);
    let wanted = rollouts::count_wanted(node, key, current, &live);
    let ready = ready_replicas(&live);
    let updated = live.iter().filter(|a| a.revision == current.revision).count();
    let cron = current.service.mode.cron();
    let done = done(node, key, current, wanted).filter(|_| cron.is_none());
    let spec = &current.service.spec;
    let stopped = view.stop_of(key).map(|stopped| stopped.mode);
    let state = if stopped.is_some() {
        ServiceState::Stopped
    } else if let Some(done) = done {
        done
    } else if wait.is_unclaimed {
        ServiceState::Waiting
    } else if cron.is_some() && live.is_empty() {
        if current.service.mode.count() == Some(0) { ServiceState::Suspended } else { ServiceState::Scheduled }
    } else if current.service.mode.job().is_some() {
        ServiceState::Running
    } else if updated < live.len() {
        ServiceState::Updating
    } else if ready < wanted {
        ServiceState::Starting
    } else {
        ServiceState::Ready
    };
    ServiceRow {
        service: key.to_string(),
        kind: stopped.unwrap_or(current.service.mode).kind().as_str().into(),
        revision: current.revision.to_string(),
        replicas_wanted: wanted,
        running: live.len(),
        ready,
        succeeded: view.tally(key).succeeded,
        failed: view.tally(key).failed,
        updated,
        ports: port_texts(&current.service.spec),
        workload: workload_text(&current.service.spec),
        digest: images::digest(&current.service.spec).map(ToString::to_string),
        state: state.to_string(),
        waiting: wait.why,
        schedule: cron.map(runs::schedule),
        next_run_ms: view
            .next_run(key)
            .map(|at| at.saturating_mul(1_000))
            .filter(|_| current.service.mode.count() != Some(0)),
        runs: cron.map(|cron| runs::runs(view, key, cron)).unwrap_or_default(),
        stopped_replicas: stopped.map(|mode| mode.count().unwrap_or(1)),
        depends_on: spec.depends_on.iter().map(|first| first.service.to_string()).collect(),
        run_of: spec.labels.get(RUN_OF_LABEL).cloned(),
        health_checked: spec.health.is_some(),
        container_name: spec.cased_container_name.as_ref().or(spec.networks.container_name.as_ref()).cloned(),
        autoscale: spec.autoscale.map(|policy| AutoscaleRow {
            min: policy.min,
            max: policy.max,
            pinned: view.is_pinned(key),
        }),
        writes_to: find_written_data(key, spec).map(|data| data.0),
    }
}

/// `complete` or `failed` for a job that has ended, or a service whose replicas have all ended; otherwise none.
fn done(node: &Node, key: &ServiceKey, current: &InForce, wanted: usize) -> Option<ServiceState> {
    if current.service.mode.job().is_none() {
        let ended = node.view().list_ended_slots(key);
        let is_over = !ended.is_empty() && ended.len() >= wanted && live(node.view(), key).is_empty();
        let has_succeeded = ended.values().all(|succeeded| *succeeded);
        return is_over.then_some(if has_succeeded { ServiceState::Complete } else { ServiceState::Failed });
    }
    let tally = node.view().tally(key);
    if tally.failed > 0 {
        Some(ServiceState::Failed)
    } else if tally.succeeded >= wanted {
        Some(ServiceState::Complete)
    } else {
        None
    }
}

/// Counts ready slots, because a moving replica briefly has two allocations.
fn ready_replicas(live: &[&Allocation]) -> usize {
    live.iter().filter(|a| a.ready).map(|a| a.replica.slot).collect::<BTreeSet<_>>().len()
}

/// The status of this node.
#[must_use]
pub fn status(node: &Node, now: Instant, wall: Wall) -> StatusRow {
    let gossip = node.gossip();
    let mut members = MemberCounts::default();
    for (_, state) in gossip.members() {
        match state {
            MemberState::Alive => members.alive += 1,
            MemberState::Suspect => members.suspect += 1,
            MemberState::Down => members.down += 1,
            MemberState::Left => members.left += 1,
        }
    }
    StatusRow {
        cluster: node.config.cluster.to_string(),
        node: node.me.to_string(),
        name: node.config.header.name.to_string(),
        generation: gossip.generation().0,
        state_hash: alloc::format!("{:016x}", gossip.state().root()),
        records: gossip.state().len(),
        members,
        links: gossip.links().count(),
        synced: gossip.is_synced(),
        adopted: node.startup.is_adopted(),
        waiting: node.scheduler.waiting(),
        clock: gossip.state().clock().0,
        wall_ms: wall.0,
        failed: node.failed,
        left_out: node.view().left_out().map(register_text).collect(),
        waves: node.view().waves().map(|(stack, _)| wave_text(node, stack)).collect(),
        voters: node.voters().voters.iter().map(|id| node_name(node.view(), *id)).collect(),
        voters_version: node.voters().version,
        voters_trouble: node.leases.majority_wait_reason(node.snapshot()).map(|why| why.to_string()),
        leases: node.leases.describe(node.view(), now),
        counts: node.counts(),
    }
}

/// All tokens that were not removed.
#[must_use]
pub fn tokens(node: &Node) -> Vec<TokenRow> {
    let tokens = node.view().tokens().values();
    tokens
        .map(|token| TokenRow {
            id: token_text(token.id),
            label: token.label.clone(),
            issuer: node_name(node.view(), token.issuer),
            created_ms: token.created.0,
            expires_ms: token.expires.0,
            used: node.token_users(token.id).len(),
            uses: token.uses,
        })
        .collect()
}

/// All stacks.
#[must_use]
pub fn stacks(node: &Node) -> Vec<StackRow> {
    let view = node.view();
    // Also list new stacks that are still in their first wave.
    let names: BTreeSet<&StackName> = view.stacks().keys().chain(view.waves().map(|(name, _)| name)).collect_set();
    let rows = names.into_iter().filter_map(|name| {
        let (wanted, ready) = count_replicas(node, view.services_of(name));
        stack_row(node, name, wanted, ready)
    });
    rows.collect()
}

/// The row of a stack with these numbers of wanted and ready replicas, if the stack exists.
fn stack_row(node: &Node, name: &StackName, replicas_wanted: usize, ready: usize) -> Option<StackRow> {
    let view = node.view();
    let manifest = view.stacks().get(name).map(|(_, manifest)| manifest);
    let wave = wave_row(node, name);
    (manifest.is_some() || wave.is_some()).then(|| StackRow {
        stack: name.to_string(),
        services: manifest.iter().flat_map(|manifest| manifest.services.keys()).map(ToString::to_string).collect(),
        deployed: manifest.map_or(0, |manifest| manifest.deployed.0),
        in_force: view.is_whole(name),
        replicas_wanted,
        ready,
        wave,
    })
}

/// The replicas that a service should have. A global service has one on each node where it could run.
fn wanted(node: &Node, key: &ServiceKey, current: &InForce) -> Vec<ReplicaKey> {
    let replica = |slot| ReplicaKey { service: key.clone(), slot };
    match current.service.mode.count() {
        Some(_) if current.service.mode.cron().is_some() => node.view().open_runs(key).map(replica).collect(),
        Some(n) => (1..=n).map(|n| replica(Slot::Number(n))).collect(),
        None => {
            let candidates = node.view().candidates();
            let on = |candidate: &&placement::Candidate<'_>| {
                let replica = replica(Slot::Node(candidate.node));
                let waiting = WaitingReplica { replica: &replica, spec: &current.service.spec, refused_by: &[] };
                node.view().is_taken(&replica, current.revision)
                    || !placement::misfit(&waiting, candidate).is_some_and(|misfit| misfit.is_permanent())
            };
            candidates.iter().filter(on).map(|c| replica(Slot::Node(c.node))).collect()
        }
    }
}

fn unclaimed(node: &Node, key: &ServiceKey, current: &InForce) -> Vec<ReplicaKey> {
    let mut wanted = wanted(node, key, current);
    let view = node.view();
    wanted.retain(|replica| !view.is_taken(replica, current.revision) && view.is_open_slot(replica, current));
    wanted
}

const fn driver_word(driver: DriverKind) -> &'static str {
    match driver {
        DriverKind::Exec => "exec",
        DriverKind::Docker => "docker",
    }
}

fn device_text(group: &DeviceGroup) -> String {
    alloc::format!("{} {} {}", group.count, group.kind, group.model).trim_end().to_string()
}

fn port_texts(spec: &ServiceSpec) -> Vec<String> {
    let outer = |index: usize, published: Option<u16>| match (published, spec.port_range(index)) {
        (Some(number), _) => number.to_string(),
        (None, Some(range)) => alloc::format!("{}-{}", range.first, range.last),
        (None, None) => "dynamic".to_string(),
    };
    let text = |(index, port): (usize, &PortSpec)| {
        let target = port.target.map_or_else(|| "PORT".to_string(), |n| n.to_string());
        alloc::format!("{}:{}->{target}/{}", port.name, outer(index, port.published), port.protocol.as_str())
    };
    spec.ports.iter().enumerate().map(text).collect()
}

fn workload_text(spec: &ServiceSpec) -> String {
    match &spec.workload {
        Workload::Exec(exec) => exec.argv.join(" "),
        Workload::Docker(image) => images::as_written(spec, image).to_string(),
    }
}
