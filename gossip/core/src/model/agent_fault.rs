//! The lasting faults that an agent has found and cannot mend. No choice of a node depends on them.

use alloc::string::String;

use serde::{Deserialize, Serialize};

use crate::time::Wall;

/// The kind of an [`AgentFault`]. It is a number, so that a node can read and show kinds of later versions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct FaultKind(pub u16);

impl FaultKind {
    /// A copy of this or another node was turned away. The subject is `NODE IP`: the node's id and the copy's address.
    pub const DUPLICATE_NODE: Self = Self(1);
    /// A registry rejects the cluster's login. The subject is the registry's host.
    pub const LOGIN_REJECTED: Self = Self(2);
    /// The node's HTTP proxy cannot connect to a ready replica. The subject is `ALLOCATION:PORT`.
    pub const REPLICA_UNREACHABLE: Self = Self(3);
    /// The node does not serve the API over TLS.
    pub const API_CLOSED: Self = Self(4);
    /// A part of the node's DNS server fails. The subject names the part.
    pub const DNS_FAILED: Self = Self(5);
    /// The node cannot renew or replace its own certificate.
    pub const CERTIFICATE_STUCK: Self = Self(6);
    /// The node's clock is so wrong that it accepts no writes.
    pub const CLOCK_WRONG: Self = Self(7);
    /// The node skips a record that is damaged, or that made it panic. The subject names the record.
    pub const RECORD_SKIPPED: Self = Self(8);
    /// No other node takes a copy of an image that no registry has. The subject is the image's name.
    pub const IMAGE_NOT_COPIED: Self = Self(9);
    /// `docker volume prune` would delete a volume. The subject is its name.
    pub const VOLUME_UNPROTECTED: Self = Self(10);
    /// A container that has ended cannot be removed. The subject is its id.
    pub const CONTAINER_STAYS: Self = Self(11);
    /// Something else that is unused cannot be removed. The subject names it.
    pub const CLEANUP_FAILED: Self = Self(12);
    /// The engine's network predates an upgrade of the engine. The subject is its subnet.
    pub const NETWORK_OUTDATED: Self = Self(13);
    /// The node cannot open the cluster's Docker sockets.
    pub const SOCKETS_CLOSED: Self = Self(14);
    /// A running container lacks its routes into the service network. The subject is its id.
    pub const CONTAINER_CUT_OFF: Self = Self(15);
    /// The node is an entry, and does not answer for the public zone.
    pub const ZONE_UNSERVED: Self = Self(16);
    /// The hook of a public name fails on the node that runs it.
    pub const ZONE_HOOK_FAILED: Self = Self(17);
    /// The engine has a subnet's bridge without its network, and refuses to create that. The subject is the subnet.
    pub const SUBNET_BLOCKED: Self = Self(18);
    /// Containers that the cluster has not started mount a stack's data for writing. The subject is the data's name.
    pub const FOREIGN_WRITER: Self = Self(19);
    /// Edits of a mounted file on the node's host do not reach its copies. The subject is its path.
    pub const FILE_NOT_SENT: Self = Self(20);
    /// A running container cannot get the new content of a mounted file. The subject is its replica.
    pub const FILE_NOT_UPDATED: Self = Self(21);
    /// The operator's DNS provider lacks a record of a name server or of a route. The subject is that host name.
    pub const RECORD_MISSING: Self = Self(22);
    /// The public zone is delegated to a server that is no entry. The subject is that server's name.
    pub const RECORD_STALE: Self = Self(23);
    /// Another node does not answer queries for the public zone. The subject is its name as a name server.
    pub const NAME_SERVER_SILENT: Self = Self(24);
    /// A program has written to an old copy on the node's host. The subject is the path of that copy's note.
    pub const OLD_COPY_WRITTEN: Self = Self(25);
}

/// One lasting fault in a node's header.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AgentFault {
    /// The kind of the fault.
    pub kind: FaultKind,
    /// Tells the faults of one kind apart. It is empty if a node can have only one.
    pub subject: String,
    /// The cause, for people.
    pub detail: String,
    /// When it began.
    pub since: Wall,
}

impl AgentFault {
    /// Most faults in a header. They then take 20 KB of a [record](crate::limits::MAX_RECORD).
    pub const MAX: usize = 32;
    /// Most faults of one kind in a header. A guess: more of them have a common cause.
    pub const MAX_PER_KIND: usize = 8;
    /// Most bytes of a subject, and of a detail.
    pub const MAX_TEXT: usize = 300;
}
