//! The data of volumes: what each disk has of it, the work of the agents on it, and the ground truth about it.
//!
//! Each write follows one earlier write, so all writes form a tree. A [`Version`] names the last write of some data,
//! and stands for the set of writes from there to the root.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_core::contract::{Comparison, CopyCommand, GrantHorizon, Input, MoveCommand, StartSpec};
use dunlin_core::storage::groups::standby::HeldCut;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ChangedFiles, CutId, GroupId, Marks, MoveId, MovedData, PointKind, ServiceKey, VolumeName};
use dunlin_gossip::rng::{Rng, Seed};

use crate::operators::{service_key, stack};
use crate::scenario::Scenario;
use crate::world::net::HostNo;
use crate::world::queue::Nanos;
use crate::world::workload::{Behaviour, Process};

/// The number of the last write. Empty data has 0.
pub(crate) type Version = usize;
/// The versions that some volumes had at one moment.
pub(crate) type Content = BTreeMap<VolumeName, Version>;

/// The volume that the action `add-volume` gives the services, as their specifications name it.
pub(crate) const ADDED_VOLUME: &str = "_added";

/// The data at a volume's place.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Files {
    pub(crate) version: Version,
    /// The number of its last cut.
    pub(crate) mark: Option<u64>,
}

/// The last whole cut of a mirror.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cut {
    pub(crate) number: u64,
    pub(crate) at: Nanos,
    /// Its time as the disk has it. A cut without changes touches no disk.
    pub(crate) saved_at: Nanos,
    /// The boot of the agent that received it.
    pub(crate) boot: u32,
    /// Each root with the stamp of its home. Only protected roots have a mark.
    pub(crate) members: BTreeMap<VolumeName, (Hlc, Files)>,
}

impl Cut {
    /// The cut as a standby describes it to its core.
    pub(crate) fn describe(&self) -> HeldCut {
        let protected = self.members.iter().filter(|(_, (_, files))| files.mark.is_some());
        HeldCut {
            number: self.number,
            roots: protected.map(|(name, (since, _))| (name.clone(), *since, true)).collect(),
        }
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
#[derive(Clone, Copy, Debug)]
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
pub(crate) struct Point {
    pub(crate) group: GroupId,
    pub(crate) kind: PointKind,
    pub(crate) content: Content,
}

/// The data on one disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct Store {
    pub(crate) places: BTreeMap<VolumeName, Files>,
    pub(crate) mirrors: BTreeMap<GroupId, Cut>,
    pub(crate) seals: BTreeMap<VolumeName, Sealed>,
    /// The points of history, by their ids. None expires within a run.
    pub(crate) points: BTreeMap<String, Point>,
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
        Some(Comparison { cut: CutId { node: *node, number: cut.number }, roots: cut.roots(), changes })
    }

    /// The data in the places of these volumes.
    pub(crate) fn content<'a>(&self, names: impl Iterator<Item = &'a VolumeName>) -> Content {
        names.filter_map(|name| Some((name.clone(), self.places.get(name)?.version))).collect()
    }

    /// All data, wherever it lies.
    pub(crate) fn versions(&self) -> impl Iterator<Item = Version> {
        let copies = self.mirrors.values().flat_map(|cut| cut.members.values()).map(|(_, files)| files);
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

    /// Saves a point and returns its id.
    pub(crate) fn save_point(&mut self, group: GroupId, kind: PointKind, content: Content, now: Nanos) -> String {
        let id = format!("{now}-{}", self.points.len());
        self.points.insert(id.clone(), Point { group, kind, content });
        id
    }

    /// Saves a mirror's last cut as a point, if it has one.
    pub(crate) fn save_cut(&mut self, group: GroupId, kind: PointKind, now: Nanos) {
        if let Some(cut) = self.mirrors.get(&group) {
            self.save_point(group, kind, cut.content(), now);
        }
    }
}

/// The command that a task carries out.
#[derive(Clone, Debug)]
pub(crate) enum Work {
    Move(MoveCommand),
    Copy(CopyCommand),
}

/// The work of an agent on one command of its core. It ends with the agent.
#[derive(Clone, Debug)]
pub(crate) struct Task {
    pub(crate) host: HostNo,
    pub(crate) boot: u32,
    pub(crate) work: Work,
    /// The boot of the agent that has accepted its stream.
    pub(crate) accepted_by: Option<u32>,
    /// The marks that it has offered, until it has reported them.
    pub(crate) marks: Option<Marks>,
    /// The number of the last cut that it has sent.
    pub(crate) number: Option<u64>,
    /// When the core last heard of its progress.
    pub(crate) reported: Option<Nanos>,
    pub(crate) may_finish: bool,
    /// Its last report, once the work is done.
    pub(crate) result: Option<Input>,
}

/// The ground truth about failover.
#[derive(Debug, Default)]
pub(crate) struct FailoverTruth {
    /// True once an operator has asked for failover.
    pub(crate) is_asked: bool,
    /// True once an operator has promoted, restored or declared data, which may leave writes behind.
    pub(crate) is_overridden: bool,
    /// The last write to each volume, on any host.
    pub(crate) latest: BTreeMap<VolumeName, Version>,
    /// The copies that have been put in their place, and not written to yet.
    pub(crate) installed: BTreeSet<(HostNo, VolumeName)>,
    /// Each host's boot, and since when its agent has been well.
    pub(crate) steady: BTreeMap<HostNo, (u32, Nanos)>,
    /// When some two hosts last reached each other, and when none had for long.
    pub(crate) linked_at: Nanos,
    pub(crate) outage_at: Option<Nanos>,
    /// When a host last had a fault of its own.
    pub(crate) failed_at: BTreeMap<HostNo, Nanos>,
    /// When a host was last unable to get a lease.
    pub(crate) outvoted_at: BTreeMap<HostNo, Nanos>,
    /// The groups that each host had armed at the last look.
    pub(crate) armed: BTreeMap<HostNo, BTreeSet<GroupId>>,
    /// The agents that prepare to stop, each with its boot and whether its host shuts down.
    pub(crate) departing: BTreeMap<HostNo, (u32, bool)>,
}

