//! Predicts placement: where a deploy's replicas would go, and what would move if nodes changed.
//!
//! A forecast runs the functions by which nodes decide, on a copy of the replicated view. Equal views give equal answers on
//! every node. Deploys take their warnings from here, and `query` its answers.

pub(crate) mod misses;
mod plan;
pub(crate) mod ports;
mod turns;
mod whatif;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Reverse;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Prefer, ReplicaKey, ServiceKey, Slot, VoterList};
use dunlin_gossip::time::Instant;
use schemars::JsonSchema;
use serde::Serialize;

pub(crate) use plan::warnings_of;
pub use plan::{Planned, plan};
pub use whatif::{Change, Supposed, suppose};

use crate::placement::preempt::{MAX_AT_ONCE, Preemption, Search, Tenant};
use crate::placement::{Candidate, Ground, Misfit, Scene, Waiting, order_key};
use crate::rollout::Turns;
use crate::text::{node_name, replica_text};
use crate::view::{InForce, View};
use misses::{Tally, whereabouts};
use turns::Rolling;

/// A replica that would go somewhere, or nowhere.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, JsonSchema)]
pub struct Move {
    /// `stack/service.slot`.
    pub replica: String,
    /// `start`, `replace` (a new revision on the same node), `move`, `stay` (it runs on as it is, since there is no room where it
    /// could go), `stop`, or `wait`.
    pub action: &'static str,
    /// The node on which it is now; empty if on none.
    pub from: String,
    /// The node on which it would be; empty if on none.
    pub to: String,
    /// For what it would make way, and why it would wait or stay: each reason, and on how many nodes.
    pub why: Vec<String>,
}

impl Move {
    /// True if it found no place.
    fn lacks_place(&self) -> bool {
        matches!(self.action, "wait" | "stay")
    }
}

/// What is left on the nodes that could take work.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
pub struct Headroom {
    /// Nodes that could take work.
    pub nodes: usize,
    /// Thousandths of a cpu, in sum.
    pub cpu_milli: u64,
    /// Bytes of memory, in sum.
    pub memory_bytes: u64,
    /// Devices, in thousandths, in sum.
    pub device_milli: u64,
}

/// Replicas that should run and of which nobody takes care, as far as nodes could decide it: the same on every node.
pub(crate) fn untaken(view: &View) -> BTreeMap<ReplicaKey, InForce> {
    let mut open = BTreeMap::new();
    let candidates = view.candidates();
    for (key, force) in view.services() {
        let replica = |slot| ReplicaKey { service: key.clone(), slot };
        let slots: Vec<Slot> = match force.service.mode {
            mode if mode.is_global() => candidates.iter().map(|candidate| Slot::Node(candidate.node)).collect(),
            mode if mode.cron().is_some() => view.open_runs(key).collect(),
            mode => (1..=mode.count().unwrap_or(0)).map(Slot::Number).collect(),
        };
        let is_open = |replica: &ReplicaKey| !view.is_taken(replica, force.revision) && view.opens(replica, force);
        let waiting = slots.into_iter().map(replica).filter(is_open);
        open.extend(waiting.map(|replica| (replica, force.clone())));
    }
    open
}

/// What is lost before its turn in a rollout has come is to run as it was, as nodes that take it over see to it.
pub(crate) fn keep_old(view: &View, open: &mut BTreeMap<ReplicaKey, InForce>, is_lost: impl Fn(&ReplicaKey) -> bool) {
    let (mut turns, mut old) = (BTreeMap::<&ServiceKey, u32>::new(), BTreeMap::new());
    for (replica, force) in open {
        let (service, Slot::Number(slot)) = (&replica.service, replica.slot) else { continue };
        if force.service.mode.job().is_some() || !is_lost(replica) {
            continue;
        }
        let Some(before) = view.before_of(replica) else { continue };
        if slot > *turns.entry(service).or_insert_with(|| Turns::open_upto(view, service)) {
            // One for all: what is found out about a specification is found again by where it lies in memory.
            *force = old.entry((service, before.revision)).or_insert(before).clone();
        }
    }
}

/// The same of one replica of which this is in force: as what it would be started now.
pub(crate) fn due(view: &View, replica: &ReplicaKey, force: &InForce) -> InForce {
    let mut open = BTreeMap::from([(replica.clone(), force.clone())]);
    keep_old(view, &mut open, |_| true);
    open.pop_first().map_or_else(|| force.clone(), |(_, force)| force)
}

/// True if so many voters are left that somebody could get a lease. While none are named yet nobody can tell.
fn has_majority(view: &View, voters: &[NodeId]) -> bool {
    let left = voters.iter().filter(|node| view.stands(**node)).count();
    voters.is_empty() || left >= VoterList::majority(voters.len())
}

