//! Resolves names inside Compose networks. The answer depends on the client, and not on which node answers.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, EndpointMode, NetworkName, ServiceKey, Slot};
use dunlin_names::{Asker, MemberNames, Resolved};
use dunlin_routes::HostName;

use crate::http::find_proxy_address;
use crate::map::{Location, NetworkMap, Replica, Service};

/// A [`NetworkMap`] with the indexes that DNS needs.
#[derive(Debug)]
pub struct NetworkNames {
    map: Arc<NetworkMap>,
    me: NodeId,
    /// The private names of HTTP routes.
    routes: BTreeSet<HostName>,
    /// The host's search domains, in order and in lower case.
    search_domains: Vec<String>,
    /// The containers by their addresses.
    containers: BTreeMap<Ipv4Addr, Asker>,
    /// The processes and host-network containers of this host, by the name of their stack in lower case.
    on_host: BTreeMap<String, Asker>,
    /// The processes and host-network containers of other hosts, by their host's address and then as in `on_host`.
    on_peers: BTreeMap<IpAddr, BTreeMap<String, Asker>>,
    /// For each network, the services that each name refers to.
    names: BTreeMap<NetworkName, BTreeMap<String, Vec<ServiceKey>>>,
    /// The service of each container. A container's default host name is the id of its allocation, or of an earlier
    /// one.
    allocations: BTreeMap<AllocId, ServiceKey>,
    /// The services that have each name among their [`Service::host_names`].
    host_names: BTreeMap<String, Vec<ServiceKey>>,
}

/// Which replicas of a service a name selects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Selection<'a> {
    /// The service as a whole.
    Service,
    /// `tasks.<service>`: all running replicas.
    Tasks,
    /// `<n>.<service>`.
    Slot(Slot),
    /// One container, by its default host name.
    Allocation(AllocId),
    /// The containers that have the name through a template in `hostname`.
    HostName(&'a str),
}

/// The services that a name refers to, and which of their replicas it selects.
type Selected<'a> = (BTreeSet<&'a ServiceKey>, Selection<'a>);

impl NetworkNames {
    /// Indexes a map for the DNS server of node `me`.
    #[must_use]
    pub fn new(map: Arc<NetworkMap>, me: NodeId) -> Self {
        let mut containers = BTreeMap::new();
        let mut on_host = BTreeMap::new();
        let mut names: BTreeMap<NetworkName, BTreeMap<String, Vec<ServiceKey>>> = BTreeMap::new();
        let mut allocations = BTreeMap::new();
        let mut host_names: BTreeMap<String, Vec<ServiceKey>> = BTreeMap::new();
        let mut on_peers: BTreeMap<IpAddr, BTreeMap<String, Asker>> = BTreeMap::new();
        // A host without a subnet has no route to the pools.
        let find_routed = |node: NodeId| map.hosts.get(&node).filter(|host| host.pool_address().is_some());
        for (key, service) in &map.services {
            for replica in &service.replicas {
                let client = |address| Asker { node: replica.node, address, services: Vec::new() };
                if let Some(address) = map.address_from(me, replica) {
                    add_service(containers.entry(address).or_insert_with(|| client(Some(address))), key);
                    allocations.insert(replica.alloc, key.clone());
                    allocations.extend(replica.host_name.map(|name| (name, key.clone())));
                } else if replica.location == Location::Host
                    && let Some(host) = find_routed(replica.node)
                {
                    let stack = key.stack.as_str().to_ascii_lowercase();
                    let members = if replica.node == me {
                        &mut on_host
                    } else {
                        on_peers.entry(host.service_address).or_default()
                    };
                    add_service(members.entry(stack).or_insert_with(|| client(None)), key);
                }
            }
            for name in service.host_names.keys() {
                host_names.entry(name.clone()).or_default().push(key.clone());
            }
            let ServiceKey { stack, service: name } = key;
            for (network, membership) in &service.networks {
                let own = [format!("{name}"), format!("{name}.{stack}"), format!("{name}.{network}")];
                // Compose names containers `<stack>-<service>-<n>`, and Swarm names services `<stack>_<service>`.
                let prefixed = [format!("{stack}-{name}"), format!("{stack}_{name}")];
                let all = own.iter().chain(&prefixed).chain(&membership.aliases);
                let names = names.entry(network.clone()).or_default();
                all.for_each(|name| names.entry(name.to_ascii_lowercase()).or_default().push(key.clone()));
            }
        }
        // Two agents may share a host, whose own programs are then no peer's.
        if let Some(own) = map.hosts.get(&me) {
            on_peers.remove(&own.service_address);
        }
        let routes = map.ingress.http.private_names().cloned().collect();
        Self {
            map,
            me,
            routes,
            search_domains: Vec::new(),
            containers,
            on_host,
            on_peers,
            names,
            allocations,
            host_names,
        }
    }

