//! Polls the measurements that change too often for the stream, but only while they are on screen.

use std::collections::BTreeSet;

use super::{App, Link, MAX_OPEN_REQUESTS, View};
use crate::command::top::cluster::Subject;
use crate::command::top::list::{Item, Order, Tab};
use crate::command::top::page::{Content, PageView};
use crate::command::top::requests::Request;

/// The period at which agents sample the use of CPU and memory, in milliseconds.
const USAGE_INTERVAL_MS: u64 = 15_000;
/// The shortest time between two polls of usage while scrolling brings up other nodes, in milliseconds.
const SCROLL_INTERVAL_MS: u64 = 1_000;
/// The period for the age of news and for the use of hosts, in milliseconds.
const PEERS_INTERVAL_MS: u64 = 5_000;
/// The period for a service's URLs, in milliseconds.
const LOCATIONS_INTERVAL_MS: u64 = 2_000;
/// The period for volumes, in milliseconds. Each request asks all standbys.
const VOLUMES_INTERVAL_MS: u64 = 5_000;
/// The most nodes that the agent accepts in one request for usage.
const MAX_USAGE_NODES: usize = 64;

#[derive(Clone, Copy, Default)]
pub(super) struct Poll {
    /// True while the reply is outstanding.
    pub(super) is_open: bool,
    sent_ms: u64,
}

impl Poll {
    const fn is_due(self, wall_ms: u64, interval_ms: u64) -> bool {
        !self.is_open && wall_ms >= self.sent_ms + interval_ms
    }
}

#[derive(Default)]
pub(super) struct Polls {
    pub(super) usage: Poll,
    pub(super) hosts: Poll,
    pub(super) peers: Poll,
    pub(super) locations: Poll,
    pub(super) volumes: Poll,
    /// The ids of the nodes in the last poll of usage.
    usage_nodes: BTreeSet<String>,
}

impl App {
    pub(super) fn start_due_polls(&mut self) {
        // Half of the requests are left for the user's keys.
        if self.link != Link::Live || self.open_requests >= MAX_OPEN_REQUESTS / 2 {
            return;
        }
        let started = Poll { is_open: true, sent_ms: self.wall_ms };
        if let Some(stack) = self.stack_of_shown_ports() {
            if self.polls.locations.is_due(self.wall_ms, LOCATIONS_INTERVAL_MS) {
                self.polls.locations = started;
                self.send(Request::Locations(stack));
            }
        } else if matches!(&self.view, View::List(list) if list.topic == Tab::Volumes) {
            if self.polls.volumes.is_due(self.wall_ms, VOLUMES_INTERVAL_MS) {
                self.polls.volumes = started;
                self.send(Request::Volumes);
            }
        } else if self.shows_nodes() {
            if self.polls.peers.is_due(self.wall_ms, PEERS_INTERVAL_MS) {
                self.polls.peers = started;
                self.send(Request::Peers);
            }
            if self.polls.hosts.is_due(self.wall_ms, PEERS_INTERVAL_MS) {
                let nodes = self.list_shown_hosts();
                if !nodes.is_empty() {
                    self.polls.hosts = started;
                    self.send(Request::Hosts(nodes));
                }
            }
        } else if self.polls.usage.is_due(self.wall_ms, SCROLL_INTERVAL_MS) {
            let nodes = self.usage_nodes();
            let is_old = self.polls.usage.is_due(self.wall_ms, USAGE_INTERVAL_MS);
            if nodes.iter().any(|node| is_old || !self.polls.usage_nodes.contains(*node)) {
                let nodes: BTreeSet<String> = nodes.into_iter().map(str::to_owned).collect();
                self.send(Request::Usage(nodes.iter().cloned().collect()));
                self.polls.usage = started;
                self.polls.usage_nodes = nodes;
            }
        }
    }

    /// The stack of the service whose details are on screen, if that service has ports.
    fn stack_of_shown_ports(&self) -> Option<String> {
        let View::Page(PageView { content: Content::Details { target, .. }, .. }) = &self.view else { return None };
        let Subject::Service(name) = &target.subject else { return None };
        self.cluster.services.get(&**name).filter(|row| !row.ports.is_empty())?;
        Some(name.split_once('/')?.0.to_owned())
    }

    fn shows_nodes(&self) -> bool {
        match &self.view {
            View::List(list) => list.topic == Tab::Nodes,
            View::Page(PageView { content: Content::Details { target, .. }, .. }) => {
                matches!(target.subject, Subject::Node(_))
            }
            View::Page(_) | View::Logs(_) => false,
        }
    }

    /// The ids of the nodes whose hosts the view shows. In a long list, they start at the first row on screen.
    fn list_shown_hosts(&self) -> Vec<String> {
        match &self.view {
            View::List(list) => {
                let first = if self.cluster.nodes.len() > MAX_USAGE_NODES { list.offset } else { 0 };
                let ids = list.items.iter().skip(first).filter_map(|item| match item {
                    Item::Row(id) => Some(id.to_string()),
                    Item::Zone(_) => None,
                });
                ids.take(MAX_USAGE_NODES).collect()
            }
            View::Page(PageView { content: Content::Details { target, .. }, .. }) => {
                self.cluster.node_named(&target.node).map(|node| node.id.clone()).into_iter().collect()
            }
            View::Page(_) | View::Logs(_) => Vec::new(),
        }
    }

    /// The ids of the nodes whose usage the view shows. A list that is sorted by usage also needs the rows off screen.
    fn usage_nodes(&self) -> BTreeSet<&str> {
        let mut nodes = BTreeSet::new();
        let mut add = |key: &str| {
            let row = self.cluster.allocations.get(key).filter(|row| !row.node_id.is_empty() && !row.is_lost());
            nodes.extend(row.map(|row| row.node_id.as_str()));
            nodes.len() < MAX_USAGE_NODES
        };
        match &self.view {
            View::List(list) if list.topic == Tab::Allocations => {
                let is_by_usage = matches!(list.order, Order::Cpu | Order::Memory);
                // Ten rows per node find the nodes of a list without a walk through all of a long one.
                let (first, rows) =
                    if is_by_usage { (0, 10 * MAX_USAGE_NODES) } else { (list.offset, self.body_height()) };
                for item in list.items.iter().skip(first).take(rows) {
                    if let Item::Row(key) = item
                        && !add(key)
                    {
                        break;
                    }
                }
            }
            View::Page(PageView { content: Content::Details { target, .. }, .. }) => {
                add(target.allocation.as_deref().unwrap_or_default());
            }
            View::List(_) | View::Page(_) | View::Logs(_) => {}
        }
        nodes
    }
}
