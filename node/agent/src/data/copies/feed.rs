//! Feeds the standby of a group with cuts, on a thread of its own.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use dunlin_core::contract::{CopyCommand, CopyReport, FeedOutcome, Input, MoveFailure, OldDataOutcome, Transfer};
use dunlin_core::data::copies::verdict::list_lineages;
use dunlin_core::data::standby::MAX_LAG;
use dunlin_core::data::updates::CUT_PATIENCE;
use dunlin_data::{CopyError, CutOutcome, FREEZE_LIMIT, PATIENCE, Progress, Sender};
use dunlin_drivers::{OfferError, OldCopyStage};
use dunlin_gossip::model::{Concern, GroupId, UpdateId};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

use super::lag::LastCut;
use super::long_pauses::{LongPauses, PausePolicy};
use super::peers::SAVE_BEFORE;
use super::receive::Refusal;
use super::stranded::JournalWatch;
use super::{Copier, Peer, Sending};
use crate::run::Agent;
use crate::upgrade::trial::is_on_trial;

/// The time between two cuts of data that changes, and of data that does not.
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// The pause between two looks whether idle data has changed.
const IDLE_POLL: Duration = Duration::from_millis(500);
/// The containers are frozen for one part in this many of the time, at most. Unused time adds up for `SAVED_UP`.
pub(super) const FREEZE_SHARE: u32 = 100;
const SAVED_UP: Duration = Duration::from_secs(100);
/// The containers are throttled for one part in this many of the time, at most.
const THROTTLE_SHARE: u32 = 20;
/// Cuts that find nothing take one part in this many of the time, at most. They hash the files that are mapped.
const IDLE_SHARE: u32 = 50;
/// The pause after reading clones is this many times as long as the reading, because they come from the disk.
const CLONE_PAUSE: u32 = 2;
/// The pause after a pass over all files is this many times as long as the pass.
const PASS_PAUSE: u32 = 9;
const MAX_PASS_PAUSE: Duration = Duration::from_secs(20);
/// The core hears of a cut this often, unless something has changed.
const REPORT_INTERVAL: Duration = Duration::from_secs(15);
/// The cuts that may stall in a row before the core hears of it.
const MAX_FAILED: u32 = 3;
/// The pause after those. It doubles with each further failure, because each freezes the containers in vain.
const BACK_OFF: Duration = Duration::from_secs(10);
const MAX_BACK_OFF: Duration = Duration::from_secs(600);

/// The pause between two looks for the cut that an update waits for.
const CUT_POLL: Duration = Duration::from_millis(20);

/// Gets the result of a check: the first difference, if there is one.
type CheckReply = oneshot::Sender<Result<Option<String>, MoveFailure>>;

#[derive(Debug)]
enum FeedRequest {
    Check(CheckReply),
    /// Make the next cut as soon as the limits on freezes allow, and report it.
    Cut,
    /// Make a cut at once, unless the standby has one from after this moment.
    CutSince(Instant),
}

/// The feed of one group.
#[derive(Debug)]
pub(super) struct Feeding {
    sending: Sending,
    requests: mpsc::Sender<FeedRequest>,
    pub(super) last_cut: LastCut,
    long_pauses: LongPauses,
}

impl Feeding {
    fn request(&self, request: FeedRequest) {
        let _has_ended = self.requests.send(request);
        self.sending.progress.wake();
    }
}

impl Agent {
    /// Spares a caller that needs a new cut the wait for the next one of idle data.
    pub(crate) fn hasten_cut(&self, group: GroupId) {
        if let Some(feeding) = self.transfers.feeds.get(&group) {
            feeding.request(FeedRequest::Cut);
        }
    }

    /// Ends the streams before the agent does.
    pub(crate) fn end_feeds(&mut self) {
        self.transfers.feeds.clear();
    }