/// Takes out what may run only under a lease where nobody can get one, so that its room is for others. What has not waited yet is
/// told.
fn outvoted(
    view: &View,
    voters: &[NodeId],
    open: &mut BTreeMap<ReplicaKey, InForce>,
    has_waited: impl Fn(&ReplicaKey) -> bool,
    from: impl Fn(&ReplicaKey) -> Option<NodeId>,
) -> Vec<Move> {
    if has_majority(view, voters) {
        return Vec::new();
    }
    let lone = open.extract_if(.., |_, force| force.service.spec.prefer == Prefer::Majority);
    let news = lone.map(|(replica, _)| replica).filter(|replica| !has_waited(replica));
    let told = news.map(|replica| Move {
        replica: replica_text(view, &replica),
        action: "wait",
        from: from(&replica).map(|node| node_name(view, node)).unwrap_or_default(),
        to: String::new(),
        why: Vec::from(["no majority of the voters is left, without which none may run".to_string()]),
    });
    told.collect()
}

/// A replica that is to have a place.
#[derive(Clone, Copy, Debug)]
struct Seeking<'a> {
    waiting: Waiting<'a>,
    /// Where it is, or was until now.
    from: Option<NodeId>,
    /// It waits already: that it goes on doing so is no news.
    has_waited: bool,
    /// What it made way for.
    ended_by: Option<&'a ReplicaKey>,
    /// Its node keeps it until it is ready elsewhere, and nothing makes way for that one.
    is_kept: bool,
    /// How often others of its service have their turn first.
    round: usize,
}

impl<'a> Seeking<'a> {
    /// Nobody takes care of it.
    const fn open(waiting: Waiting<'a>, from: Option<NodeId>) -> Self {
        Self { waiting, from, has_waited: false, ended_by: None, is_kept: false, round: 0 }
    }
}

/// When it comes: behind all that is more important, then as nodes do it, who place together what has its turn at the same time.
fn turn(seeking: &Seeking<'_>) -> impl Ord + use<> {
    (Reverse(seeking.waiting.spec.priority), seeking.round, order_key(&seeking.waiting))
}

/// What was found out about replicas that fit nowhere. An agent plans in its only loop: thousands of them must not take it much
/// longer than dozens.
#[derive(Default)]
struct Nowhere<'a> {
    /// By priority: whether anything could make way.
    lesser: BTreeMap<i32, bool>,
    /// For which replicas it is looked what would, as nodes do it.
    search: Search<'a>,
    /// Why the last replica of each service has no place that was looked at for that.
    why: BTreeMap<&'a ServiceKey, Vec<String>>,
    /// How many were.
    told: usize,
}

impl<'a> Nowhere<'a> {
    /// True if others might make way for a replica.
    fn may_end(&mut self, view: &View, waiting: &Waiting<'a>) -> bool {
        let priority = waiting.spec.priority;
        !self.search.is_vain(waiting) && *self.lesser.entry(priority).or_insert_with(|| view.has_lesser(priority))
    }

    /// [`reasons`] of a replica; once many were told, those of another one of its service.
    fn reasons(
        &mut self,
        (ground, view, nodes): (&mut Ground<'a>, &View, &[Candidate<'_>]),
        waiting: &Waiting<'a>,
    ) -> Option<Vec<String>> {
        let service = &waiting.replica.service;
        if self.told >= MAX_AT_ONCE
            && let Some(why) = self.why.get(service)
        {
            return Some(why.clone());
        }
        let why = reasons((ground, view, nodes), waiting)?;
        // A slot that is a node has reasons of its own, which are found at once.
        if !matches!(waiting.replica.slot, Slot::Node(_)) {
            self.told += 1;
            self.why.insert(service, why.clone());
        }
        Some(why)
    }
}

