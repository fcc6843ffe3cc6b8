//! Copies between two threads, and compares both trees with code that shares nothing with the copy.

mod model;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, symlink};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tempfile::TempDir;

use crate::blocks::BLOCK;
use crate::wire::{Channel, Command, Kind, Reply};
use crate::*;

/// Longer than a tick of the kernel's clock for file times.
const SETTLING: Duration = Duration::from_millis(20);

/// Counts the bytes that it passes on, and fails at a limit.
#[derive(Debug)]
struct Meter {
    stream: UnixStream,
    sent: Arc<AtomicU64>,
    limit: u64,
}

impl Write for Meter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let left = self.limit - self.sent.load(Ordering::Relaxed);
        if left == 0 {
            self.stream.shutdown(std::net::Shutdown::Both)?;
        }
        let count = self.stream.write(&bytes[..bytes.len().min(left.try_into().unwrap())])?;
        self.sent.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// An original, a staging folder and a destination.
struct Hosts {
    folder: TempDir,
    sent: Arc<AtomicU64>,
    receiver: Option<JoinHandle<Result<(), CopyError>>>,
    reserve_percent: u64,
}

impl Hosts {
    fn new() -> Self {
        let hosts = Self { folder: TempDir::new().unwrap(), sent: Arc::default(), receiver: None, reserve_percent: 0 };
        fs::create_dir(hosts.path("original")).unwrap();
        hosts
    }

    fn path(&self, path: &str) -> PathBuf {
        self.folder.path().join(path)
    }

    /// Starts a receiver, once the last one has ended.
    fn listen(&mut self) -> UnixStream {
        let _earlier = self.receiver.take().map(|receiver| receiver.join().unwrap());
        let (near, far) = UnixStream::pair().unwrap();
        let mut staging = Staging::open(&self.path("staging")).unwrap();
        staging.reserve_percent = self.reserve_percent;
        self.receiver = Some(thread::spawn(move || receive(&[staging], &far, &far, || Ok(()))));
        near
    }

    /// Starts a transfer whose stream breaks after `limit` bytes.
    fn connect_for(&mut self, limit: u64) -> Result<Sender<UnixStream, Meter>, CopyError> {
        let stream = self.listen();
        self.sent = Arc::default();
        let meter = Meter { stream: stream.try_clone().unwrap(), sent: Arc::clone(&self.sent), limit };
        let mut sender = Sender::start(&[self.path("original")], stream, meter, Arc::default())?;
        sender.settling = SETTLING;
        Ok(sender)
    }

    fn connect(&mut self) -> Sender<UnixStream, Meter> {
        self.connect_for(u64::MAX).unwrap()
    }

    fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    fn copy_id(&mut self) -> CopyId {
        self.receiver.take().unwrap().join().unwrap().unwrap();
        Staging::open(&self.path("staging")).unwrap().copy_id().unwrap()
    }

    fn assert_same(&self) {
        assert_eq!(describe(&self.path("staging/data")), describe(&self.path("original")));
    }
}

/// Everything that a copy must preserve, for each path.
fn describe(root: &Path) -> BTreeMap<PathBuf, String> {
    let mut found = BTreeMap::new();
    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        let metadata = fs::symlink_metadata(&path).unwrap();
        if metadata.is_dir() {
            pending.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        }
        found.insert(path, metadata);
    }
    let mut first_names = BTreeMap::new();
    let described = found.iter().enumerate().map(|(index, (path, metadata))| {
        let content = metadata.is_file().then(|| blake3::hash(&fs::read(path).unwrap()));
        let mut value = [0; 64];
        let extended = rustix::fs::lgetxattr(path, "user.note", &mut value).ok().map(|length| value[..length].to_vec());
        let first_name = *first_names.entry(metadata.ino()).or_insert(index);
        let facts = (metadata.mode(), metadata.uid(), metadata.gid(), metadata.mtime(), metadata.mtime_nsec());
        let text = format!("{facts:?} {content:?} {:?} {extended:?} {first_name}", fs::read_link(path).ok());
        (path.strip_prefix(root).unwrap().to_owned(), text)
    });
    described.collect()
}

fn write_blocks(path: &Path, count: u64) -> File {
    fs::write(path, vec![7; (count * BLOCK) as usize]).unwrap();
    File::options().read(true).write(true).open(path).unwrap()
}

