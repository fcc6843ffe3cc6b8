//! Saves the cuts of a copy as points of history, deletes them, and sends them to another copy.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::UNIX_EPOCH;

use dunlin_gossip::model::{ChangedFiles, GroupId, PointMarks, UnfinishedDeletion, UpdateId, VolumeName};
use dunlin_gossip::time::{Wall, millis};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::damage::name_files;
use super::deletions::Reasons;
use super::room::RESCUED;
use super::{CopiedRoot, Cut, DuePoint, Files, GroupCopy};
use crate::error::{AtPath as _, CopyError};
use crate::history::backup::Target;
use crate::history::{FolderStorage, History, Point, PointKind, Reuse, Storage as _, send_volumes};
use crate::old_copy::find_last_change;
use crate::parents::{Parents, ParentsByRoot};
use crate::staging::{DATA, find_device};
use crate::wire::Channel;

const HISTORY: &str = "history";
/// The file in that folder with the ages of the points.
const AGES: &str = "ages.json";

/// A point that a backup reads. No point of its group expires meanwhile. It holds no lock, so a slow target delays
/// neither cuts nor a promotion.
#[derive(Debug)]
pub struct PinnedPoint {
    /// The point.
    pub point: Point,
    history: History,
    _pin: Arc<()>,
}

impl PinnedPoint {
    /// Copies the point to the repository of a group. Returns the id of its snapshot there, and the bytes that it adds.
    ///
    /// # Errors
    /// The target fails, or the point is damaged.
    pub fn upload(&self, target: &Target, group: GroupId) -> Result<(String, u64), CopyError> {
        target.upload(&self.history, &self.point.id, group)
    }
}

impl GroupCopy {
    /// The folder with its restic repository and the password.
    #[must_use]
    pub fn history_folder(&self) -> PathBuf {
        self.folder.join(HISTORY)
    }

    /// Its points, oldest first.
    ///
    /// # Errors
    /// The repository cannot be read.
    pub fn points(&self) -> Result<Vec<Point>, CopyError> {
        History::list(&self.history_folder())
    }

