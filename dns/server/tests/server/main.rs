//! Tests the server over real sockets, with hand-built packets and with real clients.

mod balancers;
mod clients;
mod families;
mod forward;
mod hostile;
mod network;
mod peer;
mod resolved;
mod rfc8906;
mod tcp;
mod wire;
