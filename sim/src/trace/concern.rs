//! The replicas, hosts and time span that a broken promise is about. `subjects` finds them.

use dunlin_gossip::model::ReplicaKey;

use crate::world::net::HostNo;
use crate::world::queue::Nanos;

/// When something was that is judged later.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct When {
    /// When it began, if that is known,
    pub(crate) since: Option<Nanos>,
    /// and when it was over.
    pub(crate) at: Nanos,
}

/// What to look for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Concern {
    /// Its place among the broken promises.
    pub(crate) violation: usize,
    /// Nothing before can have led to it,
    pub(crate) since: Nanos,
    /// nor anything after.
    pub(crate) at: Nanos,
    pub(crate) hosts: Vec<HostNo>,
    pub(crate) replicas: Vec<ReplicaKey>,
}
