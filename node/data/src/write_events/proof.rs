//! Proves that a file system's events arrive: changes a probe file in each way on each processor, and checks the
//! events.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use rustix::fs::{FallocateFlags, Mode, OFlags};
use rustix::io::Errno;
use rustix::thread::CpuSet;

use super::handle::{Follower, write_dirty_pages};
use super::ring::Mapping;
use super::tracepoints::Kind;
use super::tracer::{Epoch, Tracer};
use super::{Unavailable, Written, cannot, lock};
use crate::tree::Entry;

/// A multiple of every block size. Each way changes the probe file from this offset on.
const UNIT: u64 = 64 << 10;
const BLOCK: usize = 4096;
/// How often a proof is tried when events are lost meanwhile.
const ATTEMPTS: usize = 3;

#[repr(align(4096))]
struct Aligned([u8; BLOCK]);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Expected {
    Range,
    /// A range or `Unknown`.
    Either,
    Unknown,
}

type Way = (&'static str, Expected, fn(&File) -> io::Result<()>);

const WAYS: [Way; 9] = [
    ("a write", Expected::Range, |file| file.write_all_at(&[1; BLOCK], UNIT)),
    ("a direct write", Expected::Either, write_direct),
    ("a copy", Expected::Either, |file| {
        Ok(rustix::fs::copy_file_range(file, Some(&mut 0), file, Some(&mut { UNIT }), UNIT as usize).map(drop)?)
    }),
    ("a mapping", Expected::Unknown, |file| Mapping::new(file, BLOCK).map(drop)),
    ("a hole", Expected::Unknown, |file| allocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE)),
    ("zeroing", Expected::Unknown, |file| allocate(file, FallocateFlags::ZERO_RANGE)),
    ("an insertion", Expected::Unknown, |file| allocate(file, FallocateFlags::INSERT_RANGE)),
    // A collapse and a truncation both restore the size, so that only an event can reveal them.
    ("a collapse", Expected::Unknown, |file| {
        let size = file.metadata()?.len();
        allocate(file, FallocateFlags::COLLAPSE_RANGE).and_then(|()| file.set_len(size))
    }),
    ("a truncation", Expected::Unknown, |file| {
        let size = file.metadata()?.len();
        file.set_len(0).and_then(|()| file.set_len(size))
    }),
];

fn write_direct(file: &File) -> io::Result<()> {
    rustix::fs::fcntl_setfl(file, OFlags::DIRECT)?;
    let written = file.write_all_at(&Aligned([2; BLOCK]).0, UNIT);
    rustix::fs::fcntl_setfl(file, OFlags::empty())?;
    written
}

fn allocate(file: &File, mode: FallocateFlags) -> io::Result<()> {
    match rustix::fs::fallocate(file, mode, UNIT, UNIT) {
        // ext4 with `bigalloc` may need a larger unit.
        Err(Errno::INVAL) => Err(Errno::OPNOTSUPP.into()),
        result => Ok(result?),
    }
}

/// Creates a probe file without a name, preferably in the parent of `folder`, or else in `folder`. The parent comes
/// first because inotify reports even such a file to the programs that watch the folder.
pub(super) fn create_file(folder: &Entry) -> io::Result<File> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    let create_in = |folder: &Entry| rustix::fs::open(folder.alias(), flags, Mode::RUSR | Mode::WUSR).map(File::from);
    if let Ok(above) = Entry::open_root(&folder.alias().join(".."))
        && above.identity().0 == folder.identity().0
        && let Ok(file) = create_in(&above)
    {
        return Ok(file);
    }
    Ok(create_in(folder)?)
}

/// The probe file of one file system. While the file is open, no other file system can get its device number.
#[derive(Debug)]
pub(super) struct Probe {
    pub(super) tracer: Arc<Tracer>,
    pub(super) file: File,
    /// The reason why a proof has failed. After a failure, the probe tries no further proof.
    pub(super) failure: OnceLock<Unavailable>,
    /// The epoch of the last proof. The lock is held during a proof.
    proven: Mutex<Option<Epoch>>,
    /// True if the last proof has also seen writes through a mapping. The other events are usable even if this is
    /// false.
    pub(super) reports_dirty_pages: AtomicBool,
}

impl Probe {
    pub(super) fn start(tracer: Arc<Tracer>, kind: Kind, file: File) -> Result<Arc<Self>, Unavailable> {
        tracer.listen_to(kind)?;
        let probe = Self {
            tracer,
            file,
            failure: OnceLock::new(),
            proven: Mutex::new(None),
            reports_dirty_pages: false.into(),
        };
        probe.prove()?;
        Ok(Arc::new(probe))
    }

