//! Tracks the home of each named volume.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Home, MountSource, ReplicaKey, Service, ServiceKey, ServiceSpec, StackName, VolumeName};
use dunlin_gossip::state::State;
use dunlin_gossip::wire::{Record, RecordId};
use dunlin_placement as placement;
use dunlin_placement::{Homes, Misfit};

use super::apply::Change;
use super::headers::live_headers;
use super::mounts::{find_bound_path, is_within};
use super::{InForce, View};

/// The volumes that specifications name, in both directions.
#[derive(Clone, Debug, Default)]
pub(super) struct MountIndex {
    volumes: BTreeMap<ServiceKey, Vec<VolumeName>>,
    users: BTreeMap<VolumeName, BTreeSet<ServiceKey>>,
}

impl View {
    pub(super) fn index_mounts(&mut self, service: &ServiceKey) {
        let specs = self.services.get(service).into_iter().map(|current| &current.service.spec);
        let volumes: Vec<VolumeName> = specs.flat_map(|spec| spec.data(&service.stack)).collect();
        if self.mounted.volumes.get(service).map_or(&[][..], Vec::as_slice) == volumes {
            return;
        }

        let index = Arc::make_mut(&mut self.mounted);
        for volume in index.volumes.remove(service).unwrap_or_default() {
            let Some(users) = index.users.get_mut(&volume) else { continue };
            users.remove(service);
            if users.is_empty() {
                index.users.remove(&volume);
            }
        }
        for volume in volumes {
            index.users.entry(volume.clone()).or_default().insert(service.clone());
            index.volumes.entry(service.clone()).or_default().push(volume);
        }
    }

    /// The volumes that have a home.
    #[must_use]
    pub const fn volumes(&self) -> &BTreeMap<VolumeName, Home> {
        &self.volumes
    }

    /// The volumes whose home is a node.
    pub fn volumes_on(&self, node: NodeId) -> impl Iterator<Item = (&VolumeName, &Home)> {
        let entries = self.volumes_by_node.range((node, VolumeName(String::new()))..);
        entries.take_while(move |(home, _)| *home == node).filter_map(|(_, name)| self.volumes.get_key_value(name))
    }

    /// The volumes, folders and files on this node to which a deployed service may write.
    #[must_use]
    pub fn list_written_here(&self) -> BTreeSet<VolumeName> {
        let mut written = BTreeSet::new();
        for (key, current, volumes) in self.mounts() {
            let Service { mode, spec } = &*current.service;
            for volume in volumes {
                let is_here = match self.volumes.get(&volume) {
                    Some(home) if home.node == self.me() => true,
                    // A global service has its volumes on each node, and its folders are the host's.
                    Some(_) | None => mode.is_global() && !volume.is_folder(),
                };
                if is_here && !is_only_read(&volume, &key.stack, spec) {
                    written.insert(volume);
                }
            }
        }
        let homes = self.volumes_on(self.me()).map(|(volume, _)| volume);
        written.extend(homes.filter(|volume| self.implicit_users(volume).next().is_some()).cloned());
        written
    }

    /// The homes that have no data yet.
    pub(crate) fn vacant_homes(&self) -> impl Iterator<Item = (&VolumeName, &Home)> {
        self.vacant.iter().filter_map(|name| self.volumes.get_key_value(name))
    }

    /// The node that has the data of a replica, and so is the only one that can run it.
    #[must_use]
    pub fn find_data_home(&self, replica: &ReplicaKey, spec: &ServiceSpec) -> Option<NodeId> {
        let mut homes = placement::required_volumes(replica, spec).filter_map(|name| self.volumes.get(&name));
        homes.find(|home| !home.vacant).map(|home| home.node)
    }

    /// The services that mount a volume, including global services, which have a copy on each node.
    pub fn services_mounting<'a>(&'a self, volume: &'a VolumeName) -> impl Iterator<Item = &'a ServiceKey> {
        let by_name = self.mounted.users.get(volume).into_iter().flatten();
        by_name.chain(self.implicit_users(volume))
    }

