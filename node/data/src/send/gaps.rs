//! Proves by the kernel's write events that the sender has sent a state which the data had.
//!
//! At a *gap*, no event is pending, although the sender has waited for the lock of each entry that it has read. So the
//! sender has sent the effect of each call that has returned, and no part of a call that holds a lock. This holds only
//! while each write has an event, or its file is [compared](super::unseen).

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

#[cfg(test)]
use super::Omission;
use super::Sender;
use super::index::{Inode, inode_of};
use super::open_files::{Access, OpenFiles};
use super::rest::Tick;
use super::round::{Pace, distribute};
use super::source::Source;
use super::tail::Obstacle;
use super::unseen::{SortedFiles, Unseen};
use super::watcher::Hint;
use crate::error::CopyError;
use crate::tree::{Entry, stamp_of};
use crate::write_events::{DiskWatch, Unavailable};

/// The limits of a search for a gap. No round begins after `rounds` rounds, or after `time`.
pub(super) struct Budget {
    pub(super) pace: Pace,
    pub(super) rounds: u32,
    pub(super) time: Duration,
}

/// The result of a search for a gap.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Search {
    Found,
    /// Each round has met another write.
    Busy,
    /// A write may have gone unseen, so no gap can be proven.
    Blind,
}

/// The state of a group that has write events for all its files.
#[derive(Debug)]
pub(super) struct Tracker {
    watch: DiskWatch,
    /// True if events may be missing since the last scan of the open files.
    pub(super) has_lost_events: bool,
    /// True if events have been lost since the last scan of the whole host. One may have reported a mapping.
    pub(super) needs_host_scan: bool,
    /// True if a call from before the last scan of the open files may still change a file without a further event.
    has_doubts: bool,
    /// The files on this host that have write events, and no hints for them yet.
    written: BTreeSet<Inode>,
    /// The files on this host that can change without an event, by the last scan and the events since.
    pub(super) unseen: BTreeSet<Inode>,
    /// `unseen` before the last scan, because a scan can miss a process that forks and exits.
    earlier_unseen: BTreeSet<Inode>,
    /// The part of `unseen` that can change without a new stamp too.
    mapped: BTreeSet<Inode>,
    /// The files that events have made unseen since the last scan of the whole host. Any process may have them mapped.
    pub(super) unexplained: BTreeSet<Inode>,
    /// When an event last reported a mapping on a file system without a block device, which may be an overlay.
    pub(super) deviceless_mapping_at: Option<Instant>,
}

impl Tracker {
    const fn new(watch: DiskWatch) -> Self {
        Self {
            watch,
            has_lost_events: true,
            has_doubts: true,
            written: BTreeSet::new(),
            unseen: BTreeSet::new(),
            earlier_unseen: BTreeSet::new(),
            mapped: BTreeSet::new(),
            unexplained: BTreeSet::new(),
            deviceless_mapping_at: None,
            needs_host_scan: false,
        }
    }

    /// True if each file that changes has an event, or is listed in `unseen`.
    pub(super) const fn is_sure(&self) -> bool {
        !self.has_lost_events && !self.has_doubts && !self.needs_host_scan
    }

    /// False if the write events need a new proof, which writes to the disks.
    pub(super) fn is_proven(&self) -> bool {
        self.watch.is_proven()
    }

    pub(super) const fn end_doubts(&mut self) {
        self.has_doubts = false;
    }

    /// Records that no writer has run during the last scan.
    pub(super) fn trust_last_scan(&mut self) {
        self.earlier_unseen.clear();
    }

    /// Takes the new write events, and returns the files that can now change without a further event.
    pub(super) fn collect_events(&mut self) -> BTreeSet<Inode> {
        let activity = self.watch.take();
        if activity.unseen.iter().any(|(device, _)| rustix::fs::major(*device) == 0) {
            self.deviceless_mapping_at = Some(Instant::now());
        }
        let unseen: BTreeSet<Inode> = activity.unseen.into_iter().map(inode_of).collect();
        self.has_lost_events |= activity.is_incomplete;
        self.written.extend(activity.written.into_iter().map(inode_of));
        self.written.extend(&unseen);
        self.mapped.extend(&unseen);
        self.unseen.extend(&unseen);
        self.unexplained.extend(&unseen);
        unseen
    }

    /// Starts again from a scan of the open files. [`Self::collect_events`] must come right before that scan.
    pub(super) fn on_scan(&mut self, open_files: &OpenFiles, sources: &mut [Source]) {
        let least_unseen = if self.watch.sees_direct_writes() { Access::Mapped } else { Access::Direct };
        self.earlier_unseen =
            std::mem::replace(&mut self.unseen, &open_files.list_from(least_unseen) | &self.unexplained);
        if std::mem::take(&mut self.has_lost_events) {
            // A lost event may belong to a write that is still in progress, or to an `mprotect`.
            self.has_doubts = true;
            self.needs_host_scan = true;
            self.mapped.extend(&open_files.mapped_read_only);
        }

        let mapped = std::mem::replace(&mut self.mapped, &open_files.list_from(Access::Mapped) | &self.unexplained);
        let written = std::mem::take(&mut self.written);
        for source in sources {
            // The cut has no other hint of a write through a mapping that is read-only by now.
            for (path, inode) in source.index.find(&mapped) {
                self.has_doubts |= !self.unseen.contains(&inode);
                source.add_hint(path, Hint::Written);
            }
            // Fanotify misses a write through a name outside the roots.
            for (path, _) in source.index.find(&written) {
                source.add_hint(path, Hint::Written);
            }
        }
    }
}

