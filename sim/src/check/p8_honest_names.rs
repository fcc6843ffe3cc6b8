//! P8: DNS never answers with an instance that the node knows to be dead, stopping or unhealthy. It also does not
//! answer with an instance on a suspect node while it has one on a live node.
//!
//! Each change of a node's answers is checked. If the change lists instances, those and the next few are checked. Each
//! periodic check covers all answers of one node in turn, and the final check covers all nodes.
//!
//! Answers must also be complete: once the cluster has settled, every node answers with exactly the ready instances. An
//! agent does not probe an adopted process whose revision is no longer in force, so its last report counts there.

use std::collections::BTreeSet;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ReplicaKey, ServiceKey};

use super::{Broken, p3_crons, p8_answers};
use crate::check::answers::{self, Place};
use crate::check::node_view;
use crate::check::subjects::Subjects;
use crate::check::truth::Run;
use crate::world::World;
use crate::world::host::Host;
use crate::world::net::HostNo;
use crate::world::workload::{Behaviour, Process};

/// How many further instances are checked after the changed ones.
const NEIGHBOURS: usize = 8;

/// Checks all answers of a node for one service.
pub(crate) fn check(world: &mut World, no: HostNo, service: &ServiceKey) {
    check_some(world, no, std::slice::from_ref(service));
}

/// Checks all answers of a node for these services.
fn check_some(world: &mut World, no: HostNo, services: &[ServiceKey]) {
    let node = world.hosts[no as usize].node.get().filter(|_| world.faults.is_judged(no));
    let Some(gone) = node.map(node_view::gone) else { return };
    for service in services {
        let fallback = fallback(world, no, service, &gone);
        check_answers(world, no, service, &fallback);
    }
}

/// Finds the answers that need a full check, by merging the sorted answers with the sorted ready instances.
fn fallback(world: &World, no: HostNo, service: &ServiceKey, gone: &BTreeSet<NodeId>) -> Vec<Place> {
    let Some(node) = world.hosts[no as usize].node.get() else { return Vec::new() };
    let mut held = world.answers.by(no, service, ..).peekable();
    let mut fallback = Vec::new();
    // `for_each` lets the node iterate over its claims internally, which is faster than calling `next`.
    node_view::ready(node, service).for_each(|ready| {
        let is_held = answers::seek(&mut held, &ready, |place| fallback.push(place));
        if is_held && gone.contains(&ready.1) {
            fallback.push(ready);
        }
    });
    fallback.extend(held);
    fallback
}

/// Checks the answers for the changed instances and a few of their neighbours.
pub(crate) fn check_places(world: &mut World, no: HostNo, service: &ServiceKey, changed: &[Place]) {
    let Some(last) = changed.last().filter(|_| world.faults.is_judged(no)) else { return };
    // `changed` is sorted. The range `last..` covers its last entry, so only the other entries are looked up.
    let others = changed.iter().filter(|place| *place != last && world.answers.has(no, service, place));
    let mut places: Vec<Place> = Vec::with_capacity(changed.len() + NEIGHBOURS);
    places.extend(others.chain(world.answers.by(no, service, *last..).take(NEIGHBOURS)));
    check_answers(world, no, service, &places);
}

/// Checks all answers of a node.
pub(crate) fn check_all(world: &mut World, no: HostNo) {
    let services: Vec<ServiceKey> = world.answers.services(no).cloned().collect();
    check_some(world, no, &services);
    p8_answers::check(world, no);
}

/// Checks that every running node answers with exactly the ready instances.
pub(super) fn check_complete(world: &World) -> Result<(), Broken> {
    let ready = world.truth.runs.iter().flat_map(|(replica, runs)| {
        let counts = |run: &&Run| is_due(world, replica, run);
        runs.iter().filter(counts).map(move |run| (replica, world.hosts[run.host as usize].id))
    });
    let expected = answers::digest(ready);
    let differs = |host: &&Host| host.is_up() && world.answers.digest(host.no) != expected;
    let Some(host) = world.checked_hosts().find(differs) else { return Ok(()) };
    let (about, detail) = difference(world, host);
    Err(Broken { invariant: "p8-honest-names", about, detail })
}

/// True if every node should answer with this process.
fn is_due(world: &World, replica: &ReplicaKey, run: &Run) -> bool {
    let host = &world.hosts[run.host as usize];
    let Some(node) = host.node.get().filter(|_| world.faults.is_judged(run.host)) else { return false };

    // A settled cluster still replaces cron runs. Such a run passes its probe while it stops, but must be out of DNS.
    let is_stopping = host.processes.all.get(&run.alloc).is_some_and(Process::is_stopping);
    if is_stopping && p3_crons::is_replaced(world, replica) {
        return false;
    }

    let is_in_force = || {
        let current = node_view::service(node, &replica.service);
        current.is_some_and(|(_, service)| Behaviour::of(&service.spec.workload).version == run.version)
    };
    let is_probed = run.boot == host.boot || is_in_force();
    let holds_ready = |known| node_view::is_ready_on(known, &replica.service, replica.slot);
    if is_probed { run.ready } else { node_view::known(node, host.id).is_some_and(holds_ready) }
}

