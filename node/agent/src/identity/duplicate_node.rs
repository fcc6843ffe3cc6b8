//! Two agents with one node's keys: one of them runs on a copy of the other's data directory, and must end.
//!
//! What either hears from its peers is the same as on a disk that is merely old: a newer boot of this node. So whoever boots,
//! and whoever hears that, first dials where its disk says that the node was; who answers with the same keys is a twin. Of the
//! two the one ends that came later, which is whoever boots, or else has run for less long. If
//! both have moved since the copy was made, neither finds the other: peers speak with the newest boot alone, and tell an older
//! one nothing but that it is old. Then the two overtake each other for as long as both run, which an old disk never does. The
//! one that ran before the other came has one time more, so that the later one ends. For that each has to find its peers again
//! after its disk was emptied ([`Whereabouts`]). Who meets the other one stops what it runs ([`end_workloads`]).
//!
//! Never: a decision about which data is the right one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dunlin_gossip::contract::PeerChange;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{NodeHeader, RosterEntry};
use dunlin_gossip::state::State;
use dunlin_gossip::time::Instant;
use dunlin_gossip::wire::{Class, Kind, RecordId};
use dunlin_net::{Asking, Credentials, Net, NodeKeys, Twin};

use crate::dns::resolvers::Resolvers;
use crate::driver::quit;
use crate::error::AgentError;
use crate::run::Asked;
use crate::settings::Settings;

/// How often newer boots may turn up within [`WINDOW`] before there must be a twin. An old disk accounts for one, and for
/// another if its peers had not all heard of the same boots.
const TIMES: usize = 3;
/// A guess: far more than three starts take, and far less than lies between two restorations of a disk.
const WINDOW: Duration = Duration::from_secs(600);
/// Whoever ran undisturbed for so long was there before its twin, which is overtaken within seconds of its start: far more than those.
const CALM: Duration = Duration::from_secs(60);

/// The file that says where a twin was found. What else told that may be gone from the disk by the next start, which a
/// service manager makes at once.
const FOUND: &str = "twin";

/// Where this node was reached in earlier boots and is not now, as its disk says. Enters the node into its own book, which
/// is what lets two agents with the same keys recognise each other.
pub(crate) fn own_addresses(
    settings: &Settings,
    net: &Net,
    entry: Option<RosterEntry>,
    header: Option<NodeHeader>,
    at: SocketAddr,
) -> Vec<SocketAddr> {
    let Some(entry) = entry else { return Vec::new() };
    let addresses = last(&entry.addresses, header.map(|header| header.addresses));
    net.peer(&PeerChange::Admitted { entry, addresses: addresses.clone() });
    let found = fs::read_to_string(settings.data_dir.join(FOUND)).unwrap_or_default();
    let found = found.parse::<SocketAddr>().ok();
    let all: BTreeSet<SocketAddr> = addresses.into_iter().chain(found).filter(|address| *address != at).collect();
    all.into_iter().collect()
}

/// Where it ran last, or else was admitted. Not both: a node that has moved for good would at each start wait a second
/// for an address where nobody is, and for no longer do peers leave its work alone.
fn last(admitted: &[SocketAddr], ran: Option<Vec<SocketAddr>>) -> Vec<SocketAddr> {
    ran.unwrap_or_else(|| admitted.to_vec())
}

/// Fails if an agent with this node's keys answers at one of the addresses and goes on. True if one ends instead.
pub(crate) async fn refuse(
    settings: &Settings,
    net: &Net,
    addresses: &[SocketAddr],
    asking: Asking,
) -> Result<bool, AgentError> {
    for address in addresses {
        match net.twin_at(*address, asking).await {
            Twin::Nobody => {}
            Twin::GoesOn => return Err(found(settings, *address)),
            Twin::Ends => {
                tracing::warn!("an agent on a copy of this data directory came later, at {address}, and ends");
                note(settings, *address);
                return Ok(true);
            }
        }
    }
    // Each start would look there, and nobody is.
    let _was_none = fs::remove_file(settings.data_dir.join(FOUND));
    Ok(false)
}

/// What this agent ends with, since another one is at this address.
pub(crate) fn found(settings: &Settings, at: SocketAddr) -> AgentError {
    note(settings, at);
    AgentError::Clone { at, data: settings.data_dir.clone() }
}

