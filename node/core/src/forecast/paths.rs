//! Predicts which live nodes would still reach each other without a relay or an uplink.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::id::NodeId;

use crate::data::failover::conditions::has_majority_without;
use crate::data::standby::advice::advise_against_failover;
use crate::view::headers::live_headers;
use crate::view::{Site, Sites, View};

/// Why a loss would partition the nodes that keep running.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Partition {
    /// The last relay is lost.
    Relay,
    /// A site loses its uplink.
    Uplink,
}

impl Partition {
    /// The cause, as the end of a sentence.
    pub(super) const fn cause(self) -> &'static str {
        match self {
            Self::Relay => "without a relay between the sites",
            Self::Uplink => "without the uplink",
        }
    }

    /// The remedy for armed data that would reach no majority of the voters.
    pub(super) fn data_remedy(self, view: &View, volume: &str) -> String {
        let commands = advise_against_failover(view, volume);
        match self {
            Self::Relay => format!("{commands} # or add a second public node"),
            Self::Uplink => format!("{commands} # or add a node at a third site"),
        }
    }
}

/// The live nodes that can pass traffic between two sites which accept no connections.
pub(super) fn list_relays(view: &View) -> impl Iterator<Item = NodeId> {
    let in_network = live_headers(view).filter(|(_, header)| header.network.is_some());
    in_network.map(|(node, _)| node).filter(move |node| view.sites().accepts_peers(*node))
}

/// The paths between the nodes after a loss. The default value connects all nodes, as on one LAN.
#[derive(Debug, Default)]
pub(super) struct Paths {
    sites: Sites,
    /// The sites without an uplink.
    offline: BTreeSet<Site>,
    /// The nodes that reach each other through a relay. Empty if no relay is left.
    relayed: BTreeSet<NodeId>,
    /// Set if the loss itself separates live nodes.
    pub(super) partition: Option<Partition>,
}

impl Paths {
    /// The lost nodes are down in `after`. The nodes of the `offline` sites are still up there.
    pub(super) fn new(view: &View, after: &View, offline: BTreeSet<Site>) -> Self {
        if after.sites().is_empty() {
            return Self::default();
        }

        let mut paths = Self { sites: after.sites().clone(), offline, ..Self::default() };
        let has_relay = list_relays(after).any(|node| !paths.is_offline(node)) || planted(Bug::RelayIgnored);
        if has_relay {
            let in_network = live_headers(view).chain(live_headers(after)).filter(|(_, it)| it.network.is_some());
            paths.relayed = in_network.map(|(node, _)| node).collect();
        }

        if !paths.offline.is_empty() {
            paths.partition = Some(Partition::Uplink);
        } else if !has_relay && list_relays(view).next().is_some() && paths.needs_relay(after) {
            paths.partition = Some(Partition::Relay);
        }
        paths
    }

    /// True if live nodes that accept no connections are at several sites.
    fn needs_relay(&self, after: &View) -> bool {
        let closed = self.sites.iter().filter(|(node, _)| after.is_up(*node) && !self.sites.accepts_peers(*node));
        closed.map(|(_, site)| site).collect::<BTreeSet<Site>>().len() > 1
    }

    /// True if a node's site would have no uplink.
    pub(super) fn is_offline(&self, node: NodeId) -> bool {
        self.sites.of(node).is_some_and(|site| self.offline.contains(&site))
    }

    /// True if two nodes would reach each other, provided that both are up.
    pub(super) fn are_connected(&self, one: NodeId, other: NodeId) -> bool {
        if one == other || !self.sites.are_apart(one, other) {
            return true;
        }
        if self.is_offline(one) || self.is_offline(other) {
            return false;
        }
        self.sites.accepts_peers(one)
            || self.sites.accepts_peers(other)
            || self.relayed.contains(&one) && self.relayed.contains(&other)
    }

    /// True if a node would reach a majority of the voters without the nodes that are `gone`.
    pub(super) fn has_majority(&self, view: &View, voters: &[NodeId], gone: &BTreeSet<NodeId>, node: NodeId) -> bool {
        has_majority_without(view, voters, |voter| gone.contains(&voter) || !self.are_connected(node, voter))
    }
}
