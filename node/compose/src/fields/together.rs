//! Finds the services that talk through their host, which Docker Compose always runs on one host.
//!
//! A file does not say who connects to whom. So each service that can reach a port of another only on its own host
//! counts as its client.

use alloc::collections::BTreeSet;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_core::TOGETHER;
use dunlin_gossip::model::{ContainerOption, ServiceName, ServiceSpec};

use crate::parse::Services;

/// Marks the containers that talk through their host. A global service is on every node, and needs no mark.
pub(crate) fn mark_together(services: &mut Services) {
    let movable = services.iter().filter(|(_, (service, _))| !service.mode.is_global());
    let specs = movable.map(|(name, (service, _))| (name, &service.spec));
    let containers: Vec<(&ServiceName, &ServiceSpec)> =
        specs.filter(|(_, spec)| spec.workload.image().is_some()).collect();
    let mut found = BTreeSet::new();
    for (client, of_client) in &containers {
        for (server, of_server) in containers.iter().filter(|(server, _)| server != client) {
            if reaches_through_host(of_client, of_server) {
                found.extend([(*client).clone(), (*server).clone()]);
            }
        }
    }
    for (_, (service, _)) in services.iter_mut().filter(|(name, _)| found.contains(*name)) {
        service.spec.labels.insert(TOGETHER.to_string(), "true".to_string());
        service.spec.placing.stays = true;
    }
}

/// True if `client` can connect to `server` at an address of its own host, and only if both run on that host.
fn reaches_through_host(client: &ServiceSpec, server: &ServiceSpec) -> bool {
    let has_localhost = client.workload.is_on_host_network();
    if !has_localhost && !has_host_gateway(client) {
        return false;
    }
    let is_reached = |ip: &IpAddr| ip.is_unspecified() || (ip.is_loopback() && has_localhost);
    // A cluster port is open on every node, and no client knows a number that the node chooses.
    let mut bound = (0..).zip(&server.ports).filter(|(index, port)| {
        port.published.is_some() && server.cluster_ports.iter().all(|cluster| cluster.port != *index)
    });
    server.workload.is_on_host_network()
        || bound.any(|(index, port)| match server.host_ips.of(&port.name) {
            [] => has_localhost || !server.local_ports.contains(&index),
            addresses => addresses.iter().any(is_reached),
        })
}

fn has_host_gateway(spec: &ServiceSpec) -> bool {
    spec.workload.options().iter().any(|option| {
        matches!(option, ContainerOption::ExtraHosts(hosts) if hosts.iter().any(|host| host.ends_with(":host-gateway")))
    })
}
