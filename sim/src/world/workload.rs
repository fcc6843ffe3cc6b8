//! Simulated processes and the driver that runs them. Processes and their keepers belong to the host and outlive its
//! agent. A keeper kills or pauses its process when the lease expires by the host's clock.
//!
//! Most paused processes are fenced: they run on and write, and nobody outside their group hears of it. The others are
//! frozen. The driver holds back the success of a paused process until the core resumes or stops it. It reports any
//! other exit at once, as a kill.
//!
//! A process's behaviour is encoded in its command line, so it is part of its revision, as for a real program.
//! Difference from reality: a start is never half done.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use dunlin_core::contract::{
    Adopted, DriverCommand, DriverEvent, Exit, FetchOutcome, ProbeOutcome, ProbeRequest, StartFailure, StartSpec,
};
use dunlin_gossip::hash::mix;
use dunlin_gossip::model::{AllocId, Exec, Protocol, ReplicaKey, Resources, Workload};
use dunlin_gossip::rng::Rng;
use dunlin_gossip::time::Instant;

use crate::world::clock::Clock;
use crate::world::queue::{MS, Nanos, SECOND};

/// How often a keeper checks its lease. It polls because the clock's rate may change.
const LEASE_CHECK_INTERVAL: Nanos = 500 * MS;
/// The time from the expiry of a lease to the exit of the process.
const KILL: core::ops::Range<Nanos> = MS..50 * MS;
/// How long the engine takes to report that it has moved a container to a new address.
const ATTACH: core::ops::Range<Nanos> = 50 * MS..300 * MS;
/// How often a driver reports a process's resource usage. Real drivers use the same interval.
const USAGE_INTERVAL: Nanos = 15 * SECOND;
/// One in this many processes cannot be fenced, like a container on the host's network. A pause freezes it.
const FROZEN_ONE_IN: u64 = 4;

/// How a process behaves. All times are in milliseconds. For events that need not happen, zero means never.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Behaviour {
    /// The number of the deploy that created this revision. It identifies revisions without the core's hashes.
    pub version: u64,
    /// The time from the start command until the process runs.
    pub start_ms: u64,
    /// The time from when the process runs until it passes probes.
    pub ready_ms: u64,
    /// The process exits with code 1 after this long.
    pub crash_ms: u64,
    /// The process exits with code 0 after this long. Only jobs set it.
    pub finish_ms: u64,
    /// The process stops answering probes after this long.
    pub hang_ms: u64,
    /// The time from the stop signal until it exits.
    pub stop_ms: u64,
    /// One in this many starts fails.
    pub fail_one_in: u64,
    /// The version that exits with code 1 as soon as it runs.
    pub bad_version: u64,
    /// At most one process may run for each replica (`partition: majority`).
    pub is_exclusive: bool,
    /// The process has no health check, so a hang goes unnoticed.
    pub unchecked: bool,
    /// Its reservation, for the overcommit check.
    pub reserve: Resources,
    /// Its CPU usage in thousandths of a CPU. With zero, no usage is reported.
    pub uses_milli: u64,
}

impl Behaviour {
    /// True for the version that always crashes.
    #[must_use]
    pub const fn is_bad(&self) -> bool {
        self.version != 0 && self.version == self.bad_version
    }

    /// True for a long-running process, false for a job.
    #[must_use]
    pub const fn is_long_running(&self) -> bool {
        self.finish_ms == 0
    }

    /// Encodes the behaviour as a command line.
    #[must_use]
    pub fn workload(&self) -> Workload {
        let fields = [
            ("version", self.version),
            ("start", self.start_ms),
            ("ready", self.ready_ms),
            ("crash", self.crash_ms),
            ("hang", self.hang_ms),
            ("stop", self.stop_ms),
            ("fail", self.fail_one_in),
            ("bad", self.bad_version),
            ("lone", u64::from(self.is_exclusive)),
            ("cpu", self.reserve.cpu_milli),
            ("memory", self.reserve.memory_bytes),
        ];
        let mut argv = vec!["simulated".to_owned()];
        argv.extend(fields.iter().map(|(name, value)| format!("{name}={value}")));
        argv.extend(self.unchecked.then(|| "unchecked=1".to_owned()));
        argv.extend((self.finish_ms > 0).then(|| format!("finish={}", self.finish_ms)));
        argv.extend((self.uses_milli > 0).then(|| format!("uses={}", self.uses_milli)));
        Workload::Exec(Exec { argv, working_dir: None, user: None })
    }

