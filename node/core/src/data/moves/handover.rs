//! The one write by which data gets its new home: in a move, a takeover, a promotion, a restore or `volume home`.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use dunlin_gossip::hash::mix;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    CutId, Fate, Home, MoveId, MoveKind, MoveOrder, MovedData, NodeName, OldData, OldDataId, VolumeName,
};

use super::write_order;
use crate::contract::SealedCut;
use crate::data::homes::batch_of;
use crate::data::homes::implicit::set_superseded;
use crate::data::standby::old_data::{doubt_ancestors, reinstate, write_old_data};
use crate::snapshot::Batch;
use crate::view::View;
use crate::view::headers::header_of;
use crate::view::mounts::is_within;
use crate::view::moves::roots_of;

/// The state from which the new home goes on.
#[derive(Clone, Copy)]
pub(crate) enum Start {
    /// It has all writes of the old home, or a restore has saved those.
    Current,
    /// It may lack writes. This is the number of its cut, if it has one.
    MaybeEarlier(Option<u64>),
}

/// A change of homes, for which the caller has the authority.
pub(crate) struct Handover {
    /// The data, with its homes so far.
    pub(crate) homes: BTreeMap<VolumeName, Home>,
    pub(crate) to: NodeId,
    pub(crate) name: Option<NodeName>,
    /// The stamp of the new homes. None if they keep theirs.
    pub(crate) since: Option<Hlc>,
    pub(crate) start: Start,
    /// The records about the data that stays behind.
    pub(crate) left: Batch,
}

impl Handover {
    pub(crate) fn into_batch(self, view: &View) -> Batch {
        let is_member = |name: &VolumeName| self.homes.contains_key(name);
        let mut homes = Vec::new();
        for (volume, home) in &self.homes {
            let since = self.since.unwrap_or(home.since);
            let earliest = Some(home.first_since()).filter(|first| *first != since);
            let next = Home { node: self.to, name: self.name.clone(), since, earliest, ..home.clone() };
            homes.push((volume.clone(), Some(next)));
            // The oldest data of an owner is the one in use, and this is now the newest.
            if let Some(implicit) = &home.implicit
                && self.since.is_some()
            {
                let others = view.data_of(&implicit.owner).filter(|(other, _)| !is_member(other));
                homes.extend(others.filter_map(|(other, home)| set_superseded(other, home, true)));
            }
        }

        let mut batch = batch_of(&homes);
        batch.extend(reinstate(view, self.to, is_member));
        if let Start::MaybeEarlier(cut) = self.start {
            batch.extend(doubt_ancestors(view, self.to, cut, is_member));
        }
        batch.extend(self.left);
        batch
    }
}

/// The batch with the new homes, the order, and the records of the data that stays on the old home.
/// `cut` becomes the data.
pub(crate) fn hand_over(view: &View, id: MoveId, order: &MoveOrder, cut: Option<SealedCut>) -> Batch {
    let mut batch = Batch::new();
    let mut arriving = order.members.clone();
    let mut caches = MovedData::new();
    let (saved, fate, left) = match &order.kind {
        MoveKind::Promotion { without, .. } => {
            let given_up;
            (caches, given_up) = without.clone().into_iter().partition(|(volume, _)| view.is_expendable(volume));
            for (volume, since) in without {
                let is_cache = caches.contains_key(volume);
                // Old data bars its services from starting, so the target's earlier cache becomes the data again.
                if is_cache && view.old_data_at(order.to, volume).is_some_and(|old| old.members.contains_key(volume)) {
                    arriving.insert(volume.clone(), *since);
                } else {
                    batch.extend(batch_of(&[(volume.clone(), None)]));
                }
            }
            (order.members.clone(), Fate::SetAside, given_up)
        }
        MoveKind::Move | MoveKind::Restore { .. } => {
            let roots = roots_of(&order.members);
            let is_protected = |name: &VolumeName| {
                roots.keys().any(|root| is_within(&name.0, &root.0) && view.group_of(root).is_some())
            };
            let (saved, left): (MovedData, MovedData) =
                order.members.clone().into_iter().partition(|(name, _)| is_protected(name));
            if order.kind == MoveKind::Move {
                let tied = view.data_set(order.from, order.members.keys()).members;
                caches = view.find_waiting_caches(&tied, order.to);
                caches.retain(|name, _| !order.members.contains_key(name));
                arriving.extend(caches.clone());
            }
            (saved, Fate::Point, left)
        }
    };
    batch.push(write_order(id, Some(order)));
    // No operator has given a cache up, and it has no copy. So it is a problem, and no note calls it old.
    for (members, fate, is_overruled) in [(saved, fate, false), (left, Fate::Left, false), (caches, Fate::Left, true)] {
        if order.from != order.to && !members.is_empty() {
            let base = cut.map(|cut| CutId { node: order.to, number: cut.number });
            let receipt = cut.and_then(|cut| cut.receipt);
            let old = OldData { base, receipt, is_overruled, ..OldData::new(order.from, order.group, members, fate) };
            let kind = if is_overruled { u64::MAX } else { fate as u64 };
            batch.push(write_old_data(OldDataId(mix(id.0, kind)), Some(&old)));
        }
    }

    let homes = arriving.into_keys().filter_map(|name| {
        let mut home = view.volumes().get(&name)?.clone();
        // The target's cache has data even if the old home never started with its own.
        home.vacant &= order.members.contains_key(&name);
        // A cache returns with the other data, and needs no move of its own.
        home.taken_from =
            if order.members.contains_key(&name) { find_taken_from(order, home.taken_from) } else { None };
        Some((name, home))
    });
    let handover = Handover {
        homes: homes.collect(),
        to: order.to,
        name: header_of(view, order.to).map(|header| header.name.clone()),
        since: order.renewed(),
        start: if fate == Fate::SetAside { Start::MaybeEarlier(cut.map(|cut| cut.number)) } else { Start::Current },
        left: batch,
    };
    handover.into_batch(view)
}

/// The node to which `dunlin volume move --back` returns the data after this order.
fn find_taken_from(order: &MoveOrder, before: Option<NodeId>) -> Option<NodeId> {
    if order.from == order.to {
        return before;
    }
    let is_promotion = matches!(order.kind, MoveKind::Promotion { .. });
    (is_promotion && before != Some(order.to)).then_some(order.from)
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::model::{GroupId, MoveState};

    use super::*;

    #[test]
    fn home_names_its_former_node_from_a_promotion_until_it_moves_or_returns() {
        let [a, b, c] = [1, 2, 3].map(|byte| NodeId([byte; 16]));
        let order = |from, to, kind| MoveOrder {
            from,
            to,
            group: GroupId(1),
            members: MovedData::new(),
            may_replace: false,
            kind,
            state: MoveState::Wanted,
        };
        let promotion = || MoveKind::Promotion { since: Hlc(1), without: MovedData::new() };
        assert_eq!(find_taken_from(&order(a, b, promotion()), None), Some(a));
        assert_eq!(find_taken_from(&order(b, b, promotion()), Some(a)), Some(a));
        assert_eq!(find_taken_from(&order(b, a, promotion()), Some(a)), None);
        assert_eq!(find_taken_from(&order(b, c, MoveKind::Move), Some(a)), None);
    }
}
