//! Where the data of named volumes is: a replica goes there.
//!
//! Data that is nowhere yet will be where the first replica goes that mounts it. What some service mounts beside data that is
//! somewhere has to be there as well: else that service could find both, each on another node, and run on none. Never: a slot that
//! is a node, each of which has data of its own.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ReplicaKey, ServiceKey, ServiceSpec, Slot, VolumeName};

use super::filter::Misfit;

/// The volumes whose data has to be where a replica is.
pub fn data<'a>(replica: &'a ReplicaKey, spec: &'a ServiceSpec) -> impl Iterator<Item = VolumeName> {
    let has_own = matches!(replica.slot, Slot::Node(_));
    spec.data(&replica.service.stack).filter(move |_| !has_own)
}

/// The first volume of a replica whose data is not on this node, but on another.
pub(crate) fn elsewhere(
    (replica, spec): (&ReplicaKey, &ServiceSpec),
    node: NodeId,
    home: impl Fn(&VolumeName) -> Option<NodeId>,
) -> Option<Misfit> {
    let other = |volume| home(&volume).filter(|home| *home != node).map(|home| Misfit::DataElsewhere(volume, home));
    data(replica, spec).find_map(other)
}

/// Why a peer cannot be on a node: the first of these volumes that has a home has it on another node.
pub(crate) fn first_home_elsewhere(
    volumes: &[VolumeName],
    node: NodeId,
    home: impl Fn(&VolumeName) -> Option<NodeId>,
) -> Option<Misfit> {
    let (volume, home) = volumes.iter().find_map(|volume| Some((volume, home(volume)?)))?;
    (home != node).then(|| Misfit::DataElsewhere(volume.clone(), home))
}

/// The homes of volumes, those included that follow from others, and those that come with what a plan gives away.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Homes {
    at: BTreeMap<VolumeName, NodeId>,
    /// What some service mounts together.
    tied: Vec<Vec<VolumeName>>,
    /// For each peer without data of its own, the volumes of the services that use it.
    of_users: BTreeMap<ServiceKey, Vec<VolumeName>>,
}

impl Homes {
    pub(super) const NONE: Self = Self { at: BTreeMap::new(), tied: Vec::new(), of_users: BTreeMap::new() };

    pub(crate) fn new(at: BTreeMap<VolumeName, NodeId>, tied: Vec<Vec<VolumeName>>) -> Self {
        let mut homes = Self { at, tied, ..Self::NONE };
        homes.spread();
        homes
    }

    /// Also keeps each of these peers where the given volumes of its users are.
    pub(crate) fn with_peers(self, of_users: BTreeMap<ServiceKey, Vec<VolumeName>>) -> Self {
        Self { of_users, ..self }
    }

    /// True for a peer that has to be where the data of its users is.
    pub(super) fn follows_users(&self, peer: &ServiceKey) -> bool {
        self.of_users.contains_key(peer)
    }

    /// Why a replica cannot be on a node, if its data is on another.
    pub(crate) fn elsewhere(&self, of: (&ReplicaKey, &ServiceSpec), node: NodeId) -> Option<Misfit> {
        let home = |volume: &VolumeName| self.at.get(volume).copied();
        elsewhere(of, node, home).or_else(|| first_home_elsewhere(self.of_users.get(&of.0.service)?, node, home))
    }

    /// A replica goes to a node: what it mounts and had no home has it there from then on.
    pub(super) fn take(&mut self, (replica, spec): (&ReplicaKey, &ServiceSpec), node: NodeId) {
        let before = self.at.len();
        for volume in data(replica, spec) {
            self.at.entry(volume).or_insert(node);
        }
        if self.at.len() != before {
            self.spread();
        }
    }

    /// What has no home follows that which it is mounted with.
    fn spread(&mut self) {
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
    use super::super::tests::{service_key, spec};
    use super::*;
    use dunlin_gossip::model::Constraint;

    #[test]
    fn what_is_mounted_together_has_one_home() {
        let [one, other] = [NodeId([1; 16]), NodeId([2; 16])];
        let replica = |slot| ReplicaKey { service: service_key("web"), slot };
        let mounts = |volumes: &[&str]| {
            let constraints = volumes.iter().map(|volume| Constraint::on_data(volume)).collect();
            ServiceSpec { constraints, ..spec() }
        };
        let name = |volume: &str| VolumeName::meant(volume, &service_key("web").stack);
        let tied = [["d", "e"], ["b", "a"], ["c", "b"]].map(|pair| pair.map(name).to_vec()).to_vec();
        let mut homes = Homes::new(BTreeMap::from([(name("c"), other)]), tied);
        let (first, a, e) = (replica(Slot::Number(1)), mounts(&["a"]), mounts(&["e"]));
        assert_eq!(homes.elsewhere((&first, &a), one), Some(Misfit::DataElsewhere(name("a"), other)), "it follows c");
        assert_eq!(homes.elsewhere((&first, &a), other), None);
        assert_eq!(homes.elsewhere((&first, &e), one), None, "there is none yet");
        homes.take((&first, &mounts(&["d"])), one);
        assert_eq!(homes.elsewhere((&first, &e), other), Some(Misfit::DataElsewhere(name("e"), one)));
        let own = replica(Slot::Node(one));
        assert_eq!(homes.elsewhere((&own, &a), one), None, "it has data of its own");
    }
}