    /// The services that mount a volume or file as their implicit data.
    pub(crate) fn implicit_users<'a>(&'a self, volume: &VolumeName) -> impl Iterator<Item = &'a ServiceKey> + use<'a> {
        let owned = self.volumes.get(volume).and_then(|home| Some((&home.implicit.as_ref()?.owner, home)));
        owned.into_iter().flat_map(move |(owner, home)| {
            self.services_owning(owner).filter(move |service| self.uses_implicit(service, owner, home))
        })
    }

    /// The services with volumes, each with those that its specification names.
    pub(crate) fn mounts(&self) -> impl Iterator<Item = (&ServiceKey, &InForce, Vec<VolumeName>)> {
        self.mounts_where(|_| true)
    }

    /// Those of [`Self::mounts`] whose volumes pass a test, which spares the others a lookup and a clone.
    pub(crate) fn mounts_where(
        &self,
        is_wanted: impl Fn(&[VolumeName]) -> bool,
    ) -> impl Iterator<Item = (&ServiceKey, &InForce, Vec<VolumeName>)> {
        let wanted = self.mounted.volumes.iter().filter(move |(_, volumes)| is_wanted(volumes));
        wanted.filter_map(|(key, volumes)| Some((key, self.services.get(key)?, volumes.clone())))
    }

    /// The volumes, folders and files that tie a service to their homes, unless it is global.
    pub(crate) fn ties(&self, service: &ServiceKey, spec: &ServiceSpec) -> Vec<VolumeName> {
        spec.data(&service.stack).chain(self.implicit_ties(service, spec)).collect()
    }

    /// The volume homes in the form that placement needs.
    pub(crate) fn homes(&self) -> Homes {
        let located =
            self.volumes.iter().filter_map(|(name, home)| Some((name.clone(), self.locate_home(name, home)?)));
        let mut at: BTreeMap<VolumeName, NodeId> = located.collect();
        at.extend(self.locate_new_volumes_of_tied(&at));
        let tied =
            self.mounts_where(|volumes| volumes.len() > 1).filter(|(_, current, _)| !current.service.mode.is_global());
        let mut tied: Vec<Vec<VolumeName>> = tied.map(|(.., volumes)| volumes).collect();
        let mut implicit = BTreeMap::new();
        for service in self.services_with_implicit_data() {
            let Some(current) = self.services.get(service) else { continue };
            let volumes = self.implicit_ties(service, &current.service.spec);
            if !volumes.is_empty() {
                tied.push(self.ties(service, &current.service.spec));
                implicit.insert(service.clone(), volumes);
            }
        }
        let mut of_users = self.volumes_of_users();
        // A peer with its own volumes stays at their home. Volumes without a home follow the rest of the group.
        of_users.retain(|peer, volumes| {
            let own = self.services.get(peer).into_iter().flat_map(|current| self.ties(peer, &current.service.spec));
            let group: Vec<VolumeName> = own.chain(volumes.iter().cloned()).collect();
            let has_own = group.len() > volumes.len();
            tied.push(group);
            !has_own
        });
        let groups = self.groups();
        tied.extend(groups.values().map(|group| group.volumes.clone()));
        let homes = Homes::new(at, tied).with_peers(of_users).with_implicit_data(implicit, self.preferred_nodes());
        let homes = homes.with_stopped(self.locate_stopped_containers());
        let new_folders = self.new_folders();
        homes.with_stacks(self.locate_growing_stacks(&new_folders)).with_new_folders(new_folders).with_groups(groups)
    }

    /// The volumes that are not `located` yet, and that a service needs on the host whose own folder it mounts. Another
    /// service must not create them elsewhere.
    fn locate_new_volumes_of_tied(&self, located: &BTreeMap<VolumeName, NodeId>) -> Vec<(VolumeName, NodeId)> {
        let is_new = |name: &VolumeName| !located.contains_key(name);
        let mut found = Vec::new();
        for (_, current, volumes) in self.mounts_where(|volumes| volumes.iter().any(is_new)) {
            let Some((tie, _)) = current.service.spec.host_tie() else { continue };
            let Some((node, _)) = live_headers(self).find(|(_, it)| it.name.as_str() == tie.value) else { continue };
            found.extend(volumes.into_iter().filter(is_new).map(|name| (name, node)));
        }
        found
    }

    /// The stacks that mount data without a home, each with the node of its other data or of its new folders.
    fn locate_growing_stacks(&self, new_folders: &BTreeMap<VolumeName, NodeId>) -> BTreeMap<StackName, NodeId> {
        let growing = self.mounts_where(|volumes| volumes.iter().any(|name| !self.volumes.contains_key(name)));
        let stacks: BTreeSet<&StackName> = growing.map(|(key, ..)| &key.stack).collect();
        let located = stacks.into_iter().filter_map(|stack| {
            let mounted = || self.services_of(stack).filter_map(|(key, _)| self.mounted.volumes.get(key)).flatten();
            let home = mounted().find_map(|name| self.volumes.get(name)).map(|home| home.node);
            Some((stack.clone(), home.or_else(|| mounted().find_map(|name| new_folders.get(name).copied()))?))
        });
        located.collect()
    }

    /// Why a replica cannot be on a node, if its data is on another.
    pub(crate) fn data_elsewhere(&self, replica: &ReplicaKey, spec: &ServiceSpec, node: NodeId) -> Option<Misfit> {
        let volumes = placement::required_volumes(replica, spec).chain(self.implicit_ties(&replica.service, spec));
        placement::elsewhere(volumes, node, |volume| self.locate_volume(volume))
    }

    /// True if a node's claim on a replica is valid: the node is up, and no other node has the data.
    pub(crate) fn counts(&self, node: NodeId, replica: &ReplicaKey, current: &InForce) -> bool {
        self.is_up(node) && self.data_elsewhere(replica, &current.service.spec, node).is_none()
    }

    /// Sets or removes a volume's home. Returns true if its node changed.
    pub(crate) fn set_home(&mut self, volume: &VolumeName, home: Option<Home>) -> bool {
        let node = home.as_ref().map(|home| home.node);
        if home.as_ref().is_some_and(|home| home.vacant) {
            self.vacant.insert(volume.clone());
        } else {
            self.vacant.remove(volume);
        }

        let before = match home {
            Some(home) => self.volumes.insert(volume.clone(), home),
            None => self.volumes.remove(volume),
        };
        if let Some(before) = &before {
            self.volumes_by_node.remove(&(before.node, volume.clone()));
        }
        self.volumes_by_node.extend(node.map(|node| (node, volume.clone())));
        self.index_implicit(volume, before.as_ref());
        before.map(|home| home.node) != node
    }

    /// The volumes with several concurrent homes.
    pub(crate) const fn disputed_volumes(&self) -> &BTreeSet<VolumeName> {
        &self.disputed
    }

    pub(super) fn apply_volume(&mut self, state: &State, id: &RecordId) -> Change {
        let Ok(name) = core::str::from_utf8(&id.key) else { return Change::Unreadable };
        let live = state.siblings(id).iter().filter(|record| record.payload().is_some());
        let homes: Option<Vec<Home>> = live.map(Record::read_as).collect();
        let Some(homes) = homes else { return Change::Unreadable };
        let volume = VolumeName(name.to_string());
        if homes.array_windows().any(|[one, other]| one != other) {
            self.disputed.insert(volume.clone());
        } else {
            self.disputed.remove(&volume);
        }

        let home = homes.into_iter().min();
        let before = self.volumes.get(&volume).filter(|before| !before.vacant);
        // Only operators change a home that has data. Report such a change even if the node stays the same.
        let had_data = before.is_some() && before != home.as_ref();
        let has_moved = self.set_home(&volume, home);
        if has_moved || had_data { Change::Volume { volume, had_data } } else { Change::Nothing }
    }
}

/// True if none of a service's mounts lets it write to a volume or folder.
fn is_only_read(data: &VolumeName, stack: &StackName, spec: &ServiceSpec) -> bool {
    let is_apart = |path: &String| !is_within(path, &data.0) && !is_within(&data.0, path);
    spec.workload.mounts().iter().filter(|mount| !mount.read_only).all(|mount| match &mount.source {
        MountSource::Host(host) => is_apart(&host.path),
        MountSource::Volume(volume) => {
            volume.name.as_ref().is_none_or(|name| VolumeName::resolve(name, stack) != *data)
                && find_bound_path(mount).is_none_or(is_apart)
        }
        MountSource::Memory { .. } => true,
    })
}
