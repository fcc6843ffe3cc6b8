//! Parses YAML into a scenario. Any error rejects the whole file, with its location, before anything runs.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use dunlin_gossip::model::{Mode, Resources, RolloutPolicy};

use super::churn::Churn;
use super::latency::latency;
use super::matrix::{Matrix, Unit};
use super::parse_action::timeline;
use super::yaml::{DefinedNames, Map, Reader, Value, document, no_files, parse_u32, value};
use super::{
    InitialOrders, Lifetime, Limits, MAX_HOSTS, NodeLine, Recorded, Scenario, ServiceLine, ServiceNetwork, Start,
    WaveLine, Zones, compose, lists, model, node, policy,
};
use crate::world::net::Conditions;
use crate::world::queue::{MS, Nanos};
use crate::world::workload::Behaviour;

const KEYS: &str = "name, about, hosts, nodes, start, zones, capacity, skew, drift-ppm, forget, rebalance, network, \
                    service-network, waves, compose, services, tasks, timeline, churn, settle, limits, end, faults-may-miss, recorded";

/// Parses a scenario that refers to no other files.
///
/// # Errors
/// Returns one line with the file, line and key, what is wrong, and what to write instead.
pub fn parse(file: &str, text: &str) -> Result<Scenario, String> {
    parse_with(file, text, &no_files)
}

/// Parses a scenario. `reader` loads each file that it refers to, and returns the resolved path and the content.
///
/// # Errors
/// Returns one line with the file, line and key, what is wrong, and what to write instead.
pub fn parse_with(file: &str, text: &str, reader: Reader<'_>) -> Result<Scenario, String> {
    let mut map = document(file, text, reader)?.check_keys(KEYS)?;
    let name = map.require("name")?.text()?;
    let about = map.require("about")?.text()?;
    let capacity = map.optional("capacity", Resources { cpu_milli: 8_000, memory_bytes: 16 << 30 }, resources)?;
    let zones = map.optional("zones", Zones::default(), Zones::read)?;
    let (hosts, nodes, zones) = hosts(&mut map, capacity, zones)?;
    let end_value = map.require("end")?;
    let mut services = map.optional("services", Vec::new(), service_lines)?;
    let waves = map.optional("waves", None, |v| WaveLine::read(v).map(Some))?;
    let asked = from_files(&mut map, hosts, &mut services)?;
    let known = Rc::new(DefinedNames {
        zones: node::zone_names(&nodes),
        services: services.iter().map(|line| line.name.clone()).collect(),
        hosts: node::host_names(&nodes),
    });
    let network =
        map.optional("network", Conditions::default(), |v| conditions(v.with_names(&known), Conditions::default()))?;
    let scenario = Scenario {
        name,
        about,
        hosts,
        start: map.optional("start", Start::Warm, |v| start(v, &nodes))?,
        zones,
        capacity,
        nodes,
        skew_ms: map.optional("skew", 0, |v| v.time())? / MS,
        drift_ppm: map.optional("drift-ppm", 0, |v| v.number())?.min(10_000),
        forget: map.optional("forget", None, |v| v.time().map(Some))?,
        rebalance: map.optional("rebalance", 0, |v| parse_u32(&v))?,
        service_network: map
            .optional("service-network", None, |v| ServiceNetwork::read(v.with_names(&known)).map(Some))?,
        waves: waves.or(asked),
        services,
        timeline: map.optional("timeline", Vec::new(), |v| timeline(v.with_names(&known), &network))?,
        network,
        churn: map.optional("churn", None, |v| Churn::parse(v).map(Some))?,
        settle: map.require("settle")?.time()?,
        limits: map.optional("limits", Limits::default(), Limits::read)?,
        end: end_value.time()?,
        may_miss: map.optional("faults-may-miss", false, |v| v.boolean())?,
        recorded: map.optional("recorded", None, |v| recorded(v).map(Some))?,
    };
    if scenario.quiet_from() + scenario.settle > scenario.end {
        return Err(end_value.error("must be at least `settle` after the last action and the last `from` or `to`"));
    }
    Ok(scenario)
}

