//! Reports which of a deploy's volumes and paths exist on this node, and which containers write to them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bollard::Docker;
use bollard::models::{ContainerSummary, MountPoint, SystemInfo, Volume};
use bollard::query_parameters::ListVolumesOptions;
use dunlin_core::contract::paths::MemoryFolder;
use dunlin_core::data::deploy::{Container, Finding, Inquiry, Kind, Occasion, Report, SlowFile};
use dunlin_core::view::mounts::is_within;
use dunlin_gossip::model::VolumeName;
use futures_util::future::join_all;
use tokio::time::timeout;

use super::arrivals::Arrival;
use super::bound_volumes::list_with_folders;
use super::calls::call;
use super::offers::on_thread;
use super::volumes::sees_host;
use crate::blocking::blocking;
use crate::keeper::record;
use crate::{Drivers, memory_folders, paths};

/// The label by which Docker Compose knows the containers of a project.
const PROJECT: &str = "com.docker.compose.project";
/// A label that every container of dunlin has.
pub(super) const OURS: &str = "dunlin.alloc";

/// A path that takes longer is left out, so that a share which hangs does not cost the whole report.
pub(super) const PATH_TIMEOUT: Duration = Duration::from_secs(8);
/// Hashing a file of this size takes about half of a freeze.
const SLOW_FILE_SIZE: u64 = 256 << 20;

type Findings = BTreeMap<VolumeName, Option<Finding>>;

/// The current writer of a volume or folder, if any.
#[derive(Debug)]
pub(crate) enum Activity {
    AtRest,
    /// It has no content.
    Empty,
    /// A replica mounts it for writing.
    UsedByReplica,
    /// This container, which dunlin did not start, mounts it for writing.
    Container(String),
    /// Its files keep changing.
    Changing,
}

impl Drivers {
    /// Answers an inquiry. Facts that the engine does not provide are left out.
    pub async fn report(&self, inquiry: &Inquiry) -> Report {
        let engine = Arc::clone(&self.shared.engine);
        let stack = match &inquiry.occasion {
            Occasion::Deploy(stack) => Some(stack.clone()),
            Occasion::NewHome { is_complete, had_data } => {
                let arrival = if *had_data { Arrival::Restore } else { Arrival::New };
                for name in &inquiry.names {
                    engine.set_arriving(name, (!is_complete).then_some(arrival)).await;
                    engine.unseal(name).await;
                    engine.forget_mark(name).await;
                }
                None
            }
        };
        let Ok(docker) = engine.client() else { return Report::default() };
        let watch = matches!(inquiry.occasion, Occasion::NewHome { is_complete: false, .. });
        let writers = async {
            let running = running(&docker).await;
            (engine.find_renamed(&docker, &running, &inquiry.written).await, running)
        };
        let (findings, memory, (mut renamed, running)) =
            tokio::join!(findings(&docker, &inquiry.names, watch), find_memory(&docker, &inquiry.folders), writers);
        let project = stack.as_ref().map(|stack| stack.as_str());
        // A deploy replaces the containers of its own stack.
        renamed.retain(|mount| mount.stack.as_deref() != project);
        let mut containers: Vec<Container> =
            running.iter().filter_map(|summary| foreign(summary, project, &inquiry.names)).collect();
        containers.sort_by(|a, b| a.name.cmp(&b.name));
        let mut image_volumes = BTreeMap::new();
        for image in &inquiry.images {
            image_volumes.extend(engine.find_image_volumes(&docker, image).await.map(|paths| (image.clone(), paths)));
        }
        Report { findings, containers, image_volumes, renamed, memory, knows_bound_volumes: true }
    }
}

