//! `x-dunlin.port_variable`: whether a container gets `PORT` and `PORT_<name>`.

use alloc::collections::BTreeMap;

use dunlin_gossip::model::{Service, ServiceKey, ServiceName, ServiceSpec, StackName};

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

/// Keeps the stored choice of each service without ports. It has no effect there, but `dunlin move-in` of 0.5.0 has
/// stored one, and dropping it would replace the container.
pub(crate) fn keep_choices(view: &View, stack: &StackName, services: &mut BTreeMap<ServiceName, Service>) {
    for (name, service) in services.iter_mut().filter(|(_, service)| service.spec.ports.is_empty()) {
        let key = ServiceKey { stack: stack.clone(), service: name.clone() };
        if view.last_written(&key).is_some_and(|(_, deployed)| is_off(&deployed.spec)) {
            choose(&mut service.spec, false);
        }
    }
}
