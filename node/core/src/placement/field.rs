//! The nodes that suit what a specification demands of a node's nature, laid out so that the first of a replica's rendezvous
//! order are found without looking at most of them twice.
//!
//! The rank falls as the hash grows, so that among nodes of about one weight most are told apart by their hashes alone: a hash
//! below a floor cannot be among the first, and needs no logarithm. Never: what is left on a node, which changes with every
//! replica that a plan gives away; who keeps a layout may thin it out by that.

use alloc::vec::Vec;
use core::cmp::Reverse;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Constraint, DriverKind, ServiceSpec, TaintEffect, Toleration};

use super::filter::{Candidate, Misfit, driver_of, unsuited};
use super::rank::{FRONT, Rank, first_below, front, pair, parts, rank_of};
use super::terms::Terms;

/// How many hashes are looked at first, of nodes that can mostly take it: of as many as are expected here, fewer than are wanted
/// turn up once in a thousand times. Each one more costs.
const fn guess(most: usize) -> usize {
    most.saturating_mul(2).saturating_add(4)
}

/// Where too few of these could take it, so many times as many are looked at.
const FURTHER: usize = 8;

/// Weights that differ by less than this part are about one: they share a floor, which is that of the heaviest.
const ALIKE: u64 = 8;

/// All that decides whether a node's nature suits a specification. Many specifications demand the same.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Nature<'a> {
    driver: DriverKind,
    constraints: &'a [Constraint],
    tolerated: &'a [Toleration],
}

impl<'a> Nature<'a> {
    pub(super) fn of(spec: &'a ServiceSpec) -> Self {
        Self { driver: driver_of(spec), constraints: &spec.constraints, tolerated: &spec.placing.tolerations }
    }
}

/// The candidates in the order of their weights.
#[derive(Debug)]
pub(super) struct ByWeight(Vec<(u64, usize)>);

impl ByWeight {
    pub(super) fn new(nodes: &[Candidate<'_>]) -> Self {
        let mut all: Vec<(u64, usize)> = nodes.iter().enumerate().map(|(index, c)| (c.weight, index)).collect();
        all.sort_unstable();
        Self(all)
    }
}

/// The nodes that meet a demand.
#[derive(Debug)]
pub(super) struct Field<'a> {
    pub(super) nature: Nature<'a>,
    pub(super) rows: Rows,
    /// By the candidate's index.
    suits: Vec<Suits>,
}

/// Whether a node meets a demand.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Suits {
    Never,
    /// It takes nothing new, by a cordon or a taint, and updates what it runs.
    Updates,
    Always,
}

/// Nodes, those of about one weight together; those that are likely to be first in front.
#[derive(Clone, Debug, Default)]
pub(super) struct Rows(Vec<Class>);

/// Nodes of about one weight, in the order of their weights.
#[derive(Clone, Debug)]
struct Class {
    lightest: u64,
    heaviest: u64,
    /// Hash, weight and index among the candidates of each.
    nodes: Vec<(u64, u64, u32)>,
    /// What of each hash goes into a front: every decision looks at all of them.
    strides: Vec<Stride>,
}

/// So many nodes are looked at together: a front that is high is rare.
const STRIDE: usize = 32;

/// The parts of the hashes of some nodes; behind the last node, zeroes.
type Stride = [[u16; STRIDE]; 3];

impl Class {
    const fn new(weight: u64) -> Self {
        Self { lightest: weight, heaviest: weight, nodes: Vec::new(), strides: Vec::new() }
    }

    /// Takes a node in that weighs no less than those before it.
    fn push(&mut self, (hash, weight, index): (u64, u64, u32)) {
        let at = self.nodes.len() % STRIDE;
        if at == 0 {
            self.strides.push(Stride::default());
        }
        for (all, part) in self.strides.last_mut().into_iter().flatten().zip(parts(hash)) {
            all[at] = part;
        }
        self.heaviest = weight;
        self.nodes.push((hash, weight, index));
    }

    /// Hash, weight and index of each node.
    fn nodes(&self) -> impl Iterator<Item = (u64, u64, u32)> {
        self.nodes.iter().copied()
    }

