//! Projects where replicas would go.
//!
//! A projection runs the real placement functions on a copy of the view, so nodes with equal views give equal answers.
//! Forecasts show it to users, and a move of data checks with it that its services will find a place.

pub(crate) mod budget;
pub(crate) mod misses;
pub(crate) mod moves;
pub(crate) mod turns;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Reverse;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Prefer, ReplicaKey, ServiceKey, Slot, VoterList};
use dunlin_gossip::time::Instant;
use dunlin_gossip::{word_accessors, word_enum};
use dunlin_placement::preempt::{MAX_AT_ONCE, Preemption, SearchBudget, Tenant};
use dunlin_placement::{Candidate, Misfit, PlanInput, PlanLedger, WaitingReplica, order_key};
use misses::{Tally, describe_data_home};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use turns::StopFirstQueue;

use crate::rollout::{Turns, is_slot_lost};
use crate::text::{node_name, replica_text};
use crate::view::{InForce, View};

/// The predicted change for one replica.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Move {
    /// `stack/service.slot`.
    pub replica: String,
    /// `start`, `replace` (a new revision on the same node), `move`, `stay` (it keeps running because no node has room
    /// for its successor), `stop`, or `wait`.
    pub action: String,
    /// Its current node; empty if it has none.
    pub from: String,
    /// Its predicted node; empty if it would have none.
    pub to: String,
    /// The explanation. It names the replica that would preempt this one, if any. For `wait` and `stay`, it lists each
    /// reason with the number of nodes to which it applies.
    pub why: Vec<String>,
}

word_enum! {
    /// The predicted action for a replica. [`Move`] explains the words.
    pub enum ReplicaAction {
        "start" => Start,
        "replace" => Replace,
        "move" => Move,
        "stay" => Stay,
        "stop" => Stop,
        "wait" => Wait,
    }
}

word_accessors! {
    Move.action: ReplicaAction,
}

impl Move {
    /// True if no node can take the replica.
    pub(crate) fn lacks_place(&self) -> bool {
        matches!(self.action(), Some(ReplicaAction::Wait | ReplicaAction::Stay))
    }
}

/// The free resources of all placement candidates.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Headroom {
    /// The number of candidates.
    pub nodes: usize,
    /// Total free CPU, in thousandths.
    pub cpu_milli: u64,
    /// Total free memory, in bytes.
    pub memory_bytes: u64,
    /// Total free device capacity, in thousandths.
    pub device_milli: u64,
}

/// The replicas that should run and have no owner. The result does not depend on which node computes it.
pub(crate) fn untaken(view: &View) -> BTreeMap<ReplicaKey, InForce> {
    iter_untaken(view, |_| true).collect_map()
}

/// The replicas of [`untaken`] that belong to the selected services.
fn iter_untaken(view: &View, is_selected: impl Fn(&ServiceKey) -> bool) -> impl Iterator<Item = (ReplicaKey, InForce)> {
    let nodes: Vec<NodeId> = view.candidates().iter().map(|candidate| candidate.node).collect();
    let selected = view.services().iter().filter(move |(key, _)| is_selected(key));
    selected.flat_map(move |(key, current)| {
        let slots: Vec<Slot> = match current.service.mode {
            mode if mode.is_global() => nodes.iter().copied().map(Slot::Node).collect(),
            mode if mode.cron().is_some() => view.open_runs(key).collect(),
            mode => (1..=mode.count().unwrap_or(0)).map(Slot::Number).collect(),
        };
        let replicas = slots.into_iter().map(move |slot| ReplicaKey { service: key.clone(), slot });
        replicas
            .filter(move |replica| !view.is_taken(replica, current.revision) && view.is_open_slot(replica, current))
            .map(move |replica| (replica, current.clone()))
    })
}

/// Sets each lost replica to its previous revision if the rollout has not reached its slot yet. A real takeover does
/// the same.
pub(crate) fn keep_old_revisions(
    view: &View,
    open: &mut BTreeMap<ReplicaKey, InForce>,
    is_lost: impl Fn(&ReplicaKey) -> bool,
) {
    let mut turns = BTreeMap::<&ServiceKey, u32>::new();
    let mut old = BTreeMap::new();
    for (replica, current) in open {
        let (service, Slot::Number(slot)) = (&replica.service, replica.slot) else { continue };
        if current.service.mode.job().is_some() || !is_lost(replica) {
            continue;
        }
        let Some(before) = view.previous_version(replica) else { continue };
        if slot > *turns.entry(service).or_insert_with(|| Turns::last_open_slot(view, service)) {
            // Share one copy, because placement caches its results by the specification's address.
            *current = old.entry((service, before.revision)).or_insert(before).clone();
        }
    }
}