/// True if `text` is a Compose file. Its `services` is a mapping, whereas a scenario's is a list.
#[must_use]
pub fn is_compose(text: &str) -> bool {
    let services = document("", text, &no_files).ok().and_then(|mut map| map.take("services"));
    services.is_some_and(|services| services.is_map())
}

/// Parses `hosts` and `nodes`. Returns the number of hosts, the entries of `nodes` and the zones.
fn hosts(map: &mut Map<'_>, usual: Resources, zones: Zones) -> Result<(u32, Vec<NodeLine>, Zones), String> {
    let stated = map.take("hosts");
    let Some(list) = map.take("nodes") else {
        let value = stated.map_or_else(|| map.require("hosts"), Ok)?;
        return Ok((host_count(&value)?, Vec::new(), zones));
    };
    let mut lines = if list.is_map() {
        lists::nodes(list.clone())?
    } else {
        list.items()?.into_iter().map(|v| NodeLine::read(v, usual)).collect::<Result<_, _>>()?
    };
    if lines.is_empty() {
        return Err(list.error("must list at least one host; omit it if all hosts are identical"));
    }
    node::assign_zones(&mut lines, &list)?;
    let (listed, letters) = node::totals(&lines, &list)?;
    if listed > MAX_HOSTS {
        return Err(list.error(&format!("must list at most {MAX_HOSTS} hosts")));
    }
    let hosts = stated.map_or(Ok(listed), |value| host_count(&value))?;
    Ok((hosts, lines, Zones { count: zones.count.max(letters), ..zones }))
}

fn host_count(value: &Value<'_>) -> Result<u32, String> {
    match parse_u32(value)? {
        0 => Err(value.error("must be at least 1")),
        hosts if hosts > MAX_HOSTS => Err(value.error(&format!("must be at most {MAX_HOSTS}"))),
        hosts => Ok(hosts),
    }
}

/// Adds the services of `tasks` and `compose` to `services`. Returns the Compose file's waves, if it has any.
fn from_files(map: &mut Map<'_>, hosts: u32, services: &mut Vec<ServiceLine>) -> Result<Option<WaveLine>, String> {
    let mut add = |lines: Vec<ServiceLine>, place: &Value<'_>| {
        if lines.iter().any(|line| services.iter().any(|other| other.name == line.name)) {
            return Err(place.error("has a service whose name this scenario already uses; rename one of them"));
        }
        services.extend(lines);
        Ok(())
    };
    if let Some(value) = map.take("tasks") {
        add(lists::tasks(value.clone())?, &value)?;
    }
    let Some(value) = map.take("compose") else { return Ok(None) };
    let (lines, waves) = compose::read(value.clone(), hosts)?;
    add(lines, &value)?;
    Ok(waves)
}

fn start(value: Value<'_>, nodes: &[NodeLine]) -> Result<Start, String> {
    match value.text().as_deref() {
        Ok("warm") => return Ok(Start::Warm),
        Ok("joined") => return Ok(Start::Joined),
        Ok("running") => return Ok(Start::Running),
        Ok(_) => return Err(value.error("must be `warm`, `joined`, `running`, or a mapping `cold: {within: 5s}`")),
        Err(_) => {}
    }
    let (word, inner) = value.map()?.single("cold")?;
    if word != "cold" {
        return Err(inner.error("is not known; write `warm`, `joined`, `running`, or `cold: {within: 5s}`"));
    }
    if nodes.iter().any(|line| line.ordered != InitialOrders::default()) {
        return Err(inner.error("cannot start with cordoned, drained or tainted nodes; use the timeline"));
    }
    let within = inner.map()?.check_keys("within")?.require("within")?.time()?;
    Ok(Start::Cold { within })
}

fn recorded(value: Value<'_>) -> Result<Recorded, String> {
    let mut map = value.map()?.check_keys("seed, trace-hash, breaks")?;
    let seed = map.require("seed")?.number()?;
    let trace_hash = map.require("trace-hash")?.text()?;
    let breaks = map.require("breaks")?.items()?.iter().map(Value::text).collect::<Result<_, _>>()?;
    Ok(Recorded { seed, trace_hash, breaks })
}

