//! Copies data between nodes, as the core commands: for standbys, moves, promotions and restores.

mod backups;
mod downloads;
mod feed;
pub(crate) mod history;
mod holder;
pub(crate) mod host_paths;
mod journals;
pub(crate) mod lag;
mod link;
mod long_pauses;
mod moves;
mod old_copies;
mod old_data;
pub(crate) mod peers;
pub(crate) mod readiness;
pub(crate) mod receive;
pub(crate) mod rollbacks;
pub(crate) mod slots;
mod stranded;
mod verification;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dunlin_core::contract::{GrantHorizon, Input, MoveFailure};
use dunlin_data::{CopyError, Progress};
use dunlin_drivers::{Drivers, judge_copy_error};
use dunlin_gossip::id::{Generation, NodeId};
use dunlin_gossip::model::{GroupId, MoveId, ServiceKey};
use dunlin_peer::PeerError;
use dunlin_transport::Net;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use super::horizon;
use crate::run::read::{known_name, name};
use crate::run::{Agent, AgentHandle};

/// The streams that this node sends.
#[derive(Debug)]
pub(crate) struct Transfers {
    /// The folder of this node's copies.
    folder: PathBuf,
    moves: BTreeMap<MoveId, moves::Moving>,
    feeds: BTreeMap<GroupId, feed::Feeding>,
    horizons: watch::Sender<Option<GrantHorizon>>,
    /// The services that this agent has restarted for the journal of a database, each with that file.
    restarted: BTreeSet<(ServiceKey, String)>,
}

impl Transfers {
    pub(crate) fn new(data_dir: &Path, boot: Generation) -> Self {
        let horizons = horizon::start_saving(data_dir.to_owned(), boot);
        let folder = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned()).join("copies");
        Self { folder, moves: BTreeMap::new(), feeds: BTreeMap::new(), horizons, restarted: BTreeSet::new() }
    }
}

/// The task that sends a stream. Dropping it ends the stream.
#[derive(Debug)]
struct Sending {
    task: AbortHandle,
    progress: Arc<Progress>,
}

impl Drop for Sending {
    fn drop(&mut self) {
        self.progress.cancel();
        self.task.abort();
    }
}

/// The parts of the agent that a task needs to copy data.
#[derive(Clone, Debug)]
pub(crate) struct Copier {
    pub(crate) me: NodeId,
    /// This node's name.
    pub(crate) host: String,
    folder: PathBuf,
    pub(crate) agent: AgentHandle,
    pub(crate) net: Net,
    drivers: Arc<Drivers>,
}

impl Agent {
    pub(crate) fn copier(&self) -> Copier {
        Copier {
            me: self.me,
            host: name(&self.node, self.me),
            folder: self.transfers.folder.clone(),
            agent: self.own_handle.clone(),
            net: self.net.clone(),
            drivers: Arc::clone(&self.drivers),
        }
    }

    fn peer(&self, id: NodeId) -> Peer {
        Peer { id, name: known_name(&self.node, id).unwrap_or_else(|| id.to_string()) }
    }
}

impl Copier {
    async fn report(&self, input: Input) {
        let _agent_stops = self.agent.run(|agent| agent.handle(input)).await;
    }

    /// Runs `act` in a turn of the agent's loop.
    async fn ask<T: Send + 'static>(
        &self,
        act: impl FnOnce(&mut Agent) -> T + Send + 'static,
    ) -> Result<T, MoveFailure> {
        self.agent.run(act).await.map_err(|rejection| MoveFailure::Transient(rejection.to_string()))
    }
}

/// The node at the other end of a stream.
#[derive(Debug)]
struct Peer {
    id: NodeId,
    name: String,
}

impl Peer {
    /// Says that a failure is the peer's.
    fn blame(&self, failure: MoveFailure) -> MoveFailure {
        let named = |why: String| format!("{}: {}", self.name, why.replace(&self.id.to_string(), &self.name));
        match failure {
            MoveFailure::Transient(why) => MoveFailure::Transient(named(why)),
            MoveFailure::Permanent(why) => MoveFailure::Permanent(named(why)),
        }
    }

    fn judge(&self, error: impl Into<PeerError>) -> MoveFailure {
        self.blame(match error.into() {
            PeerError::Refused(why) => MoveFailure::Permanent(why),
            other => MoveFailure::Transient(other.to_string()),
        })
    }

    /// Sorts an error of a stream, and says so if it is the peer's.
    fn judge_stream(&self, error: CopyError) -> MoveFailure {
        match error {
            CopyError::Peer(_) | CopyError::PeerFull(_) | CopyError::Stream(_) => self.blame(judge_copy_error(error)),
            own => judge_copy_error(own),
        }
    }
}
