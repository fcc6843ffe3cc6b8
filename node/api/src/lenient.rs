//! Reads the rows of an agent that is older or newer than this build.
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

/// Fails if `T` is a list and the value is not: an empty list would claim that nothing exists.
pub(crate) fn try_read<T: DeserializeOwned>(value: &Value) -> Result<T, Error> {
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
        deserialize_string visit_string,
    }

    serde::forward_to_deserialize_any! {
        i8 i16 f32 f64 char str bytes byte_buf unit unit_struct tuple tuple_struct enum identifier ignored_any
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{AllocationRow, CheckRow, NodeRow, StackRow, Verdict};

    #[test]
    fn fields_that_an_older_agent_lacks_are_empty() {
        let row: AllocationRow = read_lenient(&json!({"replica": "shop/web.1", "ended_ms": null}));
        assert_eq!(row, AllocationRow { replica: "shop/web.1".to_owned(), ..AllocationRow::default() });
        let stack: StackRow = read_lenient(&json!({"wave": {"stays": true}}));
        assert!(stack.wave.is_some_and(|wave| wave.stays));
    }

    #[test]
    fn unknown_fields_values_and_types_of_a_newer_agent_do_not_fail() {
        let sent = json!([{"name": "oslo", "state": "asleep", "rack": {"row": 3}, "zone": ["a"], "cpu_milli": 500}]);
        let name = "oslo".to_owned();
        let state = Some("asleep".to_owned());
        let rows: Vec<NodeRow> = try_read(&sent).expect("a list");
        assert_eq!(rows, [NodeRow { name, state, cpu_milli: 500, ..NodeRow::default() }]);
    }

    #[test]
    fn unknown_verdict_is_kept_as_text() {
        let rows: Vec<CheckRow> = read_lenient(&json!([{"verdict": "fail"}, {"verdict": "skipped"}, {}]));
        let verdicts: Vec<Verdict> = rows.into_iter().map(|row| row.verdict).collect();
        assert_eq!(verdicts, [Verdict::Fail, Verdict::Other("skipped".to_owned()), Verdict::Other(String::new())]);
    }

    #[test]
    fn document_that_is_no_list_is_not_read_as_an_empty_one() {
        assert!(try_read::<Vec<NodeRow>>(&json!({"nodes": []})).is_err());
    }
}
