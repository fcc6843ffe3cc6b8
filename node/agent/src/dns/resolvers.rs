//! What workloads are told to ask for names: this node's server on an address that containers reach, and another node's, so
//! that an agent's restart costs no answer.
//!
//! Containers get both with the search path of their stack, and so do processes of the host where they can see a `resolv.conf`
//! of their own (`keeper::mounts`). Elsewhere these ask what the host asks, and get the search path through their
//! environment if that knows this cluster's names. Whoever has a file of our making hears of another node that answers later.
//!
//! Never: a server that was not seen to answer for this cluster, nor one in place of the engine's own if there is none of ours.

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

use crate::api::call::Door;
use crate::dns::host_conf;
use crate::dns::listen_addresses;
use crate::dns::network::PoolServers;
use crate::status::doctor::{Serves, ask_for_cluster};

/// What clients of `resolv.conf` ask: it has no way to say another.
pub(crate) const PORT: u16 = 53;
/// How often another node's server is looked for, or looked at.
const LOOK: Duration = Duration::from_secs(30);
/// The first times: a new flock's nodes come up together, and within some ten seconds.
const FIRST_LOOK: Duration = Duration::from_secs(2);
const SOON: usize = 6;
/// How long a start waits for the first of them.
const FIRST_PATIENCE: Duration = Duration::from_millis(500);
/// Nodes that are asked at one look.
const MOST_ASKED: usize = 4;
/// Where systemd-resolved listens for this host.
pub(crate) const STUBS: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(127, 0, 0, 53)), IpAddr::V4(Ipv4Addr::new(127, 0, 0, 54))];
/// For workloads: a name with a dot is asked as it is. glibc passes over a silent server after the time-out. For musl it is
/// the time of the whole lookup, so it has to cover a slow answer of a forwarded question.
const OPTIONS: [&str; 2] = ["ndots:1", "timeout:3"];
/// glibc's for what stands in `resolv.conf` otherwise.
const SEARCH_VARIABLE: &str = "LOCALDOMAIN";

/// Where containers shall find this node's DNS. Processes find it on the loopback network, if anywhere.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum WorkloadDns {
    /// Nowhere: containers ask what their engine gives them, processes what the host asks.
    Off,
    /// Containers on the address by which the engine's own network reaches this host, if port 53 can be had there.
    #[default]
    Auto,
    /// Containers on this address.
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
    /// Where containers ask this node.
    here: Option<IpAddr>,
    /// Where processes do.
    of_processes: Option<IpAddr>,
    /// Where this node listens.
    listens: Vec<SocketAddr>,
    /// The host's own search path, if whom the host asks first knows this cluster's names: this node, or a resolver that was
    /// seen to pass the zone on.
    host: Option<Vec<String>>,
    /// Addresses of other nodes at which servers were seen to answer, port 53.
    answering: BTreeSet<IpAddr>,
    /// The servers of containers in the service network.
    pool: PoolServers,
    /// True while this node takes part in the service network and has no map of it yet.
    is_map_pending: bool,
}

/// Known to the drivers and to who looks for servers.
#[derive(Debug)]
pub struct Resolvers {
    zone: String,
    found: Mutex<Found>,
    /// Where another node's server answers.
    elsewhere: watch::Sender<Option<IpAddr>>,
    /// The node has come up: it knows whom there is to ask.
    up: Notify,
    /// Another node's server was found, or nobody's is there.
    looked: Notify,
    /// Somebody waited for that.
    waited: OnceCell<()>,
    clients: Arc<ClientUpstreams>,
}

