//! The HTTP API of a dunlin agent: its routes, their types, and a blocking [`Client`].
//!
//! Each route is a type, such as [`ListNodes`] or [`ScaleService`], whose fields are the route's parameters. It is
//! declared once, in the module of its subject, and the agent serves the same types.
//!
//! ```no_run
//! use std::path::Path;
//! use std::time::Duration;
//!
//! use dunlin_api::{Ack, Client, ListServices, ScaleBody, ScaleService};
//!
//! # fn main() -> Result<(), dunlin_api::Error> {
//! let client = Client::local(Path::new("/var/lib/dunlin"));
//! let body = ScaleBody { service: "shop/web".into(), replicas: 5, ack: Ack::Default, timeout_ms: 10_000 };
//! let written = client.send(ScaleService, &body, Duration::from_secs(10))?;
//! for row in client.at_least(Some(written.hlc)).get(ListServices)? {
//!     println!("{}: {} of {} ready", row.service, row.ready, row.replicas_wanted);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! The agent may be older or newer than the client. Listings are therefore read with [`read_lenient`], and
//! [`Endpoint::untyped`] returns a response with the fields that this version does not know.

mod access;
mod addresses;
mod backups;
mod client;
mod content;
mod copies;
mod definitions;
mod error;
mod events;
mod health;
mod http;
mod images;
mod move_in;
mod network;
mod nodes;
mod notify;
mod openapi;
mod params;
mod registries;
mod replicas;
mod route;
mod secrets;
mod services;
pub mod session;
pub mod status;
#[cfg(test)]
mod tests;
mod trust;
mod updates;
mod upgrade;
mod volumes;
mod words;
mod write;

pub use access::*;
pub use addresses::*;
pub use backups::*;
pub use client::{Client, Closer, RequestBody, ResponseBody, SOCKET_NAME, Socket, Transport};
pub use content::NoBody;
pub use copies::*;
pub use definitions::*;
pub use dunlin_core::lenient::read_lenient;
pub use dunlin_core::log_frames;
pub use error::*;
pub use events::*;
pub use health::*;
pub use http::*;
pub use images::*;
pub use move_in::*;
pub use network::*;
pub use nodes::*;
pub use notify::*;
pub use openapi::openapi_document;
pub use params::{Param, ParamValue, Params, percent_encode};
pub use registries::*;
pub use replicas::*;
pub use route::{Audience, Effect, Endpoint, ReadAs, Route, all_routes};
pub use secrets::*;
pub use services::*;
pub use trust::*;
pub use updates::*;
pub use upgrade::*;
pub use volumes::*;
pub use words::*;
pub use write::*;
