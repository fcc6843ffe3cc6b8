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

mod pool;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::replace;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dunlin_core::contract::StartSpec;
use dunlin_dns::{ClientUpstreams, covers};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, ContainerOption, StackName, Workload};
use dunlin_network::NetworkMap;
use parking_lot::Mutex;
use pool::PoolServers;
use tokio::sync::{Notify, OnceCell, watch};
use tokio::time::timeout;

use crate::container::dns::DnsSettings;
use crate::resolv_conf::{ResolvConf, search, servers};

/// How long the start of a workload waits for the first probe.
const FIRST_PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Resolver options for workloads. A name with a dot is tried unchanged first. glibc skips a silent server after the
/// timeout. musl uses the timeout for the whole lookup, so it must cover a slow forwarded query.
const OPTIONS: [&str; 2] = ["ndots:1", "timeout:3"];
/// musl ignores a longer line of `resolv.conf`, and with it the stack's own domain.
const MAX_LINE: usize = 254;
/// The environment variable that overrides the search path in glibc.
const SEARCH_VARIABLE: &str = "LOCALDOMAIN";

/// The defaults of the engine's own settings, which a container's `dns`, `dns_search` and `dns_opt` replace one by one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EngineDns {
    /// `dns`.
    pub servers: Vec<IpAddr>,
    /// `dns-search`.
    pub search: Vec<String>,
    /// `dns-opts`.
    pub options: Vec<String>,
}

/// An agent's knowledge of the name servers in the service network.
#[derive(Debug, Default)]
enum Pool {
    /// The agent is starting, and cannot tell yet which containers are attached.
    Unknown,
    /// The node takes no part in the network.
    #[default]
    Absent,
    Known(PoolServers),
}

impl Pool {
    const fn servers(&self) -> Option<&PoolServers> {
        match self {
            Self::Known(servers) => Some(servers),
            Self::Unknown | Self::Absent => None,
        }
    }

    /// The servers of a container, if it is attached.
    fn servers_of(&self, alloc: AllocId) -> Option<&PoolServers> {
        self.servers().filter(|servers| servers.attached.contains(&alloc))
    }
}

#[derive(Debug, Default)]
struct Found {
    /// The address at which containers query this node.
    here: Option<IpAddr>,
    /// The address at which processes query this node.
    for_processes: Option<IpAddr>,
    /// The address at which containers on the host's network query this node, if they need other resolvers than
    /// processes.
    for_host_network: Option<IpAddr>,
    engine: EngineDns,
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
    pool: Pool,
    /// True if the engine creates its bridge on this host only with the first container, as Podman does.
    is_bridge_expected: bool,
}

