//! P4: whatever its peers believe, a node never runs allocations whose reservations exceed its CPU, memory, process
//! limit, disk or any device. It never gives one port to two allocations, and never exceeds a service's limit of
//! replicas per node.

use std::collections::BTreeSet;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::model::{ReplicaKey, Resources, ServiceSpec, WHOLE_DEVICE};
use dunlin_placement::{Room, firm_reservation};

use super::Broken;
use crate::check::node_view;
use crate::check::subjects::Subjects;
use crate::operators;
use crate::world::World;
use crate::world::net::HostNo;
use crate::world::workload::Process;

/// Checks a host at each process start.
pub(crate) fn check(world: &mut World, no: HostNo, replica: &ReplicaKey) {
    let host = &world.hosts[no as usize];
    let mut used = world.truth.used(no);
    if !host.capacity.holds(&used) {
        used = used.minus(&sum_soft_reservations(world, no));
    }

    let further = running(world, no).filter_map(|process| specification(world, process));
    let further = further.fold(Room::default(), |sum, spec| sum.plus(&Room::needed(spec))).further;
    let used = Room { base: used, further };
    let capacity = Room { base: host.capacity, further: host.supply.further };
    if !capacity.holds(&used) {
        let events = world.truth.last_events(replica);
        world.violation(
            "p4-overcommit",
            Subjects::of_replica(replica, [no]),
            format!("host {no} runs {used:?} on {capacity:?}; {replica}: {events}"),
        );
    }
    for what in [find_double_use(world, no, replica), find_excess_replicas(world, no, replica)].into_iter().flatten() {
        let events = world.truth.last_events(replica);
        world.violation(
            "p4-overcommit",
            Subjects::of_replica(replica, [no]),
            format!("host {no} gives {what}; {replica}: {events}"),
        );
    }
}

/// Checks that a host's reservations fit its capacity, including the part learnt from usage.
pub(super) fn check_learnt(world: &World) -> Result<(), Broken> {
    if !world.scenario.services.iter().any(|line| line.behaviour.uses_milli > 0) {
        return Ok(());
    }
    for host in world.checked_hosts() {
        let reserved = host.node.get().map(|node| node_view::reserved(node, host.id)).unwrap_or_default();
        if !host.capacity.holds(&reserved) {
            let detail = format!("host {} has {:?}, and its claims reserve {reserved:?}", host.no, host.capacity);
            return Err(Broken { invariant: "p4-overcommit", about: Subjects::of_hosts([host.no]), detail });
        }
    }
    Ok(())
}

/// The reservations that a host's containers give up when it is full, because their services state no resources.
fn sum_soft_reservations(world: &World, no: HostNo) -> Resources {
    let (services, _) = operators::file(&world.scenario, 1, world.now, world.scenario.hosts);
    running(world, no)
        .filter_map(|process| services.get(&process.replica.service.service))
        .map(|service| service.spec.reservation.minus(&firm_reservation(&service.spec)))
        .fold(Resources::default(), |sum, soft| sum.plus(&soft))
}

fn running(world: &World, no: HostNo) -> impl Iterator<Item = &Process> {
    world.hosts[no as usize].processes.all.values().filter(|process| process.runs())
}

/// The full specification of a process's service, if the scenario gives one.
fn specification<'a>(world: &'a World, process: &Process) -> Option<&'a ServiceSpec> {
    let name = process.replica.service.service.as_str();
    let line = world.scenario.services.iter().find(|line| line.name == name)?;
    line.model.as_ref().map(|service| &service.spec)
}

/// Describes a port or device of this replica that is overcommitted, if there is one.
fn find_double_use(world: &World, no: HostNo, replica: &ReplicaKey) -> Option<String> {
    for mine in running(world, no).filter(|process| process.replica == *replica) {
        for other in running(world, no).filter(|other| !std::ptr::eq(*other, mine)) {
            let is_shared = |port| {
                mine.replica.service == other.replica.service
                    && (mine.routed.contains(port) || other.routed.contains(port))
            };
            if let Some((protocol, port)) =
                mine.ports.iter().find(|port| other.ports.contains(port) && !is_shared(port))
            {
                return Some(format!("port {port}/{} to {} and {}", protocol.as_str(), mine.replica, other.replica));
            }
        }
        for device in &mine.devices {
            let given: u32 = running(world, no).map(|process| part_of(world, process, device)).sum();
            if given > WHOLE_DEVICE {
                return Some(format!("{given} of {WHOLE_DEVICE} parts of {} {}", device.0, device.1));
            }
        }
    }
    None
}

/// Describes a breach of a service's limit of replicas per node. Replicas that the node has released and is still
/// stopping do not count. A host whose disk was replaced is exempt, because it may have forgotten a release.
fn find_excess_replicas(world: &World, no: HostNo, replica: &ReplicaKey) -> Option<String> {
    let host = &world.hosts[no as usize];
    let node = host.node.get().filter(|_| host.disk_replaced == 0)?;
    let mine = running(world, no).find(|process| process.replica == *replica)?;
    let most = specification(world, mine)?.placing.max_per_node?;
    let all = running(world, no).map(|process| &process.replica).filter(|other| other.service == replica.service);
    let kept: BTreeSet<&ReplicaKey> = all.filter(|other| node_view::owns(node, other, host.id)).collect_set();
    let text = || format!("room to {} replicas of {}, but {most} per node is the limit", kept.len(), replica.service);
    (kept.len() > most as usize).then(text)
}

