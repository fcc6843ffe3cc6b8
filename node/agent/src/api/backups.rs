//! The routes about backups.

use std::iter::once;
use std::path::Path;

use dunlin_api::{
    AddBackupTarget, AddLimitedBackupTarget, AddedBackupTarget, BackupCheck, BackupData, BackupLocation, BackupRestore,
    BackupRow, BackupRun, BackupTargetBody, BackupTransfer, CheckBackups, DeleteBackup, ListBackupTargets,
    ListBackupTransfers, ListBackups, MakeBackup, RemoveBackupTarget, RestoreBackup, RestoreBackupBody, WrittenBody,
};
use dunlin_core::contract::edits::BackupEdit;
use dunlin_core::contract::{AgentRejection, BackupRejection, Rejection, Request};
use dunlin_core::data::backup::edits::{check_target, find_target};
use dunlin_core::data::backup::schedule::{choose_coordinator, read_status};
use dunlin_core::data::backup::summary::Scope;
use dunlin_core::data::sharing::{RestoreScope, choose_restored};
use dunlin_core::dates::zone;
use dunlin_core::jobs::cron;
use dunlin_core::query;
use dunlin_data::Depth;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{BackupTarget, PointId, Retention, VolumeName, ZoneName};
use dunlin_gossip::time::Wall;
use dunlin_host::clock;
use serde::de::DeserializeOwned;

use super::caller::Caller;
use super::context::Context;
use super::lookup;
use super::router::{ApiCall, Router};
use super::volumes::volume_name;
use crate::data::backup::peers::{Job, Task};
use crate::data::backup::restore::Restorer;
use crate::data::backup::run::{describe_backup, describe_part, verify_all};
use crate::data::backup::{Access, Backups, Failure, to_request};
use crate::data::copies::history::PointSource;
use crate::run::Agent;

/// 1 Mbit/s. At a lower rate, the requests that share it would time out.
const MIN_UPLOAD_LIMIT: u64 = 125_000;
const DEFAULT_SCHEDULE: &str = "0 3 * * *";
const DEFAULT_RETENTION: Retention = Retention { last: 3, hourly: 0, daily: 7, weekly: 4, monthly: 6 };

pub(super) fn add_routes(router: &mut Router) {
    router.add_listing::<ListBackupTargets>(|node| query::backup_targets(node, clock::wall()));
    router.add(add);
    router.add(add_limited);
    router.add(remove);
    router.add(list);
    router.add(list_transfers);
    router.add(make);
    router.add(delete);
    router.add(check);
    router.add(restore);
}

async fn resolve(context: &Context, mut asked: BackupLocation) -> Result<(Backups, Access), Rejection> {
    let node = match asked.node.take() {
        Some(node) => Some(context.find_node(node).await?.node),
        None => None,
    };
    let resolve = move |agent: &mut Agent| match agent.node.has_come_up() {
        true => Ok((agent.backups(), agent.resolve_backup_target(asked, node)?)),
        false => Err(AgentRejection::Starting.into()),
    };
    context.agent.run(resolve).await?
}

/// The name and the record of a target, after all checks that need no request to it.
fn build_target(
    agent: &Agent,
    access: &Access,
    body: BackupTargetBody,
    upload_limit: Option<u64>,
) -> Result<(String, BackupTarget), Rejection> {
    let view = agent.node.view();
    let before = access.name.as_ref().and_then(|name| view.backup_targets().get(name));
    let calendar = match (body.schedule, before) {
        (None, Some(before)) => before.calendar,
        (text, _) => cron::parse(text.as_deref().unwrap_or(DEFAULT_SCHEDULE))
            .map_err(|error| BackupRejection::InvalidSchedule { what: error.what, remedy: error.remedy })?,
    };
    let zone = match body.timezone {
        None => before.map_or(ZoneName::UTC, |before| before.zone),
        Some(text) => zone(&text).ok_or_else(|| BackupRejection::InvalidSchedule {
            what: format!("there is no time zone {text:.60}"),
            remedy: "write it as Europe/Oslo".to_owned(),
        })?,
    };
    let kept = before.map_or(DEFAULT_RETENTION, |before| before.keep);
    let keep = Retention {
        last: body.keep_last.unwrap_or(kept.last),
        hourly: body.keep_hourly.unwrap_or(kept.hourly),
        daily: body.keep_daily.unwrap_or(kept.daily),
        weekly: body.keep_weekly.unwrap_or(kept.weekly),
        monthly: body.keep_monthly.unwrap_or(kept.monthly),
    };
    let upload_limit = upload_limit.or_else(|| before.map(|before| before.upload_limit)).unwrap_or(0);
    if (1..MIN_UPLOAD_LIMIT).contains(&upload_limit) {
        return Err(Failure("the lowest limit of uploads is 1 Mbit/s".to_owned()).into());
    }
    let kind = if access.node.is_some() { "folder" } else { "s3" };
    let name = body.name.or_else(|| access.name.clone()).unwrap_or_else(|| kind.to_owned());
    let location = access.location.clone();
    let secrets = access.seal(&agent.keyring)?;
    let target =
        BackupTarget { since: clock::wall(), location, node: access.node, calendar, zone, keep, secrets, upload_limit };
    check_target(view, &name, &target)?;
    Ok((name, target))
}

