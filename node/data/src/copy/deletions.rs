//! Notices a mass deletion among the cuts, so that the state from before it becomes a point.
//!
//! A deletion may span many cuts, and its first cut may remove one file. So cuts wait in the journal from the first
//! removal on, for as long as the data shrinks. They are acknowledged as always. A cut that may bring
//! [damage](super::damage) waits for its point in the same way.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use dunlin_atomic_file::{AtomicFile, Durability, ignore_missing};
use dunlin_gossip::model::{UnfinishedDeletion, VolumeName};
use dunlin_gossip::time::Wall;
use serde::{Deserialize, Serialize};

use super::damage::DamagedFile;
use super::moved::MovedFiles;
use super::{CopiedRoot, Ledger};
use crate::blocks::count_bytes;
use crate::error::{AtPath as _, CopyError};
use crate::staging::DATA;
use crate::tree::{Entry, walk};

const FILE: &str = "deletion.json";
/// A *mass deletion* removes this many files or bytes of a root, or more than half of it. Both are guesses.
const MASS_FILES: u64 = 100;
const MASS_BYTES: u64 = 1 << 30;
/// A file counts as this many bytes more than it has.
pub(super) const FILE_WEIGHT: u64 = 4_096;
/// A walk for the size of a root gives up after this many files.
const MAX_MEASURED: u64 = 10_000;
/// A deletion is over once the data has not shrunk for this long.
const WINDOW: Duration = Duration::from_secs(10);
/// After this time, it goes on only at the pace of a mass deletion for each window. A slow purge would hide others.
const SLOW_START: Duration = Duration::from_secs(60);
/// Caches and queues delete all day. So a deletion gets no point if this many in the last day got one, and each was
/// more than half as large.
const DAILY_POINTS: usize = 5;
const DAY: Duration = Duration::from_hours(24);

/// The size of some files.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Amount {
    files: u64,
    weight: u64,
    /// The part of that weight which truncations have taken.
    truncated: u64,
}

impl std::ops::AddAssign for Amount {
    fn add_assign(&mut self, other: Self) {
        self.files += other.files;
        self.weight += other.weight;
        self.truncated += other.truncated;
    }
}

impl Amount {
    /// A name without content.
    pub(super) const NAME: Self = Self { files: 1, weight: FILE_WEIGHT, truncated: 0 };

    /// The content of an entry, as this many names of it count in the size of a tree.
    pub(super) fn of_content(entry: &Entry, names: u64) -> Self {
        Self { files: 0, weight: count_bytes(entry).saturating_mul(names), truncated: 0 }
    }

    /// This amount, as a removal and not a truncation has taken it.
    pub(super) const fn into_removal(self) -> Self {
        Self { truncated: 0, ..self }
    }

    /// Measures the files of a tree, until `is_enough`.
    fn measure(root: &Entry, label: &Path, is_enough: impl Fn(Self) -> bool) -> Result<Self, CopyError> {
        let mut amount = Self::default();
        let walked = walk(root, label, |_, entry| {
            if !entry.metadata.is_dir() {
                amount += Self::NAME;
                amount += Self::of_content(entry, 1);
            }
            if is_enough(amount) { Err(CopyError::Cancelled) } else { Ok(()) }
        });
        match walked {
            Ok(()) | Err(CopyError::Cancelled) => Ok(amount),
            Err(error) => Err(error),
        }
    }

    /// The loss of a file that shrinks to this size. None if it keeps half of its bytes.
    pub(super) fn of_truncation(file: &Entry, size: u64) -> Option<Self> {
        let lost = count_bytes(file).checked_sub(size).filter(|lost| *lost > size)?;
        let weight = if size == 0 { lost + FILE_WEIGHT } else { lost };
        Some(Self { files: 1, weight, truncated: weight })
    }

    /// True if this loss is of the same kind as a later one, and more than half as large. So a log that is truncated
    /// all day uses up neither the points of deletions nor those of a truncation of many files.
    const fn resembles(self, later: Self) -> bool {
        let is_truncation = 2 * self.truncated > self.weight;
        is_truncation == (2 * later.truncated > later.weight)
            && 2 * self.weight > later.weight
            && (!is_truncation || 2 * self.files > later.files)
    }

