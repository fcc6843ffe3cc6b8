//! The data on one disk: volumes, copies and points.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_core::contract::{Comparison, GrantHorizon};
use dunlin_core::data::copies::{Ages, Goal, HeldCut, HeldHistory, HeldRoot, HeldSeal, Inventory, Seal};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    ChangedFiles, CutId, GroupId, Mark, MoveId, MovedData, Overrun, Point, PointKind, PointMarks, UpdateId, VolumeName,
};
use dunlin_gossip::time::Wall;

use crate::world::net::HostNo;
use crate::world::queue::Nanos;

/// The number of the last write. Empty data has 0.
pub(crate) type Version = usize;
/// The versions that some volumes had at one moment.
pub(crate) type Content = BTreeMap<VolumeName, Version>;

/// The data at a volume's place.
#[derive(Clone, Debug, Default)]
pub(crate) struct Files {
    pub(crate) version: Version,
    /// Its last cut.
    pub(crate) mark: Option<Mark>,
}

/// The last whole cut of a copy.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cut {
    pub(crate) number: u64,
    /// The node that has sent it.
    pub(crate) source: Option<NodeId>,
    pub(crate) at: Nanos,
    /// The first and the last moment of this state, by the calendar of histories.
    pub(crate) seen: (Wall, Wall),
    /// Its time as the disk has it. A cut without changes touches no disk.
    pub(crate) saved_at: Nanos,
    /// The boot of the agent that received it.
    pub(crate) boot: u32,
    /// Each root with the stamp of its home.
    pub(crate) members: BTreeMap<VolumeName, (Hlc, Files)>,
    /// The roots that have a standby.
    pub(crate) protected: BTreeSet<VolumeName>,
}

impl Cut {
    /// The cut as a standby describes it to its core.
    pub(crate) fn describe(&self) -> HeldCut {
        let roots = self.members.iter().map(|(name, (since, Files { mark, .. }))| {
            (name.clone(), HeldRoot { since: *since, is_protected: self.protected.contains(name), mark: mark.clone() })
        });
        HeldCut { changed_at: self.seen.0, roots: roots.collect() }
    }

    pub(crate) fn roots(&self) -> MovedData {
        self.members.iter().map(|(name, (since, _))| (name.clone(), *since)).collect()
    }

    pub(crate) fn content(&self) -> Content {
        self.members.iter().map(|(name, (_, files))| (name.clone(), files.version)).collect()
    }
}

/// Where a sealed copy comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Origin {
    /// A move from this host, whose last cut was at this time.
    Move(HostNo, Nanos),
    Promotion,
    Restore,
}

/// The record of a copy that is complete.
#[derive(Clone, Debug)]
pub(crate) struct Sealed {
    pub(crate) id: MoveId,
    pub(crate) group: GroupId,
    pub(crate) since: Hlc,
    pub(crate) files: Files,
    pub(crate) origin: Origin,
    pub(crate) is_installed: bool,
}

/// A point of history.
#[derive(Clone, Debug)]
pub(crate) struct SavedPoint {
    pub(crate) group: GroupId,
    pub(crate) point: Point,
    /// True if it was saved from the volumes' places, and not from a copy.
    is_of_places: bool,
    pub(crate) content: Content,
}

/// The data on one disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct Store {
    pub(crate) places: BTreeMap<VolumeName, Files>,
    pub(crate) copies: BTreeMap<GroupId, Cut>,
    pub(crate) seals: BTreeMap<VolumeName, Sealed>,
    /// The points of history, by their ids.
    pub(crate) points: BTreeMap<String, SavedPoint>,
    pub(crate) ages: BTreeMap<GroupId, Ages>,
    /// The data that was in the way of a copy.
    pub(crate) renamed: Vec<Version>,
    /// The last cut that this host has sent of each group, and its receiver.
    pub(crate) manifests: BTreeMap<GroupId, (NodeId, Cut)>,
    pub(crate) horizon: Option<GrantHorizon>,
    /// Set by a fault: only the disk's reserve is free, which copies and points must not use.
    pub(crate) is_nearly_full: bool,
}

impl Store {
    /// Compares the data in some places with the manifest of a group.
    pub(crate) fn compare(&self, group: GroupId, names: &[VolumeName]) -> Option<Comparison> {
        let (node, cut) = self.manifests.get(&group)?;
        let mut changes = ChangedFiles::default();
        for (name, version) in self.content(names.iter()) {
            if cut.content().get(&name) != Some(&version) {
                changes.add(&name.0);
            }
        }
        Some(Comparison {
            cut: CutId { node: *node, number: cut.number },
            roots: cut.roots(),
            changes,
            overrun: Overrun::Unknown,
        })
    }