    /// Sets the search domains that containers get from the host.
    #[must_use]
    pub fn with_search_domains(self, domains: Vec<String>) -> Self {
        Self { search_domains: domains.into_iter().map(|domain| domain.to_ascii_lowercase()).collect(), ..self }
    }

    /// True if a resolver may try this name in its search for another one. With the search domain `lan`, a route
    /// `example.com.lan` could hide `example.com`, and `nas.lan` could hide the `nas` of a later search domain.
    fn may_hide_other_name(&self, name: &str) -> bool {
        self.search_domains.iter().any(|domain| {
            let searched = name.strip_suffix(domain.as_str()).and_then(|front| front.strip_suffix('.'));
            searched.is_some_and(|searched| searched.contains('.') || self.search_domains.last() != Some(domain))
        })
    }

    /// Returns the services that a name refers to, and which of their replicas it selects.
    fn select<'a>(&'a self, client: &Asker, name: &'a str) -> Option<Selected<'a>> {
        let whole = self.find(client, name).map(|keys| (keys, Selection::Service));
        whole
            .or_else(|| self.select_expanded_name(client, name))
            .or_else(|| self.select_part(client, name))
            .or_else(|| self.select_compose_container(client, name))
            .or_else(|| self.select_host_name(client, name))
    }

    /// Selects by a host name that a template has made. The client's own stack hides the names of other stacks.
    fn select_expanded_name<'a>(&'a self, client: &Asker, name: &'a str) -> Option<Selected<'a>> {
        let stack = &client.services.first()?.stack;
        let mut keys: BTreeSet<&ServiceKey> = self.host_names.get(name)?.iter().collect();
        keys.retain(|key| self.map.services.get(*key).is_some_and(|service| self.shares_network(client, service)));
        if keys.iter().any(|key| key.stack == *stack) {
            keys.retain(|key| key.stack == *stack);
        }
        (!keys.is_empty()).then_some((keys, Selection::HostName(name)))
    }

    /// Selects by `tasks.<service>` or `<slot>.<service>`.
    fn select_part<'a>(&'a self, client: &Asker, name: &'a str) -> Option<Selected<'a>> {
        let (first, rest) = name.split_once('.')?;
        let keys = self.find(client, rest)?;
        Some((keys, if first == "tasks" { Selection::Tasks } else { Selection::Slot(self.parse_slot(first)?) }))
    }

    /// Selects by `<stack>-<service>-<n>`, the name that Compose gives a container.
    fn select_compose_container<'a>(&'a self, client: &Asker, name: &'a str) -> Option<Selected<'a>> {
        let (service, number) = name.rsplit_once(['-', '_'])?;
        let mut keys = self.find(client, service)?;
        keys.retain(|key| service.len() == key.stack.as_str().len() + 1 + key.service.as_str().len());
        (!keys.is_empty()).then_some((keys, Selection::Slot(Slot::Number(number.parse().ok()?))))
    }

