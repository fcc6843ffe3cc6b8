//! Drives this node's allocations: turns driver events and timers into phases, records and driver commands.
//!
//! Every transition goes through the table in [`crate::allocation::state`]. Changes that other nodes act on
//! (readiness, a released claim) are published in the same call. Purely informational changes follow within a second.

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::PersistSeq;
use dunlin_gossip::model::{AllocId, NodeHeader, Phase, RefusalReason, RestartCondition, ServiceKey, Slot};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::RecordId;

use crate::allocation::drive::{MAX_RESENDS, RESEND, shorten};
use crate::allocation::env::{default_variables, device_numbers, environment};
use crate::allocation::restart::Verdict;
use crate::allocation::state::{Next, Trigger, next};
use crate::allocation::{AddressState, Durability, LAZY_DELAY, OwnAllocation};
use crate::contract::{
    AllocationEvent, ClaimEvent, DriverCommand, DriverEvent, Exit, Output, Outputs, ProbeOutcome, StartFailure,
    StartSpec,
};
use crate::data::failover::lacks_lease;
use crate::data::homes::{self, host_names, implicit};
use crate::engine::Node;
use crate::network::Attachment;
use crate::nodes::health::MOVE_AFTER;
use crate::snapshot::snapshot;
use crate::view::{held, offered};

impl Node {
    /// Handles an event from the driver.
    pub(crate) fn on_driver(&mut self, event: DriverEvent, now: Instant, wall: Wall, out: &mut Outputs) {
        match event {
            DriverEvent::Pulling { alloc, pull } => self.on_pulling(alloc, pull, now),
            DriverEvent::Inspected { alloc, attempt, facts } => self.on_inspected(alloc, attempt, *facts, now),
            DriverEvent::Started { alloc, attempt, instance } => {
                self.on_started(alloc, attempt, instance, now, wall, out);
            }
            DriverEvent::StartFailed { alloc, attempt, failure } => {
                self.on_start_failed(alloc, attempt, failure, now, wall, out);
            }
            DriverEvent::Fetched { alloc, image, outcome } => self.on_fetched(alloc, &image, outcome, now, wall),
            DriverEvent::Attached { alloc, attempt, address, outcome } => {
                self.on_attached(Attachment { alloc, attempt, address }, outcome, now, wall, out);
            }
            DriverEvent::Guarded { alloc, attempt, outcome } => self.failover.on_guarded(alloc, attempt, outcome, now),
            DriverEvent::Paused { alloc, attempt, is_paused } => self.on_paused(alloc, attempt, is_paused, now),
            DriverEvent::Exited { alloc, attempt, exit } => self.on_exited(alloc, attempt, exit, now, wall, out),
            DriverEvent::Probed { alloc, token, outcome } => self.on_probe_result(alloc, token, &outcome, now, wall),
            DriverEvent::Used { alloc, used } => self.on_used(alloc, used, now),
            DriverEvent::Written(written) => self.on_written(&written, now, wall, out),
            DriverEvent::Adopted(found) => self.on_adopted(found, now, wall, out),
            DriverEvent::Drivers(drivers) => {
                let header = NodeHeader { drivers, ..self.config.header.clone() };
                self.on_host(header, now);
            }
            DriverEvent::Host(report) => self.health.set_report(report),
            DriverEvent::Addresses(report) => self.on_addresses(&report, now, out),
        }
        self.start_arrivals(now, out);
    }

    fn on_started(
        &mut self,
        id: AllocId,
        attempt: u32,
        instance: Option<core::net::IpAddr>,
        now: Instant,
        wall: Wall,
        out: &mut Outputs,
    ) {
        self.homes.on_started(snapshot!(self), id);
        self.failover.on_run_changed(now);
        let Some(own) = self.owned.map.get_mut(&id) else { return self.stop_stray(id, now, out) };
        if attempt != own.attempt || own.record.phase != Phase::Starting || !own.step(Trigger::Started) {
            return;
        }
        own.started = now;
        own.start_job_timer(now, Duration::ZERO);
        own.resend = None;
        own.resends = 0;
        if own.engine_lost_at.take().is_some() {
            own.record.detail = crate::allocation::ending::ENGINE_WAS_AWAY.to_string();
        }
        own.set_endpoint(instance, &self.config.header, now);
        own.end_pull();
        own.begin_first_start(&self.view, id, wall);
        own.begin_new_checks(now);
        let is_urgent = !own.has_own_check() || own.record.first_start.is_some();
        self.on_own_changed(id, now, is_urgent);
        self.lift_refusals_after_start(id, now);
        self.send_health_check(id, now, out);
    }

