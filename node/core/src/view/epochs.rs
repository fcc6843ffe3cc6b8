//! Chooses the epoch of a claim or of a tenure.

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::Epoch;

/// The next epoch: `max(HLC, highest known epoch + 1)`.
#[must_use]
pub fn next_epoch(hlc: Hlc, known: Option<Epoch>) -> Epoch {
    if let Some(epoch) = known.filter(|_| planted(Bug::EpochNotRaised)) {
        return epoch;
    }
    Epoch(hlc.0.max(known.map_or(0, |e| e.0.saturating_add(1))))
}
