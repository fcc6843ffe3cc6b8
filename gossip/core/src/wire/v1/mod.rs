//! Format version 1: the bytes of the records whose layout is not simply their fields in order.
//!
//! The [`model`](crate::model) has flat structs. This module implements `Serialize` and `Deserialize` for them, and no
//! other code knows the position of a field. A payload has three parts:
//!
//! 1. The fields that every payload has, in a fixed order.
//! 2. [`tail`]s: nested groups of fields, each omitted while it has its default. They are frozen.
//! 3. The [`extension`] section: tagged fields. **New fields go here**, see `docs/src/design/versions.md`.
//!
//! The JSON of a specification nests its fields as the tails do, because the API was released with that shape.

mod allocation;
mod backup;
mod data;
mod extension;
mod labels;
mod node;
mod record;
mod service;
mod stack;
mod tail;
mod workload;
