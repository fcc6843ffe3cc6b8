//! Container images on one node's disk.
//!
//! A [`Store`] holds blobs under their digests, and a catalog of the images whose blobs are all there. [`archive`]
//! reads what `docker save` writes, and writes what `docker load` reads. [`files`] packs a folder as an image. Every
//! call blocks, and none holds a layer in memory.
//!
//! This package opens no sockets, knows no peers, and does not decide which images a node needs.

pub mod archive;
mod blobs;
mod catalog;
mod digest;
mod error;
pub mod files;
mod manifest;
mod password;
#[cfg(test)]
mod tests;

pub use blobs::{BlobWriter, Space, Store};
pub use catalog::{Entry, KEEP_LOOSE_BLOBS, KEEP_UNUSED_IMAGES};
pub use digest::Digest;
pub use error::StoreError;
pub use manifest::{Descriptor, MAX_MANIFEST, Manifest};
pub use password::Password;
