//! Drives the world: it takes events in order of (time, sequence), feeds them to the nodes, performs their outputs, and
//! calls the checkers.

mod agent;
mod backlog;
mod backups;
mod data;
mod deliver;
mod exposure;
mod holder;
mod initial_orders;
pub(crate) mod join_queue;
pub(crate) mod load;
pub(crate) mod lookahead;
mod start;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use dunlin_core::contract::{DriverEvent, Exit, Input, NodeConfig, Outputs};
use dunlin_gossip::contract::GossipInput;
use dunlin_gossip::hash::mix;
use dunlin_gossip::id::ClusterId;
use dunlin_gossip::model::{AllocId, ReplicaKey};
use dunlin_gossip::rng::Seed;

use crate::check::answers::Answers;
use crate::check::draining_answers::state::Withdrawals;
use crate::check::node_view;
use crate::check::state::Checks;
use crate::check::subjects::Subjects;
use crate::check::truth::{Run, Truth};
use crate::check::{
    p3_drain, p3_host_faults, p4_overcommit, p5_abandoned, p5_jobs, p6_at_most_one, p6_epochs, p7_share, p8_answers,
};
use crate::fault::state::Faults;
use crate::operators::state::Operator;
use crate::scenario::{Scenario, Start};
use crate::world::clock::Clock;
use crate::world::core_slot::{Call, CoreSlot};
use crate::world::data::DataWorld;
use crate::world::disk::Image;
use crate::world::event::Event;
use crate::world::host::Host;
use crate::world::internet::Internet;
use crate::world::net::{HostNo, Net};
use crate::world::past_records::{by_slot, roster};
use crate::world::queue::{MS, Nanos, Queue, SECOND};
use crate::world::workload::{Behaviour, Effect, Process, ProcessStep, WriteKind};
use crate::world::{World, boot};

/// One unit of the cost that the core counts: about a microsecond on a fast CPU.
const COST: Nanos = 1_000;
/// The delay before the supervisor (such as systemd) restarts an agent that has exited.
pub(crate) const RESTART_DELAY: Nanos = SECOND;

impl World {
    /// Creates a world at time 0.
    pub(crate) fn new(scenario: Arc<Scenario>, seed: Seed) -> Self {
        let scenario = if scenario.churn.is_some() { Arc::new(scenario.expand_churn(seed)) } else { scenario };
        let mut clocks = seed.split("clocks").rng();
        let mut clock = || {
            let mut off = |by: u64| clocks.below(2 * by + 1).cast_signed() - by.cast_signed();
            Clock::new(off(scenario.skew_ms), off(scenario.drift_ppm))
        };
        let hosts: Vec<Host> = (0..scenario.hosts).map(|no| Host::new(no, seed, &scenario, clock())).collect();
        let zone_of = (0..scenario.hosts).map(|no| scenario.zone_of(no)).collect();
        let mut world = Self {
            seed,
            cluster: ClusterId([7; 16]),
            now: 0,
            queue: Queue::new(),
            by_id: hosts.iter().map(|host| (host.id, host.no)).collect(),
            net: Net::new(scenario.network.clone(), scenario.zones.clone(), zone_of, seed.split("net").rng()),
            truth: Truth::default(),
            data: DataWorld::new(&scenario, seed),
            loads: load::Loads::new(),
            answers: Answers::new(hosts.len()),
            withdrawals: Withdrawals::default(),
            operator: Operator::default(),
            faults: Faults::default(),
            checks: Checks::new(&scenario),
            timeline: scenario.timeline.clone(),
            lag: 0,
            chance: seed.split("chance").rng(),
            trace: mix(seed.0, hosts.len() as u64),
            events: 0,
            work: 0,
            past: None,
            recorder: None,
            run_log: None,
            outputs: Outputs::default(),
            lookahead: None,
            hosts,
            scenario,
        };
        if let Some(layout) = &world.scenario.sites {
            world.net.set_internet(Internet::new(layout, world.scenario.hosts));
        }
        world.begin();
        world
    }

