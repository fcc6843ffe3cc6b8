//! Saves the cuts of a mirror as points of history, lets them expire, and sends them to another mirror.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, TryLockError};
use std::time::{Duration, UNIX_EPOCH};

use dunlin_gossip::model::{GroupId, VolumeName};
use dunlin_gossip::time::{Wall, millis};

use super::{Cut, Files, Mirror, UnfinishedDeletion, lock};
use crate::error::{AtPath as _, CopyError};
use crate::history::backup::Target;
use crate::history::{Ages, History, Point, PointKind, send_volumes};
use crate::old_copy::find_last_change;
use crate::staging::{DATA, find_device};
use crate::wire::Channel;

const HISTORY: &str = "history";
/// The time between two points of a group that changes.
const INTERVAL: Duration = Duration::from_secs(3_600);

/// A point that a backup reads. No point of its mirror expires meanwhile. It holds no lock, so a slow target delays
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

impl Mirror {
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

    /// Saves the last cut as a point. Further cuts wait in the journal meanwhile.
    ///
    /// # Errors
    /// There is no whole cut of protected data, or the repository cannot be written.
    pub fn save_point(&self, kind: PointKind) -> Result<Point, CopyError> {
        self.change_history(|history| {
            let mut files = lock(&self.files);
            // A cut that arrives in between makes the point newer than it says.
            let cut = self.cut().ok_or(CopyError::Incomplete)?;
            let mut is_suspect = false;
            match cut.check_present() {
                Ok(()) => self.catch_up_saving(history, &mut files)?,
                Err(lost) if kind == PointKind::Hourly => return Err(lost),
                // This may be the last chance for the roots that are left.
                Err(_) => is_suspect = !lock(&self.ledger).unapplied.is_empty(),
            }
            let roots = list_protected(&cut);
            if roots.is_empty() {
                return Err(CopyError::Incomplete);
            }
            let gives_way = || kind == PointKind::Hourly && self.waiting.load(Ordering::Relaxed) > 0;
            let point = history.save(Point::new(cut.at, kind), &self.host, &roots, &gives_way)?;
            if is_suspect {
                history.mark_suspect(cut.at)?;
            }
            Ok(Point { is_suspect, ..point })
        })
    }

    /// Applies the whole journal. On the way, it saves the state from before a mass deletion.
    fn catch_up_saving(&self, history: &mut History, files: &mut Files) -> Result<(), CopyError> {
        while let Some(before) = self.catch_up(files)? {
            let roots = list_protected(&self.cut().ok_or(CopyError::Incomplete)?);
            let new = Point { precedes_deletion: true, ..Point::new(before.at, PointKind::Hourly) };
            let Point { id, volumes, .. } = history.save(new, &self.host, &roots, &|| false)?;
            tracing::info!(?volumes, point = id, "many files were deleted; a point has the state from before");
            lock(&self.deletions).record_point(id)?;
        }
        Ok(())
    }

    /// Saves the state from before a mass deletion, if cuts wait for that.
    pub(super) fn save_before_deletion(&self) -> Result<(), CopyError> {
        let is_due = lock(&self.deletions).find_unsaved().is_some();
        if !is_due || self.cut().is_none_or(|cut| cut.check_present().is_err()) {
            return Ok(());
        }
        self.change_history(|history| self.catch_up_saving(history, &mut lock(&self.files)))
    }

    /// The mass deletion that was going on at the last cut, unless an operator has deleted its point.
    ///
    /// # Errors
    /// The history cannot be read or written.
    pub fn find_unfinished_deletion(&self) -> Result<Option<UnfinishedDeletion>, CopyError> {
        self.save_before_deletion()?;
        let Some(deletion) = lock(&self.deletions).find_unfinished() else { return Ok(None) };
        Ok(self.points()?.iter().any(|point| point.id == deletion.point).then_some(deletion))
    }

    /// True if the last cut is from the middle of a mass deletion.
    #[must_use]
    pub fn is_half_deleted(&self) -> bool {
        lock(&self.deletions).is_under_way()
    }

    /// True if the last cut is only a part of the point from before its deletion. A point of it would hide that one.
    pub(super) fn is_remnant(&self) -> Result<bool, CopyError> {
        Ok(self.find_unfinished_deletion()?.is_some_and(|deletion| !deletion.has_later_writes))
    }

    /// Saves data that is in its place, and that nothing writes to, as a point. Its time is that of the last change.
    /// Returns an earlier point instead, if one has this data.
    ///
    /// # Errors
    /// The data cannot be read, or the repository cannot be written.
    pub fn save_data(&self, roots: &[(VolumeName, PathBuf)], kind: PointKind) -> Result<Point, CopyError> {
        let mut changed = UNIX_EPOCH;
        for (_, path) in roots {
            changed = changed.max(find_last_change(path)?);
        }
        let at = Wall(millis(changed.duration_since(UNIX_EPOCH).unwrap_or_default())).min(crate::now());
        let has_data = |point: &Point| {
            point.kind != PointKind::Hourly
                && point.at == at
                && roots.iter().all(|(name, _)| point.volumes.contains(name))
        };
        if let Some(point) = self.points()?.into_iter().rfind(has_data) {
            return Ok(point);
        }
        self.change_history(|history| history.save(Point::new(at, kind), &self.host, roots, &|| false))
    }

