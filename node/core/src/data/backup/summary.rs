//! The summary that each backup has at its target. Later versions read it, so it only gains optional fields.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{GroupId, Retention, StackName, VolumeName};
use dunlin_gossip::time::Wall;
use jiff::Timestamp;
use jiff::tz::Offset;
use serde::{Deserialize, Serialize};

use super::coverage::Sources;
use crate::contract::BackupRejection;
use crate::text::listed;
use crate::view::mounts::is_within;
use crate::view::moves::roots_of;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// A volume, or a folder that lies in no other.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Root {
    /// The stamp of its home.
    pub since: Hlc,
    /// The labels of a volume.
    pub labels: BTreeMap<String, String>,
    /// The options of a volume.
    pub options: BTreeMap<String, String>,
}

/// The point of one group in a backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Part {
    /// The group, which names the repository.
    pub group: GroupId,
    /// The id of the snapshot.
    pub snapshot: String,
    /// The moment of the data.
    pub at: Wall,
    /// The size of the data.
    pub bytes: u64,
    /// The data that the backup takes from the snapshot.
    pub roots: BTreeMap<VolumeName, Root>,
    /// How the engine mapped the users of containers. None if it did not answer.
    pub user_mapping: Option<String>,
}

impl Part {
    /// True if a volume or folder is one of its roots, or lies in one.
    #[must_use]
    pub fn covers(&self, volume: &VolumeName) -> bool {
        self.roots.keys().any(|root| is_within(&volume.0, &root.0))
    }
}

/// A standby's report on a point that it has uploaded.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Upload {
    /// The point.
    pub part: Part,
    /// True if it has all writes from before the request.
    pub is_fresh: bool,
    /// The bytes that the target lacked.
    pub added_bytes: u64,
}

/// One backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Summary {
    /// The id of the cluster that made it.
    pub cluster: String,
    /// When the cluster's records were read.
    pub at: Wall,
    /// The moment of the oldest data that this or an earlier backup has named. An older point that no backup names is
    /// never deleted, because its backup was lost and did not expire.
    pub known_since: Wall,
    /// Its stacks.
    pub stacks: BTreeSet<StackName>,
    /// Its data.
    pub parts: Vec<Part>,
    /// The things that should be in it, and are missing or old. A backup without any is *complete*.
    pub faults: Vec<String>,
    /// The data and images that the cluster's backups lacked in general.
    pub left_out: Vec<String>,
}

impl Summary {
    /// The part that has a volume or folder. A folder around it may have been on another node, so the innermost counts.
    #[must_use]
    pub fn find_part(&self, volume: &VolumeName) -> Option<&Part> {
        let roots = self.parts.iter().flat_map(|part| part.roots.keys().map(move |root| (root, part)));
        let around = roots.filter(|(root, _)| is_within(&volume.0, &root.0));
        around.max_by_key(|(root, _)| root.0.len()).map(|(_, part)| part)
    }

    /// Adds the uploads of a run. Data without one keeps its point of the last backup, so that point does not expire.
    pub fn add_parts(
        &mut self,
        sources: &Sources,
        mut uploads: BTreeMap<GroupId, Result<Upload, String>>,
        earlier: &Catalog,
    ) {
        for (id, source) in &sources.groups {
            let roots = roots_of(&source.members);
            let fault = match uploads.remove(id) {
                Some(Ok(Upload { mut part, is_fresh, .. })) => {
                    part.roots.retain(|name, _| source.members.contains_key(name));
                    let has_all = roots.iter().all(|(name, at)| part.roots.get(name).is_some_and(|it| it.since == *at));
                    self.parts.extend((!part.roots.is_empty()).then_some(part));
                    let why = source.lag.as_deref().unwrap_or("its standby gets no changes");
                    (!is_fresh || !has_all).then(|| format!("only an older state is saved: {why}"))
                }
                Some(Err(why)) => Some(match source.lag.as_ref().filter(|_| source.standby.is_ok()) {
                    Some(lag) => format!("{why} ({lag})"),
                    None => why,
                }),
                None => None,
            };
            let names = listed(roots.keys().map(ToString::to_string).collect());
            self.faults.extend(fault.map(|why| format!("{names}: {why}")));
        }
        let is_grouped = |name: &VolumeName| sources.groups.values().any(|source| source.members.contains_key(name));
        let ungrouped = sources.wanted.iter().filter(|name| !is_grouped(name));
        self.faults.extend(ungrouped.map(|name| format!("{name}: it has no standby yet")));
        let last = earlier.backups.iter().rfind(|(_, last)| last.cluster == self.cluster);
        for mut part in last.into_iter().flat_map(|(_, last)| last.parts.clone()) {
            let is_saved = |name: &VolumeName| {
                let around = self.parts.iter().filter(|new| new.covers(name));
                around.filter_map(|new| sources.groups.get(&new.group)).any(|source| source.members.contains_key(name))
            };
            part.roots.retain(|name, _| sources.wanted.contains(name) && !is_saved(name));
            self.parts.extend((!part.roots.is_empty()).then_some(part));
        }
        self.known_since =
            self.parts.iter().map(|part| part.at).chain(earlier.known_since()).fold(self.known_since, Wall::min);
    }
}

