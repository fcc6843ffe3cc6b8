//! Controls the kernel's WireGuard through generic netlink. The constants come from `linux/wireguard.h`.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv6Addr, SocketAddr, SocketAddrV6};
use std::time::{Duration, SystemTime};

use dunlin_netlink::{Attributes, Body, SockProtocol, Socket, bytes_at};
use ipnet::IpNet;

use crate::peer::{Action, KEEPALIVE_SECONDS, PeerState, PeerUpdate, to_canonical};
use crate::routes::family_of;
use crate::{PrivateKey, PublicKey};

/// Size of `genlmsghdr`.
const HEADER: usize = 4;
const GET_DEVICE: u8 = 0;
const SET_DEVICE: u8 = 1;

const DEVICE_INDEX: u16 = 1;
const DEVICE_PRIVATE_KEY: u16 = 3;
const DEVICE_PORT: u16 = 6;
const DEVICE_PEERS: u16 = 8;

const PEER_KEY: u16 = 1;
const PEER_FLAGS: u16 = 3;
const PEER_ENDPOINT: u16 = 4;
const PEER_KEEPALIVE: u16 = 5;
const PEER_LAST_HANDSHAKE: u16 = 6;
const PEER_RECEIVED: u16 = 7;
const PEER_SENT: u16 = 8;
const PEER_SUBNETS: u16 = 9;
const FLAG_REMOVE: u32 = 1;
const FLAG_REPLACE_SUBNETS: u32 = 2;

const SUBNET_FAMILY: u16 = 1;
const SUBNET_ADDRESS: u16 = 2;
const SUBNET_PREFIX: u16 = 3;

/// These two limits keep the attribute that lists peers below netlink's maximum of 64 KiB.
const SUBNETS_PER_ENTRY: usize = 256;
const BYTES_PER_MESSAGE: usize = 32 * 1024;

/// A dummy peer that holds a peer's subnets while that peer is reset. Without the dummy, the kernel would answer
/// packets to these subnets with "host unreachable", which fails a `connect`. With the dummy, the packets are dropped
/// and the sender retransmits them.
const PLACEHOLDER: PublicKey = PublicKey([0x55; 32]);

/// One WireGuard device of the kernel.
#[derive(Debug)]
pub(crate) struct KernelDevice {
    netlink: Socket,
    family: u16,
    index: u32,
}

impl KernelDevice {
    pub(crate) fn open(index: u32) -> io::Result<Self> {
        let mut netlink = Socket::open(SockProtocol::NetlinkGeneric)?;
        let question = Body::new(&[libc::CTRL_CMD_GETFAMILY as u8, 1, 0, 0])
            .with_text(libc::CTRL_ATTR_FAMILY_NAME as u16, "wireguard");
        let answer = netlink.request(libc::GENL_ID_CTRL as u16, 0, &question)?;
        let id = Attributes::after(HEADER, &answer).bytes(libc::CTRL_ATTR_FAMILY_ID as u16);
        Ok(Self { netlink, family: u16::from_ne_bytes(id.ok_or(io::ErrorKind::InvalidData)?), index })
    }

    /// Sets the private key and the port. Sessions survive if neither changes.
    pub(crate) fn set_identity(&mut self, key: &PrivateKey, port: u16) -> io::Result<()> {
        let body = self.command(SET_DEVICE).with(DEVICE_PRIVATE_KEY, key.0.as_bytes());
        self.netlink.request(self.family, 0, &body.with(DEVICE_PORT, &port.to_ne_bytes())).map(drop)
    }

    pub(crate) fn read_peers(&mut self) -> io::Result<BTreeMap<PublicKey, PeerState>> {
        let mut peers = BTreeMap::new();
        self.netlink.dump(self.family, &self.command(GET_DEVICE), |body| {
            for (_, entry) in Attributes::after(HEADER, body).get(DEVICE_PEERS).unwrap_or_default().iter() {
                // A peer with many subnets continues in the next message.
                if let Some(key) = entry.bytes(PEER_KEY) {
                    parse_peer(entry, peers.entry(PublicKey(key)).or_default());
                }
            }
        })?;
        Ok(peers)
    }

    pub(crate) fn update_peers(&mut self, updates: &[PeerUpdate]) -> io::Result<()> {
        let mut entries = updates.iter().flat_map(encode_update).peekable();
        while entries.peek().is_some() {
            let mut list = Body::default();
            while let Some(entry) = entries.next_if(|_| list.as_bytes().len() < BYTES_PER_MESSAGE) {
                list = list.with_nested(0, &entry);
            }
            self.netlink.request(self.family, 0, &self.command(SET_DEVICE).with_nested(DEVICE_PEERS, &list))?;
        }
        Ok(())
    }

    fn command(&self, command: u8) -> Body {
        Body::new(&[command, 1, 0, 0]).with(DEVICE_INDEX, &self.index.to_ne_bytes())
    }
}

