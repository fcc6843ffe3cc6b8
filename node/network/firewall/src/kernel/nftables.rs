//! Queries nftables for changes over netlink. A query takes microseconds, while running `nft` takes milliseconds.

use std::io;

use dunlin_netlink::{Attributes, Body, Socket};

const SUBSYSTEM: u16 = (libc::NFNL_SUBSYS_NFTABLES as u16) << 8;
const GET_TABLE: u16 = SUBSYSTEM | libc::NFT_MSG_GETTABLE as u16;
const GET_RULE: u16 = SUBSYSTEM | libc::NFT_MSG_GETRULE as u16;
const GET_GENERATION: u16 = SUBSYSTEM | libc::NFT_MSG_GETGEN as u16;
const HEADER_LENGTH: usize = 4;
const GENERATION_ID: u16 = 1;
/// The attribute that names the table, in messages about tables and about rules.
const TABLE_NAME: u16 = 1;
const TABLE_HANDLE: u16 = 4;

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

fn select(family: Family, table: &str) -> Body {
    let family = match family {
        Family::Ip => libc::NFPROTO_IPV4,
        Family::Inet => libc::NFPROTO_INET,
        Family::Bridge => libc::NFPROTO_BRIDGE,
    };
    Body::new(&[family as u8, 0, 0, 0]).with_text(TABLE_NAME, table)
}
