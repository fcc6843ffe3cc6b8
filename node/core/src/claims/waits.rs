//! A table of replicas, each with an optional time at which it is due.
//!
//! In a large deploy or failure, every node adds, reschedules and removes every replica. So a lookup compares the name
//! of a service only once, and the due times are only counted: a plan gives most of its replicas the same time.

use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;
use alloc::vec::Vec;

use dunlin_gossip::model::{ReplicaKey, ServiceKey, Slot};
use dunlin_gossip::time::Instant;

/// The number of replicas that are due at each time.
#[derive(Clone, Debug, Default)]
struct DueCounts(BTreeMap<Instant, usize>);

impl DueCounts {
    /// Changes the due time of one replica.
    fn set(&mut self, due: &mut Option<Instant>, at: Option<Instant>) {
        if let Some(at) = at {
            *self.0.entry(at).or_default() += 1;
        }
        if let Some(old) = core::mem::replace(due, at)
            && let Entry::Occupied(mut count) = self.0.entry(old)
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

/// The waiting replicas, with a value for each.
#[derive(Clone, Debug)]
pub(super) struct Waits<V> {
    services: BTreeMap<ServiceKey, BTreeMap<Slot, (Option<Instant>, V)>>,
    counts: DueCounts,
    len: usize,
}

impl<V> Default for Waits<V> {
    fn default() -> Self {
        Self { services: BTreeMap::new(), counts: DueCounts::default(), len: 0 }
    }
}

impl<V> Waits<V> {
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn get(&self, replica: &ReplicaKey) -> Option<&V> {
        self.services.get(&replica.service)?.get(&replica.slot).map(|(_, value)| value)
    }

    /// When a replica is due. None if it does not wait, or is due only after a change.
    pub(super) fn due_at(&self, replica: &ReplicaKey) -> Option<Instant> {
        self.services.get(&replica.service)?.get(&replica.slot)?.0
    }

    pub(super) fn get_mut(&mut self, replica: &ReplicaKey) -> Option<&mut V> {
        self.services.get_mut(&replica.service)?.get_mut(&replica.slot).map(|(_, value)| value)
    }

    /// Makes a replica due. It gets `value` only if it is new.
    pub(super) fn add(&mut self, replica: &ReplicaKey, value: V, now: Instant) {
        let entry = self.services.entry(replica.service.clone()).or_default().entry(replica.slot);
        self.len += usize::from(matches!(entry, Entry::Vacant(_)));
        let (due, _) = entry.or_insert((None, value));
        self.counts.set(due, Some(now));
    }

    pub(super) fn remove(&mut self, replica: &ReplicaKey) -> Option<V> {
        let slots = self.services.get_mut(&replica.service)?;
        let (mut due, value) = slots.remove(&replica.slot)?;
        if slots.is_empty() {
            self.services.remove(&replica.service);
        }
        self.len -= 1;
        self.counts.set(&mut due, None);
        Some(value)
    }

    pub(super) fn set_due(&mut self, replica: &ReplicaKey, at: Option<Instant>) {
        if let Some((due, _)) = self.services.get_mut(&replica.service).and_then(|slots| slots.get_mut(&replica.slot)) {
            self.counts.set(due, at);
        }
    }

    /// Makes all replicas due. An overdue one keeps its time, or the same replicas would always come first.
    pub(super) fn make_all_due(&mut self, now: Instant) {
        for (due, _) in self.services.values_mut().flat_map(BTreeMap::values_mut) {
            if due.is_none_or(|at| at > now) {
                self.counts.set(due, Some(now));
            }
        }
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        self.counts.0.keys().next().copied()
    }

    /// Returns at most `most` due replicas, the earliest first. They stay in the table, without a due time.
    pub(super) fn take_due(&mut self, now: Instant, most: usize) -> Vec<ReplicaKey> {
        let mut found = Vec::new();
        for (service, slots) in &mut self.services {
            let overdue = slots.iter_mut().filter(|(_, (due, _))| due.is_some_and(|at| at <= now));
            found.extend(overdue.map(|(slot, (due, _))| (due, service, slot)));
        }
        found.sort_by_key(|(due, ..)| **due);
        found.truncate(most);

        let mut taken = Vec::with_capacity(found.len());
        for (due, service, slot) in found {
            self.counts.set(due, None);
            taken.push(ReplicaKey { service: service.clone(), slot: *slot });
        }
        taken
    }
}
