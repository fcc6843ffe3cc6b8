//! Tells whether the container engine runs an allocation's health check.

use dunlin_gossip::model::{Probe, Workload};

use super::OwnAllocation;

impl OwnAllocation {
    /// True if its health check is a command inside a container.
    pub(crate) fn is_checked_by_engine(&self) -> bool {
        self.spec().is_some_and(|spec| {
            let is_command = spec.health.as_ref().is_some_and(|check| matches!(check.probe, Probe::Command(_)));
            is_command && matches!(spec.workload, Workload::Docker(_))
        })
    }
}