    fn begin(&mut self) {
        let scenario = Arc::clone(&self.scenario);
        for (index, step) in scenario.timeline.iter().enumerate() {
            self.queue.push(step.at, Event::Step(index));
        }
        self.schedule_temporaries();
        self.queue.push(0, Event::Check);
        if !scenario.load.is_empty() {
            self.queue.push(0, Event::LoadRound);
        }
        if scenario.has_data() {
            self.queue.push(0, Event::DataRound);
        }
        let count = self.hosts.len() as u64;
        match scenario.start {
            Start::Warm => {
                let records = [roster(&self.hosts), initial_orders::records(&self.hosts, &scenario)].concat();
                let base = Arc::new(by_slot(records));
                for host in &mut self.hosts {
                    host.disk.image = Image::with(Arc::clone(&base));
                    host.is_admitted = true;
                    let at = host.rng.below(500 * MS);
                    self.queue.push(at, Event::AgentStarts { host: host.no, power: 0 });
                }
            }
            Start::Joined | Start::Running => {
                self.recall_exposures();
                let past = start::build_past(self);
                for host in &mut self.hosts {
                    host.disk.image = Image::with(Arc::clone(past.records()));
                    host.is_admitted = true;
                    // Agents start before the first probe of any node, spread over a whole probe period. Probes are
                    // then evenly spread in time, as in a cluster that started long ago.
                    let at = host.rng.below(500 * MS);
                    self.queue.push(at, Event::AgentStarts { host: host.no, power: 0 });
                }
                self.register_initial_deploy(&past);
                self.past = Some(past);
            }
            Start::Cold { within } => {
                let base = Arc::new(by_slot(roster(&self.hosts[..1])));
                for host in &mut self.hosts {
                    let at = within * u64::from(host.no) / count.saturating_sub(1).max(1);
                    self.queue.push(at, Event::AgentStarts { host: host.no, power: 0 });
                }
                if let Some(first) = self.hosts.first_mut() {
                    first.disk.image = Image::with(base);
                    first.is_admitted = true;
                }
            }
        }
        self.register_initial_orders();
    }

    /// Runs until the scenario's end.
    pub(crate) fn run(&mut self) {
        while self.advance(self.scenario.end) {}
    }

    /// Advances by `time`. At the scenario's end it runs the final checks and returns false.
    pub(crate) fn advance(&mut self, time: Nanos) -> bool {
        let end = self.scenario.end;
        let until = end.min(self.now + time);
        while self.handle_next(until) {}
        self.record_until(until);
        self.now = until;
        if until < end {
            return true;
        }
        self.finish();
        false
    }

    /// Handles the next event. Returns false if none is due by `until`.
    pub(crate) fn handle_next(&mut self, until: Nanos) -> bool {
        self.look_ahead(until);
        let Some((at, event)) = self.queue.pop(until) else { return false };
        self.record_until(at);
        self.now = at;
        if let Some(event) = self.defer_if_busy(event) {
            self.handle_event(event);
        }
        true
    }

    /// Handles an event. If the event is for an agent, that agent must be neither busy nor paused.
    pub(crate) fn handle_event(&mut self, event: Event) {
        self.track_event(&event);
        if let Event::Deadline { host } = event {
            return self.deadline(host);
        }
        if matches!(event, Event::Check) && !self.is_check_due() {
            return;
        }
        self.count(&event);
        match event {
            Event::Deadline { .. } | Event::Turn { .. } => {}
            Event::Packet { from, to, seal, bytes } => self.packet_arrives(from, to, seal, bytes),
            Event::Refused { to, about } => {
                let node = self.hosts[about as usize].id;
                self.feed(to, Input::Gossip(GossipInput::Refused { node }));
            }
            Event::Frame { link, to, frame } => self.frame_arrives(link, to, frame),
            Event::Released { link, to, cut } => self.released(link, to, cut),
            Event::Credit { link, to, bytes } => self.credit_arrives(link, to, bytes),
            Event::DialEnds { from, boot, to, in_time } => self.dial_ends(from, boot, to, in_time),
            Event::LinkLost { link, to, reason } => self.link_lost(link, to, reason),
            Event::LinkIdle { link, cut } => self.link_idle(link, cut),
            Event::Synced { host, sync } => self.synced(host, sync),
            Event::Process { host, power, alloc, attempt, step } => {
                if self.hosts[host as usize].power == power && self.hosts[host as usize].is_on {
                    self.process_step(host, alloc, attempt, step);
                }
            }
            Event::Report { host, boot, event } => {
                if self.hosts[host as usize].boot == boot {
                    self.feed(host, Input::Driver(self.hosts[host as usize].refresh(event)));
                }
            }
            Event::Adopt { host, boot } => self.adopt(host, boot),
            Event::AgentStarts { host, power } => self.start_agent(host, power),
            Event::Step(index) => {
                self.step(index);
                self.update_window();
            }
            Event::ScaleTemporary { line, tries } => self.scale_temporary(line, tries),
            Event::Deferred { host, boot, input } => {
                if self.hosts[host as usize].boot == boot {
                    self.feed(host, *input);
                }
            }
            Event::WriteAgain { host, again } => self.write_again(host, again),
            Event::RemoveAgain { host, asked } => self.remove_again(host, asked),
            Event::JoinEnds { seed, newcomer } => self.end_join(seed, newcomer),
            Event::DataTask { host, id } => self.step_task(host, id),
            Event::DataRound => self.data_round(),
            Event::LoadRound => self.load_round(),
            Event::Exposed { host, boot } => self.report_exposure(host, boot),
            Event::RelayGapEnds => self.end_relay_gap(),
            Event::Check => self.run_checks(),
        }
    }

