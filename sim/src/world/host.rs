//! One machine: its clock, its disk, its processes, and the agent on it, which holds the real core.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use dunlin_core::contract::AtHand;
use dunlin_core::contract::NodeConfig;
use dunlin_core::{Counts, Node};
use dunlin_gossip::engine::Timing;
use dunlin_gossip::hash::mix;
use dunlin_gossip::id::{ClusterId, Generation, NodeId};
use dunlin_gossip::model::{AllocId, DriverKind, NodeHeader, NodeName, Platform, Resources, RosterEntry, Supply};
use dunlin_gossip::rng::{Rng, Seed};
use dunlin_gossip::time::{Instant, Wall};
use dunlin_gossip::wire::WireVersion;
use dunlin_names::Zone;

use crate::scenario::Scenario;
use crate::world::clock::Clock;
use crate::world::disk::Disk;
use crate::world::event::Event;
use crate::world::host_network::HostNetwork;
use crate::world::net::HostNo;
use crate::world::queue::{Nanos, SECOND};
use crate::world::workload::Processes;

/// Each end of a link sends one datagram in this time while nothing else goes over it. Measured on two idle agents: 0.47 a
/// second and end, of 37 bytes, and IP and UDP headers.
const KEEP_ALIVE: Nanos = 2 * SECOND;
const KEEP_ALIVE_BYTES: u64 = 37 + 28;

/// Who stands still for no longer is healthy: disks and schedulers do that to anybody.
const SHORT_STALL: Nanos = SECOND;
/// An agent that is back within the time for which others wait for it was replaced, as by an upgrade: the one before ended in order.
const REPLACED: Nanos = SECOND;
/// What others concluded while a host stood still reaches the last of them within this time of its waking.
pub(crate) const RECOVERY: Nanos = 5 * SECOND;

/// One machine.
///
/// Between two events that visit it a thousand others are visited, and its memory is cold again. So what nearly every event
/// looks at lies side by side, at the beginning.
#[repr(C, align(64))]
#[derive(Debug)]
pub(crate) struct Host {
    /// The agent takes nothing until then.
    pub(crate) paused_until: Nanos,
    /// The agent is still computing until then.
    pub(crate) busy_until: Nanos,
    /// The earliest deadline event in the queue.
    pub(crate) armed: Option<Nanos>,
    /// The next deadline of its agent, by its own clock.
    pub(crate) due: Option<Instant>,
    /// The agent's core while one runs.
    pub(crate) node: Option<Box<Node>>,
    /// So many times slower than an ordinary host its agent computes.
    pub(crate) slow: u64,
    pub(crate) clock: Clock,
    pub(crate) id: NodeId,
    pub(crate) no: HostNo,
    /// Counts starts of the agent; what was meant for an earlier one is dropped.
    pub(crate) boot: u32,
    /// What waits for its agent meanwhile, in order.
    pub(crate) backlog: VecDeque<Event>,
    /// When the first of that may have its turn.
    pub(crate) turn: Option<Nanos>,
    /// What its clock showed when it was suspended last, if it ever was.
    pub(crate) suspended: Option<Instant>,
    /// What its cores sent, headers included.
    pub(crate) bytes_sent: u64,
    /// What reached them, headers included.
    pub(crate) bytes_received: u64,
    pub(crate) messages_sent: u64,
    pub(crate) is_on: bool,
    pub(crate) name: NodeName,
    pub(crate) address: IpAddr,
    pub(crate) capacity: Resources,
    /// What the scenario says of it besides, if it lists its hosts.
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) supply: Supply,
    /// What it was called at first, if it has a name of its own.
    own_name: Option<NodeName>,
    pub(crate) timing: Timing,
    /// Replicas a minute that it takes for its share.
    pub(crate) rebalance: u32,
    /// The version of the wire that its agent speaks.
    pub(crate) wire: WireVersion,
    pub(crate) disk: Disk,
    pub(crate) processes: Processes,
    pub(crate) network: HostNetwork,
    pub(crate) rng: Rng,
    /// When the last one ended, until the next one starts.
    pub(crate) ended: Option<Nanos>,
    /// The last boot whose agent was told what runs.
    pub(crate) adopted: u32,
    /// Counts switching the host on; processes of an earlier time are gone.
    pub(crate) power: u32,
    /// True once it has a roster to start with.
    pub(crate) is_admitted: bool,
    /// What its DNS server serves, in worlds small enough.
    pub(crate) zone: Option<Box<Zone>>,
    /// That has changed since all of its answers were right.
    pub(crate) is_zone_new: bool,
    links: BTreeSet<u64>,
    /// Hashes of the records of its own that its agent has asked the disk to keep.
    pub(crate) asked: BTreeSet<u64>,
    /// Since when its agent takes nothing, or last did not.
    paused_from: Nanos,
    /// Its drivers do nothing until then.
    pub(crate) hung_until: Nanos,
    /// Its drivers lose what they are asked until then.
    pub(crate) careless_until: Nanos,
    /// When its disk was replaced by an older or an empty one; 0 for never.
    pub(crate) disk_replaced: Nanos,
    /// How often it was set up anew.
    pub(crate) lives: u32,
    /// The number of its key: 0 for that of the beginning, and each that was made later has the next one.
    pub(crate) key: u32,
    /// How long its links have stood, all together, up to a look of the checkers, and which look that was.
    link_time: Nanos,
    linked: Nanos,
    /// What agents that are gone put out.
    pub(crate) past: Counts,
    /// Somebody has asked the flock to remove its node for good.
    pub(crate) is_removed: bool,
    /// What ran on it when that was asked for, until a node that stays has confirmed it.
    pub(crate) unconfirmed: Option<BTreeSet<AllocId>>,
    /// Records over which its agents have panicked.
    pub(crate) skip: BTreeSet<u64>,
    pub(crate) at_hand: AtHand,
}

