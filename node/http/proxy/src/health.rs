//! Notices a route whose requests keep failing although the cluster takes its replicas for ready.

use std::time::{Duration, Instant};

use dunlin_gossip::model::RouteFault;

/// Requests must fail for this long. The cluster notices a lost host or a dead replica sooner by itself.
const MIN_OUTAGE: Duration = Duration::from_secs(8);
/// A fault is reported for this long after the last request.
const MEMORY: Duration = Duration::from_mins(5);
/// A server may drop requests on purpose. This many in a row are no fault, before and after its first response.
const TOLERANCE: (u8, u8) = (2, 20);

/// The outcome of a route's requests since its options or its replicas last changed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Health {
    Unknown,
    Working,
    Failing {
        fault: RouteFault,
        since: Instant,
        until: Instant,
        /// How many more unanswered requests may be the fault of their clients.
        tolerance: u8,
    },
}

impl Health {
    pub(crate) fn add_failure(self, fault: RouteFault, began: Instant, ended: Instant) -> Self {
        let (since, tolerance) = match self {
            Self::Failing { since, until, tolerance, .. } if began < until + MEMORY => {
                (since, tolerance.saturating_sub(1))
            }
            Self::Failing { .. } | Self::Unknown => (began, TOLERANCE.0),
            Self::Working => (began, TOLERANCE.1),
        };
        Self::Failing { fault, since, until: ended, tolerance }
    }

    pub(crate) fn find_lasting_fault(self, now: Instant) -> Option<RouteFault> {
        let Self::Failing { fault, since, until, tolerance } = self else { return None };
        let is_certain = fault != RouteFault::NoAnswer || tolerance == 0;
        (is_certain && since + MIN_OUTAGE <= until && now < until + MEMORY).then_some(fault)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// True if this many unanswered requests, each followed by a pause, are a fault.
    fn is_fault(mut health: Health, count: u32, pause: Duration) -> bool {
        let mut now = Instant::now();
        for _ in 0..count {
            health = health.add_failure(RouteFault::NoAnswer, now, now);
            now += pause;
        }
        health.find_lasting_fault(now).is_some()
    }

    #[test]
    fn unanswered_requests_are_a_fault_if_they_are_many_and_last() {
        assert!(is_fault(Health::Unknown, 3, MIN_OUTAGE));
        assert!(is_fault(Health::Working, 21, MIN_OUTAGE));
        assert!(!is_fault(Health::Working, 20, MIN_OUTAGE));
        assert!(!is_fault(Health::Unknown, 50, Duration::ZERO));
        assert!(!is_fault(Health::Unknown, 50, MEMORY));
    }
}
