//! The node's state file: a map from slot to bytes in one redb file, and a thread that commits in groups.
//!
//! Confirmed writes survive `kill -9` at any point: each commit is one redb transaction with an fsync, and the next
//! open rolls back a torn commit. Each value has its own checksum, so corruption costs one record, which is reported by
//! name and which peers send again. The core's loop never waits for the disk, even if it is full or hangs.

mod header;
mod writer;

use std::collections::BTreeMap;
use std::fmt;
use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use dunlin_core::text::register_text;
use dunlin_gossip::contract::{PersistOp, PersistSeq};
use dunlin_gossip::hash::{hash64, mix};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::{ClusterId, Generation, hex};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{Record, RecordId};
use redb::backends::InMemoryBackend;
use redb::{Database, ReadableDatabase as _, ReadableTable as _, StorageBackend as _, TableDefinition};
use tokio::sync::watch;

use self::writer::{Changes, Queue, Store, commit, commit_all};

const FILE: &str = "state.redb";
const FORMAT: u64 = 1;
/// Size of redb's cache. It can be small, because the core holds everything in memory.
const CACHE_BYTES: usize = 2 << 20;

const RECORDS: TableDefinition<'static, &[u8], &[u8]> = TableDefinition::new("records");
const META: TableDefinition<'static, &str, &[u8]> = TableDefinition::new("meta");
/// This metadata key exists while an agent runs. Only a clean shutdown removes it.
const RUNNING: &str = "running";

/// The progress of the disk thread. Only the latest value matters.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Progress {
    /// Everything up to this request is durable.
    pub persisted: PersistSeq,
    /// The disk failed, with this message; nothing after `persisted` will become durable.
    pub failed: Option<String>,
    /// The last attempt to commit found no room. The thread retries.
    pub is_full: bool,
    /// The number of commits so far.
    pub commits: u64,
    /// The total duration of all commits.
    pub spent: Duration,
    /// The duration of the last commit.
    pub last: Duration,
}

/// Why the disk cannot be used. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// The file belongs to another cluster.
    #[error("{} belongs to cluster {found}, and this node's keys to cluster {expected}; restore the whole directory from one backup, or start with an empty --data-dir", .path.display())]
    OtherCluster {
        /// The file.
        path: PathBuf,
        /// The cluster that the file belongs to.
        found: ClusterId,
        /// The cluster of this node's keys.
        expected: ClusterId,
    },
    /// A newer dunlin wrote it.
    #[error("{} was written by a newer dunlin (format {found}, this one reads {FORMAT}); use that version or a later one", .path.display())]
    Newer {
        /// The file.
        path: PathBuf,
        /// Its format.
        found: u64,
    },
    /// Another version of redb wrote the file, in a format that this one cannot read.
    #[error("{} has redb's file format {found}, and this dunlin reads {}; use the {} dunlin that wrote it", .path.display(), header::READABLE, if *.found > header::READABLE { "newer" } else { "older" })]
    OtherFileFormat {
        /// The file.
        path: PathBuf,
        /// Its format.
        found: u8,
    },
    /// The file is corrupt.
    #[error("{} is damaged: {detail}; move it away and join again with --join and a token; the only node of a cluster needs its backup", .path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The kind of damage.
        detail: String,
    },
    /// The file system has no room.
    #[error("cannot write {}: {detail}; make room on that file system", .path.display())]
    Full {
        /// The file.
        path: PathBuf,
        /// The system's error message.
        detail: String,
    },
    /// The operating system refused a write.
    #[error("cannot write {}: {detail}; {remedy}", .path.display())]
    Refused {
        /// The file.
        path: PathBuf,
        /// The system's error message.
        detail: String,
        /// Advice for the operator.
        remedy: &'static str,
    },
}

impl DiskError {
    fn from_redb(path: &Path, error: &redb::Error) -> Self {
        let path = path.to_owned();
        match error {
            redb::Error::Io(io) if io.kind() == std::io::ErrorKind::InvalidData => {
                Self::Damaged { path, detail: io.to_string() }
            }
            redb::Error::Io(io) if io.kind() == std::io::ErrorKind::UnexpectedEof => {
                Self::Damaged { path, detail: "it is truncated".into() }
            }
            redb::Error::Io(io) if matches!(io.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT)) => {
                Self::Full { path, detail: io.to_string() }
            }
            redb::Error::Io(io) => Self::Refused { path, detail: io.to_string(), remedy: remedy(io) },
            redb::Error::DatabaseAlreadyOpen => Self::Refused {
                path,
                detail: "another process has it open".into(),
                remedy: "stop that process, or choose another --data-dir",
            },
            // redb reports a newer format as corruption, and a flipped bit in the format number as an older format.
            _ if let Some(found) = header::file_format(&path)
                && found != header::READABLE =>
            {
                Self::OtherFileFormat { path, found }
            }
            other => Self::Damaged { path, detail: other.to_string() },
        }
    }
}

