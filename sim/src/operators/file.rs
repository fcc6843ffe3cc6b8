//! The stack that operators deploy: the services and policies that a scenario's lines stand for.

use std::collections::BTreeMap;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::model::{
    ClusterPort, Cron, HealthCheck, Job, Mode, PortSpec, Prefer, Probe, Protocol, Resources, RestartCondition,
    RestartPolicy, RolloutPolicy, Service, ServiceKey, ServiceName, ServiceSpec, StackName, StopPolicy,
};
use dunlin_gossip::time::Duration;

use crate::scenario::{Scenario, ServiceLine};
use crate::world::queue::Nanos;
use crate::world::workload::Behaviour;

/// The number of a service's cluster port inside its containers.
const TARGET_PORT: u16 = 8_080;

/// The stack that scenarios deploy.
pub(crate) fn stack() -> StackName {
    StackName::new("sim").unwrap_or_else(|e| unreachable!("`sim` is a name: {e}"))
}

pub(crate) fn service_key(name: &str) -> Option<ServiceKey> {
    Some(ServiceKey { stack: stack(), service: ServiceName::new(name).ok()? })
}

/// The keys of a line's service: one in the scenario's stack, or else one in each of the stacks `sim-0`, `sim-1`, ...
pub(crate) fn list_keys(line: &ServiceLine, hosts: u32) -> Vec<ServiceKey> {
    let Some(key) = service_key(&line.name) else { return Vec::new() };
    let Some(count) = line.stacks else { return vec![key] };
    let stacks = (0..count.among(hosts)).filter_map(|number| StackName::new(&format!("sim-{number}")).ok());
    stacks.map(|stack| ServiceKey { stack, ..key.clone() }).collect()
}

/// The host that deploys one of the numbered stacks, and on which that begins.
pub(crate) fn find_first_host(stack: &StackName, hosts: u32) -> Option<u32> {
    Some(stack.as_str().strip_prefix("sim-")?.parse::<u32>().ok()? % hosts)
}

/// The service that a scenario line describes, at a version.
pub(crate) fn service(line: &ServiceLine, version: u64, replicas: u32) -> Service {
    let mut service = service_without_port(line, version, replicas);
    if let Some(published) = line.port {
        let spec = &mut service.spec;
        let port = u32::try_from(spec.ports.len()).unwrap_or(u32::MAX);
        spec.cluster_ports.push(ClusterPort { port, scope: line.publish, rank: 0 });
        let name = published.to_string();
        spec.ports.push(PortSpec {
            name,
            target: Some(TARGET_PORT),
            published: Some(published),
            protocol: Protocol::Tcp,
        });
    }
    service
}

fn service_without_port(line: &ServiceLine, version: u64, replicas: u32) -> Service {
    let behaviour = Behaviour { version, ..line.behaviour };
    if let Some(model) = &line.model {
        return service_from_model(model, &behaviour, replicas);
    }
    let is_job = behaviour.finish_ms > 0;
    let job = Job { completions: replicas, parallelism: line.parallelism, backoff_limit: u32::MAX, ..Job::default() };
    let mode = match line.cron {
        Some(cron) => Mode::Cron(Cron { job, ..cron }),
        None if is_job => Mode::Job(job),
        None => Mode::Replicated(replicas),
    };
    let condition = if is_job { RestartCondition::OnFailure } else { RestartCondition::Any };
    Service {
        mode,
        spec: ServiceSpec {
            ports: vec![PortSpec { name: "http".to_owned(), target: None, published: None, protocol: Protocol::Tcp }],
            health: Some(HealthCheck {
                probe: Probe::Http { port: "http".to_owned(), path: "/".to_owned() },
                interval: Duration::from_secs(2),
                timeout: Duration::from_secs(1),
                retries: 3,
                start_period: Duration::from_secs(5),
            }),
            restart: RestartPolicy {
                condition,
                delay: Duration::from_secs(1),
                max_attempts: None,
                window: Duration::from_secs(5),
            },
            stop: StopPolicy { signal: "SIGTERM".to_owned(), grace: Duration::from_secs(5) },
            reservation: behaviour.reserve,
            limits: Resources::default(),
            constraints: Vec::new(),
            priority: line.priority,
            prefer: if behaviour.is_exclusive { Prefer::Majority } else { Prefer::Ready },
            ..ServiceSpec::bare(behaviour.workload())
        },
    }
}

/// A service with the scenario's full specification, but with a simulated workload.
fn service_from_model(model: &Service, behaviour: &Behaviour, replicas: u32) -> Service {
    let mut service = model.clone();
    service.spec.workload = behaviour.workload();
    match &mut service.mode {
        Mode::Replicated(count) => *count = replicas,
        Mode::Job(job) | Mode::Cron(Cron { job, .. }) => job.completions = replicas,
        _ => {}
    }
    service
}

/// The stack's services at this version and time, and the replica count of each.
pub(crate) fn file(
    scenario: &Scenario,
    version: u64,
    at: Nanos,
    hosts: u32,
) -> (BTreeMap<ServiceName, Service>, BTreeMap<ServiceKey, u32>) {
    let mut services = BTreeMap::new();
    let mut counts = BTreeMap::new();
    for line in scenario.services.iter().filter(|line| line.stacks.is_none()) {
        let Some(key) = service_key(&line.name) else { continue };
        let replicas = line.replicas_at(at, hosts);
        services.insert(key.service.clone(), service(line, version, replicas));
        counts.insert(key, replicas);
    }
    if let Some(network) = &scenario.service_network {
        network.containerize(&mut services);
    }
    (services, counts)
}

/// The services of each numbered stack at this version.
pub(crate) fn list_numbered_stacks(
    scenario: &Scenario,
    version: u64,
) -> BTreeMap<StackName, BTreeMap<ServiceName, Service>> {
    let mut stacks: BTreeMap<StackName, BTreeMap<ServiceName, Service>> = BTreeMap::new();
    for line in scenario.services.iter().filter(|line| line.stacks.is_some()) {
        let service = service(line, version, line.replicas.among(scenario.hosts));
        for key in list_keys(line, scenario.hosts) {
            stacks.entry(key.stack).or_default().insert(key.service, service.clone());
        }
    }
    if let Some(network) = &scenario.service_network {
        for services in stacks.values_mut() {
            network.containerize(services);
        }
    }
    stacks
}

/// The rollout policies of the services that do not use the default.
pub(crate) fn policies(lines: &[ServiceLine], hosts: u32) -> BTreeMap<ServiceName, RolloutPolicy> {
    let policies = lines.iter().map(|line| (line, line.rollout_among(hosts)));
    let stated = policies.filter(|(_, policy)| *policy != RolloutPolicy::default());
    stated.filter_map(|(line, policy)| Some((service_key(&line.name)?.service, policy))).collect_map()
}
