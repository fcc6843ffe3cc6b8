//! Reads from a specification which paths it mounts, and which of them can become implicit data.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::model::{
    Constraint, ContainerOption, DataOwner, DockerView, HostPath, Mount, MountSource, Purpose, ReplicaKey, ServiceSpec,
    StackName, Volume, VolumeName, Workload,
};

use super::journals::{find_database, list_lone_mounts};

/// Returns the bind mounts, each with its [`normalize`]d host path. The cluster's Docker socket is none: every node
/// provides it.
pub(crate) fn binds(spec: &ServiceSpec) -> impl Iterator<Item = (String, &HostPath, &Mount)> {
    spec.workload.mounts().iter().filter_map(|mount| match &mount.source {
        MountSource::Host(_) if spec.docker_view != DockerView::Host && is_engine_socket(mount) => None,
        MountSource::Host(host) => Some((normalize(&host.path), host, mount)),
        MountSource::Volume(_) | MountSource::Memory { .. } => None,
    })
}

/// Returns the host paths that lie on a share or disk, each with its mount point.
pub(crate) fn list_mount_points(spec: &ServiceSpec) -> BTreeMap<String, String> {
    spec.host_paths.iter().filter_map(|(path, facts)| Some((path.clone(), facts.mount_point.clone()?))).collect()
}

/// Returns the mount at a path of the container.
pub(crate) fn mount_at<'a>(spec: &'a ServiceSpec, target: &str) -> Option<&'a Mount> {
    let target = normalize(target);
    spec.workload.mounts().iter().find(|mount| normalize(&mount.target) == target)
}

/// True if a path of the container lies in one of a service's [`caches`](ServiceSpec::caches).
#[must_use]
pub fn is_cache(caches: &[String], target: &str) -> bool {
    caches.iter().any(|cache| is_within(&normalize(target), &normalize(cache)))
}

/// True if a path of the container lies in a cache that is listed by its path. `cache: true` lists none.
#[must_use]
pub fn is_listed_cache(caches: &[String], target: &str) -> bool {
    caches.iter().any(|cache| cache != "/" && is_within(&normalize(target), &normalize(cache)))
}

/// True if a service can start without a host's folder, because it lists each mount of it as a cache. A missing file
/// or a bare mount point would fail the start.
pub(crate) fn is_cache_folder(spec: &ServiceSpec, folder: &str) -> bool {
    let mut mounts = binds(spec).filter(|(path, ..)| is_within(path, folder) || is_within(folder, path)).peekable();
    mounts.peek().is_some()
        && mounts.all(|(_, host, mount)| host.create && is_listed_cache(&spec.caches, &mount.target))
        && !list_mount_points(spec).contains_key(folder)
}

/// True if the Compose file puts something other than an unnamed volume at a [`normalize`]d path of the container.
#[must_use]
pub fn is_provided(workload: &Workload, target: &str) -> bool {
    workload.options().iter().any(|option| match option {
        ContainerOption::Mounts(mounts) => {
            mounts.iter().any(|mount| normalize(&mount.target) == target && !is_unnamed(mount))
        }
        ContainerOption::Tmpfs(paths) => paths.keys().any(|path| normalize(path) == target),
        _ => false,
    })
}

/// Returns the [`normalize`]d targets of the mounts that have no source.
pub fn unnamed_targets(workload: &Workload) -> impl Iterator<Item = String> {
    workload.mounts().iter().filter(|mount| is_unnamed(mount)).map(|mount| normalize(&mount.target))
}

const fn is_unnamed(mount: &Mount) -> bool {
    matches!(mount.source, MountSource::Volume(Volume { name: None, .. }))
}

/// Returns the mounts of shipped single files that are no caches, each with its source.
pub(crate) fn shipped_files(spec: &ServiceSpec) -> impl Iterator<Item = (String, &Mount)> {
    let is_shipped = |path: &str| {
        let mut copies = spec.workload.shipments().iter().filter(|shipment| shipment.purpose == Purpose::Copy);
        copies.any(|shipment| shipment.source == path && shipment.tree.as_file().is_some())
    };
    binds(spec)
        .filter(move |(path, _, mount)| is_shipped(path) && !is_cache(&spec.caches, &mount.target))
        .map(|(path, _, mount)| (path, mount))
}

