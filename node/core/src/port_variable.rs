//! `x-dunlin.port_variable`: whether a container gets `PORT` and `PORT_<name>`.
//!
//! The choice outlasts the key. The file of a project that has moved in from Docker Compose has
//! no such key, and its next deploy must change nothing.

use alloc::collections::BTreeMap;

use dunlin_gossip::model::{Service, ServiceName, ServiceSpec, StackName};

use crate::view::View;

/// True if a service's containers get no port variables.
#[must_use]
pub fn is_off(spec: &ServiceSpec) -> bool {
    spec.port_variable == Some(false)
}

/// Makes the choice for a container that has made none. A process needs its variables to find its ports.
pub fn choose(spec: &mut ServiceSpec, is_on: bool) {
    if spec.workload.image().is_some() {
        spec.port_variable.get_or_insert(is_on);
    }
}

/// Turns the variables off for each container that has made no choice.
pub fn turn_off(services: &mut BTreeMap<ServiceName, Service>) {
    for service in services.values_mut() {
        choose(&mut service.spec, false);
    }
}

/// Turns the variables off for each service of a deploy that has made no choice and is deployed without them. A new
/// service goes without them if all containers of its stack do.
pub(crate) fn keep_choices(view: &View, stack: &StackName, services: &mut BTreeMap<ServiceName, Service>) {
    // A service's newest specification comes first.
    let mut deployed: BTreeMap<&ServiceName, bool> = BTreeMap::new();
    for (key, service) in view.deployed_specs() {
        if key.stack == *stack && service.spec.workload.image().is_some() {
            deployed.entry(&key.service).or_insert_with(|| is_off(&service.spec));
        }
    }

    let is_off_in_stack = !deployed.is_empty() && deployed.values().all(|is_off| *is_off);
    for (name, service) in services {
        if deployed.get(name).copied().unwrap_or(is_off_in_stack) {
            choose(&mut service.spec, false);
        }
    }
}
