//! A network in user space, for kernels without `netem`. It reads packets from the hosts' TUN devices, delays each by a
//! time drawn from the scenario's latency table, and delivers it to its destination.
//!
//! As in the simulator, membership packets may overtake each other, while QUIC packets between a pair of hosts keep
//! their order. Packet loss is left to iptables. Packets to and from the observer (the test process) are never delayed.
//! A single thread does all the work, so thread scheduling cannot reorder packets.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use dunlin_gossip::rng::{Rng, Seed};
use dunlin_sim::Conditions;
use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::time::TimeSpec;
use parking_lot::Mutex;

/// The longest time that the relay takes to notice a stop request or new conditions.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The buffer size for one packet. It exceeds the usual MTU.
const MTU: usize = 2_048;
/// The observer's last octet.
pub(super) const OBSERVER: u8 = 254;

/// Counters that prove that the relay's faults took effect.
#[derive(Clone, Copy, Debug, Default)]
pub struct RelayCounters {
    /// Packets between hosts.
    pub packets: u64,
    /// The total delay that the conditions called for.
    pub held: Duration,
    /// The total delay beyond that, which this machine added.
    pub late: Duration,
    /// Packets that were delivered twice.
    pub doubled: u64,
    /// Packets that got an extra delay so that others overtake them.
    pub held_back: u64,
    /// Packets that were dropped by a partition.
    pub cut: u64,
    /// Packets for an unknown destination.
    pub stray: u64,
}

impl RelayCounters {
    /// The mean delay that this machine added to a packet.
    #[must_use]
    pub fn mean_late(&self) -> Duration {
        self.late.checked_div(u32::try_from(self.packets).unwrap_or(u32::MAX)).unwrap_or_default()
    }

    /// The mean delay that the conditions called for.
    #[must_use]
    pub fn mean_held(&self) -> Duration {
        self.held.checked_div(u32::try_from(self.packets).unwrap_or(u32::MAX)).unwrap_or_default()
    }
}

#[derive(Debug)]
struct Shared {
    stop: AtomicBool,
    conditions: Mutex<Conditions>,
    /// The blocked directions, as (sender, receiver).
    cut: Mutex<BTreeSet<(u8, u8)>>,
    counters: Mutex<RelayCounters>,
}

/// The relay of one network. Dropping it stops the thread.
#[derive(Debug)]
pub(super) struct Relay {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Relay {
    /// Starts relaying between devices. Each is keyed by the last octet of its host's address.
    pub(super) fn start(devices: BTreeMap<u8, File>, conditions: Conditions, seed: u64) -> Self {
        let shared = Arc::new(Shared {
            stop: AtomicBool::new(false),
            conditions: Mutex::new(conditions),
            cut: Mutex::default(),
            counters: Mutex::default(),
        });
        let switch = Switch {
            shared: Arc::clone(&shared),
            devices: devices.into_iter().collect(),
            rng: Seed(seed).split("relay").rng(),
            due: BinaryHeap::new(),
            waiting: BTreeMap::new(),
            sequence: 0,
            last: BTreeMap::new(),
            counters: RelayCounters::default(),
        };
        let thread = std::thread::Builder::new().name("relay".to_owned()).spawn(move || switch.run());
        Self { shared, thread: Some(thread.expect("a thread")) }
    }

    /// Changes the conditions for future packets.
    pub(super) fn set(&self, conditions: Conditions) {
        *self.shared.conditions.lock() = conditions;
    }

    /// Blocks the given (sender, receiver) directions.
    pub(super) fn cut(&self, ways: impl Iterator<Item = (u8, u8)>) {
        self.shared.cut.lock().extend(ways);
    }

    /// Unblocks all directions to and from a host.
    pub(super) fn heal_around(&self, host: u8) {
        self.shared.cut.lock().retain(|(from, to)| *from != host && *to != host);
    }

    /// The counters as of the relay's last loop iteration.
    pub(super) fn counters(&self) -> RelayCounters {
        *self.shared.counters.lock()
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _panicked = thread.join();
        }
    }
}

/// A packet in flight.
struct InFlight {
    to: usize,
    bytes: Vec<u8>,
    /// True if its lateness is counted: it goes from host to host and is no duplicate.
    counted: bool,
}

/// The state of the relay's thread.
struct Switch {
    shared: Arc<Shared>,
    devices: Vec<(u8, File)>,
    rng: Rng,
    due: BinaryHeap<Reverse<(Instant, u64)>>,
    waiting: BTreeMap<u64, InFlight>,
    sequence: u64,
    /// The delivery time of the last QUIC packet for each pair of hosts. Later packets must not overtake it.
    last: BTreeMap<(u8, u8), Instant>,
    counters: RelayCounters,
}

impl Switch {
    fn run(mut self) {
        while !self.shared.stop.load(Ordering::Relaxed) {
            let readable = self.wait();
            let conditions = self.shared.conditions.lock().clone();
            for index in readable {
                self.read(index, &conditions);
            }
            self.deliver();
            *self.shared.counters.lock() = self.counters;
        }
    }

