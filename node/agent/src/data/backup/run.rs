//! The coordinator's work on a target, under its lock: it makes a backup, deletes those that expire, and reads back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use dunlin_api::{BackupCheck, BackupData, BackupRow, BackupRun};
use dunlin_core::contract::edits::{BackupEdit, Progress};
use dunlin_core::data::backup::coverage::{Source, Sources, list_left_out};
use dunlin_core::data::backup::deletion::{Deletion, Stored, plan_deletions};
use dunlin_core::data::backup::edits::find_target;
use dunlin_core::data::backup::schedule::read_status;
use dunlin_core::data::backup::summary::{Catalog, Part, Summary, Upload, shorten_id};
use dunlin_core::text::listed;
use dunlin_data::{CopyError, Depth, Findings, Target};
use dunlin_gossip::model::{BackupTarget, GroupId, Requester};
use dunlin_host::clock;
use futures_util::{StreamExt as _, stream};
use tokio::time::{sleep, timeout};

use super::peers::Job;
use super::{Access, Backups, Failure, Opened, POLL, to_request};

/// How long a run waits for the first copies of new data.
const SETTLE_TIMEOUT: Duration = Duration::from_mins(10);
/// How long a run waits for another node's lock. An abandoned run removes its lock soon after a hung target returns.
const LOCK_PATIENCE: Duration = Duration::from_secs(30);
/// How long the report of a run waits for the removal of its lock.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
/// The most groups that are being saved or uploaded at a time.
const CONCURRENCY: usize = 32;

impl Backups {
    async fn report(&self, name: &str, progress: Progress) -> Result<(), Failure> {
        self.write(&Requester::default(), to_request(BackupEdit::Report(name.to_owned(), progress))).await.map(drop)
    }

    async fn read_target(&self, name: &str) -> Result<BackupTarget, Failure> {
        let name = name.to_owned();
        Ok(self.copier.agent.run(move |agent| find_target(agent.node.view(), &name).cloned()).await??)
    }

    /// Does some work under a target's lock. It ends early if the target hangs or is removed.
    async fn with_lock<T, F>(&self, name: &str, work: impl FnOnce(Access, Opened) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let access = self.find_access(name).await?;
        let locked = async {
            let target = self.open(&access).await?;
            let me = self.copier.me;
            let host = self.copier.host.clone();
            let lock =
                target.meter.await_answer(target.run(move |target| target.lock(me, &host, LOCK_PATIENCE))).await??;
            let result = tokio::select! {
                result = work(access.clone(), target.clone()) => result,
                failure = target.meter.await_lost_lock() => return Err(failure),
                failure = target.meter.await_hung_uploads() => Err(failure),
            };
            let _ends_by_itself = timeout(RELEASE_TIMEOUT, dunlin_drivers::on_thread(|| lock.release())).await;
            result
        };
        let removed = async {
            while self.read_target(name).await.is_ok_and(|it| it.location == access.location && it.node == access.node)
            {
                sleep(POLL).await;
            }
        };
        tokio::select! {
            result = locked => result,
            () = removed => Err(Failure("the target was removed, or the agent stops".to_owned())),
        }
    }

    /// Makes one backup, and reports on it. The caller has the target's turn.
    pub(super) async fn run(&self, name: &str) -> Result<BackupRun, Failure> {
        self.report(name, Progress::Began).await?;
        let result = self.with_lock(name, |access, target| self.save_and_expire(name, access, target)).await;
        let error = match &result {
            Ok(run) => Some(run.backup.faults.join("; ")).filter(|faults| !faults.is_empty()),
            Err(failure) => Some(failure.to_string()),
        };
        match &error {
            Some(error) => tracing::warn!(name, error, "a backup has failed"),
            None => tracing::info!(name, "a backup is complete"),
        }
        let reported = self.report(name, Progress::Ended(error)).await;
        result.and_then(|run| reported.map(|()| run))
    }

