//! The network transport: carries bytes between members and handles joins, using quinn and rustls.
//!
//! One UDP port carries two kinds of traffic, which the socket tells apart by the first byte:
//!
//! - *Packets* are single sealed (encrypted and authenticated) datagrams for the membership protocol. They need no
//!   handshake and are not retransmitted. An ICMP "port unreachable" from the peer's host becomes an event.
//! - *Links* and *requests* are QUIC streams with mutual TLS. Links carry frames of replicated state with
//!   back-pressure. Requests carry logs, exec and similar streams.
//!
//! The agent reports which nodes the roster admits ([`Net::update_peer`]). A peer is served only if the cluster's
//! certificate authority (CA) signed its certificate *and* the roster admits its key. Removing a peer drops its
//! connections and keys at once.
//!
//! Reading order: [`Net`], [`NetEvent`], then the modules `seal`, `socket`, `tls`, `endpoint`, `link`, `join`.
//!
//! This crate does not interpret payloads, decide membership, or log secrets.

mod anchor;
mod authority;
mod beacon;
mod book;
mod congestion;
mod conn;
mod dial_back;
mod duplicate;
mod endpoint;
mod error;
mod errqueue;
mod event;
mod fallback;
mod halves;
mod handover;
mod head;
mod join;
mod keys;
mod limits;
mod link;
mod message;
mod meter;
mod packets;
mod paths;
mod request;
mod seal;
mod serve;
mod socket;
#[cfg(test)]
mod tests;
mod tls;
mod token;
mod vault;
mod vouch;

pub use authority::{Authority, CERTIFICATE_LIFETIME, Credentials, Voucher, certificate_expiry};
pub use dial_back::{DialBackNonce, send_dial_back};
pub use duplicate::{AgentPhase, DuplicateCheck};
pub use endpoint::{Net, NetConfig, NetStats};
pub use error::NetError;
pub use event::NetEvent;
pub use fallback::PeerLocation;
pub use halves::{RecvHalf, SendHalf};
pub use handover::{HandoverReply, HandoverRequest};
pub use join::{JoinAttempt, JoinError, JoinRefusal, Joined, is_join_message, join};
pub use keys::{KeyError, NodeKeys, certificate_key, node_id};
pub use meter::Traffic;
pub use paths::{PathStats, QuicStats};
pub use seal::{Opened, SealError, Sealer};
pub use token::{JoinToken, TokenError};
pub use vault::VaultKey;
