//! The messages between the core and the drivers about mounts that become data when a container writes to them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::model::{AllocId, DataOwner, ServiceKey, VolumeName};
use dunlin_gossip::time::Wall;

/// The facts that a driver needs for the mounts that become data when a container writes to them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ImplicitMounts {
    /// The data that the replica already has on this node.
    pub recorded: BTreeMap<DataOwner, VolumeName>,
    /// The sources of the shipped files that some service of the stack may write to. The stack's containers on this
    /// node mount one copy of each.
    pub written_files: BTreeSet<String>,
    /// The writable host paths that lie in a folder of the container's own, by their targets.
    pub written_paths: BTreeMap<String, WrittenPath>,
    /// The sources of the shipments that follow an original. Each has the original's path if this host has it.
    pub originals: BTreeMap<String, Option<String>>,
    /// The service's [`caches`](dunlin_gossip::model::ServiceSpec::caches).
    pub caches: Vec<String>,
    /// True for a job. Its unnamed volumes end with its allocation.
    pub is_job: bool,
}

/// A host path that may be an SQLite database, whose journal then needs a volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WrittenPath {
    /// The path in the specification.
    pub source: String,
    /// Whether it has a home.
    pub role: PathRole,
}

impl WrittenPath {
    /// The last part of its path.
    #[must_use]
    pub fn name(&self) -> &str {
        self.source.rsplit('/').next().unwrap_or_default()
    }
}

/// The relation of a mounted path to the homes. The journal of a database gets a home together with that database.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PathRole {
    /// It has a home.
    Data,
    /// It gets a home with its first write.
    Shipped,
    /// Each node has its own.
    OfHost,
}

/// An unnamed volume or a copy of a shipped file that a container has written to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WrittenData {
    /// The volume's name, or the copy's path.
    pub volume: VolumeName,
    /// The mount that it was created for.
    pub origin: DataOrigin,
    /// The allocation that mounted it last, if known.
    pub alloc: Option<AllocId>,
    /// Set if no agent saw the first write, because the host was down or ran version 0.2.0. The data exists since this
    /// time at the latest.
    pub since: Option<Wall>,
}

/// The mount for which a driver created a volume or a copy.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub enum DataOrigin {
    /// This mount.
    Owner(DataOwner),
    /// Version 0.2.0 made the copy for a mount of this service. The path ends in that mount's
    /// [`copy_name`](crate::data::deploy::copy_name).
    EarlierCopy(ServiceKey),
}