    async fn save_and_expire(&self, name: &str, access: Access, target: Opened) -> Result<BackupRun, Failure> {
        let mut catalog = target.read_catalog().await?;
        let cluster = self.cluster_id();
        let saved = self.save(name, &access, &target, &catalog, cluster.clone()).await;
        if let Ok((id, summary, _)) = &saved {
            catalog.backups.push((id.clone(), summary.clone()));
            if summary.faults.is_empty() {
                self.report(name, Progress::Saved(summary.at)).await?;
            }
        }
        // A failed run expires backups too, because keeping fewer is the remedy for a full target.
        let expired = catalog.list_expired(&cluster, self.read_target(name).await?.keep, clock::wall());
        let removed =
            if saved.is_err() && expired.is_empty() { Ok(()) } else { self.remove(&target, expired, false).await };
        let (id, summary, added_bytes) = saved?;
        let explain = |failure| Failure(format!("backup {} is saved, but then: {failure}", shorten_id(&id)));
        removed.map_err(explain)?;
        // An incomplete run is repeated each hour, and would read much of the target each day.
        let check = match summary.faults.is_empty() {
            true => Some(self.verify(name, target, Depth::Sample).await.map_err(explain)?),
            false => None,
        };
        Ok(BackupRun { backup: describe_backup(&id, &summary), added_bytes, check })
    }

    /// Returns the new backup, and the bytes of data that it has added.
    async fn save(
        &self,
        name: &str,
        access: &Access,
        target: &Opened,
        earlier: &Catalog,
        cluster: String,
    ) -> Result<(String, Summary, u64), Failure> {
        let agent = &self.copier.agent;
        let began = Instant::now();
        while began.elapsed() < SETTLE_TIMEOUT && agent.run(|agent| Sources::of(agent.node.view()).is_settling).await? {
            sleep(POLL).await;
        }
        let at = clock::wall();
        let added = self.read_target(name).await?.since;
        let name = name.to_owned();
        let status = agent.run(move |agent| read_status(agent.node.gossip().state(), &name, at)).await?;
        // Runs before the first complete one may have left points.
        let known_since = if status.completed.is_none() { added.min(at) } else { at };
        let read = agent
            .run(|agent| (agent.capture_state(), Sources::of(agent.node.view()), list_left_out(agent.node.view())));
        let ((mut state, faults), sources, left_out) = read.await?;
        let stacks = state.stacks.keys().cloned().collect();
        let mut summary = Summary { cluster, at, known_since, stacks, parts: Vec::new(), faults, left_out };

        let uploads = stream::iter(sources.groups.clone()).map(|(group, source)| self.upload(access, group, source));
        let uploads: BTreeMap<_, _> = uploads.buffer_unordered(CONCURRENCY).collect().await;
        let added_bytes = uploads.values().flatten().map(|upload| upload.added_bytes).sum();
        summary.add_parts(&sources, uploads, earlier);

        let blobs = self.gather_images(&mut state, &mut summary.faults).await;
        let json = serde_json::to_value(&summary)?;
        let saved = state.clone();
        let save =
            move |target: &Target| Ok::<_, Failure>(target.save_backup(at, json, &serde_json::to_vec(&saved)?, &blobs));
        let result = target.run(save).await?;
        if matches!(result, Err(CopyError::History(_) | CopyError::File { .. })) {
            self.drop_damaged_images(&state).await;
        }
        Ok((result?, summary, added_bytes))
    }

    async fn upload(&self, access: &Access, group: GroupId, source: Source) -> (GroupId, Result<Upload, String>) {
        let job = Job::Upload { access: access.clone(), group, awaits_cut: source.awaits_cut };
        (group, async { self.ask(source.standby?, job).await.map_err(|Failure(why)| why) }.await)
    }

    /// Deletes backups, and then the points that no backup names. With `sweeps`, interrupted uploads go too.
    async fn remove(&self, target: &Opened, ids: Vec<String>, sweeps: bool) -> Result<(), Failure> {
        let live: BTreeSet<GroupId> =
            self.copier.agent.run(|it| it.node.view().data_groups().iter().map(|(id, _)| *id).collect()).await?;
        // A backup whose save has failed for this node may have arrived, so the list is read again.
        let catalog = target.read_catalog().await?;
        let remove = move |target: &Target| {
            let mut kept = catalog.list_points(&ids);
            let mut points = BTreeMap::new();
            for group in target.list_groups()? {
                points.insert(group, target.list_points(group, &kept.remove(&group).unwrap_or_default())?);
            }

            for deletion in plan_deletions(Stored { catalog, points }, &ids, &live, sweeps)? {
                tracing::info!(?deletion, "deletes at a backup's target");
                match deletion {
                    Deletion::Backups(ids) => target.remove_backups(&ids)?,
                    Deletion::Points(group, ids) => target.remove_points(group, &ids)?,
                    Deletion::Repository(group) => target.remove_repository(group)?,
                }
            }
            Ok::<_, CopyError>(())
        };
        target.run(remove).await
    }

