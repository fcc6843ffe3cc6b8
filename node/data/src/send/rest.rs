//! Proves by the times of files that no write began during a round. That needs no write events, but a longer pause of
//! the writers than a [gap](super::gaps) does.
//!
//! The round looks at each entry that has had an event or is open for writing. A change that begins later gives its
//! entry a later time, and a change that began earlier holds a lock for which the round waits. So if no such entry has
//! a later time afterwards, the round has read what it would have read in a freeze. A [halt](super::halt) uses such a
//! round too, but its evidence is the scheduler's accounts instead of the times of files.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use super::Sender;
use super::gaps::Tracker;
use super::halt::RunTimes;
use super::index::{Inode, inode_of};
use super::open_files::Access;
use super::round::{Pace, distribute};
use super::source::Source;
use super::unseen::Unseen;
use super::watcher::{Hint, Watcher};
use super::writers::wait_for_calls;
use crate::blocks::Block;
use crate::error::{AtPath as _, CopyError};
use crate::tree::{Entry, changed_at, stamp_of, walk};

/// A search for a rest or a halt begins no further round after this time.
const SEARCH: Duration = Duration::from_millis(250);
const TICK_POLL: Duration = Duration::from_micros(500);

/// A moment on the clock that gives files their times. That clock advances every 1 to 10 ms.
#[derive(Clone, Copy)]
pub(super) struct Tick(SystemTime);

impl Tick {
    pub(super) fn now() -> Self {
        Self(SystemTime::UNIX_EPOCH + super::read_clock(libc::CLOCK_REALTIME_COARSE))
    }

    /// Returns the first tick that is later than each change so far.
    pub(super) fn wait_for_next() -> Self {
        let began = SystemTime::now();
        while Self::now().0 <= began && began <= SystemTime::now() {
            std::thread::sleep(TICK_POLL);
        }
        Self::now()
    }

    /// True if an entry has surely not changed since this tick.
    pub(super) fn follows(self, entry: &Entry) -> bool {
        // An ext4 with small inodes keeps whole seconds.
        let precision = Duration::from_secs((entry.metadata.ctime_nsec() == 0).into());
        // A time in the future is from before the clock was set back.
        changed_at(entry) + precision < self.0 || changed_at(entry) > SystemTime::now()
    }
}

/// The evidence that the containers have changed nothing during a round.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Witness {
    /// The stamps and the write events of the files.
    Files,
    /// The processor time of the threads.
    Scheduler,
}

/// A round during which none of its entries has changed.
pub(super) struct Rest {
    pub(super) witness: Witness,
    /// The small mapped files, with their blocks from before the round.
    mapped: BTreeMap<Unseen, Vec<Block>>,
    /// The entries that the round has looked at. None if the round has covered each file that is being closed.
    inspected: Option<BTreeSet<Inode>>,
}

impl Source {
    /// True if an entry is as it was last read, and has not changed since `since`. An entry that is gone from both the
    /// original and the index counts as rested, because its removal shows in the time of its folder.
    pub(super) fn has_rested(&mut self, root: &Entry, path: &Path, since: Tick) -> Result<bool, CopyError> {
        let Some(entry) = root.find(path, &self.path)? else { return Ok(self.index.get(path).is_none()) };
        let entry = self.wait_for_lock(&entry).and_then(|()| entry.open(Path::new(""))).at(&self.path.join(path))?;
        if !entry.metadata.is_file() || self.is_further_name(path) {
            return Ok(since.follows(&entry));
        }
        // A write that began before `since` can report further ranges.
        if let Some(followed) = self.followed.get_mut(path) {
            followed.collect();
            if followed.has_unread() {
                return Ok(false);
            }
        }
        let read = self.clones.get(path).map(|clone| clone.stamp).or_else(|| Some(self.index.get(path)?.stamp));
        Ok(since.follows(&entry) && read == Some(stamp_of(&entry)))
    }

    /// True if the entries that a round has looked at have not changed since `since`. A walk has looked at all.
    fn has_round_rested(&mut self, since: Tick, has_walked: bool) -> Result<bool, CopyError> {
        let root = self.open()?;
        let mut has_rested = true;
        if has_walked {
            walk(&root, &self.path, |_, entry| {
                has_rested &= since.follows(entry);
                Ok(())
            })?;
        }
        for path in self.list_visited() {
            has_rested = has_rested && self.has_rested(&root, &path, since)?;
        }
        Ok(has_rested)
    }

    /// Forgets the events of files that have no name, such as clones in the root. Fanotify calls those `#INODE`.
    fn drop_hints_of_clones(&mut self, root: &Entry) -> Result<(), CopyError> {
        let written = self.hints.iter().filter(|(_, hint)| **hint <= Hint::Written).map(|(path, _)| path);
        for path in written.filter(|path| path.to_string_lossy().starts_with('#')).cloned().collect::<Vec<_>>() {
            if self.index.get(&path).is_none() && root.find(&path, &self.path)?.is_none() {
                self.hints.remove(&path);
            }
        }
        Ok(())
    }

