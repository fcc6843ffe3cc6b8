//! Wire versions: which version a node supports, and how much it understands of other nodes' records.
//!
//! **Formats only grow.** A new version adds fields to a value's extension section (`v1`), or adds new kinds. Existing
//! fields keep their meaning and position. So an older node reads the fields that it knows, stores all bytes and
//! forwards them. Merging must use only fields that every version knows, or two versions would reach different states.
//! Merging reads the kind of a removal and a header's adopted allocations, and both come before any appended field.
//!
//! **Versions are declared.** A node that supports more than the first version declares that in a separate record, in
//! the same batch as its header. No record means the first version. A declaration applies only to the boot that wrote
//! it, because the next boot may run an older build. Two nodes use the newest version that both support, so no node
//! receives a message that it cannot read.
//!
//! **Editing needs the whole value.** A write that reuses parts of an old value would drop the fields that this version
//! does not know. See [`WireVersion::coverage`].

use serde::{Deserialize, Serialize};

use super::{DesiredKind, Kind, Record, codec, rehearsal};
use crate::model::Mode;

/// A version of packets, frames and records. Each version can read all earlier ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct WireVersion(pub u16);

impl WireVersion {
    /// The version of a node that declares none.
    pub const FIRST: Self = Self(1);
    /// The newest version that this build supports.
    pub const CURRENT: Self = Self::FIRST;
    /// The version after the current one. Only the simulator uses it, to rehearse upgrades (see `rehearsal`).
    pub const NEXT: Self = Self(Self::CURRENT.0 + 1);

    /// How much of a record's value this version understands. A tombstone counts as fully understood.
    #[must_use]
    pub fn coverage(self, record: &Record) -> Coverage {
        let Some(payload) = record.payload() else { return Coverage::Whole };
        if !DesiredKind::of(record.id()).is_some_and(DesiredKind::has_checked_fields) {
            return Coverage::Nothing;
        }
        match unknown_suffix(record.id().kind, payload) {
            Some([]) => Coverage::Whole,
            Some(fields) if self >= Self::NEXT && fields == rehearsal::FIELD => Coverage::Whole,
            Some(_) => Coverage::Part,
            None => Coverage::Nothing,
        }
    }
}

/// How much of a value a version understands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Coverage {
    /// All fields.
    Whole,
    /// The leading fields. A later version appended more.
    Part,
    /// Nothing: the kind is unknown or the bytes are unreadable.
    Nothing,
}

/// Returns the bytes after the known fields of a value. `None` for unknown kinds and unreadable payloads.
pub(super) fn unknown_suffix(kind: Kind, payload: &[u8]) -> Option<&[u8]> {
    // The decoder reads past the known fields, so re-encode them to find their length.
    payload.get(kind.reencode(payload)?.len()..)
}

/// Extracts the specification's bytes from a service's value. It skips the mode, which is not part of the revision.
#[must_use]
pub fn specification(value: &[u8]) -> Option<&[u8]> {
    let (mode, _) = codec::decode_known::<Mode>(value).ok()?;
    value.get(codec::encode(&mode).len()..)
}

/// The version record of a node that supports more than the first version.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DeclaredVersion {
    /// The newest version that the node supports. It also supports all earlier ones.
    pub most: WireVersion,
}
