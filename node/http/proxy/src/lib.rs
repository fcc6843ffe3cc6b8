//! The HTTP proxy: a process on each node that ends TLS and passes requests to replicas. It outlives the agent, and
//! serves the table that it was given last. One thread handles all connections.
//!
//! | module | job |
//! |---|---|
//! | `supervisor`, `control` | the agent's side: starts, configures and replaces the process |
//! | `process` | its listeners and its control socket |
//! | `limits`, `clients` | what a client may take, and the connections that it has |
//! | `connection`, `tls`, `framing`, `escape` | serve one connection |
//! | `router`, `request`, `headers`, `steps`, `passwords`, `forward_auth` | choose a route, and run its middlewares |
//! | `pool`, `backend` | choose a replica, and keep connections to it |
//! | `health`, `reach` | notice routes and replicas that keep failing |
//! | `body`, [`access_log`] | stream bodies, and record each request |

pub mod access_log;
mod backend;
mod body;
mod clients;
mod connection;
mod control;
mod escape;
mod forward_auth;
mod framing;
mod headers;
mod health;
mod limits;
mod passwords;
mod pool;
mod process;
mod reach;
mod request;
mod router;
mod steps;
mod supervisor;
#[cfg(test)]
mod tests;
mod tls;

pub use control::{Counters, DURATION_BUCKETS, Identity, Keys, Ports, Statistics};
pub use process::run;
pub use supervisor::{Supervisor, quiesce, read_statistics, remove};
