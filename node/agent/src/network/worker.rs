//! Applies maps to the tunnel and the firewall, and repairs both. Every step runs on a thread that may block.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use dunlin_core::contract::{NodeEvent, RouteReport};
use dunlin_firewall::Firewall;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{FailingRoutes, NodeHeader, NodeIngress, Port, TakenPort};
use dunlin_host::changes::NetworkChanges;
use dunlin_network::{HostPlan, NetworkMap};
use dunlin_tunnel::{Kind, PeerStatus, PublicKey, Tunnel};
use ipnet::{IpNet, Ipv4Net};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, sleep_until};

use super::cluster_ports::ClusterPorts;
use super::footprint::Footprint;
use super::pace::{Pace, is_urgent};

/// How often the worker checks whether the tunnel or the firewall needs a repair.
const TICK: Duration = Duration::from_secs(1);
/// The worker reads the host's routes and the tunnel's counters once in this many ticks.
const TICKS_PER_SURVEY: u32 = 5;

/// The desired state, which the main loop sends to the worker.
#[derive(Clone)]
pub(super) struct Wanted {
    pub(super) map: Arc<NetworkMap>,
    /// The generation of each host's agent. When a generation changes, the tunnel checks the path to that peer again.
    pub(super) boots: BTreeMap<NodeId, u64>,
    /// True if any two hosts may not reach each other directly.
    pub(super) needs_relays: bool,
    /// True if this host becomes an entry once a knock reaches its relay.
    pub(super) expects_knock: bool,
    /// The tunnel keys of the hosts at other sites.
    pub(super) distant_keys: BTreeSet<[u8; 32]>,
    /// The certificates of the HTTP routes.
    pub(super) keys: Arc<dunlin_http_proxy::Keys>,
    /// The addresses at which the agent answers for the public zone.
    pub(super) public_dns: Vec<IpAddr>,
}

/// A part of the network that the worker maintains.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Part {
    Firewall,
    Tunnel,
    Proxy,
}

impl Part {
    /// The parts in the order in which they get a plan. The rules name the proxy's ports.
    pub(super) const ALL: [Self; 3] = [Self::Proxy, Self::Firewall, Self::Tunnel];

    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Firewall => "firewall",
            Self::Tunnel => "tunnel",
            Self::Proxy => "proxy",
        }
    }
}

/// A message from the network to the loop.
#[derive(Debug)]
pub(crate) enum Report {
    /// The host's routes. They are reported at startup and after each change.
    Routes(RouteReport),
    /// The worker has applied a map, or has failed to load its rules.
    Applied { map: Arc<NetworkMap>, has_rules: bool },
    /// A host has answered a probe, or has missed it.
    Probed { node: NodeId, is_answered: bool },
    /// The state of the floating addresses on this host.
    Floating(dunlin_core::contract::FloatingReport),
    /// An event for the operator.
    Event(NodeEvent),
    /// The worker has panicked.
    Crashed,
}

/// The worker's state for `status` and the metrics.
#[derive(Debug)]
pub(super) struct WorkerStatus {
    pub(super) device: String,
    pub(super) kind: Kind,
    pub(super) address: Option<Ipv4Addr>,
    pub(super) failures: BTreeMap<Part, String>,
    /// The failure that the cluster is told: the first one that two surveys in a row have found.
    pub(super) lasting_failure: Option<String>,
    pub(super) repairs: BTreeMap<Part, u64>,
    pub(super) peers: Vec<PeerStatus>,
    /// The keys of the peers on this LAN that one of the last two surveys found behind a relay. Two surveys count,
    /// because a peer's trial of a path that works in one direction moves this host off the relay for a moment.
    pub(super) relayed: BTreeSet<[u8; 32]>,
    pub(super) ingress: NodeIngress,
    pub(super) taken_ports: Vec<TakenPort>,
    /// `None` until the firewall has a plan.
    pub(super) filtered_ports: Option<Vec<Port>>,
    pub(super) failing_routes: FailingRoutes,
}

impl WorkerStatus {
    /// Why the rules or the tunnel are out of date.
    pub(super) fn failure(&self) -> Option<String> {
        self.failures.iter().next().map(|(part, why)| format!("{}: {why}", part.as_str()))
    }
}

/// A map, this host's plan for it, and the parts to which the plan has not been applied yet.
struct Pending {
    wanted: Wanted,
    plan: HostPlan,
    parts: Vec<Part>,
}

