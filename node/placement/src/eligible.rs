//! Indexes the nodes that are eligible for a specification, to find a replica's top nodes by rendezvous rank quickly.
//!
//! A higher hash gives a better rank. So among nodes of similar weight, a node whose hash is below a floor cannot be a
//! top node, and its rank (a logarithm) is never computed. The index does not know free room, which changes with every
//! assignment; the caller can filter out full nodes.

use alloc::vec::Vec;
use core::cmp::Reverse;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Constraint, DriverKind, ServiceSpec, TaintEffect, Toleration};

use super::constraints::ConstraintSet;
use super::filter::{Candidate, Misfit, eligibility_misfit};
use super::rank::{PREFIX_BITS, Rank, first_below, hash_prefix, pair_hash, prefix_parts, rank_of};

/// How many of the highest hashes a search tries first. If most nodes can take the replica, this guess finds fewer than
/// `most` nodes in one of a thousand searches. Each additional hash costs time.
const fn first_guess(most: usize) -> usize {
    most.saturating_mul(2).saturating_add(4)
}

/// The factor by which a search widens when it has found too few nodes.
const WIDEN_BY: usize = 8;

/// Weights that differ by at most one part in this many form a class, and share the floor of the heaviest.
const SIMILAR_WEIGHT: u64 = 8;

/// The parts of a specification that decide whether a node is eligible. Many specifications share them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct NodeRequirements<'a> {
    driver: DriverKind,
    constraints: &'a [Constraint],
    tolerated: &'a [Toleration],
}

impl<'a> NodeRequirements<'a> {
    pub(super) fn of(spec: &'a ServiceSpec) -> Self {
        Self { driver: spec.workload.driver(), constraints: &spec.constraints, tolerated: &spec.placing.tolerations }
    }
}

/// The weight and index of each candidate, sorted by weight.
#[derive(Debug)]
pub(super) struct ByWeight(Vec<(u64, usize)>);

impl ByWeight {
    pub(super) fn new(nodes: &[Candidate<'_>]) -> Self {
        let mut all: Vec<(u64, usize)> = nodes.iter().enumerate().map(|(index, c)| (c.weight, index)).collect();
        all.sort_unstable();
        Self(all)
    }
}

/// The nodes that meet one set of requirements.
#[derive(Debug)]
pub(super) struct EligibleSet<'a> {
    pub(super) requirements: NodeRequirements<'a>,
    pub(super) rows: RankIndex,
    /// The eligibility of each candidate, by its index.
    suits: Vec<Eligibility>,
}

/// Whether a node meets a set of requirements.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Eligibility {
    Never,
    /// A cordon or taint keeps new replicas off the node, but the replicas that run there can be updated.
    UpdatesOnly,
    Always,
}

/// Nodes grouped by similar weight. The classes that most likely hold the top nodes come first.
#[derive(Clone, Debug, Default)]
pub(super) struct RankIndex(Vec<WeightClass>);

/// Nodes of similar weight, sorted by weight.
#[derive(Clone, Debug)]
struct WeightClass {
    lightest: u64,
    heaviest: u64,
    /// The hash, weight and candidate index of each node.
    nodes: Vec<(u64, u64, u32)>,
    /// The parts of each hash from which [`hash_prefix`] is computed. Every decision reads all of them.
    strides: Vec<Stride>,
}

/// How many nodes are checked in one batch. In most batches, no hash prefix reaches the floor.
const STRIDE: usize = 32;

/// The hash parts of one batch of nodes, padded with zeroes.
type Stride = [[u16; STRIDE]; 3];

impl WeightClass {
    const fn new(weight: u64) -> Self {
        Self { lightest: weight, heaviest: weight, nodes: Vec::new(), strides: Vec::new() }
    }