impl Host {
    pub(crate) fn new(no: HostNo, seed: Seed, scenario: &Scenario, clock: Clock) -> Self {
        let own = seed.split("host").nth(u64::from(no));
        let [_, a, b, c] = (no + 1).to_be_bytes();
        let listed = scenario.node(no);
        let own_name = listed.filter(|(_, is_first)| *is_first).and_then(|(line, _)| line.name.clone());
        let line = listed.map(|(line, _)| line);
        Self {
            no,
            id: node_id(own),
            name: node_name(no, 0, own_name.as_ref()),
            address: IpAddr::V4(Ipv4Addr::new(10, a, b, c)),
            capacity: line.map_or(scenario.capacity, |line| line.capacity),
            labels: line.map_or_else(BTreeMap::new, |line| line.labels_in(scenario.zone_of(no))),
            supply: line.map(|line| line.supply.clone()).unwrap_or_default(),
            own_name,
            clock,
            timing: scenario.timing(),
            rebalance: scenario.rebalance,
            wire: WireVersion::CURRENT,
            disk: Disk::default(),
            processes: Processes::default(),
            network: HostNetwork::new(scenario),
            rng: own.split("chance").rng(),
            node: None,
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
            turn: None,
            slow: 1,
            hung_until: 0,
            careless_until: 0,
            disk_replaced: 0,
            lives: 0,
            key: 0,
            bytes_sent: 0,
            bytes_received: 0,
            link_time: 0,
            linked: 0,
            messages_sent: 0,
            past: Counts::default(),
            is_removed: false,
            unconfirmed: None,
            skip: BTreeSet::new(),
            at_hand: AtHand::default(),
        }
    }

    /// What it was called at first, and is called by people whatever became of it.
    pub(crate) fn first_name(&self) -> NodeName {
        node_name(self.no, 0, self.own_name.as_ref())
    }

    /// True if the agent that starts now comes after one that crashed.
    pub(crate) fn has_crashed(&mut self, now: Nanos) -> bool {
        self.ended.take().is_some_and(|ended| ended + REPLACED < now)
    }

    /// True if an agent runs here.
    pub(crate) const fn is_up(&self) -> bool {
        self.node.is_some()
    }

    /// True if whoever asks its agent something is answered.
    pub(crate) const fn answers(&self, now: Nanos) -> bool {
        self.is_up() && self.paused_until <= now
    }

    /// The boot of the agent that runs.
    pub(crate) fn running(&self) -> Option<Generation> {
        self.node.as_ref().map(|node| node.gossip().generation())
    }

    /// Its links, to change them. Those before have stood up to the last look of the checkers.
    pub(crate) fn links(&mut self, looked: Nanos) -> &mut BTreeSet<u64> {
        (self.link_time, self.linked) = (self.stood(looked), looked);
        &mut self.links
    }

