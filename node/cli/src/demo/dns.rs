//! Queries the nodes' DNS servers like any other client.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use dunlin_dns::BlockingClient;
use hickory_proto::rr::{RData, RecordType};

/// The timeout for a response.
const TIMEOUT: Duration = Duration::from_millis(500);

/// The addresses and ports in one DNS response.
#[derive(Default)]
pub(super) struct Found {
    /// The addresses from the A records in the answer and additional sections.
    pub(super) addresses: Vec<IpAddr>,
    /// Ports in SRV records.
    pub(super) ports: Vec<u16>,
}

/// Queries the records of a name.
///
/// # Errors
/// A one-line message if the query fails.
pub(super) fn resolve(server: SocketAddr, name: &str, kind: RecordType) -> Result<Found, String> {
    let answer = BlockingClient { server, timeout: TIMEOUT }.ask(name, kind);
    let mut found = Found::default();
    for record in answer.map_err(|error| format!("DNS at {server}: {error}"))?.all_sections() {
        match &record.data {
            RData::A(address) => found.addresses.push(address.0.into()),
            RData::SRV(srv) => found.ports.push(srv.port),
            _ => {}
        }
    }
    Ok(found)
}
