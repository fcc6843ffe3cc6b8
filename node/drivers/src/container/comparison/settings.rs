//! Reads the engine's description of a container, so that two spellings of one setting are equal.

use std::collections::BTreeMap;
use std::net::IpAddr;

use dunlin_core::view::mounts::normalize;
use serde_json::{Value, json};

use crate::container::engine::DEFAULT_SIGNAL;
use crate::{cgroup, signal};

/// The settings that are not at their defaults, by the name that a message gives them.
pub(super) type Settings = BTreeMap<String, Value>;

/// The fields that are compared in another way.
const COMPARED_ELSEWHERE: &str = "Binds Healthcheck Image IpcMode LogConfig MacAddress Mounts NetworkDisabled \
    NetworkMode PidMode PortBindings RestartPolicy StopTimeout VolumeDriver Volumes VolumesFrom";
/// The fields that describe a client, only inform, have no effect on Linux, or repeat another field. dunlin's DNS
/// serves `Links`, and its placement reads `MemoryReservation`.
const IGNORED: &str = "ArgsEscaped AttachStderr AttachStdin AttachStdout ConsoleSize CpuCount CpuPercent ExposedPorts \
    Isolation Links MemoryReservation OnBuild ReadonlyPaths StdinOnce";
/// The prefixes of the labels that Compose and Docker Desktop add.
const TOOL_LABELS: [&str; 2] = ["com.docker.compose.", "desktop.docker.io/"];
/// The variable that version 1 of Compose adds when it replaces a container.
const AFFINITY: &str = "affinity:container";

/// The keys of a Compose file that are not the engine's name of their field in snake case.
const KEYS: [(&str, &str); 14] = [
    ("CgroupnsMode", "cgroup"),
    ("Cmd", "command"),
    ("CpuQuota", "cpus"),
    ("CpusetCpus", "cpuset"),
    ("DeviceRequests", "gpus"),
    ("DnsOptions", "dns_opt"),
    ("MaskedPaths", "security_opt systempaths"),
    ("Memory", "mem_limit"),
    ("MemorySwap", "memswap_limit"),
    ("MemorySwappiness", "mem_swappiness"),
    ("NanoCpus", "cpus"),
    ("OpenStdin", "stdin_open"),
    ("ReadonlyRootfs", "read_only"),
    ("UTSMode", "uts"),
];

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// Reads each field of `Config` and `HostConfig`. Each variable and each label is a setting of its own.
pub(super) fn read_settings(container: &Value) -> Settings {
    let mut settings = Settings::new();
    for (field, value) in fields(&container["Config"]).chain(fields(&container["HostConfig"])) {
        match field.as_str() {
            "Env" => {
                // A name without a value unsets the image's variable.
                let variables = items(value).filter_map(|line| text(line).split_once('='));
                let variables = variables.filter(|(name, _)| *name != AFFINITY);
                settings.extend(variables.map(|(name, value)| (format!("variable {name}"), json!(value))));
            }
            "Labels" => {
                let labels = fields(value).filter(|(name, _)| !TOOL_LABELS.iter().any(|tool| name.starts_with(tool)));
                settings.extend(labels.map(|(name, value)| (format!("label {name}"), normalize_label(value))));
            }
            field if COMPARED_ELSEWHERE.split(' ').chain(IGNORED.split(' ')).any(|other| other == field) => {}
            field => {
                let value = normalize_field(field, value);
                if !is_unset(&value) {
                    settings.insert(name_field(field), value);
                }
            }
        }
    }
    settings
}

/// Version 1 of Compose writes an unquoted `true` as Python does.
fn normalize_label(value: &Value) -> Value {
    match text(value) {
        "True" => json!("true"),
        "False" => json!("false"),
        _ => value.clone(),
    }
}

fn name_field(field: &str) -> String {
    if let Some((_, key)) = KEYS.iter().find(|(known, _)| *known == field) {
        return (*key).to_owned();
    }
    let mut key = String::new();
    for letter in field.chars() {
        if letter.is_ascii_uppercase() && !key.is_empty() {
            key.push('_');
        }
        key.push(letter.to_ascii_lowercase());
    }
    key
}

fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(is_set) => !is_set,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    }
}

