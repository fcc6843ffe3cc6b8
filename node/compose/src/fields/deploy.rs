//! `deploy` and `restart`: mode, replica count, constraints, resources and restart policy.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::limits::MAX_REPLICAS;
use dunlin_gossip::model::{Constraint, ConstraintOp, Cron, Job, Mode, Resources, RestartCondition, RestartPolicy};
use dunlin_gossip::time::Duration;

use super::amounts::{bytes, cpu_milli, duration, positive_duration};
use crate::diagnostic::{Diagnostic, Log, Mark};
use crate::schema::{self, Fields};
use crate::tree::{Kind, Node, Scalar};
use crate::value::{Place, Value, quoted};

/// Swarm's default delay between two restart attempts.
const DEFAULT_DELAY: Duration = Duration::from_secs(5);
/// A run of this length counts as a success. Swarm's default is 0, which would forget every failed attempt.
const DEFAULT_WINDOW: Duration = Duration::from_secs(30);
/// Docker's minimum memory limit for a container.
const MIN_MEMORY: u64 = 6 << 20;
const RESTART: &str = "write \"no\", always, unless-stopped, on-failure or on-failure:5";
const CONDITION: &str = "write none, on-failure or any";
const CONSTRAINT: &str = "write node.labels.NAME == VALUE, or != instead of ==";

/// The settings of `deploy.resources` other than CPU and memory amounts. `ServiceSpec` documents the fields.
#[derive(Debug)]
pub(crate) struct ResourceSettings {
    pub(crate) pids_limit: u64,
    pub(crate) firm_cpu: bool,
    pub(crate) firm_memory: bool,
}

/// The parsed `deploy` section of a service.
#[derive(Debug)]
pub(crate) struct Deploy {
    pub(crate) mode: Mode,
    /// The file states the number of replicas.
    pub(crate) has_count: bool,
    pub(crate) reservation: Resources,
    pub(crate) limits: Resources,
    /// The remaining resource settings.
    pub(crate) demand: ResourceSettings,
    pub(crate) constraints: Vec<(Constraint, Place)>,
    pub(crate) restart: RestartPolicy,
    /// The file has `restart` or `restart_policy`.
    pub(crate) has_restart: bool,
}

/// Reads `deploy` and `restart`. `cron` is the service's schedule. `is_awaited` is true if another service waits for
/// this one to complete.
pub(crate) fn deploy(service: &Fields<'_>, cron: Option<Cron>, is_awaited: bool, log: &mut Log<'_>) -> Deploy {
    let restart = service.get("restart").and_then(|v| restart(v, log));
    let fields = service.get("deploy").and_then(|v| Fields::read(&schema::DEPLOY, v, log));
    let get = |key: &str| fields.as_ref().and_then(|f| f.get(key));
    let (reservation, limits, demand) = resources(service, get("resources"), log);
    let count = read_with_legacy(get("replicas"), service.get("scale"), |v, log| v.number(log, 0, MAX_REPLICAS), log);
    let mode = match cron {
        None => mode(get("mode"), count, is_awaited, log),
        Some(cron) => scheduled_mode(cron, get("mode"), count, log),
    };
    let mut constraints = get("placement").map(|v| placement(v, log)).unwrap_or_default();
    constraints.extend(service.get("platform").and_then(|v| Some((platform(v, log)?, v.place()))));
    Deploy {
        mode,
        has_count: count.is_some(),
        reservation,
        limits,
        demand,
        constraints,
        restart: restart_policy(get("restart_policy"), restart, mode, log),
        has_restart: restart.is_some() || get("restart_policy").is_some(),
    }
}

/// Reads a setting that has a current key and a legacy key, and returns it with its position. Both keys may be present
/// if they agree.
fn read_with_legacy<'a, 't, T: PartialEq>(
    new: Option<&'a Value<'t>>,
    old: Option<&'a Value<'t>>,
    read: fn(&Value<'_>, &mut Log<'_>) -> Option<T>,
    log: &mut Log<'_>,
) -> Option<(T, &'a Value<'t>)> {
    let new = new.and_then(|at| Some((read(at, log)?, at)));
    let old = old.and_then(|at| Some((read(at, log)?, at)));
    if let (Some((new, there)), Some((old, at))) = (&new, &old)
        && new != old
    {
        let what = format!("this conflicts with {} at {}", there.path, log.format_mark(there.mark()));
        at.error(log, what, "keep one of the two");
    }
    new.or(old)
}

/// The number of replicas and its position, if the file states one.
type Count<'a, 't> = Option<(u32, &'a Value<'t>)>;

