//! The packet plane: opens what the socket takes out of the stream, and says who was turned away.
//!
//! Everything here runs inside the socket's receive path: it never blocks. When the agent does not keep up, packets are lost,
//! which is what a datagram may be.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::{broadcast, mpsc};

use crate::book::Book;
use crate::event::NetEvent;
use crate::gate::{Limiter, Rate};
use crate::seal::{SealError, Sealer};
use crate::socket::Plane;

/// How often somebody turned away is worth an event.
const REJECTIONS: Rate = Rate { burst: 8, every: Duration::from_secs(5) };
/// Garbage is cheap to send, so it is reported on an allowance of its own.
const GARBAGE: Rate = Rate { burst: 1, every: Duration::from_secs(10) };
/// How long a member may be turned away as somebody whom the roster does not know. An agent that starts has yet to read
/// its roster, and of hosts that join together one may dial another before that has heard of it. A guess: far more than
/// either takes.
const STRANGE: Duration = Duration::from_secs(5);
/// After so long somebody else may have an address.
const FORGOTTEN: Duration = Duration::from_secs(600);
/// Addresses remembered of those whom the roster does not know; any more are told of at once.
const MAX_UNKNOWN: usize = 1_024;
/// Refusals that a slow dial may be behind.
const REFUSAL_BACKLOG: usize = 256;

/// Reports who was turned away, at a bounded rate.
#[derive(Debug)]
pub(crate) struct Reporter {
    events: mpsc::Sender<NetEvent>,
    rejections: Limiter,
    garbage: Limiter,
    unknown: Unknown,
    /// Senders of packets with a wrong seal.
    missealed: Missealed,
}

/// When those whom the roster does not know were turned away first and last.
#[derive(Debug, Default)]
struct Unknown(Mutex<HashMap<SocketAddr, (Instant, Instant)>>);

impl Unknown {
    /// Once more. True if that has gone on for too long to pass by itself.
    fn again(&self, from: SocketAddr, now: Instant) -> bool {
        let mut times = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        times.retain(|_, (_, last)| now.saturating_duration_since(*last) < FORGOTTEN);
        if times.len() >= MAX_UNKNOWN && !times.contains_key(&from) {
            return true;
        }
        let (first, last) = times.entry(from).or_insert((now, now));
        *last = now;
        now.saturating_duration_since(*first) >= STRANGE
    }
}

/// When each address last sent a packet with a wrong seal.
#[derive(Debug, Default)]
struct Missealed(Mutex<HashMap<SocketAddr, Instant>>);

impl Missealed {
    /// Records a packet. True if its sender has sent none for a long time.
    fn record(&self, from: SocketAddr, now: Instant) -> bool {
        let mut times = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Starting over costs one more report per sender. Searching for old entries would cost time for each packet.
        if times.len() >= MAX_UNKNOWN {
            times.clear();
        }
        times.insert(from, now).is_none_or(|last| now.saturating_duration_since(last) >= FORGOTTEN)
    }
}

impl Reporter {
    fn new(events: mpsc::Sender<NetEvent>) -> Self {
        let now = Instant::now();
        let (rejections, garbage) = (Limiter::new(REJECTIONS, now), Limiter::new(GARBAGE, now));
        Self { events, rejections, garbage, unknown: Unknown::default(), missealed: Missealed::default() }
    }

    pub(crate) fn rejected(&self, from: SocketAddr, why: &str) {
        self.report(&self.rejections, from, why, Instant::now());
    }

    /// The same of somebody whom the roster does not know (yet): once that has gone on for a while.
    pub(crate) fn unknown(&self, from: SocketAddr, why: &str) {
        if self.unknown.again(from, Instant::now()) {
            self.rejected(from, why);
        } else {
            tracing::debug!(%from, why, "rejected for now");
        }
    }

    /// Reports a wrong seal once per sender. Members keep probing a dead node until it is removed, and a reinstalled
    /// host at its address receives all these packets.
    fn report_wrong_seal(&self, from: SocketAddr, now: Instant) {
        if self.missealed.record(from, now) {
            let why = "a packet was dropped: the seal is wrong; if a dead node had this address, `dunlin node rm` it";
            self.report(&self.garbage, from, why, now);
        }
    }

