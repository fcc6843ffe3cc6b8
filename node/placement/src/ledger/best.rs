//! Finds the nodes that compete for a replica by score.
//!
//! Learnt reservations count as used room as long as a replica fits on some node, which keeps it off busy nodes. If it
//! fits only without them, the ledger releases them on all nodes for the rest of the plan. A replica that would not fit
//! even then releases nothing.

use alloc::vec::Vec;

use super::super::fit::ScoredCandidate;
use super::super::room::Room;
use super::{PlanLedger, PreparedReplica};

impl PlanLedger<'_> {
    /// The first [`K`](crate::K) nodes by preference and rank on which a replica fits, best score first.
    pub fn best_k(&mut self, prepared: &PreparedReplica<'_>) -> Vec<ScoredCandidate> {
        let (mut first, mut is_sparse) = self.top_nodes(prepared, self.k);
        if first.is_empty() && self.counts_learnt && self.fits_without_learnt(prepared) {
            self.release_learnt();
            (first, is_sparse) = self.top_nodes(prepared, self.k);
        }
        if is_sparse {
            self.drop_full_nodes(prepared);
        }
        let mut best: Vec<ScoredCandidate> =
            first.into_iter().filter_map(|(rank, i)| self.score(prepared, i, rank)).collect();
        // Node ids break ties. They are read only for a tie, because reading them can miss the cache.
        let key = |scored: &ScoredCandidate| (scored.score, scored.rank);
        best.sort_unstable_by(|a, b| key(a).cmp(&key(b)).then_with(|| self.node(a.index).cmp(&self.node(b.index))));
        best
    }

    fn fits_without_learnt(&self, prepared: &PreparedReplica<'_>) -> bool {
        let needed = Room::needed(prepared.waiting.spec);
        let eligible = self.eligible_set(prepared);
        self.summaries.iter().enumerate().any(|(index, summary)| {
            let left = Room { base: summary.left.base.plus(&summary.soft), ..summary.left };
            left.holds(&needed)
                && eligible.is_some_and(|set| set.suits(index))
                && self.has_devices(prepared, index)
                && (!prepared.is_special || self.special_misfit(prepared, index).is_none())
        })
    }

    fn release_learnt(&mut self) {
        for summary in &mut self.summaries {
            summary.left.base = summary.left.base.plus(&core::mem::take(&mut summary.soft));
        }
        self.counts_learnt = false;
        self.demands.clear_indexes();
    }
}
