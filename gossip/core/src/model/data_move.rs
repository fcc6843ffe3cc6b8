//! An operator's order to replace the data on a node: by a move, by the promotion of its copy, or by a restore.

use alloc::collections::BTreeMap;
use alloc::string::String;
use core::fmt;

use serde::{Deserialize, Serialize};

use super::{GroupId, PointId, VolumeName};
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
    /// The home of the data.
    pub from: NodeId,
    /// The node that becomes the home.
    pub to: NodeId,
    /// The group in whose name the target holds the copy. Data without a group has the id of the move.
    pub group: GroupId,
    /// The data.
    pub members: MovedData,
    /// True if the target may rename other data that is in the way.
    pub may_replace: bool,
    /// Where the copy comes from.
    pub kind: MoveKind,
    /// Whether the worker should carry it out.
    pub state: MoveState,
}

impl MoveOrder {
    /// The node that carries the order out, and writes the new homes.
    #[must_use]
    pub const fn worker(&self) -> NodeId {
        if matches!(self.kind, MoveKind::Promotion { .. }) { self.to } else { self.from }
    }

    /// The stamp of the new homes. None if they keep theirs, because the data is the same.
    #[must_use]
    pub const fn renewed(&self) -> Option<Hlc> {
        match self.kind {
            MoveKind::Move => None,
            MoveKind::Promotion { since, .. } | MoveKind::Restore { since, .. } => Some(since),
        }
    }
}

/// Where the copy of a [`MoveOrder`] comes from.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MoveKind {
    /// The home sends it, with all writes.
    Move,
    /// The target has it already, as a standby. The home need not be up.
    Promotion {
        /// The stamp of the new homes.
        since: Hlc,
        /// The data that the services also mount, and that the target lacks. Its homes are forgotten.
        without: MovedData,
    },
    /// The home fetches it from the history. It is its own target.
    Restore {
        /// The stamp of the new homes.
        since: Hlc,
        /// The point.
        point: PointId,
    },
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
