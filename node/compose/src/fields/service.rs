//! Reads one service: first each group of keys by itself, then the checks that span several groups.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::limits::MAX_SPEC;
use dunlin_gossip::model::{
    ContainerOption, DnsPolicy, HealthCheck, Mode, PortRange, Prefer, Probe, RolloutPolicy, Service, ServiceSpec,
    UpdateOrder, Workload,
};
use dunlin_gossip::wire::codec;
use dunlin_routes::Declared;

use super::depends::Dependencies;
use super::networks::{Networks, cased_container_name};
use super::placement::RulePlaces;
use super::ports::{Port, PortContext, Span, address_constraints, expose, host_ips, ports, service_range};
use super::publish::publish_ports;
use super::volumes::{self, Declarations};
use super::{
    autoscale, copy_pause, deploy, dns_ttl, environment, health, http, job, labels, limits, placement, rollout,
    schedule, workload,
};
use crate::diagnostic::Log;
use crate::interpolate::Variables;
use crate::schema::{self, Fields};
use crate::tree::Node;
use crate::value::{Member, Value, quoted};

/// Keys that imply an image. A service with one of them and no image is refused, and is not treated as a process.
const IMAGE_SOURCES: [&str; 3] = ["build", "extends", "provider"];

/// A parsed service, with the positions needed for checks across services.
#[derive(Debug)]
pub(crate) struct ParsedService {
    pub(crate) service: Service,
    /// The file states the number of replicas.
    pub(crate) has_count: bool,
    /// The file states a restart policy.
    pub(crate) has_restart: bool,
    pub(crate) ports: Vec<Port>,
    pub(crate) rollout: RolloutPolicy,
    pub(crate) places: RulePlaces,
}

/// The variables, and the file's volumes, dependencies and networks.
pub(crate) type FileContext<'a> = (Variables<'a>, &'a Declarations, &'a Dependencies<'a>, &'a Networks<'a>);

/// The settings of a service's `x-dunlin` that no other module reads.
struct DunlinSettings {
    health: Option<HealthCheck>,
    priority: i32,
    prefer: Prefer,
    naming: DnsPolicy,
}

