//! Keeps a peer (a service whose namespaces or volumes others use) on the node that has the data of those others.
//!
//! A service follows its peer by affinity and cannot leave its data. A peer that moved to another node would leave the
//! service without any node to run on.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Dependency, Mode, ServiceKey, ServiceName, ServiceSpec, SharedPart, StackName, StartCondition, VolumeName,
};
use dunlin_placement::Misfit;

use super::View;

impl View {
    /// For each peer with one replica, the volumes of the services that use it, directly or through other peers.
    pub(crate) fn volumes_of_users(&self) -> BTreeMap<ServiceKey, Vec<VolumeName>> {
        let mut found: BTreeMap<ServiceKey, Vec<VolumeName>> = BTreeMap::new();
        for (user, current) in self.with_peers.iter().filter_map(|key| self.services.get_key_value(key)) {
            if current.service.mode.is_global() {
                continue;
            }
            let volumes: Vec<VolumeName> = self.ties(user, &current.service.spec);
            for peer in self.single_peers(user).into_iter().filter(|_| !volumes.is_empty()) {
                found.entry(peer).or_default().extend(volumes.iter().cloned());
            }
        }
        found
    }

    /// The peers of a service that have one replica, and their peers in turn.
    pub(crate) fn single_peers(&self, user: &ServiceKey) -> BTreeSet<ServiceKey> {
        let mut found = BTreeSet::new();
        let mut open = Vec::from([user.clone()]);
        while let Some(next) = open.pop() {
            for (name, _) in
                self.services.get(&next).into_iter().flat_map(|current| current.service.spec.workload.peers())
            {
                let peer = ServiceKey { stack: user.stack.clone(), service: name.clone() };
                let is_single =
                    self.services.get(&peer).is_some_and(|current| current.service.mode == Mode::Replicated(1));
                if is_single && found.insert(peer.clone()) {
                    open.push(peer);
                }
            }
        }
        found
    }

    /// The dependencies that live in the namespaces of a peer: the peer itself, and the services that join it too. They
    /// hold for each new namespace, because they may be what makes it safe, as the client of a VPN does.
    pub(crate) fn list_dependencies_in<'a>(
        &'a self,
        stack: &'a StackName,
        spec: &'a ServiceSpec,
        peer: &'a ServiceName,
    ) -> impl Iterator<Item = &'a Dependency> {
        let joins = move |spec: &ServiceSpec| spec.workload.peers().any(|it| it == (peer, SharedPart::Namespace));
        spec.depends_on.iter().filter(move |dependency| {
            let key = ServiceKey { stack: stack.clone(), service: dependency.service.clone() };
            let is_inside = key.service == *peer || self.services.get(&key).is_some_and(|it| joins(&it.service.spec));
            dependency.until != StartCondition::Finished && joins(spec) && is_inside
        })
    }

    /// Why a peer without data of its own cannot stay on a node: a service that uses it has its data on another node.
    pub(crate) fn user_data_elsewhere(&self, peer: &ServiceKey, node: NodeId) -> Option<Misfit> {
        let spec = &self.services.get(peer)?.service.spec;
        if self.with_peers.is_empty() || !self.ties(peer, spec).is_empty() {
            return None;
        }
        let volumes = self.volumes_of_users().remove(peer)?;
        dunlin_placement::first_home_elsewhere(&volumes, node, |volume| self.locate_volume(volume))
    }
}
