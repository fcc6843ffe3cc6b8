//! P15: in a rollback with data, the old version never sees the new data, nor the new version the old.

use dunlin_gossip::model::{PointState, RollbackState, VolumeName};

use super::Broken;
use crate::check::subjects::Subjects;
use crate::world::World;
use crate::world::net::HostNo;

const PROMISE: &str = "p15-rollback";

/// Checks a write that a version of the stack is about to make, from the order of a rollback until the next deploy.
/// In an ordinary update, a job of the old version may finish beside the new version.
pub(crate) fn check_write(world: &mut World, no: HostNo, name: &VolumeName, version: u64) {
    if world.data.rollback_in != Some(world.operator.versions) {
        return;
    }
    let last_write = world.store(no).places.get(name).map(|files| files.version);
    let Some(writer) = last_write.and_then(|write| world.data.writers.get(&write)).copied() else { return };

    let mut readers = vec![version];
    let is_restored = world.data.restored_in.get(name) == Some(&world.operator.versions);
    if is_restored {
        // Each other process is a client of this one.
        readers.extend(world.truth.runs.values().flatten().map(|run| run.version));
    }
    if let Some(reader) = readers.into_iter().find(|reader| *reader < writer || (is_restored && *reader > writer)) {
        let what = format!("version {reader} sees {name} on host {no}, as version {writer} has written it");
        world.violation(PROMISE, Subjects::of_hosts([no]), what);
    }
}

/// Checks that each save and each rollback has come to its end without an operator.
pub(super) fn check_settled(world: &World) -> Result<(), Broken> {
    let Some(node) = world.checked_hosts().find_map(|host| host.node.get()) else { return Ok(()) };
    let mut points = node.view().updates().flat_map(|(.., update)| update.points.iter().flatten());
    if let Some(open) = points.find(|(_, state)| matches!(state, PointState::Saving(id) if node.view().is_up(*id))) {
        return Err(Broken { invariant: PROMISE, about: Subjects::default(), detail: format!("not saved: {open:?}") });
    }

    let mut rollbacks = node.view().updates().filter_map(|(.., update)| update.rollback.as_ref());
    match rollbacks.find(|rollback| rollback.state != RollbackState::Done) {
        Some(open) => {
            Err(Broken { invariant: PROMISE, about: Subjects::default(), detail: format!("not done: {open:?}") })
        }
        None => Ok(()),
    }
}
