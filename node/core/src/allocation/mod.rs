//! Own allocations: the claims of this node and what runs under them.
//!
//! An [`Own`] is the one authority on an allocation of this node; the world's view of it and its record follow. `drive` turns
//! driver events and timers into steps of the table in `state`.

mod address;
mod checks;
pub(crate) mod drive;
mod ending;
mod env;
mod fetch;
pub(crate) mod learn;
mod linger;
mod loser;
mod outage;
pub(crate) mod past;
mod peers;
mod port;
mod probe;
mod publish;
mod reach;
mod restart;
mod shed;
pub(crate) mod state;
mod stray;
mod stuck;
mod uptime;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::PersistSeq;
use dunlin_gossip::model::{
    AllocId, Allocation, DeviceHold, Phase, PublishedPort, Refusal, ReplicaKey, RevisionId, Service, ServiceSpec, Slot,
    StopPolicy, WHOLE,
};
use dunlin_gossip::time::{Duration, Instant};
use dunlin_gossip::wire::RecordId;

use crate::placement::{self, Room};
use crate::view::held;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
pub(crate) use learn::Learning;
use peers::Joined;
pub(crate) use probe::Health;
pub(crate) use reach::Listening;
pub(crate) use restart::{Restarts, Verdict};
use uptime::Uptime;

/// Changes that nobody waits for are published together after this time.
pub(crate) const LAZY: Duration = Duration::from_secs(1);

/// How far a claim, or its end for good, is on its way to disk. Nothing is started before it is there, and its driver
/// keeps how it ended until then.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Claimed {
    /// In the batch that is being put together.
    Staged,
    /// In this persist request.
    Asked(PersistSeq),
    /// On disk.
    Durable,
}

/// The claim on another node that an own allocation takes over for rebalancing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Relieves {
    pub(crate) node: NodeId,
    pub(crate) alloc: AllocId,
    /// The own allocation must be ready by then.
    pub(crate) until: Instant,
}

/// One allocation of this node.
#[derive(Clone, Debug)]
pub(crate) struct Own {
    pub(crate) record: Allocation,
    /// What it runs; none if it was adopted and its revision is no longer known here.
    pub(crate) service: Option<Arc<Service>>,
    pub(crate) claimed: Claimed,
    /// The allocations that must be gone before this one starts: what it replaces, or what makes way for it.
    pub(crate) after: BTreeSet<AllocId>,
    /// Whose claim it is to relieve, and does not give way to until it was ready.
    pub(crate) relieves: Option<Relieves>,
    /// Runs begun so far.
    pub(crate) attempt: u32,
    pub(crate) start_at: Instant,
    pub(crate) started: Instant,
    uptime: Uptime,
    /// True if this run has passed its health check, or has none.
    pub(crate) well: bool,
    /// When this agent saw it ready first.
    pub(crate) ready_at: Option<Instant>,
    /// Its replica was ready at its revision before this agent had it, here or on another node.
    pub(crate) was_ready: bool,
    pub(crate) restarts: Restarts,
    pub(crate) health: Option<Health>,
    /// At which of its node's addresses it listens, where that has to be found out.
    pub(crate) listening: Option<Box<Listening>>,
    /// Whether other nodes reach this run at its node's address.
    address: AddressState,
    pub(crate) unhealthy_since: Option<Instant>,
    /// Being stopped only to be started again, as it was unhealthy for long or listens at the wrong addresses.
    pub(crate) killing: bool,
    /// When a start first found no container engine, since the last run began.
    engine_lost_at: Option<Instant>,
    /// When to repeat an unanswered command.
    pub(crate) resend: Option<Instant>,
    pub(crate) resends: u32,
    /// What is to be here before it makes way for its next revision.
    pub(crate) fetch: Option<Box<Fetch>>,
    /// Given up, but not told to end yet: it runs on for those who still have its address.
    pub(crate) lingers: bool,
    /// Another node has its lease: it is left no time to end by itself.
    pub(crate) overtaken: bool,
    /// It lost its claim right after its start, and gets [`SHORT_GRACE`] at most.
    has_short_grace: bool,
    pub(crate) publish: Option<Instant>,
    /// Of a job: when its time is over.
    pub(crate) expires: Option<Instant>,
    /// Its time was over before it was done.
    pub(crate) overdue: bool,
    /// The exit code of its last run, as far as it is known.
    pub(crate) code: Option<i32>,
    /// Dynamic ports that strangers were found to hold.
    pub(crate) avoid: BTreeSet<u16>,
    /// The runs of peers that its current run has joined.
    pub(crate) joined: Joined,
    /// What was seen of its use.
    pub(crate) learning: Learning,
}

