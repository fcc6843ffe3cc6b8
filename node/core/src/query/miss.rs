//! Explains why a replica has no node, why a service waits, and why a replica is still on a drained node.
//!
//! Queries run in the agent's only loop, so the reasons for all replicas of a reply are computed together.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Allocation, Phase, Prefer, ReplicaKey, RevisionId, ServiceKey, Slot};
use dunlin_placement::preempt::MAX_AT_ONCE;
use dunlin_placement::{Candidate, Misfit, PlanInput, PlanLedger, WaitingReplica};

use super::{rollouts, unclaimed};
use crate::contract::WaitReason;
use crate::engine::Node;
use crate::nodes::drain;
use crate::projection;
use crate::projection::misses::{Tally, describe_data_home};
use crate::rollout::{StopCause, dependency};
use crate::text::{node_name, replica_text};
use crate::view::{InForce, View};

/// Why a service has not reached its desired state.
#[derive(Default)]
pub(super) struct Wait {
    /// True if one of its replicas has no owner.
    pub(super) is_unclaimed: bool,
    /// Why no node takes that replica, or the one that must start beside its old version.
    pub(super) why: Vec<String>,
}

/// The given services that have a waiting replica, each with the reasons.
pub(super) fn waits<'a>(
    node: &Node,
    services: impl IntoIterator<Item = (&'a ServiceKey, &'a InForce)>,
) -> BTreeMap<ServiceKey, Wait> {
    let mut open = BTreeMap::new();
    let mut beside = BTreeMap::new();
    let mut later = BTreeMap::new();
    for (key, current) in services {
        if let Some(first) = unclaimed(node, key, current).into_iter().next() {
            open.insert(first, current.clone());
        } else if let Some(why) = dependency::waits(node.view(), key) {
            later.insert(key.clone(), Wait { is_unclaimed: false, why: why.into_lines() });
        } else if let Some(first) = rollouts::first_unplaced(node, key, current) {
            beside.insert(first, current.clone());
        }
    }
    projection::keep_old_revisions(node.view(), &mut open, |_| true);
    let unclaimed = open.keys().zip(all_reasons(node, &open));
    let unclaimed = unclaimed.map(|(first, why)| (first.service.clone(), Wait { is_unclaimed: true, why: lines(why) }));
    let beside = beside.iter().zip(all_reasons(node, &beside)).map(|((first, current), why)| {
        let why = rollouts::describe_unplaced(node, first, current, &lines(why)).into_iter().collect();
        (first.service.clone(), Wait { is_unclaimed: false, why })
    });
    unclaimed.chain(beside).chain(later).collect_map()
}

/// Why an allocation is still on a node that it must leave.
#[derive(Clone)]
pub(super) struct Leaving {
    pub(super) text: String,
    /// True if it stays until an operator changes something.
    pub(super) is_stuck: bool,
}

impl Leaving {
    const fn waits(text: String) -> Self {
        Self { text, is_stuck: false }
    }

    fn fits_nowhere(tally: Tally<'_>) -> Self {
        let is_stuck = !tally.may_pass();
        Self {
            text: format!("cannot move{}: {}", if is_stuck { "" } else { " yet" }, tally.reason_to_stay()),
            is_stuck,
        }
    }
}

/// For each leaving allocation, why it is still there. `only` limits the result to one service.
pub(super) fn leaving(node: &Node, only: Option<&ServiceKey>) -> BTreeMap<(NodeId, AllocId), Leaving> {
    leaving_of(node, |key| only.is_none_or(|service| service == key))
}