impl Sender {
    /// Starts or renews the write events of all roots. After a failure, no root has any.
    pub(super) fn track_writes(&mut self) -> Result<(), Obstacle> {
        let earlier = self.tracker.take();
        if self.follows_from.is_none() {
            return Err(Obstacle::Distrusted);
        }
        #[cfg(test)]
        if self.avoids_gaps {
            return Err(Obstacle::Distrusted);
        }
        if self.watcher.is_none() {
            return Err(Obstacle::Unwatched);
        }
        let prepared = match earlier {
            Some(tracker) => tracker.watch.prove().map(|()| tracker),
            None => DiskWatch::start(self.sources.iter().map(|source| source.path.as_path())).map(Tracker::new),
        };
        self.tracker = Some(prepared.map_err(|why| match why {
            Unavailable::Unsupported => Obstacle::FileSystem,
            other => Obstacle::NoWriteEvents(other),
        })?);
        Ok(())
    }

    pub(super) fn can_find_gaps(&mut self) -> Result<bool, CopyError> {
        Ok(self.list_compared()?.is_some())
    }

    /// The files that each gap has to compare. None if a write could escape both events and comparisons.
    fn list_compared(&mut self) -> Result<Option<Vec<Unseen>>, CopyError> {
        let Some(tracker) = self.tracker.as_ref().filter(|tracker| tracker.is_sure()) else { return Ok(None) };
        let unseen = &tracker.unseen | &tracker.earlier_unseen;
        let SortedFiles { small, large } = self.sort_unseen(&unseen)?;
        Ok(large.is_empty().then_some(small))
    }

    /// Makes rounds until one leaves nothing to send.
    pub(super) fn search_gap(&mut self, budget: &Budget) -> Result<Search, CopyError> {
        let began = Instant::now();
        self.sources.iter_mut().for_each(Source::recall_deferred);
        for count in 0..=budget.rounds {
            let roots = self.wait_for_visited()?;
            let Some(compared) = self.list_compared()? else { return Ok(Search::Blind) };
            self.compare_unseen(&compared, &roots)?;
            self.check_guards()?;
            let unseen = self.collect_hints(&roots);
            if !self.tracker.as_ref().is_some_and(Tracker::is_sure) {
                return Ok(Search::Blind);
            }
            if !self.sources.iter().any(Source::has_work) {
                return Ok(Search::Found);
            }
            if !unseen.is_empty() && self.list_compared()?.is_none() {
                return Ok(Search::Blind);
            }

            // On a busy machine, a test's writer would rarely run beside a round.
            #[cfg(test)]
            std::thread::yield_now();
            let (mut round, sources) = self.begin_round(budget.pace);
            if count == budget.rounds || (count > 0 && began.elapsed() > budget.time) || round.is_spent() {
                break;
            }
            for (source, root) in sources.iter_mut().zip(&roots) {
                // The event with a folder's new name may come a round later than the event with its old name.
                if source.hints.is_empty() {
                    source.remove_vanished(&mut round, root)?;
                }
                source.follow_hints(&mut round, root)?;
            }
            round.naming.donors.choose(sources, round.pace);
            #[cfg(test)]
            if self.omission == Some(Omission::SecondLook) && !self.sources.iter().any(Source::has_work) {
                return Ok(Search::Found);
            }
            if budget.pace == Pace::Free {
                self.read_waiting_files()?;
                // No gap may be found while another file has begun to wait.
                self.sources.iter_mut().for_each(Source::recall_deferred);
            }
        }
        Ok(Search::Busy)
    }

    /// Adds a hint for each of these files that differs from its copy, or may have changed while it was compared.
    fn compare_unseen(&mut self, files: &[Unseen], roots: &[Entry]) -> Result<(), CopyError> {
        // A stamp of the present tick would not show another write.
        let mut since = Tick::now();
        for Unseen { root, path, .. } in files {
            if roots[*root].find(path, &self.sources[*root].path)?.is_some_and(|file| !since.follows(&file)) {
                since = Tick::wait_for_next();
                break;
            }
        }

        for Unseen { root, path, .. } in files {
            let source = &mut self.sources[*root];
            let blocks = source.hash_file(path, self.block_size)?;
            if !source.has_copied(path, &blocks) || !source.has_rested(&roots[*root], path, since)? {
                source.read_again(path);
            }
        }
        Ok(())
    }

    /// Turns all events into hints. Returns the files on this host that can now change without an event.
    fn collect_hints(&mut self, roots: &[Entry]) -> BTreeSet<Inode> {
        let mut events = self.drain_events(roots);
        let mut unseen = BTreeSet::new();
        if let Some(tracker) = &mut self.tracker {
            unseen = tracker.collect_events();
            #[cfg(test)]
            if self.omission == Some(Omission::WriteEvents) {
                tracker.written.clear();
            }
            tracker.has_doubts |= events.as_ref().is_none_or(|events| events.has_overflowed);
            if let Some(events) = &mut events {
                // An event can come before the new stamp, so `Hint::Touched` would skip the file.
                events.files.extend(std::mem::take(&mut tracker.written).into_iter().map(|it| (it, Hint::Written)));
            }
        }
        distribute(events, &mut self.sources);

        for source in &mut self.sources {
            // No event tells that an editor has replaced a root that is a file.
            let stamp = source.index.get(Path::new("")).map(|copied| copied.stamp);
            if source.id.is_none() && !source.open().is_ok_and(|root| Some(stamp_of(&root)) == stamp) {
                source.add_hint(PathBuf::new(), Hint::Touched);
            }
        }
        unseen
    }
}
