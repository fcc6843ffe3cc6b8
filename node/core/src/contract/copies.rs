//! The commands by which a node has its shell feed standbys and put old data away, and the shell's reports.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    ChangedFiles, Concern, CutId, GroupId, Lineages, MovedData, OldDataId, Overrun, PointKind, Receipt, UpdateId,
    VolumeName, Workload,
};
use dunlin_gossip::time::{Duration, Wall};

use super::{MoveFailure, Transfer};

/// A command about the copy of a group, or about old data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CopyCommand {
    /// Sends cuts of a group to its standby, until that fails. It replaces any earlier feed of the group.
    Feed {
        /// The shell repeats this number in its reports.
        attempt: u64,
        /// The standby.
        to: NodeId,
        /// The group and its data.
        transfer: Transfer,
    },
    /// Has the feed of a group make its next cut soon, and report it.
    Cut(GroupId),
    /// Makes a cut at once, and has the standby save it as a point. The shell reports [`CopyReport::SavingBefore`].
    SaveBefore {
        /// The update that waits for it.
        update: UpdateId,
        /// The group.
        group: GroupId,
        /// Its standby.
        standby: NodeId,
    },
    /// Waits until this node has saved the point from before an update. The shell reports [`CopyReport::SavedBefore`].
    AwaitPoint(UpdateId, GroupId),
    /// Ends the feed of a group.
    Stop(GroupId),
    /// Looks at this node's copy of a group. The shell reports [`CopyReport::Inspected`].
    Inspect(GroupId),
    /// Does the parts of these workloads' starts that touch no data. The shell reports nothing.
    PrepareStarts(Vec<Workload>),
    /// Writes to the disk how recent this node's copies of these groups are. The shell reports nothing.
    SaveAges(Vec<GroupId>),
    /// Has a node fetch images and look for host paths. The shell reports [`CopyReport::Prepared`] if it answers.
    Prepare(Preparation),
    /// Makes these folders old copies, with notes that say where their data went. The shell reports nothing.
    RetireFolders {
        /// The folders and files.
        folders: Vec<VolumeName>,
        /// The name of their new home.
        to: String,
        /// The cut with which a move has ended. No comparison finds the writes after it, so the shell must.
        last_cut: Option<(GroupId, CutId)>,
        /// True if they will become a point.
        awaits_point: bool,
    },
    /// Works on old data of this node.
    OldData {
        /// Its record.
        id: OldDataId,
        /// The group whose history and copy it goes to.
        group: GroupId,
        /// The work.
        step: OldDataStep,
    },
    /// Saves this for the next boot, even on a full disk, or else deletes the last one. The shell reports nothing.
    SaveHorizon(GrantHorizon),
}

/// The things that a node needs to run the services of a group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Preparation {
    /// The group.
    pub group: GroupId,
    /// The node.
    pub to: NodeId,
    /// False if the node may only become the standby. It then fetches nothing while it lacks a path.
    pub is_standby: bool,
    /// The images, each with whether it may be pulled.
    pub images: BTreeMap<String, bool>,
    /// The images of stopped services. The node fetches them too, but is ready without them.
    pub optional_images: BTreeMap<String, bool>,
    /// The files, folders and devices that its host must have.
    pub paths: BTreeSet<String>,
}

/// A node's answer to a [`Preparation`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Readiness {
    /// It has the paths, and these images, each with its architecture. That is empty if the node does not tell.
    Ready(BTreeMap<String, String>),
    /// An image is still on its way.
    Fetching,
    /// It lacks a path or cannot get an image, as this text says.
    Lacks(String),
}

/// The time after which a voter has granted no lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GrantHorizon {
    /// The version of its list of voters.
    pub list: u64,
    /// That time, by its own clock.
    pub until: Wall,
}

/// The work on old data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OldDataStep {
    /// Compares these roots with the last cut that this node has sent, and their times with the new home's receipt. The
    /// shell reports `Compared`.
    Compare(Vec<VolumeName>, Option<Receipt>),
    /// Deletes these roots without a point, except for a user's folders. The shell reports `Released`.
    Discard(Vec<VolumeName>),
    /// Saves these roots as a point. The shell reports `Saved` or `NoRoom`.
    Save {
        /// The roots, each with the stamp of its home here.
        roots: MovedData,
        /// The kind of the point.
        kind: PointKind,
        /// The data has no writes beyond this cut. Its mark may be that of the next, which has never arrived.
        last_cut: u64,
    },
    /// Takes these roots out of their places, except for a user's folders. The shell reports `Released`.
    Release(Vec<VolumeName>),
    /// Looks for these volumes and folders. The shell reports `Remaining`.
    Find(Vec<VolumeName>),
    /// Looks for this point. The shell reports `Saved`.
    FindPoint(String),
}

