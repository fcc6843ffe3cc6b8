//! Replaces the agent's binary while its workloads keep running (`docs/src/design/upgrades.md`).
//!
//! `dunlin upgrade` uploads a file to one agent, the *coordinator*, and asks for one [`Step`] at a time. Each node
//! fetches and checks the file ([`files`]), and runs it on trial before it installs it (`trial`). [`health`] decides
//! whether an agent has come back well, and `lock` keeps two runs apart.

pub mod files;
pub mod health;
pub(crate) mod lock;
pub(crate) mod peers;
pub(crate) mod trial;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use dunlin_api::{BinaryStatus, ListAllocations, Step};
use dunlin_core::query;
use dunlin_gossip::engine::OLDEST_PEER;
use dunlin_gossip::id::NodeId;
use dunlin_images::Digest;
use dunlin_transport::Net;
use files::{RUNNING, UpgradeFiles};
use health::{Baseline, Status};
use lock::RunLock;
use peers::Order;
use serde::de::DeserializeOwned;
use tokio::io::AsyncRead;
use tokio::sync::{Mutex, OnceCell, Semaphore, SemaphorePermit, watch};
use trial::Trial;

use crate::run::call::{Listing, LoopHandle};
use crate::settings::{Settings, UpgradePolicy};

/// The delay between accepting a switch and shutting down, so that the reply can be sent. A lost reply is harmless.
const ANSWER_TIME: Duration = Duration::from_millis(100);
/// The longest trial that an order can ask for.
const MAX_TRIAL: Duration = Duration::from_secs(3_600);

/// Why a node did not carry out a step. Its agent and its installed binary are unchanged.
#[derive(Debug, thiserror::Error)]
pub enum UpgradeError {
    /// `--upgrades local` refuses the order.
    #[error("its agent runs with --upgrades local; run `dunlin upgrade FILE` on that host")]
    OnlyLocal,
    /// `--upgrades off` refuses the order.
    #[error("its agent runs with --upgrades off; replace the binary by other means")]
    TurnedOff,
    /// Another step is in progress.
    #[error("its agent is busy with another upgrade; retry when that has ended")]
    Busy,
    /// The file is not an ELF executable.
    #[error("the file is not a Linux executable; pass the dunlin binary itself, not a package or an archive")]
    NotExecutable,
    /// The file is built for another processor.
    #[error("the file is built for {found}, but the host needs {needed}; select matching hosts with --node")]
    WrongProcessor {
        /// The processor of the file.
        found: files::Processor,
        /// The processor of the running binary.
        needed: files::Processor,
    },
    /// The file's content is not what the order names.
    #[error("the file has the digest {found} instead of {expected}; repeat the upgrade")]
    WrongDigest {
        /// The digest of the file.
        found: Digest,
        /// The digest in the order.
        expected: Digest,
    },
    /// `FILE --version` fails, or names another program.
    #[error("the file does not run as dunlin: {0}")]
    NotDunlin(String),
    /// The file is a release that this version refuses as a peer.
    #[error("the file is dunlin {0}, but this version goes back no further than {OLDEST_PEER}")]
    TooOld(String),
    /// A file or a stream failed.
    #[error("cannot {action}: {source}")]
    Io {
        /// The action that failed, as the rest of a sentence that starts with "cannot".
        action: String,
        /// The system's error.
        source: io::Error,
    },
}

impl UpgradeError {
    /// Returns a function for `map_err` that adds the failed action to an I/O error.
    pub fn during(action: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let action = action.into();
        move |source| Self::Io { action, source }
    }
}

/// Carries out the steps of an upgrade on this node.
#[derive(Debug)]
pub(crate) struct Upgrader {
    pub(crate) files: UpgradeFiles,
    pub(crate) lock: RunLock,
    me: NodeId,
    net: Net,
    handle: LoopHandle,
    policy: UpgradePolicy,
    /// The digest of the running binary. It is computed on first use, so that it does not delay the agent's start.
    digest: OnceCell<Digest>,
    /// One permit, held during a step. A switch never releases it, and an agent on trial starts without it.
    idle: Semaphore,
    /// The digest of the staged file, once it has passed the checks.
    staged: Mutex<Option<Digest>>,
    trial: watch::Sender<Option<Trial>>,
}

impl Upgrader {
    pub(crate) fn new(settings: &Settings, me: NodeId, net: Net, handle: LoopHandle) -> Arc<Self> {
        let files = UpgradeFiles::new(&settings.data_dir, settings.keeper.clone(), &me.to_string());
        Arc::new(Self {
            lock: RunLock::new(files.run_lock()),
            files,
            me,
            net,
            handle,
            policy: settings.upgrades,
            digest: OnceCell::new(),
            idle: Semaphore::new(usize::from(!trial::is_on_trial())),
            staged: Mutex::new(None),
            trial: watch::Sender::new(None),
        })
    }

