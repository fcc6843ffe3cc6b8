//! Carries out the core's commands about moves, promotions and restores, each on a task of its own.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use dunlin_core::contract::{
    CopyReport, Input, MoveCommand, MoveFailure, MoveOutcome, MoveReport, MoveStep, SealedCut, Transfer,
};
use dunlin_core::data::copies::Goal;
use dunlin_core::data::standby::MAX_LAG;
use dunlin_core::query::{self, MoveProgress};
use dunlin_data::{CopyError, Progress, Sender, old_copy};
use dunlin_drivers::{RenamedData, on_thread};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{GroupId, MoveId, MovedData, PointId, VolumeName};
use tokio::sync::oneshot;

use super::peers::FETCH_IMAGES;
use super::receive::Refusal;
use super::{Copier, Peer, Sending};
use crate::run::Agent;

/// After a pass this short, another would not shorten the stop.
const SHORT_PASS: Duration = Duration::from_secs(1);
/// The services are not stopped for a pass that would take longer. It is half of the time that the core allows.
const LONG_PASS: Duration = Duration::from_secs(300);
/// The pause between passes while the core waits for a job.
const REFRESH: Duration = Duration::from_secs(30);
/// The pause between two questions whether the target has its images.
const IMAGE_POLL: Duration = Duration::from_secs(1);

/// The work on one order.
#[derive(Debug)]
pub(super) struct Moving {
    sending: Sending,
    finish: Option<oneshot::Sender<()>>,
}

/// One attempt of the core, as a task sees it.
struct Attempt {
    id: MoveId,
    number: u64,
    copier: Copier,
}

impl Agent {
    pub(crate) fn carry_out_move(&mut self, MoveCommand { id, attempt, step }: MoveCommand) {
        let attempt = Attempt { id, number: attempt, copier: self.copier() };
        let moves = &mut self.transfers.moves;
        moves.retain(|other, it| !it.sending.task.is_finished() && (*other != id || step == MoveStep::Finish));
        let progress = Arc::<Progress>::default();
        let (finish, finishing) = oneshot::channel();
        let task =
            match step {
                MoveStep::Finish => {
                    let finish = moves.get_mut(&id).and_then(|moving| moving.finish.take());
                    let _has_failed_already = finish.map(|finish| finish.send(()));
                    return;
                }
                MoveStep::Abort => return,
                // These two run to their end, even if the order is gone by then.
                MoveStep::Discard(group) => {
                    tokio::spawn(async move { attempt.report(attempt.discard(group).await).await });
                    return;
                }
                MoveStep::Install(group, data) => {
                    tokio::spawn(async move { attempt.report(attempt.install(group, data).await).await });
                    return;
                }
                MoveStep::Send { to, transfer } => {
                    let target = self.peer(to);
                    let progress = Arc::clone(&progress);
                    tokio::spawn(async move {
                        attempt.report(attempt.send(&target, &transfer, progress, finishing).await).await
                    })
                }
                MoveStep::Promote { since, undoes_deletion, transfer } => tokio::spawn(async move {
                    attempt.report(attempt.promote(since, undoes_deletion, transfer, finishing).await).await
                }),
                MoveStep::Restore { since, point, transfer } => tokio::spawn(async move {
                    attempt.report(attempt.restore(since, &point, &transfer, finishing).await).await
                }),
            };
        let sending = Sending { task: task.abort_handle(), progress };
        self.transfers.moves.insert(id, Moving { sending, finish: Some(finish) });
    }

    /// This node's progress with a move. None if it does not work on that move.
    pub(crate) fn move_progress(&self, id: MoveId) -> Option<MoveProgress> {
        let (copied_bytes, total_bytes) =
            self.transfers.moves.get(&id).map(|it| it.sending.progress.bytes()).unwrap_or_default();
        Some(MoveProgress { copied_bytes, total_bytes, ..query::move_progress(&self.node, id)? })
    }
}

type Outcome = Result<MoveOutcome, MoveFailure>;

impl Attempt {
    async fn report(&self, outcome: Outcome) {
        let report =
            MoveReport { id: self.id, attempt: self.number, outcome: outcome.unwrap_or_else(MoveOutcome::Failed) };
        self.copier.report(Input::Move(Box::new(report))).await;
    }

