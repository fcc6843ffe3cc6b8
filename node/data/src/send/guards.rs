//! Makes the writes through a mapping visible, for files that are too large to compare or that no hold restrains.
//!
//! A store into a dirty page changes nothing else. So the sender reads such a file behind a *guard*: it first has the
//! kernel write the dirty pages. Each later store then faults. The fault changes the file's stamp, and on ext4 and XFS
//! a write event names its page.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use super::Sender;
use super::halt::RunTimes;
use super::index::{Inode, inode_of};
use super::open_files::Access;
use super::rest::Tick;
use super::round::Pace;
use super::watcher::Hint;
use super::writers::{list_threads, wait_for_calls, wait_for_threads};
use crate::error::CopyError;
use crate::tree::Entry;
use crate::write_events::write_dirty_pages;

/// During a hold, a thread that has not moved on after this time counts as stopped by the throttle.
const HELD_WAIT: Duration = Duration::from_millis(50);

/// The files of a group that need guards, and the state of their guards.
#[derive(Default)]
pub(super) struct Guards {
    /// The files that the containers map and that are too large to compare, each with the processes that map it.
    own: BTreeMap<Inode, BTreeSet<u32>>,
    /// The part of `own` that the last scan has found. A scan can miss a process that forks and exits, so a file keeps
    /// its guard until two scans have lacked it.
    scanned: BTreeMap<Inode, BTreeSet<u32>>,
    /// The files that processes outside the containers have open for writing in any way.
    pub(super) shared: BTreeSet<Inode>,
    /// The files that processes outside the containers may have mapped, each with the ids of these processes.
    foreign: BTreeMap<Inode, BTreeSet<u32>>,
    /// The files whose last reading had no guard.
    missing: BTreeSet<Inode>,
    /// The files whose last reading had a guard only against the processes outside the containers.
    after_halt: BTreeSet<Inode>,
    /// The threads that a throttle may have stopped in a page fault, after the fault had changed the file's stamp.
    stopped: RunTimes,
    /// The files whose guards hold only while no thread of `stopped` runs.
    beside_stopped: BTreeSet<Inode>,
}

impl Guards {
    pub(super) fn contains(&self, inode: Inode) -> bool {
        self.own.contains_key(&inode) || self.is_foreign(inode)
    }

    pub(super) fn is_foreign(&self, inode: Inode) -> bool {
        self.foreign.contains_key(&inode)
    }

    /// True if the last reading of this file has had a guard.
    pub(super) fn has_covered(&self, inode: Inode) -> bool {
        self.contains(inode) && !self.missing.contains(&inode)
    }

    pub(super) fn list_own(&self) -> BTreeSet<Inode> {
        self.own.keys().copied().collect()
    }

    fn list(&self) -> BTreeSet<Inode> {
        self.own.keys().chain(self.foreign.keys()).copied().collect()
    }

    /// Makes each later write through a mapping change the stamp that `file` has. Returns false if the stamp of a later
    /// round would not be enough to skip the file.
    pub(super) fn guard_by_stamp(&mut self, file: &Entry, pace: Pace) -> io::Result<bool> {
        let inode = inode_of(file.identity());
        self.missing.insert(inode);
        self.after_halt.remove(&inode);
        self.beside_stopped.remove(&inode);
        if self.beside_stopped.is_empty() {
            self.stopped = RunTimes::default();
        }
        if pace.is_still() && !self.is_foreign(inode) {
            return Ok(false);
        }

        // A write in the clock tick of the file's stamp would not change the stamp.
        if !Tick::now().follows(file) && !Tick::wait_for_next().follows(file) {
            return Ok(false);
        }

        // A fault sets the time before it makes its page writable.
        let own = self.own.get(&inode).filter(|_| !pace.is_still());
        let mappers: Vec<u32> = own.into_iter().chain(self.foreign.get(&inode)).flatten().copied().collect();
        if matches!(pace, Pace::Held(_)) {
            let (known, others): (Vec<_>, Vec<_>) = list_threads(&mappers).partition(|it| self.stopped.contains(it));
            let stopped = wait_for_threads(others, HELD_WAIT);
            if !known.is_empty() || !stopped.is_empty() {
                self.stopped.add(stopped);
                self.beside_stopped.insert(inode);
            }
        } else if !wait_for_calls(&mappers) {
            return Ok(false);
        }

        if !write_dirty_pages(&file.open_for_reading()?) {
            return Ok(false);
        }
        self.missing.remove(&inode);
        if pace.is_still() && self.own.contains_key(&inode) {
            // A halt can have stopped a container's thread in a fault.
            self.after_halt.insert(inode);
        }
        Ok(!self.beside_stopped.contains(&inode) && !self.after_halt.contains(&inode))
    }

