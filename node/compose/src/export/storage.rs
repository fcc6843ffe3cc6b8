//! Writes a service's mounts, secrets and configs, with their declarations and their files.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_core::template::is_template;
use dunlin_core::view::mounts::{find_bound_data, normalize};
use dunlin_gossip::model::{
    ContainerFile, ContainerOption, HostPath, Mount, MountSource, ServiceSpec, Shipment, Volume, VolumeName,
};
use serde_json::{Value, json};

use super::mapping::{Mapping, size};
use super::{Project, choose_name};

/// The folder of the shipped files. Beside the Compose file, one that is called `.env` would change the project.
pub(super) const FILES: &str = "files/";
/// The most characters that a file in the project takes from its original name. Linux allows 255 bytes.
const MAX_NAME: usize = 60;

/// Declares the volumes that are named after the stack.
pub(super) fn declare_own_volumes(spec: &ServiceSpec, project: &mut Project<'_>) {
    for mount in spec.workload.mounts() {
        if let MountSource::Volume(volume @ Volume { name: Some(name), .. }) = &mount.source
            && let Some(key) = name.strip_prefix('_')
        {
            let declaration = describe_volume(volume, name, spec, project);
            project.section("volumes").insert(key.to_string(), declaration.into());
        }
    }
}

/// Declares the volumes that have a level of protection and no mount. A deploy without them would drop their levels.
pub(super) fn declare_unmounted_volumes(project: &mut Project<'_>) {
    let stack = project.stack;
    for (volume, level) in project.levels.iter().filter(|(volume, _)| !volume.is_folder()) {
        let is_same = |(key, declaration): (&String, &Value)| match declaration["name"].as_str() {
            Some(name) => name == volume.0,
            None => format!("{stack}_{key}") == volume.0,
        };
        if !project.section("volumes").iter().any(is_same) {
            project.declare("volumes", &volume.0, json!({"name": volume.0, "x-dunlin": {"protect": level.as_str()}}));
        }
    }
}

fn describe_volume(volume: &Volume, name: &str, spec: &ServiceSpec, project: &Project<'_>) -> Mapping {
    let mut mounts =
        spec.workload.mounts().iter().filter(|it| matches!(&it.source, MountSource::Volume(it) if it == volume));
    let has_folder_with_home = mounts.any(|mount| find_bound_data(spec, mount).is_some());
    let is_shared = !has_folder_with_home && !spec.constraints.iter().any(|constraint| constraint.data() == Some(name));
    let level = project.levels.get(&VolumeName::resolve(name, project.stack));
    let mut declaration = Mapping::default()
        .with("external", volume.external)
        .with("driver", volume.driver.clone())
        .with("driver_opts", json!(volume.options))
        .with("x-dunlin.protect", level.map(|level| level.as_str()));
    // The type of file system decides the default.
    if is_shared || volume.options.contains_key("type") {
        declaration.set("x-dunlin.shared", is_shared);
    }
    declaration
}

pub(super) fn write_mounts(mounts: &[Mount], spec: &ServiceSpec, project: &mut Project<'_>, out: &mut Mapping) {
    for mount in mounts {
        let item = match &mount.source {
            // Only the short form keeps a spelling such as `/etc/pihole/`, which is part of the revision.
            MountSource::Host(host) if normalize(&host.path) != host.path && find_shipment(host, spec).is_none() => {
                let options = [if mount.read_only { "ro" } else { "rw" }, &host.propagation, &host.relabel];
                let options: Vec<&str> = options.into_iter().filter(|option| !option.is_empty()).collect();
                out.push("volumes", format!("{}:{}:{}", host.path, mount.target, options.join(",")));
                continue;
            }
            MountSource::Host(host) => write_bind(host, spec, project),
            MountSource::Volume(volume) => write_volume(volume, &mount.target, spec, project),
            MountSource::Memory { bytes, mode } => Mapping::default()
                .with("type", "tmpfs")
                .with("tmpfs.size", (*bytes > 0).then(|| size(*bytes)))
                .with("tmpfs.mode", *mode),
        };
        out.push("volumes", item.with("target", mount.target.clone()).with("read_only", mount.read_only));
    }
}

