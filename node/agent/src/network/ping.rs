//! Pings many addresses at once, with packets of given sizes.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::time::Duration;

use dunlin_host::clock;
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};

/// How often an unanswered ping is sent. Each attempt waits for `WAIT`.
const ATTEMPTS: usize = 3;
const WAIT: Duration = Duration::from_secs(1);
const IP_HEADER_LENGTH: usize = 20;
/// The header of an ICMP echo request: type, code, checksum, identifier, sequence number. The checksum is valid for an
/// all-zero body of any length.
const REQUEST: [u8; 8] = [8, 0, 0x93, 0x93, b'd', b'l', 0, 0];
/// The answer to [`REQUEST`].
const REPLY: [u8; 8] = [0, 0, 0x9b, 0x93, b'd', b'l', 0, 0];

/// Sends each ping, given as an address and the size of its IP packet. Returns the pings that were answered.
pub(super) fn send_all(pings: &BTreeSet<(Ipv4Addr, u16)>) -> io::Result<BTreeSet<(Ipv4Addr, u16)>> {
    // A raw socket has the same send and receive calls as a UDP socket. Received packets start with the IP header.
    let socket =
        UdpSocket::from(socket(AddressFamily::Inet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::Icmp)?);
    let mut answered = BTreeSet::new();
    let mut packet = vec![0; usize::from(u16::MAX)];
    for _ in 0..ATTEMPTS {
        for (address, size) in pings.difference(&answered) {
            let mut request = REQUEST.to_vec();
            request.resize(usize::from(*size).saturating_sub(IP_HEADER_LENGTH), 0);
            // A ping that cannot be sent counts as unanswered.
            let _unanswered = socket.send_to(&request, (*address, 0));
        }
        let began = clock::now();
        while answered.len() < pings.len() {
            let left = WAIT.saturating_sub(clock::now().since(began));
            if left.is_zero() {
                break;
            }
            socket.set_read_timeout(Some(left))?;
            let Ok((length, sender)) = socket.recv_from(&mut packet) else { continue };
            let (IpAddr::V4(address), Ok(size)) = (sender.ip(), u16::try_from(length)) else { continue };
            if packet[IP_HEADER_LENGTH..].starts_with(&REPLY) {
                answered.extend(pings.get(&(address, size)));
            }
        }
    }
    Ok(answered)
}
