//! Chooses the name servers of workloads: this node's server, and another node's so that lookups survive an agent
//! restart.
//!
//! Containers get both servers and the search path of their stack. So do processes that can have their own
//! `resolv.conf` (`keeper::mounts`). Other processes use the host's resolver, and get the search path in their
//! environment if that resolver knows the cluster's zone. Generated files are updated when another node's server is
//! found later.
//!
//! Workloads only get servers that have answered for this cluster. If this node has no server for containers, they keep
//! the engine's.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::mem::replace;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_dns::{ClientUpstreams, Upstream};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, ContainerOption, StackName, Workload};
use dunlin_network::NetworkMap;
use futures_util::StreamExt;
use futures_util::stream;
use nix::net::if_::if_nametoindex;
use tokio::sync::{Notify, OnceCell, watch};
use tokio::time::{sleep, timeout};

use dunlin_core::contract::StartSpec;

use crate::api::call::LoopHandle;
use crate::dns::host_conf;
use crate::dns::listen_addresses;
use crate::dns::network::PoolServers;
use crate::status::doctor::{Serves, ask_for_cluster};

/// The DNS port. `resolv.conf` cannot name another one.
pub(crate) const PORT: u16 = 53;
/// How often the servers of other nodes are probed.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// The interval of the first probes, because the nodes of a new cluster come up within about ten seconds.
const FIRST_INTERVAL: Duration = Duration::from_secs(2);
const FIRST_ROUNDS: usize = 6;
/// How long the start of a workload waits for the first probe.
const FIRST_PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of nodes that one round probes.
const MAX_PROBED: usize = 4;
/// Where systemd-resolved listens for this host.
pub(crate) const STUBS: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(127, 0, 0, 53)), IpAddr::V4(Ipv4Addr::new(127, 0, 0, 54))];
/// Resolver options for workloads. A name with a dot is tried unchanged first. glibc skips a silent server after the
/// timeout. musl uses the timeout for the whole lookup, so it must cover a slow forwarded query.
const OPTIONS: [&str; 2] = ["ndots:1", "timeout:3"];
/// musl ignores a longer line of `resolv.conf`, and with it the stack's own domain.
const MAX_LINE: usize = 254;
/// The environment variable that overrides the search path in glibc.
const SEARCH_VARIABLE: &str = "LOCALDOMAIN";

/// Where containers reach this node's DNS server. Processes reach it on loopback, if at all.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum WorkloadDns {
    /// Nowhere: containers use their engine's resolver, and processes use the host's.
    Off,
    /// On the host's address in the engine's default network, if port 53 is free there.
    #[default]
    Auto,
    /// On this address.
    At(IpAddr),
}

/// The lines of a workload's `resolv.conf`.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct ResolvConf {
    pub(crate) servers: Vec<String>,
    pub(crate) search: Vec<String>,
    pub(crate) options: Vec<String>,
}

impl fmt::Display for ResolvConf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.servers.iter().try_for_each(|server| writeln!(f, "nameserver {server}"))?;
        writeln!(f, "search {}", self.search.join(" "))?;
        writeln!(f, "options {}", self.options.join(" "))
    }
}

#[derive(Debug, Default)]
struct Found {
    /// The address at which containers query this node.
    here: Option<IpAddr>,
    /// The address at which processes query this node.
    for_processes: Option<IpAddr>,
    /// Where this node listens.
    listens: Vec<SocketAddr>,
    /// The host's search path. Set only if the host's first resolver knows the cluster's zone, because that resolver is
    /// this node or forwards the zone.
    host: Option<Vec<String>>,
    /// The host's search domains outside the cluster's zone.
    host_domains: Vec<String>,
    /// The addresses of other nodes that answered a probe on port 53.
    answering: BTreeSet<IpAddr>,
    /// The servers of containers in the service network.
    pool: PoolServers,
    /// True while this node takes part in the service network and has no map of it yet.
    is_map_pending: bool,
    /// True if the engine creates its bridge on this host only with the first container, as Podman does.
    is_bridge_expected: bool,
}

/// The name servers for workloads. The drivers read them, and the probe task updates them.
#[derive(Debug)]
pub struct Resolvers {
    zone: String,
    found: Mutex<Found>,
    /// The address of another node's server.
    elsewhere: watch::Sender<Option<IpAddr>>,
    /// Signals that the node has come up and knows its peers.
    up: Notify,
    /// Signals that another node's server was found, or that there is none.
    probed: Notify,
    /// Set once a start has waited for `probed`.
    waited: OnceCell<()>,
    clients: Arc<ClientUpstreams>,
}

