//! Keeps a duplicate node out of its cluster until an operator decides.
//!
//! The agent that loses against a duplicate marks its data directory, stops its workloads and exits. Later agents there
//! run nothing and open no fixed port, whether the other agent runs or not: it may only be rebooting. They wait, and
//! keep asking for the other agent, which lists them as a problem. [`separate`] and [`resume`] remove
//! the mark.

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dunlin_atomic_file::{AtomicFile, Durability, ignore_missing};
use dunlin_core::contract::TrustEvent;
use dunlin_drivers::quit;
use dunlin_drivers::resolvers::Resolvers;
use dunlin_gossip::id::{Generation, NodeId};
use dunlin_gossip::model::{FaultKind, RosterEntry};
use dunlin_gossip::wire::Kind;
use dunlin_host::clock;
use dunlin_transport::{CERTIFICATE_LIFETIME, Credentials, Net, NetConfig, NodeKeys};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::duplicate_node::{StoredMember, ask_peers};
use super::lock::DataLock;
use super::separate::{self, DecisionError};
use super::setup::{Membership, SetupError};
use super::standing::MACHINE_FILE;
use crate::error::AgentError;
use crate::run::{Agent, StopSignals, read};
use crate::settings::Settings;
use crate::uninstall::{self, system_error};
use crate::{disk, dns, network};

/// The folder with the mark, and with the new node while the copy is being separated.
pub(crate) const FOLDER: &str = "duplicate";
/// The interval at which a waiting agent asks for the other one.
const ASK_INTERVAL: Duration = Duration::from_secs(10);
/// A copy with its original's address asks only once, and is listed for this many intervals. A guess.
const SILENT_INTERVALS: u32 = 54;
/// How long a new node counts as the former copy at its address. By then, the copy's report has ended by itself.
const JUST_JOINED: Duration = Duration::from_secs(120);
/// The interval at which a waiting agent looks for the operator's decision.
const POLL: Duration = Duration::from_millis(250);

/// The file whose presence keeps agents out. It holds the other agent's address, if that is known.
fn mark_file(data: &Path) -> PathBuf {
    data.join(FOLDER).join("turned-away")
}

/// True if this data directory belongs to a duplicate node that stays out.
#[must_use]
pub fn is_turned_away(data: &Path) -> bool {
    mark_file(data).exists()
}

/// The other agent's last known address.
pub(super) fn read_other(data: &Path) -> Option<SocketAddr> {
    fs::read_to_string(mark_file(data)).ok()?.parse().ok()
}

pub(super) fn write_mark(data: &Path, other: Option<SocketAddr>) -> io::Result<()> {
    // An interrupted `remove_mark` may have left files that belong to an earlier decision.
    uninstall::delete(&data.join(FOLDER))?;
    fs::create_dir(data.join(FOLDER))?;
    write_other(data, other)?;
    File::open(data)?.sync_all()
}

pub(super) fn write_other(data: &Path, other: Option<SocketAddr>) -> io::Result<()> {
    let text = other.map(|other| other.to_string()).unwrap_or_default();
    AtomicFile::new(&mark_file(data)).write(text.as_bytes(), Durability::New)
}

/// True if this agent would listen at the other agent's address. Then that is another host with the same address.
pub(super) fn has_same_address(settings: &Settings, other: SocketAddr) -> bool {
    let bind = settings.bind;
    let covers = bind.ip().is_unspecified() || bind.ip() == other.ip();
    covers && bind.port() == other.port() && dunlin_host::has_address(other.ip())
}

pub(super) fn remove_mark(data: &Path) -> io::Result<()> {
    File::open(data)?.sync_all()?;
    fs::remove_file(mark_file(data))?;
    File::open(data.join(FOLDER))?.sync_all()?;
    fs::remove_dir_all(data.join(FOLDER))
}

/// Fails if this data directory stays out.
pub(crate) fn refuse_start(data: &Path) -> Result<(), AgentError> {
    if !is_turned_away(data) {
        return Ok(());
    }
    Err(match read_other(data) {
        Some(at) => AgentError::Clone { at, data: data.to_owned() },
        None => AgentError::Overtaken { data: data.to_owned() },
    })
}

/// Marks the data directory and stops its workloads, if the agent exits as a duplicate. The caller holds its lock.
pub(crate) fn turn_away_if_duplicate(settings: &Settings, error: &AgentError) {
    let other = match error {
        AgentError::Clone { at, .. } => Some(*at),
        AgentError::Overtaken { .. } => None,
        _ => return,
    };
    // Log the error now and not only on exit, because workloads may take long to stop.
    tracing::error!("{error}");
    if let Err(error) = write_mark(&settings.data_dir, other) {
        tracing::error!(%error, "cannot mark the data directory, so do not start this agent again");
    }
    dns::handover::close_all();
    // After a signal, the keepers complete the stop on their own.
    if let Err(error) = run_until_signal(stop_workloads(settings, other)) {
        tracing::error!(%error, "cannot stop the workloads of this data directory");
    }
}

