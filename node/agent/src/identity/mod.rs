//! This node's identity: its data directory, joining, certificates, and the detection of a duplicate node.

pub(crate) mod certificates;
pub(crate) mod duplicate_node;
pub(crate) mod join;
pub(crate) mod lan;
pub mod lock;
pub(crate) mod seeds;
pub mod setup;
