//! The messages between owners and voters. A packet has a version byte, followed by encoded messages.
//!
//! Messages may be lost, duplicated or reordered, so each is complete in itself. A request names the version of the
//! list of voters, and a reply names the ballot of its request. A packet of another version is dropped.

use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::limits::MAX_WORD;
use dunlin_gossip::model::{Accepted, Ballot, GroupId, Term, VoterList};
use dunlin_gossip::wire::codec;
use serde::{Deserialize, Serialize};

/// The version of packets about leases and the list of voters.
const VERSION: u8 = 1;
/// The version of packets about the records of groups. A node drops a whole packet of a version that it does not know.
const GROUP_VERSION: u8 = 2;
/// The version of packets about a shutdown.
const SHUTDOWN_VERSION: u8 = 3;
/// The most keys of one `Renew`, so that it fits into a packet.
pub(crate) const MAX_RENEWED: usize = 100;

/// Identifies a lease: the hash of a replica's name. Two replicas with the same hash exclude each other, which is safe.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Key(pub(crate) u64);

/// Why a voter refuses a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum RefuseReason {
    /// The voter booted less than one lease duration ago, and does not know what it granted before.
    Booted,
    /// The given node holds an unexpired grant.
    Held(NodeId),
    /// The voter has seen a higher ballot, with this number.
    Ballot(u64),
    /// The voter's list has this version.
    List(u64),
    /// The voter has reached its limit of grants, or its disk takes no writes.
    Full,
}

/// A message about a lease or about the list of voters.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Message {
    /// Owner to voter: requests a promise.
    Prepare { list: u64, key: Key, ballot: Ballot },
    /// Owner to voter: requests a grant for epochs up to `bound`.
    Propose { list: u64, key: Key, ballot: Ballot, bound: u64 },
    /// Owner to voter: releases the grant.
    Release { key: Key, ballot: Ballot },
    /// Voter to owner: promises. `bound` is the highest epoch granted before.
    Promise { key: Key, ballot: Ballot, bound: u64 },
    /// Voter to owner: grants the lease from now on.
    Accept { key: Key, ballot: Ballot },
    /// Voter to owner: refuses.
    Refuse { key: Key, ballot: Ballot, why: RefuseReason },
    /// To an owner whose node is drained: the sender wants to take the replica over.
    Yield { key: Key },
    /// To past, current and future voters: requests a promise about the list that follows `version`.
    ListPrepare { version: u64, ballot: Ballot },
    /// To past, current and future voters: proposes the next list.
    ListPropose { ballot: Ballot, list: VoterList },
    /// A promise. `known` is the version of the sender's list, and `accepted` a later list that it has accepted.
    ListPromise { ballot: Ballot, known: u64, accepted: Option<Accepted> },
    /// The sender has accepted the list of this version, and has it on disk.
    ListAccept { ballot: Ballot, version: u64 },
    /// A refusal. `known` is the version of the sender's list.
    ListRefuse { ballot: Ballot, known: u64, why: RefuseReason },
    /// To a voter: asks for its value of a group's record.
    Inquire { list: u64, group: GroupId, ballot: Ballot },
    /// The voter has the value with this term on disk, and has granted the lease to no other node for this long.
    Standing { group: GroupId, ballot: Ballot, term: Term, idle_ms: u64 },
    /// Owner to voter: renews the leases of groups. It stands for a `Propose` without a new epoch for each key.
    Renew { list: u64, ballot: Ballot, keys: Vec<Key> },
    /// Voter to owner: grants all leases of a `Renew`. A voter that refuses any replies for each key instead.
    Renewed { ballot: Ballot },
    /// Voter or standby to home: the sender's host shuts down.
    Leaving,
    /// Home to a node that is leaving: says whether that node should stay for now.
    LeavingSeen { is_needed: bool },
}

impl Message {
    const fn version(&self) -> u8 {
        match self {
            Self::Inquire { .. } | Self::Standing { .. } | Self::Renew { .. } | Self::Renewed { .. } => GROUP_VERSION,
            Self::Leaving | Self::LeavingSeen { .. } => SHUTDOWN_VERSION,
            _ => VERSION,
        }
    }
}

/// Encodes messages into packets. Those of one version stay in order.
pub(crate) fn encode_packets(messages: &[Message]) -> Vec<Vec<u8>> {
    let mut packets: Vec<Vec<u8>> = Vec::new();
    for message in messages {
        let bytes = codec::encode(message);
        let last = packets.iter_mut().rfind(|packet| packet.first() == Some(&message.version()));
        match last.filter(|packet| packet.len() + bytes.len() <= MAX_WORD) {
            Some(packet) => packet.extend_from_slice(&bytes),
            None => {
                let mut packet = Vec::from([message.version()]);
                packet.extend_from_slice(&bytes);
                packets.push(packet);
            }
        }
    }
    packets
}