/// Runs `work` on a runtime of its own. Returns none if a signal stops the agent first.
fn run_until_signal<T>(work: impl Future<Output = T>) -> io::Result<Option<T>> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let mut signals = StopSignals::listen()?;
        tokio::select! {
            done = work => Ok(Some(done)),
            name = signals.wait() => {
                tracing::info!("{name}: the agent stops");
                Ok(None)
            }
        }
    })
}

/// Stops the workloads started from this data directory, because the other agent runs the same ones.
async fn stop_workloads(settings: &Settings, other: Option<SocketAddr>) {
    let data = &settings.data_dir;
    // Without keys and credentials, no workload was ever started.
    let (Ok(Some(keys)), Ok(Some(credentials))) = (NodeKeys::load(data), Credentials::load(data)) else { return };
    let resolvers = Arc::new(Resolvers::new(&settings.domain));
    let other = other.filter(|other| !has_same_address(settings, *other)).map(|other| other.ip());
    quit::stop_workloads(data, credentials.cluster, keys.id(), resolvers, other).await;
    // Two tunnels with one key take each other's packets. A shared host has only the other agent's tunnel.
    if !other.is_some_and(dunlin_host::has_address) {
        network::remove_for_good(data).await;
    }
}

/// The cluster according to the records on a copy's disk.
#[derive(Debug)]
pub(super) struct StoredCluster {
    membership: Membership,
    pub(super) own: StoredMember,
    pub(super) peers: Vec<StoredMember>,
    other: Option<SocketAddr>,
}

impl StoredCluster {
    /// Returns none if the node's state is deleted already. The caller holds the data directory's lock.
    pub(super) fn read(data: &Path) -> Result<Option<Self>, SetupError> {
        let (Some(keys), Some(credentials)) = (NodeKeys::load(data)?, Credentials::load(data)?) else {
            return Ok(None);
        };
        let records = disk::read_all(data)?;
        let Some(own) = StoredMember::read(&records, keys.id()) else { return Ok(None) };
        let peers = StoredMember::read_peers(&records, keys.id());
        let credentials = credentials.renew(&keys, CERTIFICATE_LIFETIME)?;
        Ok(Some(Self { membership: Membership { keys, credentials }, own, peers, other: read_other(data) }))
    }

    /// Starts a network on a free port, where no other agent takes this one for the node.
    pub(super) async fn open_net(&self, settings: &Settings) -> Result<Net, AgentError> {
        let Membership { keys, credentials } = self.membership.clone();
        let bind = SocketAddr::new(settings.bind.ip(), 0);
        let config = NetConfig { bind, keys, credentials, generation: Generation(0), since: Arc::default() };
        let net = Net::start(config, mpsc::channel(1).0).await?;
        self.own.introduce(&net);
        Ok(net)
    }

    /// Returns the address at which the other agent answers.
    async fn dial_other(&self, net: &Net) -> Option<SocketAddr> {
        let further = self.own.addresses().iter().filter(|address| Some(**address) != self.other);
        for address in self.other.iter().chain(further) {
            if let Some(found) = net.find_duplicate(self.own.entry.node, *address).await {
                return Some(found);
            }
        }
        None
    }

    /// Returns the other agent's address, if it answers or a peer hears it.
    pub(super) async fn find_other(&self, net: &Net) -> Option<SocketAddr> {
        match self.dial_other(net).await {
            Some(other) => Some(other),
            None => ask_peers(net, &self.peers).await,
        }
    }

    /// Keeps asking for the other agent, so that the cluster knows of this copy.
    async fn keep_asking(mut self, settings: &Settings) {
        loop {
            match self.open_net(settings).await {
                Ok(net) => {
                    // A packet from a host with the other's address draws the other's traffic to this host.
                    let is_silent = self.other.is_some_and(|other| has_same_address(settings, other));
                    let found = if is_silent { self.dial_other(&net).await } else { self.find_other(&net).await };
                    self.other = found.or(self.other);
                    net.close().await;
                }
                Err(error) => tracing::debug!(%error, "cannot ask for the other agent"),
            }
            sleep(ASK_INTERVAL).await;
        }
    }
}

