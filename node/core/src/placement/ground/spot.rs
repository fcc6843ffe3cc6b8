//! What a plan keeps of a candidate, apart from the candidate itself. Never: who runs there.

use alloc::borrow::Cow;

use dunlin_gossip::model::Resources;

use super::super::device::Units;
use super::super::filter::Candidate;
use super::super::fit::Place;
use super::super::room::Room;

/// What nearly every decision reads of a candidate, side by side: what lies elsewhere in memory costs more than all that is
/// reckoned with it.
#[derive(Debug)]
pub(super) struct Spot {
    /// What is left on it.
    pub(super) left: Room,
    /// What it has in all.
    pub(super) all: Resources,
    pub(super) has_devices: bool,
    /// It ran something before this plan.
    pub(super) has_tenants: bool,
    /// Something that it runs is about to end.
    is_clearing: bool,
}

impl Spot {
    pub(super) fn of(candidate: &Candidate<'_>) -> Self {
        Self {
            left: candidate.room,
            all: candidate.header.allocatable,
            has_devices: !candidate.units.is_empty(),
            has_tenants: !candidate.services.is_empty(),
            is_clearing: candidate.soon != (candidate.room, candidate.units),
        }
    }

    /// The candidate as it is compared with others, of whose devices so much is left now.
    pub(super) fn place<'p>(&self, candidate: &'p Candidate<'_>, units: impl FnOnce() -> &'p Units) -> Place<'p> {
        let devices = self.has_devices.then(|| (&candidate.header.supply, Cow::Borrowed(units())));
        let mut place = Place { left: self.left, all: self.all, devices };
        if self.is_clearing {
            let (room, soon) = candidate.soon;
            place.left = place.left.plus(&room.minus(&candidate.room));
            let freed = soon.iter().zip(candidate.units).map(|(soon, now)| soon.saturating_sub(*now));
            if let Some((_, units)) = &mut place.devices {
                units.to_mut().iter_mut().zip(freed).for_each(|(left, freed)| *left += freed);
            }
        }
        place
    }
}