/// The name servers for workloads. The drivers read them, and the agent's DNS server and probes update them.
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

    /// Creates the instance of a starting agent. Running containers keep their files until [`Self::set_network`] or
    /// [`Self::set_no_network`].
    #[must_use]
    pub fn with_unknown_network(zone: &str) -> Self {
        Self { found: Mutex::new(Found { pool: Pool::Unknown, ..Found::default() }), ..Self::new(zone) }
    }

    /// The cluster's zone.
    pub fn zone(&self) -> &str {
        &self.zone
    }

    /// The containers that have their own upstream resolvers.
    #[must_use]
    pub const fn clients(&self) -> &Arc<ClientUpstreams> {
        &self.clients
    }

    /// Sets the address at which this node serves containers on port 53.
    pub fn set_container_server(&self, address: IpAddr) {
        self.found.lock().here = Some(address);
        // Containers that an earlier agent started may have another address in their files.
        self.elsewhere.send_modify(|_| {});
    }

    /// Sets the address at which this node serves processes on port 53. They can have their own `resolv.conf`.
    pub fn set_process_server(&self, address: IpAddr) {
        self.found.lock().for_processes = Some(address);
    }

    /// Sets the engine's defaults, and the address at which containers on the host's network get its resolvers.
    pub fn set_engine(&self, engine: EngineDns, for_host_network: Option<IpAddr>) {
        self.clients.add_search_domains(&engine.search);
        let mut found = self.found.lock();
        found.engine = engine;
        found.for_host_network = for_host_network;
        drop(found);
        self.elsewhere.send_modify(|_| {});
    }

    /// The engine's defaults.
    pub fn engine(&self) -> EngineDns {
        self.found.lock().engine.clone()
    }

    /// Sets or clears the address of another node's server on port 53.
    pub fn set_second_server(&self, address: Option<IpAddr>) {
        self.elsewhere.send_if_modified(|known| replace(known, address) != address);
    }

    /// The addresses of other nodes that answered a probe on port 53.
    pub fn answering(&self) -> BTreeSet<IpAddr> {
        self.found.lock().answering.clone()
    }

    /// Records which addresses of other nodes have answered the last probe.
    pub fn set_answering(&self, addresses: BTreeSet<IpAddr>) {
        self.found.lock().answering = addresses;
    }

    /// Returns a receiver that fires whenever running workloads need other name servers, and once at the start.
    pub fn watch_servers(&self) -> watch::Receiver<Option<IpAddr>> {
        let mut news = self.elsewhere.subscribe();
        news.mark_changed();
        news
    }

    /// Notes that the node has come up, and may take over replicas from other nodes.
    pub fn mark_up(&self) {
        self.up.notify_one();
    }

    /// Waits for [`Self::mark_up`].
    pub async fn wait_until_up(&self) {
        self.up.notified().await;
    }

    /// Notes that a probe has found another node's server, or that there is none.
    pub fn mark_probed(&self) {
        self.probed.notify_one();
    }

    /// Waits for the first probe of other nodes' servers, because many programs read `resolv.conf` only once. Waits
    /// only once and briefly, because the probed nodes may be silent.
    pub async fn wait_for_first_probe(&self) {
        if self.serves_workloads() {
            let wait = async || {
                let _either = timeout(FIRST_PROBE_TIMEOUT, self.probed.notified()).await;
            };
            self.waited.get_or_init(wait).await;
        }
    }

    fn serves_workloads(&self) -> bool {
        let found = self.found.lock();
        found.here.or(found.for_processes).is_some()
    }

    /// True if this node's server has a socket at exactly this address.
    pub(crate) fn listens_at(&self, at: SocketAddr) -> bool {
        self.found.lock().listens.contains(&at)
    }

    /// Records this node's listen addresses, and checks whether the host's `resolv.conf` (`text`) points to one of
    /// them.
    pub fn read_host(&self, listens: &[SocketAddr], text: &str) {
        self.found.lock().listens = listens.to_vec();
        self.update_host(text, false);
    }

    /// Updates the host's search path from its `resolv.conf`. `answers` is true if its first server knows this cluster.
    pub fn update_host(&self, text: &str, answers: bool) {
        let mut found = self.found.lock();
        let knows_us = servers(text).first().is_some_and(|first| answers || is_ours(&found.listens, *first));
        found.host = knows_us.then(|| search(text));
        found.host_domains = self.select_outside_domains(&search(text));
        self.clients.add_search_domains(&found.host_domains);
    }

    fn select_outside_domains(&self, domains: &[String]) -> Vec<String> {
        // A dot stands for no domain. A domain in the zone would make another stack's bare names resolve.
        let zone = format!(".{}", self.zone);
        let is_outside = |domain: &String| !format!(".{}", domain.to_ascii_lowercase()).ends_with(&zone);
        let domains = domains.iter().map(|domain| domain.trim_end_matches('.').to_owned());
        domains.filter(|domain| !domain.is_empty() && is_outside(domain)).collect()
    }

    /// The search domains of a container in the service network that has no `dns_search`: the engine's, or the host's.
    pub fn default_domains(&self) -> Vec<String> {
        let found = self.found.lock();
        if found.engine.search.is_empty() {
            found.host_domains.clone()
        } else {
            self.select_outside_domains(&found.engine.search)
        }
    }

    fn search(&self, stack: &StackName) -> String {
        format!("{stack}.{}", self.zone)
    }

    /// Notes that the host will get the address of the engine's bridge, even if it does not have it now.
    pub(crate) fn expect_bridge(&self) {
        self.found.lock().is_bridge_expected = true;
    }

    /// True if the engine creates its bridge on this host only with the first container.
    pub fn is_bridge_expected(&self) -> bool {
        self.found.lock().is_bridge_expected
    }

    /// Notes that this node takes no part in the service network.
    pub fn set_no_network(&self) {
        self.found.lock().pool = Pool::Absent;
        self.elsewhere.send_modify(|_| {});
    }

    /// Takes the servers and the attached containers from a new map. `here` is where this node listens in the pool.
    pub fn set_network(&self, map: &NetworkMap, me: NodeId, here: Option<IpAddr>) {
        let mut found = self.found.lock();
        let before = found.pool.servers();
        let next = before.cloned().unwrap_or_default().next(map, me, here);
        let changes_files = before.is_none_or(|before| next.changes_files(before));
        found.pool = Pool::Known(next);
        drop(found);
        if changes_files {
            self.elsewhere.send_modify(|_| {});
        }
    }

    /// The address at which processes query this node, if they do.
    pub fn process_server(&self) -> Option<IpAddr> {
        self.found.lock().for_processes
    }

    /// True if the host's first resolver knows the cluster's zone.
    pub fn is_known_to_host(&self) -> bool {
        self.found.lock().host.is_some()
    }

    /// True if the container has an address in the service network.
    pub(crate) fn is_attached(&self, alloc: AllocId) -> bool {
        self.found.lock().pool.servers_of(alloc).is_some()
    }

    /// The `resolv.conf` of a new container. None if it cannot reach this node's server and keeps the engine's.
    pub(crate) fn conf_for_container(
        &self,
        alloc: AllocId,
        stack: &StackName,
        options: &[ContainerOption],
    ) -> Option<ResolvConf> {
        let elsewhere = *self.elsewhere.borrow();
        let found = self.found.lock();
        let (here, elsewhere) = if let Some(pool) = found.pool.servers_of(alloc) {
            (pool.here.or(found.here), pool.elsewhere)
        } else if options.contains(&ContainerOption::HostNetwork) {
            (found.for_host_network.or(found.for_processes).or(found.here), elsewhere)
        } else {
            (found.here, elsewhere)
        };
        let mut conf = self.conf(here?, elsewhere, stack);
        let is_member = found.pool.servers().is_some_and(|pool| {
            pool.attached.contains(&alloc)
                || (options.contains(&ContainerOption::HostNetwork) && pool.here.and(found.for_processes).is_some())
        });
        let engine = found.engine.clone();
        drop(found);

        let own = DnsSettings::of(options);
        if !own.servers.is_empty() {
            // Drop the second server: that node does not know this container's `dns`, and would use its own upstreams.
            conf.servers.truncate(1);
        }
        if !own.search.is_empty() {
            self.clients.add_search_domains(own.search);
            // Docker reads a dot as "no search domain".
            conf.search.extend(own.search.iter().filter(|domain| *domain != ".").cloned());
        } else if is_member || !engine.search.is_empty() {
            for domain in self.default_domains() {
                if format!("search {} {domain}", conf.search.join(" ")).len() <= MAX_LINE {
                    conf.search.push(domain);
                }
            }
        }
        if own.options.is_empty() {
            // With `ndots:0`, musl would not search the stack's domain. `rotate` would alternate between two nodes.
            conf.set_options(engine.options.iter().filter(|option| !matches!(option.as_str(), "ndots:0" | "rotate")));
        } else {
            conf.set_options(own.options);
        }
        Some(conf)
    }

    /// The `resolv.conf` of a running container. None while the agent knows less than the one that wrote its file.
    pub(crate) fn conf_for_running_container(
        &self,
        alloc: AllocId,
        stack: &StackName,
        options: &[ContainerOption],
    ) -> Option<ResolvConf> {
        if matches!(self.found.lock().pool, Pool::Unknown) {
            return None;
        }
        self.conf_for_container(alloc, stack, options)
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
        let found = self.found.lock();
        let Some(host) = found.host.as_ref().filter(|_| found.for_processes.is_none()) else { return };
        let path = std::iter::once(self.search(stack)).chain(host.iter().cloned()).collect::<Vec<_>>().join(" ");
        environment.entry(SEARCH_VARIABLE.to_owned()).or_insert(path);
    }
}

