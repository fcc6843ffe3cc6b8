//! Predicts what the loss or the drain of nodes would do to volumes and their second copies.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Concern, CopyState, DataGroup, GroupId, Home, VolumeName};
use dunlin_gossip::{word_accessors, word_enum};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::paths::Paths;
use crate::data::failover::conditions::{is_armed, is_being_restored};
use crate::data::failover::visitors::lacks_live_entry;
use crate::data::moves::obstacle::find_obstacle;
use crate::data::moves::orders::{choose_target, moves_with_drain};
use crate::text::node_name;
use crate::view::View;
use crate::view::implicit::is_superseded;

/// The figures of the copy of a volume's group.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct CopyFigures {
    /// The copy has all writes that are older than this many milliseconds.
    pub behind_ms: u64,
    /// The time since both copies were last compared whole, in milliseconds.
    pub checked_ago_ms: u64,
    /// The age of the standby's oldest point of history, in milliseconds.
    pub history_ms: Option<u64>,
    /// The size of the group.
    pub bytes: u64,
}

/// The predicted effect on some data.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct DataChange {
    /// The volumes and folders.
    pub volumes: Vec<String>,
    /// `take-over` (the home is lost, and the standby takes over), `promote` (an operator has to make it do so), `lose`
    /// (there is no other copy), `stop` (the home loses its lease), `unprotect` (the standby is lost), `cut-off` (the
    /// data stays at a site that is offline), or `move` (a drain takes the data along).
    pub action: String,
    /// The name of their home.
    pub home: String,
    /// The name of their standby, or of the target of a move; empty if there is none.
    pub other: String,
    /// For `lose`, why the standby is of no use. For `promote`, why it could not run the services. For `take-over`,
    /// why it would lose all writes since the last copy, if it would. Otherwise empty.
    pub why: String,
    /// For `take-over` and `promote`, the data that the services also mount and that has no copy.
    pub without: Vec<String>,
    /// For `promote`, true if the copy is behind, so that the promotion needs `--force`.
    #[serde(default)]
    pub is_behind: bool,
    /// True if the data has the level `failover`.
    #[serde(default)]
    pub wants_failover: bool,
    /// For `take-over` and `promote`, the standby's own figures. None if it does not answer.
    pub copy: Option<CopyFigures>,
}

word_enum! {
    /// The predicted action for some data. [`DataChange`] explains the words.
    pub enum DataAction {
        "take-over" => TakeOver,
        "stop" => Stop,
        "promote" => Promote,
        "lose" => Lose,
        "unprotect" => Unprotect,
        "cut-off" => CutOff,
        "move" => Move,
    }
}

word_accessors! {
    DataChange.action: DataAction,
}

impl DataChange {
    fn of_group(view: &View, group: &DataGroup, action: DataAction) -> Self {
        Self {
            volumes: group.members.keys().map(ToString::to_string).collect(),
            action: action.to_string(),
            home: node_name(view, group.home),
            other: group.standby.map(|node| node_name(view, node)).unwrap_or_default(),
            wants_failover: view.wants_failover(group),
            ..Self::default()
        }
    }
}

/// The groups that copy some data at its current home.
fn current_groups(view: &View) -> impl Iterator<Item = (&GroupId, &DataGroup)> {
    let groups = view.data_groups().iter();
    groups.filter(|(_, group)| group.members.iter().any(|(name, since)| view.is_home_of(group.home, name, *since)))
}

/// Lists the data on the nodes that are `gone`, and the data that would not reach its standby or the voters. The data
/// that its standby takes over gets its new home in `after`.
pub(super) fn predict_loss(
    view: &View,
    after: &mut View,
    voters: &[NodeId],
    gone: &BTreeSet<NodeId>,
    paths: &Paths,
) -> Vec<DataChange> {
    let mut changes = Vec::new();
    for node in gone {
        changes.extend(list_uncopied(view, *node, DataAction::Lose));
    }
    let has_majority = |node: NodeId| paths.has_majority(view, voters, gone, node);
    for (id, group) in current_groups(view) {
        let is_armed = is_armed(view, *id, group) || planted(Bug::UnarmedCalledSafe);
        let is_last_copy = !view.is_up(group.home) && group.standby.is_some_and(|node| gone.contains(&node));
        let has_entry = !lacks_live_entry(view, group, |node| gone.contains(&node));
        let is_certain =
            is_armed && has_entry && group.standby.is_some_and(has_majority) && !is_being_restored(view, group);
        let is_separated = group.standby.is_some_and(|node| !paths.are_connected(group.home, node));
        if gone.contains(&group.home) || is_last_copy {
            let mut change = judge_standby(view, group, gone);
            if is_certain && change.action() == Some(DataAction::Promote) {
                if let Some(why) = find_standby_obstacle(after, group) {
                    change.why = why;
                } else {
                    take_over(after, group);
                    change.action = DataAction::TakeOver.to_string();
                }
            }
            changes.push(change);
        } else if is_armed && !has_majority(group.home) {
            let change = judge_standby(view, group, gone);
            let may_take_over = is_certain && is_separated && change.action() == Some(DataAction::Promote);
            if may_take_over && find_standby_obstacle(after, group).is_none() {
                take_over(after, group);
                stop_on_home(view, after, group);
                changes.push(DataChange { action: DataAction::TakeOver.to_string(), ..change });
            } else {
                changes.push(DataChange::of_group(view, group, DataAction::Stop));
            }
        } else if is_separated || group.standby.is_some_and(|node| gone.contains(&node)) {
            changes.push(DataChange::of_group(view, group, DataAction::Unprotect));
        }
    }
    changes
}