    /// Selects by a container's default host name, with or without its stack.
    fn select_host_name<'a>(&'a self, client: &Asker, name: &'a str) -> Option<Selected<'a>> {
        let (first, stack) = name.split_once('.').map_or((name, None), |(first, stack)| (first, Some(stack)));
        let (alloc, key) = self.allocations.get_key_value(&AllocId::parse(first)?)?;
        let is_meant = stack.is_none_or(|stack| stack.eq_ignore_ascii_case(key.stack.as_str()));
        let is_reached = self.shares_network(client, self.map.services.get(key)?);
        (is_meant && is_reached).then(|| (BTreeSet::from([key]), Selection::Allocation(*alloc)))
    }

    /// Parses a DNS label as a replica number, or as the node name that identifies a replica of a global service.
    fn parse_slot(&self, label: &str) -> Option<Slot> {
        let node = || self.map.hosts.iter().find(|(_, host)| host.name.as_str().eq_ignore_ascii_case(label));
        label.parse().ok().map(Slot::Number).or_else(|| node().map(|(node, _)| Slot::Node(*node)))
    }

    /// Finds the services with this name in the client's networks. A service of the client's own stack hides services
    /// of the same name in other stacks.
    fn find(&self, client: &Asker, name: &str) -> Option<BTreeSet<&ServiceKey>> {
        let stack = &client.services.first()?.stack;
        let linked = self.services_of(client).find_map(|own| match own.links.get(name) {
            Some(service) => Some(format!("{service}.{stack}").to_ascii_lowercase()),
            None => own.external_links.get(name).cloned(),
        });
        let name = linked.as_deref().unwrap_or(name);
        let networks = self.services_of(client).flat_map(|own| own.networks.keys());
        let mut keys: BTreeSet<&ServiceKey> =
            networks.filter_map(|network| self.names.get(network)?.get(name)).flatten().collect();
        if keys.iter().any(|key| key.stack == *stack) {
            keys.retain(|key| key.stack == *stack);
        }
        (!keys.is_empty()).then_some(keys)
    }

    fn resolve_service(
        &self,
        client: &Asker,
        key: &ServiceKey,
        service: &Service,
        selection: Selection<'_>,
    ) -> Resolved {
        let all = service.replicas.iter();
        let selected: Vec<&Replica> = match selection {
            Selection::Service => service.serving().collect(),
            // A container may look up its own name before its node knows that the container runs.
            Selection::Tasks => all.filter(|r| r.is_running() || is_client(client, r)).collect(),
            Selection::Slot(slot) => {
                all.filter(|r| r.slot == slot && (r.is_running() || is_client(client, r))).collect()
            }
            Selection::Allocation(alloc) => all.filter(|it| it.alloc == alloc || it.host_name == Some(alloc)).collect(),
            Selection::HostName(name) => {
                let named = all.filter(|r| service.host_names.get(name).is_some_and(|ids| ids.contains(&r.alloc)));
                named.filter(|r| r.is_running() || is_client(client, r)).collect()
            }
        };
        let is_outside = !selected.is_empty() && selected.iter().all(|replica| replica.address().is_none());
        if selection == Selection::Service && !is_outside {
            // A service's only replica resolves the service name to its own address, because ZooKeeper and Kafka bind
            // to that address.
            let own = service.replicas.iter().find(|replica| is_client(client, replica));
            let own = own.filter(|own| service.replicas.iter().all(|replica| replica.slot == own.slot));
            let stable = service.virtual_address.filter(|_| service.endpoint_mode == EndpointMode::Virtual);
            let is_waiting_outside =
                selected.is_empty() && service.replicas.iter().any(|replica| replica.location == Location::Outside);
            if let Some(address) = own.and_then(Replica::address).or_else(|| stable.filter(|_| !is_waiting_outside)) {
                return Resolved { addresses: Vec::from([address.into()]), zone_name: None };
            }
        }
        let address = |replica: &&Replica| match replica.location {
            Location::Container(_) => self.map.address_from(client.node, replica).map(IpAddr::V4),
            Location::Outside if !is_outside => None,
            Location::Host | Location::Outside => self.map.hosts.get(&replica.node).map(|host| host.service_address),
        };
        // If a stack was deployed without the service network, its clients use published ports. These work at the
        // virtual address, but not at a container's own address.
        let needs_published_ports = is_outside || !service.port_aliases.is_empty();
        let zone_name = match selection {
            Selection::Service if is_outside => Some(format!("{}.{}", key.service, key.stack)),
            Selection::Slot(Slot::Number(n)) if needs_published_ports => {
                Some(format!("{n}.{}.{}", key.service, key.stack))
            }
            Selection::Service
            | Selection::Tasks
            | Selection::Slot(_)
            | Selection::Allocation(_)
            | Selection::HostName(_) => None,
        };
        Resolved { addresses: selected.iter().filter_map(address).collect(), zone_name }
    }

