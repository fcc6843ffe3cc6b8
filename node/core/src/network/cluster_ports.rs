//! Completes the cluster ports of a deploy with what only the cluster knows: floating addresses and ranks.
//!
//! The result depends only on the file and on the deployed services, and a service keeps its ranks. So an unchanged
//! file gives the same revision.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_gossip::model::{
    ClusterPort, Port, PortSpec, PublishScope, Service, ServiceKey, ServiceName, ServiceSpec, StackName,
};
use dunlin_network::http::{HTTP, HTTPS};
use dunlin_placement::ports::{cluster_ports_constraint, is_cluster_port};
use dunlin_routes::Declared;

use crate::http::{guesses, routes};
use crate::network::Namespace;
use crate::port_variable;
use crate::view::View;

/// True if other nodes can open ports for a service.
///
/// It needs a container address to translate to. A job would keep its port on all nodes long after it has ended, and
/// nothing from outside may reach a service that has only internal networks.
#[must_use]
pub fn can_have_cluster_ports(service: &Service) -> bool {
    let networks = &service.spec.networks.attachments;
    Namespace::of(&service.spec.workload) == Namespace::Own
        && service.mode.job().is_none()
        && (networks.is_empty() || networks.iter().any(|network| !network.is_internal))
}

/// True if floating addresses can lead to the ports that a service binds on its hosts.
#[must_use]
pub fn can_have_forwarded_ports(service: &Service) -> bool {
    let workload = &service.spec.workload;
    can_have_cluster_ports(service)
        || workload.is_on_host_network() && workload.image().is_some() && service.mode.job().is_none()
}

/// Makes cluster ports of the ports that name floating addresses, ranks all cluster ports, records shared host
/// names, and keeps earlier choices about ports. `services` are all services that the stack has after the deploy. A
/// second call changes nothing.
pub fn resolve(view: &View, stack: &StackName, services: &mut BTreeMap<ServiceName, Service>) {
    for service in services.values_mut().filter(|service| can_have_cluster_ports(service)) {
        add_floating_ports(view, &mut service.spec);
    }
    rank_forwarded_ports(view, stack, services);
    routes::record_shared_names(view, stack, services);
    guesses::record(view, stack, services);
    port_variable::keep_choices(view, stack, services);
    if services.values().all(|service| service.spec.cluster_ports.is_empty()) {
        return;
    }
    let has_routes = keeps_routes(view, stack, services);
    let mut ranks = Ranks::default();
    for (key, service) in view.deployed_specs().filter(|(key, _)| key.stack != *stack) {
        ranks.add_all(key, &service.spec);
    }
    let mut before = Ranks::default();
    for (key, service) in view.deployed_specs().filter(|(key, _)| key.stack == *stack) {
        before.add_all(key, &service.spec);
    }
    // A service without replicas chooses last, so that it takes no port from one that runs.
    let mut ordered: Vec<_> = services.iter_mut().collect();
    ordered.sort_by_key(|(_, service)| service.mode.count() == Some(0));
    let mut new = Vec::new();
    for (name, service) in ordered {
        let key = ServiceKey { stack: stack.clone(), service: name.clone() };
        let claims: Vec<_> = claims(&key, &service.spec).collect();
        for ((port, claim), cluster) in claims.into_iter().zip(&mut service.spec.cluster_ports) {
            match before.find_own(port, &claim) {
                Some(rank) => {
                    cluster.rank = rank;
                    ranks.add(port, PortClaim { rank, ..claim });
                }
                None => new.push((port, claim, cluster)),
            }
        }
    }
    for (port, claim, cluster) in new {
        // The HTTP proxy keeps its ports for the routes that it serves already.
        let first = u32::from(has_routes && [HTTP, HTTPS].contains(&port));
        cluster.rank = ranks.rivals(port, &claim).map(|rival| rival.rank.saturating_add(1)).max().unwrap_or(first);
        ranks.add(port, PortClaim { rank: cluster.rank, ..claim });
    }
}

/// Gives each forwarded port the rank that it has already, or else the next free one.
fn rank_forwarded_ports(view: &View, stack: &StackName, services: &mut BTreeMap<ServiceName, Service>) {
    for (name, service) in services {
        for forwarded in &mut service.spec.forwarded_ports {
            for (key, other) in view.deployed_specs() {
                let Some(deployed) = other.spec.find_forwarded(forwarded.port) else { continue };
                if key.stack == *stack && key.service == *name {
                    forwarded.rank = deployed.rank;
                    break;
                }
                forwarded.rank = forwarded.rank.max(deployed.rank.saturating_add(1));
            }
        }
    }
}

