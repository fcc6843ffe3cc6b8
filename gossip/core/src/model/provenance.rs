//! How a service got a revision.

use alloc::collections::BTreeMap;
use alloc::string::String;

use serde::{Deserialize, Serialize};

use super::RevisionId;

/// What a revision's specification does not tell. The record's own stamp and requester say when it was deployed, and by
/// whom.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Provenance {
    /// The revision that it replaced.
    pub previous: Option<RevisionId>,
    /// The name of each external secret and config, by its path in the container.
    pub externals: BTreeMap<String, String>,
}
