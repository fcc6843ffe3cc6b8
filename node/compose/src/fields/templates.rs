//! Swarm's templates: fills in the fields of the service, and marks the containers that leave others to their node.
//!
//! A deploy has to know the data that gets a home, and all replicas of a service have the same. So the node expands a
//! mount's source only if its data has no home: it is shared, or the service is global.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cell::Cell;

use dunlin_core::data::deploy::PathUse;
use dunlin_core::template::{self, Field, fill, is_template};
use dunlin_core::view::mounts::normalize;
use dunlin_gossip::hash::hash64;
use dunlin_gossip::model::{
    Constraint, ContainerOption, Mode, Mount, MountSource, ProtectionLevel, Service, ServiceSpec, Volume, Workload,
};

use super::{networks, volumes};
use crate::diagnostic::Log;
use crate::parse::Services;
use crate::pre_start::find_step_owner;
use crate::value::{Value, quoted};

/// The label that `docker stack deploy` gives each service.
const STACK_LABEL: &str = "com.docker.stack.namespace";
const ONLY_FIELDS: &str = "write only fields, as in {{.Task.Slot}}, without functions or conditions";
const OWN_VOLUME: &str = "mount the path without a source, write mode: global, or write one service for each replica";
const OWN_FOLDER: &str = "set x-dunlin.shared on the mount if all hosts see the same files, or write mode: global";

/// The parts of a project that name a volume or a host path as the file writes it.
pub(crate) struct DataSettings<'a> {
    pub(crate) paths: &'a mut BTreeMap<String, PathUse>,
    pub(crate) levels: &'a mut BTreeMap<String, ProtectionLevel>,
}

/// The values that the file decides for one service. A step of `pre_start` has those of its service.
struct Known {
    stack: Option<String>,
    service: String,
    labels: BTreeMap<String, String>,
    has_one_replica: bool,
}