fn mode(mode: Option<&Value<'_>>, count: Count<'_, '_>, is_awaited: bool, log: &mut Log<'_>) -> Mode {
    let number = count.map_or(1, |(number, _)| number);
    let replicated = Mode::Replicated(number);
    let job = Mode::Job(Job { completions: number, ..Job::default() });
    let remedy = "write replicated, global, replicated-job or global-job";
    let text = mode.and_then(|mode| Some((mode, mode.text(log, remedy)?)));
    match text {
        // Compose does not restart by default, so files expect such a service to run once and exit.
        None | Some((_, "replicated")) if is_awaited => job,
        None | Some((_, "replicated")) => replicated,
        Some((_, global @ ("global" | "global-job"))) => {
            if let Some((number, at)) = count {
                let what = format!("a {global} service runs once on each node and has no number of replicas");
                let remedy = "remove it, or write mode: replicated or replicated-job";
                // Ignoring 0 would start a service that its author has switched off.
                if number == 0 { at.error(log, what, remedy) } else { at.warn_once(log, what, remedy) }
            }
            if global == "global" { Mode::Global } else { Mode::GlobalJob(Job::default()) }
        }
        Some((_, "replicated-job")) => job,
        Some((mode, other)) => {
            mode.error(log, format!("{} is not a valid mode", quoted(other)), remedy);
            replicated
        }
    }
}

/// Returns the mode of a scheduled service. Each run is a replicated job, so other modes are refused.
fn scheduled_mode(cron: Cron, mode: Option<&Value<'_>>, count: Count<'_, '_>, log: &mut Log<'_>) -> Mode {
    let remedy = "write mode: replicated-job, or leave it out";
    let text = mode.and_then(|mode| Some((mode, mode.text(log, remedy)?)));
    match text {
        None | Some((_, "replicated-job")) => {}
        Some((mode, "global-job")) => {
            let what = "a scheduled service cannot be a global job";
            mode.error(
                log,
                what,
                "write mode: replicated-job with replicas and max_replicas_per_node, or remove the schedule",
            );
        }
        Some((mode, other)) => {
            let what = format!("a scheduled service is a job, so its mode cannot be {}", quoted(other));
            mode.error(log, what, "write mode: replicated-job or leave it out, or remove 'x-dunlin.schedule'");
        }
    }
    Mode::Cron(Cron { job: Job { completions: count.map_or(1, |(number, _)| number), ..cron.job }, ..cron })
}

/// Reads `platform` (`OS[/ARCH[/VARIANT]]` or `ARCH`) as a constraint on the node's architecture. The value is not
/// passed to the engine.
fn platform(value: &Value<'_>, log: &mut Log<'_>) -> Option<Constraint> {
    let remedy = "write linux/amd64 or linux/arm64, or remove it";
    let text = value.text(log, remedy)?.to_ascii_lowercase();
    let is_word = |arch: &str| !arch.is_empty() && arch.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
    let arch = match text.split('/').collect::<Vec<_>>().as_slice() {
        ["linux"] => return None,
        ["linux", arch] | ["linux", arch, _] if is_word(arch) => *arch,
        [arch @ ("amd64" | "x86_64" | "arm64" | "aarch64" | "arm")] => *arch,
        _ => {
            value.warn_once(log, format!("the platform {} is ignored: all nodes run Linux", quoted(&text)), remedy);
            return None;
        }
    };
    let attribute = "node.platform.arch";
    Some(Constraint {
        attribute: attribute.into(),
        op: ConstraintOp::Equal,
        value: normalize_arch(attribute, arch).into(),
    })
}

