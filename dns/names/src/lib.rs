//! The cluster's DNS zone: turns services and nodes into DNS records and answers queries, without I/O.
//!
//! The node core reports which instances may appear in answers ([`NameChange`]). [`Zone`] stores them and has two ways
//! to answer: the full path ([`Zone::answer`]), and a quick path that works directly on packets for the most common
//! queries ([`Zone::quick`]). This crate does not evaluate health, read a clock or use a socket.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod answer;
mod change;
mod describe;
mod dotted;
mod explain;
mod export;
mod find;
mod instances;
mod members;
mod name;
mod near;
mod packed;
mod quick;
mod stacks;
mod table;
mod zone;

pub use answer::{Answer, Data, QueryType, Record};
pub use change::{Instance, NameChange, PendingChanges, ServiceInfo, answerable, replace_instances};
pub use describe::NameStatus;
pub use explain::Explanation;
pub use instances::unreadable_label;
pub use members::{Asker, MemberNames, Resolved};
pub use name::{Fqdn, address_of_reverse, reverse};
pub use quick::{MAX_PAYLOAD, MIN_PAYLOAD, QuickAnswer, SOA_MINIMUM, SOA_TIMERS};
pub use zone::{RESERVED, Zone};

/// How long an instance keeps running after it has left all DNS answers, for clients that cached its address. This is
/// the TTL, capped at `MAX_TTL` because earlier releases have stored longer TTLs.
#[must_use]
pub fn stop_delay(naming: dunlin_gossip::model::DnsPolicy) -> core::time::Duration {
    core::time::Duration::from_secs(naming.ttl.min(dunlin_gossip::model::DnsPolicy::MAX_TTL).into())
}

#[cfg(test)]
mod tests;