    pub(crate) fn carry_out_copy(&mut self, command: CopyCommand) {
        let copier = self.copier();
        match command {
            CopyCommand::Feed { attempt, to, transfer } => {
                let group = transfer.group;
                let feed = Feed { copier, standby: self.peer(to), group, attempt };
                let progress = Arc::<Progress>::default();
                let (requests, asked) = mpsc::channel();
                let earlier = self.transfers.feeds.get(&group);
                let last_cut = LastCut::resume(earlier.map(|it| &it.last_cut), to, &transfer.roots);
                let long_pauses = earlier.map_or_else(|| LongPauses::new(Instant::now()), |it| it.long_pauses.clone());
                let run = feed.run(transfer, Arc::clone(&progress), asked, last_cut.clone(), long_pauses.clone());
                let sending = Sending { task: tokio::spawn(run).abort_handle(), progress };
                self.transfers.feeds.insert(group, Feeding { sending, requests, last_cut, long_pauses });
            }
            CopyCommand::SaveHorizon(horizon) => {
                self.transfers.horizons.send_replace(Some(horizon));
            }
            CopyCommand::SaveAges(groups) => {
                tokio::spawn(copier.save_ages(groups));
            }
            CopyCommand::Cut(group) => self.hasten_cut(group),
            CopyCommand::SaveBefore { update, group, standby } => {
                let standby = self.peer(standby);
                tokio::spawn(async move {
                    let result = copier.save_before(update, group, &standby).await;
                    if let Err(error) = &result {
                        tracing::warn!(%group, %update, %error, "an update gets no point yet");
                    }
                    copier.report(Input::Copy(Box::new(CopyReport::SavingBefore(update, group, result.is_ok())))).await;
                });
            }
            CopyCommand::AwaitPoint(update, group) => {
                tokio::spawn(async move {
                    let report = CopyReport::SavedBefore(update, group, copier.await_point(group, update).await);
                    copier.report(Input::Copy(Box::new(report))).await;
                });
            }
            CopyCommand::Stop(group) => {
                self.transfers.feeds.remove(&group);
            }
            CopyCommand::Inspect(group) => {
                tokio::spawn(async move {
                    let report = CopyReport::Inspected(group, copier.inspect(group).await);
                    copier.report(Input::Copy(Box::new(report))).await;
                });
            }
            CopyCommand::Prepare(request) => {
                tokio::spawn(copier.prepare(self.peer(request.to), request));
            }
            CopyCommand::PrepareStarts(workloads) => {
                tokio::spawn(async move { copier.drivers.prepare_starts(&workloads).await });
            }
            CopyCommand::RetireFolders { folders, to, last_cut, awaits_point } => {
                let stage = if awaits_point { OldCopyStage::AwaitsPoint } else { OldCopyStage::GetsNoPoint };
                tokio::spawn(async move {
                    if let Err(error) = copier.retire_folders(folders, &to, last_cut, stage).await {
                        tracing::warn!(%error, "cannot leave a note in a folder whose data has moved");
                    }
                });
            }
            CopyCommand::OldData { id, group, step } => {
                tokio::spawn(async move {
                    let result = copier.work_on_old_data(group, step).await;
                    let outcome = result.unwrap_or_else(|failure| OldDataOutcome::Failed(failure.to_string()));
                    copier.report(Input::Copy(Box::new(CopyReport::OldData(id, outcome)))).await;
                });
            }
        }
    }
}

impl Copier {
    /// Makes a cut of a group, and returns once its standby has begun to save that.
    async fn save_before(&self, update: UpdateId, group: GroupId, standby: &Peer) -> Result<(), MoveFailure> {
        let asked = Instant::now();
        // The request is repeated, because a cut may fail, and the feed may begin anew.
        let ask_for_cut = move |agent: &mut Agent| {
            let Some(feeding) = agent.transfers.feeds.get(&group) else { return false };
            feeding.request(FeedRequest::CutSince(asked));
            feeding.last_cut.includes(asked)
        };
        while !self.ask(ask_for_cut).await? {
            if asked.elapsed() > CUT_PATIENCE {
                return Err(MoveFailure::Transient("the standby does not catch up".to_owned()));
            }
            tokio::time::sleep(CUT_POLL).await;
        }

        if standby.id == self.me {
            self.begin_save(group, update).await?;
        } else {
            SAVE_BEFORE.ask(&self.net, standby.id, &(group, update)).await.map_err(|error| standby.judge(error))??;
        }
        tracing::info!(%group, %update, waited = ?asked.elapsed(), "the standby saves a point from before an update");
        Ok(())
    }

    /// Compares a group of this node with its copy, and returns the first difference.
    pub(crate) async fn check(&self, group: GroupId) -> Result<Option<String>, MoveFailure> {
        let (reply, result) = oneshot::channel();
        let ask = move |agent: &mut Agent| {
            if let Some(feeding) = agent.transfers.feeds.get(&group) {
                feeding.request(FeedRequest::Check(reply));
            }
        };
        self.ask(ask).await?;
        result.await.unwrap_or_else(|_| Err(MoveFailure::Transient("its home is not feeding a standby".to_owned())))
    }
}

