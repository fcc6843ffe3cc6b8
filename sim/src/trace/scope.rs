//! The replicas, hosts and time span that a broken promise is about. `subjects` finds them.

use dunlin_gossip::model::ReplicaKey;

use crate::world::net::HostNo;
use crate::world::queue::Nanos;

/// The time span of a violation, which may be detected later.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct TimeSpan {
    /// The start, if known.
    pub(crate) since: Option<Nanos>,
    /// The end.
    pub(crate) at: Nanos,
}

/// The scope of the search for the causes of one violation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ViolationScope {
    /// The index in the run's list of violations.
    pub(crate) violation: usize,
    /// The start of the time span that can contain causes.
    pub(crate) since: Nanos,
    /// The end of the time span that can contain causes.
    pub(crate) at: Nanos,
    pub(crate) hosts: Vec<HostNo>,
    pub(crate) replicas: Vec<ReplicaKey>,
}
