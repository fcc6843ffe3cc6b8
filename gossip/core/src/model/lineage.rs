//! The descent of data, by which a node tells an ancestor of the live data from a fork.
//!
//! The cuts of a volume form a tree, because data can go back in time: by a takeover, by an operator's choice, or with
//! a snapshot of its disk. Numbers repeat across its branches, so data also carries the path that leads to it.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::VolumeName;
use crate::hash::{hash64, mix};
use crate::hlc::Hlc;
use crate::id::NodeId;

/// The most branches that data remembers.
const MAX_BRANCHES: usize = 24;

/// Identifies the cuts that one run of an agent sends to one node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct BranchId(u32);

impl BranchId {
    /// `run` is drawn at the agent's start, and `since` is the stamp of the data's home.
    #[must_use]
    pub fn new(run: u64, receiver: NodeId, since: Hlc) -> Self {
        Self(mix(mix(run, hash64(&receiver.0)), since.0) as u32)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
struct Branch {
    id: BranchId,
    /// The number of the cut from which it starts.
    after: u64,
}

/// The last branches that lead to some data, oldest first. Data that version 0.3.0 has left has none.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Lineage(Vec<Branch>);

/// The lineage of each of some volumes and folders.
pub type Lineages = BTreeMap<VolumeName, Lineage>;

impl Lineage {
    /// True if no branch is known.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The number of the cut from which its last branch starts.
    #[must_use]
    pub fn last_start(&self) -> Option<u64> {
        self.0.last().map(|branch| branch.after)
    }

    /// The cut with this number.
    #[must_use]
    pub fn mark_at(&self, number: u64) -> Mark {
        Mark { number, lineage: Self(self.0.iter().copied().filter(|branch| branch.after < number).collect()) }
    }

    /// True if a cut lies on this path, or its branch is unknown.
    #[must_use]
    pub fn contains(&self, cut: &Mark) -> bool {
        self.mark_at(cut.number).includes(cut)
    }

    /// True if a cut lies neither on this path nor beyond its end, so that data with this lineage lacks its writes.
    #[must_use]
    pub fn has_left(&self, cut: &Mark) -> bool {
        self.last_start()
            .is_some_and(|start| !self.contains(cut) && !cut.includes(&self.mark_at(start.saturating_add(1))))
    }

    /// True if a cut lies before all branches that this lineage still remembers.
    #[must_use]
    pub fn has_forgotten(&self, cut: &Mark) -> bool {
        // The newest branch may have been dropped again, because it got no cut.
        self.0.len() >= MAX_BRANCHES - 1 && self.find_branch(cut.number).is_none()
    }

    /// True if its next cuts belong to this branch.
    #[must_use]
    pub fn ends_on(&self, id: BranchId) -> bool {
        self.0.last().is_some_and(|last| last.id == id)
    }

    fn find_branch(&self, number: u64) -> Option<Branch> {
        self.0.iter().copied().rfind(|branch| branch.after < number)
    }
}

/// Identifies a cut of one volume or folder, among all that it has ever had.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Mark {
    /// The number of the cut.
    pub number: u64,
    /// The path to it.
    pub lineage: Lineage,
}

impl Mark {
    /// This cut, or else its ancestor with a lower number.
    #[must_use]
    pub fn limit_to(&self, number: u64) -> Self {
        self.lineage.mark_at(self.number.min(number))
    }

    /// The lineage of the cuts that follow this one on a branch.
    #[must_use]
    pub fn continue_on(self, id: BranchId) -> Lineage {
        let Lineage(mut branches) = self.lineage;
        if branches.last().is_none_or(|last| last.id != id) {
            branches.push(Branch { id, after: self.number });
        }
        Lineage(branches.split_off(branches.len().saturating_sub(MAX_BRANCHES)))
    }

    /// True if `other` is this cut or an ancestor of it. Where a branch is unknown, the numbers decide.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        other.number <= self.number && self.shares_branch(other) != Some(false)
    }

    /// True if the branches prove that `other` is this cut or an ancestor of it.
    #[must_use]
    pub fn surely_includes(&self, other: &Self) -> bool {
        other.number <= self.number && self.shares_branch(other) == Some(true)
    }

    fn shares_branch(&self, other: &Self) -> Option<bool> {
        Some(self.lineage.find_branch(other.number)? == other.lineage.find_branch(other.number)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Seed;
    use crate::wire::codec;

    /// Random cuts, each with the index of its parent.
    fn grow_tree(seed: u64) -> Vec<(Mark, usize)> {
        let mut rng = Seed(seed).rng();
        let mut cuts = vec![(Mark::default(), 0)];
        for id in 0..MAX_BRANCHES as u32 {
            let mut parent = rng.below(cuts.len() as u64) as usize;
            for _ in 0..=rng.below(3) {
                let before = cuts[parent].0.clone();
                let number = before.number + 1 + rng.below(2);
                cuts.push((before.continue_on(BranchId(id)).mark_at(number), parent));
                parent = cuts.len() - 1;
            }
        }
        cuts
    }

    #[test]
    fn mark_includes_exactly_its_ancestors() {
        for cuts in (0..20).map(grow_tree) {
            for (index, (mark, _)) in cuts.iter().enumerate() {
                let path: Vec<usize> =
                    core::iter::successors(Some(index), |at| (*at > 0).then(|| cuts[*at].1)).collect();
                for (other, (other_mark, _)) in cuts.iter().enumerate() {
                    assert_eq!(mark.includes(other_mark), path.contains(&other), "{mark:?} {other_mark:?}");
                }
            }
        }
    }

    #[test]
    fn lineage_has_left_only_the_cuts_beside_its_path() {
        let first = Mark::default().continue_on(BranchId(1));
        let live = first.mark_at(10).continue_on(BranchId(2));
        assert!(!live.has_left(&first.mark_at(10)));
        assert!(live.has_left(&first.mark_at(11)));
        assert!(live.has_left(&first.mark_at(3).continue_on(BranchId(3)).mark_at(4)));
        assert!(!live.has_left(&live.mark_at(20).continue_on(BranchId(3)).mark_at(21)), "the record may be old");
        assert!(!live.has_left(&Lineage::default().mark_at(11)), "version 0.3.0 has received that cut");
    }

    #[test]
    fn cut_from_before_the_known_branches_is_forgotten() {
        let first = Mark::default().continue_on(BranchId(0)).mark_at(1);
        let last = (2..100).fold(first.clone(), |mark, id| mark.continue_on(BranchId(id)).mark_at(id.into()));
        assert_eq!(last.lineage.0.len(), MAX_BRANCHES);
        assert!(last.includes(&first));
        assert!(!last.surely_includes(&first));
        assert!(last.lineage.has_forgotten(&first));
        assert!(!last.lineage.has_forgotten(&last));
    }

    #[test]
    fn bytes_of_a_lineage_stay_the_same() {
        let lineage = Lineage::default().mark_at(5).continue_on(BranchId(9));
        assert_eq!(codec::encode(&lineage), [1, 9, 5]);
    }
}
