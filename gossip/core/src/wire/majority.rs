//! The registers for the list of voters, and for each voter's Paxos state and limit on epochs.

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

    /// The highest epoch that a voter may have granted.
    #[must_use]
    pub fn epoch_limit(node: NodeId) -> Self {
        Self::new(Class::OneWriter, Kind::EPOCH_LIMIT, &node.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::hex;
    use crate::model::Epoch;
    use crate::wire::codec;

    #[test]
    fn epoch_limit_keeps_its_bytes() {
        let id = RecordId::epoch_limit(NodeId([0x11; 16]));
        assert_eq!((id.class, id.kind, &*id.key), (Class::OneWriter, Kind(43), &[0x11; 16][..]));
        assert_eq!(hex(&codec::encode(&Epoch(0x0102_0304_0506_0708))), "fd0807060504030201");
    }
}
