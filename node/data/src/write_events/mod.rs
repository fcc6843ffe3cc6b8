//! Names the byte ranges of a file that were written, from the kernel's tracepoints. Needs root, and ext4 or XFS.
//!
//! A missed write would corrupt a copy silently. So every doubt yields [`Written::Unknown`], and no file system is
//! trusted before writes to a probe file have caused the expected events.
//!
//! The caller has to cover what causes no event:
//!
//! - Writes through a mapping. The creation of a shared writable mapping is reported. With
//!   [`FileWatch::sees_mapped_writes`], the first write to each clean page is reported too.
//! - The end of an asynchronous direct write, unless [`FileWatch::sees_direct_writes`].
//! - Growth without a write. Such bytes are zero.

mod changes;
mod disks;
mod handle;
mod proof;
mod ring;
#[cfg(test)]
mod tests;
mod tracepoints;
mod tracer;
#[cfg(test)]
pub(crate) mod ways;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use rustix::fs::{AtFlags, StatxAttributes, StatxFlags};

pub(crate) use self::disks::DiskWatch;
use self::handle::Follower;
pub(crate) use self::handle::{wait_for_lock, write_dirty_pages};
use self::proof::Probe;
use self::tracepoints::{Kind, Layout};
use self::tracer::Tracer;
use crate::tree::Entry;

/// How long `start` repeats a file system's failure without trying again.
const RETRY_AFTER: Duration = Duration::from_secs(300);

static REGISTRY: Mutex<Registry> =
    Mutex::new(Registry { tracer: Weak::new(), probes: BTreeMap::new(), failures: BTreeMap::new() });

/// The changes to a file since the previous [`FileWatch::take`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Written {
    /// The written ranges, sorted and merged. They may cover more than was written, and reach beyond the file's end.
    Ranges(Vec<Range<u64>>),
    /// Any byte may have changed, and the change may still be under way.
    Unknown,
}

