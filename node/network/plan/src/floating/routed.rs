//! Decides who owns a routed address from membership. Only the hook moves its traffic, so the node that ran the hook
//! last gets the clients, whichever node holds the address.

use dunlin_gossip::time::{Duration, Instant};

use super::election::{ReleaseReason, Situation, TakeReason, Verdict};
use super::{FloatingPlan, LIFETIME};

/// The pause between two decisions.
const TICK: Duration = Duration::from_millis(250);
/// How long an address has no owner before the first candidate takes it. In a partition, members go down one by one,
/// and a node needs this time to notice that it is in the minority (a guess).
const VACANCY: Duration = Duration::from_secs(3);
/// Each later candidate waits this much longer, which is enough to see the earlier one's header.
const STAGGER: Duration = Duration::from_secs(5);
/// The further wait of a node that sees fewer than half of the candidates. The others may be dead, so it takes the
/// address in the end.
const MINORITY_WAIT: Duration = Duration::from_secs(60);
/// While a candidate is down, an owner in the majority runs its hook this often. That undoes the hook of a node that is
/// cut off, which may boot and run it at any time.
const REASSERT_AFTER: Duration = Duration::from_secs(90);
/// Of two owners, one that may have been replaced releases after this time. A header can be out of date for a moment.
const SHORT_CONFLICT: Duration = Duration::from_secs(2);
/// Of two owners that have no reason for doubt, the later in the order releases after this time.
const LONG_CONFLICT: Duration = Duration::from_secs(10);

/// One node's knowledge of the other candidates.
#[derive(Debug)]
pub(super) struct Routed {
    tick_at: Instant,
    /// The number of candidates that are not down.
    live: usize,
    /// Since when the address has had no owner that may keep it.
    vacant_since: Option<Instant>,
    /// Set while a node out of sight may have replaced this owner: the time at which to run the hook again.
    doubt_until: Option<Instant>,
    /// Since when another live node has held the address too.
    conflict_since: Option<Instant>,
    /// When to run the hook again after a heal. A node on the other side may have run it and released since.
    rerun_at: Option<Instant>,
    /// Set while a candidate is down and this owner sees a majority: the time of the hook's next periodic run.
    repeat_at: Option<Instant>,
}

impl Routed {
    pub(super) fn new(plan: &FloatingPlan, is_held: bool, now: Instant) -> Self {
        let doubt_until = is_held.then(|| now + REASSERT_AFTER);
        Self {
            tick_at: now,
            live: plan.count_live(),
            vacant_since: None,
            doubt_until,
            conflict_since: None,
            rerun_at: None,
            repeat_at: None,
        }
    }

    pub(super) const fn next_deadline(&self) -> Instant {
        self.tick_at
    }

    /// True while this owner must not run its hook, because it is about to lose a conflict.
    pub(super) const fn may_have_to_yield(&self, plan: &FloatingPlan) -> bool {
        self.conflict_since.is_some() && (self.doubt_until.is_some() || plan.me.is_drained)
    }

    pub(super) fn follow(&mut self, plan: &FloatingPlan, now: Instant) {
        let before = core::mem::replace(&mut self.live, plan.count_live());
        if self.live < before {
            self.doubt_until = Some(now + REASSERT_AFTER);
        } else if self.live > before {
            // Members return one by one, and the owner may be the next.
            self.vacant_since = None;
            self.rerun_at = Some(now + LONG_CONFLICT);
        }
    }

    pub(super) fn begin_owning(&mut self, plan: &FloatingPlan, now: Instant) {
        self.doubt_until = self.is_in_minority(plan).then(|| now + REASSERT_AFTER);
        self.rerun_at = None;
        self.tick_at = now;
    }

    const fn is_in_minority(&self, plan: &FloatingPlan) -> bool {
        self.live * 2 < plan.candidates.len()
    }

