//! The snapshot behind `status` and `/metrics`: the core's status, the agent's counters and the network's statistics.
//! It is taken in one turn of the loop, and both use it, so they cannot disagree.

use std::collections::BTreeMap;

use dunlin_core::query::{self, StatusRow};
use dunlin_dns::DnsAnswers;
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::model::Phase;
use dunlin_host::clock;
use dunlin_transport::{NetStats, Traffic};
use schemars::JsonSchema;
use serde::Serialize;

use crate::network::ServiceNetworkStatus;
use crate::run::Agent;
use crate::status::counters::{Flows, Turns};

/// The status of this agent.
#[derive(Serialize, JsonSchema)]
pub(crate) struct StatusSnapshot {
    #[serde(flatten)]
    pub(crate) node: StatusRow,
    /// When this agent started (milliseconds since 1970).
    pub(crate) started_ms: u64,
    /// Registers in conflict.
    pub(crate) conflicts: usize,
    /// The median of all members' clocks minus this node's; null until a peer is heard.
    pub(crate) clock_offset_ms: Option<i64>,
    /// How long peers have reported a different state hash; null if they agree.
    pub(crate) differs_ms: Option<u64>,
    /// How often this node renewed its identity after peers declared it dead.
    pub(crate) renewals: u64,
    /// Packets, frames and records that could not be read.
    pub(crate) unreadable: u64,
    pub(crate) queues: Queues,
    pub(crate) flow: Flow,
    pub(crate) trust: Trust,
    pub(crate) network: Network,
    pub(crate) network_packets: Counted,
    pub(crate) network_quic: Counted,
    pub(crate) frames_sent: Flows,
    pub(crate) frames_received: Flows,
    pub(crate) quic: Quic,
    pub(crate) disk: DiskStats,
    pub(crate) turns: Turns,
    pub(crate) dns: Dns,
    pub(crate) service_network: ServiceNetworkStatus,
    /// This node's allocations by phase.
    pub(crate) allocations: BTreeMap<&'static str, usize>,
    /// The replicas that all services want. `replicas_ready` counts the ready ones.
    pub(crate) replicas_wanted: usize,
    pub(crate) replicas_ready: usize,
    pub(crate) peers: Vec<PeerSnapshot>,
}

/// The node's certificate and the certificate authority (CA).
#[derive(Serialize, JsonSchema)]
pub(crate) struct Trust {
    /// SHA-256 of the current CA certificate.
    pub(crate) authority: String,
    /// The number of trusted CAs; more than one during a rotation.
    pub(crate) authorities: usize,
    /// The number of nodes, including this one, that present a certificate from the current CA.
    pub(crate) moved: usize,
    /// When this node's certificate expires, in milliseconds since 1970.
    pub(crate) certificate_until_ms: u64,
}

/// The lengths of the agent's queues.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Queues {
    /// Received records and frames that wait to be merged. `inbox_bytes` is their size.
    pub(crate) inbox: usize,
    pub(crate) inbox_bytes: usize,
    /// Merged records that wait to be pushed to peers.
    pub(crate) spread: usize,
    /// Requests that wait for the disk.
    pub(crate) disk: usize,
    /// Network events that wait for the loop. `api` counts waiting API calls.
    pub(crate) network: usize,
    pub(crate) api: usize,
    /// Bytes of frames that wait for link credit. `quic_bytes` counts bytes that wait for QUIC.
    pub(crate) links_bytes: usize,
    pub(crate) quic_bytes: usize,
}

/// The effects of rate limits and flow control.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Flow {
    /// Writes refused by the rate limit. `refused_of_late` is true if that happened in the last minute.
    pub(crate) writes_refused: u64,
    pub(crate) refused_of_late: bool,
    /// Records left to anti-entropy because their origin wrote too fast. `held_back_of` names such an origin of the
    /// last minute.
    pub(crate) held_back: u64,
    pub(crate) held_back_of: Option<String>,
    /// Frames dropped because a link's queue was full.
    pub(crate) dropped: DroppedFrames,
}

