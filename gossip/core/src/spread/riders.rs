//! Riders: small urgent records piggybacked on SWIM packets to members without a link, within a fixed byte rate.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::limits::{MAX_PACKET, MAX_RIDER};
use crate::time::{Duration, Instant, millis};
use crate::wire::{Class, Kind, Record};

/// The most records in each queue. Beyond that the oldest is dropped; links and syncs still deliver it.
const MAX_WAITING: usize = 64;

#[derive(Debug)]
struct Rider {
    bytes: Arc<[u8]>,
    left: u32,
    since: Instant,
}

/// A rider expires after this long, because links and syncs have delivered it by then.
const MAX_AGE: Duration = Duration::from_secs(5);

/// The waiting riders, one queue per urgency level.
#[derive(Debug)]
pub(crate) struct Riders {
    waiting: [VecDeque<Rider>; 2],
    rate: u64,
    /// The bytes that may be sent; at most two seconds' worth.
    budget: u64,
    filled: Instant,
}

/// The record's queue (0 is most urgent), or `None` if it is never piggybacked. Allocations and refusals go first.
fn urgency(record: &Record) -> Option<usize> {
    let id = record.id();
    match (id.class, id.kind) {
        _ if record.bytes().len() > MAX_RIDER => None,
        (Class::OneWriter, Kind::ALLOCATION | Kind::REFUSAL) => Some(0),
        (Class::OneWriter | Class::GrowOnly, _) => Some(1),
        (Class::ManyWriters, _) => None,
    }
}

impl Riders {
    pub(crate) fn new(rate: u64, now: Instant) -> Self {
        Self { waiting: [VecDeque::new(), VecDeque::new()], rate, budget: rate, filled: now }
    }

    pub(crate) fn add(&mut self, now: Instant, record: &Record, times: u32) {
        let Some(queue) = urgency(record).and_then(|urgency| self.waiting.get_mut(urgency)) else { return };
        queue.push_front(Rider { bytes: record.bytes().clone(), left: times, since: now });
        queue.truncate(MAX_WAITING);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.iter().all(VecDeque::is_empty)
    }

    /// Appends riders as `{length, bytes}`, newest first, up to `room` bytes.
    pub(crate) fn fill(&mut self, now: Instant, room: usize, buffer: &mut Vec<u8>) {
        let elapsed = millis(now.since(self.filled));
        self.filled = now;
        self.budget = self.budget.saturating_add(elapsed.saturating_mul(self.rate) / 1_000).min(2 * self.rate);
        for queue in &mut self.waiting {
            for _ in 0..queue.len() {
                let Some(mut rider) = queue.pop_front() else { break };
                if rider.since + MAX_AGE <= now {
                    continue;
                }
                let size = rider.bytes.len() + 2;
                if buffer.len() + size > room || self.budget < size as u64 {
                    queue.push_front(rider);
                    return;
                }
                self.budget -= size as u64;
                // Reserve a whole packet's worth, so the buffer is allocated once.
                buffer.reserve(MAX_PACKET - buffer.len());
                buffer.extend_from_slice(&u16::try_from(rider.bytes.len()).unwrap_or(0).to_be_bytes());
                buffer.extend_from_slice(&rider.bytes);
                rider.left -= 1;
                if rider.left > 0 {
                    queue.push_back(rider);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hlc::Hlc;
    use crate::id::{Generation, NodeId};
    use crate::wire::{RecordId, Stamp};

    #[test]
    fn newest_riders_are_sent_first_up_to_the_size_limit() {
        let record = |n: u8| {
            let stamp = Stamp::Sequence { generation: Generation(1), sequence: 1 };
            Record::write(RecordId::header(NodeId([n; 16])), stamp, Hlc(1), Some(&[n; 100]))
        };
        let mut riders = Riders::new(100_000, Instant::ZERO);
        (0..3).for_each(|n| riders.add(Instant::ZERO, &record(n), 1));
        let room = 2 * (record(0).bytes().len() + 2);
        let mut buffer = Vec::new();
        for wanted in [&[2, 1][..], &[0], &[]] {
            buffer.clear();
            riders.fill(Instant::ZERO, room, &mut buffer);
            let with_length = |n: &u8| [&[0, 126][..], &record(*n).bytes()[..]].concat();
            assert_eq!(buffer, wanted.iter().flat_map(with_length).collect::<Vec<u8>>());
        }
    }
}
