//! The target of backups, and the runs that work on it.

use std::collections::{BTreeMap, VecDeque};

use dunlin_core::data::backup::coverage::Sources;
use dunlin_core::data::backup::deletion::{Deletion, Stored};
use dunlin_core::data::backup::summary::{Catalog, Summary, Upload};
use dunlin_gossip::model::{GroupId, Retention, StoredPoint, TargetLock};

use super::net::HostNo;

/// The name of the target.
pub(crate) const TARGET: &str = "bucket";
/// So few backups stay that nearly each run deletes one.
pub(crate) const KEEP: Retention = Retention { last: 2, hourly: 0, daily: 0, weekly: 0, monthly: 0 };

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Coordinator {
    /// The agent of a host, with its boot.
    Agent(HostNo, u32),
    /// A node of another cluster that shares the bucket.
    Stranger,
}

#[derive(Debug)]
pub(crate) enum Stage {
    /// It has written its lock, and looks for others.
    Locking,
    /// It has found these backups, and saves the next.
    Uploading(Catalog),
    Listing,
    Deleting(VecDeque<Deletion>),
}

/// The work of a coordinator on one backup.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) lock: TargetLock,
    pub(crate) stage: Stage,
    pub(crate) sources: Sources,
    pub(crate) uploads: BTreeMap<GroupId, Result<Upload, String>>,
    pub(crate) summary: Summary,
}

#[derive(Debug, Default)]
pub(crate) struct Bucket {
    /// True if another cluster backs up here too.
    pub(crate) is_shared: bool,
    pub(crate) locks: BTreeMap<Coordinator, TargetLock>,
    pub(crate) backups: BTreeMap<String, Summary>,
    pub(crate) points: BTreeMap<GroupId, BTreeMap<String, StoredPoint>>,
    pub(crate) runs: BTreeMap<Coordinator, Run>,
}

impl Bucket {
    pub(crate) fn read(&self) -> Stored {
        let mut backups = Vec::from_iter(self.backups.clone());
        backups.sort_by_key(|(_, summary)| summary.at);
        Stored { catalog: Catalog { backups, unreadable: Vec::new() }, points: self.points.clone() }
    }

    pub(crate) fn delete(&mut self, deletion: Deletion) {
        match deletion {
            Deletion::Backups(ids) => self.backups.retain(|id, _| !ids.contains(id)),
            Deletion::Points(group, ids) => self.points.entry(group).or_default().retain(|id, _| !ids.contains(id)),
            Deletion::Repository(group) => self.points.retain(|other, _| *other != group),
        }
    }
}