/// Reads the reservations and limits, including their legacy keys. A missing reservation defaults to the limit, or else
/// to the default of that resource.
fn resources(
    service: &Fields<'_>,
    value: Option<&Value<'_>>,
    log: &mut Log<'_>,
) -> (Resources, Resources, ResourceSettings) {
    let fields = value.and_then(|v| Fields::read(&schema::RESOURCES, v, log));
    let block = |key: &str| fields.as_ref().and_then(|f| f.get(key));
    let limits = block("limits").and_then(|v| Fields::read(&schema::LIMITS, v, log));
    let reserved = block("reservations").and_then(|v| Fields::read(&schema::RESERVATIONS, v, log));
    let limit = |key: &str| limits.as_ref().and_then(|f| f.get(key));
    let reserve = |key: &str| reserved.as_ref().and_then(|f| f.get(key));
    let cpu_limit = read_with_legacy(limit("cpus"), service.get("cpus"), cpu_milli, log);
    let memory_limit = read_with_legacy(limit("memory"), service.get("mem_limit"), bytes, log);
    let pids_limit =
        read_with_legacy(limit("pids"), service.get("pids_limit"), |v, log| v.number(log, 1, u32::MAX), log);
    let mut cpu = read_with_legacy(reserve("cpus"), None, cpu_milli, log);
    let memory = read_with_legacy(reserve("memory"), service.get("mem_reservation"), bytes, log);
    if service.get("image").is_some()
        && let Some((1..MIN_MEMORY, at)) = memory_limit
    {
        at.error(
            log,
            "the memory limit is below Docker's minimum of 6m",
            "write 6m or more, or leave it out for no limit",
        );
    }
    if let Some(((reserved, at), (limit, _))) = cpu.zip(cpu_limit)
        && reserved > limit
    {
        at.warn_once(log, "the CPU reservation exceeds the limit, and is lowered to it", "reserve less");
        cpu = cpu_limit;
    }
    // Docker Engine refuses this too.
    if let Some(((reserved, at), (limit, _))) = memory.zip(memory_limit)
        && reserved > limit
    {
        at.error(log, "the reservation exceeds the limit", "raise the limit, or reserve less");
    }
    let amount = |found: Option<(u64, &Value<'_>)>| found.map(|(amount, _)| amount);
    let limits = Resources {
        cpu_milli: amount(cpu_limit).unwrap_or_default(),
        memory_bytes: amount(memory_limit).unwrap_or_default(),
    };
    let cpu = amount(cpu.or(cpu_limit));
    let memory = amount(memory.or(memory_limit));
    let default = Resources::DEFAULT_REQUEST;
    let reservation =
        Resources { cpu_milli: cpu.unwrap_or(default.cpu_milli), memory_bytes: memory.unwrap_or(default.memory_bytes) };
    // A node may adjust a default reservation to the measured use, but never an explicit one of the same value.
    let demand = ResourceSettings {
        pids_limit: pids_limit.map_or(0, |(most, _)| most.into()),
        firm_cpu: cpu == Some(default.cpu_milli),
        firm_memory: memory == Some(default.memory_bytes),
    };
    (reservation, limits, demand)
}

fn placement(value: &Value<'_>, log: &mut Log<'_>) -> Vec<(Constraint, Place)> {
    let Some(fields) = Fields::read(&schema::PLACEMENT, value, log) else { return Vec::new() };
    let Some(list) = fields.get("constraints") else { return Vec::new() };
    let items = list.list(log, CONSTRAINT).unwrap_or_default();
    items.iter().filter_map(|item| Some((constraint(item, log)?, item.place()))).collect()
}

/// The operators of constraints. An operator that contains another one comes first.
const OPERATORS: [(&str, ConstraintOp); 10] = [
    (" version >= ", ConstraintOp::AtLeast),
    (" version <= ", ConstraintOp::AtMost),
    (" version > ", ConstraintOp::Above),
    (" version < ", ConstraintOp::Below),
    (" not in ", ConstraintOp::NotIn),
    (" in ", ConstraintOp::In),
    ("=~", ConstraintOp::Matches),
    ("!~", ConstraintOp::MatchesNot),
    ("!=", ConstraintOp::NotEqual),
    ("==", ConstraintOp::Equal),
];

/// Finds the leftmost operator, and returns it with the text on both sides.
fn operator(text: &str) -> Option<(ConstraintOp, (&str, &str))> {
    let found = OPERATORS.iter().enumerate().filter_map(|(at, (sign, op))| Some((text.find(sign)?, at, *sign, *op)));
    let (_, _, sign, op) = found.min_by_key(|(place, at, ..)| (*place, *at))?;
    Some((op, text.split_once(sign)?))
}

/// Reads a constraint. Returns `None` if it is invalid, or if every node meets it.
pub(super) fn constraint(value: &Value<'_>, log: &mut Log<'_>) -> Option<Constraint> {
    let text = value.text(log, CONSTRAINT)?;
    let Some((op, (attribute, operand))) = operator(text) else {
        value.error(log, format!("{} is not a valid constraint", quoted(text)), CONSTRAINT);
        return None;
    };
    let attribute = attribute.trim();
    let operand = operand.trim();
    if attribute == "node.role" && matches!(operand.to_ascii_lowercase().as_str(), "manager" | "worker") {
        let what = "constraints on node.role are ignored: every node is both manager and worker";
        value.warn_once(log, what, "use node.labels.NAME to choose nodes");
        return None;
    }
    let attribute = &node_attribute(attribute, value, log);
    let is_known =
        matches!(attribute.as_str(), "node.hostname" | "node.id" | "node.platform.os" | "node.platform.arch");
    if !is_known && !attribute.strip_prefix("node.labels.").is_some_and(is_label) {
        let what = format!("the constraint {} cannot be met: nodes have no such attribute", quoted(text));
        value.error(log, what, "use node.labels.NAME, node.hostname, node.id, node.platform.os or node.platform.arch");
        return None;
    }
    if operand.is_empty() {
        value.error(log, format!("the constraint {} has no value", quoted(text)), CONSTRAINT);
        return None;
    }
    let is_free =
        matches!(op, ConstraintOp::Matches | ConstraintOp::MatchesNot | ConstraintOp::In | ConstraintOp::NotIn);
    if !is_free && (operand.contains('=') || operand.contains(char::is_whitespace)) {
        value.error(log, format!("{} is not a valid constraint value", quoted(operand)), CONSTRAINT);
        return None;
    }
    Some(Constraint { attribute: attribute.clone(), op, value: normalize_arch(attribute, operand).to_string() })
}

/// Parses one placement constraint outside a file. Returns `None` if every node meets it.
///
/// # Errors
/// Why the text is no constraint. The position means nothing.
pub fn parse_constraint(text: &str) -> Result<Option<Constraint>, Diagnostic> {
    let node = Node { mark: Mark::start(0), kind: Kind::Scalar(Scalar { text: text.to_string(), plain: false }) };
    let mut log = Log::new("");
    let parsed = constraint(&Value::new(String::new(), &node), &mut log);
    log.finish().0.into_iter().next().map_or(Ok(parsed), Err)
}

/// Maps a Swarm attribute to a node attribute: `engine.labels.X` is read as `node.labels.X`, with a warning.
pub(super) fn node_attribute(attribute: &str, at: &Value<'_>, log: &mut Log<'_>) -> String {
    let Some(label) = attribute.strip_prefix("engine.labels.") else { return attribute.to_string() };
    at.warn_once(log, "engine.labels are read as node.labels", "give the nodes these labels with dunlin node label");
    format!("node.labels.{label}")
}

pub(super) fn is_label(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.' | b'/'))
}

/// Converts the kernel's architecture names, which Swarm uses, to Go's, which nodes use.
fn normalize_arch<'t>(attribute: &str, value: &'t str) -> &'t str {
    match (attribute, value) {
        ("node.platform.arch", "x86_64") => "amd64",
        ("node.platform.arch", "aarch64") => "arm64",
        _ => value,
    }
}