/// One attempt of the core, as a task sees it.
struct Feed {
    copier: Copier,
    standby: Peer,
    group: GroupId,
    attempt: u64,
}

impl Feed {
    async fn report(&self, outcome: FeedOutcome) {
        let report = CopyReport::Feed { group: self.group, attempt: self.attempt, outcome };
        self.copier.report(Input::Copy(Box::new(report))).await;
    }

    /// Returns a blocking function that tells whether the group should have a tail. Its level can change in a stream.
    fn watch_level(&self) -> impl Fn() -> bool + Send + use<> {
        let runtime = tokio::runtime::Handle::current();
        let copier = self.copier.clone();
        let group = self.group;
        let is_remote = self.standby.id != copier.me;
        let wants_failover = move |agent: &mut Agent| {
            let view = agent.node.view();
            view.data_groups().get(&group).is_some_and(|group| view.wants_failover(group))
        };
        move || is_remote && runtime.block_on(copier.ask(wants_failover)) == Ok(true)
    }

    async fn run(
        self,
        transfer: Transfer,
        progress: Arc<Progress>,
        requests: mpsc::Receiver<FeedRequest>,
        last_cut: LastCut,
        long_pauses: LongPauses,
    ) {
        let Err(end) = self.send(&transfer, progress, requests, last_cut, long_pauses).await;
        tracing::debug!(group = %self.group, ?end, "the feed of a standby has ended");
        self.report(end).await;
    }

    async fn send(
        &self,
        transfer: &Transfer,
        progress: Arc<Progress>,
        requests: mpsc::Receiver<FeedRequest>,
        last_cut: LastCut,
        long_pauses: LongPauses,
    ) -> Result<!, FeedOutcome> {
        let drivers = &self.copier.drivers;
        let mut offer = drivers.offer_data(transfer, self.standby.id, None).await.map_err(|error| match error {
            OfferError::Unfit(name, why) => FeedOutcome::Excluded(name, why),
            OfferError::Failed(failure) => FeedOutcome::Failed(failure),
        })?;
        offer.may_exclude = true;
        let mut journals = JournalWatch::new(&self.copier, transfer, last_cut.clone());
        let (link, copy_age) =
            self.copier.offer(&self.standby, &offer, transfer).await.map_err(|refusal| match refusal {
                Refusal::Unfit(name, why) => FeedOutcome::Excluded(name, why),
                Refusal::Diverged(name) => FeedOutcome::Diverged(name),
                Refusal::Failed(MoveFailure::Permanent(why)) => FeedOutcome::Refused(why),
                Refusal::Failed(failure) => FeedOutcome::Failed(failure),
                Refusal::Unreachable(why) => FeedOutcome::Unreachable(why),
            })?;
        self.report(FeedOutcome::Accepted { copy_age, lineages: list_lineages(&offer.data()) }).await;
        let mut originals = drivers.find_originals(&offer, transfer).await.map_err(FeedOutcome::Failed)?;
        if is_on_trial() {
            // If this agent fails, its predecessor opens the data again. Before 0.5.0, none reads owed marks.
            for original in &mut originals {
                original.owed_mark = None;
            }
        }
        let writers = drivers.writers_of(transfer.roots.keys().cloned().collect());
        let trusts_write_events = transfer.trusts_write_events;
        let copy_pause = transfer.copy_pause;
        let manifest = self.copier.plan_manifest(transfer, self.standby.id);
        let resume_log = self.copier.locate_resume_log(self.group);
        let wants_tail = self.watch_level();
        let (news, mut arriving) = unbounded_channel();
        let cutting = link.run(move |channel| {
            let mut sender = Sender::start(&originals, Some(resume_log), channel, writers, progress)?;
            sender.keep_manifest(manifest);
            sender.may_freeze = copy_pause.is_some();
            if !trusts_write_events {
                sender.distrust_write_events();
            }
            let pauses = PausePolicy::new(copy_pause, long_pauses, &originals);
            Cutter::new(sender, news, requests, last_cut, pauses).run(wants_tail)
        });
        let forward = async {
            let mut is_marked = false;
            while let Some(outcome) = arriving.recv().await {
                if matches!(outcome, FeedOutcome::Cut(_)) && !std::mem::replace(&mut is_marked, true) {
                    drivers.record_marks(&offer).await;
                }
                for outcome in journals.review(outcome).await {
                    self.report(outcome).await;
                }
            }
        };
        let (ended, ()) = tokio::join!(cutting, forward);
        let Err(error) = ended.map_err(FeedOutcome::Failed)?;
        let concern = match error {
            CopyError::PeerFull(_) => Some(Concern::NoRoom),
            CopyError::Damaged(_) => Some(Concern::Damaged),
            CopyError::MissedWrite(_) => Some(Concern::MissedWrite),
            _ => None,
        };
        let is_refusal = matches!(error, CopyError::Peer(_) | CopyError::PeerFull(_));
        let failure = self.standby.judge_stream(error);
        if let Some(concern) = concern {
            self.report(FeedOutcome::Concern(concern, Some(failure.to_string()))).await;
        }
        Err(if is_refusal { FeedOutcome::Refused(failure.to_string()) } else { FeedOutcome::Failed(failure) })
    }
}

