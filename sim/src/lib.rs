//! The simulator: virtual time, network, disks, hosts and workloads around the real core of dunlin's nodes.
//!
//! What is real: [`dunlin_core::Node`], the very type that the agent drives, with everything inside it (membership, state,
//! placement, allocations, names). What is simulated: everything that the core reaches only through its inputs and outputs.
//! What is absent: trust (all hosts are honest and admitted), keys and seals (only their bytes are counted). Each smaller
//! divergence stands where it is made, and what real agents were measured to do otherwise in the book's page on the simulator.
//!
//! One seed decides a run: all randomness is split from it by purpose, all numbers are integers, no map has an unspecified
//! order, and no clock is read. Two processes that run one seed arrive at one `trace_hash`.
//!
//! Reading order: `world` (begin at `queue`, `event` and `deliver`), [`scenario`], `operators`, `fault`, `check`, [`search`],
//! `trace`, `report`, [`mod@bench`], [`cli`].
#![forbid(unsafe_code)]

pub mod bench;
mod check;
pub mod cli;
mod fault;
mod operators;
mod report;
pub mod scenario;
pub mod search;
mod trace;
mod world;

pub use dunlin_core::Counts;
pub use trace::measure::{Quantiles, Sample, Spread};
pub use world::net::Conditions;
pub use world::workload::Behaviour;
