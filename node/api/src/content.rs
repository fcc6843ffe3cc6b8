//! The kinds of bodies that routes take and return, and their schemas.

use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Value, json};

pub(crate) const JSON: &str = "application/json";
const BYTES: &str = "application/octet-stream";

/// The body of a request or a response. Every type with a schema is a JSON document.
pub(crate) trait Content {
    /// The `content` object of OpenAPI, with a schema for each media type. None if there is no body.
    fn describe(schemas: &mut SchemaGenerator) -> Option<Value>;
}

impl<T: JsonSchema> Content for T {
    fn describe(schemas: &mut SchemaGenerator) -> Option<Value> {
        Some(json!({JSON: {"schema": T::json_schema(schemas)}}))
    }
}

/// The body of a request that has none.
#[derive(Debug)]
pub enum NoBody {}

impl Content for NoBody {
    fn describe(_: &mut SchemaGenerator) -> Option<Value> {
        None
    }
}

pub(crate) fn describe_text(media_type: &str) -> Value {
    json!({media_type: {"schema": {"type": "string"}}})
}

pub(crate) fn describe_bytes(about: &str) -> Value {
    json!({BYTES: {"schema": {"contentMediaType": BYTES, "description": about}}})
}

/// Declares a type that stands for a body which is not JSON, with its `content` object.
macro_rules! raw_content {
    ($(#[$doc:meta])* $name:ident = $content:expr) => {
        $(#[$doc])*
        #[derive(Debug)]
        pub enum $name {}

        impl $crate::content::Content for $name {
            fn describe(_: &mut schemars::SchemaGenerator) -> Option<serde_json::Value> {
                Some($content)
            }
        }
    };
}
pub(crate) use raw_content;
