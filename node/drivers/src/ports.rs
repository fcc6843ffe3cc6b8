//! Finds the addresses that a workload can listen on, and checks its ports by binding them just before a start.

mod holder;
mod publish;

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::fd::AsRawFd as _;

use dunlin_core::contract::{AddressReport, DriverEvent, StartFailure, StartSpec};
use dunlin_gossip::model::{PortHolder, Protocol, PublishedPort, Reach, is_public};
use dunlin_host::sockets;
pub(crate) use holder::name_holder;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrStorage, bind, setsockopt, socket, sockopt};
pub use publish::PublishOn;
pub use publish::Publisher;

use crate::Drivers;
use crate::container::engine::Engine;

/// The variable that gives a workload on the host's network its listen address.
const ADDRESS_VARIABLE: &str = "DUNLIN_ADDRESS";

/// Replaces a spec's addresses by local ones if the host is behind NAT. `bind` is the agent's listen address.
pub(crate) fn set_listen_addresses(spec: &mut StartSpec, bind: IpAddr) {
    let reached = spec.address;
    spec.address = listen_address(reached, bind);
    spec.second_address = spec.second_address.map(|second| listen_address(second, bind));
    if spec.address != reached && spec.workload.is_on_host_network() {
        spec.environment.insert(ADDRESS_VARIABLE.to_owned(), spec.address.to_string());
    }
}

/// The local address to listen on in order to be reachable at `address`. `bind` is the agent's listen address.
pub fn listen_address(address: IpAddr, bind: IpAddr) -> IpAddr {
    let tried = UdpSocket::bind((address, 0));
    let is_missing = tried.is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable);
    if is_missing { fallback_address(address, bind, &dunlin_host::addresses()) } else { address }
}

