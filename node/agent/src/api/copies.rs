//! The routes about second copies of data and their history. The nodes that hold them have the figures.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use dunlin_api::{
    CheckCopy, Checked, CopyFigures, DeletePoints, History, ListCopies, ListHistory, PointCause, PointRow, Promoted,
    ReadPointFiles, Role, SavePoint, SetProtection, StartPromotion, StartRestore, VolumeRow, WrittenBody,
};
use dunlin_core::contract::{
    AccessRejection, MoveFailure, ProblemReason, Promotion, Rejection, Request, VolumeRejection,
};
use dunlin_core::data::copies::verdict::should_undo_deletion;
use dunlin_core::data::sharing::choose_restored;
use dunlin_core::query::CopyStatus;
use dunlin_core::requests::copies::{SurveyedCopy, choose_copy};
use dunlin_core::{Node, query};
use dunlin_data::{Point, PointKind};
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{GroupId, PointId, VolumeName};
use dunlin_gossip::time::{Wall, millis};
use dunlin_host::clock;
use futures_util::{StreamExt as _, stream};

use super::answer::{Answer, stream_answer};
use super::context::Context;
use super::filter::RowFilter;
use super::router::{ApiCall, Router};
use super::volumes::{check_ownership, volume_name};
use crate::data::copies::Copier;
use crate::data::copies::history::{HeldCopy, HistoryChange, PointSource, covers};
use crate::data::copies::peers::{CHANGE_HISTORY, CHECK, COPIES};
use crate::run::read::name;

/// How many nodes are asked concurrently.
const CONCURRENCY: usize = 64;
/// How long `volume ls` tells of a mass deletion: a day.
const DELETION_NOTE_MS: u64 = 86_400_000;

pub(super) fn add_routes(router: &mut Router) {
    router.add(list);
    router.add(protect);
    router.add(promote);
    router.add(check);
    router.add(list_history);
    router.add(save_point);
    router.add(delete_points);
    router.add(restore);
    router.add_raw(read_point_files);
}

/// A copy, and the node that holds it.
struct Held {
    node: NodeId,
    name: String,
    copy: HeldCopy,
}

impl Held {
    fn identify(&self, point: &Point) -> PointId {
        PointId { node: self.node, group: self.copy.group, id: point.id.clone(), target: None }
    }

    fn describe(&self, point: &Point) -> PointRow {
        let kind = match point.kind {
            PointKind::Hourly if point.precedes_deletion => PointCause::BeforeDeletion,
            PointKind::Hourly if point.precedes_boot => PointCause::BeforeBoot,
            PointKind::Hourly => PointCause::Hourly,
            PointKind::Last => PointCause::Saved,
            PointKind::SetAside if self.copy.before_damage.contains(&point.id) => PointCause::BeforeDamage,
            PointKind::SetAside => PointCause::SetAside,
        };
        PointRow {
            id: point.id.clone(),
            at_ms: point.at.0,
            kind: kind.to_string(),
            suspect: point.is_suspect,
            node: self.name.clone(),
            volumes: point.volumes.iter().map(ToString::to_string).collect(),
            bytes: point.bytes,
            folder: self.copy.history.display().to_string(),
            update: None,
            restores: None,
        }
    }

    /// The note on a recent mass deletion, for the first root of its group.
    fn describe_deletion(&self, volume: &VolumeName) -> Option<String> {
        let point = self.copy.points.iter().rfind(|point| point.precedes_deletion)?;
        if self.age_ms(point.saved_at) > DELETION_NOTE_MS || point.volumes.first() != Some(volume) {
            return None;
        }
        Some(format!("much of its group was deleted; `dunlin volume history {volume}` has the state from before"))
    }

    /// The note on a copy whose cuts need a freeze.
    fn describe_freezes(&self) -> Option<String> {
        let cause = self.copy.freeze_cause.as_ref()?;
        Some(format!("copying it freezes {cause}; a freeze can end a read or a write early, as a signal does"))
    }

    fn into_surveyed(self) -> SurveyedCopy {
        let age = Duration::from_millis(self.age_ms(self.copy.at));
        let HeldCopy { group, roots, number, is_half_deleted, .. } = self.copy;
        SurveyedCopy { node: self.node, group, roots, number, age, is_half_deleted }
    }

    const fn age_ms(&self, at: Wall) -> u64 {
        self.copy.now.0.saturating_sub(at.0)
    }

    async fn change(&self, context: &Context, change: HistoryChange) -> Result<Vec<PointRow>, String> {
        let points = match self.node == context.me {
            true => copier(context).await.map_err(|it| it.to_string())?.change_history(self.copy.group, change).await,
            false => CHANGE_HISTORY
                .ask(&context.net, self.node, &(self.copy.group, change))
                .await
                .map_err(|it| it.to_string())?,
        };
        let points = points.map_err(|failure| format!("{}: {failure}", self.name))?;
        Ok(points.iter().map(|point| self.describe(point)).collect())
    }
}

