//! The envelope around a SWIM message: root hash, wall clock, flags and riders (piggybacked records).
//!
//! `{version, flags, root (8), wall (6), [riders' length (2), riders], [incarnation (2)], SWIM part or direct message}`
//!
//! A direct message comes from the node core, which uses it for requests to voters. A late reply to such a request is
//! useless, so the message goes by packet even if a link exists, and gossip does not retransmit it.
//!
//! The next wire version adds one byte after the wall clock. A packet uses the newest version that both ends support.

use alloc::vec::Vec;

use super::{Gossip, Origin};
use crate::canary::{Bug, planted};
use crate::contract::{GossipEvent, GossipOutput, GossipOutputs};
use crate::hash::hash64;
use crate::id::NodeId;
use crate::limits::{MAX_PACKET, MAX_WORD};
use crate::member::sender_generation;
use crate::time::{Instant, Wall};
use crate::wire::{Record, WireVersion};

/// The sender is leaving the cluster.
const LEAVING: u8 = 1;
/// The sender suspects the receiver. The suspected incarnation follows.
const SUSPECT: u8 = 2;
/// Riders follow.
const RIDERS: u8 = 4;
/// The packet carries a direct message instead of a SWIM part.
const DIRECT: u8 = 8;
const FIXED: usize = 16;
/// Bytes that the next wire version adds after the fixed header.
const NEXT_EXTRA: usize = 1;

/// The length of the fixed header in a wire version.
fn fixed(version: WireVersion) -> usize {
    if version >= WireVersion::NEXT { FIXED + NEXT_EXTRA } else { FIXED }
}

/// A parsed packet.
struct ParsedPacket<'a> {
    flags: u8,
    root: u64,
    wall: Wall,
    riders: &'a [u8],
    suspect: Option<u16>,
    swim: &'a [u8],
}

fn open(bytes: &[u8], most: WireVersion) -> Option<ParsedPacket<'_>> {
    let (head, mut rest) = bytes.split_first_chunk::<FIXED>()?;
    let [version, flags, numbers @ ..] = head;
    let version = WireVersion(u16::from(*version));
    if version < WireVersion::FIRST || version > most || flags & !(LEAVING | SUSPECT | RIDERS | DIRECT) != 0 {
        return None;
    }
    let root = u64::from_be_bytes(*numbers.first_chunk()?);
    let [a, b, c, d, e, f] = *numbers.last_chunk::<6>()?;
    let wall = Wall(u64::from_be_bytes([0, 0, a, b, c, d, e, f]));
    if version >= WireVersion::NEXT {
        (_, rest) = rest.split_at_checked(NEXT_EXTRA)?;
    }
    let mut riders: &[u8] = &[];
    if flags & RIDERS != 0 {
        let (length, after) = rest.split_first_chunk::<2>()?;
        (riders, rest) = after.split_at_checked(usize::from(u16::from_be_bytes(*length)))?;
    }
    let mut suspect = None;
    if flags & SUSPECT != 0 {
        let (incarnation, after) = rest.split_first_chunk::<2>()?;
        suspect = Some(u16::from_be_bytes(*incarnation));
        rest = after;
    }
    Some(ParsedPacket { flags: *flags, root, wall, riders, suspect, swim: rest })
}

impl Gossip {
    pub(super) fn on_packet(&mut self, wall: Wall, from: NodeId, bytes: &[u8], out: &mut GossipOutputs) {
        if from == self.config.me || !self.membership.is_member(from) {
            return;
        }
        let Some(opened) = open(bytes, self.config.wire) else {
            self.wire_stats.unreadable += 1;
            return;
        };
        if self.old_peers.contains_key(&from) {
            let boot = if opened.flags & DIRECT == 0 { sender_generation(opened.swim) } else { None };
            if self.refuses_packet(from, boot, out) {
                return;
            }
        }
        let signed = |wall: Wall| i64::try_from(wall.0).unwrap_or(i64::MAX);
        self.membership.set_offset(from, signed(opened.wall) - signed(wall));
        self.compare_root(opened.root);
        self.last_heard = self.now;
        if opened.flags & LEAVING != 0 {
            self.membership.on_goodbye(self.now, from);
            return;
        }
        if opened.flags & DIRECT != 0 {
            out.event(GossipEvent::Direct { from, bytes: opened.swim.to_vec() });
            return;
        }
        self.membership.on_packet(self.now, from, opened.swim, opened.suspect);
        self.note_matching_root(from, opened.root, out);
        // Riders only repeat what links carry, and must not overtake the frames that a lagging node has put off.
        if !self.inbox.is_empty() && !self.input_lag(self.now).is_zero() {
            return;
        }
        let mut riders = opened.riders;
        while let Some((length, rest)) = riders.split_first_chunk::<2>() {
            let Some((record, rest)) = rest.split_at_checked(usize::from(u16::from_be_bytes(*length))) else { break };
            riders = rest;
            if self.fresh.knows(hash64(record)) {
                continue;
            }
            match Record::read(record) {
                Ok(record) => self.merge_record(wall, record, Origin::Rider, out),
                Err(_) => self.wire_stats.unreadable += 1,
            }
        }
    }

