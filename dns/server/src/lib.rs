//! The DNS server of every node. It serves an immutable snapshot of the zone over UDP and TCP.
//!
//! [`DnsServer::apply`] publishes a new snapshot. Each query reads one snapshot and takes no lock. The quick path in
//! [`dunlin_names`] answers common queries directly on packets, `reply` answers all others with hickory's types, and
//! `forward` sends names outside the zone to upstream resolvers. This crate does not decide what a name resolves to.
//! [`dunlin_names::MemberNames`] decides that for members of the service network, and the zone for all other clients.

mod blocking;
mod cache;
mod clients;
mod cookie;
mod decode;
mod forward;
mod limits;
mod listen;
mod lookup;
mod mmsg;
mod network;
mod public;
mod recent;
mod records;
mod refusals;
mod relay;
mod reply;
mod resolver;
mod search;
mod store;
mod tally;
mod tcp;
mod times;
mod udp;

pub use blocking::{BlockingClient, parse_name};
pub use clients::{ClientEntry, ClientUpstreams, ExpectedClient};
pub use listen::{DnsConfig, DnsError, DnsServer, covers};
pub use lookup::{Lookup, LookupType, format_name, look_up, look_up_at_node};
pub use public::PublicZone;
pub use resolver::{FORWARDED_DSCP, SocketSource, Transport, Upstream};
pub use store::SocketStore;
pub use tally::{DnsAnswers, Forwarded};
pub use times::AnswerTimes;

#[cfg(test)]
mod tests;
