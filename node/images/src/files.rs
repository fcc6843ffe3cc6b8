//! Packs a file or folder as an image with one layer, so that nodes can transfer it like any image.
//!
//! The layer is a tar archive whose root is called `root`. It has no timestamps, so equal content gives an equal
//! digest.

use std::fs::{self, File, Metadata};
use std::io::{self, BufRead as _, BufReader, BufWriter, Read, Seek as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use flate2::bufread::GzDecoder;
use tar::{EntryType, Header};

use crate::archive::{compress, create_nameless};
use crate::blobs::INCOMING;
use crate::digest::Hasher;
use crate::{Descriptor, Digest, Manifest, Store, StoreError};

const ROOT: &str = "root";
/// The bytes that an archive entry needs besides its content: the header plus the average padding.
const ENTRY_COST: u64 = 1_024;

/// A way to open a file for reading.
pub type OpenFile = fn(&Path) -> io::Result<File>;

/// Opens a file whose absolute path has no links.
///
/// # Errors
/// It cannot be opened, or somebody has put a link into the path meanwhile.
pub fn open_resolved(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    if fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))? != path {
        return Err(io::Error::other(format!("{} was replaced while it was read", path.display())));
    }
    Ok(file)
}

/// A file or folder that is ready for upload.
#[derive(Debug)]
pub struct Packed {
    /// The digest of the uncompressed layer.
    pub diff_id: Digest,
    /// The image's configuration.
    pub config: String,
    /// The digest that the image's manifest will have.
    pub digest: Digest,
    layer: File,
}

impl Packed {
    /// Packs the file or folder at `root` into an unnamed file in `scratch`. Returns `None` if the content exceeds
    /// `max_bytes`, or includes anything but files, folders and links.
    ///
    /// # Errors
    /// A file or folder cannot be read, or `scratch` cannot be written.
    pub fn new(root: &Path, max_bytes: u64, scratch: &Path) -> io::Result<Option<Self>> {
        Self::pack(root, max_bytes, scratch, |path| File::open(path))
    }

    fn pack(root: &Path, max_bytes: u64, scratch: &Path, open: OpenFile) -> io::Result<Option<Self>> {
        let Some(entries) = list(root, max_bytes)? else { return Ok(None) };
        let mut builder = tar::Builder::new(BufWriter::new(create_nameless(scratch)?));
        for (name, path, metadata) in entries {
            append(&mut builder, &name, &path, &metadata, open)?;
        }
        let mut plain = builder.into_inner()?.into_inner()?;
        let mut layer = create_nameless(scratch)?;
        plain.rewind()?;
        let (diff_id, _) = Hasher::copy(&plain, io::sink())?;
        plain.rewind()?;
        let (digest, size) = Hasher::copy(compress(&plain), &layer)?;
        layer.rewind()?;
        let config = format!(r#"{{"rootfs":{{"diff_ids":["{diff_id}"],"type":"layers"}}}}"#);
        let described = Descriptor { digest: Digest::of(config.as_bytes()), size: config.len() as u64 };
        let digest = Digest::of(&Manifest::write(&described, &[Descriptor { digest, size }]));
        Ok(Some(Self { diff_id, config, digest, layer }))
    }

    /// The compressed layer. It can be read once.
    #[must_use]
    pub fn layer(&self) -> impl Read {
        &self.layer
    }
}

/// Packs the file or folder at `root` into a store, and returns the digest of its manifest. Returns `None` where
/// [`Packed::new`] does. The path of `root` must have no links.
///
/// # Errors
/// A file or folder cannot be read, or the store's disk is nearly full or fails.
pub fn store_files(store: &Store, root: &Path, max_bytes: u64) -> Result<Option<Digest>, StoreError> {
    let mut writer = store.create_blob(0)?;
    let Some(packed) = Packed::pack(root, max_bytes, &store.root.join(INCOMING), open_resolved)? else {
        return Ok(None);
    };
    let mut layer = BufReader::with_capacity(1 << 16, packed.layer());
    while let piece @ [_, ..] = layer.fill_buf()? {
        writer.append(piece)?;
        let length = piece.len();
        layer.consume(length);
    }
    let manifest = Manifest::write(&store.put(packed.config.as_bytes())?, &[writer.commit(None)?]);
    Ok(Some(store.put(&manifest)?.digest))
}

/// Lists each entry's name in the archive, path and metadata. A folder comes before its entries.
fn list(root: &Path, max_bytes: u64) -> io::Result<Option<Vec<(PathBuf, PathBuf, Metadata)>>> {
    let mut entries = Vec::new();
    let mut bytes = 0_u64;
    let mut open = vec![(PathBuf::from(ROOT), root.to_owned(), fs::metadata(root)?)];
    while let Some((name, path, metadata)) = open.pop() {
        if metadata.is_dir() {
            let first = open.len();
            for entry in fs::read_dir(&path)? {
                let entry = entry?;
                bytes += ENTRY_COST;
                if bytes > max_bytes {
                    return Ok(None);
                }
                open.push((name.join(entry.file_name()), entry.path(), entry.metadata()?));
            }
            open[first..].sort_by(|a, b| b.0.cmp(&a.0));
        } else if metadata.is_file() {
            bytes = bytes.saturating_add(metadata.len());
        }
        if bytes > max_bytes || !(metadata.is_dir() || metadata.is_file() || metadata.is_symlink()) {
            return Ok(None);
        }
        entries.push((name, path, metadata));
    }
    Ok(Some(entries))
}

fn append(
    builder: &mut tar::Builder<impl io::Write>,
    name: &Path,
    path: &Path,
    metadata: &Metadata,
    open: OpenFile,
) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_uid(metadata.uid().into());
    header.set_gid(metadata.gid().into());
    header.set_mode(metadata.mode() & 0o777);
    header.set_size(0);
    if metadata.is_dir() {
        header.set_entry_type(EntryType::Directory);
        return builder.append_data(&mut header, name, io::empty());
    }
    if metadata.is_symlink() {
        header.set_entry_type(EntryType::Symlink);
        return builder.append_link(&mut header, name, fs::read_link(path)?);
    }
    header.set_entry_type(EntryType::Regular);
    header.set_size(metadata.len());
    let mut content = open(path)?.take(metadata.len());
    builder.append_data(&mut header, name, &mut content)?;
    if content.limit() == 0 {
        Ok(())
    } else {
        Err(io::Error::other(format!("{} shrank while it was read", path.display())))
    }
}

