//! Own allocations step by step: driver events and timers in, phases, records and driver commands out.
//!
//! Every step goes through the table in [`state`](super::state). What others must know at once (ready or not, a claim given
//! up) is published with this call's batch; what only people read follows within a second.

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::PersistSeq;
use dunlin_gossip::model::{AllocId, NodeHeader, Phase, RefusalReason, RestartCondition};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::RecordId;

use super::env::{default_variables, device_numbers, environment};
use super::restart::Verdict;
use super::state::{Cue, Next, next};
use super::{AddressState, Claimed, Health, LAZY, Own};
use crate::contract::{
    AllocationEvent, ClaimEvent, DriverCommand, DriverEvent, Exit, Output, Outputs, ProbeOutcome, StartFailure,
    StartSpec,
};
use crate::engine::Node;
use crate::snapshot::snapshot;
use crate::storage::homes;
use crate::view::{held, offered};

/// A command that is not answered is repeated after this time (beyond a stop's grace).
pub(super) const RESEND: Duration = Duration::from_secs(30);
/// A start that is not answered after so many repetitions has failed.
pub(super) const MAX_RESENDS: u32 = 10;
/// Longest text that a record carries for people.
const MAX_DETAIL: usize = 200;

impl Node {
    /// The driver says something.
    pub(crate) fn on_driver(&mut self, event: DriverEvent, now: Instant, wall: Wall, out: &mut Outputs) {
        match event {
            DriverEvent::Started { alloc, attempt, instance } => self.on_started(alloc, attempt, instance, now, out),
            DriverEvent::StartFailed { alloc, attempt, failure } => {
                self.on_start_failed(alloc, attempt, failure, now, wall, out);
            }
            DriverEvent::Fetched { alloc, image, outcome } => self.on_fetched(alloc, &image, outcome, now, wall),
            DriverEvent::Attached { alloc, attempt, address, outcome } => {
                self.on_attached((alloc, attempt, address), outcome, now, wall, out);
            }
            DriverEvent::Exited { alloc, attempt, exit } => self.on_exited(alloc, attempt, exit, now, wall, out),
            DriverEvent::Probed { alloc, token, outcome } => self.on_tried(alloc, token, &outcome, now, wall),
            DriverEvent::Used { alloc, used } => self.on_used(alloc, used, now),
            DriverEvent::Adopted(found) => self.on_adopted(found, now, wall, out),
            DriverEvent::Drivers(drivers) => {
                let header = NodeHeader { drivers, ..self.config.header.clone() };
                self.on_host(header, now);
            }
            DriverEvent::Addresses(report) => self.on_addresses(&report, now, out),
        }
    }

