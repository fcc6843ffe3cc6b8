//! Rejections with the images in the nodes' stores.

use alloc::string::String;

use super::table::rejections;
use crate::text::bytes;

rejections! {
    /// A request about a stored image fails.
    pub enum ImageRejection {
        /// The name, the digest or the content of an image is malformed.
        "invalid-image" (BadRequest) {
            InvalidName { text: String } => error("{text} is not an image name") remedy("write NAME or NAME:TAG"),
            InvalidDigest { text: String } => error("{text} is not a SHA-256 digest"),
            InvalidContent { error: String } => error("{error}"),
        }
        /// No node with a container engine has the image's CPU architecture.
        "wrong-architecture" (BadRequest) {
            WrongArchitecture { name: String, built_for: String, offered: String } =>
                error("image {name} is for {built_for}, not for {offered}") remedy("build it with --platform"),
        }
        /// No live node has the image, or one of its layers.
        "no-such-image" (NotFound) {
            NoSuchImage { name: String } => error("no live node stores {name}") remedy("dunlin image ls"),
            MissingBlob { digest: String } =>
                error("no live node has {digest:.19} intact") remedy("push the image again"),
        }
        /// A revision that runs, or that a rollback can return to, names the image.
        "image-in-use" (Denied) {
            InUse { name: String } =>
                error("a current or earlier revision of a service needs {name}") remedy("remove that service first"),
        }
        /// The store refuses to fill the disk, or the disk fails.
        "image-store-failed" (Unavailable) {
            DiskFull { path: String, free: u64, needed: u64 } =>
                error("the disk is nearly full: {} free, {} needed for {path}", bytes(*free), bytes(*needed))
                remedy("make room, or remove images with dunlin image rm"),
            StoreFailed { error: String } => error("the image store failed: {error}"),
        }
    }
}