    /// Decodes a command line. Unknown arguments are ignored.
    #[must_use]
    pub fn of(workload: &Workload) -> Self {
        let mut found = Self::default();
        let argv = match workload {
            Workload::Exec(exec) => exec.argv.as_slice(),
            Workload::Docker(image) => image.command.as_deref().unwrap_or_default(),
        };
        for word in argv {
            let Some((name, value)) = word.split_once('=') else { continue };
            let Ok(value) = value.parse() else { continue };
            match name {
                "version" => found.version = value,
                "start" => found.start_ms = value,
                "ready" => found.ready_ms = value,
                "crash" => found.crash_ms = value,
                "finish" => found.finish_ms = value,
                "hang" => found.hang_ms = value,
                "stop" => found.stop_ms = value,
                "fail" => found.fail_one_in = value,
                "bad" => found.bad_version = value,
                "lone" => found.is_exclusive = value > 0,
                "unchecked" => found.unchecked = value > 0,
                "cpu" => found.reserve.cpu_milli = value,
                "memory" => found.reserve.memory_bytes = value,
                "uses" => found.uses_milli = value,
                _ => {}
            }
        }
        found
    }
}

/// The lifecycle stage of a process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    Starting,
    Running { ready_at: Nanos, hangs_at: Nanos },
    Ended(Exit),
}

/// Who can learn of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WriteKind {
    /// A client outside the group gets an acknowledgement.
    Acknowledged,
    /// The write reaches the disk, but no packet of its process leaves the group.
    Fenced,
}

/// A process, which may have exited.
#[derive(Clone, Debug)]
pub(crate) struct Process {
    pub(crate) replica: ReplicaKey,
    pub(crate) attempt: u32,
    pub(crate) behaviour: Behaviour,
    pub(crate) stage: Stage,
    /// The host ports that it holds. A port of floating addresses is none of them.
    pub(crate) ports: Vec<(Protocol, u16)>,
    /// The ports that the firewall serves for it. Other replicas of its service may hold those too.
    pub(crate) routed: Vec<(Protocol, u16)>,
    /// The kind and index of each device that it uses. Devices can be shared.
    pub(crate) devices: Vec<(String, u32)>,
    /// Its address in the service network.
    pub(crate) address: Option<Ipv4Addr>,
    stopping: bool,
    /// When its keeper kills it, by the host's clock.
    pub(crate) lease: Option<Instant>,
    /// True if the expiry of its lease pauses it.
    can_pause: bool,
    /// True if a pause fences it, and false if a pause freezes it.
    pub(crate) can_be_fenced: bool,
    pub(crate) is_paused: bool,
    /// True if it has exited with code 0 during a pause. Until the driver reports an exit, the stage stays `Running`.
    pub(crate) is_success_held: bool,
    /// When its agent learnt that another node has its lease, by the host's clock.
    pub(crate) lost_at: Option<Instant>,
}

impl Process {
    /// True after the process has started and before it exits.
    pub(crate) const fn runs(&self) -> bool {
        matches!(self.stage, Stage::Running { .. })
    }

    /// True if it runs, and is neither fenced nor frozen.
    pub(crate) const fn can_acknowledge(&self) -> bool {
        matches!(self.write_kind(), Some(WriteKind::Acknowledged))
    }

    /// The kind of the writes that it makes now. None if it does not run, is frozen, or has exited during a pause.
    pub(crate) const fn write_kind(&self) -> Option<WriteKind> {
        if !self.runs() || self.is_success_held {
            None
        } else if !self.is_paused {
            Some(WriteKind::Acknowledged)
        } else if self.can_be_fenced {
            Some(WriteKind::Fenced)
        } else {
            None
        }
    }

    /// True once its agent has requested a stop.
    pub(crate) const fn is_stopping(&self) -> bool {
        self.stopping
    }