/// Removes the allocations that use a group's data on its home, which is up but has lost the lease.
fn stop_on_home(view: &View, after: &mut View, group: &DataGroup) {
    let set = view.data_set(group.home, group.members.keys());
    for (node, id, _) in set.services.iter().flat_map(|key| view.of_service(key)) {
        if node == group.home {
            after.set_allocation(node, id, None);
        }
    }
}

/// Lists the data that stays in use on the nodes that are `cut_off`. It omits data that `changes` stop or take over.
pub(super) fn list_cut_off(view: &View, cut_off: &BTreeSet<NodeId>, changes: &[DataChange]) -> Vec<DataChange> {
    let mut staying = Vec::new();
    if cut_off.is_empty() {
        return staying;
    }

    let ended = changes.iter().filter(|change| change.action() != Some(DataAction::Unprotect));
    let ended: BTreeSet<&String> = ended.flat_map(|change| &change.volumes).collect();
    for (_, group) in current_groups(view).filter(|(_, group)| cut_off.contains(&group.home)) {
        if !group.members.keys().any(|name| ended.contains(&name.to_string())) {
            staying.push(DataChange::of_group(view, group, DataAction::CutOff));
        }
    }
    for node in cut_off {
        staying.extend(list_uncopied(view, *node, DataAction::CutOff));
    }
    staying
}

/// The data on a node that has no standby, as a change with this action.
fn list_uncopied(view: &View, node: NodeId, action: DataAction) -> Option<DataChange> {
    let here = view.volumes().iter().filter(|(_, home)| home.node == node && !home.vacant && !is_superseded(home));
    let uncopied = here.filter(|(name, _)| view.group_of(name).is_none() && !is_cache_of_group(view, node, name));
    let volumes: Vec<String> = uncopied.map(|(name, _)| name.to_string()).collect();
    if volumes.is_empty() {
        return None;
    }
    Some(DataChange { volumes, action: action.to_string(), home: node_name(view, node), ..DataChange::default() })
}

/// True if the promotion of a group would start the services of a folder without it.
fn is_cache_of_group(view: &View, home: NodeId, name: &VolumeName) -> bool {
    view.is_expendable(name)
        && view.data_set(home, [name].into_iter()).members.keys().any(|tied| view.group_of(tied).is_some())
}

/// Why the standby of a group could not run its services. It then refuses the takeover, and preempts nothing.
fn find_standby_obstacle(view: &View, group: &DataGroup) -> Option<String> {
    find_obstacle(view, &view.data_set(group.home, group.members.keys()), group.standby?)
}

/// Makes the standby of a group its home.
fn take_over(after: &mut View, group: &DataGroup) {
    let set = after.data_set(group.home, group.members.keys());
    let Some(to) = group.standby else { return };
    for volume in set.members.keys() {
        let home = after.volumes().get(volume).map(|home| Home { node: to, ..home.clone() });
        after.set_home(volume, home);
    }
}

/// Judges whether the standby of a group could replace its home.
fn judge_standby(view: &View, group: &DataGroup, gone: &BTreeSet<NodeId>) -> DataChange {
    let lost = DataChange::of_group(view, group, DataAction::Lose);
    let name = &lost.other;
    let why = match (group.standby, &group.state) {
        (_, CopyState::Missing(why)) => format!("it has no standby: {why}"),
        (None, _) => "it has no standby".to_string(),
        (Some(node), _) if gone.contains(&node) => format!("its standby {name} would be lost too"),
        (Some(node), _) if !view.is_up(node) => format!("its standby {name} is down"),
        (Some(_), CopyState::Copying) => format!("its standby {name} has no whole copy yet"),
        (Some(_), CopyState::Current | CopyState::Behind { .. } | CopyState::Diverged(_)) => {
            let obstacle = [Concern::CannotRun, Concern::NoImage].iter().find_map(|it| group.concerns.get(it));
            return DataChange {
                action: DataAction::Promote.to_string(),
                is_behind: matches!(group.state, CopyState::Behind { .. }),
                why: obstacle.cloned().unwrap_or_default(),
                without: view.find_uncopied(group).iter().map(ToString::to_string).collect(),
                ..lost
            };
        }
    };
    DataChange { why, ..lost }
}

/// Moves the used data that has a standby off the `drained` nodes, as `dunlin node drain` does. Its services stop.
pub(super) fn move_protected(view: &View, after: &mut View, drained: &BTreeSet<NodeId>) -> Vec<DataChange> {
    let mut changes = Vec::new();
    for (_, group) in current_groups(view).filter(|(_, group)| drained.contains(&group.home)) {
        let from = group.home;
        let set = after.data_set(from, group.members.keys());
        let may_move = after.is_up(from) && !matches!(group.state, CopyState::Diverged(_));
        if !may_move || !moves_with_drain(view, group) || set.members.is_empty() {
            continue;
        }
        let preferred = choose_target(after, &set, from, group.standby.filter(|node| *node != from));
        let Ok(to) = preferred.or_else(|_| choose_target(after, &set, from, None)) else { continue };
        for (volume, home) in set.members.keys().filter_map(|volume| view.volumes().get_key_value(volume)) {
            after.set_home(volume, Some(Home { node: to, ..home.clone() }));
        }
        // The move waits for jobs to finish.
        let is_job = |key| view.services().get(key).is_some_and(|current| current.service.mode.job().is_some());
        for (node, id, _) in set.services.iter().filter(|key| !is_job(*key)).flat_map(|key| view.of_service(key)) {
            if node == from {
                after.set_allocation(node, id, None);
            }
        }
        changes.push(DataChange {
            volumes: set.members.keys().map(ToString::to_string).collect(),
            other: node_name(after, to),
            ..DataChange::of_group(view, group, DataAction::Move)
        });
    }
    changes
}
