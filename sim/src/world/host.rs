//! A simulated machine: its clock, disk and processes, and the agent that holds the real core.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use dunlin_core::Counts;
use dunlin_core::contract::NodeConfig;
use dunlin_core::contract::{CurrentRecord, DriverCommand, DriverEvent, HostReport, StartFailure};
use dunlin_gossip::engine::Timing;
use dunlin_gossip::hash::mix;
use dunlin_gossip::id::{ClusterId, Generation, NodeId};
use dunlin_gossip::model::{
    AllocId, DriverKind, Exposure, ExtraCapacity, NodeHeader, NodeName, Platform, Resources, RosterEntry,
};
use dunlin_gossip::rng::{Rng, Seed};
use dunlin_gossip::time::{Instant, Wall};
use dunlin_gossip::wire::WireVersion;
use dunlin_names::Zone;

use crate::scenario::Scenario;
use crate::world::clock::Clock;
use crate::world::core_slot::CoreSlot;
use crate::world::disk::Disk;
use crate::world::event::Event;
use crate::world::host_network::HostNetwork;
use crate::world::net::HostNo;
use crate::world::queue::{Nanos, SECOND};
use crate::world::workload::{Processes, Stage};

/// Each end of an idle link sends one datagram in this time. Measured on two idle agents: 0.47 per second and end, each
/// of 37 bytes plus IP and UDP headers.
const KEEP_ALIVE: Nanos = 2 * SECOND;
const KEEP_ALIVE_BYTES: u64 = 37 + 28;

/// A host that pauses no longer than this counts as healthy. Disks and schedulers cause such pauses anywhere.
const SHORT_STALL: Nanos = SECOND;
/// A restart within this time counts as clean, as in an upgrade, because peers are still waiting for the agent.
const CLEAN_RESTART: Nanos = SECOND;
/// After a host's pause, all peers learn within this time what the others concluded about the host.
pub(crate) const RECOVERY: Nanos = 5 * SECOND;

