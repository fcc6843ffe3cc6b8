//! Passes driver events and timers to [`OwnAllocations`], and carries out their effects.

use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::model::{AllocId, Allocation, NodeHeader, Slot};
use dunlin_gossip::time::{Instant, Wall};

use super::Node;
use crate::allocation::{Call, Effect, OwnAllocations, RunEnd};
use crate::contract::{AllocationEvent, DriverEvent, Output, Outputs};
use crate::data::failover::lacks_lease;
use crate::network::Attachment;
use crate::rollout::failure;
use crate::snapshot::snapshot;

impl Node {
    /// Calls this node's allocations, and carries out their effects.
    pub(crate) fn call_owned<T>(
        &mut self,
        now: Instant,
        out: &mut Outputs,
        step: impl FnOnce(&mut OwnAllocations, &mut Call<'_>) -> T,
    ) -> T {
        let mut call = Call {
            config: &self.config,
            view: &self.view,
            gossip: &self.gossip,
            is_drain_overdue: self.scheduler.draining().is_overdue(),
            now,
            effects: Vec::new(),
        };
        let result = step(&mut self.owned, &mut call);
        for effect in call.effects {
            self.apply_own_effect(effect, now, out);
        }
        result
    }

    /// Gives an own allocation up: see [`OwnAllocations::give_up`].
    pub(crate) fn give_up(&mut self, id: AllocId, why: &str, now: Instant, out: &mut Outputs) {
        self.call_owned(now, out, |owned, call| owned.give_up(call, id, why));
    }

    /// Handles an event from the driver.
    pub(super) fn on_driver(&mut self, event: DriverEvent, now: Instant, wall: Wall, out: &mut Outputs) {
        match event {
            DriverEvent::Pulling { alloc, pull } => {
                self.call_owned(now, out, |owned, call| owned.on_pulling(call, alloc, pull));
            }
            DriverEvent::Inspected { alloc, attempt, facts } => {
                self.call_owned(now, out, |owned, call| owned.on_inspected(call, alloc, attempt, *facts));
            }
            DriverEvent::Started { alloc, attempt, instance } => {
                self.homes.on_started(snapshot!(self), alloc);
                self.failover.on_run_changed(now);
                self.call_owned(now, out, |owned, call| owned.on_started(call, alloc, attempt, instance, wall));
            }
            DriverEvent::Created { alloc, attempt } => {
                self.homes.on_started(snapshot!(self), alloc);
                self.failover.on_run_changed(now);
                self.call_owned(now, out, |owned, call| owned.on_created(call, alloc, attempt));
            }
            DriverEvent::Listening { alloc } => {
                self.call_owned(now, out, |owned, call| owned.on_listening(call, alloc))
            }
            DriverEvent::StartFailed { alloc, attempt, failure } => {
                self.call_owned(now, out, |owned, call| owned.on_start_failed(call, alloc, attempt, failure, wall));
            }
            DriverEvent::Fetched { alloc, image, outcome } => {
                self.call_owned(now, out, |owned, call| owned.on_fetched(call, alloc, &image, outcome, wall));
            }
            DriverEvent::Attached { alloc, attempt, address, outcome } => {
                self.on_attached(Attachment { alloc, attempt, address }, outcome, now, wall, out);
            }
            DriverEvent::Guarded { alloc, attempt, outcome } => self.failover.on_guarded(alloc, attempt, outcome, now),
            DriverEvent::Paused { alloc, attempt, is_paused } => {
                self.call_owned(now, out, |owned, call| owned.on_paused(call, alloc, attempt, is_paused));
            }
            DriverEvent::Exited { alloc, attempt, exit } => {
                self.on_exited(alloc, RunEnd { attempt, exit, at: wall }, now, out);
            }
            DriverEvent::Probed { alloc, token, outcome } => {
                self.call_owned(now, out, |owned, call| owned.on_probe_result(call, alloc, token, &outcome, wall));
            }
            DriverEvent::Used { alloc, used } => {
                self.call_owned(now, out, |owned, call| owned.on_used(call, alloc, used))
            }
            DriverEvent::Written(written) => self.on_written(&written, now, wall, out),
            DriverEvent::FoundStopped(found) => {
                for container in found {
                    self.owned.add_stopped(container);
                }
            }
            DriverEvent::FoundUnknown(alloc) => {
                self.call_owned(now, out, |owned, call| owned.on_unknown_workload(call, alloc));
            }
            DriverEvent::Adopted(found) => self.on_adopted(found, now, wall, out),
            DriverEvent::Drivers(drivers) => {
                self.on_host(NodeHeader { drivers, ..self.config.header.clone() }, now, out)
            }
            DriverEvent::Host(report) => self.health.set_report(report),
            DriverEvent::Addresses(report) => {
                let host_addresses = report.addresses.clone();
                self.on_host(NodeHeader { host_addresses, ..self.config.header.clone() }, now, out);
                self.call_owned(now, out, |owned, call| owned.check_addresses(call, &report));
            }
        }
        self.start_arrivals(now, out);
    }

    pub(crate) fn on_exited(&mut self, id: AllocId, end: RunEnd, now: Instant, out: &mut Outputs) {
        self.failover.on_run_changed(now);
        let lacks_lease = self.owned.get(&id).is_some_and(|own| lacks_lease(self.situation(now), own));
        self.call_owned(now, out, |owned, call| owned.on_exited(call, id, end, lacks_lease));
    }

    /// Runs the due timers of this node's allocations.
    pub(super) fn run_own_timers(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        for id in self.owned.list_due(now) {
            out.cost += 1;
            self.call_owned(now, out, |owned, call| owned.end_waits(call, id, wall));
            self.try_start(id, now, out);
            self.call_owned(now, out, |owned, call| owned.supervise(call, id, wall));
        }
        self.call_owned(now, out, OwnAllocations::run_stray_timers);
        self.call_owned(now, out, OwnAllocations::expire_refusals);
    }

    /// Gives up allocations until the rest fits, which is needed only if the node has shrunk.
    pub(crate) fn shed(&mut self, now: Instant, out: &mut Outputs) {
        self.call_owned(now, out, OwnAllocations::release_learnt_if_overcommitted);
        while let Some(id) = self.owned.select_to_shed(&self.config.header) {
            self.give_up(id, "the node has less to give than before", now, out);
        }
    }

    /// Publishes the own records that this call has staged.
    pub(super) fn flush_staged(&mut self, now: Instant, wall: Wall) {
        if !self.owned.has_staged() || !self.startup.is_adopted() || self.failed || self.left {
            return;
        }
        let batch = self.owned.take_staged();
        for (id, _) in &batch {
            self.journal.touch_record(id);
        }
        let seq = self.gossip.publish(now, wall, batch, &mut self.gossip_out);
        self.leases.record_publish(seq);
        self.owned.record_publish(seq);
    }

    fn apply_own_effect(&mut self, effect: Effect, now: Instant, out: &mut Outputs) {
        match effect {
            Effect::Driver(command) => out.push(Output::Driver(command)),
            Effect::Report(replica, event) => self.log.replica(self.me, &replica, *event),
            Effect::Changed(id, record) => self.on_own_changed(id, &record, now),
            Effect::Removed(id, record) => self.on_own_removed(id, &record, now),
            Effect::Refusal(replica, refusal) => {
                self.view.set_refusal(self.me, &replica, refusal);
            }
            Effect::StoppedChanged => {
                let stopped = self.owned.describe_stopped();
                if stopped != self.config.header.stopped {
                    self.config.header.stopped = stopped;
                    self.republish_header();
                }
            }

            Effect::TryStart(id) => self.try_start(id, now, out),
            Effect::GiveUp(id, why) => self.give_up(id, &why, now, out),
            Effect::RunBegins(id) => {
                if let Some(own) = self.owned.get(&id) {
                    self.failover.on_start(&self.view, id, own, now);
                }
            }
            Effect::SendStart(id) => self.send_start(id, now, out),
            Effect::RunEnded(service) => {
                self.owned.users_of(&service).for_each(|user| self.scheduler.mark(user.clone()))
            }
            Effect::PauseReported => self.failover.wake(now),

            Effect::Crashed(id, record, at) => self.journal.record_crash(id, &record, 1, at),
            Effect::Failed(run) => {
                if failure::is_monitored(self.snapshot(), self.scheduler.turns(), &run, now) {
                    self.fail_rollout(run.replica, run.revision, &run.why, now, run.at);
                }
            }
            Effect::FetchFailed { replica, revision, fault, at } => {
                self.release_dependents(Some(&replica.service));
                if let Some(why) = fault {
                    self.fail_rollout(replica, revision, &why, now, at);
                }
            }
            Effect::Finished => self.jobs.schedule_check(now),

            Effect::Examine(replica) => self.scheduler.mark(replica),
            Effect::ExamineOutdated => self.scheduler.mark_all_outdated(snapshot!(self), |_| true),
            Effect::Sweep => self.scheduler.sweep(now),
        }
    }

    fn on_own_changed(&mut self, id: AllocId, record: &Arc<Allocation>, now: Instant) {
        let replica = &record.replica;
        self.journal.touch_allocation(self.me, id);
        let before = self.view.set_allocation(self.me, id, Some(Arc::clone(record)));
        self.names.on_allocation(&self.view, self.me, before.as_deref(), Some(record));
        if before.is_none_or(|before| before.phase != record.phase) {
            self.log.replica(self.me, replica, AllocationEvent::PhaseChanged { phase: record.phase });
        }

        self.scheduler.mark(replica.clone());
        self.scheduler.mark_outdated(snapshot!(self), &replica.service);
        self.scheduler.mark_draining(&self.view, &replica.service, now);
        self.release_dependents(Some(&replica.service));
    }

    fn on_own_removed(&mut self, id: AllocId, record: &Allocation, now: Instant) {
        let replica = &record.replica;
        self.past.record(self.me, record);
        self.journal.touch_allocation(self.me, id);
        let before = self.view.set_allocation(self.me, id, None);
        self.names.on_allocation(&self.view, self.me, before.as_deref(), None);
        if matches!(replica.slot, Slot::Run(..)) {
            self.crons.mark(&replica.service);
        }

        self.scheduler.mark_draining(&self.view, &replica.service, now);
        self.release_dependents(Some(&replica.service));
        self.scheduler.mark_group(&self.view, &replica.service);
        self.owned.users_of(&replica.service).for_each(|user| self.scheduler.mark(user.clone()));
        self.leases.release_if_unused(snapshot!(self), replica);
        self.scheduler.mark(replica.clone());
        self.scheduler.sweep(now);
    }
}
