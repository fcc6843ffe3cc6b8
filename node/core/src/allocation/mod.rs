//! This node's allocations: its claims and the workloads that run under them.
//!
//! An [`OwnAllocation`] is the source of truth for an allocation of this node. The view and the replicated record are
//! copies. Only the methods of [`OwnAllocations`] change one. They read a [`Call`] and add their effects to it, and
//! `engine/allocations.rs` carries those out.
//!
//! | module | job |
//! |---|---|
//! | `state`, `stop_state`, `run` | Define the phases of an allocation, and the ways in which a run stops. |
//! | `start`, `retry`, `adopt`, `relief` | Start a run, or take one over. |
//! | `stop`, `linger`, `stuck`, `stray`, `shed` | Stop a run. |
//! | `exit`, `restart`, `server`, `ending`, `job` | Decide what follows the end of a run. |
//! | `checks`, `health`, `probe`, `uptime`, `first_start`, `pause` | Decide whether a run is ready. |
//! | `address`, `routing`, `port_scan`, `peers`, `env` | Connect a run. |
//! | `fetch`, `pull`, `learn`, `host_faults` | Follow its image, its usage and its host. |
//! | `publish`, `refusals` | Write the records. |
//! | `stopped` | Keeps the container of an ended allocation for its replica's next claim. |
//! | `past` | Remembers the allocations that have ended. |
//! | `timers` | Runs the timers of all of these. |

mod address;
mod adopt;
mod call;
mod checks;
pub(crate) mod ending;
pub(crate) mod env;
mod exit;
mod fetch;
pub(crate) mod first_start;
mod health;
pub(crate) mod host_faults;
mod job;
pub(crate) mod learn;
mod linger;
pub(crate) mod past;
mod pause;
mod peers;
mod port_scan;
mod probe;
mod publish;
mod pull;
mod refusals;
mod relief;
mod restart;
mod retry;
mod routing;
mod run;
pub(crate) mod server;
mod shed;
mod start;
mod state;
mod stop;
mod stop_state;
mod stopped;
mod stray;
mod stuck;
#[cfg(test)]
mod tests;
mod timers;
mod uptime;

use alloc::boxed::Box;
use alloc::collections::btree_map::{Iter, Keys, Values};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use address::AddressState;
pub(crate) use call::{Call, Effect, FailedRun};
use checks::SideCheck;
use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::PersistSeq;
use dunlin_gossip::model::{
    AllocId, Allocation, DeviceHold, Phase, Prefer, Refusal, ReplicaKey, Service, ServiceSpec, Slot, VolumeName,
    WHOLE_DEVICE,
};
use dunlin_gossip::time::{Duration, Instant};
use dunlin_gossip::wire::RecordId;
use dunlin_placement::{self as placement, Room};
pub(crate) use exit::RunEnd;
use fetch::Fetch;
use job::JobTimer;
use learn::Learning;
use peers::Joined;
use port_scan::PortScan;
use probe::Health;
use publish::Urgency;
use pull::PullReports;
use relief::Relieves;
use restart::Restarts;
pub(crate) use stop::default_stop_policy;
use stop_state::StopState;
use stray::Stray;
use uptime::Uptime;

use crate::contract::{ImageCheck, StoppedContainer};
use crate::view::{View, held};

/// Changes that are not urgent are published together after this delay.
const LAZY_DELAY: Duration = Duration::from_secs(1);

/// Whether a claim, or its final exit, has reached the disk. A workload starts only once its claim is durable. The
/// driver keeps a workload's exit status until the exit is durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Durability {
    /// In the next batch.
    Staged,
    /// In this persist request.
    Requested(PersistSeq),
    /// On disk.
    Durable,
}