/// Finds out who writes to a volume or folder. Takes some seconds if its files have just changed.
pub(crate) async fn activity(docker: &Docker, name: &VolumeName) -> Activity {
    let running = running(docker).await;
    let writers: Vec<&ContainerSummary> = running.iter().filter(|summary| writes(summary, name)).collect();
    if writers.iter().any(|summary| label(summary, OURS).is_some()) {
        return Activity::UsedByReplica;
    }
    if let Some(writer) = writers.first() {
        return Activity::Container(container_name(writer));
    }
    let found = findings(docker, &BTreeSet::from([name.clone()]), true).await;
    match found.into_values().flatten().next() {
        Some(found) if found.is_changing => Activity::Changing,
        Some(found) if found.kind == Kind::EmptyFolder && !is_elsewhere(docker, name).await => Activity::Empty,
        Some(_) | None => Activity::AtRest,
    }
}

/// True for a volume whose data a plugin or a device keeps outside the engine's folder.
async fn is_elsewhere(docker: &Docker, name: &VolumeName) -> bool {
    !name.is_folder() && !call(docker.inspect_volume(&name.0)).await.is_ok_and(|volume| is_local(&volume))
}

pub(super) fn is_local(volume: &Volume) -> bool {
    volume.driver == "local" && !volume.options.contains_key("device")
}

/// Looks up each volume or folder on this node. With `watch`, also checks whether it is changing.
async fn findings(docker: &Docker, names: &BTreeSet<VolumeName>, watch: bool) -> Findings {
    if names.is_empty() {
        return Findings::new();
    }
    let Ok(info) = call(docker.info()).await else { return Findings::new() };
    let (folders, named): (Vec<VolumeName>, Vec<VolumeName>) = names.iter().cloned().partition(VolumeName::is_folder);
    let mut findings = volumes(docker, &info, named, watch).await;
    if sees_host(&info).await {
        findings.extend(paths(folders, watch).await);
    }
    findings
}

/// Finds out which folders lie in memory. A folder that cannot be inspected is left out.
async fn find_memory(docker: &Docker, folders: &BTreeSet<String>) -> BTreeMap<String, Option<MemoryFolder>> {
    if folders.is_empty() {
        return BTreeMap::new();
    }
    let Ok(info) = call(docker.info()).await else { return BTreeMap::new() };
    if !sees_host(&info).await {
        return BTreeMap::new();
    }
    let look = |folder: String| memory_folders::inspect(Path::new(&folder)).ok().map(|found| (folder, found));
    let looks = folders.iter().cloned().map(|folder| timeout(PATH_TIMEOUT, on_thread(move || look(folder))));
    join_all(looks).await.into_iter().filter_map(|found| found.ok()?.ok()?).collect()
}

/// Adds the facts for which the files below a path have to be searched. Blocks.
fn inspect_files(found: Finding, path: &Path, watch: bool) -> Finding {
    let slow_file = dunlin_data::find_slow_file(path, SLOW_FILE_SIZE).and_then(|file| {
        let file_system = dunlin_data::name_file_system(path)?.to_owned();
        Some(SlowFile { path: file.display().to_string(), file_system })
    });
    Finding { is_changing: watch && paths::is_changing(path), slow_file, ..found }
}

async fn paths(names: Vec<VolumeName>, watch: bool) -> Findings {
    let look = move |name: VolumeName| {
        let path = PathBuf::from(&name.0);
        let found = paths::inspect(&path).ok()?;
        Some((name, found.map(|(found, _)| inspect_files(found, &path, watch))))
    };
    let looks = names.into_iter().map(|name| timeout(PATH_TIMEOUT, on_thread(move || look(name))));
    join_all(looks).await.into_iter().filter_map(|found| found.ok()?.ok()?).collect()
}

async fn volumes(docker: &Docker, info: &SystemInfo, names: Vec<VolumeName>, watch: bool) -> Findings {
    let mut findings: Findings = names.into_iter().map(|name| (name, None)).collect();
    if findings.is_empty() {
        return findings;
    }
    let Ok(listed) = call(docker.list_volumes(None::<ListVolumesOptions>)).await else { return Findings::new() };
    // Cloned machines have the same engine id, and engines in containers the same boot id.
    let engine = format!("{}:{}", record::boot_id().unwrap_or_default(), info.id.as_deref().unwrap_or_default());
    let listed = listed.volumes.unwrap_or_default();
    let look = move || {
        for (name, finding) in &mut findings {
            *finding = inspect_volume(&listed, &engine, name, watch);
        }
        Ok(findings)
    };
    blocking(look).await.unwrap_or_default()
}

