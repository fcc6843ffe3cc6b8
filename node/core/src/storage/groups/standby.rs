//! The decisions of a node that holds a copy: whether it takes a home's cuts, and when it gives the copy up.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    CopyState, DataGroup, GroupId, Marks, MoveKind, MoveOrder, MoveState, MovedData, PointKind, VolumeName,
};
use serde::{Deserialize, Serialize};

use crate::storage::failover::conditions::find_successor;
use crate::view::View;
use crate::view::moves::Stage;

/// A root that a home offers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OfferedData {
    /// Its name.
    pub name: VolumeName,
    /// The stamp of its home.
    pub since: Hlc,
    /// The number of its last cut, which the home has recorded on the data itself.
    pub mark: Option<u64>,
    /// True for a file. An editor that saves it drops its mark.
    pub is_file: bool,
}

/// The last cut that a node holds of a group.
#[derive(Clone, Debug)]
pub struct HeldCut {
    /// Its number.
    pub number: u64,
    /// Its protected roots, each with the stamp of its home and whether the home has marked it.
    pub roots: Vec<(VolumeName, Hlc, bool)>,
}

/// The answer to an offer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The cuts may replace the copy.
    Accept {
        /// Set if they may not continue the copy, which therefore becomes a point of this kind first.
        last_point: Option<PointKind>,
    },
    /// The home has an older state of this root than the copy, or other data in its place.
    Diverged(VolumeName),
    /// The records here do not allow the stream, for this reason. They may be about to change.
    NotNow(String),
}

/// Judges the offer of a stream by the node `from`.
#[must_use]
pub fn judge_offer(
    view: &View,
    from: NodeId,
    group: GroupId,
    roots: &[OfferedData],
    held: Option<&HeldCut>,
) -> Verdict {
    let is_replaced =
        |root: &&OfferedData| view.volumes().contains_key(&root.name) && !view.is_home_of(from, &root.name, root.since);
    if let Some(root) = roots.iter().find(is_replaced).filter(|_| !planted(Bug::OldHomeFeeds)) {
        return Verdict::NotNow(format!("it knows another home of {}", root.name.describe()));
    }
    let names: Vec<VolumeName> = roots.iter().map(|root| root.name.clone()).collect();
    if find_successor(view, from, &names).is_some() {
        return Verdict::NotNow("another node has taken that data over".to_string());
    }
    let orders = || view.moves().values().filter(|order| order.group == group && order.to == view.me());
    let is_open = |order: &&MoveOrder| match view.stage_of(order) {
        Stage::AtSource => order.state == MoveState::Wanted,
        Stage::InTransit | Stage::AtTarget => true,
        Stage::Void => false,
    };
    if orders().filter(is_open).any(|order| order.kind != MoveKind::Move || view.stage_of(order) != Stage::AtSource) {
        return Verdict::NotNow("it is becoming the home of that data".to_string());
    }
    let is_standby = view.data_groups().get(&group).is_some_and(|it| it.home == from && it.standby == Some(view.me()));
    if !is_standby && !orders().filter(is_open).any(|order| order.from == from) {
        return Verdict::NotNow("it expects no copy of that data".to_string());
    }
    if view.awaits_release(view.me(), roots.iter().map(|root| &root.name)) {
        return Verdict::NotNow("it saves its old data first, once the services are ready".to_string());
    }
    held.map_or(Verdict::Accept { last_point: None }, |held| compare_with_copy(view, group, roots, held))
}

/// Judges whether offered data continues the last cut, may replace it, or is an older state of it.
fn compare_with_copy(view: &View, group: GroupId, roots: &[OfferedData], held: &HeldCut) -> Verdict {
    let is_new_standby = view.data_groups().get(&group).is_some_and(|it| it.state == CopyState::Copying);
    let is_forked = has_forked(view, group, held);
    let number = held.number;
    let mut keeps_last = is_forked;
    for (name, since, is_marked) in &held.roots {
        match roots.iter().find(|root| root.name == *name && root.since == *since) {
            Some(root) if *is_marked && root.mark.map_or(!root.is_file, |mark| mark < number) => {
                if !planted(Bug::StaleHomeOverwrites) {
                    return Verdict::Diverged(name.clone());
                }
            }
            // Cuts for other nodes raise the mark too, even that of a home which has lost writes of this copy.
            Some(root) => keeps_last |= is_new_standby || root.mark.map_or(*is_marked, |mark| mark > number + 1),
            None => keeps_last = true,
        }
    }

    let kind = if is_forked || has_later_writes(held, roots) { PointKind::SetAside } else { PointKind::Last };
    Verdict::Accept { last_point: (keeps_last && !planted(Bug::LastCutUnsaved)).then_some(kind) }
}

