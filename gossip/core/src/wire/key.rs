//! A register's key, stored as a slice of shared bytes, usually those of its record.
//!
//! A cluster has one record per replica, and a separate copy of the key would be a tenth of a record's memory. So the
//! key shares the record's bytes and keeps them alive.
//!
//! Order, hash and encoding depend only on the key's content, not on where it is stored.

use alloc::sync::Arc;
use core::borrow::Borrow;
use core::cmp::Ordering;
use core::fmt;
use core::hash::{Hash, Hasher};
use core::ops::Deref;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Identifies a register within its class and kind.
#[derive(Clone)]
pub struct Key {
    bytes: Arc<[u8]>,
    start: u16,
    len: u16,
}

impl Key {
    /// Creates a key that is a slice of `bytes`. Offset and length saturate at 16 bits; no reader accepts such a key.
    pub(super) fn within(bytes: Arc<[u8]>, start: usize, len: usize) -> Self {
        let short = |count| u16::try_from(count).unwrap_or(u16::MAX);
        Self { bytes, start: short(start), len: short(len) }
    }

    /// The whole buffer that contains the key.
    pub(super) const fn source(&self) -> &Arc<[u8]> {
        &self.bytes
    }

    /// The bytes that follow the key in its buffer.
    pub(super) fn followed_by(&self) -> &[u8] {
        self.bytes.get(usize::from(self.start) + usize::from(self.len)..).unwrap_or_default()
    }
}

impl From<&[u8]> for Key {
    /// Truncates a key to 65,535 bytes. That is far above the limit, so no reader accepts it either way.
    fn from(key: &[u8]) -> Self {
        let len = u16::try_from(key.len()).unwrap_or(u16::MAX);
        Self { bytes: Arc::from(key.get(..usize::from(len)).unwrap_or(key)), start: 0, len }
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&crate::id::hex(self))
    }
}

impl Deref for Key {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        let start = usize::from(self.start);
        self.bytes.get(start..start + usize::from(self.len)).unwrap_or_default()
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        (**self).cmp(other)
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}

impl Serialize for Key {
    /// Writes the same bytes as a sequence of `u8`, but in one call.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self)
    }
}

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes: Arc<[u8]> = Arc::deserialize(deserializer)?;
        let len =
            u16::try_from(bytes.len()).map_err(|_| serde::de::Error::custom("a key of more than 65,535 bytes"))?;
        Ok(Self { bytes, start: 0, len })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::codec;

    /// Where the bytes are stored makes no difference.
    #[test]
    fn key_within_record_equals_standalone_key() {
        let alone = Key::from(&b"shop/web"[..]);
        let record: Arc<[u8]> = Arc::from(&b"\x01shop/web and more"[..]);
        let within = Key::within(Arc::clone(&record), 1, 8);
        assert!(Arc::ptr_eq(within.source(), &record), "it shares the record's bytes");
        assert_eq!((&within, within.len(), within.followed_by()), (&alone, 8, &b" and more"[..]));
        assert_eq!(*Key::within(record, 12, 8), *b"", "a slice out of bounds is empty");
    }

    /// The positions of registers in the trie and on disk depend on these bytes.
    #[test]
    fn key_encodes_like_byte_vector() {
        for len in [0, 1, 24, 250, 251, 600] {
            let key = alloc::vec![7_u8; len];
            let written = codec::encode(&Key::from(&key[..]));
            assert_eq!(written, codec::encode(&key));
            assert_eq!(codec::decode(&written), Ok(Key::from(&key[..])));
        }
    }
}