    /// The inode of a file of the copy, unless its stamp proves that nothing has written to it since it was read.
    fn find_changed(&self, root: &Entry, path: &Path) -> Result<Option<Inode>, CopyError> {
        let Some(copied) = self.index.get(path) else { return Ok(None) };
        let is_same = |file: Entry| inode_of(file.identity()) == copied.inode && stamp_of(&file) == copied.stamp;
        let is_unchanged = copied.is_settled && root.find(path, &self.path)?.is_some_and(is_same);
        Ok((!is_unchanged).then_some(copied.inode))
    }
}

impl Sender {
    /// Waits for a pause of the writes, and makes a round in it. None if the writers disturb each round.
    pub(super) fn seek_rest(&mut self, deadline: Instant, uses_clones: bool) -> Result<Option<Rest>, CopyError> {
        let last_start = deadline.min(Instant::now() + SEARCH);
        while Instant::now() < last_start {
            let roots = self.wait_for_visited()?;
            distribute(self.drain_events(&roots), &mut self.sources);
            let Some(mapped) = self.hash_mappings()? else { return Ok(None) };
            let since = Tick::wait_for_next();
            if self.watcher.as_ref().is_some_and(Watcher::has_events) || self.hash_mappings()?.as_ref() != Some(&mapped)
            {
                continue;
            }

            let began = (SystemTime::now(), Instant::now());
            let knows_all_files = self.hint_at_open_files()?;
            if !self.run_round(Pace::Held(deadline), uses_clones)? {
                return Ok(None);
            }

            if self.has_round_rested(since, self.watcher.is_none())?
                && !has_clock_gone_back(began)
                && self.list_mappings()?.is_some_and(|files| files.iter().all(|file| mapped.contains_key(file)))
            {
                let inspected = (!knows_all_files).then(|| self.list_inspected());
                return Ok(Some(Rest { witness: Witness::Files, mapped, inspected }));
            }
        }
        Ok(None)
    }

    /// Waits until no thread of the writers runs, and makes a round then. `None` if a thread runs during each round.
    pub(super) fn seek_halt(&mut self, deadline: Instant, uses_clones: bool) -> Result<Option<Rest>, CopyError> {
        let last_start = deadline.min(Instant::now() + SEARCH);
        while Instant::now() < last_start {
            let roots = self.wait_for_visited()?;
            distribute(self.drain_events(&roots), &mut self.sources);
            let times = RunTimes::read(&self.list_halted());
            // A throttled thread looks like a running one, until a tick has passed.
            if !times.are_asleep() {
                Tick::wait_for_next();
                if RunTimes::read(&self.list_halted()) != times {
                    continue;
                }
            }

            let knows_all_files = self.hint_at_open_files()?;
            if !self.run_round(Pace::Halted(deadline), uses_clones)? {
                return Ok(None);
            }

            if self.has_halted(&times)? {
                let inspected = (!knows_all_files).then(|| self.list_inspected());
                return Ok(Some(Rest { witness: Witness::Scheduler, mapped: BTreeMap::new(), inspected }));
            }
        }
        Ok(None)
    }

    fn has_halted(&mut self, times: &RunTimes) -> Result<bool, CopyError> {
        #[cfg(test)]
        if self.omission == Some(super::Omission::RunTimes) {
            return self.has_no_events();
        }
        Ok(times.have_stood_still() && times.covers(&self.list_halted()) && self.has_no_events()?)
    }

    /// The processes that must not run during a halt. Processes outside the containers may, if stamps are reliable.
    fn list_halted(&mut self) -> Vec<u32> {
        if self.has_reliable_stamps() { self.writers.list_running() } else { self.list_running() }
    }

    pub(super) fn has_reliable_stamps(&self) -> bool {
        self.sources.iter().all(|source| source.file_system.has_reliable_stamps())
    }

    /// Has the next round look at each file that can change without an event. Returns false if a file that a writer is
    /// closing may be missing.
    fn hint_at_open_files(&mut self) -> Result<bool, CopyError> {
        self.closings = Some(Vec::new());
        self.scan_open_files()?;
        self.held = self.open_files.clone();
        let recent = self.list_recent_files()?;
        for source in &mut self.sources {
            source.discard_clones();
            for followed in source.followed.values_mut() {
                followed.read_again_if_in_doubt();
            }
            for (path, _) in recent.iter().flat_map(|recent| source.index.find(recent)).collect::<Vec<_>>() {
                source.add_hint(path, Hint::Touched);
            }
        }
        // Without fanotify, each round walks all entries.
        Ok(recent.is_some() || self.watcher.is_none())
    }