    /// Adds a node. It must weigh at least as much as the earlier ones.
    fn push(&mut self, hash: u64, weight: u64, index: u32) {
        let at = self.nodes.len() % STRIDE;
        if at == 0 {
            self.strides.push(Stride::default());
        }
        for (all, part) in self.strides.last_mut().into_iter().flatten().zip(prefix_parts(hash)) {
            all[at] = part;
        }
        self.heaviest = weight;
        self.nodes.push((hash, weight, index));
    }

    /// Hash, weight and index of each node.
    fn nodes(&self) -> impl Iterator<Item = (u64, u64, u32)> {
        self.nodes.iter().copied()
    }

    /// Appends the hash and row of each node whose pair hash is at least `floor`. This is most of a decision's cost.
    fn collect_above(&self, replica: u64, floor: u64, high: &mut Vec<(u64, usize)>) {
        let of_replica = prefix_parts(replica);
        let least = u16::try_from(floor >> (64 - PREFIX_BITS)).unwrap_or(u16::MAX);
        for (stride, held) in self.strides.iter().enumerate() {
            let (over, is_any) = prefix_excess(of_replica, held, least);
            if !is_any && least > 0 {
                continue;
            }
            for (at, over) in over.iter().enumerate() {
                let at = stride * STRIDE + at;
                if (*over > 0 || least == 0)
                    && let Some((node, ..)) = self.nodes.get(at)
                {
                    let hash = pair_hash(replica, *node);
                    if hash >= floor {
                        high.push((hash, at));
                    }
                }
            }
        }
    }
}

/// For each node of a batch, the amount by which its hash prefix exceeds `least - 1`, and whether any does. The loop
/// has no branch, so that the compiler vectorizes it.
fn prefix_excess(replica: [u16; 3], [a, b, c]: &Stride, least: u16) -> ([u16; STRIDE], bool) {
    let below = least.saturating_sub(1);
    let mut over = [0; STRIDE];
    let mut any = 0;
    #[allow(clippy::needless_range_loop, reason = "chained iterators are not inlined here and are five times slower")]
    for at in 0..STRIDE {
        over[at] = hash_prefix(replica, [a[at], b[at], c[at]]).saturating_sub(below);
        any |= over[at];
    }
    (over, any > 0)
}

/// One of the top nodes found so far.
#[derive(Clone, Copy)]
struct RankedNode {
    rank: Rank,
    index: u32,
}

/// The top nodes found so far, best first, and how many are wanted.
struct TopNodes<N> {
    best: Vec<RankedNode>,
    most: usize,
    /// Returns the id of a candidate. Ids break ties between equal ranks.
    node: N,
    /// A reused buffer for the hashes above a floor and their rows.
    high: Vec<(u64, usize)>,
}

impl<N: Fn(usize) -> Option<NodeId>> TopNodes<N> {
    fn comes_before(&self, a: &RankedNode, b: &RankedNode) -> bool {
        a.rank < b.rank || (a.rank == b.rank && (self.node)(a.index as usize) < (self.node)(b.index as usize))
    }

    /// The last node, once the list is full.
    fn worst(&self) -> Option<&RankedNode> {
        self.best.last().filter(|_| self.best.len() >= self.most)
    }

    /// The lowest hash with which a node of this weight can enter the list.
    fn floor(&self, weight: u64) -> u64 {
        self.worst().map_or(0, |worst| first_below(Rank(worst.rank.0.saturating_add(1)), weight))
    }

