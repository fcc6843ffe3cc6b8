//! Runs this node's DNS server and feeds it the core's name changes.

pub(crate) mod handover;
pub(crate) mod host_resolver;
pub(crate) mod listen_addresses;
pub(crate) mod probe;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dunlin_api::{NameStanding, ResolvedName};
use dunlin_core::Node;
use dunlin_core::query;
use dunlin_dns::{DnsAnswers, DnsConfig, DnsError, DnsServer, PublicZone, Upstream, covers};
use dunlin_drivers::keeper;
use dunlin_drivers::resolv_conf::PORT;
use dunlin_drivers::resolvers::Resolvers;
use dunlin_gossip::id::{ClusterId, NodeId};
use dunlin_gossip::model::{Port, Protocol};
use dunlin_gossip::rng::Seed;
use dunlin_gossip::time::Instant;
use dunlin_host::clock;
use dunlin_names::{Instance, NameChange, NameStatus, PendingChanges, Zone};
use dunlin_network::{Host, NetworkMap, NetworkNames};
use host_resolver::{container_upstreams, host_conf, read_upstreams};

use crate::network::dockerd::DaemonSettings;
use crate::settings::{DNS, Settings, WorkloadDns};

/// How often to refresh the host's resolvers and the round-trip times, which decide which nodes are near.
const MEASURE_EVERY: Duration = Duration::from_secs(5);
/// After a snapshot, publishing pauses for this many times its duration. A large service's snapshot blocks the agent
/// for milliseconds, and thousands of its instances can change within seconds.
const PAUSE: u32 = 9;
/// The upper limit of that pause. A snapshot may have taken long only because the host was suspended.
const LONGEST_PAUSE: Duration = Duration::from_millis(250);
/// How long a restarted agent lets queries wait until it knows the zone. Few clients wait longer.
pub(crate) const HOLD: Duration = Duration::from_secs(5);
/// How long a shutdown waits for answers in flight.
const STOP_TIMEOUT: Duration = Duration::from_millis(200);

// The firewall must recognise the queries that the server forwards.
const _: () = assert!(dunlin_dns::FORWARDED_DSCP == dunlin_firewall::marks::FORWARDED_DSCP);

/// The DNS server, and the name changes that it has not received yet.
#[derive(Debug)]
pub(crate) struct NameServer {
    server: DnsServer,
    me: NodeId,
    domain: String,
    cluster: String,
    /// The networks of `--dns-allow`.
    pub(crate) allowed: Vec<ipnet::IpNet>,
    /// The host's addresses on the bridges of its containers: in the engine's own network, and in the service network.
    pub(crate) bridge_addresses: Vec<IpAddr>,
    /// The upstream resolvers that the operator configured.
    forward: Vec<Upstream>,
    /// The host's resolvers as last read. Set only if the server forwards zones without a configured upstream to them.
    follows: Option<Vec<Upstream>>,
    /// The folder in `/proc` of the Docker daemon whose settings were read last.
    daemon: Option<PathBuf>,
    pending: PendingChanges,
    /// The earliest time for the next snapshot.
    publish_at: Instant,
    workloads: WorkloadDns,
    resolvers: Arc<Resolvers>,
    /// True once the server answers for the cluster's zone.
    knows_zone: bool,
    /// The number of listen addresses when the sockets were last handed to systemd.
    handed_over: usize,
    /// When the round-trip times are next refreshed.
    measure_at: Instant,
    /// Why the server does not listen at the host's pool address.
    pub(crate) pool_error: Option<String>,
}

