//! Stores blobs on disk, each in a file that is named after its digest.
//!
//! A blob is written under `incoming`, checked, synced and then renamed. So a file under `blobs` is whole after any
//! crash, and [`Store::open`] only has to empty `incoming`.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use nix::sys::statvfs::statvfs;
use parking_lot::Mutex;

use crate::catalog::{self, Entry};
use crate::digest::Hasher;
use crate::password::random_hex;
use crate::{Descriptor, Digest, MAX_MANIFEST, Manifest, StoreError};

pub(crate) const BLOBS: &str = "blobs";
pub(crate) const ALIASES: &str = "aliases";
pub(crate) const INCOMING: &str = "incoming";
/// The store keeps 5% of its file system free, up to this many bytes, because an agent stops on a full disk.
const MAX_RESERVE: u64 = 2 << 30;
/// A writer syncs and checks the free space after this many bytes. One large sync would hold up the agent's own writes.
const SYNC_EVERY: u64 = 32 << 20;

/// The images of one node. Clones share the catalog; only one process may open a directory.
#[derive(Clone, Debug)]
pub struct Store {
    pub(crate) root: PathBuf,
    pub(crate) catalog: Arc<Mutex<Vec<Entry>>>,
    /// Held while the catalog's file is written or blobs are deleted. Readers of the catalog never wait for the disk.
    pub(crate) changing: Arc<Mutex<()>>,
    /// The blobs that an image in transfer relies on, and since when. Removing an older image must not delete them.
    pub(crate) reused: Arc<Mutex<BTreeMap<Digest, Instant>>>,
}

/// The size of a file system, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Space {
    /// The bytes that users other than root may still write.
    pub free: u64,
    /// All bytes.
    pub total: u64,
}

impl Space {
    /// Measures the file system of a path.
    ///
    /// # Errors
    /// The path does not exist.
    pub fn measure(path: &Path) -> io::Result<Self> {
        let disk = statvfs(path)?;
        let size = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
        Ok(Self { free: size(disk.blocks_available()), total: size(disk.blocks()) })
    }
}

impl Store {
    /// Opens a store and deletes unfinished blobs. The directory is made by the first write.
    #[must_use]
    pub fn open(root: &Path) -> Self {
        let _absent = fs::remove_dir_all(root.join(INCOMING));
        Self {
            root: root.to_owned(),
            catalog: Arc::new(Mutex::new(catalog::read(root))),
            changing: Arc::default(),
            reused: Arc::default(),
        }
    }

    pub(crate) fn blob_path(&self, digest: &Digest) -> PathBuf {
        self.root.join(BLOBS).join(digest.hex())
    }

    /// The size of a blob, if the store has it.
    #[must_use]
    pub fn size_of(&self, digest: &Digest) -> Option<u64> {
        fs::metadata(self.blob_path(digest)).ok().map(|file| file.len())
    }

    /// Returns the size of a blob that a new image is about to use, and protects the blob until that image is added.
    #[must_use]
    pub fn reuse(&self, digest: &Digest) -> Option<u64> {
        let (file, size) = self.open_blob(digest).ok()?;
        let _read_only = file.set_modified(std::time::SystemTime::now());
        self.reused.lock().insert(digest.clone(), Instant::now());
        Some(size)
    }

