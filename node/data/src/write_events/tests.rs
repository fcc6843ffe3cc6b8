//! Tests the watches against the running kernel, on ext4 and XFS.

use std::assert_matches;
use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::PoisonError;

use rand::{RngExt as _, SeedableRng as _};
use rustix::fs::FallocateFlags;
use rustix::mm::{MapFlags, MprotectFlags, ProtFlags};

use super::changes::{Change, Changes, MAX_RANGES};
use super::*;

const BLOCK: u64 = ways::ALIGNMENT as u64;
const SIZE: u64 = 64 * BLOCK;
const NOTHING: Written = Written::Ranges(Vec::new());

/// Runs a test in a folder of the temporary file system, and in one on XFS.
fn on_each_file_system(name: &str, test: impl Fn(&Path) + Sync) {
    // The tests take turns, since lost events concern all watches of the process. They share one tracer, because a
    // tracer is slow to close.
    static TURN: Mutex<Option<Arc<Tracer>>> = Mutex::new(None);
    if dunlin_test_host::skips_root_test() {
        return;
    }
    if !rustix::process::geteuid().is_root() {
        return dunlin_test_host::skip_test(name, "needs root");
    }
    let mut turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    *turn = Some(lock(&REGISTRY).find_or_start_tracer().unwrap());
    let folder = tempfile::tempdir().unwrap();
    test(folder.path());
    let image = folder.path().join("image");
    File::create(&image).unwrap().set_len(300 << 20).unwrap();
    match Command::new("mkfs.xfs").arg("-q").arg(&image).status() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return,
        status => assert!(status.unwrap().success()),
    }
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // SAFETY: the table of descriptors stays shared.
            unsafe { rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::NEWNS) }.unwrap();
            let private = rustix::mount::MountPropagationFlags::PRIVATE | rustix::mount::MountPropagationFlags::REC;
            rustix::mount::mount_change("/", private).unwrap();
            let target = folder.path().join("xfs");
            fs::create_dir(&target).unwrap();
            assert!(Command::new("mount").arg("-oloop").arg(&image).arg(&target).status().unwrap().success());
            test(&target);
        });
    });
}

struct Watched {
    path: PathBuf,
    file: File,
    watch: FileWatch,
}

impl Watched {
    fn create(folder: &Path) -> Self {
        let path = folder.join("file");
        fs::write(&path, vec![1; SIZE as usize]).unwrap();
        let file = File::options().read(true).write(true).open(&path).unwrap();
        Self { watch: watch(&path), path, file }
    }

    /// Uses a tracer of its own, with other tracepoints for direct writes.
    fn restart_with(&mut self, direct: &'static [tracepoints::Tracepoint]) {
        let entry = Entry::open_root(&self.path).unwrap();
        let kind = Kind::from_magic(rustix::fs::fstatfs(&self.file).unwrap().f_type as u32).unwrap();
        let file = proof::create_file(&Entry::open_root(self.path.parent().unwrap()).unwrap()).unwrap();
        let probe = Probe::start(Tracer::start(direct).unwrap(), kind, file).unwrap();
        self.watch = FileWatch::with_probe(&entry, probe).unwrap();
    }

    fn assert_write_is_a_range(&self) {
        ways::by_pwrite(&self.file, 5000, b"abc");
        assert_eq!(self.watch.take(), Written::Ranges(Vec::from_iter(Some(5000..5003))));
    }

    /// Writes until the ring of one processor is full, while nothing can drain it.
    fn overflow(&self) {
        let _state = lock(&self.watch.probe.tracer.state);
        let noise = tempfile::tempfile_in(self.path.parent().unwrap()).unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                proof::move_to(rustix::thread::sched_getcpu()).unwrap();
                for _ in 0..tracer::MAX_RING / 32 {
                    noise.write_all_at(b"x", 0).unwrap();
                }
                self.file.write_all_at(b"lost", 0).unwrap();
            });
        });
    }
}

fn watch(path: &Path) -> FileWatch {
    FileWatch::start(&Entry::open_root(path).unwrap(), &Entry::open_root(path.parent().unwrap()).unwrap()).unwrap()
}

fn covers(written: &Written, wanted: Range<u64>) -> bool {
    let Written::Ranges(ranges) = written else { return false };
    ranges.iter().any(|range| range.start <= wanted.start && wanted.end <= range.end)
}

const RESHAPES: [FallocateFlags; 4] = [
    FallocateFlags::PUNCH_HOLE.union(FallocateFlags::KEEP_SIZE),
    FallocateFlags::ZERO_RANGE,
    FallocateFlags::INSERT_RANGE,
    FallocateFlags::COLLAPSE_RANGE,
];