/// The restart condition and the maximum number of attempts.
type Restart = (RestartCondition, Option<u32>);

fn restart(value: &Value<'_>, log: &mut Log<'_>) -> Option<Restart> {
    let text = value.text(log, RESTART)?;
    match text {
        "no" | "none" => return Some((RestartCondition::None, None)),
        "always" | "unless-stopped" | "any" => return Some((RestartCondition::Any, None)),
        "on-failure" => return Some((RestartCondition::OnFailure, None)),
        _ => {}
    }
    let attempts = text.strip_prefix("on-failure:").filter(|n| n.bytes().all(|b| b.is_ascii_digit()));
    match attempts.map(str::parse::<u32>) {
        // Docker reads 0 as unlimited.
        Some(Ok(n)) => Some((RestartCondition::OnFailure, (n > 0).then_some(n))),
        Some(Err(_)) | None => {
            value.error(log, format!("{} is not a valid restart policy", quoted(text)), RESTART);
            None
        }
    }
}

fn restart_policy(value: Option<&Value<'_>>, restart: Option<Restart>, mode: Mode, log: &mut Log<'_>) -> RestartPolicy {
    let unstated = if mode.job().is_some() { RestartCondition::OnFailure } else { RestartCondition::Any };
    let (condition, max_attempts) = restart.unwrap_or((unstated, None));
    let mut policy = RestartPolicy { condition, delay: DEFAULT_DELAY, max_attempts, window: DEFAULT_WINDOW };
    let Some(fields) = value.and_then(|v| Fields::read(&schema::RESTART_POLICY, v, log)) else { return policy };
    if let Some(at) = fields.get("condition") {
        let stated = match at.text(log, CONDITION) {
            None => None,
            // Docker also accepts the values of `restart` here.
            Some("none" | "no") => Some(RestartCondition::None),
            Some("on-failure") => Some(RestartCondition::OnFailure),
            Some("any" | "always" | "unless-stopped") => Some(RestartCondition::Any),
            Some(other) => {
                at.error(log, format!("{} is not a valid condition", quoted(other)), CONDITION);
                None
            }
        };
        if restart.is_some() && stated.is_some_and(|stated| stated != condition) {
            let what = "'restart' conflicts with this 'condition' and is ignored";
            log.warn(at.mark(), &at.path, what, "keep one of the two");
            policy.max_attempts = None;
        }
        policy.condition = stated.unwrap_or(condition);
    }
    if let Some(delay) = fields.get("delay").and_then(|v| duration(v, log)) {
        policy.delay = delay;
    }
    if let Some(attempts) = fields.get("max_attempts").and_then(|v| v.number(log, 0, u32::MAX)) {
        // Swarm reads 0 as unlimited.
        policy.max_attempts = (attempts > 0).then_some(attempts);
    }
    if let Some(window) = fields.get("window").and_then(|v| positive_duration(v, log)) {
        policy.window = window;
    }
    policy
}
