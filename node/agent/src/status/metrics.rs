//! Renders [`StatusSnapshot`] for `/metrics` in the Prometheus text format (0.0.4). It needs no library: a table and a
//! loop are enough.
//!
//! Label values are members, floating addresses, groups of data, routes or fixed words, so the number of series is
//! bounded. A test compares the table with the reference page.

pub(crate) mod http;

use std::fmt::Write as _;

use Kind::{Counter, Gauge, Histogram};
use dunlin_api::status::{Counted, FrameCount, PeerSnapshot, ServiceNetworkStatus, StatusSnapshot};
use dunlin_core::contract::ProblemReason;
use dunlin_core::query::{AddressRow, OwnPorts, ProblemRow};
use dunlin_dns::{AnswerTimes, DnsAnswers};
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::model::{Concern, CopyState};

use crate::data::copies::lag::OwnGroup;
use crate::network::{TunnelPeerStatus, TunnelStatus};

/// The values behind the metrics, taken in one turn of the loop.
pub(crate) struct Measured {
    pub(crate) status: StatusSnapshot,
    pub(crate) dns: DnsAnswers,
    pub(crate) tunnel: TunnelStatus,
    pub(crate) addresses: Vec<AddressRow>,
    pub(crate) problems: Vec<ProblemRow>,
    pub(crate) ports: OwnPorts,
    pub(crate) groups: Vec<OwnGroup>,
}

/// The Prometheus type of a metric.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Counter,
    Gauge,
    /// Bucket counts, a sum and a total count.
    Histogram,
}