impl Resolvers {
    /// Creates an instance with no known servers.
    #[must_use]
    pub fn new(zone: &str) -> Self {
        Self {
            zone: zone.to_owned(),
            found: Mutex::default(),
            elsewhere: watch::Sender::default(),
            up: Notify::new(),
            probed: Notify::new(),
            waited: OnceCell::new(),
            clients: Arc::default(),
        }
    }

    /// The containers that have their own upstream resolvers.
    #[must_use]
    pub const fn clients(&self) -> &Arc<ClientUpstreams> {
        &self.clients
    }

    fn found(&self) -> MutexGuard<'_, Found> {
        // Each field is valid on its own, so a poisoned lock is harmless.
        self.found.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the address at which this node serves containers on port 53.
    pub fn set_container_server(&self, address: IpAddr) {
        self.found().here = Some(address);
        // Containers that an earlier agent started may have another address in their files.
        self.elsewhere.send_modify(|_| {});
    }

    /// Sets the address at which this node serves processes on port 53. They can have their own `resolv.conf`.
    pub fn set_process_server(&self, address: IpAddr) {
        self.found().for_processes = Some(address);
    }

    /// Sets or clears the address of another node's server on port 53.
    pub fn set_second_server(&self, address: Option<IpAddr>) {
        self.elsewhere.send_if_modified(|known| replace(known, address) != address);
    }

    /// The addresses of other nodes that answered a probe on port 53.
    pub(crate) fn answering(&self) -> BTreeSet<IpAddr> {
        self.found().answering.clone()
    }

    /// Returns a receiver that fires whenever running workloads need other name servers, and once at the start.
    pub(crate) fn watch_servers(&self) -> watch::Receiver<Option<IpAddr>> {
        let mut news = self.elsewhere.subscribe();
        news.mark_changed();
        news
    }

    /// Notes that the node has come up, and may take over replicas from other nodes.
    pub(crate) fn mark_up(&self) {
        self.up.notify_one();
    }

    /// Waits for the first probe of other nodes' servers, because many programs read `resolv.conf` only once. Waits
    /// only once and briefly, because the probed nodes may be silent.
    pub(crate) async fn wait_for_first_probe(&self) {
        if self.serves_workloads() {
            let wait = async || {
                let _either = timeout(FIRST_PROBE_TIMEOUT, self.probed.notified()).await;
            };
            self.waited.get_or_init(wait).await;
        }
    }

    fn serves_workloads(&self) -> bool {
        let found = self.found();
        found.here.or(found.for_processes).is_some()
    }

    /// True if this node's server has a socket at exactly this address.
    pub(crate) fn listens_at(&self, at: SocketAddr) -> bool {
        self.found().listens.contains(&at)
    }

    /// Records this node's listen addresses, and checks whether the host's `resolv.conf` (`text`) points to one of
    /// them.
    pub(crate) fn read_host(&self, listens: &[SocketAddr], text: &str) {
        self.found().listens = listens.to_vec();
        self.update_host(text, false);
    }

    /// Updates the host's search path from its `resolv.conf`. `answers` is true if its first server knows this cluster.
    fn update_host(&self, text: &str, answers: bool) {
        let mut found = self.found();
        let knows_us =
            servers(text).first().is_some_and(|first| answers || listen_addresses::is_ours(&found.listens, *first));
        found.host = knows_us.then(|| search(text));
        // systemd-resolved writes a dot for none. A domain in the zone would make another stack's bare names resolve.
        let zone = format!(".{}", self.zone);
        let is_outside = |domain: &String| !format!(".{}", domain.to_ascii_lowercase()).ends_with(&zone);
        let domains = search(text).into_iter().map(|domain| domain.trim_end_matches('.').to_owned());
        found.host_domains = domains.filter(|domain| !domain.is_empty() && is_outside(domain)).collect();
    }

    /// Probes whether the host's resolver knows this cluster.
    async fn probe_host(&self, text: &str, cluster: &str) {
        self.update_host(text, host_knows(text, &self.zone, cluster).await);
    }

    fn search(&self, stack: &StackName) -> String {
        format!("{stack}.{}", self.zone)
    }

    /// Notes that the host will get the address of the engine's bridge, even if it does not have it now.
    pub(crate) fn expect_bridge(&self) {
        self.found().is_bridge_expected = true;
    }

    pub(crate) fn is_bridge_expected(&self) -> bool {
        self.found().is_bridge_expected
    }

    pub(super) fn expect_network(&self) {
        self.found().is_map_pending = true;
    }

    /// Takes the servers and the attached containers from a new map. `here` is where this node listens in the pool.
    pub(super) fn set_network(&self, map: &NetworkMap, me: NodeId, here: Option<IpAddr>) {
        let mut found = self.found();
        let next = found.pool.next(map, me, here);
        let changes_files = replace(&mut found.is_map_pending, false) || next.changes_files(&found.pool);
        found.pool = next;
        drop(found);
        if changes_files {
            self.elsewhere.send_modify(|_| {});
        }
    }

