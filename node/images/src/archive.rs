//! Reads and writes the archives of `docker save` and `docker load`.
//!
//! Docker up to 24 writes `ID/layer.tar`, later versions an OCI layout, and the containerd store leaves layers
//! compressed with gzip or zstd. All of them end with a `manifest.json` that names the configuration. So [`read`]
//! ignores the paths of layers, and recognises a layer by its diff id: the digest of its uncompressed content.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufReader, Cursor, Read, Seek as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use flate2::Compression;
use flate2::bufread::{GzEncoder, MultiGzDecoder};
use serde_json::{Value, json};

use crate::blobs::INCOMING;
use crate::digest::Hasher;
use crate::password::random_hex;
use crate::{Digest, MAX_MANIFEST, Manifest, Store, StoreError};

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
/// A zstd layer may have a window of 2^27 bytes, 128 MiB, which is also the default limit of the `zstd` program.
const MAX_WINDOW_LOG: u32 = 27;
/// The maximum total size of the JSON files in an archive, in bytes.
const MAX_DOCUMENTS: u64 = 64 << 20;
const BLOCK: u64 = 512;

/// A layer of an archive.
#[derive(Debug)]
pub struct Layer<'a> {
    /// The digest of the uncompressed content.
    pub diff_id: Digest,
    /// The size of the uncompressed content.
    pub size: u64,
    content: &'a File,
}

impl Layer<'_> {
    /// Compresses the layer with gzip. The settings are fixed, so equal layers give equal blobs on every host.
    #[must_use]
    pub fn compress(&self) -> impl Read {
        compress(self.content)
    }
}

pub(crate) fn compress(content: &File) -> impl Read {
    GzEncoder::new(BufReader::with_capacity(256 << 10, content), Compression::fast())
}

