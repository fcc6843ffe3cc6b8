//! Detects a duplicate node: two agents with the same keys, one of them on a copy of the other's data directory. One of
//! the two is [turned away](super::turned_away), and its [standing](super::standing) decides which.
//!
//! Peers report the same thing for a duplicate as for a stale disk: a newer generation of this node. So an agent that
//! starts, or that gets this report, first dials the node's last address on its disk. An agent that answers with the
//! same keys is a duplicate. An agent that starts on another machine also asks its peers whether they still hear the
//! node, because the other agent may have the same address, or a new one.
//!
//! If all that fails, the two keep overtaking each other, which a stale disk never causes: peers talk only to the
//! newest generation, and tell an older one only that it is stale. An agent is turned away after it is overtaken
//! several times. For this, each must find its peers again after its state was dropped ([`PeerAddresses`]).
//!
//! This module does not decide which copy has the right data.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use dunlin_gossip::contract::PeerChange;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{NodeHeader, RosterEntry};
use dunlin_gossip::state::State;
use dunlin_gossip::time::Instant;
use dunlin_gossip::wire::{Kind, Record, RecordId};
use dunlin_transport::{AgentPhase, DuplicateCheck, Net};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use super::standing::Standing;
use crate::error::AgentError;
use crate::settings::Settings;

/// Being overtaken this many times within [`WINDOW`] proves a duplicate. A stale disk explains one time, and a second
/// if its peers knew different generations.
const MAX_OVERTAKES: usize = 3;
/// A guess: far longer than three starts take, and far shorter than the time between two restores of a disk.
const WINDOW: Duration = Duration::from_secs(600);
/// The most peers that are asked whether they hear this node. A guess.
const MAX_WITNESSES: usize = 32;

/// The file with the address at which a duplicate was found, or may return. The records may lose that address.
const DUPLICATE_FILE: &str = "twin";

/// A member according to the records on a disk.
#[derive(Debug)]
pub(crate) struct StoredMember {
    pub(crate) entry: RosterEntry,
    pub(crate) header: Option<NodeHeader>,
}

impl StoredMember {
    pub(crate) fn read(records: &[Record], node: NodeId) -> Option<Self> {
        let newest =
            |id: RecordId| records.iter().filter(|record| *record.id() == id).max_by_key(|record| record.hlc());
        let entry = newest(RecordId::roster(node))?.read_as()?;
        Some(Self { entry, header: newest(RecordId::header(node)).and_then(Record::read_as) })
    }

    /// Reads the other members, at most [`MAX_WITNESSES`].
    pub(crate) fn read_peers(records: &[Record], me: NodeId) -> Vec<Self> {
        let nodes = |kind| -> BTreeSet<NodeId> {
            records.iter().map(Record::id).filter(|id| id.kind == kind).filter_map(RecordId::roster_node).collect()
        };
        let members = &nodes(Kind::ROSTER) - &nodes(Kind::REMOVAL);
        let peers = members.into_iter().filter(|node| *node != me);
        peers.filter_map(|node| Self::read(records, node)).take(MAX_WITNESSES).collect()
    }

    /// The addresses at which it last ran, or else those of its admission. Dialling both would delay each start of a
    /// moved node by a second, which is as long as peers wait before they take over its work.
    pub(crate) fn addresses(&self) -> &[SocketAddr] {
        self.header.as_ref().map_or(&self.entry.addresses, |header| &header.addresses)
    }

    /// Adds it to the address book. This node's own entry lets two agents with the same keys recognise each other.
    pub(crate) fn introduce(&self, net: &Net) {
        net.update_peer(&PeerChange::Admitted { entry: self.entry.clone(), addresses: self.addresses().to_vec() });
    }
}

