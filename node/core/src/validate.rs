//! Validates a deploy. A stack that no cluster could ever run is refused as a whole, before anything is written.
//!
//! An obstacle that may go away (a larger node joins, a node gets a label or an engine) is only a warning. The replicas
//! then wait and show the reason.

pub mod cluster_size;
pub mod contradictions;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::limits::{MAX_REPLICAS, MAX_SERVICES};
use dunlin_gossip::model::{
    Affinity, Constraint, ContainerOption, Dependency, DnsPolicy, DriverKind, ExtraResources, Mode, ReplicaKey,
    Resources, RestartCondition, RolloutPolicy, Service, ServiceKey, ServiceName, ServiceSpec, Slot, StackName,
    StartCondition, UpdateOrder, Workload,
};
use dunlin_gossip::time::Duration;
use dunlin_placement as placement;
use dunlin_placement::{Candidate, HeldPorts, Misfit, WaitingReplica, device};

use crate::contract::{Rejection, StackRejection};
use crate::dates::{Dates, is_ever_due};
use crate::text::{bytes, cpus};
use crate::{network, view};

/// Finds all errors of a stack that do not depend on the nodes.
pub(crate) fn check(stack: &StackName, services: &BTreeMap<ServiceName, Service>) -> Result<(), Rejection> {
    let mut errors = Vec::new();
    if services.len() > MAX_SERVICES {
        errors.push(StackRejection::TooManyServices { count: services.len() });
    }
    for found in contradictions::find_contradictions(Some(stack), services) {
        let key = key_of(stack, &found.service);
        errors.push(StackRejection::Contradiction { key, what: found.what, remedy: found.remedy });
    }
    for (name, service) in services {
        let key = key_of(stack, name);
        errors.extend(replicas(&key, service.mode).err());
        check_command_and_ports(&key, &service.spec, &mut errors);
        job(&key, service, &mut errors);
    }
    Rejection::check(errors)
}

