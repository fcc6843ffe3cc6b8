//! Meeting again at the seeds: hosts that all have new addresses find each other where `--join` says, whatever is written
//! in their books.
//!
//! A member that is lost is tried where it was last heard; that is in vain once it has moved, and if all have moved, nobody
//! is left to tell where the others are. So while somebody is lost, each seed's name is resolved again and whoever answers
//! there, and proves to be a member, is a place to begin from. Nobody new is at the address of a member that is alive:
//! so the seeds of a large flock, in which somebody is always lost, are not dialled by all the others.
//!
//! Never: an admission (that is `setup`'s), a word with anybody who is no member.

use std::net::SocketAddr;
use std::time::Duration;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::engine::Gossip;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::rng::{Rng, Seed};
use dunlin_gossip::state::State;
use dunlin_gossip::wire::{Record, RecordId};
use dunlin_net::Net;
use tokio::net::lookup_host;
use tokio::time::{Instant, sleep, timeout};

use crate::api::call::Door;

/// Between two looks at whether somebody is lost.
const LOOK: Duration = Duration::from_secs(3);
/// Milliseconds between two rounds of a node that has links, about: those at their other ends try too.
const ROUND: u64 = 30_000;
/// Before the first round, for each member that looks for somebody: those of a large flock do not all go at once.
const SHARE: u64 = 500;
/// How long a name may take to be resolved.
const RESOLVE: Duration = Duration::from_secs(5);
/// Addresses of one seed that are tried.
const ADDRESSES: usize = 8;

/// Who looks for somebody.
#[derive(Debug)]
pub(crate) struct Searchers {
    /// Members that are alive, this one among them.
    alive: usize,
    /// Where whoever answers may be somebody who is lost, or know more.
    leads: Vec<SocketAddr>,
}

/// Those who look for somebody, and which of these addresses may be of use to them. None if nobody is lost.
pub(crate) fn searchers(gossip: &Gossip, at: Vec<SocketAddr>) -> Option<Searchers> {
    let alive = gossip.members().filter(|(_, state)| *state == MemberState::Alive);
    let alive: Vec<NodeId> = alive.map(|(node, _)| node).collect();
    let is_lost = alive.len() < gossip.roster_size();
    is_lost.then(|| Searchers { alive: alive.len(), leads: leads(gossip.state(), &alive, at) })
}

/// The addresses at which none of these members says it is. Behind a translation of addresses it may be there anyway.
fn leads(state: &State, alive: &[NodeId], mut at: Vec<SocketAddr>) -> Vec<SocketAddr> {
    for node in alive {
        if at.is_empty() {
            break;
        }
        if let Some(header) = state.value(&RecordId::header(*node)).and_then(Record::header) {
            at.retain(|address| !header.addresses.contains(address));
        }
    }
    at
}

/// When a node that has links goes to the seeds after somebody was lost, and when it does so again: all members do,
/// each at another time. The others of a flock that has moved may be found there only, so it never takes much longer.
fn pause(searchers: usize, is_first: bool, rng: &mut Rng) -> Duration {
    let share = SHARE.saturating_mul(searchers as u64).min(ROUND);
    Duration::from_millis(rng.range(if is_first { 0..share } else { ROUND / 2..ROUND / 2 * 3 }))
}

