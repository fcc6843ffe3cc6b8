//! From a Compose file's text to the specifications that a cluster keeps.
//!
//! The file is the Compose Specification plus one block of our own, `x-dunlin`. The rule above all others: *nothing is
//! dropped silently*. A key is refused only where ignoring it would damage something. Otherwise dunlin does it, or does
//! the nearest thing and says so once. A refusal comes with its place, a reason
//! and a remedy; a key that nobody knows is refused with the nearest one that exists. All problems of a file are found in
//! one pass, since mending one error a run is a waste of a person's time.
//!
//! Reading order: [`problem`] (what is said to the author), `encoding`, `tree` (YAML with places), `layout` (YAML as
//! people indent it), `resets` (`!reset`), `interpolate` (`${V:-d}`), `dotenv`, `files` (what a file takes from
//! others), `schema` (every key there is), `value` (typed reading), `fields` (what each key means),
//! `parse` (the whole).
//!
//! Chosen where Compose leaves it open or where dunlin differs:
//! - A service without `image` or `build` is a process of the host: its arguments are `entrypoint` followed by `command`.
//! - A reservation that is not given is the limit of the same resource, else [`Resources::DEFAULT_REQUEST`]'s share.
//! - A plain scalar keeps its text: `A: 1.10` in `environment` means `1.10`, where Compose makes `1.1` of it.
//! - An unquoted `;`, `|` or `<` ends a container's string command, as in Compose. A process with one is refused.
//! - What others wait to see complete (`depends_on`) is a job, unless its `deploy.mode` says otherwise.
//! - `restart` is the policy if `deploy.restart_policy` states no condition; when both do, the latter wins.
//!
//! This crate must never read a file, the environment or a clock: text, variables and the files that it asks for are given.
//! `no_std` enforces it.
//!
//! [`Resources::DEFAULT_REQUEST`]: dunlin_gossip::model::Resources::DEFAULT_REQUEST
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod build;
mod dotenv;
mod encoding;
mod external;
mod fields;
mod files;
mod interpolate;
mod layout;
mod parse;
pub mod problem;
mod resets;
mod schema;
mod tree;
mod value;
mod words;

pub use build::{Build, BuildContext, BuildSecret, Dockerfile};
pub use dotenv::{Dotenv, dotenv};
pub use encoding::{EncodingError, decode_compose, decode_utf8};
pub use external::{ExternalKind, is_external_name};
pub use fields::is_reference;
pub use files::Proxies;
pub use parse::{Beside, Project, Source, normalize_name, parse, parse_with, stack_name};
pub use problem::Problem;
