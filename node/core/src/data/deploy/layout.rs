//! Computes what a container finds at each path: its own mounts, those of `volumes_from`, and its unnamed volumes.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::model::{ContainerOption, DataOwner, Peer, ServiceName, ServiceSpec, StackName};

use super::facts::Cluster;
use crate::view::mounts::{is_within, mounts_implicitly, name_source, normalize};

/// The mounts of a service's container, by [`normalize`]d target.
#[derive(Debug, Default)]
pub(super) struct Layout(pub(super) BTreeMap<String, Source>);

/// The source that is mounted at a target.
#[derive(Clone, Debug)]
pub(super) struct Source {
    /// A host path, or a volume's name with an optional path inside it. `None` for memory, and for an unnamed volume
    /// without data.
    pub(super) name: Option<String>,
    /// True if the container may write to it.
    pub(super) is_writable: bool,
    /// True for the service's own unnamed volume or shipped file.
    pub(super) is_implicit: bool,
}

/// The services of a stack, before or after a deploy.
pub(super) struct Stack<'a> {
    pub(super) name: &'a StackName,
    pub(super) specs: BTreeMap<&'a ServiceName, &'a ServiceSpec>,
    pub(super) cluster: &'a Cluster,
}

impl Stack<'_> {
    pub(super) fn layout_of(&self, service: &ServiceName) -> Layout {
        self.collect(service, &mut BTreeSet::new())
    }

    /// `visited` ends a cycle of `volumes_from`. Such a deploy is refused later.
    fn collect(&self, service: &ServiceName, visited: &mut BTreeSet<ServiceName>) -> Layout {
        let mut layout = Layout::default();
        let Some(spec) = self.specs.get(service).filter(|_| visited.insert(service.clone())) else { return layout };
        let mut subpaths = &BTreeMap::new();
        let mut memory = Vec::new();
        for option in spec.workload.options() {
            match option {
                ContainerOption::VolumesFrom(peers) => {
                    for from in peers {
                        let Peer::Service(peer) = &from.peer else { continue };
                        for (target, source) in self.collect(peer, visited).0 {
                            let is_writable = source.is_writable && !from.read_only;
                            layout.0.insert(target, Source { is_writable, is_implicit: false, ..source });
                        }
                    }
                }
                ContainerOption::Subpaths(all) => subpaths = all,
                ContainerOption::Tmpfs(paths) => memory.extend(paths.keys()),
                _ => {}
            }
        }
        for target in memory {
            layout.0.insert(normalize(target), Source { name: None, is_writable: true, is_implicit: false });
        }
        for mount in spec.workload.mounts() {
            let name = name_source(mount, self.name).map(|source| source.0);
            let is_implicit = spec
                .workload
                .shipments()
                .iter()
                .any(|file| Some(&file.source) == name.as_ref() && file.tree.as_file().is_some());
            let subpath = subpaths.get(&mount.target).map(|subpath| normalize(subpath)).unwrap_or_default();
            let name = name.map(|name| name + &subpath);
            layout.0.insert(normalize(&mount.target), Source { name, is_writable: !mount.read_only, is_implicit });
        }
        for (owner, volume) in &self.cluster.implicit {
            if let DataOwner::Volume { replica, target } = owner
                && replica.service.service == *service
                && mounts_implicitly(spec, owner)
            {
                layout.0.insert(
                    target.clone(),
                    Source { name: Some(volume.0.clone()), is_writable: true, is_implicit: true },
                );
            }
        }
        layout
    }
}

impl Layout {
    /// The innermost mount that holds a path of the container, with its target.
    pub(super) fn mount_of(&self, path: &str) -> Option<(&String, &Source)> {
        self.0.iter().rfind(|(target, _)| is_within(path, target))
    }

    /// The path of the container at which it may write to a named volume or a host path.
    pub(super) fn find_target(&self, name: &str) -> Option<String> {
        let mounts = self.0.iter().filter(|(_, source)| source.is_writable && !source.is_implicit);
        let mut paths = mounts
            .filter_map(|(target, source)| Some(format!("{target}{}", name.strip_prefix(source.name.as_ref()?)?)));
        paths.find(|path| self.find(path).as_deref() == Some(name))
    }

    /// Resolves a path in the container to the name of its mount's source, followed by the path inside that mount.
    pub(super) fn find(&self, path: &str) -> Option<String> {
        let (target, source) = self.mount_of(path)?;
        Some(format!("{}{}", source.name.as_ref()?, path.strip_prefix(target.as_str())?))
    }
}