async fn add(mut call: ApiCall<AddBackupTarget>) -> Result<AddedBackupTarget, Rejection> {
    let body = call.read_body().await?;
    set_target(&call.context, &call.by, body, None).await
}

async fn add_limited(mut call: ApiCall<AddLimitedBackupTarget>) -> Result<AddedBackupTarget, Rejection> {
    let body = call.read_body().await?;
    set_target(&call.context, &call.by, body.settings, Some(body.upload_limit)).await
}

async fn set_target(
    context: &Context,
    by: &Caller,
    body: BackupTargetBody,
    upload_limit: Option<u64>,
) -> Result<AddedBackupTarget, Rejection> {
    let (backups, mut access) = resolve(context, body.location.clone()).await?;
    let has_key = body.location.key.is_some() || access.name.is_some();
    // A name only changes the settings. Another key would replace the stored one, which the earlier disk still needs.
    let allows_new_disk = body.location.target.trim().starts_with('/') && body.location.key.is_none();
    let checked = access.clone();
    let (name, mut target) =
        context.agent.run(move |agent| build_target(agent, &checked, body, upload_limit)).await??;
    let mut key = backups.prepare(&mut access, allows_new_disk).await?;
    target.secrets = context.agent.run(move |agent| access.seal(&agent.keyring)).await??;
    let mut written = context.submit(by, to_request(BackupEdit::SetTarget(name.clone(), target))).await?;
    if key.take_if(|_| has_key).is_some() {
        written.warnings.push("the target had no backups; if it should have, check its path and its disk".to_owned());
    }
    // The answer must carry the key whatever happens now.
    let rows = context.handle.read(|node| query::backup_targets(node, clock::wall())).await.unwrap_or_default();
    Ok(AddedBackupTarget { target: rows.into_iter().find(|row| row.name == name).unwrap_or_default(), key, written })
}

async fn remove(call: ApiCall<RemoveBackupTarget>) -> Result<WrittenBody, Rejection> {
    call.submit(to_request(BackupEdit::RemoveTarget(call.params.id.clone()))).await
}

async fn list(mut call: ApiCall<ListBackups>) -> Result<Vec<BackupRow>, Rejection> {
    let asked = call.read_body().await?;
    let (backups, access) = resolve(&call.context, asked).await?;
    let catalog = backups.open(&access).await?.read_catalog().await?;
    let unreadable = catalog.unreadable.into_iter().map(|id| BackupRow { id, ..BackupRow::default() });
    Ok(unreadable.chain(catalog.backups.iter().map(|(id, summary)| describe_backup(id, summary))).collect())
}

async fn list_transfers(call: ApiCall<ListBackupTransfers>) -> Result<Vec<BackupTransfer>, Rejection> {
    let backups = call.context.agent.run(|agent| agent.backups()).await?;
    backups.gather_transfers().await
}

async fn ask_coordinator<T: DeserializeOwned>(context: &Context, name: String, task: Task) -> Result<T, Rejection> {
    let job = Job::Coordinate(name.clone(), task);
    let find = move |agent: &mut Agent| {
        let view = agent.node.view();
        let status = read_status(agent.node.gossip().state(), &name, clock::wall());
        find_target(view, &name).map(|target| (agent.backups(), choose_coordinator(view, target, &status)))
    };
    let (backups, node) = context.agent.run(find).await??;
    Ok(backups.ask(node, job).await?)
}

async fn make(call: ApiCall<MakeBackup>) -> Result<BackupRun, Rejection> {
    ask_coordinator(&call.context, call.params.id, Task::BackUp).await
}

async fn delete(call: ApiCall<DeleteBackup>) -> Result<String, Rejection> {
    ask_coordinator(&call.context, call.params.id, Task::Delete(call.params.backup.unwrap_or_default())).await
}

/// A target that the cluster does not write to is only read.
async fn check(mut call: ApiCall<CheckBackups>) -> Result<BackupCheck, Rejection> {
    let asked = call.read_body().await?;
    let (backups, access) = resolve(&call.context, asked).await?;
    let target = backups.open(&access).await?;
    match access.name {
        Some(name) => ask_coordinator(&call.context, name, Task::Check).await,
        None => Ok(target.run(|target| verify_all(target, Depth::All, false)).await?),
    }
}