/// A simulated machine.
///
/// Between two events for one host a thousand other hosts are visited, so it drops out of the CPU cache. The fields
/// that nearly every event reads therefore come first, next to each other.
#[repr(C, align(64))]
#[derive(Debug)]
pub(crate) struct Host {
    /// The agent handles no events until this time.
    pub(crate) paused_until: Nanos,
    /// The agent is busy computing until this time.
    pub(crate) busy_until: Nanos,
    /// The earliest deadline event in the queue.
    pub(crate) armed: Option<Nanos>,
    /// The next deadline of its agent, by its own clock.
    pub(crate) due: Option<Instant>,
    /// The agent's core while one runs.
    pub(crate) node: CoreSlot,
    /// The factor by which its agent computes more slowly than normal.
    pub(crate) slow: u64,
    pub(crate) clock: Clock,
    pub(crate) id: NodeId,
    pub(crate) no: HostNo,
    /// Changes with each start and exit of the agent. Events for an earlier boot are dropped.
    pub(crate) boot: u32,
    /// Events that wait while the agent is paused or busy, in order.
    pub(crate) backlog: VecDeque<Event>,
    /// The dials to this host that wait in other hosts' backlogs. Their turns there also call this host's core.
    pub(crate) deferred_dials: u32,
    /// When the queued turn for the first event of the backlog is due.
    pub(crate) turn: Option<Nanos>,
    /// Its monotonic time at its last suspension, if any.
    pub(crate) suspended: Option<Instant>,
    /// Bytes that its agents sent, with headers.
    pub(crate) bytes_sent: u64,
    /// Bytes that its agents received, with headers.
    pub(crate) bytes_received: u64,
    pub(crate) messages_sent: u64,
    /// The frames that its agent could not read, as of the last check.
    pub(crate) unreadable_frames: u64,
    pub(crate) is_on: bool,
    pub(crate) name: NodeName,
    pub(crate) address: IpAddr,
    /// How other sites see it, as far as its agents have learnt that.
    pub(crate) exposure: Exposure,
    /// The last boot that has heard a peer at another site.
    pub(crate) exposed_boot: u32,
    pub(crate) capacity: Resources,
    /// Its labels, if the scenario lists its hosts.
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) supply: ExtraCapacity,
    /// The name that the scenario gives it, if any.
    own_name: Option<NodeName>,
    pub(crate) timing: Timing,
    /// Replicas per minute that it may take over to rebalance.
    pub(crate) rebalance: u32,
    /// The wire version of its agent.
    pub(crate) wire: WireVersion,
    /// True if its next agent states a version that others refuse.
    pub(crate) has_old_release: bool,
    pub(crate) disk: Disk,
    pub(crate) processes: Processes,
    pub(crate) network: HostNetwork,
    pub(crate) rng: Rng,
    /// When the last agent exited. Cleared when the next one starts.
    pub(crate) ended: Option<Nanos>,
    /// The last boot that has adopted the host's processes.
    pub(crate) adopted: u32,
    /// Counts power cycles. Events for processes of an earlier cycle are dropped.
    pub(crate) power: u32,
    /// True once it has a roster to start with.
    pub(crate) is_admitted: bool,
    /// The zone that its DNS server serves. Only small worlds have zones.
    pub(crate) zone: Option<Box<Zone>>,
    /// True if the zone has changed since it last passed its check.
    pub(crate) is_zone_new: bool,
    links: BTreeSet<u64>,
    /// Hashes of the agent's own records that it has sent to the disk.
    pub(crate) asked: BTreeSet<u64>,
    /// The start of the current or most recent pause.
    paused_from: Nanos,
    /// The host's container engine is stopped. Its containers keep running.
    pub(crate) is_engine_stopped: bool,
    /// The host's drivers hang until this time.
    pub(crate) hung_until: Nanos,
    /// The host's drivers drop commands until this time.
    pub(crate) drops_commands_until: Nanos,
    /// When its disk was replaced by an older or an empty one; 0 for never.
    pub(crate) disk_replaced: Nanos,
    /// How often it was reinstalled.
    pub(crate) reinstalls: u32,
    /// The number of its key: 0 for an initial key. Later keys are numbered across all hosts.
    pub(crate) key: u32,
    /// The total lifetime of the host's links up to the time `linked`.
    link_time: Nanos,
    linked: Nanos,
    /// The output counts of its earlier agents.
    pub(crate) past: Counts,
    /// An operator has requested the removal of its node.
    pub(crate) is_removed: bool,
    /// The last boot before its disk returned to a snapshot, if that has happened.
    pub(crate) boot_before_old_disk: Option<u32>,
    /// The allocations that the host ran when its removal was requested. Cleared once the removal is confirmed.
    pub(crate) unconfirmed: Option<BTreeSet<AllocId>>,
    /// Records on which its agents have panicked.
    pub(crate) skip: BTreeSet<u64>,
    pub(crate) at_hand: CurrentRecord,
}

impl Host {
    pub(crate) fn new(no: HostNo, seed: Seed, scenario: &Scenario, clock: Clock) -> Self {
        let own = seed.split("host").nth(u64::from(no));
        let [_, a, b, c] = (no + 1).to_be_bytes();
        let in_lan = scenario.service_network.as_ref().map(|network| network.address_of(no));
        let at_site = scenario.sites.as_ref().map(|sites| sites.locate(no).address);
        let listed = scenario.node(no);
        let own_name = listed.filter(|(_, is_first)| *is_first).and_then(|(line, _)| line.name.clone());
        let line = listed.map(|(line, _)| line);
        Self {
            no,
            id: node_id(own),
            name: node_name(no, 0, own_name.as_ref()),
            address: IpAddr::V4(at_site.or(in_lan).unwrap_or_else(|| Ipv4Addr::new(10, a, b, c))),
            exposure: Exposure::default(),
            exposed_boot: 0,
            capacity: line.map_or(scenario.capacity, |line| line.capacity),
            labels: scenario.labels_of(no),
            supply: line.map(|line| line.supply.clone()).unwrap_or_default(),
            own_name,
            clock,
            timing: scenario.timing(),
            rebalance: scenario.rebalance,
            wire: WireVersion::CURRENT,
            has_old_release: false,
            disk: Disk::default(),
            is_engine_stopped: false,
            processes: Processes::default(),
            network: HostNetwork::new(scenario, no),
            rng: own.split("chance").rng(),
            node: CoreSlot::Empty,
            unreadable_frames: 0,
            ended: None,
            boot: 0,
            adopted: 0,
            power: 0,
            is_on: true,
            is_admitted: false,
            zone: None,
            is_zone_new: false,
            links: BTreeSet::new(),
            asked: BTreeSet::new(),
            due: None,
            armed: None,
            paused_until: 0,
            paused_from: 0,
            suspended: None,
            busy_until: 0,
            backlog: VecDeque::new(),
            deferred_dials: 0,
            turn: None,
            slow: 1,
            hung_until: 0,
            drops_commands_until: 0,
            disk_replaced: 0,
            reinstalls: 0,
            key: 0,
            bytes_sent: 0,
            bytes_received: 0,
            link_time: 0,
            linked: 0,
            messages_sent: 0,
            past: Counts::default(),
            is_removed: false,
            boot_before_old_disk: None,
            unconfirmed: None,
            skip: BTreeSet::new(),
            at_hand: CurrentRecord::default(),
        }
    }

