//! Volumes: the mounts of a container, and the node that holds the data of a named volume.
//!
//! A specification refers to a named volume twice. A [`Mount`] tells the engine to mount it. An ordinary constraint
//! ([`Constraint::on_volume`]) tells placement to choose the node that has the data. A volume that is available on
//! every node, such as a file server's folder, has only the mount. Simulated workloads have no engine, so they have
//! only the constraint.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use core::cmp::Ordering;
use core::fmt;

use serde::{Deserialize, Serialize};

use super::{
    Constraint, ConstraintOp, ContainerOption, NodeName, Purpose, ReplicaKey, ServiceName, ServiceSpec, StackName,
    Workload,
};
use crate::hlc::Hlc;
use crate::id::NodeId;
use crate::limits::MAX_FOLDER;

/// The prefix of a volume's name in the attribute of a constraint.
const DATA_OF: &str = "volume.";
/// The attribute of the constraint that ties a service to the host whose own folder it needs.
const HOST_NAME: &str = "node.hostname";

/// The name of a volume in the engine.
///
/// No valid engine name starts with `_`, so a specification uses that prefix for a volume of its own stack; the stack's
/// name is prepended. A name that starts with `/` is a host folder, which has a home like a volume.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct VolumeName(pub String);

impl VolumeName {
    /// Resolves a volume name in the specification of a service of this stack.
    #[must_use]
    pub fn resolve(text: &str, stack: &StackName) -> Self {
        let stack = if text.starts_with('_') { stack.as_str() } else { "" };
        Self(alloc::format!("{stack}{text}"))
    }

    /// True for a name that engines accept, and for an absolute path that fits into the key of a record.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let is_name = self.0.starts_with(|c: char| c.is_ascii_alphanumeric())
            && self.0.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.' | b'-'));
        (is_name || self.is_folder()) && self.0.len() <= MAX_FOLDER
    }

    /// Formats the name for messages: `volume shop_data`, or just the path of a folder.
    #[must_use]
    pub fn describe(&self) -> String {
        if self.is_folder() { self.0.clone() } else { alloc::format!("volume {self}") }
    }

    /// True for a path of a host, false for a volume of an engine.
    #[must_use]
    pub fn is_folder(&self) -> bool {
        self.0.starts_with('/')
    }
}

impl fmt::Display for VolumeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The value of a volume's register: the node that holds its data.
///
/// Among concurrent values the smallest wins. A home with data beats a vacant one. Otherwise the earliest home wins,
/// because it has been in use the longest.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Home {
    /// When the node became the home.
    pub since: Hlc,
    /// The node that holds the data.
    pub node: NodeId,
    /// The stack that created the volume; `None` if it already existed. The services that mount it may be gone.
    pub stack: Option<StackName>,
    /// True while no replica that mounts the volume has started there, so there is no data to lose.
    pub vacant: bool,
    /// The node's name at that time. After the node has left the cluster, no other record has its name.
    pub name: Option<NodeName>,
    /// The digest of the content with which a deploy has filled the folder, if any.
    pub seed: Option<u64>,
    /// Set if no specification names the data, because a container created it by writing.
    pub implicit: Option<ImplicitData>,
    /// The stamp of its first home, if that was another.
    pub earliest: Option<Hlc>,
    /// The node that lost the data in a takeover or a promotion, unless the data has moved since.
    pub taken_from: Option<NodeId>,
}

impl Home {
    /// A home with data that a specification names.
    #[must_use]
    pub const fn new(since: Hlc, node: NodeId, stack: Option<StackName>) -> Self {
        Self {
            since,
            node,
            stack,
            vacant: false,
            name: None,
            seed: None,
            implicit: None,
            earliest: None,
            taken_from: None,
        }
    }

    /// The stamp of its first home. Data with an earlier one was removed, and only shares the name.
    #[must_use]
    pub fn first_since(&self) -> Hlc {
        self.earliest.map_or(self.since, |earliest| earliest.min(self.since))
    }
}

