//! Collects the facts that `dunlin doctor` checks: other firewalls' rules, the host's routes, and the path to each
//! peer.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use dunlin_firewall::Finding;
use dunlin_gossip::id::NodeId;
use dunlin_network::{HostPlan, IngressPlan, NetworkMap, gateway, overlapping_route};
use dunlin_tunnel::{ChosenRoute, HostRoute, PeerStatus};
use ipnet::{IpNet, Ipv4Net};

use super::footprint::Footprint;
use super::footprint::MTU;
use super::{Network, Obstacle, ping};
use crate::dns::host_resolver::read_upstreams;

/// One checkup pings at most this many peers, since each ping may cost a handshake.
const MAX_PINGED: usize = 32;
/// The size of a packet that fits every path.
const SMALL_PACKET: u16 = 64;
const NAME_SERVER: &str = "name server";

/// A snapshot of the main loop's network state. [`Self::observe`] collects the remaining facts outside the loop.
#[derive(Debug)]
pub(crate) struct Checkup {
    me: NodeId,
    footprint: Footprint,
    map: Arc<NetworkMap>,
    peers: Vec<PeerStatus>,
    relayed: Vec<NodeId>,
}

/// The state of the network on this host.
#[derive(Debug)]
pub(crate) struct Observations {
    pub(crate) findings: Result<Vec<Finding>, dunlin_firewall::Error>,
    /// The routes of other programs that overlap a pool, each with that pool.
    pub(crate) overlaps: std::io::Result<Vec<(HostRoute, Ipv4Net)>>,
    pub(crate) has_subnet: bool,
    /// The host's name servers and gateways whose addresses lie in a pool.
    pub(crate) needed_machines: std::io::Result<Vec<NeededMachine>>,
    /// A route that takes packets of the service network elsewhere.
    pub(crate) diversion: std::io::Result<Option<Diversion>>,
    /// The paths to some or all of the live peers.
    pub(crate) paths: std::io::Result<Vec<PeerPath>>,
}

/// A name server or a gateway of the host whose address lies in a pool.
#[derive(Debug)]
pub(crate) struct NeededMachine {
    /// `name server` or `gateway`.
    pub(crate) role: &'static str,
    pub(crate) address: Ipv4Addr,
    pub(crate) pool: Ipv4Net,
    /// The subnet in use, or the service pool, that takes the host's packets for that machine.
    pub(crate) hidden_by: Option<Ipv4Net>,
}

/// An address of the pools for which the kernel chooses none of dunlin's devices.
#[derive(Debug)]
pub(crate) struct Diversion {
    pub(crate) address: Ipv4Addr,
    /// The route that the kernel chooses; none if it refuses to send.
    pub(crate) route: Option<ChosenRoute>,
    /// The cluster's whole range.
    pub(crate) range: Ipv4Net,
}

/// The path through the tunnel to one live peer.
#[derive(Debug)]
pub(crate) struct PeerPath {
    pub(crate) node: String,
    /// The UDP port of the peer's tunnel.
    pub(crate) port: u16,
    pub(crate) state: PathState,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PathState {
    Works,
    /// The peer is on this host's LAN, and yet answers only through a relay.
    Relayed,
    /// Small packets come back, and packets of the tunnel's MTU do not.
    LosesLargePackets,
    /// The tunnel has a session with the peer, but pings get no reply. A port that is closed in one direction causes
    /// this.
    NoEcho,
    /// The peer's tunnel does not answer.
    NoHandshake,
}

impl Network {
    /// Takes the snapshot for a checkup. Returns `None` if the node is not in the service network, or has not applied a
    /// map yet.
    pub(crate) fn checkup(&self, me: NodeId) -> Option<Checkup> {
        let active = self.active.as_ref().ok()?;
        let map = self.applied.borrow().clone()?;
        let peers = active.status.borrow().peers.clone();
        Some(Checkup { me, footprint: active.footprint, map, peers, relayed: self.reported.faults.relayed.clone() })
    }

    /// True if the node is outside the service network because of a problem, and not because of its options or a
    /// loopback address.
    pub(crate) const fn is_prevented(&self) -> bool {
        !matches!(self.active, Ok(_) | Err(Obstacle::TurnedOff | Obstacle::Loopback | Obstacle::NoDns))
    }
}

impl Checkup {
    /// Collects the observations without changing anything. It runs external programs, and waits up to three seconds
    /// for pings.
    pub(crate) fn observe(&self) -> Observations {
        let ingress = IngressPlan::new(&self.map, self.me, &BTreeSet::new());
        let plan = HostPlan { ingress, ..HostPlan::new(&self.map, self.me) };
        Observations {
            findings: dunlin_firewall::diagnose(&self.footprint.firewall(), &plan),
            overlaps: self.find_overlaps(),
            has_subnet: plan.address.is_some(),
            needed_machines: self.find_needed_machines(&plan),
            diversion: self.find_diversion(&plan),
            // A host without a subnet has no route into the tunnel.
            paths: if plan.address.is_some() { self.ping_peers(&plan) } else { Ok(Vec::new()) },
        }
    }

