//! Sends each write between two cuts at once, and tells the receiver where its journal may end.
//!
//! At a *gap*, no event waits, although the sender has waited for the lock of each entry that it has read. So it has
//! sent each call that has returned, and no part of one that holds a lock. That is only true while each write has an
//! event. In doubt the tail stops, and the next cut decides again.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};
use rustix::io::Errno;

use super::Sender;
use super::index::{Inode, inode_of};
use super::open_files::{Access, OpenFiles};
use super::round::{Round, distribute};
use super::source::Source;
use super::watcher::{Hint, Watcher};
use crate::error::{AtPath as _, CopyError};
use crate::tree::{Entry, stamp_of};
use crate::wire::Command;
use crate::write_events::{DiskWatch, Unavailable, wait_for_lock};

/// The mean time between two attempts at a gap, at least. Unused time adds up for `SAVED_UP`.
const GAP_INTERVAL: Duration = Duration::from_millis(5);
const SAVED_UP: Duration = Duration::from_millis(100);
/// The attempts take one part in this many of a core, at most.
const CORE_SHARE: u32 = 10;
/// The longest pause after one attempt. A long one has sent a large file, which a cut would have had to send too.
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// An attempt begins no further round after this many, or after this time.
const MAX_ROUNDS: u32 = 8;
const MAX_ATTEMPT: Duration = Duration::from_millis(50);

/// A lasting reason why a group has no tail.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("its home's file system is not ext4 or XFS")]
    FileSystem,
    #[error("its home has no write events: {0}")]
    NoWriteEvents(Unavailable),
    #[error("a check has found a write that the kernel did not report")]
    Distrusted,
    #[error("its home watches no folder of it")]
    Unwatched,
    #[error("{0:?} is mapped for writing")]
    Mapped(PathBuf),
    #[error("{0:?} is open for direct I/O, and Linux is older than 6.4")]
    Direct(PathBuf),
}

/// A step that a test leaves out, to show that the exact model notices.
#[cfg(test)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Omission {
    SecondLook,
    WriteEvents,
    Mappings,
}

/// The state of a group that has write events for all its files.
#[derive(Debug)]
pub(super) struct Tail {
    watch: DiskWatch,
    /// True from a cut until the first doubt.
    is_running: bool,
    /// True if events may be missing since the last scan of the open files.
    has_lost_events: bool,
    /// True if the last cut has had changes.
    is_busy: bool,
    /// True if the last attempt has found no gap.
    is_behind: bool,
    /// The files on this host that have write events, and no hints for them yet.
    written: BTreeSet<Inode>,
    /// The files on this host that can change without an event, by the last scan and the events since.
    unseen: BTreeSet<Inode>,
    /// `unseen` before the last scan, unless that was in a freeze. A scan can miss a process that forks and exits.
    earlier_unseen: BTreeSet<Inode>,
    /// The part of `unseen` that can change without a new stamp too.
    mapped: BTreeSet<Inode>,
    /// The sender's backlog at the last gap or cut.
    backlog: u64,
    /// The time by which the attempts so far are within their limits.
    paid_until: Instant,
}

impl Tail {
    fn new(watch: DiskWatch) -> Self {
        Self {
            watch,
            is_running: false,
            has_lost_events: true,
            is_busy: false,
            is_behind: false,
            written: BTreeSet::new(),
            unseen: BTreeSet::new(),
            earlier_unseen: BTreeSet::new(),
            mapped: BTreeSet::new(),
            backlog: 0,
            paid_until: Instant::now(),
        }
    }

    pub(super) fn collect_events(&mut self) {
        let activity = self.watch.take();
        self.has_lost_events |= activity.is_incomplete;
        self.written.extend(activity.written.into_iter().map(inode_of));
        self.mapped.extend(activity.unseen.iter().copied().map(inode_of));
        self.unseen.extend(activity.unseen.into_iter().map(inode_of));
    }

    /// Starts again from a scan of the open files. [`Self::collect_events`] must come right before that scan.
    pub(super) fn on_scan(&mut self, open_files: &OpenFiles, is_frozen: bool, sources: &mut [Source]) {
        let least_unseen = if self.watch.sees_direct_writes() { Access::Mapped } else { Access::Direct };
        self.earlier_unseen = std::mem::replace(&mut self.unseen, open_files.list_from(least_unseen));
        if std::mem::take(&mut self.has_lost_events) {
            // A lost event may belong to a write that is still in progress, or to an `mprotect`.
            self.written.extend(open_files.access.keys());
            self.mapped.extend(&open_files.mapped_read_only);
        }

        // The cut has no other hint of a write through a mapping that is read-only by now.
        let mapped = std::mem::replace(&mut self.mapped, open_files.list_from(Access::Mapped));
        for source in sources.iter_mut() {
            for (path, _) in source.index.find(&mapped) {
                source.add_hint(path, Hint::Written);
            }
        }

        // Fanotify misses a write through a name outside the roots.
        let written = std::mem::take(&mut self.written);
        for source in sources {
            for (path, inode) in source.index.find(&written) {
                source.add_hint(path, Hint::Touched);
                self.written.insert(inode);
            }
        }
        if is_frozen {
            self.earlier_unseen.clear();
            self.written.clear();
        }
    }
}

