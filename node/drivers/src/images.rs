//! The drivers' view of the node's image store. The agent supplies the store, because it talks to other nodes.

use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use dunlin_core::contract::Rejection;
use dunlin_gossip::id::NodeId;
use dunlin_images::{Digest, Entry, Password, Store};
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use serde::{Deserialize, Serialize};

/// The bytes of an image's archive.
pub type Archive = BoxStream<'static, io::Result<Bytes>>;

/// The source of the images that no registry has, and the cache of those that one has.
pub trait ImageSource: Debug + Send + Sync {
    /// The images on this node's disk.
    fn disk(&self) -> &Store;

    /// Lists an image as in transfer until the result is dropped.
    fn mark_in_transfer(&self, digest: &str) -> Box<dyn Send>;

    /// The progress of an image that is in transfer.
    fn read_transfer(&self, digest: &str) -> Option<Transfer>;

    /// Gets an image from other nodes, unless this node has it.
    fn fetch_stored<'a>(&'a self, name: &'a str, digest: &'a str) -> BoxFuture<'a, Result<Entry, Rejection>>;

    /// Deletes the damaged blobs of an image, so that the next fetch replaces them. True if it found any.
    fn drop_if_damaged<'a>(&'a self, image: &'a Digest) -> BoxFuture<'a, bool>;

    /// Opens the loopback registry from which the engine pulls stored images.
    fn open_registry(self: Arc<Self>) -> BoxFuture<'static, Result<RegistryEndpoint, Rejection>>;

    /// Writes an image as an archive that the engine loads under `local_name`.
    fn write_archive(&self, image: Digest, local_name: String) -> BoxFuture<'_, Result<Archive, Rejection>>;

    /// Evicts images from the engine if its disk is filling, and returns the bytes that are free there afterwards.
    fn prepare_engine(&self) -> BoxFuture<'_, u64>;

    /// Evicts images from the engine after `free` bytes were not enough for an image. True if there is more room.
    fn relieve_full_engine<'a>(&'a self, image: &'a str, free: u64) -> BoxFuture<'a, bool>;

    /// True if the node shares the images that it pulls from registries, and uses those of its peers.
    fn is_cache_on(&self) -> bool;

    /// This node's copy of a registry's image, under any name.
    fn find_cached(&self, image: &str) -> Option<Entry>;

    /// Checks that the cache may write this many bytes.
    fn check_cache_room(&self, bytes: u64) -> BoxFuture<'_, Result<(), Rejection>>;

    /// Gets a copy of a registry's image from another node. None if this node is to pull the image by itself.
    fn fetch_cached<'a>(&'a self, image: &'a str) -> BoxFuture<'a, Result<Option<Entry>, String>>;

    /// Stores the engine's archive of a registry's image as this node's copy.
    fn add_cached<'a>(
        &'a self,
        image: &'a str,
        diff_ids: Vec<Digest>,
        archive: Archive,
    ) -> BoxFuture<'a, Result<Entry, Rejection>>;
}

/// How much of an image has arrived at the store, or at the peer that pulls it for this node.
#[derive(Clone, Copy, Debug, Default)]
pub struct Transfer {
    /// The peer that pulls the image from its registry, until that peer has it.
    pub puller: Option<NodeId>,
    /// The bytes that have arrived.
    pub done_bytes: u64,
    /// The size of the image, as far as it is known.
    pub total_bytes: u64,
    /// A counter that changes as long as that peer makes progress.
    pub activity: u64,
}

/// The address and the password of the store's loopback registry.
#[derive(Clone, Debug)]
pub struct RegistryEndpoint {
    /// Where the registry listens.
    pub address: SocketAddr,
    /// The password that every request needs.
    pub password: Arc<Password>,
}

/// The answer of a node that was asked to pull an image.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PullAnswer {
    /// Its store has this copy.
    Ready(Entry),
    /// Ask again.
    Working {
        /// A counter that changes as long as its engine makes progress.
        activity: u64,
        /// The bytes of the image that it has downloaded.
        #[serde(default)]
        done_bytes: u64,
        /// The size of the image, as far as it knows.
        #[serde(default)]
        total_bytes: u64,
    },
    /// Its cache is off, its disk is nearly full, or its engine is down. Another node may pull.
    Declined,
    /// The pull or the export failed.
    Failed(String),
}
