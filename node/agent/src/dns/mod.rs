//! From the core's statements about names to this node's DNS server.

pub(crate) mod listen_addresses;
mod network;
pub mod resolvers;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dunlin_core::Node;
use dunlin_core::query::{self, NamedRow};
use dunlin_dns::{DnsAnswers, DnsConfig, DnsError, DnsServer, Upstream};
use dunlin_gossip::id::{ClusterId, NodeId};
use dunlin_gossip::rng::Seed;
use dunlin_gossip::time::Instant;
use dunlin_names::{Instance, NameChange, Pending, Standing, Zone};
use dunlin_network::{Host, NetworkMap, NetworkNames};
use schemars::JsonSchema;
use serde::Serialize;

use crate::host;
use crate::host::clock;
use crate::keeper::mounts;
use crate::settings::{DNS, Settings};
use resolvers::{Resolvers, WorkloadDns};

/// What this host asks for names.
pub(crate) const RESOLV_CONF: &str = "/etc/resolv.conf";
/// What systemd-resolved asks, where that is what this host asks.
const BEHIND_RESOLVED: &str = "/run/systemd/resolve/resolv.conf";
/// How often the round trips to other nodes are looked at, which say what is near, and the host's resolvers.
const MEASURE_EVERY: Duration = Duration::from_secs(5);
/// After a snapshot comes a pause of so many times as long as it took: a large service's takes milliseconds, in which
/// the agent does nothing else, and thousands of its instances can change within seconds.
const PAUSE: u32 = 9;
/// But no longer than this: one may have taken long because the host stood still.
const LONGEST_PAUSE: Duration = Duration::from_millis(250);
/// For answers under way at the end.
const GOODBYE: Duration = Duration::from_millis(200);

/// The server, and what it shall hear after this turn.
#[derive(Debug)]
pub(crate) struct Names {
    server: DnsServer,
    me: NodeId,
    domain: String,
    cluster: String,
    /// Whom the operator names for other zones.
    forward: Vec<Upstream>,
    /// Whom the host asked when that was looked at last, if they are asked for what nobody was named for.
    follows: Option<Vec<Upstream>>,
    pending: Pending,
    /// When the next snapshot may be made.
    publish_at: Instant,
    workloads: WorkloadDns,
    resolvers: Arc<Resolvers>,
    /// The zone's names are answered.
    knows_zone: bool,
    /// When the round trips are looked at next.
    measure_at: Instant,
}

/// What stands at a name, and why.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "ResolvedName")]
pub struct Explained {
    /// The whole name.
    pub name: String,
    /// `exists`, `nothing` (NXDOMAIN), `forwarded` or `refused`.
    pub standing: &'static str,
    /// All its records, as lines of a zone file.
    pub records: Vec<String>,
    /// `stack/service` that it leads to.
    pub service: Option<String>,
    /// That service's allocations, and what leaves some of them out.
    pub instances: Vec<NamedRow>,
}

impl Names {
    pub(crate) fn start(
        settings: &Settings,
        cluster: ClusterId,
        me: NodeId,
        seed: Seed,
        resolvers: Arc<Resolvers>,
    ) -> Result<Self, DnsError> {
        let mut listen = if settings.dns.is_empty() { vec![DNS] } else { settings.dns.clone() };
        if let WorkloadDns::At(ip) = settings.workload_dns {
            listen.push(SocketAddr::new(ip, resolvers::PORT));
        }
        let mut config = DnsConfig::new(listen_addresses::apart(listen), &settings.domain, &cluster.to_string(), seed);
        config.here = Some(me);
        config.knows_zone = false;
        config.clients = Arc::clone(resolvers.clients());
        config.allow.extend(settings.dns_allow.iter().copied());
        // Not the networks that they are in: beside a host with a public address are those of others.
        config.own = host::addresses();
        config.rate = settings.dns_rate;
        config.forward.clone_from(&settings.dns_forward);
        let (domain, cluster, forward) = (config.domain.clone(), config.cluster.clone(), config.forward.clone());
        let (server, workloads) = (DnsServer::start(config)?, settings.workload_dns);
        let mut names = Self {
            server,
            me,
            domain,
            cluster,
            forward,
            follows: None,
            pending: Pending::default(),
            publish_at: Instant::ZERO,
            workloads,
            resolvers,
            knows_zone: false,
            measure_at: Instant::ZERO,
        };
        if let WorkloadDns::At(ip) = workloads {
            names.told(ip);
        }
        names.read_host();
        Ok(names)
    }

