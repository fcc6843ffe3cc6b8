//! P2, checked against the timeline alone. If the last write removes the stack or scales a service, every node must
//! reflect that at the end, whatever it missed and whatever its clock showed. A check based on records would not notice
//! records with a wrong causal context. Generated scenarios are skipped, because their writes conflict.

use dunlin_gossip::model::Mode;

use super::Broken;
use crate::check::node_view;
use crate::check::subjects::Subjects;
use crate::scenario::{Action, Step};
use crate::world::World;
use crate::world::host::Host;

/// Checks every node at the end of a run.
pub(super) fn check(world: &World) -> Result<(), Broken> {
    let is_write =
        |step: &&Step| matches!(step.action, Action::Deploy { .. } | Action::Scale { .. } | Action::Remove { .. });
    let last = world.scenario.timeline.iter().rev().find(is_write);
    let Some(last) = last.filter(|_| !world.scenario.may_miss && world.operator.refused.is_empty()) else {
        return Ok(());
    };
    let found =
        world.checked_hosts().find_map(|host| difference(world, host, &last.action).map(|what| (host.no, what)));
    let Some((no, what)) = found else { return Ok(()) };
    Err(Broken { invariant: "p2-durability", about: Subjects::of_hosts([no]), detail: format!("host {no} has {what}") })
}

/// Describes how a node's state differs from the last write, if it does.
fn difference(world: &World, host: &Host, last: &Action) -> Option<String> {
    let node = host.node.get()?;
    match last {
        Action::Remove { .. } => node_view::any_service(node).map(|key| format!("{key} in force, which was removed")),
        Action::Scale { service, replicas, .. } => {
            let wanted = Some(replicas.among(world.host_count()));
            let of_service = node_view::modes(node).find(|(key, _)| key.service.as_str() == service);
            let mode = of_service.and_then(|(_, mode): (_, Mode)| mode.count());
            (mode != wanted).then(|| format!("{service} in force as {mode:?}, last scaled to {wanted:?}"))
        }
        _ => None,
    }
}
