//! Finds lost members through the seeds of `--join`, even if all hosts have new addresses.
//!
//! Gossip dials a lost member at its last known address. That fails once the member has moved, and if all have moved,
//! no peer knows the new addresses. So while a member is lost, this module resolves the seeds' names again and dials
//! them. Any node that proves its membership there is a way back into the cluster. Addresses of live members are
//! skipped: a large cluster always has a lost member, and all nodes would keep dialling the seeds.
//!
//! This module does not admit nodes (see `setup`), and talks only to members.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::engine::Gossip;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::rng::{Rng, Seed};
use dunlin_gossip::state::State;
use dunlin_gossip::wire::{Record, RecordId};
use dunlin_transport::Net;
use tokio::net::lookup_host;
use tokio::time::{Instant, sleep, timeout};

use crate::run::call::LoopHandle;

/// Interval between two checks for lost members.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Mean milliseconds between two rounds of a node that has links. It can be long, because its peers search too.
const ROUND: u64 = 30_000;
/// Milliseconds per live member over which the first round is spread, so that a large cluster does not dial at once.
const SPREAD_PER_MEMBER: u64 = 500;
/// Timeout for resolving a seed's name.
const RESOLVE: Duration = Duration::from_secs(5);
/// Maximum number of addresses that are tried per seed.
const ADDRESSES: usize = 8;

/// The input for a round of the search for lost members.
#[derive(Debug)]
pub(crate) struct SeedSearch {
    /// The number of live members, including this node.
    pub(super) alive: usize,
    /// The number of live members with a lower id than this node's.
    pub(super) rank: usize,
    /// The addresses worth dialling: a lost member may answer there, or a node that knows of one.
    pub(super) leads: Vec<SocketAddr>,
}

/// Counts the live members and selects the addresses worth dialling. None if no member is lost.
pub(crate) fn seed_search(gossip: &Gossip, at: Vec<SocketAddr>) -> Option<SeedSearch> {
    let alive = gossip.members().filter(|(_, state)| *state == MemberState::Alive);
    let alive: Vec<NodeId> = alive.map(|(node, _)| node).collect();
    let is_lost = alive.len() < gossip.roster_size();
    let rank = alive.iter().filter(|node| **node < gossip.state().me().node).count();
    is_lost.then(|| SeedSearch { alive: alive.len(), rank, leads: leads(gossip.state(), &alive, at) })
}

/// Returns the addresses that no live member publishes. Behind NAT, a live member may still be at one of them.
fn leads(state: &State, alive: &[NodeId], mut at: Vec<SocketAddr>) -> Vec<SocketAddr> {
    for node in alive {
        if at.is_empty() {
            break;
        }
        if let Some(header) = state.value(&RecordId::header(*node)).and_then(Record::header) {
            at.retain(|address| !header.list_dial_addresses().contains(address));
        }
    }
    at
}

/// The random delay before a node with links dials the seeds, in the first round or a later one. The delay is capped,
/// because after a move the seeds may be the only way to find the rest of the cluster.
fn pause(searchers: usize, is_first: bool, rng: &mut Rng) -> Duration {
    let share = SPREAD_PER_MEMBER.saturating_mul(searchers as u64).min(ROUND);
    Duration::from_millis(rng.range(if is_first { 0..share } else { ROUND / 2..ROUND / 2 * 3 }))
}

/// The wait before the first search. A first node without `--advertise` has no address in the roster. It cannot reach a
/// joiner behind NAT either, so the joiner has to look for it at once.
pub(crate) fn first_wait(gossip: &Gossip, net: &Net) -> Duration {
    let mut others = gossip.roster().nodes().filter(|node| *node != gossip.state().me().node);
    if others.any(|node| net.address_of(node).is_none()) { Duration::ZERO } else { CHECK_INTERVAL }
}

