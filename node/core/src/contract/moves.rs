//! The commands by which a node has its shell copy and install data, and the shell's reports.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{GroupId, MoveId, MovedData, PointId, Receipt, VolumeName};
use dunlin_gossip::time::Duration;
use serde::{Deserialize, Serialize};

/// A command about one move.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MoveCommand {
    /// The move.
    pub id: MoveId,
    /// The shell repeats this number in its reports.
    pub attempt: u64,
    /// The work.
    pub step: MoveStep,
}

/// The work of a [`MoveCommand`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MoveStep {
    /// Copies data to a node, and keeps the copy close behind. It replaces any earlier transfer of this move. The
    /// shell reports `CaughtUp` once.
    Send {
        /// The target.
        to: NodeId,
        /// The data.
        transfer: Transfer,
    },
    /// Takes this node's own copy of a group. The shell reports `CaughtUp` once.
    Promote {
        /// The stamp of the new homes.
        since: Hlc,
        /// True if a cut from the middle of a mass deletion gives way to the point from before.
        undoes_deletion: bool,
        /// The data, with the stamps that the copy must have.
        transfer: Transfer,
    },
    /// Fetches a point of history as this node's copy. The shell reports `CaughtUp` once.
    Restore {
        /// The stamp of the new homes.
        since: Hlc,
        /// The point.
        point: PointId,
        /// The data.
        transfer: Transfer,
    },
    /// Completes the copy: a move sends the last changes, and a restore saves the present data as a point. No replica
    /// uses the data any more. The shell reports `Sealed`.
    Finish,
    /// Ends the transfer. The target keeps what it has, for the next attempt.
    Abort,
    /// Ends the seal of the copy, and deletes the copy unless it is of protected data. The shell reports `Done`.
    Discard(GroupId),
    /// Puts the sealed copies of this data in their places. The shell reports `Done`.
    Install(GroupId, MovedData),
}

/// The data that another node is to receive.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transfer {
    /// The group in whose name that node holds the copy.
    pub group: GroupId,
    /// The volumes and folders, without those that lie in another.
    pub roots: MovedData,
    /// The folders and files that lie in one of `roots`.
    pub nested: Vec<VolumeName>,
    /// The roots that have a standby. Each has the size beyond which it is not copied, unless it has been before.
    pub protected: BTreeMap<VolumeName, Option<u64>>,
    /// False if files must be hashed, because write events have missed a change.
    pub trusts_write_events: bool,
    /// The longest `copy_pause` of the services that use the data.
    pub copy_pause: Option<Duration>,
    /// True if the target may rename other data that is in the way.
    pub may_replace: bool,
    /// The images that the target needs, each with whether it may be pulled.
    pub images: BTreeMap<String, bool>,
    /// The files, folders and devices that the target of a move must have by itself.
    pub host_paths: BTreeSet<String>,
}

/// The result of a [`MoveCommand`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MoveReport {
    /// The move.
    pub id: MoveId,
    /// The number in the command.
    pub attempt: u64,
    /// The progress or the result that the shell reports.
    pub outcome: MoveOutcome,
}

/// The cut from which a new home begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SealedCut {
    /// Its number.
    pub number: u64,
    /// The time of its last writes, if a promoted copy knows that.
    pub receipt: Option<Receipt>,
}

/// The content of a [`MoveReport`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MoveOutcome {
    /// Further copying would not shorten the stop.
    CaughtUp,
    /// The target has a complete copy on its disk. It is this cut, or else a point.
    Sealed(Option<SealedCut>),
    /// The copies are in their places, or deleted. Other data that was in the way now has these paths.
    Done(Vec<String>),
    /// The command has ended without its result.
    Failed(MoveFailure),
}

/// Why a step of a move has failed. Peers read it as JSON, under these released names.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MoveFailure {
    /// A node, an engine or the network has failed, so a later attempt may succeed.
    #[serde(rename = "Passing")]
    Transient(String),
    /// An operator has to act.
    #[serde(rename = "Lasting")]
    Permanent(String),
}

impl fmt::Display for MoveFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Transient(why) | Self::Permanent(why)) = self;
        f.write_str(why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_keeps_its_released_names_in_json() {
        let failures = [MoveFailure::Transient("timeout".into()), MoveFailure::Permanent("no room".into())];
        let json = r#"[{"Passing":"timeout"},{"Lasting":"no room"}]"#;
        assert_eq!(serde_json::to_string(&failures).unwrap(), json);
        assert_eq!(serde_json::from_str::<[MoveFailure; 2]>(json).unwrap(), failures);
    }
}
