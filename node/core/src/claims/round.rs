//! Decides when this node claims replicas that have no owner.
//!
//! A round plans all replicas that are due together, and then goes through them in order. Each [`Attempt`] changes what
//! fits next, so the engine carries it out and reports back before it asks for the next one.

use alloc::collections::BTreeMap;
use alloc::vec::{self, Vec};
use core::cmp::Reverse;
use core::iter::{Enumerate, Zip};

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Epoch, Prefer, RefusalReason, ReplicaKey, ServiceSpec, Slot, UpdateOrder};
use dunlin_gossip::peak::HALF_LIFE;
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_placement::{self as placement, Candidate, PlanInput, PlanLedger, WaitingReplica};

use super::plan::plan;
use super::preempt::{self, Prospect};
use super::scheduler::Scheduler;
use super::takeover_room::{KEEP_TIMEOUT, Takeovers};
use super::{backoff, rules};
use crate::rollout::wave;
use crate::snapshot::Snapshot;
use crate::view::{ActiveRefusals, InForce, Ownership};

/// The most pairs of replica and node that one plan evaluates. That many take tens of milliseconds.
const PLAN_PAIRS: usize = 4_000_000;
/// A plan takes at least this many replicas, however many nodes there are.
const PLAN_LEAST: usize = 256;
/// The pause after a claim that was not possible.
const RETRY: Duration = Duration::from_secs(1);

/// The input of a round from other subsystems.
#[derive(Clone, Copy)]
pub(crate) struct Conditions<'a> {
    /// Since when this boot may claim. No ladder's steps count from an earlier time.
    pub(crate) free_since: Instant,
    /// True if enough voters are alive to grant a lease.
    pub(crate) has_majority: bool,
    /// The members that are down, and since when.
    pub(crate) down_since: &'a BTreeMap<NodeId, Instant>,
}

/// A replica that waits for an owner.
struct Unowned {
    replica: ReplicaKey,
    current: InForce,
    refused: ActiveRefusals,
}

impl Unowned {
    fn as_waiting(&self) -> WaitingReplica<'_> {
        WaitingReplica { replica: &self.replica, spec: &self.current.service.spec, refused_by: &self.refused.by }
    }
}

/// A plan that is being carried out.
pub(crate) struct Round {
    /// The replicas that are left, each with its index in the plan and this node's position on its ladder.
    rest: Enumerate<Zip<vec::IntoIter<Unowned>, vec::IntoIter<Option<usize>>>>,
    /// Sorted indexes of the replicas that fit on no node.
    nowhere: Vec<usize>,
    prospects: BTreeMap<usize, Prospect>,
    takeovers: Takeovers,
    /// False once this node has taken a replica that the plan gave to another, or left one that the plan gave to it.
    is_as_planned: bool,
    /// The step of a healthy cluster.
    step: Duration,
    /// The time that an overloaded node adds to each step.
    patience: Duration,
    /// The number of this node's substitute claims that others may not have seen yet.
    in_flight: usize,
    free_since: Instant,
    isolated_until: Instant,
    now: Instant,
    wall: Wall,
    /// The cost of the plan, in the units of `Outputs::cost`.
    pub(crate) cost: u64,
}

impl Round {
    /// True if this node must not make a claim yet, because it keeps the room for a takeover.
    pub(crate) fn keeps_room_from(&self, cluster: Snapshot<'_>, attempt: &Attempt) -> bool {
        let Attempt { replica, current, replaces, .. } = attempt;
        self.takeovers.conflicts_with(cluster.view, &replica.service, &current.service.spec, replaces)
    }

    /// When the node at this position may claim, if the ladder began at `since`. An overloaded node first waits for the
    /// claims of the plan, and then for those of the nodes that have replaced the missing ones at the top.
    fn turn(&self, position: usize, has_rivals: bool, since: Instant) -> Instant {
        let patience = if has_rivals && position > 0 { self.patience } else { Duration::ZERO };
        since + patience + rules::wait(position, self.step + patience)
    }

    /// True if an overloaded node may make no further substitute claim now.
    fn is_at_limit(&self, is_first: bool) -> bool {
        !self.patience.is_zero() && self.in_flight >= backoff::max_in_flight(is_first)
    }

    /// When to plan a replica again that is due `at`. The patience may fall meanwhile, and its turn come sooner.
    fn next_look(&self, at: Instant) -> Instant {
        if self.patience.is_zero() { at } else { at.min(self.now + HALF_LIFE) }
    }
}

