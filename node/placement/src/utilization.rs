//! Computes how full each node is, and the mean over the nodes that are eligible for a specification.
//!
//! Utilization is measured in the unit of node weights, so the mean is what rendezvous hashing gives in the long run.
//! It uses integers only. `claims::rebalance` decides what moves.

use alloc::vec::Vec;

use dunlin_gossip::model::{Resources, ServiceSpec};

use super::constraints::ConstraintSet;
use super::eligible::NodeRequirements;
use super::filter::{Candidate, eligibility_misfit};
use super::rank::weight;

/// The utilization of a full node.
pub const FULL: u64 = 1_000_000;

/// The utilization of all candidates.
#[derive(Debug)]
pub struct Utilization<'a> {
    nodes: &'a [Candidate<'a>],
    /// By candidate index: the weight of its reservations.
    taken: Vec<u64>,
    /// For each set of requirements seen so far: the mean utilization of the eligible nodes, and which nodes these are.
    means: Vec<(NodeRequirements<'a>, u64, Vec<bool>)>,
}

/// The ratio of `taken` to `all`, in millionths.
fn share(taken: u64, all: u64) -> u64 {
    u64::try_from(u128::from(taken) * u128::from(FULL) / u128::from(all.max(1))).unwrap_or(u64::MAX)
}

/// The weight of a reservation. Unlike [`weight`], it is zero for an empty one.
fn weight_of(reserved: &Resources) -> u64 {
    if *reserved == Resources::default() { 0 } else { weight(reserved) }
}

impl<'a> Utilization<'a> {
    /// Computes the utilization of each candidate from its free room.
    pub fn new(nodes: &'a [Candidate<'a>]) -> Self {
        let taken = |c: &Candidate<'_>| weight_of(&c.header.allocatable.minus(&c.room.base));
        Self { nodes, taken: nodes.iter().map(taken).collect(), means: Vec::new() }
    }

    /// The utilization of a candidate with an additional reservation.
    pub fn with(&self, index: usize, more: &Resources) -> u64 {
        let taken = self.taken.get(index).copied().unwrap_or(0).saturating_add(weight_of(more));
        self.nodes.get(index).map_or(0, |candidate| share(taken, candidate.weight))
    }

    /// The mean utilization of the nodes that are eligible for a specification. None if this candidate is not eligible.
    pub fn mean(&mut self, spec: &'a ServiceSpec, index: usize) -> Option<u64> {
        let requirements = NodeRequirements::of(spec);
        let at = self.means.iter().position(|(known, ..)| *known == requirements).unwrap_or_else(|| {
            let terms = ConstraintSet::of(spec);
            let suits: Vec<bool> =
                self.nodes.iter().map(|node| eligibility_misfit(&terms, spec, node).is_none()).collect();
            let mut taken = 0_u64;
            let mut all = 0_u64;
            for ((candidate, reserved), _) in
                self.nodes.iter().zip(&self.taken).zip(&suits).filter(|(_, suits)| **suits)
            {
                taken = taken.saturating_add(*reserved);
                all = all.saturating_add(candidate.weight);
            }
            self.means.push((requirements, share(taken, all), suits));
            self.means.len() - 1
        });
        let (_, mean, suits) = self.means.get(at)?;
        (suits.get(index) == Some(&true)).then_some(*mean)
    }

    /// Moves a reservation from one candidate to another.
    pub fn move_one(&mut self, from: usize, to: usize, reserved: &Resources) {
        let size = weight_of(reserved);
        if let Some(taken) = self.taken.get_mut(from) {
            *taken = taken.saturating_sub(size);
        }
        if let Some(taken) = self.taken.get_mut(to) {
            *taken = taken.saturating_add(size);
        }
    }
}