/// The marks of offered roots. A file without one is left out, because an editor may have saved it.
#[must_use]
pub fn list_marks(roots: &[OfferedData]) -> Marks {
    let known = roots.iter().filter(|root| root.mark.is_some() || !root.is_file);
    known.map(|root| (root.name.clone(), root.mark.unwrap_or(0))).collect()
}

/// True if this node's last cut of a group is later than the state with which the home went on to another standby. The
/// home has then returned from a snapshot, or with an empty disk, while this node was away.
pub(crate) fn has_forked(view: &View, group: GroupId, held: &HeldCut) -> bool {
    let former = view.data_groups().get(&group).and_then(|record| record.former_standbys.get(&view.me()));
    let Some(Some(marks)) = former else { return false };
    let is_older = |name: &VolumeName| marks.get(name).is_some_and(|mark| *mark < held.number);
    held.roots.iter().any(|(name, _, is_marked)| *is_marked && is_older(name)) && !planted(Bug::ForkUnnoticed)
}

/// True if an offer would replace writes that its data does not have. They stay as a point until an operator decides.
fn has_later_writes(held: &HeldCut, roots: &[OfferedData]) -> bool {
    let is_older = |root: &OfferedData| root.mark.is_none_or(|mark| mark < held.number);
    let is_replaced = |name: &VolumeName| roots.iter().any(|root| root.name == *name && is_older(root));
    held.roots.iter().any(|(name, _, is_marked)| *is_marked && is_replaced(name)) && !planted(Bug::ReplacedWritesExpire)
}

/// True if a promotion should return to the state from before an unfinished deletion: the home has lost the data, and
/// an operator wants it back. A takeover always uses the last cut.
#[must_use]
pub fn should_undo_deletion(view: &View, group: GroupId) -> bool {
    view.data_groups().get(&group).is_some_and(|record| {
        let names: Vec<VolumeName> = record.members.keys().cloned().collect();
        matches!(record.state, CopyState::Diverged(_)) && find_successor(view, record.home, &names).is_none()
    })
}

/// The kind of point that this node's copy of a group becomes before it is deleted. None if the copy has to stay.
/// `roots` has all roots of its last cut, including those without protection.
#[must_use]
pub fn judge_retirement(view: &View, group: GroupId, roots: &MovedData, held: Option<&HeldCut>) -> Option<PointKind> {
    if is_copy_needed(view, group) || (lacks_other_copy(view, roots) && !planted(Bug::CopyDroppedAtMerge)) {
        return None;
    }
    Some(if held.is_some_and(|held| has_forked(view, group, held)) { PointKind::SetAside } else { PointKind::Last })
}

/// True if a group's copy can replace this node's. A copy on another node that is the home is lost with the data.
fn has_successor(view: &View, group: &DataGroup) -> bool {
    let is_current = group.state == CopyState::Current || planted(Bug::CopyDroppedEarly);
    is_current && (group.standby != Some(group.home) || group.home == view.me())
}

/// True if one of these roots is in a group whose standby has no current copy yet, as after two groups have merged.
fn lacks_other_copy(view: &View, roots: &MovedData) -> bool {
    roots.iter().any(|(name, since)| {
        view.group_of(name).is_some_and(|(_, it)| it.members.get(name) == Some(since) && !has_successor(view, it))
    })
}

/// False once this node may turn its copy of a group into a point of history. A former standby keeps its copy until
/// the next one is current.
pub(crate) fn is_copy_needed(view: &View, group: GroupId) -> bool {
    let is_needed = view.data_groups().get(&group).is_some_and(|record| {
        record.standby == Some(view.me()) || !(has_successor(view, record) || record.members.is_empty())
    });
    let mut own_old_data = view.copies.old_data.values().filter(|old| old.node == view.me() && !old.is_released);
    // An order may build a copy under its own id.
    let is_ordered = view.moves().iter().any(|(id, order)| order.group == group || id.0 == group.0);
    is_needed || is_ordered || own_old_data.any(|old| old.group == group)
}
