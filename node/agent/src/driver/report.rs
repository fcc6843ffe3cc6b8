//! What this node has of the volumes and paths that a deploy mounts, and which foreign containers use them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use bollard::Docker;
use bollard::models::{ContainerSummary, MountPoint, SystemInfo};
use bollard::query_parameters::{ListContainersOptions, ListVolumesOptions};
use dunlin_core::storage::{Container, Finding, Inquiry, Kind, Report, is_within};
use dunlin_gossip::model::VolumeName;

use super::docker::call;
use super::runner::blocking;
use super::volumes::sees_host;
use super::{Drivers, copies};
use crate::keep::record;
use crate::storage::disk;

/// The label by which Docker Compose knows the containers of a project.
const PROJECT: &str = "com.docker.compose.project";
/// A label that every container of dunlin has.
const OURS: &str = "dunlin.alloc";

type Findings = BTreeMap<VolumeName, Option<Finding>>;

impl Drivers {
    /// Answers an inquiry. What the engine does not tell is left out.
    pub async fn report(&self, inquiry: &Inquiry) -> Report {
        let engine = Arc::clone(&self.shared.engine);
        let Ok(docker) = engine.client() else { return Report::default() };
        let (info, containers) = tokio::join!(call(docker.info()), foreign_containers(&docker, inquiry));
        let Ok(info) = info else { return Report { containers, ..Report::default() } };
        let mut findings = volumes(&docker, &info, inquiry).await;
        if sees_host(&info).await {
            findings.extend(paths(inquiry).await);
        }
        let stack = inquiry.stack.clone();
        let changed = blocking(move || Ok(stack.map(|stack| copies::changed(&engine.place, &stack)))).await;
        Report { findings, containers, changed: changed.ok().flatten().unwrap_or_default() }
    }
}

async fn paths(inquiry: &Inquiry) -> Findings {
    let names: Vec<VolumeName> = inquiry.names.iter().filter(|name| name.is_folder()).cloned().collect();
    let watch = inquiry.watch;
    let look = move |name: VolumeName| {
        let path = PathBuf::from(&name.0);
        let found = disk::look(&path).ok()?;
        Some((name, found.map(|(found, _)| Finding { is_changing: watch && disk::is_changing(&path), ..found })))
    };
    blocking(move || Ok(names.into_iter().filter_map(look).collect())).await.unwrap_or_default()
}

async fn volumes(docker: &Docker, info: &SystemInfo, inquiry: &Inquiry) -> Findings {
    let mut findings: Findings =
        inquiry.names.iter().filter(|name| !name.is_folder()).map(|name| (name.clone(), None)).collect();
    if findings.is_empty() {
        return findings;
    }
    let Ok(listed) = call(docker.list_volumes(None::<ListVolumesOptions>)).await else { return Findings::new() };
    // Cloned machines have the same engine id, and engines in containers the same boot id.
    let engine = format!("{}:{}", record::boot_id().unwrap_or_default(), info.id.as_deref().unwrap_or_default());
    let watch = inquiry.watch;
    let look = move || {
        for volume in listed.volumes.unwrap_or_default() {
            let Some(finding) = findings.get_mut(&VolumeName(volume.name)) else { continue };
            let folder = PathBuf::from(&volume.mountpoint);
            // A plugin or a device keeps the data elsewhere, so that the volume says nothing about this node.
            let is_local = volume.driver == "local" && !volume.options.contains_key("device");
            let kind = if is_local && !disk::is_empty(&folder) { Kind::Folder } else { Kind::EmptyFolder };
            let identity = format!("{engine}:{}", volume.mountpoint);
            *finding = Some(Finding { kind, identity, digest: None, is_changing: watch && disk::is_changing(&folder) });
        }
        Ok(findings)
    };
    blocking(look).await.unwrap_or_default()
}

async fn foreign_containers(docker: &Docker, inquiry: &Inquiry) -> Vec<Container> {
    let running = call(docker.list_containers(None::<ListContainersOptions>)).await.unwrap_or_default();
    let mut containers: Vec<Container> = running.into_iter().filter_map(|summary| foreign(summary, inquiry)).collect();
    containers.sort_by(|a, b| a.name.cmp(&b.name));
    containers
}

fn foreign(summary: ContainerSummary, inquiry: &Inquiry) -> Option<Container> {
    let labels = summary.labels.unwrap_or_default();
    let project = labels.get(PROJECT).map(String::as_str);
    let is_of_project = inquiry.stack.as_ref().is_some_and(|stack| project == Some(stack.as_str()));
    let mounts = summary.mounts.unwrap_or_default();
    let is_mounted = |name: &VolumeName, mount: &MountPoint| match name.is_folder() {
        true => mount.source.as_ref().is_some_and(|source| is_within(source, &name.0)),
        false => mount.name.as_ref() == Some(&name.0),
    };
    let is_written = |name: &&VolumeName| mounts.iter().any(|mount| mount.rw == Some(true) && is_mounted(name, mount));
    let writes: std::collections::BTreeSet<VolumeName> = inquiry.names.iter().filter(is_written).cloned().collect();
    let name = summary.names?.first()?.trim_start_matches('/').to_owned();
    (!labels.contains_key(OURS) && (is_of_project || !writes.is_empty())).then_some(Container {
        name,
        is_of_project,
        writes,
    })
}
