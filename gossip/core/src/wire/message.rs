//! What goes over a link, all on this page: `{version, head length, head, records}`.
//!
//! The head is a [`Head`] through the codec; records follow as `{length, bytes}`, exactly as their authors wrote them, so
//! that forwarding never encodes them again. A frame bears the version that brought its kind; nobody is sent one of a version
//! that it does not speak, and one that comes nevertheless is dropped and counted.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::{iter, mem};

use serde::{Deserialize, Serialize};

use super::Record;
use super::codec::{self, DecodeError};
use super::version::WireVersion;
use crate::contract::{Frame, FrameClass};
use crate::hlc::Hlc;
use crate::id::Generation;
use crate::limits::MAX_FRAME;
use crate::member::MemberLine;
use crate::state::walk::Walk;

const PREFIX: usize = 5;
/// Room for most heads, digests among them.
const HEAD: usize = 160;

/// The first frame each way.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// The sender's boot.
    pub(crate) generation: Generation,
    /// The newest boot of the receiver that the sender knows.
    pub(crate) known: Option<Generation>,
    /// The sender's hash for comparison.
    pub(crate) root: u64,
    /// The sender has synced since its boot.
    pub(crate) synced: bool,
    /// The sender holds nothing and wants a full copy.
    pub(crate) empty: bool,
    /// Alive members that the sender knows: who knows more sends its book. Zero, which no node knows, asks for it in
    /// any case, the highest number in none.
    pub(crate) members: u32,
    /// The sender's own admission, for a receiver that has not heard of it.
    pub(crate) admission: Option<Arc<[u8]>>,
}

/// What a frame says.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Head {
    /// Greeting.
    Hello(Hello),
    /// Fresh records; with a stamp, the sender wants to be told when they are on disk.
    Push(Option<Hlc>),
    /// The batch is on disk here.
    Stored(Hlc),
    /// One step of the walk that finds the difference.
    Walk(Vec<Walk>),
    /// The walk has found all that it looked for.
    WalkEnd,
    /// The sender wants everything.
    CopyRequest,
    /// A part of everything; true in the last.
    CopyPart(bool),
    /// The sender's book of members, or as much of it as [one frame](MEMBERS_PART) has.
    Members(Vec<MemberLine>),
    /// The sender leaves on purpose.
    Goodbye,
    /// The sender holds fresh records with these hashes. Without any it brings what a walk found (see [`found`]).
    Digest(Vec<u64>),
    /// What comes over this link came over another before: hashes will do.
    Prune,
    /// The sender lacks the records with these hashes, and wants fresh ones over this link from now on.
    Graft(Vec<u64>),
    /// The receiver was left behind, as this record proves. The records are those which say who else is gone.
    LeftBehind(Arc<[u8]>),
    /// A greeting that only the next version knows.
    Rehearsal(u64),
}

/// A frame's content, as its sender had it.
#[derive(Debug)]
pub(crate) struct Said {
    pub(crate) head: Head,
    pub(crate) records: Vec<Record>,
}

impl Head {
    /// The version that brought it.
    pub(crate) const fn version(&self) -> WireVersion {
        match self {
            Self::Rehearsal(_) => WireVersion::NEXT,
            Self::Hello(_) | Self::Push(_) | Self::Stored(_) | Self::Walk(_) | Self::WalkEnd => WireVersion::FIRST,
            Self::CopyRequest | Self::CopyPart(_) | Self::Members(_) | Self::Goodbye => WireVersion::FIRST,
            Self::Digest(_) | Self::Prune | Self::Graft(_) | Self::LeftBehind(_) => WireVersion::FIRST,
        }
    }
}

/// Members that one frame tells of. With twice as many the largest possible ones would not be read any more.
pub(crate) const MEMBERS_PART: usize = 8_192;

/// What a received frame is for, to be counted. None of what cannot be read.
#[must_use]
pub fn frame_class(bytes: &[u8]) -> Option<FrameClass> {
    Some(match open(bytes, WireVersion::NEXT).ok()?.0 {
        Head::Hello(_) | Head::Stored(_) | Head::Members(_) | Head::Goodbye => FrameClass::Control,
        Head::Rehearsal(_) | Head::Prune | Head::Graft(_) | Head::LeftBehind(_) => FrameClass::Control,
        Head::Digest(hashes) if hashes.is_empty() => FrameClass::Sync,
        Head::Push(_) | Head::Digest(_) => FrameClass::Push,
        Head::Walk(_) | Head::WalkEnd | Head::CopyRequest | Head::CopyPart(_) => FrameClass::Sync,
    })
}

/// A frame without records.
pub(crate) fn frame(head: Head) -> Frame {
    with_records(head, Vec::new())
}

