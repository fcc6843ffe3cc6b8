//! Cheap queries that go straight to an agent's socket, its DNS server or a workload, without starting a process.

use std::collections::BTreeMap;
use std::io::{Error, ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use crate::cluster::Cluster;

/// The timeout of one query.
const TIMEOUT: Duration = Duration::from_secs(1);
const A: u16 = 1;
const SRV: u16 = 33;
const NO_ERROR: u8 = 0;
const NO_NAME: u8 = 3;

/// Fetches a JSON document from an agent's API.
///
/// # Errors
/// The agent does not reply, or the reply is not JSON.
pub fn agent(cluster: &Cluster, n: usize, path: &str) -> Result<Value, String> {
    agent_at(&cluster.nodes[n].dir.join("dunlin.sock"), path)
}

/// Fetches a JSON document from the API at a socket.
pub(crate) fn agent_at(socket: &Path, path: &str) -> Result<Value, String> {
    let describe = |e: Error| e.to_string();
    let mut socket = UnixStream::connect(socket).map_err(describe)?;
    socket.set_read_timeout(Some(TIMEOUT * 5)).map_err(describe)?;
    let request = format!("GET /v1/{path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).map_err(describe)?;
    let mut answer = String::new();
    socket.read_to_string(&mut answer).map_err(describe)?;
    let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    serde_json::from_str(body).map_err(|e| format!("{e}: {body}"))
}

/// Lists the ready replicas that node `n` knows of, except those on the node named `not_on`.
///
/// # Errors
/// The agent does not reply.
pub fn ready(cluster: &Cluster, n: usize, not_on: &str) -> Result<Vec<Value>, String> {
    let rows = agent(cluster, n, "allocations")?;
    let rows = rows.as_array().cloned().unwrap_or_default();
    Ok(rows.into_iter().filter(|r| r["ready"] == true && r["node"] != not_on).collect())
}

/// The first endpoint of an allocation row.
#[must_use]
pub fn endpoint(row: &Value) -> Option<SocketAddr> {
    row["endpoint"][0].as_str()?.split('/').next()?.parse().ok()
}

/// Requests `/health` from a workload.
///
/// # Errors
/// The workload does not reply with status 200.
pub fn workload(target: SocketAddr) -> std::io::Result<()> {
    let mut stream = TcpStream::connect_timeout(&target, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET /health HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    if answer.starts_with("HTTP/1.1 200") { Ok(()) } else { Err(ErrorKind::InvalidData.into()) }
}

/// The address of a node's DNS server.
#[must_use]
pub fn server(cluster: &Cluster, n: usize) -> SocketAddr {
    SocketAddr::from((cluster.nodes[n].address, 7453))
}

/// Resolves a service of the stack `shop` to its IPv4 addresses.
///
/// # Errors
/// The server sends no usable answer.
pub fn addresses(server: SocketAddr, service: &str) -> std::io::Result<Vec<Ipv4Addr>> {
    addresses_within(server, service, TIMEOUT / 2)
}

/// Resolves a service of the stack `shop` to its IPv4 addresses, with the given timeout.
///
/// # Errors
/// The server sends no usable answer.
pub fn addresses_within(server: SocketAddr, service: &str, within: Duration) -> std::io::Result<Vec<Ipv4Addr>> {
    Ok(query(server, service, A, within)?.addresses.into_iter().map(|(_, address)| address).collect())
}

/// Resolves a service of the stack `shop` to its instances: SRV ports with addresses from the additional section.
///
/// # Errors
/// The server sends no usable answer.
pub fn instances(server: SocketAddr, service: &str) -> std::io::Result<Vec<SocketAddr>> {
    let found = query(server, service, SRV, TIMEOUT / 2)?;
    let address: BTreeMap<String, Ipv4Addr> = found.addresses.into_iter().collect();
    let instance = |(target, port): (String, u16)| Some(SocketAddr::from((*address.get(&target)?, port)));
    Ok(found.services.into_iter().filter_map(instance).collect())
}

#[derive(Default)]
struct Found {
    addresses: Vec<(String, Ipv4Addr)>,
    services: Vec<(String, u16)>,
}

fn query(server: SocketAddr, service: &str, kind: u16, within: Duration) -> std::io::Result<Found> {
    let mut query = vec![1, 2, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in [service, "shop", "dunlin", "internal"] {
        query.push(u8::try_from(label.len()).unwrap_or(0));
        query.extend_from_slice(label.as_bytes());
    }
    query.push(0);
    query.extend_from_slice(&kind.to_be_bytes());
    query.extend_from_slice(&[0, 1]);
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_read_timeout(Some(within))?;
    // A connected socket reports a refusal at once.
    socket.connect(server)?;
    socket.send(&query)?;
    let mut buffer = [0; 4_096];
    let n = socket.recv(&mut buffer)?;
    parse(buffer.get(..n).unwrap_or_default()).ok_or_else(|| ErrorKind::InvalidData.into())
}

fn parse(reply: &[u8]) -> Option<Found> {
    // An error code gives a client no more information than a missing answer.
    if !matches!(reply.get(3)? & 0x0f, NO_ERROR | NO_NAME) {
        return None;
    }
    let word = |at: usize| Some(u16::from_be_bytes([*reply.get(at)?, *reply.get(at + 1)?]));
    let records = word(6)? + word(8)? + word(10)?;
    let (_, mut at) = name(reply, 12)?;
    at += 4;
    let mut found = Found::default();
    for _ in 0..records {
        let (owner, head) = name(reply, at)?;
        let kind = word(head)?;
        let length = usize::from(word(head + 8)?);
        let data = head + 10;
        match kind {
            A => {
                let octets: [u8; 4] = reply.get(data..data + 4)?.try_into().ok()?;
                found.addresses.push((owner, Ipv4Addr::from(octets)));
            }
            SRV => found.services.push((name(reply, data + 6)?.0, word(data + 4)?)),
            _ => {}
        }
        at = data + length;
    }
    Some(found)
}

/// Reads a name and returns it with the offset that follows it. Follows pointers (RFC 1035 section 4.1.4).
fn name(reply: &[u8], mut at: usize) -> Option<(String, usize)> {
    let mut text = String::new();
    let mut after = None;
    for _ in 0..128 {
        let length = *reply.get(at)?;
        if length == 0 {
            return Some((text, after.unwrap_or(at + 1)));
        }
        if length & 0xc0 == 0xc0 {
            after = after.or(Some(at + 2));
            at = usize::from(u16::from_be_bytes([length & 0x3f, *reply.get(at + 1)?]));
            continue;
        }
        let label = reply.get(at + 1..at + 1 + usize::from(length))?;
        text.push_str(&String::from_utf8_lossy(label).to_lowercase());
        text.push('.');
        at += 1 + usize::from(length);
    }
    None
}