impl Own {
    pub(crate) fn new(record: Allocation, service: Option<Arc<Service>>, claimed: Claimed, now: Instant) -> Self {
        Self {
            record,
            service,
            claimed,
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
            listening: None,
            address: AddressState::Usable,
            unhealthy_since: None,
            killing: false,
            engine_lost_at: None,
            resend: None,
            resends: 0,
            fetch: None,
            lingers: false,
            overtaken: false,
            has_short_grace: false,
            publish: None,
            expires: None,
            overdue: false,
            code: None,
            avoid: BTreeSet::new(),
            joined: Joined::new(),
            learning: Learning::default(),
        }
    }

    /// Resumes the readiness checks of an adopted run. Does nothing if its service is not known here.
    pub(crate) fn begin_checks(&mut self, now: Instant) {
        if self.spec().is_some_and(|spec| spec.health.is_some()) {
            self.health = Some(Health::begin(now, self.record.ready));
        } else if self.service.is_some() && !self.record.ready {
            self.begin_unchecked(now);
        } else if self.service.is_some() {
            self.ready_at.get_or_insert(now);
            self.record.ready = self.address == AddressState::Usable;
            self.record.ready_once = true;
        }
    }

    pub(crate) fn spec(&self) -> Option<&ServiceSpec> {
        self.service.as_ref().map(|s| &s.spec)
    }

    pub(crate) fn stop_policy(&self) -> StopPolicy {
        if self.overtaken {
            return StopPolicy { signal: "SIGKILL".into(), grace: Duration::ZERO };
        }
        let stop = self.spec().map_or_else(Self::default_stop, |spec| spec.stop.clone());
        if self.has_short_grace { StopPolicy { grace: stop.grace.min(SHORT_GRACE), ..stop } } else { stop }
    }

    /// How to stop what is not known here.
    pub(crate) fn default_stop() -> StopPolicy {
        StopPolicy { signal: "SIGTERM".into(), grace: Duration::from_secs(10) }
    }

    /// True while this allocation takes over that claim, and therefore does not yield to it.
    pub(crate) fn is_to_relieve(&self, node: NodeId, alloc: AllocId, now: Instant) -> bool {
        let relieved = self.relieves.filter(|relieves| (relieves.node, relieves.alloc) == (node, alloc));
        !self.record.ready_once && relieved.is_some_and(|relieves| now < relieves.until)
    }

    fn shares_a_port(&self, other: &Self) -> bool {
        let has = |port: &PublishedPort| {
            other.record.ports.iter().any(|held| (held.protocol, held.outer) == (port.protocol, port.outer))
        };
        self.record.ports.iter().any(has)
    }

    /// True if it is a claim on this replica. Slots are compared first: they nearly always tell, and sooner than names.
    pub(crate) fn is_of(&self, replica: &ReplicaKey) -> bool {
        let own = &self.record.replica;
        own.slot == replica.slot && own.service == replica.service
    }

    /// True if its replica can be on no other node: its slot is this one, or it has its data here.
    pub(crate) fn is_bound(&self) -> bool {
        let has_data = |spec| placement::data(&self.record.replica, spec).next().is_some();
        matches!(self.record.replica.slot, Slot::Node(_)) || self.spec().is_some_and(has_data)
    }

    /// True while the driver may have something of it running.
    pub(crate) fn may_run(&self) -> bool {
        match self.record.phase {
            Phase::Stopping if planted(Bug::StoppingNotCounted) => false,
            Phase::Starting | Phase::Running | Phase::Healthy | Phase::Unhealthy | Phase::Stopping => true,
            Phase::Pending | Phase::Exited | Phase::Failed => false,
        }
    }