    fn report(&self, limiter: &Limiter, from: SocketAddr, why: &str, now: Instant) {
        tracing::debug!(%from, why, "rejected");
        let Some(held_back) = limiter.pass(now) else { return };
        let more = if held_back > 0 { format!(" (and {held_back} more since the last report)") } else { String::new() };
        // A full channel means that the agent is behind; this is the least of its worries.
        let _dropped = self.events.try_send(NetEvent::Rejected { from, why: format!("{why}{more}") });
    }
}

/// Counters of the packet plane.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) received: AtomicU64,
    pub(crate) refused: AtomicU64,
    pub(crate) unopened: AtomicU64,
    pub(crate) overrun: AtomicU64,
}

/// The packet plane.
#[derive(Debug)]
pub(crate) struct Packets {
    sealer: Mutex<Sealer>,
    book: Arc<Book>,
    events: mpsc::Sender<NetEvent>,
    refusals: broadcast::Sender<SocketAddr>,
    pub(crate) reporter: Reporter,
    pub(crate) counters: Counters,
}

impl Packets {
    pub(crate) fn new(sealer: Sealer, book: Arc<Book>, events: mpsc::Sender<NetEvent>) -> Self {
        let reporter = Reporter::new(events.clone());
        let (refusals, _) = broadcast::channel(REFUSAL_BACKLOG);
        Self { sealer: Mutex::new(sealer), book, events, refusals, reporter, counters: Counters::default() }
    }

    pub(crate) fn sealer(&self) -> MutexGuard<'_, Sealer> {
        self.sealer.lock().unwrap_or_else(PoisonError::into_inner)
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

impl Plane for Packets {
    fn datagram(&self, from: SocketAddr, bytes: &[u8]) {
        let opened = self.sealer().open(bytes);
        match opened {
            Ok(opened) => {
                self.counters.received.fetch_add(1, Ordering::Relaxed);
                if opened.newest {
                    self.book.heard(opened.from, from);
                }
                self.emit(NetEvent::Packet { from: opened.from, bytes: opened.bytes });
            }
            Err(why) => {
                self.counters.unopened.fetch_add(1, Ordering::Relaxed);
                match why {
                    SealError::Garbage => {
                        let why = format!("a packet was dropped: {why}");
                        self.reporter.report(&self.reporter.garbage, from, &why, Instant::now());
                    }
                    SealError::Forged => self.reporter.report_wrong_seal(from, Instant::now()),
                    // All of these happen in a healthy cluster: a record still on its way, a restart, a duplicate.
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
        // No dial is waiting: nothing to tell.
        let _nobody = self.refusals.send(to);
        for node in self.book.refused(to) {
            self.emit(NetEvent::Refused { node });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whom_the_roster_does_not_know_yet_is_told_of_once_that_does_not_pass() {
        let (unknown, start) = (Unknown::default(), Instant::now());
        let [a, b] = [1, 2].map(|last| SocketAddr::from(([192, 0, 2, last], 7400)));
        assert!(!unknown.again(a, start) && !unknown.again(a, start + STRANGE / 2));
        assert!(unknown.again(a, start + STRANGE) && unknown.again(a, start + STRANGE * 2), "it goes on");
        assert!(!unknown.again(b, start + STRANGE), "another one");
        assert!(!unknown.again(a, start + STRANGE * 2 + FORGOTTEN), "perhaps another one that has its address now");
    }

    #[test]
    fn whoever_fills_the_memory_of_unknown_nodes_hides_nobody() {
        let (unknown, now) = (Unknown::default(), Instant::now());
        let stranger = |port: usize| SocketAddr::from(([192, 0, 2, 1], u16::try_from(port).unwrap()));
        assert!((0..MAX_UNKNOWN).all(|port| !unknown.again(stranger(port), now)));
        assert!(unknown.again(stranger(MAX_UNKNOWN), now));
    }

    #[test]
    fn wrong_seals_of_one_sender_are_reported_again_only_after_a_long_silence() {
        let (events, mut reported) = mpsc::channel(64);
        let (reporter, from) = (Reporter::new(events), SocketAddr::from(([192, 0, 2, 1], 7400)));
        let mut now = Instant::now();
        for _ in 0..50 {
            now += 2 * GARBAGE.every;
            reporter.report_wrong_seal(from, now);
        }
        assert_eq!(reported.len(), 1);
        reported.try_recv().unwrap();
        reporter.report_wrong_seal(from, now + FORGOTTEN);
        assert_eq!(reported.len(), 1);
    }
}
