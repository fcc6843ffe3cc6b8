//! Rust code as the users of each release have written it. It stops compiling if a public item of `dunlin-api` changes.
//!
//! The files of a release are never edited, so neither the formatter nor the lints apply to them.

#[macro_use]
mod macros;

#[allow(unused_imports, reason = "the imports are the check")]
#[rustfmt::skip]
mod v0_3;

/// Version 0.4.0.
#[allow(warnings, unused, clippy::all, reason = "the files are frozen")]
#[rustfmt::skip]
pub mod v0_4 {
    pub mod client;
    mod shapes;
}

/// Version 0.5.0. It adds no generic item, so it needs no client of its own.
#[allow(warnings, unused, clippy::all, reason = "the file is frozen")]
#[rustfmt::skip]
mod v0_5 {
    mod shapes;
}
