//! Copies between two threads, and compares both trees with code that shares nothing with the copy.

mod boots;
mod checks;
mod copies;
mod cuts;
mod damage;
mod deletions;
mod disks;
mod exact;
mod file_systems;
mod first_reads;
mod foreign;
mod holds;
mod limited_hosts;
mod long_paths;
mod manifests;
mod marks;
pub(crate) mod model;
mod naming;
mod old_copies;
mod parents;
mod resuming;
mod scrubs;
mod tails;
mod trusted_moves;
mod ways;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, symlink};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime};

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{BranchId, Lineage, VolumeName};
use tempfile::TempDir;

use crate::blocks::MIN_BLOCK as BLOCK;
use crate::*;

/// Longer than a tick of the kernel's clock for file times.
const SETTLING: Duration = Duration::from_millis(20);
/// The id of a writer that has no threads and no files.
const NO_PROCESS: u32 = u32::MAX;

/// The description of each path below a root.
pub(crate) type Tree = BTreeMap<PathBuf, String>;

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// True if a test has to be skipped.
fn lacks_root(test: &str) -> bool {
    if dunlin_test_host::skips_root_test() {
        return true;
    }
    if !is_root() {
        dunlin_test_host::skip_test(test, "needs root");
    }
    !is_root()
}

/// Returns once the stamps of all earlier changes have settled.
fn let_stamps_settle() {
    let settled = SystemTime::now() + SETTLING;
    while let Ok(left) = settled.duration_since(SystemTime::now()) {
        thread::park_timeout(left);
    }
}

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

/// Processes that write only between cuts, and so count as frozen.
struct Idle(Vec<u32>);

impl Writers for Idle {
    fn list(&mut self) -> io::Result<Vec<u32>> {
        Ok(self.0.clone())
    }

    fn list_running(&mut self) -> Vec<u32> {
        Vec::new()
    }

    fn hold(&mut self, _hold: Hold, _limit: Duration) -> io::Result<Option<Instant>> {
        Ok(Some(Instant::now()))
    }

    fn release(&mut self) -> bool {
        true
    }
}

/// An original in `original`, and a copy in `standby/copy` with its files in `standby/staging/data`.
pub(crate) struct Hosts {
    folder: TempDir,
    /// For each root of the next stream, the end of the names `original` and `staging`.
    suffixes: &'static [&'static str],
    /// False if the roots of the next stream have no history.
    pub(crate) is_protected: bool,
    /// True if the next stream keeps a log, and resumes that of the last one.
    resumes: bool,
    pub(crate) group_copy: Arc<GroupCopy>,
    sent: Arc<AtomicU64>,
    progress: Arc<Progress>,
    /// The lineage of the next stream.
    lineage: Lineage,
    receiver: Option<JoinHandle<Result<(), CopyError>>>,
}

impl Hosts {
    pub(crate) fn new() -> Self {
        let folder = TempDir::new().unwrap();
        fs::create_dir(folder.path().join("original")).unwrap();
        let group_copy = Arc::new(GroupCopy::open(&folder.path().join("standby/copy"), "bergen").unwrap());
        Self {
            folder,
            suffixes: &[""],
            is_protected: true,
            resumes: false,
            group_copy,
            sent: Arc::default(),
            progress: Arc::default(),
            lineage: Lineage::default(),
            receiver: None,
        }
    }

    pub(crate) fn path(&self, path: &str) -> PathBuf {
        self.folder.path().join(path)
    }

    pub(crate) fn copy(&self) -> PathBuf {
        self.path("standby/staging/data")
    }

    /// Waits for the receiver, whose sender must have ended.
    pub(crate) fn join(&mut self) -> Option<Result<(), CopyError>> {
        self.receiver.take().map(|receiver| receiver.join().unwrap())
    }

    /// Opens the copy again, as after a crash of the agent.
    pub(crate) fn restart(&mut self) {
        self.join();
        self.group_copy = Arc::new(GroupCopy::open(&self.path("standby/copy"), "bergen").unwrap());
    }

