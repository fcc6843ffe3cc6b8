//! The simulated network: reachability, latency and loss.
//!
//! Packets can be lost, duplicated and reordered. Links are ordered and reliable, so loss delays them instead.
//!
//! Differences from reality: all pairs of hosts share latency tables, unless a recording gives each pair its own
//! latency. A one-way cut closes a link at both ends after the idle timeout, whereas QUIC's receiving end would linger
//! for a second timeout.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use dunlin_gossip::contract::Frame;
use dunlin_gossip::rng::{Ratio, Rng};

use crate::scenario::latency::preset;
use crate::scenario::{Cut, Matrix, Zones};
use crate::world::internet::Internet;
use crate::world::queue::{MS, Nanos, SECOND};

/// A link closes after this long without a packet from the other end. This is also the timeout of a dial.
pub(crate) const IDLE_TIMEOUT: Nanos = 10 * SECOND;
/// Credit is returned in portions of this size, as in QUIC's flow control. It is far below a link's initial credit.
pub(crate) const CREDIT_PORTION: u64 = 64 * 1024;
/// The first retransmission of a handshake packet (QUIC's initial probe time-out, RFC 9002 section 6.2.2).
const HANDSHAKE_RETRY: Nanos = 999 * MS;
/// How long a full queue of an ordinary router delays a packet.
const BACKLOG: Nanos = 100 * MS;

/// Network conditions: latency, loss and bandwidth.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Conditions {
    /// One-way latencies at evenly spaced quantiles, in nanoseconds, ascending. Values in between are interpolated.
    pub latency: Vec<u64>,
    /// One-way latencies for each pair of hosts. They take precedence over `latency`.
    pub pairs: Option<Arc<Matrix>>,
    /// The most that is added to each latency, in nanoseconds. It is distributed uniformly.
    pub jitter: u64,
    /// The fraction of packets that never arrive.
    pub loss: Ratio,
    /// The fraction of packets that arrive twice.
    pub duplicate: Ratio,
    /// The fraction of packets that are delayed by up to ten latencies, so that later ones overtake them.
    pub reorder: Ratio,
    /// Bytes that a host can send per second; 0 for no limit.
    pub bandwidth: u64,
}

impl Default for Conditions {
    fn default() -> Self {
        Self {
            latency: preset("lan").unwrap_or_default(),
            pairs: None,
            jitter: 0,
            loss: Ratio::ZERO,
            duplicate: Ratio::ZERO,
            reorder: Ratio::ZERO,
            bandwidth: 0,
        }
    }
}

/// The index of a host.
pub(crate) type HostNo = u32;

/// One link between two agents; both know it by the same number.
#[derive(Debug)]
pub(crate) struct Link {
    /// The host that dialled, then the host that accepted.
    pub(crate) ends: [HostNo; 2],
    /// Whether the agent at each end still has the link open.
    pub(crate) open: [bool; 2],
    /// When the last frame to each end arrives. Later frames must not overtake it.
    pub(crate) last: [Nanos; 2],
    /// Bytes that each end has read and not yet returned as credit.
    pub(crate) taken: [u64; 2],
    /// Frames to each end that a cut holds back.
    pub(crate) held: [VecDeque<Frame>; 2],
    /// Whether its ends are cut off from each other.
    pub(crate) partitioned: bool,
    /// Counts the starts and ends of cuts. A change cancels any idle timeout that was set before.
    pub(crate) cut: u32,
}

impl Link {
    /// The index of a host in `ends`.
    pub(crate) fn end_of(&self, host: HostNo) -> usize {
        usize::from(self.ends[0] != host)
    }
}

/// All links, in a vector indexed by their numbers, because each frame looks its link up several times.
#[derive(Debug)]
pub(crate) struct Links {
    /// Numbers start at 1. An entry is `None` once both ends have closed the link.
    all: Vec<Option<Box<Link>>>,
}

impl Links {
    pub(crate) fn get(&self, number: u64) -> Option<&Link> {
        self.all.get(usize::try_from(number).ok()?)?.as_deref()
    }