    /// Its original name. Reports use it even after a reinstall.
    pub(crate) fn first_name(&self) -> NodeName {
        node_name(self.no, 0, self.own_name.as_ref())
    }

    /// True if the previous agent counts as crashed. Clears the time of its exit.
    pub(crate) fn has_crashed(&mut self, now: Nanos) -> bool {
        self.ended.take().is_some_and(|ended| ended + CLEAN_RESTART < now)
    }

    /// True if an agent runs here.
    pub(crate) const fn is_up(&self) -> bool {
        !self.node.is_empty()
    }

    /// True if its agent runs and is not paused.
    pub(crate) const fn answers(&self, now: Nanos) -> bool {
        self.is_up() && self.paused_until <= now
    }

    /// The generation of the running agent.
    pub(crate) fn running(&self) -> Option<Generation> {
        self.node.generation()
    }

    /// Returns the host's links for changes. First adds their lifetime up to the last check to the total.
    pub(crate) fn links(&mut self, last_check: Nanos) -> &mut BTreeSet<u64> {
        self.link_time = self.total_link_time(last_check);
        self.linked = last_check;
        &mut self.links
    }

    /// The total lifetime of its links until the given check.
    fn total_link_time(&self, last_check: Nanos) -> Nanos {
        self.link_time + self.links.len() as u64 * (last_check - self.linked)
    }

    /// All bytes sent: its agents' messages, plus keep-alives until the given check.
    pub(crate) fn sent(&self, last_check: Nanos) -> u64 {
        self.bytes_sent + self.keep_alive_bytes(last_check)
    }

    /// All bytes received. Peers send as many keep-alives as this host does.
    pub(crate) fn received(&self, last_check: Nanos) -> u64 {
        self.bytes_received + self.keep_alive_bytes(last_check)
    }

    fn keep_alive_bytes(&self, last_check: Nanos) -> u64 {
        self.total_link_time(last_check) / KEEP_ALIVE * KEEP_ALIVE_BYTES
    }

    /// The output counts of all its agents.
    pub(crate) fn counts(&self) -> Counts {
        self.node.get().map_or(self.past, |node| self.past.plus(&node.counts()))
    }

    /// Reinstalls the host. It gets an empty disk and a new key, so it is a new node with a new name.
    pub(crate) fn reinstall(&mut self, seed: Seed) {
        self.reinstalls += 1;
        self.id = node_id(seed.split("host").nth(u64::from(self.no)).nth(u64::from(self.reinstalls)));
        self.name = node_name(self.no, self.reinstalls, self.own_name.as_ref());
        self.disk = Disk::default();
        self.exposure = Exposure::default();
        self.ended = None;
        self.is_admitted = false;
        self.is_removed = false;
        self.unconfirmed = None;
    }

    /// Pauses the agent for `time`. A pause soon after another one counts as part of the same pause.
    pub(crate) fn pause(&mut self, now: Nanos, time: Nanos) {
        if self.paused_until == 0 || self.paused_until.saturating_add(RECOVERY) <= now {
            self.paused_from = now;
        }
        self.paused_until = self.paused_until.max(now + time);
    }

    /// True if its last pause ended at least `since` ago, or was short enough to count as healthy.
    pub(crate) const fn is_awake(&self, now: Nanos, since: Nanos) -> bool {
        let stall = self.paused_until.saturating_sub(self.paused_from);
        stall <= SHORT_STALL || self.paused_until.saturating_add(since) <= now
    }

