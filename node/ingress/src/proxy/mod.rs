//! The proxy: a small process that passes on connections which the kernel cannot translate.
//!
//! It serves cluster ports to clients at `localhost` and to IPv6 clients, and it keeps alive the unix sockets that
//! containers mount. It outlives the agent, and makes no decisions.
//!
//! | module | job |
//! |---|---|
//! | `client` | [`Proxy`], with which the agent starts, adopts and configures the process; all calls block |
//! | `control` | the messages between the two |
//! | `process` | the process: its control socket, and its tables of routes and sockets |
//! | `tcp`, `udp`, `unix` | pass on the traffic of one route or socket |
//! | `budget` | limits connections and open files |

mod budget;
mod client;
mod control;
mod process;
mod tcp;
#[cfg(test)]
mod tests;
mod udp;
mod unix;

pub use budget::ACCEPT_PAUSE;
pub use client::{Error, Proxy, remove};
pub use control::{Route, SocketRoute};
pub use process::{bind_outside, run};
pub use tcp::{BACKLOG, KEEPALIVE, find_original_address};