/// The version at which a replica would start now. That is `current`, or the previous version if the replica's turn in
/// the rollout has not come.
pub(crate) fn due(view: &View, replica: &ReplicaKey, current: &InForce) -> InForce {
    let mut open = [(replica.clone(), current.clone())].collect_map();
    keep_old_revisions(view, &mut open, |_| true);
    open.pop_first().map_or_else(|| current.clone(), |(_, current)| current)
}

/// True if enough voters are up to grant a lease, or if there are no voters yet.
pub(crate) fn has_majority(view: &View, voters: &[NodeId]) -> bool {
    let left = voters.iter().filter(|node| view.is_up(**node)).count();
    voters.is_empty() || left >= VoterList::majority(voters.len())
}

/// If no majority of voters is up, removes the replicas that need a lease from `open`, so that other replicas can use
/// their room. Returns a `wait` move for each removed replica that was not already waiting.
pub(crate) fn take_leaseless(
    view: &View,
    voters: &[NodeId],
    open: &mut BTreeMap<ReplicaKey, InForce>,
    has_waited: impl Fn(&ReplicaKey) -> bool,
    from: impl Fn(&ReplicaKey) -> Option<NodeId>,
) -> Vec<Move> {
    if has_majority(view, voters) {
        return Vec::new();
    }
    let leased = open.extract_if(.., |_, current| current.service.spec.prefer == Prefer::Majority);
    let newly_waiting = leased.map(|(replica, _)| replica).filter(|replica| !has_waited(replica));
    let waits = newly_waiting.map(|replica| Move {
        replica: replica_text(view, &replica),
        action: ReplicaAction::Wait.to_string(),
        from: from(&replica).map(|node| node_name(view, node)).unwrap_or_default(),
        to: String::new(),
        why: Vec::from(["no majority of the voting nodes is left to let it run".to_string()]),
    });
    waits.collect()
}

/// A replica that needs a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueuedReplica<'a> {
    pub(crate) waiting: WaitingReplica<'a>,
    /// Its current or last node.
    pub(crate) from: Option<NodeId>,
    /// True if the replica was already waiting, so no `wait` is reported for it.
    pub(crate) has_waited: bool,
    /// The replica that preempted it.
    pub(crate) preempted_by: Option<&'a ReplicaKey>,
    /// True if the old allocation keeps running until its successor is ready. The successor cannot preempt.
    pub(crate) is_kept: bool,
    /// True if a later pass will try again, so that the replica neither preempts nor is reported as waiting yet.
    pub(crate) is_patient: bool,
    /// The number of rounds in which other replicas of its service go first.
    pub(crate) round: usize,
}

impl<'a> QueuedReplica<'a> {
    /// A replica without an owner.
    pub(crate) const fn open(waiting: WaitingReplica<'a>, from: Option<NodeId>) -> Self {
        Self { waiting, from, has_waited: false, preempted_by: None, is_kept: false, is_patient: false, round: 0 }
    }
}

/// The sort key of the queue: priority, then round, then the order in which nodes place replicas. Among those
/// that may fit at once, nodes take the replicas that have waited before those that have just lost their node.
fn turn(queued: &QueuedReplica<'_>) -> impl Ord + use<> {
    let is_senior = queued.is_patient && queued.has_waited;
    (Reverse(queued.waiting.spec.priority), queued.round, !is_senior, order_key(&queued.waiting))
}

/// Caches results for replicas that fit nowhere, so that thousands of them do not take much longer than dozens.
#[derive(Default)]
struct UnplacedCache<'a> {
    /// For each priority, whether any replica has a lower priority.
    has_lower_priority: BTreeMap<i32, bool>,
    /// Limits the searches for replicas to preempt, as on a real node.
    search: SearchBudget<'a>,
    /// The last computed reasons of each service.
    why: BTreeMap<&'a ServiceKey, Vec<String>>,
    /// The number of replicas whose reasons were computed.
    computed: usize,
}

impl<'a> UnplacedCache<'a> {
    /// True if a replica might be able to preempt others.
    fn may_preempt(&mut self, view: &View, waiting: &WaitingReplica<'a>) -> bool {
        let priority = waiting.spec.priority;
        !self.search.is_hopeless(waiting)
            && *self.has_lower_priority.entry(priority).or_insert_with(|| view.has_preemptible(priority))
    }