impl Source {
    /// True for SQLite's index of its log, which SQLite rebuilds when it opens the database.
    fn is_sqlite_index(&self, path: &Path) -> bool {
        let database = path.to_str().and_then(|path| path.strip_suffix("-shm"));
        database.is_some_and(|database| self.index.get(format!("{database}-wal").as_ref()).is_some())
    }

    /// Finds one of these files whose content matters.
    fn find_unseen(&mut self, unseen: &BTreeSet<Inode>) -> Option<(PathBuf, Inode)> {
        let (path, inode) = self.index.find(unseen).into_iter().find(|(path, _)| !self.is_sqlite_index(path))?;
        Some((self.path.join(path).components().collect(), inode))
    }

    /// Waits for the calls that were changing the visited entries. Each sends an event before it releases its lock.
    fn wait_for_visited(&mut self, root: &Entry) -> Result<(), CopyError> {
        let visited = std::mem::take(&mut self.visited);
        let paths: BTreeSet<&Path> = visited.iter().flat_map(|path| path.ancestors()).collect();
        // A folder comes after its entries, because a rename in it can mislead the search for them.
        for path in paths.into_iter().rev() {
            if let Some(entry) = root.find(path, &self.path)? {
                wait_for_lock(&entry).at(&self.path.join(path))?;
            }
        }
        Ok(())
    }
}

/// The processor time of this thread.
fn read_thread_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer outlives the call.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

impl Sender {
    /// True if [`Self::send_tail`] can send writes before the next cut.
    #[must_use]
    pub fn has_tail(&self) -> bool {
        self.tail.as_ref().is_some_and(|tail| tail.is_running)
    }

    pub(super) fn has_busy_tail(&self) -> bool {
        self.tail.as_ref().is_some_and(|tail| tail.is_running && tail.is_busy)
    }

    /// Sends each write at once. Returns at `until`, at [`super::Progress::wake`], or when the tail stops.
    ///
    /// # Errors
    /// A file cannot be read, or the receiver fails.
    pub fn send_tail(&mut self, until: Instant) -> Result<(), CopyError> {
        while self.wait_for_write(until).map_err(CopyError::Writers)? {
            let began = Instant::now();
            let used = read_thread_time();
            self.seek_gap().map_err(|error| self.give_up(error))?;
            let price = ((read_thread_time() - used) * CORE_SHARE).clamp(GAP_INTERVAL, MAX_PAUSE);
            if let Some(tail) = &mut self.tail {
                tail.paid_until = tail.paid_until.max(began) + price;
            }
        }
        Ok(())
    }

