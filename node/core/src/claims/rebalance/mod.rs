//! Gives a new node its share of the running replicas.
//!
//! A node rebalances after a boot in which it lost replicas, and after its cordon or drain ends. It takes one replica
//! at a time from a fuller node, within its budget, until it is as full as the suitable nodes are on average. It takes
//! only claims that are older than its arrival, because later placements already considered it as a candidate.
//!
//! No other node takes part. The new node claims a replica that another node runs, and does not yield until its own
//! instance has been ready. Then the other node yields by the ordinary rule for two claims. So the old instance serves
//! until the new one does, and nothing is lost if the new node dies during the move.
//!
//! The header says that a node is rebalancing, and a claim names the one it replaces, so a restarted agent continues.
//! Nothing moves while membership is unstable, or to a node that restarts often.

mod search;

use alloc::collections::{BTreeSet, VecDeque};
use core::ops::Bound;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::engine::Gossip;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::{Generation, NodeId};
use dunlin_gossip::model::{AllocId, Epoch, Mode, RebalanceSource, ReplicaKey, ServiceKey};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{Record, RecordId};
use dunlin_placement::WaitingReplica;
use dunlin_placement::utilization::FULL;
pub(crate) use search::plan_moves;
use search::{Search, SearchResult, new_ledger};

use crate::allocation::OwnAllocation;
use crate::snapshot::Snapshot;
use crate::view::InForce;

/// The pause after the arrival and after changes of membership. It is longer than a failover takes.
const SETTLE: Duration = Duration::from_secs(30);
/// Membership is stable while at most one member in this many changes within [`SETTLE`].
const MEMBERS_PER_CHANGE: usize = 50;
/// A node that boots again within this time waits twice as long as its last boot lasted.
const FREQUENT_BOOT: Duration = Duration::from_secs(3_600);
/// The pause between two checks.
const CHECK_PAUSE: Duration = Duration::from_secs(1);
/// The pause between two searches.
const SEARCH_PAUSE: Duration = Duration::from_secs(30);
/// The most allocations that one call searches.
const SLICE: usize = 5_000;
/// The pause between two slices of a search.
const SLICE_PAUSE: Duration = Duration::from_millis(100);
/// The most replicas for which one call does a full placement check.
const TRIES: usize = 4;

/// When and why this node began to rebalance.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Arrival {
    /// Claims of earlier epochs were placed without this node as a candidate.
    epoch: Epoch,
    not_before: Instant,
    cause: Cause,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Cause {
    /// The node has booted, and may have kept all of its replicas. `resumed` is set if the last boot was rebalancing.
    Boot { resumed: Option<Epoch> },
    /// The node is known to need rebalancing.
    Confirmed,
}

/// The result of [`Rebalancer::check`].
pub(crate) enum Check {
    Wait,
    /// Stop this allocation: it did not become ready here in time.
    Abandon(AllocId),
    /// The node needs no rebalancing. Remove the announcement from the header.
    Cancel,
    /// Write this epoch to the header (None clears it), and then call `advance`.
    Announce(Option<Epoch>),
    Advance,
}

/// The result of [`Rebalancer::advance`].
pub(crate) enum Step {
    Wait,
    /// Claim this replica, and then call [`Rebalancer::record_move`].
    Move(Move),
    /// The node has its share. Remove the announcement from the header.
    Done,
}

/// A replica to take from another node.
pub(crate) struct Move {
    pub(crate) replica: ReplicaKey,
    pub(crate) current: InForce,
    pub(crate) from: RebalanceSource,
}

/// Decides which replicas this node takes from fuller ones, and when.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rebalancer {
    /// None while this node is not rebalancing.
    arrival: Option<Arrival>,
    /// How many replicas the last boot had.
    replicas_before: usize,
    /// True while this node is cordoned or drained.
    is_barred: bool,
    /// The times of the most recent membership changes. The length is bounded.
    changes: VecDeque<Instant>,
    /// The last service that the search has covered.
    searched: Option<ServiceKey>,
    is_search_done: bool,
    found: SearchResult,
    /// Services of which a replica did not become ready here.
    avoided: BTreeSet<ServiceKey>,
    /// When the budget allows the next move.
    next_move: Instant,
    check_at: Option<Instant>,
}

