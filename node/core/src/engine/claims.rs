//! Carries out the decisions of the scheduler and the rebalancer.

use alloc::format;
use alloc::sync::Arc;

use dunlin_gossip::model::{AllocId, Epoch, ReplicaKey, Slot};
use dunlin_gossip::time::{Instant, Wall};

use super::Node;
use crate::allocation::OwnAllocations;
use crate::allocation::server::has_listened_before;
use crate::claims::admission::{AdmitError, NewClaim};
use crate::claims::holddown;
use crate::claims::judge::{CANNOT_REPLACE, Judgement};
use crate::claims::rebalance::{Check, Move, Step};
use crate::claims::round::Conditions;
use crate::contract::{ClaimEvent, NodeEvent, Outputs};
use crate::data::homes::VolumeHomes;
use crate::engine::nodes::leave::Leaving;
use crate::snapshot::snapshot;
use crate::text::node_name;

impl Node {
    /// True if this node can start replicas, and has copied the cluster's state.
    pub(super) fn may_claim(&self, now: Instant) -> bool {
        let can_start = !self.failed && self.leaving.is_none() && !self.owned.has_strays();
        can_start && self.startup.may_claim(now) && self.gossip.is_synced()
    }

    /// Examines a slice of the replicas that have changed.
    pub(super) fn examine_marked(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        if !self.startup.is_adopted() {
            return;
        }
        for replica in self.scheduler.begin_pass() {
            out.cost += 1;
            for id in self.snapshot().own_of(&replica) {
                if self.call_owned(now, out, |owned, call| owned.resume_unknown(call, id)) {
                    self.leases.resume(&self.owned, now);
                }
                let leaving = self.leaving.as_ref().map(Leaving::reason);
                match self.scheduler.judge(snapshot!(self), id, leaving, now) {
                    Judgement::Keep => self.take_over_volumes(id, now, wall),
                    Judgement::FetchImage(current) => {
                        self.call_owned(now, out, |owned, call| owned.fetch_image(call, id, &current));
                    }
                    Judgement::Stop(why) => self.give_up(id, &why, now, out),
                    Judgement::Yield(winner) => {
                        self.call_owned(now, out, |owned, call| owned.yield_claim(call, id, winner));
                    }
                    Judgement::Replace(_) if self.update_gate.delays_stop(snapshot!(self), &replica, now, wall) => {}
                    Judgement::Replace(current) => {
                        let next = self.claim(
                            NewClaim { replica: &replica, current: &current, replaces: &[id] },
                            now,
                            wall,
                            out,
                        );
                        let why = if next.is_some() { "makes way for the new revision" } else { CANNOT_REPLACE };
                        self.give_up(id, why, now, out);
                    }
                }
            }
            self.call_owned(now, out, |owned, call| owned.review_stopped(call, &replica));
            self.scheduler.check_owner(snapshot!(self), &replica, now);
        }
        self.scheduler.end_pass();
    }

    /// Claims the waiting replicas for which this node's turn has come.
    pub(super) fn claim_due(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        if !self.scheduler.is_round_due(now) || !self.may_claim(now) {
            return;
        }
        let conditions = Conditions {
            free_since: self.startup.free_since(),
            has_majority: self.leases.has_majority(self.snapshot()),
            down_since: self.leases.down_since(),
        };
        let Some(mut round) = self.scheduler.begin_round(snapshot!(self), conditions, now, wall) else { return };
        out.cost += round.cost;
        while let Some(attempt) = self.scheduler.next_attempt(snapshot!(self), &mut round) {
            if round.keeps_room_from(self.snapshot(), &attempt) {
                self.scheduler.record_attempt(&mut round, &attempt, None);
                continue;
            }
            let claim = NewClaim { replica: &attempt.replica, current: &attempt.current, replaces: &attempt.replaces };
            // The lease comes first, so that nothing is preempted for a replica that may not start.
            let has_lease = self.leases.acquire(claim.replica, claim.current.service.spec.prefer, now);
            let claimed = if has_lease { self.claim(claim, now, wall, out) } else { None };
            let epoch = claimed.and_then(|id| self.owned.get(&id)).map(|own| own.record.epoch);
            if claimed.is_some() {
                for id in &attempt.victims {
                    self.call_owned(now, out, |owned, call| owned.preempt(call, *id, claim.replica, wall));
                }
            }
            self.scheduler.record_attempt(&mut round, &attempt, epoch);
        }
    }

