//! Cheap queries that go straight to an agent's socket, its DNS server or a workload, without starting a process.

use std::io::{Error, ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use dunlin_dns::BlockingClient;
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{RData, Record, RecordType};
use serde_json::Value;

use crate::cluster::Cluster;

/// The timeout of one query.
const TIMEOUT: Duration = Duration::from_secs(1);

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
    Ok(query(server, service, RecordType::A, within)?.answers.iter().filter_map(read_address).collect())
}

/// Resolves a service of the stack `shop` to its instances: SRV ports with addresses from the additional section.
///
/// # Errors
/// The server sends no usable answer.
pub fn instances(server: SocketAddr, service: &str) -> std::io::Result<Vec<SocketAddr>> {
    let answer = query(server, service, RecordType::SRV, TIMEOUT / 2)?;
    let instance = |record: &Record| {
        let RData::SRV(srv) = &record.data else { return None };
        let address = answer.additionals.iter().filter(|it| it.name == srv.target).find_map(read_address)?;
        Some(SocketAddr::from((address, srv.port)))
    };
    Ok(answer.answers.iter().filter_map(instance).collect())
}

fn read_address(record: &Record) -> Option<Ipv4Addr> {
    if let RData::A(address) = &record.data { Some(address.0) } else { None }
}

fn query(server: SocketAddr, service: &str, kind: RecordType, timeout: Duration) -> std::io::Result<Message> {
    let answer = BlockingClient { server, timeout }.ask_over_udp(&format!("{service}.shop.dunlin.internal"), kind)?;
    // An error code gives a client no more information than a missing answer.
    match answer.response_code {
        ResponseCode::NoError | ResponseCode::NXDomain => Ok(answer),
        _ => Err(ErrorKind::InvalidData.into()),
    }
}