/// A claim that this node should make now.
pub(crate) struct Attempt {
    pub(crate) replica: ReplicaKey,
    pub(crate) current: InForce,
    /// Own allocations to preempt once the claim is made.
    pub(crate) victims: Vec<AllocId>,
    /// Own allocations whose room the claim gets: the victims, and those that are stopping already.
    pub(crate) replaces: Vec<AllocId>,
}

impl Scheduler {
    /// Begins a replica's wait if it needs an owner, and ends the wait otherwise.
    pub(crate) fn check_owner(&mut self, cluster: Snapshot<'_>, replica: &ReplicaKey, now: Instant) {
        if let Some(current) = self.revision_to_claim(cluster, replica, now) {
            self.schedule.begin_wait(replica, now);
            self.schedule.record_owner(replica, cluster.view.is_taken(replica, current.revision), now);
        } else {
            self.schedule.cancel_wait(replica, now);
        }
    }

    /// Plans the replicas that are due, if there are any.
    pub(crate) fn begin_round(
        &mut self,
        cluster: Snapshot<'_>,
        conditions: Conditions<'_>,
        now: Instant,
        wall: Wall,
    ) -> Option<Round> {
        // One plan covers everything that is due. If nodes planned a deploy in pieces, each would have seen different
        // claims by the second piece, and their plans would differ.
        if self.has_marked() {
            return None;
        }
        let nodes = cluster.view.nodes().len();
        let due = self.schedule.take_due(now, (PLAN_PAIRS / nodes.max(1)).max(PLAN_LEAST));
        if due.is_empty() {
            return None;
        }
        self.schedule.pause_planning(nodes, now);
        let Conditions { free_since, has_majority, down_since } = conditions;
        self.isolation.wait_for_suspects(cluster.gossip.roster_size(), cluster.gossip.count_suspects(), now);
        let isolated_until = self.isolated_until(cluster, now);
        let patience = self.backoff.patience(cluster.gossip.spread_lag(now), now);
        let due = self.skip_assigned(due, patience, now);
        let mut unowned = self.select_unowned(cluster, due, isolated_until, has_majority, now);
        let is_recently_lost = |node| down_since.get(&node).is_some_and(|since| now < *since + KEEP_TIMEOUT);
        let takeovers =
            if has_majority { Takeovers::find(cluster.view, is_recently_lost) } else { Takeovers::default() };
        // The replicas that this node will decline come last, so that the plan gives them no room that others need.
        unowned.sort_by_cached_key(|Unowned { replica, current, .. }| {
            let is_declined = takeovers.conflicts_with(cluster.view, &replica.service, &current.service.spec, &[]);
            (!takeovers.includes(&replica.service), is_declined)
        });
        let step = rules::step(cluster.gossip.spread_time());
        let in_flight = self.backoff.count_in_flight(step + patience, now);
        let waiting: Vec<WaitingReplica<'_>> = unowned.iter().map(Unowned::as_waiting).collect();
        let cost = (waiting.len() * cluster.view.count_candidates()) as u64 / 50 + 1;
        let (plan, prospects) = plan(cluster, &self.schedule, &waiting, step, now, wall);
        self.schedule.record_plan(&waiting, &plan, now + step);
        let rest = unowned.into_iter().zip(plan.places).enumerate();
        let nowhere = plan.nowhere;
        Some(Round {
            rest,
            nowhere,
            prospects,
            takeovers,
            is_as_planned: true,
            step,
            patience,
            in_flight,
            free_since,
            isolated_until,
            now,
            wall,
            cost,
        })
    }

