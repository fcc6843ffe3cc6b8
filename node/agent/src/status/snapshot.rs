//! The snapshot behind `status` and `/metrics`: the core's status, the agent's counters and the network's statistics.
//! It is taken in one turn of the loop, and both use it, so they cannot disagree.

use std::collections::BTreeMap;

use dunlin_api::status::{
    Counted, DiskStats, Dns, DroppedFrames, Flow, Network, PeerSnapshot, Queues, Quic, StatusSnapshot, Trust,
};
use dunlin_core::query;
use dunlin_gossip::model::Phase;
use dunlin_gossip::time::millis;
use dunlin_host::clock;
use dunlin_transport::{NetStats, Traffic};

use crate::run::Agent;

const fn count(traffic: Traffic) -> Counted {
    Counted {
        bytes_sent: traffic.sent_bytes,
        bytes_received: traffic.received_bytes,
        packets_sent: traffic.sent_packets,
        packets_received: traffic.received_packets,
    }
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
            differs_ms: node.gossip().differs_since().map(|at| millis(clock::now().since(at))),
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
                all: count(sealed.plus(&quic)),
                turned_away: unopened,
                refusals,
                lost,
                connections,
                links,
            },
            network_packets: count(sealed),
            network_quic: count(quic),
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
    fn phases(&self) -> BTreeMap<String, usize> {
        let mut phases: BTreeMap<String, usize> =
            Phase::ALL.iter().map(|phase| (phase.as_str().to_owned(), 0)).collect();
        let own = self.node.view().nodes().get(&self.me);
        for alloc in own.iter().flat_map(|known| known.allocations.values()) {
            *phases.entry(alloc.phase.as_str().to_owned()).or_default() += 1;
        }
        phases
    }

    fn peers(&self, rtt: &BTreeMap<dunlin_gossip::id::NodeId, std::time::Duration>) -> Vec<PeerSnapshot> {
        let gossip = self.node.gossip();
        let now = clock::now();
        let mut peers = Vec::new();
        for (id, state) in gossip.members().filter(|(id, _)| *id != self.me) {
            let seen = self.counters.peers.get(&id).copied().unwrap_or_default();
            let header = self.node.view().nodes().get(&id).and_then(|known| known.header.as_deref());
            peers.push(PeerSnapshot {
                node: crate::run::read::name(&self.node, id),
                id: id.to_string(),
                state: state.to_string(),
                since_ms: seen.changed.map(|(at, _)| at.0),
                view_age_ms: seen.heard.map(|at| millis(now.since(at))),
                clock_offset_ms: gossip.peer_clock_offset(id),
                rtt_us: rtt.get(&id).map(|rtt| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX)),
                suspicions: seen.suspicions,
                flaps: seen.flaps,
                version: header.map(|header| header.version.clone()).unwrap_or_default(),
            });
        }
        peers
    }
}
