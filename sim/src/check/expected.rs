//! The services that should run and the hosts that could run them. Several checkers ask these questions.

use std::collections::BTreeSet;
use std::sync::Arc;

use dunlin_core::Node;
use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Mode, ReplicaKey, Resources, Service, ServiceKey, ServiceName, Slot, VoterList};

use crate::check::node_view;
use crate::operators::{list_keys, stack};
use crate::scenario::ServiceLine;
use crate::world::World;
use crate::world::host::Host;
use crate::world::net::HostNo;
use crate::world::workload::Behaviour;

/// The services that the cluster wants to run. Any node's view will do, since P1 makes them equal.
pub(crate) fn wanted(world: &World) -> Vec<(ServiceKey, Arc<Service>)> {
    let Some(node) = world.checked_hosts().find_map(|host| host.node.get()) else { return Vec::new() };
    let keys = world.scenario.services.iter().flat_map(|line| list_keys(line, world.scenario.hosts));
    keys.filter_map(|key| node_view::service(node, &key).map(|(_, service)| (key, service))).collect()
}

/// True if a service of this mode has this slot.
pub(crate) const fn is_wanted(mode: Mode, slot: Slot) -> bool {
    mode.has(slot)
}

/// True for a cron service.
pub(crate) const fn is_cron(mode: Mode) -> bool {
    mode.cron().is_some()
}

/// True if a service has a volume, so that its replicas stay with their data.
pub(super) fn has_data(service: &Service) -> bool {
    service.spec.data(&stack()).next().is_some()
}

/// True if a host is not half dead, cordoned or drained. Any node's view will do, since P1 makes them equal.
pub(crate) fn is_schedulable(world: &World, host: &Host) -> bool {
    let node = world.checked_hosts().find_map(|host| host.node.get());
    !host.is_half_dead()
        && node.is_none_or(|node| !node_view::is_cordoned(node, host.id) && !node_view::is_drained(node, host.id))
}

/// True if a host is drained, in the view of any node.
pub(super) fn is_drained(world: &World, no: HostNo) -> bool {
    let node = world.checked_hosts().find_map(|host| host.node.get());
    node.is_some_and(|node| node_view::is_drained(node, world.hosts[no as usize].id))
}

/// True if a majority of the voters is up, by the newest list that any checked node knows. Without one, replicas with
/// `partition: majority` need not run.
pub(super) fn has_voters(world: &World) -> bool {
    let nodes = world.checked_hosts().filter_map(|host| host.node.get());
    let Some(list) = nodes.map(node_view::voters).max_by_key(|list| list.version) else { return false };
    let is_there = |host: &&Host| host.is_up() && list.voters.contains(&host.id);
    world.checked_hosts().filter(is_there).count() >= VoterList::majority(list.voters.len())
}

/// A host that could take one more replica of this size, by preempting lower priorities if necessary.
pub(super) fn with_capacity<'a>(
    world: &'a World,
    reserve: &Resources,
    priority: i32,
    of: Option<(&ReplicaKey, &Service)>,
) -> Option<&'a Host> {
    let suits = of.and_then(|(replica, service)| suitable(world, replica, service));
    let room = |host: &Host| room(world, host).plus(&preemptible_on(world, host, priority));
    world.checked_hosts().find(|host| host.is_up() && room(host).holds(reserve) && takes(world, host, suits.as_ref()))
}

/// True if some host suits the version in force. A claim of a live host proves that, even if it now keeps further
/// replicas away.
pub(super) fn has_suitable_host(world: &World, key: &ServiceKey, service: &Service) -> bool {
    let node = world.checked_hosts().find_map(|host| host.node.get());
    let is_live = |id| world.checked_hosts().any(|host| host.id == id && host.is_up());
    let is_claimed = node.map(Node::view).is_some_and(|view| {
        let revision = view.services().get(key).map(|current| current.revision);
        view.of_service(key).any(|(owner, _, alloc)| Some(alloc.revision) == revision && is_live(owner))
    });
    let first = ReplicaKey { service: key.clone(), slot: Slot::Number(1) };
    let reserve = Behaviour::of(&service.spec.workload).reserve;
    is_claimed || with_capacity(world, &reserve, i32::MIN, Some((&first, service))).is_some()
}

/// True if a host is among the [`suitable`] nodes, a set that accounts for orders and tolerations. If there is
/// no such set, the replica has no tolerations, and any host that accepts work qualifies.
pub(super) fn takes(world: &World, host: &Host, suits: Option<&BTreeSet<NodeId>>) -> bool {
    suits.map_or_else(|| is_schedulable(world, host), |suits| suits.contains(&host.id))
}

/// The nodes that suit a replica with placement rules, or `None` if any node does. The real placement code evaluates
/// labels, ports and affinities. Room is still checked against the ground truth.
pub(super) fn suitable(world: &World, replica: &ReplicaKey, service: &Service) -> Option<BTreeSet<NodeId>> {
    let lines = &world.scenario.services;
    let own = lines.iter().find(|line| line.name == replica.service.service.as_str())?;
    // Anti-affinity is symmetric, so it also restricts services that have no rules of their own.
    let keeps_off = |line: &ServiceLine| {
        let mut rules = line.model.iter().flat_map(|model| &model.spec.placing.affinities);
        rules.any(|rule| rule.anti && rule.weight.is_none())
    };
    if own.model.is_none() && own.port.is_none() && !lines.iter().any(keeps_off) {
        return None;
    }
    let node = world.checked_hosts().find_map(|host| host.node.get())?;
    Some(node_view::suits(node, replica, &service.spec))
}

/// The free resources of a host. A version that always crashes keeps its reservation between restarts.
pub(super) fn room(world: &World, host: &Host) -> Resources {
    let used = world.truth.used(host.no);
    let holds_more = world.scenario.services.iter().any(|line| line.behaviour.bad_version > 0);
    let claimed =
        host.node.get().filter(|_| holds_more).map(|node| node_view::stated(node, host.id)).unwrap_or_default();
    host.capacity.minus(&used.max_each(&claimed))
}

/// The resources that preemptible replicas of lower priority hold on a host.
fn preemptible_on(world: &World, host: &Host, priority: i32) -> Resources {
    let gives_way = |line: &&ServiceLine| {
        let bound = line.model.as_ref().map(|service| service.spec.placing.preemptible);
        line.priority < priority && bound.is_none_or(|bound| bound.by(priority))
    };
    let lines = world.scenario.services.iter().filter(gives_way);
    let lesser: BTreeSet<ServiceName> = lines.filter_map(|line| ServiceName::new(&line.name).ok()).collect_set();
    if lesser.is_empty() {
        return Resources::default();
    }
    let runs = world.truth.runs.iter().filter(|(replica, _)| lesser.contains(&replica.service.service));
    let here = runs.flat_map(|(_, runs)| runs).filter(|run| run.host == host.no);
    here.fold(Resources::default(), |sum, run| sum.plus(&run.reserve))
}
