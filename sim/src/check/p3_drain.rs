//! P3 for drains. Eventually a drained host runs nothing that another host has room for. Until then, no ready replica
//! is stopped before it is ready elsewhere. The second rule is counted at each process exit and enforced only by a
//! scenario's limits, because another fault may have killed the replacement.

use dunlin_gossip::model::{ReplicaKey, Slot};

use super::{Broken, p5_rollouts};
use crate::check::expected;
use crate::check::node_view;
use crate::check::subjects::Subjects;
use crate::check::truth::Run;
use crate::world::World;
use crate::world::host::Host;
use crate::world::net::HostNo;
use crate::world::workload::Behaviour;

/// Checks that drained hosts are empty, and that half-dead hosts have only replicas that are bound to them, as far as
/// there is room elsewhere.
pub(super) fn check(world: &World) -> Result<(), Broken> {
    let Some(node) = world.checked_hosts().find_map(|host| host.node.get()) else { return Ok(()) };
    if !node_view::has_drained(node) && !world.hosts.iter().any(Host::is_half_dead) {
        return Ok(());
    }
    let wanted = expected::wanted(world);
    let blocked_rollouts = p5_rollouts::blocked_rollouts(world);
    for (replica, runs) in &world.truth.runs {
        let service = wanted.iter().find(|(key, _)| *key == replica.service);
        let is_bound = || service.is_some_and(|(_, it)| it.mode.is_global() || expected::has_data(it));
        let on_drained = |run: &&Run| {
            let host = &world.hosts[run.host as usize];
            world.is_managed(run.host) && (node_view::is_drained(node, host.id) || (host.is_half_dead() && !is_bound()))
        };
        let Some(run) = runs.iter().find(on_drained) else { continue };
        let host = &world.hosts[run.host as usize];
        if node_view::drained_until(node, host.id).is_some_and(|until| until <= host.clock.wall(world.now)) {
            let events = world.truth.last_events(replica);
            let detail = format!("{replica} runs on host {} beyond the deadline of its drain; {events}", run.host);
            return Err(Broken { invariant: "p3-drain", about: Subjects::of_replica(replica, [run.host]), detail });
        }
        // Jobs are allowed to finish.
        if service.is_some_and(|(_, service)| service.mode.job().is_some()) {
            continue;
        }
        let version = service.map(|(_, service)| Behaviour::of(&service.spec.workload).version);
        // A replica with an older version first waits for its turn in the rollout, even if the rollout is blocked.
        if version.is_some_and(|version| {
            let waits = super::p5_one_claim::waits_for_lower(world, replica, version);
            version != run.version && (waits || blocked_rollouts.contains(&replica.service))
        }) {
            continue;
        }
        if run.is_exclusive && !expected::has_voters(world) {
            continue;
        }
        let suits = service.and_then(|(_, service)| expected::suitable(world, replica, service));
        let has_room = |host: &&Host| {
            host.is_up()
                && expected::takes(world, host, suits.as_ref())
                && expected::room(world, host).holds(&run.reserve)
        };
        if let Some(other) = world.checked_hosts().find(has_room) {
            let events = world.truth.last_events(replica);
            let view = other.node.get().map(|node| node_view::describe_replica(node, replica)).unwrap_or_default();
            let detail = format!(
                "{replica} runs on drained or half-dead host {}, though host {} has room and sees: {view}; {events}",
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

/// Records that an agent stopped a process. If the process was ready, its replica no longer counts as having exited by
/// itself. Stopping a ready process on a drained host is a drain loss, unless the replica is ready elsewhere.
pub(crate) fn note(world: &mut World, no: HostNo, replica: &ReplicaKey, ended: Run) {
    if ended.ready {
        world.truth.self_exited.remove(replica);
    }
    let host = &world.hosts[no as usize];
    let Some(node) = host.node.get().filter(|node| ended.ready && node_view::is_drained(node, host.id)) else {
        return;
    };
    let wall = host.clock.wall(world.now);
    let is_over = node_view::drained_until(node, host.id).is_some_and(|until| until <= wall);
    let is_job = node_view::service(node, &replica.service).is_some_and(|(_, service)| service.mode.job().is_some());
    let wants = node_view::wants(node, replica) && !is_over && !is_job;
    let is_elsewhere = world.truth.runs.get(replica).into_iter().flatten().any(|run| run.ready && run.host != no);
    // A replica with `partition: majority` cannot be ready elsewhere first, and that of a global service never can.
    let can_overlap = !ended.is_exclusive && !matches!(replica.slot, Slot::Node(_));
    if wants && !is_elsewhere && can_overlap {
        world.truth.figures.drain_losses += 1;
        world.truth.figures.record_case(
            "drain-losses",
            world.now,
            Subjects::of_replica(replica, [no]),
            format_args!("{replica} stopped on host {no}"),
        );
        world.truth.note(world.now, replica, "stopped by a drain before it is ready elsewhere");
    }
}