fn difference(world: &World, host: &Host) -> (Subjects, String) {
    for (replica, runs) in &world.truth.runs {
        for run in runs.iter().filter(|run| is_due(world, replica, run)) {
            let place = (replica.slot, world.hosts[run.host as usize].id);
            if !world.answers.has(host.no, &replica.service, &place) {
                let events = world.truth.last_events(replica);
                let detail =
                    format!("host {} does not answer with {replica}, ready on host {}; {events}", host.no, run.host);
                return (Subjects::of_replica(replica, [host.no, run.host]), detail);
            }
        }
    }
    for service in world.answers.services(host.no) {
        for (slot, node) in world.answers.by(host.no, service, ..) {
            let replica = ReplicaKey { service: service.clone(), slot: *slot };
            let runs = world.truth.runs.get(&replica).into_iter().flatten();
            let holds = |run: &Run| is_due(world, &replica, run) && world.hosts[run.host as usize].id == *node;
            if !runs.into_iter().any(holds) {
                let on = named(world, *node);
                let events = world.truth.last_events(&replica);
                let detail =
                    format!("host {} answers with {replica} on {on}, where it is not ready; {events}", host.no);
                return (subjects(world, &replica, host.no, *node), detail);
            }
        }
    }
    (Subjects::of_hosts([host.no]), format!("host {} answers with other instances than those that are ready", host.no))
}

/// The subjects of a wrong answer: the replica, the host that answers, and the host in the answer.
fn subjects(world: &World, replica: &ReplicaKey, by: HostNo, on: NodeId) -> Subjects {
    Subjects::of_replica(replica, [by].into_iter().chain(world.by_id.get(&on).copied()))
}

/// Names a node by its host, or by its id if the host was reinstalled since.
fn named(world: &World, node: NodeId) -> String {
    world.by_id.get(&node).map_or_else(|| format!("{node:?}"), |no| format!("host {no}"))
}

/// Checks the given answers of a host.
fn check_answers(world: &mut World, no: HostNo, service: &ServiceKey, places: &[Place]) {
    let host = &world.hosts[no as usize];
    let Some(node) = host.node.get().filter(|_| !places.is_empty()) else { return };
    let is_alive = |on: NodeId| on == host.id || node_view::member(node, on) == Some(MemberState::Alive);
    let beside_alive = || world.answers.by(no, service, ..).any(|(_, on)| is_alive(*on));
    // Each node's entry is a cache miss. Looking them all up first lets the misses overlap.
    let known: Vec<_> = places.iter().map(|(_, on)| node_view::known(node, *on)).collect();
    let wrong_answer = places.iter().zip(known).find_map(|((slot, on), known)| {
        let state = known.and_then(|known| known.state);
        if *on != host.id && matches!(state, Some(MemberState::Down | MemberState::Left)) {
            return Some((*slot, *on, "whose node it has declared down"));
        }
        if state == Some(MemberState::Suspect) && beside_alive() {
            return Some((*slot, *on, "whose node it suspects, though others are alive"));
        }
        let is_ready = known.is_some_and(|known| node_view::is_ready_on(known, service, *slot));
        (!is_ready).then_some((*slot, *on, "which it knows not to be ready"))
    });
    if let Some((slot, on, why)) = wrong_answer {
        let replica = ReplicaKey { service: service.clone(), slot };
        let about = subjects(world, &replica, no, on);
        let on = named(world, on);
        let events = world.truth.last_events(&replica);
        world.violation("p8-honest-names", about, format!("host {no} answers with {replica} on {on}, {why}; {events}"));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_gossip::model::Slot;
    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::check::answers::Reported;
    use crate::operators::service_key;
    use crate::scenario::parse;
    use crate::world::queue::SECOND;

    #[test]
    fn unready_or_down_instances_are_flagged_at_any_position() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 3\nstart: running\nservices: [{name: web, replicas: 3}]\ntimeline: []\n\
                    settle: 1s\nend: 20s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        world.advance(10 * SECOND);
        let web = service_key("web").ok_or("a name")?;
        let ready: Vec<Place> = world.answers.by(1, &web, ..).copied().collect();
        assert!(check_complete(&world).is_ok() && ready.len() == 3, "{ready:?}");
        assert!(fallback(&world, 1, &web, &BTreeSet::new()).is_empty());
        let gone = BTreeSet::from([ready[1].1]);
        let on_it: Vec<Place> = ready.iter().filter(|(_, on)| gone.contains(on)).copied().collect();
        assert_eq!(fallback(&world, 1, &web, &gone), on_it);
        // Three wrong answers: one sorts before the ready instances, one shares a ready slot, and one sorts last.
        let other = world.hosts.iter().map(|host| host.id).find(|id| *id != ready[1].1).ok_or("there are three")?;
        let wrong = [0, 2, 9].map(|slot| (Slot::Number(slot), other));
        world.answers.change(1, &web, &[], &Reported { confirmed: wrong.to_vec(), ..Reported::default() });
        assert_eq!(fallback(&world, 1, &web, &BTreeSet::new()), wrong);
        Ok(())
    }
}
