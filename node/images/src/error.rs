//! The errors of the store.

use std::io;
use std::path::PathBuf;

use crate::Digest;

/// Why an operation of the store failed.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The content's digest differs from the digest that the sender declared. Nothing was stored.
    #[error("the content has the digest {found}, not {expected}")]
    WrongDigest {
        /// The digest that the sender declared.
        expected: Digest,
        /// The digest of the content.
        found: Digest,
    },
    /// The write would leave less free disk space than the store reserves.
    #[error("the disk of {} is nearly full: {free} bytes are free, {needed} are needed", .path.display())]
    DiskFull {
        /// The store's directory.
        path: PathBuf,
        /// Free bytes.
        free: u64,
        /// The size of the write plus the reserve.
        needed: u64,
    },
    /// The store does not have this blob.
    #[error("the store lacks the blob {0}")]
    MissingBlob(Digest),
    /// A manifest, a configuration or an archive is malformed.
    #[error("{0}")]
    Invalid(String),
    /// The disk or a stream failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}