    fn list_inspected(&self) -> BTreeSet<Inode> {
        let visited = self.sources.iter().flat_map(|it| it.visited.iter().filter_map(|path| it.index.get(path)));
        visited.map(|copied| copied.inode).collect()
    }

    fn has_round_rested(&mut self, since: Tick, has_walked: bool) -> Result<bool, CopyError> {
        #[cfg(test)]
        if self.omission == Some(super::Omission::SecondLook) {
            return Ok(true);
        }
        for source in &mut self.sources {
            if !source.has_round_rested(since, has_walked)? {
                return Ok(false);
            }
        }

        // After `mprotect`, a write to a dirty page leaves the stamp alone.
        let mapped = self.tracker.as_mut().map(Tracker::collect_events).unwrap_or_default();
        if !self.sort_unseen(&mapped)?.large.is_empty() {
            return Ok(false);
        }
        self.has_no_events()
    }

    /// True if fanotify has reported no change since the last round.
    fn has_no_events(&mut self) -> Result<bool, CopyError> {
        if self.watcher.as_ref().is_some_and(Watcher::has_events) {
            let roots: Vec<Entry> = self.sources.iter().map(Source::open).collect::<Result<_, _>>()?;
            distribute(self.drain_events(&roots), &mut self.sources);
            for (source, root) in self.sources.iter_mut().zip(&roots) {
                source.drop_hints_of_clones(root)?;
            }
        }
        Ok(!self.sources.iter().any(Source::has_work))
    }

    /// The files that running writers can change through a mapping. `None` if a writable mapping is too large to hash.
    fn list_mappings(&mut self) -> Result<Option<Vec<Unseen>>, CopyError> {
        let mut files = self.sort_unseen(&self.open_files.list_from(Access::Mapped))?;
        files.small.extend(self.sort_unseen(&self.open_files.mapped_read_only.clone())?.small);
        Ok(files.large.is_empty().then_some(files.small))
    }

    fn hash_mappings(&mut self) -> Result<Option<BTreeMap<Unseen, Vec<Block>>>, CopyError> {
        let Some(files) = self.list_mappings()? else { return Ok(None) };
        let hash = |file: Unseen| self.sources[file.root].hash_file(&file.path, self.block_size).map(|it| (file, it));
        files.into_iter().map(hash).collect::<Result<_, _>>().map(Some)
    }

    /// True if the round has sent each small mapped file as it was before the round.
    /// The clones must have been sent.
    pub(super) fn have_mappings_rested(&mut self, rest: &Rest) -> bool {
        let mut have_rested = true;
        for (Unseen { root, path, .. }, blocks) in &rest.mapped {
            if !self.sources[*root].has_copied(path, blocks) {
                self.sources[*root].read_again(path);
                have_rested = false;
            }
        }
        have_rested
    }

    /// True if the round may have missed a file that was written without an event, by libaio or through a mapping.
    ///
    /// A file leaves `/proc` before it sends the event of its closing, and a throttled writer can stop in between. A
    /// scan also misses a process that forks and exits. So this looks again, once the writers have run on.
    pub(super) fn has_overlooked_writer(&mut self, rest: &Rest) -> Result<bool, CopyError> {
        let Some(inspected) = &rest.inspected else { return Ok(false) };
        self.scan_open_files()?;
        if !wait_for_calls(&self.list_running()) {
            return Ok(true);
        }
        let roots: Vec<Entry> = self.sources.iter().map(Source::open).collect::<Result<_, _>>()?;
        let Some(events) = self.drain_events(&roots).filter(|events| !events.has_overflowed) else {
            distribute(None, &mut self.sources);
            return Ok(true);
        };

        let mut candidates = Vec::from_iter(events.closed.iter().map(|(root, path, _)| (*root, path.clone())));
        let written = events.files.iter().filter(|(_, hint)| **hint == Hint::Written).map(|(inode, _)| inode);
        let inodes: BTreeSet<Inode> = written.chain(self.open_files.access.keys()).copied().collect();
        distribute(Some(events), &mut self.sources);
        for source in &mut self.sources {
            let found = source.index.find(&(&inodes - inspected));
            candidates.extend(found.into_iter().map(|(path, _)| (source.number, path)));
        }

        for (root, path) in candidates {
            if let Some(inode) = self.sources[root].find_changed(&roots[root], &path)?
                && !inspected.contains(&inode)
            {
                self.has_overlooked = true;
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// True if the time of day has advanced less than the time that has passed. A new change could then look old.
fn has_clock_gone_back((wall, instant): (SystemTime, Instant)) -> bool {
    let passed = instant.elapsed();
    !wall.elapsed().is_ok_and(|advanced| advanced >= passed)
}
