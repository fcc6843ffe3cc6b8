//! Records that an own slot of a job has finished or a replica has ended, and opens the next slots of jobs.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Allocation, Job, Mode, Phase, ReplicaKey, Requester, Service, ServiceKey, ServiceName, Slot, SlotResult,
    StackName,
};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{RecordId, codec};

use super::Node;
use crate::allocation::OwnAllocation;
use crate::contract::{AllocationEvent, DesiredEvent};
use crate::jobs::SWEEP_DELAY;
use crate::snapshot::Batch;
use crate::view::View;

/// The most finish records that one batch writes or deletes.
const SLICE: usize = 128;
/// The delay before a refused write is retried, and between two batches of deletions.
const RETRY: Duration = Duration::from_secs(1);
/// The shortest and longest pause between a finish and the next slot's turn. The pause lets all nodes learn that the
/// claim has ended. Before that, nodes would plan the next slot differently, and several would start it.
const OPENING_PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// True if an own slot gets no further run: it has ended, or its only try is being stopped and no duplicate goes on.
fn has_ended(view: &View, own: &OwnAllocation) -> bool {
    let record = &own.record;
    match record.phase {
        Phase::Exited | Phase::Failed => true,
        Phase::Stopping if record.endpoint.is_some() && view.has_one_try(&record.replica.service) => {
            !view.of_replica(&record.replica).any(|(node, _, other)| other.phase.is_live() && view.is_up(node))
        }
        _ => false,
    }
}

impl Node {
    /// Handles a finish record that was written or deleted.
    pub(crate) fn on_finish(&mut self, replica: &ReplicaKey, now: Instant) {
        self.jobs.schedule_sweep(now);
        self.scheduler.mark(replica.clone());
        let service = &replica.service;
        self.crons.mark(service);
        self.release_dependents(Some(service));
        let Some(current) = self.view.services().get(service).cloned() else { return };
        let Some(job) = current.service.mode.job() else {
            // A node that knows no ends of services deletes them, so the owner of an ended replica writes it again.
            if self.view.find_recorded_end(replica, current.revision).is_none() {
                for id in self.snapshot().own_of(replica) {
                    self.jobs.reported.remove(&id);
                    self.jobs.schedule_check(now);
                }
            }
            return;
        };
        if job.parallelism > 0 {
            let pause = self.gossip.spread_time().clamp(OPENING_PAUSE.0, OPENING_PAUSE.1);
            self.jobs.opening.entry(service.clone()).or_insert(now + pause);
        }
        let Some(finish) = self.view.finish(replica) else { return };
        let detail = finish.detail.clone();
        let event = if finish.succeeded {
            AllocationEvent::Finished { detail }
        } else {
            AllocationEvent::FailedForGood { detail }
        };
        self.log.replica(finish.node, replica, event);
        if matches!(replica.slot, Slot::Run(..)) {
            self.scheduler.sweep(now);
            return;
        }
        let tally = self.view.tally(service);
        let all = current.service.mode.count().and_then(|count| usize::try_from(count).ok());
        if all == Some(tally.succeeded) {
            self.log.service(service, DesiredEvent::JobComplete { slots: tally.succeeded });
        } else if tally.failed == 1 && !finish.succeeded && !current.service.mode.is_global() {
            self.log.service(service, DesiredEvent::JobFailed);
        }
        // A waiting slot may have lost its turn.
        self.scheduler.sweep(now);
    }

    /// Marks the next slots of the jobs whose pause after a finish has passed.
    fn open_slots(&mut self, now: Instant) {
        let due = self.jobs.opening.iter().filter(|(_, at)| **at <= now);
        let due: Vec<ServiceKey> = due.map(|(service, _)| service.clone()).collect();
        for service in due {
            self.jobs.opening.remove(&service);
            let Some(current) = self.view.services().get(&service) else { continue };
            let Some(job) = current.service.mode.job() else { continue };
            let runs = self.view.open_runs(&service).map(|slot| ReplicaKey { service: service.clone(), slot });
            runs.for_each(|replica| self.scheduler.mark(replica));
            let last = self.view.last_open(&service, current);
            let opened = (last.saturating_sub(job.parallelism) + 1..=last).map(Slot::Number);
            let opened = opened.map(|slot| ReplicaKey { service: service.clone(), slot });
            opened.for_each(|replica| self.scheduler.mark(replica));
        }
    }

    /// Opens due slots, records the own slots that have finished, and deletes void finish records.
    pub(crate) fn update_jobs(&mut self, now: Instant, wall: Wall) {
        if self.failed || self.leaving.is_some() || !self.startup.is_adopted() {
            return;
        }
        self.open_slots(now);
        if self.jobs.check_at.is_some_and(|at| at <= now) {
            self.jobs.check_at = None;
            self.publish_finishes(now, wall);
        }
        if self.jobs.sweep_at.is_some_and(|at| at <= now) {
            self.jobs.sweep_at = None;
            self.delete_void_finishes(now, wall);
        }
    }

