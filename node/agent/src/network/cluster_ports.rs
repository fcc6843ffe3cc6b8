//! This host's cluster ports: reads what the plan needs to know about the host, and keeps both proxies in step.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Instant;

use dunlin_drivers::{Faults, NameTag, PublishOn, Publisher, listen_address};
use dunlin_firewall::{LocalFacts, marks};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{FailingRoutes, FaultKind, NodeIngress, Port, TakenPort};
use dunlin_host::changes::NetworkChanges;
use dunlin_http_proxy::Supervisor;
use dunlin_ingress::proxy::{self, Proxy, Route};
use dunlin_network::http::{HTTP, list_targets, plan_table};
use dunlin_network::{IngressPlan, NetworkMap, OpenPort};

use super::footprint;
use super::interfaces::Interfaces;
use super::listeners::Listeners;
use super::worker::Wanted;
use crate::settings::Settings;

// The tunnel recognises the firewall's packets by their port.
const _: () = assert!(dunlin_tunnel::VXLAN_PORT == dunlin_network::VXLAN_PORT);

/// The worker's state for cluster ports. All calls block.
pub(super) struct ClusterPorts {
    me: NodeId,
    tag: NameTag,
    publish_on: PublishOn,
    /// The addresses that the node advertises, and the one on which its agent listens.
    advertised: Vec<IpAddr>,
    bind: IpAddr,
    interfaces: Interfaces,
    changes: NetworkChanges,
    /// The floating addresses that were left out of `interfaces`.
    floating: BTreeSet<IpAddr>,
    opens_loopback: bool,
    listeners: Listeners,
    proxy: Proxy,
    /// The routes that the proxy has. `None` if that is unknown.
    proxied: Option<Vec<Route>>,
    /// The proxy's port for each route, by name. A route keeps its port while another fails.
    proxy_ports: BTreeMap<String, u16>,
    http: Supervisor,
    faults: Faults,
}

impl ClusterPorts {
    /// Reads the interfaces of the node at address `own`. This changes nothing on the host.
    pub(super) fn new(settings: &Settings, me: NodeId, own: IpAddr, tag: NameTag, faults: Faults) -> Self {
        let command = vec![settings.keeper.clone().into(), "proxy".into()];
        let http_command = vec![settings.keeper.clone().into(), "http-proxy".into()];
        let mut ports = Self {
            me,
            tag,
            publish_on: settings.publish_on,
            advertised: [own].into_iter().chain(settings.second_address).collect(),
            bind: settings.bind.ip(),
            interfaces: Interfaces::default(),
            changes: NetworkChanges::subscribe(),
            floating: BTreeSet::new(),
            opens_loopback: false,
            listeners: Listeners::default(),
            proxy: Proxy::new(footprint::proxy_folder(&settings.data_dir), command, marks::CLUSTER_PORT),
            proxied: None,
            proxy_ports: BTreeMap::new(),
            http: Supervisor::new(footprint::http_folder(&settings.data_dir), http_command, Some(marks::CLUSTER_PORT)),
            faults,
        };
        ports.read_interfaces(BTreeSet::new());
        ports
    }

    fn read_interfaces(&mut self, floating: BTreeSet<IpAddr>) {
        if !self.changes.needs_read() && floating == self.floating {
            return;
        }
        let host = &dunlin_host::addresses() - &floating;
        self.floating = floating;
        let own = self.advertised.iter().map(|address| listen_address(*address, self.bind)).collect();
        let publisher = Publisher { setting: self.publish_on, own, host: &host };
        self.interfaces = Interfaces::read(self.tag, &publisher);
        self.opens_loopback = publisher.is_published(Ipv4Addr::LOCALHOST.into());
    }

    /// The entry for the node's header.
    pub(super) fn describe(&self, has_vxlan: bool) -> NodeIngress {
        NodeIngress { addresses: self.interfaces.addresses.clone(), opens_loopback: self.opens_loopback, has_vxlan }
    }

    /// Reads the host's interfaces and listeners again. Returns true if the rules depend on something that has changed.
    pub(super) fn survey(&mut self, map: &NetworkMap) -> bool {
        let relevant = |ports: &Self| {
            let dns: Vec<IpAddr> = ports.listeners.own_dns().collect();
            (ports.listeners.foreign(), dns, ports.interfaces.engine_bridges.clone())
        };
        let before = relevant(self);
        self.read_interfaces(map.ingress.floating.keys().copied().collect());
        self.scan_listeners(map);
        before != relevant(self)
    }

    fn scan_listeners(&mut self, map: &NetworkMap) {
        let ports: BTreeSet<Port> = map.ingress.ports.keys().copied().collect();
        // A replica starts only where its port is free, and the engine's listener ends with its container.
        let may_return = |port| !map.ingress.bound.contains(&(self.me, port)) && !has_replica(map, self.me, port);
        self.listeners.scan(&ports, may_return, Instant::now());
    }

    /// Plans the ports. It reads the listeners first, so that a new port never takes another program's clients.
    pub(super) fn plan(&mut self, map: &NetworkMap) -> IngressPlan {
        self.scan_listeners(map);
        IngressPlan::new(map, self.me, &self.listeners.foreign())
    }

    /// The ports that a plan leaves to other programs, for the node's header.
    pub(super) fn taken_ports(&self, plan: &IngressPlan) -> Vec<TakenPort> {
        let listeners = plan.yielded_to.iter().take(TakenPort::MAX);
        listeners
            .map(|it| TakenPort { port: it.port, address: it.address, holder: self.listeners.holder(it) })
            .collect()
    }

