//! Recovers the last deploy's decisions from the deployed services. The next deploy keeps these decisions regardless of
//! what is on the disks. Otherwise it would mistake a folder that dunlin created for one that the user provided.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};

use dunlin_gossip::model::{Constraint, FileTree, FolderOwner, HostPathFacts, Purpose, Service};

use super::facts::Cluster;
use crate::view::mounts::{binds, list_enclosing};

/// The decisions of the last deploy, by path.
#[derive(Debug, Default)]
pub(super) struct LastDeploy<'a> {
    /// Folders that have a home, or get one at their first start.
    pub(super) data: BTreeSet<String>,
    /// Paths whose content was shipped as a copy.
    pub(super) copies: BTreeMap<&'a str, &'a FileTree>,
    /// Folders whose initial content (the seed) was shipped.
    pub(super) seeds: BTreeMap<&'a str, &'a FileTree>,
    /// Paths that each node creates for itself.
    pub(super) created: BTreeSet<String>,
    /// Paths that each node must already have, and that a started replica has mounted.
    pub(super) own: BTreeSet<String>,
    /// The findings about shares, disks and sockets.
    pub(super) facts: BTreeMap<&'a str, &'a HostPathFacts>,
    /// The volumes and folders in memory, as specifications name them.
    pub(super) memory: BTreeMap<&'a str, Option<FolderOwner>>,
}

impl<'a> LastDeploy<'a> {
    pub(super) fn of(cluster: &'a Cluster) -> Self {
        let mut before = Self::default();
        for service in cluster.in_force.values() {
            before.data.extend(data_folders(service).map(ToString::to_string));
            before.facts.extend(service.spec.host_paths.iter().map(|(path, facts)| (path.as_str(), facts)));
            let memory = &service.spec.mount_findings.memory;
            before.memory.extend(memory.iter().map(|(name, owner)| (name.as_str(), *owner)));
            for shipment in service.spec.workload.shipments() {
                let trees = match shipment.purpose {
                    Purpose::Copy => &mut before.copies,
                    Purpose::Seed => &mut before.seeds,
                };
                trees.insert(&shipment.source, &shipment.tree);
            }
        }
        for (name, service) in &cluster.in_force {
            for (path, host, _) in binds(&service.spec) {
                if before.copies.contains_key(path.as_str()) || before.has_home(&path) {
                    continue;
                }
                if host.create {
                    before.created.insert(path);
                } else if cluster.runs_on.contains_key(name) {
                    before.own.insert(path);
                }
            }
        }
        before
    }

    /// True if a path is, or lies in, a folder that has a home or gets one at its first start.
    pub(super) fn has_home(&self, path: &str) -> bool {
        list_enclosing(path).any(|folder| self.data.contains(folder))
    }
}

fn data_folders(service: &Service) -> impl Iterator<Item = &str> {
    service.spec.constraints.iter().filter_map(Constraint::data).filter(|name| name.starts_with('/'))
}