    /// Returns the next claim to make, and reschedules the replicas that it skips. Call [`Self::record_attempt`] next.
    pub(crate) fn next_attempt(&mut self, cluster: Snapshot<'_>, round: &mut Round) -> Option<Attempt> {
        while let Some((index, (unowned, position))) = round.rest.next() {
            let Round { step, now, .. } = *round;
            let replica = &unowned.replica;
            let position = wave::ladder_position(cluster, replica, &unowned.current, position);
            let has_home = cluster.view.find_data_home(replica, &unowned.current.service.spec).is_some();
            let is_held =
                round.isolated_until > round.free_since && !has_home && cluster.view.highest_epoch(replica).is_some();
            let free_since = if is_held { round.isolated_until } else { round.free_since };
            let fits_nowhere = round.nowhere.binary_search(&index).is_ok();
            // Each node restarts a ladder when it learns of free room. Nodes after the first position wait longer, in
            // case the first node learns of it late. The home of a replica's data has no rival.
            let delay = match position {
                Some(0) if has_home => Duration::ZERO,
                Some(0) => step,
                _ => step * 2,
            };
            let since = self.schedule.record_placement(replica, fits_nowhere, delay, now).max(free_since);
            let is_first = position == Some(0);
            let has_rivals = !has_home && !matches!(replica.slot, Slot::Node(_));
            if has_rivals && !is_first && !fits_nowhere {
                self.schedule.record_assignment(replica, now);
            }
            let is_substitute = self.schedule.assigned_at(replica).is_some();
            let next_look = match position.map(|position| round.turn(position, has_rivals, since)) {
                Some(at) if at > now => {
                    round.is_as_planned &= !is_first;
                    Some(round.next_look(at))
                }
                Some(_) if is_substitute && round.is_at_limit(is_first) => {
                    round.is_as_planned &= !is_first;
                    Some(now + RETRY)
                }
                Some(_) => {
                    round.is_as_planned &= is_first;
                    let Unowned { current, .. } = &unowned;
                    if !cluster.owned.is_retrying_start(&replica.service, current.revision)
                        && (round.is_as_planned || fits_unplanned(cluster, replica, &current.service.spec))
                    {
                        let Unowned { replica, current, .. } = unowned;
                        return Some(Attempt { replica, current, victims: Vec::new(), replaces: Vec::new() });
                    }
                    round.is_as_planned = false;
                    Some(now + RETRY)
                }
                None if !fits_nowhere => unowned.refused.ends,
                None => {
                    let patience = || preempt::patience(cluster.view, replica, unowned.current.revision);
                    let prospect = round.prospects.get(&index).copied();
                    match preempt::record_prospect(
                        &mut self.schedule,
                        replica,
                        prospect,
                        patience,
                        free_since,
                        step + round.patience,
                        now,
                    ) {
                        Some(at) if at > now => Some(round.next_look(at)),
                        Some(_) => match preempt::choose_victims(cluster, &unowned.as_waiting(), round.wall) {
                            Some((victims, replaces)) => {
                                return Some(Attempt {
                                    replica: unowned.replica,
                                    current: unowned.current,
                                    victims,
                                    replaces,
                                });
                            }
                            None => Some(now + RETRY),
                        },
                        None => unowned.refused.ends,
                    }
                }
            };
            self.schedule.reschedule(replica, next_look);
        }
        None
    }

    /// Records the epoch of the claim that an attempt has led to, or that it has failed.
    pub(crate) fn record_attempt(&mut self, round: &mut Round, attempt: &Attempt, claimed: Option<Epoch>) {
        if let Some(epoch) = claimed {
            if self.schedule.assigned_at(&attempt.replica).is_some() {
                self.backoff.record_substitute(&attempt.replica, epoch, round.now);
                round.in_flight += 1;
            }
            self.schedule.finish_wait(&attempt.replica);
        } else {
            // The plan includes no preemptions, so a failed preemption does not depart from it.
            round.is_as_planned &= !attempt.victims.is_empty();
            self.schedule.reschedule(&attempt.replica, Some(round.now + RETRY));
        }
    }

    /// Postpones the due replicas that a plan gave to another node less than `patience` ago, and returns the others.
    /// A new plan would see only some of the claims, and give this node replicas that others have claimed already.
    fn skip_assigned(&mut self, mut due: Vec<ReplicaKey>, patience: Duration, now: Instant) -> Vec<ReplicaKey> {
        if patience.is_zero() {
            return due;
        }
        due.retain(|replica| {
            let until = self.schedule.assigned_at(replica).map(|at| at + patience).filter(|until| *until > now);
            self.schedule.reschedule(replica, until.map(|until| until.min(now + HALF_LIFE)));
            until.is_none()
        });
        due
    }

    /// Selects the due replicas that this node may claim now, in the order in which they choose their nodes.
    fn select_unowned(
        &mut self,
        cluster: Snapshot<'_>,
        due: Vec<ReplicaKey>,
        isolated_until: Instant,
        has_majority: bool,
        now: Instant,
    ) -> Vec<Unowned> {
        let view = cluster.view;
        let mut unowned = Vec::with_capacity(due.len());
        let mut revisions = BTreeMap::new();
        for replica in due {
            let Some(current) = self.revision_to_claim(cluster, &replica, now) else {
                self.schedule.cancel_wait(&replica, now);
                continue;
            };
            // Without a majority no node could run it, so it must not take room in the plan.
            let lacks_majority = current.service.spec.prefer == Prefer::Majority && !has_majority;
            let home = view.find_data_home(&replica, &current.service.spec);
            if home.is_some_and(|home| !view.is_up(home)) {
                self.schedule.park(&replica);
            } else if isolated_until > now && home.is_none() && view.highest_epoch(&replica).is_some() {
                // The hold spares a replica with data, because no node but its home can be running it.
                self.schedule.reschedule(&replica, Some(isolated_until));
            } else if lacks_majority || awaits_cluster_clock(cluster, &replica) {
                self.schedule.reschedule(&replica, Some(now + RETRY));
            } else {
                let revision = current.revision;
                // Replicas of one revision share one specification: its memory address is a plan's cache key.
                let (current, not_starting) = revisions
                    .entry((replica.service.clone(), revision))
                    .or_insert_with(|| (current, view.start_refusals(&replica.service, revision, now)));
                let refused = view.active_refusals(&replica, revision, not_starting, now);
                unowned.push(Unowned { replica, current: current.clone(), refused });
            }
        }
        unowned.sort_by_cached_key(|entry| {
            let service = &entry.current.service;
            let seniority = self.schedule.seniority(&entry.replica, service.mode.job().is_some());
            (Reverse(service.spec.priority), seniority, placement::order_key(&entry.as_waiting()))
        });
        unowned
    }

