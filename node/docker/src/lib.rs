//! The cluster as a read-only Docker socket: what each client sees, as the documents and events of Docker's API.
//!
//! 1. A [`Listing`] takes the running containers from a node's view, and decides which client sees which.
//! 2. The [`Inventory`] asks each container's host once for the [`Details`] that only its engine knows.
//! 3. Both make a [`Catalog`] for each client. A socket answers from its own catalog alone.
//! 4. A [`Route`] names the answer to a request. [`Events`] are the difference between two catalogs.
//!
//! Documents are built from a list of allowed fields, never by editing an engine's. So they hold no arguments, no
//! mounts, and only those variables that reverse proxies read.
#![cfg_attr(not(test), no_std)]
#![forbid(unsafe_code)]

extern crate alloc;

mod catalog;
mod container;
mod details;
mod events;
mod filters;
mod inventory;
mod listing;
mod route;
#[cfg(test)]
mod tests;

pub use catalog::Catalog;
pub use container::Container;
pub use details::Details;
pub use events::Events;
pub use inventory::{Inventory, Question};
pub use listing::Listing;
pub use route::{API_VERSION, Output, Refusal, Route, version};
