//! Lists the valid keys. Each is either used, or refused with a reason.
//!
//! Each mapping has one table. The tables cover the whole Compose Specification, so a real key is never reported as
//! unknown. An unknown key is refused, with the nearest valid key as a suggestion.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::diagnostic::Log;
use crate::value::{Member, Value};

/// How dunlin treats a key.
#[derive(Clone, Copy, Debug)]
pub(crate) enum KeySupport {
    /// The key is accepted.
    Used,
    /// The key is valid in Compose but refused, with this reason and remedy.
    Refused(&'static str, &'static str),
}

/// The valid keys of one mapping.
#[derive(Debug)]
pub(crate) struct Table {
    /// The name of the mapping in messages.
    pub(crate) name: &'static str,
    /// Its keys, by name.
    pub(crate) keys: &'static [(&'static str, KeySupport)],
    /// True if the mapping allows `x-*` extension fields, which are ignored as in Compose.
    pub(crate) extensible: bool,
}

use KeySupport::{Refused, Used};

/// The top level of a file.
pub(crate) const TOP: Table = Table {
    name: "a Compose file",
    extensible: true,
    keys: &[
        ("configs", Used),
        ("include", Used),
        ("models", Refused("models are not supported", "run the model's server as a service")),
        ("name", Used),
        ("networks", Used),
        ("secrets", Used),
        ("services", Used),
        ("version", Used),
        ("volumes", Used),
        ("x-dunlin", Used),
    ],
};

/// `x-dunlin` at the top level.
pub(crate) const DUNLIN_TOP: Table =
    Table { name: "the top-level 'x-dunlin'", extensible: false, keys: &[("port_variable", Used), ("waves", Used)] };

/// `x-dunlin.waves`.
pub(crate) const WAVES: Table = Table { name: "'waves'", extensible: false, keys: &[("first", Used), ("wait", Used)] };

/// A service.
pub(crate) const SERVICE: Table = Table {
    name: "a service",
    extensible: true,
    keys: &[
        ("annotations", Used),
        ("attach", Used),
        ("blkio_config", Used),
        ("build", Used),
        ("cap_add", Used),
        ("cap_drop", Used),
        ("cgroup", Used),
        ("cgroup_parent", Used),
        ("command", Used),
        ("configs", Used),
        ("container_name", Used),
        ("cpu_count", Used),
        ("cpu_percent", Used),
        ("cpu_period", Used),
        ("cpu_quota", Used),
        ("cpu_rt_period", Used),
        ("cpu_rt_runtime", Used),
        ("cpu_shares", Used),
        ("cpus", Used),
        ("cpuset", Used),
        ("credential_spec", Used),
        ("depends_on", Used),
        ("deploy", Used),
        ("develop", Used),
        ("device_cgroup_rules", Used),
        ("devices", Used),
        ("dns", Used),
        ("dns_opt", Used),
        ("dns_search", Used),
        ("domainname", Used),
        ("entrypoint", Used),
        ("env_file", Used),
        ("environment", Used),
        ("expose", Used),
        ("extends", Used),
        ("external_links", Used),
        ("extra_hosts", Used),
        ("gpus", Used),
        ("group_add", Used),
        ("healthcheck", Used),
        ("hostname", Used),
        ("image", Used),
        ("init", Used),
        ("ipc", Used),
        ("isolation", Used),
        ("label_file", Used),
        ("labels", Used),
        ("links", Used),
        ("logging", Used),
        ("mac_address", Used),
        ("mem_limit", Used),
        ("mem_reservation", Used),
        ("mem_swappiness", Used),
        ("memswap_limit", Used),
        ("models", Refused("models are not supported", "run the model's server as a service")),
        ("network_mode", Used),
        ("networks", Used),
        ("oom_kill_disable", Used),
        ("oom_score_adj", Used),
        ("pid", Used),
        ("pids_limit", Used),
        ("platform", Used),
        ("ports", Used),
        ("post_start", Used),
        ("pre_start", Used),
        ("pre_stop", Used),
        ("privileged", Used),
        ("profiles", Used),
        ("provider", Refused("providers are not supported", "run it as a service")),
        ("pull_policy", Used),
        ("pull_refresh_after", Used),
        ("read_only", Used),
        ("restart", Used),
        ("runtime", Used),
        ("scale", Used),
        ("secrets", Used),
        ("security_opt", Used),
        ("shm_size", Used),
        ("stdin_open", Used),
        ("stop_grace_period", Used),
        ("stop_signal", Used),
        ("storage_opt", Used),
        ("sysctls", Used),
        ("tmpfs", Used),
        ("tty", Used),
        ("ulimits", Used),
        ("use_api_socket", Used),
        ("user", Used),
        ("userns_mode", Used),
        ("uts", Used),
        ("volumes", Used),
        ("volumes_from", Used),
        ("working_dir", Used),
        ("x-dunlin", Used),
    ],
};

