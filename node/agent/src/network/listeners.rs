//! Finds the sockets that other programs have on the numbers of cluster ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, UdpSocket};
use std::time::{Duration, Instant};

use dunlin_gossip::model::{Port, PortHolder, Protocol};
use dunlin_host::sockets::{self, Socket};
use dunlin_network::Listener;

/// The longest time for which a listener keeps its port after it has gone. Without it, the clients of a database that
/// restarts on the host would reach the cluster's database in the meantime.
const LONGEST_ABSENCE: Duration = Duration::from_secs(60);

/// A listener that is there, or was a moment ago.
#[derive(Debug)]
struct Sighting {
    socket: Socket,
    /// The id and the name of its process, if `/proc` shows one.
    process: Option<(u32, String)>,
    first: Instant,
    last: Instant,
}

impl Sighting {
    fn is_own(&self) -> bool {
        self.process.as_ref().is_some_and(|(pid, _)| *pid == std::process::id())
    }

    /// A socket that was there only briefly, such as a DNS client's, is forgotten as quickly.
    fn is_remembered(&self, now: Instant) -> bool {
        now - self.last <= (self.last - self.first).min(LONGEST_ABSENCE)
    }
}

/// The listeners on a host's cluster ports.
#[derive(Debug, Default)]
pub(super) struct Listeners(BTreeMap<Listener, Sighting>);

impl Listeners {
    /// Reads the host's sockets on these ports. A listener that has gone is remembered only if `may_return` says so of
    /// its port.
    pub(super) fn scan(&mut self, ports: &BTreeSet<Port>, may_return: impl Fn(Port) -> bool, now: Instant) {
        let mut found = read(ports);
        let is_known =
            |listener: &Listener, socket: &Socket| self.0.get(listener).is_some_and(|it| it.socket == *socket);
        let new = found.iter().filter(|(listener, socket)| !is_known(listener, socket));
        let mut processes: BTreeMap<_, _> = new.map(|(listener, socket)| (*listener, socket.find_process())).collect();
        if processes.values().any(Option::is_none) {
            // A socket without a process is the kernel's, or was closed since: drivers bind ports to test them.
            let again = read(ports);
            found.retain(|listener, _| again.contains_key(listener));
        }
        for (listener, socket) in found {
            let sighting = self.0.entry(listener).or_insert(Sighting { socket, process: None, first: now, last: now });
            sighting.socket = socket;
            sighting.last = now;
            if !may_return(listener.port) {
                sighting.first = now;
            }
            if let Some(process) = processes.remove(&listener) {
                sighting.process = process;
            }
        }
        self.0.retain(|listener, sighting| {
            let is_expected = may_return(listener.port) && !sighting.is_own() && sighting.is_remembered(now);
            ports.contains(&listener.port) && (sighting.last == now || is_expected)
        });
    }

    /// The listeners of other programs.
    pub(super) fn foreign(&self) -> BTreeSet<Listener> {
        self.0.iter().filter(|(_, sighting)| !sighting.is_own()).map(|(listener, _)| *listener).collect()
    }

    /// The addresses at which this agent's DNS server has a cluster port 53.
    pub(super) fn own_dns(&self) -> impl Iterator<Item = IpAddr> {
        let own = self.0.iter().filter(|(listener, sighting)| listener.port.number == 53 && sighting.is_own());
        own.map(|(listener, _)| listener.address)
    }

    /// The program that has a listener.
    pub(super) fn holder(&self, listener: &Listener) -> Option<PortHolder> {
        let (pid, name) = self.0.get(listener)?.process.clone()?;
        Some(PortHolder::Process { name, pid })
    }
}

fn read(ports: &BTreeSet<Port>) -> BTreeMap<Listener, Socket> {
    let mut found = BTreeMap::new();
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        if !ports.iter().any(|port| port.protocol == protocol) {
            continue;
        }
        for socket in sockets::list(protocol).into_iter().filter(|socket| !socket.is_connected) {
            let port = Port { protocol, number: socket.port };
            if ports.contains(&port) {
                found.insert(Listener { port, address: socket.ip }, socket);
                if socket.ip == Ipv6Addr::UNSPECIFIED && !is_free_for_ipv4(port) {
                    found.entry(Listener { port, address: Ipv4Addr::UNSPECIFIED.into() }).or_insert(socket);
                }
            }
        }
    }
    found
}

