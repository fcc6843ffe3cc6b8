//! The host's devices, addresses and routes, through rtnetlink.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use dunlin_netlink::{APPEND, Attributes, Body, CREATE, EXCLUSIVE, SockProtocol, Socket, bytes_at};
use ipnet::IpNet;

/// Sizes of `ifinfomsg`, `ifaddrmsg`, `rtmsg` and `ndmsg`.
const LINK_HEADER: usize = 16;
const ADDRESS_HEADER: usize = 8;
const ROUTE_HEADER: usize = 12;
const NEIGHBOUR_HEADER: usize = 12;
/// `RTA_VIA`: a gateway of the other address family.
const ROUTE_VIA: u16 = 18;

/// A route of the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostRoute {
    /// The subnet that it leads to.
    pub destination: IpNet,
    /// The device that it uses, if it names one.
    pub device: Option<String>,
}

/// Lists the routes in all tables that overlap `subnet`. Omits default routes, and the two `/1` routes with which VPN
/// clients replace the default route.
///
/// # Errors
/// If the kernel does not list its routes.
pub fn find_overlapping_routes(subnet: IpNet) -> io::Result<Vec<HostRoute>> {
    let mut routing = Routing::open()?;
    let links = routing.0.list(libc::RTM_GETLINK, &link_header(0, 0), parse_link)?;
    let names: BTreeMap<u32, String> = links.into_iter().map(|link| (link.index, link.name)).collect();
    let overlaps = |other: &IpNet| other.prefix_len() > 1 && (subnet.contains(other) || other.contains(&subnet));
    let routes = routing.list_routes()?.into_iter().filter(|route| overlaps(&route.destination));
    // Skip the table `local`. It has a route for each device address, and the subnets of those addresses are already
    // listed.
    let found: BTreeSet<_> = routes
        .filter(|route| route.table != libc::RT_TABLE_LOCAL)
        .map(|route| (route.destination, route.link.and_then(|index| names.get(&index).cloned())))
        .collect();
    Ok(found.into_iter().map(|(destination, device)| HostRoute { destination, device }).collect())
}

/// The way that the kernel chooses for packets to one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChosenRoute {
    /// The device through which they leave.
    pub device: String,
    /// The routing table that decides, unless that is the main table.
    pub table: Option<u32>,
    /// False if the address is on the device's own link.
    pub has_gateway: bool,
}

/// Asks the kernel how it sends this host's packets to an address. Unlike a list of routes, the answer includes routing
/// rules and default routes. Returns `None` if the kernel refuses to send them.
///
/// # Errors
/// If the kernel does not answer.
pub fn look_up_route(to: IpAddr) -> io::Result<Option<ChosenRoute>> {
    let mut routing = Routing::open()?;
    let header = [[family_of(to), IpNet::from(to).prefix_len(), 0, 0], [0; 4], libc::RTM_F_LOOKUP_TABLE.to_ne_bytes()];
    let request = Body::new(header.as_flattened()).with_address(libc::RTA_DST, to);
    let answer = match routing.0.request(libc::RTM_GETROUTE, 0, &request) {
        // No route, and routes of the types `unreachable`, `prohibit` and `blackhole`.
        Err(error)
            if matches!(
                error.raw_os_error(),
                Some(libc::ENETUNREACH | libc::EHOSTUNREACH | libc::EACCES | libc::EINVAL)
            ) =>
        {
            return Ok(None);
        }
        answer => answer?,
    };
    let route = parse_route(&answer).ok_or(io::ErrorKind::InvalidData)?;
    let link = routing.0.request(libc::RTM_GETLINK, 0, &link_header(route.link.unwrap_or_default(), 0))?;
    let link = parse_link(&link).ok_or(io::ErrorKind::InvalidData)?;
    // The header has only the lowest byte of a table's number.
    let table = Attributes::after(ROUTE_HEADER, &answer).bytes(libc::RTA_TABLE);
    let is_usual = |table: &u32| [libc::RT_TABLE_MAIN, libc::RT_TABLE_LOCAL].map(u32::from).contains(table);
    let table = table.map(u32::from_ne_bytes).filter(|table| !is_usual(table));
    Ok(Some(ChosenRoute { device: link.name, table, has_gateway: route.has_gateway }))
}

/// Lists the routers that the host's routes name, those of default routes included.
///
/// # Errors
/// If the kernel does not list its routes.
pub fn list_gateways() -> io::Result<BTreeSet<IpAddr>> {
    let gateways = Routing::open()?.0.list(libc::RTM_GETROUTE, &Body::new(&[0; ROUTE_HEADER]), |body| {
        Attributes::after(ROUTE_HEADER, body).address(libc::RTA_GATEWAY)
    })?;
    Ok(gateways.into_iter().collect())
}

