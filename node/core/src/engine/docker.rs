//! Collects the facts behind the cluster's Docker socket from the node.

use alloc::collections::BTreeMap;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, DockerView, Resources};
use dunlin_network::NetworkMap;

use super::Node;
use crate::docker::{Client, Deployed, DeployedReplica};
use crate::network::map;
use crate::text::node_name;

impl Node {
    /// A number that changes when a replica starts, stops, or changes its readiness, when the node has come up, and
    /// when the originals of shipped files change.
    #[must_use]
    pub fn replicas_version(&self) -> u64 {
        let changes = self.view.addressing().map_version + self.view.contents.version;
        changes + u64::from(!self.view.grace) + u64::from(self.has_come_up())
    }

    /// True if the cluster has address pools. Without them no node builds a map of the service network.
    #[must_use]
    pub const fn has_pools(&self) -> bool {
        self.view.addressing().pools.is_some()
    }

    /// The processors and memory that the live nodes offer together.
    #[must_use]
    pub fn total_allocatable(&self) -> Resources {
        let live = self.view.nodes().values().filter(|known| self.view.is_up_state(known.state));
        live.filter_map(|known| known.stated()).fold(Resources::default(), |sum, header| sum.plus(&header.allocatable))
    }

    /// The allocations of this node that need the cluster's socket. `None` until the node has adopted its workloads.
    #[must_use]
    pub fn docker_clients(&self) -> Option<BTreeMap<AllocId, Client>> {
        if !self.startup.is_adopted() {
            return None;
        }
        let mut clients = BTreeMap::new();
        for (id, own) in self.owned.iter().filter(|(_, own)| own.record.holds_resources()) {
            let service = &own.record.replica.service;
            // An adopted container may run a revision that no record describes any more.
            let spec = own.spec().or_else(|| Some(&self.view.network_spec(service)?.spec));
            let sees_all = match spec.map(|spec| spec.docker_view) {
                Some(DockerView::Cluster) => true,
                Some(DockerView::Networks) => false,
                Some(DockerView::Host) | None => continue,
            };
            clients.insert(*id, Client { service: service.clone(), sees_all });
        }
        Some(clients)
    }

    /// The services that have allocations. The host of a down node counts if it answers according to `probed`.
    pub fn deployed<'a>(&'a self, probed: Option<&'a NetworkMap>) -> impl Iterator<Item = Deployed<'a>> {
        let view = &self.view;
        let is_answering =
            move |node: NodeId| probed.and_then(|map| map.hosts.get(&node)).is_some_and(|it| !it.is_silent);
        view.allocated_services().filter_map(move |key| {
            let service = view.network_spec(key)?;
            let network = map::service(view, key);
            let stranded = network.stranded.iter().filter(|replica| is_answering(replica.node));
            let replicas = network.replicas.iter().chain(stranded).filter_map(|replica| {
                let record = view.allocation(replica.node, replica.alloc)?;
                Some(DeployedReplica { replica: *replica, record, host: node_name(view, replica.node) })
            });
            Some(Deployed { key, service, replicas: replicas.collect(), network })
        })
    }
}
