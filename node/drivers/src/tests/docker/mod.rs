//! Tests the docker driver with a real engine and images built from Debian's `busybox-static`. If either is missing,
//! each test reports a skip.

mod compose;
mod configs;
mod digests;
mod engine;
mod failures;
mod host;
mod images;
mod implicit;
mod journals;
mod keys;
mod names;
mod options;
mod proxy;
mod publishing;
mod registry;
mod reuse;
mod runs;
mod shipments;
mod volumes;
