//! The memory of a stopped service.
//!
//! A stop is a scaling to zero, which nodes of every release obey. This record holds what a start restores.

use serde::{Deserialize, Serialize};

use super::Mode;
use crate::time::Duration;

/// A service that an operator has stopped. The record counts only while the service has no replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Stopped {
    /// The mode that the service had.
    pub mode: Mode,
    /// The time until SIGKILL for this stop, instead of the service's own.
    pub grace: Option<Duration>,
}
