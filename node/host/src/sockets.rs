//! The kernel's list of listening sockets, and the processes that have them open. Reads `/proc`, so it blocks.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use dunlin_gossip::model::Protocol;
use dunlin_netlink::{Body, SockProtocol, bytes_at};
use nix::sched::{CloneFlags, setns};

// The kernel's states of sockets.
const TCP_LISTEN: u8 = 10;
const CONNECTED: u8 = 1;
/// The request of sock_diag(7).
const SOCK_DIAG_BY_FAMILY: u16 = 20;

/// A socket that holds a port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Socket {
    /// Its local address.
    pub ip: IpAddr,
    /// Its local port.
    pub port: u16,
    /// True for a UDP socket that talks to one peer only.
    pub is_connected: bool,
    inode: u64,
}

/// The listening TCP sockets or the UDP sockets of this network namespace.
#[must_use]
pub fn list(protocol: Protocol) -> Vec<Socket> {
    match protocol {
        // A kernel may lack the module `tcp_diag`.
        Protocol::Tcp => query_tcp_listeners().unwrap_or_else(|_| read_tables("self", protocol)),
        Protocol::Udp => read_tables("self", protocol),
    }
}

/// The listening TCP sockets or the UDP sockets in the network namespace of a process. Empty if the process is gone.
#[must_use]
pub fn list_in_namespace_of(pid: u32, protocol: Protocol) -> Vec<Socket> {
    let read = || read_tables(&pid.to_string(), protocol);
    match protocol {
        // Only root may enter the namespace.
        Protocol::Tcp => query_tcp_listeners_of(pid).unwrap_or_else(|_| read()),
        Protocol::Udp => read(),
    }
}

/// True if a process has one of these sockets open.
///
/// # Errors
/// The process is gone, or belongs to another user.
pub fn is_any_open_in(sockets: &[Socket], pid: u32) -> io::Result<bool> {
    let links: Vec<PathBuf> = sockets.iter().map(|socket| format!("socket:[{}]", socket.inode).into()).collect();
    for file in fs::read_dir(format!("/proc/{pid}/fd"))?.flatten() {
        match fs::read_link(file.path()) {
            Ok(target) if links.contains(&target) => return Ok(true),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Err(error),
            // A file may be closed at any time.
            Ok(_) | Err(_) => {}
        }
    }
    Ok(false)
}

/// Asks the kernel for the listeners alone. For `/proc/net/tcp` it walks its whole hash table of connections.
fn query_tcp_listeners() -> io::Result<Vec<Socket>> {
    let mut netlink = dunlin_netlink::Socket::open(SockProtocol::NetlinkSockDiag)?;
    let mut sockets = Vec::new();
    for family in [libc::AF_INET, libc::AF_INET6] {
        // `inet_diag_req_v2`, with an empty `inet_diag_sockid`.
        let kind = [family as u8, libc::IPPROTO_TCP as u8, 0, 0];
        let request = [&kind[..], &(1_u32 << TCP_LISTEN).to_ne_bytes(), &[0; 48]].concat();
        sockets.extend(netlink.list(SOCK_DIAG_BY_FAMILY, &Body::new(&request), parse_listener)?);
    }
    Ok(sockets)
}

/// Asks for the listeners in the network namespace of a process. A short-lived thread enters that namespace.
fn query_tcp_listeners_of(pid: u32) -> io::Result<Vec<Socket>> {
    let namespace = File::open(format!("/proc/{pid}/ns/net"))?;
    let query = std::thread::Builder::new().spawn(move || {
        setns(&namespace, CloneFlags::CLONE_NEWNET)?;
        query_tcp_listeners()
    });
    query?.join().map_err(|_| io::Error::other("a thread has panicked"))?
}

/// Reads an `inet_diag_msg`.
fn parse_listener(message: &[u8]) -> Option<Socket> {
    let ip = match i32::from(*message.first()?) {
        libc::AF_INET => IpAddr::from(bytes_at::<4>(message, 8)?),
        _ => Ipv6Addr::from(bytes_at::<16>(message, 8)?).to_canonical(),
    };
    let port = u16::from_be_bytes(bytes_at(message, 4)?);
    let inode = u32::from_ne_bytes(bytes_at(message, 68)?).into();
    Some(Socket { ip, port, is_connected: false, inode })
}

/// Reads the tables of a process, which is an id or `self`.
fn read_tables(process: &str, protocol: Protocol) -> Vec<Socket> {
    #[cfg(test)]
    tests::TABLE_READS.set(tests::TABLE_READS.get() + 1);
    let mut sockets = Vec::new();
    for suffix in ["", "6"] {
        let Ok(table) = File::open(format!("/proc/{process}/net/{}{suffix}", protocol.as_str())) else { continue };
        // The kernel lists the listeners first. The connections that follow may be a million.
        let lines = BufReader::new(table).lines().skip(1).map_while(Result::ok);
        sockets.extend(lines.map_while(|line| parse(&line, protocol)));
    }
    sockets
}

