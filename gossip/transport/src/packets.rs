//! Opens the sealed packets that the socket receives, and reports rejected traffic.
//!
//! This code runs in the socket's receive path and never blocks. If the agent falls behind, packets are dropped, which
//! the datagram protocol tolerates.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{broadcast, mpsc};

use crate::beacon::Beacons;
use crate::book::Book;
use crate::dial_back::AwaitedDialBack;
use crate::event::NetEvent;
use crate::limits::{Limiter, Rate};
use crate::seal::{SealError, Sealer};
use crate::socket::PacketHandler;

/// Rate limit for `Rejected` events.
const REJECTIONS: Rate = Rate { burst: 8, every: Duration::from_secs(5) };
/// Malformed packets are cheap to send, so their events have a separate rate limit.
const GARBAGE: Rate = Rate { burst: 1, every: Duration::from_secs(10) };
/// Rate limit for `Beacon` events, each of which may cost a handshake.
const BEACONS: Rate = Rate { burst: 16, every: Duration::from_millis(250) };
/// For this long, rejecting a node that the roster does not list causes no event. A starting agent has not read its
/// roster yet, and nodes that join together may dial each other before their admissions spread. The value is an
/// estimate, far above either delay.
const UNKNOWN_GRACE: Duration = Duration::from_secs(5);
/// How long a sender's address is remembered. After that, another host may own it.
const ADDRESS_TTL: Duration = Duration::from_secs(600);
/// Maximum tracked addresses of unknown nodes. Any further ones are reported immediately.
const MAX_UNKNOWN: usize = 1_024;
/// Refusals buffered for a dial that is slow to read them.
const REFUSAL_BACKLOG: usize = 256;

/// Reports rejected traffic at a bounded rate.
#[derive(Debug)]
pub(crate) struct Reporter {
    events: mpsc::Sender<NetEvent>,
    rejections: Limiter,
    garbage: Limiter,
    unknown: UnknownSenders,
    /// Senders of packets with a wrong seal.
    wrong_seals: WrongSealSenders,
}

/// The first and last rejection time for each address of a node that the roster does not list.
#[derive(Debug, Default)]
struct UnknownSenders(Mutex<HashMap<SocketAddr, (Instant, Instant)>>);

impl UnknownSenders {
    /// Records a rejection. True if the rejections have lasted too long to be transient.
    fn record(&self, from: SocketAddr, now: Instant) -> bool {
        let mut times = self.0.lock();
        times.retain(|_, (_, last)| now.saturating_duration_since(*last) < ADDRESS_TTL);
        if times.len() >= MAX_UNKNOWN && !times.contains_key(&from) {
            return true;
        }
        let (first, last) = times.entry(from).or_insert((now, now));
        *last = now;
        now.saturating_duration_since(*first) >= UNKNOWN_GRACE
    }
}

/// When each address last sent a packet with a wrong seal.
#[derive(Debug, Default)]
struct WrongSealSenders(Mutex<HashMap<SocketAddr, Instant>>);

impl WrongSealSenders {
    /// Records a packet. True if its sender has sent none for a long time.
    fn record(&self, from: SocketAddr, now: Instant) -> bool {
        let mut times = self.0.lock();
        // Clearing the map costs one more report per sender. Expiring single entries would slow down every packet.
        if times.len() >= MAX_UNKNOWN {
            times.clear();
        }
        times.insert(from, now).is_none_or(|last| now.saturating_duration_since(last) >= ADDRESS_TTL)
    }
}

impl Reporter {
    fn new(events: mpsc::Sender<NetEvent>) -> Self {
        let now = Instant::now();
        let rejections = Limiter::new(REJECTIONS, now);
        let garbage = Limiter::new(GARBAGE, now);
        Self {
            events,
            rejections,
            garbage,
            unknown: UnknownSenders::default(),
            wrong_seals: WrongSealSenders::default(),
        }
    }

    pub(crate) fn report_rejected(&self, from: SocketAddr, why: &str) {
        self.report(&self.rejections, from, why, Instant::now());
    }

    /// Reports a node that the roster does not list, once its rejections have lasted for `UNKNOWN_GRACE`.
    pub(crate) fn report_unknown(&self, from: SocketAddr, why: &str) {
        if self.unknown.record(from, Instant::now()) {
            self.report_rejected(from, why);
        } else {
            tracing::debug!(%from, why, "rejected for now");
        }
    }

    /// Reports a wrong seal once per sender. Members keep probing a dead node until it is removed, and a reinstalled
    /// host at its address receives all these packets.
    fn report_wrong_seal(&self, from: SocketAddr, now: Instant) {
        if self.wrong_seals.record(from, now) {
            let why = "a packet was dropped: the seal is wrong; if a dead node had this address, `dunlin node rm` it";
            self.report(&self.garbage, from, why, now);
        }
    }

    fn report(&self, limiter: &Limiter, from: SocketAddr, why: &str, now: Instant) {
        tracing::debug!(%from, why, "rejected");
        let Some(held_back) = limiter.pass(now) else { return };
        let more = if held_back > 0 { format!(" (and {held_back} more since the last report)") } else { String::new() };
        // A full channel means that the agent is behind, and this event is not important.
        let _dropped = self.events.try_send(NetEvent::Rejected { from, why: format!("{why}{more}") });
    }
}

/// Counters of sealed packets.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) received: AtomicU64,
    pub(crate) refused: AtomicU64,
    pub(crate) unopened: AtomicU64,
    pub(crate) overrun: AtomicU64,
}

