//! This host's part of the service network: applies the core's map to a WireGuard device and to firewall rules.
//!
//! The main loop passes each new map to a worker, which applies the map outside the loop and repairs what other
//! programs undo. The DNS server and the container driver get a map only after the worker has applied it, so the
//! firewall rules exist before any name resolves or any container starts. A stopping agent leaves the device and the
//! rules in place. The next agent changes nothing until its node knows the whole cluster.

mod checkup;
mod cluster_ports;
pub(crate) mod dockerd;
mod engine_watch;
mod floating;
mod footprint;
pub(crate) mod interfaces;
mod listeners;
mod locations;
mod pace;
mod ping;
mod probe;
mod removal;
mod settings;
mod startup;
mod status;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub(crate) use checkup::{Checkup, Diversion, NeededMachine, Observations, PathState, PeerPath};
use dunlin_core::Node;
use dunlin_core::contract::PathReport;
use dunlin_drivers::{AppliedMap, Drivers};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{NetworkFaults, NodeIngress, NodeNetwork};
use dunlin_gossip::time::Instant;
use dunlin_host::clock;
pub use dunlin_http_proxy::run as run_http_proxy;
pub use dunlin_ingress::proxy::run as run_proxy;
use dunlin_network::{NetworkMap, Reachability};
pub use dunlin_tunnel::run as run_tunnel;
use engine_watch::EngineWatch;
use footprint::Footprint;
pub(crate) use footprint::{MTU, forget_key, http_folder};
pub(crate) use removal::has_network;
pub(crate) use removal::remove_for_good;
pub use removal::{RemovalError, remove_network};
pub use settings::{NetworkMode, NetworkSettings, TUNNEL_PORT, parse_pool, save_pool};
pub use startup::{NetworkError, Obstacle};
pub(crate) use status::{TunnelPeerStatus, TunnelStatus};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
pub(crate) use worker::Report;
use worker::{Wanted, WorkerStatus};

use crate::http::sealing::OpenedKeys;
use crate::keyring::Keyring;

/// After building a map, the loop waits this many times the build time before it builds the next. So building maps
/// takes at most 10% of the loop's time.
const PAUSE: u32 = 9;
/// The longest wait between two maps. A build may have seemed slow only because the host was suspended.
const LONGEST_PAUSE: Duration = Duration::from_millis(250);
/// How often the loop checks for restarted peers, broken paths and faults to report.
const CHECK_PERIOD: Duration = Duration::from_secs(1);
/// How long a stopping agent waits for the worker's current step.
const LAST_STEP: Duration = Duration::from_secs(5);

/// The main loop's handle to the service network.
pub(crate) struct Network {
    /// The running network, or the reason why this node is not in the service network.
    active: Result<Active, Obstacle>,
    applied: AppliedMap,
    /// The last report that the core got, and when the next one may follow.
    reported: PathReport,
    report_at: Instant,
    locations: locations::Locations,
    lacks_engine_rules: Arc<AtomicBool>,
    http_folder: PathBuf,
}

/// The main loop's state and channels for a running worker.
struct Active {
    header: NodeNetwork,
    footprint: Footprint,
    wanted: watch::Sender<Option<Wanted>>,
    status: watch::Receiver<WorkerStatus>,
    worker: JoinHandle<()>,
    publisher: watch::Sender<Option<Arc<NetworkMap>>>,
    reachability: Reachability,
    keys: OpenedKeys,
    /// The addresses at which the agent answers for the public zone.
    public_dns: Vec<IpAddr>,
    elections: dunlin_ingress::floating::Elections,
    reports: mpsc::Sender<Report>,
    /// True if the core's map has changed since the worker got it.
    is_stale: bool,
    publish_at: Instant,
    check_peers_at: Instant,
    /// True if an agent of release 0.2.0 has run the network since the host booted.
    follows_0_2_0: bool,
    _lock: startup::HostLock,
}

impl Network {
    /// The network entry for this node's header. `None` if the node is not in the service network.
    pub(crate) fn header(&self) -> Option<NodeNetwork> {
        self.active.as_ref().ok().map(|active| active.header.clone())
    }

