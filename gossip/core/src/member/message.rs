//! The encoding of the SWIM part of a packet.
//!
//! A packet is
//! `{boot (8), incarnation (2), the receiver's boot (8), kind (1), the kind's fields, [count (2), updates]}`. An update
//! is `{short id (8), boot (8), incarnation (2), state (1), [accuser (8)]}`, where only a suspicion has an accuser. The
//! short ids of sender and receiver are omitted, because the packet's seal proves them.

use alloc::vec::Vec;

use super::identity::{Boot, SwimId};
use crate::id::Generation;

/// The size of the longest update in bytes.
pub(super) const MAX_UPDATE: usize = 27;

/// The kind of a SWIM packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Message {
    /// A direct probe.
    Ping(u8),
    /// The reply to a `Ping`.
    Ack(u8),
    /// Requests that the receiver, as a relay, probes `target`.
    PingReq { target: SwimId, number: u8 },
    /// A relay's probe on behalf of `origin`.
    IndirectPing { origin: SwimId, number: u8 },
    /// The target's reply to the relay, to be forwarded to `origin`.
    IndirectAck { origin: SwimId, number: u8 },
    /// The relay reports that `target` replied.
    ForwardedAck { target: SwimId, number: u8 },
    /// The relay reports that `target` did not reply in time, which shows that the relay is reachable (Lifeguard).
    Nack { target: SwimId, number: u8 },
    /// Announces the sender and requests a sample of the receiver's members.
    Announce,
    /// The reply to an `Announce`, with a sample of members.
    Feed,
    /// Carries only updates.
    Gossip,
    /// Notifies the receiver that the sender considers it down.
    Undead,
}

impl Message {
    /// True if queued rumours are piggybacked on this kind of packet.
    pub(super) const fn carries_rumours(self) -> bool {
        !matches!(self, Self::Announce | Self::Feed | Self::Undead)
    }

    /// True if this kind of packet answers one of the receiver's, which shows that the receiver can send.
    pub(super) const fn is_reply(self) -> bool {
        matches!(
            self,
            Self::Ack(_)
                | Self::IndirectAck { .. }
                | Self::ForwardedAck { .. }
                | Self::Nack { .. }
                | Self::Feed
                | Self::Undead
        )
    }
}

/// The state that an update reports for a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Status {
    Alive,
    /// Suspect, as found by the member with this short id.
    Suspect {
        by: u64,
    },
    Down,
}

/// A membership update: one member's identity, incarnation and status.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Update {
    pub(super) id: SwimId,
    pub(super) incarnation: u16,
    pub(super) status: Status,
}

/// The part of a packet before the updates.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Header {
    /// The sender's boot.
    pub(super) boot: Boot,
    pub(super) incarnation: u16,
    /// The receiver's boot, if the sender knows it.
    pub(super) to: Option<Boot>,
    pub(super) message: Message,
}

impl Header {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.boot.to_wire().to_be_bytes());
        out.extend_from_slice(&self.incarnation.to_be_bytes());
        out.extend_from_slice(&self.to.map_or(0, Boot::to_wire).to_be_bytes());
        let (kind, other, number) = match self.message {
            Message::Ping(number) => (0, None, Some(number)),
            Message::Ack(number) => (1, None, Some(number)),
            Message::PingReq { target, number } => (2, Some(target), Some(number)),
            Message::IndirectPing { origin, number } => (3, Some(origin), Some(number)),
            Message::IndirectAck { origin, number } => (4, Some(origin), Some(number)),
            Message::ForwardedAck { target, number } => (5, Some(target), Some(number)),
            Message::Announce => (6, None, None),
            Message::Feed => (7, None, None),
            Message::Gossip => (8, None, None),
            Message::Nack { target, number } => (9, Some(target), Some(number)),
            Message::Undead => (10, None, None),
        };
        out.push(kind);
        if let Some(other) = other {
            put_id(other, out);
        }
        out.extend(number);
    }
}