/// All metrics: name, type, help text.
const FAMILIES: &[(&str, Kind, &str)] = &[
    ("dunlin_build_info", Gauge, "Always 1; the agent's version is the label."),
    ("dunlin_start_time_seconds", Gauge, "When this agent started, in seconds since 1970."),
    ("dunlin_synced", Gauge, "1 once this boot has synced with a peer, or found no peer."),
    ("dunlin_failed", Gauge, "1 if the disk has failed; the node then accepts no writes."),
    ("dunlin_members", Gauge, "Members by state, this node included."),
    ("dunlin_member_alive", Gauge, "1 if the member is alive, 0 if it is not."),
    ("dunlin_member_view_age_seconds", Gauge, "Time since the member's last packet or frame reached this node."),
    ("dunlin_member_clock_offset_seconds", Gauge, "The member's clock minus this node's, including network delay."),
    ("dunlin_member_rtt_seconds", Gauge, "Smoothed round-trip time of the link to the member."),
    ("dunlin_member_suspicions_total", Counter, "Times that the member became suspect here."),
    (
        "dunlin_member_flaps_total",
        Counter,
        "Times that the member was alive again after it had been suspect or down here.",
    ),
    ("dunlin_clock_offset_seconds", Gauge, "Median of all members' clocks minus this node's."),
    ("dunlin_renewals_total", Counter, "Times that this node renewed its identity after peers declared it dead."),
    (
        "dunlin_queue_length",
        Gauge,
        "Queued items by queue: received records, records to push, disk requests, network events, API calls.",
    ),
    ("dunlin_queue_bytes", Gauge, "Queued bytes: received, waiting for link credit, or waiting for QUIC."),
    ("dunlin_writes_refused_total", Counter, "Writes refused because they exceeded this node's rate limit."),
    (
        "dunlin_records_held_back_total",
        Counter,
        "Records left to anti-entropy because their origin exceeded its rate limit.",
    ),
    ("dunlin_frames_dropped_total", Counter, "Frames dropped because a link's queue was full, by kind."),
    ("dunlin_udp_bytes_total", Counter, "UDP payload by kind and direction."),
    ("dunlin_udp_datagrams_total", Counter, "UDP datagrams by kind and direction."),
    ("dunlin_udp_turned_away_total", Counter, "Datagrams that were neither QUIC nor a packet from a member."),
    ("dunlin_udp_refusals_total", Counter, "Times that a member's host refused a packet."),
    ("dunlin_udp_lost_total", Counter, "Packets and refusals dropped here because a queue was full."),
    ("dunlin_frames_total", Counter, "Frames over links by kind and direction."),
    ("dunlin_frame_bytes_total", Counter, "Bytes of frames over links by kind and direction."),
    ("dunlin_connections", Gauge, "QUIC connections."),
    ("dunlin_links", Gauge, "Open links to peers."),
    ("dunlin_quic_packets_sent_total", Counter, "QUIC packets sent."),
    ("dunlin_quic_packets_lost_total", Counter, "QUIC packets declared lost; their data was retransmitted."),
    ("dunlin_quic_bytes_lost_total", Counter, "Bytes in QUIC packets declared lost."),
    (
        "dunlin_quic_congestion_events_total",
        Counter,
        "Times that a QUIC connection slowed down because of packet loss.",
    ),
    ("dunlin_syncs_total", Counter, "Anti-entropy rounds that this node started."),
    ("dunlin_state_records", Gauge, "Registers held, tombstones included."),
    (
        "dunlin_state_differs_seconds",
        Gauge,
        "How long peers have reported a different state hash than this node's; 0 if they agree.",
    ),
    ("dunlin_state_conflicts", Gauge, "Registers that hold more than one value."),
    ("dunlin_records_left_out", Gauge, "Records that this node skips because they caused a panic."),
    ("dunlin_unreadable_total", Counter, "Packets, frames and records that could not be read."),
    ("dunlin_allocations", Gauge, "Allocations of this node by phase."),
    ("dunlin_replicas", Gauge, "Replicas of all services by state: wanted, ready, or waiting for a node."),
    ("dunlin_problems", Gauge, "Problems of the cluster by reason; a service counts once for each."),
    ("dunlin_driver_commands_total", Counter, "Commands to drivers, health probes included."),
    ("dunlin_copy_lag_seconds", Gauge, "The standby has all writes that are older than this; +Inf if no cut is known."),
    ("dunlin_copy_state", Gauge, "1 for the state that the group's copy is in, 0 for the others."),
    ("dunlin_copy_check_failed", Gauge, "1 from a failed check of the copy until a check passes."),
    ("dunlin_copy_no_room", Gauge, "1 while the standby's disk has no room for the copy."),
    ("dunlin_disk_commits_total", Counter, "Commits to disk."),
    ("dunlin_disk_commit_seconds_total", Counter, "Total duration of commits."),
    ("dunlin_turns_total", Counter, "Turns of the agent's loop."),
    ("dunlin_turn_seconds_total", Counter, "Total duration of turns."),
    ("dunlin_turn_seconds_max", Gauge, "The longest turn since the start."),
    ("dunlin_dns_answers_total", Counter, "DNS answers by type and code."),
    ("dunlin_dns_answer_seconds", Histogram, "Time from a DNS query to its answer, within this node."),
    ("dunlin_dns_quick_answers_total", Counter, "DNS answers served by the fast path."),
    ("dunlin_dns_disallowed_total", Counter, "DNS queries from networks that are not allowed."),
    ("dunlin_dns_limited_total", Counter, "DNS datagrams over a client's rate limit: dropped or redirected to TCP."),
    ("dunlin_dns_ignored_total", Counter, "DNS datagrams ignored because they were malformed or not queries."),
    ("dunlin_dns_connections_turned_away_total", Counter, "DNS connections refused because of the connection limit."),
    ("dunlin_dns_forwarded_total", Counter, "DNS queries for other zones by result."),
    ("dunlin_dns_cached_answers", Gauge, "Cached answers for other zones."),
    ("dunlin_dns_resolvers", Gauge, "Upstream resolvers by state: healthy or failing."),
    ("dunlin_network_info", Gauge, "Always 1; the label is the kind of this node's WireGuard device, or off."),
    ("dunlin_network_failed", Gauge, "1 while the service network's rules or tunnel are out of date."),
    ("dunlin_network_repairs_total", Counter, "Times that the agent restored a part of the service network."),
    ("dunlin_cluster_ports", Gauge, "Cluster ports of this host: served, without a replica, or taken by a program."),
    ("dunlin_floating_address_held", Gauge, "1 if this node holds the floating address, 0 if it does not."),
    ("dunlin_floating_address_candidates", Gauge, "Live nodes that may hold the floating address."),
    ("dunlin_tunnel_peers", Gauge, "Other hosts in the tunnel, by state: answering or silent."),
    ("dunlin_tunnel_last_handshake_seconds", Gauge, "The last handshake with the member, in seconds since 1970."),
    ("dunlin_tunnel_sent_bytes_total", Counter, "Bytes sent to the member through the tunnel."),
    ("dunlin_tunnel_received_bytes_total", Counter, "Bytes received from the member through the tunnel."),
];