/// Lists the addresses on this host's links for which the kernel has asked by ARP or neighbour discovery, without an
/// answer so far.
///
/// # Errors
/// If the kernel does not list its neighbours.
pub fn list_unanswered_neighbours() -> io::Result<BTreeSet<IpAddr>> {
    let unanswered = Routing::open()?.0.list(libc::RTM_GETNEIGH, &Body::new(&[0; NEIGHBOUR_HEADER]), |body| {
        let is_unanswered = u16::from_ne_bytes(bytes_at(body, 8)?) & (libc::NUD_INCOMPLETE | libc::NUD_FAILED) != 0;
        Attributes::after(NEIGHBOUR_HEADER, body).address(libc::NDA_DST).filter(|_| is_unanswered)
    })?;
    Ok(unanswered.into_iter().collect())
}

/// Opens a socket that is notified of every change to the host's devices, addresses and routes.
pub(crate) fn subscribe() -> io::Result<Socket> {
    let addresses = libc::RTMGRP_IPV4_IFADDR | libc::RTMGRP_IPV6_IFADDR;
    Socket::subscribe(libc::RTMGRP_LINK | addresses | libc::RTMGRP_IPV4_ROUTE | libc::RTMGRP_IPV6_ROUTE)
}

pub(crate) fn family_of(address: IpAddr) -> u8 {
    (if address.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 }) as u8
}

/// A network device.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) index: u32,
    name: String,
    /// The driver, such as `wireguard` or `tun`.
    pub(crate) kind: String,
    pub(crate) is_up: bool,
    pub(crate) mtu: u32,
    /// Packets sent and received.
    pub(crate) packets: u64,
}

#[derive(Debug)]
struct Route {
    destination: IpNet,
    link: Option<u32>,
    source: Option<IpAddr>,
    has_gateway: bool,
    table: u8,
    protocol: u8,
}

/// The wanted addresses and routes of a device.
#[derive(Debug)]
pub(crate) struct Layout {
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) subnets: Vec<IpNet>,
    /// The ranges in which the host's own routes win over `subnets`.
    pub(crate) pools: Vec<IpNet>,
}

/// An rtnetlink socket.
#[derive(Debug)]
pub(crate) struct Routing(Socket);

impl Routing {
    pub(crate) fn open() -> io::Result<Self> {
        Socket::open(SockProtocol::NetlinkRoute).map(Self)
    }

    pub(crate) fn find_link(&mut self, name: &str) -> io::Result<Option<Link>> {
        match self.0.request(libc::RTM_GETLINK, 0, &link_header(0, 0).with_text(libc::IFLA_IFNAME, name)) {
            Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(None),
            answer => Ok(parse_link(&answer?)),
        }
    }

    /// Creates a device of the kernel's WireGuard. Fails with `EOPNOTSUPP` if the kernel has none.
    pub(crate) fn create_wireguard_link(&mut self, name: &str) -> io::Result<()> {
        let kind = Body::default().with_text(libc::IFLA_INFO_KIND, "wireguard");
        let body = link_header(0, 0).with_text(libc::IFLA_IFNAME, name).with_nested(libc::IFLA_LINKINFO, &kind);
        self.0.request(libc::RTM_NEWLINK, CREATE | EXCLUSIVE, &body).map(drop)
    }

    pub(crate) fn bring_up(&mut self, index: u32, mtu: u16) -> io::Result<()> {
        let body = link_header(index, libc::IFF_UP as u32).with(libc::IFLA_MTU, &u32::from(mtu).to_ne_bytes());
        self.0.request(libc::RTM_NEWLINK, 0, &body).map(drop)
    }

    /// Deletes a device with its addresses and routes.
    pub(crate) fn delete_link(&mut self, index: u32) -> io::Result<()> {
        match self.0.request(libc::RTM_DELLINK, 0, &link_header(index, 0)) {
            Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(()),
            deleted => deleted.map(drop),
        }
    }

    /// Gives a device exactly these addresses and routes. True if anything had to change.
    pub(crate) fn configure(&mut self, index: u32, layout: &Layout) -> io::Result<bool> {
        let Layout { addresses, subnets, pools } = layout;
        let mut main_table = self.list_routes()?;
        main_table.retain(|route| route.table == libc::RT_TABLE_MAIN);
        let (managed, mut foreign): (Vec<Route>, Vec<Route>) = main_table
            .into_iter()
            .partition(|route| route.link == Some(index) && route.protocol == libc::RTPROT_STATIC);
        foreign
            .retain(|route| pools.iter().any(|pool| pool.contains(&route.destination) && *pool != route.destination));

        // A route to a subnet would win over the host's route to a larger network, and take a part of that away.
        let subnets = subnets.iter().filter(|subnet| !foreign.iter().any(|route| route.destination.contains(*subnet)));
        let source = |subnet: &IpNet| addresses.iter().copied().find(|own| own.is_ipv4() == subnet.addr().is_ipv4());
        let wanted_routes: BTreeSet<_> = subnets.map(|subnet| (subnet.trunc(), source(subnet))).collect();
        let wanted_addresses: BTreeSet<IpNet> = addresses.iter().copied().map(IpNet::from).collect();
        let held_addresses = self.list_addresses(index)?;
        let held_routes: BTreeSet<_> = managed.iter().map(|route| (route.destination, route.source)).collect();

        for address in wanted_addresses.difference(&held_addresses) {
            self.0.request(libc::RTM_NEWADDR, CREATE, &address_body(index, *address))?;
        }
        for (subnet, source) in held_routes.difference(&wanted_routes) {
            self.0.request(libc::RTM_DELROUTE, 0, &route_body(index, *subnet, *source))?;
        }
        // Append the route, so that another device's route to the same subnet is not replaced.
        for (subnet, source) in wanted_routes.difference(&held_routes) {
            self.0.request(libc::RTM_NEWROUTE, CREATE | APPEND, &route_body(index, *subnet, *source))?;
        }
        for address in held_addresses.difference(&wanted_addresses) {
            self.0.request(libc::RTM_DELADDR, 0, &address_body(index, *address))?;
        }
        Ok(held_addresses != wanted_addresses || held_routes != wanted_routes)
    }

