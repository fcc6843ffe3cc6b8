//! Sees through *bound volumes*: local ones with `o: bind`, whose data lies in a folder of the host.
//!
//! The engine mounts that folder at the volume's own place, and reports only that place as the source of a mount.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::{ContainerSummary, MountPoint, Volume};
use bollard::query_parameters::{ListContainersOptions, ListVolumesOptions};
use dunlin_core::contract::StartSpec;
use dunlin_core::view::mounts::{find_bound_path, normalize, parse_bound_path};
use dunlin_data::{CopyId, mount_point};
use dunlin_gossip::model::{HostPath, MountSource};

use super::calls::call;

fn find_folder(volume: &Volume) -> Option<String> {
    let path = parse_bound_path(volume.options.get("o"), volume.options.get("device"))?;
    (volume.driver == "local").then(|| normalize(path))
}

/// Says why a volume that keeps its data outside the engine's folder gets no copy.
pub(super) fn explain_exclusion(volume: &Volume) -> String {
    match find_folder(volume) {
        Some(folder) => {
            format!("it binds {folder}; only a local folder that the Compose file names and writes to gets a copy")
        }
        None => "it keeps its data in a plugin or on a device".to_owned(),
    }
}

/// A start with each bound volume as a mount of its folder, for the checks of host paths.
pub(super) fn with_host_paths(spec: &StartSpec) -> StartSpec {
    let mut spec = spec.clone();
    for mount in spec.workload.mounts_mut() {
        if let Some(path) = find_bound_path(mount).cloned() {
            mount.source = MountSource::Host(HostPath { path, ..HostPath::default() });
        }
    }
    spec
}

/// Lists containers, with each mount of a bound volume as a bind mount of its folder. The mount keeps its name.
pub(super) async fn list_with_folders(
    docker: &Docker,
    options: Option<ListContainersOptions>,
) -> Result<Vec<ContainerSummary>, Error> {
    let mut containers = call(docker.list_containers(options)).await?;
    let mounts = containers.iter_mut().flat_map(|container| container.mounts.iter_mut().flatten());
    let of_volumes: Vec<&mut MountPoint> = mounts.filter(|mount| mount.typ.as_deref() == Some("volume")).collect();
    if of_volumes.is_empty() {
        return Ok(containers);
    }

    let filters = Some([("driver".to_owned(), vec!["local".to_owned()])].into());
    let volumes = call(docker.list_volumes(Some(ListVolumesOptions { filters }))).await?.volumes.unwrap_or_default();
    let folders: BTreeMap<&String, String> =
        volumes.iter().filter_map(|volume| Some((&volume.name, find_folder(volume)?))).collect();
    for mount in of_volumes {
        if let Some(folder) = mount.name.as_ref().and_then(|name| folders.get(name)) {
            mount.typ = Some("bind".to_owned());
            mount.source = Some(folder.clone());
        }
    }
    Ok(containers)
}

/// True if the engine still has an earlier folder mounted for a bound volume, and would give that to a new container.
/// It mounts the path anew only once no container uses the volume. Blocks.
pub(super) fn has_stale_mount(volume: &Volume) -> bool {
    let Some(folder) = find_folder(volume) else { return false };
    let place = Path::new(&volume.mountpoint);
    let identify = |path: &Path| fs::metadata(path).ok().map(|found| CopyId::of(&found));
    mount_point::is_mount_point(place) && identify(folder.as_ref()).is_some_and(|id| identify(place) != Some(id))
}
