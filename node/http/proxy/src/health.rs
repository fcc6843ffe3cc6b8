//! Notices a route whose requests keep failing although the cluster takes its replicas for ready.

use std::time::{Duration, Instant};

use dunlin_gossip::model::RouteFault;

/// Requests must fail for this long. The cluster notices a lost host or a dead replica sooner by itself.
const MIN_OUTAGE: Duration = Duration::from_secs(8);
/// A fault is reported for this long after the last request.
const MEMORY: Duration = Duration::from_mins(5);

/// The outcome of a route's requests since its options or its replicas last changed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Health {
    Unknown,
    Working,
    Failing { fault: RouteFault, since: Instant, until: Instant },
}

impl Health {
    pub(crate) const fn add_failure(self, fault: RouteFault, began: Instant, ended: Instant) -> Self {
        match (self, fault) {
            // A server that works may drop the requests that it dislikes.
            (Self::Working, RouteFault::NoAnswer) => self,
            (Self::Unknown | Self::Working, _) => Self::Failing { fault, since: began, until: ended },
            (Self::Failing { since, .. }, _) => Self::Failing { fault, since, until: ended },
        }
    }

    pub(crate) fn find_lasting_fault(self, now: Instant) -> Option<RouteFault> {
        let Self::Failing { fault, since, until } = self else { return None };
        (since + MIN_OUTAGE <= until && now < until + MEMORY).then_some(fault)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_is_reported_if_it_lasts_is_recent_and_hits_all_clients() {
        let start = Instant::now();
        let end = start + MIN_OUTAGE;
        let fault = RouteFault::NoAnswer;
        let once = Health::Unknown.add_failure(fault, start, start);
        assert_eq!(once.find_lasting_fault(end), None);
        assert_eq!(once.add_failure(fault, end, end).find_lasting_fault(end), Some(fault));
        assert_eq!(once.add_failure(fault, end, end).find_lasting_fault(end + MEMORY), None);
        assert_eq!(Health::Working.add_failure(fault, start, end).find_lasting_fault(end), None);
    }
}
