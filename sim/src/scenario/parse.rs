//! From YAML to a scenario. Refused whole, with the place, before anything runs.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use dunlin_gossip::model::{Mode, Resources, RolloutPolicy};

use super::churn::Churn;
use super::latency::latency;
use super::matrix::{Matrix, Unit};
use super::parse_action::timeline;
use super::yaml::{Known, Map, Reader, Value, document, no_files, small, value};
use super::{
    Limits, MAX_HOSTS, NodeLine, Ordered, Recorded, Scenario, ServiceLine, ServiceNetwork, Start, WaveLine, When,
    Zones, compose, lists, model, node, policy,
};
use crate::world::net::Conditions;
use crate::world::queue::{MS, Nanos};
use crate::world::workload::Behaviour;

const KEYS: &str = "name, about, hosts, nodes, start, zones, capacity, skew, drift-ppm, forget, rebalance, network, \
                    service-network, waves, compose, services, tasks, timeline, churn, settle, limits, end, faults-may-miss, recorded";

/// Reads a scenario that names no other files.
///
/// # Errors
/// One line: file, line, key, what is wrong, what to write instead.
pub fn parse(file: &str, text: &str) -> Result<Scenario, String> {
    parse_with(file, text, &no_files)
}

/// Reads a scenario. What it names is asked of `reader`: under which path it was found, and what it says.
///
/// # Errors
/// One line: file, line, key, what is wrong, what to write instead.
pub fn parse_with(file: &str, text: &str, reader: Reader<'_>) -> Result<Scenario, String> {
    let mut map = document(file, text, reader)?.only(KEYS)?;
    let name = map.need("name")?.text()?;
    let about = map.need("about")?.text()?;
    let capacity = map.maybe("capacity", Resources { cpu_milli: 8_000, memory_bytes: 16 << 30 }, resources)?;
    let zones = map.maybe("zones", Zones::default(), Zones::read)?;
    let (hosts, nodes, zones) = hosts(&mut map, capacity, zones)?;
    let end_value = map.need("end")?;
    let mut services = map.maybe("services", Vec::new(), service_lines)?;
    let waves = map.maybe("waves", None, |v| WaveLine::read(v).map(Some))?;
    let asked = from_files(&mut map, hosts, &mut services)?;
    let known = Rc::new(Known {
        zones: node::zone_names(&nodes),
        services: services.iter().map(|line| line.name.clone()).collect(),
        hosts: node::host_names(&nodes),
    });
    let network =
        map.maybe("network", Conditions::default(), |v| conditions(v.knowing(&known), Conditions::default()))?;
    let scenario = Scenario {
        name,
        about,
        hosts,
        start: map.maybe("start", Start::Warm, |v| start(v, &nodes))?,
        zones,
        capacity,
        nodes,
        skew_ms: map.maybe("skew", 0, |v| v.time())? / MS,
        drift_ppm: map.maybe("drift-ppm", 0, |v| v.number())?.min(10_000),
        forget: map.maybe("forget", None, |v| v.time().map(Some))?,
        rebalance: map.maybe("rebalance", 0, |v| small(&v))?,
        service_network: map.maybe("service-network", None, |v| ServiceNetwork::read(v.knowing(&known)).map(Some))?,
        waves: waves.or(asked),
        services,
        timeline: map.maybe("timeline", Vec::new(), |v| timeline(v.knowing(&known), &network))?,
        network,
        churn: map.maybe("churn", None, |v| Churn::parse(v).map(Some))?,
        settle: map.need("settle")?.time()?,
        limits: map.maybe("limits", Limits::default(), Limits::read)?,
        end: end_value.time()?,
        may_miss: map.maybe("faults-may-miss", false, |v| v.yes_or_no())?,
        recorded: map.maybe("recorded", None, |v| recorded(v).map(Some))?,
    };
    if scenario.quiet_from() + scenario.settle > scenario.end {
        return Err(end_value.refuse("must lie at least `settle` after the last line of the timeline, and after the last service that comes or goes"));
    }
    Ok(scenario)
}

/// True for the text of a Compose file: its services are a mapping by their names, those of a scenario a list.
#[must_use]
pub fn is_compose(text: &str) -> bool {
    let services = document("", text, &no_files).ok().and_then(|mut map| map.take("services"));
    services.is_some_and(|services| services.is_map())
}