    /// A name server of the host that the service network hides. It blocks, but is cheap while none lies in a pool.
    pub(crate) fn find_hidden_name_server(&self) -> std::io::Result<Option<NeededMachine>> {
        let range = IpNet::V4(self.map.pools.range());
        if !read_upstreams().iter().any(|upstream| range.contains(&upstream.address.ip())) {
            return Ok(None);
        }
        let machines = self.find_needed_machines(&HostPlan::new(&self.map, self.me))?;
        Ok(machines.into_iter().find(|machine| machine.role == NAME_SERVER && machine.hidden_by.is_some()))
    }

    fn find_overlaps(&self) -> std::io::Result<Vec<(HostRoute, Ipv4Net)>> {
        let pools = [self.map.pools.containers, self.map.pools.services];
        let routes = dunlin_tunnel::find_overlapping_routes(Ipv4Net::default().into())?;
        let is_foreign = |route: &HostRoute| !route.device.as_ref().is_some_and(|name| self.footprint.tag.owns(name));
        let overlaps = routes.into_iter().filter(is_foreign).filter_map(|route| {
            let IpNet::V4(destination) = route.destination else { return None };
            let pool = pools.into_iter().find(|pool| overlapping_route(*pool, &[destination]).is_some())?;
            Some((route, pool))
        });
        Ok(overlaps.collect())
    }

    fn find_needed_machines(&self, plan: &HostPlan) -> std::io::Result<Vec<NeededMachine>> {
        let name_servers = read_upstreams().into_iter().map(|upstream| (NAME_SERVER, upstream.address.ip()));
        let gateways = dunlin_tunnel::list_gateways()?.into_iter().map(|address| ("gateway", address));
        let in_use = [plan.list_routes(), plan.subnets.clone()].concat();
        let mut machines = Vec::new();
        for (role, address) in name_servers.chain(gateways).collect::<BTreeSet<_>>() {
            let IpAddr::V4(address) = address else { continue };
            let mut pools = [plan.pools.containers, plan.pools.services].into_iter();
            let Some(pool) = pools.find(|pool| pool.contains(&address)) else { continue };

            // The host's own address in the pool is on `lo`.
            let route = dunlin_tunnel::look_up_route(address.into())?;
            let is_hidden = route.is_some_and(|route| route.device == "lo" || self.footprint.tag.owns(&route.device));
            let hidden_by = in_use.iter().copied().find(|subnet| is_hidden && subnet.contains(&address));
            machines.push(NeededMachine { role, address, pool, hidden_by });
        }
        Ok(machines)
    }

    /// Asks the kernel for its route to each peer's subnets, to the services, and to this host's own containers.
    fn find_diversion(&self, plan: &HostPlan) -> std::io::Result<Option<Diversion>> {
        let peers = plan.peers.iter().flat_map(|peer| &peer.subnets).copied().map(gateway);
        let own = plan.live.iter().filter(|address| plan.subnets.iter().any(|subnet| subnet.contains(*address)));
        let addresses = peers.chain(plan.virtual_addresses.keys().chain(own).copied());
        for address in addresses.filter(|_| plan.address.is_some()) {
            let route = dunlin_tunnel::look_up_route(address.into())?;
            if route.as_ref().is_none_or(|route| !self.footprint.tag.owns(&route.device)) {
                return Ok(Some(Diversion { address, route, range: plan.pools.range() }));
            }
        }
        Ok(None)
    }

    fn ping_peers(&self, plan: &HostPlan) -> std::io::Result<Vec<PeerPath>> {
        let has_session = |key: [u8; 32]| {
            self.peers.iter().any(|peer| peer.public_key.0 == key && peer.is_answering && peer.last_handshake.is_some())
        };
        let live = plan.peers.iter().filter(|peer| !peer.is_down);
        let mut targets: Vec<_> = live
            .filter_map(|peer| Some((has_session(peer.public_key), gateway(*peer.subnets.first()?), peer.node)))
            .collect();
        // Peers without a session come first.
        targets.sort_unstable();
        targets.truncate(MAX_PINGED);
        let pings = targets.iter().flat_map(|(_, address, _)| [(*address, SMALL_PACKET), (*address, MTU)]);
        let answered = ping::send_all(&pings.collect())?;
        let paths = targets.into_iter().filter_map(|(has_session, address, node)| {
            let host = self.map.hosts.get(&node)?;
            let state = match PathState::judge(&answered, address, has_session) {
                PathState::Works if self.relayed.contains(&node) => PathState::Relayed,
                state => state,
            };
            Some(PeerPath { node: host.name.to_string(), port: host.tunnel?.port, state })
        });
        Ok(paths.collect())
    }
}

impl PathState {
    fn judge(answered: &BTreeSet<(Ipv4Addr, u16)>, address: Ipv4Addr, has_session: bool) -> Self {
        if answered.contains(&(address, MTU)) {
            Self::Works
        } else if answered.contains(&(address, SMALL_PACKET)) {
            Self::LosesLargePackets
        } else if has_session {
            Self::NoEcho
        } else {
            Self::NoHandshake
        }
    }
}
