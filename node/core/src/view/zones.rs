//! Lets sites stand in for zones in a cluster in which no node has the label `zone`.
//!
//! A site never becomes a label. Constraints and required rules read only labels, so a site that is learnt or renamed
//! cannot misplace a replica.

use alloc::collections::BTreeMap;
use core::net::IpAddr;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::id::NodeId;

use super::{Site, View};

impl View {
    /// The site that counts as a node's zone when voters and replicas are spread. None once any node has the label.
    pub(crate) fn default_zone(&self, node: NodeId) -> Option<Site> {
        if self.zoned_nodes > 0 { None } else { self.sites.of(node) }
    }

    /// The names of all nodes' default zones, for placement.
    pub(super) fn default_zones(&self) -> BTreeMap<NodeId, IpAddr> {
        self.sites.iter().filter_map(|(node, _)| Some((node, self.default_zone(node)?.0))).collect_map()
    }
}
