//! Packs, which are files of blobs, and the index that finds a blob in them.
//!
//! Each pack has an index file of its own, so deleting a pack needs no free room. A pack's header repeats that file,
//! and replaces it if it is missing or damaged.

use std::collections::HashSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::HistoryError;
use super::format::{Id, Tree};
use super::repository::{DATA, INDEX, Repository, sync_parent};
use crate::error::{AtPath as _, CopyError};

/// A pack is full at this many bytes or blobs.
const PACK_BYTES: usize = 8 << 20;
const PACK_BLOBS: usize = 10_000;
/// The bits of the first byte of a blob's entry in a header.
const IS_TREE: u8 = 1;
const IS_COMPRESSED: u8 = 2;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum BlobType {
    Data,
    Tree,
}

/// One stored copy of a blob.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Blob {
    pub(super) id: Id,
    #[serde(rename = "type")]
    pub(super) kind: BlobType,
    /// The position of its pack in [`Index::packs`].
    #[serde(skip)]
    pub(super) pack: u32,
    pub(super) offset: u32,
    pub(super) length: u32,
    /// Zero if the blob is not compressed.
    #[serde(default)]
    pub(super) uncompressed_length: u32,
}

impl Blob {
    pub(super) const fn key(&self) -> (BlobType, Id) {
        (self.kind, self.id)
    }
}

#[derive(Serialize, Deserialize)]
struct IndexFile {
    packs: Vec<PackListing>,
}

#[derive(Serialize, Deserialize)]
struct PackListing {
    id: Id,
    blobs: Vec<Blob>,
}

fn store_listing(repository: &Repository, id: Id, blobs: Vec<Blob>) -> Result<Id, CopyError> {
    repository.store(INDEX, &IndexFile { packs: vec![PackListing { id, blobs }] })
}

pub(super) struct Pack {
    id: Id,
    /// The index file that lists this pack and no other.
    index_file: Option<Id>,
    /// The bytes of its blobs.
    pub(super) bytes: u64,
}

/// The blobs in the packs that exist. A pack with neither an index file nor a valid header is left out, and so is
/// never deleted.
pub(super) struct Index<'a> {
    repository: &'a Repository,
    pub(super) packs: Vec<Pack>,
    /// Sorted by their keys. A blob may have several copies.
    pub(super) blobs: Vec<Blob>,
    /// The index files that are damaged or redundant, or that list a missing pack or several packs.
    stale_files: Vec<Id>,
}

impl<'a> Index<'a> {
    pub(super) fn load(repository: &'a Repository) -> Result<Self, CopyError> {
        let mut index = Self { repository, packs: Vec::new(), blobs: Vec::new(), stale_files: Vec::new() };
        let mut unlisted: HashSet<Id> = repository.list(DATA)?.into_iter().collect();
        for file in repository.list(INDEX)? {
            let listings = repository.load(INDEX, file).map_or_else(|_| Vec::new(), |file: IndexFile| file.packs);
            let is_own = matches!(&listings[..], [only] if unlisted.contains(&only.id));
            if !is_own {
                index.stale_files.push(file);
            }
            for listing in listings.into_iter().filter(|listing| unlisted.remove(&listing.id)) {
                index.add_pack(listing, is_own.then_some(file))?;
            }
        }
        for id in unlisted {
            let path = repository.locate(DATA, id);
            // Its writer may have died before it made the name durable.
            if let Some(blobs) = fs::read(&path).ok().and_then(|pack| parse_header(repository, &pack))
                && sync_parent(&path).is_ok()
            {
                index.add_pack(PackListing { id, blobs }, None)?;
            }
        }
        index.blobs.sort_unstable_by_key(Blob::key);
        Ok(index)
    }

    fn add_pack(&mut self, listing: PackListing, index_file: Option<Id>) -> Result<(), CopyError> {
        let path = self.repository.locate(DATA, listing.id);
        let size = fs::metadata(&path).at(&path)?.len();
        let pack = self.packs.len() as u32;
        let bytes = listing.blobs.iter().map(|blob| u64::from(blob.length)).sum();
        let present = listing.blobs.into_iter().filter(|blob| u64::from(blob.offset) + u64::from(blob.length) <= size);
        self.blobs.extend(present.map(|blob| Blob { pack, ..blob }));
        self.packs.push(Pack { id: listing.id, index_file, bytes });
        Ok(())
    }

    /// Gives each pack an index file of its own, and then removes all other index files.
    pub(super) fn repair(&mut self) -> Result<(), CopyError> {
        for (position, pack) in (0..).zip(&mut self.packs).filter(|(_, pack)| pack.index_file.is_none()) {
            let blobs = self.blobs.iter().filter(|blob| blob.pack == position).copied().collect();
            pack.index_file = Some(store_listing(self.repository, pack.id, blobs)?);
        }
        self.repository.remove(INDEX, &self.stale_files)
    }

    /// Returns the positions of a blob's copies in [`Self::blobs`].
    pub(super) fn find(&self, kind: BlobType, id: Id) -> std::ops::Range<usize> {
        let start = self.blobs.partition_point(|blob| blob.key() < (kind, id));
        start..start + self.blobs[start..].iter().take_while(|blob| blob.key() == (kind, id)).count()
    }

