//! Named, typed requests from one agent to another, each on a stream of the transport.
//!
//! A subsystem declares an [`Endpoint`] for a stream of its own format, or a [`Query`] for one answer in JSON. The
//! agent's [`Router`] passes each request to the handler of its name.
//!
//! The two ends may be different releases, so these bytes never change:
//!
//! | part | bytes |
//! |---|---|
//! | header | compact JSON: `{"NAME":REQUEST}`, or `"NAME"` if the request is `()` |
//! | acceptance | the byte 0, and then the endpoint's own format in both directions |
//! | refusal | the byte 1, and then the reason as text |
//!
//! An agent refuses a request whose name it does not know, or which it cannot parse.

mod endpoint;
mod error;
mod router;
mod stream;
#[cfg(test)]
mod tests;

pub use endpoint::{Endpoint, Query};
pub use error::PeerError;
pub use router::Router;
pub use stream::{Incoming, Stream};
