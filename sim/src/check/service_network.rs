//! The service network: a packet reaches the intended container or none, and eventually it arrives.
//!
//! The checker traces imaginary packets through the rules of the sending and the receiving host, and finds the
//! container that really has the address. At every check:
//!
//! - a packet to a virtual address reaches no container of another service, except as [`may_reuse_address`] says;
//! - no packet reaches a container that shares no network with the sender;
//! - no two containers of one host have the same address.
//!
//! One transient is permitted: containers on *different* hosts have the same address while both hosts claim its subnet.
//! The first two rules hold even then. Once the cluster has settled, all addresses differ, and each container reaches
//! every ready replica in its networks. A replica whose engine is down counts only if its service has no other.
//! Every host then has rules, except as [`may_lack_pools`] says.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use dunlin_gossip::model::ServiceKey;
use dunlin_network::subnet_of;

use super::subjects::Subjects;
use super::{Broken, node_view};
use crate::scenario::ServiceNetwork;
use crate::world::World;
use crate::world::host::Host;
use crate::world::host_network::Rules;
use crate::world::workload::Process;

const INVARIANT: &str = "service-network";
/// In a world of up to this many hosts, every check traces every packet.
pub(super) const SMALL: usize = 24;
/// In a larger world, each check traces one host's packets to this many addresses of each kind.
const SAMPLE: usize = 4;

pub(super) fn rules(host: &Host) -> Option<&Rules> {
    host.network.rules(host.node.get(), host.power).filter(|_| host.is_on)
}

/// The running containers of a host that have an address.
pub(super) fn containers(host: &Host) -> impl Iterator<Item = (Ipv4Addr, &Process)> {
    let running = host.processes.all.values().filter(|process| host.is_on && process.runs());
    running.filter_map(|process| Some((process.address?, process)))
}

/// The container at which a packet arrives. Cuts are ignored: the rules must be safe wherever a path exists.
fn deliver<'a>(world: &'a World, from: &'a Host, source: Ipv4Addr, target: Ipv4Addr) -> Option<&'a Process> {
    let sender = rules(from).filter(|rules| rules.plan.permits(source, target))?;
    let mut host = from;
    if !sender.plan.subnets.contains(&subnet_of(target)) {
        let peer = sender.routes.get(&subnet_of(target))?;
        host = world.hosts.get(*world.by_id.get(peer)? as usize).filter(|host| host.id == *peer)?;
        let receiver = rules(host).filter(|rules| rules.plan.admits(source, target))?;
        receiver.routes.get(&subnet_of(source)).filter(|owner| **owner == from.id)?;
    }
    containers(host).find(|(address, _)| *address == target).map(|(_, process)| process)
}

/// True if a process may have an address that `sender` still knows as another container's. A host that has returned to
/// a snapshot cannot know which addresses it has given out since.
pub(super) fn may_reuse_address(world: &World, sender: &Host, process: &Process) -> bool {
    let mut runs = world.truth.runs.get(&process.replica).into_iter().flatten();
    let has_caught_up = world.checks.is_settled && world.faults.is_judged(sender.no);
    !has_caught_up
        && runs.any(|run| run.host != sender.no && world.hosts[run.host as usize].boot_before_old_disk.is_some())
}

/// All addresses in a small world. In a large one, a few from an offset that depends on `turn`.
fn sample(world: &World, all: Vec<Ipv4Addr>, turn: usize) -> impl Iterator<Item = Ipv4Addr> + use<> {
    let count = all.len();
    let most = if world.hosts.len() <= SMALL { usize::MAX } else { SAMPLE };
    all.into_iter().cycle().skip(turn % count.max(1)).take(count.min(most))
}

/// The containers that a service's name leads to on a host.
fn backends(rules: &Rules, service: &ServiceKey) -> Vec<Ipv4Addr> {
    let backends = rules.names.get(service).and_then(|address| rules.plan.virtual_addresses.get(address));
    backends.map(|backends| backends.addresses.clone()).unwrap_or_default()
}

