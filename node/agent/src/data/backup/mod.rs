//! Makes, checks and restores backups, as [`dunlin_core::data::backup`] decides.
//!
//! | module | job |
//! |---|---|
//! | `access` | finds and opens a target |
//! | `s3`, `folder` | the storage of a bucket, and of a folder on another node |
//! | `traffic` | counts and limits the bytes, and notices a target that hangs |
//! | `peers` | has a node do its part |
//! | `run` | the coordinator's work: a backup, its expiry and its check |
//! | `state` | takes the secrets and images out of the cluster, and puts them back |
//! | `restore` | carries out the plan of a restore |

pub(crate) mod access;
pub(crate) mod folder;
pub(crate) mod peers;
pub(crate) mod restore;
pub(crate) mod run;
mod s3;
mod state;
mod traffic;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(crate) use access::{Access, Opened};
use dunlin_core::contract::edits::BackupEdit;
use dunlin_core::contract::{AgentRejection, BackupRejection, Rejection, Reply, Request, SealedEdit, Written};
use dunlin_core::data::backup::schedule;
use dunlin_gossip::model::Requester;
use dunlin_host::clock;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::sleep;
pub(crate) use traffic::Traffic;

use crate::data::copies::Copier;
use crate::images::ImageStore;
use crate::run::Agent;

/// How often the core is asked whether a backup is due, and whether one can go on.
const POLL: Duration = Duration::from_secs(1);
/// How often a node without targets looks for one.
const IDLE_POLL: Duration = Duration::from_secs(2);
/// How often unused caches are looked for.
const SWEEP_EVERY: Duration = Duration::from_hours(1);
/// The most groups that one node uploads to a target at a time. Each holds four packs in memory.
const MAX_UPLOADS: usize = 2;

/// Why a step has failed, as a sentence that may come from another node.
#[derive(Clone, Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Failure(pub(crate) String);

macro_rules! failure_from {
    ($($error:ty),+) => {$(
        impl From<$error> for Failure {
            fn from(error: $error) -> Self {
                Self(error.to_string())
            }
        }
    )+};
}
failure_from!(
    Rejection,
    dunlin_core::contract::MoveFailure,
    dunlin_data::CopyError,
    dunlin_images::StoreError,
    serde_json::Error,
    std::io::Error
);

impl From<BackupRejection> for Failure {
    fn from(rejection: BackupRejection) -> Self {
        Rejection::from(rejection).into()
    }
}

impl From<Failure> for Rejection {
    fn from(Failure(why): Failure) -> Self {
        BackupRejection::Failed { why }.into()
    }
}

/// The kinds of work of which a node does only so much at a time.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Work {
    /// Coordinating the target with this name.
    Coordinate(String),
    /// Uploading to this location.
    Upload(String),
    Restore,
}

#[derive(Debug, Default)]
pub(crate) struct Turns(Mutex<BTreeMap<Work, Arc<Semaphore>>>);

impl Turns {
    fn of(&self, work: Work) -> Arc<Semaphore> {
        let permits = if matches!(work, Work::Upload(_)) { MAX_UPLOADS } else { 1 };
        let mut all = self.0.lock();
        Arc::clone(all.entry(work).or_insert_with(|| Arc::new(Semaphore::new(permits))))
    }
}

/// The parts of the agent that a task needs for backups.
#[derive(Clone, Debug)]
pub(crate) struct Backups {
    pub(crate) copier: Copier,
    images: Arc<ImageStore>,
    turns: Arc<Turns>,
    traffic: Arc<Traffic>,
}

impl Agent {
    pub(crate) fn backups(&self) -> Backups {
        Backups {
            copier: self.copier(),
            images: Arc::clone(&self.images),
            turns: Arc::clone(&self.backup_turns),
            traffic: Arc::clone(&self.backup_traffic),
        }
    }
}

pub(crate) fn to_request(edit: BackupEdit) -> Request {
    Request::Sealed(SealedEdit::Backup(Box::new(edit)))
}

impl Backups {
    /// The id of this cluster, as summaries have it.
    pub(crate) fn cluster_id(&self) -> String {
        self.copier.net.credentials().cluster.to_string()
    }

    /// Begins the backups that are due, for as long as the agent runs.
    pub(crate) async fn maintain(self) {
        let list_due = |Agent { node, backup_traffic, .. }: &mut Agent| {
            backup_traffic.configure(node.view());
            let is_needed = node.has_come_up() && !node.view().backup_targets().is_empty();
            is_needed.then(|| schedule::list_due(node.view(), node.gossip().state(), clock::wall()))
        };
        let mut runs = JoinSet::new();
        let mut swept = Instant::now();
        while let Ok(due) = self.copier.agent.run(list_due).await {
            while runs.try_join_next().is_some() {}
            let pause = if due.is_some() { POLL } else { IDLE_POLL };
            for name in due.into_iter().flatten() {
                let Ok(turn) = self.turns.of(Work::Coordinate(name.clone())).try_acquire_owned() else { continue };
                let backups = self.clone();
                runs.spawn(async move {
                    let _is_reported = backups.run(&name).await;
                    drop(turn);
                });
            }
            if swept.elapsed() > SWEEP_EVERY {
                swept = Instant::now();
                let folder = self.copier.locate_index_caches();
                runs.spawn_blocking(move || dunlin_data::expire_index_caches(&folder));
            }
            sleep(pause).await;
        }
    }

    /// Submits a write. A restore writes much, so this waits for the node's allowance.
    async fn write(&self, by: &Requester, request: Request) -> Result<Written, Failure> {
        loop {
            let by = by.clone();
            let request = request.clone();
            match self.copier.agent.run(|agent| agent.submit(by, request)).await?.await {
                Ok(Reply::Written(written)) => return Ok(written),
                Ok(Reply::Rejected(Rejection::Agent(AgentRejection::TooManyWrites { .. }))) => sleep(POLL).await,
                Ok(Reply::Rejected(rejection)) => return Err(rejection.into()),
                Ok(_) | Err(_) => return Err(Rejection::from(AgentRejection::Stopping).into()),
            }
        }
    }
}
