//! The copy of the cluster that all views read, and the subjects that select parts of it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use dunlin_api::status::PeerSnapshot;
use dunlin_api::{
    AllocationRow, EventRow, LocationRow, NodeRow, ProblemRow, RolloutRow, ServiceRow, StackRow, Topic, UsagePoint,
    UsageRow, UsageSeries, VolumeRow, read_lenient,
};
use dunlin_core::contract::ProblemReason;
use dunlin_core::query::RunState;
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::model::Phase;
use serde_json::{Map, Value};

use crate::render::table::or_empty;

/// The key of a row in the stream of changes.
pub(super) type Key = Rc<str>;

/// The tables of the stream of changes, and the measurements that are polled. Rows are typed, because JSON values take
/// several times the memory.
#[derive(Default)]
pub(super) struct Cluster {
    pub(super) problems: BTreeMap<Key, ProblemRow>,
    pub(super) stacks: BTreeMap<Key, StackRow>,
    pub(super) services: BTreeMap<Key, ServiceRow>,
    pub(super) allocations: BTreeMap<Key, Box<AllocationRow>>,
    pub(super) nodes: BTreeMap<Key, NodeRow>,
    pub(super) rollouts: BTreeMap<Key, RolloutRow>,
    /// Keys sort by time.
    pub(super) events: BTreeMap<Key, EventRow>,
    /// The ids of the allocations in a crash loop, by service.
    looping: BTreeMap<String, BTreeSet<String>>,
    /// By allocation id.
    pub(super) usage: BTreeMap<String, UsageRow>,
    /// The use of each host, by node id.
    pub(super) hosts: BTreeMap<String, UsageSeries>,
    /// By node id.
    pub(super) peers: BTreeMap<String, PeerSnapshot>,
    /// The services of the stack whose ports were on screen last.
    pub(super) locations: Vec<LocationRow>,
    /// None until the agent has answered.
    pub(super) volumes: Option<BTreeMap<Key, VolumeRow>>,
}

impl Cluster {
    pub(super) fn apply(&mut self, topic: Topic, put: &Map<String, Value>, delete: &[String]) {
        match topic {
            Topic::Problems => update(&mut self.problems, put, delete, read_lenient),
            Topic::Stacks => update(&mut self.stacks, put, delete, read_lenient),
            Topic::Services => update(&mut self.services, put, delete, read_lenient),
            Topic::Allocations => update(&mut self.allocations, put, delete, |row| {
                Box::new(crate::render::replica::with_image_health(read_lenient(row)))
            }),
            Topic::Nodes => update(&mut self.nodes, put, delete, read_lenient),
            Topic::Rollouts => update(&mut self.rollouts, put, delete, read_lenient),
            Topic::Events => update(&mut self.events, put, delete, read_lenient),
        }
    }

    /// Finds the allocations in a crash loop. A problem gives their number, and they are those that exited last.
    pub(super) fn find_crash_loops(&mut self) {
        let find = |problem: &ProblemRow| {
            let own = self.allocations.values().filter(|row| row.service == problem.subject && row.restarts > 1);
            let mut rows: Vec<_> =
                own.filter(|row| !(row.phase() == Some(Phase::Stopping) || row.has_ended() || row.is_lost())).collect();
            rows.sort_by_key(|row| Reverse(row.last_exit.as_ref().map(|exit| exit.at_ms)));
            (problem.subject.clone(), rows.into_iter().take(problem.count).map(|row| row.id.clone()).collect())
        };
        self.looping =
            self.problems.values().filter(|problem| problem.has_reason(ProblemReason::CrashLoop)).map(find).collect();
    }

    pub(super) fn has_crash_loop(&self, service: &str) -> bool {
        self.looping.contains_key(service)
    }

    pub(super) fn is_looping(&self, row: &AllocationRow) -> bool {
        self.looping.get(&row.service).is_some_and(|ids| ids.contains(&row.id))
    }

    /// Reduces a subject's number of `ready` replicas by those that only run between two crashes.
    pub(super) fn count_steady(&self, subject: &Subject, ready: usize) -> usize {
        let looping = self.looping.iter().filter(|(service, _)| subject.covers(service, "", ""));
        let rows = looping.flat_map(|(_, ids)| ids).filter_map(|id| self.allocations.get(id.as_str()));
        ready.saturating_sub(rows.filter(|row| row.ready).count())
    }

    /// True for a run of a scheduled service after which another run has succeeded.
    pub(super) fn is_superseded(&self, row: &AllocationRow) -> bool {
        let mut runs = self.services.get(row.service.as_str()).into_iter().flat_map(|service| &service.runs);
        row.ended_ms.is_some()
            && runs.any(|run| run.state() == Some(RunState::Succeeded) && run.ended_ms > row.ended_ms)
    }

    /// The allocations of a subject, and its replicas that wait for a node.
    pub(super) fn allocations_of(&self, subject: &Subject) -> Vec<(&Key, &AllocationRow)> {
        let all = self.allocations.iter().map(|(key, row)| (key, &**row));
        all.filter(|(_, row)| subject.covers(&row.service, &row.replica, &row.node)).collect()
    }

    /// The problems of a subject, worst first. A replica has the problems of its service.
    pub(super) fn problems_of(&self, subject: &Subject) -> Vec<(&Key, &ProblemRow)> {
        let concerns = |row: &ProblemRow| {
            subject.covers(&row.subject, or_empty(&row.replica), or_empty(&row.node))
                || subject.service() == Some(row.subject.as_str())
        };
        let mut rows: Vec<_> = self.problems.iter().filter(|(_, row)| concerns(row)).collect();
        if *subject == Subject::Cluster {
            rows.retain(|(_, row)| row.caused_by.is_none());
        }
        rows.sort_by_key(|(_, row)| row.rank);
        rows
    }

