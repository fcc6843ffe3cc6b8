//! The routes about the updates of a stack and their rollback.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dunlin_api::{
    ListUpdates, PreviewRollback, RollbackBody, RollbackPreview, RollbackStatus, StartRollback, UpdatePoints,
    UpdateRow, WrittenBody,
};
use dunlin_core::Node;
use dunlin_core::contract::{AccessRejection, Rejection, Request, StackRejection, StackRollback};
use dunlin_core::requests::access::{check_rollback, check_visible};
use dunlin_core::requests::rollback::{self, Preview, Reversal, choose_points, choose_update};
use dunlin_core::text::listed;
use dunlin_core::view::View;
use dunlin_gossip::model::{
    Grant, GroupId, Point, PointId, PointState, RollbackState, StackName, StackUpdate, UpdateId, VolumeName,
};

use super::context::{Context, write_timeout};
use super::copies::{copier, list_all_points};
use super::definitions::describe_reversal;
use super::lookup::stack_name;
use super::router::{ApiCall, Router};

/// How long a rollback waits for a point that may still be being saved, and the pause between two looks.
const SAVE_PATIENCE: Duration = Duration::from_secs(20);
const SAVE_POLL: Duration = Duration::from_secs(1);

type ChosenPoints = BTreeMap<VolumeName, (PointId, Point)>;

pub(super) fn add_routes(router: &mut Router) {
    router.add(list);
    router.add(preview);
    router.add(start);
}

fn describe(id: UpdateId, update: &StackUpdate) -> UpdateRow {
    let summary = match &update.rollback {
        Some(rollback) => format!("rollback of {}", rollback.target),
        None if update.images.is_empty() => "no new image".to_owned(),
        None => listed(update.images.iter().map(|(service, image)| format!("{service} to {image}")).collect()),
    };
    // A rollback saves its points in its restores.
    let is_restoring = update.rollback.as_ref().is_some_and(|rollback| rollback.state == RollbackState::Running);
    let points = match update.points.iter().flat_map(BTreeMap::values).min() {
        _ if update.find_miss().is_some() => UpdatePoints::Missed,
        _ if update.is_open() => UpdatePoints::Awaited,
        Some(PointState::Kept) if !is_restoring => UpdatePoints::Kept,
        Some(_) => UpdatePoints::Saving,
        None => UpdatePoints::Unneeded,
    };
    let (state, error) = match update.rollback.as_ref().map(|rollback| &rollback.state) {
        Some(RollbackState::Running) => (Some(RollbackStatus::Running), None),
        Some(RollbackState::Failed(why)) => (Some(RollbackStatus::Failed), Some(why.clone())),
        Some(RollbackState::Done) => (Some(RollbackStatus::Done), None),
        None => (None, None),
    };
    let at_ms = update.ordered.wall().0;
    UpdateRow {
        id: id.to_string(),
        at_ms,
        summary,
        points: points.to_string(),
        point_error: update.find_miss().map(str::to_owned),
        rollback: state.map(|state| state.to_string()),
        error,
        failing_since: update.failing_since.map(|id| id.to_string()),
    }
}

/// The update that a point precedes, if the user may see its stack.
pub(super) fn find_preceded(view: &View, grant: &Grant, group: GroupId, point: &Point) -> Option<UpdateRow> {
    let wanted = point.precedes_update.or_else(|| rollback::find_replacing_rollback(view, point))?;
    let (_, id, update) = view.updates().find(|(stack, id, _)| *id == wanted && grant.covers(stack.as_str()))?;
    matches!(update.points.as_ref()?.get(&group)?, PointState::Saving(_) | PointState::Kept)
        .then(|| describe(id, update))
}

fn list_rows(view: &View, stack: &StackName) -> Vec<UpdateRow> {
    let last_write = view.stacks().get(stack).and_then(|(_, manifest)| manifest.services.values().max());
    let mut rows = Vec::new();
    for (id, update) in view.updates_of(stack) {
        let mut row = describe(id, update);
        // The end of a rollback may arrive before the services that it starts.
        if row.error.is_none() && (last_write == Some(&update.ordered) || !view.is_whole(stack)) {
            row.rollback = row.rollback.map(|_| RollbackStatus::Running.to_string());
        }
        rows.push(row);
    }
    rows
}

