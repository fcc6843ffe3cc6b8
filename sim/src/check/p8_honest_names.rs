//! P8: names never answer with an instance that this node knows to be dead, stopping or failing its health check.
//!
//! Judged at each change of a node's answers. Where a change names places, those are judged and the ones that follow them in
//! order; all of a node's answers are judged in turn while the checkers look, and every node's at the end.
//!
//! Nor with one on a node that it suspects while it answers with one on a node that is alive.
//!
//! Silence is no honesty: once the flock has settled, every node answers with all that is ready, and with nothing else. An
//! agent does not probe what it found running at a revision that is no longer in force: there its last word stands.

use std::collections::BTreeSet;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ReplicaKey, ServiceKey};

use super::{Broken, p8_answers};
use crate::check::answers::{self, Place};
use crate::check::node_view;
use crate::check::subjects::Subjects;
use crate::check::truth::Run;
use crate::world::World;
use crate::world::host::Host;
use crate::world::net::HostNo;
use crate::world::workload::Behaviour;

/// Places beyond the changed ones that a change has judged.
const NEIGHBOURS: usize = 8;

/// All answers of a node about a service.
pub(crate) fn check(world: &mut World, no: HostNo, service: &ServiceKey) {
    check_some(world, no, std::slice::from_ref(service));
}

/// All its answers about these services.
fn check_some(world: &mut World, no: HostNo, services: &[ServiceKey]) {
    let node = world.hosts[no as usize].node.as_deref().filter(|_| world.faults.is_judged(no));
    let Some(gone) = node.map(node_view::gone) else { return };
    for service in services {
        let doubtful = doubtful(world, no, service, &gone);
        judge(world, no, service, &doubtful);
    }
}

/// Answers that need a closer look. Those of a service and what is ready of it are in one order: a walk along both finds them.
fn doubtful(world: &World, no: HostNo, service: &ServiceKey, gone: &BTreeSet<NodeId>) -> Vec<Place> {
    let Some(node) = world.hosts[no as usize].node.as_ref() else { return Vec::new() };
    let (mut held, mut doubtful) = (world.answers.by(no, service, ..).peekable(), Vec::new());
    // The node goes through its claims in a loop of its own, which is quicker than to ask it for one after the other.
    node_view::ready(node, service).for_each(|ready| {
        let is_held = answers::go_to(&mut held, &ready, |place| doubtful.push(place));
        if is_held && gone.contains(&ready.1) {
            doubtful.push(ready);
        }
    });
    doubtful.extend(held);
    doubtful
}

/// The answers at places that changed, and some others.
pub(crate) fn check_places(world: &mut World, no: HostNo, service: &ServiceKey, changed: &[Place]) {
    let Some(last) = changed.last().filter(|_| world.faults.is_judged(no)) else { return };
    // They are in order, so that the last one, if it is answered with, is the first of those from there on.
    let others = changed.iter().filter(|place| *place != last && world.answers.has(no, service, place));
    let mut places: Vec<Place> = Vec::with_capacity(changed.len() + NEIGHBOURS);
    places.extend(others.chain(world.answers.by(no, service, *last..).take(NEIGHBOURS)));
    judge(world, no, service, &places);
}

/// Everything that a node answers.
pub(crate) fn check_all(world: &mut World, no: HostNo) {
    let services: Vec<ServiceKey> = world.answers.services(no).cloned().collect();
    check_some(world, no, &services);
    p8_answers::check(world, no);
}

/// Every node that runs answers with exactly the instances that are ready.
pub(super) fn are_whole(world: &World) -> Result<(), Broken> {
    let ready = world.truth.runs.iter().flat_map(|(replica, runs)| {
        let counts = |run: &&Run| is_due(world, replica, run);
        runs.iter().filter(counts).map(move |run| (replica, world.hosts[run.host as usize].id))
    });
    let expected = answers::digest(ready);
    let differs = |host: &&Host| host.node.is_some() && world.answers.digest(host.no) != expected;
    let Some(host) = world.judged().find(differs) else { return Ok(()) };
    let (about, detail) = difference(world, host);
    Err(Broken { invariant: "p8-honest-names", about, detail })
}