/// Searches for lost members until the agent stops. Resolves the seeds' names again in each round.
pub(crate) async fn search<F: Future<Output = Vec<SocketAddr>>>(
    seeds: Vec<String>,
    me: NodeId,
    own: IpAddr,
    mut wait: Duration,
    handle: LoopHandle,
    net: Net,
    resolve: impl Fn(String) -> F,
) {
    if seeds.is_empty() {
        return;
    }
    let mut rng = Seed(me.short()).split("seeds").rng();
    let mut turn: Option<Instant> = None;
    loop {
        sleep(wait).await;
        wait = CHECK_INTERVAL;
        let Ok(searchers) = handle.seed_search(Vec::new()).await else { return };
        let Some(SeedSearch { alive, .. }) = searchers else {
            turn = None;
            continue;
        };
        let at = *turn.get_or_insert_with(|| Instant::now() + pause(alive, true, &mut rng));
        if net.stats().links > 0 && Instant::now() < at {
            continue;
        }
        let mut addresses = Vec::new();
        for seed in &seeds {
            addresses.extend(resolve(seed.clone()).await);
        }
        prefer_own_family(&mut addresses, own, net.stats().links > 0);
        let Ok(Some(SeedSearch { leads, .. })) = handle.seed_search(addresses).await else { continue };
        for address in leads {
            net.locate_peer(address).await;
        }
        turn = Some(Instant::now() + pause(alive, false, &mut rng));
    }
}

/// A member stays at the address that has answered last, and only the family of this node's address `own` shows its
/// outside address. So the other family comes first, and is left out by a node with links and a choice.
fn prefer_own_family(addresses: &mut Vec<SocketAddr>, own: IpAddr, has_links: bool) {
    let is_own_family = |address: &SocketAddr| address.is_ipv4() == own.is_ipv4();
    if has_links && addresses.iter().any(is_own_family) {
        addresses.retain(is_own_family);
    }
    addresses.sort_by_key(is_own_family);
}

