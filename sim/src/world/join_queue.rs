//! The doors at which newcomers are admitted. A host serves a few at a time while the others wait, and what a newcomer leaves with
//! takes the longer the more members there are: as with real agents (`gossip/net/src/gate.rs` and `join.rs`).
//!
//! Never: who belongs, which is for the core to say. Nor is anybody sent away for having waited long, as real agents do: he would
//! knock again at once. Only where the agent stands still for longer than that do all look for another one.

pub(crate) mod door;

use std::sync::Arc;

use dunlin_gossip::engine::owed_copy;
use dunlin_gossip::wire::{Kind, Record};

use crate::world::World;
use crate::world::disk::Image;
use crate::world::event::Event;
use crate::world::net::HostNo;
use crate::world::queue::{MS, Nanos, SECOND};
use door::{Door, PLACES};

/// What a member's admission takes in an answer, with the certificate and the keys that records lack here.
const ADMISSION: u64 = 480;
/// QUIC sends so much before the first acknowledgement, and twice as much after each (RFC 9002 section 7.3.1).
const FIRST_WINDOW: u64 = 12_000;
/// A newcomer whom nobody admits knocks again after this time.
const KNOCK_PAUSE: Nanos = 500 * MS;
/// So long newcomers wait for their turn.
pub(crate) const TURN: Nanos = 6 * SECOND;

/// How many round trips an answer of so many bytes takes.
fn round_trips(bytes: u64) -> u64 {
    u64::from(bytes.div_ceil(FIRST_WINDOW).max(1).ilog2()) + 1
}

impl World {
    /// True if a newcomer has a place at a host's door. If not, he is asked in when it is his turn.
    pub(crate) fn enters(&mut self, seed: HostNo, newcomer: HostNo) -> bool {
        let door = self.operator.doors.entry(seed).or_default();
        if door.inside.contains(&newcomer) {
            // He was set up anew since he came.
            self.ask_again(newcomer);
            return false;
        }
        if door.inside.len() >= PLACES {
            door.waiting.push_back(newcomer);
            return false;
        }
        door.inside.insert(newcomer)
    }

    /// A newcomer is admitted: he reads who belongs, leaves the door, and starts.
    pub(crate) fn admitted(&mut self, seed: HostNo, newcomer: HostNo, roster: &[Vec<u8>]) {
        let bytes = ADMISSION * roster.len() as u64;
        let latency = self.net.latency(seed, newcomer);
        let read = self.now + self.net.frame_waits(self.now, seed, bytes) + 2 * latency * round_trips(bytes);
        self.hosts[seed as usize].bytes_sent += bytes;
        self.queue.push(read, Event::LeavesDoor { seed, newcomer });
        let host = &mut self.hosts[newcomer as usize];
        host.bytes_received += bytes;
        // Who asked at two doors has his answer.
        if host.is_admitted {
            return;
        }
        let mut base = Image::base_of(roster);
        // Who was set up anew since he asked is somebody else, and asks himself.
        if base.values().map(Record::id).any(|id| id.kind == Kind::ROSTER && id.key.starts_with(&host.id.0)) {
            let owed = owed_copy(host.id);
            base.insert(owed.slot(), owed);
            host.disk.image = Image::with(Arc::new(base));
            host.is_admitted = true;
            // With the round trip of the handshake, which came before the question.
            self.queue.push(read + 2 * latency, Event::AgentStarts { host: newcomer, power: host.power });
        }
    }

    pub(crate) fn ask_again(&mut self, newcomer: HostNo) {
        let power = self.hosts[newcomer as usize].power;
        self.queue.push(self.now + KNOCK_PAUSE, Event::AgentStarts { host: newcomer, power });
    }

    /// A newcomer is not admitted, and tries again.
    pub(crate) fn turned_away(&mut self, seed: HostNo, newcomer: HostNo) {
        self.queue.push(self.now, Event::LeavesDoor { seed, newcomer });
        self.ask_again(newcomer);
    }

    /// There is a place for those who wait. Some of them may have died, or found another door.
    pub(crate) fn leaves_door(&mut self, seed: HostNo, newcomer: HostNo) {
        if let Some(door) = self.operator.doors.get_mut(&seed) {
            door.inside.remove(&newcomer);
        }
        while let Some(next) = self.operator.doors.get_mut(&seed).and_then(Door::turn) {
            self.agent_starts(next, self.hosts[next as usize].power);
        }
    }

    /// An agent is gone, and all that stood at its door look for another one.
    pub(crate) fn close_door(&mut self, seed: HostNo) {
        let Some(Door { inside, waiting }) = self.operator.doors.remove(&seed) else { return };
        inside.into_iter().chain(waiting).for_each(|newcomer| self.ask_again(newcomer));
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::scenario::parse;
    use crate::world::host::Host;

    /// Forty hosts that all start within a millisecond.
    fn crowd() -> Result<World, String> {
        let text = "name: x\nabout: y\nhosts: 40\nstart: {cold: {within: 1ms}}\nnetwork: {latency: [2ms, 4ms]}\n\
                    timeline: []\nsettle: 10s\nend: 60s\n";
        Ok(World::new(Arc::new(parse("x", text)?), Seed(1)))
    }

    #[test]
    fn newcomers_take_turns_and_all_get_in() -> Result<(), String> {
        let (mut world, mut most) = (crowd()?, 0_usize);
        while !world.hosts.iter().all(Host::is_up) && world.advance(MS) {
            most = most.max(world.operator.doors.values().map(|door| door.inside.len()).sum());
        }
        assert!(world.hosts.iter().all(Host::is_up), "some were never admitted");
        assert_eq!(most, PLACES);
        Ok(())
    }

    #[test]
    fn whoever_stands_at_a_door_that_closes_finds_another() -> Result<(), String> {
        let mut world = crowd()?;
        world.advance(5 * MS);
        assert!(world.operator.doors.get(&0).is_some_and(|door| !door.waiting.is_empty()));
        world.agent_ends(0);
        world.queue.push(world.now + SECOND, Event::AgentStarts { host: 0, power: 0 });
        world.advance(20 * SECOND);
        assert!(world.hosts.iter().all(Host::is_up), "some wait for ever");
        Ok(())
    }

    #[test]
    fn a_large_roster_takes_more_round_trips() {
        let bytes = [0, 12_000, 12_001, 36_000, 36_001, 1_000 * ADMISSION];
        assert_eq!(bytes.map(round_trips), [1, 1, 2, 2, 3, 6]);
    }
}
