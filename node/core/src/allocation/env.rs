//! The environment variables that dunlin adds to those of a workload's specification.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::model::{AllocId, Allocation, NodeHeader, PortSpec, Protocol, ServiceSpec, Workload};

use crate::port_variable;

/// The complete environment. dunlin's variables override the specification's, except for a container's port variables:
/// they hold the container's inner ports, and its image may expect other values under the same names.
pub(crate) fn environment(
    id: AllocId,
    record: &Allocation,
    spec: &ServiceSpec,
    header: &NodeHeader,
) -> BTreeMap<String, String> {
    let mut env = spec.environment.clone();
    let mut set = |key: &str, value: String| {
        env.insert(key.to_string(), value);
    };
    set("DUNLIN_NODE", header.name.to_string());
    set("DUNLIN_STACK", record.replica.service.stack.to_string());
    set("DUNLIN_SERVICE", record.replica.service.service.to_string());
    set("DUNLIN_REPLICA", record.replica.slot.to_string());
    set("DUNLIN_ALLOC", id.to_string());
    set("DUNLIN_EPOCH", record.epoch.0.to_string());
    set("DUNLIN_ADDRESS", header.service_address.to_string());
    let main_port = main_port(spec);
    for (index, port) in record.ports.iter().enumerate() {
        let first = (index == main_port).then(|| "PORT".to_string());
        for variable in first.into_iter().chain([PortSpec::variable(&port.name)]) {
            match spec.workload {
                Workload::Exec(_) => {
                    env.insert(variable, port.outer.to_string());
                }
                Workload::Docker(_) if port_variable::is_off(spec) => {}
                Workload::Docker(_) => {
                    env.entry(variable).or_insert_with(|| port.inner.to_string());
                }
            }
        }
    }
    let mut numbers: BTreeMap<String, String> = BTreeMap::new();
    for (kind, number) in device_numbers(record, header) {
        let text = numbers.entry(kind).or_default();
        let comma = if text.is_empty() { "" } else { "," };
        text.push_str(&alloc::format!("{comma}{number}"));
    }
    if spec.workload.has_engine_gpus() {
        // The claim's GPUs only show that the node has GPUs. The engine selects which ones the container gets.
        numbers.remove("gpu");
    }
    for (kind, numbers) in numbers {
        let upper = kind.chars().map(|c| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' });
        env.insert("DUNLIN_DEVICE_".chars().chain(upper).collect(), numbers.clone());
        if kind == "gpu" {
            // NVIDIA's container runtime reads the first variable. CUDA and ROCm read the others, which only a process
            // needs: a container sees just its own GPUs, renumbered. Values in the specification take precedence.
            env.entry("NVIDIA_VISIBLE_DEVICES".to_string()).or_insert_with(|| numbers.clone());
            if matches!(spec.workload, Workload::Exec(_)) {
                env.entry("CUDA_DEVICE_ORDER".to_string()).or_insert_with(|| "PCI_BUS_ID".to_string());
                for variable in ["CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES"] {
                    env.entry(variable.to_string()).or_insert_with(|| numbers.clone());
                }
            }
        }
    }
    env
}

/// The index of the port that `PORT` names. A program that reads it expects TCP. Services without cluster ports keep
/// the first port, because a service of an earlier version must not change before its next deploy.
fn main_port(spec: &ServiceSpec) -> usize {
    let first_tcp = spec.ports.iter().position(|port| port.protocol == Protocol::Tcp);
    first_tcp.filter(|_| !spec.cluster_ports.is_empty()).unwrap_or(0)
}

/// The port variables that the specification does not set. An image's own value overrides these, as in Docker Compose.
pub(crate) fn default_variables(record: &Allocation, spec: &ServiceSpec) -> BTreeSet<String> {
    let first = record.ports.first().map(|_| "PORT".to_string());
    let all = first.into_iter().chain(record.ports.iter().map(|port| PortSpec::variable(&port.name)));
    all.filter(|name| !spec.environment.contains_key(name)).collect_set()
}

/// The devices that a claim holds, each as its kind and its zero-based index among the node's devices of that kind.
pub(crate) fn device_numbers(record: &Allocation, header: &NodeHeader) -> Vec<(String, u32)> {
    let mut counts: BTreeMap<&str, u32> = BTreeMap::new();
    let holds = record.held.as_ref().map(|held| held.devices.as_slice()).unwrap_or_default();
    let mut numbers = Vec::new();
    for (unit, group) in header.supply.units().enumerate() {
        let number = counts.entry(group.kind.as_str()).or_default();
        if holds.iter().any(|hold| usize::try_from(hold.unit) == Ok(unit)) {
            numbers.push((group.kind.clone(), *number));
        }
        *number += 1;
    }
    numbers
}
