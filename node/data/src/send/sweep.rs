//! Compares the stamps of all files with the index, a slice in each cut, while the group lacks write events.
//!
//! Fanotify and the scans of `/proc` miss some writers, such as a loop device and the kernel's NFS server. Their writes
//! still change the stamp. So a cut is only as recent as the oldest comparison of any file.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use super::Sender;
use super::open_files::OpenFiles;
use super::rest::Tick;
use super::round::distribute;
use super::source::Source;
use super::watcher::Hint;
use crate::error::CopyError;
use crate::tree::Entry;
use crate::wire::Shape;

/// Each slice compares this many entries, or more if a pass would otherwise take longer than `PERIOD`.
pub(super) const MIN_SLICE: usize = 4_096;
const PERIOD: Duration = Duration::from_secs(15);
/// The slices of all large groups of a host together take one part in this many of the time.
const TIME_SHARE: u32 = 20;
/// The part of the time for a group in which the sweep has found a write.
const SILENT_WRITER_TIME_SHARE: u32 = 4;
/// The longest time by which a slice delays its cut.
const MAX_SLICE_TIME: Duration = Duration::from_secs(1);
/// The time limit applies only after this many entries, so that each slice makes progress.
const UNTIMED_ENTRIES: usize = 128;
/// The time limit for a whole pass in a cut that an update or a backup waits for.
const AWAITED_TIME: Duration = Duration::from_secs(2);
/// Until the sweep finds a write, it makes a copy look at most this old. Most huge trees have no writer that needs it,
/// and a lag of a minute would cost them their failover.
const MAX_AGE: Duration = Duration::from_secs(30);
/// The most files of a root that each round looks at because they have changed without an event.
const MAX_UNANNOUNCED: usize = 1_024;

/// Each sweep that needs several slices for a pass holds a clone, so the clones count the sweeps that share the time.
static LARGE_SWEEPS: LazyLock<Arc<()>> = LazyLock::new(Arc::default);

/// The entry after which a slice begins. Positions are ordered as the sweep reaches them.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    pass: u64,
    root: usize,
    folder: PathBuf,
    name: OsString,
}

/// The limits of the slices of one cut.
struct Allowance {
    entries: usize,
    deadline: Option<Instant>,
    used: usize,
}

impl Allowance {
    fn is_spent(&self) -> bool {
        self.used >= self.entries
            || (self.used >= UNTIMED_ENTRIES && self.deadline.is_some_and(|at| at <= Instant::now()))
    }
}

/// The progress of the passes over all files of a group.
pub(super) struct Sweep {
    position: Position,
    /// The start and the time of each slice that is still the latest for some file, oldest first. It is never empty.
    slices: VecDeque<(Position, Instant)>,
    /// The last time at which the group lacked write events. The sweep ends once it has compared each file since then.
    pub(super) blind_at: Instant,
    /// True if the present cut depends on the sweep.
    is_active: bool,
    /// True if an attempt at the awaited cut has had the time for a whole pass. Further attempts get usual slices.
    has_hurried: bool,
    has_warned: bool,
    /// True if the changes since the last cut may include one that only the sweep has found.
    has_unannounced_change: bool,
    /// True once the sweep has found a change without an event in this stream.
    has_silent_writer: bool,
    /// A clone of `LARGE_SWEEPS`, while this sweep is one of them.
    time_share: Option<Arc<()>>,
    /// The moment of the last cut.
    cut_at: Instant,
    /// The time that the last cut counts as.
    cut_date: Instant,
}

impl Sweep {
    /// Counts the first round of a stream, which walks all entries, as the first pass.
    pub(super) fn new(now: Instant) -> Self {
        Self {
            position: Position { pass: 1, ..Position::default() },
            slices: [(Position::default(), now)].into(),
            blind_at: now,
            is_active: false,
            has_hurried: false,
            has_warned: false,
            has_unannounced_change: false,
            has_silent_writer: false,
            time_share: None,
            cut_at: now,
            cut_date: now,
        }
    }

    /// The time since which each file has been compared.
    fn covers_since(&self) -> Instant {
        self.slices[0].1
    }

    /// Records a slice that has begun at `began`, and has compared the files up to `end`.
    fn advance(&mut self, end: Position, began: Instant) {
        let one_pass_back = Position { pass: end.pass - 1, ..end.clone() };
        let start = std::mem::replace(&mut self.position, end);
        self.slices.push_back((start, began));
        while self.slices.get(1).is_some_and(|(start, _)| *start <= one_pass_back) {
            self.slices.pop_front();
        }
    }

    /// Records a cut, and returns the time before which it has all writes. An awaited cut keeps its moment, because
    /// an update or a backup of a huge tree would otherwise wait in vain.
    pub(super) fn date_cut(&mut self, moment: Instant, is_awaited: bool) -> Instant {
        let mut date = moment;
        if self.is_active && !is_awaited {
            // The copy ages until the next cut, which probably takes as long as this one.
            let interval = moment.saturating_duration_since(self.cut_at);
            let age = moment.saturating_duration_since(self.covers_since().max(self.cut_date));
            date -= if self.has_silent_writer { age } else { age.min(MAX_AGE.saturating_sub(interval)) };
        }

        self.has_hurried = false;
        self.has_unannounced_change = false;
        self.cut_at = moment;
        self.cut_date = date;
        date
    }
}