/// For each leaving allocation of the selected services, why it is still there.
pub(super) fn leaving_of(
    node: &Node,
    is_selected: impl Fn(&ServiceKey) -> bool,
) -> BTreeMap<(NodeId, AllocId), Leaving> {
    let view = node.view();
    let mut told = BTreeMap::new();
    let mut turns = BTreeMap::new();
    let mut claims = Vec::new();
    let mut seeking = BTreeMap::new();
    for at in view.vacating() {
        let Some(known) = view.nodes().get(at) else { continue };
        for (id, alloc) in &known.allocations {
            let replica = &alloc.replica;
            let is_meant = alloc.phase.is_live() && is_selected(&replica.service);
            let Some(current) = view.wanted(replica).filter(|_| is_meant && view.is_leaving(*at, alloc)) else {
                continue;
            };
            let turn = || drain::slots_to_move(view, &replica.service).into_iter().collect::<BTreeSet<Slot>>();
            let has_turn = turns.entry(&replica.service).or_insert_with(turn).contains(&replica.slot);
            if let Some(why) = drain_obstacle(node, alloc, current, has_turn) {
                told.insert((*at, *id), Leaving::waits(why));
            } else {
                claims.push(((*at, *id), replica));
                seeking.insert(replica.clone(), current.clone());
            }
        }
    }
    let obstacles = seeking.keys().zip(find_obstacles(node, &seeking, Leaving::fits_nowhere)).collect_map();
    for (claim, replica) in claims {
        let leaving = match obstacles.get(replica).and_then(Option::as_ref) {
            Some(Obstacle::NoNodeFits(leaving)) => leaving.clone(),
            Some(Obstacle::Other(reason)) => Leaving::waits(format!("cannot move yet: {reason}")),
            None => Leaving::waits("about to move".to_string()),
        };
        told.insert(claim, leaving);
    }
    told
}

/// Why a replica on a drained node cannot start to move.
fn drain_obstacle(node: &Node, alloc: &Allocation, current: &InForce, has_turn: bool) -> Option<String> {
    // A job's slot that has started does not move.
    if current.service.mode.job().is_some() && alloc.phase != Phase::Pending {
        return Some("runs until it finishes, or until the drain's deadline".to_string());
    }
    if let Some((successor, _)) = drain::successors(node.view(), &alloc.replica).next() {
        return Some(format!("stops once it is ready on {}", node_name(node.view(), successor)));
    }
    if !has_turn {
        return Some("moves after other replicas of its service".to_string());
    }
    if current.service.spec.prefer == Prefer::Majority
        && alloc.ready
        && let Some(awaited) = node.scheduler.find_awaited(node.view(), &alloc.replica, StopCause::Drain)
    {
        return Some(format!("moves once {} is ready", replica_text(node.view(), &awaited)));
    }
    let rests = node.scheduler.draining().is_delayed(&alloc.replica.service);
    rests.then(|| "moves after its service's update delay".to_string())
}

/// Why nodes do not take a replica, with the number of nodes for each reason. Empty if some node could take it.
pub(super) fn reasons(node: &Node, replica: &ReplicaKey, current: &InForce) -> Vec<String> {
    let open = [(replica.clone(), current.clone())].collect_map();
    lines(all_reasons(node, &open).pop().flatten())
}

fn lines(reason: Option<WaitReason>) -> Vec<String> {
    reason.map(WaitReason::into_lines).unwrap_or_default()
}

/// Why no node takes each of these replicas, in their order. None where some node could.
pub(super) fn all_reasons(node: &Node, open: &BTreeMap<ReplicaKey, InForce>) -> Vec<Option<WaitReason>> {
    let to_reason = |obstacle| match obstacle {
        Obstacle::NoNodeFits(misfits) => WaitReason::NoNodeFits { misfits },
        Obstacle::Other(reason) => reason,
    };
    let obstacles = find_obstacles(node, open, |tally| tally.lines());
    obstacles.into_iter().map(|obstacle| obstacle.map(to_reason)).collect()
}

/// Why no node takes a replica.
enum Obstacle<T> {
    /// The description of what the nodes lack.
    NoNodeFits(T),
    Other(WaitReason),
}