    /// Returns the [`reasons`] why a replica fits nowhere. After `MAX_AT_ONCE` computations, it reuses the cached
    /// reasons of the replica's service.
    fn reasons(
        &mut self,
        ledger: &mut PlanLedger<'a>,
        view: &View,
        nodes: &[Candidate<'_>],
        waiting: &WaitingReplica<'a>,
    ) -> Option<Vec<String>> {
        let service = &waiting.replica.service;
        if self.computed >= MAX_AT_ONCE
            && let Some(why) = self.why.get(service)
        {
            return Some(why.clone());
        }
        let why = reasons(ledger, view, nodes, waiting)?;
        // Do not cache the reasons for a global service. They differ for each slot, and are cheap to compute.
        if !matches!(waiting.replica.slot, Slot::Node(_)) {
            self.computed += 1;
            self.why.insert(service, why.clone());
        }
        Some(why)
    }
}

/// The decisions of one or more calls of [`place_all`].
#[derive(Default)]
pub(crate) struct Placements<'a> {
    /// The last move of each replica. A preemption overwrites an earlier one.
    pub(crate) moves: BTreeMap<&'a ReplicaKey, Move>,
    /// The replicas that have found no node.
    pub(crate) unplaced: Vec<QueuedReplica<'a>>,
    /// The replicas that others have preempted.
    pub(crate) preempted: BTreeSet<&'a ReplicaKey>,
    /// Each replica that has found a node, as it was queued.
    pub(crate) placed: BTreeMap<&'a ReplicaKey, QueuedReplica<'a>>,
}

