//! Detects a duplicate node: two agents with the same keys, one of them on a copy of the other's data directory. One of
//! the two must exit.
//!
//! Peers report the same thing for a duplicate as for a stale disk: a newer generation of this node. So an agent that
//! starts, or that gets this report, first dials the node's last address on its disk. An agent that answers with the
//! same keys is a duplicate. The later of the two exits: the one that is starting, or else the one with the shorter
//! uptime. It also stops its workloads ([`stop_workloads`]).
//!
//! If both have moved since the copy was made, neither finds the other: peers talk only to the newest generation, and
//! tell an older one only that it is stale. The two then keep overtaking each other, which a stale disk never causes.
//! An agent exits after it is overtaken several times. The agent that ran first tolerates one more time, so the later
//! one exits. For this, each must find its peers again after its state was dropped ([`PeerAddresses`]).
//!
//! This module does not decide which copy has the right data.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dunlin_drivers::quit;
use dunlin_drivers::resolvers::Resolvers;
use dunlin_gossip::contract::PeerChange;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{NodeHeader, RosterEntry};
use dunlin_gossip::state::State;
use dunlin_gossip::time::Instant;
use dunlin_gossip::wire::{Kind, RecordId};
use dunlin_transport::{AgentPhase, Credentials, DuplicateCheck, Net, NodeKeys};

use crate::error::AgentError;
use crate::run::StopSignals;
use crate::settings::Settings;

/// Being overtaken this many times within [`WINDOW`] proves a duplicate. A stale disk explains one time, and a second
/// if its peers knew different generations.
const MAX_OVERTAKES: usize = 3;
/// A guess: far longer than three starts take, and far shorter than the time between two restores of a disk.
const WINDOW: Duration = Duration::from_secs(600);
/// An agent that ran undisturbed this long started before its duplicate. The later agent is overtaken within seconds of
/// its start.
const UNDISTURBED: Duration = Duration::from_secs(60);

/// The file with the address at which a duplicate was found. A service manager restarts the agent at once, and the
/// records that had this address may be gone from the disk by then.
const DUPLICATE_FILE: &str = "twin";

/// Returns the addresses of this node in earlier boots according to its disk, except the current one. Also adds the
/// node to its own address book, which lets two agents with the same keys recognise each other.
pub(crate) fn own_addresses(
    settings: &Settings,
    net: &Net,
    entry: Option<RosterEntry>,
    header: Option<NodeHeader>,
    at: SocketAddr,
) -> Vec<SocketAddr> {
    let Some(entry) = entry else { return Vec::new() };
    let addresses = last_addresses(&entry.addresses, header.map(|header| header.addresses));
    net.update_peer(&PeerChange::Admitted { entry, addresses: addresses.clone() });
    let found = fs::read_to_string(settings.data_dir.join(DUPLICATE_FILE)).unwrap_or_default();
    let found = found.parse::<SocketAddr>().ok();
    let all: BTreeSet<SocketAddr> = addresses.into_iter().chain(found).filter(|address| *address != at).collect();
    all.into_iter().collect()
}

/// Returns the addresses at which the node last ran, or else those of its admission. Dialling both would delay each
/// start of a moved node by a second, which is as long as peers wait before they take over its work.
fn last_addresses(admitted: &[SocketAddr], ran: Option<Vec<SocketAddr>>) -> Vec<SocketAddr> {
    ran.unwrap_or_else(|| admitted.to_vec())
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
    // No duplicate is there, so later starts need not dial the saved address.
    let _was_none = fs::remove_file(settings.data_dir.join(DUPLICATE_FILE));
    Ok(false)
}

/// Saves the address of a duplicate, and returns the error with which this agent exits.
pub(crate) fn record_duplicate(settings: &Settings, at: SocketAddr) -> AgentError {
    save_address(settings, at);
    AgentError::Clone { at, data: settings.data_dir.clone() }
}

fn save_address(settings: &Settings, at: SocketAddr) {
    if let Err(error) = fs::write(settings.data_dir.join(DUPLICATE_FILE), at.to_string()) {
        tracing::warn!(%error, "cannot save the duplicate node's address; the next start may not find it");
    }
}

/// Returns the other agent's host, if this agent exits because that agent answered.
///
/// Returns none for an agent that was only overtaken. Two duplicates that cannot reach each other, and are restarted
/// whenever they exit, exit in turn. If they stopped their workloads, nothing would run for long.
pub(crate) fn duplicate_host(error: &AgentError) -> Option<IpAddr> {
    let AgentError::Clone { at, .. } = error else { return None };
    Some(at.ip())
}

