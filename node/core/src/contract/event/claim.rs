//! Events of kind `claim`: this node took a replica or gave it up.

use alloc::string::String;
use core::fmt;

use dunlin_gossip::contract::NoticeLevel;
use dunlin_gossip::model::Epoch;

use crate::contract::codes::coded_enum;

coded_enum! {
    /// A change of this node's claim on a replica.
    pub enum ClaimEvent {
        /// The node claimed the replica.
        "claimed" => Claimed { epoch: Epoch },
        /// The agent started and found the replica running.
        "adopted" => Adopted,
        /// The agent started and found its claim on disk, but nothing running.
        "claim-restored" => Restored,
        /// The node took the replica from a fuller node.
        "rebalanced" => Rebalanced { detail: String },
        /// A majority of the voters granted the lease.
        "lease-granted" => LeaseGranted,
        /// The node stops the replica and gives up its claim.
        "given-up" => GivenUp { detail: String },
    }
}

impl ClaimEvent {
    pub(super) const fn level(&self) -> NoticeLevel {
        match self {
            Self::Claimed { .. }
            | Self::Adopted
            | Self::Restored
            | Self::Rebalanced { .. }
            | Self::LeaseGranted
            | Self::GivenUp { .. } => NoticeLevel::Info,
        }
    }
}

impl fmt::Display for ClaimEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Claimed { epoch } => write!(f, "assigned to this node (assignment {})", epoch.0),
            Self::Adopted => f.write_str("found running and adopted"),
            Self::Restored => f.write_str("assignment restored from disk"),
            Self::Rebalanced { detail } => write!(f, "taken {detail}"),
            Self::LeaseGranted => f.write_str("lease granted"),
            Self::GivenUp { detail } => write!(f, "given up: {detail}"),
        }
    }
}
