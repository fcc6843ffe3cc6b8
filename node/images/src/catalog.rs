//! The catalog of complete images, and garbage collection of the blobs that it does not list.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use dunlin_atomic_file::{AtomicFile, Durability};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::blobs::{ALIASES, BLOBS};
use crate::{Digest, Store, StoreError};

/// How long an image stays after its last push or use.
pub const KEEP_UNUSED_IMAGES: Duration = Duration::from_secs(7 * 24 * 3_600);
/// How long a blob that belongs to no image is kept. The blob may be part of a transfer that is still under way.
pub const KEEP_LOOSE_BLOBS: Duration = Duration::from_secs(24 * 3_600);
/// How long a transfer may rely on a blob that it found in the store. A guess.
const KEEP_REUSED_BLOBS: Duration = Duration::from_secs(3_600);
const CATALOG: &str = "catalog.json";

/// An image whose blobs are all in the store.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entry {
    /// `repository:tag`. Several entries may have one name; the last one pushed is the current one. A copy of a
    /// registry's image has its whole reference as its name, with the registry's digest.
    pub name: String,
    /// The digest of its manifest or index.
    pub digest: Digest,
    /// The size of all its blobs.
    pub bytes: u64,
    /// The image's CPU architecture. An index has none.
    pub architecture: Option<String>,
    /// When it was pushed, in milliseconds since 1970; 0 if this node does not know.
    pub pushed_ms: u64,
    /// When it was last pushed outside a deploy; 0 if never, or if this node does not know.
    #[serde(default)]
    pub by_hand_ms: u64,
    /// When it was last added or found in use, in milliseconds since 1970.
    pub used_ms: u64,
}