/// The part of a backup that a restore asks for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Scope {
    /// Everything.
    All,
    /// One stack with its data.
    Stack(StackName),
    /// One volume or folder.
    Volume(VolumeName),
}

/// The backups at a target.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// Their ids and summaries, oldest first.
    pub backups: Vec<(String, Summary)>,
    /// The ids of those whose summary is damaged. No point may be deleted while one of them may name it.
    pub unreadable: Vec<String>,
}

/// The start of an id, as listings show it.
#[must_use]
pub fn shorten_id(id: &str) -> &str {
    id.get(..8).unwrap_or(id)
}

impl Catalog {
    /// Reads a target's list.
    #[must_use]
    pub fn parse(list: Vec<(String, Option<serde_json::Value>)>) -> Self {
        let mut catalog = Self::default();
        for (id, summary) in list {
            match summary.and_then(|summary| serde_json::from_value(summary).ok()) {
                Some(summary) => catalog.backups.push((id, summary)),
                None => catalog.unreadable.push(id),
            }
        }
        catalog.backups.sort_by_key(|(_, summary)| summary.at);
        catalog
    }

    /// The earliest [`Summary::known_since`].
    #[must_use]
    pub fn known_since(&self) -> Option<Wall> {
        self.backups.iter().map(|(_, summary)| summary.known_since).min()
    }

    /// The snapshots that the backups name, for each group. The backups in `except` do not count.
    #[must_use]
    pub fn list_points(&self, except: &[String]) -> BTreeMap<GroupId, BTreeSet<String>> {
        let mut points: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for part in self.backups.iter().filter(|(id, _)| !except.contains(id)).flat_map(|(_, summary)| &summary.parts) {
            points.entry(part.group).or_default().insert(part.snapshot.clone());
        }
        points
    }

    /// The whole id of a backup.
    ///
    /// # Errors
    /// No id starts with the text, or several do.
    pub fn complete_id(&self, start: &str) -> Result<&String, BackupRejection> {
        let all = self.backups.iter().map(|(id, _)| id).chain(&self.unreadable);
        match all.filter(|id| !start.is_empty() && id.starts_with(start)).collect::<Vec<_>>()[..] {
            [id] => Ok(id),
            _ => Err(BackupRejection::NoSuchBackup { what: format!("'{start:.64}' does not name one backup") }),
        }
    }

