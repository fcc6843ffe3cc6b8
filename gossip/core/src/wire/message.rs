//! The format of all frames on a link: `{version, head length, head, records}`.
//!
//! The head is an encoded [`Head`]. The records follow as `{length, bytes}`, exactly as their authors wrote them, so
//! forwarding never re-encodes them. A frame carries the version that introduced its kind. A node sends a peer only
//! versions that the peer supports, and drops and counts frames of a version that it does not support itself.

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
use crate::member::MemberEntry;
use crate::state::walk::Walk;

const PREFIX: usize = 5;
/// The buffer capacity reserved for the head. It fits most heads, including digests.
const HEAD: usize = 160;

/// The first frame in each direction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// The sender's generation.
    pub(crate) generation: Generation,
    /// The newest generation of the receiver that the sender knows.
    pub(crate) known: Option<Generation>,
    /// The sender's root hash, for the receiver to compare.
    pub(crate) root: u64,
    /// The sender has synced since its boot.
    pub(crate) synced: bool,
    /// The sender has no records and wants a full copy.
    pub(crate) empty: bool,
    /// The number of live members that the sender knows. A receiver that knows more sends its member list. Zero, which
    /// is never a real count, always requests the list; `u32::MAX` never does.
    pub(crate) members: u32,
    /// The sender's own admission, for a receiver that has not heard of it.
    pub(crate) admission: Option<Arc<[u8]>>,
}

/// The head of a frame: its kind and parameters.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Head {
    /// The greeting that opens a link.
    Hello(Hello),
    /// New records. With a stamp, the sender requests a `Stored` reply once they are on disk.
    Push(Option<Hlc>),
    /// The sender has stored the batch with this stamp on disk.
    Stored(Hlc),
    /// One step of the anti-entropy walk.
    Walk(Vec<Walk>),
    /// The walk is complete.
    WalkEnd,
    /// The sender requests a full copy.
    CopyRequest,
    /// A part of a full copy. The flag is true in the last part.
    CopyPart(bool),
    /// The sender's member list, or as much of it as fits into [one frame](MEMBERS_PART).
    Members(Vec<MemberEntry>),
    /// The sender is leaving deliberately.
    Goodbye,
    /// The sender has new records with these hashes. With no hashes, the frame carries a walk's records (see
    /// [`repair_frame`]).
    Digest(Vec<u64>),
    /// The records on this link had already arrived on another, so the receiver should send only hashes.
    Prune,
    /// The sender lacks the records with these hashes, and wants new records on this link from now on.
    Graft(Vec<u64>),
    /// This record proves that the receiver was left behind. The frame's records list the other departed nodes.
    LeftBehind(Arc<[u8]>),
    /// A greeting that only the next version knows.
    Rehearsal(u64),
}

/// The decoded content of a frame, as its sender built it.
#[derive(Debug)]
pub(crate) struct FrameContent {
    pub(crate) head: Head,
    pub(crate) records: Vec<Record>,
}

impl Head {
    /// The wire version that introduced this kind of frame.
    pub(crate) const fn version(&self) -> WireVersion {
        match self {
            Self::Rehearsal(_) => WireVersion::NEXT,
            Self::Hello(_) | Self::Push(_) | Self::Stored(_) | Self::Walk(_) | Self::WalkEnd => WireVersion::FIRST,
            Self::CopyRequest | Self::CopyPart(_) | Self::Members(_) | Self::Goodbye => WireVersion::FIRST,
            Self::Digest(_) | Self::Prune | Self::Graft(_) | Self::LeftBehind(_) => WireVersion::FIRST,
        }
    }
}

/// Most members in one frame. Twice as many entries of the largest size could not be decoded.
pub(crate) const MEMBERS_PART: usize = 8_192;

/// Classifies a received frame for the counters. Returns `None` if the frame is unreadable.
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

/// Builds a frame without records.
pub(crate) fn frame(head: Head) -> Frame {
    with_records(head, Vec::new())
}

/// Builds a frame with records. The caller must respect the size limit (see [`chunks`]).
pub(crate) fn with_records(head: Head, records: Vec<Record>) -> Frame {
    let version = u8::try_from(head.version().0).unwrap_or(u8::MAX);
    let size: usize = records.iter().map(|record| record.bytes().len() + 4).sum();
    let mut bytes = Vec::with_capacity(PREFIX + HEAD + size);
    // The length of the head is filled in after the head is written.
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
    Frame::new(Arc::from(bytes), FrameContent { head, records })
}

/// Builds a frame with records that a walk found missing. Its head is an empty digest, which distinguishes it from a
/// push: the receiver must not count it as a push or use it to detect redundant links.
pub(crate) fn repair_frame(records: Vec<Record>) -> Frame {
    with_records(Head::Digest(Vec::new()), records)
}

/// Splits records into chunks that each fit a frame of `room` bytes or are a single record. Usually there is one chunk.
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

/// Decodes the head of a received frame and returns the offset of its records. Refuses versions above `most`.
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

/// Returns the bytes of the record at an offset in a frame, and the next offset. `None` at the end or on corruption.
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
    fn frame_round_trips_and_truncation_does_not_panic() {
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
    fn control_frames_keep_their_bytes() {
        assert_eq!(frame(Head::Stored(Hlc(7))).bytes()[..], [1, 0, 0, 0, 2, 2, 7]);
        assert_eq!(frame(Head::Goodbye).bytes()[..], [1, 0, 0, 0, 1, 8]);
        let digest = [1, 0, 0, 0, 12, 9, 2, 7, 253, 8, 7, 6, 5, 4, 3, 2, 1];
        assert_eq!(frame(Head::Digest(alloc::vec![7, 0x0102_0304_0506_0708])).bytes()[..], digest);
        assert_eq!(frame(Head::Prune).bytes()[..], [1, 0, 0, 0, 1, 10]);
        assert_eq!(frame(Head::Graft(alloc::vec![9])).bytes()[..], [1, 0, 0, 0, 3, 11, 1, 9]);
        assert_eq!(frame(Head::LeftBehind(Arc::from([5, 6]))).bytes()[..], [1, 0, 0, 0, 4, 12, 2, 5, 6]);
    }

    #[test]
    fn hello_push_and_sync_frames_keep_their_bytes() {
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
            crate::id::hex(repair_frame(one.to_vec()).bytes()),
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
            bytes(&Head::Members(Vec::from([MemberEntry::example()])), &[]),
            "01000000110701fd0807060504030201fb2c01020302"
        );
    }

    #[test]
    fn member_list_of_one_part_decodes_but_twice_as_long_does_not() {
        let is_read = |members| {
            let sent = frame(Head::Members(alloc::vec![MemberEntry::example(); members]));
            open(sent.bytes(), WireVersion::NEXT).is_ok()
        };
        assert!(is_read(MEMBERS_PART));
        assert!(!is_read(2 * MEMBERS_PART));
    }

    #[test]
    fn repair_frame_counts_as_sync() {
        let one = || Vec::from([record(1, 2)]);
        assert_eq!(frame_class(repair_frame(one()).bytes()), Some(FrameClass::Sync));
        assert_eq!(frame_class(with_records(Head::Push(None), one()).bytes()), Some(FrameClass::Push));
        assert_eq!(frame_class(frame(Head::Digest(Vec::from([7]))).bytes()), Some(FrameClass::Push));
    }

    #[test]
    fn frame_of_unsupported_version_is_refused() {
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
