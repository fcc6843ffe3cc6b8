//! The network: who reaches whom, how late, and what gets lost on the way.
//!
//! Packets are lost, doubled and overtaken; links are ordered and reliable, so that loss makes them late instead. Divergences
//! from reality: unless a recording says how far each pair is apart, pairs of hosts share tables of latencies; and a one-way
//! cut ends a link at both ends after the idle time-out, where QUIC's receiving end would linger for another one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use dunlin_gossip::contract::Frame;
use dunlin_gossip::rng::{Ratio, Rng};

use crate::scenario::latency::preset;
use crate::scenario::{Cut, Matrix, Zones};
use crate::world::queue::{MS, Nanos, SECOND};

/// A link dies after so long without a packet from the other end; also the patience of a dial.
pub(crate) const IDLE_TIMEOUT: Nanos = 10 * SECOND;
/// Credit goes back in portions of this size, as QUIC's flow control does; far below the credit that a link begins with.
pub(crate) const CREDIT_PORTION: u64 = 64 * 1024;
/// The first retransmission of a handshake packet (QUIC's initial probe time-out, RFC 9002 section 6.2.2).
const HANDSHAKE_RETRY: Nanos = 999 * MS;
/// So long is the queue of an ordinary router.
const BACKLOG: Nanos = 100 * MS;

/// How packets fare.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Conditions {
    /// One-way latencies at evenly spaced quantiles, in nanoseconds, ascending; in between it is interpolated.
    pub latency: Vec<u64>,
    /// One-way latencies of each pair of hosts instead.
    pub pairs: Option<Arc<Matrix>>,
    /// Up to so much is added, evenly, in nanoseconds.
    pub jitter: u64,
    /// Packets that never arrive.
    pub loss: Ratio,
    /// Packets that arrive twice.
    pub duplicate: Ratio,
    /// Packets that are held back by up to ten latencies, so that later ones overtake them.
    pub reorder: Ratio,
    /// Bytes that a host can send in a second; 0 for no bound.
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

/// Numbers a host.
pub(crate) type HostNo = u32;

/// One link between two agents; both know it by the same number.
#[derive(Debug)]
pub(crate) struct Link {
    /// The dialler, then the dialled.
    pub(crate) ends: [HostNo; 2],
    /// Whether the agent at that end still has it.
    pub(crate) open: [bool; 2],
    /// When the last frame towards that end arrives: later ones must not overtake it.
    pub(crate) last: [Nanos; 2],
    /// Bytes that this end has taken off and not yet said so.
    pub(crate) taken: [u64; 2],
    /// Frames that wait behind a cut, towards that end.
    pub(crate) held: [VecDeque<Frame>; 2],
    /// Whether its ends are cut off from each other.
    pub(crate) parted: bool,
    /// Changes whenever a cut begins or ends, which voids an idle time-out set before.
    pub(crate) cut: u32,
}

impl Link {
    /// Which end a host is.
    pub(crate) fn end_of(&self, host: HostNo) -> usize {
        usize::from(self.ends[0] != host)
    }
}

/// All links. Their numbers count up, so that each has its place: it is looked for several times a frame.
#[derive(Debug)]
pub(crate) struct Links {
    /// By number, from 1 on; none where both ends have lost it.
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
        place.into_iter().for_each(|link| *link = None);
    }

    /// The numbers of those that are there, in order.
    pub(crate) fn numbers(&self) -> impl Iterator<Item = u64> {
        (0..).zip(&self.all).filter(|(_, link)| link.is_some()).map(|(number, _)| number)
    }
}

/// What the network has done, to prove that its faults bite.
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

/// What is wrong around one host.
#[derive(Clone, Copy, Debug, Default)]
struct Around {
    /// On which side of partitions it is: 0 is that of whom none has named.
    side: u32,
    /// Nothing gets out.
    mute: bool,
    /// Nothing gets in.
    deaf: bool,
    /// Whoever sends there is refused.
    walled: bool,
    /// So much of what comes and goes is lost.
    loss: Ratio,
}

/// A host's line out.
#[derive(Clone, Copy, Debug, Default)]
struct Line {
    /// When all that was sent so far has left.
    free_at: Nanos,
    /// When its packets would have, had no link sent anything.
    packets_at: Nanos,
}

/// The network.
#[derive(Debug)]
pub(crate) struct Net {
    pub(crate) conditions: Conditions,
    rng: Rng,
    around: Vec<Around>,
    /// From whom nothing gets to whom, though both are well; both ways round where a pair lost each other.
    severed: BTreeSet<(HostNo, HostNo)>,
    /// True if nothing is wrong around anybody.
    whole: bool,
    /// Who is well connected, as far as that was asked since the last cut or healing.
    connected: Vec<Option<bool>>,
    /// The zone of each host, and how far zones lie apart.
    zone_of: Vec<u32>,
    zones: Zones,
    /// When each host has sent off what it wants to send.
    lines: Vec<Line>,
    pub(crate) links: Links,
    pub(crate) counters: NetCounters,
    /// Which cuts have kept packets back, by the word that scenario files use.
    pub(crate) bites: BTreeMap<&'static str, u64>,
}