/// Reads a service. Logs an error and returns `None` if no specification can be built.
pub(crate) fn service(member: &Member<'_>, file: FileContext<'_>, log: &mut Log<'_>) -> Option<ParsedService> {
    let (given, declared, order, networks) = file;
    let fields = Fields::read(&schema::SERVICE, &member.value, log)?;
    let dunlin_fields = fields.get("x-dunlin").and_then(|v| Fields::read(&schema::DUNLIN, v, log));
    let dunlin_check = dunlin_fields.as_ref().and_then(|f| f.get("healthcheck"));
    let mut workload = workload::workload(member, &fields, has_refused_image(&member.value), log);
    let on_volume = volumes::volumes(&fields, declared, workload.as_mut(), log);
    let caches = volumes::caches(dunlin_fields.as_ref(), workload.as_ref(), log);
    let is_on_host = workload.as_ref().is_some_and(Workload::is_on_host_network);
    let context = PortContext {
        is_exec: fields.get("image").is_none() && !has_refused_image(&member.value),
        has_host_network: is_on_host && fields.get("image").is_some(),
        has_http_check: dunlin_check.is_some_and(health::has_http_probe),
    };
    let ports = read_ports(&fields, dunlin_fields.as_ref(), context, log);
    let dunlin = dunlin(dunlin_fields.as_ref(), member.value.node, &ports, log);
    let (compose_check, check_overrides) = health::compose(&fields, context.is_exec, log);
    if let (Some(_), Some(at)) = (fields.get("healthcheck"), dunlin_check) {
        at.error(log, "the service has two health checks", "keep one of 'healthcheck' and 'x-dunlin.healthcheck'");
    }
    let port_vars = if context.is_exec { environment::port_variables(&ports) } else { BTreeMap::new() };
    let environment =
        fields.get("environment").map(|v| environment::environment(v, given, &port_vars, workload.as_mut(), log));
    let deploy_fields = fields.get("deploy").and_then(|v| Fields::read_quietly(&schema::DEPLOY, v));
    let mut places = RulePlaces::default();
    let (mut placing, more) = placement::read(&fields, dunlin_fields.as_ref(), workload.as_mut(), &mut places, log);
    let cron = dunlin_fields.as_ref().and_then(|f| f.get("schedule")).map(|v| schedule::schedule(v, log));
    let is_awaited = order.is_awaited_to_end(member.name);
    let mut deploy = deploy::deploy(&fields, cron, is_awaited, log);
    job::job(&fields, deploy_fields.as_ref(), dunlin_fields.as_ref(), is_awaited && !context.is_exec, &mut deploy, log);
    reserve_pids(&mut placing.further.pids, deploy.demand.pids_limit, dunlin_fields.as_ref(), log);
    let (port_ranges, local_ports) = ranges_and_local_ports(&ports);
    let of_deploy = deploy_fields.as_ref().and_then(|f| f.get("labels"));
    let (mut labels, pre_start_for) = labels::labels(member.name, &ports, fields.get("labels"), of_deploy, log);
    labels.extend(dunlin_fields.as_ref().and_then(|f| workload::pinned_label(f, workload.as_ref()?, log)));
    labels.extend(http::read_x_ports(member.value.node));
    let routes = dunlin_fields.as_ref().and_then(|f| f.get("http"));
    let constraints = deploy.constraints.into_iter().chain(more).chain(on_volume).chain(address_constraints(&ports));
    let constraints = places.note_constraints(constraints);
    let depends_on = order.depends_on(member.name);
    let scaling = dunlin_fields.as_ref().and_then(|f| f.get("autoscale"));
    let autoscale = scaling.and_then(|v| autoscale::read(v, deploy.has_count, &mut deploy.mode, log));
    places.autoscale = scaling.map(Value::place);
    let rollout = rollout::rollout(deploy_fields.as_ref(), dunlin_fields.as_ref(), deploy.mode, log);
    let stop = workload::stop(&fields, context.is_exec, log);
    let spec = ServiceSpec {
        environment: environment.unwrap_or_default(),
        ports: ports.iter().map(|p| p.spec.clone()).collect(),
        health: dunlin.health.or(compose_check),
        restart: deploy.restart,
        stop,
        reservation: deploy.reservation,
        limits: deploy.limits,
        constraints,
        priority: dunlin.priority,
        prefer: dunlin.prefer,
        placing,
        pids_limit: deploy.demand.pids_limit,
        firm_cpu: deploy.demand.firm_cpu,
        firm_memory: deploy.demand.firm_memory,
        port_ranges,
        local_ports,
        host_ips: host_ips(&ports),
        labels,
        check_overrides,
        pre_start_for,
        naming: dunlin.naming,
        depends_on,
        networks: networks.of_service(member.name, &fields, deploy_fields.as_ref(), log),
        caches,
        copy_pause: dunlin_fields.as_ref().and_then(|f| copy_pause::read(f.get("copy_pause")?, log)),
        autoscale,
        cased_container_name: cased_container_name(member.name, &fields),
        http: routes.map(|v| http::read_routes(v, log)).unwrap_or_default(),
        ..ServiceSpec::bare(workload?)
    };
    if !fits_in_record(&spec, member, log) {
        return None;
    }
    limits::check_against_limits(&fields, &spec, log);
    let mut service = Service { mode: deploy.mode, spec };
    service.spec.routes_to_lowest_port = Declared::read(&service.spec).has_router_without_port();
    environment::read_port_variable(dunlin_fields.as_ref(), &mut service.spec, log);
    publish_ports(&mut service, &ports, dunlin_fields.as_ref().and_then(|f| f.get("publish")), log);
    if let Some(at) = routes.filter(|_| service.mode.job().is_some()) {
        at.error(log, "a job cannot have routes", "remove 'http', or let the service run all the time");
    }
    autoscale::check_canaries(scaling, &service, &rollout, log);
    check_majority(dunlin_fields.as_ref(), &service, &rollout, log);
    check_start_first(deploy_fields.as_ref(), &service, &ports, &rollout, log);
    Some(ParsedService {
        service,
        has_count: deploy.has_count,
        has_restart: deploy.has_restart,
        ports,
        rollout,
        places,
    })
}

/// Reads `ports`, `x-dunlin.ports` and `expose`.
fn read_ports(fields: &Fields<'_>, dunlin: Option<&Fields<'_>>, context: PortContext, log: &mut Log<'_>) -> Vec<Port> {
    let mut ports = fields.get("ports").map(|v| ports(v, context, log)).unwrap_or_default();
    if let Some(range) = dunlin.and_then(|f| f.get("ports")) {
        service_range(range, &mut ports, log);
    }
    if let Some(value) = fields.get("expose") {
        expose(value, log);
    }
    ports
}

