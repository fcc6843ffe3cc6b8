//! How nodes compete for a task, with something left out or weighed otherwise: to measure what each part of the order is worth.
//! Scores are those of placement itself; nothing here reckons one.

use dunlin_core::placement::{Asking, DEVICE_PARTS, Fitted, Ground, K, Score, rank};
use dunlin_gossip::model::Resources;
use serde::Serialize;

/// How nodes compete; by default as they do in a flock. Field names are stable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct Contest {
    /// How many candidates compete by score.
    pub k: usize,
    /// What does not count.
    pub without: Option<Key>,
    /// The growth of fragments is told in so many parts of a device.
    pub device_parts: u64,
    /// So many GiB of memory weigh as much as a cpu.
    pub cpu_gib: u64,
}

/// A part of the order that can be left out. Wishes and replicas of the same service are not among them: tasks of a list have
/// neither.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Key {
    /// Whether devices would stand idle beside a task.
    IdleDevices,
    /// By how much fragments would grow.
    Fragments,
    /// How unevenly cpu and memory would be left.
    Uneven,
    /// How much would be left.
    Left,
    /// How large a node is, in the rendezvous order.
    Size,
}

impl Default for Contest {
    fn default() -> Self {
        Self { k: K, without: None, device_parts: DEVICE_PARTS, cpu_gib: rank::CPU_GIB }
    }
}

impl Contest {
    /// A node's weight in the rendezvous order.
    pub(super) fn weight(&self, all: &Resources) -> u64 {
        if self.without == Some(Key::Size) {
            return 1;
        }
        let memory_bytes = all.memory_bytes * rank::CPU_GIB / self.cpu_gib.max(1);
        rank::weight(&Resources { memory_bytes, ..*all })
    }

    /// The index of the candidate that would own a task.
    pub(super) fn head<'a>(&self, ground: &mut Ground<'a>, asking: &Asking<'a>) -> Option<usize> {
        let Some(key) = self.without else { return ground.head_of(asking) };
        let order = |fitted: &Fitted| (key.left_out_of(fitted.score), fitted.rank);
        ground.best_k(asking).into_iter().min_by_key(order).map(|best| best.index)
    }
}

impl Key {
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
