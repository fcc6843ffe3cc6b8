//! The rules for a path that the nodes have already: it gets a home if a single replica writes to it, and it has to be
//! mounted wherever the service runs if it is mounted now.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{HostPathFacts, Service, VolumeName};

use super::{Rules, Treatment};
use crate::storage::Obstacle;
use crate::storage::facts::Kind;
use crate::storage::holders::sole_holder;
use crate::storage::host_paths::PathOwner;
use crate::storage::mounts::binds;

impl Rules<'_> {
    /// True for a local file or folder that exists, and to which only single replicas write.
    pub(super) fn needs_home(&self, path: &str) -> bool {
        let usage = self.usage_of(path);
        let holders = self.holders(path);
        let belongs_to_service = match PathOwner::of(path) {
            PathOwner::Service => true,
            PathOwner::Unknown => holders.iter().all(|(_, found)| found.kind == Kind::EmptyFolder),
            PathOwner::System | PathOwner::Several => false,
        };
        // A node of version 0.3.0 does not say whether the path is local.
        let is_local = holders.iter().any(|(_, found)| found.is_on_network.is_some()) && !self.is_on_network(path);

        usage.has_single_writer
            && !usage.has_replicated_writer
            && belongs_to_service
            && is_local
            && holders.iter().all(|(_, found)| found.kind != Kind::Special)
    }

    /// True if a node has the path on a network file system. A bare mount point does not undo an earlier finding.
    pub(super) fn is_on_network(&self, path: &str) -> bool {
        self.before.facts.get(path).is_some_and(|facts| facts.is_on_network)
            || self.holders(path).iter().any(|(_, found)| found.is_on_network == Some(true))
    }

    /// The node on which all running services have the path that they are to write to.
    pub(super) fn find_writing_node(&self, path: &str) -> Option<NodeId> {
        let writes = |service: &Service| binds(&service.spec).any(|(other, _, it)| other == path && !it.read_only);
        let writers = self.deploy.services.iter().filter(|(_, service)| writes(service) && !service.mode.is_global());
        let running = writers.filter(|(name, _)| {
            self.cluster.in_force.get(*name).is_some_and(|before| binds(&before.spec).any(|(other, ..)| other == path))
        });

        let nodes: BTreeSet<NodeId> = running.filter_map(|(name, _)| self.cluster.runs_on.get(name).copied()).collect();
        if nodes.len() == 1 { nodes.first().copied() } else { None }
    }

    /// True if the stack uses this path on one node, and another stack's deploy has given it a home on another.
    pub(super) fn has_foreign_home(&self, path: &str) -> bool {
        self.cluster.home_of(path).is_some_and(|home| {
            home.stack.as_ref().is_some_and(|stack| *stack != self.deploy.stack)
                && self.before.own.contains(path)
                && self.find_writing_node(path).is_some_and(|node| node != home.node)
        })
    }

    /// Chooses the home of an absolute path among the nodes that have it. None leaves that to placement.
    pub(super) fn choose_home(&self, path: &str) -> Result<Option<NodeId>, Obstacle> {
        let holders = self.holders(path);
        let sole = sole_holder(&VolumeName(path.to_string()), self.cluster, self.survey);
        let is_constrained = self.usage_of(path).is_constrained;
        if holders.len() == 1 || holders.len() < self.cluster.nodes.len() {
            // The operator may have set the owner of an empty folder.
            let prepared = if is_constrained { None } else { holders.first().map(|(node, _)| *node) };
            return Ok(sole?.or(prepared));
        }

        let are_filled = holders.iter().all(|(_, found)| found.has_content() && found.moved_note.is_none());
        if are_filled && (sole.is_ok() || self.usage_of(path).is_pinned) { Ok(None) } else { sole }
    }

    /// The facts about each path that the specifications have to remember.
    pub(in crate::storage) fn list_facts(
        &self,
        treatments: &BTreeMap<String, Treatment>,
    ) -> BTreeMap<String, HostPathFacts> {
        let known = treatments.iter().filter(|(path, _)| PathOwner::of(path) != PathOwner::System);
        known.filter_map(|(path, treatment)| Some((path.clone(), self.find_facts(path, treatment)?))).collect_map()
    }

    fn find_facts(&self, path: &str, treatment: &Treatment) -> Option<HostPathFacts> {
        let local = self.deploy.paths.get(path)?;
        let before = self.before.facts.get(path);
        let holders = self.holders(path);
        let found = holders.iter().filter_map(|(_, found)| found.mount_point.clone()).max();
        let mount_point = before.and_then(|facts| facts.mount_point.clone()).or(found);

        match treatment {
            Treatment::Own => {
                let is_special = holders.iter().any(|(_, found)| found.kind == Kind::Special);
                let was_shared = holders.is_empty() && before.is_some_and(|facts| facts.is_shared);
                let is_shared = self.usage_of(path).is_written && (local.usage.is_shared || is_special || was_shared);
                Some(HostPathFacts { is_shared, is_on_network: self.is_on_network(path), mount_point })
            }
            // Data below a mount point is missing without its disk, and that is refused anyway.
            Treatment::Data { .. } | Treatment::NewData { .. } => {
                Some(HostPathFacts { mount_point: mount_point.filter(|it| it == path), ..HostPathFacts::default() })
            }
            Treatment::Created { .. } | Treatment::Copied(_) => None,
        }
    }
}