/// An entry of `ulimits`, in its long form.
pub(crate) const ULIMIT: Table = Table { name: "a limit", extensible: true, keys: &[("hard", Used), ("soft", Used)] };

/// An item of `devices`, in its long form.
pub(crate) const HOST_DEVICE: Table =
    Table { name: "a device", extensible: true, keys: &[("permissions", Used), ("source", Used), ("target", Used)] };

/// `deploy`.
pub(crate) const DEPLOY: Table = Table {
    name: "'deploy'",
    extensible: true,
    keys: &[
        ("endpoint_mode", Used),
        ("labels", Used),
        ("mode", Used),
        ("placement", Used),
        ("replicas", Used),
        ("resources", Used),
        ("restart_policy", Used),
        ("rollback_config", Used),
        ("update_config", Used),
    ],
};

/// `deploy.update_config` and `deploy.rollback_config`.
pub(crate) const UPDATE: Table = Table {
    name: "an update or rollback config",
    extensible: true,
    keys: &[
        ("delay", Used),
        ("failure_action", Used),
        ("max_failure_ratio", Used),
        ("monitor", Used),
        ("order", Used),
        ("parallelism", Used),
    ],
};

/// `x-dunlin.canary`.
pub(crate) const CANARY: Table =
    Table { name: "a canary", extensible: false, keys: &[("after", Used), ("count", Used), ("promote", Used)] };

/// `deploy.placement`.
pub(crate) const PLACEMENT: Table = Table {
    name: "'placement'",
    extensible: true,
    keys: &[("constraints", Used), ("max_replicas_per_node", Used), ("preferences", Used)],
};

/// An item of `deploy.placement.preferences`.
pub(crate) const PREFERENCE: Table = Table { name: "a preference", extensible: true, keys: &[("spread", Used)] };

/// An item of `deploy.resources.reservations.devices`.
pub(crate) const DEVICE: Table = Table {
    name: "a device",
    extensible: true,
    keys: &[("capabilities", Used), ("count", Used), ("device_ids", Used), ("driver", Used), ("options", Used)],
};

/// An item of `deploy.resources.reservations.generic_resources`.
pub(crate) const GENERIC: Table =
    Table { name: "a generic resource", extensible: true, keys: &[("discrete_resource_spec", Used)] };

/// `discrete_resource_spec`.
pub(crate) const DISCRETE: Table =
    Table { name: "'discrete_resource_spec'", extensible: true, keys: &[("kind", Used), ("value", Used)] };

/// An item of `x-dunlin.devices`.
pub(crate) const DUNLIN_DEVICE: Table = Table {
    name: "a device in 'x-dunlin'",
    extensible: false,
    keys: &[("count", Used), ("kind", Used), ("models", Used), ("share", Used)],
};

/// An item of `x-dunlin.affinity`.
pub(crate) const AFFINITY: Table = Table {
    name: "an affinity",
    extensible: false,
    keys: &[("anti", Used), ("label", Used), ("service", Used), ("weight", Used)],
};

/// `deploy.resources`.
pub(crate) const RESOURCES: Table =
    Table { name: "'resources'", extensible: true, keys: &[("limits", Used), ("reservations", Used)] };

/// `deploy.resources.limits`.
pub(crate) const LIMITS: Table =
    Table { name: "'limits'", extensible: true, keys: &[("cpus", Used), ("memory", Used), ("pids", Used)] };

/// `deploy.resources.reservations`.
pub(crate) const RESERVATIONS: Table = Table {
    name: "'reservations'",
    extensible: true,
    keys: &[("cpus", Used), ("devices", Used), ("generic_resources", Used), ("memory", Used)],
};

/// `deploy.restart_policy`.
pub(crate) const RESTART_POLICY: Table = Table {
    name: "'restart_policy'",
    extensible: true,
    keys: &[("condition", Used), ("delay", Used), ("max_attempts", Used), ("window", Used)],
};

/// `healthcheck`.
pub(crate) const HEALTHCHECK: Table = Table {
    name: "'healthcheck'",
    extensible: true,
    keys: &[
        ("disable", Used),
        ("interval", Used),
        ("retries", Used),
        ("start_interval", Used),
        ("start_period", Used),
        ("test", Used),
        ("timeout", Used),
    ],
};

/// An item of `ports`, in its long form.
pub(crate) const PORT: Table = Table {
    name: "a port",
    extensible: true,
    keys: &[
        ("app_protocol", Used),
        ("host_ip", Used),
        ("mode", Used),
        ("name", Used),
        ("protocol", Used),
        ("published", Used),
        ("target", Used),
    ],
};