/// How many hosts there are, those that are not like the others, and the zones in which they stand.
fn hosts(map: &mut Map<'_>, usual: Resources, zones: Zones) -> Result<(u32, Vec<NodeLine>, Zones), String> {
    let stated = map.take("hosts");
    let Some(list) = map.take("nodes") else {
        let value = stated.map_or_else(|| map.need("hosts"), Ok)?;
        return Ok((some_hosts(&value)?, Vec::new(), zones));
    };
    let mut lines = if list.is_map() {
        lists::nodes(list.clone())?
    } else {
        list.items()?.into_iter().map(|v| NodeLine::read(v, usual)).collect::<Result<_, _>>()?
    };
    if lines.is_empty() {
        return Err(list.refuse("must name a host at least; leave it out if all are alike"));
    }
    node::into_zones(&mut lines, &list)?;
    let (listed, letters) = node::totals(&lines, &list)?;
    if listed > MAX_HOSTS {
        return Err(list.refuse(&format!("must list at most {MAX_HOSTS} hosts")));
    }
    let hosts = stated.map_or(Ok(listed), |value| some_hosts(&value))?;
    Ok((hosts, lines, Zones { count: zones.count.max(letters), ..zones }))
}

fn some_hosts(value: &Value<'_>) -> Result<u32, String> {
    match small(value)? {
        0 => Err(value.refuse("must be at least 1")),
        hosts if hosts > MAX_HOSTS => Err(value.refuse(&format!("must be at most {MAX_HOSTS}"))),
        hosts => Ok(hosts),
    }
}

/// The services of the list of tasks and of the Compose file, if there are such, beside the others; and the file's waves.
fn from_files(map: &mut Map<'_>, hosts: u32, services: &mut Vec<ServiceLine>) -> Result<Option<WaveLine>, String> {
    let mut add = |lines: Vec<ServiceLine>, place: &Value<'_>| {
        if lines.iter().any(|line| services.iter().any(|other| other.name == line.name)) {
            return Err(
                place.refuse("has a service that stands in this scenario already; one of them needs another name")
            );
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
        Ok(_) => return Err(value.refuse("must be `warm`, `joined`, `running`, or a mapping `cold: {within: 5s}`")),
        Err(_) => {}
    }
    let (word, inner) = value.map()?.single("cold")?;
    if word != "cold" {
        return Err(inner.refuse("is not known; write `warm`, `joined`, `running`, or `cold: {within: 5s}`"));
    }
    if nodes.iter().any(|line| line.ordered != Ordered::default()) {
        return Err(inner.refuse("has no flock yet of whose nodes anything was ordered; order it in the timeline"));
    }
    let within = inner.map()?.only("within")?.need("within")?.time()?;
    Ok(Start::Cold { within })
}

fn recorded(value: Value<'_>) -> Result<Recorded, String> {
    let mut map = value.map()?.only("seed, trace-hash, breaks")?;
    let seed = map.need("seed")?.number()?;
    let trace_hash = map.need("trace-hash")?.text()?;
    let breaks = map.need("breaks")?.items()?.iter().map(Value::text).collect::<Result<_, _>>()?;
    Ok(Recorded { seed, trace_hash, breaks })
}

fn resources(value: Value<'_>) -> Result<Resources, String> {
    let mut map = value.map()?.only("cpu-milli, memory")?;
    let cpu_milli = map.need("cpu-milli")?.number()?;
    let memory_bytes = map.need("memory")?.bytes()?;
    Ok(Resources { cpu_milli, memory_bytes })
}

pub(super) fn conditions(value: Value<'_>, before: Conditions) -> Result<Conditions, String> {
    let mut map = value.map()?.only("latency, jitter, loss, duplicate, reorder, bandwidth")?;
    let (latency, pairs) = map.maybe("latency", (before.latency, before.pairs), of_all_or_of_pairs)?;
    Ok(Conditions {
        latency,
        pairs,
        jitter: map.maybe("jitter", before.jitter, |v| v.time())?,
        loss: map.maybe("loss", before.loss, |v| v.ratio())?,
        duplicate: map.maybe("duplicate", before.duplicate, |v| v.ratio())?,
        reorder: map.maybe("reorder", before.reorder, |v| v.ratio())?,
        bandwidth: map.maybe("bandwidth", before.bandwidth, |v| v.rate())?,
    })
}

/// One table for all pairs of hosts, or a recording of each pair.
fn of_all_or_of_pairs(value: Value<'_>) -> Result<(Vec<Nanos>, Option<Arc<Matrix>>), String> {
    if !value.is_map() {
        return Ok((latency(value)?, None));
    }
    let mut map = value.map()?.only("file, unit")?;
    let file = map.need("file")?;
    let unit = map.maybe("unit", Unit::Milliseconds, |v| {
        let unit = Unit::named(&v.text()?);
        unit.ok_or_else(|| v.refuse("must be s, ms or us: the unit of the file's round trips"))
    })?;
    let (name, text) = file.file()?;
    let matrix = Matrix::read(&name, &text, unit, file.host_names())?;
    Ok((Conditions::default().latency, Some(Arc::new(matrix))))
}

/// What a service is like that says nothing about it.
pub(crate) const fn ordinary() -> Behaviour {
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
        lone: false,
        unchecked: false,
        reserve: Resources::DEFAULT_REQUEST,
        uses_milli: 0,
    }
}

/// How processes behave, by key.
pub(super) const TIMES: &str =
    "start, ready, crash-after, finish-after, hang-after, stop, fail-one-in, bad-version, uses-cpu-milli";

