//! Runs the cap against a model of an uplink whose queue never overflows.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::*;

/// The time that one packet takes at 20 Mbit/s.
const PACKET_TIME: Duration = Duration::from_micros(480);
const STEP: Duration = Duration::from_millis(1);
const MAX_DELAY: Duration = Duration::from_millis(60);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Packet {
    /// When the sender learns that it has arrived or is lost.
    due: Duration,
    sent: Duration,
    sender: usize,
    is_lost: bool,
}

struct Sender {
    cap: DelayCap,
    in_flight: u64,
    delivered: u32,
}

#[derive(Default)]
struct Uplink {
    /// The round trip with an empty queue.
    base: Duration,
    jitter_ms: u64,
    /// One in this many packets is lost. Zero means none.
    loss: u64,
    now: Duration,
    /// When the last queued packet leaves.
    busy_until: Duration,
    packets_sent: u64,
    packets: BinaryHeap<Reverse<Packet>>,
    senders: Vec<Sender>,
}

struct Outcome {
    mean_delay: Duration,
    /// Each sender's share of the uplink, in percent.
    shares: Vec<u128>,
}

impl Uplink {
    fn with_one_sender(base_ms: u64) -> Self {
        let mut uplink = Self { base: Duration::from_millis(base_ms), ..Self::default() };
        uplink.add_sender();
        uplink
    }

    fn add_sender(&mut self) {
        self.senders.push(Sender { cap: DelayCap::new(), in_flight: 0, delivered: 0 });
    }

    fn run(&mut self, seconds: u32) -> Outcome {
        for sender in &mut self.senders {
            sender.delivered = 0;
        }
        let steps = seconds * 1_000;
        let mut delay = Duration::ZERO;
        for _ in 0..steps {
            self.acknowledge();
            self.send();
            delay += self.busy_until.saturating_sub(self.now);
            self.now += STEP;
        }
        let share = |sender: &Sender| 100 * (PACKET_TIME * sender.delivered).as_micros() / (STEP * steps).as_micros();
        Outcome { mean_delay: delay / steps, shares: self.senders.iter().map(share).collect() }
    }

    fn acknowledge(&mut self) {
        while self.packets.peek().is_some_and(|Reverse(packet)| packet.due <= self.now) {
            let Reverse(packet) = self.packets.pop().unwrap();
            let sender = &mut self.senders[packet.sender];
            sender.in_flight -= PACKET;
            if !packet.is_lost {
                sender.cap.record_ack(self.now, packet.sent, PACKET);
                sender.delivered += 1;
            }
        }
    }

    fn send(&mut self) {
        for (index, sender) in self.senders.iter_mut().enumerate() {
            while sender.in_flight + PACKET < sender.cap.window() {
                sender.in_flight += PACKET;
                self.packets_sent += 1;
                self.busy_until = self.busy_until.max(self.now) + PACKET_TIME;
                let jitter = Duration::from_millis(self.packets_sent * 7_919 % (self.jitter_ms + 1));
                let due = self.busy_until + self.base + jitter;
                let is_lost = self.packets_sent.is_multiple_of(self.loss);
                self.packets.push(Reverse(Packet { due, sent: self.now, sender: index, is_lost }));
            }
        }
    }
}

#[track_caller]
fn assert_fills_uplink_without_delay(outcome: &Outcome) {
    assert!(outcome.mean_delay < MAX_DELAY, "{:?}", outcome.mean_delay);
    assert!(outcome.shares.iter().sum::<u128>() >= 70, "{:?}", outcome.shares);
}

#[test]
fn transfer_fills_the_uplink_without_delay_at_any_distance() {
    for base_ms in [1, 30, 150] {
        let mut uplink = Uplink::with_one_sender(base_ms);
        uplink.run(10);
        assert_fills_uplink_without_delay(&uplink.run(20));
    }
}

#[test]
fn new_transfer_fills_the_uplink_within_its_first_period() {
    assert_fills_uplink_without_delay(&Uplink::with_one_sender(30).run(5));
}

#[test]
fn delay_does_not_creep_up_during_a_long_transfer() {
    let mut uplink = Uplink::with_one_sender(30);
    uplink.run(120);
    assert_fills_uplink_without_delay(&uplink.run(10));
}

#[test]
fn transfers_that_start_later_share_the_uplink_and_the_delay() {
    let mut uplink = Uplink::with_one_sender(30);
    for seconds in [2, 5, 1] {
        uplink.run(seconds);
        uplink.add_sender();
    }
    uplink.run(7);
    let outcome = uplink.run(20);
    assert_fills_uplink_without_delay(&outcome);
    assert!(outcome.shares.iter().all(|share| *share >= 15), "{:?}", outcome.shares);
}

#[test]
fn jitter_and_loss_do_not_lower_the_cap() {
    let mut uplink = Uplink { jitter_ms: 50, loss: 50, ..Uplink::with_one_sender(30) };
    uplink.run(10);
    assert_fills_uplink_without_delay(&uplink.run(20));
}

#[test]
fn transfer_recovers_after_its_path_becomes_longer() {
    let mut uplink = Uplink::with_one_sender(30);
    uplink.run(10);
    uplink.base = Duration::from_millis(120);
    uplink.run(20);
    assert_fills_uplink_without_delay(&uplink.run(10));
}

#[test]
fn transfer_yields_to_a_queue_of_others_but_keeps_going() {
    let mut uplink = Uplink::with_one_sender(30);
    uplink.run(5);
    uplink.base = Duration::from_millis(180);
    uplink.run(5);
    let share = uplink.run(4).shares[0];
    assert!((1..10).contains(&share), "{share}");
}
