//! One service: each theme is read on its own, then what belongs together is held against each other.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use dunlin_gossip::limits::MAX_SPEC;
use dunlin_gossip::model::{
    ContainerOption, HealthCheck, Mode, Naming, PortRange, Prefer, Probe, RolloutPolicy, Service, ServiceSpec,
    UpdateOrder, Workload,
};
use dunlin_gossip::wire::codec;

use super::depends::Order;
use super::networks::Networks;
use super::placing::Places;
use super::ports::{Context, Port, Span, address_constraints, expose, host_ips, ports, service_range};
use super::volumes::{self, Declared};
use super::{deploy, environment, health, job, labels, limits, naming, placing, rollout, schedule, workload};
use crate::interpolate::Variables;
use crate::problem::Log;
use crate::schema::{self, Fields};
use crate::tree::Node;
use crate::value::{Member, Value, quoted};

/// Keys that stand for an image. A service that has one of them and no image is refused, and is no process.
const IMAGE_SOURCES: [&str; 3] = ["build", "extends", "provider"];

/// A service and where its ports were written, for comparison across services.
#[derive(Debug)]
pub(crate) struct Read {
    pub(crate) service: Service,
    /// The file states the number of replicas.
    pub(crate) has_count: bool,
    pub(crate) ports: Vec<Port>,
    pub(crate) rollout: RolloutPolicy,
    pub(crate) places: Places,
}

/// The variables, and the file's volumes, dependencies and networks.
pub(crate) type Given<'a> = (Variables<'a>, &'a Declared, &'a Order<'a>, &'a Networks<'a>);

/// What `x-dunlin` says.
struct Dunlin {
    health: Option<HealthCheck>,
    priority: i32,
    prefer: Prefer,
    naming: Naming,
}

/// Reads a service. None if it is too broken to be one; the log says why.
pub(crate) fn service(member: &Member<'_>, file: Given<'_>, log: &mut Log<'_>) -> Option<Read> {
    let (given, declared, order, networks) = file;
    let fields = Fields::read(&schema::SERVICE, &member.value, log)?;
    let dunlin_fields = fields.get("x-dunlin").and_then(|v| Fields::read(&schema::DUNLIN, v, log));
    let dunlin_check = dunlin_fields.as_ref().and_then(|f| f.get("healthcheck"));
    let mut workload = workload::workload(member, &fields, has_refused_image(&member.value), log);
    let on_data = volumes::volumes(&fields, declared, workload.as_mut(), log);
    let is_on_host = workload.as_ref().is_some_and(Workload::is_on_host_network);
    let context = Context {
        is_exec: fields.get("image").is_none() && !has_refused_image(&member.value),
        has_host_network: is_on_host && fields.get("image").is_some(),
        has_http_check: dunlin_check.is_some_and(health::asks_for_http),
    };
    let ports = reached(&fields, dunlin_fields.as_ref(), context, log);
    let dunlin = dunlin(dunlin_fields.as_ref(), &ports, log);
    let compose_check = fields.get("healthcheck").and_then(|v| health::compose(v, log));
    if let (Some(_), Some(at)) = (fields.get("healthcheck"), dunlin_check) {
        at.error(log, "the service has two health checks", "keep one of 'healthcheck' and 'x-dunlin.healthcheck'");
    }
    let told = if context.is_exec { environment::told(&ports) } else { BTreeMap::new() };
    let environment =
        fields.get("environment").map(|v| environment::environment(v, given, &told, workload.as_mut(), log));
    let deploy_fields = fields.get("deploy").and_then(|v| Fields::quiet(&schema::DEPLOY, v));
    let mut places = Places::default();
    let (mut placing, more) = placing::placing(&fields, dunlin_fields.as_ref(), workload.as_mut(), &mut places, log);
    let cron = dunlin_fields.as_ref().and_then(|f| f.get("schedule")).map(|v| schedule::schedule(v, log));
    let mut deploy = deploy::deploy(&fields, cron, order.is_awaited_to_end(member.name), log);
    job::job(&fields, deploy_fields.as_ref(), dunlin_fields.as_ref(), &mut deploy, log);
    reserve_pids(&mut placing.further.pids, deploy.demand.pids_limit, dunlin_fields.as_ref(), log);
    let (port_ranges, local_ports) = ranges_and_local_ports(&ports);
    let of_deploy = deploy_fields.as_ref().and_then(|f| f.get("labels"));
    let labels = labels::labels(&ports, fields.get("labels"), of_deploy, log);
    let constraints = deploy.constraints.into_iter().chain(more).chain(on_data).chain(address_constraints(&ports));
    let (constraints, depends_on) = (places.note_constraints(constraints), order.depends_on(member.name));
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
        naming: dunlin.naming,
        depends_on,
        networks: networks.of_service(member.name, &fields, deploy_fields.as_ref(), log),
        ..ServiceSpec::bare(workload?)
    };
    if !is_short(&spec, member, log) {
        return None;
    }
    limits::check_against_limits(&fields, &spec, log);
    let service = Service { mode: deploy.mode, spec };
    lone(dunlin_fields.as_ref(), &service, &rollout, log);
    beside_itself(deploy_fields.as_ref(), &service, &rollout, log);
    Some(Read { service, has_count: deploy.has_count, ports, rollout, places })
}