/// Reads the catalog. A damaged catalog counts as empty: the blobs remain, and peers restore the entries.
pub(crate) fn read(root: &Path) -> Vec<Entry> {
    fs::read(root.join(CATALOG)).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

impl Store {
    /// All images, in the order of their arrival. This does not touch the disk.
    #[must_use]
    pub fn entries(&self) -> Vec<Entry> {
        self.catalog.lock().clone()
    }

    fn replace_catalog(&self, entries: Vec<Entry>) -> Result<(), StoreError> {
        if entries == *self.catalog.lock() {
            return Ok(());
        }
        let json = serde_json::to_vec(&entries).map_err(std::io::Error::from)?;
        AtomicFile::new(&self.root.join(CATALOG)).write(&json, Durability::New)?;
        *self.catalog.lock() = entries;
        Ok(())
    }

    /// The blobs of an image with their sizes, its manifests included.
    fn blobs_of(&self, image: &Digest) -> Result<BTreeMap<Digest, u64>, StoreError> {
        let mut blobs = BTreeMap::new();
        let mut open = vec![image.clone()];
        while let Some(digest) = open.pop() {
            if !blobs.contains_key(&digest) {
                let manifest = self.manifest(&digest)?;
                blobs.extend(manifest.blobs().map(|blob| (blob.digest.clone(), blob.size)));
                open.extend(manifest.children().cloned());
                blobs.insert(digest.clone(), self.size_of(&digest).unwrap_or(0));
            }
        }
        Ok(blobs)
    }

    /// The files of an image's blobs, by the hexadecimal part of their digests.
    ///
    /// # Errors
    /// A manifest is missing or damaged.
    pub fn list_files(&self, image: &Digest) -> Result<BTreeMap<String, PathBuf>, StoreError> {
        Ok(self.blobs_of(image)?.keys().map(|blob| (blob.hex().to_owned(), self.blob_path(blob))).collect())
    }

    /// Adds an image to the catalog, or renews its entry.
    ///
    /// # Errors
    /// A blob of the image is missing, or the disk fails.
    pub fn add_image(
        &self,
        name: &str,
        digest: &Digest,
        pushed_ms: u64,
        by_hand_ms: u64,
        now_ms: u64,
    ) -> Result<Entry, StoreError> {
        let _changing = self.changing.lock();
        let blobs = self.blobs_of(digest)?;
        if let Some((missing, _)) = blobs.iter().find(|(blob, size)| self.size_of(blob) != Some(**size)) {
            return Err(StoreError::MissingBlob(missing.clone()));
        }
        let config = self.manifest(digest)?.config.map(|config| self.read_small(&config.digest)).transpose()?;
        let config: Value = config.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
        let (same, mut entries): (Vec<_>, Vec<_>) =
            self.entries().into_iter().partition(|entry| entry.name == name && entry.digest == *digest);
        let entry = Entry {
            name: name.to_owned(),
            digest: digest.clone(),
            bytes: blobs.values().sum(),
            architecture: config["architecture"].as_str().map(str::to_owned),
            pushed_ms: same.iter().map(|entry| entry.pushed_ms).fold(pushed_ms, u64::max),
            by_hand_ms: same.iter().map(|entry| entry.by_hand_ms).fold(by_hand_ms, u64::max),
            used_ms: now_ms,
        };
        entries.push(entry.clone());
        self.replace_catalog(entries)?;
        self.reused.lock().retain(|blob, since| !blobs.contains_key(blob) && since.elapsed() < KEEP_REUSED_BLOBS);
        Ok(entry)
    }

    /// Removes the chosen images, and deletes the blobs that no other image has. Returns the freed bytes.
    ///
    /// # Errors
    /// The disk fails.
    pub fn remove_images(&self, is_chosen: impl Fn(&Entry) -> bool) -> Result<u64, StoreError> {
        let _changing = self.changing.lock();
        let (removed, kept): (Vec<_>, Vec<_>) = self.entries().into_iter().partition(is_chosen);
        if removed.is_empty() {
            return Ok(0);
        }
        let mut needed = self.blobs_of_all(&kept)?;
        self.replace_catalog(kept)?;
        for (blob, since) in self.reused.lock().iter() {
            if since.elapsed() < KEEP_REUSED_BLOBS {
                needed.insert(blob.clone());
            }
        }
        let blobs: BTreeMap<_, _> = removed.iter().flat_map(|entry| self.blobs_of(&entry.digest)).flatten().collect();
        let unneeded = blobs.into_iter().filter(|(blob, _)| !needed.contains(blob));
        Ok(unneeded.filter(|(blob, _)| fs::remove_file(self.blob_path(blob)).is_ok()).map(|(_, size)| size).sum())
    }

    fn blobs_of_all(&self, entries: &[Entry]) -> Result<BTreeSet<Digest>, StoreError> {
        let mut all = BTreeSet::new();
        for entry in entries {
            match self.blobs_of(&entry.digest) {
                Ok(blobs) => all.extend(blobs.into_keys()),
                // The manifest may be readable later, so its layers must not count as unneeded.
                Err(error @ StoreError::Io(_)) => return Err(error),
                Err(_) => {}
            }
        }
        Ok(all)
    }

    /// Removes images after [`KEEP_UNUSED_IMAGES`] without use, and unreferenced blobs after [`KEEP_LOOSE_BLOBS`].
    ///
    /// # Errors
    /// The disk fails.
    pub fn sweep(&self, in_use: &BTreeSet<Digest>, now_ms: u64) -> Result<(), StoreError> {
        let changing = self.changing.lock();
        let mut entries = self.entries();
        entries.iter_mut().filter(|entry| in_use.contains(&entry.digest)).for_each(|entry| entry.used_ms = now_ms);
        entries.retain(|entry| Duration::from_millis(now_ms.saturating_sub(entry.used_ms)) < KEEP_UNUSED_IMAGES);
        self.replace_catalog(entries)?;
        drop(changing);
        self.remove_loose_blobs(KEEP_LOOSE_BLOBS, now_ms)
    }

    /// Deletes the blobs that belong to no image and are older than `age`.
    ///
    /// # Errors
    /// The disk fails.
    pub fn remove_loose_blobs(&self, age: Duration, now_ms: u64) -> Result<(), StoreError> {
        let _changing = self.changing.lock();
        let needed = self.blobs_of_all(&self.entries())?;
        let limit = UNIX_EPOCH + Duration::from_millis(now_ms).saturating_sub(age);
        let files = |folder: &str| fs::read_dir(self.root.join(folder)).into_iter().flatten().flatten();
        for file in files(BLOBS) {
            let is_needed = file.file_name().to_str().and_then(Digest::from_hex).is_some_and(|d| needed.contains(&d));
            if !is_needed && file.metadata()?.modified()? < limit {
                fs::remove_file(file.path())?;
            }
        }
        for file in files(ALIASES) {
            let blob = Digest::parse(&fs::read_to_string(file.path()).unwrap_or_default());
            if blob.is_none_or(|blob| self.size_of(&blob).is_none()) {
                fs::remove_file(file.path())?;
            }
        }
        Ok(())
    }

    /// Reads all blobs of an image, deletes the damaged ones, and removes every image that then lacks a blob. Returns
    /// true if the image is intact.
    ///
    /// # Errors
    /// The disk fails.
    pub fn verify_image(&self, image: &Digest) -> Result<bool, StoreError> {
        let mut seen = BTreeSet::new();
        let mut damaged = Vec::new();
        let mut open = vec![(image.clone(), true)];
        while let Some((digest, is_manifest)) = open.pop() {
            if !seen.insert(digest.clone()) {
                continue;
            }
            if !self.is_intact(&digest) {
                damaged.push(digest);
            } else if is_manifest {
                let manifest = self.manifest(&digest)?;
                open.extend(manifest.blobs().map(|blob| (blob.digest.clone(), false)));
                open.extend(manifest.children().map(|child| (child.clone(), true)));
            }
        }
        if damaged.is_empty() {
            return Ok(true);
        }
        let _changing = self.changing.lock();
        for blob in &damaged {
            let _missing = fs::remove_file(self.blob_path(blob));
        }
        let is_whole = |entry: &Entry| {
            self.blobs_of(&entry.digest).is_ok_and(|blobs| blobs.keys().all(|blob| self.size_of(blob).is_some()))
        };
        self.replace_catalog(self.entries().into_iter().filter(is_whole).collect())?;
        Ok(false)
    }
}
