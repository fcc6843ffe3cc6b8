//! Finds the addresses with which this host reaches the internet.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};

use dunlin_gossip::model::is_public;
use nix::{setsockopt_impl, sockopt_impl};

use crate::{INTERNET, floating, wildcard_of};

sockopt_impl!(
    /// The kinds of IPv6 source addresses that a socket prefers (RFC 5014).
    SourcePreferences,
    SetOnly,
    libc::IPPROTO_IPV6,
    libc::IPV6_ADDR_PREFERENCES,
    libc::c_int
);

/// The source of the route to `target`. A temporary IPv6 address changes daily, so a stable one is preferred.
fn find_stable_source(target: SocketAddr) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind((wildcard_of(target.ip()), 0))?;
    if target.is_ipv6() {
        nix::sys::socket::setsockopt(&socket, SourcePreferences, &libc::IPV6_PREFER_SRC_PUBLIC)?;
    }
    // Connecting a UDP socket sends nothing: it only asks the kernel for the route.
    socket.connect(target)?;
    Ok(socket.local_addr()?.ip())
}

/// True if this host has a route to the address, and a source address for it.
#[must_use]
pub fn has_route(to: IpAddr) -> bool {
    find_stable_source(SocketAddr::new(to, 9)).is_ok_and(|source| !source.is_unspecified())
}

/// True for the ranges that translators (RFC 7335) and proxy tunnels (RFC 2544) use inside a host.
const fn is_host_internal(address: IpAddr) -> bool {
    matches!(address, IpAddr::V4(address) if matches!(address.octets(), [192, 0, 0, _] | [198, 18 | 19, ..]))
}

/// The sources of the default routes that are public: at most one of each IP family, IPv4 first.
#[must_use]
pub fn list_public_addresses() -> Vec<IpAddr> {
    let sources = INTERNET.into_iter().filter_map(|target| find_stable_source(target).ok());
    let public = sources.filter(|it| is_public(*it) && !it.is_unspecified() && !is_host_internal(*it));
    public.filter(|address| !floating::held().contains(address)).collect()
}
