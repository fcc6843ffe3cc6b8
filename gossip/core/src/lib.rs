//! Membership and replicated state: the pure core of dunlin's gossip.
//!
//! [`engine::Gossip`] combines two protocols:
//!
//! - *Membership* is SWIM (Das et al., 2002) with Lifeguard (Dadgar et al., 2018). Each node probes one member per
//!   period, asks other members to probe on its behalf, and piggybacks updates on the same packets.
//! - *State* is a set of records in mergeable registers, stored in a persistent hash trie. Nodes push new records over
//!   links. Peers whose root hashes differ walk their tries to find the difference.
//!
//! Reading order: [`id`], [`time`], [`hlc`], [`model`], [`small_map`], [`paged`], [`wire`], [`state`], `member`,
//! `spread`, [`contract`], [`engine`].
//!
//! This crate must not read a clock, open a socket, spawn, sleep or iterate a map of unspecified order. It draws
//! randomness only from the generator that it was given. `no_std` and clippy enforce this.
#![cfg_attr(not(test), no_std)]
#![forbid(unsafe_code)]

extern crate alloc;

pub mod canary;
pub mod collect;
pub mod contract;
pub mod engine;
pub mod hash;
pub mod hlc;
pub mod id;
pub mod invariant;
pub mod limits;
mod member;
pub mod model;
pub mod paged;
pub mod peak;
pub mod renewal;
pub mod rng;
pub mod small_map;
mod spread;
pub mod state;
#[cfg(test)]
mod tests;
pub mod time;
pub mod trust;
pub mod wire;
mod words;
