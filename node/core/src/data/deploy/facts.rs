//! The input of a storage decision: the records, the deploying host's files, and the nodes' reports.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::hash::hash64;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{DataOwner, DriverKind, Home, NodeHeader, Service, ServiceName, StackName, VolumeName};
use serde::{Deserialize, Serialize};

use super::other_stacks::list_data_of_others;
use crate::contract::paths::{Finding, MemoryFolder};
use crate::view::View;
use crate::view::mounts::{binds, list_enclosing};

/// The maximum number of characters of a file's name that appear in the name of its copy.
const COPY_STEM: usize = 40;

/// The part of the replicated state that storage decisions need.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// The node that handles the deploy.
    pub me: NodeId,
    /// The nodes that have a container engine, with their names.
    pub nodes: BTreeMap<NodeId, String>,
    /// The headers of `nodes`, with the labels that operators have set.
    pub headers: BTreeMap<NodeId, Arc<NodeHeader>>,
    /// The members of `nodes` that are down. They are not queried.
    pub down: BTreeSet<NodeId>,
    /// The recorded homes of all stacks.
    pub homes: BTreeMap<VolumeName, Home>,
    /// The stack's unnamed volumes and changed files that are in use, or were when their services were removed.
    pub implicit: BTreeMap<DataOwner, VolumeName>,
    /// The stack's services before this deploy.
    pub in_force: BTreeMap<ServiceName, Arc<Service>>,
    /// For each service of `in_force`, the node of one started replica at the revision in force.
    pub runs_on: BTreeMap<ServiceName, NodeId>,
    /// The host paths that the services of other stacks mount for writing.
    pub written_by_others: BTreeSet<String>,
    /// The data that other stacks use, each with whether that stack can write to it.
    pub data_of_others: BTreeMap<(VolumeName, StackName), bool>,
}

impl Cluster {
    /// A cluster without nodes and records.
    #[must_use]
    pub fn empty() -> Self {
        Self {
            me: NodeId([0; 16]),
            nodes: BTreeMap::new(),
            headers: BTreeMap::new(),
            down: BTreeSet::new(),
            homes: BTreeMap::new(),
            implicit: BTreeMap::new(),
            in_force: BTreeMap::new(),
            runs_on: BTreeMap::new(),
            written_by_others: BTreeSet::new(),
            data_of_others: BTreeMap::new(),
        }
    }

    /// Reads the cluster's state from a node's view.
    #[must_use]
    pub fn of(view: &View, stack: Option<&StackName>) -> Self {
        let mut nodes = BTreeMap::new();
        let mut headers = BTreeMap::new();
        let mut down = BTreeSet::new();
        for (node, known) in view.nodes().iter() {
            let Some(header) = known.header.as_ref().filter(|header| header.drivers.contains(&DriverKind::Docker))
            else {
                continue;
            };
            nodes.insert(*node, header.name.to_string());
            headers.insert(*node, Arc::clone(header));
            if matches!(known.state, Some(MemberState::Down | MemberState::Left)) {
                down.insert(*node);
            }
        }
        let mut in_force = BTreeMap::new();
        let mut runs_on = BTreeMap::new();
        for (key, current) in stack.into_iter().flat_map(|stack| view.services_of(stack)) {
            in_force.insert(key.service.clone(), view.without_stop(key, &current.service));
            let mut up_to_date = view.of_service(key).filter(|(.., alloc)| alloc.revision == current.revision);
            if let Some((node, ..)) = up_to_date.find(|(.., alloc)| alloc.ready_once || alloc.endpoint.is_some()) {
                runs_on.insert(key.service.clone(), node);
            }
        }
        let owners = view.volumes().values().filter_map(|home| Some(&home.implicit.as_ref()?.owner));
        let implicit = owners
            .filter(|owner| Some(owner.stack()) == stack)
            .filter_map(|owner| Some((owner.clone(), view.current_data(owner)?.0.clone())))
            .collect_map();
        let others = view.services().iter().filter(|(key, _)| Some(&key.stack) != stack);
        let mounts = others.flat_map(|(_, current)| binds(&current.service.spec));
        let written_by_others = mounts.filter(|(.., mount)| !mount.read_only).map(|(path, ..)| path).collect_set();
        Self {
            me: view.me(),
            nodes,
            headers,
            down,
            homes: view.volumes().clone(),
            implicit,
            in_force,
            runs_on,
            written_by_others,
            data_of_others: stack.map(|stack| list_data_of_others(view, stack)).unwrap_or_default(),
        }
    }

