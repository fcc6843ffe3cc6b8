//! Restores the allocations of the previous boot from their records and from the workloads that the driver has found.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::model::{AllocId, Allocation, NodeHeader, Phase, UpdateOrder};
use dunlin_gossip::time::{Duration, Instant, Wall};

use super::{Call, Durability, OwnAllocation, OwnAllocations, Urgency};
use crate::contract::Adopted;
use crate::view::View;

impl OwnAllocation {
    /// Restores a claim. `was_ready` is true if the replica has been ready at this revision, on any node.
    pub(crate) fn restore(
        view: &View,
        record: Allocation,
        found: Option<&Adopted>,
        was_ready: bool,
        now: Instant,
    ) -> Self {
        let service = view.at_revision(&record.replica.service, record.revision);
        let has_ended = matches!(record.phase, Phase::Exited | Phase::Failed);
        let durability = if has_ended { Durability::Durable } else { Durability::Staged };
        let mut own = Self::new(record, service, durability, now);
        own.was_ready = was_ready;
        own.has_run = was_ready;
        own.end_pull();
        own.attempt = found.map_or(own.record.restarts + 1, |found| found.attempt);
        own
    }

    /// Takes over the live claim of a workload that still runs.
    pub(crate) fn adopt_run(&mut self, found: &Adopted, header: &NodeHeader, now: Instant, wall: Wall) {
        self.well = self.record.ready;
        self.start_job_timer(now, Duration::from_millis(wall.0.saturating_sub(self.record.since.0)));
        self.begin_checks(now);
        if !matches!(self.record.phase, Phase::Running | Phase::Healthy) {
            self.record.phase = Phase::Running;
        }
        self.unhealthy_since = None;
        self.note_address_change(header);
        self.set_endpoint(found.instance, header, now);
    }

    /// Takes over a live claim whose workload does not run. If the driver still knows the run, its exit follows and
    /// counts the restart.
    pub(crate) fn adopt_without_run(&mut self, is_known: bool) {
        self.well = core::mem::take(&mut self.record.ready);
        let is_gone = self.is_running() && !is_known;
        self.record.restarts = self.record.restarts.saturating_add(u32::from(is_gone));
        self.record.phase = if is_known { Phase::Running } else { Phase::Pending };
        self.has_ended_unobserved = is_known;
    }
}

impl OwnAllocations {
    /// Restores what pending claims wait for, which no record stores. With stop-first updates, a pending claim waits
    /// for the running allocations of its replica on this node.
    pub(crate) fn restore_start_order(&mut self, view: &View) {
        if planted(Bug::ReplacedForgotten) {
            return;
        }
        let mut waits: Vec<(AllocId, BTreeSet<AllocId>)> = Vec::new();
        for (id, own) in self.map.iter().filter(|(_, own)| own.record.phase == Phase::Pending) {
            let replica = &own.record.replica;
            if view.update_policy(&replica.service).order != UpdateOrder::StartFirst {
                let claims = view.of_replica(replica).filter(|(node, ..)| *node == view.me()).map(|(_, id, _)| id);
                waits.push((
                    *id,
                    claims.filter(|other| self.map.get(other).is_some_and(OwnAllocation::may_run)).collect(),
                ));
            }
        }
        for (id, running) in waits {
            if let Some(own) = self.map.get_mut(&id) {
                own.after.extend(running);
            }
        }
    }

    /// Looks up the services of adopted allocations at the first sync, when all services are known.
    pub(crate) fn look_up_services(&mut self, call: &mut Call<'_>) {
        for id in self.select(|own| own.service.is_none() && own.record.phase != Phase::Stopping) {
            self.look_up_service(call, id);
        }
    }

    /// Resumes the checks of an adopted allocation whose revision became known only after the sync. That happens when a
    /// halted wave is deployed to all nodes. Without its checks, the allocation would never become ready. Returns true
    /// if it was such an allocation.
    pub(crate) fn resume_unknown(&mut self, call: &mut Call<'_>, id: AllocId) -> bool {
        let is_known_now = self.map.get(&id).is_some_and(|own| {
            own.service.is_none()
                && own.record.phase.is_live()
                && call.gossip.is_synced()
                && call.view.at_revision(&own.record.replica.service, own.record.revision).is_some()
        });
        if is_known_now {
            self.look_up_service(call, id);
        }
        is_known_now
    }

    fn look_up_service(&mut self, call: &mut Call<'_>, id: AllocId) {
        let Some(own) = self.map.get_mut(&id) else { return };
        own.service = call.view.at_revision(&own.record.replica.service, own.record.revision);
        if own.is_running() && !own.is_paused {
            own.begin_checks(call.now);
        }
        self.publish(call, id, Urgency::Now);
        self.watch_server(call, id);
    }
}
