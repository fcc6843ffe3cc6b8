//! An operator's order to move data to another node.

use alloc::collections::BTreeMap;
use alloc::string::String;
use core::fmt;

use serde::{Deserialize, Serialize};

use super::VolumeName;
use crate::hlc::Hlc;
use crate::id::NodeId;

/// Identifies a move.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct MoveId(pub u64);

impl fmt::Display for MoveId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Volumes and folders, each with the [`since`](super::Home::since) of its home. A move keeps that stamp, so it tells
/// this data from other data that an operator gives the same name.
pub type MovedData = BTreeMap<VolumeName, Hlc>;

/// The value of a move's register. The record exists until the target has put the data in its place.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MoveOrder {
    /// The home of the data, which carries out the order.
    pub from: NodeId,
    /// The node that becomes the home.
    pub to: NodeId,
    /// The data.
    pub members: MovedData,
    /// True if the target may rename other data that is in the way.
    pub may_replace: bool,
    /// Whether the home should work on it.
    pub state: MoveState,
}

/// The state of a [`MoveOrder`]. Among concurrent values, the greatest counts.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum MoveState {
    /// The home copies the data, and retries after faults that may pass.
    Wanted,
    /// An operator has to remove this cause.
    Failed(String),
    /// An operator asks the source to withdraw the order. That has no effect once the target is the home.
    Cancelled,
    /// The source will not give the data away. The target deletes its copy, and then the order.
    Withdrawn,
}
