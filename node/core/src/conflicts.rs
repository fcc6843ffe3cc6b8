//! Conflicts: registers that hold more than one value, and how the values differ, field by field.
//!
//! Equal values do not conflict, and neither do manifests that list the same services. Concurrent orders for a node are
//! merged, as are concurrent values of a rollout. All nodes that hold the same records produce the same rows. A value
//! that this version cannot read is shown without its fields.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::hex;
use dunlin_gossip::model::{Home, NodeOrders, Rollout, Service, StackManifest};
use dunlin_gossip::wire::{Class, DesiredKind, Kind, Record, RecordId, codec};
use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::snapshot::Snapshot;
use crate::text::node_name;
use crate::view::{merged_orders, merged_rollout};

/// The JSON path of `restarted_ms`, which is shown as a time.
const RESTARTED_PATH: &str = "spec.later.starting.anew";

/// A register with more than one value.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ConflictRow {
    /// The register's name: `STACK/SERVICE`, `STACK`, `rollout:STACK/SERVICE`, `volume:NAME` or `node:NAME`. For other
    /// kinds, the register's key.
    pub what: String,
    /// `service`, `stack`, `rollout`, `token`, `node` (its orders), `volume` (its home) or `other`.
    pub kind: String,
    /// The values: first the one in force, then the others from newest to oldest.
    pub versions: Vec<VersionRow>,
}

/// One value of a register.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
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
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct FieldRow {
    /// The field's path, such as `spec.environment.VERSION`.
    pub field: String,
    /// The field's value in force. None if the value in force lacks the field.
    pub in_force: Option<String>,
    /// The field's value in this version. None if this version lacks the field.
    pub here: Option<String>,
}

/// The subject of a register whose concurrent values are shown as a conflict.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Subject {
    Stack,
    Service,
    Wave,
    Staged,
    Rollout,
    NodeOrders,
    Volume,
    Token,
    /// A kind that this version does not know.
    Unknown,
}

impl Subject {
    /// The subject of a register. `None` if its concurrent values are never a conflict.
    pub(crate) const fn of(id: &RecordId) -> Option<Self> {
        let Some(kind) = DesiredKind::of(id) else { return Some(Self::Unknown) };
        match kind {
            DesiredKind::Stack => Some(Self::Stack),
            DesiredKind::Service => Some(Self::Service),
            DesiredKind::Wave => Some(Self::Wave),
            DesiredKind::Staged => Some(Self::Staged),
            DesiredKind::Rollout => Some(Self::Rollout),
            DesiredKind::NodeOrders => Some(Self::NodeOrders),
            DesiredKind::Volume => Some(Self::Volume),
            DesiredKind::Token => Some(Self::Token),
            // The service network merges its registers by itself.
            DesiredKind::NetworkPools | DesiredKind::VirtualAddress | DesiredKind::RestingSubnet => None,
            // The later value wins, and no listing shows a sealed one.
            DesiredKind::RegistryLogin | DesiredKind::Secret | DesiredKind::NotifyTarget => None,
            // Both sides of a partition write them, and the next sender merges them.
            DesiredKind::NotifyStatus | DesiredKind::Incident => None,
            // The view merges them.
            DesiredKind::RouteSettings
            | DesiredKind::Credential
            | DesiredKind::SiteCertificate
            | DesiredKind::CertificateOrder => None,
            // The later target wins, and the status with the latest backup.
            DesiredKind::BackupTarget | DesiredKind::BackupStatus | DesiredKind::HostName => None,
            // The view joins the lists.
            DesiredKind::FirstHosts => None,
            // The later removal wins.
            DesiredKind::LastImage => None,
            // An operator's size wins, and then the larger one.
            DesiredKind::Sizing => None,
            // The later settings win. The other registers are written once.
            DesiredKind::Access | DesiredKind::User | DesiredKind::Audit => None,
            // The later write wins.
            DesiredKind::FloatingAddress | DesiredKind::PublicZone | DesiredKind::Protection | DesiredKind::OldData => {
                None
            }
            // Only the original's node writes a content, and it repeats one that was deleted.
            DesiredKind::OriginalContent => None,
            // The service's own register decides whether it runs.
            DesiredKind::Stopped => None,
            // Both writes have deployed the revision, so either is true.
            DesiredKind::Provenance => None,
            // The view merges them.
            DesiredKind::DataMove | DesiredKind::DataGroup | DesiredKind::Succession | DesiredKind::Update => None,
            // These are equivalent whichever node writes or removes them.
            DesiredKind::Revision | DesiredKind::Failure | DesiredKind::Finish | DesiredKind::Origin => None,
            // The newest list wins, and must not be replaced by an older one.
            DesiredKind::Voters => None,
        }
    }

