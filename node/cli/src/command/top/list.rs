//! A list of one topic: which rows it has, in which order, and which one is selected.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use dunlin_api::{AllocationRow, NodeRow, Topic};
use dunlin_core::query::{RolloutState, SubjectKind};
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::model::Phase;

use super::cluster::{Cluster, Key, Resource, Subject, Target};
use super::columns;
use super::text::{Clock, Filter, percent};
use crate::render::table::or_empty;

/// The rows that a list shows: a topic of the stream of changes, or the volumes, which are polled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Tab {
    Problems,
    Stacks,
    Services,
    Allocations,
    Nodes,
    Rollouts,
    Events,
    Volumes,
}

impl From<Topic> for Tab {
    fn from(topic: Topic) -> Self {
        match topic {
            Topic::Problems => Self::Problems,
            Topic::Stacks => Self::Stacks,
            Topic::Services => Self::Services,
            Topic::Allocations => Self::Allocations,
            Topic::Nodes => Self::Nodes,
            Topic::Rollouts => Self::Rollouts,
            Topic::Events => Self::Events,
        }
    }
}

/// The lists in the order of their tabs, each with its name and with the short names that `:` accepts too.
pub(super) const TABS: [(Tab, &str, &[&str]); 8] = [
    (Tab::Problems, "problems", &[]),
    (Tab::Stacks, "stacks", &["ns"]),
    (Tab::Services, "services", &["svc", "deploy"]),
    (Tab::Allocations, "replicas", &["ps", "po", "pods", "allocations"]),
    (Tab::Nodes, "nodes", &["zones"]),
    (Tab::Rollouts, "rollouts", &[]),
    (Tab::Events, "events", &[]),
    (Tab::Volumes, "volumes", &["pv", "pvc"]),
];

/// The position of a topic in [`TABS`].
pub(super) fn tab_of(topic: Tab) -> usize {
    TABS.iter().position(|(tab, ..)| *tab == topic).unwrap_or(0)
}

/// A line of a list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Item {
    Row(Key),
    /// The totals of a zone, above its nodes.
    Zone(Key),
}

/// The sort order of replicas and nodes. Numbers sort from the largest, and ages from the youngest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Order {
    Name,
    Cpu,
    Memory,
    Restarts,
    Age,
}

pub(super) struct ListView {
    pub(super) topic: Tab,
    pub(super) scope: Subject,
    pub(super) filter: Filter,
    pub(super) order: Order,
    pub(super) items: Vec<Item>,
    /// True if `items` has to be computed again.
    pub(super) is_stale: bool,
    pub(super) cursor: usize,
    /// The index of the first visible item.
    pub(super) offset: usize,
}

impl ListView {
    pub(super) fn new(topic: Tab, scope: Subject) -> Self {
        let filter = Filter::default();
        Self { topic, scope, filter, order: Order::Name, items: Vec::new(), is_stale: true, cursor: 0, offset: 0 }
    }

    /// Brings the items up to date, and scrolls the cursor into a window of `height` rows. The cursor stays on its row,
    /// except at the top, where new and worse rows appear.
    pub(super) fn refresh(&mut self, cluster: &Cluster, now_ms: u64, height: usize) {
        if std::mem::take(&mut self.is_stale) {
            let selected = self.items.get(self.cursor).filter(|_| self.cursor > 0).cloned();
            self.items = self.sorted_items(cluster);
            if !self.filter.is_empty() {
                let clock = Clock::new(now_ms);
                self.items.retain(|item| {
                    let cells = columns::cells(self.topic, item, cluster, &clock);
                    self.filter.matches(cells.iter().map(|cell| cell.text.as_str()))
                });
            }
            let moved_to = selected.and_then(|selected| self.items.iter().position(|item| *item == selected));
            self.cursor = moved_to.unwrap_or(self.cursor);
        }
        self.cursor = self.cursor.min(self.items.len().saturating_sub(1));
        self.offset = self.offset.min(self.items.len().saturating_sub(height)).min(self.cursor);
        self.offset = self.offset.max((self.cursor + 1).saturating_sub(height.max(1)));
    }

    pub(super) fn visible(&self, height: usize) -> impl Iterator<Item = &Item> {
        self.items.iter().skip(self.offset).take(height)
    }

    fn sorted_items(&self, cluster: &Cluster) -> Vec<Item> {
        let covers = |name: &str| self.scope.covers(name, "", "") || self.scope.service() == Some(name);
        let keys: Vec<&Key> = match self.topic {
            Tab::Problems => cluster.problems_of(&self.scope).into_iter().map(|(key, _)| key).collect(),
            Tab::Stacks => cluster.stacks.keys().filter(|key| covers(key)).collect(),
            Tab::Services => cluster.services.keys().filter(|key| covers(key)).collect(),
            Tab::Allocations => self.sorted_allocations(cluster),
            Tab::Nodes => return self.sorted_nodes(cluster),
            Tab::Rollouts => {
                let mut rows: Vec<_> = cluster.rollouts.iter().filter(|(key, _)| covers(key)).collect();
                rows.sort_by_key(|(_, row)| row.state() == Some(RolloutState::Done));
                rows.into_iter().map(|(key, _)| key).collect()
            }
            Tab::Events => {
                let newest_first = cluster.events.iter().rev();
                let rows = newest_first.filter(|(_, row)| {
                    self.scope.covers(or_empty(&row.service), or_empty(&row.replica), or_empty(&row.node))
                });
                rows.map(|(key, _)| key).collect()
            }
            Tab::Volumes => {
                let rows = cluster.volumes.iter().flatten().filter(|(_, row)| {
                    let mut users = row.mounted_by.iter().map(String::as_str).chain([or_empty(&row.stack)]);
                    users.any(|user| self.scope.covers(user, "", &row.node))
                });
                rows.map(|(key, _)| key).collect()
            }
        };
        keys.into_iter().cloned().map(Item::Row).collect()
    }

