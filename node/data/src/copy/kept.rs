//! Keeps the blocks of unfinished cuts, so that the next stream can name them instead of sending them again.
//!
//! The file is never synced and is no part of any cut. Each block is verified when it is read.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dunlin_atomic_file::ignore_missing;

use super::JOURNAL;
use super::journal::{JournalReader, Record};
use crate::blocks::{MAX_BLOCK, hash_block, shorten_hash};
use crate::error::{AtPath as _, CopyError};
use crate::packing::Unpacker;
use crate::staging::check_room;
use crate::wire::Command;

const FILE: &str = "kept-blocks";
/// Each block follows its short hash, its length and its size.
const HEADER: usize = 16;
/// The most blocks of a file that are indexed. That is as many as the largest data has.
const MAX_BLOCKS: usize = 4 << 20;
/// The bytes that are written at once.
const BUFFER: usize = 256 * 1024;

/// Where a file has a block. The block is compressed if its `length` is not its `size`.
#[derive(Clone, Copy, Debug)]
struct Place {
    offset: u64,
    length: u32,
    size: u32,
}

/// The blocks in a file, by their short hashes.
#[derive(Debug)]
pub(super) struct BlockFile {
    file: File,
    places: BTreeMap<u64, Place>,
    /// The offset up to which the file is indexed.
    pub(super) end: u64,
}

impl BlockFile {
    /// Opens a journal, whose writes from `start` on are indexed by [`Self::index_journal`].
    pub(super) fn open_journal(path: &Path, start: u64) -> io::Result<Self> {
        Ok(Self { file: File::open(path)?, places: BTreeMap::new(), end: start })
    }

    /// Indexes the writes that the journal has got since the last call.
    pub(super) fn index_journal(&mut self, path: &Path, end: u64) -> Result<(), CopyError> {
        let range = self.end..end;
        self.end = end;
        scan_journal(path, range, |hash, place, _| {
            if self.places.len() < MAX_BLOCKS {
                self.places.insert(hash, place);
            }
            Ok(())
        })
    }

    /// Reads the block with this hash. Returns false, and forgets the block, if it is missing, unreadable or wrong.
    pub(super) fn read(&mut self, hash: &[u8; 12], unpacker: &mut Unpacker, block: &mut Vec<u8>) -> bool {
        let Some(place) = self.places.get(&shorten_hash(hash)) else { return false };
        let mut read = || {
            block.resize(place.length as usize, 0);
            self.file.read_exact_at(block, place.offset)?;
            if place.length != place.size {
                unpacker.unpack(block, place.size)?.clone_into(block);
            }
            Ok::<_, io::Error>(hash_block(block) == *hash)
        };
        let is_right = read().unwrap_or(false);
        if !is_right {
            self.places.remove(&shorten_hash(hash));
        }
        is_right
    }
}

/// Calls `visit` with the short hash, the place and the stored bytes of each write in a part of a journal. It stops at
/// the first broken record, as a crash leaves one.
fn scan_journal(
    path: &Path,
    range: Range<u64>,
    mut visit: impl FnMut(u64, Place, &[u8]) -> Result<(), CopyError>,
) -> Result<(), CopyError> {
    if range.is_empty() {
        return Ok(());
    }
    let mut journal = JournalReader::open(path, range.start).at(path)?;
    let mut unpacker = Unpacker::default();
    let mut payload = Vec::new();
    while journal.offset < range.end
        && let Ok(record) = journal.next(&mut payload)
    {
        let block = match record {
            Record::Change(Command::Write { .. }) => &payload[..],
            Record::Change(Command::WritePacked { size, .. }) => unpacker.unpack(&payload, size).unwrap_or_default(),
            _ => continue,
        };
        if !block.is_empty() {
            let offset = journal.offset - payload.len() as u64;
            let place = Place { offset, length: payload.len() as u32, size: block.len() as u32 };
            visit(shorten_hash(&hash_block(block)), place, &payload)?;
        }
    }
    Ok(())
}

/// While this exists, its copy spends no time on keeping blocks.
#[derive(Debug)]
#[must_use]
pub struct Urgency {
    _count: Arc<()>,
}

/// Tells whether a copy has an [`Urgency`].
#[derive(Debug, Default)]
pub(super) struct Urgencies(Arc<()>);

impl Urgencies {
    pub(super) fn add(&self) -> Urgency {
        Urgency { _count: Arc::clone(&self.0) }
    }

