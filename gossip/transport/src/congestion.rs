//! Lets requests between sites yield to other traffic (`docs/src/design/sites.md`).
//!
//! CUBIC slows down only when packets are lost, so a copy fills the queue of a home's router and delays everybody
//! there. As in LEDBAT (RFC 6817), a cap on its window follows the queue's delay instead: the current round trip minus
//! the shortest recent one. Links, and all connections within a site, use plain CUBIC.

use std::any::Any;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory, Cubic};
use quinn_proto::RttEstimator;

/// The delay that all of a host's transfers together aim to add.
const TARGET: Duration = Duration::from_millis(25);
const PACKET: u64 = 1_200;
/// The smallest cap. It keeps a transfer going through any delay, and has enough packets to detect a lost one.
const FLOOR: u64 = 6 * PACKET;
const INITIAL_CAP: u64 = 10 * PACKET;
/// The fewest acknowledged packets in a round. Their shortest round trip counts, which filters out jitter and stalls.
const MIN_SAMPLES: u32 = 16;
/// Each period begins with a pause, in which the queue empties. Otherwise a transfer would come to mistake its own
/// queue for the length of the path.
const PERIOD: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(200);
/// The shortest round trip is forgotten after this many periods, because the path may have changed to a relay.
const PERIODS_KEPT: usize = 3;

/// The start of the first period. All connections pause together, so that none measures the queue of another.
static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// The acknowledgements since the cap was last adjusted.
#[derive(Clone, Copy, Debug)]
struct Round {
    start: Duration,
    shortest: Duration,
    samples: u32,
    bytes: u64,
}

impl Round {
    const fn new(start: Duration) -> Self {
        Self { start, shortest: Duration::MAX, samples: 0, bytes: 0 }
    }
}

/// A limit on the bytes in flight that holds the queue's delay near [`TARGET`]. Times count from [`EPOCH`].
#[derive(Clone, Copy, Debug)]
struct DelayCap {
    bytes: u64,
    /// The number and the shortest round trip of each recent period.
    minima: [(usize, Duration); PERIODS_KEPT],
    round: Round,
    is_paused: bool,
}

impl DelayCap {
    const fn new() -> Self {
        let minima = [(0, Duration::MAX); PERIODS_KEPT];
        Self { bytes: INITIAL_CAP, minima, round: Round::new(Duration::ZERO), is_paused: false }
    }

    const fn window(&self) -> u64 {
        if self.is_paused { FLOOR } else { self.bytes }
    }

    fn record_ack(&mut self, now: Duration, sent: Duration, bytes: u64) {
        let round_trip = now.saturating_sub(sent);
        let base = self.update_base(now, round_trip);
        self.is_paused = time_in_period(now) < PAUSE;
        // The queue is empty after a pause, which does not mean that the cap is too low.
        if time_in_period(sent) < 2 * PAUSE {
            self.round = Round::new(now);
            return;
        }

        self.round.shortest = self.round.shortest.min(round_trip);
        self.round.samples += 1;
        self.round.bytes += bytes;
        if sent >= self.round.start && self.round.samples >= MIN_SAMPLES {
            self.adjust(base);
            self.round = Round::new(now);
        }
    }

    /// Records a round trip, and returns the shortest of the recent periods.
    fn update_base(&mut self, now: Duration, round_trip: Duration) -> Duration {
        let period = (now.as_secs() / PERIOD.as_secs()) as usize;
        let (number, shortest) = &mut self.minima[period % PERIODS_KEPT];
        *shortest = if *number == period { round_trip.min(*shortest) } else { round_trip };
        *number = period;
        let recent = self.minima.iter().filter(|(number, _)| number + PERIODS_KEPT > period);
        recent.map(|(_, shortest)| *shortest).min().unwrap_or(round_trip)
    }

    /// Moves the cap halfway to the one that would meet the target. A whole step would oscillate, because its effect
    /// shows a round later. This is the slow start too: the steps are large while the queue is empty.
    fn adjust(&mut self, base: Duration) {
        let scaled = u128::from(self.bytes) * (base + TARGET).as_micros() / self.round.shortest.as_micros().max(1);
        let ideal = u64::try_from(scaled).unwrap_or(u64::MAX).min(2 * self.bytes);
        // The extra packet evens out the shares of several connections.
        let next = self.bytes.midpoint(ideal) + PACKET;
        // A cap that the sender does not use has not been tested, and must not grow.
        self.bytes = next.min(self.bytes.max(2 * self.round.bytes)).max(FLOOR);
    }
}

fn time_in_period(time: Duration) -> Duration {
    Duration::new(time.as_secs() % PERIOD.as_secs(), time.subsec_nanos())
}

/// CUBIC, with a [`DelayCap`] once [`yield_to_other_traffic`] has been called.
#[derive(Clone, Debug)]
struct CappedCubic {
    cubic: Cubic,
    cap: DelayCap,
    /// Clones share this flag, because quinn hands out only a clone of a connection's controller.
    is_capped: Arc<AtomicBool>,
}

impl Controller for CappedCubic {
    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        let mut is_limited = app_limited;
        if self.is_capped.load(Ordering::Relaxed) {
            self.cap.record_ack(now.saturating_duration_since(*EPOCH), sent.saturating_duration_since(*EPOCH), bytes);
            // If CUBIC's window grew far beyond the cap, a loss would no longer slow the sender down.
            is_limited |= self.cubic.window() > self.cap.bytes;
        }
        self.cubic.on_ack(now, sent, bytes, is_limited, rtt);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent_congestion: bool, lost_bytes: u64) {
        self.cubic.on_congestion_event(now, sent, is_persistent_congestion, lost_bytes);
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.cubic.on_mtu_update(new_mtu);
    }

    fn window(&self) -> u64 {
        let window = self.cubic.window();
        if self.is_capped.load(Ordering::Relaxed) { window.min(self.cap.window()) } else { window }
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

/// Builds the congestion controller of every connection.
#[derive(Debug)]
pub(crate) struct Factory;

impl ControllerFactory for Factory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        // A packet that was sent before the epoch would seem to have a shorter round trip.
        LazyLock::force(&EPOCH);
        let cubic = Cubic::new(Arc::default(), now, current_mtu);
        Box::new(CappedCubic { cubic, cap: DelayCap::new(), is_capped: Arc::default() })
    }
}

/// Makes this end of a connection send less while the path's delay rises. That lasts until the peer's address changes.
pub(crate) fn yield_to_other_traffic(connection: &quinn::Connection) {
    if let Ok(controller) = connection.congestion_state().into_any().downcast::<CappedCubic>() {
        controller.is_capped.store(true, Ordering::Relaxed);
    }
}

/// True if [`yield_to_other_traffic`] is in effect.
#[cfg(test)]
pub(crate) fn is_yielding(connection: &quinn::Connection) -> bool {
    let controller = connection.congestion_state().into_any().downcast::<CappedCubic>();
    controller.is_ok_and(|controller| controller.is_capped.load(Ordering::Relaxed))
}

#[cfg(test)]
mod tests;
