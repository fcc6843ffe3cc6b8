//! The ports of our bridges: turns on hairpin mode, and ties each port to the address of its container.
//!
//! Isolation trusts the sender's address, and Docker lets a container open raw sockets. A table of the `bridge` family
//! therefore drops frames in which a container claims another pool address than the one on its device.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use crate::Config;
use crate::netlink::{Socket, route};
use crate::table::Contents;

/// Our devices, as they were last seen.
#[derive(Debug)]
pub(crate) struct Ports {
    requests: Socket,
    notifications: Socket,
    needs_scan: bool,
    /// The address of the container behind each port, by the port's index.
    addresses: BTreeMap<u32, Ipv4Addr>,
    /// The names of our bridges.
    pub(crate) bridges: Vec<String>,
}

impl Ports {
    pub(crate) fn open() -> io::Result<Self> {
        let (requests, notifications) = (route::open()?, route::watch_links()?);
        Ok(Self { requests, notifications, needs_scan: true, addresses: BTreeMap::new(), bridges: Vec::new() })
    }

    /// Looks at the devices again if any has changed, and turns on hairpin mode. Returns true if it has looked.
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
            // These requests fail if the container has just ended. The kernel then notifies us again.
            if !port.has_hairpin && route::enable_hairpin(&mut self.requests, port.index).is_err() {
                continue;
            }
            // A port keeps its first address, even if the container has the right to change it.
            let known = self.addresses.get(&port.index).copied();
            let address = known.or_else(|| route::peer_address(&mut self.requests, port.peer?).ok()?);
            addresses.extend(address.map(|address| (port.index, address)));
        }
        self.bridges = bridges().map(|bridge| bridge.name.clone()).collect();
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
        // A container with a second interface may answer from that one's address, which lies outside of the pool.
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
