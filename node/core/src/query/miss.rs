//! Why nodes do not take a replica, with the figures: each reason, and on how many nodes. By that also why a service
//! waits, and why what has to leave a drained node is still there.
//!
//! An agent answers in its only loop, so that this is found out for all replicas of an answer together.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Allocation, Phase, Prefer, ReplicaKey, RevisionId, ServiceKey, Slot};

use super::{rollouts, unclaimed};
use crate::contract::WaitReason;
use crate::engine::Node;
use crate::forecast;
use crate::forecast::misses::{Tally, whereabouts};
use crate::nodes::drain;
use crate::placement::preempt::MAX_AT_ONCE;
use crate::placement::{Candidate, Ground, Misfit, Scene, Waiting};
use crate::rollout::dependency;
use crate::text::node_name;
use crate::view::{InForce, View};

/// Why a service is not as it should be.
#[derive(Default)]
pub(super) struct Wait {
    /// True if a replica of it has no owner.
    pub(super) is_unclaimed: bool,
    /// Why no node takes that one, or the one that is to begin beside its old version.
    pub(super) why: Vec<String>,
}

/// The services of which a replica waits.
pub(super) fn waits(node: &Node) -> BTreeMap<ServiceKey, Wait> {
    let (mut open, mut beside, mut later) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    for (key, force) in node.view().services() {
        if let Some(first) = unclaimed(node, key, force).into_iter().next() {
            open.insert(first, force.clone());
        } else if let Some(why) = dependency::waits(node.view(), key) {
            later.insert(key.clone(), Wait { is_unclaimed: false, why: why.into_lines() });
        } else if let Some(first) = rollouts::seeking(node, key, force) {
            beside.insert(first, force.clone());
        }
    }
    forecast::keep_old(node.view(), &mut open, |_| true);
    let unclaimed = open.keys().zip(all_reasons(node, &open));
    let unclaimed = unclaimed.map(|(first, why)| (first.service.clone(), Wait { is_unclaimed: true, why: lines(why) }));
    let beside = beside.iter().zip(all_reasons(node, &beside)).map(|((first, force), why)| {
        let why = rollouts::without_room(node, first, force, &lines(why)).into_iter().collect();
        (first.service.clone(), Wait { is_unclaimed: false, why })
    });
    unclaimed.chain(beside).chain(later).collect()
}

/// Why what drained nodes run is still there, by claim.
pub(super) fn leaving(node: &Node) -> BTreeMap<(NodeId, AllocId), String> {
    let view = node.view();
    let (mut told, mut turns) = (BTreeMap::new(), BTreeMap::new());
    let (mut claims, mut seeking) = (Vec::new(), BTreeMap::new());
    for at in view.drained() {
        let Some(known) = view.nodes().get(at) else { continue };
        for (id, alloc) in &known.allocations {
            let replica = &alloc.replica;
            let Some(force) = view.wanted(replica).filter(|_| alloc.phase.is_live()) else { continue };
            let turn = || drain::turn_to_move(view, &replica.service).into_iter().collect::<BTreeSet<Slot>>();
            let has_turn = turns.entry(&replica.service).or_insert_with(turn).contains(&replica.slot);
            if let Some(why) = held_up(node, alloc, force, has_turn) {
                told.insert((*at, *id), why);
            } else {
                claims.push(((*at, *id), replica));
                seeking.insert(replica.clone(), force.clone());
            }
        }
    }
    let whys: BTreeMap<&ReplicaKey, Option<WaitReason>> = seeking.keys().zip(all_reasons(node, &seeking)).collect();
    for (claim, replica) in claims {
        let why = whys.get(replica).and_then(Option::as_ref).map(ToString::to_string);
        let why = why.unwrap_or_else(|| "about to be claimed elsewhere".to_string());
        told.insert(claim, format!("has to go: {why}"));
    }
    told
}

/// What keeps a replica on a drained node before it looks for another one.
fn held_up(node: &Node, alloc: &Allocation, force: &InForce, has_turn: bool) -> Option<String> {
    // What has begun is not begun again elsewhere.
    if force.service.mode.job().is_some() && alloc.phase != Phase::Pending {
        return Some("runs to its end, or to the drain's deadline".to_string());
    }
    if let Some((successor, _)) = drain::successors(node.view(), &alloc.replica).next() {
        return Some(format!("goes once it is ready on {}", node_name(node.view(), successor)));
    }
    if !has_turn {
        return Some("goes after others of its service".to_string());
    }
    let rests = node.scheduler.draining().rests(&alloc.replica.service);
    rests.then(|| "goes once its service has rested, as between two steps of an update".to_string())
}

/// Why nodes do not take a replica, and how many for each reason; empty if some node could.
pub(super) fn reasons(node: &Node, replica: &ReplicaKey, force: &InForce) -> Vec<String> {
    let open = BTreeMap::from([(replica.clone(), force.clone())]);
    lines(all_reasons(node, &open).pop().flatten())
}

fn lines(reason: Option<WaitReason>) -> Vec<String> {
    reason.map(WaitReason::into_lines).unwrap_or_default()
}

