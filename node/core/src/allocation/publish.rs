//! Publishes this node's allocations, in one batch with its other own records.
//!
//! The local view gets each change as an effect. The record is published with the next batch if other nodes must act on
//! it, and within a second if it is only informational.

use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::PersistSeq;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::AllocId;
use dunlin_gossip::state::State;
use dunlin_gossip::time::{Duration, Instant};
use dunlin_gossip::wire::{Kind, RecordId, codec};

use super::{Call, Durability, Effect, LAZY_DELAY, OwnAllocations, earliest};
use crate::contract::DriverCommand;

/// The longest time that the deletion of an own record takes to reach the disk.
const OWN_CHECK_DELAY: Duration = Duration::from_secs(5);

/// When a changed record is published.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Urgency {
    /// With the next batch.
    Now,
    /// Within [`LAZY_DELAY`].
    Soon,
}

impl Urgency {
    pub(super) const fn now_if(is_urgent: bool) -> Self {
        if is_urgent { Self::Now } else { Self::Soon }
    }
}

impl OwnAllocations {
    /// Propagates a change of an allocation to the view and DNS, and to its record.
    pub(super) fn publish(&mut self, call: &mut Call<'_>, id: AllocId, urgency: Urgency) {
        let Some(own) = self.map.get_mut(&id) else { return };
        call.effects.push(Effect::Changed(id, Arc::new(own.record.clone())));
        match urgency {
            Urgency::Now => self.stage_allocation(call.config.me, id),
            Urgency::Soon => own.publish_at = earliest(own.publish_at, Some(call.now + LAZY_DELAY)),
        }
    }

    /// Puts an allocation's record into the next batch.
    pub(crate) fn stage_allocation(&mut self, me: NodeId, id: AllocId) {
        let Some(own) = self.map.get_mut(&id) else { return };
        own.publish_at = None;
        self.staged.insert(RecordId::allocation(me, id), Some(codec::encode(&own.record)));
    }

    /// Puts an own record, or its deletion, into the next batch.
    pub(crate) fn stage(&mut self, id: RecordId, payload: Option<Vec<u8>>) {
        self.staged.insert(id, payload);
    }

    pub(crate) fn is_staged(&self, id: &RecordId) -> bool {
        self.staged.contains_key(id)
    }

    pub(crate) fn has_staged(&self) -> bool {
        !self.staged.is_empty()
    }

    /// Takes the batch. The engine publishes it, and passes the result to [`Self::record_publish`].
    pub(crate) fn take_staged(&mut self) -> Vec<(RecordId, Option<Vec<u8>>)> {
        core::mem::take(&mut self.staged).into_iter().collect()
    }

    pub(crate) fn record_publish(&mut self, seq: PersistSeq) {
        for own in self.map.values_mut().filter(|own| own.durability == Durability::Staged) {
            own.durability = Durability::Requested(seq);
        }
    }

    /// Records that the persist requests up to `upto` are on disk. Returns the allocations that have waited for that.
    pub(crate) fn record_durable(&mut self, upto: PersistSeq) -> Vec<AllocId> {
        let mut durable = Vec::new();
        for (id, own) in &mut self.map {
            if matches!(own.durability, Durability::Requested(seq) if seq <= upto) {
                own.durability = Durability::Durable;
                durable.push(*id);
            }
        }
        durable
    }

    /// Starts a claim that is on disk now, or lets the driver clear an exit that is. If an exit were cleared earlier,
    /// the next agent would start the workload again.
    pub(crate) fn on_durable(&self, call: &mut Call<'_>, id: AllocId) {
        if let Some(own) = self.map.get(&id).filter(|own| !own.record.holds_resources() && !own.record.lends_volumes) {
            call.command(DriverCommand::Clear { alloc: id, is_job: own.job().is_some() });
        }
        call.effects.push(Effect::TryStart(id));
    }

    /// Schedules a check after an own record changed in the state. A peer that missed the record's deletion may have
    /// sent the record back.
    pub(crate) fn schedule_record_check(&mut self, now: Instant) {
        self.record_check_at = self.record_check_at.or(Some(now + OWN_CHECK_DELAY));
    }

    pub(crate) const fn record_check_at(&self) -> Option<Instant> {
        self.record_check_at
    }

    /// Deletes this node's records of allocations that no longer exist. Such a record can return once its tombstone is
    /// gone.
    pub(crate) fn delete_resurrected_records(&mut self, state: &State, me: NodeId, now: Instant) {
        if self.record_check_at.take_if(|at| *at <= now).is_none() || planted(Bug::ClaimLeftBehind) {
            return;
        }
        for (id, _) in state.of_writer(me, Kind::ALLOCATION) {
            if id.alloc_id().is_some_and(|alloc| !self.map.contains_key(&alloc)) {
                self.stage(id.clone(), None);
            }
        }
    }
}
