//! The JSON documents of restic's format that describe snapshots and folders.

use std::ffi::{OsStr, OsString};
use std::fmt::{self, Write as _};
use std::io;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dunlin_gossip::model::{ChangedFiles, PointMarks, UpdateId, VolumeName};
use dunlin_gossip::time::Wall;
use jiff::Timestamp;
use ring::digest::{SHA256, digest};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Point, PointKind};
use crate::attributes::Attributes;
use crate::parents::ParentsByRoot;
use crate::tree::Entry;

const NANOS_PER_SECOND: i128 = 1_000_000_000;
const NANOS_PER_MILLI: i128 = 1_000_000;
/// The start of the year 1, in seconds.
const EARLIEST: i128 = -62_135_596_800;
/// The setuid, setgid and sticky bits, for Linux and for Go.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];
/// Each type with its bits in a mode, for Linux and for Go.
const TYPES: [(NodeType, u32, u32); 6] = [
    (NodeType::File, libc::S_IFREG, 0),
    (NodeType::Dir, libc::S_IFDIR, 1 << 31),
    (NodeType::Symlink, libc::S_IFLNK, 1 << 27),
    (NodeType::Dev, libc::S_IFBLK, 1 << 26),
    (NodeType::Chardev, libc::S_IFCHR, 1 << 26 | 1 << 21),
    (NodeType::Fifo, libc::S_IFIFO, 1 << 25),
];

/// The SHA-256 hash of a blob's plaintext, or of a file of the repository.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) struct Id(pub(super) [u8; 32]);

impl Id {
    pub(super) fn of(bytes: &[u8]) -> Self {
        let hash = digest(&SHA256, bytes);
        Self(std::array::from_fn(|index| hash.as_ref()[index]))
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        blake3::Hash::from_hex(text).ok().map(|bytes| Self(bytes.into()))
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&blake3::Hash::from(self.0).to_hex())
    }
}

/// Bytes that JSON holds in Base64.
pub(super) struct Base64(pub(super) Vec<u8>);

impl Base64 {
    fn parse(text: &str) -> Option<Self> {
        STANDARD.decode(text).ok().map(Self)
    }
}

impl fmt::Display for Base64 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&STANDARD.encode(&self.0))
    }
}

/// A moment within the years 1 to 9999, which restic can parse. Others become the nearest such moment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct Time(Timestamp);

impl Time {
    fn from_nanos(nanos: i128) -> Self {
        let nanos = nanos.clamp(EARLIEST * NANOS_PER_SECOND, Timestamp::MAX.as_nanosecond());
        Self(Timestamp::from_nanosecond(nanos).unwrap_or_default())
    }

    pub(super) fn from_parts((seconds, nanos): (i64, i64)) -> Self {
        Self::from_nanos(i128::from(seconds) * NANOS_PER_SECOND + i128::from(nanos))
    }

    fn to_parts(self) -> (i64, i64) {
        let nanos = self.0.as_nanosecond();
        (nanos.div_euclid(NANOS_PER_SECOND) as i64, nanos.rem_euclid(NANOS_PER_SECOND) as i64)
    }

    pub(super) fn from_wall(wall: Wall) -> Self {
        Self::from_nanos(i128::from(wall.0) * NANOS_PER_MILLI)
    }

    fn parse(text: &str) -> Option<Self> {
        text.parse().ok().map(Self)
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The name of an entry. JSON holds it with the escapes of a Go string.
#[derive(PartialEq, Eq, Default)]
pub(super) struct Name(pub(super) OsString);

impl Name {
    /// Undoes the escapes that [`fmt::Display`] writes. Refuses anything but one component of a path.
    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split("\\x");
        let mut bytes = parts.next()?.as_bytes().to_vec();
        for part in parts {
            let (digits, rest) = part.split_at_checked(2)?;
            bytes.push(u8::from_str_radix(digits, 16).ok()?);
            bytes.extend(rest.bytes());
        }
        let name = OsString::from_vec(bytes);
        (Path::new(&name).file_name() == Some(&name)).then_some(Self(name))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for &byte in self.0.as_bytes() {
            if matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\') {
                f.write_char(byte.into())?;
            } else {
                write!(f, "\\x{byte:02x}")?;
            }
        }
        Ok(())
    }
}

/// Implements serde's traits through `Display` and `parse`.
macro_rules! serde_as_text {
    ($($type:ty),*) => {$(
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                Self::parse(&String::deserialize(deserializer)?).ok_or_else(|| D::Error::custom(stringify!($type)))
            }
        }
    )*};
}
serde_as_text!(Id, Base64, Time, Name);

