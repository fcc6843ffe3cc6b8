//! The rules for a path that the nodes have already: it gets a home if a single replica writes to it, and it has to be
//! mounted wherever the service runs if it is mounted now.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Constraint, HostPathFacts, Service, ServiceName, VolumeName};

use super::{Rules, Treatment};
use crate::contract::paths::Kind;
use crate::data::deploy::Obstacle;
use crate::data::deploy::holders::sole_holder;
use crate::data::deploy::host_paths::{PathOwner, find_pin};
use crate::view::mounts::{binds, is_listed_cache};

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
        let is_local = !holders.is_empty() && !self.is_on_network(path);

        usage.has_single_writer
            && !usage.has_replicated_writer
            && belongs_to_service
            && is_local
            && !self.may_run_apart(path)
            && holders.iter().all(|(_, found)| found.kind != Kind::Special)
    }

    /// True if a node has the path on a network file system. A bare mount point does not undo an earlier finding.
    pub(in crate::data::deploy) fn is_on_network(&self, path: &str) -> bool {
        self.before.facts.get(path).is_some_and(|facts| facts.is_on_network)
            || self.holders(path).iter().any(|(_, found)| found.is_on_network == Some(true))
    }

    /// The services of the deploy that mount a path, apart from global ones. Each comes with whether it writes there.
    pub(super) fn list_users<'a>(
        &'a self,
        path: &'a str,
    ) -> impl Iterator<Item = (&'a ServiceName, &'a Service, bool)> {
        let placed = self.deploy.services.iter().filter(|(_, service)| !service.mode.is_global());
        placed.filter_map(move |(name, service)| {
            let mounts = binds(&service.spec).filter(|(other, ..)| other == path);
            Some((name, service, mounts.map(|(.., mount)| !mount.read_only).max()?))
        })
    }

    /// The deployed services that mount a path without a home, and are to write to it.
    fn list_earlier_writers<'a>(&'a self, path: &'a str) -> impl Iterator<Item = &'a ServiceName> {
        let writers = self.list_users(path).filter(|(.., is_writer)| *is_writer).map(|(name, ..)| name);
        writers.filter(move |name| {
            let before = self.cluster.in_force.get(*name);
            before.is_some_and(|it| binds(&it.spec).any(|(other, ..)| other == path)) && !self.before.has_home(path)
        })
    }

    /// True if the services that mount a path have different constraints, as the members of a database cluster do.
    pub(super) fn may_run_apart(&self, path: &str) -> bool {
        let mut rules: Vec<Vec<&Constraint>> = Vec::new();
        for (_, service, _) in self.list_users(path) {
            rules.push(service.spec.constraints.iter().filter(|constraint| constraint.data().is_none()).collect());
        }
        rules.retain(|constraints| !constraints.is_empty());
        rules.windows(2).any(|pair| pair[0] != pair[1])
    }

    /// The node on which all deployed writers of a path run.
    pub(super) fn find_writing_node(&self, path: &str) -> Option<NodeId> {
        let nodes: BTreeSet<_> = self.list_earlier_writers(path).map(|name| self.cluster.runs_on.get(name)).collect();
        if nodes.len() == 1 { nodes.into_iter().next()?.copied() } else { None }
    }

    /// True if another stack's deploy has given a path its home, and this stack means the path on another node.
    pub(super) fn has_foreign_home(&self, path: &str) -> bool {
        let Some(home) = self.cluster.home_of(path) else { return false };
        let is_absolute = self.deploy.paths.get(path).is_some_and(|local| !local.usage.is_beside);
        if !is_absolute || home.stack.as_ref().is_none_or(|it| *it == self.deploy.stack) || self.before.has_home(path) {
            return false;
        }

        let is_deployed = self.list_earlier_writers(path).next().is_some();
        let mut pins = self.list_users(path).filter_map(|(_, service, _)| find_pin(service));
        (is_deployed && self.find_writing_node(path) != Some(home.node))
            || pins.any(|pin| !pin.eq_ignore_ascii_case(&self.cluster.name(home.node)) && pin != home.node.to_string())
    }

    /// Chooses the home of an absolute path among the nodes that have it. None leaves that to placement.
    pub(super) fn choose_home(&self, path: &str) -> Result<Option<NodeId>, Obstacle> {
        let holders = self.holders(path);
        let name = VolumeName(path.to_string());
        let answers = self.survey.values().filter(|report| report.findings.contains_key(&name)).count();
        if answers < self.cluster.nodes.len() && holders.iter().all(|(_, found)| !found.has_content()) {
            // A silent node may have the data. The deploy warns of that.
            return Ok(None);
        }

        let sole = sole_holder(&name, self.cluster, self.survey);
        let is_constrained = self.usage_of(path).is_constrained;
        if holders.len() == 1 || holders.len() < self.cluster.nodes.len() {
            // The operator may have set the owner of an empty folder.
            let prepared = if is_constrained { None } else { holders.first().map(|(node, _)| *node) };
            return Ok(sole?.or(prepared));
        }

        let are_filled = holders.iter().all(|(_, found)| found.has_content() && found.moved_note.is_none());
        if are_filled && (sole.is_ok() || self.usage_of(path).is_pinned) { Ok(None) } else { sole }
    }

    /// True if some service lists its mount of a path as a cache.
    pub(super) fn is_listed_as_cache(&self, path: &str) -> bool {
        self.deploy.services.values().any(|service| {
            let spec = &service.spec;
            binds(spec).any(|(other, _, mount)| other == path && is_listed_cache(&spec.caches, &mount.target))
        })
    }

    /// The single files that are listed as caches. A host that lacks one must not create a folder in its place.
    pub(in crate::data::deploy) fn list_cache_files(&self) -> BTreeSet<String> {
        self.usage.keys().filter(|path| self.is_listed_as_cache(path) && self.is_file(path)).cloned().collect_set()
    }

    /// True if a path is a single file. If no host shows the path, the finding of the last deploy stands.
    fn is_file(&self, path: &str) -> bool {
        // An engine leaves an empty folder on a host that lacked the file.
        let on_nodes = self.holders(path).iter().map(|(_, found)| found.kind).max_by_key(|kind| *kind == Kind::File);
        if let Some(kind) = on_nodes.or_else(|| self.deploy.paths.get(path).and_then(super::kind)) {
            return kind == Kind::File;
        }
        let mut mounts = self.cluster.in_force.values().flat_map(|service| binds(&service.spec));
        self.before.has_home(path) && mounts.any(|(other, host, _)| other == path && !host.create)
    }

    /// The facts about each path that the specifications have to remember.
    pub(in crate::data::deploy) fn list_facts(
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
                let is_on_network = self.is_on_network(path);
                // A folder that each host fills by itself may rightly be empty, and on any disk.
                if self.usage_of(path).is_written && !is_shared && !is_on_network {
                    return Some(HostPathFacts::default());
                }
                Some(HostPathFacts { is_shared, is_on_network, mount_point })
            }
            // Data below a mount point is missing without its disk, and that is refused anyway.
            Treatment::Data { .. } | Treatment::NewData { .. } => {
                Some(HostPathFacts { mount_point: mount_point.filter(|it| it == path), ..HostPathFacts::default() })
            }
            Treatment::Created { .. } | Treatment::Copied(_) => None,
        }
    }
}