/// One allocation of this node.
#[derive(Clone, Debug)]
pub(crate) struct OwnAllocation {
    pub(crate) record: Allocation,
    /// Its service. None if the allocation was adopted and this node no longer knows its revision.
    pub(crate) service: Option<Arc<Service>>,
    durability: Durability,
    /// The allocations that must be gone before this one starts: those that it replaces or preempts.
    pub(crate) after: BTreeSet<AllocId>,
    /// The claim that this allocation takes over. It does not yield to that claim until it has been ready itself.
    pub(crate) relieves: Option<Relieves>,
    /// The number of runs started so far.
    pub(crate) attempt: u32,
    pub(crate) start_at: Instant,
    started: Instant,
    uptime: Uptime,
    /// True if this run has passed its health check, or has none.
    well: bool,
    /// When this agent first saw it ready.
    ready_at: Option<Instant>,
    /// True if the replica was ready at this revision, on any node, before this agent claimed or adopted it.
    pub(crate) was_ready: bool,
    restarts: Restarts,
    health: Option<Health>,
    side_check: Option<Box<SideCheck>>,
    /// The file's check with the times that it takes from this run's image, if it takes any.
    merged_check: Option<Box<ImageCheck>>,
    /// The number of mounts that were empty when this run started.
    empty_mounts: u32,
    /// True if another of its mounts had files then.
    has_files: bool,
    /// True if an earlier claim of the replica has been ready, at any revision.
    pub(crate) has_run: bool,
    /// True if this run is a [first start](first_start) that is not known to be finished.
    is_first_run: bool,
    /// Set while the driver reports a pull.
    pull_reports: Option<PullReports>,
    /// The scan that finds at which of the node's addresses the workload listens, if one is needed.
    port_scan: Option<Box<PortScan>>,
    /// Whether other nodes reach this run at its node's address.
    address: AddressState,
    /// True if it has a host name only because it starts the container of an earlier claim.
    is_name_inherited: bool,
    /// True if an earlier agent started this run, so that its record may not match its bindings.
    is_adopted: bool,
    /// True if this run ended while no agent ran.
    has_ended_unobserved: bool,
    unhealthy_since: Option<Instant>,
    /// Whether, why and how this node is stopping the current run.
    pub(crate) stop: StopState,
    /// When a start first failed because the container engine was unavailable. Reset when a run begins.
    engine_lost_at: Option<Instant>,
    /// When to repeat an unanswered command.
    resend: Option<Instant>,
    resends: u32,
    /// The image that must arrive before this allocation is replaced by the next revision.
    fetch: Option<Box<Fetch>>,
    /// True while its guard keeps it frozen for the sake of its data.
    pub(crate) is_paused: bool,
    /// When to publish a change that is not urgent.
    publish_at: Option<Instant>,
    job_timer: JobTimer,
    /// The exit code of its last run, if known.
    pub(crate) code: Option<i32>,
    /// Dynamic ports that turned out to be held by processes outside dunlin.
    avoid: BTreeSet<u16>,
    /// The runs of peers that its current run has joined.
    pub(crate) joined: Joined,
    /// Its observed resource usage.
    learning: Learning,
}

impl OwnAllocation {
    pub(crate) fn new(record: Allocation, service: Option<Arc<Service>>, durability: Durability, now: Instant) -> Self {
        Self {
            record,
            service,
            durability,
            after: BTreeSet::new(),
            relieves: None,
            attempt: 0,
            start_at: now,
            started: now,
            uptime: Uptime::default(),
            well: false,
            ready_at: None,
            was_ready: false,
            restarts: Restarts::default(),
            health: None,
            side_check: None,
            merged_check: None,
            empty_mounts: 0,
            has_files: false,
            has_run: false,
            is_first_run: false,
            pull_reports: None,
            port_scan: None,
            address: AddressState::Usable,
            is_name_inherited: false,
            is_adopted: false,
            has_ended_unobserved: false,
            unhealthy_since: None,
            stop: StopState::None,
            engine_lost_at: None,
            resend: None,
            resends: 0,
            fetch: None,
            is_paused: false,
            publish_at: None,
            job_timer: JobTimer::Unset,
            code: None,
            avoid: BTreeSet::new(),
            joined: Joined::new(),
            learning: Learning::default(),
        }
    }