pub(super) async fn copier(context: &Context) -> Result<Copier, Rejection> {
    context.agent.run(|agent| agent.copier()).await
}

/// The copies of a volume on all nodes, or else all copies on the standbys. Also returns the nodes that do not answer.
async fn survey(context: &Context, volume: Option<&VolumeName>) -> Result<(Vec<Held>, Vec<String>), Rejection> {
    survey_nodes(context, volume, volume.is_some()).await
}

/// The points of all nodes that answer.
pub(super) async fn list_all_points(context: &Context) -> Result<Vec<(PointId, Point)>, Rejection> {
    let (held, _) = survey_nodes(context, None, true).await?;
    Ok(held.iter().flat_map(|it| it.copy.points.iter().map(|point| (it.identify(point), point.clone()))).collect())
}

async fn survey_nodes(
    context: &Context,
    volume: Option<&VolumeName>,
    asks_all: bool,
) -> Result<(Vec<Held>, Vec<String>), Rejection> {
    let nodes = context.handle.read(move |node| {
        let view = node.view();
        let standbys: BTreeSet<NodeId> = view.data_groups().values().filter_map(|group| group.standby).collect();
        let members = node.gossip().members().map(|(id, _)| id).chain([view.me()]).collect::<BTreeSet<_>>();
        let asked =
            members.into_iter().filter(|id| node.gossip().roster().admits(*id) && (asks_all || standbys.contains(id)));
        asked.map(|id| (id, name(node, id), view.is_up(id))).collect::<Vec<_>>()
    });
    let own = &copier(context).await?;
    let ask = |(node, name, is_up): (NodeId, String, bool)| async move {
        let copies = match (node == context.me, is_up) {
            (true, _) => Some(own.describe_copies(volume.cloned()).await),
            (false, true) => COPIES.ask(&context.net, node, &volume.cloned()).await.ok(),
            (false, false) => None,
        };
        (node, name, copies)
    };
    let answers: Vec<_> = stream::iter(nodes.await?).map(ask).buffer_unordered(CONCURRENCY).collect().await;
    let mut held = Vec::new();
    let mut silent = Vec::new();
    for (node, name, copies) in answers {
        match copies {
            Some(copies) => held.extend(copies.into_iter().map(|copy| Held { node, name: name.clone(), copy })),
            None => silent.push(name),
        }
    }
    silent.sort();
    Ok((held, silent))
}

/// The rows of all volumes, with the figures of their standbys.
pub(super) async fn list_with_figures(context: &Context) -> Result<Vec<VolumeRow>, Rejection> {
    list_with_missing_tails(context).await.map(|(rows, _)| rows)
}

/// The rows with their figures, and the reason for each volume that should have a tail and has none.
pub(super) async fn list_with_missing_tails(
    context: &Context,
) -> Result<(Vec<VolumeRow>, BTreeMap<String, String>), Rejection> {
    let (held, _) = survey(context, None).await?;
    let complete = move |node: &Node| {
        let view = node.view();
        let mut rows = query::volumes(node);
        let mut missing_tails = BTreeMap::new();
        for row in &mut rows {
            let volume = VolumeName(row.volume.clone());
            let Some((id, group)) = view.group_of(&volume) else { continue };
            let is_copy = |it: &&Held| {
                let current = it.copy.roots.iter().filter(|(root, since)| group.members.get(*root) == Some(*since));
                it.copy.group == id && group.standby == Some(it.node) && covers(current.map(|(root, _)| root), &volume)
            };
            row.notes.extend(held.iter().find(is_copy).and_then(|it| it.describe_deletion(&volume)));
            row.notes.extend(held.iter().find(is_copy).and_then(Held::describe_freezes));
            if view.wants_failover(group)
                && let Some(why) = held.iter().find(is_copy).and_then(|it| it.copy.tail_obstacle.as_deref())
            {
                row.notes.push(format!("a takeover would lose its last seconds of writes, because {why}"));
                missing_tails.insert(row.volume.clone(), why.to_owned());
            }
            // A standby whose clock has gone back does not know the age of its copy.
            row.copy = held.iter().find(is_copy).filter(|it| it.copy.at <= it.copy.now).map(|it| CopyFigures {
                behind_ms: it.age_ms(it.copy.at),
                checked_ago_ms: it.age_ms(it.copy.checked_at),
                history_ms: it.copy.points.first().map(|point| it.age_ms(point.at)),
                bytes: it.copy.bytes,
            });
            let is_fed = row.copy_state() == Some(CopyStatus::Current) && row.state() == Some(MemberState::Alive);
            row.idle = is_fed && held.iter().find(is_copy).is_some_and(|it| it.copy.is_idle);
        }
        (rows, missing_tails)
    };
    context.handle.read(complete).await
}