    /// Listens where the workloads of other nodes look for their second server, and who follows the zone's NS records: port 53 of an
    /// address by which nodes reach this one. Not if somebody said where to listen, and without a word where it cannot: they look
    /// elsewhere. Nor on the loopback network, where nobody comes from elsewhere, and the host's own resolver may come later.
    pub(crate) fn serve_others(&mut self, settings: &Settings, own: IpAddr) {
        let at = SocketAddr::new(own, resolvers::PORT);
        if !settings.dns.is_empty() || settings.workload_dns != WorkloadDns::Auto || own.is_loopback() {
            return;
        }
        match self.server.listen(at) {
            Ok(()) => {
                self.forward_all();
                self.read_host();
            }
            Err(error) => tracing::debug!(%error, "workloads of other nodes do not ask this one for names"),
        }
    }

    /// Listens where processes of this host ask that see a `resolv.conf` of their own. Where they cannot, or the port is another's,
    /// they ask what the host asks.
    pub(crate) async fn serve_processes(&mut self, me: NodeId, keeper: &Path) {
        if self.workloads == WorkloadDns::Off || !mounts::can_be_had(keeper).await {
            return;
        }
        let ip = resolvers::of_processes(me);
        if let Err(error) = self.listen(ip) {
            tracing::info!(%error, "processes ask what this host asks for names");
            return;
        }
        self.resolvers.here_for_processes(ip);
        self.forward_all();
        self.read_host();
    }

    /// Listens where containers reach this host, once that is known. Where it cannot, they ask what their engine says.
    pub(crate) fn serve_containers(&mut self, bridge: Option<IpAddr>) {
        let (WorkloadDns::Auto, Some(ip)) = (self.workloads, bridge) else { return };
        // Once: an address that another program has now will hardly be free later.
        self.workloads = WorkloadDns::At(ip);
        if let Err(error) = self.listen(ip) {
            tracing::info!(%error, "containers do not ask this node for names; --workload-dns says where they could, or off");
            return;
        }
        self.told(ip);
        self.read_host();
    }

    /// Says that this node takes part in the service network. Running containers keep their `resolv.conf` until the
    /// first map tells which of them are attached.
    pub(crate) fn expect_network(&self) {
        self.resolvers.expect_network();
    }

    /// Answers the members of the service network by this map, and listens for them at the host's pool address.
    pub(crate) fn set_network(&mut self, map: Arc<NetworkMap>) {
        let address = map.hosts.get(&self.me).and_then(Host::pool_address).map(IpAddr::V4);
        let here = address.filter(|ip| self.workloads != WorkloadDns::Off && self.listen_in_pool(*ip));
        self.server.set_network(NetworkNames::new(Arc::clone(&map), self.me), self.resolvers.process_server());
        self.resolvers.set_network(&map, self.me, here);
    }

    /// True if the server listens on port 53 of this pool address, which the host may not have yet.
    fn listen_in_pool(&mut self, ip: IpAddr) -> bool {
        let at = SocketAddr::new(ip, resolvers::PORT);
        if !listen_addresses::covers(self.server.addresses(), at)
            && let Err(error) = self.server.listen_early(at)
        {
            tracing::warn!(%error, "containers cannot ask this node for names in the service network");
            return false;
        }
        if self.follows.is_none() {
            self.forward_all();
        }
        true
    }

    /// Listens on port 53 there, if it does not yet.
    fn listen(&mut self, ip: IpAddr) -> Result<(), DnsError> {
        let at = SocketAddr::new(ip, resolvers::PORT);
        if listen_addresses::covers(self.server.addresses(), at) { Ok(()) } else { self.server.listen(at) }
    }

    /// Containers ask here.
    fn told(&mut self, ip: IpAddr) {
        self.resolvers.here(ip);
        self.forward_all();
    }

    /// Who asks here asks for all names there are: workloads have no other server.
    fn forward_all(&mut self) {
        if self.forward.iter().all(|upstream| upstream.zone.is_some()) {
            self.follows = Some(Vec::new());
            self.follow_host();
        }
    }

