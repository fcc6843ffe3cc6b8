//! Tells the floating addresses on this host's interfaces from the host's own.
//!
//! A floating address carries a mark in the kernel, so an agent knows it before it has read any record.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use dunlin_netlink::{Attributes, Body, SockProtocol, Socket, bytes_at};

/// The mark: the metric of the address's subnet route. A floating address has no such route, so it has no effect.
pub const METRIC: u32 = 7_400;
/// `IFA_RT_PRIORITY`, the attribute that holds the metric.
pub const METRIC_ATTRIBUTE: u16 = 9;
/// The size of `ifaddrmsg`.
const HEADER: usize = 8;

/// An address on an interface of this host.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AssignedAddress {
    /// The index of the interface.
    pub interface: u32,
    /// The address.
    pub address: IpAddr,
    /// True if an agent has put it there as a floating address.
    pub is_floating: bool,
}

/// Lists all addresses of this host, floating or not.
///
/// # Errors
/// If the kernel does not list them.
pub fn list_assigned() -> io::Result<Vec<AssignedAddress>> {
    Socket::open(SockProtocol::NetlinkRoute)?.list(libc::RTM_GETADDR, &Body::new(&[0; HEADER]), |body| {
        let attributes = Attributes::after(HEADER, body);
        let address = attributes.address(libc::IFA_LOCAL).or_else(|| attributes.address(libc::IFA_ADDRESS))?;
        let is_single = bytes_at(body, 1) == Some([if address.is_ipv4() { 32 } else { 128 }]);
        let is_floating = is_single && attributes.bytes(METRIC_ATTRIBUTE) == Some(METRIC.to_ne_bytes());
        Some(AssignedAddress { interface: u32::from_ne_bytes(bytes_at(body, 4)?), address, is_floating })
    })
}

/// The floating addresses that this host holds; empty if they cannot be read.
pub fn held() -> BTreeSet<IpAddr> {
    list_assigned().into_iter().flatten().filter(|it| it.is_floating).map(|it| it.address).collect()
}