    /// Waits until a switch has been accepted. The agent must then shut down and run the trial.
    pub(crate) async fn next_trial(&self) -> Trial {
        let accepted = self.trial.subscribe().wait_for(Option::is_some).await.ok().and_then(|trial| trial.clone());
        let Some(trial) = accepted else { return std::future::pending().await };
        tokio::time::sleep(ANSWER_TIME).await;
        trial
    }

    /// Describes this node's binary to the coordinator `asker`.
    async fn status(&self, asker: NodeId) -> Result<BinaryStatus, UpgradeError> {
        let digest = self.digest.get_or_try_init(|| blocking(|| files::digest(RUNNING.as_ref()))).await?;
        let status: Status = self.read(Listing::Status).await?;
        Ok(BinaryStatus {
            digest: digest.to_string(),
            path: self.files.installed.display().to_string(),
            refusal: self.check_policy(asker).err().map(|error| error.to_string()),
            busy: self.idle.available_permits() == 0,
            up: status.is_up(),
            has_peers: status.has_peers(),
            last_failure: tokio::fs::read_to_string(self.files.failure()).await.ok(),
            run: self.lock.holder().await,
        })
    }

    fn check_policy(&self, coordinator: NodeId) -> Result<(), UpgradeError> {
        match self.policy {
            UpgradePolicy::Local if coordinator != self.me => Err(UpgradeError::OnlyLocal),
            UpgradePolicy::Cluster | UpgradePolicy::Local => Ok(()),
            UpgradePolicy::Off => Err(UpgradeError::TurnedOff),
        }
    }

    async fn carry_out(&self, coordinator: NodeId, order: Order) -> Result<(), UpgradeError> {
        self.check_policy(coordinator)?;
        let permit = self.idle.try_acquire().map_err(|_| UpgradeError::Busy)?;
        let Order { step, digest, by, .. } = &order;
        tracing::info!(?step, %digest, ?by, %coordinator, "carrying out a step of an upgrade");
        match step {
            Step::Prepare => self.stage(digest, self.open_upload(coordinator)).await,
            Step::Switch => {
                self.stage(digest, self.open_upload(coordinator)).await?;
                self.request_trial(&order, permit).await
            }
            Step::Revert => {
                self.stage(digest, open_file(self.files.previous())).await?;
                self.request_trial(&order, permit).await
            }
            Step::Discard => {
                self.staged.lock().await.take();
                let _absent = tokio::fs::remove_file(&self.files.staged).await;
                Ok(())
            }
        }
    }

    async fn open_upload(&self, coordinator: NodeId) -> Result<Source, UpgradeError> {
        if coordinator == self.me {
            return open_file(self.files.upload()).await;
        }
        peers::fetch(&self.net, coordinator).await.map_err(UpgradeError::during("fetch the file from the coordinator"))
    }

    /// Puts a binary beside the installed one and checks it. Does not open `source` if that binary is staged already.
    async fn stage(
        &self,
        digest: &Digest,
        source: impl Future<Output = Result<Source, UpgradeError>>,
    ) -> Result<(), UpgradeError> {
        let mut staged = self.staged.lock().await;
        if staged.as_ref() == Some(digest) {
            return Ok(());
        }
        *staged = None;
        files::receive(source.await?, &self.files.staged).await?;
        let files = self.files.clone();
        let expected = digest.clone();
        blocking(move || files.check_staged(&expected, RUNNING.as_ref())).await?;
        *staged = Some(digest.clone());
        Ok(())
    }

    async fn request_trial(&self, order: &Order, permit: SemaphorePermit<'_>) -> Result<(), UpgradeError> {
        let status: Status = self.read(Listing::Status).await?;
        let allocations = self.read(Listing::of::<ListAllocations>(query::allocations)).await?;
        let baseline = Baseline::new(&status.node, status.has_peers(), allocations);
        let files = self.files.clone();
        blocking(move || {
            let _absent = fs::remove_file(files.failure());
            files.create_directory()
        })
        .await?;
        permit.forget();
        let timeout = Duration::from_millis(order.timeout_ms).min(MAX_TRIAL);
        self.trial.send_replace(Some(Trial { files: self.files.clone(), baseline, timeout }));
        Ok(())
    }

    /// Reads a listing of this agent.
    async fn read<T: DeserializeOwned>(&self, listing: Listing) -> Result<T, UpgradeError> {
        let text = self.handle.list(listing).await.map_err(|problem| io::Error::other(problem.to_string()));
        text.and_then(|text| Ok(serde_json::from_slice(&text)?)).map_err(UpgradeError::during("read the node's state"))
    }
}

/// The bytes of a binary.
type Source = Box<dyn AsyncRead + Send + Unpin>;

async fn open_file(path: PathBuf) -> Result<Source, UpgradeError> {
    let file = tokio::fs::File::open(&path).await.map_err(UpgradeError::during(format!("open {}", path.display())))?;
    Ok(Box::new(file))
}

/// Runs file I/O on a thread that may block.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, UpgradeError> + Send + 'static,
) -> Result<T, UpgradeError> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other).map_err(UpgradeError::during("run a task"))?
}