    pub(crate) fn get_mut(&mut self, number: u64) -> Option<&mut Link> {
        self.all.get_mut(usize::try_from(number).ok()?)?.as_deref_mut()
    }

    pub(crate) fn remove(&mut self, number: u64) {
        let place = usize::try_from(number).ok().and_then(|number| self.all.get_mut(number));
        if let Some(link) = place {
            *link = None;
        }
    }

    /// The numbers of the existing links, in order.
    pub(crate) fn numbers(&self) -> impl Iterator<Item = u64> {
        (0..).zip(&self.all).filter(|(_, link)| link.is_some()).map(|(number, _)| number)
    }
}

/// Counts what the network has done, to prove that its faults had an effect.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NetCounters {
    pub(crate) packets: u64,
    pub(crate) frames: u64,
    pub(crate) lost: u64,
    pub(crate) doubled: u64,
    pub(crate) held_back: u64,
    pub(crate) black_holed: u64,
    pub(crate) refused: u64,
    pub(crate) overflowed: u64,
    pub(crate) queued: u64,
    pub(crate) retries: u64,
    pub(crate) dials: u64,
}

/// The network faults that affect one host.
#[derive(Clone, Copy, Debug, Default)]
struct NetFaults {
    /// The host's side of the partitions. Hosts that no partition has named are on side 0.
    side: u32,
    /// Nothing gets out.
    mute: bool,
    /// Nothing gets in.
    deaf: bool,
    /// A firewall refuses everything that is sent to the host.
    firewalled: bool,
    /// The loss rate of incoming and outgoing traffic.
    loss: Ratio,
}

/// A host's outgoing line.
#[derive(Clone, Copy, Debug, Default)]
struct Line {
    /// When everything that was sent so far has left.
    free_at: Nanos,
    /// When all packets sent so far would have left, if link data were not counted.
    packets_at: Nanos,
}

/// The state of the network.
#[derive(Debug)]
pub(crate) struct Net {
    pub(crate) conditions: Conditions,
    rng: Rng,
    around: Vec<NetFaults>,
    /// Pairs (sender, receiver) between which nothing passes. A two-way cut has both directions here.
    severed: BTreeSet<(HostNo, HostNo)>,
    /// True if there is no cut or lossy host, and there are no sites.
    is_healed: bool,
    /// Caches `is_connected` for each host until the next cut or heal.
    connected: Vec<Option<bool>>,
    /// The zone of each host. `zones` has the latencies between them.
    zone_of: Vec<u32>,
    zones: Zones,
    /// The network between sites, if the scenario has any.
    pub(crate) internet: Option<Internet>,
    /// The outgoing line of each host.
    lines: Vec<Line>,
    pub(crate) links: Links,
    pub(crate) counters: NetCounters,
    /// How many packets each kind of cut has blocked, by its keyword in scenario files.
    pub(crate) effect_counts: BTreeMap<&'static str, u64>,
}

impl Net {
    pub(crate) fn new(conditions: Conditions, zones: Zones, zone_of: Vec<u32>, rng: Rng) -> Self {
        let hosts = zone_of.len();
        Self {
            conditions,
            rng,
            around: vec![NetFaults::default(); hosts],
            severed: BTreeSet::new(),
            is_healed: true,
            connected: vec![None; hosts],
            zone_of,
            zones,
            internet: None,
            lines: vec![Line::default(); hosts],
            links: Links { all: vec![None] },
            counters: NetCounters::default(),
            effect_counts: BTreeMap::new(),
        }
    }

    /// Puts the hosts at sites.
    pub(crate) fn set_internet(&mut self, internet: Internet) {
        self.internet = Some(internet);
        self.is_healed = false;
    }

    /// True if two hosts are at different sites. No ICMP message passes between them.
    pub(crate) fn are_apart(&self, a: HostNo, b: HostNo) -> bool {
        self.internet.as_ref().is_some_and(|internet| internet.are_apart(a, b))
    }