    /// True if a probe passes now.
    pub(crate) const fn is_ready(&self, now: Nanos) -> bool {
        !self.is_paused
            && matches!(self.stage, Stage::Running { ready_at, hangs_at } if now >= ready_at && now < hangs_at)
    }
}

/// An event in the life of a process. It happens whether or not an agent runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ProcessStep {
    Up,
    Ready,
    /// The process stops answering probes.
    Hang,
    FailsToStart,
    End(Exit),
    /// Its keeper checks whether its lease has expired.
    Lease,
    /// Its keeper has ended its pause.
    Resumed,
    /// Its driver reports its resource usage.
    Use,
}

/// A delayed result of a driver command.
#[derive(Debug)]
pub(crate) enum Effect {
    /// An event of the process itself.
    Step { after: Nanos, alloc: AllocId, attempt: u32, step: ProcessStep },
    /// A report to the agent.
    Report { after: Nanos, event: DriverEvent },
}

/// The processes of one host.
#[derive(Debug, Default)]
pub(crate) struct Processes {
    /// True once no start fails at random. A run of such failures could outlast any time to settle.
    pub(crate) is_calm: bool,
    pub(crate) all: BTreeMap<AllocId, Process>,
}

impl Processes {
    /// Runs an agent's driver command.
    pub(crate) fn command(&mut self, command: DriverCommand, now: Nanos, clock: Clock, rng: &mut Rng) -> Vec<Effect> {
        match command {
            DriverCommand::Start(spec) => self.start(*spec, now, clock, rng),
            DriverCommand::Extend { alloc, until, .. } => {
                let lease = self.all.get_mut(&alloc).and_then(|process| process.lease.as_mut());
                if let Some(lease) = lease.filter(|lease| **lease > clock.local(now)) {
                    *lease = until.max(*lease);
                }
                Vec::new()
            }
            DriverCommand::Guard { alloc, attempt, until } => self.guard(alloc, attempt, until, now, clock, rng),
            DriverCommand::Resume { alloc, attempt, until } => {
                let process =
                    self.all.get_mut(&alloc).filter(|it| it.attempt == attempt && it.is_paused && it.can_pause);
                let Some(process) = process.filter(|it| !it.stopping && until > clock.local(now)) else {
                    return Vec::new();
                };
                process.is_paused = false;
                process.lease = Some(until);
                vec![Effect::Step { after: 0, alloc, attempt, step: ProcessStep::Resumed }]
            }
            DriverCommand::Stop { alloc, stop } => {
                let Some(process) = self.all.get_mut(&alloc) else {
                    let event = DriverEvent::Exited { alloc, attempt: 0, exit: Exit::Lost };
                    return vec![Effect::Report { after: MS, event }];
                };
                let attempt = process.attempt;
                if let Stage::Ended(exit) = process.stage {
                    return vec![Effect::Report { after: MS, event: DriverEvent::Exited { alloc, attempt, exit } }];
                }
                // A process that is already stopping can still be killed.
                if std::mem::replace(&mut process.stopping, true) && !stop.grace.is_zero() {
                    return Vec::new();
                }
                let grace =
                    if process.is_paused { 0 } else { u64::try_from(stop.grace.as_nanos()).unwrap_or(u64::MAX) };
                let wanted = process.behaviour.stop_ms * MS;
                let exit = if wanted <= grace && !process.is_paused { Exit::Signal(15) } else { Exit::Signal(9) };
                vec![Effect::Step { after: wanted.min(grace) + MS, alloc, attempt, step: ProcessStep::End(exit) }]
            }
            DriverCommand::Probe { alloc, token, trial } => {
                let (after, event) = self.probe(alloc, token, &trial, now, rng);
                vec![Effect::Report { after, event }]
            }
            // Every host has every image.
            DriverCommand::Fetch { alloc, image, .. } => {
                let event = DriverEvent::Fetched { alloc, image, outcome: FetchOutcome::Here };
                vec![Effect::Report { after: MS, event }]
            }
            DriverCommand::Attach { alloc, attempt, address } => {
                let process = self.all.get_mut(&alloc).filter(|process| process.attempt == attempt && process.runs());
                let outcome =
                    process.map(|process| process.address = Some(address)).ok_or_else(|| "it does not run".to_owned());
                let event = DriverEvent::Attached { alloc, attempt, address, outcome };
                vec![Effect::Report { after: rng.range(ATTACH), event }]
            }
            // Simulated workloads have no engine, and so no unnamed volumes.
            // A simulated workload listens only on the ports of its service.
            DriverCommand::WatchPorts { .. } | DriverCommand::MarkServer { .. } => Vec::new(),
            DriverCommand::Recorded(_) | DriverCommand::Protect(_) => Vec::new(),
            // Simulated workloads have no files either.
            DriverCommand::Keep(container) => {
                self.command(DriverCommand::Forget { alloc: container.alloc }, now, clock, rng)
            }
            DriverCommand::Clear { alloc, .. }
            | DriverCommand::Forget { alloc }
            | DriverCommand::SetAside { alloc } => {
                if self.all.get(&alloc).is_some_and(|p| matches!(p.stage, Stage::Ended(_))) {
                    self.all.remove(&alloc);
                }
                Vec::new()
            }
        }
    }