    /// The backup with an id, or else the newest one up to a time that has something of a scope. So neither a wrong
    /// `rm` nor the backup of a new, empty cluster hides the last good one.
    ///
    /// Once `cluster` has backed up a stack here, only an id selects another cluster's backup. Nothing tells the
    /// cluster's predecessor from a rehearsal that shares the target.
    ///
    /// # Errors
    /// There is none, or the operator has to choose a cluster.
    pub fn choose(
        &self,
        cluster: &str,
        scope: &Scope,
        id: Option<&str>,
        until: Option<Wall>,
    ) -> Result<&(String, Summary), BackupRejection> {
        let id = id.map(|start| self.complete_id(start)).transpose()?;
        let mut candidates: Vec<_> = self.backups.iter().collect();
        candidates.retain(|(other, _)| id.is_none_or(|id| id == other));
        candidates.retain(|(_, summary)| until.is_none_or(|until| summary.at <= until));
        let has_stacks = candidates.iter().any(|(_, summary)| !summary.stacks.is_empty());
        candidates.retain(|(_, summary)| match scope {
            Scope::All => !has_stacks || !summary.stacks.is_empty(),
            Scope::Stack(stack) => summary.stacks.contains(stack),
            Scope::Volume(volume) => summary.find_part(volume).is_some(),
        });

        let Some(last) = candidates.last() else {
            return Err(self.explain_absence(scope, id.is_some() || until.is_some()));
        };
        if id.is_some() {
            return Ok(last);
        }

        let by_cluster: BTreeMap<_, _> = candidates.iter().map(|backup| (backup.1.cluster.as_str(), *backup)).collect();
        let newest = listed(by_cluster.values().map(|(id, _)| shorten_id(id).to_string()).collect());
        let is_established = self.backups.iter().any(|(_, it)| it.cluster == cluster && !it.stacks.is_empty());
        match by_cluster.get(cluster) {
            // A cluster that is half rebuilt has backups of its own, which lack the rest.
            Some(own) if *scope != Scope::All || by_cluster.len() == 1 => Ok(own),
            None if is_established => Err(BackupRejection::OtherCluster { newest }),
            None if by_cluster.len() == 1 => Ok(last),
            Some(_) | None => Err(BackupRejection::SeveralClusters { newest }),
        }
    }

    fn explain_absence(&self, scope: &Scope, has_filter: bool) -> BackupRejection {
        let wanted = match scope {
            Scope::All => String::new(),
            Scope::Stack(stack) => format!(" of stack {stack}"),
            Scope::Volume(volume) => format!(" of {}", volume.describe()),
        };
        let such = if has_filter { " such" } else { "" };
        let damage = if self.unreadable.is_empty() { "" } else { ", but a damaged one" };
        BackupRejection::NoSuchBackup { what: format!("the target has no{such} backup{wanted}{damage}") }
    }

    /// The ids of a cluster's backups that no rule keeps. The rules also apply to the complete ones alone, so failures
    /// displace no good backup. Backups from the future and those of other clusters stay. So does the oldest, while a
    /// rule has room: a later one of its day must not leave that day's mistake as the only state.
    #[must_use]
    pub fn list_expired(&self, cluster: &str, keep: Retention, now: Wall) -> Vec<String> {
        let own = || self.backups.iter().rev().filter(|(_, summary)| summary.cluster == cluster && summary.at <= now);
        let counts = [keep.last.max(1), keep.hourly, keep.daily, keep.weekly, keep.monthly];
        let mut kept = BTreeSet::new();
        for needs_complete in [true, false] {
            let mut seen: [BTreeSet<u64>; 5] = Default::default();
            let mut oldest = None;
            for (id, summary) in own().filter(|(_, summary)| !needs_complete || summary.faults.is_empty()) {
                oldest = Some(id);
                for ((seen, count), period) in seen.iter_mut().zip(counts).zip(number_periods(summary.at)) {
                    if seen.len() < usize::from(count) && seen.insert(period) {
                        kept.insert(id);
                    }
                }
            }
            if seen.iter().zip(counts).any(|(seen, count)| seen.len() < usize::from(count)) {
                kept.extend(oldest);
            }
        }
        own().filter(|(id, _)| !kept.contains(id)).map(|(id, _)| id.clone()).collect()
    }
}

/// The numbers of a moment's millisecond, hour, day, week and month.
fn number_periods(Wall(ms): Wall) -> [u64; 5] {
    let moment = i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or_default();
    let date = Offset::UTC.to_datetime(moment).date();
    let month = u64::from(date.year().unsigned_abs()) * 12 + u64::from(date.month().unsigned_abs());
    // 1970 began on a Thursday, and a week begins on a Monday.
    [ms, ms / HOUR_MS, ms / DAY_MS, (ms / DAY_MS + 3) / 7, month]
}