async fn restore(mut call: ApiCall<RestoreBackup>) -> Result<BackupRestore, Rejection> {
    let body = call.read_body().await?;
    let context = &call.context;
    let scope = match (&body.volume, &body.stack) {
        (Some(volume), None) => Scope::Volume(volume_name(volume)),
        _ if body.volume.is_some() || body.to.is_some() || body.with_group => {
            return Err(BackupRejection::InvalidScope.into());
        }
        (_, Some(stack)) => Scope::Stack(lookup::stack_name(stack)?),
        (_, None) => Scope::All,
    };
    let (backups, access) = resolve(context, body.location.clone()).await?;
    let target = backups.open(&access).await?;
    let catalog = target.read_catalog().await?;
    let cluster = backups.cluster_id();
    let (id, summary) = catalog.choose(&cluster, &scope, body.backup.as_deref(), body.until_ms.map(Wall))?.clone();
    let restorer = Restorer { backups, by: call.by.name.clone(), access, target, id, summary };
    let mut node = None;
    if let Scope::Volume(volume) = scope.clone() {
        let home = context.handle.read(move |node| node.view().volumes().get(&volume).map(|home| home.node)).await?;
        node = if body.to.is_some() { Some(context.me) } else { home };
    }
    let mut report = match (scope, node) {
        (Scope::Volume(volume), Some(node)) => restore_volume(context, &call.by, restorer, volume, node, body).await?,
        (Scope::Volume(_), None) if body.with_group => return Err(BackupRejection::InvalidScope.into()),
        // The restore goes on if its client is gone.
        (scope, _) => {
            let task = tokio::spawn(restorer.restore(scope, body.nodes, body.dry_run));
            task.await.map_err(|_| AgentRejection::Stopping)??
        }
    };
    if report.backup.cluster != cluster {
        report.notes.insert(0, format!("another cluster has made this backup; this one is {cluster:.8}"));
    }
    report
        .notes
        .extend(catalog.unreadable.iter().map(|id| format!("backup {id:.8} is damaged, and may be a later one")));
    Ok(report)
}

/// Writes a volume to a folder of this node, or orders its home to replace it.
async fn restore_volume(
    context: &Context,
    by: &Caller,
    restorer: Restorer,
    volume: VolumeName,
    node: NodeId,
    body: RestoreBackupBody,
) -> Result<BackupRestore, Rejection> {
    let Restorer { backups, access, target, id, summary, .. } = restorer;
    let part = summary.find_part(&volume).ok_or(BackupRejection::InvalidScope)?;
    let named = volume.clone();
    let others = part.roots.clone().into_keys();
    let with_partners = move |it: &dunlin_core::Node| {
        once(named.clone()).chain(others.filter(|root| it.view().are_paired(root, &named))).collect()
    };
    let mut roots: Vec<VolumeName> = context.handle.read(with_partners).await?;
    if body.with_group && body.to.is_none() {
        let all = part.roots.clone().into_keys();
        let is_beside = move |it: &dunlin_core::Node| {
            all.filter(|root| it.view().volumes().get(root).is_some_and(|home| home.node == node)).collect()
        };
        roots = context.handle.read(is_beside).await?;
    }
    let mut warnings = Vec::new();
    if body.to.is_none() {
        let named = volume.clone();
        RestoreScope { roots, warnings } =
            context.handle.read(move |it| choose_restored(it.view(), &named, &roots)).await??;
    }
    let volumes = roots.iter().map(ToString::to_string).collect();
    let data = vec![BackupData { volumes, node: context.handle.names(vec![node]).await?.pop(), ..describe_part(part) }];
    let mut report = BackupRestore { backup: describe_backup(&id, &summary), data, ..BackupRestore::default() };
    if let Some(path) = body.to {
        if !body.dry_run {
            let source = PointSource::Backup(target, part.group, part.snapshot.clone());
            let all_roots: Vec<VolumeName> = part.roots.keys().cloned().collect();
            backups
                .copier
                .export_with_journals(source, &all_roots, volume, Path::new(&path))
                .await
                .map_err(Failure::from)?;
        }
        return Ok(report);
    }
    if !context.handle.read(move |it| it.view().is_up(node)).await? {
        let node = context.handle.names(vec![node]).await?.concat();
        return Err(BackupRejection::HomeIsDown { volume: volume.to_string(), node }.into());
    }
    let name = access.name.ok_or(BackupRejection::NotAdded)?;
    report.notes.push("its services stop for a moment, and the present data becomes a point of history".to_owned());
    if part.roots.len() > roots.len() && !body.with_group {
        report.notes.push("other data stays as it is; --with-group also restores the rest of its stack".to_owned());
    }
    report.notes.extend(warnings);
    if !body.dry_run {
        let point = PointId { node, group: part.group, id: part.snapshot.clone(), target: Some(name) };
        report.order = Some(context.submit(by, Request::RestoreData { volume, point, roots }).await?);
    }
    Ok(report)
}
