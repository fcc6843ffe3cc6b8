//! The protection of data by a second copy, and the data that a node keeps after it has ceased to be its home.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use super::{Lineages, MovedData, StackName, VolumeName};
use crate::id::NodeId;
use crate::time::Wall;

crate::word_enum! {
    /// How well data is protected.
    #[derive(PartialOrd, Ord, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum ProtectionLevel {
        /// It has one copy.
        "off" => Off,
        /// Another node has a second copy and its history. An operator can make that node the home.
        "standby" => Standby,
        /// The standby takes over by itself.
        "failover" => Failover,
    }
}

/// The value of a protection's register. The register of a volume overrides that of the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Protection {
    /// The level.
    pub level: ProtectionLevel,
    /// The first standby that an operator has named.
    pub standby: Option<NodeId>,
    /// Set if nobody has asked for the protection. A volume with more bytes at first is then left out.
    pub size_limit: Option<u64>,
    /// Set if this stack's Compose file asks for it.
    pub stack: Option<StackName>,
    /// True if an operator has consented to copies on any node, also at other sites.
    pub may_leave_site: bool,
    /// The standbys that an operator has named after the first.
    pub more_standbys: Vec<NodeId>,
}

impl Protection {
    /// The protection with which a new cluster begins.
    pub const OF_NEW_CLUSTER: Self = Self {
        level: ProtectionLevel::Standby,
        standby: None,
        size_limit: Some(20_000_000_000),
        stack: None,
        may_leave_site: false,
        more_standbys: Vec::new(),
    };

    /// A level that an operator asks for.
    #[must_use]
    pub const fn new(level: ProtectionLevel) -> Self {
        Self { level, standby: None, size_limit: None, stack: None, may_leave_site: false, more_standbys: Vec::new() }
    }

    /// The level that a stack's Compose file states. A file names no standby and gives no consent, so both stay as they
    /// were `before`.
    #[must_use]
    pub fn stated_by(stack: &StackName, level: ProtectionLevel, before: Option<&Self>) -> Self {
        let kept = before.cloned().unwrap_or_else(|| Self::new(level));
        Self { level, size_limit: None, stack: Some(stack.clone()), ..kept }
    }

    /// All standbys that an operator has named.
    pub fn named_standbys(&self) -> impl Iterator<Item = NodeId> {
        self.standby.into_iter().chain(self.more_standbys.iter().copied())
    }
}

/// Identifies a [`DataGroup`], and its copies and history on the nodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct GroupId(pub u64);

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Volumes and folders that are copied, moved and restored as one. Their home writes the record. Among concurrent
/// values, the greatest counts.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct DataGroup {
    /// Grows with each change of the home.
    pub generation: u64,
    /// The node that has the data.
    pub home: NodeId,
    /// The data that is copied.
    pub members: MovedData,
    /// The data that should be copied and cannot be, each with the reason.
    pub excluded: BTreeMap<VolumeName, String>,
    /// The node that gets the copy.
    pub standby: Option<NodeId>,
    /// The state of that copy.
    pub state: CopyState,
    /// Other things that are wrong, each with its details.
    pub concerns: BTreeMap<Concern, String>,
    /// Stands in for `lineages` for the cuts that version 0.3.0 has left on a standby.
    pub former_standbys: FormerStandbys,
    /// The lineage of each root, once a standby has taken a cut under its present stamp.
    pub lineages: Lineages,
}

/// The nodes that were the standby, each with the numbers of the cuts from which the next one went on. None until then.
/// A copy with a higher number is a fork.
pub type FormerStandbys = BTreeMap<NodeId, Option<BTreeMap<VolumeName, u64>>>;

/// The state of a group's copy, as its home knows it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum CopyState {
    /// No node can be the standby, for this reason.
    Missing(String),
    /// The standby has no whole copy yet.
    Copying,
    /// The copy is less than a minute behind.
    Current,
    /// The copy lacks the writes since some time.
    Behind {
        /// That time.
        since: Wall,
        /// The reason.
        why: String,
    },
    /// The home has an older state of this member than the standby, or other data in its place.
    Diverged(VolumeName),
}