    fn on_start_failed(
        &mut self,
        id: AllocId,
        attempt: u32,
        failure: StartFailure,
        now: Instant,
        wall: Wall,
        out: &mut Outputs,
    ) {
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        if own.record.phase == Phase::Stopping {
            self.remove_allocation(id, now, out);
            return;
        }
        if attempt != own.attempt || own.record.phase != Phase::Starting {
            return;
        }
        if self.wait_for_disk(id, now) {
            return;
        }
        match failure {
            StartFailure::PortTaken(port, _) if self.try_other_ports(id, port, now) => return,
            StartFailure::PortTaken(port, holder) => self.refuse_port(id, port, holder, now, wall),
            StartFailure::NoDriver if self.wait_for_engine(id, now) => return,
            StartFailure::NoDriver => self.refuse(id, RefusalReason::NoDriver, now, wall),
            StartFailure::Other(text) => self.refuse(id, RefusalReason::StartFailed(shorten(&text)), now, wall),
        }
        self.remove_allocation(id, now, out);
    }

    /// Handles the exit of a run: the allocation ends, restarts, or is given up.
    pub(crate) fn on_exited(
        &mut self,
        id: AllocId,
        attempt: u32,
        exit: Exit,
        now: Instant,
        wall: Wall,
        out: &mut Outputs,
    ) {
        self.failover.on_run_changed(now);
        let is_guard_kill = exit.is_kill()
            && self.owned.map.get(&id).is_some_and(|own| own.is_paused || lacks_lease(self.situation(now), own));
        let must_keep_claim = self.owned.map.get(&id).is_some_and(|own| self.has_unpublished_home(own));
        let Some(own) = self.owned.map.get_mut(&id) else {
            self.on_stray_exited(id);
            out.push(Output::Driver(DriverCommand::Forget { alloc: id }));
            return;
        };
        if own.record.phase == Phase::Stopping {
            return self.remove_allocation(id, now, out);
        }
        if attempt != own.attempt || !own.may_run() || planted(Bug::ExitIgnored) {
            return;
        }
        if is_guard_kill {
            own.record.detail = AllocationEvent::Fenced.to_string();
        }
        if own.address == AddressState::Restarting || own.is_fenced || is_guard_kill {
            return self.start_rebound(id, now, out);
        }
        // A run that this node stopped has not finished its work. Even a clean exit counts as SIGTERM.
        let exit = if own.killing && exit.is_success() { Exit::Signal(15) } else { exit };
        own.uptime.end(now);
        let ran = now.since(own.started);
        let well = own.well;
        let policy = own.service.as_ref().map(|s| s.spec.restart.clone());
        let verdict = policy.map_or(Verdict::Exhausted, |policy| own.restarts.on_exit(&policy, exit, ran, well));
        let verdict = match own.job_verdict(verdict, exit) {
            Verdict::Exhausted if must_keep_claim => Verdict::Restart(MOVE_AFTER),
            verdict => verdict,
        };
        // The rollout counted the failed health check when it happened, perhaps in an earlier attempt. Do not count the
        // restart too.
        let is_restarted = own.killing && matches!(verdict, Verdict::Restart(_));
        // The refusal lets the next owner know whether the replica was ever ready.
        let never_ready = !own.record.ready_once && !own.was_ready;
        let detail = own.describe_end(exit);
        if verdict == Verdict::Final(true) {
            own.finish_first_start();
        } else {
            own.record_exit(exit, detail.clone(), wall);
            own.fail_first_start(id, exit, &detail, now, wall);
        }
        own.reset_run(detail.clone());
        let replica = own.record.replica.clone();
        if verdict != Verdict::Final(true) && !is_restarted {
            self.count_rollout_failure(id, &detail, now, wall);
        }
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        match verdict {
            Verdict::Restart(delay) => {
                own.step(Trigger::Restart);
                own.start_at = now + if planted(Bug::RestartTimerLost) { Duration::MAX } else { delay };
                own.record.restarts = own.record.restarts.saturating_add(1);
                self.journal.record_crash(id, &own.record, 1, wall);
                self.on_own_changed(id, now, true);
            }
            Verdict::Final(well) => {
                own.step(if well { Trigger::ExitOk } else { Trigger::ExitFailed });
                own.durability = Durability::Staged;
                self.on_own_changed(id, now, true);
                self.scheduler.sweep(now);
                self.jobs.schedule_check(now);
                self.start_waiting_for(id, now, out);
            }
            Verdict::Exhausted => {
                let reason = if never_ready { RefusalReason::NeverReady } else { RefusalReason::RestartsExhausted };
                self.refuse(id, reason, now, wall);
                self.remove_allocation(id, now, out);
            }
        }
        let event =
            if exit.is_success() { AllocationEvent::Exited { detail } } else { AllocationEvent::Crashed { detail } };
        self.log.replica(self.me, &replica, event);
        self.owned.users_of(&replica.service).for_each(|user| self.scheduler.mark(user.clone()));
        self.try_start(id, now, out);
    }

