//! Provides the mounts that become data when a container writes to them: unnamed volumes, and shipped files.
//!
//! The driver keeps each such volume or file on its [`watchlist`] until the core has recorded a home for it. One that
//! no container has written to is removed with the last container that mounts it. So an update gets the new image's
//! files, or the new deploy's content. [`holders`] protect recorded volumes from `docker volume prune`.

mod copies;
mod earlier;
mod holders;
mod originals;
mod unnamed;
mod watchlist;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bollard::models::ContainerSummary;
use bollard::query_parameters::RemoveVolumeOptions;
pub(crate) use copies::{provide_copy, update_copies};
use dunlin_core::contract::{DataOrigin, DriverEvent, WrittenData};
use dunlin_core::view::journals::is_journal_of;
use dunlin_gossip::model::{AllocId, DataOwner, VolumeName};
use holders::Holders;
pub(crate) use holders::is_made_by_holder;
use tokio::sync::{OnceCell, RwLock, RwLockReadGuard};
use tokio::time::{Instant, sleep};
pub(crate) use unnamed::{UnnamedMounts, find_content};
use watchlist::Entry;
pub(crate) use watchlist::{Watchlist, fingerprint};

use super::engine::Engine;
use crate::Shared;
use crate::blocking::blocking;
use crate::container::calls::{call, status};
use crate::files::AllocDirs;

/// How often the watchlist is checked. If a host fails within this time of a container's first write, another node may
/// start the replica without that write.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often holders are restored, in case `docker container prune` has removed them.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(30);

/// The unnamed volumes and shipped files of one node.
#[derive(Debug)]
pub(crate) struct ImplicitData {
    pub(super) watchlist: Arc<Watchlist>,
    holders: Holders,
    /// Shared while a container is created, exclusive while unused volumes and copies are removed.
    creating: RwLock<()>,
    /// Set once the unnamed volumes of an earlier version's containers are on the watchlist.
    imported: OnceCell<()>,
    /// True if containers or protected volumes have changed since the last cleanup.
    needs_cleanup: AtomicBool,
}

impl ImplicitData {
    pub(crate) fn new(dirs: &AllocDirs) -> Self {
        Self {
            watchlist: Arc::new(Watchlist::new(dirs.clone())),
            holders: Holders::default(),
            creating: RwLock::new(()),
            imported: OnceCell::new(),
            needs_cleanup: AtomicBool::new(true),
        }
    }

    /// Keeps the cleanup from removing a volume or a copy before the container that will mount it exists.
    pub(crate) async fn pause_cleanup(&self) -> RwLockReadGuard<'_, ()> {
        self.creating.read().await
    }

    /// Runs a blocking operation on the watchlist.
    async fn on_watchlist<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Watchlist) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let watchlist = Arc::clone(&self.watchlist);
        blocking(move || work(&watchlist)).await
    }

    /// Checks at once what an allocation's container has written. Call it after the container's exit.
    pub(super) async fn find_writes_of(&self, alloc: AllocId) -> Vec<WrittenData> {
        self.on_watchlist(move |list| list.report_after_exit(alloc)).await.unwrap_or_default()
    }

    /// The volume with the journal of a file on this host, if it has no home yet.
    pub(super) async fn find_journal(&self, owner: DataOwner, file: &str) -> io::Result<Option<VolumeName>> {
        let origin = Some(DataOrigin::Owner(owner));
        let file = VolumeName(file.to_owned());
        let is_wanted = move |entry: &Entry| entry.origin == origin && is_journal_of(&entry.volume, &file);
        let mut entries = self.on_watchlist(move |list| list.select(is_wanted)).await?;
        Ok(entries.pop().map(|entry| entry.volume))
    }

    /// Watches the volume for a journal. If its database has a home, it needs one at once: a journal that exists only
    /// during a transaction would escape each check.
    pub(super) async fn watch_journal(
        &self,
        volume: VolumeName,
        owner: DataOwner,
        alloc: AllocId,
        path: PathBuf,
        is_data: bool,
    ) -> io::Result<()> {
        let watch = move |list: &Watchlist| {
            let unwritten = match list.select(|entry| entry.volume == volume)?.pop() {
                _ if is_data => Vec::new(),
                Some(known) => known.unwritten,
                None => vec![watchlist::EMPTY],
            };
            let origin = Some(DataOrigin::Owner(owner));
            let alloc = Some(alloc);
            list.save(Entry { volume, origin, alloc, path: Some(path), unwritten, since: None, original: None })
        };
        self.on_watchlist(watch).await
    }

    /// Stops watching a volume or copy, because it has a home or was removed.
    pub(crate) async fn unwatch(&self, volume: VolumeName) {
        if let Err(error) = self.on_watchlist(move |list| list.remove(&volume)).await {
            tracing::warn!(%error, "cannot update the list of unnamed volumes and shipped files");
        }
    }

    /// Sets the volumes that get a holder.
    pub(crate) fn protect(&self, volumes: BTreeSet<VolumeName>) {
        self.holders.set_wanted(volumes);
        self.request_cleanup();
    }

    /// Asks for a cleanup soon.
    pub(crate) fn request_cleanup(&self) {
        self.needs_cleanup.store(true, Ordering::Relaxed);
    }
}