    /// Asks whom the host asks now, besides those named for a zone: networks change while an agent runs.
    fn follow_host(&mut self) {
        let Some(known) = &mut self.follows else { return };
        let servers = resolvers::upstreams(&host_conf(), || conf(BEHIND_RESOLVED));
        if *known != servers {
            let upstreams: Vec<Upstream> = self.forward.iter().chain(&servers).cloned().collect();
            *known = servers;
            self.server.forward(&upstreams);
        }
    }

    fn read_host(&self) {
        self.resolvers.read_host(self.server.addresses(), &host_conf());
    }

    /// Remembers a change until it is published.
    pub(crate) fn change(&mut self, change: NameChange) {
        self.pending.add(change);
    }

    /// When changes wait to be published, if any do.
    pub(crate) fn next(&self) -> Option<Instant> {
        (!self.pending.is_empty()).then_some(self.publish_at)
    }

    /// Publishes all changes as one snapshot, at the end of a turn, if it is time to. The zone's names are answered
    /// once the node has come up, and then with all that it knows.
    pub(crate) fn publish(&mut self, has_come_up: bool) {
        let (comes_up, began) = (has_come_up && !self.knows_zone, clock::now());
        if !self.pending.is_empty() && (comes_up || began >= self.publish_at) {
            self.server.apply(&self.pending.take());
            let ended = clock::now();
            self.publish_at = ended + pause(ended.since(began));
        }
        if comes_up {
            self.knows_zone = true;
            self.server.knows_zone();
            self.resolvers.come_up();
        }
    }

    /// Looks at the round trips to other nodes, and whom the host asks for names, if it is time to.
    pub(crate) fn measure(&mut self, now: Instant, round_trips: impl FnOnce() -> BTreeMap<NodeId, Duration>) {
        if now >= self.measure_at {
            self.measure_at = now + MEASURE_EVERY;
            self.server.measure(&round_trips());
            self.server.delegate(self.answering());
            self.follow_host();
        }
    }

    /// Addresses of nodes at which servers of the zone answer on port 53: those of this one where it listens, and those of others
    /// where they were seen to answer.
    fn answering(&self) -> BTreeSet<IpAddr> {
        let zone = self.server.zone();
        let listens =
            |ip: &IpAddr| listen_addresses::covers(self.server.addresses(), SocketAddr::new(*ip, resolvers::PORT));
        zone.own().filter(listens).chain(self.resolvers.answering()).collect()
    }

    /// Answers given so far.
    pub(crate) fn answers(&self) -> DnsAnswers {
        self.server.answers()
    }

    /// Where it listens, and for which zone.
    pub(crate) fn served(&self) -> (&[SocketAddr], &str) {
        (self.server.addresses(), &self.domain)
    }

    /// The cluster's id, as the zone tells it.
    pub(crate) fn cluster(&self) -> &str {
        &self.cluster
    }

    /// All names as they are answered now.
    pub(crate) fn zone(&self) -> Arc<Zone> {
        self.server.zone()
    }

    /// What stands at a name, and which allocations are left out of it and why, as JSON.
    pub(crate) fn explain(&self, node: &Node, typed: &str) -> Vec<u8> {
        let zone = self.server.zone();
        let name = zone.typed(typed);
        let (standing, records) = zone.describe(&name);
        let (meant, choice) = (zone.service_of(&name), zone.choice(&name));
        let left_out = |instance: &Instance| choice.why_not(instance).map(str::to_owned);
        let explained = Explained {
            name: name.to_string(),
            standing: match standing {
                Standing::Exists => "exists",
                Standing::Nothing => "nothing",
                Standing::NotOurs if self.server.forwards(&name) => "forwarded",
                Standing::NotOurs => "refused",
            },
            records: records.iter().map(ToString::to_string).collect(),
            service: meant.as_ref().map(|(service, stack)| format!("{stack}/{service}")),
            instances: meant.map(|(service, stack)| query::named(node, &service, &stack, left_out)).unwrap_or_default(),
        };
        crate::api::read::json(&explained)
    }

    pub(crate) async fn stop(self) {
        self.server.stop(GOODBYE).await;
    }
}

/// After a snapshot that took so long to make.
fn pause(took: Duration) -> Duration {
    took.saturating_mul(PAUSE).min(LONGEST_PAUSE)
}

