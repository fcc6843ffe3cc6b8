//! Keeps the rows of the listings up to date change by change, for `GET /v1/changes`.
//!
//! The shell passes in the parts of the cluster that changed, and calls [`Feed::step`] until no stale row is left. A
//! step rebuilds the rows of a few allocations, or of one node, service or stack. A changed allocation therefore costs
//! one rebuilt row, plus one count of its service's replicas.
//!
//! Some rows also depend on the time, or on free room anywhere in the cluster. [`Feed::mark_unsettled`] marks them.

mod tables;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, ReplicaKey, ServiceKey, StackName};
use dunlin_gossip::time::Wall;
use serde::Serialize;
pub use tables::{Rows, RowsByTopic, Tables, Topic};

use super::allocations::{allocation_row, finished_rows, waiting_replicas, waiting_row};
use super::{
    AllocationRow, ProblemRow, ServiceState, count_replicas, miss, node_row, problems, rollouts, service_row, stack_row,
};
use crate::engine::Node;
use crate::journal::Touched;
use crate::view::Sites;

/// The most allocations in one step, which then takes well under a millisecond.
const ALLOCATIONS_PER_STEP: usize = 64;

/// The part of the cluster that a group of rows describes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Subject {
    Node(NodeId),
    Service(ServiceKey),
    /// A stack sums its services, so it must be ordered after them.
    Stack(StackName),
    Conflicts,
    /// The problems of the hosts' networks. Each can depend on the headers of several nodes.
    Networks,
    /// The problems that agents report. One can sum the headers of several nodes, and depend on a login.
    Agents,
    /// The problems of cluster ports. They depend on all headers and specifications.
    Ports,
    /// The problems of floating addresses, which depend on the headers of all nodes.
    Addresses,
    /// The problems of moves and second copies. They depend on registers, and on which nodes are up.
    Data,
    /// The problems of notification targets.
    Targets,
    /// The problems of HTTP routes and certificates.
    Routes,
    Backups,
}

/// A row with its topic and key.
type Entry = (Topic, String, String);

fn entry(topic: Topic, key: &str, row: &impl Serialize) -> Entry {
    // Rows are plain data with string keys, so serialization cannot fail.
    (topic, key.to_string(), serde_json::to_string(row).unwrap_or_else(|_| "null".to_string()))
}

fn problem_entry(problem: ProblemRow) -> Entry {
    entry(Topic::Problems, &problem.key, &problem)
}

/// The rows of all listings, and the work that brings them up to date.
#[derive(Debug, Default)]
pub struct Feed {
    tables: Tables,
    /// The node and the replica of each allocation that has a row.
    allocations: BTreeMap<AllocId, (NodeId, ReplicaKey)>,
    /// The keys of each subject's rows.
    keys: BTreeMap<Subject, BTreeSet<(Topic, String)>>,
    /// The wanted and the ready replicas of each service.
    counts: BTreeMap<ServiceKey, (usize, usize)>,
    /// The services whose rows can change although none of their records does.
    unsettled: BTreeSet<ServiceKey>,
    /// The services whose new revision waited for a dependency when their rows were built.
    held_back: BTreeSet<ServiceKey>,
    /// The sites that the rows of the nodes show.
    sites: Sites,
    stale_allocations: BTreeSet<(NodeId, AllocId)>,
    stale: BTreeSet<Subject>,
}

impl Feed {
    /// The tables. They describe one state of the node whenever [`Feed::step`] has returned false.
    pub const fn tables(&mut self) -> &mut Tables {
        &mut self.tables
    }