pub(super) struct Worker {
    me: NodeId,
    footprint: Footprint,
    tunnel: Tunnel,
    firewall: Firewall,
    ports: ClusterPorts,
    wished_pool: Option<Ipv4Net>,
    /// The newest state that the main loop has sent.
    wanted: Option<Wanted>,
    pending: Option<Pending>,
    /// Why the tunnel's last repair failed. That is the cause of any failure to apply a plan to it.
    tunnel_error: Option<String>,
    /// The routes that were last reported to the main loop. `None` while a report is due.
    routes: Option<Vec<Ipv4Net>>,
    route_changes: NetworkChanges,
    ticks: u32,
    /// True if the last survey found a failure.
    was_failing: bool,
    status: watch::Sender<WorkerStatus>,
    reports: mpsc::Sender<Report>,
}

impl Worker {
    /// Creates a worker and reports the host's routes. This changes nothing on the host.
    pub(super) fn new(
        me: NodeId,
        footprint: Footprint,
        tunnel: Tunnel,
        firewall: Firewall,
        ports: ClusterPorts,
        wished_pool: Option<Ipv4Net>,
        reports: mpsc::Sender<Report>,
    ) -> Self {
        let status = watch::Sender::new(WorkerStatus {
            device: footprint.tag.device(),
            kind: tunnel.kind(),
            address: None,
            failures: BTreeMap::new(),
            lasting_failure: None,
            repairs: BTreeMap::new(),
            peers: Vec::new(),
            relayed: BTreeSet::new(),
            ingress: ports.describe(firewall.vxlan_error().is_none()),
            taken_ports: Vec::new(),
            filtered_ports: None,
            failing_routes: FailingRoutes::new(),
        });
        let pending = None;
        let routes = None;
        let mut worker = Self {
            me,
            footprint,
            tunnel,
            firewall,
            ports,
            wished_pool,
            wanted: None,
            pending,
            tunnel_error: None,
            routes,
            route_changes: NetworkChanges::subscribe(),
            ticks: 0,
            was_failing: false,
            status,
            reports,
        };
        worker.report_routes();
        worker
    }

    pub(super) fn status(&self) -> watch::Receiver<WorkerStatus> {
        self.status.subscribe()
    }

    /// Runs until the sender of `maps` is dropped. If several maps arrive during a step or a pause, only the newest is
    /// applied.
    pub(super) async fn run(mut self, mut maps: watch::Receiver<Option<Wanted>>) {
        let reports = self.reports.clone();
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut pause_end = Instant::now();
        let mut pace = Pace::new(pause_end);
        let mut waiting: Option<Wanted> = None;
        loop {
            let wanted = tokio::select! {
                changed = maps.changed() => {
                    if changed.is_err() {
                        // The rules outlast the agent, so they must not miss the last map.
                        if let Some(last) = waiting.take() {
                            let _stops_either_way = tokio::task::spawn_blocking(move || self.follow(last)).await;
                        }
                        return;
                    }
                    waiting = maps.borrow_and_update().clone();
                    if let (Some(applied), Some(next)) = (&self.wanted, &waiting)
                        && Instant::now() < pause_end
                        && !is_urgent(&applied.map, &next.map)
                    {
                        continue;
                    }
                    waiting.take()
                }
                () = sleep_until(pause_end), if waiting.is_some() => waiting.take(),
                _ = ticks.tick() => None,
            };
            let has_map = wanted.is_some();
            let step = tokio::task::spawn_blocking(move || {
                match wanted {
                    Some(wanted) => self.follow(wanted),
                    None => self.tick(),
                }
                self
            });
            let Ok(worker) = step.await else { return drop(reports.send(Report::Crashed).await) };
            self = worker;
            if has_map {
                pause_end = pace.record(Instant::now());
            }
        }
    }

    fn follow(&mut self, wanted: Wanted) {
        let plan = HostPlan { ingress: self.ports.plan(&wanted.map), ..HostPlan::new(&wanted.map, self.me) };
        self.status.send_modify(|status| status.taken_ports = self.ports.taken_ports(&plan.ingress));
        self.ports.check_public_dns(&plan.ingress, &wanted.public_dns);
        self.firewall.set_public_dns(&wanted.public_dns);
        self.wanted = Some(wanted.clone());
        self.pending = Some(Pending { wanted, plan, parts: Part::ALL.to_vec() });
        self.apply_pending();
    }

