//! Finds the implicit data of replicas: unnamed volumes and shipped files that containers have written to.
//!
//! No specification names such data. Its [`Home`] names the mount that it belongs to, the *owner*. An owner can have
//! several homes, for example after a partition. Its *current* data is the oldest that is not superseded.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{DataOwner, Home, Mode, ReplicaKey, ServiceKey, ServiceSpec, Slot, StackName, VolumeName};

use super::View;
use crate::storage::mounts::mounts_implicitly;

/// The volumes and files of each owner.
pub(super) type Index = BTreeMap<DataOwner, BTreeSet<VolumeName>>;

impl View {
    /// Updates the index after a volume's home has changed from `before`.
    pub(super) fn index_implicit(&mut self, volume: &VolumeName, before: Option<&Home>) {
        if let Some(old) = before.and_then(|home| home.implicit.as_ref())
            && let Some(volumes) = self.implicit.get_mut(&old.owner)
        {
            volumes.remove(volume);
            if volumes.is_empty() {
                self.implicit.remove(&old.owner);
            }
        }
        if let Some(new) = self.volumes.get(volume).and_then(|home| home.implicit.as_ref()) {
            self.implicit.entry(new.owner.clone()).or_default().insert(volume.clone());
        }
    }

    /// All volumes or files of an owner, including superseded ones.
    pub(crate) fn data_of<'a>(
        &'a self,
        owner: &DataOwner,
    ) -> impl Iterator<Item = (&'a VolumeName, &'a Home)> + use<'a> {
        self.implicit.get(owner).into_iter().flatten().filter_map(|volume| self.volumes.get_key_value(volume))
    }

    /// The data that an owner uses.
    pub(crate) fn current_data(&self, owner: &DataOwner) -> Option<(&VolumeName, &Home)> {
        self.data_of(owner).filter(|(_, home)| !is_superseded(home)).min_by_key(|(_, home)| *home)
    }

    /// The owners of a service's unnamed volumes, from a slot on, ordered by slot.
    fn volume_owners<'a>(
        &'a self,
        service: &'a ServiceKey,
        from: Slot,
    ) -> impl Iterator<Item = (Slot, &'a DataOwner)> + use<'a> {
        let replica = ReplicaKey { service: service.clone(), slot: from };
        let first = DataOwner::Volume { replica, target: String::new() };
        self.implicit.range(first..).map_while(move |(owner, _)| match owner {
            DataOwner::Volume { replica, .. } if replica.service == *service => Some((replica.slot, owner)),
            DataOwner::Volume { .. } | DataOwner::File { .. } => None,
        })
    }

    /// The owners of a stack's changed files.
    fn file_owners<'a>(&'a self, stack: &'a StackName) -> impl Iterator<Item = &'a DataOwner> {
        let first = DataOwner::File { stack: stack.clone(), source: String::new() };
        self.implicit.range(first..).map(|(owner, _)| owner).take_while(move |owner| owner.stack() == stack)
    }

    /// The owners that have data, and that a replica mounts under this specification.
    pub(crate) fn owners_of<'a>(&'a self, replica: &'a ReplicaKey, spec: &ServiceSpec) -> Vec<&'a DataOwner> {
        if self.implicit.is_empty() {
            return Vec::new();
        }
        let volumes = self.volume_owners(&replica.service, replica.slot);
        let volumes = volumes.map_while(|(slot, owner)| (slot == replica.slot).then_some(owner));
        let all = volumes.chain(self.file_owners(&replica.service.stack));
        all.filter(|owner| mounts_implicitly(spec, owner)).collect()
    }

    /// The owners that have data, and that some replica of a service mounts or has mounted.
    pub(crate) fn owners_in<'a>(
        &'a self,
        service: &'a ServiceKey,
        spec: &'a ServiceSpec,
    ) -> impl Iterator<Item = &'a DataOwner> {
        let volumes = self.volume_owners(service, Slot::Number(0)).map(|(_, owner)| owner);
        volumes.chain(self.file_owners(&service.stack)).filter(|owner| mounts_implicitly(spec, owner))
    }

    /// True if some replica of a service mounts implicit data.
    pub(crate) fn has_implicit_data(&self, service: &ServiceKey, spec: &ServiceSpec) -> bool {
        !self.implicit.is_empty() && self.owners_in(service, spec).any(|owner| self.current_data(owner).is_some())
    }

    /// The implicit data that ties all replicas of a service to a node.
    pub(crate) fn implicit_ties(&self, service: &ServiceKey, spec: &ServiceSpec) -> Vec<VolumeName> {
        if self.implicit.is_empty() {
            return Vec::new();
        }
        let Some(force) = self.services.get(service) else { return Vec::new() };
        let first = ReplicaKey { service: service.clone(), slot: Slot::Number(1) };
        let owners = self.owners_of(&first, spec).into_iter().filter(|owner| is_tie(owner, force.service.mode));
        owners.filter_map(|owner| self.current_data(owner)).map(|(volume, _)| volume.clone()).collect()
    }

    /// The services in force that mount an owner's data.
    pub(crate) fn services_owning<'a>(&'a self, owner: &'a DataOwner) -> impl Iterator<Item = &'a ServiceKey> {
        let is_candidate = move |key: &ServiceKey| match owner {
            DataOwner::Volume { replica, .. } => replica.service == *key,
            DataOwner::File { .. } => true,
        };
        self.services_of(owner.stack())
            .filter(move |(key, force)| is_candidate(key) && mounts_implicitly(&force.service.spec, owner))
            .map(|(key, _)| key)
    }

    /// True if a service uses this volume or file, and not other data of the same owner.
    pub(super) fn uses_implicit(&self, service: &ServiceKey, owner: &DataOwner, home: &Home) -> bool {
        // Each replica of a global service has the data of its own node.
        let is_global = self.services.get(service).is_some_and(|force| force.service.mode.is_global());
        let is_current = || self.current_data(owner).is_some_and(|(_, current)| current == home);
        !is_superseded(home) && (is_global || is_current())
    }

    /// The services in force that mount any implicit data.
    pub(super) fn services_with_implicit_data(&self) -> BTreeSet<&ServiceKey> {
        self.implicit.keys().flat_map(|owner| self.services_owning(owner)).collect()
    }

    /// The node of each replica that has an unnamed volume and is not tied to it.
    pub(super) fn preferred_nodes(&self) -> BTreeMap<ReplicaKey, NodeId> {
        let mut nodes = BTreeMap::new();
        for owner in self.implicit.keys() {
            if let DataOwner::Volume { replica, .. } = owner
                && let Some(force) = self.wanted(replica)
                && has_several_replicas(force.service.mode)
                && mounts_implicitly(&force.service.spec, owner)
                && let Some((_, home)) = self.current_data(owner)
            {
                nodes.insert(replica.clone(), home.node);
            }
        }
        nodes
    }
}

/// True if a service in this mode runs only on the node that has an owner's data.
pub(crate) fn is_tie(owner: &DataOwner, mode: Mode) -> bool {
    match owner {
        DataOwner::Volume { replica, .. } => matches!(mode, Mode::Replicated(0 | 1)) && replica.slot == Slot::Number(1),
        DataOwner::File { .. } => !mode.is_global(),
    }
}

/// True for a service whose replicas each have their own unnamed volumes, and heal without them.
pub(crate) const fn has_several_replicas(mode: Mode) -> bool {
    matches!(mode, Mode::Replicated(2..))
}

/// True for implicit data whose owner has continued with other data.
pub(crate) fn is_superseded(home: &Home) -> bool {
    home.implicit.as_ref().is_some_and(|implicit| implicit.is_superseded)
}
