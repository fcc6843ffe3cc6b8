//! The register that holds the result of a job's slot.

use super::{Class, Kind, RecordId};
use crate::model::ReplicaKey;

impl RecordId {
    /// The result of a job's slot. Each slot has one register, so a later revision's result replaces the earlier one.
    #[must_use]
    pub fn finish(replica: &ReplicaKey) -> Self {
        Self::new(Class::ManyWriters, Kind::FINISH, alloc::format!("{replica}").as_bytes())
    }
}
