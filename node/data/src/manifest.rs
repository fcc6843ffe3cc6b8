//! The digests of all entries of a cut, which a home keeps on its own disk.
//!
//! After a takeover, the digests show whether the old home has written anything since that cut. The times of files
//! would not show it: a power cut can keep a file's synced content and drop its new time.
//!
//! The file is a log: a header, all entries of one cut, and then the changed entries of each later cut. A cut is logged
//! only after its receiver has confirmed it. So a log that has lost its end still describes a state that was copied.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufReader, BufWriter, Read, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dunlin_gossip::hash::{hash64, mix};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ChangedFiles, CutId, MovedData, Overrun, Receipt, VolumeName};
use dunlin_gossip::wire::codec;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::attributes::Attributes;
use crate::blocks::{Block, Blocks};
use crate::error::{AtPath as _, CopyError};
use crate::old_copy::{NOTE, find_last_change};
use crate::stream_end::{MAX_UNCONFIRMED, has_flag_of_earlier_boot, remove_flag};
use crate::tree::{Entry, changed_at, remove_below, walk};
use crate::wire::{Shape, WirePath};

/// The longest record. A header has up to 64 paths.
const MAX_RECORD: u32 = 1 << 20;
/// A log is rewritten once it exceeds twice the records of its first cut by this many records.
const SLACK: u64 = 10_000;

/// Where a manifest is stored, and which receiver and roots it describes.
#[derive(Clone, Debug)]
pub struct Manifest {
    /// The path of the manifest's file.
    pub path: PathBuf,
    /// The node that receives the cuts.
    pub receiver: NodeId,
    /// The roots, in the order of the originals.
    pub roots: MovedData,
}

impl Manifest {
    /// Deletes the files of a manifest.
    ///
    /// # Errors
    /// The manifest cannot be deleted.
    pub fn delete(path: &Path) -> io::Result<()> {
        remove_flag(path);
        fs::remove_file(path)
    }
}

#[derive(Debug, Serialize, Deserialize)]
enum Record {
    Header {
        receiver: NodeId,
        roots: MovedData,
        block_size: u64,
    },
    /// An entry of the root with this index. No digest means that the entry and all entries below it are gone.
    Entry {
        root: u32,
        path: WirePath,
        digest: Option<u64>,
    },
    /// The entries so far make the cut with this number.
    Cut(u64),
}

/// The digest of an entry. A folder's digest omits its attributes, because each temporary file changes its time.
pub(crate) fn digest_entry(shape: Shape, attributes: u64, blocks: &[Block]) -> u64 {
    let start = mix(shape as u64, if shape == Shape::Folder { 0 } else { attributes });
    blocks.iter().fold(start, |digest, block| mix(digest ^ u64::from(block.index), hash64(&block.hash)))
}

/// A manifest that is open for further cuts.
#[derive(Debug)]
pub(crate) struct ManifestLog {
    file: BufWriter<File>,
    records: u64,
    first_records: u64,
    is_synced: bool,
}

impl ManifestLog {
    /// Replaces a manifest by a new log, whose first cut `fill` writes.
    pub(crate) fn create(
        manifest: &Manifest,
        block_size: u64,
        fill: impl FnOnce(&mut Self) -> io::Result<()>,
    ) -> io::Result<Self> {
        // The thread of a stream that has ended may still be writing the file `partial`.
        static CREATING: Mutex<()> = Mutex::new(());
        let _alone = CREATING.lock();

        let Manifest { path, receiver, roots } = manifest.clone();
        DirBuilder::new().recursive(true).mode(0o700).create(path.with_file_name(""))?;
        let partial = path.with_file_name("partial");
        let file = BufWriter::new(File::create(&partial)?);
        let mut log = Self { file, records: 0, first_records: 0, is_synced: false };
        if let Err(error) = log.append(&Record::Header { receiver, roots, block_size }).and_then(|()| fill(&mut log)) {
            return fs::remove_file(partial).and(Err(error));
        }

        fs::rename(partial, path)?;
        log.first_records = log.records;
        Ok(log)
    }

    pub(crate) const fn is_bloated(&self) -> bool {
        self.records > 2 * self.first_records + SLACK
    }

    pub(crate) fn add_entry(&mut self, root: usize, path: &Path, digest: Option<u64>) -> io::Result<()> {
        self.append(&Record::Entry { root: root as u32, path: path.into(), digest })
    }

    pub(crate) fn end_cut(&mut self, number: u64) -> io::Result<()> {
        self.append(&Record::Cut(number))?;
        self.is_synced = false;
        self.file.flush()
    }

    pub(crate) fn sync(&mut self) -> io::Result<()> {
        if std::mem::replace(&mut self.is_synced, true) { Ok(()) } else { self.file.get_ref().sync_all() }
    }

    fn append(&mut self, record: &Record) -> io::Result<()> {
        let bytes = codec::encode(record);
        self.records += 1;
        self.file.write_all(&(bytes.len() as u32).to_be_bytes())?;
        self.file.write_all(&(hash64(&bytes) as u32).to_be_bytes())?;
        self.file.write_all(&bytes)
    }
}

/// Reads the next record. Returns `None` at the end of the log, and at any damage.
fn read_record(log: &mut impl Read) -> Option<Record> {
    let mut head = [[0; 4]; 2];
    log.read_exact(head.as_flattened_mut()).ok()?;
    let [length, checksum] = head.map(u32::from_be_bytes);
    let mut bytes = vec![0; length.min(MAX_RECORD) as usize];
    log.read_exact(&mut bytes).ok()?;
    if hash64(&bytes) as u32 == checksum { codec::decode(&bytes).ok() } else { None }
}

type Digests = BTreeMap<PathBuf, u64>;