/// A frame with records; the caller keeps to the limit (see [`chunks`]).
pub(crate) fn with_records(head: Head, records: Vec<Record>) -> Frame {
    let version = u8::try_from(head.version().0).unwrap_or(u8::MAX);
    let size: usize = records.iter().map(|record| record.bytes().len() + 4).sum();
    let mut bytes = Vec::with_capacity(PREFIX + HEAD + size);
    // How long the head is shows once it is written.
    bytes.extend_from_slice(&[version, 0, 0, 0, 0]);
    codec::append(&mut bytes, &head);
    let head_len = u32::try_from(bytes.len() - PREFIX).unwrap_or(u32::MAX);
    if let Some([_, length @ ..]) = bytes.first_chunk_mut::<PREFIX>() {
        *length = head_len.to_be_bytes();
    }
    for record in &records {
        bytes.extend_from_slice(&u32::try_from(record.bytes().len()).unwrap_or(u32::MAX).to_be_bytes());
        bytes.extend_from_slice(record.bytes());
    }
    Frame::new(Arc::from(bytes), Said { head, records })
}

/// A frame with records that a walk found missing. A head without a meaning of its own, so that it is told from a push: who
/// receives it shall neither count it as one nor judge by it what comes twice.
pub(crate) fn found(records: Vec<Record>) -> Frame {
    with_records(Head::Digest(Vec::new()), records)
}

/// Cuts records into runs, each of which fits a frame of `room` bytes (or is one record). Nearly always all of them do.
pub(crate) fn chunks(mut records: Vec<Record>, room: usize) -> impl Iterator<Item = Vec<Record>> {
    let room = room.min(MAX_FRAME - 1_024);
    iter::from_fn(move || {
        if records.is_empty() {
            return None;
        }
        let mut size = 0;
        let fits = |record: &&Record| {
            size += record.bytes().len() + 4;
            size <= room
        };
        let count = records.iter().take_while(fits).count().max(1);
        let rest = records.split_off(count);
        Some(mem::replace(&mut records, rest))
    })
}

/// A received frame's head, and where its records begin, for who speaks so much.
pub(crate) fn open(bytes: &[u8], most: WireVersion) -> Result<(Head, usize), DecodeError> {
    let (prefix, rest) = bytes.split_first_chunk::<PREFIX>().ok_or(DecodeError)?;
    let [version, length @ ..] = *prefix;
    if bytes.len() > MAX_FRAME {
        return Err(DecodeError);
    }
    let length = usize::try_from(u32::from_be_bytes(length)).map_err(|_| DecodeError)?;
    let head: Head = codec::decode(rest.get(..length).ok_or(DecodeError)?)?;
    if head.version() > most || u16::from(version) != head.version().0 {
        return Err(DecodeError);
    }
    Ok((head, PREFIX + length))
}