    fn count(&mut self, event: &Event) {
        self.events += 1;
        self.trace = mix(self.trace, event.hash(self.now));
    }

    /// Handles a deadline event. The queue is updated lazily, so all but the host's earliest entry are ignored.
    fn deadline(&mut self, no: HostNo) {
        let host = &mut self.hosts[no as usize];
        if host.armed != Some(self.now) {
            return;
        }
        host.armed = None;
        if host.due.is_some_and(|due| due <= host.clock.local(self.now)) {
            self.count(&Event::Deadline { host: no });
            self.feed(no, Input::Deadline);
        } else {
            self.arm(no);
        }
    }

    /// Queues a host's next deadline, unless an earlier entry is already queued.
    fn arm(&mut self, no: HostNo) {
        let host = &mut self.hosts[no as usize];
        let Some(due) = host.due else { return };
        // Even an immediate deadline takes a microsecond, as on a real machine, so that no host can stop time.
        let at = host.clock.world(due).max(self.now + 1_000).max(host.busy_until);
        if host.armed.is_none_or(|armed| at < armed || armed < self.now) {
            host.armed = Some(at);
            self.queue.push(at, Event::Deadline { host: no });
        }
    }

    /// Gives one input to a host's agent, if it runs, and performs the outputs.
    pub(crate) fn feed(&mut self, no: HostNo, input: Input) {
        let host = &mut self.hosts[no as usize];
        if !host.is_up() {
            return;
        }
        debug_assert!(host.paused_until <= self.now, "the paused agent of host {no} gets {input:?}");
        let now = host.clock.local(self.now);
        let wall = host.clock.wall(self.now);
        let call = Call { now, wall, has_backlog: !host.backlog.is_empty(), input };
        if let Err(why) = host.node.call(call, &mut self.outputs) {
            return self.panicked(no, why);
        }
        self.lag = self.outputs.cost * COST * host.slow;
        host.busy_until = self.now + self.lag;
        if host.suspended.is_some() {
            p6_at_most_one::record_lost_leases(host, self.now);
        }
        self.perform_outputs(no);
        self.lag = 0;
    }

    /// Handles a panic. After a poison record that a test planted, the node is rebuilt from its disk and skips that
    /// record. Any other panic is a bug in the core and aborts the run.
    fn panicked(&mut self, no: HostNo, why: Box<dyn std::any::Any + Send>) {
        let is_poison = why.downcast_ref::<String>().is_some_and(|text| text == dunlin_core::PLANTED_PANIC);
        let host = &mut self.hosts[no as usize];
        let Some(record) = host.at_hand.last().filter(|_| is_poison) else { resume_unwind(why) };
        let is_new = host.skip.insert(record);
        let power = host.power;
        self.outputs = Outputs::default();
        self.faults.count_effect("poison");
        self.stop_agent(no);
        if !is_new {
            return self.violation(
                "panic",
                Subjects::of_hosts([no]),
                format!("host {no} panics on a record that it should skip"),
            );
        }
        self.queue.push(self.now + 50 * MS, Event::AgentStarts { host: no, power });
    }

    fn perform_outputs(&mut self, no: HostNo) {
        self.work += std::mem::take(&mut self.outputs.cost);
        // Nearly half of all calls have no outputs.
        if !self.outputs.list.is_empty() {
            let mut list = std::mem::take(&mut self.outputs.list);
            let boot = self.hosts[no as usize].boot;
            for output in list.drain(..) {
                // Drop an exited agent's outputs: a commit written now would delay the next boot's commits.
                if self.hosts[no as usize].boot != boot {
                    break;
                }
                self.perform(no, output);
            }
            self.outputs.list = list;
        }
        let host = &mut self.hosts[no as usize];
        host.due = host.node.get().and_then(|node| node.next_deadline());
        self.arm(no);
    }

