//! A minimal DNS client over UDP, so that the demo queries the nodes like any other client.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Duration;

/// The timeout for a response.
const TIMEOUT: Duration = Duration::from_millis(500);
/// Type SRV (RFC 2782).
const SRV: u16 = 33;
/// Type A.
const A: u16 = 1;

/// The addresses and ports in one DNS response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Found {
    /// The addresses from the A records in the answer and additional sections.
    pub(super) addresses: Vec<IpAddr>,
    /// Ports in SRV records.
    pub(super) ports: Vec<u16>,
}

/// Queries the SRV records of a name. The additional section supplies the addresses.
///
/// # Errors
/// A one-line message if the query fails.
pub(super) fn srv(server: SocketAddr, name: &str) -> Result<Found, String> {
    resolve(server, name, SRV)
}

/// Queries the A records of a name.
///
/// # Errors
/// A one-line message if the query fails.
pub(super) fn a(server: SocketAddr, name: &str) -> Result<Found, String> {
    resolve(server, name, A)
}

fn resolve(server: SocketAddr, name: &str, kind: u16) -> Result<Found, String> {
    let describe = |e: std::io::Error| format!("DNS at {server}: {e}");
    let local: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);
    let socket = UdpSocket::bind(local).map_err(describe)?;
    socket.set_read_timeout(Some(TIMEOUT)).map_err(describe)?;
    socket.connect(server).map_err(describe)?;
    socket.send(&query(name, kind)).map_err(describe)?;
    let mut buffer = [0; 4096];
    let n = socket.recv(&mut buffer).map_err(describe)?;
    parse(buffer.get(..n).unwrap_or_default()).ok_or_else(|| format!("DNS at {server}: malformed response"))
}

fn query(name: &str, kind: u16) -> Vec<u8> {
    let mut out = vec![0x64, 0x75, 1, 0, 0, 1, 0, 0, 0, 0, 0, 1];
    for label in name.split('.').filter(|l| !l.is_empty()) {
        out.push(u8::try_from(label.len()).unwrap_or(0));
        out.extend_from_slice(label.as_bytes());
    }
    out.push(0);
    out.extend_from_slice(&kind.to_be_bytes());
    out.extend_from_slice(&[0, 1]);
    // An OPT record (RFC 6891) that allows responses of 4,096 bytes.
    out.extend_from_slice(&[0, 0, 41, 16, 0, 0, 0, 0, 0, 0, 0]);
    out
}

fn parse(reply: &[u8]) -> Option<Found> {
    let word = |at: usize| Some(u16::from_be_bytes([*reply.get(at)?, *reply.get(at + 1)?]));
    let records = word(6)? + word(8)? + word(10)?;
    let mut at = skip_name(reply, 12)? + 4;
    let mut found = Found::default();
    for _ in 0..records {
        at = skip_name(reply, at)?;
        let kind = word(at)?;
        let length = usize::from(word(at + 8)?);
        let data = at + 10;
        match kind {
            A => {
                let octets: [u8; 4] = reply.get(data..data + 4)?.try_into().ok()?;
                found.addresses.push(IpAddr::from(octets));
            }
            SRV => found.ports.push(word(data + 4)?),
            _ => {}
        }
        at = data + length;
    }
    Some(found)
}

fn skip_name(reply: &[u8], mut at: usize) -> Option<usize> {
    loop {
        match *reply.get(at)? {
            0 => return Some(at + 1),
            pointer if pointer & 0xc0 == 0xc0 => return Some(at + 2),
            length => at += usize::from(length) + 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_response_is_rejected_at_every_length() {
        let mut reply = query("web.shop.dunlin.internal", A);
        reply[7] = 1;
        reply[11] = 0;
        reply.truncate(reply.len() - 11);
        reply.extend_from_slice(&[0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4, 10, 0, 0, 1]);
        assert_eq!(parse(&reply).map(|f| f.addresses), Some(vec![IpAddr::from([10, 0, 0, 1])]));
        for end in 0..reply.len() {
            assert_eq!(parse(&reply[..end]), None);
        }
    }
}