/// Encodes one update as netlink peer entries. The kernel applies the entries in order.
fn encode_update(update: &PeerUpdate) -> Vec<Body> {
    let key = update.public_key;
    let removal = |key| entry(key).with(PEER_FLAGS, &FLAG_REMOVE.to_ne_bytes());
    let keepalive =
        |is_on: bool| entry(key).with(PEER_KEEPALIVE, &(KEEPALIVE_SECONDS * u16::from(is_on)).to_ne_bytes());
    let mut entries = match update.action {
        Action::Remove => return vec![removal(key)],
        Action::Configure | Action::Call => encode_settings(key, update),
        // The kernel starts at most one handshake per peer every 5 s, and none while a session exists. Removing the
        // peer and adding it again avoids both limits.
        Action::Reset => encode_settings(PLACEHOLDER, update)
            .into_iter()
            .chain([removal(key)])
            .chain(encode_settings(key, update))
            .chain([removal(PLACEHOLDER)])
            .collect(),
    };
    if update.action != Action::Configure {
        // The kernel sends a keepalive at once when keepalives are switched on.
        entries.extend([keepalive(false), keepalive(true)]);
    }
    entries.push(keepalive(update.has_keepalive));
    entries
}

fn entry(key: PublicKey) -> Body {
    Body::default().with(PEER_KEY, &key.0)
}

fn encode_settings(key: PublicKey, update: &PeerUpdate) -> Vec<Body> {
    let mut entries = Vec::from_iter(update.endpoint.map(|to| entry(key).with(PEER_ENDPOINT, &encode_endpoint(to))));
    let Some(subnets) = &update.subnets else { return entries };
    let list =
        |subnets: &[IpNet]| subnets.iter().fold(Body::default(), |list, net| list.with_nested(0, &encode_subnet(net)));
    let mut chunks = subnets.chunks(SUBNETS_PER_ENTRY);
    let replacement = entry(key).with(PEER_FLAGS, &FLAG_REPLACE_SUBNETS.to_ne_bytes());
    entries.push(replacement.with_nested(PEER_SUBNETS, &list(chunks.next().unwrap_or_default())));
    entries.extend(chunks.map(|chunk| entry(key).with_nested(PEER_SUBNETS, &list(chunk))));
    entries
}

fn encode_subnet(subnet: &IpNet) -> Body {
    Body::default()
        .with(SUBNET_FAMILY, &u16::from(family_of(subnet.addr())).to_ne_bytes())
        .with_address(SUBNET_ADDRESS, subnet.addr())
        .with(SUBNET_PREFIX, &[subnet.prefix_len()])
}

/// Encodes an endpoint as a `sockaddr_in` or `sockaddr_in6`.
fn encode_endpoint(endpoint: SocketAddr) -> Vec<u8> {
    let start = [u16::from(family_of(endpoint.ip())).to_ne_bytes(), endpoint.port().to_be_bytes()];
    match endpoint {
        SocketAddr::V4(v4) => [start.as_flattened(), &v4.ip().octets(), &[0; 8]].concat(),
        SocketAddr::V6(v6) => [start.as_flattened(), &[0; 4], &v6.ip().octets(), &v6.scope_id().to_ne_bytes()].concat(),
    }
}

fn parse_endpoint(bytes: &[u8]) -> Option<SocketAddr> {
    let port = u16::from_be_bytes(bytes_at(bytes, 2)?);
    if i32::from(u16::from_ne_bytes(bytes_at(bytes, 0)?)) == libc::AF_INET {
        return Some(SocketAddr::from((bytes_at::<4>(bytes, 4)?, port)));
    }
    let address = Ipv6Addr::from(bytes_at::<16>(bytes, 8)?);
    let scope = u32::from_ne_bytes(bytes_at(bytes, 24)?);
    Some(to_canonical(SocketAddrV6::new(address, port, 0, scope).into()))
}

fn parse_subnet(subnet: Attributes<'_>) -> Option<IpNet> {
    let [prefix] = subnet.bytes(SUBNET_PREFIX)?;
    IpNet::new(subnet.address(SUBNET_ADDRESS)?, prefix).ok()
}

fn parse_peer(entry: Attributes<'_>, peer: &mut PeerState) {
    let number = |value, offset| bytes_at(value, offset).map_or(0, u64::from_ne_bytes);
    for (kind, Attributes(value)) in entry.iter() {
        match kind {
            PEER_ENDPOINT => peer.endpoint = parse_endpoint(value),
            PEER_KEEPALIVE => peer.has_keepalive = value != [0, 0],
            PEER_LAST_HANDSHAKE if number(value, 0) != 0 => {
                let since_epoch = Duration::from_secs(number(value, 0)) + Duration::from_nanos(number(value, 8));
                peer.last_handshake = SystemTime::UNIX_EPOCH.checked_add(since_epoch);
            }
            PEER_RECEIVED => peer.received_bytes = number(value, 0),
            PEER_SENT => peer.sent_bytes = number(value, 0),
            PEER_SUBNETS => {
                peer.subnets.extend(Attributes(value).iter().filter_map(|(_, subnet)| parse_subnet(subnet)))
            }
            _ => {}
        }
    }
}