#[test]
fn changed_page_of_a_large_file_costs_one_block() {
    let mut hosts = Hosts::new();
    let file = write_blocks(&hosts.path("original/table"), 100);
    let mut sender = hosts.connect();
    sender.send_changes().unwrap();
    let before = hosts.sent();
    file.write_all_at(&[8; 8_192], 40 * BLOCK).unwrap();
    sender.finish().unwrap();
    assert!(hosts.sent() - before < BLOCK + 500, "{}", hosts.sent() - before);
    hosts.assert_same();
}

#[test]
fn broken_transfer_continues_where_it_stopped() {
    let mut hosts = Hosts::new();
    write_blocks(&hosts.path("original/table"), 100);
    let broken = hosts.connect_for(80 * BLOCK).unwrap().send_changes();
    assert!(broken.is_err());
    hosts.connect().finish().unwrap();
    assert!(hosts.sent() < 22 * BLOCK, "{}", hosts.sent());
    hosts.assert_same();
}

#[test]
fn write_to_a_page_that_was_mapped_and_dirty_reaches_the_copy() {
    let mut hosts = Hosts::new();
    let file = write_blocks(&hosts.path("original/mapped"), 1);
    let protection = libc::PROT_READ | libc::PROT_WRITE;
    // SAFETY: the mapping is new, stays for the rest of the test, and the file is longer than a page.
    let page = unsafe { libc::mmap(std::ptr::null_mut(), 4_096, protection, libc::MAP_SHARED, file.as_raw_fd(), 0) };
    assert_ne!(page, libc::MAP_FAILED);
    // SAFETY: the page is mapped for writing.
    let write = |byte: u8| unsafe { page.cast::<u8>().write_volatile(byte) };
    write(1);
    thread::sleep(2 * SETTLING);
    let mut sender = hosts.connect();
    sender.send_changes().unwrap();
    write(2);
    sender.finish().unwrap();
    assert_eq!(fs::read(hosts.path("staging/data/mapped")).unwrap()[0], 2);
}

#[test]
fn holes_stay_holes() {
    let mut hosts = Hosts::new();
    File::create(hosts.path("original/disk")).unwrap().write_all_at(b"end", 1 << 40).unwrap();
    hosts.connect().finish().unwrap();
    let copy = fs::metadata(hosts.path("staging/data/disk")).unwrap();
    assert_eq!((copy.len(), copy.blocks() * 512 <= BLOCK), ((1 << 40) + 3, true));
}

#[test]
fn single_file_is_copied() {
    let mut hosts = Hosts::new();
    fs::remove_dir(hosts.path("original")).unwrap();
    fs::write(hosts.path("original"), "{}").unwrap();
    let mut sender = hosts.connect();
    sender.send_changes().unwrap();
    fs::write(hosts.path("original"), "{\"a\": 1}").unwrap();
    sender.finish().unwrap();
    hosts.assert_same();
}

#[test]
fn folder_that_becomes_a_link_leads_nowhere_on_either_side() {
    let mut hosts = Hosts::new();
    fs::create_dir_all(hosts.path("original/a")).unwrap();
    fs::create_dir(hosts.path("outside")).unwrap();
    fs::write(hosts.path("original/a/file"), "inside").unwrap();
    fs::write(hosts.path("outside/file"), "outside").unwrap();
    let outside = describe(&hosts.path("outside"));
    let mut sender = hosts.connect();
    sender.send_changes().unwrap();
    fs::remove_dir_all(hosts.path("original/a")).unwrap();
    symlink(hosts.path("outside"), hosts.path("original/a")).unwrap();
    sender.finish().unwrap();
    hosts.assert_same();
    assert_eq!(describe(&hosts.path("outside")), outside);
}

#[test]
fn receiver_writes_nothing_outside_its_staging_folder() {
    let mut hosts = Hosts::new();
    fs::create_dir(hosts.path("outside")).unwrap();
    let absolute = hosts.path("outside/file");
    for path in [Path::new("link/file"), Path::new("../../outside/file"), &absolute] {
        let stream = hosts.listen();
        let _is_new = fs::remove_dir_all(hosts.path("staging/data"));
        let mut channel = Channel::new(&stream, &stream);
        let target = hosts.path("outside").into_os_string().into_encoded_bytes();
        channel.send(&Command::Open(Path::new("").into(), Kind::Folder)).unwrap();
        channel.send(&Command::Open(Path::new("link").into(), Kind::Link { target })).unwrap();
        channel.send_now(&Command::Open(path.into(), Kind::File { size: 1 })).unwrap();
        assert!(matches!(channel.receive().unwrap(), Reply::Failed(_)), "{path:?}");
        assert!(!absolute.exists(), "{path:?}");
    }
}