/// One sample: its labels and its value.
type Sample = (String, String);

/// Renders all metrics.
pub(crate) fn text(measured: &Measured) -> String {
    render(
        FAMILIES,
        |family| if family == "problems" { count_problems(&measured.problems) } else { samples(family, measured) },
    )
}

fn render(families: &[(&str, Kind, &str)], samples: impl Fn(&str) -> Vec<Sample>) -> String {
    let mut out = String::new();
    for (name, kind, help) in families {
        let kind = match kind {
            Counter => "counter",
            Gauge => "gauge",
            Histogram => "histogram",
        };
        // Writing to a string does not fail.
        let _infallible = writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}");
        for (labels, value) in samples(name.trim_prefix("dunlin_")) {
            let _infallible = writeln!(out, "{name}{labels} {value}");
        }
    }
    out
}

fn samples(family: &str, measured: &Measured) -> Vec<Sample> {
    let Measured { status, dns, tunnel, .. } = measured;
    own(family, status)
        .or_else(|| names(family, dns))
        .or_else(|| traffic(family, status))
        .or_else(|| service_network(family, &status.service_network, tunnel))
        .or_else(|| floating(family, &measured.addresses))
        .or_else(|| family.strip_prefix("copy_").map(|family| copies(family, &measured.groups)))
        .or_else(|| (family == "cluster_ports").then(|| count_ports(&measured.ports)))
        .unwrap_or_else(|| members(family, status))
}

fn count_ports(ports: &OwnPorts) -> Vec<Sample> {
    vec![
        by("state", "served", ports.served),
        by("state", "unserved", ports.unserved.len()),
        by("state", "taken", ports.taken),
    ]
}

/// Samples about the copies of this node's data.
fn copies(family: &str, groups: &[OwnGroup]) -> Vec<Sample> {
    let mut samples = Vec::new();
    for OwnGroup { id, record, lag } in groups {
        let id = id.to_string();
        let group = ("group", id.as_str());
        let volume = ("volume", record.members.keys().next().map_or("", |name| name.0.as_str()));
        let flag = |is_set: bool| u8::from(is_set).to_string();
        let has = |concern| record.concerns.contains_key(&concern);
        let value = match family {
            "lag_seconds" => {
                // Rounding up keeps the figure an upper bound.
                let ms = lag.and_then(|lag| i64::try_from(lag.as_nanos().div_ceil(1_000_000)).ok());
                ms.map_or_else(|| "+Inf".to_owned(), millis)
            }
            "check_failed" => flag(has(Concern::Damaged) || has(Concern::MissedWrite)),
            "no_room" => flag(has(Concern::NoRoom)),
            _ => {
                let states = [
                    ("none", matches!(record.state, CopyState::Missing(_))),
                    ("copying", record.state == CopyState::Copying),
                    ("current", record.state == CopyState::Current),
                    ("behind", matches!(record.state, CopyState::Behind { .. })),
                    ("diverged", matches!(record.state, CopyState::Diverged(_))),
                ];
                samples
                    .extend(states.map(|(state, is_set)| (labels(&[group, volume, ("state", state)]), flag(is_set))));
                continue;
            }
        };
        samples.push((labels(&[group, volume]), value));
    }
    samples
}

/// Samples about the floating addresses.
fn floating(family: &str, addresses: &[AddressRow]) -> Option<Vec<Sample>> {
    let value: fn(&AddressRow) -> usize = match family {
        "floating_address_held" => |row| row.mine.into(),
        "floating_address_candidates" => |row| row.candidates,
        _ => return None,
    };
    Some(addresses.iter().map(|row| by("address", &row.address, value(row))).collect())
}

/// One sample for each reason, so that zero differs from a missing value.
fn count_problems(problems: &[ProblemRow]) -> Vec<Sample> {
    let count = |code: &str| problems.iter().filter(|problem| problem.reason == code).count();
    ProblemReason::CODES.iter().map(|(code, _)| by("reason", code, count(code))).collect()
}