    /// Runs the due timers of this node's allocations.
    pub(crate) fn run_own_timers(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        let due = self.owned.map.iter().filter(|(_, own)| own.deadline().is_some_and(|at| at <= now));
        let due: Vec<AllocId> = due.map(|(id, _)| *id).collect();
        for id in due {
            out.cost += 1;
            self.run_own_timer(id, now, wall, out);
        }
        self.run_stray_timers(now, out);
        self.expire_refusals(now);
    }

    fn run_own_timer(&mut self, id: AllocId, now: Instant, wall: Wall, out: &mut Outputs) {
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        if own.publish.is_some_and(|at| at <= now) {
            self.stage_own(id);
        }
        self.enforce_job_timeout(id, now, out);
        self.expire_fetch(id, now, wall);
        self.expire_pull(id, now);
        self.check_uptime(id, now);
        self.try_start(id, now, out);
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        // The driver enforces the check's timeout. On an overloaded host, its result may be waiting unread.
        if let Some(health) = &mut own.health {
            health.extend_overdue(self.gossip.input_lag(now), now);
        }
        if let Some(token) = own.health.as_ref().and_then(|h| h.overdue(now)) {
            let late = ProbeOutcome::Failed("the probe was not answered in time".to_string());
            self.on_health_result(id, token, &late, now, wall);
        }
        self.send_health_check(id, now, out);
        self.send_port_probe(id, now, out);
        let can_restart = self.fault_of_own(id).is_none() && !self.has_paused_neighbour(id);
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        if own.record.phase == Phase::Unhealthy && own.restart_due().is_some_and(|at| at <= now) {
            if can_restart {
                own.killing = true;
                self.send_stop(id, now, out);
            } else {
                own.unhealthy_since = Some(now);
            }
        } else if own.resend.is_some_and(|at| at <= now) {
            self.resend(id, now, wall, out);
        }
    }

    fn resend(&mut self, id: AllocId, now: Instant, wall: Wall, out: &mut Outputs) {
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        own.resends = own.resends.saturating_add(1);
        if own.record.phase != Phase::Starting {
            self.repeat_stop(id, now, wall, out);
        } else if own.resends < MAX_RESENDS {
            self.send_start(id, now, out);
        } else {
            let text = "the driver did not answer".to_string();
            self.refuse(id, RefusalReason::StartFailed(text), now, wall);
            self.stop(id, "its driver does not answer", now, out);
        }
    }

    /// Starts the claims that this persist request has made durable, and lets the driver clear the exits that it has
    /// made durable. If an exit were cleared earlier, the next agent would start the workload again.
    pub(crate) fn on_claims_durable(&mut self, upto: PersistSeq, now: Instant, out: &mut Outputs) {
        let mut durable = Vec::new();
        for (id, own) in &mut self.owned.map {
            if matches!(own.durability, Durability::Requested(seq) if seq <= upto) {
                own.durability = Durability::Durable;
                durable.push(*id);
            }
        }
        self.start_arrivals(now, out);
        for id in durable {
            if self.owned.map.get(&id).is_some_and(|own| !own.record.holds_resources()) {
                out.push(Output::Driver(DriverCommand::Clear { alloc: id }));
            }
            self.try_start(id, now, out);
        }
    }