/// Places the queued replicas in order, and adds the decisions to `placements`. True if any replica has found a node.
///
/// A preempted replica is queued again behind all replicas of higher priority, so it can only preempt replicas of lower
/// priority. The replicas in `rolling` stop when their turn in the rollout comes.
pub(crate) fn place_all<'a, F: Fn(NodeId) -> Vec<Tenant<'a>>>(
    ledger: &mut PlanLedger<'a>,
    preemption: &mut Preemption<'a, F>,
    view: &'a View,
    nodes: &[Candidate<'_>],
    mut queued: Vec<QueuedReplica<'a>>,
    mut rolling: StopFirstQueue<'a>,
    placements: &mut Placements<'a>,
) -> bool {
    let Placements { moves, unplaced, preempted, placed } = placements;
    for service in rolling.services() {
        queued.extend(rolling.stop_next(service, ledger, view, nodes, preemption, moves));
    }
    let mut cache = UnplacedCache::default();
    let mut has_placed = false;
    let mut ended = BTreeSet::<&ReplicaKey>::new();
    let mut open = BTreeMap::new();
    let mut count = 0_usize;
    loop {
        for queued in queued.drain(..) {
            open.insert((turn(&queued), count), queued);
            count += 1;
        }
        let Some((_, next)) = open.pop_first() else { break };
        let QueuedReplica { waiting, from, is_kept, round, .. } = next;
        // Skip a replica that was to keep running until its successor is ready, but has been preempted since. It has a
        // second entry in the queue.
        if is_kept && ended.contains(waiting.replica) {
            continue;
        }
        let (mut end, victims) = place_one(ledger, view, nodes, preemption, &mut cache, &next);
        // A replica's old and new revisions may both be preempted, but the replica is queued only once.
        for mut victim in victims.into_iter().filter(|victim| ended.insert(victim.waiting.replica)) {
            // A replica that has only just found a node keeps the origin that it had before.
            if let Some(earlier) = placed.remove(victim.waiting.replica) {
                victim.from = earlier.from;
                victim.has_waited = earlier.has_waited;
                moves.remove(victim.waiting.replica);
            }
            queued.push(victim);
        }
        if matches!(end, Some((None, _))) && from.is_some() {
            end = place_despite_refusals(ledger, view, nodes, preemption, &waiting).or(end);
        }
        if matches!(end, Some((Some(_), _))) {
            placed.insert(waiting.replica, next);
            has_placed = true;
        } else {
            unplaced.push(next);
            if view.wanted(waiting.replica).is_some_and(|current| is_slot_lost(view, waiting.replica, current.revision))
            {
                let more = rolling.follow(waiting.replica, ledger, view, nodes, preemption, moves);
                queued.extend(more.into_iter().map(|next| QueuedReplica { round: round + 1, ..next }));
            }
        }
        // There is no move if a global service excludes the slot's node, or if the replica keeps waiting.
        let Some((head, mut why)) = end else { continue };
        why.splice(0..0, next.preempted_by.map(|by| alloc::format!("pre-empted by {by}")));
        let head = head.and_then(|head| nodes.get(head)).map(|candidate| candidate.node);
        let (action, to) = match (from, head) {
            (Some(_), None) if is_kept => (ReplicaAction::Stay, from),
            (_, None) => (ReplicaAction::Wait, None),
            (None, Some(_)) => (ReplicaAction::Start, head),
            (Some(from), Some(to)) if from == to => (ReplicaAction::Replace, head),
            (Some(_), Some(_)) => (ReplicaAction::Move, head),
        };
        // Once the successor is ready, the old allocation stops and frees its room.
        let left = from.filter(|_| is_kept && head.is_some()).and_then(|node| index_of(nodes, node));
        if let Some(left) = left {
            preemption.evict(left, |tenant| tenant.id.is_some() && tenant.replica == waiting.replica, ledger);
        }
        let text = |node: Option<NodeId>| node.map(|node| node_name(view, node)).unwrap_or_default();
        let replica = replica_text(view, waiting.replica);
        let action = action.to_string();
        moves.insert(waiting.replica, Move { replica, action, from: text(from), to: text(to), why });
        if head.is_some() {
            let more = rolling.follow(waiting.replica, ledger, view, nodes, preemption, moves);
            queued.extend(more.into_iter().map(|next| QueuedReplica { round: round + 1, ..next }));
        }
    }
    rolling.stay(view, moves);
    preempted.append(&mut ended);
    has_placed
}

/// The index of a replica's node, or the reasons why it has none. The outer `None` means that there is no move to
/// report: a global service excludes the slot's node, or the replica keeps waiting or is patient.
type Outcome = Option<(Option<usize>, Vec<String>)>;

/// Places one replica. Also returns the replicas that it preempts, which then need a node themselves.
fn place_one<'a, F: Fn(NodeId) -> Vec<Tenant<'a>>>(
    ledger: &mut PlanLedger<'a>,
    view: &'a View,
    nodes: &[Candidate<'_>],
    preemption: &mut Preemption<'a, F>,
    unplaced: &mut UnplacedCache<'a>,
    queued: &QueuedReplica<'a>,
) -> (Outcome, Vec<QueuedReplica<'a>>) {
    let waiting = &queued.waiting;
    let request = ledger.prepare(waiting);
    if let Some(head) = ledger.best_node_for(&request) {
        preemption.assign(head, &request, ledger);
        return (Some((Some(head), Vec::new())), Vec::new());
    }
    if queued.is_patient || !ledger.slot_suits(&request) {
        return (None, Vec::new());
    }
    let may_preempt = !queued.is_kept && unplaced.may_preempt(view, waiting);
    let has_turn = may_preempt && unplaced.search.try_spend(waiting);
    let ladder = if has_turn { preemption.ladder(waiting, ledger) } else { None };
    if ladder.as_ref().is_some_and(Vec::is_empty) {
        unplaced.search.record_failure(waiting);
    }
    let Some((head, price)) = ladder.unwrap_or_default().into_iter().next() else {
        let mut why = if queued.has_waited { None } else { unplaced.reasons(ledger, view, nodes, waiting) };
        if may_preempt && !has_turn {
            let later = "it may preempt others later: preemption is checked for";
            if let Some(why) = &mut why {
                why.insert(0, alloc::format!("{later} {MAX_AT_ONCE} replicas at a time"));
            }
        }
        return (why.map(|why| (None, why)), Vec::new());
    };
    let node = nodes.get(head).map(|candidate| candidate.node);
    let ended = preemption.preempt(head, &price, waiting, ledger).into_iter();
    let ended =
        ended.map(|ended| QueuedReplica { preempted_by: Some(waiting.replica), ..QueuedReplica::open(ended, node) });
    (Some((Some(head), Vec::new())), ended.collect())
}

/// Places a replica again and ignores the nodes' refusals, because nodes retry a refused replica eventually. The caller
/// skips replicas that already wait, because those replicas are waiting for that retry.
fn place_despite_refusals<'a, F: Fn(NodeId) -> Vec<Tenant<'a>>>(
    ledger: &mut PlanLedger<'a>,
    view: &'a View,
    nodes: &[Candidate<'_>],
    preemption: &mut Preemption<'a, F>,
    waiting: &WaitingReplica<'a>,
) -> Outcome {
    if waiting.refused_by.is_empty() {
        return None;
    }
    let request = ledger.prepare(&WaitingReplica { refused_by: &[], ..*waiting });
    let head = ledger.best_node_for(&request)?;
    preemption.assign(head, &request, ledger);
    let words = nodes.get(head).and_then(|candidate| refusals_of(view, waiting.replica).remove(&candidate.node));
    Some((Some(head), words.map(|words| refusal_text(&words)).into_iter().collect()))
}

/// Why a replica fits nowhere, with the number of nodes per reason. `None` for a slot of a global service that excludes
/// the slot's node.
fn reasons<'a>(
    ledger: &mut PlanLedger<'a>,
    view: &View,
    nodes: &[Candidate<'_>],
    waiting: &WaitingReplica<'a>,
) -> Option<Vec<String>> {
    let mut tally = Tally::new(waiting.spec);
    let refusals = refusals_of(view, waiting.replica);
    let meant = match waiting.replica.slot {
        Slot::Node(node) => index_of(nodes, node).map_or(0..0, |index| index..index + 1),
        Slot::Number(_) | Slot::Run(..) => 0..nodes.len(),
    };
    for (index, misfit) in meant.clone().zip(ledger.misfits_of(meant, waiting)) {
        let Some((misfit, candidate)) = misfit.zip(nodes.get(index)) else { continue };
        let refused = || refusals.get(&candidate.node).filter(|_| misfit == Misfit::Refused).cloned();
        let words = describe_data_home(view, &misfit).or_else(refused);
        tally.add(misfit, words, ledger.left(index).map(|(room, _)| room).unwrap_or_default());
    }
    if matches!(waiting.replica.slot, Slot::Node(_)) && tally.has_lasting() {
        return None;
    }
    Some(tally.lines())
}

/// The resources that are free after a plan.
pub(crate) fn headroom(nodes: &[Candidate<'_>], ledger: &PlanLedger<'_>) -> Headroom {
    let mut sum = Headroom { nodes: nodes.len(), ..Headroom::default() };
    for index in 0..nodes.len() {
        let Some((room, units)) = ledger.left(index) else { continue };
        sum.cpu_milli = sum.cpu_milli.saturating_add(room.base.cpu_milli);
        sum.memory_bytes = sum.memory_bytes.saturating_add(room.base.memory_bytes);
        sum.device_milli += units.iter().copied().map(u64::from).sum::<u64>();
    }
    sum
}

/// Returns the nodes that recently refused a replica's current revision, with their reasons.
fn refusals_of(view: &View, replica: &ReplicaKey) -> BTreeMap<NodeId, String> {
    view.wanted(replica).map(|current| view.recent_refusals(replica, current.revision)).unwrap_or_default()
}

pub(crate) fn refusal_text(words: &str) -> String {
    alloc::format!("{}: {words}", Misfit::Refused)
}

/// The nodes that recently refused each replica. Unlike [`refusals_of`], it scans a service's refusals only once.
pub(crate) fn refusals<'a>(view: &View, open: &'a BTreeMap<ReplicaKey, InForce>) -> Vec<Arc<[NodeId]>> {
    // Include expired refusals, because expiry depends on each node's clock.
    let mut not_starting = BTreeMap::new();
    let ever = Instant::ZERO;
    let by = |(replica, current): (&'a ReplicaKey, &'a InForce)| {
        let service = &replica.service;
        let revision = current.revision;
        let of_service = not_starting.entry(service).or_insert_with(|| view.start_refusals(service, revision, ever));
        view.active_refusals(replica, revision, of_service, ever).by
    };
    open.iter().map(by).collect()
}

/// Converts replicas without an owner into the input for placement.
pub(crate) fn waiting<'a>(
    open: &'a BTreeMap<ReplicaKey, InForce>,
    refused: &'a [Arc<[NodeId]>],
) -> Vec<WaitingReplica<'a>> {
    let pairs = open.iter().zip(refused);
    pairs
        .map(|((replica, current), by)| WaitingReplica { replica, spec: &current.service.spec, refused_by: by })
        .collect()
}

/// The index of a candidate. A view sorts its candidates by id.
pub(crate) fn index_of(nodes: &[Candidate<'_>], node: NodeId) -> Option<usize> {
    nodes.binary_search_by_key(&node, |candidate| candidate.node).ok()
}

/// An empty placement ledger for these candidates.
pub(crate) fn empty_ledger<'a>(nodes: &'a [Candidate<'a>], mix: &'a dunlin_placement::WorkloadMix) -> PlanLedger<'a> {
    PlanLedger::new(PlanInput { nodes, mix })
}
