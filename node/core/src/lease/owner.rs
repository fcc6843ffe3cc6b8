//! Tells whether an own allocation runs under a lease.

use dunlin_gossip::model::Prefer;

use crate::allocation::OwnAllocation;

impl OwnAllocation {
    /// True if the allocation may run only under a lease.
    pub(crate) fn is_leased(&self) -> bool {
        self.spec().is_some_and(|spec| spec.prefer == Prefer::Majority)
    }
}
