//! The registers for the list of voters, and for each voter's Paxos state about the next list.

use super::{Class, Kind, RecordId};
use crate::id::NodeId;

impl RecordId {
    /// The list of voters.
    #[must_use]
    pub fn voters() -> Self {
        Self::new(Class::ManyWriters, Kind::VOTERS, b"voters")
    }

    /// The next list of voters that a node has accepted.
    #[must_use]
    pub fn accepted(node: NodeId) -> Self {
        Self::new(Class::OneWriter, Kind::ACCEPTED, &node.0)
    }

    /// The ballots about the list of voters that a node may have replied to.
    #[must_use]
    pub fn promised(node: NodeId) -> Self {
        Self::new(Class::OneWriter, Kind::PROMISED, &node.0)
    }
}
