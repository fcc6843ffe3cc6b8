//! A `healthcheck` without `test`, which disables the image's own check or changes its timing.
//!
//! The settings travel as a label. Nodes of 0.4.0 ignore an image's check, so they may ignore these too.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};

use serde::{Deserialize, Serialize};

/// The label that has the [`CheckOverrides`] of a service, as JSON. Nodes of 0.4.0 refuse the role `deploy` each
/// label in `dunlin.` that they do not know.
pub const CHECK_LABEL: &str = "dunlin-healthcheck";

/// The settings that replace those of an image's `HEALTHCHECK`. Zero keeps the image's value, as in Docker's API.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckOverrides {
    /// True if the check does not run.
    pub disable: bool,
    /// The time between two probes, in milliseconds.
    pub interval_ms: u64,
    /// The timeout of a probe, in milliseconds.
    pub timeout_ms: u64,
    /// The number of failures in a row that make the container unhealthy.
    pub retries: u32,
    /// The time after the start in which failures do not count, in milliseconds.
    pub start_period_ms: u64,
}

impl CheckOverrides {
    /// The settings among a service's labels.
    #[must_use]
    pub fn read(labels: &BTreeMap<String, String>) -> Option<Self> {
        serde_json::from_str(labels.get(CHECK_LABEL)?).ok()
    }

    /// The label for these settings. None if they change nothing.
    #[must_use]
    pub fn to_label(self) -> Option<(String, String)> {
        if self == Self::default() {
            return None;
        }
        Some((CHECK_LABEL.to_string(), serde_json::to_string(&self).ok()?))
    }
}