/// A socket on `::` takes IPv4 too, unless it has an option that `/proc` does not show. No program binds the address of
/// this trial, so only a wildcard makes it fail.
fn is_free_for_ipv4(port: Port) -> bool {
    let unused = (Ipv4Addr::new(127, 0, 255, 254), port.number);
    match port.protocol {
        Protocol::Tcp => TcpListener::bind(unused).is_ok(),
        Protocol::Udp => UdpSocket::bind(unused).is_ok(),
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;
    use std::process::{Child, Command, Stdio};

    use super::*;

    /// Starts a process that is the only one to hold a listening socket.
    fn start_listener() -> (Child, Listener) {
        let socket = TcpListener::bind("127.4.3.2:0").unwrap();
        let at = socket.local_addr().unwrap();
        let child = Command::new("sleep").arg("600").stdin(Stdio::from(OwnedFd::from(socket))).spawn().unwrap();
        (child, Listener { port: Port { protocol: Protocol::Tcp, number: at.port() }, address: at.ip() })
    }

    #[test]
    fn listener_is_remembered_for_as_long_as_it_was_seen_and_a_minute_at_most() {
        for (seen_for, remembered_for, may_return) in [(5, 5, true), (600, 60, true), (600, 0, false)] {
            let (mut child, listener) = start_listener();
            let ports = BTreeSet::from([listener.port]);
            let start = Instant::now();
            let mut listeners = Listeners::default();
            let mut is_foreign_at = |seconds: u64, nanos: u32| {
                listeners.scan(&ports, |_| may_return, start + Duration::new(seconds, nanos));
                listeners.foreign().contains(&listener)
            };
            assert!(is_foreign_at(0, 0));
            assert!(is_foreign_at(seen_for, 0));
            child.kill().unwrap();
            child.wait().unwrap();
            // A child of another test may hold a copy of the socket between its fork and its exec.
            dunlin_test_host::wait::until("the socket", Duration::from_secs(20), || {
                if read(&ports).contains_key(&listener) { Err("it is open".to_owned()) } else { Ok(()) }
            });
            assert!(remembered_for == 0 || is_foreign_at(seen_for + remembered_for, 0));
            assert!(!is_foreign_at(seen_for + remembered_for, 1));
        }
    }

    #[test]
    fn listener_that_was_seen_while_the_engine_had_the_port_is_not_remembered() {
        let (mut child, listener) = start_listener();
        let ports = BTreeSet::from([listener.port]);
        let start = Instant::now();
        let mut listeners = Listeners::default();
        for seconds in [0, 30] {
            listeners.scan(&ports, |_| false, start + Duration::from_secs(seconds));
        }
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(!listeners.0[&listener].is_remembered(start + Duration::from_secs(31)));
    }

    #[test]
    fn listener_on_the_ipv6_wildcard_counts_for_ipv4_unless_it_is_ipv6_only() {
        use nix::sys::socket::{AddressFamily, Backlog, SockFlag, SockType, SockaddrIn6, sockopt};
        use nix::sys::socket::{bind, listen, setsockopt, socket};
        use std::os::fd::AsRawFd as _;

        for is_ipv6_only in [false, true] {
            let descriptor = socket(AddressFamily::Inet6, SockType::Stream, SockFlag::SOCK_CLOEXEC, None).unwrap();
            setsockopt(&descriptor, sockopt::Ipv6V6Only, &is_ipv6_only).unwrap();
            bind(descriptor.as_raw_fd(), &"[::]:0".parse::<SockaddrIn6>().unwrap()).unwrap();
            listen(&descriptor, Backlog::MAXCONN).unwrap();
            let listener = TcpListener::from(descriptor);
            let port = Port { protocol: Protocol::Tcp, number: listener.local_addr().unwrap().port() };
            let has_ipv4 = read(&[port].into()).contains_key(&Listener { port, address: Ipv4Addr::UNSPECIFIED.into() });
            assert_eq!(has_ipv4, !is_ipv6_only);
        }
    }

    #[test]
    fn socket_of_the_agent_itself_is_not_foreign() {
        let socket = TcpListener::bind("127.4.3.3:0").unwrap();
        let port = Port { protocol: Protocol::Tcp, number: socket.local_addr().unwrap().port() };
        let mut listeners = Listeners::default();
        listeners.scan(&[port].into(), |_| true, Instant::now());
        assert!(listeners.foreign().iter().all(|listener| listener.address != socket.local_addr().unwrap().ip()));
    }
}