impl Known {
    fn value_of(&self, field: Field<'_>) -> Option<String> {
        let name = || Some(format!("{}_{}", self.stack.as_ref()?, self.service));
        match field {
            Field::ServiceName => name(),
            Field::ServiceId => Some(format!("{:016x}", hash64(name()?.as_bytes()))),
            Field::ServiceLabel(STACK_LABEL) => self.stack.clone(),
            // The node reads the text again, and must not take braces in a label for an action.
            Field::ServiceLabel(label) => {
                Some(self.labels.get(label).map(|text| text.replace("{{", r#"{{"{{"}}"#)).unwrap_or_default())
            }
            _ => None,
        }
    }

    fn fill(&self, text: &str) -> String {
        fill(text, |field| self.value_of(field))
    }
}

/// Fills in what the file decides, and checks the rest. Call it before any service copies the mounts of another.
pub(crate) fn fill_in(
    written: &Value<'_>,
    stack: Option<&str>,
    services: &mut Services,
    data: &mut DataSettings<'_>,
    log: &mut Log<'_>,
) {
    let names: Vec<_> = services.keys().cloned().collect();
    for name in names {
        let owner = services.iter().find(|(other, _)| Some(other.as_str()) == find_step_owner(name.as_str()));
        let Some((owner, (of_owner, _))) = owner.or_else(|| services.get_key_value(&name)) else { continue };
        let known = Known {
            stack: stack.map(ToString::to_string),
            service: owner.to_string(),
            labels: of_owner.spec.labels.clone(),
            has_one_replica: of_owner.mode.count().is_some_and(|count| count <= 1),
        };
        let Some(((service, _), node)) = services.get_mut(&name).zip(written.node.get(name.as_str())) else { continue };
        if service.spec.workload.image().is_none() {
            continue;
        }

        let at = |key: &str| Value::new(format!("services.{name}.{key}"), node.get(key).unwrap_or(node));
        report_unsupported(&mut service.spec, &at, log);
        let mounts = at("volumes");
        for index in 0..service.spec.workload.mounts().len() {
            fill_volume(service, index, &known, data, &mounts, log);
        }
        for mount in service.spec.workload.mounts() {
            fill_path_settings(mount, service.mode, &known, data, &mounts, log);
        }

        let had_template = template::find_hostname(&service.spec).is_some_and(is_template);
        template::edit_texts(&mut service.spec, |text| *text = known.fill(text));
        if let Some(hostname) = template::find_hostname(&service.spec).filter(|it| had_template && !is_template(it)) {
            let aliases = template::list_network_names(&service.spec, hostname);
            networks::add_aliases(&mut service.spec.networks.attachments, name.as_str(), &aliases);
        }
    }

    data.levels.retain(|name, _| !is_template(name));
}

/// Reports the texts that use more of Go's templates than fields. A variable may be meant for its program.
fn report_unsupported<'t>(spec: &mut ServiceSpec, at: &impl Fn(&str) -> Value<'t>, log: &mut Log<'_>) {
    for (name, _) in spec.environment.iter().filter(|(_, text)| template::is_unsupported(text)) {
        let what = format!("the template in {name} is not expanded, and reaches the program as it is");
        at("environment").warn_once(log, what, ONLY_FIELDS);
    }
    if template::find_hostname(spec).is_some_and(template::is_unsupported) {
        at("hostname").error(log, "this template is not supported", ONLY_FIELDS);
    }
    for mount in spec.workload.mounts_mut() {
        let target = mount.target.clone();
        let mut sources = template::list_sources(mount).into_iter();
        if template::is_unsupported(&target) || sources.any(|text| template::is_unsupported(text)) {
            at("volumes").error(log, format!("the template of the mount at {target} is not supported"), ONLY_FIELDS);
        }
    }
}

/// Fills in the name and the driver options of the volume that a service mounts at this index.
fn fill_volume(
    service: &mut Service,
    index: usize,
    known: &Known,
    data: &mut DataSettings<'_>,
    at: &Value<'_>,
    log: &mut Log<'_>,
) {
    let spec = &mut service.spec;
    let Some(mount) = spec.workload.mounts_mut().get_mut(index) else { return };
    let Some(written) = find_volume_name(mount) else { return };
    let tie = Constraint::on_volume(&written);
    let mut filled = mount.clone();
    let is_tied = spec.constraints.contains(&tie);
    let has_home = is_tied && !service.mode.is_global();

    let uses_slot = Cell::new(false);
    let mut is_left_to_node = false;
    for text in template::list_sources(&mut filled) {
        *text = fill(text, |field| {
            if field == Field::TaskSlot && has_home && known.has_one_replica {
                uses_slot.set(true);
                return Some("1".to_string());
            }
            known.value_of(field)
        });
        is_left_to_node |= is_template(text);
    }
    let name = find_volume_name(&filled).unwrap_or_default();
    if has_home && is_left_to_node {
        let what = format!("the volume at {} would differ between the replicas or hosts", filled.target);
        return at.error(log, what, OWN_VOLUME);
    }
    if is_template(&written) && !volumes::is_name(&fill(&name, |_| Some("1".to_string()))) {
        return at.error(log, format!("{} is not a valid volume name", quoted(&name)), volumes::NAME);
    }

    // With the volume's home, this refuses a second replica, which would write to the volume of the first.
    if uses_slot.get() && matches!(service.mode, Mode::Replicated(_)) {
        spec.placing.max_per_node = Some(1);
    }
    if let Some(level) = data.levels.get(&written).copied() {
        data.levels.insert(name.clone(), level);
    }
    // One service may mount a volume twice, so the constraint on the written name stays until its last mount.
    if let Some(mount) = spec.workload.mounts_mut().get_mut(index) {
        *mount = filled;
    }
    let is_last =
        spec.workload.mounts().iter().skip(index + 1).all(|it| find_volume_name(it).as_ref() != Some(&written));
    if is_tied && is_last && is_template(&written) {
        spec.constraints.retain(|constraint| *constraint != tie);
        let tie = Constraint::on_volume(&name);
        if !is_template(&name) && !spec.constraints.contains(&tie) {
            spec.constraints.push(tie);
        }
    }
}

fn find_volume_name(mount: &Mount) -> Option<String> {
    match &mount.source {
        MountSource::Volume(Volume { name, .. }) => name.clone(),
        MountSource::Host(_) | MountSource::Memory { .. } => None,
    }
}

/// Gives the host path of a mount the settings that the file has made for its template.
fn fill_path_settings(
    mount: &Mount,
    mode: Mode,
    known: &Known,
    data: &mut DataSettings<'_>,
    at: &Value<'_>,
    log: &mut Log<'_>,
) {
    let MountSource::Host(host) = &mount.source else { return };
    if !is_template(&host.path) {
        return;
    }
    let written = normalize(&host.path);
    let path = normalize(&known.fill(&host.path));
    let usage = data.paths.get(&written).copied().unwrap_or_default();
    if is_template(&path) && !usage.is_shared && !mode.is_global() {
        let what = format!("the folder at {} would differ between the replicas or hosts", mount.target);
        return at.error(log, what, OWN_FOLDER);
    }

    if let Some(level) = data.levels.get(&written).copied() {
        data.levels.insert(path.clone(), level);
    }
    let merged = data.paths.entry(path).or_default();
    merged.is_beside |= usage.is_beside;
    merged.may_create |= usage.may_create;
    merged.is_shared |= usage.is_shared;
}

/// Marks the containers in which templates are left. The others keep their revisions.
pub(crate) fn mark(services: &mut Services) {
    for (service, _) in services.values_mut() {
        let mut has_template = false;
        template::edit_texts(&mut service.spec, |text| has_template |= is_template(text));
        if has_template && let Workload::Docker(container) = &mut service.spec.workload {
            container.options.push(ContainerOption::Templates);
        }
    }
}
