//! How nodes at other sites see a node: the part of its header from which sites and entries follow.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::{NodeHeader, is_public};
use crate::id::NodeId;

/// The facts that a node has learnt from its peers about its place in the network. The default value has none, as in a
/// cluster on one LAN.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Exposure {
    /// The public address from which its packets reach other sites, unless it advertises a public IPv4 address.
    pub outside: Option<IpAddr>,
    /// True if a node at another site has sent to `outside` from a fresh port, and has reached this node.
    pub is_reached: bool,
    /// A member that it reaches directly in its own network. Only a node with an outside address names one.
    pub neighbour: Option<NodeId>,
}

/// The facts about the addresses at which visitors may reach a node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PublicAddresses {
    /// The public addresses with which its host reaches the internet: at most one of each IP family.
    pub on_card: Vec<IpAddr>,
    /// The outcome of its peers' visits at each address. An address that no peer has tried is absent.
    pub visits: BTreeMap<IpAddr, Visit>,
}

/// The outcome of a peer's request for the token of a node's proxy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Visit {
    /// The peer has got the token at each port that routes need.
    Passed,
    /// The peer has not got it at this TCP port.
    Failed(u16, VisitFault),
}

/// Why a peer has not got the token of a node's proxy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum VisitFault {
    /// Nothing has answered, or the connection was refused.
    Closed,
    /// Another program has answered.
    OtherServer,
    /// The proxy of another node has answered.
    OtherNode,
}

/// The length of the prefix that providers give one home or office (RFC 6177).
const SITE_PREFIX: u32 = 56;

impl NodeHeader {
    /// The public IPv4 address that the node advertises. An address that can lead nowhere, as in an empty header, is
    /// none. Neither is an IPv6 address: each host of a home has a global one, behind a router that admits nobody.
    #[must_use]
    pub fn advertised_public_address(&self) -> Option<IpAddr> {
        Some(self.service_address)
            .filter(|address| address.is_ipv4() && is_public(*address) && !address.is_unspecified())
    }

    /// True for a global IPv6 address that has the same site prefix as an address of the node's host.
    #[must_use]
    pub fn shares_ipv6_prefix(&self, address: IpAddr) -> bool {
        let prefix_of = |address: IpAddr| match address {
            IpAddr::V6(global) if is_public(address) => Some(global.to_bits() >> (128 - SITE_PREFIX)),
            IpAddr::V4(_) | IpAddr::V6(_) => None,
        };
        let Some(prefix) = prefix_of(address) else { return false };
        let mut own =
            self.public_addresses.on_card.iter().chain(&self.host_addresses.all).chain([&self.service_address]);
        own.any(|own| prefix_of(*own) == Some(prefix))
    }

    /// The address under which other sites see the node: the public one that it advertises, or that of its NAT.
    #[must_use]
    pub fn outside_address(&self) -> Option<IpAddr> {
        self.advertised_public_address().or(self.exposure.outside)
    }

    /// The agent's port at the address of the node's NAT, if other sites reach it there.
    #[must_use]
    pub fn reached_address(&self) -> Option<SocketAddr> {
        if !self.exposure.is_reached {
            return None;
        }
        let reached = SocketAddr::new(self.exposure.outside?, self.addresses.first()?.port());
        (!self.addresses.contains(&reached)).then_some(reached)
    }

    /// The addresses at which peers try the agent's port, best first. The reached address is no part of `addresses`,
    /// because a change of those within one boot is the sign of a duplicate node.
    #[must_use]
    pub fn list_dial_addresses(&self) -> Vec<SocketAddr> {
        self.addresses.iter().copied().chain(self.reached_address()).collect()
    }
}