impl Rebalancer {
    /// Starts after a boot. `budget` is the number of moves a minute.
    pub(crate) fn new(budget: u32, gossip: &Gossip, me: NodeId, now: Instant) -> Self {
        let this = gossip.generation();
        let header = gossip.state().value(&RecordId::header(me));
        let last = header.and_then(Record::author).map(|author| author.generation);
        let resumed = header.and_then(Record::header).and_then(|header| header.rebalancing_since);
        Self::after_boot(budget, now, this, last.filter(|last| *last < this), resumed)
    }

    /// Generations are boot times, so the difference between two of them is how long the last boot lasted.
    fn after_boot(
        budget: u32,
        now: Instant,
        this: Generation,
        last: Option<Generation>,
        resumed: Option<Epoch>,
    ) -> Self {
        let mut rebalancer = Self::default();
        if budget > 0 {
            let gap = last.map(|last| Duration::from_millis(this.0.saturating_sub(last.0)));
            let often = gap.filter(|gap| *gap < FREQUENT_BOOT && !planted(Bug::FlapperShares));
            let pause = often.map_or(SETTLE, |gap| gap.saturating_mul(2).clamp(SETTLE, FREQUENT_BOOT));
            let epoch = Epoch(Hlc::from_wall(Wall(this.0)).0);
            rebalancer.begin(Arrival { epoch, not_before: now + pause, cause: Cause::Boot { resumed } });
        }
        rebalancer
    }

    /// The epoch since which the last boot was rebalancing.
    pub(crate) fn resumed_epoch(&self) -> Option<Epoch> {
        match self.arrival?.cause {
            Cause::Boot { resumed } => resumed.filter(|_| !planted(Bug::ShareForgotten)),
            Cause::Confirmed => None,
        }
    }

    pub(crate) const fn next_deadline(&self) -> Option<Instant> {
        self.check_at
    }

    fn begin(&mut self, arrival: Arrival) {
        self.arrival = Some(arrival);
        self.check_at = Some(arrival.not_before);
        self.reset_search();
        self.avoided.clear();
    }

    fn reset_search(&mut self) {
        self.searched = None;
        self.is_search_done = false;
        self.found = SearchResult::default();
    }

    fn end(&mut self) {
        self.arrival = None;
        self.check_at = None;
        self.found = SearchResult::default();
    }

    /// Counts the replicas that this boot has adopted from the last one.
    pub(crate) fn on_adopted(&mut self, cluster: Snapshot<'_>) {
        self.replicas_before = count_replicas(cluster, Epoch(u64::MAX));
    }

    /// Records that a member's state has changed.
    pub(crate) fn on_member(&mut self, members: usize, now: Instant) {
        if self.arrival.is_some() {
            self.changes.push_back(now);
            while self.changes.len() > members / MEMBERS_PER_CHANGE + 1 {
                self.changes.pop_front();
            }
        }
    }

    /// Begins to rebalance when a cordon or drain of this node ends. Returns the epoch to announce in the header.
    pub(crate) fn follow_orders(&mut self, cluster: Snapshot<'_>, now: Instant, wall: Wall) -> Option<Epoch> {
        let orders = cluster.view.orders_of(cluster.me);
        let is_barred = orders.cordoned || orders.drain.is_some();
        let is_lifted = core::mem::replace(&mut self.is_barred, is_barred) && !is_barred;
        (is_lifted && cluster.config.rebalance > 0).then(|| {
            let epoch = Epoch(Hlc::from_wall(wall).0);
            self.begin(Arrival { epoch, not_before: now + SETTLE, cause: Cause::Confirmed });
            epoch
        })
    }