    /// Claims a replica without a plan, so also on a node that is drained or cordoned.
    pub(super) fn claim_here(&mut self, replica: &ReplicaKey, now: Instant, wall: Wall, out: &mut Outputs) {
        if let Some(current) = self.view.wanted(replica).cloned()
            && self.may_claim(now)
            && self.leases.acquire(replica, current.service.spec.prefer, now)
        {
            self.claim(NewClaim { replica, current: &current, replaces: &[] }, now, wall, out);
        }
    }

    /// Makes a claim if it fits. The replica starts once the claim is on disk.
    fn claim(&mut self, claim: NewClaim<'_>, now: Instant, wall: Wall, out: &mut Outputs) -> Option<AllocId> {
        let replica = claim.replica;
        let spec = &claim.current.service.spec;
        if self.mover.bars(self.snapshot(), &replica.service, spec) {
            return None;
        }
        if self.view.find_spent_try(replica).is_some() {
            self.jobs.spent.insert(replica.clone());
            self.jobs.schedule_check(now);
            return None;
        }
        let mut admitted = claim.admit(self.snapshot(), wall);
        if matches!(admitted, Err(AdmitError::NoRoom)) {
            // Learnt reservations must not make a replica wait.
            self.call_owned(now, out, OwnAllocations::release_learnt);
            admitted = claim.admit(self.snapshot(), wall);
        }
        let mut grant = admitted.ok()?;
        let epoch = self.leases.epoch_for_claim(replica, spec.prefer, grant.epoch)?;
        grant.epoch = epoch;
        let homes = VolumeHomes::plan_claim(self.snapshot(), replica, spec, wall)?;
        if !self.write_homes(homes, now, wall) {
            return None;
        }
        let (id, mut own) = claim.allocate(self.snapshot(), grant, now, wall);
        own.record.has_listened =
            spec.restarts_only_server && has_listened_before(&self.view, &self.past, replica, claim.current);
        self.view.set_allocation(self.me, id, Some(Arc::new(own.record.clone())));
        self.scheduler.on_allocation(&self.view, None, Some(&own.record), now);
        self.owned.insert(id, own);
        self.owned.stage_allocation(self.me, id);
        self.scheduler.mark_dependents_of_job(snapshot!(self), &replica.service);
        if matches!(replica.slot, Slot::Run(..)) {
            self.crons.mark(&replica.service);
        }
        self.log.replica(self.me, replica, ClaimEvent::Claimed { epoch });
        Some(id)
    }

    /// Takes the next step of rebalancing, if it is due.
    pub(super) fn rebalance(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        if self.rebalancer.next_deadline().is_none_or(|at| at > now) {
            return;
        }
        // A hold-down after a crash does not count here: the rebalancer has its own wait after a boot.
        let is_held = self.flaps > 0 && holddown::is_held(&self.config.header, wall);
        let is_idle = !self.scheduler.has_marked() && self.scheduler.isolated_until(self.snapshot(), now) <= now;
        let may_claim = self.may_claim(now) && is_idle && !is_held;
        match self.rebalancer.check(snapshot!(self), may_claim, now) {
            Check::Wait => return,
            Check::Abandon(id) => {
                return self.give_up(
                    id,
                    "it did not come up here for this node's share, and stays where it is",
                    now,
                    out,
                );
            }
            Check::Cancel => return self.announce_rebalance(None),
            Check::Announce(epoch) => self.announce_rebalance(epoch),
            Check::Advance => {}
        }
        match self.rebalancer.advance(snapshot!(self), now, &mut out.cost) {
            Step::Wait => {}
            Step::Move(next) => self.take_over(&next, now, wall, out),
            Step::Done => {
                self.announce_rebalance(None);
                self.log.node(self.me, NodeEvent::RebalanceDone);
            }
        }
    }

    /// Claims a replica that runs on a fuller node.
    fn take_over(&mut self, Move { replica, current, from }: &Move, now: Instant, wall: Wall, out: &mut Outputs) {
        let Some(id) = self.claim(NewClaim { replica, current, replaces: &[] }, now, wall, out) else { return };
        let epoch = self.rebalancer.record_move(self.config.rebalance, now);
        self.announce_rebalance(epoch);
        let name = node_name(&self.view, from.node);
        let full = from.full;
        let mean = from.mean;
        let detail = format!("from {name}, for this node's share: it is {full} % full, others {mean} %");
        self.call_owned(now, out, |owned, call| owned.relieve(call, id, *from, detail));
    }

    /// Publishes in the header the epoch since which this node is rebalancing. None means that it is not rebalancing.
    pub(super) fn announce_rebalance(&mut self, epoch: Option<Epoch>) {
        if self.config.header.rebalancing_since != epoch {
            self.config.header.rebalancing_since = epoch;
            self.republish_header();
        }
    }
}
