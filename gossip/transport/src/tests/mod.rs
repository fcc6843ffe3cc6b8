//! Black-box tests with real endpoints on loopback.

mod cluster;
mod forged;
mod joining;
mod transport;
mod trust;
