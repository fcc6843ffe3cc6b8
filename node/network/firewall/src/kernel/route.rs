//! Asks the kernel about devices, addresses and routes, and sets options of bridges and their ports.

use std::io;
use std::net::Ipv4Addr;

use dunlin_netlink::{Attributes, Body, SockProtocol, Socket, bytes_at};

const LINK_HEADER_LENGTH: usize = 16;
const ADDRESS_HEADER_LENGTH: usize = 8;
const ROUTE_HEADER_LENGTH: usize = 12;
/// `IFLA_BRPORT_MODE`: lets the bridge send a frame back out through the port on which it arrived.
const HAIRPIN_MODE: u16 = 4;
/// `IFLA_BR_NF_CALL_IPTABLES` and `IFLA_BR_NF_CALL_IP6TABLES`: send a bridge's frames through the firewall.
const NETFILTER_SWITCHES: [u16; 2] = [36, 37];
/// `IFA_TARGET_NETNSID`: the network namespace whose addresses are dumped.
const TARGET_NAMESPACE: u16 = 10;

/// A network device.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) index: u32,
    pub(crate) name: String,
    /// The index of the bridge to which the device is attached.
    pub(crate) bridge: Option<u32>,
    pub(crate) has_hairpin: bool,
    /// True for a bridge whose own switches send its frames through the firewall.
    pub(crate) calls_netfilter: bool,
    /// True if the device is a bridge.
    pub(crate) is_bridge: bool,
    pub(crate) is_veth: bool,
    /// True if the device is up, and is not the loopback device.
    pub(crate) leads_outside: bool,
    /// The other end of a veth pair, if that end is in another network namespace.
    pub(crate) peer: Option<LinkPeer>,
}

/// A device in another network namespace.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkPeer {
    namespace: i32,
    pub(crate) index: u32,
}

/// Opens a socket for the requests of this module.
pub(crate) fn open() -> io::Result<Socket> {
    let socket = Socket::open(SockProtocol::NetlinkRoute)?;
    // Without strict checking the kernel ignores `TARGET_NAMESPACE`, and dumps the host's addresses.
    socket.enable_strict_checks()?;
    Ok(socket)
}

/// Opens a socket that is notified whenever a device is added, changed or removed.
pub(crate) fn watch_links() -> io::Result<Socket> {
    Socket::subscribe(libc::RTMGRP_LINK)
}

/// Lists all devices. Returns `None` if the devices changed during the listing.
pub(crate) fn links(socket: &mut Socket) -> io::Result<Option<Vec<Link>>> {
    let mut links = Vec::new();
    let is_consistent =
        socket.dump(libc::RTM_GETLINK, &Body::new(&[0; LINK_HEADER_LENGTH]), |body| links.extend(parse_link(body)))?;
    Ok(is_consistent.then_some(links))
}

/// The header of a request about one device. It clears the given flags of the device.
fn select_link(index: u32, cleared_flags: i32) -> Body {
    Body::new([[0; 4], index.to_ne_bytes(), [0; 4], cleared_flags.to_ne_bytes()].as_flattened())
}