    /// True if a concurrent write that loses is worth an event.
    pub(crate) const fn is_logged(self) -> bool {
        !matches!(self, Self::Token | Self::Unknown)
    }

    /// The value of [`ConflictRow::kind`].
    const fn as_str(self) -> &'static str {
        match self {
            Self::Stack => "stack",
            Self::Service => "service",
            Self::Token => "token",
            Self::Rollout => "rollout",
            Self::NodeOrders => "node",
            Self::Volume => "volume",
            Self::Wave | Self::Staged | Self::Unknown => "other",
        }
    }
}

/// The conflict in one register, if it has one.
pub(crate) fn of_register(cluster: Snapshot<'_>, id: &RecordId) -> Option<ConflictRow> {
    let state = cluster.gossip.state();
    row(cluster, state.value(id)?, state.siblings(id))
}

/// Builds the row of a register. Equal values appear once, as the newest of them. None if there is no conflict.
pub(crate) fn row(cluster: Snapshot<'_>, winner: &Record, siblings: &[Record]) -> Option<ConflictRow> {
    let subject = Subject::of(winner.id())?;
    let mut merged = None;
    let in_force = match subject {
        Subject::Stack => in_force_manifest(siblings),
        Subject::Volume => first_home(siblings),
        Subject::NodeOrders => {
            merged = merged_orders(siblings).map(order_fields);
            siblings.iter().find(|record| merged == Some(fields(subject, record)))
        }
        Subject::Rollout => {
            let service = RecordId::new(Class::ManyWriters, Kind::SERVICE, &winner.id().key);
            let service = cluster.gossip.state().value(&service);
            merged = merged_rollout(siblings, service).map(|(_, rollout)| rollout_fields(&rollout));
            siblings.iter().find(|record| merged == Some(fields(subject, record)))
        }
        Subject::Service | Subject::Wave | Subject::Staged | Subject::Token | Subject::Unknown => None,
    };
    let in_force = in_force.unwrap_or(winner);
    // Concurrent additions to the same deploy are all in force.
    let deploy = |record: &Record| record.read_as::<StackManifest>().map(|manifest| manifest.deployed);
    let is_merged = |record: &&Record| subject == Subject::Stack && deploy(record) == deploy(in_force);
    let others = siblings.iter().rev().filter(|record| record.payload().is_none() || !is_merged(record));
    let mut newest_first: Vec<&Record> = core::iter::once(in_force).chain(others).collect();
    let mut seen = BTreeSet::new();
    let restarted = restart_time_ms(in_force);
    newest_first.retain(|record| seen.insert(comparison_key(subject, record, restarted)));
    if newest_first.len() < 2 {
        return None;
    }
    let own = fields(subject, in_force);
    let is_whole = merged.as_ref().is_none_or(|merged| *merged == own);
    let current = merged.unwrap_or(own);
    let versions =
        newest_first.iter().map(|record| version(cluster, subject, record, is_whole && *record == in_force, &current));
    Some(ConflictRow {
        what: register_name(cluster, winner.id()),
        kind: subject.as_str().into(),
        versions: versions.collect(),
    })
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
fn comparison_key(subject: Subject, record: &Record, restarted: u64) -> Option<Vec<u8>> {
    let payload = record.payload()?;
    let key = match subject {
        // Two deploys of a service conflict in the service's register. Only the rollout's settings count here.
        Subject::Rollout => {
            record.read_as::<Rollout>().map(|r| codec::encode(&(r.policy, r.paused, r.promoted, r.undo)))
        }
        Subject::Service | Subject::Staged => record.read_as().and_then(|service| without_times(service, restarted)),
        Subject::Stack => {
            let manifest = record.read_as::<StackManifest>();
            manifest.map(|manifest| codec::encode(&manifest.services.keys().collect::<Vec<_>>()))
        }
        Subject::Wave | Subject::NodeOrders | Subject::Volume | Subject::Token | Subject::Unknown => None,
    };
    Some(key.unwrap_or_else(|| payload.to_vec()))
}

/// Encodes a service without the times at which it started a job or requested a restart. None if it has neither.
fn without_times(mut service: Service, restarted: u64) -> Option<Vec<u8>> {
    if let Some(job) = service.mode.job_mut() {
        job.since = Hlc(0);
        job.again = Hlc(0);
    } else if restarted == 0 {
        return None;
    }
    // A later restart satisfies an earlier request for one.
    service.spec.restarted_ms = service.spec.restarted_ms.max(restarted);
    Some(codec::encode(&service))
}

fn version(
    cluster: Snapshot<'_>,
    subject: Subject,
    record: &Record,
    in_force: bool,
    current: &BTreeMap<String, String>,
) -> VersionRow {
    let author = record.author().map(|actor| actor.node);
    let own = fields(subject, record);
    let names: BTreeSet<&String> =
        current.keys().chain(own.keys()).filter(|_| record.payload().is_some()).collect_set();
    let differing = names.into_iter().filter(|name| current.get(*name) != own.get(*name));
    let difference = differing.map(|name| {
        let shown = |text: &String| show_field(name, text);
        FieldRow { field: name.clone(), in_force: current.get(name).map(shown), here: own.get(name).map(shown) }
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
    let key = String::from_utf8_lossy(&id.key);
    match Subject::of(id) {
        Some(Subject::Stack | Subject::Service | Subject::Wave | Subject::Staged) => key.into_owned(),
        Some(Subject::Rollout) => alloc::format!("rollout:{key}"),
        Some(Subject::Volume) => alloc::format!("volume:{key}"),
        Some(Subject::NodeOrders | Subject::Token | Subject::Unknown) | None => hex(&id.key),
    }
}

/// The text that a conflict shows of a field. For the content of a config or secret, that is only its size.
fn show_field(field: &str, text: &str) -> String {
    match field.strip_prefix("spec.workload.") {
        Some(rest) if rest.ends_with(".content") => alloc::format!("{} bytes", text.len()),
        Some(rest) if rest.ends_with(".content.hex") => alloc::format!("{} bytes", text.len() / 2),
        Some(_) | None => text.to_string(),
    }
}

/// A value's fields by path. Environment values are included, because the requester may read them anyway.
fn fields(subject: Subject, record: &Record) -> BTreeMap<String, String> {
    let mut fields = BTreeMap::new();
    if record.payload().is_none() {
        return fields;
    }
    match subject {
        Subject::Service => {
            let service = record.read_as::<Service>();
            flatten(String::new(), &serde_json::to_value(service).unwrap_or_default(), &mut fields);
            let restarted = fields.remove(RESTARTED_PATH).and_then(|ms| ms.parse().ok()).filter(|ms| *ms > 0);
            let restarted = restarted.and_then(|ms| Timestamp::from_millisecond(ms).ok());
            fields.extend(restarted.map(|at| ("started anew".to_string(), alloc::format!("{at:.3}"))));
        }
        Subject::Rollout => fields = record.read_as::<Rollout>().as_ref().map(rollout_fields).unwrap_or_default(),
        Subject::Stack => {
            let manifest = record.read_as::<StackManifest>().unwrap_or_default();
            let names: Vec<&str> = manifest.services.keys().map(|name| name.as_str()).collect();
            fields.insert("services".to_string(), names.join(", "));
        }
        Subject::NodeOrders => fields = record.read_as().map(order_fields).unwrap_or_default(),
        Subject::Wave | Subject::Staged | Subject::Volume | Subject::Token | Subject::Unknown => {}
    }
    fields
}

/// The fields of a rollout.
fn rollout_fields(rollout: &Rollout) -> BTreeMap<String, String> {
    let mut fields = BTreeMap::new();
    flatten(String::new(), &serde_json::to_value(rollout).unwrap_or_default(), &mut fields);
    fields
}

/// The fields of a node's orders. Each taint is its own field, because the order of taints is irrelevant.
fn order_fields(mut orders: NodeOrders) -> BTreeMap<String, String> {
    let taints = core::mem::take(&mut orders.taints);
    let mut fields = taints.iter().map(|taint| (alloc::format!("taints.{taint}"), "true".to_string())).collect_map();
    flatten(String::new(), &serde_json::to_value(orders).unwrap_or_default(), &mut fields);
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
            for (name, part) in parts {
                flatten(below(name), part, out);
            }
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
