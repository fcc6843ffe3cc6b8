//! Reads the placement rules beyond plain constraints, from Compose's own keys and from `x-dunlin`.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::{
    Affinity, Constraint, DeviceRequest, ExtraResources, MAX_DEVICES, PlacementRules, Preemptible, ServiceName, Skew,
    StackName, Strategy, Toleration, WHOLE_DEVICE, Workload, device_kind,
};

use super::amounts::bytes;
use super::deploy::{constraint, is_label, node_attribute};
use super::gpus::gpus;
use crate::diagnostic::Log;
use crate::schema::{self, Fields};
use crate::value::{Place, Value, quoted};

/// Maximum number of rules of one kind in a service.
const MAX_RULES: usize = 16;
/// Maximum number of labels to spread over. The placement score has room for this many.
const MAX_SPREAD: usize = 3;
const SPREAD: &str = "write '- spread: node.labels.NAME'";
const MODELS: &str = "write a list of models, as in [T4, A10]";

/// The positions of the placement rules, for reporting contradictions between them.
#[derive(Clone, Debug, Default)]
pub(crate) struct RulePlaces {
    pub(crate) constraints: Vec<Place>,
    pub(crate) affinities: Vec<Place>,
    pub(crate) per_node: Option<Place>,
    pub(crate) autoscale: Option<Place>,
}

impl RulePlaces {
    /// Keeps the place of each constraint, and returns the constraints.
    pub(super) fn note_constraints(&mut self, placed: impl Iterator<Item = (Constraint, Place)>) -> Vec<Constraint> {
        let constraints;
        (constraints, self.constraints) = placed.unzip();
        constraints
    }
}

/// Reads the placement rules in `gpus`, `deploy` and `x-dunlin`. Also returns the constraints in `x-dunlin`.
pub(super) fn read(
    service: &Fields<'_>,
    dunlin: Option<&Fields<'_>>,
    workload: Option<&mut Workload>,
    places: &mut RulePlaces,
    log: &mut Log<'_>,
) -> (PlacementRules, Vec<(Constraint, Place)>) {
    let mut placing = PlacementRules::default();
    let deploy = service.get("deploy").and_then(|v| Fields::read_quietly(&schema::DEPLOY, v));
    let deploy = |key: &str| deploy.as_ref().and_then(|f| f.get(key));
    if let Some(fields) = deploy("placement").and_then(|v| Fields::read_quietly(&schema::PLACEMENT, v)) {
        if let Some(value) = fields.get("max_replicas_per_node") {
            placing.max_per_node = value.number(log, 1, u32::MAX);
            places.per_node = Some(value.place());
        }
        placing.spread = fields.get("preferences").map(|v| preferences(v, log)).unwrap_or_default();
    }
    let resources = deploy("resources").and_then(|v| Fields::read_quietly(&schema::RESOURCES, v));
    placing.devices = gpus(service, workload, log);
    let reserved = resources.as_ref().and_then(|f| f.get("reservations"));
    if let Some(fields) = reserved.and_then(|v| Fields::read_quietly(&schema::RESERVATIONS, v)) {
        placing.devices.extend(fields.get("generic_resources").map(|v| generic(v, log)).unwrap_or_default());
    }
    let get = |key: &str| dunlin.and_then(|f| f.get(key));
    placing.strategy = get("strategy").and_then(|v| strategy(v, log)).unwrap_or_default();
    placing.further = ExtraResources {
        pids: get("pids").and_then(|v| v.number(log, 1, u32::MAX)).map_or(0, u64::from),
        disk_bytes: get("disk").and_then(|v| bytes(v, log)).unwrap_or(0),
    };
    placing.devices.extend(get("devices").map(|v| devices(v, log)).unwrap_or_default());
    let placed = |item: &Value<'_>, log: &mut Log<'_>| Some((affinity(item, log)?, item.place()));
    (placing.affinities, places.affinities) =
        get("affinity").map(|v| rules(v, log, placed)).unwrap_or_default().into_iter().unzip();
    placing.skews = get("max_skew").map(|v| skews(v, log)).unwrap_or_default();
    placing.tolerations = get("tolerations").map(|v| rules(v, log, toleration)).unwrap_or_default();
    placing.preemptible = get("preemptible").and_then(|v| preemptible(v, log)).unwrap_or_default();
    let rebalance = get("rebalance").and_then(|v| v.boolean(log));
    placing.stays = rebalance == Some(false);
    let placed = |item: &Value<'_>, log: &mut Log<'_>| Some((constraint(item, log)?, item.place()));
    let constraints = get("constraints").map(|v| rules(v, log, placed)).unwrap_or_default();
    (placing, constraints)
}

