//! Events of kind `refusal`: this node could not run a replica.

use alloc::string::String;
use core::fmt;

use dunlin_gossip::contract::NoticeLevel;
use dunlin_gossip::model::{PortHolder, RefusalReason, RevisionId};
use dunlin_gossip::time::Duration;

use crate::contract::codes::coded_enum;

coded_enum! {
    /// A replica failed on this node.
    pub enum RefusalEvent {
        /// The node does not try the replica again for a while.
        "refused" => Refused { reason: RefusalReason, holder: Option<PortHolder>, backoff: Duration },
        /// The replica failed the revision that is being rolled out.
        "revision-failed" => RevisionFailed { revision: RevisionId, detail: String },
    }
}

impl RefusalEvent {
    pub(super) const fn level(&self) -> NoticeLevel {
        match self {
            Self::Refused { .. } | Self::RevisionFailed { .. } => NoticeLevel::Warn,
        }
    }
}

impl fmt::Display for RefusalEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused { reason, holder, backoff } => {
                write!(f, "refused for {} s: {reason}", backoff.as_secs())?;
                holder.iter().try_for_each(|holder| write!(f, " by {holder}"))
            }
            Self::RevisionFailed { revision, detail } => write!(f, "failed revision {revision}: {detail}"),
        }
    }
}