    /// The entry about cluster ports for this node's header. `None` if the node is not in the service network.
    pub(crate) fn ingress(&self) -> Option<NodeIngress> {
        self.active.as_ref().ok().map(|active| active.status.borrow().ingress.clone())
    }

    pub(crate) fn http_folder(&self) -> PathBuf {
        self.http_folder.clone()
    }

    /// The map that the rules enforce.
    pub(crate) fn applied_map(&self) -> Option<Arc<NetworkMap>> {
        self.applied.borrow().clone()
    }

    /// Notes that the core's map has changed.
    pub(crate) fn mark_stale(&mut self) {
        if let Ok(active) = &mut self.active {
            active.is_stale = true;
        }
    }

    /// Sets the addresses at which the firewall opens port 53 for the public zone.
    pub(crate) fn set_public_dns(&mut self, addresses: Vec<IpAddr>) {
        if let Ok(active) = &mut self.active {
            active.is_stale |= active.public_dns != addresses;
            active.public_dns = addresses;
        }
    }

    /// When [`Self::publish`] has work to do.
    pub(crate) fn next_deadline(&self, node: &Node) -> Option<Instant> {
        let active = self.active.as_ref().ok()?;
        let due = active.is_stale.then_some(active.publish_at).into_iter().chain(active.reachability.next_deadline());
        due.min().filter(|_| node.has_come_up())
    }

    /// Passes the core's map to the worker at the end of a loop iteration, if the map has changed and the pause is
    /// over. Returns the map only if it is this agent's first. The previous agent's rules stay in effect until the
    /// worker has applied that map.
    pub(crate) fn publish(&mut self, node: &Node, keyring: &Keyring) -> Option<Arc<NetworkMap>> {
        let active = self.active.as_mut().ok()?;
        // Until the node has come up, its map may lack replicas whose connections the existing rules still carry.
        if !node.has_come_up() {
            return None;
        }
        let began = clock::now();
        if began >= active.check_peers_at {
            active.check_peers_at = began + CHECK_PERIOD;
            let has_news = |wanted: &Wanted| {
                wanted.boots != read_boots(node, &wanted.map)
                    || wanted.needs_relays != needs_relays(node)
                    || wanted.expects_knock != expects_knock(node)
                    || wanted.distant_keys != list_distant_keys(node, &wanted.map)
            };
            active.is_stale |= active.wanted.borrow().as_ref().is_some_and(has_news);
        }
        active.probe_hosts(node.view().me(), began);
        if !active.is_stale || began < active.publish_at {
            return None;
        }
        active.is_stale = false;
        let mut map = node.network_map()?;
        active.reachability.correct(&mut map, node.view().me(), began);
        let map = Arc::new(map);
        let wanted = Wanted {
            boots: read_boots(node, &map),
            needs_relays: needs_relays(node),
            expects_knock: expects_knock(node),
            distant_keys: list_distant_keys(node, &map),
            map: Arc::clone(&map),
            keys: Arc::new(active.keys.refresh(node.view(), keyring)),
            public_dns: active.public_dns.clone(),
        };
        let before = active.wanted.send_replace(Some(wanted));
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

    /// Records the result of a probe.
    pub(crate) fn record_probe(&mut self, node: NodeId, is_answered: bool) {
        if let Ok(active) = &mut self.active {
            active.is_stale |= active.reachability.record(node, is_answered, clock::now());
        }
    }

    /// Returns the state of the host's network if it differs from what the core was told last.
    pub(crate) fn take_report(&mut self, now: Instant) -> Option<PathReport> {
        if now < self.report_at {
            return None;
        }
        self.report_at = now + CHECK_PERIOD;
        let mut report = self.active.as_ref().map(Active::report).unwrap_or_default();
        report.faults.lacks_engine_rules = self.lacks_engine_rules();
        (report != self.reported).then(|| {
            self.reported.clone_from(&report);
            report
        })
    }

    /// The task that watches the engine of the node at address `own`. A node on a loopback address shares its machine,
    /// and leaves that to others.
    pub(crate) fn watch_engine(&self, drivers: Arc<Drivers>, own: IpAddr) -> impl Future<Output = ()> + use<> {
        let active = self.active.as_ref().ok();
        let reports = active.map(|active| active.reports.clone());
        let applied = active.filter(|active| active.follows_0_2_0).map(|_| self.applied.clone());
        let watch = EngineWatch { drivers, lacks_rules: Arc::clone(&self.lacks_engine_rules), reports };
        async move {
            if let Some(applied) = applied {
                watch.restore_bridge_defaults(applied).await;
            }
            if watch.reports.is_some() || !own.is_loopback() {
                watch.watch_rules().await;
            }
        }
    }

    /// True if another program has removed the engine's firewall rules.
    pub(crate) fn lacks_engine_rules(&self) -> bool {
        self.lacks_engine_rules.load(Ordering::Relaxed)
    }

    /// The ids of the down nodes whose hosts still answer.
    pub(crate) fn without_agent(&self) -> BTreeSet<String> {
        self.reported.without_agent.iter().map(ToString::to_string).collect()
    }

    /// Stops the worker. The device and the rules stay in place.
    pub(crate) async fn stop(self) {
        if let Ok(Active { wanted, worker, elections, .. }) = self.active {
            drop(elections);
            drop(wanted);
            let _either = tokio::time::timeout(LAST_STEP, worker).await;
        }
    }
}

impl Active {
    /// Sends the probes that are due. Their results come back as reports.
    fn probe_hosts(&mut self, me: NodeId, now: Instant) {
        let Some(own) = self.wanted.borrow().as_ref().and_then(|it| it.map.hosts.get(&me)?.pool_address()) else {
            return;
        };
        for (node, address) in self.reachability.take_probes(now) {
            let reports = self.reports.clone();
            tokio::spawn(async move {
                let is_answered = probe::is_answering(own, address).await;
                let _agent_ends = reports.send(Report::Probed { node, is_answered }).await;
            });
        }
    }

