//! Decides which replicas this node claims, when, and which it gives up.
//!
//! `Scheduler` reads a snapshot and returns decisions; `engine/claims.rs` carries them out. It decides about this
//! node's claims only. Every other node applies the same rules to its own.
//!
//! | module | question |
//! |---|---|
//! | `scheduler`, `schedule` | Which replicas need a check, and when? |
//! | `judge`, `stand_in`, `entries` | Does an own allocation keep running? |
//! | `round`, `plan`, `preempt` | Is it this node's turn to claim a replica that has no owner? |
//! | `backoff` | How much longer does an overloaded node wait for the claims of others? |
//! | `admission` | Does the claim fit here, and with which ports and devices? |
//! | `holddown`, `isolation` | Is a node too unreliable to take over work? |
//! | `rebalance` | Which replicas does a new node take from fuller ones? |
//! | [`rules`] | The arithmetic that all nodes share. |

pub(crate) mod admission;
mod backoff;
mod entries;
pub(crate) mod holddown;
mod isolation;
pub(crate) mod judge;
#[cfg(test)]
mod oracle;
mod plan;
mod preempt;
pub(crate) mod rebalance;
pub(crate) mod round;
pub mod rules;
mod schedule;
mod scheduler;
mod stand_in;
pub(crate) mod takeover_room;
mod waits;

pub(crate) use scheduler::Scheduler;