    /// Considers the nodes of a class whose hash is in `floor..ceiling`. The highest hashes go first, because they have
    /// the best ranks among nodes of equal weight.
    fn scan_class(
        &mut self,
        replica: u64,
        class: &WeightClass,
        floor: u64,
        ceiling: Option<u64>,
        admits: &impl Fn(usize) -> bool,
    ) {
        let mut high = core::mem::take(&mut self.high);
        class.collect_above(replica, floor, &mut high);
        if let Some(ceiling) = ceiling {
            high.retain(|(hash, _)| *hash < ceiling);
        }
        high.sort_unstable_by_key(|(hash, _)| Reverse(*hash));
        for (hash, at) in high.drain(..) {
            let Some((_, weight, index)) = class.nodes.get(at) else { break };
            let best = rank_of(hash, class.heaviest);
            // The remaining nodes have lower hashes and no more weight than the heaviest, so none can rank better.
            if self.worst().is_some_and(|worst| worst.rank < best) {
                break;
            }
            let rank = if *weight == class.heaviest { best } else { rank_of(hash, *weight) };
            let found = RankedNode { rank, index: *index };
            if self.worst().is_some_and(|worst| self.comes_before(worst, &found)) || !admits(*index as usize) {
                continue;
            }
            let place = self.best.iter().rposition(|other| self.comes_before(other, &found)).map_or(0, |at| at + 1);
            self.best.insert(place, found);
            self.best.truncate(self.most);
        }
        self.high = high;
    }
}

impl<'a> EligibleSet<'a> {
    /// Finds and indexes the eligible nodes of a specification.
    pub(super) fn new(spec: &'a ServiceSpec, nodes: &[Candidate<'_>], order: &ByWeight) -> Self {
        let terms = ConstraintSet::of(spec);
        let taints = &spec.placing.tolerations;
        let ends = Some(TaintEffect::NoExecute);
        let suits = |candidate: &Candidate<'_>| match eligibility_misfit(&terms, spec, candidate) {
            None => Eligibility::Always,
            Some(Misfit::Cordoned | Misfit::Tainted(_))
                if candidate.orders.find_untolerated_taint(taints, ends).is_none() =>
            {
                Eligibility::UpdatesOnly
            }
            Some(_) => Eligibility::Never,
        };
        let suits: Vec<Eligibility> = nodes.iter().map(suits).collect();
        let suiting = order.0.iter().filter(|(_, index)| suits.get(*index) == Some(&Eligibility::Always));
        let rows = RankIndex::new(
            suiting.filter_map(|(weight, index)| Some((nodes.get(*index)?.hash, *weight, u32::try_from(*index).ok()?))),
        );
        Self { requirements: NodeRequirements::of(spec), rows, suits }
    }

    pub(super) fn suits(&self, index: usize) -> bool {
        self.suits.get(index) == Some(&Eligibility::Always)
    }

    /// True if a candidate may update the replicas that it already runs.
    pub(super) fn allows_updates(&self, index: usize) -> bool {
        self.suits.get(index).is_some_and(|suits| *suits != Eligibility::Never)
    }
}

impl RankIndex {
    /// Builds the index from the hash, weight and candidate index of each node, sorted by weight.
    fn new(nodes: impl Iterator<Item = (u64, u64, u32)>) -> Self {
        let mut classes: Vec<WeightClass> = Vec::new();
        for (hash, weight, index) in nodes {
            match classes.last_mut().filter(|class| weight - class.lightest <= class.lightest / SIMILAR_WEIGHT) {
                Some(class) => class.push(hash, weight, index),
                None => {
                    let mut class = WeightClass::new(weight);
                    class.push(hash, weight, index);
                    classes.push(class);
                }
            }
        }
        classes.sort_by_key(|class| Reverse(u128::from(class.heaviest) * class.nodes.len() as u128));
        Self(classes)
    }

    /// A copy with only the nodes whose candidate index passes the filter.
    pub(super) fn filtered(&self, stays: impl Fn(usize) -> bool) -> Self {
        let mut classes: Vec<&WeightClass> = self.0.iter().collect();
        classes.sort_by_key(|class| class.lightest);
        Self::new(classes.into_iter().flat_map(WeightClass::nodes).filter(|(.., index)| stays(*index as usize)))
    }

    pub(super) fn len(&self) -> usize {
        self.0.iter().map(|class| class.nodes.len()).sum()
    }

    /// Counts the nodes whose candidate index passes the filter.
    pub(super) fn count(&self, is_such: impl Fn(usize) -> bool) -> usize {
        self.0.iter().flat_map(WeightClass::nodes).filter(|(.., index)| is_such(*index as usize)).count()
    }