/// The result of a [`CopyCommand`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CopyReport {
    /// A folder with files of its own was in the way of data, and has this path now.
    EditsRenamed(String),
    /// These volumes and folders are in their places, with the marks of this node's cuts. The shell repeats this.
    Marked(Vec<VolumeName>),
    /// News of a feed.
    Feed {
        /// The group.
        group: GroupId,
        /// The number in the command.
        attempt: u64,
        /// The news.
        outcome: FeedOutcome,
    },
    /// The answer to [`CopyCommand::Prepare`].
    Prepared(Preparation, Readiness),
    /// True if the standby has begun to save the point from before an update. No later write can get into that.
    SavingBefore(UpdateId, GroupId, bool),
    /// This node has the point from before an update, or will never have it.
    SavedBefore(UpdateId, GroupId, Result<(), MoveFailure>),
    /// The result of an [`OldDataStep`].
    OldData(OldDataId, OldDataOutcome),
    /// This node's copy of a group. None if it has no whole cut, or does not know the age of that.
    Inspected(GroupId, Option<CopyAtRest>),
    /// This node has a point that stays until an operator deletes it. The shell repeats this until a record lists it.
    SetAside(SetAsidePoint),
    /// The result of the last attempt to give up a group's copy, if no node needs that.
    Retired(GroupId, Result<(), StuckCopy>),
}

/// A point with writes that the live data may lack.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SetAsidePoint {
    /// The group whose history has it.
    pub group: GroupId,
    /// Its id.
    pub id: String,
    /// Its volumes and folders.
    pub volumes: Vec<VolumeName>,
    /// The files in which it differs from the last ancestor of the live data in that history.
    pub changes: ChangedFiles,
    /// True if it is no fork: `changes` are damaged on the home, and it has their earlier content.
    pub is_damage: bool,
}

/// A copy that no node needs, and that cannot become a point. It may be a fork.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StuckCopy {
    /// Its volumes and folders.
    pub volumes: Vec<VolumeName>,
    /// The cause.
    pub failure: MoveFailure,
}

/// The last cut of a copy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CopyAtRest {
    /// Its roots.
    pub roots: MovedData,
    /// The copy has all writes that are older.
    pub age: Duration,
    /// True if a home has fed the copy since this agent started.
    pub was_fed: bool,
}

/// News of a feed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FeedOutcome {
    /// The standby has no later state of the data than this node.
    Accepted {
        /// The age of its copy, if the stream continues one.
        copy_age: Option<Duration>,
        /// The lineages of the stream's cuts.
        lineages: Lineages,
    },
    /// The standby has the state that the data had this long ago on its disk.
    Cut(Duration),
    /// Several cuts in a row have failed, for this reason. The feed keeps trying.
    Stalled(String),
    /// Something is wrong, with its details, or it is no longer.
    Concern(Concern, Option<String>),
    /// The feed has ended, because this root cannot be copied, for this reason.
    Excluded(VolumeName, String),
    /// The feed has ended, because this node has an older state of this root than the standby, or other data.
    Diverged(VolumeName),
    /// The feed has ended, because the standby cannot take the copy, for this reason.
    Refused(String),
    /// The feed has ended, because the standby has not answered its offer, for this reason.
    Unreachable(String),
    /// The feed has ended for another reason.
    Failed(MoveFailure),
}

/// The difference between old data and a cut that its node has sent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Comparison {
    /// That cut. Its receiver has confirmed it.
    pub cut: CutId,
    /// Its roots.
    pub roots: MovedData,
    /// The files that differ.
    pub changes: ChangedFiles,
    /// For how long its node has written on after its stream.
    pub overrun: Overrun,
}

/// The result of an [`OldDataStep`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OldDataOutcome {
    /// The data has been read. None if this node knows the content of no cut.
    Compared(Option<Comparison>),
    /// The disk has no room for a point, as this message says.
    NoRoom(String),
    /// This point has the data. None if the data is gone.
    Saved(Option<String>),
    /// The data has left its place.
    Released,
    /// These volumes and folders are still there.
    Remaining(Vec<VolumeName>),
    /// The step has failed, for this reason.
    Failed(String),
}