    pub(super) fn tick(&mut self, situation: Situation<'_>) -> Option<Verdict> {
        let Situation { plan, now, .. } = situation;
        // A node that has stalled has not seen who came and went meanwhile.
        if now >= self.tick_at + VACANCY {
            self.rerun_at = Some(now + LONG_CONFLICT);
        }
        self.tick_at = now + TICK;
        // A drained owner is no rival of an undrained node: it waits to be replaced.
        let has_rival =
            plan.others().any(|it| it.is_stated_owner && !it.is_down && (plan.me.is_drained || !it.is_drained));
        match (situation.is_owner, has_rival) {
            (true, true) => self.settle_conflict(plan, now),
            (true, false) => self.reassert_if_due(plan, now),
            (false, true) => {
                self.vacant_since = None;
                None
            }
            (false, false) => self.take_if_due(situation),
        }
    }

    fn settle_conflict(&mut self, plan: &FloatingPlan, now: Instant) -> Option<Verdict> {
        // A drained owner gets the clients until its successor's hook has succeeded.
        let mut rivals = plan.others().filter(|other| other.is_stated_owner && !other.is_down);
        if plan.me.is_drained && rivals.all(|rival| !rival.is_drained && rival.is_unconfirmed) {
            self.conflict_since = Some(now);
            return None;
        }
        let since = *self.conflict_since.get_or_insert(now);
        let mut before = plan.candidates.iter().take_while(|candidate| candidate.node != plan.me.node);
        let is_later = before.any(|candidate| candidate.is_stated_owner);
        let patience = match (is_later, self.doubt_until.is_some() || plan.me.is_drained) {
            (true, true) => SHORT_CONFLICT,
            (false, true) => SHORT_CONFLICT * 2,
            (true, false) => LONG_CONFLICT,
            (false, false) => return None,
        };
        let reason = if plan.me.is_drained { ReleaseReason::HandedOver } else { ReleaseReason::OtherOwner };
        (now >= since + patience).then_some(Verdict::Release(reason))
    }

    fn reassert_if_due(&mut self, plan: &FloatingPlan, now: Instant) -> Option<Verdict> {
        if self.conflict_since.take().is_some() || self.rerun_at.is_some_and(|at| at <= now) {
            self.rerun_at = None;
            self.repeat_at = None;
            return Some(Verdict::Reassert);
        }
        // Half of the candidates is not enough, or the two halves would both reassert. The doubt then lasts until the
        // other half is back, and its owner's header has had time to arrive.
        let has_majority = self.live * 2 > plan.candidates.len();
        if !has_majority {
            self.doubt_until = self.doubt_until.map(|at| at.max(now + LONG_CONFLICT));
        }
        let is_due = self.doubt_until.take_if(|at| *at <= now).or(self.repeat_at).is_some_and(|at| at <= now);
        let is_repeating = has_majority && self.live < plan.candidates.len();
        self.repeat_at = is_repeating.then(|| self.repeat_at.filter(|_| !is_due).unwrap_or(now + REASSERT_AFTER));
        is_due.then_some(Verdict::Reassert)
    }

    fn take_if_due(&mut self, situation: Situation<'_>) -> Option<Verdict> {
        let Situation { plan, now, may_take, .. } = situation;
        let since = *self.vacant_since.get_or_insert(now);
        let owner = plan.others().find(|other| other.is_stated_owner);
        let (reason, wait) = match owner {
            None => (TakeReason::Vacant, VACANCY),
            Some(owner) if !owner.is_down => (TakeReason::HandedOver, Duration::ZERO),
            Some(owner) if owner.is_silent => (TakeReason::OwnerIsSilent, VACANCY),
            // Only its agent is away, and its host serves meanwhile.
            Some(_) => (TakeReason::OwnerIsSilent, LIFETIME),
        };
        let turn = STAGGER.saturating_mul(plan.rank(None));
        let minority = if self.is_in_minority(plan) { MINORITY_WAIT } else { Duration::ZERO };
        (may_take && now >= since + wait + turn + minority).then_some(Verdict::Take(reason))
    }
}
