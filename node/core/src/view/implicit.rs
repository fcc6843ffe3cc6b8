//! Finds the implicit data of replicas: unnamed volumes and shipped files that containers have written to.
//!
//! No specification names such data. Its [`Home`] names the mount that it belongs to, the *owner*. An owner can have
//! several homes, for example after a partition. Its *current* data is the oldest that is not superseded.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    DataOwner, Home, Mode, Phase, ReplicaKey, ServiceKey, ServiceSpec, Slot, StackName, VolumeName, Workload,
};
use dunlin_placement as placement;
use dunlin_placement::ConstraintSet;

use super::View;
use crate::view::journals::find_database;
use crate::view::mounts::mounts_implicitly;

/// The volumes and files of each owner.
pub(super) type Index = BTreeMap<DataOwner, BTreeSet<VolumeName>>;

/// True if a replica gets a home once its container writes to an unnamed volume or a shipped file.
const fn may_get_home(replica: &ReplicaKey, spec: &ServiceSpec) -> bool {
    matches!((&spec.workload, replica.slot), (Workload::Docker(_), Slot::Number(_)))
}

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
    pub(crate) fn volume_owners<'a>(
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

    /// The working node on which a replica's previous container is still stopping. That container may write its first
    /// data as it stops, so the replica cannot be placed yet.
    pub(crate) fn stopping_on(&self, replica: &ReplicaKey, spec: &ServiceSpec) -> Option<NodeId> {
        let may_get_home = may_get_home(replica, spec);
        let stopping = self.of_replica(replica).filter(|(_, _, alloc)| may_get_home && alloc.phase == Phase::Stopping);
        stopping.map(|(node, ..)| node).find(|node| self.is_up(*node) && self.faults_of(*node).next().is_none())
    }

    /// True if a replica's container runs on a node that cannot write its state, and that node has not asked for a
    /// successor. The container may have data whose home is not published yet.
    pub(crate) fn may_have_unpublished_home(&self, replica: &ReplicaKey, spec: &ServiceSpec) -> bool {
        may_get_home(replica, spec)
            && self.of_replica(replica).any(|(node, _, alloc)| {
                alloc.phase.is_live()
                    && !alloc.must_move
                    && self.faults_of(node).any(|(fault, _)| fault.affects_state())
            })
    }

    /// The implicit data that ties all replicas of a service to a node.
    pub(crate) fn implicit_ties(&self, service: &ServiceKey, spec: &ServiceSpec) -> Vec<VolumeName> {
        if self.implicit.is_empty() {
            return Vec::new();
        }
        let Some(current) = self.services.get(service) else { return Vec::new() };
        let mode = current.service.mode;
        let first = ReplicaKey { service: service.clone(), slot: Slot::Number(1) };
        let owners = self.owners_of(&first, spec).into_iter().filter(|owner| may_tie(owner, mode));
        let mut data: Vec<_> = owners.filter_map(|owner| self.current_data(owner)).collect();
        let is_own = |home: &Home| {
            home.implicit.as_ref().is_some_and(|data| match data.owner {
                DataOwner::Volume { .. } => true,
                // A journal follows its database.
                DataOwner::File { .. } if find_database(&data.owner).is_some() => false,
                DataOwner::File { .. } => data.writer.as_ref() == Some(&service.service),
            })
        };
        let is_journal = |home: &Home| home.implicit.as_ref().is_some_and(|it| find_database(&it.owner).is_some());
        data.sort_by_key(|(_, home)| (!is_own(home), is_journal(home)));
        // A service waits for the data that it wrote, but another service's write must not leave it without a node.
        let mut node = spec.data(&service.stack).find_map(|volume| Some(self.volumes.get(&volume)?.node));
        let can_gather = can_share_node(spec, mode);
        let mut ties = Vec::new();
        for (volume, home) in data {
            let can_follow = node.is_none_or(|node| node == home.node) && self.meets_constraints(spec, home.node);
            if can_gather && (is_own(home) || can_follow) {
                node.get_or_insert(home.node);
                ties.push(volume.clone());
            }
        }
        ties
    }

    /// True unless a node is known to violate a constraint of the specification.
    pub(super) fn meets_constraints(&self, spec: &ServiceSpec, node: NodeId) -> bool {
        let header = self.nodes.get(&node).and_then(|known| known.header.as_deref());
        header.is_none_or(|header| ConstraintSet::of(spec).violated(node, header).is_none())
    }

    /// The data of an owner to which a service is tied, if any.
    pub(crate) fn tie_of(&self, service: &ServiceKey, spec: &ServiceSpec, owner: &DataOwner) -> Option<&VolumeName> {
        let (current, _) = self.current_data(owner)?;
        self.implicit_ties(service, spec).contains(current).then_some(current)
    }

    /// The services in force that mount an owner's data.
    pub(crate) fn services_owning<'a>(&'a self, owner: &'a DataOwner) -> impl Iterator<Item = &'a ServiceKey> {
        let (one, stack) = match owner {
            DataOwner::Volume { replica, .. } => (self.services.get_key_value(&replica.service), None),
            DataOwner::File { stack, .. } => (None, Some(self.services_of(stack))),
        };
        let candidates = one.into_iter().chain(stack.into_iter().flatten());
        candidates.filter(|(_, current)| mounts_implicitly(&current.service.spec, owner)).map(|(key, _)| key)
    }

    /// True if a service uses this volume or file, and not other data of the same owner.
    pub(super) fn uses_implicit(&self, service: &ServiceKey, owner: &DataOwner, home: &Home) -> bool {
        let Some(current) = self.services.get(service).filter(|_| !is_superseded(home)) else { return false };
        if matches!(owner, DataOwner::Volume { .. }) || self.tie_of(service, &current.service.spec, owner).is_some() {
            return self.current_data(owner).is_some_and(|(_, used)| used == home);
        }
        // A service that is not tied to a file uses the copy of each node on which it runs.
        self.of_service(service).any(|(node, ..)| node == home.node)
    }

    /// The services in force that mount any implicit data.
    pub(super) fn services_with_implicit_data(&self) -> BTreeSet<&ServiceKey> {
        self.implicit.keys().flat_map(|owner| self.services_owning(owner)).collect_set()
    }

    /// The node of each replica that has moved in there, may write to an original there, or has an unnamed volume there
    /// and is not tied to it.
    pub(super) fn preferred_nodes(&self) -> BTreeMap<ReplicaKey, NodeId> {
        let mut nodes = self.moved_in_replicas();
        nodes.extend(self.locate_writers_of_originals());
        for owner in self.implicit.keys() {
            if let DataOwner::Volume { replica, .. } = owner
                && let Some(current) = self.wanted(replica)
                && has_several_replicas(current.service.mode)
                && mounts_implicitly(&current.service.spec, owner)
                && let Some((_, home)) = self.current_data(owner)
            {
                nodes.insert(replica.clone(), home.node);
            }
        }
        nodes
    }
}

/// True if a service in this mode can be tied to an owner's data.
pub(crate) fn may_tie(owner: &DataOwner, mode: Mode) -> bool {
    match owner {
        DataOwner::Volume { replica, .. } => matches!(mode, Mode::Replicated(0 | 1)) && replica.slot == Slot::Number(1),
        DataOwner::File { .. } => !mode.is_global(),
    }
}

/// False if a service has several replicas, and its ports or placement rules may keep them apart.
fn can_share_node(spec: &ServiceSpec, mode: Mode) -> bool {
    let has_fixed_port = spec.ports.iter().any(|port| port.published.is_some());
    !has_several_replicas(mode) || !(has_fixed_port || placement::has_hard_rules(&spec.placing))
}

/// True for a service whose replicas each have their own unnamed volumes, and heal without them.
pub(crate) const fn has_several_replicas(mode: Mode) -> bool {
    matches!(mode, Mode::Replicated(2..))
}

/// True for implicit data whose owner has continued with other data.
pub(crate) fn is_superseded(home: &Home) -> bool {
    home.implicit.as_ref().is_some_and(|implicit| implicit.is_superseded)
}
