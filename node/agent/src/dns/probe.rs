//! Probes which name servers answer for this cluster: those of other nodes, and the host's resolver.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dunlin_drivers::resolv_conf::{PORT, servers};
use dunlin_drivers::resolvers::Resolvers;
use futures_util::{StreamExt, stream};
use tokio::time::{sleep, timeout};

use super::host_resolver::host_conf;
use crate::run::call::LoopHandle;
use crate::status::doctor::{Serves, ask_for_cluster};

/// How often the servers of other nodes are probed.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// The interval of the first probes, because the nodes of a new cluster come up within about ten seconds.
const FIRST_INTERVAL: Duration = Duration::from_secs(2);
const FIRST_ROUNDS: usize = 6;
/// Maximum number of nodes that one round probes.
const MAX_PROBED: usize = 4;

/// Keeps probing for other nodes that serve DNS on port 53, and checks whether the host's resolver knows this cluster.
pub(crate) async fn probe(handle: LoopHandle, resolvers: Arc<Resolvers>, cluster: String) {
    let at_host = async {
        for round in 1..=usize::MAX {
            probe_host(&resolvers, &host_conf(), &cluster).await;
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
            resolvers.mark_probed();
        }
        is_up |= timeout(pause(round), resolvers.wait_until_up()).await.is_ok();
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
        ask_for_cluster(SocketAddr::new(ip, PORT), resolvers.zone(), cluster).await.map(|serves| (ip, serves))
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
                resolvers.mark_probed();
            }
        }
    }
    let stays = chosen.filter(|(ip, serves)| answering.get(ip) == Some(serves));
    let others = firsts.iter().filter_map(|ip| Some((*ip, *answering.get(ip)?)));
    let chosen = stays.or_else(|| others.max_by_key(|(_, serves)| *serves));
    resolvers.set_second_server(chosen.map(|(ip, _)| ip));
    resolvers.set_answering(answering.into_keys().collect());
    chosen
}

/// True if the first server of a `resolv.conf` answers for this cluster.
pub(crate) async fn host_knows(text: &str, zone: &str, cluster: &str) -> bool {
    match servers(text).first() {
        Some(first) => ask_for_cluster(*first, zone, cluster).await.is_some(),
        None => false,
    }
}

/// Probes whether the host's resolver knows this cluster. `text` is the host's `resolv.conf`.
async fn probe_host(resolvers: &Resolvers, text: &str, cluster: &str) {
    resolvers.update_host(text, host_knows(text, resolvers.zone(), cluster).await);
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::{Pin, pin};
    use std::task::Poll;

    use dunlin_dns::{DnsConfig, DnsServer, Upstream};
    use dunlin_gossip::id::NodeId;
    use dunlin_names::Zone;

    use super::*;
    use crate::run::call::Call;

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
            let Some(Call::Zone(back)) = futures_util::FutureExt::now_or_never(calls.recv()).flatten() else {
                panic!("no request for the zone: {look}")
            };
            back.send(Arc::clone(&alone)).unwrap();
            resolvers.mark_up();
            assert!(!step(looking.as_mut()).await);
        }
        assert!(step(waiting.as_mut()).await, "nobody else is there");
        assert!(step(pin!(resolvers.wait_for_first_probe())).await, "once is enough");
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
        assert_eq!(*resolvers.watch_servers().borrow(), Some(at(31)), "workloads get only main addresses");
        first.stop(Duration::from_secs(5)).await;
        assert_eq!(probe_nodes(&zone.peer_addresses(), &resolvers, "c1", chosen).await, None);
        assert_eq!((resolvers.answering(), *resolvers.watch_servers().borrow()), ([at(12)].into(), None));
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
        assert_eq!((chosen, *resolvers.watch_servers().borrow()), (Some((at(51), Serves::All)), Some(at(51))));
        forwards.stop(Duration::from_secs(5)).await;
        let chosen = probe_nodes(&others, &resolvers, "c1", chosen).await;
        assert_eq!((chosen, *resolvers.watch_servers().borrow()), (Some((at(41), Serves::Zone)), Some(at(41))));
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
        probe_host(&resolvers, &text, "c2").await;
        assert!(!resolvers.is_known_to_host(), "another cluster's");
        probe_host(&resolvers, &text, "c1").await;
        assert!(resolvers.is_known_to_host());
    }
}
