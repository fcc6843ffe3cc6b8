//! The mounted host paths of a deploy, as its client and the nodes find them.

use alloc::string::String;

use dunlin_gossip::model::{FileTree, FolderOwner, ServiceName};
use serde::{Deserialize, Serialize};

/// How a Compose file declares a mounted host path.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PathUse {
    /// True if the path is relative to the Compose file, like `./data`.
    pub is_beside: bool,
    /// True if Docker Compose would create a folder at the path when it is missing.
    pub may_create: bool,
    /// True if the Compose file declares that every node has the path (`x-dunlin: {shared: true}`).
    pub is_shared: bool,
}

/// A mounted path and its content on the deploying host.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LocalPath {
    /// How the Compose file declares the path.
    pub usage: PathUse,
    /// The file or folder at the path. `None` if it is missing, or if the path is not relative to the Compose file.
    pub found: Option<Finding>,
    /// The content. `None` if it is too large or cannot be read completely.
    pub tree: Option<FileTree>,
}

/// The file on the deploying host from which a service's config or secret was read.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, schemars::JsonSchema)]
pub struct DeclaredFile {
    /// The service.
    #[schemars(with = "String")]
    pub service: ServiceName,
    /// The path in the container.
    pub target: String,
    /// The absolute path on the deploying host.
    pub path: String,
    /// Tells whether a node's host has this very file.
    pub identity: String,
}

/// A description of a file, folder or named volume that exists on a machine.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Finding {
    /// Its type.
    pub kind: Kind,
    /// Equal for two findings if they are the same file of the same machine.
    pub identity: String,
    /// The content's [`FileTree::digest`]. `None` if the content is too large.
    pub digest: Option<u64>,
    /// True if the files keep changing. A node checks this only for a folder that is to get a home.
    pub is_changing: bool,
    /// True for a volume that no Compose project has created. No stack deletes it.
    #[serde(default)]
    pub is_foreign: bool,
    /// Whether a path lies on a network file system.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub is_on_network: Option<bool>,
    /// The mount point of the share or disk that provides a folder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mount_point: Option<String>,
    /// For an old copy, the path of the note that says where its data went.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_note: Option<String>,
    /// A file in it that may keep it from being copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slow_file: Option<SlowFile>,
}

/// A folder that lies on a tmpfs, or would be created on one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemoryFolder {
    /// The mount point of that tmpfs.
    pub mount_point: String,
    /// The folder's owner and permissions. `None` if it is missing.
    pub owner: Option<FolderOwner>,
}

/// A large file that was written lately, and that its host has to read whole for each copy.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SlowFile {
    /// Its path on the host.
    pub path: String,
    /// The name of its file system.
    pub file_system: String,
}

impl Finding {
    /// A finding without further details.
    #[must_use]
    pub const fn new(kind: Kind, identity: String) -> Self {
        Self {
            kind,
            identity,
            digest: None,
            is_changing: false,
            is_foreign: false,
            is_on_network: None,
            mount_point: None,
            moved_note: None,
            slow_file: None,
        }
    }

    /// True for a file or folder that holds something.
    pub(crate) const fn has_content(&self) -> bool {
        matches!(self.kind, Kind::File | Kind::Folder)
    }

    /// True for a folder or volume, with or without content.
    pub(crate) const fn is_folder(&self) -> bool {
        matches!(self.kind, Kind::Folder | Kind::EmptyFolder)
    }
}

/// The type of a [`Finding`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// A regular file.
    File,
    /// A folder or volume with nothing in it.
    EmptyFolder,
    /// A folder or volume with content, or one that cannot be listed.
    Folder,
    /// A socket, a pipe or a device.
    Special,
}
