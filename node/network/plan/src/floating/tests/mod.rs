//! Tests of the elections on simulated hosts and a simulated wire, in virtual time.

mod routed;
mod sweep;
mod wire;
mod world;
