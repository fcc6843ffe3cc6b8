//! Exports the cluster for the simulator: its nodes, its services and where their replicas run.
//!
//! The export omits a service's program, image, environment and health check command. They do not affect placement, and
//! read-only users must not see them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Constraint, DeviceGroup, Exec, Probe, RolloutPolicy, Service, ServiceKey, ServiceName, Slot, StackName, VolumeName,
    Workload,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ModelObject;
use crate::engine::Node;
use crate::text::home_name;
use crate::text::published_name;

/// The nodes and services of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Flock")]
pub struct ClusterExport {
    /// The nodes, ordered by name.
    pub nodes: Vec<ExportedNode>,
    /// The services, ordered by stack and name.
    pub services: Vec<ExportedService>,
}

/// One node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "FlockNode")]
pub struct ExportedNode {
    /// Its name.
    pub name: String,
    /// Whether it is alive or suspect.
    pub up: bool,
    /// Its labels, including those that operators set.
    pub labels: BTreeMap<String, String>,
    /// Allocatable CPU, in thousandths.
    pub cpu_milli: u64,
    /// Allocatable memory, in bytes.
    pub memory_bytes: u64,
    /// Allocatable processes and threads; 0 if the node declares none.
    pub pids: u64,
    /// Allocatable disk, in bytes; 0 if the node declares none.
    pub disk_bytes: u64,
    /// Devices.
    #[schemars(with = "Vec<ModelObject>")]
    pub devices: Vec<DeviceGroup>,
    /// True if it accepts no new replicas.
    pub cordoned: bool,
    /// True if its replicas move to other nodes.
    pub drained: bool,
    /// Its taints.
    pub taints: Vec<String>,
}

/// One service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "FlockService")]
pub struct ExportedService {
    /// Its stack.
    #[schemars(with = "String")]
    pub stack: StackName,
    /// Its name within the stack.
    #[schemars(with = "String")]
    pub name: ServiceName,
    /// The service as deployed, without its workload.
    #[schemars(with = "ModelObject")]
    pub service: Service,
    /// Its rollout policy.
    #[schemars(with = "ModelObject")]
    pub rollout: RolloutPolicy,
    /// True for a job that has ended.
    pub over: bool,
    /// The node on which each numbered replica runs.
    pub on: BTreeMap<u32, String>,
    /// The nodes that run a replica of a global service.
    #[serde(default)]
    pub nodes: Vec<String>,
    /// The homes of its volumes. It runs there, or waits for these nodes.
    #[serde(default)]
    pub data: BTreeSet<String>,
}

/// Exports the cluster as this node knows it.
#[must_use]
pub fn cluster(node: &Node) -> ClusterExport {
    let view = node.view();
    let mut nodes: Vec<ExportedNode> = view
        .nodes()
        .keys()
        .filter(|id| !node.gossip().roster().is_removed(**id))
        .filter_map(|id| of_node(node, *id))
        .collect();
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    let services = view.services().keys().filter_map(|key| of_service(node, key)).collect();
    ClusterExport { nodes, services }
}

fn of_node(node: &Node, id: NodeId) -> Option<ExportedNode> {
    let view = node.view();
    let known = view.nodes().get(&id)?;
    let header = known.header.as_deref()?;
    let orders = view.orders_of(id);
    Some(ExportedNode {
        name: header.name.to_string(),
        up: matches!(known.state, Some(MemberState::Alive | MemberState::Suspect)),
        labels: header.labels.clone().into(),
        cpu_milli: header.allocatable.cpu_milli,
        memory_bytes: header.allocatable.memory_bytes,
        pids: header.supply.further.pids,
        disk_bytes: header.supply.further.disk_bytes,
        devices: header.supply.devices.clone(),
        cordoned: orders.cordoned,
        drained: orders.drain.is_some(),
        taints: orders.taints.iter().map(ToString::to_string).collect(),
    })
}

fn of_service(node: &Node, key: &ServiceKey) -> Option<ExportedService> {
    let view = node.view();
    let mut service = Service::clone(&view.services().get(key)?.service);
    service.spec.environment.clear();
    if let Some(Probe::Command(argv)) = service.spec.health.as_mut().map(|check| &mut check.probe) {
        argv.clear();
    }
    for constraint in &mut service.spec.constraints {
        // Use the volume's full name, because the reader may merge all stacks into one.
        if let Some(volume) = constraint.data().map(|volume| VolumeName::resolve(volume, &key.stack)) {
            *constraint = Constraint::on_volume(&volume.0);
        }
    }
    // The export has no mounts, so implicit data is exported as if the service named it.
    let implicit = view.implicit_ties(key, &service.spec);
    service.spec.constraints.extend(implicit.iter().map(|volume| Constraint::on_volume(&volume.0)));
    if let Workload::Docker(_) = service.spec.workload {
        // The target port is inside the container, which the export omits.
        for port in &mut service.spec.ports {
            port.target = None;
        }
    }
    service.spec.workload = Workload::Exec(Exec { argv: Vec::new(), working_dir: None, user: None });
    let running = view.of_service(key).filter(|(_, _, alloc)| alloc.phase.is_live());
    let place = |owner: NodeId| published_name(view, owner).map(ToString::to_string);
    let mut on = BTreeMap::new();
    let mut nodes = Vec::new();
    for (owner, _, alloc) in running {
        match (alloc.replica.slot, place(owner)) {
            (Slot::Number(number), Some(name)) => {
                on.insert(number, name);
            }
            (Slot::Node(_), Some(name)) => nodes.push(name),
            (Slot::Run(..), _) | (_, None) => {}
        }
    }
    let wanted = service.mode.count().map_or(usize::MAX, |count| usize::try_from(count).unwrap_or(usize::MAX));
    let homes = service.spec.data(&key.stack).filter_map(|volume| view.volumes().get(&volume));
    let data = homes.filter(|_| !service.mode.is_global()).map(|home| home_name(view, home.node)).collect();
    let over = super::done(node, key, view.services().get(key)?, wanted).is_some();
    Some(ExportedService {
        stack: key.stack.clone(),
        name: key.service.clone(),
        rollout: view.rollout(key).map(|(_, rollout)| rollout.policy).unwrap_or_default(),
        over,
        on,
        nodes,
        data,
        service,
    })
}