fn resources(value: Value<'_>) -> Result<Resources, String> {
    let mut map = value.map()?.check_keys("cpu-milli, memory")?;
    let cpu_milli = map.require("cpu-milli")?.number()?;
    let memory_bytes = map.require("memory")?.bytes()?;
    Ok(Resources { cpu_milli, memory_bytes })
}

pub(super) fn conditions(value: Value<'_>, before: Conditions) -> Result<Conditions, String> {
    let mut map = value.map()?.check_keys("latency, jitter, loss, duplicate, reorder, bandwidth")?;
    let (latency, pairs) = map.optional("latency", (before.latency, before.pairs), latency_table_or_matrix)?;
    Ok(Conditions {
        latency,
        pairs,
        jitter: map.optional("jitter", before.jitter, |v| v.time())?,
        loss: map.optional("loss", before.loss, |v| v.ratio())?,
        duplicate: map.optional("duplicate", before.duplicate, |v| v.ratio())?,
        reorder: map.optional("reorder", before.reorder, |v| v.ratio())?,
        bandwidth: map.optional("bandwidth", before.bandwidth, |v| v.rate())?,
    })
}

/// Parses `latency`: either one table for all pairs of hosts, or a recorded matrix.
fn latency_table_or_matrix(value: Value<'_>) -> Result<(Vec<Nanos>, Option<Arc<Matrix>>), String> {
    if !value.is_map() {
        return Ok((latency(value)?, None));
    }
    let mut map = value.map()?.check_keys("file, unit")?;
    let file = map.require("file")?;
    let unit = map.optional("unit", Unit::Milliseconds, |v| {
        let unit = Unit::named(&v.text()?);
        unit.ok_or_else(|| v.error("must be s, ms or us: the unit of the file's round trips"))
    })?;
    let (name, text) = file.file()?;
    let matrix = Matrix::read(&name, &text, unit, file.host_names())?;
    Ok((Conditions::default().latency, Some(Arc::new(matrix))))
}

/// Returns the behaviour of a service that overrides nothing.
pub(crate) const fn default_behaviour() -> Behaviour {
    Behaviour {
        version: 0,
        start_ms: 20,
        ready_ms: 50,
        crash_ms: 0,
        finish_ms: 0,
        hang_ms: 0,
        stop_ms: 5,
        fail_one_in: 0,
        bad_version: 0,
        is_exclusive: false,
        unchecked: false,
        reserve: Resources::DEFAULT_REQUEST,
        uses_milli: 0,
    }
}

/// The keys that set the behaviour of a service's processes.
pub(super) const TIMES: &str =
    "start, ready, crash-after, finish-after, hang-after, stop, fail-one-in, bad-version, uses-cpu-milli";

/// Takes the behaviour keys from a mapping. Missing keys get their values from `usual`.
pub(super) fn times(map: &mut Map<'_>, usual: Behaviour) -> Result<Behaviour, String> {
    let ready = map.take("ready");
    if let Some(ready) = ready.as_ref().filter(|_| usual.unchecked) {
        return Err(ready.error("has no effect: a service without a health check is ready as soon as it runs"));
    }
    let mut ms = |key: &str, default: u64| map.optional(key, default, |v| Ok(v.time()? / MS));
    let timed = Behaviour {
        start_ms: ms("start", usual.start_ms)?,
        crash_ms: ms("crash-after", usual.crash_ms)?,
        finish_ms: ms("finish-after", usual.finish_ms)?,
        hang_ms: ms("hang-after", usual.hang_ms)?,
        stop_ms: ms("stop", usual.stop_ms)?,
        ..usual
    };
    Ok(Behaviour {
        ready_ms: ready.map_or(Ok(usual.ready_ms), |v| Ok::<_, String>(v.time()? / MS))?,
        fail_one_in: map.optional("fail-one-in", usual.fail_one_in, |v| v.number())?,
        bad_version: map.optional("bad-version", usual.bad_version, |v| v.number())?,
        uses_milli: map.optional("uses-cpu-milli", usual.uses_milli, |v| v.number())?,
        ..timed
    })
}

