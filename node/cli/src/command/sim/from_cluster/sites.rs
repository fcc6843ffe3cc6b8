//! Turns the sites of the running cluster into the `sites` of a scenario.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use dunlin_api::{NodeRow, RoundTripsRow};
use dunlin_core::query::ExportedNode;
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::model::is_public;
use dunlin_sim::scenario::SiteKind;

use super::{source, table};

/// A site's name and the kind of its hosts. A real site with hosts of several kinds becomes several simulated ones.
/// The nodes whose site is unknown share the empty name.
type Site = (String, SiteKind);

/// The sites of the simulated hosts. There are none for a cluster at one site.
#[derive(Default)]
pub(super) struct Sites {
    /// The numbers of each site's hosts.
    hosts: BTreeMap<Site, Vec<usize>>,
    by_node: BTreeMap<String, Site>,
    /// Measured one-way latencies between sites in microseconds, sorted ascending.
    times: Vec<u64>,
}

impl Sites {
    /// Groups the simulated `nodes` by the sites that their `rows` show.
    pub(super) fn new(nodes: &[ExportedNode], rows: &[NodeRow]) -> Self {
        // A reinstalled host has the name of a node that is down.
        let live = rows.iter().filter(|row| matches!(row.state(), Some(MemberState::Alive | MemberState::Suspect)));
        let known: BTreeMap<&str, Site> =
            live.map(|row| (row.name.as_str(), (row.site.clone(), find_kind(row)))).collect();

        let mut sites = Self::default();
        for (number, node) in nodes.iter().enumerate() {
            let site = known.get(node.name.as_str()).cloned().unwrap_or_else(|| (String::new(), SiteKind::Nat));
            sites.hosts.entry(site.clone()).or_default().push(number);
            sites.by_node.insert(node.name.clone(), site);
        }
        if sites.hosts.len() > 1 { sites } else { Self::default() }
    }

    /// True if the simulated sites could not reach each other. The real ones may use a router's forwarded port.
    pub(super) fn lacks_relay(&self) -> bool {
        !self.hosts.is_empty() && self.hosts.keys().all(|(_, kind)| *kind == SiteKind::Nat)
    }

    /// Takes the round trips between sites out of `trips`, so that they do not count as delays inside a site.
    pub(super) fn take_trips(&mut self, trips: &mut [RoundTripsRow]) {
        for row in trips {
            let Some(own) = self.by_node.get(&row.node) else { continue };
            row.rtt_us.retain(|peer, rtt| {
                let Some(other) = self.by_node.get(peer).filter(|other| *other != own) else { return true };
                // A trip between two NATs includes the relay, which the simulator adds by itself.
                if own.1 != SiteKind::Nat || other.1 != SiteKind::Nat {
                    self.times.push((*rtt / 2).max(1));
                }
                false
            });
        }
        self.times.sort_unstable();
    }

    /// Generates the key `sites`, or nothing.
    pub(super) fn text(&self) -> String {
        if self.hosts.is_empty() {
            return String::new();
        }
        let latency = table(&self.times, "wan");
        let mut text = format!("sites:\n  latency: {latency}   # between sites: {}\n  list:\n", source(&self.times));
        for ((name, kind), hosts) in &self.hosts {
            let name = if name.is_empty() { "site unknown" } else { name.as_str() };
            text.push_str(&format!("    - {{kind: {}, hosts: {hosts:?}}}   # {name}\n", kind.word()));
        }
        text
    }
}

fn find_kind(row: &NodeRow) -> SiteKind {
    if !row.entry {
        SiteKind::Nat
    } else if row.address.parse::<SocketAddr>().is_ok_and(|address| is_public(address.ip())) {
        SiteKind::Public
    } else {
        SiteKind::Cloud
    }
}
