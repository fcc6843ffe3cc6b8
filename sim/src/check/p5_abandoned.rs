//! The converse of P5 and P9: only surplus processes are stopped. A node stops a replica that it still wants only if
//! some node has a live claim on it. An update never stops all replicas of a service that has several.
//!
//! Both rules are counted whenever an agent stops a process, and enforced only by a scenario's limits.

use dunlin_gossip::model::{Mode, ReplicaKey};

use crate::check::node_view;
use crate::check::subjects::Subjects;
use crate::world::World;
use crate::world::host::Host;
use crate::world::net::HostNo;
use crate::world::workload::Behaviour;

/// Checks both rules after an agent has stopped a process of this version.
pub(crate) fn note(world: &mut World, no: HostNo, replica: &ReplicaKey, version: u64) {
    let Some(node) = world.hosts[no as usize].node.get() else { return };
    let Some((_, service)) = node_view::service(node, &replica.service) else { return };
    let ready = |runs: &[crate::check::truth::Run]| runs.iter().any(|run| run.ready);
    let mut of_service = world.truth.runs.iter().filter(|(other, _)| other.service == replica.service);
    let several = !matches!(service.mode, Mode::Replicated(0 | 1)) && service.mode.job().is_none();
    if several && !of_service.any(|(_, runs)| ready(runs)) {
        world.truth.figures.outages += 1;
        world.truth.figures.record_case(
            "outages",
            world.now,
            Subjects::of_replica(replica, [no]),
            format_args!("{replica} stopped on host {no}"),
        );
        world.truth.note(world.now, replica, "its service has no ready replica");
    }
    let wants = node_view::wants(node, replica) && Behaviour::of(&service.spec.workload).version == version;
    let owns = |host: &Host| host.node.get().is_some_and(|node| node_view::owns(node, replica, host.id));
    // A slot of a restarted job may be waiting for its turn.
    if wants && service.mode.job().is_none() && !world.hosts.iter().any(owns) {
        world.truth.figures.abandoned += 1;
        world.truth.figures.record_case(
            "abandoned",
            world.now,
            Subjects::of_replica(replica, [no]),
            format_args!("{replica} stopped on host {no}"),
        );
        world.truth.note(world.now, replica, "no node has a live claim on it");
    }
}
