//! Finds the writers outside the containers, such as programs of the host, and follows their mappings.
//!
//! No hold restrains these processes, and a scan of all processes is too slow for each round. So write events say when
//! a scan is due. Without write events, each cut that has changes ends with a scan.
//!
//! A file that a process outside the containers maps is read behind a [guard](super::guards).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fs, io};

use super::index::Inode;
use super::open_files::{self, Access, OpenFiles};
use super::rest::Tick;
use super::round::distribute;
use super::source::Source;
use super::{Sender, read_clock};
use crate::error::CopyError;
use crate::tree::Entry;

/// A cut without changes may rely on a scan of this age, and is then dated by the scan. So idle groups share scans.
const MAX_SCAN_AGE: Duration = Duration::from_secs(5);

/// The most new mappings of other files on the host that wait for a scan.
const MAX_UNEXPLAINED: usize = 1_024;

/// The pause after a scan is this multiple of its processor time. All requests during the pause share the next scan.
const PAUSE_FACTOR: u32 = if cfg!(test) { 0 } else { 9 };
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// After a process outside the containers has spoilt a freeze, restless writers are not frozen again for this long.
const FREEZE_RESPITE: Duration = Duration::from_mins(1);

/// The most files that keep their guards because a process outside the containers has once closed them.
const MAX_CLOSED: usize = 1_024;

static LAST_SCAN: Mutex<Option<Arc<HostScan>>> = Mutex::new(None);

/// The files that each process of the host, other than the agent, can write to.
struct HostScan {
    began: Instant,
    next_at: Instant,
    processes: Vec<(u32, OpenFiles)>,
}

impl HostScan {
    /// Returns a scan that has begun at `since` or later.
    fn get(since: Instant) -> io::Result<Arc<Self>> {
        // A scan that has panicked has stored nothing.
        let mut last = LAST_SCAN.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        if let Some(scan) = last.as_ref().filter(|scan| scan.began >= since) {
            return Ok(Arc::clone(scan));
        }

        if let Some(scan) = last.as_ref() {
            std::thread::sleep(scan.next_at.saturating_duration_since(Instant::now()));
        }

        let began = Instant::now();
        let cpu_time_before = read_clock(libc::CLOCK_THREAD_CPUTIME_ID);
        let mut processes = Vec::new();
        let pids = fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        for pid in pids.filter(|pid| *pid != std::process::id()) {
            // An unprivileged LXC may not look into some of its own daemons.
            let files = open_files::find(&[pid]).unwrap_or_default();
            if !files.access.is_empty() {
                processes.push((pid, files));
            }
        }

        let cpu_time = read_clock(libc::CLOCK_THREAD_CPUTIME_ID).saturating_sub(cpu_time_before);
        let next_at = Instant::now() + (PAUSE_FACTOR * cpu_time).min(MAX_PAUSE);
        Ok(Arc::clone(last.insert(Arc::new(Self { began, next_at, processes }))))
    }
}

/// The files that processes outside the containers could write to at the last scan, whether the copy has them or not.
#[derive(Default)]
pub(super) struct ForeignFiles {
    /// When the last scan of the host began.
    pub(super) scanned_at: Option<Instant>,
    /// How each file is open, and in which processes. A read-only mapping counts, because `mprotect` can change that.
    files: BTreeMap<Inode, (Access, BTreeSet<u32>)>,
}

impl Sender {
    /// Replaces the foreign files by those of a scan that has begun at `since` or later. Returns the replaced files.
    pub(super) fn scan_host(&mut self, since: Instant) -> Result<ForeignFiles, CopyError> {
        #[cfg(test)]
        if self.ignores_host {
            return Ok(std::mem::replace(
                &mut self.foreign,
                ForeignFiles { scanned_at: Some(Instant::now()), files: [].into() },
            ));
        }
        let scan = HostScan::get(since).map_err(CopyError::Writers)?;
        let own = BTreeSet::from_iter(self.writers.list().map_err(CopyError::Writers)?);
        let mut foreign = ForeignFiles { scanned_at: Some(scan.began), files: BTreeMap::new() };
        for (pid, files) in scan.processes.iter().filter(|(pid, _)| !own.contains(pid)) {
            // A process that has exited since the scan may have been a container's. Only its mappings count, because a
            // child that has inherited one sends no event.
            let has_exited = !Path::new(&format!("/proc/{pid}")).exists();
            let mut files = files.clone();
            for device in self.sources.iter().flat_map(|source| &source.devices) {
                files.assume_device(*device);
            }
            for (inode, access) in files.access {
                let access = if files.mapped_read_only.contains(&inode) { Access::Mapped } else { access };
                if has_exited && access != Access::Mapped {
                    continue;
                }
                let known = foreign.files.entry(inode).or_insert_with(|| (access, BTreeSet::new()));
                known.0 = known.0.max(access);
                known.1.insert(*pid);
            }
        }

        let earlier = std::mem::replace(&mut self.foreign, foreign);
        // The next round needs its guards, even if no scan of the containers comes first.
        self.add_foreign_files();
        Ok(earlier)
    }