/// Looks for a duplicate before a boot at the address `at`. Returns the addresses at which one may run later.
pub(crate) async fn check_at_boot(
    settings: &Settings,
    net: &Net,
    records: &[Record],
    me: NodeId,
    at: SocketAddr,
    standing: &Standing,
) -> Result<Vec<SocketAddr>, AgentError> {
    let Some(own) = StoredMember::read(records, me) else { return Ok(Vec::new()) };
    own.introduce(net);
    let found = fs::read_to_string(settings.data_dir.join(DUPLICATE_FILE)).ok().and_then(|text| text.parse().ok());
    // A further address is the same host's in the other IP family. It may have expired, and would delay the start.
    let mut elsewhere: BTreeSet<SocketAddr> = own.addresses().iter().take(1).copied().chain(found).collect();
    // A copy inherits `--advertise`, which still leads to the original.
    if !standing.is_on_new_machine() || dunlin_host::has_address(at.ip()) {
        elsewhere.remove(&at);
    }
    let elsewhere: Vec<SocketAddr> = elsewhere.into_iter().collect();
    let has_won = check(settings, net, &elsewhere, standing.phase()).await?;
    if !standing.is_on_new_machine() {
        if !has_won {
            forget_address(&settings.data_dir);
        }
        return Ok(elsewhere);
    }

    // The original may return to its address, which this boot replaces in the records.
    if found.is_none()
        && let Some(address) = elsewhere.first()
    {
        save_address(settings, *address);
    }
    let peers = StoredMember::read_peers(records, me);
    // The only node of a cluster never has a link, and must settle too.
    if peers.is_empty() {
        standing.first_link().get_or_init(std::time::Instant::now);
    }
    if standing.is_first_boot()
        && let Some(other) = ask_peers(net, &peers).await
    {
        return Err(record_duplicate(settings, other));
    }
    Ok(elsewhere)
}

/// Returns the address from which some peer hears this node. This agent must not have sent packets yet.
pub(crate) async fn ask_peers(net: &Net, peers: &[StoredMember]) -> Option<SocketAddr> {
    let mut answers = FuturesUnordered::new();
    for peer in peers {
        peer.introduce(net);
        answers.extend(peer.addresses().iter().map(|address| net.find_duplicate(peer.entry.node, *address)));
    }
    answers.filter_map(std::future::ready).next().await
}

