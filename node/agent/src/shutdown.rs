//! Stops a node's processes in order when its host shuts down.
//!
//! Processes outlive their agent on purpose, so the init system would otherwise kill them last: without a network,
//! remote file systems or their grace periods. Containers are left to their engine.

use std::io;
use std::path::{Path, PathBuf};

use dunlin_drivers::quit;
use dunlin_host::open_files;

use crate::identity::lock::{DataLock, LockError};
use crate::identity::removed::load_identity;
use crate::identity::setup::SetupError;

/// Why processes may still run.
#[derive(Debug, thiserror::Error)]
pub enum ShutdownError {
    /// The agent would start the processes again.
    #[error("the agent is running (process {0}) and would start the processes again; stop it first, or drain the node")]
    AgentRuns(String),
    /// The data directory cannot be locked, or its keys cannot be read.
    #[error(transparent)]
    Setup(#[from] SetupError),
    /// The directory belongs to no node.
    #[error("no node has its data in {}; name the agent's directory with --data-dir", .0.display())]
    NoNode(PathBuf),
    /// The system refused.
    #[error("cannot stop the processes: {0}")]
    System(#[from] io::Error),
    /// These replicas did not stop.
    #[error("{} did not stop; look for processes that wait for a disk", .0.join(", "))]
    StillRunning(Vec<String>),
}

/// Stops every process of the node, each with its own signal and grace period, and waits until all have exited. The
/// next agent treats them as killed by a signal.
///
/// # Errors
/// [`ShutdownError`], in one line with the remedy.
pub fn stop_processes(data: &Path) -> Result<(), ShutdownError> {
    let Some((cluster, node)) = load_identity(data)? else { return Err(ShutdownError::NoNode(data.to_owned())) };
    let _lock = DataLock::take(data).map_err(|error| match error {
        LockError::Held { holder, .. } => ShutdownError::AgentRuns(holder),
        LockError::Io { .. } => SetupError::from(error).into(),
    })?;
    open_files::raise();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let left = runtime.block_on(quit::stop_processes(data, cluster, node))?;
    if left.is_empty() { Ok(()) } else { Err(ShutdownError::StillRunning(left)) }
}