/// Goes on until the agent stops. What a name leads to is asked anew in each round.
pub(crate) async fn tend<F: Future<Output = Vec<SocketAddr>>>(
    seeds: Vec<String>,
    me: NodeId,
    door: Door,
    net: Net,
    resolve: impl Fn(String) -> F,
) {
    if seeds.is_empty() {
        return;
    }
    let mut rng = Seed(me.short()).split("seeds").rng();
    let mut turn: Option<Instant> = None;
    loop {
        sleep(LOOK).await;
        let Ok(searchers) = door.searchers(Vec::new()).await else { return };
        let Some(Searchers { alive, .. }) = searchers else {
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
        let Ok(Some(Searchers { leads, .. })) = door.searchers(addresses).await else { continue };
        for address in leads {
            net.meet(address).await;
        }
        turn = Some(Instant::now() + pause(alive, false, &mut rng));
    }
}

/// Where a seed is now, as the host's resolver says.
pub(crate) async fn resolve(seed: String) -> Vec<SocketAddr> {
    if let Ok(Ok(found)) = timeout(RESOLVE, lookup_host(&seed)).await {
        return found.take(ADDRESSES).collect();
    }
    tracing::debug!(seed, "a seed's name cannot be resolved now");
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
    use dunlin_net::{CERTIFICATE_LIFETIME, Credentials, NetConfig, NetEvent, NodeKeys};
    use tokio::sync::mpsc;

    use super::*;
    use crate::api::call::Call;
    use crate::identity::duplicate_node::tests::header;

    const PATIENCE: Duration = Duration::from_secs(20);

    async fn start(keys: &NodeKeys, credentials: &Credentials) -> (Net, mpsc::Receiver<NetEvent>) {
        let (events, queue) = mpsc::channel(64);
        let (keys, credentials) = (keys.clone(), credentials.clone());
        let config = NetConfig {
            bind: ([127, 0, 0, 1], 0).into(),
            keys,
            credentials,
            generation: Generation(1),
            since: std::time::Instant::now(),
        };
        (Net::start(config, events).await.expect("a free port"), queue)
    }

    /// Belongs, and is nowhere as far as is known.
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
    fn who_has_links_goes_to_the_seeds_soon_however_many_members_there_are_and_not_with_all_of_them() {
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
        assert!(first <= LOOK && again >= Duration::from_secs(15), "{first:?} {again:?}");
    }

    #[test]
    fn nobody_new_is_where_a_member_says_it_is_that_is_alive() {
        let [here, there, elsewhere] = [1, 2, 3].map(|last| SocketAddr::from(([192, 0, 2, last], 7400)));
        let (alive, lost) = (NodeId([1; 16]), NodeId([2; 16]));
        let mut state = State::new(Actor { node: NodeId([9; 16]), generation: Generation(1) });
        for (node, at) in [(alive, here), (lost, there)] {
            let stamp = Stamp::Sequence { generation: Generation(1), sequence: 1 };
            state.restore(Record::write(RecordId::header(node), stamp, Hlc(1), Some(&codec::encode(&header(at)))));
        }
        assert_eq!(leads(&state, &[alive], vec![here, there, elsewhere]), [there, elsewhere]);
    }

    #[tokio::test]
    async fn a_seed_whose_name_leads_elsewhere_now_is_met_there_and_one_that_is_alive_is_not_dialled() {
        let [mine, theirs, beside] = [(); 3].map(|()| NodeKeys::generate().expect("keys"));
        let own = Credentials::create_cluster(&mine).expect("a cluster");
        let [other, third] = [&theirs, &beside].map(|keys| {
            let certificate = own.authority.certify(keys.public_key(), CERTIFICATE_LIFETIME).expect("a certificate");
            Credentials { certificate: certificate.into(), ..own.clone() }
        });
        let ((net, mut events), (seed, _events)) = (start(&mine, &own).await, start(&theirs, &other).await);
        let (living, _its_events) = start(&beside, &third).await;
        net.peer(&admitted(&theirs, &other));
        net.peer(&admitted(&beside, &third));
        seed.peer(&admitted(&mine, &own));
        living.peer(&admitted(&mine, &own));

        let (door, mut calls) = Door::new();
        let somebody_is_lost = async {
            while let Some(call) = calls.next().await {
                if let Call::Searchers(mut leads, back) = call {
                    leads.retain(|at| *at != living.local_addr());
                    back.send(Some(Searchers { alive: 2, leads })).expect("whoever asked waits");
                }
            }
        };
        let (nobody, now, was_asked) =
            (SocketAddr::from(([127, 0, 0, 1], 9)), seed.local_addr(), AtomicBool::new(false));
        let resolve = |name: String| {
            assert_eq!(name, "seeds.example:7400");
            let address = if was_asked.swap(true, Ordering::Relaxed) { now } else { nobody };
            let all = vec![living.local_addr(), address];
            async move { all }
        };
        let met = async {
            while let Some(event) = events.recv().await {
                if let NetEvent::Met { peer } = event {
                    return Some(peer);
                }
            }
            None
        };
        let tending = tend(vec!["seeds.example:7400".into()], mine.id(), door, net.clone(), resolve);
        let met = async {
            tokio::select! {
                peer = met => peer,
                () = tending => None,
                () = somebody_is_lost => None,
            }
        };
        assert_eq!(timeout(PATIENCE, met).await, Ok(Some(theirs.id())));
    }
}