    /// Marks the rows that depend on the touched parts as stale.
    pub fn mark(&mut self, node: &Node, touched: Touched) {
        if touched.everything {
            return self.mark_all(node);
        }
        let view = node.view();
        for (at, id) in touched.allocations {
            self.mark_allocation(node, at, id);
        }
        self.stale.extend(view.waves().map(|(stack, _)| Subject::Stack(stack.clone())));
        self.stale.extend(touched.services.into_iter().map(Subject::Service));
        if touched.registers {
            self.stale.extend([Subject::Conflicts, Subject::Data, Subject::Targets, Subject::Routes, Subject::Backups]);
            self.stale.insert(Subject::Agents);
        }
        self.stale.extend((touched.registers || !touched.redefined.is_empty()).then_some(Subject::Ports));
        for service in &touched.redefined {
            self.mark_service(node, service);
        }
        for stack in touched.stacks {
            view.services_of(&stack).for_each(|(service, _)| self.mark_service(node, service));
            self.stale.insert(Subject::Stack(stack));
        }
        if touched.nodes.is_empty() {
            return;
        }
        for id in touched.nodes {
            self.mark_node(node, id);
        }
        self.mark_sites(node);
        let global = view.services().iter().filter(|(_, current)| current.service.mode.is_global());
        self.stale.extend(global.map(|(service, _)| Subject::Service(service.clone())));
        self.mark_unsettled(node);
    }

    /// Marks the services that wait, update, crash or run on a schedule, and the stacks that are in their first wave.
    pub fn mark_unsettled(&mut self, node: &Node) {
        // The problem of a lost node follows the replicas and the data on other nodes.
        let lost = node.view().nodes().keys().filter(|id| problems::loss::find_cause(node, [**id]).is_some());
        self.stale.extend(lost.copied().map(Subject::Node));
        // Certificates expire and backups become late although no record changes.
        self.stale.extend((!node.view().http().is_unused()).then_some(Subject::Routes));
        self.stale.extend((!node.view().backup_targets().is_empty()).then_some(Subject::Backups));
        self.stale.extend(self.unsettled.iter().cloned().map(Subject::Service));
        self.stale.extend(node.view().waves().map(|(stack, _)| Subject::Stack(stack.clone())));
    }

    /// Marks every row as stale.
    pub fn mark_all(&mut self, node: &Node) {
        let view = node.view();
        self.stale_allocations.extend(self.allocations.iter().map(|(id, (at, _))| (*at, *id)));
        self.stale.extend(self.keys.keys().cloned());
        view.nodes().keys().for_each(|id| self.mark_node(node, *id));
        self.mark_sites(node);
        self.stale.extend(view.services().keys().cloned().map(Subject::Service));
        self.stale.extend(view.stacks().keys().cloned().map(Subject::Stack));
        self.stale.extend([Subject::Conflicts, Subject::Targets]);
        self.mark_unsettled(node);
    }

    /// Marks an allocation, and the other allocations of its replica, because they may be waiting for it.
    fn mark_allocation(&mut self, node: &Node, at: NodeId, id: AllocId) {
        let view = node.view();
        let known = || self.allocations.get(&id).map(|(_, replica)| replica);
        if let Some(replica) = view.allocation(at, id).map(|alloc| &alloc.replica).or_else(known) {
            self.stale_allocations.extend(view.of_replica(replica).map(|(at, id, _)| (at, id)));
        }
        self.stale_allocations.insert((at, id));
    }

    fn mark_node(&mut self, node: &Node, id: NodeId) {
        let known = node.view().nodes().get(&id);
        self.stale_allocations
            .extend(known.iter().flat_map(|known| known.allocations.keys()).map(|alloc| (id, *alloc)));
        let openings = known.and_then(|known| known.stated()).into_iter().flat_map(|header| &header.port_openings);
        self.stale.extend(openings.map(|opening| Subject::Service(opening.service.clone())));
        self.stale.extend([Subject::Node(id), Subject::Addresses, Subject::Ports, Subject::Networks, Subject::Data]);
        self.stale.insert(Subject::Agents);
    }

