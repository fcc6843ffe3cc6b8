//! Immutable text that needs no allocation if it is short.
//!
//! A node clones and compares the names of a replica a dozen times for each record about it. With the text inline, that
//! follows no pointer and counts no reference.

use alloc::string::String;
use alloc::sync::Arc;
use core::cmp::Ordering;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The most bytes that are stored inline.
const INLINE: usize = 14;

/// Text that sorts and serializes like a `str`. Its length alone decides the variant.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum ShortText {
    /// The text, padded with zeros, and its length in the last byte. These bytes sort like the text.
    Inline([u8; INLINE + 1]),
    /// `Arc<str>` would make the type half as large again.
    Shared(Arc<String>),
}

impl ShortText {
    pub(super) fn new(text: &str) -> Self {
        match u8::try_from(text.len()) {
            Ok(len) if text.len() <= INLINE => {
                let mut bytes = [0; INLINE + 1];
                bytes[..text.len()].copy_from_slice(text.as_bytes());
                bytes[INLINE] = len;
                Self::Inline(bytes)
            }
            _ => Self::Shared(Arc::new(text.into())),
        }
    }

    pub(super) fn as_str(&self) -> &str {
        match self {
            // The bytes were copied from a `str`, so they are valid.
            Self::Inline(_) => core::str::from_utf8(self.as_bytes()).unwrap_or_default(),
            Self::Shared(text) => text,
        }
    }

    fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Inline([bytes @ .., len]) => &bytes[..usize::from(*len)],
            Self::Shared(text) => text.as_bytes(),
        }
    }
}

/// Packs inline text into two integers that sort like it. Comparing arrays would call `memcmp`.
#[inline]
fn pack(bytes: &[u8; INLINE + 1]) -> (u64, u64) {
    let number = |chunk: Option<&[u8; 8]>| chunk.copied().map_or(0, u64::from_be_bytes);
    (number(bytes.first_chunk()), number(bytes.last_chunk()))
}

impl Ord for ShortText {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Inline(one), Self::Inline(other)) => pack(one).cmp(&pack(other)),
            _ => self.as_bytes().cmp(other.as_bytes()),
        }
    }
}

impl PartialOrd for ShortText {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Serialize for ShortText {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for ShortText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(|text| Self::new(&text))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::wire::codec;

    proptest! {
        #[test]
        fn text_compares_and_encodes_like_a_string(one in "a{0,16}[b\0é]{0,3}", other in "a{0,16}[b\0é]{0,3}") {
            let text = ShortText::new(&one);
            prop_assert_eq!(text.as_str(), one.as_str());
            prop_assert_eq!(text.cmp(&ShortText::new(&other)), one.cmp(&other));
            prop_assert_eq!(text == ShortText::new(&other), one == other);
            prop_assert_eq!(codec::encode(&text), codec::encode(&one));
            prop_assert!(codec::decode(&codec::encode(&one)) == Ok(text));
        }
    }
}