    /// Starts an agent. A host that is not admitted yet requests admission first.
    pub(crate) fn start_agent(&mut self, no: HostNo, power: u32) {
        let zone = p8_answers::zone(self.hosts.len());
        let host = &mut self.hosts[no as usize];
        if host.power != power || !host.is_on || host.is_up() {
            return;
        }
        if !host.is_admitted {
            self.admit(no);
            return;
        }
        host.boot += 1;
        host.disk.failed = false;
        host.asked.clear();
        host.network.start_agent(&self.scenario, no, self.now);
        let now = host.clock.local(self.now);
        let wall = host.clock.wall(self.now);
        let seed = self.seed.split("node").nth(u64::from(no)).nth(u64::from(host.boot));
        let horizon = host.disk.data.horizon;
        let config = NodeConfig { crashed: host.has_crashed(self.now), horizon, ..host.config(self.cluster) };
        let past = self.past.as_ref();
        let outputs = &mut self.outputs;
        if let Some(past) = past.filter(|_| host.boot == 1) {
            past.answer(no, &mut self.answers);
        }
        let node = catch_unwind(AssertUnwindSafe(|| boot::agent(past, host, config, seed, now, wall, outputs)));
        let node = match node {
            Ok(node) => node,
            // The agent panicked because its disk holds a poison record.
            Err(why) => return self.panicked(no, why),
        };
        let host = &mut self.hosts[no as usize];
        host.node = CoreSlot::Present(Box::new(node));
        host.unreadable_frames = 0;
        // The core does not repeat the names that the previous agent process reported, so a new zone would lack them.
        host.zone = zone.filter(|_| self.answers.services(no).next().is_none());
        host.armed = None;
        let look_around = self.now + host.rng.range(2 * MS..10 * MS);
        self.queue.push(look_around, Event::Adopt { host: no, boot: host.boot });
        self.membership_changed();
        self.perform_outputs(no);
    }

