//! Compares the stamps of all files with the index, a slice in each cut, while the group lacks write events.
//!
//! Fanotify and the scans of `/proc` miss some writers, such as a loop device and the kernel's NFS server. Their writes
//! still change the stamp. So a cut is only as recent as the oldest comparison of any file.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::Sender;
use super::index::Copied;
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
/// A slice takes one part in this many of the time since the last slice, and `MAX_SLICE_TIME` at most.
const TIME_SHARE: u32 = 20;
const MAX_SLICE_TIME: Duration = Duration::from_secs(1);
/// The time limit applies only after this many entries, so that each slice makes progress.
const UNTIMED_ENTRIES: usize = 128;
/// The time limit for a whole pass in a cut that an update or a backup waits for.
const AWAITED_TIME: Duration = Duration::from_secs(2);
/// The sweep makes a copy look at most this old, because a lag of a minute would cost a huge tree its failover.
const MAX_AGE: Duration = Duration::from_secs(30);
/// The most files of a root that each round looks at because they have changed without an event.
const MAX_UNANNOUNCED: usize = 1_024;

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
    deadline: Instant,
    used: usize,
}

impl Allowance {
    fn is_spent(&self) -> bool {
        self.used >= self.entries || (self.used >= UNTIMED_ENTRIES && Instant::now() >= self.deadline)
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
            date -= age.min(MAX_AGE.saturating_sub(interval));
        }

        self.has_hurried = false;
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

    /// Forgets the unannounced files whose next write is sure to change their stamp, so that the sweep finds it.
    fn forget_settled_files(&mut self) {
        let may_settle = self.file_system.has_reliable_stamps();
        let is_unsettled = |copied: &Copied| may_settle && !copied.is_settled;
        self.unannounced.retain(|path| self.deferred.contains(path) || self.index.get(path).is_some_and(is_unsettled));
    }
}

impl Sender {
    /// Compares the next slice, and adds a hint for each file that has changed. Returns false if there is none.
    /// `scanned_at` is a time before the last collection of write events.
    pub(super) fn sweep(&mut self, scanned_at: Instant) -> Result<bool, CopyError> {
        self.sources.iter_mut().for_each(Source::forget_settled_files);
        let began = Instant::now();
        if self.tracker.is_none() {
            self.sweep.blind_at = began;
        }
        // Without fanotify, each round walks all entries.
        self.sweep.is_active = self.watcher.is_some() && self.sweep.covers_since() < self.sweep.blind_at;
        if !self.sweep.is_active {
            let one_pass_back = Position { pass: self.sweep.position.pass - 1, ..self.sweep.position.clone() };
            self.sweep.slices = [(one_pass_back, scanned_at)].into();
            return Ok(false);
        }

        let mut allowance = self.plan_slices(began);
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

        // The first pass lasts as long as the first copy of the data.
        if self.sweep.position.pass > 2 && self.sweep.covers_since() + MAX_AGE < began && !self.sweep.has_warned {
            self.sweep.has_warned = true;
            let path = &self.sources[0].path;
            let took = self.sweep.covers_since().elapsed();
            tracing::warn!(
                ?path,
                ?took,
                "a pass over all files is slow, so the lag can hide writes that send no event"
            );
        }
        self.hint_at_changed(changed)
    }

    fn plan_slices(&mut self, now: Instant) -> Allowance {
        if self.is_awaited && !std::mem::replace(&mut self.sweep.has_hurried, true) {
            return Allowance { entries: usize::MAX, deadline: now + AWAITED_TIME, used: 0 };
        }

        let pause = self.sweep.slices.back().map_or(PERIOD, |(_, at)| now.saturating_duration_since(*at));
        let count: usize = self.sources.iter().map(|source| source.index.count_entries()).sum();
        let due = (count as f64 * pause.div_duration_f64(PERIOD)) as usize;
        let deadline = now + (pause / TIME_SHARE).min(MAX_SLICE_TIME);
        Allowance { entries: due.max(self.min_slice), deadline, used: 0 }
    }

    /// Has the next round read these files, and records those that fanotify has not named. False if there is none.
    fn hint_at_changed(&mut self, changed: Vec<(usize, PathBuf)>) -> Result<bool, CopyError> {
        if changed.is_empty() {
            return Ok(false);
        }

        let roots: Vec<Entry> = self.sources.iter().map(Source::open).collect::<Result<_, _>>()?;
        distribute(self.drain_events(&roots), &mut self.sources);
        for (root, path) in changed {
            let source = &mut self.sources[root];
            if !source.hints.contains_key(&path) && source.unannounced.len() < MAX_UNANNOUNCED {
                source.unannounced.insert(path.clone());
            }
            source.add_hint(path, Hint::Touched);
        }
        Ok(true)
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
}