    /// Makes each later write through a mapping send a write event. Returns false if the pages may still be dirty.
    ///
    /// A fault holds the lock of its page from the event until the page is writable, so no thread has to be waited for.
    pub(super) fn guard_by_events(&mut self, file: &Entry, pace: Pace) -> io::Result<bool> {
        let inode = inode_of(file.identity());
        self.beside_stopped.remove(&inode);
        self.after_halt.remove(&inode);
        self.missing.remove(&inode);
        let is_needed = !pace.is_still() || self.is_foreign(inode) || self.shared.contains(&inode);
        Ok(is_needed && write_dirty_pages(&file.open_for_reading()?))
    }
}

impl Sender {
    /// Gives guards to the files that the containers had mapped at the last scan, if they are too large to compare.
    pub(super) fn choose_own_guards(&mut self) -> Result<(), CopyError> {
        let large = self.sort_unseen(&self.open_files.list_from(Access::Mapped))?.large;
        let mut own = BTreeMap::new();
        for file in large.iter().filter(|file| self.sources[file.root].file_system.has_reliable_stamps()) {
            own.insert(file.inode, self.open_files.mappers.get(&file.inode).cloned().unwrap_or_default());
            self.open_files.disregard_mapping(file.inode);
        }

        let before = self.guards.list();
        self.guards.own = std::mem::replace(&mut self.guards.scanned, own.clone());
        self.guards.own.extend(own);
        self.read_changed_again(&before);
        Ok(())
    }

    /// Replaces the files that processes outside the containers may have mapped.
    pub(super) fn set_foreign_guards(&mut self, foreign: BTreeMap<Inode, BTreeSet<u32>>) {
        let before = self.guards.list();
        self.guards.foreign = foreign;
        self.read_changed_again(&before);
    }

    /// Has the next round read each file that has gained or lost its guard. A file with a new guard was last read
    /// without one, and the last writes to a file that has lost its guard may never be reported.
    fn read_changed_again(&mut self, before: &BTreeSet<Inode>) {
        let guarded = self.guards.list();
        for set in [&mut self.guards.missing, &mut self.guards.after_halt, &mut self.guards.beside_stopped] {
            set.retain(|inode| guarded.contains(inode));
        }
        let changed = before ^ &guarded;
        for source in &mut self.sources {
            for (path, _) in source.index.find(&changed) {
                source.read_again(&path);
            }
        }
    }

    /// Has the next round read each guarded file that may have changed since it was read. True if no file may have.
    pub(super) fn check_guards(&mut self) -> Result<bool, CopyError> {
        self.guards.missing.append(&mut self.guards.after_halt);
        self.check_guards_of(&self.guards.list())
    }

    /// Checks only the guards against processes outside the containers, for a round during which no container has run.
    pub(super) fn check_foreign_guards(&mut self) -> Result<bool, CopyError> {
        self.check_guards_of(&self.guards.foreign.keys().copied().collect())
    }

    fn check_guards_of(&mut self, inodes: &BTreeSet<Inode>) -> Result<bool, CopyError> {
        #[cfg(test)]
        if self.omission == Some(super::Omission::Guards) {
            return Ok(true);
        }
        if !self.guards.beside_stopped.is_empty() && !self.guards.stopped.have_stood_still() {
            self.guards.missing.append(&mut self.guards.beside_stopped);
        }

        let mut have_held = true;
        for source in &mut self.sources {
            for (path, inode) in source.index.find(inodes) {
                if source.is_further_name(&path) {
                    continue;
                }
                let is_missing = self.guards.missing.contains(&inode);
                if let Some(followed) = source.followed.get_mut(&path)
                    && followed.sees_mapped_writes()
                    && !is_missing
                {
                    followed.collect();
                    if followed.has_unread() {
                        source.add_hint(path, Hint::Written);
                        have_held = false;
                    }
                } else if is_missing || !source.has_rested(&source.open()?, &path, Tick::now())? {
                    source.read_again(&path);
                    have_held = false;
                }
            }
        }
        Ok(have_held)
    }
}
