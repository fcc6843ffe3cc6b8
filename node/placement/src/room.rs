//! Amounts of node resources other than devices.

use dunlin_gossip::model::{ExtraResources, Resources, ServiceSpec};

/// An amount of free or required resources.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Room {
    /// CPU and memory.
    pub base: Resources,
    /// Processes and disk.
    pub further: ExtraResources,
}

impl Room {
    /// The resources that one replica of a specification needs.
    #[must_use]
    pub fn needed(spec: &ServiceSpec) -> Self {
        Self { base: spec.reservation, further: spec.placing.further }
    }

    /// True if `need` fits into `self`.
    #[must_use]
    pub const fn holds(&self, need: &Self) -> bool {
        self.base.holds(&need.base) && self.further.holds(&need.further)
    }

    /// The saturating sum.
    #[must_use]
    pub const fn plus(&self, other: &Self) -> Self {
        Self { base: self.base.plus(&other.base), further: self.further.plus(&other.further) }
    }

    /// The difference, at least zero.
    #[must_use]
    pub const fn minus(&self, other: &Self) -> Self {
        Self { base: self.base.minus(&other.base), further: self.further.minus(&other.further) }
    }

    /// The larger amount of each resource.
    #[must_use]
    pub fn max_each(&self, other: &Self) -> Self {
        Self { base: self.base.max_each(&other.base), further: self.further.max_each(&other.further) }
    }
}
