//! Tests of the drivers as a whole.

pub(crate) mod adoption;
mod docker;
