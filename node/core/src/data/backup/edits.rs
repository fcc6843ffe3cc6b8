//! Turns changes of targets, the reports of runs and the steps of a restore into writes.

use alloc::string::{String, ToString};

use dunlin_gossip::id::NodeId;
use dunlin_gossip::limits::MAX_NAME;
use dunlin_gossip::model::{BackupStatus, BackupTarget, Home, Retention, VolumeName};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{RecordId, codec};

use super::schedule::read_status;
use crate::contract::BackupRejection;
use crate::contract::edits::{BackupEdit, Progress};
use crate::contract::limits::MAX_BACKUP_TARGETS;
use crate::data::homes::home_stamp;
use crate::snapshot::{Batch, Snapshot};
use crate::text::published_name;
use crate::view::View;
use crate::view::moves::are_nested;

/// The most characters of an error in a status.
const MAX_ERROR: usize = 600;

/// The target with a name.
///
/// # Errors
/// There is none.
pub fn find_target<'a>(view: &'a View, name: &str) -> Result<&'a BackupTarget, BackupRejection> {
    view.backup_targets().get(name).ok_or_else(|| BackupRejection::NoSuchTarget { name: shorten(name) })
}

/// Checks a target before anything is written to its location.
///
/// # Errors
/// It is invalid, or collides with another.
pub fn check_target(view: &View, name: &str, target: &BackupTarget) -> Result<(), BackupRejection> {
    let is_plain = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    if !is_plain || !(1..=MAX_NAME).contains(&name.len()) {
        return Err(BackupRejection::InvalidName);
    }
    if target.keep == Retention::default() {
        return Err(BackupRejection::KeepsNothing);
    }
    for (other_name, other) in view.backup_targets() {
        match (other_name == name, other.location == target.location && other.node == target.node) {
            (true, false) => return Err(BackupRejection::NameTaken { name: name.to_string() }),
            (false, true) => return Err(BackupRejection::LocationTaken { name: other_name.clone() }),
            _ => {}
        }
    }
    if view.backup_targets().keys().filter(|other| *other != name).count() >= MAX_BACKUP_TARGETS {
        return Err(BackupRejection::TooMany);
    }
    let folder = VolumeName(target.location.clone());
    let mut beside = view.volumes().iter().filter(|(_, home)| Some(home.node) == target.node);
    match beside.find(|(volume, _)| are_nested(volume, &folder)) {
        Some((volume, _)) => Err(BackupRejection::InsideData { volume: volume.to_string() }),
        None => Ok(()),
    }
}

pub(crate) fn plan(cluster: Snapshot<'_>, edit: BackupEdit, wall: Wall) -> Result<Batch, BackupRejection> {
    let view = cluster.view;
    let state = cluster.gossip.state();
    let write_target = |name: &str, target| (RecordId::backup_target(name), Some(codec::encode(&target)));
    let write_status = |name: &str, status| (RecordId::backup_status(name), Some(codec::encode(&status)));
    Ok(match edit {
        BackupEdit::SetTarget(name, target) => {
            check_target(view, &name, &target)?;
            // A run may have reported while an earlier target of this name was removed.
            let status = find_target(view, &name).map(|_| read_status(state, &name, wall)).unwrap_or_default();
            [write_status(&name, BackupStatus { attempted: None, ..status }), write_target(&name, target)].into()
        }
        BackupEdit::Reseal(name, target) => [write_target(&name, target)].into(),
        BackupEdit::RemoveTarget(name) => {
            find_target(view, &name)?;
            [(RecordId::backup_target(&name), None), (RecordId::backup_status(&name), None)].into()
        }
        BackupEdit::Report(name, progress) => {
            find_target(view, &name)?;
            [write_status(&name, advance(read_status(state, &name, wall), progress, cluster.me, wall))].into()
        }
        BackupEdit::RestoreSetting(setting) => {
            let (id, value) = setting.to_record();
            [(id, Some(value))].into()
        }
        BackupEdit::RestoreHomes(node, homes) => {
            let mut batch = Batch::new();
            for (volume, home) in homes {
                let id = RecordId::volume(&volume);
                if state.upcoming_value(&id).is_some() {
                    return Err(BackupRejection::Exists { what: volume.describe() });
                }
                let name = published_name(view, node).cloned();
                let restored =
                    Home { since: home_stamp(cluster, wall), earliest: None, taken_from: None, node, name, ..home };
                batch.push((id, Some(codec::encode(&restored))));
            }
            batch
        }
    })
}

fn advance(mut status: BackupStatus, progress: Progress, me: NodeId, wall: Wall) -> BackupStatus {
    match progress {
        Progress::Began => {
            status.attempted = Some(wall);
            status.running_on = Some(me);
            status.attempts = status.attempts.saturating_add(1);
        }
        Progress::Saved(at) => status.completed = Some(at),
        Progress::Ended(error) => {
            status.running_on = None;
            status.attempts = if error.is_some() { status.attempts.max(1) } else { 0 };
            status.error = error.as_deref().map(shorten);
        }
        Progress::Damaged(damage) => status.damage = Some(shorten(&damage)),
        Progress::Checked { damage, is_full, stored_bytes } => {
            status.damage = damage.as_deref().map(shorten).or_else(|| status.damage.filter(|_| !is_full));
            status.stored_bytes = stored_bytes;
        }
    }
    status
}

fn shorten(text: &str) -> String {
    text.chars().take(MAX_ERROR).collect()
}