impl Net {
    pub(crate) fn new(conditions: Conditions, zones: Zones, zone_of: Vec<u32>, rng: Rng) -> Self {
        let hosts = zone_of.len();
        Self {
            conditions,
            rng,
            around: vec![Around::default(); hosts],
            severed: BTreeSet::new(),
            whole: true,
            connected: vec![None; hosts],
            zone_of,
            zones,
            lines: vec![Line::default(); hosts],
            links: Links { all: vec![None] },
            counters: NetCounters::default(),
            bites: BTreeMap::new(),
        }
    }

    fn about(&self, host: HostNo) -> Around {
        self.around.get(host as usize).copied().unwrap_or_default()
    }

    /// True if nothing gets from one to the other.
    pub(crate) fn is_cut(&self, from: HostNo, to: HostNo) -> bool {
        if self.whole {
            return false;
        }
        let (sender, receiver) = (self.about(from), self.about(to));
        sender.side != receiver.side
            || sender.mute
            || receiver.deaf
            || receiver.walled
            || self.severed.contains(&(from, to))
    }

    fn why_cut(&self, from: HostNo, to: HostNo) -> &'static str {
        let (sender, receiver) = (self.about(from), self.about(to));
        match () {
            () if sender.side != receiver.side => "partition",
            () if receiver.walled => "refuse",
            () if sender.mute && sender.deaf || receiver.mute && receiver.deaf => "clog",
            () if sender.mute => "mute",
            () if receiver.deaf => "deafen",
            () if !self.severed.contains(&(to, from)) => "half-sever",
            () => "sever",
        }
    }

    fn bite(&mut self, word: &'static str) {
        *self.bites.entry(word).or_default() += 1;
    }

    /// True if either way is cut.
    pub(crate) fn is_parted(&self, a: HostNo, b: HostNo) -> bool {
        self.is_cut(a, b) || self.is_cut(b, a)
    }

    /// True if at least half of the others reach it and are reached by it, and not most of what comes and goes is lost.
    pub(crate) fn is_connected(&mut self, host: HostNo) -> bool {
        if self.whole {
            return true;
        }
        if let Some(known) = self.connected.get(host as usize).copied().flatten() {
            return known;
        }
        let others = || (0..).zip(&self.around).map(|(other, _)| other).filter(|other| *other != host);
        let reached = others().filter(|other| !self.is_parted(host, *other)).count();
        let loss = self.about(host).loss;
        let is_connected = reached * 2 >= others().count() && (loss.num == 0 || loss.num * 2 < loss.den);
        if let Some(slot) = self.connected.get_mut(host as usize) {
            *slot = Some(is_connected);
        }
        is_connected
    }

    /// True if a firewall answers for that host, and the answer gets through.
    pub(crate) fn is_walled(&mut self, from: HostNo, to: HostNo) -> bool {
        if self.whole {
            return false;
        }
        let (sender, receiver) = (self.about(from), self.about(to));
        let refuses = receiver.walled && sender.side == receiver.side && !sender.mute;
        if refuses {
            self.bite("refuse");
        }
        refuses
    }

    /// True if what goes between two hosts is lost more often than elsewhere.
    pub(crate) fn is_lossy(&self, a: HostNo, b: HostNo) -> bool {
        !self.whole && (self.about(a).loss.num > 0 || self.about(b).loss.num > 0)
    }

    fn sever(&mut self, pairs: &[HostNo], both_ways: bool) {
        for pair in pairs.chunks_exact(2) {
            self.severed.insert((pair[0], pair[1]));
            if both_ways {
                self.severed.insert((pair[1], pair[0]));
            }
        }
        self.whole &= pairs.is_empty();
    }

    /// These are an island from now on. A cut mends nothing: those whom an earlier one keeps apart stay so.
    fn set_apart(&mut self, hosts: &[HostNo]) {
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

    /// Makes it worse for some hosts. A cut that takes turns is made of cloggings by whoever keeps the time.
    pub(crate) fn cut(&mut self, how: Cut, hosts: &[HostNo]) {
        self.connected.fill(None);
        if matches!(how, Cut::Pairs | Cut::HalfPairs) {
            return self.sever(hosts, how == Cut::Pairs);
        }
        if how == Cut::Apart {
            self.set_apart(hosts);
        }
        for host in hosts {
            let Some(around) = self.around.get_mut(*host as usize) else { continue };
            match how {
                Cut::Mute => around.mute = true,
                Cut::Deaf => around.deaf = true,
                Cut::Clog | Cut::FlipFlop { .. } | Cut::Swizzle { .. } => (around.mute, around.deaf) = (true, true),
                Cut::Apart | Cut::Pairs | Cut::HalfPairs => {}
                Cut::Refuse => around.walled = true,
                Cut::Lossy(loss) => around.loss = loss,
            }
        }
        self.whole &= hosts.is_empty();
    }

    /// Everyone reaches everyone.
    pub(crate) fn heal(&mut self) {
        self.connected.fill(None);
        self.around.fill(Around::default());
        self.severed.clear();
        self.whole = true;
    }

    /// What was wrong around these hosts is over.
    pub(crate) fn heal_around(&mut self, hosts: &[HostNo]) {
        self.connected.fill(None);
        for host in hosts {
            if let Some(around) = self.around.get_mut(*host as usize) {
                *around = Around::default();
            }
        }
        self.severed.retain(|(a, b)| !hosts.contains(a) && !hosts.contains(b));
        let nothing = |around: &Around| {
            around.side == 0 && !around.mute && !around.deaf && !around.walled && around.loss.num == 0
        };
        self.whole = self.severed.is_empty() && self.around.iter().all(nothing);
    }

    /// In which zone a host stands.
    pub(crate) fn zone_of(&self, host: HostNo) -> u32 {
        self.zone_of.get(host as usize).copied().unwrap_or(0)
    }

    /// How long a packet takes between two hosts.
    pub(crate) fn latency(&mut self, a: HostNo, b: HostNo) -> Nanos {
        let (from, to) = (self.zone_of(a), self.zone_of(b));
        let of_zones = self.zones.table(from, to);
        let table = of_zones.unwrap_or(&self.conditions.latency);
        let pairs = self.conditions.pairs.as_ref().filter(|_| of_zones.is_none());
        let of_pair = pairs.and_then(|pairs| pairs.one_way(a, b));
        if let Some(time) = of_pair {
            return time + self.jitter();
        }
        let Some(steps) = table.len().checked_sub(1).filter(|steps| *steps > 0) else {
            return table.first().copied().unwrap_or(MS) + self.jitter();
        };
        // One draw serves for the place in the table and for the place between two entries.
        let draw = self.rng.below(steps as u64 * 1024);
        let index = usize::try_from(draw / 1024).unwrap_or(0);
        let (low, high) = (table[index], table[index + 1]);
        low + (high - low) * (draw % 1024) / 1024 + self.jitter()
    }

    fn jitter(&mut self) -> Nanos {
        if self.conditions.jitter > 0 { self.rng.below(self.conditions.jitter) } else { 0 }
    }

    /// How long a link's bytes wait for all those before them to leave the host.
    pub(crate) fn frame_waits(&mut self, now: Nanos, from: HostNo, bytes: u64) -> Nanos {
        let rate = self.conditions.bandwidth;
        let Some(line) = self.lines.get_mut(from as usize).filter(|_| rate > 0) else { return 0 };
        let begin = line.free_at.max(now);
        line.free_at = begin + bytes.saturating_mul(SECOND) / rate;
        self.counters.queued += u64::from(begin > now);
        line.free_at - now
    }

    /// How long a packet waits; none if it is dropped. What links have still to send waits at their sender, whose congestion
    /// control (RFC 9002 section 7) keeps the router's queue full and no fuller; packets have none, and overflow it.
    fn packet_waits(&mut self, now: Nanos, from: HostNo, bytes: u64) -> Option<Nanos> {
        let rate = self.conditions.bandwidth;
        let Some(line) = self.lines.get_mut(from as usize).filter(|_| rate > 0) else { return Some(0) };
        let before = line.packets_at.saturating_sub(now);
        if before > BACKLOG {
            self.counters.overflowed += 1;
            return None;
        }
        let (behind, takes) = (line.free_at.saturating_sub(now), bytes.saturating_mul(SECOND) / rate);
        self.counters.queued += u64::from(behind > 0);
        (line.packets_at, line.free_at) = (now + before + takes, now + behind + takes);
        Some(behind.min(BACKLOG).max(before) + takes)
    }

    /// What becomes of a packet: after which times copies of it arrive.
    pub(crate) fn packet(&mut self, now: Nanos, from: HostNo, to: HostNo, bytes: u64) -> [Option<Nanos>; 2] {
        self.counters.packets += 1;
        let Some(wait) = self.packet_waits(now, from, bytes) else { return [None, None] };
        if self.is_cut(from, to) {
            self.bite(self.why_cut(from, to));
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
        let losses = [self.about(from).loss, self.about(to).loss];
        let is_lost = losses.into_iter().any(|loss| self.rng_chance(loss));
        if is_lost {
            self.bite("lossy");
        }
        is_lost
    }

    fn rng_chance(&mut self, ratio: Ratio) -> bool {
        ratio.num > 0 && self.rng.chance(ratio)
    }

    /// How long a frame takes: a latency, and for each loss a time-out that doubles.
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

    /// How long a dial takes: two round trips with the handshake's own, slower, retries; none if patience ends first.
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

    /// A link stands.
    pub(crate) fn join(&mut self, ends: [HostNo; 2], now: Nanos) -> u64 {
        let held = [VecDeque::new(), VecDeque::new()];
        let link = Link { ends, open: [true, true], last: [now, now], taken: [0, 0], held, parted: false, cut: 0 };
        self.links.all.push(Some(Box::new(link)));
        self.links.all.len() as u64 - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_gossip::rng::Seed;

    fn net(conditions: Conditions) -> Net {
        Net::new(conditions, Zones::default(), vec![0; 4], Seed(7).rng())
    }

    #[test]
    fn latency_stays_in_the_table() {
        let mut net = net(Conditions::default());
        let table = net.conditions.latency.clone();
        for _ in 0..10_000 {
            let drawn = net.latency(0, 1);
            assert!(drawn >= table[0] && drawn <= table[table.len() - 1]);
        }
    }

    #[test]
    fn jitter_is_added_to_a_single_latency_too() {
        let mut net = net(Conditions { latency: vec![MS], jitter: MS, ..Conditions::default() });
        let drawn: BTreeSet<Nanos> = (0..100).map(|_| net.latency(0, 1)).collect();
        assert!(drawn.len() > 90 && drawn.iter().all(|time| (MS..2 * MS).contains(time)), "{drawn:?}");
    }

    #[test]
    fn zones_lie_apart() {
        let zones = Zones { count: 3, latency: vec![50 * MS], between: [((1, 2), vec![80 * MS])].into() };
        let mut net = Net::new(Conditions::default(), zones, vec![0, 1, 0, 1, 2], Seed(7).rng());
        assert!(net.latency(0, 2) < 10 * MS && net.latency(1, 3) < 10 * MS);
        assert_eq!([(0, 1), (0, 4), (4, 1), (3, 4)].map(|(a, b)| net.latency(a, b) / MS), [50, 50, 80, 80]);
    }

    #[test]
    fn loss_bites_in_proportion_and_where_it_is() {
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
    fn a_cut_has_the_direction_that_was_asked_for() {
        let mut net = net(Conditions::default());
        net.cut(Cut::Mute, &[0]);
        assert!(net.is_cut(0, 1) && !net.is_cut(1, 0) && net.is_parted(1, 0));
        net.heal();
        net.cut(Cut::Deaf, &[0]);
        assert!(!net.is_cut(0, 1) && net.is_cut(1, 0));
        net.heal();
        net.cut(Cut::Apart, &[0, 1]);
        assert!(!net.is_cut(0, 1) && net.is_cut(0, 2) && net.is_cut(3, 1) && !net.is_cut(2, 3));
        net.heal_around(&[0, 1]);
        net.cut(Cut::Pairs, &[3, 1]);
        assert!(net.is_cut(1, 3) && net.is_cut(3, 1) && !net.is_cut(1, 2));
        net.heal_around(&[3]);
        assert!(!net.is_cut(1, 3) && net.whole);
        net.cut(Cut::HalfPairs, &[3, 1]);
        assert!(net.is_cut(3, 1) && !net.is_cut(1, 3) && net.is_parted(1, 3) && net.why_cut(3, 1) == "half-sever");
    }

    #[test]
    fn each_partition_is_an_island_of_its_own() {
        let mut net = net(Conditions::default());
        net.cut(Cut::Apart, &[0]);
        net.cut(Cut::Apart, &[1]);
        assert!(net.is_cut(0, 1) && net.is_cut(0, 2) && net.is_cut(1, 2) && !net.is_cut(2, 3));
        net.heal_around(&[0]);
        assert!(!net.is_cut(0, 2) && net.is_cut(0, 1) && !net.whole);
        net.cut(Cut::Apart, &[1, 2, 3]);
        assert!(!net.is_cut(2, 3) && net.is_cut(0, 2) && net.is_cut(1, 2), "a cut mends no other");
        net.heal_around(&[1, 2, 3]);
        assert!(!net.is_cut(0, 1) && !net.is_cut(1, 2) && net.whole);
    }

    #[test]
    fn what_is_sent_faster_than_the_line_takes_it_waits_and_then_is_dropped() {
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
            "a link that sends much fills the queue, and no more"
        );
    }
}
