//! Reads a file in blocks, and hashes them. A block of zeros counts as a hole.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use rustix::fs::SeekFrom;
use rustix::io::Errno;

use crate::file_system::FileSystem;
use crate::tree::Entry;

/// The size of a block. A changed byte costs that much on the wire.
pub(crate) const BLOCK: u64 = 64 * 1024;

/// The first half of a block's BLAKE3 hash.
pub(crate) type Hash = [u8; 16];

pub(crate) fn hash(bytes: &[u8]) -> Hash {
    let whole = blake3::hash(bytes);
    std::array::from_fn(|index| whole.as_bytes()[index])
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
    is_sparse: bool,
    offset: u64,
    buffer: Vec<u8>,
}

impl Blocks {
    pub(crate) fn open(entry: &Entry) -> io::Result<Self> {
        let size = entry.metadata.len();
        let is_sparse = count_bytes(entry) < size && FileSystem::of(entry)?.has_reliable_holes();
        let file = File::open(entry.alias())?;
        // This waits for the inode's lock. A write that is still in progress has set the file's stamp long ago.
        let _position = rustix::fs::seek(&file, SeekFrom::Data(0));
        Ok(Self { file, size, is_sparse, offset: 0, buffer: Vec::new() })
    }

    /// Returns the next block that is not a hole, with its offset.
    pub(crate) fn next(&mut self) -> io::Result<Option<(u64, &[u8])>> {
        while self.offset < self.size {
            if self.is_sparse {
                match rustix::fs::seek(&self.file, SeekFrom::Data(self.offset)) {
                    Ok(data) if data < self.size => self.offset = data - data % BLOCK,
                    Ok(_) | Err(Errno::NXIO) => break,
                    Err(error) => return Err(error.into()),
                }
            }
            let offset = self.offset;
            self.offset += BLOCK;
            self.buffer.resize(BLOCK.min(self.size - offset) as usize, 0);
            match self.file.read_exact_at(&mut self.buffer, offset) {
                // The file has shrunk, so its stamp has changed, and the next pass reads it again.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break,
                other => other?,
            }
            if self.buffer.iter().any(|byte| *byte != 0) {
                return Ok(Some((offset, &self.buffer)));
            }
        }
        Ok(None)
    }
}
