//! HTTP routes: which host names and paths lead to a service, and what happens to a request on the way.
//!
//! | module | job |
//! |---|---|
//! | `name`, `route`, `middleware` | the model |
//! | [`native`], `traefik`, `declared` | read the routes of one service, from dunlin's key and other tools' labels |
//! | `refusal` | why a route is not served |
//! | `table` | the routes and replicas that a node gives to its proxy, and the choice of a route for a request |
//! | `verdict` | whether clients accept a certificate |
//!
//! A reader never drops what it does not understand, because that may be a password. It refuses the route instead.
#![cfg_attr(not(test), no_std)]
#![forbid(unsafe_code)]

extern crate alloc;

mod declared;
mod middleware;
mod name;
pub mod native;
mod refusal;
mod route;
mod table;
#[cfg(test)]
mod tests;
mod traefik;
mod verdict;

pub use declared::{Declared, DeclaredRoute, Definition, MAX_ROUTES, Source, X_PORTS_LABEL};
pub use middleware::{AddressRange, BasicAuth, Cors, ForwardAuth, Middleware, Origin, PasswordHash, Rewrite};
pub use name::{HostName, PRIVATE_ZONES};
pub use refusal::Refusal;
pub use route::{PathMatch, Protocol, Route, Scheme};
pub use table::{Backend, Choice, Entry, Table, choose, clean_path};
pub use verdict::{ChainFlaw, ChainVerdict};

/// The path at which a proxy answers with its node's token, under any host name and without TLS.
pub const TOKEN_PATH: &str = "/.well-known/dunlin-proxy";
