//! Saves the cuts of a mirror as points of history, lets them expire, and sends them to another mirror.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, UNIX_EPOCH};

use dunlin_gossip::model::{GroupId, VolumeName};
use dunlin_gossip::time::{Wall, millis};

use super::{Mirror, lock};
use crate::error::{AtPath as _, CopyError};
use crate::history::backup::Target;
use crate::history::{History, Point, PointKind, expired, send_volumes};
use crate::staging::DATA;
use crate::tree::{Entry, changed_at, walk};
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
                Ok(()) => self.catch_up(&mut files)?,
                Err(lost) if kind == PointKind::Hourly => return Err(lost),
                // This may be the last chance for the roots that are left.
                Err(_) => is_suspect = !lock(&self.ledger).unapplied.is_empty(),
            }
            let present = cut.members.iter().filter(|member| member.is_present());
            let protected = present.map(|member| &member.root).filter(|root| root.is_protected);
            let roots: Vec<_> = protected.map(|root| (root.name.clone(), root.staging.join(DATA))).collect();
            if roots.is_empty() {
                return Err(CopyError::Incomplete);
            }
            let gives_way = || kind == PointKind::Hourly && self.waiting.load(Ordering::Relaxed) > 0;
            let point = history.save(cut.at, kind, &self.host, &roots, &gives_way)?;
            if is_suspect {
                history.mark_suspect(cut.at)?;
            }
            Ok(Point { is_suspect, ..point })
        })
    }

    /// Saves data that is in its place, and that nothing writes to, as a point. Its time is that of the last change.
    /// Returns an earlier point instead, if one has this data.
    ///
    /// # Errors
    /// The data cannot be read, or the repository cannot be written.
    pub fn save_data(&self, roots: &[(VolumeName, PathBuf)], kind: PointKind) -> Result<Point, CopyError> {
        let mut changed = UNIX_EPOCH;
        for (_, path) in roots {
            walk(&Entry::open_root(path).at(path)?, path, |_, entry| {
                changed = changed.max(changed_at(entry));
                Ok(())
            })?;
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
        self.change_history(|history| history.save(at, kind, &self.host, roots, &|| false))
    }

    /// Deletes points, and the data that only they have.
    ///
    /// # Errors
    /// The repository cannot be written.
    pub fn remove_points(&self, ids: &[String]) -> Result<(), CopyError> {
        if ids.is_empty() { Ok(()) } else { self.change_history(|history| history.remove(ids)) }
    }

    /// Saves the hourly point if it is due, and deletes the points that have expired. The sender learns of an error.
    ///
    /// # Errors
    /// The repository cannot be read or written.
    pub fn maintain_history(&self) -> Result<(), CopyError> {
        let result = self.save_and_expire();
        if let Err(CopyError::NoRoom(disk)) = &result {
            self.drop_oldest_point(disk)?;
        }
        *lock(&self.history_error) = result.as_ref().err().map(ToString::to_string);
        result
    }

    fn save_and_expire(&self) -> Result<(), CopyError> {
        let now = crate::now();
        let mut points = self.points()?;
        let last = points.iter().rfind(|point| point.kind == PointKind::Hourly && point.at <= now);
        let cut = self.cut().filter(|cut| cut.members.iter().any(|member| member.root.is_protected));
        if cut.is_some_and(|cut| last.is_none_or(|last| last.at < cut.changed_at && last.at.plus(INTERVAL) <= now)) {
            match self.save_point(PointKind::Hourly) {
                Err(CopyError::Cancelled | CopyError::Incomplete) => {}
                saved => points.push(saved?),
            }
        }
        let expired = expired(&points, now);
        if expired.is_empty() {
            return Ok(());
        }
        // A prune would move the chunks that a backup reads.
        self.change_history(|history| if Arc::strong_count(&self.pins) > 1 { Ok(()) } else { history.remove(&expired) })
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

    /// Makes room on the disk of a folder, if the history is there. The newest hourly point stays, and so do the points
    /// of other kinds, whose data is nowhere else.
    pub(super) fn drop_oldest_point(&self, disk: &Path) -> Result<(), CopyError> {
        let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
        let mut hourly = self.points()?.into_iter().filter(|point| point.kind == PointKind::Hourly);
        let oldest = hourly.next().filter(|_| hourly.next().is_some() && device(disk) == device(&self.folder));
        self.remove_points(oldest.map(|point| point.id).as_slice())
    }

    fn change_history<T>(&self, change: impl FnOnce(&mut History) -> Result<T, CopyError>) -> Result<T, CopyError> {
        let _alone = lock(&self.history);
        self.create_folder()?;
        change(&mut History::open(&self.history_folder())?)
    }
}
