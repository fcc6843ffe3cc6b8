//! The decisions of a node that holds a copy: whether it takes a home's cuts, and when it gives the copy up.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    BranchId, CopyState, DataGroup, GroupId, Lineage, Lineages, Mark, MoveId, MoveKind, MoveOrder, MoveState,
    PointKind, VolumeName,
};
use serde::{Deserialize, Serialize};

use super::{HeldCut, HeldRoot, invariants};
use crate::data::failover::conditions::find_successor;
use crate::view::View;
use crate::view::moves::Stage;

/// A root that a home offers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OfferedData {
    /// Its name.
    pub name: VolumeName,
    /// The stamp of its home.
    pub since: Hlc,
    /// The number of its last cut, which the home has recorded on the data itself.
    pub mark: Option<u64>,
    /// True for a file. An editor that saves it drops its mark.
    pub is_file: bool,
    /// The lineage of the cuts that the stream brings.
    #[serde(default)]
    pub lineage: Lineage,
}

impl OfferedData {
    /// A root without a standby.
    #[must_use]
    pub fn unmarked(name: VolumeName, since: Hlc) -> Self {
        Self { name, since, mark: None, is_file: false, lineage: Lineage::default() }
    }

    /// Adds what the disk says about a root with a standby. Its next cuts belong to `branch`. Without a mark, they
    /// descend from nothing.
    pub fn set_mark(&mut self, mark: Option<Mark>, is_file: bool, branch: BranchId) {
        self.mark = mark.as_ref().map(|mark| mark.number);
        self.is_file = is_file;
        self.lineage = mark.unwrap_or_default().continue_on(branch);
    }

    pub(super) fn read_mark(&self) -> Mark {
        self.lineage.mark_at(self.mark.unwrap_or(0))
    }
}

/// The lineages of a stream's cuts.
#[must_use]
pub fn list_lineages(roots: &[OfferedData]) -> Lineages {
    roots.iter().filter(|root| !root.lineage.is_empty()).map(|root| (root.name.clone(), root.lineage.clone())).collect()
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
    // A former home may not know yet that it is one. Its cuts would overwrite those of the present data.
    let is_replaced =
        |root: &&OfferedData| view.volumes().contains_key(&root.name) && !view.is_home_of(from, &root.name, root.since);
    if let Some(root) = roots.iter().find(is_replaced).filter(|_| !planted(Bug::OldHomeFeeds)) {
        return Verdict::NotNow(format!("it knows another home of {}", root.name.describe()));
    }
    let names: Vec<VolumeName> = roots.iter().map(|root| root.name.clone()).collect();
    if find_successor(view, from, &names).is_some() {
        return Verdict::NotNow("another node has taken that data over".to_string());
    }

    // A copy that is about to become the data must not change.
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

    let verdict = held.map_or(Verdict::Accept { last_point: None }, |held| compare_with_copy(view, group, roots, held));
    if let Verdict::Accept { last_point } = verdict {
        let unsaved = if last_point.is_none() { held } else { None };
        if let Err(violation) = invariants::check_stream(view, from, roots, unsaved) {
            return Verdict::NotNow(violation.to_string());
        }
    }
    verdict
}

/// Judges whether offered data continues the last cut, may replace it, or is an older state of it.
fn compare_with_copy(view: &View, group: GroupId, roots: &[OfferedData], held: &HeldCut) -> Verdict {
    let is_new_standby = view.data_groups().get(&group).is_some_and(|it| it.state == CopyState::Copying);
    let is_forked = has_forked(view, group, held);
    let mut needs_point = is_forked;
    let mut drops_writes = is_forked;
    for (name, own) in held.roots.iter().filter(|(_, root)| root.is_protected) {
        let offered = roots.iter().find(|root| root.name == *name);
        needs_point |= offered.is_none_or(|root| root.since != own.since);
        let (Some(root), Some(cut)) = (offered, &own.mark) else {
            needs_point |= is_new_standby;
            continue;
        };

        let mark = root.read_mark();
        if mark.includes(cut) || (mark.number >= cut.number && planted(Bug::BranchIgnored)) {
            // Without a lineage, cuts for other nodes may have raised the number of a home that has lost writes.
            needs_point |= !mark.surely_includes(cut) && (is_new_standby || mark.number > cut.number + 1);
            drops_writes |= root.lineage.has_forgotten(cut);
        } else if root.since != own.since || is_fork(view, name, own.since, cut) {
            // An operator has chosen that data, or it has long been in use with another standby.
            drops_writes |= !planted(Bug::ReplacedWritesExpire);
        } else if root.is_file && root.mark.is_none() {
            needs_point = true;
            drops_writes |= !root.lineage.contains(cut);
        } else if !planted(Bug::StaleHomeOverwrites) {
            return Verdict::Diverged(name.clone());
        }
    }

    let kind = if drops_writes { PointKind::SetAside } else { PointKind::Last };
    Verdict::Accept { last_point: ((needs_point || drops_writes) && !planted(Bug::LastCutUnsaved)).then_some(kind) }
}

/// The lineage of the live data, if that is known and has once had its home with this stamp.
pub(super) fn find_lineage<'a>(view: &'a View, name: &VolumeName, since: Hlc) -> Option<&'a Lineage> {
    if since < view.volumes().get(name)?.first_since() {
        return None;
    }
    view.group_of(name)?.1.lineages.get(name)
}

