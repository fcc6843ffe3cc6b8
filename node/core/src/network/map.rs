//! Builds the network's map from the view. The cost is linear in hosts and replicas.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Allocation, PortSpec, ServiceKey, ServiceSpec};
use dunlin_network::{Host, Location, Membership, NetworkMap, PortAlias, Replica, Service};

use super::{Namespace, ingress};
use crate::template::{self, Task};
use crate::view::network::{has_engine_down, readiness, subnet_claims};
use crate::view::{KnownNode, View};

/// The longest chain of `network_mode: service:` that is followed. A deploy refuses cycles, but a rollback of one
/// service can create one.
const MAX_PEER_CHAIN: usize = 8;

/// Builds the whole map. Returns `None` while the cluster has no pools.
pub(crate) fn build(view: &View) -> Option<NetworkMap> {
    let pools = view.addressing().pools?;
    let hosts = view.nodes().iter().filter_map(|(node, known)| Some((*node, host(view, *node, known)?))).collect();
    let mut services: BTreeMap<ServiceKey, Service> = BTreeMap::new();
    for key in view.services().keys() {
        services.insert(key.clone(), service(view, key));
    }
    for key in view.allocated_services().filter(|key| !view.services().contains_key(*key)) {
        let removed = Some(service(view, key)).filter(|service| !service.replicas.is_empty());
        services.extend(removed.map(|service| (key.clone(), service)));
    }
    let ingress = ingress::build(view, services.keys());
    Some(NetworkMap { pools, hosts, services, ingress })
}

fn host(view: &View, node: NodeId, known: &KnownNode) -> Option<Host> {
    let header = known.stated()?;
    let claimed = subnet_claims(Some(header)).iter().map(|claim| claim.subnet);
    let (subnets, lost_subnets) = claimed.partition(|subnet| view.addressing().owns(node, *subnet));
    let is_down = !view.is_up_state(known.state);
    Some(Host {
        name: header.name.clone(),
        service_address: header.service_address,
        addresses: header.list_dial_addresses().iter().map(core::net::SocketAddr::ip).collect(),
        tunnel: header.network.as_ref().map(|network| network.tunnel),
        subnets,
        lost_subnets,
        is_down,
        is_silent: is_down,
    })
}

pub(crate) fn service(view: &View, key: &ServiceKey) -> Service {
    let spec = view.network_spec(key).map(|service| &service.spec);
    let mut service = spec.map_or_else(Service::default, |spec| Service::new(&key.stack, &spec.networks));
    let (owner, namespace) = spec.map_or((None, Namespace::Unreachable), |spec| namespace_owner(view, key, spec));
    if let Some(owner) = owner {
        // The service joins all networks of the namespace's owner, but does not get the owner's aliases or fixed
        // addresses.
        let joined = |membership: Membership| Membership { is_internal: membership.is_internal, ..Default::default() };
        let networks = Service::new(&key.stack, &owner.networks).networks.into_iter();
        service.networks = networks.map(|(name, membership)| (name, joined(membership))).collect_map();
    }
    if namespace == Namespace::Unreachable {
        service.networks.clear();
    }
    if let Some(claim) = view.addressing().won_address(key).filter(|_| namespace.has_address()) {
        service.virtual_address = Some(claim.address);
        let ports = spec.filter(|_| claim.has_port_aliases).into_iter().flat_map(|spec| &spec.ports);
        service.port_aliases = ports.filter_map(port_alias).collect();
    }
    let is_on_host = namespace == Namespace::Host;
    let replicas = view.of_service(key).filter_map(|(node, id, alloc)| replica(view, node, id, alloc, is_on_host));
    (service.replicas, service.stranded) = replicas.partition(|replica| view.is_up(replica.node));
    service.sort_replicas();
    if let Some(spec) = spec.filter(|spec| template::is_on(spec)) {
        service.host_names = list_host_names(view, key, spec);
    }
    service
}

/// Expands the template in a service's host name for each allocation.
fn list_host_names(view: &View, key: &ServiceKey, spec: &ServiceSpec) -> BTreeMap<String, BTreeSet<AllocId>> {
    let mut names: BTreeMap<String, BTreeSet<AllocId>> = BTreeMap::new();
    for (node, id, record) in view.of_service(key).filter(|(.., alloc)| readiness(alloc).is_some()) {
        let Some(header) = view.nodes().get(&node).and_then(|known| known.stated()) else { continue };
        let task = Task { id, record, node, header };
        for name in task.list_names(spec) {
            names.entry(name).or_default().insert(id);
        }
    }
    names
}

/// Follows a chain of `network_mode: service:`. Returns the service that owns the namespace, if that is another
/// service, and the namespace's kind.
fn namespace_owner<'a>(
    view: &'a View,
    key: &ServiceKey,
    spec: &'a ServiceSpec,
) -> (Option<&'a ServiceSpec>, Namespace<'a>) {
    let mut owner = None;
    for _ in 0..MAX_PEER_CHAIN {
        let namespace = Namespace::of(&owner.unwrap_or(spec).workload);
        let Namespace::OfPeer(peer) = namespace else { return (owner, namespace) };
        let peer = ServiceKey { stack: key.stack.clone(), service: peer.clone() };
        let Some(peer) = view.network_spec(&peer) else { break };
        owner = Some(&peer.spec);
    }
    (None, Namespace::Unreachable)
}

fn port_alias(port: &PortSpec) -> Option<PortAlias> {
    let (published, target) = port.published.zip(port.target)?;
    (published != target).then_some(PortAlias { protocol: port.protocol, published, target })
}

fn replica(view: &View, node: NodeId, id: AllocId, alloc: &Allocation, is_on_host: bool) -> Option<Replica> {
    let known = view.nodes().get(&node)?;
    let without_address = if is_on_host { Location::Host } else { Location::Outside };
    // An engine that shuts down stops its containers, and cannot report that or run their health checks.
    let is_unwatched = alloc.address.is_some() && known.stated().is_some_and(has_engine_down);
    Some(Replica {
        alloc: id,
        host_name: alloc.host_name,
        slot: alloc.replica.slot,
        node,
        location: alloc.address.map_or(without_address, Location::Container),
        readiness: readiness(alloc)?,
        is_suspect: known.state == Some(MemberState::Suspect) || is_unwatched,
        is_cut_off: false,
    })
}
