//! What an allocation reports about its container's start: the pull of its image, the image's own health check, and a
//! first start on empty data.

use alloc::string::String;

use serde::{Deserialize, Serialize};

use super::AllocId;
use crate::id::NodeId;
use crate::time::Wall;

/// The step that a pull has reached.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PullStage {
    /// It waits for other pulls of its node.
    Queued,
    /// The image arrives from a registry or from other nodes.
    Receiving,
    /// This other node pulls the image for the cluster. The bytes are those that it has.
    AtPeer(NodeId),
    /// The engine unpacks the image.
    Unpacking,
    /// The service's shipped files arrive from other nodes.
    Files,
}

/// The progress of the pull for which an allocation waits. No decision of the cluster reads it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ImagePull {
    /// The step that it has reached.
    pub stage: PullStage,
    /// The bytes that have arrived.
    pub done_bytes: u64,
    /// The size of the layers that are known so far.
    pub total_bytes: u64,
    /// True if it has made progress within the last seconds.
    pub is_advancing: bool,
}

/// The result of an image's own `HEALTHCHECK`. It restarts nothing, and does not affect readiness.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ImageHealth {
    /// The check has neither passed yet, nor used up its retries.
    Starting,
    /// The check passes.
    Healthy,
    /// The check fails. The text has its last result, for people.
    Unhealthy(String),
}

/// A start on empty data that has not finished.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FirstStart {
    /// The number of mounts that were empty. If a later start finds as many, this one has written nothing.
    pub empty_mounts: u32,
    /// None while it runs.
    pub failure: Option<FirstStartFailure>,
}

/// The end of a first start that may have left its data half made.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FirstStartFailure {
    /// When a node noticed it.
    pub at: Wall,
    /// The allocation whose log has the output of that start.
    pub allocation: AllocId,
    /// The cause, as text for people.
    pub detail: String,
}
