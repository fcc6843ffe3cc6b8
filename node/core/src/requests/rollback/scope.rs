//! Decides which data a rollback may take back. A group can have the data of several stacks.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;

use dunlin_gossip::model::{StackName, UpdateId, VolumeName};

use crate::contract::StackRejection;
use crate::data::sharing::{list_writers, list_written, name_stacks};
use crate::data::updates::{list_services, version_of};
use crate::view::View;
use crate::view::moves::are_nested;

/// The volumes and paths through which a stack could write to a root, just before an update or at any time since.
pub(super) fn list_own_paths(view: &View, stack: &StackName, id: UpdateId, root: &VolumeName) -> BTreeSet<VolumeName> {
    let mut paths = BTreeSet::new();
    for (key, current) in view.services_of(stack) {
        let undone = view.updates_of(stack).filter(|(other, _)| *other >= id);
        let versions: BTreeSet<u64> = undone.filter_map(|(_, it)| Some(it.before.get(&key.service)?.version)).collect();
        let kept = view.kept(key).map(|(_, kept)| &kept.service.spec);
        for spec in kept.filter(|spec| versions.contains(&version_of(spec))).chain([&current.service.spec]) {
            paths.extend(list_written(view, key, spec, root));
        }
    }
    paths
}

/// True if a stack could write to a root, or has created it for a service that is gone.
fn is_own(view: &View, stack: &StackName, id: UpdateId, root: &VolumeName) -> bool {
    // The mounts of a removed service are unknown, so it may have written to a root that the others only read.
    let present = list_services(view, stack);
    let mut undone = view.updates_of(stack).filter(|(other, _)| *other >= id);
    let has_lost_service = undone.any(|(_, update)| update.before.keys().any(|name| !present.contains_key(name)));

    let is_left_over = view.volumes().get(root).is_some_and(|home| home.stack.as_ref() == Some(stack))
        && (has_lost_service || !view.data_of_stack(stack).iter().any(|name| are_nested(name, root)))
        && list_other_writers(view, stack, root).is_empty();
    is_left_over || !list_own_paths(view, stack, id, root).is_empty()
}

/// The other stacks that can write to a root, each with the volume or path that it mounts.
pub(super) fn list_other_writers(
    view: &View,
    stack: &StackName,
    root: &VolumeName,
) -> BTreeSet<(StackName, VolumeName)> {
    let mut writers = list_writers(view, root);
    writers.retain(|(other, _)| other != stack);
    writers
}

/// True if a stack has got other images since the update `id` of any stack, and has not returned to the earlier ones.
fn is_updated_since(view: &View, stack: &StackName, id: UpdateId) -> bool {
    let mut later = view.updates_of(stack).filter(|(_, update)| update.ordered.0 >= id.0);
    let Some((_, first)) = later.find(|(_, it)| !it.images.is_empty() || it.rollback.is_some()) else { return false };
    list_services(view, stack).iter().any(|(name, present)| match first.before.get(name) {
        Some(former) => former.version != present.version,
        None => !present.is_stopped,
    })
}

/// Keeps the roots that belong to a stack alone.
///
/// # Errors
/// The stack shares all its roots. Or a root has its folder in or around that of another stack, so that the old
/// version would find its own data migrated.
pub(super) fn keep_own_roots<T>(
    view: &View,
    stack: &StackName,
    id: UpdateId,
    roots: &mut BTreeMap<VolumeName, T>,
) -> Result<(), StackRejection> {
    roots.retain(|root, _| is_own(view, stack, id, root));
    let mut shared = BTreeMap::new();
    for root in roots.keys() {
        let own = list_own_paths(view, stack, id, root);
        for (other, path) in list_other_writers(view, stack, root) {
            if !own.contains(&path) {
                return Err(StackRejection::TakesOtherData { stack: stack.clone(), other, path });
            }
            shared.insert(root.clone(), other);
        }
    }

    roots.retain(|root, _| !shared.contains_key(root));
    match shared.pop_first() {
        Some((path, other)) if roots.is_empty() => {
            Err(StackRejection::TakesOtherData { stack: stack.clone(), other, path })
        }
        _ => Ok(()),
    }
}

/// Says why data of a stack does not go back with the rest.
pub(super) fn explain_kept(view: &View, stack: &StackName, id: UpdateId, name: &VolumeName) -> String {
    let others: BTreeSet<StackName> = list_other_writers(view, stack, name).into_iter().map(|(it, _)| it).collect();
    if list_own_paths(view, stack, id, name).is_empty() {
        "is mounted read-only".into()
    } else if others.is_empty() {
        "has no point".into()
    } else {
        format!("is shared with {}", name_stacks(&others))
    }
}

/// Checks that a root has no data that a later version of another stack may have migrated.
pub(super) fn check_later_versions(
    view: &View,
    stack: &StackName,
    id: UpdateId,
    root: &VolumeName,
) -> Result<(), StackRejection> {
    match list_other_writers(view, stack, root).into_iter().find(|(other, _)| is_updated_since(view, other, id)) {
        Some((other, path)) => Err(StackRejection::OtherWriterUpdated { stack: stack.clone(), other, path }),
        None => Ok(()),
    }
}
