//! P2 for deploying and scaling one service: scaling never restores a version that an acknowledged deploy replaced.
//!
//! `p2_durability` misses this bug, because the next scale request has seen both writes and supersedes the deploy.
//! Timelines with a rollback, a removal or waves are skipped, because a replaced version may rightly stay or return.
//! Generated scenarios are skipped too, because no node merges their three-way conflicts.

use dunlin_core::Node;
use dunlin_gossip::model::{Service, ServiceKey};
use dunlin_gossip::wire::RecordId;

use super::Broken;
use crate::check::node_view;
use crate::check::subjects::Subjects;
use crate::operators::state::AckedWrite;
use crate::scenario::{Action, DataOrder, Order, Step};
use crate::world::World;
use crate::world::net::HostNo;
use crate::world::workload::Behaviour;

/// The versions of these services on a host that are older than the version being deployed.
pub(crate) fn held(world: &World, host: HostNo, services: &[ServiceKey]) -> Vec<(ServiceKey, u64)> {
    let Some(node) = world.hosts.get(host as usize).and_then(|host| host.node.get()) else { return Vec::new() };
    let versions = services.iter().filter_map(|key| Some((key.clone(), version(node, key)?)));
    versions.filter(|(_, version)| *version < world.operator.versions).collect()
}

fn version(node: &Node, key: &ServiceKey) -> Option<u64> {
    let service: Service = node_view::value(node, &RecordId::service(key))?.read_as()?;
    Some(Behaviour::of(&service.spec.workload).version)
}

/// Checks every node at the end of a run.
pub(super) fn check(world: &World) -> Result<(), Broken> {
    let may_return = |step: &Step| {
        matches!(
            step.action,
            Action::Remove { .. }
                | Action::Rollout { .. }
                | Action::Order { how: Order::Data(DataOrder::RollBack), .. }
        )
    };
    let scenario = &world.scenario;
    if scenario.may_miss || scenario.waves.is_some() || scenario.timeline.iter().any(may_return) {
        return Ok(());
    }
    let is_kept = |write: &&AckedWrite| write.holders.iter().any(|no| world.checked_hosts().any(|host| host.no == *no));
    for write in world.operator.acked_writes.iter().filter(is_kept) {
        for (key, replaced) in &write.replaces {
            let holds_it = |node: &Node| version(node, key) == Some(*replaced);
            if let Some(host) = world.checked_hosts().find(|host| host.node.get().is_some_and(holds_it)) {
                let no = host.no;
                let by = write.by;
                let detail = format!("host {no} has version {replaced} of {key}, which a deploy at host {by} replaced");
                return Err(Broken { invariant: "p2-durability", about: Subjects::of_service(key, [no, by]), detail });
            }
        }
    }
    Ok(())
}
