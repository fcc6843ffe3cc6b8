//! Conflicts: registers that hold more than one value, and how the values differ, field by field.
//!
//! Equal values do not conflict, and neither do manifests that list the same services. Concurrent orders for a node are
//! merged, as are concurrent values of a rollout. All nodes that hold the same records produce the same rows. A value
//! that this version cannot read is shown without its fields.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::hex;
use dunlin_gossip::model::{Home, NodeOrders, Rollout, Service, StackManifest};
use dunlin_gossip::wire::{Class, Kind, Record, RecordId, codec};
use jiff::Timestamp;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::snapshot::Snapshot;
use crate::text::node_name;
use crate::view::{merged_orders, merged_rollout};

/// The JSON path of `restarted_ms`, which is shown as a time.
const RESTARTED_PATH: &str = "spec.later.starting.anew";

/// A register with more than one value.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ConflictRow {
    /// The register's name: `STACK/SERVICE`, `STACK`, `rollout:STACK/SERVICE`, `volume:NAME` or `node:NAME`. For other
    /// kinds, the register's key.
    pub what: String,
    /// `service`, `stack`, `rollout`, `token`, `node` (its orders), `volume` (its home) or `other`.
    pub kind: &'static str,
    /// The values: first the one in force, then the others from newest to oldest.
    pub versions: Vec<VersionRow>,
}

/// One value of a register.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct VersionRow {
    /// The hash of its record, which identifies the version.
    pub version: String,
    /// True for the value that every node acts on. Node orders and rollouts are merged, so for them it is true only for
    /// a value that equals the merged result.
    pub in_force: bool,
    /// True for a removal.
    pub removed: bool,
    /// The user who requested the write, as known to the writing node. Empty if unknown.
    pub author: String,
    /// The name of the node that wrote it.
    pub node: String,
    /// The id of the node that wrote it.
    pub node_id: String,
    /// Its hybrid logical clock timestamp.
    pub hlc: u64,
    /// When it was written, by the writing node's clock (milliseconds since 1970).
    pub at_ms: u64,
    /// The fields in which it differs from the value in force.
    pub difference: Vec<FieldRow>,
}

/// A field in which two versions differ.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct FieldRow {
    /// The field's path, such as `spec.environment.VERSION`.
    pub field: String,
    /// The field's value in force. None if the value in force lacks the field.
    pub in_force: Option<String>,
    /// The field's value in this version. None if this version lacks the field.
    pub here: Option<String>,
}

/// The conflict in one register, if it has one.
pub(crate) fn of_register(cluster: Snapshot<'_>, id: &RecordId) -> Option<ConflictRow> {
    let state = cluster.gossip.state();
    row(cluster, state.value(id)?, state.siblings(id))
}

/// Builds the row of a register. Equal values appear once, as the newest of them. None if there is no conflict.
pub(crate) fn row(cluster: Snapshot<'_>, winner: &Record, siblings: &[Record]) -> Option<ConflictRow> {
    // The service network merges its registers by itself.
    if matches!(winner.id().kind, Kind::NETWORK_POOLS | Kind::VIRTUAL_ADDRESS | Kind::RESTING_SUBNET) {
        return None;
    }
    // The later login wins, and no listing shows a sealed password.
    if winner.id().kind == Kind::REGISTRY_LOGIN {
        return None;
    }
    // Kept revisions, failures and finishes are equivalent whichever node writes or removes them. The newest voter list
    // wins and must not be replaced by an older one. For an origin record, either value is acceptable.
    if matches!(winner.id().kind, Kind::REVISION | Kind::FAILURE | Kind::FINISH | Kind::VOTERS | Kind::ORIGIN) {
        return None;
    }
    let merged = match winner.id().kind {
        Kind::NODE_ORDERS => merged_orders(siblings).map(order_fields),
        Kind::ROLLOUT => {
            let service = RecordId::new(Class::ManyWriters, Kind::SERVICE, &winner.id().key);
            merged_rollout(siblings, cluster.gossip.state().value(&service))
                .map(|(_, rollout)| rollout_fields(&rollout))
        }
        _ => None,
    };
    let in_force = match winner.id().kind {
        Kind::STACK => in_force_manifest(siblings).unwrap_or(winner),
        Kind::VOLUME => first_home(siblings).unwrap_or(winner),
        Kind::NODE_ORDERS | Kind::ROLLOUT => {
            siblings.iter().find(|record| merged == Some(fields(record))).unwrap_or(winner)
        }
        _ => winner,
    };
    // Concurrent additions to the same deploy are all in force.
    let deploy = |record: &Record| record.read_as::<StackManifest>().map(|manifest| manifest.deployed);
    let is_merged = |record: &&Record| winner.id().kind == Kind::STACK && deploy(record) == deploy(in_force);
    let others = siblings.iter().rev().filter(|record| record.payload().is_none() || !is_merged(record));
    let mut newest_first: Vec<&Record> = core::iter::once(in_force).chain(others).collect();
    let mut seen = BTreeSet::new();
    let restarted = restart_time_ms(in_force);
    newest_first.retain(|record| seen.insert(comparison_key(record, restarted)));
    if newest_first.len() < 2 {
        return None;
    }
    let own = fields(in_force);
    let is_whole = merged.as_ref().is_none_or(|merged| *merged == own);
    let force = merged.unwrap_or(own);
    let is_in_force = |record: &Record| is_whole && record == in_force;
    let versions = newest_first.iter().map(|record| version(cluster, record, is_in_force(record), &force)).collect();
    Some(ConflictRow { what: register_name(cluster, winner.id()), kind: kind(winner.id().kind), versions })
}

