//! Learns a reservation from measured usage, for replicas whose specification states none.
//!
//! Only the owning node sees the usage. It changes the reservation in its claim, which all nodes see. Placement still
//! fits replicas by the default request. A learnt reservation grows only into free capacity, and is released for a
//! replica that fits nowhere else. So it never delays, moves or restarts a replica, and never overcommits the node.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use dunlin_gossip::model::{AllocId, Resources, ServiceKey, ServiceSpec};
use dunlin_gossip::time::{Duration, Instant};
use dunlin_placement::{find_defaults, firm_reservation};

use super::{Call, Effect, OwnAllocation, OwnAllocations, Urgency};
use crate::view::View;

/// Usage is evaluated in spans of this length, so that the reservation does not follow every spike.
const SPAN: Duration = Duration::from_secs(300);
/// The number of spans to remember. A reservation shrinks only if all of them show lower usage.
const SPANS: usize = 6;
/// Learnt amounts are multiples of these steps, so that they rarely change.
const STEP: Resources = Resources { cpu_milli: 50, memory_bytes: 32 << 20 };

/// True if the CPU or memory reservation of a specification can be learnt.
#[must_use]
pub(crate) fn is_learnable(spec: &ServiceSpec) -> bool {
    find_defaults(spec) != (false, false)
}

/// The observed usage of one allocation.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Learning {
    begun: Option<Instant>,
    peak: Resources,
    /// The peaks of the most recent complete spans.
    spans: VecDeque<Resources>,
}

impl Learning {
    /// Records a usage sample. Returns true at the end of a span.
    pub(crate) fn record_usage(&mut self, used: Resources, now: Instant) -> bool {
        let begun = *self.begun.get_or_insert(now);
        self.peak = self.peak.max_each(&used);
        if now < begun + SPAN {
            return false;
        }
        self.spans.push_back(core::mem::take(&mut self.peak));
        if self.spans.len() > SPANS {
            self.spans.pop_front();
        }
        self.begun = Some(now);
        true
    }

    /// The reservation to aim for: the peak plus a quarter. It drops below the current reservation (`now`) only if the
    /// history is complete and three quarters of the current reservation are enough.
    pub(crate) fn target(&self, now: Resources) -> Resources {
        let peak = self.spans.iter().fold(Resources::default(), |most, span| most.max_each(span));
        let is_long = self.spans.len() >= SPANS;
        let amount = |peak: u64, now: u64, step: u64| {
            let wanted = peak.saturating_add(peak / 4).div_ceil(step).max(1).saturating_mul(step);
            let is_less = is_long && wanted.saturating_mul(4) <= now.saturating_mul(3);
            if wanted > now || is_less { wanted } else { now }
        };
        Resources {
            cpu_milli: amount(peak.cpu_milli, now.cpu_milli, STEP.cpu_milli),
            memory_bytes: amount(peak.memory_bytes, now.memory_bytes, STEP.memory_bytes),
        }
    }
}

/// Limits a wanted reservation to the amounts that can be learnt and to the capacity that is `left`.
pub(crate) fn limit_to_free(spec: &ServiceSpec, now: Resources, wish: Resources, left: Resources) -> Resources {
    let (cpu, memory) = find_defaults(spec);
    let amount = |may: bool, now: u64, wish: u64, left: u64| match (may, wish.checked_sub(now)) {
        (false, _) => now,
        (true, None) => wish,
        (true, Some(more)) => now + more.min(left),
    };
    Resources {
        cpu_milli: amount(cpu, now.cpu_milli, wish.cpu_milli, left.cpu_milli),
        memory_bytes: amount(memory, now.memory_bytes, wish.memory_bytes, left.memory_bytes),
    }
}