/// The ports at which others reach a service.
fn reached(fields: &Fields<'_>, dunlin: Option<&Fields<'_>>, context: Context, log: &mut Log<'_>) -> Vec<Port> {
    let mut ports = fields.get("ports").map(|v| ports(v, context, log)).unwrap_or_default();
    if let Some(range) = dunlin.and_then(|f| f.get("ports")) {
        service_range(range, &mut ports, log);
    }
    if let Some(value) = fields.get("expose") {
        expose(value, log);
    }
    ports
}

/// Reserves the limit of processes where the file reserves none, and refuses a reservation above the limit.
fn reserve_pids(reserved: &mut u64, limit: u64, dunlin: Option<&Fields<'_>>, log: &mut Log<'_>) {
    if *reserved == 0 {
        *reserved = limit;
    } else if let (true, Some(at)) = (limit > 0 && *reserved > limit, dunlin.and_then(|f| f.get("pids"))) {
        at.error(log, "more is reserved than the limit allows", "raise the limit, or reserve less");
    }
}

/// The port ranges, and the indexes of the ports that are open to their own host only.
fn ranges_and_local_ports(ports: &[Port]) -> (Vec<PortRange>, Vec<u32>) {
    let (mut ranges, mut local) = (Vec::new(), Vec::new());
    for (number, port) in (0..).zip(ports) {
        let range = |Span { first, last }| PortRange { port: number, first, last };
        ranges.extend(port.range.map(range));
        local.extend(port.is_local.then_some(number));
    }
    (ranges, local)
}

/// True if something stands for an image and is refused, be it an `image` that names none.
fn has_refused_image(service: &Value<'_>) -> bool {
    let is_refused = |key: &str, value: &Node| IMAGE_SOURCES.contains(&key) || (key == "image" && value.is_null());
    service.node.entries().iter().any(|entry| is_refused(&entry.key, &entry.value))
}

fn dunlin(fields: Option<&Fields<'_>>, ports: &[Port], log: &mut Log<'_>) -> Dunlin {
    let get = |key: &str| fields.and_then(|f| f.get(key));
    Dunlin {
        health: get("healthcheck").and_then(|v| health::dunlin(v, ports, log)),
        priority: get("priority").and_then(|v| priority(v, log)).unwrap_or(0),
        prefer: partition(get("partition"), get("prefer"), log),
        naming: get("dns_ttl").and_then(|v| naming::naming(v, log)).unwrap_or_default(),
    }
}

/// Which claim stays, which `partition: majority` decides as well.
fn partition(partition: Option<&Value<'_>>, stated: Option<&Value<'_>>, log: &mut Log<'_>) -> Prefer {
    let preferred = stated.and_then(|v| prefer(v, log));
    let remedy = "write majority (one at most runs, and none without a majority) or available, which is the default";
    let asks = match partition.and_then(|v| Some((v, v.text(log, remedy)?))) {
        Some((_, "majority")) => true,
        Some((_, "available")) | None => false,
        Some((value, other)) => {
            value.error(log, format!("{} is no choice for partitions", quoted(other)), remedy);
            false
        }
    };
    if asks && let (Some(Prefer::Old), Some(at)) = (preferred, stated) {
        at.error(log, "with partition: majority the newer claim stays", "remove prefer: old; majority implies new");
    }
    if asks { Prefer::Majority } else { preferred.unwrap_or(Prefer::Ready) }
}

