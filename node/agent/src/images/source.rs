//! Supplies the drivers with this node's image store.

use std::sync::Arc;

use dunlin_core::contract::Rejection;
use dunlin_core::images::uploads::PushTimes;
use dunlin_drivers::{Archive, ImageSource, RegistryEndpoint, Transfer};
use dunlin_images::{Digest, Entry, Store, archive};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, TryFutureExt as _};

use super::store::{ImageStore, parse_digest, read_pieces};

impl ImageSource for ImageStore {
    fn disk(&self) -> &Store {
        &self.disk
    }

    fn mark_in_transfer(&self, digest: &str) -> Box<dyn Send> {
        Box::new(Digest::parse(digest).map(|digest| self.track(&digest)))
    }

    fn read_transfer(&self, digest: &str) -> Option<Transfer> {
        self.transfers.read(&Digest::parse(digest)?)
    }

    fn fetch_stored<'a>(&'a self, name: &'a str, digest: &'a str) -> BoxFuture<'a, Result<Entry, Rejection>> {
        Box::pin(async move { self.fetch(name, &parse_digest(digest)?, PushTimes::default()).await })
    }

    fn drop_if_damaged<'a>(&'a self, image: &'a Digest) -> BoxFuture<'a, bool> {
        self.drop_if_damaged(image).boxed()
    }

    fn open_registry(self: Arc<Self>) -> BoxFuture<'static, Result<RegistryEndpoint, Rejection>> {
        Box::pin(async move { self.endpoint().await.cloned() })
    }

    fn write_archive(&self, image: Digest, local_name: String) -> BoxFuture<'_, Result<Archive, Rejection>> {
        let written =
            self.on_disk(move |disk| archive::write(disk, &image, &dunlin_host::platform().arch, &local_name));
        Box::pin(async move { Ok(read_pieces(written.await?).boxed()) })
    }

    fn prepare_engine(&self) -> BoxFuture<'_, u64> {
        self.prepare_engine().boxed()
    }

    fn relieve_full_engine<'a>(&'a self, image: &'a str, free: u64) -> BoxFuture<'a, bool> {
        self.relieve_full_engine(image, free).boxed()
    }

    fn is_cache_on(&self) -> bool {
        self.is_cache_on
    }

    fn find_cached(&self, image: &str) -> Option<Entry> {
        self.find_cached(image)
    }

    fn check_cache_room(&self, bytes: u64) -> BoxFuture<'_, Result<(), Rejection>> {
        self.check_cache_room(bytes).err_into().boxed()
    }

    fn fetch_cached<'a>(&'a self, image: &'a str) -> BoxFuture<'a, Result<Option<Entry>, String>> {
        self.fetch_cached(image).boxed()
    }

    fn add_cached<'a>(
        &'a self,
        image: &'a str,
        diff_ids: Vec<Digest>,
        archive: Archive,
    ) -> BoxFuture<'a, Result<Entry, Rejection>> {
        self.add_cached(image, diff_ids, archive).err_into().boxed()
    }
}
