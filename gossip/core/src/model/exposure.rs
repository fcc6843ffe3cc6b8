//! How nodes at other sites see a node: the part of its header from which sites and entries follow.

use alloc::vec::Vec;
use core::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::{NodeHeader, is_public};
use crate::id::NodeId;

/// The facts that a node has learnt from its peers about its place in the network. The default value has none, as in a
/// cluster on one LAN.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Exposure {
    /// The public address from which its packets reach other sites, if the node advertises a private one.
    pub outside: Option<IpAddr>,
    /// True if a node at another site has sent to `outside` from a fresh port, and has reached this node.
    pub is_reached: bool,
    /// A member that it reaches directly at a private address. Only a node with an outside address names one.
    pub neighbour: Option<NodeId>,
}

impl NodeHeader {
    /// The public address that the node advertises. An address that can lead nowhere, as in an empty header, is none.
    #[must_use]
    pub fn advertised_public_address(&self) -> Option<IpAddr> {
        Some(self.service_address).filter(|address| is_public(*address) && !address.is_unspecified())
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
        Some(SocketAddr::new(self.exposure.outside?, self.addresses.first()?.port()))
    }

    /// The addresses at which peers try the agent's port, best first. The reached address is no part of `addresses`,
    /// because a change of those within one boot is the sign of a duplicate node.
    #[must_use]
    pub fn list_dial_addresses(&self) -> Vec<SocketAddr> {
        self.addresses.iter().copied().chain(self.reached_address()).collect()
    }
}
