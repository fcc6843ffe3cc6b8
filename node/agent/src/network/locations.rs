//! Tells the transport which peers are at other sites, and where the tunnel reaches them.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use dunlin_core::view::View;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::time::Instant;
use dunlin_network::NetworkMap;
use dunlin_transport::{Net, PeerLocation};

use super::{CHECK_PERIOD, Network};

/// The locations that the transport got last, and when to compare them with the view again.
#[derive(Default)]
pub(super) struct Locations {
    peers: BTreeMap<NodeId, PeerLocation>,
    check_at: Option<Instant>,
}

impl Network {
    /// Passes changed locations to the transport. A node outside the service network does that too, because its
    /// transfers to other sites must yield.
    pub(crate) fn update_locations(&mut self, view: &View, net: &Net, now: Instant) {
        if self.locations.check_at.is_some_and(|at| now < at) {
            return;
        }
        self.locations.check_at = Some(now + CHECK_PERIOD);

        // The tunnel carries only IPv4, which a socket at one IPv6 address cannot send.
        let bound = net.local_addr().ip();
        let applied = if bound.is_ipv4() || bound.is_unspecified() { self.applied_map() } else { None };
        let peers = locate_peers(view, applied.as_deref());
        if peers != self.locations.peers {
            net.set_locations(&peers);
            self.locations.peers = peers;
        }
    }
}

/// The pool addresses come from the view, because the previous agent's tunnel delivers packets before there is a map.
fn locate_peers(view: &View, applied: Option<&NetworkMap>) -> BTreeMap<NodeId, PeerLocation> {
    let mut peers = BTreeMap::new();
    if view.sites().is_empty() {
        return peers;
    }
    let me = view.me();
    let applied_address = |node: NodeId| applied?.hosts.get(&node)?.pool_address();
    for (node, known) in view.nodes().iter().filter(|(node, _)| **node != me) {
        let address = view.pool_address(*node);
        let port = known.stated().and_then(|header| header.addresses.first()).map(SocketAddr::port);
        let location = PeerLocation {
            is_apart: view.sites().are_apart(me, *node),
            pool_address: address.zip(port).map(SocketAddr::from),
            is_routed: applied_address(me).is_some() && applied_address(*node) == address,
        };
        peers.insert(*node, location);
    }
    peers
}
