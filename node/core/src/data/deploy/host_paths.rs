//! Tells the host paths that hold a service's data from those that belong to the host, and finds written ones without
//! a home.

use alloc::collections::BTreeSet;
use alloc::string::String;

use dunlin_gossip::model::{ConstraintOp, Service, StackName};

use super::protection::{NO_DATA, list_homeless_of};
use crate::view::mounts::{binds, is_cache, is_within};

/// The remedy for a path that [`list_left_behind`] names.
pub(crate) const HOME_REMEDY: &str = "dunlin deploy # gives it a home, or says how; or mount it with :ro";

/// Programs, temporary files and the host's own settings. Compose files often mount them without `:ro`.
#[rustfmt::skip]
const SYSTEM_TREES: [&str; 24] = [
    "/bin", "/boot", "/lib", "/lib64", "/sbin", "/tmp", "/usr/bin", "/usr/lib", "/usr/share/zoneinfo",
    "/etc/group", "/etc/hostname", "/etc/hosts", "/etc/localtime", "/etc/machine-id", "/etc/os-release", "/etc/passwd",
    "/etc/resolv.conf", "/etc/ssl/certs", "/etc/timezone",
    "/var/lib/containerd", "/var/lib/containers", "/var/lib/dbus", "/var/lib/docker", "/var/tmp",
];
/// Folders of the system, in which an operator may also make one for a service.
const SYSTEM_FOLDERS: [&str; 5] = ["/etc", "/usr", "/var/cache", "/var/log", "/var/spool"];
/// Folders that every host has, and that hold the files of many programs.
const COMMON_FOLDERS: [&str; 9] =
    ["/home", "/media", "/mnt", "/opt", "/root", "/srv", "/var", "/var/lib", "/var/lib/dunlin"];

/// The parts of [`SYSTEM_TREES`] and [`NO_DATA`] that differ between hosts: removable disks, and the files of containers.
const HOST_TREES: [&str; 4] = ["/run/media", "/var/lib/containerd", "/var/lib/containers", "/var/lib/docker"];
/// Folders that the distribution fills, beyond [`SYSTEM_TREES`].
#[rustfmt::skip]
const PACKAGED_TREES: [&str; 12] = [
    "/etc/alternatives", "/etc/ca-certificates", "/etc/fonts", "/etc/pki/ca-trust", "/etc/pki/tls/certs",
    "/usr/include", "/usr/lib64", "/usr/sbin", "/usr/share/ca-certificates", "/usr/share/fonts", "/usr/share/locale",
    "/usr/src",
];

/// True for a path that serves a container equally well on any host: sockets, devices, time zones, programs.
pub(super) fn is_alike_on_all_hosts(path: &str) -> bool {
    let is_in = |trees: &[&str]| trees.iter().any(|tree| is_within(path, tree));
    !is_in(&HOST_TREES) && (path == "/usr" || is_in(&SYSTEM_TREES) || is_in(&NO_DATA) || is_in(&PACKAGED_TREES))
}

/// The owner of a host path, as far as its name tells.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PathOwner {
    /// It holds no data of a service.
    System,
    /// It belongs to a service if it is still empty.
    Unknown,
    /// A move must not replace it on another host, whatever a service writes there.
    Several,
    Service,
}

impl PathOwner {
    pub(crate) fn of(path: &str) -> Self {
        let is_users_home = path.strip_prefix("/home/").is_some_and(|user| !user.contains('/'));
        if path == "/"
            || SYSTEM_FOLDERS.contains(&path)
            || SYSTEM_TREES.iter().chain(&NO_DATA).any(|tree| is_within(path, tree))
        {
            Self::System
        } else if COMMON_FOLDERS.contains(&path) || is_users_home || path.split('/').any(|part| part == ".ssh") {
            Self::Several
        } else if SYSTEM_FOLDERS.iter().any(|folder| is_within(path, folder)) {
            Self::Unknown
        } else {
            Self::Service
        }
    }
}

/// True if a service has one replica at most.
pub(super) fn is_single(service: &Service) -> bool {
    service.mode.count().is_some_and(|count| count <= 1) && service.spec.autoscale.is_none()
}

/// True if a constraint of a service names its node.
pub(super) fn is_pinned(service: &Service) -> bool {
    find_pin(service).is_some()
}

/// The name or id of the node to which a constraint ties a service.
pub(super) fn find_pin(service: &Service) -> Option<&str> {
    let mut equalities = service.spec.constraints.iter().filter(|constraint| constraint.op == ConstraintOp::Equal);
    Some(&equalities.find(|constraint| matches!(constraint.attribute.as_str(), "node.id" | "node.hostname"))?.value)
}

/// The volumes and paths without a home that a service writes data to, apart from caches and shared paths.
pub(crate) fn list_written(stack: &StackName, service: &Service) -> BTreeSet<String> {
    let spec = &service.spec;
    let mut written = list_homeless_of(stack, &[service]);
    for (path, _, mount) in binds(spec) {
        let is_shared = spec.host_paths.get(&path).is_some_and(|facts| facts.is_shared);
        if is_shared || is_cache(&spec.caches, &mount.target) || PathOwner::of(&path) == PathOwner::System {
            written.remove(&path);
        }
    }
    written
}

/// The local paths whose data a single replica would leave behind on its host.
pub(crate) fn list_left_behind(stack: &StackName, service: &Service) -> BTreeSet<String> {
    if !is_single(service) || is_pinned(service) {
        return BTreeSet::new();
    }
    let mut paths = list_written(stack, service);
    paths.retain(|path| path.starts_with('/') && service.spec.host_paths.get(path).is_none_or(|it| !it.is_on_network));
    paths
}