    fn apply_pending(&mut self) {
        let Some(mut pending) = self.pending.take() else { return };
        let Pending { wanted, plan, parts } = &mut pending;
        if parts.contains(&Part::Proxy) && !parts.contains(&Part::Firewall) {
            // The rules were built without the proxy's ports.
            parts.insert(1, Part::Firewall);
        }
        parts.retain(|part| {
            let outcome = match part {
                Part::Proxy => self.ports.update_proxies(wanted, &plan.ingress).map_err(|error| error.to_string()),
                Part::Firewall => {
                    self.firewall.set_local_facts(self.ports.local_facts(&plan.ingress));
                    self.firewall.apply(plan).map_err(|error| error.to_string())
                }
                Part::Tunnel => {
                    let configured = self.configure_tunnel(plan, wanted).map_err(|error| error.to_string());
                    self.tunnel_error.clone().map_or(configured, Err)
                }
            };
            !self.record_outcome(*part, outcome)
        });
        // Containers on one host reach each other without the tunnel, so only missing firewall rules delay container
        // starts.
        let has_rules = !parts.contains(&Part::Firewall);
        if has_rules {
            self.status.send_modify(|status| status.address = plan.address);
        }
        self.note_filtered_ports();
        let _agent_ends = self.reports.blocking_send(Report::Applied { map: Arc::clone(&wanted.map), has_rules });
        self.pending = Some(pending).filter(|pending| !pending.parts.is_empty());
    }

    fn note_filtered_ports(&self) {
        if self.wanted.is_none() {
            return;
        }
        let ports = self.firewall.filtered_ports().iter().copied().take(NodeHeader::MAX_FILTERED);
        self.status.send_modify(|status| status.filtered_ports = Some(ports.collect()));
    }

    fn configure_tunnel(&mut self, plan: &HostPlan, wanted: &Wanted) -> Result<(), dunlin_tunnel::Error> {
        let addresses: Vec<IpAddr> = plan.address.into_iter().map(IpAddr::from).collect();
        let pools = [plan.pools.containers, plan.pools.services].map(IpNet::from);
        let routes: Vec<IpNet> = plan.list_routes().into_iter().map(IpNet::from).collect();
        let peer = |peer: &dunlin_network::Peer| dunlin_tunnel::Peer {
            public_key: PublicKey(peer.public_key),
            endpoints: peer.endpoints.clone(),
            subnets: peer.subnets.iter().copied().map(IpNet::from).collect(),
            is_down: peer.is_down && peer.is_silent,
            boot: wanted.boots.get(&peer.node).copied().unwrap_or_default(),
        };
        self.tunnel.set_broken_path(wanted.needs_relays);
        if wanted.expects_knock {
            self.tunnel.expect_knock();
        }
        self.tunnel.set_peers(&plan.peers.iter().map(peer).collect::<Vec<_>>())?;
        self.tunnel.set_routes(&addresses, &routes, &pools)
    }

    fn tick(&mut self) {
        let firewall = self.firewall.repair();
        self.record_repairs(Part::Firewall, firewall);
        self.note_filtered_ports();
        let tunnel = self.tunnel.tick();
        self.tunnel_error = tunnel.as_ref().err().map(ToString::to_string);
        self.record_repairs(Part::Tunnel, tunnel);
        let proxy = self.ports.repair_proxies();
        let has_new_proxy = matches!(proxy, Ok(true));
        self.record_repairs(
            Part::Proxy,
            proxy.map(|is_new| Vec::from_iter(is_new.then_some("started the proxy again"))),
        );
        match self.wanted.clone().filter(|wanted| self.ports.survey(&wanted.map) || has_new_proxy) {
            Some(wanted) => self.follow(wanted),
            None => self.apply_pending(),
        }
        if self.wanted.is_some() && self.pending.is_none() {
            self.ports.retire_http_proxies();
        }
        self.publish_ingress();
        self.ticks = self.ticks.wrapping_add(1);
        if self.ticks.is_multiple_of(TICKS_PER_SURVEY) {
            self.survey();
        }
    }

