//! Restarts or holds back replicas whose published ports do not match the host's addresses.
//!
//! A replica with a port for other nodes is not ready while its host lacks the node's address. It restarts if it
//! listens at a former address of the node, or on all addresses of a host that has gained a public one. Such a restart
//! is not a failure: it counts neither for the restart policy nor for a rollout.
//!
//! A routed port has no binding, so it follows the host's addresses without a restart. Its replica restarts only if the
//! node stops routing the port, and the engine has to bind it.

use alloc::string::ToString;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, SocketAddr};

use dunlin_gossip::model::{
    AllocId, HealthCheck, NodeHeader, Phase, Probe, Protocol, PublishedPort, Reach, ServiceSpec,
};

use super::stop_state::Cause;
use super::{Call, OwnAllocation, OwnAllocations, Urgency};
use crate::contract::{AddressReport, AllocationEvent, ProbeRequest};

/// Whether other nodes reach a run at its node's address. Only a `Usable` run can be ready.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AddressState {
    /// No problem is known.
    Usable,
    /// The run started while the node had another address. The next address report decides whether it must restart.
    Changed,
    /// The host lacks the node's address.
    Missing,
    /// The run is being stopped, so that the next one listens at the right addresses.
    Restarting,
}

/// Why a run has to restart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stale {
    /// The run may not be listening at the node's address.
    Moved,
    /// The run listens on all addresses, which the node no longer allows.
    TooOpen,
    /// The run has a cluster port that the node does not route and the engine has not bound.
    Unserved,
}

impl OwnAllocation {
    fn reachable_ports(&self) -> impl Iterator<Item = &PublishedPort> {
        self.record.ports.iter().filter(|port| port.reach == Reach::Cluster)
    }

    /// The ports for other nodes that a socket or a binding in the engine serves.
    fn bound_ports(&self) -> impl Iterator<Item = &PublishedPort> {
        self.reachable_ports().filter(|port| !self.record.is_routed(port))
    }

    /// Marks an adopted run as not ready if it started while the node had another address.
    pub(super) fn note_address_change(&mut self, header: &NodeHeader) {
        self.is_adopted = true;
        let has_moved = self.record.endpoint.as_ref().is_some_and(|endpoint| endpoint.node != header.service_address);
        if has_moved && self.bound_ports().next().is_some() {
            self.address = AddressState::Changed;
            self.record.ready = false;
        }
    }

    /// The request for a health check. A routed port is probed at the container, since the node's port may lead to
    /// another replica. A number that names no published port is a port inside the replica.
    pub(crate) fn probe_request(&self, check: &HealthCheck, header: &NodeHeader) -> ProbeRequest {
        let probe = check.probe.clone();
        let timeout = check.timeout;
        if let Probe::Http { port: name, .. } | Probe::Tcp { port: name } = &probe
            && let Ok(inner) = name.parse::<u16>()
            && !self.record.ports.iter().any(|port| port.name == *name && port.protocol == Protocol::Tcp)
        {
            let port = PublishedPort {
                name: name.clone(),
                protocol: Protocol::Tcp,
                inner,
                outer: inner,
                reach: Reach::Cluster,
            };
            let is_at_container = self.record.address.is_some();
            let is_on_host = self.spec().is_some_and(|spec| spec.workload.is_on_host_network());
            // Without a port the check fails. The host's port of that number belongs to another program.
            let ports = Vec::from_iter((is_at_container || is_on_host).then_some(port));
            let address = self.record.address.map_or(header.service_address, IpAddr::V4);
            return ProbeRequest { probe, ports, address, is_at_container, timeout };
        }
        if let Probe::Http { port: name, .. } | Probe::Tcp { port: name } = &probe
            && let Some(port) = self.record.ports.iter().find(|port| port.name == *name && self.record.is_routed(port))
            && let Some(address) = self.record.address
        {
            let ports = Vec::from([PublishedPort { outer: port.inner, reach: Reach::Cluster, ..port.clone() }]);
            return ProbeRequest { probe, ports, address: address.into(), is_at_container: true, timeout };
        }
        let (ports, address) = self.probe_target(&probe, header);
        ProbeRequest { probe, ports, address, is_at_container: false, timeout }
    }

    /// The ports and the address for a probe. A port whose `host_ip` excludes the usual address is probed there.
    fn probe_target(&self, probe: &Probe, header: &NodeHeader) -> (Vec<PublishedPort>, IpAddr) {
        let mut ports = self.record.ports.clone();
        let endpoint = self.record.endpoint.as_ref();
        let usual = endpoint.map_or(header.service_address, |e| e.instance.unwrap_or(e.node));
        if let Probe::Http { port, .. } | Probe::Tcp { port } = probe
            && let Some(spec) = self.spec()
            && let Some(&named) = spec.host_ips.of(port).first()
        {
            // The driver always probes a port of `Reach::Node` at 127.0.0.1.
            for port in &mut ports {
                port.reach = Reach::Cluster;
            }
            return (ports, if spec.host_ips.covers(port, usual) { usual } else { named });
        }
        (ports, usual)
    }