    pub(crate) fn spec(&self) -> Option<&ServiceSpec> {
        self.service.as_ref().map(|s| &s.spec)
    }

    /// The data that it can write to. Without its own revision, that in force is the best guess.
    pub(crate) fn reach(&self, view: &View) -> Vec<VolumeName> {
        let service = &self.record.replica.service;
        let spec = self.spec().or_else(|| view.services().get(service).map(|current| &current.service.spec));
        spec.map(|spec| view.reach_of(service, spec)).unwrap_or_default()
    }

    /// True if it is a claim on this replica. Slots are compared first, because they are cheaper than names and usually
    /// differ.
    pub(crate) fn is_of(&self, replica: &ReplicaKey) -> bool {
        let own = &self.record.replica;
        own.slot == replica.slot && own.service == replica.service
    }

    /// True if its replica cannot run on another node: its slot names this node, or its data is here.
    pub(crate) fn is_bound(&self) -> bool {
        let has_data = |spec| placement::required_volumes(&self.record.replica, spec).next().is_some();
        matches!(self.record.replica.slot, Slot::Node(_)) || self.spec().is_some_and(has_data)
    }

    /// True if it may run only under the lease of its replica.
    pub(crate) fn is_leased(&self) -> bool {
        self.spec().is_some_and(|spec| spec.prefer == Prefer::Majority)
    }

    /// True if an earlier agent has started its current run.
    pub(crate) const fn is_adopted(&self) -> bool {
        self.is_adopted
    }

    /// True if its workload has started, and is not given up.
    pub(crate) const fn is_running(&self) -> bool {
        matches!(self.record.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy)
    }

    /// True while its workload may be running.
    pub(crate) fn may_run(&self) -> bool {
        match self.record.phase {
            Phase::Stopping if planted(Bug::StoppingNotCounted) => false,
            Phase::Starting | Phase::Running | Phase::Healthy | Phase::Unhealthy | Phase::Stopping => true,
            Phase::Pending | Phase::Exited | Phase::Failed => false,
        }
    }

    /// True if it starts with data. Such a container keeps its host name, also for an unnamed volume.
    fn has_had_data(&self) -> bool {
        self.record.host_name.is_some() && !self.is_name_inherited
    }

    /// When an unhealthy run is restarted. A first start never is: the next would take half-made data for complete.
    fn restart_due(&self) -> Option<Instant> {
        if self.stop.is_interrupted() || self.record.is_in_first_start() {
            return None;
        }
        let due = self.unhealthy_since? + self.unhealthy_timeout();
        Some(self.health.as_ref().map_or(due, |health| due.max(health.spared_until())))
    }

    /// When its next timer is due.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let port_scan = self.port_scan.as_ref().map(|port_scan| port_scan.due());
        let (looks, expires) = if self.stop.is_interrupted() {
            (None, None)
        } else {
            (earliest(self.health.as_ref().map(Health::due), port_scan), self.job_timer.due())
        };
        let work = match self.record.phase {
            Phase::Pending => {
                let start = (self.durability == Durability::Durable && self.after.is_empty()).then_some(self.start_at);
                earliest(start, self.job_timer.due().filter(|_| self.attempt > 0))
            }
            Phase::Starting | Phase::Stopping => self.resend,
            Phase::Running | Phase::Healthy => {
                earliest(earliest(looks, self.resend), earliest(expires, self.uptime.due()))
            }
            Phase::Unhealthy => earliest(earliest(looks, self.restart_due()), earliest(self.resend, expires)),
            Phase::Exited | Phase::Failed => None,
        };
        let pull = earliest(self.fetch_due(), self.pull_reports.map(|reports| reports.expires));
        earliest(earliest(work, self.publish_at), pull)
    }

    /// How long a replica may stay unhealthy before it is restarted.
    fn unhealthy_timeout(&self) -> Duration {
        let interval = self.check().map_or(Duration::ZERO, |(check, _)| check.interval);
        let patience = interval.saturating_mul(3).max(Duration::from_secs(10));
        if planted(Bug::HungLeftAlone) { Duration::MAX } else { patience }
    }
}