    /// When it next needs attention without anything happening.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let listening = self.listening.as_ref().map(|listening| listening.due());
        let looks = earliest(self.health.as_ref().map(Health::due), listening).filter(|_| !self.killing);
        let expires = self.expires.filter(|_| !self.overdue && !self.killing);
        let work = match self.record.phase {
            Phase::Pending => {
                let start = (self.claimed == Claimed::Durable && self.after.is_empty()).then_some(self.start_at);
                earliest(start, self.expires.filter(|_| !self.overdue && self.attempt > 0))
            }
            Phase::Starting | Phase::Stopping => self.resend,
            Phase::Running | Phase::Healthy => {
                earliest(earliest(looks, self.resend), earliest(expires, self.uptime.due()))
            }
            Phase::Unhealthy => {
                let restart = self.unhealthy_since.map(|at| at + self.patience()).filter(|_| !self.killing);
                earliest(earliest(looks, restart), earliest(self.resend, expires))
            }
            Phase::Exited | Phase::Failed => None,
        };
        earliest(earliest(work, self.publish), self.fetch_due())
    }

    /// How long an unhealthy replica may stay so before it is started again.
    pub(crate) fn patience(&self) -> Duration {
        let interval = self.spec().and_then(|s| s.health.as_ref()).map_or(Duration::ZERO, |h| h.interval);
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

/// All allocations of this node, and what of them waits to be published.
#[derive(Clone, Debug, Default)]
pub(crate) struct Owned {
    pub(crate) map: BTreeMap<AllocId, Own>,
    pub(crate) refusals: BTreeMap<ReplicaKey, Refusal>,
    /// One batch: later statements about one register replace earlier ones.
    pub(crate) staged: BTreeMap<RecordId, Option<Vec<u8>>>,
    pub(crate) tokens: u64,
    /// What runs here without a claim. Nobody knows what it takes: nothing is started beside it.
    pub(crate) strays: BTreeMap<AllocId, Stray>,
}

impl Owned {
    /// The sum of what may be running now.
    pub(crate) fn running(&self) -> Room {
        let running = self.map.values().filter(|own| own.may_run()).skip(usize::from(planted(Bug::RoomOffByOne)));
        running.fold(Room::default(), |sum, own| sum.plus(&held(&own.record)))
    }

    /// True if what may be running now leaves a claim its ports and devices.
    pub(crate) fn leaves_free(&self, id: AllocId) -> bool {
        let Some(own) = self.map.get(&id).filter(|_| !planted(Bug::ReplacedForgotten)) else { return true };
        let running = || self.map.iter().filter(|(other, own)| **other != id && own.may_run()).map(|(_, own)| own);
        let devices = |own: &Own| own.record.held.as_ref().map(|held| held.devices.clone()).unwrap_or_default();
        let taken: Vec<DeviceHold> = match devices(own) {
            none if none.is_empty() => none,
            _ => running().flat_map(devices).collect(),
        };
        let is_given = |hold: &DeviceHold| {
            let others = taken.iter().filter(|other| other.unit == hold.unit).map(|other| other.milli);
            hold.milli + others.sum::<u32>() > WHOLE
        };
        !running().any(|other| own.shares_a_port(other)) && !devices(own).iter().any(is_given)
    }

    /// True if a claim on the same replica waits for the ports of this one.
    pub(crate) fn is_waited_for(&self, id: AllocId) -> bool {
        let Some(own) = self.map.get(&id) else { return false };
        let waiting = self.map.values().filter(|other| other.record.phase == Phase::Pending);
        waiting.filter(|other| other.record.replica == own.record.replica).any(|other| own.shares_a_port(other))
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        let strays = self.strays.values().map(|stray| stray.again);
        self.map.values().filter_map(Own::deadline).chain(strays).min()
    }
}

/// The longest grace period of a container that has nothing to save. A guess.
const SHORT_GRACE: Duration = Duration::from_secs(1);

/// Whether other nodes reach a run at its node's address. Only a `Usable` run can be ready.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum AddressState {
    /// Nothing speaks against it.
    Usable,
    /// The run started while the node had another address. The next report decides.
    Changed,
    /// The host lacks the node's address.
    Missing,
    /// The run was told to stop, and the next one will listen at the right addresses.
    Restarting,
}

/// Something that runs here without a claim, and was told to end.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stray {
    /// When it is told again.
    again: Instant,
    /// It was told before, and has not ended: it may never.
    stays: bool,
}

/// An image that is to come before an own allocation makes way.
#[derive(Clone, Debug)]
pub(crate) struct Fetch {
    /// For which revision, and which attempt at it: a new one is not kept waiting by what went before.
    of: (RevisionId, Option<Hlc>),
    image: String,
    is_here: bool,
    /// How often it was asked for since its driver last said something.
    asked: u32,
    /// Until when this holds. Then it is asked for again, if anything still waits for it.
    until: Option<Instant>,
}