    /// Checks at the deadline whether the next step may be taken. `may_claim` is true if the scheduler allows claims.
    pub(crate) fn check(&mut self, cluster: Snapshot<'_>, may_claim: bool, now: Instant) -> Check {
        let Some(arrival) = self.arrival else {
            self.end();
            return Check::Cancel;
        };
        self.check_at = Some(now + CHECK_PAUSE);
        if let Some((id, own)) = cluster.owned.iter().find(|(_, own)| has_missed_move(cluster, own, now)) {
            self.avoided.insert(own.record.replica.service.clone());
            return Check::Abandon(*id);
        }
        if let Some(until) = self.unstable_until(cluster.view.nodes().len(), now) {
            self.check_at = Some(until);
            return Check::Wait;
        }
        if !may_claim || self.is_barred || cluster.owned.values().any(|own| is_moving(cluster, own)) {
            return Check::Wait;
        }
        if arrival.cause == Cause::Confirmed {
            return Check::Advance;
        }
        let has_kept_all = self.replicas_before > 0 && count_replicas(cluster, arrival.epoch) >= self.replicas_before;
        // A node that lost replicas uses this boot's epoch, so that it also gets replicas placed in its absence.
        let resumed = self.resumed_epoch().filter(|_| has_kept_all);
        if has_kept_all && resumed.is_none() {
            self.end();
            return Check::Cancel;
        }
        self.arrival = Some(Arrival { epoch: resumed.unwrap_or(arrival.epoch), cause: Cause::Confirmed, ..arrival });
        Check::Announce(resumed)
    }

    /// Searches further, or chooses the next replica to move. Adds the work to `cost`.
    pub(crate) fn advance(&mut self, cluster: Snapshot<'_>, now: Instant, cost: &mut u64) -> Step {
        let Some(Arrival { epoch, .. }) = self.arrival else { return Step::Wait };
        if self.next_move > now {
            self.check_at = Some(self.next_move);
        } else if !self.is_search_done {
            *cost += self.search(cluster, epoch);
            self.check_at = Some(now + SLICE_PAUSE);
        } else if let Some(next) = self.choose(cluster, epoch, now, cost) {
            return Step::Move(next);
        } else if self.found.best.is_empty() {
            let has_more = self.found.has_more;
            self.reset_search();
            self.check_at = Some(now + SEARCH_PAUSE);
            if !has_more {
                self.end();
                return Step::Done;
            }
        }
        Step::Wait
    }

    /// Charges a move to the budget. Returns the epoch to announce in the header.
    pub(crate) fn record_move(&mut self, budget: u32, now: Instant) -> Option<Epoch> {
        let pause = if planted(Bug::ShareInOneGo) { Duration::ZERO } else { Duration::from_secs(60) / budget.max(1) };
        self.next_move = now + pause;
        self.arrival.map(|arrival| arrival.epoch)
    }

    /// Until when membership counts as unstable, if it does now.
    fn unstable_until(&self, members: usize, now: Instant) -> Option<Instant> {
        let first = self.changes.front().filter(|_| self.changes.len() > members / MEMBERS_PER_CHANGE)?;
        Some(*first + SETTLE).filter(|until| *until > now)
    }

    /// Searches the next slice of services for replicas that this node could take. Returns the cost.
    fn search(&mut self, cluster: Snapshot<'_>, epoch: Epoch) -> u64 {
        let candidates = cluster.view.candidates();
        let mut search = Search::new(cluster.view, &candidates);
        let mut looked = candidates.len();
        self.is_search_done = true;
        if let Some(me) = search.index_of(cluster.me) {
            let begin = self.searched.clone().map_or(Bound::Unbounded, Bound::Excluded);
            for (key, current) in cluster.view.services().range((begin, Bound::Unbounded)) {
                looked += search.scan_service(key, current, me, epoch, &mut self.found);
                self.searched = Some(key.clone());
                if looked > SLICE {
                    self.is_search_done = false;
                    break;
                }
            }
        } else {
            self.found.has_more = true;
        }
        looked as u64 / 50 + 1
    }