/// True if a query from this host to `at` reaches a local server that listens on `listens`.
pub fn is_ours(listens: &[SocketAddr], at: SocketAddr) -> bool {
    listens.contains(&at) || covers(listens, at) && dunlin_host::has_address(at.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn running_container_keeps_its_file_while_the_network_is_unknown() {
        let resolvers = Resolvers::with_unknown_network("dunlin.internal");
        resolvers.set_container_server("172.17.0.1".parse().unwrap());
        assert_eq!(resolvers.conf_for_running_container(AllocId(1), &shop(), &[]), None);
        resolvers.set_no_network();
        assert_eq!(resolvers.conf_for_running_container(AllocId(1), &shop(), &[]).unwrap().servers, ["172.17.0.1"]);
    }

    #[test]
    fn container_gets_the_host_s_search_domains_unless_it_has_dns_search() {
        let resolvers = Resolvers::new("dunlin.internal");
        resolvers.set_container_server("172.17.0.1".parse().unwrap());
        resolvers.found.lock().pool =
            Pool::Known(PoolServers { attached: [AllocId(1)].into(), ..PoolServers::default() });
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
        resolvers.found.lock().pool =
            Pool::Known(PoolServers { here: "10.99.1.1".parse().ok(), ..PoolServers::default() });
        assert_eq!(search(&[ContainerOption::HostNetwork]), ["shop.dunlin.internal", "lan"]);
        assert_eq!(search(&[]), ["shop.dunlin.internal"]);
    }

    #[test]
    fn engine_s_settings_replace_the_host_s_and_each_key_of_a_service_replaces_the_engine_s() {
        let texts = |words: &str| words.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let resolvers = Resolvers::new("dunlin.internal");
        resolvers.set_container_server("172.17.0.1".parse().unwrap());
        resolvers.set_process_server("127.74.5.3".parse().unwrap());
        resolvers.found.lock().pool =
            Pool::Known(PoolServers { attached: [AllocId(1)].into(), ..PoolServers::default() });
        resolvers.read_host(&[], "search lan");
        let options = texts("ndots:0 rotate timeout:1 use-vc");
        let engine = EngineDns { search: texts("corp.example"), options, ..EngineDns::default() };
        resolvers.set_engine(engine, "127.74.5.2".parse().ok());
        let conf = |alloc, options: &[ContainerOption]| {
            let conf = resolvers.conf_for_container(AllocId(alloc), &shop(), options).unwrap();
            [conf.servers, conf.search[1..].to_vec(), conf.options].concat().join(" ")
        };
        assert_eq!(conf(1, &[]), "172.17.0.1 corp.example ndots:1 timeout:1 use-vc");
        assert_eq!(conf(2, &[ContainerOption::HostNetwork]), "127.74.5.2 corp.example ndots:1 timeout:1 use-vc");
        assert_eq!(conf(1, &[ContainerOption::DnsSearch(texts("own"))]), "172.17.0.1 own ndots:1 timeout:1 use-vc");
        assert_eq!(
            conf(1, &[ContainerOption::DnsOptions(texts("ndots:2"))]),
            "172.17.0.1 corp.example timeout:3 ndots:2"
        );
        let process = resolvers.conf_for_process(&shop()).unwrap().to_string();
        assert_eq!(process, "nameserver 127.74.5.3\nsearch shop.dunlin.internal\noptions ndots:1 timeout:3\n");

        resolvers.set_engine(EngineDns { search: texts("."), ..EngineDns::default() }, None);
        assert_eq!(conf(1, &[]), "172.17.0.1 ndots:1 timeout:3");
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
        assert_eq!(resolvers.found.lock().host.as_deref(), Some(&["b.example".to_owned(), "c.example".to_owned()][..]));
        for listens in ["127.0.0.1:7453", "192.0.2.1:53", "127.0.0.53:5353"] {
            resolvers.read_host(&[listens.parse().unwrap()], HOST);
            assert_eq!(resolvers.found.lock().host, None, "{listens}");
        }
        // systemd-resolved, dnsmasq and similar resolvers forward the zone.
        resolvers.update_host(HOST, true);
        assert!(resolvers.found.lock().host.is_some());
        resolvers.update_host("search a.example\n", true);
        assert_eq!(resolvers.found.lock().host, None, "the host has no resolver");
    }
}
