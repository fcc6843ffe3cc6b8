//! Parses a Compose file into the service specifications that a cluster stores.
//!
//! The format is the Compose Specification plus one extension block, `x-dunlin`. The main rule is that *nothing is
//! dropped silently*. A key is refused only if ignoring it would cause damage. Otherwise dunlin implements it, or does
//! the nearest thing and warns once. Every error has a position, a reason and a remedy. An unknown key is refused with
//! the nearest valid key as a suggestion. One pass finds all problems of a file, so the author can fix them together.
//!
//! Reading order: [`diagnostic`] (errors and warnings), `encoding`, [`tree`] (YAML with positions), `layout` (tolerant
//! indentation), `resets` (`!reset`), `interpolate` (`${V:-d}`), `dotenv`, `files` (merging, `include`, `extends`),
//! `schema` (all valid keys), `value` (typed reading), `fields` (the meaning of each key), `parse` (the entry points).
//! `outline` stops after the merge. [`export`] goes the other way, from specifications to a file.
//!
//! These rules apply where Compose leaves the behaviour open or where dunlin differs:
//! - A service without `image` or `build` is a host process. Its arguments are `entrypoint` followed by `command`.
//! - A missing reservation defaults to the limit of the same resource, or else to [`Resources::DEFAULT_REQUEST`].
//! - A plain scalar keeps its text: `A: 1.10` in `environment` means `1.10`, which Compose turns into `1.1`.
//! - An unquoted `;`, `|` or `<` ends a container's string command, as in Compose. A process with one is refused.
//! - A service is a job if another waits for it to complete (`depends_on`), unless its `deploy.mode` says otherwise.
//! - A condition in `deploy.restart_policy` wins over `restart`. Without such a condition, `restart` applies.
//!
//! This crate never reads a file, the environment or a clock, and `no_std` enforces that. The caller supplies the text,
//! the variables and a function that reads referenced files.
//!
//! [`Resources::DEFAULT_REQUEST`]: dunlin_gossip::model::Resources::DEFAULT_REQUEST
#![cfg_attr(not(test), no_std)]
#![forbid(unsafe_code)]

extern crate alloc;

mod build;
pub mod diagnostic;
mod dotenv;
mod encoding;
pub mod export;
mod external;
mod fields;
mod files;
mod interpolate;
mod layout;
mod outline;
mod parse;
mod pre_start;
mod resets;
mod schema;
#[cfg(test)]
mod tests;
pub mod tree;
mod value;
mod words;

pub use build::{Build, BuildContext, BuildSecret, Dockerfile};
pub use diagnostic::Diagnostic;
pub use dotenv::{Dotenv, dotenv};
pub use encoding::{EncodingError, decode_text, is_utf16};
pub use external::external_folder;
pub use fields::{UnquotedVariable, is_reference, parse_constraint};
pub use files::Proxies;
pub use outline::{Outline, merge_uninterpolated, outline};
pub use parse::{ParseOptions, Project, Source, normalize_name, parse, parse_with, stack_name};
pub use pre_start::find_step_owner;