fn put_id(id: SwimId, out: &mut Vec<u8>) {
    out.extend_from_slice(&id.short.to_be_bytes());
    out.extend_from_slice(&id.boot.to_wire().to_be_bytes());
}

impl Update {
    /// Appends the update in one write to avoid repeated capacity checks, then trims the accuser if there is none.
    fn put(&self, out: &mut Vec<u8>) {
        let (state, accuser) = match self.status {
            Status::Alive => (0, None),
            Status::Suspect { by } => (1, Some(by)),
            Status::Down => (2, None),
        };
        let mut bytes = [0; MAX_UPDATE];
        bytes[..8].copy_from_slice(&self.id.short.to_be_bytes());
        bytes[8..16].copy_from_slice(&self.id.boot.to_wire().to_be_bytes());
        bytes[16..18].copy_from_slice(&self.incarnation.to_be_bytes());
        bytes[18] = state;
        bytes[19..].copy_from_slice(&accuser.unwrap_or(0).to_be_bytes());
        out.extend_from_slice(&bytes);
        if accuser.is_none() {
            out.truncate(out.len() - 8);
        }
    }
}

/// Appends a count followed by the updates. Appends nothing if there are no updates.
pub(super) fn put_updates(updates: impl Iterator<Item = Update>, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&[0, 0]);
    let mut count = 0_u16;
    for update in updates {
        update.put(out);
        count += 1;
    }
    if count == 0 {
        out.truncate(start);
    } else {
        out[start..start + 2].copy_from_slice(&count.to_be_bytes());
    }
}

/// The unread rest of a packet.
struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (head, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*head)
    }

    fn byte(&mut self) -> Option<u8> {
        self.take::<1>().map(|[byte]| byte)
    }

    fn short(&mut self) -> Option<u64> {
        self.take().map(u64::from_be_bytes)
    }

    fn number(&mut self) -> Option<u16> {
        self.take().map(u16::from_be_bytes)
    }

    fn id(&mut self) -> Option<SwimId> {
        Some(SwimId { short: self.short()?, boot: Boot::from_wire(self.short()?)? })
    }

    fn update(&mut self) -> Option<Update> {
        let id = self.id()?;
        let incarnation = self.number()?;
        let status = match self.byte()? {
            0 => Status::Alive,
            1 => Status::Suspect { by: self.short()? },
            2 => Status::Down,
            _ => return None,
        };
        Some(Update { id, incarnation, status })
    }

    fn message(&mut self) -> Option<Message> {
        Some(match self.byte()? {
            0 => Message::Ping(self.byte()?),
            1 => Message::Ack(self.byte()?),
            2 => Message::PingReq { target: self.id()?, number: self.byte()? },
            3 => Message::IndirectPing { origin: self.id()?, number: self.byte()? },
            4 => Message::IndirectAck { origin: self.id()?, number: self.byte()? },
            5 => Message::ForwardedAck { target: self.id()?, number: self.byte()? },
            6 => Message::Announce,
            7 => Message::Feed,
            8 => Message::Gossip,
            9 => Message::Nack { target: self.id()?, number: self.byte()? },
            10 => Message::Undead,
            _ => return None,
        })
    }
}

/// The generation of the boot that has sent a SWIM part.
pub(crate) fn sender_generation(bytes: &[u8]) -> Option<Generation> {
    Boot::from_wire(Reader(bytes).short()?).map(Boot::generation)
}

