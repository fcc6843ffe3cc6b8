//! This node's identity: its data directory, joining, certificates, and the detection of a duplicate node.

pub(crate) mod certificates;
pub(crate) mod duplicate_node;
pub(crate) mod join;
pub mod join_line;
mod join_retry;
pub(crate) mod lan;
pub mod lock;
pub mod removed;
pub(crate) mod seeds;
pub mod separate;
pub mod setup;
pub(crate) mod standing;
pub mod turned_away;