async fn list(call: ApiCall<ListCopies>) -> Result<Vec<VolumeRow>, Rejection> {
    list_with_figures(&call.context).await
}

async fn protect(mut call: ApiCall<SetProtection>) -> Result<WrittenBody, Rejection> {
    let body = call.read_body().await?;
    let mut standbys = Vec::new();
    if let Some(names) = &body.standby {
        for name in names.split(',') {
            standbys.push(call.context.find_node(name.to_owned()).await?.node);
        }
    }

    let volume = body.volume.as_deref().map(volume_name);
    let request = if standbys.len() > 1 {
        Request::ProtectOnAny { volume, level: body.level, standbys }
    } else {
        Request::Protect { volume, level: body.level, standby: standbys.pop() }
    };
    call.submit(request).await
}

async fn promote(mut call: ApiCall<StartPromotion>) -> Result<Promoted, Rejection> {
    let body = call.read_body().await?;
    let volume = volume_name(&body.volume);
    let (held, _) = survey(&call.context, Some(&volume)).await?;
    let named = volume.clone();
    let copies = held.into_iter().map(Held::into_surveyed).collect();
    let found = call.context.handle.read(move |node| {
        let newest = choose_copy(node.view(), &node.voters().voters, &named, copies, body.force)?;
        let home = node.view().volumes().get(&named).ok_or(VolumeRejection::NoSuchVolume { volume: named })?;
        let from = home.name.as_ref().map_or_else(|| name(node, home.node), ToString::to_string);
        let to = name(node, newest.node);
        let mut problems = query::problems(node, clock::wall()).into_iter();
        let down = problems.find(|row| row.has_reason(ProblemReason::NodeDown) && row.subject == from);
        let undoes_deletion = newest.is_half_deleted && should_undo_deletion(node.view(), newest.group);
        Ok::<_, Rejection>((newest, from, to, down, undoes_deletion))
    });
    let (newest, from, to, down, undoes_deletion) = found.await??;

    let down_for_ms = down.and_then(|row| row.since_ms).map(|since| clock::wall().0.saturating_sub(since));
    let without = body.without.iter().map(|name| volume_name(name)).collect();
    let promotion = Promotion { volume, to: newest.node, group: newest.group, held: newest.roots, without };
    let mut written = call.submit(Request::Promote(promotion)).await?;
    if undoes_deletion {
        written.notes.push(format!("files were being deleted on {from}, so the data returns to just before that"));
    }
    Ok(Promoted { written, from, to, behind_ms: millis(newest.age), down_for_ms })
}

/// A volume's group, with its home, its standby and its members.
async fn find_group(
    context: &Context,
    volume: &VolumeName,
) -> Result<(GroupId, NodeId, NodeId, Vec<String>), Rejection> {
    let volume = volume.clone();
    let find = move |node: &Node| {
        if !node.view().volumes().contains_key(&volume) {
            return Err(VolumeRejection::NoSuchVolume { volume });
        }
        let found = node.view().group_of(&volume).and_then(|(id, group)| {
            Some((id, group.home, group.standby?, group.members.keys().map(ToString::to_string).collect()))
        });
        found.ok_or_else(|| VolumeRejection::CopyUnavailable { volume, why: "it has no standby".to_owned() })
    };
    Ok(context.handle.read(find).await??)
}

async fn check(call: ApiCall<CheckCopy>) -> Result<Checked, Rejection> {
    let context = &call.context;
    let volume = volume_name(&call.params.id);
    let (group, home, standby, volumes) = find_group(context, &volume).await?;
    let result = match home == context.me {
        true => copier(context).await?.check(group).await,
        false => CHECK
            .ask(&context.net, home, &group)
            .await
            .unwrap_or_else(|error| Err(MoveFailure::Transient(error.to_string()))),
    };
    let difference = result.map_err(|failure| VolumeRejection::CopyUnavailable { volume, why: failure.to_string() })?;
    let standby = context.handle.read(move |node| name(node, standby)).await?;
    Ok(Checked { volumes, standby, difference })
}

