//! The rules for a folder on a tmpfs, and for a volume of that type. A reboot empties both, so they hold no data.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Constraint, FolderOwner, MountSource, Service, ServiceName, ServiceSpec, VolumeName};

use super::{Rules, Treatment};
use crate::contract::paths::MemoryFolder;
use crate::data::deploy::holders::is_missing_somewhere;
use crate::data::deploy::{Note, Obstacle};
use crate::view::mounts::is_within;

/// The folders that every program of a host shares.
const SHARED_ROOTS: [&str; 5] = ["/dev/shm", "/run", "/run/lock", "/tmp", "/var/run"];
/// Trees that may lie on a tmpfs, and belong to the host: its kernel, its daemons' sockets and its removable disks.
#[rustfmt::skip]
const HOST_TREES: [&str; 8] = [
    "/proc", "/sys", "/run/dbus", "/run/media", "/run/systemd", "/run/udev", "/run/user", "/tmp/.X11-unix",
];
/// Where some systems, such as Unraid and WSL, have a tmpfs only to hold the mount points of disks.
const MOUNT_PARENTS: [&str; 6] = ["/media", "/mnt", "/mnt/addons", "/mnt/disks", "/mnt/remotes", "/mnt/wsl"];
/// The owner and mode of a folder that an engine creates.
const ENGINE_DEFAULT: FolderOwner = FolderOwner { uid: 0, gid: 0, mode: 0o755 };

/// A path with `/run` in place of `/var/run`, which is a link to it.
fn resolve_run(path: &str) -> &str {
    path.strip_prefix("/var").filter(|rest| is_within(rest, "/run")).unwrap_or(path)
}

/// False for a path that belongs to the host, whatever its file system.
fn may_be_memory(path: &str) -> bool {
    let is_device = is_within(path, "/dev") && !is_within(path, "/dev/shm");
    !is_device && !SHARED_ROOTS.contains(&path) && !HOST_TREES.iter().any(|tree| is_within(resolve_run(path), tree))
}

/// True for a path in a tree that exists for temporary files.
fn is_temporary(path: &str) -> bool {
    SHARED_ROOTS.iter().any(|root| is_within(path, root))
}

/// True if a specification creates the volume of this name in memory.
pub(in crate::data::deploy) fn is_memory_volume(spec: &ServiceSpec, name: &str) -> bool {
    spec.workload.mounts().iter().any(|mount| match &mount.source {
        MountSource::Volume(volume) => {
            volume.name.as_deref() == Some(name)
                && volume.driver.as_deref().is_none_or(|driver| driver == "local")
                && volume.options.get("type").is_some_and(|kind| kind == "tmpfs" || kind == "ramfs")
        }
        MountSource::Host(_) | MountSource::Memory { .. } => false,
    })
}