/// Decodes a SWIM part, with its updates in `updates`. Returns `None` if any of it is malformed.
pub(super) fn read(bytes: &[u8], updates: &mut Vec<Update>) -> Option<Header> {
    updates.clear();
    let mut reader = Reader(bytes);
    let header = Header {
        boot: Boot::from_wire(reader.short()?)?,
        incarnation: reader.number()?,
        to: Boot::from_wire(reader.short()?),
        message: reader.message()?,
    };
    if !reader.0.is_empty() {
        for _ in 0..reader.number()? {
            updates.push(reader.update()?);
        }
    }
    reader.0.is_empty().then_some(header)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Generation;

    fn id(short: u64) -> SwimId {
        SwimId { short, boot: Boot::new(Generation(7), 1) }
    }

    #[test]
    fn packet_encoding_is_stable() {
        let boot = id(1).boot;
        let to = Some(id(2).boot);
        let other = SwimId { short: 9, boot: Boot::new(Generation(8), 2) };
        let bytes = |to, message| {
            let mut bytes = Vec::new();
            Header { boot, incarnation: 3, to, message }.put(&mut bytes);
            crate::id::hex(&bytes)
        };
        let fixed = "000000000007000100030000000000070001";
        let expected = [
            (Message::Ping(4), "0004"),
            (Message::Ack(4), "0104"),
            (Message::PingReq { target: other, number: 5 }, "020000000000000009000000000008000205"),
            (Message::IndirectPing { origin: other, number: 5 }, "030000000000000009000000000008000205"),
            (Message::IndirectAck { origin: other, number: 5 }, "040000000000000009000000000008000205"),
            (Message::ForwardedAck { target: other, number: 5 }, "050000000000000009000000000008000205"),
            (Message::Announce, "06"),
            (Message::Feed, "07"),
            (Message::Gossip, "08"),
            (Message::Nack { target: other, number: 5 }, "090000000000000009000000000008000205"),
            (Message::Undead, "0a"),
        ];
        for (message, rest) in expected {
            assert_eq!(bytes(to, message), [fixed, rest].concat(), "{message:?}");
        }
        assert_eq!(bytes(None, Message::Announce), "00000000000700010003000000000000000006");
        let update = |status| {
            let mut bytes = Vec::new();
            Update { id: other, incarnation: 6, status }.put(&mut bytes);
            crate::id::hex(&bytes)
        };
        let [alive, suspect, down] = [Status::Alive, Status::Suspect { by: 77 }, Status::Down].map(update);
        assert_eq!(alive, "00000000000000090000000000080002000600");
        assert_eq!(suspect, "00000000000000090000000000080002000601000000000000004d");
        assert_eq!(down, "00000000000000090000000000080002000602");
    }

    #[test]
    fn packets_round_trip_and_truncated_ones_are_rejected() {
        let target = id(9);
        let origin = id(8);
        let messages = [
            Message::Ping(3),
            Message::Ack(4),
            Message::PingReq { target, number: 5 },
            Message::IndirectPing { origin, number: 5 },
            Message::IndirectAck { origin, number: 5 },
            Message::ForwardedAck { target, number: 5 },
            Message::Nack { target, number: 5 },
            Message::Announce,
            Message::Feed,
            Message::Gossip,
            Message::Undead,
        ];
        let written = [Status::Alive, Status::Suspect { by: 77 }, Status::Down].map(|status| Update {
            id: id(5),
            incarnation: 6,
            status,
        });
        for message in messages {
            let header = Header { boot: id(1).boot, incarnation: 3, to: Some(id(2).boot), message };
            let mut bytes = Vec::new();
            let mut updates = Vec::new();
            header.put(&mut bytes);
            assert_eq!(read(&bytes, &mut updates), Some(header));
            let bare = bytes.len();
            put_updates(core::iter::empty(), &mut bytes);
            assert_eq!(bytes.len(), bare, "no count is written without updates");
            put_updates(written.into_iter(), &mut bytes);
            assert_eq!(bytes.get(bare..bare + 2), Some(&[0, 3][..]));
            assert_eq!((read(&bytes, &mut updates), &updates[..]), (Some(header), &written[..]));
            assert!((0..bytes.len()).filter(|cut| *cut != bare).all(|cut| read(&bytes[..cut], &mut updates).is_none()));
        }
    }
}