pub(crate) fn link(socket: &mut Socket, index: u32) -> io::Result<Link> {
    let answer = socket.request(libc::RTM_GETLINK, 0, &select_link(index, 0))?;
    parse_link(&answer).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// Puts a device into a group, which rules can match. Devices begin in group 0.
pub(crate) fn set_group(socket: &mut Socket, index: u32, group: u32) -> io::Result<()> {
    socket.request(libc::RTM_SETLINK, 0, &select_link(index, 0).with(libc::IFLA_GROUP, &group.to_ne_bytes())).map(drop)
}

pub(crate) fn set_down(socket: &mut Socket, index: u32) -> io::Result<()> {
    socket.request(libc::RTM_SETLINK, 0, &select_link(index, libc::IFF_UP)).map(drop)
}

fn parse_link(body: &[u8]) -> Option<Link> {
    let link = Attributes::after(LINK_HEADER_LENGTH, body);
    let info = link.get(libc::IFLA_LINKINFO);
    let port = info.and_then(|info| info.get(libc::IFLA_INFO_SLAVE_DATA));
    let bridge = info.filter(|info| info.text(libc::IFLA_INFO_KIND) == Some("bridge"));
    let is_on = |switch| bridge.and_then(|info| info.get(libc::IFLA_INFO_DATA)?.bytes(switch)) == Some([1]);
    let peer = link.bytes(libc::IFLA_LINK_NETNSID).zip(link.bytes(libc::IFLA_LINK));
    Some(Link {
        index: u32::from_ne_bytes(bytes_at(body, 4)?),
        name: link.text(libc::IFLA_IFNAME)?.to_owned(),
        bridge: link.bytes(libc::IFLA_MASTER).map(u32::from_ne_bytes),
        has_hairpin: port.and_then(|port| port.bytes(HAIRPIN_MODE)) == Some([1]),
        calls_netfilter: NETFILTER_SWITCHES.into_iter().all(is_on),
        is_bridge: bridge.is_some(),
        is_veth: info.and_then(|info| info.text(libc::IFLA_INFO_KIND)) == Some("veth"),
        leads_outside: i32::from_ne_bytes(bytes_at(body, 8)?) & (libc::IFF_UP | libc::IFF_LOOPBACK) == libc::IFF_UP,
        peer: peer.map(|(namespace, index)| LinkPeer {
            namespace: i32::from_ne_bytes(namespace),
            index: u32::from_ne_bytes(index),
        }),
    })
}

pub(crate) fn enable_hairpin(socket: &mut Socket, port: u32) -> io::Result<()> {
    let header = [[libc::AF_BRIDGE as u8, 0, 0, 0], port.to_ne_bytes(), [0; 4], [0; 4]];
    let settings = Body::default().with(HAIRPIN_MODE, &[1]);
    let request = Body::new(header.as_flattened()).with_nested(libc::IFLA_PROTINFO, &settings);
    socket.request(libc::RTM_SETLINK, 0, &request).map(drop)
}

pub(crate) fn enable_netfilter(socket: &mut Socket, bridge: &str) -> io::Result<()> {
    let switches = NETFILTER_SWITCHES.into_iter().fold(Body::default(), |body, switch| body.with(switch, &[1]));
    let info = Body::default().with_text(libc::IFLA_INFO_KIND, "bridge").with_nested(libc::IFLA_INFO_DATA, &switches);
    let request = Body::new(&[0; LINK_HEADER_LENGTH])
        .with_text(libc::IFLA_IFNAME, bridge)
        .with_nested(libc::IFLA_LINKINFO, &info);
    socket.request(libc::RTM_NEWLINK, 0, &request).map(drop)
}

/// The first IPv4 address of a device in another network namespace.
pub(crate) fn peer_address(socket: &mut Socket, peer: LinkPeer) -> io::Result<Option<Ipv4Addr>> {
    let header = [[libc::AF_INET as u8, 0, 0, 0], peer.index.to_ne_bytes()];
    let request = Body::new(header.as_flattened()).with(TARGET_NAMESPACE, &peer.namespace.to_ne_bytes());
    Ok(socket.list(libc::RTM_GETADDR, &request, parse_address)?.first().copied())
}

/// The IPv4 addresses of the devices in the socket's own namespace.
pub(crate) fn addresses(socket: &mut Socket) -> io::Result<Vec<Ipv4Addr>> {
    let header = [[libc::AF_INET as u8, 0, 0, 0], [0; 4]];
    socket.list(libc::RTM_GETADDR, &Body::new(header.as_flattened()), parse_address)
}

fn parse_address(body: &[u8]) -> Option<Ipv4Addr> {
    Attributes::after(ADDRESS_HEADER_LENGTH, body).bytes::<4>(libc::IFA_LOCAL).map(Ipv4Addr::from)
}

/// Returns the output device's index and the source address of the host's route to `destination`.
pub(crate) fn route_to(socket: &mut Socket, destination: Ipv4Addr) -> Option<(u32, Ipv4Addr)> {
    let header = [[libc::AF_INET as u8, 32, 0, 0], [0; 4], [0; 4]];
    let request = Body::new(header.as_flattened()).with(libc::RTA_DST, &destination.octets());
    let answer = socket.request(libc::RTM_GETROUTE, 0, &request).ok()?;
    let route = Attributes::after(ROUTE_HEADER_LENGTH, &answer);
    Some((u32::from_ne_bytes(route.bytes(libc::RTA_OIF)?), route.bytes::<4>(libc::RTA_PREFSRC)?.into()))
}
