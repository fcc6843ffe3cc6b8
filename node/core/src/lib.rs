//! The node: a state machine without I/O that combines gossip, placement, allocations and DNS names.
//!
//! A deploy goes through these steps:
//!
//! 1. The node checks a [`Request::Deploy`](contract::Request) against the cluster and writes it as one batch of
//!    records.
//! 2. Every node that receives the batch applies it to its [`View`](view::View) and looks for unclaimed replicas.
//! 3. The first node on a replica's ladder ([`dunlin_placement`], [`claims`]) claims the replica if it fits. It writes
//!    the claim to disk, and only then has its driver start the workload.
//! 4. When the workload runs, or passes its health check, the node publishes that in the allocation's record. DNS names
//!    then resolve to it.
//!
//! The modules form four layers, and none imports from a higher one. Lowest first:
//!
//! 1. [`contract`], [`view`] and small helpers such as [`text`].
//! 2. The subsystems, such as [`claims`], [`data`] and [`lease`]. They hold state and rules, and never name [`Node`].
//! 3. `engine`, [`requests`] and `boot`, which connect the subsystems in a [`Node`].
//! 4. [`query`], which builds the rows that users see.
//!
//! Reading order: [`contract`], [`view`], `snapshot`, `engine`, [`claims`], `allocation`, `rollout`,
//! [`requests`], `nodes`, [`jobs`], [`data`], [`lease`], `network`, [`http`], [`notify`], `boot`,
//! `projection`, `forecast`, [`query`].
//!
//! This crate must never read a clock or use a file, a socket or a process. Two nodes that hold the same records must
//! make the same decisions.
#![cfg_attr(not(test), no_std)]
#![forbid(unsafe_code)]

extern crate alloc;

pub mod access;
mod allocation;
pub mod amount;
pub mod autoscale;
mod boot;
pub mod claims;
mod conflicts;
pub mod contract;
mod counts;
pub mod data;
pub mod dates;
mod dns_names;
pub mod docker;
mod engine;
pub mod engines;
mod event_log;
pub mod exposure;
pub mod faults;
mod forecast;
pub mod history;
pub mod host_ports;
pub mod http;
pub mod images;
pub mod jobs;
mod journal;
pub mod lease;
pub mod lenient;
pub mod load;
pub mod log_frames;
pub mod network;
mod nodes;
pub mod notify;
pub mod own_files;
mod poison;
pub mod port_variable;
mod projection;
pub mod public_zone;
pub mod query;
pub mod registries;
pub mod requests;
mod revisions;
mod rollout;
pub mod secrets;
mod snapshot;
pub mod template;
#[cfg(test)]
mod test_node;
#[cfg(test)]
mod tests;
pub mod text;
pub mod validate;
pub mod view;

pub use boot::Base;
pub use counts::Counts;
pub use dunlin_placement::TOGETHER;
pub use engine::{Node, WantedFiles};
pub use forecast::host_paths::NeededPaths;
pub use forecast::images::NeededImages;
pub use forecast::journals::LoneMount;
pub use journal::Touched;
pub use poison::PLANTED_PANIC;