    fn exist(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

/// The blocks that broken streams have brought since the last cut.
#[derive(Debug)]
pub(super) struct KeptBlocks {
    folder: PathBuf,
    pub(super) blocks: Option<BlockFile>,
}

impl KeptBlocks {
    /// Opens the blocks of the copy in `folder`. An unreadable file is deleted, because the home still has its blocks.
    pub(super) fn open(folder: &Path, urgencies: &Urgencies) -> Result<Self, CopyError> {
        let blocks = match read_index(&folder.join(FILE), urgencies) {
            Ok(Some(blocks)) => Some(blocks),
            Ok(None) => return Err(CopyError::Cancelled),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                tracing::warn!(?folder, %error, "cannot read the blocks of an unfinished cut");
                delete_kept_blocks(folder)?;
                None
            }
        };
        Ok(Self { folder: folder.to_owned(), blocks })
    }

    pub(super) fn count_bytes(&self) -> u64 {
        self.blocks.as_ref().map_or(0, |blocks| blocks.end)
    }

    pub(super) fn list_hashes(&self) -> Vec<u64> {
        self.blocks.iter().flat_map(|blocks| blocks.places.keys().copied()).collect()
    }

    pub(super) fn delete(&mut self) -> Result<(), CopyError> {
        if self.blocks.take().is_some() {
            delete_kept_blocks(&self.folder)?;
        }
        Ok(())
    }

    /// Adds the blocks that the journal has from `start` on, until the disk is full, the time `limit` is over or
    /// the copy is needed urgently.
    pub(super) fn add_from_journal(&mut self, start: u64, limit: Duration, urgencies: &Urgencies) {
        let began = Instant::now();
        let journal = self.folder.join(JOURNAL);
        let end = fs::metadata(&journal).map_or(0, |journal| journal.len());
        let mut buffer = Vec::new();
        let scanned = scan_journal(&journal, start..end, |hash, place, bytes| {
            if began.elapsed() > limit || urgencies.exist() {
                return Err(CopyError::Cancelled);
            }
            self.add(hash, place, bytes, &mut buffer)
        });
        if let Err(error) = self.write(&mut buffer).and(scanned) {
            tracing::info!(folder = ?self.folder, %error, "keeps only a part of an unfinished cut");
        }
    }

    fn add(&mut self, hash: u64, place: Place, bytes: &[u8], buffer: &mut Vec<u8>) -> Result<(), CopyError> {
        let blocks = match &mut self.blocks {
            Some(blocks) => blocks,
            none => {
                let path = self.folder.join(FILE);
                let file = File::options().read(true).write(true).create(true).truncate(true).mode(0o600).open(&path);
                none.insert(BlockFile { file: file.at(&path)?, places: BTreeMap::new(), end: 0 })
            }
        };
        if blocks.places.len() >= MAX_BLOCKS || blocks.places.contains_key(&hash) {
            return Ok(());
        }

        buffer.extend(hash.to_be_bytes());
        buffer.extend(place.length.to_be_bytes());
        buffer.extend(place.size.to_be_bytes());
        blocks.places.insert(hash, Place { offset: blocks.end + buffer.len() as u64, ..place });
        buffer.extend_from_slice(bytes);
        if buffer.len() >= BUFFER { self.write(buffer) } else { Ok(()) }
    }

    fn write(&mut self, buffer: &mut Vec<u8>) -> Result<(), CopyError> {
        let Some(blocks) = self.blocks.as_mut().filter(|_| !buffer.is_empty()) else { return Ok(()) };
        let written = check_room(&blocks.file, &self.folder, buffer.len() as u64)
            .and_then(|()| blocks.file.write_all_at(buffer, blocks.end).at(&self.folder));
        match written {
            Ok(()) => blocks.end += buffer.len() as u64,
            Err(_) => blocks.places.retain(|_, place| place.offset < blocks.end),
        }
        buffer.clear();
        written
    }
}

/// Reads the headers of the kept blocks, up to the first that a crash has broken. None if the copy is needed urgently.
fn read_index(path: &Path, urgencies: &Urgencies) -> io::Result<Option<BlockFile>> {
    let file = File::options().read(true).write(true).open(path)?;
    let file_size = file.metadata()?.len();
    let mut places = BTreeMap::new();
    let mut end = 0;
    let mut header = [0; HEADER];
    while end + HEADER as u64 <= file_size {
        if urgencies.exist() {
            return Ok(None);
        }
        file.read_exact_at(&mut header, end)?;
        let header = u128::from_be_bytes(header);
        let place = Place { offset: end + HEADER as u64, length: (header >> 32) as u32, size: header as u32 };
        let next = place.offset + u64::from(place.length);
        if place.length == 0 || u64::from(place.length.max(place.size)) > MAX_BLOCK || next > file_size {
            break;
        }
        places.insert((header >> 64) as u64, place);
        end = next;
    }
    file.set_len(end)?;
    Ok(Some(BlockFile { file, places, end }))
}

/// Deletes the kept blocks of the copy in `folder`. Returns false if it has none.
pub(super) fn delete_kept_blocks(folder: &Path) -> Result<bool, CopyError> {
    let path = folder.join(FILE);
    if !path.exists() {
        return Ok(false);
    }
    tracing::info!(?path, "deletes the blocks of unfinished cuts");
    // A stream may have the file open, which would keep its room.
    let emptied = File::options().write(true).truncate(true).open(&path).map(drop);
    ignore_missing(fs::remove_file(&path).and(emptied)).at(&path).map(|()| true)
}
