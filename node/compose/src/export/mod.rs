//! Writes specifications as a Compose project that parses to the same specifications, and names how two differ.
//!
//! The project omits defaults, and all that the parser or a deploy derives from other keys.

mod container;
mod diff;
mod mapping;
mod network;
mod scheduling;
mod storage;
mod yaml;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

pub use diff::{RESTARTED, changed_fields};
use dunlin_core::docker::{EXPOSE_LABEL, cluster_socket_constraint};
use dunlin_core::images::WRITTEN_LABEL;
use dunlin_core::{TOGETHER, port_variable};
use dunlin_gossip::model::{
    CheckOverrides, DockerView, FileTree, HealthCheck, Probe, ProtectionLevel, RolloutPolicy, Service, ServiceName,
    ServiceSpec, StackName, StartCondition, VolumeName, Workload,
};
use dunlin_gossip::time::Duration;
use mapping::{Mapping, duration};
use serde_json::{Value, json};
pub use yaml::to_yaml;

use crate::fields::has_socket;

/// A service to export.
#[derive(Clone, Copy, Debug)]
pub struct Definition<'a> {
    /// Its name.
    pub name: &'a ServiceName,
    /// Its mode and specification.
    pub service: &'a Service,
    /// Its rollout policy.
    pub policy: RolloutPolicy,
    /// The name of each external secret and config, by its path in the container.
    pub externals: &'a BTreeMap<String, String>,
}

/// A Compose project. The paths of its files are relative to its folder.
#[derive(Clone, Default)]
pub struct Export {
    /// The Compose file, without escapes. It holds the content of no secret, config or other file.
    pub document: Value,
    /// The secrets and configs that are not external, and the seccomp profiles.
    pub contents: BTreeMap<String, Vec<u8>>,
    /// The shipped files and folders.
    pub trees: BTreeMap<String, FileTree>,
}

/// Shows no value: variables and files may be secrets.
impl core::fmt::Debug for Export {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Export").finish_non_exhaustive()
    }
}

/// Writes services as a project. `levels` are the levels of protection that its file has to state.
#[must_use]
pub fn export(
    stack: &StackName,
    services: &[Definition<'_>],
    levels: &BTreeMap<VolumeName, ProtectionLevel>,
) -> Export {
    let mut project = Project {
        stack,
        levels,
        sections: BTreeMap::new(),
        shipped: BTreeMap::new(),
        contents: BTreeMap::new(),
        trees: BTreeMap::new(),
    };
    // These keys are part of a revision, so no other declaration may take them.
    for definition in services {
        network::declare_own_networks(&definition.service.spec, &mut project);
        storage::declare_own_volumes(&definition.service.spec, &mut project);
    }
    for definition in services {
        let service = write_service(definition, &mut project);
        project.section("services").insert(definition.name.to_string(), service.into());
    }
    storage::declare_unmounted_volumes(&mut project);
    let mut document = Mapping::default();
    document.set("name", stack.as_str());
    for (name, section) in project.sections {
        document.put(name, Value::from_iter(section));
    }
    Export { document: document.into(), contents: project.contents, trees: project.trees }
}

/// A project that is being written.
struct Project<'a> {
    stack: &'a StackName,
    levels: &'a BTreeMap<VolumeName, ProtectionLevel>,
    /// The entries of `services`, `volumes` and the other top-level sections.
    sections: BTreeMap<&'static str, BTreeMap<String, Value>>,
    /// The path in the project of each shipped file and folder, by its path on the host that deployed it.
    shipped: BTreeMap<String, String>,
    contents: BTreeMap<String, Vec<u8>>,
    trees: BTreeMap<String, FileTree>,
}

impl Project<'_> {
    fn section(&mut self, name: &'static str) -> &mut BTreeMap<String, Value> {
        self.sections.entry(name).or_default()
    }

    /// Adds a top-level declaration, unless it exists. Returns its key, which is `wanted` if that is free.
    fn declare(&mut self, section: &'static str, wanted: &str, declaration: Value) -> String {
        let section = self.section(section);
        let key = choose_name(wanted, |key| section.get(key).is_none_or(|other| *other == declaration));
        section.insert(key.clone(), declaration);
        key
    }
}

/// Returns the first of `wanted`, `wanted-2`, `wanted-3` and so on that is free.
fn choose_name(wanted: &str, is_free: impl Fn(&str) -> bool) -> String {
    let mut name = wanted.to_string();
    let mut number = 1;
    while !is_free(&name) {
        number += 1;
        name = format!("{wanted}-{number}");
    }
    name
}

