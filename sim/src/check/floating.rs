//! Floating addresses: only the right hosts may own one, and all hosts agree on their order.
//!
//! The checker judges by the scenario, and shares no code with the planner. At every check, a host translates an
//! address or counts as its candidate only if it opens cluster ports, meets the constraints, and is in the address's
//! LAN unless the address is routed.
//!
//! Once the cluster has settled, each such host that is up translates the address, and all hosts list those hosts first
//! and in one order. The elections on the wire are not simulated here: `dunlin_network::floating` has its own sweep.

use std::net::IpAddr;

use dunlin_gossip::id::NodeId;

use super::Broken;
use super::service_network::{SMALL, rules};
use super::subjects::Subjects;
use crate::scenario::{FloatingLine, ServiceNetwork};
use crate::world::World;
use crate::world::host::Host;

const INVARIANT: &str = "floating-addresses";

/// Why a host may not own an address, if it may not.
fn obstacle(network: &ServiceNetwork, line: &FloatingLine, host: &Host) -> Option<&'static str> {
    if host.network.report.is_none() {
        Some("it opens no cluster ports")
    } else if !line.is_routed && network.lan_of(host.no) != line.lan {
        Some("it is in another LAN")
    } else if line.not_on.contains(&host.no) && host.reinstalls == 0 {
        // A reinstalled host has a new name, which the constraint does not exclude.
        Some("a constraint excludes it")
    } else {
        None
    }
}

/// The candidates of an address in one host's order.
fn candidates(host: &Host, address: IpAddr) -> &[NodeId] {
    rules(host).and_then(|rules| rules.candidates.get(&address)).map_or(&[], Vec::as_slice)
}

fn translates(host: &Host, address: IpAddr) -> bool {
    rules(host).is_some_and(|rules| rules.plan.ingress.floating.contains(&address))
}

/// Checks the rules that must hold at every moment.
pub(super) fn check(world: &mut World) {
    let Some(network) = &world.scenario.service_network else { return };
    let turn = world.checks.turn;
    let mut hosts = world.hosts.iter().filter(|host| world.hosts.len() <= SMALL || host.no as usize == turn);
    if let Some((no, detail)) = hosts.find_map(|host| Some((host.no, wrong_candidate(world, network, host)?))) {
        world.violation(INVARIANT, Subjects::of_hosts([no]), detail);
    }
}

fn wrong_candidate(world: &World, network: &ServiceNetwork, host: &Host) -> Option<String> {
    let host_of = |node: &NodeId| world.hosts.get(*world.by_id.get(node)? as usize).filter(|it| it.id == *node);
    network.floating_addresses().find_map(|(address, line)| {
        let listed = candidates(host, address).iter().filter_map(host_of);
        // A host that has not started yet reports nothing, although its header of an earlier boot is known.
        let mut all = listed.chain(translates(host, address).then_some(host)).filter(|other| other.is_up());
        let (other, why) = all.find_map(|other| Some((other.no, obstacle(network, line, other)?)))?;
        Some(format!("host {} lets host {other} own {address}, although {why}", host.no))
    })
}

/// Checks the rules that must hold once the cluster has settled.
pub(super) fn check_settled(world: &World) -> Result<(), Broken> {
    let Some(network) = &world.scenario.service_network else { return Ok(()) };
    let hosts = || world.checked_hosts().filter(|host| host.is_up() && host.network.report.is_some());
    let broken = |host: &Host, detail| Broken { invariant: INVARIANT, about: Subjects::of_hosts([host.no]), detail };
    for (address, line) in network.floating_addresses() {
        let Some(first) = hosts().next() else { break };
        let due: Vec<&Host> = hosts().filter(|host| obstacle(network, line, host).is_none()).collect();
        let order = |host| candidates(host, address).get(..due.len());
        let agreed = order(first).unwrap_or_default();
        if let Some(host) = due.iter().find(|host| !agreed.contains(&host.id) || !translates(host, address)) {
            return Err(broken(host, format!("host {} may own {address}, but is not ready to take it", host.no)));
        }
        if let Some(host) = hosts().find(|host| order(host) != Some(agreed)) {
            let detail =
                format!("host {} and host {} order the candidates of {address} differently", first.no, host.no);
            return Err(broken(host, detail));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_gossip::rng::Seed;
    use dunlin_network::NetworkMap;

    use super::*;
    use crate::scenario::parse;
    use crate::world::queue::SECOND;

    /// Hosts 0 and 2 may own the address.
    const SCENARIO: &str = "
name: x
about: y
hosts: 7
service-network: {hosts: 6, lans: 2, floating: [{lan: 0, not-on: [4]}]}
timeline: []
settle: 20s
end: 60s
";

    /// The checker's finding after each host has planned with a falsified map.
    fn finding(falsify: impl Fn(u32, &[NodeId], &mut NetworkMap)) -> String {
        let mut world = World::new(Arc::new(parse("x", SCENARIO).expect("a scenario")), Seed(1));
        world.advance(20 * SECOND);
        assert_eq!(world.checks.violations, []);
        let ids: Vec<NodeId> = world.hosts.iter().map(|host| host.id).collect();
        for host in &mut world.hosts {
            let Some(mut map) = host.node.get().and_then(|node| node.network_map()) else { continue };
            falsify(host.no, &ids, &mut map);
            host.network.impose(&map, host.id, false);
        }
        check(&mut world);
        let violation = world.checks.violations.pop().map(|violation| violation.detail);
        violation.or_else(|| check_settled(&world).err().map(|broken| broken.detail)).unwrap_or_default()
    }

    #[test]
    fn true_maps_break_no_rule() {
        assert_eq!(finding(|_, _, _| {}), "");
    }

    #[test]
    fn host_that_may_not_own_the_address_is_a_violation() {
        for (wrong, why) in [(1, "it is in another LAN"), (4, "a constraint excludes it"), (6, "no cluster ports")] {
            let found = finding(|_, ids, map| {
                let ingress = map.ingress.hosts[&ids[0]].clone();
                map.ingress.hosts.insert(ids[wrong], ingress);
                map.ingress.floating.values_mut().for_each(|nodes| nodes.extend([ids[wrong]]));
            });
            assert!(found.contains(why), "{found:?} lacks {why:?}");
        }
    }

    #[test]
    fn missing_candidate_is_a_violation_once_settled() {
        let found = finding(|_, ids, map| map.ingress.floating.values_mut().for_each(|it| it.retain(|n| *n != ids[2])));
        assert!(found.contains("is not ready to take it"), "{found:?}");
    }

    #[test]
    fn different_orders_are_a_violation_once_settled() {
        let found = finding(|no, ids, map| map.ingress.ownership.drained.extend([ids[if no == 0 { 0 } else { 2 }]]));
        assert!(found.contains("order the candidates of 10.0.255.1 differently"), "{found:?}");
    }
}
