//! Record transport: links and their queues, the broadcast tree, riders on packets, and the cache of recent records.
//!
//! For speed, a new record is pushed down the tree at once, and small urgent records are piggybacked on packets to
//! members without a link. For reliability, peers with different root hashes run a walk, which the engine schedules.
//! This module neither merges records nor makes membership decisions.

pub(crate) mod fresh;
pub(crate) mod links;
pub(crate) mod rate_limit;
pub(crate) mod riders;
pub(crate) mod tree;