impl NameServer {
    /// Starts the server. `pool` is the address at which the previous agent served the service network.
    pub(crate) fn start(
        settings: &Settings,
        cluster: ClusterId,
        me: NodeId,
        seed: Seed,
        resolvers: Arc<Resolvers>,
        pool: Option<IpAddr>,
    ) -> Result<Self, DnsError> {
        let mut listen = if settings.dns.is_empty() { vec![DNS] } else { settings.dns.clone() };
        if let WorkloadDns::At(ip) = settings.workload_dns {
            listen.push(SocketAddr::new(ip, PORT));
        }
        let mut config =
            DnsConfig::new(listen_addresses::without_covered(listen), &settings.domain, &cluster.to_string(), seed);
        config.here = Some(me);
        config.knows_zone = false;
        config.pool_listener = pool;
        config.store = handover::store();
        // After a boot no client depends on this server yet, and the zone may take long.
        if pool.is_some() || config.store.as_ref().is_some_and(|store| !store.is_empty()) {
            config.hold = HOLD;
        }
        // systemd's copies of the old sockets would prevent a bind.
        if config.store.as_ref().is_some_and(|store| store.has_other_wildcards(&config.listen)) {
            handover::close_all();
        }
        config.clients = Arc::clone(resolvers.clients());
        config.allow.extend(settings.dns_allow.iter().copied());
        // Allow the host's addresses but not their subnets: a public subnet contains other people's hosts.
        config.own = dunlin_host::addresses();
        config.rate = settings.dns_rate;
        config.forward.clone_from(&settings.dns_forward);
        let domain = config.domain.clone();
        let cluster = config.cluster.clone();
        let forward = config.forward.clone();
        let server = DnsServer::start(config)?;
        server.set_container_listeners(vec![host_network_address(me)]);
        let workloads = settings.workload_dns;
        let mut names = Self {
            server,
            me,
            domain,
            cluster,
            allowed: settings.dns_allow.clone(),
            bridge_addresses: Vec::new(),
            forward,
            follows: None,
            daemon: None,
            pending: PendingChanges::default(),
            publish_at: Instant::ZERO,
            workloads,
            resolvers,
            knows_zone: false,
            handed_over: 0,
            measure_at: Instant::ZERO,
            pool_error: None,
        };
        if let WorkloadDns::At(ip) = workloads {
            names.set_container_address(ip);
        }
        if let Some(ip) = pool {
            names.listen_in_pool(ip);
        }
        names.read_host();
        Ok(names)
    }

    /// Listens on port 53 of the node's address `own`. Workloads of other nodes use it as their second server, and the
    /// zone's NS records point there.
    ///
    /// Does nothing if the listen addresses are configured, or if `own` is loopback: no other host can reach that, and
    /// the host's resolver may need the port later. A failure is harmless, because other nodes then use another server.
    pub(crate) fn serve_others(&mut self, settings: &Settings, own: IpAddr) {
        let at = SocketAddr::new(own, PORT);
        if !settings.dns.is_empty() || settings.workload_dns != WorkloadDns::Auto || own.is_loopback() {
            return;
        }
        match self.server.listen(at) {
            Ok(()) => {
                self.forward_all();
                self.read_host();
            }
            Err(error) => tracing::debug!(%error, "cannot serve DNS to workloads of other nodes"),
        }
    }

    /// Listens for the processes of this host that get their own `resolv.conf`. If they cannot get one, or the port is
    /// taken, they use the host's resolver.
    pub(crate) async fn serve_processes(&mut self, me: NodeId, keeper: &Path) {
        if self.workloads == WorkloadDns::Off || !keeper::supports_private_mounts(keeper).await {
            return;
        }
        let ip = process_address(me);
        if let Err(error) = self.listen(ip) {
            tracing::info!(%error, "cannot serve DNS to processes; they use the host's resolver");
            return;
        }
        self.resolvers.set_process_server(ip);
        self.forward_all();
        self.read_host();
    }

    /// Reads the DNS settings of a Docker daemon that is new. A daemon does not change them while it runs.
    fn follow_engine(&mut self) {
        let is_known = self.daemon.as_deref().is_some_and(Path::exists);
        // A Docker daemon beside Podman runs none of this node's containers.
        if is_known || self.workloads == WorkloadDns::Off || self.resolvers.is_bridge_expected() {
            return;
        }
        let process = DaemonSettings::find_process();
        let engine = match process.as_deref().and_then(DaemonSettings::of_process) {
            Some(daemon) => daemon.dns(),
            // Containers may outlive a daemon that has stopped.
            None if self.daemon.is_some() => return,
            None => DaemonSettings::of_default_file().dns(),
        };
        self.daemon = process;
        if engine == self.resolvers.engine() {
            return;
        }

        tracing::info!(?engine, "containers get the engine's DNS settings");
        let ip = host_network_address(self.me);
        let needs_address = !engine.servers.is_empty() && self.resolvers.process_server().is_some();
        let for_host_network = (needs_address && self.listen(ip).is_ok()).then_some(ip);
        self.resolvers.set_engine(engine, for_host_network);
        self.follow_host();
        self.read_host();
    }

    /// Listens on the bridge address, once that is known. If that fails, containers use their engine's resolver.
    pub(crate) fn serve_containers(&mut self, bridge: Option<IpAddr>) {
        self.follow_engine();
        if let Some(ip) = bridge {
            self.add_bridge_address(ip);
        }
        let (WorkloadDns::Auto, Some(ip)) = (self.workloads, bridge) else { return };
        // Try only once: a port that another program holds is unlikely to become free.
        self.workloads = WorkloadDns::At(ip);
        let at = SocketAddr::new(ip, PORT);
        let is_early = self.resolvers.is_bridge_expected() && !covers(self.server.addresses(), at);
        if let Err(error) = if is_early { self.server.listen_early(at) } else { self.listen(ip) } {
            tracing::info!(%error, "cannot serve DNS to containers; set --workload-dns to another address, or to off");
            return;
        }
        self.set_container_address(ip);
        self.read_host();
    }