fn remedy(error: &std::io::Error) -> &'static str {
    match error.raw_os_error() {
        Some(libc::EROFS) => "mount it writable, or choose another --data-dir",
        Some(libc::EACCES | libc::EPERM) => "make it writable for this user, or choose another --data-dir",
        _ => "check the disk",
    }
}

/// The contents of the state file at the time it was opened.
#[derive(Debug)]
pub struct Loaded {
    /// Every readable record.
    pub records: Vec<Record>,
    /// The generation of this boot. It becomes durable no later than the first commit.
    pub generation: Generation,
    /// The generation of the boot before, if there was one.
    pub previous: Option<Generation>,
    /// True if the previous boot did not shut down cleanly.
    pub crashed: bool,
    /// The unreadable entries that were skipped, each as its name (or hexadecimal slot) and the reason.
    pub skipped: Vec<String>,
    /// The registers of the skipped entries that hold desired state, each with the entry's timestamp.
    pub damaged: BTreeMap<RecordId, Hlc>,
}

/// The open disk. Dropping it commits what is queued, if there is room.
pub struct Disk {
    queue: Arc<Queue>,
    progress: watch::Receiver<Progress>,
    thread: Option<JoinHandle<Store>>,
    /// The previous boot did not shut down cleanly. This boot reports that to peers.
    crashed: bool,
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Disk").field("progress", &*self.progress.borrow()).finish_non_exhaustive()
    }
}

impl Disk {
    /// Opens or creates the state file, makes the next generation durable, and reads everything. On a full disk it only
    /// reads, and the thread writes the generation once there is room.
    ///
    /// # Errors
    /// [`DiskError`]; nothing was changed then.
    pub fn open(data: &Path, cluster: ClusterId, wall: Wall, chance: u64) -> Result<(Self, Loaded), DiskError> {
        let path = data.join(FILE);
        let loaded = read_file(&path, |database| load(database, &path, cluster, wall, chance))?;
        let crashed = loaded.crashed;
        let mut store = Store::new(path.clone(), cluster, loaded.generation);
        match catch_damage(&path, || store.open().map(drop).map_err(|error| DiskError::from_redb(&path, &error))) {
            Ok(()) | Err(DiskError::Full { .. }) => {}
            Err(error) => return Err(error),
        }
        let queue = Arc::new(Queue::default());
        let (report, progress) = watch::channel(Progress::default());
        let requests = Arc::clone(&queue);
        let thread = std::thread::Builder::new()
            .name("disk".into())
            .spawn(move || {
                commit_all(&path, &requests, &report, |changes| store.commit(changes));
                store
            })
            .map_err(|e| DiskError::Refused {
                path: data.join(FILE),
                detail: e.to_string(),
                remedy: "raise the limit on threads",
            })?;
        Ok((Self { queue, progress, thread: Some(thread), crashed }, loaded))
    }

    /// Queues changes. They become durable in order, and `progress` reports when.
    pub fn persist(&self, seq: PersistSeq, ops: Vec<PersistOp>) {
        self.queue.push(seq, ops);
    }

    /// Returns a receiver for the disk thread's progress.
    #[must_use]
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.clone()
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.queue.close();
        let ended = self.thread.take().and_then(|thread| thread.join().ok());
        let Progress { failed, commits, .. } = self.progress.borrow().clone();
        // A failed start commits nothing, so it has not reported the previous crash to any peer.
        let is_reported = !self.crashed || commits > 0;
        let is_clean = is_reported && failed.is_none() && !std::thread::panicking();
        let close = move || {
            if let Some(database) = ended.and_then(Store::into_database).filter(|_| is_clean) {
                // If this fails, the next boot assumes a crash and takes no new work for a minute.
                let _best_effort = set_running(&database, false);
            }
        };
        // redb may panic here on a page that was corrupted meanwhile. The next boot reports the damage.
        let _damaged = catch_unwind(AssertUnwindSafe(close));
    }
}

/// The path of the state file in a data directory.
pub(crate) fn file(data: &Path) -> PathBuf {
    data.join(FILE)
}

/// True if the state file is missing or has no records. A node that starts from it knows no peers.
///
/// # Errors
/// [`DiskError`]; nothing was changed then.
pub(crate) fn is_empty(data: &Path, cluster: ClusterId) -> Result<bool, DiskError> {
    let path = data.join(FILE);
    if !path.exists() {
        return Ok(true);
    }
    read_file(&path, |database| {
        check_owner(database, &path, cluster)?;
        has_no_records(database).map_err(|error| DiskError::from_redb(&path, &error))
    })
}

