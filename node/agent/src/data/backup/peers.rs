//! Has a node do its part of a backup or a restore. That node may be this one.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use dunlin_api::BackupTransfer;
use dunlin_core::contract::Rejection;
use dunlin_core::data::backup::summary::Part;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{GroupId, VolumeName};
use dunlin_peer::{Endpoint, Incoming};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, to_value};
use tokio::io::AsyncReadExt as _;

use super::{Access, Backups, Failure, Work};
use crate::run::read;

/// Once the peer accepts, a [`Job`] follows as one line of JSON. The peer answers with one line, a `Result`.
pub(crate) const BACKUP: Endpoint<()> = Endpoint::new("backup");
const MAX_LINE: u64 = 64 << 20;
/// How long a node has to tell its traffic, and the most nodes that are asked at a time.
const TRAFFIC_TIMEOUT: Duration = Duration::from_secs(2);
const CONCURRENCY: usize = 32;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Job {
    /// For the coordinator of the target with this name. The work goes on if nobody waits for it any more.
    Coordinate(String, Task),
    /// For a standby. The answer is an `Upload`.
    Upload { access: Access, group: GroupId, awaits_cut: bool },
    /// For a new home. The answer has those of these volumes and folders that hold other data there.
    Find(BTreeSet<VolumeName>),
    /// For a new home. The answer has the new paths of the data that was in the way.
    Install { access: Access, part: Part },
    /// For any node. The answer has a `BackupTransfer` for each target.
    ListTransfers,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Task {
    /// The answer is a `BackupRun`.
    BackUp,
    /// The answer is a `BackupCheck`.
    Check,
    /// The answer is the whole id of the backup.
    Delete(String),
}

/// The network layer knows nodes only by id.
pub(super) fn describe_silence(node: NodeId, name: &str, error: &io::Error) -> String {
    format!("{name} does not answer: {}", error.to_string().replace(&node.to_string(), name))
}

impl Backups {
    pub(crate) async fn ask<T: DeserializeOwned>(&self, node: NodeId, job: Job) -> Result<T, Failure> {
        if node == self.copier.me {
            return Ok(serde_json::from_value(self.clone().carry_out(job).await?)?);
        }
        let name = self.copier.agent.run(move |agent| read::name(&agent.node, node)).await?;
        let exchange = async {
            let mut stream = BACKUP.open(&self.copier.net, node, &()).await.map_err(io::Error::other)?;
            stream.write_line(&job).await?;
            stream.read_line(MAX_LINE).await
        };
        exchange.await.map_err(|error| Failure(describe_silence(node, &name, &error)))?
    }

    /// The traffic of all live nodes that answer.
    pub(crate) async fn gather_transfers(&self) -> Result<Vec<BackupTransfer>, Rejection> {
        let nodes = self.copier.agent.run(|agent| {
            let view = agent.node.view();
            view.nodes().keys().copied().filter(|node| view.is_up(*node)).collect::<Vec<_>>()
        });
        let ask = |node: NodeId| async move {
            match tokio::time::timeout(TRAFFIC_TIMEOUT, self.ask::<Vec<BackupTransfer>>(node, Job::ListTransfers)).await
            {
                Ok(Ok(rows)) => rows,
                Ok(Err(_)) | Err(_) => Vec::new(),
            }
        };
        let answers: Vec<_> = stream::iter(nodes.await?).map(ask).buffered(CONCURRENCY).collect().await;
        Ok(answers.into_iter().flatten().collect())
    }

    pub(crate) async fn serve(self, incoming: Incoming) -> io::Result<()> {
        let mut stream = incoming.accept().await?;
        let job = stream.read_line(MAX_LINE).await?;
        tokio::select! {
            answer = self.carry_out(job) => stream.write_line(&answer).await,
            _has_left = stream.recv.read_u8() => Ok(()),
        }
    }

    /// The future is boxed, because a job may ask for others.
    fn carry_out(self, job: Job) -> BoxFuture<'static, Result<Value, Failure>> {
        Box::pin(async move {
            Ok(match job {
                Job::Coordinate(name, task) => {
                    tokio::spawn(self.coordinate(name, task)).await.map_err(io::Error::from)??
                }
                Job::Upload { access, group, awaits_cut } => {
                    let turns = self.turns.of(Work::Upload(access.location.clone()));
                    let target = self.open(&access).await?;
                    tokio::select! {
                        upload = self.copier.upload(&target, group, awaits_cut, &turns) => to_value(upload?)?,
                        failure = target.meter.await_hung_uploads() => return Err(failure),
                    }
                }
                Job::ListTransfers => to_value(self.traffic.list(&self.copier.host))?,
                Job::Find(names) => to_value(self.copier.find_occupied(&names).await?)?,
                Job::Install { access, part } => {
                    to_value(self.copier.install_backup(self.open(&access).await?, &part).await?)?
                }
            })
        })
    }

    async fn coordinate(self, name: String, task: Task) -> Result<Value, Failure> {
        let _turn = self.turns.of(Work::Coordinate(name.clone())).acquire_owned().await;
        Ok(match task {
            Task::BackUp => to_value(self.run(&name).await?)?,
            Task::Check => to_value(self.check(&name).await?)?,
            Task::Delete(id) => to_value(self.delete(&name, &id).await?)?,
        })
    }
}