/// A process's share of a device. If it has several requests for that kind, the smallest counts.
fn part_of(world: &World, process: &Process, device: &(String, u32)) -> u32 {
    if !process.devices.contains(device) {
        return 0;
    }
    let requests = specification(world, process).map(|spec| spec.placing.devices.as_slice()).unwrap_or_default();
    requests
        .iter()
        .filter(|request| request.kind == device.0)
        .map(|request| request.milli)
        .min()
        .unwrap_or(WHOLE_DEVICE)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_gossip::rng::Seed;

    use super::super::Violation;
    use super::*;
    use crate::scenario::parse;
    use crate::world::queue::SECOND;

    /// Each replica needs half of a device and thirty processes.
    const SHARED: &str = r#"
name: x
about: y
start: running
nodes: [{pids: 100, devices: [{kind: gpu, count: 2}]}]
services:
  - name: web
    replicas: 3
    spec: {"placing": {"devices": [{"kind": "gpu", "models": [], "count": 1, "milli": 500}], "further": {"pids": 30, "disk_bytes": 0}}}
settle: 1s
end: 60s
"#;

    #[test]
    fn learnt_reservations_count_up_to_capacity() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 1\nstart: running\nservices: [{name: web, replicas: 2, uses-cpu-milli: 400}]\n\
                    timeline: []\nsettle: 10s\nend: 400s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        world.run();
        let host = &world.hosts[0];
        let reserved = host.node.get().map(|node| node_view::reserved(node, host.id)).unwrap_or_default();
        assert_eq!(reserved.cpu_milli, 1_000, "each reserves its usage plus a quarter");
        assert_eq!((world.checks.violations.as_slice(), check_learnt(&world).is_ok()), (&[][..], true));
        world.hosts[0].capacity.cpu_milli = 999;
        assert!(check_learnt(&world).is_err());
        Ok(())
    }

    #[test]
    fn container_without_stated_resources_counts_with_least_default() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 1\nstart: joined\ncapacity: {cpu-milli: 1000, memory: 8GiB}\n\
                    service-network: {}\nservices: [{name: web, replicas: 12}]\ntimeline: [{at: 1s, deploy: }]\n\
                    settle: 30s\nend: 60s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        world.run();
        assert_eq!(world.truth.used(0).cpu_milli, 1_200);
        assert_eq!(world.checks.violations, []);

        let replica = world.truth.runs.keys().next().cloned().ok_or("it runs")?;
        world.hosts[0].capacity.cpu_milli = 119;
        check(&mut world, 0, &replica);
        assert!(world.checks.violations.iter().any(|violation| violation.detail.contains("cpu_milli: 120,")));
        Ok(())
    }

    #[test]
    fn exceeding_max_per_node_is_violation() -> Result<(), String> {
        let mut world = World::new(Arc::new(parse("x", SHARED)?), Seed(1));
        world.advance(2 * SECOND);
        let replica = world.truth.runs.keys().next().cloned().ok_or("it runs")?;
        for (most, is_seen) in [(3, false), (2, true)] {
            let line = Arc::make_mut(&mut world.scenario).services.first_mut();
            let model = line.and_then(|line| line.model.as_mut()).ok_or("it has a specification")?;
            Arc::make_mut(model).spec.placing.max_per_node = Some(most);
            check(&mut world, 0, &replica);
            let is_reported = |violation: &Violation| violation.detail.contains("room to 3 replicas of sim/web");
            assert_eq!(world.checks.violations.iter().any(is_reported), is_seen, "{:?}", world.checks.violations);
        }
        Ok(())
    }

    #[test]
    fn overcommitted_device_and_process_limit_are_violations() -> Result<(), String> {
        let mut world = World::new(Arc::new(parse("x", SHARED)?), Seed(1));
        world.advance(2 * SECOND);
        let replica = world.truth.runs.keys().next().cloned().ok_or("it runs")?;
        assert_eq!(world.truth.runs.len(), 3);
        check(&mut world, 0, &replica);
        assert_eq!(world.checks.violations, []);
        // Three halves of one device.
        let all = world.hosts[0].processes.all.values_mut();
        all.for_each(|process| process.devices = vec![("gpu".to_owned(), 0)]);
        check(&mut world, 0, &replica);
        let last = |world: &World| world.checks.violations.last().map(|v| v.detail.clone()).unwrap_or_default();
        assert!(last(&world).contains("1500 of 1000 parts of gpu 0"), "{}", last(&world));
        world.hosts[0].supply.further.pids = 80;
        check(&mut world, 0, &replica);
        assert!(world.checks.violations.iter().any(|v| v.detail.contains("pids: 90")), "{}", last(&world));
        Ok(())
    }
}