/// The obstacle of each of these replicas, in their order. None where some node could take it.
fn find_obstacles<T: Clone>(
    node: &Node,
    open: &BTreeMap<ReplicaKey, InForce>,
    describe: fn(Tally<'_>) -> T,
) -> Vec<Option<Obstacle<T>>> {
    if open.is_empty() {
        return Vec::new();
    }
    let view = node.view();
    // Include expired refusals: they explain why a replica has waited so long.
    let refused = projection::refusals(view, open);
    let candidates = view.candidates();
    let mix = view.mix();
    let mut ledger = PlanLedger::new(PlanInput { nodes: &candidates, mix: &mix });
    let mut told = ReasonCache::default();
    let mut all = Vec::with_capacity(open.len());
    for (waiting, current) in projection::waiting(open, &refused).iter().zip(open.values()) {
        let needs_majority = waiting.spec.prefer == Prefer::Majority;
        let silence = || if needs_majority { node.leases.majority_wait_reason(node.snapshot()) } else { None };
        let other = dependency::waits_for(view, waiting.replica).or_else(silence);
        let look = || tally_misfits(&mut ledger, view, &candidates, waiting, current.revision).map(describe);
        let misfits = || told.of(waiting.replica, current.revision, look).map(Obstacle::NoNodeFits);
        all.push(other.map(Obstacle::Other).or_else(misfits));
    }
    all
}

/// Caches why replicas wait, so that explaining thousands of them takes little longer than dozens.
#[derive(Default)]
struct ReasonCache<'a, T> {
    /// The number of replicas whose reasons were computed.
    looked: usize,
    /// The last computed reasons, by service and revision.
    last: BTreeMap<(&'a ServiceKey, RevisionId), T>,
}

impl<'a, T: Clone> ReasonCache<'a, T> {
    /// Why a replica waits. After `MAX_AT_ONCE` computations, reuses the reasons of another replica of the revision.
    fn of(&mut self, replica: &'a ReplicaKey, revision: RevisionId, look: impl FnOnce() -> T) -> T {
        // The reasons of a global service's slot depend on its node, and are cheap to compute.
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

/// Why each possible node cannot take a replica; none if one can.
fn tally_misfits<'a>(
    ledger: &mut PlanLedger<'a>,
    view: &View,
    nodes: &[Candidate<'_>],
    waiting: &WaitingReplica<'a>,
    revision: RevisionId,
) -> Option<Tally<'a>> {
    // A node that can make room by shrinking learnt reservations counts as fitting.
    if ledger.best_node(waiting).is_some() {
        return None;
    }
    let (meant, refusals) = match waiting.replica.slot {
        Slot::Node(node) => {
            // Only the slot's own node can have refused it.
            let own = view.refusals(waiting.replica).filter(|(_, refusal)| refusal.revision == revision);
            let own = own.map(|(node, refusal)| (node, refusal.to_string())).collect_map();
            (projection::index_of(nodes, node).map_or(0..0, |index| index..index + 1), own)
        }
        Slot::Number(_) | Slot::Run(..) => (0..nodes.len(), view.recent_refusals(waiting.replica, revision)),
    };
    let mut tally = Tally::new(waiting.spec);
    let candidates = nodes.get(meant.clone()).unwrap_or_default();
    for (candidate, misfit) in candidates.iter().zip(ledger.misfits_of(meant, waiting)) {
        let misfit = misfit?;
        let refused = || refusals.get(&candidate.node).filter(|_| misfit == Misfit::Refused).cloned();
        let words = describe_data_home(view, &misfit).or_else(refused);
        tally.add(misfit, words, candidate.room);
    }
    tally.find_down_match(view);
    (!candidates.is_empty()).then_some(tally)
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::model::{ServiceName, StackName};

    use super::*;

    #[test]
    fn reasons_are_reused_after_limit_of_waiting_replicas() {
        let replica = |service: &str, slot| {
            let stack = StackName::new("shop");
            let service = ServiceName::new(service);
            let service = ServiceKey { stack: stack.expect("a name"), service: service.expect("a name") };
            ReplicaKey { service, slot }
        };
        let many: Vec<ReplicaKey> = (1..=1_000).map(|slot| replica("a", Slot::Number(slot))).collect();
        let other = replica("b", Slot::Number(1));
        let own = replica("b", Slot::Node(NodeId([1; 16])));
        let mut told = ReasonCache::default();
        let mut looks = 0_usize;
        let mut tell = |replica, revision| {
            let look = || {
                looks += 1;
                Vec::from([looks.to_string()])
            };
            told.of(replica, RevisionId(revision), look)
        };
        let found: Vec<Vec<String>> = many.iter().map(|replica| tell(replica, 1)).collect();
        assert_eq!(found[999], [MAX_AT_ONCE.to_string()], "the rest reuse the last result");
        let found = [tell(&other, 1), tell(&many[0], 2), tell(&other, 1)].concat();
        assert_eq!(found, ["65", "66", "65"], "each service and revision is computed once");
        let found = [tell(&own, 1), tell(&own, 1)].concat();
        assert_eq!(found, ["67", "68"], "node slots are always computed");
    }
}