    fn services_of<'a>(&'a self, client: &'a Asker) -> impl Iterator<Item = &'a Service> {
        client.services.iter().filter_map(|key| self.map.services.get(key))
    }

    fn shares_network(&self, client: &Asker, service: &Service) -> bool {
        self.services_of(client).flat_map(|own| own.networks.keys()).any(|name| service.networks.contains_key(name))
    }
}

impl MemberNames for NetworkNames {
    fn is_container_address(&self, address: Ipv4Addr) -> bool {
        self.map.pools.containers.contains(&address) && address.octets()[3] != 1
    }

    fn is_in_pools(&self, address: Ipv4Addr) -> bool {
        self.map.pools.containers.contains(&address) || self.map.pools.services.contains(&address)
    }

    fn container(&self, address: Ipv4Addr) -> Option<&Asker> {
        self.containers.get(&address)
    }

    fn find_peer_server(&self, client: &Asker) -> Option<Ipv4Addr> {
        if client.node == self.me {
            return None;
        }
        self.map.hosts.get(&client.node)?.pool_address()
    }

    fn host_members(&self, stack: &str) -> Option<&Asker> {
        self.on_host.get(stack)
    }

    fn peer_members(&self, address: IpAddr) -> Option<&BTreeMap<String, Asker>> {
        self.on_peers.get(&address)
    }

    fn is_internal(&self, client: &Asker) -> bool {
        self.services_of(client).all(Service::is_internal)
    }

    fn name_of(&self, client: &Asker, address: Ipv4Addr) -> Option<String> {
        let key = self.container(address)?.services.first()?;
        let service = self.map.services.get(key).filter(|service| self.shares_network(client, service))?;
        let replica = service.replicas.iter().find(|replica| replica.address() == Some(address))?;
        Some(match replica.slot {
            Slot::Number(number) => format!("{number}.{}.{}", key.service, key.stack),
            Slot::Node(_) | Slot::Run(..) => format!("{}.{}", replica.alloc, key.stack),
        })
    }

    fn resolve(&self, client: &Asker, name: &str) -> Option<Resolved> {
        let (keys, selection) = self.select(client, name)?;
        let mut resolved = Resolved::default();
        for key in keys {
            let service = self.map.services.get(key)?;
            let found = self.resolve_service(client, key, service, selection);
            resolved.addresses.extend(found.addresses);
            resolved.zone_name = resolved.zone_name.or(found.zone_name);
        }
        resolved.addresses.sort_unstable();
        resolved.addresses.dedup();
        Some(resolved)
    }

    fn find_route_address(&self, container: Option<&Asker>, name: &str) -> Option<Ipv4Addr> {
        let name = HostName::parse(name)?;
        let is_route = self.routes.contains(&name) || self.routes.contains(&name.wildcard()?);
        if !is_route || self.may_hide_other_name(name.as_str()) {
            return None;
        }
        find_proxy_address(&self.map, container.map_or(self.me, |container| container.node))
    }
}

fn add_service(client: &mut Asker, service: &ServiceKey) {
    if client.services.last() != Some(service) {
        client.services.push(service.clone());
    }
}

fn is_client(client: &Asker, replica: &Replica) -> bool {
    client.address.is_some() && client.address == replica.address() && client.node == replica.node
}