    /// The subnets that this host reaches without a router, its own addresses included.
    pub(crate) fn list_local_subnets(&mut self) -> io::Result<Vec<IpNet>> {
        let is_local = |route: &Route| route.link.is_some() && !route.has_gateway && route.destination.prefix_len() > 1;
        Ok(self.list_routes()?.into_iter().filter(is_local).map(|route| route.destination).collect())
    }

    /// A device's addresses, without the link-local one that the kernel adds.
    fn list_addresses(&mut self, index: u32) -> io::Result<BTreeSet<IpNet>> {
        let addresses = self.0.list(libc::RTM_GETADDR, &Body::new(&[0; ADDRESS_HEADER]), |body| {
            let [_, prefix, _, scope] = bytes_at(body, 0)?;
            let address = Attributes::after(ADDRESS_HEADER, body).address(libc::IFA_ADDRESS)?;
            let is_listed = u32::from_ne_bytes(bytes_at(body, 4)?) == index && scope == libc::RT_SCOPE_UNIVERSE;
            IpNet::new(address, prefix).ok().filter(|_| is_listed)
        })?;
        Ok(addresses.into_iter().collect())
    }

    /// All routes except default routes.
    fn list_routes(&mut self) -> io::Result<Vec<Route>> {
        self.0.list(libc::RTM_GETROUTE, &Body::new(&[0; ROUTE_HEADER]), parse_route)
    }
}

/// An `ifinfomsg` that switches `flags` on.
fn link_header(index: u32, flags: u32) -> Body {
    Body::new([0, index, flags, flags].map(u32::to_ne_bytes).as_flattened())
}

fn address_body(index: u32, address: IpNet) -> Body {
    let header = [family_of(address.addr()), address.prefix_len(), libc::IFA_F_NODAD as u8, libc::RT_SCOPE_UNIVERSE];
    Body::new([header, index.to_ne_bytes()].as_flattened())
        .with_address(libc::IFA_LOCAL, address.addr())
        .with_address(libc::IFA_ADDRESS, address.addr())
}

fn route_body(index: u32, subnet: IpNet, source: Option<IpAddr>) -> Body {
    let destination = [family_of(subnet.addr()), subnet.prefix_len(), 0, 0];
    let kind = [libc::RT_TABLE_MAIN, libc::RTPROT_STATIC, libc::RT_SCOPE_LINK, libc::RTN_UNICAST];
    let body = Body::new([destination, kind, [0; 4]].as_flattened())
        .with_address(libc::RTA_DST, subnet.addr())
        .with(libc::RTA_OIF, &index.to_ne_bytes());
    match source {
        Some(source) => body.with_address(libc::RTA_PREFSRC, source),
        None => body,
    }
}

fn parse_link(body: &[u8]) -> Option<Link> {
    let link = Attributes::after(LINK_HEADER, body);
    let kind = link.get(libc::IFLA_LINKINFO).and_then(|info| info.text(libc::IFLA_INFO_KIND));
    let stats = link.get(libc::IFLA_STATS64).unwrap_or_default().0;
    let counter = |offset| bytes_at(stats, offset).map_or(0, u64::from_ne_bytes);
    Some(Link {
        index: u32::from_ne_bytes(bytes_at(body, 4)?),
        name: String::from_utf8_lossy(link.get(libc::IFLA_IFNAME)?.0).trim_end_matches('\0').to_owned(),
        kind: kind.unwrap_or_default().to_owned(),
        is_up: u32::from_ne_bytes(bytes_at(body, 8)?) & libc::IFF_UP as u32 != 0,
        mtu: u32::from_ne_bytes(link.bytes(libc::IFLA_MTU)?),
        packets: counter(0).wrapping_add(counter(8)),
    })
}

fn parse_route(body: &[u8]) -> Option<Route> {
    let route = Attributes::after(ROUTE_HEADER, body);
    let [_, prefix, _, _, table, protocol] = bytes_at(body, 0)?;
    Some(Route {
        destination: IpNet::new(route.address(libc::RTA_DST)?, prefix).ok()?,
        link: route.bytes(libc::RTA_OIF).map(u32::from_ne_bytes),
        source: route.address(libc::RTA_PREFSRC),
        has_gateway: route.get(libc::RTA_GATEWAY).is_some() || route.get(ROUTE_VIA).is_some(),
        table,
        protocol,
    })
}