    fn process_step(&mut self, no: HostNo, alloc: AllocId, attempt: u32, step: ProcessStep) {
        let host = &mut self.hosts[no as usize];
        let ran = host.processes.all.get(&alloc).is_some_and(|p| p.runs());
        let write_kind = host.processes.all.get(&alloc).and_then(Process::write_kind);
        let Some((event, effects)) = host.processes.step(alloc, attempt, step, self.now, host.clock, &mut host.rng)
        else {
            return;
        };
        let Some(process) = host.processes.all.get(&alloc) else { return };
        let replica = process.replica.clone();
        let behaviour = process.behaviour;
        if matches!(step, ProcessStep::End(exit) if exit != Exit::Code(0)) && !behaviour.is_long_running() {
            self.truth.failed.insert((replica.service.clone(), behaviour.version));
        }
        match step {
            ProcessStep::Up => {
                let version = behaviour.version;
                let reserve = behaviour.reserve;
                let boot = self.hosts[no as usize].boot;
                let is_exclusive = behaviour.is_exclusive;
                let run = Run { host: no, alloc, version, reserve, boot, ready: false, is_exclusive };
                let is_due = p7_share::note_start(self, &replica, &run) || self.is_evicted(&replica);
                self.truth.started(self.now, &replica, run, is_due);
                let now = self.now;
                if let Some(run_log) = &mut self.run_log {
                    run_log.failovers.started(now, &replica, no);
                }
                p5_jobs::note(self, &replica, &behaviour);
                p3_host_faults::check_start(self, no, &replica);
                p6_at_most_one::check(self, &replica);
                p6_epochs::check(self, no, &replica, alloc, attempt);
                p4_overcommit::check(self, no, &replica);
                self.write_data(no, &replica.service, version, WriteKind::Acknowledged);
            }
            // The first reply after a pause, or the report of a held exit, acknowledges the fenced writes too.
            ProcessStep::Resumed => {
                self.write_data(no, &replica.service, behaviour.version, WriteKind::Acknowledged);
                self.truth.end_failover(self.now, &replica);
            }
            ProcessStep::Lease if process.is_paused && write_kind == Some(WriteKind::Acknowledged) => {
                self.record_pause(no, &replica);
            }
            ProcessStep::Ready => {
                self.truth.ready(self.now, &replica, alloc);
                self.record_ready(no, &replica);
            }
            ProcessStep::Hang => {
                let was_ready = self.truth.is_ready(&replica, alloc);
                self.truth.hung(self.now, &replica, alloc);
                if was_ready && behaviour.is_long_running() {
                    self.truth.check_outage(self.now, &replica.service);
                }
            }
            ProcessStep::FailsToStart => self.truth.note(self.now, &replica, "a start fails"),
            ProcessStep::End(_) if ran => {
                let was_stopped = process.is_stopping();
                let is_held_back = process.runs();
                // A process writes until its end, unless it is frozen.
                if let Some(kind) = write_kind {
                    self.write_data(no, &replica.service, behaviour.version, kind);
                }
                if is_held_back {
                    return self.truth.note(self.now, &replica, "its exit is held back");
                }

                let run = self.truth.run(&replica, alloc);
                if was_stopped {
                    let why = node_view::why_stopped(&self.hosts[no as usize], alloc);
                    self.process_ended(no, &replica, alloc, why);
                } else {
                    self.process_lost(no, &replica, alloc, behaviour, "exit");
                }
                if step == ProcessStep::End(Exit::Code(0)) {
                    self.truth.finished(self.now, &replica, no, behaviour.version);
                }
                if was_stopped {
                    p5_abandoned::note(self, no, &replica, behaviour.version);
                    if let Some(run) = run {
                        p3_drain::note(self, no, &replica, run);
                        p7_share::note_end(self, no, &replica, run);
                    }
                }
            }
            ProcessStep::End(_) | ProcessStep::Lease | ProcessStep::Use => {}
        }
        self.effects(no, 0, effects);
        let Some(event) = event else { return };
        let host = &self.hosts[no as usize];
        // A driver reports the start and the end of a pause in order, and the core believes the last report.
        let must_queue = matches!(event, DriverEvent::Paused { .. }) && !host.backlog.is_empty();
        if must_queue || host.paused_until > self.now {
            // The report waits in the agent's backlog, because the agent's pause may end early.
            self.queue.push(self.now, Event::Report { host: no, boot: host.boot, event });
        } else {
            self.feed(no, Input::Driver(event));
        }
    }

    /// Times a failover from the fault that has cost a home its lease. The calm phase cuts hosts off for good, and
    /// times nothing of theirs.
    fn record_pause(&mut self, no: HostNo, replica: &ReplicaKey) {
        if self.faults.is_judged(no) {
            let since = self.data.failover.outvoted_since.get(&no).copied().unwrap_or(self.now);
            self.truth.start_failover_of_paused(since, replica, no);
        }
    }

    /// A running process exited without being stopped. This may start an outage of its service.
    pub(crate) fn process_lost(
        &mut self,
        no: HostNo,
        replica: &ReplicaKey,
        alloc: AllocId,
        behaviour: Behaviour,
        why: &str,
    ) {
        let was_ready = self.truth.is_ready(replica, alloc);
        self.process_ended(no, replica, alloc, why);
        if was_ready && behaviour.is_long_running() {
            self.truth.check_outage(self.now, &replica.service);
        }
    }

    /// Records that a running process has exited, and which hosts still have it in their DNS answers.
    pub(crate) fn process_ended(&mut self, no: HostNo, replica: &ReplicaKey, alloc: AllocId, why: &str) {
        p6_at_most_one::check_end(self, replica);
        self.truth.ended(self.now, replica, alloc, why);
        self.withdrawals.ends(self.now, replica, no);
        let place = (replica.slot, self.hosts[no as usize].id);
        let answering = self.answers.answering(&replica.service, &place).cloned().unwrap_or_default();
        self.truth.stale_names(self.now, replica, no, answering);
    }

    /// Queues the effects of a driver command.
    pub(crate) fn effects(&mut self, no: HostNo, wait: Nanos, effects: Vec<Effect>) {
        let power = self.hosts[no as usize].power;
        let boot = self.hosts[no as usize].boot;
        for effect in effects {
            let (after, event) = match effect {
                Effect::Step { after, alloc, attempt, step } => {
                    (after, Event::Process { host: no, power, alloc, attempt, step })
                }
                Effect::Report { after, event } => (after, Event::Report { host: no, boot, event }),
            };
            self.queue.push(self.now + self.lag + wait + after, event);
        }
    }
}