/// Decides when to cut and when to check, and tells the core.
struct Cutter {
    sender: Sender,
    news: UnboundedSender<FeedOutcome>,
    requests: mpsc::Receiver<FeedRequest>,
    last_cut: LastCut,
    pauses: PausePolicy,
    /// The checks that wait for their result.
    waiting: Vec<CheckReply>,
    /// The time by which the holds so far are within their share.
    paid_until: Instant,
    /// The moment from which the last update has wanted a cut.
    last_update: Option<Instant>,
    failed: u32,
    /// When the core last heard of a cut, and what it heard of the history then.
    reported: Option<(Instant, Option<String>)>,
}

impl Cutter {
    fn new(
        sender: Sender,
        news: UnboundedSender<FeedOutcome>,
        requests: mpsc::Receiver<FeedRequest>,
        last_cut: LastCut,
        pauses: PausePolicy,
    ) -> Self {
        Self {
            sender,
            news,
            requests,
            last_cut,
            pauses,
            waiting: Vec::new(),
            paid_until: Instant::now(),
            last_update: None,
            failed: 0,
            reported: None,
        }
    }

    /// Blocks until the stream fails.
    fn run(mut self, wants_tail: impl Fn() -> bool) -> Result<!, CopyError> {
        let error = loop {
            self.sender.wants_tail = wants_tail();
            if let Err(error) = self.cut_and_wait() {
                break error;
            }
        };
        for reply in self.waiting {
            let is_finding =
                matches!(error, CopyError::Damaged(_) | CopyError::MissedWrite(_) | CopyError::ChangedAtBoot(_));
            let text = error.to_string();
            let _has_left = reply.send(if is_finding { Ok(Some(text)) } else { Err(MoveFailure::Transient(text)) });
        }
        Err(error)
    }

    fn tell(&self, outcome: FeedOutcome) {
        let _feed_ends = self.news.send(outcome);
    }

