//! Records which faults the timeline has injected so far, and what each of them hit.

use std::collections::{BTreeMap, BTreeSet};

use crate::scenario::Step;
use crate::world::net::HostNo;
use crate::world::queue::Nanos;

/// The faults of a run so far.
#[derive(Debug, Default)]
pub(crate) struct Faults {
    /// How often each kind of fault had an effect, by its keyword in scenario files.
    pub(crate) effect_counts: BTreeMap<&'static str, u64>,
    /// The time and keyword of each scenario step that hit no host.
    pub(super) missed: BTreeSet<(Nanos, &'static str)>,
    /// The timeline as it happened, with all random choices made.
    pub(crate) script: Vec<Step>,
    /// How many keys were made for reinstalled hosts.
    pub(crate) keys: u32,
    /// Hosts whose disks were saved, in order. They are the next to crash.
    pub(super) saved: Vec<HostNo>,
    /// Crashed hosts, each with the time of its crash and the hosts that have detected it.
    pub(super) dead: BTreeMap<HostNo, (Nanos, BTreeSet<HostNo>)>,
    /// The hosts that must keep all invariants without the others. `None` before the calm phase.
    pub(super) core: Option<BTreeSet<HostNo>>,
}

impl Faults {
    /// Counts one effect of a fault.
    pub(crate) fn count_effect(&mut self, word: &'static str) {
        *self.effect_counts.entry(word).or_default() += 1;
    }

    /// Records that `by` declared a host down. Returns the time since the crash, if it is dead and `by` did not know.
    pub(crate) fn detected(&mut self, by: HostNo, about: HostNo, now: Nanos) -> Option<Nanos> {
        let (since, known) = self.dead.get_mut(&about)?;
        known.insert(by).then(|| now - *since)
    }

    /// True once the calm phase has started.
    pub(crate) const fn is_calm(&self) -> bool {
        self.core.is_some()
    }

    /// True if invariants are checked on this host. Hosts outside the core are paused forever and exempt.
    pub(crate) fn is_judged(&self, host: HostNo) -> bool {
        self.core.as_ref().is_none_or(|core| core.contains(&host))
    }
}