/// Parses a list of services. It rejects duplicate names, because the later service would replace the earlier one.
fn service_lines(value: Value<'_>) -> Result<Vec<ServiceLine>, String> {
    let mut lines = Vec::new();
    let mut names = BTreeSet::new();
    for item in value.list()? {
        let line = service(item.clone())?;
        if !names.insert(line.name.clone()) {
            let name = item.map()?.require("name")?;
            return Err(name.error("is the name of an earlier service; rename one of them"));
        }
        lines.push(line);
    }
    Ok(lines)
}

pub(super) fn service(value: Value<'_>) -> Result<ServiceLine, String> {
    let mut map = value.map()?.check_keys(&format!(
        "name, replicas, on, from, to, spec, priority, partition, cpu-milli, memory, rollout, parallelism, schedule, \
         {TIMES}"
    ))?;
    let name_value = map.require("name")?;
    let name = name_value.text()?;
    dunlin_gossip::model::ServiceName::new(&name).map_err(|e| name_value.error(&e.to_string()))?;
    let on = map.optional("on", Vec::new(), |v| v.items()?.iter().map(parse_u32).collect())?;
    if let Some(spec) = map.take("spec") {
        let (service, rollout) = model::read(&spec)?;
        let line = model::line(&name, service, rollout);
        let replicas = map.optional("replicas", line.replicas, |v| v.count())?;
        let behaviour = times(&mut map, line.behaviour)?;
        let is_counted = line.model.as_ref().is_some_and(|model| matches!(model.mode, Mode::Replicated(_)));
        let when = Lifetime::take(&mut map, is_counted)?;
        map.end(&format!("name, replicas, on, from, to, spec, {TIMES}; the rest stands in `spec`"))?;
        return Ok(ServiceLine { replicas, behaviour, on, when, ..line });
    }
    let replicas = map.require("replicas")?.count()?;
    let usual = times(&mut map, default_behaviour())?;
    let behaviour = Behaviour {
        is_exclusive: map.optional("partition", usual.is_exclusive, |v| match v.text()?.as_str() {
            "majority" => Ok(true),
            "available" => Ok(false),
            _ => Err(v.error("must be available or majority")),
        })?,
        reserve: Resources {
            cpu_milli: map.optional("cpu-milli", usual.reserve.cpu_milli, |v| v.number())?,
            memory_bytes: map.optional("memory", usual.reserve.memory_bytes, |v| v.bytes())?,
        },
        ..usual
    };
    let (rollout, pace) = map.optional("rollout", (RolloutPolicy::default(), None), policy::read)?;
    let parallelism = map.optional("parallelism", 0, |v| parse_u32(&v))?;
    let schedule = map.take("schedule");
    let cron = schedule.map(|value| {
        let error = value.error("needs `finish-after`, because each run must end");
        if behaviour.finish_ms == 0 { Err(error) } else { super::schedule::read(value) }
    });
    let cron = cron.transpose()?;
    let priority =
        map.optional("priority", 0, |v| i32::try_from(v.number()?).map_err(|_| v.error("must be a priority")))?;
    let when = Lifetime::take(&mut map, behaviour.is_long_running())?;
    Ok(ServiceLine { name, replicas, behaviour, rollout, pace, parallelism, cron, priority, model: None, on, when })
}

/// Parses one entry of `services`.
pub(crate) fn read_service(text: &str) -> Result<ServiceLine, String> {
    service(value("service", text)?)
}

/// Parses the value of `limits`.
pub(crate) fn read_limits(text: &str) -> Result<Limits, String> {
    Limits::read(value("limits", text)?)
}

/// Parses the value of `network`. Missing keys get their values from `before`.
pub(crate) fn read_conditions(text: &str, before: &Conditions) -> Result<Conditions, String> {
    conditions(value("network", text)?, before.clone())
}

/// Parses a duration such as `5s`.
pub(crate) fn read_time(text: &str) -> Result<Nanos, String> {
    value("time", text)?.time()
}

/// Parses one entry of `nodes`.
pub(crate) fn read_node(text: &str, usual: Resources) -> Result<NodeLine, String> {
    NodeLine::read(value("nodes", text)?, usual)
}