#[test]
fn every_way_of_writing_gives_a_range() {
    on_each_file_system("every_way_of_writing_gives_a_range", |folder| {
        let watched = Watched::create(folder);
        watched.assert_write_is_a_range();
        assert_eq!(watched.watch.take(), NOTHING);
        let direct = if watched.watch.sees_direct_writes() { &ways::DIRECT[..] } else { &[] };
        for (name, way) in ways::BUFFERED.iter().chain(direct) {
            for offset in [8 * BLOCK, watched.file.metadata().unwrap().len()] {
                // A direct write that must not block fails at first if the page cache is dirty, and gives `Unknown`.
                watched.file.sync_data().unwrap();
                way(&watched.file, offset, &[2; 2 * BLOCK as usize]);
                let written = watched.watch.take();
                assert!(covers(&written, offset..offset + 2 * BLOCK), "{name} at {offset}: {written:?}");
            }
        }
    });
}

#[test]
fn direct_write_without_completion_events_gives_unknown() {
    on_each_file_system("direct_write_without_completion_events_gives_unknown", |folder| {
        let mut watched = Watched::create(folder);
        watched.restart_with(&tracepoints::DIRECT[1..]);
        assert!(!watched.watch.sees_direct_writes());
        for (name, way) in ways::DIRECT {
            way(&watched.file, BLOCK, &[2; BLOCK as usize]);
            assert_eq!(watched.watch.take(), Written::Unknown, "{name}");
        }
        watched.assert_write_is_a_range();
    });
}

#[test]
fn changes_other_than_writes_give_unknown() {
    on_each_file_system("changes_other_than_writes_give_unknown", |folder| {
        let Watched { file, watch, .. } = Watched::create(folder);
        for mode in RESHAPES {
            rustix::fs::fallocate(&file, mode, BLOCK, BLOCK).unwrap();
            assert_eq!(watch.take(), Written::Unknown, "{mode:?}");
        }
        file.set_len(SIZE - 1).unwrap();
        file.set_len(SIZE).unwrap();
        assert_eq!(watch.take(), Written::Unknown, "truncation");

        let mut other = tempfile::tempfile_in(folder).unwrap();
        io::Write::write_all(&mut other, &[3; SIZE as usize]).unwrap();
        if rustix::fs::ioctl_ficlone(&file, &other).is_err() {
            const EXT4_IOC_MOVE_EXT: u32 = 0xc028_660f;
            file.sync_all().unwrap();
            other.sync_all().unwrap();
            let mut request = [(file.as_raw_fd() as u64) << 32, 8, 8, 1, 0];
            // SAFETY: the request has the layout of `struct move_extent`, and outlives the call.
            let result = unsafe { libc::ioctl(other.as_raw_fd(), EXT4_IOC_MOVE_EXT as _, &raw mut request) };
            if result != 0 {
                // Some kernels refuse the exchange.
                return assert_eq!(io::Error::last_os_error().raw_os_error(), Some(libc::EPERM));
            }
        }
        assert_eq!(watch.take(), Written::Unknown, "reflink or exchange");
    });
}

#[test]
fn mapping_gives_unknown_once_it_is_shared_and_writable() {
    on_each_file_system("mapping_gives_unknown_once_it_is_shared_and_writable", |folder| {
        let Watched { file, watch, .. } = Watched::create(folder);
        ways::by_mmap(&file, 0, b"abc");
        assert_eq!(watch.take(), Written::Unknown);
        for (sharing, expected) in [(MapFlags::PRIVATE, NOTHING), (MapFlags::SHARED, Written::Unknown)] {
            // SAFETY: the mapping is new, and is never accessed.
            unsafe {
                let start = rustix::mm::mmap(std::ptr::null_mut(), 1, ProtFlags::READ, sharing, &file, 0).unwrap();
                assert_eq!(watch.take(), NOTHING);
                rustix::mm::mprotect(start, 1, MprotectFlags::READ | MprotectFlags::WRITE).unwrap();
                rustix::mm::munmap(start, 1).unwrap();
            }
            assert_eq!(watch.take(), expected);
        }
    });
}

#[test]
fn growth_and_writeback_do_not_give_unknown() {
    on_each_file_system("growth_and_writeback_do_not_give_unknown", |folder| {
        let watched = Watched::create(folder);
        rustix::fs::fallocate(&watched.file, FallocateFlags::empty(), SIZE, SIZE).unwrap();
        assert_eq!(watched.watch.take(), NOTHING);
        for offset in [SIZE + 9 * BLOCK, SIZE + BLOCK, 2 * SIZE, 2 * SIZE + BLOCK] {
            let file = File::options().write(true).open(&watched.path).unwrap();
            ways::by_pwrite(&file, offset, &[2; BLOCK as usize]);
            file.sync_all().unwrap();
            drop(file);
            assert!(covers(&watched.watch.take(), offset..offset + BLOCK));
        }
    });
}

#[test]
fn each_watch_gets_all_writes_of_its_own_file() {
    on_each_file_system("each_watch_gets_all_writes_of_its_own_file", |folder| {
        let watched = Watched::create(folder);
        let second = watch(&watched.path);
        fs::write(folder.join("other"), "other").unwrap();
        watched.assert_write_is_a_range();
        assert!(covers(&second.take(), 5000..5003));
    });
}

