//! Searches for failing runs: `swarm` and `stacks` generate scenarios, [`shrink`] reduces one, and a [`story`] keeps it
//! as a test.

pub mod shrink;
pub(crate) mod stacks;
pub mod story;
pub(crate) mod swarm;
