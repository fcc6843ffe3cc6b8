//! Reads JSON that an older or newer build wrote: an agent's rows, or a simulator's report.
//!
//! A field that is absent, null or of another type is empty, zero or false, and unknown fields are skipped. This is a
//! deserializer instead of `#[serde(default)]` on each row, which would cover only absent fields and would appear in
//! the schemas.

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Deserializer, IntoDeserializer, Visitor};
use serde_json::{Error, Value};

/// Reads rows from JSON. A field that is absent, null or of another type is empty, and unknown fields are skipped.
#[must_use]
pub fn read_lenient<T: DeserializeOwned + Default>(value: &Value) -> T {
    try_read(value).unwrap_or_default()
}

/// Reads like [`read_lenient`], but without a default for the whole value.
///
/// # Errors
/// `T` is a list and the value is not: an empty list would claim that nothing exists.
pub fn try_read<T: DeserializeOwned>(value: &Value) -> Result<T, Error> {
    T::deserialize(Lenient { value, is_root: true })
}

struct Lenient<'a> {
    value: &'a Value,
    is_root: bool,
}

const fn part(value: &Value) -> Lenient<'_> {
    Lenient { value, is_root: false }
}

impl<'de> IntoDeserializer<'de, Error> for Lenient<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Implements the methods for plain types: the value if it has that type, else the type's default.
macro_rules! or_default {
    ($($method:ident $visit:ident,)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit(serde::Deserialize::deserialize(self.value).unwrap_or_default())
        }
    )*};
}

impl<'de> Deserializer<'de> for Lenient<'de> {
    type Error = Error;

    or_default! {
        deserialize_bool visit_bool,
        deserialize_i32 visit_i32,
        deserialize_i64 visit_i64,
        deserialize_u8 visit_u8,
        deserialize_u16 visit_u16,
        deserialize_u32 visit_u32,
        deserialize_u64 visit_u64,
        deserialize_f64 visit_f64,
        deserialize_string visit_string,
    }

    serde::forward_to_deserialize_any! {
        i8 i16 f32 char str bytes byte_buf unit unit_struct tuple tuple_struct enum identifier ignored_any
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.value.deserialize_any(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.value.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.is_root && !self.value.is_array() {
            return self.value.deserialize_seq(visitor);
        }
        visitor.visit_seq(SeqDeserializer::new(self.value.as_array().into_iter().flatten().map(part)))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let entries = self.value.as_object().into_iter().flatten();
        visitor.visit_map(MapDeserializer::new(entries.map(|(key, value)| (key.as_str(), part(value)))))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_map(MapDeserializer::new(fields.iter().map(|field| (*field, part(&self.value[field])))))
    }
}
