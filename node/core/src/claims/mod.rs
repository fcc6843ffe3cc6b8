//! Decides which replicas this node claims, when, and which it gives up.
//!
//! `mark` and `schedule` track the replicas that need a look, `plan` finds this node's rank for each, and `takeover` claims or
//! releases them. [`rules`] has the arithmetic that all nodes share.

pub(crate) mod due;
pub(crate) mod holddown;
pub(crate) mod isolation;
pub(crate) mod mark;
pub(crate) mod plan;
pub(crate) mod preempt;
pub(crate) mod rebalance;
pub mod rules;
pub(crate) mod schedule;
pub(crate) mod stand_in;
pub(crate) mod takeover;
