//! Reads typed rows from JSON, and ties each of their fields to the field that the agent serializes.
//!
//! Reading never fails, since the agent may be older or newer. A field that is absent, null or of another type is
//! empty, zero or false, and unknown fields are skipped. That would hide a mistyped name, so [`rows!`] checks names and
//! types at compile time.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::Verdict;
use dunlin_gossip::contract::MemberState;
use dunlin_placement::Score;
use serde_json::{Map, Value};

/// A row, or a field of one.
pub(crate) trait FromJson {
    /// Reads it, or returns the empty value.
    fn from_json(value: &Value) -> Self;
}

/// The JSON form of `Sent` can be read as this type.
pub(super) trait Reads<Sent> {}

/// Compiles only if a field of the agent can be read as `T`.
pub(super) const fn check_field<T: Reads<Sent>, Sent>(_: &Sent) {}

/// Declares rows as `struct Name from AgentType { fields }`, with the fields that commands read.
macro_rules! rows {
    ($($(#[$doc:meta])* struct $name:ident from $sent:ty { $($field:ident: $type:ty,)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, PartialEq, Default)]
        pub(crate) struct $name {
            $(pub(crate) $field: $type,)*
        }

        impl FromJson for $name {
            fn from_json(value: &serde_json::Value) -> Self {
                Self { $($field: FromJson::from_json(&value[stringify!($field)]),)* }
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                serde_json::Value::deserialize(from).map(|value| Self::from_json(&value))
            }
        }

        impl read::Reads<$sent> for $name {}

        const _: fn(&$sent) = |sent| {
            $(read::check_field::<$type, _>(&sent.$field);)*
        };
    )*};
}
pub(super) use rows;

/// Implements both traits for a plain type: how to read it, and which types of the agent it reads.
macro_rules! plain {
    ($type:ty, $read:expr, [$($sent:ty),*]) => {
        impl FromJson for $type {
            fn from_json(value: &Value) -> Self {
                $read(value).map(Into::into).unwrap_or_default()
            }
        }
        $(impl Reads<$sent> for $type {})*
    };
}

// Enums are read as text: a newer agent may send a value that this build does not know.
plain!(String, Value::as_str, [String, &str, Option<String>, MemberState, Option<MemberState>, Verdict]);
plain!(bool, Value::as_bool, [bool]);
plain!(u64, Value::as_u64, [u64, usize, u32, u16, u8]);
plain!(i64, Value::as_i64, [i64, i32]);
plain!(Map<String, Value>, |value: &Value| value.as_object().cloned(), [Score, BTreeMap<String, String>]);

impl FromJson for Value {
    fn from_json(value: &Value) -> Self {
        value.clone()
    }
}

impl<T: FromJson> FromJson for Option<T> {
    fn from_json(value: &Value) -> Self {
        (!value.is_null()).then(|| T::from_json(value))
    }
}

impl<T: FromJson> FromJson for Vec<T> {
    fn from_json(value: &Value) -> Self {
        value.as_array().map_or_else(Self::new, |items| items.iter().map(T::from_json).collect())
    }
}

impl<T: Reads<Sent>, Sent> Reads<Option<Sent>> for Option<T> {}
impl<T: Reads<Sent>, Sent> Reads<Vec<Sent>> for Vec<T> {}
impl<T: Reads<Sent>, Sent> Reads<BTreeSet<Sent>> for Vec<T> {}
