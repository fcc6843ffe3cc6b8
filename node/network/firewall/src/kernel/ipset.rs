//! Reads the addresses in an ipset.

use std::io;
use std::net::IpAddr;

use dunlin_netlink::{Attributes, Body, Socket};
use ipnet::IpNet;

const LIST: u16 = (libc::NFNL_SUBSYS_IPSET as u16) << 8 | 7;
const HEADER_LENGTH: usize = 4;
/// The oldest version of the protocol that current kernels speak.
const VERSION: u8 = 6;

// Attributes of a message, from linux/netfilter/ipset/ip_set.h.
const PROTOCOL: u16 = 1;
const SET_NAME: u16 = 2;
const SETTINGS: u16 = 7;
const ENTRIES: u16 = 8;
// An attribute nested in `SETTINGS`.
const NETMASK: u16 = 20;
// Attributes of an entry.
const ADDRESS: u16 = 1;
const PREFIX_LENGTH: u16 = 3;
const PORT: u16 = 4;
const FLAGS: u16 = 8;
const MEMBER_SET: u16 = 18;
/// The bit of `FLAGS` that makes an entry an exception to the others.
const NO_MATCH: u32 = 4;

/// Lists the networks in a set, or in the members of a `list:set`. Returns `None` if the set holds anything else, such
/// as hardware addresses or exceptions. A set that no longer exists is empty.
pub(crate) fn list(socket: &mut Socket, name: &str) -> io::Result<Option<Vec<IpNet>>> {
    let mut networks = Vec::new();
    let mut is_plain = true;
    // The kernel allows no `list:set` inside another, so this loop ends.
    let mut names = vec![name.to_owned()];
    while let Some(name) = names.pop() {
        let request = Body::new(&[0; HEADER_LENGTH]).with(PROTOCOL, &[VERSION]).with_text(SET_NAME, &name);
        let mut netmask = None;
        let dumped = socket.dump(LIST, &request, |body| {
            let message = Attributes::after(HEADER_LENGTH, body);
            netmask = netmask.or_else(|| message.get(SETTINGS)?.bytes(NETMASK));
            for (_, entry) in message.get(ENTRIES).unwrap_or_default().iter() {
                if let Some(network) = parse_network(entry, netmask) {
                    networks.push(network);
                } else if let Some(member) = entry.text(MEMBER_SET) {
                    names.push(member.to_owned());
                } else {
                    is_plain = false;
                }
            }
        });
        match dumped {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(_) | Err(_) => {}
        }
    }
    Ok(is_plain.then_some(networks))
}

fn parse_network(entry: Attributes<'_>, netmask: Option<[u8; 1]>) -> Option<IpNet> {
    let is_exception = entry.bytes(FLAGS).is_some_and(|flags| u32::from_be_bytes(flags) & NO_MATCH != 0);
    if is_exception || entry.get(PORT).is_some() {
        return None;
    }
    let nested = entry.get(ADDRESS)?;
    let address: IpAddr = nested.iter().find_map(|(kind, _)| nested.address(kind))?;
    match entry.bytes(PREFIX_LENGTH).or(netmask) {
        Some([length]) => IpNet::new(address, length).ok(),
        None => Some(address.into()),
    }
}