/// Reads an archive of one image, passes each wanted layer to `take` once, and returns the image's configuration.
/// The current layer is buffered in an unnamed file in `scratch`.
///
/// # Errors
/// The archive is malformed or lacks a wanted layer, or `take` fails.
pub fn read<E: From<StoreError>>(
    archive: impl Read,
    mut wanted: BTreeSet<Digest>,
    scratch: &Path,
    mut take: impl FnMut(Layer<'_>) -> Result<(), E>,
) -> Result<Vec<u8>, E> {
    let mut file = create_nameless(scratch).map_err(StoreError::Io)?;
    let mut documents = BTreeMap::new();
    let mut room = MAX_DOCUMENTS;
    let mut archive = tar::Archive::new(archive);
    for entry in archive.entries().map_err(StoreError::Io)? {
        let entry = entry.map_err(StoreError::Io)?;
        if !entry.header().entry_type().is_file() {
            continue;
        }
        let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let (diff_id, size) = unpack(entry, &mut file).map_err(StoreError::Io)?;
        if wanted.remove(&diff_id) {
            take(Layer { diff_id, size, content: &file })?;
        } else if size <= MAX_MANIFEST.min(room) {
            let mut bytes = Vec::new();
            file.read_to_end(&mut bytes).map_err(StoreError::Io)?;
            if matches!(bytes.first(), Some(b'{' | b'[')) {
                room -= size;
                documents.insert(path, bytes);
            }
        }
    }
    if let Some(missing) = wanted.first() {
        return Err(StoreError::Invalid(format!("the engine's archive lacks the layer {missing}")).into());
    }
    let manifest = documents.get("manifest.json").and_then(|bytes| serde_json::from_slice::<Value>(bytes).ok());
    let config = manifest.and_then(|manifest| documents.remove(manifest[0]["Config"].as_str()?));
    config.ok_or_else(|| StoreError::Invalid("the engine's archive lacks the image's configuration".to_owned()).into())
}

/// Stores the blobs of an archive of one image, and returns the digest of the manifest that it writes for them. Layers
/// that the store already has are not compressed again.
///
/// # Errors
/// The archive is malformed or holds an image with other layers than `diff_ids`, or the disk fails.
pub fn import(store: &Store, archive: impl Read, diff_ids: &[Digest]) -> Result<Digest, StoreError> {
    store.check_space(0)?;
    let wanted = diff_ids.iter().filter(|id| store.resolve_alias(id).is_none()).cloned().collect();
    let config = read(archive, wanted, &store.root.join(INCOMING), |layer| {
        let mut writer = store.create_blob(0)?;
        let mut compressed = layer.compress();
        let mut piece = Vec::new();
        while compressed.by_ref().take(256 << 10).read_to_end(&mut piece)? > 0 {
            writer.append(&piece)?;
            piece.clear();
        }
        store.set_alias(&layer.diff_id, &writer.commit(None)?.digest)
    })?;
    if !serde_json::from_slice::<Value>(&config).is_ok_and(|config| config["rootfs"]["diff_ids"] == json!(diff_ids)) {
        return Err(StoreError::Invalid("the engine's archive holds another image".to_owned()));
    }
    let layers = diff_ids.iter().map(|id| store.resolve_alias(id).ok_or_else(|| StoreError::MissingBlob(id.clone())));
    let layers = layers.collect::<Result<Vec<_>, _>>()?;
    Ok(store.put(&Manifest::write(&store.put(&config)?, &layers))?.digest)
}

pub(crate) fn create_nameless(folder: &Path) -> io::Result<File> {
    let path = folder.join(format!("dunlin-layer-{}", random_hex()?));
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    fs::remove_file(path).map(|()| file)
}

/// Replaces the content of `file` by the uncompressed entry, and rewinds it.
fn unpack(mut entry: impl Read, file: &mut File) -> io::Result<(Digest, u64)> {
    file.set_len(0)?;
    file.rewind()?;
    // A stream may deliver fewer bytes at once than a magic number has.
    let mut start = Vec::new();
    entry.by_ref().take(4).read_to_end(&mut start)?;
    let entry = BufReader::new(start.as_slice().chain(entry));
    let copied = if start.starts_with(&GZIP_MAGIC) {
        Hasher::copy(MultiGzDecoder::new(entry), &*file)
    } else if is_zstd(&start) {
        let mut decoder = zstd::Decoder::with_buffer(entry)?;
        decoder.window_log_max(MAX_WINDOW_LOG)?;
        Hasher::copy(decoder, &*file).map_err(|error| match error.raw_os_error() {
            Some(_) => error,
            None => io::Error::new(error.kind(), format!("cannot decompress a zstd layer: {error}")),
        })
    } else {
        Hasher::copy(entry, &*file)
    };
    file.rewind().and(copied)
}

/// True if a stream begins with a frame of zstd, or with a skippable frame (RFC 8878, section 3.1).
fn is_zstd(start: &[u8]) -> bool {
    matches!(start, [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..])
}

/// Streams an image as an archive that `docker load` stores under `tag`. If `image` is an index, the archive holds the
/// image for `architecture`.
///
/// # Errors
/// A blob is missing, or the index has no image for the architecture.
pub fn write(store: &Store, image: &Digest, architecture: &str, tag: &str) -> Result<Box<dyn Read + Send>, StoreError> {
    let mut manifest = store.manifest(image)?;
    if let Some(child) = manifest.child_for(architecture) {
        manifest = store.manifest(child)?;
    }
    let Some(config) = &manifest.config else {
        return Err(StoreError::Invalid(format!("the index has no image for linux/{architecture}")));
    };
    let layers: Vec<&str> = manifest.layers.iter().map(|layer| layer.digest.hex()).collect();
    let listing = json!([{"Config": config.digest.hex(), "RepoTags": [tag], "Layers": layers}]).to_string();
    let mut archive = member("manifest.json", listing.len() as u64, Cursor::new(listing))?;
    for digest in manifest.blobs().map(|blob| &blob.digest).collect::<BTreeSet<_>>() {
        let (file, size) = store.open_blob(digest)?;
        archive = Box::new(archive.chain(member(digest.hex(), size, file)?));
    }
    Ok(Box::new(archive.chain(io::repeat(0).take(2 * BLOCK))))
}

fn member(path: &str, size: u64, content: impl Read + Send + 'static) -> io::Result<Box<dyn Read + Send>> {
    let mut header = tar::Header::new_gnu();
    header.set_path(path)?;
    header.set_entry_type(tar::EntryType::Regular);
    header.set_size(size);
    header.set_mode(0o644);
    header.set_cksum();
    let padding = io::repeat(0).take(size.next_multiple_of(BLOCK) - size);
    Ok(Box::new(Cursor::new(*header.as_bytes()).chain(content).chain(padding)))
}
