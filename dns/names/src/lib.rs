//! Names: from what the flock runs to DNS records to answers, without I/O.
//!
//! The node's core says what may be answered with ([`NameChange`]); [`Zone`] keeps it and answers questions, twice over: in
//! full ([`Zone::answer`]), and for the commonest questions from packet to packet ([`Zone::quick`]). This crate never judges
//! health, reads a clock or touches a socket.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod answer;
mod change;
mod choice;
mod describe;
mod dotted;
mod export;
mod find;
mod instances;
mod name;
mod near;
mod packed;
mod quick;
mod stacks;
mod table;
mod zone;

pub use answer::{Answer, Data, Record, Wanted};
pub use change::{About, Instance, NameChange, Pending, answered, restate};
pub use choice::Choice;
pub use describe::Standing;
pub use instances::unreadable_label;
pub use name::{Fqdn, address_of_reverse, reverse};
pub use quick::{MAX_PAYLOAD, MIN_PAYLOAD, Quick, SOA_MINIMUM, SOA_TIMERS};
pub use zone::{RESERVED, Zone};

/// How long an instance that no node answers with any more runs on for those who still have its address: the TTL. Older nodes took
/// specifications with longer ones than are waited for.
#[must_use]
pub fn overtime(naming: dunlin_gossip::model::Naming) -> core::time::Duration {
    core::time::Duration::from_secs(naming.ttl.min(dunlin_gossip::model::Naming::MAX_TTL).into())
}

#[cfg(test)]
mod tests;
