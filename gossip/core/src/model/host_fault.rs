//! The faults of a host whose agent still answers.

use alloc::collections::BTreeMap;
use core::fmt;

use serde::{Deserialize, Serialize};

use super::Workload;
use crate::time::Wall;

/// A fault that keeps a live node from running some or all workloads.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum HostFault {
    /// The host had a container engine, which does not answer now.
    EngineDown,
    /// The file system of the agent's data directory has no room.
    DiskFull,
    /// That file system does not answer.
    DiskHung,
    /// The engine's data is on another file system, which has no room.
    EngineDiskFull,
}

/// A host's faults, each with the time at which it began.
pub type HostFaults = BTreeMap<HostFault, Wall>;

impl HostFault {
    /// True if the host cannot start this workload during the fault.
    #[must_use]
    pub const fn affects(self, workload: &Workload) -> bool {
        self.affects_state() || matches!(workload, Workload::Docker(_))
    }

    /// True if the node may be unable to store the cluster's state during the fault.
    #[must_use]
    pub const fn affects_state(self) -> bool {
        matches!(self, Self::DiskFull | Self::DiskHung)
    }
}

impl fmt::Display for HostFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::EngineDown => "the host's container engine does not answer",
            Self::DiskFull => "the host's disk is full",
            Self::DiskHung => "the host's disk does not answer",
            Self::EngineDiskFull => "the disk of the host's container engine is full",
        })
    }
}