    /// Tracks whether peers' root hashes differ from ours.
    fn compare_root(&mut self, root: u64) {
        if planted(Bug::SyncSkipped) {
            return;
        }
        if root == self.state.sync_root() {
            // One matching peer proves nothing about the others: two halves of a cluster can each agree internally.
            if self.differed_at + self.config.timing.settle <= self.now {
                self.differs_since = None;
            }
            return;
        }
        self.differed_at = self.now;
        if self.differs_since.is_none() {
            self.differs_since = Some(self.now);
            self.upkeep_at = self.upkeep_at.min(self.next_sync(self.now));
        }
    }

    /// The earliest time at which a difference first noticed at `seen` may start a sync.
    pub(super) fn next_sync(&self, seen: Instant) -> Instant {
        let timing = &self.config.timing;
        let rested = self.last_sync.map_or(self.now, |last| last + timing.sync_period);
        rested.max(seen + timing.settle)
    }

    /// Sends a direct message to a member's node core. Messages over [`MAX_WORD`] bytes and messages to non-members are
    /// dropped. A message may be lost, duplicated or reordered.
    pub fn send_direct(&mut self, wall: Wall, to: NodeId, message: &[u8], out: &mut GossipOutputs) {
        let is_sent = message.len() <= MAX_WORD && self.membership.is_member(to) && !self.disk_wiped && !self.leaving;
        if !is_sent || self.is_silenced(to) {
            return;
        }
        let mut packet = self.packet_head(wall, self.version_for(to), DIRECT, message.len());
        packet.extend_from_slice(message);
        out.cost += 3;
        out.push(GossipOutput::Packet { to, bytes: packet });
    }

    /// Builds the fixed header, with capacity for `more` further bytes.
    fn packet_head(&self, wall: Wall, version: WireVersion, flags: u8, more: usize) -> Vec<u8> {
        let mut packet = Vec::with_capacity(fixed(version) + more);
        packet.extend_from_slice(&[u8::try_from(version.0).unwrap_or(u8::MAX), flags]);
        packet.extend_from_slice(&self.state.sync_root().to_be_bytes());
        packet.extend_from_slice(&wall.0.to_be_bytes()[2..]);
        if version >= WireVersion::NEXT {
            packet.extend_from_slice(&[0; NEXT_EXTRA]);
        }
        packet
    }

    /// Wraps and sends the packets that membership has queued.
    pub(super) fn send_packets(&mut self, wall: Wall, out: &mut GossipOutputs) {
        let mut sends = core::mem::take(&mut self.membership.outbox.sends);
        // One buffer serves all packets. Most carry no riders.
        let mut riders = Vec::new();
        for send in &sends {
            if self.is_silenced(send.to) {
                continue;
            }
            let Some(swim) = self.membership.outbox.bytes.get(send.range.clone()) else { continue };
            let version = self.version_for(send.to);
            riders.clear();
            if !self.riders.is_empty() && !self.links.has(send.to) {
                let room = MAX_PACKET.saturating_sub(fixed(version) + 4 + swim.len());
                self.riders.fill(self.now, room, &mut riders);
            }
            let leaving = if self.leaving { LEAVING } else { 0 };
            let suspect = if send.suspect.is_some() { SUSPECT } else { 0 };
            let carries = if riders.is_empty() { 0 } else { RIDERS };
            let more = riders.len() + swim.len() + 4;
            let mut packet = self.packet_head(wall, version, leaving | suspect | carries, more);
            if !riders.is_empty() {
                packet.extend_from_slice(&u16::try_from(riders.len()).unwrap_or(0).to_be_bytes());
                packet.extend_from_slice(&riders);
            }
            if let Some(incarnation) = send.suspect {
                packet.extend_from_slice(&incarnation.to_be_bytes());
            }
            packet.extend_from_slice(swim);
            out.cost += 3;
            out.push(GossipOutput::Packet { to: send.to, bytes: packet });
        }
        sends.clear();
        self.membership.outbox.sends = sends;
        self.membership.outbox.bytes.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packet_parses_and_truncation_does_not_panic() {
        let mut bytes = Vec::from([1, SUSPECT | RIDERS]);
        bytes.extend_from_slice(&7_u64.to_be_bytes());
        bytes.extend_from_slice(&[0, 0, 0, 0, 1, 0]);
        let mut next = bytes.clone();
        next[0] = 2;
        next.push(99);
        next.extend_from_slice(&[0, 3, 1, 2, 3, 0, 9, 42]);
        bytes.extend_from_slice(&[0, 3, 1, 2, 3, 0, 9, 42]);
        let opened = open(&bytes, WireVersion::FIRST).expect("own packet");
        assert_eq!((opened.root, opened.wall, opened.suspect), (7, Wall(256), Some(9)));
        assert_eq!((opened.riders, opened.swim), (&[1, 2, 3][..], &[42][..]));
        assert!(open(&next, WireVersion::FIRST).is_none());
        let opened = open(&next, WireVersion::NEXT).expect("a packet of the next version");
        assert_eq!((opened.riders, opened.suspect, opened.swim), (&[1, 2, 3][..], Some(9), &[42][..]));
        for cut in 0..bytes.len() {
            let _maybe = open(&bytes[..cut], WireVersion::FIRST);
            let _maybe = open(&next[..=cut], WireVersion::NEXT);
        }
    }
}