/// Reads the readable records of a node whose agent is not running. A missing state file has none.
///
/// # Errors
/// [`DiskError`]; nothing was changed then.
pub(crate) fn read_all(data: &Path) -> Result<Vec<Record>, DiskError> {
    let path = data.join(FILE);
    if !path.exists() {
        return Ok(Vec::new());
    }
    read_file(&path, |database| {
        Ok(read_records(database).map_err(|error| DiskError::from_redb(&path, &error))?.records)
    })
}

/// Creates the state of a new cluster's first node, with the records that this generation writes.
///
/// # Errors
/// [`DiskError`]; the file may then be incomplete, and the next attempt removes it.
pub(crate) fn create(
    data: &Path,
    cluster: ClusterId,
    wall: Wall,
    records: impl FnOnce(Generation) -> Vec<Record>,
) -> Result<(), DiskError> {
    let generation = Generation::next(None, wall.0, 0);
    fill(data, cluster, Some(generation), &records(generation))
}

/// Creates the state of a node that has just joined: records, but no generation yet.
///
/// # Errors
/// [`DiskError`]; the file may then be incomplete, and the next attempt removes it.
pub(crate) fn seed(data: &Path, cluster: ClusterId, records: &[Record]) -> Result<(), DiskError> {
    fill(data, cluster, None, records)
}

/// Makes the next boot's generation higher than `newest`, the highest that peers know for this node.
///
/// # Errors
/// [`DiskError`]; nothing was changed then.
pub(crate) fn raise(data: &Path, cluster: ClusterId, newest: Generation) -> Result<(), DiskError> {
    let path = data.join(FILE);
    let fail = |error: redb::Error| DiskError::from_redb(&path, &error);
    let database = database(&path).map_err(fail)?;
    let stored = read_generation(&database).map_err(fail)?;
    write_meta(&database, cluster, stored.max(Some(newest))).map_err(fail)
}

fn fill(data: &Path, cluster: ClusterId, generation: Option<Generation>, records: &[Record]) -> Result<(), DiskError> {
    let path = data.join(FILE);
    let fail = |error: redb::Error| DiskError::from_redb(&path, &error);
    let database = database(&path).map_err(fail)?;
    write_meta(&database, cluster, generation).map_err(fail)?;
    let changes: Changes = records.iter().map(|record| (record.slot(), Some(Arc::clone(record.bytes())))).collect();
    commit(&database, &changes).map_err(fail)
}

/// Opens or creates the file, readable only by its owner: the environments in specifications may hold secrets.
fn database(path: &Path) -> Result<Database, redb::Error> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).mode(0o600);
    drop(options.open(path).map_err(redb::Error::Io)?);
    Ok(Database::builder().set_cache_size(CACHE_BYTES).create(path)?)
}

/// Opens or creates the file, and reads from it. Opening may need room, so on a full disk this reads a copy in memory.
fn read_file<T>(path: &Path, read: impl FnOnce(&Database) -> Result<T, DiskError>) -> Result<T, DiskError> {
    let fail = |error: redb::Error| DiskError::from_redb(path, &error);
    let has_content = path.metadata().is_ok_and(|file| file.len() > 0);
    catch_damage(path, || match database(path).map_err(fail) {
        Err(DiskError::Full { .. }) if has_content => read(&copy_in_memory(path).map_err(fail)?),
        opened => read(&opened?),
    })
}

fn copy_in_memory(path: &Path) -> Result<Database, redb::Error> {
    let bytes = std::fs::read(path)?;
    let memory = InMemoryBackend::new();
    memory.set_len(bytes.len() as u64)?;
    memory.write(0, &bytes)?;
    Ok(Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(memory)?)
}

fn load(database: &Database, path: &Path, cluster: ClusterId, wall: Wall, chance: u64) -> Result<Loaded, DiskError> {
    let fail = |error: redb::Error| DiskError::from_redb(path, &error);
    check_owner(database, path, cluster)?;
    let stored = read_generation(database).map_err(fail)?;
    let generation = Generation::next(stored, wall.0, chance);
    let crashed = read_meta(database, RUNNING).map_err(fail)?.is_some();
    let Entries { records, skipped, damaged } = read_records(database).map_err(fail)?;
    Ok(Loaded { records, generation, previous: stored, crashed, skipped, damaged })
}

fn number(bytes: &[u8]) -> Option<u64> {
    bytes.try_into().ok().map(u64::from_be_bytes)
}