    /// Makes the server answer service network clients from this map, and listen at the host's pool address.
    pub(crate) fn set_network(&mut self, map: Arc<NetworkMap>) {
        let address = map.hosts.get(&self.me).and_then(Host::pool_address).map(IpAddr::V4);
        let here = address.filter(|ip| self.workloads != WorkloadDns::Off && self.listen_in_pool(*ip));
        let names = NetworkNames::new(Arc::clone(&map), self.me).with_search_domains(self.resolvers.default_domains());
        let on_host = self.resolvers.process_server().map(|ip| vec![ip, host_network_address(self.me)]);
        self.server.set_network(names, on_host.unwrap_or_default());
        self.resolvers.set_network(&map, self.me, here);
        let is_published = map.ingress.ports.contains_key(&Port { protocol: Protocol::Udp, number: PORT });
        if self.server.set_port_published(is_published) && self.follows.is_some() {
            self.forward_all();
        }
    }

    fn add_bridge_address(&mut self, ip: IpAddr) {
        if !self.bridge_addresses.contains(&ip) {
            self.bridge_addresses.push(ip);
        }
    }

    /// True if the server listens on port 53 of this pool address, which the host may not have yet.
    fn listen_in_pool(&mut self, ip: IpAddr) -> bool {
        self.add_bridge_address(ip);
        let at = SocketAddr::new(ip, PORT);
        if !covers(self.server.addresses(), at)
            && let Err(error) = self.server.listen_early(at)
        {
            tracing::warn!(%error, "cannot serve DNS to containers in the service network");
            self.pool_error = Some(format!("{error}; free the port, and restart the agent"));
            return false;
        }
        self.pool_error = None;
        if self.follows.is_none() {
            self.forward_all();
        }
        true
    }

    /// Listens on port 53 of `ip`, unless the server already does.
    fn listen(&mut self, ip: IpAddr) -> Result<(), DnsError> {
        let at = SocketAddr::new(ip, PORT);
        if covers(self.server.addresses(), at) { Ok(()) } else { self.server.listen(at) }
    }

    /// Makes `ip` the name server of containers.
    fn set_container_address(&mut self, ip: IpAddr) {
        self.server.set_container_listeners(vec![ip, host_network_address(self.me)]);
        self.resolvers.set_container_server(ip);
        self.forward_all();
    }

    /// Forwards all other zones to the host's resolvers, unless an upstream covers them. Workloads have no other
    /// server.
    fn forward_all(&mut self) {
        if self.forward.iter().all(|upstream| upstream.zone.is_some()) {
            self.follows = Some(Vec::new());
            self.follow_host();
        }
    }

    /// Updates the upstreams from the host's current resolvers, because networks change while an agent runs.
    fn follow_host(&mut self) {
        let Some(known) = &mut self.follows else { return };
        let servers = read_upstreams();
        let for_containers = container_upstreams(&self.resolvers.engine().servers, &servers);
        self.server.forward_for_containers(&[self.forward.as_slice(), for_containers.as_slice()].concat());
        if *known != servers {
            let upstreams: Vec<Upstream> = self.forward.iter().chain(&servers).cloned().collect();
            *known = servers;
            self.server.forward(&upstreams);
        }
    }

    fn read_host(&self) {
        self.resolvers.read_host(self.server.addresses(), &host_conf());
    }

    /// Publishes or withdraws the public zone. The other addresses are served if one cannot be opened.
    pub(crate) fn set_public_zone(&mut self, zone: Option<PublicZone>) -> Result<(), DnsError> {
        let before = self.server.public_listeners();
        let result = self.server.set_public_zone(zone);
        if before != self.server.public_listeners() {
            // The next `publish` then closes the unused sockets, and hands the others to systemd.
            self.handed_over = 0;
        }
        result
    }

    /// The addresses at whose port 53 the server answers for the public zone.
    pub(crate) fn public_listeners(&self) -> Vec<IpAddr> {
        self.server.public_listeners().iter().map(SocketAddr::ip).collect()
    }

    /// The private clients that have lately got no answer because of the public zone.
    pub(crate) fn list_refused_clients(&self) -> Vec<IpAddr> {
        self.server.list_refused_clients()
    }