fn in_force_manifest(siblings: &[Record]) -> Option<&Record> {
    let manifests = crate::view::manifests(siblings)?;
    manifests.into_iter().max_by_key(|(_, manifest)| manifest.deployed).map(|(record, _)| record)
}

fn first_home(siblings: &[Record]) -> Option<&Record> {
    let homes = siblings.iter().filter_map(|record| Some((record.read_as::<Home>()?, record)));
    homes.min_by(|(one, _), (other, _)| one.cmp(other)).map(|(_, record)| record)
}

/// When the service in a record was last restarted by request. 0 if it never was, or if the record is not a service.
fn restart_time_ms(record: &Record) -> u64 {
    let service = if record.id().kind == Kind::SERVICE { record.read_as::<Service>() } else { None };
    service.map_or(0, |service| service.spec.restarted_ms)
}

/// A key that is equal for two records of a register if users would see no difference. Manifests compare by their
/// service names, other records by value. `restarted` is the last restart time in the value in force.
fn comparison_key(record: &Record, restarted: u64) -> Option<Vec<u8>> {
    let payload = record.payload()?;
    match record.id().kind {
        // Two deploys of a service conflict in the service's register. Only the rollout's settings count here.
        Kind::ROLLOUT => {
            let settings =
                record.read_as::<Rollout>().map(|r| codec::encode(&(r.policy, r.paused, r.promoted, r.undo)));
            return Some(settings.unwrap_or_else(|| payload.to_vec()));
        }
        // The times at which two deploys started a job or requested a restart make no difference.
        Kind::SERVICE | Kind::STAGED => {
            let is_changed = |service: &Service| service.mode.job().is_some() || restarted > 0;
            if let Some(mut service) = record.read_as::<Service>().filter(is_changed) {
                service.mode.job_mut().into_iter().for_each(|job| (job.since, job.again) = (Hlc(0), Hlc(0)));
                // A later restart satisfies an earlier request for one.
                let asked = &mut service.spec.restarted_ms;
                *asked = restarted.max(*asked);
                return Some(codec::encode(&service));
            }
        }
        _ => {}
    }
    if record.id().kind == Kind::STACK
        && let Some(manifest) = record.read_as::<StackManifest>()
    {
        return Some(codec::encode(&manifest.services.keys().collect::<Vec<_>>()));
    }
    Some(payload.to_vec())
}

fn version(cluster: Snapshot<'_>, record: &Record, in_force: bool, force: &BTreeMap<String, String>) -> VersionRow {
    let author = record.author().map(|actor| actor.node);
    let own = fields(record);
    let names: BTreeSet<&String> = force.keys().chain(own.keys()).filter(|_| record.payload().is_some()).collect();
    let differing = names.into_iter().filter(|name| force.get(*name) != own.get(*name));
    let difference = differing.map(|name| {
        let shown = |text: &String| if is_hidden(name) { alloc::format!("{} bytes", text.len()) } else { text.clone() };
        FieldRow { field: name.clone(), in_force: force.get(name).map(shown), here: own.get(name).map(shown) }
    });
    VersionRow {
        version: alloc::format!("{:016x}", record.hash()),
        in_force,
        removed: record.payload().is_none(),
        author: record.requester().to_string(),
        node: author.map_or_else(String::new, |id| node_name(cluster.view, id)),
        node_id: author.map_or_else(String::new, |id| id.to_string()),
        hlc: record.hlc().0,
        at_ms: record.hlc().wall().0,
        difference: difference.collect(),
    }
}

pub(crate) fn register_name(cluster: Snapshot<'_>, id: &RecordId) -> String {
    if let Some(about) = id.orders_node() {
        return alloc::format!("node:{}", node_name(cluster.view, about));
    }
    match id.kind {
        Kind::STACK | Kind::SERVICE | Kind::WAVE | Kind::STAGED => String::from_utf8_lossy(&id.key).into_owned(),
        Kind::ROLLOUT => alloc::format!("rollout:{}", String::from_utf8_lossy(&id.key)),
        Kind::VOLUME => alloc::format!("volume:{}", String::from_utf8_lossy(&id.key)),
        _ => hex(&id.key),
    }
}

const fn kind(kind: Kind) -> &'static str {
    match kind {
        Kind::STACK => "stack",
        Kind::SERVICE => "service",
        Kind::TOKEN => "token",
        Kind::ROLLOUT => "rollout",
        Kind::NODE_ORDERS => "node",
        Kind::VOLUME => "volume",
        _ => "other",
    }
}