/// Where each of these would go if everybody followed the plan, after what has been given away already. What makes way comes in
/// its turn: behind all that is more important, so that it can only make something less important make way. What is `rolling` ends
/// in its turn. `moves` has what was decided before, which may make way as well: one answer for each replica, the last.
fn placed<'a, F: Fn(NodeId) -> Vec<Tenant<'a>>>(
    ground: &mut Ground<'a>,
    preemption: &mut Preemption<'a, F>,
    view: &'a View,
    nodes: &[Candidate<'_>],
    mut seeking: Vec<Seeking<'a>>,
    mut rolling: Rolling<'a>,
    mut moves: BTreeMap<&'a ReplicaKey, Move>,
) -> BTreeMap<&'a ReplicaKey, Move> {
    for service in rolling.services() {
        seeking.extend(rolling.go_on(service, (ground, view, nodes), preemption, &mut moves));
    }
    let (mut nowhere, mut ended) = (Nowhere::default(), BTreeSet::<&ReplicaKey>::new());
    let (mut open, mut count) = (BTreeMap::new(), 0_usize);
    loop {
        for seeking in seeking.drain(..) {
            open.insert((turn(&seeking), count), seeking);
            count += 1;
        }
        let Some((_, next)) = open.pop_first() else { break };
        let Seeking { waiting, from, is_kept, round, .. } = next;
        // What was kept, and has made way meanwhile, comes once more for that.
        if is_kept && ended.contains(waiting.replica) {
            continue;
        }
        let (mut end, victims) = placed_one((ground, view, nodes), preemption, &mut nowhere, &next);
        // Its old and its new revision may both have made way: it seeks one place.
        seeking.extend(victims.into_iter().filter(|victim| ended.insert(victim.waiting.replica)));
        if matches!(end, Some((None, _))) && from.is_some() {
            end = asked_again((ground, view, nodes), preemption, &waiting).or(end);
        }
        // A global service has no replica on a node that it does not suit.
        let Some((head, mut why)) = end else { continue };
        why.splice(0..0, next.ended_by.map(|by| alloc::format!("pre-empted by {by}")));
        let head = head.and_then(|head| nodes.get(head)).map(|candidate| candidate.node);
        let (action, to) = match (from, head) {
            (Some(_), None) if is_kept => ("stay", from),
            (_, None) => ("wait", None),
            (None, Some(_)) => ("start", head),
            (Some(from), Some(to)) if from == to => ("replace", head),
            (Some(_), Some(_)) => ("move", head),
        };
        // It is ready where it goes, and what ran until then ends.
        let left = from.filter(|_| is_kept && head.is_some()).and_then(|node| index_of(nodes, node));
        if let Some(left) = left {
            preemption.end(left, |tenant| tenant.id.is_some() && tenant.replica == waiting.replica, ground);
        }
        let text = |node: Option<NodeId>| node.map(|node| node_name(view, node)).unwrap_or_default();
        let replica = replica_text(view, waiting.replica);
        moves.insert(waiting.replica, Move { replica, action, from: text(from), to: text(to), why });
        if head.is_some() {
            let more = rolling.follow(waiting.replica, (ground, view, nodes), preemption, &mut moves);
            seeking.extend(more.into_iter().map(|next| Seeking { round: round + 1, ..next }));
        }
    }
    rolling.stay(view, &mut moves);
    moves
}

/// Where a replica would go, and why it would not; none for a slot that its node does not suit, and for what only goes on waiting.
type End = Option<(Option<usize>, Vec<String>)>;