    /// Says that the copy is ready, and waits until the services have stopped.
    async fn await_stop(&self, finishing: oneshot::Receiver<()>) -> Result<(), MoveFailure> {
        self.report(Ok(MoveOutcome::CaughtUp)).await;
        finishing.await.map_err(|_| MoveFailure::Transient(CopyError::Cancelled.to_string()))
    }

    async fn discard(&self, group: GroupId) -> Outcome {
        self.copier.pursue(group, Goal::Abandon(self.id)).await.map(|_| MoveOutcome::Done(Vec::new()))
    }

    async fn install(&self, group: GroupId, data: MovedData) -> Outcome {
        let renamed = self.copier.pursue(group, Goal::Install(data)).await?.renamed;
        for RenamedData { path, .. } in renamed.iter().filter(|it| it.may_matter) {
            // A folder that cannot be read may have edits too.
            let checked = PathBuf::from(path);
            if on_thread(move || old_copy::has_edits(&checked)).await?.unwrap_or(true) {
                self.copier.report(Input::Copy(Box::new(CopyReport::EditsRenamed(path.clone())))).await;
            }
        }
        Ok(MoveOutcome::Done(renamed.into_iter().map(|it| it.path).collect()))
    }

    /// Seals this node's copy.
    async fn promote(
        &self,
        since: Hlc,
        undoes_deletion: bool,
        transfer: Transfer,
        finishing: oneshot::Receiver<()>,
    ) -> Outcome {
        let Transfer { group, roots, .. } = transfer;
        let is_rebuilt = undoes_deletion && self.copier.pursue(group, Goal::UndoDeletion(self.id)).await?.is_rebuilt;
        self.await_stop(finishing).await?;
        if let Err(error) = self.copier.save_renamed(group, roots.keys().cloned().collect()).await {
            tracing::warn!(%group, %error, "cannot save a renamed folder as a point; the folder keeps its writes");
        }
        let sealed = self.copier.pursue(group, Goal::Promote { id: self.id, since, roots, is_rebuilt }).await?;
        Ok(MoveOutcome::Sealed(if is_rebuilt { None } else { sealed.settled }))
    }

    /// Fetches a point, saves the present data as another, and seals the first.
    async fn restore(
        &self,
        since: Hlc,
        point: &PointId,
        transfer: &Transfer,
        finishing: oneshot::Receiver<()>,
    ) -> Outcome {
        let roots = self.copier.drivers.accept_restore(transfer, self.copier.me, &BTreeSet::new()).await?;
        self.copier.pursue(transfer.group, Goal::Receive).await?;
        let source = self.copier.find_source(point).await?;
        let (_, turn) = self.copier.fetch_point(source, transfer.group, roots).await?;
        self.await_stop(finishing).await?;
        let goal = Goal::Restore { id: self.id, since, history: point.group };
        self.copier.pursue_in_turn(transfer.group, goal, &turn).await.map(|_| MoveOutcome::Sealed(None))
    }

    /// Checks that nothing writes to these roots, and that they have all rows of the services' databases.
    async fn check_stopped(&self, roots: &BTreeSet<VolumeName>) -> Result<(), MoveFailure> {
        let drivers = &self.copier.drivers;
        for (name, place) in drivers.find_data(roots, true).await? {
            let is_mounted = move |agent: &mut Agent| agent.node.view().services_mounting(&name).next().is_some();
            if drivers.find_journal(&place).await?.is_some() && self.copier.ask(is_mounted).await? {
                return Err(MoveFailure::Permanent(format!(
                    "{place:?} would lose the rows in SQLite's journal; start its service once, and move it again"
                )));
            }
        }
        Ok(())
    }

