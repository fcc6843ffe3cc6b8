//! The services that must be up before a service starts.

use serde::{Deserialize, Serialize};

use super::{RevisionId, ServiceName};

/// A service that goes first: `depends_on` of a Compose file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Dependency {
    /// Which, of the same stack.
    pub service: ServiceName,
    /// How far it has to be.
    pub until: Until,
    /// Its revision, where a new one of it makes a new one of who waits (`restart: true`).
    pub revision: Option<RevisionId>,
}

/// How far a service has to be before those that wait for it begin.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Until {
    /// Its replicas run.
    Started,
    /// Its replicas are ready: their health check passed.
    Healthy,
    /// It is a job, and complete.
    Finished,
}
