//! The service network: pools, subnets, and the addresses of containers and services.
//!
//! In every story the harness also checks that no node's map changes without an announcement.

mod addresses;
mod subnets;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use dunlin_core::contract::{Ack, EventReason, Input, NetworkEvent, Reply, Request};
use dunlin_gossip::model::{
    ContainerOption, DriverKind, Image, NodeNetwork, Resources, Service, TunnelInfo, TunnelKind, Workload,
};
use dunlin_gossip::time::Duration;
use dunlin_gossip::wire::{Class, Kind};
use dunlin_network::NetworkMap;
use ipnet::Ipv4Net;

use crate::flock::{Flock, Host, id, key, service};
use crate::written;

const TIMEOUT: Duration = Duration::from_secs(5);

fn cidr(text: &str) -> Ipv4Net {
    text.parse().expect("a range")
}

fn add_tunnel(host: &mut Host) {
    let tunnel = TunnelInfo { public_key: [host.id.0[0]; 32], port: 7401, kind: TunnelKind::Kernel };
    host.header.network = Some(NodeNetwork { tunnel, subnets: Vec::new() });
}

/// Hosts with an engine each, and without the network.
fn cluster_without_network(nodes: usize) -> Flock {
    Flock::prepared(nodes, |_, host| host.header.drivers.push(DriverKind::Docker))
}

/// Hosts that all take part, with this wish for the pools.
fn cluster_within(nodes: usize, wished_pool: Option<&str>) -> Flock {
    let mut flock = Flock::prepared(nodes, |_, host| {
        host.header.drivers.push(DriverKind::Docker);
        host.routes.wished_pool = wished_pool.map(cidr);
        add_tunnel(host);
    });
    flock.until("all know the pools", 5, |f| f.hosts.iter().all(|host| host.map.is_some()));
    flock
}

fn cluster(nodes: usize) -> Flock {
    cluster_within(nodes, None)
}

fn restart(flock: &mut Flock, n: usize) {
    flock.kill_agent(n);
    flock.boot(n);
}

fn restart_with_network(flock: &mut Flock, n: usize) {
    add_tunnel(&mut flock.hosts[n]);
    restart(flock, n);
}

fn report_routes(flock: &mut Flock, n: usize, routes: &[&str]) {
    flock.hosts[n].routes.routes = routes.iter().map(|route| cidr(route)).collect();
    let report = Box::new(flock.hosts[n].routes.clone());
    flock.later(n, Duration::ZERO, Input::Routes(report));
}

/// Small containers without ports.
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

fn ask(flock: &mut Flock, n: usize, request: Request) -> Reply {
    let request = flock.request(n, request);
    flock.reply(request)
}

fn add(flock: &mut Flock, n: usize, name: &str, service: Service) {
    let specification = Box::new(service);
    written(&ask(flock, n, Request::Add { service: key(name), specification, ack: Ack::Nodes(1), timeout: TIMEOUT }));
}

fn map(flock: &Flock, n: usize) -> &NetworkMap {
    flock.hosts[n].map.as_ref().expect("a map")
}

fn subnets(flock: &Flock, n: usize) -> Vec<Ipv4Net> {
    let host = flock.hosts[n].map.as_ref().and_then(|map| map.hosts.get(&id(n)));
    host.map(|host| host.subnets.clone()).unwrap_or_default()
}

fn virtual_address(flock: &Flock, n: usize, name: &str) -> Option<Ipv4Addr> {
    flock.hosts[n].map.as_ref()?.services.get(&key(name))?.virtual_address
}

/// The addresses that a service's containers really have.
fn addresses(flock: &Flock, name: &str) -> BTreeSet<Ipv4Addr> {
    let running = flock.hosts.iter().flat_map(|host| host.running.values());
    running.filter(|run| run.replica.service == key(name)).filter_map(|run| run.network_address).collect()
}

/// True if so many containers of a service have an address each, and every agent sends clients to exactly these.
fn is_reachable(flock: &Flock, name: &str, replicas: usize) -> bool {
    let real = addresses(flock, name);
    let leads_there = |host: &Host| {
        let Some((map, service)) = host.map.as_ref().and_then(|map| Some((map, map.services.get(&key(name))?))) else {
            return false;
        };
        let serving: BTreeSet<Ipv4Addr> = service.serving().filter_map(|it| map.address_from(host.id, it)).collect();
        let is_settled = map.hosts.values().all(|host| host.lost_subnets.is_empty());
        serving == real && is_settled && service.virtual_address.is_some()
    };
    real.len() == replicas && flock.hosts.iter().filter(|host| host.node.is_some()).all(leads_there)
}

fn events(flock: &Flock, n: usize) -> Vec<&NetworkEvent> {
    let all = flock.hosts[n].events.iter();
    all.filter_map(|event| if let EventReason::Network(event) = &event.reason { Some(event) } else { None }).collect()
}

fn count_records(flock: &Flock, n: usize, kind: Kind) -> usize {
    flock.hosts[n].node.as_ref().expect("an agent").gossip().state().of_kind(Class::ManyWriters, kind).count()
}

/// Restarts all agents with clocks that have run on for so many hours.
fn skip_hours(flock: &mut Flock, hours: u64) {
    let running: Vec<usize> = (0..flock.hosts.len()).filter(|n| flock.hosts[*n].node.is_some()).collect();
    running.iter().for_each(|n| flock.kill_agent(*n));
    flock.hosts.iter_mut().for_each(|host| host.ahead += Duration::from_secs(hours * 3_600));
    running.iter().for_each(|n| flock.boot(*n));
    flock.run(Duration::from_secs(20));
}