/// The host's `resolv.conf`; empty if there is none.
pub(crate) fn host_conf() -> String {
    conf(RESOLV_CONF)
}

fn conf(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_gossip::model::NodeName;
    use dunlin_names::Fqdn;

    fn settings() -> Settings {
        Settings { dns: vec!["127.0.0.1:0".parse().unwrap()], ..Settings::of_test(Path::new("none")) }
    }

    fn started(settings: &Settings) -> Names {
        let resolvers = Arc::new(Resolvers::new(&settings.domain));
        Names::start(settings, ClusterId([1; 16]), NodeId([1; 16]), Seed(1), resolvers).unwrap()
    }

    #[tokio::test]
    async fn other_nodes_workloads_are_served_on_port_53_unless_somebody_says_where_to_listen() {
        let (told, untold) = (settings(), Settings { dns: Vec::new(), ..settings() });
        let off = Settings { workload_dns: WorkloadDns::Off, ..untold.clone() };
        let mut names = started(&told);
        let mut serves = |settings: &Settings, own: IpAddr| {
            names.serve_others(settings, own);
            names.served().0.contains(&SocketAddr::new(own, 53))
        };
        let (own, loopback) = (host::own_address(None), [127, 0, 53, 4].into());
        assert!(!serves(&told, own) && !serves(&off, own) && !serves(&untold, loopback));
        if !serves(&untold, own) {
            dunlin_test_host::left_out(
                "other_nodes_workloads_are_served_on_port_53_unless_somebody_says_where_to_listen",
                "port 53 cannot be opened: not root, no network, or another server there?",
            );
        }
    }

    #[tokio::test]
    async fn the_host_s_resolvers_are_asked_for_zones_that_nobody_was_named_for() {
        if resolvers::servers(&host_conf()).is_empty() {
            return dunlin_test_host::left_out(
                "the_host_s_resolvers_are_asked_for_zones_that_nobody_was_named_for",
                "this host has no resolver",
            );
        }
        let forwards = |names: &Names, name| names.server.forwards(&Fqdn::parse(name));
        for (upstream, before) in [("corp.example=192.0.2.53", false), ("192.0.2.53", true)] {
            let mut names = started(&Settings { dns_forward: vec![upstream.parse().unwrap()], ..settings() });
            assert!(forwards(&names, "host.corp.example") && forwards(&names, "example.org") == before);
            names.told([127, 0, 0, 1].into());
            assert!(forwards(&names, "host.corp.example") && forwards(&names, "example.org"));
            assert_eq!(names.follows.is_some(), !before, "who was named for all zones is asked alone");
        }
    }

    #[tokio::test]
    async fn changes_wait_for_the_pause_after_a_snapshot_but_not_beyond_the_moment_at_which_the_node_comes_up() {
        let mut names = started(&settings());
        let node = |n: u8| NameChange::Node {
            node: NodeId([n; 16]),
            name: NodeName::new(&format!("n{n}")).unwrap(),
            address: Some([192, 0, 2, n].into()),
            second: None,
            labels: BTreeMap::new(),
        };
        let knows = |names: &Names, n: u8| names.zone().has_node_at([192, 0, 2, n].into());
        names.change(node(1));
        names.publish(false);
        assert!(knows(&names, 1) && names.next().is_none());
        // Longer than it takes to get there.
        let later = clock::now() + Duration::from_secs(3_600);
        names.publish_at = later;
        names.change(node(2));
        names.publish(false);
        assert_eq!((knows(&names, 2), names.next()), (false, Some(later)));
        names.publish(true);
        assert!(knows(&names, 2) && names.next().is_none());
    }

    #[test]
    fn names_wait_a_quarter_of_a_second_at_most_however_long_the_last_snapshot_took() {
        let ms = Duration::from_millis;
        assert_eq!([0, 2, 100, 3_600_000].map(|took| pause(ms(took))), [0, 18, 250, 250].map(ms));
    }

    #[test]
    fn of_its_own_networks_only_the_host_itself_may_ask() {
        let (own, here, beside) = (host::addresses(), [127, 0, 0, 1].into(), [127, 0, 0, 9].into());
        assert!(own.contains(&here) && !own.contains(&beside));
    }
}
