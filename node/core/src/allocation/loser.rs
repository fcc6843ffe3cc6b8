//! The rules for an allocation whose claim lost against another node's claim.

use dunlin_gossip::model::{Phase, Workload};
use dunlin_gossip::time::Instant;

use super::OwnAllocation;
use super::uptime::MIN_UPTIME;
use crate::data::homes::keeps_data;

impl OwnAllocation {
    /// True for a container that has just started, was never ready, and writes no persistent data.
    pub(crate) fn has_nothing_to_save(&self, now: Instant) -> bool {
        let Some(spec) = self.spec().filter(|spec| matches!(spec.workload, Workload::Docker(_))) else { return false };
        let is_young = self.record.phase == Phase::Starting || now.since(self.started) < MIN_UPTIME;
        is_young && !self.record.ready_once && self.job().is_none() && !keeps_data(&self.record.replica, spec)
    }
}