    /// Reads and verifies one copy. Returns its stored bytes and its plaintext.
    pub(super) fn read_copy(&self, blob: &Blob) -> Result<(Vec<u8>, Vec<u8>), CopyError> {
        let path = self.repository.locate(DATA, self.packs[blob.pack as usize].id);
        let mut sealed = vec![0; blob.length as usize];
        File::open(&path).and_then(|file| file.read_exact_at(&mut sealed, blob.offset.into())).at(&path)?;
        let plain = self.repository.key.unseal(&sealed).and_then(|bytes| match blob.uncompressed_length {
            0 => Some(bytes),
            length => zstd::bulk::decompress(&bytes, length as usize).ok(),
        });
        Ok((sealed, plain.filter(|plain| Id::of(plain) == blob.id).ok_or(HistoryError::Damaged(path))?))
    }

    /// Returns the plaintext of a blob's first intact copy.
    pub(super) fn read(&self, kind: BlobType, id: Id) -> Result<Vec<u8>, CopyError> {
        let mut failure = None;
        for blob in &self.blobs[self.find(kind, id)] {
            match self.read_copy(blob) {
                Ok((_, plain)) => return Ok(plain),
                Err(error) => failure = Some(error),
            }
        }
        Err(failure.unwrap_or_else(|| HistoryError::Missing(id.to_string()).into()))
    }

    pub(super) fn read_tree<N: DeserializeOwned>(&self, id: Id) -> Result<Vec<N>, CopyError> {
        let tree = serde_json::from_slice::<Tree<N>>(&self.read(BlobType::Tree, id)?);
        Ok(tree.map_err(|_| HistoryError::InvalidTree(id.to_string()))?.nodes)
    }

    /// Deletes the packs at these positions. The index must not be asked for their blobs afterwards.
    pub(super) fn delete_packs(&self, positions: &[usize]) -> Result<(), CopyError> {
        let packs = positions.iter().map(|position| &self.packs[*position]);
        self.repository.remove(INDEX, &packs.clone().filter_map(|pack| pack.index_file).collect::<Vec<_>>())?;
        self.repository.remove(DATA, &packs.map(|pack| pack.id).collect::<Vec<_>>())
    }
}

fn parse_header(repository: &Repository, pack: &[u8]) -> Option<Vec<Blob>> {
    let (rest, length) = pack.split_last_chunk()?;
    let header = repository.key.unseal(&rest[rest.len().checked_sub(u32::from_le_bytes(*length) as usize)?..])?;
    let mut rest = header.as_slice();
    let mut blobs = Vec::new();
    let mut offset = 0_u32;
    while let Some(&flags) = rest.split_off_first() {
        let mut take_number = || Some(u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?));
        let length = take_number()?;
        let uncompressed_length = if flags & IS_COMPRESSED == 0 { 0 } else { take_number()? };
        let id = Id(rest.split_off(..32)?.try_into().ok()?);
        let kind = if flags & IS_TREE == 0 { BlobType::Data } else { BlobType::Tree };
        blobs.push(Blob { id, kind, pack: 0, offset, length, uncompressed_length });
        offset = offset.checked_add(length)?;
    }
    Some(blobs)
}

/// A pack that is being filled. All its blobs must have one type.
#[derive(Default)]
pub(super) struct NewPack {
    pub(super) bytes: Vec<u8>,
    blobs: Vec<Blob>,
}

impl NewPack {
    pub(super) fn add(&mut self, kind: BlobType, id: Id, sealed: &[u8], uncompressed_length: u32) {
        let offset = self.bytes.len() as u32;
        self.blobs.push(Blob { id, kind, pack: 0, offset, length: sealed.len() as u32, uncompressed_length });
        self.bytes.extend(sealed);
    }

    pub(super) const fn is_full(&self) -> bool {
        self.bytes.len() >= PACK_BYTES || self.blobs.len() >= PACK_BLOBS
    }

    /// Makes the pack durable and then its index file, and starts an empty pack.
    pub(super) fn flush(&mut self, repository: &Repository) -> Result<(), CopyError> {
        let Self { mut bytes, blobs } = std::mem::take(self);
        if blobs.is_empty() {
            return Ok(());
        }
        let mut header = Vec::new();
        for blob in &blobs {
            let flags = if blob.kind == BlobType::Tree { IS_TREE } else { 0 };
            header.push(if blob.uncompressed_length == 0 { flags } else { flags | IS_COMPRESSED });
            header.extend(blob.length.to_le_bytes());
            if blob.uncompressed_length != 0 {
                header.extend(blob.uncompressed_length.to_le_bytes());
            }
            header.extend(blob.id.0);
        }
        let header = repository.key.seal(&header).at(&repository.path)?;
        bytes.extend(&header);
        bytes.extend((header.len() as u32).to_le_bytes());
        store_listing(repository, repository.write(DATA, &bytes)?, blobs)?;
        Ok(())
    }
}
