//! The simulator: virtual time, network, disks, hosts and workloads around the real core of dunlin's nodes.
//!
//! The core is real: the simulator drives [`dunlin_core::Node`], the same type that the agent drives, with its
//! membership, state, placement, allocations and names. Everything behind the core's inputs and outputs is simulated.
//! Trust is not: all hosts are honest and admitted, and keys and seals count only as bytes. Smaller simplifications are
//! noted where they are made. The book's page on the simulator lists the measured differences from real agents.
//!
//! The seed determines a run. All randomness is split from it by purpose, all numbers are integers, every map is
//! ordered, and no real clock is read. Two processes that run the same seed get the same `trace_hash`.
//!
//! Reading order: `world` (start with `queue` and `event`), `shell`, [`scenario`], `operators`, `fault`, `check`,
//! [`search`], `trace`, `report`, [`mod@bench`], [`cli`].
#![forbid(unsafe_code)]

pub mod bench;
mod check;
pub mod cli;
mod fault;
mod operators;
mod report;
mod runner;
pub mod scenario;
pub mod search;
mod shell;
#[cfg(test)]
mod tests;
mod trace;
mod world;

pub use dunlin_core::Counts;
pub use trace::measure::{Quantiles, Sample, Spread};
pub use world::net::Conditions;
pub use world::workload::Behaviour;