/// What a mapping says of how processes behave.
pub(super) fn times(map: &mut Map<'_>, usual: Behaviour) -> Result<Behaviour, String> {
    let ready = map.take("ready");
    if let Some(ready) = ready.as_ref().filter(|_| usual.unchecked) {
        return Err(ready.refuse("means nothing: the service has no health check, so it is ready as soon as it runs"));
    }
    let mut ms = |key: &str, default: u64| map.maybe(key, default, |v| Ok(v.time()? / MS));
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
        fail_one_in: map.maybe("fail-one-in", usual.fail_one_in, |v| v.number())?,
        bad_version: map.maybe("bad-version", usual.bad_version, |v| v.number())?,
        uses_milli: map.maybe("uses-cpu-milli", usual.uses_milli, |v| v.number())?,
        ..timed
    })
}

/// The services of a list. Of two with one name the first would be lost.
fn service_lines(value: Value<'_>) -> Result<Vec<ServiceLine>, String> {
    let (mut lines, mut names) = (Vec::new(), BTreeSet::new());
    for item in value.list()? {
        let line = service(item.clone())?;
        if !names.insert(line.name.clone()) {
            let name = item.map()?.need("name")?;
            return Err(name.refuse("is the name of an earlier service; one of them needs another"));
        }
        lines.push(line);
    }
    Ok(lines)
}

pub(super) fn service(value: Value<'_>) -> Result<ServiceLine, String> {
    let mut map = value.map()?.only(&format!(
        "name, replicas, on, from, to, spec, priority, partition, cpu-milli, memory, rollout, parallelism, schedule, \
         {TIMES}"
    ))?;
    let name_value = map.need("name")?;
    let name = name_value.text()?;
    dunlin_gossip::model::ServiceName::new(&name).map_err(|e| name_value.refuse(&e.to_string()))?;
    let on = map.maybe("on", Vec::new(), |v| v.items()?.iter().map(small).collect())?;
    if let Some(spec) = map.take("spec") {
        let (service, rollout) = model::read(&spec)?;
        let line = model::line(&name, service, rollout);
        let replicas = map.maybe("replicas", line.replicas, |v| v.count())?;
        let behaviour = times(&mut map, line.behaviour)?;
        let is_counted = line.model.as_ref().is_some_and(|model| matches!(model.mode, Mode::Replicated(_)));
        let when = When::take(&mut map, is_counted)?;
        map.end(&format!("name, replicas, on, from, to, spec, {TIMES}; the rest stands in `spec`"))?;
        return Ok(ServiceLine { replicas, behaviour, on, when, ..line });
    }
    let replicas = map.need("replicas")?.count()?;
    let usual = times(&mut map, ordinary())?;
    let behaviour = Behaviour {
        lone: map.maybe("partition", usual.lone, |v| match v.text()?.as_str() {
            "majority" => Ok(true),
            "available" => Ok(false),
            _ => Err(v.refuse("must be available or majority")),
        })?,
        reserve: Resources {
            cpu_milli: map.maybe("cpu-milli", usual.reserve.cpu_milli, |v| v.number())?,
            memory_bytes: map.maybe("memory", usual.reserve.memory_bytes, |v| v.bytes())?,
        },
        ..usual
    };
    let (rollout, pace) = map.maybe("rollout", (RolloutPolicy::default(), None), policy::read)?;
    let parallelism = map.maybe("parallelism", 0, |v| small(&v))?;
    let schedule = map.take("schedule");
    let cron = schedule.map(|value| {
        let refusal = value.refuse("each run ends: it needs finish-after");
        if behaviour.finish_ms == 0 { Err(refusal) } else { super::schedule::read(value) }
    });
    let cron = cron.transpose()?;
    let priority =
        map.maybe("priority", 0, |v| i32::try_from(v.number()?).map_err(|_| v.refuse("must be a priority")))?;
    let when = When::take(&mut map, behaviour.goes_on())?;
    Ok(ServiceLine { name, replicas, behaviour, rollout, pace, parallelism, cron, priority, model: None, on, when })
}

/// A service, as a line of a scenario file.
pub(crate) fn read_service(text: &str) -> Result<ServiceLine, String> {
    service(value("service", text)?)
}

/// Limits of figures.
pub(crate) fn read_limits(text: &str) -> Result<Limits, String> {
    Limits::read(value("limits", text)?)
}

/// Conditions of the network that differ so from others.
pub(crate) fn read_conditions(text: &str, before: &Conditions) -> Result<Conditions, String> {
    conditions(value("network", text)?, before.clone())
}

/// A time.
pub(crate) fn read_time(text: &str) -> Result<Nanos, String> {
    value("time", text)?.time()
}

/// A host that is not like the others.
pub(crate) fn read_node(text: &str, usual: Resources) -> Result<NodeLine, String> {
    NodeLine::read(value("nodes", text)?, usual)
}
