//! Where the list of voters stands, and what a voter has accepted and promised of the next one.

use super::{Class, Kind, RecordId};
use crate::id::NodeId;

impl RecordId {
    /// The voters.
    #[must_use]
    pub fn voters() -> Self {
        Self::new(Class::ManyWriters, Kind::VOTERS, b"voters")
    }

    /// What a node has accepted as the next list of voters.
    #[must_use]
    pub fn accepted(node: NodeId) -> Self {
        Self::new(Class::OneWriter, Kind::ACCEPTED, &node.0)
    }

    /// Which ballots about the list of voters a node may have answered.
    #[must_use]
    pub fn promised(node: NodeId) -> Self {
        Self::new(Class::OneWriter, Kind::PROMISED, &node.0)
    }
}
