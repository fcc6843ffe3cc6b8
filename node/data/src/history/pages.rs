//! Stores the files of databases and virtual disks in chunks of one page, so that a small write adds little.
//!
//! restic cannot refer to a part of a chunk, so such a file needs small chunks from its first point on. A stored chunk
//! is used again at either size, whichever file or release it comes from.

use super::CHUNK;
use super::format::{Id, Node};
use super::packs::{BlobType, Index};
use super::save::Store;
use crate::blocks::MIN_BLOCK;
use crate::error::CopyError;

/// The size of a small chunk.
pub(super) const PAGE: u64 = MIN_BLOCK;
/// A file that consists of pages has a multiple of this size. Only one in 4,096 other files has.
const ALIGNMENT: u64 = 4096;
/// A guess: the changes of a smaller file cost little anyway.
const MIN_FILE: u64 = 4 << 20;
/// The most small chunks that new data adds to a repository: 4 GiB. Each takes 52 bytes of memory in the index, and
/// about 35 bytes in each point that changes its folder.
const MAX_PAGES: usize = 1 << 19;

/// True if a file seems to change in place, or the previous point has it in pages.
pub(super) fn has_pages(index: &Index<'_>, size: u64, previous: Option<&Node>) -> bool {
    let is_page = |id: &Id| index.locate(BlobType::Data, *id).is_ok_and(|blob| blob.plain_length() == PAGE);
    // The last chunk of any file can have the size of a page.
    let mut chunks = previous.iter().flat_map(|node| node.content.iter().flatten()).rev().skip(1);
    (size >= MIN_FILE && size.is_multiple_of(ALIGNMENT)) || chunks.any(is_page)
}

/// The number of small chunks that new data may still add to a repository.
pub(super) fn count_spare_pages(index: &Index<'_>) -> usize {
    MAX_PAGES.saturating_sub(index.blobs.iter().filter(|blob| blob.plain_length() == PAGE).count())
}

/// The bytes of a chunk that a repository has neither whole nor as pages.
pub(super) fn find_unsaved(index: &Index<'_>, chunk: &[u8]) -> Vec<u8> {
    let is_saved = |bytes: &[u8]| !index.find(BlobType::Data, Id::of(bytes)).is_empty();
    if is_saved(chunk) {
        return Vec::new();
    }
    chunk.chunks(PAGE as usize).filter(|page| !is_saved(page)).flatten().copied().collect()
}

impl Store<'_> {
    /// Appends up to [`CHUNK`] bytes of a file that has pages to its content.
    pub(super) fn add_pages(&mut self, chunk: &[u8], content: &mut Vec<Id>) -> Result<(), CopyError> {
        self.check_cancelled()?;
        let pages: Vec<&[u8]> = chunk.chunks(PAGE as usize).collect();
        let ids: Vec<Id> = pages.iter().map(|page| Id::of(page)).collect();
        let missing = ids.iter().filter(|id| !self.is_listed(**id)).count();
        if missing > 0 {
            let whole = Id::of(chunk);
            // A chunk that is mostly stored as pages stays so beyond the limit.
            let is_too_many = missing > self.spare_pages && missing as u64 > CHUNK / PAGE / 2;
            if is_too_many || self.is_listed(whole) {
                content.push(self.add_hashed(BlobType::Data, whole, chunk)?);
                return Ok(());
            }
        }

        self.spare_pages = self.spare_pages.saturating_sub(missing);
        for (id, page) in ids.into_iter().zip(pages) {
            content.push(self.add_hashed(BlobType::Data, id, page)?);
        }
        Ok(())
    }
}