    /// Starts an allocation if its claim is durable, its wait is over, and it fits beside the running allocations.
    pub(crate) fn try_start(&mut self, id: AllocId, now: Instant, out: &mut Outputs) {
        let Some(own) = self.owned.map.get(&id) else { return };
        let ready = own.record.phase == Phase::Pending && own.durability == Durability::Durable && own.start_at <= now;
        if !ready || !own.after.is_empty() || self.failed || !self.startup.is_adopted() {
            return;
        }
        if own.service.is_none() {
            self.stop(id, "its revision is not known here any more", now, out);
            return;
        }
        if !self.route_ports(id, now, out) {
            return;
        }
        let Some(own) = self.owned.map.get(&id) else { return };
        let awaits_turn = self.mover.arrivals.holds(self.snapshot(), own, now);
        let has_room = || {
            let sum = self.owned.running().plus(&held(&own.record));
            self.owned.strays.is_empty()
                && self.owned.has_free_ports_and_devices(id)
                && offered(&self.config.header).holds(&sum)
        };
        let is_held = |spec| self.protector.holds(&self.view, &own.record.replica.service, spec, now);
        let may_start = (!own.is_leased() || self.lease_to_start(id, now).is_some())
            && !awaits_turn
            && has_room()
            && !implicit::has_other_writer(self.snapshot(), id)
            && !own.spec().is_some_and(is_held)
            && self.failover.allows_start(self.situation(now), own);
        let may_start = may_start && !self.update_gate.holds(&self.view, id, own, now);
        let host_name = host_names::choose(self.snapshot(), id, own);
        let peers = self.owned.select_peers(own).filter(|_| may_start);
        if peers.is_none() && self.owned.lost_peer(own).is_some() {
            self.scheduler.mark(own.record.replica.clone());
        }
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        let Some(peers) = peers else {
            own.start_at = now + LAZY_DELAY;
            // The firewall then gets the addresses of all waiting containers in one change, before their turns.
            if awaits_turn {
                self.assign_address(id, now);
            }
            return;
        };
        own.joined = peers;
        if !self.assign_address(id, now) {
            return;
        }
        let has_ports = self.bind_ports_if_outside(id, now);
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        if !has_ports {
            own.start_at = now + LAZY_DELAY;
            return;
        }
        own.record.host_name = host_name;
        own.step(Trigger::Start);
        own.attempt = own.attempt.saturating_add(1);
        own.resends = 0;
        self.failover.on_start(&self.view, id, own, now);
        self.on_own_changed(id, now, false);
        self.send_start(id, now, out);
    }

    fn send_start(&mut self, id: AllocId, now: Instant, out: &mut Outputs) {
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        let Some(service) = own.service.clone() else { return };
        own.resend = Some(now + RESEND);
        let Some(own) = self.owned.map.get(&id) else { return };
        let lease = self.lease_end(id, now);
        let spec = &service.spec;
        out.push(Output::Driver(DriverCommand::Start(Box::new(StartSpec {
            alloc: id,
            attempt: own.attempt,
            replica: own.record.replica.clone(),
            node: self.me,
            workload: spec.workload.clone(),
            names: crate::allocation::names::names_for_start(self.snapshot(), own),
            labels: spec.labels.clone(),
            environment: environment(id, &own.record, spec, &self.config.header),
            default_variables: default_variables(&own.record, spec),
            ports: own.record.ports.clone(),
            routed: self.owned.routed_for_start(id, own),
            host_ips: spec.host_ips.clone(),
            address: self.config.header.service_address,
            second_address: self.config.header.second_address,
            network_address: own.start_address(),
            limits: spec.limits,
            pids_limit: spec.pids_limit,
            devices: device_numbers(&own.record, &self.config.header),
            data: homes::data_here(self.snapshot(), &own.record.replica, spec),
            mount_points: crate::view::mounts::list_mount_points(spec),
            implicit: implicit::mounts_for_start(self.snapshot(), &own.record.replica, &service),
            peers: own.joined.iter().map(|(service, run)| (service.clone(), run.alloc)).collect(),
            has_cluster_socket: spec.docker_view != dunlin_gossip::model::DockerView::Host,
            stop: spec.stop.clone(),
            may_be_done: service.mode.job().is_some() || spec.restart.condition != RestartCondition::Any,
            lease,
            keeps_lease: own.is_leased(),
        }))));
    }

    pub(crate) fn send_stop(&mut self, id: AllocId, now: Instant, out: &mut Outputs) {
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        let mut stop = own.stop_policy();
        let ordered = self.view.stop_of(&own.record.replica.service).and_then(|stopped| stopped.grace);
        if let Some(grace) = ordered.filter(|_| !own.overtaken) {
            stop.grace = grace;
        }
        own.resend = (!planted(Bug::StopSentOnce)).then_some(now + stop.grace + RESEND);
        own.lingers = false;
        out.push(Output::Driver(DriverCommand::Stop { alloc: id, stop }));
    }

