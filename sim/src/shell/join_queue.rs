//! Simulates joins. As in real agents (`gossip/transport/src/limits.rs` and `join.rs`), a seed serves a few newcomers
//! at a time while the others wait, and its reply takes longer the more members there are.
//!
//! The core decides who is admitted. Real agents reject a newcomer after the join timeout. This module does not,
//! because the newcomer would retry at once. A newcomer changes seeds only if its seed exits or pauses that long.

use std::sync::Arc;

use dunlin_gossip::engine::copy_marker;
use dunlin_gossip::wire::{Kind, Record};

use crate::world::World;
use crate::world::disk::Image;
use crate::world::event::Event;
use crate::world::join_queue::{JoinQueue, MAX_CONCURRENT_JOINS};
use crate::world::net::HostNo;
use crate::world::queue::{MS, Nanos, SECOND};

/// Bytes per member in a join reply, including the certificate and keys that simulated records lack.
const ADMISSION: u64 = 480;
/// QUIC's initial congestion window. It doubles with each round trip (RFC 9002 section 7.3.1).
const FIRST_WINDOW: u64 = 12_000;
/// A newcomer that was not admitted retries after this time.
const JOIN_RETRY: Nanos = 500 * MS;
/// How long a newcomer waits for its turn.
pub(crate) const JOIN_TIMEOUT: Nanos = 6 * SECOND;

/// The round trips that a reply of this size takes.
fn round_trips(bytes: u64) -> u64 {
    u64::from(bytes.div_ceil(FIRST_WINDOW).max(1).ilog2()) + 1
}

impl World {
    /// Tries to take a place at a seed. If this fails, the newcomer is queued or retries later.
    pub(crate) fn try_join(&mut self, seed: HostNo, newcomer: HostNo) -> bool {
        let joins = self.operator.join_queues.entry(seed).or_default();
        if joins.inside.contains(&newcomer) {
            // The newcomer was reinstalled since it took this place.
            self.retry_join(newcomer);
            return false;
        }
        if joins.inside.len() >= MAX_CONCURRENT_JOINS {
            joins.waiting.push_back(newcomer);
            return false;
        }
        joins.inside.insert(newcomer)
    }

    /// Completes an admission: the newcomer receives the roster, frees its place and starts.
    pub(crate) fn complete_join(&mut self, seed: HostNo, newcomer: HostNo, roster: &[Vec<u8>]) {
        let bytes = ADMISSION * roster.len() as u64;
        let latency = self.net.latency(seed, newcomer);
        let read = self.now + self.net.frame_waits(self.now, seed, bytes) + 2 * latency * round_trips(bytes);
        self.hosts[seed as usize].bytes_sent += bytes;
        self.queue.push(read, Event::JoinEnds { seed, newcomer });
        let host = &mut self.hosts[newcomer as usize];
        host.bytes_received += bytes;
        // The newcomer tried two seeds, and the other one has replied already.
        if host.is_admitted {
            return;
        }
        let mut base = Image::base_of(roster);
        // A newcomer that was reinstalled since its request is a new node, and sends its own request.
        if base.values().map(Record::id).any(|id| id.kind == Kind::ROSTER && id.key.starts_with(&host.id.0)) {
            let marker = copy_marker(host.id);
            base.insert(marker.slot(), marker);
            host.disk.image = Image::with(Arc::new(base));
            host.is_admitted = true;
            // Adds the round trip of the handshake, which preceded the request.
            self.queue.push(read + 2 * latency, Event::AgentStarts { host: newcomer, power: host.power });
        }
    }

    pub(crate) fn retry_join(&mut self, newcomer: HostNo) {
        let power = self.hosts[newcomer as usize].power;
        self.queue.push(self.now + JOIN_RETRY, Event::AgentStarts { host: newcomer, power });
    }

    /// Rejects a newcomer, which retries later.
    pub(crate) fn reject_join(&mut self, seed: HostNo, newcomer: HostNo) {
        self.queue.push(self.now, Event::JoinEnds { seed, newcomer });
        self.retry_join(newcomer);
    }

    /// Frees a place and lets waiting newcomers in. Some of them may have crashed or joined elsewhere.
    pub(crate) fn end_join(&mut self, seed: HostNo, newcomer: HostNo) {
        if let Some(joins) = self.operator.join_queues.get_mut(&seed) {
            joins.inside.remove(&newcomer);
        }
        while let Some(next) = self.operator.join_queues.get_mut(&seed).and_then(JoinQueue::turn) {
            self.start_agent(next, self.hosts[next as usize].power);
        }
    }

    /// Makes all newcomers at a seed retry, because its agent has exited or is paused.
    pub(crate) fn close_join_queue(&mut self, seed: HostNo) {
        let Some(JoinQueue { inside, waiting }) = self.operator.join_queues.remove(&seed) else { return };
        inside.into_iter().chain(waiting).for_each(|newcomer| self.retry_join(newcomer));
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::scenario::parse;
    use crate::world::host::Host;

    /// Forty hosts that all start within a millisecond.
    fn world_with_join_queue() -> Result<World, String> {
        let text = "name: x\nabout: y\nhosts: 40\nstart: {cold: {within: 1ms}}\nnetwork: {latency: [2ms, 4ms]}\n\
                    timeline: []\nsettle: 10s\nend: 60s\n";
        Ok(World::new(Arc::new(parse("x", text)?), Seed(1)))
    }

    #[test]
    fn all_newcomers_join_with_limited_concurrency() -> Result<(), String> {
        let mut world = world_with_join_queue()?;
        let mut most = 0_usize;
        while !world.hosts.iter().all(Host::is_up) && world.advance(MS) {
            most = most.max(world.operator.join_queues.values().map(|joins| joins.inside.len()).sum());
        }
        assert!(world.hosts.iter().all(Host::is_up), "some were never admitted");
        assert_eq!(most, MAX_CONCURRENT_JOINS);
        Ok(())
    }

    #[test]
    fn newcomers_retry_after_seed_exits() -> Result<(), String> {
        let mut world = world_with_join_queue()?;
        world.advance(5 * MS);
        assert!(world.operator.join_queues.get(&0).is_some_and(|joins| !joins.waiting.is_empty()));
        world.stop_agent(0);
        world.queue.push(world.now + SECOND, Event::AgentStarts { host: 0, power: 0 });
        world.advance(20 * SECOND);
        assert!(world.hosts.iter().all(Host::is_up), "some newcomers never joined");
        Ok(())
    }

    #[test]
    fn larger_roster_takes_more_round_trips() {
        let bytes = [0, 12_000, 12_001, 36_000, 36_001, 1_000 * ADMISSION];
        assert_eq!(bytes.map(round_trips), [1, 1, 2, 2, 3, 6]);
    }
}
