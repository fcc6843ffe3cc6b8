//! A minimal DNS client over UDP, so that the demo queries the nodes like any other client.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query};
use hickory_proto::rr::{Name, RData, RecordType};

/// The timeout for a response.
const TIMEOUT: Duration = Duration::from_millis(500);
/// The id of every query. Each query has its own socket.
const ID: u16 = 0x6475;
/// The size of the largest response, in bytes.
const MAX_RESPONSE: u16 = 4_096;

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
    resolve(server, name, RecordType::SRV)
}

/// Queries the A records of a name.
///
/// # Errors
/// A one-line message if the query fails.
pub(super) fn a(server: SocketAddr, name: &str) -> Result<Found, String> {
    resolve(server, name, RecordType::A)
}

fn resolve(server: SocketAddr, name: &str, kind: RecordType) -> Result<Found, String> {
    let describe = |e: std::io::Error| format!("DNS at {server}: {e}");
    let local: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);
    let socket = UdpSocket::bind(local).map_err(describe)?;
    socket.set_read_timeout(Some(TIMEOUT)).map_err(describe)?;
    socket.connect(server).map_err(describe)?;
    let query = query(name, kind).ok_or_else(|| format!("{name} is not a DNS name"))?;
    socket.send(&query).map_err(describe)?;
    let mut buffer = [0; MAX_RESPONSE as usize];
    let n = socket.recv(&mut buffer).map_err(describe)?;
    parse(buffer.get(..n).unwrap_or_default()).ok_or_else(|| format!("DNS at {server}: malformed response"))
}

fn query(name: &str, kind: RecordType) -> Option<Vec<u8>> {
    let mut message = Message::new(ID, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).ok()?, kind));
    let mut edns = Edns::new();
    edns.set_max_payload(MAX_RESPONSE);
    message.set_edns(edns);
    message.to_vec().ok()
}

fn parse(reply: &[u8]) -> Option<Found> {
    let mut found = Found::default();
    for record in Message::from_vec(reply).ok()?.all_sections() {
        match &record.data {
            RData::A(address) => found.addresses.push(address.0.into()),
            RData::SRV(srv) => found.ports.push(srv.port),
            _ => {}
        }
    }
    Some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_asks_for_recursion_and_large_responses() {
        let header = [0x64, 0x75, 1, 0, 0, 1, 0, 0, 0, 0, 0, 1];
        let opt = [0, 0, 41, 16, 0, 0, 0, 0, 0, 0, 0];
        let expected = [&header[..], b"\x05_http\x03web\0\0\x21\0\x01", &opt].concat();
        assert_eq!(query("_http.web", RecordType::SRV), Some(expected));
    }

    #[test]
    fn truncated_response_is_rejected_at_every_length() {
        let mut reply = query("web.shop.dunlin.internal", RecordType::A).expect("a name");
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