/// True if a replica with this specification mounts an owner's data. The caller has matched the replica or the stack.
///
/// An unnamed volume with data stays mounted even if a new image has no `VOLUME` at its path.
pub(crate) fn mounts_implicitly(spec: &ServiceSpec, owner: &DataOwner) -> bool {
    match owner {
        DataOwner::Volume { target, .. } => {
            matches!(spec.workload, Workload::Docker(_))
                && !is_cache(&spec.caches, target)
                && !is_provided(&spec.workload, target)
        }
        DataOwner::File { source, .. } => match find_database(owner) {
            Some(database) => list_lone_mounts(spec).any(|(path, _)| path == database),
            None => shipped_files(spec).any(|(path, _)| path == *source),
        },
    }
}

/// Returns the host path that a local volume with these `driver_opts` mounts: its `device`, if it has `o: bind`.
#[must_use]
pub fn parse_bound_path<'a>(flags: Option<&String>, device: Option<&'a String>) -> Option<&'a String> {
    let is_bind = flags?.split(',').any(|flag| matches!(flag, "bind" | "rbind"));
    device.filter(|path| is_bind && path.starts_with('/') && !path.contains("{{"))
}

/// Returns the host path behind a *bound volume*: a named one of the local driver with `o: bind`.
#[must_use]
pub fn find_bound_path(mount: &Mount) -> Option<&String> {
    let MountSource::Volume(Volume { name: Some(_), driver, options, .. }) = &mount.source else { return None };
    let is_local = driver.as_deref().is_none_or(|driver| driver == "local");
    parse_bound_path(options.get("o"), options.get("device")).filter(|_| is_local)
}

/// Returns the host path behind a bound volume, if the service is tied to that folder in place of the volume.
#[must_use]
pub fn find_bound_data<'a>(spec: &ServiceSpec, mount: &'a Mount) -> Option<&'a String> {
    let path = find_bound_path(mount)?;
    let mut ties = spec.constraints.iter().filter_map(Constraint::data);
    ties.any(|folder| is_within(&normalize(path), folder)).then_some(path)
}

/// Returns the named volume or the host path that a service of this stack mounts. A bound volume counts as its path.
pub(crate) fn name_source(mount: &Mount, stack: &StackName) -> Option<VolumeName> {
    if let Some(path) = find_bound_path(mount) {
        return Some(VolumeName(normalize(path)));
    }
    match &mount.source {
        MountSource::Host(host) => Some(VolumeName(normalize(&host.path))),
        MountSource::Volume(volume) => volume.name.as_ref().map(|name| VolumeName::resolve(name, stack)),
        MountSource::Memory { .. } => None,
    }
}

/// Returns the volume or host path under which a service's ties know a mount. A bound volume counts as its path only if
/// the service is tied to that folder.
pub(crate) fn name_tied_source(spec: &ServiceSpec, mount: &Mount, stack: &StackName) -> Option<VolumeName> {
    if let MountSource::Volume(volume) = &mount.source
        && find_bound_data(spec, mount).is_none()
    {
        return volume.name.as_ref().map(|name| VolumeName::resolve(name, stack));
    }
    name_source(mount, stack)
}

/// Returns an absolute path without `.`, `..`, doubled slashes or a trailing slash. Symbolic links are not followed.
#[must_use]
pub fn normalize(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop();
            }
            _ => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}

/// True if a [`normalize`]d path is `folder` or lies inside it.
#[must_use]
pub fn is_within(path: &str, folder: &str) -> bool {
    path.strip_prefix(folder).is_some_and(|rest| rest.is_empty() || rest.starts_with('/') || folder == "/")
}

/// A path and the folders above it, outermost first, without the root. The path may begin with a volume's name.
pub(crate) fn list_enclosing(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').filter(|(end, _)| *end > 0).filter_map(|(end, _)| path.get(..end)).chain([path])
}

/// True if a mount's source is the socket of a container engine.
#[must_use]
pub fn is_engine_socket(mount: &Mount) -> bool {
    let MountSource::Host(host) = &mount.source else { return false };
    matches!(host.path.rsplit('/').next(), Some("docker.sock" | "podman.sock"))
}

/// True if a replica can write data that survives a restart of the replica.
pub(crate) fn keeps_data(replica: &ReplicaKey, spec: &ServiceSpec) -> bool {
    let is_kept = |mount: &Mount| match &mount.source {
        MountSource::Host(_) => !mount.read_only,
        MountSource::Volume(volume) => !mount.read_only && volume.name.is_some(),
        MountSource::Memory { .. } => false,
    };
    spec.data(&replica.service.stack).next().is_some() || spec.workload.mounts().iter().any(is_kept)
}