/// Waits while the data directory stays out. Returns false if a signal or an uninstall has ended the agent.
///
/// # Errors
/// The data directory cannot be locked or read.
pub fn wait_for_decision(settings: &Settings) -> Result<bool, AgentError> {
    let data = &settings.data_dir;
    let Err(reason) = refuse_start(data) else { return Ok(true) };
    tracing::error!("{reason}");
    let lock = DataLock::take(data)?;
    let cluster = StoredCluster::read(data)?;
    let wait = async {
        // The agent that was turned away may have been killed before it had stopped everything.
        stop_workloads(settings, read_other(data)).await;
        // The operator's commands need the lock.
        drop(lock);
        let decision = async {
            while is_turned_away(data) {
                sleep(POLL).await;
            }
        };
        let Some(cluster) = cluster else { return decision.await };
        tokio::select! {
            () = decision => {}
            () = cluster.keep_asking(settings) => {}
        }
    };
    let decided = run_until_signal(wait).map_err(|source| AgentError::System { what: "a runtime", source })?;
    Ok(decided.is_some() && data.join("keys").exists())
}

/// Lets this data directory be the node again, because an operator says that it is the real one.
///
/// # Errors
/// [`DecisionError`], above all if the other agent still runs.
pub fn resume(settings: &Settings) -> Result<(), DecisionError> {
    let data = &settings.data_dir;
    let runtime = separate::prepare(data)?;
    if separate::has_joined(data)? {
        return Err(DecisionError::HalfSeparated);
    }
    let lock = uninstall::lock(data)?;
    if let Some(cluster) = StoredCluster::read(data)? {
        runtime.block_on(async {
            let net = cluster.open_net(settings).await?;
            let other = cluster.find_other(&net).await;
            net.close().await;
            other.map_or(Ok(()), |other| Err(DecisionError::OtherRuns(other)))
        })?;
    }
    // A waiting agent takes the lock as soon as the mark is gone.
    drop(lock);
    // On a new machine, the agent would yield to the other one again.
    ignore_missing(fs::remove_file(data.join(MACHINE_FILE))).map_err(system_error(data))?;
    Ok(remove_mark(data).map_err(system_error(data))?)
}

impl Agent {
    /// Ends the reports of copies that were separated: a node has just joined from their address.
    pub(crate) fn clear_separated_copies(&self) {
        let state = self.node.gossip().state();
        self.drivers.faults().retain(FaultKind::DUPLICATE_NODE, |subject| {
            let mut entries = state.of_kind(Kind::ROSTER).filter_map(|(_, record)| record.read_as::<RosterEntry>());
            !entries.any(|entry| {
                let is_there = |at: &SocketAddr| subject.ends_with(&format!(" {}", at.ip()));
                let is_another = !subject.starts_with(&entry.node.to_string());
                is_another && clock::wall() < entry.at.plus(JUST_JOINED) && entry.addresses.iter().any(is_there)
            })
        });
    }

    /// Reports an agent at `at` that was turned away as a copy of `node`. The fault ends unless it is raised again.
    pub(crate) fn on_turned_away(&mut self, node: NodeId, at: SocketAddr) {
        let faults = self.drivers.faults().clone();
        let subject = format!("{node} {}", at.ip());
        let is_new = !faults.list_lasting().iter().any(|fault| fault.subject == subject);
        faults.raise(FaultKind::DUPLICATE_NODE, &subject, "");
        if !is_new {
            return;
        }
        let error = format!("duplicate node: an agent there runs on a copy of {}", read::name(&self.node, node));
        self.log_event(TrustEvent::PeerRejected { from: at, error });

        let header = self.node.view().nodes().get(&node).and_then(|known| known.header.as_deref());
        if node != self.me && header.is_some_and(|header| header.addresses.iter().any(|own| own.ip() == at.ip())) {
            tokio::spawn(async move {
                for _ in 0..SILENT_INTERVALS {
                    sleep(ASK_INTERVAL).await;
                    faults.raise(FaultKind::DUPLICATE_NODE, &subject, "");
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn mark_refuses_starts_until_it_is_removed_and_keeps_the_address() {
        let data = tempfile::tempdir().unwrap();
        let other = SocketAddr::from(([192, 0, 2, 1], 7400));
        write_mark(data.path(), Some(other)).unwrap();
        assert_matches!(refuse_start(data.path()), Err(AgentError::Clone { at, .. }) if at == other);
        write_mark(data.path(), None).unwrap();
        assert_matches!(refuse_start(data.path()), Err(AgentError::Overtaken { .. }));
        remove_mark(data.path()).unwrap();
        assert!(refuse_start(data.path()).is_ok());
    }
}