fn note(settings: &Settings, at: SocketAddr) {
    if let Err(error) = fs::write(settings.data_dir.join(FOUND), at.to_string()) {
        tracing::warn!(%error, "the next start of this agent may not find the other one");
    }
}

/// The host of the other agent, if this one ends since that has answered.
///
/// None for who was merely overtaken: two that cannot reach each other, and are started again whenever they end, end in
/// turn. If they stopped what they run, nothing would run for long.
pub(crate) fn met(error: &AgentError) -> Option<IpAddr> {
    let AgentError::Clone { at, .. } = error else { return None };
    Some(at.ip())
}

/// Ends what was started from this data directory, now that another agent, at `twin`, runs the same. No agent may be at
/// work there any more: it would start something meanwhile.
pub(crate) fn end_workloads(settings: &Settings, twin: IpAddr) {
    let data = &settings.data_dir;
    // Without them nothing was ever started.
    let (Ok(Some(keys)), Ok(Some(credentials))) = (NodeKeys::load(data), Credentials::load(data)) else { return };
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return tracing::error!(%error, "what was started from this data directory runs on"),
    };
    runtime.block_on(async {
        let resolvers = Arc::new(Resolvers::new(&settings.domain));
        let ended = async {
            quit::end_all(data, credentials.cluster, keys.id(), resolvers, twin).await;
            // Two tunnels with one key take each other's packets. On one host there is only one, the other agent's.
            if !crate::host::has_address(twin) {
                crate::network::remove_for_good(data).await;
            }
        };
        let Ok(mut asked) = Asked::listen() else { return ended.await };
        tokio::select! {
            () = ended => {}
            // Keepers go on with what they were told.
            name = asked.heard() => tracing::info!("{name}: the agent does not wait for the end of its workloads"),
        }
    });
}

/// Where peers said last that they are. A disk that was emptied knows only where they were admitted.
#[derive(Debug, Default)]
pub(crate) struct Whereabouts(BTreeMap<NodeId, Vec<SocketAddr>>);

impl Whereabouts {
    /// Takes over what a state says. Of whom it says nothing, as before its copy is complete, what was known stays.
    pub(crate) fn keep(&mut self, state: &State) {
        let headers = state.of_kind(Class::OneWriter, Kind::HEADER);
        let said = headers.filter_map(|(id, record)| Some((id.writer()?, record.header()?.addresses.clone())));
        self.0.extend(said.filter(|(node, _)| *node != state.me().node));
    }

    /// The same as changes of the network's book, of those who belong by a state that does not say where they are.
    pub(crate) fn missing_in(&self, state: &State) -> Vec<PeerChange> {
        let missing = self.0.iter().filter(|(node, _)| state.value(&RecordId::header(**node)).is_none());
        let changes = missing.filter_map(|(node, addresses)| {
            let entry = state.value(&RecordId::roster(*node))?.read_as()?;
            Some(PeerChange::Admitted { entry, addresses: addresses.clone() })
        });
        changes.collect()
    }
}

/// When this process heard of newer boots of its node, none of which could be reached.
#[derive(Debug)]
pub(crate) struct Overtaken {
    times: Vec<Instant>,
    /// The last time, or when this process began.
    last: Instant,
    /// It had run undisturbed before the first of those times.
    was_there: bool,
}

impl Overtaken {
    /// A process that begins.
    pub(crate) const fn new(now: Instant) -> Self {
        Self { times: Vec::new(), last: now, was_there: false }
    }

