//! Checks a deploy with `partition: majority`: refuses modes that cannot guarantee a single run.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use dunlin_gossip::model::{Mode, Prefer, Service, ServiceKey, ServiceName, StackName};

use crate::contract::{Rejection, StackRejection};

/// Checks the services that have `partition: majority`.
pub(crate) fn check(stack: &StackName, services: &BTreeMap<ServiceName, Service>) -> Result<(), Rejection> {
    let mut errors = Vec::new();
    for (name, service) in services.iter().filter(|(_, service)| service.spec.prefer == Prefer::Majority) {
        let key = ServiceKey { stack: stack.clone(), service: name.clone() };
        if service.mode.job().is_some() {
            errors.push(StackRejection::JobWithMajority { key: key.clone() });
        }
        if service.mode == Mode::Global {
            errors.push(StackRejection::GlobalWithMajority { key });
        }
    }
    Rejection::check(errors)
}