    /// Adds the hashes with a replica that are not below a floor, each with its row. Here is most of what a decision costs.
    fn above(&self, replica: u64, floor: u64, high: &mut Vec<(u64, usize)>) {
        let (of_replica, least) = (parts(replica), u16::try_from(floor >> (64 - FRONT)).unwrap_or(u16::MAX));
        for (stride, held) in self.strides.iter().enumerate() {
            let (over, is_any) = over(of_replica, held, least);
            if !is_any && least > 0 {
                continue;
            }
            for (at, over) in over.iter().enumerate() {
                let at = stride * STRIDE + at;
                if (*over > 0 || least == 0)
                    && let Some((node, ..)) = self.nodes.get(at)
                {
                    let hash = pair(replica, *node);
                    if hash >= floor {
                        high.push((hash, at));
                    }
                }
            }
        }
    }
}

/// By how much the front of each of these nodes with a replica is over what lies below the least, and whether any is. Bare loops
/// without a branch, of which the compiler makes a few instructions for all of them.
fn over(replica: [u16; 3], [a, b, c]: &Stride, least: u16) -> ([u16; STRIDE], bool) {
    let (below, mut over, mut any) = (least.saturating_sub(1), [0; STRIDE], 0);
    #[allow(clippy::needless_range_loop, reason = "chained iterators are calls here, which cost five times as much")]
    for at in 0..STRIDE {
        over[at] = front(replica, [a[at], b[at], c[at]]).saturating_sub(below);
        any |= over[at];
    }
    (over, any > 0)
}

/// A node among the first that were found so far.
#[derive(Clone, Copy)]
struct Found {
    rank: Rank,
    index: u32,
}

/// The first that were found so far, best first, and how many are wanted.
struct First<N> {
    best: Vec<Found>,
    most: usize,
    /// Who a candidate is: where ranks are equal, that decides.
    node: N,
    /// Hashes above a floor, and in which row they are; kept for the next look.
    high: Vec<(u64, usize)>,
}

impl<N: Fn(usize) -> Option<NodeId>> First<N> {
    fn comes_before(&self, a: &Found, b: &Found) -> bool {
        a.rank < b.rank || (a.rank == b.rank && (self.node)(a.index as usize) < (self.node)(b.index as usize))
    }

    /// The last one, once there are enough.
    fn worst(&self) -> Option<&Found> {
        self.best.last().filter(|_| self.best.len() >= self.most)
    }

    /// The least hash that a node of this weight needs to be among the first.
    fn floor(&self, weight: u64) -> u64 {
        self.worst().map_or(0, |worst| first_below(Rank(worst.rank.0.saturating_add(1)), weight))
    }

    /// Looks at those nodes of a class whose hash is not below the floor, but below the ceiling: the highest hashes first,
    /// since of nodes of one weight they are the first by rank.
    fn look(
        &mut self,
        replica: u64,
        class: &Class,
        (floor, ceiling): (u64, Option<u64>),
        admits: &impl Fn(usize) -> bool,
    ) {
        let mut high = core::mem::take(&mut self.high);
        class.above(replica, floor, &mut high);
        if let Some(ceiling) = ceiling {
            high.retain(|(hash, _)| *hash < ceiling);
        }
        high.sort_unstable_by_key(|(hash, _)| Reverse(*hash));
        for (hash, at) in high.drain(..) {
            let Some((_, weight, index)) = class.nodes.get(at) else { break };
            let best = rank_of(hash, class.heaviest);
            // Whoever follows has a lower hash, and weighs no more than the heaviest.
            if self.worst().is_some_and(|worst| worst.rank < best) {
                break;
            }
            let rank = if *weight == class.heaviest { best } else { rank_of(hash, *weight) };
            let found = Found { rank, index: *index };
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

impl<'a> Field<'a> {
    /// Of a specification that demands this.
    pub(super) fn new(spec: &'a ServiceSpec, nodes: &[Candidate<'_>], order: &ByWeight) -> Self {
        let terms = Terms::of(spec);
        let (taints, ends) = (&spec.placing.tolerations, Some(TaintEffect::NoExecute));
        let suits = |candidate: &Candidate<'_>| match unsuited(&terms, spec, candidate) {
            None => Suits::Always,
            Some(Misfit::Cordoned | Misfit::Tainted(_)) if candidate.orders.taint_against(taints, ends).is_none() => {
                Suits::Updates
            }
            Some(_) => Suits::Never,
        };
        let suits: Vec<Suits> = nodes.iter().map(suits).collect();
        let suiting = order.0.iter().filter(|(_, index)| suits.get(*index) == Some(&Suits::Always));
        let rows = Rows::new(
            suiting.filter_map(|(weight, index)| Some((nodes.get(*index)?.hash, *weight, u32::try_from(*index).ok()?))),
        );
        Self { nature: Nature::of(spec), rows, suits }
    }

    pub(super) fn suits(&self, index: usize) -> bool {
        self.suits.get(index) == Some(&Suits::Always)
    }

    /// True if a candidate would update what it runs of this.
    pub(super) fn updates(&self, index: usize) -> bool {
        self.suits.get(index).is_some_and(|suits| *suits != Suits::Never)
    }
}

impl Rows {
    /// Hash, weight and index of each node, in the order of the weights.
    fn new(nodes: impl Iterator<Item = (u64, u64, u32)>) -> Self {
        let mut classes: Vec<Class> = Vec::new();
        for node in nodes {
            let (_, weight, _) = node;
            match classes.last_mut().filter(|class| weight - class.lightest <= class.lightest / ALIKE) {
                Some(class) => class.push(node),
                None => {
                    let mut class = Class::new(weight);
                    class.push(node);
                    classes.push(class);
                }
            }
        }
        classes.sort_by_key(|class| Reverse(u128::from(class.heaviest) * class.nodes.len() as u128));
        Self(classes)
    }

