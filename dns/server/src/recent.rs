//! Remembers keys for a few seconds, in constant memory and without a lock. A key may push out an earlier one.

use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// Readers mostly look for a key within milliseconds, in which few others arrive.
const SLOTS: usize = 4_096;
/// A key lasts this many seconds, or up to one more. Workloads wait 3 s for a silent server before their next query.
const LIFETIME: u64 = 4;
/// The bits of a slot that hold the second of the insertion. The others hold a part of the key's hash.
const TIME: u64 = u32::MAX as u64;

/// The keys of the last seconds.
pub(crate) struct Recent {
    hasher: RandomState,
    start: Instant,
    slots: Vec<AtomicU64>,
}

impl Default for Recent {
    fn default() -> Self {
        let slots = std::iter::repeat_with(AtomicU64::default).take(SLOTS).collect();
        Self { hasher: RandomState::new(), start: Instant::now(), slots }
    }
}

impl Recent {
    pub(crate) fn insert(&self, key: impl Hash, now: Instant) {
        let (slot, tag) = self.locate(key);
        slot.store(tag | self.seconds(now), Ordering::Relaxed);
    }

    pub(crate) fn remove(&self, key: impl Hash) {
        let (slot, tag) = self.locate(key);
        if slot.load(Ordering::Relaxed) & !TIME == tag {
            slot.store(0, Ordering::Relaxed);
        }
    }

    pub(crate) fn contains(&self, key: impl Hash, now: Instant) -> bool {
        let (slot, tag) = self.locate(key);
        let held = slot.load(Ordering::Relaxed);
        held & !TIME == tag && self.seconds(now) <= (held & TIME) + LIFETIME
    }

    fn locate(&self, key: impl Hash) -> (&AtomicU64, u64) {
        let hash = self.hasher.hash_one(key);
        (&self.slots[usize::try_from(hash % SLOTS as u64).unwrap_or(0)], hash & !TIME)
    }

    fn seconds(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.start).as_secs() & TIME
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn key_lasts_until_it_expires_or_is_removed() {
        let recent = Recent::default();
        let now = Instant::now();
        recent.insert("db", now);
        assert!(recent.contains("db", now + Duration::from_secs(4)));
        assert!(!recent.contains("db", now + Duration::from_secs(5)));
        assert!(!recent.contains("web", now));
        recent.remove("db");
        assert!(!recent.contains("db", now));
    }
}
