//! The services that must be up before a service starts.

use serde::{Deserialize, Serialize};

use super::{RevisionId, ServiceName};

/// A service that must start first: one entry of `depends_on` in a Compose file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Dependency {
    /// The service to wait for, in the same stack.
    pub service: ServiceName,
    /// The condition that it must meet.
    pub until: StartCondition,
    /// The dependency's revision, set with `restart: true`. Changing it gives the dependent service a new revision.
    pub revision: Option<RevisionId>,
}

/// The condition that a service must meet before its dependents start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum StartCondition {
    /// Its replicas run.
    Started,
    /// Its replicas are ready: their health check passed.
    Healthy,
    /// It is a job and has completed.
    Finished,
}