fn check_owner(database: &Database, path: &Path, cluster: ClusterId) -> Result<(), DiskError> {
    let fail = |error: redb::Error| DiskError::from_redb(path, &error);
    let damaged = |detail: &str| DiskError::Damaged { path: path.to_owned(), detail: detail.into() };
    let Some(format) = read_meta(database, "format").map_err(fail)? else { return Ok(()) };
    match number(&format) {
        Some(FORMAT) => {}
        Some(found) => return Err(DiskError::Newer { path: path.to_owned(), found }),
        None => return Err(damaged("its format number is unreadable")),
    }
    let found = read_meta(database, "cluster").map_err(fail)?.unwrap_or_default();
    let found: [u8; 16] = found.as_slice().try_into().map_err(|_| damaged("its cluster id is unreadable"))?;
    let found = ClusterId(found);
    if found == cluster {
        Ok(())
    } else {
        Err(DiskError::OtherCluster { path: path.to_owned(), found, expected: cluster })
    }
}

fn read_meta(database: &Database, key: &str) -> Result<Option<Vec<u8>>, redb::Error> {
    let transaction = database.begin_read()?;
    match transaction.open_table(META) {
        Ok(table) => Ok(table.get(key)?.map(|value| value.value().to_vec())),
        Err(redb::TableError::TableDoesNotExist(_)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn read_generation(database: &Database) -> Result<Option<Generation>, redb::Error> {
    Ok(read_meta(database, "generation")?.and_then(|bytes| number(&bytes)).map(Generation))
}

fn write_meta(database: &Database, cluster: ClusterId, generation: Option<Generation>) -> Result<(), redb::Error> {
    let transaction = database.begin_write()?;
    {
        let mut meta = transaction.open_table(META)?;
        meta.insert("format", FORMAT.to_be_bytes().as_slice())?;
        meta.insert("cluster", cluster.0.as_slice())?;
        if let Some(generation) = generation {
            meta.insert("generation", generation.0.to_be_bytes().as_slice())?;
        }
        transaction.open_table(RECORDS)?;
    }
    transaction.commit()?;
    Ok(())
}

/// Sets or clears the [`RUNNING`] marker. The change is durable when this returns.
fn set_running(database: &Database, is_running: bool) -> Result<(), redb::Error> {
    let transaction = database.begin_write()?;
    {
        let mut meta = transaction.open_table(META)?;
        if is_running {
            meta.insert(RUNNING, b"".as_slice())?;
        } else {
            meta.remove(RUNNING)?;
        }
    }
    transaction.commit()?;
    Ok(())
}

fn has_no_records(database: &Database) -> Result<bool, redb::Error> {
    let transaction = database.begin_read()?;
    match transaction.open_table(RECORDS) {
        Ok(table) => Ok(table.first()?.is_none()),
        Err(redb::TableError::TableDoesNotExist(_)) => Ok(true),
        Err(error) => Err(error.into()),
    }
}

/// The entries of the table of records, as [`Loaded`] describes them.
#[derive(Default)]
struct Entries {
    records: Vec<Record>,
    skipped: Vec<String>,
    damaged: BTreeMap<RecordId, Hlc>,
}

fn read_records(database: &Database) -> Result<Entries, redb::Error> {
    let mut loaded = Entries::default();
    let transaction = database.begin_read()?;
    let table = match transaction.open_table(RECORDS) {
        Err(redb::TableError::TableDoesNotExist(_)) => return Ok(loaded),
        opened => opened?,
    };
    for entry in table.iter()? {
        let (slot, value) = entry?;
        match unwrap(slot.value(), value.value()) {
            Ok(record) => loaded.records.push(record),
            Err(why) => {
                let named = Record::parse_slot(slot.value());
                let name = named.as_ref().map_or_else(|| hex(slot.value()), |(id, _)| register_text(id));
                loaded.skipped.push(format!("{name}: {why}"));
                loaded.damaged.extend(named);
            }
        }
    }
    Ok(loaded)
}

fn checksum(slot: &[u8], bytes: &[u8]) -> [u8; 8] {
    mix(hash64(slot), hash64(bytes)).to_be_bytes()
}

fn wrap(slot: &[u8], bytes: &[u8]) -> Vec<u8> {
    let mut value = Vec::with_capacity(8 + bytes.len());
    value.extend_from_slice(&checksum(slot, bytes));
    value.extend_from_slice(bytes);
    value
}

fn unwrap(slot: &[u8], value: &[u8]) -> Result<Record, String> {
    let (sum, bytes) = value.split_at_checked(8).ok_or("it is too short")?;
    if sum != checksum(slot, bytes) {
        return Err("its checksum is wrong".into());
    }
    Record::read(bytes).map_err(|e| e.to_string())
}

/// Runs `work` and reports a panic as damage, because redb panics on some corrupt pages.
fn catch_damage<T>(path: &Path, work: impl FnOnce() -> Result<T, DiskError>) -> Result<T, DiskError> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| {
        Err(DiskError::Damaged { path: path.to_owned(), detail: "its structure is corrupt".into() })
    })
}

#[cfg(test)]
mod tests;