impl Source {
    /// Compares the files after `position`, and moves it. Returns those with a new stamp, except the open files, which
    /// each round looks at.
    fn sweep(
        &self,
        position: &mut Position,
        allowance: &mut Allowance,
        open_files: &OpenFiles,
    ) -> Result<Vec<PathBuf>, CopyError> {
        let root = self.open()?;
        let mut changed = Vec::new();
        let start = position.clone();
        for (path, entries) in self.index.list_folders_after(&start.folder, &start.name) {
            // Fanotify reports a folder that is gone.
            let Some(folder) = root.find(path, &self.path)? else { continue };
            for (name, copied) in entries {
                // A file whose stamp cannot be read counts as changed, so that the next round reports the error.
                if copied.shape == Shape::File
                    && !open_files.access.contains_key(&copied.inode)
                    && !folder.read_stamp(name).is_ok_and(|stamp| stamp == copied.stamp)
                {
                    changed.push(path.join(name));
                }

                allowance.used += 1;
                if allowance.is_spent() {
                    position.folder = path.to_owned();
                    position.name = name.to_owned();
                    return Ok(changed);
                }
            }
        }
        *position = Position { pass: start.pass, root: start.root + 1, ..Position::default() };
        Ok(changed)
    }

    /// Forgets each unannounced file whose next write is sure to change its stamp, or whose writer a scan has found.
    fn forget_settled_files(&mut self, open_files: &OpenFiles) {
        let may_settle = self.file_system.has_reliable_stamps();
        self.unannounced.retain(|path| {
            let Some(copied) = self.index.get(path) else { return false };
            let is_unsettled = self.deferred.contains(path) || (may_settle && !copied.is_settled);
            is_unsettled && !open_files.access.contains_key(&copied.inode)
        });
    }
}

impl Sender {
    /// Compares the next slice, and adds a hint for each file that has changed. Returns false if there is none.
    /// `scanned_at` is a time before the last collection of write events.
    pub(super) fn sweep(&mut self, scanned_at: Instant) -> Result<bool, CopyError> {
        for source in &mut self.sources {
            self.sweep.has_unannounced_change |= !source.unannounced.is_empty();
            source.forget_settled_files(&self.open_files);
        }

        let began = Instant::now();
        if self.tracker.is_none() {
            self.sweep.blind_at = began;
        }
        // Without fanotify, each round walks all entries.
        self.sweep.is_active = self.watcher.is_some() && self.sweep.covers_since() < self.sweep.blind_at;
        if !self.sweep.is_active {
            let one_pass_back = Position { pass: self.sweep.position.pass - 1, ..self.sweep.position.clone() };
            self.sweep.slices = [(one_pass_back, scanned_at)].into();
            self.sweep.time_share = None;
            return Ok(false);
        }

        let allowance = self.plan_slices(began);
        let changed = self.compare_stamps(allowance, began)?;

        // The first pass lasts as long as the first copy of the data.
        let is_slow = self.sweep.position.pass > 2 && self.sweep.covers_since() + MAX_AGE < began;
        if is_slow && !self.sweep.has_silent_writer && !self.sweep.has_warned {
            self.sweep.has_warned = true;
            let path = &self.sources[0].path;
            let took = self.sweep.covers_since().elapsed();
            tracing::warn!(
                ?path,
                ?took,
                "a pass over all files is slow, so the lag can hide writes that send no event"
            );
        }

        let has_changed = !changed.is_empty();
        self.hint_at_changed(changed)?;
        Ok(has_changed)
    }

    /// True if a cut with a proof needs [`Self::confirm_by_sweep`].
    pub(super) const fn needs_whole_pass(&self) -> bool {
        self.sweep.is_active && self.sweep.has_unannounced_change
    }

    /// Compares all files after the proof of a cut. Returns false if another one has changed without an event, because
    /// the cut may then have a writer's later change and lack its earlier one.
    pub(super) fn confirm_by_sweep(&mut self) -> Result<bool, CopyError> {
        let allowance = Allowance { entries: usize::MAX, deadline: None, used: 0 };
        self.sweep.position = Position { pass: self.sweep.position.pass + 1, ..Position::default() };
        let changed = self.compare_stamps(allowance, Instant::now())?;
        Ok(!self.hint_at_changed(changed)?)
    }

    /// Continues the sweep until the allowance is spent, or each file has been compared since `began`. Returns the
    /// changed files, each with its root.
    fn compare_stamps(&mut self, mut allowance: Allowance, began: Instant) -> Result<Vec<(usize, PathBuf)>, CopyError> {
        let mut changed = Vec::new();
        while !allowance.is_spent() && self.sweep.covers_since() < began {
            let mut position = self.sweep.position.clone();
            let source = &self.sources[position.root];
            let paths = source.sweep(&mut position, &mut allowance, &self.open_files)?;
            changed.extend(paths.into_iter().filter(|it| !source.deferred.contains(it)).map(|it| (source.number, it)));
            if position.root == self.sources.len() {
                position = Position { pass: position.pass + 1, ..Position::default() };
            }
            self.sweep.advance(position, began);
        }
        Ok(changed)
    }