/// The entries that are no folders.
fn list_files(digests: &Digests) -> impl Iterator<Item = &Path> {
    let folder = digest_entry(Shape::Folder, 0, &[]);
    digests.iter().filter(move |(_, digest)| **digest != folder).map(|(path, _)| path.as_path())
}

/// The last whole cut of a manifest.
#[derive(Debug)]
pub struct LoggedCut {
    /// The receiver and the number of the cut.
    pub id: CutId,
    /// The roots of the cut.
    pub roots: MovedData,
    block_size: u64,
    /// When this host last added to the manifest.
    pub logged_at: SystemTime,
    /// True if this host went down while its writes were reaching the receiver.
    had_live_tail: bool,
    digests: Vec<Digests>,
}

impl LoggedCut {
    /// Reads a manifest. None if it is missing, or has no readable cut.
    #[must_use]
    pub fn read(path: &Path) -> Option<Self> {
        let file = File::open(path).inspect_err(|error| tracing::info!(?path, %error, "cannot open a manifest"));
        let mut log = BufReader::new(file.ok()?);
        let Record::Header { receiver, roots, block_size } = read_record(&mut log)? else { return None };
        let logged_at = log.get_ref().metadata().and_then(|file| file.modified()).ok()?;
        let mut digests = vec![Digests::new(); roots.len()];
        let mut pending = Vec::new();
        let mut last = None;
        while let Some(record) = read_record(&mut log) {
            match record {
                Record::Header { .. } => return None,
                Record::Entry { root, path, digest } => pending.push((root as usize, PathBuf::from(path), digest)),
                Record::Cut(number) => {
                    for (root, path, digest) in std::mem::take(&mut pending) {
                        let entries = digests.get_mut(root)?;
                        if let Some(digest) = digest {
                            entries.insert(path, digest);
                        } else {
                            remove_below(entries, &path);
                        }
                    }
                    last = Some(number);
                }
            }
        }
        let id = CutId { node: receiver, number: last? };
        Some(Self { id, roots, block_size, logged_at, had_live_tail: has_flag_of_earlier_boot(path), digests })
    }

    /// Estimates for how long `places` were still written after the last state that reached the receiver.
    ///
    /// # Errors
    /// The data cannot be read.
    pub fn measure_overrun(
        &self,
        places: &[(VolumeName, PathBuf)],
        receipt: Option<Receipt>,
    ) -> Result<Overrun, CopyError> {
        let mut changed = UNIX_EPOCH;
        for (_, place) in places {
            changed = changed.max(find_last_change(place)?);
        }

        let Some(Receipt(received)) = receipt else {
            // A tail may have sent the writes that came just after the cut, so only much later writes count.
            let beyond = changed.duration_since(self.logged_at).ok().filter(|time| *time > MAX_UNCONFIRMED);
            return Ok(beyond.map_or(Overrun::Unknown, |time| Overrun::Seconds(time.as_secs())));
        };
        // A root has no place if it is empty, but also if its disk is not mounted.
        let is_in_view = |(name, digests): (&VolumeName, &Digests)| {
            places.iter().any(|(found, _)| found == name) || list_files(digests).next().is_none()
        };
        Ok(match changed.duration_since(UNIX_EPOCH + Duration::from_nanos(received)) {
            Ok(time) => Overrun::Seconds(time.as_secs()),
            Err(_) if self.had_live_tail && self.roots.keys().zip(&self.digests).all(is_in_view) => Overrun::Absent,
            Err(_) => Overrun::Unknown,
        })
    }

    /// Reads all data of these roots, and adds to `changes` the entries that were changed, added or removed since the
    /// cut. A root without a place counts as empty.
    ///
    /// # Errors
    /// The data cannot be read.
    pub fn compare(
        self,
        roots: &[VolumeName],
        places: &[(VolumeName, PathBuf)],
        mut changes: ChangedFiles,
    ) -> Result<ChangedFiles, CopyError> {
        let mut by_root: BTreeMap<VolumeName, Digests> = self.roots.into_keys().zip(self.digests).collect();
        for name in roots {
            let mut unseen = by_root.remove(name).unwrap_or_default();
            let mut add = |path: &Path| {
                if path != NOTE {
                    changes.add(Path::new(&name.0).join(path).to_string_lossy().trim_end_matches('/'));
                }
            };
            let Some((_, place)) = places.iter().find(|(found, _)| found == name) else {
                list_files(&unseen).for_each(add);
                continue;
            };
            walk(&Entry::open_root(place).at(place)?, place, |path, entry| {
                match unseen.remove(path) {
                    Some(_) if is_unwritten(entry, self.logged_at) => {}
                    Some(digest) if has_digest(entry, digest, self.block_size).at(&place.join(path))? => {}
                    _ => add(path),
                }
                Ok(())
            })?;
            unseen.keys().for_each(|path| add(path));
        }
        Ok(changes)
    }
}

/// True for a file whose content never reached the disk before a power cut. A truncation would have changed its time.
fn is_unwritten(entry: &Entry, logged_at: SystemTime) -> bool {
    entry.metadata.is_file() && entry.metadata.len() == 0 && changed_at(entry) < logged_at
}

fn has_digest(entry: &Entry, digest: u64, block_size: u64) -> io::Result<bool> {
    // A cut has the content of a file under only one of its names.
    if digest == digest_entry(Shape::Other, 0, &[]) {
        return Ok(entry.has_other_names());
    }
    let shape = Shape::of(&entry.metadata);
    let blocks = if shape == Shape::File { Blocks::open(entry, block_size)?.hash(&(0..u32::MAX))? } else { Vec::new() };
    Ok(digest == digest_entry(shape, Attributes::read(entry)?.digest(entry), &blocks))
}