    /// Those that stay, of which this is asked by their index.
    pub(super) fn only(&self, stays: impl Fn(usize) -> bool) -> Self {
        let mut classes: Vec<&Class> = self.0.iter().collect();
        classes.sort_by_key(|class| class.lightest);
        Self::new(classes.into_iter().flat_map(Class::nodes).filter(|(.., index)| stays(*index as usize)))
    }

    pub(super) fn len(&self) -> usize {
        self.0.iter().map(|class| class.nodes.len()).sum()
    }

    /// How many of them are such, by their index.
    pub(super) fn count(&self, is_such: impl Fn(usize) -> bool) -> usize {
        self.0.iter().flat_map(Class::nodes).filter(|(.., index)| is_such(*index as usize)).count()
    }

    /// Each node's place in a replica's rendezvous order.
    pub(super) fn ranks(&self, replica: u64) -> impl Iterator<Item = (usize, Rank)> {
        let nodes = self.0.iter().flat_map(Class::nodes);
        nodes.map(move |(hash, weight, index)| (index as usize, rank_of(pair(replica, hash), weight)))
    }

    /// The first nodes by rank that are admitted, at most so many; and whether most of those that were looked at first were not.
    pub(super) fn first(
        &self,
        replica: u64,
        most: usize,
        node: impl Fn(usize) -> Option<NodeId>,
        admits: impl Fn(usize) -> bool,
    ) -> (Vec<(Rank, usize)>, bool) {
        let mut first =
            First { best: Vec::with_capacity(most + 1), most, node, high: Vec::with_capacity(2 * guess(most)) };
        let mut is_sparse = false;
        for class in &self.0 {
            let (count, mut tried, mut ceiling) = (class.nodes.len(), guess(most), None);
            loop {
                // Few need a closer look when a guess says where the first will be; with a wrong guess, more do.
                let is_all = tried.saturating_mul(2) >= count;
                let guessed = if is_all { 0 } else { u64::MAX - u64::MAX / count as u64 * tried as u64 };
                let floor = guessed.max(first.floor(class.heaviest));
                first.look(replica, class, (floor, ceiling), &admits);
                // Whose hash is below the floor has a rank that is not below this one's.
                let is_beyond = |worst: &Found| floor > guessed || worst.rank < rank_of(floor, class.heaviest);
                if is_all || first.worst().is_some_and(is_beyond) {
                    break;
                }
                (ceiling, tried) = (Some(floor), tried.saturating_mul(FURTHER));
                is_sparse = true;
            }
        }
        (first.best.into_iter().map(|found| (found.rank, found.index as usize)).collect(), is_sparse)
    }

    /// The same by what is wished for, and by rank only where that is equal: whoever has it may be anywhere by rank.
    pub(super) fn first_wished<W: Ord + Copy>(
        &self,
        (replica, most): (u64, usize),
        wished: impl Fn(usize) -> W,
        node: impl Fn(usize) -> Option<NodeId>,
        admits: impl Fn(usize) -> bool,
    ) -> Vec<(Rank, usize)> {
        let mut best: Vec<((W, Rank), usize)> = Vec::with_capacity(most + 1);
        for (hash, weight, index) in self.0.iter().flat_map(Class::nodes) {
            let (index, worst) = (index as usize, best.get(most.saturating_sub(1)).map(|(key, _)| *key));
            let wish = wished(index);
            // Most are told apart by this, which costs less than a rank.
            if worst.is_some_and(|(worst, _)| worst < wish) {
                continue;
            }
            let key = (wish, rank_of(pair(replica, hash), weight));
            if worst.is_some_and(|worst| worst < key) || !admits(index) {
                continue;
            }
            let place = best.partition_point(|(other, at)| (*other, node(*at)) < (key, node(index)));
            best.insert(place, (key, index));
            best.truncate(most);
        }
        best.into_iter().map(|((_, rank), index)| (rank, index)).collect()
    }