    /// The candidate index of each node, and its rendezvous rank for a replica.
    pub(super) fn ranks(&self, replica: u64) -> impl Iterator<Item = (usize, Rank)> {
        let nodes = self.0.iter().flat_map(WeightClass::nodes);
        nodes.map(move |(hash, weight, index)| (index as usize, rank_of(pair_hash(replica, hash), weight)))
    }

    /// Up to `most` nodes that pass `admits`, by rank. Also returns whether the first guess found too few of them.
    pub(super) fn first(
        &self,
        replica: u64,
        most: usize,
        node: impl Fn(usize) -> Option<NodeId>,
        admits: impl Fn(usize) -> bool,
    ) -> (Vec<(Rank, usize)>, bool) {
        let mut first = TopNodes {
            best: Vec::with_capacity(most + 1),
            most,
            node,
            high: Vec::with_capacity(2 * first_guess(most)),
        };
        let mut is_sparse = false;
        for class in &self.0 {
            let count = class.nodes.len();
            let mut tried = first_guess(most);
            let mut ceiling = None;
            loop {
                // A guessed floor leaves few nodes to examine. If it yields too few, the next pass lowers it.
                let is_all = tried.saturating_mul(2) >= count;
                let guessed = if is_all { 0 } else { u64::MAX - u64::MAX / count as u64 * tried as u64 };
                let floor = guessed.max(first.floor(class.heaviest));
                first.scan_class(replica, class, floor, ceiling, &admits);
                // No node with a hash below the floor can rank better than the floor itself.
                let is_beyond = |worst: &RankedNode| floor > guessed || worst.rank < rank_of(floor, class.heaviest);
                if is_all || first.worst().is_some_and(is_beyond) {
                    break;
                }
                ceiling = Some(floor);
                tried = tried.saturating_mul(WIDEN_BY);
                is_sparse = true;
            }
        }
        (first.best.into_iter().map(|found| (found.rank, found.index as usize)).collect(), is_sparse)
    }

    /// Up to `most` admitted nodes by preference, then by rank. Scans all nodes: a preferred one may have any rank.
    pub(super) fn top_by_preference<W: Ord + Copy>(
        &self,
        replica: u64,
        most: usize,
        wished: impl Fn(usize) -> W,
        node: impl Fn(usize) -> Option<NodeId>,
        admits: impl Fn(usize) -> bool,
    ) -> Vec<(Rank, usize)> {
        let mut best: Vec<((W, Rank), usize)> = Vec::with_capacity(most + 1);
        for (hash, weight, index) in self.0.iter().flat_map(WeightClass::nodes) {
            let index = index as usize;
            let worst = best.get(most.saturating_sub(1)).map(|(key, _)| *key);
            let wish = wished(index);
            // This rejects most nodes without computing a rank.
            if worst.is_some_and(|(worst, _)| worst < wish) {
                continue;
            }
            let key = (wish, rank_of(pair_hash(replica, hash), weight));
            if worst.is_some_and(|worst| worst < key) || !admits(index) {
                continue;
            }
            let place = best.partition_point(|(other, at)| (*other, node(*at)) < (key, node(index)));
            best.insert(place, (key, index));
            best.truncate(most);
        }
        best.into_iter().map(|((_, rank), index)| (rank, index)).collect()
    }

