//! Packs, which are files of blobs, and the index that finds a blob in them.
//!
//! Each pack has an index file of its own, so deleting a pack needs no free room. A pack's header repeats that file,
//! and replaces it if it is missing or damaged.

use std::collections::HashMap;

use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::HistoryError;
use super::crypto::OVERHEAD;
use super::format::{Id, Tree};
use super::repository::{DATA, INDEX, Repository};
use crate::error::{CopyError, ignore_damage};

/// A pack is full at this many bytes or blobs.
pub(super) const PACK_BYTES: usize = 8 << 20;
pub(super) const PACK_BLOBS: usize = 10_000;
/// Blobs that lie at most this far apart are read in one request.
const MAX_GAP: u32 = 256 << 10;
/// The most bytes of remote packs of trees that stay in memory.
const MAX_CACHED: usize = 64 << 20;
/// The most index files that are parsed at a time.
const FILES_AT_A_TIME: usize = 64;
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

    pub(super) fn plain_length(&self) -> u64 {
        u64::from(if self.uncompressed_length == 0 {
            self.length.saturating_sub(OVERHEAD)
        } else {
            self.uncompressed_length
        })
    }

    const fn end(&self) -> u64 {
        self.offset as u64 + self.length as u64
    }

    /// Its stored bytes, within the bytes of its pack from `start` on. Empty if those end too early.
    pub(super) fn slice<'a>(&self, bytes: &'a [u8], start: u32) -> &'a [u8] {
        let start = (self.offset - start) as usize;
        bytes.get(start..start + self.length as usize).unwrap_or_default()
    }
}

/// The verified content of a blob.
pub(super) struct Content {
    pub(super) plain: Vec<u8>,
    /// Set if it is stored compressed.
    pub(super) compressed: Option<Vec<u8>>,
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
    pub(super) id: Id,
    /// The index file that lists this pack and no other.
    pub(super) index_file: Option<Id>,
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
    /// The index files that cannot be read.
    pub(super) damaged_files: Vec<Id>,
    /// Whole packs of trees by their positions, so that a walk does not take a request for each folder.
    cache: Mutex<HashMap<u32, Vec<u8>>>,
}

impl<'a> Index<'a> {
    pub(super) fn load(repository: &'a Repository) -> Result<Self, CopyError> {
        let mut index = Self {
            repository,
            packs: Vec::new(),
            blobs: Vec::new(),
            stale_files: Vec::new(),
            damaged_files: Vec::new(),
            cache: Mutex::default(),
        };
        // A pack is written before its index file, so this order never takes a new index file for a stale one.
        let files = repository.list(INDEX)?;
        let mut unlisted: HashMap<Id, u64> = repository.list_with_sizes(DATA)?.into_iter().collect();
        for files in files.chunks(FILES_AT_A_TIME) {
            let loaded = repository.map(files, |file| ignore_damage(repository.load::<IndexFile>(INDEX, *file)))?;
            for (file, loaded) in files.iter().copied().zip(loaded) {
                index.damaged_files.extend(loaded.is_none().then_some(file));
                let listings = loaded.map(|loaded| loaded.packs).unwrap_or_default();
                let is_own = matches!(&listings[..], [only] if unlisted.contains_key(&only.id));
                if !is_own {
                    index.stale_files.push(file);
                }
                for listing in listings {
                    if let Some(size) = unlisted.remove(&listing.id) {
                        index.add_pack(listing, size, is_own.then_some(file));
                    }
                }
            }
        }
        for (id, size) in unlisted {
            // Its writer may have died before it made the name durable.
            let pack = ignore_damage(repository.sync_pack(id).and_then(|()| repository.read(DATA, id, None)))?;
            if let Some(blobs) = pack.and_then(|pack| parse_header(repository, &pack)) {
                index.add_pack(PackListing { id, blobs }, size, None);
            }
        }
        index.blobs.sort_unstable_by_key(Blob::key);
        Ok(index)
    }