    /// Ends all faults of the host.
    pub(crate) fn recover(&mut self, now: Nanos) {
        self.paused_until = self.paused_until.min(now);
        self.hung_until = self.hung_until.min(now);
        self.drops_commands_until = self.drops_commands_until.min(now);
        self.slow = 1;
        self.disk.full = false;
        self.disk.fails = false;
        self.disk.slower = 0;
        self.is_engine_stopped = false;
    }

    /// True if the host can start no workload, although its agent may answer.
    pub(crate) const fn is_half_dead(&self) -> bool {
        self.disk.full || self.is_engine_stopped
    }

    /// Updates a report on the host's health, which a pause may have delayed beyond a later one.
    pub(crate) fn refresh(&self, event: DriverEvent) -> DriverEvent {
        match event {
            DriverEvent::Drivers(_) => DriverEvent::Drivers(self.drivers()),
            DriverEvent::Host(report) => DriverEvent::Host(HostReport { is_disk_full: self.disk.full, ..report }),
            other => other,
        }
    }

    /// The failure of a command that starts a new process on a half-dead host.
    pub(crate) fn refuse_start(&self, command: &DriverCommand) -> Option<DriverEvent> {
        let DriverCommand::Start(spec) = command else { return None };
        let is_new = self.processes.all.get(&spec.alloc).is_none_or(|process| matches!(process.stage, Stage::Ended(_)));
        let failure = match (self.is_engine_stopped, self.disk.full) {
            (true, _) => StartFailure::NoDriver,
            (false, true) => StartFailure::Other("no space left on device".to_owned()),
            (false, false) => return None,
        };
        is_new.then_some(DriverEvent::StartFailed { alloc: spec.alloc, attempt: spec.attempt, failure })
    }

    /// The drivers that work.
    pub(crate) fn drivers(&self) -> Vec<DriverKind> {
        let engine = (self.network.has_engine && !self.is_engine_stopped).then_some(DriverKind::Docker);
        [DriverKind::Exec].into_iter().chain(engine).collect()
    }

    /// The configuration of an agent on this host.
    pub(crate) fn config(&self, cluster: ClusterId) -> NodeConfig {
        NodeConfig {
            me: self.id,
            cluster,
            header: self.network.complete(NodeHeader {
                addresses: vec![SocketAddr::new(self.address, 7400)],
                service_address: self.address,
                labels: self.labels.clone().into(),
                allocatable: self.capacity,
                drivers: self.drivers(),
                platform: Platform { os: "linux".to_owned(), arch: "amd64".to_owned() },
                version: if self.has_old_release { "0.4.0".to_owned() } else { format!("{}.0.0", self.wire.0) },
                certificate: Default::default(),
                supply: self.supply.clone(),
                exposure: self.exposure,
                ..NodeHeader::of_agent(self.name.clone())
            }),
            wire: self.wire,
            timing: self.timing,
            port_range: 20_000..=29_999,
            rebalance: self.rebalance,
            crashed: false,
            horizon: None,
            skip: self.skip.clone(),
            damaged: Default::default(),
            at_hand: self.at_hand.clone(),
        }
    }

    /// Its roster entry. Keys and certificates are not simulated, because the core does not read them.
    pub(crate) fn roster_entry(&self, admitted_by: Option<NodeId>, at: Wall) -> RosterEntry {
        RosterEntry {
            node: self.id,
            name: self.name.clone(),
            certificate: Vec::new(),
            seal_key: [0; 32],
            addresses: vec![SocketAddr::new(self.address, 7400)],
            admitted_by,
            token: None,
            at,
        }
    }
}

fn node_id(own: Seed) -> NodeId {
    let [high, low] = [mix(own.0, 1).to_be_bytes(), mix(own.0, 2).to_be_bytes()];
    let mut id = [0; 16];
    id[..8].copy_from_slice(&high);
    id[8..].copy_from_slice(&low);
    NodeId(id)
}

/// The node name of a host after the given number of reinstalls.
fn node_name(no: HostNo, reinstalls: u32, own: Option<&NodeName>) -> NodeName {
    let first = own.map_or_else(|| format!("n{no}"), ToString::to_string);
    let name = if reinstalls == 0 { first } else { format!("{first}-{reinstalls}") };
    // `n3-1` is always a valid name. A long name from the scenario may be too long with the suffix.
    let plain =
        || NodeName::new(&format!("n{no}-{reinstalls}")).unwrap_or_else(|e| unreachable!("a number is a name: {e}"));
    NodeName::new(&name).unwrap_or_else(|_| plain())
}
