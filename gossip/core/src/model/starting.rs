//! What a specification says of when its replicas begin.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::naming::Naming;
use super::tail::{Behind, Tail};
use super::{HostIps, RevisionId, ServiceName};

/// What came after the tails of a specification.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Later {
    /// How names answer with its service.
    pub naming: Naming,
    /// When its replicas begin.
    #[serde(default)]
    pub starting: Tail<Starting>,
    /// The addresses of the host that its ports ask for. An earlier version publishes them at its node's address.
    #[serde(default)]
    pub host_ips: Behind<HostIps>,
}

/// When the replicas of a specification begin.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Starting {
    /// Services of the same stack that go first, by name.
    pub after: Vec<Dependency>,
    /// When somebody last asked for all replicas to begin anew, in milliseconds since 1970; 0 if nobody did.
    pub anew: u64,
}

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
