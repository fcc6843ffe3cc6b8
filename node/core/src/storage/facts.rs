//! The input of a storage decision: the records, the deploying host's files, and the nodes' reports.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::hash::hash64;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    DriverKind, FileTree, HostPath, Mount, MountSource, Service, ServiceName, StackName, VolumeName,
};
use serde::{Deserialize, Serialize};

use crate::view::View;

/// The most characters of a file's name that appear in the name of its copy.
const COPY_STEM: usize = 40;

/// The relevant part of the replicated state.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// The node that takes the deploy.
    pub me: NodeId,
    /// The nodes that have a container engine, with their names.
    pub nodes: BTreeMap<NodeId, String>,
    /// The nodes among them that are down. They are not queried.
    pub down: BTreeSet<NodeId>,
    /// The recorded homes of all stacks.
    pub homes: BTreeMap<VolumeName, NodeId>,
    /// The stack's services before this deploy.
    pub in_force: BTreeMap<ServiceName, Arc<Service>>,
    /// The services in force that have a started replica.
    pub started: BTreeSet<ServiceName>,
}

impl Cluster {
    /// A cluster without nodes and records.
    #[must_use]
    pub fn empty() -> Self {
        let (nodes, down, homes, in_force, started) = Default::default();
        Self { me: NodeId([0; 16]), nodes, down, homes, in_force, started }
    }

    /// Reads it from a node's view.
    #[must_use]
    pub fn of(view: &View, stack: Option<&StackName>) -> Self {
        let (mut nodes, mut down) = (BTreeMap::new(), BTreeSet::new());
        for (node, known) in view.nodes().iter() {
            let Some(header) = known.header.as_ref().filter(|header| header.drivers.contains(&DriverKind::Docker))
            else {
                continue;
            };
            nodes.insert(*node, header.name.to_string());
            if matches!(known.state, Some(MemberState::Down | MemberState::Left)) {
                down.insert(*node);
            }
        }
        let (mut in_force, mut started) = (BTreeMap::new(), BTreeSet::new());
        for (key, force) in stack.into_iter().flat_map(|stack| view.services_of(stack)) {
            in_force.insert(key.service.clone(), Arc::clone(&force.service));
            let mut current = view.of_service(key).filter(|(.., alloc)| alloc.revision == force.revision);
            if current.any(|(.., alloc)| alloc.ready_once || alloc.endpoint.is_some()) {
                started.insert(key.service.clone());
            }
        }
        let homes = view.volumes().iter().map(|(volume, home)| (volume.clone(), home.node)).collect();
        Self { me: view.me(), nodes, down, homes, in_force, started }
    }
}

/// How a Compose file writes a path of the host.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PathUse {
    /// It is relative to the file, as `./data` is.
    pub is_beside: bool,
    /// Docker Compose creates a folder there if it is missing.
    pub may_create: bool,
    /// The file declares that every node has it (`x-dunlin: {shared: true}`).
    pub is_shared: bool,
}

/// A mounted path as the deploying host has it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LocalPath {
    /// How the file writes it.
    pub usage: PathUse,
    /// The file or folder at the path. None if it is missing, or not beside the Compose file.
    pub found: Option<Finding>,
    /// Its content; none if it is too large or cannot be read whole.
    pub tree: Option<FileTree>,
}

/// A path or a named volume that exists.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Finding {
    /// Its type.
    pub kind: Kind,
    /// Equal for two findings if they are the same file of the same machine.
    pub identity: String,
    /// [`FileTree::digest`], if it is small enough to have one.
    pub digest: Option<u64>,
    /// Its files keep changing. A node checks that only for [`Occasion::NewHome`].
    pub is_changing: bool,
}

/// The type of a [`Finding`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// A regular file.
    File,
    /// A folder or volume with nothing in it.
    EmptyFolder,
    /// A folder or volume with content, or one that cannot be listed.
    Folder,
    /// A socket, a pipe or a device.
    Special,
}

/// A query from one node to the others about paths and volumes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Inquiry {
    /// The reason for the query.
    pub occasion: Occasion,
    /// Paths and named volumes to look for.
    pub names: BTreeSet<VolumeName>,
}

/// The reason for an [`Inquiry`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Occasion {
    /// This stack is deployed. The report has its containers of Docker Compose, and its changed copies.
    Deploy(StackName),
    /// The queried node becomes the home of the paths and volumes.
    NewHome {
        /// The operator asserts that the data is complete. Otherwise no replica starts while something writes to it.
        is_complete: bool,
    },
}

/// One node's answer to an [`Inquiry`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// The finding for each name, or none if it is missing. A name that the node cannot inspect is omitted.
    pub findings: BTreeMap<VolumeName, Option<Finding>>,
    /// Running containers that dunlin did not start and that belong to the stack's Compose project or write to a
    /// queried name.
    pub containers: Vec<Container>,
    /// Copies of shipped files that a container has changed.
    pub changed: Vec<ChangedCopy>,
}

/// The reports of the nodes that answered.
pub type Survey = BTreeMap<NodeId, Report>;

/// A running container that dunlin did not start.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Container {
    /// Its name.
    pub name: String,
    /// Docker Compose started it for a project with the stack's name.
    pub is_of_project: bool,
    /// The names of the inquiry that it mounts for writing.
    pub writes: BTreeSet<VolumeName>,
}

/// A node's copy of a shipped file that a container has changed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangedCopy {
    /// The service that mounts it.
    pub service: ServiceName,
    /// Its path on the node, which ends in its [`copy_name`].
    pub path: String,
}

/// The name of a node's writable copy of the file that a service mounts at `target`.
#[must_use]
pub fn copy_name(target: &str) -> String {
    let stem = target.rsplit('/').next().unwrap_or_default().chars();
    let stem: String = stem.filter(|c| c.is_ascii_alphanumeric() || "._-".contains(*c)).take(COPY_STEM).collect();
    format!("{:016x}-{stem}", hash64(target.as_bytes()))
}

/// An absolute path without `.`, `..`, doubled slashes or a trailing one. Symbolic links are not followed.
#[must_use]
pub fn normalize(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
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

/// A path and the folders above it, outermost first, without the root.
pub(super) fn lineage(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').skip(1).filter_map(|(end, _)| path.get(..end)).chain([path])
}

/// The mounts of paths of the host, each with its [`normalize`]d path.
pub(super) fn binds(service: &Service) -> impl Iterator<Item = (String, &HostPath, &Mount)> {
    service.spec.workload.mounts().iter().filter_map(|mount| match &mount.source {
        MountSource::Host(host) => Some((normalize(&host.path), host, mount)),
        MountSource::Volume(_) | MountSource::Memory { .. } => None,
    })
}

/// A volume or folder that one node has already.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FoundHome {
    /// Its name.
    pub volume: VolumeName,
    /// The node that has it.
    pub node: NodeId,
    /// The stack that `dunlin rm --volumes` removes it with; none for an external volume.
    pub stack: Option<StackName>,
}