    /// Scans the host at the start of a cut, if the last scan is too old or cannot explain a new mapping.
    pub(super) fn renew_foreign_files(&mut self) -> Result<(), CopyError> {
        let now = Instant::now();
        let mut oldest = now.checked_sub(MAX_SCAN_AGE).unwrap_or(now);
        let has_unexplained_mapping = self.has_unexplained_mapping()?;
        // The event of a mapping through an overlay does not name the upper file, so only a scan finds that file.
        let relies_on_scans = self.tracker.as_ref().is_none_or(|it| it.deviceless_mapping_at > self.foreign.scanned_at);
        // An awaited cut needs a scan from after the request.
        if has_unexplained_mapping || (self.is_awaited && relies_on_scans) {
            oldest = Instant::now();
        } else if !relies_on_scans && self.list_foreign_writers().is_empty() {
            return Ok(());
        }

        if self.foreign.scanned_at.is_none_or(|at| at < oldest) {
            self.scan_host(oldest)?;
            // An older scan may lack the mappings that events have reported.
            if let Some(tracker) = self.tracker.as_mut().filter(|_| oldest >= now) {
                tracker.unexplained.clear();
            }
        }
        Ok(())
    }

    /// Scans the host and the containers again after lost write events, because one may have reported a mapping.
    pub(super) fn scan_after_lost_events(&mut self) -> Result<(), CopyError> {
        if self.tracker.as_ref().is_some_and(|tracker| tracker.needs_host_scan) {
            self.scan_host(Instant::now())?;
            if let Some(tracker) = &mut self.tracker {
                tracker.needs_host_scan = false;
            }
            self.scan_open_files()?;
        }
        Ok(())
    }

    /// True if a write event has reported a new mapping of a file of the copy, and no scan has looked for its process.
    /// Mappings of other files wait, because such a file may still get a name in a root.
    fn has_unexplained_mapping(&mut self) -> Result<bool, CopyError> {
        let Some(tracker) = &mut self.tracker else { return Ok(false) };
        tracker.collect_events();
        let unexplained = tracker.unexplained.clone();
        let files = self.sort_unseen(&unexplained)?;
        Ok(!files.small.is_empty() || !files.large.is_empty() || unexplained.len() > MAX_UNEXPLAINED)
    }

    /// The part of `inodes` that the copy has.
    fn list_indexed(&mut self, inodes: &BTreeSet<Inode>) -> BTreeSet<Inode> {
        self.sources.iter_mut().flat_map(|source| source.index.find(inodes)).map(|(_, inode)| inode).collect()
    }

    /// Adds the foreign files to the last scan of the containers.
    pub(super) fn add_foreign_files(&mut self) {
        // Without write events, a process can map an open file and unmap it again between two scans.
        let least_guarded = if self.tracker.is_some() { Access::Mapped } else { Access::Buffered };
        let inodes = &self.foreign.files.keys().copied().collect() | &self.closed_by_foreigners;
        let mut indexed = BTreeSet::new();
        let mut unguardable = BTreeSet::new();
        for source in &mut self.sources {
            for (path, inode) in source.index.find(&inodes) {
                indexed.insert(inode);
                if !source.file_system.has_reliable_stamps() || source.is_sqlite_index(&path) {
                    unguardable.insert(inode);
                }
            }
        }

        let mut guarded: BTreeMap<_, _> = self.closed_by_foreigners.iter().map(|it| (*it, BTreeSet::new())).collect();
        for (inode, (access, pids)) in &self.foreign.files {
            let is_guarded = *access >= least_guarded && !unguardable.contains(inode);
            if is_guarded {
                guarded.insert(*inode, pids.clone());
            }
            match access {
                Access::Mapped if is_guarded => self.open_files.add(*inode, Access::Buffered),
                // Direct I/O on other data of the host says nothing about this group.
                Access::Direct if !indexed.contains(inode) => self.open_files.add(*inode, Access::Buffered),
                _ => self.open_files.add(*inode, *access),
            }
        }

        self.guards.shared = self.foreign.files.keys().copied().collect();
        self.set_foreign_guards(guarded);
    }

    /// The processes outside the containers that had a file of the copy open for writing.
    pub(super) fn list_foreign_writers(&mut self) -> BTreeSet<u32> {
        let indexed = self.list_indexed(&self.foreign.files.keys().copied().collect());
        indexed.iter().flat_map(|inode| &self.foreign.files[inode].1).copied().collect()
    }

