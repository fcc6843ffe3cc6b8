//! Keeps a replica on the home node of its named volumes.
//!
//! A volume without a home gets the node of the first replica that mounts it. Volumes that one service mounts together
//! share a home; otherwise they could end up on two nodes, and that service could run on neither. Slots of global
//! services are exempt, because each has its own data.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ReplicaKey, ServiceKey, ServiceSpec, Slot, StackName, VolumeName};

use super::filter::Misfit;
use super::group::Group;

/// The volumes that must have their home on a replica's node.
pub fn required_volumes<'a>(replica: &'a ReplicaKey, spec: &'a ServiceSpec) -> impl Iterator<Item = VolumeName> {
    let has_own = matches!(replica.slot, Slot::Node(_));
    spec.data(&replica.service.stack).filter(move |_| !has_own)
}

/// The misfit if one of a replica's volumes has its home on another node.
pub fn elsewhere(
    mut volumes: impl Iterator<Item = VolumeName>,
    node: NodeId,
    home: impl Fn(&VolumeName) -> Option<NodeId>,
) -> Option<Misfit> {
    let other = |volume| home(&volume).filter(|home| *home != node).map(|home| Misfit::DataElsewhere(volume, home));
    volumes.find_map(other)
}

/// Why a peer cannot run on a node. Only the first of these volumes that has a home counts.
pub fn first_home_elsewhere(
    volumes: &[VolumeName],
    node: NodeId,
    home: impl Fn(&VolumeName) -> Option<NodeId>,
) -> Option<Misfit> {
    let (volume, home) = volumes.iter().find_map(|volume| Some((volume, home(volume)?)))?;
    (home != node).then(|| Misfit::DataElsewhere(volume.clone(), home))
}

/// The homes of volumes: recorded ones, those implied by shared mounts, and those that a plan creates.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Homes {
    at: BTreeMap<VolumeName, NodeId>,
    /// The groups of volumes that one service mounts together.
    tied: Vec<Vec<VolumeName>>,
    /// For each peer (a service whose namespaces or volumes others use) without data, the volumes of its users.
    of_users: BTreeMap<ServiceKey, Vec<VolumeName>>,
    /// For each service, the unnamed volumes and changed files that tie it to a node.
    implicit: BTreeMap<ServiceKey, Vec<VolumeName>>,
    /// The node that has the unnamed volumes of a replica that may also run without them.
    preferred: BTreeMap<ReplicaKey, NodeId>,
    /// The node that has the container of a replica that was stopped.
    stopped: BTreeMap<ReplicaKey, NodeId>,
    /// The node that becomes the home of a new folder if it can, and of the volumes that are tied to the folder.
    intended: BTreeMap<VolumeName, NodeId>,
    /// The node that has a stack's data, and gets its new volumes if it can. They then share their cuts and their fate.
    of_stacks: BTreeMap<StackName, NodeId>,
    /// The services of each stack that run on one node.
    groups: BTreeMap<StackName, Group>,
}

impl Homes {
    pub(super) const NONE: Self = Self {
        at: BTreeMap::new(),
        tied: Vec::new(),
        of_users: BTreeMap::new(),
        implicit: BTreeMap::new(),
        preferred: BTreeMap::new(),
        stopped: BTreeMap::new(),
        intended: BTreeMap::new(),
        of_stacks: BTreeMap::new(),
        groups: BTreeMap::new(),
    };

    /// Takes the recorded homes, and the groups of volumes that one service mounts together.
    pub fn new(at: BTreeMap<VolumeName, NodeId>, tied: Vec<Vec<VolumeName>>) -> Self {
        let mut homes = Self { at, tied, ..Self::NONE };
        homes.propagate();
        homes
    }

    /// Adds the rule that each of these peers runs on the home node of its users' volumes.
    pub fn with_peers(self, of_users: BTreeMap<ServiceKey, Vec<VolumeName>>) -> Self {
        Self { of_users, ..self }
    }

    /// Adds the data that no specification names: that which ties services, and that which replicas only prefer.
    pub fn with_implicit_data(
        self,
        implicit: BTreeMap<ServiceKey, Vec<VolumeName>>,
        preferred: BTreeMap<ReplicaKey, NodeId>,
    ) -> Self {
        Self { implicit, preferred, ..self }
    }

    /// Adds the nodes on which stopped replicas can start their containers again.
    pub fn with_stopped(self, stopped: BTreeMap<ReplicaKey, NodeId>) -> Self {
        Self { stopped, ..self }
    }

    /// Adds the node that is preferred as the home of each of these new folders.
    pub fn with_new_folders(self, folders: BTreeMap<VolumeName, NodeId>) -> Self {
        if folders.is_empty() {
            return self;
        }
        Self { intended: Self::new(folders, self.tied.clone()).at, ..self }
    }

    /// Adds the node that has the data of each of these stacks, or is about to get it.
    pub fn with_stacks(self, of_stacks: BTreeMap<StackName, NodeId>) -> Self {
        Self { of_stacks, ..self }
    }

    /// Adds the rule that the members of each group run on one node.
    pub fn with_groups(self, groups: BTreeMap<StackName, Group>) -> Self {
        Self { groups, ..self }
    }