/// Dropped frames by class. `sync` frames are dropped first, then `push`, then `control`.
#[derive(Serialize, JsonSchema)]
pub(crate) struct DroppedFrames {
    pub(crate) control: u64,
    pub(crate) push: u64,
    pub(crate) sync: u64,
}

/// Totals for the node's UDP port since the agent's start.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Network {
    #[serde(flatten)]
    all: Counted,
    /// Datagrams that were neither QUIC nor a packet from a member.
    pub(crate) turned_away: u64,
    /// How often a member's host refused a packet.
    pub(crate) refusals: u64,
    /// Packets and refusals dropped here because a queue was full.
    pub(crate) lost: u64,
    pub(crate) connections: usize,
    pub(crate) links: usize,
}

/// UDP payload bytes and datagrams.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Counted {
    pub(crate) bytes_sent: u64,
    pub(crate) bytes_received: u64,
    pub(crate) packets_sent: u64,
    pub(crate) packets_received: u64,
}

impl From<Traffic> for Counted {
    fn from(traffic: Traffic) -> Self {
        Self {
            bytes_sent: traffic.sent_bytes,
            bytes_received: traffic.received_bytes,
            packets_sent: traffic.sent_packets,
            packets_received: traffic.received_packets,
        }
    }
}

/// Packet loss over all QUIC connections.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Quic {
    pub(crate) packets_sent: u64,
    pub(crate) packets_lost: u64,
    pub(crate) bytes_lost: u64,
    pub(crate) congestion_events: u64,
}

/// The count and duration of disk commits.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "DiskSight")]
pub(crate) struct DiskStats {
    pub(crate) commits: u64,
    pub(crate) spent_us: u64,
    pub(crate) last_us: u64,
}

/// DNS answers by code, and the server's settings.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Dns {
    pub(crate) no_error: u64,
    pub(crate) no_name: u64,
    pub(crate) refused: u64,
    pub(crate) other: u64,
    pub(crate) disallowed: u64,
    pub(crate) limited: u64,
    pub(crate) cache_hits: u64,
    pub(crate) cache_misses: u64,
    pub(crate) listens: Vec<String>,
    pub(crate) zone: String,
    /// All DNS counters, for `/metrics`.
    #[serde(skip)]
    pub(crate) all: DnsAnswers,
}

/// A peer as this node sees it.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "PeerSight")]
pub struct PeerSnapshot {
    /// Its name.
    pub node: String,
    /// Its id.
    pub id: String,
    /// `alive`, `suspect`, `down` or `left`.
    #[schemars(with = "String")]
    pub state: MemberState,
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

impl Agent {
    fn trust(&self) -> Trust {
        let credentials = self.net.credentials();
        let own = credentials.info();
        let headers = self.node.view().nodes().iter().filter_map(|(_, known)| known.header.as_deref());
        Trust {
            authority: crate::identity::certificates::fingerprint(&credentials),
            authorities: 1 + credentials.previous.len(),
            moved: headers.filter(|header| header.certificate.shows == own.holds).count(),
            certificate_until_ms: own.until.0,
        }
    }

