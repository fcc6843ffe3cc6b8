//! Copies folders and files to another host, exactly, while an application writes to them.
//!
//! A [`Sender`] makes passes over its roots, and each pass sends what differs from the copy. [`receive`] applies them
//! to a [`Staging`] folder for each root. The last pass needs the writers to be stopped, and ends with a comparison of
//! both sides. [`install`] then renames a copy to its place.
//!
//! Every call blocks. This package opens no sockets, and does not decide when data moves.

mod attributes;
mod blocks;
mod error;
mod file_system;
mod receive;
mod send;
mod staging;
#[cfg(test)]
mod tests;
mod tree;
mod wire;

pub use error::CopyError;
pub use receive::receive;
pub use send::{Progress, Sender};
pub use staging::{CopyId, Staging, discard, install, is_occupied};
