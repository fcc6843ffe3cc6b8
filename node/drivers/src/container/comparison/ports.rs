//! Compares the ports that a container publishes with those of its service.
//!
//! The driver's request is of no use here, because the firewall serves most ports, and a node chooses the others.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use dunlin_gossip::model::{ContainerOption, ServiceSpec};
use serde_json::Value;

use super::Difference;
use super::settings::{items, text};

/// None if both publish the same ports at the same addresses.
pub(super) fn compare(spec: &ServiceSpec, running: &Value) -> Option<Difference> {
    if spec.workload.is_on_host_network() || spec.workload.options().contains(&ContainerOption::NoNetwork) {
        return None;
    }
    let found = read_bindings(running);
    let mut wanted = BTreeSet::new();
    for (index, port) in (0..).zip(&spec.ports) {
        let target = format!("{}/{}", port.target.unwrap_or_default(), port.protocol.as_str());
        let mut addresses: Vec<Option<IpAddr>> = spec.host_ips.of(&port.name).iter().copied().map(Some).collect();
        if addresses.is_empty() {
            addresses.push(spec.local_ports.contains(&index).then_some(Ipv4Addr::LOCALHOST.into()));
        }
        let range = spec.port_ranges.iter().find(|range| range.port == index);
        for address in addresses {
            let published = match (port.published, range) {
                (Some(number), _) => number.to_string(),
                // Compose ignores a range in `x-dunlin.ports`.
                (None, Some(range)) if !found.contains(&format_port(address, "", &target)) => {
                    format!("{}-{}", range.first, range.last)
                }
                (None, _) => String::new(),
            };
            wanted.insert(format_port(address, &published, &target));
        }
    }
    (found != wanted).then(|| Difference::Ports {
        running: found.difference(&wanted).cloned().collect(),
        wanted: wanted.difference(&found).cloned().collect(),
    })
}

fn read_bindings(container: &Value) -> BTreeSet<String> {
    let mut ports = BTreeSet::new();
    for (target, bindings) in container["HostConfig"]["PortBindings"].as_object().into_iter().flatten() {
        for binding in items(bindings) {
            let address = text(&binding["HostIp"]).trim_matches(['[', ']']).parse().ok();
            ports.insert(format_port(address, text(&binding["HostPort"]), target));
        }
    }
    ports
}

/// A port in the short form of `ports`, always with its address. An empty `published` or 0 means any free port.
fn format_port(address: Option<IpAddr>, published: &str, target: &str) -> String {
    let published = if published == "0" { "" } else { published };
    let target = target.trim_suffix("/tcp");
    match address.map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |address| address.to_canonical()) {
        IpAddr::V4(address) => format!("{address}:{published}:{target}"),
        IpAddr::V6(address) => format!("[{address}]:{published}:{target}"),
    }
}
