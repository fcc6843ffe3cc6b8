//! Tails: the optional groups of fields that format version 1 appended to a payload. No new ones are added.
//!
//! A tail is omitted while it has its default value. A reader consumes one byte to find out whether it is present.

use core::fmt;
use core::marker::PhantomData;

use serde::de::{Error, SeqAccess, Visitor};
use serde::ser::SerializeTuple;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::wire::codec;

/// A group of fields preceded by the byte 2. Its last field may be another tail.
#[derive(PartialEq, Default)]
pub(super) struct Tail<T>(pub(super) T);

/// Precedes a tail.
const PRESENT: u8 = 2;

impl<T: Serialize + Default + PartialEq> Serialize for Tail<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            return self.0.serialize(serializer);
        }
        if self.0 == T::default() {
            return serializer.serialize_tuple(0)?.end();
        }
        let mut tuple = serializer.serialize_tuple(2)?;
        tuple.serialize_element(&PRESENT)?;
        tuple.serialize_element(&self.0)?;
        tuple.end()
    }
}

impl<'de, T: Deserialize<'de> + Default + PartialEq> Deserialize<'de> for Tail<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return T::deserialize(deserializer).map(Self);
        }
        deserializer.deserialize_tuple(2, End(PhantomData))
    }
}

struct End<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de> + Default + PartialEq> Visitor<'de> for End<T> {
    type Value = Tail<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the end of the payload, or a tail")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
        // Reading one byte fails only at the end of the payload.
        match seq.next_element::<u8>() {
            Err(_) | Ok(None) => Ok(Tail::default()),
            Ok(Some(PRESENT)) => {
                let found = seq.next_element::<T>()?.ok_or_else(|| A::Error::custom("a tail has no value"))?;
                // Each value must have exactly one encoding, because hashes are computed over bytes.
                if found == T::default() { Err(A::Error::custom("an empty tail")) } else { Ok(Tail(found)) }
            }
            // A later version appended these bytes. Ignore them.
            Ok(Some(_)) => Ok(Tail::default()),
        }
    }
}

/// A group of fields preceded by the bytes 3 and 4. It follows a chain of [`Tail`]s, however many of those are present.
#[derive(PartialEq, Default)]
pub(super) struct Behind<T>(pub(super) T);

/// The marker bytes before a [`Behind`]. If the preceding [`Tail`] is absent, its reader consumes the first byte.
const BEHIND: [u8; 2] = [3, 4];

impl<T: Serialize + Default + PartialEq> Serialize for Behind<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            return self.0.serialize(serializer);
        }
        if self.0 == T::default() {
            return serializer.serialize_tuple(0)?.end();
        }
        let mut tuple = serializer.serialize_tuple(2)?;
        tuple.serialize_element(&BEHIND)?;
        tuple.serialize_element(&self.0)?;
        tuple.end()
    }
}

impl<'de, T: Deserialize<'de> + Default> Deserialize<'de> for Behind<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return T::deserialize(deserializer).map(Self);
        }
        deserializer.deserialize_tuple(3, BehindTails(PhantomData))
    }
}

struct BehindTails<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de> + Default> Visitor<'de> for BehindTails<T> {
    type Value = Behind<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the end of the payload, or a group after the tails")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
        let [first, second] = BEHIND;
        let mut byte = || seq.next_element::<u8>().ok().flatten();
        let is_there = match byte() {
            Some(found) if found == first => byte() == Some(second),
            found => found == Some(second),
        };
        if !is_there {
            return Ok(Behind::default());
        }
        seq.next_element::<T>()?.map(Behind).ok_or_else(|| A::Error::custom("the group after the tails has no value"))
    }
}

/// An `Option` that is omitted while it is `None`: see [`codec::tail`].
pub(super) struct Optional<T>(pub(super) Option<T>);

impl<T> Default for Optional<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: Serialize> Serialize for Optional<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0.is_none() && !serializer.is_human_readable() {
            return serializer.serialize_tuple(0)?.end();
        }
        self.0.serialize(serializer)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Optional<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        codec::tail(deserializer).map(Self)
    }
}