    /// Opens a blob, and returns its size too.
    ///
    /// # Errors
    /// The blob is missing or unreadable.
    pub fn open_blob(&self, digest: &Digest) -> Result<(File, u64), StoreError> {
        let file = File::open(self.blob_path(digest)).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => StoreError::MissingBlob(digest.clone()),
            _ => error.into(),
        })?;
        let size = file.metadata()?.len();
        Ok((file, size))
    }

    /// Reads a manifest or a configuration into memory.
    ///
    /// # Errors
    /// The blob is missing, damaged, or larger than [`MAX_MANIFEST`].
    pub fn read_small(&self, digest: &Digest) -> Result<Vec<u8>, StoreError> {
        let (mut file, size) = self.open_blob(digest)?;
        if size > MAX_MANIFEST {
            return Err(StoreError::Invalid(format!("{digest} is too large for a manifest or a configuration")));
        }
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        let found = Digest::of(&bytes);
        if found == *digest { Ok(bytes) } else { Err(StoreError::WrongDigest { expected: digest.clone(), found }) }
    }

    /// Reads a manifest or an index.
    ///
    /// # Errors
    /// The blob is missing, or is not a manifest or an index.
    pub fn manifest(&self, digest: &Digest) -> Result<Manifest, StoreError> {
        Manifest::parse(&self.read_small(digest)?)
    }

    /// Measures the store's file system.
    ///
    /// # Errors
    /// The directory cannot be made.
    pub fn measure_space(&self) -> Result<Space, StoreError> {
        for folder in [BLOBS, ALIASES, INCOMING] {
            DirBuilder::new().recursive(true).mode(0o700).create(self.root.join(folder))?;
        }
        Ok(Space::measure(&self.root)?)
    }

    /// Checks that the disk has room for `bytes` in addition to the free space that the store reserves.
    ///
    /// # Errors
    /// [`StoreError::DiskFull`], or the directory cannot be made.
    pub fn check_space(&self, bytes: u64) -> Result<(), StoreError> {
        let Space { free, total } = self.measure_space()?;
        let needed = bytes.saturating_add(MAX_RESERVE.min(total / 20));
        if free < needed { Err(StoreError::DiskFull { path: self.root.clone(), free, needed }) } else { Ok(()) }
    }

    /// Starts writing a blob. `expected_size` is 0 if the size is unknown.
    ///
    /// # Errors
    /// The disk is nearly full, or fails.
    pub fn create_blob(&self, expected_size: u64) -> Result<BlobWriter, StoreError> {
        self.check_space(expected_size)?;
        let path = self.root.join(INCOMING).join(random_hex()?);
        let file = File::options().read(true).write(true).create_new(true).open(&path)?;
        Ok(BlobWriter { store: self.clone(), path, file, hasher: Hasher::new(), size: 0, synced: 0 })
    }

    /// Stores a small blob.
    ///
    /// # Errors
    /// The disk is nearly full, or fails.
    pub fn put(&self, bytes: &[u8]) -> Result<Descriptor, StoreError> {
        let mut writer = self.create_blob(bytes.len() as u64)?;
        writer.append(bytes)?;
        writer.commit(None)
    }

    /// Records which blob corresponds to an engine's id. The id is a layer's diff id or an image's id.
    ///
    /// # Errors
    /// The disk fails.
    pub fn set_alias(&self, id: &Digest, blob: &Digest) -> Result<(), StoreError> {
        // A partly written file does not parse, so the only cost is another upload.
        Ok(fs::write(self.root.join(ALIASES).join(id.hex()), blob.as_str())?)
    }

    /// Looks up the blob for an engine's id. If the store still has the blob, protects it as [`Self::reuse`] does.
    #[must_use]
    pub fn resolve_alias(&self, id: &Digest) -> Option<Descriptor> {
        let digest = Digest::parse(&fs::read_to_string(self.root.join(ALIASES).join(id.hex())).ok()?)?;
        Some(Descriptor { size: self.reuse(&digest)?, digest })
    }

    pub(crate) fn is_intact(&self, digest: &Digest) -> bool {
        let read = File::open(self.blob_path(digest)).and_then(|file| Hasher::copy(file, io::sink()));
        // Opening can fail for other reasons, such as a lack of file descriptors. That does not prove damage.
        read.map_or_else(|error| error.kind() != io::ErrorKind::NotFound, |(found, _)| found == *digest)
    }
}

/// A blob that is being written. Dropping it deletes what was written.
#[derive(Debug)]
pub struct BlobWriter {
    store: Store,
    path: PathBuf,
    file: File,
    hasher: Hasher,
    size: u64,
    synced: u64,
}

impl BlobWriter {
    /// Appends bytes.
    ///
    /// # Errors
    /// The disk is nearly full, or fails.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        self.file.write_all(bytes)?;
        self.hasher.update(bytes);
        self.size += bytes.len() as u64;
        if self.size - self.synced >= SYNC_EVERY {
            self.file.sync_data()?;
            self.synced = self.size;
            self.store.check_space(0)?;
        }
        Ok(())
    }

    /// The bytes written so far.
    #[must_use]
    pub const fn size(&self) -> u64 {
        self.size
    }

    /// Returns a second handle to the growing file, for reads at an offset. The content is not verified yet.
    ///
    /// # Errors
    /// The process has no descriptors left.
    pub fn share(&self) -> io::Result<File> {
        self.file.try_clone()
    }

    /// Stores the blob under its digest.
    ///
    /// # Errors
    /// The digest is not the expected one, or the disk fails.
    pub fn commit(self, expected: Option<&Digest>) -> Result<Descriptor, StoreError> {
        let found = self.hasher.digest();
        if let Some(expected) = expected.filter(|expected| **expected != found) {
            return Err(StoreError::WrongDigest { expected: expected.clone(), found });
        }
        self.file.sync_all()?;
        fs::rename(&self.path, self.store.blob_path(&found))?;
        File::open(self.store.root.join(BLOBS))?.sync_all()?;
        Ok(Descriptor { digest: found, size: self.size })
    }
}

impl Drop for BlobWriter {
    fn drop(&mut self) {
        let _renamed = fs::remove_file(&self.path);
    }
}