/// Calls a function before the first write.
struct Intruder<F>(UnixStream, Option<F>);

impl<F: FnOnce()> Write for Intruder<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(intrude) = self.1.take_if(|_| bytes.len() > 1_000) {
            intrude();
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn write_during_the_last_pass_fails_the_copy() {
    let mut hosts = Hosts::new();
    let file = write_blocks(&hosts.path("original/table"), 10);
    thread::sleep(SETTLING);
    let stream = hosts.listen();
    let output = Intruder(stream.try_clone().unwrap(), Some(|| file.write_all_at(b"x", 0).unwrap()));
    let sender = Sender::start(&[hosts.path("original")], stream, output, Arc::default()).unwrap();
    assert!(matches!(sender.finish(), Err(CopyError::Changed(_))));
}

#[test]
fn copy_that_has_lost_a_file_is_not_sealed() {
    let mut hosts = Hosts::new();
    fs::write(hosts.path("original/file"), "a").unwrap();
    let mut sender = hosts.connect();
    sender.send_changes().unwrap();
    fs::write(hosts.path("staging/data/stranger"), "b").unwrap();
    assert!(matches!(sender.finish(), Err(CopyError::Mismatch(_))));
}

#[test]
fn sender_learns_that_the_disk_has_no_room() {
    let mut hosts = Hosts { reserve_percent: 100, ..Hosts::new() };
    write_blocks(&hosts.path("original/table"), 1_000);
    let error = hosts.connect_for(u64::MAX).unwrap_err();
    assert!(error.to_string().ends_with("would have less than 10 % free"), "{error}");
}

#[test]
fn second_transfer_to_a_staging_folder_is_refused() {
    let hosts = Hosts::new();
    let _first = Staging::open(&hosts.path("staging")).unwrap();
    assert!(matches!(Staging::open(&hosts.path("staging")), Err(CopyError::Busy(_))));
    assert!(matches!(discard(&hosts.path("staging")), Err(CopyError::Busy(_))));
}

#[test]
fn install_keeps_other_data_and_can_be_repeated() {
    let mut hosts = Hosts::new();
    fs::write(hosts.path("original/file"), "new").unwrap();
    hosts.connect().finish().unwrap();
    let id = hosts.copy_id();
    let [staging, destination, aside] = ["staging", "destination", "aside"].map(|name| hosts.path(name));
    fs::create_dir(&destination).unwrap();
    fs::write(destination.join("file"), "old").unwrap();
    assert!(matches!(install(&staging, id, &destination, None), Err(CopyError::Occupied(_))));
    for _ in 0..2 {
        assert!(install(&staging, id, &destination, Some(&aside)).unwrap());
        assert_eq!(describe(&destination), describe(&hosts.path("original")));
        assert_eq!(fs::read_to_string(aside.join("file")).unwrap(), "old");
    }
    assert!(!staging.exists());
}

#[test]
fn new_folder_at_the_destination_is_not_taken_for_a_lost_copy() {
    let mut hosts = Hosts::new();
    hosts.connect().finish().unwrap();
    let id = hosts.copy_id();
    thread::sleep(SETTLING);
    fs::remove_dir(hosts.path("staging/data")).unwrap();
    fs::create_dir(hosts.path("destination")).unwrap();
    assert!(matches!(install(&hosts.path("staging"), id, &hosts.path("destination"), None), Err(CopyError::Lost(_))));
}

#[test]
fn destination_on_another_mount_is_found_beforehand() {
    let hosts = Hosts::new();
    let staging = Staging::open(&hosts.path("staging")).unwrap();
    for destination in ["original", "missing/below"] {
        staging.check_destination(&hosts.path(destination)).unwrap();
    }
    assert_eq!(fs::read_dir(hosts.folder.path()).unwrap().count(), 2, "nothing is left behind");
    for destination in ["/proc", "/proc/missing"] {
        assert!(matches!(staging.check_destination(Path::new(destination)), Err(CopyError::OtherMount(_))));
    }
}

#[test]
fn file_with_many_names_counts_once() {
    let mut hosts = Hosts::new();
    write_blocks(&hosts.path("original/a"), 2);
    fs::hard_link(hosts.path("original/a"), hosts.path("original/b")).unwrap();
    let stream = hosts.listen();
    let progress = Arc::<Progress>::default();
    Sender::start(&[hosts.path("original")], &stream, &stream, Arc::clone(&progress)).unwrap();
    assert_eq!(progress.bytes(), (0, 2 * BLOCK));
}
