//! The kernel's list of listening sockets, and the processes that have them open. Reads `/proc`, so it blocks.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;

use dunlin_gossip::model::Protocol;

/// The state of a TCP socket that accepts connections, as `/proc/net/tcp` writes it.
const TCP_LISTEN: &str = "0A";

/// A socket that holds a port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Socket {
    pub(super) ip: IpAddr,
    inode: u64,
}

/// The sockets of this network namespace that hold a port.
pub(super) fn holding(protocol: Protocol, port: u16) -> Vec<Socket> {
    let table = |suffix| fs::read_to_string(format!("/proc/net/{}{suffix}", protocol.as_str())).unwrap_or_default();
    let tables = [table(""), table("6")];
    tables.iter().flat_map(|table| table.lines()).filter_map(|line| parse(line, protocol, port)).collect()
}

fn parse(line: &str, protocol: Protocol, port: u16) -> Option<Socket> {
    let columns: Vec<&str> = line.split_whitespace().collect();
    let (ip, number) = columns.get(1)?.split_once(':')?;
    if u16::from_str_radix(number, 16).ok()? != port || (protocol == Protocol::Tcp && *columns.get(3)? != TCP_LISTEN) {
        return None;
    }
    // The kernel prints an address as 32-bit words in the machine's byte order.
    let word = |at: usize| Some(u32::from_str_radix(ip.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    let bytes: Vec<u8> = (0..ip.len()).step_by(8).map(word).collect::<Option<Vec<_>>>()?.concat();
    let ip = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(four) => Ipv4Addr::from(four).into(),
        Err(_) => Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };
    Some(Socket { ip, inode: columns.get(9)?.parse().ok()? })
}

impl Socket {
    /// The id and the name of the first process that has the socket open. Only root sees other users' processes.
    pub(super) fn find_process(&self) -> Option<(u32, String)> {
        let link = format!("socket:[{}]", self.inode);
        let has_socket = |pid: &u32| {
            let mut files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
            files.any(|file| fs::read_link(file.path()).is_ok_and(|target| target == Path::new(&link)))
        };
        let mut pids =
            fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let pid = pids.find(has_socket)?;
        let name = fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
        Some((pid, name.trim().replace(char::is_control, " ")))
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;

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
    #[cfg(target_endian = "little")]
    fn ipv6_listener_is_read_and_a_connection_is_not() {
        let line = |state| format!("0: 00000000000000000000000001000000:0050 0:0 {state} 0:0 0:0 0 0 0 77 1");
        assert_eq!(parse(&line("0A"), Protocol::Tcp, 80), Some(Socket { ip: Ipv6Addr::LOCALHOST.into(), inode: 77 }));
        assert_eq!(parse(&line("01"), Protocol::Tcp, 80), None);
    }
}