/// True if everybody should answer with it.
fn is_due(world: &World, replica: &ReplicaKey, run: &Run) -> bool {
    let host = &world.hosts[run.host as usize];
    let Some(node) = host.node.as_ref().filter(|_| world.faults.is_judged(run.host)) else { return false };
    let is_in_force = || {
        let force = node_view::service(node, &replica.service);
        force.is_some_and(|(_, service)| Behaviour::of(&service.spec.workload).version == run.version)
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
                let (on, events) = (named(world, *node), world.truth.last_events(&replica));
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

/// The host of a node; the node itself if its host was set up anew since.
fn named(world: &World, node: NodeId) -> String {
    world.by_id.get(&node).map_or_else(|| format!("{node:?}"), |no| format!("host {no}"))
}

/// Judges some answers of a host at which promises are judged.
fn judge(world: &mut World, no: HostNo, service: &ServiceKey, places: &[Place]) {
    let host = &world.hosts[no as usize];
    let Some(node) = host.node.as_ref().filter(|_| !places.is_empty()) else { return };
    let is_alive = |on: NodeId| on == host.id || node_view::member(node, on) == Some(MemberState::Alive);
    let beside_alive = || world.answers.by(no, service, ..).any(|(_, on)| is_alive(*on));
    // What is held of each node lies elsewhere in memory: with nothing between them, these looks wait for it together.
    let known: Vec<_> = places.iter().map(|(_, on)| node_view::known(node, *on)).collect();
    let lie = places.iter().zip(known).find_map(|((slot, on), known)| {
        let state = known.and_then(|known| known.state);
        if *on != host.id && matches!(state, Some(MemberState::Down | MemberState::Left)) {
            return Some((*slot, *on, "whose node it holds down"));
        }
        if state == Some(MemberState::Suspect) && beside_alive() {
            return Some((*slot, *on, "whose node it suspects, beside others"));
        }
        let is_ready = known.is_some_and(|known| node_view::is_ready_on(known, service, *slot));
        (!is_ready).then_some((*slot, *on, "which it knows not to be ready"))
    });
    if let Some((slot, on, why)) = lie {
        let replica = ReplicaKey { service: service.clone(), slot };
        let about = subjects(world, &replica, no, on);
        let (on, events) = (named(world, on), world.truth.last_events(&replica));
        world.violation("p8-honest-names", about, format!("host {no} answers with {replica} on {on}, {why}; {events}"));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_gossip::model::Slot;
    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::check::answers::Told;
    use crate::operators::service_key;
    use crate::scenario::parse;
    use crate::world::queue::SECOND;

    #[test]
    fn what_is_not_ready_or_on_who_is_gone_is_doubted_wherever_it_stands() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 3\nstart: running\nservices: [{name: web, replicas: 3}]\ntimeline: []\n\
                    settle: 1s\nend: 20s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        world.advance(10 * SECOND);
        let web = service_key("web").ok_or("a name")?;
        let ready: Vec<Place> = world.answers.by(1, &web, ..).copied().collect();
        assert!(are_whole(&world).is_ok() && ready.len() == 3, "{ready:?}");
        assert!(doubtful(&world, 1, &web, &BTreeSet::new()).is_empty());
        let gone = BTreeSet::from([ready[1].1]);
        let on_it: Vec<Place> = ready.iter().filter(|(_, on)| gone.contains(on)).copied().collect();
        assert_eq!(doubtful(&world, 1, &web, &gone), on_it);
        // Before all that is ready, beside what is ready on another host, and behind all.
        let other = world.hosts.iter().map(|host| host.id).find(|id| *id != ready[1].1).ok_or("there are three")?;
        let wrong = [0, 2, 9].map(|slot| (Slot::Number(slot), other));
        world.answers.change(1, &web, &[], &Told { sure: wrong.to_vec(), ..Told::default() });
        assert_eq!(doubtful(&world, 1, &web, &BTreeSet::new()), wrong);
        Ok(())
    }
}
