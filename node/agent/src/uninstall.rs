//! Takes a node off its host after its agent has stopped: workloads, service network and state.
//!
//! Only files with known names are deleted. Anything else in the data directory may be a user's data, and stays.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use dunlin_drivers::removal::{self, REPLICAS};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::wire::RecordId;
use dunlin_host::open_files;
use dunlin_transport::NodeKeys;

use crate::disk::{self, DiskError};
use crate::identity::lock::{DataLock, LockError};
use crate::identity::setup::SetupError;
use crate::identity::{removed, standing, turned_away};
use crate::network::{self, RemovalError};

/// The files and folders of a data directory that never hold a workload's data. `node/packaging/debian/postrm` repeats
/// them.
pub const STATE_FILES: &[&str] = &[
    "keys",
    "state.redb",
    "twin",
    turned_away::FOLDER,
    standing::MACHINE_FILE,
    removed::MARK_FILE,
    "dunlin.lock",
    "dunlin.sock",
    "arriving",
    "docker",
    "grants",
    "guards",
    "images",
    "manifests",
    "marked",
    "moves",
    "network",
    "pulled",
    "upgrade",
    "watched",
];

/// How long to wait for an agent that is exiting. A guess: as long as one call to the engine may take.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Why a part of the node is still on the host. Calling again continues from there.
#[derive(Debug, thiserror::Error)]
pub enum UninstallError {
    /// The agent would start everything again.
    #[error("an agent is still running (process {0}); stop it first")]
    AgentRuns(String),
    /// The data directory cannot be locked, or its keys cannot be read.
    #[error(transparent)]
    Setup(#[from] SetupError),
    /// The state file cannot be read.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The engine has containers of this node, but does not answer.
    #[error("cannot remove the node's containers: the engine does not answer; start it, or set DOCKER_HOST")]
    NoEngine,
    /// These workloads did not stop.
    #[error("{} did not stop; look for a hung engine, or processes that wait for a disk", .0.join(", "))]
    StillRunning(Vec<String>),
    /// A part of the service network stays.
    #[error(transparent)]
    Network(#[from] RemovalError),
    /// The system refused.
    #[error("cannot clean up {}: {source}", .path.display())]
    System {
        /// The file or folder.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
}

pub(crate) fn system_error(path: &Path) -> impl Fn(io::Error) -> UninstallError {
    move |source| UninstallError::System { path: path.to_owned(), source }
}

/// Runs a step of the drivers on a runtime of its own.
pub(crate) fn block_on<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(step)
}

/// Locks the data directory. An agent that has closed its socket may still be removing its network.
pub(crate) fn lock(data: &Path) -> Result<DataLock, UninstallError> {
    let deadline = Instant::now() + EXIT_TIMEOUT;
    loop {
        match DataLock::take(data) {
            Err(LockError::Held { .. }) if Instant::now() < deadline => std::thread::sleep(POLL_INTERVAL),
            Err(LockError::Held { holder, .. }) => return Err(UninstallError::AgentRuns(holder)),
            locked => return Ok(locked.map_err(SetupError::from)?),
        }
    }
}

/// True if the node's state shows it as a member of a cluster that has other members.
///
/// # Errors
/// An agent is running, or the state cannot be read.
pub fn has_peers(data: &Path) -> Result<bool, UninstallError> {
    let _lock = lock(data)?;
    let Some(keys) = NodeKeys::load(data).map_err(SetupError::from)? else { return Ok(false) };
    let records = disk::read_all(data)?;
    let is_removed = |node: NodeId| records.iter().any(|record| *record.id() == RecordId::removal(node));
    let admissions = records.iter().filter(|record| record.payload().is_some());
    let mut admitted = admissions.filter_map(|record| record.id().roster_node());
    Ok(!is_removed(keys.id()) && admitted.any(|node| node != keys.id() && !is_removed(node)))
}

/// Stops and removes the node's workloads, and then its service network. The node can start again afterwards.
///
/// # Errors
/// [`UninstallError`]. The network stays if a workload does.
pub fn remove_workloads_and_network(data: &Path) -> Result<(), UninstallError> {
    if !data.exists() {
        return Ok(());
    }
    remove_workloads(data)?;
    crate::docker::remove(data).map_err(system_error(data))?;
    if network::has_network(data) {
        network::remove_network(data)?;
    }
    Ok(())
}

fn remove_workloads(data: &Path) -> Result<(), UninstallError> {
    let _lock = lock(data)?;
    // A node without keys and credentials has never started a workload.
    let Some((cluster, node)) = removed::load_identity(data)? else { return Ok(()) };
    open_files::raise();
    let remains = block_on(removal::remove_workloads(data, cluster, node)).map_err(system_error(data))?;
    if remains.is_engine_missing {
        return Err(UninstallError::NoEngine);
    }
    if remains.workloads.is_empty() { Ok(()) } else { Err(UninstallError::StillRunning(remains.workloads)) }
}

/// Deletes the node's identity, state, logs and images, and the data directory if that leaves it empty.
///
/// Returns what stays: working directories of processes, shipped files that containers have changed, and unknown files.
///
/// # Errors
/// An agent is running, or a file cannot be deleted.
pub fn delete_state(data: &Path) -> Result<Vec<PathBuf>, UninstallError> {
    delete_state_except(data, &[])
}

/// Does the work of [`delete_state`], but spares the `spared` names of [`STATE_FILES`], and does not list them.
pub(crate) fn delete_state_except(data: &Path, spared: &[&str]) -> Result<Vec<PathBuf>, UninstallError> {
    if !data.exists() {
        return Ok(Vec::new());
    }
    let _lock = lock(data)?;
    let allocs = data.join("allocs");
    let copies = data.join("files");
    let replicas = allocs.join(REPLICAS);
    let logs = entries(&allocs).into_iter().filter(|path| *path != replicas);
    for path in logs.chain(STATE_FILES.iter().filter(|name| !spared.contains(name)).map(|name| data.join(name))) {
        delete(&path).map_err(system_error(&path))?;
    }
    let parents = [replicas.clone(), allocs.clone(), copies.clone(), data.join("journals"), data.to_owned()];
    for folder in [entries(&replicas), entries(&copies), parents.to_vec()].concat() {
        let _has_data = fs::remove_dir(folder);
    }
    let is_spared = |path: &Path| spared.iter().any(|name| path.ends_with(name));
    let others =
        entries(data).into_iter().filter(|path| *path != allocs && *path != copies && !is_spared(path)).collect();
    Ok([entries(&replicas), entries(&copies), others].concat())
}

/// Deletes a file, link or folder, if it exists.
pub(crate) fn delete(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> = fs::read_dir(folder).into_iter().flatten().flatten().map(|e| e.path()).collect();
    paths.sort();
    paths
}
