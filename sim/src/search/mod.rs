//! Searches for failing runs: `swarm` generates scenarios, [`shrink`] reduces one, and a [`story`] keeps it as a test.

pub mod shrink;
pub mod story;
pub(crate) mod swarm;