    /// The writers that are not frozen, inside the containers and outside.
    pub(super) fn list_running(&mut self) -> Vec<u32> {
        self.writers.list_running().into_iter().chain(self.list_foreign_writers()).collect()
    }

    /// True if no known process outside the containers has written since the last round has read its files. The
    /// containers must still be held, because they may write to the same files.
    pub(super) fn have_foreign_files_rested(&mut self) -> Result<bool, CopyError> {
        let mut have_rested = self.check_foreign_guards()?;
        let inodes: BTreeSet<Inode> = self.foreign.files.keys().copied().collect();
        for source in &mut self.sources {
            for (path, inode) in source.index.find(&inodes) {
                let is_checked = self.guards.is_foreign(inode) || source.is_sqlite_index(&path);
                if !is_checked && !source.has_rested(&source.open()?, &path, Tick::now())? {
                    source.read_again(&path);
                    have_rested = false;
                }
            }
        }
        Ok(have_rested)
    }

    /// True if a write event has reported a new mapping of a file that a process outside the containers has open, and
    /// that has no guard.
    pub(super) fn has_unguarded_mapping(&mut self) -> bool {
        let mapped = self.tracker.iter().flat_map(|tracker| &tracker.unexplained);
        let is_exposed = |inode: &Inode| self.foreign.files.contains_key(inode) && !self.guards.has_covered(*inode);
        let exposed = mapped.copied().filter(is_exposed).collect();
        self.sources
            .iter_mut()
            .any(|source| source.index.find(&exposed).iter().any(|(path, _)| !source.is_sqlite_index(path)))
    }

    /// True if a new scan finds that a process outside the containers can write to a file of the copy in a way that the
    /// last round did not know of.
    pub(super) fn has_overlooked_foreign_writer(&mut self) -> Result<bool, CopyError> {
        let earlier = self.scan_host(Instant::now())?;
        let is_new =
            |(inode, (access, _)): &(&Inode, &(Access, _))| earlier.files.get(inode).is_none_or(|it| it.0 < *access);
        let new: BTreeSet<Inode> = self.foreign.files.iter().filter(is_new).map(|(inode, _)| *inode).collect();
        Ok(!self.list_indexed(&new).is_empty())
    }

    /// The files that the last round has read without a guard, although a guard would work for them.
    pub(super) fn list_unguarded_reads(&self) -> BTreeSet<Inode> {
        let mut inodes = BTreeSet::new();
        for source in self.sources.iter().filter(|source| source.file_system.has_reliable_stamps()) {
            let paths = source.visited.iter().filter(|path| !source.is_sqlite_index(path));
            inodes.extend(paths.filter_map(|path| Some(source.index.get(path)?.inode)));
        }
        inodes.retain(|inode| !self.guards.has_covered(*inode));
        inodes
    }

    /// True if a process outside the containers has closed one of `files` since the last round began. The process may
    /// have written through a mapping that no scan has seen, so the file gets a guard.
    pub(super) fn has_foreign_closing(&mut self, files: &BTreeSet<Inode>) -> Result<bool, CopyError> {
        // Without fanotify, no event reports a closing.
        if self.watcher.is_none() {
            return Ok(false);
        }
        let roots: Vec<Entry> = self.sources.iter().map(Source::open).collect::<Result<_, _>>()?;
        distribute(self.drain_events(&roots), &mut self.sources);
        let mut own = BTreeSet::from_iter(self.writers.list().map_err(CopyError::Writers)?);
        own.insert(std::process::id());
        // A process that was held may have exited by now.
        own.extend(&self.held.processes);

        let mut closed = BTreeSet::new();
        for (root, path, pid) in self.closings.iter().flatten().filter(|(.., pid)| !own.contains(pid)) {
            let Some(copied) = self.sources[*root].index.get(path) else { continue };
            // In an unprivileged LXC, fanotify names no process.
            if files.contains(&copied.inode) && !(*pid == 0 && self.held.access.contains_key(&copied.inode)) {
                closed.insert(copied.inode);
            }
        }
        if closed.is_empty() {
            return Ok(false);
        }
        if self.closed_by_foreigners.len() > MAX_CLOSED {
            self.closed_by_foreigners.clear();
        }
        self.closed_by_foreigners.extend(closed);
        self.add_foreign_files();
        Ok(true)
    }

    /// True if a process outside the containers has lately written during a freeze, so that another freeze would fail.
    pub(super) fn is_freeze_futile(&self) -> bool {
        self.freeze_spoilt_at.is_some_and(|at| at.elapsed() < FREEZE_RESPITE)
    }
}
