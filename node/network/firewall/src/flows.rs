//! Decides which tracked connections are stale under a plan.
//!
//! The rules check only the first packet of a connection. After the connection's tracking entry is deleted, the next
//! packet counts as a first packet, and goes to another backend or is refused. A TCP client gets a reset in both cases.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use dunlin_netlink::Socket;
use dunlin_network::{Backends, HostPlan};

use crate::Error;
use crate::kernel::conntrack::{self, Flow};
use crate::rules::{host_addresses, is_local};

/// Deletes the tracked connections that are stale under a plan.
#[derive(Debug, Default)]
pub(crate) struct Sweeper {
    /// The containers that were live at the last sweep. `None` before the first sweep.
    live: Option<BTreeSet<Ipv4Addr>>,
}

impl Sweeper {
    pub(crate) fn sweep(&mut self, socket: &mut Socket, plan: &HostPlan) -> Result<(), Error> {
        let judge = Judge { plan, hosts: host_addresses(plan), earlier_live: self.live.as_ref() };
        conntrack::delete_flows(socket, |flow| judge.is_stale(flow)).map_err(Error::io("delete ended connections"))?;
        self.live = Some(plan.live.clone());
        Ok(())
    }
}

struct Judge<'a> {
    plan: &'a HostPlan,
    hosts: BTreeSet<Ipv4Addr>,
    earlier_live: Option<&'a BTreeSet<Ipv4Addr>>,
}

impl Judge<'_> {
    fn is_stale(&self, flow: &Flow) -> bool {
        self.has_lost_an_end(flow) || self.has_lost_its_backend(flow) || self.is_forbidden(flow)
    }

    fn has_lost_an_end(&self, flow: &Flow) -> bool {
        // A remote client can connect before gossip announces it. So it counts as gone only if it was live earlier.
        let was_known =
            is_local(self.plan, flow.client) || self.earlier_live.is_none_or(|earlier| earlier.contains(&flow.client));
        let has_local_end = is_local(self.plan, flow.client) || is_local(self.plan, flow.server);
        has_local_end && (self.is_gone(flow.server) || was_known && self.is_gone(flow.client))
    }

    fn is_gone(&self, address: Ipv4Addr) -> bool {
        let is_container = self.plan.pools.containers.contains(&address) && !self.hosts.contains(&address);
        is_container && !self.plan.live.contains(&address)
    }

    /// True if a connection to a virtual or fixed address does not lead to one of that address's current backends.
    ///
    /// A TCP connection stays with a former backend, because that replica is finishing its requests.
    fn has_lost_its_backend(&self, flow: &Flow) -> bool {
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

    /// True if the plan no longer permits this connection of a local container, or no longer admits it from the tunnel,
    /// for example because the server's address was reused.
    fn is_forbidden(&self, flow: &Flow) -> bool {
        let pools = self.plan.pools;
        let is_published = flow.target != flow.server && !pools.services.contains(&flow.target);
        let is_dns_or_ping = flow.port == Some(53) || flow.protocol == libc::IPPROTO_ICMP;
        if is_published || self.hosts.contains(&flow.server) && is_dns_or_ping {
            return false;
        }
        if !is_local(self.plan, flow.client) {
            return is_local(self.plan, flow.server) && !self.plan.admits(flow.client, flow.server);
        }
        let is_to_own_host = self.hosts.contains(&flow.server) && is_local(self.plan, flow.server);
        !self.hosts.contains(&flow.client)
            && pools.containers.contains(&flow.server)
            && !is_to_own_host
            && !self.plan.permits(flow.client, flow.server)
    }
}