    /// Puts the next stream on a branch of its own, which starts from the original's mark.
    fn branch_off(&mut self, run: u64) {
        let mark = find_mark(&self.path("original")).unwrap_or_default();
        self.lineage = mark.continue_on(BranchId::new(run, NodeId([1; 16]), Hlc::default()));
    }

    /// Starts a receiver, once the last one has ended.
    fn listen(&mut self) -> UnixStream {
        self.join();
        let (near, far) = UnixStream::pair().unwrap();
        let copied_root = |suffix| CopiedRoot {
            name: VolumeName(format!("data{suffix}")),
            since: Hlc::default(),
            is_protected: self.is_protected,
            is_marked: is_root(),
            lineage: self.lineage.clone(),
            labels: BTreeMap::new(),
            options: BTreeMap::new(),
            staging: self.path(&format!("standby/staging{suffix}")),
        };
        let roots: Vec<CopiedRoot> = self.suffixes.iter().map(copied_root).collect();
        let group_copy = Arc::clone(&self.group_copy);
        self.receiver = Some(thread::spawn(move || group_copy.receive(&roots, None, open_channel(far), |_| Ok(()))));
        near
    }

    fn start(&mut self, channel: Channel, writers: impl Writers + 'static) -> Result<Sender, CopyError> {
        self.progress = Arc::default();
        let original = |suffix| {
            let path = self.path(&format!("original{suffix}"));
            // An agent marks a file only in a group without a folder.
            let is_marked = is_root() && (!path.is_file() || !self.path("original").is_dir());
            let owed_mark = Some(self.path(&format!("marked/owed/data{suffix}")));
            Original { path, lineage: is_marked.then(|| self.lineage.clone()), owed_mark }
        };
        let originals: Vec<Original> = self.suffixes.iter().map(original).collect();
        let log = self.resumes.then(|| self.path("log"));
        let mut sender = Sender::start(&originals, log, channel, Box::new(writers), Arc::clone(&self.progress))?;
        sender.settling = SETTLING;
        sender.quiet = Duration::ZERO;
        sender.renames_from = 0;
        Ok(sender)
    }

    /// Starts a stream that breaks after `limit` bytes.
    fn connect_for(&mut self, limit: u64, writers: impl Writers + 'static) -> Result<Sender, CopyError> {
        let stream = self.listen();
        self.sent = Arc::default();
        let meter = Meter { stream: stream.try_clone().unwrap(), sent: Arc::clone(&self.sent), limit };
        self.start(Channel::new(stream, meter), writers)
    }

    fn connect_with(&mut self, writers: impl Writers + 'static) -> Sender {
        self.connect_for(u64::MAX, writers).unwrap()
    }

    pub(crate) fn connect(&mut self) -> Sender {
        self.connect_with(Idle(Vec::new()))
    }

    fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    pub(crate) fn describe_copy(&self) -> Tree {
        self.group_copy.apply_journal();
        describe(&self.copy())
    }

    #[track_caller]
    fn assert_same(&self) {
        assert_eq!(self.describe_copy(), describe(&self.path("original")));
    }
}

fn open_channel(stream: UnixStream) -> Channel {
    Channel::new(stream.try_clone().unwrap(), stream)
}

/// Makes a cut. On a busy machine, a freeze can be too short for anything.
#[track_caller]
pub(crate) fn make_cut(sender: &mut Sender) -> CutOutcome {
    try_cut(sender).unwrap()
}

fn try_cut(sender: &mut Sender) -> Result<CutOutcome, CopyError> {
    for _ in 0..1_000 {
        let outcome = sender.cut()?;
        if outcome.moment.is_some() {
            return Ok(outcome);
        }
    }
    panic!("each cut fails");
}

/// Everything that a copy must preserve, for each path.
pub(crate) fn describe(root: &Path) -> Tree {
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

/// Writes blocks that are equal, and do not compress.
fn write_blocks(path: &Path, count: u64) -> File {
    let mut block = [0; BLOCK as usize];
    blake3::Hasher::new().finalize_xof().fill(&mut block);
    fs::write(path, block.repeat(count as usize)).unwrap();
    File::options().read(true).write(true).open(path).unwrap()
}
