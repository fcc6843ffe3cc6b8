//! The harness of the end-to-end tests: clusters of real processes, fault injection, and waits with deadlines.

pub mod cluster;
pub mod env;
pub mod hosts;
pub mod https;
pub mod large;
pub mod netns;
pub mod parity;
pub mod query;
pub mod s3;
pub mod site;
pub mod upgrade;
pub mod viewer;
pub mod web;

pub use dunlin_test_host::wait;