/// True if the live data has gone on without the writes of a cut.
pub(super) fn is_fork(view: &View, name: &VolumeName, since: Hlc, cut: &Mark) -> bool {
    find_lineage(view, name, since).is_some_and(|live| live.has_left(cut)) && !planted(Bug::ForkUnnoticed)
}

/// True if a cut is too old for the live data to tell whether it is a fork.
pub(super) fn is_forgotten(view: &View, name: &VolumeName, since: Hlc, cut: &Mark) -> bool {
    find_lineage(view, name, since).is_some_and(|live| live.has_forgotten(cut))
}

/// True if the published lineage proves that the live data has all writes of a root's cut.
pub(super) fn is_in_live_data(view: &View, name: &VolumeName, since: Hlc, cut: &Mark) -> bool {
    find_lineage(view, name, since).is_some_and(|live| live.mark_at(cut.number).surely_includes(cut))
}

/// True if the live data surely has all writes of a copy.
pub(super) fn is_ancestor(view: &View, held: &HeldCut) -> bool {
    held.roots
        .iter()
        .all(|(name, root)| root.mark.as_ref().is_some_and(|cut| is_in_live_data(view, name, root.since, cut)))
}

/// True if a root of this node's last cut of a group is a fork, or too old to tell.
pub(crate) fn has_forked(view: &View, group: GroupId, held: &HeldCut) -> bool {
    let former = view.data_groups().get(&group).and_then(|record| record.former_standbys.get(&view.me())?.as_ref());
    held.roots.iter().any(|(name, root)| match &root.mark {
        Some(cut) if cut.lineage.is_empty() => former.and_then(|it| it.get(name)).is_some_and(|at| *at < cut.number),
        Some(cut) => is_fork(view, name, root.since, cut) || is_forgotten(view, name, root.since, cut),
        None => false,
    })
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

/// True if an order's copy comes from a backup, or from a node that is up. False if the order is gone.
pub(crate) fn is_original_in_reach(view: &View, id: MoveId) -> bool {
    view.moves().get(&id).is_some_and(|order| match &order.kind {
        MoveKind::Restore { point, .. } => point.target.is_some() || view.is_up(point.node),
        MoveKind::Move | MoveKind::Promotion { .. } => view.is_up(order.worker()),
    })
}

/// The kind of point that this node's copy of a group becomes before it is deleted. None if the copy has to stay.
pub(super) fn judge_retirement(view: &View, group: GroupId, held: Option<&HeldCut>) -> Option<PointKind> {
    let is_only_copy = held.is_some_and(|held| lacks_other_copy(view, held));
    if is_copy_needed(view, group) || (is_only_copy && !planted(Bug::CopyDroppedAtMerge)) {
        return None;
    }
    Some(if held.is_some_and(|held| has_forked(view, group, held)) { PointKind::SetAside } else { PointKind::Last })
}

/// True if a group's copy can replace this node's. A copy on another node that is the home is lost with the data.
fn has_successor(view: &View, group: &DataGroup) -> bool {
    let is_current = group.state == CopyState::Current || planted(Bug::CopyDroppedEarly);
    is_current && (group.standby != Some(group.home) || group.home == view.me())
}

/// True if a root of a cut is in a group whose standby has no current copy yet, as after two groups have merged.
fn lacks_other_copy(view: &View, held: &HeldCut) -> bool {
    held.roots.iter().any(|(name, HeldRoot { since, .. })| {
        view.group_of(name).is_some_and(|(_, it)| it.members.get(name) == Some(since) && !has_successor(view, it))
    })
}

/// False once this node may turn its copy of a group into a point of history. A former standby keeps its copy until
/// the next one is current.
pub(crate) fn is_copy_needed(view: &View, group: GroupId) -> bool {
    let is_needed = view.data_groups().get(&group).is_some_and(|record| {
        record.standby == Some(view.me()) || !(has_successor(view, record) || record.members.is_empty())
    });
    let mut own_old_data = view.old_data_on(view.me()).filter(|old| !old.is_released);
    // An order may build a copy under its own id.
    let is_ordered = view.moves().iter().any(|(id, order)| order.group == group || id.0 == group.0);
    is_needed || is_ordered || own_old_data.any(|old| old.group == group)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_gossip::time::Wall;

    /// Version 0.3.0 has left such cuts.
    #[test]
    fn cut_without_a_lineage_becomes_a_point_if_its_home_has_counted_further() {
        let name = VolumeName("data".to_string());
        let root = HeldRoot { since: Hlc(1), is_protected: true, mark: Some(Lineage::default().mark_at(5)) };
        let held = HeldCut { changed_at: Wall(0), roots: [(name.clone(), root)].into() };
        let judge = |number| {
            let offered = OfferedData { mark: Some(number), ..OfferedData::unmarked(name.clone(), Hlc(1)) };
            compare_with_copy(&View::new(NodeId([1; 16])), GroupId(1), &[offered], &held)
        };

        assert_eq!(judge(6), Verdict::Accept { last_point: None });
        assert_eq!(judge(7), Verdict::Accept { last_point: Some(PointKind::Last) });
        assert_eq!(judge(4), Verdict::Diverged(name.clone()));
    }
}