/// One file, folder or link of a packed image.
#[derive(Debug)]
pub struct PackedEntry {
    /// The path below the root; empty for the root itself. It has no `..`.
    pub path: PathBuf,
    /// Its type.
    pub kind: PackedKind,
    /// Its owner.
    pub uid: u32,
    /// Its group.
    pub gid: u32,
    /// Its permissions.
    pub mode: u32,
}

/// The type of a [`PackedEntry`].
#[derive(Debug)]
pub enum PackedKind {
    /// A regular file.
    File,
    /// A folder.
    Folder,
    /// A symbolic link to this target.
    Link(PathBuf),
}

/// Opens the layer of a packed image.
///
/// # Errors
/// The image is missing or has no layer.
pub fn open_layer(store: &Store, image: &Digest) -> Result<File, StoreError> {
    let manifest = store.manifest(image)?;
    let layer = manifest.layers.first().ok_or_else(|| StoreError::Invalid(format!("{image} holds no packed files")))?;
    Ok(store.open_blob(&layer.digest)?.0)
}

/// Passes each entry of a packed image to `write`, with its content. A folder comes before its entries.
///
/// # Errors
/// The image is missing or holds no packed files, or `write` fails.
pub fn unpack(
    store: &Store,
    image: &Digest,
    write: impl FnMut(PackedEntry, &mut dyn Read) -> io::Result<()>,
) -> Result<(), StoreError> {
    unpack_layer(open_layer(store, image)?, image.as_str(), write)
}

/// Passes each entry of a packed image's layer to `write`, with its content. A folder comes before its entries.
///
/// # Errors
/// The layer holds no packed files, or `write` fails.
pub fn unpack_layer(
    layer: impl Read,
    image: &str,
    mut write: impl FnMut(PackedEntry, &mut dyn Read) -> io::Result<()>,
) -> Result<(), StoreError> {
    let invalid = || StoreError::Invalid(format!("{image} holds no packed files"));
    let mut archive = tar::Archive::new(GzDecoder::new(BufReader::new(layer)));
    let mut links = Vec::new();
    for entry in archive.entries()? {
        let mut entry = entry?;
        let path = entry.path()?.strip_prefix(ROOT).map_err(|_| invalid())?.to_owned();
        let is_below_link = links.iter().any(|link: &PathBuf| path.starts_with(link));
        if is_below_link || !path.components().all(|part| matches!(part, Component::Normal(_))) {
            return Err(invalid());
        }
        let header = entry.header();
        let kind = match header.entry_type() {
            EntryType::Regular => PackedKind::File,
            EntryType::Directory => PackedKind::Folder,
            EntryType::Symlink => {
                links.push(path.clone());
                PackedKind::Link(entry.link_name()?.ok_or_else(invalid)?.into_owned())
            }
            _ => return Err(invalid()),
        };
        let id = |id: u64| u32::try_from(id).map_err(|_| invalid());
        let uid = id(header.uid()?)?;
        let gid = id(header.gid()?)?;
        let mode = header.mode()?;
        write(PackedEntry { path, kind, uid, gid, mode }, &mut entry)?;
    }
    // Read to the end, so that the gzip checksum detects a layer that was damaged on this disk.
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    Ok(())
}
