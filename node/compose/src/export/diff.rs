//! Names the Compose keys and the files in which two definitions of a service differ. It never shows a value.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_core::images::Reference;
use dunlin_core::{port_variable, template};
use dunlin_gossip::hash::hash64;
use dunlin_gossip::model::{ServiceSpec, StackName};
use dunlin_gossip::wire::codec;
use serde_json::{Value, json};

use super::storage::FILES;
use super::{Definition, Export, export};

/// The name of a difference in the time of the last restart.
pub const RESTARTED: &str = "restarted";

/// A behaviour that can change without an edit to the file, because a stack keeps its defaults until its next deploy.
struct Behaviour {
    is_on: fn(&ServiceSpec) -> bool,
    /// The name of the difference if the new definition has the behaviour.
    on: &'static str,
    /// The name of the difference if only the old definition has it.
    off: &'static str,
}

const BEHAVIOURS: &[Behaviour] = &[
    Behaviour {
        is_on: |spec| spec.routes_to_lowest_port,
        on: "routes now default to the lowest port",
        off: "routes no longer default to the lowest port",
    },
    Behaviour {
        is_on: |spec| spec.spares_only_replica,
        on: "an unhealthy only replica now keeps running",
        off: "an unhealthy only replica no longer keeps running",
    },
    Behaviour {
        is_on: |spec| spec.health.is_some() && spec.check_overrides.is_some(),
        on: "its check now takes omitted times from the image",
        off: "its check no longer takes times from the image",
    },
    Behaviour {
        is_on: |spec| spec.stops_for_jobs,
        on: "now stops before its migration",
        off: "no longer stops before its migration",
    },
    Behaviour {
        is_on: |spec| spec.restarts_only_server,
        on: "now stays ended unless it is a server that crashes",
        off: "now follows its restart policy",
    },
    Behaviour { is_on: gets_port_variable, on: "now gets PORT", off: "no longer gets PORT" },
    Behaviour { is_on: template::is_on, on: "templates are now expanded", off: "templates are no longer expanded" },
];

fn gets_port_variable(spec: &ServiceSpec) -> bool {
    spec.workload.image().is_some() && !spec.ports.is_empty() && !port_variable::is_off(spec)
}

/// Returns all differences, such as `environment.GREETING`, `nginx.conf` and `image digest`. A list counts as one key.
#[must_use]
pub fn changed_fields(stack: &StackName, old: Definition<'_>, new: Definition<'_>) -> Vec<String> {
    let before = list_fields(stack, old);
    let after = list_fields(stack, new);
    let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    let mut changed: Vec<String> =
        names.into_iter().filter(|name| before.get(*name) != after.get(*name)).cloned().collect();
    if changed.iter().any(|name| name == "image") {
        changed.retain(|name| name != "image digest");
    }

    for Behaviour { is_on, on, off } in BEHAVIOURS {
        match (is_on(&old.service.spec), is_on(&new.service.spec)) {
            (false, true) => changed.push(on.to_string()),
            (true, false) => changed.push(off.to_string()),
            (false, false) | (true, true) => {}
        }
    }
    changed
}

fn list_fields(stack: &StackName, definition: Definition<'_>) -> BTreeMap<String, Value> {
    let Export { mut document, contents, trees } = export(stack, &[definition], &BTreeMap::new());
    let spec = &definition.service.spec;
    let mut fields = BTreeMap::new();
    flatten("", &document["services"][definition.name.as_str()].take(), &mut fields);
    // A declaration without settings says no more than the service's own key.
    for section in ["volumes", "networks"] {
        let mut settings = BTreeMap::new();
        flatten(section, &document[section], &mut settings);
        fields.extend(settings.into_iter().filter(|(_, value)| !value.is_null() && *value != json!({})));
    }
    if let Some(image) = spec.workload.image().map(|image| Reference::parse(&image.image)) {
        fields.remove("x-dunlin.pinned_from");
        fields.insert("image".to_string(), image.tagged().into());
        fields.insert("image digest".to_string(), image.digest.into());
    }
    for dependency in &spec.depends_on {
        fields.extend(dependency.revision.map(|id| (format!("revision of {}", dependency.service), id.0.into())));
    }
    fields.insert(RESTARTED.to_string(), spec.restarted_ms.into());
    if gets_port_variable(spec) {
        fields.remove("x-dunlin.port_variable");
    }
    // The label exists only in exports.
    if let Some(revision) = spec.pre_start_for {
        fields.remove(&format!("labels.{}", ServiceSpec::STEP_LABEL));
        fields.insert("the service of this step".to_string(), revision.0.into());
    }
    fields.extend(spec.host_tie().map(|(tie, path)| (format!("host of {path}"), tie.value.clone().into())));
    for name in spec.mount_findings.memory.keys() {
        fields.insert(format!("{} in memory", name.trim_prefix('_')), true.into());
    }
    let mut add_file = |path: &str, hash: u64| {
        let name = path.trim_prefix(FILES).trim_end_matches('/');
        // A file such as `command` must not hide the key of that name.
        let name = if fields.contains_key(name) { format!("./{name}") } else { name.to_string() };
        fields.insert(name, hash.into());
    };
    for (path, content) in &contents {
        add_file(path, hash64(content));
    }
    for (path, tree) in &trees {
        tree.0.iter().for_each(|entry| add_file(&format!("{path}/{}", entry.path), hash64(&codec::encode(entry))));
    }
    fields
}

fn flatten(path: &str, value: &Value, out: &mut BTreeMap<String, Value>) {
    match value {
        Value::Object(entries) if !entries.is_empty() => {
            for (key, value) in entries {
                flatten(&if path.is_empty() { key.clone() } else { format!("{path}.{key}") }, value, out);
            }
        }
        _ => {
            out.insert(path.to_string(), value.clone());
        }
    }
}
