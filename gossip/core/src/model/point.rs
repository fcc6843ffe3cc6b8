//! Points of history: earlier states of a group's data.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{ChangedFiles, GroupId, Mark, UpdateId, VolumeName};
use crate::hlc::Hlc;
use crate::id::NodeId;
use crate::time::Wall;

/// Volumes and folders, each with the stamp of its home and its cut.
pub type PointMarks = BTreeMap<VolumeName, (Hlc, Mark)>;

/// The state of a group's volumes at one moment.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Point {
    /// The id of restic's snapshot.
    pub id: String,
    /// The moment of the data.
    pub at: Wall,
    /// The start of the save, by this host's clock.
    pub saved_at: Wall,
    /// Why it was saved.
    pub kind: PointKind,
    /// True for an hourly point that has the state from just before a mass deletion.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub precedes_deletion: bool,
    /// True for an hourly point that has the last cut from before a boot of the home.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub precedes_boot: bool,
    /// The update or rollback for which it was saved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub precedes_update: Option<UpdateId>,
    /// True if the copy that it was saved from may have been wrong.
    pub is_suspect: bool,
    /// The roots.
    pub volumes: Vec<VolumeName>,
    /// The room that the files took on their disk, without holes.
    pub bytes: u64,
    /// The cut of each root. Empty if it is of no cut, or an operator has given its writes up. No peer gets them.
    #[serde(skip)]
    pub marks: PointMarks,
    /// The files for whose sake it is set aside, because the home has damaged them since. No peer gets them.
    #[serde(skip)]
    pub damaged_later: Option<ChangedFiles>,
}

impl Point {
    /// A point that is not saved yet.
    #[must_use]
    pub const fn new(at: Wall, kind: PointKind) -> Self {
        Self {
            id: String::new(),
            at,
            saved_at: at,
            kind,
            precedes_deletion: false,
            precedes_boot: false,
            precedes_update: None,
            is_suspect: false,
            volumes: Vec::new(),
            bytes: 0,
            marks: PointMarks::new(),
            damaged_later: None,
        }
    }
}

/// Why a point of history was saved. This decides when it expires.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PointKind {
    /// A regular point.
    Hourly,
    /// The last state of data that was removed.
    Last,
    /// Data that other data has replaced. It stays until an operator deletes it.
    SetAside,
}

/// Identifies a point of history.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PointId {
    /// The node that has it.
    pub node: NodeId,
    /// The group in whose history it is.
    pub group: GroupId,
    /// The id of its snapshot.
    pub id: String,
    /// Set if the snapshot is at the backup target of this name. The node then plays no part.
    pub target: Option<String>,
}

/// A mass deletion that was going on at a copy's last cut.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnfinishedDeletion {
    /// The id of the point with the state from before.
    pub point: String,
    /// True if the last cut also has writes that this point lacks.
    pub has_later_writes: bool,
}