/// Defaults the PID reservation to the PID limit, and refuses a reservation above the limit.
fn reserve_pids(reserved: &mut u64, limit: u64, dunlin: Option<&Fields<'_>>, log: &mut Log<'_>) {
    if *reserved == 0 {
        *reserved = limit;
    } else if limit > 0
        && *reserved > limit
        && let Some(at) = dunlin.and_then(|f| f.get("pids"))
    {
        at.error(log, "the reservation exceeds the limit", "raise the limit, or reserve less");
    }
}

/// The port ranges, and the indexes of the ports that are open to their own host only.
fn ranges_and_local_ports(ports: &[Port]) -> (Vec<PortRange>, Vec<u32>) {
    let mut ranges = Vec::new();
    let mut local = Vec::new();
    for (number, port) in (0..).zip(ports) {
        let range = |Span { first, last }| PortRange { port: number, first, last };
        ranges.extend(port.range.map(range));
        local.extend(port.is_local.then_some(number));
    }
    (ranges, local)
}

/// True if the service has a key that implies an image, or a null `image`. If that yields no image, the error is
/// reported at that key.
fn has_refused_image(service: &Value<'_>) -> bool {
    let is_refused = |key: &str, value: &Node| IMAGE_SOURCES.contains(&key) || (key == "image" && value.is_null());
    service.node.entries().iter().any(|entry| is_refused(&entry.key, &entry.value))
}

fn dunlin(fields: Option<&Fields<'_>>, service: &Node, ports: &[Port], log: &mut Log<'_>) -> DunlinSettings {
    let get = |key: &str| fields.and_then(|f| f.get(key));
    DunlinSettings {
        health: get("healthcheck").and_then(|v| health::dunlin(v, service, ports, log)),
        priority: get("priority").and_then(|v| priority(v, log)).unwrap_or(0),
        prefer: partition(get("partition"), get("prefer"), log),
        naming: get("dns_ttl").and_then(|v| dns_ttl::dns_policy(v, log)).unwrap_or_default(),
    }
}

/// Reads `partition` and `prefer`, which together decide which of two conflicting claims wins.
fn partition(partition: Option<&Value<'_>>, stated: Option<&Value<'_>>, log: &mut Log<'_>) -> Prefer {
    let preferred = stated.and_then(|v| prefer(v, log));
    let remedy = "write available (the default) or majority (at most one runs, and none without a majority)";
    let asks = match partition.and_then(|v| Some((v, v.text(log, remedy)?))) {
        Some((_, "majority")) => true,
        Some((_, "available")) | None => false,
        Some((value, other)) => {
            value.error(log, format!("{} is not a valid partition policy", quoted(other)), remedy);
            false
        }
    };
    if asks && let (Some(Prefer::Old), Some(at)) = (preferred, stated) {
        at.error(log, "prefer: old conflicts with partition: majority", "remove it: majority implies prefer: new");
    }
    if asks { Prefer::Majority } else { preferred.unwrap_or(Prefer::Ready) }
}

/// Refuses the settings that conflict with `partition: majority`.
fn check_majority(fields: Option<&Fields<'_>>, service: &Service, rollout: &RolloutPolicy, log: &mut Log<'_>) {
    let stated = fields.and_then(|fields| fields.get("partition"));
    let Some(partition) = stated.filter(|_| service.spec.prefer == Prefer::Majority) else { return };
    if service.mode == Mode::Global {
        partition.error(log, "a global service cannot use partition: majority", "remove the key");
    }
    if service.mode.job().is_some() {
        let what = "a job cannot use partition: majority, and may run twice during a partition";
        partition.error(log, what, "remove the key, and use DUNLIN_EPOCH to tell the runs apart");
    }
    if [rollout.update.order, rollout.rollback.order].contains(&UpdateOrder::StartFirst) {
        let what = "start-first conflicts with partition: majority, which never runs two instances at once";
        partition.error(log, what, "write order: stop-first in update_config and rollback_config, or remove the key");
    }
    if matches!(&service.spec.workload, Workload::Docker(image) if image.options.contains(&ContainerOption::HostPid)) {
        let what = "a guard cannot stop a container with 'pid: host', as partition: majority requires";
        partition.error(log, what, "remove 'pid', or this key");
    }
    if service.spec.workload.options().iter().any(|option| matches!(option, ContainerOption::PidOf(_))) {
        let what = "a guard cannot stop a container that shares the PID namespace of another";
        partition.error(log, what, "remove 'pid', or this key");
    }
}