    /// Sleeps until a packet arrives or is due. Returns the indexes of the readable devices.
    fn wait(&self) -> Vec<usize> {
        let next = self.due.peek().map(|Reverse((at, _))| at.saturating_duration_since(Instant::now()));
        let pause = next.unwrap_or(POLL_INTERVAL).min(POLL_INTERVAL);
        let mut polled: Vec<PollFd<'_>> =
            self.devices.iter().map(|(_, file)| PollFd::new(file.as_fd(), PollFlags::POLLIN)).collect();
        if ppoll(&mut polled, Some(TimeSpec::from_duration(pause)), None).is_err() {
            return Vec::new();
        }
        let has_some = |(index, fd): (usize, &PollFd<'_>)| fd.any().unwrap_or(false).then_some(index);
        polled.iter().enumerate().filter_map(has_some).collect()
    }

    fn read(&mut self, index: usize, conditions: &Conditions) {
        let mut buffer = [0; MTU];
        while let Some((from, file)) = self.devices.get_mut(index) {
            let from = *from;
            let Ok(length) = file.read(&mut buffer) else { return };
            let bytes = buffer.get(..length).unwrap_or_default();
            self.route(from, bytes, conditions);
        }
    }

    /// Schedules the delivery of a packet that a host sent, or drops it.
    fn route(&mut self, from: u8, bytes: &[u8], conditions: &Conditions) {
        let Some(to) = destination(bytes) else { return };
        let Some(index) = self.devices.iter().position(|(octet, _)| *octet == to) else {
            self.counters.stray += 1;
            return;
        };
        if self.shared.cut.lock().contains(&(from, to)) {
            self.counters.cut += 1;
            return;
        }
        let now = Instant::now();
        if from == OBSERVER || to == OBSERVER {
            return self.hold(now, InFlight { to: index, bytes: bytes.to_vec(), counted: false });
        }
        let mut after = latency(conditions, &mut self.rng);
        if self.rng.chance(conditions.reorder) {
            self.counters.held_back += 1;
            after += self.rng.below(10 * after);
        }
        let mut at = now + Duration::from_nanos(after);
        if is_quic(bytes) {
            let last = self.last.entry((from, to)).or_insert(at);
            at = at.max(*last);
            *last = at;
        }
        self.counters.packets += 1;
        self.counters.held += at - now;
        self.hold(at, InFlight { to: index, bytes: bytes.to_vec(), counted: true });
        if self.rng.chance(conditions.duplicate) {
            self.counters.doubled += 1;
            let again = now + Duration::from_nanos(latency(conditions, &mut self.rng));
            self.hold(again, InFlight { to: index, bytes: bytes.to_vec(), counted: false });
        }
    }

    fn hold(&mut self, at: Instant, held: InFlight) {
        self.sequence += 1;
        self.due.push(Reverse((at, self.sequence)));
        self.waiting.insert(self.sequence, held);
    }

    fn deliver(&mut self) {
        while let Some(Reverse((at, number))) = self.due.peek().copied() {
            let now = Instant::now();
            if at > now {
                return;
            }
            self.due.pop();
            let Some(held) = self.waiting.remove(&number) else { continue };
            if held.counted {
                self.counters.late += now - at;
            }
            if let Some((_, file)) = self.devices.get_mut(held.to) {
                // A full queue loses the packet, as a network does.
                let _lost = file.write(&held.bytes);
            }
        }
    }
}

/// Draws a latency from the table in the same way as the simulator.
fn latency(conditions: &Conditions, rng: &mut Rng) -> u64 {
    let jitter = if conditions.jitter > 0 { rng.below(conditions.jitter) } else { 0 };
    let table = &conditions.latency;
    let Some(steps) = table.len().checked_sub(1).filter(|steps| *steps > 0) else {
        return table.first().copied().unwrap_or(0) + jitter;
    };
    let draw = rng.below(steps as u64 * 1024);
    let index = usize::try_from(draw / 1024).unwrap_or(0);
    let low = table[index];
    let high = table[index + 1];
    low + (high - low) * (draw % 1024) / 1024 + jitter
}

/// The last octet of an IPv4 packet's destination.
fn destination(packet: &[u8]) -> Option<u8> {
    (packet.first()? >> 4 == 4).then(|| packet.get(19).copied()).flatten()
}

/// True for a QUIC packet. Sealed packets differ in that the two highest bits of their first byte are clear.
fn is_quic(packet: &[u8]) -> bool {
    let payload = usize::from(packet.first().copied().unwrap_or(0) & 0xf) * 4 + 8;
    packet.get(9) == Some(&17) && packet.get(payload).is_some_and(|first| first & 0xc0 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_stays_in_the_table() {
        let conditions = Conditions { latency: vec![1_000, 2_000, 8_000], jitter: 500, ..Conditions::default() };
        let mut rng = Seed(1).rng();
        let drawn: Vec<u64> = (0..1_000).map(|_| latency(&conditions, &mut rng)).collect();
        assert!(drawn.iter().all(|d| (1_000..8_500).contains(d)));
        assert!(drawn.iter().any(|d| *d > 5_000) && drawn.iter().any(|d| *d < 2_000));
    }

    #[test]
    fn is_quic_accepts_only_unsealed_udp() {
        let mut packet = vec![0; 40];
        packet[0] = 0x45;
        packet[9] = 17;
        packet[19] = 7;
        packet[28] = 0x40;
        assert!(is_quic(&packet) && destination(&packet) == Some(7));
        packet[28] = 0x11;
        assert!(!is_quic(&packet));
        packet[0] = 0x60;
        assert_eq!(destination(&packet), None);
    }
}