    /// Hides allocations that were lost with their node and are replaced, as `dunlin ps` does.
    fn sorted_allocations<'a>(&self, cluster: &'a Cluster) -> Vec<&'a Key> {
        let mut rows = cluster.allocations_of(&self.scope);
        let lost = rows.iter().filter(|(_, row)| row.is_lost());
        let lost: BTreeSet<&str> = lost.map(|(_, row)| row.replica.as_str()).collect();
        let is_replacement = |row: &AllocationRow| {
            (row.ready || row.phase() == Some(Phase::Exited)) && lost.contains(row.replica.as_str())
        };
        let replacements = cluster.allocations.values().filter(|row| is_replacement(row));
        let replaced: BTreeSet<&str> = replacements.map(|row| row.replica.as_str()).collect();
        rows.retain(|(_, row)| !row.is_lost() || !replaced.contains(row.replica.as_str()));
        rows.sort_by_cached_key(|&(_, row)| {
            let amount = match self.order {
                Order::Name => None,
                Order::Cpu => cluster.usage.get(&row.id).map(|usage| usage.cpu_milli),
                Order::Memory => cluster.usage.get(&row.id).map(|usage| usage.memory_bytes),
                Order::Restarts => Some(row.restarts.into()),
                Order::Age => Some(row.since_ms),
            };
            (Reverse(amount), natural_key(&row.replica), row.epoch)
        });
        rows.into_iter().map(|(key, _)| key).collect()
    }

    fn sorted_nodes(&self, cluster: &Cluster) -> Vec<Item> {
        let resource = match self.order {
            Order::Cpu => Some(Resource::Cpu),
            Order::Memory => Some(Resource::Memory),
            Order::Name | Order::Restarts | Order::Age => None,
        };
        let fullness = |node: &NodeRow| cluster.sum_use(&[node], resource?).map(|(used, total)| percent(used, total));
        let mut rows: Vec<_> = cluster.nodes.iter().filter(|(_, node)| self.scope.covers("", "", &node.name)).collect();
        // Nodes without a zone come first, so that they stand under no zone's line.
        rows.sort_by_cached_key(|&(_, node)| {
            (
                node.zone.as_str(),
                node.state() == Some(MemberState::Alive),
                Reverse(fullness(node)),
                natural_key(&node.name),
            )
        });
        let mut items = Vec::new();
        let mut zone = "";
        for (key, node) in rows {
            if node.zone != zone {
                zone = &node.zone;
                items.push(Item::Zone(zone.into()));
            }
            items.push(Item::Row(Key::clone(key)));
        }
        items
    }

    /// The subject of the selected row.
    pub(super) fn target(&self, cluster: &Cluster) -> Option<Target> {
        let key = match self.items.get(self.cursor)? {
            Item::Row(key) => key,
            Item::Zone(name) => return Some(cluster.zone(name).into()),
        };
        Some(match self.topic {
            Tab::Problems => {
                let row = cluster.problems.get(key)?;
                let subject = match row.kind() {
                    Some(SubjectKind::Node) => Subject::Node(row.subject.clone()),
                    Some(SubjectKind::Stack) => Subject::Stack(row.subject.clone()),
                    Some(SubjectKind::Volume) => Subject::of("", "", or_empty(&row.node)),
                    Some(SubjectKind::Service) => Subject::of(&row.subject, or_empty(&row.replica), ""),
                    _ => Subject::Cluster,
                };
                Target {
                    subject,
                    allocation: row.allocation.clone(),
                    node: row.node.clone().unwrap_or_default(),
                    volume: None,
                }
            }
            Tab::Stacks => Subject::Stack(key.to_string()).into(),
            Tab::Services | Tab::Rollouts => Subject::Service(key.to_string()).into(),
            Tab::Allocations => {
                let row = cluster.allocations.get(key)?;
                let allocation = (!row.id.is_empty()).then(|| row.id.clone());
                Target {
                    subject: Subject::of(&row.service, &row.replica, ""),
                    allocation,
                    node: row.node.clone(),
                    volume: None,
                }
            }
            Tab::Volumes => {
                let row = cluster.volumes.as_ref()?.get(key)?;
                Target { volume: Some(row.volume.clone()), ..Subject::Node(row.node.clone()).into() }
            }
            Tab::Nodes => Subject::Node(cluster.nodes.get(key)?.name.clone()).into(),
            Tab::Events => {
                let row = cluster.events.get(key)?;
                let subject = Subject::of(or_empty(&row.service), or_empty(&row.replica), or_empty(&row.node));
                Target { subject, allocation: None, node: row.node.clone().unwrap_or_default(), volume: None }
            }
        })
    }
}

/// A sort key that puts `web.2` before `web.10`.
pub(super) fn natural_key(name: &str) -> (&str, usize, &str) {
    let (stem, number) = name.split_at(name.trim_end_matches(|c: char| c.is_ascii_digit()).len());
    (stem, number.len(), number)
}
