//! Tests of several nodes together.

mod claim_model;
mod stories;
