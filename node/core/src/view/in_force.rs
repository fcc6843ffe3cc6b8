//! The revision of a service that all nodes act on.

use alloc::sync::Arc;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{RevisionId, Service};

/// The currently desired version of a service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InForce {
    /// Its mode and specification.
    pub service: Arc<Service>,
    /// The hash of its specification.
    pub revision: RevisionId,
    /// The stamp of the record.
    pub hlc: Hlc,
    /// The record's hash.
    pub record: u64,
}
