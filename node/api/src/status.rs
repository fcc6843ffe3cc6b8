//! The response to `GET /v1/status`.
#![expect(missing_docs, reason = "a doc comment becomes a description in the OpenAPI document")]

use std::collections::BTreeMap;

pub use dunlin_core::query::{MemberCounts, StatusRow};
use dunlin_gossip::contract::MemberState;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The status of this agent.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct StatusSnapshot {
    #[serde(flatten)]
    pub node: StatusRow,
    /// When this agent started (milliseconds since 1970).
    pub started_ms: u64,
    /// Registers in conflict.
    pub conflicts: usize,
    /// The median of all members' clocks minus this node's; null until a peer is heard.
    pub clock_offset_ms: Option<i64>,
    /// How long peers have reported a different state hash; null if they agree.
    pub differs_ms: Option<u64>,
    /// How often this node renewed its identity after peers declared it dead.
    pub renewals: u64,
    /// Packets, frames and records that could not be read.
    pub unreadable: u64,
    pub queues: Queues,
    pub flow: Flow,
    pub trust: Trust,
    pub network: Network,
    pub network_packets: Counted,
    pub network_quic: Counted,
    pub frames_sent: Flows,
    pub frames_received: Flows,
    pub quic: Quic,
    pub disk: DiskStats,
    pub turns: Turns,
    pub dns: Dns,
    pub service_network: ServiceNetworkStatus,
    /// This node's allocations by phase.
    pub allocations: BTreeMap<String, usize>,
    /// The replicas that all services want. `replicas_ready` counts the ready ones.
    pub replicas_wanted: usize,
    pub replicas_ready: usize,
    pub peers: Vec<PeerSnapshot>,
}

/// The node's certificate and the certificate authority (CA).
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Trust {
    /// SHA-256 of the current CA certificate.
    pub authority: String,
    /// The number of trusted CAs; more than one during a rotation.
    pub authorities: usize,
    /// The number of nodes, including this one, that present a certificate from the current CA.
    pub moved: usize,
    /// When this node's certificate expires, in milliseconds since 1970.
    pub certificate_until_ms: u64,
}

/// The lengths of the agent's queues.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Queues {
    /// Received records and frames that wait to be merged. `inbox_bytes` is their size.
    pub inbox: usize,
    pub inbox_bytes: usize,
    /// Merged records that wait to be pushed to peers.
    pub spread: usize,
    /// Requests that wait for the disk.
    pub disk: usize,
    /// Network events that wait for the loop. `api` counts waiting API calls.
    pub network: usize,
    pub api: usize,
    /// Bytes of frames that wait for link credit. `quic_bytes` counts bytes that wait for QUIC.
    pub links_bytes: usize,
    pub quic_bytes: usize,
}

/// The effects of rate limits and flow control.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Flow {
    /// Writes refused by the rate limit. `refused_of_late` is true if that happened in the last minute.
    pub writes_refused: u64,
    pub refused_of_late: bool,
    /// Records left to anti-entropy because their origin wrote too fast. `held_back_of` names such an origin of the
    /// last minute.
    pub held_back: u64,
    pub held_back_of: Option<String>,
    /// Frames dropped because a link's queue was full.
    pub dropped: DroppedFrames,
}

/// Dropped frames by class. `sync` frames are dropped first, then `push`, then `control`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct DroppedFrames {
    pub control: u64,
    pub push: u64,
    pub sync: u64,
}

/// Totals for the node's UDP port since the agent's start.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Network {
    #[serde(flatten)]
    pub all: Counted,
    /// Datagrams that were neither QUIC nor a packet from a member.
    pub turned_away: u64,
    /// How often a member's host refused a packet.
    pub refusals: u64,
    /// Packets and refusals dropped here because a queue was full.
    pub lost: u64,
    pub connections: usize,
    pub links: usize,
}

/// UDP payload bytes and datagrams.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Counted {
    pub bytes_sent: u64,
    pub bytes_received: u64,
    pub packets_sent: u64,
    pub packets_received: u64,
}

/// Packet loss over all QUIC connections.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Quic {
    pub packets_sent: u64,
    pub packets_lost: u64,
    pub bytes_lost: u64,
    pub congestion_events: u64,
}

/// The count and duration of disk commits.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DiskSight")]
pub struct DiskStats {
    pub commits: u64,
    pub spent_us: u64,
    pub last_us: u64,
}

/// DNS answers by code, and the server's settings.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Dns {
    pub no_error: u64,
    pub no_name: u64,
    pub refused: u64,
    pub other: u64,
    pub disallowed: u64,
    pub limited: u64,
    pub cache_hits: u64,
    pub cache_misses: u64,
    pub listens: Vec<String>,
    pub zone: String,
}

/// A peer as this node sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PeerSight")]
pub struct PeerSnapshot {
    /// Its name.
    pub node: String,
    /// Its id.
    pub id: String,
    /// `alive`, `suspect`, `down` or `left`.
    pub state: String,
    /// When it entered that state, as seen here; null if that was before this agent's start.
    pub since_ms: Option<u64>,
    /// The time since its last packet or frame arrived; null if none has.
    pub view_age_ms: Option<u64>,
    /// Its clock minus this node's, including network delay.
    pub clock_offset_ms: Option<i64>,
    /// The round-trip time of its link; null if there is no link.
    pub rtt_us: Option<u64>,
    /// How often it became suspect.
    pub suspicions: u64,
    /// How often it was alive again after being suspect or down.
    pub flaps: u64,
    /// Its agent's version.
    pub version: String,
}

impl PeerSnapshot {
    /// True if the peer is in this state. The field is text, because a newer agent may know more states.
    #[must_use]
    pub fn is(&self, state: MemberState) -> bool {
        self.state() == Some(state)
    }
}

/// Frames of one class in one direction.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct FrameCount {
    pub frames: u64,
    pub bytes: u64,
}

/// Frames by class in one direction.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Flows {
    /// Greetings, acknowledgements and member lists.
    pub control: FrameCount,
    /// New records.
    pub push: FrameCount,
    /// Anti-entropy and full copies.
    pub sync: FrameCount,
}

/// The count and duration of the loop's turns.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Turns {
    pub count: u64,
    pub spent_us: u64,
    pub longest_us: u64,
}

/// The state of the service network on this node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ServiceNetworkSight")]
pub struct ServiceNetworkStatus {
    /// The kind of its WireGuard device: `kernel`, `user-space`, or `off` if the node takes no part.
    pub kind: String,
    /// Why the device is of this kind, or why the network is off.
    pub reason: String,
    /// The device's name; null without one.
    pub device: Option<String>,
    /// The host's own address in the network; null until it has a subnet.
    pub address: Option<String>,
    /// Why the rules or the tunnel are out of date; null if both are in force.
    pub failure: Option<String>,
}