/// `x-dunlin` of a service.
pub(crate) const DUNLIN: Table = Table {
    name: "'x-dunlin'",
    extensible: false,
    keys: &[
        ("affinity", Used),
        ("autoscale", Used),
        ("cache", Used),
        ("canary", Used),
        ("constraints", Used),
        ("copy_pause", Used),
        ("devices", Used),
        ("disk", Used),
        ("dns_ttl", Used),
        ("docker", Used),
        ("healthcheck", Used),
        ("http", Used),
        ("job", Used),
        ("max_skew", Used),
        ("partition", Used),
        ("pids", Used),
        ("pinned_from", Used),
        ("port_variable", Used),
        ("ports", Used),
        ("preemptible", Used),
        ("prefer", Used),
        ("priority", Used),
        ("publish", Used),
        ("rebalance", Used),
        ("schedule", Used),
        ("strategy", Used),
        ("tolerations", Used),
    ],
};

/// `x-dunlin.schedule`.
pub(crate) const SCHEDULE: Table = Table {
    name: "'x-dunlin.schedule'",
    extensible: false,
    keys: &[
        ("cron", Used),
        ("deadline", Used),
        ("history", Used),
        ("missed", Used),
        ("overlap", Used),
        ("timezone", Used),
    ],
};

/// `x-dunlin.job`.
pub(crate) const JOB: Table = Table {
    name: "'x-dunlin.job'",
    extensible: false,
    keys: &[("backoff_limit", Used), ("parallelism", Used), ("timeout", Used)],
};

/// `x-dunlin.healthcheck`.
pub(crate) const DUNLIN_HEALTH: Table = Table {
    name: "'x-dunlin.healthcheck'",
    extensible: false,
    keys: &[
        ("http", Used),
        ("interval", Used),
        ("retries", Used),
        ("start_period", Used),
        ("tcp", Used),
        ("test", Refused("'test' is not allowed here", "use 'healthcheck.test' of the service")),
        ("timeout", Used),
    ],
};

/// `x-dunlin.autoscale`.
pub(crate) const AUTOSCALE: Table = Table {
    name: "'autoscale'",
    extensible: false,
    keys: &[("cpu", Used), ("max", Used), ("min", Used), ("requests", Used), ("shrink_after", Used)],
};

/// `x-dunlin.healthcheck.http`.
pub(crate) const HTTP: Table = Table { name: "'http'", extensible: false, keys: &[("path", Used), ("port", Used)] };

/// `x-dunlin.healthcheck.tcp`.
pub(crate) const TCP: Table = Table { name: "'tcp'", extensible: false, keys: &[("port", Used)] };

/// The used keys of a mapping, by name.
#[derive(Debug)]
pub(crate) struct Fields<'t>(Vec<Member<'t>>);

impl<'t> Fields<'t> {
    /// Reads a mapping and checks its keys against a table. Logs refused and unknown keys. Null counts as absent.
    pub(crate) fn read(table: &Table, value: &Value<'t>, log: &mut Log<'_>) -> Option<Self> {
        let members = value.map(log, &format!("write {} as 'key: value' lines", table.name))?;
        Some(Self(members.into_iter().filter(|member| check_key(table, member, log)).collect()))
    }

    /// Reads a mapping without logging errors, because another reader checks it.
    pub(crate) fn read_quietly(table: &Table, value: &Value<'t>) -> Option<Self> {
        let mut unheard = Log::new("");
        Self::read(table, value, &mut unheard)
    }

    /// The member of that name, unless it is absent or null.
    pub(crate) fn member(&self, name: &str) -> Option<&Member<'t>> {
        self.0.iter().find(|m| m.name == name && !m.value.is_null())
    }

    /// The value of that name, unless it is absent or null.
    pub(crate) fn get(&self, name: &str) -> Option<&Value<'t>> {
        self.member(name).map(|m| &m.value)
    }
}

/// Checks one key against a table. Returns true if the key is used, and logs it if it is refused or unknown.
fn check_key(table: &Table, member: &Member<'_>, log: &mut Log<'_>) -> bool {
    let Member { name, mark, value } = member;
    if let Some((_, verdict)) = table.keys.iter().find(|(key, _)| key == name) {
        if let Refused(why, remedy) = verdict {
            log.error(*mark, &value.path, *why, *remedy);
        }
        return matches!(verdict, Used);
    }
    if table.extensible && name.starts_with("x-") {
        check_extension(table, member, log);
        return false;
    }
    let remedy = match nearest_key(table, name) {
        Some(near) => format!("did you mean '{near}'?"),
        None if table.extensible => "remove it, or prefix it with 'x-' to make it an extension field".into(),
        None => "remove it".into(),
    };
    log.error(*mark, &value.path, format!("{} has no key '{name}'", table.name), remedy);
    false
}