    /// Saves the last cut as a point, unless it is gone or a point has it. An hourly point gives way to a promotion.
    ///
    /// # Errors
    /// The history cannot be read or written.
    pub fn save_cut(&self, kind: PointKind) -> Result<(), CopyError> {
        let Some(cut) = self.cut() else { return Ok(()) };
        if kind != PointKind::SetAside && self.is_remnant()? {
            return Ok(());
        }
        let mut earlier = self.points()?;
        earlier.retain(|point| point.kind == kind && point.at == cut.at);
        if kind == PointKind::Last && !earlier.is_empty() {
            // Those points may have trusted their packs, and the copy may go next. Only a save replaces a damaged tree.
            self.scrub(Wall(u64::MAX), None)?;
            let incomplete = History::list_incomplete(&self.history_folder())?;
            earlier.retain(|point| !incomplete.contains(&point.id));
        }
        if !earlier.is_empty() {
            return Ok(());
        }
        let saved = if kind == PointKind::Hourly { self.save_hourly() } else { self.save_point(kind) };
        match saved {
            Err(CopyError::Cancelled) if kind == PointKind::Hourly => Ok(()),
            Ok(_) | Err(CopyError::Incomplete) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Saves the last cut as a point. Further cuts wait in the journal meanwhile.
    ///
    /// # Errors
    /// There is no whole cut with roots for this kind of point, or the repository cannot be written.
    pub fn save_point(&self, kind: PointKind) -> Result<Point, CopyError> {
        self.save_point_reusing(kind, Reuse::choose(kind))
    }

    /// Saves the last cut as a point that a user waits for. The copy stays, so the point trusts verified packs.
    ///
    /// # Errors
    /// There is no whole cut with protected roots, or the repository cannot be written.
    pub fn save_requested_point(&self) -> Result<Point, CopyError> {
        self.save_point_reusing(PointKind::Last, Reuse::Verified)
    }

    fn save_point_reusing(&self, kind: PointKind, reuse: Reuse) -> Result<Point, CopyError> {
        self.change_history(|history| {
            let mut files = self.files.lock();
            // A cut that arrives in between makes the point newer than it says.
            let cut = self.cut().ok_or(CopyError::Incomplete)?;
            let mut is_suspect = false;
            match cut.check_present() {
                Ok(()) => self.catch_up_saving(history, &mut files)?,
                Err(lost) if kind == PointKind::Hourly => return Err(lost),
                // This may be the last chance for the roots that are left.
                Err(_) => is_suspect = !self.ledger.lock().unapplied.is_empty(),
            }
            let mut roots = list_protected(&cut);
            // The copy of a move or a restore has no history, but may be all that is left of its data.
            if roots.is_empty() && kind == PointKind::SetAside {
                roots = list_present(&cut, |_| true);
            }
            if roots.is_empty() {
                return Err(CopyError::Incomplete);
            }
            let gives_way =
                || kind == PointKind::Hourly && (self.waiting.load(Ordering::Relaxed) > 0 || self.has_reservations());
            // The marks must not be earlier than the files, or a fork could pass for an ancestor.
            let marks = self.cut().ok_or(CopyError::Incomplete)?.list_marks();
            let point = history.save_reusing(
                reuse,
                Point { marks, ..Point::new(cut.at, kind) },
                &self.host,
                &roots,
                self.list_parents(),
                &gives_way,
            )?;
            if is_suspect {
                history.mark_suspect(cut.at)?;
            }
            Ok(Point { is_suspect, ..point })
        })
    }

    /// Applies the whole journal, and saves the points that are due on the way.
    fn catch_up_saving(&self, history: &mut History, files: &mut Files) -> Result<(), CopyError> {
        while let Some(due) = self.catch_up(files)? {
            self.save_due(history, due)?;
        }
        Ok(())
    }

    /// Saves the files as the point at which [`Self::catch_up`] has stopped. The caller still holds them.
    pub(super) fn save_due(&self, history: &mut History, due: DuePoint) -> Result<(), CopyError> {
        let DuePoint::BeforeDeletion(before) = due else { return self.save_first_reserved(history) };
        let cut = self.cut().ok_or(CopyError::Incomplete)?;
        let Reasons { follows_boot, damaged, .. } = self.deletions.lock().find_reasons();
        let roots = list_protected(&cut);
        // A first cut that finds no room demands the same points again with each stream.
        let mut earlier = history.list_points()?;
        earlier.retain(|point| point.at == before.at);

        if !damaged.is_empty() && earlier.iter().all(|point| point.damaged_later.is_none()) {
            let files = name_files(&damaged);
            tracing::warn!(%files, "the home has other bytes at the same size and time; sets the earlier ones aside");
            let new = Point { damaged_later: Some(files), ..Point::new(before.at, PointKind::SetAside) };
            history.save(new, &self.host, &roots, self.list_parents(), &|| false)?;
        }
        // A mass deletion may have joined the precaution during that save.
        let mut deletions = self.deletions.lock();
        let is_precaution = deletions.find_reasons().is_precaution;
        if is_precaution && (!follows_boot || earlier.iter().any(|point| point.precedes_boot)) {
            return deletions.go_on_without_point();
        }
        drop(deletions);

        let new = Point {
            precedes_deletion: !is_precaution,
            precedes_boot: follows_boot,
            marks: cut.list_marks(),
            ..Point::new(before.at, PointKind::Hourly)
        };
        let Point { id, volumes, .. } = match history.save(new, &self.host, &roots, self.list_parents(), &|| false) {
            // The set-aside point has the same files.
            Err(CopyError::NoRoom(_)) if !damaged.is_empty() => return self.deletions.lock().go_on_without_point(),
            saved => saved?,
        };
        tracing::info!(?volumes, point = id, follows_boot, "a point has the files that a cut deletes or replaces");
        self.deletions.lock().record_point(id)
    }

    /// True if cuts wait for the point from before a mass deletion.
    #[must_use]
    pub fn has_unsaved_deletion(&self) -> bool {
        let is_due = self.deletions.lock().find_unsaved().is_some();
        is_due && self.cut().is_some_and(|cut| cut.check_present().is_ok())
    }

    /// Saves the state from before a mass deletion, if cuts wait for that. Reserved points go first.
    ///
    /// # Errors
    /// The history cannot be written.
    pub fn save_before_deletion(&self) -> Result<(), CopyError> {
        let _is_logged = self.save_reserved();
        if !self.has_unsaved_deletion() {
            return Ok(());
        }
        self.change_history(|history| self.catch_up_saving(history, &mut self.files.lock()))
    }

    /// The mass deletion that was going on at the last cut, once it has had its point.
    #[must_use]
    pub fn find_unfinished_deletion(&self) -> Option<UnfinishedDeletion> {
        self.deletions.lock().find_unfinished()
    }

    /// True if the last cut is from the middle of a mass deletion, whose point was not given up.
    #[must_use]
    pub fn is_half_deleted(&self) -> bool {
        let deletions = self.deletions.lock();
        deletions.is_under_way() && deletions.find_unfinished().is_none_or(|deletion| !deletion.point.is_empty())
    }

    /// True if the last cut is only a part of the point from before its deletion. A point of it would hide that one.
    fn is_remnant(&self) -> Result<bool, CopyError> {
        self.save_before_deletion()?;
        let Some(deletion) = self.find_unfinished_deletion() else { return Ok(false) };
        Ok(!deletion.has_later_writes && self.points()?.iter().any(|point| point.id == deletion.point))
    }

    /// Saves data that is in its place, and that nothing writes to, as a point. Its time is that of the last change.
    /// Returns an earlier point instead, if one has this data.
    ///
    /// # Errors
    /// The data cannot be read, or the repository cannot be written.
    pub fn save_data(
        &self,
        roots: &[(VolumeName, PathBuf)],
        kind: PointKind,
        marks: PointMarks,
        precedes_update: Option<UpdateId>,
    ) -> Result<Point, CopyError> {
        let mut changed = UNIX_EPOCH;
        for (_, path) in roots {
            changed = changed.max(find_last_change(path)?);
        }
        let at = Wall(millis(changed.duration_since(UNIX_EPOCH).unwrap_or_default())).min(crate::now());
        let has_data = |point: &Point| {
            point.kind != PointKind::Hourly
                && point.at == at
                && (precedes_update.is_none() || point.precedes_update == precedes_update)
                && roots.iter().all(|(name, _)| point.volumes.contains(name))
        };
        if let Some(point) = self.points()?.into_iter().rfind(has_data) {
            return Ok(point);
        }

        let mut parents = ParentsByRoot::new();
        for (name, _) in roots.iter().filter(|(name, _)| name.is_folder()) {
            match Parents::read(name.0.as_ref()) {
                Ok(found) => {
                    parents.insert(name.clone(), found);
                }
                Err(error) => tracing::warn!(%name, %error, "saves a point without the modes of the folders above"),
            }
        }
        let new = Point { marks, precedes_update, ..Point::new(at, kind) };
        self.change_history(|history| history.save(new, &self.host, roots, parents, &|| false))
    }

    /// Deletes points, and the data that only they have.
    ///
    /// # Errors
    /// The repository cannot be written.
    pub fn remove_points(&self, ids: &[String]) -> Result<(), CopyError> {
        *self.shortage.lock() = None;
        self.change_history(|history| history.remove(ids))
    }

    /// Deletes points, unless a restore or a backup reads the history. A prune would move their chunks.
    ///
    /// # Errors
    /// The repository cannot be written.
    pub fn remove_points_if_idle(&self, ids: &[String]) -> Result<(), CopyError> {
        if self.history.is_locked() {
            return Ok(());
        }
        *self.shortage.lock() = None;
        self.change_history(|history| if self.is_pinned() { Ok(()) } else { history.remove(ids) })
    }

    /// Saves a point again, as a set-aside one. That takes no room for data.
    ///
    /// # Errors
    /// The point is gone, or the repository cannot be written.
    pub fn set_aside(&self, id: &str) -> Result<Point, CopyError> {
        self.change_history(|history| history.set_aside(id, &self.host))
    }

    /// The files in which a point differs from another. Without another, these are all its files.
    ///
    /// # Errors
    /// A point is gone or damaged.
    pub fn compare_points(&self, point: &Point, other: Option<&str>) -> Result<ChangedFiles, CopyError> {
        self.change_history(|history| history.compare(point, other))
    }

    /// Lists these points without their marks from now on.
    ///
    /// # Errors
    /// The history cannot be written.
    pub fn dismiss_points(&self, ids: &[String]) -> Result<(), CopyError> {
        self.change_history(|history| history.dismiss(ids))
    }

    /// The ages of the points. Ages that cannot be read begin anew, which only keeps points longer.
    #[must_use]
    pub fn read_ages<T: DeserializeOwned + Default>(&self) -> T {
        serde_json::from_slice(&fs::read(self.history_folder().join(AGES)).unwrap_or_default()).unwrap_or_default()
    }

    /// Records the ages of the points.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save_ages(&self, ages: &impl Serialize) -> Result<(), CopyError> {
        let folder = self.history_folder();
        FolderStorage(folder.clone()).write(AGES, &serde_json::to_vec(ages).at(&folder)?).at(&folder)
    }

    /// The last trouble with the history.
    #[must_use]
    pub fn history_error(&self) -> Option<String> {
        let error = self.history_error.lock().clone();
        self.describe_skipped().into_iter().chain(error).reduce(|skipped, error| format!("{skipped}; {error}"))
    }

    /// Sets the trouble with the history, of which the sender learns with each cut.
    pub fn set_history_error(&self, error: Option<String>) {
        *self.history_error.lock() = error;
    }

    /// Deletes the group's folder if it has neither a copy nor a point.
    ///
    /// # Errors
    /// The folder cannot be read or deleted.
    pub fn delete_if_empty(&self) -> Result<(), CopyError> {
        let (Some(_stream), Some(_history)) = (self.stream.try_lock(), self.history.try_lock()) else { return Ok(()) };
        if self.has_copy() || !self.points()?.is_empty() || self.folder.join(RESCUED).exists() {
            return Ok(());
        }
        self.parents.lock().clear();
        dunlin_atomic_file::ignore_missing(fs::remove_dir_all(&self.folder)).at(&self.folder)
    }

    /// Sends volumes and folders of a point to a copy that has no cut, as one final cut.
    ///
    /// # Errors
    /// The point is damaged or lacks one of them, or the receiver fails.
    pub fn send_point(&self, id: &str, volumes: &[VolumeName], channel: Channel) -> Result<(), CopyError> {
        let _alone = self.history.lock();
        send_volumes(volumes, channel, |volume, emit| {
            self.create_folder()?;
            History::open(&self.history_folder())?.read(id, volume, emit)
        })
    }

    /// Saves the last cut as a point for a backup.
    ///
    /// # Errors
    /// There is no whole cut, the repository cannot be written, or a promotion goes first.
    pub fn pin_point(&self, kind: PointKind) -> Result<PinnedPoint, CopyError> {
        let pin = Arc::clone(&self.pins);
        match self.save_point(kind) {
            Ok(point) => Ok(PinnedPoint { point, history: History::open(&self.history_folder())?, _pin: pin }),
            Err(error @ CopyError::NoRoom(_)) => {
                // The pin has kept the packs of the unfinished point.
                drop(pin);
                self.remove_points_if_idle(&[]).and(Err(error))
            }
            Err(error) => Err(error),
        }
    }

    /// Flags the points since both sides were last compared whole.
    pub(super) fn mark_suspect(&self) -> Result<(), CopyError> {
        let Some(cut) = self.cut() else { return Ok(()) };
        self.change_history(|history| history.mark_suspect(cut.checked_at))
    }

    /// True if an error tells of a full disk on which the history could make room.
    #[must_use]
    pub fn shares_full_disk(&self, error: &CopyError) -> bool {
        matches!(error, CopyError::NoRoom(disk) if find_device(disk) == find_device(&self.folder))
    }

    pub(crate) fn change_history<T>(
        &self,
        change: impl FnOnce(&mut History) -> Result<T, CopyError>,
    ) -> Result<T, CopyError> {
        let _alone = self.history.lock();
        self.create_folder()?;
        let mut history = History::open(&self.history_folder())?;
        let result = change(&mut history);
        // The packs of a point that does not fit would take the room of the copy.
        if matches!(result, Err(CopyError::NoRoom(_)))
            && !self.is_pinned()
            && let Err(error) = history.remove(&[])
        {
            tracing::warn!(folder = ?self.folder, %error, "cannot free the room of an unfinished point");
        }
        result
    }
}

/// The roots of a cut that have a history and are present, each with its copy.
pub(super) fn list_protected(cut: &Cut) -> Vec<(VolumeName, PathBuf)> {
    list_present(cut, |root| root.is_protected)
}

fn list_present(cut: &Cut, is_wanted: impl Fn(&CopiedRoot) -> bool) -> Vec<(VolumeName, PathBuf)> {
    let present = cut.members.iter().filter(|member| is_wanted(&member.root) && member.is_present());
    present.map(|member| (member.root.name.clone(), member.root.staging.join(DATA))).collect()
}
