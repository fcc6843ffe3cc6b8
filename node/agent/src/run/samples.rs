//! The CPU and memory that this node's allocations use. Usage changes all the time, so it is not replicated.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_api::UsageRow;
use dunlin_gossip::model::{AllocId, Resources};
use dunlin_gossip::time::Wall;
use dunlin_peer::Query;

/// Timeout for one node's reply. A slower node is left out of the result.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(2);
/// The largest answer of one node, enough for 10,000 allocations.
const MAX_ANSWER: u64 = 2 << 20;
/// A sample is dropped after this long, which is three sampling periods.
const MAX_AGE: Duration = Duration::from_secs(45);

/// The usage of a node's allocations.
pub(crate) const USAGE: Query<(), Vec<UsageRow>> = Query::new("usage", MAX_ANSWER, TIMEOUT);

/// The last sample of each allocation of this node.
#[derive(Debug, Default)]
pub(crate) struct Samples {
    last: BTreeMap<AllocId, (Resources, Wall)>,
    pruned_at: Wall,
}

impl Samples {
    pub(crate) fn record(&mut self, alloc: AllocId, used: Resources, wall: Wall) {
        if wall.distance(self.pruned_at) > MAX_AGE {
            self.last.retain(|_, (_, at)| wall.distance(*at) <= MAX_AGE);
            self.pruned_at = wall;
        }
        self.last.insert(alloc, (used, wall));
    }

    /// The recent samples.
    pub(crate) fn rows(&self, wall: Wall) -> Vec<UsageRow> {
        let recent = self.last.iter().filter(|(_, (_, at))| wall.distance(*at) <= MAX_AGE);
        let row = |(alloc, (used, at)): (&AllocId, &(Resources, Wall))| UsageRow {
            allocation: alloc.to_string(),
            cpu_milli: used.cpu_milli,
            memory_bytes: used.memory_bytes,
            at_ms: at.0,
        };
        recent.map(row).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_sample_is_hidden_and_then_dropped() {
        let mut samples = Samples::default();
        let later = Wall(1).plus(MAX_AGE);
        samples.record(AllocId(1), Resources::default(), Wall(0));
        assert_eq!((samples.rows(Wall(0)).len(), samples.rows(later).len()), (1, 0));
        samples.record(AllocId(2), Resources::default(), later);
        assert_eq!(samples.last.keys().collect::<Vec<_>>(), [&AllocId(2)]);
    }
}
