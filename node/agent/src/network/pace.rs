//! Slows the worker down while many containers start. Each start changes the map, and each map costs a run of `nft`.

use std::time::Duration;

use dunlin_network::{NetworkMap, Readiness, Replica};
use tokio::time::Instant;

/// The maps that are applied without a pause after a quiet time. One container's start makes three.
const BURST: u32 = 6;
/// The time between further maps. A guess: an engine that starts many containers takes longer for each.
const INTERVAL: Duration = Duration::from_millis(500);

/// A token bucket for maps.
pub(super) struct Pace {
    /// When the bucket is full again.
    full_at: Instant,
}

impl Pace {
    pub(super) const fn new(now: Instant) -> Self {
        Self { full_at: now }
    }

    /// Notes that the worker has applied a map. Returns when it may apply the next.
    pub(super) fn record(&mut self, now: Instant) -> Instant {
        let debt = (self.full_at.saturating_duration_since(now) + INTERVAL).min(INTERVAL * BURST);
        self.full_at = now + debt;
        now + debt.saturating_sub(INTERVAL * (BURST - 1))
    }
}

/// True if a map must not wait, because the applied one may send clients to a host or a replica that is going away.
pub(super) fn is_urgent(applied: &NetworkMap, next: &NetworkMap) -> bool {
    applied.hosts != next.hosts
        || applied.services.iter().any(|(key, service)| {
            let replicas = next.services.get(key).map_or(&[][..], |service| &service.replicas);
            service.replicas.iter().any(|replica| is_withdrawn(replica, replicas))
        })
}

/// True if a running replica is missing from the sorted list `next`, or has changed other than by becoming ready.
fn is_withdrawn(replica: &Replica, next: &[Replica]) -> bool {
    let order = |replica: &Replica| (replica.slot, replica.node, replica.alloc);
    let unharmed = [*replica, Replica { readiness: Readiness::Ready, ..*replica }];
    replica.is_running()
        && !next.binary_search_by_key(&order(replica), order).is_ok_and(|at| unharmed.contains(&next[at]))
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::id::NodeId;
    use dunlin_gossip::model::{AllocId, Slot};
    use dunlin_network::Location;

    use super::*;

    #[test]
    fn maps_wait_only_after_a_burst_and_for_one_interval_at_most() {
        let start = Instant::now();
        let mut pace = Pace::new(start);
        for now in [start, start + INTERVAL * BURST] {
            assert!((1..BURST).all(|_| pace.record(now) == now));
            assert!((0..100).all(|_| pace.record(now) == now + INTERVAL));
        }
    }

    #[test]
    fn replica_is_withdrawn_when_it_stops_or_fails_and_not_when_it_starts() {
        let replica = |readiness| Replica {
            alloc: AllocId(1),
            host_name: None,
            slot: Slot::Number(1),
            node: NodeId([1; 16]),
            location: Location::Host,
            readiness,
            is_suspect: false,
            is_cut_off: false,
        };
        let ready = replica(Readiness::Ready);
        assert!(!is_withdrawn(&replica(Readiness::Starting), &[replica(Readiness::Running)]));
        assert!(!is_withdrawn(&replica(Readiness::Running), &[ready]));
        assert!(is_withdrawn(&ready, &[replica(Readiness::Stopping)]));
        assert!(is_withdrawn(&ready, &[Replica { is_cut_off: true, ..ready }]));
        assert!(is_withdrawn(&ready, &[]));
    }
}
