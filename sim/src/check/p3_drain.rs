//! What a drain promises. In the end a drained host runs nothing that another has room for (P3); and on the way there nothing
//! that was ready is stopped before it is ready elsewhere. The latter is counted at each end of a process, and judged where a
//! scenario's limits say so: where other faults strike at the same time, what was ready elsewhere may have died since.

use dunlin_gossip::model::ReplicaKey;

use super::{Broken, p3_progress, p5_rollouts, p6_at_most_one};
use crate::check::node_view;
use crate::check::subjects::Subjects;
use crate::check::truth::Run;
use crate::world::World;
use crate::world::host::Host;
use crate::world::net::HostNo;
use crate::world::workload::Behaviour;

/// True unless nothing new comes to a host, by the word of any node (P1 says that it is everyone's).
pub(crate) fn takes_work(world: &World, host: &Host) -> bool {
    let node = world.judged().find_map(|host| host.node.as_ref());
    node.is_none_or(|node| !node_view::is_cordoned(node, host.id) && !node_view::is_drained(node, host.id))
}

/// True if a host is drained, by the word of any node.
pub(super) fn is_drained(world: &World, no: HostNo) -> bool {
    let node = world.judged().find_map(|host| host.node.as_ref());
    node.is_some_and(|node| node_view::is_drained(node, world.hosts[no as usize].id))
}

/// Drained hosts are empty, as far as there is room elsewhere.
pub(super) fn check(world: &World) -> Result<(), Broken> {
    let Some(node) = world.judged().find_map(|host| host.node.as_ref()) else { return Ok(()) };
    if !node_view::has_drained(node) {
        return Ok(());
    }
    let (wanted, held_up) = (p3_progress::wanted(world), p5_rollouts::held_up(world));
    for (replica, runs) in &world.truth.runs {
        let on_drained = |run: &&Run| {
            let host = &world.hosts[run.host as usize];
            world.answers_for(run.host) && node_view::is_drained(node, host.id)
        };
        let Some(run) = runs.iter().find(on_drained) else { continue };
        let host = &world.hosts[run.host as usize];
        if node_view::drained_until(node, host.id).is_some_and(|until| until <= host.clock.wall(world.now)) {
            let events = world.truth.last_events(replica);
            let detail = format!("{replica} runs on host {} beyond the deadline of its drain; {events}", run.host);
            return Err(Broken { invariant: "p3-drain", about: Subjects::of_replica(replica, [run.host]), detail });
        }
        let service = wanted.iter().find(|(key, _)| *key == replica.service);
        // What ends by itself is let end.
        if service.is_some_and(|(_, service)| service.mode.job().is_some()) {
            continue;
        }
        let version = service.map(|(_, service)| Behaviour::of(&service.spec.workload).version);
        // What has an older version waits for its turn in the rollout first, and with it while it is held up.
        if version.is_some_and(|version| {
            let waits = super::p5_one_claim::waits_for_lower(world, replica, version);
            version != run.version && (waits || held_up.contains(&replica.service))
        }) {
            continue;
        }
        if run.is_lone && !p6_at_most_one::has_voters(world) {
            continue;
        }
        let suits = service.and_then(|(_, service)| p3_progress::suitable(world, replica, service));
        let has_room = |host: &&Host| {
            host.is_up()
                && p3_progress::takes(world, host, suits.as_ref())
                && p3_progress::room(world, host).holds(&run.reserve)
        };
        if let Some(other) = world.judged().find(has_room) {
            let events = world.truth.last_events(replica);
            let says = other.node.as_ref().map(|node| node_view::opinion(node, replica)).unwrap_or_default();
            let detail = format!(
                "{replica} runs on host {}, which is drained, though host {} has room, which says: {says}; {events}",
                run.host, other.no
            );
            return Err(Broken {
                invariant: "p3-drain",
                about: Subjects::of_replica(replica, [run.host, other.no]),
                detail,
            });
        }
    }
    Ok(())
}

/// A process ended as its agent wanted. If it was ready, that was no end of its own; and was it ready elsewhere, if its
/// host is drained?
pub(crate) fn note(world: &mut World, no: HostNo, replica: &ReplicaKey, ended: Run) {
    if ended.ready {
        world.truth.fallen.remove(replica);
    }
    let host = &world.hosts[no as usize];
    let Some(node) = host.node.as_ref().filter(|node| ended.ready && node_view::is_drained(node, host.id)) else {
        return;
    };
    let wall = host.clock.wall(world.now);
    let is_over = node_view::drained_until(node, host.id).is_some_and(|until| until <= wall);
    let is_job = node_view::service(node, &replica.service).is_some_and(|(_, service)| service.mode.job().is_some());
    let wants = node_view::wants(node, replica) && !is_over && !is_job;
    let is_elsewhere = world.truth.runs.get(replica).into_iter().flatten().any(|run| run.ready && run.host != no);
    // Of what one at most may run, none is ready elsewhere before.
    if wants && !is_elsewhere && !ended.is_lone {
        world.truth.figures.drain_losses += 1;
        world.truth.figures.counted(
            "drain-losses",
            world.now,
            Subjects::of_replica(replica, [no]),
            format_args!("{replica} stopped on host {no}"),
        );
        world.truth.note(world.now, replica, "a drain stops what is ready nowhere else");
    }
}