/// The role of a volume or file that became data when a container wrote to it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ImplicitData {
    /// The mount that the data belongs to.
    pub owner: DataOwner,
    /// True if the owner has continued with other data.
    pub is_superseded: bool,
    /// For a file: a service that had it mounted for writing when it changed.
    pub writer: Option<ServiceName>,
}

/// A mount that can hold data although the Compose file names no volume or folder for it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum DataOwner {
    /// An unnamed volume: a `VOLUME` of the image, or a mount without a source.
    Volume {
        /// The replica that mounts it.
        replica: ReplicaKey,
        /// The path in the container, without a trailing slash.
        target: String,
    },
    /// A file that is shipped with the services of a stack.
    File {
        /// The stack.
        stack: StackName,
        /// The [`Shipment::source`](super::Shipment::source) of the file.
        source: String,
    },
}

impl DataOwner {
    /// The stack whose services mount the data.
    #[must_use]
    pub const fn stack(&self) -> &StackName {
        match self {
            Self::Volume { replica, .. } => &replica.service.stack,
            Self::File { stack, .. } => stack,
        }
    }
}

impl Ord for Home {
    fn cmp(&self, other: &Self) -> Ordering {
        const fn key(home: &Home) -> impl Ord {
            (
                home.vacant,
                home.since,
                home.node,
                &home.stack,
                &home.name,
                home.seed,
                &home.implicit,
                home.earliest,
                home.taken_from,
            )
        }
        key(self).cmp(&key(other))
    }
}

impl PartialOrd for Home {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Constraint {
    /// The constraint that a replica runs on a volume's home, or on any node while the volume has no home.
    #[must_use]
    pub fn on_volume(volume: &str) -> Self {
        let attribute = alloc::format!("{DATA_OF}{volume}");
        Self { attribute, op: ConstraintOp::Equal, value: "here".to_string() }
    }

    /// The volume whose home this constraint requires, as the specification names it.
    #[must_use]
    pub fn data(&self) -> Option<&str> {
        self.attribute.strip_prefix(DATA_OF)
    }
}

impl ServiceSpec {
    /// The volumes that pin the replicas to their home node, for a service of this stack.
    pub fn data<'a>(&'a self, stack: &'a StackName) -> impl Iterator<Item = VolumeName> {
        self.constraints.iter().filter_map(Constraint::data).map(move |volume| VolumeName::resolve(volume, stack))
    }

    /// True if a deploy has found a volume or folder of this service in memory.
    #[must_use]
    pub fn is_in_memory(&self, stack: &StackName, volume: &VolumeName) -> bool {
        self.mount_findings.memory.keys().any(|name| VolumeName::resolve(name, stack) == *volume)
    }

    /// Keeps the service on the host of this name, because it needs that host's own file or folder at `path`.
    pub fn tie_to_host(&mut self, host: &str, path: &str) {
        self.constraints.push(Constraint { attribute: HOST_NAME.into(), op: ConstraintOp::Equal, value: host.into() });
        self.mount_findings.own_path = Some(path.to_string());
    }

    /// The constraint and the path of [`Self::tie_to_host`], if a deploy has tied the service.
    #[must_use]
    pub fn host_tie(&self) -> Option<(&Constraint, &str)> {
        let path = self.mount_findings.own_path.as_deref()?;
        let tie = self.constraints.iter().rfind(|it| it.attribute == HOST_NAME && it.op == ConstraintOp::Equal)?;
        Some((tie, path))
    }

    /// The mounted volumes that are created outside dunlin.
    pub fn external_volumes<'a>(&'a self, stack: &'a StackName) -> impl Iterator<Item = VolumeName> {
        self.workload.mounts().iter().filter_map(|mount| match &mount.source {
            MountSource::Volume(Volume { name: Some(name), external: true, .. }) => {
                Some(VolumeName::resolve(name, stack))
            }
            MountSource::Host(_) | MountSource::Volume(_) | MountSource::Memory { .. } => None,
        })
    }

    /// Builds the first home of a volume, for a replica of this service that `node` claims.
    #[must_use]
    pub fn home(&self, stack: &StackName, volume: &VolumeName, since: Hlc, node: NodeId) -> Home {
        let is_made = !self.external_volumes(stack).any(|external| external == *volume);
        let stack = is_made.then(|| stack.clone());
        let mut seeds = self.workload.shipments().iter().filter(|shipment| shipment.purpose == Purpose::Seed);
        let seed = seeds.find(|shipment| shipment.source == volume.0).map(|shipment| shipment.tree.digest());
        Home { seed, ..Home::new(since, node, stack) }
    }
}

