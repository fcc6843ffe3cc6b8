//! The extension section: the tagged fields at the end of a payload.
//!
//! ```text
//! ee ee ef   count   (tag, length, bytes)...   tags ascend
//! ```
//!
//! A field with its default value has no entry, and a section without entries is omitted. So a new field changes no
//! existing payload and no revision. A reader skips unknown tags.
//! [`WireVersion::coverage`](crate::wire::WireVersion::coverage) notices them, because the value then encodes to fewer
//! bytes than the payload has.

use alloc::vec::Vec;

use serde::de::{DeserializeOwned, Error, SeqAccess};
use serde::ser::SerializeTuple;
use serde::{Serialize, Serializer};

use crate::wire::codec::{self, DecodeError};

/// Padding before [`START`]. A reader consumes one byte for each absent tail, and tries at most two tails after the
/// last one that is present. No tail begins with this byte or with `START`.
const PADDING: u8 = 0xee;
/// The last byte before the entries.
const START: u8 = 0xef;
const MARKER: [u8; 3] = [PADDING, PADDING, START];

/// The entries of a section: tags and encoded values.
#[derive(Default)]
pub(super) struct Section(Vec<(u16, Vec<u8>)>);

impl Section {
    /// The most sequence elements that [`Self::read`] consumes.
    pub(super) const ELEMENTS: usize = MARKER.len() + 1;

    /// Appends a field unless it has its default value.
    pub(super) fn put<T: Serialize + Default + PartialEq>(&mut self, tag: u16, value: &T) {
        if !is_default(value) {
            self.0.push((tag, codec::encode(value)));
        }
    }

    /// Decodes a field, or returns its default if the section has no entry for it.
    pub(super) fn get<T: DeserializeOwned + Default>(&self, tag: u16) -> Result<T, DecodeError> {
        match self.0.iter().find(|(found, _)| *found == tag) {
            Some((_, bytes)) => codec::decode_known(bytes).map(|(value, _)| value),
            None => Ok(T::default()),
        }
    }

    /// Reads the section after the tails. It is empty if the payload ends there or continues with something else.
    pub(super) fn read<'de, A: SeqAccess<'de>>(seq: &mut A) -> Result<Self, A::Error> {
        for _ in MARKER {
            // Reading one byte fails only at the end of the payload.
            match seq.next_element::<u8>().ok().flatten() {
                Some(PADDING) => {}
                Some(START) => return Self::read_entries(seq),
                Some(_) | None => break,
            }
        }
        Ok(Self::default())
    }

    fn read_entries<'de, A: SeqAccess<'de>>(seq: &mut A) -> Result<Self, A::Error> {
        let entries: Vec<(u16, Vec<u8>)> = super::record::next(seq)?;
        if !entries.is_sorted_by(|a, b| a.0 < b.0) {
            return Err(A::Error::custom("extension tags do not ascend"));
        }
        Ok(Self(entries))
    }
}

impl Serialize for Section {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0.is_empty() {
            return serializer.serialize_tuple(0)?.end();
        }
        (MARKER, &self.0).serialize(serializer)
    }
}

/// True if a field is omitted from bytes and from JSON.
pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// True if each tag is greater than the one before. [`record!`](super::record::record) checks this at compile time.
pub(super) const fn tags_ascend(tags: &[u16]) -> bool {
    match tags {
        [first, rest @ ..] if !rest.is_empty() => *first < rest[0] && tags_ascend(rest),
        _ => true,
    }
}