impl Engine {
    /// Updates the holders, and removes the unwritten volumes and copies that no container mounts. Returns false if it
    /// has to be tried again.
    pub(crate) async fn clean_up_volumes(&self) -> bool {
        let Ok(docker) = self.client() else { return false };
        if self.import_earlier_volumes(&docker).await.is_err() || !self.update_holders(&docker).await {
            return false;
        }
        if self.implicit.on_watchlist(Watchlist::is_empty).await.unwrap_or(true) {
            return true;
        }
        let Ok(_exclusive) = self.implicit.creating.try_write() else { return false };
        // Data is checked only after the list shows that nothing can write to it any more.
        let Ok(containers) = call(self.list_labelled(&docker, Vec::new())).await else { return false };
        let mounted = mounted_names(&containers);
        for volume in self.implicit.on_watchlist(move |list| list.find_unneeded(&mounted)).await.unwrap_or_default() {
            // A host's own file is never removed.
            if volume.is_folder() && !Path::new(&volume.0).starts_with(self.dirs.copies()) {
                self.implicit.unwatch(volume).await;
                continue;
            }
            let is_removed = if volume.is_folder() {
                let path = volume.0.clone();
                blocking(move || copies::remove_copy(path.as_ref())).await.unwrap_or_default()
            } else {
                let removal = call(docker.remove_volume(&volume.0, None::<RemoveVolumeOptions>)).await;
                removal.err().is_none_or(|error| status(&error) == Some(404))
            };
            if is_removed {
                tracing::info!(%volume, "has removed a cache, or a volume or file to which no container has written");
                self.implicit.unwatch(volume).await;
            }
        }
        true
    }
}

/// The names of the volumes, and the last components of the host paths, that containers mount. An engine may report a
/// path with its links resolved.
fn mounted_names(containers: &[ContainerSummary]) -> BTreeSet<String> {
    let mounts = containers.iter().flat_map(|container| container.mounts.iter().flatten());
    let names = mounts.flat_map(|mount| [mount.name.as_deref(), mount.source.as_deref()]).flatten();
    names.filter_map(|name| name.rsplit('/').next()).map(str::to_owned).collect()
}

/// Reports first writes and cleans up, from the end of the adoption until the drivers are dropped.
pub(crate) async fn watch(drivers: Weak<Shared>) {
    let Some(mut is_open) = drivers.upgrade().map(|shared| shared.is_open.subscribe()) else { return };
    if is_open.wait_for(|is_open| *is_open).await.is_err() {
        return;
    }
    let cleanup = async {
        let mut next = Instant::now();
        while let Some(engine) = drivers.upgrade().map(|shared| Arc::clone(&shared.engine)) {
            let is_due = engine.implicit.needs_cleanup.swap(false, Ordering::Relaxed) || next <= Instant::now();
            if is_due {
                next = Instant::now() + CLEANUP_INTERVAL;
                if !engine.clean_up_volumes().await {
                    engine.implicit.request_cleanup();
                }
            }
            sleep(CHECK_INTERVAL).await;
        }
    };
    // A hung engine must not delay these reports.
    let reports = async {
        while let Some(shared) = drivers.upgrade() {
            if shared.engine.implicit.watchlist.may_have_work() {
                for written in shared.engine.implicit.on_watchlist(Watchlist::report_due).await.unwrap_or_default() {
                    shared.emit(DriverEvent::Written(Box::new(written))).await;
                }
            }
            drop(shared);
            sleep(CHECK_INTERVAL).await;
        }
    };
    tokio::join!(cleanup, reports);
}