    /// Chooses the best replica of the search that this node can take now.
    fn choose(&mut self, cluster: Snapshot<'_>, epoch: Epoch, now: Instant, cost: &mut u64) -> Option<Move> {
        let view = cluster.view;
        let candidates = view.candidates();
        let mix = view.mix();
        let mut search = Search::new(view, &candidates);
        let mut chosen = None;
        let mut tries = 0;
        if let Some(me) = search.index_of(cluster.me) {
            while chosen.is_none() && tries < TRIES {
                let Some((_, replica)) = self.found.best.pop_first() else { break };
                if self.avoided.contains(&replica.service) {
                    continue;
                }
                let Some(planned) = search.recheck(&replica, me, epoch) else { continue };
                let Some(current) = view.services().get(&replica.service) else { continue };
                let refused_by = view.refused_by(&replica, current.revision, now);
                let waiting =
                    WaitingReplica { replica: &replica, spec: &current.service.spec, refused_by: &refused_by };
                tries += 1;
                if search.try_move(&mut new_ledger(&candidates, &mix), &waiting, &planned, me) {
                    let full = percent(planned.level.0);
                    let mean = percent(planned.level.1);
                    let from = RebalanceSource { node: planned.from, alloc: planned.alloc, full, mean };
                    chosen = Some(Move { replica: planned.replica, current: current.clone(), from });
                }
            }
        }
        *cost += (candidates.len() * (tries + 1)) as u64 / 50 + 1;
        chosen
    }
}

fn percent(level: u64) -> u8 {
    u8::try_from(level / (FULL / 100)).unwrap_or(u8::MAX)
}

/// Counts the own live replicas of replicated services that were claimed before an epoch, other than by a move.
fn count_replicas(cluster: Snapshot<'_>, before: Epoch) -> usize {
    let is_replicated = |own: &&OwnAllocation| {
        let current = cluster.view.wanted(&own.record.replica);
        current.is_some_and(|current| matches!(current.service.mode, Mode::Replicated(_)))
    };
    let is_older =
        |own: &&OwnAllocation| own.record.phase.is_live() && own.record.epoch < before && own.relieves.is_none();
    cluster.owned.values().filter(is_older).filter(is_replicated).count()
}

/// True while a moved replica is not ready here, or still runs on its old node.
fn is_moving(cluster: Snapshot<'_>, own: &OwnAllocation) -> bool {
    own.relieves.is_some_and(|from| {
        let old = cluster.view.allocation(from.node, from.alloc);
        !own.record.ready_once || old.is_some_and(|old| old.phase.is_live() && cluster.view.is_up(from.node))
    })
}

/// True if a moved replica timed out or became outdated before it was ready, and its old node can keep it.
fn has_missed_move(cluster: Snapshot<'_>, own: &OwnAllocation, now: Instant) -> bool {
    let is_outdated =
        || cluster.view.wanted(&own.record.replica).is_none_or(|current| current.revision != own.record.revision);
    let from = own.relieves.filter(|_| !own.record.ready_once && own.record.phase.is_live());
    from.is_some_and(|from| (from.until <= now || is_outdated()) && cluster.view.is_up(from.node))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::from_millis(seconds * 1_000)
    }

    fn first_move(minutes_since_last_boot: Option<u64>) -> Option<Instant> {
        let boot = 1_000_000_000;
        let last = minutes_since_last_boot.map(|minutes| Generation(boot - minutes * 60_000));
        Rebalancer::after_boot(6, at(100), Generation(boot), last, None).next_deadline()
    }

    #[test]
    fn node_that_boots_often_waits_twice_its_last_uptime() {
        assert_eq!(first_move(None), Some(at(130)));
        assert_eq!(first_move(Some(24 * 60)), Some(at(130)), "once a day is not often");
        assert_eq!(first_move(Some(5)), Some(at(100 + 600)));
        assert_eq!(first_move(Some(59)), Some(at(100 + 3_600)), "an hour is enough");
        assert_eq!(first_move(Some(0)), Some(at(130)));
        assert_eq!(Rebalancer::after_boot(0, at(100), Generation(5), None, None).arrival, None);
    }

    #[test]
    fn membership_with_one_change_in_fifty_members_is_stable() {
        let unstable = |members, changes: &[u64], now| {
            let mut rebalancer = Rebalancer::after_boot(6, at(0), Generation(5), None, None);
            changes.iter().for_each(|second| rebalancer.on_member(members, at(*second)));
            rebalancer.unstable_until(members, at(now))
        };
        assert_eq!(unstable(20, &[40], 50), Some(at(70)));
        assert_eq!(unstable(20, &[40], 70), None);
        assert_eq!(unstable(100, &[40, 41], 50), None);
        assert_eq!(unstable(100, &[38, 40, 41], 50), Some(at(68)));
        assert_eq!(unstable(100, &[1, 40, 41], 50), None);
    }
}
