//! Reads the report types from JSON of any version. A field that is missing or has another type reads as zero, empty or
//! `None`, so that the view shows the rest.

use serde::de::value::{Error, MapDeserializer, SeqDeserializer};
use serde::de::{Deserializer, IntoDeserializer, Visitor};
use serde_json::Value;

/// A deserializer that never fails. It supports only the types that reports use.
pub(super) struct Lenient<'a>(pub(super) &'a Value);

impl IntoDeserializer<'_, Error> for Lenient<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Lenient<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_u32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u32(self.0.as_u64().and_then(|number| u32::try_from(number).ok()).unwrap_or(0))
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u64(self.0.as_u64().unwrap_or(0))
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_f64(self.0.as_f64().unwrap_or(0.0))
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_str(self.0.as_str().unwrap_or_default())
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let items = self.0.as_array().map(Vec::as_slice).unwrap_or_default();
        visitor.visit_seq(SeqDeserializer::new(items.iter().map(Lenient)))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let entries = self.0.as_object().into_iter().flatten();
        visitor.visit_map(MapDeserializer::new(entries.map(|(key, value)| (key.as_str(), Lenient(value)))))
    }

    /// Passes every field in the order of its declaration. Indexing returns null for a missing one.
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let values: Vec<&Value> = fields.iter().map(|field| &self.0[field]).collect();
        visitor.visit_seq(SeqDeserializer::new(values.into_iter().map(Lenient)))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 f32 char str bytes byte_buf unit unit_struct newtype_struct tuple tuple_struct enum
        identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize as _;
    use serde_json::json;

    use super::*;
    use crate::cli::{RunOptions, run_reported};
    use crate::report::document::Document;
    use crate::trace::progress::ProgressCounters;

    #[test]
    fn missing_or_mistyped_fields_read_as_empty() {
        let odd = json!({"runs": [{"seed": 7, "nodes": -1, "scenario": 3}], "timeline": 7, "unknown": true});
        let document = Document::deserialize(Lenient(&odd)).expect("it never fails");
        let run = &document.runs[0];
        assert_eq!((run.seed, run.nodes, run.scenario.as_str()), (7, 0, ""));
        assert!(document.timeline.is_empty() && document.slowest.is_none());
    }

    #[test]
    fn report_reads_back_as_written() -> Result<(), Box<dyn std::error::Error>> {
        let options = RunOptions { scenario: "kill-one".to_owned(), nodes: Some(5), seeds: 1..=1, jobs: 1, json: true };
        let written: Value = serde_json::from_str(&run_reported(&options, &ProgressCounters::default())?.1.json)?;
        let read = serde_json::to_value(Document::deserialize(Lenient(&written))?)?;
        for (key, value) in written.as_object().into_iter().flatten().filter(|(key, _)| *key != "runs") {
            assert_eq!(&read[key], value, "{key}");
        }
        assert_eq!(read["runs"][0]["failover_s"], written["runs"][0]["failover_s"]);
        Ok(())
    }
}
