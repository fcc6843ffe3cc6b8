//! The files and folders on a node's host that a stack's shipped copies follow, and their newest content.
//!
//! Neither is part of a specification, so an edit makes no revision, and a node of 0.5.0 runs the deployed content.

use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{FileTree, ServiceName};
use crate::id::NodeId;

/// The file or folder from which a deploy has taken content, if a node's host has it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Original {
    /// The node whose host has it.
    pub node: NodeId,
    /// Its absolute path on that host.
    pub path: String,
    /// The content of the stack's specifications that follows it.
    pub usage: OriginalUse,
}

/// The part of a specification that follows an [`Original`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum OriginalUse {
    /// A shipped mount. Containers on the original's host mount the original itself.
    Mount {
        /// The [`Shipment::source`](super::Shipment::source). A deploy from another checkout may keep an earlier one.
        source: String,
        /// How the stack uses the mount.
        access: MountAccess,
    },
    /// A config or secret. It has an owner and a mode of its own, so it is a copy on every host.
    Declared {
        /// The service that has it.
        service: ServiceName,
        /// Its path in the container.
        target: String,
        /// The hashes of the contents that deploys have read from the original, newest last. A revision with other
        /// content has it from another source.
        deployed: Vec<u64>,
    },
}

/// How a stack uses a mount that follows an [`Original`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MountAccess {
    /// A relative path that no service writes to.
    ReadOnly,
    /// A relative file that some service may write to.
    Writable,
    /// An absolute, read-only path. It is shipped unasked, so only while it does not look secret.
    Public,
}

/// The newest content of an [`Original`]. Only the original's node writes it, and it outlives that node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OriginalContent {
    /// The node whose host has the original.
    pub node: NodeId,
    /// The original's path.
    pub path: String,
    /// The content, of at most [`MAX_SPEC`](crate::limits::MAX_SPEC) bytes, or its reference in the image stores.
    pub tree: FileTree,
}
