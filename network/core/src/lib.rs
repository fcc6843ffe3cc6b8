//! The service network as data: who has which address, who may reach whom, and what a name means to whom.
//!
//! A node's core builds a [`NetworkMap`] from the replicated state. Nodes that know the same build the same map. Two pure
//! functions read it: [`HostPlan::new`] says what one host's tunnel and firewall must do, and [`NetworkNames`] answers DNS
//! questions by who asks. The agent applies the plan to the kernel; the simulator sends packets through it.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod address_book;
mod claims;
mod map;
mod names;
mod plan;
mod pools;

pub use address_book::{ADDRESS_REST, AddressBook};
pub use claims::{AddressTable, SubnetTable, merge_claims};
pub use map::{Host, Location, Membership, NetworkMap, Pools, PortAlias, Readiness, Replica, Service, gateway};
pub use names::{Asker, NetworkNames, Resolved};
pub use plan::{Backends, HostPlan, Network, Peer};
pub use pools::{PoolError, overlapping_route, subnet_of, winning_choice};
