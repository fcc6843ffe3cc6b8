//! Removes from answers what a user may not see: the rows of other stacks, and texts that may be secrets.

use std::collections::BTreeSet;
use std::sync::Arc;

use dunlin_core::access::ownership::list_visible_data;
use dunlin_core::contract::{EventKind, Rejection};
use dunlin_core::query::SubjectKind;
use dunlin_gossip::model::Grant;
use serde_json::Value;

use crate::run::call::LoopHandle;

/// The keys of a Compose file below which no text is a secret.
const PUBLIC_KEYS: &[&str] = &[
    "affinity",
    "autoscale",
    "cache",
    "canary",
    "cap_add",
    "cap_drop",
    "condition",
    "container_name",
    "copy_pause",
    "depends_on",
    "devices",
    "disk",
    "dns_ttl",
    "docker",
    "driver",
    "endpoint_mode",
    "expose",
    "gid",
    "host",
    "hostname",
    "https",
    "image",
    "interval",
    "job",
    "max_body",
    "max_skew",
    "mode",
    "name",
    "network_mode",
    "networks",
    "partition",
    "pinned_from",
    "placement",
    "port",
    "ports",
    "prefer",
    "protect",
    "protocol",
    "publish",
    "pull_policy",
    "resources",
    "restart",
    "restart_policy",
    "rollback_config",
    "schedule",
    "shm_size",
    "source",
    "start_interval",
    "start_period",
    "sticky",
    "stop_grace_period",
    "stop_signal",
    "strategy",
    "strip_prefix",
    "target",
    "tcp",
    "timeout",
    "tmpfs",
    "tolerations",
    "type",
    "uid",
    "ulimits",
    "update_config",
    "user",
    "working_dir",
];
/// The keys below which some of the [`PUBLIC_KEYS`] stand. Below any other key, users choose the names.
const MIXED_KEYS: &[&str] = &["configs", "deploy", "healthcheck", "http", "logging", "secrets", "volumes", "x-dunlin"];
const HIDDEN: &str = "***";

/// The rows that a user sees.
pub(super) struct RowFilter {
    grant: Arc<Grant>,
    /// The data of the user's stacks.
    volumes: BTreeSet<String>,
}

impl RowFilter {
    pub(super) async fn read(handle: &LoopHandle, grant: &Arc<Grant>) -> Result<Self, Rejection> {
        let mut filter = Self::without_data(grant);
        if !grant.stacks.is_empty() {
            let grant = Arc::clone(grant);
            filter.volumes = handle.read(move |node| list_visible_data(node.view(), &grant)).await?;
        }
        Ok(filter)
    }

    /// A filter for rows that name no volume.
    pub(super) fn without_data(grant: &Arc<Grant>) -> Self {
        Self { grant: Arc::clone(grant), volumes: BTreeSet::new() }
    }

    pub(super) fn has_volume(&self, name: &str) -> bool {
        self.grant.stacks.is_empty() || self.volumes.contains(name)
    }

    /// True if the user may see a row of any listing. A row that names no stack and no volume must be about a host.
    pub(super) fn has_row(&self, row: &Value) -> bool {
        if self.grant.stacks.is_empty() {
            return true;
        }
        if let Some(volume) = row["volume"].as_str().or_else(|| row["volumes"][0].as_str()) {
            return self.has_volume(volume);
        }
        if let Some(name) = ["stack", "service", "replica"].iter().find_map(|field| row[field].as_str()) {
            return self.grant.covers(name);
        }
        let kind = row["kind"].as_str().unwrap_or_default();
        let Some(subject) = row["subject"].as_str() else { return EventKind::parse(kind) == Some(EventKind::Member) };
        match SubjectKind::parse(kind) {
            Some(SubjectKind::Service | SubjectKind::Stack) => self.grant.covers(subject),
            Some(SubjectKind::Volume) => self.has_volume(subject),
            Some(SubjectKind::Node | SubjectKind::Address | SubjectKind::Backup | SubjectKind::Certificate) => true,
            _ => false,
        }
    }

