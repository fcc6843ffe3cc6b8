//! What a replica reserves whose author states nothing, learnt from what it uses.
//!
//! Its node alone sees the use and alone changes the reservation of its claim, which everybody sees. What *fits* stays the
//! default's business: a learnt reservation is kept as far as there is room, and makes way for a replica that fits nowhere
//! else. So it makes nothing wait, moves nothing, restarts nothing, and never promises what the node does not give.

mod handlers;

use alloc::collections::VecDeque;

use dunlin_gossip::model::{Resources, ServiceKey, ServiceSpec};
use dunlin_gossip::time::{Duration, Instant};

use super::Own;
use crate::view::View;

/// Use is judged in spans of this length: a peak of a moment is none.
const SPAN: Duration = Duration::from_secs(300);
/// So many spans are remembered; less is reserved only after as many that show it.
const SPANS: usize = 6;
/// Learnt amounts are multiples of these, so that they change seldom.
const STEP: Resources = Resources { cpu_milli: 50, memory_bytes: 32 << 20 };

/// Which amounts of a specification are the default's, and can be learnt.
fn learnable(spec: &ServiceSpec) -> (bool, bool) {
    let default = Resources::DEFAULT_REQUEST;
    let stated = &spec.reservation;
    (
        stated.cpu_milli == default.cpu_milli && !spec.firm_cpu,
        stated.memory_bytes == default.memory_bytes && !spec.firm_memory,
    )
}

/// True if some amount of a specification can be learnt.
#[must_use]
pub(crate) fn learns(spec: &ServiceSpec) -> bool {
    learnable(spec) != (false, false)
}

/// What was seen of one allocation's use.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Learning {
    begun: Option<Instant>,
    peak: Resources,
    /// The peaks of the last whole spans.
    spans: VecDeque<Resources>,
}

impl Learning {
    /// Takes a look at its use; true at the end of a span.
    fn saw(&mut self, used: Resources, now: Instant) -> bool {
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

    /// What should be reserved, given what is: a quarter more than the peak, less than now only where every span of a long
    /// time would do with three quarters of it.
    fn wish(&self, now: Resources) -> Resources {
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

/// Of what is wished for, what can be learnt and has room beside what is reserved now.
fn granted(spec: &ServiceSpec, now: Resources, wish: Resources, left: Resources) -> Resources {
    let (cpu, memory) = learnable(spec);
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

/// What a new claim reserves: the default, or the most that other claims of its service have come to, as far as there is
/// room for that beside the default.
pub(crate) fn first(view: &View, service: &ServiceKey, spec: &ServiceSpec, left: Resources) -> Resources {
    if !learns(spec) {
        return spec.reservation;
    }
    let claims = view.of_service(service).filter(|(.., alloc)| alloc.holds_room());
    let known = claims.map(|(.., alloc)| alloc.reservation).reduce(|a, b| a.max_each(&b)).unwrap_or(spec.reservation);
    granted(spec, spec.reservation, known, left.minus(&spec.reservation))
}

impl Own {
    /// Reserves so much, and says how much of that is only learnt; false if it was so before.
    pub(crate) fn reserve(&mut self, amount: Resources) -> bool {
        let stated = self.spec().map_or(amount, |spec| spec.reservation);
        let before = (self.record.reservation, self.record.learnt);
        (self.record.reservation, self.record.learnt) = (amount, amount.minus(&stated));
        before != (self.record.reservation, self.record.learnt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn amounts(cpu_milli: u64, mib: u64) -> Resources {
        Resources { cpu_milli, memory_bytes: mib * MIB }
    }

    /// What would be reserved after so many spans of such use.
    fn after(spans: usize, used: Resources, mut reserved: Resources) -> Resources {
        let mut learning = Learning::default();
        let mut now = Instant::ZERO;
        for _ in 0..spans {
            assert!(!learning.saw(used, now + Duration::from_secs(1)));
            now = now + SPAN + Duration::from_secs(2);
            assert!(learning.saw(used, now));
            reserved = learning.wish(reserved);
        }
        reserved
    }

    #[test]
    fn more_is_wished_for_soon_and_less_only_after_long() {
        let default = Resources::DEFAULT_REQUEST;
        assert_eq!(after(1, amounts(400, 300), default), amounts(500, 384));
        assert_eq!(after(5, amounts(1, 1), default), default);
        assert_eq!(after(6, amounts(1, 1), default), amounts(50, 32));
        assert_eq!(after(6, amounts(70, 45), default), default, "what is nearly used stays");
        assert_eq!(after(9, amounts(0, 0), default), amounts(50, 32), "never nothing");
    }
}