/// The part of a run that is about data. Only a scenario with an action about data has it filled in.
#[derive(Debug)]
pub(crate) struct DataWorld {
    pub(crate) rng: Rng,
    /// The volumes of each service.
    pub(crate) mounts: BTreeMap<ServiceKey, Vec<VolumeName>>,
    /// The first version of the stack in which these services also mount [`ADDED_VOLUME`].
    pub(crate) added_in: Option<u64>,
    /// The hosts whose processes write nothing.
    pub(crate) idle: BTreeSet<HostNo>,
    pub(crate) tasks: BTreeMap<u64, Task>,
    pub(crate) started_tasks: u64,
    /// The task whose stream a host's mirror takes.
    pub(crate) turns: BTreeMap<(HostNo, GroupId), u64>,
    /// The version that each write follows, and its time.
    parents: Vec<(Version, Nanos)>,
    /// Each state that the places of some host were in.
    pub(crate) states: BTreeSet<Content>,
    /// When a node last got a cut of a group.
    pub(crate) cuts: BTreeMap<(GroupId, NodeId), Nanos>,
    /// The volumes that have been in a node's cuts of a group.
    pub(crate) copied: BTreeSet<(GroupId, NodeId, VolumeName)>,
    /// The versions that a restore has replaced, as an operator wanted.
    pub(crate) rolled_back: BTreeSet<Version>,
    /// True once random faults have begun.
    pub(crate) is_shaken: bool,
    /// When a fault last took data from a host.
    pub(crate) losses: BTreeMap<HostNo, Nanos>,
    /// When a host's agent was last unable to write records.
    pub(crate) stalls: BTreeMap<HostNo, Nanos>,
    /// When a host last knew of data whose home is another node.
    pub(crate) homes_elsewhere: BTreeMap<HostNo, Nanos>,
    /// The versions that only a standby had, while their home could not reach it.
    pub(crate) unheard: BTreeSet<Version>,
    pub(crate) failover: FailoverTruth,
}

impl DataWorld {
    pub(crate) fn new(scenario: &Scenario, seed: Seed) -> Self {
        let lines = scenario.services.iter().filter(|_| scenario.has_data());
        let mounts = lines
            .filter_map(|line| Some((service_key(&line.name)?, line.model.as_ref()?.spec.data(&stack()).collect())));
        Self {
            rng: seed.split("data").rng(),
            mounts: mounts.collect(),
            added_in: None,
            idle: BTreeSet::new(),
            tasks: BTreeMap::new(),
            started_tasks: 0,
            turns: BTreeMap::new(),
            parents: vec![(0, 0)],
            states: BTreeSet::new(),
            cuts: BTreeMap::new(),
            copied: BTreeSet::new(),
            rolled_back: BTreeSet::new(),
            is_shaken: false,
            losses: BTreeMap::new(),
            stalls: BTreeMap::new(),
            homes_elsewhere: BTreeMap::new(),
            unheard: BTreeSet::new(),
            failover: FailoverTruth::default(),
        }
    }

    /// The volumes of a service in a version of the stack.
    pub(crate) fn volumes_of(&self, service: &ServiceKey, version: u64) -> Vec<VolumeName> {
        let mut volumes = self.mounts.get(service).cloned().unwrap_or_default();
        if !volumes.is_empty() && self.added_in.is_some_and(|first| first <= version) {
            volumes.push(VolumeName::resolve(ADDED_VOLUME, &service.stack));
        }
        volumes
    }

    pub(crate) fn volumes_in(&self, process: &Process) -> Vec<VolumeName> {
        self.volumes_of(&process.replica.service, process.behaviour.version)
    }

    pub(crate) fn volumes_for(&self, start: &StartSpec) -> Vec<VolumeName> {
        self.volumes_of(&start.replica.service, Behaviour::of(&start.workload).version)
    }

    /// Adds a write to some data.
    pub(crate) fn write(&mut self, name: VolumeName, files: &mut Files, now: Nanos) {
        self.parents.push((files.version, now));
        files.version = self.parents.len() - 1;
        self.failover.latest.insert(name, files.version);
    }

    pub(crate) fn written_at(&self, version: Version) -> Nanos {
        self.parents[version].1
    }

    /// The time of the first write of `later` that `version` lacks.
    pub(crate) fn first_write_after(&self, version: Version, later: Version) -> Option<Nanos> {
        let ancestors = std::iter::successors(Some(later), |write| Some(self.parents[*write].0));
        ancestors.take_while(|write| !self.includes(version, *write)).last().map(|write| self.written_at(write))
    }

    /// True if `version` has all writes of `other`.
    pub(crate) fn includes(&self, mut version: Version, other: Version) -> bool {
        while version > other {
            version = self.parents[version].0;
        }
        version == other
    }
}