/// Something that is wrong with a group, beside the state of its copy.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Concern {
    /// The home has booted, and starts no service before it has heard from the standby.
    Waiting,
    /// The standby could not run the group's services.
    CannotRun,
    /// The standby cannot get an image of those services, or lacks a host path that they use.
    NoImage,
    /// The standby's disk has no room.
    NoRoom,
    /// The standby cannot save points of history.
    NoHistory,
    /// A check has found the copy damaged.
    Damaged,
    /// A check has found a write that the home had not noticed. The home no longer trusts write events.
    MissedWrite,
    /// The home cannot guard a container, so the group is not armed.
    Unguarded,
}

/// Identifies an [`OldData`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct OldDataId(pub u64);

/// Data that a move or a promotion has left on its former home.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OldData {
    /// The former home.
    pub node: NodeId,
    /// The group whose history gets the data.
    pub group: GroupId,
    /// The data.
    pub members: MovedData,
    /// The fate of the data on that node.
    pub fate: Fate,
    /// The point of history that has it, once that is saved.
    pub point: Option<String>,
    /// True once the data has left its place.
    pub is_released: bool,
    /// Why the node's last step has failed.
    pub error: Option<String>,
    /// The cut from which the new home began. None if that is unknown, or the data has turned out to differ.
    pub base: Option<CutId>,
    /// The files in which the data differs from that cut, if they are known.
    pub changes: ChangedFiles,
    /// True if it is left in its place because an operator has chosen other data, which may lack its writes.
    pub is_overruled: bool,
    /// True if `changes` are damaged on the home, and the point has their earlier content.
    pub is_damage: bool,
    /// For how long its node has written on after its stream.
    pub overrun: Overrun,
    /// The last writes that the new home has got. None if it does not know their time.
    pub receipt: Option<Receipt>,
}

/// A copy has all writes that had ended by this time of their home's clock, in nanoseconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Receipt(pub u64);

/// For how long a former home has written on after the last state that its standby got.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Overrun {
    /// Nothing tells.
    #[default]
    Unknown,
    /// It went down while its writes were arriving, and no file has a later time.
    Absent,
    /// The time of a file is later by this many whole seconds.
    Seconds(u64),
}

impl OldData {
    /// Data that its node has not looked at yet.
    #[must_use]
    pub fn new(node: NodeId, group: GroupId, members: MovedData, fate: Fate) -> Self {
        Self {
            node,
            group,
            members,
            fate,
            point: None,
            is_released: false,
            error: None,
            base: None,
            changes: ChangedFiles::default(),
            is_overruled: false,
            is_damage: false,
            overrun: Overrun::Unknown,
            receipt: None,
        }
    }
}

/// Identifies a cut of a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CutId {
    /// The node that has received it.
    pub node: NodeId,
    /// Its number.
    pub number: u64,
}

/// The files in which two states of some data differ.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ChangedFiles {
    /// The first of them. Each path begins with its volume or folder.
    pub first: Vec<String>,
    /// The number of all of them.
    pub count: u64,
}

impl ChangedFiles {
    const MAX_NAMED: usize = 3;
    /// The most characters of a path.
    const MAX_PATH: usize = 200;

    /// Adds a file.
    pub fn add(&mut self, path: &str) {
        self.count += 1;
        if self.first.len() < Self::MAX_NAMED {
            self.first.push(path.chars().take(Self::MAX_PATH).collect());
        }
    }
}

/// A container has chosen the names, so they are quoted and escaped.
impl fmt::Display for ChangedFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, path) in self.first.iter().enumerate() {
            write!(f, "{}{path:?}", if index == 0 { "" } else { ", " })?;
        }
        match self.count.saturating_sub(self.first.len() as u64) {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

/// The way in which a node puts its [`OldData`] away.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Fate {
    /// It stays in its place until an operator deletes it.
    Left,
    /// The new home has all its writes. It becomes a point of history that expires.
    Point,
    /// It may have writes that the new home lacks. It becomes a point that stays until an operator deletes it.
    SetAside,
}