/// Looks for a duplicate at the addresses. Fails if one answers and keeps running. Returns true if one answers and
/// exits instead.
pub(crate) async fn check(
    settings: &Settings,
    net: &Net,
    addresses: &[SocketAddr],
    asking: AgentPhase,
) -> Result<bool, AgentError> {
    for address in addresses {
        match net.check_duplicate_at(*address, asking).await {
            DuplicateCheck::NotFound => {}
            DuplicateCheck::OtherWins => return Err(record_duplicate(settings, *address)),
            DuplicateCheck::OtherExits => {
                tracing::warn!("duplicate node at {address}: that agent started later, so it exits");
                save_address(settings, *address);
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Saves the address of a duplicate, and returns the error with which this agent exits.
pub(crate) fn record_duplicate(settings: &Settings, at: SocketAddr) -> AgentError {
    save_address(settings, at);
    AgentError::Clone { at, data: settings.data_dir.clone() }
}

/// Deletes the saved address, so that later starts do not wait for an answer from there.
pub(super) fn forget_address(data: &Path) {
    let _was_none = fs::remove_file(data.join(DUPLICATE_FILE));
}

fn save_address(settings: &Settings, at: SocketAddr) {
    if let Err(error) = fs::write(settings.data_dir.join(DUPLICATE_FILE), at.to_string()) {
        tracing::warn!(%error, "cannot save the duplicate node's address; the next start may not find it");
    }
}

/// The last published addresses of peers. After its state is dropped, a node knows only their addresses of admission.
#[derive(Debug, Default)]
pub(crate) struct PeerAddresses(BTreeMap<NodeId, Vec<SocketAddr>>);

impl PeerAddresses {
    /// Copies the peers' addresses from `state`. Keeps the entries of peers that have no header there, for example
    /// before the initial sync is complete.
    pub(crate) fn update(&mut self, state: &State) {
        let headers = state.of_kind(Kind::HEADER);
        let published = headers.filter_map(|(id, record)| Some((id.writer()?, record.header()?.list_dial_addresses())));
        self.0.extend(published.filter(|(node, _)| *node != state.me().node));
    }

    /// Returns address book changes for the peers that are in the roster of `state` but have no header there.
    pub(crate) fn missing_in(&self, state: &State) -> Vec<PeerChange> {
        let missing = self.0.iter().filter(|(node, _)| state.value(&RecordId::header(**node)).is_none());
        let changes = missing.filter_map(|(node, addresses)| {
            let entry = state.value(&RecordId::roster(*node))?.read_as()?;
            Some(PeerChange::Admitted { entry, addresses: addresses.clone() })
        });
        changes.collect()
    }
}

/// Records when this process was overtaken: peers reported a newer generation of its node that it could not reach.
#[derive(Debug, Default)]
pub(crate) struct OvertakeHistory {
    times: Vec<Instant>,
    /// The agent's [tolerance](Standing::tolerance) at the first entry of `times`.
    tolerance: usize,
}

impl OvertakeHistory {
    /// Records that the process was overtaken. True if only a duplicate explains that, and this agent must exit.
    pub(crate) fn record(&mut self, now: Instant, tolerance: usize) -> bool {
        self.times.retain(|at| now.since(*at) < WINDOW);
        if self.times.is_empty() {
            self.tolerance = tolerance;
        }
        self.times.push(now);
        self.times.len() >= MAX_OVERTAKES + self.tolerance
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use dunlin_gossip::hlc::Hlc;
    use dunlin_gossip::id::{Actor, Generation};
    use dunlin_gossip::model::{NodeName, Platform, Resources};
    use dunlin_gossip::time::Wall;
    use dunlin_gossip::wire::{Stamp, codec};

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

    /// The header of a peer at this address.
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
    fn node_with_dropped_state_dials_the_last_published_addresses() {
        let admitted = SocketAddr::from(([192, 0, 2, 1], 7400));
        let moved = SocketAddr::from(([192, 0, 2, 2], 7400));
        let author = Actor { node: PEER, generation: Generation(1) };
        let mut emptied = State::new(Actor { node: NodeId([1; 16]), generation: Generation(2) });
        let fact = codec::encode(&entry(admitted));
        emptied.restore(Record::write(RecordId::roster(PEER), Stamp::Fact { author }, Hlc(1), Some(&fact)));
        let mut full = emptied.clone();
        let stamp = Stamp::Sequence { generation: author.generation, sequence: 1 };
        let encoded = codec::encode(&header(moved));
        full.restore(Record::write(RecordId::header(PEER), stamp, Hlc(2), Some(&encoded)));

        let mut peer_addresses = PeerAddresses::default();
        peer_addresses.update(&full);
        // The node is overtaken again before it has synced anything.
        peer_addresses.update(&emptied);
        let wanted = PeerChange::Admitted { entry: entry(admitted), addresses: vec![moved] };
        assert_eq!(peer_addresses.missing_in(&emptied), [wanted]);
        assert!(peer_addresses.missing_in(&full).is_empty(), "the state has the peer's header");
    }

    #[test]
    fn admission_address_is_used_until_the_node_has_run() {
        let admitted = SocketAddr::from(([192, 0, 2, 1], 7400));
        let ran = SocketAddr::from(([192, 0, 2, 2], 7400));
        assert_eq!(StoredMember { entry: entry(admitted), header: None }.addresses(), [admitted]);
        assert_eq!(StoredMember { entry: entry(admitted), header: Some(header(ran)) }.addresses(), [ran]);
    }

    fn after(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn duplicate_node_is_detected_after_three_overtakes_within_the_window() {
        let mut overtaken = OvertakeHistory::default();
        assert!(!overtaken.record(after(0), 0) && !overtaken.record(after(599), 0));
        assert!(!overtaken.record(after(600), 0), "the first is too long ago");
        assert!(overtaken.record(after(620), 0));
    }

    #[test]
    fn duplicate_node_with_less_tolerance_at_the_beginning_exits_first() {
        let mut original = OvertakeHistory::default();
        let mut copy = OvertakeHistory::default();
        // Each restart of one agent overtakes the other. The copy overtakes first, and gains standing meanwhile.
        let ended = (1..).find_map(|at| match at {
            1 | 3 | 5 | 7 => original.record(after(at), 1).then_some("original"),
            2 => copy.record(after(at), 0).then_some("copy"),
            _ => copy.record(after(at), 2).then_some("copy"),
        });
        assert_eq!(ended, Some("copy"));
    }
}
