//! Sends each write between two cuts at once, and tells the receiver where its journal may end.
//!
//! The journal may end at each [gap](super::gaps). If a write may have gone unseen, the tail stops, and the next cut
//! decides whether it starts again.

use std::io;
use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};
use rustix::io::Errno;

use super::gaps::{Budget, Search, Tracker};
use super::open_files::Access;
use super::round::Pace;
use super::source::Source;
use super::watcher::Watcher;
use super::{CutOutcome, Sender, read_clock};
use crate::error::CopyError;
use crate::wire::Command;
use crate::write_events::Unavailable;

/// The least mean time between two attempts at a gap. Unused time is saved for later attempts, up to `SAVED_UP`.
const GAP_INTERVAL: Duration = Duration::from_millis(5);
const SAVED_UP: Duration = Duration::from_millis(100);
/// The attempts take one part in this many of a core, at most.
const CORE_SHARE: u32 = 10;
/// The longest pause after one attempt. A long attempt has sent a large file, which a cut would have had to send too.
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// The limits of one attempt.
const ATTEMPT: Budget = Budget { pace: Pace::Free, rounds: 8, time: Duration::from_millis(50) };
/// A tail is reported to the receiver as failing once it has failed before this many cuts in a row.
const MAX_LAPSES: u32 = 3;
/// A group without a tail counts as idle after this time without a change. An idle group gives up its write events if
/// it has no running container, so that the disk can be unmounted, or if the events need a new proof.
const TRACKING: Duration = Duration::from_secs(600);

/// A lasting reason why a group has no tail.
#[derive(Debug, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("its home's file system is not ext4 or XFS")]
    FileSystem,
    #[error("its home has no write events: {0}")]
    NoWriteEvents(Unavailable),
    #[error("a check has found a write that the kernel did not report")]
    Distrusted,
    #[error("it has only single files, or its home cannot watch folders")]
    Unwatched,
    #[error("the large file {0:?} is mapped for writing")]
    Mapped(PathBuf),
    #[error("{0:?} is open for direct I/O, and Linux is older than 6.4")]
    Direct(PathBuf),
    #[error("its programs write without a pause")]
    Restless,
    #[error("its copy is still catching up")]
    NoCut,
    #[error("its programs keep making hard links, holes or mappings, or its home's kernel keeps losing events")]
    Interrupted,
}