    fn report(&self) -> PathReport {
        let status = self.status.borrow();
        let wanted = self.wanted.borrow();
        let hosts = wanted.iter().flat_map(|wanted| &wanted.map.hosts).filter(|(_, host)| !host.is_silent);
        let relayed =
            hosts.filter(|(_, host)| host.tunnel.is_some_and(|tunnel| status.relayed.contains(&tunnel.public_key)));
        let faults = NetworkFaults {
            unreachable: self.reachability.unreachable().take(NetworkFaults::MAX_PEERS).collect(),
            relayed: relayed.map(|(node, _)| *node).take(NetworkFaults::MAX_PEERS).collect(),
            failure: status.lasting_failure.clone(),
            ..NetworkFaults::default()
        };
        PathReport {
            faults,
            without_agent: self.reachability.without_agent().collect(),
            ingress: Some(status.ingress.clone()),
            taken_ports: status.taken_ports.clone(),
            filtered_ports: status.filtered_ports.clone(),
            failing_routes: status.failing_routes.clone(),
        }
    }
}

/// True if a path is broken, or the cluster has sites. Hosts at different sites may have addresses of one subnet, and
/// only a host with a relay can answer a witness's knock.
fn needs_relays(node: &Node) -> bool {
    node.has_broken_path() || !node.view().sites().is_empty()
}

/// True if a tunnel process that ignores knocks has to go. A trial keeps it, because the new binary may be rejected.
fn expects_knock(node: &Node) -> bool {
    node.view().may_become_entry() && !crate::upgrade::trial::is_on_trial()
}

/// The tunnel keys of the hosts at other sites.
fn list_distant_keys(node: &Node, map: &NetworkMap) -> BTreeSet<[u8; 32]> {
    let view = node.view();
    let distant = map.hosts.iter().filter(|(id, _)| view.sites().are_apart(view.me(), **id));
    distant.filter_map(|(_, host)| Some(host.tunnel?.public_key)).collect()
}

/// The generation of each host's agent.
fn read_boots(node: &Node, map: &NetworkMap) -> BTreeMap<NodeId, u64> {
    map.hosts.keys().filter_map(|id| Some((*id, node.gossip().member_generation(*id)?.0))).collect()
}