/// The record at a place in a frame, as bytes, and the next place; none at the end or where the frame is broken.
pub(crate) fn record_at(bytes: &[u8], at: usize) -> Option<(&[u8], usize)> {
    let (length, rest) = bytes.get(at..)?.split_first_chunk::<4>()?;
    let length = usize::try_from(u32::from_be_bytes(*length)).ok()?;
    Some((rest.get(..length)?, at + 4 + length))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Actor, NodeId};
    use crate::state::State;
    use crate::wire::{RecordId, Stamp};

    const ACTOR: Actor = Actor { node: NodeId([1; 16]), generation: Generation(3) };

    fn record(n: u8, size: usize) -> Record {
        let stamp = Stamp::Sequence { generation: Generation(3), sequence: 4 };
        Record::write(RecordId::header(NodeId([n; 16])), stamp, Hlc(5), Some(&alloc::vec![n; size]))
    }

    #[test]
    fn frames_read_back_and_no_cut_panics() {
        let records = [record(1, 10), record(2, 300)];
        let bytes = with_records(Head::Push(Some(Hlc(7))), records.to_vec()).bytes().clone();
        let (head, mut at) = open(&bytes, WireVersion::FIRST).expect("own frame");
        assert_eq!(head, Head::Push(Some(Hlc(7))));
        for wanted in &records {
            let (found, next) = record_at(&bytes, at).expect("own record");
            assert_eq!(found, &wanted.bytes()[..]);
            at = next;
        }
        assert_eq!(record_at(&bytes, at), None);
        for cut in 0..bytes.len() {
            if let Ok((_, mut at)) = open(&bytes[..cut], WireVersion::FIRST) {
                while let Some((_, next)) = record_at(&bytes[..cut], at) {
                    at = next;
                }
            }
        }
    }

    #[test]
    fn the_bytes_of_a_frame_are_fixed() {
        assert_eq!(frame(Head::Stored(Hlc(7))).bytes()[..], [1, 0, 0, 0, 2, 2, 7]);
        assert_eq!(frame(Head::Goodbye).bytes()[..], [1, 0, 0, 0, 1, 8]);
        let digest = [1, 0, 0, 0, 12, 9, 2, 7, 253, 8, 7, 6, 5, 4, 3, 2, 1];
        assert_eq!(frame(Head::Digest(alloc::vec![7, 0x0102_0304_0506_0708])).bytes()[..], digest);
        assert_eq!(frame(Head::Prune).bytes()[..], [1, 0, 0, 0, 1, 10]);
        assert_eq!(frame(Head::Graft(alloc::vec![9])).bytes()[..], [1, 0, 0, 0, 3, 11, 1, 9]);
        assert_eq!(frame(Head::LeftBehind(Arc::from([5, 6]))).bytes()[..], [1, 0, 0, 0, 4, 12, 2, 5, 6]);
    }

    #[test]
    fn the_bytes_of_greetings_pushes_and_syncs_are_fixed() {
        let bytes = |head: &Head, records: &[Record]| {
            let frame = with_records(head.clone(), records.to_vec());
            crate::id::hex(frame.bytes())
        };
        let hello = Hello {
            generation: Generation(300),
            known: Some(Generation(7)),
            root: 0x0102_0304_0506_0708,
            synced: true,
            empty: false,
            members: 9,
            admission: Some(Arc::from([5, 6])),
        };
        assert_eq!(bytes(&Head::Hello(hello.clone()), &[]), "010000001600fb2c010107fd080706050403020101000901020506");
        let stranger = Hello { known: None, admission: None, ..hello };
        assert_eq!(bytes(&Head::Hello(stranger), &[]), "010000001200fb2c0100fd080706050403020101000900");
        let one = [record(1, 2)];
        assert_eq!(
            bytes(&Head::Push(None), &one),
            "010000000201000000001c01012010010101010101010101010101010101010103040501020101"
        );
        assert_eq!(
            bytes(&Head::Push(Some(Hlc(7))), &one),
            "01000000030101070000001c01012010010101010101010101010101010101010103040501020101"
        );
        assert_eq!(
            crate::id::hex(found(one.to_vec()).bytes()),
            "010000000209000000001c01012010010101010101010101010101010101010103040501020101"
        );
        assert_eq!(bytes(&Head::WalkEnd, &[]), "010000000104");
        assert_eq!(bytes(&Head::CopyRequest, &[]), "010000000105");
        assert_eq!(
            bytes(&Head::CopyPart(true), &one),
            "010000000206010000001c01012010010101010101010101010101010101010103040501020101"
        );
        let leaves = Vec::from([([1; 8], [2; 8])]);
        let walk = Vec::from([Walk::Leaves { prefix: 3 << 60, depth: 1, leaves }, Walk::Want(Vec::from([[4; 8]]))]);
        assert_eq!(
            bytes(&Head::Walk(walk), &[]),
            "0100000028030201fd000000000000003001010101010101010101020202020202020202010404040404040404"
        );
        let hashes = bytes(&Head::Walk(Vec::from([crate::state::walk::start(&State::new(ACTOR))])), &[]);
        assert_eq!(hashes, ["010000008603010001", &"00".repeat(130)].concat());
        assert_eq!(
            bytes(&Head::Members(Vec::from([MemberLine::example()])), &[]),
            "01000000110701fd0807060504030201fb2c01020302"
        );
    }

    #[test]
    fn a_part_of_a_book_of_members_can_be_read_and_two_in_one_could_not() {
        let is_read = |members| {
            let told = frame(Head::Members(alloc::vec![MemberLine::example(); members]));
            open(told.bytes(), WireVersion::NEXT).is_ok()
        };
        assert!(is_read(MEMBERS_PART));
        assert!(!is_read(2 * MEMBERS_PART));
    }

    #[test]
    fn what_a_walk_found_counts_as_sync() {
        let one = || Vec::from([record(1, 2)]);
        assert_eq!(frame_class(found(one()).bytes()), Some(FrameClass::Sync));
        assert_eq!(frame_class(with_records(Head::Push(None), one()).bytes()), Some(FrameClass::Push));
        assert_eq!(frame_class(frame(Head::Digest(Vec::from([7]))).bytes()), Some(FrameClass::Push));
    }

    #[test]
    fn a_frame_of_a_version_that_is_not_spoken_is_refused() {
        let next = frame(Head::Rehearsal(7));
        assert_eq!(next.bytes()[..], [2, 0, 0, 0, 2, 13, 7]);
        assert!(open(next.bytes(), WireVersion::FIRST).is_err());
        assert_eq!(open(next.bytes(), WireVersion::NEXT), Ok((Head::Rehearsal(7), 7)));
        assert!(open(&[1, 0, 0, 0, 2, 13, 7], WireVersion::NEXT).is_err(), "a kind in a version that lacked it");
        assert!(open(&[2, 0, 0, 0, 1, 8], WireVersion::NEXT).is_err(), "one kind, one encoding");
    }

    #[test]
    fn chunks_fit_and_lose_nothing() {
        let records: Vec<Record> = (0..50).map(|n| record(n, 1_000)).collect();
        let runs: Vec<Vec<Record>> = chunks(records.clone(), 4_096).collect();
        assert!(runs.iter().all(|run| run.len() <= 4));
        assert_eq!(runs.concat(), records);
    }
}
