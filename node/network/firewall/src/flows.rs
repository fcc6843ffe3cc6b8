//! Decides which tracked connections are stale under a plan.
//!
//! The rules check only the first packet of a connection. After the connection's tracking entry is deleted, the next
//! packet counts as a first packet, and goes to another backend or is refused. A TCP client gets a reset in both cases.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

use dunlin_gossip::model::{Port, Protocol};
use dunlin_netlink::Socket;
use dunlin_network::{Backends, HostPlan, OpenPort};
use ipnet::Ipv4Net;

use crate::firewall::open_socket;
use crate::kernel::conntrack::{self, Flow};
use crate::rules::{host_addresses, is_local};
use crate::{Error, LocalFacts, marks};

/// Forgets the UDP flows that came to this host's containers through the host with the pool address `entry`. Call it
/// on taking a floating address from that host. `pool` is the container pool.
///
/// Their next packets come straight from the clients. The kernel would tell those apart from the old entries by
/// changing the source port, and the containers would see new clients.
///
/// # Errors
/// If the kernel refuses.
pub fn forget_flows_from(pool: Ipv4Net, entry: Ipv4Addr) -> Result<(), Error> {
    let mark = marks::wrapped_with(pool, entry);
    delete(&mut open_socket()?, |flow| is_udp(flow) && flow.mark == mark && flow.server == flow.target)
}

/// Prepares the connections that entered this host at a floating address for entering elsewhere. Call it on releasing
/// the address.
///
/// UDP flows to this host's containers are forgotten, because they come back through the next owner. TCP entries stay
/// for the replies that are on their way. They stop checking sequence numbers, because the address may return.
///
/// # Errors
/// If the kernel refuses.
pub fn release_flows_to(floating: IpAddr) -> Result<(), Error> {
    let mut socket = open_socket()?;
    delete(&mut socket, |flow| is_udp(flow) && flow.target == floating && flow.mark == marks::FROM_OUTSIDE)?;
    conntrack::loosen_flows(&mut socket, |flow| flow.protocol == libc::IPPROTO_TCP && flow.target == floating)
        .map_err(Error::io("change tracked connections"))
}

const fn is_udp(flow: &Flow) -> bool {
    flow.protocol == libc::IPPROTO_UDP
}

fn delete(socket: &mut Socket, is_stale: impl Fn(&Flow) -> bool) -> Result<(), Error> {
    conntrack::delete_flows(socket, is_stale).map_err(Error::io("delete ended connections"))
}

/// Deletes the tracked connections that are stale under a plan.
#[derive(Debug, Default)]
pub(crate) struct Sweeper {
    /// The containers that were live at the last sweep. `None` before the first sweep.
    live: Option<BTreeSet<Ipv4Addr>>,
}

impl Sweeper {
    pub(crate) fn sweep(&mut self, socket: &mut Socket, plan: &HostPlan, facts: &LocalFacts) -> Result<(), Error> {
        let judge = Judge { plan, facts, hosts: host_addresses(plan), earlier_live: self.live.as_ref() };
        delete(socket, |flow| judge.is_stale(flow))?;
        self.live = Some(plan.live.clone());
        Ok(())
    }
}

struct Judge<'a> {
    plan: &'a HostPlan,
    facts: &'a LocalFacts,
    hosts: BTreeSet<Ipv4Addr>,
    earlier_live: Option<&'a BTreeSet<Ipv4Addr>>,
}