    /// Marks all nodes if the sites have changed, because one node's header can rename the site of others.
    fn mark_sites(&mut self, node: &Node) {
        let view = node.view();
        if self.sites != *view.sites() {
            self.sites = view.sites().clone();
            self.stale.extend(view.nodes().keys().copied().map(Subject::Node));
        }
    }

    fn mark_service(&mut self, node: &Node, service: &ServiceKey) {
        self.stale_allocations.extend(node.view().of_service(service).map(|(at, id, _)| (at, id)));
        self.stale.insert(Subject::Service(service.clone()));
    }

    /// Rebuilds some stale rows. Returns true if more are left.
    pub fn step(&mut self, node: &Node, wall: Wall) -> bool {
        if !self.stale_allocations.is_empty() {
            self.refresh_allocations(node);
        } else if let Some(subject) = self.stale.pop_first() {
            let entries = match &subject {
                Subject::Node(id) => node_entries(node, *id),
                Subject::Service(service) => self.refresh_service(node, service, wall),
                Subject::Stack(stack) => self.stack_entries(node, stack),
                Subject::Conflicts => problems::of_conflicts(node).into_iter().map(problem_entry).collect(),
                Subject::Agents => problems::agents::of_agents(node).into_iter().map(problem_entry).collect(),
                Subject::Ports => super::port_problems(node).into_iter().map(problem_entry).collect(),
                Subject::Addresses => {
                    problems::addresses::of_addresses(node.view()).into_iter().map(problem_entry).collect()
                }
                Subject::Data => problems::of_data(node).map(problem_entry).collect(),
                Subject::Targets => super::notify::failing_targets(node).into_iter().map(problem_entry).collect(),
                Subject::Backups => super::backups::problems(node, wall).into_iter().map(problem_entry).collect(),
                Subject::Routes => super::routes::problems(node, wall).into_iter().map(problem_entry).collect(),
                Subject::Networks => super::network_problems(node).into_iter().map(problem_entry).collect(),
            };
            self.replace(subject, entries);
        }
        !(self.stale_allocations.is_empty() && self.stale.is_empty())
    }

    fn refresh_allocations(&mut self, node: &Node) {
        let view = node.view();
        for _ in 0..ALLOCATIONS_PER_STEP {
            let Some((at, id)) = self.stale_allocations.pop_first() else { return };
            self.stale.insert(Subject::Node(at));
            let Some(alloc) = view.allocation(at, id) else {
                if let Some((_, replica)) = self.allocations.remove(&id) {
                    self.tables.delete(Topic::Allocations, &id.to_string());
                    self.stale.insert(Subject::Service(replica.service));
                }
                continue;
            };
            let service = &alloc.replica.service;
            self.allocations.entry(id).or_insert_with(|| (at, alloc.replica.clone()));
            self.stale.insert(Subject::Service(service.clone()));
            // `refresh_service` builds the rows of leaving allocations, because they depend on the other replicas.
            if !view.is_leaving(at, alloc) || !view.services().contains_key(service) {
                self.put_allocation(&allocation_row(node, at, id, alloc, None));
            }
        }
    }

    /// Builds the rows of a service, of its rollout and problems, and of its replicas that have no allocation.
    fn refresh_service(&mut self, node: &Node, key: &ServiceKey, wall: Wall) -> Vec<Entry> {
        self.stale.insert(Subject::Stack(key.stack.clone()));
        let Some(current) = node.view().services().get(key) else {
            self.counts.remove(key);
            self.unsettled.remove(key);
            self.held_back.remove(key);
            return Vec::new();
        };
        self.counts.insert(key.clone(), count_replicas(node, core::iter::once((key, current))));
        let wait = miss::waits(node, [(key, current)]).remove(key).unwrap_or_default();
        let service = service_row(node, key, current, wait);
        let rollout = rollouts::row(node, key, current);
        let waiting = waiting_replicas(node, [(key, current)]);
        let problems = problems::of_service(node, key, current, &waiting, &rollout, wall);
        let has_dependent_rows = self.refresh_dependent_allocations(node, key);
        let is_at_rest =
            matches!(service.state(), Some(ServiceState::Ready | ServiceState::Complete)) && service.waiting.is_empty();
        if is_at_rest && problems.is_empty() && !has_dependent_rows {
            self.unsettled.remove(key);
        } else {
            self.unsettled.insert(key.clone());
        }
        let name = &service.service;
        let mut entries = Vec::from([entry(Topic::Services, name, &service), entry(Topic::Rollouts, name, &rollout)]);
        entries.extend(problems.into_iter().map(problem_entry));
        entries.extend(finished_rows(node, key).map(|(_, row)| entry(Topic::Allocations, &row.id, &row)));
        let waiting = waiting.iter().map(|waiting| waiting_row(node, waiting));
        entries.extend(waiting.map(|row| entry(Topic::Allocations, &row.replica, &row)));
        entries
    }