    fn cut_and_wait(&mut self) -> Result<(), CopyError> {
        let began = Instant::now();
        let cut = self.sender.cut()?;
        tracing::trace!(?cut, took = ?began.elapsed(), "a cut of data");
        self.paid_until =
            self.paid_until.max(began) + cut.frozen_for * FREEZE_SHARE + cut.throttled_for * THROTTLE_SHARE;
        let mut earliest = (began + BUSY_INTERVAL).max(self.paid_until.checked_sub(SAVED_UP).unwrap_or(began));
        if cut.is_empty {
            earliest = earliest.max(began + (began.elapsed() * IDLE_SHARE).min(2 * IDLE_INTERVAL));
        }
        earliest = earliest.max(Instant::now() + (cut.clones_took * CLONE_PAUSE).min(2 * IDLE_INTERVAL));
        earliest = earliest.max(Instant::now() + (cut.pass_took * PASS_PAUSE).min(MAX_PASS_PAUSE));
        let latest = if cut.is_empty { earliest.max(began + IDLE_INTERVAL) } else { earliest };
        self.report(cut);
        if let Some(beyond) = self.failed.checked_sub(MAX_FAILED) {
            earliest = earliest.max(began + (BACK_OFF * (1 << beyond.min(8))).min(MAX_BACK_OFF));
        }
        let latest = latest.max(earliest);
        self.sender.check_some()?;
        loop {
            let long_pause = self.pauses.limit.filter(|_| self.failed >= MAX_FAILED);
            if let Some(limit) = long_pause
                && self.pauses.schedule.due_at() <= Instant::now()
            {
                self.cut_in_long_pause(limit)?;
            }
            let now = Instant::now();
            if now >= latest
                || (now >= earliest
                    && (self.sender.is_awaited || self.sender.has_changes() || self.sender.is_checking()))
            {
                return Ok(());
            }
            if self.sender.is_checking() && self.sender.check_some()? {
                continue;
            }
            let wait = if now < earliest { IDLE_INTERVAL.min(earliest - now) } else { IDLE_POLL.min(latest - now) };
            let next_slice = self.sender.check_after_boot()?.map(|pause| Instant::now() + pause);
            let until = next_slice.map_or(now + wait, |at| at.min(now + wait));
            let wait = until.saturating_duration_since(Instant::now());
            match self.requests.recv_timeout(if self.sender.has_tail() { Duration::ZERO } else { wait }) {
                Ok(FeedRequest::Cut) => {
                    if long_pause.is_some() {
                        self.pauses.schedule.request(Instant::now());
                    }
                    self.sender.is_awaited = true;
                    self.reported = None;
                }
                Ok(FeedRequest::CutSince(asked)) => {
                    // Holds beyond their share delay the cuts after the update, so only its first attempt is free.
                    let has_credit = self.paid_until <= Instant::now() + SAVED_UP + FREEZE_LIMIT * FREEZE_SHARE;
                    let is_first = self.last_update.replace(asked) != Some(asked);
                    if !self.last_cut.includes(asked) && self.failed < MAX_FAILED && (is_first || has_credit) {
                        self.sender.is_awaited = true;
                        // An update would otherwise go on without its point.
                        self.sender.patience = CUT_PATIENCE / 2;
                        return Ok(());
                    }
                }
                Ok(FeedRequest::Check(reply)) => {
                    self.waiting.push(reply);
                    self.sender.begin_check();
                }
                Err(RecvTimeoutError::Timeout) => self.sender.send_tail(until)?,
                Err(RecvTimeoutError::Disconnected) => return Err(CopyError::Cancelled),
            }
        }
    }

    fn cut_in_long_pause(&mut self, limit: Duration) -> Result<(), CopyError> {
        self.sender.freeze_limit = limit;
        let cut = self.sender.cut().inspect_err(|_| self.pauses.schedule.record_failure(limit, Instant::now()))?;
        self.sender.freeze_limit = FREEZE_LIMIT;
        tracing::info!(pause = ?cut.frozen_for, has_copy = cut.moment.is_some(), "has paused containers for a copy");

        self.pauses.record(&cut);
        if let Some(moment) = cut.moment {
            self.last_cut.record(moment);
            // The copy stays behind. Otherwise each hour would arm failover and end the problem, for one minute.
            self.tell(FeedOutcome::Cut(moment.elapsed().max(MAX_LAG)));
            self.tell(FeedOutcome::Concern(Concern::NoHistory, cut.history_error));
            self.answer_checks();
        }
        self.tell(FeedOutcome::Stalled(self.pauses.explain_lag()));
        Ok(())
    }

    fn report(&mut self, cut: CutOutcome) {
        let Some(moment) = cut.moment else {
            self.failed += u32::from(cut.has_stalled);
            self.pauses.slow_file = self.pauses.slow_file.take().or(cut.unfinished);
            if self.failed >= MAX_FAILED {
                self.reported = None;
                self.tell(FeedOutcome::Stalled(self.pauses.explain_lag()));
            } else if let Some(hindrance) = &cut.hindrance {
                self.reported = None;
                self.tell(FeedOutcome::Stalled(self.pauses.explain_hindrance(hindrance)));
            }
            return;
        };
        self.failed = 0;
        self.sender.patience = PATIENCE;
        self.pauses.slow_file = None;
        self.pauses.schedule.record_quick_cut(moment);
        self.last_cut.record(moment);
        if !self
            .reported
            .as_ref()
            .is_some_and(|(at, error)| at.elapsed() < REPORT_INTERVAL && *error == cut.history_error)
        {
            self.tell(FeedOutcome::Cut(moment.elapsed()));
            self.tell(FeedOutcome::Concern(Concern::NoHistory, cut.history_error.clone()));
            self.reported = Some((moment, cut.history_error));
        }
        self.answer_checks();
    }

    /// Reports a check that the last cut has ended without a finding.
    fn answer_checks(&mut self) {
        if !self.waiting.is_empty() && !self.sender.is_checking() {
            for reply in self.waiting.drain(..) {
                let _has_left = reply.send(Ok(None));
            }
            self.tell(FeedOutcome::Concern(Concern::Damaged, None));
            self.tell(FeedOutcome::Concern(Concern::MissedWrite, None));
        }
    }
}