    /// How many admitted nodes stand before this one.
    pub(super) fn count_before(
        &self,
        replica: u64,
        (my_rank, me): (Rank, Option<NodeId>),
        node: impl Fn(usize) -> Option<NodeId>,
        admits: impl Fn(usize) -> bool,
    ) -> usize {
        let (mut count, mut high) = (0, Vec::new());
        for class in &self.0 {
            let floor = first_below(Rank(my_rank.0.saturating_add(1)), class.heaviest);
            class.above(replica, floor, &mut high);
            for (hash, at) in high.drain(..) {
                let Some((_, weight, index)) = class.nodes.get(at) else { break };
                let (index, rank) = (*index as usize, rank_of(hash, *weight));
                let is_before = rank < my_rank || (rank == my_rank && node(index) < me);
                count += usize::from(is_before && admits(index));
            }
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;
    use dunlin_gossip::rng::{Rng, Seed};

    /// Nodes of these weights, in the order of the weights.
    fn rows(weights: &[u64], rng: &mut Rng) -> (Rows, Vec<(NodeId, u64, u64)>) {
        let mut nodes: Vec<(NodeId, u64, u64)> =
            weights.iter().map(|w| (NodeId(u128::from(rng.next_u64()).to_be_bytes()), rng.next_u64(), *w)).collect();
        nodes.sort_by_key(|(_, _, weight)| *weight);
        let row = |(index, (_, hash, weight)): (usize, &(NodeId, u64, u64))| (*hash, *weight, index as u32);
        (Rows::new(nodes.iter().enumerate().map(row)), nodes)
    }

    /// Flocks large enough for all that is left out of the search to matter, held against sorting everybody.
    #[test]
    fn the_first_are_those_of_everybody_in_order() {
        for seed in 0..90 {
            let mut rng = Seed(seed).rng();
            let few = [1_000, 2_000, 2_000, 8_000][..1 + rng.below(4) as usize].to_vec();
            // Some flocks have a few kinds of machines and others that are like none, some have none that are alike.
            let odd = [8, 8, 1][seed as usize % 3];
            let drawn = |rng: &mut Rng| {
                if rng.below(odd) == 0 { 1 + (rng.below(1 << 20) >> rng.below(20)) } else { *rng.pick(&few).unwrap() }
            };
            let weights: Vec<u64> = (0..1 + rng.below(600)).map(|_| drawn(&mut rng)).collect();
            let (rows, nodes) = rows(&weights, &mut rng);
            let taking = 1 + rng.below(20);
            let full: BTreeSet<usize> = (0..nodes.len()).filter(|_| rng.below(20) >= taking).collect();
            let admits = |index: usize| !full.contains(&index);
            let thin = rows.only(admits);
            assert_eq!((thin.len(), thin.count(admits)), (rows.count(admits), rows.count(admits)));
            let node = |index: usize| nodes.get(index).map(|(node, ..)| *node);
            for most in [1, 8, 16] {
                let replica = rng.next_u64();
                let rank = |index: usize| rank_of(pair(replica, nodes[index].1), nodes[index].2);
                let mut all: Vec<usize> = (0..nodes.len()).filter(|index| admits(*index)).collect();
                all.sort_by_key(|index| (rank(*index), node(*index)));
                let naive: Vec<_> = all.iter().take(most).map(|index| (rank(*index), *index)).collect();
                assert_eq!(rows.first(replica, most, node, admits).0, naive, "seed {seed}, {} nodes", nodes.len());
                assert_eq!(thin.first(replica, most, node, |_| true).0, naive, "seed {seed}, thinned out");
                let wished = |index: usize| index % 40 / 3;
                let mut liked = all.clone();
                liked.sort_by_key(|index| wished(*index));
                let naive: Vec<_> = liked.iter().take(most).map(|index| (rank(*index), *index)).collect();
                assert_eq!(rows.first_wished((replica, most), wished, node, admits), naive, "seed {seed}, by wishes");
                for (before, index) in all.iter().enumerate().step_by(7) {
                    let me = (rank(*index), node(*index));
                    assert_eq!(rows.count_before(replica, me, node, admits), before, "seed {seed}");
                    assert_eq!(thin.count_before(replica, me, node, |_| true), before, "seed {seed}");
                }
            }
        }
    }
}