/// Decodes the messages of a packet, up to the first invalid one.
pub(crate) fn decode_packet(packet: &[u8]) -> Vec<Message> {
    let Some((&(VERSION | GROUP_VERSION | SHUTDOWN_VERSION), mut rest)) = packet.split_first() else {
        return Vec::new();
    };
    let mut messages = Vec::new();
    while !rest.is_empty() {
        let Ok((message, after)) = codec::decode_known::<Message>(rest) else { break };
        messages.push(message);
        rest = after;
    }
    messages
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::id::{Generation, hex};

    use super::*;

    const NODE: NodeId = NodeId([0x11; 16]);
    const BALLOT: Ballot = Ballot { number: 9, node: NODE, generation: Generation(7) };
    const KEY: Key = Key(0x0102_0304_0506_0708);

    fn golden(message: Message, expected: &str) {
        let messages = [message];
        let packets = encode_packets(&messages);
        assert_eq!(packets.iter().map(|packet| hex(packet)).collect::<Vec<_>>(), [expected], "{messages:?}");
        assert_eq!(decode_packet(&packets[0]), messages);
    }

    #[test]
    fn message_bytes_never_change() {
        const B: &str = "091111111111111111111111111111111107";
        const K: &str = "fd0807060504030201";
        golden(Message::Prepare { list: 3, key: KEY, ballot: BALLOT }, &alloc::format!("010003{K}{B}"));
        golden(Message::Propose { list: 3, key: KEY, ballot: BALLOT, bound: 5 }, &alloc::format!("010103{K}{B}05"));
        golden(Message::Release { key: KEY, ballot: BALLOT }, &alloc::format!("0102{K}{B}"));
        golden(Message::Promise { key: KEY, ballot: BALLOT, bound: 5 }, &alloc::format!("0103{K}{B}05"));
        golden(Message::Accept { key: KEY, ballot: BALLOT }, &alloc::format!("0104{K}{B}"));
        golden(
            Message::Refuse { key: KEY, ballot: BALLOT, why: RefuseReason::Booted },
            &alloc::format!("0105{K}{B}00"),
        );
        golden(
            Message::Refuse { key: KEY, ballot: BALLOT, why: RefuseReason::List(4) },
            &alloc::format!("0105{K}{B}0304"),
        );
        golden(Message::Yield { key: KEY }, &alloc::format!("0106{K}"));
        golden(Message::ListPrepare { version: 2, ballot: BALLOT }, &alloc::format!("010702{B}"));
        let list = VoterList::first(NODE);
        let l = "01011111111111111111111111111111111100";
        golden(Message::ListPropose { ballot: BALLOT, list: list.clone() }, &alloc::format!("0108{B}{l}"));
        let accepted = Some(Accepted { ballot: BALLOT, list });
        golden(Message::ListPromise { ballot: BALLOT, known: 1, accepted }, &alloc::format!("0109{B}0101{B}{l}"));
        golden(Message::ListAccept { ballot: BALLOT, version: 2 }, &alloc::format!("010a{B}02"));
        golden(
            Message::ListRefuse { ballot: BALLOT, known: 1, why: RefuseReason::Full },
            &alloc::format!("010b{B}0104"),
        );
        let group = GroupId(6);
        golden(Message::Inquire { list: 3, group, ballot: BALLOT }, &alloc::format!("020c0306{B}"));
        let term = Term { epoch: dunlin_gossip::model::Epoch(5), revision: 1 };
        golden(Message::Standing { group, ballot: BALLOT, term, idle_ms: 8 }, &alloc::format!("020d06{B}050108"));
        golden(Message::Renew { list: 3, ballot: BALLOT, keys: [KEY].into() }, &alloc::format!("020e03{B}01{K}"));
        golden(Message::Renewed { ballot: BALLOT }, &alloc::format!("020f{B}"));
        golden(Message::Leaving, "0310");
        golden(Message::LeavingSeen { is_needed: true }, "031101");
    }

    #[test]
    fn largest_renewal_fits_into_a_packet() {
        let ballot = Ballot { number: u64::MAX, node: NODE, generation: Generation(u64::MAX) };
        let renewal = Message::Renew { list: u64::MAX, ballot, keys: [Key(u64::MAX); MAX_RENEWED].into() };
        assert!(encode_packets(&[renewal])[0].len() <= MAX_WORD);
    }

    #[test]
    fn messages_about_groups_share_no_packet_with_those_that_an_older_voter_knows() {
        let inquiry = Message::Inquire { list: 3, group: GroupId(6), ballot: BALLOT };
        let release = Message::Release { key: KEY, ballot: BALLOT };
        let packets = encode_packets(&[release.clone(), inquiry.clone(), release.clone()]);
        let decoded: Vec<_> = packets.iter().map(|packet| decode_packet(packet)).collect();
        assert_eq!(decoded, [Vec::from([release.clone(), release]), Vec::from([inquiry])]);
    }

    #[test]
    fn messages_fill_packets_and_truncated_packets_do_not_panic() {
        let messages: Vec<Message> = (0..100).map(|n| Message::Accept { key: Key(n << 40), ballot: BALLOT }).collect();
        let packets = encode_packets(&messages);
        assert!(packets.len() > 1 && packets.iter().all(|packet| packet.len() <= MAX_WORD));
        assert_eq!(packets.iter().flat_map(|packet| decode_packet(packet)).collect::<Vec<_>>(), messages);
        for cut in 0..packets[0].len() {
            let _some = decode_packet(&packets[0][..cut]);
        }
        assert_eq!(decode_packet(&[4, 6, 1]), [], "another version");
    }
}