    pub(super) fn is_proven_in(&self, epoch: Option<Epoch>) -> bool {
        epoch.is_some() && *lock(&self.proven) == epoch && self.failure.get().is_none()
    }

    /// Makes sure that the current epoch has a proof.
    pub(super) fn prove(&self) -> Result<(), Unavailable> {
        let mut proven = lock(&self.proven);
        if let Some(failure) = self.failure.get() {
            return Err(failure.clone());
        }
        for _ in 0..ATTEMPTS {
            let (epoch, cpus) = self.tracer.status().ok_or(Unavailable::Lossy)?;
            if *proven == Some(epoch) {
                return Ok(());
            }
            // The proof runs in a new thread, so that the caller's processor affinity stays as it is.
            let outcome = std::thread::scope(|scope| {
                let thread = std::thread::Builder::new().spawn_scoped(scope, || self.try_all_ways(epoch, &cpus));
                let thread = thread.map_err(cannot("start the thread for the proof"))?;
                thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            });
            match outcome {
                Ok(()) => {
                    *proven = Some(epoch);
                    return Ok(());
                }
                Err(Unavailable::Lossy) => {}
                Err(failure) => return Err(self.failure.get_or_init(|| failure).clone()),
            }
        }
        Err(Unavailable::Lossy)
    }

    fn try_all_ways(&self, epoch: Epoch, cpus: &[usize]) -> Result<(), Unavailable> {
        let failed = cannot("write the probe file");
        let path = format!("/proc/self/fd/{}", self.file.as_raw_fd());
        let mut reports_dirty_pages = self.tracer.listens_to(Kind::DirtyPages);
        for &cpu in cpus {
            move_to(cpu).map_err(cannot("run on every processor"))?;
            self.file.set_len(3 * UNIT).map_err(&failed)?;
            let follower = Follower::start(&self.tracer, path.as_ref()).map_err(&failed)?;
            for (way, expected, change) in WAYS {
                match change(&self.file) {
                    Err(error) if Errno::from_io_error(&error) == Some(Errno::OPNOTSUPP) => continue,
                    result => result.map_err(&failed)?,
                }
                let (written, current) = follower.take_with(|_| self.file.try_clone());
                if current != Some(epoch) {
                    return Err(Unavailable::Lossy);
                }
                let is_reported = match written {
                    Written::Unknown => expected != Expected::Range,
                    Written::Ranges(ranges) => {
                        expected != Expected::Unknown
                            && ranges.iter().any(|range| range.start <= UNIT && range.end >= UNIT + BLOCK as u64)
                    }
                };
                if !is_reported {
                    return Err(Unavailable::Unreported { way, cpu });
                }
            }
            reports_dirty_pages = reports_dirty_pages && self.try_mapped_writes().unwrap_or(false);
        }
        self.reports_dirty_pages.store(reports_dirty_pages, Ordering::SeqCst);
        Ok(())
    }

    /// True if a write through a mapping is reported, and reported again once its page has been written to the disk.
    fn try_mapped_writes(&self) -> io::Result<bool> {
        let metadata = self.file.metadata()?;
        let mapping = Mapping::new(&self.file, 2 * UNIT as usize)?;
        self.file.write_all_at(&vec![1; 2 * UNIT as usize], 0)?;
        for value in [2, 3] {
            if !write_dirty_pages(&self.file) {
                return Ok(false);
            }
            let pages = self.tracer.subscribe_to_pages(metadata.dev(), metadata.ino())?;
            // The kernel makes the store, so that a failing disk is an error and no signal.
            let (reader, mut writer) = io::pipe()?;
            writer.write_all(&[value])?;
            // SAFETY: the target is one byte within the mapping, to which no reference exists.
            if unsafe { libc::read(reader.as_raw_fd(), mapping.start.add(UNIT as usize).cast(), 1) } != 1 {
                return Err(io::Error::last_os_error());
            }
            // Lost events end the epoch, and the next epoch gets its own proof.
            if !pages.take().0.into_ranges(0).is_some_and(|ranges| ranges.iter().any(|it| it.contains(&UNIT))) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

pub(super) fn move_to(cpu: usize) -> rustix::io::Result<()> {
    if cpu >= CpuSet::MAX_CPU {
        return Err(Errno::INVAL);
    }
    let mut set = CpuSet::new();
    set.set(cpu);
    rustix::thread::sched_setaffinity(None, &set)
}
