//! Chooses the name servers of this node's containers in the service network.

use std::collections::BTreeSet;
use std::net::IpAddr;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::AllocId;
use dunlin_network::{Location, NetworkMap};

/// The name servers inside the container pool, and the containers that ask them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct PoolServers {
    /// This host's pool address; none if its server cannot listen there.
    pub(super) here: Option<IpAddr>,
    /// Another host's pool address. A query reaches it through the tunnel, with the container's own source address.
    pub(super) elsewhere: Option<IpAddr>,
    /// This node's containers that have an address in the pool.
    pub(super) attached: BTreeSet<AllocId>,
    /// This node's containers that have no address in the pool.
    pub(super) outside: BTreeSet<AllocId>,
}

impl PoolServers {
    /// Chooses the servers for a new map. The second server changes only if its host is down and another is up.
    pub(super) fn next(&self, map: &NetworkMap, me: NodeId, here: Option<IpAddr>) -> Self {
        // Each node starts the search after its own id, which spreads the load.
        let ring = map.hosts.range(me..).chain(map.hosts.range(..me)).filter(|(node, _)| **node != me);
        let up = ring.filter(|(_, host)| !host.is_down).filter_map(|(_, host)| host.pool_address().map(IpAddr::V4));
        let kept = up.clone().find(|address| Some(*address) == self.elsewhere);
        let mut next =
            Self { here, elsewhere: kept.or_else(|| up.clone().next()).or(self.elsewhere), ..Self::default() };
        for replica in map.services.values().flat_map(|service| &service.replicas).filter(|r| r.node == me) {
            match replica.location {
                Location::Container(_) => next.attached.insert(replica.alloc),
                Location::Outside => next.outside.insert(replica.alloc),
                Location::Host => false,
            };
        }
        next
    }

    /// True if the change from `before` to `self` may alter the `resolv.conf` of a running container.
    pub(super) fn changes_files(&self, before: &Self) -> bool {
        (self.here, self.elsewhere) != (before.here, before.elsewhere) || !self.attached.is_disjoint(&before.outside)
    }
}