    /// Rebuilds the rows of a service's allocations whose detail depends on other replicas: the leaving ones,
    /// or all rows while the service waits for a dependency. Returns true if there are any.
    fn refresh_dependent_allocations(&mut self, node: &Node, key: &ServiceKey) -> bool {
        let view = node.view();
        let is_held_back = view.unmet_dependency(key).is_some();
        let was_held_back = if is_held_back { !self.held_back.insert(key.clone()) } else { self.held_back.remove(key) };
        let is_dependent = |at, alloc| is_held_back || was_held_back || view.is_leaving(at, alloc);
        let dependent: Vec<_> = view.of_service(key).filter(|(at, _, alloc)| is_dependent(*at, alloc)).collect();
        if dependent.is_empty() {
            return false;
        }
        let mut leaving = miss::leaving(node, Some(key));
        for (at, id, alloc) in dependent {
            self.allocations.entry(id).or_insert_with(|| (at, alloc.replica.clone()));
            self.put_allocation(&allocation_row(node, at, id, alloc, leaving.remove(&(at, id))));
        }
        true
    }

    fn put_allocation(&mut self, row: &AllocationRow) {
        let (topic, key, text) = entry(Topic::Allocations, &row.id, row);
        self.tables.put(topic, &key, &text);
    }

    fn stack_entries(&self, node: &Node, stack: &StackName) -> Vec<Entry> {
        let counts = node.view().services_of(stack).filter_map(|(service, _)| self.counts.get(service));
        let (wanted, ready) = counts.fold((0, 0), |sum, count| (sum.0 + count.0, sum.1 + count.1));
        let row = stack_row(node, stack, wanted, ready).map(|row| entry(Topic::Stacks, &row.stack, &row));
        row.into_iter().chain(problems::of_stack(node, stack).map(problem_entry)).collect()
    }

    /// Makes `entries` the rows of a subject, and deletes its other rows.
    fn replace(&mut self, subject: Subject, entries: Vec<Entry>) {
        let mut keys = BTreeSet::new();
        for (topic, key, row) in entries {
            self.tables.put(topic, &key, &row);
            keys.insert((topic, key));
        }
        for (topic, key) in self.keys.remove(&subject).unwrap_or_default().difference(&keys) {
            // If a finished slot's allocation record arrives later, the allocation takes over the slot's row.
            let has_passed = *topic == Topic::Allocations
                && AllocId::parse(key).is_some_and(|id| self.allocations.contains_key(&id));
            if !has_passed {
                self.tables.delete(*topic, key);
            }
        }
        if !keys.is_empty() {
            self.keys.insert(subject, keys);
        }
    }
}

fn node_entries(node: &Node, id: NodeId) -> Vec<Entry> {
    let row = node_row(node, id).map(|row| entry(Topic::Nodes, &row.id, &row));
    let problems = problems::of_node(node, id).into_iter().chain(problems::hosts::of_host(node, id));
    row.into_iter().chain(problems.map(problem_entry)).collect()
}
