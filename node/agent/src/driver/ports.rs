//! Where can a workload listen, and is a port free there? Tried by binding it, just before a start.

mod holder;
mod publish;
mod sockets;

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::LazyLock;

use dunlin_core::contract::{AddressReport, DriverEvent, StartFailure, StartSpec};
use dunlin_dns::Network;
use dunlin_gossip::model::{Protocol, PublishedPort, Reach};

pub(super) use holder::name_holder;
pub use publish::PublishOn;
pub(crate) use publish::Publisher;

use super::Drivers;
use crate::host;

/// Tells what listens on its host itself where to.
const ADDRESS_VARIABLE: &str = "DUNLIN_ADDRESS";

/// Has a workload listen where it can be reached behind a translation. `bind` is where the agent itself listens.
pub(super) fn settle(spec: &mut StartSpec, bind: IpAddr) {
    let reached = spec.address;
    spec.address = listened_at(reached, bind);
    spec.second_address = spec.second_address.map(|second| listened_at(second, bind));
    if spec.address != reached && spec.workload.is_on_host_network() {
        spec.environment.insert(ADDRESS_VARIABLE.to_owned(), spec.address.to_string());
    }
}

/// Where this host listens to be reached at an address. `bind` is where the agent itself listens.
pub(crate) fn listened_at(address: IpAddr, bind: IpAddr) -> IpAddr {
    let tried = UdpSocket::bind((address, 0));
    let is_missing = tried.is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable);
    if is_missing { instead_of(address, bind, &host::addresses()) } else { address }
}

/// Where to listen while no interface has this address.
///
/// It is a translation's if the agent was told to listen elsewhere, or if it is public and this host has no public one. Any
/// other may come in a moment (DHCP, a VPN): who listened on all addresses meanwhile would be open to the Internet.
fn instead_of(missing: IpAddr, bind: IpAddr, own: &BTreeSet<IpAddr>) -> IpAddr {
    let is_alike = |ip: IpAddr| ip.is_ipv4() == missing.is_ipv4();
    if is_alike(bind) && !bind.is_unspecified() {
        return bind;
    }
    match missing {
        _ if !is_public(missing) || own.iter().any(|ip| is_alike(*ip) && is_public(*ip)) => missing,
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    }
}

/// Where this host itself reaches what others reach at an address: a translation need not lead back in.
#[must_use]
pub(super) fn seen_from_here(address: IpAddr, bind: IpAddr) -> IpAddr {
    match listened_at(address, bind) {
        IpAddr::V4(all) if all.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(all) if all.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        own => own,
    }
}

fn is_public(ip: IpAddr) -> bool {
    static PRIVATE: LazyLock<Vec<Network>> = LazyLock::new(Network::private);
    !PRIVATE.iter().any(|network| network.contains(ip))
}

/// True if two sockets on these addresses cannot have the same port.
pub(super) fn overlaps(a: IpAddr, b: IpAddr) -> bool {
    a == b || (a.is_ipv4() == b.is_ipv4() && (a.is_unspecified() || b.is_unspecified()))
}

/// The addresses at which a port has to be free. Nobody knows whether a program on the host's network binds its node's
/// address or the wildcard, so it needs both.
fn required(spec: &StartSpec, port: &PublishedPort) -> Vec<IpAddr> {
    match (spec.host_ips.exclusive(&port.name), port.reach) {
        (Some(named), _) => named.to_vec(),
        (None, Reach::Node) => vec![Ipv4Addr::LOCALHOST.into()],
        (None, Reach::Flock) if spec.workload.is_on_host_network() => vec![spec.address, Ipv4Addr::UNSPECIFIED.into()],
        (None, Reach::Flock) => [Some(spec.address), spec.second_address].into_iter().flatten().collect(),
    }
}

/// Tries each port of a workload at the addresses where it has to be.
///
/// # Errors
/// The first port that another process has, or an address that no interface has.
pub(super) fn free(spec: &StartSpec) -> Result<(), StartFailure> {
    spec.ports.iter().try_for_each(|port| free_at(port, &required(spec, port)))
}

/// The addresses at which the engine is to publish each port of a container.
///
/// # Errors
/// As [`free`].
pub(super) fn publish(
    spec: &StartSpec,
    setting: PublishOn,
) -> Result<Vec<(&PublishedPort, BTreeSet<IpAddr>)>, StartFailure> {
    free(spec)?;
    if spec.ports.is_empty() || spec.workload.is_on_host_network() {
        return Ok(Vec::new());
    }
    let host = host::addresses();
    let addresses = |port: &PublishedPort| {
        let own = required(spec, port);
        if port.reach == Reach::Node || spec.host_ips.exclusive(&port.name).is_some() {
            return own.into_iter().collect();
        }
        Publisher { setting, own, host: &host }.choose(spec.host_ips.of(&port.name), |ip| is_free(port, ip))
    };
    Ok(spec.ports.iter().map(|port| (port, addresses(port))).collect())
}