fn write_volume(volume: &Volume, target: &str, spec: &ServiceSpec, project: &mut Project<'_>) -> Mapping {
    let key = volume.name.as_deref().map(|name| match name.strip_prefix('_') {
        Some(key) => key.to_string(),
        None => {
            let declaration = describe_volume(volume, name, spec, project).with("name", name);
            let key = if is_template(name) { file_name(name) } else { name.to_string() };
            project.declare("volumes", &key, declaration.into())
        }
    });
    let subpath = spec.workload.options().iter().find_map(|option| match option {
        ContainerOption::Subpaths(subpaths) => subpaths.get(target).cloned(),
        _ => None,
    });
    Mapping::default()
        .with("type", "volume")
        .with("source", key)
        .with("volume.nocopy", volume.no_copy)
        .with("volume.labels", json!(volume.labels))
        .with("volume.subpath", subpath)
}

fn find_shipment<'a>(host: &HostPath, spec: &'a ServiceSpec) -> Option<&'a Shipment> {
    let path = normalize(&host.path);
    spec.workload.shipments().iter().find(|shipment| shipment.source == path)
}

/// Writes a bind mount. A shipped path gets a copy in the project, and keeps its name through `deployed_from`.
fn write_bind(host: &HostPath, spec: &ServiceSpec, project: &mut Project<'_>) -> Mapping {
    let path = normalize(&host.path);
    let level = project.levels.get(&VolumeName(path.clone()));
    let item = Mapping::default()
        .with("type", "bind")
        .with("bind.create_host_path", host.create)
        .with("bind.propagation", host.propagation.clone())
        .with("bind.selinux", host.relabel.clone())
        .with("x-dunlin.shared", level.is_none() && spec.host_paths.get(&path).is_some_and(|facts| facts.is_shared))
        .with("x-dunlin.protect", level.map(|level| level.as_str()));
    let Some(shipment) = find_shipment(host, spec) else {
        return item.with("source", host.path.clone());
    };
    let copy = project.shipped.entry(path).or_insert_with(|| {
        let wanted = format!("{FILES}{}", file_name(&shipment.source));
        let copy = choose_name(&wanted, |copy| !project.trees.contains_key(copy));
        project.trees.insert(copy.clone(), shipment.tree.clone());
        copy
    });
    item.with("source", format!("./{copy}")).with("x-dunlin.deployed_from", host.path.clone())
}

/// Writes a service's `configs` or `secrets`. The project gets the value of none that is external.
pub(super) fn write_files(
    section: &'static str,
    files: &[ContainerFile],
    externals: &BTreeMap<String, String>,
    project: &mut Project<'_>,
    out: &mut Mapping,
) {
    for file in files {
        let key = match externals.get(&file.target) {
            Some(name) => project.declare(section, name, json!({"external": true, "name": name})),
            None => {
                let name = add_file(section, &file.target, &file.content.0, project);
                project.declare(section, &name, json!({"file": format!("./{section}/{name}")}))
            }
        };
        let mut item = Mapping::default().with("source", key).with("target", file.target.clone());
        item.set_unless("uid", file.uid.to_string(), "0".to_string());
        item.set_unless("gid", file.gid.to_string(), "0".to_string());
        item.set_unless("mode", format!("0{:o}", file.mode), "0444".to_string());
        out.push(section, item);
    }
}

/// Adds a file to a folder of the project, and returns its name there.
pub(super) fn add_file(folder: &str, original: &str, content: &[u8], project: &mut Project<'_>) -> String {
    let is_free = |name: &str| project.contents.get(&format!("{folder}/{name}")).is_none_or(|other| other == content);
    let name = choose_name(&file_name(original), is_free);
    project.contents.insert(format!("{folder}/{name}"), content.to_vec());
    name
}

/// The last part of a path, as a harmless name for a file.
fn file_name(path: &str) -> String {
    let last = path.rsplit('/').next().unwrap_or_default().chars().take(MAX_NAME);
    let name: String = last.map(|c| if c.is_alphanumeric() || "._-".contains(c) { c } else { '_' }).collect();
    if name.bytes().all(|b| b == b'.') { "file".to_string() } else { name }
}
