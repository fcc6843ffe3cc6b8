//! Cluster ports: a port is open only where it may be, and its clients reach the service that publishes it.
//!
//! The checker sends imaginary clients to every address of a host, through the host's rules. It judges by the scenario
//! and the real containers, and shares no code with the planner. At every check:
//!
//! - a port is open on a public address only with `publish: public`, or if `--publish-on` allows that address and the
//!   host has a replica;
//! - port 22 is open only on a host that has a replica;
//! - another program's listener keeps its port;
//! - a client reaches only a container of a service that publishes the port.
//!
//! Once the cluster has settled, the port is open at exactly the private addresses that its scope names, and leads to
//! ready replicas. All hosts send a floating address's client to the same replica.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

use dunlin_gossip::model::{InterfaceAddress, Port, PublishScope, ServiceKey};
use dunlin_network::{OpenPort, subnet_of};

use super::service_network::{SMALL, containers, may_reuse_address, rules};
use super::subjects::Subjects;
use super::{Broken, expected, node_view};
use crate::operators::{service, service_key};
use crate::world::World;
use crate::world::host::Host;
use crate::world::workload::Process;

const INVARIANT: &str = "cluster-ports";

/// A cluster port of a service.
struct Published {
    service: ServiceKey,
    port: Port,
    scope: PublishScope,
    /// The number inside the containers.
    target: Option<u16>,
    is_global: bool,
}

/// The cluster ports that the scenario gives its services.
fn published(world: &World) -> Vec<Published> {
    let mut all = Vec::new();
    for line in world.scenario.services.iter().filter(|line| line.port.is_some() || line.model.is_some()) {
        let Some(key) = service_key(&line.name) else { continue };
        let service = service(line, 0, 1);
        all.extend(service.spec.each_cluster_port().map(|(port, cluster, spec)| Published {
            service: key.clone(),
            port,
            scope: cluster.scope,
            target: spec.target,
            is_global: service.mode.is_global(),
        }));
    }
    all
}

fn interfaces(host: &Host) -> &[InterfaceAddress] {
    &host.network.ingress.addresses
}

/// The container at which a client arrives that a host has sent to `target`. Cuts are ignored.
fn deliver<'a>(world: &'a World, from: &'a Host, target: Ipv4Addr) -> Option<&'a Process> {
    let rules = rules(from)?;
    let mut host = from;
    if !rules.plan.subnets.contains(&subnet_of(target)) {
        let peer = rules.routes.get(&subnet_of(target))?;
        host = world.hosts.get(*world.by_id.get(peer)? as usize).filter(|host| host.id == *peer)?;
    }
    containers(host).find(|(address, _)| *address == target).map(|(_, process)| process)
}

/// Checks the rules that must hold at every moment.
pub(super) fn check(world: &mut World) {
    if world.scenario.service_network.is_none() {
        return;
    }
    let all = published(world);
    let turn = world.checks.turn;
    let mut hosts = world.hosts.iter().filter(|host| world.hosts.len() <= SMALL || host.no as usize == turn);
    let fault_of = |host: &Host| rules(host)?.plan.ingress.ports.iter().find_map(|open| fault(world, &all, host, open));
    if let Some((no, detail)) = hosts.find_map(|host| Some((host.no, fault_of(host)?))) {
        world.violation(INVARIANT, Subjects::of_hosts([no]), detail);
    }
}

fn fault(world: &World, all: &[Published], host: &Host, open: &OpenPort) -> Option<String> {
    let no = host.no;
    let OpenPort { port, service, .. } = open;
    // The HTTP proxy is not simulated, and its ports belong to no service of the scenario.
    if open.is_http_proxy {
        return None;
    }
    let Some(published) = all.iter().find(|it| it.service == *service && it.port == *port) else {
        return Some(format!("host {no} opens {port} for {service}, which does not publish it"));
    };
    // The rules of an earlier agent are frozen, and were checked against that agent's claims.
    let author = host.node.get().filter(|_| !host.network.has_inherited_rules);
    let has_replica = author.is_none_or(|node| node_view::holds_replica(node, service, host.id));
    for interface in interfaces(host).iter().filter(|it| open.addresses.contains(&it.address)) {
        let is_asked = published.scope == PublishScope::Public || has_replica && interface.is_published;
        let why = if interface.address != host.address && !is_asked {
            "that address is public"
        } else if port.number == 22 && !has_replica {
            "it has no replica"
        } else if host.network.has_listener {
            "another program listens there"
        } else {
            continue;
        };
        return Some(format!("host {no} opens {port} of {service} at {}, although {why}", interface.address));
    }
    open.backends.iter().find_map(|backend| {
        let process = deliver(world, host, *backend.ip())?;
        let reached = &process.replica;
        let is_right = reached.service == *service && published.target.is_none_or(|target| target == backend.port());
        (!is_right && !may_reuse_address(world, host, process))
            .then(|| format!("a client of {port} on host {no} asks for {service} and reaches {reached} at {backend}"))
    })
}