    pub(super) fn node_named(&self, name: &str) -> Option<&NodeRow> {
        self.nodes.values().find(|node| node.name == name)
    }

    /// The nodes of a zone that have not left the cluster.
    pub(super) fn nodes_in<'a>(&'a self, zone: &'a str) -> impl Iterator<Item = &'a NodeRow> {
        self.nodes.values().filter(move |node| node.zone == zone && node.state() != Some(MemberState::Left))
    }

    /// The used and the total amount of a resource on these hosts. None unless all of them have reported it.
    pub(super) fn sum_use(&self, nodes: &[&NodeRow], resource: Resource) -> Option<(u64, u64)> {
        let amount = |point: UsagePoint| match resource {
            Resource::Cpu => Some(point.cpu_milli),
            Resource::Memory => Some(point.memory_bytes),
            Resource::Disk => point.disk_bytes,
        };
        let sum = nodes.iter().try_fold((0_u64, 0_u64), |(used, total), node| {
            let host = self.hosts.get(&node.id)?;
            Some((used.saturating_add(amount(host.last)?), total.saturating_add(amount(host.total?)?)))
        });
        sum.filter(|(_, total)| *total > 0)
    }

    pub(super) fn zone(&self, name: &str) -> Subject {
        Subject::Zone { name: name.to_owned(), nodes: self.nodes_in(name).map(|node| node.name.clone()).collect() }
    }

    /// The stack, service, node, zone or replica with this name, in this order. The stack's name may be omitted.
    pub(super) fn find(&self, name: &str) -> Option<Subject> {
        let is_named = |full: &str| full == name || full.split_once('/').is_some_and(|(_, short)| short == name);
        let stack = self.stacks.get(name).map(|row| Subject::Stack(row.stack.clone()));
        let service = || self.services.values().find(|row| is_named(&row.service));
        let replica = || self.allocations.values().find(|row| is_named(&row.replica));
        stack
            .or_else(|| service().map(|row| Subject::Service(row.service.clone())))
            .or_else(|| self.node_named(name).map(|node| Subject::Node(node.name.clone())))
            .or_else(|| self.nodes_in(name).next().map(|_| self.zone(name)))
            .or_else(|| replica().map(|row| Subject::of(&row.service, &row.replica, "")))
    }

    /// The numbers of live nodes and of all nodes that have not left.
    pub(super) fn count_nodes(&self) -> (usize, usize) {
        let members = self.nodes.values().filter(|node| node.state() != Some(MemberState::Left));
        members
            .fold((0, 0), |(alive, all), node| (alive + usize::from(node.state() == Some(MemberState::Alive)), all + 1))
    }

    /// The numbers of ready and of wanted replicas.
    pub(super) fn count_replicas(&self) -> (usize, usize) {
        let ready = self.stacks.values().map(|row| row.ready).sum();
        (self.count_steady(&Subject::Cluster, ready), self.stacks.values().map(|row| row.replicas_wanted).sum())
    }
}

fn update<T>(table: &mut BTreeMap<Key, T>, put: &Map<String, Value>, delete: &[String], read: fn(&Value) -> T) {
    for key in delete {
        table.remove(key.as_str());
    }
    table.extend(put.iter().map(|(key, row)| (Key::from(key.as_str()), read(row))));
}

/// A resource whose use a host measures.
#[derive(Clone, Copy)]
pub(super) enum Resource {
    Cpu,
    Memory,
    Disk,
}

/// The part of the cluster that a view shows or a key acts on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Subject {
    Cluster,
    Stack(String),
    Service(String),
    Replica { name: String, service: String },
    Node(String),
    Zone { name: String, nodes: BTreeSet<String> },
}

impl Subject {
    /// The narrowest subject among these names, any of which may be empty.
    pub(super) fn of(service: &str, replica: &str, node: &str) -> Self {
        match (service, replica, node) {
            ("", "", "") => Self::Cluster,
            ("", "", _) => Self::Node(node.to_owned()),
            (_, "", _) => Self::Service(service.to_owned()),
            _ => Self::Replica { name: replica.to_owned(), service: service.to_owned() },
        }
    }

    /// True if a row with these names belongs to the subject. `service` may also be the name of a stack.
    pub(super) fn covers(&self, service: &str, replica: &str, node: &str) -> bool {
        match self {
            Self::Cluster => true,
            Self::Stack(stack) => service.split('/').next() == Some(stack.as_str()),
            Self::Service(name) => service == name,
            Self::Replica { name, .. } => replica == name,
            Self::Node(name) => node == name,
            Self::Zone { nodes, .. } => nodes.contains(node),
        }
    }

    pub(super) fn service(&self) -> Option<&str> {
        match self {
            Self::Service(service) | Self::Replica { service, .. } => Some(service),
            Self::Cluster | Self::Stack(_) | Self::Node(_) | Self::Zone { .. } => None,
        }
    }

    pub(super) fn title(&self) -> String {
        match self {
            Self::Cluster => "the cluster".to_owned(),
            Self::Stack(name) | Self::Service(name) | Self::Replica { name, .. } => name.clone(),
            Self::Node(name) => format!("node {name}"),
            Self::Zone { name, .. } => format!("zone {name}"),
        }
    }
}

/// The part of the cluster that a row stands for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Target {
    pub(super) subject: Subject,
    /// The allocation that the row names, which may have ended.
    pub(super) allocation: Option<String>,
    /// The node that the row names, or empty.
    pub(super) node: String,
    /// The volume that the row names.
    pub(super) volume: Option<String>,
}

impl From<Subject> for Target {
    fn from(subject: Subject) -> Self {
        let node = if let Subject::Node(name) = &subject { name.clone() } else { String::new() };
        Self { subject, allocation: None, node, volume: None }
    }
}