    /// True if the removal of this much from a root is a mass deletion. The root's copy must still have it.
    fn is_mass(self, root: &CopiedRoot) -> Result<bool, CopyError> {
        if self.files >= MASS_FILES || self.weight >= MASS_BYTES {
            return Ok(true);
        }
        let copy = Entry::open_root(&root.staging).and_then(|folder| folder.open(Path::new(DATA))).at(&root.staging)?;
        let is_far_more = |whole: Self| whole.weight >= 2 * self.weight || whole.files > MAX_MEASURED;
        Ok(!is_far_more(Self::measure(&copy, &root.staging, is_far_more)?))
    }
}

/// The end of a cut in the journal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Position {
    epoch: u64,
    pub(super) offset: u64,
    /// The first moment of that state.
    pub(super) at: Wall,
}

impl Position {
    fn of_last_cut(ledger: &Ledger) -> Self {
        let at = ledger.cut.as_ref().map_or_else(crate::now, |cut| cut.changed_at);
        Self { epoch: ledger.epoch, offset: ledger.unapplied.end, at }
    }
}

/// Why cuts wait for a point. The default is a mass deletion alone.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Reasons {
    /// True if there is no mass deletion.
    pub(super) is_precaution: bool,
    /// True if the first of them follows a boot of the home.
    pub(super) follows_boot: bool,
    pub(super) damaged: Vec<DamagedFile>,
}

/// The last mass deletion, as the disk has it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct MassDeletion {
    before: Position,
    /// None while the state from before is not saved. No later cut is applied until then. Empty if it was given up.
    point: Option<String>,
    is_over: bool,
    has_later_writes: bool,
    /// Reset once the point is saved.
    #[serde(default)]
    reasons: Reasons,
}

/// A run of cuts that shrink the data.
#[derive(Clone, Debug)]
struct Run {
    before: Position,
    began: Instant,
    cuts: u64,
    removed: BTreeMap<VolumeName, Amount>,
    has_writes: bool,
    /// The weight by which each root has shrunk.
    shrinkage: BTreeMap<VolumeName, i64>,
    /// The start of the current [`WINDOW`], and the shrinkage until then.
    window: Instant,
    before_window: BTreeMap<VolumeName, i64>,
}

impl Run {
    /// Counts a cut. Returns true if the run ends with it, because the data has grown back or has ceased to shrink.
    fn count_cut(&mut self, written: &BTreeMap<VolumeName, u64>, is_mass: bool) -> bool {
        self.cuts += 1;
        for (root, weight) in written {
            *self.shrinkage.entry(root.clone()).or_default() -= weight.cast_signed();
        }
        // A small deletion must not keep the writes of a busy database in the journal.
        let has_regrown = match is_mass {
            true => self.shrinkage.values().all(|weight| *weight <= 0),
            false => self.shrinkage.values().sum::<i64>() <= 0,
        };

        let mut has_ceased = false;
        if self.window.elapsed() >= WINDOW {
            let least = if self.began.elapsed() < SLOW_START { 1 } else { (MASS_FILES * FILE_WEIGHT).cast_signed() };
            let before = std::mem::replace(&mut self.before_window, self.shrinkage.clone());
            has_ceased = self.shrinkage.iter().all(|(root, now)| now - before.get(root).unwrap_or(&0) < least);
            self.window = Instant::now();
        }
        self.cuts > 1 && (has_ceased || (has_regrown && !written.is_empty()))
    }
}

/// The removals and writes up to a gap.
#[derive(Debug, Default)]
pub(super) struct Counts {
    run: Option<Run>,
    written: BTreeMap<VolumeName, u64>,
}

/// The deletions in the cuts of one copy.
#[derive(Debug)]
pub(super) struct Deletions {
    file: PathBuf,
    last: Option<MassDeletion>,
    run: Option<Run>,
    /// The weight of the writes to each root since the last cut.
    written: BTreeMap<VolumeName, u64>,
    /// The removals of the runs that got a point in the last day, by their starts.
    recent: BTreeMap<Instant, BTreeMap<VolumeName, Amount>>,
    pub(super) moved: MovedFiles,
}

