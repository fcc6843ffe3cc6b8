//! Reads a file in blocks, and hashes them. A block of zeros counts as a hole.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use rustix::fs::SeekFrom;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::file_system::FileSystem;
use crate::tree::Entry;

/// The smallest size of a block. A changed byte costs a block, and a page of PostgreSQL has this size.
pub(crate) const MIN_BLOCK: u64 = 8 * 1024;
/// The largest size of a block.
pub(crate) const MAX_BLOCK: u64 = 1024 * 1024;
/// Large data gets larger blocks, so that it has about this many at most. Each takes 16 bytes of the sender's memory.
const MAX_BLOCKS: u64 = 2 << 20;
/// The bytes that are read at once.
const READ_AHEAD: u64 = 256 * 1024;
const ZEROS: [u8; 64] = [0; 64];

/// The size of the blocks for data of this size.
pub(crate) fn choose_block_size(bytes: u64) -> u64 {
    (bytes / MAX_BLOCKS).next_power_of_two().clamp(MIN_BLOCK, MAX_BLOCK)
}

/// The position and the hash of a block that is no hole.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Block {
    pub(crate) index: u32,
    /// The start of its BLAKE3 hash. Zeros at its end do not count, so the hash stays valid when the file grows.
    pub(crate) hash: [u8; 12],
}

impl Block {
    /// A hash that no content has.
    pub(crate) const UNKNOWN: [u8; 12] = [0; 12];
}

fn trim_zeros(mut bytes: &[u8]) -> &[u8] {
    while let Some(rest) = bytes.strip_suffix(&ZEROS) {
        bytes = rest;
    }
    &bytes[..bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)]
}

/// The [hash](Block::hash) of a block with these bytes.
pub(crate) fn hash_block(bytes: &[u8]) -> [u8; 12] {
    let hash = blake3::hash(trim_zeros(bytes));
    std::array::from_fn(|at| hash.as_bytes()[at])
}

/// The start of a block's hash. It serves to find a block, and not to verify one.
pub(crate) fn shorten_hash(hash: &[u8; 12]) -> u64 {
    u64::from_be_bytes(std::array::from_fn(|at| hash[at]))
}

/// The bytes of an entry that take room on a disk.
pub(crate) fn count_bytes(entry: &Entry) -> u64 {
    if entry.metadata.is_file() { entry.metadata.len().min(entry.metadata.blocks() * 512) } else { 0 }
}

/// The blocks of a regular file, up to the size that it had when its entry was opened.
#[derive(Debug)]
pub(crate) struct Blocks {
    file: File,
    size: u64,
    block_size: u64,
    is_sparse: bool,
    /// The bytes that are still to be returned.
    wanted: Range<u64>,
    /// The bytes in `buffer`.
    buffered: Range<u64>,
    buffer: Vec<u8>,
}

impl Blocks {
    pub(crate) fn open(entry: &Entry, block_size: u64) -> io::Result<Self> {
        let size = entry.metadata.len();
        if size / block_size >= u32::MAX.into() {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let file_system = FileSystem::of(entry)?;
        let is_sparse = count_bytes(entry) < size && file_system.has_reliable_holes();
        let file = entry.open_for_reading()?;
        if !file_system.stamps_after_writing() {
            // This waits for the inode's lock. A write that is still in progress has set the file's stamp long ago.
            let _position = rustix::fs::seek(&file, SeekFrom::Data(0));
        }
        Ok(Self { file, size, block_size, is_sparse, wanted: 0..size, buffered: 0..0, buffer: Vec::new() })
    }

    /// Continues with the blocks that have these indexes.
    pub(crate) fn select(&mut self, indexes: &Range<u32>) {
        let offset = |index: u32| (u64::from(index) * self.block_size).min(self.size);
        self.wanted = offset(indexes.start)..offset(indexes.end);
    }

    /// Returns the next block that is not a hole, with its offset.
    pub(crate) fn next(&mut self) -> io::Result<Option<(u64, &[u8])>> {
        while !self.wanted.is_empty() && (self.buffered.contains(&self.wanted.start) || self.fill()?) {
            let offset = self.wanted.start;
            self.wanted.start += self.block_size;
            let start = (offset - self.buffered.start) as usize;
            let end = (self.wanted.start.min(self.buffered.end) - self.buffered.start) as usize;
            if !trim_zeros(&self.buffer[start..end]).is_empty() {
                return Ok(Some((offset, &self.buffer[start..end])));
            }
        }
        Ok(None)
    }

    /// Returns the next block that is not a hole, with its hash.
    pub(crate) fn next_hashed(&mut self) -> io::Result<Option<(Block, &[u8])>> {
        let block_size = self.block_size;
        Ok(self
            .next()?
            .map(|(offset, bytes)| (Block { index: (offset / block_size) as u32, hash: hash_block(bytes) }, bytes)))
    }

    /// The hashes of the blocks that have these indexes.
    pub(crate) fn hash(&mut self, indexes: &Range<u32>) -> io::Result<Vec<Block>> {
        self.select(indexes);
        std::iter::from_fn(|| self.next_hashed().map(|next| next.map(|(block, _)| block)).transpose()).collect()
    }

    /// Reads the next wanted bytes that are no hole. Returns false if there are none.
    fn fill(&mut self) -> io::Result<bool> {
        if self.is_sparse {
            match rustix::fs::seek(&self.file, SeekFrom::Data(self.wanted.start)) {
                Ok(data) if data < self.wanted.end => self.wanted.start = data - data % self.block_size,
                Ok(_) | Err(Errno::NXIO) => return Ok(false),
                Err(error) => return Err(error.into()),
            }
        }
        let start = self.wanted.start;
        let length = READ_AHEAD.max(self.block_size).min(self.wanted.end - start);
        self.buffer.resize(length as usize, 0);
        self.buffered = start..start + length;
        let mut filled = 0;
        while filled < self.buffer.len() {
            match self.file.read_at(&mut self.buffer[filled..], start + filled as u64)? {
                // The file has shrunk, so it has another stamp, and is read again.
                0 => break,
                count => filled += count,
            }
        }
        self.buffer[filled..].fill(0);
        Ok(filled > 0)
    }
}
