//! Placement: a pure function of what a node knows, the same on every node that knows the same.
//!
//! For one replica: the nodes on which it fits are in its rendezvous order, those that meet its wishes best in front. The first
//! [`K`] are candidates; the best-scoring of them comes first on its *ladder*, then the other candidates, then everybody else in
//! that order. For many waiting replicas, [`plan`] goes through them in [`order`] and lets each see where those before it would
//! go. Nothing here claims: a claim is [`claims`](crate::claims)'s business, and the owner admits only what fits, whatever was
//! believed here.

mod aside;
mod company;
mod demand;
pub mod device;
mod field;
mod filter;
mod fit;
mod ground;
mod home;
pub(crate) mod level;
mod mix;
pub mod preempt;
pub mod rank;
mod room;
mod terms;
mod waiting;

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cmp::{Ordering, Reverse};

use dunlin_gossip::id::NodeId;

pub(crate) use aside::aside;
pub use company::{Avoided, MAX_SPREAD};
pub(crate) use company::{has_hard_rules, must_be_near, shuns};
pub(crate) use filter::ordered_off;
pub use filter::{Candidate, Misfit, misfit, request_text};
pub use fit::{Fitted, Score};
pub use ground::{Asking, Ground, Scene};
pub use home::{Homes, data};
pub(crate) use home::{elsewhere, first_home_elsewhere};
pub use mix::{DEVICE_PARTS, Mix};
use rank::replica_hash;
pub use room::Room;
pub use terms::{Terms, contradiction, unreadable};
pub(crate) use terms::{attribute, values};
pub use waiting::{K, Waiting};

/// In which order waiting replicas choose: priority, those that must be near to others behind these, and likewise all but the
/// first of those that must keep away from others; most constrained first, big before small, then a stable hash.
#[must_use]
pub fn order(a: &Waiting<'_>, b: &Waiting<'_>) -> Ordering {
    order_key(a).cmp(&order_key(b))
}

/// What [`order`] sorts by; worth caching.
#[must_use]
pub fn order_key(waiting: &Waiting<'_>) -> impl Ord + use<> {
    let Waiting { replica, spec, .. } = waiting;
    let fixed_ports = spec.ports.iter().filter(|p| p.published.is_some()).count();
    let particular = spec.constraints.len() + fixed_ports + fit::demands(spec);
    let follows = company::follows(&replica.service, replica.slot, &spec.placing);
    let needs = (spec.priority, !follows, particular, fit::size_class(spec));
    (Reverse(needs), replica_hash(replica))
}

/// The whole ladder of one replica: every node on which it fits now, who should claim first in front.
#[must_use]
pub fn ladder(waiting: &Waiting<'_>, scene: Scene<'_>) -> Vec<NodeId> {
    Ground::new(scene).ladder(waiting).into_iter().map(|(node, ..)| node).collect()
}

/// This node's place on a replica's ladder; none if it does not fit here.
#[must_use]
pub fn position(me: NodeId, waiting: &Waiting<'_>, scene: Scene<'_>) -> Option<usize> {
    position_with(index_of(me, scene.nodes), waiting, true, &mut Ground::new(scene)).0
}