/// The entries of a folder, in the order of their names' bytes.
#[derive(Serialize, Deserialize)]
pub(super) struct Tree<N> {
    pub(super) nodes: Vec<N>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum NodeType {
    File,
    #[default]
    Dir,
    Symlink,
    Dev,
    Chardev,
    Fifo,
}

#[derive(Serialize, Deserialize)]
struct ExtendedAttribute {
    name: String,
    /// The name, if it is not UTF-8. restic ignores this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    name_raw: Option<Base64>,
    value: Base64,
}

/// An entry of a folder.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Node {
    pub(super) name: Name,
    #[serde(rename = "type")]
    pub(super) kind: NodeType,
    /// Go's `FileMode`.
    mode: u32,
    pub(super) mtime: Time,
    atime: Time,
    pub(super) ctime: Time,
    uid: u32,
    gid: u32,
    pub(super) inode: u64,
    /// Set only for hard links. It can change with a reboot, which would change every tree.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) device_id: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) size: u64,
    /// Set only for hard links.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) links: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    linktarget: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    linktarget_raw: Option<Base64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    extended_attributes: Vec<ExtendedAttribute>,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) device: u64,
    pub(super) content: Option<Vec<Id>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) subtree: Option<Id>,
}

/// The blobs that an entry of a folder refers to. Unlike a whole node, this fits all trees that restic itself writes.
#[derive(Deserialize)]
pub(super) struct References {
    pub(super) content: Option<Vec<Id>>,
    pub(super) subtree: Option<Id>,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Node {
    /// Describes a folder above the roots.
    pub(super) fn above_roots(name: &OsStr) -> Self {
        Self { name: Name(name.to_owned()), mode: 1 << 31 | 0o700, ..Self::default() }
    }

    /// Describes a private file that has no original on a disk.
    pub(super) fn of_content(name: &str, size: u64, content: Vec<Id>) -> Self {
        let name = Name(name.into());
        Self { name, kind: NodeType::File, mode: 0o600, size, content: Some(content), ..Self::default() }
    }

    /// Describes an entry, except for its content or subtree.
    pub(super) fn read(name: &OsStr, entry: &Entry) -> io::Result<Self> {
        let metadata = &entry.metadata;
        let attributes = Attributes::read(entry)?;
        let found = TYPES.into_iter().find(|(_, linux, _)| metadata.mode() & libc::S_IFMT == *linux);
        let (kind, _, type_bits) = found.ok_or(io::ErrorKind::Unsupported)?;
        let special = SPECIAL_BITS.into_iter().filter(|(linux, _)| attributes.mode & linux != 0);
        let (linktarget, linktarget_raw) = split_raw(if metadata.is_symlink() { entry.read_link()? } else { vec![] });
        let extended = attributes.extended.into_iter().map(|(name, value)| {
            let (name, name_raw) = split_raw(name);
            ExtendedAttribute { name, name_raw, value: Base64(value) }
        });
        Ok(Self {
            name: Name(name.to_owned()),
            kind,
            mode: special.fold(type_bits | attributes.mode & 0o777, |mode, (_, go)| mode | go),
            mtime: Time::from_parts(attributes.modified),
            atime: Time::from_parts(attributes.accessed),
            ctime: Time::from_parts((metadata.ctime(), metadata.ctime_nsec())),
            uid: attributes.user,
            gid: attributes.group,
            inode: metadata.ino(),
            device_id: if entry.has_other_names() { metadata.dev() } else { 0 },
            size: if metadata.is_file() { metadata.len() } else { 0 },
            links: if entry.has_other_names() { metadata.nlink() } else { 0 },
            linktarget,
            linktarget_raw,
            extended_attributes: extended.collect(),
            device: metadata.rdev(),
            content: None,
            subtree: None,
        })
    }

    pub(super) fn to_attributes(&self) -> Attributes {
        let type_bits = TYPES.into_iter().find(|(kind, ..)| *kind == self.kind).map_or(0, |(_, linux, _)| linux);
        let special = SPECIAL_BITS.into_iter().filter(|(_, go)| self.mode & go != 0);
        let extended = self.extended_attributes.iter();
        Attributes {
            user: self.uid,
            group: self.gid,
            mode: special.fold(type_bits | self.mode & 0o777, |mode, (linux, _)| mode | linux),
            accessed: self.atime.to_parts(),
            modified: self.mtime.to_parts(),
            extended: extended.map(|one| (join_raw(&one.name, one.name_raw.as_ref()), one.value.0.clone())).collect(),
        }
    }

    pub(super) fn link_target(&self) -> Vec<u8> {
        join_raw(&self.linktarget, self.linktarget_raw.as_ref())
    }
}

/// Returns bytes as text, and also as they are if they are not UTF-8.
fn split_raw(bytes: Vec<u8>) -> (String, Option<Base64>) {
    (String::from_utf8_lossy(&bytes).into_owned(), str::from_utf8(&bytes).is_err().then_some(Base64(bytes)))
}

fn join_raw(text: &str, raw: Option<&Base64>) -> Vec<u8> {
    raw.map_or(text.as_bytes(), |raw| &raw.0).to_vec()
}

/// The tag for [`Point::precedes_deletion`].
const BEFORE_DELETION: &str = "before-deletion";
/// The tag for [`Point::precedes_boot`].
const BEFORE_BOOT: &str = "before-boot";

/// A snapshot. A point's own facts are tags, because restic drops unknown fields when it copies a snapshot.
#[derive(Serialize, Deserialize)]
pub(super) struct Snapshot {
    pub(super) time: Time,
    pub(super) tree: Id,
    paths: Vec<String>,
    #[serde(default)]
    hostname: String,
    #[serde(default)]
    tags: Vec<String>,
    /// The cuts of a point's roots. They are too long for a tag, and a copy of the snapshot does not need them.
    #[serde(default, rename = "dunlin_marks", skip_serializing_if = "PointMarks::is_empty")]
    marks: PointMarks,
    #[serde(default, rename = "dunlin_damaged_later", skip_serializing_if = "Option::is_none")]
    damaged_later: Option<ChangedFiles>,
    /// The folders above its host paths. Its trees have private placeholders for them.
    #[serde(default, rename = "dunlin_parents", skip_serializing_if = "ParentsByRoot::is_empty")]
    pub(super) parents: ParentsByRoot,
    /// The summary of a cluster's backup.
    #[serde(default, rename = "dunlin", skip_serializing_if = "Option::is_none")]
    pub(super) summary: Option<serde_json::Value>,
}

impl Snapshot {
    pub(super) fn new(point: &Point, host: &str, tree: Id, parents: ParentsByRoot) -> Self {
        let mut tags = vec![
            format_kind(point.kind).to_owned(),
            format!("saved={}", point.saved_at.0),
            format!("bytes={}", point.bytes),
        ];
        tags.extend(point.precedes_deletion.then(|| BEFORE_DELETION.to_owned()));
        tags.extend(point.precedes_boot.then(|| BEFORE_BOOT.to_owned()));
        tags.extend(point.precedes_update.map(|update| format!("before-update={}", update.0)));
        Self {
            time: Time::from_wall(point.at),
            tree,
            paths: point.volumes.iter().map(format_path).collect(),
            hostname: host.to_owned(),
            tags,
            marks: point.marks.clone(),
            damaged_later: point.damaged_later.clone(),
            parents,
            summary: None,
        }
    }