    /// How long its links have stood, all together, up to that look.
    fn stood(&self, looked: Nanos) -> Nanos {
        self.link_time + self.links.len() as u64 * (looked - self.linked)
    }

    /// Everything that has left it: what its cores sent, and what its links cost at rest, up to that look.
    pub(crate) fn sent(&self, looked: Nanos) -> u64 {
        self.bytes_sent + self.at_rest(looked)
    }

    /// Everything that has reached an agent on it. At rest the other ends of its links send what it sends.
    pub(crate) fn received(&self, looked: Nanos) -> u64 {
        self.bytes_received + self.at_rest(looked)
    }

    fn at_rest(&self, looked: Nanos) -> u64 {
        self.stood(looked) / KEEP_ALIVE * KEEP_ALIVE_BYTES
    }

    /// What all its agents have put out.
    pub(crate) fn counts(&self) -> Counts {
        self.node.as_ref().map_or(self.past, |node| self.past.plus(&node.counts()))
    }

    /// It is set up from nothing: another key, hence another node; the operator gives it another name.
    pub(crate) fn set_up_anew(&mut self, seed: Seed) {
        self.lives += 1;
        self.id = node_id(seed.split("host").nth(u64::from(self.no)).nth(u64::from(self.lives)));
        self.name = node_name(self.no, self.lives, self.own_name.as_ref());
        self.disk = Disk::default();
        self.ended = None;
        self.is_admitted = false;
        (self.is_removed, self.unconfirmed) = (false, None);
    }

    /// It stands still from now on for so long. Soon after another one, that makes one long standstill.
    pub(crate) fn pause(&mut self, now: Nanos, time: Nanos) {
        if self.paused_until == 0 || self.paused_until.saturating_add(RECOVERY) <= now {
            self.paused_from = now;
        }
        self.paused_until = self.paused_until.max(now + time);
    }

    /// True if it has been awake for so long, or stood still for no longer than anybody healthy does.
    pub(crate) const fn is_awake(&self, now: Nanos, since: Nanos) -> bool {
        let stood_still = self.paused_until.saturating_sub(self.paused_from);
        stood_still <= SHORT_STALL || self.paused_until.saturating_add(since) <= now
    }

    /// Whatever was wrong with it is over.
    pub(crate) fn recover(&mut self, now: Nanos) {
        self.paused_until = self.paused_until.min(now);
        self.hung_until = self.hung_until.min(now);
        self.careless_until = self.careless_until.min(now);
        self.slow = 1;
        (self.disk.full, self.disk.fails, self.disk.slower) = (false, false, 0);
    }

    /// What an agent on this host is configured with.
    pub(crate) fn config(&self, cluster: ClusterId) -> NodeConfig {
        NodeConfig {
            me: self.id,
            cluster,
            header: self.network.complete(NodeHeader {
                addresses: vec![SocketAddr::new(self.address, 7400)],
                service_address: self.address,
                labels: self.labels.clone().into(),
                allocatable: self.capacity,
                drivers: vec![DriverKind::Exec],
                platform: Platform { os: "linux".to_owned(), arch: "amd64".to_owned() },
                version: format!("0.{}.0", self.wire.0),
                certificate: Default::default(),
                supply: self.supply.clone(),
                ..NodeHeader::named(self.name.clone())
            }),
            wire: self.wire,
            timing: self.timing,
            port_range: 20_000..=29_999,
            rebalance: self.rebalance,
            crashed: false,
            skip: self.skip.clone(),
            damaged: Default::default(),
            at_hand: self.at_hand.clone(),
        }
    }

    /// Its admission. Keys and certificates are not simulated: nothing in the core looks into them.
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

/// What the operator calls a host in one of its lives.
fn node_name(no: HostNo, lives: u32, own: Option<&NodeName>) -> NodeName {
    let first = own.map_or_else(|| format!("n{no}"), ToString::to_string);
    let name = if lives == 0 { first } else { format!("{first}-{lives}") };
    // A letter, digits and perhaps a dash between digits are always a name; a long one of its own may leave no room for more.
    let plain = || NodeName::new(&format!("n{no}-{lives}")).unwrap_or_else(|e| unreachable!("a number is a name: {e}"));
    NodeName::new(&name).unwrap_or_else(|_| plain())
}
