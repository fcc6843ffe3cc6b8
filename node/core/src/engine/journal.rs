//! Connects the journal, which keeps data for viewers of the cluster, to the node.

use alloc::boxed::Box;

use super::Node;
use crate::journal::Touched;

impl Node {
    /// Starts to record crashes and absences. Problem reports take their start times from them.
    pub const fn keep_journal(&mut self) {
        self.journal.is_kept = true;
    }

    /// True if something changed since the last [`Node::take_touched`].
    #[must_use]
    pub fn is_touched(&self) -> bool {
        self.journal.touched.as_ref().is_some_and(|touched| !touched.is_empty())
    }

    /// Returns the parts that changed since the last call. The first call returns everything, and starts the tracking.
    pub fn take_touched(&mut self) -> Touched {
        self.keep_journal();
        let before = self.journal.touched.replace(Box::default());
        before.map_or_else(|| Touched { everything: true, ..Touched::default() }, |touched| *touched)
    }

    /// Stops tracking changes until the next [`Node::take_touched`].
    pub fn stop_tracking(&mut self) {
        self.journal.touched = None;
    }
}