/// Tries a port at these addresses. One that needs rights is the workload's own business.
fn free_at(port: &PublishedPort, addresses: &[IpAddr]) -> Result<(), StartFailure> {
    for ip in addresses {
        match bound(port.protocol, SocketAddr::new(*ip, port.outer)).map_err(|error| error.kind()) {
            Err(io::ErrorKind::AddrInUse) => return Err(StartFailure::PortTaken(port.outer, None)),
            Err(io::ErrorKind::AddrNotAvailable) => {
                let text = format!("no interface has {ip} (yet), where port {} is to be reached", port.outer);
                return Err(StartFailure::Other(text));
            }
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}

/// True if the engine can have a port at an address. An agent that is not root may not try a low port itself.
fn is_free(port: &PublishedPort, ip: IpAddr) -> bool {
    match bound(port.protocol, SocketAddr::new(ip, port.outer)) {
        Ok(()) => true,
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            let sockets = sockets::holding(port.protocol, port.outer);
            host::has_address(ip) && !sockets.iter().any(|socket| overlaps(socket.ip, ip))
        }
        Err(_) => false,
    }
}

impl Drivers {
    /// Adds the bindings of this node's containers to a report and sends it to the core, after the adoption.
    pub async fn report_addresses(&self, mut report: AddressReport) {
        if self.shared.is_open.subscribe().wait_for(|is_open| *is_open).await.is_ok() {
            report.bindings = self.shared.engine.list_bindings().await.unwrap_or_default();
            self.shared.tell(DriverEvent::Addresses(Box::new(report))).await;
        }
    }
}

fn bound(protocol: Protocol, address: SocketAddr) -> io::Result<()> {
    match protocol {
        Protocol::Tcp => TcpListener::bind(address).map(drop),
        Protocol::Udp => UdpSocket::bind(address).map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn port(protocol: Protocol, outer: u16) -> PublishedPort {
        PublishedPort { name: "p".into(), protocol, inner: outer, outer, reach: Reach::Flock }
    }

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn a_port_that_somebody_has_is_found_per_protocol() {
        let address = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let tcp = TcpListener::bind((address, 0)).unwrap();
        let number = tcp.local_addr().unwrap().port();
        assert_eq!(free_at(&port(Protocol::Tcp, number), &[address]), Err(StartFailure::PortTaken(number, None)));
        let udp = UdpSocket::bind((address, 0)).unwrap();
        let number = udp.local_addr().unwrap().port();
        assert_eq!(free_at(&port(Protocol::Udp, number), &[address]), Err(StartFailure::PortTaken(number, None)));
        drop(udp);
        assert_eq!(free_at(&port(Protocol::Udp, number), &[address]), Ok(()));
    }

    #[test]
    fn an_address_that_no_interface_has_is_told_where_others_are_to_reach_it() {
        // For documentation (RFC 5737).
        let missing = address("192.0.2.1");
        let Err(StartFailure::Other(said)) = free_at(&port(Protocol::Tcp, 0), &[missing]) else { panic!("it is free") };
        assert!(said.starts_with("no interface has 192.0.2.1 (yet)"), "{said}");
    }

    #[test]
    fn only_a_translation_s_address_is_replaced() {
        let (all, told) = ("0.0.0.0", "10.0.0.2");
        for (missing, bind, own, listened) in [
            // A virtual machine of a cloud.
            ("203.0.113.7", all, "10.0.0.2", all),
            ("2001:db8::7", all, "10.0.0.2", "::"),
            // Its public addresses of the other family say nothing.
            ("203.0.113.7", all, "2001:db8::1", all),
            // An interface that is not up yet: of a VPN, of the LAN, of several public ones.
            ("100.64.0.7", all, "203.0.113.8", "100.64.0.7"),
            ("192.168.1.7", all, "127.0.0.1", "192.168.1.7"),
            ("203.0.113.7", all, "203.0.113.8", "203.0.113.7"),
            // The agent was told where to listen.
            ("192.168.1.7", told, "203.0.113.8", told),
            ("fd00::7", told, "10.0.0.2", "fd00::7"),
        ] {
            let found = instead_of(address(missing), address(bind), &[address(own)].into());
            assert_eq!(found, address(listened), "{missing} on a host with {own}, bound to {bind}");
        }
    }

    #[test]
    fn what_this_host_has_is_listened_on_and_probed() {
        let (own, bind) = (address("127.0.0.1"), address("127.0.0.3"));
        assert_eq!((listened_at(own, bind), seen_from_here(own, bind)), (own, own));
        assert_eq!(seen_from_here(address("0.0.0.0"), bind), own, "all addresses are reached by loopback");
    }
}