/// This node's place on the ladder of each waiting replica, in the given sequence (sort by [`order`] first). Each replica sees
/// those before it as if they had gone to the head of their ladder, so that a batch spreads without talking.
///
/// Places from [`K`] on are told apart only of replicas that are `old` (by their index): counting who comes before costs
/// as much as all the rest, and of the others a node at such a place needs to know only that it is not its turn.
#[must_use]
pub fn plan(me: NodeId, waiting: &[Waiting<'_>], scene: Scene<'_>, old: impl Fn(usize) -> bool) -> Vec<Option<usize>> {
    planned(me, waiting, scene, old).places
}

fn planned(me: NodeId, waiting: &[Waiting<'_>], scene: Scene<'_>, old: impl Fn(usize) -> bool) -> Plan {
    let (mut ground, me, mut plan) = (Ground::new(scene), index_of(me, scene.nodes), Plan::default());
    for (index, w) in waiting.iter().enumerate() {
        let (place, fits) = position_with(me, w, old(index), &mut ground);
        plan.places.push(place);
        plan.here.extend((place == Some(0)).then_some(index));
        plan.nowhere.extend((!fits).then_some(index));
    }
    plan
}

/// These nodes besides those that refuse a replica already.
fn barred(held: &[NodeId], refused_by: &[NodeId]) -> Vec<NodeId> {
    let all: BTreeSet<NodeId> = held.iter().chain(refused_by).copied().collect();
    all.into_iter().collect()
}

/// A plan: this node's place on each ladder, and which replicas come to it and which fit nowhere, by their index.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Plan {
    /// This node's places.
    pub places: Vec<Option<usize>>,
    /// Replicas on whose ladder it is the first: the others are placed beside them.
    pub here: Vec<usize>,
    /// Replicas whose ladder is empty.
    pub nowhere: Vec<usize>,
}

/// As [`plan`], where some nodes shall get nothing as long as it fits anywhere else.
#[must_use]
pub fn plan_without(
    me: NodeId,
    waiting: &[Waiting<'_>],
    scene: Scene<'_>,
    held: &BTreeSet<NodeId>,
    old: impl Fn(usize) -> bool,
) -> Plan {
    if held.is_empty() || !scene.nodes.iter().any(|candidate| held.contains(&candidate.node)) {
        return planned(me, waiting, scene, old);
    }
    // They refuse at first, and are not left out: what they run counts for the rules about others all the same.
    let held: Vec<NodeId> = held.iter().copied().collect();
    let merged = |w: &Waiting<'_>| (!w.refused_by.is_empty()).then(|| barred(&held, w.refused_by));
    let merged: Vec<Option<Vec<NodeId>>> = waiting.iter().map(merged).collect();
    let (mut ground, me, mut plan) = (Ground::new(scene), index_of(me, scene.nodes), Plan::default());
    let mut homeless = Vec::new();
    for ((index, w), merged) in waiting.iter().enumerate().zip(&merged) {
        let barred = Waiting { refused_by: merged.as_ref().unwrap_or(&held), ..*w };
        let (place, fits) = position_with(me, &barred, old(index), &mut ground);
        plan.places.push(place);
        plan.here.extend((place == Some(0)).then_some(index));
        homeless.extend((!fits).then_some((index, w)));
    }
    for (index, w) in homeless {
        let (place, fits) = position_with(me, w, old(index), &mut ground);
        plan.places.get_mut(index).into_iter().for_each(|slot| *slot = place);
        plan.here.extend((place == Some(0)).then_some(index));
        plan.nowhere.extend((!fits).then_some(index));
    }
    plan
}

fn index_of(me: NodeId, nodes: &[Candidate<'_>]) -> Option<usize> {
    nodes.iter().position(|c| c.node == me)
}

/// Who would own each waiting replica if everybody followed the plan; none where nothing fits.
#[must_use]
pub fn heads(waiting: &[Waiting<'_>], scene: Scene<'_>) -> Vec<Option<NodeId>> {
    let mut ground = Ground::new(scene);
    let mut out = Vec::with_capacity(waiting.len());
    for w in waiting {
        let asking = ground.asks(w);
        let head = ground.head_of(&asking);
        if let Some(head) = head {
            ground.give(head, &asking);
        }
        out.push(head.and_then(|head| ground.node(head)));
    }
    out
}

/// A node's place on a replica's ladder, and whether there is anybody on it.
fn position_with<'a>(
    me: Option<usize>,
    waiting: &Waiting<'a>,
    exact: bool,
    ground: &mut Ground<'a>,
) -> (Option<usize>, bool) {
    let asking = ground.asks(waiting);
    let best = ground.best_k(&asking);
    let position = best.iter().position(|f| Some(f.index) == me).or_else(|| {
        let mine = me.filter(|index| ground.admits(&asking, *index))?;
        if exact { ground.count_before(&asking, mine) } else { Some(K) }
    });
    if let Some(head) = best.first() {
        ground.give(head.index, &asking);
    }
    (position, !best.is_empty())
}

#[cfg(test)]
mod oracle;
#[cfg(test)]
mod tests;