/// Stops the workloads started from this data directory, because the duplicate at `other_host` runs the same ones. No
/// agent may be running on the directory: it would start them again.
pub(crate) fn stop_workloads(settings: &Settings, other_host: IpAddr) {
    let data = &settings.data_dir;
    // Without keys and credentials, no workload was ever started.
    let (Ok(Some(keys)), Ok(Some(credentials))) = (NodeKeys::load(data), Credentials::load(data)) else { return };
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return tracing::error!(%error, "cannot stop the workloads of this data directory"),
    };
    runtime.block_on(async {
        let resolvers = Arc::new(Resolvers::new(&settings.domain));
        let ended = async {
            quit::stop_workloads(data, credentials.cluster, keys.id(), resolvers, other_host).await;
            // Two tunnels with one key take each other's packets. A shared host has only the other agent's tunnel.
            if !dunlin_host::has_address(other_host) {
                crate::network::remove_for_good(data).await;
            }
        };
        let Ok(mut signals) = StopSignals::listen() else { return ended.await };
        tokio::select! {
            () = ended => {}
            // The keepers complete the stop on their own.
            name = signals.wait() => tracing::info!("{name}: the agent exits before its workloads have stopped"),
        }
    });
}

/// The last published addresses of peers. After its state is dropped, a node knows only their addresses of admission.
#[derive(Debug, Default)]
pub(crate) struct PeerAddresses(BTreeMap<NodeId, Vec<SocketAddr>>);

impl PeerAddresses {
    /// Copies the peers' addresses from `state`. Keeps the entries of peers that have no header there, for example
    /// before the initial sync is complete.
    pub(crate) fn update(&mut self, state: &State) {
        let headers = state.of_kind(Kind::HEADER);
        let published = headers.filter_map(|(id, record)| Some((id.writer()?, record.header()?.addresses.clone())));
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
#[derive(Debug)]
pub(crate) struct OvertakeHistory {
    times: Vec<Instant>,
    /// When it was last overtaken, or else when the process started.
    last: Instant,
    /// True if it had run undisturbed before the first entry of `times`.
    started_first: bool,
}

impl OvertakeHistory {
    /// Creates an empty record for a process that starts at `now`.
    pub(crate) const fn new(now: Instant) -> Self {
        Self { times: Vec::new(), last: now, started_first: false }
    }

    /// Records that the process was overtaken. True if only a duplicate explains that, and this agent must exit.
    pub(crate) fn record(&mut self, now: Instant) -> bool {
        self.times.retain(|at| now.since(*at) < WINDOW);
        if self.times.is_empty() {
            self.started_first = now.since(self.last) >= UNDISTURBED;
        }
        self.last = now;
        self.times.push(now);
        self.times.len() >= MAX_OVERTAKES + usize::from(self.started_first)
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
        assert_eq!(last_addresses(&[admitted], None), [admitted]);
        assert_eq!(last_addresses(&[admitted], Some(vec![ran])), [ran]);
    }

    #[test]
    fn overtaken_agent_does_not_stop_its_workloads() {
        let at = SocketAddr::from(([192, 0, 2, 1], 7400));
        let data = PathBuf::from("/srv/dunlin");
        assert_eq!(duplicate_host(&AgentError::Overtaken { data: data.clone() }), None);
        assert_eq!(duplicate_host(&AgentError::Clone { at, data }), Some(at.ip()));
    }

    #[test]
    fn duplicate_node_is_detected_after_three_overtakes_within_the_window() {
        let after = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        let mut overtaken = OvertakeHistory::new(after(0));
        assert!(!overtaken.record(after(0)) && !overtaken.record(after(599)));
        assert!(!overtaken.record(after(600)), "the first is too long ago");
        assert!(overtaken.record(after(620)));
    }

    #[test]
    fn later_duplicate_node_exits_first() {
        let after = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        let mut earlier = OvertakeHistory::new(after(0));
        let mut later = OvertakeHistory::new(after(100));
        // Each restart of one agent overtakes the other. The later agent overtakes first.
        let ended = (101..).find_map(|at| {
            let (who, agent) = if at % 2 == 1 { ("earlier", &mut earlier) } else { ("later", &mut later) };
            agent.record(after(at)).then_some(who)
        });
        assert_eq!(ended, Some("later"));
    }

    #[test]
    fn agent_overtaken_long_ago_counts_as_the_earlier_duplicate() {
        let after = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        let mut overtaken = OvertakeHistory::new(after(0));
        assert!(!overtaken.record(after(5)), "a stale disk");
        let times = [10_000, 10_005, 10_010, 10_015].map(|at| overtaken.record(after(at)));
        assert_eq!(times, [false, false, false, true]);
    }
}
