//! Tracks whether an allocation waits for the image of its next revision.

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{RevisionId, ServiceKey};
use dunlin_gossip::time::Instant;

use super::OwnAllocation;
use super::drive::RESEND;
use crate::contract::FETCH_PATIENCE;
use crate::view::{InForce, View};

const _: () = assert!(FETCH_PATIENCE.as_millis() < RESEND.as_millis());

/// The revision in force, and the attempt of its rollout.
pub(crate) fn target(view: &View, service: &ServiceKey, current: &InForce) -> (RevisionId, Option<Hlc>) {
    (current.revision, view.rollout(service).map(|(_, rollout)| rollout.attempt))
}

impl OwnAllocation {
    /// Whether the image of the next revision is on this node. None if this node must first query the driver.
    pub(crate) fn has_image(&self, view: &View, current: &InForce) -> Option<bool> {
        let fetch =
            self.fetch.as_ref().filter(|fetch| fetch.of == target(view, &self.record.replica.service, current))?;
        fetch.until.map(|_| fetch.is_here)
    }

    /// Records that the allocation no longer waits for a pull.
    pub(crate) fn end_pull(&mut self) {
        self.pull_reports = None;
        self.record.pull = None;
    }

    /// When the state of the fetch expires.
    pub(super) fn fetch_due(&self) -> Option<Instant> {
        self.fetch.as_ref().and_then(|fetch| fetch.until)
    }
}