    /// Once more. True if only a twin can account for that, and it is this one that shall end.
    pub(crate) fn again(&mut self, now: Instant) -> bool {
        self.times.retain(|at| now.since(*at) < WINDOW);
        if self.times.is_empty() {
            self.was_there = now.since(self.last) >= CALM;
        }
        self.last = now;
        self.times.push(now);
        self.times.len() >= TIMES + usize::from(self.was_there)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::path::PathBuf;

    use dunlin_gossip::hlc::Hlc;
    use dunlin_gossip::id::{Actor, Generation};
    use dunlin_gossip::model::{NodeName, Platform, Resources};
    use dunlin_gossip::time::Wall;
    use dunlin_gossip::wire::{Record, Stamp, codec};

    use super::*;

    const PEER: NodeId = NodeId([2; 16]);

    fn entry(at: SocketAddr) -> RosterEntry {
        RosterEntry {
            node: PEER,
            name: NodeName::new("peer").expect("a name"),
            certificate: Vec::new(),
            seal_key: [0; 32],
            addresses: vec![at],
            admitted_by: None,
            token: None,
            at: Wall(0),
        }
    }

    /// What a peer says of itself that is there.
    pub(crate) fn header(at: SocketAddr) -> NodeHeader {
        NodeHeader {
            addresses: vec![at],
            service_address: at.ip(),
            labels: Default::default(),
            allocatable: Resources::default(),
            platform: Platform { os: String::new(), arch: String::new() },
            version: String::new(),
            certificate: Default::default(),
            ..NodeHeader::named(NodeName::new("peer").expect("a name"))
        }
    }

    #[test]
    fn who_begins_anew_looks_for_peers_where_they_are_and_not_where_they_were_admitted() {
        let (admitted, moved) = (SocketAddr::from(([192, 0, 2, 1], 7400)), SocketAddr::from(([192, 0, 2, 2], 7400)));
        let author = Actor { node: PEER, generation: Generation(1) };
        let mut emptied = State::new(Actor { node: NodeId([1; 16]), generation: Generation(2) });
        let fact = codec::encode(&entry(admitted));
        emptied.restore(Record::write(RecordId::roster(PEER), Stamp::Fact { author }, Hlc(1), Some(&fact)));
        let mut full = emptied.clone();
        let stamp = Stamp::Sequence { generation: author.generation, sequence: 1 };
        let said = codec::encode(&header(moved));
        full.restore(Record::write(RecordId::header(PEER), stamp, Hlc(2), Some(&said)));

        let mut whereabouts = Whereabouts::default();
        whereabouts.keep(&full);
        // Overtaken once more before it had copied anything.
        whereabouts.keep(&emptied);
        let wanted = PeerChange::Admitted { entry: entry(admitted), addresses: vec![moved] };
        assert_eq!(whereabouts.missing_in(&emptied), [wanted]);
        assert!(whereabouts.missing_in(&full).is_empty(), "it says so itself");
    }

    #[test]
    fn where_a_node_was_admitted_counts_until_it_has_run() {
        let (admitted, ran) = (SocketAddr::from(([192, 0, 2, 1], 7400)), SocketAddr::from(([192, 0, 2, 2], 7400)));
        assert_eq!(last(&[admitted], None), [admitted]);
        assert_eq!(last(&[admitted], Some(vec![ran])), [ran]);
    }

    #[test]
    fn who_was_merely_overtaken_stops_nothing() {
        let (at, data) = (SocketAddr::from(([192, 0, 2, 1], 7400)), PathBuf::from("/srv/dunlin"));
        assert_eq!(met(&AgentError::Overtaken { data: data.clone() }), None);
        assert_eq!(met(&AgentError::Clone { at, data }), Some(at.ip()));
    }

    #[test]
    fn whoever_is_overtaken_again_and_again_has_a_twin() {
        let after = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        let mut overtaken = Overtaken::new(after(0));
        assert!(!overtaken.again(after(0)) && !overtaken.again(after(599)));
        assert!(!overtaken.again(after(600)), "the first is too long ago");
        assert!(overtaken.again(after(620)));
    }

    #[test]
    fn of_twins_the_one_that_came_later_ends() {
        let after = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        let (mut earlier, mut later) = (Overtaken::new(after(0)), Overtaken::new(after(100)));
        // Each start of one overtakes the other, and the first to start is the later one.
        let ended = (101..).find_map(|at| {
            let (who, twin) = if at % 2 == 1 { ("earlier", &mut earlier) } else { ("later", &mut later) };
            twin.again(after(at)).then_some(who)
        });
        assert_eq!(ended, Some("later"));
    }

    #[test]
    fn who_was_overtaken_long_ago_was_there_as_well() {
        let after = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        let mut overtaken = Overtaken::new(after(0));
        assert!(!overtaken.again(after(5)), "an old disk");
        let times = [10_000, 10_005, 10_010, 10_015].map(|at| overtaken.again(after(at)));
        assert_eq!(times, [false, false, false, true]);
    }
}
