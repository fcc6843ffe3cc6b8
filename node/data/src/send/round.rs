//! One round of a cut: it collects hints, and sends what they lead to until its budget is spent.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use super::Progress;
use super::guards::Guards;
use super::index::{Inode, inode_of};
use super::naming::Naming;
use super::open_files::{Access, OpenFiles};
use super::recent::RecentFiles;
use super::recorder::Recorder;
use super::resume::ResumeLog;
use super::source::Source;
use super::watcher::{Events, Hint, Watcher};
use crate::error::CopyError;
use crate::file_system::FileSystem;
use crate::packing::Packer;
use crate::tree::{Entry, changed_at};
use crate::wire::{Channel, Command};

/// The most bytes that a hold may spool.
const MAX_SPOOL: usize = 64 << 20;
/// A direct write gets its time before it reaches the disk, which may take this many times the settling time.
const DIRECT_SETTLING: u32 = 30;

/// The conditions of a round.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    /// The round may wait for the network.
    Free,
    /// The round only fills the spool, until this deadline. Writers may run.
    Held(Instant),
    /// The round only fills the spool, until this deadline. It counts only if no container has run meanwhile. A stopped
    /// thread may hold a lock.
    Halted(Instant),
    /// The round only fills the spool, until this deadline. No writer runs, so no writer holds a lock.
    Frozen(Instant),
}

impl Pace {
    pub(super) const fn deadline(self) -> Option<Instant> {
        match self {
            Self::Free => None,
            Self::Held(deadline) | Self::Halted(deadline) | Self::Frozen(deadline) => Some(deadline),
        }
    }

    pub(super) const fn is_frozen(self) -> bool {
        matches!(self, Self::Frozen(_))
    }

    /// True if the round counts only when no container runs during it.
    pub(super) const fn is_still(self) -> bool {
        matches!(self, Self::Halted(_) | Self::Frozen(_))
    }
}

/// The state that all roots share during one round.
pub(super) struct Round<'a> {
    pub(super) channel: &'a mut Channel,
    pub(super) watcher: &'a mut Option<Watcher>,
    pub(super) recorder: &'a mut Option<Recorder>,
    pub(super) resume_log: &'a mut Option<ResumeLog>,
    pub(super) naming: &'a mut Naming,
    pub(super) progress: &'a Progress,
    /// The bytes of changes that were sent since the last cut.
    pub(super) backlog: &'a mut u64,
    pub(super) changed_roots: &'a mut BTreeSet<usize>,
    pub(super) block_size: u64,
    pub(super) follows_from: Option<u64>,
    /// The size from which files are cloned in the last round, and left unread before it.
    pub(super) clones_from: Option<fn(FileSystem) -> u64>,
    /// The bytes that this round has cloned in all roots, which may share a disk.
    pub(super) cloned_bytes: u64,
    pub(super) settling: Duration,
    pub(super) pace: Pace,
    /// True if the freeze should fail rather than read a large file whole.
    pub(super) may_postpone: bool,
    /// True if small open files are followed too, because a search for a gap reads them often.
    pub(super) follows_small: bool,
    /// The least number of entries and blocks for which a folder is renamed in the copy instead of being sent again.
    pub(super) renames_from: u64,
    pub(super) open_files: &'a mut OpenFiles,
    pub(super) guards: &'a mut Guards,
    pub(super) recent: &'a mut Option<RecentFiles>,
    /// The time just before `open_files` was read. A mapping that the scan lacks has changed its file's stamp since.
    pub(super) began: SystemTime,
    pub(super) selected: Option<usize>,
    pub(super) packer: Packer,
}

