//! Looks for damage of the home's disk in the first cut of a stream.
//!
//! That cut takes each difference for a write. But a write changes a file's time, and damage does not. Later cuts are
//! not judged: they follow events, and programs such as `cp -p` and npm write without a new time.
//!
//! After a boot, the first cut skips the files that the home trusts. If the check behind it finds one of them changed,
//! the home begins another stream, whose first cut has that change.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use dunlin_gossip::model::{ChangedFiles, VolumeName};
use serde::{Deserialize, Serialize};

use super::{CopiedRoot, GroupCopy};
use crate::blocks::MAX_BLOCK;
use crate::error::{AtPath as _, CopyError};
use crate::history::witness::Witness;
use crate::history::{Point, PointKind};
use crate::parents::Parents;
use crate::staging::Staging;
use crate::tree::{Entry, changed_at, remove_below};
use crate::wire::{Command, Kind, WirePath};

/// Linux writes dirty pages within about 35 s. Until then, a power cut can drop bytes and keep their time, and a
/// write through a mapping leaves the time alone.
const WRITEBACK: Duration = Duration::from_secs(60);
/// The most damaged files of a root that are counted.
pub(super) const MAX_DAMAGED: usize = 10_000;
/// The most files of a root that are looked up in the history. The home waits meanwhile.
const MAX_LOOKUPS: usize = 100;

/// A file that has other bytes on the home, at the same size and time.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct DamagedFile {
    pub(super) root: VolumeName,
    pub(super) path: WirePath,
}

impl DamagedFile {
    pub(super) fn label(&self) -> PathBuf {
        Path::new(&self.root.0).join(&self.path).components().collect()
    }
}

/// SQLite maps this file, never syncs it, and rebuilds it from its log.
fn is_sqlite_index(path: &Path) -> bool {
    path.as_os_str().as_encoded_bytes().ends_with(b"-shm")
}

pub(super) fn name_files(files: &[DamagedFile]) -> ChangedFiles {
    let mut names = ChangedFiles::default();
    for file in files {
        names.add(&file.label().to_string_lossy());
    }
    names
}

/// A file of the copy that the cut is changing, and whose size stays.
struct OpenFile {
    path: PathBuf,
    entry: Entry,
    /// The offset of the first byte that differs.
    difference: Option<u64>,
}

impl OpenFile {
    /// A sender may repeat a block that the copy has, so a write alone proves no difference.
    fn compare(&mut self, offset: u64, new: &[u8]) -> io::Result<()> {
        if self.difference.is_none() {
            let mut old = vec![0; self.entry.metadata.len().saturating_sub(offset).min(new.len() as u64) as usize];
            self.entry.open_for_reading()?.read_exact_at(&mut old, offset)?;
            self.difference = old.iter().zip(new).position(|(old, new)| old != new).map(|at| offset + at as u64);
        }
        Ok(())
    }

    /// The copy's file system may keep no fractions of seconds.
    fn has_time(&self, (seconds, nanoseconds): (i64, i64)) -> bool {
        self.entry.metadata.mtime() == seconds && [0, nanoseconds].contains(&self.entry.metadata.mtime_nsec())
    }
}

/// The changes of a stream's first cut to one root. The root's files are those of the last cut meanwhile.
#[derive(Default)]
pub(super) struct FirstCut {
    /// True if it changes or removes a file of the copy.
    replaces_files: bool,
    /// True if the home has booted, and no check has compared its files since.
    pub(super) is_home_unchecked: bool,
    /// True if the home need not read some files for this cut.
    pub(super) skips_files: bool,
    open: Option<OpenFile>,
    /// The files with other bytes at the same size and time, each with the offset of one such byte.
    suspects: BTreeMap<PathBuf, u64>,
}

