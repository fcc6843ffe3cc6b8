//! Tests the server over real sockets, with hand-built packets and with real clients.

mod allocations;
mod balancers;
mod clients;
mod families;
mod forward;
mod hostile;
mod network;
pub(crate) mod paths;
mod peer;
mod public;
mod relay;
mod resolved;
mod restart;
mod rfc8906;
mod tcp;
mod wire;
