//! The service network: pools, subnets, and the addresses of containers and services.
//!
//! In every test the harness also checks that no node's map changes without a `NetworkChanged` output.

mod addresses;
mod cluster_ports;
mod container_names;
mod faults;
mod floating;
mod subnets;
mod templates;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use dunlin_gossip::model::{
    ContainerOption, DriverKind, Image, NodeNetwork, Resources, Service, TunnelInfo, TunnelKind, Workload,
};
use dunlin_gossip::time::Duration;
use dunlin_gossip::wire::Kind;
use dunlin_network::NetworkMap;
use ipnet::Ipv4Net;

use crate::contract::{Ack, EventReason, Input, NetworkEvent, Reply, Request};
use crate::tests::stories::cluster::{Cluster, Host, id, key, service};
use crate::tests::stories::written;

const TIMEOUT: Duration = Duration::from_secs(5);

fn cidr(text: &str) -> Ipv4Net {
    text.parse().expect("a range")
}

fn add_tunnel(host: &mut Host) {
    let tunnel = TunnelInfo { public_key: [host.id.0[0]; 32], port: 7401, kind: TunnelKind::Kernel };
    host.header.network = Some(NodeNetwork { tunnel, subnets: Vec::new() });
    host.header.ingress.get_or_insert_default();
}

/// Returns hosts that have an engine but no service network.
fn cluster_without_network(nodes: usize) -> Cluster {
    Cluster::prepared(nodes, |_, host| host.header.drivers.push(DriverKind::Docker))
}

/// Returns hosts that all join the service network and request `wished_pool` as the range of the pools.
fn cluster_within(nodes: usize, wished_pool: Option<&str>) -> Cluster {
    let mut cluster = Cluster::prepared(nodes, |_, host| {
        host.header.drivers.push(DriverKind::Docker);
        host.routes.wished_pool = wished_pool.map(cidr);
        add_tunnel(host);
    });
    cluster.until("all know the pools", 5, |f| f.hosts.iter().all(|host| host.map.is_some()));
    cluster
}

fn cluster_with_network(nodes: usize) -> Cluster {
    cluster_within(nodes, None)
}

fn restart(cluster: &mut Cluster, n: usize) {
    cluster.kill_agent(n);
    cluster.boot(n);
}

fn restart_with_network(cluster: &mut Cluster, n: usize) {
    add_tunnel(&mut cluster.hosts[n]);
    restart(cluster, n);
}

fn report_routes(cluster: &mut Cluster, n: usize, routes: &[&str]) {
    cluster.hosts[n].routes.routes = routes.iter().map(|route| cidr(route)).collect();
    let report = Box::new(cluster.hosts[n].routes.clone());
    cluster.enqueue(n, Duration::ZERO, Input::Routes(report));
}

/// Returns a service of small containers without ports.
fn containers_with(replicas: u32, options: Vec<ContainerOption>) -> Service {
    let mut service = service(replicas);
    let image = Image { image: "i".to_string(), entrypoint: None, command: None, working_dir: None, options };
    service.spec.workload = Workload::Docker(image);
    service.spec.ports.clear();
    service.spec.reservation = Resources { cpu_milli: 1, memory_bytes: 1 << 20 };
    service
}

fn containers(replicas: u32) -> Service {
    containers_with(replicas, Vec::new())
}

fn call(cluster: &mut Cluster, n: usize, request: Request) -> Reply {
    let request = cluster.request(n, request);
    cluster.reply(request)
}

fn add(cluster: &mut Cluster, n: usize, name: &str, service: Service) {
    let specification = Box::new(service);
    written(&call(
        cluster,
        n,
        Request::Add { service: key(name), specification, ack: Ack::Nodes(1), timeout: TIMEOUT },
    ));
}

fn map(cluster: &Cluster, n: usize) -> &NetworkMap {
    cluster.hosts[n].map.as_ref().expect("a map")
}

fn subnets(cluster: &Cluster, n: usize) -> Vec<Ipv4Net> {
    let host = cluster.hosts[n].map.as_ref().and_then(|map| map.hosts.get(&id(n)));
    host.map(|host| host.subnets.clone()).unwrap_or_default()
}

fn virtual_address(cluster: &Cluster, n: usize, name: &str) -> Option<Ipv4Addr> {
    cluster.hosts[n].map.as_ref()?.services.get(&key(name))?.virtual_address
}

/// Returns the actual addresses of a service's containers.
fn addresses(cluster: &Cluster, name: &str) -> BTreeSet<Ipv4Addr> {
    let running = cluster.hosts.iter().flat_map(|host| host.running.values());
    running.filter(|run| run.replica.service == key(name)).filter_map(|run| run.network_address).collect()
}

/// True if `replicas` containers of a service have an address, and every agent routes clients to exactly these.
fn is_reachable(cluster: &Cluster, name: &str, replicas: usize) -> bool {
    let real = addresses(cluster, name);
    let leads_there = |host: &Host| {
        let Some((map, service)) = host.map.as_ref().and_then(|map| Some((map, map.services.get(&key(name))?))) else {
            return false;
        };
        let serving: BTreeSet<Ipv4Addr> = service.serving().filter_map(|it| map.address_from(host.id, it)).collect();
        let is_settled = map.hosts.values().all(|host| host.lost_subnets.is_empty());
        serving == real && is_settled && service.virtual_address.is_some()
    };
    real.len() == replicas && cluster.hosts.iter().filter(|host| host.node.is_some()).all(leads_there)
}

fn events(cluster: &Cluster, n: usize) -> Vec<&NetworkEvent> {
    let all = cluster.hosts[n].events.iter();
    all.filter_map(|event| if let EventReason::Network(event) = &event.reason { Some(event) } else { None }).collect()
}

fn count_records(cluster: &Cluster, n: usize, kind: Kind) -> usize {
    cluster.hosts[n].node.as_ref().expect("an agent").gossip().state().of_kind(kind).count()
}

/// Restarts all agents with their clocks advanced by `hours`.
fn skip_hours(cluster: &mut Cluster, hours: u64) {
    let running: Vec<usize> = (0..cluster.hosts.len()).filter(|n| cluster.hosts[*n].node.is_some()).collect();
    running.iter().for_each(|n| cluster.kill_agent(*n));
    cluster.hosts.iter_mut().for_each(|host| host.clock_ahead += Duration::from_secs(hours * 3_600));
    running.iter().for_each(|n| cluster.boot(*n));
    cluster.run(Duration::from_secs(20));
}
