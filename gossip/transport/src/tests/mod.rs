//! Black-box tests with real endpoints on loopback.

mod cluster;
mod dial_back;
mod forged;
mod joining;
mod sites;
mod transport;
mod trust;