fn normalize_field(field: &str, value: &Value) -> Value {
    let as_set = |normalize_item: fn(&Value) -> Value| {
        let mut all: Vec<Value> = items(value).map(normalize_item).collect();
        all.sort_by_cached_key(Value::to_string);
        all.dedup();
        Value::Array(all)
    };
    match field {
        // The order of these lists has a meaning.
        "Cmd" | "Entrypoint" | "Shell" | "DnsSearch" => value.clone(),
        "Dns" => items(value).map(|server| json!(text(server).parse::<IpAddr>().ok())).collect(),
        "CapAdd" | "CapDrop" => as_set(|name| json!(text(name).to_ascii_uppercase().trim_prefix("CAP_"))),
        "SecurityOpt" => as_set(normalize_security),
        "DeviceRequests" => as_set(normalize_devices),
        // The default is the beginning of a container's id. Tools that replace containers copy it.
        "Hostname" if text(value).len() == 12 && text(value).bytes().all(|b| b.is_ascii_hexdigit()) => Value::Null,
        "WorkingDir" => json!(normalize(text(value)).trim_prefix('/')),
        "StopSignal" => match signal::number(text(value)) {
            Some(number) if signal::number(DEFAULT_SIGNAL) == Some(number) => Value::Null,
            Some(number) => json!(number),
            None => json!(text(value).to_ascii_uppercase().trim_prefix("SIG")),
        },
        // Compose states `cpus` in billionths, and the driver as a quota.
        "NanoCpus" if !is_unset(value) => json!(cgroup::quota(to_cpu_milli(value.as_u64().unwrap_or(0)))),
        "CpuPeriod" if *value == cgroup::PERIOD_US => Value::Null,
        "CpuQuota" | "MemorySwappiness" | "PidsLimit" if *value == -1 => Value::Null,
        // The default list grows with the engine's versions.
        "MaskedPaths" => json!(value.as_array().is_some_and(Vec::is_empty)),
        _ if value.is_array() => as_set(Value::clone),
        _ => value.clone(),
    }
}

/// Rounds billionths of a CPU up as the parser does, but not for the error of Compose's 32-bit float.
const fn to_cpu_milli(billionths: u64) -> u64 {
    (billionths - billionths / 5_000_000).div_ceil(1_000_000)
}

fn normalize_security(option: &Value) -> Value {
    let option = text(option);
    let (name, value) = option.split_once(['=', ':']).unwrap_or((option, "true"));
    // A profile of seccomp is JSON, in any layout.
    json!([name, serde_json::from_str(value).unwrap_or_else(|_| json!(value))])
}

/// Versions of Compose differ in the count that they send beside ids, and in repeating a capability.
fn normalize_devices(request: &Value) -> Value {
    let mut capabilities: Vec<&str> = items(&request["Capabilities"]).flat_map(items).map(text).collect();
    capabilities.sort_unstable();
    capabilities.dedup();
    json!([text(&request["Driver"]), items(&request["DeviceIDs"]).collect::<Vec<_>>(), capabilities])
}

/// Reads the options of the mounts in a `HostConfig`, in either of its two syntaxes.
pub(super) fn read_mounts(host: &Value) -> Settings {
    let mut mounts = Settings::new();
    let mut add = |target: &str, is_read_only: bool, propagation: &str, long: &Value| {
        let memory = &long["TmpfsOptions"];
        let options = json!({
            "is_read_only": is_read_only,
            "propagation": if propagation == "rprivate" { "" } else { propagation },
            "subpath": normalize(text(&long["VolumeOptions"]["Subpath"])),
            "is_memory": long["Type"] == "tmpfs",
            "size": memory["SizeBytes"].as_u64().unwrap_or(0),
            "mode": memory["Mode"].as_u64().unwrap_or(0),
        });
        mounts.insert(format!("the options of the mount at {}", normalize(target)), options);
    };
    for bind in items(&host["Binds"]) {
        let mut parts = text(bind).split(':').skip(1);
        let Some(target) = parts.next() else { continue };
        let words: Vec<&str> = parts.flat_map(|options| options.split(',')).collect();
        let is_propagation = |word: &&str| matches!(word.trim_prefix('r'), "private" | "shared" | "slave");
        add(
            target,
            words.contains(&"ro"),
            words.iter().copied().find(is_propagation).unwrap_or_default(),
            &Value::Null,
        );
    }
    for mount in items(&host["Mounts"]) {
        add(text(&mount["Target"]), mount["ReadOnly"] == true, text(&mount["BindOptions"]["Propagation"]), mount);
    }
    mounts
}
