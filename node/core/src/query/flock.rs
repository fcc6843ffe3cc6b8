//! The flock as a simulator takes it: what nodes there are, and what should run on them and does.
//!
//! Never: a service's program, image or environment, or the command of its health check. They say nothing about places, and are
//! nobody's business who may only look.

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
use crate::forecast::misses::home_name;
use crate::text::published_name;

/// Nodes and services.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Flock {
    /// In the order of their names.
    pub nodes: Vec<FlockNode>,
    /// In the order of stacks and names.
    pub services: Vec<FlockService>,
}

/// One node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FlockNode {
    /// Its name.
    pub name: String,
    /// Whether it is alive or suspect.
    pub up: bool,
    /// Its labels, those that operators gave it included.
    pub labels: BTreeMap<String, String>,
    /// What its allocations may reserve, in thousandths of a cpu.
    pub cpu_milli: u64,
    /// In bytes.
    pub memory_bytes: u64,
    /// Processes and threads; 0 where it states none.
    pub pids: u64,
    /// Bytes of disk; 0 where it states none.
    pub disk_bytes: u64,
    /// Devices.
    #[schemars(with = "Vec<ModelObject>")]
    pub devices: Vec<DeviceGroup>,
    /// Nothing new comes to it.
    pub cordoned: bool,
    /// What runs there goes elsewhere.
    pub drained: bool,
    /// What keeps work off it.
    pub taints: Vec<String>,
}

/// One service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FlockService {
    /// Its stack.
    #[schemars(with = "String")]
    pub stack: StackName,
    /// Its name there.
    #[schemars(with = "String")]
    pub name: ServiceName,
    /// As it was deployed, without what it runs.
    #[schemars(with = "ModelObject")]
    pub service: Service,
    /// How it goes over to a new revision.
    #[schemars(with = "ModelObject")]
    pub rollout: RolloutPolicy,
    /// A job that is over.
    pub over: bool,
    /// The node on which each numbered replica runs.
    pub on: BTreeMap<u32, String>,
    /// The nodes that run a replica of their own, if each has one.
    #[serde(default)]
    pub nodes: Vec<String>,
    /// The nodes that have the data of its volumes: it runs there, or waits for them.
    #[serde(default)]
    pub data: BTreeSet<String>,
}

/// The flock, as this node knows it.
#[must_use]
pub fn flock(node: &Node) -> Flock {
    let view = node.view();
    let mut nodes: Vec<FlockNode> = view
        .nodes()
        .keys()
        .filter(|id| !node.gossip().roster().is_removed(**id))
        .filter_map(|id| of_node(node, *id))
        .collect();
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    let services = view.services().keys().filter_map(|key| of_service(node, key)).collect();
    Flock { nodes, services }
}

fn of_node(node: &Node, id: NodeId) -> Option<FlockNode> {
    let view = node.view();
    let known = view.nodes().get(&id)?;
    let header = known.header.as_deref()?;
    let orders = view.orders_of(id);
    Some(FlockNode {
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

fn of_service(node: &Node, key: &ServiceKey) -> Option<FlockService> {
    let view = node.view();
    let mut service = Service::clone(&view.services().get(key)?.service);
    service.spec.environment.clear();
    if let Some(Probe::Command(argv)) = service.spec.health.as_mut().map(|check| &mut check.probe) {
        argv.clear();
    }
    for constraint in &mut service.spec.constraints {
        // Who reads this may put all stacks into one.
        if let Some(volume) = constraint.data().map(|volume| VolumeName::meant(volume, &key.stack)) {
            *constraint = Constraint::on_data(&volume.0);
        }
    }
    if let Workload::Docker(_) = service.spec.workload {
        // The number is inside the container, which is left out.
        service.spec.ports.iter_mut().for_each(|port| port.target = None);
    }
    service.spec.workload = Workload::Exec(Exec { argv: Vec::new(), working_dir: None, user: None });
    let running = view.of_service(key).filter(|(_, _, alloc)| alloc.phase.is_live());
    let place = |owner: NodeId| published_name(view, owner).map(ToString::to_string);
    let (mut on, mut nodes) = (BTreeMap::new(), Vec::new());
    for (owner, _, alloc) in running {
        match (alloc.replica.slot, place(owner)) {
            (Slot::Number(number), Some(name)) => drop(on.insert(number, name)),
            (Slot::Node(_), Some(name)) => nodes.push(name),
            (Slot::Run(..), _) | (_, None) => {}
        }
    }
    let wanted = service.mode.count().map_or(usize::MAX, |count| usize::try_from(count).unwrap_or(usize::MAX));
    let homes = service.spec.data(&key.stack).filter_map(|volume| view.volumes().get(&volume));
    let data = homes.filter(|_| !service.mode.is_global()).map(|home| home_name(view, home.node)).collect();
    let over = super::done(node, key, view.services().get(key)?, wanted).is_some();
    Some(FlockService {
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