/// The reservation of a new claim: the largest among the other claims of its service, or else the default. Anything
/// above the default is limited to the free capacity.
pub(crate) fn initial_reservation(view: &View, service: &ServiceKey, spec: &ServiceSpec, left: Resources) -> Resources {
    if !is_learnable(spec) {
        return spec.reservation;
    }
    let claims = view.of_service(service).filter(|(.., alloc)| alloc.holds_resources());
    // A claim that has shrunk for others says nothing about its usage.
    let amounts = claims.map(|(.., alloc)| alloc.reservation).filter(|amount| *amount != firm_reservation(spec));
    let known = amounts.reduce(|a, b| a.max_each(&b)).unwrap_or(spec.reservation);
    limit_to_free(spec, spec.reservation, known, left.minus(&spec.reservation))
}

impl OwnAllocation {
    /// The part of its reservation that it never gives up. The default of a job limits how many slots run at once.
    pub(crate) fn firm_reservation(&self) -> Option<Resources> {
        self.spec().map(|spec| if self.job().is_some() { spec.reservation } else { firm_reservation(spec) })
    }

    /// Sets the reservation and records how much of it is not firm. Returns true if that changes the record.
    pub(crate) fn reserve(&mut self, amount: Resources) -> bool {
        let firm = self.firm_reservation().unwrap_or(amount);
        let before = (self.record.reservation, self.record.learnt);
        self.record.reservation = amount;
        self.record.learnt = amount.minus(&firm);
        before != (self.record.reservation, self.record.learnt)
    }
}

impl OwnAllocations {
    /// Handles a driver's usage sample for an allocation.
    pub(crate) fn on_used(&mut self, call: &mut Call<'_>, id: AllocId, used: Resources) {
        let left = call.view.nodes().get(&call.config.me).map(|known| known.room().base).unwrap_or_default();
        let Some(own) = self.map.get_mut(&id) else { return };
        let Some(service) = own.service.as_ref().filter(|service| is_learnable(&service.spec)) else { return };
        if !own.is_running() || !own.learning.record_usage(used, call.now) {
            return;
        }
        let before = own.record.reservation;
        let after = limit_to_free(&service.spec, before, own.learning.target(before), left);
        if own.reserve(after) {
            self.publish(call, id, Urgency::Soon);
            call.effects.push(Effect::Sweep);
        }
    }

    /// Shrinks learnt and default reservations to their firm parts, so that a guess never makes a replica stop or
    /// wait. Amounts that are still in use are learnt again.
    pub(crate) fn release_learnt(&mut self, call: &mut Call<'_>) {
        let mut given = Vec::new();
        for (id, own) in &mut self.map {
            let (Some(service), Some(firm)) = (own.service.as_ref(), own.firm_reservation()) else { continue };
            let reserved = own.record.reservation;
            let least = limit_to_free(&service.spec, reserved, firm, Resources::default());
            if own.reserve(least) {
                given.push(*id);
            }
        }
        for id in given {
            self.publish(call, id, Urgency::Now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn amounts(cpu_milli: u64, mib: u64) -> Resources {
        Resources { cpu_milli, memory_bytes: mib * MIB }
    }

    /// The reservation after this many spans of constant usage.
    fn after(spans: usize, used: Resources, mut reserved: Resources) -> Resources {
        let mut learning = Learning::default();
        let mut now = Instant::ZERO;
        for _ in 0..spans {
            assert!(!learning.record_usage(used, now + Duration::from_secs(1)));
            now = now + SPAN + Duration::from_secs(2);
            assert!(learning.record_usage(used, now));
            reserved = learning.target(reserved);
        }
        reserved
    }

    #[test]
    fn reservation_grows_after_one_span_and_shrinks_after_six() {
        let default = Resources::DEFAULT_REQUEST;
        assert_eq!(after(1, amounts(400, 300), default), amounts(500, 384));
        assert_eq!(after(5, amounts(1, 1), default), default);
        assert_eq!(after(6, amounts(1, 1), default), amounts(50, 32));
        assert_eq!(after(6, amounts(70, 45), default), default, "a mostly used reservation does not shrink");
        assert_eq!(after(9, amounts(0, 0), default), amounts(50, 32), "a reservation is at least one step");
    }
}