    /// A node's name, or its id if it has no engine.
    pub(super) fn name(&self, node: NodeId) -> String {
        self.nodes.get(&node).cloned().unwrap_or_else(|| node.to_string())
    }

    /// The home of a volume, or that of the outermost folder which holds a path.
    pub(super) fn home_of(&self, name: &str) -> Option<&Home> {
        list_enclosing(name).find_map(|name| self.homes.get(&VolumeName(name.to_string())))
    }
}

/// A query from one node to the others about paths and volumes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Inquiry {
    /// The reason for the query.
    pub occasion: Occasion,
    /// Paths and named volumes to look for. `VOLUME/PATH` is a path inside a volume.
    pub names: BTreeSet<VolumeName>,
    /// Images whose `VOLUME` paths to look up.
    #[serde(default)]
    pub images: BTreeSet<String>,
    /// The paths that get a new writer. The report says which of them are in use under an earlier name.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub written: BTreeSet<String>,
    /// The folders of which the report says whether they lie in memory.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub folders: BTreeSet<String>,
}

/// The reason for an [`Inquiry`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Occasion {
    /// This stack is being deployed. The report includes the stack's Docker Compose containers.
    Deploy(StackName),
    /// The queried node becomes the home of the paths and volumes.
    NewHome {
        /// True if the operator asserts that the data is complete. If false, no replica starts while something writes
        /// to the data.
        is_complete: bool,
        /// True if they had a home before, so that an empty copy is probably a failed restore.
        #[serde(default)]
        had_data: bool,
    },
}

/// One node's answer to an [`Inquiry`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// The finding for each name, or none if it is missing. A name that the node cannot inspect is omitted.
    pub findings: BTreeMap<VolumeName, Option<Finding>>,
    /// The running containers that dunlin did not start, if they belong to the stack's Compose project or write to a
    /// queried path or volume.
    pub containers: Vec<Container>,
    /// The `VOLUME` paths of each queried image that the node has.
    #[serde(default)]
    pub image_volumes: BTreeMap<String, BTreeSet<String>>,
    /// The writers that have one of [`Inquiry::written`] under an earlier name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub renamed: Vec<RenamedMount>,
    /// The answer for each of [`Inquiry::folders`]: none for a file, and for a folder on a disk. Version 0.5.0 gives no
    /// answers, so its folders count as data.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub memory: BTreeMap<String, Option<MemoryFolder>>,
    /// True if the node knows that a container writes to the folder behind a volume with `o: bind`. Version 0.5.0 does
    /// not, and would copy such a folder as if no container wrote to it.
    #[serde(default)]
    pub knows_bound_volumes: bool,
}

/// A writable mount of a running container, whose source has been renamed since the container started.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RenamedMount {
    /// The queried path. It is the mounted file or folder, holds it, or lies in it.
    pub path: String,
    /// The mount's source before the rename.
    pub source: String,
    /// The container's name.
    pub container: String,
    /// The container's stack, if dunlin has started it.
    pub stack: Option<String>,
}

/// The reports of the nodes that answered.
pub type Survey = BTreeMap<NodeId, Report>;

/// A running container that dunlin did not start.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Container {
    /// Its name.
    pub name: String,
    /// True if Docker Compose started the container for a project with the stack's name.
    pub is_of_project: bool,
    /// The queried paths and volumes that the container mounts for writing.
    pub writes: BTreeSet<VolumeName>,
    /// The queried paths that lie in a folder which the container mounts for writing.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub writes_around: BTreeSet<VolumeName>,
}

/// Builds a file name for a copy of a shipped file, from a hash of `target` and its last component.
#[must_use]
pub fn copy_name(target: &str) -> String {
    let stem = target.rsplit('/').next().unwrap_or_default().chars();
    let stem: String = stem.filter(|c| c.is_ascii_alphanumeric() || "._-".contains(*c)).take(COPY_STEM).collect();
    format!("{:016x}-{stem}", hash64(target.as_bytes()))
}

/// A volume or folder that already exists on a node, which becomes its home.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FoundHome {
    /// Its name.
    pub volume: VolumeName,
    /// The node that has it.
    pub node: NodeId,
    /// The stack whose `dunlin rm --volumes` removes the volume or folder. `None` for an external volume.
    pub stack: Option<StackName>,
    /// False for an empty folder, on which no program has worked yet.
    pub may_have_data: bool,
}