    /// Remembers a change until it is published.
    pub(crate) fn change(&mut self, change: NameChange) {
        self.pending.add(change);
    }

    /// When the pending changes are due to be published; none if there are none.
    pub(crate) fn next(&self) -> Option<Instant> {
        (!self.pending.is_empty()).then_some(self.publish_at)
    }

    /// Publishes all pending changes as one snapshot, if the pause is over. Called at the end of a turn. The server
    /// starts to answer for the zone when the node has come up, with all changes up to then.
    pub(crate) fn publish(&mut self, has_come_up: bool) {
        let comes_up = has_come_up && !self.knows_zone;
        let began = clock::now();
        if !self.pending.is_empty() && (comes_up || began >= self.publish_at) {
            self.server.apply(&self.pending.take());
            let ended = clock::now();
            self.publish_at = ended + pause(ended.since(began));
        }
        if comes_up {
            self.knows_zone = true;
            self.server.mark_zone_ready();
            self.resolvers.mark_up();
        }
        if self.knows_zone && self.handed_over != self.server.addresses().len() {
            self.handed_over = self.server.addresses().len();
            handover::keep_only_served();
        }
    }

    /// Refreshes the round-trip times to other nodes and the host's resolvers, if that is due.
    pub(crate) fn measure(&mut self, now: Instant, round_trips: impl FnOnce() -> BTreeMap<NodeId, Duration>) {
        if now >= self.measure_at {
            self.measure_at = now + MEASURE_EVERY;
            self.server.set_round_trips(&round_trips());
            self.server.set_name_servers(self.answering());
            // The search for a daemon reads all of `/proc`, so a host that never had one is searched only on news.
            if self.daemon.is_some() {
                self.follow_engine();
            }
            self.follow_host();
        }
    }

    /// The node addresses that serve the zone on port 53: this node's own, and those of other nodes that answered a
    /// probe.
    fn answering(&self) -> BTreeSet<IpAddr> {
        let zone = self.server.zone();
        let listens = |ip: &IpAddr| covers(self.server.addresses(), SocketAddr::new(*ip, PORT));
        zone.own_addresses().filter(listens).chain(self.resolvers.answering()).collect()
    }

    /// Counters of the answers so far.
    pub(crate) fn answers(&self) -> DnsAnswers {
        self.server.answers()
    }

    /// The listen addresses and the zone's name.
    pub(crate) fn served(&self) -> (&[SocketAddr], &str) {
        (self.server.addresses(), &self.domain)
    }

    /// The cluster's id, as in the zone's TXT record.
    pub(crate) fn cluster(&self) -> &str {
        &self.cluster
    }

    /// The zone that the server currently answers from.
    pub(crate) fn zone(&self) -> Arc<Zone> {
        self.server.zone()
    }

    /// Explains the records at a name, and which allocations are excluded and why.
    pub(crate) fn explain(&self, node: &Node, typed: &str) -> ResolvedName {
        let zone = self.server.zone();
        let name = zone.parse_input(typed);
        let (standing, records) = zone.describe(&name);
        let target = zone.service_of(&name);
        let choice = zone.explain(&name);
        let left_out = |instance: &Instance| choice.why_not(instance).map(str::to_owned);
        ResolvedName {
            name: name.to_string(),
            standing: match standing {
                NameStatus::Exists => NameStanding::Exists,
                NameStatus::Nothing => NameStanding::Nothing,
                NameStatus::NotOurs if self.server.forwards(&name) => NameStanding::Forwarded,
                NameStatus::NotOurs => NameStanding::Refused,
            }
            .to_string(),
            records: records.iter().map(ToString::to_string).collect(),
            service: target.as_ref().map(|(service, stack)| format!("{stack}/{service}")),
            instances: target
                .map(|(service, stack)| query::named(node, &service, &stack, left_out))
                .unwrap_or_default(),
        }
    }

    pub(crate) async fn stop(self) {
        self.server.stop(STOP_TIMEOUT).await;
    }
}

/// The loopback address at which processes query this node. Unlike an engine's network, it always exists, and two
/// agents on a host do not swap it when they restart. It avoids 127.0.0.0/16, which other programs use.
fn process_address(me: NodeId) -> IpAddr {
    // A node id is a hash, so its first bytes are uniformly distributed.
    let [a, b, c, ..] = me.0;
    Ipv4Addr::new(127, a % 254 + 1, b, c).into()
}

/// The loopback address at which containers on the host's network query this node, if the engine has its own `dns`.
/// Nothing else tells their queries from those of processes.
fn host_network_address(me: NodeId) -> IpAddr {
    let mut other = me;
    other.0[2] ^= 1;
    process_address(other)
}