/// The sockets of this network namespace that hold a port.
#[must_use]
pub fn holding(protocol: Protocol, port: u16) -> Vec<Socket> {
    list(protocol).into_iter().filter(|socket| socket.port == port).collect()
}

fn parse(line: &str, protocol: Protocol) -> Option<Socket> {
    let columns: Vec<&str> = line.split_whitespace().collect();
    let (ip, port) = columns.get(1)?.split_once(':')?;
    let state = u8::from_str_radix(columns.get(3)?, 16).ok()?;
    if protocol == Protocol::Tcp && state != TCP_LISTEN {
        return None;
    }
    // The kernel prints an address as 32-bit words in the machine's byte order.
    let word = |at: usize| Some(u32::from_str_radix(ip.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    let bytes: Vec<u8> = (0..ip.len()).step_by(8).map(word).collect::<Option<Vec<_>>>()?.concat();
    let ip = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(four) => Ipv4Addr::from(four).into(),
        Err(_) => Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };
    let port = u16::from_str_radix(port, 16).ok()?;
    Some(Socket { ip, port, is_connected: state == CONNECTED, inode: columns.get(9)?.parse().ok()? })
}

impl Socket {
    /// The id and the name of the first process that has the socket open. Only root sees other users' processes. This
    /// process goes first, because systemd has copies of an agent's DNS sockets.
    #[must_use]
    pub fn find_process(&self) -> Option<(u32, String)> {
        let has_socket = |pid: &u32| is_any_open_in(&[*self], *pid).unwrap_or(false);
        let pids = fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let pid = std::iter::once(std::process::id()).chain(pids).find(has_socket)?;
        let name = fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
        Some((pid, name.trim().replace(char::is_control, " ")))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::net::{TcpListener, UdpSocket};
    use std::process::Command;

    use nix::sched::unshare;

    use super::*;

    thread_local! {
        /// How often this thread has read the tables in `/proc`.
        pub(super) static TABLE_READS: Cell<usize> = const { Cell::new(0) };
    }

    #[test]
    fn listener_in_another_namespace_is_found_without_the_tables_of_proc() {
        let start = || {
            unshare(CloneFlags::CLONE_NEWNET).ok()?;
            Some((TcpListener::bind("0.0.0.0:80").unwrap(), Command::new("sleep").arg("600").spawn().unwrap()))
        };
        let Some((_listener, mut child)) = std::thread::spawn(start).join().unwrap() else {
            return dunlin_test_host::skip_test("listener_in_another_namespace_is_found", "it needs root");
        };
        let _outside = TcpListener::bind("127.3.2.4:0").unwrap();
        let sockets = list_in_namespace_of(child.id(), Protocol::Tcp);
        child.kill().unwrap();
        child.wait().unwrap();

        assert_eq!(sockets.iter().map(|socket| socket.port).collect::<Vec<_>>(), [80]);
        assert_eq!(TABLE_READS.get(), 0);
    }

    #[test]
    fn listener_is_found_with_its_address_and_process() {
        let ip = IpAddr::from([127, 3, 2, 1]);
        let tcp = TcpListener::bind((ip, 0)).unwrap();
        let udp = UdpSocket::bind((ip, 0)).unwrap();
        for (protocol, at) in [(Protocol::Tcp, tcp.local_addr()), (Protocol::Udp, udp.local_addr())] {
            let sockets = holding(protocol, at.unwrap().port());
            let socket = sockets.iter().find(|socket| socket.ip == ip).expect("the socket is listed");
            assert_eq!(socket.find_process().map(|(pid, _)| pid), Some(std::process::id()));
        }
    }

    #[test]
    fn listener_is_the_same_as_in_proc() {
        for address in ["127.3.2.2:0", "[::]:0", "[::ffff:127.3.2.3]:0"] {
            let listener = TcpListener::bind(address).unwrap();
            let at = listener.local_addr().unwrap();
            let is_it = |socket: &Socket| socket.port == at.port() && socket.ip == at.ip().to_canonical();
            let expected = read_tables("self", Protocol::Tcp).into_iter().find(is_it).expect("/proc lists it");
            assert!(list(Protocol::Tcp).contains(&expected), "{address}");
        }
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn ipv6_listener_is_read_and_a_connection_is_not() {
        let line = |state| format!("0: 00000000000000000000000001000000:0050 0:0 {state} 0:0 0:0 0 0 0 77 1");
        let listener = Socket { ip: Ipv6Addr::LOCALHOST.into(), port: 80, is_connected: false, inode: 77 };
        assert_eq!(parse(&line("0A"), Protocol::Tcp), Some(listener));
        assert_eq!(parse(&line("01"), Protocol::Tcp), None);
    }
}
