//! The part of a row of `dunlin ps` that describes a container's start: its pull, its image's check, its first start.

use alloc::format;
use alloc::string::{String, ToString};

use dunlin_gossip::model::{Allocation, ImageHealth, ImagePull, PullStage};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::AllocationRow;
use crate::text::{bytes, node_name};
use crate::view::View;

/// The progress of a pull.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct PullRow {
    /// The bytes that have arrived.
    pub done_bytes: u64,
    /// The size of the layers that are known so far.
    pub total_bytes: u64,
    /// True if it has made progress within the last seconds.
    pub advancing: bool,
    /// The progress for people, as a sentence without its subject, the node.
    pub text: String,
}

/// The state of an image's own health check.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ImageCheckRow {
    /// True if it passes, false if it has used up its retries, and null before either.
    pub healthy: Option<bool>,
    /// True if an update waits for it, because the previous revision passed.
    pub awaited: bool,
}

/// The end of a first start that did not finish.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct FirstStartFailureRow {
    /// When a node noticed it (milliseconds since 1970).
    pub at_ms: u64,
    /// The id of the allocation whose log has its output.
    pub allocation: String,
    /// The cause, for people.
    pub detail: String,
}

/// Adds the state of an allocation's start to its row. `next_image` is the image of the revision in force.
pub(super) fn add_start_state(
    view: &View,
    mut row: AllocationRow,
    alloc: &Allocation,
    next_image: impl FnOnce() -> Option<String>,
) -> AllocationRow {
    let pull = alloc.pull.as_deref().map(|pull| {
        let image = if alloc.ready_once { next_image() } else { row.image.clone() };
        let text = describe_pull(view, pull, &image.unwrap_or_default());
        PullRow { done_bytes: pull.done_bytes, total_bytes: pull.total_bytes, advancing: pull.is_advancing, text }
    });
    let health = alloc.image_health.as_deref();
    let first_start = alloc.is_in_first_start();

    let note = match health {
        _ if let Some(pull) = &pull => Some(pull.text.as_str()),
        Some(ImageHealth::Unhealthy(why)) => Some(why.as_str()),
        _ if first_start => Some("first start on empty data, which is left alone"),
        Some(ImageHealth::Starting) => Some("its image's health check has not passed yet"),
        Some(ImageHealth::Healthy) | None => None,
    };
    if let Some(note) = note {
        row.detail = if row.detail.is_empty() { note.to_string() } else { format!("{note}; {}", row.detail) };
    }

    let image_check = health.map(|health| ImageCheckRow {
        healthy: (*health != ImageHealth::Starting).then_some(*health == ImageHealth::Healthy),
        awaited: alloc.awaits_image_check,
    });
    let failure = alloc.first_start.as_ref().and_then(|first| first.failure.as_ref());
    let first_start_failure = failure.map(|failure| FirstStartFailureRow {
        at_ms: failure.at.0,
        allocation: failure.allocation.to_string(),
        detail: failure.detail.clone(),
    });
    AllocationRow { pull, image_check, first_start, first_start_failure, ..row }
}

fn describe_pull(view: &View, pull: &ImagePull, image: &str) -> String {
    let amount = format!("{} of {}", bytes(pull.done_bytes), bytes(pull.total_bytes));
    let text = match (pull.stage, pull.total_bytes) {
        (PullStage::Queued, _) => format!("pulls image {image} after some others"),
        (PullStage::Receiving, 0) => format!("waits for image {image} to arrive"),
        (PullStage::Receiving, _) => format!("has pulled {amount} of image {image}"),
        (PullStage::AtPeer(peer), 0) => format!("pulls image {image} through {}", node_name(view, peer)),
        (PullStage::AtPeer(peer), _) => format!("pulls image {image} through {}: {amount}", node_name(view, peer)),
        (PullStage::Unpacking, _) => format!("unpacks image {image}"),
        (PullStage::Files, _) => format!("has {amount} of the service's files"),
    };
    if pull.is_advancing || pull.done_bytes == 0 { text } else { format!("{text}, and makes no progress") }
}