#[test]
fn replaced_file_gives_unknown() {
    on_each_file_system("replaced_file_gives_unknown", |folder| {
        let Watched { path, file, watch } = Watched::create(folder);
        drop(file);
        fs::remove_file(&path).unwrap();
        File::create(&path).unwrap().set_len(SIZE).unwrap();
        assert_eq!(watch.take(), Written::Unknown);
    });
}

#[test]
fn overflow_or_stopped_event_gives_unknown_and_then_recovers() {
    on_each_file_system("overflow_or_stopped_event_gives_unknown_and_then_recovers", |folder| {
        let watched = Watched::create(folder);
        let disturbances: [fn(&Watched); 2] =
            [Watched::overflow, |watched| lock(&watched.watch.probe.tracer.state).deafen_for_tests()];
        for disturb in disturbances {
            disturb(&watched);
            assert_eq!(watched.watch.take(), Written::Unknown);
            watched.assert_write_is_a_range();
        }
    });
}

#[test]
fn failed_proof_gives_unknown_for_good() {
    on_each_file_system("failed_proof_gives_unknown_for_good", |folder| {
        let mut watched = Watched::create(folder);
        watched.restart_with(tracepoints::DIRECT);
        // Appending moves the proof's write to an offset where it is not expected.
        rustix::fs::fcntl_setfl(&watched.watch.probe.file, rustix::fs::OFlags::APPEND).unwrap();
        watched.overflow();
        for _ in 0..3 {
            assert_eq!(watched.watch.take(), Written::Unknown);
        }
        assert_matches!(watched.watch.probe.prove(), Err(Unavailable::Unreported { .. }));
    });
}

fn update_shadow(watched: &Watched, shadow: &mut Vec<u8>) {
    let written = watched.watch.take();
    let size = watched.file.metadata().unwrap().len();
    shadow.resize(size as usize, 0);
    let ranges = match written {
        Written::Ranges(ranges) => ranges,
        Written::Unknown => Vec::from_iter(Some(0..size)),
    };
    for range in ranges {
        let part = &mut shadow[range.start.min(size) as usize..range.end.min(size) as usize];
        watched.file.read_exact_at(part, range.start).unwrap();
    }
}

#[test]
fn shadow_copy_equals_file_after_random_changes() {
    on_each_file_system("shadow_copy_equals_file_after_random_changes", |folder| {
        let mut random = rand_chacha::ChaCha8Rng::seed_from_u64(1);
        let watched = Watched::create(folder);
        let file = &watched.file;
        let mut shadow = fs::read(&watched.path).unwrap();
        for step in 0..600 {
            let size = file.metadata().unwrap().len();
            let offset = random.random_range(0..size + 2 * BLOCK);
            let block = offset.min(size - 3 * BLOCK) / BLOCK * BLOCK;
            let data = vec![random.random(); random.random_range(1..3 * BLOCK as usize)];
            match random.random_range(0..40) {
                0 => file.set_len(offset.max(SIZE / 2)).unwrap(),
                1 => rustix::fs::fallocate(file, RESHAPES[random.random_range(0..4)], block, BLOCK).unwrap(),
                2 => ways::by_mmap(file, block, &data),
                3 => rustix::fs::fallocate(file, FallocateFlags::empty(), offset, BLOCK).unwrap(),
                4..10 => ways::DIRECT[random.random_range(0..3)].1(file, block, &[data[0]; BLOCK as usize]),
                _ => ways::BUFFERED[random.random_range(0..ways::BUFFERED.len())].1(file, offset, &data),
            }
            if random.random_ratio(1, 3) {
                update_shadow(&watched, &mut shadow);
                assert!(shadow == fs::read(&watched.path).unwrap(), "step {step}");
            }
        }
    });
}

#[test]
fn shadow_copy_equals_file_after_concurrent_appends() {
    on_each_file_system("shadow_copy_equals_file_after_concurrent_appends", |folder| {
        let watched = Watched::create(folder);
        let mut shadow = fs::read(&watched.path).unwrap();
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for index in 0..20_000 {
                    watched.file.write_all_at(&[7; 500], SIZE + index * 500).unwrap();
                }
            });
            while !writer.is_finished() {
                update_shadow(&watched, &mut shadow);
            }
        });
        update_shadow(&watched, &mut shadow);
        assert!(shadow == fs::read(&watched.path).unwrap());
    });
}

#[test]
fn scattered_writes_merge_into_a_bounded_cover() {
    let writes = (0..5 * MAX_RANGES as u64).map(|index| index * index..index * index + 1);
    let mut changes = Changes::default();
    for write in writes.clone().rev() {
        changes.add(Change::Write(write));
    }
    let ranges = changes.into_ranges(0).unwrap();
    assert!(ranges.len() <= MAX_RANGES);
    assert!(ranges.is_sorted_by(|first, second| first.end < second.start));
    for write in writes {
        assert!(ranges[ranges.partition_point(|range| range.end <= write.start)].contains(&write.start));
    }
}

#[test]
fn file_on_another_file_system_is_unavailable() {
    let open = |path| Entry::open_root(Path::new(path)).unwrap();
    assert_matches!(FileWatch::start(&open("/proc/version"), &open("/proc")), Err(Unavailable::Unsupported));
}
