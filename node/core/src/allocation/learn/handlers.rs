//! Changes own reservations by what the drivers measure, and gives learnt amounts back.

use dunlin_gossip::model::{AllocId, Phase, Resources};
use dunlin_gossip::time::Instant;

use super::{granted, learns};
use crate::engine::Node;

impl Node {
    /// A driver saw what an allocation uses.
    pub(crate) fn on_used(&mut self, id: AllocId, used: Resources, now: Instant) {
        let left = self.view.nodes().get(&self.me).map(|known| known.room().base).unwrap_or_default();
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        let Some(service) = own.service.as_ref().filter(|service| learns(&service.spec)) else { return };
        if !matches!(own.record.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy)
            || !own.learning.saw(used, now)
        {
            return;
        }
        let before = own.record.reservation;
        let after = granted(&service.spec, before, own.learning.wish(before), left);
        if own.reserve(after) {
            self.touched(id, now, false);
            self.scheduler.sweep(now);
        }
    }

    /// Gives learnt reservations back to what was stated: nothing shall have to stop for them, nor to wait. What is still
    /// used is learnt again.
    pub(crate) fn give_back(&mut self, now: Instant) {
        let mut given = alloc::vec::Vec::new();
        for (id, own) in &mut self.owned.map {
            let Some(service) = own.service.as_ref() else { continue };
            let (stated, reserved) = (service.spec.reservation, own.record.reservation);
            let least = granted(&service.spec, reserved, stated, Resources::default());
            if own.reserve(least) {
                given.push(*id);
            }
        }
        given.into_iter().for_each(|id| self.touched(id, now, true));
    }
}
