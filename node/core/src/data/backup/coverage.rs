//! Tells which data a backup should have, and from which copies it takes that.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{CopyState, DataGroup, GroupId, MovedData, VolumeName};

use crate::data::deploy::host_paths::list_written;
use crate::data::deploy::protection::{is_worth_copying, list_homeless};
use crate::text::home_name;
use crate::view::View;

/// Whether backups have a volume or folder.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Coverage {
    /// They should have it.
    Wanted,
    /// An operator has turned its own protection off.
    Declined,
    /// They lack it for this reason, and nobody has asked for that.
    Missing(String),
}

fn judge(view: &View, volume: &VolumeName) -> Coverage {
    if view.group_of(volume).is_some() {
        Coverage::Wanted
    } else if is_declined(view, volume) {
        Coverage::Declined
    } else if view.protection_of(volume).is_none() {
        Coverage::Missing("backups are made from a standby, and it has none".to_string())
    } else {
        view.find_exclusion(volume).cloned().map_or(Coverage::Wanted, Coverage::Missing)
    }
}

/// Judges all data that a service could wait for.
pub(crate) fn judge_all(view: &View) -> impl Iterator<Item = (&VolumeName, Coverage)> {
    let used = view.volumes().iter().filter(|(volume, home)| is_worth_copying(view, volume, home));
    used.map(|(volume, _)| (volume, judge(view, volume)))
}

/// The written data that no backup can have: it has no home, or is an unnamed volume of one of several replicas.
pub(crate) fn list_uncopied(view: &View) -> BTreeSet<VolumeName> {
    let written = view.services().iter().flat_map(|(key, current)| list_written(&key.stack, &current.service));
    let unnamed = view.volumes().iter().filter(|(name, home)| {
        home.implicit.is_some() && !is_worth_copying(view, name, home) && view.implicit_users(name).next().is_some()
    });
    let homeless = written.map(VolumeName).filter(|name| !view.volumes().contains_key(name));
    homeless.chain(unnamed.map(|(name, _)| name.clone())).collect()
}

/// True if an operator or a Compose file has turned the protection of this very data off.
pub(crate) fn is_declined(view: &View, volume: &VolumeName) -> bool {
    view.protection_of(volume).is_none() && view.copies.protections.contains_key(&Some(volume.clone()))
}

/// Describes the data and the images that backups lack.
#[must_use]
pub fn list_left_out(view: &View) -> Vec<String> {
    let mut notes = BTreeSet::new();
    for (volume, coverage) in judge_all(view) {
        notes.extend(match coverage {
            Coverage::Wanted => None,
            Coverage::Declined => Some(format!("{}: its protection is off", volume.describe())),
            Coverage::Missing(why) => Some(format!("{}: {why}", volume.describe())),
        });
    }
    for name in view.stacks().keys().flat_map(|stack| list_homeless(view, stack)) {
        notes.insert(format!("{}: each host has its own", VolumeName(name).describe()));
    }
    let images = view.services().values().filter_map(|current| current.service.spec.workload.image());
    for image in images.map(|container| &container.image).filter(|image| !image.contains('@')) {
        notes.insert(format!("image {image}: unless a registry has it, run `dunlin image push {image}` and deploy"));
    }
    notes.into_iter().collect()
}

/// The copy of one group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Source {
    /// The node that has it, or why none has.
    pub standby: Result<NodeId, String>,
    /// Why it lacks recent writes, if it does.
    pub lag: Option<String>,
    /// True if a backup can expect a new cut, and waits for it.
    pub awaits_cut: bool,
    /// The data that it should have.
    pub members: MovedData,
}

/// The data that a backup should have now.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Sources {
    /// The copies.
    pub groups: BTreeMap<GroupId, Source>,
    /// All volumes and folders, also those that have no group yet.
    pub wanted: BTreeSet<VolumeName>,
    /// True if a first copy is on its way, so waiting would give a better backup.
    pub is_settling: bool,
}

impl Sources {
    /// Reads them from the records.
    #[must_use]
    pub fn of(view: &View) -> Self {
        let mut sources = Self::default();
        for (volume, _) in judge_all(view).filter(|(_, coverage)| *coverage == Coverage::Wanted) {
            let group = view.group_of(volume);
            let is_home_up = view.volumes().get(volume).is_some_and(|home| view.is_up(home.node));
            let has_no_copy =
                group.is_none_or(|(_, it)| matches!(it.state, CopyState::Missing(_) | CopyState::Copying));
            sources.is_settling |= is_home_up && has_no_copy;
            sources.wanted.insert(volume.clone());
            if let Some((id, group)) = group {
                sources.groups.entry(id).or_insert_with(|| find_source(view, group));
            }
        }
        sources
    }
}

fn find_source(view: &View, group: &DataGroup) -> Source {
    let standby = match group.standby {
        Some(node) if view.is_up(node) => Ok(node),
        Some(node) => Err(format!("its standby {} is down", home_name(view, node))),
        None => Err("it has no standby".to_string()),
    };
    let lag = match &group.state {
        _ if !view.is_up(group.home) => Some(format!("its home {} is down", home_name(view, group.home))),
        CopyState::Current => None,
        CopyState::Copying => Some("its standby is still copying".to_string()),
        CopyState::Missing(why) | CopyState::Behind { why, .. } => Some(why.clone()),
        CopyState::Diverged(_) => Some("its home and its standby have diverged".to_string()),
    };
    let is_behind = view.is_up(group.home) && matches!(group.state, CopyState::Behind { .. });
    let awaits_cut = lag.is_none() || (is_behind && view.allows_long_pauses(group));
    Source { standby, lag, awaits_cut, members: group.members.clone() }
}
