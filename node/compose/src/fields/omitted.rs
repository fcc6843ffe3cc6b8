//! Gives a container the behaviour that it has under Docker Compose where its file says nothing. A process keeps dunlin's.
//!
//! Each rule sets a field only where it makes a difference, because that gives a deployed service a new revision.

use alloc::collections::{BTreeMap, BTreeSet};

use dunlin_gossip::model::{
    CheckOverrides, Probe, RestartCondition, RolloutPolicy, Service, ServiceName, ServiceSpec, UpdatePolicy,
};

use crate::parse::Services;

/// The label by which the `autoheal` container of a Docker host knows what to restart.
const AUTOHEAL: &str = "autoheal";

/// Drops each `port_variable: true`, and returns the services that had it. A specification without a choice has the
/// variables, so adding the key to a deployed file changes no revision.
pub(crate) fn take_port_requests(services: &mut Services) -> BTreeSet<ServiceName> {
    let mut asking = BTreeSet::new();
    for (name, (service, _)) in services {
        if service.spec.port_variable.take_if(|is_on| *is_on).is_some() {
            asking.insert(name.clone());
        }
    }
    asking
}

/// Takes the times that each `healthcheck` with a `test` states, so that no step of `pre_start` runs for them.
pub(crate) fn take_stated_times(services: &mut Services) -> BTreeMap<ServiceName, CheckOverrides> {
    let mut stated = BTreeMap::new();
    for (name, (service, _)) in services {
        if service.spec.health.is_some()
            && let Some(times) = service.spec.check_overrides.take()
        {
            stated.insert(name.clone(), times);
        }
    }
    stated
}

/// Applies the rules to all containers of a file. Call it after the steps of `pre_start` are marked, since they run
/// again when the hash of their service changes.
pub(crate) fn apply_compose_defaults(
    services: &mut Services,
    port_requests: &BTreeSet<ServiceName>,
    stated_times: &BTreeMap<ServiceName, CheckOverrides>,
    without_restart: &BTreeSet<ServiceName>,
) {
    for (name, (service, policy)) in services {
        if service.spec.workload.image().is_none() {
            continue;
        }
        if !service.spec.ports.is_empty() && !port_requests.contains(name) {
            service.spec.port_variable = Some(false);
        }
        if service.mode.job().is_none() {
            service.spec.spares_only_replica = has_compose_check(&service.spec) && !asks_for_healing(&service.spec);
            service.spec.stops_for_jobs = stops_for_jobs(service, policy);
            if let Some(stated) = stated_times.get(name).filter(|stated| omits_time(&service.spec, stated)) {
                service.spec.check_overrides = Some(*stated);
            }
            if without_restart.contains(name) {
                // A node that does not know the flag reads `on-failure`, which does not repeat a success either.
                service.spec.restart.condition = RestartCondition::OnFailure;
                service.spec.restarts_only_server = true;
            }
        }
    }
}

fn has_compose_check(spec: &ServiceSpec) -> bool {
    spec.health.as_ref().is_some_and(|check| matches!(check.probe, Probe::Command(_)))
}

/// True if a `healthcheck` leaves a time to the image.
fn omits_time(spec: &ServiceSpec, stated: &CheckOverrides) -> bool {
    [stated.interval_ms, stated.timeout_ms, stated.start_period_ms, stated.retries.into()].contains(&0)
        || spec.workload.start_interval().is_none()
}

fn asks_for_healing(spec: &ServiceSpec) -> bool {
    spec.labels.get(AUTOHEAL).is_some_and(|value| value == "true")
}

/// True if a service waits for a job, and its file does not ask for old and new replicas side by side.
fn stops_for_jobs(service: &Service, policy: &RolloutPolicy) -> bool {
    service.spec.awaited_jobs().next().is_some() && policy.update == UpdatePolicy::default() && policy.canary.is_none()
}