/// Checks the rules that must hold at every moment.
pub(super) fn check(world: &mut World) {
    let Some(network) = &world.scenario.service_network else { return };
    let turn = world.checks.turn;
    let mut hosts = world.hosts.iter().filter(|host| world.hosts.len() <= SMALL || host.no as usize == turn);
    if let Some((no, detail)) = hosts.find_map(|host| Some((host.no, misdelivery(world, network, host)?))) {
        world.violation(INVARIANT, Subjects::of_hosts([no]), detail);
    }
}

fn misdelivery(world: &World, network: &ServiceNetwork, host: &Host) -> Option<String> {
    let no = host.no;
    let turn = world.checks.turn;
    if let Some(detail) = shared_address([host]) {
        return Some(detail);
    }
    let rules = rules(host)?;
    let known: Vec<Ipv4Addr> = sample(world, rules.plan.live.iter().copied().collect(), turn).collect();
    for (source, sender) in containers(host) {
        let from = &sender.replica;
        for service in rules.names.keys() {
            let mut reached =
                sample(world, backends(rules, service), turn).filter_map(|to| deliver(world, host, source, to));
            let is_wrong = |it: &&Process| it.replica.service != *service && !may_reuse_address(world, host, it);
            if let Some(wrong) = reached.find(is_wrong) {
                return Some(format!("{from} on host {no} asks for {service} and reaches {}", wrong.replica));
            }
        }
        let mut reached = known.iter().filter_map(|to| deliver(world, host, source, *to));
        if let Some(wrong) = reached.find(|it| !network.connects(&from.service, &it.replica.service)) {
            return Some(format!("{from} on host {no} reaches {}, which is in none of its networks", wrong.replica));
        }
    }
    None
}

/// Two containers of these hosts with the same address.
fn shared_address<'a>(hosts: impl IntoIterator<Item = &'a Host>) -> Option<String> {
    let mut holders = BTreeMap::new();
    hosts.into_iter().flat_map(containers).find_map(|(address, process)| {
        let other = holders.insert(address, &process.replica)?;
        Some(format!("{other} and {} both have the address {address}", process.replica))
    })
}

/// Checks the rules that must hold once the cluster has settled.
pub(super) fn is_whole(world: &World) -> Result<(), Broken> {
    let Some(network) = &world.scenario.service_network else { return Ok(()) };
    let hosts = || world.checked_hosts().filter(|host| host.is_up() && host.network.report.is_some());
    let list_ready = |is_engine_stopped: bool| {
        let all = hosts().filter(|host| host.is_engine_stopped == is_engine_stopped).flat_map(containers);
        let mut ready: BTreeMap<&ServiceKey, BTreeSet<Ipv4Addr>> = BTreeMap::new();
        for (address, process) in all.filter(|(_, it)| it.is_ready(world.now) && !it.is_stopping()) {
            ready.entry(&process.replica.service).or_default().insert(address);
        }
        ready
    };
    let mut ready = list_ready(true);
    ready.extend(list_ready(false));
    let gap_of = |host: &Host| Some((Subjects::of_hosts([host.no]), gap(world, network, host, &ready)?));
    let shared = shared_address(hosts()).map(|detail| (Subjects::default(), detail));
    let fault = shared.or_else(|| hosts().find_map(gap_of));
    fault.map_or(Ok(()), |(about, detail)| Err(Broken { invariant: INVARIANT, about, detail }))
}

/// True if a host knows no service, and no checked host has a full copy to take the pools from.
fn may_lack_pools(world: &World, host: &Host) -> bool {
    let mut nodes = world.checked_hosts().filter_map(|host| host.node.get());
    let knows_no_service = host.node.get().and_then(node_view::any_service).is_none();
    knows_no_service && nodes.all(|node| node.gossip().needs_copy())
}