impl FirstCut {
    /// `block` has the unpacked bytes of a write.
    pub(super) fn inspect(&mut self, change: &Command, block: &[u8], staging: &Staging) -> Result<(), CopyError> {
        match (change, &mut self.open) {
            (Command::Remove(path), _) => {
                self.replaces_files = true;
                remove_below(&mut self.suspects, path.as_ref());
            }
            (Command::Open(path, Kind::File { size }), _) => {
                let path = PathBuf::from(path.clone());
                // A round can read a file in the middle of a write, so only the last size and time count.
                let difference = self.suspects.remove(&path);
                let found = staging.find(&path)?.filter(|entry| entry.metadata.is_file());
                self.replaces_files |= found.is_some();
                self.open = found.filter(|entry| entry.metadata.len() == *size).map(|entry| OpenFile {
                    path,
                    entry,
                    difference,
                });
            }
            (Command::Write { offset, .. } | Command::WritePacked { offset, .. }, Some(open)) => {
                open.compare(*offset, block).at(staging.path())?;
            }
            (Command::Punch { offset, length }, Some(open)) => {
                open.compare(*offset, &vec![0; MAX_BLOCK.min((*length).into()) as usize]).at(staging.path())?;
            }
            (Command::Close(attributes), open) => {
                if let Some(open) = open.take()
                    && let Some(offset) = open.difference
                    && open.has_time(attributes.modified)
                    && !is_sqlite_index(&open.path)
                    && self.suspects.len() < MAX_DAMAGED
                {
                    self.suspects.insert(open.path, offset);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// The suspects that no recent write explains. If a point contradicts the copy, the cut repairs that instead.
    fn list_damaged(
        self,
        root: &CopiedRoot,
        copy: &GroupCopy,
        may_have_booted: bool,
    ) -> Result<Vec<DamagedFile>, CopyError> {
        let mut damaged = Vec::new();
        if self.suspects.is_empty() {
            return Ok(damaged);
        }

        let staging = Staging::open(&root.staging)?;
        let mut verdicts = BTreeMap::new();
        let consulted = Witness::consult(&copy.history_folder(), |witness| {
            for (path, offset) in self.suspects.iter().take(MAX_LOOKUPS) {
                let Some(file) = staging.find(path)? else { continue };
                verdicts.extend(witness.confirms(&root.name, path, &file, *offset)?.map(|verdict| (path, verdict)));
            }
            Ok(())
        });
        if let Err(error) = consulted {
            tracing::warn!(folder = ?copy.folder, %error, "cannot compare a copy with its history");
        }

        let last_cut = UNIX_EPOCH + Duration::from_millis(copy.cut().map_or(0, |cut| cut.at.0));
        for path in self.suspects.keys() {
            let has_rested = staging.find(path)?.is_some_and(|file| changed_at(&file) + WRITEBACK < last_cut);
            let is_damaged = match verdicts.get(path) {
                Some(false) => false,
                Some(true) if may_have_booted => true,
                Some(true) | None => has_rested,
            };
            if is_damaged {
                damaged.push(DamagedFile { root: root.name.clone(), path: path.as_path().into() });
            }
        }
        Ok(damaged)
    }
}

impl GroupCopy {
    /// Saves the original of a move again as a set-aside point, because some `files` differ at the new home. `saved` is
    /// its point that expires.
    ///
    /// # Errors
    /// The data cannot be read, or the repository cannot be written.
    pub fn set_original_aside(
        &self,
        roots: &[(VolumeName, PathBuf)],
        saved: &Point,
        files: ChangedFiles,
    ) -> Result<(), CopyError> {
        if self.points()?.iter().any(|point| point.at == saved.at && point.damaged_later.is_some()) {
            return Ok(());
        }
        tracing::warn!(%files, "moved data has other bytes at the same size and time; sets its original aside");
        // The point that expires has logged the folders that cannot be read.
        let folders = roots.iter().filter(|(name, _)| name.is_folder());
        let parents = folders.filter_map(|(name, _)| Some((name.clone(), Parents::read(name.0.as_ref()).ok()?)));
        let new = Point { damaged_later: Some(files), ..Point::new(saved.at, PointKind::SetAside) };
        self.change_history(|history| history.save(new, &self.host, roots, parents.collect(), &|| false)).map(drop)
    }

    /// Demands a point of the last cut, if the first cut of a stream may bring damage. `cuts` has one item a root.
    pub(super) fn judge_first_cut(
        &self,
        cuts: Vec<FirstCut>,
        roots: &[CopiedRoot],
        home_boot: Option<&str>,
    ) -> Result<(), CopyError> {
        let members = self.cut().map(|cut| cut.members).unwrap_or_default();
        let mut follows_boot = false;
        let mut damaged = Vec::new();
        for (cut, root) in cuts.into_iter().zip(roots) {
            // Data with another stamp is an operator's choice.
            let held = members.iter().map(|it| &it.root).find(|it| it.name == root.name && it.since == root.since);
            let Some(held) = held else { continue };
            let may_have_booted = match (self.home_boot.lock().as_deref(), home_boot) {
                (Some(before), Some(now)) => before != now,
                // Each run of the home's agent begins a branch.
                _ => held.lineage != root.lineage,
            };
            // A later cut, which nothing judges, can bring the damage of a skipped file along with a write.
            let may_hide_damage = cut.is_home_unchecked && cut.skips_files;
            follows_boot |= may_have_booted && (cut.replaces_files || may_hide_damage);
            let may_be_from_boot = may_have_booted || cut.is_home_unchecked;
            damaged.extend(cut.list_damaged(root, self, may_be_from_boot)?);
        }
        self.deletions.lock().demand_precaution(follows_boot, damaged, &self.ledger.lock())
    }
}