    fn plan_slices(&mut self, now: Instant) -> Allowance {
        if self.is_awaited && !std::mem::replace(&mut self.sweep.has_hurried, true) {
            return Allowance { entries: usize::MAX, deadline: Some(now + AWAITED_TIME), used: 0 };
        }

        let pause = self.sweep.slices.back().map_or(PERIOD, |(_, at)| now.saturating_duration_since(*at));
        let count: usize = self.sources.iter().map(|source| source.index.count_entries()).sum();
        let due = (count as f64 * pause.div_duration_f64(PERIOD)) as usize;
        self.sweep.time_share = (count > MIN_SLICE).then(|| Arc::clone(&LARGE_SWEEPS));
        let sharers = self.sweep.time_share.as_ref().map_or(1, |share| Arc::strong_count(share) as u32 - 1);
        let share = if self.sweep.has_silent_writer { SILENT_WRITER_TIME_SHARE } else { TIME_SHARE };
        let deadline = Some(now + (pause / (share * sharers)).min(MAX_SLICE_TIME));
        Allowance { entries: due.max(self.min_slice), deadline, used: 0 }
    }

    /// Has the next round read these files, and records those that fanotify has not named as unannounced.
    /// Returns true if one of them was not unannounced before.
    fn hint_at_changed(&mut self, changed: Vec<(usize, PathBuf)>) -> Result<bool, CopyError> {
        if changed.is_empty() {
            return Ok(false);
        }

        let roots: Vec<Entry> = self.sources.iter().map(Source::open).collect::<Result<_, _>>()?;
        distribute(self.drain_events(&roots), &mut self.sources);
        let mut has_found = false;
        for (root, path) in changed {
            let source = &mut self.sources[root];
            let is_replaced = |folder: &Path| source.hints.get(folder).is_some_and(|hint| *hint > Hint::Touched);
            let is_announced = source.hints.contains_key(&path) || path.ancestors().any(is_replaced);
            if !is_announced && !source.unannounced.contains(&path) {
                has_found = true;
                if source.unannounced.len() < MAX_UNANNOUNCED {
                    source.unannounced.insert(path.clone());
                }
            }
            source.add_hint(path, Hint::Touched);
        }
        self.sweep.has_unannounced_change |= has_found;
        self.sweep.has_silent_writer |= has_found;
        Ok(has_found)
    }

    /// A file that has lately changed without an event.
    pub(super) fn find_unannounced_file(&self) -> Option<PathBuf> {
        self.sources.iter().find_map(|source| Some(source.path.join(source.unannounced.first()?)))
    }

    /// True if no unannounced file has changed since the last round has read it. No hold restrains their writers.
    pub(super) fn have_unannounced_files_rested(&mut self) -> Result<bool, CopyError> {
        let mut have_rested = true;
        for source in self.sources.iter_mut().filter(|source| !source.unannounced.is_empty()) {
            let root = source.open()?;
            let since = Tick::wait_for_next();
            for path in source.unannounced.clone() {
                have_rested &= source.has_rested(&root, &path, since)?;
            }
        }
        Ok(have_rested)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn cut_is_as_old_as_the_oldest_slice_that_is_not_repeated() {
        let start = Instant::now();
        let mut sweep = Sweep { is_active: true, ..Sweep::new(start) };
        // Each slice has its end, its second, and the second that the cut after it counts as.
        let slices = [(1, "h", 1, 0), (1, "p", 2, 0), (2, "", 3, 1), (2, "g", 4, 1), (2, "q", 5, 3)];
        for (pass, name, second, date) in slices {
            let now = start + second * SECOND;
            sweep.advance(Position { pass, name: name.into(), ..Position::default() }, now);
            assert_eq!(sweep.date_cut(now, false), start + date * SECOND, "second {second}");
        }
    }

    #[test]
    fn slow_pass_keeps_the_lag_within_its_limit_until_the_next_cut() {
        let start = Instant::now();
        let mut sweep = Sweep { is_active: true, ..Sweep::new(start) };
        let interval = 10 * SECOND;
        let dates: Vec<Instant> = (1..=10).map(|cut| sweep.date_cut(start + cut * interval, false)).collect();
        assert_eq!(start + 11 * interval - dates[9], MAX_AGE);
    }

    #[test]
    fn slow_pass_counts_in_full_beside_a_silent_writer() {
        let start = Instant::now();
        let mut sweep = Sweep { is_active: true, has_silent_writer: true, ..Sweep::new(start) };
        for cut in 1..=10 {
            assert_eq!(sweep.date_cut(start + cut * 10 * SECOND, false), start);
        }
    }
}