    fn on_started(
        &mut self,
        id: AllocId,
        attempt: u32,
        instance: Option<core::net::IpAddr>,
        now: Instant,
        out: &mut Outputs,
    ) {
        self.homes.on_started(snapshot!(self), id);
        let Some(own) = self.owned.map.get_mut(&id) else { return self.stop_stray(id, now, out) };
        if attempt != own.attempt || own.record.phase != Phase::Starting || !own.step(Cue::Started) {
            return;
        }
        own.started = now;
        own.time_job(now, Duration::ZERO);
        (own.resend, own.resends) = (None, 0);
        if own.engine_lost_at.take().is_some() {
            own.record.detail = "the container engine was away".to_string();
        }
        own.runs_at(instance, &self.config.header, now);
        if own.spec().is_some_and(|s| s.health.is_some()) {
            own.health = Some(Health::begin(now, false));
            self.touched(id, now, false);
        } else {
            own.begin_unchecked(now);
            self.touched(id, now, true);
        }
        self.starts_after_all(id, now);
        self.ask_health(id, now, out);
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
            self.over(id, now, out);
            return;
        }
        if attempt != own.attempt || own.record.phase != Phase::Starting {
            return;
        }
        match failure {
            StartFailure::PortTaken(port, _) if self.try_other_ports(id, port, now) => return,
            StartFailure::PortTaken(port, holder) => self.refuse_port(id, port, holder, now, wall),
            StartFailure::NoDriver if self.wait_for_engine(id, now) => return,
            StartFailure::NoDriver => self.refuse(id, RefusalReason::NoDriver, now, wall),
            StartFailure::Other(text) => self.refuse(id, RefusalReason::StartFailed(shorten(&text)), now, wall),
        }
        self.over(id, now, out);
    }

    /// A run has ended: it is over, or it is started again, or given up.
    pub(crate) fn on_exited(
        &mut self,
        id: AllocId,
        attempt: u32,
        exit: Exit,
        now: Instant,
        wall: Wall,
        out: &mut Outputs,
    ) {
        let Some(own) = self.owned.map.get_mut(&id) else {
            self.stray_over(id);
            out.push(Output::Driver(DriverCommand::Forget { alloc: id }));
            return;
        };
        if own.record.phase == Phase::Stopping {
            self.over(id, now, out);
            return;
        }
        if attempt != own.attempt || !own.may_run() || planted(Bug::ExitIgnored) {
            return;
        }
        if own.address == AddressState::Restarting {
            return self.start_rebound(id, now, out);
        }
        // What was told to end was not done, however orderly it went: it counts as ended by SIGTERM.
        let exit = if own.killing && exit.is_success() { Exit::Signal(15) } else { exit };
        own.uptime.end(now);
        let (ran, well) = (now.since(own.started), own.well);
        let policy = own.service.as_ref().map(|s| s.spec.restart.clone());
        let verdict = policy.map_or(Verdict::Exhausted, |policy| own.restarts.ended(&policy, exit, ran, well));
        let verdict = own.job_verdict(verdict, exit);
        // That it was unhealthy was held against it then, perhaps in an earlier attempt. What starts next is judged anew.
        let is_restarted = own.killing && matches!(verdict, Verdict::Again(_));
        // Who has it next is to know that it was ready once.
        let never_ready = !own.record.ready_once && !own.was_ready;
        own.run_over(own.describe_end(exit));
        let detail = own.record.detail.clone();
        let replica = own.record.replica.clone();
        if verdict != Verdict::Final(true) && !is_restarted {
            self.hold_against_rollout(id, &detail, now, wall);
        }
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        match verdict {
            Verdict::Again(delay) => {
                own.step(Cue::Again);
                own.start_at = now + if planted(Bug::RestartTimerLost) { Duration::MAX } else { delay };
                own.record.restarts = own.record.restarts.saturating_add(1);
                self.touched(id, now, true);
            }
            Verdict::Final(well) => {
                own.step(if well { Cue::EndWell } else { Cue::EndBadly });
                own.claimed = Claimed::Staged;
                self.touched(id, now, true);
                self.scheduler.sweep(now);
                self.jobs.look(now);
                self.start_after(id, now, out);
            }
            Verdict::Exhausted => {
                let reason = if never_ready { RefusalReason::NeverReady } else { RefusalReason::RestartsExhausted };
                self.refuse(id, reason, now, wall);
                self.over(id, now, out);
            }
        }
        let event =
            if exit.is_success() { AllocationEvent::Exited { detail } } else { AllocationEvent::Crashed { detail } };
        self.log.replica(self.me, &replica, event);
        self.owned.users_of(&replica.service).for_each(|user| self.scheduler.mark(user.clone()));
        self.try_start(id, now, out);
    }

    /// What is due of our allocations.
    pub(crate) fn own_timers(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        let due = self.owned.map.iter().filter(|(_, own)| own.deadline().is_some_and(|at| at <= now));
        let due: Vec<AllocId> = due.map(|(id, _)| *id).collect();
        for id in due {
            out.cost += 1;
            self.own_timer(id, now, wall, out);
        }
        self.stray_timers(now, out);
        self.refusal_upkeep(now);
    }

    fn own_timer(&mut self, id: AllocId, now: Instant, wall: Wall, out: &mut Outputs) {
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        if own.publish.is_some_and(|at| at <= now) {
            self.stage_own(id);
        }
        self.job_overdue(id, now, out);
        self.fetch_timer(id, now, wall);
        self.check_uptime(id, now);
        self.try_start(id, now, out);
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        if let Some(token) = own.health.as_ref().and_then(|h| h.overdue(now)) {
            let late = ProbeOutcome::Failed("the probe was not answered in time".to_string());
            self.on_probed(id, token, &late, now, wall);
        }
        self.ask_health(id, now, out);
        self.ask_ports(id, now, out);
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        if own.record.phase == Phase::Unhealthy
            && !own.killing
            && own.unhealthy_since.is_some_and(|at| at + own.patience() <= now)
        {
            own.killing = true;
            self.send_stop(id, now, out);
        } else if own.resend.is_some_and(|at| at <= now) {
            self.resend(id, now, wall, out);
        }
    }

    fn resend(&mut self, id: AllocId, now: Instant, wall: Wall, out: &mut Outputs) {
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        own.resends = own.resends.saturating_add(1);
        if own.record.phase != Phase::Starting {
            self.stop_again(id, now, wall, out);
        } else if own.resends < MAX_RESENDS {
            self.send_start(id, now, out);
        } else {
            let text = "the driver did not answer".to_string();
            self.refuse(id, RefusalReason::StartFailed(text), now, wall);
            self.stop(id, "its driver does not answer", now, out);
        }
    }

    /// Claims up to this persist request are on disk: what they claim may start. What has ended is over for its driver
    /// too: before that the next agent would begin it again.
    pub(crate) fn claims_durable(&mut self, upto: PersistSeq, now: Instant, out: &mut Outputs) {
        let mut durable = Vec::new();
        for (id, own) in &mut self.owned.map {
            if matches!(own.claimed, Claimed::Asked(seq) if seq <= upto) {
                own.claimed = Claimed::Durable;
                durable.push(*id);
            }
        }
        for id in durable {
            if self.owned.map.get(&id).is_some_and(|own| !own.record.holds_room()) {
                out.push(Output::Driver(DriverCommand::Clear { alloc: id }));
            }
            self.try_start(id, now, out);
        }
    }

    /// Starts an allocation if its claim is durable, its turn has come, and it fits next to what runs.
    pub(crate) fn try_start(&mut self, id: AllocId, now: Instant, out: &mut Outputs) {
        let Some(own) = self.owned.map.get(&id) else { return };
        let ready = own.record.phase == Phase::Pending && own.claimed == Claimed::Durable && own.start_at <= now;
        if !ready || !own.after.is_empty() || self.failed || !self.start.is_adopted() {
            return;
        }
        if own.service.is_none() {
            self.stop(id, "its revision is not known here any more", now, out);
            return;
        }
        let has_room = || {
            let sum = self.owned.running().plus(&held(&own.record));
            self.owned.strays.is_empty() && self.owned.leaves_free(id) && offered(&self.config.header).holds(&sum)
        };
        let may_start = (!own.is_leased() || self.lease_of(id, now).is_some()) && has_room();
        let peers = self.owned.select_peers(own).filter(|_| may_start);
        if peers.is_none() && self.owned.lost_peer(own).is_some() {
            self.scheduler.mark(own.record.replica.clone());
        }
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        let Some(peers) = peers else {
            own.start_at = now + LAZY;
            return;
        };
        own.joined = peers;
        let has_address = self.assign_address(id, now);
        let Some(own) = self.owned.map.get_mut(&id).filter(|_| has_address) else { return };
        own.step(Cue::Start);
        own.attempt = own.attempt.saturating_add(1);
        own.resends = 0;
        self.touched(id, now, false);
        self.send_start(id, now, out);
    }

    fn send_start(&mut self, id: AllocId, now: Instant, out: &mut Outputs) {
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        let Some(service) = own.service.clone() else { return };
        own.resend = Some(now + RESEND);
        let Some(own) = self.owned.map.get(&id) else { return };
        let lease = self.lease_end(own);
        let spec = &service.spec;
        out.push(Output::Driver(DriverCommand::Start(Box::new(StartSpec {
            alloc: id,
            attempt: own.attempt,
            replica: own.record.replica.clone(),
            node: self.me,
            workload: spec.workload.clone(),
            labels: spec.labels.clone(),
            environment: environment(id, &own.record, spec, &self.config.header),
            default_variables: default_variables(&own.record, spec),
            ports: own.record.ports.clone(),
            host_ips: spec.host_ips.clone(),
            address: self.config.header.service_address,
            second_address: self.config.header.second_address,
            network_address: own.start_address(),
            limits: spec.limits,
            pids_limit: spec.pids_limit,
            devices: device_numbers(&own.record, &self.config.header),
            data: homes::data_here(self.snapshot(), &own.record.replica, spec),
            peers: own.joined.iter().map(|(service, run)| (service.clone(), run.alloc)).collect(),
            stop: spec.stop.clone(),
            may_be_done: service.mode.job().is_some() || spec.restart.condition != RestartCondition::Any,
            lease,
        }))));
    }

    pub(crate) fn send_stop(&mut self, id: AllocId, now: Instant, out: &mut Outputs) {
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        let stop = own.stop_policy();
        own.resend = (!planted(Bug::StopSentOnce)).then_some(now + stop.grace + RESEND);
        own.lingers = false;
        out.push(Output::Driver(DriverCommand::Stop { alloc: id, stop }));
    }

    /// Gives an allocation up for good. What runs counts against our room until the driver confirms its end. It leaves the
    /// names at once, and is told to end when nobody should still have an answer with it.
    pub(crate) fn stop(&mut self, id: AllocId, why: &str, now: Instant, out: &mut Outputs) {
        let Some(own) = self.owned.map.get(&id) else { return };
        let linger = if own.record.ready { self.linger(own) } else { Duration::ZERO };
        self.stop_after(id, why, linger, now, out);
    }

    /// As [`stop`](Self::stop), where each moment that it runs on may be one too many.
    pub(crate) fn stop_at_once(&mut self, id: AllocId, why: &str, now: Instant, out: &mut Outputs) {
        self.stop_after(id, why, Duration::ZERO, now, out);
    }

    fn stop_after(&mut self, id: AllocId, why: &str, linger: Duration, now: Instant, out: &mut Outputs) {
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        let replica = own.record.replica.clone();
        match next(own.record.phase, Cue::Stop) {
            Next::Ignored => return,
            Next::Over => self.over(id, now, out),
            Next::Phase(phase) => {
                if own.record.phase == phase {
                    return;
                }
                own.record.phase = phase;
                own.record.ready = false;
                own.record.detail = String::from(why);
                (own.health, own.resends) = (None, 0);
                self.touched(id, now, true);
                self.end_after(id, linger, now, out);
            }
        }
        self.log.replica(self.me, &replica, ClaimEvent::GivenUp { detail: why.into() });
    }

    /// Nothing of an allocation is left: its record goes, and what waited for its room may start.
    pub(crate) fn over(&mut self, id: AllocId, now: Instant, out: &mut Outputs) {
        let Some(own) = self.owned.map.remove(&id) else { return };
        debug_assert_eq!(next(own.record.phase, Cue::Gone), Next::Over);
        self.past.record(self.me, &own.record);
        let before = self.view.set_allocation(self.me, id, None);
        self.names.allocation(self.me, before.as_deref(), None);
        if !planted(Bug::ClaimLeftBehind) {
            self.owned.staged.insert(RecordId::allocation(self.me, id), None);
        }
        if own.attempt > 0 {
            out.push(Output::Driver(DriverCommand::Forget { alloc: id }));
        }
        self.scheduler.mark_draining(&self.view, &own.record.replica.service, now);
        self.release_followers(Some(&own.record.replica.service));
        self.owned.users_of(&own.record.replica.service).for_each(|user| self.scheduler.mark(user.clone()));
        self.lease_over(&own.record.replica);
        self.scheduler.mark(own.record.replica);
        self.scheduler.sweep(now);
        self.start_after(id, now, out);
    }

    /// What waited for this allocation's end may start.
    fn start_after(&mut self, id: AllocId, now: Instant, out: &mut Outputs) {
        let waiting = self.owned.map.iter_mut().filter(|_| !planted(Bug::SuccessorForgotten));
        let next: Vec<AllocId> = waiting.filter_map(|(next, own)| own.after.remove(&id).then_some(*next)).collect();
        next.into_iter().for_each(|id| self.try_start(id, now, out));
    }
}

impl Own {
    /// Goes where a cue leads; false if it means nothing now.
    pub(crate) fn step(&mut self, cue: Cue) -> bool {
        match next(self.record.phase, cue) {
            Next::Phase(phase) => {
                self.record.phase = phase;
                true
            }
            Next::Over | Next::Ignored => false,
        }
    }

    pub(super) fn ready(&mut self, now: Instant) {
        self.ready_at.get_or_insert(now);
        self.record.ready = self.address == AddressState::Usable;
        self.record.ready_once = true;
        if self.record.ready {
            // How the run before ended.
            self.record.detail.clear();
        }
        self.well = true;
        self.listening.iter_mut().for_each(|listening| listening.hasten(now));
    }

    /// What a run leaves behind when it ends.
    pub(super) fn run_over(&mut self, detail: String) {
        self.record.ready = false;
        self.record.detail = detail;
        (self.health, self.unhealthy_since, self.resend) = (None, None, None);
        (self.killing, self.well, self.address) = (false, false, AddressState::Usable);
    }
}

pub(super) fn shorten(text: &str) -> String {
    let mut all = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    let mut short: String = all.by_ref().take(MAX_DETAIL).collect();
    short.extend(all.next().map(|_| '…'));
    short
}