    /// Returns true once an attempt at a gap is due and within the limits.
    fn wait_for_write(&self, until: Instant) -> io::Result<bool> {
        let Some(tail) = self.tail.as_ref().filter(|tail| tail.is_running) else { return Ok(false) };
        let Some(waker) = self.progress.waker.get() else {
            // The caller has to look for requests once more, because none could wake this thread so far.
            let _is_first = self.progress.waker.set(eventfd(0, EventfdFlags::CLOEXEC)?);
            return Ok(false);
        };
        while let Some(left) = until.checked_duration_since(Instant::now()) {
            let pause = tail.paid_until.saturating_duration_since(Instant::now() + SAVED_UP);
            if pause.is_zero() && tail.is_behind {
                return Ok(true);
            }
            let mut files = vec![waker.as_fd()];
            let mut timeout = left.min(pause);
            if pause.is_zero() {
                files.extend(self.watcher.iter().flat_map(Watcher::list_queues));
                timeout = left;
            }

            let mut polled: Vec<_> = files.iter().map(|file| PollFd::new(file, PollFlags::IN)).collect();
            match poll(&mut polled, Some(&timeout.try_into().map_err(io::Error::other)?)) {
                Ok(0) | Err(Errno::INTR) => {}
                Ok(_) if polled[0].revents().is_empty() => return Ok(true),
                Ok(_) => return Ok(rustix::io::read(waker, &mut [0; 8]).map(|_| false)?),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(false)
    }

    /// Sends what has changed. Returns true if the receiver's journal then ends with a gap or a cut.
    pub(crate) fn seek_gap(&mut self) -> Result<bool, CopyError> {
        let is_gap = self.run_tail_rounds()?;
        if is_gap {
            let (mut round, sources) = self.begin_round(None);
            sources.iter_mut().try_for_each(|source| source.send_folders(&mut round))?;
        }
        if let Some(tail) = &mut self.tail {
            tail.is_behind = !is_gap;
            if is_gap && std::mem::replace(&mut tail.backlog, self.backlog) != self.backlog {
                self.channel.send_now(&Command::Gap)?;
            }
        }
        self.is_committed &= self.backlog == 0 && !self.sources.iter().any(Source::has_unsent);
        Ok(is_gap)
    }

    /// Returns true if the last round has left nothing to send.
    fn run_tail_rounds(&mut self) -> Result<bool, CopyError> {
        let began = Instant::now();
        for count in 0.. {
            let roots: Vec<Entry> = self.sources.iter().map(Source::open).collect::<Result<_, _>>()?;
            for (source, root) in self.sources.iter_mut().zip(&roots) {
                source.wait_for_visited(root)?;
            }
            if !self.collect_tail_hints(&roots) {
                break;
            }
            if !self.sources.iter().any(Source::has_work) {
                // A change that a check has found, and that no event explains, may be a missed write.
                if let Some(tail) = &mut self.tail {
                    tail.is_running = self.sources.iter().all(|source| source.suspects.is_empty());
                }
                return Ok(self.has_tail());
            }
            if count == MAX_ROUNDS || (count > 0 && began.elapsed() > MAX_ATTEMPT) {
                break;
            }

            // On a busy machine, a test's writer would rarely run beside a round.
            #[cfg(test)]
            std::thread::yield_now();
            let (round, sources) = self.begin_round(None);
            let mut round = Round { is_tail: true, ..round };
            for (source, root) in sources.iter_mut().zip(&roots) {
                // The event with a folder's new name may come a round after that with its old one.
                if source.hints.is_empty() {
                    source.remove_vanished(&mut round, root)?;
                }
                source.follow_hints(&mut round, root)?;
            }
            #[cfg(test)]
            if self.omission == Some(Omission::SecondLook)
                && !self.sources.iter().any(|source| source.has_work() || source.has_unsent_links())
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Turns all events into hints. Stops the tail and returns false if no gap is possible before the next cut.
    fn collect_tail_hints(&mut self, roots: &[Entry]) -> bool {
        let Some(tail) = &mut self.tail else { return false };
        let mut events = self.watcher.as_mut().and_then(|watcher| watcher.drain(roots).ok());
        tail.collect_events();
        #[cfg(test)]
        match self.omission {
            Some(Omission::WriteEvents) => tail.written.clear(),
            Some(Omission::Mappings) => tail.unseen.clear(),
            Some(Omission::SecondLook) | None => {}
        }
        tail.is_running &= !tail.has_lost_events && events.as_ref().is_some_and(|events| !events.has_overflowed);
        if let Some(events) = &mut events {
            // An event can come before the new stamp, so `Hint::Touched` would skip the file.
            events.files.extend(std::mem::take(&mut tail.written).into_iter().map(|inode| (inode, Hint::Written)));
        }
        distribute(events, &mut self.sources);

        for source in &mut self.sources {
            // No event tells that an editor has replaced a root that is a file.
            let stamp = source.index.get(Path::new("")).map(|copied| copied.stamp);
            if source.id.is_none() && !source.open().is_ok_and(|root| Some(stamp_of(&root)) == stamp) {
                source.add_hint(PathBuf::new(), Hint::Touched);
            }
            tail.is_running &= !source.has_unsent_links()
                && source.find_unseen(&tail.unseen).is_none()
                && source.find_unseen(&tail.earlier_unseen).is_none();
        }
        tail.is_running
    }

    /// Makes a cut, and starts a tail from it if that is wanted and possible. The receiver learns why it is not.
    pub(super) fn cut_with_tail(&mut self) -> Result<super::CutOutcome, CopyError> {
        let prepared = self.prepare_tail();
        let outcome = self.try_cut()?;
        let obstacle = prepared.err().or_else(|| self.find_obstacle()).map(|obstacle| obstacle.to_string());
        if let Some(tail) = &mut self.tail {
            tail.is_running = obstacle.is_none() && outcome.moment.is_some();
            tail.is_busy = !outcome.is_empty;
            tail.backlog = 0;
        }
        if obstacle != self.tail_obstacle {
            self.channel.send_now(&Command::TailObstacle(obstacle.clone()))?;
            self.tail_obstacle = obstacle;
        }
        Ok(outcome)
    }

    /// Has write events for all roots from now on, if a tail is wanted.
    fn prepare_tail(&mut self) -> Result<(), Obstacle> {
        let earlier = self.tail.take();
        if !self.wants_tail || !self.sources.iter().all(|source| source.abilities.takes_tails) {
            return Ok(());
        }
        if self.follows_from.is_none() {
            return Err(Obstacle::Distrusted);
        }
        let prepared = match earlier {
            Some(tail) => tail.watch.prove().map(|()| tail),
            None => DiskWatch::start(self.sources.iter().map(|source| source.path.as_path())).map(Tail::new),
        };
        self.tail = Some(prepared.map_err(|why| match why {
            Unavailable::Unsupported => Obstacle::FileSystem,
            other => Obstacle::NoWriteEvents(other),
        })?);
        Ok(())
    }

    fn find_obstacle(&mut self) -> Option<Obstacle> {
        let tail = self.tail.as_ref()?;
        if self.watcher.iter().flat_map(Watcher::list_queues).next().is_none() {
            return Some(Obstacle::Unwatched);
        }
        let (path, inode) = self.sources.iter_mut().find_map(|source| source.find_unseen(&tail.unseen))?;
        let is_direct = self.open_files.access.get(&inode) == Some(&Access::Direct);
        Some(if is_direct { Obstacle::Direct(path) } else { Obstacle::Mapped(path) })
    }
}