impl Rules<'_> {
    /// The folders whose file system the nodes have to report. A relative one is examined only until it has a home.
    pub(in crate::data::deploy) fn list_memory_questions(&self, open: &BTreeSet<VolumeName>) -> BTreeSet<String> {
        let mut folders = BTreeSet::new();
        for (path, local) in self.deploy.paths.iter().filter(|(_, local)| !local.usage.is_shared) {
            if self.usage_of(path).is_state && (!local.usage.is_beside || open.contains(&VolumeName(path.clone()))) {
                folders.insert(path.clone());
            }
            if !local.usage.is_beside {
                let nested = self.folders.iter().filter(|it| is_within(path, it) || is_within(it, path));
                folders.extend(nested.cloned());
            }
        }
        folders.retain(|path| may_be_memory(path));
        folders
    }

    /// True if the treatment of a path that each node provides depends on whether some node lacks it.
    pub(super) fn may_be_socket_folder(&self, path: &str) -> bool {
        self.usage_of(path).is_state && is_within(resolve_run(path), "/run") && may_be_memory(path)
    }

    /// A node's answer about a folder, if it has given one. That is None for a folder on a disk.
    fn find_answer(&self, node: NodeId, path: &str) -> Option<Option<&MemoryFolder>> {
        let answer = self.survey.get(&node)?.memory.get(path)?.as_ref();
        // A project that merely lies in /tmp means its folders to be kept.
        let is_beside = self.deploy.paths.get(path).is_some_and(|local| local.usage.is_beside);
        let holds_project = |folder: &MemoryFolder| {
            is_beside || self.deploy.folder.as_ref().is_some_and(|project| is_within(project, &folder.mount_point))
        };
        // A disk that is not mounted leaves its path on the file system above.
        let known = self.before.facts.get(path).and_then(|facts| facts.mount_point.as_ref());
        let has_data = self.cluster.homes.get(&VolumeName(path.to_string())).is_some_and(|home| !home.vacant);
        let may_lack_disk = |folder: &MemoryFolder| {
            MOUNT_PARENTS.contains(&folder.mount_point.as_str())
                || known.is_some_and(|known| *known != folder.mount_point)
                || (has_data && !is_temporary(path))
        };
        Some(answer.filter(|folder| folder.mount_point == path || !(holds_project(folder) || may_lack_disk(folder))))
    }

    /// True for a folder that lies in memory on the nodes that count: its home, or those that have it, or this one.
    pub(in crate::data::deploy) fn is_in_memory(&self, path: &str) -> bool {
        let all = || self.cluster.nodes.keys().copied();
        let has_answered = |node: &NodeId| self.find_answer(*node, path).is_some();
        let home = self.cluster.homes.get(&VolumeName(path.to_string())).map(|home| home.node);
        if self.before.memory.contains_key(path) {
            // It may have moved on from a host that still has it in memory, to one without a tmpfs there.
            let mut in_memory = all().filter_map(|node| self.find_answer(node, path)?);
            let is_on_disk = |node: NodeId| self.find_answer(node, path) == Some(None);
            return !home.map_or_else(|| all().any(is_on_disk), is_on_disk)
                || in_memory.any(|folder| folder.owner.is_some() || is_temporary(path));
        }

        let holders = self.holders(path);
        let deciding: Vec<NodeId> = match home {
            Some(home) => Vec::from([home]),
            None if !holders.is_empty() => holders.iter().map(|(node, _)| *node).collect(),
            None if !self.deploy.is_remote && has_answered(&self.cluster.me) => Vec::from([self.cluster.me]),
            None => all().filter(has_answered).collect(),
        };
        !deciding.is_empty() && deciding.iter().all(|node| matches!(self.find_answer(*node, path), Some(Some(_))))
    }

    /// Treats an absolute folder in memory, which has to be created after each reboot. None leaves it to the other rules.
    pub(super) fn treat_memory(&self, path: &str) -> Result<Option<Treatment>, Obstacle> {
        let usage = self.usage_of(path);
        let local = self.deploy.paths.get(path).filter(|local| !local.usage.is_beside && local.usage.may_create);
        let Some(local) = local.filter(|_| usage.is_state && self.is_in_memory(path)) else { return Ok(None) };

        if self.as_before(path).is_some() || self.is_provided_by_nodes(path, usage, local) {
            // The only user of a folder in /run probably talks to a daemon of its host.
            let is_of_daemon = self.may_be_socket_folder(path) && self.list_users(path).count() == 1;
            if is_of_daemon && is_missing_somewhere(&VolumeName(path.to_string()), self.survey) {
                return Ok(None);
            }
            if is_of_daemon || usage.has_replicated_writer || self.may_run_apart(path) {
                return Ok(Some(Treatment::Created { seed: None }));
            }
        }
        // Leftovers on a node are no reason to run there.
        self.new_data(path, None, None).map(Some)
    }

    /// The owner and mode that a folder had when a deploy first saw it. Those of a later day may be a container's.
    fn find_owner(&self, path: &str) -> Option<FolderOwner> {
        if let Some(owner) = self.before.memory.get(path) {
            return *owner;
        }
        let mut nodes = [self.cluster.me].into_iter().chain(self.cluster.nodes.keys().copied());
        nodes.find_map(|node| self.find_answer(node, path)??.owner.filter(|owner| *owner != ENGINE_DEFAULT))
    }

    /// Marks the volumes and folders in memory in the specifications. Returns a note on each that was data so far.
    pub(in crate::data::deploy) fn mark_memory(&self, services: &mut BTreeMap<ServiceName, Service>) -> Vec<Note> {
        let mut former_data = BTreeSet::new();
        for service in services.values_mut().filter(|service| !service.mode.is_global()) {
            let spec = &mut service.spec;
            let mut memory = BTreeMap::new();
            for name in spec.constraints.iter().filter_map(Constraint::data) {
                let volume = VolumeName::resolve(name, &self.deploy.stack);
                if !is_memory_volume(spec, name) && !(volume.is_folder() && self.is_in_memory(name)) {
                    continue;
                }
                memory.insert(name.to_string(), self.find_owner(name));
                spec.host_paths.remove(name);
                let has_data = self.cluster.homes.get(&volume).is_some_and(|home| !home.vacant);
                if has_data && !self.before.memory.contains_key(name) {
                    former_data.insert(volume);
                }
            }
            spec.mount_findings.memory = memory;
        }
        former_data.into_iter().map(|volume| Note::NoLongerData { volume }).collect()
    }
}