/// True for the content of a container's config or secret. A conflict shows only its size.
fn is_hidden(field: &str) -> bool {
    field.starts_with("spec.workload.") && field.ends_with(".content")
}

/// A value's fields by path. Environment values are included, because the requester may read them anyway.
fn fields(record: &Record) -> BTreeMap<String, String> {
    let mut fields = BTreeMap::new();
    if record.payload().is_none() {
        return fields;
    }
    match record.id().kind {
        Kind::SERVICE => {
            let service = record.read_as::<Service>();
            let value = service.and_then(|service| serde_json::to_value(service).ok());
            value.iter().for_each(|value| flatten(String::new(), value, &mut fields));
            let restarted = fields.remove(RESTARTED_PATH).and_then(|ms| ms.parse().ok()).filter(|ms| *ms > 0);
            let restarted = restarted.and_then(|ms| Timestamp::from_millisecond(ms).ok());
            fields.extend(restarted.map(|at| ("started anew".to_string(), alloc::format!("{at:.3}"))));
        }
        Kind::ROLLOUT => fields = record.read_as::<Rollout>().as_ref().map(rollout_fields).unwrap_or_default(),
        Kind::STACK => {
            let manifest = record.read_as::<StackManifest>().unwrap_or_default();
            let names: Vec<&str> = manifest.services.keys().map(|name| name.as_str()).collect();
            fields.insert("services".to_string(), names.join(", "));
        }
        Kind::NODE_ORDERS => fields = record.read_as().map(order_fields).unwrap_or_default(),
        _ => {}
    }
    fields
}

/// The fields of a rollout.
fn rollout_fields(rollout: &Rollout) -> BTreeMap<String, String> {
    let mut fields = BTreeMap::new();
    let value = serde_json::to_value(rollout).ok();
    value.iter().for_each(|value| flatten(String::new(), value, &mut fields));
    fields
}

/// The fields of a node's orders. Each taint is its own field, because the order of taints is irrelevant.
fn order_fields(mut orders: NodeOrders) -> BTreeMap<String, String> {
    let taints = core::mem::take(&mut orders.taints);
    let mut fields = taints.iter().map(|taint| (alloc::format!("taints.{taint}"), "true".to_string())).collect();
    let value = serde_json::to_value(orders).ok();
    value.iter().for_each(|value| flatten(String::new(), value, &mut fields));
    fields
}

/// Collects the leaves by path. Lists of plain values, durations and enum variants with one plain value are leaves.
fn flatten(path: String, value: &Value, out: &mut BTreeMap<String, String>) {
    let below = |name: &str| if path.is_empty() { name.to_string() } else { alloc::format!("{path}.{name}") };
    match value {
        Value::Null => {}
        Value::Object(parts) => {
            if let Some(text) = leaf(parts) {
                out.insert(path, text);
                return;
            }
            parts.iter().for_each(|(name, part)| flatten(below(name), part, out));
        }
        Value::Array(items) if items.iter().any(|item| item.is_object() || item.is_array()) => {
            items.iter().enumerate().for_each(|(n, item)| flatten(below(&n.to_string()), item, out));
        }
        Value::Array(_) | Value::Bool(_) | Value::Number(_) => {
            out.insert(path, value.to_string());
        }
        Value::String(text) => {
            out.insert(path, text.clone());
        }
    }
}

fn leaf(parts: &serde_json::Map<String, Value>) -> Option<String> {
    if let (2, Some(secs), Some(nanos)) = (parts.len(), parts.get("secs"), parts.get("nanos")) {
        let millis = secs.as_u64()? * 1_000 + nanos.as_u64()? / 1_000_000;
        let s = millis / 1_000;
        let ms = millis % 1_000;
        return Some(if ms == 0 { alloc::format!("{s} s") } else { alloc::format!("{millis} ms") });
    }
    let mut parts = parts.iter();
    let ((variant, value), None) = (parts.next()?, parts.next()) else { return None };
    let is_variant = variant.starts_with(|c: char| c.is_ascii_uppercase());
    (is_variant && value.is_number()).then(|| alloc::format!("{variant} {value}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_is_flattened_into_paths_and_readable_leaves() {
        let value = serde_json::json!({"mode": {"Replicated": 3}, "spec": {"argv": ["a", "b"], "health": null,
            "grace": {"secs": 1, "nanos": 500_000_000}, "env": {"A": "1"}, "ports": [{"name": "http"}]}});
        let mut fields = BTreeMap::new();
        flatten(String::new(), &value, &mut fields);
        let expected = [
            ("mode", "Replicated 3"),
            ("spec.argv", "[\"a\",\"b\"]"),
            ("spec.env.A", "1"),
            ("spec.grace", "1500 ms"),
            ("spec.ports.0.name", "http"),
        ];
        assert_eq!(fields, expected.map(|(a, b)| (a.to_string(), b.to_string())).into());
    }
}
