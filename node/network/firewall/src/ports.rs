//! Manages the ports of this node's bridges: turns on hairpin mode, and restricts each port to its container's address.
//!
//! Isolation relies on the source address, but Docker lets a container open raw sockets. So a table of the `bridge`
//! family drops each frame whose source is a pool address other than the container's own.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;

use dunlin_netlink::Socket;
use ipnet::Ipv4Net;

use crate::Config;
use crate::kernel::route;
use crate::table::Contents;

/// This node's bridges and their ports, as of the last scan.
#[derive(Debug)]
pub(crate) struct Ports {
    requests: Socket,
    notifications: Socket,
    needs_scan: bool,
    /// The address of the container behind each port, by the port's index.
    addresses: BTreeMap<u32, Ipv4Addr>,
    /// The names of this node's bridges.
    pub(crate) bridges: Vec<String>,
    /// The names of this node's bridges whose frames bypass the firewall.
    pub(crate) unfiltered: Vec<String>,
}

impl Ports {
    pub(crate) fn open() -> io::Result<Self> {
        let requests = route::open()?;
        let notifications = route::watch_links()?;
        Ok(Self {
            requests,
            notifications,
            needs_scan: true,
            addresses: BTreeMap::new(),
            bridges: Vec::new(),
            unfiltered: Vec::new(),
        })
    }

    /// Rescans the devices if any has changed, and turns on hairpin mode for new ports. Returns true if it rescanned.
    pub(crate) fn refresh(&mut self, config: &Config) -> io::Result<bool> {
        self.needs_scan |= self.notifications.discard_notifications();
        if !self.needs_scan {
            return Ok(false);
        }
        let Some(links) = route::links(&mut self.requests)? else { return Ok(false) };
        let bridges = || links.iter().filter(|link| config.is_bridge(&link.name));
        let indexes: BTreeSet<u32> = bridges().map(|bridge| bridge.index).collect();
        let mut addresses = BTreeMap::new();
        for port in links.iter().filter(|link| link.bridge.is_some_and(|bridge| indexes.contains(&bridge))) {
            // These requests fail if the container has just exited. The kernel then sends another notification.
            if !port.has_hairpin && route::enable_hairpin(&mut self.requests, port.index).is_err() {
                continue;
            }
            // A port keeps its first address, even if the container has permission to change its address.
            let known = self.addresses.get(&port.index).copied();
            let address = known.or_else(|| route::peer_address(&mut self.requests, port.peer?).ok()?);
            addresses.extend(address.map(|address| (port.index, address)));
        }
        self.bridges = bridges().map(|bridge| bridge.name.clone()).collect();
        self.unfiltered = bridges().filter(|bridge| !bridge.calls_netfilter).map(|it| it.name.clone()).collect();
        self.addresses = addresses;
        self.needs_scan = false;
        Ok(true)
    }

    /// The contents of the `bridge` table.
    pub(crate) fn rules(&self, pool: Ipv4Net) -> Contents {
        let mut contents = Contents::default();
        contents.add_set("ports", "type iface_index", self.addresses.keys());
        let pairs = self.addresses.iter().map(|(port, address)| format!("{port} . {address}"));
        contents.add_set("addresses", "type iface_index . ipv4_addr", pairs);
        // A container with a second interface may reply from that interface's address, which is outside the pool.
        let rules = vec![
            "iif != @ports accept".to_owned(),
            "ether type != { ip, arp } drop".to_owned(),
            format!("ip saddr {pool} iif . ip saddr != @addresses drop"),
            format!("arp saddr ip {pool} iif . arp saddr ip != @addresses drop"),
        ];
        contents.add_base_chain("prerouting", "type filter hook prerouting priority -200", rules);
        contents
    }
}