/// Checks the rules that must hold once the cluster has settled.
pub(super) fn check_settled(world: &World) -> Result<(), Broken> {
    if world.scenario.service_network.is_none() {
        return Ok(());
    }
    let mut all = published(world);
    let wanted = expected::wanted(world);
    let rank = |it: &Published| {
        let (_, service) = wanted.iter().find(|(key, _)| *key == it.service)?;
        service.spec.each_cluster_port().find(|(port, ..)| *port == it.port).map(|(_, cluster, _)| cluster.rank)
    };
    all.retain(|it| rank(it).is_some());
    all.sort_by_cached_key(|it| (it.port, rank(it), it.service.clone()));
    let hosts = || world.checked_hosts().filter(|host| host.is_up() && host.network.report.is_some());
    for rivals in all.chunk_by(|a, b| a.port == b.port) {
        for host in hosts() {
            if let Some(detail) = gap(world, host, rivals) {
                return Err(Broken { invariant: INVARIANT, about: Subjects::of_hosts([host.no]), detail });
            }
        }
    }
    let detail = disagreement(hosts(), &all);
    detail.map_or(Ok(()), |detail| Err(Broken { invariant: INVARIANT, about: Subjects::default(), detail }))
}

/// Describes what is wrong at a host's LAN address. The `rivals` publish one port, the lowest rank first.
fn gap(world: &World, host: &Host, rivals: &[Published]) -> Option<String> {
    let no = host.no;
    let node = host.node.get()?;
    let local = rivals.iter().find(|it| node_view::holds_replica(node, &it.service, host.id));
    let Published { service, port, scope, .. } = local.or_else(|| rivals.first())?;
    // A container that started before its node took part keeps its binding in the engine.
    if node_view::binds(node, *port, host.id) {
        return None;
    }
    let network = world.scenario.service_network.as_ref()?;
    // The scopes below `public` describe addresses that the internet does not reach.
    if *scope != PublishScope::Public && world.net.internet.as_ref().is_some_and(|it| it.locate(no).is_entry()) {
        return None;
    }
    let is_in_lan =
        |other: &&Host| network.lan_of(other.no) == network.lan_of(no) && !world.net.are_apart(no, other.no);
    let lan = || world.hosts.iter().filter(is_in_lan);
    let open = rules(host)?.plan.ingress.find(host.address, *port);
    let is_near = local.is_some() || *scope != PublishScope::Subnet;
    let Some(open) = open else {
        let is_allowed = !host.network.has_listener && (port.number != 22 || local.is_some());
        let is_due = is_allowed && (is_near || lan().any(|other| has_ready(world, other, service)));
        return is_due.then(|| format!("{port} of {service} is closed on host {no}"));
    };
    if open.service != *service {
        return Some(format!("{port} on host {no} belongs to {}, and not to {service}", open.service));
    }
    // A lost host keeps the port open in its LAN. A reinstalled host was lost under its earlier name.
    let may_hold = |other: &Host| match other.node.get() {
        Some(node) if world.is_managed(other.no) && other.reinstalls == 0 => {
            node_view::holds_replica(node, service, other.id)
        }
        Some(_) | None => true,
    };
    if !is_near && !lan().any(may_hold) {
        return Some(format!("{port} of {service} is open on host {no}, whose LAN has no replica"));
    }
    let leads_to_ready =
        |backend: &SocketAddrV4| deliver(world, host, *backend.ip()).is_some_and(|it| serves(world, it));
    let is_served = !open.backends.is_empty() && open.backends.iter().all(leads_to_ready);
    (!is_served && world.hosts.iter().any(|other| has_ready(world, other, service)))
        .then(|| format!("{port} on host {no} leads to {:?}, and not to ready replicas of {service}", open.backends))
}

const fn serves(world: &World, process: &Process) -> bool {
    process.is_ready(world.now) && !process.is_stopping()
}

/// True if a host that the cluster manages has a ready container of the service in the service network.
fn has_ready(world: &World, host: &Host, service: &ServiceKey) -> bool {
    let mut all = containers(host).map(|(_, process)| process);
    world.is_managed(host.no) && all.any(|process| process.replica.service == *service && serves(world, process))
}