async fn list(call: ApiCall<ListUpdates>) -> Result<Vec<UpdateRow>, Rejection> {
    let stack = stack_name(&call.params.stack)?;
    check_visible(&call.by.grant, &stack)?;
    call.context.handle.read(move |node| list_rows(node.view(), &stack)).await
}

async fn find_points(
    context: &Context,
    grant: &Grant,
    stack: &StackName,
    update: UpdateId,
) -> Result<ChosenPoints, Rejection> {
    let began = Instant::now();
    loop {
        let points = list_all_points(context).await?;
        let stack = stack.clone();
        match context.handle.read(move |node| choose_points(node.view(), &stack, update, points)).await? {
            Err(StackRejection::PointNotFound { .. } | StackRejection::PointOutOfReach { .. })
                if began.elapsed() < SAVE_PATIENCE => {}
            Err(StackRejection::TakesOtherData { other, .. } | StackRejection::OtherWriterUpdated { other, .. })
                if !grant.covers(other.as_str()) =>
            {
                return Err(AccessRejection::OtherStack { what: "a part of this data".to_owned() }.into());
            }
            result => return Ok(result?),
        }
        tokio::time::sleep(SAVE_POLL).await;
    }
}

/// Finds the update and the points that a request means.
async fn resolve(
    context: &Context,
    grant: &Grant,
    stack: &str,
    start: Option<String>,
    with_data: bool,
) -> Result<(StackRollback, ChosenPoints), Rejection> {
    let stack = stack_name(stack)?;
    check_visible(grant, &stack)?;
    let named = stack.clone();
    let update =
        context.handle.read(move |node| choose_update(node.view(), &named, start.as_deref(), with_data)).await??;
    let points = if with_data { find_points(context, grant, &stack, update).await? } else { ChosenPoints::new() };
    let sources = points.iter().map(|(root, (source, _))| (root.clone(), source.clone())).collect();
    Ok((StackRollback { stack, update, sources }, points))
}

async fn preview(call: ApiCall<PreviewRollback>) -> Result<RollbackPreview, Rejection> {
    let PreviewRollback { stack, update, with_data } = &call.params;
    let grant = call.by.grant.clone();
    let (asked, points) = resolve(&call.context, &grant, stack, update.clone(), *with_data).await?;
    let read = move |node: &Node| -> Result<RollbackPreview, Rejection> {
        check_rollback(node.view(), &grant, &asked)?;
        let Preview { images, reversals, stopped, other_stacks, mut warnings } = rollback::preview(node, &asked)?;
        for (root, _) in points.iter().filter(|(_, (_, point))| point.is_suspect) {
            warnings.push(format!("a later check found the copy of {root} wrong, so its point may be wrong too"));
        }
        Ok(RollbackPreview {
            update: describe(asked.update, rollback::find_update(node.view(), &asked.stack, asked.update)?),
            images,
            changed: reversals.iter().filter_map(|reversal| describe_reversal(node, reversal)).collect(),
            notes: reversals.iter().flat_map(Reversal::notes).collect(),
            stopped,
            data: points.iter().map(|(root, (_, point))| (root.to_string(), point.at.0)).collect(),
            other_stacks: other_stacks.into_iter().collect(),
            warnings,
        })
    };
    call.context.handle.read(read).await?
}

async fn start(mut call: ApiCall<StartRollback>) -> Result<WrittenBody, Rejection> {
    let RollbackBody { stack, update, with_data, ack, timeout_ms } = call.read_body().await?;
    let (rollback, _) = resolve(&call.context, &call.by.grant, &stack, Some(update), with_data).await?;

    // The answers of the homes name paths and containers.
    let grant = call.by.grant.clone();
    let asked = rollback.clone();
    call.context.handle.read(move |node| check_rollback(node.view(), &grant, &asked)).await??;
    copier(&call.context).await?.check_homes(rollback.clone()).await?;

    call.submit(Request::RollBack { rollback, ack, timeout: write_timeout(timeout_ms) }).await
}