/// Why no node takes each of these replicas, in their order. None where some node could.
pub(super) fn all_reasons(node: &Node, open: &BTreeMap<ReplicaKey, InForce>) -> Vec<Option<WaitReason>> {
    if open.is_empty() {
        return Vec::new();
    }
    let view = node.view();
    // Those that are over, too: they say why it waited so long.
    let refused = forecast::refusals(view, open);
    let (candidates, mix) = (view.candidates(), view.mix());
    let mut ground = Ground::new(Scene { nodes: &candidates, mix: &mix });
    let (mut told, mut all) = (Told::default(), Vec::with_capacity(open.len()));
    for (waiting, force) in forecast::waiting(open, &refused).iter().zip(open.values()) {
        let needs_majority = waiting.spec.prefer == Prefer::Majority;
        let silence = || if needs_majority { node.lacks_majority() } else { None };
        let other = dependency::waits_for(view, waiting.replica).or_else(silence);
        let look = || against((&mut ground, view, &candidates), waiting, force.revision);
        all.push(other.or_else(|| {
            let misfits = told.of(waiting.replica, force.revision, look);
            (!misfits.is_empty()).then_some(WaitReason::NoNodeFits { misfits })
        }));
    }
    all
}

/// What was found out about replicas that wait: thousands of them must not take much longer than dozens.
#[derive(Default)]
struct Told<'a> {
    /// For how many it was looked.
    looked: usize,
    /// What was found last, by service and revision.
    last: BTreeMap<(&'a ServiceKey, RevisionId), Vec<String>>,
}

impl<'a> Told<'a> {
    /// What stands against a replica; once it was looked for many, what does against another one of its revision.
    fn of(&mut self, replica: &'a ReplicaKey, revision: RevisionId, look: impl FnOnce() -> Vec<String>) -> Vec<String> {
        // A slot that is a node has reasons of its own, which are found at once.
        if matches!(replica.slot, Slot::Node(_)) {
            return look();
        }
        let kind = (&replica.service, revision);
        if self.looked >= MAX_AT_ONCE
            && let Some(why) = self.last.get(&kind)
        {
            return why.clone();
        }
        let why = look();
        self.looked += 1;
        self.last.insert(kind, why.clone());
        why
    }
}

/// What stands against a replica on each node where it could be meant to run; nothing if one could take it.
fn against<'a>(
    (ground, view, nodes): (&mut Ground<'a>, &View, &[Candidate<'_>]),
    waiting: &Waiting<'a>,
    revision: RevisionId,
) -> Vec<String> {
    // What is only learnt is no reason where it makes way.
    if ground.head(waiting).is_some() {
        return Vec::new();
    }
    let (meant, refusals) = match waiting.replica.slot {
        Slot::Node(node) => {
            // Nobody else has ever tried it.
            let own = view.refusals(waiting.replica).filter(|(_, refusal)| refusal.revision == revision);
            let own = own.map(|(node, refusal)| (node, refusal.to_string())).collect();
            (forecast::index_of(nodes, node).map_or(0..0, |index| index..index + 1), own)
        }
        Slot::Number(_) | Slot::Run(..) => (0..nodes.len(), view.refused_lately(waiting.replica, revision)),
    };
    let mut tally = Tally::new(waiting.spec);
    let candidates = nodes.get(meant.clone()).unwrap_or_default();
    for (candidate, misfit) in candidates.iter().zip(ground.misfits_of(meant, waiting)) {
        let Some(misfit) = misfit else { return Vec::new() };
        let refused = || refusals.get(&candidate.node).filter(|_| misfit == Misfit::Refused).cloned();
        let words = whereabouts(view, &misfit).or_else(refused);
        tally.add(misfit, words, candidate.room);
    }
    tally.lines()
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::model::{ServiceName, StackName};

    use super::*;

    #[test]
    fn of_many_replicas_that_wait_few_are_looked_at() {
        let replica = |service: &str, slot| {
            let (stack, service) = (StackName::new("shop"), ServiceName::new(service));
            let service = ServiceKey { stack: stack.expect("a name"), service: service.expect("a name") };
            ReplicaKey { service, slot }
        };
        let many: Vec<ReplicaKey> = (1..=1_000).map(|slot| replica("a", Slot::Number(slot))).collect();
        let (other, own) = (replica("b", Slot::Number(1)), replica("b", Slot::Node(NodeId([1; 16]))));
        let (mut told, mut looks) = (Told::default(), 0_usize);
        let mut tell = |replica, revision| {
            let look = || {
                looks += 1;
                Vec::from([looks.to_string()])
            };
            told.of(replica, RevisionId(revision), look)
        };
        let found: Vec<Vec<String>> = many.iter().map(|replica| tell(replica, 1)).collect();
        assert_eq!(found[999], [MAX_AT_ONCE.to_string()], "what was found last holds for the rest");
        let found = [tell(&other, 1), tell(&many[0], 2), tell(&other, 1)].concat();
        assert_eq!(found, ["65", "66", "65"], "one of each service and revision at least");
        let found = [tell(&own, 1), tell(&own, 1)].concat();
        assert_eq!(found, ["67", "68"], "a slot that is a node has its own");
    }
}
