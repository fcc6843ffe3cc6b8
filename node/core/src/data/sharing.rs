//! Tells which stacks write to which data, so that a restore takes only the data of its own stack.
//!
//! A folder that two stacks mount joins all their data into one group, and a point has the whole group.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::{ServiceKey, ServiceSpec, StackName, VolumeName};

use crate::contract::VolumeRejection;
use crate::text::listed;
use crate::view::View;
use crate::view::mounts::{is_within, name_tied_source};
use crate::view::moves::are_nested;

/// The volumes and paths through which a service can write to a root.
pub(crate) fn list_written(view: &View, key: &ServiceKey, spec: &ServiceSpec, root: &VolumeName) -> Vec<VolumeName> {
    let mut ties = view.ties(key, spec);
    ties.retain(|name| are_nested(name, root));
    let named =
        spec.workload.mounts().iter().filter_map(|mount| Some((name_tied_source(spec, mount, &key.stack)?, mount)));
    let mounts: Vec<_> = named.filter(|(name, _)| ties.iter().any(|tie| are_nested(name, tie))).collect();
    // No mount names implicit data, or the data of a process.
    if mounts.is_empty() {
        return ties;
    }
    mounts.into_iter().filter(|(_, mount)| !mount.read_only).map(|(name, _)| name).collect()
}

/// The stacks that can write to a root, each with the volume or path that it mounts.
pub(crate) fn list_writers(view: &View, root: &VolumeName) -> BTreeSet<(StackName, VolumeName)> {
    let mut writers = BTreeSet::new();
    for (key, current) in view.services().iter() {
        let paths = list_written(view, key, &current.service.spec, root);
        writers.extend(paths.into_iter().map(|path| (key.stack.clone(), path)));
    }
    writers
}

/// The stacks that can write to a root, or else the one that has created it.
fn list_owners(view: &View, root: &VolumeName) -> BTreeSet<StackName> {
    let mut owners: BTreeSet<StackName> = list_writers(view, root).into_iter().map(|(stack, _)| stack).collect();
    if owners.is_empty() {
        owners.extend(view.volumes().get(root).and_then(|home| home.stack.clone()));
    }
    owners
}

/// Names stacks, as in "stack shop" or "stacks blog and shop".
pub(crate) fn name_stacks(stacks: &BTreeSet<StackName>) -> String {
    let names = listed(stacks.iter().map(ToString::to_string).collect());
    if stacks.len() == 1 { format!("stack {names}") } else { format!("stacks {names}") }
}

/// The part of a point that a restore takes.
#[derive(Clone, Debug, Default)]
pub struct RestoreScope {
    /// The roots that go back.
    pub roots: Vec<VolumeName>,
    /// What stays although its stack uses it, and what other stacks notice.
    pub warnings: Vec<String>,
}

/// Chooses among the roots of a point the one with `volume`, and those that belong to the same stack alone. Data that
/// several stacks write to goes back only if it is named, and then by itself.
///
/// # Errors
/// The volume lies in a root that several stacks write to.
pub fn choose_restored(
    view: &View,
    volume: &VolumeName,
    roots: &[VolumeName],
) -> Result<RestoreScope, VolumeRejection> {
    let named = roots.iter().find(|root| is_within(&volume.0, &root.0)).unwrap_or(volume);
    let own = list_owners(view, named);
    let mut scope = RestoreScope::default();
    if own.len() > 1 {
        let stacks = name_stacks(&own);
        if named != volume {
            let why = format!("it lies in {named}, which {stacks} write to; name that folder, or use --to");
            return Err(VolumeRejection::CannotRestore { volume: volume.clone(), why });
        }
        scope.warnings.push(format!("{named} goes back for {stacks}, and their other data stays as it is"));
    }

    for root in roots {
        let owners = list_owners(view, root);
        if root == named || view.are_paired(root, named) || (own.len() == 1 && owners == own) {
            scope.roots.push(root.clone());
        } else if own.len() == 1 && owners.is_superset(&own) {
            let others = name_stacks(&(&owners - &own));
            scope.warnings.push(format!("{root} is shared with {others}, so it stays; to restore it too, name it"));
        } else if owners.is_empty() && view.volumes().contains_key(root) {
            scope.warnings.push(format!("{root} belongs to no stack, so it stays; to restore it too, name it"));
        }
    }

    if let Some(home) = view.volumes().get(volume) {
        let stopped = view.data_set(home.node, scope.roots.iter()).services;
        let others: BTreeSet<StackName> =
            stopped.into_iter().map(|key| key.stack).filter(|stack| !own.contains(stack)).collect();
        if !others.is_empty() {
            scope.warnings.push(format!("the services of {} stop for a moment too", name_stacks(&others)));
        }
    }
    Ok(scope)
}