    /// The data in the places of these volumes.
    pub(crate) fn content<'a>(&self, names: impl Iterator<Item = &'a VolumeName>) -> Content {
        names.filter_map(|name| Some((name.clone(), self.places.get(name)?.version))).collect()
    }

    /// All data, wherever it lies.
    pub(crate) fn versions(&self) -> impl Iterator<Item = Version> {
        let copies = self.copies.values().flat_map(|cut| cut.members.values()).map(|(_, files)| files);
        let copies = copies.chain(self.seals.values().filter(|seal| !seal.is_installed).map(|seal| &seal.files));
        let points = self.points.values().flat_map(|point| point.content.values());
        self.places.values().chain(copies).map(|files| files.version).chain(points.chain(&self.renamed).copied())
    }

    pub(crate) fn is_sealed(&self, name: &VolumeName) -> bool {
        self.seals.get(name).is_some_and(|seal| !seal.is_installed)
    }

    /// Ends the seals of a group's copy, or only those of one order.
    pub(crate) fn unseal(&mut self, group: GroupId, id: Option<MoveId>) {
        self.seals.retain(|_, seal| seal.is_installed || seal.group != group || id.is_some_and(|id| seal.id != id));
    }

    /// Seals some roots of a group's copy.
    pub(crate) fn seal(&mut self, Seal { id, group, renewed, .. }: Seal, names: &[VolumeName], origin: Origin) {
        for name in names {
            let (since, files) = self.copies[&group].members[name].clone();
            let since = renewed.unwrap_or(since);
            self.seals.insert(name.clone(), Sealed { id, group, since, files, origin, is_installed: false });
        }
    }

    /// Renames a sealed root from its copy to its place.
    pub(crate) fn install(&mut self, name: VolumeName) {
        let Some(seal) = self.seals.get_mut(&name) else { return };
        seal.is_installed = true;
        if let Some(cut) = self.copies.get_mut(&seal.group) {
            cut.members.remove(&name);
        }
        if let Some(other) = self.places.insert(name, seal.files.clone())
            && seal.origin != Origin::Restore
        {
            self.renamed.push(other.version);
        }
    }

    /// The groups that have a folder.
    pub(crate) fn list_groups(&self) -> BTreeSet<GroupId> {
        self.copies.keys().copied().chain(self.points.values().map(|saved| saved.group)).collect()
    }

    /// The points of a group, oldest first.
    pub(crate) fn list_points(&self, group: GroupId) -> Vec<Point> {
        let mut points = Vec::from_iter(self.points.values().filter(|it| it.group == group).map(|it| it.point.clone()));
        points.sort_by_key(|point| (point.at, point.saved_at));
        points
    }

    pub(crate) fn read_inventory(&self, group: GroupId, goal: &Goal) -> Inventory {
        let cut = self.copies.get(&group).map(Cut::describe);
        let mut disk = Inventory { has_files: cut.is_some(), cut, ..Inventory::default() };
        if goal.is_about_history() {
            let ages = self.ages.get(&group).cloned().unwrap_or_default();
            disk.history = HeldHistory { points: self.list_points(group), ages, ..HeldHistory::default() };
        } else {
            for (name, &Sealed { id, since, is_installed, .. }) in self.seals.iter().filter(|(_, it)| it.group == group)
            {
                disk.seals.insert(name.clone(), HeldSeal { id, since, is_installed });
            }
        }
        disk
    }

    fn add_point(&mut self, mut saved: SavedPoint, now: Wall) -> String {
        let id = format!("{}-{}", now.0, self.points.len());
        let volumes = saved.content.keys().cloned().collect();
        saved.point = Point { id: id.clone(), saved_at: now, volumes, ..saved.point };
        self.points.insert(id.clone(), saved);
        id
    }

    /// Saves the protected roots of a copy's last cut as a point, if there are any.
    pub(crate) fn save_cut(&mut self, group: GroupId, kind: PointKind, precedes_update: Option<UpdateId>, now: Wall) {
        let Some(cut) = self.copies.get(&group) else { return };
        let marks = cut
            .members
            .iter()
            .filter(|(name, _)| cut.protected.contains(*name))
            .filter_map(|(name, (since, it))| Some((name.clone(), (*since, it.mark.clone()?))));
        let point = Point { marks: marks.collect(), precedes_update, ..Point::new(cut.seen.1, kind) };
        let mut content = cut.content();
        if kind != PointKind::SetAside || !cut.protected.is_empty() {
            content.retain(|name, _| point.marks.contains_key(name));
        }
        let is_saved = self.points.values().any(|it| (it.group, it.point.kind, it.point.at) == (group, kind, point.at));
        if !content.is_empty() && (!is_saved || precedes_update.is_some()) {
            self.add_point(SavedPoint { group, point, is_of_places: false, content }, now);
        }
    }

    /// The last point that was saved from these places as they are now.
    pub(crate) fn find_saved(&self, group: GroupId, names: &[VolumeName]) -> Option<String> {
        let content = self.content(names.iter());
        let mut points = self.points.values().filter(|saved| saved.group == group && saved.is_of_places);
        let found =
            points.rfind(|saved| content.iter().all(|(name, version)| saved.content.get(name) == Some(version)));
        found.map(|saved| saved.point.id.clone())
    }

    /// Returns the id of a point with the data in some places. None if they have none.
    pub(crate) fn save_data(
        &mut self,
        group: GroupId,
        names: &[VolumeName],
        kind: PointKind,
        marks: PointMarks,
        precedes_update: Option<UpdateId>,
        now: Wall,
    ) -> Option<String> {
        let content = self.content(names.iter());
        content.first_key_value()?;
        let saved = SavedPoint {
            group,
            point: Point { marks, precedes_update, ..Point::new(now, kind) },
            is_of_places: true,
            content,
        };
        let found = if precedes_update.is_some() { None } else { self.find_saved(group, names) };
        Some(found.unwrap_or_else(|| self.add_point(saved, now)))
    }

    /// Returns the id of a set-aside point with the data of another.
    pub(crate) fn set_aside(&mut self, id: &str, now: Wall) -> String {
        let mut saved = self.points[id].clone();
        if saved.point.kind == PointKind::SetAside {
            return saved.point.id;
        }
        saved.point.kind = PointKind::SetAside;
        saved.point.precedes_update = None;
        self.add_point(saved, now)
    }
}
