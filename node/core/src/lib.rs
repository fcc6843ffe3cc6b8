//! The node: one state machine that composes gossip, placement, allocations and names, and does no I/O.
//!
//! The life of a deploy, from write to healthy answer: a [`Request::Deploy`](contract::Request) is checked against the flock
//! and written as one batch of records. Every node that holds the batch puts it in force in its [`View`](view::View) and
//! looks for replicas that nobody claims. A node that comes first on a replica's ladder ([`placement`], [`claims`]) admits it if
//! it fits, puts its claim on disk, and only then tells its driver to start it. When it runs, or its health check passes,
//! the allocation's record says so to everybody, and names point to it.
//!
//! Reading order: [`contract`], [`view`], `snapshot`, `engine`, [`placement`], [`claims`], `allocation`, `rollout`,
//! [`requests`], `nodes`, [`jobs`], [`storage`], [`lease`], `network`, `boot`, `forecast`, [`query`].
//!
//! This crate must never read a clock, touch a file, a socket or a process, or decide by anything that two nodes with the
//! same knowledge could see differently.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod allocation;
pub mod amount;
mod boot;
pub mod claims;
mod conflicts;
pub mod contract;
mod counts;
mod dns_names;
mod engine;
mod event_log;
mod forecast;
pub mod images;
pub mod jobs;
pub mod lease;
mod network;
mod nodes;
pub mod placement;
mod poison;
pub mod query;
pub mod registries;
pub mod requests;
mod rollout;
mod snapshot;
pub mod storage;
#[cfg(test)]
mod test_node;
pub mod text;
pub mod view;

pub use boot::Base;
pub use counts::Counts;
pub use engine::Node;
pub use poison::PLANTED_PANIC;
