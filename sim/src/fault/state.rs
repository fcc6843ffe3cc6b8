//! Records which faults the timeline has injected so far, and what each of them hit.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dunlin_core::contract::Input;

use crate::scenario::Step;
use crate::world::net::HostNo;
use crate::world::queue::Nanos;

/// What faults have done so far.
#[derive(Debug, Default)]
pub(crate) struct Faults {
    /// What bit, by the word that scenario files use, and how often.
    pub(crate) bites: BTreeMap<&'static str, u64>,
    /// Lines of the scenario that met nobody: when, and their word.
    pub(super) missed: BTreeSet<(Nanos, &'static str)>,
    /// The timeline as it happened, with every choice made.
    pub(crate) script: Vec<Step>,
    /// How many keys were made for hosts that were set up anew.
    pub(crate) keys: u32,
    /// Inputs that had to wait for the end of the call that caused them.
    pub(crate) inbox: VecDeque<(HostNo, u32, Input)>,
    /// Hosts whose disks were saved, in order: the next to crash.
    pub(super) saved: Vec<HostNo>,
    /// Hosts that died with everything, when, and who already knows.
    pub(super) dead: BTreeMap<HostNo, (Nanos, BTreeSet<HostNo>)>,
    /// The hosts that must keep all promises by themselves; all, as long as there is no core.
    pub(super) core: Option<BTreeSet<HostNo>>,
}

impl Faults {
    /// Something has had an effect.
    pub(crate) fn bite(&mut self, word: &'static str) {
        *self.bites.entry(word).or_default() += 1;
    }

    /// An observer holds a host down: the time since its death, if it is dead and this is news.
    pub(crate) fn detected(&mut self, by: HostNo, about: HostNo, now: Nanos) -> Option<Nanos> {
        let (since, known) = self.dead.get_mut(&about)?;
        known.insert(by).then(|| now - *since)
    }

    /// True once faults have come to an end among the core.
    pub(crate) const fn is_calm(&self) -> bool {
        self.core.is_some()
    }

    /// True if promises are judged at this host: it is not one of those that stand still for good.
    pub(crate) fn is_judged(&self, host: HostNo) -> bool {
        self.core.as_ref().is_none_or(|core| core.contains(&host))
    }
}