/// Describes a floating address whose clients two hosts send to different replicas. A global service is exempt, because
/// each host prefers its own replica.
fn disagreement<'a>(hosts: impl Iterator<Item = &'a Host>, all: &[Published]) -> Option<String> {
    let mut first: BTreeMap<(IpAddr, Port), (&Host, Option<&OpenPort>)> = BTreeMap::new();
    let is_global = |service: &ServiceKey| all.iter().any(|it| it.service == *service && it.is_global);
    for host in hosts {
        let Some(plan) = rules(host).map(|rules| &rules.plan.ingress) else { continue };
        for (address, port) in plan.floating.iter().flat_map(|address| all.iter().map(|it| (*address, it.port))) {
            let own = plan.find(address, port);
            let (other, theirs) = *first.entry((address, port)).or_insert((host, own));
            let is_same = match (own, theirs) {
                (Some(own), Some(theirs)) => {
                    own.service == theirs.service && (is_global(&own.service) || own.backends == theirs.backends)
                }
                (own, theirs) => own == theirs,
            };
            if !is_same {
                let hosts = format!("host {} and host {}", other.no, host.no);
                return Some(format!("{hosts} send the clients of {port} at {address} to different replicas"));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_gossip::rng::Seed;
    use dunlin_network::{NetworkMap, Publication};

    use super::*;
    use crate::scenario::parse;
    use crate::world::queue::SECOND;

    /// Hosts 0, 2 and 4 share a LAN. All replicas are on host 0.
    const SCENARIO: &str = "
name: x
about: y
hosts: 5
service-network: {lans: 2, public: [0, 2], listeners: [4]}
services:
  - {name: web, replicas: 1, port: 80, spec: {constraints: [{attribute: node.hostname, op: Equal, value: n0}]}}
  - {name: git, replicas: 1, port: 22, spec: {constraints: [{attribute: node.hostname, op: Equal, value: n0}]}}
timeline: [{at: 12s, deploy: }]
settle: 20s
end: 60s
";
    const FLOATING: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 255, 1));

    /// What the checker finds after each host has planned with a falsified map, and perhaps overlooked its listener.
    fn finding(falsify: impl Fn(u32, &mut NetworkMap), sees_listener: bool) -> String {
        let mut world = World::new(Arc::new(parse("x", SCENARIO).expect("a scenario")), Seed(1));
        world.advance(30 * SECOND);
        assert_eq!(world.checks.violations, []);
        for host in &mut world.hosts {
            let mut map = host.node.get().and_then(|node| node.network_map()).expect("a map");
            falsify(host.no, &mut map);
            host.network.impose(&map, host.id, sees_listener && host.network.has_listener);
        }
        check(&mut world);
        let violation = world.checks.violations.pop().map(|violation| violation.detail);
        violation.or_else(|| check_settled(&world).err().map(|broken| broken.detail)).unwrap_or_default()
    }

    fn publication(map: &mut NetworkMap, number: u16) -> &mut Publication {
        let (_, all) = map.ingress.ports.iter_mut().find(|(port, _)| port.number == number).expect("the port");
        &mut all[0]
    }

    fn assert_finds(falsify: impl Fn(u32, &mut NetworkMap), expected: &str) {
        let found = finding(falsify, true);
        assert!(found.contains(expected), "{found:?} lacks {expected:?}");
    }

    fn add_floating(map: &mut NetworkMap) {
        map.ingress.floating.insert(FLOATING, map.hosts.keys().copied().collect());
    }

    #[test]
    fn true_maps_break_no_rule() {
        assert_eq!(finding(|_, map| add_floating(map), true), "");
    }

    #[test]
    fn port_on_public_address_is_a_violation() {
        assert_finds(|_, map| publication(map, 80).scope = PublishScope::Public, "that address is public");
    }

    #[test]
    fn port_22_for_another_hosts_replica_is_a_violation() {
        let take_for_own = |_, map: &mut NetworkMap| {
            let third = map.hosts.iter().find(|(_, host)| host.name.as_str() == "n2").map(|(node, _)| *node);
            let git = map.services.get_mut(&service_key("git").expect("a name")).expect("deployed");
            git.replicas[0].node = third.expect("a host");
        };
        assert_finds(take_for_own, "although it has no replica");
    }

    #[test]
    fn overlooked_listener_is_a_violation() {
        assert!(finding(|_, _| {}, false).contains("another program listens there"));
    }

    #[test]
    fn client_at_container_of_another_service_is_a_violation() {
        let swap = |_, map: &mut NetworkMap| {
            let [git, web] = ["git", "web"].map(|name| service_key(name).expect("a name"));
            let location = map.services[&git].replicas[0].location;
            map.services.get_mut(&web).expect("deployed").replicas[0].location = location;
        };
        assert_finds(swap, "asks for sim/web and reaches sim/git.1");
    }

    #[test]
    fn port_outside_its_subnet_is_a_violation() {
        assert_finds(|_, map| publication(map, 80).scope = PublishScope::Private, "whose LAN has no replica");
    }

    #[test]
    fn closed_port_is_a_violation_once_settled() {
        assert_finds(|_, map| map.ingress.ports.retain(|port, _| port.number != 80), "80/tcp of sim/web is closed");
    }

    #[test]
    fn candidates_that_disagree_are_a_violation() {
        let forget_on_one = |no, map: &mut NetworkMap| {
            add_floating(map);
            if no == 1 {
                publication(map, 80).targets.clear();
            }
        };
        assert_finds(forget_on_one, "at 10.0.255.1 to different replicas");
    }
}
