//! Floating addresses: which nodes may own one, in which order, and when a node takes or releases it.
//!
//! [`FloatingPlan`] is one node's view of one address, derived from the map. An [`Election`] follows that plan and the
//! frames on the wire. `docs/src/design/floating-addresses.md` has the rules and their reasons.

mod election;
mod hook;
mod routed;
#[cfg(test)]
mod tests;
mod wire;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};

use dunlin_gossip::hash::{hash64, mix};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{FloatingAddress, InterfaceAddress, NodeIngress};
use dunlin_gossip::time::Duration;
pub use election::{Change, Effect, Election, Input, ReleaseReason, TakeReason};
pub use hook::HookSchedule;
pub use wire::{Frame, FrameKind};

use crate::map::NetworkMap;

/// The most floating addresses of a cluster. Each costs about 60 small frames a second.
pub const MAX_ADDRESSES: usize = 16;
/// The lifetime of the address on its owner's interface. It ends an address whose agent does not come back.
pub const LIFETIME: Duration = Duration::from_secs(30);

/// A MAC address.
pub type Mac = [u8; 6];

/// The facts that decide who owns the floating addresses, besides who may own them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Ownership {
    /// The options of each address.
    pub addresses: BTreeMap<IpAddr, FloatingAddress>,
    /// The drained nodes. Empty if the cluster has no floating address.
    pub drained: BTreeSet<NodeId>,
    /// The nodes whose headers say that they hold a routed address. For other addresses the wire says it.
    pub routed_owners: BTreeSet<(IpAddr, NodeId)>,
    /// The entries of `routed_owners` whose hook is pending or fails.
    pub unconfirmed: BTreeSet<(IpAddr, NodeId)>,
}

/// The interface on which a host would hold an address that is not routed. A wired one is preferred.
#[must_use]
pub fn interface_for(address: IpAddr, host: &NodeIngress) -> Option<&InterfaceAddress> {
    let on_link = host.addresses.iter().filter(|it| it.hardware.is_some() && it.is_on_link(address));
    on_link.min_by_key(|interface| interface.is_wireless)
}

/// A node that may own an address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Candidate {
    /// The node.
    pub node: NodeId,
    /// Its interface on the address's subnet. `None` for a routed address.
    pub interface: Option<InterfaceAddress>,
    /// True if the node is drained.
    pub is_drained: bool,
    /// True if the node is down.
    pub is_down: bool,
    /// True if its host does not answer through the tunnel.
    pub is_silent: bool,
    /// True if the address is routed, and the node's header says that it holds it.
    pub is_stated_owner: bool,
    /// True if it is a stated owner, and its hook is pending or fails.
    pub is_unconfirmed: bool,
}

impl Candidate {
    fn is_wireless(&self) -> bool {
        self.interface.is_some_and(|interface| interface.is_wireless)
    }
}

/// A node's place in the order of an address; the lowest is first. It does not depend on who is up or drained, so two
/// nodes agree on it during a partition too.
fn precedence(address: IpAddr, node: NodeId, is_wireless: bool) -> (bool, u64, NodeId) {
    (is_wireless, mix(hash64(address.to_string().as_bytes()), hash64(&node.0)), node)
}

/// The nodes that may own an address, in the order in which they take it: live before down, undrained before drained,
/// wired before wireless, and then by hash.
#[must_use]
pub fn candidates(map: &NetworkMap, address: IpAddr) -> Vec<Candidate> {
    let ownership = &map.ingress.ownership;
    let is_routed = ownership.addresses.get(&address).is_some_and(|options| options.is_routed);
    let candidate = |node: &NodeId| {
        let host = map.hosts.get(node)?;
        let interface = if is_routed { None } else { Some(*interface_for(address, map.ingress.hosts.get(node)?)?) };
        Some(Candidate {
            node: *node,
            interface,
            is_drained: ownership.drained.contains(node),
            is_down: host.is_down,
            is_silent: host.is_silent,
            is_stated_owner: ownership.routed_owners.contains(&(address, *node)),
            is_unconfirmed: ownership.unconfirmed.contains(&(address, *node)),
        })
    };
    let mut all: Vec<Candidate> =
        map.ingress.floating.get(&address).into_iter().flatten().filter_map(candidate).collect();
    all.sort_by_cached_key(|it| (it.is_down, it.is_drained, precedence(address, it.node, it.is_wireless())));
    all
}

/// The node behind a MAC address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Station {
    node: NodeId,
    is_wireless: bool,
    pool_address: Option<Ipv4Addr>,
}

/// One candidate's view of a floating address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FloatingPlan {
    /// The address.
    pub address: IpAddr,
    /// This node.
    pub me: Candidate,
    /// The program to run when this node becomes the owner.
    pub hook: Option<String>,
    /// True if this host's firewall translates the address. The host does not take it before.
    pub is_translated: bool,
    /// True if this host's firewall is out of date.
    pub has_stale_rules: bool,
    /// All candidates in their order, this node included.
    candidates: Vec<Candidate>,
    /// All interfaces of all nodes. Linux answers ARP for an address on each of them.
    stations: Arc<BTreeMap<Mac, Station>>,
    /// True if the cluster has other hosts, and this host's tunnel reaches none of them.
    is_isolated: bool,
}

impl FloatingPlan {
    /// The plans for the addresses that node `me` may own, on a host whose firewall has applied the map.
    #[must_use]
    pub fn all(map: &NetworkMap, me: NodeId) -> Vec<Self> {
        let addresses = &map.ingress.ownership.addresses;
        if addresses.is_empty() {
            return Vec::new();
        }
        let stations = Arc::new(list_stations(map));
        let mut others = map.hosts.iter().filter(|(node, host)| **node != me && host.tunnel.is_some()).peekable();
        let is_isolated = others.peek().is_some() && others.all(|(_, host)| host.is_silent);
        let plan = |(address, options): (&IpAddr, &FloatingAddress)| {
            let candidates = candidates(map, *address);
            Some(Self {
                address: *address,
                me: candidates.iter().find(|candidate| candidate.node == me)?.clone(),
                hook: options.hook.clone(),
                is_translated: true,
                has_stale_rules: false,
                candidates,
                stations: Arc::clone(&stations),
                is_isolated,
            })
        };
        addresses.iter().filter_map(plan).collect()
    }

    /// True if another node could take the address.
    #[must_use]
    pub fn has_successor(&self) -> bool {
        self.others().any(|other| !other.is_down && !other.is_drained)
    }

    fn others(&self) -> impl Iterator<Item = &Candidate> {
        self.candidates.iter().filter(|candidate| candidate.node != self.me.node)
    }

    /// How many candidates are not down.
    fn count_live(&self) -> usize {
        self.candidates.iter().filter(|candidate| !candidate.is_down).count()
    }

    /// How many candidates come before this node. The present `owner` does not count.
    fn rank(&self, owner: Option<NodeId>) -> u32 {
        let before = self.candidates.iter().take_while(|candidate| candidate.node != self.me.node);
        u32::try_from(before.filter(|candidate| Some(candidate.node) != owner).count()).unwrap_or(u32::MAX)
    }
}

fn list_stations(map: &NetworkMap) -> BTreeMap<Mac, Station> {
    let mut stations = BTreeMap::new();
    for (node, ingress) in &map.ingress.hosts {
        let pool_address = map.hosts.get(node).and_then(|host| host.pool_address());
        for interface in &ingress.addresses {
            let station = Station { node: *node, is_wireless: interface.is_wireless, pool_address };
            stations.extend(interface.hardware.map(|mac| (mac, station)));
        }
    }
    stations
}