    fn publish_ingress(&self) {
        let vxlan_error = self.firewall.vxlan_error();
        if let Some(error) = vxlan_error.filter(|_| self.status.borrow().ingress.has_vxlan || self.ticks == 0) {
            tracing::info!("no VXLAN device, so replicas on other hosts do not see their clients' addresses: {error}");
        }
        let failing_routes = self.ports.list_failing_routes();
        self.status.send_modify(|status| {
            status.ingress = self.ports.describe(vxlan_error.is_none());
            status.failing_routes = failing_routes;
        });
    }

    fn survey(&mut self) {
        if let Some(wanted) = &self.wanted {
            self.ports.check_replicas(&wanted.map);
        }
        if self.route_changes.needs_read() || self.routes.is_none() {
            self.report_routes();
        }
        // Ignore an error here. If the tunnel does not answer, the next tick reports that.
        let mut peers = self.tunnel.status().unwrap_or_default();
        if let Some(wanted) = &self.wanted {
            // The tunnel judges by subnets, but two sites may use the same private addresses.
            for peer in &mut peers {
                peer.is_remote |= wanted.distant_keys.contains(&peer.public_key.0);
            }
        }
        let failure = self.status.borrow().failure();
        let was_failing = std::mem::replace(&mut self.was_failing, failure.is_some());
        self.status.send_modify(|status| {
            status.kind = self.tunnel.kind();
            // Between routers a relay is the normal way through two NATs, and no fault.
            let both = status.peers.iter().chain(&peers);
            let relayed = both.filter(|peer| peer.relay.is_some() && peer.is_answering && !peer.is_remote);
            status.relayed = relayed.map(|peer| peer.public_key.0).collect();
            status.peers = peers;
            // Keep the first text. Every change of it would be sent to all nodes.
            let earlier = status.lasting_failure.take();
            status.lasting_failure = failure.filter(|_| was_failing).map(|failure| earlier.unwrap_or(failure));
        });
    }

    fn record_repairs(&mut self, part: Part, outcome: Result<Vec<impl ToString>, impl ToString>) {
        for repair in outcome.iter().flatten() {
            self.status.send_modify(|status| *status.repairs.entry(part).or_default() += 1);
            self.report_event(NodeEvent::NetworkRepaired { repair: repair.to_string() });
        }
        // If the map has not been applied to this part yet, report the result of applying it, not the result of the
        // repair.
        if !self.pending.as_ref().is_some_and(|pending| pending.parts.contains(&part)) {
            self.record_outcome(part, outcome.map(drop).map_err(|error| error.to_string()));
        }
    }

    /// Reports a part's first failure and its recovery. Returns true for a success.
    fn record_outcome(&self, part: Part, outcome: Result<(), String>) -> bool {
        let mut had_failed = false;
        self.status.send_modify(|status| {
            had_failed = status.failures.remove(&part).is_some();
            status.failures.extend(outcome.clone().err().map(|why| (part, why)));
        });
        match &outcome {
            Ok(()) if had_failed => self.report_event(NodeEvent::NetworkRecovered { part: part.as_str() }),
            Err(why) if !had_failed => {
                self.report_event(NodeEvent::NetworkFailed { part: part.as_str(), error: why.clone() })
            }
            Ok(()) | Err(_) => {}
        }
        outcome.is_ok()
    }

    fn report_routes(&mut self) {
        let found = match dunlin_tunnel::find_overlapping_routes(Ipv4Net::default().into()) {
            Ok(found) => found,
            Err(error) => return tracing::warn!(%error, "cannot read the host's routes"),
        };
        let foreign =
            found.into_iter().filter(|route| !route.device.as_ref().is_some_and(|name| self.footprint.tag.owns(name)));
        let mut routes: Vec<Ipv4Net> = foreign
            .filter_map(|route| match route.destination {
                IpNet::V4(destination) => Some(destination),
                IpNet::V6(_) => None,
            })
            .collect();
        routes.sort_unstable();
        routes.dedup();
        if self.routes.as_ref() != Some(&routes) {
            let report = RouteReport { routes: routes.clone(), wished_pool: self.wished_pool };
            self.routes = self.report(Report::Routes(report)).then_some(routes);
        }
    }

    fn report_event(&self, event: NodeEvent) {
        self.report(Report::Event(event));
    }

    /// Returns false if the loop is too far behind to take the report.
    fn report(&self, report: Report) -> bool {
        self.reports.try_send(report).is_ok()
    }
}