    /// The revision at which a replica needs a new claim, if it needs one.
    fn revision_to_claim(&mut self, cluster: Snapshot<'_>, replica: &ReplicaKey, now: Instant) -> Option<InForce> {
        self.turns
            .due_revision(cluster.view, replica, now)
            .filter(|current| self.needs_owner(cluster, replica, current, now))
    }

    /// True if a replica has no owner, has only drained ones, or may start its new revision beside the old one.
    fn needs_owner(&mut self, cluster: Snapshot<'_>, replica: &ReplicaKey, current: &InForce, now: Instant) -> bool {
        let view = cluster.view;
        match view.ownership(replica, current.revision) {
            Ownership::Unowned => view.stopping_on(replica, &current.service.spec).is_none(),
            Ownership::Draining | Ownership::Owned
                if view.may_have_unpublished_home(replica, &current.service.spec) =>
            {
                false
            }
            // A job finishes on the drained node instead of starting again elsewhere.
            Ownership::Draining => {
                let is_current = || view.of_replica(replica).any(|(_, _, alloc)| alloc.revision == current.revision);
                current.service.mode.job().is_none()
                    && self.draining.may_move(view, replica, now)
                    && (is_current() || self.turns.has_turn(view, replica, current, now))
            }
            Ownership::Owned => {
                let starts_first = view.update_policy(&replica.service).order == UpdateOrder::StartFirst;
                (starts_first || is_stuck_elsewhere(cluster, replica, current, now))
                    && view.is_superseded(replica, current.revision)
                    // The claim may be of a newer revision that this version cannot read.
                    && view.is_stack_intact(&replica.service.stack)
                    && self.turns.has_turn(view, replica, current, now)
            }
        }
    }
}

/// True if another node keeps the old revision because it cannot get the new image, and a second instance may run.
fn is_stuck_elsewhere(cluster: Snapshot<'_>, replica: &ReplicaKey, current: &InForce, now: Instant) -> bool {
    let is_stuck = cluster.view.refusals(replica).any(|(node, refusal)| {
        node != cluster.me
            && refusal.revision == current.revision
            && refusal.until > now
            && matches!(refusal.reason, RefusalReason::StartFailed(_))
            && cluster.view.of_replica(replica).any(|(on, _, alloc)| on == node && alloc.phase.is_live())
    });
    is_stuck
        && matches!(replica.slot, Slot::Number(_))
        && !cluster.view.is_lone(&replica.service, &current.service.spec)
}

/// True for a scheduled run while this node has live peers and has not compared its clock with theirs.
fn awaits_cluster_clock(cluster: Snapshot<'_>, replica: &ReplicaKey) -> bool {
    let is_peer = |(node, state)| node != cluster.me && state == MemberState::Alive;
    matches!(replica.slot, Slot::Run(..))
        && cluster.gossip.clock_offset().is_none()
        && cluster.gossip.members().any(is_peer)
}

/// True if `max_skew` and required affinities allow a replica here, counting real claims instead of planned ones.
fn fits_unplanned(cluster: Snapshot<'_>, replica: &ReplicaKey, spec: &ServiceSpec) -> bool {
    if spec.placing.skews.is_empty() && !placement::must_be_near(&spec.placing) {
        return true;
    }
    let candidates: Vec<Candidate<'_>> = cluster.view.each_candidate().map(Candidate::without_learnt).collect();
    let mut ledger = PlanLedger::new(PlanInput::of(&candidates));
    let mine = candidates.iter().position(|candidate| candidate.node == cluster.me);
    mine.is_some_and(|mine| ledger.fits_on(mine, &WaitingReplica { replica, spec, refused_by: &[] }))
}

#[cfg(test)]
mod tests;
