//! The rows of `GET /v1/moves`.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{DataOwner, ImplicitData, MoveId, MoveKind, MoveOrder, MoveState, VolumeName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{MoveRowKind, MoveStatus};
use crate::data::deploy::protection::NO_DATA;
use crate::data::moves::Phase;
use crate::engine::Node;
use crate::text::node_name;
use crate::view::View;
use crate::view::mounts::is_within;
use crate::view::moves::Stage;

/// A move of data to another node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct MoveRow {
    /// The move's id.
    pub id: String,
    /// `move`, `promote` or `restore`.
    pub kind: String,
    /// The volumes and folders that move together.
    pub volumes: Vec<String>,
    /// The writable host paths that their services mount, and that have no home. Each node has its own.
    pub not_copied: Vec<String>,
    /// The name of the node that had the data.
    pub from: String,
    /// The name of the node that gets it.
    pub to: String,
    /// True once that node is the data's home. The move can then no longer be cancelled.
    pub handed_over: bool,
    /// Its progress.
    #[serde(flatten)]
    pub progress: MoveProgress,
}

/// The progress of a move.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct MoveProgress {
    /// `waiting`, `copying`, `stopping`, `finishing`, `installing`, `failed` or `cancelled`.
    pub state: String,
    /// Why it waits or has failed; empty if there is nothing to say.
    pub detail: String,
    /// The bytes that the first copy has covered.
    pub copied_bytes: u64,
    /// The size of the data when that copy began; 0 before.
    pub total_bytes: u64,
}

impl MoveProgress {
    fn new(state: MoveStatus, detail: impl Into<String>) -> Self {
        Self { state: state.to_string(), detail: detail.into(), ..Self::default() }
    }
}

/// The moves that have not ended. Each comes with the node to ask for [`move_progress`], unless its record says all.
#[must_use]
pub fn moves(node: &Node) -> Vec<(MoveRow, Option<(NodeId, MoveId)>)> {
    let view = node.view();
    let open = view.moves().iter().filter(|(_, order)| view.stage_of(order) != Stage::Void);
    let rows = open.map(|(id, order)| {
        let (progress, worker) = judge(view, order);
        let volumes = order.members.keys().map(ToString::to_string).collect();
        let from = node_name(view, order.from);
        let handed_over = view.stage_of(order) != Stage::AtSource;
        let to = node_name(view, order.to);
        let not_copied = list_not_copied(view, order);
        let kind = match order.kind {
            MoveKind::Move => MoveRowKind::Move,
            MoveKind::Promotion { .. } => MoveRowKind::Promote,
            MoveKind::Restore { .. } => MoveRowKind::Restore,
        };
        let row = MoveRow {
            id: id.to_string(),
            kind: kind.to_string(),
            volumes,
            not_copied,
            from,
            to,
            handed_over,
            progress,
        };
        (row, worker.map(|worker| (worker, *id)))
    });
    rows.collect()
}

/// The path by which services mount data. For a shipped file, that is its source.
fn mounted_path<'a>(view: &'a View, name: &'a VolumeName) -> &'a str {
    match view.volumes().get(name).and_then(|home| home.implicit.as_ref()) {
        Some(ImplicitData { owner: DataOwner::File { source, .. }, .. }) if name.is_folder() => source,
        _ => &name.0,
    }
}

fn list_not_copied(view: &View, order: &MoveOrder) -> Vec<String> {
    let set = view.data_set(order.from, order.members.keys());
    let is_left = |path: &str| {
        let members = set.members.keys().chain(order.members.keys());
        !members.map(|name| mounted_path(view, name)).chain(NO_DATA).any(|other| is_within(path, other))
    };
    let writable = view.host_mounts(&set).filter(|(path, is_writable)| *is_writable && is_left(path));
    writable.map(|(path, _)| path.clone()).collect::<BTreeSet<_>>().into_iter().collect()
}

fn judge(view: &View, order: &MoveOrder) -> (MoveProgress, Option<NodeId>) {
    let is_at_source = view.stage_of(order) == Stage::AtSource;
    let needed = [order.to, order.worker()].into_iter().take(if is_at_source { 2 } else { 1 });
    let down = needed.rev().find(|node| !view.is_up(*node));
    match (&order.state, down) {
        (MoveState::Failed(why), _) => (MoveProgress::new(MoveStatus::Failed, why), None),
        (MoveState::Cancelled, _) if is_at_source => (MoveProgress::new(MoveStatus::Cancelled, ""), None),
        (_, Some(node)) => (MoveProgress::new(MoveStatus::Waiting, format!("{} is down", node_name(view, node))), None),
        _ if is_at_source => (MoveProgress::new(MoveStatus::Waiting, ""), Some(order.worker())),
        _ => (MoveProgress::new(MoveStatus::Installing, ""), Some(order.to)),
    }
}

/// This node's progress with a move, without the bytes. None if it does not work on that move.
#[must_use]
pub fn move_progress(node: &Node, id: MoveId) -> Option<MoveProgress> {
    let run = node.mover.run(id)?;
    let error = run.error.clone().unwrap_or_default();
    let job = node.view().moves().get(&id).and_then(|order| node.view().find_awaited_job(order));
    let of_job = job.map(|job| format!("the job {job} still uses the data"));
    let waiting = |otherwise: &str| MoveProgress::new(MoveStatus::Waiting, of_job.as_deref().unwrap_or(otherwise));
    Some(match run.phase {
        Phase::Waiting(_) if run.error.is_none() => waiting("other moves go first"),
        Phase::Waiting(_) => MoveProgress::new(MoveStatus::Waiting, error),
        Phase::Copying => MoveProgress::new(MoveStatus::Copying, ""),
        Phase::CaughtUp => waiting("a container or the failover of the data is not ready for it"),
        Phase::Stopping(_) => MoveProgress::new(MoveStatus::Stopping, ""),
        Phase::Sealing(_) | Phase::Sealed => MoveProgress::new(MoveStatus::Finishing, ""),
        Phase::Writing { is_handover: true, .. } => MoveProgress::new(MoveStatus::Finishing, ""),
        Phase::Working | Phase::Done => MoveProgress::new(MoveStatus::Installing, ""),
        Phase::Failed(_) | Phase::Writing { .. } => return None,
    })
}