    /// Returns once the target has sealed its copy.
    async fn send(
        &self,
        target: &Peer,
        transfer: &Transfer,
        progress: Arc<Progress>,
        finishing: oneshot::Receiver<()>,
    ) -> Outcome {
        let Copier { drivers, net, .. } = &self.copier;
        if let Some(why) = self.copier.find_lack(target, transfer.host_paths.clone()).await? {
            return Err(target.blame(MoveFailure::Permanent(why)));
        }
        let offer = drivers.offer_data(transfer, target.id, Some(self.id)).await?;
        let originals = drivers.find_originals(&offer, transfer).await?;
        loop {
            let answer = FETCH_IMAGES.ask(net, target.id, &transfer.images).await;
            if answer.map_err(|error| target.judge(error))?.map_err(|failure| target.blame(failure))? {
                break;
            }
            tokio::time::sleep(IMAGE_POLL).await;
        }
        let group = transfer.group;
        let to = Some(target.id);
        let is_standby =
            move |agent: &mut Agent| agent.node.view().data_groups().get(&group).is_some_and(|it| it.standby == to);
        let makes_cuts = self.copier.ask(is_standby).await?;
        let resume_log = match transfer.roots.keys().next() {
            Some(root) if makes_cuts => self.copier.plan_verification(group, root, target).await?,
            _ => None,
        };
        let (link, copy_age) = self.copier.offer(target, &offer, transfer).await.map_err(|refusal| match refusal {
            Refusal::Diverged(name) => MoveFailure::Permanent(format!("{} has later data of {name}", target.name)),
            Refusal::Unfit(_, why) => MoveFailure::Permanent(why),
            Refusal::Failed(failure) => failure,
            Refusal::Unreachable(why) => MoveFailure::Transient(why),
        })?;
        let names = || transfer.roots.keys().cloned().collect();
        let writers = drivers.writers_of(names());
        let has_recent_copy = copy_age.is_some_and(|age| age < MAX_LAG);
        let trusts_write_events = transfer.trusts_write_events;
        let manifest = self.copier.plan_manifest(transfer, target.id);
        let (caught_up, has_caught_up) = oneshot::channel();
        let (finish, may_finish) = mpsc::channel();
        let copy = link.run(move |channel| {
            let mut sender = Sender::start(&originals, resume_log, channel, writers, Arc::clone(&progress))?;
            sender.keep_manifest(manifest);
            // The last cut would otherwise read these files while the services are stopped.
            sender.reread_unverified();
            // Write events prove themselves only in a cut.
            if !(makes_cuts && trusts_write_events) {
                sender.distrust_write_events();
            }
            Passes { sender, progress, makes_cuts, has_recent_copy }.run(caught_up, &may_finish)
        });
        let steer = async {
            if has_caught_up.await.is_ok() {
                self.await_stop(finishing).await?;
                self.check_stopped(&names()).await?;
                let _has_failed_already = finish.send(());
            }
            std::future::pending().await
        };
        tokio::select! {
            failure = steer => failure,
            result = copy => {
                let number = result?.map_err(|error| target.judge_stream(error))?;
                Ok(MoveOutcome::Sealed(Some(SealedCut { number, receipt: None })))
            }
        }
    }
}

/// The stream of a move.
struct Passes {
    sender: Sender,
    progress: Arc<Progress>,
    /// True if the target is the standby. Changes wait in its journal until a cut, so it would otherwise apply them all
    /// while the services are stopped.
    makes_cuts: bool,
    /// True if the target lacks little. The passes then show the speed of the disk, and not that of the network.
    has_recent_copy: bool,
}

impl Passes {
    /// Makes passes until they stop getting shorter, and the last one when `may_finish` says so. Returns the number of
    /// that cut. Blocks.
    fn run(mut self, caught_up: oneshot::Sender<()>, may_finish: &mpsc::Receiver<()>) -> Result<u64, CopyError> {
        let mut previous = Duration::MAX;
        let started = Instant::now();
        loop {
            let began = Instant::now();
            self.make_pass()?;
            let took = began.elapsed();
            let rereading = self.estimate_rereading(started.elapsed());
            if self.has_recent_copy && rereading > LONG_PASS {
                return Err(CopyError::TooSlow(rereading.as_secs()));
            }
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
                Ok(()) => return self.sender.finish(),
                Err(RecvTimeoutError::Timeout) => self.make_pass()?,
                Err(RecvTimeoutError::Disconnected) => return Err(CopyError::Cancelled),
            }
        }
    }

    /// The time that the last cut needs for the files that the passes read only by write events. The passes have
    /// taken the time `spent`, and have read each such file whole.
    fn estimate_rereading(&self, spent: Duration) -> Duration {
        let unproven = self.sender.count_unproven_bytes();
        spent.mul_f64(unproven as f64 / self.progress.count_read().max(unproven).max(1) as f64)
    }

    /// Brings the changes so far to the target's disk. A cut that fails has sent them too.
    fn make_pass(&mut self) -> Result<(), CopyError> {
        if !self.makes_cuts {
            self.sender.send_changes()?;
        } else {
            // The first cut with a large busy file starts its write events, and the second has to read it again.
            self.sender.cut()?;
            self.sender.cut()?;
        }
        self.sender.sync()
    }
}
