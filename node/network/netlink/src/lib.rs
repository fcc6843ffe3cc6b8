//! A small blocking netlink client: requests, dumps, notifications and attributes. It knows no family's messages.

mod attributes;
mod socket;

pub use attributes::{Attributes, Body, bytes_at};
pub use nix::sys::socket::SockProtocol;
pub use socket::{APPEND, CREATE, EXCLUSIVE, Socket};
