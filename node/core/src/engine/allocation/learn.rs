//! Adjusts this node's reservations to the usage that drivers measure, and releases learnt amounts.

use alloc::vec::Vec;

use dunlin_gossip::model::{AllocId, Phase, Resources};
use dunlin_gossip::time::Instant;

use crate::allocation::learn::{is_learnable, limit_to_free};
use crate::engine::Node;

impl Node {
    /// Handles a driver's usage sample for an allocation.
    pub(crate) fn on_used(&mut self, id: AllocId, used: Resources, now: Instant) {
        let left = self.view.nodes().get(&self.me).map(|known| known.room().base).unwrap_or_default();
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        let Some(service) = own.service.as_ref().filter(|service| is_learnable(&service.spec)) else { return };
        if !matches!(own.record.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy)
            || !own.learning.record_usage(used, now)
        {
            return;
        }
        let before = own.record.reservation;
        let after = limit_to_free(&service.spec, before, own.learning.target(before), left);
        if own.reserve(after) {
            self.on_own_changed(id, now, false);
            self.scheduler.sweep(now);
        }
    }

    /// Shrinks learnt and default reservations to their firm parts, so that a guess never makes a replica stop or
    /// wait. Amounts that are still in use are learnt again.
    pub(crate) fn release_learnt(&mut self, now: Instant) {
        let mut given = Vec::new();
        for (id, own) in &mut self.owned.map {
            let (Some(service), Some(firm)) = (own.service.as_ref(), own.firm_reservation()) else { continue };
            let reserved = own.record.reservation;
            let least = limit_to_free(&service.spec, reserved, firm, Resources::default());
            if own.reserve(least) {
                given.push(*id);
            }
        }
        for id in given {
            self.on_own_changed(id, now, true);
        }
    }
}
