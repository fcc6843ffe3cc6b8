//! A plan's compact summary of a candidate's resources. It does not list the replicas there.

use alloc::borrow::Cow;

use dunlin_gossip::model::Resources;

use super::super::device::Units;
use super::super::filter::Candidate;
use super::super::fit::NodeCapacity;
use super::super::room::Room;

/// The fields of a candidate that nearly every decision reads. They are stored together because a cache miss costs more
/// than the arithmetic.
#[derive(Debug)]
pub(super) struct NodeSummary {
    /// Its free room.
    pub(super) left: Room,
    /// The reserved resources that its replicas would give up.
    pub(super) soft: Resources,
    /// Its allocatable resources.
    pub(super) all: Resources,
    pub(super) has_devices: bool,
    /// True if it had replicas before this plan.
    pub(super) has_replicas: bool,
    /// True if one of its allocations is stopping.
    has_stopping: bool,
}

impl NodeSummary {
    pub(super) fn of(candidate: &Candidate<'_>) -> Self {
        Self {
            left: candidate.room,
            soft: candidate.learnt,
            all: candidate.header.allocatable,
            has_devices: !candidate.units.is_empty(),
            has_replicas: !candidate.services.is_empty(),
            // `==` on slices calls `memcmp`, which is very slow on the dangling pointer of an empty one.
            has_stopping: candidate.after_stops.0 != candidate.room
                || candidate.after_stops.1.iter().ne(candidate.units),
        }
    }

    /// The capacity to score. `units` returns the current free share of each device.
    pub(super) fn capacity<'p>(
        &self,
        candidate: &'p Candidate<'_>,
        units: impl FnOnce() -> &'p Units,
    ) -> NodeCapacity<'p> {
        let devices = self.has_devices.then(|| (&candidate.header.supply, Cow::Borrowed(units())));
        let mut capacity = NodeCapacity { left: self.left, all: self.all, devices };
        if self.has_stopping {
            let (room, soon) = candidate.after_stops;
            capacity.left = capacity.left.plus(&room.minus(&candidate.room));
            let freed = soon.iter().zip(candidate.units).map(|(soon, now)| soon.saturating_sub(*now));
            if let Some((_, units)) = &mut capacity.devices {
                units.to_mut().iter_mut().zip(freed).for_each(|(left, freed)| *left += freed);
            }
        }
        capacity
    }
}
