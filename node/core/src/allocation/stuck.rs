//! Recognises a workload that does not exit even when killed.

use super::OwnAllocation;
use crate::data::homes::keeps_data;

impl OwnAllocation {
    /// True if its replica leaves nothing behind when it moves: no data, no unfinished job, and no slot of this node.
    pub(crate) fn is_movable(&self) -> bool {
        let is_free = |spec| !keeps_data(&self.record.replica, spec);
        !self.is_bound() && self.job().is_none() && self.spec().is_some_and(is_free)
    }

    /// True if another run of its replica may start on another node while this one continues.
    pub(crate) fn may_be_abandoned(&self) -> bool {
        self.is_movable() && !self.is_leased()
    }
}