fn preemptible(value: &Value<'_>, log: &mut Log<'_>) -> Option<Preemptible> {
    let remedy = "write false, or the lowest priority that may preempt it (default: any higher one)";
    match value.scalar(log, "true, false or a whole number", remedy)? {
        "true" => Some(Preemptible::ByHigher),
        "false" => Some(Preemptible::Never),
        text => {
            let found = text.parse().ok().map(Preemptible::From);
            if found.is_none() {
                value.type_error(log, "true, false or a whole number", remedy);
            }
            found
        }
    }
}

/// Reads each item of a list with `read`. More than [`MAX_RULES`] items are an error.
pub(super) fn rules<T>(
    value: &Value<'_>,
    log: &mut Log<'_>,
    read: fn(&Value<'_>, &mut Log<'_>) -> Option<T>,
) -> Vec<T> {
    let items = value.list(log, "write a list of '- ' items").unwrap_or_default();
    if items.len() > MAX_RULES {
        value.error(log, format!("{} rules, but the limit is {MAX_RULES}", items.len()), "remove some");
    }
    items.iter().take(MAX_RULES).filter_map(|item| read(item, log)).collect()
}

fn preferences(value: &Value<'_>, log: &mut Log<'_>) -> Vec<String> {
    let labels: Vec<String> = rules(value, log, |item, log| {
        let fields = Fields::read(&schema::PREFERENCE, item, log)?;
        let spread = fields.get("spread");
        let Some(spread) = spread else {
            item.error(log, "the preference has no 'spread'", SPREAD);
            return None;
        };
        let text = spread.text(log, SPREAD)?;
        // Replicas spread over nodes by default.
        if matches!(text, "node.id" | "node.hostname") {
            return None;
        }
        let attribute = node_attribute(text, spread, log);
        let label = attribute.strip_prefix("node.labels.").filter(|label| is_label(label));
        if label.is_none() {
            spread.error(log, format!("{} is not a node label", quoted(text)), SPREAD);
        }
        label.map(ToString::to_string)
    });
    if labels.len() > MAX_SPREAD {
        value.error(log, format!("{} preferences, but the limit is {MAX_SPREAD}", labels.len()), "remove some");
    }
    labels
}

fn strategy(value: &Value<'_>, log: &mut Log<'_>) -> Option<Strategy> {
    let remedy = "write apart, spread or binpack, or leave it out for apart";
    match value.text(log, remedy)? {
        "apart" => Some(Strategy::Apart),
        "spread" => Some(Strategy::Spread),
        "binpack" => Some(Strategy::Binpack),
        other => {
            value.error(log, format!("{} is not a valid strategy", quoted(other)), remedy);
            None
        }
    }
}

fn affinity(value: &Value<'_>, log: &mut Log<'_>) -> Option<Affinity> {
    let remedy = "name a service of this file, or STACK/SERVICE";
    let fields = Fields::read(&schema::AFFINITY, value, log)?;
    let Some(at) = fields.get("service") else {
        value.error(log, "the affinity has no 'service'", remedy);
        return None;
    };
    let text = at.text(log, remedy)?;
    let (stack, name) = text.split_once('/').map_or((None, text), |(stack, name)| (Some(stack), name));
    let stack = stack.map(StackName::new).transpose();
    let (stack, service) = match (stack, ServiceName::new(name)) {
        (Ok(stack), Ok(service)) => (stack, service),
        (Err(e), _) | (_, Err(e)) => {
            at.error(log, format!("{} is not a valid service name: {e}", quoted(text)), remedy);
            return None;
        }
    };
    let label = fields.get("label").and_then(|v| label(v, log));
    let anti = fields.get("anti").and_then(|v| v.boolean(log)).unwrap_or(false);
    let weight = fields.get("weight").and_then(|v| v.number(log, 1, 1_000));
    Some(Affinity { stack, service, label, anti, weight })
}

