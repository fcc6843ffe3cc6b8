//! The one write by which data gets its new home.

use alloc::vec::Vec;

use dunlin_gossip::hash::mix;
use dunlin_gossip::model::{CutId, Fate, Home, MoveId, MoveKind, MoveOrder, MovedData, OldData, OldDataId, VolumeName};

use super::write_order;
use crate::data::homes::batch_of;
use crate::data::homes::implicit::set_superseded;
use crate::data::standby::old_data::{doubt_ancestors, reinstate, write_old_data};
use crate::snapshot::Batch;
use crate::view::View;
use crate::view::headers::header_of;
use crate::view::mounts::is_within;
use crate::view::moves::roots_of;

/// The batch with the new homes, the order, and the records of the data that stays on the old home.
/// `cut` is the number of the cut that becomes the data.
pub(super) fn hand_over(view: &View, id: MoveId, order: &MoveOrder, cut: Option<u64>) -> Batch {
    let name = header_of(view, order.to).map(|header| header.name.clone());
    let mut homes = Vec::new();
    for (volume, home) in order.members.keys().filter_map(|volume| view.volumes().get_key_value(volume)) {
        let since = order.renewed().unwrap_or(home.since);
        let earliest = Some(home.first_since()).filter(|first| *first != since);
        homes
            .push((volume.clone(), Some(Home { node: order.to, name: name.clone(), since, earliest, ..home.clone() })));
        // The oldest data of an owner is the one in use, and this is now the newest.
        let owner = home.implicit.as_ref().filter(|_| since != home.since).map(|implicit| &implicit.owner);
        let others = owner.into_iter().flat_map(|owner| view.data_of(owner));
        let others = others.filter(|(other, _)| !order.members.contains_key(*other));
        homes.extend(others.filter_map(|(other, home)| set_superseded(other, home, true)));
    }
    let (saved, fate, left) = match &order.kind {
        MoveKind::Promotion { without, .. } => {
            homes.extend(without.keys().map(|volume| (volume.clone(), None)));
            (order.members.clone(), Fate::SetAside, without.clone())
        }
        MoveKind::Move | MoveKind::Restore { .. } => {
            let roots = roots_of(&order.members);
            let is_protected = |name: &VolumeName| {
                roots.keys().any(|root| is_within(&name.0, &root.0) && view.group_of(root).is_some())
            };
            let (saved, left): (MovedData, MovedData) =
                order.members.clone().into_iter().partition(|(name, _)| is_protected(name));
            (saved, Fate::Point, left)
        }
    };
    let mut batch = batch_of(&homes);
    batch.push(write_order(id, Some(order)));
    batch.extend(reinstate(view, order.to, |name| order.members.contains_key(name)));
    if matches!(order.kind, MoveKind::Promotion { .. }) {
        batch.extend(doubt_ancestors(view, order.to, cut, |name| order.members.contains_key(name)));
    }
    for (members, fate) in [(saved, fate), (left, Fate::Left)] {
        if order.from != order.to && !members.is_empty() {
            let base = cut.map(|number| CutId { node: order.to, number });
            let old = OldData { base, ..OldData::new(order.from, order.group, members, fate) };
            batch.push(write_old_data(OldDataId(mix(id.0, fate as u64)), Some(&old)));
        }
    }
    batch
}
