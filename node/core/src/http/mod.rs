//! HTTPS by name: which routes the cluster serves, and which node gets which certificate when.
//!
//! | module | job |
//! |---|---|
//! | `routes` | joins the routes of all services: the owner of each name, shared middlewares, the check of a deploy |
//! | `bypasses` | the warnings about ways around a guard |
//! | [`guesses`] | the port of a route that names none |
//! | [`upstreams`] | the port of each replica, and the routes in the network's map |
//! | [`needs`] | the certificate that each name needs |
//! | [`orders`] | the work that is due on certificates, within the CA's limits |
//! | [`edits`] | the changes by operators |
//!
//! All of it is computed from records, so a restart or the loss of a node forgets nothing.

mod bypasses;
pub mod edits;
pub(crate) mod guesses;
pub mod needs;
pub mod orders;
pub(crate) mod routes;
pub mod upstreams;
