//! This host's part of the service network: applies the core's map to a WireGuard device and to firewall rules.
//!
//! The loop hands each new map to a worker, which applies it off the loop and repairs what other programs undo. The DNS
//! server and the container driver get a map after the worker, so that no name and no container is ahead of the rules.
//! A stopping agent leaves the device and the rules in place. The next agent changes nothing until its node knows the
//! whole cluster.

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
/// After building a map the loop pauses this many times as long, so that maps take at most a tenth of its time.
const PAUSE: u32 = 9;
/// The upper limit of that pause. A map may have taken long only because the host was suspended.
const LONGEST_PAUSE: Duration = Duration::from_millis(250);
/// How often the loop checks whether a peer's agent has restarted.
const CHECK_BOOTS: Duration = Duration::from_secs(1);
/// How long a stopping agent waits for the worker's current step.
const LAST_STEP: Duration = Duration::from_secs(5);

/// The newest map that the host's rules enforce; none before the first.
pub(crate) type AppliedMap = watch::Receiver<Option<Arc<NetworkMap>>>;

/// The service network as the agent's loop holds it.
pub(crate) struct Network {
    /// The running network, or the reason why this node takes no part.
    active: Result<Active, Obstacle>,
    applied: AppliedMap,
}

/// The loop's end of a running worker.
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
    /// This node's entry for its header; none if it takes no part.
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

    /// Hands the core's map to the worker at the end of a turn, if it has changed and the pause is over.
    /// Returns this agent's first map. The previous agent's rules stay in effect until the worker has applied it.
    pub(crate) fn publish(&mut self, node: &Node) -> Option<Arc<NetworkMap>> {
        let active = self.active.as_mut().ok()?;
        // An earlier map may lack replicas whose connections the existing rules still carry.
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

    /// Notes that a host is up while its agent is away.
    pub(crate) fn note_absent_agent(&mut self, node: NodeId) {
        if let Ok(active) = &mut self.active {
            active.absent_agents.note_refusal(node, clock::now());
        }
    }

    /// Ends the worker. Device and rules stay.
    pub(crate) async fn stop(self) {
        if let Ok(Active { wanted, worker, .. }) = self.active {
            drop(wanted);
            let _either = tokio::time::timeout(LAST_STEP, worker).await;
        }
    }
}

impl Active {
    /// Probes the hosts that are in doubt, and asks for a new map if one of them has stopped answering.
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
