//! The engine's configuration and timing.

use alloc::vec::Vec;

use crate::id::{ClusterId, NodeId};
use crate::time::Duration;
use crate::wire::WireVersion;

/// The configuration of a gossip engine.
#[derive(Clone, Debug)]
pub struct GossipConfig {
    /// This node's id.
    pub me: NodeId,
    /// The cluster's id.
    pub cluster: ClusterId,
    /// The newest wire version that this node supports.
    pub wire: WireVersion,
    /// False only for a simulated host that stands for an old release.
    pub refuses_old_peers: bool,
    /// Periods and timeouts.
    pub timing: Timing,
    /// Members of the roster to contact first.
    pub seeds: Vec<NodeId>,
}

/// Periods and timeouts. Membership adds the round trip of a far member to its waits for that member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Timing {
    /// A node probes one member per period. Detection takes about one period to start a probe and one for it to fail.
    pub probe_period: Duration,
    /// The timeout of a direct probe, after which indirect probes start. It must exceed the worst usual round trip and
    /// be shorter than the period.
    pub probe_rtt: Duration,
    /// The number of relays for an indirect probe. Under packet loss, five cause less traffic than three (measured),
    /// because they prevent false suspicions.
    pub indirect_probes: usize,
    /// The time from suspect to down with enough confirmations. Without any confirmation it is six times as long.
    pub suspicion: Duration,
    /// The time from a refused packet to down. An agent that restarts within it keeps its replicas.
    pub restart_window: Duration,
    /// The interval between two sends of queued membership updates.
    pub gossip_period: Duration,
    /// The interval between two attempts to reach a lost member. These attempts heal any partition.
    pub retry_period: Duration,
    /// The interval between two view exchanges with a random member, which repair missed updates.
    pub exchange_period: Duration,
    /// A member that stays unheard for this long after our boot, or after its admission, counts as down. A booted node
    /// also waits this long for a peer that was up earlier.
    pub first_contact: Duration,
    /// The minimum interval between two syncs that this node starts.
    pub sync_period: Duration,
    /// State differences younger than this start no sync, because their records are probably in flight.
    pub settle: Duration,
    /// The initial delay before redialling a peer. It doubles after each failure.
    pub dial_backoff: Duration,
    /// The longest delay before redialling a peer, and the timeout of a dial.
    pub dial_backoff_max: Duration,
    /// The interval at which hourly digests are published and garbage is collected. Collection works on whole hours, so
    /// this is frequent enough. Nodes are staggered so that a large cluster does not publish all at once. Each node
    /// also rotates one link at this interval.
    pub hours_period: Duration,
    /// A node is forgotten once more than half of the roster has seen it down for this much running time.
    pub forget: Duration,
    /// Bytes per second of records that may be piggybacked on SWIM packets.
    pub rider_rate: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            probe_period: Duration::from_millis(500),
            probe_rtt: Duration::from_millis(250),
            indirect_probes: 5,
            suspicion: Duration::from_millis(1_500),
            restart_window: Duration::from_secs(1),
            gossip_period: Duration::from_millis(200),
            retry_period: Duration::from_secs(2),
            exchange_period: Duration::from_secs(30),
            first_contact: Duration::from_secs(10),
            sync_period: Duration::from_secs(5),
            settle: Duration::from_secs(2),
            dial_backoff: Duration::from_millis(200),
            dial_backoff_max: Duration::from_secs(10),
            hours_period: Duration::from_secs(600),
            forget: Duration::from_secs(30 * 24 * 3_600),
            rider_rate: 2_000,
        }
    }
}