/// The state of the tail since the last cut.
#[derive(Debug)]
pub(super) struct Tail {
    /// True from a cut until a write may have gone unseen.
    is_running: bool,
    /// True if the last cut has had changes.
    is_busy: bool,
    /// True if the last attempt has found no gap.
    is_behind: bool,
    /// True if a file can change without waking the sender.
    has_unseen: bool,
    /// The number of cuts in a row before which the tail had stopped, or at which the writers did not pause.
    lapses: u32,
    /// The sender's backlog at the last gap or cut.
    backlog: u64,
    /// The time by which the attempts so far are within their limits.
    paid_until: Instant,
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
        if let Some(tail) = &mut self.tail {
            tail.is_behind |= tail.has_unseen;
        }
        while self.wait_for_write(until).map_err(CopyError::Writers)? {
            let began = Instant::now();
            let before = read_clock(libc::CLOCK_THREAD_CPUTIME_ID);
            self.seek_gap().map_err(|error| self.give_up(error))?;
            let used = read_clock(libc::CLOCK_THREAD_CPUTIME_ID) - before;
            let price = (used * CORE_SHARE).clamp(GAP_INTERVAL, MAX_PAUSE);
            if let Some(tail) = &mut self.tail {
                tail.paid_until = tail.paid_until.max(began) + price;
            }
        }
        if !self.has_changes() && self.is_woken_by_each_write() {
            self.log_live_tail(Instant::now());
        }
        Ok(())
    }

    /// False if a write can go unnoticed until the next cut, such as a write by libaio or to a root that is a file.
    fn is_woken_by_each_write(&self) -> bool {
        self.sources.iter().all(|source| source.id.is_some()) && !self.open_files.has_direct_writer()
    }

    /// Records in the manifest that a tail runs. The receiver must have confirmed all writes up to `moment`.
    fn log_live_tail(&mut self, moment: Instant) {
        if self.has_tail()
            && self.tail_obstacle.is_none()
            && let Some(recorder) = &mut self.recorder
        {
            recorder.on_live_tail(moment);
        }
    }

    /// Returns true once an attempt at a gap is due and within the limits.
    fn wait_for_write(&self, until: Instant) -> io::Result<bool> {
        let Some(tail) = self.tail.as_ref().filter(|tail| tail.is_running) else { return Ok(false) };
        let Some(waker) = self.progress.waker.get() else {
            // The caller has to look for requests once more, because no request could wake this thread so far.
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
        let began = Instant::now();
        let search = if self.has_tail() { self.search_gap(&ATTEMPT)? } else { Search::Blind };
        // A change that a check has found, and that no event explains, may be a missed write.
        let is_suspect = search == Search::Found && self.sources.iter().any(|source| !source.suspects.is_empty());
        let must_stop = search == Search::Blind || is_suspect || self.sources.iter().any(Source::has_unsent_links);
        let is_gap = search == Search::Found && !must_stop;
        if is_gap {
            let (mut round, sources) = self.begin_round(Pace::Free);
            sources.iter_mut().try_for_each(|source| source.send_folders(&mut round))?;
        }
        if let Some(tail) = &mut self.tail {
            tail.is_running = !must_stop;
            tail.is_behind = !is_gap;
            if is_gap && std::mem::replace(&mut tail.backlog, self.backlog) != self.backlog {
                if let Some(log) = &mut self.resume_log {
                    log.prepare_gap()?;
                }
                self.queue_clock(began);
                self.channel.send_now(&Command::Gap)?;
            }
        }
        self.is_committed &= self.backlog == 0 && !self.sources.iter().any(Source::has_unsent);

        // The gap does not wait for this answer, because the receiver ignores a gap that lacks blocks.
        let has_misses = self.collect_misses()?;
        if let Some(tail) = &mut self.tail {
            tail.is_behind |= has_misses;
        }
        Ok(is_gap && !has_misses)
    }

    /// Makes a cut, and starts a tail from it if that is wanted and possible. The receiver learns why it is not.
    pub(super) fn cut_with_tail(&mut self) -> Result<CutOutcome, CopyError> {
        let is_running = !self.writers.list_running().is_empty();
        let is_idle = self.changed_at.elapsed() > TRACKING;
        if !self.wants_tail && is_idle {
            // Proving the write events again would wake a sleeping disk.
            self.tracker.take_if(|tracker| !is_running || !tracker.is_proven());
        }
        let needs_events = self.wants_tail || (is_running && !is_idle);
        let tracking = if needs_events || self.tracker.is_some() { self.track_writes() } else { Ok(()) };
        let outcome = self.try_cut()?;
        if !outcome.is_empty {
            self.changed_at = Instant::now();
        }

        let earlier = self.tail.take();
        let obstacle = match tracking {
            _ if !self.wants_tail => None,
            Ok(()) => self.start_tail(earlier.as_ref(), &outcome)?,
            Err(obstacle) => Some(obstacle),
        };
        let obstacle = obstacle.map(|obstacle| obstacle.to_string());
        if obstacle != self.tail_obstacle {
            self.channel.send_now(&Command::TailObstacle(obstacle.clone()))?;
            self.tail_obstacle = obstacle;
        }
        if let Some(moment) = outcome.moment
            && (!outcome.is_empty || self.is_woken_by_each_write())
        {
            self.log_live_tail(moment);
        }
        Ok(outcome)
    }

    /// Starts a tail after a cut. Returns the reason if the group can have no tail, or its tail keeps failing.
    fn start_tail(&mut self, earlier: Option<&Tail>, cut: &CutOutcome) -> Result<Option<Obstacle>, CopyError> {
        if self.watcher.iter().flat_map(Watcher::list_queues).next().is_none() {
            return Ok(Some(Obstacle::Unwatched));
        }
        let unseen = self.sort_unseen(&self.tracker.iter().flat_map(|it| &it.unseen).copied().collect())?;
        if let Some(file) = unseen.large.last() {
            let path = file.label(&self.sources);
            let is_direct = self.open_files.access.get(&file.inode) == Some(&Access::Direct);
            return Ok(Some(if is_direct { Obstacle::Direct(path) } else { Obstacle::Mapped(path) }));
        }
        // With a guarded file, each gap would have to wait for the disk.
        let guarded = self.sort_unseen(&self.guards.list_own())?;
        if let Some(file) = guarded.large.last().or_else(|| guarded.small.last()) {
            return Ok(Some(Obstacle::Mapped(file.label(&self.sources))));
        }
        // The receiver takes no gap before the first cut of its stream.
        if earlier.is_none() && cut.moment.is_none() {
            return Ok(Some(Obstacle::NoCut));
        }

        let is_restless = cut.moment.is_none() || !(cut.throttled_for + cut.frozen_for).is_zero();
        let lapses = match earlier {
            Some(tail) if is_restless || !tail.is_running => tail.lapses.saturating_add(1),
            _ => 0,
        };
        let has_foreign_writer = !self.list_foreign_writers().is_empty();
        self.tail = Some(Tail {
            is_running: self.tracker.as_ref().is_some_and(Tracker::is_sure),
            is_busy: !cut.is_empty,
            is_behind: self.backlog > 0 || self.sources.iter().any(Source::has_work),
            has_unseen: !unseen.small.is_empty() || has_foreign_writer,
            lapses,
            backlog: 0,
            paid_until: earlier.map_or_else(Instant::now, |tail| tail.paid_until),
        });
        Ok((lapses >= MAX_LAPSES).then_some(if is_restless { Obstacle::Restless } else { Obstacle::Interrupted }))
    }
}