    pub(super) fn of_cluster(at: Wall, tree: Id, summary: serde_json::Value) -> Self {
        let paths = vec!["/".to_owned()];
        let hostname = "dunlin".to_owned();
        Self {
            time: Time::from_wall(at),
            tree,
            paths,
            hostname,
            tags: Vec::new(),
            marks: PointMarks::new(),
            damaged_later: None,
            parents: ParentsByRoot::new(),
            summary: Some(summary),
        }
    }

    /// Returns `None` for a snapshot that dunlin did not make.
    pub(super) fn to_point(&self, id: Id) -> Option<Point> {
        let find_number = |prefix| self.tags.iter().find_map(|tag| tag.strip_prefix(prefix)?.parse().ok());
        let mut kinds = [PointKind::SetAside, PointKind::Last, PointKind::Hourly].into_iter();
        let names = self.paths.iter().map(|path| path.strip_prefix("/volumes/").or_else(|| path.strip_prefix("/host")));
        Some(Point {
            id: id.to_string(),
            at: Wall(self.time.0.as_millisecond().try_into().ok()?),
            saved_at: Wall(find_number("saved=")?),
            kind: kinds.find(|kind| self.tags.iter().any(|tag| tag == format_kind(*kind)))?,
            precedes_deletion: self.tags.iter().any(|tag| tag == BEFORE_DELETION),
            precedes_boot: self.tags.iter().any(|tag| tag == BEFORE_BOOT),
            precedes_update: find_number("before-update=").map(UpdateId),
            is_suspect: false,
            volumes: names.map(|name| Some(VolumeName(name?.to_owned()))).collect::<Option<_>>()?,
            bytes: find_number("bytes=")?,
            marks: self.marks.clone(),
            damaged_later: self.damaged_later.clone(),
        })
    }

    /// True if a path is a root or lies within one.
    pub(super) fn covers(&self, path: &Path) -> bool {
        self.paths.iter().any(|root| path.starts_with(root))
    }
}

const fn format_kind(kind: PointKind) -> &'static str {
    match kind {
        PointKind::Hourly => "hourly",
        PointKind::Last => "last",
        PointKind::SetAside => "set-aside",
    }
}

fn format_path(volume: &VolumeName) -> String {
    if volume.is_folder() { format!("/host{volume}") } else { format!("/volumes/{volume}") }
}

/// Returns the absolute path of a volume in a snapshot, if its name is valid.
pub(super) fn locate(volume: &VolumeName) -> Option<PathBuf> {
    let path: PathBuf = Path::new(&format_path(volume)).components().collect();
    let is_plain = path.components().all(|component| component != Component::ParentDir);
    (is_plain && (volume.is_folder() || volume.is_valid())).then_some(path)
}