    /// Gives a running process a lease, or takes that away.
    fn guard(
        &mut self,
        alloc: AllocId,
        attempt: u32,
        until: Option<Instant>,
        now: Nanos,
        clock: Clock,
        rng: &mut Rng,
    ) -> Vec<Effect> {
        let process = self.all.get_mut(&alloc).filter(|process| process.attempt == attempt && process.runs());
        let Some(process) = process else { return Vec::new() };
        let check = until.filter(|_| process.lease.is_none());
        if process.lease.is_some_and(|lease| lease <= clock.local(now)) {
            process.can_pause &= until.is_some();
        } else {
            process.lease = until.and_then(|_| until.max(process.lease));
        }
        let event = DriverEvent::Guarded { alloc, attempt, outcome: Ok(until.is_some()) };
        let mut effects = vec![Effect::Report { after: rng.range(ATTACH), event }];
        effects.extend(check.map(|lease| schedule_lease_check(alloc, attempt, lease, now, clock)));
        effects
    }

    /// Probes a process and returns the delay and the result. In an idle cluster nearly all commands are probes.
    pub(crate) fn probe(
        &self,
        alloc: AllocId,
        token: u64,
        trial: &ProbeRequest,
        now: Nanos,
        rng: &mut Rng,
    ) -> (Nanos, DriverEvent) {
        let stage = self.all.get(&alloc).map(|process| process.stage);
        let is_paused = self.all.get(&alloc).is_some_and(|process| process.is_paused);
        let timeout = u64::try_from(trial.timeout.as_nanos()).unwrap_or(u64::MAX);
        let (after, outcome) = match stage {
            Some(Stage::Running { hangs_at, .. }) if now >= hangs_at || is_paused => {
                (timeout, ProbeOutcome::Failed("no answer in time".to_owned()))
            }
            Some(Stage::Running { ready_at, .. }) if now >= ready_at => {
                ((MS + rng.below(4 * MS)).min(timeout), ProbeOutcome::Passed)
            }
            _ => (MS, ProbeOutcome::Failed("connection refused".to_owned())),
        };
        (after, DriverEvent::Probed { alloc, token, outcome })
    }

