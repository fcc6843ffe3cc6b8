//! Adds and removes floating addresses, and reads the host's routers and MAC addresses.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use dunlin_host::floating::{METRIC, METRIC_ATTRIBUTE, list_assigned};
use dunlin_netlink::{Attributes, Body, CREATE, SockProtocol, Socket};
use dunlin_network::floating::{LIFETIME, Mac};

/// The size of `rtmsg`.
const ROUTE_HEADER: usize = 12;
/// The most routers that are asked as witnesses.
const MAX_ROUTERS: usize = 2;

const fn family_of(address: IpAddr) -> u8 {
    (if address.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 }) as u8
}

/// Names an address with the longest prefix. It therefore has no subnet, and makes no other address secondary.
fn describe(interface: u32, address: IpAddr) -> Body {
    let prefix_len = if address.is_ipv4() { 32 } else { 128 };
    let header = [[family_of(address), prefix_len, 0, libc::RT_SCOPE_UNIVERSE], interface.to_ne_bytes()];
    Body::new(header.as_flattened()).with_address(libc::IFA_LOCAL, address).with_address(libc::IFA_ADDRESS, address)
}

/// Puts a floating address on an interface, or renews its lifetime.
///
/// The kernel does not choose it as a source: IPv6 avoids an address whose preferred lifetime is over, and IPv4 takes
/// the address in the next hop's subnet.
///
/// A hook or a cloud's agent may put a routed address on the host too. Such a copy is never changed.
pub(super) fn hold(interface: u32, address: IpAddr, is_routed: bool) -> io::Result<()> {
    let mut copies = list_assigned()?;
    copies.retain(|it| it.address == address && !it.is_floating);
    if !is_routed && !copies.is_empty() {
        return Err(io::Error::other("another program has put the address on this host"));
    }
    if copies.iter().any(|copy| copy.interface == interface) {
        return Ok(());
    }
    let lifetimes = [0, LIFETIME.as_secs() as u32, 0, 0].map(u32::to_ne_bytes);
    // The election has asked for duplicates already.
    let flags = libc::IFA_F_NOPREFIXROUTE | if address.is_ipv6() { libc::IFA_F_NODAD } else { 0 };
    let body = describe(interface, address)
        .with(libc::IFA_CACHEINFO, lifetimes.as_flattened())
        .with(libc::IFA_FLAGS, &flags.to_ne_bytes())
        .with(METRIC_ATTRIBUTE, &METRIC.to_ne_bytes());
    let flags = CREATE | libc::NLM_F_REPLACE as u16;
    Socket::open(SockProtocol::NetlinkRoute)?.request(libc::RTM_NEWADDR, flags, &body).map(drop)
}

/// Removes a floating address. An address that another program has added stays.
pub(super) fn remove(interface: u32, address: IpAddr) -> io::Result<()> {
    if !list_assigned()?.iter().any(|it| it.is_floating && it.interface == interface && it.address == address) {
        return Ok(());
    }
    match Socket::open(SockProtocol::NetlinkRoute)?.request(libc::RTM_DELADDR, 0, &describe(interface, address)) {
        Err(error) if matches!(error.raw_os_error(), Some(libc::EADDRNOTAVAIL | libc::ENODEV)) => Ok(()),
        removed => removed.map(drop),
    }
}

/// Removes all floating addresses from this host. No agent may be running.
///
/// # Errors
/// If the kernel refuses.
pub fn remove_all() -> io::Result<()> {
    list_assigned()?.iter().filter(|it| it.is_floating).try_for_each(|it| remove(it.interface, it.address))
}

/// The gateways of the routes through an interface, in the IP family of `address`. The default route's comes first.
pub(super) fn list_routers(interface: u32, address: IpAddr) -> io::Result<Vec<IpAddr>> {
    let mut header = [0; ROUTE_HEADER];
    header[0] = family_of(address);
    let mut routes =
        Socket::open(SockProtocol::NetlinkRoute)?.list(libc::RTM_GETROUTE, &Body::new(&header), |body| {
            let attributes = Attributes::after(ROUTE_HEADER, body);
            let is_on_interface = attributes.bytes(libc::RTA_OIF) == Some(interface.to_ne_bytes());
            let prefix_len = *body.get(1)?;
            Some((prefix_len, attributes.address(libc::RTA_GATEWAY).filter(|_| is_on_interface)?))
        })?;
    routes.sort_unstable();
    let mut seen = BTreeSet::new();
    Ok(routes.into_iter().map(|(_, router)| router).filter(|router| seen.insert(*router)).take(MAX_ROUTERS).collect())
}

/// The MAC addresses of all of this host's interfaces, with or without an IP address.
pub(super) fn list_macs() -> BTreeSet<Mac> {
    let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
    interfaces.filter_map(|interface| interface.address?.as_link_addr()?.addr()).collect()
}