/// Reports a misplaced or misspelled `x-dunlin`. All other extension fields are ignored.
fn check_extension(table: &Table, member: &Member<'_>, log: &mut Log<'_>) {
    let Member { name, mark, value } = member;
    if *name == "x-dunlin" {
        let remedy = "move it into a service: services.NAME.x-dunlin";
        log.error(*mark, &value.path, format!("'x-dunlin' is not allowed in {}", table.name), remedy);
    } else if edit_distance(name, "x-dunlin") <= 2 {
        log.warn(*mark, &value.path, "this extension field is ignored", "did you mean 'x-dunlin'?");
    }
}

/// Finds the key with the nearest spelling. In a tie, a used key wins over a refused one.
fn nearest_key(table: &Table, name: &str) -> Option<&'static str> {
    let folded: String = name.to_ascii_lowercase().replace('-', "_");
    let allowed = (name.chars().count() / 3).clamp(1, 3);
    table
        .keys
        .iter()
        .map(|(key, verdict)| (edit_distance(&folded, &key.replace('-', "_")), !matches!(verdict, Used), *key))
        .filter(|(far, _, _)| *far <= allowed)
        .min()
        .map(|(_, _, key)| key)
}

/// Finds the one of `names` with the nearest spelling, if any is close enough.
pub(crate) fn nearest_name<'n>(name: &str, names: impl Iterator<Item = &'n str>) -> Option<&'n str> {
    let allowed = (name.chars().count() / 3).clamp(1, 3);
    let far = names.map(|known| (edit_distance(name, known), known));
    far.filter(|(far, _)| *far <= allowed).min().map(|(_, known)| known)
}

/// Counts the insertions, deletions, replacements and swaps of adjacent letters that turn `a` into `b`.
fn edit_distance(a: &str, b: &str) -> usize {
    if a.len() > 40 {
        return usize::MAX;
    }
    let a: Vec<char> = a.chars().collect();
    let b: Vec<char> = b.chars().collect();
    let mut rows: Vec<Vec<usize>> = alloc::vec![(0..=b.len()).collect()];
    let at =
        |rows: &[Vec<usize>], i: usize, j: usize| rows.get(i).and_then(|r| r.get(j)).copied().unwrap_or(usize::MAX);
    for (i, x) in a.iter().enumerate() {
        let mut row = alloc::vec![i + 1];
        for (j, y) in b.iter().enumerate() {
            let replaced = at(&rows, i, j) + usize::from(x != y);
            let removed = at(&rows, i, j + 1) + 1;
            let added = row.get(j).copied().unwrap_or(usize::MAX) + 1;
            let swapped = if i > 0 && j > 0 && a.get(i - 1) == Some(y) && b.get(j - 1) == Some(x) {
                at(&rows, i - 1, j - 1) + 1
            } else {
                usize::MAX
            };
            row.push(replaced.min(removed).min(added).min(swapped));
        }
        rows.push(row);
    }
    at(&rows, a.len(), b.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: &[&Table] = &[
        &TOP,
        &SERVICE,
        &DEPLOY,
        &PLACEMENT,
        &RESOURCES,
        &LIMITS,
        &RESERVATIONS,
        &RESTART_POLICY,
        &HEALTHCHECK,
        &PORT,
        &DUNLIN,
        &DUNLIN_HEALTH,
        &AUTOSCALE,
        &HTTP,
        &TCP,
    ];

    #[test]
    fn tables_are_sorted_and_refusals_have_reasons() {
        for table in ALL {
            assert!(table.keys.is_sorted_by(|a, b| a.0 < b.0), "{} is not sorted", table.name);
            for (key, verdict) in table.keys {
                if let Refused(why, remedy) = verdict {
                    assert!(why.len() > 10 && remedy.len() > 5, "{key} is refused without a reason");
                }
            }
        }
    }

    #[test]
    fn edit_distance_counts_swap_as_one_edit() {
        for (a, b, expect) in
            [("", "abc", 3), ("ports", "ports", 0), ("prots", "ports", 1), ("port", "ports", 1), ("imge", "image", 1)]
        {
            assert_eq!(edit_distance(a, b), expect, "{a} {b}");
        }
    }

    #[test]
    fn misspelled_key_suggests_nearest_key() {
        for (name, expect) in [
            ("comand", Some("command")),
            ("Image", Some("image")),
            ("health-check", Some("healthcheck")),
            ("port", Some("ports")),
            ("zzz", None),
        ] {
            assert_eq!(nearest_key(&SERVICE, name), expect, "{name}");
        }
    }
}
