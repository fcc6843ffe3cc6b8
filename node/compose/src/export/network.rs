//! Writes a service's ports, networks and names.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};

use dunlin_core::network::cluster_ports::{can_have_cluster_ports, can_have_forwarded_ports};
use dunlin_gossip::model::{EndpointMode, NetworkRef, Protocol, PublishScope, Service, ServiceSpec};
use serde_json::Value;

use super::Project;
use super::mapping::Mapping;

pub(super) fn write_ports(service: &Service, out: &mut Mapping) {
    let spec = &service.spec;
    let mut has_bound_port = false;
    let mut has_cluster_port = false;
    for (index, port) in spec.ports.iter().enumerate() {
        let range = spec.port_range(index).map(|range| format!("{}-{}", range.first, range.last));
        let mut addresses = spec.host_ips.of(&port.name).to_vec();
        if addresses.is_empty() && spec.is_local_port(index) {
            addresses.push(Ipv4Addr::LOCALHOST.into());
        }
        let is_open = port.published.is_some() && addresses.iter().all(IpAddr::is_unspecified);
        let is_bound = is_open && spec.cluster_ports.iter().all(|cluster| usize::try_from(cluster.port) != Ok(index));
        has_bound_port |= is_bound;
        has_cluster_port |= is_open && !is_bound;
        let is_host_mode = is_bound && can_have_cluster_ports(service);
        let item = Mapping::default()
            .with("name", port.name.clone())
            .with("target", port.target)
            .with("published", port.published.map(|number| number.to_string()).or(range))
            .with("protocol", (port.protocol != Protocol::Tcp).then_some(port.protocol.as_str()))
            .with("mode", is_host_mode.then_some("host"));
        for address in &addresses {
            out.push("ports", item.clone().with("host_ip", address.to_string()));
        }
        if addresses.is_empty() {
            out.push("ports", item);
        }
    }
    let scope = spec.cluster_ports.iter().find_map(|cluster| match cluster.scope {
        PublishScope::Subnet => None,
        PublishScope::Private => Some("private"),
        PublishScope::Public => Some("public"),
    });
    let is_host_only =
        has_bound_port && !has_cluster_port && spec.forwarded_ports.is_empty() && can_have_forwarded_ports(service);
    out.put("x-dunlin.publish", if is_host_only { Some("host") } else { scope });
}

/// Declares the networks that are named after the stack.
pub(super) fn declare_own_networks(spec: &ServiceSpec, project: &mut Project<'_>) {
    for attachment in &spec.networks.attachments {
        if let NetworkRef::Own(key) = &attachment.network {
            let declaration = Mapping::default().with("internal", attachment.is_internal);
            project.section("networks").insert(key.clone(), declaration.into());
        }
    }
}

pub(super) fn write_networks(spec: &ServiceSpec, project: &mut Project<'_>, out: &mut Mapping) {
    let networks = &spec.networks;
    let mut joined: Vec<(String, Mapping)> = Vec::new();
    for attachment in &networks.attachments {
        let key = match &attachment.network {
            NetworkRef::Own(key) => key.clone(),
            NetworkRef::Named(name) => {
                let name = name.as_str();
                // A declaration with the default key would apply to the services without `networks`.
                let key = if name == NetworkRef::DEFAULT_KEY { "named-default" } else { name };
                let declaration = Mapping::default().with("name", name).with("internal", attachment.is_internal);
                project.declare("networks", key, declaration.into())
            }
        };
        let endpoint = Mapping::default()
            .with("aliases", attachment.aliases.clone())
            .with("ipv4_address", attachment.fixed_address.map(|address| address.to_string()));
        joined.push((key, endpoint));
    }
    out.put("networks", Value::from_iter(joined));
    out.put("container_name", spec.cased_container_name.as_ref().or(networks.container_name.as_ref()).cloned());
    networks.links.iter().for_each(|(alias, name)| out.push("links", format!("{name}:{alias}")));
    networks.external_links.iter().for_each(|(alias, name)| out.push("external_links", format!("{name}:{alias}")));
    out.put("deploy.endpoint_mode", (networks.endpoint_mode == EndpointMode::Replicas).then_some("dnsrr"));
}