    /// The address at which processes query this node, if they do.
    pub(super) fn process_server(&self) -> Option<IpAddr> {
        self.found().for_processes
    }

    /// True if the container has an address in the service network.
    pub(crate) fn is_attached(&self, alloc: AllocId) -> bool {
        self.found().pool.attached.contains(&alloc)
    }

    /// The `resolv.conf` of a new container. None if it cannot reach this node's server and keeps the engine's.
    pub(crate) fn conf_for_container(
        &self,
        alloc: AllocId,
        stack: &StackName,
        options: &[ContainerOption],
    ) -> Option<ResolvConf> {
        let elsewhere = *self.elsewhere.borrow();
        let found = self.found();
        let (here, elsewhere) = if found.pool.attached.contains(&alloc) {
            (found.pool.here.or(found.here), found.pool.elsewhere)
        } else if options.contains(&ContainerOption::HostNetwork) {
            (found.for_processes.or(found.here), elsewhere)
        } else {
            (found.here, elsewhere)
        };
        let mut conf = self.conf(here?, elsewhere, stack);
        // Outside the service network a service has no address until it is ready, and glibc would go on to `db.lan`.
        let is_member = found.pool.attached.contains(&alloc)
            || (options.contains(&ContainerOption::HostNetwork) && found.pool.here.and(found.for_processes).is_some());
        // As in Docker, `dns_search` replaces the host's domains.
        if is_member && !options.iter().any(|option| matches!(option, ContainerOption::DnsSearch(_))) {
            for domain in &found.host_domains {
                if format!("search {} {domain}", conf.search.join(" ")).len() <= MAX_LINE {
                    conf.search.push(domain.clone());
                }
            }
        }
        Some(conf)
    }

    /// True while this node takes part in the service network and cannot tell yet which containers are attached.
    pub(crate) fn is_map_pending(&self) -> bool {
        self.found().is_map_pending
    }

    /// The `resolv.conf` of a process of the stack. None if processes use the host's file.
    pub(crate) fn conf_for_process(&self, stack: &StackName) -> Option<ResolvConf> {
        let here = self.process_server()?;
        Some(self.conf(here, *self.elsewhere.borrow(), stack))
    }

    fn conf(&self, here: IpAddr, elsewhere: Option<IpAddr>, stack: &StackName) -> ResolvConf {
        let servers = [here].iter().chain(&elsewhere).map(ToString::to_string).collect();
        let options = OPTIONS.map(str::to_owned).to_vec();
        ResolvConf { servers, search: vec![self.search(stack)], options }
    }

    /// Puts the stack's search path into the environment of a process that uses the host's `resolv.conf`, unless the
    /// specification sets one. Servers and options remain the host's.
    pub(crate) fn set_search_path(&self, spec: &mut StartSpec) {
        if let Workload::Exec(_) = spec.workload {
            self.add_search_path(&spec.replica.service.stack, &mut spec.environment);
        }
    }

    fn add_search_path(&self, stack: &StackName, environment: &mut BTreeMap<String, String>) {
        let found = self.found();
        let Some(host) = found.host.as_ref().filter(|_| found.for_processes.is_none()) else { return };
        let path = std::iter::once(self.search(stack)).chain(host.iter().cloned()).collect::<Vec<_>>().join(" ");
        environment.entry(SEARCH_VARIABLE.to_owned()).or_insert(path);
    }
}

/// The loopback address at which processes query this node. Unlike an engine's network, it always exists, and two
/// agents on a host do not swap it when they restart. It avoids 127.0.0.0/16, which other programs use.
pub(crate) fn process_address(me: NodeId) -> IpAddr {
    // A node id is a hash, so its first bytes are uniformly distributed.
    let [a, b, c, ..] = me.0;
    Ipv4Addr::new(127, a % 254 + 1, b, c).into()
}

/// True if the first server of a `resolv.conf` answers for this cluster.
pub(crate) async fn host_knows(text: &str, zone: &str, cluster: &str) -> bool {
    match servers(text).first() {
        Some(first) => ask_for_cluster(*first, zone, cluster).await.is_some(),
        None => false,
    }
}

/// The name servers of a `resolv.conf`.
pub(crate) fn servers(text: &str) -> Vec<SocketAddr> {
    let named = |line: &str| {
        let mut words = line.split_whitespace();
        words.next().filter(|word| *word == "nameserver")?;
        server(words.next()?)
    };
    text.lines().filter_map(named).collect()
}

/// Parses `192.0.2.53` or `fe80::1%eth0`. None if the interface does not exist.
fn server(text: &str) -> Option<SocketAddr> {
    let Some((ip, interface)) = text.split_once('%') else { return Some(SocketAddr::new(text.parse().ok()?, PORT)) };
    let scope = if_nametoindex(interface).ok().or_else(|| interface.parse().ok())?;
    Some(SocketAddrV6::new(ip.parse().ok()?, PORT, 0, scope).into())
}

