//! Carries out the core's commands about moves of data, each on a task of its own.

mod bridge;
pub(crate) mod peers;

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use dunlin_core::contract::{Input, MoveCommand, MoveFailure, MoveOutcome, MoveReport, MoveStep, Transfer};
use dunlin_core::query::{self, MoveProgress};
use dunlin_data::{CopyError, Progress, Sender};
use dunlin_drivers::{Drivers, judge_copy_error};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::MoveId;
use dunlin_peer::PeerError;
use dunlin_transport::Net;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

use crate::run::read::known_name;
use crate::run::{Agent, AgentHandle};

/// After a pass this short, another would not shorten the stop.
const SHORT_PASS: Duration = Duration::from_secs(1);
/// The services are not stopped for a pass that would take longer. It is half of the time that the core allows.
const LONG_PASS: Duration = Duration::from_secs(300);
/// The pause between passes while the core waits for a job.
const REFRESH: Duration = Duration::from_secs(30);
/// The pause between two questions whether the target has its images.
const IMAGE_POLL: Duration = Duration::from_secs(1);

/// A transfer that this node sends. Dropping it ends the transfer.
#[derive(Debug)]
pub(crate) struct Sending {
    task: AbortHandle,
    progress: Arc<Progress>,
    finish: Option<oneshot::Sender<()>>,
}

impl Drop for Sending {
    fn drop(&mut self) {
        self.progress.cancel();
        self.task.abort();
    }
}

/// One attempt of the core, as a task sees it.
struct Attempt {
    id: MoveId,
    number: u64,
    agent: AgentHandle,
    net: Net,
    drivers: Arc<Drivers>,
}

/// The transfers that this node sends.
pub(crate) type Transfers = BTreeMap<MoveId, Sending>;

impl Agent {
    pub(crate) fn carry_out_move(&mut self, MoveCommand { id, attempt, step }: MoveCommand) {
        let drivers = Arc::clone(&self.drivers);
        let attempt = Attempt { id, number: attempt, agent: self.own_handle.clone(), net: self.net.clone(), drivers };
        self.transfers.retain(|other, it| !it.task.is_finished() && (*other != id || step == MoveStep::Finish));
        match step {
            MoveStep::Send { to, transfer } => {
                let target = Target { id: to, name: known_name(&self.node, to).unwrap_or_else(|| to.to_string()) };
                let progress = Arc::<Progress>::default();
                let (finish, finishing) = oneshot::channel();
                let shared = Arc::clone(&progress);
                let task = tokio::spawn(async move {
                    let result = attempt.send(&target, &transfer, shared, finishing).await;
                    attempt.report(result.map_or_else(MoveOutcome::Failed, |()| MoveOutcome::Sealed)).await;
                });
                self.transfers.insert(id, Sending { task: task.abort_handle(), progress, finish: Some(finish) });
            }
            MoveStep::Finish => {
                let finish = self.transfers.get_mut(&id).and_then(|sending| sending.finish.take());
                let _has_failed_already = finish.map(|finish| finish.send(()));
            }
            MoveStep::Abort => {}
            MoveStep::Discard => {
                tokio::spawn(async move {
                    let result = attempt.drivers.discard_data(id).await;
                    attempt.report(result.map_or_else(MoveOutcome::Failed, |()| MoveOutcome::Done(Vec::new()))).await;
                });
            }
            MoveStep::Install(data) => {
                tokio::spawn(async move {
                    let result = attempt.drivers.install_data(&data).await;
                    attempt.report(result.map_or_else(MoveOutcome::Failed, MoveOutcome::Done)).await;
                });
            }
        }
    }

    /// This node's progress with a move. None if it does not work on that move.
    pub(crate) fn move_progress(&self, id: MoveId) -> Option<MoveProgress> {
        let (copied_bytes, total_bytes) = self.transfers.get(&id).map(|it| it.progress.bytes()).unwrap_or_default();
        Some(MoveProgress { copied_bytes, total_bytes, ..query::move_progress(&self.node, id)? })
    }
}

/// The node to which data is sent.
struct Target {
    id: NodeId,
    name: String,
}