impl Judge<'_> {
    fn is_stale(&self, flow: &Flow) -> bool {
        self.is_stale_at_cluster_port(flow)
            || flow.to_ipv4().is_some_and(|flow| {
                self.has_lost_an_end(&flow) || self.has_lost_its_backend(&flow) || self.is_forbidden(&flow)
            })
    }

    /// True if a connection that entered at a cluster port leads elsewhere than a new one would.
    ///
    /// An established TCP connection stays for as long as its container runs. A UDP flow also moves if it began before
    /// the port opened: a client that keeps sending would never get through.
    fn is_stale_at_cluster_port(&self, flow: &Flow) -> bool {
        let Some(protocol) = protocol_with_ports(flow.protocol) else { return false };
        let Some(port) = flow.port.map(|number| Port { protocol, number }) else { return false };
        let ingress = &self.plan.ingress;
        let open = ingress.find(flow.target, port).filter(|_| ingress.admits(flow.client, flow.target, port));
        if flow.mark & marks::CLUSTER_PORT_MASK != marks::CLUSTER_PORT {
            let is_for_own_dns = port.number == 53 && ingress.node_addresses.contains(&flow.client);
            return protocol == Protocol::Udp && open.is_some() && !is_for_own_dns;
        }
        if flow.server == flow.target && flow.server_port == flow.port {
            // It has entered at another host.
            return false;
        }
        // Closed connections go before their container does. Docker would delete them by the client's port then, and so hit
        // a new connection from that port.
        if protocol == Protocol::Tcp && flow.is_answered && !flow.is_closed {
            return matches!(flow.server, IpAddr::V4(server) if self.is_gone(server));
        }
        let open = open.or_else(|| {
            let is_from_inside = flow.mark == marks::CLUSTER_PORT;
            ingress.entries_of(port).iter().find(|open| is_from_inside && open.is_open_to_containers)
        });
        !open.is_some_and(|open| self.leads_to(open, flow))
    }

    fn leads_to(&self, open: &OpenPort, flow: &Flow) -> bool {
        if open.is_proxied_at(flow.target) {
            return self.facts.proxy_port(open) == flow.server_port;
        }
        open.backends.iter().any(|backend| flow.server == *backend.ip() && flow.server_port == Some(backend.port()))
    }

    fn has_lost_an_end(&self, flow: &Flow<Ipv4Addr>) -> bool {
        // A remote client can connect before gossip announces it. So it counts as gone only if it was live earlier.
        let was_known =
            is_local(self.plan, flow.client) || self.earlier_live.is_none_or(|earlier| earlier.contains(&flow.client));
        // A client from outside may be in a network that overlaps the pool.
        let was_container = was_known && flow.mark != marks::FROM_OUTSIDE && !marks::is_wrapped(flow.mark);
        let has_local_end = is_local(self.plan, flow.client) || is_local(self.plan, flow.server);
        has_local_end && (self.is_gone(flow.server) || was_container && self.is_gone(flow.client))
    }

    fn is_gone(&self, address: Ipv4Addr) -> bool {
        let is_container = self.plan.pools.containers.contains(&address) && !self.hosts.contains(&address);
        is_container && !self.plan.live.contains(&address)
    }

    /// True if a connection to a virtual or fixed address does not lead to one of that address's current backends.
    ///
    /// A TCP connection stays with a former backend, because that replica is finishing its requests.
    fn has_lost_its_backend(&self, flow: &Flow<Ipv4Addr>) -> bool {
        let is_stream = matches!(flow.protocol, libc::IPPROTO_TCP | libc::IPPROTO_SCTP);
        let lacks_server = |backends: &Backends| !backends.addresses.contains(&flow.server);
        if is_stream && flow.server != flow.target {
            return false;
        }
        if self.plan.pools.services.contains(&flow.target) {
            let backends = self.plan.virtual_addresses.get(&flow.target);
            return is_local(self.plan, flow.client) && backends.is_none_or(lacks_server);
        }
        // The host sends to a fixed address from any of its addresses.
        let is_container = self.plan.pools.containers.contains(&flow.client);
        let sender = if is_container { Some(flow.client) } else { self.plan.address };
        let networks = self.plan.networks.values().filter(|network| !network.fixed_addresses.is_empty());
        let mut joined = networks.filter(|network| sender.is_some_and(|sender| network.senders.contains(&sender)));
        joined.find_map(|network| network.fixed_addresses.get(&flow.target)).is_some_and(lacks_server)
    }

    /// True if another host has passed this connection on from a cluster port.
    fn is_from_entry_host(&self, flow: &Flow<Ipv4Addr>) -> bool {
        let Some((protocol, port)) = protocol_with_ports(flow.protocol).zip(flow.server_port) else { return false };
        self.hosts.contains(&flow.client)
            && self.plan.ingress.targets.contains(&(protocol, SocketAddrV4::new(flow.server, port)))
    }

    /// True if the plan no longer permits this connection of a local container, or no longer admits it from the tunnel,
    /// for example because the server's address was reused.
    fn is_forbidden(&self, flow: &Flow<Ipv4Addr>) -> bool {
        let pools = self.plan.pools;
        let is_published = flow.target != flow.server && !pools.services.contains(&flow.target);
        let is_dns_or_ping = flow.port == Some(53) || flow.protocol == libc::IPPROTO_ICMP;
        if is_published || self.hosts.contains(&flow.server) && is_dns_or_ping {
            return false;
        }
        if !is_local(self.plan, flow.client) {
            return is_local(self.plan, flow.server)
                && !self.plan.admits(flow.client, flow.server)
                && !self.is_from_entry_host(flow);
        }
        let is_to_own_host = self.hosts.contains(&flow.server) && is_local(self.plan, flow.server);
        !self.hosts.contains(&flow.client)
            && pools.containers.contains(&flow.server)
            && !is_to_own_host
            && !self.plan.permits(flow.client, flow.server)
    }
}

/// The protocol with this IP number, if a service can publish its ports.
const fn protocol_with_ports(number: i32) -> Option<Protocol> {
    match number {
        libc::IPPROTO_TCP => Some(Protocol::Tcp),
        libc::IPPROTO_UDP => Some(Protocol::Udp),
        _ => None,
    }
}
