//! Published ports in the words of the engine's API.

use std::net::{IpAddr, Ipv4Addr};

use bollard::models::{PortBinding, PortMap};
use dunlin_core::face::StartSpec;
use dunlin_gossip::model::Reach;

/// The addresses at which the engine publishes each port of a container.
pub(super) fn port_map(spec: &StartSpec) -> PortMap {
    let mut bindings = PortMap::new();
    for port in &spec.ports {
        let key = format!("{}/{}", port.inner, port.protocol.as_str());
        let (at, second) = match port.reach {
            Reach::Node => (IpAddr::V4(Ipv4Addr::LOCALHOST), None),
            Reach::Flock => (spec.address, spec.second_address),
        };
        let host_port = Some(port.outer.to_string());
        let binding = |ip: IpAddr| PortBinding { host_ip: Some(ip.to_string()), host_port: host_port.clone() };
        let at = [Some(at), second].into_iter().flatten().map(binding);
        bindings.entry(key).or_default().get_or_insert_default().extend(at);
    }
    bindings
}

/// The port that an error of the engine reports as taken.
pub(super) fn taken_port(error: &str, spec: &StartSpec) -> Option<u16> {
    let is_taken = error.contains("port is already allocated") || error.contains("address already in use");
    spec.ports.iter().map(|port| port.outer).find(|port| is_taken && error.contains(&format!(":{port}")))
}