/// True if some stack has routes both before and after the deploy.
fn keeps_routes(view: &View, stack: &StackName, services: &BTreeMap<ServiceName, Service>) -> bool {
    let mut own = services.values().flat_map(|service| Declared::read(&service.spec).routes);
    let has_own = own.any(|it| routes::is_enabled(view, it.source));
    routes::declared(view).any(|(key, it)| (has_own || key.stack != *stack) && routes::is_enabled(view, it.source))
}

/// Turns each port whose addresses are all floating into a cluster port. The service then needs a node that opens
/// cluster ports, instead of the host that has the address.
fn add_floating_ports(view: &View, spec: &mut ServiceSpec) {
    let floating = &view.addressing().floating;
    let is_floating = |port: &PortSpec| {
        let named = spec.host_ips.exclusive(&port.name);
        port.published.is_some() && named.is_some_and(|named| named.iter().all(|ip| floating.contains_key(ip)))
    };
    let mut added = Vec::new();
    let mut of_host: BTreeSet<IpAddr> = BTreeSet::new();
    for (index, port) in (0..).zip(&spec.ports) {
        if !is_floating(port) {
            of_host.extend(spec.host_ips.of(&port.name));
        } else if !is_cluster_port(spec, index as usize) {
            added.push(ClusterPort { port: index, scope: PublishScope::default(), rank: 0 });
        }
    }
    if added.is_empty() {
        return;
    }
    spec.cluster_ports.extend(added);
    spec.cluster_ports.sort_unstable_by_key(|cluster| cluster.port);
    spec.constraints.retain(|it| it.address().is_none_or(|ip| of_host.contains(&ip) || !floating.contains_key(&ip)));
    spec.constraints.push(cluster_ports_constraint());
}

/// One service's use of a cluster port.
#[derive(Clone, Debug)]
pub(crate) struct PortClaim {
    pub(crate) service: ServiceKey,
    /// The floating addresses that the port names. Empty if it is open on hosts.
    pub(crate) floating: Vec<IpAddr>,
    pub(crate) rank: u32,
}

impl PortClaim {
    /// True if both want the port at some address, so that their ranks decide.
    fn overlaps(&self, other: &Self) -> bool {
        (self.floating.is_empty() && other.floating.is_empty())
            || self.floating.iter().any(|ip| other.floating.contains(ip))
    }
}

/// The claims of a service, in the order of its cluster ports.
pub(crate) fn claims<'a>(key: &'a ServiceKey, spec: &'a ServiceSpec) -> impl Iterator<Item = (Port, PortClaim)> + 'a {
    spec.each_cluster_port().map(|(port, cluster, of_spec)| {
        let floating = spec.host_ips.exclusive(&of_spec.name).unwrap_or_default().to_vec();
        (port, PortClaim { service: key.clone(), floating, rank: cluster.rank })
    })
}

/// The claims on each cluster port.
#[derive(Debug, Default)]
pub(crate) struct Ranks(BTreeMap<Port, Vec<PortClaim>>);

impl Ranks {
    fn add(&mut self, port: Port, claim: PortClaim) {
        self.0.entry(port).or_default().push(claim);
    }

    pub(crate) fn add_all(&mut self, key: &ServiceKey, spec: &ServiceSpec) {
        for (port, claim) in claims(key, spec) {
            self.add(port, claim);
        }
    }

    fn overlapping(&self, port: Port, claim: &PortClaim) -> impl Iterator<Item = &PortClaim> {
        self.0.get(&port).into_iter().flatten().filter(|other| other.overlaps(claim))
    }

    /// The rank that the claim's service has for the port at the same addresses.
    fn find_own(&self, port: Port, claim: &PortClaim) -> Option<u32> {
        self.overlapping(port, claim).find(|other| other.service == claim.service).map(|own| own.rank)
    }

    fn rivals(&self, port: Port, claim: &PortClaim) -> impl Iterator<Item = &PortClaim> {
        self.overlapping(port, claim).filter(|other| other.service != claim.service)
    }

    /// The other service that has the port, if the claim loses. The name decides between equal ranks.
    pub(crate) fn find_winner(&self, port: Port, claim: &PortClaim) -> Option<&ServiceKey> {
        let best = self.rivals(port, claim).map(|rival| (rival.rank, &rival.service)).min()?;
        (best < (claim.rank, &claim.service)).then_some(best.1)
    }
}