    /// Reports a service that has port 53 at an address of the public zone, and so gets the zone's queries.
    pub(super) fn check_public_dns(&self, plan: &IngressPlan, addresses: &[IpAddr]) {
        let mut at_port_53 = plan.ports.iter().filter(|open| open.port.number == 53);
        let rival = at_port_53.find(|open| open.addresses.iter().any(|address| addresses.contains(address)));
        let detail = rival.map(|open| format!("{} publishes port {} at its address", open.service, open.port));
        self.faults.record(FaultKind::ZONE_UNSERVED, "published port", detail);
    }

    /// Updates both proxies, also if one of them fails.
    pub(super) fn update_proxies(&mut self, wanted: &Wanted, plan: &IngressPlan) -> Result<(), proxy::Error> {
        let published = wanted.map.ingress.ports.keys().map(|port| port.number).collect();
        let http = self.http.apply(plan_table(&wanted.map, self.me), &wanted.keys, published);
        self.update_proxy(plan)?;
        Ok(http?)
    }

    pub(super) fn list_failing_routes(&self) -> FailingRoutes {
        self.http.list_failing_routes()
    }

    /// Reports the ready replicas to which the HTTP proxy cannot connect.
    pub(super) fn check_replicas(&self, map: &NetworkMap) {
        let Ok(doubts) = self.http.check_replicas() else { return };
        let targets = if doubts.is_empty() { BTreeMap::new() } else { list_targets(map, self.me) };
        let name =
            |(address, error): (SocketAddr, _)| Some((format!("{}:{}", targets.get(&address)?, address.port()), error));
        let doubts: BTreeMap<String, Option<String>> = doubts.into_iter().filter_map(name).collect();

        // The fault of a replica that a new proxy has not tried yet stays as it is.
        self.faults.retain(FaultKind::REPLICA_UNREACHABLE, |subject| doubts.contains_key(subject));
        for (subject, error) in &doubts {
            if let Some(error) = error {
                self.faults.raise(FaultKind::REPLICA_UNREACHABLE, subject, error);
            }
        }
    }

    /// Lets the HTTP proxies end to which the rules no longer lead.
    pub(super) fn retire_http_proxies(&self) {
        let error = self.http.retire_others().err();
        if let Some(error) = &error {
            tracing::warn!(%error, "cannot end an earlier HTTP proxy");
        }
        self.faults.record(FaultKind::CLEANUP_FAILED, "an earlier HTTP proxy", error);
    }

    /// Gives the proxy the ports of a plan that have clients at `localhost` or over IPv6.
    fn update_proxy(&mut self, plan: &IngressPlan) -> Result<(), proxy::Error> {
        let needs_proxy = |open: &&OpenPort| {
            !open.backends.is_empty() && open.addresses.iter().any(|address| address.is_ipv6() || address.is_loopback())
        };
        let route = |open: &OpenPort| Route {
            name: route_name(open),
            protocol: open.port.protocol,
            backends: open.backends.clone(),
        };
        let routes: Vec<Route> = plan.ports.iter().filter(needs_proxy).map(route).collect();
        let published = plan.ports.iter().map(|open| open.port).chain(plan.yielded_to.iter().map(|it| it.port));
        let has_other_numbers = self.proxy.avoid_ports(published.map(|port| port.number).collect());
        if has_other_numbers || self.proxied.as_ref() != Some(&routes) {
            self.proxied = None;
            self.proxy_ports = self.proxy.set_routes(&routes)?;
            self.proxied = Some(routes);
        }
        Ok(())
    }

    /// Replaces a proxy that has died or hangs. Returns true if it did; the new one needs the plan.
    pub(super) fn repair_proxies(&mut self) -> Result<bool, proxy::Error> {
        let is_new = self.proxy.repair()?;
        if is_new {
            self.proxy_ports.clear();
            self.proxied = None;
        }
        Ok(is_new || self.http.is_lost())
    }

    fn find_proxy_port(&self, open: &OpenPort) -> Option<u16> {
        if open.is_http_proxy {
            self.http.ports().map(|ports| if open.port == HTTP { ports.http } else { ports.https })
        } else {
            self.proxy_ports.get(&route_name(open)).copied()
        }
    }

    /// The facts that the firewall needs besides the plan.
    pub(super) fn local_facts(&self, plan: &IngressPlan) -> LocalFacts {
        let proxy_port = |open: &OpenPort| Some(((open.port, open.service.clone()), self.find_proxy_port(open)?));
        let own_dns: Vec<IpAddr> = self.listeners.own_dns().collect();
        let is_dns = |address: &IpAddr| {
            own_dns.iter().any(|own| own == address || own.is_unspecified() && own.is_ipv4() == address.is_ipv4())
        };
        let at_port_53 = plan.ports.iter().filter(|open| open.port.number == 53).flat_map(|open| &open.addresses);
        LocalFacts {
            proxy_ports: plan.ports.iter().filter_map(proxy_port).collect(),
            dns: at_port_53.chain(&self.interfaces.bridge_addresses).copied().filter(is_dns).collect(),
            engine_bridges: self.interfaces.engine_bridges.clone(),
        }
    }
}

fn route_name(open: &OpenPort) -> String {
    format!("{} of {}", open.port, open.service)
}

fn has_replica(map: &NetworkMap, node: NodeId, port: Port) -> bool {
    let publications = map.ingress.ports.get(&port).into_iter().flatten();
    let mut services = publications.filter(|it| !it.is_floating_only()).filter_map(|it| map.services.get(&it.service));
    services.any(|service| service.replicas.iter().any(|replica| replica.node == node && replica.is_running()))
}