/// What cannot go together with `partition: majority`.
fn lone(fields: Option<&Fields<'_>>, service: &Service, rollout: &RolloutPolicy, log: &mut Log<'_>) {
    let stated = fields.and_then(|fields| fields.get("partition"));
    let Some(partition) = stated.filter(|_| service.spec.prefer == Prefer::Majority) else { return };
    if service.mode == Mode::Global {
        partition.error(log, "a global service runs once on each node, where no majority decides", "remove the key");
    }
    if service.mode.job().is_some() {
        let what = "what runs to completion is done at least once, and where nodes cannot hear each other twice";
        partition.error(log, what, "remove the key, and let the work tell its runs apart by DUNLIN_EPOCH");
    }
    if [rollout.update.order, rollout.rollback.order].contains(&UpdateOrder::StartFirst) {
        let what = "of what one at most may run, none can start before the other has stopped";
        partition.error(log, what, "write order: stop-first in update_config and rollback_config, or remove the key");
    }
    if matches!(&service.spec.workload, Workload::Docker(image) if image.options.contains(&ContainerOption::HostPid)) {
        let what = "what sees its host's processes cannot be told from these, so that its guard could not end it";
        partition.error(log, what, "remove 'pid', or this key");
    }
    if service.spec.workload.options().iter().any(|option| matches!(option, ContainerOption::PidOf(_))) {
        let what = "a guard cannot end a container that shares the PID namespace of another";
        partition.error(log, what, "remove 'pid', or this key");
    }
}

/// A global service that publishes a port has it once on each host: no revision of it can start beside another.
fn beside_itself(deploy: Option<&Fields<'_>>, service: &Service, rollout: &RolloutPolicy, log: &mut Log<'_>) {
    if service.mode != Mode::Global || service.spec.ports.iter().all(|port| port.published.is_none()) {
        return;
    }
    for (key, policy) in [("update_config", &rollout.update), ("rollback_config", &rollout.rollback)] {
        let fields = deploy.and_then(|f| f.get(key)).and_then(|v| Fields::quiet(&schema::UPDATE, v));
        let stated = fields.as_ref().and_then(|fields| fields.get("order"));
        if let Some(at) = stated.filter(|_| policy.order == UpdateOrder::StartFirst) {
            let what =
                "a global service has its port once on each host, so that none can start before the other has stopped";
            at.error(log, what, "write stop-first, or leave the published port out");
        }
    }
}

fn priority(value: &Value<'_>, log: &mut Log<'_>) -> Option<i32> {
    let remedy = "write a whole number; higher goes first, and 0 is the default";
    let text = value.scalar(log, "a whole number", remedy)?;
    let found = text.parse().ok();
    if found.is_none() {
        value.wrong(log, "a whole number", remedy);
    }
    found
}

fn prefer(value: &Value<'_>, log: &mut Log<'_>) -> Option<Prefer> {
    let remedy = "write new or old, or leave it out";
    match value.text(log, remedy)? {
        "new" => Some(Prefer::New),
        "old" => Some(Prefer::Old),
        other => {
            value.error(log, format!("{} is no preference", quoted(other)), remedy);
            None
        }
    }
}

/// True if a specification's texts fit into a record.
fn is_short(spec: &ServiceSpec, member: &Member<'_>, log: &mut Log<'_>) -> bool {
    let size = size(spec);
    if size > MAX_SPEC {
        let what = format!("the texts of this service have {size} bytes, more than the {MAX_SPEC} that a record holds");
        log.error(member.mark, &member.value.path, what, "put long values into files of the image");
    }
    size <= MAX_SPEC
}

/// Bytes of all texts of a specification.
fn size(spec: &ServiceSpec) -> usize {
    let list = |words: &[alloc::string::String]| words.iter().map(|w| w.len() + 2).sum::<usize>();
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
    let labels: usize = spec.labels.iter().map(|(key, value)| key.len() + value.len() + 4).sum();
    // The name, and what is said of it with a revision.
    let awaited: usize = spec.depends_on.iter().map(|next| next.service.as_str().len() + 14).sum();
    let placement = constraints + affinities + devices + of_nodes;
    workload + probe + environment + ports + placement + labels + awaited + codec::encode(&spec.networks).len()
}