/// Refuses `start-first` for a global service with a port that the old and the new replica cannot both have.
fn check_start_first(
    deploy: Option<&Fields<'_>>,
    service: &Service,
    ports: &[Port],
    rollout: &RolloutPolicy,
    log: &mut Log<'_>,
) {
    let shared = ports.iter().filter(|port| port.may_be_floating()).count() + service.spec.cluster_ports.len();
    if service.mode != Mode::Global || ports.iter().filter(|port| port.spec.published.is_some()).count() == shared {
        return;
    }
    for (key, policy) in [("update_config", &rollout.update), ("rollback_config", &rollout.rollback)] {
        let fields = deploy.and_then(|f| f.get(key)).and_then(|v| Fields::read_quietly(&schema::UPDATE, v));
        let stated = fields.as_ref().and_then(|fields| fields.get("order"));
        if let Some(at) = stated.filter(|_| policy.order == UpdateOrder::StartFirst) {
            let what = "start-first is impossible for a global service whose port is open on its own host only";
            at.error(log, what, "write stop-first, or leave the published port out");
        }
    }
}

fn priority(value: &Value<'_>, log: &mut Log<'_>) -> Option<i32> {
    let remedy = "write a whole number; higher wins, and the default is 0";
    let text = value.scalar(log, "a whole number", remedy)?;
    let found = text.parse().ok();
    if found.is_none() {
        value.type_error(log, "a whole number", remedy);
    }
    found
}

fn prefer(value: &Value<'_>, log: &mut Log<'_>) -> Option<Prefer> {
    let remedy = "write new or old, or leave it out";
    match value.text(log, remedy)? {
        "new" => Some(Prefer::New),
        "old" => Some(Prefer::Old),
        other => {
            value.error(log, format!("{} is not a valid preference", quoted(other)), remedy);
            None
        }
    }
}

/// True if the specification fits into a record. Logs an error if it does not.
fn fits_in_record(spec: &ServiceSpec, member: &Member<'_>, log: &mut Log<'_>) -> bool {
    let size = size(spec);
    if size > MAX_SPEC {
        let what = format!("the service definition has {size} bytes, and the limit is {MAX_SPEC}");
        log.error(member.mark, &member.value.path, what, "move long values into files in the image");
    }
    size <= MAX_SPEC
}

/// Estimates the size of a specification in bytes, from its variable-length parts.
fn size(spec: &ServiceSpec) -> usize {
    let list = |words: &[String]| words.iter().map(|w| w.len() + 2).sum::<usize>();
    let workload = match &spec.workload {
        Workload::Exec(exec) => {
            list(&exec.argv)
                + [&exec.working_dir, &exec.user].into_iter().flatten().map(|text| text.len()).sum::<usize>()
        }
        Workload::Docker(image) => {
            image.image.len()
                + [&image.entrypoint, &image.command].into_iter().flatten().map(|w| list(w)).sum::<usize>()
                + image.working_dir.as_ref().map_or(0, |d| d.len())
                + codec::encode(&image.options).len()
        }
    };
    let probe = match spec.health.as_ref().map(|h| &h.probe) {
        Some(Probe::Command(argv)) => list(argv),
        Some(Probe::Http { path, .. }) => path.len(),
        Some(Probe::Tcp { .. }) | None => 0,
    };
    let environment: usize = spec.environment.iter().map(|(k, v)| k.len() + v.len() + 4).sum();
    let ports: usize = spec.ports.iter().map(|p| p.name.len() + 10).sum();
    let constraints: usize = spec.constraints.iter().map(|c| c.attribute.len() + c.value.len() + 4).sum();
    let affinities: usize = spec.placing.affinities.iter().map(|a| a.label.as_ref().map_or(0, |l| l.len()) + 140).sum();
    let devices: usize = spec
        .placing
        .devices
        .iter()
        .map(|d| d.kind.len() + d.models.iter().map(|m| m.len() + 2).sum::<usize>() + 16)
        .sum();
    let of_nodes = spec.placing.spread.iter().chain(spec.placing.skews.iter().map(|skew| &skew.label));
    let of_nodes: usize = of_nodes.map(|label| label.len() + 8).sum();
    let labels: usize = spec.stored_labels().iter().map(|(key, value)| key.len() + value.len() + 4).sum();
    // Each dependency has a name, plus up to 14 bytes for its condition and revision.
    let awaited: usize = spec.depends_on.iter().map(|next| next.service.as_str().len() + 14).sum();
    let placement = constraints + affinities + devices + of_nodes;
    let extensions = codec::encode(&spec.networks).len() + list(&spec.caches) + list(&spec.http);
    workload + probe + environment + ports + placement + labels + awaited + extensions
}