/// Chooses the listen address when no interface has the address `missing`.
///
/// The address is assumed to be behind NAT if the agent listens on another specific address, or if it is public and
/// this host has no public one. Any other address may appear soon (DHCP, a VPN), and listening on all addresses
/// meanwhile would expose the workload to the Internet.
fn fallback_address(missing: IpAddr, bind: IpAddr, own: &BTreeSet<IpAddr>) -> IpAddr {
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

/// The address at which this host reaches its own `address`. A NAT need not support hairpinning.
#[must_use]
pub(crate) fn probe_address(address: IpAddr, bind: IpAddr) -> IpAddr {
    match listen_address(address, bind) {
        IpAddr::V4(all) if all.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(all) if all.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        own => own,
    }
}

/// True if two sockets on these addresses cannot have the same port.
pub(crate) fn overlaps(a: IpAddr, b: IpAddr) -> bool {
    a == b || (a.is_ipv4() == b.is_ipv4() && (a.is_unspecified() || b.is_unspecified()))
}

/// The addresses at which a port has to be free. A program on the host's network may bind either its node's address or
/// the wildcard, so it needs both.
fn required_addresses(spec: &StartSpec, port: &PublishedPort) -> Vec<IpAddr> {
    match (spec.host_ips.exclusive(&port.name), port.reach) {
        (Some(named), _) => named.to_vec(),
        (None, Reach::Node) => vec![Ipv4Addr::LOCALHOST.into()],
        (None, Reach::Cluster) if spec.workload.is_on_host_network() => {
            vec![spec.address, Ipv4Addr::UNSPECIFIED.into()]
        }
        (None, Reach::Cluster) => {
            let own = [Some(spec.address), spec.second_address].into_iter().flatten();
            let covered: Vec<IpAddr> = own.filter(|ip| spec.host_ips.covers(&port.name, *ip)).collect();
            if covered.is_empty() { spec.host_ips.of(&port.name).to_vec() } else { covered }
        }
    }
}

/// The ports that a socket of the workload or a binding in the engine serves.
fn bound_ports(spec: &StartSpec) -> impl Iterator<Item = &PublishedPort> {
    spec.ports.iter().filter(|port| spec.routed.iter().all(|routed| routed.port != port.port()))
}

/// Checks that each port of a workload that is not routed is free at the addresses that it needs.
///
/// # Errors
/// The first port that is taken, or an address that no interface has.
pub(crate) fn check_free(spec: &StartSpec) -> Result<(), StartFailure> {
    bound_ports(spec).try_for_each(|port| check_free_at(port, &required_addresses(spec, port)))
}

/// Checks that no other program has a routed port at the node's addresses. It would win there, although DNS answers
/// lead the service's clients to those addresses. The agent's own DNS does not count, because the routed port wins.
///
/// # Errors
/// As [`check_free`].
pub(crate) async fn check_routed(engine: &Engine, spec: &StartSpec) -> Result<(), StartFailure> {
    let is_checked = |port: &&PublishedPort| spec.routed.iter().any(|it| it.must_be_free && it.port == port.port());
    for port in spec.ports.iter().filter(is_checked) {
        for address in required_addresses(spec, port) {
            match check_free_at(port, &[address]) {
                Err(StartFailure::PortTaken(number, _)) => {
                    match holder::find_at(engine, spec, port, vec![address]).await {
                        Some(PortHolder::OwnDns) => {}
                        holder => return Err(StartFailure::PortTaken(number, holder)),
                    }
                }
                checked => checked?,
            }
        }
    }
    Ok(())
}

/// The addresses at which the engine is to publish each port of a container. Routed ports are left out.
///
/// # Errors
/// As [`check_free`].
pub(crate) fn publish(
    spec: &StartSpec,
    setting: PublishOn,
) -> Result<Vec<(&PublishedPort, BTreeSet<IpAddr>)>, StartFailure> {
    check_free(spec)?;
    if spec.ports.is_empty() || spec.workload.is_on_host_network() {
        return Ok(Vec::new());
    }
    let host = dunlin_host::addresses();
    let addresses = |port: &PublishedPort| {
        let own = required_addresses(spec, port);
        if port.reach == Reach::Node || spec.host_ips.exclusive(&port.name).is_some() {
            return own.into_iter().collect();
        }
        Publisher { setting, own, host: &host }.choose(spec.host_ips.of(&port.name), |ip| is_free(port, ip))
    };
    Ok(bound_ports(spec).map(|port| (port, addresses(port))).collect())
}

/// Checks that a port is free at these addresses. Permission errors are left for the workload to handle.
fn check_free_at(port: &PublishedPort, addresses: &[IpAddr]) -> Result<(), StartFailure> {
    for ip in addresses {
        match try_bind(port.protocol, SocketAddr::new(*ip, port.outer)).map_err(|error| error.kind()) {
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

/// True if the engine can bind a port at an address. An agent that is not root cannot test a low port by binding.
fn is_free(port: &PublishedPort, ip: IpAddr) -> bool {
    match try_bind(port.protocol, SocketAddr::new(ip, port.outer)) {
        Ok(()) => true,
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            let sockets = sockets::holding(port.protocol, port.outer);
            dunlin_host::has_address(ip) && !sockets.iter().any(|socket| overlaps(socket.ip, ip))
        }
        Err(_) => false,
    }
}

impl Drivers {
    /// Adds the bindings of this node's containers to a report and sends it to the core, after the adoption.
    pub async fn report_addresses(&self, mut report: AddressReport) {
        if self.shared.is_open.subscribe().wait_for(|is_open| *is_open).await.is_ok() {
            report.bindings = self.shared.engine.list_bindings().await.unwrap_or_default();
            self.shared.emit(DriverEvent::Addresses(Box::new(report))).await;
        }
    }
}

fn try_bind(protocol: Protocol, address: SocketAddr) -> io::Result<()> {
    if address.ip() == Ipv6Addr::UNSPECIFIED {
        return try_bind_ipv6_only(protocol, address);
    }
    match protocol {
        Protocol::Tcp => TcpListener::bind(address).map(drop),
        Protocol::Udp => UdpSocket::bind(address).map(drop),
    }
}

/// Binds as the engine does. A plain socket on `::` would take the IPv4 port too.
fn try_bind_ipv6_only(protocol: Protocol, address: SocketAddr) -> io::Result<()> {
    let kind = if protocol == Protocol::Tcp { SockType::Stream } else { SockType::Datagram };
    let trial = socket(AddressFamily::Inet6, kind, SockFlag::SOCK_CLOEXEC, None)?;
    setsockopt(&trial, sockopt::Ipv6V6Only, &true)?;
    setsockopt(&trial, sockopt::ReuseAddr, &(protocol == Protocol::Tcp))?;
    Ok(bind(trial.as_raw_fd(), &SockaddrStorage::from(address))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn port(protocol: Protocol, outer: u16) -> PublishedPort {
        PublishedPort { name: "p".into(), protocol, inner: outer, outer, reach: Reach::Cluster }
    }

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn taken_port_is_detected_per_protocol() {
        let address = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let tcp = TcpListener::bind((address, 0)).unwrap();
        let number = tcp.local_addr().unwrap().port();
        assert_eq!(check_free_at(&port(Protocol::Tcp, number), &[address]), Err(StartFailure::PortTaken(number, None)));
        let udp = UdpSocket::bind((address, 0)).unwrap();
        let number = udp.local_addr().unwrap().port();
        assert_eq!(check_free_at(&port(Protocol::Udp, number), &[address]), Err(StartFailure::PortTaken(number, None)));
        drop(udp);
        assert_eq!(check_free_at(&port(Protocol::Udp, number), &[address]), Ok(()));
    }

    #[test]
    fn missing_address_is_named_in_the_failure() {
        // A documentation address (RFC 5737).
        let missing = address("192.0.2.1");
        let Err(StartFailure::Other(why)) = check_free_at(&port(Protocol::Tcp, 0), &[missing]) else {
            panic!("it is free")
        };
        assert!(why.starts_with("no interface has 192.0.2.1 (yet)"), "{why}");
    }

    #[test]
    fn missing_address_is_replaced_only_behind_nat() {
        let all = "0.0.0.0";
        let specific = "10.0.0.2";
        for (missing, bind, own, listened) in [
            // A cloud virtual machine.
            ("203.0.113.7", all, "10.0.0.2", all),
            ("2001:db8::7", all, "10.0.0.2", "::"),
            // Public addresses of the other family do not count.
            ("203.0.113.7", all, "2001:db8::1", all),
            // An interface that is not up yet: a VPN, the LAN, or one of several public interfaces.
            ("100.64.0.7", all, "203.0.113.8", "100.64.0.7"),
            ("192.168.1.7", all, "127.0.0.1", "192.168.1.7"),
            ("203.0.113.7", all, "203.0.113.8", "203.0.113.7"),
            // The agent listens on a specific address.
            ("192.168.1.7", specific, "203.0.113.8", specific),
            ("fd00::7", specific, "10.0.0.2", "fd00::7"),
        ] {
            let found = fallback_address(address(missing), address(bind), &[address(own)].into());
            assert_eq!(found, address(listened), "{missing} on a host with {own}, bound to {bind}");
        }
    }

    #[test]
    fn local_address_is_used_for_listening_and_probing() {
        let own = address("127.0.0.1");
        let bind = address("127.0.0.3");
        assert_eq!((listen_address(own, bind), probe_address(own, bind)), (own, own));
        assert_eq!(probe_address(address("0.0.0.0"), bind), own, "all addresses are reached by loopback");
    }
}