/// The warnings about a valid service: why it may not run on these nodes, or not as its author expects.
pub(crate) fn warnings(key: &ServiceKey, service: &Service, nodes: &[Candidate<'_>]) -> Vec<String> {
    let mut warnings = Vec::new();
    if service.mode.job().is_some() && service.mode.count() == Some(0) {
        warnings.push(match service.mode.cron() {
            None => format!("{key}: a job with 0 replicas completes at once"),
            Some(_) => format!("{key}: no run starts while it has no replicas; scale it up to resume"),
        });
    }
    warn_if_unplaceable(key, &service.spec, nodes, &mut warnings);
    if !network::warnings::is_everywhere(nodes) {
        warn_if_no_address(key, service, &mut warnings);
    }
    warnings
}

fn key_of(stack: &StackName, service: &ServiceName) -> ServiceKey {
    ServiceKey { stack: stack.clone(), service: service.clone() }
}

/// Validates the rollout policies, and returns their warnings.
pub(crate) fn rollouts(
    stack: &StackName,
    services: &BTreeMap<ServiceName, Service>,
    policies: &BTreeMap<ServiceName, RolloutPolicy>,
    nodes: &[Candidate<'_>],
) -> Result<Vec<String>, Rejection> {
    let canaries = |(name, policy): (&ServiceName, &RolloutPolicy)| {
        let key = key_of(stack, name);
        let count = policy.canary.map(|canary| canary.count)?;
        match services.get(name).map(|service| service.mode) {
            None => Some(StackRejection::PolicyWithoutService { key }),
            Some(Mode::Global) => Some(StackRejection::GlobalWithCanaries { key }),
            Some(Mode::Job(_) | Mode::GlobalJob(_) | Mode::Cron(_)) => Some(StackRejection::JobWithCanaries { key }),
            Some(Mode::Replicated(n)) if count > n => Some(StackRejection::TooManyCanaries { key, count, replicas: n }),
            Some(Mode::Replicated(_)) => None,
        }
    };
    let starts_first =
        |policy: &RolloutPolicy| [policy.update.order, policy.rollback.order].contains(&UpdateOrder::StartFirst);
    let orders = |(name, policy): (&ServiceName, &RolloutPolicy)| {
        let key = key_of(stack, name);
        let service = services.get(name).filter(|service| service.mode == Mode::Global && starts_first(policy))?;
        binds_a_port(&key, &service.spec, nodes).then_some(StackRejection::GlobalStartsFirst { key })
    };
    Rejection::check(policies.iter().filter_map(canaries).chain(policies.iter().filter_map(orders)))?;
    let has_data = |name: &ServiceName| services.get(name).is_some_and(|s| s.spec.data(stack).next().is_some());
    let stop_first = policies.iter().filter(|(name, policy)| starts_first(policy) && has_data(name));
    let warning = |(name, _): (&ServiceName, &RolloutPolicy)| {
        format!("{stack}/{name} has its data in a volume, so a replica's old process stops before the new one starts")
    };
    let mut warnings: Vec<String> = stop_first.map(warning).collect();
    for (name, _) in policies.iter().filter(|(name, policy)| starts_first(policy) && !has_data(name)) {
        if services.get(name).is_some_and(placement::is_bound_to_group) {
            warnings.push(format!("{stack}/{name} talks through its host, so it stops before its new version starts"));
        }
    }
    Ok(warnings)
}

/// True if a replica would have a fixed port to itself on some node that can run it.
fn binds_a_port(key: &ServiceKey, spec: &ServiceSpec, nodes: &[Candidate<'_>]) -> bool {
    let binds_all = |node: &Candidate<'_>| node.header.ingress.is_none() && fits_empty(key, spec, node);
    placement::ports::find_exclusive_port(spec).is_some()
        || (!spec.cluster_ports.is_empty() && nodes.iter().any(binds_all))
}

/// Checks a number of replicas.
pub(crate) fn replicas(key: &ServiceKey, mode: Mode) -> Result<(), StackRejection> {
    match mode.count() {
        Some(n) if n > MAX_REPLICAS => Err(StackRejection::TooManyReplicas { key: key.clone(), count: n }),
        Some(_) | None => Ok(()),
    }
}

/// Validates a job or a cron service.
fn job(key: &ServiceKey, service: &Service, errors: &mut Vec<StackRejection>) {
    let Some(job) = service.mode.job() else { return };
    if service.spec.restart.condition == RestartCondition::Any {
        errors.push(StackRejection::JobRestartsAlways { key: key.clone() });
    }
    if job.timeout == Some(Duration::ZERO) {
        errors.push(StackRejection::ZeroTimeout { key: key.clone() });
    }
    if service.mode.is_global() && job.parallelism > 0 {
        errors.push(StackRejection::GlobalJobWithParallelism { key: key.clone() });
    }

    let Some(cron) = service.mode.cron() else { return };
    if Dates::of(cron).is_none() {
        errors.push(StackRejection::UnknownTimeZone { key: key.clone(), zone: cron.zone.to_string() });
    } else if !is_ever_due(&cron.calendar) {
        errors.push(StackRejection::NeverDue { key: key.clone(), calendar: cron.calendar.to_string() });
    }
}

/// Validates the DNS TTLs of new services. Earlier releases have accepted longer TTLs, and those services keep theirs.
pub(crate) fn naming(stack: &StackName, services: &BTreeMap<ServiceName, Service>) -> Result<(), Rejection> {
    let ttls = services.iter().map(|(name, service)| (name, service.spec.naming.ttl));
    let longer = ttls.filter(|(_, ttl)| *ttl > DnsPolicy::MAX_TTL);
    let error =
        |(name, ttl): (&ServiceName, u32)| StackRejection::TtlTooLong { key: key_of(stack, name), seconds: ttl };
    Rejection::check(longer.map(error))
}

/// Validates the `depends_on` of a stack's new services. A dependency that can never be met would block forever.
pub(crate) fn order(
    stack: &StackName,
    services: &BTreeMap<ServiceName, Service>,
    is_new: impl Fn(&ServiceName) -> bool,
) -> Result<(), Rejection> {
    let mut errors = Vec::new();
    for (name, service) in services.iter().filter(|(name, _)| is_new(name)) {
        for Dependency { service: first, until, .. } in &service.spec.depends_on {
            let mode = services.get(first).map(|service| service.mode);
            let key = key_of(stack, name);
            let first = first.clone();
            errors.push(match mode {
                _ if first == *name => StackRejection::DependsOnItself { key },
                None => StackRejection::DependsOnUnknown { key, first },
                Some(Mode::Cron(_)) => StackRejection::DependsOnCron { key, first },
                Some(Mode::Replicated(_) | Mode::Global) if *until == StartCondition::Finished => {
                    StackRejection::DependsOnEndOfService { key, first }
                }
                Some(_) if needs(stack, services, &first, name) => StackRejection::DependencyCycle { key, first },
                Some(_) => continue,
            });
        }
    }
    Rejection::check(errors)
}

/// True if a service cannot start before another, because of a chain of dependencies and hard affinities.
fn needs(
    stack: &StackName,
    services: &BTreeMap<ServiceName, Service>,
    service: &ServiceName,
    other: &ServiceName,
) -> bool {
    let mut seen = BTreeSet::new();
    let mut open = Vec::from([service]);
    while let Some(next) = open.pop() {
        if next == other {
            return true;
        }
        let Some(next) = services.get(next).filter(|_| seen.insert(next)) else { continue };
        let is_own = |near: &&Affinity| near.stack.as_ref().is_none_or(|of| of == stack);
        let near = next.spec.placing.affinities.iter().filter(|near| !near.anti && near.weight.is_none());
        open.extend(near.filter(is_own).map(|near| &near.service));
        open.extend(next.spec.depends_on.iter().map(|first| &first.service));
    }
    false
}

/// Validates a deploy that has a first wave.
pub(crate) fn staged(stack: &StackName, services: &BTreeMap<ServiceName, Service>) -> Result<(), Rejection> {
    let jobs = services.iter().filter(|(_, service)| service.mode.job().is_some());
    Rejection::check(jobs.map(|(name, _)| StackRejection::JobInWave { key: key_of(stack, name) }))
}

/// The warning that a first wave ignores `depends_on`.
pub(crate) fn unordered(services: &BTreeMap<ServiceName, Service>) -> Option<String> {
    let has_order = services.values().any(|service| !service.spec.depends_on.is_empty());
    has_order.then(|| "the nodes of the first wave ignore 'depends_on' and start all services at once".to_string())
}

fn check_command_and_ports(key: &ServiceKey, spec: &ServiceSpec, errors: &mut Vec<StackRejection>) {
    if let Workload::Exec(exec) = &spec.workload
        && exec.argv.is_empty()
    {
        errors.push(StackRejection::EmptyCommand { key: key.clone() });
    }
    let mut fixed = BTreeSet::new();
    let mut names = BTreeSet::new();
    for port in &spec.ports {
        if let Some(number) = port.published
            && !fixed.insert((port.protocol, number))
        {
            errors.push(StackRejection::DuplicatePort { key: key.clone(), number, protocol: port.protocol });
        }
        if !names.insert(port.name.as_str()) {
            errors.push(StackRejection::DuplicatePortName { key: key.clone(), name: port.name.to_string() });
        }
    }
}

/// Warns if a service's DNS name has no addresses because other nodes reach none of its ports.
fn warn_if_no_address(key: &ServiceKey, service: &Service, warnings: &mut Vec<String>) {
    let spec = &service.spec;
    let all_local = (0..spec.ports.len()).all(|port| spec.is_local_port(port));
    // A container without a network of its own cannot publish a port.
    let cannot_publish =
        |option: &ContainerOption| matches!(option, ContainerOption::NetworkOf(_) | ContainerOption::NoNetwork);
    if !all_local || service.mode.job().is_some() || spec.workload.options().iter().any(cannot_publish) {
        return;
    }
    let why = if spec.ports.is_empty() { "it publishes no port" } else { "only its own host reaches its ports" };
    warnings.push(format!("{key}: {why}, so its name has no addresses; publish one under 'ports' if others need it"));
}

/// Warns if no node could run a service even when empty.
fn warn_if_unplaceable(key: &ServiceKey, spec: &ServiceSpec, nodes: &[Candidate<'_>], warnings: &mut Vec<String>) {
    let need = &spec.reservation;
    let largest = nodes.iter().fold(Resources::default(), |most, n| most.max_each(&n.header.allocatable));
    let known = warnings.len();
    if need.cpu_milli > largest.cpu_milli {
        warnings.push(format!(
            "{key}: reserves {} cpus, and the largest of {} nodes has {}; reserve less or add a larger node",
            cpus(need.cpu_milli),
            nodes.len(),
            cpus(largest.cpu_milli)
        ));
    }
    if need.memory_bytes > largest.memory_bytes {
        warnings.push(format!(
            "{key}: reserves {} of memory, and the largest of {} nodes has {}; reserve less or add a larger node",
            bytes(need.memory_bytes),
            nodes.len(),
            bytes(largest.memory_bytes)
        ));
    }
    warn_of_other_resources(key, spec, nodes, warnings);
    for constraint in &spec.constraints {
        if !nodes.iter().any(|node| meets(key, spec, constraint, node)) {
            warnings.push(format!("{key}: no node meets the constraint {constraint}; {}", offered(constraint, nodes)));
        }
    }
    let driver = spec.workload.driver();
    if !nodes.iter().any(|n| n.header.drivers.contains(&driver)) {
        warnings.push(format!("{key}: {}; its replicas wait until some node has one", Misfit::NoDriver(driver)));
    } else if !nodes.iter().any(|n| fits_empty(key, spec, n)) && warnings.len() == known {
        let closed = nodes.iter().find_map(|node| match misfit_on(key, spec, node) {
            Some(why @ (Misfit::HostFault(_) | Misfit::Drained | Misfit::Cordoned)) => {
                Some(format!("{} cannot start it, because {why}", node.header.name))
            }
            Some(_) | None => None,
        });
        let why = closed.unwrap_or_else(|| "no single node meets all constraints and is large enough".to_string());
        warnings.push(format!("{key}: {why}; its replicas wait"));
    }
}

/// Why a service could not run on a node even if the node were empty.
fn misfit_on(key: &ServiceKey, spec: &ServiceSpec, node: &Candidate<'_>) -> Option<Misfit> {
    let free = HeldPorts::default();
    let units = device::whole(&node.header.supply);
    let empty = Candidate { room: view::offered(node.header), units: &units, taken: &free, services: &[], ..*node };
    let replica = ReplicaKey { service: key.clone(), slot: Slot::Node(node.node) };
    placement::misfit(&WaitingReplica { replica: &replica, spec, refused_by: &[] }, &empty)
}

/// True if a service fits on the empty node. A cordon or a taint does not count if the service already runs there.
fn fits_empty(key: &ServiceKey, spec: &ServiceSpec, node: &Candidate<'_>) -> bool {
    match misfit_on(key, spec, node) {
        Some(Misfit::Cordoned | Misfit::Tainted(_)) => node.replicas_of(key) > 0,
        misfit => misfit.is_none(),
    }
}

fn meets(key: &ServiceKey, spec: &ServiceSpec, constraint: &Constraint, node: &Candidate<'_>) -> bool {
    let alone = ServiceSpec { constraints: Vec::from([constraint.clone()]), ..spec.clone() };
    !matches!(misfit_on(key, &alone, node), Some(Misfit::Constraint(_)))
        && !matches!(misfit_on(key, &alone, node), Some(Misfit::NoDriver(_)) if !meets_without_driver(key, &alone, node))
}

/// Checks constraints as if the node had all drivers, because placement reports a missing driver first.
fn meets_without_driver(key: &ServiceKey, spec: &ServiceSpec, node: &Candidate<'_>) -> bool {
    let mut header = node.header.clone();
    header.drivers = Vec::from([DriverKind::Exec, DriverKind::Docker]);
    let node = Candidate { header: &header, ..*node };
    !matches!(misfit_on(key, spec, &node), Some(Misfit::Constraint(_)))
}

/// Describes the values that the nodes have for an unmet constraint.
fn offered(constraint: &Constraint, nodes: &[Candidate<'_>]) -> String {
    if constraint.address().is_some() {
        return "a port's host_ip names that address: correct it, or leave it out".to_string();
    }
    let values: BTreeSet<String> = nodes
        .iter()
        .filter_map(|n| {
            let id = n.node.to_string();
            placement::attribute(&constraint.attribute, Some(&id), n.header).map(ToString::to_string)
        })
        .collect_set();
    if values.is_empty() {
        return format!("no node has {}; start agents with that label", constraint.attribute);
    }
    let shown: Vec<String> = values.iter().take(8).cloned().collect();
    let more = if values.len() > shown.len() { ", ..." } else { "" };
    format!("the nodes have {} = {}{more}", constraint.attribute, shown.join(", "))
}

/// Warns if no node has enough processes, disk or devices for a service.
fn warn_of_other_resources(key: &ServiceKey, spec: &ServiceSpec, nodes: &[Candidate<'_>], warnings: &mut Vec<String>) {
    let need = &spec.placing.further;
    let most = nodes.iter().fold(ExtraResources::default(), |most, n| most.max_each(&n.header.supply.further));
    let amounts = [("processes", need.pids, most.pids), ("bytes of disk", need.disk_bytes, most.disk_bytes)];
    for (what, need, most) in amounts {
        if need > most {
            warnings.push(format!("{key}: reserves {need} {what}, and no node has more than {most}; reserve less"));
        }
    }
    for request in &spec.placing.devices {
        let whole = |n: &Candidate<'_>| {
            let units = device::whole(&n.header.supply);
            device::choose(core::slice::from_ref(request), &n.header.supply, &units).is_some()
        };
        if !nodes.iter().any(whole) {
            let groups = nodes.iter().flat_map(|n| &n.header.supply.devices);
            let have: BTreeSet<String> =
                groups.map(|g| format!("{} {} {}", g.count, g.model, g.kind).replace("  ", " ")).collect_set();
            let have = have.into_iter().take(8).collect::<Vec<_>>().join(", ");
            let have = if have.is_empty() { "no node has devices".to_string() } else { format!("nodes have {have}") };
            warnings.push(format!(
                "{key}: no single node has {}; {have}; ask for less, or start an agent with --device",
                placement::request_text(request)
            ));
        }
    }
}