/// Describes an address or a connection that a container of this host lacks.
fn gap(
    world: &World,
    network: &ServiceNetwork,
    host: &Host,
    ready: &BTreeMap<&ServiceKey, BTreeSet<Ipv4Addr>>,
) -> Option<String> {
    let no = host.no;
    let Some(rules) = rules(host) else {
        return (!may_lack_pools(world, host)).then(|| format!("host {no} has no rules"));
    };
    let is_exhausted = rules.routes.len() + rules.plan.subnets.len() >= rules.plan.pools.subnet_count() as usize;
    let outside = host.processes.all.values().find(|process| process.runs() && process.address.is_none());
    if let Some(process) = outside.filter(|_| !is_exhausted) {
        return Some(format!("{} on host {no} has no address, although the pool has free subnets", process.replica));
    }
    for (source, sender) in containers(host) {
        let from = &sender.replica;
        for (service, real) in ready.iter().filter(|(to, _)| network.connects(&from.service, to)) {
            let targets = backends(rules, service);
            if !targets.iter().eq(real) {
                let known = targets.len();
                let real = real.len();
                return Some(format!("{service} leads to {known} addresses on host {no}, and not to the {real} ready"));
            }
            if let Some(lost) =
                sample(world, targets, no as usize).find(|to| deliver(world, host, source, *to).is_none())
            {
                return Some(format!("{from} on host {no} does not reach {service} at {lost}"));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::scenario::{Scenario, parse, text};
    use crate::world::queue::SECOND;

    fn world_at(name: &str, hosts: u32, seconds: u64) -> Result<World, String> {
        let scenario = Scenario { hosts, ..parse(name, text(name).ok_or("no such scenario")?)? };
        let mut world = World::new(Arc::new(scenario), Seed(1));
        world.advance(seconds * SECOND);
        Ok(world)
    }

    fn processes(world: &mut World) -> impl Iterator<Item = &mut Process> {
        world.hosts.iter_mut().flat_map(|host| host.processes.all.values_mut())
    }

    /// The violation that the checker finds after all replicas of `db` have turned into replicas of another service.
    fn violation_with_db_as(name: &str) -> Result<String, String> {
        let mut world = world_at("network-joins", 3, 15)?;
        check(&mut world);
        assert_eq!(world.checks.violations, []);
        let other = crate::operators::service_key(name).ok_or("a name")?;
        let replicas = processes(&mut world).filter(|process| process.replica.service.service.as_str() == "db");
        replicas.for_each(|process| process.replica.service = other.clone());
        check(&mut world);
        Ok(world.checks.violations.pop().ok_or("nothing was found")?.detail)
    }

    #[test]
    fn packet_at_a_container_of_another_service_is_a_violation() -> Result<(), String> {
        let detail = violation_with_db_as("api")?;
        assert!(detail.contains("asks for sim/db and reaches sim/api"), "{detail}");
        Ok(())
    }

    #[test]
    fn packet_that_leaves_its_networks_is_a_violation() -> Result<(), String> {
        let mut world = world_at("network-joins", 3, 15)?;
        let mut apart = world.scenario.service_network.clone().ok_or("it has a network")?;
        apart.networks.values_mut().for_each(|members| members.retain(|member| member != "db"));
        let found = world.hosts.iter().find_map(|host| misdelivery(&world, &apart, host));
        assert!(found.is_some_and(|detail| detail.contains("in none of its networks")));
        assert!(is_whole(&world).is_ok());
        processes(&mut world).take(1).for_each(|process| process.address = None);
        assert!(is_whole(&world).is_err(), "a container without an address is unreachable");
        Ok(())
    }

    #[test]
    fn split_gives_two_containers_one_address_and_healing_parts_them() -> Result<(), String> {
        let mut world = world_at("network-split", 8, 55)?;
        assert!(shared_address(&world.hosts).is_some(), "the scenario has to produce the collision");
        world.run();
        assert_eq!(world.checks.violations, []);
        assert_eq!(shared_address(&world.hosts), None);
        Ok(())
    }

    #[test]
    fn exhausted_pool_leaves_the_surplus_hosts_outside() -> Result<(), String> {
        let mut world = world_at("network-exhausted", 6, 0)?;
        world.run();
        assert_eq!(world.checks.violations, []);
        assert_eq!(world.hosts.iter().filter_map(rules).filter(|rules| rules.plan.address.is_some()).count(), 4);
        assert!(processes(&mut world).any(|process| process.runs() && process.address.is_none()));
        Ok(())
    }
}