    /// Clears the cache of `is_connected`, after a change of the relay.
    pub(crate) fn forget_connectivity(&mut self) {
        self.connected.fill(None);
    }

    fn faults_of(&self, host: HostNo) -> NetFaults {
        self.around.get(host as usize).copied().unwrap_or_default()
    }

    /// True if nothing gets from `from` to `to`.
    pub(crate) fn is_cut(&self, from: HostNo, to: HostNo) -> bool {
        !self.is_healed && (self.has_fault_between(from, to) || self.lacks_relay(from, to))
    }

    /// True if packets from `from` to `to` need a relay, and none carries them.
    fn lacks_relay(&self, from: HostNo, to: HostNo) -> bool {
        let Some(internet) = self.internet.as_ref().filter(|internet| internet.needs_relay(from, to)) else {
            return false;
        };
        let is_cut_off = |relay| self.has_fault_between(from, relay) || self.has_fault_between(relay, to);
        internet.working_relay().is_none_or(is_cut_off)
    }

    fn lacks_uplink(&self, from: HostNo, to: HostNo) -> bool {
        self.internet.as_ref().is_some_and(|internet| internet.lacks_uplink(from, to))
    }

    /// True if a fault blocks the packets from `from` to `to`, whichever way they take.
    fn has_fault_between(&self, from: HostNo, to: HostNo) -> bool {
        let sender = self.faults_of(from);
        let receiver = self.faults_of(to);
        sender.side != receiver.side
            || sender.mute
            || receiver.deaf
            || receiver.firewalled
            || self.severed.contains(&(from, to))
            || self.lacks_uplink(from, to)
    }

