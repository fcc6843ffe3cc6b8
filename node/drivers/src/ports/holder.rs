//! Finds out who holds a port that a start needed.

use std::net::{IpAddr, SocketAddr};

use dunlin_core::contract::{StartFailure, StartSpec};
use dunlin_gossip::model::{PortHolder, Protocol, PublishedPort};

use super::super::container::engine::Engine;
use super::{overlaps, required_addresses, sockets};

/// Adds the holder to a `PortTaken` failure, if the engine or `/proc` shows one.
pub(crate) async fn name_holder(engine: &Engine, spec: &StartSpec, failure: StartFailure) -> StartFailure {
    let StartFailure::PortTaken(number, None) = failure else { return failure };
    for port in spec.ports.iter().filter(|port| port.outer == number) {
        if let Some(holder) = find_at(engine, spec, port, required_addresses(spec, port)).await {
            return StartFailure::PortTaken(number, Some(holder));
        }
    }
    failure
}

/// The holder of a port at one of these addresses.
pub(super) async fn find_at(
    engine: &Engine,
    spec: &StartSpec,
    port: &PublishedPort,
    addresses: Vec<IpAddr>,
) -> Option<PortHolder> {
    let protocol = port.protocol;
    let number = port.outer;
    // Ask the engine first: for a container's port, `/proc` shows only a process of the engine.
    if let Some(holder) = engine.find_publisher(spec, port, &addresses).await {
        return Some(holder);
    }
    let found = tokio::task::spawn_blocking(move || find_process(protocol, number, &addresses)).await;
    let (ip, pid, name) = found.ok()??;
    let is_dns = pid == std::process::id() && engine.resolvers.listens_at(SocketAddr::new(ip, number));
    Some(if is_dns { PortHolder::OwnDns } else { PortHolder::Process { name, pid } })
}

/// The address of the conflicting socket, and the id and name of its process.
fn find_process(protocol: Protocol, number: u16, addresses: &[IpAddr]) -> Option<(IpAddr, u32, String)> {
    let sockets = sockets::holding(protocol, number);
    let in_the_way = addresses.iter().find_map(|ip| sockets.iter().find(|socket| overlaps(socket.ip, *ip)));
    // A socket on `::` takes IPv4 too, unless it is set to IPv6 only.
    let socket = in_the_way.or_else(|| sockets.iter().find(|socket| socket.ip.is_unspecified()))?;
    let (pid, name) = socket.find_process()?;
    Some((socket.ip, pid, name))
}