fn write_service(definition: &Definition<'_>, project: &mut Project<'_>) -> Mapping {
    let spec = &definition.service.spec;
    let mut out = Mapping::default();
    out.put("environment", json!(spec.environment));
    match &spec.workload {
        Workload::Exec(exec) => {
            out.set("command", exec.argv.clone());
            out.put("working_dir", exec.working_dir.clone());
            out.put("user", exec.user.clone());
        }
        Workload::Docker(image) => {
            out.set("image", image.image.clone());
            out.set_unless("entrypoint", image.entrypoint.clone(), None);
            out.set_unless("command", image.command.clone(), None);
            out.put("working_dir", image.working_dir.clone());
            for option in &image.options {
                container::write_option(option, definition, project, &mut out);
            }
        }
    }
    let default = ServiceSpec::bare(Workload::program(""));
    out.set_unless("stop_signal", &spec.stop.signal[..], &default.stop.signal[..]);
    out.set_unless("stop_grace_period", duration(spec.stop.grace), duration(default.stop.grace));
    out.put("x-dunlin.cache", spec.caches.clone());
    out.put("x-dunlin.copy_pause", spec.copy_pause.map(duration));
    out.put("x-dunlin.http", spec.http.iter().filter_map(|route| route.parse::<Value>().ok()).collect::<Value>());
    if let Some(check) = &spec.health {
        write_health(check, spec.check_overrides.is_none(), &mut out);
    }
    if let Some(overrides) = spec.check_overrides {
        write_check_overrides(overrides, &mut out);
    }
    write_port_variable(spec, &mut out);
    write_labels(spec, &mut out);
    write_dependencies(spec, &mut out);
    write_docker_view(spec, &mut out);
    network::write_ports(definition.service, &mut out);
    network::write_networks(spec, project, &mut out);
    scheduling::write(definition, &default, &mut out);
    out
}

fn write_port_variable(spec: &ServiceSpec, out: &mut Mapping) {
    if spec.workload.image().is_some() && !spec.ports.is_empty() {
        out.put("x-dunlin.port_variable", !port_variable::is_off(spec));
    } else {
        out.set_unless("x-dunlin.port_variable", spec.port_variable, None);
    }
}

/// Writes a check. If it takes times from its image, it has none of its own here: its overrides have those of the file.
fn write_health(check: &HealthCheck, has_own_times: bool, out: &mut Mapping) {
    let (section, key, probe) = match &check.probe {
        Probe::Command(argv) => {
            ("healthcheck", "test", ["CMD"].into_iter().chain(argv.iter().map(String::as_str)).collect())
        }
        Probe::Http { port, path } => ("x-dunlin.healthcheck", "http", json!({"port": port, "path": path})),
        Probe::Tcp { port } => ("x-dunlin.healthcheck", "tcp", json!({"port": port})),
    };
    let path = |key: &str| format!("{section}.{key}");
    out.set(&path(key), probe);
    if !has_own_times {
        return;
    }
    out.set(&path("interval"), duration(check.interval));
    out.set(&path("timeout"), duration(check.timeout));
    out.set(&path("retries"), check.retries);
    out.set_unless(&path("start_period"), duration(check.start_period), "0s".to_string());
}

fn write_check_overrides(overrides: CheckOverrides, out: &mut Mapping) {
    let CheckOverrides { disable, interval_ms, timeout_ms, retries, start_period_ms } = overrides;
    out.put("healthcheck.disable", disable);
    out.put("healthcheck.retries", retries);
    for (key, ms) in [("interval", interval_ms), ("timeout", timeout_ms), ("start_period", start_period_ms)] {
        out.put(&format!("healthcheck.{key}"), (ms > 0).then(|| duration(Duration::from_millis(ms))));
    }
}

/// Writes the labels of the file, and the keys that dunlin's own labels stand for.
fn write_labels(spec: &ServiceSpec, out: &mut Mapping) {
    let mut labels = spec.labels.clone();
    out.put("x-dunlin.pinned_from", labels.remove(WRITTEN_LABEL));
    out.put("expose", labels.remove(EXPOSE_LABEL).map(|ports| ports.split(',').collect::<Value>()));
    out.put("x-ports", labels.remove(dunlin_routes::X_PORTS_LABEL).map(|ports| ports.split(',').collect::<Value>()));
    // No key marks a job as a step, and the command line of 0.5.0 could not read an export with a new one.
    labels.extend(spec.pre_start_for.map(|revision| (ServiceSpec::STEP_LABEL.to_string(), revision.to_string())));
    let is_together = labels.remove(TOGETHER).is_some();
    out.set_unless("x-dunlin.rebalance", is_together || !spec.placing.stays, true);
    out.put("labels", json!(labels));
}

fn write_dependencies(spec: &ServiceSpec, out: &mut Mapping) {
    let mut dependencies = Vec::new();
    for dependency in &spec.depends_on {
        let condition = match dependency.until {
            StartCondition::Started => "service_started",
            StartCondition::Healthy => "service_healthy",
            StartCondition::Finished => "service_completed_successfully",
        };
        let entry = Mapping::default().with("condition", condition).with("restart", dependency.revision.is_some());
        dependencies.push((dependency.service.to_string(), entry));
    }
    out.put("depends_on", Value::from_iter(dependencies));
}

/// Stating a read-only view adds a constraint, so a view that the parser has chosen stays unstated.
fn write_docker_view(spec: &ServiceSpec, out: &mut Mapping) {
    let is_stated = spec.constraints.contains(&cluster_socket_constraint());
    let view = match spec.docker_view {
        DockerView::Host => has_socket(spec).then_some("host"),
        DockerView::Networks => is_stated.then_some("networks"),
        DockerView::Cluster => Some("cluster"),
    };
    out.put("x-dunlin.docker", view);
}