/// Why a file cannot be watched.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Unavailable {
    #[error("write events need a regular file on ext4 or XFS, without DAX")]
    Unsupported,
    #[error("the folder for the probe file is on another file system")]
    ForeignFolder,
    #[error("the kernel has no usable tracepoint {0}")]
    Tracepoint(&'static str),
    #[error("the kernel did not report {way} on processor {cpu}")]
    Unreported { way: &'static str, cpu: usize },
    #[error("the kernel keeps losing write events")]
    Lossy,
    #[error("cannot {action}: {error}")]
    Io { action: &'static str, error: Arc<io::Error> },
}

/// Wraps an error of the system. `action` completes "cannot".
fn cannot<E: Into<io::Error>>(action: &'static str) -> impl Fn(E) -> Unavailable {
    move |error| Unavailable::Io { action, error: Arc::new(error.into()) }
}

/// Locks a mutex, and panics if it is poisoned, because the thread that panicked may have dropped an event. That is why
/// this module does not use `parking_lot`.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a thread panicked while it handled write events")
}

/// The kind of an entry's file system. Fails if that file system has no write events.
fn find_kind(entry: &Entry) -> Result<Kind, Unavailable> {
    let inspect = cannot("inspect the file");
    let magic = rustix::fs::statfs(entry.alias()).map_err(&inspect)?.f_type as u32;
    let status = rustix::fs::statx(rustix::fs::CWD, entry.alias(), AtFlags::empty(), StatxFlags::empty());
    if status.map_err(&inspect)?.stx_attributes.contains(StatxAttributes::DAX) {
        return Err(Unavailable::Unsupported);
    }
    Kind::from_magic(magic).ok_or(Unavailable::Unsupported)
}

/// False if the kernel cannot report the writes to an entry's file system, or the agent may not ask it.
pub(crate) fn has_tracepoints(entry: &Entry) -> bool {
    find_kind(entry).and_then(|kind| Layout::read_all(&[kind], tracepoints::DIRECT)).is_ok()
}

/// Follows the writes to one regular file until it is dropped. It does not keep the file open.
#[derive(Debug)]
pub(crate) struct FileWatch {
    follower: Follower,
    probe: Arc<Probe>,
}

impl FileWatch {
    /// Starts to follow `file`. A probe file without a name is created in or beside `folder`, which must be on the file
    /// system of `file`.
    pub(crate) fn start(file: &Entry, folder: &Entry) -> Result<Self, Unavailable> {
        let kind = find_kind(file)?;
        if !file.metadata.is_file() {
            return Err(Unavailable::Unsupported);
        }
        if folder.metadata.dev() != file.metadata.dev() {
            return Err(Unavailable::ForeignFolder);
        }
        let probe = lock(&REGISTRY).find_or_prove(folder, kind)?;
        Self::with_probe(file, probe)
    }

    /// Starts to follow `file` as [`Self::start`] does, and also each of its pages that becomes dirty.
    pub(crate) fn start_with_mappings(file: &Entry, folder: &Entry) -> Result<Self, Unavailable> {
        let mut watch = Self::start(file, folder)?;
        watch.probe.tracer.listen_to(Kind::DirtyPages)?;
        watch.probe.prove()?;
        let pages = watch.probe.tracer.subscribe_to_pages(file.metadata.dev(), file.metadata.ino());
        watch.follower.dirty_pages = Some(pages.map_err(cannot("find the disk of the file"))?);
        Ok(watch)
    }

    /// True if a write through a mapping is reported as a range, unless its page is dirty already.
    pub(crate) fn sees_mapped_writes(&self) -> bool {
        self.follower.dirty_pages.is_some() && self.probe.reports_dirty_pages.load(Ordering::SeqCst)
    }

    fn with_probe(file: &Entry, probe: Arc<Probe>) -> Result<Self, Unavailable> {
        let follower = Follower::start(&probe.tracer, &file.alias()).map_err(cannot("open the file"))?;
        Ok(Self { follower, probe })
    }

    /// Reports at least every write that has returned to its writer. The data and the size that belong to a range can
    /// be read when this returns: it waits for a write that holds the file's lock.
    pub(crate) fn take(&self) -> Written {
        let (written, epoch) = self.follower.take(&self.probe.file);
        if self.probe.is_proven_in(epoch) && self.sees_mapped_writes() == self.follower.dirty_pages.is_some() {
            return written;
        }
        if self.probe.prove().is_err() {
            lock(&REGISTRY).record_failure_of(&self.probe);
        }
        Written::Unknown
    }

    /// True if direct writes are reported as ranges, on completion. Direct reads are then reported too. If false, a
    /// direct write yields `Unknown` when it is submitted.
    pub(crate) fn sees_direct_writes(&self) -> bool {
        self.probe.tracer.sees_direct_writes()
    }
}

/// The state that all watches of the process share. The maps' keys are device numbers.
struct Registry {
    tracer: Weak<Tracer>,
    probes: BTreeMap<u64, Weak<Probe>>,
    failures: BTreeMap<u64, (Instant, Unavailable)>,
}

impl Registry {
    fn find_or_prove(&mut self, folder: &Entry, kind: Kind) -> Result<Arc<Probe>, Unavailable> {
        let device = folder.metadata.dev();
        self.failures.retain(|_, (time, _)| time.elapsed() < RETRY_AFTER);
        self.probes.retain(|_, probe| probe.strong_count() > 0);
        if let Some((_, failure)) = self.failures.get(&device) {
            return Err(failure.clone());
        }
        if let Some(probe) = self.probes.get(&device).and_then(Weak::upgrade) {
            return Ok(probe);
        }
        // The tracer comes first, so that a kernel without one wakes no disk.
        let proven = match self.find_or_start_tracer() {
            Ok(tracer) => {
                // A folder that refuses a new file says nothing about its file system, so this error is not remembered.
                let file = proof::create_file(folder).map_err(cannot("create a probe file"))?;
                Probe::start(tracer, kind, file)
            }
            Err(failure) => Err(failure),
        };
        match &proven {
            Ok(probe) => {
                self.probes.insert(device, Arc::downgrade(probe));
            }
            Err(Unavailable::Lossy) => {}
            Err(failure) => {
                self.failures.insert(device, (Instant::now(), failure.clone()));
            }
        }
        proven
    }

    fn find_or_start_tracer(&mut self) -> Result<Arc<Tracer>, Unavailable> {
        let tracer = self.tracer.upgrade().map_or_else(|| Tracer::start(tracepoints::DIRECT), Ok)?;
        self.tracer = Arc::downgrade(&tracer);
        Ok(tracer)
    }

    /// Keeps new watches from using a probe whose proof has failed permanently.
    fn record_failure_of(&mut self, probe: &Arc<Probe>) {
        let Some(failure) = probe.failure.get() else { return };
        for (device, _) in self.probes.extract_if(.., |_, known| known.as_ptr() == Arc::as_ptr(probe)) {
            self.failures.insert(device, (Instant::now(), failure.clone()));
        }
    }
}