/// Inspects a volume of this engine, or a folder inside it. None if it does not exist. Blocks.
fn inspect_volume(listed: &[Volume], engine: &str, name: &VolumeName, watch: bool) -> Option<Finding> {
    let (wanted, inside) = name.0.split_once('/').unwrap_or((&name.0, ""));
    let volume = listed.iter().find(|volume| volume.name == wanted)?;
    let folder = PathBuf::from(&volume.mountpoint).join(inside);
    if !inside.is_empty() && !folder.try_exists().is_ok_and(|exists| exists) {
        return None;
    }
    // A plugin or a device keeps the data elsewhere, so that the volume says nothing about this node.
    let kind = if is_local(volume) && !paths::is_empty(&folder) { Kind::Folder } else { Kind::EmptyFolder };
    let identity = format!("{engine}:{}", volume.mountpoint);
    let is_foreign = !volume.labels.contains_key(PROJECT);
    Some(inspect_files(Finding { is_foreign, ..Finding::new(kind, identity) }, &folder, watch))
}

async fn running(docker: &Docker) -> Vec<ContainerSummary> {
    list_with_folders(docker, None).await.unwrap_or_default()
}

/// A container that dunlin did not start, if it belongs to the Compose project or writes to one of the names.
fn foreign(summary: &ContainerSummary, project: Option<&str>, names: &BTreeSet<VolumeName>) -> Option<Container> {
    let is_of_project = project.is_some() && label(summary, PROJECT) == project;
    let writes: BTreeSet<VolumeName> = names.iter().filter(|name| writes(summary, name)).cloned().collect();
    let writes_around: BTreeSet<VolumeName> =
        names.iter().filter(|name| writes_around(summary, name)).cloned().collect();
    let is_reported =
        label(summary, OURS).is_none() && (is_of_project || !writes.is_empty() || !writes_around.is_empty());
    is_reported.then(|| Container { name: container_name(summary), is_of_project, writes, writes_around })
}

/// True if a container mounts a folder that holds a path, for writing.
fn writes_around(summary: &ContainerSummary, name: &VolumeName) -> bool {
    let written = summary.mounts.iter().flatten().filter(|mount| mount.rw == Some(true));
    // A tmpfs has an empty source.
    written.filter_map(|mount| mount.source.as_deref()).any(|source| !source.is_empty() && is_within(&name.0, source))
}

/// True if a container mounts a volume, or a folder or a path inside it, for writing.
pub(super) fn writes(summary: &ContainerSummary, name: &VolumeName) -> bool {
    let is_it = |mount: &MountPoint| match name.is_folder() {
        true => mount.source.as_ref().is_some_and(|source| is_within(source, &name.0)),
        false => mount.name.as_ref() == Some(&name.0),
    };
    summary.mounts.iter().flatten().any(|mount| mount.rw == Some(true) && is_it(mount))
}

/// The source and the target of each writable mount of a host's path.
pub(super) fn list_written_paths(mounts: &[MountPoint]) -> Vec<(String, String)> {
    let written = mounts.iter().filter(|mount| mount.rw == Some(true) && mount.typ.as_deref() == Some("bind"));
    written.filter_map(|mount| mount.source.clone().zip(mount.destination.clone())).collect()
}

/// The value of a container's label.
pub(super) fn label<'a>(container: &'a ContainerSummary, name: &str) -> Option<&'a str> {
    container.labels.as_ref()?.get(name).map(String::as_str)
}

pub(super) fn container_name(summary: &ContainerSummary) -> String {
    summary.names.iter().flatten().next().map(|name| name.trim_start_matches('/').to_owned()).unwrap_or_default()
}
