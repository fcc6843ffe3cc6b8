//! The commands by which a node has its shell copy and install data, and the shell's reports.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{MoveId, MovedData, VolumeName};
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
    /// Sends the last changes. No replica uses the data any more. The shell reports `Sealed`.
    Finish,
    /// Ends the transfer. The target keeps what it has, for the next attempt.
    Abort,
    /// Deletes what this node has received. The shell reports `Done`.
    Discard,
    /// Puts the sealed copies of this data in their places. The shell reports `Done`.
    Install(MovedData),
}

/// The data that a target is to receive.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transfer {
    /// The volumes and folders, without those that lie in another.
    pub roots: MovedData,
    /// The folders and files that lie in one of `roots`.
    pub nested: Vec<VolumeName>,
    /// True if the target may rename other data that is in the way.
    pub may_replace: bool,
    /// The images that the target needs, each with whether it may be pulled.
    pub images: BTreeMap<String, bool>,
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

/// The content of a [`MoveReport`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MoveOutcome {
    /// Further copying would not shorten the stop.
    CaughtUp,
    /// The target has a complete copy on its disk.
    Sealed,
    /// The copies are in their places, or deleted. Other data that was in the way now has these paths.
    Done(Vec<String>),
    /// The command has ended without its result.
    Failed(MoveFailure),
}

/// Why a step of a move has failed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MoveFailure {
    /// A node, an engine or the network has failed, so a later attempt may succeed.
    Passing(String),
    /// An operator has to act.
    Lasting(String),
}