impl Target {
    /// Says that a failure is the target's.
    fn blame(&self, failure: MoveFailure) -> MoveFailure {
        let named = |why: String| format!("{}: {}", self.name, why.replace(&self.id.to_string(), &self.name));
        match failure {
            MoveFailure::Passing(why) => MoveFailure::Passing(named(why)),
            MoveFailure::Lasting(why) => MoveFailure::Lasting(named(why)),
        }
    }

    fn judge(&self, error: impl Into<PeerError>) -> MoveFailure {
        self.blame(match error.into() {
            PeerError::Refused(why) => MoveFailure::Lasting(why),
            other => MoveFailure::Passing(other.to_string()),
        })
    }
}

impl Attempt {
    async fn report(&self, outcome: MoveOutcome) {
        let report = MoveReport { id: self.id, attempt: self.number, outcome };
        let _agent_stops = self.agent.run(|agent| agent.handle(Input::Move(Box::new(report)))).await;
    }

    /// Returns once the target has sealed its copy.
    async fn send(
        &self,
        target: &Target,
        transfer: &Transfer,
        progress: Arc<Progress>,
        finishing: oneshot::Receiver<()>,
    ) -> Result<(), MoveFailure> {
        let (offer, paths) = self.drivers.offer_data(self.id, transfer).await?;
        loop {
            let answer = peers::FETCH_IMAGES.ask(&self.net, target.id, &transfer.images).await;
            if answer.map_err(|error| target.judge(error))?.map_err(|failure| target.blame(failure))? {
                break;
            }
            tokio::time::sleep(IMAGE_POLL).await;
        }
        let mut stream = peers::RECEIVE.open(&self.net, target.id, &()).await.map_err(|error| target.judge(error))?;
        stream.write_line(&offer).await.map_err(|error| target.judge(error))?;
        let answer: Result<(), _> = stream.read_line(peers::MAX_MESSAGE).await.map_err(|error| target.judge(error))?;
        answer.map_err(|failure| target.blame(failure))?;

        let (caught_up, has_caught_up) = oneshot::channel();
        let (finish, may_finish) = mpsc::channel();
        let copy = bridge::run_blocking(stream, move |input, output| {
            make_passes(&paths, input, output, progress, caught_up, &may_finish)
        });
        let steer = async {
            if has_caught_up.await.is_ok() {
                self.report(MoveOutcome::CaughtUp).await;
            }
            if finishing.await.is_ok() {
                self.drivers.check_unused(&offer).await?;
                let _has_failed_already = finish.send(());
            }
            std::future::pending().await
        };
        tokio::select! {
            failure = steer => failure,
            result = copy => result.map_err(CopyError::from).flatten().map_err(|error| match error {
                CopyError::Receiver(_) | CopyError::Stream(_) => target.blame(judge_copy_error(error)),
                own => judge_copy_error(own),
            }),
        }
    }
}

/// Makes passes until they stop getting shorter, and the last one when `may_finish` says so. Blocks.
fn make_passes(
    paths: &[PathBuf],
    input: impl Read,
    output: impl Write,
    progress: Arc<Progress>,
    caught_up: oneshot::Sender<()>,
    may_finish: &mpsc::Receiver<()>,
) -> Result<(), CopyError> {
    let mut sender = Sender::start(paths, input, output, progress)?;
    let mut previous = Duration::MAX;
    loop {
        let began = Instant::now();
        sender.send_changes()?;
        let took = began.elapsed();
        let is_steady = took > previous / 4 * 3;
        if is_steady && took > LONG_PASS {
            return Err(CopyError::TooSlow(took.as_secs()));
        }
        if is_steady || took < SHORT_PASS {
            break;
        }
        previous = took;
    }
    let _is_aborted = caught_up.send(());
    loop {
        match may_finish.recv_timeout(REFRESH) {
            Ok(()) => return sender.finish(),
            Err(RecvTimeoutError::Timeout) => sender.send_changes()?,
            Err(RecvTimeoutError::Disconnected) => return Err(CopyError::Cancelled),
        }
    }
}
