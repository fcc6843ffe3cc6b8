//! Variants of the placement ranking that omit or reweight one criterion, to measure what each criterion is worth. The
//! scores come from the real placement code.

use dunlin_gossip::model::Resources;
use dunlin_placement::{DEVICE_PARTS, K, PlanLedger, PreparedReplica, Score, ScoredCandidate, rank};
use serde::Serialize;

/// The settings for ranking nodes. The defaults are those of a real cluster. Field names are stable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct Ranking {
    /// The number of candidates that are compared by score.
    pub k: usize,
    /// The criterion to ignore.
    pub without: Option<Criterion>,
    /// The resolution of the fragmentation score, in parts per device.
    pub device_parts: u64,
    /// The GiB of memory that weigh as much as one CPU.
    pub cpu_gib: u64,
}

/// A ranking criterion that can be omitted. Preferences and same-service replicas are not listed, because tasks from a
/// list have neither.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Criterion {
    /// Whether devices would be left idle next to the task.
    IdleDevices,
    /// How much device fragmentation would grow.
    Fragments,
    /// How unbalanced the remaining CPU and memory would be.
    Uneven,
    /// How much capacity would remain.
    Left,
    /// The node's size, which is its weight in the rendezvous order.
    Size,
}

impl Default for Ranking {
    fn default() -> Self {
        Self { k: K, without: None, device_parts: DEVICE_PARTS, cpu_gib: rank::CPU_GIB }
    }
}

impl Ranking {
    /// Returns a node's weight in the rendezvous order.
    pub(super) fn weight(&self, all: &Resources) -> u64 {
        if self.without == Some(Criterion::Size) {
            return 1;
        }
        let memory_bytes = all.memory_bytes * rank::CPU_GIB / self.cpu_gib.max(1);
        rank::weight(&Resources { memory_bytes, ..*all })
    }

    /// Returns the index of the candidate that would get a task.
    pub(super) fn head<'a>(&self, ledger: &mut PlanLedger<'a>, prepared: &PreparedReplica<'a>) -> Option<usize> {
        let Some(key) = self.without else { return ledger.best_node_for(prepared) };
        let order = |fitted: &ScoredCandidate| (key.left_out_of(fitted.score), fitted.rank);
        ledger.best_k(prepared).into_iter().min_by_key(order).map(|best| best.index)
    }
}

impl Criterion {
    fn left_out_of(self, score: Score) -> Score {
        match self {
            Self::IdleDevices => Score { idle_devices: 0, ..score },
            Self::Fragments => Score { fragments: 0, ..score },
            Self::Uneven => Score { uneven: 0, ..score },
            Self::Left => Score { left: 0, ..score },
            Self::Size => score,
        }
    }
}