    fn why_cut(&self, from: HostNo, to: HostNo) -> &'static str {
        let sender = self.faults_of(from);
        let receiver = self.faults_of(to);
        if self.lacks_uplink(from, to) {
            "cut-uplink"
        } else if !self.has_fault_between(from, to) {
            "no-relay"
        } else if sender.side != receiver.side {
            "partition"
        } else if receiver.firewalled {
            "refuse"
        } else if sender.mute && sender.deaf || receiver.mute && receiver.deaf {
            "clog"
        } else if sender.mute {
            "mute"
        } else if receiver.deaf {
            "deafen"
        } else if !self.severed.contains(&(to, from)) {
            "half-sever"
        } else {
            "sever"
        }
    }

    fn count_effect(&mut self, word: &'static str) {
        *self.effect_counts.entry(word).or_default() += 1;
    }

    /// True if either direction is cut.
    pub(crate) fn is_partitioned(&self, a: HostNo, b: HostNo) -> bool {
        self.is_cut(a, b) || self.is_cut(b, a)
    }

    /// True if the host can talk both ways with at least half of the others, and loses less than half of its traffic.
    pub(crate) fn is_connected(&mut self, host: HostNo) -> bool {
        if self.is_healed {
            return true;
        }
        if let Some(known) = self.connected.get(host as usize).copied().flatten() {
            return known;
        }
        let others = || (0..).zip(&self.around).map(|(other, _)| other).filter(|other| *other != host);
        let reached = others().filter(|other| !self.is_partitioned(host, *other)).count();
        let loss = self.faults_of(host).loss;
        let is_connected = reached * 2 >= others().count() && (loss.num == 0 || loss.num * 2 < loss.den);
        if let Some(slot) = self.connected.get_mut(host as usize) {
            *slot = Some(is_connected);
        }
        is_connected
    }

    /// True if the firewall of `to` refuses traffic, and the refusal reaches `from`.
    pub(crate) fn is_firewalled(&mut self, from: HostNo, to: HostNo) -> bool {
        if self.is_healed || self.are_apart(from, to) {
            return false;
        }
        let sender = self.faults_of(from);
        let receiver = self.faults_of(to);
        let refuses = receiver.firewalled && sender.side == receiver.side && !sender.mute;
        if refuses {
            self.count_effect("refuse");
        }
        refuses
    }

    /// True if either host has a loss rate of its own.
    pub(crate) fn is_lossy(&self, a: HostNo, b: HostNo) -> bool {
        !self.is_healed && (self.faults_of(a).loss.num > 0 || self.faults_of(b).loss.num > 0)
    }

    fn sever(&mut self, pairs: &[HostNo], both_ways: bool) {
        for pair in pairs.as_chunks::<2>().0 {
            self.severed.insert((pair[0], pair[1]));
            if both_ways {
                self.severed.insert((pair[1], pair[0]));
            }
        }
        self.is_healed &= pairs.is_empty();
    }

    /// Partitions these hosts from the others. Hosts that an earlier partition separates stay separated.
    fn partition(&mut self, hosts: &[HostNo]) {
        let mut last = self.around.iter().map(|around| around.side).max().unwrap_or(0);
        let mut islands = BTreeMap::new();
        for host in BTreeSet::from_iter(hosts) {
            let Some(around) = self.around.get_mut(*host as usize) else { continue };
            around.side = *islands.entry(around.side).or_insert_with(|| {
                last += 1;
                last
            });
        }
    }

    /// Applies a cut to some hosts. The caller turns a cut that changes over time into a series of clogs.
    pub(crate) fn cut(&mut self, how: Cut, hosts: &[HostNo]) {
        self.connected.fill(None);
        if matches!(how, Cut::Pairs | Cut::HalfPairs) {
            return self.sever(hosts, how == Cut::Pairs);
        }
        if how == Cut::Partition {
            self.partition(hosts);
        }
        if how == Cut::Uplink
            && let Some(internet) = &mut self.internet
        {
            internet.cut_uplinks(hosts);
        }
        for host in hosts {
            let Some(around) = self.around.get_mut(*host as usize) else { continue };
            match how {
                Cut::Mute => around.mute = true,
                Cut::Deaf => around.deaf = true,
                Cut::Clog | Cut::FlipFlop { .. } | Cut::Swizzle { .. } => (around.mute, around.deaf) = (true, true),
                Cut::Partition | Cut::Pairs | Cut::HalfPairs | Cut::Uplink => {}
                Cut::Refuse => around.firewalled = true,
                Cut::Lossy(loss) => around.loss = loss,
            }
        }
        self.is_healed &= hosts.is_empty();
    }

    /// Ends all cuts.
    pub(crate) fn heal(&mut self) {
        self.connected.fill(None);
        self.around.fill(NetFaults::default());
        self.severed.clear();
        if let Some(internet) = &mut self.internet {
            internet.mend_all_uplinks();
        }
        self.is_healed = self.internet.is_none();
    }

    /// Ends the cuts that affect these hosts, and mends the uplinks of their sites.
    pub(crate) fn heal_around(&mut self, hosts: &[HostNo]) {
        self.connected.fill(None);
        for host in hosts {
            if let Some(around) = self.around.get_mut(*host as usize) {
                *around = NetFaults::default();
            }
        }
        self.severed.retain(|(a, b)| !hosts.contains(a) && !hosts.contains(b));
        if let Some(internet) = &mut self.internet {
            internet.mend_uplinks(hosts);
        }
        let nothing = |around: &NetFaults| {
            around.side == 0 && !around.mute && !around.deaf && !around.firewalled && around.loss.num == 0
        };
        self.is_healed = self.internet.is_none() && self.severed.is_empty() && self.around.iter().all(nothing);
    }

    /// The zone of a host.
    pub(crate) fn zone_of(&self, host: HostNo) -> u32 {
        self.zone_of.get(host as usize).copied().unwrap_or(0)
    }

    /// How long a packet takes between two hosts.
    pub(crate) fn latency(&mut self, a: HostNo, b: HostNo) -> Nanos {
        if let Some(internet) = self.internet.as_ref().filter(|internet| internet.are_apart(a, b)) {
            let mut time = draw_latency(&internet.latency, &mut self.rng);
            if internet.needs_relay(a, b) {
                time += draw_latency(&internet.latency, &mut self.rng);
            }
            return time + self.jitter();
        }

        let from = self.zone_of(a);
        let to = self.zone_of(b);
        let of_zones = self.zones.table(from, to);
        let table = of_zones.unwrap_or(&self.conditions.latency);
        let pairs = self.conditions.pairs.as_ref().filter(|_| of_zones.is_none());
        let of_pair = pairs.and_then(|pairs| pairs.one_way(a, b));
        if let Some(time) = of_pair {
            return time + self.jitter();
        }
        draw_latency(table, &mut self.rng) + self.jitter()
    }

    /// The shortest time that a packet can take between any two hosts.
    pub(crate) fn min_latency(&self) -> Nanos {
        let between_sites = self.internet.as_ref().map(|internet| &internet.latency);
        let tables = [&self.conditions.latency, &self.zones.latency].into_iter().chain(self.zones.between.values());
        let of_pairs = self.conditions.pairs.as_ref().and_then(|pairs| pairs.min_latency());
        tables.chain(between_sites).filter_map(|table| table.first().copied()).chain(of_pairs).min().unwrap_or(0)
    }

    fn jitter(&mut self) -> Nanos {
        if self.conditions.jitter > 0 { self.rng.below(self.conditions.jitter) } else { 0 }
    }

    /// How long a link's bytes take to leave the host, behind everything that was sent before.
    pub(crate) fn frame_waits(&mut self, now: Nanos, from: HostNo, bytes: u64) -> Nanos {
        let rate = self.conditions.bandwidth;
        let Some(line) = self.lines.get_mut(from as usize).filter(|_| rate > 0) else { return 0 };
        let begin = line.free_at.max(now);
        line.free_at = begin + bytes.saturating_mul(SECOND) / rate;
        self.counters.queued += u64::from(begin > now);
        line.free_at - now
    }

    /// How long a packet takes to leave the host, or `None` if it is dropped. Link data waits at the sender, whose
    /// congestion control (RFC 9002 section 7) fills the router's queue but never overflows it. Packets have no
    /// congestion control and can overflow it.
    fn packet_waits(&mut self, now: Nanos, from: HostNo, bytes: u64) -> Option<Nanos> {
        let rate = self.conditions.bandwidth;
        let Some(line) = self.lines.get_mut(from as usize).filter(|_| rate > 0) else { return Some(0) };
        let before = line.packets_at.saturating_sub(now);
        if before > BACKLOG {
            self.counters.overflowed += 1;
            return None;
        }
        let behind = line.free_at.saturating_sub(now);
        let takes = bytes.saturating_mul(SECOND) / rate;
        self.counters.queued += u64::from(behind > 0);
        line.packets_at = now + before + takes;
        line.free_at = now + behind + takes;
        Some(behind.min(BACKLOG).max(before) + takes)
    }

    /// Sends a packet. Returns the delay of each copy that arrives: none, one or two.
    pub(crate) fn packet(&mut self, now: Nanos, from: HostNo, to: HostNo, bytes: u64) -> [Option<Nanos>; 2] {
        self.counters.packets += 1;
        let Some(wait) = self.packet_waits(now, from, bytes) else { return [None, None] };
        if self.is_cut(from, to) {
            self.count_effect(self.why_cut(from, to));
            return [None, None];
        }
        if self.is_lost(from, to) {
            self.counters.lost += 1;
            return [None, None];
        }
        let mut first = self.latency(from, to);
        if self.rng_chance(self.conditions.reorder) {
            self.counters.held_back += 1;
            first += self.rng.below(10 * first);
        }
        let second = self.rng_chance(self.conditions.duplicate).then(|| {
            self.counters.doubled += 1;
            self.latency(from, to)
        });
        [Some(wait + first), second.map(|second| wait + second)]
    }

    fn is_lost(&mut self, from: HostNo, to: HostNo) -> bool {
        if self.rng_chance(self.conditions.loss) {
            return true;
        }
        if !self.is_lossy(from, to) {
            return false;
        }
        let losses = [self.faults_of(from).loss, self.faults_of(to).loss];
        let is_lost = losses.into_iter().any(|loss| self.rng_chance(loss));
        if is_lost {
            self.count_effect("lossy");
        }
        is_lost
    }

    fn rng_chance(&mut self, ratio: Ratio) -> bool {
        ratio.num > 0 && self.rng.chance(ratio)
    }

    /// How long a frame takes: one latency, plus a timeout for each loss. The timeout doubles each time.
    pub(crate) fn frame(&mut self, now: Nanos, from: HostNo, to: HostNo, bytes: u64) -> Nanos {
        self.counters.frames += 1;
        let mut delay = self.latency(from, to);
        let mut wait = (4 * delay).max(25 * MS);
        delay += self.frame_waits(now, from, bytes);
        while wait < IDLE_TIMEOUT && self.is_lost(from, to) {
            self.counters.retries += 1;
            delay += wait;
            wait *= 2;
        }
        delay
    }

    /// How long a dial takes: two round trips, with the handshake's slower retries. `None` if it times out.
    pub(crate) fn handshake(&mut self, from: HostNo, to: HostNo) -> Option<Nanos> {
        self.counters.dials += 1;
        let mut delay = 0;
        for _ in 0..4 {
            delay += self.latency(from, to);
            let mut wait = HANDSHAKE_RETRY;
            while self.is_lost(from, to) {
                self.counters.retries += 1;
                delay += wait;
                wait *= 2;
                if delay > IDLE_TIMEOUT {
                    return None;
                }
            }
        }
        Some(delay)
    }

    /// Creates a link and returns its number.
    pub(crate) fn join(&mut self, ends: [HostNo; 2], now: Nanos) -> u64 {
        let held = [VecDeque::new(), VecDeque::new()];
        let link = Link { ends, open: [true, true], last: [now, now], taken: [0, 0], held, partitioned: false, cut: 0 };
        self.links.all.push(Some(Box::new(link)));
        self.links.all.len() as u64 - 1
    }
}