/// The receiver of sealed packets and ICMP refusals.
#[derive(Debug)]
pub(crate) struct Packets {
    pub(crate) sealer: Mutex<Sealer>,
    pub(crate) beacons: Beacons,
    beacon_limit: Limiter,
    pub(crate) dial_back: AwaitedDialBack,
    book: Arc<Book>,
    events: mpsc::Sender<NetEvent>,
    refusals: broadcast::Sender<SocketAddr>,
    pub(crate) reporter: Reporter,
    pub(crate) counters: Counters,
}

impl Packets {
    pub(crate) fn new(sealer: Sealer, beacons: Beacons, book: Arc<Book>, events: mpsc::Sender<NetEvent>) -> Self {
        let reporter = Reporter::new(events.clone());
        let (refusals, _) = broadcast::channel(REFUSAL_BACKLOG);
        Self {
            sealer: Mutex::new(sealer),
            beacons,
            beacon_limit: Limiter::new(BEACONS, Instant::now()),
            dial_back: AwaitedDialBack::default(),
            book,
            events,
            refusals,
            reporter,
            counters: Counters::default(),
        }
    }

    pub(crate) fn refusals(&self) -> broadcast::Receiver<SocketAddr> {
        self.refusals.subscribe()
    }

    fn emit(&self, event: NetEvent) {
        if self.events.try_send(event).is_err() {
            self.counters.overrun.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl PacketHandler for Packets {
    fn datagram(&self, from: SocketAddr, bytes: &[u8]) {
        if let Some(port) = self.beacons.decode(bytes) {
            if self.beacon_limit.pass(Instant::now()).is_some() {
                self.emit(NetEvent::Beacon { at: SocketAddr::new(from.ip(), port) });
            }
            return;
        }
        let opened = self.sealer.lock().open(bytes);
        match opened {
            Ok(opened) => {
                self.counters.received.fetch_add(1, Ordering::Relaxed);
                let is_empty = opened.bytes.is_empty();
                let is_tunnelled = self.book.fallbacks.record_received(opened.from, from, is_empty);
                if opened.newest && !is_tunnelled {
                    self.book.record_packet(opened.from, from);
                }
                if !is_empty {
                    self.emit(NetEvent::Packet { from: opened.from, bytes: opened.bytes });
                }
            }
            Err(SealError::UnknownPeer) if self.dial_back.receive(bytes) => {}
            Err(why) => {
                self.counters.unopened.fetch_add(1, Ordering::Relaxed);
                match why {
                    SealError::Garbage => {
                        let why = format!("a packet was dropped: {why}");
                        self.reporter.report(&self.reporter.garbage, from, &why, Instant::now());
                    }
                    SealError::Forged => self.reporter.report_wrong_seal(from, Instant::now()),
                    // These all occur in a healthy cluster: a roster record in transit, a restart, a duplicated packet.
                    SealError::UnknownPeer
                    | SealError::OldGeneration
                    | SealError::Replayed
                    | SealError::WeakKey
                    | SealError::TooLarge => tracing::trace!(%from, %why, "packet dropped"),
                }
            }
        }
    }

    fn refused(&self, to: SocketAddr) {
        self.counters.refused.fetch_add(1, Ordering::Relaxed);
        // The send fails if no dial is waiting, which is fine.
        let _nobody = self.refusals.send(to);
        for node in self.book.fallbacks.attribute_refusal(to, self.book.record_refusal(to)) {
            self.emit(NetEvent::Refused { node });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_node_is_reported_only_after_the_grace_period() {
        let unknown = UnknownSenders::default();
        let start = Instant::now();
        let [a, b] = [1, 2].map(|last| SocketAddr::from(([192, 0, 2, last], 7400)));
        assert!(!unknown.record(a, start) && !unknown.record(a, start + UNKNOWN_GRACE / 2));
        assert!(
            unknown.record(a, start + UNKNOWN_GRACE) && unknown.record(a, start + UNKNOWN_GRACE * 2),
            "it persists"
        );
        assert!(!unknown.record(b, start + UNKNOWN_GRACE), "another address");
        assert!(!unknown.record(a, start + UNKNOWN_GRACE * 2 + ADDRESS_TTL), "the address may have a new owner");
    }

    #[test]
    fn unknown_node_is_reported_at_once_when_the_table_is_full() {
        let unknown = UnknownSenders::default();
        let now = Instant::now();
        let stranger = |port: usize| SocketAddr::from(([192, 0, 2, 1], u16::try_from(port).unwrap()));
        assert!((0..MAX_UNKNOWN).all(|port| !unknown.record(stranger(port), now)));
        assert!(unknown.record(stranger(MAX_UNKNOWN), now));
    }

    #[test]
    fn wrong_seals_of_one_sender_are_reported_again_only_after_a_long_silence() {
        let (events, mut reported) = mpsc::channel(64);
        let reporter = Reporter::new(events);
        let from = SocketAddr::from(([192, 0, 2, 1], 7400));
        let mut now = Instant::now();
        for _ in 0..50 {
            now += 2 * GARBAGE.every;
            reporter.report_wrong_seal(from, now);
        }
        assert_eq!(reported.len(), 1);
        reported.try_recv().unwrap();
        reporter.report_wrong_seal(from, now + ADDRESS_TTL);
        assert_eq!(reported.len(), 1);
    }
}
