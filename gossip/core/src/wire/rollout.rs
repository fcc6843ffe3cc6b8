//! The registers for a service's rollout, its revisions kept for rollback, and its failures.

use super::{Class, Kind, RecordId, codec};
use crate::model::{Mode, ReplicaKey, RevisionId, ServiceKey};

/// Extracts the specification's bytes from a service's value. It skips the mode, which is not part of the revision.
#[must_use]
pub fn specification(value: &[u8]) -> Option<&[u8]> {
    let (mode, _) = codec::decode_known::<Mode>(value).ok()?;
    value.get(codec::encode(&mode).len()..)
}

impl RecordId {
    /// A service's rollout.
    #[must_use]
    pub fn rollout(key: &ServiceKey) -> Self {
        Self::new(Class::ManyWriters, Kind::ROLLOUT, alloc::format!("{key}").as_bytes())
    }

    /// A kept revision of a service: `stack/service/` and the revision.
    #[must_use]
    pub fn revision(key: &ServiceKey, revision: RevisionId) -> Self {
        Self::new(Class::ManyWriters, Kind::REVISION, alloc::format!("{key}/{revision}").as_bytes())
    }

    /// A replica's failure at a revision: `revision/` and the replica.
    #[must_use]
    pub fn failure(replica: &ReplicaKey, revision: RevisionId) -> Self {
        Self::new(Class::ManyWriters, Kind::FAILURE, alloc::format!("{revision}/{replica}").as_bytes())
    }
}