    async fn verify(&self, name: &str, target: Opened, depth: Depth) -> Result<BackupCheck, Failure> {
        let check = target.run(move |target| verify_all(target, depth, true)).await?;
        let damage = (!check.damage.is_empty()).then(|| check.damage.join("; "));
        self.report(name, Progress::Checked { damage, is_full: depth == Depth::All, stored_bytes: check.stored_bytes })
            .await?;
        Ok(check)
    }

    pub(super) async fn check(&self, name: &str) -> Result<BackupCheck, Failure> {
        let check = |_, target: Opened| async move {
            let check = self.verify(name, target.clone(), Depth::All).await?;
            let cluster = self.cluster_id();
            let catalog = target.read_catalog().await?;
            if catalog.unreadable.is_empty() && catalog.backups.iter().all(|(_, summary)| summary.cluster != cluster) {
                let error = "the target has no backups of this cluster".to_owned();
                self.report(name, Progress::Ended(Some(error))).await?;
            }
            if check.damage.is_empty() {
                self.remove(&target, Vec::new(), true).await?;
            }
            Ok(check)
        };
        self.with_lock(name, check).await
    }

    pub(super) async fn delete(&self, name: &str, start: &str) -> Result<String, Failure> {
        let delete = |_, target: Opened| async move {
            let id = target.read_catalog().await?.complete_id(start)?.clone();
            self.remove(&target, vec![id.clone()], true).await?;
            Ok(id)
        };
        self.with_lock(name, delete).await
    }
}

/// Checks all backups of a target. Blocks.
pub(crate) fn verify_all(target: &Target, depth: Depth, repairs: bool) -> Result<BackupCheck, CopyError> {
    let catalog = Catalog::parse(target.list_backups()?);
    let mut findings = Findings::default();
    target.verify(None, &catalog.backups.iter().map(|(id, _)| id.clone()).collect(), depth, repairs, &mut findings)?;
    for (group, snapshots) in catalog.list_points(&[]) {
        target.verify(Some(group), &snapshots, depth, repairs, &mut findings)?;
    }
    // The backups that lack each thing, newest first.
    let mut lacking: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut note = |what: String, id: &str| lacking.entry(what).or_default().push(shorten_id(id).to_owned());
    for (id, summary) in catalog.backups.iter().rev() {
        for part in summary.parts.iter().filter(|part| findings.incomplete.contains(&part.snapshot)) {
            note(listed(describe_part(part).volumes), id);
        }
        if findings.incomplete.contains(id) {
            note("the stacks or images".to_owned(), id);
        }
    }
    let incomplete =
        lacking.iter().map(|(what, ids)| format!("parts of {what} are missing in backup {}", ids.join(", ")));
    let unreadable = catalog.unreadable.iter().map(|id| format!("backup {} cannot be read", shorten_id(id)));
    let damaged = findings.damaged.iter().map(|path| format!("{} had the wrong content", path.display()));
    Ok(BackupCheck {
        backups: catalog.backups.len() + catalog.unreadable.len(),
        read_bytes: findings.read_bytes,
        stored_bytes: findings.stored_bytes,
        damage: incomplete.chain(unreadable).chain(damaged).collect(),
    })
}

pub(crate) fn describe_part(part: &Part) -> BackupData {
    BackupData {
        volumes: part.roots.keys().map(ToString::to_string).collect(),
        at_ms: part.at.0,
        bytes: part.bytes,
        repository: format!("groups/{}", part.group),
        snapshot: part.snapshot.clone(),
        node: None,
    }
}

pub(crate) fn describe_backup(id: &str, summary: &Summary) -> BackupRow {
    BackupRow {
        id: id.to_owned(),
        at_ms: Some(summary.at.0),
        cluster: summary.cluster.clone(),
        stacks: summary.stacks.iter().map(ToString::to_string).collect(),
        data: summary.parts.iter().map(describe_part).collect(),
        faults: summary.faults.clone(),
        left_out: summary.left_out.clone(),
    }
}
