//! This host's part of the service network: applies the core's map to a WireGuard device and to firewall rules.
//!
//! The main loop passes each new map to a worker, which applies the map outside the loop and repairs what other
//! programs undo. The DNS server and the container driver get a map only after the worker has applied it, so the
//! firewall rules exist before any name resolves or any container starts. A stopping agent leaves the device and the
//! rules in place. The next agent changes nothing until its node knows the whole cluster.

mod absent_agents;
mod checkup;
mod footprint;
mod ping;
mod removal;
mod settings;
mod startup;
mod status;
mod worker;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dunlin_core::Node;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::NodeNetwork;
use dunlin_gossip::time::Instant;
use dunlin_network::NetworkMap;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use absent_agents::AbsentAgents;
pub(crate) use checkup::{Checkup, Observations, PathState, PeerPath};
pub use dunlin_tunnel::run as run_tunnel;
pub(crate) use footprint::{Footprint, forget_key};
pub(crate) use removal::has_network;
pub(crate) use removal::remove_for_good;
pub use removal::{RemovalError, remove_network};
pub use settings::{NetworkMode, NetworkSettings, TUNNEL_PORT, parse_pool, save_pool};
pub use startup::{NetworkError, Obstacle};
pub(crate) use status::{ServiceNetworkStatus, TunnelPeerStatus};
pub(crate) use worker::Report;
use worker::{Wanted, WorkerStatus};

use crate::host::clock;

/// The MTU of the tunnel and of the containers' interfaces. It fits every path, and a Docker network cannot change it.
pub(crate) const MTU: u16 = dunlin_tunnel::DEFAULT_MTU;
/// After building a map, the loop waits this many times the build time before it builds the next. So building maps
/// takes at most 10% of the loop's time.
const PAUSE: u32 = 9;
/// The longest wait between two maps. A build may have seemed slow only because the host was suspended.
const LONGEST_PAUSE: Duration = Duration::from_millis(250);
/// How often the loop checks whether a peer's agent has restarted.
const CHECK_BOOTS: Duration = Duration::from_secs(1);
/// How long a stopping agent waits for the worker's current step.
const LAST_STEP: Duration = Duration::from_secs(5);

/// The newest map that the host's rules enforce; none before the first.
pub(crate) type AppliedMap = watch::Receiver<Option<Arc<NetworkMap>>>;

/// The main loop's handle to the service network.
pub(crate) struct Network {
    /// The running network, or the reason why this node is not in the service network.
    active: Result<Active, Obstacle>,
    applied: AppliedMap,
}

/// The main loop's state and channels for a running worker.
struct Active {
    header: NodeNetwork,
    footprint: Footprint,
    wanted: watch::Sender<Option<Wanted>>,
    status: watch::Receiver<WorkerStatus>,
    worker: JoinHandle<()>,
    publisher: watch::Sender<Option<Arc<NetworkMap>>>,
    absent_agents: AbsentAgents,
    reports: mpsc::Sender<Report>,
    /// True if the core's map has changed since the worker got it.
    is_stale: bool,
    publish_at: Instant,
    check_boots_at: Instant,
    _lock: startup::HostLock,
}

impl Network {
    /// The network entry for this node's header. `None` if the node is not in the service network.
    pub(crate) fn header(&self) -> Option<NodeNetwork> {
        self.active.as_ref().ok().map(|active| active.header.clone())
    }

    /// Notes that the core's map has changed.
    pub(crate) fn mark_stale(&mut self) {
        if let Ok(active) = &mut self.active {
            active.is_stale = true;
        }
    }

    /// When [`Self::publish`] has work to do.
    pub(crate) fn next_deadline(&self, node: &Node) -> Option<Instant> {
        let active = self.active.as_ref().ok()?;
        let due = active.is_stale.then_some(active.publish_at).into_iter().chain(active.absent_agents.next_deadline());
        due.min().filter(|_| node.has_come_up())
    }

    /// Passes the core's map to the worker at the end of a loop iteration, if the map has changed and the pause is
    /// over. Returns the map only if it is this agent's first. The previous agent's rules stay in effect until the
    /// worker has applied that map.
    pub(crate) fn publish(&mut self, node: &Node) -> Option<Arc<NetworkMap>> {
        let active = self.active.as_mut().ok()?;
        // Until the node has come up, its map may lack replicas whose connections the existing rules still carry.
        if !node.has_come_up() {
            return None;
        }
        let began = clock::now();
        if began >= active.check_boots_at {
            active.check_boots_at = began + CHECK_BOOTS;
            let has_restarts = |wanted: &Wanted| wanted.boots != read_boots(node, &wanted.map);
            active.is_stale |= active.wanted.borrow().as_ref().is_some_and(has_restarts);
        }
        active.probe_hosts(began);
        if !active.is_stale || began < active.publish_at {
            return None;
        }
        active.is_stale = false;
        let map = active.absent_agents.complete(Arc::new(node.network_map()?), began);
        let before = active.wanted.send_replace(Some(Wanted { boots: read_boots(node, &map), map: Arc::clone(&map) }));
        let ended = clock::now();
        active.publish_at = ended + (ended.since(began) * PAUSE).min(LONGEST_PAUSE);
        before.is_none().then_some(map)
    }

    /// Lets the container driver act on a map that the rules enforce.
    pub(crate) fn set_applied(&self, map: Arc<NetworkMap>) {
        if let Ok(active) = &self.active {
            active.publisher.send_replace(Some(map));
        }
    }

    /// Records that a host is up but its agent is not running.
    pub(crate) fn note_absent_agent(&mut self, node: NodeId) {
        if let Ok(active) = &mut self.active {
            active.absent_agents.note_refusal(node, clock::now());
        }
    }

    /// Stops the worker. The device and the rules stay in place.
    pub(crate) async fn stop(self) {
        if let Ok(Active { wanted, worker, .. }) = self.active {
            drop(wanted);
            let _either = tokio::time::timeout(LAST_STEP, worker).await;
        }
    }
}

impl Active {
    /// Probes the suspect and down hosts that are due. Marks the map as stale if a down host has stopped replying.
    fn probe_hosts(&mut self, now: Instant) {
        self.is_stale |= self.absent_agents.has_expired(now);
        for (node, address) in self.absent_agents.take_probes(now) {
            let reports = self.reports.clone();
            tokio::spawn(async move {
                if absent_agents::is_refusing(address).await {
                    let _agent_ends = reports.send(Report::AgentAbsent(node)).await;
                }
            });
        }
    }
}

/// The generation of each host's agent.
fn read_boots(node: &Node, map: &NetworkMap) -> BTreeMap<NodeId, u64> {
    map.hosts.keys().filter_map(|id| Some((*id, node.gossip().member_generation(*id)?.0))).collect()
}