/// Samples about the node itself.
fn own(family: &str, s: &StatusSnapshot) -> Option<Vec<Sample>> {
    let flag = |b: bool| one(u64::from(b));
    Some(match family {
        "build_info" => vec![(labels(&[("version", env!("CARGO_PKG_VERSION"))]), "1".into())],
        "start_time_seconds" => one(millis(i64::try_from(s.started_ms).unwrap_or(i64::MAX))),
        "synced" => flag(s.node.synced),
        "failed" => flag(s.node.failed),
        "clock_offset_seconds" => s.clock_offset_ms.map(millis).map_or_else(Vec::new, one),
        "renewals_total" => one(s.renewals),
        "connections" => one(s.network.connections),
        "links" => one(s.network.links),
        "syncs_total" => one(s.node.counts.syncs),
        "state_records" => one(s.node.records),
        "state_differs_seconds" => one(millis(i64::try_from(s.differs_ms.unwrap_or(0)).unwrap_or(i64::MAX))),
        "state_conflicts" => one(s.conflicts),
        "records_left_out" => one(s.node.left_out.len()),
        "unreadable_total" => one(s.unreadable),
        "allocations" => s.allocations.iter().map(|(phase, n)| by("phase", phase, n)).collect(),
        "replicas" => vec![
            by("state", "wanted", s.replicas_wanted),
            by("state", "ready", s.replicas_ready),
            by("state", "waiting", s.node.waiting),
        ],
        "driver_commands_total" => one(s.node.counts.driver_commands),
        "disk_commits_total" => one(s.disk.commits),
        "disk_commit_seconds_total" => one(micros(s.disk.spent_us)),
        "turns_total" => one(s.turns.count),
        "turn_seconds_total" => one(micros(s.turns.spent_us)),
        "turn_seconds_max" => one(micros(s.turns.longest_us)),
        _ => return None,
    })
}

/// Samples about DNS.
fn names(family: &str, dns: &DnsAnswers) -> Option<Vec<Sample>> {
    let forwarded = &dns.forwarded;
    Some(match family {
        "dns_answers_total" => {
            let sample = |(kind, code, count): &(&str, &str, u64)| {
                (labels(&[("type", kind), ("code", code)]), count.to_string())
            };
            dns.by.iter().map(sample).collect()
        }
        "dns_answer_seconds" => {
            let ways = [("udp", &dns.udp_times), ("tcp", &dns.tcp_times), ("forwarded", &dns.forwarded_times)];
            ways.into_iter().flat_map(|(way, times)| histogram(way, times)).collect()
        }
        "dns_quick_answers_total" => one(dns.quick),
        "dns_disallowed_total" => one(dns.disallowed),
        "dns_limited_total" => one(dns.limited),
        "dns_ignored_total" => one(dns.ignored),
        "dns_connections_turned_away_total" => one(dns.turned_away),
        "dns_forwarded_total" => vec![
            by("result", "hit", forwarded.hits),
            by("result", "miss", forwarded.misses),
            by("result", "stale", forwarded.stale),
            by("result", "failed", forwarded.failed),
        ],
        "dns_cached_answers" => one(forwarded.cached),
        "dns_resolvers" => vec![
            by("state", "healthy", forwarded.healthy),
            by("state", "failing", forwarded.resolvers - forwarded.healthy),
        ],
        _ => return None,
    })
}

/// One figure of the frames, by kind and direction.
fn frames(s: &StatusSnapshot, what: fn(&FrameCount) -> u64) -> Vec<Sample> {
    let sent = &s.frames_sent;
    let received = &s.frames_received;
    let kinds = [
        ("control", &sent.control, &received.control),
        ("push", &sent.push, &received.push),
        ("sync", &sent.sync, &received.sync),
    ];
    kinds.into_iter().flat_map(|(kind, out, back)| both_ways(kind, [what(out), what(back)])).collect()
}