    /// Deletes points, and the data that only they have.
    ///
    /// # Errors
    /// The repository cannot be written.
    pub fn remove_points(&self, ids: &[String]) -> Result<(), CopyError> {
        if ids.is_empty() {
            return Ok(());
        }
        tracing::info!(folder = ?self.folder, ?ids, "deletes points on request");
        self.change_history(|history| history.remove(ids))
    }

    /// Saves the hourly point if it is due, and deletes the points that have expired. The sender learns of an error.
    ///
    /// # Errors
    /// The repository cannot be read or written.
    pub fn maintain_history(&self) -> Result<(), CopyError> {
        let saved = self.save_if_due();
        let expired = self.expire_points();
        let result = saved.and(expired);
        if let Err(CopyError::NoRoom(disk)) = &result {
            self.make_room(disk)?;
        }
        *lock(&self.history_error) = result.as_ref().err().map(ToString::to_string);
        result
    }

    fn save_if_due(&self) -> Result<(), CopyError> {
        if self.is_remnant()? {
            return Ok(());
        }
        let now = crate::now();
        let points = self.points()?;
        let last = points.iter().rfind(|point| point.kind == PointKind::Hourly && point.at <= now);
        let cut = self.cut().filter(|cut| cut.members.iter().any(|member| member.root.is_protected));
        if cut.is_some_and(|cut| last.is_none_or(|last| last.at < cut.changed_at && last.at.plus(INTERVAL) <= now)) {
            match self.save_point(PointKind::Hourly) {
                Ok(_) | Err(CopyError::Cancelled | CopyError::Incomplete) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn expire_points(&self) -> Result<(), CopyError> {
        // The upkeep of other groups must not wait for a long restore.
        if matches!(self.history.try_lock(), Err(TryLockError::WouldBlock)) {
            return Ok(());
        }
        self.drop_points("they have expired", Ages::list_expired)
    }

    /// Deletes the points that `choose` names, unless a backup reads the history. A prune would move its chunks.
    fn drop_points(&self, why: &str, choose: impl FnOnce(&Ages, &[Point]) -> Vec<String>) -> Result<(), CopyError> {
        if !self.history_folder().exists() {
            return Ok(());
        }
        self.change_history(|history| {
            let points = history.list_points()?;
            let ids = choose(&history.count_ages(&points, self.has_copy()), &points);
            if ids.is_empty() || Arc::strong_count(&self.pins) > 1 {
                return Ok(());
            }
            tracing::info!(folder = ?self.folder, ?ids, why, "deletes points");
            history.remove(&ids)
        })
    }

    /// Deletes the mirror's folder if it has neither a copy nor a point. Returns true if so.
    ///
    /// # Errors
    /// The folder cannot be read or deleted.
    pub fn delete_if_empty(&self) -> Result<bool, CopyError> {
        let (Ok(_stream), Ok(_history)) = (self.stream.try_lock(), self.history.try_lock()) else { return Ok(false) };
        if self.has_copy() || !self.points()?.is_empty() {
            return Ok(false);
        }
        dunlin_atomic_file::ignore_missing(fs::remove_dir_all(&self.folder)).at(&self.folder).map(|()| true)
    }

    /// Sends volumes and folders of a point to a mirror that has no cut, as one final cut.
    ///
    /// # Errors
    /// The point is damaged or lacks one of them, or the receiver fails.
    pub fn send_point(&self, id: &str, volumes: &[VolumeName], channel: Channel) -> Result<(), CopyError> {
        let _alone = lock(&self.history);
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
        let point = self.save_point(kind)?;
        Ok(PinnedPoint { point, history: History::open(&self.history_folder())?, _pin: pin })
    }

    /// Flags the points since both sides were last compared whole.
    pub(super) fn mark_suspect(&self) -> Result<(), CopyError> {
        let Some(cut) = self.cut() else { return Ok(()) };
        self.change_history(|history| history.mark_suspect(cut.checked_at))
    }

    /// Gives up one point if the history is on the disk of this folder, and can spare one.
    pub(super) fn make_room(&self, disk: &Path) -> Result<(), CopyError> {
        if find_device(disk) != find_device(&self.folder) {
            return Ok(());
        }
        self.drop_points("the disk is full", |ages, points| {
            Vec::from_iter(ages.choose_for_room(points).map(|point| point.id.clone()))
        })
    }

    fn change_history<T>(&self, change: impl FnOnce(&mut History) -> Result<T, CopyError>) -> Result<T, CopyError> {
        let _alone = lock(&self.history);
        self.create_folder()?;
        change(&mut History::open(&self.history_folder())?)
    }
}

/// The roots of a cut that have a history and are present, each with its copy.
fn list_protected(cut: &Cut) -> Vec<(VolumeName, PathBuf)> {
    let present = cut.members.iter().filter(|member| member.root.is_protected && member.is_present());
    present.map(|member| (member.root.name.clone(), member.root.staging.join(DATA))).collect()
}
