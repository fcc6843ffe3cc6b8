//! Queries nftables for changes over netlink. A query takes microseconds, while running `nft` takes milliseconds.

use std::io;

use dunlin_netlink::{Attributes, Body, SockProtocol, Socket};

const SUBSYSTEM: u16 = (libc::NFNL_SUBSYS_NFTABLES as u16) << 8;
const GET_TABLE: u16 = SUBSYSTEM | libc::NFT_MSG_GETTABLE as u16;
const GET_RULE: u16 = SUBSYSTEM | libc::NFT_MSG_GETRULE as u16;
const GET_GENERATION: u16 = SUBSYSTEM | libc::NFT_MSG_GETGEN as u16;
const HEADER_LENGTH: usize = 4;
const GENERATION_ID: u16 = 1;
/// The attribute that names the table, in messages about a table and about anything in it.
const TABLE_NAME: u16 = 1;
const TABLE_HANDLE: u16 = 4;
/// How often the list of tables is requested if transactions interrupt it. A guess.
const DUMP_ATTEMPTS: usize = 10;

/// The kind of packets that a table sees.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Family {
    Ip,
    Inet,
    Bridge,
}

impl Family {
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Ip => "ip",
            Self::Inet => "inet",
            Self::Bridge => "bridge",
        }
    }
}

/// Returns the nftables generation, which each transaction of any program increments. That includes `iptables-nft`.
pub(crate) fn generation(socket: &mut Socket) -> io::Result<u32> {
    let answer = socket.request(GET_GENERATION, 0, &Body::new(&[0; HEADER_LENGTH]))?;
    let id = Attributes::after(HEADER_LENGTH, &answer).bytes(GENERATION_ID);
    id.map(u32::from_be_bytes).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// The handle of a table, if it exists. A table that is deleted and made again has a new handle.
pub(crate) fn table_handle(socket: &mut Socket, family: Family, table: &str) -> io::Result<Option<u64>> {
    match socket.request(GET_TABLE, 0, &select(family, table)) {
        Ok(answer) => {
            Ok(Some(Attributes::after(HEADER_LENGTH, &answer).bytes(TABLE_HANDLE).map_or(0, u64::from_be_bytes)))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Counts the rules in a table. Returns `None` if a concurrent transaction interrupted the dump.
pub(crate) fn count_rules(socket: &mut Socket, family: Family, table: &str) -> io::Result<Option<usize>> {
    let mut count = 0;
    let is_consistent = socket.dump(GET_RULE, &select(family, table), |_| count += 1)?;
    Ok(is_consistent.then_some(count))
}

/// Lists the family and the name of each table that sees IP packets. `nft list tables` would also fetch the elements of
/// all sets.
pub(crate) fn list_ip_tables(socket: &mut Socket) -> io::Result<Vec<(&'static str, String)>> {
    for _ in 0..DUMP_ATTEMPTS {
        let mut tables = Vec::new();
        let is_consistent = socket.dump(GET_TABLE, &Body::new(&[0; HEADER_LENGTH]), |body| {
            tables.extend(parse_ip_table(body).map(|(family, name)| (family, name.to_owned())));
        })?;
        if is_consistent {
            return Ok(tables);
        }
    }
    Err(io::ErrorKind::Interrupted.into())
}

/// Receives the kernel's notifications of all changes to nftables.
#[derive(Debug)]
pub(crate) struct Notifications(Socket);

impl Notifications {
    pub(crate) fn subscribe() -> io::Result<Self> {
        Socket::subscribe_to(SockProtocol::NetlinkNetFilter, 1 << (libc::NFNLGRP_NFTABLES - 1)).map(Self)
    }

    /// Calls `visit` with the table's name for each change to a table that sees IP packets. Returns false if it may
    /// have missed some.
    pub(crate) fn receive(&mut self, mut visit: impl FnMut(&str)) -> bool {
        let is_complete = self.0.receive_notifications(|body| {
            if let Some((_, name)) = parse_ip_table(body) {
                visit(name);
            }
        });
        if !is_complete {
            // After an overflow, the kernel silently drops all notifications until the socket is empty.
            self.0.discard_notifications();
        }
        is_complete
    }
}

/// The family and the name of the table that a message is about, if that table sees IP packets.
fn parse_ip_table(body: &[u8]) -> Option<(&'static str, &str)> {
    let family = match i32::from(*body.first()?) {
        libc::NFPROTO_IPV4 => "ip",
        libc::NFPROTO_IPV6 => "ip6",
        libc::NFPROTO_INET => "inet",
        _ => return None,
    };
    Some((family, Attributes::after(HEADER_LENGTH, body).text(TABLE_NAME)?))
}

fn select(family: Family, table: &str) -> Body {
    let family = match family {
        Family::Ip => libc::NFPROTO_IPV4,
        Family::Inet => libc::NFPROTO_INET,
        Family::Bridge => libc::NFPROTO_BRIDGE,
    };
    Body::new(&[family as u8, 0, 0, 0]).with_text(TABLE_NAME, table)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use nix::sched::{CloneFlags, unshare};
    use nix::sys::socket::{setsockopt, sockopt};

    use super::*;
    use crate::program::Program;

    #[test]
    fn change_is_reported_after_the_overflow_of_a_large_buffer() {
        if dunlin_test_host::skips_root_test() {
            return;
        }
        let observe = || {
            unshare(CloneFlags::CLONE_NEWNET).ok()?;
            let nft = Program::nft().ok()?;
            let mut notifications = Notifications::subscribe().ok()?;
            // A host with a high `net.core.rmem_default` queues more than one call receives.
            setsockopt(&notifications.0, sockopt::RcvBufForce, &(5 << 20)).ok()?;
            let addresses: Vec<String> = (0..100_000).map(|bits| Ipv4Addr::from_bits(bits).to_string()).collect();
            let set = format!("set banned {{ type ipv4_addr; elements = {{ {} }}; }}", addresses.join(","));
            nft.run(&["--file", "-"], &format!("table ip flood {{\n{set}\n}}\n")).unwrap();
            assert!(!notifications.receive(|_| {}));

            nft.run(&["add table ip late"], "").unwrap();
            let mut tables = Vec::new();
            assert!(notifications.receive(|table| tables.push(table.to_owned())));
            Some(tables)
        };
        match std::thread::spawn(observe).join().unwrap() {
            Some(tables) => assert_eq!(tables, ["late"]),
            None => dunlin_test_host::skip_test("change_is_reported_after_the_overflow", "it needs root and nft"),
        }
    }
}
