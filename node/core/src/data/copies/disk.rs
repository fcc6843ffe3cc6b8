//! The state of a group's copy as a disk has it, and the operations that change it.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{GroupId, Mark, MoveId, Point, PointKind, UnfinishedDeletion, UpdateId, VolumeName};
use dunlin_gossip::time::Wall;
use serde::{Deserialize, Serialize};

use super::retention::Ages;

/// All that a node's disk has of one group.
#[derive(Clone, Debug, Default)]
pub struct Inventory {
    /// True if it has files of a copy, with or without a whole cut.
    pub has_files: bool,
    /// The last whole cut.
    pub cut: Option<HeldCut>,
    /// The group's seals. Empty for a goal that is [about the history](super::Goal::is_about_history).
    pub seals: BTreeMap<VolumeName, HeldSeal>,
    /// Empty for all other goals, so that a broken history keeps no copy from use.
    pub history: HeldHistory,
}

/// The last whole cut of a copy.
#[derive(Clone, Debug)]
pub struct HeldCut {
    /// The first moment at which the data was seen in this state.
    pub changed_at: Wall,
    /// Its volumes and folders.
    pub roots: BTreeMap<VolumeName, HeldRoot>,
}

/// A volume or folder in a cut.
#[derive(Clone, Debug)]
pub struct HeldRoot {
    /// The stamp of its home.
    pub since: Hlc,
    /// False if it only passes through in a move, and so gets no points.
    pub is_protected: bool,
    /// Set if the home marks the original.
    pub mark: Option<Mark>,
}

/// The record of a copy that is complete.
#[derive(Clone, Copy, Debug)]
pub struct HeldSeal {
    /// The order that it waits for.
    pub id: MoveId,
    /// The stamp of its new home.
    pub since: Hlc,
    /// True once it is in its place.
    pub is_installed: bool,
}

/// The points of a group.
#[derive(Clone, Debug, Default)]
pub struct HeldHistory {
    /// All points, oldest first.
    pub points: Vec<Point>,
    /// Their ages when they were last saved.
    pub ages: Ages,
    /// True if cuts wait for the point from before a mass deletion.
    pub has_unsaved_deletion: bool,
    /// The mass deletion that the last cut is from, once it has had that point.
    pub deletion: Option<UnfinishedDeletion>,
}

/// The treatment of other data that is in the way of a copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum InTheWay {
    /// The installation of a volume fails. A folder gets another name.
    Stays,
    /// It gets another name.
    IsRenamed,
    /// It is deleted, because a point of history has it.
    IsDeleted,
}

/// The purpose for which a copy is sealed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Seal {
    /// The order.
    pub id: MoveId,
    /// The group in whose name this node holds the copy.
    pub group: GroupId,
    /// The stamp of the new homes, unless they keep theirs.
    pub renewed: Option<Hlc>,
    /// The treatment of other data.
    pub in_the_way: InTheWay,
}

/// One change of the disk. Each is safe to repeat, and leaves a valid state if the power fails in it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Operation {
    /// Saves the last cut as a point.
    SaveCut(PointKind),
    /// Saves the state from before a mass deletion as a point.
    SaveBeforeDeletion,
    /// Saves the data in the places of these roots in a group's history, unless a point there has it.
    /// A rollback names itself, so that it can be undone.
    SaveData(GroupId, Vec<VolumeName>, PointKind, Option<UpdateId>),
    /// Saves this point again, as one that stays.
    SetAside(String),
    /// Takes the marks from these points, so that they are never set aside.
    Dismiss(Vec<String>),
    /// Deletes these points.
    DeletePoints(Vec<String>, Cause),
    /// Records the ages of the points.
    SaveAges(Ages),
    /// Builds the copy of an order from this point, with the marks of the last cut.
    Rebuild(MoveId, String),
    /// Applies the journal, and gives the copy its marks.
    Settle,
    /// Gives the copy the marks of the data that it is to replace.
    InheritMarks,
    /// Seals these roots of the copy that this node holds in a group's name.
    Seal(Seal, GroupId, Vec<VolumeName>),
    /// Ends the seals of the copy, or only those of one order.
    Unseal(Option<MoveId>),
    /// Puts a sealed root in its place.
    Install(VolumeName),
    /// Forgets the last cut. Its files stay.
    ForgetCut,
    /// Gives up old data. A volume becomes the base of the next copy. A user's folder stays.
    Release(VolumeName),
    /// Deletes the copy.
    Clear,
    /// Deletes a copy without a cut, if its disk is full.
    ClearIfFull,
    /// Deletes the group's folder, if that has neither a copy nor a point.
    RemoveFolder,
}

/// Why points are deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// An operator asks for it. The other causes give way to a backup or a restore that reads the history.
    Asked,
    /// They have expired.
    Expired,
    /// The disk is full.
    NoRoom,
}

/// The state of a copy. `docs/src/design/data.md` has the diagram.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum State {
    Empty,
    Partial,
    Whole,
    Sealed,
}

impl Inventory {
    pub(super) fn state(&self) -> State {
        if self.seals.values().any(|seal| !seal.is_installed) {
            State::Sealed
        } else if self.cut.is_some() {
            State::Whole
        } else if self.has_files {
            State::Partial
        } else {
            State::Empty
        }
    }

    /// The root with this name in the last cut.
    pub(super) fn find_root(&self, name: &VolumeName) -> Option<&HeldRoot> {
        self.cut.as_ref()?.roots.get(name)
    }
}

impl State {
    /// True if an operation may begin in this state.
    pub(super) fn allows(self, operation: &Operation) -> bool {
        use Operation::*;

        match operation {
            SaveCut(_) | Rebuild(..) | Settle | InheritMarks | Seal(..) | ForgetCut => {
                matches!(self, Self::Whole | Self::Sealed)
            }
            Unseal(_) | Install(_) => self == Self::Sealed,
            Release(_) | ClearIfFull => matches!(self, Self::Empty | Self::Partial),
            Clear => self != Self::Sealed,
            RemoveFolder => self == Self::Empty,
            SaveBeforeDeletion | SaveData(..) | SetAside(_) | Dismiss(_) | DeletePoints(..) | SaveAges(_) => true,
        }
    }
}