impl Deletions {
    pub(super) fn open(folder: &Path, ledger: &Ledger) -> Result<Self, CopyError> {
        let file = folder.join(FILE);
        let mut last: Option<MassDeletion> = match fs::read(&file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            read => read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)).at(&file)?,
        };
        // Version 0.3.0, which ignores this file, may have run since and applied the journal.
        last.take_if(|last| last.point.is_none() && last.before.epoch != ledger.epoch);
        Ok(Self {
            file,
            last,
            run: None,
            written: BTreeMap::new(),
            recent: BTreeMap::new(),
            moved: MovedFiles::default(),
        })
    }

    /// The cut that has to become a point before any later one is applied.
    pub(super) fn find_unsaved(&self) -> Option<Position> {
        self.last.as_ref().filter(|last| last.point.is_none()).map(|last| last.before)
    }

    pub(super) fn find_reasons(&self) -> Reasons {
        self.last.as_ref().map(|last| last.reasons.clone()).unwrap_or_default()
    }

    pub(super) fn find_unfinished(&self) -> Option<UnfinishedDeletion> {
        let last = self.last.as_ref().filter(|last| !last.is_over)?;
        Some(UnfinishedDeletion { point: last.point.clone()?, has_later_writes: last.has_later_writes })
    }

    pub(super) fn is_under_way(&self) -> bool {
        self.last.as_ref().is_some_and(|last| !last.is_over)
    }

    /// True if cuts should wait in the journal, because they are or may become a mass deletion without a point.
    pub(super) fn holds_cuts(&self) -> bool {
        self.find_unsaved().is_some() || (self.run.is_some() && !self.is_under_way())
    }

    /// Records that the journal is applied up to its last cut. No earlier state can be saved afterwards.
    pub(super) fn on_applied(&mut self, ledger: &Ledger) {
        if let Some(run) = &mut self.run {
            run.before = Position::of_last_cut(ledger);
        }
    }

    /// Records a removal in the coming cut.
    pub(super) fn on_removal(&mut self, root: &VolumeName, amount: Amount, ledger: &Ledger) {
        let now = Instant::now();
        let run = self.run.get_or_insert_with(|| Run {
            before: Position::of_last_cut(ledger),
            began: now,
            cuts: 0,
            removed: BTreeMap::new(),
            has_writes: false,
            window: now,
            shrinkage: BTreeMap::new(),
            before_window: BTreeMap::new(),
        });

        *run.removed.entry(root.clone()).or_default() += amount;
        *run.shrinkage.entry(root.clone()).or_default() += amount.weight.cast_signed();
    }

    /// Takes back the removal of a file that stays under another name. Its shrinkage cancels the writes to that name.
    pub(super) fn undo_removal(&mut self, root: &VolumeName, amount: Amount) {
        let Some(run) = &mut self.run else { return };
        if let Some(sum) = run.removed.get_mut(root) {
            sum.files = sum.files.saturating_sub(amount.files);
            sum.weight = sum.weight.saturating_sub(amount.weight);
        }
        if run.cuts == 0 && run.removed.values().all(|sum| sum.weight == 0) {
            self.run = None;
        }
    }

    /// Forgets the changes of a broken stream, if no cut has had a removal. The next stream brings them again.
    pub(super) fn forget_uncommitted(&mut self) {
        self.run.take_if(|run| run.cuts == 0);
        self.written.clear();
        self.moved.put_back_taken();
    }

    /// Records files or bytes that the coming cut writes.
    pub(super) fn on_write(&mut self, root: &VolumeName, files: u64, bytes: u64) {
        let weight = files * FILE_WEIGHT + bytes;
        if weight > 0 {
            *self.written.entry(root.clone()).or_default() += weight;
        }
    }

    /// Takes back writes of the coming cut, because it removes their files.
    pub(super) fn undo_write(&mut self, root: &VolumeName, weight: u64) {
        if let Some(written) = self.written.remove(root).filter(|written| *written > weight) {
            self.written.insert(root.clone(), written - weight);
        }
    }

    pub(super) fn copy_counts(&self) -> Counts {
        Counts { run: self.run.clone(), written: self.written.clone() }
    }

    /// Forgets the changes after a gap. The journal may have been applied since, so the run keeps its position.
    pub(super) fn rewind(&mut self, counts: Counts) {
        self.run = counts.run.zip(self.run.take()).map(|(at_gap, now)| Run { before: now.before, ..at_gap });
        self.written = counts.written;
    }

    /// Judges a cut before it is committed.
    pub(super) fn on_cut(&mut self, roots: &[CopiedRoot]) -> Result<(), CopyError> {
        let written = std::mem::take(&mut self.written);
        self.moved.on_cut();
        self.recent.retain(|began, _| began.elapsed() < DAY);
        let is_mass = self.is_under_way() || self.deserves_point(roots)?;
        let Some(run) = &mut self.run else { return self.update(|last| last.is_over = true) };
        run.has_writes |= !written.is_empty();
        let is_over = run.count_cut(&written, is_mass);

        if is_mass {
            self.demand_point()?;
            self.recent.extend(self.run.as_ref().map(|run| (run.began, run.removed.clone())));
            self.update(|last| {
                last.has_later_writes |= !written.is_empty();
                last.is_over = is_over;
            })?;
        }
        if is_over {
            self.run = None;
        }
        Ok(())
    }

    fn deserves_point(&self, roots: &[CopiedRoot]) -> Result<bool, CopyError> {
        for root in roots {
            let Some(removed) = self.run.as_ref().and_then(|run| run.removed.get(&root.name)) else { continue };
            let earlier = self.recent.values().filter_map(|earlier| earlier.get(&root.name));
            let similar = earlier.filter(|earlier| earlier.resembles(*removed)).count();
            if similar < DAILY_POINTS && removed.is_mass(root)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Treats the removals in the last cuts as a mass deletion, whatever their size.
    pub(super) fn demand_point(&mut self) -> Result<(), CopyError> {
        let Some(run) = self.run.as_ref().filter(|run| run.cuts > 0) else { return Ok(()) };
        if self.is_under_way() {
            return Ok(());
        }
        // A point that is still being saved serves this deletion too.
        let unsaved = self.find_unsaved();
        self.store(MassDeletion {
            before: unsaved.unwrap_or(run.before),
            point: None,
            is_over: false,
            has_later_writes: run.has_writes || unsaved.is_some(),
            reasons: Reasons { is_precaution: false, ..self.find_reasons() },
        })
    }

    /// Has the first cut of a stream wait for a point, if it follows a boot or damages files. Follows [`Self::on_cut`].
    pub(super) fn demand_precaution(
        &mut self,
        follows_boot: bool,
        damaged: Vec<DamagedFile>,
        ledger: &Ledger,
    ) -> Result<(), CopyError> {
        let is_saved = self.find_unfinished().is_some_and(|it| !it.has_later_writes && !it.point.is_empty());
        if damaged.is_empty() && (is_saved || !follows_boot) {
            return Ok(());
        }

        let reasons = Reasons { is_precaution: self.find_unsaved().is_none(), follows_boot, damaged };
        if !reasons.is_precaution {
            return self.update(|last| last.reasons = reasons);
        }
        let before = Position::of_last_cut(ledger);
        self.store(MassDeletion { before, point: None, is_over: true, has_later_writes: true, reasons })
    }

    pub(super) fn record_point(&mut self, id: String) -> Result<(), CopyError> {
        self.update(|last| {
            last.point = Some(id);
            last.reasons = Reasons::default();
        })
    }

    pub(super) fn go_on_without_point(&mut self) -> Result<(), CopyError> {
        self.record_point(String::new())
    }

    /// Forgets the deletions in a copy that is given up or replaced.
    pub(super) fn forget(&mut self) -> Result<(), CopyError> {
        ignore_missing(fs::remove_file(&self.file)).at(&self.file)?;
        self.last = None;
        self.run = None;
        self.moved = MovedFiles::default();
        Ok(())
    }

    fn update(&mut self, change: impl FnOnce(&mut MassDeletion)) -> Result<(), CopyError> {
        let Some(mut next) = self.last.clone() else { return Ok(()) };
        change(&mut next);
        if self.last.as_ref() == Some(&next) { Ok(()) } else { self.store(next) }
    }

    fn store(&mut self, deletion: MassDeletion) -> Result<(), CopyError> {
        let bytes = serde_json::to_vec(&deletion).at(&self.file)?;
        AtomicFile::new(&self.file).private().write(&bytes, Durability::New).at(&self.file)?;
        self.last = Some(deletion);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_log_with_its_lock_file_resembles_only_its_like() {
        let log = Amount { files: 2, weight: 1 << 20, truncated: (1 << 20) - FILE_WEIGHT };
        assert!(log.resembles(log));
        assert!(!log.resembles(Amount { truncated: 0, ..log }));
        assert!(!log.resembles(Amount { files: MASS_FILES, ..log }));
    }

    #[test]
    fn record_keeps_its_bytes_and_reads_those_of_the_fourth_release() {
        let released = r#"{"before":{"epoch":1,"offset":2,"at":3},"point":null,"is_over":true,"has_later_writes":true"#;
        let mut record: MassDeletion = serde_json::from_str(&format!("{released}}}")).unwrap();
        record.reasons.damaged.push(DamagedFile { root: VolumeName("v".into()), path: Path::new("a").into() });
        let added = r#","reasons":{"is_precaution":false,"follows_boot":false,"damaged":[{"root":"v","path":[97]}]}}"#;
        assert_eq!(serde_json::to_string(&record).unwrap(), [released, added].concat());
    }
}
