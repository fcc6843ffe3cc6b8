//! Volumes: what a container has at paths of its own, and where the data of those is that outlive it.
//!
//! Two things are said of a named volume. To the engine: mount it ([`Mount`]). To placement: be where its data is, which is a
//! constraint like others ([`Constraint::on_data`]). What an engine finds on every node (a file server's folder) has no such
//! constraint, and what the simulator runs has no engine.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use core::cmp::Ordering;
use core::fmt;

use serde::{Deserialize, Serialize};

use super::{Constraint, ConstraintOp, ContainerOption, NodeName, ServiceSpec, StackName, Workload};
use crate::hlc::Hlc;
use crate::id::NodeId;
use crate::limits::MAX_FOLDER;

/// Before a volume's name in the attribute of a constraint.
const DATA_OF: &str = "volume.";

/// A named volume, as engines call it. No name that is valid for them begins with `_`: in a specification that stands for one of
/// its own stack, whose name comes first. A name that begins with `/` is a folder of a host, which has a home as a volume does.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct VolumeName(pub String);

impl VolumeName {
    /// The volume that is meant where a service of this stack says so.
    #[must_use]
    pub fn meant(text: &str, stack: &StackName) -> Self {
        let stack = if text.starts_with('_') { stack.as_str() } else { "" };
        Self(alloc::format!("{stack}{text}"))
    }

    /// True for a name that engines take, and for an absolute path that fits into the key of a record.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let is_name = self.0.starts_with(|c: char| c.is_ascii_alphanumeric())
            && self.0.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.' | b'-'));
        (is_name || self.is_folder()) && self.0.len() <= MAX_FOLDER
    }

    /// The name as messages have it: `volume shop_data`, or a folder's path alone.
    #[must_use]
    pub fn described(&self) -> String {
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

/// The value of a volume's register: the node that has its data. Of several that were written at the same time the
/// least is in force: one with data, and of these the first, with which most was done.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Home {
    /// Since when.
    pub since: Hlc,
    /// Who.
    pub node: NodeId,
    /// The stack that made it; none: it was there before. The services that mount it may be gone.
    pub stack: Option<StackName>,
    /// Nothing that mounts it has started there yet, so that no data would be lost with it.
    pub vacant: bool,
    /// What that node was called then. Once it does not belong any more, nothing else tells.
    pub name: Option<NodeName>,
}

impl Ord for Home {
    fn cmp(&self, other: &Self) -> Ordering {
        let key = |home: &Self| (home.vacant, home.since, home.node);
        key(self).cmp(&key(other)).then_with(|| (&self.stack, &self.name).cmp(&(&other.stack, &other.name)))
    }
}

impl PartialOrd for Home {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Constraint {
    /// Where the data of a volume is, or anywhere as long as there is none.
    #[must_use]
    pub fn on_data(volume: &str) -> Self {
        let attribute = alloc::format!("{DATA_OF}{volume}");
        Self { attribute, op: ConstraintOp::Equal, value: "here".to_string() }
    }

    /// The volume whose data has to be there, as the specification calls it.
    #[must_use]
    pub fn data(&self) -> Option<&str> {
        self.attribute.strip_prefix(DATA_OF)
    }
}

impl ServiceSpec {
    /// The volumes whose data has to be where its replicas are, if it is one of this stack.
    pub fn data<'a>(&'a self, stack: &'a StackName) -> impl Iterator<Item = VolumeName> {
        self.constraints.iter().filter_map(Constraint::data).map(move |volume| VolumeName::meant(volume, stack))
    }

    /// The mounted volumes that somebody else creates.
    pub fn external_volumes<'a>(&'a self, stack: &'a StackName) -> impl Iterator<Item = VolumeName> {
        self.workload.mounts().iter().filter_map(|mount| match &mount.source {
            MountSource::Volume(Volume { name: Some(name), external: true, .. }) => {
                Some(VolumeName::meant(name, stack))
            }
            MountSource::Host(_) | MountSource::Volume(_) | MountSource::Memory { .. } => None,
        })
    }

    /// The home of a volume that nobody had before one of its replicas, if it is one of this stack.
    #[must_use]
    pub fn home(&self, stack: &StackName, volume: &VolumeName, since: Hlc, node: NodeId) -> Home {
        let is_made = !self.external_volumes(stack).any(|external| external == *volume);
        let stack = is_made.then(|| stack.clone());
        Home { since, node, stack, vacant: false, name: None }
    }
}

impl Workload {
    /// What a container has at paths of its own.
    #[must_use]
    pub fn mounts(&self) -> &[Mount] {
        let Self::Docker(image) = self else { return &[] };
        let mounts = image.options.iter().find_map(|option| match option {
            ContainerOption::Mounts(mounts) => Some(mounts.as_slice()),
            _ => None,
        });
        mounts.unwrap_or_default()
    }

    /// The mounts of a container, to be changed in place.
    pub fn mounts_mut(&mut self) -> &mut [Mount] {
        let Self::Docker(image) = self else { return &mut [] };
        let mounts = image.options.iter_mut().find_map(|option| match option {
            ContainerOption::Mounts(mounts) => Some(mounts.as_mut_slice()),
            _ => None,
        });
        mounts.unwrap_or_default()
    }
}

/// Something that a container has at a path of its own.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Mount {
    /// The path.
    pub target: String,
    /// Nothing can be written there.
    pub read_only: bool,
    /// What it has there.
    pub source: MountSource,
}

/// What a container has at a path.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MountSource {
    /// A file or folder of its host.
    Host(HostPath),
    /// A volume.
    Volume(Volume),
    /// Memory: so many bytes, with these permissions. Zero leaves either to the engine.
    Memory {
        /// At most.
        bytes: u64,
        /// As chmod(2) has them.
        mode: u32,
    },
}

/// A file or folder of a host.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HostPath {
    /// Where.
    pub path: String,
    /// A folder is made of it where it is missing. Else a host without it does not start the container.
    pub create: bool,
    /// Whether mounts on one side are seen on the other, in the words of mount(8); empty: the engine's own choice.
    pub propagation: String,
    /// `z` or `Z`: it gets a label of SELinux by which containers, or this one alone, may use it; empty: it keeps its own.
    pub relabel: String,
}

/// A volume of an engine.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Volume {
    /// What it is called, as [`VolumeName::meant`] reads it; none: it goes with its container.
    pub name: Option<String>,
    /// Somebody else makes it. A host without it does not start the container.
    pub external: bool,
    /// What the image has at the path is not copied into a new one.
    pub no_copy: bool,
    /// Who keeps it; none: the engine itself.
    pub driver: Option<String>,
    /// What is said to the driver when it is made.
    pub options: BTreeMap<String, String>,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
}