pub(crate) fn earliest(a: Option<Instant>, b: Option<Instant>) -> Option<Instant> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (one, other) => one.or(other),
    }
}

/// All allocations of this node, and the records that wait to be published.
#[derive(Clone, Debug, Default)]
pub(crate) struct OwnAllocations {
    map: BTreeMap<AllocId, OwnAllocation>,
    refusals: BTreeMap<ReplicaKey, Refusal>,
    /// The next batch of own records, which also carries the header, verdicts and votes. A later write to a register
    /// replaces an earlier one.
    staged: BTreeMap<RecordId, Option<Vec<u8>>>,
    /// When to check that this node's records still match its allocations.
    record_check_at: Option<Instant>,
    /// The token of the next probe.
    tokens: u64,
    /// Workloads that run here without a claim. Their resource needs are unknown, so nothing starts while one exists.
    strays: BTreeMap<AllocId, Stray>,
    /// The containers of ended allocations that may start again, each replica's newest first.
    stopped: BTreeMap<ReplicaKey, Vec<StoppedContainer>>,
}

impl OwnAllocations {
    pub(crate) fn get(&self, id: &AllocId) -> Option<&OwnAllocation> {
        self.map.get(id)
    }

    pub(crate) fn iter(&self) -> Iter<'_, AllocId, OwnAllocation> {
        self.map.iter()
    }

    pub(crate) fn keys(&self) -> Keys<'_, AllocId, OwnAllocation> {
        self.map.keys()
    }

    pub(crate) fn values(&self) -> Values<'_, AllocId, OwnAllocation> {
        self.map.values()
    }

    pub(crate) fn len(&self) -> usize {
        self.map.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.map.is_empty()
    }

    /// Adds a new or restored claim.
    pub(crate) fn insert(&mut self, id: AllocId, own: OwnAllocation) {
        self.map.insert(id, own);
    }

    fn select(&self, is_selected: impl Fn(&OwnAllocation) -> bool) -> Vec<AllocId> {
        self.map.iter().filter(|(_, own)| is_selected(own)).map(|(id, _)| *id).collect()
    }

    /// The total reservation of all allocations that may be running.
    pub(crate) fn running(&self) -> Room {
        let running = self.map.values().filter(|own| own.may_run()).skip(usize::from(planted(Bug::RoomOffByOne)));
        running.fold(Room::default(), |sum, own| sum.plus(&held(&own.record)))
    }

    /// True if no running allocation holds the ports or devices that this claim needs.
    fn has_free_ports_and_devices(&self, id: AllocId) -> bool {
        let Some(own) = self.map.get(&id).filter(|_| !planted(Bug::ReplacedForgotten)) else { return true };
        let running = || self.map.iter().filter(|(other, own)| **other != id && own.may_run()).map(|(_, own)| own);
        let devices =
            |own: &OwnAllocation| own.record.held.as_ref().map(|held| held.devices.clone()).unwrap_or_default();
        let taken: Vec<DeviceHold> = match devices(own) {
            none if none.is_empty() => none,
            _ => running().flat_map(devices).collect(),
        };
        let is_given = |hold: &DeviceHold| {
            let others = taken.iter().filter(|other| other.unit == hold.unit).map(|other| other.milli);
            hold.milli + others.sum::<u32>() > WHOLE_DEVICE
        };
        !running().any(|other| own.needs_port_of(other)) && !devices(own).iter().any(is_given)
    }

    /// True if another claim on the same replica waits for this allocation's ports.
    pub(crate) fn is_waited_for(&self, id: AllocId) -> bool {
        let Some(own) = self.map.get(&id) else { return false };
        let waiting = self.map.values().filter(|other| other.record.phase == Phase::Pending);
        waiting.filter(|other| other.record.replica == own.record.replica).any(|other| other.needs_port_of(own))
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        let strays = self.strays.values().map(|stray| stray.again);
        self.map.values().filter_map(OwnAllocation::deadline).chain(strays).min()
    }
}
