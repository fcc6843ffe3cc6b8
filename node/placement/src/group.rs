//! Keeps the services of a stack that talk through their host on one node.
//!
//! No member leads, so any of them can start first, stop or fail. The caller says which nodes the group may use, and
//! the first member that a plan assigns chooses among them for all.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Service, ServiceKey, ServiceSpec, VolumeName};

use super::filter::Misfit;
use super::ports::find_exclusive_port;

/// The label of a service that talks through its host. A Compose file cannot set it.
pub const TOGETHER: &str = "dunlin.together";

/// True if a service talks to others of its stack through their host.
#[must_use]
pub fn talks_through_host(spec: &ServiceSpec) -> bool {
    spec.labels.contains_key(TOGETHER)
}

/// True if a service must stay with its group, and its ports leave no room there for a second revision.
#[must_use]
pub fn is_bound_to_group(Service { mode, spec }: &Service) -> bool {
    let has_own_ports = spec.workload.is_on_host_network() || find_exclusive_port(spec).is_some();
    talks_through_host(spec) && mode.count() == Some(1) && has_own_ports
}

/// Services that run on one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Group {
    /// The services, at least two. Each has one replica.
    pub members: Vec<ServiceKey>,
    /// The volumes and folders of all members.
    pub volumes: Vec<VolumeName>,
    /// The nodes that the members may use.
    pub nodes: BTreeSet<NodeId>,
}

impl Group {
    /// Why a member cannot be on a node, if the group may not use that node.
    pub(super) fn misfit(&self, member: &ServiceKey, node: NodeId) -> Option<Misfit> {
        let other = self.members.iter().find(|other| *other != member)?;
        (!self.nodes.contains(&node)).then(|| Misfit::AffinityUnmet(other.clone()))
    }
}
