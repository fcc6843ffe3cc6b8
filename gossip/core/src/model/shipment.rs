//! Local files and folders of a Compose project that are shipped to the nodes inside a service's specification.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{ContainerOption, Workload};
use crate::hash::{hash64, mix};
use crate::id::hex;

/// The content of one path of the deploying host.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Shipment {
    /// The path on the deploying host, without `.`, `..` or a trailing slash.
    pub source: String,
    /// How a node uses the content.
    pub purpose: Purpose,
    /// The content.
    pub tree: FileTree,
}

/// The ways in which a node uses a [`Shipment`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Purpose {
    /// The node keeps a copy in its data directory, and mounts that copy in place of the path.
    Copy,
    /// The node copies the content into the host folder at the same path, if that folder is missing or empty.
    Seed,
}

/// A file, or a folder with everything in it. The root comes first, and each folder comes before its entries.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FileTree(pub Vec<TreeEntry>);

/// One file, folder or symbolic link of a [`FileTree`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TreeEntry {
    /// The path below the root; empty for the root itself.
    pub path: String,
    /// Its type, with the content of a file or the target of a link.
    pub kind: EntryKind,
    /// Its owner.
    pub uid: u32,
    /// Its group.
    pub gid: u32,
    /// Its permissions, as in chmod(2).
    pub mode: u32,
}

/// The type of a [`TreeEntry`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum EntryKind {
    /// A regular file.
    File(FileBytes),
    /// A folder.
    Folder,
    /// A symbolic link to this target.
    Link(String),
    /// A whole file or folder that the nodes' image stores hold under this reference. It is the only entry of its tree.
    Stored(String),
}

/// The bytes of a file. They may be a secret, so `Debug` shows only their number. JSON has them in hexadecimal.
#[derive(Clone, PartialEq, Eq)]
pub struct FileBytes(pub Vec<u8>);

impl FileTree {
    /// A tree whose content is in the image stores.
    #[must_use]
    pub fn stored(reference: String) -> Self {
        Self(Vec::from([TreeEntry {
            path: String::new(),
            kind: EntryKind::Stored(reference),
            uid: 0,
            gid: 0,
            mode: 0,
        }]))
    }

    /// The reference, if the content is in the image stores.
    #[must_use]
    pub fn as_stored(&self) -> Option<&str> {
        match &self.0.first()?.kind {
            EntryKind::Stored(reference) => Some(reference),
            EntryKind::File(_) | EntryKind::Folder | EntryKind::Link(_) => None,
        }
    }

    /// The bytes, if the tree is a single file.
    #[must_use]
    pub fn as_file(&self) -> Option<&[u8]> {
        match &self.0.first()?.kind {
            EntryKind::File(bytes) => Some(&bytes.0),
            EntryKind::Folder | EntryKind::Link(_) | EntryKind::Stored(_) => None,
        }
    }

    /// A hash of names and contents. Owners and permissions do not count: they differ between two checkouts.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.0.iter().fold(0, |digest, entry| {
            let content = match &entry.kind {
                EntryKind::File(bytes) => hash64(&bytes.0),
                EntryKind::Folder => 0,
                EntryKind::Link(target) => mix(1, hash64(target.as_bytes())),
                EntryKind::Stored(reference) => mix(2, hash64(reference.as_bytes())),
            };
            mix(mix(digest, hash64(entry.path.as_bytes())), content)
        })
    }
}

impl Workload {
    /// The files and folders that are shipped with a container.
    #[must_use]
    pub fn shipments(&self) -> &[Shipment] {
        let Self::Docker(image) = self else { return &[] };
        let shipments = image.options.iter().find_map(|option| match option {
            ContainerOption::Shipments(shipments) => Some(shipments.as_slice()),
            _ => None,
        });
        shipments.unwrap_or_default()
    }
}

impl fmt::Debug for FileBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl Serialize for FileBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if !serializer.is_human_readable() {
            return self.0.serialize(serializer);
        }
        serializer.serialize_str(&hex(&self.0))
    }
}

impl<'de> Deserialize<'de> for FileBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !deserializer.is_human_readable() {
            return Vec::deserialize(deserializer).map(Self);
        }
        let digits = String::deserialize(deserializer)?;
        hex::decode(digits).map(Self).map_err(|_| D::Error::custom("expected pairs of hexadecimal digits"))
    }
}