/// Draws a latency from a table of quantiles.
fn draw_latency(table: &[Nanos], rng: &mut Rng) -> Nanos {
    let Some(steps) = table.len().checked_sub(1).filter(|steps| *steps > 0) else {
        return table.first().copied().unwrap_or(MS);
    };
    // One random number picks both the table entry and the position between it and the next.
    let draw = rng.below(steps as u64 * 1024);
    let index = usize::try_from(draw / 1024).unwrap_or(0);
    let low = table[index];
    let high = table[index + 1];
    low + (high - low) * (draw % 1024) / 1024
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::rng::Seed;

    use super::*;

    fn net(conditions: Conditions) -> Net {
        Net::new(conditions, Zones::default(), vec![0; 4], Seed(7).rng())
    }

    #[test]
    fn latency_stays_within_table() {
        let mut net = net(Conditions::default());
        let table = net.conditions.latency.clone();
        for _ in 0..10_000 {
            let drawn = net.latency(0, 1);
            assert!(drawn >= table[0] && drawn <= table[table.len() - 1]);
        }
    }

    #[test]
    fn jitter_is_added_to_constant_latency() {
        let mut net = net(Conditions { latency: vec![MS], jitter: MS, ..Conditions::default() });
        let drawn: BTreeSet<Nanos> = (0..100).map(|_| net.latency(0, 1)).collect();
        assert!(drawn.len() > 90 && drawn.iter().all(|time| (MS..2 * MS).contains(time)), "{drawn:?}");
    }

    #[test]
    fn latency_between_zones_follows_zone_tables() {
        let zones = Zones { count: 3, latency: vec![50 * MS], between: [((1, 2), vec![80 * MS])].into() };
        let mut net = Net::new(Conditions::default(), zones, vec![0, 1, 0, 1, 2], Seed(7).rng());
        assert!(net.latency(0, 2) < 10 * MS && net.latency(1, 3) < 10 * MS);
        assert_eq!([(0, 1), (0, 4), (4, 1), (3, 4)].map(|(a, b)| net.latency(a, b) / MS), [50, 50, 80, 80]);
    }

    #[test]
    fn loss_matches_its_rate_and_hits_only_lossy_hosts() {
        let mut everywhere = net(Conditions { loss: Ratio::percent(10), ..Conditions::default() });
        for _ in 0..10_000 {
            let _arrivals = everywhere.packet(0, 0, 1, 100);
        }
        assert!((800..1_200).contains(&everywhere.counters.lost));
        let mut around_one = net(Conditions::default());
        around_one.cut(Cut::Lossy(Ratio::percent(80)), &[2]);
        for _ in 0..1_000 {
            let _arrivals = around_one.packet(0, 0, 1, 100);
        }
        assert_eq!(around_one.counters.lost, 0);
        for _ in 0..1_000 {
            let _arrivals = around_one.packet(0, 1, 2, 100);
        }
        assert!((700..900).contains(&around_one.counters.lost));
    }

    #[test]
    fn cut_blocks_only_requested_direction() {
        let mut net = net(Conditions::default());
        net.cut(Cut::Mute, &[0]);
        assert!(net.is_cut(0, 1) && !net.is_cut(1, 0) && net.is_partitioned(1, 0));
        net.heal();
        net.cut(Cut::Deaf, &[0]);
        assert!(!net.is_cut(0, 1) && net.is_cut(1, 0));
        net.heal();
        net.cut(Cut::Partition, &[0, 1]);
        assert!(!net.is_cut(0, 1) && net.is_cut(0, 2) && net.is_cut(3, 1) && !net.is_cut(2, 3));
        net.heal_around(&[0, 1]);
        net.cut(Cut::Pairs, &[3, 1]);
        assert!(net.is_cut(1, 3) && net.is_cut(3, 1) && !net.is_cut(1, 2));
        net.heal_around(&[3]);
        assert!(!net.is_cut(1, 3) && net.is_healed);
        net.cut(Cut::HalfPairs, &[3, 1]);
        assert!(net.is_cut(3, 1) && !net.is_cut(1, 3) && net.is_partitioned(1, 3) && net.why_cut(3, 1) == "half-sever");
    }

    #[test]
    fn partitions_are_independent_of_each_other() {
        let mut net = net(Conditions::default());
        net.cut(Cut::Partition, &[0]);
        net.cut(Cut::Partition, &[1]);
        assert!(net.is_cut(0, 1) && net.is_cut(0, 2) && net.is_cut(1, 2) && !net.is_cut(2, 3));
        net.heal_around(&[0]);
        assert!(!net.is_cut(0, 2) && net.is_cut(0, 1) && !net.is_healed);
        net.cut(Cut::Partition, &[1, 2, 3]);
        assert!(
            !net.is_cut(2, 3) && net.is_cut(0, 2) && net.is_cut(1, 2),
            "a new partition must not heal an earlier one"
        );
        net.heal_around(&[1, 2, 3]);
        assert!(!net.is_cut(0, 1) && !net.is_cut(1, 2) && net.is_healed);
    }

    #[test]
    fn packets_above_bandwidth_are_queued_then_dropped() {
        let mut net = net(Conditions { latency: vec![MS], bandwidth: 10_000, ..Conditions::default() });
        assert_eq!(net.packet(0, 0, 1, 500), [Some(51 * MS), None], "500 bytes take 50 ms on this line");
        assert_eq!(net.packet(0, 0, 1, 600), [Some(111 * MS), None]);
        assert_eq!(net.packet(0, 0, 1, 500), [None, None], "110 ms are waiting already");
        assert_eq!(net.packet(0, 2, 1, 500), [Some(51 * MS), None], "another host has a line of its own");
        assert_eq!((net.counters.overflowed, net.counters.queued), (1, 1));
        assert_eq!(net.frame(0, 3, 1, 10_000), 1_001 * MS);
        assert_eq!(
            net.packet(0, 3, 1, 500),
            [Some(151 * MS), None],
            "a busy link fills the queue but does not overflow it"
        );
    }
}