impl Workload {
    /// The mounts of a container. A process has none.
    #[must_use]
    pub fn mounts(&self) -> &[Mount] {
        let Self::Docker(image) = self else { return &[] };
        let mounts = image.options.iter().find_map(|option| match option {
            ContainerOption::Mounts(mounts) => Some(mounts.as_slice()),
            _ => None,
        });
        mounts.unwrap_or_default()
    }

    /// The mounts of a container, as a mutable slice.
    pub fn mounts_mut(&mut self) -> &mut [Mount] {
        let Self::Docker(image) = self else { return &mut [] };
        let mounts = image.options.iter_mut().find_map(|option| match option {
            ContainerOption::Mounts(mounts) => Some(mounts.as_mut_slice()),
            _ => None,
        });
        mounts.unwrap_or_default()
    }
}

/// One mount of a container.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Mount {
    /// The path in the container.
    pub target: String,
    /// True if the mount is read-only.
    pub read_only: bool,
    /// The mounted host path, volume or memory.
    pub source: MountSource,
}

/// The source of a mount.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MountSource {
    /// A file or folder of its host.
    Host(HostPath),
    /// A volume.
    Volume(Volume),
    /// An in-memory file system. Zero in a field selects the engine's default.
    Memory {
        /// The size limit.
        bytes: u64,
        /// The permissions, as in chmod(2).
        mode: u32,
    },
}

/// A file or folder of a host.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HostPath {
    /// The path on the host.
    pub path: String,
    /// True if a missing path is created as a folder. Otherwise a host without the path does not start the container.
    pub create: bool,
    /// The mount propagation, as in mount(8). Empty selects the engine's default.
    pub propagation: String,
    /// SELinux relabelling: `z` shares the path among containers, `Z` restricts it to this one. Empty keeps its label.
    pub relabel: String,
}

/// The findings of a deploy about a host path that a service mounts.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HostPathFacts {
    /// True if it is written and needs no home: the file marks it as shared, or it is a socket or a device.
    pub is_shared: bool,
    /// True if a node has it on a network file system.
    pub is_on_network: bool,
    /// The mount point of its share or disk. A host on which that is bare does not start the container.
    pub mount_point: Option<String>,
}

/// The findings of a deploy that explain a service's constraints. A node that ignores them obeys the constraints all
/// the same, and takes memory for data.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MountFindings {
    /// The host's own folder for which the service has a constraint on the host's name.
    pub own_path: Option<String>,
    /// The volumes and folders that lie in memory, as the constraints name them. A folder that is missing at a start is
    /// created with the given owner, or else by the engine.
    pub memory: BTreeMap<String, Option<FolderOwner>>,
}

/// The owner and the permissions of a folder.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FolderOwner {
    /// The id of the user.
    pub uid: u32,
    /// The id of the group.
    pub gid: u32,
    /// The permissions, as in chmod(2).
    pub mode: u32,
}

/// A volume of an engine.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Volume {
    /// The name, which [`VolumeName::resolve`] resolves. `None` for an unnamed volume ([`DataOwner::Volume`]).
    pub name: Option<String>,
    /// True if the volume is created outside dunlin. A host without it does not start the container.
    pub external: bool,
    /// True if the image's files at the mount path are not copied into a new volume.
    pub no_copy: bool,
    /// The volume driver. `None` means the engine's own.
    pub driver: Option<String>,
    /// The options that the driver gets when it creates the volume.
    pub options: BTreeMap<String, String>,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
}