/// The pause after a snapshot that took `took` to build.
fn pause(took: Duration) -> Duration {
    took.saturating_mul(PAUSE).min(LONGEST_PAUSE)
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::model::NodeName;
    use dunlin_names::Fqdn;

    use super::*;

    fn settings() -> Settings {
        Settings { dns: vec!["127.0.0.1:0".parse().unwrap()], ..Settings::of_test(Path::new("none")) }
    }

    fn started(settings: &Settings) -> NameServer {
        let resolvers = Arc::new(Resolvers::new(&settings.domain));
        NameServer::start(settings, ClusterId([1; 16]), NodeId([1; 16]), Seed(1), resolvers, None).unwrap()
    }

    #[tokio::test]
    async fn node_address_serves_port_53_unless_listen_addresses_are_configured() {
        let configured = settings();
        let default = Settings { dns: Vec::new(), ..settings() };
        let off = Settings { workload_dns: WorkloadDns::Off, ..default.clone() };
        let mut names = started(&configured);
        let mut serves = |settings: &Settings, own: IpAddr| {
            names.serve_others(settings, own);
            names.served().0.contains(&SocketAddr::new(own, 53))
        };
        let own = dunlin_host::own_address(None);
        let loopback = [127, 0, 53, 4].into();
        assert!(!serves(&configured, own) && !serves(&off, own) && !serves(&default, loopback));
        if !serves(&default, own) {
            dunlin_test_host::skip_test(
                "node_address_serves_port_53_unless_listen_addresses_are_configured",
                "port 53 cannot be opened: not root, no network, or another server there?",
            );
        }
    }

    #[tokio::test]
    async fn zones_without_an_upstream_are_forwarded_to_host_resolvers() {
        if dunlin_drivers::resolv_conf::servers(&host_conf()).is_empty() {
            return dunlin_test_host::skip_test(
                "zones_without_an_upstream_are_forwarded_to_host_resolvers",
                "this host has no resolver",
            );
        }
        let forwards = |names: &NameServer, name| names.server.forwards(&Fqdn::parse(name));
        for (upstream, before) in [("corp.example=192.0.2.53", false), ("192.0.2.53", true)] {
            let mut names = started(&Settings { dns_forward: vec![upstream.parse().unwrap()], ..settings() });
            assert!(forwards(&names, "host.corp.example") && forwards(&names, "example.org") == before);
            names.set_container_address([127, 0, 0, 1].into());
            assert!(forwards(&names, "host.corp.example") && forwards(&names, "example.org"));
            assert_eq!(names.follows.is_some(), !before, "a catch-all upstream replaces the host's resolvers");
        }
    }

    #[tokio::test]
    async fn changes_wait_for_the_pause_unless_the_node_comes_up() {
        let mut names = started(&settings());
        let node = |n: u8| NameChange::Node {
            node: NodeId([n; 16]),
            name: NodeName::new(&format!("n{n}")).unwrap(),
            address: Some([192, 0, 2, n].into()),
            second: None,
            labels: BTreeMap::new(),
        };
        let knows = |names: &NameServer, n: u8| names.zone().has_node_at([192, 0, 2, n].into());
        names.change(node(1));
        names.publish(false);
        assert!(knows(&names, 1) && names.next().is_none());
        // Far enough in the future that the test cannot reach it.
        let later = clock::now() + Duration::from_secs(3_600);
        names.publish_at = later;
        names.change(node(2));
        names.publish(false);
        assert_eq!((knows(&names, 2), names.next()), (false, Some(later)));
        names.publish(true);
        assert!(knows(&names, 2) && names.next().is_none());
    }

    #[test]
    fn pause_after_a_snapshot_is_at_most_250_ms() {
        let ms = Duration::from_millis;
        assert_eq!([0, 2, 100, 3_600_000].map(|took| pause(ms(took))), [0, 18, 250, 250].map(ms));
    }

    #[test]
    fn host_addresses_do_not_include_their_subnets() {
        let own = dunlin_host::addresses();
        let here = [127, 0, 0, 1].into();
        let beside = [127, 0, 0, 9].into();
        assert!(own.contains(&here) && !own.contains(&beside));
    }

    #[test]
    fn process_server_address_derives_from_node_id_and_avoids_127_0() {
        let of = |a: u8, b: u8| process_address(NodeId([a, b, 9, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4])).to_string();
        assert_eq!([of(73, 5), of(0, 0), of(255, 255)], ["127.74.5.9", "127.1.0.9", "127.2.255.9"]);
        assert_eq!(of(253, 255), "127.254.255.9");
    }
}
