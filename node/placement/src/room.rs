//! Amounts of node resources other than devices.

use dunlin_gossip::model::{ExtraResources, Resources, ServiceSpec, Workload};

/// The part of the default reservation that a container keeps on a full node.
const LEAST_DEFAULT: Resources = Resources { cpu_milli: 10, memory_bytes: 16 << 20 };

/// Whether CPU and memory have reservations that nobody wrote.
#[must_use]
pub fn find_defaults(spec: &ServiceSpec) -> (bool, bool) {
    let default = Resources::DEFAULT_REQUEST;
    (
        spec.reservation.cpu_milli == default.cpu_milli && !spec.firm_cpu,
        spec.reservation.memory_bytes == default.memory_bytes && !spec.firm_memory,
    )
}

/// The part of its reservation that a replica never gives up for one that fits nowhere else.
#[must_use]
pub fn firm_reservation(spec: &ServiceSpec) -> Resources {
    if !matches!(spec.workload, Workload::Docker(_)) {
        return spec.reservation;
    }
    let (cpu, memory) = find_defaults(spec);
    Resources {
        cpu_milli: if cpu { LEAST_DEFAULT.cpu_milli } else { spec.reservation.cpu_milli },
        memory_bytes: if memory { LEAST_DEFAULT.memory_bytes } else { spec.reservation.memory_bytes },
    }
}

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