impl Resolvers {
    /// None are known yet.
    #[must_use]
    pub fn new(zone: &str) -> Self {
        Self {
            zone: zone.to_owned(),
            found: Mutex::default(),
            elsewhere: watch::Sender::default(),
            up: Notify::new(),
            looked: Notify::new(),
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
        // Fields that are each right by themselves.
        self.found.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// This node's server answers containers there, port 53.
    pub fn here(&self, address: IpAddr) {
        self.found().here = Some(address);
        // Those that an earlier agent started may ask elsewhere.
        self.elsewhere.send_modify(|_| {});
    }

    /// This node's server answers processes of the host there, port 53, and they can have a `resolv.conf` of their own.
    pub fn here_for_processes(&self, address: IpAddr) {
        self.found().of_processes = Some(address);
    }

    /// Another node's server answers there, port 53, or none does.
    pub fn elsewhere(&self, address: Option<IpAddr>) {
        self.elsewhere.send_if_modified(|known| replace(known, address) != address);
    }

    /// Where servers of other nodes were seen to answer, port 53.
    pub(crate) fn answering(&self) -> BTreeSet<IpAddr> {
        self.found().answering.clone()
    }

    /// Changes whenever what runs has to be told of other servers, and has changed at first.
    pub(crate) fn hear_of_elsewhere(&self) -> watch::Receiver<Option<IpAddr>> {
        let mut news = self.elsewhere.subscribe();
        news.mark_changed();
        news
    }

    /// The node has come up, and may start what others ran.
    pub(crate) fn come_up(&self) {
        self.up.notify_one();
    }

    /// Waits until another node's server was looked for: many programs read but once whom to ask. Not for long, since those who are
    /// asked may be silent, and only once.
    pub(crate) async fn first_look(&self) {
        if self.is_asked() {
            let wait = async || {
                let _either = timeout(FIRST_PATIENCE, self.looked.notified()).await;
            };
            self.waited.get_or_init(wait).await;
        }
    }

    fn is_asked(&self) -> bool {
        let found = self.found();
        found.here.or(found.of_processes).is_some()
    }

    /// True if this node's server has a socket at exactly this address.
    pub(crate) fn listens_at(&self, at: SocketAddr) -> bool {
        self.found().listens.contains(&at)
    }

    /// Reads the host's `resolv.conf`: whether it asks a server that listens there.
    pub(crate) fn read_host(&self, listens: &[SocketAddr], text: &str) {
        self.found().listens = listens.to_vec();
        self.saw_host(text, false);
    }

    /// What the host's `resolv.conf` says, and whether the first server there has told this cluster's name.
    fn saw_host(&self, text: &str, answers: bool) {
        let mut found = self.found();
        let knows_us =
            servers(text).first().is_some_and(|first| answers || listen_addresses::is_ours(&found.listens, *first));
        found.host = knows_us.then(|| search(text));
    }

    /// Asks the host's own resolver for this cluster.
    async fn look_at_host(&self, text: &str, cluster: &str) {
        self.saw_host(text, host_knows(text, &self.zone, cluster).await);
    }

    fn search(&self, stack: &StackName) -> String {
        format!("{stack}.{}", self.zone)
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

    /// The address at which processes ask this node, if they do.
    pub(super) fn process_server(&self) -> Option<IpAddr> {
        self.found().of_processes
    }

    /// True if the container has an address in the service network.
    pub(crate) fn is_attached(&self, alloc: AllocId) -> bool {
        self.found().pool.attached.contains(&alloc)
    }

    /// The `resolv.conf` of a new container; none if it cannot ask this node, so that its engine knows better.
    pub(crate) fn of_container(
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
            (found.of_processes.or(found.here), elsewhere)
        } else {
            (found.here, elsewhere)
        };
        Some(self.conf(here?, elsewhere, stack))
    }

    /// True while this node takes part in the service network and cannot tell yet which containers are attached.
    pub(crate) fn is_map_pending(&self) -> bool {
        self.found().is_map_pending
    }

    /// What a process of the stack shall see in place of the host's `resolv.conf`; none if it sees the host's.
    pub(crate) fn of_process(&self, stack: &StackName) -> Option<ResolvConf> {
        let here = self.process_server()?;
        Some(self.conf(here, *self.elsewhere.borrow(), stack))
    }

    fn conf(&self, here: IpAddr, elsewhere: Option<IpAddr>, stack: &StackName) -> ResolvConf {
        let servers = [here].iter().chain(&elsewhere).map(ToString::to_string).collect();
        let options = OPTIONS.map(str::to_owned).to_vec();
        // The host's path does not follow: glibc goes on to it after SERVFAIL and empty answers too, while an agent starts or a service
        // is not ready, and there a bare name is a stranger's.
        ResolvConf { servers, search: vec![self.search(stack)], options }
    }

    /// Tells a process that sees the host's `resolv.conf` the search path of its stack, unless its author did. How it asks is the
    /// host's matter: that has the servers.
    pub(crate) fn tell_process(&self, spec: &mut StartSpec) {
        if let Workload::Exec(_) = spec.workload {
            self.tell(&spec.replica.service.stack, &mut spec.environment);
        }
    }

    fn tell(&self, stack: &StackName, environment: &mut BTreeMap<String, String>) {
        let found = self.found();
        let Some(host) = found.host.as_ref().filter(|_| found.of_processes.is_none()) else { return };
        let path = std::iter::once(self.search(stack)).chain(host.iter().cloned()).collect::<Vec<_>>().join(" ");
        environment.entry(SEARCH_VARIABLE.to_owned()).or_insert(path);
    }
}

/// Where processes of this host ask this node: unlike an engine's network always there, and no other agent's after a restart of
/// both. Not in 127.0.0.0/16, where other programs are.
pub(crate) fn of_processes(me: NodeId) -> IpAddr {
    // An id is a hash.
    let [a, b, c, ..] = me.0;
    Ipv4Addr::new(127, a % 254 + 1, b, c).into()
}

/// Whether the first server of a `resolv.conf`, the one that the host asks, tells this cluster's name.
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

/// `192.0.2.53`, or `fe80::1%eth0`; none of an interface that is not there.
fn server(text: &str) -> Option<SocketAddr> {
    let Some((ip, interface)) = text.split_once('%') else { return Some(SocketAddr::new(text.parse().ok()?, PORT)) };
    let scope = if_nametoindex(interface).ok().or_else(|| interface.parse().ok())?;
    Some(SocketAddrV6::new(ip.parse().ok()?, PORT, 0, scope).into())
}

/// The resolvers that the host asks.
///
/// Only the stub of systemd-resolved knows which link serves which zone (the split DNS of a VPN). But it may forward to
/// this node in turn, so the servers that it lists in a file of its own are the fallback.
pub(crate) fn upstreams(host: &str, of_resolved: impl FnOnce() -> String) -> Vec<Upstream> {
    let named = servers(host);
    let is_stub = !named.is_empty() && named.iter().all(|at| STUBS.contains(&at.ip()));
    let behind = if is_stub { servers(&of_resolved()) } else { Vec::new() };
    let all =
        named.into_iter().map(|address| (address, false)).chain(behind.into_iter().map(|address| (address, true)));
    all.map(|(address, is_fallback)| Upstream { zone: None, address, is_fallback }).collect()
}

/// Its search path: the last `search` or `domain` counts (resolv.conf(5)).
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

/// Finds other nodes whose servers answer on port 53 of their own addresses, and others once these are silent; and sees whether the
/// host's own resolver knows this cluster's names.
pub(crate) async fn look(door: Door, resolvers: Arc<Resolvers>, cluster: String) {
    let at_host = async {
        for looks in 1.. {
            resolvers.look_at_host(&host_conf(), &cluster).await;
            sleep(pause(looks)).await;
        }
    };
    // Beside each other: the host's resolver may be silent.
    tokio::select! {
        () = look_elsewhere(door, &resolvers, &cluster) => {}
        () = at_host => {}
    }
}

/// After so many looks.
const fn pause(looks: usize) -> Duration {
    if looks < SOON { FIRST_LOOK } else { LOOK }
}

async fn look_elsewhere(door: Door, resolvers: &Resolvers, cluster: &str) {
    let (mut is_up, mut told) = (false, None);
    for looks in 1_usize.. {
        let Ok(zone) = door.zone().await else { return };
        let others = whom_to_ask(zone.others(), &resolvers.answering(), told, looks);
        told = ask_others(&others, resolvers, cluster, told).await;
        // A node that joins knows nobody until it has come up.
        if is_up || told.is_some() {
            resolvers.looked.notify_one();
        }
        is_up |= timeout(pause(looks), resolvers.up.notified()).await.is_ok();
    }
}

/// The server that workloads are told of.
type Told = Option<(IpAddr, Serves)>;

/// Of all other nodes those that answer, and in the places that these leave the rest in turns. One place is left as
/// long as workloads are told of none that serves all names: who answers at its second address only is none for them,
/// however many there are.
fn whom_to_ask(
    mut others: Vec<(IpAddr, Option<IpAddr>)>,
    answering: &BTreeSet<IpAddr>,
    told: Told,
    looks: usize,
) -> Vec<(IpAddr, Option<IpAddr>)> {
    // Whom they are told of comes first, and so is asked each time.
    others.sort_by_key(|(first, _)| told.is_none_or(|(told, _)| told != *first));
    let answers = |(first, second): &(IpAddr, Option<IpAddr>)| {
        answering.contains(first) || second.is_some_and(|second| answering.contains(&second))
    };
    // Those that answer are kept: the zone names them, and workloads are told of one.
    let mut places = MOST_ASKED - usize::from(told.is_none_or(|(_, serves)| serves < Serves::All));
    let (mut asked, mut rest): (Vec<_>, Vec<_>) = others.into_iter().partition(|node| {
        let is_kept = places > 0 && answers(node);
        places -= usize::from(is_kept);
        is_kept
    });
    let free = MOST_ASKED - asked.len();
    if !rest.is_empty() {
        let by = looks.wrapping_mul(free) % rest.len();
        rest.rotate_left(by);
    }
    asked.extend(rest);
    asked.truncate(MOST_ASKED);
    asked
}

/// Asks nodes at all of their addresses, and notes where servers answer. Takes whom workloads were told of, and gives
/// whom they are told of now: one that refuses names of other zones only where no other answers, since they have no
/// other server while this node's agent is away.
async fn ask_others(others: &[(IpAddr, Option<IpAddr>)], resolvers: &Resolvers, cluster: &str, mut told: Told) -> Told {
    // Workloads ask where nodes are reached first: not each has a way to the other family.
    let firsts: Vec<IpAddr> = others.iter().map(|(first, _)| *first).collect();
    let addresses: Vec<IpAddr> = others.iter().flat_map(|(first, second)| [Some(*first), *second]).flatten().collect();
    let asked = addresses.into_iter().map(|ip| async move {
        ask_for_cluster(SocketAddr::new(ip, PORT), &resolvers.zone, cluster).await.map(|serves| (ip, serves))
    });
    let mut answers = stream::iter(asked).buffer_unordered(2 * MOST_ASKED);
    let mut answering = BTreeMap::new();
    while let Some(answer) = answers.next().await {
        let Some((ip, serves)) = answer else { continue };
        answering.insert(ip, serves);
        if firsts.contains(&ip) && told.is_none_or(|(_, before)| before < serves) {
            told = Some((ip, serves));
            resolvers.elsewhere(Some(ip));
            if serves == Serves::All {
                // Who waits for the first one does not wait for those that are silent.
                resolvers.looked.notify_one();
            }
        }
    }
    let stays = told.filter(|(ip, serves)| answering.get(ip) == Some(serves));
    let others = firsts.iter().filter_map(|ip| Some((*ip, *answering.get(ip)?)));
    let told = stays.or_else(|| others.max_by_key(|(_, serves)| *serves));
    resolvers.elsewhere(told.map(|(ip, _)| ip));
    resolvers.found().answering = answering.into_keys().collect();
    told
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
    fn a_container_asks_this_node_then_another_and_nobody_if_there_is_none() {
        let resolvers = Resolvers::new("dunlin.internal");
        resolvers.elsewhere(Some("192.0.2.7".parse().unwrap()));
        assert_eq!(resolvers.of_container(AllocId(1), &shop(), &[]), None, "it cannot ask here");
        resolvers.here("172.17.0.1".parse().unwrap());
        let told = resolvers.of_container(AllocId(1), &shop(), &[]).unwrap();
        assert_eq!(told.servers, ["172.17.0.1", "192.0.2.7"]);
        assert_eq!(told.search, ["shop.dunlin.internal"]);
        assert_eq!(told.options, ["ndots:1", "timeout:3"]);
    }

    #[test]
    fn a_process_with_a_file_of_its_own_asks_as_containers_do() {
        let resolvers = Resolvers::new("dunlin.internal");
        resolvers.here("172.17.0.1".parse().unwrap());
        // Nothing of the host's follows, whatever that knows.
        resolvers.saw_host(HOST, true);
        assert_eq!(resolvers.of_process(&shop()), None, "it sees the host's");
        resolvers.here_for_processes("127.74.5.3".parse().unwrap());
        let text = || resolvers.of_process(&shop()).unwrap().to_string();
        assert_eq!(text(), "nameserver 127.74.5.3\nsearch shop.dunlin.internal\noptions ndots:1 timeout:3\n");
        resolvers.elsewhere(Some("192.0.2.7".parse().unwrap()));
        assert!(text().starts_with("nameserver 127.74.5.3\nnameserver 192.0.2.7\nsearch shop.dunlin.internal\n"));
        let mut environment = BTreeMap::new();
        resolvers.tell(&shop(), &mut environment);
        assert_eq!(environment, BTreeMap::new());
    }

    #[test]
    fn each_node_has_a_loopback_address_of_its_own_where_others_have_none() {
        let of = |a: u8, b: u8| of_processes(NodeId([a, b, 9, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4])).to_string();
        assert_eq!([of(73, 5), of(0, 0), of(255, 255)], ["127.74.5.9", "127.1.0.9", "127.2.255.9"]);
        assert_eq!(of(253, 255), "127.254.255.9");
    }

    #[test]
    fn each_node_is_asked_in_its_turn_however_many_answer_already() {
        for (nodes, answer) in (1..=12_u8).flat_map(|nodes| (0..4).map(move |answer| (nodes, answer))) {
            let at = |n: u8| IpAddr::from([192, 0, 2, n]);
            let all: Vec<_> = (0..nodes).map(|n| (at(n), None)).collect();
            let answering: BTreeSet<IpAddr> = (0..answer.min(nodes)).map(at).collect();
            let looks = (1..=usize::from(nodes)).map(|looks| whom_to_ask(all.clone(), &answering, None, looks));
            let mut asked = BTreeSet::new();
            for look in looks {
                assert!(look.len() <= MOST_ASKED && answering.iter().all(|ip| look.contains(&(*ip, None))));
                asked.extend(look);
            }
            assert_eq!(asked.len(), all.len(), "{answer} of {nodes} answer");
        }
    }

    #[test]
    fn whom_workloads_can_ask_is_found_where_many_answer_at_their_second_address_only() {
        let at = |n: u8| IpAddr::from([192, 0, 2, n]);
        for nodes in 1..=12_u8 {
            let all: Vec<_> = (0..nodes).map(|n| (at(n), Some(at(100 + n)))).collect();
            let (mut answering, mut asked) = (BTreeSet::new(), BTreeSet::new());
            for looks in 1..=2 * all.len() {
                let look = whom_to_ask(all.clone(), &answering, None, looks);
                assert!(look.len() <= MOST_ASKED);
                answering = look.iter().filter_map(|(_, second)| *second).collect();
                asked.extend(look);
            }
            assert_eq!(asked.len(), all.len());
            // Once they are told of one, all that answer stay.
            let look = whom_to_ask(all, &answering, Some((at(0), Serves::All)), 1);
            assert!(look.iter().all(|(_, second)| second.is_some_and(|second| answering.contains(&second))));
        }
    }

    #[test]
    fn who_serves_all_names_is_looked_for_while_workloads_are_told_of_one_that_does_not() {
        let at = |n: u8| IpAddr::from([192, 0, 2, n]);
        for (nodes, told) in (1..=12_u8).flat_map(|nodes| (0..nodes).map(move |told| (nodes, at(told)))) {
            let all: Vec<_> = (0..nodes).map(|n| (at(n), None)).collect();
            let (mut answering, mut asked) = (BTreeSet::from([told]), BTreeSet::new());
            for looks in 1..=2 * all.len() {
                let look = whom_to_ask(all.clone(), &answering, Some((told, Serves::Zone)), looks);
                assert!(look.len() <= MOST_ASKED && look.contains(&(told, None)));
                answering = look.iter().map(|(first, _)| *first).collect();
                asked.extend(look);
            }
            assert_eq!(asked.len(), all.len(), "{told}");
        }
    }

    #[test]
    fn the_nodes_of_a_flock_do_not_all_ask_the_same_few() {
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
            let others = zone.clone().seen_from(NodeId([n; 16])).others();
            assert_eq!(others.len(), 99);
            for (first, _) in whom_to_ask(others, &BTreeSet::new(), None, 1) {
                *asked.entry(first).or_default() += 1;
            }
        }
        assert!(asked.len() == 100 && asked.values().all(|by| *by == MOST_ASKED), "{asked:?}");
    }

    /// Goes as far as it can without a pause; true if it has ended.
    async fn step(future: Pin<&mut impl Future<Output = ()>>) -> bool {
        let mut future = future;
        poll_fn(|context| Poll::Ready(future.as_mut().poll(context).is_ready())).await
    }

    #[tokio::test]
    async fn a_container_waits_for_a_look_that_comes_at_once_and_again_when_the_node_has_come_up() {
        let resolvers = Arc::new(Resolvers::new("dunlin.internal"));
        resolvers.here("172.17.0.1".parse().unwrap());
        let (door, mut calls) = Door::new();
        let mut looking = pin!(look(door, Arc::clone(&resolvers), "c1".to_owned()));
        let mut waiting = pin!(resolvers.first_look());
        assert!(!step(waiting.as_mut()).await);
        let alone = Arc::new(Zone::new("dunlin.internal", "c1", 1));
        for look in ["at once", "come up"] {
            assert!(!step(looking.as_mut()).await);
            let Some(Call::Zone(back)) = futures_util::FutureExt::now_or_never(calls.next()).flatten() else {
                panic!("it does not ask whom there is: {look}")
            };
            back.send(Arc::clone(&alone)).unwrap();
            resolvers.come_up();
            assert!(!step(looking.as_mut()).await);
        }
        assert!(step(waiting.as_mut()).await, "nobody else is there");
        assert!(step(pin!(resolvers.first_look())).await, "once is enough");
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
    fn a_process_is_told_where_to_search_and_nothing_else() {
        let resolvers = Resolvers::new("dunlin.internal");
        let told = |mut environment: BTreeMap<String, String>| {
            resolvers.tell(&shop(), &mut environment);
            environment
        };
        assert_eq!(told(BTreeMap::new()), BTreeMap::new(), "the host does not know the zone");
        resolvers.saw_host(HOST, true);
        let of = |path: &str| BTreeMap::from([("LOCALDOMAIN".to_owned(), path.to_owned())]);
        assert_eq!(told(BTreeMap::new()), of("shop.dunlin.internal b.example c.example"));
        assert_eq!(told(of("own.example")), of("own.example"));
    }

    #[test]
    fn the_host_s_search_path_is_known_only_if_whom_it_asks_first_knows_the_zone() {
        let resolvers = Resolvers::new("dunlin.internal");
        resolvers.read_host(&["127.0.0.53:53".parse().unwrap()], HOST);
        assert_eq!(resolvers.found().host.as_deref(), Some(&["b.example".to_owned(), "c.example".to_owned()][..]));
        for listens in ["127.0.0.1:7453", "192.0.2.1:53", "127.0.0.53:5353"] {
            resolvers.read_host(&[listens.parse().unwrap()], HOST);
            assert_eq!(resolvers.found().host, None, "{listens}");
        }
        // systemd-resolved, dnsmasq and their like pass the zone on.
        resolvers.saw_host(HOST, true);
        assert!(resolvers.found().host.is_some());
        resolvers.saw_host("search a.example\n", true);
        assert_eq!(resolvers.found().host, None, "it asks nobody");
    }

    /// An address of this host that nobody else has.
    fn at(n: u8) -> IpAddr {
        IpAddr::from([127, u8::try_from(std::process::id() % 200 + 10).unwrap(), 53, n])
    }

    /// A server on port 53 there; none if that cannot be opened.
    fn serve(n: u8, cluster: &str, forward: Vec<Upstream>) -> Option<DnsServer> {
        let listen = vec![SocketAddr::new(at(n), PORT)];
        let config = DnsConfig::new(listen, "dunlin.internal", cluster, dunlin_gossip::rng::Seed(1));
        DnsServer::start(DnsConfig { forward, ..config }).ok()
    }

    #[tokio::test]
    async fn servers_of_other_nodes_are_known_by_their_answers_at_either_address() {
        use dunlin_gossip::model::NodeName;
        use dunlin_names::NameChange;
        // Three nodes: one answers at its second address only, one for another cluster, one at its first.
        let servers = (serve(12, "c1", vec![]), serve(21, "c2", vec![]), serve(31, "c1", vec![]));
        let (Some(_second), Some(_stranger), Some(first)) = servers else {
            return dunlin_test_host::left_out(
                "servers_of_other_nodes_are_known_by_their_answers_at_either_address",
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
        let told = ask_others(&zone.others(), &resolvers, "c1", None).await;
        assert_eq!(resolvers.answering(), [at(12), at(31)].into());
        assert_eq!(*resolvers.elsewhere.borrow(), Some(at(31)), "workloads ask where nodes are reached first");
        first.stop(Duration::from_secs(5)).await;
        assert_eq!(ask_others(&zone.others(), &resolvers, "c1", told).await, None);
        assert_eq!((resolvers.answering(), *resolvers.elsewhere.borrow()), ([at(12)].into(), None));
    }

    #[tokio::test]
    async fn workloads_are_told_of_a_server_that_refuses_other_names_only_while_no_other_answers() {
        let Some(_refuses) = serve(41, "c1", vec![]) else {
            return dunlin_test_host::left_out(
                "workloads_are_told_of_a_server_that_refuses_other_names_only_while_no_other_answers",
                "port 53 cannot be opened: not root?",
            );
        };
        let (resolvers, others) = (Resolvers::new("dunlin.internal"), [41, 51].map(|n| (at(n), None)));
        let told = ask_others(&others, &resolvers, "c1", None).await;
        assert_eq!(told, Some((at(41), Serves::Zone)));
        let upstream = Upstream { zone: None, address: SocketAddr::new(at(61), PORT), is_fallback: false };
        let forwards = serve(51, "c1", vec![upstream]).expect("port 53 as before");
        let told = ask_others(&others, &resolvers, "c1", told).await;
        assert_eq!((told, *resolvers.elsewhere.borrow()), (Some((at(51), Serves::All)), Some(at(51))));
        forwards.stop(Duration::from_secs(5)).await;
        let told = ask_others(&others, &resolvers, "c1", told).await;
        assert_eq!((told, *resolvers.elsewhere.borrow()), (Some((at(41), Serves::Zone)), Some(at(41))));
    }

    #[tokio::test]
    async fn the_host_s_resolver_is_asked_whether_it_knows_this_cluster() {
        // `resolv.conf` has no ports.
        let Some(_passes_it_on) = serve(2, "c1", vec![]) else {
            return dunlin_test_host::left_out(
                "the_host_s_resolver_is_asked_whether_it_knows_this_cluster",
                "port 53 cannot be opened: not root?",
            );
        };
        let (resolvers, text) =
            (Resolvers::new("dunlin.internal"), format!("nameserver {}\nsearch a.example\n", at(2)));
        resolvers.look_at_host(&text, "c2").await;
        assert_eq!(resolvers.found().host, None, "another cluster's");
        resolvers.look_at_host(&text, "c1").await;
        assert_eq!(resolvers.found().host.as_deref(), Some(&["a.example".to_owned()][..]));
    }
}