/// Resolves a seed's name with the host's resolver.
pub(crate) async fn resolve(seed: String) -> Vec<SocketAddr> {
    if let Ok(Ok(found)) = timeout(RESOLVE, lookup_host(&seed)).await {
        return found.take(ADDRESSES).collect();
    }
    tracing::debug!(seed, "cannot resolve a seed's name");
    Vec::new()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::atomic::{AtomicBool, Ordering};

    use dunlin_gossip::contract::PeerChange;
    use dunlin_gossip::hlc::Hlc;
    use dunlin_gossip::id::{Actor, Generation};
    use dunlin_gossip::model::{NodeName, RosterEntry};
    use dunlin_gossip::time::Wall;
    use dunlin_gossip::wire::{Stamp, codec};
    use dunlin_transport::{CERTIFICATE_LIFETIME, Credentials, NetConfig, NetEvent, NodeKeys};
    use tokio::sync::mpsc;

    use super::*;
    use crate::identity::duplicate_node::tests::header;
    use crate::run::call::Call;

    const TIMEOUT: Duration = Duration::from_secs(20);

    async fn start(keys: &NodeKeys, credentials: &Credentials) -> (Net, mpsc::Receiver<NetEvent>) {
        let (events, queue) = mpsc::channel(64);
        let keys = keys.clone();
        let credentials = credentials.clone();
        let config = NetConfig {
            bind: ([127, 0, 0, 1], 0).into(),
            keys,
            credentials,
            generation: Generation(1),
            since: Default::default(),
        };
        (Net::start(config, events).await.expect("a free port"), queue)
    }

    /// A member with no known address.
    fn admitted(keys: &NodeKeys, credentials: &Credentials) -> PeerChange {
        let entry = RosterEntry {
            node: keys.id(),
            name: NodeName::new("node").expect("a name"),
            certificate: credentials.certificate.to_vec(),
            seal_key: keys.seal_key(),
            addresses: Vec::new(),
            admitted_by: None,
            token: None,
            at: Wall(0),
        };
        PeerChange::Admitted { entry, addresses: Vec::new() }
    }

    #[test]
    fn seed_dials_are_spread_out_and_bounded_for_any_cluster_size() {
        let mut rng = Seed(1).rng();
        for (searchers, is_first) in [(1_000, true), (1_000, false), (100_000, true), (100_000, false)] {
            let mut dials = BTreeMap::<u64, u32>::new();
            for _ in 0..1_000 {
                *dials.entry(pause(searchers, is_first, &mut rng).as_secs() / 10).or_default() += 1;
            }
            assert!(dials.len() > 2 && dials.keys().all(|tens| *tens < 5), "{dials:?}");
            assert!(dials.values().all(|within_ten_seconds| *within_ten_seconds < 400), "{dials:?}");
        }
        let [first, again] = [true, false].map(|is_first| pause(4, is_first, &mut rng));
        assert!(first <= CHECK_INTERVAL && again >= Duration::from_secs(15), "{first:?} {again:?}");
    }

    #[test]
    fn addresses_of_live_members_are_not_dialled() {
        let [here, there, elsewhere] = [1, 2, 3].map(|last| SocketAddr::from(([192, 0, 2, last], 7400)));
        let alive = NodeId([1; 16]);
        let lost = NodeId([2; 16]);
        let mut state = State::new(Actor { node: NodeId([9; 16]), generation: Generation(1) });
        for (node, at) in [(alive, here), (lost, there)] {
            let stamp = Stamp::Sequence { generation: Generation(1), sequence: 1 };
            state.restore(Record::write(RecordId::header(node), stamp, Hlc(1), Some(&codec::encode(&header(at)))));
        }
        assert_eq!(leads(&state, &[alive], vec![here, there, elsewhere]), [there, elsewhere]);
    }

    #[test]
    fn seed_of_the_other_family_is_dialled_first_and_only_without_links() {
        let [v4, v6]: [SocketAddr; 2] = ["192.0.2.1:7400", "[2001:db8::1]:7400"].map(|text| text.parse().unwrap());
        let mut addresses = vec![v4, v6];
        prefer_own_family(&mut addresses, v4.ip(), false);
        assert_eq!(addresses, [v6, v4]);
        prefer_own_family(&mut addresses, v4.ip(), true);
        assert_eq!(addresses, [v4]);
    }

    #[tokio::test]
    async fn moved_seed_is_found_by_name_and_live_seed_is_not_dialled() {
        let [mine, theirs, beside] = [(); 3].map(|()| NodeKeys::generate().expect("keys"));
        let own = Credentials::create_cluster(&mine).expect("a cluster");
        let [other, third] = [&theirs, &beside].map(|keys| {
            let certificate = own.authority.certify(keys.public_key(), CERTIFICATE_LIFETIME).expect("a certificate");
            Credentials { certificate: certificate.into(), ..own.clone() }
        });
        let (net, mut events) = start(&mine, &own).await;
        let (seed, _events) = start(&theirs, &other).await;
        let (living, _its_events) = start(&beside, &third).await;
        net.update_peer(&admitted(&theirs, &other));
        net.update_peer(&admitted(&beside, &third));
        seed.update_peer(&admitted(&mine, &own));
        living.update_peer(&admitted(&mine, &own));

        let (handle, mut calls) = LoopHandle::new();
        let somebody_is_lost = async {
            while let Some(call) = calls.recv().await {
                if let Call::SeedSearch(mut leads, back) = call {
                    leads.retain(|at| *at != living.local_addr());
                    back.send(Some(SeedSearch { alive: 2, rank: 0, leads })).expect("the caller is waiting");
                }
            }
        };
        let nobody = SocketAddr::from(([127, 0, 0, 1], 9));
        let now = seed.local_addr();
        let was_asked = AtomicBool::new(false);
        let resolve = |name: String| {
            assert_eq!(name, "seeds.example:7400");
            let address = if was_asked.swap(true, Ordering::Relaxed) { now } else { nobody };
            let all = vec![living.local_addr(), address];
            async move { all }
        };
        let met = async {
            while let Some(event) = events.recv().await {
                if let NetEvent::Located { peer } = event {
                    return Some(peer);
                }
            }
            None
        };
        let searching = search(
            vec!["seeds.example:7400".into()],
            mine.id(),
            now.ip(),
            Duration::ZERO,
            handle,
            net.clone(),
            resolve,
        );
        let met = async {
            tokio::select! {
                peer = met => peer,
                () = searching => None,
                () = somebody_is_lost => None,
            }
        };
        assert_eq!(timeout(TIMEOUT, met).await, Ok(Some(theirs.id())));
    }
}