    fn start(&mut self, spec: StartSpec, now: Nanos, clock: Clock, rng: &mut Rng) -> Vec<Effect> {
        let alloc = spec.alloc;
        let attempt = spec.attempt;
        if let Some(process) = self.all.get(&alloc) {
            match process.stage {
                Stage::Running { .. } => {
                    let event = DriverEvent::Started { alloc, attempt: process.attempt, instance: None };
                    return vec![Effect::Report { after: MS, event }];
                }
                Stage::Starting => return Vec::new(),
                // The agent has repeated its command before it has read the reports. A failed start is tried again.
                Stage::Ended(exit) if process.attempt == attempt && exit != Exit::Lost => {
                    return vec![Effect::Report { after: MS, event: DriverEvent::Exited { alloc, attempt, exit } }];
                }
                Stage::Ended(_) => {}
            }
        }
        if spec.lease.is_some_and(|lease| lease <= clock.local(now)) {
            let failure = StartFailure::Other("its lease is over".to_owned());
            return vec![Effect::Report { after: MS, event: DriverEvent::StartFailed { alloc, attempt, failure } }];
        }
        let behaviour = Behaviour::of(&spec.workload);
        let is_drawn = behaviour.fail_one_in > 0 && rng.below(behaviour.fail_one_in) == 0;
        let fails = is_drawn && (behaviour.fail_one_in == 1 || !self.is_calm);
        let step = if fails { ProcessStep::FailsToStart } else { ProcessStep::Up };
        let stage = Stage::Starting;
        let lease = spec.lease;
        let routed: Vec<_> = spec.routed.iter().map(|it| (it.port.protocol, it.port.number)).collect();
        let ports = spec.ports.iter().map(|port| (spec.host_ips.exclusive(&port.name), (port.protocol, port.outer)));
        let ports =
            ports.filter(|(named, port)| named.is_none() || !routed.contains(port)).map(|(_, port)| port).collect();
        let replica = spec.replica;
        let devices = spec.devices;
        let address = spec.network_address;
        let process = Process {
            replica,
            attempt,
            behaviour,
            stage,
            ports,
            routed,
            devices,
            address,
            stopping: false,
            lease,
            can_pause: !spec.keeps_lease,
            // A hash draws no random number, so the choice does not change the rest of a run.
            can_be_fenced: !mix(alloc.0, attempt.into()).is_multiple_of(FROZEN_ONE_IN),
            is_paused: false,
            is_success_held: false,
            lost_at: None,
        };
        self.all.insert(alloc, process);
        let after = behaviour.start_ms * MS + rng.range(2 * MS..8 * MS);
        let mut effects = vec![Effect::Step { after, alloc, attempt, step }];
        effects.extend(lease.map(|lease| schedule_lease_check(alloc, attempt, lease, now, clock)));
        effects
    }

    /// Applies a step. Returns the report for the agent, if any, and the effects that follow.
    pub(crate) fn step(
        &mut self,
        alloc: AllocId,
        attempt: u32,
        step: ProcessStep,
        now: Nanos,
        clock: Clock,
        rng: &mut Rng,
    ) -> Option<(Option<DriverEvent>, Vec<Effect>)> {
        let process = self.all.get_mut(&alloc).filter(|p| p.attempt == attempt)?;
        let step_later = |after, step| Effect::Step { after, alloc, attempt, step };
        match (step, process.stage) {
            (_, Stage::Ended(_)) | (ProcessStep::Up | ProcessStep::FailsToStart, Stage::Running { .. }) => None,
            (ProcessStep::Lease, _) => {
                let lease = process.lease?;
                if lease <= clock.local(now) && process.can_pause && process.runs() && !process.stopping {
                    process.is_paused = true;
                    let event = DriverEvent::Paused { alloc, attempt, is_paused: true };
                    return Some((Some(event), vec![step_later(LEASE_CHECK_INTERVAL, ProcessStep::Lease)]));
                }
                let effect = if lease <= clock.local(now) {
                    step_later(rng.range(KILL), ProcessStep::End(Exit::Signal(9)))
                } else {
                    schedule_lease_check(alloc, attempt, lease, now, clock)
                };
                Some((None, vec![effect]))
            }
            (ProcessStep::Resumed, _) => {
                let end = process.is_success_held.then(|| step_later(0, ProcessStep::End(Exit::Code(0))));
                Some((Some(DriverEvent::Paused { alloc, attempt, is_paused: false }), Vec::from_iter(end)))
            }
            (ProcessStep::Ready, _) => process.runs().then(|| (None, Vec::new())),
            (ProcessStep::Use, _) => process.runs().then(|| {
                let used = Resources { cpu_milli: process.behaviour.uses_milli, memory_bytes: 0 };
                (Some(DriverEvent::Used { alloc, used }), vec![step_later(USAGE_INTERVAL, ProcessStep::Use)])
            }),
            (ProcessStep::Hang, _) if process.behaviour.unchecked => None,
            (ProcessStep::Hang, Stage::Starting) => None,
            (ProcessStep::Hang, Stage::Running { ready_at, .. }) => {
                process.stage = Stage::Running { ready_at, hangs_at: now };
                Some((None, Vec::new()))
            }
            (ProcessStep::FailsToStart, Stage::Starting) => {
                process.stage = Stage::Ended(Exit::Lost);
                let failure = StartFailure::Other("simulated failure".to_owned());
                Some((Some(DriverEvent::StartFailed { alloc, attempt, failure }), Vec::new()))
            }
            (ProcessStep::Up, Stage::Starting) => {
                let Behaviour { ready_ms, hang_ms, finish_ms, .. } = process.behaviour;
                let crash_ms = if process.behaviour.is_bad() { 1 } else { process.behaviour.crash_ms };
                let ready_at = now + ready_ms * MS;
                process.stage = Stage::Running { ready_at, hangs_at: Nanos::MAX };
                let mut later = vec![step_later(ready_ms * MS, ProcessStep::Ready)];
                if hang_ms > 0 {
                    later.push(step_later(hang_ms * MS, ProcessStep::Hang));
                }
                if crash_ms > 0 {
                    later.push(step_later(crash_ms * MS, ProcessStep::End(Exit::Code(1))));
                }
                if finish_ms > 0 {
                    later.push(step_later(finish_ms * MS, ProcessStep::End(Exit::Code(0))));
                }
                if process.behaviour.uses_milli > 0 {
                    later.push(step_later(USAGE_INTERVAL, ProcessStep::Use));
                }
                Some((Some(DriverEvent::Started { alloc, attempt, instance: None }), later))
            }
            // A process that has finished cannot crash any more.
            (ProcessStep::End(Exit::Code(1..)), _) if process.is_success_held => None,
            // A takeover may yet set the writes of this run aside, and the run must not count as a success then.
            (ProcessStep::End(Exit::Code(0)), Stage::Running { .. }) if process.is_paused => {
                process.is_success_held = true;
                Some((None, Vec::new()))
            }
            (ProcessStep::End(exit), Stage::Starting | Stage::Running { .. }) => {
                // The fence is the likely cause of a failure behind it.
                let exit = if process.is_paused { Exit::Signal(9) } else { exit };
                process.stage = Stage::Ended(exit);
                Some((Some(DriverEvent::Exited { alloc, attempt, exit }), Vec::new()))
            }
        }
    }

