//! The events that the network sends to the agent.

use std::net::SocketAddr;

use dunlin_gossip::contract::LinkId;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::wire::Record;

use crate::halves::{RecvHalf, SendHalf};
use crate::handover::HandoverRequest;
use crate::join::JoinAttempt;

/// A network event.
#[derive(Debug)]
pub enum NetEvent {
    /// An authenticated and decrypted packet.
    Packet {
        /// The authenticated sender.
        from: NodeId,
        /// The payload.
        bytes: Vec<u8>,
    },
    /// The peer's host replied with ICMP "port unreachable".
    Refused {
        /// The peer.
        node: NodeId,
    },
    /// A frame from a link.
    Frame {
        /// The link.
        link: LinkId,
        /// The payload.
        bytes: Vec<u8>,
    },
    /// Frames left a link's queue: they were passed to QUIC or dropped.
    Credit {
        /// The link.
        link: LinkId,
        /// The total size of those frames.
        bytes: u64,
    },
    /// A link was established.
    LinkUp {
        /// The link's id.
        link: LinkId,
        /// The authenticated peer.
        peer: NodeId,
        /// True if the peer dialled.
        inbound: bool,
    },
    /// A link closed, or a dial failed. Each `LinkUp` is followed by exactly one `LinkDown` with its id.
    LinkDown {
        /// The link's id, or `None` for a failed dial.
        link: Option<LinkId>,
        /// The peer.
        peer: NodeId,
        /// The reason, for people.
        reason: String,
    },
    /// A peer opened a request stream, for example for logs or exec.
    Request {
        /// The requesting peer.
        peer: NodeId,
        /// The request header. The agent defines its format.
        header: Vec<u8>,
        /// The stream for the response.
        send: SendHalf,
        /// The request body, which follows the header.
        recv: RecvHalf,
    },
    /// A member rejected this node because its roster lists this node as removed.
    Expelled {
        /// The member.
        by: NodeId,
    },
    /// A duplicate of this node has run longer, so this agent must exit.
    DuplicateNode {
        /// The other agent's address.
        by: SocketAddr,
    },
    /// An agent was told that another one runs as its node. One that stays out repeats its question while it waits.
    TurnedAway {
        /// Its node, which may be this one.
        node: NodeId,
        /// Its address.
        at: SocketAddr,
    },
    /// A member replied at an address that [`Net::locate_peer`](crate::Net::locate_peer) tried.
    Located {
        /// The member.
        peer: NodeId,
    },
    /// A [beacon](crate::Net::beacon) claims that a member listens at this address. These events are rate limited.
    Beacon {
        /// The sender's address, with the port that the beacon names.
        at: SocketAddr,
    },
    /// A certificate was rejected between this node and a member, because one of them has stale credentials.
    Stale {
        /// The member.
        peer: NodeId,
    },
    /// A member requests the current CA.
    Handover(HandoverRequest),
    /// A new node presents a join token and requests admission.
    Join(JoinAttempt),
    /// Admission records that members vouched for and that the local roster may lack. They merge like any other fact.
    Vouched(Vec<Record>),
    /// Traffic was rejected: a wrong token, a malformed packet, or a certificate that the roster has not admitted for
    /// some time. These events are rate limited.
    Rejected {
        /// The sender's address.
        from: SocketAddr,
        /// The reason in one line, without secrets.
        why: String,
    },
}