    /// Removes arguments from a row, and other users' stacks from the problem of a lost node.
    fn redact(&self, row: &mut Value) {
        hide_arguments(row);
        if let Some(Value::Object(loss)) = row.get_mut("loss") {
            for stacks in loss.values_mut().filter_map(Value::as_array_mut) {
                stacks.retain(|stack| stack.as_str().is_some_and(|name| self.grant.covers(name)));
            }
        }
    }

    /// Filters a listing in JSON.
    pub(super) fn filter_list(&self, text: &[u8]) -> Vec<Value> {
        let mut rows: Vec<Value> = serde_json::from_slice(text).unwrap_or_default();
        rows.retain(|row| self.has_row(row));
        rows.iter_mut().for_each(|row| self.redact(row));
        rows
    }

    /// Filters the data of a `rows` event of the stream of changes.
    pub(super) fn filter_changes(&self, data: &mut Value) {
        if data["topic"] != "nodes"
            && let Some(rows) = data["put"].as_object_mut()
        {
            rows.retain(|_, row| self.has_row(row));
            rows.values_mut().for_each(|row| self.redact(row));
        }
    }
}

/// Shortens the command line of a process to its program. An image has no space in its name.
fn hide_arguments(row: &mut Value) {
    if let Some(Value::String(workload)) = row.get_mut("workload")
        && let Some(end) = workload.find(' ')
    {
        workload.replace_range(end + 1.., HIDDEN);
    }
    if let Some(Value::Array(revisions)) = row.get_mut("revisions") {
        revisions.iter_mut().for_each(hide_arguments);
    }
}

/// Replaces every text of a Compose file that is not known to be harmless.
pub(super) fn hide_secrets(compose: &mut Value) {
    let sections =
        compose.as_object_mut().into_iter().flat_map(|all| all.values_mut()).filter_map(Value::as_object_mut);
    for item in sections.flat_map(|section| section.values_mut()) {
        hide_texts(item, true);
    }
}

fn hide_texts(value: &mut Value, has_fixed_keys: bool) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| hide_texts(item, has_fixed_keys)),
        Value::Object(fields) => {
            for (key, field) in
                fields.iter_mut().filter(|(key, _)| !has_fixed_keys || !PUBLIC_KEYS.contains(&key.as_str()))
            {
                if !has_fixed_keys || !field.is_number() {
                    hide_texts(field, has_fixed_keys && MIXED_KEYS.contains(&key.as_str()));
                }
            }
        }
        Value::String(_) | Value::Number(_) => *value = HIDDEN.into(),
        Value::Null | Value::Bool(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn outline_shows_sizes_and_ports_beside_hidden_texts() {
        let describe = |secret: &str| {
            let settings = json!({
                "autoscale": {"min": 2, "max": 4, "cpu": "50%", "shrink_after": "1m"},
                "job": {"backoff_limit": 2},
                "healthcheck": {"http": {"port": "web", "path": secret}},
                "http": [{"port": "8080", "forward_auth": secret, "response_headers": {"port": secret}}],
            });
            let logging = json!({"options": {"job": secret}});
            json!({"services": {"web": {"x-dunlin": settings, "labels": {"port": secret}, "logging": logging}}})
        };
        let mut compose = describe("hush");
        hide_secrets(&mut compose);
        assert_eq!(compose, describe(HIDDEN));
    }

    #[test]
    fn outline_hides_values_even_under_the_name_of_a_public_key() {
        let describe = |secret: &str| {
            let service = json!({
                "image": "postgres",
                "command": [secret],
                "environment": {"user": secret},
                "healthcheck": {"test": [secret], "interval": "5s", "retries": 3},
                "x-dunlin": {"http": [{"host": "a.example", "basic_auth": [secret], "request_headers": {"host": secret}}]},
            });
            json!({"services": {"host": service}, "volumes": {"name": {"driver_opts": {"type": secret}}}})
        };
        let mut compose = describe("hush");
        hide_secrets(&mut compose);
        assert_eq!(compose, describe(HIDDEN));
    }
}