/// The resolvers that the host uses.
///
/// Only the stub of systemd-resolved knows which link serves which zone (the split DNS of a VPN). But it may forward
/// back to this node, so the servers in its own file are the fallback.
pub(crate) fn upstreams(host: &str, of_resolved: impl FnOnce() -> String) -> Vec<Upstream> {
    let named = servers(host);
    let is_stub = !named.is_empty() && named.iter().all(|at| STUBS.contains(&at.ip()));
    let behind = if is_stub { servers(&of_resolved()) } else { Vec::new() };
    let all =
        named.into_iter().map(|address| (address, false)).chain(behind.into_iter().map(|address| (address, true)));
    all.map(|(address, is_fallback)| Upstream { zone: None, address, is_fallback }).collect()
}

/// The search path of a `resolv.conf`. The last `search` or `domain` line counts (resolv.conf(5)).
fn search(text: &str) -> Vec<String> {
    let mut path = Vec::new();
    for line in text.lines() {
        let mut words = line.split_whitespace();
        if let Some("search" | "domain") = words.next() {
            path = words.map(str::to_owned).collect();
        }
    }
    path
}

/// Keeps probing for other nodes that serve DNS on port 53, and checks whether the host's resolver knows this cluster.
pub(crate) async fn probe(handle: LoopHandle, resolvers: Arc<Resolvers>, cluster: String) {
    let at_host = async {
        for round in 1.. {
            resolvers.probe_host(&host_conf(), &cluster).await;
            sleep(pause(round)).await;
        }
    };
    // Run both concurrently, because the host's resolver may be silent.
    tokio::select! {
        () = probe_peers(handle, &resolvers, &cluster) => {}
        () = at_host => {}
    }
}

/// The pause after this many rounds.
const fn pause(round: usize) -> Duration {
    if round < FIRST_ROUNDS { FIRST_INTERVAL } else { PROBE_INTERVAL }
}

async fn probe_peers(handle: LoopHandle, resolvers: &Resolvers, cluster: &str) {
    let mut is_up = false;
    let mut chosen = None;
    for round in 1_usize.. {
        let Ok(zone) = handle.zone().await else { return };
        let others = select_probe_targets(zone.peer_addresses(), &resolvers.answering(), chosen, round);
        chosen = probe_nodes(&others, resolvers, cluster, chosen).await;
        // A joining node knows no peers until it has come up.
        if is_up || chosen.is_some() {
            resolvers.probed.notify_one();
        }
        is_up |= timeout(pause(round), resolvers.up.notified()).await.is_ok();
    }
}

/// The other node's server that workloads use as their second one.
type Chosen = Option<(IpAddr, Serves)>;

/// Selects the nodes for a round of probes: those that answered before, then the others in rotation.
///
/// One probe per round is reserved for the rotation until the chosen server serves all names. Otherwise nodes that
/// answer only on their second address, which workloads cannot use, could take up all probes.
fn select_probe_targets(
    mut others: Vec<(IpAddr, Option<IpAddr>)>,
    answering: &BTreeSet<IpAddr>,
    chosen: Chosen,
    round: usize,
) -> Vec<(IpAddr, Option<IpAddr>)> {
    // Sort the chosen server first, so that every round probes it.
    others.sort_by_key(|(first, _)| chosen.is_none_or(|(chosen, _)| chosen != *first));
    let answers = |(first, second): &(IpAddr, Option<IpAddr>)| {
        answering.contains(first) || second.is_some_and(|second| answering.contains(&second))
    };
    // Keep the nodes that answer: the zone lists them, and workloads use one of them.
    let mut places = MAX_PROBED - usize::from(chosen.is_none_or(|(_, serves)| serves < Serves::All));
    let (mut asked, mut rest): (Vec<_>, Vec<_>) = others.into_iter().partition(|node| {
        let is_kept = places > 0 && answers(node);
        places -= usize::from(is_kept);
        is_kept
    });
    let free = MAX_PROBED - asked.len();
    if !rest.is_empty() {
        let by = round.wrapping_mul(free) % rest.len();
        rest.rotate_left(by);
    }
    asked.extend(rest);
    asked.truncate(MAX_PROBED);
    asked
}