    fn group_of(&self, service: &ServiceKey) -> Option<&Group> {
        self.groups.get(&service.stack).filter(|group| group.members.contains(service))
    }

    /// True for a service with ties that its specification does not name: data of its own or of its users, or a group.
    pub(super) fn has_unnamed_ties(&self, service: &ServiceKey) -> bool {
        self.of_users.contains_key(service) || self.implicit.contains_key(service) || self.group_of(service).is_some()
    }

    /// The node that takes a replica if it can.
    pub(super) fn preferred_node(&self, replica: &ReplicaKey, spec: &ServiceSpec) -> Option<NodeId> {
        self.stopped
            .get(replica)
            .or_else(|| self.preferred.get(replica))
            .copied()
            .or_else(|| self.intended_node(replica, spec))
    }

    /// The node that has a replica's stopped container, or on which it should make its new folders and volumes.
    pub(super) fn intended_node(&self, replica: &ReplicaKey, spec: &ServiceSpec) -> Option<NodeId> {
        if let Some(node) = self.stopped.get(replica) {
            return Some(*node);
        }

        // The preferences that the file states count for more than the place of new data.
        let has_preferences = spec.placing.affinities.iter().any(|affinity| affinity.weight.is_some());
        if has_preferences || (self.intended.is_empty() && self.of_stacks.is_empty()) {
            return None;
        }
        let of_users = self.of_users.get(&replica.service).into_iter().flatten();
        let of_group = self.group_of(&replica.service).into_iter().flat_map(|group| &group.volumes);
        let mut volumes = required_volumes(replica, spec).chain(of_users.chain(of_group).cloned());
        if let Some(node) = volumes.find_map(|volume| self.intended.get(&volume)) {
            return Some(*node);
        }

        required_volumes(replica, spec).find(|volume| !self.at.contains_key(volume))?;
        self.of_stacks.get(&replica.service.stack).copied()
    }

    /// Why a replica cannot be on a node, if its data or its group is on another.
    pub fn elsewhere(&self, replica: &ReplicaKey, spec: &ServiceSpec, node: NodeId) -> Option<Misfit> {
        let home = |volume: &VolumeName| self.at.get(volume).copied();
        let implicit = self.implicit.get(&replica.service).into_iter().flatten().cloned();
        elsewhere(required_volumes(replica, spec).chain(implicit), node, home)
            .or_else(|| first_home_elsewhere(self.of_users.get(&replica.service)?, node, home))
            .or_else(|| {
                let group = self.group_of(&replica.service)?;
                first_home_elsewhere(&group.volumes, node, home).or_else(|| group.misfit(&replica.service, node))
            })
    }

    /// Assigns a replica to a node, which becomes the home of its volumes that have none.
    pub(super) fn assign(&mut self, replica: &ReplicaKey, spec: &ServiceSpec, node: NodeId) {
        let group = self.groups.get_mut(&replica.service.stack);
        if let Some(group) = group.filter(|group| group.members.contains(&replica.service)) {
            group.nodes = BTreeSet::from([node]);
        }
        let before = self.at.len();
        for volume in required_volumes(replica, spec) {
            self.at.entry(volume).or_insert(node);
        }
        if self.at.len() != before {
            self.of_stacks.entry(replica.service.stack.clone()).or_insert(node);
            self.propagate();
        }
    }

    /// Gives each volume without a home the home of the volumes that it is mounted with.
    fn propagate(&mut self) {
        loop {
            let before = self.at.len();
            for tied in &self.tied {
                let Some(node) = tied.iter().find_map(|volume| self.at.get(volume).copied()) else { continue };
                for volume in tied {
                    self.at.entry(volume.clone()).or_insert(node);
                }
            }
            if self.at.len() == before {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::model::Constraint;

    use super::super::tests::{service_key, spec};
    use super::*;

    #[test]
    fn volumes_mounted_together_share_one_home() {
        let [one, other] = [NodeId([1; 16]), NodeId([2; 16])];
        let replica = |slot| ReplicaKey { service: service_key("web"), slot };
        let mounts = |volumes: &[&str]| {
            let constraints = volumes.iter().map(|volume| Constraint::on_volume(volume)).collect();
            ServiceSpec { constraints, ..spec() }
        };
        let name = |volume: &str| VolumeName::resolve(volume, &service_key("web").stack);
        let tied = [["d", "e"], ["b", "a"], ["c", "b"]].map(|pair| pair.map(name).to_vec()).to_vec();
        let mut homes = Homes::new(BTreeMap::from([(name("c"), other)]), tied);
        let first = replica(Slot::Number(1));
        let a = mounts(&["a"]);
        let e = mounts(&["e"]);
        assert_eq!(
            homes.elsewhere(&first, &a, one),
            Some(Misfit::DataElsewhere(name("a"), other)),
            "a is tied to c through b"
        );
        assert_eq!(homes.elsewhere(&first, &a, other), None);
        assert_eq!(homes.elsewhere(&first, &e, one), None, "e has no home yet");
        homes.assign(&first, &mounts(&["d"]), one);
        assert_eq!(homes.elsewhere(&first, &e, other), Some(Misfit::DataElsewhere(name("e"), one)));
        let own = replica(Slot::Node(one));
        assert_eq!(homes.elsewhere(&own, &a, one), None, "a global slot has its own data");
    }
}