/// Samples about traffic and queues.
fn traffic(family: &str, s: &StatusSnapshot) -> Option<Vec<Sample>> {
    let udp = |what: fn(&Counted) -> [u64; 2]| {
        let both = [("packets", &s.network_packets), ("quic", &s.network_quic)];
        both.into_iter().flat_map(|(kind, counted)| both_ways(kind, what(counted))).collect()
    };
    let q = &s.queues;
    Some(match family {
        "queue_length" => vec![
            by("queue", "inbox", q.inbox),
            by("queue", "spread", q.spread),
            by("queue", "disk", q.disk),
            by("queue", "network", q.network),
            by("queue", "api", q.api),
        ],
        "queue_bytes" => vec![
            by("queue", "inbox", q.inbox_bytes),
            by("queue", "links", q.links_bytes),
            by("queue", "quic", q.quic_bytes),
        ],
        "writes_refused_total" => one(s.flow.writes_refused),
        "records_held_back_total" => one(s.flow.held_back),
        "frames_dropped_total" => vec![
            by("kind", "control", s.flow.dropped.control),
            by("kind", "push", s.flow.dropped.push),
            by("kind", "sync", s.flow.dropped.sync),
        ],
        "udp_bytes_total" => udp(|c| [c.bytes_sent, c.bytes_received]),
        "udp_datagrams_total" => udp(|c| [c.packets_sent, c.packets_received]),
        "udp_turned_away_total" => one(s.network.turned_away),
        "udp_refusals_total" => one(s.network.refusals),
        "udp_lost_total" => one(s.network.lost),
        "frames_total" => frames(s, |flow| flow.frames),
        "frame_bytes_total" => frames(s, |flow| flow.bytes),
        "quic_packets_sent_total" => one(s.quic.packets_sent),
        "quic_packets_lost_total" => one(s.quic.packets_lost),
        "quic_bytes_lost_total" => one(s.quic.bytes_lost),
        "quic_congestion_events_total" => one(s.quic.congestion_events),
        _ => return None,
    })
}

/// Samples about the service network and its tunnel.
fn service_network(family: &str, network: &ServiceNetworkStatus, tunnel: &TunnelStatus) -> Option<Vec<Sample>> {
    let each = |value: fn(&TunnelPeerStatus) -> Option<u64>| {
        let sample = |peer: &TunnelPeerStatus| {
            Some((labels(&[("node", &peer.node), ("id", &peer.id)]), value(peer)?.to_string()))
        };
        tunnel.peers.iter().filter_map(sample).collect()
    };
    let answering = tunnel.peers.iter().filter(|peer| peer.is_answering).count();
    Some(match family {
        "network_info" => vec![by("kind", &network.kind, 1)],
        "network_failed" => one(u64::from(network.failure.is_some())),
        "network_repairs_total" => tunnel.repairs.iter().map(|(part, count)| by("part", part, count)).collect(),
        "tunnel_peers" => {
            vec![by("state", "answering", answering), by("state", "silent", tunnel.peers.len() - answering)]
        }
        "tunnel_last_handshake_seconds" => each(|peer| peer.last_handshake),
        "tunnel_sent_bytes_total" => each(|peer| Some(peer.sent_bytes)),
        "tunnel_received_bytes_total" => each(|peer| Some(peer.received_bytes)),
        _ => return None,
    })
}

/// Samples about members.
fn members(family: &str, s: &StatusSnapshot) -> Vec<Sample> {
    let each = |value: fn(&PeerSnapshot) -> Option<String>| {
        let sample = |peer: &PeerSnapshot| Some((labels(&[("node", &peer.node), ("id", &peer.id)]), value(peer)?));
        s.peers.iter().filter_map(sample).collect()
    };
    let counts = &s.node.members;
    match family {
        "members" => vec![
            by("state", "alive", counts.alive),
            by("state", "suspect", counts.suspect),
            by("state", "down", counts.down),
            by("state", "left", counts.left),
        ],
        "member_alive" => each(|peer| Some(u64::from(peer.is(MemberState::Alive)).to_string())),
        "member_view_age_seconds" => each(|peer| Some(millis(i64::try_from(peer.view_age_ms?).ok()?))),
        "member_clock_offset_seconds" => each(|peer| peer.clock_offset_ms.map(millis)),
        "member_rtt_seconds" => each(|peer| peer.rtt_us.map(micros)),
        "member_suspicions_total" => each(|peer| Some(peer.suspicions.to_string())),
        "member_flaps_total" => each(|peer| Some(peer.flaps.to_string())),
        _ => Vec::new(),
    }
}

fn one(value: impl ToString) -> Vec<Sample> {
    vec![(String::new(), value.to_string())]
}

fn by(label: &str, word: &str, value: impl ToString) -> Sample {
    (labels(&[(label, word)]), value.to_string())
}

