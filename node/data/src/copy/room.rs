//! Lets a copy go on although its history does not fit. A current copy is worth more than a point that would expire.

use std::fs::{self, File};
use std::io;
use std::path::{Component, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::damage::{DamagedFile, MAX_DAMAGED, name_files};
use super::kept::delete_kept_blocks;
use super::{GroupCopy, JOURNAL, StreamContext};
use crate::error::{AtPath as _, CopyError};
use crate::history::{Point, PointKind, Room};
use crate::staging::{Staging, check_room};

/// The folder for the good versions of damaged files that no point could take, and the file in it that names them.
pub(super) const RESCUED: &str = "rescued";
const NAMES: &str = "names";
/// The file with the message about the last point that was left out. That is a problem for a day.
const SKIPPED: &str = "skipped";
const DAY: Duration = Duration::from_hours(24);
/// For this long, an hourly point is tried again only with more room.
const HOUR: Duration = Duration::from_hours(1);

impl GroupCopy {
    /// Saves an hourly point. A save that does not fit reads and writes much, so it is not repeated each minute.
    pub(super) fn save_hourly(&self) -> Result<Point, CopyError> {
        let room = Room::measure(&self.folder)?;
        if self.shortage.lock().is_some_and(|(at, free)| at.elapsed() < HOUR && room.free < free + room.margin) {
            return Err(CopyError::NoRoom(self.history_folder()));
        }
        let mut saved = self.save_point(PointKind::Hourly);
        if matches!(saved, Err(CopyError::NoRoom(_))) && self.drop_unfinished_cuts()? {
            saved = self.save_point(PointKind::Hourly);
        }
        *self.shortage.lock() = matches!(saved, Err(CopyError::NoRoom(_))).then(|| (Instant::now(), room.free));
        saved
    }

    /// Saves the last cut before a stream replaces it. Only a fork keeps the stream out if it does not fit.
    pub(super) fn save_replaced(&self, kind: PointKind, context: &dyn StreamContext) -> Result<(), CopyError> {
        match self.save_making_room(context, || self.save_cut(kind)) {
            Err(error @ CopyError::NoRoom(_)) if kind != PointKind::SetAside && !self.is_pinned() => {
                self.record_skipped("its data was replaced or removed", &error)
            }
            saved => saved,
        }
    }

    /// Saves the point that cuts wait for. They go on without it if it does not fit, or is a precaution that fails.
    pub(super) fn release_cuts(&self, context: &dyn StreamContext) -> Result<(), CopyError> {
        let has_damage = !self.deletions.lock().find_reasons().damaged.is_empty();
        let saved = self.save_making_room(context, || self.save_before_deletion());
        // A mass deletion may have joined a precaution during the save.
        let is_precaution = self.deletions.lock().find_reasons().is_precaution;
        match saved {
            Ok(()) if has_damage => context.on_damage(),
            Ok(()) => {}
            Err(error) if self.is_pinned() => return Err(error),
            Err(error) if is_precaution || matches!(error, CopyError::NoRoom(_)) => {
                if !is_precaution {
                    self.keep_newest_point();
                }
                self.skip_point(error)?;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// True while a backup reads the history, which can make room only afterwards.
    pub(super) fn is_pinned(&self) -> bool {
        Arc::strong_count(&self.pins) > 1
    }

    /// Lets the newest hourly point stand in for that of a deletion. It would otherwise be the next to make room.
    fn keep_newest_point(&self) {
        if let Err(error) = self.change_history(|history| history.repeat_before_deletion(&self.host)) {
            tracing::warn!(folder = ?self.folder, %error, "the last point with deleted files may expire within a day");
        }
    }

    fn save_making_room(
        &self,
        context: &dyn StreamContext,
        save: impl Fn() -> Result<(), CopyError>,
    ) -> Result<(), CopyError> {
        loop {
            let saved = save();
            // A request for room does nothing while the upkeep has the history, so it gets a second chance.
            if !matches!(saved, Err(CopyError::NoRoom(_)))
                || !(self.drop_unfinished_cuts()? || self.thin_history(context)? || self.thin_history(context)?)
            {
                return saved;
            }
        }
    }

    /// Deletes the blocks that broken streams have left. Returns false if there are none.
    fn drop_unfinished_cuts(&self) -> Result<bool, CopyError> {
        let has_kept = delete_kept_blocks(&self.folder)?;
        let Some(_stream) = self.stream.try_lock() else { return Ok(has_kept) };
        let length = fs::metadata(self.folder.join(JOURNAL)).map_or(0, |journal| journal.len());
        let has_uncommitted = length > self.ledger.lock().unapplied.end;
        self.drop_uncommitted().map(|()| has_kept || has_uncommitted)
    }

    /// Returns true if the history has given up a point.
    fn thin_history(&self, context: &dyn StreamContext) -> Result<bool, CopyError> {
        let before = self.change_history(|history| history.list_points())?.len();
        context.make_room();
        Ok(self.points()?.len() < before)
    }

    /// Gives up the point that cuts wait for, unless the good version of a damaged file would be lost with it.
    pub(super) fn skip_point(&self, cause: CopyError) -> Result<(), CopyError> {
        let _files = self.files.lock();
        let Some(before) = self.deletions.lock().find_unsaved() else { return Ok(()) };
        let reasons = self.deletions.lock().find_reasons();
        if reasons.damaged.len() >= MAX_DAMAGED {
            return Err(CopyError::HoldsGoodVersion(name_files(&reasons.damaged), cause.into()));
        }
        if reasons.damaged.is_empty() {
            self.record_skipped(if reasons.is_precaution { "its home's boot" } else { "a mass deletion" }, &cause)?;
        } else {
            let subfolder = before.at.0.to_string();
            if let Err(error) = self.rescue(&reasons.damaged, &subfolder) {
                let _copy_still_has_them = fs::remove_dir_all(self.folder.join(RESCUED).join(subfolder));
                return Err(CopyError::HoldsGoodVersion(name_files(&reasons.damaged), error.into()));
            }
        }
        self.deletions.lock().go_on_without_point()
    }

    fn record_skipped(&self, occasion: &str, cause: &CopyError) -> Result<(), CopyError> {
        tracing::warn!(folder = ?self.folder, %cause, "changes a copy without a point from before {occasion}");
        let text = format!("no point has the state from before {occasion}: {cause}");
        fs::write(self.folder.join(SKIPPED), text).at(&self.folder)
    }

    /// Copies files of the copy to a subfolder of [`RESCUED`].
    fn rescue(&self, files: &[DamagedFile], subfolder: &str) -> Result<(), CopyError> {
        let rescued = self.folder.join(RESCUED);
        let disk = File::open(&self.folder).at(&self.folder)?;
        for root in self.cut().ok_or(CopyError::Incomplete)?.members.into_iter().map(|member| member.root) {
            let staging = Staging::open(&root.staging)?;
            for file in files.iter().filter(|file| file.root == root.name) {
                let good = staging.find(file.path.as_ref())?.ok_or_else(|| CopyError::Lost(root.staging.clone()))?;
                check_room(&disk, &self.folder, good.metadata.len())?;
                let below: PathBuf =
                    file.label().components().filter(|it| matches!(it, Component::Normal(_))).collect();
                let path = rescued.join(subfolder).join(below);
                fs::create_dir_all(path.with_file_name("")).at(&path)?;
                io::copy(&mut good.open_for_reading().at(&root.staging)?, &mut File::create(&path).at(&path)?)
                    .at(&path)?;
            }
        }
        tracing::warn!(?rescued, files = %name_files(files), "keeps the earlier bytes of damaged files in a folder");
        fs::write(rescued.join(NAMES), name_files(files).to_string()).at(&rescued)?;
        rustix::fs::syncfs(disk).at(&rescued)
    }

    /// The message about a point that was left out.
    pub(super) fn describe_skipped(&self) -> Option<String> {
        let rescued = self.folder.join(RESCUED);
        if let Ok(names) = fs::read_to_string(rescued.join(NAMES)) {
            return Some(format!(
                "until you delete it, {rescued:?} has the earlier bytes of files that may be damaged: {names}"
            ));
        }
        let skipped = self.folder.join(SKIPPED);
        let age = fs::metadata(&skipped).and_then(|file| file.modified()).ok()?.elapsed().unwrap_or_default();
        (age < DAY).then(|| fs::read_to_string(skipped).unwrap_or_else(|error| error.to_string()))
    }
}