    pub(crate) fn snapshot(&self) -> StatusSnapshot {
        let Self { node, counters, .. } = self;
        let NetStats { sealed, quic, packets: _, unopened, refusals, lost, connections, links } = self.net.stats();
        let ways = self.net.quic_stats();
        let depths = node.gossip().depths();
        let progress = self.disk.progress().borrow().clone();
        let micros = |took: std::time::Duration| u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let (replicas_wanted, replicas_ready) = query::replicas(node);
        StatusSnapshot {
            node: query::status(node, clock::now(), clock::wall()),
            started_ms: counters.started.0,
            conflicts: query::conflicts(node).len(),
            clock_offset_ms: node.gossip().clock_offset(),
            differs_ms: node
                .gossip()
                .differs_since()
                .map(|at| u64::try_from(clock::now().since(at).as_millis()).unwrap_or(u64::MAX)),
            renewals: node.gossip().renewals(),
            unreadable: node.gossip().unreadable(),
            queues: Queues {
                inbox: depths.inbox,
                inbox_bytes: depths.inbox_bytes,
                spread: depths.spread,
                disk: depths.disk,
                network: counters.waiting[0],
                api: counters.waiting[1],
                links_bytes: depths.links_bytes,
                quic_bytes: ways.queued_bytes,
            },
            flow: self.flow(),
            trust: self.trust(),
            network: Network {
                all: sealed.plus(&quic).into(),
                turned_away: unopened,
                refusals,
                lost,
                connections,
                links,
            },
            network_packets: sealed.into(),
            network_quic: quic.into(),
            frames_sent: counters.sent,
            frames_received: counters.received,
            quic: Quic {
                packets_sent: ways.paths.packets_sent,
                packets_lost: ways.paths.packets_lost,
                bytes_lost: ways.paths.bytes_lost,
                congestion_events: ways.paths.congestion_events,
            },
            disk: DiskStats {
                commits: progress.commits,
                spent_us: micros(progress.spent),
                last_us: micros(progress.last),
            },
            turns: counters.turns,
            dns: self.dns(),
            service_network: self.network.snapshot(),
            allocations: self.phases(),
            replicas_wanted,
            replicas_ready,
            peers: self.peers(&ways.rtt),
        }
    }

    fn dns(&self) -> Dns {
        let answers = self.names.answers();
        let (listens, zone) = self.names.served();
        Dns {
            no_error: answers.with_code("noerror"),
            no_name: answers.with_code("nxdomain"),
            refused: answers.with_code("refused"),
            other: answers.all()
                - ["noerror", "nxdomain", "refused"].map(|code| answers.with_code(code)).iter().sum::<u64>(),
            disallowed: answers.disallowed,
            limited: answers.limited,
            cache_hits: answers.forwarded.hits,
            cache_misses: answers.forwarded.misses,
            listens: listens.iter().map(ToString::to_string).collect(),
            zone: zone.to_owned(),
            all: answers,
        }
    }

    fn flow(&self) -> Flow {
        let gossip = self.node.gossip();
        let fast = gossip.throttle_stats();
        let [control, push, sync] = gossip.dropped_frames();
        Flow {
            writes_refused: fast.refused,
            refused_of_late: fast.refused_recently,
            held_back: fast.held_back,
            held_back_of: fast.origin.map(|origin| crate::run::read::name(&self.node, origin)),
            dropped: DroppedFrames { control, push, sync },
        }
    }

    /// Counts this node's allocations by phase. Every phase has an entry, so that zero differs from a missing value.
    fn phases(&self) -> BTreeMap<&'static str, usize> {
        let mut phases: BTreeMap<&'static str, usize> = Phase::ALL.iter().map(|phase| (phase.as_str(), 0)).collect();
        let own = self.node.view().nodes().get(&self.me);
        for alloc in own.iter().flat_map(|known| known.allocations.values()) {
            *phases.entry(alloc.phase.as_str()).or_default() += 1;
        }
        phases
    }

    fn peers(&self, rtt: &BTreeMap<dunlin_gossip::id::NodeId, std::time::Duration>) -> Vec<PeerSnapshot> {
        let gossip = self.node.gossip();
        let now = clock::now();
        let others = gossip.members().filter(|(id, _)| *id != self.me);
        let peer = |(id, state)| {
            let seen = self.counters.peers.get(&id).copied().unwrap_or_default();
            let header = self.node.view().nodes().get(&id).and_then(|known| known.header.as_deref());
            PeerSnapshot {
                node: crate::run::read::name(&self.node, id),
                id: id.to_string(),
                state,
                since_ms: seen.changed.map(|(at, _)| at.0),
                view_age_ms: seen.heard.map(|at| u64::try_from(now.since(at).as_millis()).unwrap_or(u64::MAX)),
                clock_offset_ms: gossip.peer_clock_offset(id),
                rtt_us: rtt.get(&id).map(|rtt| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX)),
                suspicions: seen.suspicions,
                flaps: seen.flaps,
                version: header.map(|header| header.version.clone()).unwrap_or_default(),
            }
        };
        others.map(peer).collect()
    }
}