/// The samples of a histogram. Each label string starts with the suffix of the metric's name, such as `_bucket`.
fn histogram(way: &str, times: &AnswerTimes) -> Vec<Sample> {
    let bucket =
        |bound: &str, count: u64| (format!("_bucket{}", labels(&[("way", way), ("le", bound)])), count.to_string());
    let mut lines: Vec<Sample> = times.within().map(|(us, count)| bucket(&micros(us), count)).collect();
    lines.push(bucket("+Inf", times.count()));
    let way = labels(&[("way", way)]);
    let sum = format!("{}.{:09}", times.nanos / 1_000_000_000, times.nanos % 1_000_000_000);
    lines.extend([(format!("_sum{way}"), sum), (format!("_count{way}"), times.count().to_string())]);
    lines
}

fn both_ways(kind: &str, [sent, received]: [u64; 2]) -> [Sample; 2] {
    [("sent", sent), ("received", received)]
        .map(|(way, n)| (labels(&[("kind", kind), ("direction", way)]), n.to_string()))
}

fn labels(pairs: &[(&str, &str)]) -> String {
    let escape = |text: &str| text.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
    let pairs: Vec<String> = pairs.iter().map(|(name, value)| format!("{name}=\"{}\"", escape(value))).collect();
    format!("{{{}}}", pairs.join(","))
}

/// Milliseconds as seconds.
fn millis(ms: i64) -> String {
    let sign = if ms < 0 { "-" } else { "" };
    format!("{sign}{}.{:03}", ms.unsigned_abs() / 1_000, ms.unsigned_abs() % 1_000)
}

/// Microseconds as seconds.
fn micros(us: u64) -> String {
    format!("{}.{:06}", us / 1_000_000, us % 1_000_000)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use dunlin_gossip::hlc::Hlc;
    use dunlin_gossip::id::NodeId;
    use dunlin_gossip::model::{DataGroup, GroupId, VolumeName};

    use super::*;

    #[test]
    fn every_metric_is_documented_and_nothing_else_is() {
        let page = include_str!("../../../../docs/src/reference/metrics.md");
        let documented: BTreeSet<&str> =
            page.split('`').skip(1).step_by(2).filter(|word| word.starts_with("dunlin_")).collect();
        let served: BTreeSet<&str> = FAMILIES.iter().chain(http::FAMILIES).map(|(name, ..)| *name).collect();
        assert_eq!(documented, served);
        for (name, kind, _) in FAMILIES.iter().chain(http::FAMILIES) {
            assert_eq!(name.ends_with("_total"), *kind == Counter, "{name}");
            assert!(page.contains(&format!("| `{name}` |")), "{name} has no line of its own");
        }
    }

    #[test]
    fn lag_of_a_copy_is_rounded_up_and_infinite_if_unknown() {
        let record = DataGroup {
            generation: 1,
            home: NodeId([1; 16]),
            members: [(VolumeName("data".to_owned()), Hlc::default())].into(),
            excluded: [].into(),
            standby: Some(NodeId([2; 16])),
            state: CopyState::Current,
            former_standbys: [].into(),
            lineages: [].into(),
            concerns: [(Concern::MissedWrite, String::new())].into(),
        };
        let lags = [Some(Duration::from_micros(1_500_001)), None];
        let groups = lags.map(|lag| OwnGroup { id: GroupId(7), record: record.clone(), lag });
        let values = |family| copies(family, &groups).into_iter().map(|(_, value)| value).collect::<Vec<_>>();
        assert_eq!(values("lag_seconds"), ["1.501", "+Inf"]);
        assert_eq!(values("check_failed"), ["1", "1"]);
        assert_eq!(values("no_room"), ["0", "0"]);
        let current = (r#"{group="0000000000000007",volume="data",state="current"}"#.to_owned(), "1".to_owned());
        assert_eq!(copies("state", &groups)[2], current);
    }

    #[test]
    fn values_and_labels_follow_the_prometheus_format() {
        assert_eq!([millis(-1_250), millis(7), micros(1_000_002)], ["-1.250", "0.007", "1.000002"]);
        assert_eq!(labels(&[("node", "a\"b\\c\n")]), r#"{node="a\"b\\c\n"}"#);
        let lines = histogram("udp", &AnswerTimes::default());
        assert_eq!(lines[0], ("_bucket{way=\"udp\",le=\"0.000010\"}".into(), "0".into()));
        assert_eq!(lines.len(), 15 + 3);
        assert_eq!(lines[16], ("_sum{way=\"udp\"}".into(), "0.000000000".into()));
        assert_eq!(by("queue", "disk", 3), ("{queue=\"disk\"}".into(), "3".into()));
    }
}