/// Probes all addresses of the given nodes, and records which ones answer. Takes the server chosen so far and returns
/// the new choice. A server that refuses other zones is the last resort, because workloads have no other server while
/// this node's agent is down.
async fn probe_nodes(
    others: &[(IpAddr, Option<IpAddr>)],
    resolvers: &Resolvers,
    cluster: &str,
    mut chosen: Chosen,
) -> Chosen {
    // Workloads get only main addresses, because they may have no route to the other IP family.
    let firsts: Vec<IpAddr> = others.iter().map(|(first, _)| *first).collect();
    let addresses: Vec<IpAddr> = others.iter().flat_map(|(first, second)| [Some(*first), *second]).flatten().collect();
    let asked = addresses.into_iter().map(|ip| async move {
        ask_for_cluster(SocketAddr::new(ip, PORT), &resolvers.zone, cluster).await.map(|serves| (ip, serves))
    });
    let mut answers = stream::iter(asked).buffer_unordered(2 * MAX_PROBED);
    let mut answering = BTreeMap::new();
    while let Some(answer) = answers.next().await {
        let Some((ip, serves)) = answer else { continue };
        answering.insert(ip, serves);
        if firsts.contains(&ip) && chosen.is_none_or(|(_, before)| before < serves) {
            chosen = Some((ip, serves));
            resolvers.set_second_server(Some(ip));
            if serves == Serves::All {
                // Wake waiting starts now, instead of after the timeouts of silent nodes.
                resolvers.probed.notify_one();
            }
        }
    }
    let stays = chosen.filter(|(ip, serves)| answering.get(ip) == Some(serves));
    let others = firsts.iter().filter_map(|ip| Some((*ip, *answering.get(ip)?)));
    let chosen = stays.or_else(|| others.max_by_key(|(_, serves)| *serves));
    resolvers.set_second_server(chosen.map(|(ip, _)| ip));
    resolvers.found().answering = answering.into_keys().collect();
    chosen
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::{Pin, pin};
    use std::task::Poll;

    use dunlin_dns::{DnsConfig, DnsServer};
    use dunlin_names::Zone;

    use super::*;
    use crate::api::call::Call;

    const HOST: &str =
        "# made by hand\nnameserver 127.0.0.53\nnameserver 192.0.2.1\ndomain a.example\nsearch b.example c.example\n";

    fn shop() -> StackName {
        StackName::new("shop").unwrap()
    }

    #[test]
    fn container_gets_this_node_then_another_or_keeps_the_engine_resolver() {
        let resolvers = Resolvers::new("dunlin.internal");
        resolvers.set_second_server(Some("192.0.2.7".parse().unwrap()));
        assert_eq!(
            resolvers.conf_for_container(AllocId(1), &shop(), &[]),
            None,
            "this node has no server for containers"
        );
        resolvers.set_container_server("172.17.0.1".parse().unwrap());
        let conf = resolvers.conf_for_container(AllocId(1), &shop(), &[]).unwrap();
        assert_eq!(conf.servers, ["172.17.0.1", "192.0.2.7"]);
        assert_eq!(conf.search, ["shop.dunlin.internal"]);
        assert_eq!(conf.options, ["ndots:1", "timeout:3"]);
    }

    #[test]
    fn container_gets_the_host_s_search_domains_unless_it_has_dns_search() {
        let resolvers = Resolvers::new("dunlin.internal");
        resolvers.set_container_server("172.17.0.1".parse().unwrap());
        resolvers.found().pool.attached.insert(AllocId(1));
        resolvers.read_host(&[], &format!("search lan. . blog.dunlin.internal {} corp.example", "long.".repeat(50)));
        let search =
            |options: &[ContainerOption]| resolvers.conf_for_container(AllocId(1), &shop(), options).unwrap().search;
        assert_eq!(search(&[]), ["shop.dunlin.internal", "lan", "corp.example"]);
        assert_eq!(search(&[ContainerOption::DnsSearch(vec![".".to_owned()])]), ["shop.dunlin.internal"]);
    }

    #[test]
    fn container_outside_the_service_network_gets_none_of_the_host_s_search_domains() {
        let resolvers = Resolvers::new("dunlin.internal");
        resolvers.set_container_server("172.17.0.1".parse().unwrap());
        resolvers.set_process_server("127.74.5.3".parse().unwrap());
        resolvers.read_host(&[], "search lan");
        let search =
            |options: &[ContainerOption]| resolvers.conf_for_container(AllocId(1), &shop(), options).unwrap().search;
        assert_eq!(search(&[ContainerOption::HostNetwork]), ["shop.dunlin.internal"]);
        resolvers.found().pool.here = Some("10.99.1.1".parse().unwrap());
        assert_eq!(search(&[ContainerOption::HostNetwork]), ["shop.dunlin.internal", "lan"]);
        assert_eq!(search(&[]), ["shop.dunlin.internal"]);
    }

    #[test]
    fn process_with_own_resolv_conf_gets_the_servers_and_the_stack_s_domain() {
        let resolvers = Resolvers::new("dunlin.internal");
        resolvers.set_container_server("172.17.0.1".parse().unwrap());
        // The host's search path is left out, even if the host knows the zone.
        resolvers.update_host(HOST, true);
        assert_eq!(resolvers.conf_for_process(&shop()), None, "it uses the host's file");
        resolvers.set_process_server("127.74.5.3".parse().unwrap());
        let text = || resolvers.conf_for_process(&shop()).unwrap().to_string();
        assert_eq!(text(), "nameserver 127.74.5.3\nsearch shop.dunlin.internal\noptions ndots:1 timeout:3\n");
        resolvers.set_second_server(Some("192.0.2.7".parse().unwrap()));
        assert!(text().starts_with("nameserver 127.74.5.3\nnameserver 192.0.2.7\nsearch shop.dunlin.internal\n"));
        let mut environment = BTreeMap::new();
        resolvers.add_search_path(&shop(), &mut environment);
        assert_eq!(environment, BTreeMap::new());
    }

    #[test]
    fn process_server_address_derives_from_node_id_and_avoids_127_0() {
        let of = |a: u8, b: u8| process_address(NodeId([a, b, 9, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4])).to_string();
        assert_eq!([of(73, 5), of(0, 0), of(255, 255)], ["127.74.5.9", "127.1.0.9", "127.2.255.9"]);
        assert_eq!(of(253, 255), "127.254.255.9");
    }

    #[test]
    fn every_node_is_probed_in_turn_however_many_answer() {
        for (nodes, answer) in (1..=12_u8).flat_map(|nodes| (0..4).map(move |answer| (nodes, answer))) {
            let at = |n: u8| IpAddr::from([192, 0, 2, n]);
            let all: Vec<_> = (0..nodes).map(|n| (at(n), None)).collect();
            let answering: BTreeSet<IpAddr> = (0..answer.min(nodes)).map(at).collect();
            let rounds =
                (1..=usize::from(nodes)).map(|round| select_probe_targets(all.clone(), &answering, None, round));
            let mut asked = BTreeSet::new();
            for look in rounds {
                assert!(look.len() <= MAX_PROBED && answering.iter().all(|ip| look.contains(&(*ip, None))));
                asked.extend(look);
            }
            assert_eq!(asked.len(), all.len(), "{answer} of {nodes} answer");
        }
    }

    #[test]
    fn rotation_continues_while_nodes_answer_only_on_their_second_address() {
        let at = |n: u8| IpAddr::from([192, 0, 2, n]);
        for nodes in 1..=12_u8 {
            let all: Vec<_> = (0..nodes).map(|n| (at(n), Some(at(100 + n)))).collect();
            let mut answering = BTreeSet::new();
            let mut asked = BTreeSet::new();
            for round in 1..=2 * all.len() {
                let look = select_probe_targets(all.clone(), &answering, None, round);
                assert!(look.len() <= MAX_PROBED);
                answering = look.iter().filter_map(|(_, second)| *second).collect();
                asked.extend(look);
            }
            assert_eq!(asked.len(), all.len());
            // Once a server is chosen, all answering nodes keep their places.
            let look = select_probe_targets(all, &answering, Some((at(0), Serves::All)), 1);
            assert!(look.iter().all(|(_, second)| second.is_some_and(|second| answering.contains(&second))));
        }
    }

    #[test]
    fn rotation_continues_while_the_chosen_server_refuses_other_zones() {
        let at = |n: u8| IpAddr::from([192, 0, 2, n]);
        for (nodes, chosen) in (1..=12_u8).flat_map(|nodes| (0..nodes).map(move |chosen| (nodes, at(chosen)))) {
            let all: Vec<_> = (0..nodes).map(|n| (at(n), None)).collect();
            let mut answering = BTreeSet::from([chosen]);
            let mut asked = BTreeSet::new();
            for round in 1..=2 * all.len() {
                let look = select_probe_targets(all.clone(), &answering, Some((chosen, Serves::Zone)), round);
                assert!(look.len() <= MAX_PROBED && look.contains(&(chosen, None)));
                answering = look.iter().map(|(first, _)| *first).collect();
                asked.extend(look);
            }
            assert_eq!(asked.len(), all.len(), "{chosen}");
        }
    }

    #[test]
    fn probes_are_spread_evenly_over_the_cluster() {
        use dunlin_gossip::model::NodeName;
        use dunlin_names::NameChange;
        let mut zone = Zone::new("dunlin.internal", "c1", 1);
        for n in 1..=100 {
            zone.apply(&NameChange::Node {
                node: NodeId([n; 16]),
                name: NodeName::new(&format!("n{n}")).unwrap(),
                address: Some([192, 0, 2, n].into()),
                second: None,
                labels: BTreeMap::new(),
            });
        }
        let mut asked: BTreeMap<IpAddr, usize> = BTreeMap::new();
        for n in 1..=100 {
            let others = zone.clone().seen_from(NodeId([n; 16])).peer_addresses();
            assert_eq!(others.len(), 99);
            for (first, _) in select_probe_targets(others, &BTreeSet::new(), None, 1) {
                *asked.entry(first).or_default() += 1;
            }
        }
        assert!(asked.len() == 100 && asked.values().all(|by| *by == MAX_PROBED), "{asked:?}");
    }

    /// Polls the future once. True if it has completed.
    async fn step(future: Pin<&mut impl Future<Output = ()>>) -> bool {
        let mut future = future;
        poll_fn(|context| Poll::Ready(future.as_mut().poll(context).is_ready())).await
    }

    #[tokio::test]
    async fn start_waits_for_the_probe_that_runs_when_the_node_comes_up() {
        let resolvers = Arc::new(Resolvers::new("dunlin.internal"));
        resolvers.set_container_server("172.17.0.1".parse().unwrap());
        let (handle, mut calls) = LoopHandle::new();
        let mut looking = pin!(probe(handle, Arc::clone(&resolvers), "c1".to_owned()));
        let mut waiting = pin!(resolvers.wait_for_first_probe());
        assert!(!step(waiting.as_mut()).await);
        let alone = Arc::new(Zone::new("dunlin.internal", "c1", 1));
        for look in ["at once", "come up"] {
            assert!(!step(looking.as_mut()).await);
            let Some(Call::Zone(back)) = futures_util::FutureExt::now_or_never(calls.next()).flatten() else {
                panic!("no request for the zone: {look}")
            };
            back.send(Arc::clone(&alone)).unwrap();
            resolvers.mark_up();
            assert!(!step(looking.as_mut()).await);
        }
        assert!(step(waiting.as_mut()).await, "nobody else is there");
        assert!(step(pin!(resolvers.wait_for_first_probe())).await, "once is enough");
    }

    #[test]
    fn name_servers_are_read_as_glibc_reads_them() {
        let scoped = |scope| SocketAddr::from(SocketAddrV6::new("fe80::1".parse().unwrap(), PORT, 0, scope));
        let text = "nameserver 192.0.2.53 # office\n#nameserver 192.0.2.1\nnameserver fe80::1%lo\nnameserver\tfe80::1%7\n\
                    nameserver fe80::1%nowhere\nnameservers 192.0.2.2\nnameserver\n";
        let lo = if_nametoindex("lo").unwrap();
        assert_eq!(servers(text), ["192.0.2.53:53".parse().unwrap(), scoped(lo), scoped(7)]);
    }

    #[test]
    fn stub_of_systemd_resolved_is_asked_and_its_servers_are_the_fallback() {
        let upstreams = |host: &str, behind: &str| -> Vec<(String, bool)> {
            let all = upstreams(host, || behind.to_owned());
            all.iter().map(|upstream| (upstream.address.ip().to_string(), upstream.is_fallback)).collect()
        };
        let [stub, network] = ["nameserver 127.0.0.53\n", "nameserver 192.0.2.53\n"];
        assert_eq!(upstreams(stub, network), [("127.0.0.53".into(), false), ("192.0.2.53".into(), true)]);
        assert_eq!(upstreams(stub, ""), [("127.0.0.53".into(), false)], "it may be another program's");
        assert_eq!(upstreams(network, stub), [("192.0.2.53".into(), false)]);
        assert_eq!(upstreams(&[stub, network].concat(), "nameserver 192.0.2.1\n").len(), 2);
        assert_eq!(upstreams("", network), []);
    }

    #[test]
    fn process_environment_gets_only_the_search_path() {
        let resolvers = Resolvers::new("dunlin.internal");
        let environment_of = |mut environment: BTreeMap<String, String>| {
            resolvers.add_search_path(&shop(), &mut environment);
            environment
        };
        assert_eq!(environment_of(BTreeMap::new()), BTreeMap::new(), "the host does not know the zone");
        resolvers.update_host(HOST, true);
        let of = |path: &str| BTreeMap::from([("LOCALDOMAIN".to_owned(), path.to_owned())]);
        assert_eq!(environment_of(BTreeMap::new()), of("shop.dunlin.internal b.example c.example"));
        assert_eq!(environment_of(of("own.example")), of("own.example"));
    }

    #[test]
    fn host_search_path_is_used_only_if_its_first_resolver_knows_the_zone() {
        let resolvers = Resolvers::new("dunlin.internal");
        resolvers.read_host(&["127.0.0.53:53".parse().unwrap()], HOST);
        assert_eq!(resolvers.found().host.as_deref(), Some(&["b.example".to_owned(), "c.example".to_owned()][..]));
        for listens in ["127.0.0.1:7453", "192.0.2.1:53", "127.0.0.53:5353"] {
            resolvers.read_host(&[listens.parse().unwrap()], HOST);
            assert_eq!(resolvers.found().host, None, "{listens}");
        }
        // systemd-resolved, dnsmasq and similar resolvers forward the zone.
        resolvers.update_host(HOST, true);
        assert!(resolvers.found().host.is_some());
        resolvers.update_host("search a.example\n", true);
        assert_eq!(resolvers.found().host, None, "the host has no resolver");
    }

    /// A loopback address that no other test process uses.
    fn at(n: u8) -> IpAddr {
        IpAddr::from([127, u8::try_from(std::process::id() % 200 + 10).unwrap(), 53, n])
    }

    /// Starts a server on port 53 of `at(n)`. None if the port cannot be opened.
    fn serve(n: u8, cluster: &str, forward: Vec<Upstream>) -> Option<DnsServer> {
        let listen = vec![SocketAddr::new(at(n), PORT)];
        let config = DnsConfig::new(listen, "dunlin.internal", cluster, dunlin_gossip::rng::Seed(1));
        DnsServer::start(DnsConfig { forward, ..config }).ok()
    }

    #[tokio::test]
    async fn probe_finds_servers_on_either_address_of_a_node() {
        use dunlin_gossip::model::NodeName;
        use dunlin_names::NameChange;
        // Three nodes: one answers at its second address only, one for another cluster, one at its first.
        let servers = (serve(12, "c1", vec![]), serve(21, "c2", vec![]), serve(31, "c1", vec![]));
        let (Some(_second), Some(_stranger), Some(first)) = servers else {
            return dunlin_test_host::skip_test(
                "probe_finds_servers_on_either_address_of_a_node",
                "port 53 cannot be opened: not root?",
            );
        };
        let mut zone = Zone::new("dunlin.internal", "c1", 1);
        for n in 1..=3 {
            zone.apply(&NameChange::Node {
                node: NodeId([n; 16]),
                name: NodeName::new(&format!("n{n}")).unwrap(),
                address: Some(at(n * 10 + 1)),
                second: Some(at(n * 10 + 2)),
                labels: BTreeMap::new(),
            });
        }
        let resolvers = Resolvers::new("dunlin.internal");
        let chosen = probe_nodes(&zone.peer_addresses(), &resolvers, "c1", None).await;
        assert_eq!(resolvers.answering(), [at(12), at(31)].into());
        assert_eq!(*resolvers.elsewhere.borrow(), Some(at(31)), "workloads get only main addresses");
        first.stop(Duration::from_secs(5)).await;
        assert_eq!(probe_nodes(&zone.peer_addresses(), &resolvers, "c1", chosen).await, None);
        assert_eq!((resolvers.answering(), *resolvers.elsewhere.borrow()), ([at(12)].into(), None));
    }

    #[tokio::test]
    async fn server_that_refuses_other_zones_is_the_last_resort() {
        let Some(_refuses) = serve(41, "c1", vec![]) else {
            return dunlin_test_host::skip_test(
                "server_that_refuses_other_zones_is_the_last_resort",
                "port 53 cannot be opened: not root?",
            );
        };
        let resolvers = Resolvers::new("dunlin.internal");
        let others = [41, 51].map(|n| (at(n), None));
        let chosen = probe_nodes(&others, &resolvers, "c1", None).await;
        assert_eq!(chosen, Some((at(41), Serves::Zone)));
        let upstream = Upstream { zone: None, address: SocketAddr::new(at(61), PORT), is_fallback: false };
        let forwards = serve(51, "c1", vec![upstream]).expect("port 53 as before");
        let chosen = probe_nodes(&others, &resolvers, "c1", chosen).await;
        assert_eq!((chosen, *resolvers.elsewhere.borrow()), (Some((at(51), Serves::All)), Some(at(51))));
        forwards.stop(Duration::from_secs(5)).await;
        let chosen = probe_nodes(&others, &resolvers, "c1", chosen).await;
        assert_eq!((chosen, *resolvers.elsewhere.borrow()), (Some((at(41), Serves::Zone)), Some(at(41))));
    }

    #[tokio::test]
    async fn host_resolver_is_probed_for_this_cluster() {
        // `resolv.conf` has no ports.
        let Some(_forwarder) = serve(2, "c1", vec![]) else {
            return dunlin_test_host::skip_test(
                "host_resolver_is_probed_for_this_cluster",
                "port 53 cannot be opened: not root?",
            );
        };
        let resolvers = Resolvers::new("dunlin.internal");
        let text = format!("nameserver {}\nsearch a.example\n", at(2));
        resolvers.probe_host(&text, "c2").await;
        assert_eq!(resolvers.found().host, None, "another cluster's");
        resolvers.probe_host(&text, "c1").await;
        assert_eq!(resolvers.found().host.as_deref(), Some(&["a.example".to_owned()][..]));
    }
}
