//! Tests of the whole package.

mod golden;
mod year;
