//! The data of volumes: the work of the agents on it, and the ground truth about it.
//!
//! Each write follows one earlier write, so all writes form a tree. A [`Version`] names the last write of some data,
//! and stands for the set of writes from there to the root.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dunlin_core::contract::{CopyCommand, Input, MoveCommand, StartSpec};
use dunlin_core::data::copies::{Goal, Holder};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{GroupId, Lineages, ServiceKey, VolumeName};
use dunlin_gossip::rng::{Rng, Seed};
use dunlin_gossip::time::Wall;

use crate::operators::list_keys;
use crate::scenario::Scenario;
use crate::world::bucket::Bucket;
use crate::world::clock::Clock;
use crate::world::net::HostNo;
use crate::world::queue::{MS, Nanos};
use crate::world::store::{Content, Files, Version};
use crate::world::workload::{Behaviour, Process, WriteKind};

/// The volume that the action `add-volume` gives the services, as their specifications name it.
pub(crate) const ADDED_VOLUME: &str = "_added";
/// The seconds in which a history ages by an hour, after the action `hasten-history`.
pub(crate) const FAST_HOUR: u64 = 1;

/// The command that a task carries out.
#[derive(Clone, Debug)]
pub(crate) enum Work {
    Move(MoveCommand),
    Copy(CopyCommand),
    /// The goals that are left of a group's upkeep.
    Upkeep(GroupId, VecDeque<Goal>),
}

/// The work of an agent on one command of its core. It ends with the agent.
#[derive(Clone, Debug)]
pub(crate) struct Task {
    pub(crate) id: u64,
    pub(crate) host: HostNo,
    pub(crate) boot: u32,
    pub(crate) work: Work,
    /// The boot of the agent that has accepted its stream.
    pub(crate) accepted_by: Option<u32>,
    /// The lineages of its cuts.
    pub(crate) lineages: Lineages,
    /// Set while it pursues a goal.
    pub(crate) holder: Option<Holder>,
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
    /// True once an operator has promoted or declared data, which may leave writes behind and a second writer.
    pub(crate) is_overridden: bool,
    /// True once a restore has replaced data, which leaves writes behind.
    pub(crate) has_restored: bool,
    /// The last acknowledged write to each volume, on any host.
    pub(crate) latest: BTreeMap<VolumeName, Version>,
    /// The writes that were made behind a fence.
    pub(crate) fenced: BTreeSet<Version>,
    /// The hosts that have ever started a process with each volume.
    pub(crate) writers: BTreeMap<VolumeName, BTreeSet<HostNo>>,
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
    /// Since when a host has been unable to get a lease, while that lasts.
    pub(crate) outvoted_since: BTreeMap<HostNo, Nanos>,
    /// The groups that each host had armed at the last look.
    pub(crate) armed: BTreeMap<HostNo, BTreeSet<GroupId>>,
    /// A host whose loss `whatif` has called safe, and the time of that loss.
    pub(crate) safe_loss: Option<(HostNo, Nanos)>,
    /// The agents that prepare to stop, each with its boot and whether its host shuts down.
    pub(crate) departing: BTreeMap<HostNo, (u32, bool)>,
}

impl FailoverTruth {
    /// True once an order of an operator may have taken writes out of the data in use.
    pub(crate) const fn may_have_dropped_writes(&self) -> bool {
        self.is_overridden || self.has_restored
    }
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
    /// The hosts on which operations on copies fail, or end in a power cut.
    pub(crate) shaky: BTreeSet<HostNo>,
    /// The hosts whose restores make no progress.
    pub(crate) stalled_restores: BTreeSet<HostNo>,
    /// Since when histories age fast.
    pub(crate) hastened_at: Option<Nanos>,
    pub(crate) bucket: Bucket,
    pub(crate) tasks: BTreeMap<u64, Task>,
    pub(crate) started_tasks: u64,
    /// The task that has a host's copy for itself.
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
    /// When a fault last took data from a host.
    pub(crate) losses: BTreeMap<HostNo, Nanos>,
    /// When a host's agent was last unable to write records.
    pub(crate) stalls: BTreeMap<HostNo, Nanos>,
    /// When a host last knew of data whose home is another node.
    pub(crate) homes_elsewhere: BTreeMap<HostNo, Nanos>,
    /// The versions that only a standby had, while their home could not reach it.
    pub(crate) unheard: BTreeSet<Version>,
    /// The version of the stack that has made each write.
    pub(crate) writers: BTreeMap<Version, u64>,
    /// The last deploy before each volume's last restore.
    pub(crate) restored_in: BTreeMap<VolumeName, u64>,
    /// The last deploy before the last order of a rollback with data.
    pub(crate) rollback_in: Option<u64>,
    pub(crate) failover: FailoverTruth,
}

impl DataWorld {
    pub(crate) fn new(scenario: &Scenario, seed: Seed) -> Self {
        let lines = scenario.services.iter().filter(|_| scenario.has_data());
        let mounts = lines.flat_map(|line| {
            let keys = list_keys(line, scenario.hosts).into_iter();
            keys.filter_map(|key| Some((key.clone(), line.model.as_ref()?.spec.data(&key.stack).collect())))
        });
        Self {
            rng: seed.split("data").rng(),
            mounts: mounts.collect(),
            added_in: None,
            idle: BTreeSet::new(),
            shaky: BTreeSet::new(),
            stalled_restores: BTreeSet::new(),
            hastened_at: None,
            bucket: Bucket::default(),
            tasks: BTreeMap::new(),
            started_tasks: 0,
            turns: BTreeMap::new(),
            parents: vec![(0, 0)],
            states: BTreeSet::new(),
            cuts: BTreeMap::new(),
            copied: BTreeSet::new(),
            rolled_back: BTreeSet::new(),
            losses: BTreeMap::new(),
            stalls: BTreeMap::new(),
            homes_elsewhere: BTreeMap::new(),
            unheard: BTreeSet::new(),
            writers: BTreeMap::new(),
            restored_in: BTreeMap::new(),
            rollback_in: None,
            failover: FailoverTruth::default(),
        }
    }

    /// The time by which points are saved and expire.
    pub(crate) fn read_calendar(&self, now: Nanos) -> Wall {
        let hastened_ms = self.hastened_at.map_or(0, |since| (now - since) / MS);
        Wall(Clock::new(0, 0).wall(now).0 + hastened_ms * (3_600 / FAST_HOUR - 1))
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
    pub(crate) fn write(&mut self, name: VolumeName, files: &mut Files, writer: u64, kind: WriteKind, now: Nanos) {
        self.parents.push((files.version, now));
        files.version = self.parents.len() - 1;
        self.writers.insert(files.version, writer);
        match kind {
            WriteKind::Acknowledged => {
                self.failover.latest.insert(name, files.version);
            }
            WriteKind::Fenced => {
                self.failover.fenced.insert(files.version);
            }
        }
    }

    pub(crate) fn written_at(&self, version: Version) -> Nanos {
        self.parents[version].1
    }

    /// The time of the first acknowledged write of `later` that `version` lacks.
    pub(crate) fn first_acknowledged_after(&self, version: Version, later: Version) -> Option<Nanos> {
        let ancestors = std::iter::successors(Some(later), |write| Some(self.parents[*write].0));
        let lacking = ancestors.take_while(|write| !self.includes(version, *write));
        lacking.filter(|write| !self.failover.fenced.contains(write)).last().map(|write| self.written_at(write))
    }

    /// True if `version` has all writes of `other`.
    pub(crate) fn includes(&self, mut version: Version, other: Version) -> bool {
        while version > other {
            version = self.parents[version].0;
        }
        version == other
    }
}