impl Round<'_> {
    pub(super) fn send(&mut self, root: usize, command: &Command, payload: &[u8]) -> Result<(), CopyError> {
        if self.selected.replace(root) != Some(root) {
            self.channel.queue(&Command::Select(root as u32), &[]);
            self.changed_roots.insert(root);
        }
        *self.backlog += payload.len() as u64 + 1;
        if let Command::Reuse(run) = command {
            *self.backlog += run.count_bytes();
            self.naming.is_unconfirmed = true;
            #[cfg(test)]
            self.progress.named_runs.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        }
        if let Some(recorder) = self.recorder {
            recorder.on_sent(root, command);
        }
        if let Some(log) = self.resume_log {
            log.on_sent(command);
        }
        // A hold waits neither for the network nor for compression.
        if self.pace != Pace::Free {
            self.channel.queue(command, payload);
            return Ok(());
        }
        if let Command::Write { offset, length: size } = *command
            && let Some(packed) = self.packer.pack(payload)
        {
            return self.channel.send(&Command::WritePacked { offset, length: packed.len() as u32, size }, packed);
        }
        self.channel.send(command, payload)
    }

    /// Keeps the next stream from trusting the copies at and below a path.
    pub(super) fn revoke(&mut self, root: usize, path: &Path) -> Result<(), CopyError> {
        self.resume_log.as_mut().map_or(Ok(()), |log| log.revoke(root, path))
    }

    /// True if the hold has to end.
    pub(super) fn is_spent(&self) -> bool {
        self.pace.deadline().is_some_and(|deadline| deadline <= Instant::now() || self.channel.spool.len() > MAX_SPOOL)
    }

    pub(super) fn is_mapped(&self, file: &Entry) -> bool {
        self.open_files.access.get(&inode_of(file.identity())) == Some(&Access::Mapped)
    }

    /// True if any write after this round will change a file's stamp.
    pub(super) fn is_settled(&self, file: &Entry) -> bool {
        match self.open_files.access.get(&inode_of(file.identity())) {
            Some(Access::Mapped) => false,
            Some(Access::Direct) => changed_at(file) + self.settling * DIRECT_SETTLING < self.began,
            Some(Access::Buffered) | None => changed_at(file) + self.settling < self.began,
        }
    }

    /// Watches a folder. If that fails, each later round walks all roots.
    pub(super) fn watch(&mut self, root: usize, path: &Path, folder: &Entry, label: &Path) {
        if let Some(watcher) = self.watcher
            && let Err(error) = watcher.add(root, path, folder)
        {
            tracing::warn!(path = ?label, %error, "cannot watch a folder, so its copy lags if it has many files");
            *self.watcher = None;
        }
    }

    pub(super) fn forget(&mut self, root: usize, path: &Path) {
        if let Some(watcher) = self.watcher {
            watcher.forget(root, path);
        }
    }

    /// Sends all that has changed before the round. Returns false if its budget was spent first.
    pub(super) fn run(&mut self, sources: &mut [Source]) -> Result<bool, CopyError> {
        let roots: Vec<Entry> = sources.iter().map(Source::open).collect::<Result<_, _>>()?;
        let mut events = self.watcher.as_mut().and_then(|watcher| watcher.drain(&roots).ok());
        if let Some(events) = &mut events {
            for inode in self.open_files.access.keys() {
                events.files.entry(*inode).or_insert(Hint::Touched);
            }
        }
        for source in sources.iter_mut() {
            source.recall_deferred();
            source.followed.retain(|_, followed| !followed.is_idle());
            let regular = source.followed.keys().cloned().chain(source.id.is_none().then(PathBuf::new));
            for path in regular.collect::<Vec<_>>() {
                source.add_hint(path, Hint::Touched);
            }
        }
        loop {
            distribute(events, sources);
            while !self.is_spent() && sources.iter().any(Source::has_work) {
                self.naming.donors.choose(sources, self.pace);
                for (source, root) in sources.iter_mut().zip(&roots) {
                    while !self.is_spent() && source.has_hints() {
                        source.follow_hints(self, root)?;
                        source.remove_vanished(self, root)?;
                    }
                }
                self.naming.recall_postponed(sources);
            }
            if sources.iter().any(Source::has_work) {
                return Ok(false);
            }
            // A writer that is not frozen, such as an editor on the host, may have changed what this round has read.
            match self.watcher.as_mut().filter(|watcher| self.pace.is_frozen() && watcher.has_events()) {
                Some(watcher) => events = watcher.drain(&roots).ok(),
                None => return Ok(true),
            }
        }
    }
}

/// Turns events into hints. Without events, or after their overflow, all roots are walked.
pub(super) fn distribute(events: Option<Events>, sources: &mut [Source]) {
    let Events { named, files, has_overflowed, .. } =
        events.unwrap_or_else(|| Events { has_overflowed: true, ..Events::default() });
    for (root, path, hint) in named {
        if hint >= Hint::Written {
            sources[root].unannounced.remove(&path);
        }
        sources[root].add_hint(path, hint);
    }
    let inodes: BTreeSet<Inode> = files.keys().copied().collect();
    for source in sources {
        if has_overflowed {
            source.add_hint(PathBuf::new(), Hint::Replaced);
        }
        for (path, inode) in source.index.find(&inodes) {
            source.add_hint(path, files[&inode]);
        }
    }
}
