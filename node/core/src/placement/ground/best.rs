//! Who competes for a replica.
//!
//! What nodes reserve only because it was learnt counts like all else as long as a replica fits somewhere beside it: so
//! busy nodes are left alone while others have room. Where it fits nowhere else, all that is learnt makes way, for the
//! rest of the plan. Never: for a replica to which that would be of no use.

use alloc::vec::Vec;

use super::super::fit::Fitted;
use super::super::room::Room;
use super::{Asking, Ground};

impl Ground<'_> {
    /// The first [`K`](crate::placement::K) by wishes and rank on which it fits, best score first.
    pub fn best_k(&mut self, asking: &Asking<'_>) -> Vec<Fitted> {
        let (mut first, mut is_sparse) = self.first(asking, self.k);
        if first.is_empty() && self.keeps_learnt && self.fits_without_learnt(asking) {
            self.give_learnt_back();
            (first, is_sparse) = self.first(asking, self.k);
        }
        if is_sparse {
            self.thin_out(asking);
        }
        let mut best: Vec<Fitted> = first.into_iter().filter_map(|(rank, i)| self.fitted(asking, i, rank)).collect();
        // The node's id decides where all else is equal, which is rare: it lies elsewhere.
        let key = |fitted: &Fitted| (fitted.score, fitted.rank);
        best.sort_unstable_by(|a, b| key(a).cmp(&key(b)).then_with(|| self.node(a.index).cmp(&self.node(b.index))));
        best
    }

    fn fits_without_learnt(&self, asking: &Asking<'_>) -> bool {
        let (needed, field) = (Room::needed(asking.waiting.spec), self.field(asking));
        let mut all = self.scene.nodes.iter().zip(&self.spots).enumerate();
        all.any(|(index, (candidate, spot))| {
            let left = Room { base: spot.left.base.plus(&candidate.yields), ..spot.left };
            left.holds(&needed)
                && field.is_some_and(|field| field.suits(index))
                && self.has_devices(asking, index)
                && (!asking.is_special || self.special_misfit(asking, index).is_none())
        })
    }

    fn give_learnt_back(&mut self) {
        for (spot, candidate) in self.spots.iter_mut().zip(self.scene.nodes) {
            spot.left.base = spot.left.base.plus(&candidate.yields);
        }
        self.keeps_learnt = false;
        self.demands.forget();
    }
}