async fn list_history(call: ApiCall<ListHistory>) -> Result<History, Rejection> {
    let volume = volume_name(&call.params.id);
    if !RowFilter::read(&call.context.handle, &call.by.grant).await?.has_volume(&volume.0) {
        return Err(AccessRejection::OtherStack { what: volume.describe() }.into());
    }
    let (held, silent) = survey(&call.context, Some(&volume)).await?;
    let grant = call.by.grant.clone();
    let describe = move |node: &Node| {
        let mut rows = Vec::new();
        // Most points have the same roots.
        let mut scopes = BTreeMap::new();
        for (it, point) in held.iter().flat_map(|it| it.copy.points.iter().map(move |point| (it, point))) {
            let update = super::updates::find_preceded(node.view(), &grant, it.copy.group, point);
            let scope = scopes
                .entry(&point.volumes)
                .or_insert_with(|| choose_restored(node.view(), &volume, &point.volumes).unwrap_or_default());
            let restores = Some(scope.roots.iter().map(ToString::to_string).collect());
            rows.push(PointRow { update, restores, ..it.describe(point) });
        }
        rows
    };
    let mut points = call.context.handle.read(describe).await?;
    points.sort_by_key(|point| point.at_ms);
    Ok(History { points, silent })
}

async fn save_point(call: ApiCall<SavePoint>) -> Result<History, Rejection> {
    let volume = volume_name(&call.params.id);
    check_ownership(&call, &volume).await?;
    let (group, _, standby, _) = find_group(&call.context, &volume).await?;
    let (held, _) = survey(&call.context, Some(&volume)).await?;
    let saved = match held.iter().find(|it| it.node == standby && it.copy.group == group) {
        Some(held) => held.change(&call.context, HistoryChange::Save).await,
        None => Err("its standby is down, or has no whole copy yet".to_owned()),
    };
    let points = saved.map_err(|why| VolumeRejection::CopyUnavailable { volume, why })?;
    Ok(History { points, silent: Vec::new() })
}

/// The one point whose id starts with this text.
fn find_point<'a>(held: &'a [Held], volume: &VolumeName, start: &str) -> Result<(&'a Held, &'a Point), Rejection> {
    let all = held.iter().flat_map(|held| held.copy.points.iter().map(move |point| (held, point)));
    match all.filter(|(_, point)| !start.is_empty() && point.id.starts_with(start)).collect::<Vec<_>>()[..] {
        [found] => Ok(found),
        _ => Err(VolumeRejection::NoSuchPoint { volume: volume.clone(), point: start.to_owned() }.into()),
    }
}

async fn delete_points(call: ApiCall<DeletePoints>) -> Result<History, Rejection> {
    let context = &call.context;
    let volume = volume_name(&call.params.id);
    let (held, silent) = survey(context, Some(&volume)).await?;
    let changes = if let Some(start) = &call.params.point {
        let (holder, point) = find_point(&held, &volume, start)?;
        vec![(holder, HistoryChange::Delete(point.id.clone()))]
    } else {
        let named = volume.clone();
        if context.handle.read(move |node| node.view().volumes().contains_key(&named)).await? {
            return Err(VolumeRejection::PurgesUsed { volume }.into());
        }
        held.iter().map(|holder| (holder, HistoryChange::Purge(volume.clone()))).collect()
    };
    let mut points = Vec::new();
    for (holder, change) in changes {
        let deleted = holder.change(context, change).await;
        points.extend(deleted.map_err(|why| VolumeRejection::CopyUnavailable { volume: volume.clone(), why })?);
    }
    Ok(History { points, silent })
}

async fn restore(mut call: ApiCall<StartRestore>) -> Result<Option<WrittenBody>, Rejection> {
    let body = call.read_body().await?;
    let volume = volume_name(&body.volume);
    if body.to.is_some() && !call.by.grant.is_admin() {
        return Err(AccessRejection::NeedsRole { needed: Role::Admin }.into());
    }
    check_ownership(&call, &volume).await?;
    let (held, _) = survey(&call.context, Some(&volume)).await?;
    let (holder, found) = find_point(&held, &volume, &body.point)?;
    let point = holder.identify(found);
    let Some(path) = body.to.map(PathBuf::from) else {
        return call.submit(Request::RestoreData { volume, point, roots: found.volumes.clone() }).await.map(Some);
    };
    let copier = copier(&call.context).await?;
    let exported =
        copier.export_with_journals(PointSource::History(point), &found.volumes, volume.clone(), &path).await;
    exported.map(|()| None).map_err(|why| VolumeRejection::CannotRestore { volume, why: why.to_string() }.into())
}

async fn read_point_files(call: ApiCall<ReadPointFiles>) -> Result<Answer, Rejection> {
    let volume = volume_name(&call.params.volume);
    let permit = call.context.stream_permit()?;
    let (held, _) = survey(&call.context, Some(&volume)).await?;
    let (holder, point) = find_point(&held, &volume, &call.params.point)?;
    let source = PointSource::History(holder.identify(point));
    let archive = copier(&call.context).await?.download_point(source, point.volumes.clone(), volume.clone()).await;
    let archive = archive.map_err(|why| VolumeRejection::CannotRestore { volume, why: why.to_string() })?;
    Ok(stream_answer("application/octet-stream", permit, archive))
}