    fn add_pack(&mut self, listing: PackListing, size: u64, index_file: Option<Id>) {
        let pack = self.packs.len() as u32;
        let bytes = listing.blobs.iter().map(|blob| u64::from(blob.length)).sum();
        let present = listing.blobs.into_iter().filter(|blob| blob.end() <= size);
        self.blobs.extend(present.map(|blob| Blob { pack, ..blob }));
        self.packs.push(Pack { id: listing.id, index_file, bytes });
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

    /// Decrypts and verifies the stored bytes of a copy.
    pub(super) fn open(&self, blob: &Blob, sealed: &[u8]) -> Result<Content, CopyError> {
        let damaged = || HistoryError::Damaged(self.repository.locate(DATA, self.packs[blob.pack as usize].id)).into();
        open_blob(self.repository, blob, sealed).ok_or_else(damaged)
    }

    /// Reads and verifies one copy.
    pub(super) fn read_copy(&self, blob: &Blob) -> Result<Content, CopyError> {
        let pack = self.packs[blob.pack as usize].id;
        if blob.kind == BlobType::Data || !self.repository.location.is_remote {
            return self.open(blob, &self.repository.read(DATA, pack, Some(blob.offset.into()..blob.end()))?);
        }
        let mut cache = self.cache.lock();
        if !cache.contains_key(&blob.pack) {
            if cache.values().map(Vec::len).sum::<usize>() > MAX_CACHED {
                cache.clear();
            }
            cache.insert(blob.pack, self.repository.read(DATA, pack, None)?);
        }
        self.open(blob, blob.slice(&cache[&blob.pack], 0))
    }

    /// Returns a blob's first intact copy.
    pub(super) fn read(&self, kind: BlobType, id: Id) -> Result<Content, CopyError> {
        let mut failure = None;
        for blob in &self.blobs[self.find(kind, id)] {
            match self.read_copy(blob) {
                Err(error @ (CopyError::File { .. } | CopyError::History(_))) => failure = Some(error),
                result => return result,
            }
        }
        Err(failure.unwrap_or_else(|| HistoryError::Missing(id.to_string()).into()))
    }

    /// Returns any one copy of a blob.
    pub(super) fn locate(&self, kind: BlobType, id: Id) -> Result<&Blob, CopyError> {
        self.blobs[self.find(kind, id)].first().ok_or_else(|| HistoryError::Missing(id.to_string()).into())
    }

    /// Reads chunks of files, with one request for those that lie close together.
    pub(super) fn read_chunks(&self, ids: &[Id]) -> Result<HashMap<Id, Vec<u8>>, CopyError> {
        let mut blobs = ids.iter().map(|id| self.locate(BlobType::Data, *id)).collect::<Result<Vec<_>, _>>()?;
        blobs.sort_unstable_by_key(|blob| (blob.pack, blob.offset));
        blobs.dedup_by_key(|blob| blob.id);
        let are_close = |a: &&Blob, b: &&Blob| a.pack == b.pack && u64::from(b.offset) <= a.end() + u64::from(MAX_GAP);
        let runs: Vec<&[&Blob]> = blobs.chunk_by(are_close).collect();
        let chunks = self.repository.map(&runs, |run| {
            let first = run[0];
            let range = first.offset.into()..run[run.len() - 1].end();
            let bytes = ignore_damage(self.repository.read(DATA, self.packs[first.pack as usize].id, Some(range)))?;
            let bytes = bytes.unwrap_or_default();
            let open = |blob: &&Blob| {
                let content = self.open(blob, blob.slice(&bytes, first.offset));
                Ok((blob.id, content.or_else(|_| self.read(blob.kind, blob.id))?.plain))
            };
            run.iter().map(open).collect::<Result<Vec<_>, CopyError>>()
        })?;
        Ok(chunks.into_iter().flatten().collect())
    }

    pub(super) fn read_tree<N: DeserializeOwned>(&self, id: Id) -> Result<Vec<N>, CopyError> {
        let tree = serde_json::from_slice::<Tree<N>>(&self.read(BlobType::Tree, id)?.plain);
        Ok(tree.map_err(|_| HistoryError::InvalidTree(id.to_string()))?.nodes)
    }

    /// Deletes the packs at these positions. The index must not be asked for their blobs afterwards.
    pub(super) fn delete_packs(&self, positions: &[usize]) -> Result<(), CopyError> {
        let packs = positions.iter().map(|position| &self.packs[*position]);
        self.repository.remove(INDEX, &packs.clone().filter_map(|pack| pack.index_file).collect::<Vec<_>>())?;
        self.repository.remove(DATA, &packs.map(|pack| pack.id).collect::<Vec<_>>())
    }
}

/// Decrypts and verifies the stored bytes of a blob.
fn open_blob(repository: &Repository, blob: &Blob, sealed: &[u8]) -> Option<Content> {
    let bytes = repository.key.unseal(sealed)?;
    let content = match blob.uncompressed_length {
        0 => Content { plain: bytes, compressed: None },
        length => Content { plain: zstd::bulk::decompress(&bytes, length as usize).ok()?, compressed: Some(bytes) },
    };
    (Id::of(&content.plain) == blob.id).then_some(content)
}

/// True if the header of a pack and all its blobs are intact.
pub(super) fn is_pack_intact(repository: &Repository, pack: &[u8]) -> bool {
    let is_intact = |blob: &Blob| open_blob(repository, blob, blob.slice(pack, 0)).is_some();
    parse_header(repository, pack).is_some_and(|blobs| blobs.iter().all(is_intact))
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

    /// Adds a blob as another pack of the same repository has it.
    pub(super) fn add_from(&mut self, pack: &[u8], blob: &Blob) {
        self.add(blob.kind, blob.id, blob.slice(pack, 0), blob.uncompressed_length);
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
        let header = repository.seal(&header)?;
        bytes.extend(&header);
        bytes.extend((header.len() as u32).to_le_bytes());
        store_listing(repository, repository.write(DATA, &bytes)?, blobs)?;
        Ok(())
    }
}