    /// Makes a running process pass probes at once, as if it had started long ago.
    pub(crate) fn settle(&mut self, alloc: AllocId) {
        if let Some(Process { stage: Stage::Running { ready_at, .. }, .. }) = self.all.get_mut(&alloc) {
            *ready_at = 0;
        }
    }

    /// Delays the readiness of all processes by `by`, because their host is suspended. A negative `by` advances it.
    pub(crate) fn postpone(&mut self, now: Nanos, by: i64) {
        for process in self.all.values_mut() {
            process.lost_at = None;
            if let Stage::Running { ready_at, .. } = &mut process.stage
                && *ready_at > now
            {
                *ready_at = ready_at.saturating_add_signed(by);
            }
        }
    }

    /// The processes that a newly started agent finds.
    pub(crate) fn adoptable(&self) -> Vec<Adopted> {
        let exit_of = |stage| if let Stage::Ended(exit) = stage { Some(exit) } else { None };
        self.all
            .iter()
            .map(|(alloc, p)| Adopted {
                alloc: *alloc,
                attempt: p.attempt,
                instance: None,
                network_address: p.address,
                exit: exit_of(p.stage),
            })
            .collect()
    }
}

/// Schedules a keeper's next check of its lease.
fn schedule_lease_check(alloc: AllocId, attempt: u32, lease: Instant, now: Nanos, clock: Clock) -> Effect {
    let after = clock.world(lease).saturating_sub(now).min(LEASE_CHECK_INTERVAL);
    Effect::Step { after, alloc, attempt, step: ProcessStep::Lease }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn behaviour_round_trips_through_command_line() {
        let reserve = Resources { cpu_milli: 8, memory_bytes: 9 };
        let one = Behaviour {
            version: 1,
            start_ms: 2,
            ready_ms: 3,
            crash_ms: 4,
            finish_ms: 9,
            hang_ms: 5,
            stop_ms: 6,
            fail_one_in: 7,
            bad_version: 8,
            is_exclusive: true,
            unchecked: true,
            reserve,
            uses_milli: 10,
        };
        assert_eq!(Behaviour::of(&one.workload()), one);
    }
}
