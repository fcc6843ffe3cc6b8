//! The service network as data: addresses, reachability, and DNS names per client.
//!
//! A node's core builds a [`NetworkMap`] from the replicated state. Nodes with the same state build the same map. Two
//! pure functions read it: [`HostPlan::new`] computes what one host's tunnel and firewall must do, and [`NetworkNames`]
//! answers DNS queries depending on the client. The agent applies the plan to the kernel; the simulator sends packets
//! through it.
#![cfg_attr(not(test), no_std)]
#![forbid(unsafe_code)]

extern crate alloc;

mod address_book;
mod claims;
pub mod floating;
pub mod http;
mod ingress;
mod map;
mod names;
mod plan;
mod pools;
mod reachability;
#[cfg(test)]
mod tests;

pub use address_book::{ADDRESS_REST, AddressBook};
pub use claims::{AddressTable, SubnetTable, merge_claims};
pub use ingress::{
    IngressMap, IngressPlan, Listener, OpenPort, PortSurvey, Publication, VXLAN_PORT, is_behind_nat,
    list_mapped_addresses,
};
pub use map::{Host, Location, Membership, NetworkMap, Pools, PortAlias, Readiness, Replica, Service, gateway};
pub use names::NetworkNames;
pub use plan::{Backends, HostPlan, Network, Peer};
pub use pools::{PoolError, overlapping_route, subnet_of, winning_choice};
pub use reachability::{PROBE_PORT, PROBE_TIMEOUT, Reachability};