    pub(super) fn has_ports_to_check(&self) -> bool {
        self.reachable_ports().next().is_some() || self.spec().is_some_and(|spec| !spec.cluster_ports.is_empty())
    }

    /// True if nothing serves a cluster port of this run. An agent of 0.2.0 has left no `routed` in the record.
    /// Only an adopted run is compared with its bindings, so that an engine that hides them causes no loop.
    fn is_unserved(&self, id: AllocId, spec: &ServiceSpec, header: &NodeHeader, report: &AddressReport) -> bool {
        if !self.record.routed.is_empty() {
            return self.record.address.is_none() || header.ingress.is_none();
        }
        let Some(bindings) = report.bindings.get(&(id, self.attempt)).filter(|_| self.is_adopted) else { return false };
        spec.each_cluster_port().any(|(port, ..)| bindings.iter().all(|at| at.port() != port.number))
    }

    pub(super) fn find_stale(
        &self,
        id: AllocId,
        spec: &ServiceSpec,
        header: &NodeHeader,
        report: &AddressReport,
    ) -> Option<Stale> {
        if self.is_unserved(id, spec, header, report) {
            return Some(Stale::Unserved);
        }
        if spec.workload.is_on_host_network() {
            // The addresses that the program has bound are unknown, and its DUNLIN_ADDRESS is stale.
            return (self.address == AddressState::Changed && !report.is_missing).then_some(Stale::Moved);
        }
        let bindings = report.bindings.get(&(id, self.attempt))?;
        let own = report.listens_at;
        let is_at_node = |name: &str| spec.host_ips.exclusive(name).is_none() && spec.host_ips.covers(name, own);
        self.bound_ports().filter(|port| is_at_node(&port.name)).find_map(|port| {
            let bound = || bindings.iter().filter(|at| at.port() == port.outer).map(SocketAddr::ip);
            let follows_node = spec.host_ips.of(&port.name).is_empty();
            if follows_node && !report.allows_wildcard && bound().any(|ip| ip == Ipv4Addr::UNSPECIFIED) {
                return Some(Stale::TooOpen);
            }
            let covers = |ip: IpAddr| ip == own || (ip.is_unspecified() && ip.is_ipv4() == own.is_ipv4());
            (!report.is_missing && bound().next().is_some() && !bound().any(covers)).then_some(Stale::Moved)
        })
    }
}

impl OwnAllocations {
    /// Checks every running replica against the host's addresses.
    pub(crate) fn check_addresses(&mut self, call: &mut Call<'_>, report: &AddressReport) {
        for id in self.select(|own| own.is_running() && !own.stop.is_interrupted() && own.has_ports_to_check()) {
            self.check_address(call, id, report);
        }
    }

    fn check_address(&mut self, call: &mut Call<'_>, id: AllocId, report: &AddressReport) {
        let address = call.config.header.service_address;
        let Some(own) = self.map.get_mut(&id) else { return };
        let Some(spec) = own.spec() else { return };
        let is_well = own.record.phase == Phase::Healthy || (spec.health.is_none() && own.uptime.due().is_none());
        let (state, event) = match own.find_stale(id, spec, &call.config.header, report) {
            Some(Stale::Moved) => (AddressState::Restarting, Some(AllocationEvent::AddressChanged { address })),
            Some(Stale::Unserved) => (AddressState::Restarting, Some(AllocationEvent::PortUnserved)),
            Some(Stale::TooOpen) => (AddressState::Restarting, Some(AllocationEvent::WildcardClosed)),
            None if report.is_missing => (AddressState::Missing, Some(AllocationEvent::AddressLost { address })),
            None => (AddressState::Usable, None),
        };
        if core::mem::replace(&mut own.address, state) == state || (own.is_paused && state != AddressState::Restarting)
        {
            return;
        }
        own.record.ready = state == AddressState::Usable && is_well;
        own.record.detail = event.as_ref().map(ToString::to_string).unwrap_or_default();
        if state == AddressState::Restarting {
            own.resends = 0;
        }
        if let Some(event) = event {
            call.report(&own.record.replica, event);
        }
        self.publish(call, id, Urgency::Now);
        if state == AddressState::Restarting {
            self.interrupt(call, id, Cause::Address);
        }
    }
}
