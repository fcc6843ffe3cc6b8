//! One host's part of the service network: what its agent has put into the kernel.
//!
//! An agent applies each map at once, and the rules outlive it until the host loses power. Few maps are ever checked,
//! so the rules are computed only when a checker needs them.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use dunlin_core::Node;
use dunlin_core::contract::RouteReport;
use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{NodeHeader, NodeIngress, NodeNetwork, ServiceKey, TunnelInfo, TunnelKind};
use dunlin_network::floating::candidates;
use dunlin_network::{HostPlan, IngressPlan, Listener, NetworkMap};
use ipnet::Ipv4Net;

use crate::scenario::{Scenario, SiteKind};
use crate::world::net::HostNo;
use crate::world::queue::Nanos;

/// The rules and routes of one host.
#[derive(Debug)]
pub(crate) struct Rules {
    pub(crate) plan: HostPlan,
    /// The peer behind each subnet. A packet from a peer is accepted only if its source is routed to that peer.
    pub(crate) routes: BTreeMap<Ipv4Net, NodeId>,
    /// The virtual address that each service's name resolves to on this host.
    pub(crate) names: BTreeMap<ServiceKey, Ipv4Addr>,
    /// The nodes that may own each floating address, in the order that this host's elections use.
    pub(crate) candidates: BTreeMap<IpAddr, Vec<NodeId>>,
}

impl Rules {
    /// The rules that follow from a map. With `has_listener`, another program has the number of every cluster port.
    fn new(map: &NetworkMap, me: NodeId, has_listener: bool) -> Self {
        let taken = map.ingress.ports.keys().filter(|_| has_listener);
        let listeners: BTreeSet<Listener> =
            taken.map(|port| Listener { port: *port, address: Ipv4Addr::UNSPECIFIED.into() }).collect_set();
        let plan = HostPlan { ingress: IngressPlan::new(map, me, &listeners), ..HostPlan::new(map, me) };
        let routes =
            plan.peers.iter().flat_map(|peer| peer.subnets.iter().map(|subnet| (*subnet, peer.node))).collect();
        let names = map.services.iter().filter_map(|(key, service)| Some((key.clone(), service.virtual_address?)));
        let order = |address: &IpAddr| (*address, candidates(map, *address).iter().map(|it| it.node).collect());
        let candidates = map.ingress.floating.keys().map(order).collect_map();
        Self { routes, names: names.collect_map(), plan, candidates }
    }
}

/// A host's engine and tunnel.
#[derive(Debug, Default)]
pub(crate) struct HostNetwork {
    pub(crate) has_engine: bool,
    /// The agent's route report. `None` if the agent takes no part in the service network.
    pub(crate) report: Option<RouteReport>,
    /// The interfaces that an agent reports if it takes part.
    pub(crate) ingress: NodeIngress,
    /// True if another program listens on every cluster port, at all IPv4 addresses.
    pub(crate) has_listener: bool,
    /// The rules of the last announced map.
    rules: OnceCell<Option<Box<Rules>>>,
    /// True from the start of an agent until it applies its first map.
    pub(crate) has_inherited_rules: bool,
    /// The host's power cycle count when that map was announced.
    power: u32,
}

impl HostNetwork {
    pub(crate) fn new(scenario: &Scenario, no: HostNo) -> Self {
        let Some(network) = &scenario.service_network else {
            return Self { has_engine: scenario.has_data(), ..Self::default() };
        };
        let has_listener = network.listeners.contains(&no);
        let mut ingress = network.ingress_of(no);
        if let Some(location) = scenario.sites.as_ref().map(|sites| sites.locate(no))
            && let Some(interface) = ingress.addresses.first_mut()
        {
            interface.address = location.address.into();
            // A rented server shares its subnet with no other host.
            if location.kind == SiteKind::Public {
                interface.prefix_len = 32;
            }
        }
        Self { has_engine: true, ingress, has_listener, ..Self::default() }
    }

    /// Decides whether the agent that starts now takes part.
    pub(crate) fn start_agent(&mut self, scenario: &Scenario, no: HostNo, now: Nanos) {
        self.has_inherited_rules = true;
        let network = scenario.service_network.as_ref().filter(|network| network.takes_part(no, scenario.hosts, now));
        self.report =
            network.map(|it| RouteReport { routes: Vec::new(), wished_pool: it.configured_pool(scenario.hosts) });
    }

    /// Adds the tunnel and the interfaces to a header. Keys are not simulated: a peer is known by its node id.
    pub(crate) fn complete(&self, mut header: NodeHeader) -> NodeHeader {
        let tunnel = TunnelInfo { public_key: [0; 32], port: 7401, kind: TunnelKind::Kernel };
        header.network = self.report.as_ref().map(|_| NodeNetwork { tunnel, subnets: Vec::new() });
        header.ingress = self.report.as_ref().map(|_| self.ingress.clone());
        header
    }

    /// The agent applies a new map.
    pub(crate) fn apply_map(&mut self, power: u32) {
        self.rules = OnceCell::new();
        self.power = power;
        self.has_inherited_rules = false;
    }

    /// Replaces the rules by those of a map that a test has falsified.
    #[cfg(test)]
    pub(crate) fn impose(&mut self, map: &NetworkMap, me: NodeId, has_listener: bool) {
        self.rules = OnceCell::from(Some(Box::new(Rules::new(map, me, has_listener))));
    }

    /// The rules in the kernel. Call this before dropping the node, so that they are computed and kept.
    pub(crate) fn rules(&self, node: Option<&Node>, power: u32) -> Option<&Rules> {
        let compute = || {
            let node = node.filter(|_| self.report.is_some())?;
            Some(Box::new(Rules::new(&node.network_map()?, node.view().me(), self.has_listener)))
        };
        self.rules.get_or_init(compute).as_deref().filter(|_| self.power == power)
    }
}