/// `KEY[=VALUE][:EFFECT]`, or `*`.
fn toleration(value: &Value<'_>, log: &mut Log<'_>) -> Option<Toleration> {
    let remedy = "write KEY[=VALUE][:EFFECT] or '*'; EFFECT is no-schedule or no-execute";
    let text = value.text(log, remedy)?;
    let toleration = Toleration::parse(text);
    if toleration.is_none() {
        value.error(log, format!("{} is not a valid toleration", quoted(text)), remedy);
    }
    toleration
}

fn label(value: &Value<'_>, log: &mut Log<'_>) -> Option<String> {
    let remedy = "write a label's name, as in zone";
    let text = value.text(log, remedy)?;
    let label = text.trim_prefix("node.labels.");
    if !is_label(label) {
        value.error(log, format!("{} is not a valid label", quoted(text)), remedy);
        return None;
    }
    Some(label.to_string())
}

fn skews(value: &Value<'_>, log: &mut Log<'_>) -> Vec<Skew> {
    let members = value.map(log, "write 'zone: 1' for at most one replica more than in the emptiest zone");
    let members = members.unwrap_or_default();
    if members.len() > MAX_RULES {
        value.error(log, format!("{} rules, but the limit is {MAX_RULES}", members.len()), "remove some");
    }
    let mut skews = Vec::new();
    for member in members.into_iter().take(MAX_RULES) {
        let name = member.name.trim_prefix("node.labels.");
        if !is_label(name) {
            member.value.error(
                log,
                format!("{} is not a valid label", quoted(name)),
                "write a label's name, as in zone",
            );
        } else if let Some(most) = member.value.number(log, 1, 10_000) {
            skews.push(Skew { label: name.to_string(), most });
        }
    }
    skews
}

fn devices(value: &Value<'_>, log: &mut Log<'_>) -> Vec<DeviceRequest> {
    rules(value, log, |item, log| {
        let fields = Fields::read(&schema::DUNLIN_DEVICE, item, log)?;
        let Some(kind) = fields.get("kind") else {
            item.error(log, "the device request has no 'kind'", "write 'kind: gpu'");
            return None;
        };
        let kind = device_kind(kind.text(log, "write 'kind: gpu'")?).to_string();
        let count = fields.get("count").map_or(Some(1), |v| v.number(log, 1, MAX_DEVICES as u32))?;
        let milli = fields.get("share").map_or(Some(WHOLE_DEVICE), |v| share(v, log))?;
        let models = fields.get("models").map(|v| models(v, log)).unwrap_or_default();
        Some(DeviceRequest { kind, models, count, milli })
    })
}

fn share(value: &Value<'_>, log: &mut Log<'_>) -> Option<u32> {
    let remedy = "write a fraction of one device, as in 0.25";
    let milli = super::amounts::cpu_milli(value, log)?;
    let milli = u32::try_from(milli).ok().filter(|milli| (1..=WHOLE_DEVICE).contains(milli));
    if milli.is_none() {
        value.error(log, "a share must be above 0 and at most 1", remedy);
    }
    milli
}

fn models(value: &Value<'_>, log: &mut Log<'_>) -> Vec<String> {
    let items = value.list(log, MODELS).unwrap_or_default();
    if items.len() > MAX_RULES {
        value.error(log, format!("{} models, but the limit is {MAX_RULES}", items.len()), "remove some");
    }
    items.iter().take(MAX_RULES).filter_map(|item| item.text(log, MODELS)).map(ToString::to_string).collect()
}

/// `deploy.resources.reservations.generic_resources`.
fn generic(value: &Value<'_>, log: &mut Log<'_>) -> Vec<DeviceRequest> {
    rules(value, log, |item, log| {
        let remedy = "write '- discrete_resource_spec: {kind: gpu, value: 1}'";
        let fields = Fields::read(&schema::GENERIC, item, log)?;
        let Some(spec) = fields.get("discrete_resource_spec") else {
            item.error(log, "the generic resource has no 'discrete_resource_spec'", remedy);
            return None;
        };
        let spec = Fields::read(&schema::DISCRETE, spec, log)?;
        let (Some(kind), Some(count)) = (spec.get("kind"), spec.get("value")) else {
            item.error(log, "a generic resource needs 'kind' and 'value'", remedy);
            return None;
        };
        let kind = device_kind(kind.text(log, remedy)?).to_string();
        let count = count.number(log, 1, MAX_DEVICES as u32)?;
        Some(DeviceRequest { kind, models: Vec::new(), count, milli: WHOLE_DEVICE })
    })
}