    /// Repeats the stop commands of a service whose stop has its own grace period. The driver keeps the earlier end.
    pub(crate) fn hasten_stops(&mut self, service: &ServiceKey, now: Instant, out: &mut Outputs) {
        if self.view.stop_of(service).is_none_or(|stopped| stopped.grace.is_none()) {
            return;
        }
        let is_stopping = |own: &OwnAllocation| {
            own.record.replica.service == *service && own.record.phase == Phase::Stopping && !own.lingers
        };
        let stopping: Vec<AllocId> =
            self.owned.map.iter().filter(|(_, own)| is_stopping(own)).map(|(id, _)| *id).collect();
        for id in stopping {
            self.send_stop(id, now, out);
        }
    }

    /// Gives an allocation up permanently. It leaves DNS at once, and gets its stop command when cached answers have
    /// expired. Its resources stay reserved until the driver confirms the exit.
    pub(crate) fn stop(&mut self, id: AllocId, why: &str, now: Instant, out: &mut Outputs) {
        let Some(own) = self.owned.map.get(&id) else { return };
        let linger = if own.record.ready { self.linger(own) } else { Duration::ZERO };
        self.stop_after(id, why, linger, now, out);
    }

    /// Like [`stop`](Self::stop), but does not wait for cached DNS answers. Use it where running any longer is unsafe.
    pub(crate) fn stop_at_once(&mut self, id: AllocId, why: &str, now: Instant, out: &mut Outputs) {
        self.stop_after(id, why, Duration::ZERO, now, out);
    }

    fn stop_after(&mut self, id: AllocId, why: &str, linger: Duration, now: Instant, out: &mut Outputs) {
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        let replica = own.record.replica.clone();
        match next(own.record.phase, Trigger::Stop) {
            Next::Ignored => return,
            Next::Removed => self.remove_allocation(id, now, out),
            Next::Phase(phase) => {
                if own.record.phase == phase {
                    return;
                }
                own.record.phase = phase;
                own.record.ready = false;
                own.record.detail = String::from(why);
                own.health = None;
                own.end_pull();
                own.resends = 0;
                self.on_own_changed(id, now, true);
                self.send_stop_after(id, linger, now, out);
            }
        }
        self.log.replica(self.me, &replica, ClaimEvent::GivenUp { detail: why.into() });
    }

    /// Removes an allocation that no longer runs: deletes its record and starts the allocations that waited for it.
    pub(crate) fn remove_allocation(&mut self, id: AllocId, now: Instant, out: &mut Outputs) {
        let Some(own) = self.owned.map.remove(&id) else { return };
        debug_assert_eq!(next(own.record.phase, Trigger::Gone), Next::Removed);
        self.past.record(self.me, &own.record);
        self.journal.touch_allocation(self.me, id);
        let before = self.view.set_allocation(self.me, id, None);
        self.names.on_allocation(self.me, before.as_deref(), None);
        if matches!(own.record.replica.slot, Slot::Run(..)) {
            self.crons.mark(&own.record.replica.service);
        }
        if !planted(Bug::ClaimLeftBehind) {
            self.owned.staged.insert(RecordId::allocation(self.me, id), None);
        }
        if own.attempt > 0 {
            out.push(Output::Driver(DriverCommand::Forget { alloc: id }));
        }
        self.scheduler.mark_draining(&self.view, &own.record.replica.service, now);
        self.release_dependents(Some(&own.record.replica.service));
        self.scheduler.mark_group(&self.view, &own.record.replica.service);
        self.owned.users_of(&own.record.replica.service).for_each(|user| self.scheduler.mark(user.clone()));
        self.release_lease_if_unused(&own.record.replica);
        self.scheduler.mark(own.record.replica);
        self.scheduler.sweep(now);
        self.start_waiting_for(id, now, out);
    }

    /// Starts the allocations that waited for this one to end.
    fn start_waiting_for(&mut self, id: AllocId, now: Instant, out: &mut Outputs) {
        let waiting = self.owned.map.iter_mut().filter(|_| !planted(Bug::SuccessorForgotten));
        let next: Vec<AllocId> = waiting.filter_map(|(next, own)| own.after.remove(&id).then_some(*next)).collect();
        for id in next {
            self.try_start(id, now, out);
        }
    }
}