/// What becomes of one replica, and what makes way for it, which then seeks a place itself.
fn placed_one<'a, F: Fn(NodeId) -> Vec<Tenant<'a>>>(
    (ground, view, nodes): (&mut Ground<'a>, &'a View, &[Candidate<'_>]),
    preemption: &mut Preemption<'a, F>,
    nowhere: &mut Nowhere<'a>,
    seeking: &Seeking<'a>,
) -> (End, Vec<Seeking<'a>>) {
    let waiting = &seeking.waiting;
    let asking = ground.asks(waiting);
    if let Some(head) = ground.head_of(&asking) {
        preemption.give(head, &asking, ground);
        return (Some((Some(head), Vec::new())), Vec::new());
    }
    if !ground.slot_suits(&asking) {
        return (None, Vec::new());
    }
    let may_end = !seeking.is_kept && nowhere.may_end(view, waiting);
    let has_turn = may_end && nowhere.search.has_turn(waiting);
    let ladder = if has_turn { preemption.ladder(waiting, ground) } else { None };
    if ladder.as_ref().is_some_and(Vec::is_empty) {
        nowhere.search.was_vain(waiting);
    }
    let Some((head, price)) = ladder.unwrap_or_default().into_iter().next() else {
        let mut why = if seeking.has_waited { None } else { nowhere.reasons((ground, view, nodes), waiting) };
        if may_end && !has_turn {
            let later = "others may make way for it later: that is looked at for";
            why.iter_mut().for_each(|why| why.insert(0, alloc::format!("{later} {MAX_AT_ONCE} replicas at a time")));
        }
        return (why.map(|why| (None, why)), Vec::new());
    };
    let node = nodes.get(head).map(|candidate| candidate.node);
    let ended = preemption.take(head, &price, waiting, ground).into_iter();
    let ended = ended.map(|ended| Seeking { ended_by: Some(waiting.replica), ..Seeking::open(ended, node) });
    (Some((Some(head), Vec::new())), ended.collect())
}

/// Where something that runs would go that only nodes have room for which refused it lately: those try it again in the end, while
/// what waits already waits for that.
fn asked_again<'a, F: Fn(NodeId) -> Vec<Tenant<'a>>>(
    (ground, view, nodes): (&mut Ground<'a>, &'a View, &[Candidate<'_>]),
    preemption: &mut Preemption<'a, F>,
    waiting: &Waiting<'a>,
) -> End {
    if waiting.refused_by.is_empty() {
        return None;
    }
    let asking = ground.asks(&Waiting { refused_by: &[], ..*waiting });
    let head = ground.head_of(&asking)?;
    preemption.give(head, &asking, ground);
    let words = nodes.get(head).and_then(|candidate| refusals_of(view, waiting.replica).remove(&candidate.node));
    Some((Some(head), words.map(|words| refused_lately(&words)).into_iter().collect()))
}

/// Why a replica fits nowhere, and on how many nodes for each reason; none for a slot that its node does not suit.
fn reasons<'a>(
    (ground, view, nodes): (&mut Ground<'a>, &View, &[Candidate<'_>]),
    waiting: &Waiting<'a>,
) -> Option<Vec<String>> {
    let mut tally = Tally::new(waiting.spec);
    let refusals = refusals_of(view, waiting.replica);
    let meant = match waiting.replica.slot {
        Slot::Node(node) => index_of(nodes, node).map_or(0..0, |index| index..index + 1),
        Slot::Number(_) | Slot::Run(..) => 0..nodes.len(),
    };
    for (index, misfit) in meant.clone().zip(ground.misfits_of(meant, waiting)) {
        let Some((misfit, candidate)) = misfit.zip(nodes.get(index)) else { continue };
        let refused = || refusals.get(&candidate.node).filter(|_| misfit == Misfit::Refused).cloned();
        let words = whereabouts(view, &misfit).or_else(refused);
        tally.add(misfit, words, ground.left(index).map(|(room, _)| room).unwrap_or_default());
    }
    if matches!(waiting.replica.slot, Slot::Node(_)) && tally.has_lasting() {
        return None;
    }
    Some(tally.lines())
}

/// What is left once a plan is done.
fn headroom(nodes: &[Candidate<'_>], ground: &Ground<'_>) -> Headroom {
    let mut sum = Headroom { nodes: nodes.len(), ..Headroom::default() };
    for index in 0..nodes.len() {
        let Some((room, units)) = ground.left(index) else { continue };
        sum.cpu_milli = sum.cpu_milli.saturating_add(room.base.cpu_milli);
        sum.memory_bytes = sum.memory_bytes.saturating_add(room.base.memory_bytes);
        sum.device_milli += units.iter().copied().map(u64::from).sum::<u64>();
    }
    sum
}

/// Who refused a replica lately as it is wanted, and in which words.
fn refusals_of(view: &View, replica: &ReplicaKey) -> BTreeMap<NodeId, String> {
    view.wanted(replica).map(|force| view.refused_lately(replica, force.revision)).unwrap_or_default()
}

pub(crate) fn refused_lately(words: &str) -> String {
    alloc::format!("{}: {words}", Misfit::Refused)
}

/// Who refused each of these replicas lately: as [`refusals_of`], but all of a service's refusals are looked at once.
pub(crate) fn refusals<'a>(view: &View, open: &'a BTreeMap<ReplicaKey, InForce>) -> Vec<Arc<[NodeId]>> {
    // Those that are over, too: each node tells that by its own clock.
    let (mut not_starting, ever) = (BTreeMap::new(), Instant::ZERO);
    let by = |(replica, force): (&'a ReplicaKey, &'a InForce)| {
        let (service, revision) = (&replica.service, force.revision);
        let of_service = not_starting.entry(service).or_insert_with(|| view.not_starting(service, revision, ever));
        view.refusing(replica, revision, of_service, ever).by
    };
    open.iter().map(by).collect()
}

/// What waits, ready to be placed.
pub(crate) fn waiting<'a>(open: &'a BTreeMap<ReplicaKey, InForce>, refused: &'a [Arc<[NodeId]>]) -> Vec<Waiting<'a>> {
    let pairs = open.iter().zip(refused);
    pairs.map(|((replica, force), by)| Waiting { replica, spec: &force.service.spec, refused_by: by }).collect()
}

/// A candidate's index; a view has them in the order of their ids.
pub(crate) fn index_of(nodes: &[Candidate<'_>], node: NodeId) -> Option<usize> {
    nodes.binary_search_by_key(&node, |candidate| candidate.node).ok()
}

/// The ground of a view.
pub(crate) fn scene<'a>(nodes: &'a [Candidate<'a>], mix: &'a crate::placement::Mix) -> Ground<'a> {
    Ground::new(Scene { nodes, mix })
}