    fn publish_finishes(&mut self, now: Instant, wall: Wall) {
        let owned = &self.owned;
        self.jobs.reported.retain(|id| owned.get(id).is_some());
        let spent = core::mem::take(&mut self.jobs.spent);
        let ended = owned.iter().filter(|(id, own)| has_ended(&self.view, own) && !self.jobs.reported.contains(*id));
        let ended = ended.map(|(id, own)| (*id, self.me, &own.record, own.code));
        let tries = spent.iter().filter_map(|replica| self.view.find_spent_try(replica));
        let lost = tries.filter(|(node, _)| !self.view.is_up(*node));
        let lost = lost.map(|(node, record)| (AllocId::of(&record.replica, record.epoch, node), node, record, None));

        let finishes = ended.chain(lost);
        let finishes =
            finishes.filter_map(|(id, node, record, code)| Some((id, self.finish_record(node, record, code, wall)?)));
        let due: Vec<(AllocId, SlotResult)> = finishes.take(SLICE).collect();
        if due.is_empty() || planted(Bug::EndUntold) {
            return;
        }
        let batch = due.iter().map(|(_, finish)| (RecordId::finish(&finish.replica), Some(codec::encode(finish))));
        let written = self.gossip.write_internal(now, wall, batch.collect(), &mut self.gossip_out);
        if written.is_ok() {
            let is_more = due.len() == SLICE;
            self.jobs.reported.extend(due.into_iter().map(|(id, _)| id));
            if is_more {
                self.jobs.schedule_check(now);
            }
        } else {
            self.jobs.schedule_check(now + RETRY);
        }
    }

    /// The finish record for a claim of `node`. None if the finish is already known or no longer relevant.
    fn finish_record(&self, node: NodeId, record: &Allocation, code: Option<i32>, wall: Wall) -> Option<SlotResult> {
        let current = self.view.wanted(&record.replica)?;
        let known = match current.service.mode.job() {
            Some(_) => self.view.finish(&record.replica),
            None => self.view.find_recorded_end(&record.replica, current.revision),
        };
        let succeeded = record.phase == Phase::Exited;
        let is_known = known.is_some_and(|known| known.succeeded || !succeeded);
        let is_other = record.revision != current.revision || !self.view.is_current_run(record);
        if is_known || (is_other && !matches!(record.replica.slot, Slot::Run(..))) {
            return None;
        }
        // Use the cluster's clock, because other nodes compare these times with cron schedules.
        let offset = self.gossip.clock_offset().unwrap_or(0);
        let cluster_time = |clock: Wall| Wall(clock.0.saturating_add_signed(offset));
        Some(SlotResult {
            replica: record.replica.clone(),
            revision: record.revision,
            epoch: record.epoch,
            succeeded,
            node,
            code,
            detail: match record.phase {
                Phase::Exited | Phase::Failed => record.detail.clone(),
                Phase::Stopping => format!("interrupted: {}", record.detail),
                _ => "its host was lost, so it may be half done".to_string(),
            },
            began: cluster_time(record.since),
            at: cluster_time(wall),
        })
    }

    /// Deletes void finish records, if this node has the lowest id of all live members.
    fn delete_void_finishes(&mut self, now: Instant, wall: Wall) {
        let newest = Hlc::from_wall(Wall(wall.0.saturating_sub(SWEEP_DELAY.as_secs() * 1_000)));
        let is_gone = |slot: Slot| matches!(slot, Slot::Node(node) if self.gossip.roster().is_removed(node));
        // A finish cannot be void while its stack's first wave is in progress, so check again later.
        if self.view.waves().next().is_some() {
            self.jobs.schedule_sweep(now);
        }
        let mut void = self.view.stale_finishes(is_gone, newest);
        let Some(first) = void.next() else { return };
        self.jobs.schedule_sweep(now);
        if !self.is_lowest_live_member() {
            return;
        }
        let old = core::iter::once(first).chain(void).filter(|(_, hlc)| *hlc < newest);
        let old: Batch = old.map(|(id, _)| (id, None)).take(SLICE).collect();
        if old.is_empty() {
            return;
        }
        let is_more = old.len() == SLICE;
        // If the write is refused, the next sweep retries it.
        let written = self.gossip.write(now, wall, &Requester::default(), old, &mut self.gossip_out);
        if is_more && written.is_ok() {
            self.jobs.sweep_at = Some(now + RETRY);
        }
    }

    /// Returns the services of a deploy with the timestamps that make each job start over or continue. Repeating a
    /// deploy retries the failed slots of a job and keeps the slots that succeeded.
    pub(crate) fn begin_jobs(
        &self,
        stack: &StackName,
        services: &BTreeMap<ServiceName, Service>,
        stamp: Hlc,
    ) -> BTreeMap<ServiceName, Service> {
        let mut services = services.clone();
        for (name, service) in &mut services {
            let key = ServiceKey { stack: stack.clone(), service: name.clone() };
            let revision = self.rollout_editor().revision_of_bytes(&key, &codec::encode(service));
            let cron = service.mode.cron().copied();
            let Some(job) = service.mode.job_mut() else { continue };
            let asked = self.view.last_written(&key).filter(|(asked, _)| *asked == revision);
            // A cron job starts over if its number of completions changes, so that no slot of an earlier run starts.
            let is_same = |held: &&Job| held.completions == job.completions || cron.is_none();
            let keeps_time = |mode: &Mode| match (mode.cron(), &cron) {
                (Some(held), Some(cron)) => held.has_same_schedule(cron),
                (None, None) => true,
                (Some(_), None) | (None, Some(_)) => false,
            };
            let held = asked.filter(|(_, held)| keeps_time(&held.mode)).and_then(|(_, held)| held.mode.job());
            let held = held.filter(is_same);
            let stamp = if cron.is_some() { stamp } else { self.snapshot().stamp_after_claims(&key, stamp) };
            job.since = held.map_or(stamp, |held| held.since);
            // Slots that had failed before a scale-down are retried when the job grows again.
            let is_done_with = |held: &&Job| cron.is_some() || held.completions >= job.completions;
            let has_failed = cron.is_none() && self.view.tally(&key).failed > 0;
            job.again = held.filter(is_done_with).filter(|_| !has_failed).map_or(stamp, |held| held.again);
        }
        services
    }
}
