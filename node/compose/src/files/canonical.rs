//! Removes from a merged service the values that Docker Compose ignores: empty strings, zero limits and duplicates.

use super::merge;
use crate::tree::{Kind, Node};

/// Keys of a container for which an empty string means "not set", as after `${VARIABLE:-}`.
const EMPTY_IS_UNSET: [&str; 22] = [
    "cgroup",
    "cgroup_parent",
    "cpuset",
    "deploy.endpoint_mode",
    "deploy.mode",
    "deploy.restart_policy.condition",
    "deploy.update_config.failure_action",
    "deploy.update_config.order",
    "domainname",
    "hostname",
    "ipc",
    "mac_address",
    "network_mode",
    "pid",
    "platform",
    "restart",
    "runtime",
    "stop_signal",
    "user",
    "userns_mode",
    "uts",
    "working_dir",
];
/// Keys whose 0 or -1 means "no limit" or "the default" to Docker.
const ZERO_IS_UNSET: [&str; 12] = [
    "cpus",
    "deploy.placement.max_replicas_per_node",
    "deploy.resources.limits.cpus",
    "deploy.resources.limits.memory",
    "deploy.resources.limits.pids",
    "deploy.restart_policy.window",
    "healthcheck.interval",
    "healthcheck.retries",
    "healthcheck.timeout",
    "mem_limit",
    "mem_reservation",
    "pids_limit",
];
/// Lists in which a later item replaces an earlier one for the same port or path.
const UNIQUE: [&str; 3] = ["configs", "ports", "secrets"];

/// Removes empty strings, zero limits and duplicate items, so that the readers of the keys need not handle them.
pub(super) fn canonicalize(service: &mut Node) {
    // Skip host processes: one whose `user` expands to nothing must not run as the agent's user.
    if service.get("image").or_else(|| service.get("build")).is_some() {
        for path in &EMPTY_IS_UNSET {
            remove_if(service, path, str::is_empty);
        }
    }
    for path in &ZERO_IS_UNSET {
        remove_if(service, path, is_zero);
    }
    for entry in service.entries_mut().iter_mut().filter(|entry| UNIQUE.contains(&entry.key.as_str())) {
        if let Kind::List(items) = &mut entry.value.kind {
            *items = merge::unique(&entry.key, core::mem::take(items));
        }
    }
}

/// Removes the scalar at a dotted path if its text means "not set".
fn remove_if(node: &mut Node, path: &str, is_unset: fn(&str) -> bool) {
    if let Some((key, rest)) = path.split_once('.') {
        if let Some(entry) = node.entries_mut().iter_mut().find(|entry| entry.key == key) {
            remove_if(&mut entry.value, rest, is_unset);
        }
    } else if node.get(path).is_some_and(|value| matches!(&value.kind, Kind::Scalar(scalar) if is_unset(&scalar.text)))
    {
        node.take(path);
    }
}

/// True for -1, and for zero with or without a unit.
fn is_zero(text: &str) -> bool {
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    text == "-1" || (number.contains('0') && number.bytes().all(|b| matches!(b, b'0' | b'.')))
}