    /// Counts the admitted nodes that rank before this one.
    pub(super) fn count_before(
        &self,
        replica: u64,
        my_rank: Rank,
        me: Option<NodeId>,
        node: impl Fn(usize) -> Option<NodeId>,
        admits: impl Fn(usize) -> bool,
    ) -> usize {
        let mut count = 0;
        let mut high = Vec::new();
        for class in &self.0 {
            let floor = first_below(Rank(my_rank.0.saturating_add(1)), class.heaviest);
            class.collect_above(replica, floor, &mut high);
            for (hash, at) in high.drain(..) {
                let Some((_, weight, index)) = class.nodes.get(at) else { break };
                let index = *index as usize;
                let rank = rank_of(hash, *weight);
                let is_before = rank < my_rank || (rank == my_rank && node(index) < me);
                count += usize::from(is_before && admits(index));
            }
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use dunlin_gossip::rng::{Rng, Seed};

    use super::*;

    /// Builds an index of random nodes with these weights. The returned nodes are sorted by weight.
    fn rows(weights: &[u64], rng: &mut Rng) -> (RankIndex, Vec<(NodeId, u64, u64)>) {
        let mut nodes: Vec<(NodeId, u64, u64)> =
            weights.iter().map(|w| (NodeId(u128::from(rng.next_u64()).to_be_bytes()), rng.next_u64(), *w)).collect();
        nodes.sort_by_key(|(_, _, weight)| *weight);
        let row = |(index, (_, hash, weight)): (usize, &(NodeId, u64, u64))| (*hash, *weight, index as u32);
        (RankIndex::new(nodes.iter().enumerate().map(row)), nodes)
    }

    /// The clusters are large enough for the search to skip most nodes.
    #[test]
    fn indexed_search_matches_sorting_all_nodes() {
        for seed in 0..90 {
            let mut rng = Seed(seed).rng();
            let few = [1_000, 2_000, 2_000, 8_000][..1 + rng.below(4) as usize].to_vec();
            // Two of three clusters have a few machine sizes and some outliers. In the third, all sizes are random.
            let odd = [8, 8, 1][seed as usize % 3];
            let drawn = |rng: &mut Rng| {
                if rng.below(odd) == 0 { 1 + (rng.below(1 << 20) >> rng.below(20)) } else { *rng.pick(&few).unwrap() }
            };
            let weights: Vec<u64> = (0..1 + rng.below(600)).map(|_| drawn(&mut rng)).collect();
            let (rows, nodes) = rows(&weights, &mut rng);
            let taking = 1 + rng.below(20);
            let full: BTreeSet<usize> = (0..nodes.len()).filter(|_| rng.below(20) >= taking).collect();
            let admits = |index: usize| !full.contains(&index);
            let thin = rows.filtered(admits);
            assert_eq!((thin.len(), thin.count(admits)), (rows.count(admits), rows.count(admits)));
            let node = |index: usize| nodes.get(index).map(|(node, ..)| *node);
            for most in [1, 8, 16] {
                let replica = rng.next_u64();
                let rank = |index: usize| rank_of(pair_hash(replica, nodes[index].1), nodes[index].2);
                let mut all: Vec<usize> = (0..nodes.len()).filter(|index| admits(*index)).collect();
                all.sort_by_key(|index| (rank(*index), node(*index)));
                let naive: Vec<_> = all.iter().take(most).map(|index| (rank(*index), *index)).collect();
                assert_eq!(rows.first(replica, most, node, admits).0, naive, "seed {seed}, {} nodes", nodes.len());
                assert_eq!(thin.first(replica, most, node, |_| true).0, naive, "seed {seed}, filtered index");
                let wished = |index: usize| index % 40 / 3;
                let mut liked = all.clone();
                liked.sort_by_key(|index| wished(*index));
                let naive: Vec<_> = liked.iter().take(most).map(|index| (rank(*index), *index)).collect();
                assert_eq!(
                    rows.top_by_preference(replica, most, wished, node, admits),
                    naive,
                    "seed {seed}, by preference"
                );
                for (before, index) in all.iter().enumerate().step_by(7) {
                    assert_eq!(
                        rows.count_before(replica, rank(*index), node(*index), node, admits),
                        before,
                        "seed {seed}"
                    );
                    assert_eq!(
                        thin.count_before(replica, rank(*index), node(*index), node, |_| true),
                        before,
                        "seed {seed}"
                    );
                }
            }
        }
    }
}
